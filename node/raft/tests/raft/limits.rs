//! Tests of validation and limits: invalid settings, inconsistent persisted state, and the behaviour of full
//! queues.

use crate::harness::{Cluster, Event, FollowerRead};
use balsa_raft::{
    Body, Change, Config, ConfigError, Entry, EntryKind, HardState, Index, Membership, MembershipError,
    Message, NodeId, ProposeError, Raft, ReadError, ReadId, RestoreError, Restored, Role, SnapshotMeta, Term,
    TransferError,
};
use bytes::Bytes;
use std::sync::Arc;

fn config() -> Config {
    Config::with_defaults(NodeId(1), 1)
}

fn three() -> Membership {
    Membership::of_voters((1..=3).map(NodeId))
}

fn command(index: u64, term: u64) -> Entry {
    Entry { index: Index(index), term: Term(term), kind: EntryKind::Command, data: Bytes::from_static(b"x") }
}

/// Returns a three-node cluster led by node 1, with all entries committed.
fn led_by_one(config: Config) -> Cluster {
    led_by_one_of(config, &three())
}

fn led_by_one_of(config: Config, membership: &Membership) -> Cluster {
    let mut cluster = Cluster::bootstrapped(config, membership);
    while cluster.leader().is_none() {
        cluster.input(NodeId(1), |raft| raft.tick());
        cluster.settle();
    }
    cluster.events.clear();
    cluster
}

#[test]
fn the_error_names_the_invalid_setting() {
    let cases: [(Config, &str); 10] = [
        (Config { id: NodeId(0), ..config() }, "id is 0"),
        (Config { heartbeat_ticks: 0, ..config() }, "heartbeat_ticks is 0"),
        (Config { max_append_bytes: 0, ..config() }, "max_append_bytes is 0"),
        (Config { max_inflight_appends: 0, ..config() }, "max_inflight_appends is 0"),
        (Config { max_inflight_bytes: 0, ..config() }, "max_inflight_bytes is 0"),
        (Config { max_uncommitted_bytes: 0, ..config() }, "max_uncommitted_bytes is 0"),
        (Config { max_apply_bytes: 0, ..config() }, "max_apply_bytes is 0"),
        (Config { max_pending_reads: 0, ..config() }, "max_pending_reads is 0"),
        (
            Config { election_ticks: 4, heartbeat_ticks: 2, ..config() },
            "heartbeat_ticks is 2 and election_ticks 4",
        ),
        (Config { election_stretch_max: 0, ..config() }, "election_stretch_max is 0"),
    ];
    for (config, message) in cases {
        let error: ConfigError = config.validate().expect_err(message);
        assert!(error.to_string().starts_with(message), "{error}");
        assert!(matches!(Raft::new(config, Restored::blank()), Err(RestoreError::Config(_))));
    }
    assert_eq!(config().validate(), Ok(()));
}

#[test]
fn inconsistent_persisted_state_is_rejected() {
    let term = |term| HardState { term: Term(term), vote: None };
    let snapshot =
        |index, term| SnapshotMeta { index: Index(index), term: Term(term), membership: Arc::new(three()) };
    let new = |restored| Raft::new(config(), restored).map(|_| ());
    let blank = Restored::blank;

    assert_eq!(new(blank()), Ok(()));
    let gap = Restored { hard_state: term(1), entries: vec![command(1, 1), command(3, 1)], ..blank() };
    assert_eq!(new(gap), Err(RestoreError::NotContiguous { expected: Index(2), found: Index(3) }));
    let falling = Restored { hard_state: term(3), entries: vec![command(1, 3), command(2, 2)], ..blank() };
    assert!(matches!(new(falling), Err(RestoreError::TermOutOfOrder { index: Index(2), .. })));
    let unheard = Restored { hard_state: term(1), entries: vec![command(1, 2)], ..blank() };
    assert!(matches!(new(unheard), Err(RestoreError::TermOutOfOrder { index: Index(1), .. })));
    let unheard = Restored { hard_state: term(1), snapshot: snapshot(4, 2), applied: Index(4), ..blank() };
    assert!(matches!(new(unheard), Err(RestoreError::TermOutOfOrder { index: Index(4), .. })));
    for applied in [3, 6] {
        let (snapshot, applied) = (snapshot(4, 2), Index(applied));
        let outside = Restored { hard_state: term(2), snapshot, entries: vec![command(5, 2)], applied };
        assert!(matches!(new(outside), Err(RestoreError::AppliedOutsideLog { .. })));
    }
    let unreadable = Entry { kind: EntryKind::Membership, ..command(1, 1) };
    let unreadable = Restored { hard_state: term(1), entries: vec![unreadable], ..blank() };
    assert!(matches!(new(unreadable), Err(RestoreError::Membership { index: Index(1), .. })));
}

