//! Backups: the whole state of this node's store, as a stream with checksums and an end mark
//! ([`balsa_wire::backup`]).
//!
//! The backup is no older than the request: a read index is confirmed, and the store applies it and flushes
//! its state. The store's engine then keeps a snapshot of that state. A separate low-priority thread reads
//! it, at a limited rate and no faster than the client reads. If the stream cannot continue, the connection
//! breaks, so that an incomplete backup never looks complete. A backup that holds up disk space is
//! [cancelled](crate::limits::pins).

use crate::context::RequestContext;
use crate::error::Error;
use crate::limits::pins::{FilePin, PinKind};
use crate::read::permit::Permit;
use crate::state::Service;
use balsa_backup::Ancestry;
use balsa_engine::limit::Limit;
use balsa_engine::status::Status;
use balsa_shell::fair::FairPermit;
use balsa_shell::metrics::Metrics;
use balsa_shell::pace::Pace;
use balsa_store::access::ALL;
use balsa_store::command::Permission;
use balsa_store::{Access, SnapshotSource};
use balsa_wire::backup::{Extensions, Header, Trailer, Writer};
use bytes::Bytes;
use futures_util::Stream;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

/// How long the store may take to flush its state before a backup.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);
/// The size of a backup chunk in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// The capacity of the queue between the backup thread and the client's connection. The thread waits while
/// the queue is full.
const QUEUE_PARTS: usize = 8;
/// How often the backup thread retries while the queue is full.
const QUEUE_POLL: Duration = Duration::from_millis(1);
/// How often the backup thread checks its pin while it waits for the rate limit.
const PACE_POLL: Duration = Duration::from_millis(100);
/// How long a client may read nothing before its backup is cancelled, which releases the store's snapshot.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// How a backup ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BackupEnding {
    /// The end frame is the last part of the backup.
    EndFrame,
    /// A [`Trailer`] follows the end frame.
    Trailer,
}

impl RequestContext {
    /// Starts a backup that contains every write acknowledged so far. Returns its header and its bytes.
    pub async fn start_backup(&self, ending: BackupEnding) -> Result<(Header, BackupStream), Error> {
        let service = &self.service;
        self.authorize(Permission::Read, ALL).await?;
        let permit = service.limiters.backups.try_acquire(self.trace.holder()).ok_or(Limit::Backups)?;

        // This check only spares the store a flush for a request that will be denied.
        self.confirm_read().await?;
        self.authorize_backup(self.view().access())?;
        let source = service.flush_for_backup().await?;

        // The snapshot may contain a password that exists neither before nor after it.
        self.authorize_backup(&source.read_access()?)?;
        service.stream_backup(source, PinKind::Backup, ending, Some(permit))
    }

    fn authorize_backup(&self, access: &Access) -> Result<(), Error> {
        self.view_if(|caller| caller.check_backup(access).map(|()| Permit::NO_KEYS))?;
        Ok(())
    }
}

impl Service {
    /// Starts a scheduled backup. It needs no permit, so it never keeps a client from taking a backup.
    pub async fn start_scheduled_backup(&self) -> Result<(Header, BackupStream), Error> {
        self.handle.confirm_read(Instant::now() + self.limits.request_timeout).await?;
        let source = self.flush_for_backup().await?;
        self.stream_backup(source, PinKind::ScheduledBackup, BackupEnding::EndFrame, None)
    }

    /// Flushes the store, and returns a snapshot of it.
    async fn flush_for_backup(&self) -> Result<SnapshotSource, Error> {
        let flushing = self.handle.begin_backup(Instant::now() + FLUSH_TIMEOUT);
        let flushed = tokio::time::timeout(FLUSH_TIMEOUT, flushing).await;
        Ok(flushed.map_err(|_| Limit::BackupFlushTime)??)
    }

