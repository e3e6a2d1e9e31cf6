//! The roll call: a node that may have forgotten votes or entries learns from the other voters what it may
//! have promised.
//!
//! ```text
//!  start, or evidence of a loss ──▶ Waiting ── all voters have reported ──▶ Guarding ── healed ──▶ Done
//! ```
//! While *waiting*, the node takes no part in Raft. It then abstains in the highest reported term, which
//! covers every forgotten vote. While *guarding*, it votes only for a log as up-to-date as the best reported
//! one, which covers every forgotten entry.
//!
//! Without evidence of a loss, both states time out, so that a majority of honest members can always start.

use crate::Engine;
use crate::event::Tickets;
use crate::evidence::{NoticeKind, StateReport};
use balsa_raft::{EntryId, Index, NodeId, Term};
use std::collections::BTreeSet;

/// The time that the voter with the best log gets for its election, beyond the wait for voters, as a multiple
/// of [`alive_ms`](crate::EngineConfig::alive_ms).
const ELECTION_ALIVE_PERIODS: u64 = 3;
/// How long status mentions a loss that has healed, in ms.
const HEALED_NOTICE_MS: u64 = 3_600_000;
/// A vote floor that no candidate reaches.
const UNREACHABLE: EntryId = EntryId { term: Term(u64::MAX), index: Index(u64::MAX) };

/// The state of this node's roll call.
#[derive(Debug, Default)]
pub(super) enum RollCall {
    /// `since_ms` is `None` until the engine has been told the time.
    Waiting { since_ms: Option<u64> },
    /// `target` is the end of the best log when the wait ended.
    Guarding { since_ms: u64, target: EntryId },
    #[default]
    Done,
}

impl<T: Tickets> Engine<T> {
    /// Suspends this node until the other voters have reported.
    pub(super) fn begin_roll_call(&mut self) {
        self.raft.suspend();
        self.integrity.roll_call = RollCall::Waiting { since_ms: None };
        self.integrity.peers.values_mut().for_each(|peer| peer.is_present = false);
    }

    /// Handles evidence that this node has lost data on which the leader of `term` may rely.
    pub(super) fn handle_loss(&mut self, term: Term, evidence: &str) {
        if self.integrity.lost_in.is_none() {
            tracing::error!(
                node = %self.config.id, evidence, last = %self.raft.last_index(),
                "this node has lost data: its disk was rolled back, or has dropped synced writes. It does not vote or \
                 acknowledge until every other voter has reported"
            );
            self.catch_up_to = None;
            self.request_mark();
        }
        self.integrity.lost_in = self.integrity.lost_in.max(Some(term));
        if !matches!(self.integrity.roll_call, RollCall::Waiting { .. }) {
            self.begin_roll_call();
        }
    }

    /// Moves the roll call on if it can, and updates the vote floor.
    pub(super) fn advance_roll_call(&mut self) {
        if self.is_removed() {
            return;
        }
        let (now_ms, wait_ms) = (self.now_ms, self.config.voter_wait_ms);
        let may_time_out = self.integrity.lost_in.is_none();
        match self.integrity.roll_call {
            RollCall::Waiting { since_ms } => {
                let since_ms = since_ms.unwrap_or(now_ms);
                self.integrity.roll_call = RollCall::Waiting { since_ms: Some(since_ms) };
                let voters = self.voters();
                // The only voter may have forgotten others, which then try to connect to it.
                let is_alone = voters.iter().eq([&self.config.id]);
                let wait_ms = if is_alone { wait_ms.min(self.config.sole_voter_wait_ms) } else { wait_ms };
                if !is_alone && !voters.is_empty() && self.absent_voters().is_empty() {
                    self.end_waiting();
                } else if may_time_out && now_ms - since_ms >= wait_ms {
                    if !is_alone {
                        let absent = self.names(self.absent_voters());
                        tracing::info!(node = %self.config.id, absent, "starting without having heard from every voter");
                    }
                    self.end_waiting();
                }
            }
            RollCall::Guarding { since_ms, target } => {
                let guard_ms = wait_ms.saturating_add(ELECTION_ALIVE_PERIODS * self.config.alive_ms);
                if self.has_healed() {
                    tracing::info!(node = %self.config.id, "this node has recovered its lost data from the other members");
                    self.integrity.lost_in = None;
                    self.integrity.healed_ms = Some(now_ms);
                    self.integrity.roll_call = RollCall::Done;
                    self.request_mark();
                } else if may_time_out
                    && (self.integrity.history.last() >= target || now_ms - since_ms >= guard_ms)
                {
                    self.integrity.roll_call = RollCall::Done;
                }
            }
            RollCall::Done => {}
        }
        self.raft.set_vote_floor(self.vote_floor());

        let waiting_for = || self.roll_call_wait().unwrap_or_else(|| "a leader to send the data".to_owned());
        self.set_notice(NoticeKind::LostData, self.integrity.lost_in.map(|_| waiting_for()));
        let is_recent =
            |healed_ms: &u64| self.integrity.lost_in.is_none() && now_ms < healed_ms + HEALED_NOTICE_MS;
        self.set_notice(
            NoticeKind::Healed,
            self.integrity.healed_ms.filter(is_recent).map(|_| String::new()),
        );
    }

