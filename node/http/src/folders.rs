//! Lists one level of the key hierarchy, like a directory: `GET /v1/kv?prefix=P&delimiter=/`.
//!
//! A folder is a common key prefix up to the next delimiter. Its keys are counted up to a limit and then
//! skipped, so the cost of a listing depends on the listing's size, not on the number of keys in its folders.

use crate::item::Item;
use crate::page::{PAGE_BYTES_MAX, PageEnd};
use balsa_store::access::end_of_prefix;
use balsa_store::command::Value;
use balsa_store::{Count, HistoryError, Scan, Values, View};
use bytes::Bytes;
use serde::Serialize;
use std::borrow::Cow;
use std::ops::Bound;

/// Maximum number of keys that a listing counts in one folder (common key prefix).
const FOLDER_COUNT_MAX: usize = 1_000;
/// Maximum number of keys that one listing counts across all its folders (common key prefixes). Past this
/// limit, only the first key of each folder is counted.
const COUNTED_MAX: usize = 50_000;
/// Maximum number of keys that a listing reads from the store at a time, as long as it finds no folder
/// (common key prefix).
const STEP_MAX: usize = 256;
/// The byte that is appended to a folder's name in a pagination cursor, to continue after all keys in the
/// folder.
const AFTER_FOLDER: u8 = 0xFF;

/// One level of the key hierarchy, defined by a prefix and a delimiter.
pub(crate) struct Level {
    /// The length of the prefix that all keys on this level of the hierarchy share.
    pub(crate) above: usize,
    pub(crate) delimiter: String,
}

impl Level {
    /// Returns the folder (common prefix, including the delimiter) on this level that contains `key`.
    fn folder(&self, key: &Bytes) -> Option<Bytes> {
        let below = key.get(self.above..)?;
        let delimiter = self.delimiter.as_bytes();
        let at = below.windows(delimiter.len()).position(|part| part == delimiter)?;
        Some(key.slice(..self.above + at + delimiter.len()))
    }

    /// Returns the first key after a folder, if `position` is that folder with the [`AFTER_FOLDER`] marker.
    fn end_of_marked_folder(&self, position: &Bytes) -> Option<Bytes> {
        let folder = self.folder(position)?;
        if position[folder.len()..] == [AFTER_FOLDER] { end_of_prefix(&folder) } else { None }
    }
}

/// The keys and folders on one level of the key hierarchy.
#[derive(Default)]
pub(crate) struct Listing {
    items: Vec<(Bytes, Value)>,
    /// Each folder (common key prefix), the number of its keys, and whether it has more keys than were
    /// counted.
    folders: Vec<(Bytes, usize, bool)>,
    more: bool,
    /// The position after which the next page of the listing continues.
    last: Option<Bytes>,
}

/// Lists up to `limit` keys and folders on one level of the key hierarchy.
pub(crate) fn list(
    view: &View,
    revision: u64,
    scan: Scan<'_>,
    level: &Level,
    limit: usize,
) -> Result<Listing, HistoryError> {
    let mut listing = Listing::default();
    let mut from = scan.start.map(Bytes::copy_from_slice);
    let mut step = 1;
    let mut bytes = 0;
    let mut counted = 0;

    loop {
        // Skip to the true end of the folder, because keys that are not UTF-8 may sort after the cursor's
        // 0xFF marker.
        if let Bound::Excluded(last) = &from
            && let Some(end) = level.end_of_marked_folder(last)
        {
            from = Bound::Included(end);
        }
        let start = from.as_ref().map(|key| &key[..]);
        let page = view.page_at(revision, Scan { start, ..scan }, step, PAGE_BYTES_MAX)?;

        // List the page's keys, up to the first one that is in a folder.
        let mut found_folder = false;
        for (key, value) in page.items {
            if listing.items.len() + listing.folders.len() == limit || bytes >= PAGE_BYTES_MAX {
                listing.more = true;
                return Ok(listing);
            }

            let Some(folder) = level.folder(&key) else {
                bytes += key.len() + value.value.len();
                listing.last = Some(key.clone());
                from = Bound::Excluded(key.clone());
                listing.items.push((key, value));
                continue;
            };

            let count_max = if counted < COUNTED_MAX { FOLDER_COUNT_MAX } else { 1 };
            let count = count_folder(view, revision, scan, &folder, count_max)?;
            counted += count.keys;

            let after_folder: Bytes = [&folder[..], &[AFTER_FOLDER]].concat().into();
            listing.last = Some(after_folder.clone());
            from = Bound::Excluded(after_folder);
            listing.folders.push((folder, count.keys, count.more));
            found_folder = true;
            break; // the remaining keys of this batch may belong to the folder just skipped
        }
        if !found_folder && !page.more {
            return Ok(listing);
        }

        // A folder wastes the rest of its page, so pages grow only while they have none.
        step = if found_folder { 1 } else { (2 * step).min(STEP_MAX) };
    }
}

