//! All nodes, all messages, and everything that was ever true: a state of the search, represented by a few numbers.
//!
//! The network is a set that only grows: a message that was sent may arrive at any time, in any order, repeatedly, or never.
//! Equal messages are stored once. Only messages that can no longer have an effect are removed: answers in a term that their
//! receiver has durably left, and pre-vote requests that can only be refused.
//!
//! A complete core needs kilobytes, but there are few different ones, and worlds are combinations of them. So each site,
//! message, set of messages and truth is stored once in [`Tables`] and has a number, and the effect of an input on a site is
//! only computed once. A world needs 52 bytes, and a step a few look-ups.

use crate::properties::{Step, Truth, check_log_matching};
use crate::site::{Facts, Input, Question, Site};
use balsa_raft::{Body, Change, Membership, Message, NodeId, Role};
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasherDefault, Hash};
use std::panic::{AssertUnwindSafe, catch_unwind};
use xxhash_rust::xxh3::Xxh3Default;

type Hashed<K, V> = HashMap<K, V, BuildHasherDefault<Xxh3Default>>;

/// The largest number of nodes in a world.
pub const MAX_NODES: usize = 4;

/// Something that has happened before the search begins. The nodes in a scene, numbered from 1, only reach each other.
#[derive(Clone, Copy, Debug)]
pub enum Scene {
    /// The first node's timer runs out, and the others elect it. Its first entry has not been written anywhere yet.
    Elect(&'static [u64]),
    /// The nodes continue until nothing is left to do.
    Settle(&'static [u64]),
}

/// What may happen, and how often.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// The name of the bounds.
    pub name: &'static str,
    /// A description.
    pub about: &'static str,
    /// The number of initial voters.
    pub voters: u64,
    /// The number of blank nodes that are not members at first.
    pub blank: u64,
    /// No node starts an election beyond this term. The cluster is founded in term 1.
    pub max_term: u64,
    /// How many election timers run out, over all nodes.
    pub timeouts: u8,
    /// How many heartbeats leaders send.
    pub heartbeats: u8,
    /// How many proposals there are.
    pub proposals: u8,
    /// How many crashes there are.
    pub crashes: u8,
    /// How many membership changes there are; [`Bounds::change`] defines them.
    pub changes: u8,
    /// How many leadership transfers there are.
    pub transfers: u8,
    /// How many times a leader checks its quorum, or a node loses patience with its leader.
    pub patience: u8,
    /// How many times a follower loses the connection to its leader.
    pub disconnects: u8,
    /// The membership change.
    pub change: Vec<Change>,
    /// How many reads there are.
    pub reads: u8,
    /// Whether writes complete at once.
    pub fast_disks: bool,
    /// What has happened before, without counting towards the limits above: a start that a search would only reach late.
    pub opening: Vec<Scene>,
}

/// How often each event may still happen.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Budget {
    timeouts: u8,
    heartbeats: u8,
    proposals: u8,
    crashes: u8,
    changes: u8,
    transfers: u8,
    patience: u8,
    disconnects: u8,
    reads: u8,
}

/// A state of the search.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct World {
    sites: [u32; MAX_NODES],
    /// The messages that may arrive at each node.
    inboxes: [u32; MAX_NODES],
    truth: u32,
    budget: Budget,
    /// A follower's question on its way.
    question: Option<Question>,
}

/// An event at a node (numbered from 0).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Action {
    /// The node.
    pub node: u8,
    /// The event.
    pub input: Input,
}

/// A violated property, and how it was violated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Broken(pub String);

/// The effect of an input on a site.
#[derive(Clone, Debug)]
struct Outcome {
    site: u32,
    sent: Box<[u32]>,
}

