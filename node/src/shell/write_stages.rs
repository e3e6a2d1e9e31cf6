//! How long the stages of a write take, from its command to its answer.
//!
//! One write at a time is followed through all of them, so that for each, the stages add up to what its client waited for. Only
//! writes that this node commits as leader count: of others, it does not see the stages.

use crate::metrics::{Metrics, WriteStage};
use balsa_engine::request::WriteError;
use balsa_store::command::Reply;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// What became of a write.
pub type WriteAnswer = Result<Reply, WriteError>;

/// Whoever waits for a write.
#[derive(Debug)]
pub struct WriteTicket {
    answer: oneshot::Sender<(WriteAnswer, Option<Followed>)>,
    followed: Option<Followed>,
}

/// A write that is followed.
#[derive(Debug)]
pub(super) struct Followed(Box<Stages>);

#[derive(Debug)]
struct Stages {
    /// Begins with the first.
    took: [Duration; WriteStage::ALL.len()],
    /// How many have ended.
    ended: usize,
    since: Instant,
    is_taken: Arc<AtomicBool>,
}

impl Drop for Stages {
    fn drop(&mut self) {
        self.is_taken.store(false, Ordering::Relaxed);
    }
}

impl Followed {
    /// Begins with a write, unless another is under way.
    pub(super) fn begin(is_taken: &Arc<AtomicBool>) -> Option<Followed> {
        if is_taken.load(Ordering::Relaxed) || is_taken.swap(true, Ordering::Relaxed) {
            return None;
        }
        let (took, since) = (Default::default(), Instant::now());
        Some(Followed(Box::new(Stages { took, ended: 0, since, is_taken: Arc::clone(is_taken) })))
    }

    /// The write has gone through this stage. If it left one out, it does not count.
    fn ends(&mut self, stage: WriteStage) {
        let (now, stages) = (Instant::now(), &mut *self.0);
        if stages.ended == stage as usize {
            stages.took[stages.ended] = now - stages.since;
            (stages.ended, stages.since) = (stages.ended + 1, now);
        }
    }

    /// Its client has the answer.
    pub(super) fn answered(mut self, metrics: &Metrics) {
        self.ends(WriteStage::Respond);
        if self.0.ended == WriteStage::ALL.len() {
            for (seconds, took) in metrics.write_stages.iter().zip(self.0.took) {
                seconds.observe(took.as_secs_f64());
            }
        }
    }
}

impl WriteTicket {
    /// A ticket, and where the answer to it arrives.
    pub(super) fn new(
        followed: Option<Followed>,
    ) -> (WriteTicket, oneshot::Receiver<(WriteAnswer, Option<Followed>)>) {
        let (answer, answered) = oneshot::channel();
        (WriteTicket { answer, followed }, answered)
    }

    /// The write has gone through this stage.
    pub(super) fn ends(&mut self, stage: WriteStage) {
        if let Some(followed) = &mut self.followed {
            followed.ends(stage);
        }
    }

    /// Answers. That the client has hung up is normal.
    pub fn send(mut self, answer: WriteAnswer) {
        self.ends(WriteStage::Apply);
        let _ = self.answer.send((answer, self.followed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_engine::request::WriteError;

    const ANSWER: WriteAnswer = Err(WriteError::Unknown { why: "" });

    #[test]
    fn the_stages_of_one_write_at_a_time_add_up() {
        let (metrics, is_taken) = (Metrics::new().unwrap(), Arc::default());
        let counts = || metrics.write_stages.iter().map(|stage| stage.get_sample_count()).collect::<Vec<_>>();
        let began = Instant::now();
        let (mut ticket, mut answered) = WriteTicket::new(Followed::begin(&is_taken));
        assert!(Followed::begin(&is_taken).is_none(), "one at a time");
        ticket.ends(WriteStage::Queue);
        std::thread::sleep(Duration::from_millis(2));
        ticket.ends(WriteStage::Commit);
        ticket.send(ANSWER);
        answered.try_recv().unwrap().1.unwrap().answered(&metrics);
        let sum: f64 = metrics.write_stages.iter().map(|stage| stage.get_sample_sum()).sum();
        assert!((0.002..=began.elapsed().as_secs_f64()).contains(&sum), "{sum}");
        assert_eq!(counts(), [1; 4]);

        // Forwarded, and answered by the leader.
        let (mut ticket, mut answered) = WriteTicket::new(Followed::begin(&is_taken));
        ticket.ends(WriteStage::Queue);
        ticket.send(ANSWER);
        answered.try_recv().unwrap().1.unwrap().answered(&metrics);
        assert_eq!(counts(), [1; 4]);
        assert!(Followed::begin(&is_taken).is_some(), "the next one is followed");
    }
}
