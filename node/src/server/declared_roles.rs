//! Reconciles the cluster's RBAC roles with those declared in the `roles` setting.

use crate::config::Roles;
use crate::roles;
use crate::shell::Handle;
use arc_swap::ArcSwap;
use balsa_engine::status::{Phase, Role};
use balsa_store::access::ADMIN;
use balsa_store::command::{self, Caller, Command, Operation, PutRole};
use balsa_store::{Access, Reader};
use balsa_tls::PeerTls;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between comparisons of the stored and declared roles, and the timeout for updating one role.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs forever, and rewrites each stored role that differs from its declaration. Acts only while this node is the
/// leader and all members have the cluster key.
pub(super) async fn keep(declared: Roles, tls: PeerTls, handle: Handle, reader: Arc<ArcSwap<Reader>>) {
    let mut is_told = false;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let status = handle.status();
        if !tls.is_closed() || status.phase != Phase::Running || status.role != Role::Leader {
            continue;
        }
        let view = reader.load().view();
        let differs = |(name, role): &(&String, &command::Role)| !is_kept(view.access(), name, role);
        for (name, role) in declared.0.iter().filter(differs) {
            let put =
                Operation::PutRole(PutRole { name: name.clone(), role: Some(role.clone()), if_access: None });
            let caller =
                Caller { name: "root".to_owned(), judged_at: view.position().access, ..Caller::default() };
            let command = Command { caller: Some(caller), ..Command::of(put) };
            match handle.write(&command, Instant::now() + INTERVAL).await {
                Ok(_) => {
                    tracing::info!(role = name, "the role is as declared in the settings");
                    roles::warn_if_authentication_enabled(view.access(), name, Some(role));
                }
                Err(error) if !std::mem::replace(&mut is_told, true) => {
                    tracing::warn!(role = name, %error, "cannot set a role as declared in the settings, will try again");
                }
                Err(_) => {}
            }
        }
    }
}

fn is_kept(access: &Access, name: &str, declared: &command::Role) -> bool {
    access.roles().get(name).is_some_and(|role| {
        role.members == declared.members && (name == ADMIN || role.allow == declared.allow)
    })
}
