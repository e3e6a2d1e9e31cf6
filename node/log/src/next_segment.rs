//! Background creation of the next segment file.
//!
//! Zero-filling or recycling a file takes several syncs, which should not delay writes. A background thread
//! normally creates the segment. If the log needs it before that thread has started, the log creates it
//! itself.

use crate::error::LogError;
use crate::segments::{Segment, SegmentPlan};
use parking_lot::Mutex;
use std::sync::Arc;

/// A handle for creating a log's next segment on another thread.
///
/// Calling [`NextSegment::make`] is optional, but the call must return before the log's directory is opened
/// again.
#[derive(Clone)]
pub struct NextSegment(Arc<Mutex<Preparation>>);

struct Preparation {
    /// The parameters for creating the next log segment, held until a thread starts to create it.
    plan: Option<SegmentPlan>,
    /// The result of creating the next segment, held until the log collects it.
    made: Option<Result<Segment, LogError>>,
}

impl NextSegment {
    pub(crate) fn new(plan: SegmentPlan) -> NextSegment {
        NextSegment(Arc::new(Mutex::new(Preparation { plan: Some(plan), made: None })))
    }

    /// Creates the next log segment, unless it has already been created. Returns only fatal errors, not a
    /// full disk. The log reports the same error when it collects the segment.
    pub fn make(&self) -> Result<(), String> {
        let mut preparation = self.0.lock();
        preparation.make();
        match &preparation.made {
            Some(Err(error)) if !matches!(error, LogError::Full { .. }) => Err(error.to_string()),
            _ => Ok(()),
        }
    }

    /// Takes the new segment or its creation error. Creates the segment first if no thread has started to, or
    /// waits for the thread that is creating it.
    pub(crate) fn finish(&self) -> Option<Result<Segment, LogError>> {
        let mut preparation = self.0.lock();
        preparation.make();
        preparation.made.take()
    }

    /// Takes the new segment or its creation error without blocking, if creation has finished.
    pub(crate) fn take_made(&self) -> Option<Result<Segment, LogError>> {
        self.0.try_lock()?.made.take()
    }
}

impl Preparation {
    fn make(&mut self) {
        if let Some(plan) = self.plan.take() {
            self.made = Some(plan.make_live());
        }
    }
}
