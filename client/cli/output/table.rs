//! Tables of text, with coloured cells.

use balsa_wire::cluster::Health;

/// A table cell with an optional colour.
#[derive(Clone)]
pub(crate) struct Cell {
    text: String,
    /// The ANSI escape sequence of the cell's colour, or empty for no colour.
    paint: &'static str,
}

const GREEN: &str = "\x1b[32m";
const RED: &str = "\x1b[31m";
const YELLOW: &str = "\x1b[33m";
const PLAIN: &str = "\x1b[0m";

impl Cell {
    pub(crate) fn plain(text: impl Into<String>) -> Cell {
        Cell { text: text.into(), paint: "" }
    }

    /// Returns a cell in the colour of `health`, if `colours` is set.
    pub(crate) fn health(text: String, health: Health, colours: bool) -> Cell {
        let paint = match health {
            _ if !colours => "",
            Health::Healthy => GREEN,
            Health::Unreachable => RED,
            _ => YELLOW,
        };
        Cell { text, paint }
    }
}

/// Formats a table. Each column is as wide as its widest cell, and columns are two spaces apart.
pub(crate) fn table(head: &[&str], rows: impl Iterator<Item = Vec<Cell>>) -> String {
    let mut lines = vec![head.iter().map(|cell| Cell::plain(*cell)).collect::<Vec<_>>()];
    lines.extend(rows);

    let width = |column: usize| {
        let cells = lines.iter().filter_map(|line| line.get(column));
        cells.map(|cell| cell.text.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..head.len()).map(width).collect();

    let mut text = String::new();
    for line in &lines {
        let mut shown = String::new();
        for (Cell { text, paint }, width) in line.iter().zip(&widths) {
            let end = if paint.is_empty() { "" } else { PLAIN };
            shown += &format!("{paint}{text:<width$}{end}  ");
        }
        text += shown.trim_end();
        text.push('\n');
    }
    text
}

/// Formats a number of bytes for people.
pub(crate) fn size(bytes: u64) -> String {
    let unit =
        [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)].into_iter().find(|(_, unit)| bytes >= *unit);
    unit.map_or_else(
        || format!("{bytes} B"),
        |(name, unit)| format!("{:.1} {name}", bytes as f64 / unit as f64),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_do_not_affect_alignment() {
        let cell = |text: &str| Cell::plain(text);
        let rows = [vec![cell("1"), cell("long cell")], vec![cell("22"), cell("x")]];
        assert_eq!(table(&["a", "b"], rows.into_iter()), "a   b\n1   long cell\n22  x\n");
        let rows = [vec![Cell::health("unreachable".into(), Health::Unreachable, true), cell("x")]];
        let painted = table(&["health", "b"], rows.into_iter());
        assert_eq!(painted, "health       b\n\x1b[31munreachable\x1b[0m  x\n");
        assert_eq!(Cell::health("unreachable".into(), Health::Unreachable, false).paint, "");
    }
}
