//! Roles and tokens: who may do what.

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
    /// Who this client is to the cluster, and what it may do.
    pub async fn whoami(&self) -> Result<Whoami, ReadError> {
        self.read("/v1/whoami".to_owned()).await
    }

    /// All roles.
    pub async fn roles(&self) -> Result<Roles, ReadError> {
        self.read("/v1/roles".to_owned()).await
    }

    /// Sets a role, and replaces what it was.
    pub async fn put_role(&self, name: &str, role: &PutRole) -> Result<RoleState, WriteError> {
        let target = format!("/v1/roles/{}", encode_segment(name));
        self.write(&with_json(Method::PUT, target, Retry::Recognised, role)?).await
    }

    /// Deletes a role. Of `anonymous`, only the rights go, and of `admin`, only the members.
    pub async fn delete_role(&self, name: &str) -> Result<RoleDeleted, WriteError> {
        let target = format!("/v1/roles/{}", encode_segment(name));
        self.write(&plain(Method::DELETE, target, Retry::Recognised)).await
    }

    /// All tokens, without their secrets.
    pub async fn tokens(&self) -> Result<Tokens, ReadError> {
        self.read("/v1/tokens".to_owned()).await
    }

    /// Makes a token that proves a name. `ttl`: how long it lasts; `None`: until it is revoked.
    pub async fn new_token(&self, name: &str, ttl: Option<Duration>) -> Result<TokenMade, WriteError> {
        let ttl = ttl.map(|ttl| format_ms(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)));
        let body = NewToken { name: name.to_owned(), ttl };
        self.write(&with_json(Method::POST, "/v1/tokens".to_owned(), Retry::Unsafe, &body)?).await
    }

    /// Revokes the token with this ID; of a whole token, only the ID is sent. Once this returns, nobody gets anything with it any more.
    pub async fn revoke_token(&self, id: &str) -> Result<TokensRevoked, WriteError> {
        let target = format!("/v1/tokens/{}", encode_segment(id_of(id).unwrap_or(id)));
        self.write(&plain(Method::DELETE, target, Retry::Recognised)).await
    }

    /// Revokes all tokens of a name.
    pub async fn revoke_tokens_of(&self, name: &str) -> Result<TokensRevoked, WriteError> {
        let target = format!("/v1/tokens?name={}", encode_segment(name));
        self.write(&plain(Method::DELETE, target, Retry::Recognised)).await
    }
}
