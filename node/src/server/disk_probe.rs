//! Disk probe: a small synced write while the log is idle, so that status shows a slow or hung disk before a
//! write needs it.

use balsa_engine::Event;
use balsa_engine::health::PROBE_INTERVAL_MS;
use balsa_shell::metrics::Metrics;
use balsa_shell::threads::Arrival;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

const FILE: &str = "disk-probe";
const INTERVAL: Duration = Duration::from_millis(PROBE_INTERVAL_MS);

/// Probes the disk of the data directory and reports each result to the engine, until dropped.
pub(super) async fn run(data: PathBuf, inputs: mpsc::Sender<Arrival>, metrics: Arc<Metrics>) {
    let report = async |took: Duration| {
        let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        // Sending to the engine fails only during shutdown.
        let _ = inputs.send(Arrival::Event(Event::DiskProbed { took_ms })).await;
    };

    loop {
        // While the log is syncing, its own writes show the disk's state.
        let syncs = metrics.fsync_seconds.get_sample_count();
        sleep(INTERVAL).await;
        if metrics.fsync_seconds.get_sample_count() != syncs {
            continue;
        }

        let path = data.join(FILE);
        let started = Instant::now();
        let (done, mut result) = oneshot::channel();
        // Probe the disk on a detached thread: at shutdown, the runtime would wait for a blocking task that
        // is stuck on a hung disk.
        if std::thread::Builder::new().spawn(move || done.send(write_and_sync(&path))).is_err() {
            continue;
        }

        // A probe that hangs is reported at every interval, with its duration so far.
        let result = loop {
            match timeout(INTERVAL, &mut result).await {
                Ok(result) => break result,
                Err(_) => report(started.elapsed()).await,
            }
        };
        match result {
            Ok(Ok(took)) => report(took).await,
            failure => {
                tracing::debug!(?failure, "the disk probe failed");
                report(Duration::MAX).await;
            }
        }
    }
}

fn write_and_sync(path: &Path) -> io::Result<Duration> {
    let started = Instant::now();
    let mut file = File::options().create(true).write(true).truncate(false).mode(0o600).open(path)?;
    file.write_all(b"\n")?;
    file.sync_data()?;
    Ok(started.elapsed())
}
