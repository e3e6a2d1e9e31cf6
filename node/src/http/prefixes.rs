//! Prefix rules: `/v1/prefixes`.

use super::error::HttpError;
use super::extract::RequestHead;
use super::headers::Replayed;
use super::{body, query, receive};
use crate::service::{Caller, Consistency, Error, RequestContext};
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use balsa_store::access::{ALL, Scope};
use balsa_store::command::{EACH_FOLDER, Operation, Permission, PrefixRuleChanged, PutPrefixRule};
use balsa_store::{HistoryError, PREFIXES_LEVEL, QuotaUse, View};
use balsa_wire::prefixes::{PrefixChanged, PrefixRule, PrefixStatus, Prefixes};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;

/// Handles `GET /v1/prefixes`, which lists the rules and their use.
pub(super) async fn list(context: RequestContext, head: RequestHead) -> Result<Json<Prefixes>, HttpError> {
    head.query(&[])?;
    context.prepare_read(Consistency::Linearizable, Permission::Anything, Scope::Any).await?;
    let view = context.view();
    let caller = context.caller.reauthorized(&view);
    Ok(Json(Prefixes { prefixes: context.read_history(move || describe(&view, &caller)).await? }))
}

fn describe(view: &View, caller: &Caller) -> Result<Vec<PrefixStatus>, HistoryError> {
    let (rules, mut all) = (view.prefix_rules().all(), BTreeMap::<Bytes, PrefixStatus>::new());
    for (prefix, state) in
        rules.iter().filter(|(prefix, _)| *prefix == EACH_FOLDER || caller.may_read_prefix(prefix))
    {
        let status = all.entry(prefix.clone()).or_default();
        (status.max_bytes, status.max_keys) = (state.rule.max_bytes, state.rule.max_keys);
        status.counting = state.uncounted.is_some();
        if let Some(kept) = state.kept {
            let history = view.clone().with_kept_history((Bound::Included(prefix), Bound::Included(prefix)));
            (status.keep_history, status.kept_bytes) =
                (state.rule.keep_history_bytes, Some(view.kept_bytes(kept)));
            (status.oldest_revision, status.oldest_time_ms) = (Some(kept.floor), history.oldest_time_ms()?);
        }
    }
    let counts_folders = rules.get(EACH_FOLDER).is_some_and(|state| state.uncounted.is_some());
    for QuotaUse { prefix, rule, used, .. } in
        view.quotas().into_iter().filter(|quota| caller.may_read_prefix(&quota.prefix))
    {
        let inherited = rules.get(&prefix).is_none_or(|own| !own.rule.has_quota());
        let status = all.entry(prefix).or_default();
        (status.max_bytes, status.max_keys) = (rule.max_bytes, rule.max_keys);
        (status.bytes, status.keys) = (Some(used.bytes.cast_unsigned()), Some(used.keys.cast_unsigned()));
        status.inherited = inherited;
        status.counting |= inherited && counts_folders;
    }
    for (prefix, status) in &mut all {
        status.prefix = String::from_utf8_lossy(prefix).into_owned();
    }
    Ok(all.into_values().collect())
}

/// Handles `PUT /v1/prefixes`, which creates or replaces a rule.
pub(super) async fn put(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let prefix = editable_prefix(&context, &head).await?;
    let write = receive::read_write(&context, &head, body, body::SMALL_BYTES).await?;
    let mut rule: PrefixRule =
        body::parse(&write.body, r#"{"max_bytes"?: SIZE, "max_keys"?: N, "keep_history"?: SIZE}"#)?;
    rule.check(&prefix).map_err(HttpError::Field)?;
    // Discarding a history is irreversible, so an omission does not do it.
    let old_budget = || context.view().prefix_rules().all().get(prefix.as_bytes())?.rule.keep_history_bytes;
    rule.keep_history = rule.keep_history.or_else(old_budget);
    let stored = context.service.admit_prefix_rule(&context.view(), &prefix, rule)?;
    let put = PutPrefixRule {
        prefix: prefix.clone().into(),
        rule: (stored != Default::default()).then_some(stored),
    };
    let (PrefixRuleChanged { existed }, replayed) = write.execute(Operation::PutPrefixRule(put)).await?;
    context.audit_change(format!("set the rule of {prefix:?} to {}", serde_json::json!(rule)));
    Ok((Replayed(replayed), Json(PrefixChanged { prefix, existed })).into_response())
}

/// Handles `DELETE /v1/prefixes`, which removes a rule, and discards the history that it has kept.
pub(super) async fn delete(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let prefix = editable_prefix(&context, &head).await?;
    // There is no rule yet, and the command would raise the feature level.
    if context.view().position().level() < PREFIXES_LEVEL {
        return Ok(Json(PrefixChanged { prefix, existed: false }).into_response());
    }
    let operation = Operation::PutPrefixRule(PutPrefixRule { prefix: prefix.clone().into(), rule: None });
    let (PrefixRuleChanged { existed }, replayed) =
        receive::write_without_body(&context, &head, body, operation).await?;
    if existed {
        context.audit_change(format!("deleted the rule of {prefix:?}"));
    }
    Ok((Replayed(replayed), Json(PrefixChanged { prefix, existed })).into_response())
}

/// Returns the request's prefix, if the caller may change its rule.
async fn editable_prefix(context: &RequestContext, head: &RequestHead) -> Result<String, HttpError> {
    let prefix = head.query(query::PREFIX)?.prefix.filter(|prefix| !prefix.is_empty());
    let prefix =
        prefix.ok_or(HttpError::Parameters("`prefix` is missing or empty; name one, as in ?prefix=shop/"))?;
    head.reject_conditions()?;
    context.prepare_read(Consistency::Linearizable, Permission::Admin, ALL).await?;
    if context.service.declared_prefixes.load().contains(&prefix) {
        let why = "this rule is declared in `security.prefixes`, and the leader would undo any change; edit that value instead";
        return Err(Error::PrefixRule(why.to_owned()).into());
    }
    Ok(prefix)
}
