//! The node's cluster key: where it comes from, that it is read again while the node runs, and when plain peers are refused.

use super::ServeError;
use crate::config::Config;
use crate::data_dir::cluster_key::{close, copy_in, is_closed, read, save};
use crate::data_dir::identity;
use crate::kubernetes::{Api, Claim};
use crate::metrics::Metrics;
use crate::shell::Handle;
use balsa_log::Folder;
use balsa_peer::PeerHub;
use balsa_tls::{ClientTls, ClusterKeys, PeerTls};
use balsa_wire::secrets::masked;
use std::error::Error;
use std::fmt::Display;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often the file is read again.
const READ_INTERVAL: Duration = Duration::from_secs(10);
/// How long a blank disk waits for members to write the key of a founded cluster into an empty Secret.
const EMPTY_PATIENCE: Duration = Duration::from_secs(30);
/// How soon an API server that did not answer is asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How often the node looks whether all members have a key.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The key of a node that has one.
#[derive(Clone)]
pub(super) struct ClusterKey {
    pub(super) tls: PeerTls,
    pub(super) clients: ClientTls,
    source: Source,
    /// What it had when it was last read.
    file: Vec<u8>,
}

/// Where a node's key comes from.
#[derive(Clone)]
enum Source {
    File(PathBuf),
    /// A Secret of Kubernetes.
    Secret(Api, String),
    /// The copy in the data directory, because the settings name none.
    Copy,
}

impl ClusterKey {
    /// Reads the key that the settings name, or else the copy in the data directory.
    pub(super) async fn read(config: &Config) -> Result<Option<ClusterKey>, ServeError> {
        let copy = copy_in(&config.data);
        let (source, file) = match (&config.cluster_key, config.kubernetes_key.clone(), config.kubernetes()) {
            (Some(path), ..) => {
                let missing = copy.as_ref().filter(|_| !path.exists());
                if let Some(copy) = missing {
                    let path = masked(&path.to_string_lossy());
                    tracing::warn!(%path, copy = %copy.display(), "the file with the cluster key is missing: using the copy");
                }
                (
                    Source::File(path.clone()),
                    Some(
                        read(missing.unwrap_or(path)).map_err(|error| ServeError::Key(error.to_string()))?.0,
                    ),
                )
            }
            (None, Some(secret), Some(api)) => {
                let copy = copy.and_then(|copy| fs::read(copy).ok());
                let file = from_secret(config, &api, &secret, copy).await;
                (Source::Secret(api, secret), file)
            }
            _ => match copy {
                Some(copy) => {
                    tracing::warn!(
                        "cluster_key is not set: using the copy in the data directory, as the other members expect"
                    );
                    (Source::Copy, Some(read(&copy).map_err(|error| ServeError::Key(error.to_string()))?.0))
                }
                None => return Ok(None),
            },
        };
        let Some(file) = file else { return Ok(None) };
        let refused = |why: &dyn Display| ServeError::Key(format!("the cluster key cannot be used: {why}"));
        let keys = ClusterKeys::parse(&file).map_err(|error| refused(&error))?;
        let tls = PeerTls::new(&keys, is_closed(&config.data)).map_err(|error| refused(&error))?;
        let clients = ClientTls::new(&keys, tls.clone()).map_err(|error| refused(&error))?;
        let clients = clients.advertising(hosts_without_sni(config));
        Ok(Some(ClusterKey { tls, clients, source, file }))
    }

    /// Keeps a copy in the data directory, which this process has locked.
    pub(super) fn keep(&self, folder: &Folder) -> Result<(), ServeError> {
        let kept =
            save(folder, &self.file).and_then(|()| if self.tls.is_closed() { close(folder) } else { Ok(()) });
        kept.map_err(|error| {
            ServeError::Key(format!("cannot keep the cluster key in the data directory: {error}"))
        })
    }

    /// Uses what the file has now.
    fn take(&self, folder: &Folder, file: &[u8]) -> Result<(), Box<dyn Error>> {
        let keys = ClusterKeys::parse(file)?;
        self.tls.replace(&keys)?;
        self.clients.replace(&keys)?;
        Ok(save(folder, file)?)
    }

