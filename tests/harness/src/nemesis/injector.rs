//! Causes a planned fault, holds it, heals it, and waits until the cluster works again.

mod by_disk;
mod by_members;
mod by_network;
mod by_process;
mod by_snapshot;
mod by_volume;

pub use by_snapshot::SnapshotRestarts;

use super::clients::Clients;
use super::network::Network;
use super::plan::{Kind, Round};
use crate::cluster::{Cluster, compare_digests};
use crate::failure::{Failure, Outcome, ensure};
use crate::random::Random;
use balsa_wire::cluster::Role;
use std::time::{Duration, Instant};

/// Once a fault has ended, all nodes must be ready and writes acknowledged again within this time.
const RECOVERY_MAX: Duration = Duration::from_secs(30);
/// The number of acknowledged writes that shows that the cluster has recovered.
const WRITES_AGAIN: u64 = 20;
/// The longest write outage allowed while a majority of nodes is connected. The limit is generous, because
/// the `failover` acceptance test measures failover speed.
const GAP_MAX: Duration = Duration::from_secs(10);
/// How often to check a condition.
const LOOK: Duration = Duration::from_millis(10);

/// The results of injecting one fault.
#[derive(Clone, Debug)]
pub struct Injected {
    /// The kind of fault.
    pub kind: Kind,
    /// A short description of the fault that names the affected nodes.
    pub what: String,
    /// The number of client operations whose outcome became known during the fault and the recovery.
    pub operations: u64,
    /// The longest time without an acknowledged write.
    pub gap: Duration,
    /// The time from the end of the fault until the whole cluster worked again.
    pub recovery: Duration,
    /// The numbers of node restarts that this fault caused during and after snapshot transfers.
    pub snapshot_restarts: SnapshotRestarts,
}

/// Injects faults into a cluster under load.
#[derive(Debug)]
pub struct Injector<'a> {
    cluster: &'a mut Cluster,
    clients: &'a Clients,
    /// The nodes that are cluster members while no fault is active.
    members: Vec<usize>,
    /// The numbers of restarts during and after snapshot transfers, for the current fault.
    snapshot_restarts: SnapshotRestarts,
}

