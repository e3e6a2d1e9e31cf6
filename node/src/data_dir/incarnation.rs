//! The incarnation number, which increases with every start of a node, even if the wall clock was set back.
//!
//! Peers use it to tell a restarted node's connections and requests from those of its previous process, so a
//! late response is never matched to a new request. The last number is stored in the data directory. The
//! number is also at least the current time in microseconds, so it still increases if that file is lost.

use balsa_log::DiskDir;
use balsa_log::durable_file;
use std::io;

/// Name of the file with the last incarnation number.
pub const FILE: &str = "incarnation";
/// Largest incarnation number (the number that identifies one start of a node). A request ID is the
/// incarnation shifted left by 12 bits, and must fit into 64 bits.
const MAX: u64 = (1 << 52) - 1;
/// Minimum increase of the incarnation number between two starts. A process that sends more than 2^12
/// requests uses the request IDs of the incarnations after its own, so the next start must skip those
/// incarnations.
const APART: u64 = 1 << 20;

/// Returns the incarnation number for a start at `now_us` (microseconds since the Unix epoch), and stores it
/// durably.
///
/// If the disk is full, the number is not stored, because a full disk must not prevent startup. The next
/// start then relies on the wall clock to exceed this number.
pub fn next(dir: &DiskDir, now_us: u64) -> io::Result<u64> {
    let least = match durable_file::read(dir, FILE)? {
        None => 0,
        Some(bytes) => {
            let last = parse(&bytes).ok_or_else(|| {
                io::Error::other(format!(
                    "{FILE} in the data directory is damaged: make sure that the clock is right, then delete it"
                ))
            })?;
            last + APART
        }
    };
    let next = (now_us & MAX).max(least);

    match durable_file::write(dir, FILE, format!("{next}\n").as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            tracing::warn!(next, "cannot store the incarnation number because the disk is full");
        }
        written => written?,
    }
    Ok(next)
}

/// Stores the running process's number `current` again if the file does not contain it. Returns whether that
/// was necessary.
pub fn repair(dir: &DiskDir, current: u64) -> io::Result<bool> {
    let stored = durable_file::read(dir, FILE).ok().flatten().and_then(|bytes| parse(&bytes));
    if stored == Some(current) {
        return Ok(false);
    }
    durable_file::write(dir, FILE, format!("{current}\n").as_bytes()).map(|()| true)
}

fn parse(bytes: &[u8]) -> Option<u64> {
    let number = std::str::from_utf8(bytes).ok()?.strip_suffix('\n')?.parse().ok()?;
    (number < MAX).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_log::SimDisk;
    use std::sync::Arc;

    #[test]
    fn increases_even_if_the_clock_is_set_back() {
        let folder = DiskDir { disk: Arc::new(SimDisk::default()), path: "data".into() };
        assert_eq!(next(&folder, 1_000).unwrap(), 1_000);
        assert_eq!(next(&folder, 10).unwrap(), 1_000 + APART);
        assert_eq!(next(&folder, 1_001 + APART).unwrap(), 1_000 + 2 * APART);
        assert_eq!(next(&folder, 9 * APART).unwrap(), 9 * APART);
    }

    #[test]
    fn a_full_disk_does_not_prevent_startup() {
        let disk = Arc::new(SimDisk::default());
        let folder = DiskDir { disk: disk.clone(), path: "data".into() };
        assert_eq!(next(&folder, 1_000).unwrap(), 1_000);
        disk.set_capacity(Some(disk.used_bytes()));
        assert_eq!(next(&folder, 2 * APART).unwrap(), 2 * APART);
    }

    #[test]
    fn a_corrupt_file_is_rejected() {
        assert_eq!(parse(b"12\n"), Some(12));
        for damaged in [b"".as_slice(), b"12", b"1x2\n", b"\0\0\n", b"9999999999999999999\n"] {
            assert_eq!(parse(damaged), None);
        }
    }
}
