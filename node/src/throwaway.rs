//! The `throwaway` command: an empty node for one test, on free ports and in a temporary directory.
//!
//! The node runs in this process, and stops when its parent ends. A second process waits for this one to end,
//! and deletes the directory even after SIGKILL.

use crate::config::{Config, InitialPeers, Settings};
use crate::data_dir::cluster_key;
use crate::probe;
use crate::server::{self, Host};
use anyhow::{Context as _, anyhow, bail};
use balsa_log::ScratchDisk;
use balsa_tls::{ca_certificates, jwt, new_key};
use clap::Args;
use std::fs;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

/// The start of the temporary directory's name.
const DIRECTORY_PREFIX: &str = "balsa-throwaway-";
const READY_POLL_INTERVAL: Duration = Duration::from_millis(2);
const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The arguments of the `throwaway` command.
#[derive(Clone, Debug, Args)]
pub struct ThrowawayArgs {
    /// Enable TLS and authentication. The third line is then an administrator's token, and the fourth is the
    /// file with the CA certificate
    #[arg(long)]
    pub secure: bool,
}

/// A node that is set up, but not running yet.
pub struct Throwaway {
    config: Config,
    host: Host,
    /// The lines to print once the node is ready.
    lines: Vec<String>,
    parent: u32,
    _directory: Directory,
}

impl Throwaway {
    /// Reserves the ports, and creates the directory. `BALSA_…` variables do not apply, because they describe
    /// other nodes.
    pub fn prepare(args: &ThrowawayArgs) -> anyhow::Result<Throwaway> {
        let parent = std::os::unix::process::parent_id();
        if is_orphan(parent) {
            bail!("the parent process has already ended; start the node from the process that uses it");
        }
        let directory = Directory::create()?;

        let bind =
            || TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(|error| anyhow!("cannot listen: {error}"));
        let sockets = vec![bind()?, bind()?, bind()?];
        let (http, etcd, peers) =
            (sockets[0].local_addr()?, sockets[1].local_addr()?, sockets[2].local_addr()?);

        let scheme = if args.secure { "https" } else { "http" };
        let mut lines = vec![format!("{scheme}://{http}"), format!("{scheme}://{etcd}")];
        let mut settings = settings(directory.path.join("data"), http, etcd, peers);
        if args.secure {
            let key = settings.cluster_key.insert(directory.path.join("cluster.key"));
            lines.extend(create_credentials(key, &directory.path.join("ca.crt"))?);
        }

        let mut config = Config::from_settings(settings);
        config.complete()?;
        config.validate()?;
        let host = Host { disk: Arc::new(ScratchDisk), sockets };
        Ok(Throwaway { config, host, lines, parent, _directory: directory })
    }

    /// Returns the node's settings.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Runs the node until `shutdown` resolves or the parent process ends.
    pub(crate) async fn run(&self, shutdown: impl Future<Output = ()>) -> anyhow::Result<()> {
        let mut announced = Ok(());
        let unneeded = async {
            tokio::select! {
                () = shutdown => {}
                () = self.parent_ended() => {}
                error = self.announce() => announced = Err(error),
            }
        };

        server::serve_on(self.config.clone(), &self.host, unneeded).await?;
        announced.map_err(|error| anyhow!("cannot print the node's addresses: {error}"))
    }

    /// Prints the lines once the node is ready. Resolves only if that fails, as it does without a reader.
    async fn announce(&self) -> io::Error {
        while probe::check_ready(self.config.listen).await.is_err() {
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }

        // One write keeps a reader that stops after the first line from breaking the pipe.
        match io::stdout().write_all((self.lines.join("\n") + "\n").as_bytes()) {
            Ok(()) => std::future::pending().await,
            Err(error) => error,
        }
    }

    /// Resolves when the parent process has ended. Linux's signal for that would come when the parent's
    /// *thread* ends, which is too early under Java and Go.
    async fn parent_ended(&self) {
        while std::os::unix::process::parent_id() == self.parent {
            tokio::time::sleep(PARENT_POLL_INTERVAL).await;
        }
    }
}

/// Returns whether this process was adopted because its parent ended. A real parent is in the same session,
/// unless it has started this process in a new one.
fn is_orphan(parent: u32) -> bool {
    let own = std::process::id();
    match (session_of(own), session_of(parent)) {
        (Some(session), Some(parents)) => session != own && session != parents,
        _ => false,
    }
}

/// Returns the session of a process. `rustix::process::getsid` cannot return 0, which is the session of init.
fn session_of(process: u32) -> Option<u32> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let (_name, fields) = stat.rsplit_once(") ")?;
    fields.split(' ').nth(3)?.parse().ok()
}

/// Returns the settings of a single node that starts and stops without delays.
fn settings(data: PathBuf, http: SocketAddr, etcd: SocketAddr, peers: SocketAddr) -> Settings {
    Settings {
        data: Some(data),
        listen: Some(http),
        etcd_listen: Some(etcd),
        peer_listen: Some(peers),
        initial_peers: Some(InitialPeers(vec![(0, peers.to_string())])),
        founding_wait_ms: Some(0),
        voter_wait_ms: Some(0),
        drain_timeout_ms: Some(100),
        client_threads: Some(0),
        scrub_interval_ms: Some(0),
        disk_headroom_bytes: Some(0),
        log_filter: Some("error".to_owned()),
        ..Settings::default()
    }
}

/// Writes a new cluster key and its CA certificate. Returns an admin token, and the certificate's path.
fn create_credentials(key_file: &Path, ca_file: &Path) -> anyhow::Result<[String; 2]> {
    fs::write(key_file, new_key()?)?;
    let (_, keys) = cluster_key::read(key_file)?;
    fs::write(ca_file, ca_certificates(&keys)?)?;
    Ok([jwt::admin_token(&keys, "root")?, ca_file.display().to_string()])
}

/// A temporary directory, and the process that deletes it.
struct Directory {
    path: PathBuf,
    sweeper: Child,
}

impl Directory {
    fn create() -> anyhow::Result<Directory> {
        let name =
            format!("{DIRECTORY_PREFIX}{:016x}", getrandom::u64().map_err(|error| anyhow!("{error}"))?);

        // An empty TMPDIR counts as unset.
        let path = std::path::absolute(std::env::temp_dir()).unwrap_or_else(|_| "/tmp".into()).join(name);

        // The sweeper starts first, so that the directory is never without it. In its own process group, it
        // survives a signal to the test's group.
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("sweep").arg(&path).process_group(0);
        let sweeper = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let directory =
            Directory { path, sweeper: sweeper.map_err(|error| anyhow!("cannot start a process: {error}"))? };

        fs::create_dir(&directory.path).map_err(|error| {
            anyhow!("cannot create {}: {error}; set TMPDIR to another directory", directory.path.display())
        })?;
        Ok(directory)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // Waiting closes the sweeper's input. If the sweeper was killed, the directory is still there.
        let _ = self.sweeper.wait();
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Waits for the end of standard input, and then deletes the directory of a throwaway node.
pub fn sweep(directory: &Path) -> anyhow::Result<()> {
    let name = directory.file_name().and_then(|name| name.to_str()).context("the directory has no name")?;
    if !name.starts_with(DIRECTORY_PREFIX) {
        bail!("{} is not the directory of a throwaway node", directory.display());
    }

    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(fs::remove_dir_all(directory)?)
}
