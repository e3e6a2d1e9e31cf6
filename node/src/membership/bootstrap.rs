//! The cluster bootstrap protocol, with which nodes that have empty data directories form a new cluster.
//!
//! Bootstrap works like a two-phase commit. The initial member with the lowest slot proposes a cluster ID and
//! node IDs, every initial member records the proposal and agrees, and then each creates its log with the
//! initial membership.
//!
//! This module is pure: it computes responses from the node's stored identity. The caller sends the messages,
//! and must save [`ControlAction::record`] with [`crate::data_dir::identity::save`] before it sends the
//! response.
//!
//! Invariants:
//! - The proposer records the IDs before it sends the proposal. It proposes only after it has reached every
//!   peer and none is a cluster member, because a peer that agrees discards its previous agreement, and that
//!   cluster may have started on other nodes.
//! - A peer records the cluster ID and its node ID before it agrees. The proposer creates its log only after
//!   all peers have agreed.
//! - A peer without a log may agree to a newer proposal: it has never voted, so the identity that it discards
//!   was never used.
//! - A peer with a log never agrees to another proposal. The proposer must have lost its disk, and has to
//!   join the existing cluster instead of creating a second one.

use crate::data_dir::identity::{Identity, InitialMember};
use balsa_backup::Ancestry;
use balsa_engine::directory::{Directory, Member};
use balsa_engine::status::ClusterId;
use balsa_raft::membership::Membership;
use balsa_raft::{Entry, EntryKind, Index, NodeId, Raft};
use balsa_service::FIRST_ENTRIES;
use balsa_store::FIRST_LEVEL;
use balsa_store::access::ANONYMOUS;
use balsa_store::command::{self, Command, Operation, PutRole, SetFeatureLevel};
use balsa_wire::cluster::ACCESS_LEVEL;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A control request, sent to a peer during cluster discovery or bootstrap.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ControlRequest {
    /// Queries whether the peer is a cluster member. This request precedes any proposal, because a new node
    /// must join a running cluster instead of bootstrapping another.
    Hello,
    /// Proposes a new cluster to the peer.
    Propose {
        /// The ID of the proposed cluster.
        #[serde(with = "crate::data_dir::identity::hex_id")]
        cluster: u64,
        /// All initial members, including the proposer.
        #[serde(rename = "founders")]
        initial_members: Vec<InitialMember>,
        /// The member slot that the proposer expects the recipient to have.
        slot: u32,
        /// The proposer's intent to restore a backup.
        #[serde(default)]
        restore: Option<RestoreIntent>,
    },
    /// Tells the peer that all initial members have agreed to the bootstrap proposal, so the peer must create
    /// its Raft log.
    Begin {
        /// The ID of the new cluster.
        #[serde(with = "crate::data_dir::identity::hex_id")]
        cluster: u64,
        /// The initial members' client addresses by member slot, needed to build the initial membership
        /// entry. Empty if the proposer has restarted since the members agreed to the bootstrap; the peer
        /// then gets the membership entry from the leader.
        #[serde(default)]
        clients: BTreeMap<u32, String>,
        /// Whether the new cluster starts with authentication enabled, so that anonymous clients have no
        /// permissions.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        closed: bool,
    },
}

/// The data that a node wants a new cluster to start with.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RestoreIntent {
    /// A description of what the node would restore, such as `from s3://bucket`.
    pub source: Option<String>,
    /// Whether the node must not be part of an empty cluster.
    pub expects_data: bool,
}

