//! The clusters that a client or a local copy belongs to: the first one that it met, and those restored from it.

use balsa_wire::header;
use reqwest::header::HeaderMap;
use std::fmt;
use std::fs;
use std::io;
use std::path::Path;

/// The IDs of the clusters that a client or a copy has followed, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage(Vec<String>);

/// A cluster's ID, with those of the clusters that it was restored or recovered from.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The cluster's ID.
    pub cluster: String,
    pub(crate) ancestors: Vec<String>,
}

impl Lineage {
    /// Returns the cluster that is followed at present.
    pub fn current(&self) -> Option<&str> {
        self.0.last().map(String::as_str)
    }

    pub(crate) fn contains(&self, cluster: &str) -> bool {
        self.0.iter().any(|own| own == cluster)
    }

    /// Returns whether `found` is the current cluster, or may become it. A cluster that was left is never
    /// followed again, because alternating between two would lose writes.
    pub fn admits(&self, found: &Identity) -> bool {
        let is_descendant = found.ancestors.iter().any(|ancestor| self.contains(ancestor));
        self.current().is_none_or(|current| current == found.cluster)
            || (is_descendant && !self.contains(&found.cluster))
    }

    /// Makes `cluster` the current one.
    pub fn follow(&mut self, cluster: &str) {
        if self.current() != Some(cluster) {
            self.0.push(cluster.to_owned());
        }
    }
}

/// Collects cluster IDs. Anything else is left out, because an ID becomes a part of file names.
impl<'a> FromIterator<&'a str> for Lineage {
    fn from_iter<T: IntoIterator<Item = &'a str>>(ids: T) -> Lineage {
        Lineage(ids.into_iter().filter(|id| u64::from_str_radix(id, 16).is_ok()).map(str::to_owned).collect())
    }
}

/// Writes the IDs, separated by spaces.
impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(" "))
    }
}

impl Identity {
    /// Reads the headers of `/livez`. A node without a leader has no identity, because it may be a former
    /// member, or may not know its ancestors yet.
    pub fn from_headers(headers: &HeaderMap) -> Option<Identity> {
        let text = |name| headers.get(name)?.to_str().ok();
        text(header::LEADER)?;
        let ancestors = text(header::ANCESTORS).unwrap_or_default().split_whitespace().map(str::to_owned);
        Some(Identity { cluster: text(header::CLUSTER)?.to_owned(), ancestors: ancestors.collect() })
    }
}

/// Keeps a file that is about to be replaced under the name `copy`, because a restored cluster can be older
/// than the file. A copy from an earlier attempt stays.
pub fn keep_replaced(file: &Path, copy: &Path) -> io::Result<()> {
    match fs::hard_link(file.canonicalize()?, copy) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        // Some network file systems have no hard links.
        Err(_) => fs::copy(file, copy).and_then(|_| fs::File::open(copy)?.sync_all()),
        Ok(()) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lineage_admits_only_new_descendants() {
        let identity = |cluster: &str, ancestors: &[&str]| Identity {
            cluster: cluster.to_owned(),
            ancestors: ancestors.iter().map(|id| (*id).to_owned()).collect(),
        };
        let mut lineage = Lineage::default();
        assert!(lineage.admits(&identity("b", &["a"])));

        lineage.follow("b");
        assert!(lineage.admits(&identity("b", &["a"])));
        assert!(!lineage.admits(&identity("x", &[])), "an unrelated cluster");
        assert!(!lineage.admits(&identity("a", &[])), "an ancestor");
        assert!(!lineage.admits(&identity("x", &["a"])), "another restore of an ancestor");
        assert!(lineage.admits(&identity("d", &["a", "b", "c"])), "a restore of a restore");

        lineage.follow("c");
        assert!(lineage.admits(&identity("e", &["a", "b"])), "a second restore of the same backup");
        assert!(!lineage.admits(&identity("b", &["a"])), "a cluster that was left");
    }
}