/// Recovers from a crash between making a snapshot durable and resetting the log (hazard 23).
#[test]
fn a_state_machine_ahead_of_the_log_resets_it() {
    let meta =
        |index, term| SnapshotMeta { index: Index(index), term: Term(term), membership: Arc::new(three()) };
    let log = || Restored {
        hard_state: HardState { term: Term(2), vote: Some(NodeId(3)) },
        entries: vec![command(1, 1), command(2, 2), command(3, 2)],
        ..Restored::blank()
    };
    // If the log contains the last entry that the state machine applied, a restart keeps the whole log.
    let known = log().with_state(meta(2, 2));
    assert_eq!((known.entries.len(), known.applied, known.snapshot.index), (3, Index(2), Index::ZERO));
    // If the state machine is ahead of the log or conflicts with it, the log is reset. A vote in the same
    // term is kept.
    for (index, term) in [(7, 2), (2, 1)] {
        let anew = log().with_state(meta(index, term));
        assert_eq!((anew.entries.len(), anew.applied, anew.snapshot.index), (0, Index(index), Index(index)));
        assert_eq!(anew.hard_state, log().hard_state);
        assert!(Raft::new(config(), anew).is_ok());
    }
    // A snapshot from a newer term advances the term and clears the vote.
    let later = log().with_state(meta(7, 5));
    assert_eq!(later.hard_state, HardState { term: Term(5), vote: None });
    assert!(Raft::new(config(), later).is_ok());
    // A state machine that is older than the start of the log is rejected.
    let behind = Restored { snapshot: meta(4, 2), entries: vec![command(5, 2)], ..log() };
    let behind = Raft::new(config(), behind.with_state(meta(3, 2))).map(|_| ());
    assert!(matches!(behind, Err(RestoreError::AppliedOutsideLog { .. })));
}

#[test]
fn only_a_leader_accepts_proposals_reads_and_transfers() {
    let mut cluster = led_by_one(config());
    let leader = Some(NodeId(1));
    let follower = NodeId(2);
    assert_eq!(cluster.propose(follower, "x"), Some(Err(ProposeError::NotLeader { leader })));
    assert_eq!(cluster.read(follower, ReadId(1)), Some(Err(ReadError::NotLeader { leader })));
    let change = [Change::AddLearner(NodeId(4))];
    assert_eq!(cluster.change(follower, &change, ""), Some(Err(MembershipError::NotLeader { leader })));
    let transfer = cluster.input(follower, |raft| raft.transfer_leadership(None));
    assert_eq!(transfer, Some(Err(TransferError::NotLeader { leader })));
}

#[test]
fn uncommitted_bytes_are_bounded() {
    let mut cluster = led_by_one(Config { max_uncommitted_bytes: 1_000, ..config() });
    // A proposal of any size is accepted when nothing is uncommitted.
    let log_bytes = |cluster: &Cluster| cluster.raft(NodeId(1)).map_or(0, Raft::log_bytes);
    let before = log_bytes(&cluster);
    assert!(matches!(cluster.propose(NodeId(1), &"x".repeat(5_000)), Some(Ok(_))));
    assert_eq!(log_bytes(&cluster) - before, 5_032);
    assert_eq!(cluster.propose(NodeId(1), "y"), Some(Err(ProposeError::Overloaded)));
    cluster.settle();
    let mut taken = 0;
    while matches!(cluster.propose(NodeId(1), &"z".repeat(100)), Some(Ok(_))) {
        taken += 1;
        assert!(taken <= 10, "more than the limit was taken");
    }
    assert_eq!(taken, 7, "entries of 132 bytes, and one of 100 more, in a limit of 1,000");
    assert_eq!(cluster.propose(NodeId(1), &"z".repeat(77)), Some(Err(ProposeError::Overloaded)));
    assert!(matches!(cluster.propose(NodeId(1), &"z".repeat(76)), Some(Ok(_))), "to the last byte");
    cluster.settle();
    assert!(matches!(cluster.propose(NodeId(1), "y"), Some(Ok(_))));
}

