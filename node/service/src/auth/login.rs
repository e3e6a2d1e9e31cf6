//! Authentication with a user's password, for etcd's `Authenticate` and for HTTP basic authentication.

use super::access_error::AccessError;
use super::credentials::{Password, is_token};
use super::login_token;
use super::passwords::Fingerprints;
use crate::context::RequestContext;
use crate::error::Error;
use crate::state::Service;
use balsa_store::access::Scope;
use balsa_store::command::{Permission, User};
use balsa_tls::ClientTls;
use balsa_wire::secrets;

/// The facts that etcd's login methods disclose to callers without permissions.
pub struct LoginState {
    pub revision: u64,
    /// The index of the last log entry that changed roles, users or tokens.
    pub access_changed_at: u64,
    pub allows_anonymous_writes: bool,
    pub user: LoginUser,
}

/// The kind of user that a name stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LoginUser {
    /// No user has the name.
    Unknown,
    /// The user exists, but has no password.
    WithoutPassword,
    /// The user has a password.
    WithPassword,
}

impl Service {
    /// Returns this node's latest facts about logins, for the user `name`.
    pub fn login_state(&self, name: &str) -> LoginState {
        let view = self.view();
        let user = match view.access().users().get(name) {
            None => LoginUser::Unknown,
            Some(user) if user.hash.is_empty() => LoginUser::WithoutPassword,
            Some(_) => LoginUser::WithPassword,
        };

        LoginState {
            revision: view.revision(),
            access_changed_at: view.position().access,
            allows_anonymous_writes: view.access().anonymous().check(Permission::Write, Scope::Any).is_ok(),
            user,
        }
    }
}

impl RequestContext {
    /// Exchanges a password for a login token. Returns `None` if it is not meant as a user's password, but as
    /// a token or for a proxy.
    pub async fn log_in(&self, password: &Password) -> Result<Option<String>, Error> {
        let service = &self.service;
        let Some(tls) = &service.tls else { return Ok(None) };
        let find_user = || self.view().access().users().get(&password.user).cloned();
        let has_users = || !self.view().access().users().is_empty();
        let is_protected = service.accepts_secrets(self.trace.connection);

        // A client whose password was checked before needs neither bcrypt nor a quorum.
        match find_user() {
            Some(user)
                if is_protected
                    && service.passwords.is_verified(&self.fingerprints(tls, &password.text, &user)) =>
            {
                return Ok(Some(login_token::issue(tls, &password.user, &user)));
            }
            None if password.user.is_empty() || !service.is_authentication_enabled() => return Ok(None),
            _ => {}
        }

        // This node may not have applied the user or its new password yet. A missing quorum matters only if
        // there are users.
        let caught_up = self.confirm_read().await;
        if !has_users() {
            return Ok(None);
        }
        caught_up?;

        if let Some(user) = find_user().filter(|user| is_protected && !user.hash.is_empty()) {
            if self.has_password(&user, &password.text).await? {
                return Ok(Some(login_token::issue(tls, &password.user, &user)));
            }
            self.trace.notes().change = Some(format!("none: wrong password for user {}", password.user));
        }

        // The error is the same for an unknown user, so that it does not reveal which users exist.
        if is_token(&secrets::bare_token(password.text.as_bytes())) {
            Ok(None)
        } else if is_protected {
            Err(AccessError::InvalidCredentials("the user name or the password is wrong".to_owned()).into())
        } else {
            Err(AccessError::PlaintextPassword.into())
        }
    }

    /// Hashes a new password.
    pub async fn hash_password(&self, password: String) -> Result<String, Error> {
        Ok(self.service.passwords.hash(password, self.trace.holder(), self.deadline()).await?)
    }

    /// Returns whether a user already has this password.
    pub async fn has_password(&self, user: &User, password: &str) -> Result<bool, Error> {
        let Some(tls) = &self.service.tls else { return Ok(false) };
        if user.hash.is_empty() {
            return Ok(false);
        }

        let fingerprints = self.fingerprints(tls, password, user);
        let verifying = self.service.passwords.verify(
            password.to_owned(),
            user.hash.clone(),
            fingerprints,
            self.trace.holder(),
            self.deadline(),
        );
        Ok(verifying.await?)
    }

    /// Returns MACs of a password and a hash, by which a check is remembered without storing the password.
    fn fingerprints(&self, tls: &ClientTls, password: &str, user: &User) -> Fingerprints {
        let address = self.trace.connection.peer_address.map(|address| address.ip());
        let of = |client: &str| tls.mac(format!("check {client} {} {password}", user.hash).as_bytes());
        Fingerprints { of_password: of("any"), of_client: of(&format!("{address:?}")) }
    }
}
