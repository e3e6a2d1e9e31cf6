//! The threads that serve client connections on a machine with more than two CPUs.
//!
//! Each is an [`EventLoop`] without an engine. A connection and its HTTP/2 streams stay on one thread, so
//! they never wake another one, and all replies of an engine's turn share one wake-up. A work-stealing
//! runtime would pay for both on every request.

use super::{ClientTask, ClientTasks, EventLoop, Fatal};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The interval at which a client thread returns its free memory to the kernel.
const RELEASE_INTERVAL: Duration = Duration::from_secs(15);

/// The client threads, which exit when this is dropped.
pub struct ClientThreads(Vec<EventLoop>);

impl ClientThreads {
    /// Starts `count` threads.
    pub fn start(count: usize, fatal: &Fatal) -> std::io::Result<ClientThreads> {
        let mut threads = Vec::new();
        for _ in 0..count {
            let thread = EventLoop::start("balsa-client", fatal.clone())?;
            thread.handle().spawn(release_memory());
            threads.push(thread);
        }
        Ok(ClientThreads(threads))
    }

    /// Returns a function that spawns a task on the calling client thread, or else on each one in turn.
    /// Without client threads, it uses the engine's.
    pub fn spawner(&self, engine: &EventLoop) -> impl Fn(ClientTask) + Send + Sync + use<> {
        let mut threads: Vec<ClientTasks> = self.0.iter().map(EventLoop::client_tasks).collect();
        if threads.is_empty() {
            threads.push(engine.client_tasks());
        }

        let turn = AtomicUsize::new(0);
        move |task| {
            let next = || &threads[turn.fetch_add(1, Ordering::Relaxed) % threads.len()];
            let current = threads.iter().find(|thread| thread.is_current());
            current.unwrap_or_else(next).spawn(task);
        }
    }
}

/// Keeps releasing the memory that large responses leave in this thread's heap. No other thread can do that.
async fn release_memory() {
    loop {
        tokio::time::sleep(RELEASE_INTERVAL).await;
        mimalloc::collect(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;
    use std::sync::{Arc, mpsc};
    use std::thread;

    #[test]
    fn connections_use_all_threads_and_keep_their_streams() {
        let engine = EventLoop::start("engine", Fatal::default()).unwrap();
        let threads = ClientThreads::start(3, &Fatal::default()).unwrap();
        let spawn = Arc::new(threads.spawner(&engine));

        let mut used = HashSet::new();
        for _ in 0..3 {
            let (sender, receiver) = mpsc::channel();
            let spawn_stream = Arc::clone(&spawn);
            spawn(Box::pin(async move {
                sender.send(thread::current().id()).unwrap();
                spawn_stream(Box::pin(async move { sender.send(thread::current().id()).unwrap() }));
            }));

            let connection = receiver.recv().unwrap();
            assert_eq!(receiver.recv().unwrap(), connection);
            used.insert(connection);
        }
        assert_eq!(used.len(), 3);
    }
}
