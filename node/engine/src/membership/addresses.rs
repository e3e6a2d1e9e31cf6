//! The address book: the peers that this node dials, and their addresses.
//!
//! These are mostly the members, at the addresses in the [`Directory`]. But that may be out of date, so nodes
//! also report their own addresses. A removed member stays in the book until it has learned of its removal.

use crate::config::EngineConfig;
use crate::directory::Directory;
use crate::membership::address_filter::AddressFilter;
use balsa_raft::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of remembered addresses that nodes reported for themselves and that differ from the
/// membership. At the limit, only the addresses of members and the leader are kept.
const MAX_INTRODUCED: usize = 16;
/// How long to stay connected to an election candidate that is not in this node's membership, in ms. This is
/// long enough to connect and receive the candidate's next vote request.
const CANDIDATE_TTL_MS: u64 = 10_000;

/// The addresses that this node knows beyond its settings and the directory. A method that returns `true` may
/// have changed the result of [`AddressBook::peers`].
#[derive(Debug)]
pub(crate) struct AddressBook {
    filter: AddressFilter,
    /// Nodes whose self-reported address is not in this node's membership. Bounded by [`MAX_INTRODUCED`].
    introduced: BTreeMap<NodeId, Introduced>,
    /// Former members to which this node is still connected.
    leaving: BTreeMap<NodeId, Leaving>,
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

impl AddressBook {
    pub(crate) fn new(config: &EngineConfig) -> AddressBook {
        AddressBook {
            filter: AddressFilter::new(config),
            introduced: BTreeMap::new(),
            leaving: BTreeMap::new(),
        }
    }

    /// Returns the peers to connect to: the `other_members`, recently removed members, the leader and any
    /// election candidates. The leader and the candidates may be missing from an outdated membership.
    pub(crate) fn peers(
        &self,
        config: &EngineConfig,
        directory: &Directory,
        other_members: BTreeSet<NodeId>,
        leader: Option<NodeId>,
    ) -> Vec<(NodeId, String)> {
        let mut reported = BTreeMap::new();
        for (&id, introduced) in &self.introduced {
            if directory.get(id).is_some() || leader == Some(id) || introduced.candidate_until_ms.is_some() {
                reported.insert(id, introduced.address.clone());
            }
        }

        // Members and former members are taken out of `reported`, so that no peer is listed twice.
        let mut peers = Vec::new();
        for id in other_members {
            if let Some(address) = self.address_of(config, directory, id, reported.remove(&id)) {
                peers.push((id, address));
            }
        }
        for (id, leaving) in &self.leaving {
            reported.remove(id);
            peers.push((*id, leaving.address.clone()));
        }
        peers.extend(reported);
        peers
    }

    /// Returns the recorded addresses that this node does not dial.
    pub(crate) fn former(&self) -> &BTreeSet<String> {
        self.filter.former()
    }

    /// Returns whether some node has reported an address that the membership lacks.
    pub(crate) fn has_introduced(&self) -> bool {
        !self.introduced.is_empty()
    }

    /// Follows a membership entry that was appended or rolled back.
    pub(crate) fn directory_changed(&mut self, config: &EngineConfig, old: &Directory, new: &Directory) {
        // A member that has left may be needed until its removal commits. Only `old` still has its address.
        for id in old.members.iter().map(|member| NodeId(member.id)) {
            let has_left = id != config.id && new.get(id).is_none();
            if has_left && let Some(address) = self.address_of(config, old, id, None) {
                self.leaving.entry(id).or_insert(Leaving { address, until_ms: None });
            }
        }

        // A removal may have been rolled back, and a reported address may have been recorded.
        self.leaving.retain(|id, _| new.get(*id).is_none());
        self.introduced.retain(|id, introduced| {
            new.get(*id).is_none_or(|member| member.peer_address != introduced.address)
        });
    }

    /// Lets the [`AddressFilter`] follow a committed membership.
    pub(crate) fn note_committed(&mut self, config: &EngineConfig, directory: &Directory) -> bool {
        self.filter.note_committed(config, directory)
    }

    /// Schedules the disconnection of the former members whose removal has just committed.
    pub(crate) fn disconnect_leaving_at(&mut self, until_ms: u64) {
        for leaving in self.leaving.values_mut() {
            leaving.until_ms.get_or_insert(until_ms);
        }
    }

    /// Allows a [former address](EngineConfig::former_addresses) to be dialled again.
    pub(crate) fn confirm(&mut self, address: &str) -> bool {
        self.filter.confirm(address)
    }

    /// Records the address that a node has reported for itself.
    pub(crate) fn introduce(
        &mut self,
        from: NodeId,
        address: String,
        is_member: bool,
        directory: &Directory,
        leader: Option<NodeId>,
    ) -> bool {
        let is_recorded = directory.get(from).is_some_and(|member| member.peer_address == address);
        if is_recorded {
            return self.introduced.remove(&from).is_some();
        }

        if self.introduced.len() >= MAX_INTRODUCED {
            self.introduced.retain(|id, _| Some(*id) == leader || directory.get(*id).is_some());
        }
        let candidate_until_ms = self.introduced.get(&from).and_then(|known| known.candidate_until_ms);
        self.introduced.insert(from, Introduced { address, candidate_until_ms });

        // Any other node's address is only kept for the case that it campaigns.
        is_member || leader == Some(from) || candidate_until_ms.is_some()
    }

