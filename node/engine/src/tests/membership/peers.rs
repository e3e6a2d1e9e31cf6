//! The connections and the reports that follow from the membership.

use super::*;
use crate::status::EtcdAddress;

fn blank() -> Engine<Numbers> {
    let raft = Raft::new(Config::with_defaults(ME, 1), Restored::blank()).unwrap();
    Engine::new(config(), raft, clock(), LeaderHints::default(), None)
}

fn introduces(node: &mut Node, id: u64, peer_address: &str, etcd_address: EtcdAddress) {
    let message = PeerMessage::Introduce {
        peer_address: peer_address.to_owned(),
        etcd_address,
        build: BUILD.clone(),
        is_low_on_disk: false,
        free_bytes: 0,
        state: None,
        report: SelfReport::default(),
    };
    node.says(id, message);
}

#[test]
fn a_removed_follower_keeps_its_connections_for_a_while_and_does_not_reject_itself() {
    let mut directory = Directory::from_context(&of_voters(3).context).unwrap();
    directory.remove(ME);
    let without = Membership { context: directory.to_context(), ..Membership::of_voters([LEADER, OTHER]) };
    let entries = vec![Entry { index: Index(2), term: TERM, ..Raft::bootstrap_entry(&without) }];

    let mut node = Node::following(3);
    node.now_ms = 500;
    node.hears(2, Body::Append { prev_index: Index(1), prev_term: TERM, entries, commit: Index(2) });
    assert_eq!((&node.removed[..], &node.rejected[..]), (&[false][..], &[][..]));

    for (now_ms, peers) in [(2_499, 2), (2_500, 0)] {
        node.now_ms = now_ms;
        node.give(Event::Tick);
        assert_eq!(node.peers().len(), peers, "at {now_ms} ms");
    }
}

#[test]
fn a_learner_that_has_not_seen_its_own_addition_is_not_removed() {
    let mut directory = Directory::default();
    (2..=3).for_each(|id| directory.put(member(id, false)));
    let earlier = Membership { context: directory.to_context(), ..Membership::of_voters([LEADER, OTHER]) };
    let entries = vec![Raft::bootstrap_entry(&earlier)];

    let mut node = Node { engine: blank(), ..Node::start(3) };
    node.hears_in(
        TERM,
        2,
        Body::Append { prev_index: Index(0), prev_term: Term(0), entries, commit: Index(1) },
    );
    assert_eq!(node.engine.raft().commit_index(), Index(1));
    assert!(node.removed.is_empty());
}

#[test]
fn the_last_member_disconnects_from_the_one_that_it_has_removed() {
    let mut node = Node::leading(2);
    node.ask(1, remove(2));
    node.pass(2_100, &[2]);
    assert_eq!((node.voters(), node.peers()), ([1].into(), vec![]));
}

#[test]
fn a_node_without_a_membership_keeps_its_initial_peers_until_it_knows_a_leader() {
    let mut engine = blank();
    assert!(!engine.finish().iter().any(|effect| matches!(effect, Effect::SetPeers(_))));

    let mut node = Node { engine, peers: Vec::new(), ..Node::start(3) };
    node.hears_in(TERM, 2, Body::Heartbeat { commit: Index(0), context: 0 });
    introduces(&mut node, 2, "leader:3300", EtcdAddress::Unknown);
    assert_eq!(node.peers, [(LEADER, "leader:3300".to_owned())]);
}

#[test]
fn an_introduction_without_an_address_changes_no_peer() {
    let mut node = Node::following(3);
    let before = node.peers.clone();
    introduces(&mut node, 2, "", EtcdAddress::Unknown);
    assert_eq!(node.peers, before);
}

#[test]
fn a_new_etcd_address_is_published() {
    let mut node = Node::following(3);
    introduces(&mut node, 2, "node-1:3300", EtcdAddress::Unknown);
    node.engine.take_status();

    let address = EtcdAddress::At("node-1:2379".to_owned());
    node.engine.note_etcd_address(LEADER, address.clone());
    assert_eq!(node.engine.take_status().unwrap().members[1].etcd_address, address);
}

#[test]
fn the_leader_answers_a_forwarded_request() {
    let mut node = Node::leading(3);
    node.says(2, PeerMessage::Admin { id: 8, request: remove(3) });
    node.all_respond(&[2]);

    let is_done = |(to, message): &(NodeId, PeerMessage)| {
        *to == LEADER && matches!(message, PeerMessage::AdminReply { id: 8, result: AdminResult::Done(_) })
    };
    assert!(node.sent.iter().any(is_done));
}

#[test]
fn a_snapshot_that_opens_after_its_receiver_was_removed_or_its_sender_deposed_is_dropped() {
    for is_removed in [true, false] {
        let mut node = Node::leading(3);
        let index = node.engine.raft().last_index();
        node.engine.begin_snapshot(OTHER);
        if is_removed {
            node.ask(1, remove(3));
        } else {
            node.hears_in(Term(9), 2, Body::Heartbeat { commit: Index(0), context: 0 });
        }

        node.engine.handle(0, Event::SnapshotBegun { to: OTHER, index });
        let effects = node.engine.finish();
        assert!(matches!(effects[..], [Effect::DropSnapshot { to: OTHER }]), "{effects:?}");
    }
}

#[test]
fn a_change_of_the_membership_keeps_the_snapshots_of_the_other_members() {
    let mut node = Node::leading(5);
    node.engine.begin_snapshot(OTHER);
    node.ask(1, remove(5));
    assert!(node.engine.snapshots_out.is_sending(OTHER));
}

#[test]
fn a_snapshot_is_tracked_until_it_has_arrived_and_its_receiver_has_caught_up() {
    let mut node = Node::leading(3);
    let index = node.engine.raft().last_index();
    node.engine.begin_snapshot(OTHER);
    node.pass(300, &[2, 3]);
    assert!(node.engine.snapshots_out.contains(OTHER), "it is on its way");

    for id in 0..300 {
        node.says(2, PeerMessage::Forward { id, command: Bytes::from_static(&[0; 9]) });
    }
    node.pass(2_000, &[2]);
    node.give(Event::SnapshotSent { to: OTHER, index: Some(index) });
    node.hears(3, Body::SnapshotInstalled { match_index: index });
    node.pass(100, &[2]);
    assert!(node.engine.snapshots_out.contains(OTHER), "its receiver lags");

    node.pass(3_000, &[2, 3]);
    assert!(node.engine.snapshots_out.is_empty());
}
