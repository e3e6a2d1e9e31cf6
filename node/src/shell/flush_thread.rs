//! Writes the store's overlay to disk, beside its writer: one flush after the other.
//!
//! A full disk is not a failure. The overlay stays in memory, which is bounded: meanwhile the log takes no more entries
//! ([`StoreRoom`]), as if it had no room itself, so that a leader hands over. The flush is tried again.

use super::apply_thread::{ApplySender, Flushed, Work};
use crate::metrics::Metrics;
use balsa_engine::apply_jobs::ApplyJob;
use balsa_store::FlushJob;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

/// How often a flush that did not fit on a full disk is tried again.
const FULL_RETRY: Duration = Duration::from_millis(100);

/// Whether the store's overlay is waiting for room on the disk. Clones share the answer.
#[derive(Clone, Default)]
pub(super) struct StoreRoom {
    is_full: Arc<AtomicBool>,
}

impl StoreRoom {
    /// Whether it is waiting.
    pub(super) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self, is_full: bool, metrics: &Metrics) {
        if self.is_full.swap(is_full, Ordering::Relaxed) != is_full {
            metrics.flush_waits.set(i64::from(is_full));
            if !is_full {
                tracing::info!("there is room on the disk for the store again");
            }
        }
    }
}

/// Runs flushes until the apply thread is gone.
pub(super) fn run(
    jobs: &Receiver<(FlushJob, Flushed)>,
    done: &ApplySender,
    room: &StoreRoom,
    metrics: &Metrics,
) -> Result<(), String> {
    while let Ok((mut job, mut flushed)) = jobs.recv() {
        let index = loop {
            match job.run() {
                Ok(index) => break index,
                Err(error) if error.is_no_room() => {
                    if !room.is_full() {
                        tracing::error!(
                            %error,
                            "the disk has no room for what the store holds in memory: this node acknowledges nothing more until \
                             there is room"
                        );
                    }
                    room.set(true, metrics);
                }
                Err(error) => return Err(format!("a flush of the store failed: {error}")),
            }
            match jobs.recv_timeout(FULL_RETRY) {
                // There is only one flush at a time, so a new one means that a snapshot has replaced the state that the
                // waiting one is of.
                Ok(next) => (job, flushed) = next,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()), // what was not flushed is in the log
            }
        };
        room.set(false, metrics);
        done.send(Work::Job(ApplyJob::Flushed(index)));
        flushed();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_store::command::{self, Command, Operation, Put};
    use balsa_store::{MemoryRows, Store, StoreConfig};
    use std::sync::mpsc::channel;

    /// A store that holds one key, and does not flush by itself.
    fn store(engine: &MemoryRows) -> Store {
        let mut store = Store::open(Arc::new(engine.clone()), StoreConfig::default()).unwrap();
        let put = Put { key: "key".into(), value: "value".into(), ..Put::default() };
        let entry = command::encode(&Command::of(Operation::Put(put)));
        store.apply(1, &entry).unwrap();
        store
    }

    fn flush(store: &mut Store) -> (FlushJob, Flushed) {
        (store.force_rotate().unwrap(), Box::new(|| ()))
    }

    #[test]
    fn a_flush_without_room_is_told_of_waits_and_goes_on_when_there_is_room() {
        let (engine, room, metrics) =
            (MemoryRows::new(), StoreRoom::default(), Arc::new(Metrics::new().unwrap()));
        let mut store = store(&engine);
        engine.set_full(true);
        let (flushes, jobs) = channel();
        let (done, told) = ApplySender::new();
        flushes.send(flush(&mut store)).unwrap();
        let thread = std::thread::spawn({
            let (room, metrics) = (room.clone(), metrics.clone());
            move || run(&jobs, &done, &room, &metrics)
        });
        let began = std::time::Instant::now();
        while metrics.flush_waits.get() == 0 {
            assert!(began.elapsed() < Duration::from_secs(10), "nobody says that the flush waits");
            std::thread::yield_now();
        }
        assert!(room.is_full() && !thread.is_finished());
        assert_eq!(store.durable_index(), 0);

        engine.set_full(false);
        let Ok(Work::Job(ApplyJob::Flushed(index))) = told.recv_timeout(Duration::from_secs(10)) else {
            panic!("no end of the flush is told")
        };
        store.handle_flushed(index).unwrap();
        assert_eq!(store.durable_index(), 1);
        assert!(!room.is_full());
        assert_eq!(metrics.flush_waits.get(), 0);
        drop(flushes);
        thread.join().unwrap().unwrap();
    }

    #[test]
    fn a_flush_that_comes_while_one_waits_takes_its_place() {
        let (engine, room, metrics) =
            (MemoryRows::new(), StoreRoom::default(), Arc::new(Metrics::new().unwrap()));
        let (mut abandoned, mut next) = (store(&engine), store(&MemoryRows::new()));
        engine.set_full(true);
        let (flushes, jobs) = channel();
        let (done, told) = ApplySender::new();
        flushes.send(flush(&mut abandoned)).unwrap();
        flushes.send(flush(&mut next)).unwrap();
        let thread = std::thread::spawn(move || run(&jobs, &done, &room, &metrics));
        let flushed = told.recv_timeout(Duration::from_secs(10));
        let Ok(Work::Job(ApplyJob::Flushed(index))) = flushed else { panic!("it was lost") };
        next.handle_flushed(index).unwrap();
        drop(flushes);
        thread.join().unwrap().unwrap();
    }

    #[test]
    fn a_flush_that_waits_for_room_keeps_nobody_from_stopping() {
        let engine = MemoryRows::new();
        let mut store = store(&engine);
        engine.set_full(true);
        let (flushes, jobs) = channel();
        let (done, _told) = ApplySender::new();
        flushes.send(flush(&mut store)).unwrap();
        drop(flushes);
        run(&jobs, &done, &StoreRoom::default(), &Metrics::new().unwrap()).unwrap();
    }

    #[test]
    fn any_other_failure_of_a_flush_is_final() {
        let engine = MemoryRows::new();
        let mut store = store(&engine);
        engine.fail_after(0);
        let (flushes, jobs) = channel();
        let (done, _told) = ApplySender::new();
        flushes.send(flush(&mut store)).unwrap();
        let ended = run(&jobs, &done, &StoreRoom::default(), &Metrics::new().unwrap());
        assert!(ended.unwrap_err().contains("a flush of the store failed"));
    }
}
