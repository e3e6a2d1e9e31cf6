//! Validation of RBAC roles. The node and the Kubernetes tooling share it, so that both reject the same
//! roles.

use crate::access::{END_OF_KEY, PutRole, Right, Rule};
use crate::issuers::{self, CLAIM_BYTES_MAX};
use crate::prefix_check::PrefixMistake;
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
        let checked = check(name, role).and_then(|()| check_prefixes(role));
        checked.map_err(|why| format!("in the role `{name}`, {why}"))?;
    }
    Ok(roles)
}

/// Rejects the prefixes of a declared role that probably grant other keys than their author means. The empty prefix
/// is the only way to declare a permission for all keys.
fn check_prefixes(role: &PutRole) -> Result<(), String> {
    let prefixes = role.allow.iter().map(|rule| rule.prefix.as_str());
    let mut reasons = Vec::new();
    for prefix in prefixes.filter(|prefix| !prefix.is_empty() && !prefix.ends_with(END_OF_KEY)) {
        reasons.extend(PrefixMistake::all_in(prefix).into_iter().map(|mistake| mistake.describe(prefix)));
    }

    if reasons.is_empty() {
        return Ok(());
    }
    Err(format!(
        "{}. To grant such a prefix, use `balsa role put` instead of a declaration",
        reasons.join(", and ")
    ))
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

/// Returns the token issuer that a role's member refers to.
pub fn issuer_of(member: &str) -> Option<&str> {
    let (issuer, _) = member.strip_prefix("group:").unwrap_or(member).split_once(':')?;
    (issuer != "kubernetes").then_some(issuer)
}

/// Validates an entry of a role's `members`.
fn check_member(name: &str) -> Result<(), String> {
    match name.split_once(':') {
        None if name == "anonymous" => {
            Err("`members` has `anonymous`; put the permissions for all clients into the role `anonymous`"
                .into())
        }
        None => check_name("a member", name),
        Some(("kubernetes", account)) => check_account(name, account),
        Some(("group", group)) => match group.split_once(':') {
            Some((issuer, group)) if !group.contains('*') => check_issued(name, issuer, group),
            _ => Err(format!("a member is `{name}`; a group is group:ISSUER:GROUP, without any *")),
        },
        Some((_, caller)) if caller.strip_suffix('*').unwrap_or(caller).contains('*') => Err(format!(
            "a member is `{name}`; * can only be at the end, where it stands for the rest of a name"
        )),
        Some((issuer, caller)) => check_issued(name, issuer, caller),
    }
}

/// Validates the member `name`, which is a caller or a group that `issuer` calls `claim`.
fn check_issued(name: &str, issuer: &str, claim: &str) -> Result<(), String> {
    issuers::check_name(issuer).map_err(|why| format!("a member is `{name}`; {why}"))?;
    if issuers::is_usable_claim(claim) && claim.trim() == claim {
        return Ok(());
    }
    Err(format!(
        "a member is `{name}`; the part after `{issuer}:` must have 1 to {CLAIM_BYTES_MAX} bytes, no control characters, and no \
         space at either end"
    ))
}

/// Validates the member `name`, which is the service account `account`.
fn check_account(name: &str, account: &str) -> Result<(), String> {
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
