//! The in-memory key index: reads give the same results with and without it, and do not pay for values or
//! deleted keys.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use balsa_store::command::{Select, Span};
use balsa_store::{Order, RangeCursor, Scan, Values};
use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use crate::common::{clear, compact, delete, put, text};
use crate::history_cost::{Counted, count};

fn filled() -> Counted {
    let mut store = Counted::new();
    (0..3_000).for_each(|key| store.apply(put(&format!("k{key:04}"), &"v".repeat(1_000))));
    store.store.flush().unwrap();
    store
}

#[test]
fn first_counts_and_key_lists_read_no_rows_even_after_a_restart() {
    let mut store = filled();
    assert_eq!(store.cost(|view| count(view, "k1", "l")), (2_000, 0));
    store.restart();
    let view = store.store.reader().view();
    assert!(view.needs_key_index());
    view.index_keys(view.revision()).unwrap();
    assert!(!view.needs_key_index());
    store.apply(delete("k2000"));
    assert_eq!(store.cost(|view| count(view, "k2", "l")), (999, 1), "an empty scan counts as one byte");
    assert_eq!(
        store.cost(|view| view.keys(Unbounded, Unbounded, 9_999, usize::MAX).unwrap().items.len()),
        (2_999, 0)
    );
}

#[test]
fn scans_skip_deleted_keys_in_both_directions() {
    let mut store = filled();
    (1..2_999).for_each(|key| store.apply(delete(&format!("k{key:04}"))));
    for bytes_max in [50_000, 10_000] {
        for order in [Order::Ascending, Order::Descending] {
            let scan = Scan { order, ..Scan::new(Unbounded, Unbounded) };
            let read =
                || store.cost(|view| view.page_at(view.revision(), scan, 9, usize::MAX).unwrap().items.len());
            // The first reads pay for the unflushed deletions.
            let [.., (keys, bytes)] = [read(), read(), read()];
            assert!(keys == 2 && bytes < bytes_max, "{keys} keys, {bytes} bytes");
        }
        store.store.flush().unwrap();
    }
}

#[test]
fn measuring_a_range_reads_no_values() {
    let mut store = Counted::new();
    store.churn("k", 300, 300);
    let select = Select { span: Span { start: text("k"), end: Some(text("l")) }, ..Select::default() };
    let estimate = RangeCursor::new(&store.store.reader().view(), select.clone()).unwrap().estimated_bytes();
    assert!((3_000_000..3_200_000).contains(&estimate), "{estimate}");
    for bytes_max in [0, 30_000] {
        let (length, bytes) = store.cost(|view| {
            let mut cursor = RangeCursor::new(view, select.clone()).unwrap().lengths();
            std::iter::from_fn(|| cursor.next_page().unwrap())
                .flatten()
                .map(|(_, value)| value.value.len())
                .sum::<usize>()
        });
        assert!(length == 3_000_000 && bytes <= bytes_max, "{length}, {bytes}");
        store.restart();
    }
}

#[test]
fn random_scans_and_counts_match_a_plain_map() {
    let mut random = TestRng::deterministic_rng(RngAlgorithm::XorShift);
    let mut below = |end: usize| random.next_u32() as usize % end;
    let key = |number: usize| format!("{number:04}{}", "k".repeat(number % 200));
    let (mut store, mut keys, mut states) = (Counted::new(), BTreeMap::new(), Vec::new());
    for round in 0..400 {
        let (first, length) = (below(600), [1, 5, 150][below(3)]);
        match below(40) {
            0 => {
                store.apply(clear());
                keys.clear();
            }
            1 => store.apply(compact(store.revision())),
            2 => {
                store.store.flush().unwrap();
                store.restart();
            }
            3..8 => {
                store.store.flush().unwrap();
            }
            8..12 => store.store.reader().view().index_keys(store.revision()).unwrap(),
            12..25 => {
                for key in (first..first + length).map(key) {
                    store.apply(delete(&key));
                    keys.remove(key.as_bytes());
                }
            }
            _ => {
                for key in (first..first + length).map(key) {
                    let value = round.to_string().repeat(below(600));
                    store.apply(put(&key, &value));
                    keys.insert(text(&key), (store.revision(), text(&value)));
                }
            }
        }
        states.insert(0, (store.store.reader().view(), keys.clone()));
        states.truncate(8);
        for _ in 0..12 {
            // A view reads its own revision or an earlier one, while later views use the same index.
            let age = below(states.len());
            let (view, (then, keys)) = (&states[below(age + 1)].0, &states[age]);
            if then.revision() < view.compacted_revision() {
                continue;
            }
            let (start, end, limit) = (key(below(300)), key(300 + below(500)), [1, 40, 1_000][below(3)]);
            let [start, end] = [start.as_bytes(), end.as_bytes()]
                .map(|key| [Included(key), Excluded(key), Unbounded][below(3)]);
            let (order, values) = (
                [Order::Ascending, Order::Descending][below(2)],
                [Values::Wanted, Values::LeftOut, Values::Lengths][below(3)],
            );
            let mut expected: Vec<_> = keys.range::<[u8], _>((start, end)).collect();
            if order == Order::Descending {
                expected.reverse();
            }
            let (scan, more) = (Scan { start, end, order, values }, expected.len() > limit);
            expected.truncate(limit);
            let page = view.page_at(then.revision(), scan, limit, usize::MAX).unwrap();
            assert_eq!((page.items.len(), page.more), (expected.len(), more), "round {round}");
            for ((found, item), (key, (revision, value))) in page.items.iter().zip(&expected) {
                assert_eq!((found, item.revision), (*key, *revision), "round {round}");
                assert!(values == Values::LeftOut || item.value.len() == value.len());
                assert!(values != Values::Wanted || item.value == value);
            }
            let count = view.count_at(then.revision(), scan, limit).unwrap();
            assert_eq!(
                (count.keys, count.last.as_ref(), count.more),
                (expected.len(), expected.last().map(|item| item.0), more)
            );
        }
    }
}