impl RestoreIntent {
    /// Returns the reason why the node in `slot`, which has this intent, rejects the `proposed` one.
    pub(super) fn objection(&self, slot: u32, proposed: &RestoreIntent) -> Option<String> {
        let [own, other] = [self, proposed].map(|intent| intent.source.as_deref().unwrap_or("nothing"));
        if own != other {
            return Some(format!(
                "slot {slot} would restore {own}, but the lowest slot would restore {other}; give all nodes the same restore_from \
                 and restore_cluster"
            ));
        }

        if !self.expects_data || proposed.expects_data {
            return None;
        }
        Some(match self.source {
            Some(_) => format!(
                "slot {slot} expects to restore {own}, but the lowest slot may start empty; give all nodes the same \
                 restore_allow_empty, or copy the backups to the lowest slot's directory"
            ),
            None => format!(
                "slot {slot} has the backups of an earlier cluster; copy them to the lowest slot's directory and set \
                 restore_from, or to start an empty cluster, set restore_allow_empty to true on all nodes"
            ),
        })
    }
}

/// The initial state of a new cluster, from which every initial member builds the same first log entries.
#[derive(Clone, PartialEq, Debug)]
pub struct InitialState {
    /// The initial Raft membership.
    pub membership: Membership,
    /// Whether the cluster starts with authentication enabled.
    pub closed: bool,
}

/// The response to a [`ControlRequest`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ControlResponse {
    /// The peer is not a member of any cluster.
    NoMember,
    /// The peer has recorded the bootstrap proposal and is waiting for the `Begin` request.
    Agreed {
        /// The peer's client address.
        client_address: String,
    },
    /// The peer has created its log for the proposed cluster.
    Begun,
    /// The peer is already a cluster member, so the sender must join that cluster.
    Member {
        /// The ID of the peer's cluster.
        #[serde(with = "crate::data_dir::identity::hex_id")]
        cluster: u64,
        /// The peer's client address, to which the sender can send its join request.
        client_address: String,
    },
    /// The peer rejects the control request.
    #[serde(rename = "refused")]
    Rejected {
        /// A human-readable reason for the rejection.
        why: String,
    },
}

/// The response to a control request, and the disk writes that must complete before it is sent.
#[derive(Clone, PartialEq, Debug)]
pub struct ControlAction {
    /// The response to the control request.
    pub reply: ControlResponse,
    /// A node identity to save to disk before responding to the control request.
    pub record: Option<Identity>,
    /// Whether to create the Raft log before responding to the control request, and then start as a cluster
    /// member.
    pub begin: bool,
}

/// Returns the cluster's initial state if `request` is a `Begin` request that includes the client addresses.
pub fn initial_state(identity: &Identity, request: &ControlRequest) -> Option<InitialState> {
    match request {
        ControlRequest::Begin { clients, closed, .. } if !clients.is_empty() => Some(InitialState {
            membership: first_membership(&identity.initial_members, clients),
            closed: *closed,
        }),
        _ => None,
    }
}

/// The state of the node that receives a control request.
#[derive(Clone, PartialEq, Debug)]
pub struct LocalState<'a> {
    /// The node's stored identity, if any.
    pub identity: Option<&'a Identity>,
    /// Whether the node has a log, and so may have voted.
    pub has_log: bool,
    /// The node's member slot, according to its own settings.
    pub slot: u32,
    /// The node's client address.
    pub client_address: &'a str,
}

/// Creates a bootstrap proposal for a cluster of `peers`, and returns it in the form of the proposing node's
/// identity. `new_id` must generate nonzero cluster and node IDs.
pub fn propose(slot: u32, peers: &BTreeMap<u32, String>, mut new_id: impl FnMut() -> u64) -> Identity {
    let cluster = ClusterId(new_id());
    let initial_member = |(slot, address): (&u32, &String)| InitialMember {
        slot: *slot,
        node: new_id(),
        peer_address: address.clone(),
    };
    let initial_members: Vec<InitialMember> = peers.iter().map(initial_member).collect();

    let own = initial_members
        .iter()
        .find(|initial_member| initial_member.slot == slot)
        .map_or(0, |initial_member| initial_member.node);
    assert!(own != 0, "slot {slot} proposes a cluster that does not include it: {initial_members:?}");

    Identity {
        cluster: Some(cluster),
        node: NodeId(own),
        slot: Some(slot),
        initial_members,
        proposer: true,
        bootstrapped: false,
        begun: false,
        removed: false,
        members: Vec::new(),
    }
}

