//! Generations. All versions of the tree between two repairs or snapshot installations form a generation.
//! Facts about their rows are kept here, so that they never apply to later rows.

use parking_lot::Mutex;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use bytes::Bytes;

use super::damage::Damage;
use super::failed;
use crate::error::RowStoreError;

/// The file in the keyspace that holds the name of a damaged table. The next start verifies that table before
/// it serves reads.
const SUSPECT_FILE: &str = "suspect";

/// The state that the versions of one generation share.
pub(super) struct Generation {
    suspect_file: PathBuf,
    /// The first damaged file that was found, and the description of its damage.
    damage: OnceLock<(PathBuf, String)>,
    abandoned: Mutex<Option<Range<Bytes>>>,
}

impl Generation {
    pub(super) fn new(keyspace: &Path) -> Generation {
        Generation {
            suspect_file: keyspace.join(SUSPECT_FILE),
            damage: OnceLock::new(),
            abandoned: Mutex::new(None),
        }
    }

    /// Returns a description of the first damaged file that was found.
    pub(super) fn damage(&self) -> Option<&str> {
        self.damage.get().map(|(_, description)| description.as_str())
    }

    /// Returns the first damaged file that was found.
    pub(super) fn damaged_file(&self) -> Option<&Path> {
        self.damage.get().map(|(path, _)| path.as_path())
    }

    /// Returns a function that converts an error of the operation `call`, and records the damage that it
    /// reports.
    pub(super) fn failed(&self, call: &'static str) -> impl Fn(lsm_tree::Error) -> RowStoreError {
        move |error| {
            if let lsm_tree::Error::Io(error) = &error
                && let Some(damage) = Damage::of(error)
                && self.damage.set((damage.path.clone(), damage.to_string())).is_ok()
            {
                // Without this file, the scrub finds the damage again.
                let _ = fs::write(
                    &self.suspect_file,
                    damage.path.file_name().unwrap_or_default().as_encoded_bytes(),
                );
            }
            failed(call)(error)
        }
    }

    /// Returns the ID of the table that an earlier process found damaged.
    pub(super) fn suspect(&self) -> Option<u64> {
        fs::read_to_string(&self.suspect_file).ok()?.parse().ok()
    }

    /// Forgets the table that was found damaged.
    pub(super) fn clear_suspect(&self) {
        // A leftover file only costs one verification at the next start.
        let _ = fs::remove_file(&self.suspect_file);
    }

    /// Replaces the range of rows that compaction may drop, and returns the previous one.
    pub(super) fn swap_abandoned(&self, span: Option<Range<Bytes>>) -> Option<Range<Bytes>> {
        std::mem::replace(&mut self.abandoned.lock(), span)
    }
}
