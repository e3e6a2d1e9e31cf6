//! Faults of the network between nodes: cut, delayed, slow or broken links.

use super::{Injector, between, names};
use crate::failure::Outcome;
use crate::nemesis::link::{Cut, LinkState};
use crate::nemesis::plan::{Kind, Round};
use crate::random::Random;
use std::time::{Duration, Instant};

/// The shortest and longest delay of a link, in milliseconds.
const DELAY_MS: (u64, u64) = (5, 150);
/// The bandwidth of a connection on a throttled link, in bytes per second.
const THROTTLED: u32 = 48 << 10;
/// The longest interval at which the `break-connections` fault breaks all connections between nodes.
const BREAK_EVERY_MS: u64 = 800;

/// Directed links, as (sender, receiver).
type Links = Vec<(usize, usize)>;

impl Injector<'_> {
    /// Applies a planned network fault, and then heals the network.
    pub(super) async fn disturb(&self, round: &Round, one: usize, random: &mut Random) -> Outcome<String> {
        let what = match round.kind {
            Kind::BreakConnections => self.break_connections(round.hold, random).await?,
            Kind::Delays => {
                for (from, to) in self.all_links() {
                    let delay = between(random, DELAY_MS.0, DELAY_MS.1);
                    self.network()?.link(from, to).set(LinkState { delay, ..LinkState::default() });
                }
                self.hold(round.hold).await;
                "all links delayed".to_string()
            }
            Kind::Throttle => {
                let leader = self.leader().await?;
                let link_state = LinkState { bytes_per_second: Some(THROTTLED), ..LinkState::default() };
                for (from, to) in self.touching(leader) {
                    self.network()?.link(from, to).set(link_state);
                }
                self.hold(round.hold).await;
                format!("node {leader}, the leader, throttled")
            }
            _ => {
                let (links, what) = self.to_cut(round.kind, one).await?;
                for (from, to) in links {
                    self.network()?.link(from, to).cut();
                }
                self.hold(round.hold).await;
                what
            }
        };
        for (from, to) in self.all_links() {
            self.network()?.link(from, to).heal();
        }
        Ok(what)
    }

    async fn to_cut(&self, kind: Kind, one: usize) -> Outcome<(Links, String)> {
        let at = self.members.iter().position(|node| *node == one).unwrap_or_default();
        let next = |steps: usize| self.members[(at + steps) % self.members.len()];
        let other = next(1);
        Ok(match kind {
            Kind::CutOneWay => (vec![(one, other)], format!("node {other} receives nothing from node {one}")),
            Kind::CutBothWays => {
                (vec![(one, other), (other, one)], format!("nodes {one} and {other} cannot reach each other"))
            }
            Kind::Partition => {
                let minority: Vec<usize> = (0..(self.members.len() - 1) / 2).map(next).collect();
                let links = minority.iter().flat_map(|node| self.touching(*node)).collect();
                (links, format!("{} alone", names(&minority)))
            }
            Kind::PartialPartition => self.circle().await?,
            leaders => {
                let leader = self.leader().await?;
                let touching = self.touching(leader).into_iter();
                match leaders {
                    Kind::DeafLeader => (
                        touching.filter(|(_, to)| *to == leader).collect(),
                        format!("node {leader}, the leader, hears nobody"),
                    ),
                    Kind::MuteLeader => (
                        touching.filter(|(from, _)| *from == leader).collect(),
                        format!("nothing arrives from node {leader}, the leader"),
                    ),
                    _ => (touching.collect(), format!("node {leader}, the leader, alone")),
                }
            }
        })
    }

    /// Returns the links to cut for a ring topology, in which each node reaches only its two neighbours.
    /// Three nodes already form a ring, so in that case the link between the leader and one follower is cut.
    async fn circle(&self) -> Outcome<(Links, String)> {
        let size = self.members.len();
        if size <= 3 {
            let leader = self.leader().await?;
            let other = self.other(leader);
            let what = format!("node {leader}, the leader, and node {other} cannot reach each other");
            return Ok((vec![(leader, other), (other, leader)], what));
        }
        let are_neighbours = |one: usize, other: usize| {
            let place = |node| self.members.iter().position(|member| *member == node).unwrap_or_default();
            let steps = place(one).abs_diff(place(other));
            steps == 1 || steps == size - 1
        };
        let links = self.all_links().into_iter().filter(|(from, to)| !are_neighbours(*from, *to));
        Ok((links.collect(), "each node can only reach its neighbours in a circle".into()))
    }

    async fn break_connections(&self, hold: Duration, random: &mut Random) -> Outcome<String> {
        let (began, mut times) = (Instant::now(), 0);
        while began.elapsed() < hold {
            for cut in [Cut::Broken, Cut::Whole] {
                for (from, to) in self.all_links() {
                    self.network()?.link(from, to).set(LinkState { cut, ..LinkState::default() });
                }
                self.hold(between(random, 1, BREAK_EVERY_MS)).await;
            }
            times += 1;
        }
        Ok(format!("all connections broken {times} times"))
    }

    fn all_links(&self) -> Links {
        let pairs = self.members.iter().flat_map(|from| self.members.iter().map(|to| (*from, *to)));
        pairs.filter(|(from, to)| from != to).collect()
    }

    fn touching(&self, node: usize) -> Links {
        self.all_links().into_iter().filter(|(from, to)| *from == node || *to == node).collect()
    }
}