#[test]
fn waiting_reads_are_bounded_and_dropped_with_leadership() {
    let mut cluster = led_by_one(Config { max_pending_reads: 3, ..config() });
    for read in 1..=3 {
        assert_eq!(cluster.read(NodeId(1), ReadId(read)), Some(Ok(())));
    }
    assert_eq!(cluster.read(NodeId(1), ReadId(4)), Some(Err(ReadError::Overloaded)));
    cluster.network.clear();
    cluster.events.clear();
    let vote =
        Message { from: NodeId(2), to: NodeId(1), term: Term(9), body: Body::VoteReply { granted: false } };
    cluster.input(NodeId(1), |raft| raft.step(vote));
    let dropped = cluster.events.iter().filter(|event| matches!(event, Event::ReadDropped(..))).count();
    assert_eq!(dropped, 3);
}

/// Losing leadership also drops reads that wait for the leader's first commit, and reads that arrived since
/// the last `Ready`.
#[test]
fn reads_are_dropped_wherever_they_wait() {
    let me = NodeId(1);
    let deposed =
        Message { from: NodeId(2), to: me, term: Term(9), body: Body::VoteReply { granted: false } };
    let mut cluster = Cluster::bootstrapped(config(), &Membership::of_voters([me]));
    cluster.input(me, |raft| raft.tick());
    cluster.persist(me, 1);
    assert_eq!(cluster.read(me, ReadId(1)), Some(Ok(())));
    cluster.input(me, |raft| raft.step(deposed.clone()));
    assert!(cluster.events.contains(&Event::ReadDropped(me, ReadId(1))), "{:?}", cluster.events);

    let mut cluster = led_by_one(config());
    assert_eq!(cluster.input_only(me, |raft| raft.read(ReadId(2))), Some(Ok(())));
    cluster.input(me, |raft| raft.step(deposed));
    assert!(cluster.events.contains(&Event::ReadDropped(me, ReadId(2))), "{:?}", cluster.events);
}

#[test]
fn a_reply_with_an_unissued_context_confirms_no_read() {
    let mut cluster = led_by_one(config());
    let (from, to, term) = (NodeId(2), NodeId(1), Term(2));
    let invented = Message { from, to, term, body: Body::HeartbeatReply { context: 99 } };
    cluster.input(to, |raft| raft.step(invented));
    assert_eq!(cluster.read(to, ReadId(1)), Some(Ok(())));
    assert!(!cluster.events.iter().any(|event| matches!(event, Event::ReadConfirmed(..))));
    cluster.settle();
    assert!(cluster.events.iter().any(|event| matches!(event, Event::ReadConfirmed(..))));
}

/// A follower's ReadIndex request confirms a read without a heartbeat round only if the leader has committed
/// an entry of its term, and the leader and that follower form a quorum.
#[test]
fn a_follower_read_needs_no_heartbeat_if_two_nodes_are_a_quorum() {
    let (me, asker) = (NodeId(1), NodeId(2));
    let ask = |cluster: &mut Cluster, read| {
        let question = cluster.ask(asker, ReadId(read)).expect("a leader");
        assert_eq!(cluster.response(question), Some(Ok(())));
        cluster.events.iter().any(|event| matches!(event, Event::ReadConfirmed(..)))
    };
    let mut early = Cluster::bootstrapped(config(), &three());
    while early.raft(asker).is_none_or(|raft| raft.leader().is_none()) {
        if early.deliver(0).is_none() {
            early.input(me, |raft| raft.tick());
            for id in three().members() {
                early.persist(id, usize::MAX);
            }
        }
    }
    assert!(!ask(&mut early, 1), "nothing of its term has committed");
    let mut three = led_by_one(config());
    assert!(ask(&mut three, 1));
    let unknown = FollowerRead { term: Term(0), ..three.ask(asker, ReadId(2)).expect("a leader") };
    three.events.clear();
    assert_eq!(three.response(unknown), Some(Ok(())));
    assert_eq!(three.events, [], "a node that does not tell its term acknowledges nothing");
    let mut five = led_by_one_of(config(), &Membership::of_voters((1..=5).map(NodeId)));
    assert!(!ask(&mut five, 1));
    five.settle();
    assert!(five.events.iter().any(|event| matches!(event, Event::ReadConfirmed(..))));
}

