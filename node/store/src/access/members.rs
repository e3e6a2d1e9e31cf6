//! The role members that match an [`Identity`](crate::command::Identity).
//!
//! | member | matches |
//! | --- | --- |
//! | `NAME` | a token, a user or a client certificate with that name |
//! | `kubernetes:NAMESPACE/ACCOUNT` | a service account; either part can be `*` |
//! | `ISSUER:NAME` | the caller that a token issuer has authenticated under that name |
//! | `ISSUER:START*` | all callers of that issuer whose names begin with `START` |
//! | `group:ISSUER:GROUP` | all callers of that issuer in that group |
//!
//! A client certificate can have any name, so the last three forms match only an identity with claims.

use crate::command::{GROUP, KUBERNETES, issuer_of};

/// Returns the role member that stands for a group of the issuer that has authenticated `caller_name`.
pub fn group_member(caller_name: &str, group: &str) -> String {
    format!("{GROUP}{}:{group}", issuer_of(caller_name).unwrap_or_default())
}

/// A Kubernetes service account.
pub(super) struct Account<'a> {
    pub(super) namespace: &'a str,
    pub(super) account: &'a str,
}

impl<'a> Account<'a> {
    pub(super) fn of(name: &'a str) -> Option<Account<'a>> {
        let (namespace, account) = name.strip_prefix(KUBERNETES)?.split_once('/')?;
        Some(Account { namespace, account })
    }

    /// Returns the wildcard patterns (with `*`) that match this Kubernetes service account in a role's member
    /// list.
    pub(super) fn patterns(&self) -> [String; 3] {
        [(self.namespace, "*"), ("*", self.account), ("*", "*")]
            .map(|(namespace, account)| format!("{KUBERNETES}{namespace}/{account}"))
    }
}
