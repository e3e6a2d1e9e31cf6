//! Access control: `/v1/whoami`, `/v1/issuers`, `/v1/roles` and `/v1/tokens`.

use crate::body;
use crate::conditions;
use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::headers::{Etag, Replayed};
use crate::leases::ttl_field;
use crate::query;
use crate::receive;
use crate::request_id;
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use balsa_service::roles;
use balsa_service::{Consistency, Error, RequestContext, WriteOptions};
use balsa_store::View;
use balsa_store::access::{ADMINISTRATORS, ALL, ANONYMOUS};
use balsa_store::command::{
    AccessChanged, AddToken, CommandResult, Operation, Permission, PutRole, RevokeTokens, Role,
};
use balsa_tls::token::{self, NewToken};
use balsa_wire::{access as wire, secrets};
use bytes::Bytes;
use tokio::sync::MutexGuard;

/// Handles `GET /v1/whoami`, which describes the caller.
pub(crate) async fn whoami(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    head.query(&[])?;
    let rights = context.caller.rights();

    let mut whoami = wire::Whoami::default();
    whoami.name = context.caller.name().to_owned();
    whoami.roles = rights.roles().to_vec();
    whoami.admin = rights.is_admin();
    whoami.allow = rights.rules().iter().map(roles::write_rule).collect();
    whoami.remaining_ms = context.caller.remaining_ms();
    whoami.groups = context.caller.groups();
    Ok(Json(whoami).into_response())
}

/// Handles `GET /v1/issuers`, which tells a client where it can get a token.
pub(crate) async fn list_issuers(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    head.query(&[])?;
    Ok(Json(context.service.describe_issuers()).into_response())
}

/// Handles `GET /v1/roles`, which lists the RBAC roles.
pub(crate) async fn list_roles(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    head.query(&[])?;
    let view = context.read(Consistency::Linearizable, Permission::Admin, ALL).await?.into_view();
    let roles = view.access().roles().iter().map(|(name, role)| roles::write(name, role)).collect();
    Ok((Etag(roles_tag(&view)), Json(wire::Roles { roles })).into_response())
}

/// Handles `GET /v1/roles/{name}`, which returns one RBAC role.
pub(crate) async fn get_role(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    let name = &*head.name()?;
    head.query(&[])?;
    let view = context.read(Consistency::Linearizable, Permission::Admin, ALL).await?.into_view();
    match view.access().roles().get(name) {
        Some(role) => Ok((Etag(roles_tag(&view)), Json(roles::write(name, role))).into_response()),
        None => Err(HttpError::NoSuchRoute("there is no such role; GET /v1/roles lists them")),
    }
}

/// Handles `PUT /v1/roles/{name}`, which creates or replaces an RBAC role.
pub(crate) async fn put_role(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let name = head.name()?.into_owned();
    head.query(&[])?;
    let expected_tag = conditions::for_role(&head.headers)?;
    context.service.check_role_is_editable(&name)?;
    context.service.require_cluster_key().await?;

    let write = receive::admit_and_read_body(&context, &head, body, body::SMALL_BYTES).await?;
    let expected =
        "{\"allow\": [{\"prefix\": PREFIX, \"can\": [\"read\", \"write\", \"lock\"]}], \"members\": [NAME]}";
    let request: wire::PutRole = body::parse(&write.body, expected)?;
    let role = roles::read(&name, request).map_err(HttpError::Field)?;
    for member in &role.members {
        context.service.check_member(member).map_err(HttpError::Field)?;
    }

    let _only_change = begin_role_change(&context).await?;
    let before = state_before_change(&context).await?;

    // The store compares the index of the last change, which is one less than the tag.
    let if_access = expected_tag.map(|tag| tag.wrapping_sub(1));
    let put = PutRole { name: name.clone(), role: Some(role.clone()), if_access };
    let (applied, replayed) = write.execute(Operation::PutRole(put)).await?;
    match applied {
        CommandResult::AccessChanged(_) => {}
        CommandResult::PreconditionFailed(_) => return Err(Error::RolesChanged.into()),
        other => return Err(Error::from_reply(other, replayed).into()),
    }

    log_role_change(&context, &before, &name, Some(&role));
    Ok((Replayed(replayed), Json(roles::write(&name, &role))).into_response())
}

/// Handles `DELETE /v1/roles/{name}`, which deletes an RBAC role.
pub(crate) async fn delete_role(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let name = head.name()?.into_owned();
    head.query(&[])?;
    head.reject_conditions()?;
    context.service.check_role_is_editable(&name)?;
    context.service.require_cluster_key().await?;
    if roles::check_name("", &name).is_err() {
        return Err(HttpError::Parameters("invalid role name; GET /v1/roles lists the roles"));
    }

    let operation = Operation::PutRole(PutRole { name: name.clone(), role: None, if_access: None });
    let _only_change = begin_role_change(&context).await?;
    let before = state_before_change(&context).await?;
    let (changed, replayed) =
        receive::write_without_body::<AccessChanged>(&context, &head, body, operation).await?;

    let deleted = changed.existed > 0;
    if deleted {
        log_role_change(&context, &before, &name, None);
    }
    Ok((Replayed(replayed), Json(wire::RoleDeleted { role: name, deleted })).into_response())
}

/// Returns the entity tag of all roles, which changes with every change to a role or a token. Like a
/// revision, it is never 0.
fn roles_tag(view: &View) -> u64 {
    view.position().access + 1
}

