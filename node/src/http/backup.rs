//! `GET /v1/backup`: the whole state of this node's store, as a stream with checksums and an end mark
//! ([`balsa_wire::backup`]).
//!
//! The backup is no older than the request: a read index is confirmed, and the store applies it and flushes its state. The
//! store's engine then keeps a snapshot of that state. A separate low-priority thread reads it, at a limited rate and no
//! faster than the client reads. If the stream cannot continue, the connection breaks, so that an incomplete backup never
//! looks complete.

use super::answer::Answer;
use super::answer_body::{AnswerBody, CutOff};
use super::call::Call;
use super::problem::Failure;
use super::{conditions, query, request_id};
use crate::metrics::Metrics;
use crate::pace::Pace;
use balsa_store::SnapshotSource;
use balsa_store::access::ALL;
use balsa_store::command::Can;
use balsa_wire::backup::{CONTENT_TYPE, Header, Writer};
use balsa_wire::header;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Frame;
use hyper::header::{CONTENT_DISPOSITION, HeaderName, HeaderValue};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// How long the store may take to flush its state.
const FLUSH_PATIENCE: Duration = Duration::from_secs(30);
/// The size of a chunk in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// The length of the queue between the thread and the connection. The thread waits while it is full.
const PARTS: usize = 8;

const BACKUP_REVISION: HeaderName = HeaderName::from_static(header::BACKUP_REVISION);

/// GET.
pub(super) async fn get(call: Call) -> Result<Answer, Failure> {
    query::parse(call.parts.uri.query(), &[])?;
    conditions::of_read_without_etag(&call.parts.headers)?;
    request_id::refuse(&call.parts.headers)?;
    call.authorize(Can::Read, ALL).await?;
    let Ok(place) = Arc::clone(&call.state.backups.places).try_acquire_owned() else {
        return Err(Failure::TooManyBackups);
    };
    call.confirm_read().await?;
    call.view_for(Can::Read, ALL)?;
    let begun = tokio::time::timeout(FLUSH_PATIENCE, call.state.handle.begin_backup()).await;
    let source = begun.map_err(|_| Failure::BackupNotBegun)??;
    let header = describe(&call, &source);
    let revision = header.revision;
    let name = format!("attachment; filename=\"balsa-{}-{revision}.backup\"", header.cluster);
    let thread = Thread {
        source,
        pace: Arc::clone(&call.state.backups.pace),
        metrics: Arc::clone(&call.state.metrics),
        _place: place,
    };
    let mut answer = Answer::text(CONTENT_TYPE, Bytes::new());
    answer.body = AnswerBody::Streamed(thread.start(&header)?.boxed_unsync());
    answer.revision = revision;
    answer.more = vec![
        (BACKUP_REVISION, HeaderValue::from(revision)),
        (CONTENT_DISPOSITION, HeaderValue::try_from(name).map_err(|_| Failure::Misfit)?),
    ];
    Ok(answer)
}

fn describe(call: &Call, source: &SnapshotSource) -> Header {
    let (status, position) = (call.state.handle.status(), source.position());
    Header {
        cluster: status.cluster.map_or_else(String::new, |id| id.to_string()),
        node: status.node.map_or_else(String::new, |id| id.to_string()),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        revision: position.revision,
        index: position.applied_index,
        time_ms: position.time_ms,
        feature_level: position.level(),
        digest: format!("{:032x}", position.digest),
        keys: source.live_keys(),
    }
}

/// A part of the stream.
enum Part {
    More(Bytes),
    Last(Bytes),
}

/// While a client reads, the store must keep all data that was replaced since. So a client that reads less than this per
/// second, over [`TEMPO_WINDOW`], is disconnected.
const SLOWEST_BYTES_PER_SECOND: u64 = 256 << 10;
const TEMPO_WINDOW: Duration = Duration::from_secs(60);

/// Measures how fast a client reads.
struct Tempo {
    since: Instant,
    bytes: u64,
    /// How much of the time since then was spent waiting for the client.
    waited: Duration,
}

impl Tempo {
    fn begin(now: Instant) -> Tempo {
        Tempo { since: now, bytes: 0, waited: Duration::ZERO }
    }

    /// Records that the client has read `bytes`, after a wait of `waited`. Returns whether it is too slow.
    fn is_too_slow(&mut self, now: Instant, bytes: usize, waited: Duration) -> bool {
        self.bytes += bytes as u64;
        self.waited += waited;
        let took = now - self.since;
        if took < TEMPO_WINDOW {
            return false;
        }
        let is_slow = self.waited >= took / 2 && self.bytes < SLOWEST_BYTES_PER_SECOND * took.as_secs();
        *self = Tempo::begin(now);
        is_slow
    }
}

