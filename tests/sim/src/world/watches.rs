//! Scheduling of watchers: their choice of node, lost connections, and delivery.

use super::*;
use balsa_check::watch::GuaranteeViolation;
use balsa_engine::request::ReadError;

/// The reason why a watcher needs a ReadIndex confirmation.
#[derive(Clone, Copy, Debug)]
pub(super) enum ConfirmReason {
    /// The watcher starts a watch.
    Begin,
    /// The watcher is due a progress notification.
    Progress,
}

/// A watcher's ReadIndex request that has not been confirmed yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingConfirm {
    watcher: usize,
    reason: ConfirmReason,
    /// The latest linearization point of all client operations that had ended when the watcher's ReadIndex
    /// request began.
    floor: u64,
}

impl World {
    /// Runs the next scheduled action of a simulated watcher.
    pub(super) fn watcher_turn(&mut self, watcher: usize) -> Result<(), Violation> {
        let pause = self.watchers[watcher].random().between(50 * MILLI, 3 * SECOND);
        self.plan(pause, SimEvent::Watcher { watcher });
        let at = self.watchers[watcher].at.as_ref().map(|at| (at.slot, at.incarnation));
        let Some((slot, incarnation)) = at else {
            let slots = self.nodes.len() as u64;
            let slot = self.watchers[watcher].random().below(slots) as Slot;
            return self.confirm(slot, watcher, ConfirmReason::Begin);
        };
        if !self.is_current(slot, incarnation) {
            self.watchers[watcher].end(None);
            return Ok(());
        }
        if self.nodes[slot].paused_until > self.now || self.nodes[slot].is_faulty() {
            return Ok(());
        }
        self.with_stream(watcher, slot, WatchStream::turn)?;
        match self.watchers[watcher].random().below(100) {
            0..3 => {
                self.watch_ends(watcher);
                Ok(())
            }
            3..20 => self.confirm(slot, watcher, ConfirmReason::Progress),
            dice => {
                let steps = self.watchers[watcher].random().between(1, 40);
                let World { nodes, watchers, oracle, .. } = self;
                let Some(process) = &mut nodes[slot].process else { return Ok(()) };
                let view = process.reader.view();
                if dice < 80 {
                    process.hub.follow(&view);
                }
                let walked = watchers[watcher].walk(&process.hub, &view, oracle.changes(), steps);
                self.walked(watcher, walked)
            }
        }
    }

