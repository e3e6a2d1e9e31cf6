//! Range requests: paginated reads and deletion of key ranges.

use crate::client::{Client, RequestFuture};
use crate::error::{Cause, ReadError, WriteError};
use crate::transport::{Retry, parse, plain, text};
use balsa_wire::header;
use balsa_wire::kv::Item;
use balsa_wire::percent;
use balsa_wire::problem::Outcome;
use balsa_wire::txn::{RangeAnswer, RangeDeleteAnswer};
use reqwest::Method;
use std::future::IntoFuture;

impl Client {
    /// Starts a range read. It covers all keys unless the methods of [`Range`] narrow it.
    pub fn range(&self) -> Range {
        Range { client: self.clone(), query: Vec::new(), cursor: None, is_over: false, cluster: None }
    }

    /// Deletes all keys that start with `prefix`, in batches. An empty prefix is rejected; use
    /// [`Client::clear`] instead.
    pub fn delete_prefix(&self, prefix: impl Into<String>) -> DeleteRange {
        // An empty prefix is left out of the query, so that the node rejects the request instead of deleting
        // every key.
        let prefix = prefix.into();
        let query = if prefix.is_empty() { Vec::new() } else { vec![("prefix", prefix)] };
        DeleteRange { client: self.clone(), query }
    }

    /// Deletes keys from `start` up to but not including `end`, in batches.
    pub fn delete_range(&self, start: impl Into<String>, end: impl Into<String>) -> DeleteRange {
        DeleteRange { client: self.clone(), query: vec![("start", start.into()), ("end", end.into())] }
    }
}

/// A paginated range read. All pages come from the same revision. `.await` returns all items, and
/// [`Range::page`] returns one page.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless it is awaited"]
pub struct Range {
    client: Client,
    query: Vec<(&'static str, String)>,
    cursor: Option<String>,
    is_over: bool,
    /// The ID of the cluster that has served the pages so far.
    pub(crate) cluster: Option<String>,
}

impl Range {
    fn with(mut self, name: &'static str, value: impl Into<String>) -> Range {
        self.query.push((name, value.into()));
        self
    }

    /// Restricts the range to keys that start with `prefix`.
    pub fn prefix(self, prefix: impl Into<String>) -> Range {
        self.with("prefix", prefix)
    }

    /// Starts the range at `key`, inclusive.
    pub fn start(self, key: impl Into<String>) -> Range {
        self.with("start", key)
    }

    /// Ends the range before `key`.
    pub fn end(self, key: impl Into<String>) -> Range {
        self.with("end", key)
    }

    /// Returns the keys in descending order.
    pub fn descending(self) -> Range {
        self.with("order", "desc")
    }

    /// Returns the keys without their values.
    pub fn keys_only(self) -> Range {
        self.with("keys_only", "true")
    }

    /// Sets the maximum number of items in each page of the range's results.
    pub fn limit(self, items: u32) -> Range {
        self.with("limit", items.to_string())
    }

    /// Reads the range as it was at this revision.
    pub fn revision(self, revision: u64) -> Range {
        self.with("revision", revision.to_string())
    }

    /// Continues an earlier read after the page that returned `cursor`, at that page's revision. The bounds
    /// and the order must be the same. This lets a web service hand the cursor to its own client.
    pub fn cursor(self, cursor: impl Into<String>) -> Range {
        self.with("cursor", cursor)
    }

    /// Reads the contacted node's local state without a quorum. This is faster, but values may be out of
    /// date.
    pub fn stale(self) -> Range {
        self.with("consistency", "stale")
    }

    /// Fetches the next page of the range's results, or returns `None` after the last page.
    pub async fn page(&mut self) -> Result<Option<RangeAnswer>, ReadError> {
        if self.is_over {
            return Ok(None);
        }
        let response = self.fetch(&[]).await?;
        self.cursor.clone_from(&response.cursor);
        self.is_over = !response.more;
        Ok(Some(response))
    }

    /// Fetches the next page of a directory-style listing, in which keys are grouped into folders that end
    /// with `delimiter`. Returns `None` after the last page.
    pub async fn level(&mut self, delimiter: &str) -> Result<Option<RangeAnswer>, ReadError> {
        if self.is_over {
            return Ok(None);
        }
        let response = self.fetch(&[("delimiter", delimiter.to_owned())]).await?;
        self.cursor.clone_from(&response.cursor);
        self.is_over = !response.more;
        Ok(Some(response))
    }

