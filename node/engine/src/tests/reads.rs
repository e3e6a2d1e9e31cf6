//! Tests of ReadIndex reads: a response completes only its own batch of reads, and every read gets a result.

use super::membership::Node;
use super::*;
use crate::request::{ReadError, Unavailable};

type Responded = (u64, Result<(), ReadError>);

fn read(engine: &mut Engine<Numbers>, ticket: u64, deadline_ms: u64) {
    engine.handle(0, Event::Read { ticket, deadline_ms });
}

fn replies(engine: &mut Engine<Numbers>, from: NodeId, id: u64, index: Option<u64>) {
    let message = PeerMessage::ReadIndexReply { id, index: index.map(Index) };
    engine.handle(0, Event::Message { from, message });
}

/// Finishes a batch of events, and returns the ID of any ReadIndex request sent and the completed reads.
fn finish(engine: &mut Engine<Numbers>) -> (Option<u64>, Vec<Responded>) {
    let (mut asked, mut responded) = (None, Vec::new());
    for effect in engine.finish() {
        match effect {
            Effect::Send { to: LEADER, message: PeerMessage::ReadIndex { id, term: TERM } } => {
                asked = Some(id)
            }
            Effect::ReplyRead(ticket, response) => responded.push((ticket, response)),
            _ => {}
        }
    }
    (asked, responded)
}

#[test]
fn read_index_response_releases_only_its_own_batch() {
    let mut engine = connected();
    let mut ask = |ticket| {
        read(&mut engine, ticket, 100);
        finish(&mut engine).0.expect("a question")
    };
    let (first, second) = (ask(1), ask(2));
    replies(&mut engine, OTHER, second, Some(0));
    assert_eq!(finish(&mut engine), (None, vec![]), "that one was not asked");
    replies(&mut engine, LEADER, first, Some(0));
    assert_eq!(finish(&mut engine), (None, vec![(1, Ok(()))]));
    replies(&mut engine, LEADER, first, Some(0));
    assert_eq!(finish(&mut engine), (None, vec![]), "said twice");
    replies(&mut engine, LEADER, second, Some(0));
    assert_eq!(finish(&mut engine), (None, vec![(2, Ok(()))]));
}

#[test]
fn a_read_follows_a_new_leader_at_once() {
    let mut engine = connected();
    engine.handle(0, Event::Connected(OTHER));
    read(&mut engine, 1, 100);
    finish(&mut engine).0.expect("a request to the first leader");

    let body = balsa_raft::Body::Heartbeat { commit: Index(0), context: 0 };
    let heartbeat = balsa_raft::Message { from: OTHER, to: config().id, term: TERM.next(), body };
    engine.handle(0, Event::Message { from: OTHER, message: PeerMessage::Raft(heartbeat) });
    engine.finish(); // notices the new leader, which the next batch of events asks
    for effect in engine.finish() {
        if let Effect::Send { to: OTHER, message: PeerMessage::ReadIndex { id, .. } } = effect {
            replies(&mut engine, OTHER, id, Some(0));
        }
    }
    assert_eq!(finish(&mut engine).1, [(1, Ok(()))]);
}

#[test]
fn pending_reads_are_limited_and_capacity_is_always_returned() {
    let mut engine = connected();
    let bound = config().max_reads as u64;
    let overloaded = Err(ReadError::Unavailable(Unavailable::Overloaded(Limit::PendingReads)));
    type End = fn(&mut Engine<Numbers>, u64);
    let ends: [End; 4] = [
        |engine, id| replies(engine, LEADER, id, Some(0)),
        |engine, id| {
            replies(engine, LEADER, id, Some(5));
            engine.handle(1, Event::Applied { index: Index(5), hints: LeaderHints::default() });
        },
        |engine, _| engine.handle(100, Event::Tick),
        |engine, id| {
            replies(engine, LEADER, id, Some(9));
            engine.handle(1_000, Event::Tick);
        },
    ];
    for (at, end) in ends.into_iter().enumerate() {
        (0..=bound).for_each(|ticket| read(&mut engine, ticket, 100 + 900 * (at as u64 / 3)));
        let (asked, responded) = finish(&mut engine);
        assert_eq!(responded, [(bound, overloaded.clone())], "so many fit, and no more: {at}");
        end(&mut engine, asked.expect("a question"));
        assert_eq!(finish(&mut engine).1.len() as u64, bound, "{at}");
    }
}

