//! A call being handled: who asks, and what every answer says about this node.

use super::messages::ResponseHeader;
use super::refusal::Refusal;
use crate::http::ApiState;
use crate::http::Denied;
use crate::http::asker::Asker;
use crate::http::audit::Entry;
use crate::http::caller::Caller;
use crate::http::stream::Way;
use balsa_store::View;
use balsa_store::command::{Answer, Operation, Steps};
use hyper::Method;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Where etcd's clients put their token.
const TOKEN: HeaderName = HeaderName::from_static("token");
/// How they ask for [`needs_leader`].
const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");

/// Whether the caller wants its streams to end when there is no leader.
pub(super) fn needs_leader(headers: &HeaderMap) -> bool {
    headers.get(HAS_LEADER).is_some_and(|said| said == "true")
}

/// Makes a caller one without a token.
pub(super) fn forget_token(headers: &mut HeaderMap) {
    headers.remove(TOKEN);
    headers.remove(AUTHORIZATION);
}

/// What all calls share. Cheap to clone.
#[derive(Clone)]
pub(super) struct Etcd {
    pub(super) api: ApiState,
    /// How far this node's port for etcd's API is from that for clients. It is the same on all members.
    pub(super) port_offset: i32,
}

impl Etcd {
    /// Counts a refusal, and notes it in the audit log if it is because of who asks.
    pub(super) fn note_refusal(&self, way: Way, path: &str, refusal: &Refusal) {
        if let Some(reason) = refusal.rejected {
            self.api.metrics().reject(reason);
        }
        if let Some(denied) = &refusal.denied {
            let (status, why) = (refusal.http_status().as_u16(), Some(&denied.to_string()[..]));
            self.api.audit(&Entry {
                caller: denied.whom(),
                way,
                method: &Method::POST,
                path,
                status,
                why,
                change: None,
            });
        }
    }
}

/// How a client reaches this node, and the name that its certificate proves.
#[derive(Clone, Default)]
pub(super) struct Whence {
    pub(super) way: Way,
    pub(super) certified: Option<Arc<str>>,
}

/// See above.
pub(super) struct Call {
    asker: Asker,
    pub(super) etcd: Etcd,
    pub(super) whence: Whence,
    /// See [`needs_leader`].
    pub(super) needs_leader: bool,
    has_written: AtomicBool,
    is_noted: AtomicBool,
}

impl Deref for Call {
    type Target = Asker;

    fn deref(&self) -> &Asker {
        &self.asker
    }
}

impl Call {
    /// Finds out who has sent these headers.
    pub(super) async fn new(etcd: &Etcd, headers: &mut HeaderMap, whence: Whence) -> Result<Call, Refusal> {
        // Through the gateway, the token comes without a scheme.
        let shown = headers.get(TOKEN).or_else(|| headers.get(AUTHORIZATION));
        let token = shown.and_then(|shown| shown.to_str().ok()).filter(|shown| !shown.contains(' '));
        if let Some(shown) = token.and_then(|token| HeaderValue::from_str(&format!("Bearer {token}")).ok()) {
            headers.insert(AUTHORIZATION, shown);
        }
        let asker = Asker::of(&etcd.api, headers, whence.way, whence.certified.as_deref()).await?;
        Ok(Call::of(asker, etcd, whence, needs_leader(headers)))
    }

    fn of(asker: Asker, etcd: &Etcd, whence: Whence, needs_leader: bool) -> Call {
        let (has_written, is_noted) = Default::default();
        Call { asker, etcd: etcd.clone(), whence, needs_leader, has_written, is_noted }
    }

    /// Another call of the same caller, which begins now.
    pub(super) fn again(&self) -> Call {
        Call::of(self.asker.again(), &self.etcd, self.whence.clone(), self.needs_leader)
    }

    /// Whether it may have changed something.
    pub(super) fn has_written(&self) -> bool {
        self.has_written.load(Ordering::Relaxed)
    }

    /// It matters to everybody, so it is worth a line in the audit log.
    pub(super) fn note(&self) {
        self.is_noted.store(self.etcd.api.tls().is_some(), Ordering::Relaxed);
    }

    /// Writes that line.
    pub(super) fn audit(&self, path: &str, status: u16) {
        if self.is_noted.load(Ordering::Relaxed) {
            let (caller, way) = (&self.caller.for_audit()[..], self.whence.way);
            self.etcd.api.audit(&Entry {
                caller,
                way,
                method: &Method::POST,
                path,
                status,
                why: None,
                change: None,
            });
        }
    }

    /// The same call with other headers.
    pub(super) async fn again_as(&self, mut headers: HeaderMap) -> Result<Call, Refusal> {
        Call::new(&self.etcd, &mut headers, self.whence.clone()).await
    }

    /// What an answer says about this node, which has read or written at this revision.
    pub(super) fn header(&self, revision: u64) -> Option<ResponseHeader> {
        let status = self.status();
        Some(ResponseHeader {
            cluster_id: status.cluster.map_or(0, |cluster| cluster.0),
            member_id: status.node.map_or(0, |node| node.0),
            revision: revision.cast_signed(),
            raft_term: status.term.0,
        })
    }

    /// Makes sure that the store has a revision, because clients take 0 for "unknown".
    pub(super) async fn begin(&self) -> Result<(), Refusal> {
        if self.view().revision() == 0 {
            let first = Steps { revision_min: 1, ..Steps::default() };
            Box::pin(self.write(None, Operation::Steps(first))).await?;
            Box::pin(self.confirm_read()).await?;
        }
        Ok(())
    }

    /// The newest state of the cluster, for a caller that passes `may`.
    pub(super) async fn newest(&self, may: impl Fn(&Caller) -> Result<(), Denied>) -> Result<View, Refusal> {
        self.state(false, may).await
    }

    /// The same; `is_stale`: as this node has it.
    pub(super) async fn state(
        &self,
        is_stale: bool,
        may: impl Fn(&Caller) -> Result<(), Denied>,
    ) -> Result<View, Refusal> {
        self.begin().await?;
        if is_stale {
            self.authorize_if(&may).await?;
            self.allow_stale_read().await?;
        } else {
            self.confirm_read().await?;
        }
        Ok(self.view_if(may)?)
    }

    /// Applies an operation. `size`: of its request, in bytes.
    pub(super) async fn apply(&self, operation: Operation, size: usize) -> Result<Answer, Refusal> {
        self.begin().await?;
        let _place = self.admit(size)?;
        self.has_written.store(true, Ordering::Relaxed);
        Ok(self.write(None, operation).await?.0)
    }
}
