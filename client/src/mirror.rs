//! Mirrors: local copies of the keys with a prefix, which a background task keeps current.
//!
//! The task reads the keys, and then applies a watch's events one whole revision at a time. If the watch
//! cannot continue, after a compaction or a restore, it reads the keys again.

use crate::boot_clock::BootInstant;
use crate::client::Client;
use crate::error::{Cause, ReadError};
use crate::retries::Retries;
use crate::transport::{Request, Retry, parse, plain, text};
use crate::watch::{Watch, WatchError, WatchEvent};
use balsa_wire::header;
use balsa_wire::history::HistoryPage;
use balsa_wire::kv::Item;
use balsa_wire::percent::encode_segment;
use parking_lot::Mutex;
use reqwest::Method;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch::{self, Receiver, Sender};
use tokio::task::JoinSet;

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The timeout of the request that confirms a mirror. Changes wait meanwhile.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// A copy of some keys that follows their changes. It keeps its last state during an outage, and if an unrelated
/// cluster takes the place of its own. Clones share
/// one background task, which ends with the last of them.
///
/// ```no_run
/// # async fn example(client: balsa_client::Client) -> Result<(), balsa_client::ReadError> {
/// let mut config = client.mirror("shop/").await?;
/// loop {
///     println!("{:?}", config.snapshot().items.get("color"));
///     config.changed().await;
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Mirror {
    state: Receiver<State>,
    _task: Arc<JoinSet<()>>,
}

/// The keys of a [`Mirror`] at one revision.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Snapshot {
    /// A revision at which the cluster had exactly these items.
    pub revision: u64,
    /// The items, by their keys without the prefix.
    pub items: BTreeMap<String, Arc<Item>>,
    /// The ID of the cluster that had the items.
    #[doc(hidden)]
    pub cluster: Option<String>,
}

/// The keys that change in a [`Mirror`]. Unlike a comparison of snapshots, this costs only as much as the
/// changes.
///
/// ```no_run
/// # async fn example(config: balsa_client::Mirror) {
/// let mut changes = config.changes();
/// loop {
///     for key in changes.next().await {
///         println!("{key} is {:?}", config.snapshot().items.get(&key));
///     }
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Changes {
    mirror: Mirror,
    /// `None` until the first call of [`Changes::next`].
    unseen: Option<Arc<Mutex<Unseen>>>,
}

/// The keys that have changed since a reader's last call, each with whether it existed then.
type Unseen = BTreeMap<String, bool>;

#[derive(Debug)]
struct State {
    snapshot: Arc<Snapshot>,
    confirmed_at: BootInstant,
    error: Option<Cause>,
    /// The unseen keys of each [`Changes`].
    readers: Mutex<Vec<Weak<Mutex<Unseen>>>>,
}

impl State {
    /// Tells the readers that a key has changed. A key that was created and deleted unseen is forgotten, so an
    /// idle reader takes no more memory than two snapshots.
    fn note_change(&self, name: &str, existed: bool, exists: bool) {
        self.readers.lock().retain(|reader| {
            let Some(reader) = reader.upgrade() else { return false };
            let mut unseen = reader.lock();
            if !*unseen.entry(name.to_owned()).or_insert(existed) && !exists {
                unseen.remove(name);
            }
            true
        });
    }

    /// Takes over a state that was read again.
    fn replace(&mut self, loaded: State) {
        let (old, new) = (&self.snapshot.items, &loaded.snapshot.items);
        for name in old.keys().filter(|name| !new.contains_key(*name)) {
            self.note_change(name, true, false);
        }
        // No revision is used twice, not even by a restored cluster.
        for (name, item) in new {
            if old.get(name).is_none_or(|old| old.revision != item.revision) {
                self.note_change(name, old.contains_key(name), true);
            }
        }
        *self = State { readers: std::mem::take(&mut self.readers), ..loaded };
    }
}

