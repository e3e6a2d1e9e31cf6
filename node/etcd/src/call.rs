//! The state of an etcd API call: the request context, and the conventions that all of etcd's methods share.

use crate::error::EtcdError;
use crate::idempotency;
use crate::messages::ResponseHeader;
use balsa_service::{
    AccessError, Authorization, AuthorizedView, Caller, Consistency, Credentials, Permit, RequestContext,
    RequestSummary, WriteOptions,
};
use balsa_store::command::{CommandResult, EtcdTxn, EtcdTxnDone, LeaseRevoked, Operation, RequestId};
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// How long a serializable read waits for the writes that this node has acknowledged on other connections.
const OTHER_WRITES_WAIT: Duration = Duration::from_millis(250);

/// The gRPC metadata key in which etcd's clients send their authentication token.
const TOKEN: HeaderName = HeaderName::from_static("token");

/// Reads a request's credentials. etcd's clients send the token without a scheme, in `token` or in
/// `Authorization`.
pub(crate) fn credentials<'a>(headers: &'a HeaderMap, certificate_name: Option<&'a str>) -> Credentials<'a> {
    let mut credentials = Credentials { certificate_name, ..Credentials::from_headers(headers) };

    // A value with a space starts with a scheme, as in `Bearer TOKEN`, and is no bare token.
    let value = headers.get(TOKEN).or_else(|| headers.get(AUTHORIZATION));
    if let Some(token) = value.and_then(|value| value.to_str().ok()).filter(|value| !value.contains(' ')) {
        credentials.authorization = Some(Authorization::Secret(token.into()));
    }
    credentials
}

/// Summarizes a finished call for the metrics and logs. `path` is the gRPC method's name or its JSON gateway
/// path.
pub(crate) fn summary<'a>(path: &'static str, error: Option<&'a EtcdError>) -> RequestSummary<'a> {
    let status = error.map_or(200, |error| error.http_status().as_u16());
    RequestSummary { method: "POST", route: path, path, status, error: error.map(|error| &*error.report) }
}

/// An etcd API call: a unary call, a stream, or one request on a stream.
pub(crate) struct Call {
    pub(crate) context: RequestContext,
    /// This node's etcd port minus its client port, from which the addresses that members have not reported
    /// are inferred.
    pub(crate) port_offset: i32,
    /// Whether the client wants the call to fail when this node has no leader.
    pub(crate) needs_leader: bool,
    /// The idempotency key of a `Put`, `DeleteRange` or `Txn`.
    pub(crate) idempotency_key: Option<String>,
    has_written: AtomicBool,
    /// The revision of the connection's last write.
    last_write: Arc<AtomicU64>,
}

impl Call {
    pub(crate) fn new(
        context: RequestContext,
        port_offset: i32,
        needs_leader: bool,
        last_write: Arc<AtomicU64>,
    ) -> Call {
        Call {
            last_write,
            context,
            port_offset,
            needs_leader,
            idempotency_key: None,
            has_written: AtomicBool::new(false),
        }
    }

    /// Creates the call state for the next request on a gRPC stream, with the same caller as the stream.
    pub(crate) fn next_request(&self) -> Call {
        Call::new(
            self.context.next_request(),
            self.port_offset,
            self.needs_leader,
            Arc::clone(&self.last_write),
        )
    }

    /// Records one request of a stream in the metrics and logs. The router records the stream as a whole.
    pub(crate) fn finish(&self, path: &'static str, error: Option<&EtcdError>) {
        // A message on a stream has no headers that could carry `Server-Timing`.
        let _: Option<HeaderValue> =
            self.context.service.finish_request(&self.context.trace, &summary(path, error));
    }

    /// Returns whether the call may have changed the store.
    pub(crate) fn has_written(&self) -> bool {
        self.has_written.load(Ordering::Relaxed)
    }

