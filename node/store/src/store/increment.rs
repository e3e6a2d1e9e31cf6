//! The increment of a counter, which is stored as an ordinary put.

use super::Store;
use crate::access::Identity;
use crate::command::{CommandResult, Increment, Incremented, Put};
use crate::error::StoreError;
use crate::level::KEPT_KINDS_LEVEL;
use crate::mvcc::layers::Values;

impl Store {
    pub(super) fn increment(
        &mut self,
        index: u64,
        increment: &Increment,
        caller: Identity<'_>,
    ) -> Result<CommandResult, StoreError> {
        let old =
            self.current(&increment.key, Values::Wanted)?.filter(|row| row.is_live(self.position.last_clear));
        let value = match increment.sum(old.as_ref().map_or(b"0", |old| &old.value)) {
            Ok(value) => value,
            Err(rejected) => return Ok(CommandResult::NotACounter(rejected)),
        };

        // Only a counter without a lease gets the TTL. If each increment restarted it, a busy counter would never
        // expire.
        let takes_ttl = increment.ttl_ms != 0 && self.position.level() >= KEPT_KINDS_LEVEL;
        let keep_lease = old.as_ref().is_some_and(|old| old.lease != 0 || !takes_ttl);
        let put = Put {
            key: increment.key.clone(),
            value: value.to_string().into(),
            content_type: old.and_then(|old| old.into_value().content_type),
            keep_lease,
            ttl_ms: if keep_lease { 0 } else { increment.ttl_ms },
            ..Put::default()
        };
        Ok(match self.put(index, &put, caller)? {
            CommandResult::Put(done) => {
                CommandResult::Incremented(Incremented { revision: done.revision, value })
            }
            rejected => rejected,
        })
    }
}
