//! Loading and rotation of the cluster key, and the switch to TLS-only peer connections once all members have
//! the key.

use super::ServeError;
use crate::config::Config;
use crate::data_dir::cluster_key::{close, copy_in, is_closed, read, save};
use crate::data_dir::identity;
use crate::kubernetes::{Api, KeyBootstrap};
use balsa_engine::status::EtcdAddress;
use balsa_log::DiskDir;
use balsa_peer::PeerHub;
use balsa_shell::metrics::Metrics;
use balsa_shell::threads::Handle;
use balsa_tls::{ClientTls, ClusterKeys, PeerTls};
use balsa_wire::secrets::masked;
use std::error::Error;
use std::fmt::Display;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between reloads of the cluster key.
const READ_INTERVAL: Duration = Duration::from_secs(10);
/// Time that a new node waits for the members of an existing cluster to write their cluster key into an empty
/// Kubernetes Secret.
const EMPTY_SECRET_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before retrying a failed request to the Kubernetes API server.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between checks of whether all members have the cluster key.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The node's cluster key, and the peer and client TLS configurations that are derived from it.
#[derive(Clone)]
pub(super) struct ClusterKey {
    pub(super) tls: PeerTls,
    pub(super) clients: ClientTls,
    source: Source,
    /// The contents of the cluster key file that is currently in use.
    file: Vec<u8>,
}

/// The source that the cluster key is loaded from.
#[derive(Clone)]
enum Source {
    File(PathBuf),
    /// The Kubernetes Secret with this name.
    Secret(Api, String),
    /// The copy of the cluster key in the data directory, used if no key is configured.
    Copy,
}

impl ClusterKey {
    /// Loads the configured cluster key, or else its copy in the data directory. Returns `None` if the node
    /// has no key.
    pub(super) async fn read(config: &Config) -> Result<Option<ClusterKey>, ServeError> {
        let copy = copy_in(&config.data);
        let read_file = |path: &Path| {
            read(path).map(|(file, _)| file).map_err(|error| ServeError::Key(error.to_string()))
        };

        let (source, file) = match (&config.cluster_key, config.kubernetes_key.clone(), config.kubernetes()) {
            (Some(path), ..) => {
                let fallback = copy.as_ref().filter(|_| !path.exists());
                if let Some(copy) = fallback {
                    let path = masked(&path.to_string_lossy());
                    tracing::warn!(%path, copy = %copy.display(), "the file with the cluster key is missing: using the copy");
                }
                (Source::File(path.clone()), read_file(fallback.unwrap_or(path))?)
            }
            (None, Some(secret), Some(api)) => {
                let copy = copy.and_then(|copy| fs::read(copy).ok());
                let Some(file) = from_secret(config, &api, &secret, copy).await else { return Ok(None) };
                (Source::Secret(api, secret), file)
            }
            _ => {
                let Some(copy) = copy else { return Ok(None) };
                tracing::warn!(
                    "cluster_key is not set: using the copy in the data directory, as the other members expect"
                );
                (Source::Copy, read_file(&copy)?)
            }
        };

        let rejected = |why: &dyn Display| ServeError::Key(format!("the cluster key cannot be used: {why}"));
        let keys = ClusterKeys::parse(&file).map_err(|error| rejected(&error))?;
        let tls = PeerTls::new(&keys, is_closed(&config.data)).map_err(|error| rejected(&error))?;
        let clients = ClientTls::new(&keys, tls.clone()).map_err(|error| rejected(&error))?;
        let clients = clients.advertising(hosts_without_sni(config));
        Ok(Some(ClusterKey { tls, clients, source, file }))
    }

    /// Saves a copy of the cluster key in the data directory. The caller must hold the directory's lock.
    pub(super) fn keep(&self, dir: &DiskDir) -> Result<(), ServeError> {
        let kept =
            save(dir, &self.file).and_then(|()| if self.tls.is_closed() { close(dir) } else { Ok(()) });
        kept.map_err(|error| {
            ServeError::Key(format!("cannot save the cluster key in the data directory: {error}"))
        })
    }

    /// Switches to the cluster keys in `file`, and updates their copy in the data directory.
    fn switch_to(&self, dir: &DiskDir, file: &[u8]) -> Result<(), Box<dyn Error>> {
        let keys = ClusterKeys::parse(file)?;
        self.tls.replace(&keys)?;
        self.clients.replace(&keys)?;
        Ok(save(dir, file)?)
    }

    /// Reloads the cluster key periodically, and applies each valid change (key rotation). An invalid key is
    /// logged and ignored.
    pub(super) async fn follow(mut self, dir: DiskDir, metrics: Arc<Metrics>) {
        let mut rejected = Vec::new(); // the last invalid key file, so that it is reported only once
        let mut was_unreadable = false;
        loop {
            self.publish_ca().await;
            tokio::time::sleep(READ_INTERVAL).await;

            let read = match &self.source {
                // If the key file is unreadable, for example while it is being replaced, the current cluster
                // key stays in use.
                Source::File(path) => {
                    fs::read(path).map_err(|error| format!("{}: {error}", masked(&path.to_string_lossy())))
                }
                Source::Secret(api, secret) => {
                    let claim = KeyBootstrap {
                        copy: Some(&self.file),
                        is_member: true,
                        is_first: false,
                        needs_key: true,
                    };
                    let file = api.cluster_key(secret, claim).await.map_err(|error| error.to_string());
                    file.and_then(|file| file.ok_or_else(|| format!("the Secret {secret} has no key")))
                }
                Source::Copy => return,
            };

            if let Err(why) = &read
                && !was_unreadable
            {
                tracing::warn!(why, "the cluster key cannot be read; keeping the current one");
            }
            was_unreadable = read.is_err();

            let is_usable = match read.ok() {
                None => false,
                Some(file) if file == self.file => true,
                Some(file) if file == rejected => false,
                Some(file) => match self.switch_to(&dir, &file) {
                    Ok(()) => {
                        self.file = file;
                        tracing::info!(keys = ?self.tls.names(), "the cluster key has changed");
                        true
                    }
                    Err(why) => {
                        tracing::warn!(%why, "the new cluster key is not usable; keeping the old one");
                        rejected = file;
                        false
                    }
                },
            };
            metrics.cluster_key_unusable.set(i64::from(!is_usable));
        }
    }

