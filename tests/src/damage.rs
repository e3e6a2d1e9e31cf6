//! Damage to the files of a node's store.

use crate::cluster::{Cluster, eventually};
use crate::failure::{Context, Failure, Outcome};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The time within which a node must detect a fault.
pub const DETECTION: Duration = Duration::from_secs(30);

/// Flips a bit in the middle of a file. Flipping it again restores the file.
pub fn flip_bit(path: &Path) -> Outcome<()> {
    let flip = || {
        let file = File::options().read(true).write(true).open(path)?;
        let (at, mut byte) = (file.metadata()?.len() / 2, [0]);
        file.read_exact_at(&mut byte, at)?;
        file.write_all_at(&[byte[0] ^ 1], at)
    };
    flip().context(format!("flip a bit in {}", path.display()))
}

impl Cluster {
    /// Returns the largest table file of a node's store.
    pub fn largest_table(&mut self, node: usize) -> Outcome<PathBuf> {
        let list = |directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten();
        let keyspaces = list(self.process(node).spec().data.join("state/keyspaces"));
        let tables = keyspaces.flat_map(|keyspace| list(keyspace.path().join("tables")));
        let largest = tables.max_by_key(|table| table.metadata().map_or(0, |file| file.len()));
        largest.map(|table| table.path()).ok_or_else(|| Failure(format!("node {node} has no tables")))
    }

    /// Waits until a node's log contains `text`.
    pub async fn wait_for_log(&mut self, node: usize, text: &str) -> Outcome<()> {
        let what = format!("node {node} to log `{text}`");
        eventually(&what, DETECTION, async || Ok(self.process(node).log().contains(text).then_some(()))).await
    }
}
