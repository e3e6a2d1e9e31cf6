//! The scheduled backups in `balsa status`.
//!
//! Each node reports only the errors of its own attempts, and a directory may be local to each node, so the
//! status combines the reports of all nodes.

use balsa_client::internal::NodeStatus;
use balsa_wire::backup_status::BackupStatus;
use balsa_wire::cluster::Phase;
use balsa_wire::duration::{format_ms, spoken};
use std::collections::BTreeMap;

/// The reports of the nodes that have a backup destination, by slot.
pub(super) type Backups = BTreeMap<u32, BackupStatus>;

/// Returns a running node's slot and its report, if it has a backup destination.
pub(super) fn of(NodeStatus { state, .. }: &NodeStatus) -> Option<(u32, BackupStatus)> {
    let report = state.backups.clone()?;
    (state.phase == Phase::Running).then_some((state.slot, report))
}

/// Returns a line about the schedule and the newest backup, followed by a line for each distinct error.
pub(super) fn describe(backups: &Backups) -> Vec<String> {
    let Some(report) = BackupStatus::merge(backups.values()) else { return Vec::new() };

    let newest = match &report.newest {
        Some(newest) => {
            format!("the newest is {} old, at revision {}", spoken(report.age_ms), newest.revision)
        }
        None => "none is known".to_owned(),
    };
    let mut lines = vec![format!(
        "{newest}{}; every {} to {}, {}",
        if report.is_overdue() { " (overdue)" } else { "" },
        format_ms(report.interval_ms),
        report.destination,
        if report.encrypted { "encrypted" } else { "not encrypted" },
    )];
    lines.extend(report.notes.iter().cloned());

    let mut errors: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (slot, report) in backups {
        if let Some(error) = &report.error {
            errors.entry(error).or_default().push(slot.to_string());
        }
    }
    for (error, slots) in errors {
        let noun = if slots.len() == 1 { "slot" } else { "slots" };
        lines.push(format!("error at {noun} {}: {error}", slots.join(", ")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn are_overdue(backups: &Backups) -> bool {
        BackupStatus::merge(backups.values()).is_some_and(|merged| merged.is_overdue())
    }

    fn report(age_ms: u64, revision: Option<u64>, error: Option<&str>) -> BackupStatus {
        let newest = revision.map(|it| json!({ "name": "n", "time_ms": 1, "revision": it, "bytes": 1 }));
        let report = json!({
            "destination": "/b", "interval_ms": 10_000, "encrypted": true, "age_ms": age_ms, "newest": newest, "error": error,
        });
        serde_json::from_value(report).unwrap()
    }

    #[test]
    fn the_newest_backup_and_every_error_are_shown() {
        let backups = Backups::from([
            (0, report(50_000, Some(3), Some("full"))),
            (1, report(5_000, Some(7), None)),
            (2, report(0, None, Some("full"))),
            (3, report(0, None, Some("no key"))),
        ]);
        let expected = [
            "the newest is 5 s old, at revision 7; every 10s to /b, encrypted",
            "error at slots 0, 2: full",
            "error at slot 3: no key",
        ];
        assert_eq!(describe(&backups), expected);
        assert!(!are_overdue(&backups));
        assert!(describe(&Backups::new()).is_empty() && !are_overdue(&Backups::new()));
    }

    #[test]
    fn a_restarted_node_does_not_hide_overdue_backups() {
        let restarted = report(0, None, None);
        for (other, newest) in [(Some(3), "the newest is 31 s old, at revision 3"), (None, "none is known")] {
            let backups = Backups::from([(0, restarted.clone()), (1, report(31_000, other, None))]);
            assert!(are_overdue(&backups));
            assert_eq!(describe(&backups), [format!("{newest} (overdue); every 10s to /b, encrypted")]);
        }
    }
}
