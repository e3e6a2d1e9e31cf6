//! How blank disks become a cluster: the lowest slot proposes, everyone records the proposal, then the first membership is
//! appended.
//!
//! Pure: decides questions and answers of a founding by what a disk has recorded. The shell transmits them, and calls
//! [`crate::data_dir::identity::save`] before it sends an answer whose [`Answer::record`] says so.
//!
//! Rules:
//! - The proposer records the cluster's and nodes' IDs before it asks anybody. It proposes only after it has reached every
//!   peer and none is a member of a cluster: a peer that agrees gives up what it agreed to before, which may have begun
//!   elsewhere.
//! - A blank peer records both before it agrees; the proposer's log begins only when all have agreed.
//! - A peer that agreed may agree to another proposal as long as nothing has begun: it has no log and has never voted, so
//!   the identity that it gives up was never used. A peer that has begun (it has a log) never agrees: whoever asks it has
//!   lost a disk and must join instead (hazard 20).

use crate::data_dir::identity::{Founder, Identity};
use crate::service::FIRST_ENTRIES;
use balsa_engine::directory::{Directory, Member};
use balsa_engine::status::ClusterId;
use balsa_raft::membership::Membership;
use balsa_raft::{Entry, EntryKind, Index, NodeId, Raft};
use balsa_store::FIRST_LEVEL;
use balsa_store::access::ANONYMOUS;
use balsa_store::command::{self, Command, Operation, PutRole, SetFeatureLevel};
use balsa_wire::cluster::ACCESS_LEVEL;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a founder asks at a peer's control call.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// "Are you a member of a cluster?" Asked before anything is proposed, and by nodes that wait: a blank disk must join a
    /// living cluster, not found another.
    Hello,
    /// "Do you agree to found this cluster?"
    Propose {
        /// The cluster.
        #[serde(with = "crate::data_dir::identity::hex_id")]
        cluster: u64,
        /// All founders, the proposer among them.
        founders: Vec<Founder>,
        /// The slot that is asked.
        slot: u32,
    },
    /// "All have agreed: begin."
    Begin {
        /// The cluster.
        #[serde(with = "crate::data_dir::identity::hex_id")]
        cluster: u64,
        /// The founders' client addresses by slot, which the first membership has in addition to the proposal. Empty if the
        /// proposer has restarted since: then its log has them, and the others learn them from the leader.
        #[serde(default)]
        clients: BTreeMap<u32, String>,
        /// Callers without a name may do nothing in the new cluster.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        closed: bool,
    },
}

/// What founders agree on beside their IDs.
#[derive(Clone, PartialEq, Debug)]
pub struct First {
    /// The first membership.
    pub membership: Membership,
    /// See [`Question::Begin::closed`].
    pub closed: bool,
}

/// What a peer answers.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// It is not a member of any cluster that it knows to have begun.
    NoMember,
    /// It has recorded the proposal and waits to be told to begin.
    Agreed {
        /// Its client address.
        client_address: String,
    },
    /// It has begun.
    Begun,
    /// It is a member of a cluster already: the asker must join that one.
    Member {
        /// The cluster.
        #[serde(with = "crate::data_dir::identity::hex_id")]
        cluster: u64,
        /// The client address of this member.
        client_address: String,
    },
    /// It refuses.
    Refused {
        /// Why, for people to read.
        why: String,
    },
}

/// A peer's answer, and what it must do before it sends that.
#[derive(Clone, PartialEq, Debug)]
pub struct Answer {
    /// What to say.
    pub reply: Reply,
    /// Record this first.
    pub record: Option<Identity>,
    /// Create the log and start the engine first.
    pub begin: bool,
}

/// What a founder's log begins with, once it is told to begin.
pub fn first_of(identity: &Identity, question: &Question) -> Option<First> {
    match question {
        Question::Begin { clients, closed, .. } if !clients.is_empty() => {
            Some(First { membership: first_membership(&identity.founders, clients), closed: *closed })
        }
        _ => None,
    }
}

/// What a peer knows about itself when it is asked.
#[derive(Clone, PartialEq, Debug)]
pub struct Asked<'a> {
    /// Its identity, if it has one.
    pub identity: Option<&'a Identity>,
    /// It has a log: it may have voted.
    pub has_log: bool,
    /// Its slot, according to its own settings.
    pub slot: u32,
    /// Its client address.
    pub client_address: &'a str,
}