/// A follower with waiting reads is sent the commit index immediately, because its next append may be far
/// off.
#[test]
fn a_follower_with_reads_is_sent_the_commit_index() {
    let (me, asker) = (NodeId(1), NodeId(2));
    let mut cluster = led_by_one(Config { gather_appends: false, ..config() });
    assert!(cluster.propose(me, "first").is_some_and(|proposed| proposed.is_ok()));
    cluster.persist(me, usize::MAX);
    cluster.deliver(0);
    cluster.persist(asker, usize::MAX);
    assert!(cluster.propose(me, "second").is_some_and(|proposed| proposed.is_ok()));
    let accepted = cluster.network.iter().position(|message| message.to == me).expect("an acknowledgement");
    cluster.deliver(accepted);
    let commit = cluster.raft(me).map_or(Index::ZERO, Raft::commit_index);
    let tells = |cluster: &Cluster| {
        let news = |message: &Message| matches!(message.body, Body::Heartbeat { commit: told, .. } if told == commit);
        cluster.network.iter().any(|message| message.to == asker && news(message))
    };
    assert!(!tells(&cluster), "the second entry is on its way, and the next append will tell");
    let question = cluster.ask(asker, ReadId(1)).expect("a leader");
    cluster.response(question);
    assert!(tells(&cluster), "{:?}", cluster.network);
}

/// The limit on pending reads counts only unconfirmed ones, so a confirmed read frees its capacity.
#[test]
fn confirmed_reads_free_their_capacity() {
    let mut cluster = led_by_one(Config { max_pending_reads: 2, ..config() });
    for read in 1..=10 {
        assert_eq!(cluster.read(NodeId(1), ReadId(read)), Some(Ok(())), "read {read}");
        cluster.settle();
    }
    let confirmed = cluster.events.iter().filter(|event| matches!(event, Event::ReadConfirmed(..))).count();
    assert_eq!(confirmed, 10);
}

#[test]
fn appends_in_flight_are_bounded() {
    let tight =
        Config { max_append_bytes: 100, max_inflight_appends: 4, max_inflight_bytes: 1 << 20, ..config() };
    let few_bytes = Config { max_inflight_appends: 1_000, max_inflight_bytes: 400, ..tight.clone() };
    // Each log entry takes 72 bytes and is sent in its own append.
    for (config, most) in [(tight, 4), (few_bytes, 6)] {
        let mut cluster = led_by_one(config);
        for number in 0..100 {
            cluster.propose(NodeId(1), &format!("proposal {number:30}"));
        }
        let appends = |cluster: &Cluster, to| {
            let to_peer = cluster.network.iter().filter(|message| message.to == NodeId(to));
            to_peer.filter(|message| matches!(message.body, Body::Append { .. })).count()
        };
        assert_eq!((appends(&cluster, 2), appends(&cluster, 3)), (most, most));
        cluster.settle();
        assert_eq!(cluster.raft(NodeId(3)).map(Raft::last_index), Some(Index(102)));
    }
}

