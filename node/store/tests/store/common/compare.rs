//! Assertions that compare a view of the store with the model.

use super::{KEYS, text};
use std::ops::Bound;

use balsa_store::command::Value;
use balsa_store::model::Model;
use balsa_store::{
    ALL_KEYS, Change, Changed, HistoryError, LeaseInfo, LeaseKind, LockStatus, Order, Revert, RevertAction,
    RevertPosition, Scan, Store, View,
};
use bytes::Bytes;

/// Compares the store's applied leases and locks with the model's. Only clears (delete-all) that have been
/// published count.
pub(crate) fn check_leases(store: &Store, model: &Model, cleared: u64) {
    let view = store.reader().view();
    let shown = |at: &LeaseInfo| (at.number, at.ttl_ms, at.deadline_ms, at.kind == LeaseKind::OfKey);
    let found: Vec<_> = view.leases_above(0, 100).iter().map(shown).collect();
    let living = model.leases.iter().filter(|(_, lease)| !lease.ended);
    let wanted: Vec<_> =
        living.map(|(number, lease)| (*number, lease.ttl_ms, lease.deadline_ms, lease.of_key)).collect();
    assert_eq!(found, wanted);
    let mut above = 0;
    for lease in wanted {
        let page = view.leases_above(above, 1);
        assert_eq!(page.iter().map(shown).collect::<Vec<_>>(), [lease], "above {above}");
        above = lease.0;
    }
    for (number, lease) in &model.leases {
        let valid = lease.keys.iter().filter(|(_, attached)| **attached > cleared);
        let wanted: Vec<Bytes> = valid.map(|(key, _)| key.clone()).collect();
        assert_eq!(view.keys_of_lease(*number, 100), wanted, "lease {number}");
        assert_eq!(view.lease(*number).is_some(), !lease.ended, "lease {number}");
    }
    let mut held = Vec::new();
    for name in ["lock", "lock/a"] {
        let queue: Vec<_> = view
            .lock(name.as_bytes())
            .map(|place| (place.token, place.lease, place.ttl_ms, place.shown))
            .collect();
        let wanted: Vec<_> = model.locks.get(name.as_bytes()).into_iter().flatten().collect();
        let wanted = wanted.into_iter().map(|(token, place)| {
            (*token, place.lease, place.ttl_ms, (place.key.clone(), place.value.clone()))
        });
        assert_eq!(queue, wanted.collect::<Vec<_>>(), "{name}");
        assert_eq!(view.lock_length(name.as_bytes()), queue.len() as u64, "{name}");
        for (at, (token, ..)) in queue.iter().enumerate() {
            let wanted = if at == 0 { LockStatus::Held } else { LockStatus::Waits };
            assert_eq!(view.lock_standing(&text(name), *token), wanted, "{name}");
        }
        assert_eq!(view.lock_standing(&text(name), 9999), LockStatus::Gone, "{name}");
        held.extend(queue.first().map(|(token, ..)| (text(name), *token)));
    }
    assert_eq!(view.locks_above(b"", 10), held);
    assert_eq!(view.locks_above(b"", 1), held[..held.len().min(1)]);
    held.retain(|(name, _)| name > "lock");
    assert_eq!(view.locks_above(b"lock", 10), held);
    let stats = store.stats();
    let keys: usize = model.leases.values().map(|lease| lease.keys.len()).sum();
    let places: usize = model.locks.values().map(|queue| queue.len()).sum();
    let wanted = (model.leases.len() as u64, keys as u64, places as u64);
    assert_eq!((stats.leases, stats.leased_keys, stats.lock_places), wanted);
    let first = model.leases.values().map(|lease| lease.deadline_ms).min();
    let wait =
        model.locks.values().flat_map(|queue| queue.values().skip(1)).map(|place| place.wait_until_ms).min();
    let token_ends =
        model.tokens.values().map(|token| token.ends_ms).filter(|end_ms| *end_ms > model.time_ms);
    assert_eq!(store.leader_hints().due_ms, first.into_iter().chain(wait).chain(token_ends).min());
}

