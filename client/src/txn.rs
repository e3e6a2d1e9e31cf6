//! Transactions: atomic conditions and operations on several keys, applied at one revision.

use crate::client::{Client, RequestFuture, with_json};
use crate::error::{Cause, WriteError};
use crate::transport::Retry;
use balsa_wire::txn::{Condition, KeyOp, Op, PutOp, RangeOp, TxnAnswer, TxnRequest};
use reqwest::Method;
use serde::Serialize;
use serde_json::value::RawValue;
use std::future::IntoFuture;

/// A transaction: if all conditions hold, the operations after [`Txn::then`] are run, else those after
/// [`Txn::otherwise`]. `.await` sends it. If it has conditions and its response is lost, the error is
/// [`WriteError::Unknown`].
///
/// ```no_run
/// # async fn example(client: &balsa_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let moved = client.txn().if_revision("stock/1", 7).put("stock/1", &3).put("cart/9", &1).otherwise().get("stock/1").await?;
/// println!("{}", if moved.succeeded { "done" } else { "the stock has changed" });
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless it is awaited"]
pub struct Txn {
    client: Client,
    request: TxnRequest,
    otherwise: bool,
    /// A serialization error from building the transaction. If set, the error is returned and no request is
    /// sent.
    invalid: Option<String>,
}

impl Client {
    /// Starts a transaction, whose conditions and operations are evaluated atomically at one revision.
    pub fn txn(&self) -> Txn {
        Txn { client: self.clone(), request: TxnRequest::default(), otherwise: false, invalid: None }
    }
}

impl Txn {
    /// Replaces the whole transaction with a request in the format of the HTTP API.
    pub fn request(mut self, request: TxnRequest) -> Txn {
        self.request = request;
        self
    }

    fn condition(mut self, condition: Condition) -> Txn {
        self.request.conditions.push(condition);
        self
    }

    /// Adds the condition that the key was last modified at `revision`. Revision 0 means that the key does
    /// not exist.
    pub fn if_revision(self, key: impl Into<String>, revision: u64) -> Txn {
        self.condition(Condition { key: Some(key.into()), revision: Some(revision), ..Condition::default() })
    }

    /// Adds the condition that the key has this version (its number of writes since creation). Version 0
    /// means that the key does not exist.
    pub fn if_version(self, key: impl Into<String>, version: u64) -> Txn {
        self.condition(Condition { key: Some(key.into()), version: Some(version), ..Condition::default() })
    }

    /// Adds the condition that the key exists.
    pub fn if_exists(self, key: impl Into<String>) -> Txn {
        self.condition(Condition { key: Some(key.into()), exists: Some(true), ..Condition::default() })
    }

    /// Adds the condition that the key does not exist.
    pub fn if_absent(self, key: impl Into<String>) -> Txn {
        self.condition(Condition { key: Some(key.into()), exists: Some(false), ..Condition::default() })
    }

    /// Adds the condition that the key's value equals the JSON serialization of `value`, byte for byte.
    pub fn if_value(mut self, key: impl Into<String>, value: &(impl Serialize + ?Sized)) -> Txn {
        let value = self.json(value);
        self.condition(Condition { key: Some(key.into()), value, ..Condition::default() })
    }

    /// Adds the condition that the lock `name` is held with the fencing token `token`.
    pub fn if_lock(self, name: impl Into<String>, token: u64) -> Txn {
        self.condition(Condition { lock: Some(name.into()), token: Some(token), ..Condition::default() })
    }

    /// Adds the following operations to the transaction's success branch, which runs if all conditions hold.
    /// This branch is the default.
    pub fn then(mut self) -> Txn {
        self.otherwise = false;
        self
    }

    /// Adds the following operations to the transaction's failure branch, which runs if any condition fails.
    pub fn otherwise(mut self) -> Txn {
        self.otherwise = true;
        self
    }

    /// Adds an operation in the format of the HTTP API to the transaction's current branch (`then` or
    /// `otherwise`).
    pub fn op(mut self, op: Op) -> Txn {
        let branch = if self.otherwise { &mut self.request.otherwise } else { &mut self.request.then };
        branch.push(op);
        self
    }

    /// Adds an operation that reads a key as it was before the transaction.
    pub fn get(self, key: impl Into<String>) -> Txn {
        self.op(Op::Get(KeyOp { key: key.into() }))
    }

    /// Adds an operation to the transaction that sets a key.
    pub fn put(mut self, key: impl Into<String>, value: &(impl Serialize + ?Sized)) -> Txn {
        let value = self.json(value);
        self.op(Op::Put(PutOp { key: key.into(), value, ..PutOp::default() }))
    }

    /// Adds an operation to the transaction that deletes a key.
    pub fn delete(self, key: impl Into<String>) -> Txn {
        self.op(Op::Delete(KeyOp { key: key.into() }))
    }

    /// Adds an operation that reads the keys that start with `prefix`, as they were before the transaction.
    pub fn range(self, prefix: impl Into<String>) -> Txn {
        self.op(Op::Range(RangeOp { prefix: Some(prefix.into()), ..RangeOp::default() }))
    }

    /// Serializes a value as JSON. On failure, records the error so that the transaction is not sent.
    fn json(&mut self, value: &(impl Serialize + ?Sized)) -> Option<Box<RawValue>> {
        match serde_json::value::to_raw_value(value) {
            Ok(value) => Some(value),
            Err(error) => {
                self.invalid = Some(format!("a value cannot be serialised as JSON: {error}"));
                None
            }
        }
    }
}

impl IntoFuture for Txn {
    type Output = Result<TxnAnswer, WriteError>;
    type IntoFuture = RequestFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            if let Some(why) = self.invalid {
                return Err(WriteError::NotApplied(Cause::Invalid(why)));
            }

            let request = with_json(Method::POST, "/v1/txn".to_owned(), Retry::Deduplicated, &self.request)?;
            match self.client.write(&request).await {
                // Only the body of the response says whether the conditions held.
                Err(WriteError::Applied(cause)) if !self.request.conditions.is_empty() => {
                    Err(WriteError::Unknown(cause))
                }
                result => result,
            }
        })
    }
}
