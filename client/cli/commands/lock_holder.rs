//! `balsa lock` and `balsa elect`: run a command while a lock is held, and stop it when the lock is lost.

use super::lock_admin;
use crate::args::{ElectArgs, FOREVER, HolderArgs, LockArgs};
use crate::error::CliError;
use crate::files::value;
use crate::output::Output;
use crate::process::child::{ChildProcess, TOKEN_VARIABLE, by_signal, exit_code};
use crate::process::holdings;
use crate::process::service::reopen_null_input;
use crate::process::signals::{Signals, has_terminal};
use crate::requests::identity;
use balsa_client::recipes::{KeptLease, Lock, LockRequest};
use balsa_client::{Client, Fence, WriteError};
use balsa_wire::problem::{Code, Outcome};
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::{Instant, sleep_until, timeout};

/// The command gets SIGTERM once the time for which the lock is certainly held drops to the lock's TTL
/// divided by this number, or to [`MARGIN_MAX`] if that is shorter. It gets SIGKILL when no time is left.
const MARGIN_TTL_DIVISOR: u32 = 6;
const MARGIN_MAX: Duration = Duration::from_secs(5);
/// The pause before a client that has lost its lease while waiting for a lock requests a new lease.
const REQUEUE_PAUSE: Duration = Duration::from_secs(1);

/// A run of `balsa lock` or `balsa elect`.
struct Holder<'a> {
    client: &'a Client,
    output: &'a Output,
    name: &'a str,
    /// The key that has the holder's value.
    shown_key: Option<&'a str>,
    ttl: Duration,
    wait: Duration,
    hold_at_least: Duration,
    flags: HolderArgs,
    command: &'a [String],
}

/// Runs a command while holding a lock, and returns the command's exit code.
pub(super) async fn lock(client: &Client, output: &Output, args: LockArgs) -> Result<u8, CliError> {
    let LockArgs { name, ttl, wait, show, value, hold_at_least, holder: flags, command } = args;
    let mut request = client.lock(name.as_str()).owner(owner(&command));
    if let Some(key) = &show {
        let shown = value.unwrap_or_else(|| "held".to_owned());
        request = request.show(key, &value::argument(&shown)?);
    }

    let hold_at_least = hold_at_least.unwrap_or_default();
    let holder = Holder {
        client,
        output,
        name: &name,
        shown_key: show.as_deref(),
        ttl,
        wait,
        hold_at_least,
        flags,
        command: &command,
    };
    holder.run(request, |_| {}).await
}

/// Returns the fence of a command that runs under the lock `name`.
pub(super) fn fence(name: &str) -> Result<Fence, CliError> {
    let token = std::env::var(TOKEN_VARIABLE).ok().and_then(|token| token.trim().parse().ok());
    let why = || {
        CliError::Usage(format!(
            "--fence needs a number in {TOKEN_VARIABLE}; run this under `balsa lock` or `balsa elect`"
        ))
    };
    Ok(Fence::new(name, token.ok_or_else(why)?))
}

/// Returns the owner label that `balsa locks` shows: the host name and the program. The program's arguments
/// are left out because they may contain secrets.
fn owner(command: &[String]) -> String {
    let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let program = command.first().and_then(|program| Path::new(program).file_name());
    program.map_or_else(|| machine.clone(), |program| format!("{machine}: {}", program.to_string_lossy()))
}

/// Campaigns in an election. While leading, runs the command, or waits for a signal if there is none.
pub(super) async fn elect(client: &Client, output: &Output, args: ElectArgs) -> Result<u8, CliError> {
    let ElectArgs { name, value, ttl, wait, holder: flags, command } = args;
    let value = value::argument(&value)?;
    let request = client.lock(name.clone()).owner(owner(&command)).show(name.clone(), &value);

    // If there is a child command, standard output belongs to it, so the leadership announcement goes to
    // standard error.
    let on_acquired = |lock: &Lock| output.leads(lock.name(), lock.token(), !command.is_empty());
    let holder = Holder {
        client,
        output,
        name: &name,
        shown_key: Some(&name),
        ttl,
        wait,
        hold_at_least: Duration::ZERO,
        flags,
        command: &command,
    };
    holder.run(request, on_acquired).await
}

