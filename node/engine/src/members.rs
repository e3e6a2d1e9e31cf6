//! Tracking of the other members: their liveness and addresses, the set of peers to connect to, and this
//! node's own removal.
//!
//! Removing a node takes three steps. While the entry is only appended, the node may still be needed and
//! stays connected. Once the entry commits, the node is told. After a grace period, it is disconnected. A
//! node that missed the entry learns of its removal when a member rejects its next stream.
//!
//! A node never infers its removal from silence, failed elections or a member list that may be out of date.
//! It trusts only the committed record of removed nodes ([`Directory::removed`]).

use super::Engine;
use super::clock::LeaderTime;
use super::directory::{self, Directory};
use super::event::{Effect, Tickets};
use super::health::Impairment;
use super::message::{BUILD, Build, MemberProgress, PeerMessage};
use super::status::{EtcdAddress, MemberStatus};
use crate::request::Unavailable;
use balsa_raft::{Index, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of remembered addresses that nodes reported for themselves and that differ from the
/// membership. At the limit, only the addresses of members and the leader are kept.
const MAX_INTRODUCED: usize = 16;
/// How long to stay connected to an election candidate that is not in this node's membership, in ms. This is
/// long enough to connect and receive the candidate's next vote request.
const CANDIDATE_TTL_MS: u64 = 10_000;
/// The limit on remembered software versions and etcd addresses of other nodes. Beyond the limit, only those
/// of members are added.
const BUILDS_MAX: usize = 64;
/// How long the leader and a removed node stay connected after the removal commits, in ms. In that time the
/// node learns of the commit, and gets responses to the requests that it forwarded.
const REMOVAL_GRACE_MS: u64 = 2_000;
/// The interval at which the leader broadcasts each member's progress and health, in ms.
const PROGRESS_INTERVAL_MS: u64 = 500;
/// How long a follower trusts the leader's last broadcast of member progress, in ms.
const PROGRESS_TTL_MS: u64 = 3_000;

/// This node's observations of other nodes, and the state of its own membership.
#[derive(Debug, Default)]
pub(super) struct Members {
    /// The time of the last message from each node, in ms on the engine's clock.
    heard_ms: BTreeMap<NodeId, u64>,
    /// The time at which each member first appeared in this node's membership.
    known_since_ms: BTreeMap<NodeId, u64>,
    /// The software build that each node reported. The map's size is bounded by the membership and
    /// [`BUILDS_MAX`].
    builds: BTreeMap<NodeId, Build>,
    /// The etcd address that each node reported. Bounded by the membership and [`BUILDS_MAX`].
    etcd_addresses: BTreeMap<NodeId, EtcdAddress>,
    /// Nodes whose self-reported address is not in this node's membership. Bounded by [`MAX_INTRODUCED`].
    introduced: BTreeMap<NodeId, Introduced>,
    /// Former members to which this node is still connected.
    leaving: BTreeMap<NodeId, Leaving>,
    /// The index of the last committed membership entry that has been processed.
    settled: Index,
    /// The time at which this node became leader, if it is the leader.
    leading_since_ms: Option<u64>,
    /// The leader's last broadcast of the members' replication progress: its sender, time of arrival and
    /// contents.
    standing: Option<(NodeId, u64, Vec<MemberProgress>)>,
    progress_sent_ms: u64,
    removal: Option<Removal>,
}

/// A node that reported an address which this node's membership does not contain.
///
/// While that node is the leader or a candidate, it is dialled at the reported address, because the local
/// membership may be out of date. A leader that gets no responses could never replicate the newer membership,
/// and a candidate may need this node's vote.
#[derive(Debug)]
struct Introduced {
    /// The peer address that the node reported.
    address: String,
    /// The time until which the node is dialled, because it has requested a vote or needs this node's
    /// reports.
    candidate_until_ms: Option<u64>,
}

#[derive(Debug)]
struct Leaving {
    address: String,
    /// The time at which to disconnect the former member. Set once its removal has committed.
    until_ms: Option<u64>,
}

/// The state of this node after its removal from the cluster.
#[derive(Debug)]
pub(super) struct Removal {
    /// The time at which to close all peer connections, or `None` if they are already closed.
    disconnect_at_ms: Option<u64>,
    /// The action that the node is waiting for.
    advice: &'static str,
    /// The error for every request.
    reason: Unavailable,
}

impl Removal {
    /// Describes the action that the removed node is waiting for, as a noun phrase for status output.
    pub(super) fn advice(&self) -> &'static str {
        self.advice
    }
}

