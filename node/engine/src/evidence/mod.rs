//! The evidence with which members notice a disk that has gone back in time, and replicas that have diverged.
//!
//! These types are stored and sent as protobuf. Never reuse a tag or change its meaning.
//! `docs/internals/decisions/0014-disks-that-go-back-in-time.md` has the fault model.

mod digests;
mod history;
mod mark;
mod notice;
pub(crate) mod space_report;

pub use digests::Digests;
pub use history::CommitHistory;
pub use mark::{MARK_FILE, Mark, MarkFile};
pub use notice::{DivergedData, Notice, NoticeKind};

use crate::evidence::space_report::SpaceReport;
use balsa_raft::{EntryId, Index, Term};

/// A node's periodic report of its log and store to one peer.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StateReport {
    /// The sender's current term.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The term of the sender's last log entry.
    #[prost(uint64, tag = "2")]
    pub last_term: u64,
    /// The index of the sender's last log entry.
    #[prost(uint64, tag = "3")]
    pub last_index: u64,
    /// The nodes that may campaign according to the sender's log.
    #[prost(fixed64, repeated, tag = "4")]
    pub voters: Vec<u64>,
    /// The entries that the sender knows to be committed.
    #[prost(message, required, tag = "5")]
    pub history: CommitHistory,
    /// The recent digests of the sender's store.
    #[prost(message, required, tag = "6")]
    pub digests: Digests,
    /// An index that is committed and durable on the sender, so that its log can never end earlier.
    #[prost(uint64, tag = "7")]
    pub kept: u64,
    /// The highest value of `kept` that the receiver has reported to the sender.
    #[prost(uint64, tag = "8")]
    pub kept_by_receiver: u64,
    /// The sender's notices.
    #[prost(message, repeated, tag = "9")]
    pub notices: Vec<Notice>,
    /// The sizes of the sender's disk and store, once it has measured them.
    #[prost(message, optional, tag = "10")]
    pub space: Option<SpaceReport>,
}

impl StateReport {
    /// Returns the ID of the sender's last log entry.
    pub fn last_entry(&self) -> EntryId {
        EntryId { term: Term(self.last_term), index: Index(self.last_index) }
    }

    /// Returns whether the sender knows that it has lost data, and has not healed yet.
    pub fn has_lost_data(&self) -> bool {
        self.notices.iter().any(|notice| notice.kind() == NoticeKind::LostData)
    }
}
