//! Derives each component's configuration from the node's [`Config`].

use crate::config::Config;
use crate::kubernetes::Api;
use crate::membership::{Member, MembershipSettings};
use balsa_diagnosis::Place;
use balsa_engine::EngineConfig;
use balsa_engine::stages::boot::BootConfig;
use balsa_log::LogConfig;
use balsa_peer::{Location, PeerConfig};
use balsa_service::{ConnectionLimits, Console, Limits};
use balsa_shell::threads::StreamSettings;
use balsa_shell::watch::HubConfig;
use balsa_store::access::ANONYMOUS;
use balsa_store::{DiskOptions, StoreConfig};
use balsa_tls::PeerTls;
use balsa_wire::address::host_and_port;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// The engine's limit on writes in flight, and separately on reads in flight.
const IN_FLIGHT_MAX: usize = 65_536;
/// Time after which the engine resends an unanswered ReadIndex request to the leader, in milliseconds.
const READ_RETRY_MS: u64 = 250;
/// Maximum number of concurrent outgoing snapshots. Each pins old store files on the sender, and takes
/// staging space on the receiver.
const SNAPSHOTS_MAX: usize = 2;
/// Interval at which the engine checks request deadlines, in milliseconds.
const DEADLINE_INTERVAL_MS: u64 = 50;

impl Config {
    /// Returns the settings for bootstrapping or joining a cluster.
    pub fn membership(&self) -> MembershipSettings {
        let initial_peers: BTreeMap<u32, String> =
            self.initial_peers.iter().flat_map(|peers| peers.0.iter().cloned()).collect();
        MembershipSettings {
            slot: if self.join.is_some() { self.slot } else { Some(self.bootstrap_slot()) },
            initial_peers,
            join: self.join.clone(),
            peer_address: self.peer_address(),
            client_address: self.client_address(),
            log: self.log(),
            bootstrap_wait: Duration::from_millis(self.founding_wait_ms),
            closed: self.bootstraps_with_authentication(),
            needs_authentication: self.needs_authentication(),
            kubernetes: self.kubernetes(),
            tls: None,
            restore: None,
        }
    }

    /// Returns whether a cluster that this node bootstraps starts with authentication enabled. Nodes on
    /// Kubernetes always have a cluster key, so there `allow_anonymous` decides.
    pub(crate) fn bootstraps_with_authentication(&self) -> bool {
        self.cluster_key.is_some()
            || self.declares_anonymous()
            || (self.kubernetes_key.is_some() && !self.allow_anonymous)
    }

    /// Returns whether the settings declare the role `anonymous`, which enables authentication.
    pub(crate) fn declares_anonymous(&self) -> bool {
        self.roles.iter().any(|roles| roles.0.contains_key(ANONYMOUS))
    }

    /// Returns whether this node must not be a member of a cluster without authentication. With a declared role
    /// `anonymous`, the cluster is about to enable it.
    pub(crate) fn needs_authentication(&self) -> bool {
        self.guarded_listener().is_some() && !self.declares_anonymous()
    }

    /// Returns the setting and the address of a listener that other machines can reach, unless
    /// `allow_anonymous` is set.
    pub(crate) fn guarded_listener(&self) -> Option<(&'static str, SocketAddr)> {
        let etcd = self.etcd_listen.map(|address| ("etcd_listen", address));
        let mut listeners =
            [("listen", self.listen), ("peer_listen", self.peer_listen)].into_iter().chain(etcd);
        listeners.find(|(_, address)| !self.allow_anonymous && !address.ip().to_canonical().is_loopback())
    }

    /// Returns a Kubernetes API client, or `None` if the node does not run in a StatefulSet.
    pub fn kubernetes(&self) -> Option<Api> {
        let url = self.kubernetes_api.as_ref()?;
        let stateful_set = self.kubernetes_stateful_set.as_ref()?;
        Some(Api::new(url, self.kubernetes_account.clone(), stateful_set))
    }

    /// Returns the web console's settings. The advertised host name is always allowed.
    pub fn console(&self) -> Console {
        let hosts = self.console_hosts.iter().flat_map(|hosts| hosts.split(','));
        let advertised = self.advertise.as_deref().and_then(host_and_port).map(|(host, _)| host);
        let hosts = hosts.chain(advertised).map(host_name).filter(|host| !host.is_empty());
        Console {
            is_on: self.console,
            own_names: advertised
                .into_iter()
                .chain(self.kubernetes_audience.as_deref())
                .map(str::to_owned)
                .collect(),
            hosts: hosts.collect(),
            origins: self.allowed_origins.clone().unwrap_or_default(),
        }
    }

    /// Returns whether the node runs on plain machines or on Kubernetes, so that status can suggest the right
    /// commands.
    pub fn place(&self) -> Place {
        match self.kubernetes() {
            None => Place::Machines,
            Some(api) => Place::Kubernetes {
                namespace: api.namespace().unwrap_or_else(|_| "balsa".to_owned()),
                stateful_set: self.kubernetes_stateful_set.clone().unwrap_or_default(),
            },
        }
    }

    /// Returns the configuration of the peer transport.
    pub fn peer(&self, tls: Option<PeerTls>) -> PeerConfig {
        PeerConfig {
            own_address: self.peer_address(),
            location: self.location(),
            tls,
            ..PeerConfig::default()
        }
    }

