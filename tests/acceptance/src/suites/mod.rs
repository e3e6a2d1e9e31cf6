//! The suites that are written in Rust, one module each.
//!
//! A suite prints its measurements as it runs, and returns them for the verdict. The first error ends it, and
//! prints the last log lines of all nodes.

pub(crate) mod accident;
pub(crate) mod backup;
pub(crate) mod backup_objects;
pub(crate) mod bad_input;
pub(crate) mod bench_everyday;
pub(crate) mod bench_pairs;
pub(crate) mod bench_ratio;
pub(crate) mod bench_secure;
pub(crate) mod bench_threads;
pub(crate) mod client_driver;
pub(crate) mod config_flow;
pub(crate) mod crash_loop;
pub(crate) mod degraded;
pub(crate) mod disk_growth;
pub(crate) mod docs;
pub(crate) mod etcd_bench;
pub(crate) mod etcd_partition;
pub(crate) mod etcd_same;
pub(crate) mod failover;
pub(crate) mod histories;
pub(crate) mod k8s_account;
pub(crate) mod k8s_backup;
pub(crate) mod k8s_chart;
pub(crate) mod k8s_deploy;
pub(crate) mod k8s_failover;
pub(crate) mod k8s_heal;
pub(crate) mod k8s_install;
pub(crate) mod k8s_metrics;
pub(crate) mod k8s_operator;
pub(crate) mod k8s_quorum_loss;
pub(crate) mod k8s_scale;
pub(crate) mod k8s_security;
pub(crate) mod k8s_upgrade;
pub(crate) mod kubernetes_load;
pub(crate) mod leases;
pub(crate) mod locks;
pub(crate) mod many_keys;
pub(crate) mod membership;
pub(crate) mod nemesis;
pub(crate) mod noisy_client;
pub(crate) mod openapi;
pub(crate) mod overload;
pub(crate) mod readme_curl;
pub(crate) mod released;
pub(crate) mod security;
pub(crate) mod slow_follower;
pub(crate) mod soak;
pub(crate) mod ttl_churn;
pub(crate) mod undo;
pub(crate) mod user_input;
pub(crate) mod watch;
