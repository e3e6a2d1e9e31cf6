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
        let txn = client.txn().if_lock(&self.name, self.token).op(op);
        let txn = if prev { txn.get(key) } else { txn };
        let mut done = match condition {
            None => txn,
            Some(Condition::Revision(revision)) => txn.if_revision(key, revision).otherwise().get(key),
            Some(Condition::Exists) => txn.if_exists(key).otherwise().get(key),
            Some(Condition::Absent) => txn.if_absent(key).otherwise().get(key),
        }
        .await?;
        let before = done
            .results
            .iter_mut()
            .find_map(|result| if let OpResult::Get(item) = result { item.take() } else { None });
        if done.succeeded {
            return Ok((done, before));
        }
        let current = before.map_or(0, |item| item.revision);
        let holds = condition.is_none_or(|condition| match condition {
            Condition::Revision(revision) => current == revision,
            Condition::Exists => current != 0,
            Condition::Absent => current == 0,
        });
        let problem = if holds {
            Problem::new(
                Code::LockLost,
                format!("the lock `{}` is not held with the token {}", self.name, self.token),
            )
        } else {
            let detail = format!("the condition does not hold: the key's revision is {current}");
            Problem { current_revision: Some(current), ..Problem::new(Code::PreconditionFailed, detail) }
        };
        Err(WriteError::NotApplied(Cause::Problem(Box::new(Problem {
            outcome: Some(Outcome::NotApplied),
            ..problem
        }))))
    }
}
