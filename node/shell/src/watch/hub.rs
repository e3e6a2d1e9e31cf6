//! The watch hub: a thread that copies the store's changes into a ring buffer shared by all watchers, and
//! wakes them.
//!
//! The thread sleeps while there are no watchers. To send progress events, it periodically runs one ReadIndex
//! for all watchers. Once a quorum confirms it, the store has everything that was committed before, which
//! proves that the watchers have missed nothing. If the confirmation fails, this node has lost contact with
//! the cluster. The hub then cancels all watches, so that their clients resume on other nodes. It keeps
//! following the store, so a watcher may ignore that cancellation (see [`WithoutQuorum`]) and continue
//! without a gap when the quorum returns.

use super::endings::{EndReason, Endings, WithoutQuorum};
use crate::fair::{Budget, Claim, Holder};
use crate::metrics::Metrics;
use crate::threads::Handle;
use crate::threads::Signal;
use arc_swap::ArcSwap;
use balsa_engine::request::{ReadError, Unavailable};
use balsa_store::{HistoryError, Reader, View};
use balsa_watch::cursor::{Cursor, Next};
use balsa_watch::event::EventPool;
use balsa_watch::feed::{Feed, FeedResult};
use balsa_watch::filter::{Filter, Interest, Interests};
use balsa_watch::ring::{Ring, RingHead};
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, watch};
use tokio::time::MissedTickBehavior;

/// The watch hub's pause between batches of changes, per woken watcher. It is about the time needed to wake
/// one watcher and write to its connection.
const PACE_PER_WATCHER: Duration = Duration::from_micros(1);
/// The watch hub's minimum pause between batches of changes. Shorter pauses are skipped, because tokio's
/// timers have millisecond resolution.
const PACE_LEAST: Duration = Duration::from_millis(1);

/// The configuration of the watch hub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HubConfig {
    /// Maximum number of watchers on this node.
    pub watchers_max: usize,
    /// Interval between progress confirmations: ReadIndex requests that prove that the watchers have missed
    /// no change.
    pub progress_interval: Duration,
    /// Timeout of the ReadIndex request that confirms the watchers' progress.
    pub progress_timeout: Duration,
}

/// The state that the watch hub broadcasts to all watchers.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Head {
    /// The newest batch in the ring buffer of changes.
    pub newest: RingHead,
    /// Number of times that a ReadIndex has confirmed the watchers' progress.
    pub proofs: u64,
    /// The store's revision when a ReadIndex last confirmed progress. A watcher that has reached this
    /// revision has seen every change committed at that time.
    pub proven: u64,
    /// The cancellations of all watches so far.
    pub endings: Endings,
}

/// The registry of a node's watchers, and the source of their events. Clones share the same state.
#[derive(Clone)]
pub struct Hub(Arc<Shared>);

struct Shared {
    config: HubConfig,
    reader: Arc<ArcSwap<Reader>>,
    metrics: Arc<Metrics>,
    published: Arc<Signal>,
    ring: Ring,
    interests: Interests,
    head: watch::Sender<Head>,
    watchers: AtomicUsize,
    budget: Budget,
    events: EventPool,
    /// Notified when a watcher registers.
    attend: Notify,
    /// Notified whenever the ring buffer of changes has caught up with the store.
    followed: Arc<Notify>,
    is_closed: watch::Sender<bool>,
}

/// An error from registering a watcher.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RegisterError {
    /// There are too many watchers.
    #[error(
        "this node has reached its limit of {watchers_max} watchers; try another node, or close some watches"
    )]
    Full {
        /// The configured maximum number of watchers.
        watchers_max: usize,
    },
    /// The watch hub is closed, because the node is shutting down.
    #[error("the node is stopping")]
    Closed,
}

impl Hub {
    /// Creates a watch hub without watchers, which reads the store's changes through `reader`.
    pub fn new(config: HubConfig, reader: Arc<ArcSwap<Reader>>, metrics: Arc<Metrics>) -> Hub {
        let interests = Interests::default();
        Hub(Arc::new(Shared {
            budget: Budget::new(config.watchers_max),
            events: interests.events(),
            config,
            reader,
            metrics,
            published: Arc::default(),
            ring: Ring::default(),
            interests,
            head: watch::Sender::new(Head::default()),
            watchers: AtomicUsize::new(0),
            attend: Notify::new(),
            followed: Arc::default(),
            is_closed: watch::Sender::new(false),
        }))
    }

