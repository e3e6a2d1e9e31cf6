//! Snapshot transfers between stores. Cut links, absent receivers and corrupted chunks interrupt them, and
//! they must resume where they stopped.

use super::*;
use balsa_engine::snapshot_frame::Response;

/// How long the sender of a snapshot waits for the receiver's response.
const RECEIVER_TIMEOUT: Micros = 10 * SECOND;
/// The share of snapshot chunks that arrive corrupted, in thousandths.
const DAMAGED: u64 = 3;

impl World {
    pub(super) fn stream(
        &mut self,
        slot: Slot,
        to: NodeId,
        term: Term,
        meta: SnapshotMeta,
    ) -> Result<(), Violation> {
        let Some(sending) = self.process(slot).outgoing.get_mut(&to) else {
            return self.give(slot, Event::SnapshotSent { to, index: None });
        };
        sending.outgoing.start(term, meta);
        self.plan_sending(slot, to, 0);
        Ok(())
    }

    /// Schedules the next step of a snapshot's sender, and cancels the previously scheduled step.
    fn plan_sending(&mut self, from: Slot, to: NodeId, after: Micros) {
        let now = self.now;
        let incarnation = self.nodes[from].incarnation;
        if let Some(sending) = self.process(from).outgoing.get_mut(&to) {
            sending.turn += 1;
            sending.heard = now;
            let turn = sending.turn;
            self.plan(after, SimEvent::SendOn { from, incarnation, to, turn });
        }
    }

    pub(super) fn send_on(
        &mut self,
        from: Slot,
        incarnation: u64,
        to: NodeId,
        turn: u64,
    ) -> Result<(), Violation> {
        if !self.is_current(from, incarnation) {
            return Ok(());
        }
        let (now, cuts, chunk_bytes) = (self.now, self.cuts, self.settings.chunk_bytes);
        let interval = if self.faults_ended { 4 * MILLI } else { self.settings.chunk_interval };
        let failed = |error| Violation(format!("cannot read a snapshot: {error}"));
        let Some(sending) = self.process(from).outgoing.get_mut(&to).filter(|s| s.turn == turn) else {
            return Ok(());
        };
        if now - sending.heard > RECEIVER_TIMEOUT {
            self.report.saw("snapshot given up");
            return self.sending_ended(from, to, false);
        }
        let frame = match sending.outgoing.next_frame(chunk_bytes) {
            Err(error) if error.is_damage() => return self.sending_ended(from, to, false),
            frame => frame.map_err(failed)?,
        };
        let Some(frame) = frame else { return Ok(()) };
        let is_chunk = matches!(frame, SnapshotFrame::Chunk { .. });
        let cut = std::mem::replace(&mut sending.cuts, cuts) != cuts;
        // A link that holds back messages delays the snapshot stream, and the sender waits as for any slow
        // receiver.
        let held_up = self.route(from, to).map_or(0, |to| self.network.leaves(from, to, now) - now);
        let delay = held_up + self.random.between(MILLI, interval);
        let carried = !cut && self.carry_bulk(from, to, frame, delay);
        let Some(sending) = self.process(from).outgoing.get_mut(&to) else { return Ok(()) };
        let mut wait =
            Micros::try_from(sending.outgoing.sent(carried).as_micros()).unwrap_or(RECEIVER_TIMEOUT);
        match (carried, is_chunk) {
            (true, true) => {
                sending.heard = now;
                wait += delay + MILLI;
            }
            (false, true) => self.report.saw("snapshot cut off"),
            (_, false) => {}
        }
        self.plan(wait, SimEvent::SendOn { from, incarnation, to, turn });
        Ok(())
    }

    /// Sends a snapshot frame, and returns whether the link accepted it. A cut link or a dead receiver breaks
    /// the transfer.
    fn carry_bulk(&mut self, from: Slot, to: NodeId, mut frame: SnapshotFrame, delay: Micros) -> bool {
        let Some(to) = self.route(from, to) else { return false };
        let probe = PeerMessage::ReadIndexReply { id: 0, index: None };
        if self.network.send(from, to, &probe, self.now).is_none_or(|copies| copies.is_empty()) {
            return false;
        }
        if let SnapshotFrame::Chunk { data, .. } = &mut frame
            && self.random.chance(DAMAGED)
        {
            let mut bytes = data.to_vec();
            let at = self.random.below(bytes.len() as u64) as usize;
            bytes[at] ^= 1;
            *data = bytes.into();
        }
        let (from, incarnation) = (self.nodes[from].id, self.nodes[to].incarnation);
        self.plan(delay, SimEvent::Bulk { from, to, incarnation, frame });
        true
    }

    /// Sends the response of a snapshot's receiver to the sender. The response may be lost.
    pub(super) fn say(&mut self, from: Slot, to: NodeId, response: Response) {
        let delay = self.network.delay();
        self.carry_bulk(from, to, SnapshotFrame::Response(response), delay);
    }

    fn sending_ended(&mut self, from: Slot, to: NodeId, arrived: bool) -> Result<(), Violation> {
        let ended = self.process(from).outgoing.remove(&to);
        let index = ended.filter(|_| arrived).map(|sending| sending.outgoing.index());
        self.give(from, Event::SnapshotSent { to, index })
    }

    pub(super) fn bulk(
        &mut self,
        from: NodeId,
        to: Slot,
        incarnation: u64,
        frame: SnapshotFrame,
    ) -> Result<(), Violation> {
        if !self.is_current(to, incarnation) {
            return Ok(());
        }
        let Some(SimEvent::Bulk { frame, .. }) =
            self.postponed(to, SimEvent::Bulk { from, to, incarnation, frame })
        else {
            return Ok(());
        };
        let frame = match SnapshotFrame::decode(frame.encode()) {
            Ok(frame) => frame,
            Err(error) => return Err(Violation(format!("cannot decode a snapshot frame: {error}"))),
        };
        match frame {
            SnapshotFrame::Ask { term, offer } => {
                self.give(to, Event::SnapshotOffered { from, term, offer })?;
            }
            SnapshotFrame::Chunk { id, sequence, data } => {
                self.process(to).apply_queue.push(ApplyJob::SnapshotChunk { from, id, sequence, data });
            }
            SnapshotFrame::Response(response) => return self.responded(to, from, response),
        }
        self.pump_apply(to);
        Ok(())
    }

    fn responded(&mut self, sender: Slot, receiver: NodeId, response: Response) -> Result<(), Violation> {
        let Some(sending) = self.process(sender).outgoing.get_mut(&receiver) else { return Ok(()) };
        let heard = sending.outgoing.handle(response);
        match heard.map_err(|error| Violation(format!("cannot continue a snapshot: {error}")))? {
            SendOutcome::Nothing => {}
            SendOutcome::Continue { resumed } => {
                if resumed {
                    self.report.saw("snapshot resumed");
                }
                self.plan_sending(sender, receiver, MILLI);
            }
            SendOutcome::Installed => return self.sending_ended(sender, receiver, true),
            SendOutcome::Failed(_) => {
                self.report.saw("snapshot refused");
                return self.sending_ended(sender, receiver, false);
            }
        }
        Ok(())
    }
}