/// Waits until no other change to a role is in progress on this node.
async fn begin_role_change(context: &RequestContext) -> Result<MutexGuard<'_, ()>, Error> {
    context.authorize(Permission::Admin, ALL).await?;
    Ok(context.service.begin_role_change().await)
}

/// Returns the store's committed state before an access control change, so that the audit log can describe
/// what changed.
async fn state_before_change(context: &RequestContext) -> Result<View, Error> {
    context.confirm_read().await?;
    Ok(context.view_for(Permission::Admin, ALL)?.into_view())
}

fn log_role_change(context: &RequestContext, before: &View, name: &str, after: Option<&Role>) {
    context.audit_change(roles::describe_change(name, before.access().roles().get(name), after));
}

/// Handles `GET /v1/tokens`, which lists the access tokens.
pub(crate) async fn list_tokens(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    head.query(&[])?;
    let view = context.read(Consistency::Linearizable, Permission::Admin, ALL).await?.into_view();

    let status = context.status();
    context.service.gossip().sample(&status);
    let gossip = context.service.gossip().state();

    let to_wire = |(id, token): (&String, &balsa_store::Token)| {
        let facts = gossip.known.tokens.get(id).copied().unwrap_or_default();
        let mut listed = wire::Token::default();
        listed.id.clone_from(id);
        listed.name.clone_from(&token.name);
        listed.remaining_ms =
            (token.ends_ms != 0).then(|| token.ends_ms.saturating_sub(status.cluster_time_ms));
        listed.created_ms = facts.created.map(|moment| moment.unix_ms);
        listed.last_used_ms = facts.last_use.map(|moment| moment.unix_ms);
        listed
    };
    let mut response = wire::Tokens::default();
    response.tokens = view.access().tokens().iter().map(to_wire).collect();
    drop(gossip);

    // The sort is stable, so the tokens of one name stay ordered by their IDs.
    response.tokens.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(Json(response).into_response())
}

/// Handles `POST /v1/tokens`, which creates an access token. The response is not recorded for retries,
/// because it contains the token's secret.
pub(crate) async fn new_token(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    head.query(&[])?;
    head.reject_conditions()?;
    request_id::reject(&head.headers)?;
    context.service.require_cluster_key().await?;

    let body = receive::read_small(&context, body).await?;
    let request: wire::NewToken = body::parse(&body, "{\"name\": NAME, \"ttl\"?: \"2160h\"}")?;
    let name = request.name;
    roles::check_name("`name`", &name).map_err(HttpError::Field)?;
    if name == ANONYMOUS || ADMINISTRATORS.contains(&&name[..]) {
        return Err(HttpError::Field("`name` is reserved; choose another one".to_owned()));
    }
    let ttl_ms = request.ttl.as_deref().map(ttl_field).transpose()?;

    // Only the token's digest enters the log, so this response is the only copy of its secret.
    let NewToken { id, text } = NewToken::random().map_err(|error| Error::Store(error.to_string()))?;
    let digest = Bytes::copy_from_slice(token::digest_of(&text).as_ref());
    let add = AddToken { id: id.clone(), name: name.clone(), digest, ttl_ms: ttl_ms.unwrap_or_default() };
    context.write::<AccessChanged>(Operation::AddToken(add), WriteOptions::default()).await?;
    context.service.observe_new_token(&id, ttl_ms);

    let ttl = request.ttl.as_deref().unwrap_or("none");
    context.audit_change(format!("created token {id} for {name}; ttl: {ttl}"));
    Ok(Json(wire::TokenMade { token: text, id, name, ttl_ms }).into_response())
}

/// Handles `DELETE /v1/tokens/{id}`. A whole token is accepted in place of its ID, so that a leaked token is
/// easy to revoke.
pub(crate) async fn revoke_token(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let given = head.name()?;
    let id = secrets::id_of(&given).unwrap_or(&given).to_owned();
    head.query(&[])?;
    revoke(context, &head, body, RevokeTokens { id, name: String::new() }).await
}

/// Handles `DELETE /v1/tokens?name=NAME`, which revokes all tokens with that name.
pub(crate) async fn revoke_tokens(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let name = head.query(query::TOKENS_REVOKE)?.name.unwrap_or_default();
    if name.is_empty() {
        return Err(HttpError::Parameters("`name` is missing; add it as ?name=NAME, or use /v1/tokens/{id}"));
    }
    revoke(context, &head, body, RevokeTokens { id: String::new(), name }).await
}

async fn revoke(
    context: RequestContext,
    head: &RequestHead,
    body: Body,
    revoke: RevokeTokens,
) -> Result<Response, HttpError> {
    head.reject_conditions()?;

    // The store reports only a count, so list the tokens beforehand for the audit log.
    let before = state_before_change(&context).await?;
    let matching = before.access().tokens().iter().filter(|(id, token)| revoke.matches(id, &token.name));
    let matching: Vec<String> = matching.map(|(id, token)| format!("{id} of {}", token.name)).collect();

    let (changed, replayed) =
        receive::write_without_body::<AccessChanged>(&context, head, body, Operation::RevokeTokens(revoke))
            .await?;
    context.audit_change(format!("revoked tokens ({}): {}", changed.existed, matching.join(", ")));
    Ok((Replayed(replayed), Json(wire::TokensRevoked { revoked: changed.existed })).into_response())
}