/// A proposal for blank founders, with ids from `mint` (never 0).
pub fn propose(slot: u32, peers: &BTreeMap<u32, String>, mut mint: impl FnMut() -> u64) -> Identity {
    let cluster = ClusterId(mint());
    let founder = |(slot, address): (&u32, &String)| Founder {
        slot: *slot,
        node: mint(),
        peer_address: address.clone(),
    };
    let founders: Vec<Founder> = peers.iter().map(founder).collect();
    let own = founders.iter().find(|founder| founder.slot == slot).map_or(0, |founder| founder.node);
    assert!(own != 0, "slot {slot} proposes a founding that it is not part of: {founders:?}");
    Identity {
        cluster: Some(cluster),
        node: NodeId(own),
        slot: Some(slot),
        founders,
        proposer: true,
        founded: false,
        begun: false,
        removed: false,
        members: Vec::new(),
    }
}

/// Adapts a recorded proposal to the current settings: as long as there is only a proposal, nothing has begun. The same
/// slots keep their IDs, wherever they are; other slots make another cluster.
pub fn propose_again(
    recorded: Identity,
    slot: u32,
    peers: &BTreeMap<u32, String>,
    mint: impl FnMut() -> u64,
) -> Identity {
    if !recorded.proposer || !recorded.founders.iter().map(|founder| &founder.slot).eq(peers.keys()) {
        return propose(slot, peers, mint);
    }
    let founders = recorded.founders.into_iter().zip(peers.values());
    let founders = founders.map(|(founder, address)| Founder { peer_address: address.clone(), ..founder });
    Identity { founders: founders.collect(), ..recorded }
}

/// A peer's answer to a question.
pub fn answer(asked: &Asked<'_>, question: &Question) -> Answer {
    let only = |reply| Answer { reply, record: None, begin: false };
    if asked.identity.is_some_and(|identity| identity.removed) {
        let why = "this node was removed from its cluster: ask another".to_string();
        return only(Reply::Refused { why });
    }
    if let (Some(identity), true) = (asked.identity, asked.has_log) {
        let cluster = identity.cluster.map_or(0, |cluster| cluster.0);
        let same = match question {
            Question::Hello => false,
            Question::Propose { cluster: proposed, .. } | Question::Begin { cluster: proposed, .. } => {
                *proposed == cluster
            }
        };
        return only(if same {
            Reply::Begun
        } else {
            Reply::Member { cluster, client_address: asked.client_address.to_string() }
        });
    }
    match question {
        Question::Hello => only(Reply::NoMember),
        Question::Propose { cluster, founders, slot } => {
            let agreed = Reply::Agreed { client_address: asked.client_address.to_string() };
            if *slot != asked.slot {
                let why = format!(
                    "slot {slot} was asked, but this node is slot {}: check its settings",
                    asked.slot
                );
                return only(Reply::Refused { why });
            }
            if let Some(identity) = asked.identity {
                if identity.proposer {
                    let why =
                        "this node proposes a founding itself, but only the lowest slot may".to_string();
                    return only(Reply::Refused { why });
                }
                if identity.founders.is_empty() {
                    let why = "this node is about to join a cluster".to_string();
                    return only(Reply::Refused { why });
                }
                if identity.cluster == Some(ClusterId(*cluster)) && identity.founders == *founders {
                    return only(agreed);
                }
            }
            let Some(own) = founders.iter().find(|founder| founder.slot == asked.slot) else {
                let why = format!("slot {} is not among the founders", asked.slot);
                return only(Reply::Refused { why });
            };
            let record = Identity {
                cluster: Some(ClusterId(*cluster)),
                node: NodeId(own.node),
                slot: Some(asked.slot),
                founders: founders.clone(),
                proposer: false,
                founded: false,
                begun: false,
                removed: false,
                members: Vec::new(),
            };
            Answer { reply: agreed, record: Some(record), begin: false }
        }
        Question::Begin { cluster, .. } => match asked.identity {
            Some(identity) if identity.cluster == Some(ClusterId(*cluster)) => {
                let record = Identity { founded: true, ..identity.clone() };
                Answer { reply: Reply::Begun, record: Some(record), begin: true }
            }
            _ => only(Reply::Refused { why: "this node has not agreed to that cluster".to_string() }),
        },
    }
}

/// What a disk without a log does when a peer says that it is a member of `cluster`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Beside {
    /// It agreed to found this very cluster, which has begun, so everyone had agreed: it begins, too.
    Begin,
    /// It has no part in that cluster yet: it joins under a new identity. If it already has an identity, that was never
    /// used.
    Join,
}

