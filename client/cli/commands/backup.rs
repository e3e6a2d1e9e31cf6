//! `balsa backup`: takes a backup, or inspects existing ones.
//!
//! The command often runs unattended. Exit code 0 therefore means that the output holds exactly one complete
//! backup, and every failure prints its cause.

mod inspect;
mod target;

pub(super) use inspect::inspect;
pub(crate) use target::is_mixed_with_stderr;

use crate::args::BackupArgs;
use crate::error::CliError;
use crate::output::{Output, backup_text};
use balsa_backup::Location;
use balsa_client::{Backup, Cause, Client, ReadError, is_stdout};
use balsa_wire::backup::BackupAnswer;
use balsa_wire::duration::spoken;
use std::io::{self, Write as _};
use std::time::{Duration, Instant};
use target::Target;

/// The interval between progress updates on a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// The number of times that a backup to a file is started before a broken connection becomes an error.
const ATTEMPTS_MAX: u32 = 3;
/// The shortest total wait for a reader after which a node cancels a backup.
const SLOW_OUTPUT: Duration = Duration::from_secs(30);

/// Rejects arguments that cannot produce the backup that the user expects, before any node is contacted.
pub(super) fn check(args: &BackupArgs) -> Result<(), CliError> {
    if !args.takes_backup() {
        return Ok(());
    }

    if args.file.to_str().is_some_and(Location::is_url) && !args.file.exists() {
        let why = "cannot write a backup to a URL; let the nodes upload backups with `balsa-node serve --backup-to URL`, or \
                   pipe one to an upload tool, as in `balsa backup - | aws s3 cp - URL`";
        return Err(CliError::Usage(why.to_owned()));
    }
    if args.backup_key.is_some() {
        let why = "--backup-key only decrypts, for --verify; to encrypt this backup, use \
                   `balsa backup - | age --encrypt --identity KEY`";
        return Err(CliError::Usage(why.to_owned()));
    }

    if is_stdout(&args.file) {
        balsa_client::check_backup_stdout().map_err(|why| CliError::Usage(why.to_owned()))
    } else {
        Ok(())
    }
}

/// Takes a backup. If the node fails while a file is being written, starts again, possibly on another node.
pub(super) async fn take(client: &Client, output: &Output, args: &BackupArgs) -> Result<(), CliError> {
    let mut target = Target::open(&args.file, output)?;
    let shows_progress = output.stderr_is_terminal() && !args.quiet;

    let mut attempts = 1;
    let summary = loop {
        let backup = client.backup().await.map_err(CliError::Backup)?;
        if !target.is_stdout() {
            let failed = |error| CliError::Failed(format!("{}: {error}", args.file.display()));
            backup.prepare_to_replace(&args.file).map_err(failed)?;
        }

        match receive(backup, &mut target, Progress::new(shows_progress)).await {
            Err(CliError::Backup(ReadError { cause: cause @ Cause::NoAnswer { .. } }))
                if attempts < ATTEMPTS_MAX && target.can_restart() =>
            {
                if !args.quiet {
                    output.note(&format!("starting the backup again: {cause}"));
                }
                target.restart()?;
                attempts += 1;
            }
            received => break received?,
        }
    };

    let is_stdout = target.is_stdout();
    target.finish()?;

    // If standard output carries the backup, the summary must not follow it there.
    if !args.quiet && !is_stdout {
        output.backup_taken(&summary);
    } else if !args.quiet && output.has_notes() {
        output.to_stderr(&backup_text(&summary));
    }
    Ok(())
}

async fn receive(
    mut backup: Backup,
    target: &mut Target,
    mut progress: Progress,
) -> Result<BackupAnswer, CliError> {
    let mut blocked = Duration::ZERO;
    while let Some(bytes) = backup.next().await.map_err(|error| stream_error(error, blocked))? {
        let started = Instant::now();
        target.write(&bytes)?;
        blocked += started.elapsed();
        progress.show(backup.arrived_bytes());
    }
    Ok(BackupAnswer { backup: backup.header().clone(), bytes: backup.arrived_bytes() })
}

/// Converts the error of a backup stream. A node cancels a backup by breaking the connection, without a
/// reason, so the message names a possible cause: the output if writing to it has `blocked` for long, and
/// otherwise the node's disk.
fn stream_error(error: ReadError, blocked: Duration) -> CliError {
    match error.cause {
        Cause::NoAnswer { endpoint, error } if blocked >= SLOW_OUTPUT => {
            let error = format!(
                "{error}; writing the output took {}, and a node cancels a backup that is read at less than 256 KiB/s for a minute",
                spoken(blocked.as_millis() as u64)
            );
            CliError::Backup(ReadError { cause: Cause::NoAnswer { endpoint, error } })
        }
        Cause::NoAnswer { endpoint, error } => {
            let error = format!(
                "{error}; a node that is short of disk space cancels backups, so see `balsa status` and the node's log"
            );
            CliError::Backup(ReadError { cause: Cause::NoAnswer { endpoint, error } })
        }
        _ => CliError::Backup(error),
    }
}

/// A progress indicator on standard error, which is erased on drop.
struct Progress {
    is_shown: bool,
    started: Instant,
    next: Instant,
}

impl Progress {
    fn new(is_shown: bool) -> Progress {
        let now = Instant::now();
        Progress { is_shown, started: now, next: now + PROGRESS_INTERVAL }
    }

    fn show(&mut self, bytes: u64) {
        let now = Instant::now();
        if self.is_shown && now >= self.next {
            self.next = now + PROGRESS_INTERVAL;
            let mib = bytes >> 20;
            let seconds = now.duration_since(self.started).as_secs_f64();
            let _ = write!(io::stderr(), "\r{mib} MiB in {seconds:.0} s");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_shown {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_connection_is_blamed_on_the_output_only_after_a_long_wait() {
        let message = |seconds| {
            let cause = Cause::NoAnswer { endpoint: "a:1".into(), error: "it broke".into() };
            stream_error(ReadError { cause }, Duration::from_secs(seconds)).to_string()
        };
        assert!(
            message(1)
                .starts_with("the backup failed: no answer from a:1: it broke; a node that is short of")
        );
        assert!(message(70).contains("it broke; writing the output took 70 s, and a node cancels"));
    }
}
