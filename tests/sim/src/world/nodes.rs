//! Starting and stopping simulated nodes, running their engines, and delivering their messages to each other.

use super::*;
use balsa_store::HistorySize;

impl World {
    /// Starts the process in a member slot, if it is down and should be running.
    pub(super) fn start_if_down(&mut self, slot: Slot) -> Result<(), Violation> {
        let node = &self.nodes[slot];
        if node.lifecycle != Lifecycle::Running || node.process.is_some() || self.absent.contains(&slot) {
            return Ok(());
        }
        if node.knows_removal {
            self.report.saw("removed node set its disk aside");
            self.nodes[slot].clear();
            return Ok(());
        }
        let seed = self.random.draw();
        let node = &mut self.nodes[slot];
        node.paused_until = 0;
        let torn = match node.start(slot, &self.settings, seed, self.now) {
            Ok(torn) => torn,
            Err(error) => return self.start_rejected(slot, error),
        };
        let (id, incarnation) = (node.id, node.incarnation);
        if self.corrupted.remove(&slot) {
            self.report.saw("rot that did no harm");
        }
        if torn > 0 {
            self.report.saw("torn tail");
        }
        self.trace
            .line(self.now, format_args!("node {slot} starts as {id}, life {incarnation}, torn tail {torn}"));
        if let Some(raft) = self.nodes[slot].raft().filter(|_| !self.may_have_forked) {
            self.oracle.disks.starts(raft)?;
        }
        self.check_applied(slot)?;
        self.connections_dirty = true;
        let interval = self.nodes[slot].tick_interval();
        self.plan(interval, SimEvent::Tick { slot, incarnation });
        if let Some(space) = self.nodes[slot].space() {
            self.process(slot).engine.handle(0, Event::Space(space));
        }
        if let Some(event) = self.process(slot).writer.report_damage() {
            self.report.saw("started with a damaged store");
            return self.give(slot, event);
        }
        self.turn(slot)
    }

    /// Ends a process. Its clients lose their connections.
    pub(super) fn stop_process(&mut self, slot: Slot) -> Result<(), Violation> {
        self.connections_dirty = true;
        let node = &mut self.nodes[slot];
        if let Some(process) = node.process.take() {
            let raft = process.engine.raft();
            node.last_membership = (raft.membership_index(), Arc::clone(raft.membership()));
        }
        node.incarnation += 1;
        node.pending_crash = None;
        for change in self.network.process_ended(slot) {
            self.connection_changed(change)?;
        }
        self.connections_broke(slot)
    }

    pub(super) fn is_current(&self, slot: Slot, incarnation: u64) -> bool {
        self.nodes[slot].incarnation == incarnation && self.nodes[slot].process.is_some()
    }

    /// Postpones an event of a paused process. Returns the event if it is not postponed.
    pub(super) fn postponed(&mut self, slot: Slot, what: SimEvent) -> Option<SimEvent> {
        let until = self.nodes[slot].paused_until;
        if until > self.now {
            let jitter = self.random.below(MILLI);
            self.plan(until - self.now + jitter, what);
            return None;
        }
        Some(what)
    }

    pub(super) fn process(&mut self, slot: Slot) -> &mut Process {
        match &mut self.nodes[slot].process {
            Some(process) => process,
            None => unreachable!("events of an ended process are void"),
        }
    }

    pub(super) fn give(&mut self, slot: Slot, mut event: Event<Sim>) -> Result<(), Violation> {
        if let Event::Applied { hints, .. } | Event::SnapshotInstalled { hints, .. } = &mut event
            && !self.has_size_estimates
        {
            let HistorySize { compacted, revision, is_flushing, .. } = hints.history;
            hints.history = HistorySize { compacted, revision, is_flushing, ..HistorySize::default() };
        }

        let now_ms = self.nodes[slot].clock_ms(self.now);
        // The nodes' wall clocks differ by hours, and each steps back by ten seconds once a minute.
        let unix_ms = slot as u64 * 5_400_000 + now_ms - now_ms / 60_000 * 10_000;
        self.process(slot).engine.set_wall_clock(unix_ms);
        if let Some(raft) = self.nodes[slot].raft().filter(|raft| raft.is_leader()) {
            self.oracle.logs.leads(raft.term(), now_ms);
        }
        self.process(slot).engine.handle(now_ms, event);
        self.turn(slot)
    }

