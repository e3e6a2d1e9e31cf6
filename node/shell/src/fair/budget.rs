//! A limit on a countable resource that one client cannot use up for the others.
//!
//! Anyone may claim up to the limit. Beyond it, a reserve of one eighth is open to clients that hold almost
//! nothing. One principal may have many clients, so a second eighth is open to the principals that hold less
//! than most of the limit. A budget may also stop a single connection at four fifths of what the others
//! leave.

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
/// Beyond the limit, a principal gets more while it holds at most this many times the free part of both
/// reserves.
const PRINCIPAL_TO_FREE: usize = 3;
/// A connection gets no more once it holds this many times what is still free.
const CONNECTION_TO_FREE: usize = 4;
/// Claims are charged to their holders only while the use is above the limit divided by this number. Below
/// it, a claim takes no lock.
const UNCHARGED_DIVISOR: usize = 8;

/// A limit and its current use. Clones share both.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    limit: AtomicUsize,
    /// The sum of all claims. It includes a rejected claim for a moment, so two that race may both be
    /// rejected.
    used: AtomicUsize,
    charged: Mutex<HashMap<Share, usize>>,
    has_connection_shares: bool,
    /// The last principal that held more than half of the limit, with its name.
    dominant: Mutex<Option<(Holder, String)>>,
}

/// A part of a [`Budget`], which is released on drop.
#[derive(Debug)]
pub struct Claim {
    budget: Budget,
    holder: Holder,
    amount: usize,
    /// The part of `amount` that is charged to the holder.
    charged: usize,
}

/// A charge to a principal for a resource that was claimed before the principal was known. It is released on
/// drop.
#[derive(Debug)]
pub struct Attribution {
    budget: Budget,
    share: Share,
}

impl Budget {
    /// Creates a budget that a single connection may use completely.
    pub fn new(limit: usize) -> Budget {
        Budget(Arc::new(Shared { limit: limit.into(), ..Shared::default() }))
    }

    /// Creates a budget of which each connection must leave a part to the others.
    pub fn with_connection_shares(limit: usize) -> Budget {
        Budget(Arc::new(Shared { limit: limit.into(), has_connection_shares: true, ..Shared::default() }))
    }

    /// Returns the highest limit that fits into `total` together with the reserve for the clients of one
    /// principal.
    pub fn limit_within(total: usize) -> usize {
        total - total.div_ceil(RESERVE_DIVISOR + 1)
    }

    /// Returns the size of the budget.
    pub fn limit(&self) -> usize {
        self.0.limit.load(Relaxed)
    }

    /// Changes the size of the budget.
    pub fn set_limit(&self, limit: usize) {
        self.0.limit.store(limit, Relaxed);
    }

    /// Returns the amount that all holders have together.
    pub fn used(&self) -> usize {
        self.0.used.load(Relaxed)
    }

    /// Claims `amount`, or returns `None` if that exceeds the limit or the holder's share.
    pub fn claim(&self, holder: Holder, amount: usize) -> Option<Claim> {
        let mut claim = Claim { budget: self.clone(), holder, amount: 0, charged: 0 };
        claim.grow(amount).then_some(claim)
    }

    /// Claims `amount` whatever the limit, for a resource that is already in use.
    pub fn overdraw(&self, holder: Holder, amount: usize) -> Claim {
        self.0.used.fetch_add(amount, Relaxed);
        charge(&mut self.charged(), holder, amount);
        Claim { budget: self.clone(), holder, amount, charged: amount }
    }

    /// Claims one unit for a holder whose principal is not known yet. Behind a proxy, it shares its address
    /// with a dominant principal, so it may then use three quarters of the reserve.
    pub fn claim_unattributed(&self, holder: Holder) -> Option<Claim> {
        self.claim(holder, 1).or_else(|| {
            let has_reserve = self.used() < self.limit() + self.limit() / RESERVE_DIVISOR * 3 / 4;
            (has_reserve && self.dominant().is_some()).then(|| self.overdraw(holder, 1))
        })
    }

    /// Returns whether claims are being charged to their holders.
    pub fn is_charging(&self) -> bool {
        self.used() > self.limit() / UNCHARGED_DIVISOR
    }

    /// Charges one unit that is already claimed to the holder's principal. A principal with more than half of
    /// the limit gets only the first half of the reserve.
    pub fn attribute(&self, holder: Holder) -> Option<Attribution> {
        let limit = self.limit();
        if self.held_by_principal(holder) > limit / 2 && self.used() > limit + limit / RESERVE_DIVISOR / 2 {
            return None;
        }
        let share = Share::Principal(holder.principal);
        *self.charged().entry(share).or_default() += 1;
        Some(Attribution { budget: self.clone(), share })
    }

    /// Records the name of the holder's principal for [`Budget::dominant`].
    pub fn note_name(&self, holder: Holder, name: &str) {
        if self.held_by_principal(holder) > self.limit() / 2 {
            *self.0.dominant.lock() = Some((holder, name.to_owned()));
        }
    }