#[test]
fn entries_are_batched_for_at_most_one_tick() {
    let appends = |cluster: &Cluster| -> Vec<Vec<u64>> {
        let to_two = cluster.network.iter().filter(|message| message.to == NodeId(2));
        let appends = to_two.filter_map(|message| match &message.body {
            Body::Append { entries, .. } => Some(entries.iter().map(|entry| entry.index.0).collect()),
            _ => None,
        });
        appends.collect()
    };
    let mut cluster = led_by_one(Config { gather_appends: true, max_append_bytes: 70, ..config() });
    let first = cluster.raft(NodeId(1)).map(Raft::last_index).expect("it runs").0 + 1;
    let propose =
        |cluster: &mut Cluster| assert!(cluster.propose(NodeId(1), "x").is_some_and(|taken| taken.is_ok()));
    for _ in 0..4 {
        propose(&mut cluster);
    }
    assert_eq!(appends(&cluster), [[first]], "the others wait for its answer");
    // The follower's acknowledgement makes the leader send the entries that it held back, in as many appends
    // as they need.
    let find = |cluster: &Cluster, from, to| {
        let mut network = cluster.network.iter();
        network
            .position(|message| (message.from, message.to) == (NodeId(from), NodeId(to)))
            .expect("a message")
    };
    cluster.deliver(find(&cluster, 1, 2));
    cluster.persist(NodeId(2), usize::MAX);
    cluster.deliver(find(&cluster, 2, 1));
    assert_eq!(appends(&cluster), [vec![first + 1, first + 2], vec![first + 3]]);
    cluster.settle();
    // Without an acknowledgement from the follower, the leader sends the entries that it held back on the
    // next tick.
    propose(&mut cluster);
    propose(&mut cluster);
    assert_eq!(appends(&cluster), [[first + 4]]);
    cluster.input(NodeId(1), |raft| raft.tick());
    assert_eq!(appends(&cluster), [[first + 4], [first + 5]]);
}

#[test]
fn entries_being_applied_are_bounded() {
    let mut cluster = led_by_one(Config { max_apply_bytes: 200, ..config() });
    cluster.eager_apply = false;
    for _ in 0..20 {
        cluster.propose(NodeId(1), &"x".repeat(50));
    }
    cluster.settle();
    let handed_out = cluster.node(NodeId(1)).state.applied;
    assert_eq!(cluster.raft(NodeId(1)).map(Raft::handed_out_index), Some(handed_out));
    let before = cluster.raft(NodeId(1)).map(Raft::applied_index).expect("it runs");
    assert_eq!(handed_out.0 - before.0, 2, "entries of 82 bytes, in a budget of 200");
    cluster.input(NodeId(1), |raft| raft.handle_applied(handed_out));
    assert_eq!(cluster.node(NodeId(1)).state.applied.0 - handed_out.0, 2);
    // A stale applied index, as reported after a snapshot installation, is ignored.
    cluster.input(NodeId(1), |raft| raft.handle_applied(Index(1)));
    assert_eq!(cluster.raft(NodeId(1)).map(Raft::applied_index), Some(handed_out));
}

#[test]
fn a_transfer_needs_a_target() {
    let learners = [NodeId(2)].into();
    let mut alone =
        Cluster::bootstrapped(config(), &Membership { learners, ..Membership::of_voters([NodeId(1)]) });
    while alone.leader().is_none() {
        alone.input(NodeId(1), |raft| raft.tick());
        alone.settle();
    }
    assert_eq!(
        alone.input(NodeId(1), |raft| raft.transfer_leadership(None)),
        Some(Err(TransferError::NoTarget))
    );
    let mut cluster = led_by_one(config());
    assert!(!cluster.raft(NodeId(1)).is_some_and(Raft::is_transferring));
    // A second leadership transfer request, for the same or another target, does not change the transfer in
    // progress.
    for (to, response) in [
        (None, Ok(NodeId(2))),
        (None, Ok(NodeId(2))),
        (Some(NodeId(2)), Ok(NodeId(2))),
        (Some(NodeId(3)), Err(TransferError::InProgress { to: NodeId(2) })),
    ] {
        assert_eq!(cluster.input(NodeId(1), |raft| raft.transfer_leadership(to)), Some(response));
    }
    assert_eq!(cluster.change(NodeId(1), &[], "x"), Some(Err(MembershipError::Transferring)));
    assert!(cluster.raft(NodeId(1)).is_some_and(Raft::is_transferring));
}

