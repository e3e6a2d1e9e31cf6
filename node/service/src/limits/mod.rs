//! Bounds on the memory, threads and time that requests may use. A limit rejects a request instead of
//! queueing it without bound.

pub(crate) mod admission;
pub(crate) mod limiters;
pub(crate) mod pins;
pub(crate) mod pressure;
pub(crate) mod reads;
pub(crate) mod reservation;
pub(crate) mod response_budget;
pub(crate) mod settings;
pub(crate) mod table_space;
pub(crate) mod unread;
pub(crate) mod value_size;
