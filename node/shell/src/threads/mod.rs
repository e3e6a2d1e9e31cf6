//! The I/O shell around the sans-IO engine: the threads that feed it events and perform its effects.
//!
//! | thread | owns | job |
//! | --- | --- | --- |
//! | `balsa-engine` | the [`EventLoop`], the [`Engine`] and the peer connections | handles events in batches and performs the effects |
//! | `balsa-client` | some of the client connections | serves their requests; see [`ClientThreads`] |
//! | `balsa-log` | the log's writer | persists all pending writes with one fdatasync (group commit) |
//! | `balsa-apply` | the store's writer | applies entries that may read the disk, and sends their replies |
//! | `balsa-flush` | nothing | writes frozen overlays to disk at low priority; waits while the disk is full |
//! | `balsa-mark` | the mark's file | records how far the log was synced and committed |
//!
//! The queue of client requests is bounded, and requests wait while it is full. The queue of peer messages is
//! bounded, and applies backpressure to the connections. The queues between the threads are unbounded
//! channels, so the threads cannot deadlock on them; the engine limits their contents by limiting uncommitted
//! and unapplied bytes.
//!
//! The log and apply threads use the same kind of queue (`queue.rs`), which lets the engine thread bypass an
//! idle worker. Each has a *lane* that decides which jobs may take this fast path, and when to wake the
//! worker.
//!
//! A disk failure or a broken invariant on any thread stops the node, which never guesses what is on the
//! disk. Only a damaged store file does not, because the engine can repair it.
//!
//! [`Engine`]: balsa_engine::Engine

mod apply_thread;
mod arrival;
mod backups;
mod client_threads;
mod engine_thread;
mod event_loop;
mod flush_thread;
mod gauges;
mod handle;
mod log_thread;
mod mark_thread;
mod peer_send;
mod queue;
mod signal;
mod snapshot_streams;
mod ticker;
mod time_slice;
mod write_stages;

pub use apply_thread::{BeginFlush, Flushed};
pub use arrival::{Arrival, BufferPermit, Live};
pub use client_threads::ClientThreads;
pub use engine_thread::{Departure, Running, Wiring, start};
pub use event_loop::{BLOCKING_THREADS_MAX, ClientTask, ClientTasks, EventLoop};
pub use gauges::set_transport;
pub use handle::Handle;
pub use signal::{Listener, Signal};
pub use snapshot_streams::StreamSettings;
pub use write_stages::{WriteProgress, WriteResult, WriteTicket};

use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A channel for errors that must stop the node. Only the first error is kept.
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
    /// Logs a fatal error and tells the node to stop.
    pub fn report(&self, reason: String) {
        tracing::error!(reason, "the node stops");
        self.reason.send_if_modified(|current| {
            let is_first = current.is_none();
            current.get_or_insert(reason);
            is_first
        });
    }

    /// Waits until a fatal error is reported, and returns its message.
    pub async fn reported(&self) -> String {
        let mut receiver = self.reason.subscribe();
        match receiver.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            // The channel cannot close, because `self` holds the sender.
            Err(_) => std::future::pending().await,
        }
    }

    /// Returns whether a fatal error has been reported.
    pub fn is_reported(&self) -> bool {
        self.reason.borrow().is_some()
    }
}

/// Spawns a named thread, and reports the error that `run` returns, if any, as fatal.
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

/// Converts a duration to milliseconds, saturating.
fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
