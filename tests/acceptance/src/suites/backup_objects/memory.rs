//! Measures the memory that backups need.
//!
//! A thread samples each node's anonymous memory, which excludes the page cache. The cost of backups is the
//! highest peak of any node with backups, minus the lowest peak of any node under the same load without them.
//! Both measurements start with new processes. The result errs on the high side, because it includes any
//! other growth and the cost of leading.

use super::Report;
use super::fixture::{Fixture, Settings};
use crate::verdict::{mib, miss};
use balsa_harness::cluster::Cluster;
use balsa_harness::failure::Outcome;
use balsa_harness::keys::Load;
use balsa_harness::process::status_bytes;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::time::Duration;

/// The most memory that backups may add to a node.
const EXTRA_BYTES_MAX: u64 = 64 << 20;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

/// A thread that samples the memory of all nodes, until this value is dropped.
pub(super) struct Sampler(Arc<Mutex<Vec<Node>>>);

#[derive(Clone, Copy, Default)]
struct Node {
    pid: Option<u32>,
    peak_bytes: u64,
}

impl Sampler {
    pub(super) fn start(cluster: &mut Cluster) -> Sampler {
        let sampler = Sampler(Arc::new(Mutex::new(vec![Node::default(); cluster.size()])));
        sampler.follow(cluster);
        let shared = Arc::downgrade(&sampler.0);
        std::thread::spawn(move || {
            while let Some(sampler) = shared.upgrade().map(Sampler) {
                for node in sampler.nodes().iter_mut() {
                    // The process may have been killed.
                    let bytes = node.pid.and_then(|pid| status_bytes(pid, "RssAnon:").ok());
                    node.peak_bytes = node.peak_bytes.max(bytes.unwrap_or_default());
                }
                std::thread::sleep(SAMPLE_INTERVAL);
            }
        });
        sampler
    }

    /// Updates the process IDs, after a node has been killed or restarted.
    pub(super) fn follow(&self, cluster: &mut Cluster) {
        for (number, node) in self.nodes().iter_mut().enumerate() {
            node.pid = cluster.process(number).pid();
        }
    }

    /// Returns the peak of each node, in bytes.
    pub(super) fn finish(self) -> Vec<u64> {
        self.nodes().iter().map(|node| node.peak_bytes).collect()
    }

    fn nodes(&self) -> MutexGuard<'_, Vec<Node>> {
        self.0.lock()
    }
}

/// The peak memory of each node under load without backups, in bytes.
pub(super) struct Baseline(Vec<u64>);

impl Baseline {
    /// Restarts the nodes without backups, and runs the load with `token` for `duration`.
    pub(super) async fn measure(fixture: &mut Fixture, token: &str, duration: Duration) -> Outcome<Baseline> {
        fixture.restart_with(&Settings::default()).await?;
        let sampler = Sampler::start(&mut fixture.cluster);
        let load = Load::start(&fixture.cluster, Some((token, &fixture.keys.ca())))?;
        tokio::time::sleep(duration).await;
        let peaks = sampler.finish();
        load.finish(&fixture.cluster).await?;
        Ok(Baseline(peaks))
    }

    /// Compares the `peaks` during backups of `megabytes` with the baseline, and adds the result to the
    /// report.
    pub(super) fn judge(&self, peaks: &[u64], megabytes: u64, report: &mut Report) {
        let list = |peaks: &[u64]| peaks.iter().map(|bytes| mib(*bytes)).collect::<Vec<_>>().join(", ");
        println!("  peak anonymous memory: {} with backups; {} without", list(peaks), list(&self.0));
        let (highest, lowest) = (peaks.iter().max().unwrap_or(&0), self.0.iter().min().unwrap_or(&0));
        let extra_bytes = highest.saturating_sub(*lowest);
        report.figures.push(format!("{} more memory for {megabytes} MB", mib(extra_bytes)));
        report.misses.push(miss(extra_bytes <= EXTRA_BYTES_MAX, || {
            format!("backups of {megabytes} MB need more than {}", mib(EXTRA_BYTES_MAX))
        }));
    }
}