/// Updates a stored bootstrap proposal to match the current settings, which is safe because the proposer has
/// no log yet. If the set of member slots is unchanged, the IDs are kept and only the addresses change.
/// Otherwise, creates a new proposal.
pub fn propose_again(
    recorded: Identity,
    slot: u32,
    peers: &BTreeMap<u32, String>,
    new_id: impl FnMut() -> u64,
) -> Identity {
    let recorded_slots = recorded.initial_members.iter().map(|initial_member| &initial_member.slot);
    if !recorded.proposer || !recorded_slots.eq(peers.keys()) {
        return propose(slot, peers, new_id);
    }

    let initial_members = recorded.initial_members.into_iter().zip(peers.values());
    let initial_members = initial_members
        .map(|(initial_member, address)| InitialMember { peer_address: address.clone(), ..initial_member });
    Identity { initial_members: initial_members.collect(), ..recorded }
}

/// Decides how a node in the state `local` responds to a control request.
pub fn respond(local: &LocalState<'_>, request: &ControlRequest) -> ControlAction {
    if local.identity.is_some_and(|identity| identity.removed) {
        return reject("this node was removed from its cluster: ask another".to_string());
    }
    if let Some(identity) = local.identity
        && local.has_log
    {
        return reply_only(respond_with_log(identity, local.client_address, request));
    }

    match request {
        ControlRequest::Hello => reply_only(ControlResponse::NoMember),
        ControlRequest::Propose { cluster, initial_members, slot, .. } => {
            respond_to_proposal(local, ClusterId(*cluster), initial_members, *slot)
        }
        ControlRequest::Begin { cluster, .. } => match local.identity {
            Some(identity) if identity.cluster == Some(ClusterId(*cluster)) => {
                let record = Identity { bootstrapped: true, ..identity.clone() };
                ControlAction { reply: ControlResponse::Begun, record: Some(record), begin: true }
            }
            _ => reject("this node has not agreed to that cluster".to_string()),
        },
    }
}

/// Returns the response of a node that has a log. It may have voted, so it never agrees to another cluster.
fn respond_with_log(identity: &Identity, client_address: &str, request: &ControlRequest) -> ControlResponse {
    let cluster = identity.cluster.map_or(0, |cluster| cluster.0);
    let is_about_own_cluster = match request {
        ControlRequest::Hello => false,
        ControlRequest::Propose { cluster: proposed, .. }
        | ControlRequest::Begin { cluster: proposed, .. } => *proposed == cluster,
    };
    if is_about_own_cluster {
        ControlResponse::Begun
    } else {
        ControlResponse::Member { cluster, client_address: client_address.to_string() }
    }
}

/// Decides whether a node without a log agrees to a proposal that expects it in `slot`.
fn respond_to_proposal(
    local: &LocalState<'_>,
    cluster: ClusterId,
    initial_members: &[InitialMember],
    slot: u32,
) -> ControlAction {
    if slot != local.slot {
        return reject(format!(
            "slot {slot} was asked, but this node is slot {}: check its settings",
            local.slot
        ));
    }

    let agreed = ControlResponse::Agreed { client_address: local.client_address.to_string() };
    if let Some(identity) = local.identity {
        if identity.proposer {
            return reject(
                "this node is itself proposing a bootstrap, but only the lowest slot may".to_string(),
            );
        }
        if identity.initial_members.is_empty() {
            return reject("this node is about to join a cluster".to_string());
        }
        // The proposer repeats its request, and this node has recorded it already.
        if identity.cluster == Some(cluster) && identity.initial_members == initial_members {
            return reply_only(agreed);
        }
    }

    let Some(own) = initial_members.iter().find(|initial_member| initial_member.slot == slot) else {
        return reject(format!("slot {slot} is not an initial member"));
    };
    let record = Identity {
        cluster: Some(cluster),
        node: NodeId(own.node),
        slot: Some(slot),
        initial_members: initial_members.to_vec(),
        proposer: false,
        bootstrapped: false,
        begun: false,
        removed: false,
        members: Vec::new(),
    };
    ControlAction { reply: agreed, record: Some(record), begin: false }
}