    /// On Kubernetes, publishes the CA certificates for clients in a ConfigMap.
    async fn publish_ca(&self) {
        if let Source::Secret(api, _) = &self.source
            && let Ok(keys) = ClusterKeys::parse(&self.file)
            && let Err(why) = api.publish_ca(&keys).await
        {
            tracing::warn!(
                why = why.to_string(),
                "cannot publish the certificate for clients, will try again"
            );
        }
    }
}

/// Returns the hosts that clients may connect to without sending a TLS server name (SNI): the advertised IP
/// addresses or dotless names of both APIs, and the short names of the Helm chart's Services.
fn hosts_without_sni(config: &Config) -> Vec<String> {
    let mut advertised = vec![config.client_address()];
    if let EtcdAddress::At(address) = config.etcd_address() {
        advertised.push(address);
    }

    let ips =
        advertised.iter().filter_map(|address| address.parse().ok()).map(|address: SocketAddr| address.ip());
    let ips = ips.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string());
    let names =
        advertised.iter().filter_map(|address| address.rsplit_once(':')).map(|(host, _)| host.to_owned());
    let services =
        config.kubernetes_stateful_set.iter().flat_map(|set| [set.clone(), format!("{set}-headless")]);

    let is_dotless = |name: &String| name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
    let mut hosts: Vec<String> = names.chain(services).filter(is_dotless).chain(ips).collect();
    hosts.dedup();
    hosts
}

/// Reads the cluster key from a Kubernetes Secret.
///
/// If that fails, a node with a copy of the key uses the copy, and a member without one starts without a key
/// unless its settings need one. A node with an empty data directory keeps retrying, since it needs the API
/// server for the bootstrap marker anyway.
async fn from_secret(config: &Config, api: &Api, secret: &str, copy: Option<Vec<u8>>) -> Option<Vec<u8>> {
    let is_member = config.data.join(identity::FILE).exists();
    let claim = KeyBootstrap {
        copy: copy.as_deref(),
        is_member,
        is_first: config.membership().initial_peers.keys().next() == config.slot.as_ref(),
        needs_key: config.roles.is_some(),
    };

    let mut last_error = String::new();
    let started = Instant::now();
    loop {
        let why = match api.cluster_key(secret, claim).await {
            Ok(key) => return key,
            Err(error) => error.to_string(),
        };
        if why != last_error {
            tracing::warn!(why, "cannot read the cluster key from its Secret");
            last_error = why;
        }

        let can_start = copy.is_some() || (is_member && !claim.needs_key);
        if can_start {
            return copy;
        }
        if !is_member && claim.needs_key && started.elapsed() > EMPTY_SECRET_TIMEOUT && api.has_mark().await {
            // The existing cluster has no cluster key yet. Join the cluster without a key, and load the key
            // at a later restart.
            return None;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Permanently disables unencrypted peer connections once every other member is connected over TLS, which
/// proves that it has the cluster key.
pub(super) async fn close_when_all_have_it(tls: PeerTls, dir: DiskDir, handle: Handle, peers: Arc<PeerHub>) {
    while !tls.is_closed() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let status = handle.status();
        let stats = peers.stats();
        let has_key =
            |id| stats.iter().any(|peer| peer.node == id && peer.message.connected && peer.message.encrypted);
        let mut others = status.members.iter().filter(|member| Some(member.id) != status.node);
        if status.leader.is_none() || !others.all(|member| has_key(member.id)) {
            continue;
        }

        // The marker is stored first, so that a restart cannot accept unencrypted connections again.
        match close(&dir) {
            Ok(()) => {
                tls.close();
                tracing::info!("all members have the cluster key: nodes without it are refused from now on");
            }
            Err(error) => tracing::warn!(%error, "cannot record that all members have the cluster key"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;

    #[test]
    fn certificates_include_the_hosts_that_clients_do_not_name() {
        for (advertise, set, expected) in [
            ("kv-0.kv-headless.db.svc:3000", Some("kv"), &["kv", "kv-headless"][..]),
            ("node1:3000", None, &["node1"]),
            ("192.0.2.1:3000", None, &["192.0.2.1"]),
            ("[2001:db8::1]:3000", None, &["2001:db8::1"]),
            ("0.0.0.0:3000", None, &[]),
        ] {
            let config = Config::from_settings(Settings {
                advertise: Some(advertise.into()),
                kubernetes_stateful_set: set.map(str::to_owned),
                ..Settings::default()
            });
            assert_eq!(hosts_without_sni(&config), expected, "{advertise}");
        }
        let etcd_listen = "192.0.2.2:2379".parse().ok();
        let config = Config::from_settings(Settings { etcd_listen, ..Settings::default() });
        assert_eq!(hosts_without_sni(&config), ["127.0.0.1", "192.0.2.2"]);
    }
}
