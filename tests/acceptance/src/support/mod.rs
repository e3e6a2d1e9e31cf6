//! Helpers that only the acceptance suites use.

pub(crate) mod connections;
pub(crate) mod etcd;
pub(crate) mod fdatasync;
pub(crate) mod manual;
pub(crate) mod servers;
pub(crate) mod shell_on_cluster;
