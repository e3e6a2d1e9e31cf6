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

/// A sole voter keeps its complete log for longer, because nothing else could repair its store.
#[test]
fn a_full_segment_causes_a_flush_unless_the_store_has_just_had_one() {
    for (voters, log_bytes, since_flush_ms, flushes) in
        [(3, 101, 5_000, 1), (3, 100, 5_000, 0), (3, 101, 4_999, 0), (1, 101, 5_000, 0)]
    {
        let config = EngineConfig { log_margin_bytes: 1_000, ..with_headroom() };
        let mut node = Node::starting(voters, config).takes_over(voters);
        stores(&mut node, KEYS, 0);
        node.engine.retention.note_flush(Index::ZERO, node.now_ms);

        node.now_ms += since_flush_ms;
        node.give(Event::Space(Space { log_bytes, ..disk(LARGE, KEYS) }));
        assert_eq!(node.flushes, flushes, "{voters} voters, {log_bytes} bytes, {since_flush_ms} ms");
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

/// Crosses the log's size with the disk's capacity, the store's last flush and its damage.
#[test]
fn a_measurement_releases_what_the_limit_requires_and_nothing_that_is_needed() {
    // The log may take half of what the store leaves, which is its usual limit at this capacity.
    const AMPLE: u64 = KEYS + 2 * 1_200;
    let applied = flushed().1.0;

    for (capacity_bytes, limit_bytes) in [(AMPLE, 1_200), (AMPLE - 2, 100)] {
        for log_bytes in [100, 101, 1_200, 1_201] {
            for (durable, is_damaged) in (0..=applied).flat_map(|index| [(index, false), (index, true)]) {
                let (mut node, _) = flushed();
                node.engine.retention = Retention::new(Index(durable));
                if is_damaged {
                    node.give(Event::StoreDamaged { applied: Index(applied) });
                }
                node.give(Event::Space(Space { log_bytes, ..disk(capacity_bytes, KEYS) }));

                let must_shrink = log_bytes > limit_bytes && !is_damaged;
                let wanted = if capacity_bytes == AMPLE { applied.div_ceil(2) } else { applied };
                let released = if must_shrink { wanted.min(durable) } else { 0 };
                let needs_flush = must_shrink && durable < wanted;
                assert_eq!(
                    (node.engine.raft().first_index(), node.flushes > 0),
                    (Index(released + 1), needs_flush),
                    "{log_bytes} of {capacity_bytes} bytes, durable up to {durable}, damaged: {is_damaged}"
                );
            }
        }
    }
}

#[test]
fn spare_segments_are_deleted_only_if_the_store_needs_their_space() {
    for (capacity_bytes, log_directory_bytes, is_deleted) in
        [(KEYS, 400, true), (KEYS, 399, false), (KEYS, 200, false), (LARGE, 400, false)]
    {
        let (mut node, _) = flushed();
        node.give(Event::Space(Space { log_directory_bytes, ..disk(capacity_bytes, KEYS) }));
        assert_eq!(node.has_deleted_spares, is_deleted, "{log_directory_bytes} of {capacity_bytes} bytes");
    }
}

#[test]
fn a_flush_releases_its_entries_at_once_only_if_that_frees_needed_space() {
    for (capacity_bytes, log_bytes, is_released) in
        [(KEYS, 101, true), (KEYS, 100, false), (KEYS, 99, false), (LARGE, 101, false)]
    {
        let (mut node, applied) = flushed();
        node.engine.retention = Retention::new(Index::ZERO);
        node.give(Event::Space(Space { log_bytes, ..disk(capacity_bytes, KEYS) }));

        node.give(Event::Flushed(applied));
        let first = node.engine.raft().first_index();
        assert_eq!(first == applied.next(), is_released, "{log_bytes} of {capacity_bytes} bytes");
    }
}
