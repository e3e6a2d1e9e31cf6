//! The cluster under test, and probes for its members' CPU time, memory and disk use.

use crate::acceptance::disk;
use crate::failure::{Context, Outcome};
use crate::process::status_bytes;
use balsa_client::bench::cpu::used_by_all;
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// A running cluster. Without `pids` or `data`, the probes that need them return `None`.
pub(super) struct Servers {
    pub(super) name: &'static str,
    pub(super) endpoints: Vec<String>,
    pub(super) pids: Vec<u32>,
    pub(super) data: Vec<PathBuf>,
}

/// The highest memory use that was sampled in any one member.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct PeakMemory {
    pub(super) anonymous_bytes: Option<u64>,
    /// The resident set size, which includes mapped files such as etcd's database.
    pub(super) resident_bytes: Option<u64>,
}

impl Servers {
    /// Returns the CPU time that all members together have used.
    pub(super) fn cpu_time(&self) -> Outcome<Option<Duration>> {
        (!self.pids.is_empty())
            .then(|| used_by_all(&self.pids))
            .transpose()
            .context("read the servers' CPU time")
    }

    /// Returns the highest anonymous memory use that any member has now.
    pub(super) fn anonymous_bytes(&self) -> Outcome<Option<u64>> {
        self.largest_status_bytes("RssAnon:")
    }

    /// Returns the size of the largest data directory.
    pub(super) fn disk_bytes(&self) -> Outcome<Option<u64>> {
        self.data
            .iter()
            .try_fold(None, |largest: Option<u64>, data| Ok(largest.max(Some(disk::taken_bytes(data)?))))
    }

    /// Runs `work`, and samples the members' memory use in the meantime.
    pub(super) async fn with_peak_memory<T>(
        &self,
        work: impl Future<Output = Outcome<T>>,
    ) -> Outcome<(T, PeakMemory)> {
        let mut peak = PeakMemory::default();
        let result = tokio::select! {
            result = work => result?,
            Err(failure) = self.sample_memory(&mut peak) => return Err(failure),
        };
        Ok((result, peak))
    }

    async fn sample_memory(&self, peak: &mut PeakMemory) -> Outcome<Infallible> {
        loop {
            peak.anonymous_bytes = peak.anonymous_bytes.max(self.anonymous_bytes()?);
            peak.resident_bytes = peak.resident_bytes.max(self.largest_status_bytes("VmRSS:")?);
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    fn largest_status_bytes(&self, name: &str) -> Outcome<Option<u64>> {
        self.pids
            .iter()
            .try_fold(None, |largest: Option<u64>, &pid| Ok(largest.max(Some(status_bytes(pid, name)?))))
    }
}