    /// Runs an action of the watch stream with this index on a node, if the stream exists and the node is
    /// running.
    fn with_stream<T>(
        &mut self,
        number: usize,
        slot: Slot,
        act: fn(&mut WatchStream, &TurnInput<'_>, &mut Report) -> Result<T, GuaranteeViolation>,
    ) -> Result<Option<T>, Violation> {
        let node = &self.nodes[slot];
        let (Some(stream), Some(process)) = (self.streams.get_mut(number), &node.process) else {
            return Ok(None);
        };
        let input = TurnInput {
            at: (slot, node.incarnation),
            view: &process.reader.view(),
            changes: self.oracle.changes(),
        };
        act(stream, &input, &mut self.report)
            .map(Some)
            .map_err(|wrong| Violation(format!("stream {number}: {wrong}")))
    }

    /// Requests a ReadIndex confirmation from a node's engine.
    fn confirm(&mut self, slot: Slot, watcher: usize, reason: ConfirmReason) -> Result<(), Violation> {
        if self.nodes[slot].process.is_none() || self.nodes[slot].paused_until > self.now {
            return Ok(());
        }
        self.next_ticket += 1;
        let (ticket, floor) = (self.next_ticket, self.oracle.floor());
        self.confirmations.insert(ticket, PendingConfirm { watcher, reason, floor });
        let deadline_ms = self.nodes[slot].clock_ms(self.now) + DEADLINE_MS;
        self.give(slot, Event::Read { ticket, deadline_ms })
    }

    /// Handles the result of a ReadIndex request. Returns whether it belonged to a watcher.
    pub(super) fn confirmation_finished(
        &mut self,
        slot: Slot,
        ticket: u64,
        confirmed: &Result<(), ReadError>,
    ) -> Result<bool, Violation> {
        let Some(PendingConfirm { watcher, reason, floor }) = self.confirmations.remove(&ticket) else {
            return Ok(false);
        };
        let incarnation = self.nodes[slot].incarnation;
        let stands = self.watchers[watcher].at.as_ref();
        let is_for_it = match reason {
            ConfirmReason::Begin => stands.is_none(),
            ConfirmReason::Progress => {
                stands.is_some_and(|at| (at.slot, at.incarnation) == (slot, incarnation))
            }
        };
        if !is_for_it || self.nodes[slot].is_faulty() {
            return Ok(true);
        }
        if confirmed.is_err() {
            self.report.saw("watch ended without a leader");
            self.watch_ends(watcher);
            return Ok(true);
        }
        let World { nodes, watchers, oracle, report, .. } = self;
        let Some(process) = &mut nodes[slot].process else { return Ok(true) };
        let view = process.reader.view();
        if view.applied_index() < floor {
            let at = view.applied_index();
            return Err(Violation(format!(
                "a watcher was told that {at} is the newest state, but {floor} had already been seen"
            )));
        }
        match reason {
            ConfirmReason::Begin => {
                let has_begun = watchers[watcher].has_begun;
                let goes_on = watchers[watcher].begin(&mut process.hub, &view, slot, incarnation);
                match (has_begun, goes_on) {
                    (true, true) => report.saw("watch resumed"),
                    (true, false) => report.saw("watch compacted"),
                    (false, _) => {}
                }
                Ok(true)
            }
            ConfirmReason::Progress => {
                let walked = watchers[watcher].progress(&mut process.hub, &view, oracle.changes());
                report.saw("watch progress proven");
                self.walked(watcher, walked)?;
                Ok(true)
            }
        }
    }

    fn walked(
        &mut self,
        watcher: usize,
        walked: Result<crate::watchers::Walked, GuaranteeViolation>,
    ) -> Result<(), Violation> {
        let walked = walked.map_err(|wrong| Violation(format!("watcher {watcher}: {wrong}")))?;
        self.report.saw_times("watch event", walked.revisions);
        self.report.saw_times("watch read history", walked.from_history);
        if walked.is_compacted {
            self.report.saw("watch compacted");
            self.watch_ends(watcher);
        }
        Ok(())
    }

    fn watch_ends(&mut self, watcher: usize) {
        let World { nodes, watchers, .. } = self;
        let hub = match &watchers[watcher].at {
            Some(at) if nodes[at.slot].incarnation == at.incarnation => {
                nodes[at.slot].process.as_mut().map(|process| &mut process.hub)
            }
            _ => None,
        };
        watchers[watcher].end(hub);
    }

    /// Requires that all watchers of the idle cluster receive all changes.
    pub(super) fn watchers_must_agree(&mut self) -> Result<(), Violation> {
        for watcher in 0..self.watchers.len() {
            self.watch_ends(watcher);
            let running = self.nodes.iter().position(|node| node.process.is_some());
            let Some(slot) = running else { return Ok(()) };
            if self.with_stream(watcher, slot, WatchStream::catches_up)? == Some(false) {
                return Err(Violation(format!("stream {watcher} has asked for progress in vain")));
            }
            let World { nodes, watchers, oracle, .. } = self;
            let incarnation = nodes[slot].incarnation;
            let Some(process) = &mut nodes[slot].process else { return Ok(()) };
            let view = process.reader.view();
            watchers[watcher].begin(&mut process.hub, &view, slot, incarnation);
            let walked = watchers[watcher].progress(&mut process.hub, &view, oracle.changes());
            self.walked(watcher, walked)?;
        }
        Ok(())
    }
}