/// Everything that worlds refer to by number.
#[derive(Debug, Default)]
pub struct Tables {
    sites: Vec<Site>,
    facts: Vec<Facts>,
    site_numbers: Hashed<u128, u32>,
    messages: Vec<Message>,
    message_numbers: Hashed<String, u32>,
    sets: Vec<Box<[u32]>>,
    set_numbers: Hashed<Box<[u32]>, u32>,
    truths: Vec<Truth>,
    truth_numbers: Hashed<Truth, u32>,
    outcomes: Hashed<(u32, Input), Result<Outcome, String>>,
    /// The set after messages were added to another, by the receiver's durable term.
    deliveries: Hashed<(u32, Box<[u32]>, u64), u32>,
    matching: HashSet<(u32, u32), BuildHasherDefault<Xxh3Default>>,
    buffer: String,
}

/// The model: bounds and tables.
#[derive(Debug)]
pub struct Model {
    bounds: Bounds,
    tables: Tables,
    start: Option<World>,
}

impl Model {
    /// A model without any states yet.
    pub fn new(bounds: Bounds) -> Model {
        let nodes = bounds.voters + bounds.blank;
        assert!(nodes as usize <= MAX_NODES, "{nodes} nodes; worlds have room for {MAX_NODES}");
        Model { bounds, tables: Tables::default(), start: None }
    }

    /// The bounds.
    pub fn bounds(&self) -> &Bounds {
        &self.bounds
    }

    /// The initial world: a founded cluster in which nothing has happened except the opening.
    pub fn initial(&mut self) -> World {
        let membership = Membership::of_voters((1..=self.bounds.voters).map(NodeId));
        let nobody = self.tables.set(Vec::new());
        let mut world = World {
            sites: [u32::MAX; MAX_NODES],
            inboxes: [nobody; MAX_NODES],
            truth: self.tables.truth(&Truth::default()),
            budget: Budget {
                timeouts: self.bounds.timeouts,
                heartbeats: self.bounds.heartbeats,
                proposals: self.bounds.proposals,
                crashes: self.bounds.crashes,
                changes: self.bounds.changes,
                transfers: self.bounds.transfers,
                patience: self.bounds.patience,
                disconnects: self.bounds.disconnects,
                reads: self.bounds.reads,
            },
            question: None,
        };
        for at in 0..self.nodes() {
            let id = NodeId(at as u64 + 1);
            let founder = id.0 <= self.bounds.voters;
            let site = if founder { Site::founder(id, &membership) } else { Site::blank(id) };
            world.sites[at] = self.tables.site(site);
        }
        if self.bounds.opening.is_empty() {
            self.start = Some(world);
        }
        for scene in self.bounds.opening.clone() {
            self.play(&mut world, scene);
        }
        world
    }

    fn play(&mut self, world: &mut World, scene: Scene) {
        let (Scene::Elect(nodes) | Scene::Settle(nodes)) = scene;
        let index = |id: u64| id as usize - 1;
        let act = |model: &mut Model, world: &mut World, id: u64, input| {
            let action = Action { node: index(id) as u8, input };
            let done = model.apply(world, action);
            done.unwrap_or_else(|Broken(why)| panic!("{}, {scene:?}: {why}", model.bounds.name));
        };
        let mut heard = HashSet::new();
        if let Scene::Elect(_) = scene {
            act(self, world, nodes[0], Input::Timeout);
        }
        loop {
            let first = &self.tables.facts[world.sites[index(nodes[0])] as usize];
            if matches!(scene, Scene::Elect(_)) && first.role == Role::Leader {
                return;
            }
            let next = nodes.iter().find_map(|&id| {
                if self.tables.facts[world.sites[index(id)] as usize].is_writing {
                    return Some((id, Input::Persist));
                }
                let inbox = &self.tables.sets[world.inboxes[index(id)] as usize];
                let from = |message: &u32| self.tables.messages[*message as usize].from.0;
                let message =
                    inbox.iter().find(|message| nodes.contains(&from(message)) && !heard.contains(*message));
                message.map(|&message| (id, Input::Deliver(message)))
            });
            match next {
                Some((id, input)) => {
                    if let Input::Deliver(message) = input {
                        heard.insert(message);
                    }
                    act(self, world, id, input);
                }
                None => break,
            }
        }
        assert!(matches!(scene, Scene::Settle(_)), "{}: {scene:?} elects nobody", self.bounds.name);
    }

