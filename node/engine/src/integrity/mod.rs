//! Integrity checks: the engine's use of the [evidence](crate::evidence).
//!
//! This module writes the mark and exchanges reports. [`roll_call`] keeps a node that may have forgotten
//! something from doing harm, and [`divergence`] handles members that contradict each other.

mod divergence;
mod roll_call;

use self::roll_call::RollCall;
use super::Engine;
use super::event::{Effect, Tickets};
use super::evidence::{CommitHistory, Digests, Mark, Notice, NoticeKind, StateReport};
use balsa_raft::{Anomaly, EntryId, Index, NodeId, PersistToken, Term};
use std::collections::BTreeMap;

/// The interval between state reports, in ms.
const REPORT_INTERVAL_MS: u64 = 1_000;
/// How long a report describes the present, in ms.
const REPORT_TTL_MS: u64 = 10_000;
/// The shortest interval between two marks, in ms.
const MARK_INTERVAL_MS: u64 = 1_000;
/// The limit on remembered reports. Beyond the limit, only those of members are added.
const PEERS_MAX: usize = 64;

/// The evidence of this node and its peers, and this node's conclusions.
#[derive(Debug, Default)]
pub(super) struct Integrity {
    pub(super) history: CommitHistory,
    pub(super) digests: Digests,
    peers: BTreeMap<NodeId, Peer>,
    roll_call: RollCall,
    /// Set while this node is known to have lost data: the last term in which a leader may rely on that data.
    lost_in: Option<Term>,
    healed_ms: Option<u64>,
    /// The index that the store must reach before it is about as recent as before the restart.
    replay_to: Index,
    /// The last mark that the driver was told to write.
    mark: Mark,
    /// A mark that waits for a log write.
    pending_mark: Option<(PersistToken, Mark)>,
    is_mark_due: bool,
    next_mark_ms: u64,
    next_report_ms: u64,
    /// The term of the history's last entry at the last report.
    reported_term: Term,
    /// This node's notices, with their details.
    notices: BTreeMap<NoticeKind, String>,
}

/// The evidence from one peer.
#[derive(Debug, Default)]
struct Peer {
    /// The latest report, or `None` for a build that sends none.
    report: Option<StateReport>,
    heard_ms: u64,
    /// Whether the peer has introduced itself since the roll call began.
    is_present: bool,
    /// The highest [`StateReport::kept`] of the peer.
    kept: u64,
    has_other_history: bool,
    /// The term in which a Raft message of the peer contradicted this node's log.
    contradicted_in: Option<Term>,
    /// An index at which the peer's digest differed, unless a later one was equal.
    has_other_digest_at: Option<Index>,
}

impl<T: Tickets> Engine<T> {
    /// Compares the log with its mark, and begins the roll call.
    pub(super) fn start_integrity(&mut self, mark: Option<Mark>) {
        // Without a mark, the whole log may have been committed. A store that has applied nothing knows
        // nothing.
        let known = mark.as_ref().map_or(self.raft.last_index(), |mark| mark.history.last().index);
        self.integrity.replay_to = known.max(Index(1));
        let mark = mark.unwrap_or_default();
        self.raft.restore_commit(mark.history.last());

        // The store may be ahead of the mark.
        let mut history = mark.history.clone();
        let start = self.raft.first_index().prev();
        history.add_snapshot(EntryId { term: self.raft.term_at(start).unwrap_or_default(), index: start });
        let unmarked = self.raft.entries_from(history.last().index.next(), usize::MAX);
        unmarked
            .iter()
            .take_while(|entry| entry.index <= self.applied)
            .for_each(|entry| history.add_entry(entry));
        self.integrity.history = history;

        if mark.proves_loss(&self.raft) {
            self.handle_loss(self.raft.term(), "its log ends before the recorded mark");
        } else if self.config.voter_wait_ms > 0 {
            self.begin_roll_call();
        }
        self.integrity.mark = mark;
    }

