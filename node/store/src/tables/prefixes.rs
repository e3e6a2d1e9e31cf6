//! The table of prefix rules.
//!
//! Invariants: no prefix whose history is kept contains another such prefix, and no floor is above the
//! compacted revision.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::command::{EACH_FOLDER, PrefixRule};
use crate::error::StoreError;
use crate::format::rows::{self, TABLE_PREFIXES};
use crate::position::Position;
use crate::row_store::RowSnapshot;

/// A prefix rule and its replicated state, as stored in its row.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PrefixState {
    /// The rule's settings.
    #[prost(message, required, tag = "1")]
    pub rule: PrefixRule,
    /// While the existing keys are being counted for a quota, the first key that is not counted yet.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub uncounted: Option<Bytes>,
    /// The extent of the kept history, if the rule keeps any.
    #[prost(message, optional, tag = "3")]
    pub kept: Option<KeptHistory>,
}

/// The extent of a prefix's kept history.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct KeptHistory {
    /// The index of the log entry that began to keep this history.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The *floor*: the oldest revision at which the prefix can be read.
    #[prost(uint64, tag = "2")]
    pub floor: u64,
    /// A Unix time in milliseconds at which the floor had already been written.
    #[prost(uint64, optional, tag = "3")]
    pub floor_ms: Option<u64>,
}

impl KeptHistory {
    /// Returns the history from `floor` on, which must not be above the compacted revision of `position`.
    pub(crate) fn from_floor(id: u64, floor: u64, position: &Position) -> KeptHistory {
        KeptHistory { id, floor, floor_ms: position.timeline.map(|times| times.first_ms) }
    }
}

impl PrefixState {
    /// Returns this state for a store at `position` that has discarded all its history.
    pub(crate) fn without_history(&self, position: &Position) -> PrefixState {
        let kept = self.kept.map(|kept| KeptHistory::from_floor(kept.id, position.compacted, position));
        PrefixState { kept, ..self.clone() }
    }
}

/// All prefix rules.
#[derive(Clone, Debug, Default)]
pub struct PrefixRules {
    by_prefix: BTreeMap<Bytes, PrefixState>,
    /// No prefix is longer than this.
    longest: usize,
    /// The number of rules whose keys are being counted.
    counting: usize,
}

impl PrefixRules {
    pub(crate) fn open(row_store: &dyn RowSnapshot) -> Result<PrefixRules, StoreError> {
        let mut rules = PrefixRules::default();
        for row in row_store.scan(Bound::Included(&[TABLE_PREFIXES]), Bound::Excluded(&[TABLE_PREFIXES + 1]))
        {
            let (key, row) = row?;
            rules.set(&key[1..], Some(rows::decode(&key, row)?));
        }
        Ok(rules)
    }

    /// Returns all rules by prefix.
    pub fn all(&self) -> &BTreeMap<Bytes, PrefixState> {
        &self.by_prefix
    }

    /// Returns the prefixes whose history is kept.
    pub fn kept(&self) -> impl Iterator<Item = (&Bytes, KeptHistory)> {
        self.by_prefix.iter().filter_map(|(prefix, state)| Some((prefix, state.kept?)))
    }

    /// Returns the prefix that keeps the history of a key.
    pub fn keeping(&self, key: &[u8]) -> Option<(&Bytes, KeptHistory)> {
        self.covering(key).find_map(|(prefix, state)| Some((prefix, state.kept?)))
    }

    /// Returns the oldest revision at which any kept prefix can be read, or `u64::MAX` if there is none.
    pub(crate) fn lowest_floor(&self) -> u64 {
        self.kept().map(|(_, kept)| kept.floor).min().unwrap_or(u64::MAX)
    }

    /// Returns the rules for the prefixes of a key, shortest first. [`EACH_FOLDER`] is not a prefix.
    pub(crate) fn covering(&self, key: &[u8]) -> impl Iterator<Item = (&Bytes, &PrefixState)> {
        let slashes = (0..key.len().min(self.longest)).filter(|at| key[*at] == b'/');
        let prefixes = slashes.map(|at| &key[..=at]).filter(|prefix| *prefix != EACH_FOLDER);
        prefixes.filter_map(|prefix| self.by_prefix.get_key_value(prefix))
    }

    /// Returns the rules whose keys are being counted.
    pub(crate) fn counting(&self) -> impl Iterator<Item = &Bytes> {
        let counting = self.by_prefix.iter().filter(|(_, state)| state.uncounted.is_some());
        counting.take(self.counting).map(|(prefix, _)| prefix)
    }

    /// Sets or removes a rule.
    pub(crate) fn set(&mut self, prefix: &[u8], state: Option<PrefixState>) {
        let old = self.by_prefix.remove(prefix);
        self.counting -= usize::from(old.is_some_and(|old| old.uncounted.is_some()));

        if let Some(state) = state {
            self.counting += usize::from(state.uncounted.is_some());
            self.longest = self.longest.max(prefix.len());
            self.by_prefix.insert(Bytes::copy_from_slice(prefix), state);
        }
    }
}
