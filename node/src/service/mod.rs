//! The protocol-independent service layer. The HTTP API and the etcd API translate requests into calls to
//! this module, and its results and errors back into their wire formats.
//!
//! A request passes through these modules:
//! 1. `listener` accepts the connection, enforces the connection limit, detects TLS (`connection`) and drains
//!    on shutdown.
//! 2. `caller` authenticates the request, with the sources of identity in `auth`. `login` checks passwords,
//!    and `challenge` requests them.
//! 3. `context` authorizes the request, and `authorized_view` gives it data. The other operations build on
//!    them: `write` (with `renewals`), `watch`, `leases`, `locks`, `undo`,
//!    `backup`, `prefixes`, `key_hash` and `cluster_status`.
//! 4. `limits` bounds the resources that they use. `long_reads`, `reservation` and `table_space` apply
//!    further limits to a request, and `pressure` reports who is near a limit. `pins` cancels the backups and
//!    long reads that hold up disk space.
//! 5. `state` holds the shared state, and records each finished request in the metrics and in `telemetry`.
//!    `stream_meter` does that for streams.
//!
//! `health` has the liveness and readiness checks, `store_size` reports the use of storage, and `leader`
//! detects a lasting loss of the leader. `end_dates` announces expiring credentials. Every
//! failure is an `Error`.

mod accessors;
mod auth;
mod authorized_view;
mod backup;
mod caller;
mod challenge;
mod cluster_status;
mod connection;
mod context;
mod declared_rules;
mod end_dates;
mod error;
mod exclusion;
mod exposure;
mod health;
mod holdings;
mod issuer_status;
mod key_hash;
mod key_interval;
mod leader;
mod leases;
mod limits;
mod listener;
mod locks;
mod login;
mod long_reads;
mod pins;
mod prefixes;
mod pressure;
mod renewals;
mod reservation;
mod state;
mod store_size;
mod stream_meter;
mod table_space;
mod telemetry;
mod undo;
mod value_types;
mod watch;
mod write;

pub use auth::credentials::ClientCertificates;
pub use auth::issuers::Issuer;
pub use auth::local_access::LocalAccess;
pub use auth::service_accounts::ServiceAccounts;
pub use auth::signing_keys::KeySource;
pub use limits::settings::{ConnectionLimits, Limits};
pub use listener::Spawn;
#[cfg(test)]
pub(crate) use state::tests::service_without_engine;
pub use state::{AppliedAge, Console, Probe, Service, ServiceParts};

pub(crate) use auth::access_error::{AccessError, required_permission};
pub(crate) use auth::credentials::{Authorization, Credentials, Password};
pub(crate) use auth::passwords::{PASSWORD_BYTES_MAX, is_supported_hash};
pub(crate) use authorized_view::AuthorizedView;
pub(crate) use backup::{BackupEnding, BackupStream, IncompleteBackup};
pub(crate) use caller::{Caller, FIRST_ENTRIES};
pub(crate) use connection::{ClientStream, ConnectionInfo, may_warn};
pub use context::Consistency;
pub(crate) use context::RequestContext;
pub(crate) use declared_rules::DeclaredRules;
pub(crate) use error::{Error, ErrorReport};
pub(crate) use holdings::Holdings;
pub(crate) use key_interval::KeyInterval;
pub(crate) use limits::admission::WritePermit;
pub(crate) use limits::response_budget::{LARGE_BYTES, LARGE_MULTIPLEXED_BYTES};
pub(crate) use limits::unread::UnreadGuard;
pub(crate) use limits::value_size::{TXN_BYTES_MAX, TooLarge, unescaped_len};
pub(crate) use listener::{CLOSE_TIMEOUT, Connection, ConnectionHandler, ListenerState, listen};
pub(crate) use locks::{Disconnect, LockWaiter, release_as_node};
pub(crate) use login::LoginUser;
pub(crate) use long_reads::{IncompleteResponse, LongRead};
pub(crate) use prefixes::rule_set::{RuleChange, RuleSet, overlap};
pub(crate) use state::BackupReport;
pub(crate) use stream_meter::StreamMeter;
pub(crate) use telemetry::trace::{RequestSummary, RequestTrace, SERVER_TIMING};
pub(crate) use telemetry::traffic::keys_of_etcd_txn;
pub(crate) use undo::{Undo, UndoBatch};
pub(crate) use watch::{Ending, Permissions, Update, Watch, WatchOptions, Watcher};
pub(crate) use write::{IDEMPOTENCY_KEY_BYTES_MAX, WriteOptions, WriteResult, idempotency_key};
