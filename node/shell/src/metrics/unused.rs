//! The omission of request series that are still zero, which would make up most of a scrape.
//!
//! `rate()` misses the increase with which a series first appears, so counters of server errors are always
//! exported. So is the first series of each metric, which keeps the metric and its labels visible on an idle
//! node.

use prometheus::proto::{Metric, MetricFamily};

/// The prefixes of the metrics with a series for each route or call.
const PER_REQUEST: [&str; 3] = ["balsa_http_request", "balsa_etcd_request", "balsa_etcd_calls_handled"];
/// The label values that stand for a server error. The gRPC codes are those that etcd's alerts count as
/// failures.
const SERVER_ERRORS: [&str; 8] = [
    "5xx",
    "Unknown",
    "FailedPrecondition",
    "ResourceExhausted",
    "Internal",
    "Unavailable",
    "DataLoss",
    "DeadlineExceeded",
];

/// Removes the unused series from a family that has one for each route or call.
pub(super) fn remove(family: &mut MetricFamily) {
    if PER_REQUEST.iter().any(|prefix| family.name().starts_with(prefix)) {
        let mut is_first = true;
        family.mut_metric().retain(|series| std::mem::take(&mut is_first) || is_needed(series));
    }
}

fn is_needed(series: &Metric) -> bool {
    series.get_counter().get_value() > 0.0
        || series.get_histogram().get_sample_count() > 0
        || series.get_label().iter().any(|label| SERVER_ERRORS.contains(&label.value()))
}
