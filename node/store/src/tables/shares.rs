//! Fair shares of a cluster-wide table, by a dynamic threshold.
//!
//! From [`SHARES_LEVEL`], a table has a reserve as large as its limit, and a principal may hold as much as
//! then remains free. So one principal alone reaches exactly the limit, a second one gets half as much, and
//! the lightest are rejected last. Nothing is evicted.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::level::SHARES_LEVEL;

/// The percentage of its limit from which a table is reported as crowded.
const CROWDED_PERCENT: usize = 80;

/// The principal that adds to a table, and the feature level at which it does so.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Claimant<'a> {
    /// The caller's name, or empty if it is anonymous.
    pub(crate) name: &'a str,
    pub(crate) level: u32,
}

/// A table that is near or above its limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CrowdedTable {
    /// The table's contents, as a plural noun.
    pub what: &'static str,
    /// The most that one principal can hold.
    pub limit: usize,
    /// The principal that holds the most, or empty for anonymous callers.
    pub heaviest: String,
    /// The amount that this principal holds.
    pub held: usize,
}

/// An amount for each principal, none of which is 0. Clones share the amounts.
#[derive(Clone, Default)]
pub(crate) struct Amounts(Arc<RwLock<BTreeMap<Box<str>, usize>>>);

impl Amounts {
    pub(crate) fn of(&self, owner: &str) -> usize {
        self.0.read().get(owner).copied().unwrap_or_default()
    }

    pub(crate) fn owners(&self) -> Vec<String> {
        self.0.read().keys().map(ToString::to_string).collect()
    }
}

/// The principals' amounts, and their total.
#[derive(Default)]
pub(crate) struct Tally {
    total: usize,
    pub(super) by_owner: Amounts,
}

impl Tally {
    pub(crate) fn total(&self) -> usize {
        self.total
    }

    pub(crate) fn of(&self, owner: &str) -> usize {
        self.by_owner.of(owner)
    }

    pub(crate) fn add(&mut self, owner: &str, amount: usize) {
        self.total += amount;
        let mut by_owner = self.by_owner.0.write();
        if let Some(held) = by_owner.get_mut(owner) {
            *held += amount;
        } else if amount > 0 {
            by_owner.insert(owner.into(), amount);
        }
    }

    pub(crate) fn remove(&mut self, owner: &str, amount: usize) {
        self.total -= amount;
        let mut by_owner = self.by_owner.0.write();
        if let Some(held) = by_owner.get_mut(owner) {
            *held -= amount;
            if *held == 0 {
                by_owner.remove(owner);
            }
        }
    }

    /// Returns whether `more` fits into the claimant's share of a table with this limit.
    pub(crate) fn admits(&self, claimant: Claimant<'_>, more: usize, limit: usize) -> bool {
        // With the reserve, the table holds twice its limit. After the addition, the claimant must hold no
        // more than remains free.
        let is_within_share = || more == 0 || self.of(claimant.name) + self.total + 2 * more <= 2 * limit;
        self.total + more <= limit || claimant.level >= SHARES_LEVEL && is_within_share()
    }

    /// Describes a table with this limit, if it is crowded.
    pub(crate) fn crowding(&self, what: &'static str, limit: usize) -> Option<CrowdedTable> {
        if self.total.saturating_mul(100) < limit.saturating_mul(CROWDED_PERCENT) {
            return None;
        }
        let by_owner = self.by_owner.0.read();
        let (heaviest, &held) = by_owner.iter().max_by_key(|(_, held)| **held)?;
        Some(CrowdedTable { what, limit, heaviest: heaviest.to_string(), held })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_principal_reaches_the_limit_and_each_further_one_gets_half_of_the_rest() {
        for (level, expected) in [(SHARES_LEVEL, [100, 50, 25]), (SHARES_LEVEL - 1, [100, 0, 0])] {
            let mut tally = Tally::default();
            let held = ["a", "b", "c"].map(|name| {
                while tally.admits(Claimant { name, level }, 1, 100) {
                    tally.add(name, 1);
                }
                tally.of(name)
            });
            assert_eq!(held, expected);
        }
    }

    #[test]
    fn a_crowded_table_names_its_heaviest_principal() {
        let mut tally = Tally::default();
        [("a", 10), ("b", 69), ("c", 1), ("d", 0)].into_iter().for_each(|(name, held)| tally.add(name, held));
        let crowded = CrowdedTable { what: "locks", limit: 100, heaviest: "b".into(), held: 69 };
        assert_eq!(tally.crowding("locks", 100), Some(crowded));
        tally.remove("c", 1);
        assert_eq!((tally.crowding("locks", 100), tally.by_owner.owners().len()), (None, 2));
    }
}
