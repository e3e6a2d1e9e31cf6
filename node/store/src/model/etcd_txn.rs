//! The reference model of etcd-style transactions.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Model;
use super::batch::{Write, limit_reached, no_lease};
use crate::access::Identity;
use crate::command::{
    CommandResult, ConditionalDone, EtcdDelete, EtcdDeleteDone, EtcdOp, EtcdOpKind, EtcdOpResult,
    EtcdOpResultKind, EtcdPut, EtcdPutDone, EtcdTxn, EtcdTxnDone, RejectReason, Rejection, Select, Selected,
    Span, TXN_RESULT_BYTES_MAX, TxnItem, Value,
};
use crate::read::etcd_txn::{Selection, Selector, compare_key};

/// The state of a running transaction: a copy of all keys, and the writes so far.
struct Executor<'a> {
    before: &'a Model,
    keys: BTreeMap<Bytes, Value>,
    writes: BTreeMap<Bytes, Write>,
    bytes: usize,
    caller: Identity<'a>,
}

impl Model {
    pub(super) fn etcd_txn(&mut self, txn: &EtcdTxn, caller: Identity<'_>) -> CommandResult {
        self.revision = self.revision.max(txn.revision_min);

        let mut executor =
            Executor { before: self, keys: self.keys.clone(), writes: BTreeMap::new(), bytes: 0, caller };
        let results = match executor.check(&txn.steps).and_then(|()| executor.run(&txn.steps)) {
            Ok(results) => results,
            Err(rejected) => return rejected,
        };

        let writes = executor.writes;
        let takes_held_lock = |(key, write): (&Bytes, &Write)| {
            write.as_ref().is_some_and(|(_, _, lease)| self.contends_for_held_lock(key, *lease))
        };
        if txn.is_conditional() && writes.iter().any(takes_held_lock) {
            return rejection(RejectReason::HeldThroughHttp);
        }

        let leased = writes.values().flatten().filter(|(_, _, lease)| *lease != 0).count();
        if let Err(limit) = self.check_key_limit(leased, caller) {
            return limit_reached(limit);
        }
        if let Err(rejected) = self.check_quotas(&writes) {
            return rejected;
        }

        self.write(writes);
        CommandResult::EtcdTxn(EtcdTxnDone { revision: self.revision, results })
    }

    /// Returns whether a conditional's comparisons hold, and the branch to run, or `None` for another
    /// operation.
    fn chosen_branch<'a>(&self, step: &'a EtcdOp) -> Option<(bool, &'a [EtcdOp])> {
        let Some(EtcdOpKind::Choose(choice)) = &step.kind else { return None };
        let held = choice.comparisons.iter().all(|comparison| {
            let given = comparison.given.as_ref().unwrap_or_else(|| panic!("an unknown comparison"));
            let in_span = self.keys.iter().filter(|(key, _)| comparison.span.contains(key));
            let mut values: Vec<Option<&Value>> = in_span.map(|(_, value)| Some(value)).collect();
            // An empty range is compared as one absent key.
            if values.is_empty() {
                values.push(None);
            }
            values.into_iter().all(|value| compare_key(comparison.relation(), given, value))
        });
        Some((held, if held { &choice.then } else { &choice.otherwise }))
    }
}

fn rejection(why: RejectReason) -> CommandResult {
    CommandResult::Rejection(Rejection::from(why))
}

