//! The HTTP API, for clients. It turns requests into commands and questions to the engine, and reads the
//! store's published state. It knows neither Raft nor how keys are stored.
//!
//! In reading order:
//! - [`serve`](mod@serve), `activity`, `relay`: connections, their limits and their end; endless answers
//! - `router`: the entry point of all requests, and the table of routes; `route`: forms of a path that mean the same
//! - `kv`, `range` (and `folders`), `txn`, `leases`, `locks`, `history`, `watch`, `sessions`, `backup`, `cluster`, `access`, `health`: the
//!   handlers, one file for each resource
//! - [`query`], [`conditions`], [`request_id`], [`body`], `value_size`, [`origin`]: parse and check requests; pure except for bodies
//! - [`problem`]: turns errors into problem documents
//! - `openapi`: describes all this to programs; `console`: the files of the console
//! - `answer`, `answer_body`, `page`, `headers`, `json`, `sse`: write answers
//! - `caller`, `denied`, `local_access`, `service_accounts`, `audit`: who asks, and what that name may do and did
//! - `state`, `in_flight`, `answers_out`, `reads`, `asker`, `call`: what requests share
//!
//! Invariants: a request that this module refuses was never proposed. Unsupported parts of a request are refused, never
//! ignored, except parameters of health checks. No request waits for a mutex. Only reads of history or of ranges, reads that
//! would wait for a slow disk, and places in the queues of locks that are given up have tasks; a backup has its own thread.

mod access;
mod activity;
mod answer;
mod answer_body;
mod answers_out;
pub(crate) mod asker;
pub(crate) mod audit;
mod backup;
pub mod body;
mod call;
pub(crate) mod caller;
mod cluster;
pub mod conditions;
mod console;
mod denied;
mod folders;
mod headers;
mod health;
mod history;
pub(crate) mod in_flight;
mod json;
mod kv;
mod leases;
mod limits;
mod local_access;
mod locks;
mod openapi;
pub mod origin;
mod page;
pub mod problem;
pub mod query;
mod range;
mod reads;
mod relay;
pub mod request_id;
mod route;
mod router;
pub mod serve;
mod service_accounts;
mod sessions;
mod sse;
mod state;
pub(crate) mod stream;
mod txn;
mod value_size;
mod watch;

pub use denied::Denied;
pub use limits::Limits;
pub use local_access::LocalAccess;
pub use serve::{ConnectionLimits, Spawn, serve, within_open_files};
pub use service_accounts::ServiceAccounts;
pub use state::{Age, ApiState, Console, Parts, Probe};

use activity::Activity;
use bytes::Bytes;
use hyper::body::Body;
use hyper::{Request, Response};
use router::Api;
use std::sync::Arc;
use stream::Way;

/// Answers a single request without a connection, which the body of an endless answer would need.
pub async fn answer(
    state: &ApiState,
    request: Request<impl Body<Data = Bytes, Error = hyper::Error> + Send + 'static>,
) -> Response<impl Body<Data = Bytes, Error: std::error::Error> + Send + Unpin> {
    Api::new(Arc::clone(&state.0)).answer(request, &Arc::new(Activity::new(Way::default()))).await
}
