//! Nemesis watchers. Each must receive every change to the clients' keys, while it reconnects to random nodes
//! through the native API or the etcd API. The watchers record their events, and `verify` checks them.

use super::{Shared, etcd_client};
use crate::failure::{Context, Failure, Outcome};
use crate::http::{Request, StreamingResponse};
use crate::random::Random;
use balsa_check::history::Text;
use balsa_client::sse::{Event, Parser};
use balsa_wire::history::{CompactedEvent, DeleteEvent, ProgressEvent};
use balsa_wire::kv::Item;
use balsa_wire::problem::Problem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The key prefix that the watchers watch.
pub const PREFIX: &str = "key-";
/// The longest time that a watch stream may go without data.
const SILENCE_MAX: Duration = Duration::from_secs(8);
/// The range, in milliseconds, of the random time after which a watcher disconnects, so that its watch
/// resumes on another connection.
const HOLD_MS: (u64, u64) = (2_000, 30_000);
const PAUSE: Duration = Duration::from_millis(50);
/// Once all faults have ended, a watcher must receive the last change within this time.
const LATE_MAX: Duration = Duration::from_secs(30);

/// An event that a watcher received.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ObservedEvent {
    /// The watch resumes after this revision, because earlier revisions have been compacted.
    Compacted(u64),
    /// A key was set or deleted.
    Change {
        /// The revision of the change.
        revision: u64,
        /// The key that changed.
        key: Text,
        /// The key's new value, or `None` if the key was deleted.
        value: Option<Text>,
        /// When the event arrived.
        at_ns: u64,
    },
    /// Marks the end of a revision: the watcher has received all changes of that revision.
    End(u64),
    /// A progress notification: the node has sent all changes up to this revision.
    Progress(u64),
    /// The connection was lost.
    Broke,
}

/// The running watchers.
#[derive(Debug)]
pub struct Watchers {
    /// The revision up to which the watchers must receive all changes before they stop.
    until: Arc<AtomicU64>,
    working: JoinSet<Outcome<Vec<ObservedEvent>>>,
}

impl Watchers {
    /// Starts this many watchers.
    pub(super) fn start(count: usize, shared: &Arc<Shared>, random: &mut Random) -> Watchers {
        let until = Arc::new(AtomicU64::new(u64::MAX));
        let mut working = JoinSet::new();
        for _ in 0..count {
            let (shared, until, random) = (shared.clone(), until.clone(), random.fork());
            let watcher = Watcher { shared, until, random, after: 0, heard: Vec::new() };
            working.spawn(watcher.work());
        }
        Watchers { until, working }
    }

    /// Waits until each watcher has received everything up to this revision, and returns their events.
    pub async fn finish(mut self, revision: u64) -> Outcome<Vec<Vec<ObservedEvent>>> {
        self.until.store(revision, Ordering::Relaxed);
        let mut all = Vec::new();
        let gather = async {
            while let Some(one) = self.working.join_next().await {
                all.push(one.context("join the watchers")??);
            }
            Outcome::Ok(())
        };
        let gathered = tokio::time::timeout(LATE_MAX, gather).await;
        gathered.context(format!("see watchers receive everything up to revision {revision}"))??;
        Ok(all)
    }
}

struct Watcher {
    shared: Arc<Shared>,
    until: Arc<AtomicU64>,
    random: Random,
    /// The revision up to which this watcher has received all changes.
    after: u64,
    heard: Vec<ObservedEvent>,
}

impl Watcher {
    async fn work(mut self) -> Outcome<Vec<ObservedEvent>> {
        while !self.has_enough() {
            let by_etcd = self.random.chance(500) && self.shared.has_revision.load(Ordering::Relaxed);
            let watched = if by_etcd { self.watch_by_etcd().await } else { self.watch().await };
            if let Err(failure) = watched {
                self.shared.failed.store(true, Ordering::Relaxed);
                return Err(failure);
            }
            self.heard.push(ObservedEvent::Broke);
            tokio::time::sleep(PAUSE).await;
        }
        Ok(self.heard)
    }

    fn has_enough(&self) -> bool {
        self.after >= self.until.load(Ordering::Relaxed)
    }

