//! Repeatedly grows a cluster from one node to five and shrinks it again under load.
//!
//! Each round grows 1→3→5, wipes one member's disk, replaces another member with a new node in its slot
//! (after which the old node returns), and shrinks 5→3→1, removing the leader along the way. From the second
//! round on, joining nodes reuse the disks that they had when they were removed. No acknowledged write may be
//! lost or applied twice, and no operation may fail within its deadline.

use crate::cluster::{Cluster, WAIT_TIMEOUT, eventually, free_address};
use crate::disk;
use crate::failure::{Context, Failure, Outcome, ensure};
use crate::leader_stop::ensure_no_failures;
use balsa_client::failover::{self, Plan};
use balsa_wire::cluster::Phase;
use std::time::{Duration, Instant};

/// The options of a run.
#[derive(Debug, Clone)]
pub struct Options {
    /// The number of times to grow and shrink the cluster.
    pub rounds: u32,
    /// The client load that runs while the membership changes.
    pub load: Load,
}

/// The client load that runs while the membership changes.
#[derive(Debug, Clone)]
pub struct Load {
    /// The number of writes per second. Reads run at the same rate.
    pub per_second: u32,
    /// The number of clients.
    pub clients: usize,
    /// The timeout of each operation, including retries.
    pub timeout: Duration,
}

impl Default for Load {
    fn default() -> Load {
        Load { per_second: 200, clients: 8, timeout: Duration::from_secs(5) }
    }
}

/// The largest number of nodes.
const NODES: usize = 5;
/// The member slot of the node that loses its disk. `REPLACED` is the member slot of the node that a new node
/// replaces.
const WIPED: usize = 1;
const REPLACED: usize = 2;
/// How long the load runs undisturbed at the beginning and at the end.
const CALM: Duration = Duration::from_secs(1);

/// Changes the membership under load, and returns the measurements.
pub async fn run(options: &Options) -> Outcome<String> {
    disk::require_real()?;
    let mut walk = Walk::begin().await?;
    let outcome = walk.go_and_evaluate(options).await;
    walk.cluster.explain(outcome)
}

/// The cluster under test and the history of its membership changes.
struct Walk {
    cluster: Cluster,
    /// The client address for each member slot.
    addresses: Vec<String>,
    /// The node in each member slot, or `None` if the slot was never used.
    nodes: Vec<Option<usize>>,
    /// The membership changes so far, each with its start time.
    steps: Vec<(String, Instant)>,
}

impl Walk {
    async fn begin() -> Outcome<Walk> {
        let cluster = Cluster::start(1, &[]).await?;
        let mut addresses = vec![cluster.address(0).to_string()];
        while addresses.len() < NODES {
            addresses.push(free_address()?);
        }
        let nodes = (0..NODES).map(|slot| (slot == 0).then_some(0)).collect();
        Ok(Walk { cluster, addresses, nodes, steps: Vec::new() })
    }

    async fn go_and_evaluate(&mut self, options: &Options) -> Outcome<String> {
        let Load { per_second, clients, timeout } = options.load;
        println!(
            "1 to {NODES} nodes and back {} times, {per_second} writes/s and {per_second} reads/s by {clients} clients",
            options.rounds
        );
        let (writes_per_second, reads_per_second) = (per_second, per_second);
        let plan = Plan {
            clients,
            writes_per_second,
            reads_per_second,
            timeout,
            ..Plan::new(self.addresses.clone())
        };
        let report = failover::under_load(&plan, async || {
            let went = self.go(options.rounds).await;
            went.map_err(|Failure(why)| failover::Failure(why))?;
            Ok(self.steps.iter().map(|(_, at)| *at).collect())
        });
        let report = report.await.context("run the load")?;
        println!("{report}");
        for ((step, _), gap) in self.steps.iter().zip(&report.gaps) {
            println!("longest time without writes {:>6} ms, in: {step}", gap.as_millis());
        }
        self.cluster.wait_until_digests_agree().await?;
        ensure_no_failures(&report)?;
        Ok(format!(
            "{} times 1-3-5-3-1 with a wiped disk and a replaced node, {} writes, 0 lost, 0 twice, 0 errors, longest \
             gap {} ms, longest operation {} ms",
            options.rounds,
            report.writes.ok,
            report.gap_longest.as_millis(),
            report.operation_longest.as_millis()
        ))
    }

