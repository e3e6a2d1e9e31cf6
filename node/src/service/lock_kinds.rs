//! Detection of a name that locks of both APIs use, although they do not exclude each other.
//!
//! A lock or an election of the etcd API is a set of keys `NAME/LEASE`, each attached to the lease that it
//! names in hexadecimal.

use super::context::RequestContext;
use super::state::Service;
use balsa_store::View;
use balsa_store::access::{Scope, end_of_prefix};
use balsa_store::command::{Permission, lease_id};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The number of keys below a lock's name among which to look for one of etcd's.
const SCANNED_KEYS_MAX: usize = 16;
/// The shortest time between two warnings about one name.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The number of names that get a warning in that time.
const WARNED_NAMES_MAX: usize = 64;

/// The state of the detection.
#[derive(Default)]
pub(super) struct LockKinds {
    /// Whether this node serves the etcd API. Without it, requests for locks skip the search.
    serves_etcd: AtomicBool,
    /// The names in the recent warnings, with their times.
    warned: Mutex<HashMap<Vec<u8>, Instant>>,
}

impl Service {
    /// Records that this node serves the etcd API.
    pub(crate) fn expect_etcd_locks(&self) {
        self.lock_kinds.serves_etcd.store(true, Ordering::Relaxed);
    }

    /// Warns if a key that an etcd client puts belongs to a lock whose name is held through the HTTP API.
    pub(crate) fn review_etcd_put(&self, key: &[u8], lease: u64) {
        if let Some(name) = etcd_lock_name(key, lease)
            && self.view().lock_length(name) > 0
        {
            self.warn_of_shared_name(name);
        }
    }

    fn warn_of_shared_name(&self, name: &[u8]) {
        let mut warned = self.lock_kinds.warned.lock();
        warned.retain(|_, at| at.elapsed() < WARNING_INTERVAL);

        if warned.len() < WARNED_NAMES_MAX && !warned.contains_key(name) {
            warned.insert(name.to_owned(), Instant::now());
            let lock = String::from_utf8_lossy(name);
            tracing::warn!(
                ?lock,
                "a lock of the etcd API and one of the HTTP API have this name; they do not exclude each other"
            );
        }
    }
}

impl RequestContext {
    /// Returns whether an etcd client holds a lock with this name. A failed read counts as no, because the
    /// result serves only warnings.
    pub(crate) async fn is_held_through_etcd(&self, name: &str) -> bool {
        if !self.service.lock_kinds.serves_etcd.load(Ordering::Relaxed) {
            return false;
        }
        let (view, name) = (self.view(), name.to_owned());
        self.read_small(move || has_etcd_lock(&view, &name)).await.unwrap_or_default()
    }

    /// Warns if an etcd client holds a lock with the name that this request is about to acquire.
    pub(crate) async fn review_http_lock(&self, name: &str) {
        let may_lock = self.caller.check(Permission::Lock, Scope::One(name.as_bytes())).is_ok();
        if may_lock && self.is_held_through_etcd(name).await {
            self.service.warn_of_shared_name(name.as_bytes());
        }
    }
}

fn has_etcd_lock(view: &View, name: &str) -> bool {
    let start = format!("{name}/").into_bytes();
    let end = end_of_prefix(&start).unwrap_or_default();
    let Ok(page) = view.keys(Bound::Included(&start), Bound::Excluded(&end), SCANNED_KEYS_MAX, usize::MAX)
    else {
        return false;
    };
    page.items.iter().any(|(key, value)| etcd_lock_name(key, value.lease) == Some(name.as_bytes()))
}

/// Returns the name of the lock that a key with this lease stands for, if it has the form of one.
fn etcd_lock_name(key: &[u8], lease: u64) -> Option<&[u8]> {
    if lease == 0 {
        return None;
    }
    let id = lease_id(lease);
    key.strip_suffix(format!("/{}{:x}", if id < 0 { "-" } else { "" }, id.unsigned_abs()).as_bytes())
}
