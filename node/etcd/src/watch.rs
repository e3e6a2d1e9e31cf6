//! etcd's Watch service: any number of watches on one stream. [`Multiplex`] decides what to send next, and
//! this module encodes the responses.
//!
//! A stream only runs while its connection can send more. A client that does not read therefore holds up only
//! its own watches, which later catch up from history.
//!
//! A client resumes a watch from the last revision that it was sent. Unlike etcd, Balsa compacts by default,
//! so a quiet watch could not be resumed after many unrelated writes. Such a watch is therefore sent
//! unrequested progress notifications, but only when automatic compaction is about to pass its revision, and
//! before this node ends the stream.
//!
//! A stream that does not require a leader stays open without a quorum. Periodic progress notifications
//! pause, because each needs a quorum's confirmation.

mod denied;
mod reply;

pub(crate) use denied::reject;

use crate::call::Call;
use crate::error::EtcdError;
use crate::kv::span;
use crate::messages::{WatchCreateRequest, WatchRequest, WatchResponse};
use crate::protocol::Messages;
use crate::require_leader;
use balsa_engine::status::Phase;
use balsa_service::{Caller, Error, Permissions, Watcher};
use balsa_shell::watch::{
    self, ChangedWatches, EndReason, Filter, Head, Keys, Multiplex, RegisterError, Step, WithoutQuorum,
};
use balsa_store::HistoryError;
use balsa_store::access::end_of_prefix;
use balsa_store::command::{Permission, RejectReason, Span};
use bytes::Bytes;
use futures_util::future::{BoxFuture, Fuse, FutureExt};
use futures_util::stream::{self, StreamExt};
use prost::Message;
use reply::WatchReply;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::watch::Receiver;
use tonic::Code;

/// Approximate size of each fragment of a large watch response, in bytes, for clients that accept fragments.
const FRAGMENT_BYTES: usize = 1 << 20;
/// The approximate memory limit for the requests of a stream that are handled together, and share one
/// ReadIndex.
const REQUESTS_BYTES: usize = 32 << 10;
/// The watch ID in responses that apply to no watch, or to all watches of the stream.
const NO_WATCH: i64 = -1;

// The filters of a watch request.
const NO_PUT: i32 = 0;
const NO_DELETE: i32 = 1;

/// Serves a watch stream until the client disconnects, or an error makes the client move to another node.
pub(crate) fn serve(call: Arc<Call>, requests: Messages<WatchRequest>) -> Messages<WatchReply> {
    let watcher = Watcher::new(&call.context);
    let mut head = watcher.subscribe();
    let seen = *head.borrow_and_update();
    let session = Box::new(Session {
        leader_lost: require_leader::lost(&call).fuse(),
        call,
        watcher,
        requests: requests.fuse(),
        responses: VecDeque::new(),
        multiplex: Multiplex::default(),
        watches: BTreeMap::new(),
        next_id: 0,
        changed: ChangedWatches::default(),
        head,
        seen,
        refreshed: Instant::now(),
        ending: None,
    });
    Box::pin(stream::try_unfold(session, |mut session| async {
        Ok(session.next().await?.map(|response| (response, session)))
    }))
}

/// The state of one watch stream: its incoming requests and its watches.
struct Session {
    call: Arc<Call>,
    watcher: Watcher,
    requests: stream::Fuse<Messages<WatchRequest>>,
    /// Queued responses. They are sent before any other work, so nothing comes between the fragments of a
    /// response.
    responses: VecDeque<WatchReply>,
    multiplex: Multiplex,
    watches: BTreeMap<i64, WatchSettings>,
    next_id: i64,
    /// Reports the watches that may have new events.
    changed: ChangedWatches,
    head: Receiver<Head>,
    /// The state of the watch hub (which distributes changes to watches) when it last woke all watches of
    /// this stream.
    seen: Head,
    /// When all watches were last sent a progress notification to stay ahead of age-based history compaction.
    refreshed: Instant,
    leader_lost: Fuse<BoxFuture<'static, ()>>,
    ending: Option<StreamEnd>,
}

