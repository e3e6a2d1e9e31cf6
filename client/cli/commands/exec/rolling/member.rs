//! This instance's part in a rollout: applies the rules to the shared state, and reads the settings that they choose.

use crate::commands::exec::environment::{Environment, Folder};
use crate::commands::exec::{Exec, SETTLE_TIME, random_part};
use crate::connection;
use crate::error::CliError;
use crate::process::service::StateLog;
use crate::requests::rollout::{Decision, Observation, Presence, Rollout, State, Variables, Version};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The mean interval at which a waiting instance polls for its turn. A watch would notify all instances of each turn.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The same while the rollout is stopped, which may last for days.
const STOPPED_POLL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Settings {
    pub(super) version: Version,
    pub(super) environment: Arc<Environment>,
}

impl Settings {
    fn has_variables_of(&self, other: &Settings) -> bool {
        self.environment.variables == other.environment.variables
    }
}

/// One run of the command.
pub(super) struct Run {
    pub(super) settings: Settings,
    pub(super) role: Role,
    /// The settings to go back to. They are read in advance, so that an outage cannot prevent that.
    pub(super) fallback: Option<Settings>,
    /// Whether the settings are a change that has passed on no instance yet.
    pub(super) is_untried: bool,
}

#[derive(PartialEq)]
pub(super) enum Role {
    /// The settings have passed, here or on another instance.
    Proven,
    Trying,
    /// The previous run has failed, which the others may not know yet.
    Failed(Failure),
}

#[derive(PartialEq)]
pub(super) struct Failure {
    pub(super) version: Version,
    pub(super) why: String,
}

/// The result of applying the rules once.
enum Step {
    Start(Run),
    /// The command has the variables of these settings already.
    Current(Settings),
    /// Another instance has the turn.
    Wait,
    /// The rollout has stopped, for this reason.
    Stopped(String),
}

pub(super) struct Member<'a> {
    exec: &'a Exec<'a>,
    rollout: Rollout<'a>,
    pub(super) presence: Presence<'a>,
    changed: &'a Notify,
}

