//! Write admission and leadership transfer when disks are nearly full or the store has reached its quota.

use super::membership::Node;
use super::*;
use crate::retention::Retention;
use crate::storage::{Space, Storage};
use balsa_store::command::{Caller, Command, Delete, IdempotencyKey, Put, RequestId};
use balsa_store::{HistorySize, Period};

const HEADROOM: u64 = 1_000;
const QUOTA: u64 = 5_000;
const ROOM: Space = Space { free_bytes: 10 * HEADROOM, store_bytes: 0, log_bytes: 0, is_store_full: false };
const LOW: Space = Space { free_bytes: HEADROOM - 1, ..ROOM };

fn leading() -> Node {
    let config = EngineConfig { disk_headroom_bytes: HEADROOM, quota_bytes: QUOTA, ..config() };
    let mut node = Node::starting(3, config).takes_over(3);
    node.give(Event::Space(ROOM));
    node
}

fn put() -> Bytes {
    let put = Put { key: "key".into(), value: "value".into(), ..Put::default() };
    command::encode(&Command::of(Operation::Put(put)))
}

fn delete() -> Bytes {
    let delete = Delete { key: "key".into(), ..Delete::default() };
    command::encode(&Command::of(Operation::Delete(delete)))
}

fn writes(node: &mut Node, command: Bytes) {
    node.give(Event::Write { ticket: 7, command, repeatable: true, deadline_ms: node.now_ms + 1_000 });
}

/// Delivers a peer's report of whether it is low on disk space.
fn says(node: &mut Node, id: u64, is_low_on_disk: bool) {
    reports(node, id, is_low_on_disk, 0);
}

fn reports(node: &mut Node, id: u64, is_low_on_disk: bool, free_bytes: u64) {
    let peer_address = format!("node-{}:3300", id - 1);
    node.says(
        id,
        PeerMessage::Introduce {
            peer_address,
            etcd_address: Default::default(),
            build: BUILD.clone(),
            is_low_on_disk,
            free_bytes,
            state: None,
            report: SelfReport::default(),
        },
    );
}

/// Returns the reason why the last write was rejected for lack of space.
fn rejection(node: &mut Node) -> Option<String> {
    match std::mem::take(&mut node.writes).pop() {
        Some(Err(WriteError::StorageFull { why })) => Some(why),
        None => None,
        other => panic!("{other:?}"),
    }
}

fn appended(node: &Node) -> bool {
    node.engine.raft().last_index() > node.engine.raft().commit_index()
}

fn handed_to(node: &Node) -> Option<NodeId> {
    node.sent.iter().find_map(|(to, message)| match message {
        PeerMessage::Raft(Message { body: Body::TimeoutNow { .. }, .. }) => Some(*to),
        _ => None,
    })
}

#[test]
fn low_leader_accepts_writes_and_transfers_while_a_quorum_has_space() {
    let mut node = leading();
    says(&mut node, 2, true);
    node.pass(300, &[2, 3]);
    writes(&mut node, put());
    assert!(appended(&node) && rejection(&mut node).is_none());
    assert_eq!(handed_to(&node), None, "its own disk has room");

    node.give(Event::Space(LOW));
    node.pass(300, &[2, 3]);
    assert_eq!(handed_to(&node), None, "two of three are low: nobody can do better");
    says(&mut node, 2, false);
    node.pass(300, &[2, 3]);
    assert!(handed_to(&node).is_some());
}

/// Deleted values stay in the history, so deletes alone free no space.
#[test]
fn the_advice_for_full_disks_includes_compaction() {
    let mut node = leading();
    says(&mut node, 2, true);
    node.give(Event::Space(LOW));

    writes(&mut node, put());
    assert!(rejection(&mut node).unwrap().contains("delete keys and compact the history"));
}

/// Delivers an event, and returns the effects that concern this node's disk.
fn disk_effects(leading: &mut Leading, event: Event<Numbers>) -> Vec<Effect<Numbers>> {
    let mut effects = leading.give(event);
    effects.retain(|effect| matches!(effect, Effect::Log(_) | Effect::Flush));
    effects
}