    /// Takes the periodic steps: the roll call, the comparison with the peers, the report and the mark.
    pub(super) fn review_integrity(&mut self) {
        let now_ms = self.now_ms;
        self.integrity.is_mark_due |= now_ms >= self.integrity.next_mark_ms;
        // A fork begins with a term, so a new term is compared and reported at once.
        let term = self.integrity.history.last().term;
        if now_ms >= self.integrity.next_report_ms || term != self.integrity.reported_term {
            self.integrity.next_report_ms = now_ms + REPORT_INTERVAL_MS;
            self.integrity.reported_term = term;
            self.forget_former_peers();
            self.compare_with_peers(|_| true);
            self.introduce_to_all();
        }
        self.advance_roll_call();
    }

    /// Makes the next [`Engine::finish`] bring the mark up to date. The driver calls this before it stops.
    pub fn request_mark(&mut self) {
        self.integrity.is_mark_due = true;
    }

    /// Has a changed mark written as soon as it is true. All of Raft's state must have been handed to the
    /// log.
    pub(super) fn advance_mark(&mut self) {
        let integrity = &mut self.integrity;
        if integrity.is_mark_due && integrity.pending_mark.is_none() {
            integrity.is_mark_due = false;
            let mark = Mark::of(&self.raft, integrity.history.clone(), integrity.lost_in.is_some());
            if mark != integrity.mark {
                integrity.next_mark_ms = self.now_ms + MARK_INTERVAL_MS;
                let token = self.awaiting_persist.back().map(|(token, _)| *token).unwrap_or_default();
                integrity.pending_mark = Some((token, mark));
            }
        }
        let is_durable = |token| self.awaiting_persist.front().is_none_or(|(oldest, _)| *oldest > token);
        if let Some((_, mark)) = integrity.pending_mark.take_if(|(token, _)| is_durable(*token)) {
            integrity.mark = mark.clone();
            self.effects.push(Effect::WriteMark(mark));
        }
    }

    /// Returns this node's report for a peer.
    pub(super) fn state_report(&self, to: NodeId) -> StateReport {
        let last = self.raft.last_entry();
        StateReport {
            term: self.raft.term().0,
            last_term: last.term.0,
            last_index: last.index.0,
            voters: self.raft.possible_voters().iter().map(|id| id.0).collect(),
            history: self.integrity.history.clone(),
            digests: self.integrity.digests.clone(),
            kept: self.integrity.mark.history.last().index.0,
            kept_by_receiver: self.integrity.peers.get(&to).map_or(0, |peer| peer.kept),
            notices: self.own_notices().collect(),
        }
    }

    /// Handles a peer's introduction, which has a report unless the peer runs an older build.
    pub(super) fn handle_state_report(&mut self, from: NodeId, report: Option<StateReport>) {
        if self.integrity.peers.len() >= PEERS_MAX && self.directory.get(from).is_none() {
            return;
        }
        let last_index = self.raft.last_index().0;
        if self.integrity.lost_in.is_none()
            && report.as_ref().is_some_and(|report| report.kept_by_receiver > last_index)
        {
            self.handle_loss(self.raft.term(), "its log is shorter than it has reported to a peer");
        }
        let peer = self.integrity.peers.entry(from).or_default();
        if let Some(report) = &report {
            if report.has_lost_data() && !peer.report.as_ref().is_some_and(StateReport::has_lost_data) {
                tracing::warn!(node = %self.config.id, member = %from, "a member has lost data that it had acknowledged");
            }
            peer.kept = if report.has_lost_data() { 0 } else { peer.kept.max(report.kept) };
        }
        peer.report = report;
        peer.heard_ms = self.now_ms;
        peer.is_present = true;
        self.compare_with_peers(|id| id == from);
        if self.integrity.lost_in.is_some() || self.differs_from(from) {
            // This node's log may lack the entry that has added the peer.
            self.connect_back(from);
        }
        self.advance_roll_call();
    }

