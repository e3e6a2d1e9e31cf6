//! Stops a node that would let other machines in without credentials, unless `allow_anonymous` is set.

use super::ServeError;
use crate::config::Config;
use balsa_service::Service;
use std::time::Duration;

/// The interval at which a starting node checks whether it has caught up.
const INTERVAL: Duration = Duration::from_millis(100);
const OPT_OUT: &str = "To let every client read and write all keys, set BALSA_ALLOW_ANONYMOUS=true (Helm or operator: \
    security.allowAnonymous), and list the DNS names that clients use in BALSA_CONSOLE_HOSTS";

/// Fails if a node without a cluster key is guarded, because then even its peers are not authenticated.
pub(super) fn check_key(config: &Config, has_key: bool) -> Result<(), ServeError> {
    match config.guarded_listener().filter(|_| !has_key) {
        None => Ok(()),
        Some((setting, address)) => Err(ServeError::Exposed(format!(
            "{setting} is {address}, so other machines can connect, but this node has no cluster key to authenticate them. \
             To require credentials, create a key with `balsa-node new-key`, and set BALSA_CLUSTER_KEY to its file \
             (Helm or operator: security.closed); a cluster that has data also needs the steps in docs/operating/security.md. {OPT_OUT}"
        ))),
    }
}

/// Resolves with an error if a guarded node has caught up with a cluster whose authentication is disabled.
/// Before that, its store may still lack the entry that enables it.
pub(super) async fn wait_until_exposed(config: &Config, service: &Service) -> ServeError {
    if config.needs_authentication() {
        while !service.is_caught_up() {
            tokio::time::sleep(INTERVAL).await;
        }

        if service.is_exposed() {
            return ServeError::Exposed(format!(
                "authentication is disabled in this cluster, and other machines can connect to this node. To require \
                 credentials, give the clients theirs as in docs/operating/security.md, and then add \
                 the role `anonymous` to BALSA_ROLES, as in '{{\"anonymous\": {{}}}}' (Helm or operator: security.closed). {OPT_OUT}"
            ));
        }
    }
    std::future::pending().await
}