fn leading_with_headroom(disk_headroom_bytes: u64) -> Leading {
    let mut leading = Leading::new();
    leading.engine.config.log_margin_bytes = usize::MAX;
    leading.engine.storage = Storage::new(ME, disk_headroom_bytes, 0);
    leading
}

#[test]
fn a_low_disk_shrinks_its_log_without_a_write() {
    let mut leading = leading_with_headroom(256 << 20);
    let last = leading.write(3);
    let space =
        |free_mib: u64| Event::Space(Space { free_bytes: free_mib << 20, log_bytes: 100 << 20, ..ROOM });
    assert!(disk_effects(&mut leading, space(256)).is_empty());

    let without_room_to_flush = disk_effects(&mut leading, space(1));
    assert!(matches!(without_room_to_flush[..], [Effect::Log(LogJob::DeleteSpares)]));

    let low = disk_effects(&mut leading, space(255));
    assert!(matches!(low[..], [Effect::Flush, Effect::Log(LogJob::DeleteSpares)]));

    let flushed = disk_effects(&mut leading, Event::Flushed(last));
    assert!(matches!(&flushed[..], [Effect::Log(LogJob::Release(start))] if start.index == last));
    assert!(matches!(disk_effects(&mut leading, space(255))[..], [Effect::Log(LogJob::DeleteSpares)]));
}

#[test]
fn a_low_disk_releases_the_entries_of_an_earlier_flush() {
    let mut leading = leading_with_headroom(256 << 20);
    let last = leading.write(3);
    leading.engine.retention = Retention::new(last);

    let low = Space { free_bytes: 255 << 20, log_bytes: 100 << 20, ..ROOM };
    let effects = disk_effects(&mut leading, Event::Space(low));
    assert!(matches!(&effects[0], Effect::Log(LogJob::Release(start)) if start.index == last));
}

#[test]
fn full_store_counts_as_a_low_disk() {
    let mut node = leading();
    says(&mut node, 2, true);
    node.give(Event::Space(Space { is_store_full: true, ..ROOM }));
    writes(&mut node, put());
    assert!(rejection(&mut node).is_some());
    node.give(Event::Space(ROOM));
    writes(&mut node, put());
    assert!(rejection(&mut node).is_none());
}

/// Among equally up-to-date voters, the one with the highest ID is chosen as the next leader.
#[test]
fn leadership_is_not_transferred_to_a_low_disk() {
    let config = EngineConfig { disk_headroom_bytes: HEADROOM, ..config() };
    let mut node = Node::starting(5, config).takes_over(5);
    says(&mut node, 5, true);
    node.give(Event::Space(LOW));
    node.pass(300, &[2, 3, 4, 5]);
    assert_eq!(handed_to(&node), Some(NodeId(4)));
}

/// The write was forwarded to the previous leader, and is retried after this node is elected.
#[test]
fn unknown_outcome_survives_a_storage_full_retry() {
    let mut node = Node::starting(3, EngineConfig { quota_bytes: QUOTA, ..config() }).follows();
    writes(&mut node, put());
    node.give(Event::Disconnected(LEADER));
    node.give(Event::Space(Space { store_bytes: QUOTA, ..ROOM }));
    let node = node.takes_over(3);
    assert!(matches!(node.writes[..], [Err(WriteError::Unknown { .. })]), "{:?}", node.writes);
}

#[test]
fn full_cluster_accepts_only_writes_that_free_space() {
    let mut node = leading();
    says(&mut node, 2, true);
    says(&mut node, 3, true);
    writes(&mut node, put());
    let why = rejection(&mut node).unwrap();
    assert!(why.contains(&LEADER.to_string()) && why.contains(&OTHER.to_string()), "{why}");
    assert!(node.engine.status().storage_full.is_some());
    assert!(node.engine.status().members[1].is_low_on_disk);
    assert!(!appended(&node));

    node.says(3, PeerMessage::Forward { id: 9, command: put() });
    let told = node.sent.iter().any(|(to, message)| {
        let full = |result: &ForwardResult| matches!(result, ForwardResult::StorageFull(_));
        *to == OTHER && matches!(message, PeerMessage::ForwardReply { id: 9, result } if full(result))
    });
    assert!(told, "{:?}", node.sent);

    // This delete needs disk space: its response includes the possibly large previous value, and is stored
    // for retries.
    let id = IdempotencyKey { key: "retry".into(), fingerprint: Bytes::new() };
    let txn = Operation::Delete(Delete { key: "key".into(), want_previous: true, ..Delete::default() });
    writes(
        &mut node,
        command::encode(&Command {
            request: Some(RequestId::Key(id)),
            operation: Some(txn),
            ..Command::default()
        }),
    );
    assert!(rejection(&mut node).unwrap().contains("return the previous values") && !appended(&node));

    writes(&mut node, delete());
    assert!(appended(&node) && rejection(&mut node).is_none());

    // Writes resume automatically once a quorum has enough disk space.
    says(&mut node, 3, false);
    writes(&mut node, put());
    assert!(rejection(&mut node).is_none());
}

