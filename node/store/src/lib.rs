//! The replicated state machine of Balsa: a multi-version keyspace with sessions, leases, locks and access
//! control.
//!
//! The store turns log entries into replies and a readable state. It knows nothing about Raft: an index is
//! just a number that increases by one. The main types are [`Store`], which one thread uses to apply entries,
//! and [`View`], which any thread can read.
//!
//! ```text
//! entry ──apply──▶ active overlay ──rotate──▶ frozen overlay ──flush job──▶ row store (on disk)
//!                     │                            │                          │
//!                     └────────────── publish: a View over all three ─────────┘
//! ```
//!
//! The store is deterministic. It never reads a clock, draws a random number or skips an entry, and no result
//! depends on the order of a hash map.
//!
//! # Terms
//!
//! - The *revision* is a counter that increases with each entry that changes keys.
//! - An *overlay* is a memtable: the sorted changes that have been applied but not flushed.
//! - A *blind put* does not read the previous value. The key's version is computed later, by a reader or by
//!   the flush.
//! - A *clear* deletes all keys with one marker, which hides every older change.
//! - *Compaction* makes old revisions unreadable, and the *sweep* later removes their rows. The row store
//!   also compacts its files, which is unrelated.
//! - A *kept* prefix stays readable below the compacted revision, down to its own *floor*.
//! - *Cluster time* is the timestamp that the leader puts on each entry. All expiry is based on it.
//! - A *stamp* is the wall-clock time and the author of a revision. No result of a command depends on it.
//!
//! # Modules
//!
//! Each module uses only those above it. For a top-down tour, read [`command`] and then `store`.
//!
//! | module | job |
//! | --- | --- |
//! | `level`, `position`, `config` | feature levels, the position of a state in the log, and settings |
//! | [`command`] | the commands in the log, and their replies |
//! | `error` | error types |
//! | [`row_store`] | the storage interface, with an LSM tree on disk and a simulated disk in memory |
//! | `format` | the schema of the rows |
//! | `space_bound` | the most that each command can add to the disk |
//! | `tables` | the system tables: recorded replies, sessions, leases, locks, prefix rules and quotas |
//! | [`access`] | roles, tokens and authorization |
//! | `mvcc` | the overlays, and lookups and scans through all layers |
//! | `flush` | writing a frozen overlay to the row store, and the sweep |
//! | `snapshot` | streaming the durable state to another node or a backup |
//! | [`import`] | building a state from the history of another key-value store |
//! | `read` | the read path: [`Reader`] and [`View`] |
//! | `store` | the write path: [`Store`] and its operations |
//! | `model` | a reference implementation for tests, behind the `model` feature |

mod config;
mod level;
mod position;

pub mod command;

mod error;

pub mod row_store;

mod format;

mod space_bound;

mod tables;

pub mod access;

mod mvcc;

mod flush;
mod snapshot;

pub mod import;

mod read;

mod store;

#[cfg(feature = "model")]
pub mod model;
#[cfg(feature = "model")]
pub use read::page_size::shrink_pages;

pub use access::{Access, Rights, Token};
pub use config::StoreConfig;
pub use error::{ApplyError, FailureKind, RowStoreError, StoreError};
pub use flush::{FlushJob, flush_needs_bytes};
pub use format::periods::{HistorySize, Period};
pub use format::rows::{ALL_KEYS, KeyRange};
pub use format::stamps::{EXPIRY_AUTHOR, Stamp};
pub use level::{
    DECLARED_ROLES_LEVEL, EFFECTS_LEVEL, EXCLUSION_LEVEL, FEATURE_LEVEL, FIRST_LEVEL, KEPT_KINDS_LEVEL,
    OLDEST_LEVEL, PREFIXES_LEVEL, SHARES_LEVEL, SIGNED_TOKENS_LEVEL, STAMPS_LEVEL,
};
pub use mvcc::layers::Values;
pub use position::{Position, Timeline};
pub use read::changes::{Change, Changed, Changes};
pub use read::etcd_txn::EtcdTxnError;
pub use read::history::{Before, HistoryError, Order, Scan};
pub use read::leases::{LeaseInfo, LockInfo, LockStatus};
pub use read::range_cursor::RangeCursor;
pub use read::revert::{Revert, RevertAction, RevertBatch, RevertPosition};
pub use read::rewind::Rewound;
pub use read::summary::{Summaries, Summary};
pub use read::view::{Count, Page, Reader, Stats, View};
pub use row_store::disk::{DiskOptions, DiskRows, directory_bytes, open_or_rebuild};
pub use row_store::memory::MemoryRows;
pub use snapshot::{SnapshotSink, SnapshotSource, StagedSnapshot};
pub use space_bound::{KEY_BYTES_LIMIT, MeasuredBound, SpaceBound};
pub use store::Store;
pub use store::inspect::Inspection;
pub use store::leader_hints::LeaderHints;
pub use store::revision_jump::{REVISION_JUMP_MIN, RevisionJump};
pub use store::size::PendingSpace;
pub use tables::lease_table::LeaseKind;
pub use tables::prefixes::{KeptHistory, PrefixRules, PrefixState};
pub use tables::quotas::{Footprint, QuotaUse};
pub use tables::shares::CrowdedTable;
pub use tables::space::{Table, TableSpace};
