//! Recorded histories: the requests of clients and their responses.
//!
//! Times are nanoseconds on a single clock with any origin, usually the clock of the recording process.

use std::sync::Arc;

/// A key or a value. Values are compared byte for byte.
pub type Text = Arc<str>;

/// All operations on a store, in any order.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The revision at which the history begins. The store was empty then.
    pub from_revision: u64,
    /// All operations that may have changed the store since the history began at `from_revision`, and any
    /// number of reads.
    pub operations: Vec<Operation>,
}

/// An operation of a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    /// The number of the client that issued the operation, only for display.
    pub client: u64,
    /// The request, and its response if there was one.
    pub kind: Kind,
    /// The condition under which the operation takes effect.
    pub condition: Option<Condition>,
    /// The time at which the client issued the operation.
    pub call_ns: u64,
    /// The time of the response, if there was one.
    pub return_ns: Option<u64>,
    /// The operation's outcome as the client knows it.
    pub outcome: Outcome,
    /// The store's revision right after the operation. A write that changed the store created this revision.
    pub revision: Option<u64>,
    /// The key's revision as seen by a read or by a write whose precondition failed; 0 if the key did not
    /// exist.
    pub key_revision: Option<u64>,
}

/// A request and its response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Reads a key.
    Get {
        /// The key to read.
        key: Text,
        /// The value that was read; `None`: the key did not exist.
        value: Option<Text>,
    },
    /// Writes a key.
    Put {
        /// The key to write.
        key: Text,
        /// The value to write.
        value: Text,
    },
    /// Appends text to the value (or to nothing, if the key does not exist). Balsa does not have this
    /// operation, but histories from other projects do.
    Append {
        /// The key whose value is appended to.
        key: Text,
        /// The text to append.
        value: Text,
    },
    /// Deletes a key.
    Delete {
        /// The key to delete.
        key: Text,
        /// Whether the key existed; `None` if the response does not say.
        deleted: Option<bool>,
    },
    /// Deletes all keys.
    Clear {
        /// The number of deleted keys; `None` if the response does not say.
        deleted: Option<u64>,
    },
    /// Runs a transaction.
    Txn(Txn),
}

/// A transaction, and its result if there was a response.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Txn {
    /// The transaction's conditions, each on a key. All must hold for the `then` branch to run.
    pub conditions: Vec<(Text, Condition)>,
    /// The steps that the transaction runs if all its conditions hold. Reads see the state before the
    /// transaction; each key is written at most once.
    pub then: Vec<Step>,
    /// The steps that the transaction runs if one of its conditions does not hold.
    pub otherwise: Vec<Step>,
    /// Whether the transaction's conditions held; `None` if there was no response.
    pub succeeded: Option<bool>,
}

/// An operation within a transaction. Its result is valid only if it ran and the transaction got a response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Reads a key.
    Get {
        /// The key to read.
        key: Text,
        /// The value that was read; `None`: the key did not exist.
        value: Option<Text>,
    },
    /// Writes a key.
    Put {
        /// The key to write.
        key: Text,
        /// The value to write.
        value: Text,
    },
    /// Deletes a key.
    Delete {
        /// The key to delete.
        key: Text,
        /// Whether the key existed; `None` if the response does not say.
        deleted: Option<bool>,
    },
}

impl Txn {
    /// Returns the transaction branch that runs, given whether the conditions held.
    pub fn branch(&self, succeeded: bool) -> &[Step] {
        if succeeded { &self.then } else { &self.otherwise }
    }

    /// Returns the transaction steps that ran, according to the response.
    pub fn done(&self) -> &[Step] {
        self.succeeded.map_or(&[], |succeeded| self.branch(succeeded))
    }

    /// Returns the steps of both transaction branches, `then` and `otherwise`.
    pub fn steps(&self) -> impl Iterator<Item = &Step> {
        self.then.iter().chain(&self.otherwise)
    }

    /// Returns all keys in the transaction, with repetitions.
    pub fn keys(&self) -> impl Iterator<Item = &Text> {
        self.conditions.iter().map(|(key, _)| key).chain(self.steps().map(Step::key))
    }
}

impl Txn {
    fn describe(&self, responded: bool) -> String {
        let conditions: Vec<String> = self
            .conditions
            .iter()
            .map(|(key, condition)| format!("{key} {}", condition.describe()))
            .collect();
        let result = match self.succeeded.filter(|_| responded) {
            Some(true) => " -> held",
            Some(false) => " -> did not hold",
            None => "",
        };
        let steps = |steps: &[Step]| steps.iter().map(Step::describe).collect::<Vec<_>>().join(", ");
        format!(
            "txn if [{}]{result} then [{}] else [{}]",
            conditions.join(", "),
            steps(&self.then),
            steps(&self.otherwise)
        )
    }
}

