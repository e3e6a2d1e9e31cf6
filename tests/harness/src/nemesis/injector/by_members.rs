//! Operator actions that the nemesis treats as faults: leadership transfers, disk replacement, and growing
//! and shrinking the cluster.

use super::{Injector, names};
use crate::cluster::{WAIT_TIMEOUT, eventually};
use crate::failure::Outcome;
use crate::http::Request;
use std::time::{Duration, Instant};

/// The two sizes between which the cluster grows and shrinks.
const SMALL: usize = 3;
const LARGE: usize = 5;
/// The minimum time between two leadership transfers.
const BETWEEN_TRANSFERS: Duration = Duration::from_millis(100);

impl Injector<'_> {
    pub(super) async fn transfer(&mut self, hold: Duration) -> Outcome<String> {
        let (began, mut times) = (Instant::now(), 0);
        while began.elapsed() < hold {
            let node = self.leader().await?;
            let request = Request { method: "POST", ..Request::put("/v1/cluster/transfer-leadership", "{}") };
            // Retry the leadership transfer if it is aborted.
            let handed =
                self.cluster.request(node, request).await.is_ok_and(|response| response.is_success());
            times += u32::from(handed);
            self.hold(BETWEEN_TRANSFERS).await;
        }
        Ok(format!("leadership transferred {times} times"))
    }

    pub(super) async fn wipe(&mut self, victim: usize) -> Outcome<String> {
        let old = self.cluster.identity(victim).await?;
        let by = self.other(victim);
        self.cluster.kill(victim)?;
        self.cluster.wipe(victim)?;
        self.cluster.restart(victim)?;
        eventually(&format!("node {victim} to be replaced"), WAIT_TIMEOUT, async || {
            let seen = self.cluster.cluster_view(by).await?;
            Ok(seen.filter(|seen| seen.members.iter().all(|member| member.id != old)).map(|_| ()))
        })
        .await?;
        self.cluster.wait_for_voters(by, self.members.len()).await?;
        Ok(format!("node {victim} lost its disk"))
    }

    pub(super) async fn walk(&mut self) -> Outcome<String> {
        let more: Vec<usize> = (SMALL..LARGE).collect();
        if self.members.len() == SMALL {
            self.grow(&more).await?;
            self.shrink(&more).await?;
            Ok(format!("{} joined and left", names(&more)))
        } else {
            self.shrink(&more).await?;
            self.grow(&more).await?;
            Ok(format!("{} left and joined again", names(&more)))
        }
    }

    /// Starts these nodes. Former members start with the disks that they were removed with.
    async fn grow(&mut self, nodes: &[usize]) -> Outcome<()> {
        for node in nodes {
            if *node < self.cluster.size() {
                self.cluster.restart(*node)?;
            } else {
                self.cluster.join(self.members[0])?;
            }
        }
        self.members.extend(nodes);
        self.cluster.wait_for_voters(self.members[0], self.members.len()).await.map(|_| ())
    }

    async fn shrink(&mut self, nodes: &[usize]) -> Outcome<()> {
        for node in nodes.iter().rev() {
            let by = self.members[0];
            self.cluster.wait_for_voters(by, self.members.len()).await?;
            self.cluster.retire(*node, by).await?;
            self.members.retain(|member| member != node);
        }
        self.cluster.wait_for_voters(self.members[0], self.members.len()).await.map(|_| ())
    }
}
