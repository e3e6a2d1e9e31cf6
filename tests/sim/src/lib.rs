//! Deterministic simulation: production nodes (engine, log, store) on a simulated clock, network and disk.
//!
//! One thread and one seed: the same seed gives the same trace, byte for byte. A run is an *hour* of simulated time, in
//! which clients work and faults occur. Oracles check everything throughout. At the end, all faults are healed, and the
//! cluster must make progress.
//!
//! ```text
//!   clients  ──► world (clock, queue of events) ──► node: engine, log stage, apply stage
//!   operator ──►   │        ▲                          │
//!   faults   ──►   │        │                          │
//!                  ▼        └── network, disks ◄───────┘
//!               oracle: what was committed, what was answered, who led, who voted
//! ```
//!
//! Not simulated: HTTP and the framing of peer messages (they have their own tests); how a process founds or joins a cluster
//! and learns of its removal (`node/src/membership`; here, the operator does this in a simplified way); and the row store,
//! which is replaced by one in memory that loses everything that was not made durable. Nodes with different feature levels
//! run the same build. `docs/simulation.md` explains the output.
//!
//! Modules in reading order: [`trace`], [`node`], [`network`], [`clients`], [`faults`], [`oracle`], [`world`].

use balsa_random as random;

pub mod clients;
pub mod faults;
pub mod network;
pub mod node;
pub mod oracle;
pub mod report;
pub mod trace;
pub mod watch_stream;
pub mod watchers;
pub mod world;

pub use report::Report;
pub use world::{Options, run_hour};

/// A point in time, in microseconds of simulated time.
pub type Micros = u64;

/// One simulated second.
pub const SECOND: Micros = 1_000_000;

/// One simulated millisecond.
pub const MILLI: Micros = 1_000;
