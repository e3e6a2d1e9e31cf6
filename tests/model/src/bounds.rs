//! The bounds for searches: small ones that can be searched completely, and larger ones.

use crate::world::{Bounds, Scene};
use balsa_raft::{Change, NodeId};

/// Returns the bounds that all others start from: three voters on slow disks, one election timeout and one heartbeat.
pub fn base() -> Bounds {
    Bounds {
        name: "",
        about: "",
        voters: 3,
        blank: 0,
        max_term: 3,
        timeouts: 1,
        heartbeats: 1,
        proposals: 0,
        crashes: 0,
        changes: 0,
        transfers: 0,
        patience: 0,
        disconnects: 0,
        reads: 0,
        change: Vec::new(),
        fast_disks: false,
        opening: Vec::new(),
    }
}

/// Bounds that can be searched completely.
pub fn small() -> Vec<Bounds> {
    vec![
        Bounds {
            name: "one-election",
            about: "3 nodes, 1 election timeout, 1 entry",
            proposals: 1,
            heartbeats: 0,
            ..base()
        },
        Bounds {
            name: "one-crash",
            about: "3 nodes, 1 election timeout, 1 entry, 1 crash",
            proposals: 1,
            heartbeats: 0,
            crashes: 1,
            ..base()
        },
        // The outgoing voter leads, and its own disk is the one that does not have the change yet.
        Bounds {
            name: "joint-alone",
            about: "a node and a blank one that replaces it in a joint change, 2 timeouts, 1 crash",
            voters: 1,
            blank: 1,
            timeouts: 2,
            heartbeats: 0,
            changes: 1,
            crashes: 1,
            change: vec![Change::AddVoter(NodeId(2)), Change::Remove(NodeId(1))],
            ..base()
        },
        Bounds {
            name: "overwritten",
            about: "3 nodes; the first leads term 2 alone, with its first entry under way to its disk, while the others elect \
                    the second; 1 heartbeat",
            opening: vec![Scene::Elect(&[1, 2]), Scene::Elect(&[2, 3])],
            ..base()
        },
        Bounds {
            name: "read-behind",
            about: "3 nodes on fast disks; the first has led and does not know that the others have elected the second and \
                    committed since; 1 read, 1 heartbeat",
            reads: 1,
            fast_disks: true,
            opening: vec![
                Scene::Elect(&[1, 2]),
                Scene::Settle(&[1, 2]),
                Scene::Elect(&[2, 3]),
                Scene::Settle(&[2, 3]),
            ],
            ..base()
        },
        Bounds {
            name: "two-terms",
            about: "3 nodes on fast disks, 2 election timeouts, 2 terms, 1 entry, 1 crash",
            timeouts: 2,
            proposals: 1,
            heartbeats: 0,
            crashes: 1,
            fast_disks: true,
            ..base()
        },
    ]
}

/// Bounds that are searched for as long as there is time.
pub fn large() -> Vec<Bounds> {
    // The incoming majority, nodes 1 and 4, is not a majority of the outgoing voters.
    let joint = vec![Change::Remove(NodeId(2)), Change::Remove(NodeId(3)), Change::AddVoter(NodeId(4))];
    vec![
        Bounds {
            name: "two-leaders",
            about: "3 nodes on fast disks, 2 timeouts, 2 terms, 1 entry",
            timeouts: 2,
            proposals: 1,
            heartbeats: 0,
            fast_disks: true,
            ..base()
        },
        Bounds {
            name: "joint-undone",
            about: "3 nodes on fast disks, one of them to be removed in a joint change, 2 timeouts",
            timeouts: 2,
            heartbeats: 0,
            changes: 1,
            change: vec![Change::Remove(NodeId(2))],
            fast_disks: true,
            ..base()
        },
        Bounds {
            name: "joint-once",
            about: "3 nodes and a blank one on fast disks, two of three replaced by it in a joint change, 1 timeout, 1 entry",
            blank: 1,
            heartbeats: 0,
            proposals: 1,
            changes: 1,
            change: joint.clone(),
            fast_disks: true,
            ..base()
        },
        Bounds {
            name: "read-asked",
            about: "3 nodes on fast disks; the second follows the first, the third has heard of nothing; 1 entry, 1 read, 1 timeout",
            heartbeats: 0,
            proposals: 1,
            reads: 1,
            fast_disks: true,
            opening: vec![Scene::Elect(&[1, 2]), Scene::Settle(&[1, 2])],
            ..base()
        },
        Bounds {
            name: "read-joint",
            about: "3 nodes and a blank one on fast disks, two of three replaced by it in a joint change, 1 timeout, 1 read",
            blank: 1,
            heartbeats: 0,
            changes: 1,
            reads: 1,
            change: joint.clone(),
            fast_disks: true,
            opening: vec![Scene::Elect(&[1, 2]), Scene::Settle(&[1, 2, 3])],
            ..base()
        },
        Bounds {
            name: "slow-disks",
            about: "3 nodes, 3 timers, 3 terms, 2 entries, 2 crashes, heartbeats, transfers, lost patience",
            max_term: 4,
            timeouts: 3,
            heartbeats: 2,
            proposals: 2,
            crashes: 2,
            transfers: 1,
            patience: 2,
            ..base()
        },
        Bounds {
            name: "rivals",
            about: "3 nodes on fast disks, 4 timeouts, 4 terms, 1 entry, 1 crash",
            max_term: 5,
            timeouts: 4,
            heartbeats: 0,
            proposals: 1,
            crashes: 1,
            fast_disks: true,
            ..base()
        },
        Bounds {
            name: "joint",
            about: "3 nodes and a blank one on fast disks, two of three replaced by it in a joint change, 2 timeouts, 1 crash",
            blank: 1,
            timeouts: 2,
            heartbeats: 0,
            changes: 1,
            crashes: 1,
            change: joint,
            fast_disks: true,
            ..base()
        },
    ]
}
