//! Verification of an open log's files, for a scrub.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::OpenError;
use crate::files::DiskDir;
use crate::recovery;
use crate::segment::LogIdentity;

/// Reads the files of an open [`Log`](crate::Log), on any thread.
#[derive(Clone)]
pub struct Verifier {
    pub(crate) dir: DiskDir,
    pub(crate) identity: LogIdentity,
    pub(crate) end: Arc<KnownEnd>,
}

/// The end of the log as its writer knows it. Recovery cannot tell a lost end from one that was never
/// written.
pub(crate) struct KnownEnd {
    /// The sequence number of the first batch that is not synced.
    pub(crate) unsynced_batch: AtomicU64,
    /// The sequence number of the newest segment, which may still be empty.
    pub(crate) newest_segment: AtomicU64,
}

impl Verifier {
    /// Checks that [`Log::open`](crate::Log::open) would recover everything that has been synced.
    ///
    /// A concurrent write can cause an error, but not the same error twice in a row.
    pub fn verify(&self) -> Result<(), OpenError> {
        let unsynced_batch = self.end.unsynced_batch.load(Ordering::Acquire);
        let newest_segment = self.end.newest_segment.load(Ordering::Acquire);
        recovery::verify(&self.dir, self.identity, unsynced_batch, newest_segment)
    }
}
