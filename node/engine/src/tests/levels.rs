//! Feature levels: when the leader raises the cluster's level, and how it handles writes that need a higher
//! one.

use super::membership::{Node, add, remove};
use super::*;
use crate::message::Build;
use crate::request::AdminRequest;

pub(super) fn introduces(node: &mut Node, id: u64, feature_level: u32) {
    let build = Build { feature_level, ..BUILD.clone() };
    node.says(
        id,
        PeerMessage::Introduce {
            peer_address: format!("node-{}:3300", id - 1),
            etcd_address: Default::default(),
            build,
            is_low_on_disk: false,
            free_bytes: 0,
            state: None,
            report: SelfReport::default(),
        },
    );
}

/// Submits an administrator's request for feature level 2.
fn requests(node: &mut Node) {
    submits(node, command::encode_level_request(2));
}

fn submits(node: &mut Node, command: Bytes) {
    let deadline_ms = node.now_ms + 1_000;
    node.give(Event::Write { ticket: 7, command, repeatable: true, deadline_ms });
}

fn put_at(level: u32) -> Bytes {
    command::encode_at(level, &command::Command::of(Operation::Put(command::Put::default())))
}

fn with_floor() -> EngineConfig {
    EngineConfig { oldest_level: 2, ..config() }
}

/// Returns the operations in the log.
fn operations(node: &Node) -> Vec<Operation> {
    let entries = node.engine.raft().entries_from(node.engine.raft().first_index(), usize::MAX);
    entries.iter().filter_map(|entry| command::decode(&entry.data).ok()?.1.operation).collect()
}

fn level(node: &Node) -> u32 {
    node.engine.status().feature_level
}

/// Returns the details of a feature level rejection: the needed level, the current level and the blocking
/// members.
fn rejection(node: &Node) -> (u32, u32, &str) {
    match &node.writes[..] {
        [Err(WriteError::FeatureLevel { needed, level, held_by })] => (*needed, *level, held_by),
        other => panic!("{other:?}"),
    }
}

fn appended(node: &Node) -> bool {
    node.engine.raft().last_index() > node.engine.raft().commit_index()
}

#[test]
fn the_level_is_raised_on_request_once_all_members_reach_it() {
    let mut node = Node::leading(3);
    introduces(&mut node, 2, 2);
    node.pass(300, &[2, 3]);
    requests(&mut node);
    assert_eq!((level(&node), node.writes.len()), (1, 0), "3 has not said");
    introduces(&mut node, 3, 2);
    node.pass(300, &[2, 3]);
    assert_eq!(level(&node), 2);
    assert!(node.writes.is_empty(), "{:?}", node.writes);
    assert!(!appended(&node));
    node.pass(2_000, &[2, 3]);
    assert!(node.writes.is_empty(), "it is committed, and so not refused: {:?}", node.writes);
}

#[test]
fn no_write_raises_the_level_beyond_the_floor() {
    let mut node = Node::leading(3);
    (2..=3).for_each(|id| introduces(&mut node, id, 2));
    submits(&mut node, put_at(2));
    node.says(3, PeerMessage::Forward { id: 9, command: put_at(2) });
    node.pass(300, &[2, 3]);
    assert_eq!(rejection(&node), (2, 1, "an administrator must run `balsa feature-level 2`"));
    assert_eq!(level(&node), 1);
}

#[test]
fn a_leader_raises_the_level_to_the_floor_without_an_absent_member_and_before_any_other_command() {
    let mut node = Node::starting(3, with_floor());
    node.hints.due_ms = Some(0);
    node.unapplied = Some(Vec::new());
    let mut node = node.takes_over(3);
    node.give(Event::Disconnected(OTHER));

    // A member of the previous release forwards its writes with their own, lower levels.
    submits(&mut node, put_at(2));
    node.says(2, PeerMessage::Forward { id: 9, command: put_at(1) });
    assert!(
        node.sent.contains(&(LEADER, PeerMessage::ForwardReply { id: 9, result: ForwardResult::Rejected }))
    );

    for _ in 0..3 {
        for (index, hints) in node.unapplied.replace(Vec::new()).unwrap() {
            node.give(Event::Applied { index, hints });
        }
        node.pass(100, &[2]);
    }
    let operations = operations(&node);
    assert!(matches!(&operations[0], Operation::SetFeatureLevel(set) if set.level == 2), "{operations:?}");
    assert!(operations.iter().any(|it| matches!(it, Operation::Put(_))), "{operations:?}");
    assert!(operations.iter().any(|it| matches!(it, Operation::Expire(_))), "{operations:?}");
}

