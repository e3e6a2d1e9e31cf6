//! Basic Raft types: node IDs, terms, log indexes, entries and the persistent hard state.

use bytes::Bytes;
use std::fmt;

/// A node's unique ID. It is generated once per data directory, is never reused, and is never 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

/// A Raft term: a numbered period with at most one leader. A node that has never been in a cluster is in
/// term 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Term(pub u64);

/// A position in the log. The first entry has index 1; 0 means "before the first".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Index(pub u64);

impl Term {
    /// Returns the next term.
    pub fn next(self) -> Term {
        Term(self.0 + 1)
    }
}

impl Index {
    /// The position before the first log entry.
    pub const ZERO: Index = Index(0);

    /// Returns the next index.
    pub fn next(self) -> Index {
        Index(self.0 + 1)
    }

    /// Returns the previous index, saturating at 0.
    pub fn prev(self) -> Index {
        Index(self.0.saturating_sub(1))
    }
}

macro_rules! print_as_number {
    ($name:ident, $format:literal) => {
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $format, self.0)
            }
        }
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $format, self.0)
            }
        }
    };
}
print_as_number!(NodeId, "{:x}");
print_as_number!(Term, "{}");
print_as_number!(Index, "{}");

/// The term and index of a log entry. Of two logs, the one whose last entry has the greater ID is more
/// up-to-date (thesis 3.6.1).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct EntryId {
    /// The term of the leader that appended the entry.
    pub term: Term,
    /// The entry's position in the log.
    pub index: Index,
}

/// The type of a log entry. The Raft core does not interpret the payload of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum EntryKind {
    /// An entry without effect that every new leader appends. Committing it also commits all entries of
    /// earlier terms (thesis 3.6.2, 6.4).
    Noop,
    /// A command for the state machine, whose bytes are opaque to Raft.
    Command,
    /// A membership change, which takes effect when it is appended. The payload is an encoded
    /// [`crate::membership::Membership`].
    Membership,
}

/// An entry in the Raft log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The entry's position in the log.
    pub index: Index,
    /// The term of the leader that appended the entry.
    pub term: Term,
    /// The entry's type.
    pub kind: EntryKind,
    /// The entry's payload. The log, the peer connections and the store share it without copying.
    pub data: Bytes,
}

impl Entry {
    /// The fixed number of bytes that size limits charge for each log entry, in addition to its payload.
    pub const OVERHEAD_BYTES: usize = 32;

    /// Returns the size that counts toward size limits: the payload plus a fixed overhead, in bytes.
    pub fn size_bytes(&self) -> usize {
        Self::OVERHEAD_BYTES + self.data.len()
    }
}

/// The current term and vote. They must be durable before the node sends a message that depends on them
/// (thesis 3.8).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HardState {
    /// The highest term that this node has seen.
    pub term: Term,
    /// The candidate that this node voted for in `term`, if any.
    pub vote: Option<NodeId>,
}