/// Checks that a view shows the keys of the model, by key and by range.
pub(crate) fn check_view(view: &View, model: &Model) {
    check_stamps(view, model);
    super::recovery::check_revert(view, model, ALL_KEYS);
    super::prefixes::check_kept_history(view, model);
    assert_eq!(view.revision(), model.revision);
    assert_eq!(*view.access().roles(), model.roles);
    assert_eq!(*view.access().users(), model.users);
    assert!(view.access().tokens().keys().eq(model.tokens.keys()));
    assert!(model.keys.values().all(|value| value.lease == 0 || model.leases.contains_key(&value.lease)));
    for key in KEYS.into_iter().chain(["never"]) {
        assert_eq!(view.get(key.as_bytes()).unwrap().as_ref(), model.keys.get(key.as_bytes()), "{key:?}");
    }
    let wanted: Vec<(Bytes, Value)> = model.keys.iter().map(|(k, v)| (k.clone(), v.clone())).collect();
    let all = view.range(Bound::Unbounded, Bound::Unbounded, 100, usize::MAX).unwrap();
    assert_eq!(all.items, wanted);
    assert!(!all.more);
    // Read the keys in pages of two, each starting after the last key of the previous page.
    let mut paged = Vec::new();
    let mut from = Bound::Unbounded;
    loop {
        let page =
            view.range(from.as_ref().map(|key: &Bytes| &key[..]), Bound::Unbounded, 2, usize::MAX).unwrap();
        paged.extend(page.items);
        match paged.last() {
            Some((last, _)) if page.more => from = Bound::Excluded(last.clone()),
            _ => break,
        }
    }
    assert_eq!(paged, wanted);
    let (start, end) = (&b"a\0"[..], &b"b"[..]);
    let part = view.range(Bound::Included(start), Bound::Excluded(end), 100, usize::MAX).unwrap();
    let wanted: Vec<_> = wanted.into_iter().filter(|(key, _)| &key[..] >= start && &key[..] < end).collect();
    assert_eq!(part.items, wanted);
    check_past(view, model);
}

