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
    /// Appends a command. Returns the term and index at which it will be, if it commits.
    pub fn propose(&mut self, data: Bytes) -> Result<(Term, Index), ProposeError> {
        let max_bytes = self.config.max_uncommitted_bytes;
        let leader = self.leading().ok_or(ProposeError::NotLeader { leader: self.leader })?;
        if leader.transfer.is_some() || leader.retires {
            return Err(ProposeError::Transferring);
        }
        let bytes = leader.uncommitted_bytes;
        if bytes > 0 && bytes + data.len() > max_bytes {
            return Err(ProposeError::Overloaded);
        }
        Ok(self.append_as_leader(EntryKind::Command, data))
    }

    /// Appends a membership: the current one with `changes` applied and `context` in place of the old context. Without
    /// changes, it replaces only the context. It is effective at once. If more than one voter changes, it enters a joint
    /// phase that ends by itself.
    pub fn propose_membership(
        &mut self,
        changes: &[Change],
        context: Bytes,
    ) -> Result<(Term, Index), MembershipError> {
        let leader = self.leading().ok_or(MembershipError::NotLeader { leader: self.leader })?;
        if leader.transfer.is_some() || leader.retires {
            return Err(MembershipError::Transferring);
        }
        let membership = self.log.membership();
        let settled = self.log.membership_index() <= self.log.commit() && !membership.is_joint();
        if !settled || !self.has_committed_in_term(leader) {
            return Err(MembershipError::Busy);
        }
        let next = membership.change(changes, context)?;
        Ok(self.append_as_leader(EntryKind::Membership, next.encode()))
    }

    /// Asks a quorum to confirm this leader, for reads. A later Ready confirms or drops the read.
    pub fn read(&mut self, id: ReadId) -> Result<(), ReadError> {
        let leader = self.leading().ok_or(ReadError::NotLeader { leader: self.leader })?;
        if leader.reads.waiting() >= self.config.max_pending_reads {
            return Err(ReadError::Overloaded);
        }
        let commit = self.has_committed_in_term(leader).then_some(self.log.commit());
        if let RoleState::Leader(leader) = &mut self.role {
            leader.reads.push(id, commit);
        }
        Ok(())
    }

    /// Whether this leader knows what is committed, and may change the membership (hazards 14 and 29).
    fn has_committed_in_term(&self, leader: &Leader) -> bool {
        self.log.commit() >= leader.term_start
    }

    // Second evening, from here on: reads of followers, handing over.

    /// Like [`Raft::read`], for reads that have reached a follower, which asked about them while it was in `term`. To ask is
    /// to acknowledge this leader, and after the reads arrived, which is all that thesis 6.4 wants of an acknowledgement. If
    /// the two of them are a quorum, as among three voters, the next Ready confirms the read, and nobody else is asked.
    pub fn read_of_peer(&mut self, id: ReadId, peer: NodeId, term: Term) -> Result<(), ReadError> {
        let is_either = |voter| voter == self.config.id || voter == peer;
        if term == self.term()
            && self.leading().is_some_and(|leader| self.has_committed_in_term(leader))
            && has_quorum(self.log.membership(), is_either)
        {
            self.reads_confirmed.push(ReadConfirmed { id, index: self.log.commit() });
            if let RoleState::Leader(leader) = &mut self.role
                && let Some(peer) = leader.peers.get_mut(&peer)
            {
                peer.reads = true;
            }
            return Ok(());
        }
        self.read(id)
    }

    /// Hands leadership to `to`, or to the active voter with the most of the log. Returns the target. Proposals are
    /// refused until the target takes over or the transfer is aborted, which happens after an election timeout.
    pub fn transfer_leadership(&mut self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        let leader = self.leading().ok_or(TransferError::NotLeader { leader: self.leader })?;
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
        if let RoleState::Leader(leader) = &mut self.role {
            leader.transfer = Some(Transfer::new(target));
        }
        Ok(target)
    }
}
