//! The Balsa server: the library behind the `balsa-node` binary.
//!
//! It reads the settings ([`config`]), opens the [data directory](data_dir), and becomes a member by
//! bootstrapping, joining or [restoring](restore) a cluster ([`membership`], [`kubernetes`]). [`server`] then starts
//! and stops the layers that serve requests, each of which is a crate:
//!
//! ```text
//!   balsa-http, balsa-etcd ──► balsa-service ──► balsa-shell ──► balsa-engine
//! ```

pub mod config;
pub mod data_dir;
pub mod dev;
pub mod kubernetes;
pub mod logging;
pub mod membership;
mod parts;
pub mod probe;
#[cfg(test)]
mod reference;
pub mod restore;
pub mod runtime;
mod scheduled_backups;
pub mod server;
pub mod throwaway;
