//! The counters of etcd's gRPC methods, with the labels that etcd uses. The etcd API's routing table
//! registers each method.

use super::Register;
use super::labels::GrpcType;
use prometheus::{IntCounter, IntCounterVec};
use tonic::Code;

/// The values of the `grpc_code` label, indexed by the number of the status code.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The counters of all methods.
#[derive(Debug)]
pub(super) struct EtcdMethods {
    started: IntCounterVec,
    handled: IntCounterVec,
}

impl EtcdMethods {
    pub(super) fn new(r: &Register) -> prometheus::Result<EtcdMethods> {
        Ok(EtcdMethods {
            started: r.counters(
                "balsa_etcd_calls_started_total",
                "Started etcd API calls, over gRPC or the JSON gateway. Exported only if the etcd API is enabled.",
                &["grpc_type", "grpc_service", "grpc_method"],
            )?,
            handled: r.counters(
                "balsa_etcd_calls_handled_total",
                "Finished etcd API calls, by gRPC status code. A stream counts when it ends, and a call that its \
                 client abandons counts as `Canceled`. Exported only if the etcd API is enabled.",
                &["grpc_type", "grpc_service", "grpc_method", "grpc_code"],
            )?,
        })
    }

    /// Creates the series of the method at the gRPC path `/service/method`. Every status code starts at 0,
    /// because `rate()` misses the increase with which a series first appears.
    pub(super) fn register(&self, grpc_type: GrpcType, path: &str) -> EtcdMethodSeries {
        let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
        let grpc_type = grpc_type.label();
        EtcdMethodSeries {
            started: self.started.with_label_values(&[grpc_type, service, method]),
            handled: CODES.map(|code| self.handled.with_label_values(&[grpc_type, service, method, code])),
        }
    }
}

/// The counters of one method.
#[derive(Debug)]
pub struct EtcdMethodSeries {
    started: IntCounter,
    handled: [IntCounter; CODES.len()],
}

impl EtcdMethodSeries {
    /// Counts the start of a call.
    pub fn count_started(&self) {
        self.started.inc();
    }

    /// Counts the end of a call.
    pub fn count_handled(&self, code: Code) {
        self.handled[code as usize].inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_in_the_order_of_the_status_codes() {
        for (number, label) in (0..).zip(CODES) {
            let name = format!("{:?}", Code::from_i32(number));
            assert_eq!(name.replace("Ok", "OK").replace("Cancelled", "Canceled"), label);
        }
    }
}
