//! Requests to a leader: proposals, membership changes, reads, and leadership transfers.

use crate::error::{MembershipError, ProposeError, ReadError, TransferError};
use crate::membership::Change;
use crate::node::Raft;
use crate::quorum::has_quorum;
use crate::ready::{ReadConfirmed, ReadId};
use crate::role::RoleState;
use crate::role::leader::{Leader, Transfer};
use crate::types::{EntryKind, Index, NodeId, Term};
use bytes::Bytes;

impl Raft {
    /// Proposes a command by appending it to the leader's log, and returns the new entry's term and index.
    /// The entry can still be overwritten if leadership changes before it commits.
    pub fn propose(&mut self, data: Bytes) -> Result<(Term, Index), ProposeError> {
        self.propose_within(EntryKind::Command, data, self.config.max_uncommitted_bytes)
    }

    /// Proposes a command that may exceed the limit on uncommitted bytes by half, so that other commands
    /// cannot crowd it out.
    pub fn propose_with_priority(&mut self, data: Bytes) -> Result<(Term, Index), ProposeError> {
        let max_bytes = self.config.max_uncommitted_bytes;
        self.propose_within(EntryKind::Command, data, max_bytes.saturating_add(max_bytes / 2))
    }

    /// Proposes an entry that only advances the log.
    pub fn propose_noop(&mut self) -> Result<(Term, Index), ProposeError> {
        self.propose_within(EntryKind::Noop, Bytes::new(), self.config.max_uncommitted_bytes)
    }

    /// Returns whether [`Raft::propose`] would reject a command of this size as overloaded.
    pub fn is_overloaded_by(&self, bytes: usize) -> bool {
        self.leading().is_some_and(|leader| leader.would_exceed(bytes, self.config.max_uncommitted_bytes))
    }

    /// Appends an entry, unless that would take the uncommitted entries beyond `max_bytes`.
    fn propose_within(
        &mut self,
        kind: EntryKind,
        data: Bytes,
        max_bytes: usize,
    ) -> Result<(Term, Index), ProposeError> {
        let leader = self.leading().ok_or(ProposeError::NotLeader { leader: self.leader })?;
        if leader.is_handing_over() {
            return Err(ProposeError::Transferring);
        }
        if leader.would_exceed(data.len(), max_bytes) {
            return Err(ProposeError::Overloaded);
        }
        Ok(self.append_as_leader(kind, data))
    }

    /// Proposes a membership change, which takes effect as soon as it is appended. `context` replaces the
    /// membership's context, even if `changes` is empty. If more than one voter changes, the cluster enters
    /// joint consensus and leaves it automatically.
    pub fn propose_membership(
        &mut self,
        changes: &[Change],
        context: Bytes,
    ) -> Result<(Term, Index), MembershipError> {
        let leader = self.leading().ok_or(MembershipError::NotLeader { leader: self.leader })?;
        if leader.is_handing_over() {
            return Err(MembershipError::Transferring);
        }

        // Only consecutive memberships are sure to have overlapping quorums, so changes happen one at a time
        // (thesis 4.1). An earlier leader may have left an uncommitted change on another node. Committing an
        // entry of this term ensures that such a change can never win (hazard 14).
        if self.is_changing_membership() || !self.has_committed_in_term(leader) {
            return Err(MembershipError::Busy);
        }

        let next = self.log.membership().change(changes, context)?;
        Ok(self.append_as_leader(EntryKind::Membership, next.encode()))
    }

    /// Starts a linearizable read using ReadIndex (thesis 6.4). A later `Ready` reports the read as confirmed
    /// or dropped.
    pub fn read(&mut self, id: ReadId) -> Result<(), ReadError> {
        let leader = self.leading().ok_or(ReadError::NotLeader { leader: self.leader })?;
        if leader.reads.waiting() >= self.config.max_pending_reads {
            return Err(ReadError::Overloaded);
        }

        // The commit index becomes the read index. A new leader's may be too low, so the read then waits for
        // the first commit of this term (hazard 29).
        let commit = self.has_committed_in_term(leader).then_some(self.log.commit());
        if let RoleState::Leader(leader) = &mut self.role {
            leader.reads.push(id, commit);
        }
        Ok(())
    }

    /// Returns whether the leader has committed an entry of its own term. Until then, it must not serve reads
    /// or change the membership (hazards 14 and 29).
    fn has_committed_in_term(&self, leader: &Leader) -> bool {
        self.log.commit() >= leader.term_start
    }

    // Extensions to basic Raft: follower reads and leadership transfer.

    /// Starts a linearizable read on behalf of the follower `peer`, which sent its ReadIndex request in
    /// `term`.
    ///
    /// The follower sent that request after its client's read arrived, so the request itself acknowledges
    /// this leader as thesis 6.4 requires. If the leader and the follower form a quorum, as with three
    /// voters, the next `Ready` confirms the read without a heartbeat round. Otherwise this behaves like
    /// [`Raft::read`].
    pub fn read_for_follower(&mut self, id: ReadId, peer: NodeId, term: Term) -> Result<(), ReadError> {
        let is_either = |voter| voter == self.config.id || voter == peer;
        let is_confirmed = term == self.term()
            && self.leading().is_some_and(|leader| self.has_committed_in_term(leader))
            && has_quorum(self.log.membership(), is_either);
        if !is_confirmed {
            return self.read(id);
        }

        self.reads_confirmed.push(ReadConfirmed { id, index: self.log.commit() });

        // The follower cannot serve the read until it knows that the read index is committed.
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(peer) = leader.peers.get_mut(&peer)
        {
            peer.has_waiting_reads = true;
        }
        Ok(())
    }

    /// Starts a leadership transfer to `to`, or to the most up-to-date responsive voter, and returns the
    /// target. Proposals are rejected until the target takes over, or until the transfer is aborted after one
    /// election timeout (thesis 3.10).
    pub fn transfer_leadership(&mut self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        let leader = self.leading().ok_or(TransferError::NotLeader { leader: self.leader })?;

        // A repeated request succeeds, but does not restart the transfer's timeout.
        if let Some(Transfer { to: target, .. }) = leader.transfer {
            return match to {
                Some(other) if other != target => Err(TransferError::InProgress { to: target }),
                _ => Ok(target),
            };
        }

        let target = match to {
            Some(to) if to == self.config.id || !self.log.membership().is_voter(to) => {
                return Err(TransferError::NotAVoter { to });
            }
            Some(to) => to,
            None => self.best_successor().ok_or(TransferError::NoTarget)?,
        };

        // `maybe_send_timeout_now` completes the transfer once the target's log has caught up.
        if let RoleState::Leader(leader) = &mut self.role {
            leader.transfer = Some(Transfer::new(target));
        }
        Ok(target)
    }
}