    /// If four fifths of the limit are used, returns the principal that holds more than half of it, and its
    /// charged amount.
    pub fn dominant(&self) -> Option<(String, usize)> {
        let (holder, name) = self.0.dominant.lock().clone()?;
        let held = self.held_by_principal(holder);
        let limit = self.limit();
        (held > limit / 2 && self.used() >= limit - limit / 5).then_some((name, held))
    }

    fn held_by_principal(&self, holder: Holder) -> usize {
        self.charged().get(&Share::Principal(holder.principal)).copied().unwrap_or_default()
    }

    fn charged(&self) -> MutexGuard<'_, HashMap<Share, usize>> {
        self.0.charged.lock()
    }
}

/// Adds `amount` to each share of a holder. Shares that hold nothing have no entry.
fn charge(charged: &mut HashMap<Share, usize>, holder: Holder, amount: usize) {
    if amount == 0 {
        return;
    }
    for share in holder.shares() {
        *charged.entry(share).or_default() += amount;
    }
}

impl Claim {
    /// Returns the amount that is held.
    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Adds to the claim, and returns whether the budget allowed that.
    pub fn grow(&mut self, more: usize) -> bool {
        let shared = &self.budget.0;
        let limit = self.budget.limit();
        let before = shared.used.fetch_add(more, Relaxed);

        // While little is in use, shares do not matter, and the claim needs no lock.
        if before.saturating_add(more) > limit / UNCHARGED_DIVISOR {
            let mut charged = self.budget.charged();
            if !self.may_grow(&charged, limit, before, more) {
                shared.used.fetch_sub(more, Relaxed);
                return false;
            }
            charge(&mut charged, self.holder, more);
            self.charged += more;
        }

        self.amount += more;
        true
    }

    /// Returns whether the limit and the holder's shares allow `more`, if `before` is in use without it.
    fn may_grow(&self, charged: &HashMap<Share, usize>, limit: usize, before: usize, more: usize) -> bool {
        let after = before.saturating_add(more);
        let reserve = limit / RESERVE_DIVISOR;
        // These are the amounts that the holder has in its other claims.
        let [connection, client, principal] =
            self.holder.shares().map(|share| charged.get(&share).map_or(0, |held| held - self.charged));

        // A light client may use the first reserve. Any other stops at the limit, or at its connection's
        // share.
        let is_light_client = client <= limit / LIGHT_CLIENT_DIVISOR && self.amount + more <= limit;
        let fits = if is_light_client {
            after <= limit.saturating_add(reserve)
        } else {
            let has_shares = self.budget.0.has_connection_shares;
            after <= limit && !(has_shares && connection / CONNECTION_TO_FREE > limit - before)
        };

        // Beyond the limit, a light principal may use both reserves.
        let free = limit.saturating_add(2 * reserve).saturating_sub(after);
        let is_light_principal = after > limit && principal + self.amount + more <= PRINCIPAL_TO_FREE * free;
        fits || is_light_principal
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
            release(&mut charged, share, self.charged);
        }
    }
}

impl Drop for Attribution {
    fn drop(&mut self) {
        release(&mut self.budget.charged(), self.share, 1);
    }
}

/// Subtracts `amount` from a share, and removes the share if nothing is left.
fn release(charged: &mut HashMap<Share, usize>, share: Share, amount: usize) {
    if let Some(held) = charged.remove(&share).filter(|held| *held > amount) {
        charged.insert(share, held - amount);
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
    fn a_principal_with_many_clients_leaves_a_part_to_the_others() {
        let budget = Budget::new(320);
        let noisy: Vec<Claim> = (0..40).flat_map(|client| exhaust(&budget, client, client)).collect();
        budget.note_name(Holder::default(), "noisy");
        let other = Holder { principal: 1, ..Holder::numbered(99, 99) };
        let quiet = Vec::from_iter(std::iter::from_fn(|| budget.claim(other, 1)));
        budget.note_name(other, "quiet");
        assert_eq!((noisy.len(), quiet.len()), (360, 30));
        assert_eq!(budget.dominant(), Some(("noisy".to_owned(), 320)));
        drop(noisy);
        assert_eq!(budget.dominant(), None);
    }

    #[test]
    fn a_principal_that_is_known_late_gets_half_of_the_reserve() {
        let budget = Budget::new(320);
        let connect = |principal, client| {
            let holder = Holder::numbered(client, client);
            Some((budget.claim(holder, 1)?, budget.attribute(Holder { principal, ..holder })?))
        };
        let held =
            [1, 2].map(|principal| Vec::from_iter((0..).map_while(|client| connect(principal, client))));
        assert_eq!(held.map(|all| all.len()), [340, 20]);
        assert!(budget.charged().is_empty());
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
