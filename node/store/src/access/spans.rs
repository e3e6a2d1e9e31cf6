//! Sets of key ranges.

use bytes::Bytes;

use super::{Scope, end_of_prefix};
use crate::command::Rule;

/// Sorted key ranges that neither overlap nor touch.
#[derive(Clone, Debug, PartialEq, Default)]
pub(crate) struct Spans(pub(super) Vec<(Bytes, Option<Bytes>)>);

impl Spans {
    /// Returns the union of the key ranges that some rules cover.
    pub(super) fn of<'a>(rules: impl Iterator<Item = &'a Rule>) -> Spans {
        let end = |rule: &Rule| match rule.prefix.as_bytes() {
            key if rule.exact => Some([key, &[0]].concat().into()),
            prefix => end_of_prefix(prefix),
        };
        Spans::union(rules.map(|rule| (Bytes::from(rule.prefix.clone()), end(rule))).collect())
    }

    /// Returns the union of half-open key ranges.
    pub(crate) fn union(mut all: Vec<(Bytes, Option<Bytes>)>) -> Spans {
        all.sort_by(|(one, _), (other, _)| one.cmp(other));

        // Merge each range into the previous one if they overlap or touch. An end of `None` is unbounded.
        let mut spans: Vec<(Bytes, Option<Bytes>)> = Vec::new();
        for (start, end) in all {
            match spans.last_mut() {
                Some((_, None)) => break,
                Some((_, last_end)) if last_end.as_ref().is_some_and(|last_end| start <= *last_end) => {
                    let reaches_further = end.is_none() || end > *last_end;
                    if reaches_further {
                        *last_end = end;
                    }
                }
                _ => spans.push((start, end)),
            }
        }
        Spans(spans)
    }

    /// Returns the range that contains the key `start`.
    pub(super) fn span_from(&self, start: &[u8]) -> Option<&(Bytes, Option<Bytes>)> {
        let after = self.0.partition_point(|(first, _)| &first[..] <= start);
        self.0.get(after.checked_sub(1)?).filter(|(_, end)| end.as_ref().is_none_or(|end| start < &end[..]))
    }

    /// Returns whether the ranges cover a scope. They never touch, so one of them must cover all of it.
    pub(crate) fn have(&self, over: &Scope<'_>) -> bool {
        match over {
            Scope::Any => !self.0.is_empty(),
            Scope::One(key) => self.span_from(key).is_some(),
            Scope::Range(start, end) => self.span_from(start).is_some_and(|(_, last)| match (last, end) {
                (None, _) => true,
                (Some(_), None) => false,
                (Some(last), Some(end)) => end <= &&last[..],
            }),
        }
    }
}