    async fn go(&mut self, rounds: u32) -> Outcome<()> {
        tokio::time::sleep(CALM).await;
        for round in 1..=rounds {
            self.grow(&format!("round {round}, to 3"), &[1, 2]).await?;
            self.grow(&format!("round {round}, to 5"), &[3, 4]).await?;
            self.wipe(round).await?;
            self.replace(round).await?;
            for slot in [4, 3] {
                self.shrink(round, slot, slot == 4).await?;
            }
            self.cluster.wait_for_voters(0, 3).await?;
            for slot in [2, 1] {
                self.shrink(round, slot, slot == 1).await?;
            }
            self.cluster.wait_for_voters(0, 1).await?;
        }
        self.step("at rest".to_string());
        tokio::time::sleep(CALM).await;
        Ok(())
    }

    fn step(&mut self, what: String) {
        self.steps.push((what, Instant::now()));
    }

    fn node(&self, slot: usize) -> Outcome<usize> {
        self.nodes[slot].ok_or_else(|| Failure(format!("slot {slot} has had no node yet")))
    }

    /// Starts nodes in the given member slots at once. Former members start with the disks that they had when
    /// they were removed.
    async fn grow(&mut self, what: &str, slots: &[usize]) -> Outcome<()> {
        self.step(what.to_string());
        let mut returned = Vec::new();
        for slot in slots {
            match self.nodes[*slot] {
                Some(node) => {
                    self.cluster.restart(node)?;
                    returned.push(node);
                }
                None => {
                    let node = self.cluster.join_as(0, *slot as u32, &self.addresses[*slot])?;
                    self.nodes[*slot] = Some(node);
                }
            }
        }
        self.cluster.wait_for_voters(0, slots.iter().max().map_or(1, |slot| slot + 1)).await?;
        for node in returned {
            let aside = self.cluster.set_aside(node)?;
            let id = self.cluster.identity(node).await?;
            ensure(aside.len() == 1 && !aside[0].contains(&id), || {
                format!("node {node} came back as {id}, and has set aside {aside:?}")
            })?;
        }
        Ok(())
    }

    /// Wipes a member's disk, and waits until the node rejoins in the same member slot.
    async fn wipe(&mut self, round: u32) -> Outcome<()> {
        let node = self.node(WIPED)?;
        let old = self.cluster.identity(node).await?;
        self.step(format!("round {round}, slot {WIPED} loses its disk"));
        self.cluster.kill(node)?;
        self.cluster.wipe(node)?;
        self.cluster.restart(node)?;
        self.wait_until_gone(&old).await
    }

    /// Kills a member, starts a new node in its member slot (position in the cluster), and then restarts the
    /// old member.
    async fn replace(&mut self, round: u32) -> Outcome<()> {
        let node = self.node(REPLACED)?;
        let old = self.cluster.identity(node).await?;
        self.step(format!("round {round}, slot {REPLACED} is replaced"));
        self.cluster.kill(node)?;
        let address = free_address()?;
        let new = self.cluster.join_as(0, REPLACED as u32, &address)?;
        self.nodes[REPLACED] = Some(new);
        self.wait_until_gone(&old).await?;
        self.step(format!("round {round}, the old member of slot {REPLACED} comes back"));
        self.cluster.restart(node)?;
        // A new node has taken the old member's place in the cluster, so the old member learns that it was
        // removed and cannot rejoin.
        let seen = self.cluster.wait_for_phase(node, Phase::Joining).await?;
        ensure(seen.node.as_ref() != Some(&old), || format!("the removed identity {old} is used again"))?;
        self.cluster.kill(node)?;
        self.cluster.wait_for_voters(0, NODES).await.map(|_| ())
    }

    async fn wait_until_gone(&self, id: &str) -> Outcome<()> {
        eventually(&format!("{id} to be replaced"), WAIT_TIMEOUT, async || {
            let seen = self.cluster.cluster_view(0).await?;
            Ok(seen.filter(|seen| seen.members.iter().all(|member| member.id != id)).map(|_| ()))
        })
        .await?;
        self.cluster.wait_for_voters(0, NODES).await.map(|_| ())
    }

    /// Removes a member, which may be the leader, and stops its node.
    async fn shrink(&mut self, round: u32, slot: usize, leads: bool) -> Outcome<()> {
        let node = self.node(slot)?;
        if leads {
            self.step(format!("round {round}, leadership goes to slot {slot}"));
            self.cluster.transfer_leadership_to(node, 0).await?;
        }
        let what = if leads { "the leader" } else { "the member" };
        self.step(format!("round {round}, {what} of slot {slot} is removed"));
        self.cluster.retire(node, 0).await
    }
}
