//! Reads of the store. `authorized_view` is the only route to its data, and the other modules build on it.

pub(crate) mod authorized_view;
pub(crate) mod backup;
pub(crate) mod holdings;
pub(crate) mod key_hash;
pub(crate) mod key_interval;
pub(crate) mod long_reads;
pub(crate) mod permit;
pub(crate) mod watch;
