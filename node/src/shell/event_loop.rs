//! The node's event loop: one thread with one runtime, where the engine takes turns with the streams of its peers and, on
//! small machines, with clients' connections.
//!
//! What crosses no thread needs no wake-up, and wake-ups are most of what a lone write costs apart from the disk. The engine
//! is the runtime's root future, which tokio polls before any task whenever it was woken. Clients' connections are tasks of
//! a [`LocalSet`] in that same future: a few dozen of them get their turn, then the peers' streams and the listeners, which are
//! tasks of the runtime, and then the engine again. So no number of connections delays a heartbeat, outgoing or incoming
//! (hazard 45), or a connection that is to be accepted. Nothing that runs here may block.
//!
//! Clients take turns among themselves, whether they were woken by this thread or by one that read a disk for them
//! ([`FairTurn`]).

use super::Fatal;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, ThreadId};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local, unconstrained};

type Driver = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;
/// A task of a client.
pub type ClientTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// How many threads a runtime may have for what blocks, such as reads of the disk. Each takes about a megabyte. Those who may
/// need many have limits of their own, so that a thread is left for the others, such as those who measure the disk.
pub const BLOCKING_THREADS_MAX: usize = 32;

/// Runs tasks on the thread that give precedence to engine, peers and listeners.
#[derive(Clone)]
pub struct ClientTasks(mpsc::UnboundedSender<ClientTask>);

impl ClientTasks {
    /// Runs a task on the thread.
    pub fn spawn(&self, client_task: ClientTask) {
        let _ = self.0.send(client_task); // the thread is gone only when everything stops
    }
}

/// The thread and its runtime. It serves listeners even before the engine runs and after it has ended. Dropping this ends all
/// tasks.
pub struct EventLoop {
    handle: Handle,
    client_tasks: ClientTasks,
    driver: Option<oneshot::Sender<Driver>>,
    driver_ended: Option<oneshot::Receiver<()>>,
    /// Dropped to end the thread.
    _alive: oneshot::Sender<()>,
}

impl EventLoop {
    /// Starts the thread, without an engine yet.
    pub fn start(fatal: Fatal) -> std::io::Result<EventLoop> {
        let runtime =
            Builder::new_current_thread().enable_all().max_blocking_threads(BLOCKING_THREADS_MAX).build()?;
        let handle = runtime.handle().clone();
        let (client_tasks, mut arriving_tasks) = mpsc::unbounded_channel::<ClientTask>();
        let (driver, arriving) = oneshot::channel::<Driver>();
        let (ended, driver_ended) = oneshot::channel();
        let (alive, dropped) = oneshot::channel::<()>();
        super::spawn("balsa-engine", fatal.clone(), move || {
            let clients = LocalSet::new();
            let (woken, mut woken_elsewhere) = mpsc::unbounded_channel::<Waker>();
            let admitting = async move {
                while let Some(client_task) = arriving_tasks.recv().await {
                    spawn_local(FairTurn::new(client_task, woken.clone()));
                }
                std::future::pending().await
            };
            let waking = async move {
                while let Some(client_task) = woken_elsewhere.recv().await {
                    client_task.wake();
                }
                std::future::pending().await
            };
            let driving = async {
                tokio::pin!(dropped);
                let driver = tokio::select! {
                    Ok(driver) = arriving => driver,
                    _ = &mut dropped => return,
                };
                if let Err(reason) = driver.await {
                    fatal.report(reason);
                }
                drop(ended);
                let _ = dropped.await; // an error means that it was dropped
            };
            clients.block_on(&runtime, async {
                tokio::select! {
                    biased;
                    () = driving => {}
                    () = unconstrained(waking) => {} // at most all client tasks
                    () = unconstrained(admitting) => {} // as many as the listeners let in
                }
            });
            drop(clients);
            runtime.shutdown_background();
            Ok(())
        })?;
        Ok(EventLoop {
            handle,
            client_tasks: ClientTasks(client_tasks),
            driver: Some(driver),
            driver_ended: Some(driver_ended),
            _alive: alive,
        })
    }

    /// Spawns tasks on this thread that wait for no client.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Spawns tasks on this thread that come after everything else.
    pub fn client_tasks(&self) -> ClientTasks {
        self.client_tasks.clone()
    }

    /// Gives the loop its engine; works once. The result resolves when the engine has ended, by an error or an answer.
    pub(super) fn drive(&mut self, driver: Driver) -> Option<oneshot::Receiver<()>> {
        self.driver.take()?.send(driver).ok()?;
        self.driver_ended.take()
    }
}

/// A client task that always joins the end of the queue for its next turn, even if another thread wakes it. A [`LocalSet`] has a
/// second queue for those, and takes only one from there for every thirty of its own: a write with a condition, which the
/// apply thread answers, would wait for seconds while plain ones keep the loop busy.
struct FairTurn {
    client_task: ClientTask,
    /// This task's waker, and the one that the client task gets in its place.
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
        let wakers = match this.wakers.take() {
            Some(wakers) if wakers.0.will_wake(context.waker()) => wakers,
            _ => {
                let (client_task, woken_elsewhere) = (context.waker().clone(), this.woken_elsewhere.clone());
                let waker = SameThreadWaker {
                    client_task: client_task.clone(),
                    home: thread::current().id(),
                    woken_elsewhere,
                };
                (client_task, Waker::from(Arc::new(waker)))
            }
        };
        let wakers = this.wakers.insert(wakers);
        this.client_task.as_mut().poll(&mut Context::from_waker(&wakers.1))
    }
}

/// Wakes a client task on its own thread.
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
            let _ = self.woken_elsewhere.send(self.client_task.clone()); // the loop has ended, and its client tasks with it
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[test]
    fn client_tasks_that_another_thread_wakes_take_turns_with_those_that_are_always_ready() {
        const TASKS: u64 = 200;
        let event_loop = EventLoop::start(Fatal::default()).unwrap();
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
                let (answer, answered) = oneshot::channel::<()>();
                let (turns, done) = (turns.clone(), done.clone());
                event_loop.client_tasks().spawn(Box::pin(async move {
                    let _ = done.send(0);
                    answered.await.unwrap();
                    let _ = done.send(turns.load(Ordering::Relaxed));
                }));
                answer
            })
            .collect();
        assert!(all_done.iter().take(TASKS as usize).all(|waits| waits == 0));
        for answer in waiting {
            answer.send(()).unwrap();
        }
        let answered_at = turns.load(Ordering::Relaxed);
        let last = all_done.iter().take(TASKS as usize).max().unwrap();
        let waited = last.saturating_sub(answered_at);
        assert!(waited <= 5 * TASKS, "the last waited for {waited} turns of others");
    }
}
