//! The settings of a node: one struct, from flags, environment and a file.
//!
//! The first of these that contains a setting wins: flag (`--election-timeout-ms 1000`), environment
//! (`BALSA_ELECTION_TIMEOUT_MS=1000`), the file named by `--config` (JSON: `{"election_timeout_ms": 1000}`), default. Names
//! are the same everywhere, with the unit last. All three are read alike, as people write them (`config/value.rs`), and what
//! they leave out is completed (`config/complete.rs`). [`Config::validate`] (in `config/validate.rs`) checks settings and how
//! they relate, and changes nothing. An invalid one prevents the start, with one sentence that names it, its value and what is
//! allowed.
//!
//! This module opens no socket and no data directory.

use crate::roles;
use balsa_store::command::Role;
use balsa_wire::access::PutRole;
use balsa_wire::address::{PEER_PORT, host_and_port, with_port};
use clap::{Args, ValueEnum};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

mod complete;
mod file;
#[cfg(test)]
mod tests;
mod validate;
mod value;

pub use value::{parser, without_empty_variables};

/// The arguments of `serve`.
#[derive(Clone, Debug, Default, Args)]
pub struct ServeArgs {
    /// A JSON file with settings, or `-` for standard input; flags and environment variables take precedence
    #[arg(long, env = "BALSA_CONFIG", value_name = "FILE", value_parser = parser::<PathBuf>("config"))]
    pub config: Option<PathBuf>,
    /// The settings from flags and environment.
    #[command(flatten)]
    pub settings: Settings,
}

impl ServeArgs {
    /// Merges flags, environment, file and defaults, completes them, and checks the result.
    pub fn load(self) -> Result<Config, ConfigError> {
        let file = match &self.config {
            None => Settings::default(),
            Some(path) => file::read(path)?,
        };
        let mut config = Config::from_settings(self.settings.over(file));
        config.complete()?;
        config.validate()?;
        Ok(config)
    }
}

/// Why the settings are invalid, in one sentence for the operator.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the settings file {}: {why}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The system's error.
        why: String,
    },
    /// The file does not contain valid settings.
    #[error("the settings file {} is invalid: {why}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// What is wrong, and where.
        why: String,
    },
    /// A setting has an invalid value.
    #[error("{setting} is {value}: {right}")]
    Setting {
        /// Its name.
        setting: &'static str,
        /// Its value.
        value: String,
        /// What is allowed.
        right: String,
    },
}

