//! `balsa lock` and `balsa elect`: run a command while a lock is held, and stop it when the lock is lost.

use super::args::{ElectArgs, FOREVER, LockArgs};
use super::error::{CliError, unanswered};
use super::output::Output;
use super::{locks, value};
use crate::recipes::{KeptLease, Lock, LockRequest};
use crate::{Client, WriteError};
use balsa_wire::problem::Code;
use rustix::process::{self, Pid, Signal};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind};

/// How long a command may take to end after SIGTERM before it is killed.
const GRACE: Duration = Duration::from_secs(5);
/// The command gets SIGTERM when the lock is certain for no longer than this fraction of its time to live, or [`GRACE`]
/// if that is shorter, and SIGKILL when it is no longer certain.
const DANGER: u32 = 6;
/// How often to check whether all processes that the command started are gone.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// The pause before a standby that has lost its lease tries to get another.
const REQUEUE_PAUSE: Duration = Duration::from_secs(1);
/// The environment variable that has the fencing token.
const TOKEN_VARIABLE: &str = "BALSA_LOCK_TOKEN";
/// What shells add to the number of a signal to make an exit code.
const BY_SIGNAL: i32 = 128;

/// Why the lock is no longer needed.
enum Ended {
    /// The command has ended.
    Command(ExitStatus),
    /// The lock is lost, or soon will be.
    Lost,
    /// This process was told to end.
    Told,
}

/// Runs a command under a lock; its exit code is the command's.
pub(super) async fn lock(client: &Client, output: &Output, args: LockArgs) -> Result<u8, CliError> {
    let mut asking = client.lock(args.name.as_str()).owner(owner(&args.command));
    if let Some(key) = args.show {
        let shown = args.value.unwrap_or_else(|| "held".to_owned());
        asking = asking.show(key, &value::json(shown.into_bytes(), value::QUOTE_IT)?);
    }
    let ran = run_under(client, args.ttl, args.wait, asking, output, &args.command, |_| {}).await;
    match ran {
        Err(CliError::Write(error)) if error.cause().code() == Some(Code::LockBusy) => {
            let state = client.lock_details(&args.name).await.ok().and_then(|state| state.holder);
            if let Some(holder) = state {
                let advice = if args.wait.is_zero() { "; --wait 30s waits for it" } else { "" };
                output.note(&format!("{}{advice}", locks::held(output, &holder.details)));
            }
            Err(error.into())
        }
        ran => ran,
    }
}

/// This machine and the program, for people who see the lock. Its arguments may be secret.
fn owner(command: &[String]) -> String {
    let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let program = command.first().and_then(|program| Path::new(program).file_name());
    program.map_or_else(|| machine.clone(), |program| format!("{machine}: {}", program.to_string_lossy()))
}

/// Stands for an election, and runs a command, or waits, while it leads.
pub(super) async fn elect(client: &Client, output: &Output, args: ElectArgs) -> Result<u8, CliError> {
    let value = value::json(args.value.into_bytes(), value::QUOTE_IT)?;
    let asking = client.lock(args.name.clone()).owner(owner(&args.command)).show(args.name, &value);
    // Standard output is the command's.
    let tell = |lock: &Lock| output.leads(lock.name(), lock.token(), !args.command.is_empty());
    run_under(client, args.ttl, args.wait, asking, output, &args.command, tell).await
}

/// However this ends, it closes the session, and with it goes the lock, or the place in its queue.
async fn run_under(
    client: &Client,
    ttl: Duration,
    wait: Duration,
    asking: LockRequest,
    output: &Output,
    command: &[String],
    tell: impl FnOnce(&Lock),
) -> Result<u8, CliError> {
    let mut told = Told::listen()?;
    let mut session = tokio::select! {
        session = client.session(ttl) => session.map_err(unanswered)?,
        signal = told.word() => return Ok(by_signal(signal)),
    };
    let acquired = tokio::select! {
        lock = acquire(client, &mut session, ttl, wait, asking, output) => Ok(lock),
        signal = told.word() => Err(signal),
    };
    let ended = match acquired {
        Ok(Ok(lock)) => run_holding(client, lock, ttl, &mut told, command, tell).await,
        Ok(Err(error)) => Err(unanswered(error)),
        Err(signal) => Ok(by_signal(signal)),
    };
    let is_in_doubt = matches!(ended, Err(CliError::Write(WriteError::Unknown(_))));
    if !session.is_lost() {
        let failed = tokio::select! {
            closed = session.close() => {
                let error = closed.err().filter(|error| error.cause().code() != Some(Code::LeaseNotFound));
                error.map(|error| error.to_string())
            }
            _ = told.word() => Some("interrupted".to_owned()),
        };
        if let Some(why) = failed {
            output.aside(&format!(
                "balsa: the lock was not released and stays taken until its time to live is over: {why}"
            ));
        } else if is_in_doubt {
            // Whatever became of the request: closing the session has released the lock.
            return Err(CliError::Failed("the lock was not acquired".to_owned()));
        }
    }
    ended
}

