//! Fenced writes: a put or delete that is applied only while a lock is held. It is sent as a transaction.

use crate::client::Client;
use crate::error::{Cause, WriteError};
use balsa_wire::kv::Item;
use balsa_wire::problem::{Code, Outcome, Problem};
use balsa_wire::txn::{Op, OpResult, TxnAnswer};

/// A lock's name and a holder's fencing token, for [`Put::fence`](crate::Put::fence) and
/// [`Delete::fence`](crate::Delete::fence). References to a [`Lock`](crate::recipes::Lock) or a
/// [`Leadership`](crate::recipes::Leadership) convert to this.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fence {
    name: String,
    token: u64,
}

/// The precondition of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Condition {
    Revision(u64),
    Exists,
    Absent,
}

impl Condition {
    /// Returns whether the condition holds for a key with the revision `current`, which is 0 if it is absent.
    fn holds(self, current: u64) -> bool {
        match self {
            Condition::Revision(revision) => current == revision,
            Condition::Exists => current != 0,
            Condition::Absent => current == 0,
        }
    }
}

impl Fence {
    /// Creates a fence for the holder of the lock `name` that has this token.
    pub fn new(name: impl Into<String>, token: u64) -> Fence {
        Fence { name: name.into(), token }
    }

    /// Applies `op` to `key`. Returns the response, and with `prev` the previous value.
    pub(crate) async fn write(
        &self,
        client: &Client,
        key: &str,
        op: Op,
        condition: Option<Condition>,
        prev: bool,
    ) -> Result<(TxnAnswer, Option<Item>), WriteError> {
        // The transaction does not say which of its conditions failed. Its failure branch therefore reads the
        // key, to tell a failed precondition from a lost lock.
        let txn = client.txn().if_lock(&self.name, self.token).op(op);
        let txn = if prev { txn.get(key) } else { txn };
        let txn = match condition {
            None => txn,
            Some(Condition::Revision(revision)) => txn.if_revision(key, revision).otherwise().get(key),
            Some(Condition::Exists) => txn.if_exists(key).otherwise().get(key),
            Some(Condition::Absent) => txn.if_absent(key).otherwise().get(key),
        };
        let mut response = txn.await?;

        // In either branch, a read sees the key as it was before the transaction.
        let before = response.results.iter_mut().find_map(|result| match result {
            OpResult::Get(item) => item.take(),
            _ => None,
        });
        if response.succeeded {
            return Ok((response, before));
        }

        let current_revision = before.map_or(0, |item| item.revision);
        let problem =
            Problem { outcome: Some(Outcome::NotApplied), ..self.failure(condition, current_revision) };
        Err(WriteError::NotApplied(Cause::Problem(Box::new(problem))))
    }

    /// Explains why a fenced write failed, given the key's revision: if the precondition holds, the lock was
    /// lost.
    fn failure(&self, condition: Option<Condition>, current: u64) -> Problem {
        if condition.is_none_or(|condition| condition.holds(current)) {
            let detail = format!("the lock `{}` is not held with the token {}", self.name, self.token);
            return Problem::new(Code::LockLost, detail);
        }

        let detail = format!("the condition does not hold: the key's revision is {current}");
        Problem { current_revision: Some(current), ..Problem::new(Code::PreconditionFailed, detail) }
    }
}
