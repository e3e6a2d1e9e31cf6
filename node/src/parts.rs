//! Derives the settings of each part of the node from the one config.

use crate::config::Config;
use crate::kubernetes::Api;
use crate::membership::{Member, MembershipSettings};
use crate::service::{ConnectionLimits, Console, Limits};
use crate::shell::StreamSettings;
use crate::watch::HubConfig;
use balsa_engine::EngineConfig;
use balsa_engine::boot::BootConfig;
use balsa_log::LogConfig;
use balsa_peer::PeerConfig;
use balsa_store::StoreConfig;
use balsa_store::access::ANONYMOUS;
use balsa_tls::PeerTls;
use balsa_wire::address::host_and_port;
use balsa_wire::verdict::Place;
use std::collections::BTreeMap;
use std::time::Duration;

/// The most concurrent writes, and the most concurrent reads, in a node's engine.
const UNDER_WAY_MAX: usize = 65_536;
/// How long the engine waits for the leader's answer to a read request before it asks again, in ms.
const READ_RETRY_MS: u64 = 250;
/// The most snapshots being sent at once: each keeps old files of the store here, and staged data on the receiver.
const SNAPSHOTS_MAX: usize = 2;
/// How often deadlines are checked, in ms.
const DEADLINE_INTERVAL_MS: u64 = 50;

impl Config {
    /// The settings for founding, joining and finding peers.
    pub fn membership(&self) -> MembershipSettings {
        let initial_peers: BTreeMap<u32, String> =
            self.initial_peers.iter().flat_map(|peers| peers.0.iter().cloned()).collect();
        MembershipSettings {
            slot: if self.join.is_some() { self.slot } else { Some(self.founding_slot()) },
            initial_peers,
            join: self.join.clone(),
            peer_address: self.peer_address(),
            client_address: self.client_address(),
            log: self.log(),
            founding_wait: Duration::from_millis(self.founding_wait_ms),
            closed: self.founds_closed(),
            feature_level: self.feature_level,
            kubernetes: self.kubernetes(),
            tls: None,
        }
    }

    /// Whether a cluster that this node founds serves only callers with a name: if a person gave it a key, or says what others may do.
    /// A key that the nodes made for themselves only protects their connections.
    fn founds_closed(&self) -> bool {
        self.cluster_key.is_some() || self.roles.iter().any(|roles| roles.0.contains_key(ANONYMOUS))
    }

    /// The Kubernetes API, or `None` if the node does not run in a StatefulSet.
    pub fn kubernetes(&self) -> Option<Api> {
        let (url, stateful_set) = (self.kubernetes_api.as_ref()?, self.kubernetes_stateful_set.as_ref()?);
        Some(Api::new(url, self.kubernetes_account.clone(), stateful_set))
    }

    /// Whether the console is served, and to whom.
    pub fn console(&self) -> Console {
        let hosts = self.console_hosts.iter().flat_map(|hosts| hosts.split(','));
        let advertised = self.advertise.as_deref().and_then(host_and_port).map(|(host, _)| host);
        let hosts =
            hosts.chain(advertised).map(|host| host.trim().to_owned()).filter(|host| !host.is_empty());
        Console { is_on: self.console, hosts: hosts.collect() }
    }

    /// Where this node runs.
    pub fn place(&self) -> Place {
        match self.kubernetes() {
            None => Place::Machines,
            Some(api) => Place::Kubernetes {
                namespace: api.namespace().unwrap_or_else(|_| "balsa".to_owned()),
                stateful_set: self.kubernetes_stateful_set.clone().unwrap_or_default(),
            },
        }
    }

    /// The settings of the peer transport.
    pub fn peer(&self, tls: Option<PeerTls>) -> PeerConfig {
        PeerConfig { own_address: self.peer_address(), tls, ..PeerConfig::default() }
    }

