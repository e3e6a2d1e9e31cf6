//! Per-key search. A history is linearizable if and only if the operations on each key are (Herlihy and
//! Wing's locality), so each key is searched separately. If an operation affects several keys, all keys are
//! searched together, which is feasible only for small histories.

use crate::history::{History, Kind, Operation, Text};
use crate::model::{KeyModel, Model, StoreModel};
use crate::search::{Found, Span, search};
use crate::verdict::{CheckMethod, Verdict, Violation};
use std::collections::BTreeMap;

/// The maximum number of states in the linearizability search of one key. Each state takes a few hundred
/// bytes.
pub const MAX_STATES: usize = 4_000_000;

/// The maximum number of states per key in the first pass of the linearizability search, so that an expensive
/// key does not delay finding a violation on another key.
const FIRST_STATES: usize = 200_000;

/// Checks a history for linearizability by searching for a valid order, without using its revisions.
pub fn check(history: &History) -> Verdict {
    let all: Vec<usize> =
        (0..history.operations.len()).filter(|&at| history.operations[at].counts()).collect();
    let judged = all.len();
    let several = |at: &usize| matches!(history.operations[*at].kind, Kind::Clear { .. } | Kind::Txn(_));
    if all.iter().any(several) {
        let operations = all.iter().map(|&at| &history.operations[at]);
        let Some(mut model) = StoreModel::new(operations) else { return no_revisions() };
        return match search_model(&mut model, history, &all, None, MAX_STATES) {
            Some(verdict) => verdict,
            None => Verdict::Linearizable { how: CheckMethod::Search { keys: 1 }, operations: judged },
        };
    }
    let mut keys: BTreeMap<&Text, Vec<usize>> = BTreeMap::new();
    for &at in &all {
        if let Some(key) = history.operations[at].key() {
            keys.entry(key).or_default().push(at);
        }
    }
    let searched = keys.len();
    let mut undecided = None;
    for max_states in [FIRST_STATES, MAX_STATES] {
        undecided = None;
        let mut left = BTreeMap::new();
        for (key, places) in keys {
            let operations = places.iter().map(|&at| &history.operations[at]);
            let Some(mut model) = KeyModel::new(operations) else { return no_revisions() };
            match search_model(&mut model, history, &places, Some(key), max_states) {
                None => {}
                // The linearizability check of this key is inconclusive. Check the remaining keys, because a
                // violation on one of them would be more informative.
                Some(verdict @ Verdict::Undecided(_)) => {
                    undecided = Some(verdict);
                    left.insert(key, places);
                }
                Some(verdict) => return verdict,
            }
        }
        keys = left;
    }
    undecided
        .unwrap_or(Verdict::Linearizable { how: CheckMethod::Search { keys: searched }, operations: judged })
}

fn no_revisions() -> Verdict {
    Verdict::Undecided("a condition names a revision, but not every response contains one".to_owned())
}

/// Searches for a valid order of the operations under a model. Returns `None` if they are linearizable.
fn search_model<M: Model>(
    model: &mut M,
    history: &History,
    places: &[usize],
    key: Option<&Text>,
    max_states: usize,
) -> Option<Verdict> {
    let span = |operation: &Operation| Span {
        call_ns: operation.call_ns,
        return_ns: operation.return_ns.filter(|_| operation.is_decided()),
    };
    let spans: Vec<Span> = places.iter().map(|&at| span(&history.operations[at])).collect();
    match search(model, &spans, max_states) {
        Found::Order(_) => None,
        Found::GaveUp => {
            let of = key.map_or_else(|| "all keys".to_owned(), |key| format!("key {key}"));
            Some(Verdict::Undecided(format!("the search of {of} gave up after {max_states} states")))
        }
        Found::Stuck(stuck) => {
            let culprit = places[stuck.culprit];
            let state = model.show(&stuck.state);
            let why = format!(
                "no order explains `{}`: the longest valid order of the operations before it leads to the state {state}",
                history.operations[culprit].describe()
            );
            Some(Verdict::Violation(Box::new(Violation {
                why,
                key: key.cloned(),
                order: stuck.order.iter().map(|&at| places[at]).collect(),
                state,
                culprit,
            })))
        }
    }
}
