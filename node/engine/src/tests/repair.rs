//! The behaviour of a member with a damaged store.

use super::membership::Node;
use super::*;
use crate::request::AdminRequest;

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

fn resumed(applied: Index) -> Event<Numbers> {
    Event::StoreResumed { applied, durable: Index::ZERO, time_ms: 0 }
}

/// Returns the times within `ms` at which a damaged leader rechecks its store, and whether it may rebuild the
/// store then.
fn rechecks(leading: &mut Leading, ms: u64) -> Vec<(u64, bool)> {
    let (start_ms, mut found) = (leading.now_ms, Vec::new());
    leading.give(Event::StoreDamaged { applied: leading.engine.raft().applied_index() });
    while leading.now_ms < start_ms + ms {
        for effect in leading.tick() {
            if let Effect::Recheck(replay) = effect {
                assert_eq!(replay.last(), leading.engine.raft().commit_index());
                assert_eq!(replay.after.0 + replay.entries.len() as u64, replay.last().0);
                found.push((leading.now_ms - start_ms, replay.may_rebuild));
            }
        }
    }
    leading.give(resumed(leading.engine.raft().applied_index()));
    found
}

#[test]
fn rechecks_back_off_until_the_store_has_been_intact_for_a_while() {
    let mut leading = Leading::new();
    leading.write(3);
    let lasting =
        [(500, false), (1_500, false), (3_500, false), (7_500, true), (15_500, true), (23_500, true)];
    assert_eq!(rechecks(&mut leading, 30_000), lasting);
    assert_eq!(rechecks(&mut leading, 9_000), [(8_000, true)]);
    leading.now_ms += 60_000;
    assert_eq!(rechecks(&mut leading, 1_000), [(500, false)]);
}

#[test]
fn a_log_without_its_first_entries_never_rebuilds_the_store() {
    let mut leading = Leading::new();
    leading.write(3);
    assert!(leading.flush() > Index(1));
    assert!(rechecks(&mut leading, 30_000).iter().all(|(_, may_rebuild)| !may_rebuild));
}

#[test]
fn cluster_time_stands_still_while_the_only_leader_is_damaged() {
    let mut leading = Leading::new();
    leading.write(1);
    let before_ms = leading.stamp_ms;
    rechecks(&mut leading, 30_000);
    leading.write(1);
    assert_eq!(leading.stamp_ms, before_ms, "leases that could not be renewed would expire");
}

#[test]
fn only_a_damaged_follower_lets_the_others_campaign_first() {
    for is_repaired in [false, true] {
        let mut engine = connected();
        engine.handle(0, Event::StoreDamaged { applied: Index::ZERO });
        if is_repaired {
            engine.handle(0, resumed(Index::ZERO));
        }
        engine.handle(1, Event::Disconnected(LEADER));
        let campaigns = engine.finish().iter().any(|effect| {
            matches!(
                effect,
                Effect::Send { message: PeerMessage::Raft(Message { body: Body::PreVote { .. }, .. }), .. }
            )
        });
        assert_eq!(campaigns, is_repaired);
    }
}

#[test]
fn a_damaged_leader_promotes_an_intact_learner_and_hands_over() {
    let mut node = Node::leading(1);
    node.give(Event::StoreDamaged { applied: node.engine.raft().last_index() });
    let (peer_address, client_address) = ("node-1:3300".into(), "node-1:3000".into());
    node.ask(1, AdminRequest::AddMember { id: NodeId(2), slot: None, peer_address, client_address });
    node.give(Event::Connected(NodeId(2)));
    node.pass(1_000, &[2]);
    assert!(node.engine.raft().membership().is_voter(NodeId(2)) && node.engine.raft().is_transferring());
}

#[test]
fn a_damaged_log_is_released_only_after_its_entries_are_flushed() {
    let mut leading = Leading::new();
    leading.engine.config.log_margin_bytes = usize::MAX;
    let last = leading.write(3);
    let mut give = |event| {
        let mut effects = leading.give(event);
        effects.retain(|effect| !matches!(effect, Effect::Send { .. }));
        effects
    };
    assert!(matches!(give(Event::LogDamaged)[..], [Effect::Log(LogJob::Abandon)]));
    assert!(matches!(give(Event::Tick)[..], [Effect::Flush]));
    give(Event::Flushed(last));
    assert!(matches!(&give(Event::Tick)[..], [Effect::Log(LogJob::Release(start))] if start.index == last));
    assert!(give(Event::Tick).is_empty());
}