/// The pending end of a watch stream. The watches get a last progress notification before the stream ends.
struct StreamEnd {
    error: EtcdError,
    has_last_round_begun: bool,
}

/// How a new watch determines the current revision.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    /// This node first catches up with the cluster.
    AfterReadIndex,
    /// This node has already caught up since the request arrived.
    Local,
}

/// The options of a watch.
struct WatchSettings {
    span: Span,
    with_prev: bool,
    with_progress: bool,
    with_fragments: bool,
}

impl Session {
    /// Returns the next watch response, or `None` if the client has closed its side of the stream and no
    /// watch is left.
    async fn next(&mut self) -> Result<Option<WatchReply>, EtcdError> {
        while self.responses.is_empty() {
            match self.multiplex.next(self.watcher.ring()) {
                // When the stream is ending, drop a watch that is still catching up, so that it does not
                // delay the failover of the other watches.
                Some(Step::ReadHistory(id)) if self.ending.is_some() => self.multiplex.abandon(id),
                Some(Step::ReadHistory(id)) => self.read_history(id).await?,
                Some(step) => self.carry_out(step)?,
                None if self.requests.is_done() && self.watches.is_empty() => break,
                None if self.ending.is_some() => self.finish()?,
                None => self.begin_round().await?,
            }
        }
        Ok(self.responses.pop_front())
    }

    /// Begins a round (one pass over the stream's watches that have something to send), and handles the
    /// client's requests, if any. Waits for new work if the round has none.
    async fn begin_round(&mut self) -> Result<(), EtcdError> {
        while let Some(Some(ids)) = self.changed.next().now_or_never() {
            ids.for_each(|id| self.multiplex.wake(id));
        }
        let followed = self.watcher.followed();
        let has_work = self.multiplex.begin_round(self.head.borrow().newest);
        self.reauthorize()?;

        // Reauthorizing may have queued cancellations, which must not wait either.
        let has_work = has_work || !self.responses.is_empty();
        let owes_progress = self.multiplex.owes_progress();
        tokio::select! {
            biased;
            _ = self.head.changed() => self.follow_hub(),
            () = &mut self.leader_lost => {
                self.ending = Some(StreamEnd { error: EtcdError::no_leader(), has_last_round_begun: false });
            }
            request = self.requests.next(), if !self.requests.is_done() => {
                if let Some(request) = request {
                    let requests = self.with_ready_requests(request?)?;
                    Box::pin(self.handle(requests)).await?;
                }
            }
            // With work to do, the round starts at once, unless this task has to yield to others.
            () = tokio::task::coop::consume_budget(), if has_work => {}
            Some(()) = async { self.changed.next().await.map(|ids| ids.for_each(|id| self.multiplex.wake(id))) } => {}
            () = followed, if owes_progress => {}
        }
        Ok(())
    }

    /// Handles a notification from the watch hub that concerns all watches, such as shutdown or the loss of
    /// the leader.
    fn follow_hub(&mut self) {
        let head = *self.head.borrow_and_update();
        let before = std::mem::replace(&mut self.seen, head);
        let without_quorum = if self.call.needs_leader { WithoutQuorum::End } else { WithoutQuorum::Wait };
        if let Some(reason) = head.endings.since(&before.endings, without_quorum) {
            let why =
                if reason == EndReason::Stopping { EtcdError::stopped() } else { EtcdError::no_leader() };
            let error = why.for_watches(self.call.needs_leader);
            self.ending = Some(StreamEnd { error, has_last_round_begun: false });
            return;
        }

        self.multiplex.wake_all();
        if head.proofs > before.proofs {
            // A quorum has confirmed this node's revision, so the periodic progress notifications are due.
            for (id, _) in self.watches.iter().filter(|(_, watch)| watch.with_progress) {
                self.multiplex.request_progress(*id);
            }
        }
        self.refresh_before_compaction(head.newest.revision);
    }

