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
    let relevant: Vec<usize> =
        (0..history.operations.len()).filter(|&at| history.operations[at].counts()).collect();
    let has_several_keys =
        |at: &usize| matches!(history.operations[*at].kind, Kind::Clear { .. } | Kind::Txn(_));
    if relevant.iter().any(has_several_keys) {
        check_together(history, &relevant)
    } else {
        check_separately(history, &relevant)
    }
}

/// Searches the operations at `indexes` with a model of the whole store.
fn check_together(history: &History, indexes: &[usize]) -> Verdict {
    let operations = indexes.iter().map(|&at| &history.operations[at]);
    let Some(mut model) = StoreModel::new(operations) else { return no_revisions() };
    match search_model(&mut model, history, indexes, None, MAX_STATES) {
        Some(verdict) => verdict,
        None => Verdict::Linearizable { how: CheckMethod::Search { keys: 1 }, operations: indexes.len() },
    }
}

/// Searches the operations at `indexes` one key at a time.
fn check_separately(history: &History, indexes: &[usize]) -> Verdict {
    let mut pending: BTreeMap<&Text, Vec<usize>> = BTreeMap::new();
    for &at in indexes {
        if let Some(key) = history.operations[at].key() {
            pending.entry(key).or_default().push(at);
        }
    }
    let keys = pending.len();

    // The second pass repeats only the keys for which the first one's limit was too low.
    let mut undecided = None;
    for max_states in [FIRST_STATES, MAX_STATES] {
        undecided = None;
        for (key, of_key) in std::mem::take(&mut pending) {
            let operations = of_key.iter().map(|&at| &history.operations[at]);
            let Some(mut model) = KeyModel::new(operations) else { return no_revisions() };
            match search_model(&mut model, history, &of_key, Some(key), max_states) {
                None => {}
                // Check the remaining keys, because a violation on one of them would be more informative.
                Some(verdict @ Verdict::Undecided(_)) => {
                    undecided = Some(verdict);
                    pending.insert(key, of_key);
                }
                Some(verdict) => return verdict,
            }
        }
    }

    undecided
        .unwrap_or(Verdict::Linearizable { how: CheckMethod::Search { keys }, operations: indexes.len() })
}

fn no_revisions() -> Verdict {
    Verdict::Undecided("a condition names a revision, but not every response contains one".to_owned())
}

/// Searches for a valid order of the operations under a model. Returns `None` if they are linearizable.
fn search_model<M: Model>(
    model: &mut M,
    history: &History,
    indexes: &[usize],
    key: Option<&Text>,
    max_states: usize,
) -> Option<Verdict> {
    // An operation with an unknown outcome can take effect even after the client has stopped waiting.
    let span = |operation: &Operation| Span {
        call_ns: operation.call_ns,
        return_ns: operation.return_ns.filter(|_| operation.is_decided()),
    };
    let spans: Vec<Span> = indexes.iter().map(|&at| span(&history.operations[at])).collect();

    match search(model, &spans, max_states) {
        Found::Order(_) => None,
        Found::GaveUp => {
            let of = key.map_or_else(|| "all keys".to_owned(), |key| format!("key {key}"));
            Some(Verdict::Undecided(format!("the search of {of} gave up after {max_states} states")))
        }
        Found::Stuck(stuck) => {
            // The search numbers only the operations that it was given.
            let culprit = indexes[stuck.culprit];
            let state = model.show(&stuck.state);
            let why = format!(
                "no order explains `{}`: the longest valid order of the operations before it leads to the state {state}",
                history.operations[culprit].describe()
            );
            Some(Verdict::Violation(Box::new(Violation {
                why,
                key: key.cloned(),
                order: stuck.order.iter().map(|&at| indexes[at]).collect(),
                state,
                culprit,
            })))
        }
    }
}
