//! Enabling authentication in a restored store, before any node serves it.

use super::RepairError;
use crate::membership::bootstrap::enabling_authentication;
use balsa_store::Store;

/// Returns whether anonymous callers lack at least one permission in the store's state.
pub(super) fn is_enabled(store: &mut Store) -> bool {
    store.publish();
    !store.reader().view().access().anonymous().is_admin()
}

/// Takes all permissions from anonymous callers. The change becomes durable with the store's next flush.
pub(super) fn enable(store: &mut Store) -> Result<(), RepairError> {
    for command in enabling_authentication() {
        store.apply(store.applied_index() + 1, &command)?;
    }
    assert!(is_enabled(store), "the restored store still grants everything to anonymous callers");
    Ok(())
}