    /// Describes what keeps this node from campaigning, as a noun phrase.
    pub(crate) fn roll_call_wait(&self) -> Option<String> {
        if matches!(self.integrity.roll_call, RollCall::Waiting { .. }) {
            let absent = self.absent_voters();
            let names = if absent.is_empty() { "any other voters".to_owned() } else { self.names(absent) };
            return Some(format!("a report from {names}"));
        }
        let is_behind = self.raft.leader().is_none() && self.raft.last_entry() < self.vote_floor();
        is_behind.then(|| "the election of a member that has all committed writes".to_owned())
    }

    fn end_waiting(&mut self) {
        let mut term =
            self.consistent_reports().map(|(_, report)| Term(report.term)).fold(self.raft.term(), Term::max);
        if let Some(lost_in) = &mut self.integrity.lost_in {
            // A leader never lowers a match index, so its term must end.
            *lost_in = term.max(*lost_in);
            term = lost_in.next();
            self.first_term = term;
        }

        self.integrity.roll_call = RollCall::Guarding { since_ms: self.now_ms, target: self.best_log() };
        self.raft.set_vote_floor(self.vote_floor());
        self.raft.resume(term);

        // A later term from a peer's report may have an election under way, whose winner a campaign would
        // depose. So `first_term` stays, and this node waits for its timer.
        self.maybe_start_first_election();
    }

    /// Returns whether this node has committed an entry of a term after its loss, and with it every earlier
    /// committed entry.
    fn has_healed(&self) -> bool {
        let committed = self.integrity.history.last();
        self.integrity.lost_in.is_some_and(|term| committed.term > term)
            && committed.index <= self.raft.commit_index()
    }

    /// Returns the entry that a candidate's log must reach. A committed entry is required at all times, which
    /// costs nothing, because a candidate without it cannot win among honest members.
    fn vote_floor(&self) -> EntryId {
        let committed = self.consistent_reports().map(|(_, report)| report.history.last());
        let committed = committed.fold(self.integrity.history.last(), EntryId::max);
        match self.integrity.roll_call {
            // The best log shrinks if its owner crashes before it has synced its last entries.
            RollCall::Guarding { .. } => self.best_log().max(committed),
            RollCall::Waiting { .. } | RollCall::Done => committed,
        }
    }

    /// Returns the end of the most up-to-date log among the other voters.
    fn best_log(&self) -> EntryId {
        let voters = self.voters();
        // An older build does not report its log. If the others can elect a leader without this node, they
        // must.
        let is_older = |id| self.integrity.peers.get(id).is_some_and(|peer| peer.report.is_none());
        if self.integrity.lost_in.is_some() && voters.len() > 2 && voters.iter().any(is_older) {
            return UNREACHABLE;
        }
        let of_voters = self.consistent_reports().filter(|(id, _)| voters.contains(id));
        of_voters.map(|(_, report)| report.last_entry()).max().unwrap_or_default()
    }

    /// Returns the voters according to the most up-to-date log, because this node's own membership may be
    /// old.
    fn voters(&self) -> BTreeSet<NodeId> {
        let rank = |report: &StateReport| (report.last_entry(), report.history.last());
        match self.consistent_reports().map(|(_, report)| report).max_by_key(|report| rank(report)) {
            Some(best) if rank(best) > (self.raft.last_entry(), self.integrity.history.last()) => {
                best.voters.iter().copied().map(NodeId).collect()
            }
            _ => self.raft.possible_voters(),
        }
    }

    fn absent_voters(&self) -> BTreeSet<NodeId> {
        let mut voters = self.voters();
        voters.retain(|id| {
            *id != self.config.id && !self.integrity.peers.get(id).is_some_and(|peer| peer.is_present)
        });
        voters
    }

    /// Returns the reports of the peers that have not forked from this node.
    fn consistent_reports(&self) -> impl Iterator<Item = (NodeId, &StateReport)> {
        let consistent = self.integrity.peers.iter().filter(|(_, peer)| !peer.has_forked());
        consistent.filter_map(|(id, peer)| Some((*id, peer.report.as_ref()?)))
    }
}
