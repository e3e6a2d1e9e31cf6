//! A minimal Raft driver. Runs three nodes in one process, elects a leader, replicates a few entries, and
//! prints what each node applies.
//!
//! [`Node::drive`] is the complete driver loop. Here the disk is a `Vec` and the network is a queue. A real
//! driver uses a write-ahead log, and reports a write to the core only after it is durable.
//!
//! `cargo run -p balsa-raft --example three_nodes`

use balsa_raft::{Config, Entry, EntryKind, HardState, Membership, Message, NodeId, Raft, Restored, Term};
use std::collections::{BTreeMap, VecDeque};

struct Node {
    raft: Raft,
    /// The simulated durable state, from which the node would restart.
    disk: (HardState, Vec<Entry>),
}

impl Node {
    fn drive(&mut self, network: &mut VecDeque<Message>) {
        loop {
            let ready = self.raft.take_ready();
            if ready.is_empty() {
                return;
            }
            network.extend(ready.send); // send these messages now, because they do not depend on a disk write
            if let Some(persist) = ready.persist {
                let (hard_state, log) = &mut self.disk;
                *hard_state = persist.hard_state.unwrap_or(*hard_state);
                if let Some(first) = persist.entries.first() {
                    log.truncate(first.index.0 as usize - 1); // a new leader can overwrite uncommitted entries
                }
                log.extend(persist.entries);
                network.extend(persist.then_send); // these messages may be sent only once the log write is durable
                self.raft.handle_persisted(persist.token);
            }
            for entry in ready.apply {
                if entry.kind == EntryKind::Command {
                    println!("node {} applies {}: {:?}", self.raft.id(), entry.index, entry.data);
                }
                self.raft.handle_applied(entry.index);
            }
        }
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let ids = [1, 2, 3].map(NodeId);
    let disk =
        (HardState { term: Term(1), vote: None }, vec![Raft::bootstrap_entry(&Membership::of_voters(ids))]);
    let mut nodes = BTreeMap::new();
    for id in ids {
        let (hard_state, entries) = disk.clone();
        let restored = Restored { hard_state, entries, ..Restored::blank() };
        let raft = Raft::new(Config::with_defaults(id, id.0), restored)?;
        nodes.insert(id, Node { raft, disk: disk.clone() });
    }
    let (mut network, mut words) = (VecDeque::new(), vec!["three", "two", "one"]);
    while nodes.values().any(|node| node.raft.applied_index().0 < 5) {
        for node in nodes.values_mut() {
            node.raft.tick();
            if node.raft.is_leader()
                && let Some(word) = words.pop()
            {
                node.raft.propose(word.into())?;
            }
            node.drive(&mut network);
        }
        while let Some(message) = network.pop_front() {
            if let Some(node) = nodes.get_mut(&message.to) {
                node.raft.step(message);
                node.drive(&mut network);
            }
        }
    }
    Ok(())
}
