//! The signals that stop a long-running command.

use super::error::CliError;
use tokio::signal::unix::{self, SignalKind};

/// Listeners for SIGINT, SIGTERM and SIGHUP. Handlers are required because the kernel does not deliver unhandled
/// signals to PID 1 of a container.
pub(super) struct ShutdownSignals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    /// The SIGHUP listener, or `None` if SIGHUP was set to be ignored, as under `nohup`.
    hangup: Option<unix::Signal>,
    was_received: bool,
}

impl ShutdownSignals {
    pub(super) fn listen() -> Result<ShutdownSignals, CliError> {
        let listen = |kind| {
            unix::signal(kind).map_err(|error| CliError::Failed(format!("cannot handle signals: {error}")))
        };
        let hangup = if balsa_sys::ignores_hangups() { None } else { Some(listen(SignalKind::hangup())?) };
        let (interrupt, terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
        Ok(ShutdownSignals { interrupt, terminate, hangup, was_received: false })
    }

    /// Awaits one step of a longer operation, so that its outcome can be reported. Only a second signal abandons it.
    pub(super) async fn finish<T>(&mut self, step: impl Future<Output = T>) -> Option<T> {
        let mut step = std::pin::pin!(step);
        loop {
            tokio::select! {
                biased;
                _ = self.recv() => {
                    if std::mem::replace(&mut self.was_received, true) {
                        return None;
                    }
                }
                done = &mut step => return Some(done),
            }
        }
    }

    /// Returns whether a signal has arrived during [`ShutdownSignals::finish`].
    pub(super) fn was_received(&self) -> bool {
        self.was_received
    }

    pub(super) async fn recv(&mut self) -> SignalKind {
        let hung_up = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = hung_up => SignalKind::hangup(),
            _ = self.interrupt.recv() => SignalKind::interrupt(),
            _ = self.terminate.recv() => SignalKind::terminate(),
        }
    }
}