impl Step {
    /// Returns the key that this transaction step reads or writes.
    pub fn key(&self) -> &Text {
        match self {
            Step::Get { key, .. } | Step::Put { key, .. } | Step::Delete { key, .. } => key,
        }
    }

    fn describe(&self) -> String {
        match self {
            Step::Get { key, value } => format!("get {key} -> {}", value.as_deref().unwrap_or("absent")),
            Step::Put { key, value } => format!("put {key} = {value}"),
            Step::Delete { key, .. } => format!("delete {key}"),
        }
    }
}

impl Condition {
    fn describe(&self) -> String {
        match self {
            Condition::Value(value) => format!("= {value}"),
            Condition::Absent => "absent".to_owned(),
            Condition::Exists => "there".to_owned(),
            Condition::Revision(revision) => format!("revision {revision}"),
        }
    }
}

/// A precondition on a key's state before an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Condition {
    /// Requires the key to have the given value.
    Value(Text),
    /// The key does not exist.
    Absent,
    /// The key exists.
    Exists,
    /// Requires the key to have the given revision.
    Revision(u64),
}

/// The outcome of an operation, as the client knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The operation took effect, and the client got the response.
    Ok,
    /// The operation's precondition did not hold at some moment during the operation, and nothing was
    /// changed.
    ConditionFailed,
    /// The operation was rejected or never sent.
    NotApplied,
    /// The operation may have taken effect at any time after its call, or never.
    Unknown,
}

impl Operation {
    /// Returns the operation's key, or `None` for a transaction or a clear (which deletes all keys).
    pub fn key(&self) -> Option<&Text> {
        match &self.kind {
            Kind::Get { key, .. }
            | Kind::Put { key, .. }
            | Kind::Append { key, .. }
            | Kind::Delete { key, .. } => Some(key),
            Kind::Clear { .. } | Kind::Txn(_) => None,
        }
    }

    /// Returns whether the operation can change the store.
    pub fn is_write(&self) -> bool {
        !matches!(self.kind, Kind::Get { .. })
    }

    /// Returns whether the linearizability check must consider the operation, because it may have changed or
    /// has observed the store.
    pub fn counts(&self) -> bool {
        match self.outcome {
            Outcome::Ok | Outcome::ConditionFailed => true,
            Outcome::NotApplied => false,
            Outcome::Unknown => self.is_write(),
        }
    }

    /// Returns whether the operation is known to have been executed.
    pub fn is_decided(&self) -> bool {
        matches!(self.outcome, Outcome::Ok | Outcome::ConditionFailed)
    }

    /// Returns a short description of the operation, such as `put a = 1`.
    pub fn describe(&self) -> String {
        let responded = self.outcome == Outcome::Ok;
        let mut text = match &self.kind {
            Kind::Get { key, value } if responded => {
                format!("get {key} -> {}", value.as_deref().unwrap_or("absent"))
            }
            Kind::Get { key, .. } => format!("get {key}"),
            Kind::Put { key, value } => format!("put {key} = {value}"),
            Kind::Append { key, value } => format!("append {key} += {value}"),
            Kind::Delete { key, deleted } => {
                let result = match deleted {
                    Some(true) if responded => " -> deleted",
                    Some(false) if responded => " -> was absent",
                    _ => "",
                };
                format!("delete {key}{result}")
            }
            Kind::Clear { deleted } => match deleted {
                Some(count) if responded => format!("clear -> {count}"),
                _ => "clear".to_owned(),
            },
            Kind::Txn(txn) => txn.describe(responded),
        };

        if let Some(condition) = &self.condition {
            text += &format!(" if {}", condition.describe());
        }
        match self.outcome {
            Outcome::Ok => {}
            Outcome::ConditionFailed => text += " -> condition failed",
            Outcome::NotApplied => text += " -> not applied",
            Outcome::Unknown => text += " -> unknown",
        }
        if let Some(revision) = self.revision {
            text += &format!(" @{revision}");
        }
        text
    }
}

/// Returns whether the response, if there is one, does not precede the call.
pub(crate) fn is_ordered(operation: &Operation) -> bool {
    operation.return_ns.is_none_or(|returned| returned >= operation.call_ns)
}
