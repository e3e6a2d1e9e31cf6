//! Authentication and authorization errors.

use super::service_accounts::ServiceAccounts;
use super::signing_keys::PendingFetch;
use balsa_store::access::{ANONYMOUS, end_of_prefix};
use balsa_store::command::{Forbidden, Permission};
use balsa_wire::access::{Needs, Right};

/// The reason why a caller is rejected.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub enum AccessError {
    /// The request needs credentials and has none.
    #[error(
        "this cluster requires authentication{what}. Send a token: `curl -u :TOKEN …`. An administrator can create one with `balsa token \
         new NAME`{hint}"
    )]
    Unauthenticated {
        /// The attempted action, if the error message needs to name it.
        what: String,
        /// Advice for the error message: why administrator access from the loopback interface is suspended,
        /// or how a Pod gets a token.
        hint: String,
        /// The permission that the caller lacks.
        missing: Box<Forbidden>,
    },
    /// The credentials are invalid.
    #[error("{0}")]
    InvalidCredentials(String),
    /// The token is not in this node's store.
    #[error("token {0} is unknown: it was revoked, or belongs to another cluster")]
    UnknownToken(String),
    /// A token came over the network without TLS.
    #[error(
        "token {id} was sent over the network without TLS, so it was not checked: use https://, and replace the token, because others may \
         have read it"
    )]
    PlaintextToken {
        /// The ID of the token that was sent without TLS, if it has one.
        id: String,
    },
    /// A password came over the network without TLS.
    #[error(
        "the password was sent over the network without TLS, so it was not checked: use https://, or set plain_tokens on the nodes"
    )]
    PlaintextPassword,
    /// The login token does not belong to a current password.
    #[error("this login has ended, because its password or the cluster key was replaced")]
    EndedLogin,
    /// An identity provider's token is invalid, and so would be the next one from the same source.
    #[error("{0}")]
    UnacceptableToken(String),
    /// An identity provider's token has expired, or any token has expired during the request.
    #[error("{0}")]
    ExpiredToken(String),
    /// A token cannot be verified yet, because its signing key is unknown.
    #[error("the signing keys of {issuer} {why}, so this token cannot be verified")]
    Unverifiable {
        /// The token's issuer.
        issuer: String,
        /// The state of its keys.
        why: String,
        /// The fetch after which another attempt may succeed.
        fetch: Option<PendingFetch>,
    },
    /// The caller is authenticated but lacks a permission.
    #[error("`{name}` may not {what}; {may}")]
    Forbidden {
        /// The caller's name.
        name: String,
        /// The action that the caller attempted without permission.
        what: String,
        /// The permissions that the caller does have.
        may: String,
        /// The permission that the caller lacks.
        missing: Box<Forbidden>,
    },
    /// The caller's permission was revoked while its write was pending.
    #[error("`{name}` lost the permission to {what} while this write was pending")]
    Revoked {
        /// The caller's name.
        name: String,
        /// The action that the caller attempted.
        what: String,
        /// The permission that was revoked.
        missing: Box<Forbidden>,
    },
}

impl AccessError {
    /// Creates the error for a write whose permission was revoked before the store applied it.
    pub(crate) fn revoked(name: &str, missing: Forbidden) -> AccessError {
        AccessError::Revoked { name: name.to_owned(), what: describe(&missing), missing: Box::new(missing) }
    }

    /// Adds instructions on how a Pod gets a token to this error, in a cluster that accepts service account
    /// tokens.
    pub(crate) fn with_pod_hint(mut self, accounts: &ServiceAccounts) -> AccessError {
        if let AccessError::Unauthenticated { hint, .. } = &mut self {
            let audience = accounts.audience();
            let name = audience.split('.').next().unwrap_or_default();
            *hint += &format!(
                ". A Pod mounts a projected volume at /var/run/secrets/balsa, with `serviceAccountToken: {{audience: {audience}, \
                 path: token}}` and the `ca.crt` of the ConfigMap {name}-ca. It uses https://, trusts `ca.crt` and sends `token`"
            );
        }
        self
    }

    /// Returns the name of the rejected caller.
    pub(crate) fn caller_name(&self) -> &str {
        match self {
            AccessError::Forbidden { name, .. } | AccessError::Revoked { name, .. } => name,
            _ => ANONYMOUS,
        }
    }
}

