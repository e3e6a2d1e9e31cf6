//! The pauses and the log messages of a background task that retries after failures.

use crate::error::Cause;
use std::time::Duration;

/// The pauses after rejections double between these limits.
const REJECTION_PAUSE_MIN: Duration = Duration::from_millis(500);
const REJECTION_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The kinds of failures, by their severity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Failure {
    /// The cluster cannot be reached, or cannot serve the request now.
    Outage,
    /// Somebody must act, for example by replacing a token.
    Rejection,
}

impl Failure {
    /// Classifies the cause of a failed call.
    pub fn of(cause: &Cause) -> Failure {
        match cause {
            Cause::Problem(problem) if problem.status < 500 => Failure::Rejection,
            Cause::Invalid(_) => Failure::Rejection,
            Cause::Problem(_) | Cause::Foreign { .. } | Cause::NoAnswer { .. } | Cause::Deadline => {
                Failure::Outage
            }
        }
    }
}

/// A series of failures. It logs one warning, another if an outage turns into a rejection, and its end.
#[derive(Debug)]
pub(crate) struct Retries {
    /// The task, as in "renew lease 7".
    task: String,
    outage_pause: Duration,
    rejection_pause: Duration,
    reported: Option<Failure>,
}

impl Retries {
    pub(crate) fn new(task: String, outage_pause: Duration) -> Retries {
        Retries { task, outage_pause, rejection_pause: REJECTION_PAUSE_MIN, reported: None }
    }

    /// Records a failure, and returns the pause before the next attempt.
    pub(crate) fn failed(&mut self, cause: &Cause) -> Duration {
        let failure = Failure::of(cause);
        if Some(failure) > self.reported {
            self.reported = Some(failure);
            tracing::warn!("cannot {}, and will retry: {cause}", self.task);
        }

        if failure == Failure::Outage {
            return self.outage_pause;
        }
        let next = REJECTION_PAUSE_MAX.min(2 * self.rejection_pause);
        std::mem::replace(&mut self.rejection_pause, next)
    }

    pub(crate) fn succeeded(&mut self) {
        self.rejection_pause = REJECTION_PAUSE_MIN;
        if self.reported.take().is_some() {
            tracing::warn!("can {} again", self.task);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::sync::Arc;

    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<Vec<u8>>>);

    impl std::io::Write for Log {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn each_state_is_logged_once_and_rejections_back_off() {
        let log = Log::default();
        let writer = log.clone();
        let _guard = tracing::subscriber::set_default(
            tracing_subscriber::fmt().with_writer(move || writer.clone()).finish(),
        );

        let mut retries = Retries::new("work".into(), Duration::from_millis(50));
        retries.succeeded();
        let outage = [0, 1].map(|_| retries.failed(&Cause::Deadline).as_millis());
        let rejections =
            [0, 1, 2, 3, 4, 5].map(|n| retries.failed(&Cause::Invalid(format!("{n} s ago"))).as_millis());
        retries.succeeded();
        retries.succeeded();

        assert_eq!((outage, rejections), ([50, 50], [500, 1_000, 2_000, 4_000, 5_000, 5_000]));
        let log = String::from_utf8(log.0.lock().clone()).unwrap();
        let lines: Vec<&str> = log.lines().collect();
        assert!(
            matches!(lines[..], [_, denied, end] if denied.contains("0 s ago") && end.ends_with("can work again")),
            "{log}"
        );
    }
}
