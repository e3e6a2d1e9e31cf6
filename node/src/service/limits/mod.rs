//! Bounds on the memory, threads and time that requests may use. A limit rejects a request instead of
//! queueing it without bound.

pub(super) mod admission;
pub(super) mod limiters;
pub(super) mod reads;
pub(super) mod response_budget;
pub(super) mod settings;
pub(super) mod unread;
pub(super) mod value_size;
