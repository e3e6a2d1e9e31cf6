//! Validation of individual settings and of the constraints between them.
//!
//! Validation has no side effects and never adjusts a value. Each error gives the setting's name, its value
//! and the allowed values.

use super::{Config, ConfigError, InitialPeers};
use crate::data_dir::{identity, repair_work};
use balsa_backup::Location;
use balsa_service::roles;
use balsa_service::{Limits, TXN_BYTES_MAX};
use balsa_store::access::{ADMINISTRATORS, ANONYMOUS};
use balsa_store::{FEATURE_LEVEL, OLDEST_LEVEL};
use balsa_wire::address::{host_and_port, of_endpoint, without_tls};
use std::fmt;
use std::ops::RangeInclusive;
use tracing_subscriber::filter::LevelFilter;

/// Maximum number of initial members. A larger cluster must start smaller and add members.
const INITIAL_PEERS_MAX: usize = 9;
/// The upper limit of `etcd_request_bytes_max`. A request becomes one log record, which every released build
/// can store and receive in one peer frame.
const ETCD_REQUEST_BYTES_MAX: usize = 3584 << 10;
const _: () = assert!(ETCD_REQUEST_BYTES_MAX < TXN_BYTES_MAX);
/// The upper limit of `etcd_txn_ops_max`. Later log entries wait while a transaction is applied.
const ETCD_TXN_OPS_MAX: u64 = 10_000;
/// The range of `backup_interval_ms`.
const BACKUP_INTERVALS_MS: RangeInclusive<u64> = 1_000..=31 * 24 * 3_600_000;

