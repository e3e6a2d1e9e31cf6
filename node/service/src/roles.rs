//! Conversion between the JSON form of RBAC roles (in the API and the settings) and their stored form.

use balsa_store::access::{ADMIN, ANONYMOUS};
use balsa_store::command::{Permission, Role, Rule};
use balsa_wire::access as wire;
pub use balsa_wire::roles::check_name;
use std::collections::BTreeSet;

/// Validates a role definition and converts it to its stored form. The error describes what is allowed.
pub fn read(name: &str, definition: wire::PutRole) -> Result<Role, String> {
    balsa_wire::roles::check(name, &definition)?;
    Ok(stored(definition))
}

/// Converts a valid role to its stored form.
pub fn stored(role: wire::PutRole) -> Role {
    Role { allow: role.allow.iter().map(read_rule).collect(), members: role.members, declared_in: 0 }
}

/// Converts a stored role to its JSON form.
pub fn write(name: &str, role: &Role) -> wire::RoleState {
    wire::RoleState {
        role: name.to_owned(),
        allow: role.allow.iter().map(write_rule).collect(),
        members: role.members.clone(),
    }
}

/// Describes a change of a role for the audit log. `None` means that the role does not exist.
pub fn describe_change(name: &str, before: Option<&Role>, after: Option<&Role>) -> String {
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

/// Returns whether a role makes its members administrators.
pub fn grants_admin(role: &Role) -> bool {
    role.allow.iter().any(|rule| rule.can().any(|can| can == Permission::Admin))
}

/// Validates the name of a user. Of the built-in principals, only `root` can have a password.
pub fn check_user_name(name: &str) -> Result<(), String> {
    if [ANONYMOUS, "local"].contains(&name) {
        return Err(format!("the user name `{name}` is reserved"));
    }
    check_name("the user name", name)
}

fn read_rule(rule: &wire::Rule) -> Rule {
    let can = |right: &wire::Right| match right {
        wire::Right::Read => Permission::Read,
        wire::Right::Write => Permission::Write,
        wire::Right::Lock => Permission::Lock,
        wire::Right::Admin => Permission::Admin,
    };
    let key = rule.prefix.strip_suffix(wire::END_OF_KEY);
    let can = rule.can.iter().map(|right| can(right) as i32).collect();
    Rule { prefix: key.unwrap_or(&rule.prefix).to_owned(), can, exact: key.is_some() }
}

/// Returns a rule's prefix as users write it. A single key is marked in the text, so that a client
/// that edits the role cannot widen the rule to a prefix.
pub fn prefix_of(rule: &Rule) -> String {
    [rule.prefix.as_str(), if rule.exact { wire::END_OF_KEY } else { "" }].concat()
}

/// Converts a stored rule to its JSON form.
pub fn write_rule(rule: &Rule) -> wire::Rule {
    let right = |can: Permission| match can {
        Permission::Read => Some(wire::Right::Read),
        Permission::Write => Some(wire::Right::Write),
        Permission::Lock => Some(wire::Right::Lock),
        Permission::Admin => Some(wire::Right::Admin),
        Permission::Anything => None,
    };
    wire::Rule { prefix: prefix_of(rule), can: rule.can().filter_map(right).collect() }
}
