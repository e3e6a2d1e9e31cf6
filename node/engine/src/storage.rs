//! Disk space: the leader keeps the store within the members' volumes and the quota.
//!
//! Each member measures its `disk`, and reports the *capacity* that it leaves for the store. The *policy*
//! compares that with an estimate of the store's logical size, which a compaction lowers at once:
//! - A write that finds the store above its target (`budget`) makes the leader drop the oldest `history`, except
//!   that of running `undos`. So does a member that needs the room to catch up.
//! - Writes that store data are rejected once the keys alone fill the capacity of a quorum (`admission`).
//! - The files shrink some seconds after a compaction. If writers outrun that, the heavy ones are
//!   throttled (`throttle`).
//!
//! Beneath the policy, each kind of write has a `floor` of measured free space, which holds even if every
//! estimate is wrong. A write waits there while the leader frees space (`reclaim`). With the default headroom:
//!
//! ```text
//! free space
//!            │ the store: keys and history, up to the target
//!            │ the margin, for garbage; keys may fill it
//!   256 MiB ─┤ the capacity ends, and the headroom begins
//!   192 MiB ─┤ heavy writers are throttled; incoming snapshots and the log's archive stop
//!   160 MiB ─┤ writes that store data stop
//!   144 MiB ─┤ new roles, tokens, users and prefix rules stop
//!   128 MiB ─┤ deletes stop; so does the log of a member that the quorum does not need
//!   112 MiB ─┤ releases and revocations stop
//!    80 MiB ─┤ expiry stops
//!    64 MiB ─┤ the removal of garbage waits for merges
//!    32 MiB ─┤ renewals and large flushes stop
//!         0 ─┘ compaction stops; elections and reads need only the log's existing files
//! ```
//!
//! A member for which a snapshot does not fit deletes its outdated store (`catch_up`), and the log has
//! its own limit (`log_release`). All of this only chooses proposals, so members need not agree on it.
//!
//! The rule is one function, `Storage::step`, from an `Input` to a list of `Action`s. It knows nothing of the
//! engine, which builds the input and executes the actions in `driver`.

mod floor;

mod write;

mod input;

mod disk;

mod budget;

mod history;

mod admission;

mod reclaim;

mod throttle;

mod undos;

mod catch_up;

mod driver;

pub use crate::event::Space;
pub(crate) use disk::Disks;
pub(crate) use input::{Action, Shortage, Trigger};
pub(crate) use write::{Inspected, LedgerPosition, Write};

use crate::EngineConfig;
use crate::status::{SpaceReport, SpaceStatus, Spare};
use balsa_raft::{Index, NodeId};
use balsa_store::HistorySize;
use budget::{Budget, MemberDisk};
use catch_up::CatchUp;
use floor::{Ledger, Tier};
use input::{Cluster, Context, Input, Member};
use reclaim::Reclaim;
use std::collections::{BTreeMap, BTreeSet};
use throttle::Throttle;
use undos::Undos;

/// The reason for a full store mentions the recorded replies if they take more than the keys divided by this
/// number.
const NOTABLE_REPLIES_DIVISOR: u64 = 10;

/// The state of the rule. Only a leader sees writes, but every node follows the budget for its status.
#[derive(Debug)]
pub(crate) struct Storage {
    settings: Settings,
    disks: Disks,
    budget: Budget,
    /// The size of this node's keys and readable history.
    history: HistorySize,
    /// The total of `history`, which every write needs.
    data_bytes: u64,
    /// The reason for rejecting writes that need space, if there is one.
    full_reason: Option<String>,
    ledger: Ledger,
    reclaim: Reclaim,
    /// Whether this node leads, or the others have no quorum with space.
    is_needed: bool,
    /// The size of the writes that were admitted since the last measurement.
    admitted_bytes: u64,
    /// Present while heavy writers must wait.
    throttle: Option<Throttle>,
    undos: Undos,
    /// The log index of the pending proposal to compact the history. At most one is pending.
    compacting: Option<Index>,
    next_recount_ms: u64,
    catch_up: CatchUp,
    /// As leader, the other members' match indexes at the last measurement.
    matched: BTreeMap<NodeId, Index>,
    /// The members that had acknowledged entries since the measurement before that.
    advancing: BTreeSet<NodeId>,
}

