//! Notes about kept history for the commands that change many keys. They are only advice, so a failed lookup
//! is ignored: the caller may lack the permission.

use crate::output::Output;
use crate::output::hints::UndoHint;
use balsa_client::Client;
use balsa_wire::revisions::Revisions;

/// The approximate size of a kept change, beyond the replaced key and value.
const CHANGE_BYTES: u64 = 100;

/// Warns about each kept history that exceeds its size after a write to the keys with `prefix`.
pub(crate) async fn warn_about_overflow(client: &Client, output: &Output, prefix: &str) {
    for status in client.prefixes().await.unwrap_or_default() {
        let overlaps = status.prefix.starts_with(prefix) || prefix.starts_with(&status.prefix);
        let Some(budget) = status.keep_history.filter(|_| overlaps) else { continue };

        // The rule's own count lacks the changes that are still in the common history.
        let Ok(usage) = client.usage(&status.prefix).await else { continue };
        let needed = usage.total.history_bytes + CHANGE_BYTES * usage.total.history_versions;
        if needed > budget {
            output.note(&format!(
                "warning: the kept history of `{}` needs about {needed} bytes, but is limited to {budget}; \
                 unless its `keep_history` is raised, compaction will discard its oldest changes",
                output.escaped(&status.prefix)
            ));
        }
    }
}

/// Prints an undo of compacted `revisions` for each narrower prefix that still has them.
pub(crate) async fn suggest_undo(hint: UndoHint<'_>, revisions: &Revisions) {
    let Some(first) = revisions.ranges().first().map(|range| *range.start()) else { return };

    for status in hint.client.prefixes().await.unwrap_or_default() {
        let has_revisions = status.oldest_revision.is_some_and(|oldest| oldest < first);
        if has_revisions && status.prefix.starts_with(hint.prefix) {
            let name = hint.output.escaped(&status.prefix);
            let purpose = format!("`{name}` keeps its history; to revert only its keys");
            UndoHint { prefix: &status.prefix, ..hint }.print(&purpose, revisions);
        }
    }
}
