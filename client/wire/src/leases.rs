//! Leases and locks.

use crate::kv::present;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The body of `POST /v1/leases`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GrantLease {
    /// The time to live, such as `10s`: the lease ends if it is not renewed within it.
    pub ttl: String,
}

/// The answer to granting or renewing a lease.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LeaseAnswer {
    /// Its number.
    pub lease: u64,
    /// Its time to live from now on, in milliseconds.
    pub ttl_ms: u64,
}

/// The answer to `GET /v1/leases/{id}`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LeaseState {
    /// Its number.
    pub lease: u64,
    /// Its time to live, in milliseconds.
    pub ttl_ms: u64,
    /// The remaining time, as far as the answering node knows, in milliseconds.
    pub remaining_ms: u64,
    /// The keys that end with it; empty in a list of leases.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
    /// Whether there are more keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
}

/// The answer to `GET /v1/leases`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LeasesAnswer {
    /// The leases, ordered by number.
    pub leases: Vec<LeaseState>,
    /// Whether there are more: repeat the request with the last number as `after`.
    pub more: bool,
}

/// The answer to `DELETE /v1/leases/{id}`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RevokeAnswer {
    /// Its number.
    pub lease: u64,
    /// How many of its keys the first step deleted; the others follow immediately.
    pub deleted: u64,
    /// The store's revision.
    pub revision: u64,
}

/// The body of `POST /v1/locks/{name}`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AcquireLock {
    /// The time to live of the lock's own lease, such as `10s`. Default: 10 s. Cannot be combined with `lease`.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// The lease with which the lock ends. Default: its own.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
    /// How long to wait for the lock, such as `30s`: up to 10 minutes, or with `lease` up to a year. Default: do not wait.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub wait: Option<String>,
    /// A key that has `value` for as long as the lock is held.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The value of that key.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = serde_json::Value))]
    pub value: Option<Box<RawValue>>,
}

/// A lock that is held.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LockAnswer {
    /// Its name.
    pub name: String,
    /// The fencing token: greater than that of any earlier holder.
    pub token: u64,
    /// The lease with which the lock ends.
    pub lease: u64,
    /// The lease's time to live, in milliseconds.
    pub ttl_ms: u64,
}

/// The answer to `DELETE /v1/locks/{name}`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReleaseAnswer {
    /// Its name.
    pub name: String,
    /// Whether the lock was held, or waited for, under this token.
    pub released: bool,
    /// The store's revision.
    pub revision: u64,
}

/// The answer to `GET /v1/locks/{name}`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LockState {
    /// Its name.
    pub name: String,
    /// Its holder; absent if the lock is free.
    pub holder: Option<LockHolder>,
    /// How many wait for it.
    pub waiting: u64,
}

/// The holder of a lock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LockHolder {
    /// The fencing token.
    pub token: u64,
    /// The lease with which the lock ends.
    pub lease: u64,
    /// The lease's time to live, in milliseconds.
    pub ttl_ms: u64,
    /// The key that shows the holder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

/// What answers also say of a lock's holder.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HolderDetails {
    /// What the holder called itself, with the header `Balsa-Owner`; otherwise the name that asked for the lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// For how long the lock has been held, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_ms: Option<u64>,
    /// How long the lock lasts unless its lease is renewed, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remaining_ms: Option<u64>,
}

/// A [`LockState`] with its details.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DetailedLockState {
    /// Its name.
    pub name: String,
    /// Its holder; absent if the lock is free.
    pub holder: Option<Detailed<LockHolder>>,
    /// How many wait for it.
    pub waiting: u64,
}

/// A [`LocksAnswer`] with details.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DetailedLocksAnswer {
    /// The held locks, ordered by name.
    pub locks: Vec<ListedLock>,
    /// Whether there are more: repeat the request with the last name as `after`.
    pub more: bool,
}

/// A lock in a list.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ListedLock {
    /// Its name and its holder's token.
    #[serde(flatten)]
    pub held: HeldLock,
    /// How many wait for it.
    #[serde(default)]
    pub waiting: u64,
    /// More of its holder.
    #[serde(flatten)]
    pub details: HolderDetails,
}

/// What a type of the API has, and what answers have since then: programs that make such values themselves would not compile with
/// more members.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Detailed<T> {
    /// The former members.
    #[serde(flatten)]
    pub known: T,
    /// The others.
    #[serde(flatten)]
    pub details: HolderDetails,
}

/// The answer to `GET /v1/locks`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LocksAnswer {
    /// The held locks, ordered by name.
    pub locks: Vec<HeldLock>,
    /// Whether there are more: repeat the request with the last name as `after`.
    pub more: bool,
}

/// A lock that is held.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HeldLock {
    /// Its name.
    pub name: String,
    /// Its holder's token.
    pub token: u64,
}
