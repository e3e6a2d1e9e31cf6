//! The budgets and semaphores that all requests to a node share.

use super::admission::WriteAdmission;
use super::reads::{HISTORY_READS_MAX, LONG_READS_MAX, Permits, Reads, WATCHER_READS_MAX};
use super::response_budget::ResponseBudget;
use super::settings::Limits;
use super::unread::{OpenConnections, Unread};
use crate::limits::pins::Pins;
use balsa_shell::fair::{Budget, FairSemaphore};
use balsa_shell::metrics::Metrics;
use balsa_shell::pace::Pace;
use std::sync::Arc;

/// Maximum number of linearizable reads that wait for the engine. Together with its reserve, it is below the
/// engine's own limit.
const PENDING_READS_MAX: usize = 49_152;
/// Maximum number of concurrent backups of one client. Each needs a thread, and pins old files of the store.
/// One more is reserved for other clients.
const BACKUPS_MAX: usize = 2;

/// The current use of each resource that requests compete for.
pub(crate) struct Limiters {
    pub(crate) admission: WriteAdmission,
    pub(crate) pending_reads: Budget,
    pub(crate) reads: Reads,
    pub(crate) history_reads: Permits,
    /// Permits for watchers' history reads. They are separate from `history_reads`, because thousands of
    /// watchers may be catching up, and requests must not queue behind them.
    pub(crate) watcher_reads: Permits,
    pub(crate) long_reads: FairSemaphore,
    pub(crate) responses: ResponseBudget,
    pub(crate) unread_events: Unread,
    pub(crate) backups: FairSemaphore,
    /// The rate limit for all backups together.
    pub(crate) backup_pace: Arc<Pace>,
    pub(crate) pins: Pins,
}

impl Limiters {
    pub(crate) fn new(limits: &Limits, connections: &OpenConnections, metrics: &Arc<Metrics>) -> Limiters {
        let unread = || Unread::new(connections.clone(), limits.response_stall);
        Limiters {
            admission: WriteAdmission::new(
                limits.writes_in_flight,
                limits.write_bytes_in_flight,
                limits.request_timeout,
                Arc::clone(metrics),
            ),
            pending_reads: Budget::with_connection_shares(PENDING_READS_MAX),
            reads: Reads::default(),
            history_reads: Permits::new(HISTORY_READS_MAX),
            watcher_reads: Permits::new(WATCHER_READS_MAX),
            long_reads: FairSemaphore::new(2 * LONG_READS_MAX, LONG_READS_MAX),
            responses: ResponseBudget::new(limits.response_bytes, unread()),
            unread_events: unread(),
            backups: FairSemaphore::new(BACKUPS_MAX + 1, BACKUPS_MAX),
            backup_pace: Arc::new(Pace::new(limits.backup_bytes_per_second)),
            pins: Pins::default(),
        }
    }
}
