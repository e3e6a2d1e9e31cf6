//! System tests: real node processes, used through their APIs, the client crate and the command line tool.

mod access;
mod advice;
mod backup;
mod bench;
mod certificates;
mod cli;
mod cluster;
mod cluster_key;
mod dev;
mod etcd;
mod etcd_import;
mod etcd_users;
mod failover;
#[cfg(feature = "suites")]
mod fault_injection;
mod hazards;
mod kubernetes;
mod membership;
mod recipes;
mod recover;
mod requirements;
mod scheduled_backups;
mod throwaway;
mod watch;
