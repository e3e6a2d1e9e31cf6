//! Restarts of a member while it receives a snapshot, and after it has installed one.

use super::Injector;
use crate::cluster::{WAIT_TIMEOUT, eventually, eventually_at};
use crate::failure::{Outcome, ensure};
use crate::http::Request;
use crate::nemesis::link::{Cut, LinkState};
use crate::random::Random;
use std::time::Duration;

/// The size of a write that only serves to fill the log.
const FILLER_BYTES: usize = 250_000;
/// The number of log-filling writes sent between two checks of the members' logs.
const FILLERS_PER_CHECK: usize = 8;
/// The state of the links to the node that receives a snapshot: slow enough that even a small snapshot can be
/// interrupted.
const SLOW: LinkState =
    LinkState { cut: Cut::Whole, delay: Duration::from_millis(200), bytes_per_second: Some(1 << 20) };
/// A store size that is large enough for a snapshot to consist of several chunks.
const SEVERAL_CHUNKS_BYTES: u64 = 1 << 20;

const RECEIVING: &str = "balsa_snapshots_in_progress{direction=\"in\"}";
const RECEIVED_BYTES: &str = "balsa_snapshot_bytes_total{direction=\"in\"}";
const STORE_BYTES: &str = "balsa_store_size_bytes";

/// Counts of node restarts during and just after snapshot transfers.
#[derive(Clone, Copy, Debug, Default)]
pub struct SnapshotRestarts {
    /// Restarts of a member that was receiving a snapshot.
    pub during: u32,
    /// Restarts of a member that had just installed a snapshot.
    pub after: u32,
}

/// How a node is stopped. After SIGTERM, the node itself discards a partial snapshot; after SIGKILL, its next
/// start does.
#[derive(Clone, Copy, Debug)]
enum Stop {
    Kill,
    Terminate,
}

impl Injector<'_> {
    /// Makes `victim` need a snapshot, restarts it twice during the transfer, lets it install the snapshot,
    /// and restarts it again. Does all of this for both orders of SIGKILL and SIGTERM.
    pub(super) async fn restart_around_snapshots(
        &mut self,
        victim: usize,
        hold: Duration,
        random: &mut Random,
    ) -> Outcome<String> {
        for stops in [[Stop::Kill, Stop::Terminate], [Stop::Terminate, Stop::Kill]] {
            self.cluster.kill(victim)?;
            self.hold(hold).await;
            self.release_log_without(victim).await?;
            self.interrupt_snapshot(victim, stops).await?;
            self.cluster.wait_until_ready(victim).await?;

            self.stop(victim, *random.pick(&stops)).await?;
            self.cluster.restart(victim)?;
            self.cluster.wait_until_ready(victim).await?;
            self.snapshot_restarts.after += 1;
        }
        let SnapshotRestarts { during, after } = self.snapshot_restarts;
        Ok(format!("node {victim} restarted {during} times during a snapshot and {after} times after one"))
    }

    /// Starts `victim`, which needs a snapshot, and restarts it during the transfer, once for each of
    /// `stops`.
    async fn interrupt_snapshot(&mut self, victim: usize, stops: [Stop; 2]) -> Outcome<()> {
        // Only wait for received bytes if the store is large, because a small snapshot is complete as soon as
        // its first chunk arrives.
        let store_bytes = self.cluster.metric(self.other(victim), STORE_BYTES).await?;
        let received_bytes = u64::from(store_bytes >= SEVERAL_CHUNKS_BYTES);

        self.set_links_to(victim, SLOW)?;
        self.cluster.restart(victim)?;
        for stop in stops {
            if !self.wait_until_receiving(victim, received_bytes).await? {
                break;
            }
            // Break the links first, so that the snapshot transfer cannot finish while the node shuts down.
            self.set_links_to(victim, LinkState { cut: Cut::Broken, ..LinkState::default() })?;
            self.stop(victim, stop).await?;
            self.set_links_to(victim, SLOW)?;
            self.cluster.restart(victim)?;
            // The restart interrupted the snapshot transfer only if the node still needs a snapshot
            // afterwards.
            self.snapshot_restarts.during += u32::from(self.wait_until_receiving(victim, 0).await?);
        }
        self.set_links_to(victim, LinkState::default())
    }

    /// Fills the log until all running members have discarded the log entries that the stopped member
    /// `absent` lacks.
    async fn release_log_without(&self, absent: usize) -> Outcome<()> {
        // Give the filler write a precondition that fails, so that it takes space in the log but creates no
        // revision that the clients' recorded history would lack.
        let headers = [("content-type", "application/octet-stream"), ("if-match", "\"1\"")];
        let filler = "x".repeat(FILLER_BYTES);
        let mut missed = None;
        let what = format!("the log to be released beyond node {absent}");
        eventually_at(Duration::ZERO, &what, WAIT_TIMEOUT, async || {
            let leader = self.leader().await?;
            let Some(seen) = self.cluster.cluster_view(leader).await? else { return Ok(None) };
            let missed = *missed.get_or_insert(seen.last_index + 1);
            let mut is_released = true;
            for node in self.members.iter().filter(|node| **node != absent) {
                is_released &=
                    self.cluster.cluster_view(*node).await?.is_some_and(|seen| seen.first_index > missed);
            }
            if is_released {
                return Ok(Some(()));
            }
            let put = Request { headers: &headers, ..Request::put("/v1/kv/filler", &filler) };
            for _ in 0..FILLERS_PER_CHECK {
                let Ok(response) = self.cluster.request(leader, put).await else { break };
                ensure(response.status == 412 || response.status >= 500, || {
                    format!(
                        "a write whose precondition fails got the response {} {}",
                        response.status,
                        response.text()
                    )
                })?;
            }
            Ok(None)
        })
        .await
    }

    /// Waits until `node` is receiving a snapshot and has at least `received_bytes` of it. Returns false if
    /// the node becomes ready first.
    async fn wait_until_receiving(&mut self, node: usize, received_bytes: u64) -> Outcome<bool> {
        let what = format!("node {node} to receive a snapshot");
        eventually(&what, WAIT_TIMEOUT, async || {
            self.all_run(&what)?;
            // A node that is still starting does not respond yet.
            let at_least =
                async |name, least| self.cluster.metric(node, name).await.is_ok_and(|value| value >= least);
            if at_least(RECEIVED_BYTES, received_bytes).await && at_least(RECEIVING, 1).await {
                return Ok(Some(true));
            }
            let ready = self.cluster.request(node, Request::get("/readyz")).await;
            Ok(ready.is_ok_and(|response| response.is_success()).then_some(false))
        })
        .await
    }

    async fn stop(&mut self, node: usize, stop: Stop) -> Outcome<()> {
        match stop {
            Stop::Kill => self.cluster.kill(node),
            Stop::Terminate => self.terminate(node).await,
        }
    }

    fn set_links_to(&self, node: usize, link_state: LinkState) -> Outcome<()> {
        let network = self.network()?;
        for from in self.members.iter().filter(|from| **from != node) {
            network.link(*from, node).set(link_state);
        }
        Ok(())
    }
}
