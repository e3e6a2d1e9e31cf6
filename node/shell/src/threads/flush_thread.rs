//! The flush thread, which runs the [`FlushStage`] to write the store's frozen overlays (memtables) to disk,
//! one at a time.

use super::apply_thread::{Flushed, Work};
use super::queue::Queue;
use crate::metrics::Metrics;
use balsa_engine::stages::apply_jobs::ApplyJob;
use balsa_engine::stages::flush_stage::{FLUSH_RETRY_MS, FlushStage};
use balsa_store::FlushJob;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

/// Runs flush jobs until the job queue closes. While the disk is full, retries the current flush
/// periodically.
pub(super) fn run(
    jobs: &Receiver<(FlushJob, Flushed)>,
    done: &Queue<Work>,
    mut stage: FlushStage,
    metrics: &Metrics,
) -> Result<(), String> {
    'jobs: while let Ok((job, mut flushed)) = jobs.recv() {
        stage.begin(job);

        let index = loop {
            let durable = stage.run();
            metrics.flush_waits.set(i64::from(matches!(durable, Ok(None))));
            match durable {
                Ok(Some(index)) => break index,
                // The disk is full.
                Ok(None) => {}
                // Drop the flush of a damaged store, because a repair replaces its state.
                Err(error) if error.is_damage() => continue 'jobs,
                Err(error) => return Err(format!("a flush of the store failed: {error}")),
            }

            // Wait before retrying. A job that arrives meanwhile replaces this one, because it means that a
            // snapshot has superseded the state.
            match jobs.recv_timeout(Duration::from_millis(FLUSH_RETRY_MS)) {
                Ok((job, next)) => {
                    stage.begin(job);
                    flushed = next;
                }
                Err(RecvTimeoutError::Timeout) => {}
                // The flush thread can exit safely, because entries that were not flushed are still in the
                // log.
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        };

        done.send(Work::Job(ApplyJob::Flushed(index)));
        flushed();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_engine::stages::flush_stage::StoreFullFlag;
    use balsa_store::command::{self, Command, Operation, Put};
    use balsa_store::{MemoryRows, Store, StoreConfig};
    use std::sync::Arc;
    use std::sync::mpsc::channel;

    /// Creates a store with one key that has not been flushed.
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
    fn a_flush_on_a_full_disk_is_reported_and_retried() {
        let (engine, room, metrics) =
            (MemoryRows::new(), StoreFullFlag::default(), Arc::new(Metrics::new().unwrap()));
        let mut store = store(&engine);
        engine.set_full(true);
        let (flushes, jobs) = channel();
        let (done, told) = Queue::new();
        flushes.send(flush(&mut store)).unwrap();
        let thread = std::thread::spawn({
            let (room, metrics) = (room.clone(), metrics.clone());
            move || run(&jobs, &done, FlushStage::new(room), &metrics)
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
    fn a_new_flush_replaces_one_that_waits_for_space() {
        let (engine, room, metrics) =
            (MemoryRows::new(), StoreFullFlag::default(), Arc::new(Metrics::new().unwrap()));
        let (mut abandoned, mut next) = (store(&engine), store(&MemoryRows::new()));
        engine.set_full(true);
        let (flushes, jobs) = channel();
        let (done, told) = Queue::new();
        flushes.send(flush(&mut abandoned)).unwrap();
        flushes.send(flush(&mut next)).unwrap();
        let thread = std::thread::spawn(move || run(&jobs, &done, FlushStage::new(room), &metrics));
        let flushed = told.recv_timeout(Duration::from_secs(10));
        let Ok(Work::Job(ApplyJob::Flushed(index))) = flushed else { panic!("it was lost") };
        next.handle_flushed(index).unwrap();
        drop(flushes);
        thread.join().unwrap().unwrap();
    }

    #[test]
    fn a_flush_that_waits_for_space_does_not_block_shutdown() {
        let engine = MemoryRows::new();
        let mut store = store(&engine);
        engine.set_full(true);
        let (flushes, jobs) = channel();
        let (done, _told) = Queue::new();
        flushes.send(flush(&mut store)).unwrap();
        drop(flushes);
        run(&jobs, &done, FlushStage::new(StoreFullFlag::default()), &Metrics::new().unwrap()).unwrap();
    }

    #[test]
    fn any_other_failure_of_a_flush_is_final() {
        let engine = MemoryRows::new();
        let mut store = store(&engine);
        engine.fail_after(0);
        let (flushes, jobs) = channel();
        let (done, _told) = Queue::new();
        flushes.send(flush(&mut store)).unwrap();
        let ended = run(&jobs, &done, FlushStage::new(StoreFullFlag::default()), &Metrics::new().unwrap());
        assert!(ended.unwrap_err().contains("a flush of the store failed"));
    }
}
