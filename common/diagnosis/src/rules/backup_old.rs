//! `BalsaBackupOld`: scheduled backups fail or are overdue.

use super::FindingCode;
use crate::facts::StatusFacts;
use balsa_wire::backup_status::BackupStatus;
use balsa_wire::duration::spoken;
use balsa_wire::verdict::{Finding, Tone};

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    Vec::from_iter(facts.backups.as_ref().and_then(describe))
}

/// Returns the finding about the backups, if there is one. It is a note until they are overdue.
pub(crate) fn describe(backups: &BackupStatus) -> Option<Finding> {
    let problem = match &backups.error {
        Some(error) => format!("Scheduled backups have a problem: {}.", error.trim_end_matches('.')),
        None if backups.is_overdue() => format!("Scheduled backups to {} are overdue.", backups.destination),
        None => return None,
    };
    let newest = match backups.newest {
        Some(_) => format!("The newest backup is {} old.", spoken(backups.age_ms)),
        None => "This node knows of no backup.".to_owned(),
    };
    let finding = FindingCode::BackupOld.about(&[], Tone::Warning, format!("{problem} {newest}"), Vec::new());
    Some(Finding { for_ms: backups.is_overdue().then_some(backups.age_ms), ..finding })
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_wire::backup_status::NewestBackup;

    #[test]
    fn an_error_is_reported_at_once_and_silence_after_three_intervals() {
        let sentence = |status: &BackupStatus| describe(status).map(|finding| finding.sentence);
        let mut status = BackupStatus::default();
        (status.destination, status.interval_ms, status.age_ms) = ("/b".into(), 1_000, 3_000);
        assert_eq!(sentence(&status), None);
        status.age_ms = 4_000;
        assert_eq!(
            sentence(&status).unwrap(),
            "Scheduled backups to /b are overdue. This node knows of no backup."
        );
        (status.age_ms, status.newest, status.error) =
            (2_000, Some(NewestBackup::default()), Some("full".into()));
        assert_eq!(
            sentence(&status).unwrap(),
            "Scheduled backups have a problem: full. The newest backup is 2 s old."
        );
    }
}