/// If the cluster leaves joint consensus during a leadership transfer, the transfer is aborted only if its
/// target is no longer a voter.
#[test]
fn a_transfer_continues_unless_its_target_leaves() {
    let me = NodeId(1);
    for (target, stays) in [(NodeId(3), true), (NodeId(5), false)] {
        let mut cluster = Cluster::bootstrapped(config(), &Membership::of_voters((1..=5).map(NodeId)));
        while cluster.leader().is_none() {
            cluster.input(me, |raft| raft.tick());
            cluster.settle();
        }
        let changes = [Change::Remove(NodeId(4)), Change::Remove(NodeId(5))];
        assert!(matches!(cluster.change(me, &changes, ""), Some(Ok(_))));
        assert_eq!(cluster.input(me, |raft| raft.transfer_leadership(Some(target))), Some(Ok(target)));
        let is_heard = |message: &Message| message.from != target && message.to != target;
        while let Some(at) = cluster.network.iter().position(is_heard) {
            cluster.deliver(at);
            (1..=5).for_each(|node| cluster.persist(NodeId(node), usize::MAX));
        }
        let leader = cluster.raft(me).expect("it runs");
        assert!(!leader.membership().is_joint());
        assert_eq!(leader.is_transferring(), stays, "to {target}");
    }
}

/// A removed leader rejects proposals, because it steps down with the next `Ready` and their outcome would be
/// unknown.
#[test]
fn a_removed_leader_rejects_proposals() {
    let mut cluster = led_by_one(config());
    let me = NodeId(1);
    assert!(matches!(cluster.change(me, &[Change::Remove(me)], ""), Some(Ok(_))));
    while !cluster.network.iter().all(|message| message.to == me) {
        let at = cluster.network.iter().position(|message| message.to != me).expect("a message");
        cluster.deliver(at);
    }
    cluster.persist(NodeId(2), usize::MAX);
    cluster.persist(NodeId(3), usize::MAX);
    for response in std::mem::take(&mut cluster.network) {
        cluster.input_only(me, |raft| raft.step(response));
    }
    let raft = cluster.raft(me).expect("it runs");
    assert!(raft.is_leader() && raft.commit_index() == raft.membership_index());
    let proposed = cluster.input_only(me, |raft| raft.propose(Bytes::from_static(b"x")));
    assert_eq!(proposed, Some(Err(ProposeError::Transferring)));
    let changed = cluster.input_only(me, |raft| raft.propose_membership(&[], Bytes::new()));
    assert_eq!(changed, Some(Err(MembershipError::Transferring)));
}

#[test]
fn peer_status_matches_the_full_status() {
    let cluster = led_by_one(config());
    let leader = cluster.raft(NodeId(1)).expect("it runs");
    let peers = leader.status().peers;
    assert_eq!(
        peers.iter().map(|peer| (peer.id, peer.matched)).collect::<Vec<_>>(),
        [(NodeId(2), Index(2)), (NodeId(3), Index(2))]
    );
    assert!(peers.iter().all(|peer| leader.peer_status(peer.id) == Some(*peer)));
    assert_eq!(leader.peer_status(NodeId(1)), None);
    assert!(cluster.raft(NodeId(2)).is_some_and(|raft| raft.peer_status(NodeId(3)).is_none()));
}

/// The leader finds a target for a leadership transfer even just after a quorum check, before any follower
/// has responded again.
#[test]
fn a_leader_with_responsive_followers_always_has_a_transfer_target() {
    let mut cluster = led_by_one(config());
    for ticks in 1..=4 * config().election_ticks {
        cluster.input(NodeId(1), Raft::tick);
        let mut now = cluster.raft(NodeId(1)).cloned().expect("node 1 runs");
        assert_eq!(now.transfer_leadership(None), Ok(NodeId(2)), "after {ticks} ticks");
        cluster.settle();
    }
}