impl Executor<'_> {
    /// Validates the operations of the transaction's chosen branch against the state before the transaction.
    fn check(&self, steps: &[EtcdOp]) -> Result<(), CommandResult> {
        let Model { revision, compacted, keys, .. } = self.before;
        for step in steps {
            match &step.kind {
                Some(EtcdOpKind::Read(select)) if select.revision > *revision => {
                    return Err(rejection(RejectReason::Future));
                }
                Some(EtcdOpKind::Read(select))
                    if ![0, *revision].contains(&select.revision) && select.revision <= *compacted =>
                {
                    return Err(rejection(RejectReason::Compacted));
                }
                Some(EtcdOpKind::Put(put)) => {
                    if (put.keep_value || put.keep_lease) && !keys.contains_key(&put.key) {
                        return Err(rejection(RejectReason::NoKey));
                    }
                    if put.lease != 0 && !put.keep_lease && !self.before.usable(put.lease, self.caller) {
                        return Err(no_lease(put.lease, ""));
                    }
                }
                _ => {}
            }

            if let Some((_, steps)) = self.before.chosen_branch(step) {
                self.check(steps)?;
            }
        }
        Ok(())
    }

    fn revision(&self) -> u64 {
        self.before.revision + u64::from(!self.writes.is_empty())
    }

    fn run(&mut self, steps: &[EtcdOp]) -> Result<Vec<EtcdOpResult>, CommandResult> {
        let mut results = Vec::new();
        for step in steps {
            let kind = match &step.kind {
                Some(EtcdOpKind::Read(select)) => EtcdOpResultKind::Read(self.read(select)?),
                Some(EtcdOpKind::Put(put)) => EtcdOpResultKind::Put(self.put(put)?),
                Some(EtcdOpKind::Delete(delete)) => EtcdOpResultKind::Delete(self.delete(delete)?),
                _ => {
                    let (held, steps) =
                        self.before.chosen_branch(step).unwrap_or_else(|| panic!("an unknown step"));
                    EtcdOpResultKind::Choose(ConditionalDone { held, results: self.run(steps)? })
                }
            };

            let revision = if matches!(kind, EtcdOpResultKind::Choose(_)) { 0 } else { self.revision() };
            results.push(EtcdOpResult { revision, kind: Some(kind) });
        }
        Ok(results)
    }

    fn charge_item(&mut self, key: &[u8], value: &Value) -> Result<(), CommandResult> {
        self.bytes += crate::read::etcd_txn::item_bytes(key, value);
        if self.bytes > TXN_RESULT_BYTES_MAX { Err(rejection(RejectReason::TooLarge)) } else { Ok(()) }
    }

    fn in_span(&self, span: &Span) -> Vec<(Bytes, Value)> {
        let found = self.keys.iter().filter(|(key, _)| span.contains(key));
        found.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    fn put(&mut self, put: &EtcdPut) -> Result<EtcdPutDone, CommandResult> {
        if self.writes.contains_key(&put.key) {
            return Err(rejection(RejectReason::Twice));
        }

        let before = self.keys.get(&put.key).cloned();
        let revision = self.before.revision + 1;
        let created = Value {
            value: put.value.clone(),
            content_type: Some(String::new()),
            revision,
            create_revision: revision,
            version: 1,
            lease: put.lease,
        };
        let mut new = match &before {
            Some(before) => {
                Value { create_revision: before.create_revision, version: before.version + 1, ..created }
            }
            None => created,
        };
        if let Some(before) = &before {
            if put.keep_value {
                new.value = before.value.clone();
                new.content_type = before.content_type.clone();
            }
            let stays_text =
                before.value.starts_with(b"\"") && !matches!(put.value.first(), Some(b'"' | b'{' | b'['));
            if put.is_json && !put.keep_value && before.content_type.is_none() && !stays_text {
                new.content_type = None;
            }
            if put.keep_lease {
                new.lease = before.lease;
            }
        }

        self.writes.insert(put.key.clone(), Some((new.value.clone(), new.content_type.clone(), new.lease)));
        self.keys.insert(put.key.clone(), new);

        let Some(previous) = before.filter(|_| put.want_previous) else { return Ok(EtcdPutDone::default()) };
        self.charge_item(&put.key, &previous)?;
        Ok(EtcdPutDone { previous: Some(TxnItem { key: put.key.clone(), value: Some(previous) }) })
    }

    fn delete(&mut self, delete: &EtcdDelete) -> Result<EtcdDeleteDone, CommandResult> {
        let existing = self.in_span(&delete.span);
        let deleted = existing.len() as u64;

        let mut previous = Vec::new();
        for (key, value) in existing {
            if self.writes.contains_key(&key) {
                return Err(rejection(RejectReason::Twice));
            }
            self.keys.remove(&key);
            self.writes.insert(key.clone(), None);
            if delete.want_previous {
                self.charge_item(&key, &value)?;
                previous.push(TxnItem { key, value: Some(value) });
            }
        }
        Ok(EtcdDeleteDone { deleted, previous })
    }

    fn read(&mut self, select: &Select) -> Result<Selected, CommandResult> {
        let found = match select.revision {
            0 => self.in_span(&select.span),
            revision => {
                let keys = self.before.past.keys().filter(|key| select.span.contains(key));
                let then = |key: &Bytes| Some((key.clone(), self.before.value_at(key, revision)?.clone()));
                keys.filter_map(then).collect()
            }
        };
        let Selection { items: found, count, more } = Selector::new(select).of(found);

        let mut items = Vec::new();
        for (key, mut value) in found {
            if select.keys_only {
                value.value = Bytes::new();
            }
            self.charge_item(&key, &value)?;
            items.push(TxnItem { key, value: Some(value) });
        }
        Ok(Selected { items, count, more })
    }
}
