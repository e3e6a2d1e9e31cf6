//! A limit on a countable resource that one client cannot use up for the others.
//!
//! Anyone may claim up to the limit. Beyond it, a reserve of one eighth is open to clients that hold almost nothing. A budget may
//! also stop a single connection at four fifths of what the others leave.

use super::{Holder, Share};
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The reserve is the limit divided by this number.
const RESERVE_DIVISOR: usize = 8;
/// A client may use the reserve while it holds at most the limit divided by this number.
const LIGHT_CLIENT_DIVISOR: usize = 32;
/// A connection gets no more once it holds this many times what is still free.
const CONNECTION_TO_FREE: usize = 4;
/// Claims are charged to their holders only while the use is above the limit divided by this number. Below it, a claim takes
/// no lock.
const UNCHARGED_DIVISOR: usize = 8;

/// A limit and its current use. Clones share both.
#[derive(Clone, Debug)]
pub(crate) struct Budget(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    limit: AtomicUsize,
    /// The sum of all claims. It includes a rejected claim for a moment, so two that race may both be rejected.
    used: AtomicUsize,
    charged: Mutex<HashMap<Share, usize>>,
    has_connection_shares: bool,
}

/// A part of a [`Budget`], which is released on drop.
#[derive(Debug)]
pub(crate) struct Claim {
    budget: Budget,
    holder: Holder,
    amount: usize,
    /// The part of `amount` that is charged to the holder.
    charged: usize,
}

impl Budget {
    /// Creates a budget that a single connection may use completely.
    pub(crate) fn new(limit: usize) -> Budget {
        Budget(Arc::new(Shared { limit: limit.into(), ..Shared::default() }))
    }

    /// Creates a budget of which each connection must leave a part to the others.
    pub(crate) fn with_connection_shares(limit: usize) -> Budget {
        Budget(Arc::new(Shared { limit: limit.into(), has_connection_shares: true, ..Shared::default() }))
    }

    /// Returns the highest limit that fits into `total` together with its reserve.
    pub(crate) fn limit_within(total: usize) -> usize {
        total - total.div_ceil(RESERVE_DIVISOR + 1)
    }

    pub(crate) fn limit(&self) -> usize {
        self.0.limit.load(Relaxed)
    }

    pub(crate) fn set_limit(&self, limit: usize) {
        self.0.limit.store(limit, Relaxed);
    }

    pub(crate) fn used(&self) -> usize {
        self.0.used.load(Relaxed)
    }

    /// Claims `amount`, or returns `None` if that exceeds the limit or the holder's share.
    pub(crate) fn claim(&self, holder: Holder, amount: usize) -> Option<Claim> {
        let mut claim = Claim { budget: self.clone(), holder, amount: 0, charged: 0 };
        claim.grow(amount).then_some(claim)
    }

    /// Claims `amount` whatever the limit, for a resource that is already in use.
    pub(crate) fn overdraw(&self, holder: Holder, amount: usize) -> Claim {
        self.0.used.fetch_add(amount, Relaxed);
        charge(&mut self.charged(), holder, amount);
        Claim { budget: self.clone(), holder, amount, charged: amount }
    }

    fn charged(&self) -> MutexGuard<'_, HashMap<Share, usize>> {
        self.0.charged.lock()
    }
}

fn charge(charged: &mut HashMap<Share, usize>, holder: Holder, amount: usize) {
    for share in holder.shares().into_iter().filter(|_| amount > 0) {
        *charged.entry(share).or_default() += amount;
    }
}

impl Claim {
    pub(crate) fn amount(&self) -> usize {
        self.amount
    }

    /// Adds to the claim, and returns whether the budget allowed that.
    pub(crate) fn grow(&mut self, more: usize) -> bool {
        let (shared, limit) = (&self.budget.0, self.budget.limit());
        let before = shared.used.fetch_add(more, Relaxed);
        let after = before.saturating_add(more);
        if after > limit / UNCHARGED_DIVISOR {
            let mut charged = self.budget.charged();
            let [connection, client] =
                self.holder.shares().map(|share| charged.get(&share).map_or(0, |held| held - self.charged));
            let is_allowed = if client <= limit / LIGHT_CLIENT_DIVISOR && self.amount + more <= limit {
                after <= limit.saturating_add(limit / RESERVE_DIVISOR)
            } else {
                after <= limit
                    && !(shared.has_connection_shares && connection / CONNECTION_TO_FREE > limit - before)
            };
            if !is_allowed {
                shared.used.fetch_sub(more, Relaxed);
                return false;
            }
            charge(&mut charged, self.holder, more);
            self.charged += more;
        }
        self.amount += more;
        true
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.budget.0.used.fetch_sub(self.amount, Relaxed);
        if self.charged == 0 {
            return;
        }
        let mut charged = self.budget.charged();
        for share in self.holder.shares() {
            if let Some(held) = charged.remove(&share).filter(|held| *held > self.charged) {
                charged.insert(share, held - self.charged);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exhaust(budget: &Budget, client: u64, connection: u64) -> Vec<Claim> {
        std::iter::from_fn(|| budget.claim(Holder::numbered(client, connection), 1)).collect()
    }

    #[test]
    fn a_client_gets_the_whole_limit_and_the_others_share_the_reserve() {
        let budget = Budget::new(320);
        let claims: Vec<Vec<Claim>> = [1, 1, 2, 3, 4, 5, 6]
            .into_iter()
            .zip(0..)
            .map(|(client, connection)| exhaust(&budget, client, connection))
            .collect();
        assert_eq!(claims.iter().map(Vec::len).collect::<Vec<_>>(), [320, 0, 11, 11, 11, 7, 0]);
        assert_eq!(Budget::limit_within(budget.used()), 320);
        drop(claims);
        assert_eq!((budget.used(), budget.charged().len()), (0, 0));
    }

    #[test]
    fn a_connection_leaves_a_part_to_the_other_connections_of_its_client() {
        let budget = Budget::with_connection_shares(1_000);
        let (first, second) = (exhaust(&budget, 1, 1), exhaust(&budget, 1, 2));
        assert_eq!((first.len(), second.len()), (826, 140));
    }

    #[test]
    fn one_claim_may_grow_to_the_limit_but_not_into_the_reserve() {
        let mut claim = Budget::with_connection_shares(100).claim(Holder::default(), 95).unwrap();
        assert!(!claim.grow(6));
        assert!(claim.grow(5));
        assert_eq!((claim.amount(), claim.budget.used()), (100, 100));
    }
}
