//! The removal of the entries of a listing that the library would fail on. None of them can be a backup.

use super::failure::element;
use object_store::path::Path;

/// Returns a listing without subdirectories, and without objects whose names are not valid paths, such as
/// macOS's `Icon\r`.
pub(super) fn without_foreign_entries(listing: &str) -> String {
    let mut entries = listing.split("<Contents>");
    let mut kept = entries.next().unwrap_or_default().to_owned();
    for text in entries {
        match text.split_once("</Contents>") {
            Some((entry, rest)) if element(entry, "Key").is_some_and(is_foreign) => kept.push_str(rest),
            _ => kept.extend(["<Contents>", text]),
        }
    }

    // Renaming the elements of the subdirectories makes the library skip them.
    kept.replace("CommonPrefixes>", "Ignored>")
}

/// Returns whether a key, as it is written in XML, is not a valid path.
fn is_foreign(key: &str) -> bool {
    // XML writes a control character as a numeric reference, such as `&#13;` or `&#xD;`.
    let code = |reference: &str| {
        let digits = reference.split(';').next()?;
        digits.strip_prefix('x').map_or_else(|| digits.parse(), |hex| u8::from_str_radix(hex, 16)).ok()
    };
    Path::parse(key).is_err() || key.split("&#").skip(1).filter_map(code).any(|code| code.is_ascii_control())
}
