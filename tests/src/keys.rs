//! Files for tests of clusters with a key: the key itself, the settings that name it, and what clients need.

use crate::cluster::Cluster;
use crate::failure::{Context, Outcome};
use crate::http::Ask;
use crate::k8s::LoadReport;
use balsa_client::{Builder, Client};
use balsa_tls::{ClusterKeys, ca_certificates, jwt, new_key};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use tempfile::TempDir;
use tokio::process::{Child, Command};

/// A folder with these files.
#[derive(Debug)]
pub struct KeyFiles(TempDir);

impl KeyFiles {
    /// With a new key, and settings that do not name it yet.
    pub fn new() -> Outcome<KeyFiles> {
        let files = KeyFiles(tempfile::tempdir().context("make a folder for keys")?);
        files.replace(&new_key().context("make a key")?)?;
        fs::write(files.settings(), "{}").context("write settings")?;
        Ok(files)
    }

    /// The key.
    pub fn key(&self) -> PathBuf {
        self.0.path().join("cluster.key")
    }

    /// For `--config`.
    pub fn settings(&self) -> PathBuf {
        self.0.path().join("settings.json")
    }

    /// For `BALSA_CA`.
    pub fn ca(&self) -> PathBuf {
        self.0.path().join("ca.crt")
    }

    /// Proves an administrator, for an hour.
    pub fn admin_token(&self) -> Outcome<String> {
        let keys =
            ClusterKeys::parse(&fs::read(self.key()).context("read the key")?).context("parse the key")?;
        jwt::admin_token(&keys, "tests").context("make a token")
    }

    /// A client that speaks TLS with this address, as an administrator.
    pub fn administrator(&self, address: &str) -> Outcome<Builder> {
        let ca = fs::read(self.ca()).context("read the certificates")?;
        Ok(Client::builder().endpoints([format!("https://{address}")]).ca(ca).token(self.admin_token()?))
    }

    /// Nodes that start from now on have the key.
    pub fn enable(&self) -> Outcome<()> {
        fs::write(self.settings(), json!({ "cluster_key": self.key() }).to_string()).context("write settings")
    }

    /// Writes another key file, and the certificates for it. Returns the keys' names.
    pub fn replace(&self, file: &str) -> Outcome<Vec<String>> {
        let keys = ClusterKeys::parse(file.as_bytes()).context("parse the key")?;
        fs::write(self.ca(), ca_certificates(&keys).context("make certificates")?)
            .context("write certificates")?;
        fs::write(self.key(), file).context("write the key")?;
        Ok(keys.names())
    }
}

/// Lets this name use what begins with `load/` and `stop/`, and returns a token for it.
pub async fn let_load_in(cluster: &Cluster, name: &str) -> Outcome<String> {
    let allow = ["load/", "stop/"].map(|prefix| json!({ "prefix": prefix, "can": ["read", "write"] }));
    let role = json!({ "allow": allow, "members": [name] }).to_string();
    cluster.ask_well(0, Ask::put("/v1/roles/load", &role)).await?;
    let body = json!({ "name": name }).to_string();
    let made: Value =
        cluster.ask_well(0, Ask { method: "POST", ..Ask::put("/v1/tokens", &body) }).await?.json()?;
    Ok(made["token"].as_str().unwrap_or_default().to_owned())
}

/// A running `balsa load`.
#[derive(Debug)]
pub struct Load {
    child: Child,
    stop: String,
}

impl Load {
    /// Starts it. With a token and certificates, it speaks TLS.
    pub fn start(cluster: &Cluster, named: Option<(&str, &Path)>) -> Outcome<Load> {
        let scheme = if named.is_some() { "https" } else { "http" };
        let endpoints = (0..cluster.size()).map(|node| format!("{scheme}://{}", cluster.address(node)));
        static STARTED: AtomicU64 = AtomicU64::new(0);
        let stop = format!("stop/{}", STARTED.fetch_add(1, Ordering::Relaxed));
        let mut command = Command::new(crate::binary::cli()?);
        command.args(["--endpoints", &endpoints.collect::<Vec<_>>().join(",")]);
        command.args(["--output", "json", "load", "--until", &stop]);
        if let Some((token, ca)) = named {
            command.env("BALSA_TOKEN", token).env("BALSA_CA", ca);
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        Ok(Load { child: command.spawn().context("run balsa load")?, stop })
    }

    /// Stops it, and returns its report. Fails if any operation has failed.
    pub async fn finish(self, cluster: &Cluster) -> Outcome<LoadReport> {
        cluster.ask_well(0, Ask::put(&format!("/v1/kv/{}", self.stop), "{\"value\":1}")).await?;
        let said = self.child.wait_with_output().await.context("run balsa load")?;
        let report: LoadReport = serde_json::from_slice(&said.stdout).context("read the load's report")?;
        report.ensure_unharmed()?;
        Ok(report)
    }
}
