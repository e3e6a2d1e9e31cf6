//! Queries and changes the members of a [`Cluster`] over HTTP.

use crate::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use crate::failure::{Context, Outcome, ensure};
use crate::http::Request;
use balsa_wire::cluster::{ClusterAnswer, Health, Member, MembershipKind, Phase};
use rustix::process::Signal;

impl Cluster {
    /// Waits until a node has an id, and returns it.
    pub async fn identity(&self, node: usize) -> Outcome<String> {
        eventually(&format!("node {node} to have an id"), WAIT_TIMEOUT, async || {
            Ok(self.cluster_view(node).await?.and_then(|seen| seen.node))
        })
        .await
    }

    /// Waits until the leader known to node `by` has exactly `count` members, all of them healthy voters that
    /// are nearly up to date.
    pub async fn wait_for_voters(&self, by: usize, count: usize) -> Outcome<ClusterAnswer> {
        let what = format!("{count} healthy voters, according to node {by}");
        eventually(&what, WAIT_TIMEOUT, async || {
            let seen = self.cluster_view(by).await?;
            Ok(seen.filter(|seen| seen.members.len() == count && seen.members.iter().all(is_healthy_voter)))
        })
        .await
    }

    /// Removes the member with this ID through node `by`.
    pub async fn remove(&self, by: usize, id: &str) -> Outcome<()> {
        let path = format!("/v1/cluster/members/{id}");
        self.request_ok(by, Request { method: "DELETE", ..Request::get(&path) }).await.map(|_| ())
    }

    /// Transfers leadership to `node`, and waits until node `by` reports it as the leader.
    pub async fn transfer_leadership_to(&self, node: usize, by: usize) -> Outcome<()> {
        let id = self.identity(node).await?;
        let body = format!("{{\"to\":\"{id}\"}}");
        let request = || Request { method: "POST", ..Request::put("/v1/cluster/transfer-leadership", &body) };
        eventually(&format!("node {node} to lead"), WAIT_TIMEOUT, async || {
            let leader = self.cluster_view(by).await?.and_then(|seen| seen.leader);
            if leader.as_ref() == Some(&id) {
                return Ok(Some(()));
            }
            // Ignore errors, because the loop retries an aborted leadership transfer.
            let _ = self.request(by, request()).await;
            Ok(None)
        })
        .await
    }

    /// Removes a node from the cluster, waits until that node learns of its removal, and stops it.
    pub async fn retire(&mut self, node: usize, by: usize) -> Outcome<()> {
        let id = self.identity(node).await?;
        self.remove(by, &id).await?;
        self.wait_for_phase(node, Phase::Removed).await?;
        self.process(node).signal(Signal::TERM)?;
        let status = self.process(node).wait_for_exit(WAIT_TIMEOUT).await?;
        ensure(status.success(), || format!("node {node} ended with {status} on SIGTERM"))
    }

    /// Waits until a node reports the given lifecycle phase, and returns its view of the cluster.
    pub async fn wait_for_phase(&self, node: usize, phase: Phase) -> Outcome<ClusterAnswer> {
        eventually(&format!("node {node} to be {phase:?}"), WAIT_TIMEOUT, async || {
            Ok(self.cluster_view(node).await?.filter(|seen| seen.phase == phase))
        })
        .await
    }

    /// Returns the names of the directories in which a node has archived the data of its former member
    /// identities.
    pub fn set_aside(&mut self, node: usize) -> Outcome<Vec<String>> {
        let data = &self.process(node).spec().data;
        let mut names = Vec::new();
        for entry in std::fs::read_dir(data).context("list a data directory")? {
            let name = entry.context("list a data directory")?.file_name().to_string_lossy().into_owned();
            if name.starts_with("removed-") {
                names.push(name);
            }
        }
        Ok(names)
    }
}

pub(crate) fn is_healthy_voter(member: &Member) -> bool {
    member.membership == MembershipKind::Voter
        && member.health == Health::Healthy
        && member.lag.is_some_and(|lag| lag < 1_000)
}
