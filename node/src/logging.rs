//! Logging to standard error, as text or JSON.
//!
//! Under systemd, text lines have no timestamp and start with a syslog priority such as `<4>`. The journal
//! adds the time itself, and the priority makes `journalctl --priority warning` work.
//!
//! If standard error is a regular file, lines are written directly. Otherwise its reader may stall, so lines
//! go through a bounded queue.

mod queue;

use crate::config::{Config, LogFormat};
use anyhow::anyhow;
use queue::Queue;
use rustix::fs::{FileType, fstat};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::sync::OnceLock;
use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

/// The queue for log lines, which is created only if writing to standard error may block.
static QUEUE: OnceLock<Queue> = OnceLock::new();

/// Installs the global `tracing` subscriber with the configured format and filter.
pub fn start(config: &Config) -> anyhow::Result<()> {
    // The S3 client would log each of its retries during an outage.
    let filter = EnvFilter::try_new(format!("object_store=warn,{}", config.log_filter)).map_err(|error| {
        anyhow!(
            "log_filter is {}: {error}; use LEVEL or MODULE=LEVEL, separated by commas",
            config.log_filter
        )
    })?;

    let goes_to_file = fstat(io::stderr()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_file());
    if !goes_to_file {
        start_queue().map_err(|error| anyhow!("cannot start the thread that writes the log: {error}"))?;
    }

    let is_journal = matches!(config.log_format, LogFormat::Text) && goes_to_journal();
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_target(false);
    // Disable the subscriber's internal errors, which it would print to standard error directly, where
    // writing may block or fail.
    let builder = builder.log_internal_errors(false).with_writer(Lines { is_journal });
    match config.log_format {
        LogFormat::Text if is_journal => builder.with_ansi(false).without_time().with_level(false).init(),
        LogFormat::Text => builder.with_ansi(false).init(),
        LogFormat::Json => builder.json().init(),
    }
    Ok(())
}

/// Writes a newline-terminated line to standard error, after all earlier log lines. The line is dropped if it
/// cannot be written.
pub fn write_line(line: impl Into<Vec<u8>>) {
    match QUEUE.get() {
        Some(queue) => queue.push(line.into()),
        None => drop(io::stderr().write_all(&line.into())),
    }
}

/// Waits briefly for queued log lines to be written. Call this before the process exits.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush();
    }
}

fn start_queue() -> io::Result<()> {
    std::thread::Builder::new().name("balsa-stderr".into()).spawn(|| QUEUE.wait().write_forever())?;
    QUEUE.get_or_init(Queue::default);

    // A panic aborts the process. The default panic hook would lose the queued log lines, or block instead of
    // aborting.
    std::panic::set_hook(Box::new(|panic| {
        write_line(format!("thread '{}' {panic}\n", std::thread::current().name().unwrap_or("<unnamed>")));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            write_line(backtrace.to_string());
        }
        flush();
    }));
    Ok(())
}

/// Returns whether systemd has connected standard error to the journal.
fn goes_to_journal() -> bool {
    // The variable is inherited even if standard error was redirected, so its device and inode must match.
    let named = std::env::var("JOURNAL_STREAM").ok();
    named.is_some_and(|named| {
        fstat(io::stderr()).is_ok_and(|found| named == format!("{}:{}", found.st_dev, found.st_ino))
    })
}

/// Creates a [`Line`] writer for each `tracing` event.
struct Lines {
    /// Whether to start each line with its syslog priority, for the systemd journal.
    is_journal: bool,
}

impl MakeWriter<'_> for Lines {
    type Writer = Line;

    fn make_writer(&self) -> Line {
        Line(Vec::new())
    }

    fn make_writer_for(&self, about: &Metadata<'_>) -> Line {
        Line(if self.is_journal { priority(*about.level()).into() } else { Vec::new() })
    }
}

/// Buffers one log line, and writes it in one piece when dropped.
struct Line(Vec<u8>);

impl Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        write_line(std::mem::take(&mut self.0));
    }
}

fn priority(level: Level) -> &'static str {
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        Level::DEBUG | Level::TRACE => "<7>",
    }
}