impl<'a> Injector<'a> {
    /// Creates an injector for a cluster whose nodes are all running.
    pub fn new(cluster: &'a mut Cluster, clients: &'a Clients) -> Injector<'a> {
        let members = cluster.running();
        Injector { cluster, clients, members, snapshot_restarts: SnapshotRestarts::default() }
    }

    /// Injects one planned fault, heals it, and waits for the cluster to recover.
    pub async fn inject(&mut self, round: &Round) -> Outcome<Injected> {
        let operations = self.clients.operations();
        self.clients.mark();
        let what = self.carry_out(round).await?;
        let healed = Instant::now();
        self.recover(&what).await?;
        let injected = Injected {
            kind: round.kind,
            what,
            operations: self.clients.operations() - operations,
            gap: self.clients.gap(),
            recovery: healed.elapsed(),
            snapshot_restarts: std::mem::take(&mut self.snapshot_restarts),
        };
        ensure(!round.kind.leaves_a_majority() || injected.gap <= GAP_MAX, || {
            format!("{}: no write was acknowledged for {:?}", injected.what, injected.gap)
        })?;
        Ok(injected)
    }

    /// Causes, holds and heals the fault, and returns a description.
    async fn carry_out(&mut self, round: &Round) -> Outcome<String> {
        let mut random = round.random.clone();
        let one = self.members[round.victim % self.members.len()];
        match round.kind {
            Kind::KillOne => self.kill(vec![one], round.hold).await,
            Kind::KillLeader => {
                let leader = self.leader().await?;
                self.kill(vec![leader], round.hold).await
            }
            Kind::KillAll => self.kill(self.members.clone(), round.hold.min(Duration::from_secs(1))).await,
            Kind::PauseOne => self.pause(one, round.hold).await,
            Kind::PauseLeader => {
                let leader = self.leader().await?;
                self.pause(leader, round.hold).await
            }
            Kind::RollingRestart => self.restart_in_turn().await,
            Kind::SnapshotRestarts => self.restart_around_snapshots(one, round.hold, &mut random).await,
            Kind::ClockShift => self.shift_clock(one, round.hold, &mut random).await,
            Kind::CutOneWay
            | Kind::CutBothWays
            | Kind::Partition
            | Kind::PartialPartition
            | Kind::IsolateLeader
            | Kind::DeafLeader
            | Kind::MuteLeader
            | Kind::BreakConnections
            | Kind::Delays
            | Kind::Throttle => self.disturb(round, one, &mut random).await,
            Kind::DiskFull => self.fill_disks(vec![one], round.hold).await,
            Kind::DisksFull => self.fill_disks(self.members.clone(), round.hold).await,
            Kind::WriteErrors | Kind::SyncErrors => self.fail_disk(round.kind, one, round.hold).await,
            Kind::SyncStalls => self.stall_disk(round.hold, &mut random).await,
            Kind::PowerLossOne => self.lose_power(vec![one], round.hold, &mut random).await,
            Kind::PowerLossAll => self.lose_power(self.members.clone(), round.hold, &mut random).await,
            Kind::RolledBackDisk => self.roll_back(one, round.hold).await,
            Kind::LostTail => self.lose_tail(one, round.hold).await,
            Kind::Copies => self.run_copies(round.hold).await,
            Kind::Clone => self.run_clone(one, round.hold).await,
            Kind::Transfers => self.transfer(round.hold).await,
            Kind::WipedDisk => self.wipe(one).await,
            Kind::MembershipWalk => self.walk().await,
        }
    }

    /// Waits until all nodes are ready and writes are acknowledged. Also compares the digests of nodes that
    /// happen to be at the same index.
    async fn recover(&mut self, what: &str) -> Outcome<()> {
        let (healed, before) = (Instant::now(), self.clients.acknowledged());
        self.all_run(what)?;
        while self.clients.acknowledged() < before + WRITES_AGAIN {
            self.all_run(what)?;
            ensure(healed.elapsed() < RECOVERY_MAX, || {
                format!(
                    "{what}: {WRITES_AGAIN} writes were not acknowledged within {RECOVERY_MAX:?} after the fault ended"
                )
            })?;
            if self.clients.failed() {
                // Stop waiting if a client has failed. Its error is reported when the client tasks are
                // joined.
                return Ok(());
            }
            tokio::time::sleep(LOOK).await;
        }
        for node in self.members.clone() {
            let ready = self.cluster.wait_until_ready(node).await;
            ready.map_err(|Failure(why)| Failure(format!("{what}: {why}")))?;
        }
        let mut states = Vec::new();
        for node in &self.members {
            states.extend(self.cluster.cluster_view(*node).await?.map(|seen| (*node, seen.store)));
        }
        compare_digests(&states)
    }

    /// Checks that no member has ended unexpectedly.
    fn all_run(&mut self, what: &str) -> Outcome<()> {
        for node in self.members.clone() {
            let ended = self.cluster.process(node).ended()?;
            if ended.is_none() && self.cluster.process(node).pid().is_some() {
                continue;
            }
            let output = self.cluster.process(node).log_tail(1);
            return Err(Failure(format!("{what}: node {node} ended unexpectedly ({ended:?}): {output}")));
        }
        Ok(())
    }

    /// Waits for a leader, and returns it.
    async fn leader(&self) -> Outcome<usize> {
        crate::cluster::eventually("a leader", RECOVERY_MAX, async || {
            let mut leader = None;
            for node in &self.members {
                let Some(seen) = self.cluster.cluster_view(*node).await? else { continue };
                if seen.role == Role::Leader && leader.is_none_or(|(term, _)| seen.term > term) {
                    leader = Some((seen.term, *node));
                }
            }
            Ok(leader.map(|(_, node)| node))
        })
        .await
    }

    /// Returns a cluster member other than `than`.
    fn other(&self, than: usize) -> usize {
        self.members.iter().copied().find(|node| *node != than).unwrap_or(than)
    }

    fn network(&self) -> Outcome<&Network> {
        self.cluster.network()
    }

    /// Waits for the duration of a fault. Returns early if a client finds an error.
    async fn hold(&self, hold: Duration) {
        let began = Instant::now();
        while began.elapsed() < hold && !self.clients.failed() {
            tokio::time::sleep(LOOK.min(hold.saturating_sub(began.elapsed()))).await;
        }
    }
}

/// Returns a description of these nodes.
fn names(nodes: &[usize]) -> String {
    let each: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    format!("{} {}", if nodes.len() == 1 { "node" } else { "nodes" }, each.join(", "))
}

/// Returns a random duration between these numbers of milliseconds.
fn between(random: &mut Random, low: u64, high: u64) -> Duration {
    Duration::from_millis(random.between(low, high))
}
