//! The store's integration tests. They share one binary, so that they are linked only once.

mod common;

mod against_model;
mod authorization;
mod behaviour;
mod concurrency;
mod exclusion;
mod format;
mod full_disk;
mod history_cost;
mod key_index;
mod kill;
mod leases;
mod life;
mod prefixes;
mod quotas;
mod recorded_logs;
mod recovery;
mod revision_jump;
mod row_stores;
mod shares;
#[cfg(target_os = "linux")]
mod small_disk;
mod space_bounds;
mod torture;
mod unreadable;
mod values;
