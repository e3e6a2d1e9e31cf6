//! The operator's expectations about disk space. They follow from the manual and the committed writes, and
//! use none of the engine's estimates.
//!
//! - While the keys fit the volumes of a running quorum, a light writer gets no lasting error.
//! - Deletes always work, because a quorum always runs.
//! - A member whose volume suffices catches up. For any other that does not, status names the missing bytes,
//!   and adding them helps.
//! - History is dropped only for a write or a returning member, and only as far as the volumes require.
//! - The log's files stay small.

use super::{SEGMENT_BYTES, UNIT, Writer};
use crate::network::Slot;
use crate::node::Settings;
use crate::oracle::Violation;
use crate::world::World;
use crate::world::status_check::diagnosis;
use crate::{Micros, SECOND};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};

/// An error is lasting after this time.
const LASTING: Micros = 20 * SECOND;
/// The time within which a member must catch up, or be reported.
pub(super) const CATCH_UP_TIME: Micros = 90 * SECOND;
/// The number of checks for which a cause may precede a compaction.
const RECENT_CHECKS: usize = 10;
/// The space that a key takes beyond its name and value.
const KEY_OVERHEAD_BYTES: u64 = 96;
/// The limit of the log's files while no running member lags, from `docs/reference/sizing.md`.
const LOG_BYTES_MAX: u64 = 192 * UNIT;

/// Returns the volume that suffices for keys of this size, by the formula in `docs/reference/sizing.md`.
fn volume_for(key_bytes: u64, headroom_bytes: u64) -> u64 {
    key_bytes * 5 / 4 + headroom_bytes + 4 * SEGMENT_BYTES
}

/// The state of the checks.
pub(super) struct Expectations {
    headroom_bytes: u64,
    quota_bytes: Option<u64>,
    sizes: Sizes,
    members: Vec<Member>,
    /// For each writer, its last success, or the last time at which none was expected.
    satisfied: BTreeMap<Writer, Micros>,
    last_attempt: Micros,
    /// The last time at which a running member was not up to date.
    last_lag: Micros,
    /// The member whose log was too large at the previous check. The writes that have waited for space arrive
    /// together, and the log is released only once a second.
    large_log: Option<Slot>,
    /// The committed index at the previous check.
    committed: u64,
    /// The revision up to which compactions were checked, or requested by the operator.
    compacted: u64,
    /// The space that keys and history were entitled to at the recent checks.
    entitlements: VecDeque<u64>,
}

#[derive(Clone, Copy, Default)]
struct Member {
    is_up_to_date: bool,
    /// The last time at which the member was up to date, down, or given more space.
    excused: Micros,
    /// The last time at which its volume did not suffice.
    too_small: Micros,
    /// The last time at which status named the space that it lacks.
    named: Micros,
    /// The size of the keys when the member was last given the space that status had named.
    enlarged_for: Option<u64>,
}

/// The size of the keys and the history, by revision.
#[derive(Default)]
struct Sizes {
    by_key: BTreeMap<Bytes, u64>,
    key_bytes: u64,
    /// The size of all values that were replaced or deleted, up to each revision from 1.
    replaced_bytes: Vec<u64>,
}

impl Sizes {
    fn update(&mut self, world: &World) {
        for (_, changes) in world.oracle.changes().range(self.revision() + 1..) {
            let mut replaced_bytes = self.replaced_bytes.last().copied().unwrap_or(0);
            for (key, value) in changes {
                let size = |value: &Bytes| KEY_OVERHEAD_BYTES + (2 * key.len() + value.len()) as u64;
                let bytes = value.as_ref().map_or(0, |value| size(&value.value));
                let before_bytes = self.by_key.insert(key.clone(), bytes).unwrap_or(0);
                self.key_bytes = self.key_bytes + bytes - before_bytes;
                replaced_bytes += before_bytes;
            }
            self.replaced_bytes.push(replaced_bytes);
        }
    }

    fn revision(&self) -> u64 {
        self.replaced_bytes.len() as u64
    }

    fn history_bytes(&self, compacted: u64) -> u64 {
        let up_to = |revision: u64| revision.checked_sub(1).map_or(0, |at| self.replaced_bytes[at as usize]);
        up_to(self.revision()) - up_to(compacted)
    }
}

