//! A warning about HTTP/2 requests with an invalid `:authority`, which some gRPC clients send.
//!
//! The h2 crate resets such a stream before the etcd API sees it, and reports the cause only in a debug event. This
//! layer turns that event into a warning. A system test fails if h2 changes the event.

use std::fmt::Debug;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

/// Minimum interval between two warnings. Clients retry a reset call many times per second.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum length of the logged cause, in characters. The cause quotes the client's header.
const CAUSE_CHARS_MAX: usize = 300;

/// Returns the layer. It subscribes only to the debug events of h2's server, which a valid request does not emit.
pub(super) fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    let filter = filter_fn(|metadata| {
        metadata.is_event() && metadata.target() == "h2::server" && *metadata.level() == Level::DEBUG
    });
    InvalidAuthority::default().with_filter(filter.with_max_level_hint(Level::DEBUG))
}

#[derive(Default)]
struct InvalidAuthority {
    warned_at: Mutex<Option<Instant>>,
}

impl<S: Subscriber> Layer<S> for InvalidAuthority {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut warned_at = self.warned_at.lock().unwrap_or_else(PoisonError::into_inner);
        if warned_at.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return;
        }
        let mut cause = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            if field.name() == "message" {
                cause = format!("{value:?}").chars().take(CAUSE_CHARS_MAX).collect();
            }
        });
        if cause.contains("malformed authority")
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            *warned_at = Some(Instant::now());
            // A layer must not emit an event while it handles another one, so a task emits the warning.
            runtime.spawn(async move {
                tracing::warn!(
                    cause,
                    "reset a call on the etcd port, because the client's :authority header is not a valid host and \
                     port; upgrade the client, give it one endpoint as HOST:PORT, or connect it through \
                     `etcd grpc-proxy`"
                );
            });
        }
    }
}
