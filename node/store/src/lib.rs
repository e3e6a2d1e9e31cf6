//! balsa-store: the keyspace and its persistence.
//!
//! The store turns log entries into replies and a readable state. It knows keys, revisions, replies and sessions, but not
//! Raft: to it, an index is just a number that increases by one.
//!
//! ```text
//! entry ──apply──▶ active overlay ──rotate──▶ frozen overlay ──flush job──▶ row store (on disk)
//!                     │                            │                          │
//!                     └────────────── publish: a View over all three ─────────┘
//! ```
//!
//! Modules in reading order: [`command`] defines entries and replies; [`model`] defines what they mean, in the simplest
//! possible way; [`store`](Store) does the same fast; [`row_store`] is the storage below it.
//!
//! This crate never reads a clock, draws a random number, depends on the order of a hash map, answers from a state that
//! was not published, or skips an entry.

pub mod command;
pub mod model;

pub mod access;

mod ages;
mod apply;
mod batch;
mod effects;
mod steps;
mod store;
mod txn;

mod config;
mod error;
mod leader_hints;
mod position;

mod counts;
mod digest;
mod layers;
mod lease_table;
mod leases;
mod overlay;
mod replies;
mod rows;
mod sessions;
mod small_tables;

mod flush;
mod history;
mod hot_rows;
mod reader;
mod snapshot;
mod succession;
mod sweep;
mod walk_back;

mod disk_rows;
mod memory_rows;
pub mod row_store;

pub use access::{Access, Rights, Token};
pub use config::StoreConfig;
pub use disk_rows::DiskRows;
pub use error::{ApplyError, RowStoreError, StoreError};
pub use flush::FlushJob;
pub use history::{Before, Change, Changed, Changes, Order, PastError, Scan};
pub use layers::Values;
pub use leader_hints::LeaderHints;
pub use lease_table::{LeaseInfo, LeaseKind, LockInfo, LockStanding};
pub use memory_rows::MemoryRows;
pub use position::{EFFECTS_LEVEL, FEATURE_LEVEL, FIRST_LEVEL, Position};
pub use reader::{Count, Page, Reader, Stats, View};
pub use snapshot::{SnapshotSink, SnapshotSource, StagedSnapshot};
pub use steps::StepsError;
pub use store::Store;
pub use succession::{SUCCESSION_STEP, Succession};