    fn nodes(&self) -> usize {
        (self.bounds.voters + self.bounds.blank) as usize
    }

    /// All events that may happen next.
    pub fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        let budget = world.budget;
        // The founders are interchangeable, so let the first timer that runs out be that of the first node.
        let untouched = self.start == Some(*world);
        for at in 0..self.nodes() {
            let facts = &self.tables.facts[world.sites[at] as usize];
            let mut may = |allowed: bool, input: Input| {
                if allowed {
                    actions.push(Action { node: at as u8, input });
                }
            };
            if untouched {
                may(at == 0, Input::Timeout);
                continue;
            }
            for &message in &self.tables.sets[world.inboxes[at] as usize] {
                may(true, Input::Deliver(message));
            }
            let leads = facts.role == Role::Leader;
            may(facts.is_writing, Input::Persist);
            may(!leads && budget.timeouts > 0 && facts.term.0 < self.bounds.max_term, Input::Timeout);
            may(leads && budget.heartbeats > 0, Input::Heartbeat);
            may(leads && budget.patience > 0, Input::Timeout);
            let follows = !leads && facts.leader.is_some() && facts.role == Role::Follower;
            may(follows && budget.patience > 0, Input::Patience);
            if let Some(leader) = facts.leader {
                may(follows && budget.disconnects > 0, Input::ConnectionLost(leader.0));
            }
            may(leads && budget.proposals > 0, Input::Propose);
            let committed = self.tables.truths[world.truth as usize].committed.len() as u64;
            may(leads && budget.reads > 0, Input::Read(committed));
            may(follows && budget.reads > 0 && world.question.is_none(), Input::Ask);
            if let Some(question) = world.question {
                may(usize::from(question.to) == at + 1, Input::Answer(question));
            }
            may(leads && budget.changes > 0, Input::Change);
            if leads && budget.transfers > 0 && facts.term.0 < self.bounds.max_term {
                for &to in facts.membership.voters.iter().filter(|to| to.0 != at as u64 + 1) {
                    may(true, Input::Transfer(to.0));
                }
            }
            may(budget.crashes > 0, Input::Crash);
        }
    }

    /// The world after an action; `None`: nothing changes.
    pub fn next(&mut self, world: &World, action: Action) -> Result<Option<World>, Broken> {
        let mut next = *world;
        let leads = |facts: &Facts| facts.role == Role::Leader;
        match action.input {
            Input::Heartbeat => next.budget.heartbeats -= 1,
            Input::Propose => next.budget.proposals -= 1,
            Input::Change => next.budget.changes -= 1,
            Input::Transfer(_) => next.budget.transfers -= 1,
            Input::Crash => next.budget.crashes -= 1,
            Input::Patience => next.budget.patience -= 1,
            Input::ConnectionLost(_) => next.budget.disconnects -= 1,
            Input::Read(_) => next.budget.reads -= 1,
            Input::Ask => {
                next.budget.reads -= 1;
                next.question = self.question(world, action.node);
            }
            Input::Answer(_) => next.question = None,
            Input::Timeout if leads(&self.tables.facts[world.sites[action.node as usize] as usize]) => {
                next.budget.patience -= 1;
            }
            Input::Timeout => next.budget.timeouts -= 1,
            Input::Deliver(_) | Input::Persist => {}
        }
        self.apply(&mut next, action)?;
        if self.bounds.fast_disks {
            let persist = Action { input: Input::Persist, ..action };
            while self.tables.facts[next.sites[action.node as usize] as usize].is_writing {
                self.apply(&mut next, persist)?;
            }
        }
        let state = |world: &World| (world.sites, world.inboxes, world.truth, world.question);
        Ok((state(&next) != state(world)).then_some(next))
    }

    /// What a follower would ask now.
    fn question(&self, world: &World, node: u8) -> Option<Question> {
        let facts = &self.tables.facts[world.sites[usize::from(node)] as usize];
        let committed = self.tables.truths[world.truth as usize].committed.len();
        let small = |number: u64| u8::try_from(number).expect("a small world");
        Some(Question {
            from: node + 1,
            to: small(facts.leader?.0),
            term: small(facts.term.0),
            committed: small(committed as u64),
        })
    }

    fn apply(&mut self, world: &mut World, action: Action) -> Result<(), Broken> {
        let at = action.node as usize;
        let before = world.sites[at];
        let outcome = self.tables.outcome(before, action.input, &self.bounds.change);
        let Outcome { site, sent } = outcome.map_err(Broken)?;
        world.sites[at] = site;
        if site == before && sent.is_empty() {
            return Ok(());
        }
        let tables = &mut self.tables;
        let nodes = (self.bounds.voters + self.bounds.blank) as usize;
        let changed = tables.observe(world, at, before, &sent, action.input == Input::Crash, nodes)?;
        if let Some(truth) = changed {
            world.truth = tables.truth(&truth);
        }
        // Add the sent messages to the inboxes, and remove those that can no longer have an effect from the node's own
        // inbox.
        for to in 0..nodes {
            let added: Vec<u32> = sent
                .iter()
                .copied()
                .filter(|message| tables.messages[*message as usize].to.0 == to as u64 + 1)
                .collect();
            if !added.is_empty() || to == at {
                world.inboxes[to] = tables.deliver(world.inboxes[to], added, world.sites[to]);
            }
        }
        Ok(())
    }

    /// The world as text.
    pub fn show(&self, world: &World) -> String {
        let mut text = String::new();
        for at in 0..self.nodes() {
            let facts = &self.tables.facts[world.sites[at] as usize];
            let terms: Vec<String> = facts.log.iter().map(|(term, _)| term.to_string()).collect();
            text += &format!(
                "  {}: {:?} in term {}, log of terms [{}], {} durable, commit {}\n",
                at + 1,
                facts.role,
                facts.term,
                terms.join(" "),
                facts.durable.len(),
                facts.commit
            );
        }
        text
    }

    /// An action as text.
    pub fn describe(&self, action: Action) -> String {
        match action.input {
            Input::Deliver(message) => {
                let message = &self.tables.messages[message as usize];
                format!("{} -> {}: {:?} (term {})", message.from, message.to, message.body, message.term)
            }
            input => format!("{}: {input:?}", action.node + 1),
        }
    }

    /// The number of different sites, messages, sets of messages and truths.
    pub fn sizes(&self) -> [usize; 4] {
        let tables = &self.tables;
        [tables.sites.len(), tables.messages.len(), tables.sets.len(), tables.truths.len()]
    }
}