    /// Handles evidence that the Raft core has found in a message.
    pub(super) fn handle_anomaly(&mut self, anomaly: Anomaly) {
        match anomaly {
            Anomaly::LostEntries { term } => {
                self.handle_loss(term, "it lacks entries that it has acknowledged to the leader")
            }
            Anomaly::Contradiction { peer, term } => {
                self.integrity.peers.entry(peer).or_default().contradicted_in = Some(term);
                self.compare_with_peers(|id| id == peer);
            }
            Anomaly::TwoLeaders { term } => tracing::error!(
                node = %self.config.id, %term,
                "a term had two leaders: a member has forgotten its vote, or runs twice"
            ),
        }
    }

    /// Returns whether the store may lack keys that this node has had for long, so that not even a stale read
    /// may use it.
    pub(super) fn is_store_outdated(&self) -> bool {
        self.integrity.lost_in.is_some() || self.applied < self.integrity.replay_to && !self.is_caught_up()
    }

    /// Sets or clears one of this node's notices. Returns whether that has changed anything.
    pub(super) fn set_notice(&mut self, kind: NoticeKind, detail: Option<String>) -> bool {
        if self.integrity.notices.get(&kind) == detail.as_ref() {
            return false;
        }
        match detail {
            Some(detail) => self.integrity.notices.insert(kind, detail),
            None => self.integrity.notices.remove(&kind),
        };
        self.status_changed = true;
        self.introduce_to_all();
        true
    }

    /// Returns the notices of this node and of the members that have reported recently, by slot.
    pub(super) fn notices(&self) -> Vec<(u32, Notice)> {
        let mut notices: Vec<_> = self.own_notices().map(|notice| (self.config.slot, notice)).collect();
        for (id, report) in self.recent_reports() {
            if let Some(member) = self.directory.get(id) {
                notices.extend(report.notices.iter().map(|notice| (member.slot, notice.clone())));
            }
        }
        notices
    }

    /// Returns whether a peer's periodic reports are arriving.
    pub(super) fn is_reporting(&self, id: NodeId) -> bool {
        self.integrity.peers.get(&id).is_some_and(|peer| self.now_ms < peer.heard_ms + 3 * REPORT_INTERVAL_MS)
    }

    /// Returns the time of a peer's latest report, if that says that the peer has lost data.
    pub(super) fn last_report_of_loss_ms(&self, id: NodeId) -> Option<u64> {
        let peer = self.integrity.peers.get(&id)?;
        peer.report.as_ref()?.has_lost_data().then_some(peer.heard_ms)
    }

    fn own_notices(&self) -> impl Iterator<Item = Notice> {
        self.integrity
            .notices
            .iter()
            .map(|(kind, detail)| Notice { kind: (*kind).into(), detail: detail.clone() })
    }

    fn recent_reports(&self) -> impl Iterator<Item = (NodeId, &StateReport)> {
        let recent =
            self.integrity.peers.iter().filter(|(_, peer)| self.now_ms < peer.heard_ms + REPORT_TTL_MS);
        recent.filter_map(|(id, peer)| Some((*id, peer.report.as_ref()?)))
    }

    /// Drops the evidence of nodes that are not members. During a roll call, this node's membership may be
    /// too old to tell.
    fn forget_former_peers(&mut self) {
        let is_sure = matches!(self.integrity.roll_call, RollCall::Done);
        self.integrity.peers.retain(|id, peer| {
            let may_be_member = !is_sure || self.now_ms < peer.heard_ms + REPORT_TTL_MS;
            self.directory.get(*id).is_some() || may_be_member && !self.directory.was_removed(*id)
        });
    }

    /// Lists nodes for an operator, as in `slot 1 and slot 2`.
    fn names(&self, ids: impl IntoIterator<Item = NodeId>) -> String {
        let name = |id| {
            self.directory
                .get(id)
                .map_or_else(|| format!("node {id}"), |member| format!("slot {}", member.slot))
        };
        let mut names: Vec<String> = ids.into_iter().map(name).collect();
        names.sort();
        names.join(" and ")
    }
}
