//! Traffic accounting by caller and prefix, in bounded memory (hierarchical heavy hitters).
//!
//! When the table is full, its lighter rows are merged into those of their parent prefixes, and finally into
//! one row for all other callers. Totals are therefore exact, and a caller that spreads its load over many
//! prefixes still stands out.

use balsa_store::access::Scope;
use balsa_store::command::{EtcdOpKind, EtcdTxn, Operation, TxnOpKind};
use balsa_wire::usage::{Load, Traffic};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

/// A report covers the current window and the previous one.
const WINDOW: Duration = Duration::from_secs(15);
const ROWS_MAX: usize = 1024;
const PREFIX_BYTES_MAX: usize = 128;
/// The number of path segments by which small requests are told apart.
const DEPTH_MAX: usize = 3;
/// A transfer of this size is charged to its key, and a smaller one to the key's folder.
pub(crate) const LARGE_TRANSFER_BYTES: usize = 16 << 10;
const OTHERS: &str = "(others)";

/// The caller and the keys to which traffic is charged.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Source {
    pub(crate) caller: String,
    pub(crate) address: Option<IpAddr>,
    pub(crate) prefix: Vec<u8>,
}

impl Source {
    /// Sets the prefix from the first keys that a request uses.
    pub(crate) fn uses(&mut self, keys: Scope<'_>) {
        let prefix = match keys {
            Scope::One(key) => key,
            // The end of a prefix differs from the prefix in its last byte.
            Scope::Range(start, Some(end)) => {
                let common = start.iter().zip(end).take_while(|(one, other)| one == other).count();
                let is_prefix_end = end.len() == common + 1;
                let prefix_len = common + usize::from(is_prefix_end);
                &start[..start.len().min(prefix_len)]
            }
            Scope::Range(_, None) | Scope::Any => return,
        };

        if self.prefix.is_empty() {
            self.prefix.extend_from_slice(&prefix[..prefix.len().min(PREFIX_BYTES_MAX)]);
        }
    }

    /// Cuts the prefix after its last slash, at most [`DEPTH_MAX`] folders deep. A leading slash does not
    /// count.
    fn shorten_to_folder(&mut self) {
        let slashes = self.prefix.iter().enumerate().skip(1).filter(|(_, byte)| **byte == b'/');
        let folder_len = slashes.take(DEPTH_MAX).last().map_or(0, |(at, _)| at + 1);
        self.prefix.truncate(folder_len);
    }

    /// Returns the source of the enclosing folder or, above the root, that of all other callers.
    fn into_parent(mut self) -> Source {
        if self.prefix.pop().is_none() {
            return Source { caller: OTHERS.to_owned(), ..Source::default() };
        }
        self.shorten_to_folder();
        self
    }
}

/// The recent traffic of one node. Times are measured from the node's start.
#[derive(Default)]
pub(crate) struct TrafficLog(Mutex<Windows>);

#[derive(Clone, Default)]
struct Windows {
    start: Duration,
    current: Table,
    previous: Table,
}

#[derive(Clone, Default)]
struct Table(HashMap<Source, Load>);

impl TrafficLog {
    pub(crate) fn record(&self, mut source: Source, load: &Load, now: Duration) {
        if load.received_bytes + load.sent_bytes < LARGE_TRANSFER_BYTES as f64 {
            source.shorten_to_folder();
        }
        let mut windows = self.0.lock();
        windows.advance(now);
        windows.current.add(source, load, 1.0);
    }

    /// Returns the rates per second over the current window and the previous one.
    pub(crate) fn report(&self, now: Duration) -> Vec<Traffic> {
        let mut windows = self.0.lock().clone();
        windows.advance(now);

        let seconds = now.saturating_sub(windows.start.saturating_sub(WINDOW)).as_secs_f64().max(1.0);
        let mut rates = Table::default();
        for (source, load) in windows.previous.0.into_iter().chain(windows.current.0) {
            rates.add(source, &load, 1.0 / seconds);
        }
        rates.shrink();

        let row = |(source, per_second): (Source, Load)| Traffic {
            caller: source.caller,
            address: source.address.map(|address| address.to_string()),
            prefix: String::from_utf8_lossy(&source.prefix).into_owned(),
            per_second,
        };
        rates.0.into_iter().map(row).collect()
    }
}

impl Windows {
    fn advance(&mut self, now: Duration) {
        if now >= self.start + 2 * WINDOW {
            *self = Windows { start: now, ..Windows::default() };
        } else if now >= self.start + WINDOW {
            self.previous = std::mem::take(&mut self.current);
            self.start += WINDOW;
        }
    }
}

impl Table {
    fn add(&mut self, source: Source, load: &Load, factor: f64) {
        self.0.entry(source).or_default().add(load, factor);
        if self.0.len() >= ROWS_MAX {
            self.shrink();
        }
    }