impl Expectations {
    pub(super) fn new(settings: &Settings, members: usize) -> Expectations {
        Expectations {
            headroom_bytes: settings.disk_headroom_bytes,
            quota_bytes: (settings.quota_bytes > 0).then_some(settings.quota_bytes),
            sizes: Sizes::default(),
            members: vec![Member::default(); members],
            satisfied: BTreeMap::new(),
            last_attempt: 0,
            last_lag: 0,
            large_log: None,
            committed: 0,
            compacted: 0,
            entitlements: VecDeque::new(),
        }
    }

    pub(super) fn note_attempt(&mut self, now: Micros) {
        self.last_attempt = now;
    }

    pub(super) fn note_success(&mut self, now: Micros, writer: Writer) {
        self.satisfied.insert(writer, now);
    }

    /// Records that the operator compacts all history, and returns the revision.
    pub(super) fn note_operator_compaction(&mut self) -> u64 {
        self.compacted = self.sizes.revision();
        self.compacted
    }

    /// Returns whether a member is up to date, and has the space for deletes that the manual asks for.
    pub(super) fn is_in_quorum(&self, world: &World, slot: Slot) -> bool {
        self.members[slot].is_up_to_date
            && world.nodes[slot].volume.free_bytes() >= self.headroom_bytes / 4 * 3
    }

    /// Checks all expectations. Call this once a second.
    pub(super) fn check(&mut self, world: &mut World, is_idle: bool) -> Result<(), Violation> {
        self.sizes.update(world);
        let state = self.describe(world);
        world.trace.line(world.now, format_args!("{state}"));

        for slot in 0..self.members.len() {
            self.check_member(world, slot)?;
        }
        self.committed = world.oracle.committed_index();

        let checked = self.check_writers(world, is_idle).and_then(|()| self.check_history(world));
        checked.and_then(|()| self.check_logs(world)).map_err(|what| self.violation(world, &what))
    }

    fn check_member(&mut self, world: &mut World, slot: Slot) -> Result<(), Violation> {
        let now = world.now;
        let suffices = self.suffices(world, slot);
        let node = &world.nodes[slot];
        let applied = node.process.as_ref().map(|process| process.writer.store().applied_index());

        let member = &mut self.members[slot];
        member.is_up_to_date = applied.is_some_and(|applied| applied >= self.committed) && !node.is_faulty();
        if !suffices {
            member.too_small = now;
        }
        if member.is_up_to_date || applied.is_none() {
            member.excused = now;
            member.enlarged_for = None;
            return Ok(());
        }
        self.last_lag = now;

        let missing_bytes = named_missing_bytes(world, slot);
        if missing_bytes.is_some() {
            member.named = now;
        }

        if now < member.excused + CATCH_UP_TIME || (suffices && now < member.too_small + CATCH_UP_TIME) {
            return Ok(());
        }
        if suffices {
            return Err(self
                .violation(world, &format!("node {slot} does not catch up, although its volume suffices")));
        }

        match missing_bytes {
            Some(missing_bytes) => self.follow_advice(world, slot, missing_bytes),
            // The keys have shrunk, so a snapshot may be on its way.
            None if now < member.named + CATCH_UP_TIME => Ok(()),
            None => {
                Err(self.violation(world, &format!("status does not name the space that node {slot} lacks")))
            }
        }
    }

    /// Enlarges the volume of a member that does not catch up, by as much as status says.
    fn follow_advice(&mut self, world: &mut World, slot: Slot, missing_bytes: u64) -> Result<(), Violation> {
        if self.members[slot].enlarged_for.is_some_and(|key_bytes| key_bytes >= self.sizes.key_bytes) {
            return Err(
                self.violation(world, &format!("the space that status named was not enough for node {slot}"))
            );
        }

        let volume = &world.nodes[slot].volume;
        volume.resize(volume.size_bytes().map(|size_bytes| size_bytes + missing_bytes));
        world.trace.line(world.now, format_args!("node {slot} gets {missing_bytes} more bytes"));
        world.report.saw("small volumes: enlarged as advised");

        self.members[slot].excused = world.now;
        self.members[slot].enlarged_for = Some(self.sizes.key_bytes);
        Ok(())
    }

