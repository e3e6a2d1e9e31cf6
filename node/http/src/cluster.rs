//! The `/v1/cluster` endpoints: this node's view of the cluster, membership changes and leadership transfer.

use crate::body;
use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::query::{self, QueryError};
use crate::receive;
use crate::request_id;
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use balsa_engine::request::{AdminReply, AdminRequest};
use balsa_raft::NodeId;
use balsa_service::RequestContext;
use balsa_shell::recent;
use balsa_status::membership;
use balsa_store::{FEATURE_LEVEL, FIRST_LEVEL};
use balsa_wire::address::host_and_port;
use balsa_wire::cluster::{
    AddMember, FeatureLevel, JoinAnswer, MemberAddress, MembershipAnswer, TransferLeadership,
};

/// Handles `GET /v1/cluster`, which returns the cluster status. Works without a leader.
pub(crate) async fn get(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    head.query(&[])?;
    Ok(Json(context.cluster_status()).into_response())
}

/// Handles `GET /v1/samples`, which returns this node's recent metric samples.
pub(crate) async fn samples(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    let query = head.query(query::SAMPLES)?;
    let after = query.after.as_deref().map_or(Ok(0), |after| {
        let expected = "a time in milliseconds since 1970";
        let invalid = || QueryError::Value { name: "after", value: after.to_owned(), expected };
        after.parse().map_err(|_| invalid())
    })?;
    Ok(Json(context.service.recent().load().response(after, recent::now_ms())).into_response())
}

/// Handles `POST /v1/cluster/members`, which adds a member.
pub(crate) async fn add_member(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let expected =
        "{\"id\": HEX, \"peer_address\": \"HOST:PORT\", \"client_address\": \"HOST:PORT\", \"slot\"?: N}";
    let request: AddMember = read(&context, &head, body, expected).await?;
    for (name, address) in
        [("peer_address", &request.peer_address), ("client_address", &request.client_address)]
    {
        if host_and_port(address).is_none() {
            return Err(HttpError::Field(format!("`{name}` is `{address}`; it must be HOST:PORT")));
        }
    }

    let add = AdminRequest::AddMember {
        id: node_id("id", &request.id)?,
        slot: request.slot,
        peer_address: request.peer_address,
        client_address: request.client_address,
    };
    change(&context, add).await
}

/// Handles `POST /v1/cluster/members/{id}/promote`, which makes a learner a voter.
pub(crate) async fn promote(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let body::Empty {} = read(&context, &head, body, "empty").await?;
    change(&context, AdminRequest::Promote { id: member_id(head.path_parameter())? }).await
}

/// Handles `DELETE /v1/cluster/members/{id}`, which removes a member.
pub(crate) async fn remove(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let body::Empty {} = read(&context, &head, body, "empty").await?;
    change(&context, AdminRequest::Remove { id: member_id(head.path_parameter())? }).await
}

/// Handles `POST /v1/cluster/transfer-leadership`.
pub(crate) async fn transfer_leadership(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let request: TransferLeadership = read(&context, &head, body, "{\"to\"?: HEX}").await?;
    let to = request.to.map(|to| node_id("to", &to)).transpose()?;
    change(&context, AdminRequest::TransferLeadership { to }).await
}

/// Handles `POST /v1/cluster/feature-level`.
pub(crate) async fn raise_level(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let FeatureLevel { level } = read(&context, &head, body, "{\"level\": N}").await?;
    if !(FIRST_LEVEL..=FEATURE_LEVEL).contains(&level) {
        return Err(HttpError::Field(format!(
            "`level` is {level}; this node supports {FIRST_LEVEL} to {FEATURE_LEVEL}"
        )));
    }
    context.raise_level(level).await?;
    Ok(Json(FeatureLevel { level: level.max(context.service.feature_level()) }).into_response())
}

/// Validates a request for a membership change or leadership transfer, and parses its body.
async fn read<T: serde::de::DeserializeOwned>(
    context: &RequestContext,
    head: &RequestHead,
    body: Body,
    expected: &'static str,
) -> Result<T, HttpError> {
    head.query(&[])?;
    head.reject_conditions()?;
    request_id::reject(&head.headers)?;
    let body = receive::read_small(context, body).await?;
    Ok(body::parse(&body, expected)?)
}

/// Executes a membership change or a leadership transfer, and responds with the resulting members.
async fn change(context: &RequestContext, request: AdminRequest) -> Result<Response, HttpError> {
    let AdminReply { members, cluster } = context.admin(request).await?;
    let members = members.into_iter().map(|member| MemberAddress {
        id: member.id.to_string(),
        slot: member.slot,
        membership: membership(member.is_voter),
        peer_address: member.peer_address,
        client_address: member.client_address,
    });
    let membership = MembershipAnswer { cluster: cluster.to_string(), members: members.collect() };
    let former_addresses = Vec::from_iter(context.status().former_addresses.iter().cloned());
    Ok(Json(JoinAnswer { membership, former_addresses }).into_response())
}

/// Parses a member's ID from a field of the request body.
fn node_id(field: &str, text: &str) -> Result<NodeId, HttpError> {
    let why = || format!("`{field}` is `{text}`; it must be 1 to 16 hexadecimal digits, not 0");
    parse_id(text).ok_or_else(|| HttpError::Field(why()))
}

/// Parses a member's ID from the request path.
fn member_id(text: &str) -> Result<NodeId, HttpError> {
    let why = "invalid member ID; expected 1 to 16 hexadecimal digits, not 0";
    parse_id(text).ok_or(HttpError::Parameters(why))
}

fn parse_id(text: &str) -> Option<NodeId> {
    // Check for digits, because `from_str_radix` alone would accept a leading `+`.
    let is_hex = (1..=16).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    u64::from_str_radix(text, 16).ok().filter(|id| is_hex && *id != 0).map(NodeId)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids() {
        for (text, id) in [("1", 1), ("00000000000000ff", 255), ("FFFFFFFFFFFFFFFF", u64::MAX)] {
            assert_eq!(parse_id(text), Some(NodeId(id)));
        }
        for text in ["", "0", "0000000000000000", "g", "-1", "+1", "0x1", "10000000000000000"] {
            assert_eq!(parse_id(text), None, "{text}");
        }
    }
}