    /// Merges light rows until half of the table is free. A caller loses its name only if there are too many
    /// callers.
    fn shrink(&mut self) {
        while self.0.len() > ROWS_MAX / 2 {
            // Move the lighter three quarters of the more numerous kind of rows one level up.
            let (mut callers, mut prefixes): (Vec<_>, Vec<_>) =
                self.0.drain().partition(|(source, _)| source.prefix.is_empty());
            let rows = if prefixes.len() > callers.len() { &mut prefixes } else { &mut callers };
            let light = rows.len() * 3 / 4;
            rows.select_nth_unstable_by(light, |(_, one), (_, other)| {
                one.weight().total_cmp(&other.weight())
            });
            for (source, _) in &mut rows[..light] {
                *source = std::mem::take(source).into_parent();
            }

            // Rows that have the same source afterwards are merged.
            for (source, load) in callers.into_iter().chain(prefixes) {
                self.0.entry(source).or_default().add(&load, 1.0);
            }
        }
    }
}

/// Returns the first keys or lock name that an operation uses.
pub(crate) fn keys_of(operation: &Operation) -> Scope<'_> {
    match operation {
        Operation::Put(put) => Scope::One(&put.key),
        Operation::Increment(increment) => Scope::One(&increment.key),
        Operation::Delete(delete) => Scope::One(&delete.key),
        Operation::DeleteRange(range) => Scope::Range(&range.start, range.end.as_deref()),
        Operation::AcquireLock(lock) => Scope::One(&lock.name),
        Operation::ReleaseLock(lock) => Scope::One(&lock.name),
        Operation::EtcdTxn(txn) => keys_of_etcd_txn(txn),
        Operation::Bulk(bulk) => bulk.changes.first().map_or(Scope::Any, |change| Scope::One(&change.key)),
        Operation::Txn(txn) => match txn.then.iter().chain(&txn.otherwise).find_map(|op| op.kind.as_ref()) {
            Some(TxnOpKind::Get(key) | TxnOpKind::Delete(key)) => Scope::One(key),
            Some(TxnOpKind::Put(put)) => Scope::One(&put.key),
            Some(TxnOpKind::Range(range)) => Scope::Range(&range.start, range.end.as_deref()),
            None => Scope::Any,
        },
        _ => Scope::Any,
    }
}

/// Returns the first keys that an etcd transaction reads or writes.
pub fn keys_of_etcd_txn(txn: &EtcdTxn) -> Scope<'_> {
    let mut first = None;
    txn.each(&mut |op| {
        first = first.or(match &op.kind {
            Some(EtcdOpKind::Read(select)) => Some((&select.span).into()),
            Some(EtcdOpKind::Put(put)) => Some(Scope::One(&put.key)),
            Some(EtcdOpKind::Delete(delete)) => Some((&delete.span).into()),
            Some(EtcdOpKind::Choose(_)) | None => None,
        });
    });
    first.unwrap_or(Scope::Any)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(log: &TrafficLog, caller: &str, key: &str, received_bytes: f64, second: u64) {
        let mut source = Source { caller: caller.to_owned(), ..Source::default() };
        source.uses(Scope::One(key.as_bytes()));
        log.record(
            source,
            &Load { requests: 1.0, received_bytes, ..Load::default() },
            Duration::from_secs(second),
        );
    }

    #[test]
    fn heavy_callers_stand_out_among_many_in_a_bounded_table() {
        let log = TrafficLog::default();
        record(&log, "large", "a/blob", 1e6, 0);
        for number in 0..20_000 {
            record(&log, &format!("light-{number}"), &format!("a/{number}/b/c/d"), 0.0, 0);
            record(&log, "spread", &format!("{number}/x"), 0.0, 0);
            assert!(log.0.lock().current.0.len() < ROWS_MAX);
        }
        let report = log.report(Duration::from_secs(1));
        let requests = |caller: &str| -> f64 {
            report
                .iter()
                .filter(|row| row.caller.starts_with(caller))
                .map(|row| row.per_second.requests)
                .sum()
        };
        assert_eq!((requests(""), requests("spread")), (40_001.0, 20_000.0));
        assert!(report.iter().any(|row| row.caller == "large" && row.prefix == "a/blob"));
    }

    #[test]
    fn rates_cover_two_windows() {
        let log = TrafficLog::default();
        (0..50).for_each(|second| record(&log, "a", "/registry/pods/shop/web", 0.0, second));
        let [row] = &log.report(Duration::from_secs(50))[..] else { panic!("not one row") };
        assert_eq!((row.prefix.as_str(), row.per_second.requests), ("/registry/pods/shop/", 1.0));
        assert_eq!(log.report(Duration::from_secs(80)), []);
    }
}
