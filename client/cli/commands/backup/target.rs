//! The file or pipe that a new backup is written to.

use crate::args::BackupArgs;
use crate::error::CliError;
use crate::output::Output;
use balsa_client::internal::is_open_as;
use balsa_client::{AtomicFile, is_stdout};
use rustix::process::Signal;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::path::Path;
use tokio::signal::unix::{self, SignalKind};

/// The signals with which `timeout`, systemd and terminals stop a command.
const STOP_SIGNALS: [(Signal, &str); 3] =
    [(Signal::TERM, "SIGTERM"), (Signal::INT, "SIGINT"), (Signal::HUP, "SIGHUP")];

/// The output of a backup.
pub(super) struct Target {
    /// The name of the output in messages.
    name: String,
    sink: Sink,
}

enum Sink {
    /// Standard output, without the line buffering of [`io::Stdout`].
    Stdout(File),
    Named(AtomicFile),
}

/// Returns whether standard error leads into the new backup, as after `2>&1` or under `nohup`.
pub(crate) fn is_mixed_with_stderr(args: &BackupArgs) -> bool {
    let target =
        if is_stdout(&args.file) { stdout().and_then(|file| file.metadata()) } else { args.file.metadata() };
    args.takes_backup() && target.is_ok_and(|target| is_open_as(&target, io::stderr()))
}

impl Target {
    /// Opens `path`, or standard output for `-`. From now on, a signal that stops the process deletes the
    /// temporary file.
    pub(super) fn open(path: &Path, output: &Output) -> Result<Target, CliError> {
        let (name, sink) = if is_stdout(path) {
            ("standard output".to_owned(), stdout().map(Sink::Stdout))
        } else {
            (path.display().to_string(), AtomicFile::create_private(path).map(Sink::Named))
        };
        let target = Target { sink: sink.map_err(|error| failed(&name, &error))?, name };
        handle_signals(target.partial(), output).map_err(|error| failed("cannot handle signals", &error))?;
        Ok(target)
    }

    pub(super) fn is_stdout(&self) -> bool {
        matches!(self.sink, Sink::Stdout(_))
    }

    /// Returns whether the bytes written so far can be taken back.
    pub(super) fn can_restart(&self) -> bool {
        self.partial().is_some()
    }

    /// Discards the bytes written so far. Requires [`Target::can_restart`].
    pub(super) fn restart(&mut self) -> Result<(), CliError> {
        let Sink::Named(file) = &mut self.sink else { unreachable!("standard output cannot be rewound") };
        file.truncate().map_err(|error| failed(&self.name, &error))
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        let written = match &mut self.sink {
            Sink::Stdout(file) => file.write_all(bytes),
            Sink::Named(file) => file.write_all(bytes),
        };
        written.map_err(|error| failed(&self.name, &error))
    }

    /// Makes the backup durable, and gives a file its final name.
    pub(super) fn finish(self) -> Result<(), CliError> {
        let finished = match self.sink {
            // A network file system may report a full disk only now.
            Sink::Stdout(file) if file.metadata().is_ok_and(|file| file.is_file()) => file.sync_all(),
            Sink::Stdout(_) => Ok(()),
            Sink::Named(file) => file.finish(),
        };
        finished.map_err(|error| failed(&self.name, &error))
    }

    fn partial(&self) -> Option<&Path> {
        match &self.sink {
            Sink::Stdout(_) => None,
            Sink::Named(file) => file.partial(),
        }
    }
}

fn stdout() -> io::Result<File> {
    io::stdout().as_fd().try_clone_to_owned().map(File::from)
}

fn failed(name: &str, error: &io::Error) -> CliError {
    CliError::Failed(match error.kind() {
        io::ErrorKind::BrokenPipe => {
            format!("the backup is incomplete: the reader of {name} closed it early")
        }
        _ => format!("{name}: {error}"),
    })
}

/// Deletes `partial` and reports the interruption before a signal terminates the process. Signals that the
/// parent has set to be ignored stay ignored. The listeners are separate tasks, because the backup may be
/// blocked in a write.
fn handle_signals(partial: Option<&Path>, output: &Output) -> io::Result<()> {
    let listen = |signal: Signal| unix::signal(SignalKind::from_raw(signal.as_raw()));
    // With a handler, which outlives its listener, a write beyond `ulimit -f` fails instead of killing the
    // process.
    drop(listen(Signal::XFSZ)?);

    for (signal, name) in STOP_SIGNALS.into_iter().filter(|(signal, _)| !balsa_sys::ignores(*signal)) {
        let mut listener = listen(signal)?;
        let partial = partial.map(Path::to_owned);
        let output = output.clone();
        tokio::spawn(async move {
            if listener.recv().await.is_some() {
                let _ = partial.map(std::fs::remove_file); // a finished backup has been renamed
                output.note(&format!("the backup was interrupted by {name}"));
                balsa_sys::die_of(signal);
            }
        });
    }
    Ok(())
}
