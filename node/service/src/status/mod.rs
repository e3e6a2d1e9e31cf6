//! The state of this node and of the cluster, for status, the health checks and the metrics.

pub(crate) mod cluster_status;
pub(crate) mod end_dates;
pub(crate) mod health;
pub(crate) mod issuer_status;
pub(crate) mod leader;
pub(crate) mod store_size;
