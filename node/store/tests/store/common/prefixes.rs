//! Assertions that compare quotas and kept history with the model.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use balsa_store::access::end_of_prefix;
use balsa_store::command::{self, Command, Expire, Operation};
use balsa_store::model::Model;
use balsa_store::{ALL_KEYS, Change, Changed, Footprint, HistoryError, KeyRange, Scan, Store, View};
use bytes::Bytes;

use super::{KEYS, text};

/// Checks that the counted use of every quota equals a recount. The view must have all applied entries.
pub(super) fn check_quotas(view: &View, model: &Model) {
    let keys = KEYS.map(text);
    let expected = model.quotas_of(keys.iter()).into_iter();
    let mut expected: BTreeMap<_, _> = expected
        .map(|(prefix, state)| (prefix.clone(), (state.rule, model.recount(&prefix, state))))
        .collect();
    for quota in view.quotas() {
        assert_eq!(Some((quota.rule, quota.used)), expected.remove(&quota.prefix), "{:?}", quota.prefix);
    }
    assert!(expected.values().all(|(_, used)| *used == Footprint::default()), "{expected:?}");
}

/// Checks that a rewound store has the model's rules, no kept history, and exact counts once it has counted
/// again.
pub(super) fn check_rewound(store: &mut Store, model: &Model) {
    while store.leader_hints().cleanup_ms == Some(0) {
        let expire = command::encode(&Command::of(Operation::Expire(Expire { limit: 1 })));
        store.apply(store.applied_index() + 1, &expire).unwrap();
    }
    store.publish();
    let (view, mut model) = (store.reader().view(), model.clone());
    model.keys = view.range(Unbounded, Unbounded, 100, usize::MAX).unwrap().items.into_iter().collect();
    model.prefixes.values_mut().for_each(|state| state.uncounted = None);
    check_quotas(&view, &model);
    assert!(view.prefix_rules().all().keys().eq(model.prefixes.keys()));
    assert!(view.prefix_rules().kept().all(|(_, kept)| kept.floor == model.revision));
}

/// Checks that each kept prefix has all its values, changes, times and authors from its floor on, and nothing
/// older.
pub(super) fn check_kept_history(view: &View, model: &Model) {
    let kept = model.prefixes.iter().filter_map(|(prefix, state)| Some((prefix, state.kept?)));
    assert!(
        view.prefix_rules().kept().map(|(prefix, kept)| (prefix, (kept.id, kept.floor))).eq(kept.clone())
    );
    for (prefix, (_, floor)) in kept {
        let end = end_of_prefix(prefix).unwrap();
        let (start, end) = (Included(&prefix[..]), &end[..]);
        for wider in [ALL_KEYS, (start, Unbounded), (start, Included(end)), (start, Excluded(b"z"))] {
            assert_eq!(view.clone().with_kept_history(wider).compacted_revision(), model.compacted);
        }
        let range = (start, Excluded(end));
        for revision in [floor, floor.midpoint(model.compacted), model.compacted.saturating_sub(1).max(floor)]
        {
            let mut expected = Vec::new();
            for key in model.past.keys().filter(|key| key.starts_with(prefix)) {
                let view = view.clone().reaching(revision, (Included(key), Included(key)));
                let value = view.get_at(key, revision).unwrap();
                assert_eq!(value.as_ref(), model.value_at(key, revision), "{key:?} at {revision}");
                expected.extend(value.map(|value| (key.clone(), value)));
            }
            let page = view.clone().reaching(revision, range).page_at(
                revision,
                Scan::new(range.0, range.1),
                100,
                usize::MAX,
            );
            assert_eq!(page.unwrap().items, expected, "{prefix:?} at {revision}");
        }
        let view = view.clone().with_kept_history(range);
        assert!(
            floor == 0
                || matches!(view.get_at(prefix, floor - 1), Err(HistoryError::Compacted { oldest }) if oldest == floor)
        );
        check_changes(&view, model, prefix, range);
        super::recovery::check_revert(&view, model, range);
    }
}

fn check_changes(view: &View, model: &Model, prefix: &Bytes, range: KeyRange<'_>) {
    let floor = view.compacted_revision();
    let (mut found, mut after) = (BTreeMap::new(), floor);
    while after < model.revision {
        let page = view.changes(after, range, 2, usize::MAX).unwrap();
        for Change { revision, what, .. } in page.items {
            match what {
                Changed::Put { key, value } => assert_eq!(found.insert((revision, key), Some(value)), None),
                Changed::Delete { key } => assert_eq!(found.insert((revision, key), None), None),
                Changed::Clear => {
                    let before =
                        view.page_at(revision - 1, Scan::new(range.0, range.1), 100, usize::MAX).unwrap();
                    found.extend(before.items.into_iter().map(|(key, _)| ((revision, key), None)));
                }
            }
        }
        after = page.through;
    }
    let mut expected = model.changes_above(floor);
    expected.retain(|(_, key), _| key.starts_with(prefix));
    assert_eq!(found, expected);

    let stamps: BTreeMap<_, _> =
        expected.keys().map(|(revision, _)| (*revision, model.stamps.get(revision).cloned())).collect();
    let (mut summaries, mut next) = (BTreeMap::new(), Some(model.revision));
    while let Some(last) = next {
        let page = view.summaries(floor, last, range, 3, |_| true).unwrap();
        summaries.extend(page.items.into_iter().map(|summary| (summary.revision, summary.stamp)));
        next = page.next;
    }
    assert_eq!(summaries, stamps);
}
