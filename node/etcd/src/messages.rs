//! The messages of the etcd API. Each is defined once, for Protocol Buffers (gRPC) and for JSON (the
//! gateway).
//!
//! A `oneof` is declared as separate optional fields, which is the same on the wire.

#![allow(non_snake_case, reason = "fields have the names of the protocol, which appear in JSON")]

use crate::json::{self, is_default};
use bytes::Bytes;

/// Declares Protocol Buffers messages. Each field has a number, a name and a type.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($fields:tt)* })*) => {
        $(message! { [$(#[$doc])* $name] [] $($fields)* })*
    };
}

/// Declares one message struct. The macro calls itself, and converts one field declaration in each step.
macro_rules! message {
    ([$(#[$doc:meta])* $name:ident] [$($done:tt)*]) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, prost::Message, serde::Serialize, serde::Deserialize)]
        #[serde(default)]
        pub(crate) struct $name { $($done)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident bytes, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(bytes = "bytes", tag = $tag)]
            #[serde(with = "json::bytes", skip_serializing_if = "Bytes::is_empty")]
            pub(crate) $field: Bytes,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident many bytes, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(bytes = "bytes", repeated, tag = $tag)]
            #[serde(with = "json::many_bytes", skip_serializing_if = "Vec::is_empty")]
            pub(crate) $field: Vec<Bytes>,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident maybe bytes, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(bytes = "bytes", optional, tag = $tag)]
            #[serde(with = "json::maybe_bytes", skip_serializing_if = "Option::is_none")]
            pub(crate) $field: Option<Bytes>,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident string, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(string, tag = $tag)]
            #[serde(skip_serializing_if = "is_default")]
            pub(crate) $field: String,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident many string, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(string, repeated, tag = $tag)]
            #[serde(skip_serializing_if = "is_default")]
            pub(crate) $field: Vec<String>,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident bool, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(bool, tag = $tag)]
            #[serde(skip_serializing_if = "is_default")]
            pub(crate) $field: bool,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident int64, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(int64, tag = $tag)]
            #[serde(with = "json::number", skip_serializing_if = "is_default")]
            pub(crate) $field: i64,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident maybe int64, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(int64, optional, tag = $tag)]
            #[serde(with = "json::maybe_number", skip_serializing_if = "Option::is_none")]
            pub(crate) $field: Option<i64>,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident uint64, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(uint64, tag = $tag)]
            #[serde(with = "json::number", skip_serializing_if = "is_default")]
            pub(crate) $field: u64,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident uint32, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(uint32, tag = $tag)]
            #[serde(skip_serializing_if = "is_default")]
            pub(crate) $field: u32,
        ] $($rest)* }
    };
    // An enum, which Protocol Buffers encodes as a number.
    ($head:tt [$($done:tt)*] $tag:tt $field:ident one of $names:tt, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(int32, tag = $tag)]
            #[serde(with = $names, skip_serializing_if = "is_default")]
            pub(crate) $field: i32,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident many of $names:tt, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(int32, repeated, tag = $tag)]
            #[serde(with = $names, skip_serializing_if = "Vec::is_empty")]
            pub(crate) $field: Vec<i32>,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident many $message:ident, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(message, repeated, tag = $tag)]
            #[serde(skip_serializing_if = "Vec::is_empty")]
            pub(crate) $field: Vec<$message>,
        ] $($rest)* }
    };
    ($head:tt [$($done:tt)*] $tag:tt $field:ident $message:ident, $($rest:tt)*) => {
        message! { $head [$($done)*
            #[prost(message, optional, tag = $tag)]
            #[serde(skip_serializing_if = "Option::is_none")]
            pub(crate) $field: Option<$message>,
        ] $($rest)* }
    };
}

json::names! {
    /// The sort order of the keys in a range response.
    orders: "NONE", "ASCEND", "DESCEND"
}
json::names! {
    /// The field by which a range response is sorted.
    sort_targets: "KEY", "VERSION", "CREATE", "MOD", "VALUE"
}
json::names! {
    /// The operator of a comparison in a transaction.
    relations: "EQUAL", "GREATER", "LESS", "NOT_EQUAL"
}
json::names! {
    /// The field of a key that a comparison in a transaction examines.
    compare_targets: "VERSION", "CREATE", "MOD", "VALUE", "LEASE"
}
json::names! {
    /// The type of a watch event.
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
    /// What a permission allows.
    permission_types: "READ", "WRITE", "READWRITE"
}
json::names! {
    /// The kinds of alarms.
    alarm_types: "NONE", "NOSPACE", "CORRUPT"
}

