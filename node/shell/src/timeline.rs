//! Finding the revision for a time, and describing the moments that a store's history covers.

use balsa_store::{Stamp, StoreError, View};
use balsa_wire::time::format_exactly;
use std::time::SystemTime;

/// Returns the revision that was current at a time, or the reason why that is unknown.
pub fn stamp_at(view: &View, unix_ms: u64) -> Result<Result<Stamp, String>, StoreError> {
    let Some(found) = view.revision_at(unix_ms)? else { return Ok(Err(coverage(view)?)) };
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64);
    if view.is_in_doubt(&found, now_ms)? {
        return Ok(Err(format!(
            "a wrong clock has made the times around revision {} unreliable; choose a revision from `balsa history` instead",
            found.revision
        )));
    }
    Ok(Ok(found))
}

/// Describes the revisions and times that the history covers, for an error message.
pub fn coverage(view: &View) -> Result<String, StoreError> {
    let position = view.position();
    let oldest_ms = view.oldest_time_ms()?;
    let oldest = position.compacted;
    let newest = position.revision;

    let times = match position.timeline {
        Some(times) if let Some(oldest_ms) = oldest_ms.filter(|oldest_ms| *oldest_ms < times.first_ms) => {
            format!("with times from {} to {}", format_exactly(oldest_ms), format_exactly(times.last_ms))
        }
        Some(times) => {
            let first = format_exactly(times.first_ms);
            let last = format_exactly(times.last_ms);
            format!("with times from {first} (revision {}) to {last}", times.first_revision)
        }
        None => "without times".to_owned(),
    };
    Ok(format!("it has the revisions {oldest} to {newest}, {times}"))
}
