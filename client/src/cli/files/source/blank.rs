//! Detection of overlays that a failed command, such as a decryption, has left blank.

use super::name_of;
use crate::cli::args::Hazard;
use crate::cli::files::fields::{self, Loss};
use crate::cli::requests::batch::Change;
use crate::is_stdout;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

/// Returns whether a text has no content. A converter between YAML and JSON turns empty input into `null` or
/// a document marker, whereas a comment or `{}` shows that a file has no keys on purpose.
pub(super) fn is_blank(text: &str) -> bool {
    text.split_whitespace().all(|word| matches!(word, "null" | "---" | "..."))
}

/// Returns a hazard if the changes lose a stored value that the blank overlay at `path` may have provided.
pub(in crate::cli) fn blank_overlay_hazard(path: &Path, changes: &[Change]) -> Option<(Hazard, String)> {
    // Repositories keep blank files as placeholders, which must not block every edit of the first file.
    // A pipe is no placeholder, so there a replaced value may be a secret that falls back to its default.
    let is_pipe = is_stdout(path) || path.metadata().is_ok_and(|file| file.file_type().is_fifo());
    let mut losses = changes.iter().flat_map(fields::losses);
    let (lost, _) = losses.find(|(_, loss)| is_pipe || *loss == Loss::Removed)?;

    let why = format!(
        "{} is empty, as after a failed decryption, and the stored `{lost}` would be lost",
        name_of(path)
    );
    Some((Hazard::EmptyOverlay, why))
}
