//! Requests about one key: set options, then `.await`.

use crate::client::{Client, RequestFuture};
use crate::error::{Cause, ReadError, WriteError};
use crate::transport::{Answer, Request, Retry, parse, plain, text};
use balsa_wire::kv::{ClearAnswer, DeleteAnswer, Item, PutAnswer};
use balsa_wire::percent;
use balsa_wire::problem::Code;
use bytes::Bytes;
use reqwest::Method;
use serde::Serialize;
use std::future::IntoFuture;
use std::time::Duration;

impl Client {
    /// Reads a key. The read is linearizable by default, and resolves to `None` if the key does not exist.
    pub fn get(&self, key: impl Into<String>) -> Get {
        Get { client: self.clone(), key: key.into(), stale: false, revision: None }
    }

    /// Sets a key to `value`, serialized as JSON.
    pub fn put(&self, key: impl Into<String>, value: &(impl Serialize + ?Sized)) -> Put {
        let body =
            serde_json::value::to_raw_value(value).map(|value| Bytes::from(format!("{{\"value\":{value}}}")));
        Put {
            change: Change::new(self.clone(), key.into()),
            content_type: "application/json".to_owned(),
            body: body
                .map_err(|error| Cause::Invalid(format!("the value cannot be serialised as JSON: {error}"))),
        }
    }

    /// Sets a key to raw bytes with a content type such as `text/plain`.
    pub fn put_raw(&self, key: impl Into<String>, content_type: &str, bytes: impl Into<Bytes>) -> Put {
        // The node would expect a JSON body to have the form `{"value": ...}`.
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

/// A raw value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Raw {
    /// The bytes. For a JSON value, its text.
    pub bytes: Bytes,
    /// Their type.
    pub content_type: String,
    /// The revision of the key's last change.
    pub revision: u64,
}

/// A read of one key. `.await` sends it.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless it is awaited"]
pub struct Get {
    client: Client,
    key: String,
    stale: bool,
    revision: Option<u64>,
}

impl Get {
    /// Reads from the node that is asked, without a quorum: faster, but the value may be out of date.
    pub fn stale(mut self) -> Get {
        self.stale = true;
        self
    }

    /// Reads the key as it was at a revision of the store. Waits for a revision that has not been reached yet.
    pub fn at_revision(mut self, revision: u64) -> Get {
        self.revision = Some(revision);
        self
    }

    /// Gives the value's bytes and type instead of an [`Item`].
    pub fn raw(self) -> GetRaw {
        GetRaw(self)
    }

    async fn answer(self, raw: bool) -> Result<Option<Answer>, ReadError> {
        let mut query = Vec::new();
        if self.stale {
            query.push("consistency=stale");
        }
        if raw {
            query.push("raw");
        }
        let revision = self.revision.map(|revision| format!("revision={revision}"));
        query.extend(revision.as_deref());
        let target = key_target(&self.key, &query).map_err(|cause| ReadError { cause })?;
        let request = plain(Method::GET, target, Retry::Harmless);
        match self.client.transport().call(&request, self.client.timeout()).await {
            Ok(answer) => Ok(Some(answer)),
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
            let answer = self.answer(false).await?;
            answer.map(|answer| parse(&answer).map_err(|cause| ReadError { cause })).transpose()
        })
    }
}

/// A read of one key's raw value. `.await` sends it.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless it is awaited"]
pub struct GetRaw(Get);

impl IntoFuture for GetRaw {
    type Output = Result<Option<Raw>, ReadError>;
    type IntoFuture = RequestFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let Some(answer) = self.0.answer(true).await? else { return Ok(None) };
            let etag = text(&answer.headers, "etag").map(|etag| etag.trim_matches('"'));
            let Some(revision) = etag.and_then(|etag| etag.parse().ok()) else {
                let what = "a value without its revision (ETag)".to_owned();
                return Err(ReadError { cause: Cause::Foreign { endpoint: answer.endpoint, what } });
            };
            let content_type = text(&answer.headers, "content-type").unwrap_or("application/octet-stream");
            Ok(Some(Raw { content_type: content_type.to_owned(), bytes: answer.body, revision }))
        })
    }
}

/// The condition of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Condition {
    Revision(u64),
    Exists,
    Absent,
}

