//! Timeouts for data that waits for a client to read it.
//!
//! Only closing its connection frees such data, because it sits in the buffers of the HTTP library. That also
//! ends the connection's other streams, so an overdue connection stays open until another one needs the
//! memory.

use crate::connection::may_warn;
use balsa_shell::fair::{Attribution, ConnectionId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// A client has this long to read any data, plus the time that all its unread data takes at
/// [`SLOWEST_BYTES_PER_SECOND`].
const GRACE: Duration = Duration::from_secs(2);
const SLOWEST_BYTES_PER_SECOND: f64 = (8 << 20) as f64;

/// The open client connections, each of which can be told to close. Clones share the set.
#[derive(Clone, Debug, Default)]
pub(crate) struct OpenConnections(Arc<Mutex<HashMap<ConnectionId, OpenConnection>>>);

#[derive(Debug)]
struct OpenConnection {
    /// Dropping this closes the connection.
    _open: oneshot::Sender<()>,
    principal: Option<Attribution>,
}

impl OpenConnections {
    /// Registers a connection, and returns a receiver that resolves when it must close.
    pub(crate) fn open(&self, connection: ConnectionId) -> oneshot::Receiver<()> {
        let (open, closed) = oneshot::channel();
        self.0.lock().insert(connection, OpenConnection { _open: open, principal: None });
        closed
    }

    /// Charges a connection to its first principal, and returns whether `charge` has allowed that.
    pub(crate) fn attribute(
        &self,
        connection: ConnectionId,
        charge: impl FnOnce() -> Option<Attribution>,
    ) -> bool {
        self.0.lock().get_mut(&connection).is_none_or(|open| {
            open.principal = open.principal.take().or_else(charge);
            open.principal.is_some()
        })
    }

    pub(crate) fn close(&self, connection: ConnectionId) {
        self.0.lock().remove(&connection);
    }
}

/// The unread data of one memory budget, by connection.
#[derive(Debug)]
pub(crate) struct Unread {
    ledger: Arc<Mutex<Ledger>>,
    connections: OpenConnections,
    timeout_max: Duration,
}

#[derive(Debug, Default)]
struct Ledger {
    accounts: HashMap<ConnectionId, Account>,
    next_number: u64,
}

#[derive(Debug, Default)]
struct Account {
    /// The size of each piece of data, by its deadline and a unique number.
    pieces: BTreeMap<(Instant, u64), usize>,
    bytes: usize,
}

impl Account {
    /// Returns whether the earliest deadline has passed.
    fn is_overdue(&self, now: Instant) -> bool {
        self.pieces.keys().next().is_some_and(|(deadline, _)| *deadline <= now)
    }
}

/// A record of unread data. Drop it once the data has been sent.
#[derive(Debug)]
pub struct UnreadGuard {
    ledger: Arc<Mutex<Ledger>>,
    connection: ConnectionId,
    key: (Instant, u64),
}

impl Unread {
    pub(crate) fn new(connections: OpenConnections, timeout_max: Duration) -> Unread {
        Unread { ledger: Arc::default(), connections, timeout_max }
    }

    /// Records that `bytes` wait for a connection.
    pub(crate) fn add(&self, connection: ConnectionId, bytes: usize) -> UnreadGuard {
        let Ledger { accounts, next_number } = &mut *self.ledger.lock();
        let account = accounts.entry(connection).or_default();
        account.bytes += bytes;
        *next_number += 1;

        let timeout = GRACE + Duration::from_secs_f64(account.bytes as f64 / SLOWEST_BYTES_PER_SECOND);
        let key = (Instant::now() + timeout.min(self.timeout_max), *next_number);
        account.pieces.insert(key, bytes);
        UnreadGuard { ledger: Arc::clone(&self.ledger), connection, key }
    }

    /// Closes overdue connections other than `requester`, the largest first, until they add up to `bytes`.
    /// Returns whether they do.
    pub(crate) fn reclaim(&self, requester: ConnectionId, mut bytes: usize) -> bool {
        let now = Instant::now();
        let mut ledger = self.ledger.lock();

        let mut overdue = Vec::new();
        for (&connection, account) in &ledger.accounts {
            if connection != requester && account.is_overdue(now) {
                overdue.push((connection, account.bytes));
            }
        }
        overdue.sort_unstable_by_key(|(_, unread_bytes)| *unread_bytes);

        while bytes > 0
            && let Some((connection, unread_bytes)) = overdue.pop()
        {
            if may_warn() {
                tracing::warn!(
                    unread_bytes,
                    "closing a connection that does not read its responses, because others need the memory"
                );
            }
            ledger.accounts.remove(&connection);
            self.connections.close(connection);
            bytes = bytes.saturating_sub(unread_bytes);
        }
        bytes == 0
    }
}

impl Drop for UnreadGuard {
    fn drop(&mut self) {
        let mut ledger = self.ledger.lock();
        let Some(account) = ledger.accounts.get_mut(&self.connection) else { return };
        account.bytes -= account.pieces.remove(&self.key).unwrap_or(0);
        if account.pieces.is_empty() {
            ledger.accounts.remove(&self.connection);
        }
    }
}
