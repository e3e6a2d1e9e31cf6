//! The names of Balsa's headers, in lower case, as HTTP libraries expect them.

/// The header with the cluster's ID. Every response from a cluster member has this header.
pub const CLUSTER: &str = "balsa-cluster";
/// The IDs of the clusters that this one was restored or recovered from, separated by spaces. Only `/livez` has
/// this header.
pub const ANCESTORS: &str = "balsa-ancestors";
/// The query parameter that names the only cluster that may serve a request.
pub const EXPECTED_CLUSTER_PARAMETER: &str = "expected_cluster";
/// The header with the responding node's latest revision, which is at least the revision in the response
/// body.
pub const REVISION: &str = "balsa-revision";
/// The responding node's current Raft term.
pub const TERM: &str = "balsa-term";
/// The leader's client address as `host:port`, if the responding node knows it.
pub const LEADER: &str = "balsa-leader";
/// For stale reads: an upper bound on the age of the returned data, in milliseconds.
pub const APPLIED_AGE_MS: &str = "balsa-applied-age-ms";
/// The session header, `NUMBER:SEQ:LOWEST_UNFINISHED`: the session ID, the request's sequence number, and the
/// lowest sequence number that has no response yet.
pub const SESSION: &str = "balsa-session";
/// The client's timeout in milliseconds, at least [`TIMEOUT_MS_MIN`]. The node responds before the timeout,
/// so that the client learns the request's outcome.
pub const TIMEOUT_MS: &str = "balsa-timeout-ms";
/// The minimum value of the [`TIMEOUT_MS`] header, in milliseconds.
pub const TIMEOUT_MS_MIN: u64 = 1_000;
/// The maximum value of the [`TIMEOUT_MS`] header, in milliseconds: the largest seven-digit number.
pub const TIMEOUT_MS_MAX: u64 = 9_999_999;
/// A client-chosen request ID of 1 to 255 visible ASCII characters, which makes a write safe to retry.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// `true` if the response was replayed from an earlier, identical request.
pub const IDEMPOTENCY_REPLAYED: &str = "idempotency-replayed";
/// A human-readable label for the client that acquires a lock: percent-encoded text of at most
/// [`OWNER_BYTES_MAX`] bytes.
pub const OWNER: &str = "balsa-owner";
/// The maximum length of the [`OWNER`] header, in bytes.
pub const OWNER_BYTES_MAX: usize = 256;
/// The locks that a write needs, separated by spaces. Each is `CLUSTER:TOKEN:NAME`, with a percent-encoded name.
pub const FENCES: &str = "balsa-fences";
/// The percent-encoded keys, separated by spaces, that a write must not make permanent.
pub const LEASED_KEYS: &str = "balsa-leased-keys";
/// The header with which a write's JSON strings stay plain text where they replace plain text.
pub const KEEP_TEXT: &str = "balsa-keep-text";
/// The variables that `balsa lock`, `elect` and `register` set for their command, each with the header in which
/// a client sends it.
pub const INHERITED: [(&str, &str); 2] = [(FENCES_VARIABLE, FENCES), (LEASED_KEYS_VARIABLE, LEASED_KEYS)];
/// The variable with the value of the [`FENCES`] header.
pub const FENCES_VARIABLE: &str = "BALSA_FENCES";
/// The variable with the value of the [`LEASED_KEYS`] header.
pub const LEASED_KEYS_VARIABLE: &str = "BALSA_LEASED_KEYS";
/// The store revision that a backup captures.
pub const BACKUP_REVISION: &str = "balsa-backup-revision";
/// How long a client may rely on the cluster to remember an idempotency key, in milliseconds.
pub const IDEMPOTENCY_KEY_MS: u64 = 9 * 60_000;
/// `import` or `apply` if a write belongs to that command. The node then records its revision in the audit
/// log.
pub const OPERATION: &str = "balsa-operation";
