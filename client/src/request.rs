//! Request builders for single keys and for `clear`. Set the options, then `.await` the builder to send it.

use crate::client::{Client, RequestFuture};
use crate::error::{Cause, ReadError, WriteError};
use crate::fence::{Condition, Fence};
use crate::transport::{BufferedResponse, Request, Retry, parse, plain, text};
use balsa_wire::kv::{ClearAnswer, DeleteAnswer, IncrementAnswer, Item, PutAnswer};
use balsa_wire::problem::Code;
use balsa_wire::txn::{KeyOp, Op, OpResult, PutOp};
use balsa_wire::{base64, percent};
use bytes::Bytes;
use reqwest::Method;
use serde::Serialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::future::IntoFuture;
use std::time::Duration;

impl Client {
    /// Adds `by` to the integer in a key, exactly once. A missing key counts as 0, and the key keeps its
    /// lease.
    pub async fn increment(&self, key: &str, by: i64) -> Result<IncrementAnswer, WriteError> {
        let target = key_target("increment", key, &[&format!("by={by}")]).map_err(WriteError::NotApplied)?;
        self.write(&plain(Method::POST, target, Retry::Deduplicated)).await
    }

    /// Adds to a counter like [`Client::increment`]. If the key does not expire yet, it is deleted after
    /// `ttl`; later calls do not extend that time.
    pub async fn increment_with_ttl(
        &self,
        key: &str,
        by: i64,
        ttl: Duration,
    ) -> Result<IncrementAnswer, WriteError> {
        let query = format!("by={by}&ttl={}ms", ttl.as_millis());
        let target = key_target("increment", key, &[&query]).map_err(WriteError::NotApplied)?;
        self.write(&plain(Method::POST, target, Retry::Deduplicated)).await
    }

    /// Reads a key. The read is linearizable by default, and resolves to `None` if the key does not exist.
    pub fn get(&self, key: impl Into<String>) -> Get {
        Get { client: self.clone(), key: key.into(), stale: false, revision: None }
    }

    /// Sets a key to `value`, serialized as JSON.
    pub fn put(&self, key: impl Into<String>, value: &(impl Serialize + ?Sized)) -> Put {
        let body = match serde_json::value::to_raw_value(value) {
            Ok(value) => Ok(Bytes::from(format!("{{\"value\":{value}}}"))),
            Err(error) => Err(Cause::Invalid(format!("the value cannot be serialised as JSON: {error}"))),
        };
        Put {
            change: Change::new(self.clone(), key.into()),
            content_type: "application/json".to_owned(),
            body,
        }
    }

    /// Sets a key to raw bytes with a content type such as `text/plain`.
    pub fn put_raw(&self, key: impl Into<String>, content_type: &str, bytes: impl Into<Bytes>) -> Put {
        // Reject `application/json` for raw values: with that content type, the node expects the body to have
        // the form `{"value": ...}`.
        let is_json = content_type.split(';').next().is_some_and(|kind| kind.trim() == "application/json");
        let body = if is_json {
            Err(Cause::Invalid("use `put` for a JSON value".to_owned()))
        } else {
            Ok(bytes.into())
        };
        Put { change: Change::new(self.clone(), key.into()), content_type: content_type.to_owned(), body }
    }

    /// Deletes a key. It is not an error if the key does not exist.
    pub fn delete(&self, key: impl Into<String>) -> Delete {
        Delete(Change::new(self.clone(), key.into()))
    }

    /// Deletes all keys.
    pub fn clear(&self) -> Clear {
        Clear(self.clone())
    }
}

/// A value as stored bytes, returned by [`Get::raw`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Raw {
    /// The stored bytes. For a JSON value, this is its text.
    pub bytes: Bytes,
    /// The value's content type, such as `application/json`.
    pub content_type: String,
    /// The revision of the key's last change.
    pub revision: u64,
}

/// A request to read one key. `.await` sends it.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless it is awaited"]
pub struct Get {
    client: Client,
    key: String,
    stale: bool,
    revision: Option<u64>,
}

impl Get {
    /// Reads the contacted node's local state without a quorum. This is faster, but the value may be out of
    /// date.
    pub fn stale(mut self) -> Get {
        self.stale = true;
        self
    }

    /// Reads the key as it was at `revision`. If the store has not reached that revision yet, the read waits
    /// for it.
    pub fn at_revision(mut self, revision: u64) -> Get {
        self.revision = Some(revision);
        self
    }

    /// Returns the value's bytes and content type instead of an [`Item`].
    pub fn raw(self) -> GetRaw {
        GetRaw(self)
    }