#[test]
fn lost_or_rejected_read_index_request_is_retried() {
    let mut engine = connected();
    // An append tells the follower how far to catch up, so that it sends no ReadIndex request of its own.
    says(
        &mut engine,
        0,
        Body::Append { prev_index: Index(1), prev_term: TERM, entries: vec![], commit: Index(0) },
    );
    read(&mut engine, 1, 10_000);
    let lost = finish(&mut engine).0.expect("a question");
    engine.handle(config().read_retry_ms - 1, Event::Tick);
    assert_eq!(finish(&mut engine).0, None, "there is time");
    engine.handle(config().read_retry_ms, Event::Tick);
    assert_eq!(finish(&mut engine).0, Some(lost));
    read(&mut engine, 2, 10_000);
    let not_taken = finish(&mut engine).0.expect("another question");
    replies(&mut engine, LEADER, lost, Some(0));
    assert_eq!(finish(&mut engine), (None, vec![(1, Ok(()))]), "a slow response counts");
    replies(&mut engine, LEADER, not_taken, None);
    assert_eq!(finish(&mut engine), (None, vec![]), "a retry waits for the next tick");
    engine.handle(100, Event::Tick);
    assert!(finish(&mut engine).0.is_some_and(|id| id != lost && id != not_taken));
    engine.handle(100, Event::Disconnected(LEADER));
    assert_eq!(finish(&mut engine), (None, vec![]));
    engine.handle(100, Event::Connected(LEADER));
    let body = Body::Heartbeat { commit: Index(0), context: 0 };
    let message = PeerMessage::Raft(Message { from: LEADER, to: ME, term: TERM, body });
    engine.handle(100, Event::Message { from: LEADER, message });
    let again = finish(&mut engine).0.expect("a question over the next connection");
    replies(&mut engine, LEADER, again, Some(0));
    assert_eq!(finish(&mut engine).1, [(2, Ok(()))]);
}

/// A follower's ReadIndex request acknowledges the leader's term, so with three voters, that follower and the
/// leader already form a quorum.
#[test]
fn a_leader_of_three_responds_to_a_follower_without_asking_others() {
    let mut node = Node::leading(3);
    let (term, index) = (node.engine.raft().term(), node.engine.raft().commit_index());
    node.sent.clear();
    node.says(3, PeerMessage::ReadIndex { id: 77, term });
    assert_eq!(node.sent, [(OTHER, PeerMessage::ReadIndexReply { id: 77, index: Some(index) })]);
}

#[test]
fn deposed_leader_retries_its_reads_and_rejects_those_of_followers() {
    let mut node = Node::leading(3);
    node.give(Event::Read { ticket: 1, deadline_ms: 10_000 });
    node.says(3, PeerMessage::ReadIndex { id: 77, term: Term(0) });
    node.sent.clear();
    let next = node.engine.raft().term().next();
    node.hears_in(next, 2, Body::Heartbeat { commit: Index(1), context: 0 });
    node.give(Event::Tick);
    let to_other = PeerMessage::ReadIndexReply { id: 77, index: None };
    assert!(node.sent.contains(&(OTHER, to_other)), "{:?}", node.sent);
    let asks = |(to, message): &(NodeId, PeerMessage)| {
        *to == LEADER && matches!(message, PeerMessage::ReadIndex { .. })
    };
    assert!(node.sent.iter().any(asks), "{:?}", node.sent);
    // A node that is not the leader rejects a ReadIndex request immediately.
    node.says(3, PeerMessage::ReadIndex { id: 78, term: Term(0) });
    assert!(node.sent.contains(&(OTHER, PeerMessage::ReadIndexReply { id: 78, index: None })));
}

#[test]
fn installed_snapshot_releases_reads_and_updates_hints() {
    let mut engine = connected();
    read(&mut engine, 1, 10_000);
    let id = finish(&mut engine).0.expect("a question");
    replies(&mut engine, LEADER, id, Some(9));
    assert_eq!(finish(&mut engine).1, []);
    let meta = SnapshotMeta { index: Index(9), term: TERM, membership: Arc::new(membership()) };
    let hints = LeaderHints { feature_level: 2, due_ms: Some(7), ..LeaderHints::default() };
    engine.handle(1, Event::SnapshotInstalled { meta, time_ms: 1, hints });
    assert_eq!(finish(&mut engine).1, [(1, Ok(()))]);
    assert_eq!((engine.level(), engine.hints.due_ms), (2, Some(7)));
}

