//! A node in a StatefulSet of Kubernetes: membership follows `kubectl scale`, and no blank disk founds a second cluster.
//!
//! [`decide`] contains all rules about what a StatefulSet means for the membership, and is pure. Around it, [`api`] asks the
//! API server, [`follow()`] carries out the decisions on the leader, a removed node waits in [`wanted_again`], and the
//! kubelet runs [`pre_stop`] before it stops the Pod. [`crate::membership`] uses the founding mark, [`crate::server`] the cluster key
//! in a Secret. [`follow_account_keys`] makes it possible to check the tokens of service accounts.
//!
//! Nothing here votes, counts a quorum, or touches a disk. At worst, a wrong answer from the API server makes a node ask the
//! engine for a removal, and the engine refuses any that would lose the quorum.

mod account_keys;
pub mod api;
pub mod decide;
mod error;
mod follow;
mod key_secret;
pub mod pre_stop;

pub use account_keys::follow_account_keys;
pub use api::Api;
pub use error::ApiError;
pub use follow::{follow, wanted_again};
pub use key_secret::Claim;

use std::time::Duration;

/// How long Services may go on sending clients to a Pod that is to stop: kube-proxy collects changes for a second, and the
/// controller and other balancers take their time, too.
const FORGET_TIME: Duration = Duration::from_secs(5);
