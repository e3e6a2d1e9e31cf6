//! What a node records about requests: their timing, the audit log, and the traffic by key and caller.

pub(super) mod audit;
pub(super) mod trace;
pub(super) mod traffic;
