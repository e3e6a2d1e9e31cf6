//! `balsa sync`: keeps a file or directory equal to the keys under a prefix, and runs a command after it has
//! changed.
//!
//! The file is rendered from one snapshot of a [`Mirror`]. Whatever fails after the start is retried with
//! backoff.

mod hooks;
mod origin;
mod render;

use super::export;
use crate::args::SyncArgs;
use crate::connection;
use crate::error::{CliError, is_rejection};
use crate::files::synced_directory::{self, Directory, Files, has_contents};
use crate::files::trial::{self, Trial};
use crate::output::Output;
use crate::process::child::by_signal;
use crate::process::signals::{Received, Signals};
use balsa_client::{Cause, Client, Mirror};
use hooks::Hooks;
use origin::Origin;
use render::Contents;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::Path;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);
/// The file is also compared with the keys at this interval, which repairs it if it was edited or deleted.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// How often the mirror is checked for an outage.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// A burst ends after this multiple of `--settle` at the latest, so that steady changes reach the file.
const BURST_FACTOR: u32 = 10;

/// Runs the command, and returns its exit code.
pub(super) async fn run(client: &Client, output: &Output, args: SyncArgs) -> Result<u8, CliError> {
    check_target(&args)?;
    let hooks = Hooks::new(output, &args)?;
    undo_interrupted_check(&args);

    let reload = Notify::new();
    let mut signals = Signals::for_child()?;
    let mut sync = FileSync {
        client,
        output,
        args: &args,
        hooks,
        is_command_due: true,
        may_switch: args.switch_prefix,
        last_render: None,
        problem: None,
        outage: None,
    };

    let work = async { if args.once { sync.once().await } else { Err(sync.follow(&reload).await) } };
    let signal = tokio::select! {
        biased;
        signal = stop_signal(&mut signals, (!args.once).then_some(&reload)) => signal,
        done = work => return done.map(|()| 0),
    };

    sync.hooks.stop(signal, &mut signals).await;
    Ok(if args.once { by_signal(signal) } else { 0 })
}

/// Rejects a target that cannot be replaced, and flags that do not apply to it.
fn check_target(args: &SyncArgs) -> Result<(), CliError> {
    if args.is_directory() {
        if args.raw || args.nested || args.format.is_some() || args.render.is_some() {
            let why = "is a directory, which gets one file for each key; name a file to use --raw, --nested, --format or --render";
            return Err(CliError::Usage(format!("{} {why}", args.file.display())));
        }
    } else if args.file.as_os_str() == "-" || args.file.metadata().is_ok_and(|file| !file.is_file()) {
        return Err(CliError::Usage(format!("{} is not a regular file", args.file.display())));
    } else if args.switch_prefix {
        return Err(CliError::Usage("--switch-prefix would have no effect without a directory".to_owned()));
    }
    Ok(())
}

/// Rolls back the files that a killed process has left unchecked. This must not wait for the cluster. The
/// first update tries again, and reports any error.
fn undo_interrupted_check(args: &SyncArgs) {
    if synced_directory::is_synced(&args.file) {
        let _ = Directory::open(&args.file, args.mode);
    } else if args.check_in_place.is_some() && !args.is_directory() {
        let _ = trial::roll_back(&args.file);
    }
}

/// Waits for a signal that ends the process. SIGHUP notifies `reload` instead, unless it means that the
/// terminal is gone.
async fn stop_signal(signals: &mut Signals, reload: Option<&Notify>) -> Received {
    loop {
        let signal = signals.stopped().await;
        match reload {
            Some(reload) if !signal.asks_to_stop() => reload.notify_one(),
            _ => return signal,
        }
    }
}

