//! `balsa exec`: runs a command with keys as its environment, and optionally restarts it when they change.

mod cache;
mod environment;
mod layers;
mod rolling;

use crate::args::ExecArgs;
use crate::connection;
use crate::connection::login;
use crate::error::CliError;
use crate::output::Output;
use crate::process::child::by_signal;
use crate::process::service::{self, Interruption, Service, StateLog};
use crate::process::signals::Signals;
use crate::requests::keys;
use balsa_client::Client;
use cache::Cache;
use environment::{Environment, Folder};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The shortest delay of a restart, so that a few writes in a row cause only one.
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// A command that fails within this time after its start is taken to have failed because of its keys.
const PROBATION: Duration = Duration::from_secs(30);
/// The interval at which a mirror is checked for an outage, or started again.
const MIRROR_INTERVAL: Duration = Duration::from_secs(2);

/// Runs the command, and returns its exit code. Without `--restart` or `--rollout`, returns only if the command
/// does not start.
pub(super) async fn run(client: &Client, output: &Output, args: &ExecArgs) -> Result<u8, CliError> {
    let stays = args.restart || args.rollout.is_some();
    if args.service.pass_credentials && !stays && login::token_file_in_use().is_some() {
        output.note(
            "the command takes the place of `balsa`, so the login's token is renewed only while another \
             `balsa` command runs",
        );
    }

    let cache = args.cache.as_deref().map(|path| Cache::new(path, &args.prefixes));
    let exec = Exec { client, output, args, cache };

    if let Some(folder) = &args.rollout {
        return rolling::run(&exec, folder).await;
    }

    // Without handlers, a signal cannot get lost before the command takes over. Only PID 1 needs them.
    if !args.restart && !rustix::process::getpid().is_init() {
        return Err(replace_process(exec.command(&exec.first_environment().await?)));
    }

    let cached = exec.cache.as_ref().and_then(|cache| Environment::new(cache.load().ok()?, args).ok());
    let mut signals = Signals::for_service(args.service.stop_signal)?;
    let environment = tokio::select! {
        environment = exec.first_environment() => environment?,
        signal = signals.stopped() => return Ok(by_signal(signal)),
    };
    if args.restart {
        return exec.supervise(environment, cached, &mut signals).await;
    }

    let mut command = exec.command(&environment);
    signals.pass_ignored_to(&mut command);
    Err(replace_process(command))
}

fn replace_process(mut command: Command) -> CliError {
    let error = command.exec();
    CliError::Usage(format!("cannot run {}: {error}", command.get_program().display()))
}

/// The end of one run of the command.
enum RunEnd {
    /// The keys have changed, so the command was stopped.
    Changed(Environment),
    /// The command has failed at once.
    Failed {
        why: String,
        exit_code: u8,
    },
    Exit(u8),
}

struct Exec<'a> {
    client: &'a Client,
    output: &'a Output,
    args: &'a ExecArgs,
    cache: Option<Cache<'a>>,
}