#[test]
fn a_follower_below_the_floor_asks_for_it_and_sends_no_write() {
    let mut node = Node::starting(3, with_floor()).follows();
    let (prev_index, prev_term) = (node.engine.raft().last_index(), node.engine.raft().last_entry().term);
    node.hears(2, Body::Append { prev_index, prev_term, entries: Vec::new(), commit: prev_index });
    submits(&mut node, put_at(2));
    for _ in 0..10 {
        node.now_ms += 100;
        node.hears(2, Body::Heartbeat { commit: prev_index, context: 0 });
        node.give(Event::Tick);
    }

    let forwarded = Vec::from_iter(node.sent.iter().filter_map(|(_, message)| match message {
        PeerMessage::Forward { command, .. } => Some(command),
        _ => None,
    }));
    assert!(!forwarded.is_empty() && forwarded.iter().all(|it| **it == command::encode_level_request(2)));
    assert_eq!(node.writes, [Err(Unavailable::NoLeader.into())]);
}

#[test]
fn a_follower_that_stays_below_the_floor_asks_for_the_leadership_if_it_can_win_and_no_peer_is_outdated() {
    for (members, other_level, seconds, expected) in [
        (3, None, 2, 0),
        (3, None, 5, 1),
        (3, Some(2), 5, 1),
        (3, Some(1), 5, 0),
        (5, None, 5, 0),
        (5, Some(2), 5, 1),
    ] {
        let mut node = Node::starting(members, with_floor()).follows();
        if let Some(level) = other_level {
            node.give(Event::Connected(NodeId(3)));
            introduces(&mut node, 3, level);
        }
        let (prev_index, prev_term) = (node.engine.raft().last_index(), node.engine.raft().last_entry().term);
        for _ in 0..seconds * 10 {
            node.now_ms += 100;
            node.hears(2, Body::Append { prev_index, prev_term, entries: Vec::new(), commit: prev_index });
            node.give(Event::Tick);
        }

        let request = AdminRequest::TransferLeadership { to: Some(ME) };
        let transfer = (LEADER, PeerMessage::Admin { id: 0, request });
        assert_eq!(node.sent.iter().filter(|sent| **sent == transfer).count(), expected, "{other_level:?}");
    }
}

#[test]
fn an_outdated_peer_gets_only_introductions_and_is_not_heard_until_it_is_upgraded() {
    let mut node = Node::starting(3, with_floor());
    (2..=3).for_each(|id| introduces(&mut node, id, 1));
    let heartbeat = || Body::Heartbeat { commit: Index(0), context: 0 };
    node.sent.clear();

    node.give(Event::Connected(LEADER));
    node.hears_in(Term(5), 2, heartbeat());
    node.pass(5_000, &[]);
    assert_eq!((node.engine.raft().leader(), node.engine.raft().term()), (None, TERM));
    let is_introduction =
        |(_, message): &(NodeId, PeerMessage)| matches!(message, PeerMessage::Introduce { .. });
    assert!(!node.sent.is_empty() && node.sent.iter().all(is_introduction), "{:?}", node.sent);
    assert_eq!(node.engine.status().members[1].feature_level, Some(1));

    introduces(&mut node, 2, 2);
    node.hears_in(Term(5), 2, heartbeat());
    assert_eq!(node.engine.raft().leader(), Some(LEADER));
}

#[test]
fn without_a_request_the_level_stays_so_that_the_previous_release_can_come_back() {
    let mut node = Node::leading(3);
    introduces(&mut node, 2, 2);
    introduces(&mut node, 3, 2);
    node.pass(2_000, &[2, 3]);
    assert_eq!(level(&node), 1);
}

#[test]
fn leader_applies_earlier_terms_before_raising_the_level() {
    let mut node = Node::start(3);
    node.unapplied = Some(Vec::new());
    let mut node = node.takes_over(3);
    introduces(&mut node, 2, 2);
    introduces(&mut node, 3, 2);
    let last = node.engine.raft().last_index();
    requests(&mut node);
    node.pass(300, &[2, 3]);
    assert_eq!(node.engine.raft().last_index(), last);
    for (index, hints) in node.unapplied.take().unwrap() {
        node.give(Event::Applied { index, hints });
    }
    node.pass(300, &[2, 3]);
    assert_eq!(level(&node), 2);
}

#[test]
fn member_that_blocks_the_level_is_named_until_it_is_upgraded() {
    let mut node = Node::leading(3);
    introduces(&mut node, 2, 2);
    introduces(&mut node, 3, 1);
    node.pass(300, &[2, 3]);
    requests(&mut node);
    let (needed, reached, held_by) = rejection(&node);
    assert_eq!((needed, reached), (2, 1));
    assert!(held_by.contains("in slot 2 supports only level 1;") && !held_by.contains("slot 1"), "{held_by}");
    assert!(held_by.ends_with("remove its setting feature_level"), "{held_by}");
    node.give(Event::Disconnected(OTHER));
    node.give(Event::Connected(OTHER));
    introduces(&mut node, 3, 2);
    requests(&mut node);
    node.pass(300, &[2, 3]);
    assert_eq!(level(&node), 2);
}

#[test]
fn silent_member_blocks_the_level_and_is_named_at_the_deadline() {
    let mut node = Node::leading(3);
    introduces(&mut node, 2, 2);
    node.pass(300, &[2]);
    requests(&mut node);
    node.pass(1_200, &[2]);
    let (_, _, held_by) = rejection(&node);
    assert!(
        held_by.ends_with("in slot 2 has not been heard from yet") && !held_by.contains("slot 1"),
        "{held_by}"
    );
}

