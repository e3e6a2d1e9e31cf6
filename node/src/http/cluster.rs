//! The `/v1/cluster` endpoints: this node's view of the cluster, membership changes and leadership transfer.

use super::body;
use super::error::HttpError;
use super::extract::RequestHead;
use super::query::{self, QueryError};
use super::receive;
use super::request_id;
use crate::recent;
use crate::service::{RequestContext, level_note};
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use balsa_engine::request::{AdminReply, AdminRequest};
use balsa_engine::status::Status;
use balsa_raft::NodeId;
use balsa_status::{describe, diagnostics, membership};
use balsa_store::access::{ALL, Scope};
use balsa_store::command::Permission;
use balsa_store::{FEATURE_LEVEL, FIRST_LEVEL, STAMPS_LEVEL, View};
use balsa_tls::{ClientTls, PeerTls};
use balsa_wire::access::{Anonymous, Peers, Security};
use balsa_wire::address::host_and_port;
use balsa_wire::backup_status::BackupStatus;
use balsa_wire::cluster::{
    AddMember, ClusterAnswer, FeatureLevel, FeatureLevelOrigin, JoinAnswer, MemberAddress, MembershipAnswer,
    StoreState, TransferLeadership,
};
use balsa_wire::history::HistoryStatus;
use balsa_wire::verdict::topology::Topology;
use balsa_wire::verdict::{self, Diagnostics, Outlook, Platform};
use serde::Serialize;

/// Handles `GET /v1/cluster`, which returns the cluster status. Works without a leader.
pub(super) async fn get(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    head.query(&[])?;
    let status = context.status();
    let view = context.view();

    let cluster = describe(&status, store_state(&context, &view));
    let standing = context.service.recent.load().standing(&status, recent::now_ms());
    let diagnostics = diagnostics(&status);
    let topology = context.service.locations.of(&status);
    let backup_report = context.service.scheduled_backups.load_full();

    // Each source adds its findings, and the verdict follows from all of them.
    let place = &context.service.place;
    let platform = Platform { place, container_engine: crate::container::engine() };
    let (mut quorum, mut findings) = verdict::assess_quorum(&cluster, &standing, &diagnostics, platform);
    balsa_status::space::add_findings(&status, &cluster, place, &mut findings);
    balsa_status::notices::add_findings(&status, place, &mut quorum, &mut findings);
    findings.extend(topology.findings(&cluster, &[], place, &mut quorum));
    findings.extend(
        backup_report.as_ref().and_then(|report| report.finding(&status.peer_backups, recent::now_ms())),
    );
    findings.extend(context.pressure_findings(&view));
    findings.extend(context.expiry_notes(&view, &status));
    let level_origin = context.level_origin(&view, &status);
    findings.extend(level_origin.as_ref().and_then(|origin| level_note(status.feature_level, origin)));
    let verdict = verdict::conclude(quorum, &mut findings);

    let outlook = Outlook {
        name: context.service.cluster_name.clone(),
        verdict,
        findings,
        standing,
        keys: view.stats().live_keys,
        oldest_revision: view.compacted_revision(),
    };
    Ok(Json(ClusterResponse {
        cluster,
        history: history_status(&status, &view),
        security: security(&context, &view),
        outlook,
        diagnostics,
        topology,
        feature_level_origin: level_origin,
        backups: backup_report.map(|report| report.at(recent::now_ms())),
    })
    .into_response())
}

/// Describes this node's store, as far as the caller may know.
fn store_state(context: &RequestContext, view: &View) -> StoreState {
    // The store's digest is an unkeyed hash, so it would let a caller confirm a guess about a value that the
    // caller may not read.
    let may_read_all = context.caller.reauthorized(view).check(Permission::Read, ALL).is_ok();
    StoreState {
        applied_index: view.applied_index(),
        revision: view.revision(),
        digest: if may_read_all { format!("{:032x}", view.digest()) } else { String::new() },
    }
}

/// Describes how far back the times of revisions are known, and whether recording them needs a higher feature
/// level.
fn history_status(status: &Status, view: &View) -> HistoryStatus {
    // A damaged or outdated store may be behind the cluster's feature level.
    let is_level_known = view.damage().is_none() && !status.is_store_outdated;
    let lacks_stamps = is_level_known && view.position().level() < STAMPS_LEVEL;
    HistoryStatus {
        oldest_time_ms: view.position().timeline.map(|times| times.first_ms),
        needs_feature_level: lacks_stamps.then_some(STAMPS_LEVEL),
    }
}

/// Handles `GET /v1/samples`, which returns this node's recent metric samples.
pub(super) async fn samples(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    let query = head.query(query::SAMPLES)?;
    let after = query.after.as_deref().map_or(Ok(0), |after| {
        let expected = "a time in milliseconds since 1970";
        let invalid = || QueryError::Value { name: "after", value: after.to_owned(), expected };
        after.parse().map_err(|_| invalid())
    })?;
    Ok(Json(context.service.recent.load().response(after, recent::now_ms())).into_response())
}

/// The response to `GET /v1/cluster`. It extends [`ClusterAnswer`], which cannot gain fields without breaking
/// programs that construct it.
#[derive(Serialize)]
struct ClusterResponse {
    #[serde(flatten)]
    cluster: ClusterAnswer,
    security: Security,
    #[serde(flatten)]
    outlook: Outlook,
    diagnostics: Diagnostics,
    topology: Topology,
    history: HistoryStatus,
    #[serde(skip_serializing_if = "Option::is_none")]
    feature_level_origin: Option<FeatureLevelOrigin>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backups: Option<BackupStatus>,
}

/// Summarizes how peers are authenticated, and what anonymous callers may do.
fn security(context: &RequestContext, view: &View) -> Security {
    let peers = context.service.tls.as_ref().map(ClientTls::peers);
    let anonymous = view.access().anonymous();
    Security {
        peers: match peers {
            None => Peers::Plain,
            Some(peers) if peers.is_closed() => Peers::Tls,
            Some(_) => Peers::Mixed,
        },
        anonymous: match anonymous.check(Permission::Anything, Scope::Any) {
            Err(_) => Anonymous::Nothing,
            Ok(()) if context.service.lacks_initial_roles(view) => Anonymous::Nothing,
            Ok(()) if anonymous.is_admin() => Anonymous::Everything,
            Ok(()) => Anonymous::Some,
        },
        keys: peers.map(PeerTls::names).unwrap_or_default(),
    }
}

/// Handles `POST /v1/cluster/members`, which adds a member.
pub(super) async fn add_member(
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
pub(super) async fn promote(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let body::Empty {} = read(&context, &head, body, "empty").await?;
    change(&context, AdminRequest::Promote { id: member_id(head.path_parameter())? }).await
}

/// Handles `DELETE /v1/cluster/members/{id}`, which removes a member.
pub(super) async fn remove(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let body::Empty {} = read(&context, &head, body, "empty").await?;
    change(&context, AdminRequest::Remove { id: member_id(head.path_parameter())? }).await
}

/// Handles `POST /v1/cluster/transfer-leadership`.
pub(super) async fn transfer_leadership(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let request: TransferLeadership = read(&context, &head, body, "{\"to\"?: HEX}").await?;
    let to = request.to.map(|to| node_id("to", &to)).transpose()?;
    change(&context, AdminRequest::TransferLeadership { to }).await
}

/// Handles `POST /v1/cluster/feature-level`.
pub(super) async fn raise_level(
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
    Ok(Json(FeatureLevel { level: level.max(context.view().position().level()) }).into_response())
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
