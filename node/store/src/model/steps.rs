//! General transactions.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Model;
use super::batch::{New, met, no_lease};
use crate::command::{
    Answer, Chosen, Refused, Select, Selected, Span, Step, StepDeleted, StepKind, StepPut, StepPutDone,
    StepResult, StepResultKind, Steps, StepsDone, TXN_RESULT_BYTES_MAX, TxnItem, Unfit, Value,
};
use crate::read::steps::{Found, Gather, holds_for};

/// The keys while steps run, and what they have changed.
struct Now<'a> {
    before: &'a Model,
    keys: BTreeMap<Bytes, Value>,
    news: BTreeMap<Bytes, New>,
    bytes: usize,
    by: &'a str,
}

impl Model {
    pub(super) fn steps(&mut self, steps: &Steps, by: &str) -> Answer {
        self.revision = self.revision.max(steps.revision_min);
        let mut now = Now { before: self, keys: self.keys.clone(), news: BTreeMap::new(), bytes: 0, by };
        let results = match now.check(&steps.steps).and_then(|()| now.run(&steps.steps)) {
            Ok(results) => results,
            Err(refused) => return refused,
        };
        let news = now.news;
        let leased = news.values().flatten().filter(|(_, _, lease)| *lease != 0).count();
        if let Err(limit) = self.room_for_keys(leased) {
            return met(limit);
        }
        self.write(news);
        Answer::Steps(StepsDone { revision: self.revision, results })
    }

    fn taken<'a>(&self, step: &'a Step) -> Option<(bool, &'a [Step])> {
        let Some(StepKind::Choose(choice)) = &step.kind else { return None };
        let held = choice.comparisons.iter().all(|comparison| {
            let given = comparison.given.as_ref().unwrap_or_else(|| panic!("an unknown comparison"));
            let values = self
                .keys
                .iter()
                .filter(|(key, _)| comparison.span.contains(key))
                .map(|(_, value)| Some(value));
            let mut values: Vec<Option<&Value>> = values.collect();
            if values.is_empty() {
                values.push(None);
            }
            values.into_iter().all(|value| holds_for(comparison.relation(), given, value))
        });
        Some((held, if held { &choice.then } else { &choice.otherwise }))
    }
}

fn unfit(why: Unfit) -> Answer {
    Answer::Refused(Refused::from(why))
}

impl Now<'_> {
    /// Refuses steps that do not fit the state before all of them.
    fn check(&self, steps: &[Step]) -> Result<(), Answer> {
        let Model { revision, compacted, keys, .. } = self.before;
        for step in steps {
            match &step.kind {
                Some(StepKind::Read(select)) if select.revision > *revision => {
                    return Err(unfit(Unfit::Future));
                }
                Some(StepKind::Read(select))
                    if ![0, *revision].contains(&select.revision) && select.revision <= *compacted =>
                {
                    return Err(unfit(Unfit::Compacted));
                }
                Some(StepKind::Put(put)) => {
                    if (put.keep_value || put.keep_lease) && !keys.contains_key(&put.key) {
                        return Err(unfit(Unfit::NoKey));
                    }
                    if put.lease != 0 && !put.keep_lease && !self.before.usable(put.lease, self.by) {
                        return Err(no_lease(put.lease, ""));
                    }
                }
                _ => {}
            }
            if let Some((_, steps)) = self.before.taken(step) {
                self.check(steps)?;
            }
        }
        Ok(())
    }

    fn revision(&self) -> u64 {
        self.before.revision + u64::from(!self.news.is_empty())
    }

    fn run(&mut self, steps: &[Step]) -> Result<Vec<StepResult>, Answer> {
        let mut results = Vec::new();
        for step in steps {
            let kind = match &step.kind {
                Some(StepKind::Read(select)) => StepResultKind::Read(self.read(select)?),
                Some(StepKind::Put(put)) => StepResultKind::Put(self.put(put)?),
                Some(StepKind::Delete(delete)) => {
                    let gone = self.in_span(&delete.span);
                    let deleted = gone.len() as u64;
                    let mut previous = Vec::new();
                    for (key, value) in gone {
                        if self.news.contains_key(&key) {
                            return Err(unfit(Unfit::Twice));
                        }
                        self.keys.remove(&key);
                        self.news.insert(key.clone(), None);
                        if delete.want_previous {
                            self.returns(&key, &value)?;
                            previous.push(TxnItem { key, value: Some(value) });
                        }
                    }
                    StepResultKind::Delete(StepDeleted { deleted, previous })
                }
                _ => {
                    let (held, steps) = self.before.taken(step).unwrap_or_else(|| panic!("an unknown step"));
                    StepResultKind::Choose(Chosen { held, results: self.run(steps)? })
                }
            };
            let revision = if matches!(kind, StepResultKind::Choose(_)) { 0 } else { self.revision() };
            results.push(StepResult { revision, kind: Some(kind) });
        }
        Ok(results)
    }

    fn returns(&mut self, key: &[u8], value: &Value) -> Result<(), Answer> {
        self.bytes += crate::read::steps::item_bytes(key, value);
        if self.bytes > TXN_RESULT_BYTES_MAX { Err(unfit(Unfit::TooLarge)) } else { Ok(()) }
    }

    fn in_span(&self, span: &Span) -> Vec<(Bytes, Value)> {
        let found = self.keys.iter().filter(|(key, _)| span.contains(key));
        found.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    fn put(&mut self, put: &StepPut) -> Result<StepPutDone, Answer> {
        if self.news.contains_key(&put.key) {
            return Err(unfit(Unfit::Twice));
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
                (new.value, new.content_type) = (before.value.clone(), before.content_type.clone());
            }
            if put.keep_lease {
                new.lease = before.lease;
            }
        }
        self.news.insert(put.key.clone(), Some((new.value.clone(), new.content_type.clone(), new.lease)));
        self.keys.insert(put.key.clone(), new);
        let Some(previous) = before.filter(|_| put.want_previous) else { return Ok(StepPutDone::default()) };
        self.returns(&put.key, &previous)?;
        Ok(StepPutDone { previous: Some(TxnItem { key: put.key.clone(), value: Some(previous) }) })
    }

    fn read(&mut self, select: &Select) -> Result<Selected, Answer> {
        let found = match select.revision {
            0 => self.in_span(&select.span),
            revision => {
                let keys = self.before.past.keys().filter(|key| select.span.contains(key));
                let then = |key: &Bytes| Some((key.clone(), self.before.value_at(key, revision)?.clone()));
                keys.filter_map(then).collect()
            }
        };
        let Found { items: found, count, more } = Gather::new(select).of(found);
        let mut items = Vec::new();
        for (key, mut value) in found {
            if select.keys_only {
                value.value = Bytes::new();
            }
            self.returns(&key, &value)?;
            items.push(TxnItem { key, value: Some(value) });
        }
        Ok(Selected { items, count, more })
    }
}