    /// Streams a snapshot as a backup. The backup thread holds `permit` until it ends.
    fn stream_backup(
        &self,
        source: SnapshotSource,
        kind: PinKind,
        ending: BackupEnding,
        permit: Option<FairPermit>,
    ) -> Result<(Header, BackupStream), Error> {
        let status = self.handle.status();
        let header = describe(&status, &source);
        let mut extensions = Extensions::default();
        extensions.sha256_trailer = ending == BackupEnding::Trailer;
        Ancestry::decode(status.ancestors.iter().map(|id| id.0), &status.origins)
            .add_to_header(&mut extensions);

        let reader = BackupReader {
            source,
            pin: self.pins().register(kind),
            ending,
            pace: Arc::clone(&self.limiters.backup_pace),
            metrics: Arc::clone(&self.metrics),
            _permit: permit,
        };
        let stream = reader.start(&header, extensions)?;
        Ok((header, stream))
    }
}

fn describe(status: &Status, source: &SnapshotSource) -> Header {
    let position = source.position();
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

/// A part of the backup stream.
enum Part {
    More(Bytes),
    Last(Bytes),
}

/// The minimum rate at which a client must read a backup, averaged over [`RATE_WINDOW`]. Slower clients are
/// disconnected, because the store must keep all data that was replaced since the backup began.
const SLOWEST_BYTES_PER_SECOND: u64 = 256 << 10;
const RATE_WINDOW: Duration = Duration::from_secs(60);

/// Measures how fast a client reads a backup.
struct ReadRate {
    since: Instant,
    bytes: u64,
    /// Time spent waiting for the client to read the backup, in the current measurement window.
    waited: Duration,
}

impl ReadRate {
    fn begin(now: Instant) -> ReadRate {
        ReadRate { since: now, bytes: 0, waited: Duration::ZERO }
    }

    /// Records that the client has read `bytes` of the backup, after a wait of `waited`. Returns whether the
    /// client reads too slowly.
    fn is_too_slow(&mut self, now: Instant, bytes: usize, waited: Duration) -> bool {
        self.bytes += bytes as u64;
        self.waited += waited;
        let took = now - self.since;
        if took < RATE_WINDOW {
            return false;
        }

        // A low rate may also be due to this node's disk or rate limit, for which the client is not to blame.
        let is_client_the_bottleneck = self.waited >= took / 2;
        let is_slow = self.bytes < SLOWEST_BYTES_PER_SECOND * took.as_secs();
        *self = ReadRate::begin(now);
        is_client_the_bottleneck && is_slow
    }
}

/// The thread that reads the store's snapshot for a backup and passes it to the client's connection.
struct BackupReader {
    source: SnapshotSource,
    pin: FilePin,
    ending: BackupEnding,
    pace: Arc<Pace>,
    metrics: Arc<Metrics>,
    _permit: Option<FairPermit>,
}

impl BackupReader {
    /// Starts the backup thread, and returns a stream of the data that it reads.
    fn start(self, header: &Header, extensions: Extensions) -> Result<BackupStream, Error> {
        let (parts, received) = mpsc::channel(QUEUE_PARTS);
        let (writer, first) = Writer::begin_with(header, extensions);
        let Header { revision, keys, .. } = *header;

        let was_cancelled = Arc::new(AtomicBool::new(false));
        let stream = BackupStream { received, is_complete: false, was_cancelled: Arc::clone(&was_cancelled) };

        self.metrics.backups_in_progress.inc();
        let metrics = Arc::clone(&self.metrics);
        let run = move || {
            let started = Instant::now();
            let metrics = Arc::clone(&self.metrics);
            let pin = self.pin.clone();
            let outcome = self.run(writer, first.into(), &parts);
            // The stream reads this once `parts` has been dropped.
            was_cancelled.store(pin.check().is_err(), Ordering::Release);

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
            Ok(_) => Ok(stream),
            Err(error) => {
                metrics.backups_in_progress.dec();
                Err(Error::Store(format!("cannot start a thread: {error}")))
            }
        }
    }

    /// Sends the whole backup, starting with the encoded header `first`. The error is the reason to log.
    fn run(mut self, mut writer: Writer, first: Bytes, parts: &mpsc::Sender<Part>) -> Result<(), String> {
        balsa_sys::lower_thread_priority();
        let pin = &self.pin;
        let send = |part| send_within(parts, part, STALL_TIMEOUT, pin);
        let mut trailer = (self.ending == BackupEnding::Trailer).then(Trailer::default);
        let mut send_more = |bytes: Bytes| {
            if let Some(trailer) = &mut trailer {
                trailer.update(&bytes);
            }
            send(Part::More(bytes))
        };

        send_more(first)?;
        let mut rate = ReadRate::begin(Instant::now());
        while let Some(chunk) = self.source.next_chunk(CHUNK_BYTES).map_err(|error| error.to_string())? {
            let bytes = chunk.len();
            sleep_until(self.pace.reserve(bytes), pin)?;

            let head = Bytes::copy_from_slice(&writer.chunk(&chunk));
            self.metrics.backup_sent_bytes.inc_by((head.len() + bytes) as u64);
            let ready = Instant::now();
            send_more(head)?;
            send_more(chunk)?;

            let sent = Instant::now();
            if rate.is_too_slow(sent, bytes, sent - ready) {
                return Err(format!("the client read less than {SLOWEST_BYTES_PER_SECOND} bytes per second"));
            }
        }

        let mut last = writer.end();
        if let Some(mut trailer) = trailer {
            trailer.update(&last);
            last.extend(trailer.finish());
        }
        send(Part::Last(last.into()))
    }
}

/// Blocks until `time`, or fails once the backup is cancelled.
fn sleep_until(time: Instant, pin: &FilePin) -> Result<(), String> {
    while let Some(left) = time.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
        pin.check().map_err(|limit| limit.to_string())?;
        std::thread::sleep(left.min(PACE_POLL));
    }
    Ok(())
}

