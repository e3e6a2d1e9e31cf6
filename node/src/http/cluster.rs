//! `/v1/cluster`: what this node knows about the cluster, and changes of members and leader.

use super::answer::Answer;
use super::body::{self, RequestBody};
use super::call::{Call, WithBody};
use super::problem::Failure;
use super::query::{self, Param, QueryError};
use super::request_id;
use crate::recent;
use balsa_engine::request::{AdminReply, AdminRequest};
use balsa_raft::NodeId;
use balsa_status::{describe, diagnostics, membership};
use balsa_store::View;
use balsa_store::access::{ALL, Over};
use balsa_store::command::Can;
use balsa_tls::{ClientTls, PeerTls};
use balsa_wire::access::{Anonymous, Peers, Security};
use balsa_wire::address::host_and_port;
use balsa_wire::cluster::{
    AddMember, ClusterAnswer, MemberAddress, MembershipAnswer, StoreState, TransferLeadership,
};
use balsa_wire::verdict::{self, Diagnostics, Outlook};
use serde::Serialize;

/// The parameters of the samples.
pub(super) const SAMPLES: &[Param] = &[Param::After];

/// `GET /v1/cluster`. Works without a leader.
pub(super) async fn get(call: Call) -> Result<Answer, Failure> {
    query::parse(call.parts.uri.query(), &[])?;
    let status = call.state.handle.status();
    let view = call.state.view();
    // The digest is an unkeyed hash, so it would let a caller confirm a guess about a value that it may not read.
    let may_read_all = call.caller.judged_anew(&view).check(Can::Read, ALL).is_ok();
    let store = StoreState {
        applied_index: view.applied_index(),
        revision: view.revision(),
        digest: if may_read_all { format!("{:032x}", view.digest()) } else { String::new() },
    };
    let cluster = describe(&status, store);
    let standing = call.state.recent.load().standing(&status, recent::now_ms());
    let diagnostics = diagnostics(&status);
    let (verdict, findings) = verdict::assess(&cluster, &standing, &diagnostics, &call.state.place);
    let outlook = Outlook {
        name: call.state.cluster_name.clone(),
        verdict,
        findings,
        standing,
        keys: view.stats().live_keys,
        oldest_revision: view.compacted_revision(),
    };
    to_json(&Told { cluster, security: security(&call, &view), outlook, diagnostics })
}

/// `GET /v1/samples`.
pub(super) async fn samples(call: Call) -> Result<Answer, Failure> {
    let query = query::parse(call.parts.uri.query(), SAMPLES)?;
    let after = query.after.as_deref().map_or(Ok(0), |after| {
        let right = "a time in milliseconds since 1970";
        let wrong = || QueryError::Value { name: "after", value: after.to_owned(), right };
        after.parse().map_err(|_| wrong())
    })?;
    to_json(&call.state.recent.load().answer(after, recent::now_ms()))
}

/// The answer, with members that its type lacks: programs that make such answers themselves would not compile with more.
#[derive(Serialize)]
struct Told {
    #[serde(flatten)]
    cluster: ClusterAnswer,
    security: Security,
    #[serde(flatten)]
    outlook: Outlook,
    diagnostics: Diagnostics,
}

fn security(call: &Call, view: &View) -> Security {
    let peers = call.state.tls.as_ref().map(ClientTls::peers);
    let anonymous = view.access().anonymous();
    Security {
        peers: match peers {
            None => Peers::Plain,
            Some(peers) if peers.is_closed() => Peers::Tls,
            Some(_) => Peers::Mixed,
        },
        anonymous: match anonymous.check(Can::Anything, Over::Any) {
            Err(_) => Anonymous::Nothing,
            Ok(()) if anonymous.is_admin() => Anonymous::Everything,
            Ok(()) => Anonymous::Some,
        },
        keys: peers.map(PeerTls::names).unwrap_or_default(),
    }
}

