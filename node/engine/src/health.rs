//! Member health: detects members that respond, but cannot take part in a quorum.
//!
//! Answering heartbeats needs no disk, so liveness alone overstates fault tolerance. Two sources complete it:
//! - Each node reports the state of its own disk, and the members to which it has no connection
//!   ([`SelfReport`]).
//! - The leader checks that each member responds to Raft messages and acknowledges entries. This covers
//!   causes that a member cannot see, and builds that send no report.
//!
//! The result is an [`Impairment`]. Status and the safety checks of membership changes use it; Raft itself
//! does not.

use super::Engine;
use super::event::Tickets;
use super::status::BackupTimes;
use balsa_raft::{Index, NodeId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub use super::status::{Impairment, SelfReport};

/// How often the node probes its disk with a test write while the log is not writing, in ms.
pub const PROBE_INTERVAL_MS: u64 = 4_000;
/// A disk is slow if its median sync takes this long, in ms. The alert `BalsaFsyncSlow` has the same limit.
const SLOW_SYNC_MS: u64 = 100;
/// The number of disk sync durations over which the median is taken.
const SYNC_SAMPLES: usize = 5;
/// The minimum time between two samples of the disk sync duration, in ms, so that one short stall cannot
/// shift the median.
const SAMPLE_INTERVAL_MS: u64 = 3_000;
/// How long a member may be missing a log entry, a sync or a peer connection before it counts as impaired, in
/// ms.
const GRACE_MS: u64 = 5_000;

/// The health observations from which member faults (impairments) are derived.
#[derive(Debug, Default)]
pub(super) struct Health {
    syncs: SyncTimes,
    backups: Option<BackupTimes>,
    /// The health report that this node last sent to its peers.
    own: SelfReport,
    /// The latest health report from each other member or connected node.
    reports: BTreeMap<NodeId, SelfReport>,
    leading: Option<LeaderView>,
}

/// Recent sync times of this node's disk.
#[derive(Debug, Default)]
struct SyncTimes {
    /// When the oldest unfinished log write began.
    busy_since_ms: Option<u64>,
    /// The most recent disk sync durations in ms, oldest first; at most [`SYNC_SAMPLES`].
    samples: VecDeque<u64>,
    next_sample_ms: u64,
}

/// The leader's observations of member health since it was elected.
#[derive(Debug, Default)]
struct LeaderView {
    /// When each member last responded to a Raft message, or was first observed.
    responded_ms: BTreeMap<NodeId, u64>,
    /// The time since which each voter has been partitioned from some other voter.
    partitioned_since_ms: BTreeMap<NodeId, u64>,
    /// The leader's last log index as of at least [`GRACE_MS`] ago. A member that has not reached this index
    /// counts as behind.
    overdue: Index,
    /// The log index that will replace `overdue` as the index that members must reach to not count as behind.
    /// The replacement happens at `next_overdue_ms`.
    next_overdue: Index,
    next_overdue_ms: u64,
}

impl SyncTimes {
    fn sample(&mut self, now_ms: u64, took_ms: u64) {
        if now_ms < self.next_sample_ms {
            return;
        }
        self.next_sample_ms = now_ms + SAMPLE_INTERVAL_MS;
        if self.samples.len() == SYNC_SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back(took_ms);
    }

    /// Returns whether the median disk sync duration is at least `limit_ms`. Missing samples count as fast.
    fn median_reaches(&self, limit_ms: u64) -> bool {
        self.samples.iter().filter(|took_ms| **took_ms >= limit_ms).count() > SYNC_SAMPLES / 2
    }
}

impl Health {
    /// Records that a log write was handed to the disk.
    pub(super) fn persist_began(&mut self, now_ms: u64) {
        self.syncs.busy_since_ms.get_or_insert(now_ms);
    }

    /// Records that a log write is durable. `has_more` is true if later log writes are still unfinished.
    pub(super) fn persist_ended(&mut self, now_ms: u64, has_more: bool) {
        if let Some(since_ms) = self.syncs.busy_since_ms {
            self.syncs.sample(now_ms, now_ms - since_ms);
        }
        self.syncs.busy_since_ms = has_more.then_some(now_ms);
    }

    /// Records the result of a test write to the disk (a probe). A fast probe must not hide a log write that
    /// is stuck.
    pub(super) fn disk_probed(&mut self, now_ms: u64, took_ms: u64) {
        if self.syncs.busy_since_ms.is_none() {
            self.syncs.sample(now_ms, took_ms);
        }
    }

    /// Records this node's knowledge of scheduled backups, for its next health report.
    pub(super) fn note_backups(&mut self, times: BackupTimes) {
        self.backups = Some(times);
    }

    /// Returns this node's own health report.
    pub(super) fn own_report(&self) -> &SelfReport {
        &self.own
    }

    /// Drops the health reports of all nodes that are not in the set `others`.
    pub(super) fn keep(&mut self, others: &BTreeSet<NodeId>) {
        self.reports.retain(|id, _| others.contains(id));
    }

    /// Drops the observations of member health that this node made as leader.
    pub(super) fn leader_changed(&mut self) {
        self.leading = None;
    }

    /// Returns whether either of two nodes reports that it has no connection to the other.
    fn are_disconnected(&self, one: NodeId, other: NodeId) -> bool {
        let lacks = |from, to| self.reports.get(&from).is_some_and(|it| it.disconnected.contains(&to));
        lacks(one, other) || lacks(other, one)
    }
}

impl<T: Tickets> Engine<T> {
    /// Records another node's health report.
    pub(super) fn note_report(&mut self, from: NodeId, report: SelfReport) {
        if self.directory.get(from).is_some() || self.connected.contains(&from) {
            self.health.reports.insert(from, report);
        }
    }

    /// Updates all health observations, and sends this node's health report to its peers if the report has
    /// changed.
    pub(super) fn review_health(&mut self) {
        if let Some(since_ms) = self.health.syncs.busy_since_ms
            && self.now_ms - since_ms >= self.config.stalled_sync_ms
        {
            self.health.syncs.sample(self.now_ms, self.now_ms - since_ms);
        }
        let disconnected = self.other_members().difference(&self.connected).copied().collect();
        let repair_index = self.repair_index(self.config.id);
        // A leader of an older build knows nothing about damage, and must not count this member as healthy.
        let disk = match self.own_disk_fault() {
            None | Some(Impairment::DiskSlow) if repair_index.is_some() => Some(Impairment::Behind),
            fault => fault,
        };
        let report = SelfReport { disk, disconnected, repair_index, backups: self.health.backups };
        if report != self.health.own {
            self.health.own = report;
            self.introduce_to_all();
        }
        if self.raft.is_leader() {
            self.review_followers();
        }
    }

    /// As leader: returns whether a member is alive, connected, and receives this node's messages.
    pub(super) fn is_responsive(&self, id: NodeId) -> bool {
        let responded_ms = self.health.leading.as_ref().and_then(|view| view.responded_ms.get(&id));
        let is_connected = id == self.config.id || self.connected.contains(&id);
        is_connected
            && self.is_alive(id)
            && responded_ms.is_none_or(|at_ms| at_ms + self.config.alive_ms >= self.now_ms)
    }

    /// Returns a member's worst known fault (impairment). Followers know only about disk faults.
    pub(super) fn impairment(&self, id: NodeId) -> Option<Impairment> {
        let disk = self.disk_fault(id);
        let Some(view) = &self.health.leading else { return disk };
        let partitioned_since_ms = view.partitioned_since_ms.get(&id);
        // Status counts a damaged member as acknowledging writes, so a fault that prevents that comes first.
        if disk.is_some_and(|fault| fault.is_disabling() && fault != Impairment::StoreDamaged) {
            disk
        } else if self.is_behind(view, id) {
            Some(Impairment::Behind)
        } else if partitioned_since_ms.is_some_and(|since_ms| since_ms + GRACE_MS <= self.now_ms) {
            Some(Impairment::Partitioned)
        } else {
            disk
        }
    }

    /// Returns the latest health report of this node or a connected one.
    pub(super) fn report_of(&self, id: NodeId) -> Option<&SelfReport> {
        if id == self.config.id {
            return Some(&self.health.own);
        }
        self.health.reports.get(&id).filter(|_| self.connected.contains(&id))
    }

    fn is_behind(&self, view: &LeaderView, id: NodeId) -> bool {
        self.raft.peer_status(id).is_some_and(|peer| peer.matched < view.overdue)
    }

    fn disk_fault(&self, id: NodeId) -> Option<Impairment> {
        let report = self.report_of(id)?;
        match report.disk {
            Some(Impairment::Behind) if report.repair_index.is_some() => Some(Impairment::StoreDamaged),
            fault => fault,
        }
    }

    fn own_disk_fault(&self) -> Option<Impairment> {
        // The log accepts entries until free disk space falls to half of the configured headroom.
        let reserve = self.config.disk_headroom_bytes / 2;
        // The median takes up to three sample intervals to show a hung disk, during which the member would
        // seem silent.
        let (syncs, limit_ms) = (&self.health.syncs, self.config.stalled_sync_ms);
        let is_hung =
            syncs.busy_since_ms.is_some_and(|since_ms| self.now_ms - since_ms >= GRACE_MS.max(limit_ms));
        let is_stalled = is_hung || syncs.median_reaches(limit_ms);
        if self.free_bytes(self.config.id).is_some_and(|free| free <= reserve)
            || (is_stalled && self.is_low_on_disk(self.config.id))
        {
            Some(Impairment::DiskFull)
        } else if is_stalled {
            Some(Impairment::DiskStalled)
        } else {
            self.health.syncs.median_reaches(SLOW_SYNC_MS).then_some(Impairment::DiskSlow)
        }
    }

    fn review_followers(&mut self) {
        let now_ms = self.now_ms;
        let mut view = self.health.leading.take().unwrap_or_default();
        if now_ms >= view.next_overdue_ms {
            view.overdue = std::mem::replace(&mut view.next_overdue, self.raft.last_index());
            view.next_overdue_ms = now_ms + GRACE_MS;
        }
        let others = self.other_members();
        view.responded_ms.retain(|id, _| others.contains(id));
        for id in others {
            if self.raft.is_peer_responsive(id) || !view.responded_ms.contains_key(&id) {
                view.responded_ms.insert(id, now_ms);
            }
        }
        // Greedily selects voters that are all connected to each other. Any quorum among them can elect a
        // leader.
        let mut connected: Vec<NodeId> = Vec::new();
        let mut partitioned = BTreeMap::new();
        for id in self.directory.members.iter().map(|member| NodeId(member.id)) {
            let is_candidate = id != self.config.id
                && self.raft.membership().is_voter(id)
                && self.is_alive(id)
                && self.raft.is_peer_responsive(id)
                && !self.disk_fault(id).is_some_and(Impairment::is_disabling)
                && !self.is_behind(&view, id);
            if !is_candidate {
                continue;
            }
            if connected.iter().any(|other| self.health.are_disconnected(id, *other)) {
                partitioned.insert(id, view.partitioned_since_ms.get(&id).copied().unwrap_or(now_ms));
            } else {
                connected.push(id);
            }
        }
        view.partitioned_since_ms = partitioned;
        self.health.leading = Some(view);
    }
}
