//! The rules of a rollout, without I/O. Each instance applies them to the shared [`State`] with a compare-and-swap.
//!
//! Invariant: an instance starts its command with other settings than `good` only while it has the turn.

use serde::{Deserialize, Serialize};

#[cfg(test)]
mod tests;

/// Identifies a state of the settings, without revealing any value. A put raises `newest`, and a deletion alone
/// lowers `keys`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Version {
    /// The highest revision of a key.
    newest: u64,
    keys: usize,
    /// A revision at which the settings were in this state. It orders versions, but does not distinguish them.
    pub(crate) read_at: u64,
}

impl Version {
    /// Returns the version of the keys with these revisions.
    pub(crate) fn new(revisions: &[u64], read_at: u64) -> Version {
        let newest = revisions.iter().copied().max().unwrap_or_default();
        Version { newest, keys: revisions.len(), read_at: read_at.max(newest) }
    }

    fn is_before(self, other: Version) -> bool {
        self != other && self.read_at < other.read_at
    }
}

impl PartialEq for Version {
    fn eq(&self, other: &Version) -> bool {
        (self.newest, self.keys) == (other.newest, other.keys)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct State {
    /// The folders with the settings.
    pub(crate) prefixes: Vec<String>,
    /// The newest version that has passed on an instance.
    pub(crate) good: Option<Version>,
    /// The version that replaces `good` if that fails on another instance.
    previous: Option<Version>,
    pub(crate) turn: Option<Turn>,
    stop: Option<Stop>,
}

/// The right of one instance to restart.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Turn {
    pub(crate) instance: String,
    version: Version,
}

/// The failure that has stopped the rollout of a version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Stop {
    version: Version,
    pub(crate) instance: String,
    /// The cause, or `None` if the instance has disappeared. It may then still return, and pass.
    why: Option<String>,
}

impl Stop {
    pub(crate) fn may_end(&self) -> bool {
        self.why.is_none()
    }

    pub(crate) fn why(&self) -> &str {
        self.why.as_deref().unwrap_or("it has ended or lost contact during its restart")
    }
}

/// The variables of an instance's command, compared with those of the latest version.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Variables {
    /// The command has not started yet.
    None,
    Different,
    /// They are equal, and come from this version.
    Equal(Version),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The command has the latest version already.
    Current,
    /// The instance has the turn, and starts its command with the latest version.
    Try,
    /// A running command keeps its variables, and any other one starts with the good version.
    Hold,
}

impl State {
    pub(crate) fn new(prefixes: &[String]) -> State {
        State { prefixes: prefixes.to_vec(), ..State::default() }
    }

    pub(crate) fn stop_of(&self, version: Version) -> Option<&Stop> {
        self.stop.as_ref().filter(|stop| stop.version == version)
    }

    pub(crate) fn stopped_version(&self) -> Option<Version> {
        self.stop.as_ref().map(|stop| stop.version)
    }

    /// Applies the stop to a later version with the same variables.
    pub(crate) fn extend_stop(&mut self, version: Version) {
        if let Some(stop) = &mut self.stop {
            stop.version = version;
        }
    }

    /// Returns the version to go back to if `tried` fails.
    pub(crate) fn fallback_for(&self, tried: Version) -> Option<Version> {
        if self.good == Some(tried) { self.previous } else { self.good }
    }

    /// Stops the rollout if the instance that has the turn is gone. The new settings may have killed its host.
    pub(crate) fn notice_loss(&mut self, is_present: impl Fn(&str) -> bool) {
        if let Some(turn) = self.turn.take_if(|turn| !is_present(&turn.instance)) {
            self.halt(Stop { version: turn.version, instance: turn.instance, why: None });
        }
    }

    /// Decides for an instance that is not restarting. Only one that the others see as present can get the turn.
    pub(crate) fn decide(
        &mut self,
        instance: &str,
        is_present: bool,
        own: Variables,
        latest: Version,
    ) -> Decision {
        self.release(instance);
        let has_no_choice = own == Variables::None && self.good.is_none();
        let is_stopped = self.stop_of(latest).is_some() && !has_no_choice;

        match own {
            Variables::Equal(_) if is_stopped => Decision::Current,
            Variables::Equal(own) => {
                // The same variables must not become their own fallback.
                if self.good == Some(own) && own.is_before(latest) {
                    self.good = Some(latest);
                }
                self.accept(latest);
                Decision::Current
            }
            Variables::None if self.good == Some(latest) => Decision::Hold,
            _ if is_stopped || self.turn.is_some() || !is_present => Decision::Hold,
            _ => {
                self.stop = None;
                self.turn = Some(Turn { instance: instance.to_owned(), version: latest });
                Decision::Try
            }
        }
    }

    pub(crate) fn pass(&mut self, instance: &str, version: Version) {
        self.release(instance);
        self.stop.take_if(|stop| stop.version == version && stop.instance == instance && stop.may_end());
        if self.stop_of(version).is_none() {
            self.accept(version);
        }
    }

    /// Stops the rollout of a version. The instance keeps its turn, because it has to restart once more.
    pub(crate) fn fail(&mut self, instance: &str, version: Version, why: &str) {
        self.halt(Stop { version, instance: instance.to_owned(), why: Some(why.to_owned()) });
    }

    /// Gives up the turn of an instance that ends. If it `is_trying` a version that has passed nowhere, it keeps
    /// the turn, which stops the rollout: its supervisor may have ended it because of that version.
    pub(crate) fn leave(&mut self, instance: &str, is_trying: bool) {
        if !is_trying || self.turn.as_ref().is_some_and(|turn| Some(turn.version) == self.good) {
            self.release(instance);
        }
    }

    fn release(&mut self, instance: &str) {
        self.turn.take_if(|turn| turn.instance == instance);
    }

    fn accept(&mut self, version: Version) {
        if self.good.is_none_or(|good| good.is_before(version)) {
            self.previous = self.good.replace(version);
        }
        self.stop.take_if(|stop| stop.version.is_before(version));
    }

    fn halt(&mut self, new: Stop) {
        self.previous.take_if(|previous| *previous == new.version);
        if self.good == Some(new.version) && self.previous.is_some() {
            self.good = self.previous.take();
        }

        // The first failure of the newest version is the one to show.
        let is_outdated =
            |old: &Stop| old.version.is_before(new.version) || (old.version == new.version && old.may_end());
        if self.stop.as_ref().is_none_or(is_outdated) {
            self.stop = Some(new);
        }
    }
}
