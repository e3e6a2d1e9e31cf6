//! The Raft consensus algorithm as a synchronous state machine without I/O (sans-IO).
//!
//! [`Raft`] is the state of one node. The code that embeds it, the *driver*, passes in clock ticks, messages
//! and proposals, and then takes a [`Ready`], which lists the I/O to perform. This crate works on terms,
//! indexes and opaque bytes; it has no files, sockets, clocks or threads. Randomness comes from a seed, so
//! the same inputs always produce the same outputs.
//!
//! `README.md` is a guided tour. In comments, *thesis* refers to Diego Ongaro's dissertation, "Consensus:
//! Bridging Theory and Practice" (2014). *Hazard N* refers to the list of known implementation mistakes in
//! `tests/meta/hazards.txt`.
//!
//! # The algorithm
//! Time is divided into terms, each with at most one leader. The leader appends proposals to its log and
//! *replicates* them. An entry is *committed* once a quorum has stored it durably, and every node *applies*
//! committed entries in order.
//! - **Leader election.** A follower that hears from no leader for a randomized election timeout runs a
//!   pre-vote, and then an election. In each term, a node votes for the first candidate whose log is at least
//!   as up-to-date as its own. A node that has a live leader does not vote, except during a leadership
//!   transfer. A candidate that gets the votes of a quorum becomes the leader.
//! - **Commit.** The leader counts a peer toward the quorum for an entry when the peer acknowledges the
//!   entry, and counts itself when its own write is durable. It commits only entries of its own term by
//!   counting; earlier entries commit with them.
//! - **Safety.** Any two quorums overlap, so every elected leader has all committed entries.
//! - **Linearizable reads** use ReadIndex and write no entry: the leader confirms its leadership with a
//!   quorum after the read has arrived.
//! - **Membership changes** are log entries that take effect as soon as they are appended. A change of more
//!   than one voter uses joint consensus, in which every decision needs a majority of both the old and the
//!   new voters.
//!
//! # The driver's contract
//! Inputs are methods of [`Raft`], and none of them blocks. After one or more inputs, the driver takes a
//! [`Ready`] and handles its fields:
//! ```text
//!   take_ready ─┬─ send      now
//!               ├─ persist   write in the order of tokens ──▶ then_send, handle_persisted(token)
//!               ├─ apply     in order ──────────────────────▶ handle_applied(index)
//!               └─ reads_confirmed, snapshots_wanted, ...
//! ```
//! Messages that can be sent immediately and messages that must wait for a disk write are in different
//! fields, so the types enforce the ordering. Many writes can be in flight, and completing one also confirms
//! all earlier ones. The core does not handle disk errors: a driver that cannot write must stop.
//!
//! These relations between indexes always hold, where `stable` is the last index that is durable on this
//! node:
//! ```text
//!   compacted <= applied <= commit <= last        compacted <= stable <= last        applied <= stable
//! ```
//! `commit` can exceed `stable`, because a quorum can store an entry without this node. The driver receives
//! an entry to apply only when it is both committed and stable. After a restart, the commit index equals the
//! applied index until a leader or [`Raft::restore_commit`] advances it.
//!
//! **Snapshots.** [`Ready::snapshots_wanted`] lists followers that need entries which have been compacted.
//! The driver streams a snapshot to each of them, in the term of that `Ready`, and reports the result with
//! [`Raft::handle_snapshot_sent`]. The receiving driver calls [`Raft::offer_snapshot`], makes the snapshot
//! durable, and calls [`Raft::install_snapshot`]. It replaces its state machine only if that call returns
//! `true`.
//!
//! **Bootstrap.** Every initial member writes [`Raft::bootstrap_entry`] and a hard state of term 1 without a
//! vote. A node that joins later starts from [`Restored::blank`] and is added as a learner.
//!
//! **Lost state.** A message that is impossible unless a disk has lost durable state is not processed, and is
//! reported in [`Ready::anomalies`].
//!
//! # Panics
//! The core panics, in release builds too, if it is about to violate safety itself: an overwritten committed
//! entry, a term or applied index that moves backwards, or a broken module invariant. Continuing could lose
//! data.

// The modules of the basic Raft algorithm, in reading order. On a first reading, skip code marked "Extension"
// and calls to `self.adaptive_timeout`, whose `ticks()` is the election timeout.
pub mod types;

pub mod message;

pub mod quorum;

pub mod ready;

mod role;

mod log;

mod progress;

mod read;

pub mod membership;

mod node;

// Modules to look up as needed: settings, status and errors.
pub mod config;

pub mod status;

pub mod error;

// Modules that extend basic Raft: pipelined disk writes, the adaptive election timeout, and defences against
// lost state.
mod persist;

mod adaptive_timeout;

mod lost_state;

pub use config::{Config, ConfigError};
pub use error::{MembershipError, ProposeError, ReadError, RestoreError, TransferError};
pub use membership::{Change, ChangeError, Membership};
pub use message::{Body, Message};
pub use node::{Raft, Restored};
pub use ready::{Anomaly, Persist, PersistToken, ReadConfirmed, ReadId, Ready, SnapshotMeta, StepDownReason};
pub use role::{SnapshotDecision, SnapshotOutcome};
pub use status::{PeerState, PeerStatus, Role, Status};
pub use types::{Entry, EntryId, EntryKind, HardState, Index, NodeId, Term};
