//! The messages of the etcd API. Each is defined once, for Protocol Buffers (gRPC) and for JSON (the gateway).
//!
//! A `oneof` is declared as separate optional fields, which is the same on the wire.

#![allow(non_snake_case, reason = "fields have the names of the protocol, which appear in JSON")]

use super::json::{self, is_default};
use bytes::Bytes;

/// Declares messages. Each field has a number, a name and a type.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($fields:tt)* })*) => {
        $(message! { [$(#[$doc])* $name] [] $($fields)* })*
    };
}

/// Expands the fields of a message one by one.
macro_rules! message {
    ([$(#[$doc:meta])* $name:ident] [$($done:tt)*]) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, prost::Message, serde::Serialize, serde::Deserialize)]
        #[serde(default)]
        pub(super) struct $name { $($done)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident bytes, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(bytes = "bytes", tag = $tag)]
            #[serde(with = "json::bytes", skip_serializing_if = "Bytes::is_empty")]
            pub(super) $field: Bytes,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident many bytes, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(bytes = "bytes", repeated, tag = $tag)]
            #[serde(with = "json::many_bytes", skip_serializing_if = "Vec::is_empty")]
            pub(super) $field: Vec<Bytes>,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident maybe bytes, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(bytes = "bytes", optional, tag = $tag)]
            #[serde(with = "json::maybe_bytes", skip_serializing_if = "Option::is_none")]
            pub(super) $field: Option<Bytes>,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident string, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(string, tag = $tag)]
            #[serde(skip_serializing_if = "is_default")]
            pub(super) $field: String,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident many string, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(string, repeated, tag = $tag)]
            #[serde(skip_serializing_if = "is_default")]
            pub(super) $field: Vec<String>,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident bool, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(bool, tag = $tag)]
            #[serde(skip_serializing_if = "is_default")]
            pub(super) $field: bool,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident int64, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(int64, tag = $tag)]
            #[serde(with = "json::number", skip_serializing_if = "is_default")]
            pub(super) $field: i64,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident maybe int64, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(int64, optional, tag = $tag)]
            #[serde(with = "json::maybe_number", skip_serializing_if = "Option::is_none")]
            pub(super) $field: Option<i64>,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident uint64, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(uint64, tag = $tag)]
            #[serde(with = "json::number", skip_serializing_if = "is_default")]
            pub(super) $field: u64,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident uint32, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(uint32, tag = $tag)]
            #[serde(skip_serializing_if = "is_default")]
            pub(super) $field: u32,
        ] $($rest)* }
    };
    // An enum, which Protocol Buffers encodes as a number.
    ($head:tt [$($done:tt)*] $tag:tt $field:ident one of $names:tt, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(int32, tag = $tag)]
            #[serde(with = $names, skip_serializing_if = "is_default")]
            pub(super) $field: i32,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident many of $names:tt, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(int32, repeated, tag = $tag)]
            #[serde(with = $names, skip_serializing_if = "Vec::is_empty")]
            pub(super) $field: Vec<i32>,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident many $message:ident, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(message, repeated, tag = $tag)]
            #[serde(skip_serializing_if = "Vec::is_empty")]
            pub(super) $field: Vec<$message>,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident $message:ident, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(message, optional, tag = $tag)]
            #[serde(skip_serializing_if = "Option::is_none")]
            pub(super) $field: Option<$message>,
        ] $($rest)* }
    };
}

json::names! {
    /// The order of items.
    orders: "NONE", "ASCEND", "DESCEND"
}
json::names! {
    /// The field to sort by.
    sort_targets: "KEY", "VERSION", "CREATE", "MOD", "VALUE"
}
json::names! {
    /// The operator of a comparison.
    relations: "EQUAL", "GREATER", "LESS", "NOT_EQUAL"
}
json::names! {
    /// The target of a comparison.
    compare_targets: "VERSION", "CREATE", "MOD", "VALUE", "LEASE"
}
json::names! {
    /// The type of an event.
    event_types: "PUT", "DELETE"
}
json::names! {
    /// The event types that a watch filters out.
    filters: "NOPUT", "NODELETE"
}
json::names! {
    /// The action of an alarm request.
    alarm_actions: "GET", "ACTIVATE", "DEACTIVATE"
}
json::names! {
    /// The kinds of alarms.
    alarm_types: "NONE", "NOSPACE", "CORRUPT"
}