/// Declares every setting once: its description, name, type, default, environment variable and placeholder.
macro_rules! settings {
    (
        with_default { $($(#[$doc:meta])* $name:ident: $type:ty = $default:expr, $env:literal, $value:literal;)* }
        optional { $($(#[$odoc:meta])* $oname:ident: $otype:ty, $oenv:literal, $ovalue:literal;)* }
    ) => {
        /// The settings from one source; any may be absent.
        #[derive(Clone, Debug, Default, PartialEq, Args)]
        pub struct Settings {
            $(
                $(#[$doc])*
                #[arg(long, env = $env, value_name = $value, value_parser = parser::<$type>(stringify!($name)))]
                pub $name: Option<$type>,
            )*
            $(
                $(#[$odoc])*
                #[arg(long, env = $oenv, value_name = $ovalue, value_parser = parser::<$otype>(stringify!($oname)))]
                pub $oname: Option<$otype>,
            )*
        }

        /// The settings of a node.
        #[derive(Clone, Debug, PartialEq)]
        pub struct Config {
            $($(#[$doc])* pub $name: $type,)*
            $($(#[$odoc])* pub $oname: Option<$otype>,)*
        }

        impl Settings {
            const NAMES: &[&str] = &[$(stringify!($name),)* $(stringify!($oname),)*];

            /// Sets the setting with this name to what the text says; an empty one sets nothing.
            fn set(&mut self, name: &str, text: &str) -> Result<(), file::FieldError> {
                match file::setting(name)? {
                    $(stringify!($name) => file::put(stringify!($name), &mut self.$name, text),)*
                    $(stringify!($oname) => file::put(stringify!($oname), &mut self.$oname, text),)*
                    other => unreachable!("{other} is none of NAMES"),
                }
            }

            /// Takes each setting from `self`, or else from `below`.
            pub fn over(self, below: Settings) -> Settings {
                Settings {
                    $($name: self.$name.or(below.$name),)*
                    $($oname: self.$oname.or(below.$oname),)*
                }
            }
        }

        #[cfg(test)]
        impl Config {
            /// Names and defaults, for the test that compares them with the help texts.
            fn defaults() -> Vec<(&'static str, String)> {
                vec![$((stringify!($name), { let default: $type = $default; format!("{default:?}") }),)*]
            }
        }

        impl Config {
            /// Fills in the defaults; does not check the settings.
            pub fn from_settings(settings: Settings) -> Config {
                Config {
                    $($name: settings.$name.unwrap_or_else(|| $default),)*
                    $($oname: settings.$oname,)*
                }
            }
        }
    };
}

settings! {
    with_default {
        /// The directory for the node's identity, log and store [default: balsa-data]
        data: PathBuf = PathBuf::from("balsa-data"), "BALSA_DATA", "DIR";
        /// The address on which to listen for clients [default: 127.0.0.1:3000]
        listen: SocketAddr = SocketAddr::from(([127, 0, 0, 1], 3000)), "BALSA_LISTEN", "IP:PORT";
        /// The address on which to listen for peers [default: 127.0.0.1:3300]
        peer_listen: SocketAddr = SocketAddr::from(([127, 0, 0, 1], 3300)), "BALSA_PEER_LISTEN", "IP:PORT";

        /// Length of a tick, the unit of time of the consensus core, in milliseconds [default: 10]
        tick_ms: u64 = 10, "BALSA_TICK_MS", "MS";
        /// How often the leader sends heartbeats, in milliseconds [default: 50]
        heartbeat_ms: u64 = 50, "BALSA_HEARTBEAT_MS", "MS";
        /// How long a node waits without a leader before it starts an election, in milliseconds; the actual time is random,
        /// up to twice this [default: 500]
        election_timeout_ms: u64 = 500, "BALSA_ELECTION_TIMEOUT_MS", "MS";
        /// The largest factor by which a node may extend its election timeout when links or disks are slow; 1: never
        /// [default: 4]
        election_stretch_max: u32 = 4, "BALSA_ELECTION_STRETCH_MAX", "TIMES";

        /// How long a blank node waits before it founds a cluster, in milliseconds. If it was a member of a running cluster
        /// and lost its disk, the other members contact it in this time (about once a second), and it rejoins them. 0: do
        /// not wait, for throwaway clusters [default: 3000]
        founding_wait_ms: u64 = 3_000, "BALSA_FOUNDING_WAIT_MS", "MS";

        /// The longest key, in bytes [default: 4096]
        key_bytes_max: usize = 4096, "BALSA_KEY_BYTES_MAX", "BYTES";
        /// The largest value, in bytes [default: 1048576]
        value_bytes_max: usize = 1 << 20, "BALSA_VALUE_BYTES_MAX", "BYTES";
        /// Maximum number of client connections, on the HTTP and etcd ports together; further ones are rejected [default: 16384]
        connections_max: usize = 16_384, "BALSA_CONNECTIONS_MAX", "N";
        /// The most open watches; further ones get a 503 [default: 12000]
        watchers_max: usize = 12_000, "BALSA_WATCHERS_MAX", "N";
        /// How often an idle watch gets a progress event, which a quorum has confirmed, in milliseconds [default: 5000]
        watch_progress_ms: u64 = 5_000, "BALSA_WATCH_PROGRESS_MS", "MS";
        /// The most writes in flight; further ones get a 503 [default: 16384]
        writes_in_flight_max: usize = 16_384, "BALSA_WRITES_IN_FLIGHT_MAX", "N";
        /// The most bytes of writes in flight; further writes get a 503 [default: 67108864]
        write_bytes_in_flight_max: usize = 64 << 20, "BALSA_WRITE_BYTES_IN_FLIGHT_MAX", "BYTES";
        /// The time limit from a request's head to its response, in milliseconds [default: 5000]
        request_timeout_ms: u64 = 5_000, "BALSA_REQUEST_TIMEOUT_MS", "MS";
        /// The time limit from a request's first byte to the end of its head, in milliseconds [default: 10000]
        head_timeout_ms: u64 = 10_000, "BALSA_HEAD_TIMEOUT_MS", "MS";
        /// How long a connection may stay open without a request, in milliseconds [default: 120000]
        idle_timeout_ms: u64 = 120_000, "BALSA_IDLE_TIMEOUT_MS", "MS";
        /// How long a stopping node waits for requests in flight, in milliseconds [default: 6000]
        drain_timeout_ms: u64 = 6_000, "BALSA_DRAIN_TIMEOUT_MS", "MS";

        /// A disk with less free space than this, in bytes, is nearly full. If the disks of a quorum are, writes that need
        /// space get a 507; deletes and compaction still work, using the rest [default: 268435456]
        disk_headroom_bytes: u64 = 256 << 20, "BALSA_DISK_HEADROOM_BYTES", "BYTES";
        /// The size of the leader's store, including history, from which writes that need space get a 507, in bytes; 0: no
        /// limit but the disk [default: 0]
        quota_bytes: u64 = 0, "BALSA_QUOTA_BYTES", "BYTES";
        /// How long a stopping leader waits for another member to take over, in milliseconds [default: 2000]
        handover_timeout_ms: u64 = 2_000, "BALSA_HANDOVER_TIMEOUT_MS", "MS";

        /// How many revisions of history to keep; older ones are compacted [default: 100000]
        history_revisions: u64 = 100_000, "BALSA_HISTORY_REVISIONS", "N";
        /// How long to keep a revision of history at most, in milliseconds of the log's time; 0: no limit [default: 0]
        history_age_ms: u64 = 0, "BALSA_HISTORY_AGE_MS", "MS";
        /// The size at which the store's overlay in memory is flushed to disk, in bytes [default: 16777216]
        overlay_bytes: usize = 16 << 20, "BALSA_OVERLAY_BYTES", "BYTES";
        /// The size of a log segment, in bytes [default: 16777216]
        log_segment_bytes: u64 = 16 << 20, "BALSA_LOG_SEGMENT_BYTES", "BYTES";
        /// How much of the log to keep, for members that are behind, after the store has made it durable, in bytes
        /// [default: 33554432]
        log_margin_bytes: u64 = 32 << 20, "BALSA_LOG_MARGIN_BYTES", "BYTES";

        /// Up to this size, the leader's log (held in memory) keeps all entries that live members still need, including a
        /// member that is receiving a snapshot. A member that needs older entries gets a snapshot. In bytes
        /// [default: 268435456]
        log_hold_bytes: u64 = 256 << 20, "BALSA_LOG_HOLD_BYTES", "BYTES";
        /// The rate at which snapshots are sent, in total, in bytes per second [default: 67108864]
        snapshot_bytes_per_second: u64 = 64 << 20, "BALSA_SNAPSHOT_BYTES_PER_SECOND", "BYTES";
        /// The rate at which backups are sent, in total, in bytes per second [default: 83886080]
        backup_bytes_per_second: u64 = 80 << 20, "BALSA_BACKUP_BYTES_PER_SECOND", "BYTES";
        /// How long a member that is receiving a snapshot may be silent before the transfer is given up, in milliseconds
        /// [default: 60000]
        snapshot_patience_ms: u64 = 60_000, "BALSA_SNAPSHOT_PATIENCE_MS", "MS";

        /// Callers on this machine that use plain HTTP are administrators, as long as no other program here listens for other
        /// machines. For Pods: it makes `kubectl port-forward` enough [default: false]
        local_access: bool = false, "BALSA_LOCAL_ACCESS", "BOOL";
        /// Accept tokens that come over the network in the clear, because a proxy or mesh in front of this node encrypts
        /// [default: false]
        plain_tokens: bool = false, "BALSA_PLAIN_TOKENS", "BOOL";

        /// Serve the console at /ui [default: true]
        console: bool = true, "BALSA_CONSOLE", "BOOL";

        /// The directory with the token, ca.crt and namespace of the Pod's service account
        /// [default: /var/run/secrets/kubernetes.io/serviceaccount]
        kubernetes_account: PathBuf = PathBuf::from("/var/run/secrets/kubernetes.io/serviceaccount"),
            "BALSA_KUBERNETES_ACCOUNT", "DIR";

        /// The highest feature level that this node accepts. The cluster moves to a higher level when a write first needs it and
        /// all members accept it; then no member can go back to an older build. A lower value prevents that [default: 4]
        feature_level: u32 = balsa_store::FEATURE_LEVEL, "BALSA_FEATURE_LEVEL", "N";

        /// The format of log messages [default: text]
        log_format: LogFormat = LogFormat::Text, "BALSA_LOG_FORMAT", "FORMAT";
        /// Which log messages to write: LEVEL or MODULE=LEVEL, separated by commas [default: info]
        log_filter: String = "info".to_owned(), "BALSA_LOG_FILTER", "FILTER";
    }
    optional {
        /// The node's stable number in the cluster; a new node with the same slot replaces a lost one. Default: for a
        /// founder, the one that initial_peers gives to its address, or else 0; for a node that joins, the lowest free slot
        slot: u32, "BALSA_SLOT", "N";
        /// The address at which clients reach this node; default: the address on which it listens
        advertise: String, "BALSA_ADVERTISE", "HOST:PORT";
        /// The address at which peers reach this node; default: the address on which it listens
        peer_advertise: String, "BALSA_PEER_ADVERTISE", "HOST:PORT";
        /// The nodes that form a new cluster, each as SLOT=HOST:PORT with its peer address, separated by commas; the same
        /// list on all of them
        initial_peers: InitialPeers, "BALSA_INITIAL_PEERS", "SLOT=HOST:PORT,...";
        /// The address on which to serve etcd's API, such as 127.0.0.1:2379; all members' ports for it must be equally far from
        /// those for clients. Default: do not serve it
        etcd_listen: SocketAddr, "BALSA_ETCD_LISTEN", "IP:PORT";
        /// A file with the certificates of authorities, as PEM: whoever shows etcd's API a certificate of theirs has its common name.
        /// It is read again while the node runs. Needs a cluster key
        etcd_client_ca: PathBuf, "BALSA_ETCD_CLIENT_CA", "FILE";
        /// The number of threads that serve clients; 0: the thread that runs the engine also serves clients, which is
        /// cheapest with few processors. Default: the number of processors minus one, or 0 with at most two processors
        door_threads: usize, "BALSA_DOOR_THREADS", "N";
        /// The cluster's name for people, such as production; `balsa status` and the console show it
        cluster_name: String, "BALSA_CLUSTER_NAME", "NAME";
        /// Host names under which browsers reach this node, such as that of an ingress, separated by commas. Through any other name,
        /// pages may not use the API
        console_hosts: String, "BALSA_CONSOLE_HOSTS", "NAME,...";
        /// The client URL of any member of the cluster to join; use instead of --initial-peers
        join: String, "BALSA_JOIN", "URL";
        /// The file with the key that all nodes of the cluster share (`balsa-node new-key` makes one). With it, nodes prove to each
        /// other that they belong together, all connections between them are encrypted, and clients may use https://. It is read
        /// again every 10 s
        cluster_key: PathBuf, "BALSA_CLUSTER_KEY", "FILE";
        /// A directory with your own certificate for clients, as tls.crt and tls.key. It is shown for the names in it, until it ends,
        /// and read again while the node runs. Needs a cluster key
        tls: PathBuf, "BALSA_TLS", "DIR";
        /// Roles that the leader keeps as they are here: a JSON object with the body of `PUT /v1/roles/NAME` for each name; the same
        /// on all nodes. With the role `anonymous` among them, a new cluster serves nobody without a name
        roles: Roles, "BALSA_ROLES", "JSON";
        /// The Kubernetes StatefulSet that this node's Pod belongs to. The membership then follows its replicas, and nodes
        /// with blank disks never found a second cluster
        kubernetes_stateful_set: String, "BALSA_KUBERNETES_STATEFUL_SET", "NAME";
        /// The URL of the Kubernetes API server; default: taken from the Pod's environment
        kubernetes_api: String, "BALSA_KUBERNETES_API", "URL";
        /// The Kubernetes Secret that has the cluster key, as `cluster.key`; use instead of --cluster-key. If it is empty, the
        /// first node of a new cluster fills it
        kubernetes_key: String, "BALSA_KUBERNETES_KEY", "NAME";
        /// The audience for which tokens of Kubernetes' service accounts must be made. With it, those are accepted
        kubernetes_audience: String, "BALSA_KUBERNETES_AUDIENCE", "NAME";
        /// Further issuers of service account tokens, separated by commas. The issuer of the Pod's own token is always accepted
        kubernetes_issuers: String, "BALSA_KUBERNETES_ISSUERS", "URL,...";
        /// A file with the public keys that sign service account tokens, as a JWK set, for an API server that does not serve
        /// /openid/v1/jwks. It is read again while the node runs
        kubernetes_jwks: PathBuf, "BALSA_KUBERNETES_JWKS", "FILE";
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

/// Roles by name.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Roles(pub BTreeMap<String, Role>);

impl FromStr for Roles {
    type Err = String;

    fn from_str(text: &str) -> Result<Roles, String> {
        let asked: BTreeMap<String, PutRole> =
            serde_json::from_str(text).map_err(|error| format!("it is not the right JSON: {error}"))?;
        let read = |(name, role)| Ok((String::clone(&name), roles::read(&name, role)?));
        asked.into_iter().map(read).collect::<Result<_, _>>().map(Roles)
    }
}

/// The slot and peer address of each founder, ordered by slot. [`Config::complete`] adds missing ports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InitialPeers(pub Vec<(u32, String)>);

impl InitialPeers {
    /// The same with `missing` as the port of the addresses that have none.
    fn with_port(&self, missing: u16) -> Result<InitialPeers, String> {
        let mut peers = Vec::new();
        for (slot, address) in &self.0 {
            let address = match host_and_port(address) {
                Some(_) => address.clone(),
                None => with_port(address, missing).map_err(|right| format!("`{address}`: {right}"))?,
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
        let separates = |c: char| matches!(c, ',' | ';') || c.is_whitespace();
        let parts: Vec<&str> = text.split(separates).filter(|part| !part.is_empty()).collect();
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
        peers.with_port(PEER_PORT).map(|_| peers)
    }
}

/// The addresses in `parts` with slots in this order, in place of names as etcd has them, or of slots that are set off otherwise.
fn numbered(parts: &[&str]) -> String {
    let address = |part: &&str| {
        let is_slot = |(slot, _): &(&str, &str)| slot.parse::<u32>().is_ok();
        let after = part.split_once('=').or_else(|| part.split_once(':').filter(is_slot));
        after.map_or(*part, |(_, address)| address).to_owned()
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
    /// The slot of this node as a founder.
    pub fn founding_slot(&self) -> u32 {
        let own = self.peer_address();
        let mut initial = self.initial_peers.iter().flat_map(|peers| &peers.0);
        let listed = || initial.find(|(_, address)| *address == own).map(|(slot, _)| *slot);
        self.slot.or_else(listed).unwrap_or_default()
    }

    /// The address at which clients reach this node, `host:port`.
    pub fn client_address(&self) -> String {
        self.advertise.clone().unwrap_or_else(|| self.listen.to_string())
    }

    /// The address at which peers reach this node, `host:port`.
    pub fn peer_address(&self) -> String {
        self.peer_advertise.clone().unwrap_or_else(|| self.peer_listen.to_string())
    }

    /// The number of threads that serve clients, besides the engine's.
    pub fn door_threads(&self) -> usize {
        let processors = || std::thread::available_parallelism().map_or(1, usize::from);
        self.door_threads.unwrap_or_else(|| threads_for_clients(processors()))
    }

    /// The length of a tick.
    pub fn tick(&self) -> Duration {
        Duration::from_millis(self.tick_ms)
    }

    /// The interval between heartbeats, in ticks.
    pub fn heartbeat_ticks(&self) -> u32 {
        ticks(self.heartbeat_ms, self.tick_ms)
    }

    /// The election timeout, in ticks.
    pub fn election_ticks(&self) -> u32 {
        ticks(self.election_timeout_ms, self.tick_ms)
    }
}

/// The number of threads for clients beside the engine's, which serves them, too, where there are few processors.
fn threads_for_clients(processors: usize) -> usize {
    if processors <= 2 { 0 } else { processors - 1 }
}

/// The whole ticks in `ms`. Validated settings are far below the 32-bit limit.
fn ticks(ms: u64, tick_ms: u64) -> u32 {
    u32::try_from(ms / tick_ms.max(1)).unwrap_or(u32::MAX)
}
