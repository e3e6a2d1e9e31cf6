//! What a data directory holds beside log and store: whose it is, who may use it, and what is being done to it.

pub mod cluster_key;
pub mod identity;
pub mod incarnation;
pub mod last_flush;
mod lock;
pub(crate) mod permissions;
pub(crate) mod repair_work;
pub mod set_aside;

pub(crate) use identity::mint_id;
pub use lock::{FolderLock, LockError, PID_FILE};
