//! Verification of the file to restore from.

use crate::{Failure, Outcome};
use balsa_etcd_snapshot::{Authentication, Snapshot, Summary, is_snapshot};
use balsa_wire::backup::BackupAnswer;
use std::fmt;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// A verified file to restore from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Source {
    /// A Balsa backup.
    Backup(BackupAnswer),
    /// An etcd snapshot, and whether the new cluster requires authentication.
    Etcd(Summary, Authentication),
}

/// Reads and verifies a whole backup or etcd snapshot. The sizes of a snapshot's keys and values are checked later, by the
/// maintenance Pod, which has the nodes' settings.
pub fn check(file: &Path, chosen: Option<Authentication>) -> Outcome<Source> {
    if file.as_os_str() == "-" || file.metadata().is_ok_and(|data| !data.is_file()) {
        let what = "the backup must be a file, not a pipe, because it is verified first and then read again";
        return Err(Failure(format!("{}: {what}", file.display())));
    }
    let failure = |error: &dyn fmt::Display| Failure(format!("{}: {error}", file.display()));
    if let Some(snapshot) = open_if_snapshot(file) {
        let summary =
            Snapshot::open(snapshot).and_then(|it| it.summary()).map_err(|error| failure(&error))?;
        let choice = summary.authentication(chosen).map_err(|error| failure(&error))?;
        return Ok(Source::Etcd(summary, choice));
    }
    let backup = balsa_client::verify_backup(file).map_err(|error| failure(&error))?;
    match chosen {
        None => Ok(Source::Backup(backup)),
        Some(_) => Err(failure(&"--auth is only for etcd snapshots. A Balsa backup contains its own roles")),
    }
}

/// Opens a file if it starts like an etcd snapshot.
fn open_if_snapshot(path: &Path) -> Option<File> {
    let (file, mut start) = (File::open(path).ok()?, [0; 64]);
    file.read_exact_at(&mut start, 0).ok()?;
    is_snapshot(&start).then_some(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_backup_files() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("backup");
        assert!(check(&file, None).unwrap_err().to_string().contains("backup: "));
        std::fs::write(&file, "no backup at all").unwrap();
        assert!(check(&file, None).is_err());
        for pipe in ["-", "/dev/null"] {
            assert!(
                check(Path::new(pipe), None).unwrap_err().to_string().contains("must be a file"),
                "{pipe}"
            );
        }
    }
}
