//! The check of the wall clock, from which a restored or recovered cluster gets its first revision.

use super::now_ms;
use balsa_store::{Position, RevisionJump};
use balsa_wire::time::format_exactly;

/// Returns a warning if this machine's clock contradicts `state`, or is behind `taken_ms`, the time of its
/// backup.
pub(super) fn warning(state: &Position, taken_ms: Option<u64>) -> Option<String> {
    let now_ms = now_ms();
    let is_suspect =
        RevisionJump::is_clock_suspect(state, now_ms) || taken_ms.is_some_and(|taken_ms| taken_ms > now_ms);
    is_suspect.then(|| {
        format!(
            "this machine's clock shows {}, which is behind the data or far off. With a wrong clock, the new cluster may \
             repeat revisions and fencing tokens of an earlier one. If the time is wrong, correct it and then create the \
             cluster again",
            format_exactly(now_ms)
        )
    })
}