/// Checks that a view has the model's history, as far as it has not been compacted.
fn check_past(view: &View, model: &Model) {
    let (oldest, newest) = (model.compacted, model.revision);
    assert_eq!(view.compacted_revision(), oldest);

    let usual = KEYS.into_iter().chain(["never"]).map(text);
    let keys: std::collections::BTreeSet<_> = usual.chain(model.past.keys().cloned()).collect();
    for revision in [oldest, oldest.midpoint(newest), newest.saturating_sub(1).max(oldest), newest] {
        let mut wanted = Vec::new();
        for key in &keys {
            let value = model.value_at(key, revision);
            assert_eq!(view.get_at(key, revision).unwrap().as_ref(), value, "{key:?} at {revision}");
            wanted.extend(value.map(|value| (key.clone(), value.clone())));
        }
        let all =
            view.page_at(revision, Scan::new(Bound::Unbounded, Bound::Unbounded), 100, usize::MAX).unwrap();
        assert_eq!(all.items, wanted, "at {revision}");
        // Some views use the key index at this revision, and leave it behind for later ones.
        if (view.applied_index() + revision).is_multiple_of(3) {
            view.index_keys(revision).unwrap();
        }
        let scan =
            Scan { values: balsa_store::Values::LeftOut, ..Scan::new(Bound::Unbounded, Bound::Unbounded) };
        let keys: Vec<_> = wanted
            .iter()
            .map(|(key, value)| (key.clone(), Value { value: Bytes::new(), ..value.clone() }))
            .collect();
        assert_eq!(view.page_at(revision, scan, 100, usize::MAX).unwrap().items, keys, "at {revision}");
        assert_eq!(view.count_at(revision, scan, 100).unwrap().keys, keys.len());
        let mut back = Vec::new();
        let mut end = Bound::Unbounded;
        loop {
            let before = end.as_ref().map(|key: &Bytes| &key[..]);
            let scan = Scan { order: Order::Descending, ..Scan::new(Bound::Unbounded, before) };
            let page = view.page_at(revision, scan, 2, usize::MAX).unwrap();
            back.extend(page.items);
            match back.last() {
                Some((last, _)) if page.more => end = Bound::Excluded(last.clone()),
                _ => break,
            }
        }
        back.reverse();
        assert_eq!(back, wanted, "at {revision}, backwards");
        // Read a subrange of the keys, once with inclusive and once with exclusive bounds.
        let (first, last) = (&b"a\0"[..], &b"b"[..]);
        for with_ends in [true, false] {
            let (start, end) = match with_ends {
                true => (Bound::Included(first), Bound::Included(last)),
                false => (Bound::Excluded(first), Bound::Excluded(last)),
            };
            let is_in =
                |key: &[u8]| (first < key && key < last) || (with_ends && (key == first || key == last));
            let part: Vec<_> = wanted.iter().filter(|(key, _)| is_in(key)).cloned().collect();
            let scan = Scan::new(start, end);
            let page = view.page_at(revision, scan, 100, usize::MAX).unwrap();
            assert_eq!(page.items, part, "at {revision}, {with_ends}");
            let scan = Scan { order: Order::Descending, ..scan };
            let mut page = view.page_at(revision, scan, 100, usize::MAX).unwrap();
            page.items.reverse();
            assert_eq!(page.items, part, "at {revision}, {with_ends}, backwards");
        }
    }
    if oldest > 0 {
        let rejected = view.get_at(b"a", oldest - 1);
        assert!(
            matches!(rejected, Err(HistoryError::Compacted { oldest: at }) if at == oldest),
            "{rejected:?}"
        );
        let rejected = view.changes(oldest - 1, ALL_KEYS, 10, 10);
        assert!(matches!(rejected, Err(HistoryError::Compacted { .. })), "{rejected:?}");
    }
    assert!(matches!(view.get_at(b"a", newest + 1), Err(HistoryError::Future { .. })));

    // Read all changes in pages of three, and the changes of one key in pages limited by bytes.
    for (only, rows_max, bytes_max) in [(None, 3, usize::MAX), (Some("a"), usize::MAX, 10)] {
        let wanted = |key: &[u8]| only.is_none_or(|only: &str| only.as_bytes() == key);
        let keys = only
            .map_or(ALL_KEYS, |only| (Bound::Included(only.as_bytes()), Bound::Included(only.as_bytes())));
        let mut found: std::collections::BTreeMap<(u64, Bytes), _> = std::collections::BTreeMap::new();
        let mut after = oldest;
        while after < newest {
            let page = view.changes(after, keys, rows_max, bytes_max).unwrap();
            assert!(page.through > after, "a page goes further");
            // A page of changes must stay within its limits, apart from the changes of its last revision.
            let last = page.items.last().map_or(page.through, |last| last.revision);
            let before = page.items.iter().filter(|change| change.revision < last);
            let bytes: usize = before.clone().map(|change| bytes_of(&change.what)).sum();
            assert!(only.is_some() || before.count() < rows_max, "at most {rows_max}: {page:?}");
            assert!(bytes < bytes_max, "at most {bytes_max}: {page:?}");
            for Change { revision, what, before, .. } in page.items {
                assert!(after < revision && revision <= page.through);
                if let Changed::Put { key, .. } | Changed::Delete { key } = &what {
                    let known = view.value_before(key, revision, before).unwrap();
                    assert_eq!(known, view.get_at(key, revision - 1).unwrap(), "{key:?} before {revision}");
                }
                let last = found.last_key_value().map(|(last, _)| last.clone());
                let in_order = |key: &Bytes| {
                    let this = Some((revision, key.clone()));
                    assert!(
                        last < this,
                        "{this:?} comes behind {last:?}: a revision's changes are in order of key"
                    );
                };
                match what {
                    Changed::Put { key, value } => {
                        in_order(&key);
                        found.insert((revision, key), Some(value));
                    }
                    Changed::Delete { key } => {
                        in_order(&key);
                        found.insert((revision, key), None);
                    }
                    Changed::Clear => {
                        let (start, end) = (Bound::Unbounded, Bound::Unbounded);
                        let there =
                            view.page_at(revision - 1, Scan::new(start, end), 100, usize::MAX).unwrap();
                        let gone = there.items.into_iter().filter(|(key, _)| wanted(key));
                        found.extend(gone.map(|(key, _)| ((revision, key), None)));
                    }
                }
            }
            after = page.through;
        }
        let mut changes = model.changes_above(oldest);
        changes.retain(|(_, key), _| wanted(key));
        assert_eq!(found, changes);
    }
}