    /// Uses each new content of its source, if it is valid.
    pub(super) async fn follow(mut self, folder: Folder, metrics: Arc<Metrics>) {
        let mut refused = Vec::new(); // what was found last and cannot be used
        loop {
            self.publish_ca().await;
            tokio::time::sleep(READ_INTERVAL).await;
            let read = match &self.source {
                Source::File(path) => fs::read(path).ok(), // if not, it is being replaced, or the key stays what it was
                Source::Secret(api, secret) => {
                    let claim =
                        Claim { copy: Some(&self.file), is_member: true, is_first: false, needs_key: true };
                    api.cluster_key(secret, claim).await.ok().flatten()
                }
                Source::Copy => return,
            };
            let is_usable = match read {
                None => false,
                Some(file) if file == self.file => true,
                Some(file) if file == refused => false,
                Some(file) => match self.take(&folder, &file) {
                    Ok(()) => {
                        self.file = file;
                        tracing::info!(keys = ?self.tls.names(), "the cluster key has changed");
                        true
                    }
                    Err(why) => {
                        tracing::warn!(%why, "the new cluster key is not used; the old one stays");
                        refused = file;
                        false
                    }
                },
            };
            metrics.cluster_key_unusable.set(i64::from(!is_usable));
        }
    }

    /// On Kubernetes, publishes what clients have to trust.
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

/// Returns the hosts that clients may dial without naming them in the handshake: the advertised IP address or dotless name, and
/// the short names of the chart's Services.
fn hosts_without_sni(config: &Config) -> Vec<String> {
    let advertised = config.client_address();
    let ip = advertised.parse().ok().map(|address: SocketAddr| address.ip());
    let ip = ip.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string());
    let host = advertised.rsplit_once(':').map(|(host, _)| host.to_owned());
    let services =
        config.kubernetes_stateful_set.iter().flat_map(|set| [set.clone(), format!("{set}-headless")]);
    let is_dotless = |name: &String| name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
    host.into_iter().chain(services).filter(is_dotless).chain(ip).collect()
}

/// The key in a Secret, or this node's copy if the API server does not answer. A member of a cluster without a key starts as well, unless
/// its settings need one. A blank disk waits for an answer, since it also has to know whether a cluster was founded here before.
async fn from_secret(config: &Config, api: &Api, secret: &str, copy: Option<Vec<u8>>) -> Option<Vec<u8>> {
    let is_member = config.data.join(identity::FILE).exists();
    let claim = Claim {
        copy: copy.as_deref(),
        is_member,
        is_first: config.membership().initial_peers.keys().next() == config.slot.as_ref(),
        needs_key: config.roles.is_some(),
    };
    let (mut told, since) = (String::new(), Instant::now());
    loop {
        let why = match api.cluster_key(secret, claim).await {
            Ok(key) => return key,
            Err(error) => error.to_string(),
        };
        if why != told {
            tracing::warn!(why, "cannot read the cluster key from its Secret");
            told = why;
        }
        if copy.is_some() || is_member && !claim.needs_key {
            return copy;
        }
        if !is_member && claim.needs_key && since.elapsed() > EMPTY_PATIENCE && api.has_mark().await {
            return None; // its cluster has no key yet: it joins, and gets one when it is restarted
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Ends plain connections for good once all other members take encrypted ones: then they have the key as well.
pub(super) async fn close_when_all_have_it(
    tls: PeerTls,
    folder: Folder,
    handle: Handle,
    peers: Arc<PeerHub>,
) {
    while !tls.is_closed() {
        tokio::time::sleep(LOOK_INTERVAL).await;
        let (status, stats) = (handle.status(), peers.stats());
        let has_key =
            |id| stats.iter().any(|peer| peer.node == id && peer.message.connected && peer.message.encrypted);
        let mut others = status.members.iter().filter(|member| Some(member.id) != status.node);
        if status.leader.is_none() || !others.all(|member| has_key(member.id)) {
            continue;
        }
        match close(&folder) {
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
    }
}
