//! What this node knows about the other members, which nodes it keeps connections to, and whether it is still a member
//! itself.
//!
//! The removal of a node has three stages: it is appended (the node may still be needed, and is served), committed (the node
//! is told, and soon disconnected), and over. A removed node that has not seen the entry learns it when its next stream is
//! refused. Removal is never concluded from silence, from elections that fail, or from a list of members, which may be old:
//! only from the replicated record of removed nodes, once that is committed ([`Directory::removed`]).

use super::Engine;
use super::directory::{self, Directory};
use super::event::{Effect, Tickets};
use super::health::Impairment;
use super::message::{BUILD, Build, MemberStanding, PeerMessage};
use super::status::MemberStatus;
use balsa_raft::{Index, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// How many nodes may have introduced themselves at addresses that this node's membership does not have; beyond that, only
/// members and the leader are remembered.
const MAX_INTRODUCED: usize = 16;
/// How long a connection is kept to a node that asked for a vote and is not a member here, in ms: long enough to connect,
/// and for its next request.
const ASKS_MS: u64 = 10_000;
/// For how many nodes that are not members their builds are remembered.
const BUILDS_MAX: usize = 64;
/// How long a leader and a node whose removal has committed stay connected, in ms: to tell the node, and to answer what it
/// has forwarded.
const FAREWELL_MS: u64 = 2_000;
/// How often a leader tells the others what it knows about each, in ms.
const STANDING_INTERVAL_MS: u64 = 500;
/// How long the leader's word about the others is believed, in ms.
const STANDING_TTL_MS: u64 = 3_000;

/// What is known about the others, and about this node's own membership.
#[derive(Debug, Default)]
pub(super) struct Members {
    /// When each was last heard from, in ms of the engine's clock.
    heard_ms: BTreeMap<NodeId, u64>,
    /// Since when each has been in this node's membership. Bounded by that.
    known_since_ms: BTreeMap<NodeId, u64>,
    /// What each runs, as it said itself. Bounded by the membership and [`BUILDS_MAX`].
    builds: BTreeMap<NodeId, Build>,
    /// Nodes that this node's membership does not list, or lists at another address. At most [`MAX_INTRODUCED`].
    introduced: BTreeMap<NodeId, Introduced>,
    /// Former members that are still connected.
    leaving: BTreeMap<NodeId, Leaving>,
    /// The last committed membership entry that was handled.
    settled: Index,
    /// Since when this node has led.
    leading_since_ms: Option<u64>,
    /// What the leader said about the others, and when.
    standing: Option<(NodeId, u64, Vec<MemberStanding>)>,
    told_standing_ms: u64,
    removal: Option<Removal>,
}

/// A node that introduced itself at an address that this node's membership does not have. While it leads or asks for votes,
/// it is a peer there all the same, because this node's membership may be the older one, like that of a snapshot: a leader
/// that gets no answer cannot send the newer one, and without this node's vote there may be no leader.
#[derive(Debug)]
struct Introduced {
    /// Its address, as it said itself.
    address: String,
    /// It asked for a vote, and counts as a candidate until then.
    asks_until_ms: Option<u64>,
}

#[derive(Debug)]
struct Leaving {
    address: String,
    /// Its removal has committed, and it is disconnected at this time.
    until_ms: Option<u64>,
}

/// This node was removed.
#[derive(Debug)]
pub(super) struct Removal {
    /// When its connections end; `None`: they have ended.
    farewell_ms: Option<u64>,
    /// See [`Effect::Removed`].
    returned: bool,
    /// Client addresses of members.
    ask: String,
}

impl Removal {
    /// Whom to ask instead of this node.
    pub(super) fn ask(&self) -> &str {
        &self.ask
    }

    /// What people should know.
    pub(super) fn advice(&self) -> &'static str {
        match self.returned {
            true => "its data to be set aside: this node was removed from the cluster while it was away",
            false => {
                "a restart: this node was removed from the cluster. When started again, it sets its data aside and \
                 joins under a new identity"
            }
        }
    }
}

impl Members {
    /// This node has led since then, or does not lead.
    pub(super) fn leader_changed(&mut self, leading_since_ms: Option<u64>) {
        if leading_since_ms.is_none() || self.leading_since_ms.is_none() {
            self.leading_since_ms = leading_since_ms;
        }
    }
}