messages! {
    /// The header of every etcd response.
    ResponseHeader { 1 cluster_id uint64, 2 member_id uint64, 3 revision int64, 4 raft_term uint64, }
    /// A key and its value.
    KeyValue {
        1 key bytes, 2 create_revision int64, 3 mod_revision int64, 4 version int64, 5 value bytes, 6 lease int64,
    }
    /// A watch event: one change to a key.
    Event { 1 r#type one of "event_types", 2 kv KeyValue, 3 prev_kv KeyValue, }

    /// A request to read a key or a range of keys.
    RangeRequest {
        1 key bytes, 2 range_end bytes, 3 limit int64, 4 revision int64,
        5 sort_order one of "orders", 6 sort_target one of "sort_targets",
        7 serializable bool, 8 keys_only bool, 9 count_only bool,
        10 min_mod_revision int64, 11 max_mod_revision int64, 12 min_create_revision int64, 13 max_create_revision int64,
    }
    /// The response to a range read, with the keys that were found.
    RangeResponse { 1 header ResponseHeader, 2 kvs many KeyValue, 3 more bool, 4 count int64, }
    /// A part of the response to a range read.
    RangeStreamResponse { 1 range_response RangeResponse, }
    /// A request to set a key's value.
    PutRequest { 1 key bytes, 2 value bytes, 3 lease int64, 4 prev_kv bool, 5 ignore_value bool, 6 ignore_lease bool, }
    /// The response to a put, with the previous value if it was requested.
    PutResponse { 1 header ResponseHeader, 2 prev_kv KeyValue, }
    /// A request to delete a key or a range of keys.
    DeleteRangeRequest { 1 key bytes, 2 range_end bytes, 3 prev_kv bool, }
    /// The response to a delete, with the number of deleted keys.
    DeleteRangeResponse { 1 header ResponseHeader, 2 deleted int64, 3 prev_kvs many KeyValue, }
    /// A request to run a transaction: comparisons, and the operations for their success and failure.
    TxnRequest { 1 compare many Compare, 2 success many RequestOp, 3 failure many RequestOp, }
    /// A comparison in a transaction.
    Compare {
        1 result one of "relations", 2 target one of "compare_targets", 3 key bytes,
        4 version maybe int64, 5 create_revision maybe int64, 6 mod_revision maybe int64, 7 value maybe bytes,
        8 lease maybe int64, 64 range_end bytes,
    }
    /// One operation in a transaction. Only one of the fields is set.
    RequestOp {
        1 request_range RangeRequest, 2 request_put PutRequest, 3 request_delete_range DeleteRangeRequest,
        4 request_txn TxnRequest,
    }
    /// The result of one operation in a transaction, at the same position as the operation in the request.
    ResponseOp {
        1 response_range RangeResponse, 2 response_put PutResponse, 3 response_delete_range DeleteRangeResponse,
        4 response_txn TxnResponse,
    }
    /// The response to a transaction: whether its comparisons succeeded, and the result of each operation.
    TxnResponse { 1 header ResponseHeader, 2 succeeded bool, 3 responses many ResponseOp, }
    /// A request to discard the history before a revision.
    CompactionRequest { 1 revision int64, 2 physical bool, }

    /// A request on a client's watch stream. Only one of the fields is set.
    WatchRequest {
        1 create_request WatchCreateRequest, 2 cancel_request WatchCancelRequest, 3 progress_request Empty,
    }
    /// A request to create a watch.
    WatchCreateRequest {
        1 key bytes, 2 range_end bytes, 3 start_revision int64, 4 progress_notify bool, 5 filters many of "filters::many",
        6 prev_kv bool, 7 watch_id int64, 8 fragment bool,
    }
    /// A request to cancel a watch.
    WatchCancelRequest { 1 watch_id int64, }
    /// A message on a watch stream.
    WatchResponse {
        1 header ResponseHeader, 2 watch_id int64, 3 created bool, 4 canceled bool, 5 compact_revision int64,
        6 cancel_reason string, 7 fragment bool, 11 events many Event,
    }

    /// A request to create a lease.
    LeaseGrantRequest { 1 TTL int64, 2 ID int64, }
    /// The response to a lease grant, with the new lease's ID and time to live.
    LeaseGrantResponse { 1 header ResponseHeader, 2 ID int64, 3 TTL int64, 4 error string, }
    /// A request to revoke or renew the lease with this ID.
    LeaseRequest { 1 ID int64, }
    /// The response to a lease keep-alive: the renewed time to live, or 0 if the lease has expired.
    LeaseKeepAliveResponse { 1 header ResponseHeader, 2 ID int64, 3 TTL int64, }
    /// Requests the remaining time of a lease.
    LeaseTimeToLiveRequest { 1 ID int64, 2 keys bool, }
    /// The remaining time of a lease, or -1 if it has expired.
    LeaseTimeToLiveResponse { 1 header ResponseHeader, 2 ID int64, 3 TTL int64, 4 grantedTTL int64, 5 keys many bytes, }
    /// The response that lists all leases.
    LeaseLeasesResponse { 1 header ResponseHeader, 2 leases many LeaseStatus, }
    /// One entry in the list of leases.
    LeaseStatus { 1 ID int64, }

    /// A request to acquire a lock, which is held until it is unlocked or the lease expires.
    LockRequest { 1 name bytes, 2 lease int64, }
    /// The response to a lock request, with the key that exists while the lock is held.
    LockResponse { 1 header ResponseHeader, 2 key bytes, }
    /// A request to release the lock that is held with this key.
    UnlockRequest { 1 key bytes, }
    /// A request to become the leader of an election.
    CampaignRequest { 1 name bytes, 2 lease int64, 3 value bytes, }
    /// The response to a campaign that has won its election.
    CampaignResponse { 1 header ResponseHeader, 2 leader LeaderKey, }
    /// One leadership in an election. `rev` is the key's create revision.
    LeaderKey { 1 name bytes, 2 key bytes, 3 rev int64, 4 lease int64, }
    /// A request to read or observe the leader of an election.
    LeaderRequest { 1 name bytes, }
    /// The key and value of an election's leader.
    LeaderResponse { 1 header ResponseHeader, 2 kv KeyValue, }
    /// A request to change the value of an election's leader.
    ProclaimRequest { 1 leader LeaderKey, 2 value bytes, }
    /// A request to end a leadership.
    ResignRequest { 1 leader LeaderKey, }

    /// A request to list the cluster's members.
    MemberListRequest { 1 linearizable bool, }
    /// The response that lists the cluster's members.
    MemberListResponse { 1 header ResponseHeader, 2 members many Member, }
    /// A cluster member and its URLs.
    Member { 1 ID uint64, 2 name string, 3 peerURLs many string, 4 clientURLs many string, 5 isLearner bool, }
    /// A request to list, raise or clear alarms.
    AlarmRequest { 1 action one of "alarm_actions", 2 memberID uint64, 3 alarm one of "alarm_types", }
    /// The response that lists the active alarms.
    AlarmResponse { 1 header ResponseHeader, 2 alarms many AlarmMember, }
    /// An alarm that is active on one member.
    AlarmMember { 1 memberID uint64, 2 alarm one of "alarm_types", }
    /// The response to a status request, which describes one node.
    StatusResponse {
        1 header ResponseHeader, 2 version string, 3 dbSize int64, 4 leader uint64, 5 raftIndex uint64, 6 raftTerm uint64,
        7 raftAppliedIndex uint64, 8 errors many string, 9 dbSizeInUse int64, 10 isLearner bool, 11 storageVersion string,
        12 dbSizeQuota int64, 13 downgradeInfo DowngradeInfo,
    }
    /// The state of a downgrade of etcd's version, which is never in progress.
    DowngradeInfo { 1 enabled bool, 2 targetVersion string, }
    /// One part of a snapshot.
    SnapshotResponse { 1 header ResponseHeader, 2 remaining_bytes uint64, 3 blob bytes, 4 version string, }
    /// The response that contains the hash of the current keys.
    HashResponse { 1 header ResponseHeader, 2 hash uint32, }
    /// A request for the hash of the keys at a revision.
    HashKVRequest { 1 revision int64, }
    /// The response that contains the hash of the keys at a revision.
    HashKVResponse { 1 header ResponseHeader, 2 hash uint32, 3 compact_revision int64, 4 hash_revision int64, }
    /// A request to transfer leadership to a member.
    MoveLeaderRequest { 1 targetID uint64, }

    /// A request to exchange a name and password for an authentication token.
    AuthenticateRequest { 1 name string, 2 password string, }
    /// The response that contains an authentication token.
    AuthenticateResponse { 1 header ResponseHeader, 2 token string, }
    /// The response that reports whether authentication is enabled.
    AuthStatusResponse { 1 header ResponseHeader, 2 enabled bool, 3 authRevision uint64, }

    /// A request that names a user or a role.
    NamedRequest { 1 name string, }
    /// A request that names a role.
    RoleRequest { 1 role string, }
    /// The options of a new user.
    UserAddOptions { 1 no_password bool, }
    /// A request to add a user.
    UserAddRequest { 1 name string, 2 password string, 3 options UserAddOptions, 4 hashedPassword string, }
    /// A request to change a user's password.
    ChangePasswordRequest { 1 name string, 2 password string, 3 hashedPassword string, }
    /// A request to add a user to a role.
    GrantRoleRequest { 1 user string, 2 role string, }
    /// A request to remove a user from a role.
    RevokeRoleRequest { 1 name string, 2 role string, }
    /// A permission on a key or a range of keys.
    KeyPermission { 1 permType one of "permission_types", 2 key bytes, 3 range_end bytes, }
    /// A request to add a permission to a role.
    GrantPermissionRequest { 1 name string, 2 perm KeyPermission, }
    /// A request to remove a permission from a role.
    RevokePermissionRequest { 1 role string, 2 key bytes, 3 range_end bytes, }
    /// The response that lists users.
    UsersResponse { 1 header ResponseHeader, 2 users many string, }
    /// The response that lists all roles, or those of a user.
    RolesResponse { 1 header ResponseHeader, 2 roles many string, }
    /// The response that lists a role's permissions.
    PermissionsResponse { 1 header ResponseHeader, 2 perm many KeyPermission, }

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
