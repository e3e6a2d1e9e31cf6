//! balsa-log: the write-ahead log of the consensus core.
//!
//! What the core requires to be *durable* (term, vote, entries; Raft thesis 3.8) is durable once [`Log::sync`] has
//! returned `Ok`. The log knows indexes and terms, but neither keys nor members (a membership is just bytes to it). It
//! has no thread, no clock and no randomness, and it reads entries back only when it is opened.
//!
//! ```text
//! folder/0000000000000007.log    oldest segment: its first batch begins with a Base, the state to start replay from
//!        0000000000000008.log    active segment: batches up to the end of the log, then zeros or recycled bytes
//!        0000000000000009.log    prepared: a header, no batch yet
//!        0000000000000003.spare  retired, to be recycled; the last one is a reserve for releases and votes
//!        000000000000000a.new    being made, not part of the log
//! ```
//! `append` encodes into one buffer. `sync` writes that as one checksummed batch and calls fdatasync once, however many
//! appends there were (group commit). Each batch header records how far the log was durable when the batch was written,
//! the *synced end*. Damage below any synced end has hit acknowledged data, so the log refuses to open. Whatever is
//! invalid above them all is a torn tail and is cut off (FAST'18, protocol-aware recovery).
//!
//! ```
//! use balsa_log::{Folder, Log, LogConfig, LogIdentity, LogStart, LogWrite, SimDisk};
//! use balsa_raft::{Entry, EntryKind, HardState, Index, Term};
//!
//! let folder = Folder { disk: SimDisk::new().shared(), path: "/node/log".into() };
//! let (config, identity) = (LogConfig::default(), LogIdentity { cluster: 7, node: 9 });
//! let (start, hard_state) = (LogStart::default(), HardState::default());
//! let mut log = Log::create(folder.clone(), config.clone(), identity, start, hard_state, &[])?;
//!
//! let entry = Entry { index: Index(1), term: Term(1), kind: EntryKind::Noop, data: Default::default() };
//! let hard_state = Some(HardState { term: Term(1), vote: None });
//! log.append(&LogWrite { hard_state, entries: &[entry.clone()], ..LogWrite::default() })?;
//! log.sync()?; // only now may the core count on it
//! drop(log);
//!
//! let (_, recovered) = Log::open(folder, config, identity)?;
//! assert_eq!(recovered.entries, [entry]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Invariants, in the order in which they come into play: a segment gets its name only after its header is durable; the
//! log moves on to the next segment only after all of this one is durable; segments are removed from the front, one at a
//! time, and only after a durable record says that nothing in them is needed.
//!
//! Modules in reading order: [`files`] (the disk, real or simulated); `config`; `segment`, `batch` and `record` (the
//! format); `state` and `replay` (what the records mean); `recovery` (opening); `segments` (creating and retiring files);
//! `next_segment` (creating one in parallel with writes); `writer`; [`Log`].
//! [`durable_file`] is for small files beside the log.

mod batch;
mod config;
pub mod durable_file;
mod error;
pub mod files;
mod log;
mod next_segment;
mod record;
mod recovery;
mod replay;
mod segment;
mod segments;
mod state;
mod writer;

pub use config::{LogConfig, RECORD_BYTES_MAX};
pub use error::{LogError, OpenError};
pub use files::{Disk, DiskFile, Folder, RealDisk, SharedDisk, SimDisk};
pub use log::{Log, LogWrite};
pub use next_segment::NextSegment;
pub use recovery::Recovered;
pub use segment::LogIdentity;
pub use state::LogStart;
