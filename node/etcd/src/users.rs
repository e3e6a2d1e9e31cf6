//! etcd's user calls. A user's roles are those that list it as a member, and the user `root` is always an
//! administrator.

use crate::access_change::{Change, administrator_view, apply, authorize};
use crate::call::Call;
use crate::error::EtcdError;
use crate::messages::{
    ChangePasswordRequest, Done, Empty, GrantRoleRequest, NamedRequest, RevokeRoleRequest, RolesResponse,
    UserAddRequest, UsersResponse,
};
use crate::permissions::ROOT;
use crate::roles;
use balsa_service::{PASSWORD_BYTES_MAX, Permit, is_supported_hash};
use balsa_store::Access;
use balsa_store::access::{ADMIN, ALL};
use balsa_store::command::{Permission, User};
use balsa_wire::base64;
use std::sync::Arc;
use tonic::Code;

fn check_exists(access: &Access, name: &str) -> Result<(), EtcdError> {
    if access.users().contains_key(name) {
        Ok(())
    } else {
        Err(EtcdError::precondition("user name not found"))
    }
}

/// Returns Balsa's names of a user's roles.
fn roles_of<'a>(access: &'a Access, user: &str) -> Vec<&'a String> {
    let is_member =
        |name: &str, members: &[String]| (user, name) == (ROOT, ADMIN) || members.iter().any(|it| it == user);
    access
        .roles()
        .iter()
        .filter(|(name, role)| is_member(name, &role.members))
        .map(|(name, _)| name)
        .collect()
}

/// Returns a user with a password, or with a hash that the client has computed and encoded in Base64.
async fn with_password(call: &Call, password: String, encoded_hash: &str) -> Result<User, EtcdError> {
    // Hashing is expensive, so the caller is checked first.
    authorize(call).await?;

    let hash = if !encoded_hash.is_empty() {
        let hash = base64::decode(encoded_hash).and_then(|hash| String::from_utf8(hash).ok());
        hash.filter(|hash| is_supported_hash(hash)).ok_or_else(|| {
            EtcdError::plain(
                Code::InvalidArgument,
                "hashedPassword must be the Base64 of a bcrypt hash with a cost of at most 15",
            )
        })?
    } else if password.len() > PASSWORD_BYTES_MAX {
        return Err(EtcdError::plain(Code::Unknown, "bcrypt: password length exceeds 72 bytes"));
    } else {
        call.context.hash_password(password).await?
    };
    Ok(User { hash, ..User::default() })
}

/// Handles etcd's `UserAdd`.
pub(crate) async fn add(call: Arc<Call>, request: UserAddRequest) -> Result<Done, EtcdError> {
    let UserAddRequest { name, password, options, hashedPassword: hash } = request;
    let user = match options {
        Some(options) if options.no_password => User::default(),
        _ => with_password(&call, password, &hash).await?,
    };

    apply(&call, |access| {
        if name.is_empty() {
            return Err(EtcdError::invalid("user name is empty"));
        }
        if access.users().contains_key(&name) {
            return Err(EtcdError::precondition("user name already exists"));
        }
        balsa_service::roles::check_user_name(&name)
            .map_err(|why| EtcdError::plain(Code::InvalidArgument, why))?;
        check_is_unused(&call, access, &name)?;
        Ok(Change::User(name.clone(), Some(user.clone())))
    })
    .await
}

/// Fails if a new user would take over the roles or leases of another principal.
///
/// A role may list a user before it is added. That is presumed unless a certificate could have the name, or
/// the role is an administrator's that the settings do not declare.
fn check_is_unused(call: &Call, access: &Access, name: &str) -> Result<(), EtcdError> {
    if name == ROOT {
        return Ok(());
    }

    let service = &call.context.service;
    let certificates = service.client_certificates();
    let lists_other_principal = |role: &&String| {
        let certificate_may_have_name =
            certificates.is_some_and(|certificates| certificates.principal.is_none());
        certificate_may_have_name
            || (access.rights_of(name).is_admin() && service.check_role_is_editable(role).is_ok())
    };

    let why = if access.tokens().values().any(|token| token.name == name) {
        format!(
            "a token has it; choose another name, or remove it from its roles and run `balsa token delete --name {name}`"
        )
    } else if certificates.is_some_and(|certificates| certificates.principal.as_deref() == Some(name)) {
        "all client certificates have it; choose another name".to_owned()
    } else if let Some(role) = roles_of(access, name).into_iter().find(lists_other_principal) {
        format!(
            "the role `{role}` lists it, perhaps for a certificate or a former token; choose another name, or remove it from that role \
             until the user exists"
        )
    } else if let Some(lease) =
        call.context.view_for(Permission::Admin, ALL)?.view().leases_of(Some(name), 0, 1).first()
    {
        format!(
            "it still owns leases; wait until they expire, or revoke them, starting with `balsa lease revoke {}`",
            lease.number
        )
    } else {
        return Ok(());
    };
    Err(EtcdError::plain(Code::FailedPrecondition, format!("the name `{name}` is taken: {why}")))
}

