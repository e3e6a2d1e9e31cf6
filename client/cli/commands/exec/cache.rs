//! The cache of `balsa exec`: the last usable keys, in a file that only its owner can read.

use super::environment::Folder;
use crate::connection::Connection;
use crate::error::CliError;
use crate::requests::identity;
use anyhow::{Context as _, bail, ensure};
use balsa_client::Client;
use balsa_client::internal::{Lineage, keep_replaced};
use balsa_wire::address;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

pub(super) struct Cache<'a> {
    path: &'a Path,
    prefixes: &'a [String],
    endpoints: BTreeSet<String>,
    /// The clusters to record with the keys.
    lineage: Mutex<Lineage>,
}

#[derive(Serialize, Deserialize)]
struct Contents {
    /// The endpoints identify the cluster during an outage, when its ID cannot be requested.
    endpoints: BTreeSet<String>,
    /// The [`Lineage`], as text.
    #[serde(default)]
    clusters: String,
    folders: Vec<Folder>,
}

impl Contents {
    fn lineage(&self) -> Lineage {
        self.clusters.split_whitespace().collect()
    }
}

impl<'a> Cache<'a> {
    pub(super) fn new(path: &'a Path, prefixes: &'a [String]) -> Cache<'a> {
        let endpoints = Connection::current().map_or("", |connection| &connection.endpoints);
        let endpoints = address::endpoints(endpoints).map(str::to_owned).collect();
        let cache = Cache { path, prefixes, endpoints, lineage: Mutex::default() };
        *cache.lineage.lock() = cache.saved_lineage();
        cache
    }

    /// Fails if the cache is from another cluster than the client's or its ancestors.
    pub(super) async fn check_cluster(&self, client: &Client) -> Result<(), CliError> {
        let Some(cluster) = client.transport().cluster() else { return Ok(()) };
        let lineage = identity::follow(client, self.saved_lineage(), &cluster, self.path).await?;
        *self.lineage.lock() = lineage;
        Ok(())
    }

    pub(super) fn load(&self) -> anyhow::Result<Vec<Folder>> {
        let path = self.path.display();
        let contents = self.parse(&self.read()?)?;

        let file = self.path.metadata()?;
        ensure!(is_own(&file) && file.mode() & 0o002 == 0, "another user may have written {path}");
        ensure!(!contents.endpoints.is_disjoint(&self.endpoints), "{path} was saved from other endpoints");
        let prefixes = contents.folders.iter().map(|folder| &folder.prefix);
        ensure!(prefixes.eq(self.prefixes), "{path} was saved from other prefixes");
        Ok(contents.folders)
    }

    /// Replaces the cache atomically. Several processes may do that at once.
    pub(super) fn save(&self, folders: Vec<Folder>) -> anyhow::Result<()> {
        let lineage = self.lineage.lock().clone();
        let new = serde_json::to_vec(&Contents {
            endpoints: self.endpoints.clone(),
            clusters: lineage.to_string(),
            folders,
        })?;
        if let Ok(file) = self.path.metadata() {
            let old = self.read()?;
            if old == new && is_own(&file) && file.mode() & 0o077 == 0 {
                return Ok(());
            }
            // A mistyped path must not destroy another file.
            let saved = if old.is_empty() { Lineage::default() } else { self.parse(&old)?.lineage() };
            if let Some(replaced) = saved.current().filter(|cluster| Some(*cluster) != lineage.current()) {
                keep_replaced(self.path, &self.path.with_added_extension(replaced))?;
            }
        }

        let path = self.path.canonicalize().or_else(|_| std::path::absolute(self.path))?;
        let directory = path.parent().context("the path names no file")?;
        fs::create_dir_all(directory).with_context(|| directory.display().to_string())?;

        // A temporary file has the mode 600.
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        file.write_all(&new)?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        Ok(fs::File::open(directory)?.sync_all()?)
    }

    pub(super) fn saved_lineage(&self) -> Lineage {
        self.read()
            .and_then(|bytes| self.parse(&bytes))
            .map(|contents| contents.lineage())
            .unwrap_or_default()
    }

    fn read(&self) -> anyhow::Result<Vec<u8>> {
        let path = self.path.display();
        ensure!(self.path.is_file() || !self.path.exists(), "{path} is not a regular file");
        fs::read(self.path).with_context(|| path.to_string())
    }

    fn parse(&self, bytes: &[u8]) -> anyhow::Result<Contents> {
        // The parser's error might quote a secret.
        let Ok(contents) = serde_json::from_slice(bytes) else {
            bail!("{} is not a cache of `balsa exec`; delete it, or name another file", self.path.display());
        };
        Ok(contents)
    }
}

fn is_own(file: &fs::Metadata) -> bool {
    file.uid() == rustix::process::geteuid().as_raw()
}