#[test]
fn a_change_is_under_way_until_it_has_committed_and_is_not_joint() {
    let under_way = |cluster: &Cluster| cluster.raft(NodeId(1)).is_some_and(Raft::is_changing_membership);
    let mut cluster = led_by_one(config());
    assert!(!under_way(&cluster));
    assert!(matches!(cluster.change(NodeId(1), &[Change::AddLearner(NodeId(4))], ""), Some(Ok(_))));
    assert!(under_way(&cluster));
    assert!(cluster.raft(NodeId(1)).is_some_and(|raft| raft.membership().learners.contains(&NodeId(4))));
    cluster.settle();
    assert!(!under_way(&cluster));
    // Start a node that has applied the log entry that enters joint consensus, but has not received the entry
    // that leaves it.
    let joint = Membership { outgoing: [NodeId(1)].into(), ..three() };
    let restored = Restored {
        hard_state: HardState { term: Term(1), vote: None },
        entries: vec![Raft::bootstrap_entry(&joint)],
        applied: Index(1),
        ..Restored::blank()
    };
    assert!(Raft::new(config(), restored).is_ok_and(|raft| raft.is_changing_membership()));
}

/// A membership entry from a newer version stops the node instead of being skipped (hazard 49).
#[test]
#[should_panic(expected = "the membership has unknown version 9")]
fn an_unknown_membership_stops_the_node() {
    let mut cluster = Cluster::bootstrapped(config(), &three());
    let data = Bytes::from_static(&[9, 0, 0]);
    let entry = Entry { index: Index(2), term: Term(2), kind: EntryKind::Membership, data };
    let body =
        Body::Append { prev_index: Index(1), prev_term: Term(1), entries: vec![entry], commit: Index(0) };
    let message = Message { from: NodeId(2), to: NodeId(1), term: Term(2), body };
    cluster.input(NodeId(1), |raft| raft.step(message));
}

/// Installing a snapshot never rolls back entries that committed during its transfer (hazard 21), and a
/// leader never installs one.
#[test]
fn a_snapshot_does_not_roll_back_commits() {
    let mut cluster = led_by_one(config());
    cluster.propose(NodeId(1), "x");
    cluster.settle();
    let meta = |index| SnapshotMeta { index: Index(index), term: Term(2), membership: Arc::new(three()) };
    for (node, index) in [(2, 2), (2, 3), (1, 2), (1, 9)] {
        assert_eq!(cluster.input(NodeId(node), |raft| raft.install_snapshot(meta(index))), Some(false));
        assert_eq!(cluster.raft(NodeId(node)).map(Raft::commit_index), Some(Index(3)));
    }
    assert_eq!(cluster.input(NodeId(2), |raft| raft.install_snapshot(meta(4))), Some(true));
    assert_eq!(cluster.raft(NodeId(2)).map(Raft::commit_index), Some(Index(4)));
}

/// Returns a single-node cluster whose leader has an unpersisted entry, and a message that will depose that
/// leader.
fn alone_with_an_entry() -> (Cluster, NodeId, Message) {
    let mut cluster = Cluster::bootstrapped(config(), &Membership::of_voters([NodeId(1)]));
    let me = NodeId(1);
    cluster.input(me, |raft| raft.tick());
    cluster.settle();
    cluster.propose(me, "x");
    let deposed =
        Message { from: NodeId(2), to: me, term: Term(9), body: Body::VoteReply { granted: false } };
    (cluster, me, deposed)
}

/// A candidate's vote for itself does not count when only an earlier disk write, without the vote, completes
/// (hazard 4).
#[test]
fn an_own_vote_waits_for_its_own_write() {
    let (mut cluster, me, deposed) = alone_with_an_entry();
    cluster.input(me, |raft| raft.step(deposed));
    cluster.input(me, |raft| raft.tick());
    assert_eq!(cluster.node(me).pending.len(), 3, "an entry, a term, a vote");
    for write in 0..3 {
        assert!(!cluster.raft(me).is_some_and(Raft::is_leader), "leads after {write} of 3 writes");
        cluster.persist(me, 1);
    }
    assert!(cluster.raft(me).is_some_and(Raft::is_leader));
}

