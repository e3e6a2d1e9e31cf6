//! The checks of requests for a name that [both kinds of locks](super::lock_kinds) use.

use super::context::RequestContext;
use super::lock_kinds::{etcd_lock_name, has_etcd_lock};
use super::state::Service;
use balsa_store::access::Scope;
use balsa_store::command::Permission;
use std::sync::atomic::Ordering;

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
            self.lock_kinds.warn_of_shared_name(name);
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
            self.service.lock_kinds.warn_of_shared_name(name.as_bytes());
        }
    }
}
