//! Processes: the signals that this one receives, and the supervision of those that it starts.

pub(super) mod signals;
pub(super) mod zombies;

pub(super) mod child;
pub(super) mod service;

pub(super) mod reload;
