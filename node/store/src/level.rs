//! Feature levels. The feature level is the version of the replicated state machine. A cluster raises it only
//! when all members support the new level, which makes rolling upgrades safe.

/// The feature level that every build supports. An empty store has this level.
pub const FIRST_LEVEL: u32 = 1;

/// The highest feature level that this build supports.
///
/// - 2: [`TRANSACTIONS_LEVEL`], [`LEASES_LEVEL`], and compaction by age.
/// - 3: [`ACCESS_LEVEL`] and [`ETCD_LEVEL`].
/// - 4: [`EFFECTS_LEVEL`].
/// - 5: [`ROLE_CONDITIONS_LEVEL`], [`STAMPS_LEVEL`] and [`RENEWAL_BATCHES_LEVEL`].
/// - 6: [`BULK_LEVEL`] and [`USERS_LEVEL`].
/// - 7: [`SHARES_LEVEL`] and [`PREFIXES_LEVEL`].
/// - 8: [`DECLARED_QUOTAS_LEVEL`], and counters with a TTL.
/// - 9: [`ISSUERS_LEVEL`], and quotas on the recorded replies of etcd transactions.
pub const FEATURE_LEVEL: u32 = 9;

/// The feature level from which there are transactions and range deletions.
pub const TRANSACTIONS_LEVEL: u32 = 2;

/// The feature level from which there are leases, locks, and keys with a TTL.
pub const LEASES_LEVEL: u32 = 2;

/// The feature level from which commands have callers, and there are roles and tokens.
pub const ACCESS_LEVEL: u32 = 3;

/// The feature level from which there are etcd transactions, lease numbers that a client chooses, and puts
/// that keep a key's lease.
pub const ETCD_LEVEL: u32 = 3;

/// The feature level from which the store authorizes a command's indirect effects through leases, locks and
/// sessions, such as the deletion of a revoked lease's keys.
pub const EFFECTS_LEVEL: u32 = 4;

/// The feature level from which the store checks the precondition of a role change.
pub const ROLE_CONDITIONS_LEVEL: u32 = 5;

/// The feature level from which the store records each revision's time and author, and keeps history for a
/// minimum age.
pub const STAMPS_LEVEL: u32 = 5;

/// The feature level from which one command can renew several leases.
pub const RENEWAL_BATCHES_LEVEL: u32 = 5;

/// The feature level from which one command can change thousands of keys.
pub const BULK_LEVEL: u32 = 6;

/// The feature level from which there are users with passwords, and rules for a single key.
pub const USERS_LEVEL: u32 = 6;

/// The feature level from which each principal has a share of every table, and of expiry.
pub const SHARES_LEVEL: u32 = 7;

/// The feature level from which a prefix can have a quota and keep its history.
pub const PREFIXES_LEVEL: u32 = 7;

/// The feature level from which a renewal leaves a lease without an owner if the lease is imported or the
/// caller is an administrator.
pub(crate) const UNOWNED_LEASES_LEVEL: u32 = 7;

/// The feature level from which an increment can create a counter with a TTL.
pub(crate) const COUNTER_TTL_LEVEL: u32 = 8;

/// The feature level from which one command can increment a counter.
pub(crate) const INCREMENT_LEVEL: u32 = 7;

/// The feature level from which a prefix rule records that only its quota is declared.
pub const DECLARED_QUOTAS_LEVEL: u32 = 8;

/// The feature level from which roles can list the callers and groups of token issuers, and commands carry
/// their caller's groups.
pub const ISSUERS_LEVEL: u32 = 9;

/// The feature level from which quotas limit the recorded replies of etcd transactions, like those of others.
pub(crate) const ETCD_REPLIES_LEVEL: u32 = 9;