#[test]
fn the_quota_is_met_by_the_stores_size_and_clears_itself() {
    let mut node = leading();
    node.give(Event::Space(Space { store_bytes: QUOTA, ..ROOM }));
    writes(&mut node, put());
    assert!(rejection(&mut node).unwrap().contains("quota is 5000"));
    writes(&mut node, delete());
    assert!(appended(&node));
    node.give(Event::Space(Space { store_bytes: QUOTA - 1, ..ROOM }));
    writes(&mut node, put());
    assert!(rejection(&mut node).is_none());
}

#[test]
fn a_node_tells_all_others_when_its_disk_is_low_and_when_it_is_no_more() {
    let mut node = leading();
    let told = |node: &mut Node| {
        let low = |(to, message)| match message {
            PeerMessage::Introduce { is_low_on_disk, .. } => Some((to, is_low_on_disk)),
            _ => None,
        };
        std::mem::take(&mut node.sent).into_iter().filter_map(low).collect::<Vec<_>>()
    };
    told(&mut node);
    node.give(Event::Space(LOW));
    assert_eq!(told(&mut node), [(LEADER, true), (OTHER, true)]);
    node.give(Event::Space(Space { free_bytes: HEADROOM, ..ROOM }));
    assert_eq!(told(&mut node), [], "hardly more than it lacked");
    node.give(Event::Space(ROOM));
    assert_eq!(told(&mut node), [(LEADER, false), (OTHER, false)]);
}

#[test]
fn follower_relays_the_storage_full_reason() {
    let mut engine = connected();
    let id = forwarded_id(&write(&mut engine, true)).unwrap();
    let result = ForwardResult::StorageFull("the disks are full".into());
    engine.handle(1, Event::Message { from: LEADER, message: PeerMessage::ForwardReply { id, result } });
    let rejected = responses(engine.finish());
    assert_eq!(rejected, [WriteError::StorageFull { why: "the disks are full".into() }]);
}

/// Returns a leader with 100 revisions, whose compaction is known to free this share of the quota.
fn leading_with_history(percent: u64) -> Node {
    let period = Period { last_revision: 100, reclaimable_bytes: QUOTA * percent / 100, ..Period::default() };
    let mut node = leading();
    node.hints.feature_level = FEATURE_LEVEL;
    node.hints.history = HistorySize { revision: 100, periods: [period].into(), ..HistorySize::default() };
    node.give(Event::Applied { index: node.engine.raft().last_index(), hints: node.hints.clone() });
    node
}

#[test]
fn rejected_writes_halve_a_history_of_unknown_size_once_a_minute() {
    let mut node = leading_with_history(0);
    for (pause_ms, is_written, compacts) in [
        (0, true, false),
        (9_000, true, false),
        (9_000, false, false),
        (0, true, true),
        (50_000, true, false),
        (10_000, true, true),
    ] {
        node.now_ms += pause_ms;
        node.give(Event::Space(Space { store_bytes: QUOTA, ..ROOM }));
        if is_written {
            writes(&mut node, put());
            assert!(rejection(&mut node).is_some());
        }
        assert_eq!(appended(&node), compacts, "at {} ms", node.now_ms);
        node.all_respond(&[2]);
    }
}