fn reply_only(reply: ControlResponse) -> ControlAction {
    ControlAction { reply, record: None, begin: false }
}

fn reject(why: String) -> ControlAction {
    reply_only(ControlResponse::Rejected { why })
}

/// The action that a node without a log takes when it discovers a running cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExistingClusterAction {
    /// Create the log as an initial member. This node agreed to bootstrap the discovered cluster and only
    /// missed the `Begin` request.
    Begin,
    /// Join the discovered cluster under a new identity, because this node is not one of its initial members.
    Join,
}

/// Decides how a node that has no log enters the running `cluster`, based on the node's stored identity: as
/// an initial member or by joining.
pub fn on_existing_cluster(identity: Option<&Identity>, cluster: ClusterId) -> ExistingClusterAction {
    match identity {
        Some(own) if own.cluster == Some(cluster) && !own.initial_members.is_empty() && !own.begun => {
            ExistingClusterAction::Begin
        }
        _ => ExistingClusterAction::Join,
    }
}

/// Returns the entries that every initial member's log starts with.
///
/// The first entry is the initial membership. A cluster with a cluster key has two more entries, which either
/// enable authentication or do nothing. The number of entries is fixed (`FIRST_ENTRIES`), so that a node can
/// tell from its applied index whether it knows the initial access rules. Their bytes must never change,
/// because each initial member writes them itself.
pub fn first_entries(first: &InitialState, has_key: bool) -> Vec<Entry> {
    let membership = Raft::bootstrap_entry(&first.membership);
    if !has_key {
        return vec![membership];
    }

    let commands = if first.closed {
        enabling_authentication()
    } else {
        // Every cluster has the first feature level, so this command changes nothing.
        [raise_to(FIRST_LEVEL), raise_to(FIRST_LEVEL)]
    };

    let mut entries = vec![membership.clone()];
    for (data, offset) in commands.into_iter().zip(1..) {
        let index = Index(membership.index.0 + offset);
        entries.push(Entry { index, term: membership.term, kind: EntryKind::Command, data });
    }
    assert!(entries.len() as u64 == FIRST_ENTRIES, "listeners wait for {FIRST_ENTRIES} entries");
    entries
}

/// Returns the encoded commands that enable authentication, by deleting the role of anonymous callers.
pub fn enabling_authentication() -> [Bytes; 2] {
    let deletion = Operation::PutRole(PutRole { name: ANONYMOUS.to_owned(), role: None, if_access: None });
    [raise_to(ACCESS_LEVEL), command::encode_at(ACCESS_LEVEL, &Command::of(deletion))]
}

fn raise_to(level: u32) -> Bytes {
    command::encode_at(FIRST_LEVEL, &Command::of(Operation::SetFeatureLevel(SetFeatureLevel { level })))
}

/// Builds the initial Raft membership, in which all initial members are voters.
pub fn first_membership(
    initial_members: &[InitialMember],
    client_addresses: &BTreeMap<u32, String>,
) -> Membership {
    membership_with_ancestors(initial_members, client_addresses, Ancestry::default())
}