    /// Returns this node's host and zone.
    pub fn location(&self) -> Location {
        Location { host: self.topology_host.clone(), zone: self.topology_zone.clone() }
    }

    /// Returns the configuration of the engine, Raft core, log and store. `incarnation` must increase with
    /// every start of the node.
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
            etcd_address: self.etcd_address(),
            fixed_addresses,
            former_addresses: Default::default(),
            start_kind: Default::default(),
            feature_level: self.feature_level,
            oldest_level: balsa_store::OLDEST_LEVEL,
            max_writes: IN_FLIGHT_MAX,
            max_reads: IN_FLIGHT_MAX,
            read_retry_ms: READ_RETRY_MS,
            forwarded_ttl_ms: 2 * self.request_timeout_ms,
            deadline_ticks: (DEADLINE_INTERVAL_MS / self.tick_ms).max(1),
            log_margin_bytes: usize::try_from(self.log_margin_bytes).unwrap_or(usize::MAX),
            log_archive_bytes: self.log_archive_bytes,
            log_hold_bytes: usize::try_from(self.log_hold_bytes).unwrap_or(usize::MAX),
            log_segment_bytes: self.log_segment_bytes,
            overlay_bytes: self.overlay_bytes as u64,
            disk_headroom_bytes: self.disk_headroom_bytes,
            quota_bytes: self.quota_bytes,
            max_snapshots: SNAPSHOTS_MAX,
            alive_ms: 2 * self.election_timeout_ms,
            stalled_sync_ms: self.election_timeout_ms * u64::from(self.election_stretch_max) / 2,
            voter_wait_ms: self.voter_wait_ms,
            sole_voter_wait_ms: self.founding_wait_ms / 2,
            handover_ms: self.handover_timeout_ms,
        };

        BootConfig { engine, raft, log: self.log(), store: self.store() }
    }

    /// Returns the configuration of the watch hub.
    pub fn watches(&self) -> HubConfig {
        HubConfig {
            watchers_max: self.watchers_max,
            progress_interval: Duration::from_millis(self.watch_progress_ms),
            progress_timeout: Duration::from_millis(self.request_timeout_ms),
        }
    }

    /// Returns the settings for sending snapshots. Transfer IDs are derived from `incarnation`, so they are
    /// unique across restarts.
    pub fn snapshots(&self, incarnation: u64) -> StreamSettings {
        StreamSettings {
            bytes_per_second: self.snapshot_bytes_per_second,
            timeout: Duration::from_millis(self.snapshot_patience_ms),
            first_id: incarnation << 12,
        }
    }

    /// Returns the configuration of the store.
    pub fn store(&self) -> StoreConfig {
        let share_of_quota = if self.quota_bytes > 0 { self.quota_bytes / 4 } else { u64::MAX };
        StoreConfig {
            overlay_bytes: self.overlay_bytes,
            history_revisions: self.history_revisions.unwrap_or(StoreConfig::default().history_revisions),
            history_min_age_ms: if self.history_revisions.is_some() { 0 } else { self.history_min_age_ms },
            history_budget_bytes: self.history_budget_bytes.min(share_of_quota),
            history_age_ms: self.history_age_ms,
            ..StoreConfig::default()
        }
    }

    /// Returns the settings of the store's files.
    pub fn row_store(&self) -> DiskOptions {
        DiskOptions {
            quota_bytes: (self.quota_bytes > 0).then_some(self.quota_bytes),
            scrub_interval: (self.scrub_interval_ms > 0)
                .then(|| Duration::from_millis(self.scrub_interval_ms)),
            headroom_bytes: (self.disk_headroom_bytes > 0).then_some(self.disk_headroom_bytes),
        }
    }

    /// Returns the configuration of the Raft log, with a new random salt.
    pub fn log(&self) -> LogConfig {
        LogConfig {
            segment_bytes: self.log_segment_bytes,
            salt: crate::data_dir::random_id(),
            ..LogConfig::default()
        }
    }

    /// Returns the limits on client requests.
    pub fn limits(&self) -> Limits {
        Limits {
            key_bytes: self.key_bytes_max,
            value_bytes: self.value_bytes_max,
            etcd_request_bytes: self.etcd_request_bytes_max,
            etcd_txn_ops: self.etcd_txn_ops_max,
            writes_in_flight: self.writes_in_flight_max,
            write_bytes_in_flight: self.write_bytes_in_flight_max,
            request_timeout: Duration::from_millis(self.request_timeout_ms),
            election_timeout: Duration::from_millis(self.election_timeout_ms),
            backup_bytes_per_second: self.backup_bytes_per_second,
            history_revisions: self.store().history_revisions,
            history_age: (self.history_age_ms > 0).then(|| Duration::from_millis(self.history_age_ms)),
            quota_bytes: (self.quota_bytes > 0).then_some(self.quota_bytes),
            ..Limits::default()
        }
    }

    /// Returns the limits on client connections.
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

/// Returns the host name in a list's entry, which may be written as a URL or with a port.
fn host_name(entry: &str) -> String {
    let authority = entry.trim().rsplit("://").next().unwrap_or_default();
    authority.split(['/', ':']).next().unwrap_or_default().trim_end_matches('.').to_owned()
}
