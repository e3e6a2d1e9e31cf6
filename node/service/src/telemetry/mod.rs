//! What a node records about requests: their timing, the audit log, and the traffic by key and caller.

pub(crate) mod audit;
pub(crate) mod stream_meter;
pub(crate) mod trace;
pub(crate) mod traffic;
