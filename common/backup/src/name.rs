//! The names of backups and claims, which hold everything that scheduling and retention need.
//!
//! Only a name in exactly this form parses. Any other file in a destination is left alone.

use balsa_wire::time;
use std::fmt;

/// The suffix of an empty file that confirms the claim with the same name, if the claim cannot be deleted.
pub(crate) const CONFIRMED: &str = ".verified";
const PLAIN: &str = ".backup";
const ENCRYPTED: &str = ".backup.age";

/// The name of a scheduled backup: `balsa-TIME-CLUSTER-REVISION.backup`, followed by `.age` if it is
/// encrypted.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct BackupName {
    /// The time at which the backup was started, as Unix time in milliseconds. The backup has all writes
    /// before it.
    pub time_ms: u64,
    /// The ID of the cluster.
    pub cluster: u64,
    /// The store revision that the backup captures.
    pub revision: u64,
    /// Whether the backup is encrypted.
    pub is_encrypted: bool,
}

/// The name of a claim: `.balsa-TIME-CLUSTER-NODE.pending`. It belongs to the backup with the same time and
/// cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClaimName {
    /// The time at which the backup was started, as Unix time in milliseconds.
    pub time_ms: u64,
    /// The ID of the cluster.
    pub cluster: u64,
    /// The ID of the node that takes the backup.
    pub node: u64,
}

/// The name of an empty file that keeps the backup with the same time and cluster:
/// `.balsa-TIME-CLUSTER-UNTIL.keep`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Hold {
    pub(crate) time_ms: u64,
    pub(crate) cluster: u64,
    pub(crate) until_ms: u64,
}

/// Parses the ID of a cluster.
pub fn parse_cluster(text: &str) -> Result<u64, String> {
    match u64::from_str_radix(text, 16) {
        Ok(id) if id > 0 && text.len() == 16 => Ok(id),
        _ => Err("expected 16 hexadecimal digits, not all zero".to_owned()),
    }
}

impl BackupName {
    /// Parses a file name. Returns `None` if it is not the name of a scheduled backup.
    pub fn parse(text: &str) -> Option<BackupName> {
        let stem = text.strip_suffix(PLAIN).or_else(|| text.strip_suffix(ENCRYPTED))?;
        let (time_ms, cluster, revision) = fields(stem)?;
        let is_encrypted = text.ends_with(ENCRYPTED);
        let name = BackupName { time_ms, cluster, revision: revision.parse().ok()?, is_encrypted };
        (name.to_string() == text).then_some(name)
    }
}

impl ClaimName {
    pub(crate) fn parse(text: &str) -> Option<ClaimName> {
        let (time_ms, cluster, node) = fields(text.strip_prefix('.')?.strip_suffix(".pending")?)?;
        let name = ClaimName { time_ms, cluster, node: u64::from_str_radix(node, 16).ok()? };
        (name.to_string() == text).then_some(name)
    }

    pub(crate) fn is_for(&self, backup: &BackupName) -> bool {
        self.time_ms == backup.time_ms && self.cluster == backup.cluster
    }
}

impl Hold {
    pub(crate) fn parse(text: &str) -> Option<Hold> {
        let (time_ms, cluster, until) = fields(text.strip_prefix('.')?.strip_suffix(".keep")?)?;
        let hold = Hold { time_ms, cluster, until_ms: time::parse(until).ok()? };
        (hold.to_string() == text).then_some(hold)
    }
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [time, until] = [self.time_ms, self.until_ms].map(time::format_basic);
        write!(f, ".balsa-{time}-{:016x}-{until}.keep", self.cluster)
    }
}

/// Splits `balsa-TIME-CLUSTER-REST`.
fn fields(stem: &str) -> Option<(u64, u64, &str)> {
    let (time, rest) = stem.strip_prefix("balsa-")?.split_once('-')?;
    let (cluster, rest) = rest.split_once('-')?;
    Some((time::parse(time).ok()?, u64::from_str_radix(cluster, 16).ok()?, rest))
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_encrypted { ENCRYPTED } else { PLAIN };
        write!(
            f,
            "balsa-{}-{:016x}-{}{suffix}",
            time::format_basic(self.time_ms),
            self.cluster,
            self.revision
        )
    }
}

impl fmt::Display for ClaimName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            ".balsa-{}-{:016x}-{:016x}.pending",
            time::format_basic(self.time_ms),
            self.cluster,
            self.node
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_names_parse() {
        let text = "balsa-20260301T143000.120Z-00000000000000ab-42.backup.age";
        let name = BackupName::parse(text).unwrap();
        assert_eq!(
            (name.time_ms, name.cluster, name.revision, name.is_encrypted),
            (1_772_375_400_120, 0xab, 42, true)
        );
        let claim = ClaimName { time_ms: name.time_ms, cluster: 0xab, node: 7 };
        assert!(ClaimName::parse(&claim.to_string()).unwrap().is_for(&name));
        for other in [
            "balsa-00000000000000ab-42.backup",
            "balsa-20260301T143000Z-00000000000000ab-42.backup",
            "balsa-20260301T143000.120Z-00000000000000ab-42 (copy).backup",
            "balsa-20260301T143000.120Z-00000000000000ab-42.backup.partial",
        ] {
            assert_eq!(BackupName::parse(other), None, "{other}");
        }
    }
}