/// See [`Beside`].
pub fn beside(identity: Option<&Identity>, cluster: ClusterId) -> Beside {
    match identity {
        Some(own) if own.cluster == Some(cluster) && !own.founders.is_empty() && !own.begun => Beside::Begin,
        _ => Beside::Join,
    }
}

/// The entries with which the log of every founder begins: the first membership, and in a cluster with a key also what callers
/// without a name may do. There are always `FIRST_ENTRIES` then, so that a node with a key knows when it knows that.
pub fn first_entries(first: &First, has_key: bool) -> Vec<Entry> {
    let membership = Raft::bootstrap_entry(&first.membership);
    let entry = |operation| command::encode(&Command::of(operation));
    let closing = || {
        [
            entry(Operation::SetFeatureLevel(SetFeatureLevel { level: ACCESS_LEVEL })),
            entry(Operation::PutRole(PutRole { name: ANONYMOUS.to_owned(), role: None })),
        ]
    };
    let nothing =
        || [0; 2].map(|_| entry(Operation::SetFeatureLevel(SetFeatureLevel { level: FIRST_LEVEL })));
    let more = has_key.then(|| if first.closed { closing() } else { nothing() });
    let more = more.into_iter().flatten().zip(1..).map(|(data, behind)| Entry {
        index: Index(membership.index.0 + behind),
        term: membership.term,
        kind: EntryKind::Command,
        data,
    });
    let entries: Vec<Entry> = [membership.clone()].into_iter().chain(more).collect();
    assert!(!has_key || entries.len() as u64 == FIRST_ENTRIES, "listeners wait for {FIRST_ENTRIES} entries");
    entries
}