    /// Sends the request. Returns `None` if the key does not exist.
    async fn response(self, raw: bool) -> Result<Option<BufferedResponse>, ReadError> {
        let mut query = Vec::new();
        if self.stale {
            query.push("consistency=stale");
        }
        if raw {
            query.push("raw");
        }
        let revision = self.revision.map(|revision| format!("revision={revision}"));
        query.extend(revision.as_deref());
        let target = key_target("kv", &self.key, &query).map_err(|cause| ReadError { cause })?;

        let request = plain(Method::GET, target, Retry::Idempotent);
        match self.client.transport().call(&request, self.client.timeout()).await {
            Ok(response) => Ok(Some(response)),
            Err((_, cause)) if cause.code() == Some(Code::KeyNotFound) => Ok(None),
            Err((_, cause)) => Err(ReadError { cause }),
        }
    }
}

impl IntoFuture for Get {
    type Output = Result<Option<Item>, ReadError>;
    type IntoFuture = RequestFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let response = self.response(false).await?;
            response.map(|response| parse(&response).map_err(|cause| ReadError { cause })).transpose()
        })
    }
}

/// A request to read one key's stored bytes. `.await` sends it.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless it is awaited"]
pub struct GetRaw(Get);

impl IntoFuture for GetRaw {
    type Output = Result<Option<Raw>, ReadError>;
    type IntoFuture = RequestFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let Some(response) = self.0.response(true).await? else { return Ok(None) };

            let etag = text(&response.headers, "etag").map(|etag| etag.trim_matches('"'));
            let Some(revision) = etag.and_then(|etag| etag.parse().ok()) else {
                let what = "a value without its revision (ETag)".to_owned();
                return Err(ReadError { cause: Cause::Foreign { endpoint: response.endpoint, what } });
            };

            let content_type = text(&response.headers, "content-type").unwrap_or("application/octet-stream");
            Ok(Some(Raw { content_type: content_type.to_owned(), bytes: response.body, revision }))
        })
    }
}

/// The expiry of a key after a put.
#[derive(Clone, Copy, Debug)]
enum Expiry {
    Lease(u64),
    Ttl(Duration),
    Keep,
}

/// The options that [`Put`] and [`Delete`] share.
#[derive(Clone, Debug)]
struct Change {
    client: Client,
    key: String,
    condition: Option<Condition>,
    prev: bool,
    expiry: Option<Expiry>,
    fence: Option<Fence>,
}

impl Change {
    fn new(client: Client, key: String) -> Change {
        Change { client, key, condition: None, prev: false, expiry: None, fence: None }
    }

    /// Builds the HTTP request for a write without a fence, apart from its body.
    fn request(&self, method: Method) -> Result<Request, WriteError> {
        let expiry = self.expiry.map(|expiry| match expiry {
            Expiry::Lease(lease) => format!("lease={lease}"),
            Expiry::Ttl(ttl) => format!("ttl={}ms", ttl.as_millis()),
            Expiry::Keep => "lease=keep".to_owned(),
        });
        let mut query = Vec::new();
        if self.prev {
            query.push("prev");
        }
        query.extend(expiry.as_deref());
        let target = key_target("kv", &self.key, &query).map_err(WriteError::NotApplied)?;

        let mut request = plain(method, target, Retry::Deduplicated);
        request.headers.extend(self.condition.map(|condition| match condition {
            Condition::Revision(revision) => ("if-match", format!("\"{revision}\"")),
            Condition::Exists => ("if-match", "*".to_owned()),
            Condition::Absent => ("if-none-match", "*".to_owned()),
        }));
        Ok(request)
    }
}

/// A request to set one key. `.await` sends it.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless it is awaited"]
pub struct Put {
    change: Change,
    content_type: String,
    /// The request body, or the reason why the value is invalid, which is returned when the put is awaited.
    body: Result<Bytes, Cause>,
}

impl Put {
    /// Writes only if the key was last modified at `revision` (compare-and-swap).
    pub fn if_revision(mut self, revision: u64) -> Put {
        self.change.condition = Some(Condition::Revision(revision));
        self
    }

    /// Writes only if the key does not exist.
    pub fn if_absent(mut self) -> Put {
        self.change.condition = Some(Condition::Absent);
        self
    }

    /// Writes only if the key exists.
    pub fn if_exists(mut self) -> Put {
        self.change.condition = Some(Condition::Exists);
        self
    }

    /// Attaches the key to a lease ([`crate::recipes::KeptLease::lease`]), so that it is deleted when the
    /// lease expires or is revoked.
    pub fn lease(mut self, lease: u64) -> Put {
        self.change.expiry = Some(Expiry::Lease(lease));
        self
    }

    /// Deletes the key after `ttl`, unless it is overwritten first.
    pub fn ttl(mut self, ttl: Duration) -> Put {
        self.change.expiry = Some(Expiry::Ttl(ttl));
        self
    }

    /// Keeps the key's current lease or TTL. By default, overwriting a key removes its expiry.
    pub fn keep_lease(mut self) -> Put {
        self.change.expiry = Some(Expiry::Keep);
        self
    }

