//! Point-in-time reads of a backup, from the MVCC history of a temporary store.

use super::{RepairError, backup_file};
use crate::data_dir::repair_work::ScratchDir;
use balsa_shell::timeline::{coverage, stamp_at};
use balsa_store::{DiskRows, SnapshotSink, Store, StoreConfig, StoreError, View};
use balsa_wire::backup::Origin;
use balsa_wire::time::{Moment, format_exactly};
use serde::Serialize;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

/// The length to which a report cuts a key. On Kubernetes, the whole report must fit into 4 KiB.
const NAME_CHARS: usize = 80;

/// An opened backup, and the revision to read it at.
pub(super) struct BackupAtRevision {
    pub(super) view: View,
    pub(super) revision: u64,
    /// The revision and its time, for people.
    pub(super) description: String,
    _store: Store,
    _scratch: ScratchDir,
}

/// The effect of `restore --rewind-to`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct RewindReport {
    /// The target revision of the restore.
    pub revision: u64,
    /// The number of restored keys.
    pub keys: u64,
    /// The number of keys that are omitted because their lease has ended or their lock was released.
    pub omitted: u64,
    /// A description that includes the revision's time and the first omitted keys.
    pub text: String,
}

impl BackupAtRevision {
    /// Opens the keys with `prefix` of the backup in `file` at `moment`, or else at its last revision.
    /// `origin` has the time of a scheduled backup.
    pub(super) fn open(
        file: &Path,
        origin: Option<&Origin>,
        moment: Option<Moment>,
        prefix: &str,
        scratch: ScratchDir,
    ) -> Result<BackupAtRevision, RepairError> {
        let rows = DiskRows::open(&scratch.path().join("state")).map_err(StoreError::from)?;
        let mut store = Store::open(Arc::new(rows), StoreConfig::default())?;
        let mut sink = store.begin_install()?;
        backup_file::read_into(file, &mut sink)?;
        store.install_snapshot(sink.stage()?)?;

        let start = Bound::Included(prefix.as_bytes());
        let view = store.reader().view().with_kept_history((start, start));
        let position = view.position();
        // A backup says nothing about the time after it was taken.
        let known_ms = origin.map(|origin| origin.time_ms).max(position.timeline.map(|times| times.last_ms));

        let moment = moment.unwrap_or(Moment::Revision(position.revision));
        let revision = match moment {
            Moment::Revision(revision) if (position.compacted..=position.revision).contains(&revision) => {
                Ok(revision)
            }
            Moment::Time(ms) if Some(ms) <= known_ms => stamp_at(&view, ms)?.map(|stamp| stamp.revision),
            _ => Err(coverage(&view)?),
        };
        let revision = revision.map_err(|why| RepairError::NotCovered(format!("{moment}: {why}")))?;

        let time =
            view.stamp(revision)?.map_or("time unknown".to_owned(), |stamp| format_exactly(stamp.unix_ms));
        Ok(BackupAtRevision {
            view,
            revision,
            description: format!("revision {revision} ({time})"),
            _store: store,
            _scratch: scratch,
        })
    }

    /// Computes the report with a dry run of the restore.
    pub(super) fn report(&self) -> Result<RewindReport, RepairError> {
        let (_, rewound) = self.view.rewind(self.revision, SnapshotSink::checking())?;
        let mut text = format!("{}, {} keys", self.description, rewound.keys);
        if rewound.omitted > 0 {
            let names = rewound
                .first_omitted
                .iter()
                .map(|key| format!("{:.NAME_CHARS$}", key.escape_ascii().to_string()));
            let names = names.collect::<Vec<_>>().join(", ");
            text += &format!(
                "; omitted because their lease or lock is gone: {} keys, such as {names}",
                rewound.omitted
            );
        }
        Ok(RewindReport { revision: self.revision, keys: rewound.keys, omitted: rewound.omitted, text })
    }
}