#[test]
fn a_history_that_is_known_to_be_too_small_is_not_halved() {
    for (excess_bytes, compacts) in [(10, true), (100, false)] {
        let mut node = leading();
        let period =
            Period { last_revision: 100, reclaimable_bytes: 50, is_complete: true, ..Period::default() };
        node.hints.feature_level = FEATURE_LEVEL;
        node.hints.history =
            HistorySize { revision: 100, periods: [period].into(), ..HistorySize::default() };
        node.give(Event::Applied { index: node.engine.raft().last_index(), hints: node.hints.clone() });

        for _ in 0..2 {
            node.give(Event::Space(Space { store_bytes: QUOTA + excess_bytes, ..ROOM }));
            node.now_ms += 10_000;
        }
        writes(&mut node, put());
        assert_eq!(appended(&node), compacts);
    }
}

#[test]
fn the_small_disks_of_a_quorum_limit_the_store() {
    let half_full = Space { store_bytes: QUOTA / 2, ..ROOM };
    for (other_free_bytes, is_throttled) in [(HEADROOM + 200, true), (ROOM.free_bytes, false)] {
        let mut node = leading_with_history(20);
        node.give(Event::Space(half_full));
        reports(&mut node, 2, false, HEADROOM + 200);
        reports(&mut node, 3, false, other_free_bytes);
        node.give(Event::Space(half_full));

        let heavy = crate::space::Write { bytes: QUOTA / 4, ..Default::default() };
        assert_eq!(!node.engine.space_policy.admits(node.now_ms, &heavy), is_throttled);
    }
}

#[test]
fn one_low_measurement_does_not_lower_the_capacity() {
    let mut node = leading();
    for capacity_bytes in [QUOTA, 100] {
        node.give(Event::Space(Space { free_bytes: HEADROOM + 100, ..ROOM }));
        assert_eq!(node.engine.status().space.unwrap().capacity_bytes, capacity_bytes);
    }
}

#[test]
fn a_low_disk_gets_back_its_whole_headroom() {
    let mut node = leading();
    let period = |last_revision| Period { last_revision, reclaimable_bytes: 10, ..Period::default() };
    node.hints.history =
        HistorySize { revision: 90, periods: (1..=90).map(period).collect(), ..HistorySize::default() };
    node.give(Event::Applied { index: node.engine.raft().last_index(), hints: node.hints.clone() });
    says(&mut node, 2, true);
    for _ in 0..2 {
        node.give(Event::Space(Space { store_bytes: 1_000, free_bytes: HEADROOM / 2, ..ROOM }));
    }
    writes(&mut node, put());

    let planned = node.engine.space_policy.compaction(node.now_ms, &node.hints);
    assert!(matches!(planned, Some(crate::space::Compaction::ForSpace(63..75))), "{planned:?}");
}

#[test]
fn a_small_store_keeps_its_history_on_disks_that_others_have_filled() {
    for (store_bytes, compacts) in [(HEADROOM / 10, false), (HEADROOM, true)] {
        let mut node = leading_with_history(0);
        says(&mut node, 2, true);
        for _ in 0..2 {
            node.now_ms += 10_000;
            node.give(Event::Space(Space { store_bytes, ..LOW }));
            writes(&mut node, put());
        }
        assert_eq!(appended(&node), compacts);
    }
}

fn is_accepted(node: &mut Node, name: &str) -> bool {
    let put = Operation::Put(Put { key: "key".into(), value: vec![0; 50].into(), ..Put::default() });
    let caller = Some(Caller { name: name.into(), ..Caller::default() });
    writes(node, command::encode(&Command { caller, ..Command::of(put) }));
    node.writes.pop().is_none()
}

#[test]
fn only_a_heavy_writer_waits_while_space_is_reclaimed() {
    let mut node = leading_with_history(70);
    node.give(Event::Space(Space { store_bytes: QUOTA, ..ROOM }));
    assert_eq!(["a", "a", "b"].map(|name| is_accepted(&mut node, name)), [true, false, true]);
    node.now_ms += 10_000;
    assert_eq!(["a", "b"].map(|name| is_accepted(&mut node, name)), [false, true]);
    assert_eq!(node.engine.status().space.unwrap().throttled, ["a"]);
    node.give(Event::Space(ROOM));
    assert!(is_accepted(&mut node, "a"));
}
