//! The retention policy: the last 3 backups, and the newest of each of the last 24 hours, 7 days and 5 weeks.
//!
//! Only periods that have a backup are counted, so neither an outage nor a wrong clock expires many backups at once.
//! Periods are in UTC, and weeks start on Monday.

use crate::{BackupName, Catalog, Lineage};
use std::collections::BTreeSet;

const LAST: usize = 3;
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The length of each kind of period, and the number of such periods to keep a backup for.
const PERIODS: [(u64, usize); 3] = [(HOUR_MS, 24), (DAY_MS, 7), (7 * DAY_MS, 5)];
/// The time from a Monday to the start of Unix time, a Thursday.
const SINCE_MONDAY_MS: u64 = 3 * DAY_MS;

/// Returns the verified backups of `lineage` that the policy does not keep.
pub(crate) fn expired(catalog: &Catalog, lineage: &Lineage) -> Vec<BackupName> {
    let own =
        catalog.backups.iter().filter(|backup| backup.is_verified && lineage.contains(backup.name.cluster));
    let mut covered = PERIODS.map(|_| BTreeSet::new());
    let mut expired = Vec::new();
    for (position, backup) in own.enumerate() {
        let mut is_kept = position < LAST;
        for ((length_ms, count), covered) in PERIODS.iter().zip(&mut covered) {
            let period = (backup.name.time_ms + SINCE_MONDAY_MS) / length_ms;
            is_kept |= covered.len() < *count && covered.insert(period);
        }
        if !is_kept {
            expired.push(backup.name);
        }
    }
    expired
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{ANCESTOR, OWN, UNRELATED, backup, catalog, lineage};
    use crate::time;

    fn at(text: &str) -> u64 {
        time::parse(text).unwrap()
    }

    #[test]
    fn two_months_of_backups_thin_out_to_hours_days_and_weeks() {
        // One backup every 20 minutes, until Wednesday, 4 March.
        let times = (at("2026-01-01 00:00")..=at("2026-03-04 10:20")).step_by(20 * 60_000);
        let all: Vec<BackupName> = times.map(|time_ms| backup(OWN, time_ms)).collect();
        let expired = expired(&catalog(&all, &[]), &lineage());
        let kept = all.iter().rev().filter(|name| !expired.contains(name));
        let kept: Vec<String> = kept.map(|name| time::format(name.time_ms)[5..16].to_owned()).collect();
        let last = ["03-04T10:20", "03-04T10:00", "03-04T09:40"].map(str::to_owned);
        let today = (0..=8).rev().map(|hour| format!("03-04T{hour:02}:40"));
        let yesterday = (11..=23).rev().map(|hour| format!("03-03T{hour:02}:40"));
        let days = ["03-02", "03-01", "02-28", "02-27", "02-26"].map(|day| format!("{day}T23:40"));
        let sundays = ["02-22", "02-15", "02-08"].map(|day| format!("{day}T23:40"));
        assert_eq!(
            kept,
            last.into_iter().chain(today).chain(yesterday).chain(days).chain(sundays).collect::<Vec<_>>()
        );
    }

    #[test]
    fn only_verified_backups_of_the_lineage_are_counted_or_deleted() {
        let table = [
            (UNRELATED, "2026-03-04 09:01", "kept"),
            (ANCESTOR, "2025-01-01 09:00", "kept"),
            (ANCESTOR, "2026-03-04 09:02", "expired"),
            (ANCESTOR, "2026-03-04 09:03", "kept"),
            (OWN, "2026-03-04 10:00", "expired"),
            (OWN, "2026-03-04 10:01", "kept"),
            (OWN, "2026-03-04 10:02", "kept"),
            (OWN, "2026-03-04 10:03", "kept"),
            (OWN, "2026-03-04 10:04", "unverified"),
            (UNRELATED, "2026-03-04 10:05", "kept"),
        ];
        let rows = |wanted: &str| -> Vec<BackupName> {
            let rows = table.iter().rev().filter(|(.., outcome)| outcome.contains(wanted));
            rows.map(|(cluster, time, _)| backup(*cluster, at(time))).collect()
        };
        assert_eq!(expired(&catalog(&rows(""), &rows("unverified")), &lineage()), rows("expired"));
    }
}
