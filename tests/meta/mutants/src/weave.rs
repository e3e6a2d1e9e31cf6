//! Combines many mutants of a file in one text, so that a single build contains them all.
//!
//! The body of a function becomes a choice between several copies of it, one for each of its mutants, with the change
//! applied:
//! ```text
//! fn is_empty(&self) -> bool { match crate::chosen_mutant() {
//! 17 => { true }
//! 18 => { self.len != 0 }
//! _ => { self.len == 0 }
//! } }
//! ```
//! This takes longer to compile than a switch at each changed place, but works for every change: moves, borrows and nesting
//! are the same as in the mutant alone, and compiler errors are located in the copy of their mutant.

use crate::mutant::Mutant;
use std::collections::BTreeMap;
use std::ops::Range;

/// The environment variable with the number of the selected mutant.
pub(crate) const CHOICE: &str = "BALSA_MUTANT";

/// Source code that contains many mutants, one of which is selected at run time.
#[derive(Debug, Default)]
pub(crate) struct Woven {
    pub(crate) text: String,
    /// For each mutated copy of a function body, keyed by its start offset: its end offset and the mutant's number.
    copies: BTreeMap<usize, (usize, u32)>,
}

impl Woven {
    /// Returns the mutant whose copy of a function body contains this byte offset.
    pub(crate) fn mutant_at(&self, byte: usize) -> Option<u32> {
        let (_, &(end, number)) = self.copies.range(..=byte).next_back()?;
        (byte < end).then_some(number)
    }

    /// Appends the function that selects the active mutant, which every mutated function calls. Use this for a crate's
    /// root file.
    pub(crate) fn into_root(mut self) -> Woven {
        self.text += &format!(
            "
pub(crate) fn chosen_mutant() -> u32 {{
    static CHOSEN: std::sync::LazyLock<u32> = std::sync::LazyLock::new(|| {{
        std::env::var(\"{CHOICE}\").map_or(u32::MAX, |number| number.parse().unwrap())
    }});
    *CHOSEN
}}
"
        );
        self
    }

    fn push_copy(&mut self, number: u32, copy: &str) {
        self.text += &format!("{number} => ");
        let start = self.text.len();
        self.text += copy;
        self.copies.insert(start, (self.text.len(), number));
        self.text += "\n";
    }
}

/// Combines `text` with all `mutants`, which are selected at run time by their numbers. Each mutant must be able to
/// share a build with others.
pub(crate) fn weave(text: &str, mutants: &[(u32, &Mutant)]) -> Woven {
    let mut functions: Vec<(Range<usize>, Vec<_>)> = Vec::new();
    let mut sorted: Vec<_> = mutants
        .iter()
        .filter_map(|&(number, mutant)| Some((mutant.function(text)?, number, mutant)))
        .collect();
    sorted.sort_by_key(|(function, number, _)| (function.start, *number));
    for (function, number, mutant) in sorted {
        match functions.last_mut() {
            // Select the mutants in this function and in functions nested inside it.
            Some((last, its)) if function.start < last.end => its.push((number, mutant)),
            _ => functions.push((function, vec![(number, mutant)])),
        }
    }
    let mut woven = Woven::default();
    let mut done = 0;
    for (function, mutants) in functions {
        let body = body_start(text, function.start)..function.end;
        woven.text += &text[done..body.start];
        woven.text += "{ match crate::chosen_mutant() {\n";
        for (number, mutant) in mutants {
            let place = mutant.place(text);
            let copy =
                [&text[body.start..place.start], &mutant.replacement, &text[place.end..body.end]].concat();
            woven.push_copy(number, &copy);
        }
        woven.text += &format!("_ => {}\n}} }}", &text[body.clone()]);
        done = body.end;
    }
    woven.text += &text[done..];
    woven
}

/// Returns `text` with only this mutant applied.
pub(crate) fn replace(text: &str, mutant: &Mutant) -> String {
    let mut text = text.to_owned();
    text.replace_range(mutant.place(&text), &mutant.replacement);
    text
}

/// Returns the start of the body of the function that starts at `start`, including its comments and attributes.
fn body_start(text: &str, start: usize) -> usize {
    let mut at = start;
    for line in text[start..].split_inclusive('\n') {
        let code = line.find("//").map_or(line, |comment| &line[..comment]);
        if let Some(brace) = code.find('{') {
            return at + brace;
        }
        at += line.len();
    }
    panic!("a function without a body: {}", &text[start..]);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutant::tests::mutant;

    const FUNCTION: &str = "/// Whether {it} is.\nfn f(a: u8) -> bool { a == 1 && a < 2 }";

    #[test]
    fn each_mutant_has_a_copy_and_the_rest_stays() {
        let text = format!("struct A;\n{FUNCTION}\nfn g() {{}}\n");
        let equal = mutant(&text, Some(FUNCTION), "==", "!=");
        let all = mutant(&text, Some(FUNCTION), "a == 1 && a < 2", "true");
        let woven = weave(&text, &[(7, &equal), (9, &all)]);
        let expected = "struct A;
/// Whether {it} is.
fn f(a: u8) -> bool { match crate::chosen_mutant() {
7 => { a != 1 && a < 2 }
9 => { true }
_ => { a == 1 && a < 2 }
} }
fn g() {}
";
        assert_eq!(woven.text, expected);
        let owner = |part: &str| woven.mutant_at(expected.find(part).unwrap());
        assert_eq!(
            [owner("!="), owner("true"), owner("=="), owner("struct")],
            [Some(7), Some(9), None, None]
        );
    }

    #[test]
    fn a_function_within_another_belongs_to_it() {
        let text = "fn f() { fn g() { a + b } c - d }";
        let inner = mutant(text, Some("fn g() { a + b }"), "+", "*");
        let outer = mutant(text, Some(text), "-", "/");
        let woven = weave(text, &[(1, &inner), (2, &outer)]);
        assert!(woven.text.contains("1 => { fn g() { a * b } c - d }"), "{}", woven.text);
        assert!(woven.text.contains("2 => { fn g() { a + b } c / d }"), "{}", woven.text);
    }

    #[test]
    fn a_single_mutant_changes_only_its_span() {
        let text = "const A: u8 = 1 + 2;";
        assert_eq!(replace(text, &mutant(text, None, "+", "*")), "const A: u8 = 1 * 2;");
    }
}