impl Exec<'_> {
    /// Restarts the command after each change, until it exits by itself or by a signal. If a change makes it
    /// fail, it stays down until the next one.
    async fn supervise(
        &self,
        mut environment: Environment,
        cached: Option<Environment>,
        signals: &mut Signals,
    ) -> Result<u8, CliError> {
        let (changed, _mirrors) = self.follow_keys();

        // The earlier environments with the time for which each has run. Later ones have run for less.
        let mut earlier = Vec::from_iter(cached.map(|cached| (cached, PROBATION)));
        let mut is_restart = false;
        loop {
            let started = Instant::now();
            let end = self.run_command(&mut environment, is_restart, &changed, signals).await?;
            let run_time = if is_restart { started.elapsed().min(PROBATION) } else { PROBATION };

            match end {
                RunEnd::Exit(exit_code) => return Ok(exit_code),
                RunEnd::Changed(next) => {
                    earlier.retain(|(_, time)| *time > run_time);
                    earlier.push((std::mem::replace(&mut environment, next), run_time));
                }
                RunEnd::Failed { why, exit_code } => {
                    // An environment that has run for less than this one may have been about to fail too.
                    if let Some((working, _)) = earlier.iter().rfind(|(_, time)| *time >= run_time) {
                        self.save(working);
                    }
                    if !is_restart {
                        return Ok(exit_code);
                    }
                    self.output.note(&format!(
                        "warning: after the change, {why}; waiting for the next change, such as an undo"
                    ));

                    environment = tokio::select! {
                        next = self.await_change(&mut environment, &changed, false) => next,
                        signal = signals.asked_to_stop() => return Ok(by_signal(signal)),
                    };
                    self.output.note("the keys have changed; starting the command");
                }
            }
            is_restart = true;
        }
    }

    /// Runs the command until it exits, or the keys change.
    async fn run_command(
        &self,
        environment: &mut Environment,
        is_restart: bool,
        changed: &Notify,
        signals: &mut Signals,
    ) -> Result<RunEnd, CliError> {
        let started = Instant::now();
        let mut service = match Service::start(self.command(environment), &self.args.service, signals) {
            Err(error) if is_restart => return Ok(RunEnd::Failed { why: error.to_string(), exit_code: 1 }),
            service => service?,
        };

        let interruption = service.run_until(self.await_change(environment, changed, true)).await;
        let is_on_probation = started.elapsed() < PROBATION;
        match &interruption {
            Interruption::Exited => {}
            Interruption::Stop(signal) => service.process.forward(*signal),
            Interruption::Done(_) => {
                self.output.note("the keys have changed; restarting the command");
                service.process.terminate();
            }
        }

        // A signal may also arrive while the command stops.
        let exit_code = service.finish(self.output).await?;
        Ok(match interruption {
            _ if service.process.was_asked_to_stop() => RunEnd::Exit(exit_code),
            Interruption::Done(next) => RunEnd::Changed(next),
            _ if exit_code != 0 && is_on_probation && !service.process.has_obeyed_signal(exit_code) => {
                // The exit may have interrupted the wait after a change.
                changed.notify_one();
                RunEnd::Failed { why: format!("the command exited with {exit_code}"), exit_code }
            }
            _ => RunEnd::Exit(exit_code),
        })
    }

    /// Returns the notification of changes to the keys, and the tasks that send it.
    fn follow_keys(&self) -> (Arc<Notify>, JoinSet<()>) {
        let changed = Arc::new(Notify::new());
        let notify =
            |prefix: &String| notify_of_changes(self.client.clone(), prefix.clone(), Arc::clone(&changed));
        let mirrors = self.args.prefixes.iter().map(notify).collect();
        (changed, mirrors)
    }

    fn command(&self, environment: &Environment) -> Command {
        environment.pass_to(service::command(&self.args.service))
    }

    async fn first_environment(&self) -> Result<Environment, CliError> {
        self.read()
            .await
            .inspect(|environment| self.save(environment))
            .or_else(|error| self.cached_after(error))
    }

    /// Returns the cached keys if an error is due to an outage. A rejection, as of a revoked token, is no outage.
    fn cached_after(&self, error: CliError) -> Result<Environment, CliError> {
        let Some(cache) = self.cache.as_ref().filter(|_| error.suggests_outage()) else { return Err(error) };
        match cache.load() {
            Ok(folders) => {
                self.output
                    .note(&format!("warning: starting from the cache, which may be outdated: {error}"));
                self.client.transport().start_with(cache.saved_lineage());
                Environment::new(folders, self.args)
            }
            Err(why) => {
                self.output.note(&format!("cannot start from the cache: {why:#}"));
                Err(error)
            }
        }
    }

    /// Waits until the keys give other variables than those in `current`, which follows any other changes.
    async fn await_change(
        &self,
        current: &mut Environment,
        changed: &Notify,
        is_running: bool,
    ) -> Environment {
        let splay = if is_running { self.args.splay } else { Duration::ZERO };
        let mut log = StateLog::default();
        loop {
            changed.notified().await;
            sleep(SETTLE_TIME + random_part(splay)).await;

            // The mirrors may be at different revisions, so the keys are read again.
            match self.read().await {
                Ok(next) => {
                    log.recovery(self.output, "the keys can be used again");

                    // The variables with which the command has failed stay out of the cache.
                    let has_changed = next.variables != current.variables;
                    if has_changed || is_running {
                        self.save(&next);
                    }
                    if has_changed {
                        return next;
                    }
                    *current = next;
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

    async fn read(&self) -> Result<Environment, CliError> {
        Environment::new(self.read_folders(None).await?, self.args)
    }

    /// Reads all prefixes at one revision, which is the newest by default.
    async fn read_folders(&self, mut revision: Option<u64>) -> Result<Vec<Folder>, CliError> {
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

        if let Some(cache) = &self.cache {
            cache.check_cluster(self.client).await?;
        }
        Ok(folders)
    }

    fn save(&self, environment: &Environment) {
        if let Some(Err(error)) = self.cache.as_ref().map(|cache| cache.save(environment.folders.clone())) {
            self.output.note(&format!("warning: cannot update the cache: {error:#}"));
        }
    }
}

fn random_part(time: Duration) -> Duration {
    time.mul_f64(f64::from(getrandom::u32().unwrap_or_default()) / f64::from(u32::MAX))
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
