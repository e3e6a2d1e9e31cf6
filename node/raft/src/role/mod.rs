//! What a node does in each of its roles. Terms have already been compared before any of this runs.
//!
//! ```text
//!              timer ran out,            a quorum          a quorum
//!              connection broke          would vote        voted
//!   Follower ──────────────▶ PreCandidate ────▶ Candidate ────▶ Leader
//!      ▲  ▲                       │                 │             │
//!      │  └── refused, a leader ──┴─────────────────┘             │
//!      └── a higher term, no quorum heard, disk stalled, removed ─┘
//! ```

mod candidate;
mod follower;
mod leader;
mod propose;
mod replicate;

use crate::node::Raft;
use crate::status::Role;

pub(crate) use candidate::Candidacy;
pub use follower::SnapshotDecision;
pub(crate) use leader::Leader;
pub use replicate::SnapshotOutcome;

/// The role, with the data that only this role needs.
#[derive(Clone, Debug)]
pub(crate) enum RoleState {
    Follower,
    PreCandidate(Candidacy),
    Candidate(Candidacy),
    Leader(Box<Leader>),
}

impl Raft {
    /// Returns this node's role.
    pub fn role(&self) -> Role {
        match self.role {
            RoleState::Follower => Role::Follower,
            RoleState::PreCandidate(_) => Role::PreCandidate,
            RoleState::Candidate(_) => Role::Candidate,
            RoleState::Leader(_) => Role::Leader,
        }
    }

    /// Returns the leader's state, if this node is the leader.
    pub(crate) fn leading(&self) -> Option<&Leader> {
        match &self.role {
            RoleState::Leader(leader) => Some(leader),
            _ => None,
        }
    }
}
