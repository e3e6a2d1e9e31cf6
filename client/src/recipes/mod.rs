//! Built on leases and locks: a [`KeptLease`] that lives as long as its owner, a [`Lock`], an [`Election`].
//!
//! Each is a guard that keeps its lease alive in the background and says at once when it can no longer rely on it. It
//! counts the lease's time from when the last keep-alive was *sent*, by its own clock, so it never trusts the lease for
//! longer than the cluster does. A lock can also be released by another caller, so its guard reads it every second, and counts
//! it as lost if it has another holder, or could not be read for a time to live.
//!
//! Still, writes under a lock should carry its fencing token ([`Lock::token`]): a process
//! that was paused learns of the loss only when it resumes.

mod election;
mod keep_alive;
mod kept_lease;
mod lock;
mod long_wait;
mod validity;

pub use election::{Election, Leadership};
pub use kept_lease::KeptLease;
pub use lock::{Lock, LockRequest};

/// Another name for [`KeptLease`]. It has nothing to do with the sessions that make writes safe to repeat.
pub use kept_lease::KeptLease as Session;