    /// Sends a progress notification to watches that would resume from the older half of the history that
    /// automatic compaction keeps.
    fn refresh_before_compaction(&mut self, newest: u64) {
        let limits = self.call.context.limits();
        if limits.history_age.is_some_and(|age| self.refreshed.elapsed() >= age / 2) {
            self.refreshed = Instant::now();
            self.multiplex.request_progress_if_behind(newest);
        } else {
            self.multiplex.request_progress_if_behind(newest.saturating_sub(limits.history_revisions / 2));
        }
    }

    /// Begins the last pass over the watches of a stream that is ending, or returns the error that ends the
    /// stream once that pass is over.
    fn finish(&mut self) -> Result<(), EtcdError> {
        if let Some(ending) = self.ending.take_if(|ending| ending.has_last_round_begun) {
            return Err(ending.error);
        }
        if let Some(ending) = &mut self.ending {
            ending.has_last_round_begun = true;
        }

        let head = self.head.borrow().newest;
        self.multiplex.request_progress_if_behind(head.revision);
        self.multiplex.begin_round(head);
        self.reauthorize()
    }

    /// Returns `first`, followed by the requests that have already arrived.
    fn with_ready_requests(&mut self, first: WatchRequest) -> Result<Vec<WatchRequest>, EtcdError> {
        let memory = |request: &WatchRequest| size_of::<WatchRequest>() + request.encoded_len();
        let mut bytes = memory(&first);
        let mut requests = vec![first];
        while bytes < REQUESTS_BYTES
            && let Some(request) = self.requests.next().now_or_never().flatten().transpose()?
        {
            bytes += memory(&request);
            requests.push(request);
        }
        Ok(requests)
    }

    /// Handles requests that have arrived together. Once this node has caught up for the first new watch, it
    /// is recent enough for the others.
    async fn handle(&mut self, requests: Vec<WatchRequest>) -> Result<(), EtcdError> {
        let mut start = Start::AfterReadIndex;
        for request in requests {
            if let Some(create) = request.create_request {
                let response = self.create(create, start).await?;
                if !response.canceled {
                    start = Start::Local;
                }
                self.responses.push_back(WatchResponse { created: true, ..response }.into());
            } else if let Some(cancel) = request.cancel_request {
                self.cancel(cancel.watch_id, 0, "");
            } else if request.progress_request.is_some() && !self.watches.is_empty() {
                self.multiplex.request_stream_progress(self.call.newest_revision());
            }
        }
        Ok(())
    }

    /// Creates a watch or rejects it. A transient error ends the whole stream, because a client retries only
    /// after its stream has ended.
    async fn create(&mut self, create: WatchCreateRequest, start: Start) -> Result<WatchResponse, EtcdError> {
        if create.watch_id != 0 && self.watches.contains_key(&create.watch_id) {
            return Ok(self.canceled(NO_WATCH, "mvcc: duplicate watch ID provided on the WatchStream"));
        }
        let (span, filter) = match parse_create(&create) {
            Ok(parsed) => parsed,
            Err(error) => return Ok(self.canceled(NO_WATCH, &error.message)),
        };

        let registration = match self.watcher.register(filter) {
            Ok(registration) => registration,
            Err(RegisterError::Closed) => return Err(EtcdError::stopped()),
            Err(full) => {
                let full = EtcdError::from(Error::from(full));
                self.call.context.service.count_rejection(&full.report);
                return Ok(self.canceled(NO_WATCH, &full.message));
            }
        };

        let call = self.call.next_request();
        let newest = current_revision(&call, &span, start).await;
        call.finish("/etcdserverpb.Watch/Watch", newest.as_ref().err());
        let newest = match newest {
            Ok(newest) => newest,
            Err(error) if error.is_transient() => return Err(error.for_watches(call.needs_leader)),
            Err(error) => return Ok(self.canceled(NO_WATCH, &error.message)),
        };

        // A watch ID of 0 lets the server choose one, and a start revision of 0 means "now".
        let id = if create.watch_id == 0 { self.free_id() } else { create.watch_id };
        let after = create.start_revision.unsigned_abs().checked_sub(1).unwrap_or(newest);
        self.multiplex.add(id, registration.cursor(after));
        let watch = WatchSettings {
            span,
            with_prev: create.prev_kv,
            with_progress: create.progress_notify,
            with_fragments: create.fragment,
        };
        self.changed.add(id, registration);
        self.watches.insert(id, watch);
        Ok(self.response(id, newest))
    }