/// A quorum's confirmation of leadership bounds the staleness of local reads only once the store has applied
/// the confirmed index.
#[test]
fn leader_with_a_lagging_store_is_not_fresh() {
    let mut node = Node::leading(3);
    // Performs all actions (effects) that the engine has requested, except applying log entries to the store.
    let carry = |node: &mut Node, now_ms, event| {
        node.engine.handle(now_ms, event);
        let mut context = 0;
        loop {
            let effects = node.engine.finish();
            if effects.is_empty() {
                return context;
            }
            for effect in effects {
                match effect {
                    Effect::Log(LogJob::Persist { token, .. }) => {
                        node.engine.handle(now_ms, Event::Persisted(token));
                    }
                    Effect::Send { message: PeerMessage::Raft(message), .. } => {
                        if let Body::Heartbeat { context: asked, .. } = message.body {
                            context = context.max(asked);
                        }
                    }
                    _ => {}
                }
            }
        }
    };
    let says = |node: &Node, body| {
        let message = Message { from: LEADER, to: ME, term: node.engine.raft().term(), body };
        Event::Message { from: LEADER, message: PeerMessage::Raft(message) }
    };
    let command = Bytes::from_static(&[0; 9]);
    let write = Event::Write { ticket: 1, command, repeatable: false, deadline_ms: 10_000 };
    carry(&mut node, 1, write);
    let written = node.engine.raft().last_index();
    let accepted = says(&node, Body::AppendAccepted { match_index: written });
    carry(&mut node, 1, accepted);
    assert_eq!(node.engine.raft().commit_index(), written);
    let fresh_ms = node.engine.fresh_ms();
    // A heartbeat is due at every second tick.
    let heartbeat =
        |node: &mut Node, now_ms| carry(node, now_ms, Event::Tick).max(carry(node, now_ms, Event::Tick));
    let context = heartbeat(&mut node, 50);
    let confirmed = says(&node, Body::HeartbeatReply { context });
    carry(&mut node, 50, confirmed);
    assert_eq!(node.engine.fresh_ms(), fresh_ms, "what is committed is not applied");
    carry(&mut node, 51, Event::Applied { index: written, hints: LeaderHints::default() });
    let context = heartbeat(&mut node, 60);
    let confirmed = says(&node, Body::HeartbeatReply { context });
    carry(&mut node, 60, confirmed);
    assert_eq!(node.engine.fresh_ms(), 60);
}

#[test]
fn an_idle_leader_confirms_its_leadership_with_its_periodic_heartbeats() {
    let mut node = Node::leading(3);
    let mut heartbeats = 0;
    for now_ms in 1..=10 {
        node.sent.clear();
        node.now_ms = now_ms;
        node.give(Event::Tick);
        for (to, message) in node.sent.clone() {
            if let (LEADER, PeerMessage::Raft(Message { body: Body::Heartbeat { context, .. }, .. })) =
                (to, message)
            {
                heartbeats += 1;
                node.hears(2, Body::HeartbeatReply { context });
                assert_eq!(node.engine.fresh_ms(), now_ms);
            }
        }
    }
    assert_eq!(heartbeats, 5, "one for every two ticks");
}

#[test]
fn reelected_leader_becomes_fresh_again() {
    let mut node = Node::leading(3);
    // These ticks make the leader start confirming its leadership with a quorum. A new leader interrupts that
    // check.
    node.give(Event::Tick);
    node.give(Event::Tick);
    let next = node.engine.raft().term().next();
    node.hears_in(next, 2, Body::Heartbeat { commit: Index(1), context: 0 });
    node.hears(2, Body::TimeoutNow { last_index: node.engine.raft().last_index() });
    node.hears(2, Body::VoteReply { granted: true });
    node.all_respond(&[2]);
    node.sent.clear();
    node.now_ms = 500;
    node.give(Event::Tick);
    node.give(Event::Tick);
    let asked = node.sent.iter().filter_map(|(_, message)| match message {
        PeerMessage::Raft(Message { body: Body::Heartbeat { context, .. }, .. }) => Some(*context),
        _ => None,
    });
    let context = asked.max().expect("a question");
    node.hears(2, Body::HeartbeatReply { context });
    assert_eq!(node.engine.fresh_ms(), 500);
}
