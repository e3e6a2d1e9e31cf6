//! The retry policy: a pure state machine that maps the result of each attempt to the next step, and finally
//! to the request's outcome.
//!
//! Invariant: once one attempt has an unknown outcome, only a response that was recorded when the write was
//! applied (a success or a failed precondition) settles the outcome. Any other rejection only proves that the
//! later attempt was not applied.

use crate::error::Cause;
use balsa_wire::problem::{Code, Outcome, Problem};
use std::time::Duration;

/// The backoff before the second retry. It doubles for each further retry, and half of each wait is random
/// jitter.
const BACKOFF_FIRST: Duration = Duration::from_millis(10);
/// The maximum backoff before a retry.
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// How long the client relies on an idempotency key. This leaves a margin, because the cluster forgets the
/// key after 10 minutes.
pub const KEY_MEMORY: Duration = Duration::from_millis(balsa_wire::header::IDEMPOTENCY_KEY_MS);

/// The result of one attempt to send a request.
#[derive(Clone, Debug)]
pub enum Attempt {
    /// A complete 2xx or 304 response arrived.
    Success,
    /// The response status was 2xx, but the connection broke while the body was read.
    HalfSuccess(Cause),
    /// A node returned a problem document.
    Problem(Box<Problem>),
    /// The response did not come from a Balsa node, but from a proxy or another server.
    Foreign {
        /// The HTTP status of the response.
        status: u16,
        /// The error to report to the caller if the request is not retried.
        cause: Cause,
    },
    /// No connection could be opened, so nothing was sent.
    NotSent(Cause),
    /// Earlier calls occupied all connections to the endpoint, so nothing was sent.
    Queued(Cause),
    /// The request was sent, perhaps in part, but no response arrived.
    Broken(Cause),
}

/// The action to take after an attempt.
#[derive(Clone, PartialEq, Debug)]
pub enum Step {
    /// The request succeeded.
    Done,
    /// Send the request again after a wait.
    Retry {
        /// The backoff before the next attempt.
        wait: Duration,
        /// The fault to record for the endpoint of the failed attempt.
        endpoint: EndpointFault,
    },
    /// The session has expired, and the write was certainly not applied in it. Send the write again in a new
    /// session.
    NewSession,
    /// Stop retrying, and return an error to the caller.
    Fail {
        /// Whether the write was applied, not applied, or has an unknown outcome.
        outcome: Outcome,
        /// The reason why the last attempt failed.
        cause: Cause,
    },
}

/// The way in which an endpoint failed an attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EndpointFault {
    /// The endpoint is unreachable or is not a usable node.
    Failed,
    /// The endpoint is up, but cannot serve the request now.
    Declined,
}

/// The retry state of one call across its attempts.
#[derive(Debug)]
pub struct RetryState {
    /// Whether the request is safe to send twice: it is idempotent, or the cluster deduplicates it.
    repeatable: bool,
    /// The number of endpoints that the call may still try, as long as every response has come from a server
    /// that is not a Balsa node. After any other kind of result, the number is unlimited.
    other_endpoints: usize,
    /// An error code that ends the call without a retry.
    gives_up_at: Option<Code>,
    retries: u32,
    /// The combined outcome of the call's attempts so far: not applied, applied or unknown.
    outcome: Outcome,
    /// The cause to report if the deadline expires.
    last_cause: Cause,
}

impl RetryState {
    /// Creates the state for a call with `endpoints` configured endpoints. `repeatable` says whether the
    /// request is safe to send twice.
    pub fn new(repeatable: bool, endpoints: usize) -> RetryState {
        RetryState {
            repeatable,
            other_endpoints: endpoints.saturating_sub(1),
            gives_up_at: None,
            retries: 0,
            outcome: Outcome::NotApplied,
            last_cause: Cause::Deadline,
        }
    }

    /// Disables retries for errors with the given code: such an error ends the call at once.
    pub fn giving_up_at(self, code: Code) -> RetryState {
        RetryState { gives_up_at: Some(code), ..self }
    }

