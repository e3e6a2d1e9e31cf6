//! `balsa lock` and `balsa elect`: run a command while a lock is held, and stop it when the lock is lost.

use super::args::{ElectArgs, FOREVER, LockArgs};
use super::child::{self, ChildProcess, by_signal, exit_code};
use super::error::{CliError, require_response};
use super::output::Output;
use super::signals::ShutdownSignals;
use super::{locks, value};
use crate::recipes::{KeptLease, Lock, LockRequest};
use crate::{Client, Fence, WriteError};
use balsa_wire::problem::Code;
use rustix::process::Signal;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::process::Command;

/// How long the child command may take to exit after SIGTERM before it gets SIGKILL.
const GRACE: Duration = Duration::from_secs(5);
/// Sets when the child command gets SIGTERM: once the time for which the lock is still certainly held drops to the
/// lock's TTL divided by this number, or to [`GRACE`] if that is shorter. The command gets SIGKILL when no time is
/// left.
const SIGTERM_TTL_DIVISOR: u32 = 6;
/// The pause before a client that has lost its lease while waiting for a lock requests a new lease.
const REQUEUE_PAUSE: Duration = Duration::from_secs(1);
/// The environment variable that passes the fencing token to the child command.
const TOKEN_VARIABLE: &str = "BALSA_LOCK_TOKEN";

/// The reason to stop holding the lock.
enum StopReason {
    /// The child command has exited.
    Command(ExitStatus),
    /// The lock is lost or about to expire.
    Lost,
    /// This process received SIGINT, SIGTERM or SIGHUP.
    Signal,
}

