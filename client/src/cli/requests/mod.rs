//! The requests that several commands share, built on the [`Client`](crate::Client).

// Reads.
pub(super) mod identity;
pub(super) mod keys;
pub(super) mod permitted;
pub(super) mod revisions;

// Writes of many keys.
pub(super) mod batch;

// The checks and warnings that accompany those writes.
pub(super) mod kept_history;
pub(super) mod quota_plan;
pub(super) mod undo_space;
