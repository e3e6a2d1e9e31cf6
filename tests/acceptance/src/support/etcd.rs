//! Starts an etcd cluster on loopback for comparison tests, with its data on a real disk and default fsync.

use balsa_harness::binary;
use balsa_harness::cluster::{WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Failure, Outcome};
use balsa_harness::http::{Request, Response, send};
use balsa_harness::ports;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// The timeout for a request to etcd.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A running etcd cluster. Dropping it kills the processes and removes their data.
#[derive(Debug)]
pub(crate) struct Etcd {
    nodes: Vec<Node>,
    // The data directory. It is declared after the nodes, so that it is removed only after their processes
    // are killed.
    folder: TempDir,
}

#[derive(Debug)]
struct Node {
    child: Child,
    address: String,
    data: PathBuf,
}

/// Finds the etcd binary in `BALSA_ETCD` or on the PATH.
pub(crate) fn find() -> Option<PathBuf> {
    let named = std::env::var_os("BALSA_ETCD").map(PathBuf::from);
    named.filter(|path| path.is_file()).or_else(|| {
        let path = std::env::var_os("PATH")?;
        std::env::split_paths(&path).map(|folder| folder.join("etcd")).find(|path| path.is_file())
    })
}

/// Returns the binary's version.
pub(crate) fn version(binary: &Path) -> Outcome<String> {
    let said = Command::new(binary).arg("--version").output();
    let said = said.context(format!("ask {} for its version", binary.display()))?;
    Ok(String::from_utf8_lossy(&said.stdout).lines().next().unwrap_or("an unknown version").to_owned())
}

impl Etcd {
    /// Starts an etcd cluster, and waits until every node responds.
    pub(crate) async fn start(binary: &Path, nodes: usize) -> Outcome<Etcd> {
        Etcd::start_with(binary, nodes, &[]).await
    }

    /// Starts an etcd cluster with additional `arguments`, and waits until every node responds.
    pub(crate) async fn start_with(binary: &Path, nodes: usize, arguments: &[&str]) -> Outcome<Etcd> {
        let folder = tempfile::Builder::new().prefix("etcd-").tempdir_in(binary::scratch()?);
        let mut etcd = Etcd { nodes: Vec::new(), folder: folder.context("create a directory for etcd")? };
        let mut places = Vec::new();
        for slot in 0..nodes {
            places.push((
                format!("etcd-{slot}"),
                format!("http://127.0.0.1:{}", ports::free()?),
                format!("127.0.0.1:{}", ports::free()?),
            ));
        }
        let initial: Vec<String> = places.iter().map(|(name, peer, _)| format!("{name}={peer}")).collect();
        for (name, peer, address) in places {
            let data = etcd.folder.path().join(&name);
            let client = format!("http://{address}");
            let log = File::create(data.with_extension("log")).context("write etcd's log")?;
            let mut command = Command::new(binary);
            command.args(["--name", &name, "--data-dir", binary::text(&data)?]);
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            command.args(["--initial-cluster", &initial.join(","), "--log-level", "warn"]).args(arguments);
            let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
            let child = child.context(format!("start {}", binary.display()))?;
            etcd.nodes.push(Node { child, address, data });
        }
        eventually("etcd to be healthy", WAIT_TIMEOUT, async || {
            for node in &etcd.nodes {
                let response = send(&node.address, Request::get("/health"), REQUEST_TIMEOUT).await;
                if !response
                    .as_ref()
                    .is_ok_and(|response| Response::is_success(response) && response.text().contains("true"))
                {
                    return Ok(None);
                }
            }
            Ok(Some(()))
        })
        .await
        .map_err(|Failure(why)| Failure(format!("{why}\n{}", etcd.log_tail())))?;
        Ok(etcd)
    }

    /// Returns the nodes' client addresses, as `host:port`.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.address.clone()).collect()
    }

    /// Returns the process ids.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.child.id()).collect()
    }

    /// Returns the nodes' data directories.
    pub(crate) fn data_directories(&self) -> Vec<PathBuf> {
        self.nodes.iter().map(|node| node.data.clone()).collect()
    }

    /// Returns the last lines of every node's log.
    pub(crate) fn log_tail(&self) -> String {
        let mut text = String::new();
        for slot in 0..self.nodes.len() {
            let log = self.folder.path().join(format!("etcd-{slot}.log"));
            let said = std::fs::read_to_string(log).unwrap_or_else(|error| error.to_string());
            let lines: Vec<&str> = said.lines().collect();
            text += &format!("--- etcd {slot}\n{}\n", lines[lines.len().saturating_sub(5)..].join("\n"));
        }
        text
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            let _ = node.child.kill(); // the etcd process may have exited already
            let _ = node.child.wait();
        }
    }
}
