//! The node's event loop: a single-threaded tokio runtime that runs the engine, the peer connections and, on
//! small machines, the client connections.
//!
//! Sharing a thread avoids cross-thread wake-ups, which are the main cost of a single write apart from the
//! disk. Nothing that runs on this thread may block.
//!
//! Scheduling gives Raft priority over clients. The engine is the runtime's root future, which tokio polls
//! before any task whenever it is woken. Client connections are tasks of a [`LocalSet`] inside that root
//! future. A few dozen of them run, for at most one [`TimeSlice`], then the runtime's own tasks (peer
//! connections and listeners), and then the engine again. So no number of client connections can starve a
//! heartbeat or the accept loop.
//!
//! [`FairTurn`] keeps the scheduling fair among clients, whichever thread wakes them.

use super::Fatal;
use super::time_slice::TimeSlice;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, ThreadId};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local, unconstrained};

type Driver = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;
/// The future that serves a client connection.
pub type ClientTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Maximum number of blocking threads per runtime, for work such as disk reads. Each takes about 1 MB. Heavy
/// users of the pool have lower limits of their own, so that a thread is always left for tasks such as
/// measuring disk space.
pub const BLOCKING_THREADS_MAX: usize = 32;

/// Spawns client tasks on the event loop, at a lower priority than the engine, peer connections and
/// listeners.
#[derive(Clone)]
pub struct ClientTasks {
    tasks: mpsc::UnboundedSender<ClientTask>,
    thread: ThreadId,
}

impl ClientTasks {
    /// Spawns a client task on the event loop.
    pub fn spawn(&self, client_task: ClientTask) {
        let _ = self.tasks.send(client_task); // sending a task to the event loop fails only during shutdown
    }

    /// Returns whether the caller runs on this event loop.
    pub(super) fn is_current(&self) -> bool {
        thread::current().id() == self.thread
    }
}

/// The event loop's thread and runtime. It also serves the listeners before the engine starts and after it
/// exits. Dropping it cancels all its tasks.
pub struct EventLoop {
    handle: Handle,
    client_tasks: ClientTasks,
    driver: Option<oneshot::Sender<Driver>>,
    driver_ended: Option<oneshot::Receiver<()>>,
    /// The event loop's thread exits when this sender is dropped.
    _alive: oneshot::Sender<()>,
}

impl EventLoop {
    /// Starts the event loop's thread, without an engine yet.
    pub fn start(name: &'static str, fatal: Fatal) -> std::io::Result<EventLoop> {
        let runtime =
            Builder::new_current_thread().enable_all().max_blocking_threads(BLOCKING_THREADS_MAX).build()?;
        let handle = runtime.handle().clone();

        let (client_tasks, arriving_tasks) = mpsc::unbounded_channel::<ClientTask>();
        let (driver, arriving_driver) = oneshot::channel::<Driver>();
        let (ended, driver_ended) = oneshot::channel();
        let (alive, dropped) = oneshot::channel::<()>();
        let thread = super::spawn(name, fatal.clone(), move || {
            run_thread(runtime, arriving_tasks, run_driver(arriving_driver, ended, dropped, fatal));
            Ok(())
        })?;

        Ok(EventLoop {
            handle,
            client_tasks: ClientTasks { tasks: client_tasks, thread: thread.thread().id() },
            driver: Some(driver),
            driver_ended: Some(driver_ended),
            _alive: alive,
        })
    }

    /// Returns the runtime's handle. Tasks spawned on it take priority over client tasks.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Returns a spawner for client tasks, which run at the lowest priority.
    pub fn client_tasks(&self) -> ClientTasks {
        self.client_tasks.clone()
    }

    /// Starts the engine's future on the event loop, and returns a receiver that resolves when that future
    /// exits. Returns `None` if an engine was already started or the thread has exited.
    pub(super) fn drive(&mut self, driver: Driver) -> Option<oneshot::Receiver<()>> {
        self.driver.take()?.send(driver).ok()?;
        self.driver_ended.take()
    }
}

/// Runs the event loop on the calling thread until `driving` resolves, and then cancels all tasks.
fn run_thread(
    runtime: Runtime,
    mut arriving_tasks: mpsc::UnboundedReceiver<ClientTask>,
    driving: impl Future<Output = ()>,
) {
    let clients = LocalSet::new();
    let (woken, mut woken_elsewhere) = mpsc::unbounded_channel::<Waker>();
    let slice = Rc::new(TimeSlice::default());

    // The `LocalSet` polls the root future before each group of client tasks.
    let renewing = poll_fn(|_| {
        slice.renew();
        Poll::Pending
    });

    // These two futures stay pending when their channels close, so that only `driving` ends the loop.
    let admitting = async {
        while let Some(client_task) = arriving_tasks.recv().await {
            spawn_local(Rc::clone(&slice).run(FairTurn::new(client_task, woken.clone())));
        }
        std::future::pending().await
    };
    let waking = async move {
        while let Some(waker) = woken_elsewhere.recv().await {
            waker.wake();
        }
        std::future::pending().await
    };

    clients.block_on(&runtime, async {
        tokio::select! {
            biased;
            () = driving => {}
            () = renewing => {}
            // Forwarding wake-ups needs no tokio budget, because the number of client tasks bounds the work.
            () = unconstrained(waking) => {}
            // Spawning client tasks needs no tokio budget, because the connection limit bounds the work.
            () = unconstrained(admitting) => {}
        }
    });

    drop(clients);
    runtime.shutdown_background();
}

