//! The protocol-independent service layer. The HTTP API and the etcd API translate requests into calls to
//! this crate, and its results and errors back into their wire formats.
//!
//! A request passes through these modules:
//! 1. `listener` accepts the connection, enforces the connection limit, detects TLS (`connection`) and drains
//!    on shutdown.
//! 2. `auth` authenticates the request, and `context` holds its caller and its deadline.
//! 3. `read` or `write` authorizes and performs it, within `limits`. Every failure is an [`Error`].
//! 4. `state`, which all requests share, records it in the metrics and in `telemetry`.
//!
//! `status` collects the facts about this node's health, with those that [`gossip`] and [`topology`] bring from
//! the other members.

mod accessors;
mod auth;
mod connection;
pub mod container;
mod context;
mod error;
pub mod gossip;
mod limits;
mod listener;
pub mod origins;
mod read;
pub mod roles;
mod state;
mod status;
mod telemetry;
#[cfg(any(test, feature = "testing"))]
mod testing;
pub mod topology;
mod write;

pub use auth::access_error::{AccessError, required_permission};
pub use auth::caller::{Caller, FIRST_ENTRIES};
pub use auth::credentials::ClientCertificates;
pub use auth::credentials::{Authorization, Credentials, Password};
pub use auth::issuers::Issuer;
pub use auth::local_access::LocalAccess;
pub use auth::login::LoginUser;
pub use auth::passwords::{PASSWORD_BYTES_MAX, is_supported_hash};
pub use auth::service_accounts::ServiceAccounts;
pub use auth::signing_keys::KeySource;
pub use connection::{ClientStream, ConnectionInfo, may_warn};
pub use context::Consistency;
pub use context::RequestContext;
pub use error::{Error, ErrorReport};
pub use limits::admission::WritePermit;
pub use limits::response_budget::{LARGE_BYTES, LARGE_MULTIPLEXED_BYTES};
pub use limits::settings::{ConnectionLimits, Limits};
pub use limits::unread::UnreadGuard;
pub use limits::value_size::{TXN_BYTES_MAX, TooLarge, unescaped_len};
pub use listener::Spawn;
pub use listener::{CLOSE_TIMEOUT, Connection, ConnectionHandler, ListenerState, listen};
pub use read::authorized_view::AuthorizedView;
pub use read::backup::{BackupEnding, BackupStream, IncompleteBackup};
pub use read::holdings::Holdings;
pub use read::key_interval::KeyInterval;
pub use read::long_reads::{IncompleteResponse, LongRead};
pub use read::permit::Permit;
pub use read::watch::{Ending, Permissions, Update, Watch, WatchOptions, Watcher};
pub use state::BackupReport;
pub use state::{AppliedAge, Console, Probe, Service, ServiceParts};
pub use telemetry::stream_meter::StreamMeter;
pub use telemetry::trace::{RequestSummary, RequestTrace, SERVER_TIMING};
pub use telemetry::traffic::keys_of_etcd_txn;
#[cfg(any(test, feature = "testing"))]
pub use testing::service_without_engine;
pub use write::declared_rules::DeclaredRules;
pub use write::locks::{Disconnect, LockWaiter, release_as_node};
pub use write::prefixes::rule_set::{RuleChange, RuleSet, overlap};
pub use write::undo::{Undo, UndoBatch};
pub use write::{IDEMPOTENCY_KEY_BYTES_MAX, WriteOptions, WriteResult, idempotency_key};