    /// Decides the next step after `attempt`. `random` supplies 32 random bits for the jitter.
    pub fn next_step(&mut self, attempt: Attempt, random: u32) -> Step {
        // If every endpoint turns out to be some other server, waiting for the deadline is pointless. Any
        // other result may come from a node, or from a proxy in front of one, so the limit is lifted for
        // good.
        let is_other_server = matches!(attempt, Attempt::Foreign { status, .. } if status < 500);
        if !is_other_server {
            self.other_endpoints = usize::MAX;
        }

        match attempt {
            Attempt::Success => Step::Done,
            Attempt::HalfSuccess(cause) => {
                self.outcome = Outcome::Applied;
                self.retry(cause, EndpointFault::Failed, random)
            }
            Attempt::NotSent(cause) => self.retry(cause, EndpointFault::Failed, random),
            Attempt::Queued(cause) => self.retry(cause, EndpointFault::Declined, random),
            Attempt::Broken(cause) => self.retry_in_doubt(cause, EndpointFault::Failed, random),
            Attempt::Foreign { status, cause } if status >= 500 => {
                // A 5xx response that is not from a Balsa node probably comes from a proxy that cannot reach
                // its node.
                self.retry_in_doubt(cause, EndpointFault::Declined, random)
            }
            Attempt::Foreign { status, cause: cause @ Cause::Invalid(_) } => {
                if status < 400 {
                    self.note_doubt(); // another cluster has accepted the request
                }
                self.fail(cause)
            }
            Attempt::Foreign { status, cause } => {
                if status < 400 {
                    self.note_doubt(); // a proxy may have forwarded the request, so its outcome is unknown
                }
                if self.other_endpoints == 0 {
                    return self.fail(cause);
                }
                self.other_endpoints -= 1;
                self.retry(cause, EndpointFault::Failed, random)
            }
            Attempt::Problem(problem) => self.after_problem(problem, random),
        }
    }

    /// Returns the outcome and cause to report if the deadline expires now.
    pub fn at_deadline(&self) -> (Outcome, Cause) {
        (self.outcome, self.last_cause.clone())
    }

    /// Returns whether any attempt may have been applied.
    pub fn is_in_doubt(&self) -> bool {
        self.outcome != Outcome::NotApplied
    }

    /// Returns whether at least one attempt of the request has failed, and every attempt was certainly not
    /// applied.
    pub fn is_sure_after_retries(&self) -> bool {
        self.retries > 0 && self.outcome == Outcome::NotApplied
    }

    fn after_problem(&mut self, problem: Box<Problem>, random: u32) -> Step {
        let Problem { code, status, outcome, .. } = *problem;
        let cause = Cause::Problem(problem);

        match code {
            // The cluster records a failed precondition as the write's final response, so the result holds
            // for all attempts of the write.
            Code::PreconditionFailed => Step::Fail { outcome: Outcome::NotApplied, cause },
            _ if self.gives_up_at == Some(code) => self.fail(cause),
            // A new session would not deduplicate against the old one, so no attempt may be in doubt.
            Code::SessionExpired if self.outcome == Outcome::NotApplied => Step::NewSession,
            Code::Removed => self.retry(cause, EndpointFault::Failed, random),
            // The membership change was not applied, because another one must finish first.
            Code::MembershipBusy => self.retry(cause, EndpointFault::Declined, random),
            // The node did not receive the whole request.
            Code::RequestTimeout | Code::IncompleteBody => self.retry(cause, EndpointFault::Declined, random),
            _ if status >= 500 && code != Code::StorageFull => match outcome {
                Some(Outcome::NotApplied) => self.retry(cause, EndpointFault::Declined, random),
                Some(Outcome::Applied) => {
                    self.outcome = Outcome::Applied;
                    self.retry(cause, EndpointFault::Declined, random)
                }
                Some(Outcome::Unknown) | None => self.retry_in_doubt(cause, EndpointFault::Declined, random),
            },
            _ => self.fail(cause),
        }
    }

    /// Records that an attempt may have been applied. A write that is known to be applied remains so.
    fn note_doubt(&mut self) {
        if self.outcome == Outcome::NotApplied {
            self.outcome = Outcome::Unknown;
        }
    }

    fn retry_in_doubt(&mut self, cause: Cause, endpoint: EndpointFault, random: u32) -> Step {
        self.note_doubt();
        self.retry(cause, endpoint, random)
    }

