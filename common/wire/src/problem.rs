//! Error responses: RFC 9457 problem documents with a stable code and, for writes, an outcome.

use serde::{Deserialize, Serialize};

/// The content type of a [`Problem`].
pub const CONTENT_TYPE: &str = "application/problem+json";

/// An error response, in the form of an RFC 9457 problem document.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Problem {
    /// A URI that identifies the kind of error: `urn:balsa:problem:CODE`.
    #[serde(rename = "type")]
    pub kind: String,
    /// A short, human-readable name for the kind of error. All errors with the same code have the same title.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// A human-readable explanation of this error, with advice. The wording may change between releases.
    pub detail: String,
    /// The stable, machine-readable error code.
    pub code: Code,
    /// For a failed write request: whether the write was applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
    /// For [`Code::PreconditionFailed`]: the key's current revision, or 0 if the key does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_revision: Option<u64>,
    /// For an invalid transaction: the path to the invalid part of the request, such as `/if/0`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// For [`Code::Compacted`]: the oldest revision that can be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_revision: Option<u64>,
    /// The size limit that the request exceeded, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_bytes: Option<u64>,
    /// For [`Code::NotReady`]: the results of all readiness checks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<Check>,
}

impl Problem {
    /// Creates an error response with the type, title and status that belong to `code`.
    pub fn new(code: Code, detail: String) -> Problem {
        Problem {
            kind: format!("urn:balsa:problem:{}", code.as_str()),
            title: code.title().to_owned(),
            status: code.status(),
            detail,
            code,
            outcome: None,
            current_revision: None,
            path: None,
            oldest_revision: None,
            limit_bytes: None,
            checks: Vec::new(),
        }
    }

    /// Returns the error code as the node sent it, even if this build does not know the code.
    pub fn code_text(&self) -> &str {
        match self.code {
            Code::Other => self.kind.rsplit(':').next().unwrap_or_default(),
            known => known.as_str(),
        }
    }
}

/// Whether a write that returned an error was applied.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The write was not applied and never will be.
    NotApplied,
    /// The write was applied despite the error.
    Applied,
    /// The write may have been applied, or may still be applied later.
    Unknown,
}

/// The static description of an error code, from which the error reference is generated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct About {
    /// The code as it appears in the `code` field of a response.
    pub code: &'static str,
    /// The HTTP status, or 0 for [`Code::Other`].
    pub status: u16,
    /// The `title` field of responses with this code.
    pub title: &'static str,
    /// A one-sentence explanation of the error.
    pub meaning: &'static str,
    /// Advice on how to handle the error, in Markdown.
    pub remedy: &'static str,
}

/// Returns the descriptions of all error codes that a node can send.
pub fn all_codes() -> impl Iterator<Item = About> {
    let access = AccessCode::ALL.iter().map(|code| code.about());
    let extra = ExtraCode::ALL.iter().map(|code| code.about());
    Code::ALL.iter().map(|code| code.about()).chain(access).chain(extra)
}