impl Holder<'_> {
    /// Acquires the lock and runs the command. Afterwards, also on errors, revokes the lease, which releases
    /// the lock or leaves its queue.
    async fn run(&self, request: LockRequest, on_acquired: impl FnOnce(&Lock)) -> Result<u8, CliError> {
        let mut signals = Signals::for_child()?;
        let mut session = tokio::select! {
            session = self.client.session(self.ttl) => session?,
            signal = signals.stopped() => return Ok(by_signal(signal)),
        };

        let acquired = tokio::select! {
            lock = self.acquire(&mut session, request) => Ok(lock),
            signal = signals.stopped() => Err(signal),
        };
        let ended = match acquired {
            Ok(Ok(lock)) => self.hold(lock, &mut signals, on_acquired).await,
            Ok(Err(error)) if error.cause().code() == Some(Code::LockBusy) => self.busy(error).await,
            Ok(Err(error)) => Err(error.into()),
            Err(signal) => Ok(by_signal(signal)),
        };

        if session.is_lost() {
            return ended;
        }

        let is_in_doubt =
            matches!(&ended, Err(CliError::Write(error)) if error.outcome() != Outcome::NotApplied);
        let failure = tokio::select! {
            closed = session.close() => {
                closed.err().filter(|error| !is_released(error)).map(|error| error.to_string())
            }
            _ = signals.stopped() => Some("interrupted".to_owned()),
        };
        if let Some(why) = failure {
            self.output.to_stderr(&format!("balsa: the lock may stay held until its TTL expires: {why}"));
        } else if is_in_doubt {
            // The outcome of the lock request was unknown, but revoking the lease has released the lock if it
            // was granted.
            return Err(CliError::Failed("the lock was not acquired".to_owned()));
        }
        ended
    }

    /// Waits for the lock. With `--wait forever`, a lost lease is replaced and the request joins the queue
    /// again.
    async fn acquire(&self, session: &mut KeptLease, request: LockRequest) -> Result<Lock, WriteError> {
        loop {
            let acquired = request.clone().wait(self.wait).dedicated_session(session).await;
            let code = acquired.as_ref().err().and_then(|error| error.cause().code());
            let must_requeue =
                self.wait == FOREVER && (session.is_lost() || code == Some(Code::LeaseNotFound));
            if !must_requeue {
                return acquired;
            }

            self.output
                .to_stderr("balsa: the lease was lost while waiting for the lock; joining the queue again");
            *session = loop {
                tokio::time::sleep(REQUEUE_PAUSE).await;
                match self.client.session(self.ttl).await {
                    // An outage is waited out, but a rejection ends the command.
                    Err(error) if error.cause().problem().is_none_or(|problem| problem.status >= 500) => {}
                    session => break session?,
                }
            };
        }
    }

    /// Reports that another client has the lock.
    async fn busy(&self, error: WriteError) -> Result<u8, CliError> {
        if self.flags.busy_exit_code == Some(0) {
            return Ok(0);
        }

        if let Some(holder) = self.client.lock_state(self.name).await.ok().and_then(|state| state.holder) {
            let advice = if self.wait.is_zero() { "; use --wait 30s to wait for the lock" } else { "" };
            self.output.note(&format!("{}{advice}", lock_admin::held(self.output, &holder)));
        }

        let Some(code) = self.flags.busy_exit_code else { return Err(error.into()) };
        self.output.error(&error.to_string(), error.cause().problem());
        Ok(code)
    }

    /// Runs the command until it has stopped, or without one, waits for a signal.
    async fn hold(
        &self,
        lock: Lock,
        signals: &mut Signals,
        on_acquired: impl FnOnce(&Lock),
    ) -> Result<u8, CliError> {
        let lost = |when: &str| {
            let cause = lock.error().map(|cause| format!(": {cause}")).unwrap_or_default();
            Err(CliError::Failed(format!("the lock was lost{when}{cause}")))
        };
        let cluster = match self.client.transport().cluster() {
            Some(cluster) => cluster,
            None => identity::cluster_id(self.client).await?,
        };
        if lock.is_lost() {
            return lost(" before the command could start");
        }
        on_acquired(&lock);
        let acquired_at = Instant::now();

        let margin = MARGIN_MAX.min(self.ttl / MARGIN_TTL_DIVISOR);
        let Some((program, arguments)) = self.command.split_first() else {
            return tokio::select! {
                biased;
                () = lock.ends_within(margin) => lost(""),
                _ = signals.stopped() => Ok(0),
            };
        };

        // On a terminal, the command stays in this process group, so that it can read its input.
        let mut command = Command::new(program);
        command.args(arguments).env(TOKEN_VARIABLE, lock.token().to_string());
        holdings::pass_fence(command.as_std_mut(), &cluster, lock.name(), lock.token());
        if let Some(key) = self.shown_key {
            holdings::pass_leased_key(command.as_std_mut(), key);
        }
        reopen_null_input(command.as_std_mut());
        let mut running = ChildProcess::start(command, !has_terminal(), margin)?;
        running.set_kill_mode(self.flags.kill_mode, self.flags.kill_after);

        let (status, was_stopped) = loop {
            tokio::select! {
                biased;
                () = lock.ends_within(margin) => {
                    // Once the lock is lost, the next holder may start.
                    running.set_kill_mode(self.flags.kill_mode, margin / 2);
                    running.terminate();
                    running.finish(signals, margin, async { drop(timeout(margin, lock.lost()).await) }).await?;
                    return lost(", so the command was stopped");
                }
                status = running.wait() => {
                    let status = status?;
                    if running.was_cut_short(status) {
                        self.let_stop(&mut running, &lock, signals).await?;
                    }
                    break (status, false);
                }
                signal = signals.recv() => {
                    if running.decides_about(signal) {
                        running.pass_on(signal);
                        continue;
                    }
                    running.forward(signal);
                    if signal.asks_to_stop() {
                        break (self.let_stop(&mut running, &lock, signals).await?, true);
                    }
                }
            }
        };

        // Check the lock once more: another client may have released it since the last periodic check.
        if lock.is_lost() || self.client.holds_lock(lock.name(), lock.token(), margin).await == Ok(false) {
            return lost(" while the command was running");
        }

        // Keep the lock for the rest of `--hold-at-least`, unless the user has asked to stop.
        if !was_stopped {
            tokio::select! {
                biased;
                () = sleep_until(acquired_at + self.hold_at_least) => {}
                () = lock.lost() => self.output.note("warning: the lock was lost after the command, but before --hold-at-least"),
                _ = signals.stopped() => {}
            }
        }
        Ok(exit_code(status))
    }

    /// Waits for a command that is stopping, for as long as the lock and `--kill-after` allow.
    async fn let_stop(
        &self,
        running: &mut ChildProcess,
        lock: &Lock,
        signals: &mut Signals,
    ) -> Result<ExitStatus, CliError> {
        let (status, was_killed) = running.finish(signals, self.flags.kill_after, lock.lost()).await?;
        if was_killed && !lock.is_lost() {
            self.output
                .note("the command did not stop in time, so it was killed; --kill-after gives it longer");
        }
        Ok(status)
    }
}

/// Returns whether the lease is gone, although its revocation has failed with `error`.
fn is_released(error: &WriteError) -> bool {
    matches!(error, WriteError::Applied(_)) || error.cause().code() == Some(Code::LeaseNotFound)
}