/// Replaces a user's password. As in etcd, an empty one makes logins impossible. Setting the same password
/// keeps logins valid.
pub(crate) async fn change_password(
    call: Arc<Call>,
    request: ChangePasswordRequest,
) -> Result<Done, EtcdError> {
    let ChangePasswordRequest { name, password, hashedPassword: hash } = request;
    authorize(&call).await?;
    let view = administrator_view(&call).await?;
    let revision = view.revision();
    let current = view.access().users().get(&name).cloned().unwrap_or_default();
    drop(view);

    let user = if password.is_empty() && hash.is_empty() {
        User::default()
    } else if hash.is_empty()
        && password.len() <= PASSWORD_BYTES_MAX
        && call.context.has_password(&current, &password).await?
    {
        // Nothing is written, so a concurrent change of the password is not reverted.
        return Ok(Done { header: call.header(revision) });
    } else {
        with_password(&call, password, &hash).await?
    };

    apply(&call, |access| {
        check_exists(access, &name)?;
        let is_same = access.users().get(&name).is_some_and(|old| old.hash == user.hash);
        Ok(if is_same { Change::Nothing } else { Change::User(name.clone(), Some(user.clone())) })
    })
    .await
}

/// Handles etcd's `UserDelete`. As in etcd, the user `root` cannot be deleted while administration needs
/// authentication.
pub(crate) async fn delete(call: Arc<Call>, request: NamedRequest) -> Result<Done, EtcdError> {
    let name = request.name;
    apply(&call, |access| {
        if name == ROOT && !access.anonymous().is_admin() {
            return Err(EtcdError::invalid_management());
        }
        check_exists(access, &name)?;
        // The leader would add the name to a declared role again, and so let its certificate back in.
        for role in roles_of(access, &name) {
            call.context.service.check_role_is_editable(role)?;
        }
        Ok(Change::User(name.clone(), None))
    })
    .await
}

/// Handles etcd's `UserList`.
pub(crate) async fn list(call: Arc<Call>, _: Empty) -> Result<UsersResponse, EtcdError> {
    let view = administrator_view(&call).await?;
    Ok(UsersResponse {
        header: call.header(view.revision()),
        users: view.access().users().keys().cloned().collect(),
    })
}

/// Returns a user's roles to that user and to administrators.
pub(crate) async fn get(call: Arc<Call>, request: NamedRequest) -> Result<RolesResponse, EtcdError> {
    let name = request.name;
    let view = call
        .linearizable_view(|caller| {
            if caller.name() == name { Ok(Permit::NO_KEYS) } else { caller.permit(Permission::Admin, ALL) }
        })
        .await?
        .into_view();
    check_exists(view.access(), &name)?;
    Ok(RolesResponse {
        header: call.header(view.revision()),
        roles: roles::names(roles_of(view.access(), &name).into_iter()),
    })
}

/// Handles etcd's `UserGrantRole`, which adds the user to the role's members.
pub(crate) async fn grant_role(call: Arc<Call>, request: GrantRoleRequest) -> Result<Done, EtcdError> {
    apply(&call, |access| {
        check_exists(access, &request.user)?;
        let (name, mut role) = roles::find(access, &request.role)?;
        if roles_of(access, &request.user).contains(&&name) {
            return Ok(Change::Nothing);
        }
        role.members.push(request.user.clone());
        Ok(Change::Role(name, Some(role)))
    })
    .await
}

/// Handles etcd's `UserRevokeRole`. The user `root` always keeps the role `root`.
pub(crate) async fn revoke_role(call: Arc<Call>, request: RevokeRoleRequest) -> Result<Done, EtcdError> {
    apply(&call, |access| {
        if request.name == ROOT && request.role == ROOT {
            return Err(EtcdError::invalid_management());
        }
        check_exists(access, &request.name)?;

        let granted =
            roles::find(access, &request.role).ok().filter(|(_, role)| role.members.contains(&request.name));
        let (name, mut role) =
            granted.ok_or_else(|| EtcdError::precondition("role is not granted to the user"))?;
        role.members.retain(|member| *member != request.name);
        Ok(Change::Role(name, Some(role)))
    })
    .await
}
