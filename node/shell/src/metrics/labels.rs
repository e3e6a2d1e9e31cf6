//! Enums for metric label values.

use balsa_engine::limit::Limit;

/// Generates an enum for each label, from a table of variants and their exported label values.
macro_rules! labels {
    ($($(#[$doc:meta])* $set:ident { $($(#[$meaning:meta])* $value:ident $label:literal,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $set {
            $($(#[$meaning])* $value,)*
        }

        impl $set {
            /// All values of this metric label, in the order of their discriminants.
            pub const ALL: [$set; [$($label),*].len()] = [$($set::$value),*];

            pub(super) fn label(self) -> &'static str {
                match self { $($set::$value => $label,)* }
            }
        }
    )*};
}

labels! {
    /// The HTTP method of a request.
    Method {
        /// The HTTP method GET.
        Get "GET",
        /// The HTTP method HEAD.
        Head "HEAD",
        /// The HTTP method PUT.
        Put "PUT",
        /// The HTTP method POST.
        Post "POST",
        /// The HTTP method DELETE.
        Delete "DELETE",
        /// An HTTP method that has no metric label value of its own, or that the route does not support.
        Other "other",
    }

    /// The stages of a write, in order.
    WriteStage {
        /// The write waits in the engine's queue.
        Queue "queue",
        /// The write is appended to the log and persisted on a quorum.
        Commit "commit",
        /// The write is applied to the store.
        Apply "apply",
        /// The write's reply is passed back to the request handler.
        Respond "respond",
    }

    /// The reason why a request or connection was rejected before it was processed.
    Rejected {
        /// Too many client connections.
        Connections "connections",
        /// Too many writes are in flight.
        WritesInFlight "writes_in_flight",
        /// Too many bytes of writes are in flight.
        BytesInFlight "bytes_in_flight",
        /// The engine's queue is full.
        EngineQueue "engine_queue",
        /// The request body exceeds its size limit.
        TooLarge "too_large",
        /// The request did not arrive in time.
        Timeout "timeout",
        /// The request comes from a web page of another origin.
        CrossOrigin "cross_origin",
        /// The table of stored replies to idempotent requests is full.
        ReplyTable "reply_table",
        /// Too many watchers.
        Watchers "watchers",
        /// Too many concurrent history or range reads.
        PastReads "past_reads",
        /// Too many bytes of large responses are waiting for clients to read them.
        ResponseBytes "answer_bytes",
        /// Too many concurrent backups.
        Backups "backups",
        /// The disks are nearly full or the storage quota is reached.
        Storage "storage",
        /// Authentication or authorization failed.
        Access "access",
    }

    /// The Raft role of a node.
    RoleLabel {
        /// A voter that replicates the leader's log.
        Follower "follower",
        /// A voter that is campaigning to become leader.
        Candidate "candidate",
        /// The elected leader.
        Leader "leader",
        /// A member that replicates the log but does not vote.
        Learner "learner",
    }

    /// An event in a snapshot transfer.
    SnapshotEvent {
        /// A peer received the complete snapshot from this node.
        Sent "sent",
        /// This node received and installed a snapshot.
        Received "received",
        /// An outgoing snapshot transfer resumed after a broken connection.
        Resumed "resumed",
        /// An outgoing snapshot transfer failed.
        Failed "failed",
    }

    /// The type of a gRPC method.
    GrpcType {
        /// One request and one response.
        Unary "unary",
        /// One request and a stream of responses.
        ServerStream "server_stream",
        /// A stream of requests and a stream of responses.
        BidiStream "bidi_stream",
    }

    /// The kind of an etcd API call.
    EtcdCall {
        /// Reads keys.
        Range "range",
        /// Sets a key.
        Put "put",
        /// Deletes keys.
        Delete "delete",
        /// Runs an etcd transaction.
        Txn "txn",
        /// Opens a watch stream.
        Watch "watch",
        /// Any call of etcd's Lease service.
        Lease "lease",
        /// An etcd API call that has no metric label value of its own.
        Other "other",
    }
}

impl Rejected {
    /// Returns the reason under which `balsa_rejected_total` counts a request that has reached `limit`. That
    /// metric predates the table of limits, and its series keep their meaning.
    pub fn for_limit(limit: Limit) -> Option<Rejected> {
        use Limit::*;
        match limit {
            ValueBytes | BodyBytes | EntryBytes | EtcdRequestBytes => Some(Rejected::TooLarge),
            HeadTime | BodyTime => Some(Rejected::Timeout),
            Watchers => Some(Rejected::Watchers),
            WatchBacklog | LongReads | ResponseBytes => Some(Rejected::ResponseBytes),
            WritesInFlight => Some(Rejected::WritesInFlight),
            WriteBytesInFlight => Some(Rejected::BytesInFlight),
            DiskReads | LongReadTime => Some(Rejected::PastReads),
            PasswordChecks | EngineQueue | PendingReads | PendingWrites | MembershipRequests
            | WriteWindow | UncommittedBytes | CatchUpLog | Leader | SpaceThrottle | FreeSpace => {
                Some(Rejected::EngineQueue)
            }
            Backups => Some(Rejected::Backups),
            Storage => Some(Rejected::Storage),
            Replies | Leases | LeasedKeys | Locks | Roles | Tokens | Users | PrefixRules | Folders => {
                Some(Rejected::ReplyTable)
            }
            // The listener counts the connections that it rejects.
            KeyBytes | EtcdTxnOps | EtcdResultSize | Connections | BackupFlushTime | PinnedFiles
            | PrefixKeys | PrefixBytes => None,
        }
    }
}