/// What PUT and DELETE have in common.
#[derive(Clone, Debug)]
struct Change {
    client: Client,
    key: String,
    condition: Option<Condition>,
    prev: bool,
    /// When the key ends by itself, as a query parameter.
    ends: Option<String>,
}

impl Change {
    fn new(client: Client, key: String) -> Change {
        Change { client, key, condition: None, prev: false, ends: None }
    }

    fn request(&self, method: Method) -> Result<Request, WriteError> {
        let query: Vec<&str> = self.prev.then_some("prev").into_iter().chain(self.ends.as_deref()).collect();
        let target = key_target(&self.key, &query).map_err(WriteError::NotApplied)?;
        let mut request = plain(method, target, Retry::Recognised);
        request.headers.extend(self.condition.map(|condition| match condition {
            Condition::Revision(revision) => ("if-match", format!("\"{revision}\"")),
            Condition::Exists => ("if-match", "*".to_owned()),
            Condition::Absent => ("if-none-match", "*".to_owned()),
        }));
        Ok(request)
    }
}

/// A write of one key. `.await` sends it.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless it is awaited"]
pub struct Put {
    change: Change,
    content_type: String,
    body: Result<Bytes, Cause>,
}

impl Put {
    /// Only if the key is at this revision.
    pub fn if_revision(mut self, revision: u64) -> Put {
        self.change.condition = Some(Condition::Revision(revision));
        self
    }

    /// Only if the key does not exist.
    pub fn if_absent(mut self) -> Put {
        self.change.condition = Some(Condition::Absent);
        self
    }

    /// Only if the key exists.
    pub fn if_exists(mut self) -> Put {
        self.change.condition = Some(Condition::Exists);
        self
    }

    /// Deletes the key when this lease ends ([`crate::recipes::KeptLease::lease`]).
    pub fn lease(mut self, lease: u64) -> Put {
        self.change.ends = Some(format!("lease={lease}"));
        self
    }

    /// Deletes the key after this time, unless it is set again before.
    pub fn ttl(mut self, ttl: Duration) -> Put {
        self.change.ends = Some(format!("ttl={}ms", ttl.as_millis()));
        self
    }

    /// The key goes on to end when it would have ended before.
    pub fn keep_lease(mut self) -> Put {
        self.change.ends = Some("lease=keep".to_owned());
        self
    }

    /// The answer has the previous value, too.
    pub fn prev(mut self) -> Put {
        self.change.prev = true;
        self
    }
}

impl IntoFuture for Put {
    type Output = Result<PutAnswer, WriteError>;
    type IntoFuture = RequestFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut request = self.change.request(Method::PUT)?;
            request.body = self.body.map_err(WriteError::NotApplied)?;
            request.headers.push(("content-type", self.content_type));
            self.change.client.write(&request).await
        })
    }
}

/// A deletion of one key. `.await` sends it.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless it is awaited"]
pub struct Delete(Change);

impl Delete {
    /// Only if the key is at this revision.
    pub fn if_revision(mut self, revision: u64) -> Delete {
        self.0.condition = Some(Condition::Revision(revision));
        self
    }

    /// Only if the key exists; else it is an error.
    pub fn if_exists(mut self) -> Delete {
        self.0.condition = Some(Condition::Exists);
        self
    }

    /// The answer has the previous value, too.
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
            let request = self.0.request(Method::DELETE)?;
            self.0.client.write(&request).await
        })
    }
}

/// A deletion of all keys. `.await` sends it.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless it is awaited"]
pub struct Clear(Client);

impl IntoFuture for Clear {
    type Output = Result<ClearAnswer, WriteError>;
    type IntoFuture = RequestFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let request = plain(Method::POST, "/clear".to_owned(), Retry::Recognised);
        Box::pin(async move { self.0.write(&request).await })
    }
}

/// Path and query of a key.
fn key_target(key: &str, query: &[&str]) -> Result<String, Cause> {
    if key.is_empty() {
        return Err(Cause::Invalid("the key is empty".to_owned()));
    }
    if key == "." || key == ".." {
        return Err(Cause::Invalid(format!("the key `{key}` cannot be written in a URL; use another one")));
    }
    let mark = if query.is_empty() { "" } else { "?" };
    Ok(format!("/v1/kv/{}{mark}{}", percent::encode_path(key), query.join("&")))
}
