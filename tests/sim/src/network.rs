//! The simulated network: connections, partitions, and message delivery.
//!
//! As in production, a message can only be sent over an open connection. Otherwise the network is less
//! reliable than TCP: it loses, duplicates, delays and reorders single messages. Forwarded requests are never
//! duplicated, because the transport guarantees that each frame arrives at most once.

use super::{MILLI, Micros, SECOND};
use crate::random::Random;
use balsa_engine::message::{self, PeerMessage};
use std::collections::{BTreeMap, BTreeSet};

/// A member slot: a position in the cluster, which indexes the simulated nodes.
pub type Slot = usize;

/// The network conditions.
#[derive(Clone, Debug)]
pub struct Conditions {
    /// The share of lost messages, in thousandths.
    pub loss: u64,
    /// The share of duplicated messages, in thousandths.
    pub duplication: u64,
    /// The share of messages with a much longer delay, in thousandths.
    pub straggling: u64,
    /// The minimum and maximum delay of a normal message.
    pub delay: (Micros, Micros),
}

impl Conditions {
    /// Returns the conditions of a healthy local network.
    pub fn fair() -> Conditions {
        Conditions { loss: 0, duplication: 0, straggling: 0, delay: (50, 400) }
    }
}

/// The links between regions, which are slow even without a fault.
#[derive(Clone, Copy, Debug)]
pub struct SlowLinks {
    /// The round-trip time.
    pub round_trip: Micros,
    /// The bandwidth of each directed link.
    pub bytes_per_second: u64,
}

/// The simulated network: all links and connections between nodes.
#[derive(Debug)]
pub struct Network {
    random: Random,
    /// The current rates of message loss, duplication and delay.
    pub conditions: Conditions,
    slow_links: Option<SlowLinks>,
    /// The time until which each slow link transmits earlier messages.
    busy: BTreeMap<(Slot, Slot), Micros>,
    /// Directed links that are cut.
    cut: BTreeSet<(Slot, Slot)>,
    /// Directed connections that are open.
    open: BTreeSet<(Slot, Slot)>,
    /// Directed links that hold back all messages until this time, and then deliver them at once.
    clogged: BTreeMap<(Slot, Slot), Micros>,
    /// Connections over a dead link, with the time at which they break.
    dying: BTreeMap<(Slot, Slot), Micros>,
    /// Connections that are being re-established, with the time at which they open.
    rising: BTreeMap<(Slot, Slot), Micros>,
}

/// A change of a directed connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The connection has opened.
    Up(Slot, Slot),
    /// The connection has broken.
    Down(Slot, Slot),
}

impl Network {
    /// Creates a healthy network without connections.
    pub fn new(random: Random, slow_links: Option<SlowLinks>) -> Network {
        Network {
            random,
            conditions: Conditions::fair(),
            slow_links,
            busy: BTreeMap::new(),
            cut: BTreeSet::new(),
            clogged: BTreeMap::new(),
            open: BTreeSet::new(),
            dying: BTreeMap::new(),
            rising: BTreeMap::new(),
        }
    }

    /// Returns whether the links are slow even without a fault.
    pub fn is_slow(&self) -> bool {
        self.slow_links.is_some()
    }

    /// Cuts a directed link.
    pub fn cut(&mut self, from: Slot, to: Slot) {
        self.cut.insert((from, to));
    }

    /// Holds back all messages on a directed link until this time.
    pub fn clog(&mut self, from: Slot, to: Slot, until: Micros) {
        self.clogged.insert((from, to), until);
    }

