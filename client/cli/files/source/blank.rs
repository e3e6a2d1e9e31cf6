//! Detection of overlays that a failed command, such as a decryption, has left blank.

use super::name_of;
use crate::args::Hazard;
use crate::files::fields;
use crate::files::mistakes::listed;
use crate::requests::batch::Change;
use std::path::Path;

/// Returns whether a text has no content. A converter between YAML and JSON turns empty input into `null` or
/// a document marker, whereas a comment or `{}` shows that a file has no keys on purpose.
pub(super) fn is_blank(text: &str) -> bool {
    text.split_whitespace().all(|word| matches!(word, "null" | "---" | "..."))
}

/// Returns a hazard if the changes lose a stored value that the blank overlay at `path` may have provided.
pub(crate) fn blank_overlay_hazard(path: &Path, changes: &[Change]) -> Option<(Hazard, String)> {
    let lost = Vec::from_iter(changes.iter().flat_map(fields::losses));
    let why = format!(
        "{} is blank, as after a failed decryption, and the stored {} would be lost; if it is empty on purpose, put a \
         comment or {{}} into it",
        name_of(path),
        listed(&lost)
    );
    (!lost.is_empty()).then_some((Hazard::EmptyOverlay, why))
}
