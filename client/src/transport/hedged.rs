//! Hedged requests, for idempotent requests that keep a lease or a lock alive.
//!
//! A node that does not respond in time may hang, or the whole cluster may be slow. So the request is also
//! sent to the next node, while the earlier attempts keep waiting. The first response counts.

use super::{
    ATTEMPT_TIMEOUT_MAX, BufferedResponse, CallFailure, OnSilence, Request, Transport, WriteId, random,
};
use crate::retry::Step;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep_until;

/// The number of attempts that a call starts within its timeout if none of them ends.
const HEDGES: u32 = 6;

impl Transport {
    /// Sends an idempotent request until it has a final result or `timeout` expires, without abandoning slow
    /// attempts.
    pub(super) async fn call_hedged(
        self: &Arc<Self>,
        request: &Request,
        timeout: Duration,
    ) -> Result<BufferedResponse, CallFailure> {
        let deadline = Instant::now() + timeout;
        let mut retry_state = self.retry_state(true);
        let mut attempts = JoinSet::new();
        let mut next_at = Instant::now();
        // The endpoint of the newest attempt, while it has not responded.
        let mut silent: Option<String> = None;

        loop {
            // Start the next attempt when it is due. A silent endpoint counts as failed, so that another one
            // is preferred.
            let now = Instant::now();
            if next_at <= now && now < deadline {
                let endpoint = self.with_endpoints(|endpoints| {
                    if let Some(endpoint) = &silent {
                        endpoints.failed(endpoint, now);
                    }
                    endpoints.choose(now).to_owned()
                });
                silent = Some(endpoint.clone());
                next_at = now + (timeout / HEDGES).min(ATTEMPT_TIMEOUT_MAX);

                let transport = Arc::clone(self);
                let request = request.clone();
                let left = deadline - now;
                attempts.spawn(async move {
                    let attempt =
                        transport.attempt(&endpoint, &request, &WriteId::None, left, left, OnSilence::Wait);
                    (attempt.await, endpoint, now)
                });
            }

            // Wait until an attempt ends or the next one is due. No timer is needed for the deadline, because
            // every attempt ends by then.
            let ((attempt, response), endpoint, began) = tokio::select! {
                Some(Ok(ended)) = attempts.join_next() => ended,
                () = sleep_until(next_at.into()), if now.max(next_at) < deadline => continue,
                else => return Err(retry_state.at_deadline()),
            };
            if let Some(response) = response {
                return Ok(response);
            }

            // A 401 would end the call, although the rotated token may be accepted.
            silent.take_if(|silent| *silent == endpoint);
            if self.had_outdated_token(&attempt, began) {
                next_at = Instant::now();
                continue;
            }

            // The attempt failed. Retry after the usual backoff, unless a newer attempt is still pending.
            let step = retry_state.next_step(attempt, random());
            self.note_step(&endpoint, &step);
            match step {
                Step::Fail { outcome, cause } => return Err((outcome, cause)),
                Step::Retry { wait, .. } if silent.is_none() => next_at = Instant::now() + wait,
                Step::Retry { .. } | Step::Done | Step::NewSession => {}
            }
        }
    }
}