    /// Allocates the next watch ID that the client has not chosen itself.
    fn free_id(&mut self) -> i64 {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Cancels the watches that the caller is no longer authorized for. Runs after reading newer changes, and
    /// before sending them.
    fn reauthorize(&mut self) -> Result<(), EtcdError> {
        match self.watcher.reauthorize() {
            Permissions::Unchanged => return Ok(()),
            // Make the client reconnect, because it may have a newer token by now.
            Permissions::Expired => return Err(EtcdError::stopped()),
            Permissions::Changed => {}
        }

        let is_rejected = |watch: &WatchSettings| {
            self.watcher.caller().check(Permission::Read, (&watch.span).into()).is_err()
        };
        let rejected: Vec<i64> =
            self.watches.iter().filter(|(_, watch)| is_rejected(watch)).map(|(id, _)| *id).collect();

        // A canceled watch ends for good, but a client that reconnects logs in again and resumes its watches.
        if !rejected.is_empty() && self.watcher.caller().revocation().is_some() {
            return Err(EtcdError::stopped());
        }
        for id in rejected {
            self.cancel(id, 0, "etcdserver: permission denied");
        }
        Ok(())
    }

    /// Lets the watches that are behind read history on the blocking pool, starting with the watch `id`.
    async fn read_history(&mut self, id: i64) -> Result<(), EtcdError> {
        let mut multiplex = std::mem::take(&mut self.multiplex);
        let steps;
        (steps, self.multiplex) = self
            .watcher
            .read_history(move |ring, view| (multiplex.read_history(id, ring, view), multiplex))
            .await
            // Any other error would make the client give up its watches instead of resuming them.
            .map_err(|_| EtcdError::stopped())?;
        self.reauthorize()?;
        steps.into_iter().try_for_each(|step| self.carry_out(step))
    }

    /// Queues the response for a step, unless its watch has been cancelled since.
    fn carry_out(&mut self, step: Step) -> Result<(), EtcdError> {
        match step {
            Step::Events(id, events) => self.send_events(id, events),
            Step::Progress(Some(id), _) if !self.watches.contains_key(&id) => {}
            Step::Progress(id, revision) => {
                self.responses.push_back(self.response(id.unwrap_or(NO_WATCH), revision).into())
            }
            // The revision's events are too large to send. Cancel the watch as if that revision were
            // compacted, which makes the client list the keys again.
            Step::TooLarge(id, revision) => self.cancel(id, revision + 1, ""),
            Step::Unreadable(id, HistoryError::Compacted { oldest }) => self.cancel(id, oldest + 1, ""),
            Step::Unreadable(_, error) => {
                tracing::error!(%error, "cannot read history; ending a watch");
                return Err(EtcdError::stopped());
            }
            Step::ReadHistory(id) => unreachable!("the caller reads the history of watch {id}"),
        }
        Ok(())
    }

    /// Cancels a watch. If compaction is the reason, `first` is the first revision that can still be watched.
    fn cancel(&mut self, id: i64, first: u64, why: &str) {
        if self.watches.remove(&id).is_none() {
            return;
        }
        self.changed.remove(id);
        self.multiplex.remove(id);
        self.responses.push_back(
            WatchResponse { compact_revision: first.cast_signed(), ..self.canceled(id, why) }.into(),
        );
    }

    /// Queues watch events as one response, or as fragments if the client accepts fragments.
    fn send_events(&mut self, id: i64, mut events: Vec<Arc<watch::Event>>) {
        let Some(watch) = self.watches.get(&id) else { return };
        let Some(last) = events.last() else { return };
        self.watcher.count_sent(&events);
        let head = self.response(id, last.revision);
        let unread = self.watcher.track_events(&events);

        // Queue all fragments but the last. A fragment has at least one event, however large that is.
        let mut start = 0;
        let mut bytes = 0;
        for (at, event) in events.iter().enumerate().filter(|_| watch.with_fragments) {
            let more = reply::encoded_len(event, watch.with_prev);
            if bytes > 0 && bytes + more > FRAGMENT_BYTES {
                let head = WatchResponse { fragment: true, ..head.clone() };
                self.responses.push_back(WatchReply::new(
                    head,
                    events[start..at].to_vec(),
                    watch.with_prev,
                    None,
                ));
                start = at;
                bytes = 0;
            }
            bytes += more;
        }

        // The last response holds `unread`, so that the timeout for sending the events covers all fragments.
        events.drain(..start);
        self.responses.push_back(WatchReply::new(head, events, watch.with_prev, unread));
    }

    fn response(&self, watch_id: i64, revision: u64) -> WatchResponse {
        WatchResponse { header: self.call.header(revision), watch_id, ..WatchResponse::default() }
    }

    fn canceled(&self, id: i64, why: &str) -> WatchResponse {
        WatchResponse {
            canceled: true,
            cancel_reason: why.to_owned(),
            ..self.response(id, self.call.context.service.revision())
        }
    }
}

/// Authorizes a new watch, and returns the revision after which it starts by default.
///
/// The read is linearizable, so that a client that has just written a key does not receive that write.
/// Without a quorum, a stream that does not require a leader uses this node's revision, because an error
/// would end all its watches.
async fn current_revision(call: &Call, span: &Span, start: Start) -> Result<u64, EtcdError> {
    let context = &call.context;
    call.context.trace.uses(span.into());
    let may_read = |caller: &Caller| caller.permit(Permission::Read, span.into());
    // A client cannot resume a watch from revision 0, which means "now".
    let may_be_stale = || {
        !call.needs_leader
            && context.status().phase == Phase::Running
            && context.service.revision() > 0
            && !context.service.is_damaged()
    };

    if start == Start::AfterReadIndex && !(context.service.is_leader_lost() && may_be_stale()) {
        match call.linearizable_view(may_read).await {
            Err(error) if error.code == Code::Unavailable && may_be_stale() => {}
            read => return Ok(read?.view().revision()),
        }
    }
    Ok(context.view_if(may_read).map_err(Error::from)?.view().revision())
}

/// Returns the key range and the event types that a watch request selects.
fn parse_create(create: &WatchCreateRequest) -> Result<(Span, Filter), EtcdError> {
    // Copy the key, because the request's bytes would keep the connection's buffer alive for as long as the
    // watch lasts.
    let key = Bytes::copy_from_slice(if create.key.is_empty() { &[0] } else { &create.key });
    let span = span(&key, &Bytes::copy_from_slice(&create.range_end))?;
    if create.start_revision < 0 {
        return Err(RejectReason::Compacted.into());
    }

    let keys = match span.end.clone() {
        None => Keys::One(key),
        Some(end) if end.is_empty() => Keys::Range(key, None),
        Some(end) if end <= key => {
            return Err(EtcdError::plain(Code::InvalidArgument, "mvcc: watcher range is empty"));
        }
        end if end == end_of_prefix(&key) => Keys::Prefix(key),
        end => Keys::Range(key, end),
    };

    let puts = !create.filters.contains(&NO_PUT);
    let deletes = !create.filters.contains(&NO_DELETE);
    Ok((span, Filter { keys, puts, deletes, prev: create.prev_kv }))
}
