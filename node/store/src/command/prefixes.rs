//! The commands for prefix rules, which give a prefix a quota or keep its history, and their replies.

use bytes::Bytes;

/// The name of the rule whose quota applies to each top-level folder that has none of its own.
pub const EACH_FOLDER: &[u8] = b"*/";

/// The settings of a prefix.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct PrefixRule {
    /// The limit on the total length of the existing keys and their values.
    #[prost(uint64, optional, tag = "1")]
    pub max_bytes: Option<u64>,
    /// The limit on the number of keys.
    #[prost(uint64, optional, tag = "2")]
    pub max_keys: Option<u64>,
    /// The budget for the history that compaction spares. Ignored for [`EACH_FOLDER`].
    #[prost(uint64, optional, tag = "3")]
    pub keep_history_bytes: Option<u64>,
    /// Whether the leader has created the rule from a declaration, and so deletes it with that declaration.
    #[prost(bool, tag = "4")]
    pub is_declared: bool,
    /// Whether only the quota comes from a declaration, so that the kept history outlives that declaration.
    #[prost(bool, tag = "5")]
    pub is_only_quota_declared: bool,
}

impl PrefixRule {
    /// Returns whether the rule limits bytes or keys.
    pub fn has_quota(&self) -> bool {
        self.max_bytes.is_some() || self.max_keys.is_some()
    }
}

/// Sets or removes the rule of a prefix.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutPrefixRule {
    /// A prefix that ends with a slash, or [`EACH_FOLDER`].
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// The new rule, or `None` to remove it.
    #[prost(message, optional, tag = "2")]
    pub rule: Option<PrefixRule>,
}

/// Compacts like [`Compact`](super::Compact), and also discards one prefix's kept history up to the same
/// revision.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct CompactKept {
    /// The [ID](crate::KeptHistory::id) of the kept history.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The oldest revision that remains readable.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
}

/// The rule of a prefix was set or removed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PrefixRuleChanged {
    /// Whether the prefix had a rule before.
    #[prost(bool, tag = "1")]
    pub existed: bool,
}

/// The history of some of the keys is already kept by another rule.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PrefixOverlap {
    /// The other rule's prefix.
    #[prost(bytes = "bytes", tag = "1")]
    pub other: Bytes,
}

/// The write would grow a prefix beyond its quota.
#[derive(Clone, PartialEq, prost::Message)]
pub struct QuotaExceeded {
    /// The prefix or top-level folder.
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// The limit that would be exceeded.
    #[prost(uint64, tag = "2")]
    pub limit: u64,
    /// The unit of the limit.
    #[prost(enumeration = "QuotaUnit", tag = "3")]
    pub unit: i32,
}

/// The quantities that a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum QuotaUnit {
    /// The total length of the keys and values.
    Bytes = 0,
    /// The number of keys.
    Keys = 1,
}
