//! Damage to the files of a node's store.

use crate::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use crate::failure::{Context, Failure, Outcome};
use crate::gateway::FILL_BYTES;
use crate::http::Request;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The time within which a node must detect a fault.
pub const DETECTION: Duration = Duration::from_secs(30);

/// Node settings with about the smallest log, for [`Cluster::release_logs`].
pub const SHORT_LOG: [&str; 2] = ["--log-segment-bytes=9MiB", "--log-margin-bytes=9MiB"];

/// Flips a bit in the middle of a file. Flipping it again restores the file.
pub fn flip_bit(path: &Path) -> Outcome<()> {
    flip_bit_at(path, fs::metadata(path).context(format!("find {}", path.display()))?.len() / 2)
}

/// Flips a bit in the byte at offset `at` of a file.
pub fn flip_bit_at(path: &Path, at: u64) -> Outcome<()> {
    let flip = || {
        let file = File::options().read(true).write(true).open(path)?;
        let mut byte = [0];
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

    /// Takes a backup from every running node, which flushes its store and reads every row.
    pub async fn read_everything(&self) -> Outcome<()> {
        for node in self.running() {
            self.request_ok(node, Request::get("/v1/backup")).await?;
        }
        Ok(())
    }

    /// Writes and flushes until every node has released its first log entries, so that no log can rebuild a
    /// store. The nodes need the settings [`SHORT_LOG`].
    pub async fn release_logs(&self) -> Outcome<()> {
        self.fill("ballast", (10 << 20) / FILL_BYTES).await?;
        eventually("the logs to be released", WAIT_TIMEOUT, async || {
            self.request_ok(0, Request::put("/v1/kv/released", r#"{"value":1}"#)).await?;
            self.read_everything().await?;
            for node in self.running() {
                if self.status(node).await?.first_index <= 1 {
                    return Ok(None);
                }
            }
            Ok(Some(()))
        })
        .await
    }

    /// Waits until a node's metric has the value `expected`.
    pub async fn wait_for_metric(&self, node: usize, name: &str, expected: u64) -> Outcome<()> {
        eventually(&format!("{name} of node {node} to be {expected}"), DETECTION, async || {
            Ok(self.metric(node, name).await.is_ok_and(|value| value == expected).then_some(()))
        })
        .await
    }

    /// Waits until a node's log contains `text`.
    pub async fn wait_for_log(&mut self, node: usize, text: &str) -> Outcome<()> {
        let what = format!("node {node} to log `{text}`");
        eventually(&what, DETECTION, async || Ok(self.process(node).log().contains(text).then_some(()))).await
    }
}
