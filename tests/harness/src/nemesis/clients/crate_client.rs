//! A workload client for fault injection that uses Balsa's client crate, which retries requests by itself.

use super::{DEADLINE, OperationResult, txn};
use crate::failure::{Context, Failure, Outcome};
use balsa_check::{Condition, Kind};
use balsa_client::wire::problem::{Code, Outcome as Truth};
use balsa_client::{Client, ExactlyOnce, WriteError};
use serde_json::value::RawValue;

pub(super) struct CrateClient(Client);

impl CrateClient {
    pub(super) fn with_session(addresses: &[String]) -> Outcome<CrateClient> {
        CrateClient::new(addresses, ExactlyOnce::Session)
    }

    pub(super) fn with_keys(addresses: &[String]) -> Outcome<CrateClient> {
        CrateClient::new(addresses, ExactlyOnce::IdempotencyKey)
    }

    fn new(addresses: &[String], by: ExactlyOnce) -> Outcome<CrateClient> {
        let client = Client::builder().endpoints(addresses).timeout(DEADLINE).exactly_once(by).build();
        Ok(CrateClient(client.context("build a client")?))
    }

    pub(super) async fn request(
        &mut self,
        kind: Kind,
        condition: Option<&Condition>,
    ) -> Outcome<OperationResult> {
        match &kind {
            Kind::Get { key, .. } => match self.0.get(&**key).await {
                Ok(item) => {
                    let item =
                        item.map(|item| (item.value.map(|value| value.get().to_string()), item.revision));
                    Ok(OperationResult::read(
                        kind,
                        item.map(|(value, revision)| (value.unwrap_or_default(), revision)),
                    ))
                }
                Err(_) => Ok(OperationResult::nothing(kind)),
            },
            Kind::Put { key, value } => {
                let value = RawValue::from_string(value.to_string()).context("write a value")?;
                let put = self.0.put(&**key, &*value);
                let response = match condition {
                    Some(Condition::Revision(revision)) => put.if_revision(*revision),
                    Some(Condition::Absent) => put.if_absent(),
                    Some(Condition::Exists) => put.if_exists(),
                    _ => put,
                };
                told(kind, response.await.map(|response| response.revision), |kind| kind)
            }
            Kind::Delete { key, .. } => {
                let delete = self.0.delete(&**key);
                let response = match condition {
                    Some(Condition::Revision(revision)) => delete.if_revision(*revision),
                    Some(Condition::Exists) => delete.if_exists(),
                    _ => delete,
                };
                let response = response.await;
                let deleted = response.as_ref().ok().map(|response| response.deleted);
                told(kind, response.map(|response| response.revision), |kind| match kind {
                    Kind::Delete { key, .. } => Kind::Delete { key, deleted },
                    other => other,
                })
            }
            Kind::Clear { .. } => {
                let response = self.0.clear().await;
                let deleted = response.as_ref().ok().map(|response| response.deleted);
                told(kind, response.map(|response| response.revision), |_| Kind::Clear { deleted })
            }
            Kind::Txn(asked) => {
                let response = self.0.txn().request(txn::request(asked)?).await;
                let revision = response.as_ref().map(|response| response.revision).map_err(Clone::clone);
                let done = response.ok().map(|response| txn::told(asked.clone(), response)).transpose()?;
                told(kind, revision, |kind| done.map_or(kind, Kind::Txn))
            }
            Kind::Append { .. } => Err(Failure("Balsa does not support appends".into())),
        }
    }
}

fn told(
    kind: Kind,
    response: Result<u64, WriteError>,
    with: impl FnOnce(Kind) -> Kind,
) -> Outcome<OperationResult> {
    let error = match response {
        Ok(revision) => return Ok(OperationResult::wrote(with(kind), revision)),
        Err(error) => error,
    };
    match (error.outcome(), error.cause().code()) {
        (_, Some(Code::PreconditionFailed)) => {
            Ok(OperationResult::condition_failed(kind, error.current_revision()))
        }
        // These errors fail the test: the node's response was unreadable, or it rejected a valid request as
        // malformed.
        (Truth::Applied, _)
        | (_, Some(Code::RequestMismatch | Code::Internal | Code::InvalidJson | Code::InvalidCondition)) => {
            Err(Failure(format!("{kind:?} failed: {error}")))
        }
        (Truth::NotApplied, _) => Ok(OperationResult::nothing(kind)),
        (Truth::Unknown, _) => Ok(OperationResult::doubt(kind)),
    }
}
