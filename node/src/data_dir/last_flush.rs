//! A persistent timestamp of when the store on disk was last known to be up to date with the cluster.
//!
//! After a restart, it bounds the staleness of local reads until the node hears from a leader. It uses the
//! wall clock, the only clock that survives a restart. If that clock is set back, the data appears fresher by
//! the same amount.

use balsa_log::DiskDir;
use balsa_log::durable_file;
use std::time::{Duration, SystemTime};

pub(super) const FILE: &str = "flushed";

/// Records that the store on disk includes everything that the cluster had committed at time `at`. A failure
/// is only logged: the next start then overestimates the data's age, which is safe.
pub fn record(dir: &DiskDir, at: SystemTime) {
    let since_1970 = at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    if let Err(error) = durable_file::write(dir, FILE, format!("{}\n", since_1970.as_millis()).as_bytes()) {
        tracing::debug!(%error, "cannot record the time of a flush");
    }
}

/// Returns the last time at which the store on disk was recorded as up to date, or the Unix epoch if there is
/// no record.
pub fn read(dir: &DiskDir) -> SystemTime {
    let bytes = durable_file::read(dir, FILE).ok().flatten().unwrap_or_default();
    let since_1970_ms = String::from_utf8(bytes).ok().and_then(|text| text.strip_suffix('\n')?.parse().ok());
    let since_1970 = Duration::from_millis(since_1970_ms.unwrap_or_default());
    SystemTime::UNIX_EPOCH.checked_add(since_1970).unwrap_or(SystemTime::UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_log::SimDisk;
    use std::sync::Arc;

    #[test]
    fn the_last_flush_is_remembered() {
        let folder = DiskDir { disk: Arc::new(SimDisk::default()), path: "data".into() };
        assert_eq!(read(&folder), SystemTime::UNIX_EPOCH);
        let at = SystemTime::UNIX_EPOCH + Duration::from_millis(1_234);
        record(&folder, SystemTime::UNIX_EPOCH);
        record(&folder, at);
        assert_eq!(read(&folder), at);
    }
}
