//! The retention policy, a pure function of one cluster's verified backups.
//!
//! Only periods that have a backup are counted, so neither an outage nor a wrong clock expires many backups
//! at once. Periods are in UTC, and weeks start on Monday.

use crate::name::Hold;
use crate::{Backup, BackupName};
use std::collections::{BTreeSet, HashSet};
use std::fmt;
use std::str::FromStr;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The time from a Monday to the start of Unix time, a Thursday.
const SINCE_MONDAY_MS: u64 = 3 * DAY_MS;
/// The maximum number of backups whose numbers of keys are compared. Each costs a request after a restart.
const RECENT_MAX: usize = 200;
/// If the number of keys falls again and again, only this many of the newest holds count, and as many of the
/// fullest.
const HOLDS_MAX: usize = 24;

/// The backups to keep, written as in `last=3,hourly=24,daily=7,weekly=5,drop_days=7`, which is the default.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    last: u32,
    hourly: u32,
    daily: u32,
    weekly: u32,
    /// The number of days for which to keep the backups before and after the number of keys fell by more than
    /// half.
    drop_days: u32,
}

/// The changes that retention makes. The holds must be written first.
pub(crate) struct RetentionPlan {
    pub(crate) holds: Vec<Hold>,
    /// The backups to delete, newest first.
    pub(crate) expired: Vec<BackupName>,
}

impl Default for Retention {
    fn default() -> Retention {
        Retention { last: 3, hourly: 24, daily: 7, weekly: 5, drop_days: 7 }
    }
}

impl fmt::Debug for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Retention { last, hourly, daily, weekly, drop_days } = self;
        write!(f, "last={last},hourly={hourly},daily={daily},weekly={weekly},drop_days={drop_days}")
    }
}

impl FromStr for Retention {
    type Err = String;

    /// Parses a list of `NAME=NUMBER`. An omitted name keeps its default.
    fn from_str(text: &str) -> Result<Retention, String> {
        let usage = "expected some or all of last=3,hourly=24,daily=7,weekly=5,drop_days=7, with numbers up to 1000000";
        let mut retention = Retention::default();
        for part in text.to_lowercase().split(',').filter(|part| !part.trim().is_empty()) {
            let (name, number) = part.split_once('=').ok_or(usage)?;
            let field = match name.trim() {
                "last" => &mut retention.last,
                "hourly" => &mut retention.hourly,
                "daily" => &mut retention.daily,
                "weekly" => &mut retention.weekly,
                "drop_days" => &mut retention.drop_days,
                _ => return Err(usage.into()),
            };
            *field = number.trim().parse().ok().filter(|number| *number <= 1_000_000).ok_or(usage)?;
        }
        if retention.last == 0 { Err("last must be at least 1".into()) } else { Ok(retention) }
    }
}