messages! {
    /// The header of every response.
    ResponseHeader { 1 cluster_id uint64, 2 member_id uint64, 3 revision int64, 4 raft_term uint64, }
    /// A key and its value.
    KeyValue {
        1 key bytes, 2 create_revision int64, 3 mod_revision int64, 4 version int64, 5 value bytes, 6 lease int64,
    }
    /// A change of a key.
    Event { 1 r#type one of "event_types", 2 kv KeyValue, 3 prev_kv KeyValue, }

    /// Reads keys.
    RangeRequest {
        1 key bytes, 2 range_end bytes, 3 limit int64, 4 revision int64,
        5 sort_order one of "orders", 6 sort_target one of "sort_targets",
        7 serializable bool, 8 keys_only bool, 9 count_only bool,
        10 min_mod_revision int64, 11 max_mod_revision int64, 12 min_create_revision int64, 13 max_create_revision int64,
    }
    /// The keys that were read.
    RangeResponse { 1 header ResponseHeader, 2 kvs many KeyValue, 3 more bool, 4 count int64, }
    /// Sets a key.
    PutRequest { 1 key bytes, 2 value bytes, 3 lease int64, 4 prev_kv bool, 5 ignore_value bool, 6 ignore_lease bool, }
    /// The key was set.
    PutResponse { 1 header ResponseHeader, 2 prev_kv KeyValue, }
    /// Deletes keys.
    DeleteRangeRequest { 1 key bytes, 2 range_end bytes, 3 prev_kv bool, }
    /// Keys were deleted.
    DeleteRangeResponse { 1 header ResponseHeader, 2 deleted int64, 3 prev_kvs many KeyValue, }
    /// A transaction.
    TxnRequest { 1 compare many Compare, 2 success many RequestOp, 3 failure many RequestOp, }
    /// A comparison in a transaction.
    Compare {
        1 result one of "relations", 2 target one of "compare_targets", 3 key bytes,
        4 version maybe int64, 5 create_revision maybe int64, 6 mod_revision maybe int64, 7 value maybe bytes,
        8 lease maybe int64, 64 range_end bytes,
    }
    /// One of these operations.
    RequestOp {
        1 request_range RangeRequest, 2 request_put PutRequest, 3 request_delete_range DeleteRangeRequest,
        4 request_txn TxnRequest,
    }
    /// The response to the operation at the same position.
    ResponseOp {
        1 response_range RangeResponse, 2 response_put PutResponse, 3 response_delete_range DeleteRangeResponse,
        4 response_txn TxnResponse,
    }
    /// The transaction was run.
    TxnResponse { 1 header ResponseHeader, 2 succeeded bool, 3 responses many ResponseOp, }
    /// Discards history.
    CompactionRequest { 1 revision int64, 2 physical bool, }

    /// One of these requests, on the stream of a client's watches.
    WatchRequest {
        1 create_request WatchCreateRequest, 2 cancel_request WatchCancelRequest, 3 progress_request Empty,
    }
    /// Begins a watch.
    WatchCreateRequest {
        1 key bytes, 2 range_end bytes, 3 start_revision int64, 4 progress_notify bool, 5 filters many of "filters::many",
        6 prev_kv bool, 7 watch_id int64, 8 fragment bool,
    }
    /// Ends a watch.
    WatchCancelRequest { 1 watch_id int64, }
    /// A message on a watch stream.
    WatchResponse {
        1 header ResponseHeader, 2 watch_id int64, 3 created bool, 4 canceled bool, 5 compact_revision int64,
        6 cancel_reason string, 7 fragment bool, 11 events many Event,
    }

    /// Grants a lease.
    LeaseGrantRequest { 1 TTL int64, 2 ID int64, }
    /// The lease was granted.
    LeaseGrantResponse { 1 header ResponseHeader, 2 ID int64, 3 TTL int64, 4 error string, }
    /// Names a lease.
    LeaseRequest { 1 ID int64, }
    /// The renewed time to live, or 0 if the lease has expired.
    LeaseKeepAliveResponse { 1 header ResponseHeader, 2 ID int64, 3 TTL int64, }
    /// Requests the remaining time of a lease.
    LeaseTimeToLiveRequest { 1 ID int64, 2 keys bool, }
    /// The remaining time of a lease, or -1 if it has expired.
    LeaseTimeToLiveResponse { 1 header ResponseHeader, 2 ID int64, 3 TTL int64, 4 grantedTTL int64, 5 keys many bytes, }
    /// All leases.
    LeaseLeasesResponse { 1 header ResponseHeader, 2 leases many LeaseStatus, }
    /// A lease in a list.
    LeaseStatus { 1 ID int64, }

    /// Requests the members.
    MemberListRequest { 1 linearizable bool, }
    /// The members.
    MemberListResponse { 1 header ResponseHeader, 2 members many Member, }
    /// A member.
    Member { 1 ID uint64, 2 name string, 3 peerURLs many string, 4 clientURLs many string, 5 isLearner bool, }
    /// Requests alarms, or changes them.
    AlarmRequest { 1 action one of "alarm_actions", 2 memberID uint64, 3 alarm one of "alarm_types", }
    /// The present alarms.
    AlarmResponse { 1 header ResponseHeader, 2 alarms many AlarmMember, }
    /// The alarm of a member.
    AlarmMember { 1 memberID uint64, 2 alarm one of "alarm_types", }
    /// The state of a node.
    StatusResponse {
        1 header ResponseHeader, 2 version string, 3 dbSize int64, 4 leader uint64, 5 raftIndex uint64, 6 raftTerm uint64,
        7 raftAppliedIndex uint64, 8 errors many string, 9 dbSizeInUse int64, 10 isLearner bool, 11 storageVersion string,
        12 dbSizeQuota int64,
    }
    /// Requests the digest of everything up to a revision.
    HashKVRequest { 1 revision int64, }
    /// The digest.
    HashKVResponse { 1 header ResponseHeader, 2 hash uint32, 3 compact_revision int64, 4 hash_revision int64, }
    /// Names the member that is to lead.
    MoveLeaderRequest { 1 targetID uint64, }

    /// Requests a token.
    AuthenticateRequest { 1 name string, 2 password string, }
    /// The token.
    AuthenticateResponse { 1 header ResponseHeader, 2 token string, }
    /// Whether callers need a token.
    AuthStatusResponse { 1 header ResponseHeader, 2 enabled bool, 3 authRevision uint64, }

    /// An empty message.
    Empty { }
    /// A response that has only a header.
    Done { 1 header ResponseHeader, }
    /// The response to a health check.
    HealthCheckResponse { 1 status one of "health", }
}

json::names! {
    /// The status in a gRPC health check.
    health: "UNKNOWN", "SERVING", "NOT_SERVING"
}
