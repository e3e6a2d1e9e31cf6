//! The cluster under test, and probes for its members' CPU time, memory and disk use.

use super::etcd::Etcd;
use balsa_client::bench::cpu::used_by_all;
use balsa_harness::cluster::Cluster;
use balsa_harness::disk;
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::process::status_bytes;
use std::path::PathBuf;
use std::time::Duration;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// A running cluster. Without `pids` or `data`, the probes that need them return `None`.
pub(crate) struct Servers {
    pub(crate) name: &'static str,
    /// The addresses of the members that serve etcd's API.
    pub(crate) endpoints: Vec<String>,
    pub(crate) pids: Vec<u32>,
    pub(crate) data: Vec<PathBuf>,
}

/// The highest memory use that was sampled in any one member.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct PeakMemory {
    pub(crate) anonymous_bytes: Option<u64>,
    /// The resident set size, which includes mapped files such as etcd's database.
    pub(crate) resident_bytes: Option<u64>,
}

impl Servers {
    pub(crate) fn of_balsa(cluster: &mut Cluster) -> Servers {
        let nodes = 0..cluster.size();
        Servers {
            name: "Balsa",
            endpoints: nodes
                .clone()
                .filter_map(|node| cluster.argument(node, "--etcd-listen").ok())
                .collect(),
            pids: cluster.pids(),
            data: nodes.map(|node| cluster.process(node).spec().data.clone()).collect(),
        }
    }

    pub(crate) fn of_etcd(etcd: &Etcd) -> Servers {
        Servers {
            name: "etcd",
            endpoints: etcd.addresses(),
            pids: etcd.pids(),
            data: etcd.data_directories(),
        }
    }

    /// Returns the CPU time that all members together have used.
    pub(crate) fn cpu_time(&self) -> Outcome<Option<Duration>> {
        (!self.pids.is_empty())
            .then(|| used_by_all(&self.pids))
            .transpose()
            .context("read the servers' CPU time")
    }

    /// Returns the highest anonymous memory use that any member has now.
    pub(crate) fn anonymous_bytes(&self) -> Outcome<Option<u64>> {
        self.largest_status_bytes("RssAnon:")
    }

    /// Returns the size of the largest data directory.
    pub(crate) fn disk_bytes(&self) -> Outcome<Option<u64>> {
        self.data
            .iter()
            .try_fold(None, |largest: Option<u64>, data| Ok(largest.max(Some(disk::taken_bytes(data)?))))
    }

    /// Runs `work`, and samples the members' memory use in the meantime.
    pub(crate) async fn with_peak_memory<T>(
        &self,
        work: impl Future<Output = Outcome<T>>,
    ) -> Outcome<(T, PeakMemory)> {
        let work = with_peak(|| self.anonymous_bytes(), work);
        let ((result, anonymous_bytes), resident_bytes) =
            with_peak(|| self.largest_status_bytes("VmRSS:"), work).await?;
        Ok((result, PeakMemory { anonymous_bytes, resident_bytes }))
    }

    fn largest_status_bytes(&self, name: &str) -> Outcome<Option<u64>> {
        self.pids
            .iter()
            .try_fold(None, |largest: Option<u64>, &pid| Ok(largest.max(Some(status_bytes(pid, name)?))))
    }
}

/// Runs `work`, and also returns the highest value that `probe` reported in the meantime.
pub(crate) async fn with_peak<T>(
    probe: impl Fn() -> Outcome<Option<u64>>,
    work: impl Future<Output = Outcome<T>>,
) -> Outcome<(T, Option<u64>)> {
    let (mut work, mut peak) = (Box::pin(work), None);
    loop {
        peak = peak.max(probe()?);
        if let Ok(result) = tokio::time::timeout(SAMPLE_INTERVAL, &mut work).await {
            return Ok((result?, peak));
        }
    }
}
