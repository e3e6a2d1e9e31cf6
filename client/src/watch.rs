//! Watches: changes as they happen, over as many connections as it takes.
//!
//! When a connection breaks, the watch continues at any node, after the last revision that it received completely. If it
//! had already given a part of the next revision, it skips that part: all nodes send the changes of a revision in the
//! same order.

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

/// A node that sends nothing for this long is gone: nodes report progress more often.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The longest pause between connections that bring nothing new.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// An event of a watch.
#[derive(Clone, Debug)]
pub enum WatchEvent {
    /// A key was set.
    Put {
        /// The key and its new value.
        item: Item,
        /// The previous value, if [`Watch::prev`] asked for it. `None`: the key did not exist.
        prev: Option<Item>,
    },
    /// A key was deleted.
    Delete {
        /// The key.
        key: String,
        /// The revision of the deletion.
        revision: u64,
        /// As with [`WatchEvent::Put`].
        prev: Option<Item>,
    },
    /// All changes up to this revision have been given. This event comes first, and from time to time while nothing changes.
    Progress {
        /// The revision.
        revision: u64,
    },
}

impl WatchEvent {
    /// The store's revision after it.
    pub fn revision(&self) -> u64 {
        match self {
            WatchEvent::Put { item, .. } => item.revision,
            WatchEvent::Delete { revision, .. } | WatchEvent::Progress { revision } => *revision,
        }
    }
}

/// Why a watch has stopped.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum WatchError {
    /// The next changes were compacted. Read the current values, then watch from the revision after them.
    #[error("the next changes were compacted; the oldest that can be watched is revision {}", .oldest_revision + 1)]
    Compacted {
        /// The oldest readable revision.
        oldest_revision: u64,
    },
    /// The endpoints now belong to another cluster, with revisions of its own. Read the current values and start a new
    /// watch.
    #[error(
        "the endpoints now belong to another cluster ({0}); read the current values and start a new watch"
    )]
    OtherCluster(String),
    /// No node continued the watch before the client's deadline. [`Watch::next`] tries again.
    #[error("the watch failed: {0}")]
    Failed(Cause),
}

/// A watch. [`Watch::next`] gives one event after the other.
#[derive(Debug)]
#[must_use = "a watch does nothing until `next` is called"]
pub struct Watch {
    client: Client,
    /// Parameters of the URL's query, encoded.
    query: Vec<String>,
    prev: bool,
    from: Option<u64>,
    /// The next connection while it is being made, at most one. It stays here if `next` is cancelled.
    opening: JoinSet<Result<(Response, String), Cause>>,
    connection: Option<Connection>,
    ready: VecDeque<WatchEvent>,
    /// What comes after those.
    ended: Option<WatchError>,
    /// The cluster that is watched.
    cluster: Option<String>,
    /// The last revision that was received completely.
    last: Option<u64>,
    /// How many events of the revision after that were given.
    given: usize,
    /// How many connections in a row brought nothing new.
    in_vain: u32,
}

