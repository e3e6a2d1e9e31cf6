//! The decision of when a node takes the next backup. It is a pure function of the catalog and the time.

use crate::{Backup, Catalog, ClaimName, Error, ErrorKind, Lineage, Location};

/// The age at which a claim is abandoned even though its node is still a member.
const CLAIM_AGE_MAX_MS: u64 = 24 * 3_600_000;
/// The number of intervals for which an ancestor must have been silent before its destination is taken over. A copy of
/// a running cluster thus leaves the original's backups alone.
const TAKEOVER_INTERVALS: u64 = 2;

/// One node's parameters for scheduling backups.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Schedule {
    /// The destination, for use in error messages.
    pub location: Location,
    /// The interval between backups, in milliseconds.
    pub interval_ms: u64,
    /// Whether backups must be encrypted to count.
    pub is_encrypted: bool,
    /// The node's cluster and its ancestors.
    pub lineage: Lineage,
    /// The node's ID.
    pub node: u64,
    /// The time at which the node started, as Unix time in milliseconds.
    pub started_ms: u64,
    /// The time since which the node has been able to list the destination, as Unix time in milliseconds.
    pub reachable_since_ms: u64,
}

impl Schedule {
    /// Returns the newest verified backup of this cluster. An ancestor's backup does not count: it may be one that the
    /// restore passed over.
    pub fn newest<'a>(&self, catalog: &'a Catalog, now_ms: u64) -> Option<&'a Backup> {
        self.usable(catalog, now_ms).find(|backup| backup.name.cluster == self.lineage.cluster)
    }

    /// Returns the time at which the next backup is due. `is_active` tells whether the node with an ID is a responsive
    /// member. Fails if this cluster must not write to the destination.
    pub fn due_ms(
        &self,
        catalog: &Catalog,
        now_ms: u64,
        is_active: impl Fn(u64) -> bool,
    ) -> Result<u64, Error> {
        self.check_related(catalog)?;
        let after_backup = match self.usable(catalog, now_ms).next() {
            None => 0,
            Some(newest) if newest.name.cluster == self.lineage.cluster => {
                newest.name.time_ms + self.interval_ms
            }
            Some(newest) => self.takeover_ms(newest, now_ms)?,
        };
        let in_progress = catalog.claims.iter().filter(|claim| {
            claim.cluster == self.lineage.cluster
                && claim.node != self.node
                && is_active(claim.node)
                && self.is_plausible(claim.time_ms, now_ms)
        });
        Ok(in_progress.map(|claim| claim.time_ms + self.interval_ms).fold(after_backup, u64::max))
    }

    /// Returns the claims of this lineage that no node works on any more. `is_member` tells whether the node with an ID is
    /// a member. The caller must not have a backup in progress.
    pub fn abandoned(
        &self,
        catalog: &Catalog,
        now_ms: u64,
        is_member: impl Fn(u64) -> bool,
    ) -> Vec<ClaimName> {
        let is_abandoned = |claim: &&ClaimName| {
            self.lineage.contains(claim.cluster)
                && (claim.node == self.node
                    || !is_member(claim.node)
                    || claim.time_ms + CLAIM_AGE_MAX_MS < now_ms)
        };
        catalog.claims.iter().filter(is_abandoned).copied().collect()
    }

    /// Returns this node's own claims that can be discarded at once: those without a complete backup, and those that a newer
    /// backup has superseded. The caller must not have a backup in progress.
    pub fn interrupted(&self, catalog: &Catalog, now_ms: u64) -> Vec<ClaimName> {
        let newest_ms = self.newest(catalog, now_ms).map_or(0, |newest| newest.name.time_ms);
        let own = catalog
            .claims
            .iter()
            .filter(|claim| claim.cluster == self.lineage.cluster && claim.node == self.node);
        own.filter(|claim| claim.time_ms < newest_ms || !catalog.has_backup_for(claim)).copied().collect()
    }

    /// Fails if the destination holds a backup of a cluster outside this lineage.
    pub(crate) fn check_related(&self, catalog: &Catalog) -> Result<(), Error> {
        let Some(other) = catalog.backups.iter().find(|backup| !self.lineage.contains(backup.name.cluster))
        else {
            return Ok(());
        };
        let message = format!(
            "{} holds backups of another cluster ({:016x}), so nothing is written or deleted there; move them away, or \
             choose another destination",
            self.location, other.name.cluster
        );
        Err(Error::new(ErrorKind::Conflict, message))
    }

    fn usable<'a>(&self, catalog: &'a Catalog, now_ms: u64) -> impl Iterator<Item = &'a Backup> {
        catalog.backups.iter().filter(move |Backup { name, is_verified, .. }| {
            *is_verified
                && self.lineage.contains(name.cluster)
                && (name.is_encrypted || !self.is_encrypted)
                && self.is_plausible(name.time_ms, now_ms)
        })
    }

    /// Returns false for a time far in the future. One backup from a node with a wrong clock must not postpone all others.
    fn is_plausible(&self, time_ms: u64, now_ms: u64) -> bool {
        time_ms <= now_ms + self.interval_ms
    }

    /// Returns the time at which this cluster takes over the destination, whose newest backup is an ancestor's. Fails while
    /// the ancestor is known to be running.
    fn takeover_ms(&self, newest: &Backup, now_ms: u64) -> Result<u64, Error> {
        let silence_ms = TAKEOVER_INTERVALS * self.interval_ms;
        if newest.name.time_ms <= self.started_ms {
            return Ok(newest.name.time_ms + silence_ms);
        }
        // An outage of the destination silences a running ancestor too, so it does not count.
        let due_ms = newest.name.time_ms.max(self.reachable_since_ms) + silence_ms;
        if due_ms <= now_ms {
            return Ok(due_ms);
        }
        let message = format!(
            "cluster {:016x}, from which this cluster was restored, still writes its backups to {}; stop it, or choose \
             another destination",
            newest.name.cluster, self.location
        );
        Err(Error::new(ErrorKind::Conflict, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BackupName;
    use crate::tests::{ANCESTOR, OTHER_NODE, OWN, UNRELATED, backup, catalog, schedule};

    const NOW: u64 = 1_000;

    #[test]
    fn the_next_backup_is_due_one_interval_after_the_newest() {
        let due = |backups: &[BackupName]| schedule().due_ms(&catalog(backups, &[]), NOW, |_| true);
        assert_eq!(due(&[]), Ok(0));
        assert_eq!(due(&[backup(OWN, 800), backup(OWN, 950)]), Ok(1_050));
        assert_eq!(due(&[backup(OWN, 800), backup(OWN, 9_000)]), Ok(900), "a wrong clock");
        let error = due(&[backup(OWN, 950), backup(UNRELATED, 1)]).unwrap_err();
        assert!(error.to_string().contains("another cluster (0000000000000003)"), "{error}");
        let encrypted = Schedule { is_encrypted: true, ..schedule() };
        assert_eq!(encrypted.due_ms(&catalog(&[backup(OWN, 950)], &[]), NOW, |_| true), Ok(0));
    }

    #[test]
    fn a_claim_delays_other_nodes_only_while_its_node_is_active() {
        let (verified, pending) = (backup(OWN, 850), backup(OWN, 960));
        let catalog = catalog(&[verified, pending], &[pending]);
        assert_eq!(schedule().newest(&catalog, NOW).unwrap().name, verified);
        assert_eq!(schedule().due_ms(&catalog, NOW, |_| true), Ok(1_060));
        assert_eq!(schedule().due_ms(&catalog, NOW, |_| false), Ok(950));
        assert_eq!(schedule().abandoned(&catalog, NOW, |_| true), []);
        assert_eq!(schedule().abandoned(&catalog, NOW, |_| false), catalog.claims);
        let restarted = Schedule { node: OTHER_NODE, ..schedule() };
        assert_eq!(restarted.due_ms(&catalog, NOW, |_| true), Ok(950));
        assert_eq!(restarted.abandoned(&catalog, NOW, |_| true), catalog.claims);
    }

    #[test]
    fn a_restarted_node_keeps_its_unverified_backup_until_there_is_a_newer_one() {
        let (pending, newer) = (backup(OWN, 900), backup(OWN, 950));
        let restarted = Schedule { node: OTHER_NODE, ..schedule() };
        let interrupted =
            |backups: &[BackupName]| restarted.interrupted(&catalog(backups, &[pending]), NOW).len();
        assert_eq!([interrupted(&[]), interrupted(&[pending]), interrupted(&[pending, newer])], [1, 0, 1]);
        assert_eq!(schedule().interrupted(&catalog(&[], &[pending]), NOW), []);
    }

    #[test]
    fn a_restored_cluster_takes_over_only_from_a_silent_ancestor() {
        let (before_start, after_start) = (backup(ANCESTOR, 400), backup(ANCESTOR, 900));
        assert_eq!(schedule().due_ms(&catalog(&[before_start], &[]), 550, |_| true), Ok(600));
        let both = catalog(&[before_start, after_start], &[]);
        assert!(schedule().due_ms(&both, NOW, |_| true).unwrap_err().to_string().contains("still writes"));
        assert_eq!(schedule().newest(&both, NOW), None);
        assert_eq!(schedule().due_ms(&both, 1_100, |_| true), Ok(1_100));
        let after_outage = Schedule { reachable_since_ms: 2_000, ..schedule() };
        assert!(after_outage.due_ms(&both, 2_100, |_| true).is_err());
    }
}
