//! The translation between etcd's roles and permissions and Balsa's roles and rules.

use crate::messages::KeyPermission;
use balsa_store::access::{ADMIN, end_of_prefix};
use balsa_store::command::{Permission, Rule};
use balsa_wire::access::END_OF_KEY;
use bytes::Bytes;

/// etcd's name for its administrator, and for the role that Balsa calls `admin`.
pub const ROOT: &str = "root";
/// The etcd API's name for a role that is named `root` in Balsa. No other role can have this name.
const OWN_ROOT: &str = "balsa:root";
/// The end of a range without an upper bound.
const UNBOUNDED: &[u8] = &[0];
/// What each of etcd's permission types allows.
const TYPES: [&[Permission]; 3] =
    [&[Permission::Read], &[Permission::Write], &[Permission::Read, Permission::Write]];

/// Returns Balsa's name for a role. `admin` is an ordinary name in etcd, so it must not reach the role with
/// all permissions.
pub(crate) fn stored_name(role: &str) -> Option<&str> {
    match role {
        ROOT => Some(ADMIN),
        OWN_ROOT => Some(ROOT),
        ADMIN => None,
        other => Some(other),
    }
}

/// Returns etcd's name for a role.
pub(crate) fn shown_name(role: &str) -> &str {
    match role {
        ADMIN => ROOT,
        ROOT => OWN_ROOT,
        other => other,
    }
}

/// Returns a rule without permissions for the same keys as a range, or why there is none.
pub(crate) fn keys_of(key: &[u8], range_end: &[u8]) -> Result<Rule, &'static str> {
    if matches!(key, [] | [0]) && range_end == UNBOUNDED {
        return Ok(Rule::default());
    }

    // A range that ends at its key followed by a zero byte contains only that key.
    let exact = range_end.is_empty() || range_end.strip_suffix(&[0]) == Some(key);
    let is_prefix = || end_of_prefix(key).as_deref() == Some(range_end);
    if key.is_empty() || !(exact || is_prefix()) {
        return Err("Balsa grants permissions on a key or a prefix, and not on other ranges");
    }

    let prefix = String::from_utf8(key.to_vec())
        .map_err(|_| "Balsa grants permissions only on keys that are UTF-8")?;
    Ok(Rule { prefix, can: Vec::new(), exact })
}

/// Returns the rule that allows exactly what one of etcd's permissions does, or why there is none.
pub fn rule_of(kind: i32, key: &[u8], range_end: &[u8]) -> Result<Rule, &'static str> {
    let can = usize::try_from(kind)
        .ok()
        .and_then(|kind| TYPES.get(kind))
        .ok_or("the type of the permission is unknown")?;
    let keys = keys_of(key, range_end)?;
    if ["{namespace}", "{account}", END_OF_KEY].iter().any(|placeholder| keys.prefix.contains(placeholder)) {
        return Err("{namespace}, {account} and {end} have a special meaning in Balsa's roles");
    }
    Ok(Rule { can: can.iter().map(|can| *can as i32).collect(), ..keys })
}

/// Returns a rule as etcd's permission, or `None` if it concerns only the locks of the HTTP API.
pub(crate) fn permission_of(rule: &Rule) -> Option<KeyPermission> {
    let allows = |wanted: &Permission| rule.can().any(|can| can == *wanted || can == Permission::Admin);
    // The last type allows the most, so the search starts there.
    let kind = TYPES.iter().rposition(|can| can.iter().all(allows))?;

    let (key, range_end) = match Bytes::from(rule.prefix.clone()) {
        key if rule.exact => (key, Bytes::new()),
        prefix => match end_of_prefix(&prefix) {
            Some(end) => (prefix, end),
            None => (UNBOUNDED.into(), UNBOUNDED.into()),
        },
    };
    Some(KeyPermission { permType: i32::try_from(kind).ok()?, key, range_end })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_prefixes_survive_the_translation() {
        for (key, range_end) in [("a", ""), ("a/", "a0"), ("\0", "\0"), ("é", "ê")] {
            for kind in 0..3 {
                let rule = rule_of(kind, key.as_bytes(), range_end.as_bytes()).unwrap();
                let expected = KeyPermission { permType: kind, key: key.into(), range_end: range_end.into() };
                assert_eq!(permission_of(&rule), Some(expected));
            }
        }
        assert_eq!(rule_of(0, b"a", b"a\0"), rule_of(0, b"a", b""));
    }

    #[test]
    fn nothing_else_is_widened_to_a_rule() {
        let others: [(&[u8], &[u8]); 7] = [
            (b"a", b"c"),
            (b"a", b"\0"),
            (b"", b""),
            (b"", b"a"),
            (b"b", b"a"),
            (b"\xff", b""),
            (b"{account}", b""),
        ];
        for (key, range_end) in others {
            assert!(rule_of(0, key, range_end).is_err(), "{key:?} {range_end:?}");
        }
        assert!(rule_of(3, b"a", b"").is_err() && rule_of(-1, b"a", b"").is_err());
    }
}
