//! etcd's Maintenance service.

use super::call::Call;
use super::error::EtcdError;
use super::messages::{
    AlarmMember, AlarmRequest, AlarmResponse, Done, Empty, HashKVRequest, HashKVResponse, MoveLeaderRequest,
    StatusResponse,
};
use balsa_engine::request::AdminRequest;
use balsa_engine::status::Role;
use balsa_raft::NodeId;
use balsa_store::access::ALL;
use balsa_store::command::Permission;
use std::sync::Arc;
use tonic::Code;

/// The etcd version that this API reports. Clients use it to choose features.
pub(super) const VERSION: &str = "3.6.14";

const ACTIVATE: i32 = 1;
const NO_SPACE: i32 = 1;

/// Handles etcd's `Status`, which reports this node's Raft state and store size.
pub(super) async fn status(call: Arc<Call>, _: Empty) -> Result<StatusResponse, EtcdError> {
    call.ensure_revision().await?;
    let status = call.context.status();
    let size = call.context.service.store_size();
    let no_leader = status.leader.is_none().then(|| "etcdserver: no leader".to_owned());
    let full = status.storage_full.as_ref().map(|_| "NOSPACE".to_owned());
    Ok(StatusResponse {
        header: call.header(call.context.view().revision()),
        version: VERSION.to_owned(),
        dbSize: size.total_bytes.cast_signed(),
        leader: status.leader.map_or(0, |leader| leader.0),
        raftIndex: status.commit_index.0,
        raftTerm: status.term.0,
        raftAppliedIndex: status.applied_index.0,
        errors: no_leader.into_iter().chain(full).collect(),
        dbSizeInUse: size.in_use_bytes.cast_signed(),
        isLearner: status.role == Role::Learner,
        storageVersion: "3.6.0".to_owned(),
        dbSizeQuota: i64::try_from(size.quota_bytes).unwrap_or(i64::MAX),
    })
}

/// Handles etcd's `Alarm`. Balsa raises and clears alarms automatically.
pub(super) async fn alarm(call: Arc<Call>, request: AlarmRequest) -> Result<AlarmResponse, EtcdError> {
    if request.action == ACTIVATE {
        return Err(EtcdError::plain(
            Code::Unimplemented,
            "alarms cannot be raised manually: they are set and cleared according to the free space",
        ));
    }
    call.ensure_revision().await?;
    let status = call.context.status();
    let full = status
        .storage_full
        .as_ref()
        .map(|_| AlarmMember { memberID: status.leader.map_or(0, |leader| leader.0), alarm: NO_SPACE });
    Ok(AlarmResponse {
        header: call.header(call.context.view().revision()),
        alarms: full.into_iter().collect(),
    })
}

/// Handles etcd's `Defragment` by doing nothing, because disk space is reclaimed automatically.
pub(super) async fn defragment(_: Arc<Call>, _: Empty) -> Result<Empty, EtcdError> {
    Ok(Empty {})
}

/// Handles etcd's `Hash` and `HashKV` by returning the digest of the store's current state. Members that have applied
/// the same entries have the same digest.
pub(super) async fn hash(call: Arc<Call>, request: HashKVRequest) -> Result<HashKVResponse, EtcdError> {
    let view = call.linearizable_view(|caller| caller.check(Permission::Read, ALL)).await?;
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

/// Handles etcd's `MoveLeader`, which transfers leadership.
pub(super) async fn move_leader(call: Arc<Call>, request: MoveLeaderRequest) -> Result<Done, EtcdError> {
    let status = call.context.status();
    if status.leader.is_none() || status.leader != status.node {
        return Err(EtcdError::new(Code::FailedPrecondition, "not leader"));
    }
    let to = NodeId(request.targetID);
    if !status.members.iter().any(|member| member.id == to && member.voter) {
        return Err(EtcdError::new(Code::FailedPrecondition, "bad leader transferee"));
    }
    call.context.audit();
    call.context.admin(AdminRequest::TransferLeadership { to: Some(to) }).await?;
    Ok(Done { header: call.header(call.context.view().revision()) })
}
