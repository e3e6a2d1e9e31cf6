//! Write admission and leadership transfer when disks are nearly full or the store has reached its quota.

use super::membership::Node;
use super::*;
use crate::storage::Space;
use balsa_store::command::{Caller, Command, Delete, IdempotencyKey, Put, RequestId};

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
    let peer_address = format!("node-{}:3300", id - 1);
    node.says(
        id,
        PeerMessage::Introduce {
            peer_address,
            etcd_address: Default::default(),
            build: BUILD.clone(),
            is_low_on_disk,
            free_bytes: 0,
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

    // This delete needs disk space: its response includes the possibly large previous value, and is stored for retries.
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

/// A few frequently written keys can fill any disk with history, and no operator may be around to compact it.
#[test]
fn history_is_compacted_until_space_is_available() {
    let mut node = leading();
    let hints = LeaderHints { half_of_history: Some(50), ..LeaderHints::default() };
    node.hints = hints;
    node.give(Event::Applied { index: node.engine.raft().last_index(), hints });
    let full = Space { store_bytes: QUOTA, ..ROOM };
    node.give(Event::Space(full));
    let last = |node: &Node| node.engine.raft().last_index().0;
    let before = last(&node);
    node.now_ms += 9_000;
    node.give(Event::Space(full));
    assert_eq!(last(&node), before, "somebody may be about to make room");
    // The leader keeps compacting history, however little space the previous compaction freed.
    for more in 1..=3 {
        node.now_ms += 60_000;
        node.give(Event::Space(full));
        node.give(Event::Space(full));
        assert_eq!(last(&node), before + more);
        node.all_respond(&[2]);
    }
    node.give(Event::Space(ROOM));
    node.now_ms += 60_000;
    node.give(Event::Space(ROOM));
    assert_eq!(last(&node), before + 3, "there is room");
}

fn leading_with_churn(churn_percent: u64) -> Node {
    let mut node = leading();
    node.hints = LeaderHints {
        churn_bytes: QUOTA * churn_percent / 100,
        half_of_churn: Some(50),
        feature_level: FEATURE_LEVEL,
        ..node.hints
    };
    node.give(Event::Applied { index: node.engine.raft().last_index(), hints: node.hints });
    node
}

#[test]
fn overwritten_values_are_compacted_before_the_store_is_full() {
    for (used_percent, churn_percent, compacts) in
        [(79, 70, false), (81, 70, true), (81, 10, false), (92, 5, true), (99, 2, false)]
    {
        let mut node = leading_with_churn(churn_percent);
        node.give(Event::Space(Space { store_bytes: QUOTA * used_percent / 100, ..ROOM }));
        assert_eq!(appended(&node), compacts, "{used_percent}% used, {churn_percent}% churn");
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
    let mut node = leading_with_churn(70);
    node.give(Event::Space(Space { store_bytes: QUOTA, ..ROOM }));
    assert_eq!(["a", "a", "b"].map(|name| is_accepted(&mut node, name)), [true, false, true]);
    node.now_ms += 10_000;
    assert_eq!(["a", "b"].map(|name| is_accepted(&mut node, name)), [false, true]);
    node.give(Event::Space(ROOM));
    assert!(is_accepted(&mut node, "a"));
}

#[test]
fn an_unfinished_undo_loses_its_history_before_a_light_writer_must_wait() {
    let mut node = leading_with_churn(70);
    node.hints = LeaderHints { half_of_churn: None, half_of_all_churn: Some(50), ..node.hints };
    node.give(Event::Applied { index: node.engine.raft().last_index(), hints: node.hints });
    for writer in 0.. {
        node.give(Event::Space(Space { store_bytes: QUOTA, ..ROOM }));
        if node.engine.compacting.is_some() {
            return assert!(writer > 0, "nobody needed the space yet");
        }
        assert!(is_accepted(&mut node, &writer.to_string()));
    }
}
