//! `balsa backup`: takes a backup or verifies one. The backup file is renamed into place only once it is complete.

use super::error::CliError;
use super::input;
use super::output::Output;
use crate::backup::verify_from;
use crate::{AtomicFile, Client, VerifyError, is_stdout};
use balsa_wire::backup::{BackupAnswer, BackupError, mistaken};
use std::io::{self, Read as _, Write};
use std::path::Path;
use std::time::{Duration, Instant};

/// The interval between progress updates on a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// How many leading bytes are inspected to identify the format of a file that is not a backup.
const START_BYTES: u64 = 64;

/// Writes a backup to `path`, or to standard output if `path` is `-`.
pub(super) async fn run(client: &Client, output: &Output, path: &Path) -> Result<(), CliError> {
    let failed = |error: io::Error| CliError::Failed(format!("{}: {error}", path.display()));
    if is_stdout(path) {
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::BrokenPipe => CliError::OutputClosed,
            _ => failed(error),
        };
        let whole = receive(client, &mut io::stdout().lock(), &failed, output).await?;
        output.to_stderr(&super::output::backup_text(&whole)); // standard output carries the backup itself
        return Ok(());
    }
    let mut file = AtomicFile::create_private(path).map_err(failed)?;
    let whole = receive(client, &mut file, &failed, output).await?;
    file.finish().map_err(failed)?;
    output.backup(&whole);
    Ok(())
}

async fn receive(
    client: &Client,
    into: &mut dyn Write,
    failed: &dyn Fn(io::Error) -> CliError,
    output: &Output,
) -> Result<BackupAnswer, CliError> {
    let mut backup = client.backup().await.map_err(CliError::Backup)?;
    let mut progress = Progress::new(output);
    while let Some(bytes) = backup.next().await.map_err(CliError::Backup)? {
        into.write_all(&bytes).map_err(failed)?;
        progress.show(backup.arrived_bytes());
    }
    into.flush().map_err(failed)?;
    progress.end();
    Ok(BackupAnswer { backup: backup.header().clone(), bytes: backup.arrived_bytes() })
}

/// A progress indicator for a backup, shown only if standard error is a terminal.
struct Progress {
    is_shown: bool,
    started: Instant,
    next: Instant,
}

impl Progress {
    fn new(output: &Output) -> Progress {
        let now = Instant::now();
        Progress { is_shown: output.stderr_is_terminal(), started: now, next: now + PROGRESS_INTERVAL }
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

    fn end(&self) {
        if self.is_shown {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

/// Verifies a whole backup file without contacting a node. The path `-` means standard input.
pub(super) fn verify(path: &Path, output: &Output) -> Result<(), CliError> {
    let name = path.display();
    let unreadable = |error: io::Error| CliError::Usage(format!("cannot read {name}: {error}"));
    let (mut file, mut start) = (input::open(path).map_err(unreadable)?, Vec::new());
    file.by_ref().take(START_BYTES).read_to_end(&mut start).map_err(unreadable)?;
    let whole = verify_from(start.as_slice().chain(file)).map_err(|error| match error {
        VerifyError::Unreadable(error) => unreadable(error),
        VerifyError::Bad(error) => {
            let what = mistaken(&start).filter(|_| error == BackupError::NotABackup);
            let what = what.map_or_else(String::new, |what| format!("; {what}"));
            CliError::Failed(format!("{name}: {error}{what}"))
        }
    })?;
    output.backup(&whole);
    Ok(())
}
