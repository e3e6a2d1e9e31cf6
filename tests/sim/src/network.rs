//! The simulated network: open connections, cut links, and the fate of each message.
//!
//! As in production, a message can only be sent over an open connection. Beyond that, the network is worse than TCP: it
//! loses, duplicates, delays and reorders single messages. Only forwarded requests are never duplicated, because the
//! transport guarantees that (each frame arrives at most once).

use super::{MILLI, Micros, SECOND};
use crate::random::Random;
use balsa_engine::message::PeerMessage;
use std::collections::{BTreeMap, BTreeSet};

/// The number of a node's place in the simulation.
pub type Place = usize;

/// The network conditions.
#[derive(Clone, Debug)]
pub struct Weather {
    /// How many messages in a thousand are lost.
    pub loss: u64,
    /// How many in a thousand are duplicated.
    pub duplication: u64,
    /// How many in a thousand are delayed much longer than the others.
    pub straggling: u64,
    /// The range of the normal delay.
    pub delay: (Micros, Micros),
}

impl Weather {
    /// A good local network.
    pub fn fair() -> Weather {
        Weather { loss: 0, duplication: 0, straggling: 0, delay: (50, 400) }
    }
}

/// All links.
#[derive(Debug)]
pub struct Network {
    random: Random,
    /// The current conditions.
    pub weather: Weather,
    /// Directed links that are cut.
    cut: BTreeSet<(Place, Place)>,
    /// Directed connections that are open.
    standing: BTreeSet<(Place, Place)>,
    /// Directed links that hold back all messages until this time, and then deliver them at once.
    clogged: BTreeMap<(Place, Place), Micros>,
    /// Connections over a dead link, and when this will be noticed.
    dying: BTreeMap<(Place, Place), Micros>,
    /// Connections that will open again, and when.
    rising: BTreeMap<(Place, Place), Micros>,
}

/// A change of a directed connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It has opened.
    Up(Place, Place),
    /// It has broken.
    Down(Place, Place),
}

impl Network {
    /// No connections, good conditions.
    pub fn new(random: Random) -> Network {
        Network {
            random,
            weather: Weather::fair(),
            cut: BTreeSet::new(),
            clogged: BTreeMap::new(),
            standing: BTreeSet::new(),
            dying: BTreeMap::new(),
            rising: BTreeMap::new(),
        }
    }

    /// Cuts a directed link.
    pub fn cut(&mut self, from: Place, to: Place) {
        self.cut.insert((from, to));
    }

    /// Holds back all messages on a directed link until this time.
    pub fn clog(&mut self, from: Place, to: Place, until: Micros) {
        self.clogged.insert((from, to), until);
    }

    /// Restores all links.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.clogged.clear();
    }

    /// Whether messages pass in both directions between two places.
    pub fn is_open(&self, from: Place, to: Place) -> bool {
        !self.cut.contains(&(from, to)) && !self.cut.contains(&(to, from))
    }

    /// Whether connections may still have to change.
    pub fn is_uneasy(&self) -> bool {
        !self.cut.is_empty() || !self.dying.is_empty() || !self.rising.is_empty()
    }

    /// The arrival times of a message: none if it is lost, two if it is duplicated. `None`: there is no connection.
    pub fn send(
        &mut self,
        from: Place,
        to: Place,
        message: &PeerMessage,
        now: Micros,
    ) -> Option<Vec<Micros>> {
        if !self.standing.contains(&(from, to)) {
            return None;
        }
        if self.cut.contains(&(from, to)) || self.random.chance(self.weather.loss) {
            return Some(Vec::new());
        }
        let repeatable = matches!(
            message,
            PeerMessage::Raft(_)
                | PeerMessage::Introduce { .. }
                | PeerMessage::ReadIndex { .. }
                | PeerMessage::ReadIndexReply { .. }
        );
        let copies = 1 + usize::from(repeatable && self.random.chance(self.weather.duplication));
        let leaves = self.leaves(from, to, now);
        Some((0..copies).map(|_| leaves + self.delay()).collect())
    }

    /// When a message that is sent now leaves a clogged link.
    pub fn leaves(&mut self, from: Place, to: Place, now: Micros) -> Micros {
        match self.clogged.get(&(from, to)) {
            Some(until) if *until > now => *until,
            Some(_) => {
                self.clogged.remove(&(from, to));
                now
            }
            None => now,
        }
    }

    /// The delay of a message.
    pub fn delay(&mut self) -> Micros {
        let (low, high) = self.weather.delay;
        let usual = self.random.between(low, high);
        if self.random.chance(self.weather.straggling) {
            usual + self.random.between(10 * MILLI, 3 * SECOND)
        } else {
            usual
        }
    }

    /// A process has ended: its connections break at once on both sides.
    pub fn process_ended(&mut self, place: Place) -> Vec<Change> {
        let ends = |pair: &(Place, Place)| pair.0 == place || pair.1 == place;
        self.dying.retain(|pair, _| !ends(pair));
        self.rising.retain(|pair, _| !ends(pair));
        let broken: Vec<_> = self.standing.iter().copied().filter(ends).collect();
        for pair in &broken {
            self.standing.remove(pair);
        }
        broken.into_iter().map(|(from, to)| Change::Down(from, to)).collect()
    }

    /// Updates the connections between all running processes that want one: some break, some open again.
    pub fn review(&mut self, wanted: &BTreeSet<(Place, Place)>, now: Micros) -> Vec<Change> {
        let mut changes = Vec::new();
        let unwanted: Vec<_> = self.standing.iter().copied().filter(|pair| !wanted.contains(pair)).collect();
        for pair in unwanted {
            self.standing.remove(&pair);
            changes.push(Change::Down(pair.0, pair.1));
        }
        for &(from, to) in wanted {
            let open = self.is_open(from, to);
            let stands = self.standing.contains(&(from, to));
            match (stands, open) {
                (true, true) => drop(self.dying.remove(&(from, to))),
                (true, false) => {
                    let patience = self.random.between(500 * MILLI, 3 * SECOND);
                    let at = *self.dying.entry((from, to)).or_insert(now + patience);
                    if at <= now {
                        self.dying.remove(&(from, to));
                        self.standing.remove(&(from, to));
                        changes.push(Change::Down(from, to));
                    }
                }
                (false, true) => {
                    let backoff = self.random.between(MILLI, 300 * MILLI);
                    let at = *self.rising.entry((from, to)).or_insert(now + backoff);
                    if at <= now {
                        self.rising.remove(&(from, to));
                        self.standing.insert((from, to));
                        changes.push(Change::Up(from, to));
                    }
                }
                (false, false) => drop(self.rising.remove(&(from, to))),
            }
        }
        changes
    }
}
