//! The files in a data directory other than the log and the store: the node's identity, the directory lock,
//! the copy of the cluster key, and the markers of unfinished repairs.

pub(crate) mod addresses;
pub(crate) mod backup_state;
pub mod cluster_key;
pub(crate) mod compat;
pub mod identity;
pub mod incarnation;
pub mod last_flush;
mod lock;
pub(crate) mod repair_work;
pub mod set_aside;
pub mod temporary;

pub(crate) use identity::random_id;
pub use lock::{DataDirLock, LockError, PID_FILE, kill_holder};