#[derive(Debug)]
struct Connection {
    answer: Response,
    endpoint: String,
    parser: Parser,
    /// How many events come again that were given on an earlier connection.
    again: usize,
    has_given: bool,
    /// When something was last received.
    heard: Instant,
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
            given: 0,
            in_vain: 0,
        }
    }

    /// Starts with the changes of this revision instead of the next change. The revision may be one of the future.
    pub fn from(mut self, revision: u64) -> Watch {
        self.from = Some(revision);
        self
    }

    /// Ends after the changes of this revision: the last event is a [`WatchEvent::Progress`] of it.
    pub fn until(mut self, revision: u64) -> Watch {
        self.query.push(format!("until={revision}"));
        self
    }

    /// Only changes that set a key.
    pub fn puts(mut self) -> Watch {
        self.query.push("events=put".to_owned());
        self
    }

    /// Only changes that delete a key.
    pub fn deletes(mut self) -> Watch {
        self.query.push("events=delete".to_owned());
        self
    }

    /// Events have the previous value, too.
    pub fn prev(mut self) -> Watch {
        self.query.push("prev".to_owned());
        self.prev = true;
        self
    }

    /// Waits for the next event. It can be cancelled without losing an event, and called again after [`WatchError::Failed`].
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
            let silent = connection.heard + SILENCE_MAX;
            match tokio::time::timeout_at(silent.into(), connection.answer.chunk()).await {
                Ok(Ok(Some(piece))) => {
                    connection.heard = Instant::now();
                    for received in connection.parser.take(&piece) {
                        if let Err(error) = self.receive(received) {
                            self.connection = None;
                            self.ended = Some(error);
                            break;
                        }
                    }
                }
                // The connection ended, broke, or went silent.
                Ok(Ok(None) | Err(_)) | Err(_) => self.connection = None,
            }
        }
    }

    async fn connect(&mut self) -> Result<(), WatchError> {
        if self.opening.is_empty() {
            self.begin_to_connect();
        }
        let opened = match self.opening.join_next().await {
            Some(Ok(opened)) => opened,
            Some(Err(error)) => Err(Cause::Invalid(format!("the connection was given up: {error}"))),
            None => return Ok(()), // unreachable: one has just been started
        };
        let (answer, endpoint) = opened.map_err(|cause| match cause.problem() {
            Some(problem) if problem.code == Code::Compacted => {
                WatchError::Compacted { oldest_revision: problem.oldest_revision.unwrap_or_default() }
            }
            _ => WatchError::Failed(cause),
        })?;
        if let Some(cluster) = text(answer.headers(), header::CLUSTER)
            && self.cluster.get_or_insert_with(|| cluster.to_owned()) != cluster
        {
            return Err(WatchError::OtherCluster(cluster.to_owned()));
        }
        let (parser, again, heard) = (Parser::default(), self.given, Instant::now());
        self.connection = Some(Connection { answer, endpoint, parser, again, has_given: false, heard });
        Ok(())
    }

    fn begin_to_connect(&mut self) {
        let pause = match self.in_vain {
            0 => Duration::ZERO,
            // Exponential back-off, of which at least half.
            times => PAUSE_MAX
                .min(Duration::from_millis(50) * 2u32.saturating_pow(times))
                .mul_f64(0.5 + f64::from(random()) / f64::from(u32::MAX) / 2.0),
        };
        self.in_vain = self.in_vain.saturating_add(1);
        let mut query = self.query.clone();
        query.extend(self.from.map(|from| format!("from={from}")));
        let mut request = plain(Method::GET, format!("/v1/watch?{}", query.join("&")), Retry::Harmless);
        request.headers.extend(self.last.map(|last| ("last-event-id", last.to_string())));
        let client = self.client.clone();
        self.opening.spawn(async move {
            tokio::time::sleep(pause).await;
            client.transport().open(&request, client.timeout()).await
        });
    }

    fn receive(&mut self, received: Received) -> Result<(), WatchError> {
        let Some(connection) = &mut self.connection else { return Ok(()) };
        let foreign = |endpoint: &str, what: String| {
            WatchError::Failed(Cause::Foreign { endpoint: endpoint.to_owned(), what })
        };
        let endpoint = connection.endpoint.clone();
        let wrong = |error: serde_json::Error| foreign(&endpoint, error.to_string());
        let event = match received.kind.as_str() {
            "put" => {
                let Previous { prev } = serde_json::from_str(&received.data).map_err(wrong)?;
                WatchEvent::Put { item: serde_json::from_str(&received.data).map_err(wrong)?, prev }
            }
            "delete" => {
                let DeleteEvent { key, revision, prev } =
                    serde_json::from_str(&received.data).map_err(wrong)?;
                WatchEvent::Delete { key, revision, prev }
            }
            "progress" => {
                let ProgressEvent { revision } = serde_json::from_str(&received.data).map_err(wrong)?;
                WatchEvent::Progress { revision }
            }
            "compacted" => {
                let CompactedEvent { oldest_revision } =
                    serde_json::from_str(&received.data).map_err(wrong)?;
                return Err(WatchError::Compacted { oldest_revision });
            }
            _ => return Ok(()), // an event that this version does not know
        };
        let is_change = !matches!(event, WatchEvent::Progress { .. });
        // The first progress only says where the connection starts.
        if is_change || std::mem::replace(&mut connection.has_given, true) {
            self.in_vain = 0;
        }
        let is_told_again = is_change && connection.again > 0;
        connection.again -= usize::from(is_told_again);
        if !is_told_again {
            self.given += usize::from(is_change);
            self.ready.push_back(event);
        }
        if let Some(id) = received.id {
            let id = id.parse().map_err(|_| foreign(&endpoint, format!("`{id}` is no revision")))?;
            if is_change {
                (self.given, connection.again) = (0, 0);
            }
            self.last = Some(self.last.map_or(id, |last| last.max(id)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    /// Each connection gets one event, and then nothing more.
    async fn silent_server() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let mut open = Vec::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.read(&mut [0; 4096]).await;
                let revision = open.len();
                let event = format!("id: {revision}\nevent: progress\ndata: {{\"revision\":{revision}}}\n\n");
                let answer = format!("HTTP/1.1 200 OK\r\nbalsa-revision: 1\r\n\r\n{event}");
                stream.write_all(answer.as_bytes()).await.unwrap();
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
        connection.heard = connection.heard.checked_sub(SILENCE_MAX).unwrap();
        let next = tokio::time::timeout(SILENCE_MAX / 2, watch.next()).await;
        assert_eq!(next.unwrap().unwrap().revision(), 1, "from the next connection");
    }
}