    /// Starts the watch hub's thread, which runs until [`Hub::close`] is called.
    pub fn start(&self, handle: Handle) -> std::io::Result<JoinHandle<()>> {
        let shared = Arc::clone(&self.0);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        std::thread::Builder::new()
            .name("balsa-watch".into())
            .spawn(move || runtime.block_on(shared.run(handle)))
    }

    /// Returns the signal with which the store's writer announces a new state.
    pub fn published(&self) -> &Arc<Signal> {
        &self.0.published
    }

    /// Returns the ring buffer of recent changes.
    pub fn ring(&self) -> &Ring {
        &self.0.ring
    }

    /// Subscribes to the watch hub's state, for a stream that multiplexes several watches. The receiver
    /// reports a change only when all watchers must wake up.
    pub fn subscribe(&self) -> watch::Receiver<Head> {
        self.0.head.subscribe()
    }

    /// Returns a future that resolves when the ring buffer of changes next catches up with the store, even if
    /// no watcher matches the changes. To avoid a lost wake-up, call this before reading the [`Head`].
    pub fn followed(&self) -> OwnedNotified {
        Arc::clone(&self.0.followed).notified_owned()
    }

    /// Returns the memory of the events that the ring buffer and the watchers hold.
    pub fn event_bytes(&self) -> usize {
        self.0.events.bytes()
    }

    /// Returns the limit on watchers, and its use.
    pub fn budget(&self) -> &Budget {
        &self.0.budget
    }

    /// Registers a watcher.
    pub fn register(&self, holder: Holder, filter: Filter) -> Result<Registration, RegisterError> {
        let shared = Arc::clone(&self.0);
        let watchers_max = shared.config.watchers_max;
        let claim = shared.budget.claim(holder, 1).ok_or(RegisterError::Full { watchers_max })?;
        shared.watchers.fetch_add(1, Ordering::SeqCst);
        shared.metrics.watchers.inc();

        let interest = shared.interests.add(&filter);
        let mut head = shared.head.subscribe();
        let endings = head.borrow_and_update().endings;
        let registration = Registration { shared, filter, interest, head, endings, _claim: claim };

        // Read the watch hub's cancellation count (`endings`) before checking whether the hub is closed. If
        // the hub closes after this check, its final cancellation still reaches this watcher.
        if *registration.shared.is_closed.borrow() {
            return Err(RegisterError::Closed);
        }
        registration.shared.attend.notify_one();
        Ok(registration)
    }

    /// Cancels all watches, stops the watch hub's thread, and rejects new watchers.
    pub fn close(&self) {
        self.0.is_closed.send_replace(true);
    }

    /// Returns a future that resolves once the watch hub is closed, which happens when the node shuts down.
    pub fn closed(&self) -> impl Future<Output = ()> + use<> {
        let mut is_closed = self.0.is_closed.subscribe();
        async move { drop(is_closed.wait_for(|is_closed| *is_closed).await) }
    }
}

/// A watcher's registration with the watch hub. Dropping it unregisters the watcher.
pub struct Registration {
    _claim: Claim,
    shared: Arc<Shared>,
    filter: Filter,
    interest: Interest,
    head: watch::Receiver<Head>,
    /// The cancellations from before this watcher registered.
    endings: Endings,
}

impl Registration {
    /// Creates a cursor over this watcher's events, starting after the revision `after`.
    pub fn cursor(&self, after: u64) -> Cursor {
        Cursor::new(self.filter.clone(), after, &self.interest)
    }

    /// Returns the watch hub's current state, and marks that state as seen by this watcher.
    pub fn head(&mut self) -> Head {
        *self.head.borrow_and_update()
    }

    /// Returns the reason why the watch hub has cancelled this watch, or `None` if the watch is still active.
    pub fn ended(&self, head: &Head, without_quorum: WithoutQuorum) -> Option<EndReason> {
        head.endings.since(&self.endings, without_quorum)
    }

    /// Returns a future that resolves on the next change to the watched keys. To avoid a lost wake-up, call
    /// this before [`Registration::head`].
    pub fn listen(&self) -> OwnedNotified {
        self.notify().notified_owned()
    }

    /// Returns the notifier for changes to the watched keys, which all watchers of the same keys share.
    pub(super) fn notify(&self) -> Arc<Notify> {
        Arc::clone(&self.interest.news)
    }

