//! `GET /v1/usage`: the space that the folders under a prefix take, measured by scanning one view of the
//! store.
//!
//! The store retains the values at its oldest revision, and those that were put since. History is the part
//! that is not current.

use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::query;
use axum::Json;
use balsa_service::{Consistency, Error, KeyInterval, LongRead, RequestContext};
use balsa_store::command::Permission;
use balsa_store::{Changed, HistoryError, Scan, Values, View};
use balsa_wire::usage::{Usage, UsageAnswer};
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound;

/// The number of folders that are tracked. Beyond it, the smaller half is evicted.
const FOLDERS_MAX: usize = 10_000;
/// The number of keys or changes that one step of the scan reads.
const PAGE_ROWS: usize = 2_000;
/// The approximate size of one step of the scan, in bytes.
const PAGE_BYTES: usize = 4 << 20;

/// Handles `GET /v1/usage`.
pub(crate) async fn get(context: RequestContext, head: RequestHead) -> Result<Json<UsageAnswer>, HttpError> {
    let span = KeyInterval::from_prefix(&head.query(query::USAGE)?.prefix.unwrap_or_default());
    context.read(Consistency::Linearizable, Permission::Read, span.scope()).await?;
    let read = context.start_long_read().await?;
    let view = context.view_for(Permission::Read, span.scope())?.into_view().with_kept_history(span.bounds());

    let mut survey = Survey {
        read,
        view,
        span,
        total: Sums::default(),
        folders: BTreeMap::new(),
        more: false,
        is_closed: false,
    };
    survey.scan().await?;
    if survey.more {
        // The first scan has picked the largest folders, but may have evicted a part of their sums.
        survey.is_closed = true;
        survey.total = Sums::default();
        for sums in survey.folders.values_mut() {
            *sums = Sums::default();
        }
        survey.scan().await?;
    }

    let mut folders: Vec<Usage> = survey.folders.iter().map(|(prefix, sums)| sums.to_wire(prefix)).collect();
    folders.sort_by_key(|folder| Reverse(folder.bytes + folder.history_bytes));
    let total = survey.total.to_wire(&survey.span.start);
    Ok(Json(UsageAnswer { revision: survey.view.revision(), total, folders, more: survey.more }))
}

/// A scan of a prefix, with the sums so far.
struct Survey {
    read: LongRead,
    view: View,
    span: KeyInterval,
    total: Sums,
    folders: BTreeMap<Vec<u8>, Sums>,
    /// Whether folders were evicted.
    more: bool,
    /// Whether the set of folders is final.
    is_closed: bool,
}

#[derive(Default)]
struct Sums {
    current: Size,
    /// All values that the store retains, including the current ones.
    retained: Size,
    largest_key: Option<String>,
    largest_bytes: usize,
}

#[derive(Default)]
struct Size {
    values: u64,
    bytes: u64,
}

impl Survey {
    /// Adds up the current values, and then the retained ones.
    async fn scan(&mut self) -> Result<(), Error> {
        self.add_keys(self.view.revision(), |sums| &mut sums.current).await?;
        self.add_keys(self.view.compacted_revision(), |sums| &mut sums.retained).await?;
        self.add_puts().await
    }

    fn evict_smaller_half(&mut self) {
        let mut all = Vec::from_iter(std::mem::take(&mut self.folders));
        all.sort_by_key(|(_, sums)| Reverse(sums.current.bytes.max(sums.retained.bytes)));
        self.folders.extend(all.into_iter().take(FOLDERS_MAX / 2));
        self.more = true;
    }

    /// Adds the keys at a revision to the size that `to` selects.
    async fn add_keys(&mut self, revision: u64, to: fn(&mut Sums) -> &mut Size) -> Result<(), Error> {
        let mut from = Bound::Included(self.span.start.clone());
        loop {
            let page = self
                .read_page(move |view, span| {
                    let scan = Scan::new(from.as_ref().map(|key| &key[..]), span.bounds().1);
                    view.page_at(revision, Scan { values: Values::Lengths, ..scan }, PAGE_ROWS, PAGE_BYTES)
                })
                .await?;
            for (key, value) in &page.items {
                self.add(key, &value.value, to);
            }

            let Some((last, _)) = page.items.last().filter(|_| page.more) else { return Ok(()) };
            from = Bound::Excluded(last.clone());
        }
    }

    /// Adds the values that were put since the oldest revision to the retained ones.
    async fn add_puts(&mut self) -> Result<(), Error> {
        let mut after = self.view.compacted_revision();
        while after < self.view.revision() {
            let page = self
                .read_page(move |view, span| view.changes(after, span.bounds(), PAGE_ROWS, PAGE_BYTES))
                .await?;
            for change in &page.items {
                if let Changed::Put { key, value } = &change.what {
                    self.add(key, &value.value, |sums| &mut sums.retained);
                }
            }
            after = page.through;
        }
        Ok(())
    }

    async fn read_page<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View, &KeyInterval) -> Result<T, HistoryError> + Send + 'static,
    ) -> Result<T, Error> {
        let view = self.view.clone();
        let span = self.span.clone();
        Ok(self.read.run(move || read(&view, &span)).await??)
    }

    /// Adds one value to its folder and to the total.
    fn add(&mut self, key: &Bytes, value: &Bytes, to: fn(&mut Sums) -> &mut Size) {
        // A leading slash belongs to the folder that follows, as in `/registry/`.
        let slash = (self.span.start.len().max(1)..key.len()).find(|at| key[*at] == b'/');
        let name = &key[..slash.map_or(self.span.start.len(), |at| at + 1)];

        if !self.is_closed && !self.folders.contains_key(name) {
            if self.folders.len() == FOLDERS_MAX {
                self.evict_smaller_half();
            }
            self.folders.insert(name.to_vec(), Sums::default());
        }

        // The second scan has no sums for an evicted folder.
        for sums in self.folders.get_mut(name).into_iter().chain([&mut self.total]) {
            to(sums).values += 1;
            to(sums).bytes += (key.len() + value.len()) as u64;
            if sums.largest_key.is_none() || value.len() > sums.largest_bytes {
                sums.largest_key = Some(String::from_utf8_lossy(key).into_owned());
                sums.largest_bytes = value.len();
            }
        }
    }
}

impl Sums {
    fn to_wire(&self, prefix: &[u8]) -> Usage {
        Usage {
            prefix: String::from_utf8_lossy(prefix).into_owned(),
            keys: self.current.values,
            bytes: self.current.bytes,
            history_versions: self.retained.values.saturating_sub(self.current.values),
            history_bytes: self.retained.bytes.saturating_sub(self.current.bytes),
            largest_key: self.largest_key.clone(),
        }
    }
}
