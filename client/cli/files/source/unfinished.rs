//! Detection of files that were committed or passed on before they were ready.

use crate::args::Hazard;

/// The start of each value that SOPS has encrypted.
const CIPHERTEXT: &str = "ENC[AES256_GCM,data:";

/// Returns the sign of an unresolved merge conflict or of encryption by SOPS.
pub(super) fn find(text: &str) -> Option<(Hazard, String)> {
    let mut lines = text.lines();
    if let Some(start) = lines.position(|line| line.starts_with("<<<<<<< "))
        && lines.any(|line| line.starts_with(">>>>>>> "))
    {
        return Some((
            Hazard::ConflictMarkers,
            format!("line {} has the marker of an unresolved merge conflict", start + 1),
        ));
    }

    let is_encrypted = text.contains(CIPHERTEXT) && text.contains("sops");
    is_encrypted
        .then(|| (Hazard::Encrypted, "the file is encrypted with SOPS; decrypt it with `sops -d`".to_owned()))
}
