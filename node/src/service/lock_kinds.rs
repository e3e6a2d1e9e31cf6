//! Detection of a name that locks of both APIs use, although they do not exclude each other.
//!
//! A lock or an election of the etcd API is a set of keys `NAME/LEASE`, each attached to the lease that it
//! names in hexadecimal.

use balsa_store::View;
use balsa_store::access::end_of_prefix;
use balsa_store::command::lease_id;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ops::Bound;
use std::sync::atomic::AtomicBool;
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
    pub(super) serves_etcd: AtomicBool,
    /// The names in the recent warnings, with their times.
    warned: Mutex<HashMap<Vec<u8>, Instant>>,
}

impl LockKinds {
    /// Logs that both kinds of locks use a name, unless it has done so recently.
    pub(super) fn warn_of_shared_name(&self, name: &[u8]) {
        let mut warned = self.warned.lock();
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

/// Returns whether a key below `name` stands for a lock of the etcd API.
pub(super) fn has_etcd_lock(view: &View, name: &str) -> bool {
    let start = format!("{name}/").into_bytes();
    let end = end_of_prefix(&start).unwrap_or_default();
    let Ok(page) = view.keys(Bound::Included(&start), Bound::Excluded(&end), SCANNED_KEYS_MAX, usize::MAX)
    else {
        return false;
    };
    page.items.iter().any(|(key, value)| etcd_lock_name(key, value.lease) == Some(name.as_bytes()))
}

/// Returns the name of the lock that a key with this lease stands for, if it has the form of one.
pub(super) fn etcd_lock_name(key: &[u8], lease: u64) -> Option<&[u8]> {
    if lease == 0 {
        return None;
    }
    let id = lease_id(lease);
    key.strip_suffix(format!("/{}{:x}", if id < 0 { "-" } else { "" }, id.unsigned_abs()).as_bytes())
}
