//! balsa-raft: the consensus core. A log replicated with the Raft algorithm, as a synchronous state machine without I/O.
//!
//! It deals in bytes, terms and indexes. It deliberately does not know keys, files, sockets, clocks or threads. Time
//! comes in ticks and randomness from a seed, so equal inputs give equal outputs. `README.md` is a guided tour of the
//! modules. *Thesis* means Ongaro's dissertation, "Consensus: Bridging Theory and Practice" (2014); *hazard* a row of the
//! table in `docs/internals/correctness.md`, which lists the known ways to get such a system wrong.
//!
//! # The algorithm
//! Time is divided into terms, each with at most one leader. The leader appends proposals to its log and *replicates*
//! them. An entry that a quorum holds durably is *committed*, and every node *applies* committed entries in order.
//! - **Elections.** A follower that hears from no leader for a random time first asks whether it would get votes
//!   (pre-vote), then asks for them. In each term, a node votes for the first candidate that asks and whose log is not
//!   behind its own. It does not vote while a leader is alive, unless that leader itself hands over. A candidate with
//!   votes from a quorum becomes the leader.
//! - **Commit.** A leader counts a peer as holding an entry when the peer says so, and itself when its own disk says so.
//!   It commits only entries of its own term, which commits all earlier entries too.
//! - **Safety.** Any two quorums share a node. So whoever is elected has every entry committed before.
//! - **Reads** need no entry: if a quorum acknowledges a leader after the read arrived, it was still the leader then.
//! - **Membership** is itself an entry, effective as soon as it is appended. To change more than one voter, there is a
//!   joint phase, in which every decision needs both the old and the new majority.
//!
//! # The contract with the driver
//! Inputs are methods of [`Raft`]; each returns at once. After one or more of them, the driver takes a [`Ready`] and does
//! this:
//! ```text
//!   take_ready ─┬─ send      now
//!               ├─ persist   write in the order of tokens ──▶ then_send, handle_persisted(token)
//!               ├─ apply     in order ──────────────────────▶ handle_applied(index)
//!               └─ reads_confirmed, snapshots_wanted, ...
//! ```
//! Messages that may leave before the disk has confirmed are in another field than those that may not, so there is no
//! order to remember. Many writes may be in flight; a completion confirms all writes before it. The core does not handle
//! disk errors: a driver that cannot write stops.
//!
//! These relations always hold between indexes:
//! ```text
//!   compacted <= applied <= commit <= last        compacted <= stable <= last        applied <= stable
//! ```
//! `commit` may be beyond `stable`, because a quorum may be durable without this node. Entries are handed out to be
//! applied once they are both committed and stable. A restarted node does not know what is committed beyond its applied
//! state until a leader tells it.
//!
//! **Snapshots.** [`Ready::snapshots_wanted`] names followers that are behind the compacted log. The driver streams a
//! state to them, in the term of that Ready, and reports with [`Raft::handle_snapshot_sent`]. On the receiver, the driver
//! asks [`Raft::offer_snapshot`], makes the state durable, and calls [`Raft::install_snapshot`]. The new state replaces
//! the old one only if that returns `true`.
//!
//! **Founding.** Every founder writes [`Raft::bootstrap_entry`] and a hard state of term 1 without a vote. A node that
//! joins later starts blank ([`Restored::blank`]) and is proposed as a learner.
//!
//! # What may never happen
//! Two leaders in one term, a committed entry overwritten, terms or applied entries going back: if one of these shows, or
//! an invariant of a module fails, the core panics with the values, in release builds too. It must not go on.

// The first evening, in the order of the tour. Skip what is marked "second evening" in these, and every call to `self.pace`:
// its `timeout()` is the election timeout.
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

// To look things up.
pub mod config;

pub mod status;

pub mod error;

// The second evening: held messages, and pace.
mod persist;

mod pace;

pub use config::{Config, ConfigError};
pub use error::{MembershipError, ProposeError, ReadError, RestoreError, TransferError};
pub use membership::{Change, ChangeError, Membership};
pub use message::{Body, Message};
pub use node::{Raft, Restored};
pub use ready::{Persist, PersistToken, ReadConfirmed, ReadId, Ready, Resignation, SnapshotMeta};
pub use role::{SnapshotDecision, SnapshotOutcome};
pub use status::{PeerState, PeerStatus, Role, Status};
pub use types::{Entry, EntryKind, HardState, Index, NodeId, Term};