impl<T: Tickets> Engine<T> {
    /// The effective membership has changed: an entry was appended, or taken back.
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
        // A connected node says only once what it runs, and may be about to become a member.
        let known: BTreeSet<NodeId> = ids.union(&self.connected).copied().collect();
        members.builds.retain(|id, _| known.contains(id));
        self.storage.keep(&known);
        self.health.keep(&known);
        members.introduced.retain(|id, introduced| {
            self.directory.get(*id).is_none_or(|member| member.peer_address != introduced.address)
        });
        members.known_since_ms.retain(|id, _| ids.contains(id));
        for id in ids {
            members.known_since_ms.entry(id).or_insert(now);
        }
        self.give_up_snapshots();
        self.judge_storage();
        self.set_peers();
    }

    /// Handles a membership that has committed: nodes that left, possibly this one, are told and soon disconnected.
    pub(super) fn maybe_settle_membership(&mut self) {
        if self.is_removed() {
            return self.refuse_as_removed();
        }
        let at = self.raft.membership_index();
        if self.raft.is_changing_membership() || at <= self.members.settled {
            return;
        }
        self.members.settled = at;
        let until_ms = self.now_ms + if self.raft.is_leader() { FAREWELL_MS } else { 0 };
        for leaving in self.members.leaving.values_mut() {
            leaving.until_ms.get_or_insert(until_ms);
        }
        let membership = self.raft.membership();
        let removed = self.directory.removed.iter().map(|id| NodeId(*id));
        let removed = removed.filter(|id| *id != self.config.id && !membership.is_member(*id)).collect();
        self.effects.push(Effect::SetRemoved(removed));
        self.expire_leaving();
        if self.directory.was_removed(self.config.id) && !self.raft.membership().is_member(self.config.id) {
            self.become_removed(Some(self.now_ms + FAREWELL_MS));
        }
    }

    /// A member refused this node's stream because it was removed.
    pub(super) fn handle_told_removed(&mut self, by: NodeId) {
        if !self.is_removed() {
            tracing::info!(node = %self.config.id, %by, "a member says that this node was removed");
            self.become_removed(None);
        }
    }

    fn become_removed(&mut self, farewell_ms: Option<u64>) {
        let others = self.directory.members.iter().filter(|member| member.id != self.config.id.0);
        let ask: Vec<&str> = others.map(|member| member.client_address.as_str()).collect();
        let returned = self.last_leader.is_none();
        let ask = if ask.is_empty() { "another member".to_string() } else { ask.join(", ") };
        let removal = Removal { farewell_ms, returned, ask };
        tracing::warn!(
            node = %self.config.id, term = %self.raft.term(), returned, ask = removal.ask,
            "this node was removed from the cluster"
        );
        self.members.removal = Some(removal);
        self.status_changed = true;
        self.effects.push(Effect::Removed { returned });
        if farewell_ms.is_none() {
            self.effects.push(Effect::SetPeers(Vec::new()));
        }
        self.refuse_as_removed();
    }

    /// Answers everything that waits for a leader: this node will never have one.
    fn refuse_as_removed(&mut self) {
        let Some(ask) = self.removal().map(|removal| removal.ask().to_string()) else { return };
        self.refuse_writes_as_removed(&ask);
        self.refuse_reads_as_removed(&ask);
        self.refuse_admins_as_removed(&ask);
    }

    /// Whether this node was removed from the cluster, for certain.
    pub(super) fn is_removed(&self) -> bool {
        self.members.removal.is_some()
    }

    pub(super) fn removal(&self) -> Option<&Removal> {
        self.members.removal.as_ref()
    }

    /// Ends connections whose time is up.
    pub(super) fn expire_leaving(&mut self) {
        let now = self.now_ms;
        if let Some(removal) = &mut self.members.removal
            && removal.farewell_ms.take_if(|until| *until <= now).is_some()
        {
            self.effects.push(Effect::SetPeers(Vec::new()));
        }
        let before = self.members.leaving.len();
        self.members.leaving.retain(|_, leaving| leaving.until_ms.is_none_or(|until| until > now));
        let mut is_over = self.members.leaving.len() < before;
        for introduced in self.members.introduced.values_mut() {
            is_over |= introduced.asks_until_ms.take_if(|until| *until <= now).is_some();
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

    /// Peers are the members that this node knows, those that are leaving, the leader, and candidates, because this node's
    /// membership may be out of date.
    fn set_peers(&mut self) {
        if self.is_removed() {
            return; // unchanged, until the farewell is over
        }
        let wanted = |(id, introduced): &(&NodeId, &Introduced)| {
            self.directory.get(**id).is_some()
                || self.raft.leader() == Some(**id)
                || introduced.asks_until_ms.is_some()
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
        // A disk that does not know its membership yet keeps the peers that it was given.
        if !self.raft.membership().voters.is_empty() || !peers.is_empty() {
            self.effects.push(Effect::SetPeers(peers));
        }
    }

    /// There may be another leader, which may be known only by its own introduction.
    pub(super) fn leader_may_be_introduced(&mut self) {
        if !self.members.introduced.is_empty() {
            self.set_peers();
        }
    }

    pub(super) fn introduce_to(&mut self, peer: NodeId) {
        let peer_address = self.config.peer_address.clone();
        let build = Build { feature_level: self.own_level(), ..BUILD.clone() };
        let is_low_on_disk = self.is_low_on_disk(self.config.id);
        // On the wire, 0 means "not measured", and peers would keep showing the previous value for a full disk.
        let free_bytes = self.free_bytes(self.config.id).map_or(0, |free_bytes| free_bytes.max(1));
        let report = self.health.own_report().clone();
        let message = PeerMessage::Introduce { peer_address, build, is_low_on_disk, free_bytes, report };
        self.effects.push(Effect::Send { to: peer, message });
    }

    pub(super) fn introduce_to_all(&mut self) {
        for peer in self.connected.clone() {
            self.introduce_to(peer);
        }
    }

    pub(super) fn handle_introduction(&mut self, from: NodeId, peer_address: String, build: Build) {
        let is_member = self.other_members().contains(&from);
        if is_member || self.members.builds.len() < BUILDS_MAX {
            self.members.builds.insert(from, build); // a blank node knows no members yet
        }
        if peer_address.is_empty() || self.directory.was_removed(from) {
            return;
        }
        if self.directory.get(from).is_some_and(|member| member.peer_address == peer_address) {
            if self.members.introduced.remove(&from).is_some() {
                self.set_peers();
            }
            return; // the membership has the same address
        }
        if self.members.introduced.len() >= MAX_INTRODUCED {
            let (leader, directory) = (self.raft.leader(), &self.directory);
            self.members.introduced.retain(|id, _| Some(*id) == leader || directory.get(*id).is_some());
        }
        let asks_until_ms = self.members.introduced.get(&from).and_then(|known| known.asks_until_ms);
        self.members.introduced.insert(from, Introduced { address: peer_address, asks_until_ms });
        if is_member || self.raft.leader() == Some(from) || asks_until_ms.is_some() {
            self.set_peers();
        }
    }

    /// A node asks for a vote. If this node's membership does not list it, it needs a connection for the answer.
    pub(super) fn heard_candidate(&mut self, from: NodeId) {
        let until_ms = self.now_ms + ASKS_MS;
        let Some(introduced) = self.members.introduced.get_mut(&from) else { return };
        if introduced.asks_until_ms.replace(until_ms).is_none() {
            self.set_peers();
        }
    }

    /// Where to look for a member: at the address that the settings have for its slot, at the one that it gives itself, and
    /// at the one in the membership. The settings are out of date if the slot has a new holder; the membership is, if the
    /// member has moved.
    fn address_of(&self, id: NodeId, introduced: Option<String>) -> Option<String> {
        let member = self.directory.get(id);
        let fixed = member.and_then(|member| self.config.fixed_addresses.get(&member.slot));
        let recorded = member.map(|member| &member.peer_address);
        let mut addresses: Vec<&str> = Vec::new();
        for address in fixed.into_iter().chain(&introduced).chain(recorded) {
            if !addresses.contains(&address.as_str()) {
                addresses.push(address);
            }
        }
        (!addresses.is_empty()).then(|| addresses.join(","))
    }

    pub(super) fn heard_from(&mut self, id: NodeId) {
        self.members.heard_ms.insert(id, self.now_ms);
        self.unheard.remove(&id);
    }

    /// What another node runs, as it last said.
    pub(super) fn told_build(&self, id: NodeId) -> Option<&Build> {
        self.members.builds.get(&id)
    }

    /// As leader: whether a member was heard from since this node leads.
    pub(super) fn was_heard_while_leading(&self, id: NodeId) -> bool {
        let heard_ms = self.members.heard_ms.get(&id);
        heard_ms.zip(self.members.leading_since_ms).is_some_and(|(heard_ms, since_ms)| *heard_ms >= since_ms)
    }

    /// Whether a member was heard from recently. This node itself is alive.
    pub(super) fn is_alive(&self, id: NodeId) -> bool {
        let lately = |heard_ms: &u64| heard_ms + self.config.alive_ms >= self.now_ms;
        id == self.config.id || self.members.heard_ms.get(&id).is_some_and(lately)
    }

    /// As leader: whether the others have had time to report. A leader that has just been elected has heard nothing from
    /// them, and that says nothing about them.
    pub(super) fn others_had_their_time(&self) -> bool {
        self.members.leading_since_ms.is_some_and(|since_ms| self.is_long_ago(since_ms))
            || self.other_members().is_empty()
    }

    /// As leader: whether a member has had time to report, and was not heard from.
    pub(super) fn is_silent(&self, id: NodeId) -> bool {
        let known_since_ms = self.members.known_since_ms.get(&id);
        !self.is_alive(id)
            && self.others_had_their_time()
            && known_since_ms.is_none_or(|since_ms| self.is_long_ago(*since_ms))
    }

    fn is_long_ago(&self, since_ms: u64) -> bool {
        since_ms + self.config.alive_ms < self.now_ms
    }

    /// As leader: tells the others what it knows about each, so that any node can say how the cluster is.
    pub(super) fn tell_standing(&mut self) {
        if !self.raft.is_leader() || self.now_ms < self.members.told_standing_ms + STANDING_INTERVAL_MS {
            return;
        }
        self.members.told_standing_ms = self.now_ms;
        let standing = |member: &directory::Member| self.observed_standing(NodeId(member.id));
        let members: Vec<MemberStanding> = self.directory.members.iter().map(standing).collect();
        for to in self.other_members() {
            if self.connected.contains(&to) {
                let message = PeerMessage::Standing { members: members.clone() };
                self.effects.push(Effect::Send { to, message });
            }
        }
    }

    /// As leader: returns the state of a member.
    fn observed_standing(&self, id: NodeId) -> MemberStanding {
        let matched = if id == self.config.id {
            self.raft.last_index()
        } else {
            self.raft.peer_status(id).map(|peer| peer.matched).unwrap_or_default()
        };
        let is_responsive = self.is_responsive(id);
        let impairment = self.impairment(id).filter(|_| is_responsive);
        let alive = is_responsive && !impairment.is_some_and(Impairment::is_disabling);
        MemberStanding { id, matched, alive, impairment }
    }

    /// What the leader knows about each member.
    pub(super) fn handle_standing(&mut self, from: NodeId, members: Vec<MemberStanding>) {
        if self.raft.leader() == Some(from) {
            self.members.standing = Some((from, self.now_ms, members));
        }
    }

    /// What the leader recently said about a member.
    fn told_standing(&self, id: NodeId) -> Option<&MemberStanding> {
        let (by, at_ms, members) = self.members.standing.as_ref()?;
        if self.raft.leader() != Some(*by) || at_ms + STANDING_TTL_MS < self.now_ms {
            return None;
        }
        members.iter().find(|standing| standing.id == id)
    }

    /// A member as this node knows it.
    pub(super) fn member_status(&self, member: &directory::Member) -> MemberStatus {
        let id = NodeId(member.id);
        let own = id == self.config.id;
        let standing = if self.raft.is_leader() {
            Some(self.observed_standing(id))
        } else {
            self.told_standing(id).copied()
        };
        // A leader of an older build ignores the members' reports, and without a leader they are all there is.
        let reported = || self.impairment(id).filter(|_| own || standing.is_none_or(|it| it.alive));
        let impairment = standing.and_then(|it| it.impairment).or_else(reported);
        let is_disabled = impairment.is_some_and(Impairment::is_disabling);
        let build = if own { Some(&*BUILD) } else { self.members.builds.get(&id) };
        MemberStatus {
            id,
            slot: member.slot,
            peer_address: member.peer_address.clone(),
            client_address: member.client_address.clone(),
            voter: self.raft.membership().voters.contains(&id),
            promote: member.promote,
            match_index: standing.map(|it| it.matched),
            active: if is_disabled { Some(false) } else { standing.map(|it| it.alive) },
            impairment,
            version: build.map(|build| build.version.clone()),
            feature_level: self.told_level(id),
            is_low_on_disk: self.is_low_on_disk(id),
            heard_ms_ago: match own {
                true => Some(0),
                false => self.members.heard_ms.get(&id).map(|heard_ms| self.now_ms.saturating_sub(*heard_ms)),
            },
            free_bytes: self.free_bytes(id),
        }
    }
}