/// Returns the size of a change in bytes.
fn bytes_of(what: &Changed) -> usize {
    match what {
        Changed::Put { key, value } => key.len() + value.value.len(),
        Changed::Delete { key } => key.len(),
        Changed::Clear => 0,
    }
}

/// Compares the times, authors and summaries of the newest revisions, and the keys that reverting them would
/// cover.
fn check_stamps(view: &View, model: &Model) {
    let after = model.compacted.max(model.revision.saturating_sub(6));
    let keys = (Bound::Excluded(&b"a"[..]), Bound::Unbounded);
    let changes = model.changes_above(after);
    let (mut summaries, mut next) = (Vec::new(), Some(model.revision));
    while let Some(last) = next {
        let page = view.summaries(after, last, keys, 1 + last as usize % 4, |_| true).unwrap();
        summaries.extend(page.items);
        next = page.next;
    }
    for revision in after + 1..=model.revision {
        let stamp = model.stamps.get(&revision);
        assert_eq!(view.stamp(revision).unwrap().as_ref(), stamp);
        let changed: Vec<&Bytes> = changes
            .keys()
            .filter(|(at, key)| *at == revision && key[..] > b"a"[..])
            .map(|(_, key)| key)
            .collect();
        let revert = Revert {
            revisions: &[revision..=revision],
            only: Some(revision),
            keys,
            include_leased: false,
            attempted_at: None,
        };
        let (mut planned, mut next) = (Vec::new(), Some(RevertPosition::default()));
        while let Some(from) = next {
            let batch = view.plan_revert(revert, &from).unwrap();
            planned.extend(batch.keys);
            next = batch.next;
        }
        assert!(planned.iter().map(|(key, _)| key).eq(changed.iter().copied()), "{planned:?}, {changed:?}");
        for (key, action) in planned {
            let content = |value: &Value| (value.value.clone(), value.content_type.clone(), value.lease);
            let is_unchanged =
                model.value_at(&key, revision).map(content) == model.keys.get(&key).map(content);
            assert!(
                matches!(action, RevertAction::AlreadyReverted { .. })
                    || is_unchanged != (action == RevertAction::ChangedSince)
            );
        }
        if !changed.is_empty() {
            let summary = summaries.pop().unwrap();
            assert_eq!(
                (summary.revision, summary.stamp.as_ref(), summary.put + summary.deleted),
                (revision, stamp, changed.len() as u64)
            );
        }
    }
    assert_eq!(summaries, []);
    let Some(timeline) = view.position().timeline else {
        return assert!(!model.stamps.contains_key(&model.revision));
    };
    assert_eq!(model.stamps[&timeline.first_revision].unix_ms, timeline.first_ms);
    for ms in [timeline.first_ms.saturating_sub(1), timeline.first_ms.midpoint(timeline.last_ms)] {
        let expected = model
            .stamps
            .range(timeline.first_revision..)
            .map(|(_, stamp)| stamp)
            .rfind(|stamp| stamp.unix_ms <= ms);
        assert_eq!(view.revision_at(ms).unwrap().as_ref(), expected);
    }
}