macro_rules! codes {
    (
        $(#[$of:meta])* enum $Codes:ident $([$(#[$other:meta])* $Other:ident])?;
        $($(#[doc = $doc:literal])* $name:ident = $status:literal, $text:literal, $title:literal, $remedy:literal;)*
    ) => {
        $(#[$of])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
        #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
        pub enum $Codes {
            $($(#[doc = $doc])* #[serde(rename = $text)] $name,)*
            $($(#[$other])* $Other,)?
        }

        impl $Codes {
            /// Every error code of this type that a node can send.
            pub const ALL: &[$Codes] = &[$($Codes::$name,)*];

            /// Returns the code's status, title, meaning and remedy.
            pub fn about(self) -> About {
                match self {
                    $($Codes::$name => About {
                        code: $text,
                        status: $status,
                        title: $title,
                        meaning: concat!($($doc),*).trim_ascii_start(),
                        remedy: $remedy,
                    },)*
                    $($Codes::$Other => About {
                        code: "other",
                        status: 0,
                        title: "Unknown error",
                        meaning: "This build does not know the code.",
                        remedy: "Handle the error by its HTTP status",
                    },)?
                }
            }
        }
    };
}

impl Code {
    /// Returns the code as it appears in the `code` field of a response.
    pub fn as_str(self) -> &'static str {
        self.about().code
    }

    /// Returns the HTTP status of errors with this code, or 0 for [`Code::Other`].
    pub fn status(self) -> u16 {
        self.about().status
    }

    /// Returns the title that all errors with this code share.
    pub fn title(self) -> &'static str {
        self.about().title
    }

    /// Returns a one-sentence explanation of the error.
    pub fn meaning(self) -> &'static str {
        self.about().meaning
    }

    /// Returns advice on how to handle the error, in Markdown.
    pub fn remedy(self) -> &'static str {
        self.about().remedy
    }
}

codes! {
    /// Error codes for failed authentication and authorization.
    ///
    /// They are separate from [`Code`], because new variants would break code that matches it exhaustively. A
    /// [`Problem`] parses them as [`Code::Other`], and [`Problem::code_text`] returns the actual code.
    enum AccessCode;

    /// The request has no credentials, and unauthenticated callers lack the permission that it needs.
    CredentialsRequired = 401, "credentials_required", "Authentication is required",
        "Send a token; see [Security](../operating/security.md)";
    /// The token is unknown, revoked or expired, or was issued for another audience.
    CredentialsInvalid = 401, "credentials_invalid", "The token is not valid",
        "See `detail` for the reason, and get a new token from an administrator";
    /// The token was sent over the network without TLS, so it may have been intercepted.
    CredentialsInClear = 401, "credentials_in_clear", "The token was sent without TLS",
        "Use `https://`, and replace the token";
    /// The caller is authenticated but lacks a required permission.
    Forbidden = 403, "forbidden", "Permission denied",
        "Grant the permission in `needs` through one of the caller's roles";
    /// The node cannot verify a service account token, because it does not have the Kubernetes signing keys
    /// yet.
    CredentialsUnchecked = 503, "credentials_unchecked", "The token cannot be verified yet",
        "Retry. If the error persists, check the node's log for why it cannot reach the Kubernetes API server";
}

codes! {
    /// Error codes that are newer than [`Code`] and [`AccessCode`]. A [`Problem`] parses them as
    /// [`Code::Other`].
    #[non_exhaustive]
    enum ExtraCode;

    /// The node is not a member of the cluster that `expected_cluster` names.
    WrongCluster = 421, "wrong_cluster", "The node belongs to another cluster",
        "Check the address, and any load balancer or port-forward. A restored or recovered cluster has a new ID";
    /// The key's value, or its sum with the increment, is not an integer of at most 2^53 - 1 in magnitude.
    NotACounter = 409, "not_a_counter", "The value cannot be incremented",
        "Store an integer without quotes, or delete the key to start at 0";
}

codes! {
    /// Stable error codes. Existing codes keep their meaning; later additions are in [`AccessCode`] and
    /// [`ExtraCode`].
    enum Code [
        /// A code that this build does not know. Handle the error by its HTTP status.
        #[serde(other, rename = "other")]
        Other
    ];

    /// The key is empty, not UTF-8, or has invalid percent-encoding.
    InvalidKey = 400, "invalid_key", "The key is not valid",
        "Use 1 to 4096 bytes of UTF-8, percent-encoded in the path";
    /// The key is longer than the configured limit.
    KeyTooLong = 400, "key_too_long", "The key is too long",
        "Shorten the key, or raise `--key-bytes-max` on all nodes";
    /// The key's name is reserved for an HTTP route, so the key cannot be accessed at `/{key}`.
    ReservedName = 400, "reserved_name", "The name is reserved at the root",
        "Use `/v1/kv/NAME`, where no name is reserved";
    /// The body is not the expected JSON.
    InvalidJson = 400, "invalid_json", "The body is not valid",
        "Correct the body; `detail` gives the position and the expected form";
    /// The body has a JSON field that this endpoint does not support.
    UnknownMember = 400, "unknown_member", "The body has an unknown field",
        "Correct or remove the field named in `detail`";
    /// The request has a query parameter that this endpoint does not support.
    UnknownParameter = 400, "unknown_parameter", "Unknown query parameter",
        "Use only the parameters listed in `detail`";
    /// A parameter in the path or query is invalid, missing, given twice, or conflicts with another.
    InvalidParameter = 400, "invalid_parameter", "Invalid parameter",
        "Correct the parameter; `detail` gives the expected form";
    /// A part of the transaction is invalid; the error's `path` field names that part.
    InvalidTxn = 400, "invalid_txn", "The transaction is not valid",
        "Correct the part that `path` names";
    /// The request has a conditional header that this endpoint does not support.
    InvalidCondition = 400, "invalid_condition", "The condition is not supported",
        "Use `If-Match: \"REVISION\"`, `If-None-Match: *`, or a transaction";
    /// A header has an invalid value.
    InvalidHeader = 400, "invalid_header", "Invalid header",
        "Correct the header; `detail` gives the expected form";
    /// The body ended early or could not be read.
    IncompleteBody = 400, "incomplete_body", "The body is incomplete",
        "Send the complete request again";
    /// The request comes from a web page of another origin, which `allowed_origins` does not list.
    CrossOrigin = 403, "cross_origin", "Cross-origin requests are not allowed",
        "Add the page's origin to `allowed_origins`, or call the API from your server";
    /// No endpoint exists at the requested URL path.
    NoSuchRoute = 404, "no_such_route", "There is nothing at this path",
        "Check the path against the [HTTP API](../using/http-api.md); keys with slashes are under `/v1/kv/`";
    /// The key does not exist.
    KeyNotFound = 404, "key_not_found", "The key does not exist",
        "Check the key, or treat it as absent";
    /// The lease has expired, was revoked, or never existed.
    LeaseNotFound = 404, "lease_not_found", "The lease does not exist",
        "Grant a new lease, and write its keys again";
    /// The requested revision is in the future.
    FutureRevision = 404, "future_revision", "The revision does not exist yet",
        "Retry later, or request an existing revision";
    /// The cluster has no such member.
    NoSuchMember = 404, "no_such_member", "The member does not exist",
        "`GET /v1/cluster` lists the members";
    /// The URL path does not support the request's HTTP method; the `Allow` header lists the supported
    /// methods.
    MethodNotAllowed = 405, "method_not_allowed", "The method is not allowed here",
        "Use one of the methods in `Allow`";
    /// The node did not receive the complete request in time.
    RequestTimeout = 408, "request_timeout", "The request did not arrive in time",
        "Send the request again, on a faster link or in smaller parts";
    /// The session has expired, or no longer remembers this request.
    SessionExpired = 409, "session_expired", "The session has expired",
        "Read the data to see whether the write was applied, then continue with a new session";
    /// Another client held the lock until the wait timed out.
    LockBusy = 409, "lock_busy", "The lock is held",
        "Retry later, or with a longer `wait`";
    /// The request's entry in the lock's queue was released, its lease expired, its token was revoked, or its
    /// wait timed out.
    LockLost = 409, "lock_lost", "The request is no longer in the lock's queue",
        "Acquire the lock again; the lost request may have held it in the meantime";
    /// Another membership change is in progress.
    MembershipBusy = 409, "membership_busy", "Another membership change is in progress",
        "Retry when the other change has finished";
    /// The membership change, leadership transfer or change to a role or token is not possible.
    ChangeRefused = 409, "change_refused", "The change cannot be made",
        "Follow the advice in `detail`";
    /// The revision has been compacted.
    Compacted = 410, "compacted", "The revision has been compacted",
        "Read the current state, and continue from its revision";
    /// The `If-Match` or `If-None-Match` condition did not hold.
    PreconditionFailed = 412, "precondition_failed", "The condition does not hold",
        "Read the key again, and retry with its current revision if the write still makes sense";
    /// The value or the request body is larger than the limit.
    TooLarge = 413, "too_large", "The body is too large",
        "Send a smaller value; `limit_bytes` is the limit";
    /// This endpoint does not accept the request's content type.
    UnsupportedMediaType = 415, "unsupported_media_type", "The content type is not supported here",
        "Use the content type named in `detail`";
    /// The idempotency key or session number was used for another request.
    RequestMismatch = 422, "request_mismatch", "The idempotency key was used for another request",
        "Use a new key for a new request";
    /// The node encountered an internal error.
    Internal = 500, "internal", "Internal error",
        "Check the node's log";
    /// The node is overloaded: it has reached one of its resource limits.
    Overloaded = 503, "overloaded", "The node is overloaded",
        "Retry after `Retry-After` seconds, or on another node";
    /// No leader was found before the request's deadline.
    NoLeader = 503, "no_leader", "There is no leader",
        "Retry. If the error persists, see [BalsaNoLeader](../runbook.md#balsanoleader)";
    /// A quorum did not confirm the linearizable read before its deadline.
    NotConfirmed = 503, "not_confirmed", "The read was not confirmed in time",
        "Retry, or read with `consistency=stale`";
    /// A new leader's entry overwrote the write's uncommitted log entry.
    Overwritten = 503, "overwritten", "A new leader discarded the write",
        "Send the write again";
    /// The table of responses that are kept for deduplicating retries is full.
    ReplyTableFull = 503, "reply_table_full", "The reply table is full",
        "Use fewer idempotency keys, or sessions; entries expire automatically";
    /// The cluster has reached a limit, such as the number of leases, keys with leases, or lock queue
    /// entries.
    TableFull = 503, "table_full", "A cluster-wide limit has been reached",
        "Revoke unused leases and release unused locks";
    /// The request needs a higher feature level than the cluster can use, usually because some members run an
    /// older build.
    FeatureLevel = 503, "feature_level", "The cluster's feature level is too low",
        "Upgrade the members named in `detail`, or run `balsa feature-level` if it says so; see [Upgrades](../operating/upgrades.md)";
    /// The node is stopping.
    Stopping = 503, "stopping", "The node is stopping",
        "Retry on another node";
    /// The node was removed from the cluster, or its data has diverged; use another member.
    Removed = 503, "removed", "The node is no longer a member of the cluster",
        "Retry on one of the members named in `detail`";
    /// The node is not ready for requests.
    NotReady = 503, "not_ready", "The node is not ready",
        "See `checks` for the readiness checks that fail";
    /// The node's event loop is stalled.
    NotAlive = 503, "not_alive", "The node is stalled",
        "Restart the node";
    /// The write may or may not have been applied.
    OutcomeUnknown = 504, "outcome_unknown", "The outcome is unknown",
        "Send the write again with the same `Idempotency-Key`, or read the data to see whether it was applied";
    /// The storage quota or the quota of a prefix is reached, or the disks are nearly full.
    StorageFull = 507, "storage_full", "The storage is full",
        "For a prefix, delete keys or raise [its quota](../operating/teams.md). Otherwise, delete keys and compact the history, or enlarge the disk or the quota; see [BalsaDiskFilling](../runbook.md#balsadiskfilling)";
}

/// The result of one readiness check.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Check {
    /// The name of the readiness check.
    pub name: String,
    /// Whether the readiness check passed.
    pub ok: bool,
    /// A human-readable explanation of the readiness check's result.
    pub detail: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_round_trip_and_unknown_ones_become_other() {
        for code in Code::ALL {
            let written = serde_json::to_string(code).unwrap();
            assert_eq!(written, format!("\"{}\"", code.as_str()));
            assert_eq!(serde_json::from_str::<Code>(&written).unwrap(), *code);
        }
        assert_eq!(serde_json::from_str::<Code>("\"from_the_future\"").unwrap(), Code::Other);
    }

    #[test]
    fn absent_fields_are_omitted() {
        let problem = Problem {
            kind: "urn:balsa:problem:key_not_found".into(),
            title: Code::KeyNotFound.title().into(),
            status: 404,
            detail: "no key a".into(),
            code: Code::KeyNotFound,
            outcome: None,
            current_revision: None,
            path: None,
            oldest_revision: None,
            limit_bytes: None,
            checks: Vec::new(),
        };
        let written = serde_json::to_string(&problem).unwrap();
        assert_eq!(
            written,
            r#"{"type":"urn:balsa:problem:key_not_found","title":"The key does not exist","status":404,"detail":"no key a","code":"key_not_found"}"#
        );
        assert_eq!(serde_json::from_str::<Problem>(&written).unwrap(), problem);
    }
}