/// Stores equal values once, and returns the number.
fn number_of<T, K: Hash + Eq>(
    numbers: &mut Hashed<K, u32>,
    table: &mut Vec<T>,
    key: K,
    value: impl FnOnce() -> T,
) -> u32 {
    *numbers.entry(key).or_insert_with(|| {
        table.push(value());
        table.len() as u32 - 1
    })
}

impl Tables {
    fn site(&mut self, site: Site) -> u32 {
        let fingerprint = site.fingerprint(&mut self.buffer);
        let facts = &mut self.facts;
        number_of(&mut self.site_numbers, &mut self.sites, fingerprint, || {
            facts.push(site.facts());
            site
        })
    }

    fn message(&mut self, message: Message) -> u32 {
        number_of(&mut self.message_numbers, &mut self.messages, format!("{message:?}"), || message)
    }

    /// The number of this set of messages, which must be sorted.
    fn set(&mut self, messages: Vec<u32>) -> u32 {
        let key: Box<[u32]> = messages.into();
        number_of(&mut self.set_numbers, &mut self.sets, key.clone(), || key)
    }

    fn truth(&mut self, truth: &Truth) -> u32 {
        number_of(&mut self.truth_numbers, &mut self.truths, truth.clone(), || truth.clone())
    }

    fn outcome(&mut self, site: u32, input: Input, change: &[Change]) -> Result<Outcome, String> {
        if let Some(outcome) = self.outcomes.get(&(site, input)) {
            return outcome.clone();
        }
        let mut next = self.sites[site as usize].clone();
        let message = match input {
            Input::Deliver(message) => Some(&self.messages[message as usize]),
            _ => None,
        };
        // The core and the disk contain assertions.
        let result = catch_unwind(AssertUnwindSafe(|| {
            let sent = next.input(input, message, change);
            let _ = next.facts();
            (next, sent)
        }));
        let outcome = match result {
            Ok((next, sent)) => {
                let mut sent: Vec<u32> = sent.into_iter().map(|message| self.message(message)).collect();
                sent.sort_unstable();
                sent.dedup();
                Ok(Outcome { site: self.site(next), sent: sent.into() })
            }
            Err(panic) => {
                let text = panic.downcast_ref::<String>().cloned();
                let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
                Err(format!("assertion of the core: {}", text.unwrap_or_default()))
            }
        };
        self.outcomes.insert((site, input), outcome.clone());
        outcome
    }