impl Members {
    /// Records when this node became leader, or `None` if it is not the leader.
    pub(super) fn leader_changed(&mut self, leading_since_ms: Option<u64>) {
        if leading_since_ms.is_none() || self.leading_since_ms.is_none() {
            self.leading_since_ms = leading_since_ms;
        }
    }
}

impl<T: Tickets> Engine<T> {
    /// Updates the directory, the per-member state and the peer connections after a membership entry was
    /// appended or rolled back.
    pub(super) fn membership_changed(&mut self) {
        self.status_changed = true;
        let membership = self.raft.membership();
        let directory = match Directory::from_context(&membership.context) {
            Ok(directory) => directory,
            Err(error) => panic!("the directory in a membership entry cannot be read: {error}"),
        };
        let ids = self.other_members();
        let gone = (self.directory.members.iter())
            .map(|member| NodeId(member.id))
            .filter(|id| *id != self.config.id && directory.get(*id).is_none());
        let gone: Vec<(NodeId, Option<String>)> = gone.map(|id| (id, self.address_of(id, None))).collect();
        self.directory = directory;
        let (members, now) = (&mut self.members, self.now_ms);
        for (id, address) in gone {
            if let Some(address) = address {
                members.leaving.entry(id).or_insert(Leaving { address, until_ms: None });
            }
        }
        members.leaving.retain(|id, _| self.directory.get(*id).is_none());
        members.heard_ms.retain(|id, _| ids.contains(id));
        // Keep the build, disk and health reports of connected nodes that are not members too: such nodes
        // report their software build only once, and may be about to join.
        let known: BTreeSet<NodeId> = ids.union(&self.connected).copied().collect();
        members.builds.retain(|id, _| known.contains(id));
        members.etcd_addresses.retain(|id, _| known.contains(id));
        self.storage.keep(&known);
        self.health.keep(&known);
        members.introduced.retain(|id, introduced| {
            self.directory.get(*id).is_none_or(|member| member.peer_address != introduced.address)
        });
        members.known_since_ms.retain(|id, _| ids.contains(id));
        for id in ids {
            members.known_since_ms.entry(id).or_insert(now);
        }
        self.cancel_unneeded_snapshots();
        self.update_storage_full();
        self.set_peers();
    }

    /// Processes a newly committed membership: notifies removed nodes, possibly including this one, and
    /// schedules their disconnection.
    pub(super) fn maybe_settle_membership(&mut self) {
        if self.is_removed() {
            return self.reject_all_as_removed();
        }
        let at = self.raft.membership_index();
        if self.raft.is_changing_membership() || at <= self.members.settled {
            return;
        }
        self.members.settled = at;
        if self.address_filter.note_committed(&self.config, &self.directory) {
            self.status_changed = true;
            self.set_peers();
        }

        let until_ms = self.now_ms + if self.raft.is_leader() { REMOVAL_GRACE_MS } else { 0 };
        for leaving in self.members.leaving.values_mut() {
            leaving.until_ms.get_or_insert(until_ms);
        }
        let membership = self.raft.membership();
        let removed = self.directory.removed.iter().map(|id| NodeId(*id));
        let removed = removed.filter(|id| *id != self.config.id && !membership.is_member(*id)).collect();
        self.effects.push(Effect::SetRemoved(removed));
        self.expire_leaving();
        if self.directory.was_removed(self.config.id) && !self.raft.membership().is_member(self.config.id) {
            self.become_removed(Some(self.now_ms + REMOVAL_GRACE_MS));
        }
    }

    /// Marks this node as removed from the cluster, because a member rejected its peer connection for that
    /// reason.
    pub(super) fn handle_told_removed(&mut self, by: NodeId) {
        if !self.is_removed() {
            tracing::info!(node = %self.config.id, %by, "a member reports that this node was removed");
            self.become_removed(None);
        }
    }

