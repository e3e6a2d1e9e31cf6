//! The reference model of the rules that give a name one holder. Below their level, no rule applies.

use bytes::Bytes;

use super::Model;
use crate::command::lease_id;
use crate::level::EXCLUSION_LEVEL;

impl Model {
    /// Returns whether an etcd client has written the key of a contender for the lock `name`.
    pub(super) fn has_etcd_contender(&self, name: &Bytes) -> bool {
        let mut written = self.keys.iter().filter(|(_, value)| value.content_type.as_deref() == Some(""));
        self.excludes() && written.any(|(key, value)| is_contender(key, value.lease, name))
    }

    /// Returns whether writing a key with this lease adds a contender for a lock of the HTTP API.
    pub(super) fn contends_for_held_lock(&self, key: &Bytes, lease: u64) -> bool {
        let is_new = self.keys.get(key).is_none_or(|value| value.lease != lease);
        self.excludes() && is_new && self.locks.keys().any(|name| is_contender(key, lease, name))
    }

    /// Returns whether a key exists without a lease.
    pub(super) fn is_permanent(&self, key: &Bytes) -> bool {
        self.excludes() && self.keys.get(key).is_some_and(|value| value.lease == 0)
    }

    /// Returns the lease of the held lock that has set this key, or 0 if there is none.
    pub(super) fn holder_lease(&self, key: &Bytes) -> u64 {
        let lease = self.keys.get(key).map_or(0, |value| value.lease);
        let mut requests = self.locks.values().flat_map(|queue| queue.values());
        let is_holder_key =
            requests.any(|request| request.held && request.lease == lease && request.key == key);
        if self.excludes() && is_holder_key { lease } else { 0 }
    }

    fn excludes(&self) -> bool {
        self.feature_level >= EXCLUSION_LEVEL
    }
}

fn is_contender(key: &Bytes, lease: u64, name: &Bytes) -> bool {
    let id = lease_id(lease);
    let suffix = if id < 0 { format!("/-{:x}", id.unsigned_abs()) } else { format!("/{id:x}") };
    lease != 0 && *key == [name, suffix.as_bytes()].concat()
}