    /// Checks all properties for a step, and returns the new truth if it has changed.
    fn observe(
        &mut self,
        world: &World,
        at: usize,
        before: u32,
        sent: &[u32],
        crashed: bool,
        nodes: usize,
    ) -> Result<Option<Truth>, Broken> {
        let after = world.sites[at];
        let all: Vec<&Facts> = world.sites[..nodes].iter().map(|site| &self.facts[*site as usize]).collect();
        let sent: Vec<&Message> = sent.iter().map(|message| &self.messages[*message as usize]).collect();
        let truth = &self.truths[world.truth as usize];
        let mut new = truth.clone();
        let id = NodeId(at as u64 + 1);
        let step = Step { id, before: &self.facts[before as usize], after: all[at], crashed };
        new.observe(step, &all, &sent).map_err(Broken)?;
        if after != before {
            for other in 0..nodes {
                let site = world.sites[other];
                let pair = (site.min(after), site.max(after));
                if other != at && !self.matching.contains(&pair) {
                    check_log_matching(all[other], all[at]).map_err(Broken)?;
                    self.matching.insert(pair);
                }
            }
        }
        Ok((new != *truth).then_some(new))
    }

    /// Adds messages to a receiver's set, without those that can no longer have an effect.
    fn deliver(&mut self, set: u32, added: Vec<u32>, receiver: u32) -> u32 {
        let left = self.facts[receiver as usize].hard_state.term;
        let key = (set, added.into_boxed_slice(), left.0);
        if let Some(&set) = self.deliveries.get(&key) {
            return set;
        }
        let mut messages: Vec<u32> = self.sets[set as usize].to_vec();
        messages.extend_from_slice(&key.1);
        messages.sort_unstable();
        messages.dedup();
        messages.retain(|message| {
            let message = &self.messages[*message as usize];
            match message.body {
                // A pre-vote for a term that the receiver has already reached is refused.
                Body::PreVote { .. } => message.term > left,
                // These are answered even if they are old.
                Body::Vote { .. } | Body::Append { .. } | Body::Heartbeat { .. } => true,
                // A granted pre-vote carries the term after the candidate's.
                Body::PreVoteReply { granted: true } => message.term > left,
                _ => message.term >= left,
            }
        });
        let number = self.set(messages);
        self.deliveries.insert(key, number);
        number
    }
}