impl<'a> Member<'a> {
    pub(super) fn new(exec: &'a Exec<'a>, folder: &'a str, changed: &'a Notify) -> Member<'a> {
        let rollout = Rollout { client: exec.client, folder };
        Member { exec, presence: Presence::new(&rollout), rollout, changed }
    }

    /// Joins the rollout, and waits until there are settings to start with. During an outage, those are the cached ones.
    pub(super) async fn first_run(&self) -> Result<Run, CliError> {
        self.join().await.or_else(|error| {
            let environment = self.exec.cached_after(self.name_rights(error))?;
            let version = version_of(&environment.folders);
            Ok(proven(Settings { version, environment: Arc::new(environment) }))
        })
    }

    /// Waits until this instance has to restart, and has the turn. `own` follows changes that leave its variables alone.
    pub(super) async fn await_turn(&self, own: &mut Settings) -> Run {
        let (output, mut log) = (self.exec.output, StateLog::default());
        loop {
            let pause = match self.step(Some(own)).await {
                Ok(Step::Start(run)) => return run,
                Ok(Step::Current(settings)) => {
                    log.recovery(output, "the command has the latest settings");
                    *own = settings;
                    Duration::MAX
                }
                Ok(Step::Wait) => {
                    log.state(output, "the keys have changed; waiting for this instance's turn");
                    jittered(POLL_INTERVAL)
                }
                Ok(Step::Stopped(why)) => {
                    log.state(output, &format!("warning: the command keeps its variables, because {why}"));
                    jittered(STOPPED_POLL_INTERVAL)
                }
                Err(error) => {
                    log.failure(output, "the command keeps its variables", &error);
                    connection::adopt_accepted_cluster();
                    jittered(POLL_INTERVAL)
                }
            };

            if timeout(pause, self.changed.notified()).await.is_ok() {
                sleep(SETTLE_TIME + random_part(SETTLE_TIME)).await;
            }
        }
    }

    pub(super) async fn report_pass(&self, version: Version) {
        self.report(|state| state.pass(&self.presence.name, version)).await;
    }

    pub(super) async fn report_failure(&self, Failure { version, why }: &Failure) {
        self.report(|state| state.fail(&self.presence.name, *version, why)).await;
    }

    /// Leaves the rollout after a last run with this role.
    pub(super) async fn leave(&self, role: Option<&Role>) {
        let name = &self.presence.name;
        let leave = |state: &mut State| {
            if let Some(Role::Failed(Failure { version, why })) = role {
                state.fail(name, *version, why);
            }
            state.leave(name, role == Some(&Role::Trying));
        };

        // If this fails, the others notice the loss of the instance instead.
        if self.presence.has_joined() {
            let _ = self.update(leave).await;
            self.presence.withdraw().await;
        }
    }

    async fn join(&self) -> Result<Run, CliError> {
        // The reads come first, so that a mistake in the arguments leaves no keys behind.
        let observation = self.observe().await?;
        let folders = self.exec.read_folders(None).await?;
        if observation.state.good.is_none() {
            Environment::new(folders, self.exec.args)?;
        }

        let joined = async {
            self.rollout.create(&self.exec.args.prefixes).await?;
            self.presence.announce(None).await.map_err(CliError::from)
        };
        match joined.await {
            // A full store must not keep the command from starting.
            Err(error) if !error.is_denial() => return self.good_run(&observation.state).await?.ok_or(error),
            result => result?,
        }

        let mut log = StateLog::default();
        loop {
            let why = match self.step(None).await? {
                Step::Start(run) => return Ok(run),
                Step::Stopped(why) => why,
                Step::Wait | Step::Current(_) => "another instance is trying the latest ones".to_owned(),
            };
            log.state(
                self.exec.output,
                &format!("waiting to start: no good settings are available, and {why}"),
            );
            sleep(jittered(POLL_INTERVAL)).await;
        }
    }

    /// Applies the rules to an instance whose command has the settings `own`, or has not started.
    async fn step(&self, own: Option<&Settings>) -> Result<Step, CliError> {
        let name = &self.presence.name;
        let mut announced = own.map(|own| own.version);
        loop {
            let mut observation = self.observe().await?;
            let is_present = observation.instances.contains_key(name);
            let latest = self.latest(&mut observation, own).await?;

            let version = latest.as_ref().map_or_else(|version| *version, |latest| latest.version);
            let decision = match &latest {
                Ok(latest) => {
                    self.ignore_heartbeats(&mut observation.state, latest).await?;
                    observation.state.decide(name, is_present, compare(own, latest), version)
                }
                Err(_) => Decision::Hold,
            };
            let fallback = match observation.state.fallback_for(version) {
                Some(good) if decision == Decision::Try => self.read_past(good, own).await?,
                _ => None,
            };
            if !self.rollout.save(&observation).await? {
                continue;
            }

            let step = match (decision, latest) {
                (Decision::Try, Ok(settings)) => {
                    let fallback =
                        fallback.filter(|good| !good.has_variables_of(&settings)).or_else(|| own.cloned());
                    let is_untried = observation.state.good.map_or(own.is_some(), |good| good != version);
                    return Ok(Step::Start(Run { settings, role: Role::Trying, fallback, is_untried }));
                }
                (Decision::Current, Ok(settings)) => {
                    self.exec.save(&settings.environment);
                    announced = Some(version);
                    Step::Current(settings)
                }
                _ if own.is_none()
                    && let Some(run) = self.good_run(&observation.state).await? =>
                {
                    Step::Start(run)
                }
                _ => observation.state.stop_of(version).map_or(Step::Wait, |stop| {
                    Step::Stopped(format!("the rollout has stopped at `{}`: {}", stop.instance, stop.why()))
                }),
            };
            if observation.instances.get(name) != Some(&announced) {
                self.presence.announce(announced).await?;
            }
            return Ok(step);
        }
    }

    /// Returns the latest settings. If they are unusable, stops their rollout, and returns only their version.
    async fn latest(
        &self,
        observation: &mut Observation,
        own: Option<&Settings>,
    ) -> Result<Result<Settings, Version>, CliError> {
        let version = self.rollout.latest(observation).await?;
        if let Some(own) = own.filter(|own| own.version == version) {
            return Ok(Ok(Settings { version, ..own.clone() }));
        }

        let folders = self.exec.read_folders(Some(observation.revision)).await?;
        match Environment::new(folders, self.exec.args) {
            Ok(environment) => Ok(Ok(Settings { version, environment: Arc::new(environment) })),
            // The cause may be in this instance's arguments, which is no reason to stop the others.
            Err(error) if own.is_none() && observation.state.good.is_none_or(|good| good == version) => {
                Err(error)
            }
            Err(error) => {
                observation.state.leave(&self.presence.name, false);
                observation.state.fail(&self.presence.name, version, &error.to_string());
                Ok(Err(version))
            }
        }
    }

    /// Keeps a rollout stopped if only leased keys were written since, with the same values. That is no request to retry.
    async fn ignore_heartbeats(&self, state: &mut State, latest: &Settings) -> Result<(), CliError> {
        let Some(stopped) = state.stopped_version().filter(|stopped| *stopped != latest.version) else {
            return Ok(());
        };
        let mut items = latest.environment.folders.iter().flat_map(|folder| &folder.items);
        if items.all(|item| item.lease.is_some() || item.revision <= stopped.read_at)
            && self.read_past(stopped, None).await?.is_some_and(|stopped| stopped.has_variables_of(latest))
        {
            state.extend_stop(latest.version);
        }
        Ok(())
    }

    async fn good_run(&self, state: &State) -> Result<Option<Run>, CliError> {
        let Some(good) = state.good else { return Ok(None) };
        let settings = self.read_past(good, None).await?;
        Ok(settings.inspect(|settings| self.exec.save(&settings.environment)).map(proven))
    }

    /// Returns the settings of a version, unless only compacted history has them.
    async fn read_past(
        &self,
        version: Version,
        own: Option<&Settings>,
    ) -> Result<Option<Settings>, CliError> {
        if let Some(own) = own.filter(|own| own.version == version) {
            return Ok(Some(own.clone()));
        }

        // Settings that have lasted long are still the same at the start of the history.
        let mut revision = version.read_at;
        let stored = loop {
            match self.exec.read_folders(Some(revision)).await {
                Ok(folders) => break folders,
                Err(error) => match error.problem().and_then(|problem| problem.oldest_revision) {
                    Some(oldest) if oldest > revision => revision = oldest,
                    _ => return Err(error),
                },
            }
        };

        let cached = self.exec.cache.as_ref().and_then(|cache| cache.load().ok());
        let folders = [stored].into_iter().chain(cached).find(|folders| version_of(folders) == version);
        let environment = folders.and_then(|folders| Environment::new(folders, self.exec.args).ok());
        Ok(environment.map(|environment| Settings { version, environment: Arc::new(environment) }))
    }

    /// Changes the state, however long that takes.
    async fn report(&self, change: impl Fn(&mut State)) {
        let mut log = StateLog::default();
        while let Err(error) = self.update(&change).await {
            log.failure(self.exec.output, "cannot tell the other instances, and will retry", &error);
            connection::adopt_accepted_cluster();
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn update(&self, change: impl Fn(&mut State)) -> Result<(), CliError> {
        loop {
            let mut observation = self.observe().await?;
            change(&mut observation.state);
            if self.rollout.save(&observation).await? {
                return Ok(());
            }
        }
    }

    async fn observe(&self) -> Result<Observation, CliError> {
        let mut observation = self.rollout.observe().await?;
        let (own, theirs) = (&self.exec.args.prefixes, &mut observation.state.prefixes);
        if theirs.is_empty() {
            theirs.clone_from(own);
        } else if theirs != own {
            return Err(CliError::Usage(format!(
                "`{}` is the rollout of `{}`; other settings need another folder",
                self.rollout.folder,
                theirs.join("` and `")
            )));
        }
        Ok(observation)
    }

    fn name_rights(&self, error: CliError) -> CliError {
        if error.problem().is_some_and(|problem| problem.status == 403) {
            let rules =
                String::from_iter(self.exec.args.prefixes.iter().map(|prefix| format!("{prefix}=read ")));
            let rules = format!("{rules}{}=read,write", self.rollout.folder);
            self.exec
                .output
                .note(&self.exec.output.escaped(&format!("--rollout needs a role with the rules {rules}")));
        }
        error
    }
}

fn proven(settings: Settings) -> Run {
    Run { settings, role: Role::Proven, fallback: None, is_untried: false }
}

fn compare(own: Option<&Settings>, latest: &Settings) -> Variables {
    match own {
        None => Variables::None,
        Some(own) if own.has_variables_of(latest) => Variables::Equal(own.version),
        Some(_) => Variables::Different,
    }
}

fn version_of(folders: &[Folder]) -> Version {
    let items = folders.iter().flat_map(|folder| &folder.items);
    Version::new(&Vec::from_iter(items.map(|item| item.revision)), 0)
}

fn jittered(interval: Duration) -> Duration {
    interval / 2 + random_part(interval)
}
