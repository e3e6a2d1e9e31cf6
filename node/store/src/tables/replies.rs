//! The reply table: makes sure that a write with an idempotency key is applied only once.
//!
//! Everything here depends only on the log. A reply is kept for a fixed log time and never dropped earlier. If the table
//! is full, new keys are refused. Only the keys and their times are in memory. The replies, which may contain previous
//! values, are rows of the overlay and the row store.
//!
//! The removal of expired replies is spread over many entries, which has no visible effect: a lookup checks the time, and
//! a full table removes expired replies before it refuses anything.

use std::collections::{HashMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::system_rows::SmallTableLayers;
use crate::command::Reply;
use crate::error::StoreError;
use crate::format::rows::{self, ReplyRow, TABLE_REPLIES};
use crate::row_store::RowSnapshot;

/// The maximum number of expired replies that are removed with one entry.
pub(crate) const EXPIRED_PER_ENTRY: usize = 64;

/// How to treat a request with an id.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Admission {
    /// Not seen before, or forgotten: apply it and record its reply.
    New,
    /// Seen before: return this reply again.
    Replay(Reply),
    /// The id was already used for another request.
    Mismatch,
    /// Not seen before, but there is no room to record its reply.
    Full,
    /// The session, or this request of it, was forgotten.
    Expired,
}

impl Admission {
    /// Compares a recorded reply's request with this one.
    pub(crate) fn of(recorded: (Bytes, Reply), fingerprint: &Bytes) -> Self {
        let (recorded_fingerprint, reply) = recorded;
        if recorded_fingerprint == fingerprint { Admission::Replay(reply) } else { Admission::Mismatch }
    }
}

/// The idempotency keys in the table, and when they were recorded.
pub(crate) struct Replies {
    ttl_ms: u64,
    limit: usize,
    recorded_ms: HashMap<Arc<[u8]>, u64>,
    /// Ordered by time, which never runs backwards in the log.
    order: VecDeque<(u64, Arc<[u8]>)>,
}

impl Replies {
    /// Reads the table's keys from the row store.
    pub(crate) fn open(row_store: &dyn RowSnapshot, ttl_ms: u64, limit: usize) -> Result<Self, StoreError> {
        let mut order = Vec::new();
        let end = [TABLE_REPLIES + 1];
        for row in row_store.scan(Bound::Included(&[TABLE_REPLIES]), Bound::Excluded(&end)) {
            let (row_key, row) = row?;
            let row: ReplyRow = rows::decode(&row_key, row)?;
            order.push((row.recorded_ms, Arc::from(&row_key[1..])));
        }
        order.sort_by_key(|(recorded_ms, _)| *recorded_ms);
        let recorded_ms = order.iter().map(|(ms, key)| (Arc::clone(key), *ms)).collect();
        Ok(Self { ttl_ms, limit, recorded_ms, order: order.into() })
    }

    /// The number of keys in memory, including expired ones that were not yet removed.
    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// Removes some expired replies.
    pub(crate) fn expire(&mut self, small: &mut SmallTableLayers<'_>, now_ms: u64) -> Result<(), StoreError> {
        for _ in 0..EXPIRED_PER_ENTRY {
            if !self.expire_one(small, now_ms)? {
                break;
            }
        }
        Ok(())
    }

    /// Whether there are expired replies to remove.
    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        self.order.front().is_some_and(|(recorded_ms, _)| self.is_expired(*recorded_ms, now_ms))
    }

    fn expire_one(&mut self, small: &mut SmallTableLayers<'_>, now_ms: u64) -> Result<bool, StoreError> {
        if !self.has_expired(now_ms) {
            return Ok(false);
        }
        if let Some((_, key)) = self.order.pop_front() {
            self.drop_key(small, &key)?;
        }
        Ok(true)
    }

    fn drop_key(&mut self, small: &mut SmallTableLayers<'_>, key: &[u8]) -> Result<(), StoreError> {
        self.recorded_ms.remove(key);
        small.forget(TABLE_REPLIES, key)
    }

    fn is_expired(&self, recorded_ms: u64, now_ms: u64) -> bool {
        recorded_ms.saturating_add(self.ttl_ms) <= now_ms
    }

    /// Decides how to treat a request with this key at this time.
    pub(crate) fn admit(
        &mut self,
        small: &mut SmallTableLayers<'_>,
        now_ms: u64,
        key: &str,
        fingerprint: &Bytes,
    ) -> Result<Admission, StoreError> {
        if let Some(recorded_ms) = self.recorded_ms.get(key.as_bytes()) {
            if !self.is_expired(*recorded_ms, now_ms) {
                return Ok(Admission::of(small.recorded(TABLE_REPLIES, key.as_bytes())?, fingerprint));
            }
            // Expired, but not yet removed. All earlier ones in the order have expired too.
            while self.recorded_ms.contains_key(key.as_bytes()) {
                let dropped = self.expire_one(small, now_ms)?;
                assert!(dropped, "an expired reply is not in the order of expiry at {now_ms} ms");
            }
        }
        while self.order.len() >= self.limit {
            if !self.expire_one(small, now_ms)? {
                return Ok(Admission::Full);
            }
        }
        Ok(Admission::New)
    }

    /// Records the reply to a request that was admitted as new.
    pub(crate) fn record(
        &mut self,
        small: &mut SmallTableLayers<'_>,
        now_ms: u64,
        key: &str,
        fingerprint: &Bytes,
        reply: &Reply,
    ) {
        small.record(TABLE_REPLIES, key.as_bytes(), fingerprint, now_ms, reply);
        let key: Arc<[u8]> = Arc::from(key.as_bytes());
        self.recorded_ms.insert(Arc::clone(&key), now_ms);
        self.order.push_back((now_ms, key));
    }
}