    /// Dials a node at its reported address for a while, so that it can get a vote or a report.
    pub(crate) fn connect_back(&mut self, now_ms: u64, id: NodeId) -> bool {
        let Some(introduced) = self.introduced.get_mut(&id) else { return false };
        introduced.candidate_until_ms.replace(now_ms + CANDIDATE_TTL_MS).is_none()
    }

    /// Stops dialling the former members and candidates whose time has passed.
    pub(crate) fn expire(&mut self, now_ms: u64) -> bool {
        let count = self.leaving.len();
        self.leaving.retain(|_, leaving| leaving.until_ms.is_none_or(|until_ms| until_ms > now_ms));
        let mut has_expired = self.leaving.len() < count;

        for introduced in self.introduced.values_mut() {
            has_expired |= introduced.candidate_until_ms.take_if(|until_ms| *until_ms <= now_ms).is_some();
        }
        has_expired
    }

    /// Returns the addresses at which to dial a member, separated by commas: the address configured for its
    /// slot, the one that it reported, and the one in the membership. The configured address is stale if
    /// another node has taken over the slot, and the membership's is stale if the member has moved.
    fn address_of(
        &self,
        config: &EngineConfig,
        directory: &Directory,
        id: NodeId,
        reported: Option<String>,
    ) -> Option<String> {
        let member = directory.get(id);
        let fixed = member.and_then(|member| config.fixed_addresses.get(&member.slot));
        let recorded =
            member.map(|member| &member.peer_address).filter(|address| self.filter.allows(address));

        let mut addresses: Vec<&str> = Vec::new();
        for address in [fixed, reported.as_ref(), recorded].into_iter().flatten() {
            if !addresses.contains(&address.as_str()) {
                addresses.push(address);
            }
        }
        (!addresses.is_empty()).then(|| addresses.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::Member;
    use crate::tests::config;

    /// Returns a directory of the nodes 1 to `count`, of which the first is this node.
    fn directory(count: u32) -> Directory {
        let mut directory = Directory::default();
        for slot in 0..count {
            let peer_address = format!("node-{slot}");
            directory.put(Member { id: u64::from(slot) + 1, slot, peer_address, ..Member::default() });
        }
        directory
    }

    fn dialled(book: &AddressBook, directory: &Directory) -> Vec<String> {
        let others = directory.members[1..].iter().map(|member| NodeId(member.id)).collect();
        book.peers(&config(), directory, others, None).into_iter().map(|(_, address)| address).collect()
    }

    #[test]
    fn a_removed_member_is_dialled_until_its_removal_has_committed_and_its_time_has_passed() {
        let mut book = AddressBook::new(&config());
        book.directory_changed(&config(), &directory(3), &directory(2));
        assert_eq!(Vec::from_iter(book.leaving.keys()), [&NodeId(3)]);
        assert!(!book.expire(5_000) && !book.has_introduced());
        book.disconnect_leaving_at(7_000);
        assert!(!book.expire(6_999));
        assert_eq!(dialled(&book, &directory(2)), ["node-1", "node-2"]);

        assert!(book.expire(7_000));
        assert_eq!(dialled(&book, &directory(2)), ["node-1"]);
    }

    #[test]
    fn at_the_limit_only_the_addresses_of_members_and_the_leader_stay() {
        let (directory, leader) = (directory(2), Some(NodeId(9)));
        let mut book = AddressBook::new(&config());
        assert!(book.introduce(NodeId(2), "moved".into(), true, &directory, leader));
        assert!(book.introduce(NodeId(9), "leader".into(), false, &directory, leader));

        for id in (100..).take(MAX_INTRODUCED - 1) {
            assert_eq!(book.introduced.len() as u64, id - 98);
            assert!(!book.introduce(NodeId(id), "stranger".into(), false, &directory, leader));
        }
        let known: Vec<&str> = book.introduced.values().map(|node| node.address.as_str()).collect();
        assert_eq!(known, ["moved", "leader", "stranger"]);
    }

    #[test]
    fn a_non_member_is_dialled_only_while_it_needs_responses() {
        let mut book = AddressBook::new(&config());
        assert!(!book.introduce(NodeId(9), "new".into(), false, &directory(2), None));
        assert_eq!(dialled(&book, &directory(2)), ["node-1"]);

        assert!(book.connect_back(0, NodeId(9)));
        assert_eq!(dialled(&book, &directory(2)), ["node-1", "new"]);
        assert!(book.expire(CANDIDATE_TTL_MS));
        assert_eq!(dialled(&book, &directory(2)), ["node-1"]);
    }
}