/// Queues a part of a backup, and blocks while the queue is full. Fails once the backup is cancelled. It polls,
/// because tokio's blocking send has no timeout.
fn send_within(
    parts: &mpsc::Sender<Part>,
    mut part: Part,
    timeout: Duration,
    pin: &FilePin,
) -> Result<(), String> {
    let started = Instant::now();
    loop {
        pin.check().map_err(|limit| limit.to_string())?;
        part = match parts.try_send(part) {
            Ok(()) => return Ok(()),
            Err(TrySendError::Closed(_)) => return Err("the client disconnected".to_owned()),
            Err(TrySendError::Full(part)) if started.elapsed() < timeout => part,
            Err(TrySendError::Full(_)) => return Err(format!("the client stopped reading for {timeout:?}")),
        };
        std::thread::sleep(QUEUE_POLL);
    }
}

/// The error for a backup stream that ended before the backup was complete.
#[derive(Debug, thiserror::Error)]
pub enum IncompleteBackup {
    /// The backup held up disk space.
    #[error("the backup was cancelled: {}", Limit::PinnedFiles)]
    Cancelled,
    /// The client was too slow, or the store could not be read.
    #[error("the backup is incomplete; the node's log has the cause")]
    Failed,
}

/// The byte stream of a backup. It ends with an error if the backup is incomplete.
#[derive(Debug)]
pub struct BackupStream {
    received: mpsc::Receiver<Part>,
    is_complete: bool,
    was_cancelled: Arc<AtomicBool>,
}

impl BackupStream {
    /// Returns whether the stream has yielded the last part of the backup.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Returns the next bytes of the backup, for a caller outside the async runtime.
    pub fn blocking_next(&mut self) -> Option<Result<Bytes, IncompleteBackup>> {
        if self.is_complete {
            return None;
        }
        let part = self.received.blocking_recv();
        Some(self.unwrap_part(part))
    }

