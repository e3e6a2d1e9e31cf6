//! The audit log: who was refused, and who changed or copied what matters to everybody. Never a value or a secret.
//!
//! It is a part of the node's log, with the target `audit`, so `log_filter` can leave it out. Callers decide how much of it there
//! is, so only so many lines are written in a second; the others are counted. Refusals have a budget of their own, so that
//! strangers cannot keep a change out of the log.

use super::problem::Failure;
use super::stream::Way;
use crate::metrics::Metrics;
use crate::routes::Route;
use balsa_wire::percent;
use balsa_wire::secrets::masked;
use hyper::Method;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// The most lines in a second, for refusals, and for the rest.
const LINES_PER_SECOND: u64 = 100;
/// The maximum length of each field whose content an unauthenticated client can choose.
const FIELD_BYTES_MAX: usize = 400;
/// The maximum length of the description of a change.
const CHANGE_BYTES_MAX: usize = 2_000;

/// A request that is worth a line.
pub(crate) struct Entry<'a> {
    pub(crate) caller: &'a str,
    pub(crate) way: Way,
    pub(crate) method: &'a Method,
    pub(crate) path: &'a str,
    pub(crate) status: u16,
    /// The reason for a refusal.
    pub(crate) why: Option<&'a str>,
    /// How a role or token was changed.
    pub(crate) change: Option<&'a str>,
}

/// How many lines were written lately.
#[derive(Debug)]
pub(super) struct Audit {
    since: Instant,
    /// The present second, and the lines in it: they fit into one number. The second of them is for refusals.
    second_and_lines: [AtomicU64; 2],
}

impl Audit {
    pub(super) fn new() -> Audit {
        Audit { since: Instant::now(), second_and_lines: Default::default() }
    }

    /// Writes a line, unless there are too many.
    pub(super) fn note(&self, metrics: &Metrics, entry: &Entry<'_>) {
        if !self.has_room(entry, self.since.elapsed().as_secs()) {
            return metrics.audit_dropped.inc();
        }
        let Entry { caller, way, method, path, status, why, change } = entry;
        let from = way.from.map(tracing::field::display);
        let short = |text: &str| field(text, FIELD_BYTES_MAX);
        let (caller, method, path, why) =
            (short(caller), short(method.as_str()), short(path), why.map(short));
        let change = change.map(|change| field(change, CHANGE_BYTES_MAX));
        tracing::info!(target: "audit", caller, from, %method, path, status, why, change, "audit");
    }

    fn has_room(&self, entry: &Entry<'_>, second: u64) -> bool {
        let is_refusal = entry.why.is_some() || (400..500).contains(&entry.status);
        let lines = &self.second_and_lines[usize::from(is_refusal)];
        let next = |seen: u64| if seen >> 32 == second { seen + 1 } else { second << 32 | 1 };
        let seen = lines.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |seen| Some(next(seen)));
        next(seen.unwrap_or_default()) & u64::from(u32::MAX) <= LINES_PER_SECOND
    }
}

/// Masks secrets, then truncates. In the other order, the start of a token would no longer be recognised.
fn field(text: &str, bytes_max: usize) -> String {
    let text = masked(text);
    match text.split_at(text.floor_char_boundary(bytes_max)) {
        (whole, "") => whole.to_owned(),
        (start, rest) => format!("{start}... ({} more bytes)", rest.len()),
    }
}

/// Whether every request of this kind is worth a line.
pub(super) fn is_noted(route: Route, method: &Method, query: Option<&str>) -> bool {
    match route {
        Route::Backup => true,
        Route::Kv => {
            let query = percent::decode_query(query.unwrap_or_default());
            *method == Method::DELETE && query.is_ok_and(|query| query.contains("all"))
        }
        Route::Clear
        | Route::Compact
        | Route::Members
        | Route::Member
        | Route::Promote
        | Route::TransferLeadership
        | Route::Role
        | Route::Tokens
        | Route::Token => !matches!(*method, Method::GET | Method::HEAD),
        _ => false,
    }
}

/// Whom this refuses and why, if it does so because of who asks.
pub(super) fn refused(failure: &Failure) -> Option<(String, String)> {
    match failure {
        Failure::Denied(denied) => Some((denied.whom().to_owned(), denied.to_string())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_so_many_lines_are_written_in_a_second_and_refusals_leave_room_for_changes() {
        let audit = Audit::new();
        let written = |status, second| {
            let entry = Entry {
                caller: "",
                way: Way::default(),
                method: &Method::PUT,
                path: "",
                status,
                why: None,
                change: None,
            };
            (0..1_000).filter(|_| audit.has_room(&entry, second)).count() as u64
        };
        assert_eq!(
            [written(401, 0), written(400, 0), written(401, 7)],
            [LINES_PER_SECOND, 0, LINES_PER_SECOND]
        );
        assert_eq!([written(200, 7), written(200, 7)], [LINES_PER_SECOND, 0]);
    }
}
