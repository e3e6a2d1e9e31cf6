//! Reservations of memory for the responses of reads.
//!
//! A response's size is known only after the read. If the budget has no space for it, the request drops the
//! result, waits until it can reserve that much, and reads again. A waiting request therefore holds no data,
//! and small reads never wait.

use super::response_budget::POLL_INTERVAL;
use crate::context::RequestContext;
use crate::error::Error;
use crate::telemetry::trace::RequestTrace;
use balsa_engine::limit::Limit;
use std::time::Instant;

impl RequestContext {
    /// Returns `result` if its response of `bytes` bytes has memory. Otherwise waits for the memory, and
    /// returns `None`: the caller must then repeat its read, once.
    pub async fn reserve_response<T>(&self, result: T, bytes: usize) -> Result<Option<T>, Error> {
        let reserve = || {
            let reservation = &mut self.trace.notes().reservation;
            if reservation.is_none() {
                *reservation = self.service.limiters.responses.claim(self.trace.holder(), bytes);
            }
            reservation.is_some()
        };
        if reserve() {
            return Ok(Some(result));
        }

        // Free the data before waiting.
        drop(result);
        while Instant::now() + POLL_INTERVAL < self.deadline() {
            tokio::time::sleep(POLL_INTERVAL).await;
            if reserve() {
                return Ok(None);
            }
        }
        Err(Limit::ResponseBytes.into())
    }
}

impl RequestTrace {
    /// Returns the memory that the request has reserved for its response.
    pub fn reserved_bytes(&self) -> usize {
        self.notes().reservation.as_ref().map_or(0, |claim| claim.amount())
    }

    /// Ends the reservation in favour of the response itself, and returns whether there was one.
    pub fn redeem_reservation(&self) -> bool {
        self.notes().reservation.take().is_some()
    }
}