    /// Everything needed to boot. `incarnation` increases with every start on the same disk.
    pub fn boot(&self, member: &Member, incarnation: u64) -> BootConfig {
        let mut raft = balsa_raft::Config::with_defaults(member.node, incarnation ^ member.node.0);
        raft.election_ticks = self.election_ticks();
        raft.election_stretch_max = self.election_stretch_max;
        raft.heartbeat_ticks = self.heartbeat_ticks();
        raft.gather_appends = true;
        let fixed_addresses = self.membership().initial_peers;
        let engine = EngineConfig {
            id: member.node,
            cluster: member.cluster,
            slot: member.slot,
            incarnation,
            peer_address: self.peer_address(),
            fixed_addresses,
            feature_level: self.feature_level,
            max_writes: UNDER_WAY_MAX,
            max_reads: UNDER_WAY_MAX,
            read_retry_ms: READ_RETRY_MS,
            forwarded_ttl_ms: 2 * self.request_timeout_ms,
            deadline_ticks: (DEADLINE_INTERVAL_MS / self.tick_ms).max(1),
            log_margin_bytes: usize::try_from(self.log_margin_bytes).unwrap_or(usize::MAX),
            log_hold_bytes: usize::try_from(self.log_hold_bytes).unwrap_or(usize::MAX),
            disk_headroom_bytes: self.disk_headroom_bytes,
            quota_bytes: self.quota_bytes,
            max_snapshots: SNAPSHOTS_MAX,
            alive_ms: 2 * self.election_timeout_ms,
            stalled_sync_ms: self.election_timeout_ms * u64::from(self.election_stretch_max) / 2,
            handover_ms: self.handover_timeout_ms,
        };
        BootConfig {
            engine,
            raft,
            log: self.log(),
            store: self.store(),
            disk_headroom_bytes: self.disk_headroom_bytes,
        }
    }

    /// The settings of watches.
    pub fn watches(&self) -> HubConfig {
        HubConfig {
            watchers_max: self.watchers_max,
            progress_interval: Duration::from_millis(self.watch_progress_ms),
            progress_timeout: Duration::from_millis(self.request_timeout_ms),
        }
    }

    /// The settings for sending snapshots; `incarnation` as for [`Config::boot`].
    pub fn snapshots(&self, incarnation: u64) -> StreamSettings {
        StreamSettings {
            bytes_per_second: self.snapshot_bytes_per_second,
            patience: Duration::from_millis(self.snapshot_patience_ms),
            first_id: incarnation << 12,
        }
    }

    /// The settings of the store.
    pub fn store(&self) -> StoreConfig {
        StoreConfig {
            overlay_bytes: self.overlay_bytes,
            history_revisions: self.history_revisions,
            history_age_ms: self.history_age_ms,
            ..StoreConfig::default()
        }
    }

    /// The settings of the log.
    pub fn log(&self) -> LogConfig {
        LogConfig {
            segment_bytes: self.log_segment_bytes,
            salt: crate::data_dir::mint_id(),
            ..LogConfig::default()
        }
    }

    /// The limits on requests.
    pub fn limits(&self) -> Limits {
        Limits {
            key_bytes: self.key_bytes_max,
            value_bytes: self.value_bytes_max,
            writes_in_flight: self.writes_in_flight_max,
            write_bytes_in_flight: self.write_bytes_in_flight_max,
            request_timeout: Duration::from_millis(self.request_timeout_ms),
            backup_bytes_per_second: self.backup_bytes_per_second,
            history_revisions: self.history_revisions,
            history_age: (self.history_age_ms > 0).then(|| Duration::from_millis(self.history_age_ms)),
            ..Limits::default()
        }
    }

    /// The limits on connections.
    pub fn connection_limits(&self) -> ConnectionLimits {
        ConnectionLimits {
            connections: self.connections_max,
            head_timeout: Duration::from_millis(self.head_timeout_ms),
            idle_timeout: Duration::from_millis(self.idle_timeout_ms),
            drain_timeout: Duration::from_millis(self.drain_timeout_ms),
            ..ConnectionLimits::default()
        }
    }
}
