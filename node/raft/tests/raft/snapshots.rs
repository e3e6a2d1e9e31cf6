//! Tests of snapshot installation on a follower: which offers it accepts, and what its response acknowledges.

use crate::harness::Cluster;
use balsa_raft::{
    Body, Config, Entry, EntryKind, Index, Membership, Message, NodeId, Raft, Role, SnapshotDecision,
    SnapshotMeta, Term,
};
use bytes::Bytes;
use std::sync::Arc;

const ME: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);

fn three() -> Membership {
    Membership::of_voters((1..=3).map(NodeId))
}

fn meta(index: u64, term: u64) -> SnapshotMeta {
    SnapshotMeta { index: Index(index), term: Term(term), membership: Arc::new(three()) }
}

fn bootstrapped() -> Cluster {
    Cluster::bootstrapped(Config::with_defaults(ME, 1), &three())
}

/// Returns an append message with the entries after `prev` up to `last`, all in `term`.
fn append_behind(prev: (u64, u64), term: u64, last: u64, commit: u64) -> Message {
    let entry = |index| Entry {
        index: Index(index),
        term: Term(term),
        kind: EntryKind::Command,
        data: Bytes::from_static(b"x"),
    };
    let (entries, commit) = ((prev.0 + 1..=last).map(entry).collect(), Index(commit));
    let body = Body::Append { prev_index: Index(prev.0), prev_term: Term(prev.1), entries, commit };
    Message { from: OTHER, to: ME, term: Term(term), body }
}

/// Returns an append message with entries 2 to `last`, in term 2.
fn append(last: u64, commit: u64) -> Message {
    append_behind((1, 1), 2, last, commit)
}

fn offer(cluster: &mut Cluster, term: u64, meta: &SnapshotMeta) -> Option<SnapshotDecision> {
    cluster.input(ME, |raft| raft.offer_snapshot(OTHER, Term(term), meta))
}

/// Returns the in-flight messages that the follower under test has sent to its peer.
fn sent(cluster: &Cluster) -> Vec<(Term, Body)> {
    let to_other = cluster.network.iter().filter(|message| (message.from, message.to) == (ME, OTHER));
    to_other.map(|message| (message.term, message.body.clone())).collect()
}

#[test]
fn an_offer_from_a_later_term_deposes_the_leader() {
    let mut cluster = bootstrapped();
    while cluster.leader() != Some(ME) {
        cluster.input(ME, Raft::tick);
        cluster.settle();
    }
    assert_eq!(offer(&mut cluster, 3, &meta(9, 3)), Some(SnapshotDecision::Wanted));
    let raft = cluster.raft(ME).expect("it runs");
    assert_eq!((raft.role(), raft.term(), raft.leader()), (Role::Follower, Term(3), Some(OTHER)));
    assert_eq!(cluster.input(ME, |raft| raft.install_snapshot(meta(9, 3))), Some(true));
    cluster.persist(ME, usize::MAX);
    assert_eq!(sent(&cluster), [(Term(3), Body::SnapshotInstalled { match_index: Index(9) })]);
}

#[test]
fn an_offer_from_an_earlier_term_is_rejected_with_the_current_term() {
    let mut cluster = bootstrapped();
    cluster.input(ME, |raft| raft.step(append(2, 1)));
    cluster.persist(ME, usize::MAX);
    cluster.network.clear();
    let late = cluster.input(ME, |raft| raft.offer_snapshot(NodeId(3), Term(1), &meta(9, 1)));
    assert_eq!(late, Some(SnapshotDecision::Stale));
    let told = Message { from: ME, to: NodeId(3), term: Term(2), body: Body::HeartbeatReply { context: 0 } };
    assert_eq!(cluster.network, [told]);
    assert_eq!(cluster.raft(ME).and_then(Raft::leader), Some(OTHER));
}

