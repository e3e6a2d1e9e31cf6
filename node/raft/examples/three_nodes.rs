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
    disk: Disk,
}

#[derive(Clone)]
struct Disk {
    hard_state: HardState,
    log: Vec<Entry>,
}

impl Node {
    /// Performs the core's I/O until it has none left.
    fn drive(&mut self, network: &mut VecDeque<Message>) {
        loop {
            let ready = self.raft.take_ready();
            if ready.is_empty() {
                return;
            }

            // These messages do not depend on a disk write, so they can leave at once.
            network.extend(ready.send);

            if let Some(persist) = ready.persist {
                if let Some(hard_state) = persist.hard_state {
                    self.disk.hard_state = hard_state;
                }
                // A new leader can overwrite uncommitted entries.
                if let Some(first) = persist.entries.first() {
                    self.disk.log.truncate(first.index.0 as usize - 1);
                }
                self.disk.log.extend(persist.entries);

                // The write is durable, so the messages that report it may be sent.
                network.extend(persist.then_send);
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
    // All initial members start from the same log, whose only entry is the membership.
    let ids = [1, 2, 3].map(NodeId);
    let initial = Disk {
        hard_state: HardState { term: Term(1), vote: None },
        log: vec![Raft::bootstrap_entry(&Membership::of_voters(ids))],
    };

    let mut nodes = BTreeMap::new();
    for id in ids {
        let disk = initial.clone();
        let restored =
            Restored { hard_state: disk.hard_state, entries: disk.log.clone(), ..Restored::blank() };
        let raft = Raft::new(Config::with_defaults(id, id.0), restored)?;
        nodes.insert(id, Node { raft, disk });
    }

    // Run until every node has applied five entries: the membership, the leader's no-op and three words.
    let mut network = VecDeque::new();
    let mut words = vec!["three", "two", "one"];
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