    fn check_writers(&mut self, world: &World, is_idle: bool) -> Result<(), String> {
        let has_room = |slot: &Slot| self.members[*slot].is_up_to_date && self.suffices(world, *slot);
        let fits_quorum = (0..self.members.len()).filter(has_room).count() > self.members.len() / 2;
        let fits_quota = self.quota_bytes.is_none_or(|quota| self.sizes.key_bytes * 10 / 9 <= quota);

        for (writer, is_expected) in [(Writer::Light, fits_quorum && fits_quota), (Writer::Deleter, true)] {
            let satisfied = self.satisfied.entry(writer).or_insert(world.now);
            if is_idle || !is_expected {
                *satisfied = world.now;
            }
            if world.now > *satisfied + LASTING {
                return Err(format!("{writer:?} has had no success for {} s", LASTING / SECOND));
            }
        }
        Ok(())
    }

    /// Records how much space the keys and the history are entitled to now.
    pub(super) fn note_entitlement(&mut self, world: &World) {
        // History may go for the smallest running member that has a chance of holding the keys.
        let running = (0..self.members.len()).filter(|slot| world.nodes[*slot].process.is_some());
        let rooms =
            running.map(|slot| world.nodes[slot].volume.usable_bytes().saturating_sub(self.headroom_bytes));
        let rooms = rooms.filter(|room| *room > self.sizes.key_bytes);
        let capacities = rooms.map(|room| room.saturating_sub(4 * SEGMENT_BYTES) * 4 / 5);
        let entitled_bytes = capacities.chain(self.quota_bytes.map(|quota| quota * 9 / 10)).min();

        self.entitlements.push_front(entitled_bytes.unwrap_or(0));
        self.entitlements.truncate(RECENT_CHECKS);
    }

    fn check_history(&mut self, world: &mut World) -> Result<(), String> {
        self.note_entitlement(world);
        let compacted = world.oracle.compacted();
        if compacted <= self.compacted {
            return Ok(());
        }
        self.compacted = compacted;
        world.report.saw("small volumes: history dropped");

        let recently = world.now.saturating_sub(RECENT_CHECKS as u64 * SECOND);
        if self.last_attempt.max(self.last_lag) < recently {
            return Err("an idle cluster has dropped history".to_owned());
        }

        // History goes in parts, which are no smaller than an overlay.
        let kept_bytes = self.sizes.key_bytes + self.sizes.history_bytes(compacted);
        let entitled_bytes = self.entitlements.iter().copied().min().unwrap_or(0);
        if kept_bytes + 32 * UNIT < entitled_bytes {
            return Err(format!("only {kept_bytes} bytes were kept, although {entitled_bytes} fit"));
        }
        Ok(())
    }

    fn check_logs(&mut self, world: &World) -> Result<(), String> {
        let is_large = |slot: &Slot| {
            let node = &world.nodes[*slot];
            node.process.is_some() && node.disk.used_bytes() > LOG_BYTES_MAX
        };
        let before = std::mem::replace(&mut self.large_log, (0..self.members.len()).find(is_large));
        match before.filter(is_large) {
            Some(slot) if world.now > self.last_lag + LASTING => {
                Err(format!("the log of node {slot} takes {} bytes", world.nodes[slot].disk.used_bytes()))
            }
            _ => Ok(()),
        }
    }

    fn suffices(&self, world: &World, slot: Slot) -> bool {
        world.nodes[slot].volume.usable_bytes() >= volume_for(self.sizes.key_bytes, self.headroom_bytes)
    }

    /// Adds the state of the volumes to a violation.
    fn violation(&self, world: &World, what: &str) -> Violation {
        Violation(format!("{what}. {}", self.describe(world)))
    }

    fn describe(&self, world: &World) -> String {
        format!(
            "In units of {UNIT} bytes, keys take {}, history {}, and the headroom {}{}",
            self.sizes.key_bytes / UNIT,
            self.sizes.history_bytes(world.oracle.compacted()) / UNIT,
            self.headroom_bytes / UNIT,
            world.describe_volumes(self.members.len()),
        )
    }
}

/// Reads from the leader's status how many bytes a member lacks, as an operator would.
fn named_missing_bytes(world: &World, slot: Slot) -> Option<u64> {
    let status = world.nodes[world.leader()?].process.as_ref()?.engine.status();
    diagnosis(&status).findings.iter().filter(|finding| finding.slots == [slot as u32]).find_map(|finding| {
        let (before, _) = finding.sentence.split_once(" more bytes")?;
        before.rsplit([' ', '(']).next()?.parse().ok()
    })
}
