//! `balsa exec --rollout`: runs the command, restarts it in its turn, and takes it back to good settings if it fails.

mod member;

use super::Exec;
use crate::error::CliError;
use crate::process::check;
use crate::process::child::by_signal;
use crate::process::service::{Interruption, Service};
use crate::process::signals::Signals;
use member::{Failure, Member, Role, Run};
use std::process::Stdio;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The pause between checks while the command starts.
const CHECK_PAUSE: Duration = Duration::from_millis(250);
/// The longest time by which an outage delays the exit, after the command has ended.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the command, and returns its exit code.
pub(super) async fn run(exec: &Exec<'_>, folder: &str) -> Result<u8, CliError> {
    let overlaps = |prefix: &&String| prefix.starts_with(folder) || folder.starts_with(*prefix);
    if let Some(prefix) = exec.args.prefixes.iter().find(overlaps) {
        return Err(CliError::Usage(format!(
            "--rollout writes keys, so it needs a folder outside the settings in `{prefix}`, such as `rollouts/{prefix}`"
        )));
    }

    let (changed, _mirrors) = exec.follow_keys();
    let mut signals = Signals::for_service(exec.args.service.stop_signal)?;
    let member = Member::new(exec, folder, &changed);
    let mut current = None;

    let exit_code = tokio::select! {
        exit_code = supervise(exec, &member, &mut current, &mut signals) => exit_code,
        never = member.presence.keep() => match never {},
    };
    let _ = timeout(LEAVE_TIMEOUT, member.leave(current.as_ref().map(|run| &run.role))).await;
    exit_code
}

/// The end of one run of the command.
enum RunEnd {
    /// The instance has got its turn, so the command was stopped.
    Turn(Run),
    /// The command has failed because of its settings. The result applies if it has no others.
    Failed(String, Result<u8, CliError>),
    Exit(u8),
}

/// Runs the command until it exits for good. Leaves its last run in `current`.
async fn supervise(
    exec: &Exec<'_>,
    member: &Member<'_>,
    current: &mut Option<Run>,
    signals: &mut Signals,
) -> Result<u8, CliError> {
    let run = tokio::select! {
        run = member.first_run() => current.insert(run?),
        signal = signals.stopped() => return Ok(by_signal(signal)),
    };

    loop {
        match run_command(exec, member, run, signals).await? {
            RunEnd::Exit(exit_code) => return Ok(exit_code),
            RunEnd::Turn(next) => *run = next,
            RunEnd::Failed(why, result) => {
                run.role = Role::Failed(Failure { version: run.settings.version, why: why.clone() });
                let Some(fallback) = run.fallback.take() else { return result };

                let why = exec.output.escaped(&why);
                exec.output
                    .note(&format!("warning: after the change, {why}; going back to the last good settings"));
                run.settings = fallback;
            }
        }
    }
}

async fn run_command(
    exec: &Exec<'_>,
    member: &Member<'_>,
    run: &mut Run,
    signals: &mut Signals,
) -> Result<RunEnd, CliError> {
    let started = Instant::now();
    let mut service =
        match Service::start(exec.command(&run.settings.environment), &exec.args.service, signals) {
            Err(error) if run.role == Role::Trying => {
                return Ok(RunEnd::Failed(error.to_string(), Err(error)));
            }
            service => service?,
        };

    let interruption = service.run_until(accompany(exec, member, run)).await;
    let is_on_probation = run.fallback.is_some() && started.elapsed() < exec.args.probation;
    match &interruption {
        Interruption::Exited => {}
        Interruption::Stop(signal) => service.process.forward(*signal),
        Interruption::Done(_) => service.process.terminate(),
    }

    // A signal may also arrive while the command stops.
    let exit_code = service.finish(exec.output).await?;
    let has_crashed = exit_code != 0 && !service.process.has_obeyed_signal(exit_code);
    Ok(match interruption {
        _ if service.process.was_asked_to_stop() => RunEnd::Exit(exit_code),
        Interruption::Done(Ok(next)) => RunEnd::Turn(next),
        Interruption::Done(Err(error)) => RunEnd::Failed(error.to_string(), Err(error)),
        _ if run.role == Role::Trying || (has_crashed && is_on_probation) => {
            RunEnd::Failed(format!("the command exited with {exit_code}"), Ok(exit_code))
        }
        _ => RunEnd::Exit(exit_code),
    })
}

/// Runs beside the command, and returns its next run. Fails if the command does not pass its trial.
async fn accompany(exec: &Exec<'_>, member: &Member<'_>, run: &mut Run) -> Result<Run, CliError> {
    match &run.role {
        Role::Trying => {
            // A check says nothing about a later crash, so only one instance may be on probation with a change.
            let probation = sleep(if run.is_untried { exec.args.probation } else { Duration::ZERO });
            prove(exec, run).await?;
            probation.await;

            run.role = Role::Proven;
            exec.save(&run.settings.environment);
            member.report_pass(run.settings.version).await;
        }
        // The instance keeps its turn until the command is back.
        Role::Failed(failure) => {
            exec.save(&run.settings.environment);
            let _ = tokio::join!(member.report_failure(failure), prove(exec, run));
            run.role = Role::Proven;
        }
        Role::Proven => {}
    }

    let next = member.await_turn(&mut run.settings).await;
    exec.output.note("the keys have changed; restarting the command");
    Ok(next)
}

/// Waits until the check passes or, without one, until the probation is over.
async fn prove(exec: &Exec<'_>, run: &Run) -> Result<(), CliError> {
    let Some(script) = &exec.args.check else {
        sleep(exec.args.probation).await;
        return Ok(());
    };

    let mut last_error = CliError::Failed("the check has not ended".to_owned());
    let checks = async {
        loop {
            // The pause comes first, so that a check cannot pass before a command that exits at once.
            sleep(CHECK_PAUSE).await;
            let mut command = run.settings.environment.pass_to(check::command(script));
            command.stderr(Stdio::null());
            match check::run(command).await {
                Ok(()) => return,
                Err(error) => last_error = error,
            }
        }
    };

    let result = timeout(exec.args.probation, checks).await;
    result.map_err(|_| CliError::Failed(format!("the command did not pass within --probation: {last_error}")))
}
