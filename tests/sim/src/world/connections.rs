//! Opening and breaking of the connections between nodes.

use super::*;

impl World {
    pub(super) fn review(&mut self) -> Result<(), Violation> {
        self.plan(REVIEW_INTERVAL, SimEvent::Review);
        if !std::mem::take(&mut self.connections_dirty) && !self.network.is_changing() {
            return Ok(());
        }
        let mut wanted = BTreeSet::new();
        let mut rejected = Vec::new();
        for (from, node) in self.nodes.iter().enumerate() {
            let Some(process) = &node.process else { continue };
            let runs = |to: &Slot| *to != from && self.nodes[*to].process.is_some();
            let peers: Vec<Slot> = match &process.peers {
                Some(peers) => peers.iter().filter_map(|peer| self.route(from, *peer)).filter(runs).collect(),
                // Until a node has learned the membership, it connects to all running nodes.
                None => (0..self.nodes.len()).filter(runs).collect(),
            };
            for to in peers {
                let rejects = self.nodes[to].process.as_ref().is_some_and(|p| p.rejects.contains(&node.id));
                if rejects {
                    rejected.push((from, to));
                } else {
                    wanted.insert((from, to));
                }
            }
        }
        for (from, to) in rejected {
            self.connections_dirty = true;
            let heard = self.network.is_open(from, to) && self.random.chance(200);
            if heard && self.nodes[from].process.is_some() && self.nodes[from].paused_until <= self.now {
                self.report.saw("told of its removal");
                let by = self.nodes[to].id;
                self.give(from, Event::ToldRemoved { by })?;
            }
        }
        let changes = self.network.review(&wanted, self.now);
        self.connections_dirty |= !changes.is_empty();
        for change in changes {
            self.connection_changed(change)?;
        }
        Ok(())
    }

    pub(super) fn connection_changed(&mut self, change: Change) -> Result<(), Violation> {
        let (slot, peer, event): (_, _, fn(NodeId) -> Event<Sim>) = match change {
            Change::Up(from, to) => (from, to, Event::Connected),
            Change::Down(from, to) => (from, to, Event::Disconnected),
        };
        let peer = self.nodes[peer].id;
        if self.nodes[slot].process.is_some() {
            self.give(slot, event(peer))?;
        }
        Ok(())
    }
}