    pub(super) fn turn(&mut self, slot: Slot) -> Result<(), Violation> {
        loop {
            let effects = self.process(slot).engine.finish();
            if effects.is_empty() {
                break;
            }
            for effect in effects {
                self.perform_effect(slot, effect)?;
            }
        }
        self.check_node(slot)?;
        self.pump_log(slot);
        self.pump_apply(slot);
        Ok(())
    }

    /// Runs the oracle's checks on a node after its engine has run.
    fn check_node(&mut self, slot: Slot) -> Result<(), Violation> {
        let node = &mut self.nodes[slot];
        let Some(process) = &mut node.process else { return Ok(()) };
        let raft = process.engine.raft();
        let commit = raft.commit_index();
        let committed = commit > std::mem::replace(&mut process.commit_seen, commit);
        let before = std::mem::replace(&mut process.membership_seen, Arc::clone(raft.membership()));
        if !raft.is_leader() || self.may_have_forked {
            return Ok(());
        }
        let term = raft.term();
        if self.oracle.leads(node.id, raft)? {
            self.trace.line(self.now, format_args!("node {slot} leads term {term}"));
            self.report.saw("election won");
            if raft.membership().is_joint() {
                self.report.saw("election won while joint");
            }
        }
        if committed {
            self.oracle.disks.committed(raft, commit, &before)?;
        }
        if raft.membership().is_joint()
            && let Some(time) = self.pending_joint_crash.take()
        {
            self.report.saw("leader down while joint");
            let power = self.random.chance(500);
            self.ends_after(0, move |world| world.take_down(slot, power, time))?;
        }
        Ok(())
    }

    pub(super) fn tick(&mut self, slot: Slot, incarnation: u64) -> Result<(), Violation> {
        if !self.is_current(slot, incarnation) {
            return Ok(());
        }
        let Some(SimEvent::Tick { .. }) = self.postponed(slot, SimEvent::Tick { slot, incarnation }) else {
            return Ok(());
        };
        let interval = self.nodes[slot].tick_interval();
        self.plan(interval, SimEvent::Tick { slot, incarnation });
        let now_ms = self.nodes[slot].clock_ms(self.now);
        let has_passed = |interval_ms: u64| now_ms % interval_ms < node::TICK_MS;
        let due = [
            (has_passed(RENEWAL_INTERVAL_MS), ApplyJob::RenewView),
            (has_passed(SWEEP_INTERVAL_MS), ApplyJob::Sweep),
            (has_passed(BACKUP_INTERVAL_MS), ApplyJob::FlushAll),
        ];
        for (_, job) in due.into_iter().filter(|(is_due, _)| *is_due) {
            self.process(slot).apply_queue.push(job);
        }
        if has_passed(PROBE_INTERVAL_MS) {
            let took_ms = self.nodes[slot].disk_delay.0 / MILLI;
            self.process(slot).engine.handle(now_ms, Event::DiskProbed { took_ms });
        }
        if has_passed(MERGE_INTERVAL_MS) {
            let node = &self.nodes[slot];
            node.volume.merge(&node.state, &mut self.random);
        }
        if has_passed(MEASUREMENT_INTERVAL_MS)
            && let Some(space) = self.nodes[slot].space()
        {
            self.process(slot).engine.handle(now_ms, Event::Space(space));
        }
        self.give(slot, Event::Tick)
    }

