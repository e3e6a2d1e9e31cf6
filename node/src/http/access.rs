//! Who may do what: `/v1/whoami`, `/v1/roles` and `/v1/tokens`.

use super::answer::Answer;
use super::body;
use super::call::{Asked, Call, WithBody, freshness};
use super::cluster::to_json;
use super::leases::ttl_member;
use super::problem::{Failure, refusal};
use super::query::{self, Consistency, Param};
use super::request_id;
use crate::roles;
use balsa_store::View;
use balsa_store::access::{ADMINISTRATORS, ALL, ANONYMOUS};
use balsa_store::command::{AddToken, Answer as Applied, Can, Operation, PutRole, RevokeTokens, Role};
use balsa_tls::token::{self, NewToken};
use balsa_wire::{access as wire, secrets};
use bytes::Bytes;
use hyper::header::{CACHE_CONTROL, HeaderValue};

/// The parameters of the revocation of all tokens of a name.
pub(super) const REVOKE: &[Param] = &[Param::Name];

/// `GET /v1/whoami`.
pub(super) async fn whoami(call: Call) -> Result<Answer, Failure> {
    query::parse(call.parts.uri.query(), &[])?;
    let rights = call.caller.rights();
    to_json(&wire::Whoami {
        name: call.caller.name().to_owned(),
        roles: rights.roles().to_vec(),
        admin: rights.is_admin(),
        allow: rights.rules().iter().map(roles::write_rule).collect(),
        remaining_ms: call.caller.remaining_ms(),
    })
}

/// `GET /v1/roles`.
pub(super) async fn list_roles(call: Call) -> Result<Answer, Failure> {
    query::parse(call.parts.uri.query(), &[])?;
    freshness(&call, Consistency::Linearizable, Can::Admin, ALL).await?;
    let view = call.view_for(Can::Admin, ALL)?;
    let roles = view.access().roles().iter().map(|(name, role)| roles::write(name, role)).collect();
    to_json(&wire::Roles { roles })
}

/// `GET /v1/roles/{name}`.
pub(super) async fn get_role(call: Call) -> Result<Answer, Failure> {
    let name = &*call.name()?;
    query::parse(call.parts.uri.query(), &[])?;
    freshness(&call, Consistency::Linearizable, Can::Admin, ALL).await?;
    let view = call.view_for(Can::Admin, ALL)?;
    match view.access().roles().get(name) {
        Some(role) => to_json(&roles::write(name, role)),
        None => Err(Failure::NoSuchRoute("there is no such role; GET /v1/roles lists them")),
    }
}

/// `PUT /v1/roles/{name}`.
pub(super) async fn put_role(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    let name = call.name()?.into_owned();
    query::parse(call.parts.uri.query(), &[])?;
    call.refuse_conditions()?;
    check_role(&call, &name)?;
    let Asked { body, request, admitted: _place } = call.read_write(&mut body, body::SMALL_BYTES).await?;
    let expected =
        "{\"allow\": [{\"prefix\": PREFIX, \"can\": [\"read\", \"write\", \"lock\"]}], \"members\": [NAME]}";
    let asked: wire::PutRole = body::members(&body, expected)?;
    let role = roles::read(&name, asked).map_err(Failure::Member)?;
    let put = PutRole { name: name.clone(), role: Some(role.clone()) };
    let before = state_before_change(&call).await?;
    let (applied, replayed) = call.write(request, Operation::PutRole(put)).await?;
    let Applied::AccessChanged(_) = applied else { return Err(refusal(applied, replayed)) };
    log_role_change(&call, &before, &name, Some(&role));
    let mut answer = to_json(&roles::write(&name, &role))?;
    answer.replayed = replayed;
    Ok(answer)
}

/// `DELETE /v1/roles/{name}`.
pub(super) async fn delete_role(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    let name = call.name()?.into_owned();
    query::parse(call.parts.uri.query(), &[])?;
    call.refuse_conditions()?;
    check_role(&call, &name)?;
    if roles::check_name("", &name).is_err() {
        return Err(Failure::Parameters("no role can have this name; GET /v1/roles lists them"));
    }
    let operation = Operation::PutRole(PutRole { name: name.clone(), role: None });
    let before = state_before_change(&call).await?;
    let (applied, replayed) = call.write_without_body(&mut body, operation).await?;
    let Applied::AccessChanged(changed) = applied else { return Err(refusal(applied, replayed)) };
    if changed.existed > 0 {
        log_role_change(&call, &before, &name, None);
    }
    let mut answer = to_json(&wire::RoleDeleted { role: name, deleted: changed.existed > 0 })?;
    answer.replayed = replayed;
    Ok(answer)
}

/// Returns the committed state, against which the audit log describes a change.
async fn state_before_change(call: &Call) -> Result<View, Failure> {
    call.confirm_read().await?;
    call.view_for(Can::Admin, ALL)
}

fn log_role_change(call: &Call, before: &View, name: &str, after: Option<&Role>) {
    call.audit_change(roles::describe_change(name, before.access().roles().get(name), after));
    roles::warn_if_authentication_enabled(before.access(), name, after);
}