    /// Stops serving requests, because a majority contradicts this node's data. The node keeps sending its
    /// reports.
    pub(super) fn leave_as_diverged(&mut self) {
        tracing::error!(node = %self.config.id, "this node has diverged from a majority of the voters, and stops serving requests");
        let advice = "its data to be set aside: a majority of the voters has other data";
        let reason = Unavailable::Diverged { ask: self.other_client_addresses() };
        self.members.removal = Some(Removal { disconnect_at_ms: None, advice, reason });
        self.effects.push(Effect::Diverged);
    }

    fn other_client_addresses(&self) -> String {
        let others = self.directory.members.iter().filter(|member| member.id != self.config.id.0);
        let ask: Vec<&str> = others.map(|member| member.client_address.as_str()).collect();
        if ask.is_empty() { "another member".to_string() } else { ask.join(", ") }
    }

    fn become_removed(&mut self, disconnect_at_ms: Option<u64>) {
        let returned = self.last_leader.is_none();
        let advice = if returned {
            "its data to be set aside: this node was removed from the cluster while it was away"
        } else {
            "a restart: this node was removed from the cluster. When started again, it sets its data aside and joins under \
             a new identity"
        };
        let ask = self.other_client_addresses();
        tracing::warn!(
            node = %self.config.id, term = %self.raft.term(), returned, ask,
            "this node was removed from the cluster"
        );
        self.members.removal =
            Some(Removal { disconnect_at_ms, advice, reason: Unavailable::Removed { ask } });
        self.status_changed = true;
        self.effects.push(Effect::Removed { returned });
        if disconnect_at_ms.is_none() {
            self.effects.push(Effect::SetPeers(Vec::new()));
        }
        self.reject_all_as_removed();
    }

    /// Fails all requests that are waiting for a leader, because this node has been removed from the cluster.
    fn reject_all_as_removed(&mut self) {
        let Some(reason) = self.removal().map(|removal| removal.reason.clone()) else { return };
        self.reject_writes_as_removed(&reason);
        self.reject_reads_as_removed(&reason);
        self.reject_admins_as_removed(&reason);
    }

    /// Returns whether this node's removal from the cluster is known to be committed.
    pub(super) fn is_removed(&self) -> bool {
        self.members.removal.is_some()
    }

    pub(super) fn removal(&self) -> Option<&Removal> {
        self.members.removal.as_ref()
    }

    /// Closes connections to removed members, and to election candidates that are not in the membership, once
    /// their grace period has passed.
    pub(super) fn expire_leaving(&mut self) {
        let now = self.now_ms;
        if let Some(removal) = &mut self.members.removal
            && removal.disconnect_at_ms.take_if(|until| *until <= now).is_some()
        {
            self.effects.push(Effect::SetPeers(Vec::new()));
        }
        let before = self.members.leaving.len();
        self.members.leaving.retain(|_, leaving| leaving.until_ms.is_none_or(|until| until > now));
        let mut is_over = self.members.leaving.len() < before;
        for introduced in self.members.introduced.values_mut() {
            is_over |= introduced.candidate_until_ms.take_if(|until| *until <= now).is_some();
        }
        if is_over {
            self.set_peers();
        }
    }

    pub(super) fn other_members(&self) -> BTreeSet<NodeId> {
        let mut known = self.raft.membership().members();
        known.remove(&self.config.id);
        known
    }

    /// Tells the driver which peers to connect to: the members, recently removed members, the leader and any
    /// election candidates. The leader and the candidates may be missing from an outdated membership.
    fn set_peers(&mut self) {
        if self.is_removed() {
            return; // a removed node keeps its peer connections until its grace period ends
        }
        let wanted = |(id, introduced): &(&NodeId, &Introduced)| {
            self.directory.get(**id).is_some()
                || self.raft.leader() == Some(**id)
                || introduced.candidate_until_ms.is_some()
        };
        let introduced = self.members.introduced.iter().filter(wanted);
        let mut introduced: BTreeMap<NodeId, String> =
            introduced.map(|(id, introduced)| (*id, introduced.address.clone())).collect();
        let mut peers: Vec<(NodeId, String)> = Vec::new();
        for id in self.other_members() {
            let address = self.address_of(id, introduced.remove(&id));
            peers.extend(address.map(|address| (id, address)));
        }
        for (id, leaving) in &self.members.leaving {
            introduced.remove(id);
            peers.push((*id, leaving.address.clone()));
        }
        peers.extend(introduced);
        // A new node that has not received a membership yet keeps its initial peers.
        if !self.raft.membership().voters.is_empty() || !peers.is_empty() {
            self.effects.push(Effect::SetPeers(peers));
        }
    }