impl Config {
    /// Validates all settings, and returns the first error.
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.validate_addresses()?;
        self.validate_membership()?;
        self.validate_topology()?;
        self.validate_kubernetes()?;
        self.validate_security()?;
        self.validate_times()?;
        self.validate_feature_level()?;
        self.validate_sizes()?;
        self.validate_log_filter()?;
        self.validate_backups()?;
        self.validate_etcd_limits()
    }

    fn validate_feature_level(&self) -> Result<(), ConfigError> {
        let level = self.feature_level;
        require(level <= FEATURE_LEVEL, "feature_level", level, || {
            format!("it must be at most {FEATURE_LEVEL}")
        })?;
        require(level >= OLDEST_LEVEL, "feature_level", level, || {
            format!(
                "this release raises every cluster to {OLDEST_LEVEL}. Remove the setting from all members, and \
                 restart them before you upgrade. The cluster can still roll back to the previous release"
            )
        })
    }

    fn validate_backups(&self) -> Result<(), ConfigError> {
        let interval = self.backup_interval_ms;
        require(BACKUP_INTERVALS_MS.contains(&interval), "backup_interval_ms", interval, || {
            "it must be between one second and 31 days; add a unit, as in 30s, 15m or 24h".into()
        })?;
        if let Some(cluster) = self.restore_cluster {
            require(self.restore_from.is_some(), "restore_cluster", cluster, || {
                "nothing is restored without restore_from".into()
            })?;
        }

        let directory = match &self.backup_to {
            None => return Ok(()),
            Some(Location::Local(directory)) => directory,
            Some(_) => {
                return require(
                    self.backup_key.is_some() || self.backup_allow_unencrypted,
                    "backup_key",
                    "not set",
                    || {
                        "whoever can read the bucket could read all values. Create a key with `balsa-node new-backup-key` \
                     (Helm or operator: backup.keySecret), or set backup_allow_unencrypted (backup.allowUnencrypted)".into()
                    },
                );
            }
        };
        let absolute = |path| std::path::absolute(path).unwrap_or_default();
        require(
            !absolute(directory).starts_with(absolute(&self.data)),
            "backup_to",
            directory.display(),
            || "it must be outside the data directory, or the backups are lost with the data".into(),
        )
    }

    fn validate_etcd_limits(&self) -> Result<(), ConfigError> {
        between("etcd_txn_ops_max", self.etcd_txn_ops_max as u64, 1, ETCD_TXN_OPS_MAX)?;
        let request = self.etcd_request_bytes_max;
        require((1..=ETCD_REQUEST_BYTES_MAX).contains(&request), "etcd_request_bytes_max", request, || {
            format!(
                "it must be 1 to {ETCD_REQUEST_BYTES_MAX}, so that a request fits into one record of the Raft log"
            )
        })?;

        // Small buffers remain valid with the default, because a node may never receive a large etcd request.
        if request <= Limits::default().etcd_request_bytes {
            return Ok(());
        }
        let in_flight = self.write_bytes_in_flight_max;
        let overlay = self.overlay_bytes;
        require(in_flight >= 2 * request, "write_bytes_in_flight_max", in_flight, || {
            format!(
                "it must be at least twice etcd_request_bytes_max ({request}), so that the largest request fits"
            )
        })?;
        require(overlay >= 4 * request, "overlay_bytes", overlay, || {
            format!("it must be at least four times etcd_request_bytes_max ({request})")
        })
    }

    fn validate_addresses(&self) -> Result<(), ConfigError> {
        require(!self.data.as_os_str().is_empty(), "data", "empty", || "name a directory".into())?;
        for (name, advertised, listen_name, listen) in [
            ("advertise", &self.advertise, "listen", self.listen),
            ("peer_advertise", &self.peer_advertise, "peer_listen", self.peer_listen),
        ] {
            match advertised {
                Some(address) => require(host_and_port(address).is_some(), name, address, || {
                    "it must be HOST:PORT, an address at which others reach this node".into()
                })?,
                None => {
                    require(!listen.ip().is_unspecified() && listen.port() != 0, name, "not set", || {
                        format!("others cannot connect to {listen_name} ({listen}); set {name} to HOST:PORT")
                    })?
                }
            }
        }

        let is_same_address = self.listen == self.peer_listen && self.listen.port() != 0;
        require(!is_same_address, "peer_listen", self.peer_listen, || {
            "listen uses this port too; choose another".into()
        })?;

        if let Some(etcd) = self.etcd_listen {
            let is_taken = [self.listen, self.peer_listen].contains(&etcd) && etcd.port() != 0;
            require(!is_taken, "etcd_listen", etcd, || {
                "another listener uses this port, too; choose another".into()
            })?;
        }
        if let Some(address) = &self.etcd_advertise {
            require(self.etcd_listen.is_some(), "etcd_advertise", address, || {
                "the etcd API is disabled; set etcd_listen, too".into()
            })?;
            let is_wildcard =
                address.parse::<std::net::SocketAddr>().is_ok_and(|address| address.ip().is_unspecified());
            require(host_and_port(address).is_some() && !is_wildcard, "etcd_advertise", address, || {
                "it must be HOST:PORT, an address at which clients reach this node".into()
            })?;
        }
        Ok(())
    }

    /// Checks that the node has exactly one way to find its cluster.
    fn validate_membership(&self) -> Result<(), ConfigError> {
        match (&self.initial_peers, &self.join) {
            (Some(peers), None) => self.validate_initial_peers(peers),
            (None, Some(url)) => self.validate_join(url),
            (Some(_), Some(url)) => {
                require(false, "join", url, || "initial_peers is set too; use only one of them".into())
            }
            // A data directory that has an identity, such as a restored one, needs no instructions for
            // bootstrap.
            (None, None) if self.data.join(identity::FILE).exists() => Ok(()),
            // Startup rejects an unfinished restore, with an error that names it.
            (None, None) if repair_work::is_under_repair(&self.data) => Ok(()),
            (None, None) => require(false, "initial_peers", "not set", || {
                format!(
                    "name the nodes that form the new cluster ({}={} for a single node), or set join",
                    self.bootstrap_slot(),
                    self.peer_address()
                )
            }),
        }
    }

    fn validate_initial_peers(&self, peers: &InitialPeers) -> Result<(), ConfigError> {
        let count = peers.0.len();
        require((1..=INITIAL_PEERS_MAX).contains(&count), "initial_peers", peers, || {
            format!("it must name 1 to {INITIAL_PEERS_MAX} nodes, not {count}")
        })?;
        if self.kubernetes_stateful_set.is_some() {
            // A Pod whose member slot is not in `initial_peers` joins the cluster after bootstrap.
            return Ok(());
        }

        let slot = self.bootstrap_slot();
        let is_listed = peers.0.iter().any(|(initial_member, _)| *initial_member == slot);
        require(is_listed, "slot", slot, || {
            format!("it must be one of the slots in initial_peers ({peers}); to add another node, use join")
        })
    }

    fn validate_join(&self, url: &str) -> Result<(), ConfigError> {
        let plain = without_tls(url);
        require(plain.is_none() || self.cluster_key.is_some(), "join", url, || {
            "nodes need a cluster key for https://; set cluster_key".into()
        })?;

        let url = plain.as_deref().unwrap_or(url);
        let is_url = url.starts_with("http://") && of_endpoint(url).is_some();
        require(is_url, "join", url, || {
            "it must be the client URL of a member, with its port, such as http://balsa-0.example:3000".into()
        })
    }

    fn validate_security(&self) -> Result<(), ConfigError> {
        let in_pod = self.kubernetes_stateful_set.is_some();
        for (name, value) in
            [("kubernetes_key", &self.kubernetes_key), ("kubernetes_audience", &self.kubernetes_audience)]
        {
            require(value.is_none() || in_pod, name, value.as_deref().unwrap_or_default(), || {
                "it needs kubernetes_stateful_set, too".into()
            })?;
        }

        let has_two_keys = self.cluster_key.is_some() && self.kubernetes_key.is_some();
        require(!has_two_keys, "kubernetes_key", self.kubernetes_key.as_deref().unwrap_or_default(), || {
            "cluster_key is set too; use only one of them".into()
        })?;

        let has_key = self.cluster_key.is_some() || self.kubernetes_key.is_some();
        for (setting, path) in [("tls", &self.tls), ("etcd_client_ca", &self.etcd_client_ca)] {
            let Some(path) = path else { continue };
            require(has_key, setting, path.display(), || "certificates need TLS; set cluster_key".into())?;
        }

        if let Some(name) = self.etcd_client_principal.as_deref() {
            let setting = "etcd_client_principal";
            roles::check_name("the name", name).map_err(|right| ConfigError::Setting {
                setting,
                value: name.to_owned(),
                right,
            })?;
            require(name != ANONYMOUS && !ADMINISTRATORS.contains(&name), setting, name, || {
                "this name is reserved; choose another, and add it to a role".into()
            })?;
            require(self.etcd_client_ca.is_some(), setting, name, || "it needs etcd_client_ca, too".into())?;
        }
        require(
            !self.etcd_require_client_cert || self.etcd_client_ca.is_some(),
            "etcd_require_client_cert",
            true,
            || "it needs etcd_client_ca, too".into(),
        )?;

        let is_open = self.roles.iter().filter_map(|roles| roles.0.get(ANONYMOUS)).any(roles::grants_admin);
        require(!is_open || self.guarded_listener().is_none(), "allow_anonymous", "not set", || {
            "roles makes `anonymous` an administrator, and other machines can connect; change the role, or set this".into()
        })?;

        require(self.issuers.is_none() || has_key, "issuers", "set", || {
            "tokens need TLS; set cluster_key".into()
        })?;
        require(self.roles.is_none() || has_key, "roles", "set", || {
            "roles need a cluster key; set cluster_key".into()
        })
    }

    fn validate_topology(&self) -> Result<(), ConfigError> {
        let bytes_max = balsa_peer::Location::NAME_BYTES_MAX;
        for (setting, name) in
            [("topology_host", &self.topology_host), ("topology_zone", &self.topology_zone)]
        {
            let Some(name) = name else { continue };
            let is_printable = name.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ');
            require(is_printable && name.len() <= bytes_max, setting, name, || {
                format!("it must have at most {} printable ASCII characters", bytes_max)
            })?;
        }
        Ok(())
    }

    fn validate_kubernetes(&self) -> Result<(), ConfigError> {
        let Some(name) = &self.kubernetes_stateful_set else { return Ok(()) };
        let fits = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'-' | b'.');
        let is_name = (1..=253).contains(&name.len()) && name.bytes().all(fits);
        require(is_name, "kubernetes_stateful_set", name, || "it must be the name of a StatefulSet".into())?;

        require(self.slot.is_some(), "slot", "not set", || {
            "in a StatefulSet, set it to the Pod's ordinal".into()
        })?;
        require(self.join.is_none(), "join", self.join.as_deref().unwrap_or_default(), || {
            "in a StatefulSet, use initial_peers instead".into()
        })?;

        let api = self.kubernetes_api.as_deref();
        require(api.is_some_and(is_api_url), "kubernetes_api", api.unwrap_or("not set"), || {
            "it must be https://HOST:PORT of the API server, or http://HOST:PORT of a proxy to it".into()
        })
    }

    fn validate_times(&self) -> Result<(), ConfigError> {
        let tick = self.tick_ms;
        between("tick_ms", tick, 1, 1_000)?;
        for (name, ms) in
            [("heartbeat_ms", self.heartbeat_ms), ("election_timeout_ms", self.election_timeout_ms)]
        {
            require(ms >= tick && ms % tick == 0 && ms <= 60_000, name, ms, || {
                format!("it must be a multiple of tick_ms ({tick}), at most 60000")
            })?;
        }

        let heartbeat = self.heartbeat_ms;
        require(
            self.election_timeout_ms >= 5 * heartbeat,
            "election_timeout_ms",
            self.election_timeout_ms,
            || {
                format!(
                    "it must be at least five times heartbeat_ms ({heartbeat}), so that a single lost heartbeat causes no election"
                )
            },
        )?;

        let election = self.election_timeout_ms;
        between("election_stretch_max", self.election_stretch_max.into(), 1, 100)?;
        let timeout = self.request_timeout_ms;
        require(timeout >= 2 * election && timeout <= 600_000, "request_timeout_ms", timeout, || {
            format!(
                "it must be at least twice election_timeout_ms ({election}), so that a request outlives an election, and at most 600000"
            )
        })?;

        between("founding_wait_ms", self.founding_wait_ms, 0, 60_000)?;
        between("head_timeout_ms", self.head_timeout_ms, 100, 600_000)?;
        between("idle_timeout_ms", self.idle_timeout_ms, 1_000, 86_400_000)?;
        // Clients drop a watch after 30 s without an event, so progress events must come well before that.
        between("watch_progress_ms", self.watch_progress_ms, 100, 10_000)?;
        between("snapshot_patience_ms", self.snapshot_patience_ms, 1_000, 86_400_000)?;
        between("drain_timeout_ms", self.drain_timeout_ms, 100, 600_000)
    }

    /// Validates the limits on the size of keys and values.
    pub fn validate_size_limits(&self) -> Result<(), ConfigError> {
        // Percent-encoding can triple a key's length, and a request path is limited to 64 KiB.
        between("key_bytes_max", self.key_bytes_max as u64, 1, balsa_store::KEY_BYTES_LIMIT as u64)?;
        // A value, its key and the command's other fields must fit into one log record and one peer frame.
        between("value_bytes_max", self.value_bytes_max as u64, 1, 3 << 20)
    }

    fn validate_sizes(&self) -> Result<(), ConfigError> {
        self.validate_size_limits()?;
        between("client_threads", self.client_threads.unwrap_or_default() as u64, 0, 512)?;
        between("connections_max", self.connections_max as u64, 1, 1_000_000)?;
        between("writes_in_flight_max", self.writes_in_flight_max as u64, 1, 1_000_000)?;

        let value = self.value_bytes_max;
        let bytes = self.write_bytes_in_flight_max;
        require(bytes >= 2 * value, "write_bytes_in_flight_max", bytes, || {
            format!("it must be at least twice value_bytes_max ({value}), so that the largest value fits")
        })?;

        between("watchers_max", self.watchers_max as u64, 1, 1_000_000)?;
        between("history_age_ms", self.history_age_ms, 0, u64::MAX >> 11)?;
        between("history_revisions", self.store().history_revisions, 1, u64::MAX >> 11)?;
        between("history_min_age_ms", self.history_min_age_ms, 0, u64::MAX >> 11)?;
        let overlay = self.overlay_bytes;
        require(overlay >= 4 * value, "overlay_bytes", overlay, || {
            format!("it must be at least four times value_bytes_max ({value})")
        })?;

        let segment = self.log_segment_bytes;
        between("log_segment_bytes", segment, 1 << 20, 1 << 30)?;
        let log = balsa_log::LogConfig { segment_bytes: segment, ..balsa_log::LogConfig::default() };
        let accepted = log.validate();
        require(accepted.is_ok(), "log_segment_bytes", segment, || {
            accepted.as_ref().err().map_or_else(String::new, ToString::to_string)
        })?;

        require(self.log_margin_bytes >= segment, "log_margin_bytes", self.log_margin_bytes, || {
            format!(
                "it must be at least log_segment_bytes ({segment}): the log is truncated by whole segments"
            )
        })?;
        let margin = self.log_margin_bytes;
        let hold = self.log_hold_bytes;
        require(hold >= margin, "log_hold_bytes", hold, || {
            format!("it must be at least log_margin_bytes ({margin})")
        })?;

        between("snapshot_bytes_per_second", self.snapshot_bytes_per_second, 64 << 10, 1 << 40)?;
        between("backup_bytes_per_second", self.backup_bytes_per_second, 64 << 10, 1 << 40)
    }

    fn validate_log_filter(&self) -> Result<(), ConfigError> {
        // `EnvFilter` treats any unknown word as a module name, so a misspelled level would silently disable
        // all logging.
        let is_meant = |part: &str| {
            part.contains(['=', '[', ']']) || part.starts_with("balsa") || part.parse::<LevelFilter>().is_ok()
        };
        let filter = tracing_subscriber::EnvFilter::try_new(&self.log_filter);
        let holds = filter.is_ok() && self.log_filter.split(',').all(is_meant);
        require(holds, "log_filter", &self.log_filter, || {
            "it must be LEVEL or MODULE=LEVEL, separated by commas; levels: error, warn, info, debug, trace"
                .into()
        })
    }
}

fn is_api_url(url: &str) -> bool {
    url.strip_prefix("https://").or_else(|| url.strip_prefix("http://")).and_then(host_and_port).is_some()
}

/// Fails unless `holds`. The error names the setting and its value, and `right` describes the allowed values.
fn require(
    holds: bool,
    setting: &'static str,
    value: impl fmt::Display,
    right: impl FnOnce() -> String,
) -> Result<(), ConfigError> {
    if holds {
        Ok(())
    } else {
        Err(ConfigError::Setting { setting, value: value.to_string(), right: right() })
    }
}

fn between(setting: &'static str, value: u64, least: u64, most: u64) -> Result<(), ConfigError> {
    require((least..=most).contains(&value), setting, value, || format!("it must be {least} to {most}"))
}