    /// Counts the keys in the range.
    pub async fn count(mut self) -> Result<u64, ReadError> {
        let mut count = 0;
        loop {
            let response = self.fetch(&[("count_only", "true".to_owned())]).await?;
            count += response.count.unwrap_or_default();
            if !response.more {
                return Ok(count);
            }
            self.cursor = response.cursor;
        }
    }

    /// Fetches the page at the cursor, with the query parameters `extra` in addition to the range's own.
    async fn fetch(&mut self, extra: &[(&'static str, String)]) -> Result<RangeAnswer, ReadError> {
        let cursor = self.cursor.iter().map(|cursor| ("cursor", cursor.clone()));
        // The cursor of a later page encodes the revision, and replaces the cursor that the read began with.
        let is_replaced = |name: &str| self.cursor.is_some() && matches!(name, "revision" | "cursor");
        let query = self.query.iter().filter(|(name, _)| !is_replaced(name)).cloned();
        let target = target("/v1/kv", query.chain(cursor).chain(extra.iter().cloned()));

        let request = plain(Method::GET, target, Retry::Idempotent);
        let sent = self.client.transport().call(&request, self.client.timeout()).await;
        let response = sent.map_err(|(_, cause)| ReadError { cause })?;

        // The cursor holds a revision, which means something else in another cluster.
        let cluster = text(&response.headers, header::CLUSTER).map(str::to_owned);
        if self.cursor.is_some() && self.cluster != cluster {
            let what = "the cluster was replaced between two pages".to_owned();
            return Err(ReadError { cause: Cause::Foreign { endpoint: response.endpoint, what } });
        }
        self.cluster = cluster;
        parse(&response).map_err(|cause| ReadError { cause })
    }
}

impl IntoFuture for Range {
    type Output = Result<Vec<Item>, ReadError>;
    type IntoFuture = RequestFuture<Self::Output>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut items = Vec::new();
            while let Some(page) = self.page().await? {
                items.extend(page.items);
            }
            Ok(items)
        })
    }
}

/// A request to delete a range of keys. `.await` sends it, and returns the revisions of all batches for
/// [`Client::undo`].
///
/// Each batch of 1,000 keys is a write with its own timeout and retries. If the deletion stops after some
/// batches, the error is [`WriteError::Unknown`].
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless it is awaited"]
pub struct DeleteRange {
    client: Client,
    query: Vec<(&'static str, String)>,
}

impl DeleteRange {
    /// Deletes the batch at the cursor of `total`, and adds the result to `total`, which has no cursor after
    /// the last batch. The outcome of an error concerns only this batch.
    #[doc(hidden)]
    pub async fn next_batch(&self, total: &mut RangeDeleteAnswer) -> Result<(), WriteError> {
        let mut query = self.query.clone();
        query.push(("one_batch", "true".to_owned()));
        if let Some(cursor) = &total.cursor {
            query.push(("cursor", cursor.clone()));
        }

        let request = plain(Method::DELETE, target("/v1/kv", query.into_iter()), Retry::Deduplicated);
        let batch: RangeDeleteAnswer = self.client.write(&request).await?;

        total.deleted += batch.deleted;
        total.revision = batch.revision;
        total.revisions.merge(&batch.revisions);
        total.cursor = batch.cursor;
        Ok(())
    }
}

impl IntoFuture for DeleteRange {
    type Output = Result<RangeDeleteAnswer, WriteError>;
    type IntoFuture = RequestFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut total = RangeDeleteAnswer::default();
            loop {
                match self.next_batch(&mut total).await {
                    Ok(()) if total.cursor.is_none() => return Ok(total),
                    Ok(()) => {}
                    Err(error) if error.outcome() == Outcome::NotApplied && total.deleted == 0 => {
                        return Err(error);
                    }
                    // Even if this batch was applied, further ones may remain.
                    Err(error) => return Err(error.into_partial()),
                }
            }
        })
    }
}

/// Appends percent-encoded query parameters to a path.
fn target(path: &str, query: impl Iterator<Item = (&'static str, String)>) -> String {
    let pairs: Vec<String> =
        query.map(|(name, value)| format!("{name}={}", percent::encode_segment(&value))).collect();
    if pairs.is_empty() { path.to_owned() } else { format!("{path}?{}", pairs.join("&")) }
}
