//! Disks that go back in time, and clones.

use super::Injector;
use crate::failure::{Context, Outcome, ensure};
use crate::volume::MARK;
use std::time::Duration;

impl Injector<'_> {
    pub(super) async fn roll_back(&mut self, victim: usize, hold: Duration) -> Outcome<String> {
        let snapshot = self.cluster.snapshot_volume(victim).await?;
        self.hold(hold).await;
        self.cluster.kill(victim)?;
        self.cluster.restore_volume(victim, &snapshot)?;
        self.cluster.restart(victim)?;
        Ok(format!("node {victim}: disk rolled back"))
    }

    /// Leaves a majority without the newest writes, and starts that majority first.
    pub(super) async fn lose_tail(&mut self, victim: usize, hold: Duration) -> Outcome<String> {
        let snapshot = self.cluster.snapshot_volume(victim).await?;
        let others: Vec<usize> = self.members.iter().copied().filter(|node| *node != victim).collect();
        let (lagging, intact) = others.split_at(others.len() / 2);
        self.kill_at_once(lagging)?;
        self.hold(hold).await;
        self.kill_at_once(&[intact, &[victim]].concat())?;
        let mark = self.cluster.process(victim).spec().data.join(MARK);
        std::fs::copy(mark, snapshot.path().join(MARK)).context("keep the mark")?;
        self.cluster.restore_volume(victim, &snapshot)?;
        lagging.iter().chain([&victim]).try_for_each(|node| self.cluster.restart(*node))?;
        // Long enough for an election, but within the wait for all voters: the mark may be too old to show
        // the loss.
        self.hold(Duration::from_secs(1)).await;
        intact.iter().try_for_each(|node| self.cluster.restart(*node))?;
        Ok(format!("node {victim}: newest data lost"))
    }

    pub(super) async fn run_clone(&mut self, victim: usize, hold: Duration) -> Outcome<String> {
        let snapshot = self.cluster.snapshot_volume(victim).await?;
        let mut clone = self.cluster.start_clone(victim, &snapshot)?;
        self.hold(hold).await;
        ensure(clone.ended()?.is_none(), || format!("the clone has ended: {}", clone.log_tail(1)))?;
        clone.kill()?;
        Ok(format!("node {victim}: cloned"))
    }

    /// Runs a restore drill: copies of all members, which name only each other.
    pub(super) async fn run_copies(&mut self, hold: Duration) -> Outcome<String> {
        let mut snapshots = Vec::new();
        for node in self.members.clone() {
            snapshots.push((node, self.cluster.snapshot_volume(node).await?));
        }
        let _copies = self.cluster.start_copies(&snapshots)?;
        self.hold(hold).await;

        for (node, _) in &snapshots {
            self.cluster.wait_until_ready(*node).await?;
        }
        Ok("all nodes: copied".to_owned())
    }
}