/// The part of [`EngineConfig`] that the rule uses.
#[derive(Clone, Copy, Debug)]
struct Settings {
    id: NodeId,
    quota_bytes: u64,
    headroom_bytes: u64,
    segment_bytes: u64,
    overlay_bytes: u64,
}

impl Storage {
    /// Creates the state before any measurement.
    pub(crate) fn new(config: &EngineConfig) -> Storage {
        let settings = Settings {
            id: config.id,
            quota_bytes: config.quota_bytes,
            headroom_bytes: config.disk_headroom_bytes,
            segment_bytes: config.log_segment_bytes,
            overlay_bytes: config.overlay_bytes,
        };
        Storage {
            settings,
            disks: Disks::new(config),
            budget: Budget::default(),
            history: HistorySize::default(),
            data_bytes: 0,
            full_reason: None,
            ledger: Ledger::default(),
            reclaim: Reclaim::default(),
            is_needed: true,
            admitted_bytes: 0,
            throttle: None,
            undos: Undos::default(),
            compacting: None,
            next_recount_ms: 0,
            catch_up: CatchUp::default(),
            matched: BTreeMap::new(),
            advancing: BTreeSet::new(),
        }
    }

    /// Applies the rule to an input, and returns the actions in the order in which they must be executed.
    fn step(&mut self, Input { context, trigger }: Input<'_>) -> Vec<Action> {
        let context = &context;
        let mut actions = Vec::new();

        match trigger {
            Trigger::Measured(space) => self.measure(context, space, &mut actions),
            Trigger::Review(cluster) => self.review(context, cluster, &mut actions),
            Trigger::Reported { from, is_member, disk } => self.disks.note_other(from, is_member, disk),
            Trigger::ClusterChanged(cluster) => self.update_budget(context, cluster, &mut actions),
            Trigger::NodesForgotten { known } => self.disks.keep(known),
            Trigger::StoreChanged { applied, history, pending } => {
                self.ledger.settle(applied, pending);
                self.follow_store_size(context, history, &mut actions);
            }
            Trigger::Applied { index, retention } => {
                self.compacting.take_if(|proposed| *proposed <= index);
                self.compact_expired_history(context, retention, &mut actions);
            }
            Trigger::Write(write) => self.admit(context, write, &mut actions),
            Trigger::ExpiryDue { limit } => self.plan_expiry(context, limit, &mut actions),
            Trigger::Proposed { index, write } => self.charge(index, write),
            Trigger::Logged => self.ledger.charge_padding(),
            Trigger::CompactionProposed(index) => {
                self.compacting = Some(index);
                self.reclaim.note_compaction();
            }
            Trigger::LeaderChanged { held } => {
                // Another leader may discard the pending proposal, and may have served the undo behind the hold.
                self.compacting = None;
                self.ledger.forget_charges();
                if context.is_leader {
                    self.undos = Undos::inherited(context.now_ms, held);
                }
            }
            Trigger::SnapshotAccepted(cluster) => self.prepare_for_snapshot(context, cluster, &mut actions),
            Trigger::CaughtUp => self.catch_up = CatchUp::default(),
            Trigger::MayTransfer(cluster) => {
                actions.extend(self.successor(context, cluster).map(Action::Transfer))
            }
        }
        actions
    }

    /// Returns the measurements of this node's disk and the other nodes' reports.
    pub(crate) fn disks(&self) -> &Disks {
        &self.disks
    }

    /// Returns the reason why the leader rejects writes that need space.
    pub(crate) fn full_reason(&self) -> Option<&str> {
        self.full_reason.as_deref()
    }

    /// Returns whether garbage and the log have taken more of this node's headroom than they may.
    pub(crate) fn is_deep_in_headroom(&self) -> bool {
        let floor_bytes = Disks::growth_floor_bytes(self.settings.headroom_bytes);
        self.disks.own_spare().is_some_and(|spare| spare.bytes < floor_bytes)
    }

