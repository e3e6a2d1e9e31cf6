//! The cluster: members, the state of a node, alarms, and what is done in another way here.

use super::call::Call;
use super::messages::{
    AlarmMember, AlarmRequest, AlarmResponse, AuthStatusResponse, AuthenticateRequest, AuthenticateResponse,
    Done, Empty, HashKVRequest, HashKVResponse, Member, MemberListRequest, MemberListResponse,
    MoveLeaderRequest, StatusResponse,
};
use super::refusal::Refusal;
use balsa_engine::request::AdminRequest;
use balsa_engine::status::Role;
use balsa_raft::NodeId;
use balsa_store::access::{ALL, ANONYMOUS};
use balsa_store::command::Can;
use balsa_wire::address::host_and_port;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use std::sync::Arc;
use tonic::Code;

/// The version of etcd whose API this is. Clients choose by it what they use.
pub(super) const VERSION: &str = "3.6.14";

const ACTIVATE: i32 = 1;
const NO_SPACE: i32 = 1;

/// The members.
pub(super) async fn list(call: Arc<Call>, request: MemberListRequest) -> Result<MemberListResponse, Refusal> {
    call.begin().await?;
    if request.linearizable {
        call.confirm_read().await?;
    }
    let status = call.status();
    let scheme = if call.whence.way.is_encrypted { "https" } else { "http" };
    let members = status.members.iter().map(|member| Member {
        ID: member.id.0,
        name: format!("balsa-{}", member.slot),
        peerURLs: vec![format!("{scheme}://{}", member.peer_address)],
        clientURLs: vec![format!(
            "{scheme}://{}",
            etcd_address(&member.client_address, call.etcd.port_offset)
        )],
        isLearner: !member.voter,
    });
    Ok(MemberListResponse { members: members.collect(), header: call.header(call.view().revision()) })
}

/// Where a member serves etcd's API: its port is as far from that for clients as on this node.
fn etcd_address(client_address: &str, port_offset: i32) -> String {
    let Some((host, port)) = host_and_port(client_address) else { return client_address.to_owned() };
    let port = i32::from(port).saturating_add(port_offset).clamp(1, i32::from(u16::MAX));
    format!("{host}:{port}")
}

/// The state of this node.
pub(super) async fn status(call: Arc<Call>, _: Empty) -> Result<StatusResponse, Refusal> {
    call.begin().await?;
    let status = call.status();
    let bytes = call.metrics().store_bytes.get().max(1); // clients divide by it
    let no_leader = status.leader.is_none().then(|| "etcdserver: no leader".to_owned());
    let full = status.storage_full.as_ref().map(|_| "NOSPACE".to_owned());
    Ok(StatusResponse {
        header: call.header(call.view().revision()),
        version: VERSION.to_owned(),
        dbSize: bytes,
        leader: status.leader.map_or(0, |leader| leader.0),
        raftIndex: status.commit_index.0,
        raftTerm: status.term.0,
        raftAppliedIndex: status.applied_index.0,
        errors: no_leader.into_iter().chain(full).collect(),
        dbSizeInUse: bytes,
        isLearner: status.role == Role::Learner,
        storageVersion: "3.6.0".to_owned(),
        dbSizeQuota: 0,
    })
}

/// The alarms. They come and go by themselves.
pub(super) async fn alarm(call: Arc<Call>, request: AlarmRequest) -> Result<AlarmResponse, Refusal> {
    if request.action == ACTIVATE {
        return Err(Refusal::plain(
            Code::Unimplemented,
            "alarms cannot be raised by hand: they come and go with the free space",
        ));
    }
    call.begin().await?;
    let status = call.status();
    let full = status
        .storage_full
        .as_ref()
        .map(|_| AlarmMember { memberID: status.leader.map_or(0, |leader| leader.0), alarm: NO_SPACE });
    Ok(AlarmResponse { header: call.header(call.view().revision()), alarms: full.into_iter().collect() })
}

/// Nothing is left to do: disk space is freed by itself.
pub(super) async fn defragment(_: Arc<Call>, _: Empty) -> Result<Empty, Refusal> {
    Ok(Empty {})
}

/// The digest of the present state. Members that have applied the same have the same.
pub(super) async fn hash(call: Arc<Call>, request: HashKVRequest) -> Result<HashKVResponse, Refusal> {
    let view = call.newest(|caller| caller.check(Can::Read, ALL)).await?;
    let newest = view.revision();
    view.check_revision(u64::try_from(request.revision).unwrap_or_default())?;
    Ok(HashKVResponse {
        header: call.header(newest),
        hash: (view.digest() >> 96) as u32,
        compact_revision: if view.compacted_revision() == 0 {
            -1
        } else {
            view.first_revision().cast_signed()
        },
        hash_revision: newest.cast_signed(),
    })
}

/// Hands over leadership.
pub(super) async fn move_leader(call: Arc<Call>, request: MoveLeaderRequest) -> Result<Done, Refusal> {
    let status = call.status();
    if status.leader.is_none() || status.leader != status.node {
        return Err(Refusal::new(Code::FailedPrecondition, "not leader"));
    }
    let to = NodeId(request.targetID);
    if !status.members.iter().any(|member| member.id == to && member.voter) {
        return Err(Refusal::new(Code::FailedPrecondition, "bad leader transferee"));
    }
    call.note();
    call.admin(AdminRequest::TransferLeadership { to: Some(to) }).await?;
    Ok(Done { header: call.header(call.view().revision()) })
}

/// Whether callers need a token.
pub(super) async fn auth_status(call: Arc<Call>, _: Empty) -> Result<AuthStatusResponse, Refusal> {
    let enabled = call.is_closed();
    Ok(AuthStatusResponse { header: call.header(call.view().revision()), enabled, authRevision: 1 })
}

/// A token is a user's password, and its own proof from then on. A valid token is accepted even before authentication is enabled:
/// a client that hears "not enabled" opens its streams anonymously, and loses them when it is.
pub(super) async fn authenticate(
    call: Arc<Call>,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Refusal> {
    let failed = || {
        if call.is_closed() {
            Refusal::invalid("authentication failed, invalid user ID or password")
        } else {
            Refusal::new(Code::FailedPrecondition, "authentication is not enabled")
        }
    };
    let shown = HeaderValue::from_str(&format!("Bearer {}", request.password)).map_err(|_| failed())?;
    let proven = call.again_as(HeaderMap::from_iter([(AUTHORIZATION, shown)])).await;
    let proven = proven.map_err(|refusal| match refusal.is_passing() {
        true => refusal,
        false => Refusal { rejected: refusal.rejected, denied: refusal.denied, ..failed() },
    })?;
    if proven.caller.name() == ANONYMOUS {
        return Err(failed());
    }
    Ok(AuthenticateResponse { header: call.header(call.view().revision()), token: request.password })
}
