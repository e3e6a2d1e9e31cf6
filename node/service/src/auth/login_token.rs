//! The tokens that users get for their passwords: `login.NAME.CODE`.
//!
//! The cluster stores nothing about them, so a login writes nothing. The code authenticates the user's
//! current password with the cluster key, so every node can verify it, and it becomes invalid when the
//! password changes.

use balsa_store::Access;
use balsa_store::command::User;
use balsa_tls::ClientTls;
use balsa_wire::base64;

/// The start of every login token.
pub(crate) const PREFIX: &str = "login.";

/// Returns the login token for a user whose password has been checked.
pub(crate) fn issue(tls: &ClientTls, name: &str, user: &User) -> String {
    format!("{PREFIX}{name}.{}", base64::encode(&tls.mac(message(name, user).as_bytes())))
}

/// Returns the name and the user that a token was issued for, if it is still valid.
pub(crate) fn verify<'a>(tls: &ClientTls, access: &'a Access, token: &str) -> Option<(&'a String, &'a User)> {
    let (name, code) = token.strip_prefix(PREFIX)?.rsplit_once('.')?;
    let (name, user) = access.users().get_key_value(name)?;
    tls.verify_mac(message(name, user).as_bytes(), &base64::decode(code)?).then_some((name, user))
}

/// Returns the text that a token's code authenticates. It changes whenever the password is set.
fn message(name: &str, user: &User) -> String {
    format!("login {name} {} {}", user.set_at, user.hash)
}
