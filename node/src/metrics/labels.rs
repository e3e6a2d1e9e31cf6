//! The fixed sets of label values.

/// Declares sets, each value once: its name here, and in metrics.
macro_rules! labels {
    ($($(#[$doc:meta])* $set:ident { $($(#[$meaning:meta])* $value:ident $label:literal,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $set {
            $($(#[$meaning])* $value,)*
        }

        impl $set {
            /// All values, in the order of their discriminants.
            pub const ALL: [$set; [$($label),*].len()] = [$($set::$value),*];

            pub(super) fn label(self) -> &'static str {
                match self { $($set::$value => $label,)* }
            }
        }
    )*};
}

labels! {
    /// Request methods as a label.
    Method {
        /// GET.
        Get "GET",
        /// HEAD.
        Head "HEAD",
        /// PUT.
        Put "PUT",
        /// POST.
        Post "POST",
        /// DELETE.
        Delete "DELETE",
        /// Any other.
        Other "other",
    }

    /// The stages of a write, in order.
    WriteStage {
        /// It waits for the engine.
        Queue "queue",
        /// It is appended, and a quorum makes it durable.
        Commit "commit",
        /// It is applied to the store.
        Apply "apply",
        /// The answer is on its way to the handler.
        Respond "respond",
    }

    /// Why a request or a connection was refused without being tried.
    Rejected {
        /// Too many client connections.
        Connections "connections",
        /// Too many writes are in flight.
        WritesInFlight "writes_in_flight",
        /// Too many bytes of writes are in flight.
        BytesInFlight "bytes_in_flight",
        /// The engine's queue is full.
        EngineQueue "engine_queue",
        /// The body exceeds its limit.
        TooLarge "too_large",
        /// The request did not arrive in time.
        Timeout "timeout",
        /// It comes from a web page of another origin.
        CrossOrigin "cross_origin",
        /// The reply table is full.
        ReplyTable "reply_table",
        /// Too many watchers.
        Watchers "watchers",
        /// Too many reads of history or of ranges.
        PastReads "past_reads",
        /// Too many bytes of large responses that clients have not read yet.
        AnswerBytes "answer_bytes",
        /// Too many backups.
        Backups "backups",
        /// There is no storage space for it.
        Storage "storage",
        /// The caller is unknown, or may not do it.
        Access "access",
    }

    /// A node's role as a label; see [`set_role`](super::Metrics::set_role).
    RoleLabel {
        /// Follows and votes.
        Follower "follower",
        /// Asks for votes.
        Candidate "candidate",
        /// Leads.
        Leader "leader",
        /// Replicates the log, but does not vote.
        Learner "learner",
    }

    /// What happened to a snapshot; see [`snapshot`](super::Metrics::snapshot).
    SnapshotEvent {
        /// A peer has received it completely.
        Sent "sent",
        /// This node has received and installed it.
        Received "received",
        /// Sending it was resumed after its connection had broken.
        Resumed "resumed",
        /// Sending it was given up.
        Failed "failed",
    }

    /// The kinds of calls of etcd's API.
    EtcdCall {
        /// Reads keys.
        Range "range",
        /// Sets a key.
        Put "put",
        /// Deletes keys.
        Delete "delete",
        /// A transaction.
        Txn "txn",
        /// Opens a stream of watches.
        Watch "watch",
        /// Concerns leases.
        Lease "lease",
        /// Any other.
        Other "other",
    }
}
