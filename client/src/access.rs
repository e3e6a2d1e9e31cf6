//! Client methods for authentication and RBAC: managing roles and tokens.

use crate::client::{Client, with_json};
use crate::error::{ReadError, WriteError};
use crate::transport::{Retry, plain};
use balsa_wire::access::{
    NewToken, PutRole, RoleDeleted, RoleState, Roles, TokenMade, Tokens, TokensRevoked, Whoami,
};
use balsa_wire::duration::format_ms;
use balsa_wire::percent::encode_segment;
use balsa_wire::secrets::id_of;
use reqwest::Method;
use std::time::Duration;

impl Client {
    /// Returns the principal that this client is authenticated as, and its permissions.
    pub async fn whoami(&self) -> Result<Whoami, ReadError> {
        self.read("/v1/whoami".to_owned()).await
    }

    /// Lists all roles with their permissions and members.
    pub async fn roles(&self) -> Result<Roles, ReadError> {
        self.read("/v1/roles".to_owned()).await
    }

    /// Creates a role, or replaces its permissions and members.
    pub async fn put_role(&self, name: &str, role: &PutRole) -> Result<RoleState, WriteError> {
        let target = format!("/v1/roles/{}", encode_segment(name));
        self.write(&with_json(Method::PUT, target, Retry::Deduplicated, role)?).await
    }

    /// Deletes a role. The built-in roles remain: `anonymous` only loses its permissions, and `admin` only its members.
    pub async fn delete_role(&self, name: &str) -> Result<RoleDeleted, WriteError> {
        let target = format!("/v1/roles/{}", encode_segment(name));
        self.write(&plain(Method::DELETE, target, Retry::Deduplicated)).await
    }

    /// Lists all tokens, without their secrets.
    pub async fn tokens(&self) -> Result<Tokens, ReadError> {
        self.read("/v1/tokens".to_owned()).await
    }

    /// Creates a token that authenticates the principal `name`. The token expires after `ttl`; with `None`, it is valid
    /// until revoked.
    pub async fn new_token(&self, name: &str, ttl: Option<Duration>) -> Result<TokenMade, WriteError> {
        let ttl = ttl.map(|ttl| format_ms(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)));
        let body = NewToken { name: name.to_owned(), ttl };
        self.write(&with_json(Method::POST, "/v1/tokens".to_owned(), Retry::Unsafe, &body)?).await
    }

    /// Revokes a token, given its ID or the whole token. Only the ID is sent. Once this returns, the token grants no
    /// more access.
    pub async fn revoke_token(&self, id: &str) -> Result<TokensRevoked, WriteError> {
        let target = format!("/v1/tokens/{}", encode_segment(id_of(id).unwrap_or(id)));
        self.write(&plain(Method::DELETE, target, Retry::Deduplicated)).await
    }

    /// Revokes all tokens of the principal `name`.
    pub async fn revoke_tokens_of(&self, name: &str) -> Result<TokensRevoked, WriteError> {
        let target = format!("/v1/tokens?name={}", encode_segment(name));
        self.write(&plain(Method::DELETE, target, Retry::Deduplicated)).await
    }
}