    /// Writes only while a lock is held, and fails with `Code::LockLost` otherwise. Cannot be combined with
    /// [`Put::ttl`] or [`Put::keep_lease`].
    pub fn fence(mut self, fence: impl Into<Fence>) -> Put {
        self.change.fence = Some(fence.into());
        self
    }

    /// Includes the key's previous value in the response.
    pub fn prev(mut self) -> Put {
        self.change.prev = true;
        self
    }

    async fn send(self) -> Result<PutAnswer, WriteError> {
        // Only a transaction can have a lock as its condition.
        if let Change { client, key, condition, prev, fence: Some(fence), .. } = &self.change {
            let put = self.to_op().map_err(WriteError::NotApplied)?;
            let (done, prev) = fence.write(client, key, Op::Put(put), *condition, *prev).await?;
            return Ok(PutAnswer { key: key.clone(), revision: done.revision, prev });
        }

        let mut request = self.change.request(Method::PUT)?;
        request.body = self.body.map_err(WriteError::NotApplied)?;
        request.headers.push(("content-type", self.content_type));
        self.change.client.write(&request).await
    }

    /// Returns this put as an operation of a transaction.
    fn to_op(&self) -> Result<PutOp, Cause> {
        let lease = match self.change.expiry {
            None => None,
            Some(Expiry::Lease(lease)) => Some(lease),
            Some(_) => return Err(Cause::Invalid("a fenced write can have a lease, but no TTL".to_owned())),
        };
        let body = self.body.clone()?;
        let put = PutOp { key: self.change.key.clone(), lease, ..PutOp::default() };

        if self.content_type != "application/json" {
            return Ok(PutOp {
                value_base64: Some(base64::encode(&body)),
                content_type: Some(self.content_type.clone()),
                ..put
            });
        }

        // The body has the form `{"value": ...}`, but the operation takes the bare value.
        let mut fields: BTreeMap<String, Box<RawValue>> =
            serde_json::from_slice(&body).map_err(|error| Cause::Invalid(error.to_string()))?;
        Ok(PutOp { value: fields.remove("value"), ..put })
    }
}

impl IntoFuture for Put {
    type Output = Result<PutAnswer, WriteError>;
    type IntoFuture = RequestFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

/// A request to delete one key. `.await` sends it.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless it is awaited"]
pub struct Delete(Change);

impl Delete {
    /// Deletes the key only if it was last modified at `revision`.
    pub fn if_revision(mut self, revision: u64) -> Delete {
        self.0.condition = Some(Condition::Revision(revision));
        self
    }

    /// Makes the request fail if the key does not exist.
    pub fn if_exists(mut self) -> Delete {
        self.0.condition = Some(Condition::Exists);
        self
    }

    /// Deletes the key only while a lock is held, and fails with `Code::LockLost` otherwise.
    pub fn fence(mut self, fence: impl Into<Fence>) -> Delete {
        self.0.fence = Some(fence.into());
        self
    }

    /// Includes the deleted value in the response.
    pub fn prev(mut self) -> Delete {
        self.0.prev = true;
        self
    }
}

impl IntoFuture for Delete {
    type Output = Result<DeleteAnswer, WriteError>;
    type IntoFuture = RequestFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            if let Change { client, key, condition, prev, fence: Some(fence), .. } = &self.0 {
                let (done, prev) = fence
                    .write(client, key, Op::Delete(KeyOp { key: key.clone() }), *condition, *prev)
                    .await?;
                let deleted =
                    matches!(done.results.first(), Some(OpResult::Delete(result)) if result.deleted);
                return Ok(DeleteAnswer { key: key.clone(), deleted, revision: done.revision, prev });
            }

            let request = self.0.request(Method::DELETE)?;
            self.0.client.write(&request).await
        })
    }
}

/// A request to delete all keys. `.await` sends it.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless it is awaited"]
pub struct Clear(Client);

impl IntoFuture for Clear {
    type Output = Result<ClearAnswer, WriteError>;
    type IntoFuture = RequestFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let request = plain(Method::POST, "/clear".to_owned(), Retry::Deduplicated);
        Box::pin(async move { self.0.write(&request).await })
    }
}

/// Builds the URL path and query for a key. Rejects keys that a URL cannot express.
fn key_target(route: &str, key: &str, query: &[&str]) -> Result<String, Cause> {
    if key.is_empty() {
        return Err(Cause::Invalid("the key is empty".to_owned()));
    }
    // URL parsers resolve these two path segments, even if they are percent-encoded.
    if key == "." || key == ".." {
        return Err(Cause::Invalid(format!("the key `{key}` cannot be written in a URL; use another one")));
    }

    let separator = if query.is_empty() { "" } else { "?" };
    Ok(format!("/v1/{route}/{}{separator}{}", percent::encode_path(key), query.join("&")))
}
