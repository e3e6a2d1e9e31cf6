//! Detection of files that were committed or passed on before they were ready.

use crate::cli::args::Hazard;
use crate::cli::requests::keys::{Items, file_bytes};
use balsa_wire::kv::Item;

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

/// Returns whether turning the keys `now` into the encrypted keys `wanted` would lose an unencrypted value.
pub(in crate::cli) fn replaces_plaintext(now: &Items, wanted: &Items) -> bool {
    // SOPS leaves its own metadata and empty values unencrypted. Those come and go in a file that is stored
    // encrypted.
    let is_metadata =
        |item: &Item| item.key.split('/').any(|part| part == "sops" || part.starts_with("sops_"));
    let is_empty = |item: &Item| matches!(&file_bytes(item)[..], b"" | b"null" | b"{}" | b"[]");

    // The encrypted value may have another name than the one that it replaces, as in `db.enc.yaml`.
    let creates_encrypted = wanted.values().any(|new| !now.contains_key(&new.key) && is_encrypted(new));

    let mut plaintext = now.values().filter(|old| !is_encrypted(old) && !is_empty(old));
    plaintext.any(|old| match wanted.get(&old.key) {
        Some(new) => is_encrypted(new),
        None => creates_encrypted && !is_metadata(old),
    })
}

fn is_encrypted(item: &Item) -> bool {
    String::from_utf8_lossy(&file_bytes(item)).contains(CIPHERTEXT)
}
