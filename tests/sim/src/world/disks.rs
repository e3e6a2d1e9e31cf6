//! Disk faults: I/O errors and corruption, after which a node must stop, fail to start, or repair its store.

use super::*;
use balsa_engine::stages::boot::BootError;

impl World {
    /// Makes one of the next calls to a node's disk fail. The failure must stop a running process, or prevent
    /// the node from starting.
    pub(super) fn fail_call(&mut self, slot: Slot, time: Micros) {
        let nth = self.random.between(1, 30);
        let node = &mut self.nodes[slot];
        node.disk.fail_at(nth);
        if self.random.chance(300) {
            node.state.fail_after(nth % 6);
        }
        self.failing.insert(slot, time);
    }

    /// Stops the node and returns `true` if an injected fault explains an error of its disk.
    pub(super) fn stops_for_its_disk(&mut self, slot: Slot) -> Result<bool, Violation> {
        let delivered = self.failing.remove(&slot);
        if let Some(time) = delivered {
            self.report.saw("stopped for a failed call");
            let power = self.random.chance(500);
            self.take_down(slot, power, time)?;
        }
        Ok(delivered.is_some())
    }

    /// Stops a node cleanly, which marks the end of its log, and then corrupts a part of its disk. The node
    /// must not mistake the corruption for a torn write: either it fails to start, or no data is missing.
    pub(super) fn rot(&mut self, slot: Slot, time: Micros) -> Result<bool, Violation> {
        let waits = self.nodes[slot].process.as_ref().is_none_or(|process| !process.log_running.is_empty());
        if waits || self.nodes[slot].disk_is_full || !self.may_destroy(slot) {
            return Ok(false);
        }
        self.take_down_in_order(slot, time)?;
        let node = &mut self.nodes[slot];
        let paths = node.disk.paths();
        if paths.is_empty() {
            return Ok(false);
        }
        let path = self.random.pick(&paths).clone();
        let bytes = node.disk.contents(&path).unwrap_or_default();
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1);
        if used == 0 {
            return Ok(false);
        }
        let at = self.random.below(used);
        if self.random.chance(700) {
            node.disk.flip_bit(&path, at, self.random.below(8) as u8);
        } else {
            let (from, mut corrupted) = ((at / 512 * 512) as usize, bytes);
            let to = (from + 512).min(corrupted.len());
            corrupted[from..to].fill(0);
            node.disk.edit(&path, &corrupted);
        }
        self.trace.line(self.now, format_args!("node {slot}: {} rots at {at}", path.display()));
        self.corrupted.insert(slot);
        Ok(true)
    }

    /// Makes the keys, the history or the metadata in a node's store unreadable. Often the node also crashes
    /// soon afterwards.
    pub(super) fn damage_store(&mut self, slot: Slot, time: Micros) -> Result<bool, Violation> {
        if !self.may_destroy(slot) {
            return Ok(false);
        }
        let table = *self.random.pick(b"ddhm");
        self.nodes[slot].state.corrupt(table);
        if self.random.chance(300) {
            let (power, at) = (self.random.chance(500), *self.random.pick(&[Moment::Write, Moment::Install]));
            self.nodes[slot].pending_crash = Some(PendingCrash { power, time: time.min(3 * SECOND), at });
        }
        self.scrub_after(slot, time)?;
        Ok(true)
    }

    /// Makes all reads of the stores in `mask` fail for a while. The scrub often notices that before any
    /// other read.
    pub(super) fn make_unreadable(&mut self, mask: u64, time: Micros) -> Result<bool, Violation> {
        let is_hit = |slot: &Slot| mask >> slot & 1 == 1 && self.nodes[*slot].lifecycle == Lifecycle::Running;
        let slots: Vec<Slot> = (0..self.nodes.len()).filter(is_hit).collect();
        for &slot in &slots {
            let state = self.nodes[slot].state.clone();
            state.set_unreadable(true);
            if self.random.chance(500) {
                let _ = state.scrub(); // the store records the failure
            }
            self.ends_after(time, move |_| {
                state.set_unreadable(false);
                Ok(())
            })?;
        }
        Ok(!slots.is_empty())
    }

    /// Scrubs a node's store until it is repaired, because a restart forgets the damage.
    fn scrub_after(&mut self, slot: Slot, time: Micros) -> Result<(), Violation> {
        self.ends_after(time, move |world| {
            let state = &world.nodes[slot].state;
            if state.is_corrupt() && state.scrub().is_err() {
                world.scrub_after(slot, 5 * SECOND)
            } else {
                Ok(())
            }
        })
    }

    /// Checks that a majority of the voters has had every entry of a store that its node is about to delete.
    pub(super) fn check_newer_copies(&self, slot: Slot) -> Result<(), Violation> {
        let Some(process) = &self.nodes[slot].process else { return Ok(()) };
        let applied = process.writer.store().applied_index();
        let voters = &process.engine.raft().membership().voters;

        // A voter may have stopped since its last report.
        let has_copy = |node: &&SimNode| node.raft().is_none_or(|raft| raft.last_index().0 >= applied);
        let others =
            self.nodes.iter().filter(|node| node.id != self.nodes[slot].id && voters.contains(&node.id));
        let copies = others.filter(has_copy).count();
        if copies <= voters.len() / 2 && !self.may_have_forked {
            return Err(Violation(format!(
                "node {slot} deletes its store, which only {copies} other voters have"
            )));
        }
        Ok(())
    }

    /// Handles a failed start, which is a violation unless an injected fault caused it.
    pub(super) fn start_rejected(&mut self, slot: Slot, error: BootError) -> Result<(), Violation> {
        if let Some(time) = self.failing.remove(&slot) {
            self.report.saw("start failed for a failed call");
            self.trace.line(self.now, format_args!("node {slot} does not start: {error}"));
            let node = &mut self.nodes[slot];
            node.disk.crash();
            node.disk.clear_faults();
            node.state.crash();
            let incarnation = node.incarnation;
            self.plan(time.min(5 * SECOND), SimEvent::Start { slot, incarnation });
            return Ok(());
        }
        if self.corrupted.remove(&slot) {
            self.report.saw("refused to start on a rotten disk");
            self.trace.line(self.now, format_args!("node {slot} refuses to start: {error}"));
            return self.replace(slot);
        }
        Err(Violation(format!("node {slot} does not start: {error}")))
    }
}
