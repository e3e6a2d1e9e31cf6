//! Bounds on the memory, threads and time that requests may use. A limit rejects a request instead of queueing it without bound.

pub(super) mod admission;
pub(super) mod limiters;
pub(super) mod long_reads;
pub(super) mod pressure;
pub(super) mod reads;
mod reservation;
pub(super) mod response_budget;
pub(super) mod settings;
mod table_space;
pub(super) mod unread;
pub(super) mod value_size;