    fn unwrap_part(&mut self, part: Option<Part>) -> Result<Bytes, IncompleteBackup> {
        self.is_complete = matches!(part, Some(Part::Last(_)));
        match part {
            Some(Part::More(bytes) | Part::Last(bytes)) => Ok(bytes),
            None if self.was_cancelled.load(Ordering::Acquire) => Err(IncompleteBackup::Cancelled),
            None => Err(IncompleteBackup::Failed),
        }
    }

    /// Returns a stream whose backup thread failed after it had sent `bytes`.
    #[cfg(any(test, feature = "testing"))]
    pub fn interrupted_after(bytes: Bytes) -> BackupStream {
        let (parts, received) = mpsc::channel(1);
        assert!(parts.try_send(Part::More(bytes)).is_ok());
        BackupStream { received, is_complete: false, was_cancelled: Arc::default() }
    }
}

impl Stream for BackupStream {
    type Item = Result<Bytes, IncompleteBackup>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_complete {
            return Poll::Ready(None);
        }
        self.received.poll_recv(cx).map(|part| Some(self.unwrap_part(part)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::pins::{GRACE, Pins};
    use crate::service_without_engine;
    use balsa_store::command::{self, Command, Operation, Put};
    use balsa_store::{MemoryRows, Store, StoreConfig};
    use futures_util::TryStreamExt;

    #[tokio::test]
    async fn a_backup_that_nobody_reads_ends_when_it_is_cancelled_and_names_the_cause() {
        // Each value is a chunk of its own, so the backup does not fit into the queue.
        let mut store = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).unwrap();
        for index in 1..=QUEUE_PARTS as u64 {
            let put = Put {
                key: index.to_string().into(),
                value: vec![b'1'; CHUNK_BYTES].into(),
                ..Put::default()
            };
            store.apply(index, &command::encode(&Command::of(Operation::Put(put)))).unwrap();
        }
        store.flush().unwrap();

        let service = service_without_engine();
        let started =
            service.stream_backup(store.begin_snapshot(), PinKind::Backup, BackupEnding::EndFrame, None);
        let (_, stream) = started.unwrap();
        let release = async {
            while stream.received.len() < QUEUE_PARTS {
                tokio::time::sleep(QUEUE_POLL).await;
            }
            while !service.pins().charge(GRACE).is_empty() {
                tokio::time::sleep(QUEUE_POLL).await;
            }
        };
        tokio::time::timeout(STALL_TIMEOUT / 4, release).await.unwrap();

        let error = stream.try_collect::<Vec<Bytes>>().await.unwrap_err().to_string();
        assert!(error.contains("short of disk space"), "{error}");
    }

    #[test]
    fn a_client_that_stops_reading_is_disconnected() {
        let (parts, _unread) = mpsc::channel(1);
        let pin = Pins::default().register(PinKind::Backup);
        let send = || send_within(&parts, Part::More(Bytes::new()), Duration::from_millis(10), &pin);
        assert_eq!(send(), Ok(()));
        assert_eq!(send().unwrap_err(), "the client stopped reading for 10ms");
    }

    #[test]
    fn slow_clients_are_disconnected_but_not_if_the_node_is_slow() {
        let began = Instant::now();
        let (half, whole) = (began + RATE_WINDOW / 2, began + RATE_WINDOW);
        let enough = (SLOWEST_BYTES_PER_SECOND * RATE_WINDOW.as_secs()) as usize;
        let is_too_slow = |bytes, waited| {
            let mut rate = ReadRate::begin(began);
            assert!(!rate.is_too_slow(half, 0, RATE_WINDOW / 4));
            rate.is_too_slow(whole, bytes, waited)
        };
        assert!(is_too_slow(enough - 1, RATE_WINDOW / 4));
        assert!(!is_too_slow(enough, RATE_WINDOW / 4));
        assert!(!is_too_slow(0, Duration::ZERO), "the node is slow, not the client");
    }
}
