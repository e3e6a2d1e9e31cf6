//! Kubernetes integration: cluster membership follows `kubectl scale`, and a node with an empty volume never
//! bootstraps a second cluster.
//!
//! - [`decide`] holds the pure rules for removing members, and [`follow()`] applies them on the leader.
//! - [`api`] is the client for the API server. [`crate::membership`] uses it for the bootstrap marker, and
//!   [`crate::server`] for the cluster key's Secret.
//! - [`pre_stop`] is the hook that the kubelet runs before it stops the Pod.
//! - [`wanted_again`] tells a removed node when to rejoin.
//! - [`follow_account_keys`] fetches the keys that verify service account tokens.
//!
//! Raft safety does not depend on this module. At worst, a wrong response from the API server makes the
//! leader request a removal, and the engine rejects any removal that would lose the quorum.

mod account_keys;
pub mod api;
pub mod decide;
mod error;
mod follow;
mod key_secret;
pub mod pre_stop;
mod roles;

pub use account_keys::follow_account_keys;
pub use api::Api;
pub use error::ApiError;
pub use follow::{follow, wanted_again};
pub use key_secret::KeyBootstrap;

use std::time::Duration;

/// Time for which Services may keep routing clients to a terminating Pod. kube-proxy batches changes for a
/// second, and the endpoints controller and load balancers add their own delays.
const ENDPOINT_REMOVAL_DELAY: Duration = Duration::from_secs(5);
