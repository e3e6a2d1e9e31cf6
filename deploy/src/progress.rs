//! Progress messages, and polling an installation until a condition holds.

use crate::context::Context;
use crate::observed::Observed;
use crate::{Failure, Outcome};
use std::time::{Duration, Instant};

/// The interval between two polls of the installation's state.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Prints timestamped progress messages to standard error and suppresses consecutive duplicates.
#[derive(Debug)]
pub struct Progress {
    started: Instant,
    last: String,
    is_shown: bool,
}

impl Progress {
    /// Creates a progress printer whose timestamps count from now.
    pub fn start() -> Progress {
        Progress { started: Instant::now(), last: String::new(), is_shown: true }
    }

    /// Creates a progress printer that prints nothing.
    pub fn quiet() -> Progress {
        Progress { is_shown: false, ..Progress::start() }
    }

    /// Prints a progress message, unless it is identical to the previous message.
    pub fn say(&mut self, what: &str) {
        if self.is_shown && self.last != what {
            eprintln!("{:>5.1} s  {what}", self.started.elapsed().as_secs_f64());
            self.last = what.to_owned();
        }
    }

    /// Polls the installation until `is_reached` returns true. On a timeout, the error names the awaited
    /// condition (`what`) and the last observed state.
    pub async fn wait(
        &mut self,
        context: &Context,
        what: &str,
        timeout: Duration,
        is_reached: impl Fn(&Observed) -> bool,
    ) -> Outcome<Observed> {
        let until = Instant::now() + timeout;
        loop {
            let seen = context.observe().await;
            match &seen {
                Ok(observed) if is_reached(observed) => return Ok(observed.clone()),
                Ok(observed) => self.say(&format!("waiting for {what}: {}", observed.summary())),
                Err(Failure(why)) => self.say(&format!("waiting for {what}: {why}")),
            }

            if Instant::now() >= until {
                let last = seen.map_or_else(|Failure(why)| why, |observed| observed.summary());
                return Err(Failure(format!(
                    "timed out after {} s waiting for {what}; last state: {last}. Run `status` for details",
                    timeout.as_secs()
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
