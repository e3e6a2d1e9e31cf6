//! Timestamps of a write's stages, from its submission to its reply.
//!
//! The submitter and the engine share the timestamps, so the submitter can tell where a write is stuck even
//! if no reply comes.

use crate::metrics::{Metrics, WriteStage};
use balsa_engine::request::WriteError;
use balsa_store::command::Reply;
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tokio::sync::oneshot;

/// The result of a write.
pub type WriteResult = Result<Reply, WriteError>;

/// The times at which a write was submitted and finished each stage.
#[derive(Debug)]
pub struct WriteProgress {
    submitted: Instant,
    ends: [OnceLock<Instant>; WriteStage::ALL.len()],
}

impl WriteProgress {
    /// Starts timing a write that is submitted now.
    pub fn start() -> Arc<WriteProgress> {
        Arc::new(WriteProgress { submitted: Instant::now(), ends: Default::default() })
    }

    /// Returns when the write was submitted.
    pub fn submitted(&self) -> Instant {
        self.submitted
    }

    /// Returns when the write finished `stage`, if it has.
    pub fn end_of(&self, stage: WriteStage) -> Option<Instant> {
        self.ends[stage as usize].get().copied()
    }

    /// Records when the write finished `stage`, unless an earlier stage was skipped, as `Commit` is for a
    /// write that is forwarded to the leader.
    pub fn finish(&self, stage: WriteStage) {
        let passed_earlier_stages = self.ends[..stage as usize].iter().all(|end| end.get().is_some());
        if passed_earlier_stages {
            self.ends[stage as usize].get_or_init(Instant::now);
        }
    }

    /// Adds the write to the stage histograms if it passed through all stages on this node.
    pub(super) fn observe(&self, metrics: &Metrics) {
        self.finish(WriteStage::Respond);
        if self.end_of(WriteStage::Respond).is_none() {
            return;
        }

        // Each stage starts where the previous one ended.
        let ends = self.ends.iter().filter_map(OnceLock::get);
        let mut start = self.submitted;
        for (histogram, end) in metrics.write_stages.iter().zip(ends) {
            histogram.observe((*end - start).as_secs_f64());
            start = *end;
        }
    }
}

/// The engine's handle for replying to a write.
#[derive(Debug)]
pub struct WriteTicket {
    reply: oneshot::Sender<WriteResult>,
    progress: Arc<WriteProgress>,
}

impl WriteTicket {
    /// Creates a write's reply handle (ticket), and the receiver of the reply.
    pub(super) fn new(progress: Arc<WriteProgress>) -> (WriteTicket, oneshot::Receiver<WriteResult>) {
        let (reply, receiver) = oneshot::channel();
        (WriteTicket { reply, progress }, receiver)
    }

    /// Records that the write has finished `stage`.
    pub fn finish_stage(&self, stage: WriteStage) {
        self.progress.finish(stage);
    }

    /// Sends the reply to the write. The client may have disconnected, which is not an error.
    pub fn send(self, result: WriteResult) {
        self.finish_stage(WriteStage::Apply);
        let _ = self.reply.send(result);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_histograms_add_up_and_leave_out_forwarded_writes() {
        let metrics = Metrics::new().unwrap();
        let run = |stages: &[WriteStage]| {
            let progress = WriteProgress::start();
            let (ticket, _) = WriteTicket::new(Arc::clone(&progress));
            stages.iter().for_each(|stage| ticket.finish_stage(*stage));
            ticket.send(Err(WriteError::Unknown { why: "" }));
            progress.observe(&metrics);
            progress
        };
        let local = run(&[WriteStage::Queue, WriteStage::Commit]);
        run(&[WriteStage::Queue]);
        assert!(metrics.write_stages.iter().all(|stage| stage.get_sample_count() == 1));
        let sum: f64 = metrics.write_stages.iter().map(|stage| stage.get_sample_sum()).sum();
        let total = local.end_of(WriteStage::Respond).unwrap() - local.submitted();
        assert!((sum - total.as_secs_f64()).abs() < 1e-9, "{sum} {total:?}");
    }
}
