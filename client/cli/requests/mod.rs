//! The requests that several commands share, built on the [`Client`](balsa_client::Client).

// Reads.
pub(super) mod commits;
pub(super) mod identity;
pub(super) mod keys;
pub(super) mod permitted;
pub(super) mod replay;
pub(super) mod revisions;

// The coordination of restarts.
pub(super) mod rollout;

// Writes of many keys.
pub(super) mod batch;

// The checks and warnings that accompany those writes.
pub(super) mod kept_history;
pub(super) mod quota_plan;
pub(super) mod undo_space;