    /// Watches through the native API for the lifetime of one connection.
    async fn watch(&mut self) -> Outcome<()> {
        let address = self.random.pick(&self.shared.addresses).clone();
        let path = format!("/v1/watch?prefix={PREFIX}&from=1");
        let last = self.after.to_string();
        let request =
            Request { method: "GET", path: &path, headers: &[("last-event-id", last.as_str())], body: "" };
        let Ok(response) = StreamingResponse::open(&address, request, SILENCE_MAX).await else {
            return Ok(());
        };
        if response.status != 200 {
            return self.rejected(response).await;
        }
        let mut parser = Parser::default();
        self.listen(response, |watcher, piece| {
            parser.take(piece).into_iter().try_for_each(|event| watcher.hear(event))
        })
        .await
    }

    /// Watches through the etcd API for the lifetime of one connection.
    async fn watch_by_etcd(&mut self) -> Outcome<()> {
        let address = self.random.pick(&self.shared.etcd_addresses).clone();
        let request = Request {
            method: "POST",
            path: "/v3/watch",
            headers: &[],
            body: &etcd_client::watch(PREFIX, self.after),
        };
        let Ok(response) = StreamingResponse::open(&address, request, SILENCE_MAX).await else {
            return Ok(());
        };
        if response.status != 200 {
            return self.rejected(response).await;
        }
        let mut text = Vec::new();
        self.listen(response, |watcher, piece| {
            text.extend_from_slice(piece);
            while let Some(end) = text.iter().position(|byte| *byte == b'\n') {
                let line = serde_json::from_slice(text.drain(..=end).as_slice())
                    .context("read a line of a watch")?;
                for heard in etcd_client::heard(&line, watcher.shared.now_ns())? {
                    if let ObservedEvent::End(after)
                    | ObservedEvent::Progress(after)
                    | ObservedEvent::Compacted(after) = heard
                    {
                        watcher.after = after;
                    }
                    watcher.heard.push(heard);
                }
            }
            Ok(())
        })
        .await
    }

    /// Passes the chunks of a streaming response to `take` for a limited time.
    async fn listen(
        &mut self,
        mut response: StreamingResponse,
        mut take: impl FnMut(&mut Watcher, &[u8]) -> Outcome<()>,
    ) -> Outcome<()> {
        let end = Instant::now() + Duration::from_millis(self.random.between(HOLD_MS.0, HOLD_MS.1));
        while Instant::now() < end
            && !self.has_enough()
            && let Some(piece) = response.next(SILENCE_MAX).await
        {
            take(self, &piece)?;
        }
        Ok(())
    }

    async fn rejected(&mut self, mut response: StreamingResponse) -> Outcome<()> {
        let mut body = Vec::new();
        while let Some(piece) = response.next(SILENCE_MAX).await {
            body.extend_from_slice(&piece);
        }
        match (response.status, serde_json::from_slice::<Problem>(&body)) {
            (503, _) => Ok(()),
            (410, Ok(Problem { oldest_revision: Some(oldest), .. })) => {
                self.begin_anew(oldest);
                Ok(())
            }
            (status, _) => {
                Err(Failure(format!("a watch got the response {status} {}", String::from_utf8_lossy(&body))))
            }
        }
    }

    fn begin_anew(&mut self, oldest: u64) {
        self.after = oldest;
        self.heard.push(ObservedEvent::Compacted(oldest));
    }

    fn hear(&mut self, event: Event) -> Outcome<()> {
        let at_ns = self.shared.now_ns();
        let data = &event.data;
        match event.kind.as_str() {
            "put" => {
                let item: Item = serde_json::from_str(data).context(format!("read {data}"))?;
                let value = item.value.map(|value| value.get().into());
                let (revision, key) = (item.revision, item.key.into());
                self.heard.push(ObservedEvent::Change { revision, key, value, at_ns });
            }
            "delete" => {
                let told: DeleteEvent = serde_json::from_str(data).context(format!("read {data}"))?;
                let (revision, key) = (told.revision, told.key.into());
                self.heard.push(ObservedEvent::Change { revision, key, value: None, at_ns });
            }
            "progress" => {
                let told: ProgressEvent = serde_json::from_str(data).context(format!("read {data}"))?;
                self.heard.push(ObservedEvent::Progress(told.revision));
                self.after = self.after.max(told.revision);
                return Ok(());
            }
            "compacted" => {
                let told: CompactedEvent = serde_json::from_str(data).context(format!("read {data}"))?;
                self.begin_anew(told.oldest_revision);
                return Ok(());
            }
            other => return Err(Failure(format!("a watcher received an unknown event `{other}`: {data}"))),
        }
        if let Some(id) = event.id {
            let id = id.parse().context(format!("read the id `{id}`"))?;
            self.heard.push(ObservedEvent::End(id));
            self.after = self.after.max(id);
        }
        Ok(())
    }
}