    /// Recomputes the set of peers to connect to after a leader change, because the new leader may be known
    /// only by its self-reported address.
    pub(super) fn leader_may_be_introduced(&mut self) {
        if !self.members.introduced.is_empty() {
            self.set_peers();
        }
    }

    pub(super) fn introduce_to(&mut self, peer: NodeId) {
        let peer_address = self.config.peer_address.clone();
        let build = Build { feature_level: self.own_level(), ..BUILD.clone() };
        let is_low_on_disk = self.is_low_on_disk(self.config.id);
        // Report at least 1 free byte: on the wire, 0 means "not measured", so peers would keep showing the
        // previous free space for a full disk.
        let free_bytes = self.free_bytes(self.config.id).map_or(0, |free_bytes| free_bytes.max(1));
        let report = self.health.own_report().clone();
        let state = Some(Box::new(self.state_report(peer)));
        let etcd_address = self.config.etcd_address.clone();
        let message = PeerMessage::Introduce {
            peer_address,
            etcd_address,
            build,
            is_low_on_disk,
            free_bytes,
            report,
            state,
        };
        self.effects.push(Effect::Send { to: peer, message });
    }

    pub(super) fn introduce_to_all(&mut self) {
        for peer in self.connected.clone() {
            self.introduce_to(peer);
        }
    }

    /// Records the etcd address that another node reported.
    pub(super) fn note_etcd_address(&mut self, of: NodeId, address: EtcdAddress) {
        let addresses = &mut self.members.etcd_addresses;
        if self.directory.get(of).is_some() || addresses.len() < BUILDS_MAX {
            let before = addresses.insert(of, address.clone()).unwrap_or_default();
            self.status_changed |= before != address;
        }
    }

    pub(super) fn handle_introduction(&mut self, from: NodeId, peer_address: String, build: Build) {
        let is_member = self.other_members().contains(&from);
        if is_member || self.members.builds.len() < BUILDS_MAX {
            // Record the software builds of non-members too, because a node with an empty log knows no
            // members yet.
            self.members.builds.insert(from, build);
        }
        if peer_address.is_empty() || self.directory.was_removed(from) {
            return;
        }
        self.confirm_address(&peer_address);
        if self.directory.get(from).is_some_and(|member| member.peer_address == peer_address) {
            if self.members.introduced.remove(&from).is_some() {
                self.set_peers();
            }
            return; // the address that the peer reported matches its address in the membership
        }
        if self.members.introduced.len() >= MAX_INTRODUCED {
            let (leader, directory) = (self.raft.leader(), &self.directory);
            self.members.introduced.retain(|id, _| Some(*id) == leader || directory.get(*id).is_some());
        }
        let candidate_until_ms =
            self.members.introduced.get(&from).and_then(|known| known.candidate_until_ms);
        self.members.introduced.insert(from, Introduced { address: peer_address, candidate_until_ms });
        if is_member || self.raft.leader() == Some(from) || candidate_until_ms.is_some() {
            self.set_peers();
        }
    }

    /// Allows a [former address](crate::EngineConfig::former_addresses) to be dialled again.
    pub(super) fn confirm_address(&mut self, address: &str) {
        if self.address_filter.confirm(address) {
            self.status_changed = true;
            self.set_peers();
        }
    }

    /// Describes the wait of a relocated node that has no leader, and whose new address is not recorded yet.
    pub(super) fn relocation_wait(&self) -> Option<String> {
        let recorded = &self.directory.get(self.config.id)?.peer_address;
        let wait = "the peers in its settings. It has a new address, and dials the recorded ones only if its settings name one";
        (self.raft.leader().is_none() && self.address_filter.former().contains(recorded))
            .then(|| wait.to_owned())
    }

