//! The decision of when a node takes the next backup. It is a pure function of the catalog and the time.

use crate::{Backup, Catalog, ClaimName};

/// The age at which a claim is abandoned even though its node is still a member.
const CLAIM_AGE_MAX_MS: u64 = 24 * 3_600_000;

/// One node's parameters for scheduling backups. Other clusters' files have no influence.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Schedule {
    /// The interval between backups, in milliseconds.
    pub interval_ms: u64,
    /// Whether backups must be encrypted to count.
    pub is_encrypted: bool,
    /// The ID of the node's cluster.
    pub cluster: u64,
    /// The node's ID.
    pub node: u64,
}

impl Schedule {
    /// Returns the newest verified backup of this cluster.
    pub fn newest<'a>(&self, catalog: &'a Catalog, now_ms: u64) -> Option<&'a Backup> {
        catalog.of(self.cluster).find(|Backup { name, is_verified, .. }| {
            *is_verified
                && (name.is_encrypted || !self.is_encrypted)
                && self.is_plausible(name.time_ms, now_ms)
        })
    }

    /// Returns the time at which the next backup is due. `is_active` tells whether the node with an ID is a
    /// responsive member.
    pub fn due_ms(&self, catalog: &Catalog, now_ms: u64, is_active: impl Fn(u64) -> bool) -> u64 {
        // Another node's backup that is in progress counts like a finished one, so that only one node takes
        // it.
        let in_progress = catalog.claims.iter().filter(|claim| {
            claim.cluster == self.cluster
                && claim.node != self.node
                && is_active(claim.node)
                && self.is_plausible(claim.time_ms, now_ms)
        });
        let newest_ms = self.newest(catalog, now_ms).map(|newest| newest.name.time_ms);

        let latest_ms = in_progress.map(|claim| claim.time_ms).chain(newest_ms).max();
        latest_ms.map_or(0, |time_ms| time_ms + self.interval_ms)
    }

    /// Returns this cluster's claims that no node works on any more. `is_member` tells whether the node with
    /// an ID is a member. The caller must not have a backup in progress.
    pub fn abandoned(
        &self,
        catalog: &Catalog,
        now_ms: u64,
        is_member: impl Fn(u64) -> bool,
    ) -> Vec<ClaimName> {
        let is_abandoned = |claim: &&ClaimName| {
            claim.node == self.node || !is_member(claim.node) || claim.time_ms + CLAIM_AGE_MAX_MS < now_ms
        };
        catalog
            .claims
            .iter()
            .filter(|claim| claim.cluster == self.cluster)
            .filter(is_abandoned)
            .copied()
            .collect()
    }

    /// Returns false for a time far in the future. One backup from a node with a wrong clock must not
    /// postpone all others.
    fn is_plausible(&self, time_ms: u64, now_ms: u64) -> bool {
        time_ms <= now_ms + self.interval_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BackupName;
    use crate::tests::{OTHER_NODE, OWN, UNRELATED, backup, catalog, schedule};

    const NOW: u64 = 1_000;

    #[test]
    fn the_next_backup_is_due_one_interval_after_the_newest() {
        let due = |backups: &[BackupName]| schedule().due_ms(&catalog(backups, &[]), NOW, |_| true);
        assert_eq!(due(&[]), 0);
        assert_eq!(due(&[backup(OWN, 800), backup(OWN, 950)]), 1_050);
        assert_eq!(due(&[backup(OWN, 800), backup(OWN, 9_000)]), 900, "a wrong clock");
        assert_eq!(due(&[backup(OWN, 800), backup(UNRELATED, 950)]), 900);
        let encrypted = Schedule { is_encrypted: true, ..schedule() };
        assert_eq!(encrypted.due_ms(&catalog(&[backup(OWN, 950)], &[]), NOW, |_| true), 0);
    }

    #[test]
    fn a_claim_delays_other_nodes_only_while_its_node_is_active() {
        let (verified, pending) = (backup(OWN, 850), backup(OWN, 960));
        let catalog = catalog(&[verified, pending], &[pending]);
        assert_eq!(schedule().newest(&catalog, NOW).unwrap().name, verified);
        assert_eq!(schedule().due_ms(&catalog, NOW, |_| true), 1_060);
        assert_eq!(schedule().due_ms(&catalog, NOW, |_| false), 950);
        assert_eq!(schedule().abandoned(&catalog, NOW, |_| true), []);
        assert_eq!(schedule().abandoned(&catalog, NOW, |_| false), catalog.claims);
        let restarted = Schedule { node: OTHER_NODE, ..schedule() };
        assert_eq!(restarted.due_ms(&catalog, NOW, |_| true), 950);
        assert_eq!(restarted.abandoned(&catalog, NOW, |_| true), catalog.claims);
    }
}
