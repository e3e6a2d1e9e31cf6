//! Watches: streams of changes that survive reconnections.
//!
//! When a connection breaks, the watch resumes on any node after the last revision that it received
//! completely. If it has already delivered some events of the next revision, it skips that many. This works
//! because all nodes send the events of a revision in the same order.

use crate::client::Client;
use crate::error::Cause;
use crate::sse::{Event as Received, Parser};
use crate::transport::{Retry, plain, random, text};
use balsa_wire::header;
use balsa_wire::history::{CompactedEvent, DeleteEvent, Previous, ProgressEvent};
use balsa_wire::kv::Item;
use balsa_wire::percent;
use balsa_wire::problem::Code;
use reqwest::{Method, Response};
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// A watch connection that is silent for this long is considered dead, because nodes send progress events
/// more often.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// The maximum backoff between consecutive watch connections that deliver no new events.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// An event of a watch.
#[derive(Clone, Debug)]
pub enum WatchEvent {
    /// A key was set.
    Put {
        /// The key and its new value.
        item: Item,
        /// The key's previous value, if [`Watch::prev`] is set and the key existed.
        prev: Option<Item>,
    },
    /// A key was deleted.
    Delete {
        /// The deleted key.
        key: String,
        /// The revision of the deletion.
        revision: u64,
        /// The deleted value, if [`Watch::prev`] is set.
        prev: Option<Item>,
    },
    /// A progress notification: all changes up to a revision have been delivered. A watch starts with this
    /// event, and repeats it periodically while nothing changes.
    Progress {
        /// The revision up to which the watch has delivered all changes.
        revision: u64,
    },
}

impl WatchEvent {
    /// Returns the store's revision after this watch event.
    pub fn revision(&self) -> u64 {
        match self {
            WatchEvent::Put { item, .. } => item.revision,
            WatchEvent::Delete { revision, .. } | WatchEvent::Progress { revision } => *revision,
        }
    }
}

/// The reason why a watch has stopped.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum WatchError {
    /// The changes that the watch would deliver next were compacted. Read the current values, then watch from
    /// the revision after that read.
    #[error("the next changes were compacted; the oldest that can be watched is revision {}", .oldest_revision + 1)]
    Compacted {
        /// The oldest readable revision.
        oldest_revision: u64,
    },
    /// The endpoints now belong to another cluster, with revisions of its own. Read the current values and
    /// start a new watch.
    #[error(
        "the endpoints now belong to another cluster ({0}); read the current values and start a new watch"
    )]
    OtherCluster(String),
    /// No node resumed the watch within the client's timeout. Calling [`Watch::next`] again retries.
    #[error("the watch failed: {0}")]
    Failed(Cause),
}

/// A stream of changes to a key or prefix. Call [`Watch::next`] for each event.
#[derive(Debug)]
#[must_use = "a watch does nothing until `next` is called"]
pub struct Watch {
    client: Client,
    /// The percent-encoded query parameters of the watch request.
    query: Vec<String>,
    prev: bool,
    from: Option<u64>,
    /// The connection attempt in progress, if any. It runs as a task so that it survives the cancellation of
    /// `next`.
    opening: JoinSet<Result<(Response, String), Cause>>,
    connection: Option<Connection>,
    ready: VecDeque<WatchEvent>,
    /// The error that ends the watch, to be returned once the buffered events in `ready` have been delivered.
    ended: Option<WatchError>,
    /// The ID of the watched cluster, from the first connection.
    cluster: Option<String>,
    /// The last revision whose events the watch has received completely.
    last: Option<u64>,
    /// The number of events already delivered from the partly received revision that follows `last`.
    delivered: usize,
    /// The number of consecutive watch connections that delivered no new event, which determines the
    /// reconnect backoff.
    idle_connections: u32,
}

#[derive(Debug)]
struct Connection {
    response: Response,
    endpoint: String,
    parser: Parser,
    /// The number of watch events to skip on this connection, because an earlier connection already delivered
    /// them.
    duplicates: usize,
    has_progress: bool,
    /// The time at which the watch's connection last received data.
    last_received: Instant,
}

impl Client {
    /// Watches a key for changes, starting now or at the revision given to [`Watch::from`].
    ///
    /// ```no_run
    /// # async fn example(client: balsa_client::Client) -> Result<(), balsa_client::WatchError> {
    /// use balsa_client::WatchEvent;
    ///
    /// let mut watch = client.watch_key("app/config");
    /// loop {
    ///     match watch.next().await? {
    ///         WatchEvent::Put { item, .. } => println!("{} at revision {}", item.key, item.revision),
    ///         WatchEvent::Delete { key, .. } => println!("{key} was deleted"),
    ///         WatchEvent::Progress { revision } => println!("up to date at revision {revision}"),
    ///     }
    /// }
    /// # }
    /// ```
    pub fn watch_key(&self, key: &str) -> Watch {
        Watch::new(self.clone(), "key", key)
    }