    /// Schedules a retry, unless repeating the request could apply it twice.
    fn retry(&mut self, cause: Cause, endpoint: EndpointFault, random: u32) -> Step {
        if !self.repeatable && self.outcome != Outcome::NotApplied {
            return self.fail(cause);
        }

        // Prefer a node's report that the cluster has no quorum over the timeout of a later attempt, which
        // the deadline may have cut short at a healthy node.
        let lacks_quorum = matches!(
            self.last_cause.code(),
            Some(Code::NoLeader | Code::NotConfirmed | Code::OutcomeUnknown)
        );
        let keeps_last_cause = lacks_quorum && matches!(cause, Cause::NoAnswer { .. });
        if !keeps_last_cause {
            self.last_cause = cause;
        }

        let wait = backoff(self.retries, random);
        self.retries += 1;
        Step::Retry { wait, endpoint }
    }

    fn fail(&mut self, cause: Cause) -> Step {
        Step::Fail { outcome: self.outcome, cause }
    }
}

/// Returns the exponential backoff with jitter before a retry. The first retry is immediate.
fn backoff(retries: u32, random: u32) -> Duration {
    let Some(doublings) = retries.checked_sub(1) else { return Duration::ZERO };
    let full = BACKOFF_FIRST.saturating_mul(1 << doublings.min(16)).min(BACKOFF_MAX);
    let jitter = (full / 2).mul_f64(f64::from(random) / f64::from(u32::MAX));
    full / 2 + jitter
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(status: u16, code: Code, outcome: Option<Outcome>) -> Attempt {
        Attempt::Problem(Box::new(Problem {
            kind: String::new(),
            title: String::new(),
            status,
            detail: String::new(),
            code,
            outcome,
            current_revision: None,
            path: None,
            oldest_revision: None,
            limit_bytes: None,
            checks: Vec::new(),
        }))
    }

    fn no_leader() -> Attempt {
        problem(503, Code::NoLeader, Some(Outcome::NotApplied))
    }

    fn outcome(step: &Step) -> Option<Outcome> {
        match step {
            Step::Fail { outcome, .. } => Some(*outcome),
            _ => None,
        }
    }

    #[test]
    fn the_first_retry_is_at_once_and_later_ones_wait_longer_within_bounds() {
        let mut state = RetryState::new(true, 1);
        let mut waits = Vec::new();
        for _ in 0..12 {
            let Step::Retry { wait, .. } = state.next_step(no_leader(), u32::MAX) else { panic!("no retry") };
            waits.push(wait.as_millis());
        }
        assert_eq!(waits, [0, 10, 20, 40, 80, 160, 320, 500, 500, 500, 500, 500]);
        for retries in 1..40 {
            assert!(backoff(retries, 0) >= backoff(retries, u32::MAX) / 2 - Duration::from_micros(1));
        }
    }

    #[test]
    fn rejections_are_final_and_not_applied() {
        for (status, code) in [
            (400, Code::InvalidKey),
            (412, Code::PreconditionFailed),
            (413, Code::TooLarge),
            (422, Code::RequestMismatch),
            (507, Code::StorageFull),
            (409, Code::ChangeRefused),
        ] {
            let step =
                RetryState::new(true, 1).next_step(problem(status, code, Some(Outcome::NotApplied)), 0);
            assert_eq!(outcome(&step), Some(Outcome::NotApplied), "{code:?}");
        }
    }

    #[test]
    fn transient_errors_are_retried() {
        for (status, code, expected) in [
            (409, Code::MembershipBusy, EndpointFault::Declined),
            (503, Code::Removed, EndpointFault::Failed),
            (408, Code::RequestTimeout, EndpointFault::Declined),
            (400, Code::IncompleteBody, EndpointFault::Declined),
        ] {
            let mut state = RetryState::new(true, 1);
            let step = state.next_step(problem(status, code, Some(Outcome::NotApplied)), 0);
            assert!(matches!(step, Step::Retry { endpoint, .. } if endpoint == expected), "{step:?}");
            assert_eq!(state.at_deadline().0, Outcome::NotApplied);
        }
    }

    #[test]
    fn after_doubt_only_a_recorded_response_settles_it() {
        let doubts = [
            Attempt::Broken(Cause::Deadline),
            problem(504, Code::OutcomeUnknown, Some(Outcome::Unknown)),
            Attempt::Foreign { status: 502, cause: Cause::Deadline },
        ];
        for doubt in doubts {
            let after_doubt = || {
                let mut state = RetryState::new(true, 1);
                assert!(matches!(state.next_step(doubt.clone(), 0), Step::Retry { .. }), "{doubt:?}");
                state
            };
            let mut state = after_doubt();
            assert!(matches!(state.next_step(no_leader(), 0), Step::Retry { .. }));
            assert_eq!(state.at_deadline().0, Outcome::Unknown);
            assert_eq!(after_doubt().next_step(Attempt::Success, 0), Step::Done);
            let settled = |attempt| outcome(&after_doubt().next_step(attempt, 0));
            let failed = problem(412, Code::PreconditionFailed, Some(Outcome::NotApplied));
            assert_eq!(settled(failed), Some(Outcome::NotApplied));
            let expired = problem(409, Code::SessionExpired, Some(Outcome::Unknown));
            assert_eq!(settled(expired), Some(Outcome::Unknown));
            let full = problem(507, Code::StorageFull, Some(Outcome::NotApplied));
            assert_eq!(settled(full), Some(Outcome::Unknown));
        }
    }

    #[test]
    fn without_doubt_an_expired_session_is_replaced_and_the_deadline_means_not_applied() {
        let mut state = RetryState::new(true, 1);
        assert!(matches!(state.next_step(Attempt::NotSent(Cause::Deadline), 0), Step::Retry { .. }));
        assert!(matches!(state.next_step(no_leader(), 0), Step::Retry { .. }));
        assert_eq!(state.at_deadline().0, Outcome::NotApplied);
        let expired = problem(409, Code::SessionExpired, Some(Outcome::Unknown));
        assert_eq!(state.next_step(expired, 0), Step::NewSession);
    }

    #[test]
    fn a_success_from_a_foreign_server_is_an_unknown_outcome() {
        let attempt = |status| Attempt::Foreign { status, cause: Cause::Deadline };
        let ends =
            [200, 302, 404].map(|status| outcome(&RetryState::new(true, 1).next_step(attempt(status), 0)));
        assert_eq!(ends, [Outcome::Unknown, Outcome::Unknown, Outcome::NotApplied].map(Some));
    }

    #[test]
    fn a_foreign_server_causes_failover_to_other_endpoints() {
        for (status, doubt) in [(404, Outcome::NotApplied), (200, Outcome::Unknown)] {
            let attempt = || Attempt::Foreign { status, cause: Cause::Deadline };
            let mut state = RetryState::new(true, 2);
            let step = state.next_step(attempt(), 0);
            assert!(matches!(step, Step::Retry { endpoint: EndpointFault::Failed, .. }), "{step:?}");
            assert_eq!(state.at_deadline().0, doubt);
            assert_eq!(outcome(&state.next_step(attempt(), 0)), Some(doubt), "both are");

            let mut state = RetryState::new(true, 2);
            for attempt in [attempt(), no_leader(), attempt(), attempt()] {
                assert!(matches!(state.next_step(attempt, 0), Step::Retry { .. }), "one is a node");
            }
        }
    }

    #[test]
    fn a_truncated_success_response_counts_as_applied() {
        let applied = problem(500, Code::Internal, Some(Outcome::Applied));
        for half in [Attempt::HalfSuccess(Cause::Deadline), applied] {
            let mut state = RetryState::new(true, 1);
            for attempt in [half, Attempt::Broken(Cause::Deadline), no_leader()] {
                assert!(matches!(state.next_step(attempt, 0), Step::Retry { .. }));
                assert_eq!(state.at_deadline().0, Outcome::Applied, "whatever comes later");
            }
        }
    }

    #[test]
    fn what_is_not_repeatable_is_never_sent_again_after_doubt() {
        let mut state = RetryState::new(false, 1);
        assert!(matches!(state.next_step(no_leader(), 0), Step::Retry { .. }));
        let step = state.next_step(Attempt::Broken(Cause::Deadline), 0);
        assert_eq!(outcome(&step), Some(Outcome::Unknown));
    }

    #[test]
    fn a_queue_timeout_is_not_an_endpoint_failure_and_is_not_applied() {
        let mut state = RetryState::new(false, 3);
        let step = state.next_step(Attempt::Queued(Cause::Deadline), 0);
        assert!(matches!(step, Step::Retry { endpoint: EndpointFault::Declined, .. }), "{step:?}");
        assert!(!state.is_in_doubt());
    }
}