    /// Waits until there are changes for this watcher, or until the watch hub's state has changed since
    /// [`Registration::head`]. Returns `false` if neither can happen any more.
    pub async fn changed(&mut self, news: OwnedNotified) -> bool {
        tokio::select! {
            () = news => true,
            changed = self.head.changed() => changed.is_ok(),
        }
    }

    /// Advances `cursor`, and returns its next events from the ring buffer of changes.
    pub fn next(&self, cursor: &mut Cursor, head: &Head) -> Next {
        cursor.next(&self.shared.ring, head.newest)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.interests.remove(&self.filter);
        self.shared.metrics.watchers.dec();
        self.shared.watchers.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Returns the pause after waking this many watchers. Changes during the pause are combined into the next
/// batch. This limits how often many watchers are woken, since their connections share a thread with other
/// clients.
fn pace(woken: usize) -> Duration {
    let pace = PACE_PER_WATCHER * u32::try_from(woken).unwrap_or(u32::MAX);
    if pace < PACE_LEAST { Duration::ZERO } else { pace }
}

/// The facts about the store that concern all watchers, whichever keys they watch.
#[derive(Default)]
struct StoreCondition {
    is_damaged: bool,
    /// The index of the last log entry that changed roles or tokens, or `None` before the first check.
    access_changed_at: Option<u64>,
}

/// A ReadIndex in progress, which confirms the watchers' progress.
type Proof = Pin<Box<dyn Future<Output = Result<(), ReadError>> + Send>>;

impl Shared {
    fn view(&self) -> View {
        self.reader.load().view()
    }

    /// Runs the hub's thread until the hub is closed. It sleeps while there are no watchers.
    async fn run(self: Arc<Shared>, handle: Handle) {
        let mut closed = self.is_closed.subscribe();
        let mut feed = Feed::default();
        while !*closed.borrow_and_update() {
            if self.watchers.load(Ordering::SeqCst) == 0 {
                tokio::select! {
                    _ = closed.changed() => {}
                    () = self.attend.notified() => {}
                }
            } else if let Err(why) = self.attend_to_watchers(&mut feed, &handle, &mut closed).await {
                self.end_all(why);
            }
        }
        self.end_all(EndReason::Stopping);
    }

    /// Delivers changes to the watchers until none is left or the watch hub is closed. On an error, the
    /// caller cancels all watches.
    async fn attend_to_watchers(
        &self,
        feed: &mut Feed,
        handle: &Handle,
        closed: &mut watch::Receiver<bool>,
    ) -> Result<(), EndReason> {
        // The ring buffer was not filled while there were no watchers, so skip to the current revision.
        let listener = self.published.listen();
        feed.restart(&self.view(), &self.interests);
        self.head.send_modify(|head| head.newest = feed.head());

        let interval = self.config.progress_interval;
        let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + interval, interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut proof: Option<Proof> = None;
        let mut seen = StoreCondition::default();
        let mut due = tokio::time::Instant::now();

        while self.watchers.load(Ordering::SeqCst) > 0 {
            // Listen before reading the store, so that no new state is missed.
            let mut published = pin!(listener.next());
            published.as_mut().enable();

            // Deliver the new changes, unless the pause after the previous batch is still running.
            let is_due = due <= tokio::time::Instant::now();
            if is_due {
                self.announce_condition(&mut seen);
                let woken = self.follow(feed)?;
                due = tokio::time::Instant::now() + pace(woken);
            }

            // Wait for the next batch, and meanwhile confirm the progress periodically.
            tokio::select! {
                () = async {
                    if is_due {
                        published.await;
                    }
                    // Skip the sleep if its deadline has already passed, because even an expired timer can
                    // take up to a timer tick.
                    if due > tokio::time::Instant::now() {
                        tokio::time::sleep_until(due).await;
                    }
                } => {}
                () = self.attend.notified() => {}
                _ = closed.changed() => return Ok(()),
                _ = ticks.tick() => {
                    if proof.is_none() {
                        let handle = handle.clone();
                        let deadline = Instant::now() + self.config.progress_timeout;
                        proof = Some(Box::pin(async move { handle.confirm_read(deadline).await }));
                    }
                }
                result = async { match proof.as_mut() {
                    Some(proof) => proof.await,
                    None => std::future::pending().await,
                } } => {
                    proof = None;
                    self.finish_proof(feed, result)?;
                }
            }
        }
        Ok(())
    }

    /// Tells all watchers if the store has become damaged, or if roles or tokens have changed since `seen`.
    fn announce_condition(&self, seen: &mut StoreCondition) {
        // A damaged store gets no new changes, so its watchers must move to another node.
        let is_damaged = self.view().damage().is_some();
        if is_damaged && !seen.is_damaged {
            self.end_all(EndReason::Damaged);
        }
        seen.is_damaged = is_damaged;

        // Idle watchers also have to notice that they have lost their permission.
        let changed_at = Some(self.reader.load().access_changed_at());
        let has_changed = seen.access_changed_at != changed_at;
        seen.access_changed_at = changed_at;
        self.head.send_if_modified(|_| has_changed);
    }

    /// Copies the store's newly published changes into the ring buffer, and wakes the watchers that match
    /// them. Returns the largest number of watchers that one batch woke.
    fn follow(&self, feed: &mut Feed) -> Result<usize, EndReason> {
        // Take the store's view before reading which keys are watched. A watcher that registers later starts
        // after this view, unless it asks for history, so it cannot miss a change that is skipped as
        // unwatched.
        let view = self.view();
        let mut woken = 0;

        loop {
            let fed = match feed.follow(&self.ring, &view, &self.interests) {
                Ok(FeedResult::Nothing) => {
                    self.interests.notify_new_watchers();
                    self.followed.notify_waiters();
                    return Ok(woken);
                }
                Ok(fed) => fed,
                Err(
                    error @ (HistoryError::Store(_)
                    | HistoryError::Compacted { .. }
                    | HistoryError::Future { .. }),
                ) => {
                    tracing::error!(%error, "cannot read the store for watchers");
                    return Err(EndReason::Unreadable);
                }
            };

            // Publish the new head. All watchers wake only to skip ahead, before the ring buffer overtakes
            // them or after a gap.
            let newest = feed.head();
            let wake_all = feed.is_half_replaced() || fed == FeedResult::Gap;
            self.head.send_if_modified(|head| {
                head.newest = newest;
                wake_all
            });

            if fed == FeedResult::News
                && let Some(batch) = self.ring.get(newest.seq)
            {
                woken = woken.max(self.interests.notify(&batch));
            }
        }
    }

    /// Handles the result of the ReadIndex that confirms the watchers' progress. Returns an error if no watch
    /// can continue.
    fn finish_proof(&self, feed: &mut Feed, result: Result<(), ReadError>) -> Result<(), EndReason> {
        match result {
            Ok(()) => {
                self.follow(feed)?;
                self.head.send_modify(|head| {
                    head.proofs += 1;
                    head.proven = feed.head().revision;
                });
                Ok(())
            }
            // An overloaded node may still be in contact with the leader, so keep the watches and retry at
            // the next interval.
            Err(ReadError::Unavailable(Unavailable::Overloaded(_))) => Ok(()),
            Err(ReadError::Unavailable(Unavailable::NoLeader)) => {
                self.end_all(EndReason::NoLeader);
                Ok(())
            }
            Err(ReadError::NotConfirmed) => {
                self.end_all(EndReason::NoContact);
                Ok(())
            }
            Err(ReadError::Unavailable(Unavailable::Stopping)) => Err(EndReason::Stopping),
            Err(ReadError::Unavailable(Unavailable::Damaged)) => Err(EndReason::Damaged),
            Err(ReadError::Unavailable(Unavailable::Removed { .. })) => Err(EndReason::Removed),
            Err(ReadError::Unavailable(Unavailable::Diverged { .. })) => Err(EndReason::Diverged),
        }
    }

    fn end_all(&self, reason: EndReason) {
        self.head.send_modify(|head| head.endings.add(reason));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_store::command::{self, Command, Compact, Operation, Put};
    use balsa_store::{MemoryRows, Store, StoreConfig};
    use balsa_watch::filter::Keys;
    use balsa_watch::ring::BATCHES_MAX;
    use bytes::Bytes;
    use std::task::{Context, Poll, Waker};

    /// A test fixture: a store, and a watch hub that the test drives directly instead of through its thread.
    struct Rig {
        store: Store,
        hub: Hub,
        feed: Feed,
    }

    impl Rig {
        fn new() -> Rig {
            let store = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).unwrap();
            let config = HubConfig {
                watchers_max: 10,
                progress_interval: Duration::from_secs(1),
                progress_timeout: Duration::from_secs(1),
            };
            let reader = Arc::new(ArcSwap::from_pointee(store.reader()));
            let hub = Hub::new(config, reader, Arc::new(Metrics::new().unwrap()));
            Rig { store, hub, feed: Feed::default() }
        }

        fn watch(&self, key: &'static str) -> Registration {
            let keys = Keys::One(Bytes::from_static(key.as_bytes()));
            self.hub
                .register(Holder::default(), Filter { keys, puts: true, deletes: true, prev: false })
                .unwrap()
        }

        fn apply(&mut self, operation: Operation) {
            let command = Command::of(operation);
            self.store.apply(self.store.applied_index() + 1, &command::encode(&command)).unwrap();
            self.store.publish();
        }

        fn put(&mut self, key: &'static str, value: &Bytes) {
            let (key, value) = (Bytes::from_static(key.as_bytes()), value.clone());
            self.apply(Operation::Put(Put { key, value, ..Put::default() }));
            self.follow();
        }

        /// Returns the number of watchers that were woken.
        fn follow(&mut self) -> usize {
            self.hub.0.follow(&mut self.feed).unwrap()
        }

        /// Returns whether running `done` wakes the waiting watcher `sleeper`.
        fn wakes<T>(&mut self, sleeper: &mut Registration, done: impl FnOnce(&mut Rig) -> T) -> bool {
            let news = sleeper.listen();
            sleeper.head();
            done(self);
            let woken = pin!(sleeper.changed(news)).poll(&mut Context::from_waker(Waker::noop()));
            woken == Poll::Ready(true)
        }
    }

    #[test]
    fn changes_of_other_keys_wake_a_watcher_only_before_the_ring_leaves_it_behind() {
        // With the 100 KiB values, the memory limit caps the ring buffer of changes at about fifty batches.
        for (value, changes, seldom) in
            [(Bytes::from("1"), 10 * BATCHES_MAX, 10..=30), (vec![b'1'; 100 << 10].into(), 500, 10..=30)]
        {
            let mut rig = Rig::new();
            let (mut cold, _hot) = (rig.watch("cold"), rig.watch("hot"));
            rig.follow();
            let mut cursor = cold.cursor(0);
            let mut wakes = 0;
            for _ in 0..changes {
                if rig.wakes(&mut cold, |rig| rig.put("hot", &value)) {
                    wakes += 1;
                    let head = cold.head();
                    assert!(matches!(cold.next(&mut cursor, &head), Next::Wait), "it is left behind");
                }
            }
            assert!(seldom.contains(&wakes), "{wakes} times");
            assert!(rig.wakes(&mut cold, |rig| rig.put("cold", &value)));
            let head = cold.head();
            assert!(matches!(cold.next(&mut cursor, &head), Next::Revision(_)));
        }
    }

    #[test]
    fn idle_watchers_do_not_count_towards_the_pause_between_batches() {
        let mut rig = Rig::new();
        let _watchers = ["a", "a", "b", "c", "d"].map(|key| rig.watch(key));
        rig.apply(Operation::Put(Put { key: "a".into(), ..Put::default() }));
        assert_eq!(rig.follow(), 2);
    }

    #[test]
    fn a_change_that_is_compacted_at_once_still_reaches_watchers() {
        let mut rig = Rig::new();
        rig.put("a", &Bytes::from("1"));
        let keys = Keys::One(Bytes::from("a"));
        let filter = Filter { keys, puts: true, deletes: true, prev: true };
        let mut watcher = rig.hub.register(Holder::default(), filter).unwrap();
        let mut cursor = watcher.cursor(1);
        rig.apply(Operation::Put(Put { key: "a".into(), value: "2".into(), ..Put::default() }));
        rig.apply(Operation::Compact(Compact::at(2)));
        rig.follow();
        let head = watcher.head();
        let Next::Revision(heard) = watcher.next(&mut cursor, &head) else {
            panic!("the change was lost to compaction")
        };
        let before =
            heard.events[0].prev.as_ref().and_then(|prev| prev.as_ref()).map(|value| &value.value[..]);
        assert_eq!((heard.revision, before), (2, Some(&b"1"[..])));
    }

    #[test]
    fn a_watcher_that_registers_while_the_hub_prepares_a_batch_is_notified_again() {
        let mut rig = Rig::new();
        let mut newcomer = rig.watch("a");
        // A new watcher is woken once, because the watch hub may have skipped a change to its keys just
        // before it registered.
        assert!(rig.wakes(&mut newcomer, Rig::follow));
        assert!(!rig.wakes(&mut newcomer, Rig::follow));
    }
}
