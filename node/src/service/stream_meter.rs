//! Traffic accounting for streaming responses, which outlive their requests.

use super::state::Service;
use super::telemetry::trace::RequestTrace;
use super::telemetry::traffic::LARGE_TRANSFER_BYTES;
use balsa_wire::usage::Load;
use std::sync::Arc;

/// Charges the bytes of a streaming response to its caller. It does so in batches, because most watch events
/// are small.
pub(crate) struct StreamMeter {
    service: Arc<Service>,
    trace: Arc<RequestTrace>,
    bytes: usize,
}

impl StreamMeter {
    pub(crate) fn new(service: &Arc<Service>, trace: &Arc<RequestTrace>) -> StreamMeter {
        StreamMeter { service: Arc::clone(service), trace: Arc::clone(trace), bytes: 0 }
    }

    pub(crate) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes >= LARGE_TRANSFER_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        let load = Load { sent_bytes: std::mem::take(&mut self.bytes) as f64, ..Load::default() };
        self.service.traffic.record(self.trace.source(), &load, self.service.started.elapsed());
    }
}

impl Drop for StreamMeter {
    fn drop(&mut self) {
        self.flush();
    }
}