impl Retention {
    /// Returns the backups among which to look for a drop: those of the last `drop_days`, and at least the
    /// last two.
    pub(crate) fn recent<'a>(&self, backups: &'a [Backup], taken: BackupName) -> &'a [Backup] {
        if self.drop_days == 0 {
            return &[];
        }

        let is_young = |backup: &Backup| backup.name.time_ms + self.hold_ms() > taken.time_ms;
        let young = backups.iter().rposition(is_young).map_or(0, |last| last + 1);
        &backups[..young.clamp(2, RECENT_MAX).min(backups.len())]
    }

    /// Decides about `backups`, newest first, after `taken` has been verified. `keys` returns the number of
    /// keys in a recent backup.
    pub(crate) fn plan(
        &self,
        backups: &[Backup],
        taken: BackupName,
        keys: impl Fn(&BackupName) -> Option<u64>,
    ) -> RetentionPlan {
        let (kept, holds) = self.guard_against_drops(backups, taken, keys);
        let mut plan = RetentionPlan { holds, expired: Vec::new() };

        // Keep the newest backup of each of the last hours, days and weeks that have one.
        let mut periods = [(HOUR_MS, self.hourly), (DAY_MS, self.daily), (7 * DAY_MS, self.weekly)]
            .map(|(length_ms, count)| (length_ms, count as usize, BTreeSet::new()));
        for (position, backup) in (0..).zip(backups) {
            let mut is_kept = position < self.last || kept.contains(&backup.name);
            for (length_ms, count, covered) in &mut periods {
                // A backup covers its periods even if it is already kept for another reason.
                let period = (backup.name.time_ms + SINCE_MONDAY_MS) / *length_ms;
                if covered.len() < *count && covered.insert(period) {
                    is_kept = true;
                }
            }
            if !is_kept {
                plan.expired.push(backup.name);
            }
        }
        plan
    }

    /// Returns the backups to keep because many keys were or are being deleted, and the new holds.
    fn guard_against_drops(
        &self,
        backups: &[Backup],
        taken: BackupName,
        keys: impl Fn(&BackupName) -> Option<u64>,
    ) -> (HashSet<BackupName>, Vec<Hold>) {
        let recent = self.recent(backups, taken);
        let counted: Vec<(&Backup, u64)> =
            recent.iter().filter_map(|backup| Some((backup, keys(&backup.name)?))).collect();

        // For each backup, find the newest earlier one with more than twice its keys, and hold that one
        // unless it already has a hold.
        let mut holds = Vec::new();
        let mut before_drops = HashSet::new();
        for (position, (_, after)) in counted.iter().enumerate() {
            let before = counted[position..].iter().find(|(_, before)| *before > after.saturating_mul(2));
            if let Some((Backup { name, held_until_ms: None, .. }, _)) = before
                && before_drops.insert(*name)
            {
                holds.push(Hold {
                    time_ms: name.time_ms,
                    cluster: name.cluster,
                    until_ms: taken.time_ms + self.hold_ms(),
                });
            }
        }

        // A slow deletion spans many backups, so the fullest one stays, and so does the fullest one since the
        // last drop.
        let mut kept = HashSet::from([taken]);
        let since_drop = counted.iter().take_while(|(backup, _)| backup.held_until_ms.is_none()).count();
        for range in [&counted[..], &counted[..since_drop]] {
            kept.extend(range.iter().rev().max_by_key(|(_, keys)| *keys).map(|(backup, _)| backup.name));
        }

        // One backup from a node with a wrong clock must not end the holds.
        let now_ms = backups.iter().take(2).map(|backup| backup.name.time_ms).min();
        let mut held: Vec<BackupName> =
            backups.iter().filter(|backup| backup.held_until_ms > now_ms).map(|backup| backup.name).collect();

        // Of the holds that have not ended, the newest and the fullest ones count.
        before_drops.extend(held.iter().take(HOLDS_MAX));
        held.sort_by_key(|name| std::cmp::Reverse(keys(name).unwrap_or(u64::MAX)));
        before_drops.extend(held.iter().take(HOLDS_MAX));

        // The backup after a drop has the last writes before it in its history.
        let pairs = backups.windows(2).filter(|pair| before_drops.contains(&pair[1].name));
        kept.extend(pairs.map(|pair| pair[0].name));
        kept.extend(before_drops);

        // A backup that this node cannot read, as during a key rotation, may be the last one before a drop.
        let unreadable = recent.iter().map(|backup| backup.name).find(|name| keys(name).is_none());
        kept.extend(unreadable);
        (kept, holds)
    }

    fn hold_ms(&self) -> u64 {
        u64::from(self.drop_days) * DAY_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{OWN, backup, catalog};
    use balsa_wire::time;

    fn at(text: &str) -> u64 {
        time::parse(text).unwrap()
    }

    #[test]
    fn two_months_of_backups_thin_out_to_hours_days_and_weeks() {
        // One backup every 20 minutes, until Wednesday, 4 March.
        let times = (at("2026-01-01 00:00")..=at("2026-03-04 10:20")).step_by(20 * 60_000);
        let all: Vec<BackupName> = times.map(|time_ms| backup(OWN, time_ms)).collect();
        let expired =
            Retention::default().plan(&catalog(&all, &[]).backups, all[all.len() - 1], |_| Some(1)).expired;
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

    /// Takes a backup every six hours, each with the next number of keys. Returns the numbers of the backups
    /// that remain.
    fn remaining(policy: &str, counts: &[Option<u64>]) -> Vec<u64> {
        const INTERVAL_MS: u64 = 6 * 3_600_000;
        let retention: Retention = format!("last=1,hourly=0,daily=0,weekly=0,{policy}").parse().unwrap();
        let mut backups: Vec<Backup> = Vec::new();
        for number in 0..counts.len() as u64 {
            let name = backup(OWN, number * INTERVAL_MS);
            backups.insert(0, Backup { name, bytes: 1, is_verified: true, held_until_ms: None });
            let plan = retention.plan(&backups, name, |name| counts[(name.time_ms / INTERVAL_MS) as usize]);
            for hold in plan.holds {
                let held = backups.iter_mut().find(|backup| backup.name.time_ms == hold.time_ms).unwrap();
                held.held_until_ms = Some(hold.until_ms);
            }
            backups.retain(|backup| !plan.expired.contains(&backup.name));
        }
        backups.iter().rev().map(|backup| backup.name.time_ms / INTERVAL_MS).collect()
    }

    #[test]
    fn each_rule_about_drops_holds_exactly_up_to_its_boundary() {
        let cases: [(&str, &[u64], &[u64]); 9] = [
            ("half of the keys is no drop, but the fullest backup stays", &[100, 50, 50], &[0, 2]),
            ("the fullest backup stays for less than a day", &[100, 50, 50, 50], &[0, 3]),
            ("and then goes", &[100, 50, 50, 50, 50], &[4]),
            ("a drop keeps both of its backups", &[101, 50, 50], &[0, 1, 2]),
            ("until one backup is a day later", &[101, 50, 50, 50, 50, 50], &[0, 1, 5]),
            ("but not two", &[101, 50, 50, 50, 50, 50, 50], &[6]),
            ("a slow deletion is a drop too", &[100, 70, 45, 45, 45], &[0, 1, 4]),
            ("the fullest backup since a drop stays", &[100, 10, 40, 30], &[0, 1, 2, 3]),
            ("growth keeps nothing", &[1, 10, 100], &[2]),
        ];
        for (rule, counts, expected) in cases {
            assert_eq!(
                remaining("drop_days=1", &Vec::from_iter(counts.iter().copied().map(Some))),
                expected,
                "{rule}"
            );
        }
        assert_eq!(
            remaining("drop_days=1", &[None, None, Some(1), Some(1)]),
            [1, 3],
            "the newest unreadable backup stays"
        );
        assert_eq!(remaining("drop_days=0", &[Some(100), Some(1)]), [1]);
    }

    #[test]
    fn omitted_numbers_keep_their_defaults() {
        assert_eq!(
            "Daily = 30, last=1,".parse(),
            Ok(Retention { daily: 30, last: 1, ..Retention::default() })
        );
        assert_eq!(format!("{:?}", Retention::default()), "last=3,hourly=24,daily=7,weekly=5,drop_days=7");
        for text in ["7", "last=0", "daily=7d", "monthly=1", "last=-1"] {
            assert!(text.parse::<Retention>().is_err(), "{text}");
        }
    }
}