    /// Connects for a while to a node whose self-reported address is not in the membership, so that it can
    /// get a vote or a report.
    pub(super) fn connect_back(&mut self, from: NodeId) {
        let until_ms = self.now_ms + CANDIDATE_TTL_MS;
        let Some(introduced) = self.members.introduced.get_mut(&from) else { return };
        if introduced.candidate_until_ms.replace(until_ms).is_none() {
            self.set_peers();
        }
    }

    /// Returns the addresses at which to dial a member, separated by commas: the address configured for its
    /// slot, the one that it reported, and the one in the membership. The configured address is stale if
    /// another node has taken over the slot, and the membership's is stale if the member has moved.
    fn address_of(&self, id: NodeId, introduced: Option<String>) -> Option<String> {
        let member = self.directory.get(id);
        let fixed = member.and_then(|member| self.config.fixed_addresses.get(&member.slot));
        let recorded = member.map(|member| &member.peer_address);
        let recorded = recorded.filter(|address| self.address_filter.allows(address));
        let mut addresses: Vec<&str> = Vec::new();
        for address in fixed.into_iter().chain(&introduced).chain(recorded) {
            if !addresses.contains(&address.as_str()) {
                addresses.push(address);
            }
        }
        (!addresses.is_empty()).then(|| addresses.join(","))
    }

    pub(super) fn heard_from(&mut self, id: NodeId) {
        if !self.is_alive(id) {
            self.members.progress_sent_ms = 0; // The last broadcast is out of date.
        }
        self.members.heard_ms.insert(id, self.now_ms);
        self.awaiting_first_message.remove(&id);
    }

    /// Returns the software build that another node last reported.
    pub(super) fn reported_build(&self, id: NodeId) -> Option<&Build> {
        self.members.builds.get(&id)
    }

    /// As leader, returns whether a member has sent a message since this node was elected.
    pub(super) fn was_heard_while_leading(&self, id: NodeId) -> bool {
        let heard_ms = self.members.heard_ms.get(&id);
        heard_ms.zip(self.members.leading_since_ms).is_some_and(|(heard_ms, since_ms)| *heard_ms >= since_ms)
    }

    /// Returns whether a member has sent a message recently. Always true for this node.
    pub(super) fn is_alive(&self, id: NodeId) -> bool {
        let lately = |heard_ms: &u64| heard_ms + self.config.alive_ms >= self.now_ms;
        id == self.config.id || self.members.heard_ms.get(&id).is_some_and(lately)
    }

    /// Returns whether this node has been leader long enough to have heard from every live member. Before
    /// that, a member's silence means nothing.
    pub(super) fn has_led_long_enough(&self) -> bool {
        self.members.leading_since_ms.is_some_and(|since_ms| self.is_long_ago(since_ms))
            || self.other_members().is_empty()
    }

    /// As leader, returns whether a member has sent nothing recently, although this node has led long enough
    /// to have heard from it.
    pub(super) fn is_silent(&self, id: NodeId) -> bool {
        let known_since_ms = self.members.known_since_ms.get(&id);
        !self.is_alive(id)
            && self.has_led_long_enough()
            && known_since_ms.is_none_or(|since_ms| self.is_long_ago(*since_ms))
    }

    fn is_long_ago(&self, since_ms: u64) -> bool {
        since_ms + self.config.alive_ms < self.now_ms
    }

    /// As leader, periodically broadcasts the commit index and each member's progress and health, so that any
    /// node can report the cluster's status.
    pub(super) fn broadcast_progress(&mut self) {
        if !self.raft.is_leader() || self.now_ms < self.members.progress_sent_ms + PROGRESS_INTERVAL_MS {
            return;
        }
        self.members.progress_sent_ms = self.now_ms;
        // Followers before version 0.4 never request the commit index, and any single append may be lost.
        self.raft.announce_commit();
        // A leader with a damaged store renews no lease, so its time does not count.
        let time = (!self.is_damaged())
            .then(|| LeaderTime { term: self.raft.term().0, time_ms: self.clock.stamp(self.now_ms) });
        self.note_leader_time(time);
        let standing = |member: &directory::Member| self.observed_progress(NodeId(member.id));
        let members: Vec<MemberProgress> = self.directory.members.iter().filter_map(standing).collect();
        for to in self.other_members() {
            if self.connected.contains(&to) {
                let message = PeerMessage::Standing { members: members.clone(), time };
                self.effects.push(Effect::Send { to, message });
            }
        }
    }