/// `POST /v1/cluster/members`.
pub(super) async fn add_member(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    let expected =
        "{\"id\": HEX, \"peer_address\": \"HOST:PORT\", \"client_address\": \"HOST:PORT\", \"slot\"?: N}";
    let wanted: AddMember = read(&call, &mut body, expected).await?;
    for (name, address) in
        [("peer_address", &wanted.peer_address), ("client_address", &wanted.client_address)]
    {
        if host_and_port(address).is_none() {
            return Err(Failure::Member(format!("`{name}` is `{address}`; it must be HOST:PORT")));
        }
    }
    change(
        &call,
        AdminRequest::AddMember {
            id: node_id("id", &wanted.id)?,
            slot: wanted.slot,
            peer_address: wanted.peer_address,
            client_address: wanted.client_address,
        },
    )
    .await
}

/// `POST /v1/cluster/members/{id}/promote`.
pub(super) async fn promote(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    let body::Empty {} = read(&call, &mut body, "empty").await?;
    change(&call, AdminRequest::Promote { id: member_id(call.part())? }).await
}

/// `DELETE /v1/cluster/members/{id}`.
pub(super) async fn remove(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    let body::Empty {} = read(&call, &mut body, "empty").await?;
    change(&call, AdminRequest::Remove { id: member_id(call.part())? }).await
}

/// `POST /v1/cluster/transfer-leadership`.
pub(super) async fn transfer_leadership(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    let wanted: TransferLeadership = read(&call, &mut body, "{\"to\"?: HEX}").await?;
    let to = wanted.to.map(|to| node_id("to", &to)).transpose()?;
    change(&call, AdminRequest::TransferLeadership { to }).await
}

/// Checks and reads the request of any change.
async fn read<T: serde::de::DeserializeOwned>(
    call: &Call,
    body: &mut RequestBody,
    expected: &'static str,
) -> Result<T, Failure> {
    query::parse(call.parts.uri.query(), &[])?;
    call.refuse_conditions()?;
    request_id::refuse(&call.parts.headers)?;
    let body = call.read_small_body(body).await?;
    Ok(body::members(&body, expected)?)
}

async fn change(call: &Call, request: AdminRequest) -> Result<Answer, Failure> {
    let AdminReply { members, cluster } = call.admin(request).await?;
    let members = members.into_iter().map(|member| MemberAddress {
        id: member.id.to_string(),
        slot: member.slot,
        membership: membership(member.is_voter),
        peer_address: member.peer_address,
        client_address: member.client_address,
    });
    to_json(&MembershipAnswer { cluster: cluster.to_string(), members: members.collect() })
}

pub(super) fn to_json(answer: &impl Serialize) -> Result<Answer, Failure> {
    serde_json::to_vec(answer).map(Answer::json).map_err(|_| Failure::Misfit)
}

/// Parses a member's ID in a body.
fn node_id(member: &str, text: &str) -> Result<NodeId, Failure> {
    let why = || format!("`{member}` is `{text}`; it must be 1 to 16 hexadecimal digits, not 0");
    identity(text).ok_or_else(|| Failure::Member(why()))
}

/// Parses a member's ID in a path.
fn member_id(text: &str) -> Result<NodeId, Failure> {
    let why = "invalid member ID; expected 1 to 16 hexadecimal digits, not 0";
    identity(text).ok_or(Failure::Parameters(why))
}

fn identity(text: &str) -> Option<NodeId> {
    let digits = (1..=16).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_hexdigit());
    u64::from_str_radix(text, 16).ok().filter(|id| digits && *id != 0).map(NodeId)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids() {
        for (text, id) in [("1", 1), ("00000000000000ff", 255), ("FFFFFFFFFFFFFFFF", u64::MAX)] {
            assert_eq!(identity(text), Some(NodeId(id)));
        }
        for text in ["", "0", "0000000000000000", "g", "-1", "+1", "0x1", "10000000000000000"] {
            assert_eq!(identity(text), None, "{text}");
        }
    }
}