    pub(super) fn arrives(
        &mut self,
        from: NodeId,
        to: Slot,
        incarnation: u64,
        frame: Bytes,
    ) -> Result<(), Violation> {
        if !self.is_current(to, incarnation) {
            return Ok(());
        }
        let Some(SimEvent::Arrives { frame, .. }) =
            self.postponed(to, SimEvent::Arrives { from, to, incarnation, frame })
        else {
            return Ok(());
        };
        self.trace.mark(self.now, from.0 << 16 ^ (to as u64) << 60 ^ frame.len() as u64);
        let message = match message::decode(frame) {
            Ok(message) => message,
            Err(error) => return Err(Violation(format!("cannot decode a message: {error}"))),
        };
        self.give(to, Event::Message { from, message })
    }

    pub(super) fn perform_effect(&mut self, slot: Slot, effect: Effect<Sim>) -> Result<(), Violation> {
        match effect {
            Effect::Send { to, message } => self.send(slot, to, message),
            Effect::Log(job) => self.log_begins(slot, job),
            Effect::Apply(committed) => {
                let id = self.nodes[slot].id;
                if !self.may_have_forked {
                    self.oracle.committed(id, committed.iter().map(|committed| &committed.entry))?;
                }
                self.apply(slot, committed.into())
            }
            Effect::ReplyWrite(ticket, response) => self.write_completed(ticket, response),
            Effect::ReplyRead(ticket, response) => self.read_completed(slot, ticket, response),
            Effect::ReplyAdmin(ticket, response) => self.admin_completed(ticket, response),
            Effect::SetPeers(peers) => {
                self.connections_dirty = true;
                self.process(slot).peers = Some(peers.into_iter().map(|(id, _)| id).collect());
                Ok(())
            }
            Effect::SetRemoved(nodes) => {
                self.connections_dirty = true;
                self.process(slot).rejects = nodes.into_iter().collect();
                Ok(())
            }
            Effect::Removed { returned } => self.removal_known(slot, returned),
            Effect::Diverged => {
                self.report.saw("diverged member left");
                self.trace.line(self.now, format_args!("node {slot} has diverged"));
                Ok(())
            }
            Effect::WriteMark(mark) => {
                let _ = self.process(slot).mark_file.write(mark); // a node continues without its mark
                Ok(())
            }
            Effect::ReleaseMemory => {
                self.process(slot).apply_queue.push(ApplyJob::ReleaseMemory);
                Ok(())
            }
            Effect::Inspect(command) => {
                self.process(slot).apply_queue.push(ApplyJob::Inspect(command));
                Ok(())
            }
            Effect::Flush => {
                self.process(slot).apply_queue.push(ApplyJob::FlushAll);
                Ok(())
            }
            Effect::Recheck(replay) => {
                self.process(slot).apply_queue.push(ApplyJob::Recheck(replay));
                Ok(())
            }
            Effect::DiscardStore(outdated) => {
                self.report.saw("store deleted for a snapshot");
                self.trace.line(self.now, format_args!("node {slot} deletes its store"));
                self.check_newer_copies(slot)?;
                self.process(slot).apply_queue.push(ApplyJob::Discard(outdated));
                Ok(())
            }
            Effect::BeginSnapshot { to } => {
                self.process(slot).apply_queue.push(ApplyJob::BeginSnapshot { to });
                Ok(())
            }
            Effect::StreamSnapshot { to, term, meta } => self.stream(slot, to, term, meta),
            Effect::DropSnapshot { to } => {
                self.process(slot).outgoing.remove(&to);
                Ok(())
            }
            Effect::ReplyOffer { from, offer, decision } => {
                self.trace.line(
                    self.now,
                    format_args!(
                        "node {slot} is offered a snapshot of {} by {from}: {decision:?}",
                        offer.meta.index
                    ),
                );
                let id = offer.id;
                match decision {
                    OfferDecision::Accept => {
                        if self.nodes[slot].pending_crash.is_none()
                            && !self.faults_ended
                            && self.random.chance(150)
                        {
                            let (power, time) = (self.random.chance(700), self.random.below(3 * SECOND));
                            self.nodes[slot].pending_crash =
                                Some(PendingCrash { power, time, at: Moment::Install });
                        }
                        self.process(slot).apply_queue.push(ApplyJob::ReceiveSnapshot { from, offer });
                    }
                    OfferDecision::Held => self.say(slot, from, snapshot_frame::Response::Installed { id }),
                    OfferDecision::Reject => self.say(slot, from, snapshot_frame::Response::Rejected { id }),
                }
                Ok(())
            }
            Effect::HandedOver => {
                self.report.saw("handed over before stopping");
                Ok(())
            }
        }
    }