    /// Watches all keys that start with `prefix`. An empty prefix matches every key.
    pub fn watch_prefix(&self, prefix: &str) -> Watch {
        Watch::new(self.clone(), "prefix", prefix)
    }
}

impl Watch {
    fn new(client: Client, what: &str, name: &str) -> Watch {
        Watch {
            client,
            query: vec![format!("{what}={}", percent::encode_segment(name))],
            prev: false,
            from: None,
            opening: JoinSet::new(),
            connection: None,
            ready: VecDeque::new(),
            ended: None,
            cluster: None,
            last: None,
            delivered: 0,
            idle_connections: 0,
        }
    }

    /// Starts the watch with the changes of `revision` instead of the next change. The revision may be in the
    /// future.
    pub fn from(mut self, revision: u64) -> Watch {
        self.from = Some(revision);
        self
    }

    /// Ends the watch after the changes of `revision`. The last event is a [`WatchEvent::Progress`] for that
    /// revision.
    pub fn until(mut self, revision: u64) -> Watch {
        self.query.push(format!("until={revision}"));
        self
    }

    /// Makes the watch deliver only puts, and no deletions.
    pub fn puts(mut self) -> Watch {
        self.query.push("events=put".to_owned());
        self
    }

    /// Makes the watch deliver only deletions, and no puts.
    pub fn deletes(mut self) -> Watch {
        self.query.push("events=delete".to_owned());
        self
    }

    /// Includes the key's previous value in each event.
    pub fn prev(mut self) -> Watch {
        self.query.push("prev".to_owned());
        self.prev = true;
        self
    }

    /// Makes the watch fail unless it reaches this cluster.
    pub(crate) fn in_cluster(mut self, cluster: Option<String>) -> Watch {
        self.cluster = cluster;
        self
    }

    /// Returns the last revision whose events have all been delivered, unless further events are buffered.
    pub(crate) fn delivered_revision(&self) -> Option<u64> {
        self.last.filter(|_| self.ready.is_empty())
    }

    /// Returns the ID of the cluster that the watch follows.
    pub(crate) fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// Waits for the next event. This method is cancel-safe, and can be called again after
    /// [`WatchError::Failed`].
    pub async fn next(&mut self) -> Result<WatchEvent, WatchError> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Ok(event);
            }
            if let Some(error) = self.ended.take() {
                return Err(error);
            }

            if self.connection.is_none() {
                self.connect().await?;
            }
            let Some(connection) = &mut self.connection else { continue };

            // The deadline counts from the last data and not from this call, which may be cancelled
            // repeatedly.
            let deadline = connection.last_received + SILENCE_MAX;
            match tokio::time::timeout_at(deadline.into(), connection.response.chunk()).await {
                Ok(Ok(Some(chunk))) => {
                    connection.last_received = Instant::now();
                    for received in connection.parser.take(&chunk) {
                        if let Err(error) = self.receive(received) {
                            self.connection = None;
                            self.ended = Some(error);
                            break;
                        }
                    }
                }
                // The watch's connection ended, broke, or went silent.
                Ok(Ok(None) | Err(_)) | Err(_) => self.connection = None,
            }
        }
    }

    /// Opens a connection, or continues to wait for the one that a cancelled call has begun to open.
    async fn connect(&mut self) -> Result<(), WatchError> {
        if self.opening.is_empty() {
            self.begin_to_connect();
        }
        let opened = match self.opening.join_next().await {
            Some(Ok(opened)) => opened,
            Some(Err(error)) => Err(Cause::Invalid(format!("the connection attempt was aborted: {error}"))),
            None => return Ok(()), // unreachable: the task that connects the watch was just spawned
        };

        let (response, endpoint) = opened.map_err(|cause| match cause.problem() {
            Some(problem) if problem.code == Code::Compacted => {
                WatchError::Compacted { oldest_revision: problem.oldest_revision.unwrap_or_default() }
            }
            _ => WatchError::Failed(cause),
        })?;

        // Another cluster has its own revisions, so resuming there could skip changes unnoticed.
        if let Some(cluster) = text(response.headers(), header::CLUSTER)
            && self.cluster.get_or_insert_with(|| cluster.to_owned()) != cluster
        {
            return Err(WatchError::OtherCluster(cluster.to_owned()));
        }

        self.connection = Some(Connection {
            response,
            endpoint,
            parser: Parser::default(),
            duplicates: self.delivered,
            has_progress: false,
            last_received: Instant::now(),
        });
        Ok(())
    }

    fn begin_to_connect(&mut self) {
        let pause = reconnect_backoff(self.idle_connections);
        self.idle_connections = self.idle_connections.saturating_add(1);

        let mut query = self.query.clone();
        query.extend(self.from.map(|from| format!("from={from}")));
        let mut request = plain(Method::GET, format!("/v1/watch?{}", query.join("&")), Retry::Idempotent);
        request.headers.extend(self.last.map(|last| ("last-event-id", last.to_string())));

        let client = self.client.clone();
        self.opening.spawn(async move {
            tokio::time::sleep(pause).await;
            client.transport().open(&request, client.timeout()).await
        });
    }

    /// Queues an event for delivery unless it is a duplicate, and advances the position at which the watch
    /// would resume.
    fn receive(&mut self, received: Received) -> Result<(), WatchError> {
        let Some(connection) = &mut self.connection else { return Ok(()) };
        let Some(event) = parse_event(&received, &connection.endpoint)? else { return Ok(()) };
        let is_change = !matches!(event, WatchEvent::Progress { .. });

        // A watch connection's first progress event only reports its starting revision, so it does not reset
        // the reconnect backoff.
        if is_change || std::mem::replace(&mut connection.has_progress, true) {
            self.idle_connections = 0;
        }

        if !is_change {
            self.ready.push_back(event);
        } else if connection.duplicates > 0 {
            connection.duplicates -= 1;
        } else {
            self.delivered += 1;
            self.ready.push_back(event);
        }

        // Among the changes of a revision, only the last one has an ID.
        if let Some(id) = received.id {
            let invalid = |_| foreign(&connection.endpoint, format!("the event ID `{id}` is not a revision"));
            let revision: u64 = id.parse().map_err(invalid)?;
            if is_change {
                self.delivered = 0;
                connection.duplicates = 0;
            }
            // The node may lag behind the previous one, and report progress at an older revision.
            self.last = Some(self.last.map_or(revision, |last| last.max(revision)));
        }
        Ok(())
    }
}