/// Waits for the lock. A standby, which waits forever, replaces a session that it has lost, and queues again.
async fn acquire(
    client: &Client,
    session: &mut KeptLease,
    ttl: Duration,
    wait: Duration,
    asking: LockRequest,
    output: &Output,
) -> Result<Lock, WriteError> {
    loop {
        let acquired = asking.clone().wait(wait).dedicated_session(session).await;
        let code = acquired.as_ref().err().and_then(|error| error.cause().code());
        if wait != FOREVER || !(session.is_lost() || code == Some(Code::LeaseNotFound)) {
            return acquired;
        }
        output.aside("balsa: the lease was lost while waiting for the lock; joining the queue again");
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
    told: &mut Told,
    command: &[String],
    tell: impl FnOnce(&Lock),
) -> Result<u8, CliError> {
    let lost = |when: &str| Err(CliError::Failed(format!("the lock was lost{when}")));
    if lock.is_lost() {
        return lost(" before the command could start");
    }
    tell(&lock);
    let mut running = match command.split_first() {
        None => None,
        Some((program, arguments)) => Some(Running::start(program, arguments, &lock)?),
    };
    let margin = GRACE.min(ttl / DANGER);
    let ended = tokio::select! {
        biased;
        () = lock.ends_within(margin) => Ended::Lost,
        status = finished(&mut running) => Ended::Command(status?),
        _ = told.word() => Ended::Told,
    };
    // Once the lock is lost, the next holder may start, so the command gets no more time.
    let latest = async { drop(tokio::time::timeout(GRACE, lock.lost()).await) };
    let status = match (ended, running) {
        (Ended::Command(status), _) => status,
        (Ended::Told, Some(mut running)) => running.end(latest).await?,
        (Ended::Told, None) => return Ok(0), // without a command, it was to lead until interrupted
        (Ended::Lost, None) => return lost(""),
        (Ended::Lost, Some(mut running)) => {
            running.end(latest).await?;
            return lost(", so the command was stopped");
        }
    };
    // The lock may have been released since the last periodic check.
    if lock.is_lost() || client.holds_lock(lock.name(), lock.token(), margin).await == Ok(false) {
        return lost(" while the command was running");
    }
    Ok(exit_code(status))
}

/// As a shell would report it.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| Some(BY_SIGNAL + status.signal()?));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

fn by_signal(signal: SignalKind) -> u8 {
    exit_code(ExitStatus::from_raw(signal.as_raw_value()))
}

/// Signals that tell this process to end. It must handle them: the kernel does not deliver them to the first process of a
/// container otherwise.
struct Told {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    /// `None`: hangups are ignored, as under `nohup`.
    hangup: Option<unix::Signal>,
}

impl Told {
    fn listen() -> Result<Told, CliError> {
        let listen = |kind| {
            unix::signal(kind).map_err(|error| CliError::Failed(format!("cannot handle signals: {error}")))
        };
        let hangup =
            if balsa_background::ignores_hangups() { None } else { Some(listen(SignalKind::hangup())?) };
        let (interrupt, terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
        Ok(Told { interrupt, terminate, hangup })
    }

    async fn word(&mut self) -> SignalKind {
        let hung_up = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = hung_up => SignalKind::hangup(),
            _ = self.interrupt.recv() => SignalKind::interrupt(),
            _ = self.terminate.recv() => SignalKind::terminate(),
        }
    }
}

/// A running command. Without a terminal it gets a process group of its own, so that everything it has started ends with it;
/// with one it would lose the terminal's signals and input that way.
struct Running {
    child: Child,
    pid: Option<Pid>,
    has_group: bool,
}

impl Running {
    fn start(program: &str, arguments: &[String], lock: &Lock) -> Result<Running, CliError> {
        let has_group = std::fs::File::open("/dev/tty").is_err();
        let mut command = Command::new(program);
        command.args(arguments).env(TOKEN_VARIABLE, lock.token().to_string()).kill_on_drop(true);
        if has_group {
            command.process_group(0);
        }
        let spawned = command.spawn();
        let child = spawned.map_err(|error| CliError::Usage(format!("cannot run {program}: {error}")))?;
        let pid = child.id().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
        Ok(Running { child, pid, has_group })
    }

    async fn wait(&mut self) -> Result<ExitStatus, CliError> {
        let failed = |error| CliError::Failed(format!("cannot wait for the command: {error}"));
        self.child.wait().await.map_err(failed)
    }

    /// Sends SIGTERM, then SIGKILL if it has not ended when `latest` resolves.
    async fn end(&mut self, latest: impl Future<Output = ()>) -> Result<ExitStatus, CliError> {
        self.signal(Signal::TERM);
        let ending = async {
            let status = self.wait().await;
            while self.has_group
                && self.pid.is_some_and(|group| process::test_kill_process_group(group).is_ok())
            {
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
            status
        };
        tokio::select! {
            status = ending => return status,
            () = latest => {}
        }
        self.signal(Signal::KILL);
        self.wait().await
    }

    fn signal(&self, signal: Signal) {
        let Some(pid) = self.pid else { return };
        let _ = match self.has_group {
            true => process::kill_process_group(pid, signal),
            false => process::kill_process(pid, signal),
        }; // an error means that it has ended
    }
}

/// Resolves when the command ends; never, if there is none.
async fn finished(running: &mut Option<Running>) -> Result<ExitStatus, CliError> {
    match running {
        None => std::future::pending().await,
        Some(running) => running.wait().await,
    }
}