    pub(super) fn slot_of(&self, id: NodeId) -> Option<Slot> {
        self.nodes.iter().position(|node| node.id == id && id != NodeId(0))
    }

    /// Returns the slot that `from` reaches when it dials a node. Of a node and its clone, that is the one on
    /// its side of the network.
    pub(super) fn route(&self, from: Slot, id: NodeId) -> Option<Slot> {
        let is_reached = |slot: &Slot| self.nodes[*slot].id == id && self.network.is_open(from, *slot);
        (0..self.nodes.len()).find(is_reached).or_else(|| self.slot_of(id))
    }

    /// Reports an unsent message to its engine in a later turn, as in production, where the engine may learn
    /// first that the connection is gone. An immediate report could make the engine retry forever while no
    /// time passes.
    fn tell_not_sent(
        &mut self,
        after: Micros,
        (slot, incarnation): (Slot, u64),
        to: NodeId,
        message: PeerMessage,
    ) -> Result<(), Violation> {
        self.ends_after(after, move |world| {
            if !world.is_current(slot, incarnation) {
                return Ok(());
            }
            match world.nodes[slot].paused_until.saturating_sub(world.now) {
                0 => world.give(slot, Event::NotSent { to, message }),
                pause => world.tell_not_sent(pause, (slot, incarnation), to, message),
            }
        })
    }

    pub(super) fn send(&mut self, slot: Slot, to: NodeId, message: PeerMessage) -> Result<(), Violation> {
        if let PeerMessage::Introduce { state: Some(report), .. } = &message {
            self.check_notices(slot, report)?;
        }
        if let PeerMessage::Raft(raft) = &message
            && !self.may_have_forked
            && let Some(sender) = self.nodes[slot].raft()
        {
            let votes = self.oracle.disks.sends(sender, raft)?;
            let moment = match raft.body {
                _ if votes => Some(Moment::Vote),
                Body::AppendAccepted { .. } => Some(Moment::Acknowledgement),
                _ => None,
            };
            let pending_crash = self.nodes[slot].pending_crash.take_if(|crash| Some(crash.at) == moment);
            if let Some(crash) = pending_crash {
                self.report.saw(if votes {
                    "down just after a vote"
                } else {
                    "down just after an acknowledgement"
                });
                let incarnation = self.nodes[slot].incarnation;
                self.ends_after(0, move |world| match world.nodes[slot].incarnation == incarnation {
                    true => world.trigger_crash(slot, crash),
                    false => Ok(()),
                })?;
            }
        }
        if matches!(message, PeerMessage::Forward { .. }) {
            self.report.saw("write forwarded");
        }
        let Some(target) = self.route(slot, to) else { return Ok(()) };
        match self.network.send(slot, target, &message, self.now) {
            Some(arrivals) => {
                if arrivals.is_empty() {
                    self.report.saw("message lost");
                }
                let (from, incarnation) = (self.nodes[slot].id, self.nodes[target].incarnation);
                let frame = message::encode(&message);
                for at in arrivals {
                    let arrives = SimEvent::Arrives { from, to: target, incarnation, frame: frame.clone() };
                    self.plan(at - self.now, arrives);
                }
            }
            None => self.tell_not_sent(TURN, (slot, self.nodes[slot].incarnation), to, message)?,
        }
        Ok(())
    }
}
