//! Measures raw disk latency: fdatasync after small writes to a preallocated file, which is how the log
//! writes its segments.

use crate::verdict::median;
use balsa_harness::failure::{Context, Outcome};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// The size of each write in bytes.
const APPEND_BYTES: usize = 4096;
/// The size of the scratch file. Writes wrap around to the start of the file when they reach its end.
const FILE_BYTES: usize = 16 << 20;
/// A scratch file for measuring fdatasync latency.
#[derive(Debug)]
pub(crate) struct Probe {
    file: File,
    at: usize,
    took: Vec<Duration>,
}

impl Probe {
    /// Creates a file in `folder`, fills it with zeros, and syncs it.
    pub(crate) fn new(folder: &Path) -> Outcome<Probe> {
        let file = tempfile::tempfile_in(folder).context("create a file to sync")?;
        let zeros = vec![0; 1 << 20];
        for at in (0..FILE_BYTES).step_by(zeros.len()) {
            file.write_all_at(&zeros, at as u64).context("fill a file")?;
        }
        file.sync_all().context("sync a file")?;
        Ok(Probe { file, at: 0, took: Vec::new() })
    }

    /// Repeatedly writes and syncs the file for `duration`, and returns the median latency.
    pub(crate) fn measure(&mut self, duration: Duration) -> Outcome<Duration> {
        let began = Instant::now();
        let first = self.took.len();
        let mut bytes = [0; APPEND_BYTES];
        while began.elapsed() < duration {
            // Make each write differ from the data that it overwrites in the scratch file.
            bytes.fill(self.took.len() as u8);
            let started = Instant::now();
            self.file.write_all_at(&bytes, self.at as u64).context("append to a file")?;
            self.file.sync_data().context("sync a file")?;
            self.took.push(started.elapsed());
            self.at = (self.at + APPEND_BYTES) % FILE_BYTES;
        }
        Ok(median(self.took[first..].iter().copied()))
    }

    /// Returns the median of all fdatasync latencies measured so far.
    pub(crate) fn median(&self) -> Duration {
        median(self.took.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_are_measured() {
        let folder = balsa_harness::binary::scratch().unwrap();
        let mut probe = Probe::new(&folder).unwrap();
        let median = probe.measure(Duration::from_millis(20)).unwrap();
        assert!(median > Duration::ZERO && median == probe.median(), "{median:?}");
    }
}
