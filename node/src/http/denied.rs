//! Why a caller is refused, in words and as a problem document.

use super::service_accounts::ServiceAccounts;
use balsa_store::access::{ANONYMOUS, end_of_prefix};
use balsa_store::command::{Can, Forbidden};
use balsa_wire::access::{AccessProblem, Needs, Right};
use balsa_wire::problem::AccessCode;

/// Why a caller is refused.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub enum Denied {
    /// Nobody knows who asks.
    #[error(
        "this cluster has to know who asks{what}. Send a token: `curl -u :TOKEN …`. An administrator makes one with `balsa token \
         new NAME`{hint}"
    )]
    Unknown {
        /// For what, if that matters.
        what: String,
        /// Further advice: why local access is suspended, or how a Pod gets a token.
        hint: String,
        /// The right that is missing.
        missing: Box<Forbidden>,
    },
    /// What should prove a name proves none.
    #[error("{0}")]
    Invalid(String),
    /// Nobody here knows the token.
    #[error("token {0} is not known here: it was revoked, or belongs to another cluster")]
    NotKnown(String),
    /// A token came over the network without TLS.
    #[error(
        "token {id} came over the network in the clear, so it was not looked up: use https://, and replace the token, because others may \
         have read it"
    )]
    InClear {
        /// Its ID, if it has one.
        id: String,
    },
    /// Nobody knows yet whether the token of a service account is valid.
    #[error("the keys of the Kubernetes cluster {0}, so this token cannot be checked")]
    Unchecked(String),
    /// The caller is known, and may not do this.
    #[error("`{name}` may not {what}; {may}")]
    Forbidden {
        /// Its name.
        name: String,
        /// What was asked for.
        what: String,
        /// What it may do instead.
        may: String,
        /// The right that is missing.
        missing: Box<Forbidden>,
    },
    /// The right was taken from the caller while its write waited.
    #[error("the right to {what} was taken from `{name}` while this write waited")]
    Revoked {
        /// Its name.
        name: String,
        /// What was asked for.
        what: String,
        /// The right that is missing.
        missing: Box<Forbidden>,
    },
}

impl Denied {
    /// The store has refused a write.
    pub fn revoked(name: &str, missing: Forbidden) -> Denied {
        Denied::Revoked { name: name.to_owned(), what: in_words(&missing), missing: Box::new(missing) }
    }

    /// The same for a cluster that accepts tokens of service accounts.
    pub(super) fn in_kubernetes(mut self, accounts: &ServiceAccounts) -> Denied {
        if let Denied::Unknown { hint, .. } = &mut self {
            let audience = accounts.audience();
            let name = audience.split('.').next().unwrap_or_default();
            *hint += &format!(
                ". A Pod mounts a projected volume at /var/run/secrets/balsa, with `serviceAccountToken: {{audience: {audience}, \
                 path: token}}` and the `ca.crt` of the ConfigMap {name}-ca. It uses https://, trusts `ca.crt` and sends `token`"
            );
        }
        self
    }

    /// Who is refused.
    pub(crate) fn whom(&self) -> &str {
        match self {
            Denied::Forbidden { name, .. } | Denied::Revoked { name, .. } => name,
            _ => ANONYMOUS,
        }
    }

    /// The problem document.
    pub(super) fn problem(&self) -> AccessProblem {
        let (code, missing) = match self {
            Denied::Unknown { missing, .. } => (AccessCode::CredentialsRequired, Some(missing)),
            Denied::Invalid(_) | Denied::NotKnown(_) => (AccessCode::CredentialsInvalid, None),
            Denied::InClear { .. } => (AccessCode::CredentialsInClear, None),
            Denied::Unchecked(_) => (AccessCode::CredentialsUnchecked, None),
            Denied::Forbidden { missing, .. } | Denied::Revoked { missing, .. } => {
                (AccessCode::Forbidden, Some(missing))
            }
        };
        AccessProblem {
            needs: missing.and_then(|missing| needs(missing)),
            ..AccessProblem::new(code, self.to_string())
        }
    }
}

pub(super) fn verb(can: Can) -> &'static str {
    match can {
        Can::Read => "read",
        Can::Write => "write",
        Can::Lock => "lock",
        Can::Admin => "administer",
        Can::Anything => "use",
    }
}

/// What a right is for.
pub(super) fn in_words(missing: &Forbidden) -> String {
    let start = String::from_utf8_lossy(&missing.start);
    let (can, verb) = (missing.can(), verb(missing.can()));
    match &missing.end {
        _ if can == Can::Admin => "administer it".to_owned(),
        _ if can == Can::Anything => "use this cluster".to_owned(),
        _ if missing.is_undisclosed() && can == Can::Lock => {
            "release all locks that end with this lease".to_owned()
        }
        _ if missing.is_undisclosed() => "delete all keys that end with this lease or lock".to_owned(),
        None if start.is_empty() => format!("{verb} everything"),
        None => format!("{verb} everything from `{start}` on"),
        Some(end) if *end == [&missing.start, &b"\0"[..]].concat() => format!("{verb} `{start}`"),
        Some(end) if end_of_prefix(&missing.start).as_ref() == Some(end) => {
            format!("{verb} what begins with `{start}`")
        }
        Some(end) => format!("{verb} from `{start}` to `{}`", String::from_utf8_lossy(end)),
    }
}

/// The right as a rule would give it.
fn needs(missing: &Forbidden) -> Option<Needs> {
    let can = match missing.can() {
        _ if missing.is_undisclosed() => return None,
        Can::Read => Right::Read,
        Can::Write => Right::Write,
        Can::Lock => Right::Lock,
        Can::Admin => Right::Admin,
        Can::Anything => return None,
    };
    let start = &missing.start;
    let is_prefix = missing.end.as_ref().is_some_and(|end| {
        *end == [start, &b"\0"[..]].concat() || end_of_prefix(start).as_ref() == Some(end)
    });
    let common = match &missing.end {
        _ if is_prefix => start.len(),
        Some(end) => start.iter().zip(end).take_while(|(one, other)| one == other).count(),
        None => 0,
    };
    Some(Needs { can, prefix: String::from_utf8_lossy(&start[..common]).into_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn a_pod_learns_all_that_it_needs() {
        let denied = Denied::Unknown { what: String::new(), hint: String::new(), missing: Box::default() };
        let said = denied.in_kubernetes(&ServiceAccounts::new("kv.db.svc".to_owned())).to_string();
        for needed in
            ["/var/run/secrets/balsa", "audience: kv.db.svc, path: token", "ca.crt", "kv-ca", "https://"]
        {
            assert!(said.contains(needed), "{said}");
        }
    }

    #[test]
    fn a_missing_right_is_named_as_a_rule_would_give_it() {
        let text = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        for (can, start, end, words, prefix) in [
            (Can::Read, "a/b", Some("a/b\0"), "read `a/b`", Some("a/b")),
            (Can::Write, "a/", Some("a0"), "write what begins with `a/`", Some("a/")),
            (Can::Read, "", None, "read everything", Some("")),
            (Can::Read, "shop/a", Some("shop/c"), "read from `shop/a` to `shop/c`", Some("shop/")),
            (Can::Admin, "", None, "administer it", Some("")),
            (Can::Anything, "", None, "use this cluster", None),
        ] {
            let missing = Forbidden { can: can as i32, start: text(start), end: end.map(text) };
            assert_eq!(in_words(&missing), words);
            assert_eq!(needs(&missing).map(|needs| needs.prefix).as_deref(), prefix, "{words}");
        }
    }
}
