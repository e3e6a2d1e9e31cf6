//! Processes: the signals that this one receives, and the supervision of those that it starts.

mod table;

pub(super) mod signals;
pub(super) mod zombies;

pub(super) mod check;
pub(super) mod child;
mod descendants;
mod family;
pub(super) mod holdings;
mod script;
pub(super) mod service;

pub(super) mod reload;
