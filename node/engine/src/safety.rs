//! Safety checks for membership changes, as pure functions over sets of nodes.
//!
//! A membership entry, and every entry after it, must commit under the new membership (Raft thesis 4.1, 4.3).
//! A change is therefore allowed only if a majority of the resulting voters is *fit*: responsive, caught up,
//! and able to acknowledge more entries ([`health`](super::health)). A voter that responds but lags would
//! block all writes until it had caught up.
//!
//! The caller determines which members are fit. The Raft core enforces the timing rules: one change at a
//! time, and none before the leader has committed an entry in its own term.

use balsa_raft::NodeId;
use balsa_raft::quorum::majority_size;
use std::collections::BTreeSet;

/// The reason why a membership change is unsafe.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UnsafeChange {
    /// The membership change would leave no voter.
    #[error("the last voter cannot be removed")]
    LastVoter,
    /// After the membership change, too few voters would be responsive and caught up to form a quorum.
    #[error(
        "the cluster would lose its quorum: of the {voters} voters after this change, only {fit} answer and are up to \
         date, but {quorum} are needed; bring voters back or remove silent ones first"
    )]
    NoQuorum {
        /// The number of voters after the membership change.
        voters: usize,
        /// The number of voters after the membership change that are responsive and caught up.
        fit: usize,
        /// The quorum size after the membership change.
        quorum: usize,
    },
    /// The learner cannot be promoted, because it is unresponsive or has not caught up with the leader's log.
    #[error(
        "{0} does not answer, or has not caught up: it becomes a voter automatically once it has caught up"
    )]
    NotFit(NodeId),
    /// The promoted learner would take over the member slot of a node that is still alive.
    #[error("{new} cannot take the slot of {old}, which was heard from recently")]
    ReplacesLiving {
        /// The learner to be promoted.
        new: NodeId,
        /// The live member that the learner would replace.
        old: NodeId,
    },
}

/// Checks that the member `id` can be removed from the cluster without losing the quorum. Removing a learner
/// is always safe.
pub fn may_remove(
    voters: &BTreeSet<NodeId>,
    id: NodeId,
    is_fit: impl Fn(NodeId) -> bool,
) -> Result<(), UnsafeChange> {
    if !voters.contains(&id) {
        return Ok(());
    }
    let rest: BTreeSet<NodeId> = voters.iter().copied().filter(|voter| *voter != id).collect();
    if rest.is_empty() {
        return Err(UnsafeChange::LastVoter);
    }
    keeps_quorum(&rest, is_fit)
}

/// Checks that the learner `id` can be promoted, replacing the member `replaced` if one is given. `is_silent`
/// tells whether a member has been unresponsive for long enough to be replaced.
pub fn may_promote(
    voters: &BTreeSet<NodeId>,
    id: NodeId,
    replaced: Option<NodeId>,
    is_fit: impl Fn(NodeId) -> bool,
    is_silent: impl Fn(NodeId) -> bool,
) -> Result<(), UnsafeChange> {
    if !is_fit(id) {
        return Err(UnsafeChange::NotFit(id));
    }
    if let Some(old) = replaced.filter(|old| !is_silent(*old)) {
        return Err(UnsafeChange::ReplacesLiving { new: id, old });
    }

    // Replacing a voter uses joint consensus, which also needs a quorum of the current voters.
    if replaced.is_some_and(|old| voters.contains(&old)) {
        keeps_quorum(voters, &is_fit)?;
    }

    let mut next: BTreeSet<NodeId> =
        voters.iter().copied().filter(|voter| Some(*voter) != replaced).collect();
    next.insert(id);
    keeps_quorum(&next, is_fit)
}