    /// Returns the header of a response that was read or written at `revision`.
    pub(crate) fn header(&self, revision: u64) -> Option<ResponseHeader> {
        let status = self.context.status();
        Some(ResponseHeader {
            cluster_id: status.cluster.map_or(0, |cluster| cluster.0),
            member_id: status.node.map_or(0, |node| node.0),
            revision: revision.cast_signed(),
            raft_term: status.term.0,
        })
    }

    /// Returns the newest revision that this node has applied or acknowledged, for a response that contains
    /// no keys.
    pub(crate) fn newest_revision(&self) -> u64 {
        self.context.service.revision().max(self.context.service.acknowledged_revision())
    }

    /// Ensures that the store's revision is above 0, because etcd's clients take revision 0 for "unknown".
    pub(crate) async fn ensure_revision(&self) -> Result<(), EtcdError> {
        if self.context.service.revision() == 0 && !self.context.service.is_damaged() {
            let first = EtcdTxn { revision_min: 1, ..EtcdTxn::default() };
            Box::pin(self.context.write::<CommandResult>(Operation::EtcdTxn(first), WriteOptions::default()))
                .await?;
            Box::pin(self.context.confirm_read()).await?;
        }
        Ok(())
    }

    /// Returns a view of the store for a linearizable read, if the caller passes the permission check
    /// `authorize`.
    pub(crate) async fn linearizable_view<'a>(
        &self,
        authorize: impl Fn(&Caller) -> Result<Permit<'a>, AccessError>,
    ) -> Result<AuthorizedView<'_>, EtcdError> {
        self.read_view(Consistency::Linearizable, authorize).await
    }

    /// Returns a view of the store for a read, if the caller passes the permission check `authorize`.
    pub(crate) async fn read_view<'a>(
        &self,
        consistency: Consistency,
        authorize: impl Fn(&Caller) -> Result<Permit<'a>, AccessError>,
    ) -> Result<AuthorizedView<'_>, EtcdError> {
        self.ensure_revision().await?;

        if consistency == Consistency::Stale {
            // An etcd member applies a write before it responds. A lagging follower keeps that promise only
            // within a connection.
            let context = &self.context;
            context.wait_for_write(self.last_write.load(Ordering::Relaxed), context.deadline()).await?;

            // Writes on other connections get a short wait, after which the read proceeds without them.
            let acknowledged = context.service.acknowledged_revision();
            let _ = context.wait_for_write(acknowledged, context.trace.started + OTHER_WRITES_WAIT).await;
        }

        Ok(self.context.read_if(consistency, authorize).await?)
    }

    /// Executes a write, and remembers its revision for the connection's later reads.
    pub(crate) async fn apply(&self, operation: Operation) -> Result<CommandResult, EtcdError> {
        let request_id = self.request_id(&operation);
        self.apply_as(request_id, operation).await
    }

    /// Returns the ID that identifies the retries of this call, if it has an idempotency key.
    pub(crate) fn request_id(&self, operation: &Operation) -> Option<RequestId> {
        self.idempotency_key.as_ref().map(|key| idempotency::request_id(key, operation))
    }

    /// Executes a write like [`Call::apply`], under the given ID.
    pub(crate) async fn apply_as(
        &self,
        request_id: Option<RequestId>,
        operation: Operation,
    ) -> Result<CommandResult, EtcdError> {
        self.ensure_revision().await?;
        // Set before the write starts, because a write whose outcome is unknown may still be applied.
        self.has_written.store(true, Ordering::Relaxed);
        let (result, _) =
            self.context.write(operation, WriteOptions { request_id, ..WriteOptions::default() }).await?;

        match &result {
            CommandResult::NoLease(missing) => {
                Box::pin(self.context.check_lease_owner(missing.lease)).await?
            }
            CommandResult::EtcdTxn(EtcdTxnDone { revision, .. })
            | CommandResult::LeaseRevoked(LeaseRevoked { revision, .. }) => {
                self.last_write.fetch_max(*revision, Ordering::Relaxed);
                self.context.service.acknowledge(*revision);
            }
            _ => {}
        }
        Ok(result)
    }
}