/// A snapshot whose term is later than that of the leader offering it is rejected, because the log's last
/// term would exceed the node's term.
#[test]
fn a_snapshot_from_a_future_term_is_rejected() {
    let mut cluster = bootstrapped();
    cluster.input(ME, |raft| raft.step(append(2, 1)));
    assert_eq!(offer(&mut cluster, 2, &meta(9, 3)), Some(SnapshotDecision::Stale));
    assert_eq!(cluster.input(ME, |raft| raft.install_snapshot(meta(9, 3))), Some(false));
    assert_eq!(cluster.raft(ME).map(Raft::last_index), Some(Index(2)));
}

/// The leader treats an acknowledged index as durable and matching its log. The index that a follower
/// acknowledges for a stale snapshot must therefore not exceed its commit index, and the response must wait
/// for the disk (hazards 2, 21).
#[test]
fn a_stale_snapshot_acknowledges_only_committed_durable_entries() {
    let mut cluster = bootstrapped();
    cluster.input(ME, |raft| raft.step(append(1, 1)));
    cluster.persist(ME, usize::MAX);
    // The log ends at index 5 and is committed up to 3, but only entry 1 is durable.
    cluster.input(ME, |raft| raft.step(append(5, 3)));
    cluster.network.clear();
    assert_eq!(offer(&mut cluster, 2, &meta(2, 2)), Some(SnapshotDecision::Stale));
    assert_eq!(sent(&cluster), []);
    cluster.persist(ME, usize::MAX);
    let responded = |index| (Term(2), Body::SnapshotInstalled { match_index: Index(index) });
    assert!(sent(&cluster).contains(&responded(3)), "{:?}", sent(&cluster));
    assert!(!sent(&cluster).contains(&responded(5)));
}

#[test]
fn a_snapshot_of_entries_in_the_log_is_declined() {
    let mut cluster = bootstrapped();
    cluster.input(ME, |raft| raft.step(append(5, 1)));
    assert_eq!(offer(&mut cluster, 2, &meta(4, 2)), Some(SnapshotDecision::Stale));
    assert_eq!(cluster.raft(ME).map(Raft::commit_index), Some(Index(4)));
    // A snapshot whose last entry conflicts with the log is accepted.
    assert_eq!(offer(&mut cluster, 3, &meta(5, 3)), Some(SnapshotDecision::Wanted));
}

/// A write that was in flight when a snapshot was installed marks no entries as durable (hazard 3).
#[test]
fn a_late_completion_confirms_nothing_after_a_snapshot() {
    let mut cluster = bootstrapped();
    cluster.input(ME, |raft| raft.step(append(8, 1)));
    assert_eq!(offer(&mut cluster, 3, &meta(6, 3)), Some(SnapshotDecision::Wanted));
    assert_eq!(cluster.input(ME, |raft| raft.install_snapshot(meta(6, 3))), Some(true));
    cluster.input(ME, |raft| raft.step(append_behind((6, 3), 3, 9, 6)));
    let stable = |cluster: &Cluster| cluster.raft(ME).map(|raft| raft.status().stable);
    cluster.persist(ME, 1);
    assert_eq!(stable(&cluster), Some(Index(6)));
    cluster.persist(ME, usize::MAX);
    assert_eq!(stable(&cluster), Some(Index(9)));
}

/// A log that receives the snapshot's last entry during the transfer is kept. Resetting it would rewrite
/// acknowledged entries, and a crash in between could lose them.
#[test]
fn a_log_that_catches_up_during_a_snapshot_is_kept() {
    let mut cluster = bootstrapped();
    assert_eq!(offer(&mut cluster, 2, &meta(6, 2)), Some(SnapshotDecision::Wanted));
    cluster.input(ME, |raft| raft.step(append(9, 1)));
    cluster.persist(ME, usize::MAX);
    assert!(sent(&cluster).contains(&(Term(2), Body::AppendAccepted { match_index: Index(9) })));
    assert_eq!(cluster.input(ME, |raft| raft.install_snapshot(meta(6, 2))), Some(false));
    let status = cluster.raft(ME).map(Raft::status).unwrap();
    assert_eq!((status.commit, status.stable, status.last), (Index(6), Index(9), Index(9)));
    // Crash the node with only part of its next log write on disk.
    cluster.crash(ME, 0, 1);
    cluster.restart(ME);
    assert_eq!(cluster.raft(ME).map(Raft::last_index), Some(Index(9)));
}