/// Returns the pause before a reconnection: exponential backoff, with jitter between half and all of it.
fn reconnect_backoff(idle_connections: u32) -> Duration {
    if idle_connections == 0 {
        return Duration::ZERO;
    }
    let full = PAUSE_MAX.min(Duration::from_millis(50) * 2u32.saturating_pow(idle_connections));
    full.mul_f64(0.5 + f64::from(random()) / f64::from(u32::MAX) / 2.0)
}

/// Parses a server-sent event. Returns `None` for an unknown event type, which a newer node may send.
fn parse_event(received: &Received, endpoint: &str) -> Result<Option<WatchEvent>, WatchError> {
    let data = received.data.as_str();
    let malformed = |error: serde_json::Error| foreign(endpoint, error.to_string());

    let event = match received.kind.as_str() {
        "put" => {
            let Previous { prev } = serde_json::from_str(data).map_err(malformed)?;
            WatchEvent::Put { item: serde_json::from_str(data).map_err(malformed)?, prev }
        }
        "delete" => {
            let DeleteEvent { key, revision, prev } = serde_json::from_str(data).map_err(malformed)?;
            WatchEvent::Delete { key, revision, prev }
        }
        "progress" => {
            let ProgressEvent { revision } = serde_json::from_str(data).map_err(malformed)?;
            WatchEvent::Progress { revision }
        }
        "compacted" => {
            let CompactedEvent { oldest_revision } = serde_json::from_str(data).map_err(malformed)?;
            return Err(WatchError::Compacted { oldest_revision });
        }
        _ => return Ok(None),
    };
    Ok(Some(event))
}

/// Returns the error for an endpoint that sends an invalid event.
fn foreign(endpoint: &str, what: String) -> WatchError {
    WatchError::Failed(Cause::Foreign { endpoint: endpoint.to_owned(), what })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    /// Starts a test server that sends one watch event on each connection and then goes silent.
    async fn silent_server() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let mut open = Vec::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.read(&mut [0; 4096]).await;
                let revision = open.len();
                let event = format!("id: {revision}\nevent: progress\ndata: {{\"revision\":{revision}}}\n\n");
                let response = format!("HTTP/1.1 200 OK\r\nbalsa-revision: 1\r\n\r\n{event}");
                stream.write_all(response.as_bytes()).await.unwrap();
                open.push(stream);
            }
        });
        address
    }

    #[tokio::test]
    async fn a_connection_that_has_gone_silent_is_given_up() {
        let mut watch = Client::connect(&silent_server().await).unwrap().watch_key("a");
        assert_eq!(watch.next().await.unwrap().revision(), 0);
        let connection = watch.connection.as_mut().unwrap();
        connection.last_received = connection.last_received.checked_sub(SILENCE_MAX).unwrap();
        let next = tokio::time::timeout(SILENCE_MAX / 2, watch.next()).await;
        assert_eq!(next.unwrap().unwrap().revision(), 1, "from the next connection");
    }
}
