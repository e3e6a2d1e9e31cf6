//! Listening for signals. Handlers are required because the kernel does not deliver unhandled signals to PID
//! 1 of a container.

use crate::error::CliError;
use rustix::process::Signal;
use std::sync::Once;
use std::task::Poll;
use tokio::signal::unix::{self, SignalKind};

/// The signals that ask a process to stop.
const STOPS: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::TERM];
/// The signals that report this process's own faults, pipes and children.
const OWN: [Signal; 6] = [Signal::BUS, Signal::CHILD, Signal::FPE, Signal::ILL, Signal::PIPE, Signal::SEGV];
/// The signals with which a terminal suspends a job.
const SUSPENDS: [Signal; 3] = [Signal::TSTP, Signal::TTIN, Signal::TTOU];
/// The highest signal number on any supported system.
const NUMBER_MAX: i32 = 64;

/// The listeners for a set of signals.
pub(crate) struct Signals {
    listeners: Vec<(i32, unix::Signal)>,
    /// The signals that this process was started to ignore, but listens for.
    ignored: Vec<Signal>,
    /// The signal that the user has declared as the one that stops the child.
    stop: Option<Signal>,
    had_terminal: bool,
    was_received: bool,
}

/// A signal that has arrived.
#[derive(Clone, Copy)]
pub(crate) struct Received {
    pub(crate) number: i32,
    /// Whether a key such as Ctrl-C sent it to all processes in the foreground.
    pub(crate) is_from_terminal: bool,
    /// Whether it is the signal that `--stop-signal` names.
    pub(crate) is_declared_stop: bool,
    is_terminal_gone: bool,
}

impl Received {
    pub(crate) fn is(self, signal: Signal) -> bool {
        self.number == signal.as_raw()
    }

    /// Returns whether the signal means "stop".
    pub(crate) fn asks_to_stop(self) -> bool {
        is_among(self.number, &STOPS) || self.is_declared_stop || self.is_hangup()
    }

    /// Returns whether the signal reports that the terminal is gone. Any other SIGHUP means "reload".
    pub(crate) fn is_hangup(self) -> bool {
        self.is(Signal::HUP) && self.is_terminal_gone
    }

    /// Returns whether the signal ends a process that has no handler for it.
    pub(crate) fn is_fatal(self) -> bool {
        !is_among(self.number, &[Signal::CONT, Signal::URG, Signal::WINCH])
            && !is_among(self.number, &SUSPENDS)
    }
}

impl Signals {
    /// Listens for SIGINT, SIGTERM and SIGHUP.
    pub(crate) fn for_shutdown() -> Result<Signals, CliError> {
        Signals::listen([Signal::INT, Signal::TERM, Signal::HUP].map(Signal::as_raw))
    }

    /// Listens for every signal that can be passed on to a child. On a terminal, Ctrl-Z still suspends both.
    pub(crate) fn for_child() -> Result<Signals, CliError> {
        static NOTING: Once = Once::new();
        NOTING.call_once(balsa_sys::note_terminal_signals);

        let has_terminal = has_terminal();
        let is_left_alone =
            |number: &i32| is_among(*number, &OWN) || has_terminal && is_among(*number, &SUSPENDS);
        Signals::listen((1..=NUMBER_MAX).filter(|number| !is_left_alone(number)))
    }

    /// Like [`Signals::for_child`], but also catches the signals that would suspend this process, and those that
    /// it was started to ignore. The service may have handlers for them. SIGTERM arrives as `stop`, if that is given.
    pub(crate) fn for_service(stop: Option<Signal>) -> Result<Signals, CliError> {
        let catchable =
            (1..=NUMBER_MAX).filter(|number| !is_among(*number, &OWN) && !is_among(*number, &STOPS));
        let ignored =
            catchable.filter_map(Signal::from_named_raw).filter(|signal| balsa_sys::ignores(*signal));
        let ignored: Vec<Signal> = ignored.collect();

        let mut signals = Signals::for_child()?;
        for number in SUSPENDS.iter().chain(&ignored).map(|signal| signal.as_raw()) {
            if signals.listeners.iter().all(|(other, _)| *other != number) {
                signals
                    .listeners
                    .extend(unix::signal(SignalKind::from_raw(number)).map(|listener| (number, listener)));
            }
        }
        Ok(Signals { ignored, stop, ..signals })
    }

    /// Makes a command start with the signals ignored that this process started with, as under `nohup`.
    pub(crate) fn pass_ignored_to(&self, command: &mut std::process::Command) {
        balsa_sys::ignore_signals(command, self.ignored.clone());
    }

    /// Skips the signals that cannot be caught, and those that are ignored, as SIGHUP is under `nohup`.
    fn listen(numbers: impl IntoIterator<Item = i32>) -> Result<Signals, CliError> {
        let mut listeners = Vec::new();
        for number in numbers {
            let is_required = is_among(number, &STOPS);
            if !is_required && Signal::from_named_raw(number).is_some_and(balsa_sys::ignores) {
                continue;
            }

            match unix::signal(SignalKind::from_raw(number)) {
                Ok(listener) => listeners.push((number, listener)),
                Err(error) if is_required => {
                    return Err(CliError::Failed(format!("cannot handle signals: {error}")));
                }
                Err(_) => {}
            }
        }
        Ok(Signals {
            listeners,
            ignored: Vec::new(),
            stop: None,
            had_terminal: has_terminal(),
            was_received: false,
        })
    }

    /// Awaits one step of a longer operation, so that its outcome can be reported. Only a second signal
    /// abandons it.
    pub(crate) async fn finish<T>(&mut self, step: impl Future<Output = T>) -> Option<T> {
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

    /// Returns whether a signal has arrived during [`Signals::finish`].
    pub(crate) fn was_received(&self) -> bool {
        self.was_received
    }

    pub(crate) async fn recv(&mut self) -> Received {
        let number = std::future::poll_fn(|context| {
            let mut all = self.listeners.iter_mut();
            let ready =
                all.find_map(|(number, listener)| listener.poll_recv(context).is_ready().then_some(*number));
            ready.map_or(Poll::Pending, Poll::Ready)
        });
        let number = number.await;

        let is_terminal_gone = self.had_terminal && !has_terminal() && !self.ignored.contains(&Signal::HUP);
        let is_from_terminal = balsa_sys::was_from_terminal(number);

        // A terminal sends SIGWINCH when it is resized.
        let declared = self.stop.filter(|stop| is_among(number, &[Signal::TERM, *stop]) && !is_from_terminal);
        Received {
            number: declared.map_or(number, Signal::as_raw),
            is_from_terminal,
            is_declared_stop: declared.is_some(),
            is_terminal_gone,
        }
    }

    /// Waits for a signal that means "stop", and drops all others.
    pub(crate) async fn asked_to_stop(&mut self) -> Received {
        loop {
            let received = self.recv().await;
            if received.asks_to_stop() {
                return received;
            }
        }
    }

    /// Waits for a signal that ends a command while it has no child.
    pub(crate) async fn stopped(&mut self) -> Received {
        loop {
            let received = self.recv().await;
            if received.asks_to_stop() || (received.is(Signal::HUP) && !self.ignored.contains(&Signal::HUP)) {
                return received;
            }
        }
    }
}

/// Returns whether this process has a controlling terminal.
pub(crate) fn has_terminal() -> bool {
    std::fs::File::open("/dev/tty").is_ok()
}

fn is_among(number: i32, signals: &[Signal]) -> bool {
    signals.iter().any(|signal| signal.as_raw() == number)
}