/// The thread that reads the state and passes it to the connection.
struct Thread {
    source: SnapshotSource,
    pace: Arc<Pace>,
    metrics: Arc<Metrics>,
    _place: OwnedSemaphorePermit,
}

impl Thread {
    /// Starts the thread. Returns a body with the data that it reads.
    fn start(self, header: &Header) -> Result<Parts, Failure> {
        let (parts, received) = mpsc::channel(PARTS);
        let (writer, first) = Writer::begin(header);
        let (revision, keys) = (header.revision, header.keys);
        self.metrics.backups_in_progress.inc();
        let metrics = Arc::clone(&self.metrics);
        let run = move || {
            let (started, metrics) = (Instant::now(), Arc::clone(&self.metrics));
            let outcome = self.run(writer, first.into(), &parts);
            let took_ms = started.elapsed().as_millis() as u64;
            match outcome {
                Ok(()) => {
                    metrics.backups_sent.inc();
                    tracing::info!(revision, keys, took_ms, "sent a backup");
                }
                Err(reason) => {
                    metrics.backups_failed.inc();
                    tracing::warn!(revision, took_ms, reason, "a backup was not sent completely");
                }
            }
            metrics.backups_in_progress.dec();
        };
        match std::thread::Builder::new().name("balsa-backup".into()).spawn(run) {
            Ok(_) => Ok(Parts { received, is_whole: false }),
            Err(error) => {
                metrics.backups_in_progress.dec();
                Err(Failure::Store(format!("cannot start a thread: {error}")))
            }
        }
    }

    fn run(mut self, mut writer: Writer, first: Bytes, parts: &mpsc::Sender<Part>) -> Result<(), String> {
        balsa_background::give_way();
        let send = |part| parts.blocking_send(part).map_err(|_| "the client disconnected".to_owned());
        send(Part::More(first))?;
        let mut tempo = Tempo::begin(Instant::now());
        while let Some(chunk) = self.source.next_chunk(CHUNK_BYTES).map_err(|error| error.to_string())? {
            std::thread::sleep(self.pace.reserve(chunk.len()).saturating_duration_since(Instant::now()));
            let head = Bytes::copy_from_slice(&writer.chunk(&chunk));
            self.metrics.backup_sent_bytes.inc_by((head.len() + chunk.len()) as u64);
            let (bytes, ready) = (chunk.len(), Instant::now());
            send(Part::More(head))?;
            send(Part::More(chunk))?;
            let sent = Instant::now();
            if tempo.is_too_slow(sent, bytes, sent - ready) {
                return Err(format!("the client read less than {SLOWEST_BYTES_PER_SECOND} bytes per second"));
            }
        }
        send(Part::Last(writer.end().into()))
    }
}

/// The stream as a body. Without its last part it ends with an error, which breaks the connection.
#[derive(Debug)]
struct Parts {
    received: mpsc::Receiver<Part>,
    is_whole: bool,
}

impl hyper::body::Body for Parts {
    type Data = Bytes;
    type Error = CutOff;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, CutOff>>> {
        if self.is_whole {
            return Poll::Ready(None);
        }
        self.received.poll_recv(cx).map(|part| match part {
            Some(Part::More(bytes)) => Some(Ok(Frame::data(bytes))),
            Some(Part::Last(bytes)) => {
                self.is_whole = true;
                Some(Ok(Frame::data(bytes)))
            }
            None => Some(Err(CutOff)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_clients_are_disconnected_but_not_if_the_node_is_slow() {
        let began = Instant::now();
        let (half, whole) = (began + TEMPO_WINDOW / 2, began + TEMPO_WINDOW);
        let enough = (SLOWEST_BYTES_PER_SECOND * TEMPO_WINDOW.as_secs()) as usize;
        let is_too_slow = |bytes, waited| {
            let mut tempo = Tempo::begin(began);
            assert!(!tempo.is_too_slow(half, 0, TEMPO_WINDOW / 4));
            tempo.is_too_slow(whole, bytes, waited)
        };
        assert!(is_too_slow(enough - 1, TEMPO_WINDOW / 4));
        assert!(!is_too_slow(enough, TEMPO_WINDOW / 4));
        assert!(!is_too_slow(0, Duration::ZERO), "the node is slow, not the client");
    }
}