    /// Returns whether another member might be a better leader, because this node's disk is short of space.
    pub(crate) fn lacks_space_to_lead(&self) -> bool {
        self.disks.is_low(self.settings.id) || self.is_own_disk_below(Tier::Data)
    }

    /// Returns the use of the store's capacity, once the disk has been measured.
    pub(crate) fn status(&self) -> Option<SpaceStatus> {
        self.disks.own_space()?;
        let heavy_writers = self.throttle.iter().flat_map(Throttle::heavy_writers);
        Some(SpaceStatus {
            capacity_bytes: self.budget.capacity_bytes(),
            target_bytes: self.target_bytes(),
            history: self.history.clone(),
            throttled: heavy_writers.map(str::to_owned).collect(),
        })
    }

    /// Returns a member's sizes, if they are known.
    pub(crate) fn report_of(&self, context: &Context, id: NodeId) -> Option<SpaceReport> {
        let own = self.own_report(context)?;
        if id == self.settings.id { Some(own) } else { self.disks.report_of(id) }
    }

    /// Returns the sizes that this node reports to its peers, once its disk has been measured.
    fn own_report(&self, context: &Context) -> Option<SpaceReport> {
        // A member without a store cannot wait for lost space to return. After a restart, it no longer knows that
        // it has discarded its store.
        let capacity_bytes = self.disks.own_capacity_bytes();
        let has_discarded_store = self.catch_up.has_discarded_store;
        let store_bytes = self.disks.own_space()?.store_bytes;
        let lacks_store = has_discarded_store || (context.is_damaged && store_bytes == 0);
        let recent_capacity_bytes =
            if lacks_store { capacity_bytes } else { self.disks.own_recent_capacity_bytes() };

        Some(SpaceReport {
            capacity_bytes,
            recent_capacity_bytes,
            room_bytes: self.disks.own_room_bytes(),
            store_bytes,
            key_bytes: self.history.key_bytes,
            data_bytes: self.own_data_bytes(context),
            shortfall: self.catch_up.shortfall,
            has_discarded_store,
            spare: self.disks.own_spare(),
        })
    }

    /// As follower, returns the leader's sizes.
    fn leader_report(&self, context: &Context) -> Option<SpaceReport> {
        self.report_of(context, context.leader.filter(|leader| *leader != self.settings.id)?)
    }

    /// Returns the size of this node's keys and history. A damaged store will be replaced, and so has none.
    fn own_data_bytes(&self, context: &Context) -> u64 {
        if context.is_damaged { 0 } else { self.data_bytes }
    }

    /// Returns the size beyond which history is dropped.
    fn target_bytes(&self) -> u64 {
        self.budget.target_bytes(self.history.key_bytes, |_| true)
    }

    fn measure(&mut self, context: &Context, space: Space, actions: &mut Vec<Action>) {
        let id = self.settings.id;
        let was_low = self.disks.is_low(id);
        let unflushed_bytes = if context.is_damaged { 0 } else { self.ledger.store().unflushed_bytes };
        let spare = Spare {
            bytes: space.free_bytes.saturating_sub(unflushed_bytes),
            applied: self.ledger.applied().0,
        };
        self.disks.measure(space, (!context.is_damaged).then_some(&self.history), spare);
        self.ledger.sample();

        let is_low = self.disks.is_low(id);
        if is_low != was_low {
            actions.push(Action::AnnounceDisk { is_low, free_bytes: space.free_bytes });
        }
    }

    /// Draws the consequences of a measurement.
    fn review(&mut self, context: &Context, cluster: &Cluster, actions: &mut Vec<Action>) {
        self.note_progress(cluster);
        self.update_budget(context, cluster, actions);
        self.review_throttle(context);
        self.watch_for_blocked_store(context);
        self.review_catch_up(context, cluster, actions);

        actions.push(Action::LimitLog);
        self.compact_for_lagging_members(context, cluster, actions);
        if !actions.contains(&Action::Discard) {
            self.maybe_recount(context, actions);
            self.review_floor(context, actions);
        }
    }