/// The first membership: all founders vote.
pub fn first_membership(founders: &[Founder], client_addresses: &BTreeMap<u32, String>) -> Membership {
    let mut directory = Directory::default();
    for founder in founders {
        directory.put(Member {
            id: founder.node,
            slot: founder.slot,
            peer_address: founder.peer_address.clone(),
            client_address: client_addresses.get(&founder.slot).cloned().unwrap_or_default(),
            promote: false,
        });
    }
    let voters = founders.iter().map(|founder| NodeId(founder.node)).collect();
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

    fn question(proposal: &Identity, slot: u32) -> Question {
        let cluster = proposal.cluster.map_or(0, |cluster| cluster.0);
        Question::Propose { cluster, founders: proposal.founders.clone(), slot }
    }

    fn begin(proposal: &Identity) -> Question {
        Question::Begin {
            cluster: proposal.cluster.map_or(0, |cluster| cluster.0),
            clients: BTreeMap::new(),
            closed: false,
        }
    }

    fn ask(identity: Option<&Identity>, has_log: bool, slot: u32, question: &Question) -> Answer {
        answer(&Asked { identity, has_log, slot, client_address: "node-1:3000" }, question)
    }

    fn agreed() -> Reply {
        Reply::Agreed { client_address: "node-1:3000".into() }
    }

    #[test]
    fn a_blank_peer_records_cluster_and_id_before_it_agrees_and_begins_only_when_told() {
        let proposal = proposal(100);
        let agreement = ask(None, false, 1, &question(&proposal, 1));
        assert_eq!(agreement.reply, agreed());
        assert!(!agreement.begin);
        let recorded = agreement.record.unwrap();
        assert_eq!(recorded.cluster, proposal.cluster);
        assert_eq!(recorded.node.0, proposal.founders[1].node);
        assert!(!recorded.proposer);

        let again = ask(Some(&recorded), false, 1, &question(&proposal, 1));
        assert_eq!((again.reply, again.record), (agreed(), None), "asked again, it agrees again");

        let begun = ask(Some(&recorded), false, 1, &begin(&proposal));
        assert_eq!(begun.reply, Reply::Begun);
        assert!(begun.begin, "the log is made before this answer leaves");
        let begun_again = ask(begun.record.as_ref(), true, 1, &begin(&proposal));
        assert_eq!((begun_again.reply, begun_again.begin), (Reply::Begun, false));
    }

    #[test]
    fn an_agreement_that_never_began_gives_way_to_another_proposal() {
        let (lost, next) = (proposal(100), proposal(200));
        let recorded = ask(None, false, 1, &question(&lost, 1)).record.unwrap();
        let agreement = ask(Some(&recorded), false, 1, &question(&next, 1));
        assert_eq!(agreement.reply, agreed());
        assert_eq!(agreement.record.unwrap().cluster, next.cluster);
        let stale = ask(Some(&recorded), false, 1, &begin(&next));
        assert!(matches!(stale.reply, Reply::Refused { .. }), "it has not recorded that proposal: {stale:?}");
    }

    #[test]
    fn a_proposal_follows_the_settings_until_it_begins() {
        let first = proposal(100);
        let again = |peers: &BTreeMap<u32, String>| propose_again(first.clone(), 0, peers, || 900);
        assert_eq!(again(&peers()), first);

        let mut moved = peers();
        moved.insert(1, "elsewhere:3300".into());
        let second = again(&moved);
        assert_eq!((second.cluster, second.founders[1].node), (first.cluster, first.founders[1].node));
        assert_eq!(second.founders[1].peer_address, "elsewhere:3300");
        let recorded = ask(None, false, 1, &question(&first, 1)).record.unwrap();
        let agreement = ask(Some(&recorded), false, 1, &question(&second, 1));
        assert_eq!(agreement.record.unwrap().founders, second.founders);

        let alone = again(&[(0, "node-0:3300".to_string())].into());
        assert_eq!((alone.founders.len(), alone.cluster), (1, Some(ClusterId(900))));
        let agreed_to = Identity { proposer: false, ..first.clone() };
        assert!(propose_again(agreed_to, 0, &peers(), || 900).proposer);
    }

    #[test]
    fn a_member_never_founds_again() {
        let (first, second) = (proposal(100), proposal(200));
        let member = ask(None, false, 1, &question(&first, 1)).record.unwrap();
        for asked in [question(&second, 1), begin(&second)] {
            let answer = ask(Some(&member), true, 1, &asked);
            let cluster = first.cluster.unwrap().0;
            assert_eq!(answer.reply, Reply::Member { cluster, client_address: "node-1:3000".into() });
            assert_eq!((answer.record, answer.begin), (None, false));
        }
    }

    #[test]
    fn a_blank_disk_beside_a_living_cluster_joins_it_and_a_founder_that_missed_the_word_begins() {
        let proposal = proposal(100);
        let cluster = proposal.cluster.unwrap();
        let agreed = ask(None, false, 1, &question(&proposal, 1)).record.unwrap();
        assert_eq!(ask(None, false, 1, &Question::Hello).reply, Reply::NoMember);
        assert_eq!(ask(Some(&agreed), false, 1, &Question::Hello).reply, Reply::NoMember);
        let member = Reply::Member { cluster: cluster.0, client_address: "node-1:3000".into() };
        assert_eq!(ask(Some(&agreed), true, 1, &Question::Hello).reply, member);

        assert_eq!(beside(None, cluster), Beside::Join);
        assert_eq!(beside(Some(&agreed), cluster), Beside::Begin);
        assert_eq!(beside(Some(&agreed), ClusterId(cluster.0 + 1)), Beside::Join);
        let used = Identity { begun: true, ..agreed };
        assert_eq!(
            beside(Some(&used), cluster),
            Beside::Join,
            "an identity that may have voted is never taken up"
        );
    }

    #[test]
    fn what_does_not_fit_is_refused_with_a_reason() {
        let proposal = proposal(100);
        let joining = Identity { founders: Vec::new(), ..proposal.clone() };
        let cases = [
            (ask(None, false, 2, &question(&proposal, 1)), "slot 1 was asked, but this node is slot 2"),
            (ask(Some(&proposal), false, 0, &question(&self::proposal(7), 0)), "only the lowest slot may"),
            (
                ask(Some(&Identity { proposer: false, ..joining }), false, 1, &question(&proposal, 1)),
                "about to join",
            ),
            (ask(None, false, 1, &begin(&proposal)), "has not agreed"),
            (
                ask(Some(&Identity { removed: true, ..proposal.clone() }), true, 0, &Question::Hello),
                "was removed from its cluster",
            ),
        ];
        for (answer, expected) in cases {
            let Reply::Refused { why } = &answer.reply else { panic!("{expected}: {answer:?}") };
            assert!(why.contains(expected), "{why}");
            assert_eq!((answer.record, answer.begin), (None, false));
        }
    }

    #[test]
    fn the_first_membership_has_all_founders_as_voters_with_their_addresses() {
        let proposal = proposal(100);
        let clients = BTreeMap::from([(2, "node-2:3000".to_string())]);
        let membership = first_membership(&proposal.founders, &clients);
        assert_eq!(membership.voters.len(), 3);
        let directory = Directory::from_context(&membership.context).unwrap();
        let last = directory.members.last().unwrap();
        assert_eq!(
            (last.slot, last.peer_address.as_str(), last.client_address.as_str()),
            (2, "node-2:3300", "node-2:3000")
        );
    }
}
