//! The read path. [`view`] defines the published state, and each of the other modules adds one kind of read
//! to it.

pub(crate) mod view;

pub(crate) mod changes;
pub(crate) mod etcd_txn;
mod exclusion;
pub(crate) mod history;
pub(crate) mod leases;
mod live_scan;
pub(crate) mod page_size;
mod prefixes;
pub(crate) mod range_cursor;
mod related;
pub(crate) mod revert;
pub(crate) mod rewind;
mod scope;
mod stamps;
pub(crate) mod summary;
mod unchanged;
mod versions;
