//! Reading prefix rules, the use of quotas, and kept history.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::view::{Published, View};
use crate::access::end_of_prefix;
use crate::command::{Bulk, EACH_FOLDER};
use crate::error::StoreError;
use crate::format::journal::{self, EntryKind};
use crate::format::rows::KeyRange;
use crate::format::stamps::Stamp;
use crate::mvcc::layers::{Layers, Values};
use crate::position::Position;
use crate::tables::prefixes::{KeptHistory, PrefixRules};
use crate::tables::quotas::{AccountKind, Footprint, Growth, QuotaUse};

impl View {
    /// Returns the prefix rules.
    pub fn prefix_rules(&self) -> &PrefixRules {
        &self.state.prefixes
    }

    /// Returns the use of every quota, including that of each top-level folder under [`EACH_FOLDER`].
    pub fn quotas(&self) -> Vec<QuotaUse> {
        let rules = self.prefix_rules();
        let accounts = &self.state.accounts;

        let mut all = Vec::new();
        for (prefix, state) in rules.all().iter().filter(|(_, state)| state.rule.has_quota()) {
            let quota =
                |prefix, used| QuotaUse { prefix, rule: state.rule, used, added: Footprint::default() };
            if prefix != EACH_FOLDER {
                all.push(quota(prefix.clone(), accounts.used(AccountKind::Prefix, prefix)));
                continue;
            }

            // A folder with a quota of its own is listed under that rule.
            for (folder, used) in accounts.folders() {
                if rules.is_enforced(AccountKind::Folder, &folder) {
                    all.push(quota(folder, used));
                }
            }
        }
        all
    }

    /// Returns the effects that a bulk write would have on the quotas.
    pub fn quota_effects(&self, bulk: &Bulk) -> Result<Vec<QuotaUse>, StoreError> {
        let changes = bulk.changes.iter().map(|change| (&change.key, change.value.as_ref().map(Bytes::len)));
        Ok(self.state.accounts.effects(&self.growth(changes)?).collect())
    }

    /// Returns the effect of a write on the accounts. Each change is a key and the length of its new value.
    pub(crate) fn growth<'a>(
        &self,
        changes: impl IntoIterator<Item = (&'a Bytes, Option<usize>)>,
    ) -> Result<Growth, StoreError> {
        let rules = self.prefix_rules();
        let mut growth = Growth::default();
        for (key, after) in changes.into_iter().filter(|(key, _)| rules.is_counted(key)) {
            let before = self.find(key, Values::Lengths)?.map(|old| old.value.len());
            growth.add(rules, key, Footprint::of_change(key, before, after));
        }
        Ok(growth)
    }

    /// Returns the space that a kept history takes on this node beyond the common history.
    pub fn kept_bytes(&self, kept: KeptHistory) -> u64 {
        self.state.layers.sweep.journals.get(&kept.id).map_or(0, |journal| journal.bytes)
    }

    /// Returns a view for reading the history of `keys`, and of no other keys. If one rule keeps the history
    /// of them all, the view's compacted revision is that rule's floor.
    pub fn with_kept_history(self, keys: KeyRange<'_>) -> View {
        let Some(kept) = self.keeping_all(keys).filter(|kept| kept.floor != self.compacted_revision()) else {
            return self;
        };

        // The key index and the counts cover all keys, so they cannot go below the compacted revision.
        let layers = Layers { keys: Arc::default(), ..self.state.layers.clone() };
        let position = Position { compacted: kept.floor, ..self.position() };
        let state =
            Published { layers, position, counts: Arc::default(), kept: Some(kept), ..(*self.state).clone() };
        View { state: Arc::new(state), ..self }
    }

    /// If one rule keeps the history of all `keys`, returns how much more it takes before it discards any.
    pub fn kept_history_room(&self, keys: KeyRange<'_>) -> Option<u64> {
        let kept = self.keeping_all(keys)?;
        let state = self.prefix_rules().all().values().find(|state| state.kept == Some(kept))?;
        Some(state.rule.keep_history_bytes?.saturating_sub(self.kept_bytes(kept)))
    }

    fn keeping_all(&self, (start, end): KeyRange<'_>) -> Option<KeptHistory> {
        let (Bound::Included(start) | Bound::Excluded(start)) = start else { return None };
        let (prefix, kept) = self.prefix_rules().keeping(start)?;
        let is_within = match end {
            Bound::Included(last) => last.starts_with(prefix),
            Bound::Excluded(end) => end_of_prefix(prefix).is_some_and(|limit| end <= &limit[..]),
            Bound::Unbounded => false,
        };
        is_within.then_some(kept)
    }

    /// Returns a view for reading `keys` at one revision, which may be in their
    /// [kept history](View::with_kept_history).
    pub fn reaching(self, revision: u64, keys: KeyRange<'_>) -> View {
        if revision < self.compacted_revision() { self.with_kept_history(keys) } else { self }
    }

    /// Returns the earliest time at which this view can be read, as Unix time in milliseconds.
    pub fn oldest_time_ms(&self) -> Result<Option<u64>, StoreError> {
        let common = self.position().timeline.map(|times| times.first_ms);
        let Some(kept) = self.state.kept else { return Ok(common) };
        let first = self.kept_stamps(kept).next().transpose()?.flatten().map(|stamp| stamp.unix_ms);
        Ok([common, first, kept.floor_ms].into_iter().flatten().min())
    }

    /// Returns a revision of the kept history that has the prefix as it was at a time before the timeline.
    /// Returns `None` if a missing or descending time makes that uncertain.
    pub(super) fn kept_revision_at(
        &self,
        kept: KeptHistory,
        unix_ms: u64,
    ) -> Result<Option<Stamp>, StoreError> {
        let floor_ms = kept.floor_ms.filter(|floor_ms| *floor_ms <= unix_ms);
        let mut found = floor_ms.map(|unix_ms| Stamp { revision: kept.floor, unix_ms, author: "".into() });

        // The result is the last stamp up to the time. An earlier time after a later one makes it ambiguous.
        let mut has_passed = false;
        for stamp in self.kept_stamps(kept) {
            match stamp? {
                Some(stamp) if stamp.unix_ms > unix_ms => has_passed = true,
                Some(_) if has_passed => return Ok(None),
                None if has_passed => {}
                stamp => found = stamp,
            }
        }
        Ok(found)
    }

    /// Returns the stamps of the revisions between the floor and the timeline that may have changed the
    /// prefix.
    fn kept_stamps(&self, kept: KeptHistory) -> impl Iterator<Item = Result<Option<Stamp>, StoreError>> {
        let layers = &self.state.layers;
        let last = self.position().timeline.map_or(self.revision(), |times| times.first_revision - 1);

        // The sweep has removed the stamp blocks of the swept revisions, but the journal has copies.
        let swept = journal::entries(&*layers.row_store, kept.id, kept.floor + 1..=layers.sweep.swept)
            .filter(|entry| entry.as_ref().map_or(true, |entry| entry.row.kind() != EntryKind::ClearedKey))
            .map(|entry| Ok(entry?.stamp()));

        let unswept = layers.sweep.swept.max(kept.floor) + 1..=last;
        let mut block = Vec::new();
        swept.chain(unswept.map(move |revision| self.stamp_via(revision, &mut block)))
    }
}
