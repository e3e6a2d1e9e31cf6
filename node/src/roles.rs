//! Validation of RBAC roles, and conversion between their JSON form (in the API and the settings) and their stored
//! form.

use balsa_store::Access;
use balsa_store::access::{ADMIN, ANONYMOUS, KUBERNETES};
use balsa_store::command::{Permission, Role, Rule};
use balsa_wire::access as wire;
use std::collections::BTreeSet;

/// Maximum length of a user or role name, in bytes.
const NAME_BYTES_MAX: usize = 128;
/// The characters allowed in a user or role name, in addition to ASCII letters and digits.
const NAME_MARKS: &str = "._@-";

/// Validates a role definition and converts it to its stored form. The error describes what is allowed.
pub(crate) fn read(name: &str, asked: wire::PutRole) -> Result<Role, String> {
    check_name("the role's name", name)?;
    // The rules of the `admin` role are fixed. Accept them unchanged, so that a client can read the role, edit its
    // members and write it back.
    let is_everything = |rule: &wire::Rule| rule.prefix.is_empty() && rule.can == [wire::Right::Admin];
    if name == ADMIN && !asked.allow.iter().all(is_everything) {
        return Err(
            "`allow` cannot be set for the role `admin`, which may do everything; set its `members`".into()
        );
    }
    for member in &asked.members {
        check_member(member)?;
    }
    let allow = asked.allow.into_iter().map(read_rule).collect::<Result<_, _>>()?;
    Ok(Role { allow, members: asked.members })
}

/// Converts a stored role to its JSON form.
pub(crate) fn write(name: &str, role: &Role) -> wire::RoleState {
    wire::RoleState {
        role: name.to_owned(),
        allow: role.allow.iter().map(write_rule).collect(),
        members: role.members.clone(),
    }
}

/// Describes a change of a role for the audit log. `None` means that the role does not exist.
pub(crate) fn describe_change(name: &str, before: Option<&Role>, after: Option<&Role>) -> String {
    let verb = match (before, after) {
        (_, None) => "deleted",
        (None, Some(_)) => "created",
        (Some(_), Some(_)) => "updated",
    };
    let mut parts = vec![format!("{verb} role {name}")];
    let rules = |role: Option<&Role>| -> BTreeSet<String> {
        let text = |rule: &Rule| {
            format!("{}={}", prefix_of(rule), rule.can().map(verb_of).collect::<Vec<_>>().join(","))
        };
        // The rules of the `admin` role never change, so the description omits them.
        role.filter(|_| name != ADMIN).iter().flat_map(|role| &role.allow).map(text).collect()
    };
    let members = |role: Option<&Role>| role.iter().flat_map(|role| role.members.clone()).collect();
    for (what, before, after) in
        [("rules", rules(before), rules(after)), ("members", members(before), members(after))]
    {
        for (how, changed) in [("added", &after - &before), ("removed", &before - &after)] {
            if !changed.is_empty() {
                parts.push(format!(
                    "{what} {how} ({}): {}",
                    changed.len(),
                    Vec::from_iter(changed).join(" ")
                ));
            }
        }
    }
    parts.join("; ")
}

/// Returns the name of a permission.
fn verb_of(can: Permission) -> &'static str {
    match can {
        Permission::Read => "read",
        Permission::Write => "write",
        Permission::Lock => "lock",
        Permission::Admin => "admin",
        Permission::Anything => "any",
    }
}

/// Logs a warning if a role change enables authentication while tokens or role members exist. Any client could have
/// created them while authentication was disabled.
pub(crate) fn warn_if_authentication_enabled(before: &Access, name: &str, after: Option<&Role>) {
    let is_admin = |role: &Role| role.allow.iter().any(|rule| rule.can().any(|can| can == Permission::Admin));
    if name != ANONYMOUS || !before.anonymous().is_admin() || after.is_some_and(is_admin) {
        return;
    }
    let tokens = before.tokens().len();
    let roles = before.roles().values().filter(|role| !role.members.is_empty()).count();
    let users = before.users().len();
    if tokens + roles + users > 0 {
        tracing::warn!(
            tokens,
            roles,
            users,
            "authentication is now enabled, but tokens and roles that anybody could create before stay valid; review them with \
             `balsa token list` and `balsa role list`"
        );
    }
}

/// Validates a user or role name. `what` describes the name in the error message.
pub(crate) fn check_name(what: &str, name: &str) -> Result<(), String> {
    let is_good = |letter: char| letter.is_ascii_alphanumeric() || NAME_MARKS.contains(letter);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_good) {
        return Ok(());
    }
    Err(format!(
        "{what} is `{name}`; it must have 1 to {NAME_BYTES_MAX} of the letters a to z, digits and `{NAME_MARKS}`"
    ))
}

/// Validates the name of a user. Of the built-in principals, only `root` can have a password.
pub(crate) fn check_user_name(name: &str) -> Result<(), String> {
    if [ANONYMOUS, "local"].contains(&name) {
        return Err(format!("the user name `{name}` is reserved"));
    }
    check_name("the user name", name)
}

/// Validates an entry of a role's `members`: a user name, or `kubernetes:NAMESPACE/ACCOUNT`.
fn check_member(name: &str) -> Result<(), String> {
    let Some(account) = name.strip_prefix(KUBERNETES) else {
        return match name {
            ANONYMOUS => Err(
                "`members` has `anonymous`; put the permissions for all clients into the role `anonymous`"
                    .into(),
            ),
            _ => check_name("a member", name),
        };
    };
    let is_part = |part: &str| part == "*" || check_name("", part).is_ok();
    match account.split_once('/') {
        Some((namespace, account)) if is_part(namespace) && is_part(account) => Ok(()),
        _ => Err(format!(
            "a member is `{name}`; a service account is kubernetes:NAMESPACE/ACCOUNT, where * stands for any"
        )),
    }
}

fn read_rule(rule: wire::Rule) -> Result<Rule, String> {
    if rule.can.contains(&wire::Right::Admin) && !rule.prefix.is_empty() {
        return Err("`admin` needs an empty `prefix`, because it allows everything".into());
    }
    let can = |right: &wire::Right| match right {
        wire::Right::Read => Permission::Read,
        wire::Right::Write => Permission::Write,
        wire::Right::Lock => Permission::Lock,
        wire::Right::Admin => Permission::Admin,
    };
    let key = rule.prefix.strip_suffix(wire::END_OF_KEY);
    if key == Some("") {
        return Err(format!("`{}` must follow the name of a key", wire::END_OF_KEY));
    }
    let can = rule.can.iter().map(|right| can(right) as i32).collect();
    Ok(Rule { prefix: key.unwrap_or(&rule.prefix).to_owned(), can, exact: key.is_some() })
}

/// Returns a rule's prefix as users write it. A single key is marked in the text, so that an older client that edits the role
/// cannot widen the rule to a prefix.
pub(crate) fn prefix_of(rule: &Rule) -> String {
    [rule.prefix.as_str(), if rule.exact { wire::END_OF_KEY } else { "" }].concat()
}

/// Converts a stored rule to its JSON form.
pub(crate) fn write_rule(rule: &Rule) -> wire::Rule {
    let right = |can: Permission| match can {
        Permission::Read => Some(wire::Right::Read),
        Permission::Write => Some(wire::Right::Write),
        Permission::Lock => Some(wire::Right::Lock),
        Permission::Admin => Some(wire::Right::Admin),
        Permission::Anything => None,
    };
    wire::Rule { prefix: prefix_of(rule), can: rule.can().filter_map(right).collect() }
}
