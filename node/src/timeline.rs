//! A description of the moments that a store's history covers, for errors.

use balsa_store::{Position, STAMPS_LEVEL};
use balsa_wire::time::format_exactly;

pub(crate) fn coverage(position: &Position) -> String {
    let (oldest, newest) = (position.compacted, position.revision);
    let times = match position.timeline {
        Some(times) => {
            let (first, last) = (format_exactly(times.first_ms), format_exactly(times.last_ms));
            format!("with times from {first} (revision {}) to {last}", times.first_revision)
        }
        None if position.level() < STAMPS_LEVEL => {
            format!("without times, which a cluster records after `balsa feature-level {STAMPS_LEVEL}`")
        }
        None => "without times".to_owned(),
    };
    format!("it has the revisions {oldest} to {newest}, {times}")
}