    fn note_progress(&mut self, cluster: &Cluster) {
        let matched = cluster.members.iter().filter_map(|member| Some((member.id, member.matched?)));
        let before = std::mem::replace(&mut self.matched, matched.collect());

        let has_advanced = |id: &&NodeId| self.matched.get(id) > before.get(id);
        self.advancing = before.keys().filter(has_advanced).copied().collect();
    }

    /// Recomputes the budget from the disks of the members that are running.
    fn update_budget(&mut self, context: &Context, cluster: &Cluster, actions: &mut Vec<Action>) {
        let running = cluster.members.iter().filter(|member| member.is_running);
        let disks = running.filter_map(|member| {
            let report = self.report_of(context, member.id)?;

            // A new leader sees a member's lag only after some seconds, so the member's own report counts too.
            Some(MemberDisk {
                id: member.id,
                report,
                limit_bytes: self.limit_bytes_of(member.id, &report),
                is_behind: report.has_discarded_store || member.is_receiving_snapshot || member.is_behind,
                has_shortfall: report.shortfall.is_some(),
                is_advancing: self.advancing.contains(&member.id),
            })
        });

        let Settings { id, quota_bytes, .. } = self.settings;
        self.budget = Budget::new(id, quota_bytes, disks.collect(), &cluster.membership);
        self.update_full(context, actions);

        // Only a leader sees which members lag, so the others go by their reports.
        let floor_bytes = Disks::log_floor_bytes(self.settings.headroom_bytes);
        let can_log = |disk: &MemberDisk| {
            let is_current =
                disk.report.spare.is_none_or(|spare| !self.ledger.is_long_past(Index(spare.applied)));
            disk.id != id && is_current && disk.limit_bytes > self.ledger.total_bytes() + floor_bytes
        };
        let is_needed = context.is_leader || !self.budget.has_quorum(&cluster.membership, can_log);
        if is_needed != std::mem::replace(&mut self.is_needed, is_needed) {
            actions.push(Action::AllowReserve(is_needed));
        }
    }

    /// Returns the total of the ledger at which a member's disk is full.
    fn limit_bytes_of(&self, id: NodeId, report: &SpaceReport) -> u64 {
        // 0.7.0 reports only its free space.
        let free = || Spare { bytes: self.disks.free_bytes(id).unwrap_or(u64::MAX), applied: 0 };
        let spare = report.spare.unwrap_or_else(free);
        self.ledger.limit_bytes(Index(spare.applied), spare.bytes)
    }

    /// Recomputes whether writes that need space must be rejected.
    fn update_full(&mut self, context: &Context, actions: &mut Vec<Action>) {
        // A follower's own store may be outdated.
        let key_bytes = self.leader_report(context).map_or(self.history.key_bytes, |leader| leader.key_bytes);
        let mut reason = self.budget.full_reason(key_bytes);

        let reply_bytes = self.history.reply_bytes;
        if let Some(reason) = reason.as_mut().filter(|_| reply_bytes > key_bytes / NOTABLE_REPLIES_DIVISOR) {
            reason.push_str(&format!(
                ". The responses that are recorded for retries take {reply_bytes} bytes, and expire within 10 minutes"
            ));
        }

        if reason.is_some() != self.full_reason.is_some() {
            actions.push(Action::AnnounceFull);
        }
        self.full_reason = reason;
    }

    /// Returns the most up-to-date voter with enough space, if that would be a better leader than this node.
    fn successor(&self, context: &Context, cluster: &Cluster) -> Option<NodeId> {
        // Another leader would reject the same writes, and would have to start a snapshot again.
        let would_help = self.full_reason.is_none() && !context.is_sending_snapshots;
        if !self.lacks_space_to_lead() || !would_help {
            return None;
        }

        let floor_bytes = Disks::growth_floor_bytes(self.settings.headroom_bytes);
        let has_space = |member: &&Member| {
            let spare = self.report_of(context, member.id).and_then(|report| report.spare);
            member.can_lead
                && !self.disks.is_low(member.id)
                && spare.is_none_or(|spare| spare.bytes >= floor_bytes)
        };
        let best = cluster.members.iter().filter(has_space).max_by_key(|member| (member.matched, member.id));
        best.map(|member| member.id)
    }
}