/// Returns the verb for a permission in error messages.
pub(crate) fn verb(can: Permission) -> &'static str {
    match can {
        Permission::Read => "read",
        Permission::Write => "write",
        Permission::Lock => "lock",
        Permission::Admin => "administer",
        Permission::Anything => "use",
    }
}

/// Describes the action that a missing permission would allow.
pub(crate) fn describe(missing: &Forbidden) -> String {
    let start = String::from_utf8_lossy(&missing.start);
    let can = missing.can();
    let verb = verb(can);

    match &missing.end {
        _ if can == Permission::Admin => "administer this cluster".to_owned(),
        _ if can == Permission::Anything => "use this cluster".to_owned(),
        _ if missing.is_undisclosed() && can == Permission::Lock => {
            "release all locks attached to this lease".to_owned()
        }
        _ if missing.is_undisclosed() => "delete all keys attached to this lease or lock".to_owned(),
        None if start.is_empty() => format!("{verb} everything"),
        None => format!("{verb} everything from `{start}` on"),
        Some(end) if is_one_key(&missing.start, end) => format!("{verb} `{start}`"),
        Some(end) if is_whole_prefix(&missing.start, end) => {
            format!("{verb} the prefix `{start}`")
        }
        Some(end) => format!("{verb} from `{start}` to `{}`", String::from_utf8_lossy(end)),
    }
}

/// Returns the rule that would grant a missing permission.
pub fn required_permission(missing: &Forbidden) -> Option<Needs> {
    if missing.is_undisclosed() {
        return None;
    }
    let can = match missing.can() {
        Permission::Read => Right::Read,
        Permission::Write => Right::Write,
        Permission::Lock => Right::Lock,
        Permission::Admin => Right::Admin,
        Permission::Anything => return None,
    };

    // A rule names a prefix, so an arbitrary range needs the common prefix of its bounds.
    let start = &missing.start;
    let prefix_len = match &missing.end {
        Some(end) if is_one_key(start, end) || is_whole_prefix(start, end) => start.len(),
        Some(end) => start.iter().zip(end).take_while(|(one, other)| one == other).count(),
        None => 0,
    };
    Some(Needs { can, prefix: String::from_utf8_lossy(&start[..prefix_len]).into_owned() })
}

/// Returns whether a half-open range contains only the key `start`.
fn is_one_key(start: &[u8], end: &[u8]) -> bool {
    end.strip_suffix(b"\0") == Some(start)
}

/// Returns whether a half-open range contains exactly the keys with the prefix `start`.
fn is_whole_prefix(start: &[u8], end: &[u8]) -> bool {
    end_of_prefix(start).as_deref() == Some(end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn the_hint_for_pods_names_the_volume_audience_and_ca() {
        let denied = AccessError::Unauthenticated {
            what: String::new(),
            hint: String::new(),
            missing: Box::default(),
        };
        let said = denied.with_pod_hint(&ServiceAccounts::new("kv.db.svc".to_owned())).to_string();
        for needed in
            ["/var/run/secrets/balsa", "audience: kv.db.svc, path: token", "ca.crt", "kv-ca", "https://"]
        {
            assert!(said.contains(needed), "{said}");
        }
    }

    #[test]
    fn a_missing_permission_is_reported_as_a_rule() {
        let text = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        for (can, start, end, words, prefix) in [
            (Permission::Read, "a/b", Some("a/b\0"), "read `a/b`", Some("a/b")),
            (Permission::Write, "a/", Some("a0"), "write the prefix `a/`", Some("a/")),
            (Permission::Read, "", None, "read everything", Some("")),
            (Permission::Read, "shop/a", Some("shop/c"), "read from `shop/a` to `shop/c`", Some("shop/")),
            (Permission::Admin, "", None, "administer this cluster", Some("")),
            (Permission::Anything, "", None, "use this cluster", None),
        ] {
            let missing = Forbidden { can: can as i32, start: text(start), end: end.map(text) };
            assert_eq!(describe(&missing), words);
            assert_eq!(required_permission(&missing).map(|needs| needs.prefix).as_deref(), prefix, "{words}");
        }
    }
}
