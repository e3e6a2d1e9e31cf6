//! Shared code of etcd's user and role calls, which read the roles and users, and then write one change with
//! compare-and-swap.

use crate::call::Call;
use crate::error::EtcdError;
use crate::messages::Done;
use balsa_service::roles;
use balsa_store::access::ALL;
use balsa_store::command::{CommandResult, Operation, Permission, PutRole, PutUser, Role, User};
use balsa_store::{Access, View};
use tonic::Code;

/// A change to one role or user. `None` deletes it.
pub(crate) enum Change {
    Role(String, Option<Role>),
    User(String, Option<User>),
    Nothing,
}

/// Returns the current state, if the caller is an administrator.
pub(crate) async fn administrator_view(call: &Call) -> Result<View, EtcdError> {
    Ok(call.linearizable_view(|caller| caller.permit(Permission::Admin, ALL)).await?.into_view())
}

/// Checks that the caller may change roles and users, and that they would protect something.
pub(crate) async fn authorize(call: &Call) -> Result<(), EtcdError> {
    call.context.audit();
    call.context.authorize(Permission::Admin, ALL).await?;
    call.context.service.require_cluster_key().await.map_err(|_| {
        EtcdError::plain(
            Code::Unimplemented,
            "Balsa needs a cluster key for authentication: create one with `balsa-node new-key`, and start every node with \
             --cluster-key (see docs/operating/security.md)",
        )
    })
}

/// Applies the change that `plan` derives from the current roles and users.
pub(crate) async fn apply(
    call: &Call,
    plan: impl Fn(&Access) -> Result<Change, EtcdError>,
) -> Result<Done, EtcdError> {
    authorize(call).await?;
    let context = &call.context;
    let _only_change = context.service.begin_role_change().await;

    // The lock orders only this node's changes. If another node gets ahead, the compare-and-swap fails, and
    // the change is planned again.
    loop {
        let view = administrator_view(call).await?;
        let before = view.access();
        let if_access = Some(view.position().access);
        let done = Done { header: call.header(view.revision()) };

        let (operation, description) = match plan(before)? {
            Change::Nothing => return Ok(done),
            Change::Role(name, role) => {
                context.service.check_role_is_editable(&name)?;
                let description = roles::describe_change(&name, before.roles().get(&name), role.as_ref());
                (Operation::PutRole(PutRole { name, role, if_access }), description)
            }
            Change::User(name, user) => {
                let verb = match (before.users().contains_key(&name), &user) {
                    (_, None) => "deleted",
                    (false, Some(_)) => "created",
                    (true, Some(_)) => "changed the password of",
                };
                let description = format!("{verb} user {name}");
                (Operation::PutUser(PutUser { name, user, if_access }), description)
            }
        };

        match call.apply(operation.clone()).await? {
            CommandResult::PreconditionFailed(_) => continue,
            CommandResult::AccessChanged(_) => context.audit_change(description),
            other => return Err(EtcdError::from_reply(other)),
        }
        return Ok(done);
    }
}