impl Changes {
    /// Returns all keys at once in the first call. Each later call waits for a change, and returns the keys that
    /// were set or deleted since the previous one. Cancel-safe.
    pub async fn next(&mut self) -> Vec<String> {
        let Some(unseen) = &self.unseen else {
            let state = self.mirror.state.borrow();
            let unseen = self.unseen.insert(Arc::default());
            state.readers.lock().push(Arc::downgrade(unseen));
            return state.snapshot.items.keys().cloned().collect();
        };

        loop {
            // The borrow keeps the mirror from being in the middle of a revision.
            let keys = {
                let _state = self.mirror.state.borrow_and_update();
                std::mem::take(&mut *unseen.lock())
            };
            if !keys.is_empty() {
                return keys.into_keys().collect();
            }
            self.mirror.changed().await;
        }
    }
}

impl Client {
    /// Reads the keys with a prefix, and keeps them current in the background.
    pub async fn mirror(&self, prefix: &str) -> Result<Mirror, ReadError> {
        Source { client: self.clone(), prefix: prefix.to_owned(), is_one_key: false }.start().await
    }

    /// Mirrors a single key, whose name in the snapshots is empty.
    pub async fn mirror_key(&self, key: &str) -> Result<Mirror, ReadError> {
        Source { client: self.clone(), prefix: key.to_owned(), is_one_key: true }.start().await
    }
}

impl Mirror {
    /// Returns the newest state.
    pub fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.state.borrow().snapshot)
    }

    /// Waits until there is a newer snapshot than when this method last returned. Cancel-safe.
    pub async fn changed(&mut self) {
        if self.state.changed().await.is_err() {
            std::future::pending().await // the runtime is shutting down
        }
    }

    /// Returns a stream of the keys that change.
    pub fn changes(&self) -> Changes {
        Changes { mirror: self.clone(), unseen: None }
    }

    /// Returns the time since the cluster last confirmed that the mirror was current. A healthy cluster does
    /// so every 5 s.
    pub fn staleness(&self) -> Duration {
        self.state.borrow().confirmed_at.elapsed()
    }

    /// Returns why the mirror cannot follow the cluster at present, if it has failed to.
    pub fn error(&self) -> Option<Cause> {
        self.state.borrow().error.clone()
    }
}

/// The keys that a mirror copies: those with `prefix`, or only the key with that name.
struct Source {
    client: Client,
    prefix: String,
    is_one_key: bool,
}

impl Source {
    async fn start(self) -> Result<Mirror, ReadError> {
        let (state, watch) = self.load().await?;
        let (sender, state) = watch::channel(state);

        // A `JoinSet` aborts its task when it is dropped, which happens with the last clone of the mirror.
        let mut task = JoinSet::new();
        task.spawn(self.run(sender, watch));
        Ok(Mirror { state, _task: Arc::new(task) })
    }

    /// Reads the keys, and returns them with a watch of the changes that follow.
    async fn load(&self) -> Result<(State, Watch), ReadError> {
        let Source { client, prefix, .. } = self;
        let (mut range, watch) = if self.is_one_key {
            (client.range().start(prefix).end(format!("{prefix}\0")), client.watch_key(prefix))
        } else {
            (client.range().prefix(prefix), client.watch_prefix(prefix))
        };

        // The read is linearizable, so the snapshot is current as of its start.
        let confirmed_at = BootInstant::now();
        let mut snapshot = Snapshot::default();
        while let Some(page) = range.page().await? {
            snapshot.revision = page.revision;
            for item in page.items {
                // Two keys can have the same name only if invalid UTF-8 in them was replaced.
                if let Some(other) = snapshot.items.insert(self.name(&item.key), Arc::new(item)) {
                    let why = format!("the key `{}` is not UTF-8", other.key.escape_debug());
                    return Err(ReadError { cause: Cause::Invalid(why) });
                }
            }
        }

        snapshot.cluster.clone_from(&range.cluster);
        let watch = watch.from(snapshot.revision + 1).in_cluster(range.cluster);
        Ok((
            State { snapshot: Arc::new(snapshot), confirmed_at, error: None, readers: Mutex::default() },
            watch,
        ))
    }

    /// Keeps the mirror current, and reads all keys again whenever the watch cannot continue.
    async fn run(self, state: Sender<State>, mut watch: Watch) {
        let mut retries = Retries::new(format!("update the mirror of {:?}", self.prefix), RETRY_PAUSE);
        loop {
            self.follow(&state, watch, &mut retries).await;
            watch = loop {
                match self.load().await {
                    Ok((loaded, watch)) => {
                        retries.succeeded();
                        state.send_modify(|state| state.replace(loaded));
                        break watch;
                    }
                    Err(error) => pause_after(&state, error.cause, &mut retries).await,
                }
            };
        }
    }