fn keeps_quorum(voters: &BTreeSet<NodeId>, is_fit: impl Fn(NodeId) -> bool) -> Result<(), UnsafeChange> {
    let fit = voters.iter().filter(|voter| is_fit(**voter)).count();
    let quorum = majority_size(voters.len());
    if fit < quorum { Err(UnsafeChange::NoQuorum { voters: voters.len(), fit, quorum }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    type Row<W> = (&'static [u64], &'static [u64], W, Result<(), UnsafeChange>);

    fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn removals() {
        let no_quorum = |voters, fit, quorum| Err(UnsafeChange::NoQuorum { voters, fit, quorum });
        // Test table columns: voters, responsive and caught-up voters, the member to remove, expected result.
        let table: [Row<u64>; 9] = [
            (&[1], &[1], 1, Err(UnsafeChange::LastVoter)),
            (&[1, 2], &[1], 2, Ok(())),
            (&[1, 2], &[1], 1, no_quorum(1, 0, 1)),
            (&[1, 2, 3], &[1, 2, 3], 3, Ok(())),
            (&[1, 2, 3], &[1, 2], 3, Ok(())),
            (&[1, 2, 3], &[1, 2], 2, no_quorum(2, 1, 2)),
            (&[1, 2, 3, 4, 5], &[1, 2, 3], 3, no_quorum(4, 2, 3)),
            (&[1, 2, 3, 4, 5], &[1, 2, 3], 4, Ok(())),
            (&[1, 2, 3], &[1], 9, Ok(())),
        ];
        for (voters, fit, gone, expected) in table {
            let fit = nodes(fit);
            let found = may_remove(&nodes(voters), NodeId(gone), |id| fit.contains(&id));
            assert_eq!(found, expected, "{voters:?} without {gone}, fit: {fit:?}");
        }
    }

    #[test]
    fn promotions() {
        let silent = |id: NodeId| id == NodeId(3);
        // Test table columns: voters, responsive and caught-up members, the member to replace, expected
        // result.
        let table: [Row<Option<u64>>; 8] = [
            (&[1], &[1, 9], None, Ok(())),
            (&[1], &[1], None, Err(UnsafeChange::NotFit(NodeId(9)))),
            (&[1, 2, 3], &[1, 2, 9], None, Ok(())),
            (&[1, 2, 3], &[1, 2, 9], Some(3), Ok(())),
            (
                &[1, 2, 3],
                &[1, 2, 9],
                Some(2),
                Err(UnsafeChange::ReplacesLiving { new: NodeId(9), old: NodeId(2) }),
            ),
            (&[1, 2, 3], &[1, 9], Some(3), Err(UnsafeChange::NoQuorum { voters: 3, fit: 1, quorum: 2 })),
            (&[1, 2, 3, 4], &[1, 2, 9], None, Ok(())),
            (
                &[1, 2, 3, 4, 5],
                &[1, 2, 9],
                None,
                Err(UnsafeChange::NoQuorum { voters: 6, fit: 3, quorum: 4 }),
            ),
        ];
        for (voters, fit, old, expected) in table {
            let fit = nodes(fit);
            let found =
                may_promote(&nodes(voters), NodeId(9), old.map(NodeId), |id| fit.contains(&id), silent);
            assert_eq!(found, expected, "{voters:?} and 9 for {old:?}, fit: {fit:?}");
        }
    }

    proptest! {
        #[test]
        fn allowed_changes_leave_a_fit_majority(
            voters in proptest::collection::btree_set((1u64..8).prop_map(NodeId), 1..7),
            fit in proptest::collection::btree_set((1u64..10).prop_map(NodeId), 0..9),
            which in 1u64..10,
            old in proptest::option::of((1u64..8).prop_map(NodeId)),
        ) {
            let is_fit = |id: NodeId| fit.contains(&id);
            let majority = |next: &BTreeSet<NodeId>| {
                2 * next.iter().filter(|voter| is_fit(**voter)).count() > next.len()
            };
            let id = NodeId(which);
            let mut without = voters.clone();
            if without.remove(&id) {
                let allowed = may_remove(&voters, id, is_fit).is_ok();
                prop_assert_eq!(allowed, !without.is_empty() && majority(&without));
            } else if may_promote(&voters, id, old, is_fit, |old| !is_fit(old)).is_ok() {
                let mut next = voters.clone();
                next.insert(id);
                if let Some(old) = old {
                    prop_assert!(!is_fit(old));
                    next.remove(&old);
                }
                prop_assert!(majority(&next));
            }
        }
    }
}
