//! Numbers, members and principals as parts of sentences.

use balsa_wire::cluster::Member;

/// Formats the members' slot numbers as `Slot 2` or `Slots 1 and 2`.
pub(crate) fn slots(members: &[&Member]) -> String {
    let numbers: Vec<String> = members.iter().map(|member| member.slot.to_string()).collect();
    match &numbers[..] {
        [one] => format!("Slot {one}"),
        [first @ .., last] => format!("Slots {} and {last}", first.join(", ")),
        [] => String::new(),
    }
}

/// Spells out a number below ten, and formats larger numbers as digits.
pub(crate) fn words(number: usize) -> String {
    let small = ["no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine"];
    small.get(number).map_or_else(|| number.to_string(), |word| (*word).to_owned())
}

pub(crate) fn capital(word: &str) -> String {
    let mut letters = word.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}

/// Formats slot numbers as `slot 2` or `slots 1, 2`.
pub(crate) fn slot_list(slots: &[u32]) -> String {
    let numbers: Vec<String> = slots.iter().map(u32::to_string).collect();
    format!("{} {}", if slots.len() == 1 { "slot" } else { "slots" }, numbers.join(", "))
}

/// Names a principal, which is `None` if the caller may not know it.
pub(crate) fn principal(name: Option<&str>) -> String {
    name.map_or_else(|| "another principal".to_owned(), |name| format!("`{name}`"))
}
