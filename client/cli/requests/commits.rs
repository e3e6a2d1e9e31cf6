//! The records of `balsa apply --commit`. Each is outside its prefix, where it would become a setting.

use super::permitted::may_read;
use super::replay::replay;
use balsa_client::{Client, WatchEvent};
use balsa_wire::kv::Item;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const FOLDER: &str = "commits/";

#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) commit: String,
    /// The version that the record's key got by this write. It differs if an undo has restored the record.
    pub(crate) version: u64,
    /// The number of keys in the file.
    pub(crate) keys: usize,
    /// The patterns of `--exclude`. The commit says nothing about those keys.
    pub(crate) exclude: Vec<String>,
}

impl Record {
    /// Returns the record in an item, unless something else than `apply` has written it.
    pub(crate) fn of(item: &Item) -> Option<Record> {
        item.json::<Record>().ok().filter(|record| record.version == item.version)
    }
}

pub(crate) fn key_of(prefix: &str) -> String {
    format!("{FOLDER}{prefix}HEAD")
}

/// Returns the commits that may have changed a key or a prefix, as far as the caller can read them.
pub(crate) async fn by_revision(client: &Client, name: &str) -> BTreeMap<u64, String> {
    let above = name.match_indices('/').map(|(at, _)| &name[..=at]).filter(|folder| *folder != name);
    let mut commits = BTreeMap::new();

    // A denied read would get a line in the audit log.
    let Ok(caller) = client.whoami().await else { return commits };
    for prefix in
        above.map(key_of).chain([format!("{FOLDER}{name}")]).filter(|prefix| may_read(&caller, prefix))
    {
        let page = client.range().prefix(&prefix).keys_only().limit(1).page().await;
        let Some(page) = page.ok().flatten().filter(|page| !page.items.is_empty()) else { continue };

        let add = |event| {
            if let WatchEvent::Put { item, .. } = event {
                commits.extend(Record::of(&item).map(|record| (item.revision, record.commit)));
            }
        };
        let _ = replay(|| client.watch_prefix(&prefix), page.revision, add).await;
    }
    commits
}

pub(crate) fn with_author(author: &str, commit: Option<&String>) -> String {
    commit.map_or_else(|| author.to_owned(), |commit| format!("{author} (commit {commit})"))
}
