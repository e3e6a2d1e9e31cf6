//! The behaviour of a member with a damaged store.

use super::membership::Node;
use super::*;

#[test]
fn a_damaged_leader_hands_over_and_proposes_nothing() {
    let mut node = Node::leading(3);
    let last = node.engine.raft().last_index();
    node.give(Event::StoreDamaged { applied: last });
    write(&mut node.engine, true);
    let hands_over = |message: &PeerMessage| {
        matches!(message, PeerMessage::Raft(Message { body: Body::TimeoutNow { .. }, .. }))
    };
    assert!(node.sent.iter().any(|(_, message)| hands_over(message)));
    assert_eq!(node.engine.raft().last_index(), last);
}

#[test]
fn a_damaged_follower_forwards_writes_but_serves_no_reads_until_it_has_a_snapshot() {
    let mut engine = connected();
    let rejects_reads = |engine: &mut Engine<Numbers>| {
        engine.handle(0, Event::Read { ticket: 1, deadline_ms: 100 });
        engine.finish().iter().any(|effect| matches!(effect, Effect::ReplyRead(_, Err(_))))
    };
    engine.handle(0, Event::StoreDamaged { applied: Index(1) });
    assert!(rejects_reads(&mut engine) && engine.status().members[0].is_damaged);
    assert!(forwarded_id(&write(&mut engine, true)).is_some());
    let meta = SnapshotMeta { index: Index(9), term: TERM, membership: Arc::new(membership()) };
    engine.handle(0, Event::SnapshotInstalled { meta, time_ms: 0, hints: LeaderHints::default() });
    assert!(!rejects_reads(&mut engine) && !engine.status().members[0].is_damaged);
}
