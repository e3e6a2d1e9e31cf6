//! `POST /v1/undo`: reverts one batch of the keys that a revision changed, and keeps all later writes.

use super::error::HttpError;
use super::extract::RequestHead;
use super::page::Cursor;
use super::range::KeyInterval;
use super::{body, receive, request_id};
use crate::service::{Consistency, Error, RequestContext, WriteOptions};
use axum::Json;
use axum::body::Body;
use balsa_store::command::{Operation, Permission, TxnDone};
use balsa_store::{RevertAction, RevertBatch};
use balsa_wire::history::{UndoAnswer, UndoRequest};

pub(super) async fn post(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Json<UndoAnswer>, HttpError> {
    head.query(&[])?;
    head.reject_conditions()?;
    request_id::reject(&head.headers)?;
    let expected = r#"{"revision": N, "prefix"?: PREFIX, "cursor"?: CURSOR, "dry_run"?: true}"#;
    let UndoRequest { revision, along_with, prefix, cursor, dry_run } =
        body::parse(&receive::read_small(&context, body).await?, expected)?;
    if revision == 0 || along_with.contains(&0) {
        return Err(HttpError::Field("`revision` must be 1 or greater".into()));
    }
    let oldest = along_with.iter().copied().fold(revision, u64::min);
    let span = KeyInterval::from_prefix(&prefix);
    let mut rest = span.clone();
    if let Some(cursor) = cursor {
        let cursor =
            Cursor::parse(&cursor).filter(|cursor| cursor.revision == revision && span.contains(&cursor.key));
        let cursor = cursor
            .ok_or(HttpError::Parameters("invalid `cursor`; use the one from the previous response"))?;
        rest.start = [&cursor.key[..], &[0]].concat().into();
    }
    // Each conflict removes a key from the transaction, so this loop ends.
    loop {
        context.prepare_read(Consistency::Linearizable, Permission::Read, span.scope()).await?;
        let (view, rest) = (context.view_for(Permission::Read, span.scope())?, rest.clone());
        let newest = view.revision();
        if revision > newest {
            return Err(Error::FutureRevision { wanted: revision, newest }.into());
        }
        let others = along_with.clone();
        let batch = context.read_history(move || view.plan_revert(revision, &others, rest.bounds())).await?;
        let response = UndoAnswer { revision: newest, ..describe(&batch, revision) };
        if dry_run || batch.txn.then.is_empty() {
            return Ok(Json(response));
        }
        let options = WriteOptions { reverts: Some(oldest), ..WriteOptions::default() };
        let (done, _) = context.write::<TxnDone>(Operation::Txn(batch.txn), options).await?;
        if done.succeeded {
            return Ok(Json(UndoAnswer { revision: done.revision, ..response }));
        }
    }
}

fn describe(batch: &RevertBatch, revision: u64) -> UndoAnswer {
    let last = batch.keys.last().filter(|_| batch.more);
    let cursor = last.map(|(key, _)| Cursor { revision, key: key.clone() }.text());
    let mut response = UndoAnswer { cursor, ..UndoAnswer::default() };
    for (key, action) in &batch.keys {
        let list = match action {
            RevertAction::Put => &mut response.put,
            RevertAction::Delete => &mut response.deleted,
            RevertAction::AlreadyReverted => &mut response.already_reverted,
            RevertAction::ChangedSince => &mut response.changed_since,
            RevertAction::Leased => &mut response.leased,
        };
        list.push(String::from_utf8_lossy(key).into_owned());
    }
    response
}