    /// As leader, returns a member's replication progress and health. Returns `None` for a connected member
    /// that has not had time to respond to this leader.
    fn observed_progress(&self, id: NodeId) -> Option<MemberProgress> {
        if self.connected.contains(&id) && !self.is_alive(id) && !self.is_silent(id) {
            return None;
        }
        let matched = if id == self.config.id {
            self.raft.last_index()
        } else {
            self.raft.peer_status(id).map(|peer| peer.matched).unwrap_or_default()
        };
        let is_responsive = self.is_responsive(id);
        // A member that cannot store a new term answers no Raft message, but its reports still name the
        // cause.
        let is_explained =
            |fault| matches!(fault, Impairment::DiskFull | Impairment::DiskStalled) && self.is_reporting(id);
        let impairment = self.impairment(id).filter(|fault| is_responsive || is_explained(*fault));
        let alive = is_responsive && !impairment.is_some_and(Impairment::is_disabling);
        Some(MemberProgress { id, matched, alive, impairment })
    }

    /// Stores a broadcast of member progress if it comes from the current leader.
    pub(super) fn handle_progress(&mut self, from: NodeId, members: Vec<MemberProgress>) {
        if self.raft.leader() == Some(from) {
            self.members.standing = Some((from, self.now_ms, members));
        }
    }

    /// Returns a member's replication progress from the current leader's last broadcast, unless the broadcast
    /// is too old.
    fn reported_progress(&self, id: NodeId) -> Option<&MemberProgress> {
        let (by, at_ms, members) = self.members.standing.as_ref()?;
        if self.raft.leader() != Some(*by) || at_ms + PROGRESS_TTL_MS < self.now_ms {
            return None;
        }
        members.iter().find(|standing| standing.id == id)
    }

    /// Returns a member's status as this node sees it.
    pub(super) fn member_status(&self, member: &directory::Member) -> MemberStatus {
        let id = NodeId(member.id);
        let own = id == self.config.id;
        let standing = if self.raft.is_leader() {
            self.observed_progress(id)
        } else {
            self.reported_progress(id).copied()
        };
        // Fall back to the member's own health report: there may be no leader, or a leader of an older build
        // that ignores health reports.
        let reported = || self.impairment(id).filter(|_| own || standing.is_none_or(|it| it.alive));
        let impairment = standing.and_then(|it| it.impairment).or_else(reported);
        let is_disabled = impairment.is_some_and(Impairment::is_disabling);
        let build = if own { Some(&*BUILD) } else { self.members.builds.get(&id) };
        let etcd_address =
            if own { Some(&self.config.etcd_address) } else { self.members.etcd_addresses.get(&id) };
        // A member that waits to heal sends nothing but reports.
        let heard_ms = self.members.heard_ms.get(&id).copied().max(self.last_report_of_loss_ms(id));

        MemberStatus {
            id,
            slot: member.slot,
            peer_address: member.peer_address.clone(),
            client_address: member.client_address.clone(),
            etcd_address: etcd_address.cloned().unwrap_or_default(),
            voter: self.raft.membership().voters.contains(&id),
            promote: member.promote,
            // A leader starts its term with a match index of 0 for every member, whatever the member has.
            match_index: standing.map(|it| it.matched).filter(|matched| *matched > Index::ZERO),
            active: if is_disabled { Some(false) } else { standing.map(|it| it.alive) },
            impairment,
            is_damaged: impairment == Some(Impairment::StoreDamaged) || self.repair_index(id).is_some(),
            version: build.map(|build| build.version.clone()),
            feature_level: self.reported_level(id),
            is_low_on_disk: self.is_low_on_disk(id),
            heard_ms_ago: match own {
                true => Some(0),
                false => heard_ms.map(|heard_ms| self.now_ms.saturating_sub(heard_ms)),
            },
            free_bytes: self.free_bytes(id),
        }
    }
}
