//! The model of counters.

use super::Model;
use crate::access::Identity;
use crate::command::{CommandResult, Increment, Incremented, NotACounter, Value};

impl Model {
    pub(super) fn increment(
        &mut self,
        index: u64,
        increment: &Increment,
        caller: Identity<'_>,
    ) -> CommandResult {
        let Increment { key, by, ttl_ms } = increment;
        let old = self.keys.get(key).cloned().unwrap_or(Value { value: "0".into(), ..Value::default() });

        // A counter is a plainly spelled integer whose magnitude is below 2^53, before and after the
        // increment.
        let text = String::from_utf8_lossy(old.value.trim_ascii());
        let number = text
            .parse::<i128>()
            .ok()
            .filter(|n| n.unsigned_abs() < 1 << 53 && (n.to_string() == text || text == "-0"));
        let Some(sum) = number.map(|n| n + i128::from(*by)).filter(|sum| sum.abs() < 1 << 53) else {
            return CommandResult::NotACounter(NotACounter { overflows: number.is_some() });
        };

        let value: bytes::Bytes = sum.to_string().into();
        if let Err(rejected) = self.check_put(key, &value) {
            return rejected;
        }

        let was_reset = old.lease == 0 && self.feature_level >= crate::level::KEPT_KINDS_LEVEL;
        let lease = if self.keys.contains_key(key) && !was_reset {
            old.lease
        } else {
            match self.lease_for_put(index, 0, *ttl_ms, caller) {
                Ok(lease) => lease,
                Err(rejected) => return rejected,
            }
        };

        self.revision += 1;
        self.set(key, value, old.content_type, lease);
        CommandResult::Incremented(Incremented { revision: self.revision, value: sum as i64 })
    }
}
