//! The audit log: rejected callers, range deletions, imports, undos, and requests that change or copy the
//! whole cluster. It never contains a value or a secret.
//!
//! It is part of the node's log, with the target `audit`, so `log_filter` can turn it off. Clients control
//! its volume, so it is rate-limited, and dropped lines are counted. Rejections have their own budget, so
//! that unauthenticated clients cannot crowd out the record of a change.

use crate::connection::ConnectionInfo;
use balsa_shell::metrics::Metrics;
use balsa_store::command::{
    CommandResult, EtcdOp, EtcdOpKind, EtcdOpResult, EtcdOpResultKind, Operation, RANGE_DELETE_KEYS,
};
use balsa_wire::revisions::Revisions;
use balsa_wire::secrets::masked;
use bytes::Bytes;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// Maximum number of audit log lines per second. Rejections, range deletions and other audited requests each
/// have this budget.
const LINES_PER_SECOND: u64 = 100;
/// The budget for the batches of imports, undos and long range deletions, which is more than one client can
/// write.
const BATCH_LINES_PER_SECOND: u64 = 2_000;
/// The maximum length of each audit log field whose content an unauthenticated client can choose.
const FIELD_BYTES_MAX: usize = 400;
/// The maximum length of the audit log's description of a role or token change.
const CHANGE_BYTES_MAX: usize = 2_000;

/// One line of the audit log.
pub(crate) struct Entry<'a> {
    pub(crate) caller: &'a str,
    pub(crate) connection: ConnectionInfo,
    pub(crate) method: &'a str,
    pub(crate) path: &'a str,
    pub(crate) status: u16,
    /// The reason why the request was rejected, if it was.
    pub(crate) why: Option<&'a str>,
    /// How a role or token was changed.
    pub(crate) change: Option<&'a str>,
    pub(crate) deletion: Option<&'a Deletion>,
    /// The revisions that the request wrote.
    pub(crate) revisions: &'a Revisions,
}

/// The effect of a clear, or of a range deletion that deleted something.
pub(crate) struct Deletion {
    /// The start of the range, or `None` for a clear.
    pub(crate) start: Option<Bytes>,
    pub(crate) keys: u64,
    /// The revision after the last batch.
    pub(crate) revision: u64,
}

impl Deletion {
    /// Returns the deletion that an operation has made, if it belongs in the audit log.
    pub(crate) fn of(operation: &Operation, result: &CommandResult) -> Option<Deletion> {
        let (start, keys, revision) = match (operation, result) {
            (_, CommandResult::Clear(done)) => (None, done.deleted, done.revision),
            (Operation::DeleteRange(range), CommandResult::RangeDeleted(done)) if done.deleted > 0 => {
                (Some(&range.start), done.deleted, done.revision)
            }
            (Operation::EtcdTxn(txn), CommandResult::EtcdTxn(done)) => {
                let (start, keys) = deleted_ranges(&txn.steps, &done.results)?;
                (Some(start), keys, done.revision)
            }
            _ => return None,
        };
        Some(Deletion { start: start.cloned(), keys, revision })
    }
}

/// Returns the start of the first range from which an etcd transaction deleted keys, and the number of keys
/// in all ranges.
fn deleted_ranges<'a>(ops: &'a [EtcdOp], results: &[EtcdOpResult]) -> Option<(&'a Bytes, u64)> {
    let deletions =
        ops.iter().zip(results).filter_map(|(op, result)| match (op.kind.as_ref()?, result.kind.as_ref()?) {
            (EtcdOpKind::Delete(delete), EtcdOpResultKind::Delete(done)) => {
                (delete.span.end.is_some() && done.deleted > 0).then_some((&delete.span.start, done.deleted))
            }
            (EtcdOpKind::Choose(txn), EtcdOpResultKind::Choose(done)) => {
                deleted_ranges(if done.held { &txn.then } else { &txn.otherwise }, &done.results)
            }
            _ => None,
        });
    deletions.reduce(|(start, keys), (_, more)| (start, keys + more))
}

