//! `balsa exec`: runs a command with keys as its environment, and optionally restarts it when they change.

mod cache;
mod environment;

use crate::Client;
use crate::cli::args::ExecArgs;
use crate::cli::connection;
use crate::cli::error::CliError;
use crate::cli::output::Output;
use crate::cli::process::child::by_signal;
use crate::cli::process::service::{self, Interruption, Service, StateLog};
use crate::cli::process::signals::Signals;
use crate::cli::requests::keys;
use cache::Cache;
use environment::{Environment, Folder};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The shortest delay of a restart, so that a few writes in a row cause only one.
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// The interval at which a mirror is checked for an outage, or started again.
const MIRROR_INTERVAL: Duration = Duration::from_secs(2);

/// Runs the command, and returns its exit code. Without `--restart`, returns only if the command does not
/// start.
pub(super) async fn run(client: &Client, output: &Output, args: &ExecArgs) -> Result<u8, CliError> {
    let cache = args.cache.as_deref().map(|path| Cache::new(path, &args.prefixes));
    let exec = Exec { client, output, args, cache };

    // Without handlers, a signal cannot get lost before the command takes over. Only PID 1 needs them.
    if !args.restart && !rustix::process::getpid().is_init() {
        return Err(exec.replace_process(&exec.first_environment().await?));
    }

    let mut signals = Signals::for_service()?;
    let environment = tokio::select! {
        environment = exec.first_environment() => environment?,
        signal = signals.stopped() => return Ok(by_signal(signal)),
    };
    if args.restart {
        exec.supervise(environment, &mut signals).await
    } else {
        Err(exec.replace_process(&environment))
    }
}

struct Exec<'a> {
    client: &'a Client,
    output: &'a Output,
    args: &'a ExecArgs,
    cache: Option<Cache<'a>>,
}

impl Exec<'_> {
    fn replace_process(&self, environment: &Environment) -> CliError {
        let mut command = self.command(environment);
        let error = command.exec();
        CliError::Usage(format!("cannot run {}: {error}", command.get_program().display()))
    }

    /// Restarts the command after each change, until it exits by itself or by a signal.
    async fn supervise(&self, mut environment: Environment, signals: &mut Signals) -> Result<u8, CliError> {
        let changed = Arc::new(Notify::new());
        let mut mirrors = JoinSet::new();
        for prefix in &self.args.prefixes {
            mirrors.spawn(notify_of_changes(self.client.clone(), prefix.clone(), Arc::clone(&changed)));
        }

        loop {
            let mut service = Service::start(self.command(&environment), &self.args.service, signals)?;
            match service.run_until(self.await_change(&mut environment, &changed)).await {
                Interruption::Exited => return service.finish(self.output).await,
                Interruption::Stop(signal) => service.process.forward(signal),
                Interruption::Done(()) => {
                    self.output.note("the keys have changed; restarting the command");
                    service.process.terminate();
                }
            }

            // A signal may also arrive while the command stops for a restart.
            let exit_code = service.finish(self.output).await?;
            if service.process.was_asked_to_stop() {
                return Ok(exit_code);
            }
        }
    }

    fn command(&self, environment: &Environment) -> Command {
        let mut command = service::command(&self.args.service);
        command.envs(&environment.variables);
        command
    }

    /// Reads the keys, or the cache during an outage. A rejection, as of a revoked token, is no outage.
    async fn first_environment(&self) -> Result<Environment, CliError> {
        let environment = match (self.read(None).await, &self.cache) {
            (Err(outage), Some(cache)) if outage.suggests_outage() => match cache.load() {
                Ok(folders) => {
                    self.output
                        .note(&format!("warning: starting from the cache, which may be outdated: {outage}"));
                    Environment::new(&folders, self.args)?
                }
                Err(error) => {
                    self.output.note(&format!("cannot start from the cache: {error:#}"));
                    return Err(outage);
                }
            },
            (read, _) => read?,
        };
        environment.warn(self.output);
        Ok(environment)
    }

    /// Waits until the keys give other variables, and stores those in `current`.
    async fn await_change(&self, current: &mut Environment, changed: &Notify) {
        let mut log = StateLog::default();
        loop {
            changed.notified().await;
            let fraction = f64::from(getrandom::u32().unwrap_or_default()) / f64::from(u32::MAX);
            sleep(SETTLE_TIME + self.args.splay.mul_f64(fraction)).await;

            // The mirrors may be at different revisions, so the keys are read again.
            match self.read(Some(current)).await {
                Ok(next) => {
                    log.recovery(self.output, "the keys can be used again");
                    let previous = std::mem::replace(current, next);
                    if current.warnings != previous.warnings {
                        current.warn(self.output);
                    }
                    if current.variables != previous.variables {
                        return;
                    }
                }
                Err(error) => {
                    log.failure(self.output, "the command keeps its variables", &error);

                    // Unusable keys stay so until they change, but a failed read must be retried.
                    if matches!(error, CliError::Read(_)) {
                        connection::adopt_accepted_cluster();
                        changed.notify_one();
                    }
                }
            }
        }
    }

    /// Reads all prefixes at one revision, and caches them if they are usable.
    async fn read(&self, running: Option<&Environment>) -> Result<Environment, CliError> {
        let mut revision = None;
        let mut folders = Vec::new();
        for prefix in &self.args.prefixes {
            let (items, read_at) = keys::read(self.client, prefix, revision).await?;
            // A new store is at revision 0, which cannot be requested. All of its prefixes are empty.
            if read_at == 0 {
                break;
            }
            revision.get_or_insert(read_at);
            folders.push(Folder { prefix: prefix.clone(), items: keys::relative(items, prefix) });
        }

        let environment = Environment::new(&folders, self.args)?;
        if let Some(running) = running.filter(|_| !self.args.allow_empty) {
            environment.check_none_emptied(running)?;
        }

        if let Some(Err(error)) = self.cache.as_ref().map(|cache| cache.save(folders)) {
            self.output.note(&format!("warning: cannot update the cache: {error:#}"));
        }
        Ok(environment)
    }
}

/// Notifies `changed` whenever the keys of a prefix may have changed, which includes the start and outages.
async fn notify_of_changes(client: Client, prefix: String, changed: Arc<Notify>) {
    let mut mirror = loop {
        let started = client.mirror(&prefix).await;
        changed.notify_one();
        match started {
            Ok(mirror) => break mirror,
            Err(_) => sleep(MIRROR_INTERVAL).await,
        }
    };
    loop {
        if timeout(MIRROR_INTERVAL, mirror.changed()).await.is_ok() || mirror.error().is_some() {
            changed.notify_one();
        }
    }
}