    /// Applies the events of a watch until the keys must be read again.
    async fn follow(&self, state: &Sender<State>, mut watch: Watch, retries: &mut Retries) {
        // The changes that have been received, but not applied yet.
        let mut pending = VecDeque::new();
        // A revision, and the time as of which the mirror is current once it has reached that revision.
        let mut target = None;

        loop {
            match watch.next().await {
                // A progress event proves nothing about the present, because it may have waited in a buffer.
                // The response to a request does.
                Ok(WatchEvent::Progress { revision }) if target.is_none() => {
                    let sent_at = BootInstant::now();
                    target = self.last_change(revision, watch.cluster()).await.zip(Some(sent_at));
                }
                Ok(WatchEvent::Progress { .. }) => {}
                // Several keys that are not UTF-8 may have the same name here.
                Ok(WatchEvent::Put { item: Item { key, .. }, .. } | WatchEvent::Delete { key, .. })
                    if key.contains(char::REPLACEMENT_CHARACTER) =>
                {
                    return;
                }
                Ok(change) => pending.push_back(change),
                Err(WatchError::Failed(cause)) => {
                    pause_after(state, cause, retries).await;
                    continue;
                }
                Err(WatchError::Compacted { .. } | WatchError::OtherCluster(_)) => return,
            }

            // Apply only whole revisions, so that a snapshot never shows part of a transaction.
            let Some(complete) = watch.delivered_revision() else { continue };
            retries.succeeded();
            state.send_if_modified(|state| {
                state.error = None;
                if let Some((_, sent_at)) = target.take_if(|(revision, _)| *revision <= complete) {
                    state.confirmed_at = sent_at;
                }

                let count = pending.partition_point(|change| change.revision() <= complete);
                for change in pending.drain(..count) {
                    self.apply(state, change);
                }
                count > 0
            });
        }
    }

    /// Returns a revision after which the keys have not changed, if that cluster responds.
    async fn last_change(&self, since: u64, cluster: Option<&str>) -> Option<u64> {
        let parameter = if self.is_one_key { "key" } else { "prefix" };
        let target =
            format!("/v1/history?{parameter}={}&since={since}&limit=1", encode_segment(&self.prefix));

        let request = Request { is_urgent: true, ..plain(Method::GET, target, Retry::Idempotent) };
        let response = self.client.transport().call(&request, CONFIRM_TIMEOUT).await.ok()?;
        if text(&response.headers, header::CLUSTER) != cluster {
            return None;
        }

        match parse::<HistoryPage>(&response) {
            Ok(page) if !page.revisions.is_empty() => Some(page.revisions[0].revision),
            // The history since that revision is complete, and has no change of the keys.
            Ok(HistoryPage { next: None, compacted: None, .. }) => Some(since),
            _ => text(&response.headers, header::REVISION)?.parse().ok(),
        }
    }

    fn apply(&self, state: &mut State, change: WatchEvent) {
        let snapshot = Arc::make_mut(&mut state.snapshot);
        snapshot.revision = change.revision();
        let (name, item) = match change {
            WatchEvent::Put { item, .. } => (self.name(&item.key), Some(Arc::new(item))),
            WatchEvent::Delete { key, .. } => (self.name(&key), None),
            WatchEvent::Progress { .. } => return,
        };

        let exists = item.is_some();
        let old = match item {
            Some(item) => snapshot.items.insert(name.clone(), item),
            None => snapshot.items.remove(&name),
        };
        state.note_change(&name, old.is_some(), exists);
    }

    fn name(&self, key: &str) -> String {
        key.strip_prefix(&self.prefix).unwrap_or(key).to_owned()
    }
}

/// Records an error for [`Mirror::error`] without waking [`Mirror::changed`], and pauses before a retry.
async fn pause_after(state: &Sender<State>, cause: Cause, retries: &mut Retries) {
    let pause = retries.failed(&cause);
    state.send_if_modified(|state| {
        state.error = Some(cause);
        false
    });
    tokio::time::sleep(pause).await;
}
