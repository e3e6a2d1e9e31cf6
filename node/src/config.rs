//! Node configuration from flags, environment variables and a JSON settings file.
//!
//! In order of precedence, a setting comes from a flag (`--election-timeout-ms 1000`), an environment
//! variable (`BALSA_ELECTION_TIMEOUT_MS=1000`), the file named by `--config`
//! (`{"election_timeout_ms": 1000}`), or its default. It has the same name in all three sources, with the
//! unit last.
//!
//! [`ServeArgs::load`] parses the values (`config/value.rs`), fills in omitted parts such as ports
//! ([`Config::complete`]), and validates the result ([`Config::validate`]). An invalid setting prevents
//! startup, with an error that gives its name, its value and the allowed values. This module opens no socket
//! and no data directory.

use balsa_backup::{Location, Retention};
use balsa_engine::status::ClusterId;
use balsa_service::roles;
use balsa_store::command::Role;
use balsa_wire::address::{PEER_PORT, host_and_port, with_port};
use balsa_wire::issuers::IssuerSettings;
use clap::{Args, ValueEnum};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

mod complete;
mod essential;
mod etcd_address;
mod file;
#[cfg(test)]
mod tests;
mod validate;
mod value;

pub use value::{parser, without_empty_variables};

/// The arguments of `serve`.
#[derive(Clone, Debug, Default, Args)]
pub struct ServeArgs {
    /// JSON settings file, or `-` for standard input. Flags and environment variables take precedence over
    /// the file
    #[arg(long, env = "BALSA_CONFIG", value_name = "FILE", value_parser = parser::<PathBuf>("config"))]
    pub config: Option<PathBuf>,
    /// The settings from flags and environment.
    #[command(flatten)]
    pub settings: Settings,
}

impl ServeArgs {
    /// Merges flags, environment variables, the settings file and defaults into a validated [`Config`].
    pub fn load(self) -> Result<Config, ConfigError> {
        let file = match &self.config {
            None => Settings::default(),
            Some(path) => file::read(path)?,
        };
        let settings = self.settings.over(file);
        essential::check(&settings, self.config.is_some(), std::env::vars_os())?;

        let mut config = Config::from_settings(settings);
        config.complete()?;
        config.validate()?;
        Ok(config)
    }
}

/// An error from loading the configuration. The message is written for the operator.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConfigError {
    /// The settings file cannot be read.
    #[error("cannot read the settings file {}: {why}", path.display())]
    Unreadable {
        /// The path of the settings file.
        path: PathBuf,
        /// The I/O error message.
        why: String,
    },
    /// The settings file is malformed.
    #[error("the settings file {} is invalid: {why}", path.display())]
    Malformed {
        /// The path of the settings file.
        path: PathBuf,
        /// The parse error, with its line number if known.
        why: String,
    },
    /// A setting has an invalid value.
    #[error("{setting} is {value}: {right}")]
    Setting {
        /// The setting's name.
        setting: &'static str,
        /// The setting's rejected value.
        value: String,
        /// A description of the setting's allowed values.
        right: String,
    },
}

/// Expands to the type of a setting in [`Config`]: `T` if the setting has a default, otherwise `Option<T>`.
macro_rules! setting_type {
    ($type:ty, $default:expr) => { $type };
    ($type:ty) => { Option<$type> };
}