/// Counts up to `limit` keys of a folder. Only those within `scan` count, because the caller may not be
/// allowed to read the rest.
fn count_folder(
    view: &View,
    revision: u64,
    scan: Scan<'_>,
    folder: &[u8],
    limit: usize,
) -> Result<Count, HistoryError> {
    let start = match scan.start {
        Bound::Included(start) | Bound::Excluded(start) if start > folder => scan.start,
        _ => Bound::Included(folder),
    };

    let folder_end = end_of_prefix(folder);
    let end = match (folder_end.as_deref(), scan.end) {
        (Some(folder_end), Bound::Excluded(scan_end)) if scan_end <= folder_end => scan.end,
        (Some(folder_end), _) => Bound::Excluded(folder_end),
        (None, _) => scan.end,
    };

    view.count_at(revision, Scan { start, end, values: Values::LeftOut, ..scan }, limit)
}

#[derive(Serialize)]
struct ListingResponse<'a> {
    items: Vec<Item<'a>>,
    folders: Vec<FolderResponse<'a>>,
    #[serde(flatten)]
    end: PageEnd,
}

#[derive(Serialize)]
struct FolderResponse<'a> {
    folder: Cow<'a, str>,
    keys: usize,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    more: bool,
}

impl Listing {
    /// Returns the listing as a JSON response body.
    pub(crate) fn to_json(&self, keys_only: bool, revision: u64) -> impl Serialize {
        let items = self.items.iter().map(|(key, value)| {
            if keys_only { Item::without_value(key, value) } else { Item::new(key, value) }
        });
        let folders = self.folders.iter().map(|(folder, keys, more)| FolderResponse {
            folder: String::from_utf8_lossy(folder),
            keys: *keys,
            more: *more,
        });
        ListingResponse {
            items: items.collect(),
            folders: folders.collect(),
            end: PageEnd::new(self.more, self.last.as_ref(), revision),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_store::command::{Command, Operation, Put, encode};
    use balsa_store::{MemoryRows, Store, StoreConfig};
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use std::sync::Arc;

    fn view(keys: &[&str]) -> View {
        let mut store = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).unwrap();
        for (at, key) in keys.iter().enumerate() {
            let put =
                Put { key: Bytes::copy_from_slice(key.as_bytes()), value: "1".into(), ..Put::default() };
            store.apply(at as u64 + 1, &encode(&Command::of(Operation::Put(put)))).unwrap();
        }
        store.publish();
        store.reader().view()
    }

    /// Lists all pages of one level of the key hierarchy, with each entry as `key` or `folder/=count`.
    fn level(view: &View, prefix: &str, delimiter: &str, limit: usize) -> Vec<String> {
        let (end, mut all) = (end_of_prefix(prefix.as_bytes()), Vec::new());
        let mut start = Bound::Included(Bytes::copy_from_slice(prefix.as_bytes()));
        loop {
            let end = end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
            let scan = Scan::new(start.as_ref().map(|key| &key[..]), end);
            let level = Level { above: prefix.len(), delimiter: delimiter.to_owned() };
            let page = list(view, view.revision(), scan, &level, limit).unwrap();
            assert!(page.items.len() + page.folders.len() <= limit);
            let name = |key: &Bytes| String::from_utf8(key.to_vec()).unwrap();
            all.extend(page.items.iter().map(|(key, _)| name(key)));
            all.extend(page.folders.iter().map(|(folder, keys, _)| format!("{}={keys}", name(folder))));
            if !page.more {
                all.sort();
                return all;
            }
            start = Bound::Excluded(page.last.unwrap());
        }
    }

    proptest! {
        #[test]
        fn each_key_is_listed_once_directly_or_in_its_folder(
            keys in proptest::collection::btree_set("[ab/]{1,5}", 1..30),
            prefix in "[ab/]{0,2}",
            limit in 1usize..6,
        ) {
            let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
            let mut expected: BTreeMap<String, usize> = BTreeMap::new();
            for key in keys.iter().filter(|key| key.starts_with(&prefix)) {
                let below = &key[prefix.len()..];
                let folder = below.find('/').map(|at| format!("{prefix}{}", &below[..=at]));
                *expected.entry(folder.map_or_else(|| (*key).to_owned(), |folder| folder + "=")).or_default() += 1;
            }
            let mut expected: Vec<String> = (expected.into_iter())
                .map(|(name, keys)| if name.ends_with('=') { format!("{name}{keys}") } else { name })
                .collect();
            expected.sort();
            prop_assert_eq!(level(&view(&keys), &prefix, "/", limit), expected);
        }
    }
}
