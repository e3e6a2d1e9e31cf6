//! Deleting the decrypted copies of a backup when a signal ends `restore` or `export`.

use parking_lot::Mutex;
use rustix::process::Signal;
use std::path::{Path, PathBuf};
use std::{fs, io, thread};
use tokio::signal::unix::{SignalKind, signal};

/// The signals that terminals, `timeout`, service managers and resource limits send, and that end a process
/// by default.
const SIGNALS: [Signal; 8] = [
    Signal::INT,
    Signal::TERM,
    Signal::HUP,
    Signal::QUIT,
    Signal::ALARM,
    Signal::USR1,
    Signal::USR2,
    Signal::XCPU,
];
/// How often to try to delete a directory to which other threads still add files.
const ATTEMPTS: usize = 100;

/// The temporary files and directories that this process has created.
static PATHS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Calls `create` for a temporary file or directory, which a signal then deletes.
pub(crate) fn create<T>(path: &Path, create: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let mut paths = PATHS.lock();
    paths.push(path.to_owned());
    create()
}

/// Makes signals delete the temporary files before they end the process. Ignored signals stay ignored.
pub fn delete_on_signals() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    {
        let _context = runtime.enter();
        // With a handler, which outlives its listener, a write beyond `ulimit -f` fails instead of killing
        // the process.
        drop(signal(SignalKind::from_raw(Signal::XFSZ.as_raw()))?);

        for number in SIGNALS.into_iter().filter(|number| !balsa_sys::ignores(*number)) {
            let mut listener = signal(SignalKind::from_raw(number.as_raw()))?;
            runtime.spawn(async move {
                listener.recv().await;
                // The lock is never released, so no new file appears.
                let paths = PATHS.lock();
                for path in paths.iter() {
                    let _ = fs::remove_file(path); // fails for a directory
                    (0..ATTEMPTS).find(|_| !path.exists() || fs::remove_dir_all(path).is_ok());
                }
                balsa_sys::die_of(number);
            });
        }
    }

    // The commands are synchronous, so the listeners need a thread of their own.
    thread::Builder::new()
        .name("signals".into())
        .spawn(move || runtime.block_on(std::future::pending::<()>()))
        .map(drop)
}
