//! The limits of the log's files.

use super::*;
use crate::log_release::retention::Retention;

/// Returns a sole voter whose log is limited to 1,200 bytes, and its flushed index.
fn flushed() -> (Node, Index) {
    let mut node =
        Node::starting(1, EngineConfig { log_margin_bytes: 1_000, ..with_headroom() }).takes_over(1);
    for _ in 0..8 {
        writes(&mut node, &put());
    }
    stores(&mut node, KEYS, 0);

    let applied = node.engine.raft().applied_index();
    node.engine.retention = Retention::new(applied);
    (node, applied)
}

/// Every sync uses a whole disk block, so the log's files can be much larger than its entries.
#[test]
fn files_beyond_the_limit_release_the_older_half_of_the_log() {
    let (mut node, applied) = flushed();
    for (log_bytes, first) in [(1_200, Index(1)), (1_201, Index(applied.0.div_ceil(2) + 1))] {
        node.give(Event::Space(Space { log_bytes, ..disk(LARGE, KEYS) }));
        assert_eq!(node.engine.raft().first_index(), first, "{log_bytes} bytes");
    }
}

#[test]
fn entries_that_are_too_small_to_cause_a_flush_get_one() {
    let (mut node, _) = flushed();
    node.engine.retention = Retention::new(Index::ZERO);
    for (log_bytes, flushes) in [(1_200, 0), (1_201, 1)] {
        node.give(Event::Space(Space { log_bytes, ..disk(LARGE, KEYS) }));
        assert_eq!(node.flushes, flushes, "{log_bytes} bytes");
    }
}

#[test]
fn the_log_shrinks_before_the_disk_is_low() {
    let (mut node, applied) = flushed();
    node.give(Event::Space(Space { log_bytes: 101, ..disk(KEYS + 2_000, KEYS) }));

    assert_eq!(node.engine.raft().first_index(), applied.next());
    assert!(!node.engine.status().members[0].is_low_on_disk);
}

#[test]
fn no_flush_starts_that_would_only_wait_for_space() {
    let (mut node, _) = flushed();
    node.engine.retention = Retention::new(Index::ZERO);
    for (free_bytes, flushes) in [(1, 0), (100, 1)] {
        node.give(Event::Space(Space { log_bytes: 101, free_bytes, ..Space::default() }));
        assert_eq!(node.flushes.min(1), flushes, "{free_bytes} bytes are free");
    }
}
