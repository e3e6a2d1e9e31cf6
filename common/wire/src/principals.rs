//! The principals of a cluster.

use crate::access::Rule;
use serde::{Deserialize, Serialize};

/// A way to authenticate as a principal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CredentialKind {
    /// No credentials are needed.
    Nothing,
    /// An admin token, which is derived from the cluster key.
    ClusterKey,
    /// A connection from the node's own machine.
    LocalAccess,
    /// A token of a Kubernetes service account.
    ServiceAccount,
    /// An API token.
    Token,
    /// The password of an etcd user.
    Password,
    /// Any client certificate with this common name, or any at all if they share one principal.
    Certificate,
    /// A token of an identity provider.
    Issuer = 8,
    /// A kind that this build does not know.
    #[serde(other)]
    Other = 7,
}

/// A name that has a credential, a role or a lease.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Principal {
    /// The name, a pattern of names, or a group.
    pub name: String,
    /// The ways to authenticate as it at the responding node. There are none for a name that only roles or leases mention.
    pub credentials: Vec<CredentialKind>,
    /// Its roles, including `anonymous`, which every caller has.
    pub roles: Vec<String>,
    /// Whether it has all permissions.
    pub admin: bool,
    /// The rules of all its roles.
    pub allow: Vec<Rule>,
    /// The number of its unexpired tokens.
    pub tokens: u64,
    /// The number of leases that it owns.
    pub leases: u64,
    /// Whether an etcd user and tokens have this name. They share all roles and leases, and deleting the user revokes the tokens.
    pub shared: bool,
}

/// The response to `GET /v1/principals`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Principals {
    /// One page of principals, ordered by name.
    pub principals: Vec<Principal>,
    /// Whether more follow. To get them, repeat the request with the last name as `after`.
    pub more: bool,
}
