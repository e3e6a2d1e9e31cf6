//! Views that are restricted to some keys.
//!
//! The service restricts a view to the keys that it has authorized, so a request that checks one key and reads
//! another fails. The restriction covers keys, values and their history. It does not cover the tables of leases,
//! locks, roles and prefix rules.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::view::View;
use crate::access::{Scope, Spans};
use crate::error::StoreError;
use crate::format::rows::KeyRange;

/// The keys that a view may read.
#[derive(Clone)]
pub(crate) enum Restriction {
    /// One key, which is the usual case, and takes only one allocation.
    Key(Arc<[u8]>),
    Ranges(Arc<Spans>),
}

impl Restriction {
    fn allows(&self, keys: Scope<'_>) -> bool {
        match (self, keys) {
            (Restriction::Ranges(ranges), _) => ranges.have(&keys),
            (Restriction::Key(own), Scope::One(key)) => **own == *key,
            (Restriction::Key(own), Scope::Range(start, end)) => {
                **own == *start && end.and_then(|end| end.strip_suffix(&[0])) == Some(start)
            }
            (Restriction::Key(_), Scope::Any) => true,
        }
    }
}

impl View {
    /// Returns a view that reads only the keys in `scopes`, and fails with [`StoreError::OutOfScope`] for others.
    /// An earlier restriction is not lifted.
    pub fn restricted_to(self, scopes: &[Scope<'_>]) -> View {
        if let [Scope::One(key)] = *scopes
            && self.check_key(key).is_ok()
        {
            return View { scope: Some(Restriction::Key(key.into())), ..self };
        }

        let allowed = scopes.iter().filter(|scope| self.check_scope(**scope).is_ok());
        let ranges = allowed.filter_map(|scope| match *scope {
            Scope::Any => None,
            Scope::One(key) => Some((Bytes::copy_from_slice(key), Some(successor(key).into()))),
            Scope::Range(start, end) => {
                Some((Bytes::copy_from_slice(start), end.map(Bytes::copy_from_slice)))
            }
        });
        let ranges = Arc::new(Spans::union(ranges.collect()));
        View { scope: Some(Restriction::Ranges(ranges)), ..self }
    }

    /// Returns this view without its restriction, for a read that has checked its keys and needs further rows.
    pub(super) fn unrestricted(&self) -> View {
        View { state: Arc::clone(&self.state), scope: None }
    }

    /// Checks that this view may read a key.
    pub(super) fn check_key(&self, key: &[u8]) -> Result<(), StoreError> {
        self.check_scope(Scope::One(key))
    }

    /// Checks that this view may read every key of a range.
    pub(super) fn check_keys(&self, (start, end): KeyRange<'_>) -> Result<(), StoreError> {
        if self.scope.is_none() {
            return Ok(());
        }

        let start = match start {
            Bound::Included(key) => key.to_vec(),
            Bound::Excluded(key) => successor(key),
            Bound::Unbounded => Vec::new(),
        };
        let end = match end {
            Bound::Included(key) => Some(successor(key)),
            Bound::Excluded(key) => Some(key.to_vec()),
            Bound::Unbounded => None,
        };
        let is_empty = end.as_ref().is_some_and(|end| *end <= start);
        if is_empty { Ok(()) } else { self.check_scope(Scope::Range(&start, end.as_deref())) }
    }

    fn check_scope(&self, keys: Scope<'_>) -> Result<(), StoreError> {
        match &self.scope {
            Some(scope) if !scope.allows(keys) => Err(StoreError::OutOfScope),
            _ => Ok(()),
        }
    }
}

/// Returns the smallest key that is greater than `key`.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, EtcdOpKind, EtcdTxn, Operation, Put, Select, Span, Unchanged, encode};
    use crate::{MemoryRows, Revert, RevertPosition, Scan, Store, StoreConfig};
    use proptest::prelude::*;
    use std::ops::RangeBounds;

    fn view() -> View {
        let mut store = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).unwrap();
        for (index, key) in (1..).zip(["a", "b"]) {
            let put = Put { key: key.into(), value: "v".into(), ..Put::default() };
            store.apply(index, &encode(&Command::of(Operation::Put(put)))).unwrap();
        }
        store.publish();
        store.reader().view()
    }

    /// Reads a key in every way, and returns which reads have succeeded.
    fn read(view: &View, key: &'static [u8]) -> [bool; 13] {
        let keys @ (start, end) = (Bound::Included(key), Bound::Included(key));
        let select = Select { span: Span { start: key.into(), end: None }, ..Select::default() };
        let unchanged = Unchanged { start: key.into(), end: Some(successor(key).into()), since: 0 };
        let revert =
            Revert { revisions: &[1..=2], only: None, keys, include_leased: false, attempted_at: None };
        [
            view.get(key).is_ok(),
            view.get_at(key, 2).is_ok(),
            view.value_before_recent(key, 2).is_ok(),
            view.range(start, end, 1, 100).is_ok(),
            view.page_at(2, Scan::new(start, end), 1, 100).is_ok(),
            view.count_at(2, Scan::new(start, end), 1).is_ok(),
            view.changes(0, keys, 10, 100).is_ok(),
            view.summaries(0, 2, keys, 10, |_| true).is_ok(),
            view.run(&EtcdTxn::of([EtcdOpKind::Read(select)]), 1_000).is_ok(),
            view.unchanged_until(&unchanged).is_ok(),
            view.plan_revert(revert, &RevertPosition::default()).is_ok(),
            view.related_revisions(&[1..=1], keys).is_ok(),
            view.clone().with_kept_history(keys).get(key).is_ok(),
        ]
    }

    #[test]
    fn a_restricted_view_reads_no_other_key() {
        for scope in [Scope::One(b"a"), Scope::Range(b"a", Some(b"b"))] {
            let view = view().restricted_to(&[scope]);
            assert_eq!(read(&view, b"a"), [true; 13]);
            assert_eq!(read(&view, b"b"), [false; 13]);
            assert!(view.range(Bound::Included(b"a"), Bound::Unbounded, 1, 100).is_err());
            assert!(view.recent_changes(0, |_| true, 10, 100).is_err());
            assert_eq!(read(&view.restricted_to(&[Scope::One(b"b")]), b"b"), [false; 13]);
        }
    }

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(0..2u8, 0..3)
    }

    proptest! {
        #[test]
        fn a_range_is_readable_if_all_its_keys_are(
            allowed in prop::collection::vec((key(), prop::option::of(key())), 0..4),
            (start, end) in (any::<Bound<()>>(), any::<Bound<()>>()),
            (first, last) in (key(), key()),
        ) {
            let view = view().restricted_to(&Vec::from_iter(allowed.iter().map(|(start, end)| Scope::Range(start, end.as_deref()))));
            let keys: KeyRange<'_> = (start.map(|()| &first[..]), end.map(|()| &last[..]));

            // Keys of up to three bytes include every bound and its successor.
            let mut all = (1..16u8).map(|bits| Vec::from_iter((0..bits.ilog2()).map(|at| bits >> at & 1)));
            let is_allowed = |key: &Vec<u8>| allowed.iter().any(|(start, end)| start <= key && end.as_ref().is_none_or(|end| key < end));
            let expected = all.all(|key| is_allowed(&key) || !RangeBounds::<[u8]>::contains(&keys, &key[..]));
            prop_assert_eq!(view.check_keys(keys).is_ok(), expected);
        }
    }
}