/// Runs a command while holding a lock, and returns the command's exit code.
pub(super) async fn lock(client: &Client, output: &Output, args: LockArgs) -> Result<u8, CliError> {
    let mut request = client.lock(args.name.as_str()).owner(owner(&args.command));
    if let Some(key) = args.show {
        let shown = args.value.unwrap_or_else(|| "held".to_owned());
        request = request.show(key, &value::json(shown.into_bytes(), value::QUOTE_IT)?);
    }
    let ran = run_under(client, args.ttl, args.wait, request, output, &args.command, |_| {}).await;
    match ran {
        Err(CliError::Write(error)) if error.cause().code() == Some(Code::LockBusy) => {
            let state = client.lock_details(&args.name).await.ok().and_then(|state| state.holder);
            if let Some(holder) = state {
                let advice = if args.wait.is_zero() { "; use --wait 30s to wait for the lock" } else { "" };
                output.note(&format!("{}{advice}", locks::held(output, &holder.details)));
            }
            Err(error.into())
        }
        ran => ran,
    }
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

/// Returns the owner label that `balsa locks` shows: the host name and the program. The program's arguments are left
/// out because they may contain secrets.
fn owner(command: &[String]) -> String {
    let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let program = command.first().and_then(|program| Path::new(program).file_name());
    program.map_or_else(|| machine.clone(), |program| format!("{machine}: {}", program.to_string_lossy()))
}

/// Campaigns in an election. While leading, runs the command, or waits for a signal if there is none.
pub(super) async fn elect(client: &Client, output: &Output, args: ElectArgs) -> Result<u8, CliError> {
    let value = value::json(args.value.into_bytes(), value::QUOTE_IT)?;
    let request = client.lock(args.name.clone()).owner(owner(&args.command)).show(args.name, &value);
    // If there is a child command, standard output belongs to it, so the leadership announcement goes to standard
    // error.
    let on_acquired = |lock: &Lock| output.leads(lock.name(), lock.token(), !args.command.is_empty());
    run_under(client, args.ttl, args.wait, request, output, &args.command, on_acquired).await
}

/// Acquires the lock and runs the command. Afterwards, also on errors, revokes the lease, which releases the lock or
/// leaves its queue.
async fn run_under(
    client: &Client,
    ttl: Duration,
    wait: Duration,
    request: LockRequest,
    output: &Output,
    command: &[String],
    on_acquired: impl FnOnce(&Lock),
) -> Result<u8, CliError> {
    let mut signals = ShutdownSignals::listen()?;
    let mut session = tokio::select! {
        session = client.session(ttl) => session.map_err(require_response)?,
        signal = signals.recv() => return Ok(by_signal(signal)),
    };
    let acquired = tokio::select! {
        lock = acquire(client, &mut session, ttl, wait, request, output) => Ok(lock),
        signal = signals.recv() => Err(signal),
    };
    let ended = match acquired {
        Ok(Ok(lock)) => run_holding(client, lock, ttl, &mut signals, command, on_acquired).await,
        Ok(Err(error)) => Err(require_response(error)),
        Err(signal) => Ok(by_signal(signal)),
    };
    let is_in_doubt = matches!(ended, Err(CliError::Write(WriteError::Unknown(_))));
    if !session.is_lost() {
        let failed = tokio::select! {
            closed = session.close() => {
                let is_released = |error: &WriteError| {
                    matches!(error, WriteError::Applied(_)) || error.cause().code() == Some(Code::LeaseNotFound)
                };
                closed.err().filter(|error| !is_released(error)).map(|error| error.to_string())
            }
            _ = signals.recv() => Some("interrupted".to_owned()),
        };
        if let Some(why) = failed {
            output.to_stderr(&format!("balsa: the lock may stay held until its TTL expires: {why}"));
        } else if is_in_doubt {
            // The outcome of the lock request was unknown, but revoking the lease has released the lock if it was
            // granted.
            return Err(CliError::Failed("the lock was not acquired".to_owned()));
        }
    }
    ended
}

/// Waits for the lock. With `--wait forever`, a lost lease is replaced and the request joins the queue again.
async fn acquire(
    client: &Client,
    session: &mut KeptLease,
    ttl: Duration,
    wait: Duration,
    request: LockRequest,
    output: &Output,
) -> Result<Lock, WriteError> {
    loop {
        let acquired = request.clone().wait(wait).dedicated_session(session).await;
        let code = acquired.as_ref().err().and_then(|error| error.cause().code());
        if wait != FOREVER || !(session.is_lost() || code == Some(Code::LeaseNotFound)) {
            return acquired;
        }
        output.to_stderr("balsa: the lease was lost while waiting for the lock; joining the queue again");
        *session = loop {
            tokio::time::sleep(REQUEUE_PAUSE).await;
            match client.session(ttl).await {
                Err(error) if error.cause().problem().is_none_or(|problem| problem.status >= 500) => {}
                session => break session?,
            }
        };
    }
}

/// Runs the command until it exits, the lock is lost, or a signal arrives.
async fn run_holding(
    client: &Client,
    lock: Lock,
    ttl: Duration,
    signals: &mut ShutdownSignals,
    command: &[String],
    on_acquired: impl FnOnce(&Lock),
) -> Result<u8, CliError> {
    let lost = |when: &str| Err(CliError::Failed(format!("the lock was lost{when}")));
    if lock.is_lost() {
        return lost(" before the command could start");
    }
    on_acquired(&lock);
    let mut running = match command.split_first() {
        None => None,
        Some((program, arguments)) => {
            let mut command = Command::new(program);
            command.args(arguments).env(TOKEN_VARIABLE, lock.token().to_string());
            Some(ChildProcess::start(command, !child::has_terminal())?)
        }
    };
    let margin = GRACE.min(ttl / SIGTERM_TTL_DIVISOR);
    let ended = tokio::select! {
        biased;
        () = lock.ends_within(margin) => StopReason::Lost,
        status = finished(&mut running) => StopReason::Command(status?),
        _ = signals.recv() => StopReason::Signal,
    };
    // Once the lock is lost, the next holder may start, so the child command is killed without further grace time.
    let kill_deadline = async { drop(tokio::time::timeout(GRACE, lock.lost()).await) };
    let status = match (ended, running) {
        (StopReason::Command(status), _) => status,
        (StopReason::Signal, Some(mut running)) => running.end(Signal::TERM, kill_deadline).await?,
        (StopReason::Signal, None) => return Ok(0), // without a child command, a signal is a normal exit
        (StopReason::Lost, None) => return lost(""),
        (StopReason::Lost, Some(mut running)) => {
            running.end(Signal::TERM, kill_deadline).await?;
            return lost(", so the command was stopped");
        }
    };
    // Check the lock once more: another client may have released it since the last periodic check.
    if lock.is_lost() || client.holds_lock(lock.name(), lock.token(), margin).await == Ok(false) {
        return lost(" while the command was running");
    }
    Ok(exit_code(status))
}

/// Waits for the child command to exit. Never resolves if there is no command.
async fn finished(running: &mut Option<ChildProcess>) -> Result<ExitStatus, CliError> {
    match running {
        None => std::future::pending().await,
        Some(running) => running.wait().await,
    }
}
