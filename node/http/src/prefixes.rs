//! Prefix rules: `/v1/prefixes`.

use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::headers::Replayed;
use crate::{body, query, receive};
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use balsa_service::{Caller, Consistency, Error, RequestContext, RuleChange, RuleSet};
use balsa_store::access::{ALL, Scope};
use balsa_store::command::{EACH_FOLDER, Permission, PrefixRuleChanged};
use balsa_store::{HistoryError, QuotaUse, View};
use balsa_wire::prefixes::{PrefixChanged, PrefixRule, PrefixStatus, Prefixes};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;

/// Handles `GET /v1/prefixes`, which lists the rules and their use.
pub(crate) async fn list(context: RequestContext, head: RequestHead) -> Result<Json<Prefixes>, HttpError> {
    head.query(&[])?;
    let (view, caller) =
        context.read(Consistency::Linearizable, Permission::Anything, Scope::Any).await?.into_parts();
    Ok(Json(Prefixes { prefixes: context.read_history(move || describe(&view, &caller)).await? }))
}

/// Returns the rules and quotas of the prefixes that the caller may read, in order. Of a prefix that contains
/// one of the caller's own, returns only the quota's limits, because its use reveals other teams' keys.
fn describe(view: &View, caller: &Caller) -> Result<Vec<PrefixStatus>, HistoryError> {
    let rules = view.prefix_rules().all();
    let mut all = BTreeMap::<Bytes, PrefixStatus>::new();

    // List the rules. The one for each folder concerns every caller, and its name reveals no keys.
    for (prefix, state) in rules {
        let is_readable = prefix == EACH_FOLDER || caller.may_read_prefix(prefix);
        let limits_caller = state.rule.has_quota() && caller.has_part_of_prefix(prefix);
        if !is_readable && !limits_caller {
            continue;
        }

        let status = all.entry(prefix.clone()).or_default();
        status.max_bytes = state.rule.max_bytes;
        status.max_keys = state.rule.max_keys;
        if !is_readable {
            continue;
        }

        status.counting = state.uncounted.is_some();
        if let Some(kept) = state.kept {
            let history = view.clone().with_kept_history((Bound::Included(prefix), Bound::Included(prefix)));
            status.keep_history = state.rule.keep_history_bytes;
            status.kept_bytes = Some(view.kept_bytes(kept));
            status.oldest_revision = Some(kept.floor);
            status.oldest_time_ms = history.oldest_time_ms()?;
        }
    }

    // Add the use of the quotas, including the folders that only inherit theirs.
    let counts_folders = rules.get(EACH_FOLDER).is_some_and(|state| state.uncounted.is_some());
    for QuotaUse { prefix, rule, used, .. } in view.quotas() {
        if !caller.may_read_prefix(&prefix) {
            continue;
        }

        let inherited = rules.get(&prefix).is_none_or(|own| !own.rule.has_quota());
        let status = all.entry(prefix).or_default();
        status.max_bytes = rule.max_bytes;
        status.max_keys = rule.max_keys;
        status.bytes = Some(used.bytes.cast_unsigned());
        status.keys = Some(used.keys.cast_unsigned());
        status.inherited = inherited;
        status.counting |= inherited && counts_folders;
    }

    for (prefix, status) in &mut all {
        status.prefix = String::from_utf8_lossy(prefix).into_owned();
    }
    Ok(all.into_values().collect())
}

/// Handles `PUT /v1/prefixes`, which creates or replaces a rule.
pub(crate) async fn put(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let prefix = editable_prefix(&context, &head).await?;
    let write = receive::admit_and_read_body(&context, &head, body, body::SMALL_BYTES).await?;
    let rule: PrefixRule =
        body::parse(&write.body, r#"{"max_bytes"?: SIZE, "max_keys"?: N, "keep_history"?: SIZE}"#)?;
    rule.check(&prefix).map_err(HttpError::Field)?;

    let rules = current_rules(&context)?;
    let change = rules.admit(&prefix, rule).map_err(Error::PrefixRule)?;
    let (PrefixRuleChanged { existed }, replayed) = write.execute(change.operation()).await?;

    context.audit_change(format!("set the rule of {prefix:?} to {}", serde_json::json!(rule)));
    Ok((Replayed(replayed), response(&rules, change, existed)).into_response())
}

/// Handles `DELETE /v1/prefixes`, which removes a rule, and discards the history that it has kept.
pub(crate) async fn delete(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let prefix = editable_prefix(&context, &head).await?;
    let rules = current_rules(&context)?;
    let change = RuleChange { prefix, rule: None };

    let (PrefixRuleChanged { existed }, replayed) =
        receive::write_without_body(&context, &head, body, change.operation()).await?;
    if existed {
        context.audit_change(format!("deleted the rule of {:?}", change.prefix));
    }
    Ok((Replayed(replayed), response(&rules, change, existed)).into_response())
}

fn current_rules(context: &RequestContext) -> Result<RuleSet, Error> {
    let current = context.view_for(Permission::Admin, ALL)?;
    Ok(RuleSet::new(current.view(), context.service.store_size().quota_bytes))
}

fn response(before: &RuleSet, change: RuleChange, existed: bool) -> Json<PrefixChanged> {
    let mut response = PrefixChanged::default();
    response.warning = before.loss(&change);
    response.prefix = change.prefix;
    response.existed = existed;
    Json(response)
}

/// Returns the request's prefix, if the caller may change its rule.
async fn editable_prefix(context: &RequestContext, head: &RequestHead) -> Result<String, HttpError> {
    let prefix = head.query(query::PREFIX)?.prefix.filter(|prefix| !prefix.is_empty());
    let prefix =
        prefix.ok_or(HttpError::Parameters("`prefix` is missing or empty; name one, as in ?prefix=shop/"))?;
    head.reject_conditions()?;

    context.read(Consistency::Linearizable, Permission::Admin, ALL).await?;
    if context.service.declared_prefixes().prefixes.contains(&prefix) {
        let why = "this rule is declared in `security.prefixes`, and the leader would undo any change; edit that value instead";
        return Err(Error::PrefixRule(why.to_owned()).into());
    }
    Ok(prefix)
}
