//! System tests: real node processes, used through their APIs, the client crate and the command line tool.

mod access;
mod backup;
mod bench;
mod certificates;
mod cli;
mod cluster;
mod cluster_key;
mod damage;
mod degraded;
mod disk_faults;
mod etcd;
mod etcd_import;
mod failover;
mod hazards;
mod kubernetes;
mod membership;
mod nemesis;
mod power;
mod recipes;
mod recover;
mod requirements;
mod scheduled_backups;
mod snapshots;
mod storage;
mod watch;
