//! Authentication and role-based access control (RBAC): roles, tokens and access errors.

use crate::kv::present;
use crate::problem::{AccessCode, Outcome};
use serde::{Deserialize, Serialize};

/// A permission that a [`Rule`] can grant.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Right {
    /// Permission to read and watch keys.
    Read,
    /// Permission to write and delete keys.
    Write,
    /// Permission to acquire and release locks.
    Lock,
    /// Permission for all operations, including changes to the membership, roles and tokens. The granting rule must
    /// have an empty prefix.
    Admin,
}

/// The suffix of a rule's `prefix` that limits the rule to one key.
pub const END_OF_KEY: &str = "{end}";

/// A grant of permissions on all keys and locks with a prefix.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// The key or lock name prefix; an empty prefix matches everything. For a Kubernetes service account, `{namespace}`
    /// and `{account}` expand to the caller's namespace and account name. `KEY{end}` matches only that key.
    pub prefix: String,
    /// The permissions that the rule grants.
    pub can: Vec<Right>,
}

/// The body of `PUT /v1/roles/{name}`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PutRole {
    /// The role's rules. A member of the role gets the union of their permissions.
    #[serde(default)]
    pub allow: Vec<Rule>,
    /// The names of the callers that have this role. `kubernetes:NAMESPACE/ACCOUNT` names a service account; either
    /// part may be the wildcard `*`.
    #[serde(default)]
    pub members: Vec<String>,
}

/// A role: a set of rules, and the callers to which they apply.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RoleState {
    /// The role's name.
    pub role: String,
    /// The rules that grant permissions to the role's members.
    pub allow: Vec<Rule>,
    /// The names of the callers that have this role.
    pub members: Vec<String>,
}

/// The response to `GET /v1/roles`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Roles {
    /// The roles, ordered by name.
    pub roles: Vec<RoleState>,
}

/// The response to `DELETE /v1/roles/{name}`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RoleDeleted {
    /// The role's name.
    pub role: String,
    /// Whether the role existed before the delete request.
    pub deleted: bool,
}

/// The body of `POST /v1/tokens`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    /// The caller name that the token authenticates. One name can have several tokens.
    pub name: String,
    /// The token's lifetime, such as `2160h`. By default, the token is valid until it is revoked.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
}

/// The response to `POST /v1/tokens`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TokenMade {
    /// The token, including its secret. It cannot be retrieved again.
    pub token: String,
    /// The token's ID, which is not secret.
    pub id: String,
    /// The caller name that the token authenticates.
    pub name: String,
    /// The token's lifetime, in milliseconds. Absent if the token does not expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// A token, without its secret.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Token {
    /// The token's ID.
    pub id: String,
    /// The caller name that the token authenticates.
    pub name: String,
    /// The time until the token expires, in milliseconds. 0 if it has expired, and absent if it does not expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remaining_ms: Option<u64>,
    /// The time of the token's creation, as Unix time in milliseconds. Absent if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_ms: Option<u64>,
    /// The last time at which a member saw the token, as Unix time in milliseconds. Absent if none has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_used_ms: Option<u64>,
}

/// The response to `GET /v1/tokens`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Tokens {
    /// The tokens, ordered by name.
    pub tokens: Vec<Token>,
}

/// The response to a request that revokes tokens.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TokensRevoked {
    /// The number of tokens that were revoked.
    pub revoked: u64,
}

/// The response to `GET /v1/whoami`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Whoami {
    /// The caller's name, or `anonymous` if the caller is not authenticated.
    pub name: String,
    /// The names of the caller's roles.
    pub roles: Vec<String>,
    /// Whether the caller is an administrator, with all permissions.
    pub admin: bool,
    /// The access rules that apply to the caller.
    pub allow: Vec<Rule>,
    /// The time until the caller's token expires, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remaining_ms: Option<u64>,
    /// The groups in the token of an identity provider, written as members of a role.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
}

/// The cluster's security settings: the `security` field of `GET /v1/cluster`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Security {
    /// Whether the responding node encrypts its connections to other nodes.
    pub peers: Peers,
    /// The permissions of unauthenticated callers.
    pub anonymous: Anonymous,
    /// The names of the cluster keys (secrets shared by the nodes) that the responding node accepts. The node uses the
    /// first key for its own identity.
    pub keys: Vec<String>,
}

/// The encryption mode of connections between nodes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Peers {
    /// Connections between nodes are not encrypted.
    #[default]
    Plain,
    /// Connections between nodes use TLS if the peer has the cluster key, and plaintext otherwise.
    Mixed,
    /// All connections between nodes use TLS.
    Tls,
}

/// The permissions of unauthenticated callers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Anonymous {
    /// Unauthenticated callers have all permissions.
    #[default]
    Everything,
    /// Unauthenticated callers have the limited permissions of the `anonymous` role.
    Some,
    /// Unauthenticated callers have no permissions.
    Nothing,
}

/// The permission that a rejected caller lacks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Needs {
    /// The missing permission.
    pub can: Right,
    /// The longest prefix that covers all keys in the rejected request.
    pub prefix: String,
}

/// The error response for a failed authentication or authorization. Clients can also parse it as a
/// [`Problem`](crate::problem::Problem).
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct AccessProblem {
    /// A URI that identifies the kind of error: `urn:balsa:problem:CODE`.
    #[serde(rename = "type")]
    pub kind: String,
    /// A short, human-readable name for the kind of error.
    pub title: &'static str,
    /// The HTTP status.
    pub status: u16,
    /// A human-readable explanation of this error, with advice.
    pub detail: String,
    /// The stable, machine-readable error code.
    pub code: AccessCode,
    /// For a failed write request: whether the write was applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
    /// The permission that the caller lacks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub needs: Option<Needs>,
}

impl AccessProblem {
    /// Creates an error response with the type, title and status that belong to `code`.
    pub fn new(code: AccessCode, detail: String) -> AccessProblem {
        let about = code.about();
        AccessProblem {
            kind: format!("urn:balsa:problem:{}", about.code),
            title: about.title,
            status: about.status,
            detail,
            code,
            outcome: None,
            needs: None,
        }
    }
}
