//! Pins: the backups and long reads that hold one state of the store for as long as their client takes.
//!
//! Files that compaction has replaced stay on the disk while such a state uses them. That is harmless while
//! there is space. Otherwise, the server [charges](Pins::charge) the pins for the time, and each is cancelled
//! once its [`GRACE`] is used up. A pin's owner must notice that without being polled by its client.

use balsa_engine::limit::Limit;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;

/// The total time for which a pin may hold up disk space. A throttled client's retries outlast it.
pub(crate) const GRACE: Duration = Duration::from_secs(5);
/// Status names a pin once it has held up disk space for this long.
const NAMED_AFTER: Duration = Duration::from_secs(1);

/// The purpose of a pin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PinKind {
    Backup,
    ScheduledBackup,
    LongRead,
}

impl PinKind {
    fn describe(self) -> &'static str {
        match self {
            PinKind::Backup => "a backup download",
            PinKind::ScheduledBackup => "a scheduled backup",
            PinKind::LongRead => "a read of many keys",
        }
    }
}

/// The registry of this node's pins.
#[derive(Default)]
pub struct Pins(Mutex<Vec<Registered>>);

struct Registered {
    kind: PinKind,
    /// The time for which the pin has held up disk space.
    charged: Duration,
    /// The channel to the pin's owner. It closes when the owner is done.
    is_cancelled: watch::Sender<bool>,
}

impl Pins {
    /// Registers a pin until the result is dropped.
    pub(crate) fn register(&self, kind: PinKind) -> FilePin {
        let (is_cancelled, receiver) = watch::channel(false);
        let mut pins = self.0.lock();
        pins.retain(|pin| !pin.is_cancelled.is_closed());
        pins.push(Registered { kind, charged: Duration::ZERO, is_cancelled });
        FilePin(receiver)
    }

    /// Records that the pins have held up disk space for another `time`, and cancels those that are overdue.
    /// Returns their descriptions for status.
    pub fn charge(&self, time: Duration) -> BTreeSet<&'static str> {
        let mut pins = self.0.lock();
        pins.retain(|pin| !pin.is_cancelled.is_closed());
        for pin in pins.iter_mut() {
            pin.charged += time;
            if pin.charged >= GRACE {
                pin.is_cancelled.send_replace(true);
            }
        }
        pins.iter().filter(|pin| pin.charged >= NAMED_AFTER).map(|pin| pin.kind.describe()).collect()
    }
}

/// A registered pin. Its owner must drop its state of the store soon after it is cancelled.
#[derive(Clone)]
pub(crate) struct FilePin(watch::Receiver<bool>);

impl FilePin {
    /// Fails if the pin has been cancelled.
    pub(crate) fn check(&self) -> Result<(), Limit> {
        if *self.0.borrow() { Err(Limit::PinnedFiles) } else { Ok(()) }
    }

    /// Waits until the pin is cancelled.
    pub(crate) async fn cancelled(&mut self) {
        // The channel closes only with the service.
        let _ = self.0.wait_for(|is_cancelled| *is_cancelled).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pin_is_named_and_then_cancelled_by_its_own_time() {
        let pins = Pins::default();
        let backup = pins.register(PinKind::Backup);
        assert!(pins.charge(NAMED_AFTER / 2).is_empty());
        assert_eq!(Vec::from_iter(pins.charge(NAMED_AFTER / 2)), ["a backup download"]);
        assert_eq!(backup.check(), Ok(()));

        let read = pins.register(PinKind::LongRead);
        assert_eq!(pins.charge(GRACE - NAMED_AFTER).len(), 2);
        assert_eq!((backup.check(), read.check()), (Err(Limit::PinnedFiles), Ok(())));

        drop(backup);
        assert_eq!(Vec::from_iter(pins.charge(Duration::ZERO)), ["a read of many keys"]);
    }
}