#[test]
fn disconnected_member_blocks_the_level() {
    let mut node = Node::leading(3);
    introduces(&mut node, 2, 2);
    introduces(&mut node, 3, 2);
    node.give(Event::Disconnected(OTHER)); // the disconnected member may return with an older build
    requests(&mut node);
    node.pass(300, &[2]);
    assert_eq!(level(&node), 1);
}

/// A reconnected member may have restarted with an older build, or may be the same process, which does not
/// report its build again.
#[test]
fn reconnected_member_counts_only_after_its_first_message() {
    for (runs_now, expected) in [(Some(1), 1), (None, 2)] {
        let mut node = Node::leading(3);
        introduces(&mut node, 2, 1);
        introduces(&mut node, 3, 2);
        node.give(Event::Disconnected(OTHER));
        node.give(Event::Connected(OTHER));
        introduces(&mut node, 2, 2);
        requests(&mut node);
        node.pass(300, &[2]);
        assert_eq!(level(&node), 1, "3 was not heard since");
        runs_now.into_iter().for_each(|level| introduces(&mut node, 3, level));
        node.pass(300, &[2, 3]);
        assert_eq!(level(&node), expected, "{runs_now:?}");
    }
}

#[test]
fn member_with_an_uncommitted_removal_blocks_the_level() {
    let mut node = Node::leading(3);
    introduces(&mut node, 2, 2);
    introduces(&mut node, 3, 1);
    node.ask(1, remove(3));
    let last = node.engine.raft().last_index();
    node.give(Event::Tick);
    assert_eq!(node.engine.raft().last_index(), last, "the removal is not committed");
    node.all_respond(&[2]);
    requests(&mut node);
    node.pass(300, &[2]);
    assert_eq!(level(&node), 2);
}

#[test]
fn learner_can_block_the_level() {
    let mut node = Node::leading(1);
    assert_eq!(level(&node), 1);
    node.ask(1, add(4, 3));
    requests(&mut node);
    node.pass(300, &[]);
    assert_eq!(level(&node), 1, "the learner was not heard");
    node.give(Event::Connected(NodeId(4)));
    introduces(&mut node, 4, 2);
    node.pass(300, &[4]);
    assert_eq!(level(&node), 2);
}

#[test]
fn configured_feature_level_blocks_the_raise() {
    let held = EngineConfig { feature_level: 1, ..config() };
    let mut node = Node::starting(1, held).takes_over(1);
    node.pass(300, &[]);
    requests(&mut node);
    assert_eq!(level(&node), 1);
    assert!(rejection(&node).2.contains("in slot 0 supports only level 1;"));
    node.give(Event::Connected(OTHER));
    let told = node.sent.iter().any(
        |(_, message)| matches!(message, PeerMessage::Introduce { build, .. } if build.feature_level == 1),
    );
    assert!(told, "{:?}", node.sent);
}

#[test]
fn a_follower_tells_the_leader_of_the_level_that_it_needs_and_tries_again_once_that_is_raised() {
    let mut node = Node::following(3);
    let forwarded = |node: &Node| {
        let is_forward = |(to, message): &&(NodeId, PeerMessage)| {
            *to == LEADER && matches!(message, PeerMessage::Forward { .. })
        };
        node.sent.iter().filter(is_forward).count()
    };
    requests(&mut node);
    requests(&mut node);
    assert_eq!(forwarded(&node), 1, "one is enough to ask");
    let id = node.sent.iter().find_map(|(_, message)| match message {
        PeerMessage::Forward { id, .. } => Some(*id),
        _ => None,
    });
    node.says(LEADER.0, PeerMessage::ForwardReply { id: id.unwrap(), result: ForwardResult::Rejected });
    assert_eq!(forwarded(&node), 1);
    node.hints = LeaderHints { feature_level: 2, ..LeaderHints::default() };
    node.give(Event::Applied { index: Index(1), hints: node.hints.clone() });
    node.give(Event::Tick);
    assert_eq!(forwarded(&node), 3);

    let mut leader = Node::leading(3);
    introduces(&mut leader, 2, 2);
    introduces(&mut leader, 3, 2);
    let command = command::encode_level_request(2);
    leader.says(3, PeerMessage::Forward { id: 9, command });
    let rejected = PeerMessage::ForwardReply { id: 9, result: ForwardResult::Rejected };
    assert!(leader.sent.contains(&(OTHER, rejected)));
    leader.pass(300, &[2, 3]);
    assert_eq!(level(&leader), 2);
}

#[test]
fn a_new_cluster_starts_at_the_highest_common_level_and_stays_there() {
    let mut node = Node::leading(3);
    node.engine.start_at_highest_level();
    for (id, supported, expected) in [(2, FEATURE_LEVEL, 1), (3, 3, 3), (3, FEATURE_LEVEL, 3)] {
        introduces(&mut node, id, supported);
        node.pass(300, &[2, 3]);
        assert_eq!(level(&node), expected);
    }
}