/// A candidate's vote for itself does not count before a `Ready` has handed it out to be persisted, even if
/// all earlier writes are durable.
#[test]
fn an_own_vote_waits_for_the_ready_that_hands_it_out() {
    let (mut cluster, me, deposed) = alone_with_an_entry();
    let entry = cluster.node(me).pending[0].token;
    cluster.input_only(me, |raft| raft.step(deposed));
    cluster.input_only(me, |raft| raft.tick());
    cluster.input_only(me, |raft| raft.handle_persisted(entry));
    assert_eq!(cluster.raft(me).map(Raft::role), Some(Role::Candidate));
    cluster.drain(me);
    cluster.settle();
    assert!(cluster.raft(me).is_some_and(Raft::is_leader));
}

/// A follower does not commit entries past the end of an append, because they may differ from the leader's
/// (hazard 6).
#[test]
fn a_follower_commits_no_more_than_was_verified() {
    let mut cluster = Cluster::bootstrapped(config(), &three());
    let append = |entries, commit| {
        let body = Body::Append { prev_index: Index(1), prev_term: Term(1), entries, commit: Index(commit) };
        Message { from: NodeId(2), to: NodeId(1), term: Term(2), body }
    };
    let commit = |cluster: &Cluster| cluster.raft(NodeId(1)).map(Raft::commit_index);
    cluster.input(NodeId(1), |raft| raft.step(append(vec![command(2, 1), command(3, 1), command(4, 1)], 1)));
    assert_eq!(commit(&cluster), Some(Index(1)));
    cluster.input(NodeId(1), |raft| raft.step(append(vec![command(2, 1)], 4)));
    assert_eq!(commit(&cluster), Some(Index(2)));
    cluster.input(NodeId(1), |raft| raft.step(append(vec![], 4)));
    assert_eq!(commit(&cluster), Some(Index(2)));
}

/// Malformed and misaddressed messages, and messages from unknown nodes, have no effect.
#[test]
fn invalid_messages_are_ignored() {
    let mut cluster = led_by_one(config());
    let (follower, term) = (NodeId(2), Term(2));
    let before = format!("{:?}", cluster.raft(follower).map(Raft::status));
    let append = |prev_index, entries| Body::Append {
        prev_index: Index(prev_index),
        prev_term: term,
        entries,
        commit: Index(0),
    };
    let bodies = [
        append(2, vec![command(4, 2)]),
        append(2, vec![command(3, 1)]),
        append(2, vec![command(3, 7)]),
        Body::AppendAccepted { match_index: Index(99) },
        Body::HeartbeatReply { context: 99 },
        Body::TimeoutNow { last_index: Index(99) },
    ];
    for body in bodies {
        let message = Message { from: NodeId(1), to: follower, term, body };
        cluster.input(follower, |raft| raft.step(message));
    }
    let own = Body::Heartbeat { commit: Index(2), context: 0 };
    for node in [NodeId(1), follower] {
        let own = Message { from: node, to: node, term, body: own.clone() };
        cluster.input(node, |raft| raft.step(own));
    }
    let elsewhere =
        Message { from: NodeId(1), to: NodeId(3), term: Term(9), body: Body::HeartbeatReply { context: 0 } };
    cluster.input(follower, |raft| raft.step(elsewhere));
    let stranger = Message {
        from: NodeId(77),
        to: NodeId(1),
        term,
        body: Body::AppendAccepted { match_index: Index(2) },
    };
    cluster.input(NodeId(1), |raft| raft.step(stranger));
    assert_eq!(format!("{:?}", cluster.raft(follower).map(Raft::status)), before);
}

/// The election timeout grows to twice the longest gap between two messages from the leader.
#[test]
fn a_follower_waits_twice_as_long_as_its_leader_was_ever_silent() {
    let mut cluster = led_by_one(Config { election_stretch_max: 8, ..config() });
    let follower = |cluster: &Cluster| cluster.raft(NodeId(2)).expect("a node that runs").status();
    let term = follower(&cluster).term;
    let body = Body::Heartbeat { commit: Index::ZERO, context: 0 };
    let heartbeat = Message { from: NodeId(1), to: NodeId(2), term, body };
    for silence in std::iter::repeat_n(1, 30).chain([8]) {
        cluster.input(NodeId(2), |raft| (0..silence).for_each(|_| raft.tick()));
        cluster.input(NodeId(2), |raft| raft.step(heartbeat.clone()));
    }
    assert_eq!(follower(&cluster).election_timeout_ticks, 16);
}