struct FileSync<'a> {
    client: &'a Client,
    output: &'a Output,
    args: &'a SyncArgs,
    hooks: Hooks<'a>,
    /// Whether the command has yet to succeed with the current file. That is so at startup, because an
    /// earlier process may have stopped just after writing the file.
    is_command_due: bool,
    /// Only the first update may take over another prefix's directory, or two processes would take turns forever.
    may_switch: bool,
    last_render: Option<RenderRun>,
    /// The last problem that was reported, until it is solved.
    problem: Option<String>,
    /// The outage that was reported, until it ends.
    outage: Option<Outage>,
}

/// A run of the render command. It is reused, or output with a timestamp would cause a reload at each
/// refresh.
struct RenderRun {
    input: Vec<u8>,
    output: Vec<u8>,
}

/// The kind of reason why the keys cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outage {
    Unavailable,
    /// The user must act, for example because the cluster has come back from a restore with another ID.
    Rejected,
}

/// The reason why the file or its reader is not current.
enum Setback {
    /// The keys or the file have a problem that points to a wrong setup at startup.
    Setup(CliError),
    /// There are no keys, a local file is in the way, or one of the user's commands has failed.
    Transient(CliError),
}

impl FileSync<'_> {
    async fn once(&mut self) -> Result<(), CliError> {
        let mirror = self.mirror().await?;
        self.update(&mirror).await.map_err(|(Setback::Setup(error) | Setback::Transient(error))| error)
    }

    /// Follows the keys forever. An error ends it only at startup.
    async fn follow(&mut self, reload: &Notify) -> CliError {
        let mut mirror = loop {
            match self.mirror().await {
                Ok(mirror) => break mirror,
                Err(CliError::Read(error)) if !is_rejection(&error.cause) => {
                    self.report(format!("{error}; keeping the file"))
                }
                Err(error) => return error,
            }
            sleep(RETRY_PAUSE_MIN).await;
            self.reread_context();
        };

        let mut is_starting = true;
        let mut retry_pause = RETRY_PAUSE_MIN;
        loop {
            let pause = match self.update(&mirror).await {
                Err(Setback::Setup(error)) if is_starting => return error,
                Err(Setback::Setup(error) | Setback::Transient(error)) => {
                    self.report(error.to_string());
                    self.last_render = None; // the user may correct the template
                    let doubled = RETRY_PAUSE_MAX.min(2 * retry_pause);
                    std::mem::replace(&mut retry_pause, doubled)
                }
                Ok(()) => {
                    self.report_recovery();
                    retry_pause = RETRY_PAUSE_MIN;
                    REFRESH_INTERVAL
                }
            };
            is_starting = false;

            // New keys may solve the problem, so a change resets the backoff.
            tokio::select! {
                has_changed = self.wait(&mut mirror, Instant::now() + pause) => {
                    if has_changed {
                        retry_pause = RETRY_PAUSE_MIN;
                    }
                }
                () = reload.notified() => {
                    self.output.note("received SIGHUP; updating the file and running the command");
                    self.last_render = None;
                    self.is_command_due = true;
                }
            }
        }
    }

    async fn mirror(&self) -> Result<Mirror, CliError> {
        let prefix = &self.args.prefix;
        Ok(if self.args.raw {
            self.client.mirror_key(prefix).await?
        } else {
            self.client.mirror(prefix).await?
        })
    }

    /// Brings the file up to date, and runs the command if it is due.
    async fn update(&mut self, mirror: &Mirror) -> Result<(), Setback> {
        let file = &self.args.file;
        let snapshot = mirror.snapshot();
        let origin = match Origin::check(self.client, self.args, snapshot.cluster.as_deref()).await {
            Ok(origin) => origin,
            Err(error @ CliError::Read(_)) => return Err(Setback::Transient(error)),
            Err(error) => return Err(cannot_update(file, error)),
        };
        let rendered = match render::render(self.client, self.args, &snapshot).await {
            Ok(Some(rendered)) => rendered,
            Ok(None) => {
                let hint = if self.args.once { "" } else { ", and --allow-empty is not set" };
                return Err(Setback::Transient(keeping(format!(
                    "no key matches `{}`{hint}",
                    self.args.prefix
                ))));
            }
            Err(error @ CliError::Read(_)) => return Err(Setback::Transient(error)),
            Err(error) => return Err(Setback::Setup(keeping(error))),
        };

        let mut obstacles = BTreeSet::new();
        match rendered {
            Contents::File(contents) => {
                let contents = self.apply_render_command(contents).await?;
                self.update_file(&contents, origin).await?;
            }
            Contents::Directory(files) => obstacles = self.update_directory(files, origin).await?,
        }

        if self.is_command_due {
            if !self.args.once && obstacles.is_empty() {
                self.output.note(&format!("{} is at revision {}", file.display(), snapshot.revision));
            }
            self.hooks.reload().await.map_err(|error| match error {
                CliError::Usage(_) => Setback::Setup(error),
                _ => Setback::Transient(error),
            })?;
            self.is_command_due = false;
        }

        if obstacles.is_empty() {
            return Ok(());
        }
        Err(Setback::Transient(CliError::Failed(format!(
            "{} is current except for `{}`, which Balsa did not write; move that out of the way, or let this user write in it",
            file.display(),
            Vec::from_iter(obstacles).join("`, `")
        ))))
    }

    /// Passes the keys through the render command, if there is one.
    async fn apply_render_command(&mut self, input: Vec<u8>) -> Result<Vec<u8>, Setback> {
        let Some(script) = &self.args.render else { return Ok(input) };
        if let Some(last) = self.last_render.as_ref().filter(|last| last.input == input) {
            return Ok(last.output.clone());
        }

        let output =
            self.hooks.render(script, &input).await.map_err(|error| Setback::Transient(keeping(error)))?;
        self.last_render = Some(RenderRun { input, output: output.clone() });
        Ok(output)
    }

    async fn update_file(&mut self, contents: &[u8], origin: Origin<'_>) -> Result<(), Setback> {
        let SyncArgs { file, mode, check_in_place, .. } = self.args;
        let failed = |error: std::io::Error| cannot_update(file, error);
        let rejected = |error: CliError| Setback::Transient(keeping(error));

        if check_in_place.is_some() {
            trial::roll_back(file).map_err(failed)?;
        }
        if has_contents(file, contents, *mode) {
            // A file that is current may be in a directory that this user cannot write.
            let _ = self.record(origin, None);
            return Ok(());
        }

        self.hooks.check(contents).await.map_err(rejected)?;
        self.record(origin, None)?;
        if let Some(script) = check_in_place {
            // If a step fails, dropping the trial restores the old file.
            let trial = Trial::begin(file).map_err(failed)?;
            export::replace(self.output, file, contents, *mode).map_err(Setback::Setup)?;
            self.hooks.check_in_place(script).await.map_err(rejected)?;
            self.is_command_due = true;
            trial.accept().map_err(failed)?;
        } else {
            export::replace(self.output, file, contents, *mode).map_err(Setback::Setup)?;
            self.is_command_due = true;
        }
        Ok(())
    }

    /// Updates every file that it can, and returns the local entries that are in the way of the others.
    async fn update_directory(
        &mut self,
        mut files: Files,
        origin: Origin<'_>,
    ) -> Result<BTreeSet<String>, Setback> {
        let SyncArgs { prefix, file: path, mode, .. } = self.args;
        let failed = |error: anyhow::Error| cannot_update(path, error);

        let mut directory = Directory::open(path, *mode).map_err(failed)?;
        synced_directory::check_names(&files).map_err(failed)?;
        if !self.may_switch {
            directory.check_prefix(prefix).map_err(failed)?;
        }

        self.record(origin, Some(&directory))?;

        directory.find_intact(&files);
        let copies = directory.adopt(&files).map_err(failed)?;
        self.output.note_keys(&copies, "saved a local edit here, because the file follows its key");
        let obstacles = directory.skip_blocked(&mut files);

        if !directory.has(&files) {
            self.publish(&mut directory, &files).await?;
        }

        directory.record_prefix(prefix).map_err(failed)?;
        self.may_switch = false;
        Ok(obstacles)
    }

    /// Records the source cluster before the target gets its keys.
    fn record(&self, origin: Origin<'_>, directory: Option<&Directory>) -> Result<(), Setback> {
        if let Some(copy) = origin.record(directory).map_err(|error| cannot_update(&self.args.file, error))? {
            self.output
                .note(&format!("following a new cluster; the previous contents are in {}", copy.display()));
        }
        Ok(())
    }

    /// Makes the files the directory's current version, if the checks accept them.
    async fn publish(&mut self, directory: &mut Directory, files: &Files) -> Result<(), Setback> {
        let SyncArgs { file: path, check, check_in_place, .. } = self.args;
        let failed = |error: anyhow::Error| cannot_update(path, error);
        let rejected =
            |error| Setback::Transient(CliError::Failed(format!("{error}; keeping the directory")));

        if check.is_some() {
            directory.forget_intact();
        }
        let staged = directory.stage(files).map_err(failed)?;
        if let Err(error) = self.hooks.check_path(staged.path()).await {
            staged.reject();
            return Err(rejected(error));
        }

        // The command is due before the last step, which can fail after it has taken effect.
        if let Some(script) = check_in_place {
            directory.begin_trial(staged).map_err(failed)?;
            directory.forget_intact();
            self.hooks.check_in_place(script).await.map_err(rejected)?;
            self.is_command_due = true;
            directory.accept().map_err(failed)?;
        } else {
            self.is_command_due = true;
            directory.switch_to(staged).map_err(failed)?;
        }
        Ok(())
    }

    /// Waits until the keys have changed and settled, or until `end`, and reports outages meanwhile. Returns
    /// whether the keys have changed.
    async fn wait(&mut self, mirror: &mut Mirror, end: Instant) -> bool {
        loop {
            match mirror.error() {
                Some(cause) => {
                    self.report_outage(&cause);
                    self.reread_context();
                }
                None if self.outage.take().is_some() => self.output.note("the keys can be read again"),
                None => {}
            }
            tokio::select! {
                () = mirror.changed() => break,
                () = sleep(HEALTH_INTERVAL) => {}
                () = sleep_until(end) => return false,
            }
        }

        // Debounce: a burst of writes leads to one update.
        let settle = self.args.settle;
        let settled = async { while timeout(settle, mirror.changed()).await.is_ok() {} };
        let _ = timeout(settle * BURST_FACTOR, settled).await;
        true
    }

    fn reread_context(&self) {
        if let Some(cluster) = connection::adopt_accepted_cluster() {
            self.output.note(&format!("the context now expects cluster {}", self.output.escaped(&cluster)));
        }
    }

    /// Reports the start of an outage, and its first rejection, which has advice.
    fn report_outage(&mut self, cause: &Cause) {
        let outage = Some(if is_rejection(cause) { Outage::Rejected } else { Outage::Unavailable });
        if outage > self.outage {
            self.outage = outage;
            self.output
                .note(&format!("warning: the keys cannot be read: {cause}; keeping the file, and retrying"));
        }
    }

    fn report(&mut self, problem: String) {
        if self.problem.as_ref() != Some(&problem) {
            self.output.note(&format!("warning: {}; retrying", self.output.escaped(&problem)));
            self.problem = Some(problem);
        }
    }

    fn report_recovery(&mut self) {
        if self.problem.take().is_some() && self.outage.is_none() {
            self.output.note(&format!("{} is current again", self.args.file.display()));
        }
    }
}

fn keeping(why: impl Display) -> CliError {
    CliError::Failed(format!("{why}; keeping the file"))
}

fn cannot_update(path: &Path, why: impl Display) -> Setback {
    Setback::Setup(CliError::Failed(format!("cannot update {}: {why:#}", path.display())))
}
