//! The engine's disk work: three stages, the snapshot transfers between their stores, and their recovery at
//! startup. A driver runs them beside the engine, and they are as deterministic as the engine itself.

pub mod log_stage;

pub mod apply_stage;

pub mod apply_jobs;

pub mod flush_stage;

pub mod boot;

pub mod snapshot_send;

pub mod snapshot_receive;
