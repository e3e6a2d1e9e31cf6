//! The tables of the manual's page on performance.

use balsa_harness::failure::{Context, Failure, Outcome};

/// Prints a table with its heading in the first row. With `BALSA_BLESS`, it also replaces the page's section
/// of that name.
pub(crate) fn publish(name: &str, rounds: usize, rows: &[String]) -> Outcome<()> {
    let mut lines: Vec<String> = rows.iter().map(|row| format!("| {row} |\n")).collect();
    lines.insert(1, format!("|{}\n", " --- |".repeat(rows[0].split('|').count())));
    let section =
        format!("\n{}\nBalsa {}, medians of {rounds} rounds.\n", lines.concat(), env!("CARGO_PKG_VERSION"));
    println!("{section}");
    if std::env::var_os("BALSA_BLESS").is_none() {
        return Ok(());
    }
    let path = balsa_harness::workspace().join("docs/internals/performance.md");
    let (page, marker) =
        (std::fs::read_to_string(&path).context("read the manual")?, format!("<!-- {name} -->\n"));
    let [before, _, after] = page.split(&marker).collect::<Vec<_>>()[..] else {
        return Err(Failure(format!("{} must have this line twice: {marker}", path.display())));
    };
    std::fs::write(&path, [before, &section, after].join(&marker)).context("write the manual")
}
