//! A checksum of all keys at a revision, for comparing members.
//!
//! The checksum covers only the keys that exist at the revision. Unlike the store's digest, it therefore does
//! not depend on log entries that change no key, or on how much history has been compacted.

use crate::context::RequestContext;
use crate::error::Error;
use balsa_store::command::Value;
use balsa_store::{HistoryError, Scan, View};
use bytes::Bytes;
use crc32c::crc32c_append;
use std::ops::Bound;

/// The maximum number of keys that are read at once.
const PAGE_KEYS_MAX: usize = 4_096;
/// The approximate size of the keys and values that are read at once, in bytes.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// The checksum of an empty store. It is not 0, which etcd's encodings would omit.
const EMPTY_HASH: u32 = 1;

impl RequestContext {
    /// Returns the CRC-32C of all keys at `revision`, with their values and metadata.
    ///
    /// This is a long read, so other reads get their turn between its pages, and a cancelled request stops
    /// early.
    pub async fn hash_keys(&self, view: View, revision: u64) -> Result<u32, Error> {
        let read = self.start_long_read().await?;
        let mut pages = PageHashes { view, revision, start: Some(Bound::Unbounded), hash: EMPTY_HASH };
        while pages.start.is_some() {
            let result;
            (result, pages) = read.next(pages).await?;
            result.transpose()?;
        }
        Ok(pages.hash)
    }
}

/// An iterator that adds one page of keys to `hash` in each step.
struct PageHashes {
    view: View,
    revision: u64,
    /// The start of the next page, or `None` after the last page.
    start: Option<Bound<Bytes>>,
    hash: u32,
}

impl Iterator for PageHashes {
    type Item = Result<(), HistoryError>;

    fn next(&mut self) -> Option<Self::Item> {
        let start = self.start.take()?;
        let scan = Scan::new(start.as_ref().map(|key| &key[..]), Bound::Unbounded);
        let page = match self.view.page_at(self.revision, scan, PAGE_KEYS_MAX, PAGE_BYTES_MAX) {
            Ok(page) => page,
            Err(error) => return Some(Err(error)),
        };

        for (key, value) in &page.items {
            self.hash = hash_key(self.hash, key, value);
        }
        if page.more {
            self.start = page.items.last().map(|(key, _)| Bound::Excluded(key.clone()));
        }
        Some(Ok(()))
    }
}

/// Adds one key to `hash`. Members of different versions are compared, so this encoding must not change.
fn hash_key(hash: u32, key: &[u8], value: &Value) -> u32 {
    let number = |hash, number: u64| crc32c_append(hash, &number.to_le_bytes());
    let bytes = |hash, bytes: &[u8]| crc32c_append(number(hash, bytes.len() as u64), bytes);
    let content_type = value.content_type.as_deref().unwrap_or("application/json");
    let hash = [key, &value.value, content_type.as_bytes()].into_iter().fold(hash, bytes);
    [value.create_revision, value.revision, value.version, value.lease].into_iter().fold(hash, number)
}
