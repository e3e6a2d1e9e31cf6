//! The revision at which a read sees the keyspace.

/// The point in history that a read sees. A key exists if its newest change at or below `revision` is a put
/// above `clear`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadPoint {
    pub(crate) revision: u64,
    /// The revision of the newest clear (delete-all) at or below `revision`, or 0 if there is none.
    pub(crate) clear: u64,
}
