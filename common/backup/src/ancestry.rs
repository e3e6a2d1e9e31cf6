//! The record of where a cluster's data came from. Every backup carries it, so that a restore can tell a
//! chain of clusters from a fork.

use crate::{BackupName, Catalog, parse_cluster};
use balsa_wire::backup::{Extensions, Origin};
use serde::{Deserialize, Serialize};

// The record is part of every membership entry, so its lists are bounded.
const ANCESTORS_MAX: usize = 256;
const ORIGINS_MAX: usize = 16;

/// The clusters that a cluster was restored or recovered from, oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Ancestry {
    /// The IDs of the ancestors.
    pub ancestors: Vec<u64>,
    /// The state of each recent ancestor from which the next cluster started.
    pub origins: Vec<Origin>,
}

/// Returns the origin of a cluster that starts from `revision` of `cluster`.
pub fn origin(cluster: &str, revision: u64, time_ms: u64) -> Origin {
    let mut origin = Origin::default();
    origin.cluster = cluster.to_owned();
    origin.revision = revision;
    origin.time_ms = time_ms;
    origin
}

impl Ancestry {
    /// Reads the ancestry from the header of a backup.
    pub fn from_header(extensions: &Extensions) -> Ancestry {
        let ancestors = extensions.ancestors.iter().filter_map(|id| parse_cluster(id).ok()).collect();
        Ancestry { ancestors, origins: extensions.origins.clone() }
    }

    /// Writes the ancestry into the header of a backup.
    pub fn add_to_header(self, extensions: &mut Extensions) {
        extensions.ancestors = self.ancestors.iter().map(|id| format!("{id:016x}")).collect();
        extensions.origins = self.origins;
    }

    /// Reads the ancestry as the member directory stores it. An older build may have dropped the origins.
    pub fn decode(ancestors: impl IntoIterator<Item = u64>, origins: &[u8]) -> Ancestry {
        Ancestry {
            ancestors: ancestors.into_iter().collect(),
            origins: serde_json::from_slice(origins).unwrap_or_default(),
        }
    }

    /// Encodes the origins for the member directory. Without origins, the directory is the same as an older
    /// build's.
    pub fn encode_origins(&self) -> Vec<u8> {
        if self.origins.is_empty() {
            Vec::new()
        } else {
            serde_json::to_vec(&self.origins).unwrap_or_default()
        }
    }

    /// Returns the ancestry of a cluster that starts from `origin`, a state of the cluster with this
    /// ancestry.
    pub fn child(mut self, origin: Origin) -> Ancestry {
        self.ancestors.extend(parse_cluster(&origin.cluster));
        self.origins.push(origin);
        self.ancestors.drain(..self.ancestors.len().saturating_sub(ANCESTORS_MAX));
        self.origins.drain(..self.origins.len().saturating_sub(ORIGINS_MAX));
        self
    }

    pub(crate) fn origin_in(&self, ancestor: u64) -> Option<&Origin> {
        self.origins.iter().find(|origin| parse_cluster(&origin.cluster) == Ok(ancestor))
    }

    /// Returns whether `cluster`, which has this ancestry, started after all backups of the cluster `other`,
    /// and from its data.
    pub(crate) fn continues(&self, cluster: u64, other: u64, catalog: &Catalog) -> bool {
        let origin = self.origin_in(other);
        let first_ms = catalog.of(cluster).map(|backup| backup.name.time_ms).min().unwrap_or(u64::MAX);
        let is_before = |name: BackupName| match origin {
            // The restore skipped this backup as damaged, so it is no sign of a fork.
            Some(origin) if origin.skipped_ms.contains(&name.time_ms) => true,
            Some(origin) => (name.revision, name.time_ms) <= (origin.revision, origin.time_ms),
            // Without a recorded origin, compare with the time of this cluster's first backup.
            None => name.time_ms <= first_ms,
        };
        self.ancestors.contains(&other) && catalog.of(other).all(|backup| is_before(backup.name))
    }
}
