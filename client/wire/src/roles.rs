//! Validation of RBAC roles. The node and the Kubernetes tooling share it, so that both reject the same
//! roles.

use crate::access::{END_OF_KEY, PutRole, Right, Rule};
use std::collections::BTreeMap;

/// Maximum length of a user or role name, in bytes.
const NAME_BYTES_MAX: usize = 128;
/// The characters allowed in a user or role name, in addition to ASCII letters and digits.
const NAME_MARKS: &str = "._@-";

/// Parses and validates a JSON object that maps role names to their definitions.
pub fn parse(text: &str) -> Result<BTreeMap<String, PutRole>, String> {
    let roles: BTreeMap<String, PutRole> =
        serde_json::from_str(text).map_err(|error| format!("invalid JSON for roles: {error}"))?;
    for (name, role) in &roles {
        check(name, role).map_err(|why| format!("in the role `{name}`, {why}"))?;
    }
    Ok(roles)
}

/// Validates a role. The error describes what is allowed.
pub fn check(name: &str, role: &PutRole) -> Result<(), String> {
    check_name("the role's name", name)?;

    // The rules of the `admin` role are fixed. Accept them unchanged, so that a client can read the role,
    // edit its members and write it back.
    let is_everything = |rule: &Rule| rule.prefix.is_empty() && rule.can == [Right::Admin];
    if name == "admin" && !role.allow.iter().all(is_everything) {
        return Err(
            "`allow` cannot be set for the role `admin`, which may do everything; set its `members`".into()
        );
    }

    role.members.iter().try_for_each(|member| check_member(member))?;
    role.allow.iter().try_for_each(check_rule)
}

/// Validates a user or role name. `what` describes the name in the error message.
pub fn check_name(what: &str, name: &str) -> Result<(), String> {
    let is_good = |letter: char| letter.is_ascii_alphanumeric() || NAME_MARKS.contains(letter);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_good) {
        return Ok(());
    }
    Err(format!(
        "{what} is `{name}`; it must have 1 to {NAME_BYTES_MAX} of the letters a to z, digits and `{NAME_MARKS}`"
    ))
}

/// Validates an entry of a role's `members`: a user name, or `kubernetes:NAMESPACE/ACCOUNT`.
fn check_member(name: &str) -> Result<(), String> {
    let Some(account) = name.strip_prefix("kubernetes:") else {
        return match name {
            "anonymous" => Err(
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

fn check_rule(rule: &Rule) -> Result<(), String> {
    if rule.can.contains(&Right::Admin) && !rule.prefix.is_empty() {
        return Err("`admin` needs an empty `prefix`, because it allows everything".into());
    }
    if rule.prefix == END_OF_KEY {
        return Err(format!("`{END_OF_KEY}` must follow the name of a key"));
    }
    Ok(())
}
