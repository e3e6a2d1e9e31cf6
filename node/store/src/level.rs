//! Feature levels. The feature level is the version of the replicated state machine.
//!
//! A release serves the levels from [`OLDEST_LEVEL`] to [`FEATURE_LEVEL`], and raises a lower cluster before it
//! accepts a write. Its members stopped at different indexes, however, and must replay the rest of their logs
//! alike. So each change to how an entry is applied has a constant here for ever, and a recorded log in
//! `tests/released`. No code outside the store tests those.

/// The highest feature level that this build supports.
pub const FEATURE_LEVEL: u32 = 10;

/// The *floor*: the lowest feature level at which this build accepts writes, and peers. It is the highest level
/// of the previous release.
pub const OLDEST_LEVEL: u32 = 9;

/// The feature level of an empty store.
pub const FIRST_LEVEL: u32 = 1;

/// The feature level from which the store authorizes a command's indirect effects through leases, locks and
/// sessions, such as the deletion of a revoked lease's keys.
pub const EFFECTS_LEVEL: u32 = 4;

/// The feature level from which the store records each revision's time and author, and keeps history for a
/// minimum age.
pub const STAMPS_LEVEL: u32 = 5;

/// The feature level from which each principal has a share of every table, and of expiry.
pub const SHARES_LEVEL: u32 = 7;

/// The feature level from which a recorded reply stores the size that it counts against a quota.
pub const PREFIXES_LEVEL: u32 = 7;

/// The feature level from which a renewal leaves a lease without an owner if the lease is imported or the
/// caller is an administrator.
pub(crate) const UNOWNED_LEASES_LEVEL: u32 = 7;

/// The feature level from which quotas limit the recorded replies of etcd transactions, like those of others.
pub(crate) const ETCD_REPLIES_LEVEL: u32 = 9;

/// The feature level from which a command can say when its caller's signed token expires, so that a lock skips
/// a waiter without a valid one.
pub const SIGNED_TOKENS_LEVEL: u32 = 10;

/// The feature level from which a role records that it is declared, so that it ends with its declaration.
pub const DECLARED_ROLES_LEVEL: u32 = 10;

/// The feature level from which a name has one holder in both APIs, a lock's holder key ends with the lock and
/// replaces no permanent key, and any command can be fenced.
pub const EXCLUSION_LEVEL: u32 = 10;

/// The feature level from which a JSON value stays JSON through a put of the etcd API, and an increment gives its
/// TTL to a counter that has none.
pub const KEPT_KINDS_LEVEL: u32 = 10;
