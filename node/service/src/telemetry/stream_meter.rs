//! Traffic accounting for streaming responses, which outlive their requests.

use super::trace::RequestTrace;
use super::traffic::LARGE_TRANSFER_BYTES;
use crate::state::Service;
use balsa_wire::usage::Load;
use std::sync::Arc;

/// Charges the bytes of a streaming response to its caller. It does so in batches, because most watch events
/// are small.
pub struct StreamMeter {
    service: Arc<Service>,
    trace: Arc<RequestTrace>,
    bytes: usize,
}

impl StreamMeter {
    /// Starts metering the stream of a request.
    pub fn new(service: &Arc<Service>, trace: &Arc<RequestTrace>) -> StreamMeter {
        StreamMeter { service: Arc::clone(service), trace: Arc::clone(trace), bytes: 0 }
    }

    /// Counts bytes that were sent to the client.
    pub fn add(&mut self, bytes: usize) {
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