/// Runs the engine's future once it arrives, and drops `ended` when it exits. Resolves only once the
/// [`EventLoop`] has been `dropped`, so that the listeners are served before and after the engine runs.
async fn run_driver(
    arriving: oneshot::Receiver<Driver>,
    ended: oneshot::Sender<()>,
    mut dropped: oneshot::Receiver<()>,
    fatal: Fatal,
) {
    let driver = tokio::select! {
        Ok(driver) = arriving => driver,
        _ = &mut dropped => return,
    };
    if let Err(reason) = driver.await {
        fatal.report(reason);
    }

    drop(ended);
    let _ = dropped.await;
}

/// Wraps a client task so that a wake-up from another thread puts it in the same run queue as a local
/// wake-up.
///
/// A [`LocalSet`] has a separate queue for remote wake-ups, and takes only one task from it for about every
/// thirty local ones. Without this wrapper, a conditional write (which the apply thread completes) could wait
/// for seconds while plain writes keep the loop busy.
struct FairTurn {
    client_task: ClientTask,
    /// The task's real waker, and the [`SameThreadWaker`] that is passed to the inner future instead.
    wakers: Option<(Waker, Waker)>,
    woken_elsewhere: mpsc::UnboundedSender<Waker>,
}

impl FairTurn {
    fn new(client_task: ClientTask, woken_elsewhere: mpsc::UnboundedSender<Waker>) -> FairTurn {
        FairTurn { client_task, wakers: None, woken_elsewhere }
    }
}

impl Future for FairTurn {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;

        // Creating the wrapper allocates, so reuse it for as long as the task's waker stays the same.
        let wakers = match this.wakers.take() {
            Some((real, wrapper)) if real.will_wake(context.waker()) => (real, wrapper),
            _ => {
                let wrapper = SameThreadWaker {
                    client_task: context.waker().clone(),
                    home: thread::current().id(),
                    woken_elsewhere: this.woken_elsewhere.clone(),
                };
                (context.waker().clone(), Waker::from(Arc::new(wrapper)))
            }
        };

        let (_, wrapper) = this.wakers.insert(wakers);
        this.client_task.as_mut().poll(&mut Context::from_waker(wrapper))
    }
}

/// A waker that forwards wake-ups from other threads to the event loop, which then wakes the task locally.
struct SameThreadWaker {
    client_task: Waker,
    home: ThreadId,
    woken_elsewhere: mpsc::UnboundedSender<Waker>,
}

impl Wake for SameThreadWaker {
    fn wake(self: Arc<SameThreadWaker>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<SameThreadWaker>) {
        if thread::current().id() == self.home {
            self.client_task.wake_by_ref();
        } else {
            // Sending a wake-up to the event loop fails only if the loop and its tasks are gone.
            let _ = self.woken_elsewhere.send(self.client_task.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[test]
    fn slow_client_tasks_run_in_order_and_let_the_engine_run_between_them() {
        const TASKS: usize = 130; // more than twice as many as a `LocalSet` runs at once
        let mut event_loop = EventLoop::start("test", Fatal::default()).unwrap();
        let (finished, mut seen_by_engine) = mpsc::unbounded_channel();
        let (report, reports) = std::sync::mpsc::channel();
        let clients = event_loop.client_tasks();
        event_loop.drive(Box::pin(async move {
            for (number, finished) in std::iter::repeat_n(finished, TASKS).enumerate() {
                clients.spawn(Box::pin(async move {
                    thread::sleep(crate::threads::time_slice::SLICE);
                    finished.send(number).unwrap();
                }));
            }
            let mut since_last_turn = Vec::new();
            while seen_by_engine.recv_many(&mut since_last_turn, TASKS).await > 0 {
                report.send(std::mem::take(&mut since_last_turn)).unwrap();
            }
            Ok(())
        }));
        assert_eq!(Vec::from_iter(reports), Vec::from_iter((0..TASKS).map(|number| vec![number])));
    }

    #[test]
    fn client_tasks_that_another_thread_wakes_take_turns_with_those_that_are_always_ready() {
        const TASKS: u64 = 200;
        let event_loop = EventLoop::start("test", Fatal::default()).unwrap();
        let turns = Arc::new(AtomicU64::new(0));
        for _ in 0..TASKS {
            let turns = turns.clone();
            event_loop.client_tasks().spawn(Box::pin(async move {
                loop {
                    turns.fetch_add(1, Ordering::Relaxed);
                    tokio::task::yield_now().await;
                }
            }));
        }
        let (done, all_done) = std::sync::mpsc::channel();
        let waiting: Vec<_> = (0..TASKS)
            .map(|_| {
                let (response, responded) = oneshot::channel::<()>();
                let (turns, done) = (turns.clone(), done.clone());
                event_loop.client_tasks().spawn(Box::pin(async move {
                    let _ = done.send(0);
                    responded.await.unwrap();
                    let _ = done.send(turns.load(Ordering::Relaxed));
                }));
                response
            })
            .collect();
        assert!(all_done.iter().take(TASKS as usize).all(|waits| waits == 0));
        for response in waiting {
            response.send(()).unwrap();
        }
        let responded_at = turns.load(Ordering::Relaxed);
        let last = all_done.iter().take(TASKS as usize).max().unwrap();
        let waited = last.saturating_sub(responded_at);
        assert!(waited <= 5 * TASKS, "the last waited for {waited} turns of others");
    }
}