/// Generates [`Settings`] and [`Config`] from one table.
///
/// Each entry has the help text, name, type, optional default, environment variable and value placeholder of
/// a setting. `--help` and the reference page list the groups and their entries in the order of the table.
macro_rules! settings {
    ($($heading:literal {
        $($(#[$doc:meta])* $name:ident: $type:ty $(= $default:expr)?, $env:literal, $value:literal;)*
    })*) => {
        /// The settings from one source, such as the settings file. A field is `None` if the source does not
        /// set it.
        #[derive(Clone, Debug, Default, PartialEq, Args)]
        pub struct Settings {
            $($(
                $(#[$doc])*
                #[arg(long, env = $env, value_name = $value, help_heading = $heading)]
                #[arg(value_parser = parser::<$type>(stringify!($name)))]
                pub $name: Option<$type>,
            )*)*
        }

        /// The effective configuration of a node, with all sources merged and defaults applied.
        #[derive(Clone, Debug, PartialEq)]
        pub struct Config {
            $($($(#[$doc])* pub $name: setting_type!($type $(, $default)?),)*)*
        }

        impl Settings {
            const NAMES: &[&str] = &[$($(stringify!($name),)*)*];

            /// Parses `text` and stores it in the setting called `name`. An empty value leaves the setting
            /// unset.
            fn set(&mut self, name: &str, text: &str) -> Result<(), file::FieldError> {
                match file::setting(name)? {
                    $($(stringify!($name) => file::put(stringify!($name), &mut self.$name, text),)*)*
                    other => unreachable!("{other} is not in NAMES"),
                }
            }

            /// Returns whether the setting called `name` has a value.
            fn has(&self, name: &str) -> bool {
                $($((name == stringify!($name) && self.$name.is_some()))||*)||*
            }

            /// Merges two sources of settings. Values in `self` take precedence over those in `below`.
            pub fn over(self, below: Settings) -> Settings {
                Settings { $($($name: self.$name.or(below.$name),)*)* }
            }
        }

        #[cfg(test)]
        impl Config {
            /// Returns each default with its setting's name, so that a test can compare it with the help
            /// text.
            fn defaults() -> Vec<(&'static str, String)> {
                vec![$($($((stringify!($name), { let default: $type = $default; format!("{default:?}") }),)?)*)*]
            }
        }

        impl Config {
            /// Applies the defaults to `settings`, without validating the result.
            pub fn from_settings(settings: Settings) -> Config {
                Config { $($($name: settings.$name $(.unwrap_or_else(|| $default))?,)*)* }
            }
        }
    };
}

settings! {
    "Essential options" {
        /// Data directory, which holds the node's identity, log and store [default: balsa-data]
        data: PathBuf = PathBuf::from("balsa-data"), "BALSA_DATA", "DIR";
        /// Address to listen on for client requests [default: 127.0.0.1:3000]
        listen: SocketAddr = SocketAddr::from(([127, 0, 0, 1], 3000)), "BALSA_LISTEN", "IP:PORT";
        /// Address to listen on for connections from other nodes [default: 127.0.0.1:3300]
        peer_listen: SocketAddr = SocketAddr::from(([127, 0, 0, 1], 3300)), "BALSA_PEER_LISTEN", "IP:PORT";
        /// Address that clients use to reach this node. Default: the listen address
        advertise: String, "BALSA_ADVERTISE", "HOST:PORT";
        /// Address that other nodes use to reach this node. Default: the peer listen address
        peer_advertise: String, "BALSA_PEER_ADVERTISE", "HOST:PORT";
        /// Initial members of a new cluster, as comma-separated SLOT=HOST:PORT pairs with their peer
        /// addresses. Pass the same list to every initial member. Optional if the data directory already
        /// belongs to a cluster
        initial_peers: InitialPeers, "BALSA_INITIAL_PEERS", "SLOT=HOST:PORT,...";
        /// Client URL of any member of an existing cluster to join. Use instead of --initial-peers
        join: String, "BALSA_JOIN", "URL";
        /// Number that identifies this node's position in the cluster. A new node with the same slot replaces
        /// a lost member. Default: for an initial member, the slot of its address in --initial-peers, or else
        /// 0; for a joining node, the lowest free slot
        slot: u32, "BALSA_SLOT", "N";
        /// File with the secret that all nodes share; create one with `balsa-node new-key`. It enables mutual
        /// TLS between nodes and HTTPS for clients. The file is reloaded every 10 s
        cluster_key: PathBuf, "BALSA_CLUSTER_KEY", "FILE";
        /// Display name of the cluster, such as production, shown by `balsa status` and the console
        cluster_name: String, "BALSA_CLUSTER_NAME", "NAME";
        /// Name of the physical machine that this node runs on. Status reports single points of failure
        topology_host: String, "BALSA_TOPOLOGY_HOST", "NAME";
        /// Name of the zone or rack that this node runs in. Status reports single points of failure
        topology_zone: String, "BALSA_TOPOLOGY_ZONE", "NAME";
        /// Address to serve the etcd API on, such as 127.0.0.1:2379. Default: the etcd API is disabled
        etcd_listen: SocketAddr, "BALSA_ETCD_LISTEN", "IP:PORT";
        /// Address that etcd clients use to reach this node, which they get from the member list. Default:
        /// the etcd listen address, or the host of --advertise if both APIs listen on the same network
        etcd_advertise: String, "BALSA_ETCD_ADVERTISE", "HOST:PORT";
    }

    "Security options" {
        /// Let clients on other machines use a cluster without authentication. Without this setting, such a
        /// node does not start. A new cluster with --cluster-key requires authentication anyway
        /// [default: false]
        allow_anonymous: bool = false, "BALSA_ALLOW_ANONYMOUS", "BOOL";
        /// Directory with your own server certificate, as tls.crt and tls.key, or as certbot's fullchain.pem
        /// and privkey.pem. Until it expires, the node presents it to clients that request one of its host
        /// names. The files are reloaded when they change. Requires a cluster key
        tls: PathBuf, "BALSA_TLS", "DIR";
        /// Present the certificate in `tls` to every client that dials an IP address, such as that of a load
        /// balancer or a port mapping. Clients that trust only the cluster key must then use a host name
        /// [default: false]
        tls_default: bool = false, "BALSA_TLS_DEFAULT", "BOOL";
        /// RBAC roles to manage declaratively, as a JSON object that maps each role name to the body of
        /// `PUT /v1/roles/NAME`. The leader reverts other changes to these roles, and deletes those that you
        /// remove, so use the same value on all nodes. If it includes the role `anonymous`, a new cluster
        /// starts with authentication enabled.
        /// In a StatefulSet, the leader follows its annotation `balsa.kv/roles` instead, if there is one
        roles: Roles, "BALSA_ROLES", "JSON";
        /// OpenID Connect providers whose tokens authenticate callers, as a JSON object that maps a name to
        /// `url`, `audience` and optionally `name_claim`, `groups_claim`, `ca`, `keys`, `client_id` and
        /// `scopes`. Use the same value on all nodes. Requires a cluster key
        issuers: Issuers, "BALSA_ISSUERS", "JSON";
        /// PEM file with CA certificates for client certificate authentication on the etcd API. A client is
        /// authenticated as the common name (CN) of its certificate. The file is reloaded when it changes.
        /// Requires a cluster key
        etcd_client_ca: PathBuf, "BALSA_ETCD_CLIENT_CA", "FILE";
        /// Principal that all certificates from --etcd-client-ca authenticate as, instead of their common
        /// names. Add it to a role to give every such certificate that role. The audit log still names the
        /// certificate
        etcd_client_principal: String, "BALSA_ETCD_CLIENT_PRINCIPAL", "NAME";
        /// Reject every call of the etcd API without a certificate from --etcd-client-ca, like etcd's
        /// --client-cert-auth. The HTTP API then accepts no passwords [default: false]
        etcd_require_client_cert: bool = false, "BALSA_ETCD_REQUIRE_CLIENT_CERT", "BOOL";
        /// Treat plain HTTP clients on this machine as administrators, unless another process here listens
        /// for remote connections. Meant for Pods, so that `kubectl port-forward` needs no token
        /// [default: false]
        local_access: bool = false, "BALSA_LOCAL_ACCESS", "BOOL";
        /// Accept tokens over unencrypted network connections. Use this only if a proxy or service mesh in
        /// front of the node provides encryption [default: false]
        plain_tokens: bool = false, "BALSA_PLAIN_TOKENS", "BOOL";
    }

    "Console options" {
        /// Serve the web console at /ui [default: true]
        console: bool = true, "BALSA_CONSOLE", "BOOL";
        /// Comma-separated host names under which browsers and anonymous HTTP clients reach this node, such as
        /// that of an ingress. Their requests under other public names are rejected
        console_hosts: String, "BALSA_CONSOLE_HOSTS", "NAME,...";
        /// Comma-separated origins whose web pages may use the HTTP API, such as `https://app.example.com`.
        /// Such a page has the rights of its token, or those of `anonymous`
        allowed_origins: balsa_service::origins::AllowedOrigins, "BALSA_ALLOWED_ORIGINS", "URL,...";
    }

    "Logging options" {
        /// Format of log messages [default: text]
        log_format: LogFormat = LogFormat::Text, "BALSA_LOG_FORMAT", "FORMAT";
        /// Log verbosity, as a comma-separated list of LEVEL or MODULE=LEVEL [default: info]
        log_filter: String = "info".to_owned(), "BALSA_LOG_FILTER", "FILTER";
    }

    "Storage options" {
        /// Size limit of the leader's store, including history, in bytes. The oldest history is dropped to
        /// stay below it. Once the keys alone reach it, writes that need space fail with HTTP 507. 0 means no
        /// quota [default: 0]
        quota_bytes: u64 = 0, "BALSA_QUOTA_BYTES", "BYTES";
        /// Disk space that the store leaves free for deletes and compaction, in bytes. Once the keys alone
        /// leave less on the disks of a quorum, writes that need space fail with HTTP 507 [default: 268435456]
        disk_headroom_bytes: u64 = 256 << 20, "BALSA_DISK_HEADROOM_BYTES", "BYTES";
        /// Number of revisions of history to keep. Older revisions are compacted automatically. Setting this
        /// turns --history-min-age-ms off [default: 100000]
        history_revisions: u64, "BALSA_HISTORY_REVISIONS", "N";
        /// Age up to which history is kept beyond the default number of revisions, in milliseconds of cluster
        /// time [default: 604800000]
        history_min_age_ms: u64 = 604_800_000, "BALSA_HISTORY_MIN_AGE_MS", "MS";
        /// Total size of the changes that --history-min-age-ms keeps, in bytes. At most a quarter of
        /// --quota-bytes is used [default: 1073741824]
        history_budget_bytes: u64 = 1 << 30, "BALSA_HISTORY_BUDGET_BYTES", "BYTES";
        /// Maximum age of the history, in milliseconds of cluster time. Older revisions are compacted
        /// automatically. 0 means no age limit [default: 0]
        history_age_ms: u64 = 0, "BALSA_HISTORY_AGE_MS", "MS";
        /// Time within which the background scrub verifies the store, the log and the identity, in
        /// milliseconds. 0 turns the scrub off [default: 86400000]
        scrub_interval_ms: u64 = 86_400_000, "BALSA_SCRUB_INTERVAL_MS", "MS";
        /// Size at which the store's overlay (its memtable) is flushed to disk, in bytes [default: 16777216]
        overlay_bytes: usize = 16 << 20, "BALSA_OVERLAY_BYTES", "BYTES";
        /// Size of each segment file of the Raft log, in bytes [default: 16777216]
        log_segment_bytes: u64 = 16 << 20, "BALSA_LOG_SEGMENT_BYTES", "BYTES";
        /// Amount of flushed Raft log to keep while some member lacks it, in bytes, so that the member can
        /// catch up without a snapshot. It counts the log's files, and yields to a store that needs the space
        /// [default: 33554432]
        log_margin_bytes: u64 = 32 << 20, "BALSA_LOG_MARGIN_BYTES", "BYTES";
        /// Maximum amount of Raft log that the leader keeps in memory for reachable members that still need
        /// it, including a member that is receiving a snapshot, in bytes. A member that needs older entries
        /// gets a snapshot [default: 268435456]
        log_hold_bytes: u64 = 256 << 20, "BALSA_LOG_HOLD_BYTES", "BYTES";
        /// Maximum disk space in which the leader keeps the writes that arrive while a member catches up from
        /// a snapshot, in bytes. It uses at most half of the free space. Beyond that and `log_hold_bytes`, it
        /// throttles writes [default: 17179869184]
        log_archive_bytes: u64 = 16 << 30, "BALSA_LOG_ARCHIVE_BYTES", "BYTES";
    }

    "Client limit options" {
        /// Maximum key length, in bytes [default: 4096]
        key_bytes_max: usize = 4096, "BALSA_KEY_BYTES_MAX", "BYTES";
        /// Maximum value size, in bytes [default: 1048576]
        value_bytes_max: usize = 1 << 20, "BALSA_VALUE_BYTES_MAX", "BYTES";
        /// Maximum size of a write request on the etcd API, in bytes, like etcd's --max-request-bytes. At
        /// most 3670016 [default: 1572864]
        etcd_request_bytes_max: usize = 1536 << 10, "BALSA_ETCD_REQUEST_BYTES_MAX", "BYTES";
        /// Maximum number of comparisons in an etcd transaction, and of operations in each branch, like
        /// etcd's --max-txn-ops. At most 10000 [default: 128]
        etcd_txn_ops_max: usize = 128, "BALSA_ETCD_TXN_OPS_MAX", "N";
        /// Maximum number of client connections, on the HTTP and etcd ports together. Further connections are
        /// rejected [default: 16384]
        connections_max: usize = 16_384, "BALSA_CONNECTIONS_MAX", "N";
        /// Maximum number of open watches. Further watch requests fail with HTTP 503 [default: 12000]
        watchers_max: usize = 12_000, "BALSA_WATCHERS_MAX", "N";
        /// Interval between progress events on an idle watch, in milliseconds. A quorum confirms each event,
        /// which proves that the watch has missed nothing [default: 5000]
        watch_progress_ms: u64 = 5_000, "BALSA_WATCH_PROGRESS_MS", "MS";
        /// Maximum number of writes in flight. Further writes fail with HTTP 503 [default: 16384]
        writes_in_flight_max: usize = 16_384, "BALSA_WRITES_IN_FLIGHT_MAX", "N";
        /// Maximum total size of the writes in flight, in bytes. Further writes fail with HTTP 503
        /// [default: 67108864]
        write_bytes_in_flight_max: usize = 64 << 20, "BALSA_WRITE_BYTES_IN_FLIGHT_MAX", "BYTES";
        /// Timeout for a request, from the end of its headers to the response, in milliseconds
        /// [default: 5000]
        request_timeout_ms: u64 = 5_000, "BALSA_REQUEST_TIMEOUT_MS", "MS";
        /// Timeout for receiving a request's headers, from their first byte, in milliseconds [default: 10000]
        head_timeout_ms: u64 = 10_000, "BALSA_HEAD_TIMEOUT_MS", "MS";
        /// Time after which an idle client connection is closed, in milliseconds [default: 120000]
        idle_timeout_ms: u64 = 120_000, "BALSA_IDLE_TIMEOUT_MS", "MS";
        /// Number of threads that serve client connections. With 0, they run on the Raft engine's thread,
        /// which is most efficient on small machines. Default: the number of CPUs minus one but at most 4, or
        /// 0 with one or two CPUs
        client_threads: usize, "BALSA_CLIENT_THREADS", "N";
    }

    "Raft options" {
        /// Interval between the leader's heartbeats, in milliseconds [default: 50]
        heartbeat_ms: u64 = 50, "BALSA_HEARTBEAT_MS", "MS";
        /// Time without contact from a leader after which a node starts an election, in milliseconds. The
        /// actual timeout is randomized between this value and twice this value [default: 500]
        election_timeout_ms: u64 = 500, "BALSA_ELECTION_TIMEOUT_MS", "MS";
        /// Maximum factor by which a node extends its election timeout when the network or disks are slow. 1
        /// disables the adaptive timeout [default: 4]
        election_stretch_max: u32 = 4, "BALSA_ELECTION_STRETCH_MAX", "TIMES";
        /// Length of a Raft tick, the resolution of the heartbeat and election timers, in milliseconds
        /// [default: 10]
        tick_ms: u64 = 10, "BALSA_TICK_MS", "MS";
    }

    "Backup and restore options" {
        /// Destination of scheduled backups: s3://BUCKET/PREFIX/ or a directory. S3 takes its credentials,
        /// region and endpoint from the usual AWS_… environment variables. Default: no scheduled backups
        backup_to: Location, "BALSA_BACKUP_TO", "URL";
        /// Interval between scheduled backups, in milliseconds, or with a unit, as in 15m [default: 3600000]
        backup_interval_ms: u64 = 3_600_000, "BALSA_BACKUP_INTERVAL_MS", "MS";
        /// File with the keys that encrypt scheduled backups; create one with `balsa-node new-backup-key`.
        /// The first key encrypts, and all keys decrypt. The file is read again for each backup
        backup_key: PathBuf, "BALSA_BACKUP_KEY", "FILE";
        /// Allow scheduled backups to S3 without --backup-key [default: false]
        backup_allow_unencrypted: bool = false, "BALSA_BACKUP_ALLOW_UNENCRYPTED", "BOOL";
        /// Rate limit for reading backups from the store, across all of them, in bytes per second
        /// [default: 83886080]
        backup_bytes_per_second: u64 = 80 << 20, "BALSA_BACKUP_BYTES_PER_SECOND", "BYTES";
        /// Scheduled backups to keep: the last ones, the newest of each hour, day and week, and for
        /// `drop_days` the last one before the number of keys fell by more than half
        /// [default: last=3,hourly=24,daily=7,weekly=5,drop_days=7]
        backup_retention: Retention = Retention::default(), "BALSA_BACKUP_RETENTION", "LIST";
        /// Destination whose newest backup a new cluster starts with, or a single backup. Has no effect on a
        /// node that has data, or that finds an existing cluster
        restore_from: Location, "BALSA_RESTORE_FROM", "URL";
        /// ID of the cluster to restore, if --restore-from holds backups of clusters that have forked
        restore_cluster: ClusterId, "BALSA_RESTORE_CLUSTER", "ID";
        /// Start an empty cluster instead of waiting, if --restore-from holds no backups, or if it is not set
        /// and --backup-to holds those of an earlier cluster [default: false]
        restore_allow_empty: bool = false, "BALSA_RESTORE_ALLOW_EMPTY", "BOOL";
    }

    "Snapshot options" {
        /// Rate limit for sending snapshots to other members, across all transfers, in bytes per second
        /// [default: 67108864]
        snapshot_bytes_per_second: u64 = 64 << 20, "BALSA_SNAPSHOT_BYTES_PER_SECOND", "BYTES";
        /// Time after which a snapshot transfer is cancelled if the receiving member does not respond, in
        /// milliseconds [default: 60000]
        snapshot_patience_ms: u64 = 60_000, "BALSA_SNAPSHOT_PATIENCE_MS", "MS";
    }

    "Startup, shutdown and upgrade options" {
        /// Time that a node with an empty data directory waits before it bootstraps a new cluster, in
        /// milliseconds. If the node is a member that lost its disk, the other members contact it during this
        /// time (about once a second), and it rejoins their cluster instead. A restarted single voter waits
        /// half as long, in case its disk is from before others joined. 0 skips the wait; use it only for
        /// throwaway clusters [default: 3000]
        founding_wait_ms: u64 = 3_000, "BALSA_FOUNDING_WAIT_MS", "MS";
        /// Time that a restarted member waits for all other voters before it takes part in Raft, in
        /// milliseconds. If its disk has gone back in time, hearing from all of them prevents a loss of
        /// writes. 0 skips the wait [default: 3000]
        voter_wait_ms: u64 = 3_000, "BALSA_VOTER_WAIT_MS", "MS";
        /// Time that a leader waits for another member to take over leadership during shutdown, in
        /// milliseconds [default: 2000]
        handover_timeout_ms: u64 = 2_000, "BALSA_HANDOVER_TIMEOUT_MS", "MS";
        /// Time that a node waits for requests in flight to finish during shutdown, in milliseconds
        /// [default: 6000]
        drain_timeout_ms: u64 = 6_000, "BALSA_DRAIN_TIMEOUT_MS", "MS";
        /// Highest feature level (version of the replicated commands) that this node accepts. A new cluster
        /// starts at the highest level that all members accept, and an existing one raises its level only with
        /// `balsa feature-level`. The lowest value is 9 [default: 10]
        feature_level: u32 = balsa_store::FEATURE_LEVEL, "BALSA_FEATURE_LEVEL", "N";
    }

    "Kubernetes options" {
        /// Name of the StatefulSet that this node's Pod belongs to. If set, cluster membership follows the
        /// replica count, and nodes with empty volumes never bootstrap a second cluster
        kubernetes_stateful_set: String, "BALSA_KUBERNETES_STATEFUL_SET", "NAME";
        /// Name of the Secret that holds the cluster key, in the field `cluster.key`. Use instead of
        /// --cluster-key. If the Secret is empty, the first node of a new cluster generates the key
        kubernetes_key: String, "BALSA_KUBERNETES_KEY", "NAME";
        /// Audience that service account tokens must be issued for. Setting it lets clients authenticate with
        /// service account tokens
        kubernetes_audience: String, "BALSA_KUBERNETES_AUDIENCE", "NAME";
        /// Comma-separated additional issuers of service account tokens. The issuer of the Pod's own token is
        /// always accepted
        kubernetes_issuers: String, "BALSA_KUBERNETES_ISSUERS", "URL,...";
        /// File with the public keys that verify service account tokens, as a JWK set. Needed only if the API
        /// server does not serve /openid/v1/jwks. The file is reloaded while the node runs
        kubernetes_jwks: PathBuf, "BALSA_KUBERNETES_JWKS", "FILE";
        /// URL of the Kubernetes API server. Default: taken from the Pod's environment
        kubernetes_api: String, "BALSA_KUBERNETES_API", "URL";
        /// Directory with the files token, ca.crt and namespace of the Pod's service account
        /// [default: /var/run/secrets/kubernetes.io/serviceaccount]
        kubernetes_account: PathBuf = PathBuf::from("/var/run/secrets/kubernetes.io/serviceaccount"),
            "BALSA_KUBERNETES_ACCOUNT", "DIR";
    }
}

/// The format of log messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum LogFormat {
    /// Plain text.
    Text,
    /// One JSON object per line.
    Json,
}

/// The RBAC roles declared in the `roles` setting, by name.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Roles(pub BTreeMap<String, Role>);

impl FromStr for Roles {
    type Err = String;

    fn from_str(text: &str) -> Result<Roles, String> {
        let declared = balsa_wire::roles::parse(text)?;
        Ok(Roles(declared.into_iter().map(|(name, role)| (name, roles::stored(role))).collect()))
    }
}

/// The token issuers in the `issuers` setting, by name.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Issuers(pub BTreeMap<String, IssuerSettings>);

/// The member slot and peer address of each initial member, ordered by slot. [`Config::complete`] adds
/// missing ports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InitialPeers(pub Vec<(u32, String)>);

impl InitialPeers {
    /// Returns a copy in which addresses without a port have the port `default_port`.
    fn with_port(&self, default_port: u16) -> Result<InitialPeers, String> {
        let mut peers = Vec::new();
        for (slot, address) in &self.0 {
            let address = match host_and_port(address) {
                Some(_) => address.clone(),
                None => with_port(address, default_port).map_err(|right| format!("`{address}`: {right}"))?,
            };
            if peers.iter().any(|(_, other)| *other == address) {
                return Err(format!("`{address}` is given twice; each node needs its own"));
            }
            peers.push((*slot, address));
        }
        Ok(InitialPeers(peers))
    }
}

impl FromStr for InitialPeers {
    type Err = String;

    fn from_str(text: &str) -> Result<InitialPeers, String> {
        let is_separator = |c: char| matches!(c, ',' | ';') || c.is_whitespace();
        let parts: Vec<&str> = text.split(is_separator).filter(|part| !part.is_empty()).collect();

        let mut peers = Vec::new();
        for part in &parts {
            let parsed = part.split_once('=').and_then(|(slot, address)| Some((slot.parse().ok()?, address)));
            let Some((slot, address)) = parsed else {
                let right = numbered(&parts);
                return Err(format!("`{part}` is not SLOT=HOST:PORT; number the nodes, as in {right}"));
            };
            if peers.iter().any(|(other, _)| *other == slot) {
                return Err(format!("slot {slot} is given twice; each node needs its own"));
            }
            peers.push((slot, address.to_owned()));
        }
        if peers.is_empty() {
            return Err("it names no node; use SLOT=HOST:PORT, as in 0=balsa-0.example:3300".into());
        }

        peers.sort();
        let peers = InitialPeers(peers);
        // This only validates the addresses. The real default port is not known until all sources are merged.
        peers.with_port(PEER_PORT).map(|_| peers)
    }
}

/// Builds the `initial_peers` value that an error message suggests, by numbering the addresses in `parts`
/// from 0. Any etcd-style `NAME=` or mistyped `SLOT:` prefix is dropped.
fn numbered(parts: &[&str]) -> String {
    let address = |part: &&str| {
        let is_slot = |(slot, _): &(&str, &str)| slot.parse::<u32>().is_ok();
        let prefixed = part.split_once('=').or_else(|| part.split_once(':').filter(is_slot));
        prefixed.map_or(*part, |(_, address)| address).to_owned()
    };
    let peers = parts.iter().map(address).enumerate().map(|(slot, address)| format!("{slot}={address}"));
    peers.collect::<Vec<_>>().join(",")
}

impl fmt::Display for InitialPeers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (slot, address)) in self.0.iter().enumerate() {
            write!(f, "{}{slot}={address}", if at == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

impl Config {
    /// Returns this node's member slot for bootstrap: the `slot` setting, or its entry in `initial_peers`,
    /// or 0.
    pub fn bootstrap_slot(&self) -> u32 {
        let own = self.peer_address();
        let mut initial = self.initial_peers.iter().flat_map(|peers| &peers.0);
        let listed = || initial.find(|(_, address)| *address == own).map(|(slot, _)| *slot);
        self.slot.or_else(listed).unwrap_or_default()
    }

    /// Returns the advertised client address, as `host:port`.
    pub fn client_address(&self) -> String {
        self.advertise.clone().unwrap_or_else(|| self.listen.to_string())
    }

    /// Returns the advertised peer address, as `host:port`.
    pub fn peer_address(&self) -> String {
        self.peer_advertise.clone().unwrap_or_else(|| self.peer_listen.to_string())
    }

    /// Returns the number of dedicated client threads. With 0, clients are served on the engine thread.
    pub fn client_threads(&self) -> usize {
        let processors = || std::thread::available_parallelism().map_or(1, usize::from);
        self.client_threads.unwrap_or_else(|| threads_for_clients(processors()))
    }

    /// Returns the length of a Raft tick.
    pub fn tick(&self) -> Duration {
        Duration::from_millis(self.tick_ms)
    }

    /// Returns the heartbeat interval in ticks.
    pub fn heartbeat_ticks(&self) -> u32 {
        ticks(self.heartbeat_ms, self.tick_ms)
    }

    /// Returns the election timeout in ticks.
    pub fn election_ticks(&self) -> u32 {
        ticks(self.election_timeout_ms, self.tick_ms)
    }
}

/// A get costs the client threads about three times as much as the engine's thread, and a put about the same.
/// With more of them than this, the engine limits the throughput.
const DEFAULT_CLIENT_THREADS_MAX: usize = 4;

/// Returns the default number of client threads: one per CPU, minus one for the Raft engine. With one or two
/// CPUs the default is 0, and the engine thread serves clients itself.
fn threads_for_clients(processors: usize) -> usize {
    if processors <= 2 { 0 } else { DEFAULT_CLIENT_THREADS_MAX.min(processors - 1) }
}

/// Converts milliseconds to ticks, rounding down. Validated settings are far too small to overflow a `u32`.
fn ticks(ms: u64, tick_ms: u64) -> u32 {
    u32::try_from(ms / tick_ms.max(1)).unwrap_or(u32::MAX)
}
