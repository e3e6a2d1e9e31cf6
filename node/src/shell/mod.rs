//! The shell around the engine: threads that bring it events and carry out its effects, each with one job.
//!
//! | thread | owns | does |
//! | --- | --- | --- |
//! | `balsa-engine` | the [`EventLoop`]: [`Engine`], peers' streams | takes events in batches, carries effects out |
//! | `balsa-log` | the log | *persist*: one fdatasync for all writes at hand |
//! | `balsa-apply` | its turn as the store's single writer | *apply*, *respond*, where that may read the disk |
//! | `balsa-flush` | nothing | writes frozen overlays into the embedded engine, at lower priority; waits while the disk is full |
//!
//! Queues: clients' requests are bounded, and refused when the queue is full; peers' messages are bounded, and a full queue
//! pushes back on their connections. What the threads tell one another is bounded by what the engine lets out at once
//! (uncommitted bytes, bytes handed out to apply), so those queues need no bound of their own and can never block each
//! other.
//!
//! The log and the store's writer have the same kind of queue, with a short way past it (`queue.rs`). Their lanes add what differs:
//! which jobs are small enough for the short way, and when the thread is woken.
//!
//! No thread survives a failure of the disk or a broken invariant: the node stops, and never guesses what was on the disk.
//!
//! [`Engine`]: balsa_engine::Engine

mod apply_thread;
mod arrival;
mod backups;
mod engine_thread;
mod event_loop;
mod flush_thread;
mod gauges;
mod handle;
mod log_thread;
mod queue;
mod signal;
mod snapshot_streams;
mod write_stages;

pub use apply_thread::{BeginFlush, Flushed};
pub use arrival::{Arrival, Live, Room};
pub use engine_thread::{Running, Wiring, start};
pub use event_loop::{BLOCKING_THREADS_MAX, ClientTask, ClientTasks, EventLoop};
pub use gauges::set_transport;
pub use handle::Handle;
pub use signal::{Listener, Signal};
pub use snapshot_streams::StreamSettings;
pub use write_stages::{WriteProgress, WriteResult, WriteTicket};

use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Tells the process that the node cannot go on. The first reason wins.
#[derive(Clone)]
pub struct Fatal {
    reason: Arc<watch::Sender<Option<String>>>,
}

impl Default for Fatal {
    fn default() -> Fatal {
        Fatal { reason: Arc::new(watch::Sender::new(None)) }
    }
}

impl Fatal {
    /// The node cannot go on.
    pub fn report(&self, reason: String) {
        tracing::error!(reason, "the node stops");
        self.reason.send_if_modified(|current| {
            let first = current.is_none();
            current.get_or_insert(reason);
            first
        });
    }

    /// Waits for a reason to stop, forever if none comes.
    pub async fn reported(&self) -> String {
        let mut receiver = self.reason.subscribe();
        match receiver.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => std::future::pending().await,
        }
    }

    /// Whether there is a reason to stop.
    pub fn is_reported(&self) -> bool {
        self.reason.borrow().is_some()
    }
}

/// Starts a named thread. If it ends with an error or a panic, that is reported as fatal.
fn spawn(
    name: &'static str,
    fatal: Fatal,
    run: impl FnOnce() -> Result<(), String> + Send + 'static,
) -> std::io::Result<std::thread::JoinHandle<()>> {
    std::thread::Builder::new().name(name.into()).spawn(move || {
        if let Err(reason) = run() {
            fatal.report(reason);
        }
    })
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