/// The rate limiter of the audit log.
#[derive(Debug)]
pub(crate) struct AuditLog {
    since: Instant,
    /// Rate limit counters: the current second in the upper 32 bits, and the number of lines logged in that
    /// second in the lower 32. Each budget has one.
    second_and_lines: [AtomicU64; 4],
}

impl AuditLog {
    pub(crate) fn new() -> AuditLog {
        AuditLog { since: Instant::now(), second_and_lines: Default::default() }
    }

    /// Writes a line to the audit log, unless its rate limit is reached.
    pub(crate) fn record(&self, metrics: &Metrics, entry: &Entry<'_>) {
        if !self.within_budget(entry, self.since.elapsed().as_secs()) {
            return metrics.audit_dropped.inc();
        }

        let Entry { caller, connection, method, path, status, why, change, deletion, revisions } = entry;
        let revisions = (!revisions.is_empty()).then(|| revisions.to_string());
        let (deleted, revision) = deletion.map(|deletion| (deletion.keys, deletion.revision)).unzip();
        let from = connection.peer_address.map(tracing::field::display);

        // Clients choose these texts, so they may be long or contain a secret.
        let short = |text: &str| field(text, FIELD_BYTES_MAX);
        let caller = short(caller);
        let method = short(method);
        let path = short(path);
        let why = why.map(short);
        let change = change.map(|change| field(change, CHANGE_BYTES_MAX));
        let range_start =
            deletion.and_then(|deletion| Some(short(&String::from_utf8_lossy(deletion.start.as_ref()?))));

        tracing::info!(target: "audit", caller, from, %method, path, status, why, change, range_start, deleted, revision, revisions, "audit");
    }

    /// Counts a line against the budget of its kind, and returns whether it may be written.
    fn within_budget(&self, entry: &Entry<'_>, second: u64) -> bool {
        let is_rejection = entry.why.is_some() || (400..500).contains(&entry.status);
        let [changes, rejections, range_deletions, batches] = &self.second_and_lines;
        let (lines, budget) = match entry.deletion {
            // A long deletion has a line for each batch.
            Some(Deletion { start: Some(_), keys, .. }) if *keys == u64::from(RANGE_DELETE_KEYS) => {
                (batches, BATCH_LINES_PER_SECOND)
            }
            Some(Deletion { start: Some(_), .. }) => (range_deletions, LINES_PER_SECOND),
            _ if is_rejection => (rejections, LINES_PER_SECOND),
            None if !entry.revisions.is_empty() => (batches, BATCH_LINES_PER_SECOND),
            _ => (changes, LINES_PER_SECOND),
        };

        // The count starts again at 1 in each second. The update cannot fail, and returns the old value.
        let next = |seen: u64| if seen >> 32 == second { seen + 1 } else { second << 32 | 1 };
        let seen = lines.try_update(Ordering::Relaxed, Ordering::Relaxed, |seen| Some(next(seen)));
        let count = next(seen.unwrap_or_default()) & u64::from(u32::MAX);
        count <= budget
    }
}

/// Masks secrets in `text`, then truncates it. Truncating first could leave a partial token that the masking
/// does not recognise.
fn field(text: &str, bytes_max: usize) -> String {
    let text = masked(text);
    match text.split_at(text.floor_char_boundary(bytes_max)) {
        (whole, "") => whole.to_owned(),
        (start, rest) => format!("{start}... ({} more bytes)", rest.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_and_changes_have_separate_rate_limits() {
        let audit = AuditLog::new();
        let written = |status, second| {
            let entry = Entry {
                caller: "",
                connection: ConnectionInfo::default(),
                method: "PUT",
                path: "",
                status,
                why: None,
                change: None,
                deletion: None,
                revisions: &Revisions::default(),
            };
            (0..1_000).filter(|_| audit.within_budget(&entry, second)).count() as u64
        };
        assert_eq!(
            [written(401, 0), written(400, 0), written(401, 7)],
            [LINES_PER_SECOND, 0, LINES_PER_SECOND]
        );
        assert_eq!([written(200, 7), written(200, 7)], [LINES_PER_SECOND, 0]);
    }
}