/// Builds the initial Raft membership of a cluster that was restored from a backup.
pub(super) fn membership_with_ancestors(
    initial_members: &[InitialMember],
    client_addresses: &BTreeMap<u32, String>,
    ancestry: Ancestry,
) -> Membership {
    let mut directory = Directory {
        origins: ancestry.encode_origins().into(),
        ancestors: ancestry.ancestors,
        ..Directory::default()
    };
    for initial_member in initial_members {
        directory.put(Member {
            id: initial_member.node,
            slot: initial_member.slot,
            peer_address: initial_member.peer_address.clone(),
            client_address: client_addresses.get(&initial_member.slot).cloned().unwrap_or_default(),
            promote: false,
        });
    }

    let voters = initial_members.iter().map(|initial_member| NodeId(initial_member.node)).collect();
    Membership { voters, context: directory.to_context(), ..Membership::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers() -> BTreeMap<u32, String> {
        (0..3).map(|slot| (slot, format!("node-{slot}:3300"))).collect()
    }

    fn proposal(first_id: u64) -> Identity {
        let mut next = first_id;
        propose(0, &peers(), || {
            next += 1;
            next
        })
    }

    fn question(proposal: &Identity, slot: u32) -> ControlRequest {
        let cluster = proposal.cluster.map_or(0, |cluster| cluster.0);
        ControlRequest::Propose {
            cluster,
            initial_members: proposal.initial_members.clone(),
            slot,
            restore: None,
        }
    }

    fn begin(proposal: &Identity) -> ControlRequest {
        ControlRequest::Begin {
            cluster: proposal.cluster.map_or(0, |cluster| cluster.0),
            clients: BTreeMap::new(),
            closed: false,
        }
    }

    fn ask(
        identity: Option<&Identity>,
        has_log: bool,
        slot: u32,
        question: &ControlRequest,
    ) -> ControlAction {
        respond(&LocalState { identity, has_log, slot, client_address: "node-1:3000" }, question)
    }

    fn agreed() -> ControlResponse {
        ControlResponse::Agreed { client_address: "node-1:3000".into() }
    }

    #[test]
    fn a_blank_peer_records_cluster_and_id_before_it_agrees_and_begins_only_when_told() {
        let proposal = proposal(100);
        let agreement = ask(None, false, 1, &question(&proposal, 1));
        assert_eq!(agreement.reply, agreed());
        assert!(!agreement.begin);
        let recorded = agreement.record.unwrap();
        assert_eq!(recorded.cluster, proposal.cluster);
        assert_eq!(recorded.node.0, proposal.initial_members[1].node);
        assert!(!recorded.proposer);

        let again = ask(Some(&recorded), false, 1, &question(&proposal, 1));
        assert_eq!((again.reply, again.record), (agreed(), None), "asked again, it agrees again");

        let begun = ask(Some(&recorded), false, 1, &begin(&proposal));
        assert_eq!(begun.reply, ControlResponse::Begun);
        assert!(begun.begin, "the log is made before this answer leaves");
        let begun_again = ask(begun.record.as_ref(), true, 1, &begin(&proposal));
        assert_eq!((begun_again.reply, begun_again.begin), (ControlResponse::Begun, false));
    }

    #[test]
    fn a_new_proposal_replaces_one_that_never_started() {
        let (lost, next) = (proposal(100), proposal(200));
        let recorded = ask(None, false, 1, &question(&lost, 1)).record.unwrap();
        let agreement = ask(Some(&recorded), false, 1, &question(&next, 1));
        assert_eq!(agreement.reply, agreed());
        assert_eq!(agreement.record.unwrap().cluster, next.cluster);
        let stale = ask(Some(&recorded), false, 1, &begin(&next));
        assert!(
            matches!(stale.reply, ControlResponse::Rejected { .. }),
            "it has not recorded that proposal: {stale:?}"
        );
    }

    #[test]
    fn a_proposal_follows_the_settings_until_it_begins() {
        let first = proposal(100);
        let again = |peers: &BTreeMap<u32, String>| propose_again(first.clone(), 0, peers, || 900);
        assert_eq!(again(&peers()), first);

        let mut moved = peers();
        moved.insert(1, "elsewhere:3300".into());
        let second = again(&moved);
        assert_eq!(
            (second.cluster, second.initial_members[1].node),
            (first.cluster, first.initial_members[1].node)
        );
        assert_eq!(second.initial_members[1].peer_address, "elsewhere:3300");
        let recorded = ask(None, false, 1, &question(&first, 1)).record.unwrap();
        let agreement = ask(Some(&recorded), false, 1, &question(&second, 1));
        assert_eq!(agreement.record.unwrap().initial_members, second.initial_members);

        let alone = again(&[(0, "node-0:3300".to_string())].into());
        assert_eq!((alone.initial_members.len(), alone.cluster), (1, Some(ClusterId(900))));
        let agreed_to = Identity { proposer: false, ..first.clone() };
        assert!(propose_again(agreed_to, 0, &peers(), || 900).proposer);
    }

    #[test]
    fn a_member_never_bootstraps_again() {
        let (first, second) = (proposal(100), proposal(200));
        let member = ask(None, false, 1, &question(&first, 1)).record.unwrap();
        for asked in [question(&second, 1), begin(&second)] {
            let response = ask(Some(&member), true, 1, &asked);
            let cluster = first.cluster.unwrap().0;
            assert_eq!(
                response.reply,
                ControlResponse::Member { cluster, client_address: "node-1:3000".into() }
            );
            assert_eq!((response.record, response.begin), (None, false));
        }
    }

    #[test]
    fn a_new_node_joins_a_running_cluster_unless_it_is_an_initial_member() {
        let proposal = proposal(100);
        let cluster = proposal.cluster.unwrap();
        let agreed = ask(None, false, 1, &question(&proposal, 1)).record.unwrap();
        assert_eq!(ask(None, false, 1, &ControlRequest::Hello).reply, ControlResponse::NoMember);
        assert_eq!(ask(Some(&agreed), false, 1, &ControlRequest::Hello).reply, ControlResponse::NoMember);
        let member = ControlResponse::Member { cluster: cluster.0, client_address: "node-1:3000".into() };
        assert_eq!(ask(Some(&agreed), true, 1, &ControlRequest::Hello).reply, member);

        assert_eq!(on_existing_cluster(None, cluster), ExistingClusterAction::Join);
        assert_eq!(on_existing_cluster(Some(&agreed), cluster), ExistingClusterAction::Begin);
        assert_eq!(on_existing_cluster(Some(&agreed), ClusterId(cluster.0 + 1)), ExistingClusterAction::Join);
        let used = Identity { begun: true, ..agreed };
        assert_eq!(
            on_existing_cluster(Some(&used), cluster),
            ExistingClusterAction::Join,
            "an identity that may have voted is never taken up"
        );
    }

    #[test]
    fn invalid_requests_are_rejected_with_a_reason() {
        let proposal = proposal(100);
        let joining = Identity { initial_members: Vec::new(), ..proposal.clone() };
        let cases = [
            (ask(None, false, 2, &question(&proposal, 1)), "slot 1 was asked, but this node is slot 2"),
            (ask(Some(&proposal), false, 0, &question(&self::proposal(7), 0)), "only the lowest slot may"),
            (
                ask(Some(&Identity { proposer: false, ..joining }), false, 1, &question(&proposal, 1)),
                "about to join",
            ),
            (ask(None, false, 1, &begin(&proposal)), "has not agreed"),
            (
                ask(Some(&Identity { removed: true, ..proposal.clone() }), true, 0, &ControlRequest::Hello),
                "was removed from its cluster",
            ),
        ];
        for (response, expected) in cases {
            let ControlResponse::Rejected { why } = &response.reply else {
                panic!("{expected}: {response:?}")
            };
            assert!(why.contains(expected), "{why}");
            assert_eq!((response.record, response.begin), (None, false));
        }
    }

    #[test]
    fn all_initial_members_are_voters_with_their_addresses() {
        let proposal = proposal(100);
        let clients = BTreeMap::from([(2, "node-2:3000".to_string())]);
        let membership = first_membership(&proposal.initial_members, &clients);
        assert_eq!(membership.voters.len(), 3);
        let directory = Directory::from_context(&membership.context).unwrap();
        let last = directory.members.last().unwrap();
        assert_eq!(
            (last.slot, last.peer_address.as_str(), last.client_address.as_str()),
            (2, "node-2:3300", "node-2:3000")
        );
    }
}
