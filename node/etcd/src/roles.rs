//! etcd's role calls, on Balsa's own roles.

use crate::access_change::{Change, administrator_view, apply};
use crate::call::Call;
use crate::error::EtcdError;
use crate::messages::{
    Done, Empty, GrantPermissionRequest, KeyPermission, NamedRequest, PermissionsResponse,
    RevokePermissionRequest, RoleRequest, RolesResponse,
};
use crate::permissions::{ROOT, keys_of, permission_of, rule_of, shown_name, stored_name};
use balsa_service::Permit;
use balsa_store::Access;
use balsa_store::access::{ADMIN, ALL};
use balsa_store::command::{Permission, Role, Rule};
use bytes::Bytes;
use std::sync::Arc;
use tonic::Code;

/// Returns Balsa's name and the definition of the role that etcd's clients call `name`.
pub(crate) fn find(access: &Access, name: &str) -> Result<(String, Role), EtcdError> {
    let found = stored_name(name).and_then(|name| access.roles().get_key_value(name));
    let (name, role) = found.ok_or_else(|| EtcdError::precondition("role name not found"))?;
    Ok((name.clone(), role.clone()))
}

/// Returns etcd's names of roles, in order.
pub(crate) fn names<'a>(roles: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut names: Vec<String> = roles.map(|name| shown_name(name).to_owned()).collect();
    names.sort();
    names
}

/// Handles etcd's `RoleAdd`, which creates a role without permissions.
pub(crate) async fn add(call: Arc<Call>, request: NamedRequest) -> Result<Done, EtcdError> {
    let name = request.name;
    apply(&call, |access| match &name[..] {
        "" => Err(EtcdError::invalid("role name is empty")),
        // Setup scripts create this role, which always exists here.
        ROOT => Ok(Change::Nothing),
        ADMIN => Err(EtcdError::plain(
            Code::InvalidArgument,
            "the role name `admin` is reserved in Balsa; choose another one, or grant the role `root` for all permissions",
        )),
        _ if access.roles().contains_key(&name) => Err(EtcdError::precondition("role name already exists")),
        _ => {
            balsa_service::roles::check_name("the role name", &name).map_err(|why| EtcdError::plain(Code::InvalidArgument, why))?;
            Ok(Change::Role(name.clone(), Some(Role::default())))
        }
    })
    .await
}

/// Handles etcd's `RoleDelete`. As in etcd, the role `root` cannot be deleted while administration needs
/// authentication.
pub(crate) async fn delete(call: Arc<Call>, request: RoleRequest) -> Result<Done, EtcdError> {
    apply(&call, |access| {
        if request.role == ROOT && !access.anonymous().is_admin() {
            return Err(EtcdError::invalid_management());
        }
        Ok(Change::Role(find(access, &request.role)?.0, None))
    })
    .await
}

/// Handles etcd's `RoleList`.
pub(crate) async fn list(call: Arc<Call>, _: Empty) -> Result<RolesResponse, EtcdError> {
    let view = administrator_view(&call).await?;
    Ok(RolesResponse { header: call.header(view.revision()), roles: names(view.access().roles().keys()) })
}

/// Returns a role's permissions to its members and to administrators.
pub(crate) async fn get(call: Arc<Call>, request: RoleRequest) -> Result<PermissionsResponse, EtcdError> {
    let is_requested = |role: &String| shown_name(role) == request.role;
    let view = call
        .linearizable_view(|caller| {
            let is_member = caller.rights().roles().iter().any(is_requested);
            if is_member { Ok(Permit::NO_KEYS) } else { caller.permit(Permission::Admin, ALL) }
        })
        .await?
        .into_view();

    let (_, role) = find(view.access(), &request.role)?;
    let mut perm: Vec<KeyPermission> = role.allow.iter().filter_map(permission_of).collect();
    perm.sort_by(|one, other| one.key.cmp(&other.key));
    if request.role == ROOT {
        // etcd reports this role with an empty key.
        perm.iter_mut().for_each(|all| all.key = Bytes::new());
    }
    Ok(PermissionsResponse { header: call.header(view.revision()), perm })
}

/// Grants a permission, which replaces the earlier one on the same keys.
pub(crate) async fn grant(call: Arc<Call>, request: GrantPermissionRequest) -> Result<Done, EtcdError> {
    apply(&call, |access| {
        let KeyPermission { permType: kind, key, range_end } =
            request.perm.as_ref().ok_or_else(|| EtcdError::invalid("permission not given"))?;
        let has_upper_bound = !matches!(range_end[..], [] | [0]);
        if key.is_empty() || (has_upper_bound && range_end <= key) {
            return Err(EtcdError::invalid_management());
        }

        let (name, mut role) = find(access, &request.name)?;
        if name == ADMIN {
            // This role already has all permissions.
            return Ok(Change::Nothing);
        }

        let rule =
            rule_of(*kind, key, range_end).map_err(|why| EtcdError::plain(Code::InvalidArgument, why))?;
        remove_permission(&mut role, &rule);
        role.allow.push(rule);
        Ok(Change::Role(name, Some(role)))
    })
    .await
}

/// Handles etcd's `RoleRevokePermission`.
pub(crate) async fn revoke(call: Arc<Call>, request: RevokePermissionRequest) -> Result<Done, EtcdError> {
    apply(&call, |access| {
        let (name, mut role) = find(access, &request.role)?;
        match keys_of(&request.key, &request.range_end) {
            Ok(keys) if name != ADMIN && remove_permission(&mut role, &keys) => {
                Ok(Change::Role(name, Some(role)))
            }
            _ => Err(EtcdError::precondition("permission is not granted to the role")),
        }
    })
    .await
}

/// Removes the permission on the same keys as `like`, and returns whether there was one. The permission for
/// the locks of the HTTP API stays, because etcd's clients do not see it.
fn remove_permission(role: &mut Role, like: &Rule) -> bool {
    let mut existed = false;
    role.allow.retain_mut(|rule| {
        if rule.prefix != like.prefix || rule.exact != like.exact {
            return true;
        }
        existed |= permission_of(rule).is_some();
        rule.can.retain(|can| *can == Permission::Lock as i32);
        !rule.can.is_empty()
    });
    existed
}
