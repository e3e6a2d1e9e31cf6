//! The acceptance tests that a release must pass, each with real processes and data on a real disk.
//!
//! A test prints its measurements as it runs, and ends with one line: its name, the verdict, and the results. The first
//! error ends it, and prints the last log lines of all nodes.
//!
//! Modules in reading order: [`verdict`], [`disk`], [`seed_curl`], [`docs`], [`user_input`], [`released`], [`openapi`], [`bad_input`], [`crash_loop`],
//! [`failover`], [`membership`], [`nemesis`], [`bench_ratio`], [`bench_pairs`], [`bench_secure`], [`etcd_same`], [`etcd_bench`],
//! [`kubernetes_load`], [`security`], [`slow_follower`], [`soak`], [`ttl_churn`], [`leases`],
//! [`locks`], [`watch`], [`backup`], [`backup_objects`], [`overload`], [`degraded`], [`disk_growth`]; the checker's [`histories`]; on a Kubernetes cluster: [`k8s_chart`],
//! [`k8s_account`], [`k8s_install`], [`k8s_metrics`], [`k8s_deploy`], [`k8s_upgrade`], [`k8s_operator`], [`accident`],
//! [`noisy_client`],
//! [`k8s_failover`], [`k8s_scale`], [`k8s_security`],
//! [`k8s_heal`], [`k8s_backup`], [`k8s_quorum_loss`]. The simulator's acceptance test is a program of its own, `simulate`.

pub mod verdict;

pub mod docs;
pub mod openapi;
pub mod released;
pub mod seed_curl;
pub mod shell_on_cluster;
pub mod user_input;

pub mod histories;

pub mod bad_input;
pub mod connections;

pub mod crash_loop;
pub mod writers;

pub mod failover;

pub mod backup;
pub mod backup_objects;
pub mod bench_pairs;
pub mod bench_ratio;
pub mod bench_secure;
pub mod degraded;
pub mod disk;
pub mod disk_growth;
pub mod etcd;
pub mod etcd_bench;
pub mod etcd_partition;
pub mod etcd_same;
pub mod fdatasync;
pub mod kubernetes_load;
pub mod leases;
pub mod load;
pub mod locks;
pub mod many_keys;
pub mod membership;
pub mod nemesis;
pub mod overload;
pub mod security;
mod servers;
pub mod slow_follower;
pub mod soak;
pub mod ttl_churn;
pub mod watch;

pub mod accident;
pub mod k8s_account;
pub mod k8s_backup;
pub mod k8s_chart;
pub mod k8s_deploy;
pub mod k8s_failover;
pub mod k8s_heal;
pub mod k8s_install;
pub mod k8s_metrics;
pub mod k8s_operator;
pub mod k8s_quorum_loss;
pub mod k8s_scale;
pub mod k8s_security;
pub mod k8s_upgrade;
pub mod noisy_client;
