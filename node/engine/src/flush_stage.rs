//! *Flush*: writes the store's overlay to disk, one [`FlushJob`] at a time. Shell and simulator say when it runs.
//!
//! A full disk is not a failure. The overlay stays in memory, and the flush is tried again. So that memory stays bounded,
//! the log takes no entries meanwhile ([`StoreRoom`]), as if it had no room itself, and a leader hands over (hazard 43).

use balsa_store::{FlushJob, StoreError};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// How often a flush that did not fit on a full disk is tried again, in ms.
pub const FLUSH_RETRY_MS: u64 = 100;

/// Whether the store's overlay is waiting for room on the disk. Clones share the answer, also between threads.
#[derive(Clone, Default)]
pub struct StoreRoom {
    is_full: Arc<AtomicBool>,
}

impl StoreRoom {
    /// Whether it is waiting.
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Says whether it is waiting. Returns whether that is news.
    pub fn set(&self, is_full: bool) -> bool {
        self.is_full.swap(is_full, Ordering::Relaxed) != is_full
    }
}

/// The flush that is under way, if any.
pub struct FlushStage {
    job: Option<FlushJob>,
    room: StoreRoom,
}

impl FlushStage {
    /// A stage that says in `room` whether it waits: that of [`LogStage::store_room`](crate::log_stage::LogStage::store_room).
    pub fn new(room: StoreRoom) -> FlushStage {
        FlushStage { job: None, room }
    }

    /// Takes the next flush, and returns whether the stage was idle. If it was not, the older flush is dropped: the store has
    /// only one at a time, so a snapshot has replaced the state that it is of.
    pub fn begin(&mut self, job: FlushJob) -> bool {
        self.job.replace(job).is_none()
    }

    /// Runs the flush that was begun, and returns the index that is durable now. `None`: the disk has no room, so call this
    /// again after [`FLUSH_RETRY_MS`]. After an error the node must stop.
    pub fn run(&mut self) -> Result<Option<u64>, StoreError> {
        let Some(job) = self.job.take() else { unreachable!("no flush was begun") };
        match job.run() {
            Ok(index) => {
                if self.room.set(false) {
                    tracing::info!("there is room on the disk for the store again");
                }
                Ok(Some(index))
            }
            Err(error) if error.is_no_room() => {
                if self.room.set(true) {
                    tracing::error!(
                        %error,
                        "the disk has no room for what the store holds in memory: this node acknowledges nothing more until \
                         there is room"
                    );
                }
                self.job = Some(job);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
