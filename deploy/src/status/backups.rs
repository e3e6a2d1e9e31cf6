//! The part of the status report about scheduled backups and the restore at installation.

use super::{Finding, Severity};
use crate::observed::{Observed, Set};
use balsa_wire::backup_status::BackupStatus;
use balsa_wire::duration::{format_ms, spoken};

/// Describes the newest backup and the schedule in one line.
pub(super) fn summary(status: &BackupStatus) -> String {
    let newest = match &status.newest {
        Some(newest) => format!("{} old, revision {}", spoken(status.age_ms), newest.revision),
        None => "none known".to_owned(),
    };
    let encrypted = if status.encrypted { ", encrypted" } else { "" };
    format!("{newest} (every {} to {}{encrypted})", format_ms(status.interval_ms), status.destination)
}

/// Returns the advice for backups that fail or are overdue, as the sentence `what` describes.
pub(super) fn advice(what: &str, observed: &Observed) -> String {
    let secret = observed.set.as_ref().and_then(|set| set.backups.secret.as_ref());
    match secret.filter(|_| what.contains("AWS_")) {
        Some(secret) if observed.set.as_ref().is_some_and(|set| set.is_managed) => {
            format!("Correct the Secret {secret}; the operator then restarts the Pods.")
        }
        Some(secret) => format!(
            "The Pods read the Secret {secret} when they start. After you change it, run \
             `kubectl -n {} rollout restart statefulset/{}`.",
            observed.namespace, observed.name
        ),
        None => "See BalsaBackupOld in docs/runbook.md.".to_owned(),
    }
}

/// Describes an installation that has no cluster yet. A rolling update waits for each new Pod to be ready, so
/// it never gets past the first one while the bootstrap is stuck.
pub(super) fn bootstrap(observed: &Observed, set: &Set) -> Finding {
    let pods: Vec<String> =
        observed.pods.iter().map(|pod| format!("{}-{}", observed.name, pod.ordinal)).collect();
    let delete = format!("`kubectl -n {} delete pod {}`", observed.namespace, pods.join(" "));
    let is_outdated = observed.pods.iter().any(|pod| pod.revision != set.revision);

    let next = match (&set.backups.restore_from, &set.backups.secret) {
        // The operator replaces these Pods itself.
        _ if set.is_managed => String::new(),
        _ if is_outdated => {
            format!("Some Pods have older settings, and Kubernetes does not update them now. Run {delete}.")
        }
        (Some(_), Some(secret)) if !pods.is_empty() => {
            format!("If you create or change the Secret {secret}, run {delete} afterwards.")
        }
        _ => String::new(),
    };

    match &set.backups.restore_from {
        Some(from) => Finding {
            severity: Severity::Critical,
            what: format!("No Pod becomes ready until slot 0 has restored a backup from {from}."),
            next,
        },
        // Bootstrap needs every initial member.
        None if observed.pods.iter().any(|pod| pod.failure().is_some()) => Finding {
            severity: Severity::Critical,
            what: "The cluster cannot bootstrap until all its Pods run.".into(),
            next,
        },
        None => Finding { severity: Severity::Note, what: "The cluster is bootstrapping.".into(), next },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::installation;
    use crate::status::diagnose;
    use crate::{scale, upgrade};
    use balsa_wire::backup_status::NewestBackup;

    fn view(age_minutes: u64, has_backup: bool, error: Option<&str>) -> BackupStatus {
        let mut status = BackupStatus::default();
        (status.destination, status.interval_ms) = ("s3://b/".into(), 3_600_000);
        (status.age_ms, status.error) = (age_minutes * 60_000, error.map(str::to_owned));
        status.newest = has_backup.then(|| {
            let mut newest = NewestBackup::default();
            (newest.time_ms, newest.revision) = (1_000_000_000 - status.age_ms, 40);
            newest
        });
        status
    }

    fn with_views(views: [BackupStatus; 3]) -> Observed {
        let mut observed = installation(3, "0 1 2", Some(0));
        observed.set.as_mut().unwrap().backups.secret = Some("s3".into());
        for (pod, view) in observed.pods.iter_mut().zip(views) {
            pod.backups = Some(view);
        }
        observed
    }

    #[test]
    fn shows_the_newest_backup_that_any_node_knows() {
        let report =
            diagnose(&with_views([view(1, false, None), view(12, true, None), view(500, true, None)]));
        let text = report.to_string();
        assert!(text.contains("backup    12 min old, revision 40 (every 1h to s3://b/)\n"), "{text}");
        assert_eq!(report.findings, []);
        assert!(!diagnose(&installation(3, "0 1 2", Some(0))).to_string().contains("backup"));
    }

    #[test]
    fn a_restarted_node_does_not_hide_that_there_is_no_backup() {
        let observed = with_views([view(1, false, None), view(200, false, None), view(2, false, None)]);
        let text = diagnose(&observed).to_string();
        assert!(text.contains("none known") && text.contains("are overdue"), "{text}");
    }

    #[test]
    fn an_error_of_a_follower_is_a_warning_that_blocks_nothing() {
        let failing = view(70, true, Some("check AWS_SECRET_ACCESS_KEY"));
        let observed = with_views([view(69, true, None), view(69, true, None), failing]);
        let report = diagnose(&observed);
        let text = report.to_string();
        assert!(text.contains("check AWS_SECRET_ACCESS_KEY") && text.contains("the Secret s3"), "{text}");
        assert_eq!(report.severity(), Severity::Warning);
        assert!(scale::plan(&observed, 5).is_ok());
        let step = |observed: &Observed| upgrade::next(observed, "balsa:2").unwrap();
        assert_eq!(step(&observed), step(&installation(3, "0 1 2", Some(0))));
    }

    #[test]
    fn overdue_backups_change_the_verdict_and_block_nothing() {
        let observed = with_views([200, 200, 200].map(|age| view(age, true, None)));
        let report = diagnose(&observed);
        assert_eq!(report.severity(), Severity::Warning);
        assert_eq!(report.verdict.unwrap().title, "Scheduled backups are overdue. Writes continue.");

        assert!(observed.is_healthy(3) && scale::plan(&observed, 1).is_ok());
        let step = |observed: &Observed| upgrade::next(observed, "balsa:2").unwrap();
        assert_eq!(step(&observed), step(&installation(3, "0 1 2", Some(0))));
    }

    #[test]
    fn says_why_pods_wait_for_a_restore() {
        let mut observed = installation(3, "", None);
        observed.mark = None;
        observed.set.as_mut().unwrap().backups.restore_from = Some("s3://b/".into());
        observed.pods[0].view.as_mut().unwrap().waiting_for = Some("a backup (the store is down)".into());
        let report = diagnose(&observed);
        let text = report.to_string();
        assert!(
            text.contains("restored a backup from s3://b/") && text.contains("the store is down"),
            "{text}"
        );
        assert!(report.severity() == Severity::Critical && !text.contains("delete pod"), "{text}");
        observed.set.as_mut().unwrap().revision = "new".into();
        let text = diagnose(&observed).to_string();
        assert!(
            text.contains("older settings") && text.contains("delete pod balsa-0 balsa-1 balsa-2"),
            "{text}"
        );
        observed.mark = Some("c1".into());
        assert!(diagnose(&observed).to_string().contains("To restore the newest one in s3://b/"));
    }
}