    /// Restores all links.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.clogged.clear();
    }

    /// Returns whether messages pass in both directions between two nodes.
    pub fn is_open(&self, from: Slot, to: Slot) -> bool {
        !self.cut.contains(&(from, to)) && !self.cut.contains(&(to, from))
    }

    /// Returns whether any connection may still have to open or break to match the state of its link.
    pub fn is_changing(&self) -> bool {
        !self.cut.is_empty() || !self.dying.is_empty() || !self.rising.is_empty()
    }

    /// Returns the arrival times of a message: none if it is lost, and two if it is duplicated. Returns
    /// `None` if there is no connection.
    pub fn send(&mut self, from: Slot, to: Slot, message: &PeerMessage, now: Micros) -> Option<Vec<Micros>> {
        if !self.open.contains(&(from, to)) {
            return None;
        }
        if self.cut.contains(&(from, to)) || self.random.chance(self.conditions.loss) {
            return Some(Vec::new());
        }
        let repeatable = matches!(
            message,
            PeerMessage::Raft(_)
                | PeerMessage::Introduce { .. }
                | PeerMessage::ReadIndex { .. }
                | PeerMessage::ReadIndexReply { .. }
        );
        let copies = 1 + usize::from(repeatable && self.random.chance(self.conditions.duplication));
        let mut leaves = self.leaves(from, to, now);
        if let Some(links) = self.slow_links {
            let busy = self.busy.entry((from, to)).or_default();
            *busy = now.max(*busy) + message::encode(message).len() as u64 * SECOND / links.bytes_per_second;
            leaves = leaves.max(*busy);
        }
        let latency = self.slow_links.map_or(0, |links| links.round_trip / 2);
        Some((0..copies).map(|_| leaves + latency + self.delay()).collect())
    }

    /// Returns the time at which a message that is sent now leaves a link that may be holding back messages.
    pub fn leaves(&mut self, from: Slot, to: Slot, now: Micros) -> Micros {
        match self.clogged.get(&(from, to)) {
            Some(until) if *until > now => *until,
            Some(_) => {
                self.clogged.remove(&(from, to));
                now
            }
            None => now,
        }
    }

    /// Returns a random message delay.
    pub fn delay(&mut self) -> Micros {
        let (low, high) = self.conditions.delay;
        let usual = self.random.between(low, high);
        if self.random.chance(self.conditions.straggling) {
            usual + self.random.between(10 * MILLI, 3 * SECOND)
        } else {
            usual
        }
    }

    /// Closes all connections of a process that has ended, on both sides.
    pub fn process_ended(&mut self, slot: Slot) -> Vec<Change> {
        let ends = |pair: &(Slot, Slot)| pair.0 == slot || pair.1 == slot;
        self.dying.retain(|pair, _| !ends(pair));
        self.rising.retain(|pair, _| !ends(pair));
        let broken: Vec<_> = self.open.iter().copied().filter(ends).collect();
        for pair in &broken {
            self.open.remove(pair);
        }
        broken.into_iter().map(|(from, to)| Change::Down(from, to)).collect()
    }

    /// Opens and breaks connections according to the state of the links. `wanted` lists the connections that
    /// processes want.
    pub fn review(&mut self, wanted: &BTreeSet<(Slot, Slot)>, now: Micros) -> Vec<Change> {
        let mut changes = Vec::new();
        let unwanted: Vec<_> = self.open.iter().copied().filter(|pair| !wanted.contains(pair)).collect();
        for pair in unwanted {
            self.open.remove(&pair);
            changes.push(Change::Down(pair.0, pair.1));
        }
        for &(from, to) in wanted {
            let open = self.is_open(from, to);
            let stands = self.open.contains(&(from, to));
            match (stands, open) {
                (true, true) => drop(self.dying.remove(&(from, to))),
                (true, false) => {
                    let attempt_timeout = self.random.between(500 * MILLI, 3 * SECOND);
                    let at = *self.dying.entry((from, to)).or_insert(now + attempt_timeout);
                    if at <= now {
                        self.dying.remove(&(from, to));
                        self.open.remove(&(from, to));
                        changes.push(Change::Down(from, to));
                    }
                }
                (false, true) => {
                    let backoff = self.random.between(MILLI, 300 * MILLI);
                    let at = *self.rising.entry((from, to)).or_insert(now + backoff);
                    if at <= now {
                        self.rising.remove(&(from, to));
                        self.open.insert((from, to));
                        changes.push(Change::Up(from, to));
                    }
                }
                (false, false) => drop(self.rising.remove(&(from, to))),
            }
        }
        changes
    }
}
