//! Fixtures for testing clusters with a cluster key: the key file, the node settings, and client credentials.

use crate::cluster::Cluster;
use crate::failure::{Context, Outcome};
use crate::http::Request;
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

/// A temporary directory with a cluster key, its CA certificate and a settings file.
#[derive(Debug)]
pub struct KeyFiles(TempDir);

impl KeyFiles {
    /// Generates a cluster key. The settings file does not refer to it until [`KeyFiles::enable`] is called.
    pub fn new() -> Outcome<KeyFiles> {
        let files = KeyFiles(tempfile::tempdir().context("make a folder for keys")?);
        files.replace(&new_key().context("make a key")?)?;
        fs::write(files.settings(), "{}").context("write settings")?;
        Ok(files)
    }

    /// Returns the path of the cluster key file.
    pub fn key(&self) -> PathBuf {
        self.0.path().join("cluster.key")
    }

    /// Returns the path of the settings file, for `--config`.
    pub fn settings(&self) -> PathBuf {
        self.0.path().join("settings.json")
    }

    /// Returns the path of the CA certificate, for `BALSA_CA`.
    pub fn ca(&self) -> PathBuf {
        self.0.path().join("ca.crt")
    }

    /// Signs an admin token that is valid for one hour.
    pub fn admin_token(&self) -> Outcome<String> {
        let keys =
            ClusterKeys::parse(&fs::read(self.key()).context("read the key")?).context("parse the key")?;
        jwt::admin_token(&keys, "tests").context("make a token")
    }

    /// Returns a client builder that connects to `address` over TLS as an administrator.
    pub fn administrator(&self, address: &str) -> Outcome<Builder> {
        let ca = fs::read(self.ca()).context("read the certificates")?;
        Ok(Client::builder().endpoints([format!("https://{address}")]).ca(ca).token(self.admin_token()?))
    }

    /// Adds the cluster key to the settings file. This takes effect when a node next starts.
    pub fn enable(&self) -> Outcome<()> {
        fs::write(self.settings(), json!({ "cluster_key": self.key() }).to_string()).context("write settings")
    }

    /// Replaces the contents of the key file and regenerates the CA certificates. Returns the names of the
    /// keys.
    pub fn replace(&self, file: &str) -> Outcome<Vec<String>> {
        let keys = ClusterKeys::parse(file.as_bytes()).context("parse the key")?;
        fs::write(self.ca(), ca_certificates(&keys).context("make certificates")?)
            .context("write certificates")?;
        fs::write(self.key(), file).context("write the key")?;
        Ok(keys.names())
    }
}

/// Grants `name` read and write access to the prefixes `load/` and `stop/`, and returns a token for that
/// name.
pub async fn authorize_load(cluster: &Cluster, name: &str) -> Outcome<String> {
    let allow = ["load/", "stop/"].map(|prefix| json!({ "prefix": prefix, "can": ["read", "write"] }));
    let role = json!({ "allow": allow, "members": [name] }).to_string();
    cluster.request_ok(0, Request::put("/v1/roles/load", &role)).await?;
    let body = json!({ "name": name }).to_string();
    let made: Value = cluster
        .request_ok(0, Request { method: "POST", ..Request::put("/v1/tokens", &body) })
        .await?
        .json()?;
    Ok(made["token"].as_str().unwrap_or_default().to_owned())
}

/// A running `balsa load`.
#[derive(Debug)]
pub struct Load {
    child: Child,
    stop: String,
}

impl Load {
    /// Starts `balsa load`. If `named` holds a token and a CA certificate, the load authenticates over TLS.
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

    /// Stops the load and returns its report. Fails if any operation failed.
    pub async fn finish(self, cluster: &Cluster) -> Outcome<LoadReport> {
        cluster.request_ok(0, Request::put(&format!("/v1/kv/{}", self.stop), "{\"value\":1}")).await?;
        let output = self.child.wait_with_output().await.context("run balsa load")?;
        let report: LoadReport = serde_json::from_slice(&output.stdout).context("read the load's report")?;
        report.ensure_no_failures()?;
        Ok(report)
    }
}