/// `GET /v1/tokens`.
pub(super) async fn list_tokens(call: Call) -> Result<Answer, Failure> {
    query::parse(call.parts.uri.query(), &[])?;
    freshness(&call, Consistency::Linearizable, Can::Admin, ALL).await?;
    let view = call.view_for(Can::Admin, ALL)?;
    let now_ms = call.state.handle.status().cluster_time_ms;
    let state = |(id, token): (&String, &balsa_store::Token)| wire::Token {
        id: id.clone(),
        name: token.name.clone(),
        remaining_ms: (token.ends_ms != 0).then(|| token.ends_ms.saturating_sub(now_ms)),
    };
    let mut tokens: Vec<wire::Token> = view.access().tokens().iter().map(state).collect();
    tokens.sort_by(|one, other| (&one.name, &one.id).cmp(&(&other.name, &other.id)));
    to_json(&wire::Tokens { tokens })
}

/// `POST /v1/tokens`. Its answer is not recorded, because it has the secret.
pub(super) async fn new_token(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    query::parse(call.parts.uri.query(), &[])?;
    call.refuse_conditions()?;
    request_id::refuse(&call.parts.headers)?;
    check_key(&call)?;
    let body = call.read_small_body(&mut body).await?;
    let asked: wire::NewToken = body::members(&body, "{\"name\": NAME, \"ttl\"?: \"2160h\"}")?;
    let name = asked.name;
    roles::check_name("`name`", &name).map_err(Failure::Member)?;
    if name == ANONYMOUS || ADMINISTRATORS.contains(&&name[..]) {
        return Err(Failure::Member("`name` is reserved; choose another one".to_owned()));
    }
    let ttl_ms = asked.ttl.as_deref().map(ttl_member).transpose()?;
    let NewToken { id, text } = NewToken::random().map_err(|error| Failure::Store(error.to_string()))?;
    let digest = Bytes::copy_from_slice(token::digest_of(&text).as_ref());
    let add = AddToken { id: id.clone(), name: name.clone(), digest, ttl_ms: ttl_ms.unwrap_or_default() };
    let (applied, replayed) = call.write(None, Operation::AddToken(add)).await?;
    let Applied::AccessChanged(_) = applied else { return Err(refusal(applied, replayed)) };
    let ttl = asked.ttl.as_deref().unwrap_or("none");
    call.audit_change(format!("created token {id} for {name}; ttl: {ttl}"));
    let mut answer = to_json(&wire::TokenMade { token: text, id, name, ttl_ms })?;
    answer.more.push((CACHE_CONTROL, HeaderValue::from_static("no-store")));
    Ok(answer)
}

/// `DELETE /v1/tokens/{id}`. Whoever finds a leaked token may give all of it.
pub(super) async fn revoke_token(call: WithBody) -> Result<Answer, Failure> {
    let given = call.0.name()?;
    let id = secrets::id_of(&given).unwrap_or(&given).to_owned();
    query::parse(call.0.parts.uri.query(), &[])?;
    revoke(call, RevokeTokens { id, name: String::new() }).await
}

/// `DELETE /v1/tokens?name=NAME`.
pub(super) async fn revoke_tokens(call: WithBody) -> Result<Answer, Failure> {
    let name = query::parse(call.0.parts.uri.query(), REVOKE)?.name.unwrap_or_default();
    if name.is_empty() {
        return Err(Failure::Parameters("`name` is missing; add it as ?name=NAME, or use /v1/tokens/{id}"));
    }
    revoke(call, RevokeTokens { id: String::new(), name }).await
}

async fn revoke(WithBody(call, mut body): WithBody, revoke: RevokeTokens) -> Result<Answer, Failure> {
    call.refuse_conditions()?;
    let before = state_before_change(&call).await?;
    let matching = before.access().tokens().iter().filter(|(id, token)| revoke.matches(id, &token.name));
    let matching: Vec<String> = matching.map(|(id, token)| format!("{id} of {}", token.name)).collect();
    let (applied, replayed) = call.write_without_body(&mut body, Operation::RevokeTokens(revoke)).await?;
    let Applied::AccessChanged(changed) = applied else { return Err(refusal(applied, replayed)) };
    call.audit_change(format!("revoked tokens ({}): {}", changed.existed, matching.join(", ")));
    let mut answer = to_json(&wire::TokensRevoked { revoked: changed.existed })?;
    answer.replayed = replayed;
    Ok(answer)
}

/// Roles need a cluster key: without one, tokens would cross the network in the clear, and nobody could help a cluster in which
/// nobody is an administrator.
fn check_key(call: &Call) -> Result<(), Failure> {
    match &call.state.tls {
        Some(tls) if tls.peers().is_closed() => Ok(()),
        _ => Err(Failure::NeedsKey),
    }
}

/// The settings may declare roles. Changing one here would last for a moment only.
fn check_role(call: &Call, name: &str) -> Result<(), Failure> {
    match call.state.declared_roles.iter().any(|declared| declared == name) {
        true => Err(Failure::DeclaredRole),
        false => check_key(call),
    }
}
