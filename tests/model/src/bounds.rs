//! The predefined search bounds: small ones that are explored exhaustively, and large ones that run until a
//! time limit.

use crate::world::{Bounds, SetupStep};
use balsa_raft::{Change, NodeId};

/// Returns the base for all other search bounds: three voters on slow disks, one election timeout and one
/// heartbeat.
pub fn base() -> Bounds {
    Bounds {
        name: "",
        description: "",
        voters: 3,
        blank: 0,
        max_term: 3,
        timeouts: 1,
        heartbeats: 1,
        proposals: 0,
        crashes: 0,
        changes: 0,
        transfers: 0,
        liveness_checks: 0,
        disconnects: 0,
        reads: 0,
        change: Vec::new(),
        fast_disks: false,
        setup: Vec::new(),
    }
}

/// Returns the bounds whose state spaces are small enough to explore exhaustively.
pub fn small() -> Vec<Bounds> {
    vec![
        Bounds {
            name: "one-election",
            description: "3 nodes, 1 election timeout, 1 entry",
            proposals: 1,
            heartbeats: 0,
            ..base()
        },
        Bounds {
            name: "one-crash",
            description: "3 nodes, 1 election timeout, 1 entry, 1 crash",
            proposals: 1,
            heartbeats: 0,
            crashes: 1,
            ..base()
        },
        // The outgoing voter is the leader, and the membership change can reach the new voter's disk before
        // the leader's own.
        Bounds {
            name: "joint-alone",
            description: "a node and a blank one that replaces it in a joint change, 2 timeouts, 1 crash",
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
            description: "3 nodes; the first leads term 2 alone, with its first entry under way to its disk, while the others elect \
                    the second; 1 heartbeat",
            setup: vec![SetupStep::Elect(&[1, 2]), SetupStep::Elect(&[2, 3])],
            ..base()
        },
        Bounds {
            name: "read-behind",
            description: "3 nodes on fast disks; the first has led and does not know that the others have elected the second and \
                    committed since; 1 read, 1 heartbeat",
            reads: 1,
            fast_disks: true,
            setup: vec![
                SetupStep::Elect(&[1, 2]),
                SetupStep::Settle(&[1, 2]),
                SetupStep::Elect(&[2, 3]),
                SetupStep::Settle(&[2, 3]),
            ],
            ..base()
        },
        Bounds {
            name: "two-terms",
            description: "3 nodes on fast disks, 2 election timeouts, 2 terms, 1 entry, 1 crash",
            timeouts: 2,
            proposals: 1,
            heartbeats: 0,
            crashes: 1,
            fast_disks: true,
            ..base()
        },
    ]
}

/// Returns the bounds whose state spaces are explored only until a time or memory limit.
pub fn large() -> Vec<Bounds> {
    // After this joint membership change, nodes 1 and 4 are a majority of the incoming voters but not of the
    // outgoing voters.
    let joint = vec![Change::Remove(NodeId(2)), Change::Remove(NodeId(3)), Change::AddVoter(NodeId(4))];
    vec![
        Bounds {
            name: "two-leaders",
            description: "3 nodes on fast disks, 2 timeouts, 2 terms, 1 entry",
            timeouts: 2,
            proposals: 1,
            heartbeats: 0,
            fast_disks: true,
            ..base()
        },
        Bounds {
            name: "joint-undone",
            description: "3 nodes on fast disks, one of them to be removed in a joint change, 2 timeouts",
            timeouts: 2,
            heartbeats: 0,
            changes: 1,
            change: vec![Change::Remove(NodeId(2))],
            fast_disks: true,
            ..base()
        },
        Bounds {
            name: "joint-once",
            description: "3 nodes and a blank one on fast disks, two of three replaced by it in a joint change, 1 timeout, 1 entry",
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
            description: "3 nodes on fast disks; the second follows the first, the third has heard of nothing; 1 entry, 1 read, 1 timeout",
            heartbeats: 0,
            proposals: 1,
            reads: 1,
            fast_disks: true,
            setup: vec![SetupStep::Elect(&[1, 2]), SetupStep::Settle(&[1, 2])],
            ..base()
        },
        Bounds {
            name: "read-joint",
            description: "3 nodes and a blank one on fast disks, two of three replaced by it in a joint change, 1 timeout, 1 read",
            blank: 1,
            heartbeats: 0,
            changes: 1,
            reads: 1,
            change: joint.clone(),
            fast_disks: true,
            setup: vec![SetupStep::Elect(&[1, 2]), SetupStep::Settle(&[1, 2, 3])],
            ..base()
        },
        Bounds {
            name: "slow-disks",
            description: "3 nodes, 3 timers, 3 terms, 2 entries, 2 crashes, heartbeats, transfers, liveness checks",
            max_term: 4,
            timeouts: 3,
            heartbeats: 2,
            proposals: 2,
            crashes: 2,
            transfers: 1,
            liveness_checks: 2,
            ..base()
        },
        Bounds {
            name: "rivals",
            description: "3 nodes on fast disks, 4 timeouts, 4 terms, 1 entry, 1 crash",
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
            description: "3 nodes and a blank one on fast disks, two of three replaced by it in a joint change, 2 timeouts, 1 crash",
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
