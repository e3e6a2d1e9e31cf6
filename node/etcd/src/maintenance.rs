//! etcd's Maintenance service, except for [`Snapshot`](crate::snapshot).

use crate::call::Call;
use crate::error::EtcdError;
use crate::messages::{
    AlarmMember, AlarmRequest, AlarmResponse, Done, DowngradeInfo, Empty, HashKVRequest, HashKVResponse,
    HashResponse, MoveLeaderRequest, StatusResponse,
};
use balsa_engine::request::AdminRequest;
use balsa_engine::status::{Role, Status};
use balsa_raft::NodeId;
use balsa_store::access::ALL;
use balsa_store::command::Permission;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::Code;

/// The etcd version that this API reports. Clients use it to choose features.
pub(crate) const VERSION: &str = "3.6.14";
pub(crate) const CLUSTER_VERSION: &str = "3.6";
/// The version of etcd's storage schema that this API reports.
pub(crate) const STORAGE_VERSION: &str = "3.6.0";

/// How long `Defragment` and `Alarm` wait for space. etcdctl's default timeout is five seconds.
const RECLAIM_WAIT: Duration = Duration::from_secs(4);

// The actions of an alarm request.
const GET: i32 = 0;
const ACTIVATE: i32 = 1;
const DEACTIVATE: i32 = 2;

// The types of alarms.
const NONE: i32 = 0;
const NO_SPACE: i32 = 1;
const CORRUPT: i32 = 2;

/// Handles etcd's `Status`, which reports this node's Raft state and store size.
pub(crate) async fn status(call: Arc<Call>, _: Empty) -> Result<StatusResponse, EtcdError> {
    call.ensure_revision().await?;
    let status = call.context.status();
    let size = call.context.service.store_size();

    let no_leader = status.leader.is_none().then(|| "etcdserver: no leader".to_owned());
    let corrupt = corrupt_alarms(&status).map(|alarm| format!("memberID:{} alarm:CORRUPT ", alarm.memberID));
    let full = no_space_alarm(&status).map(|alarm| format!("memberID:{} alarm:NOSPACE ", alarm.memberID));

    Ok(StatusResponse {
        header: call.header(call.newest_revision()),
        version: VERSION.to_owned(),
        dbSize: size.total_bytes.cast_signed(),
        leader: status.leader.map_or(0, |leader| leader.0),
        raftIndex: status.commit_index.0,
        raftTerm: status.term.0,
        raftAppliedIndex: status.applied_index.0,
        errors: no_leader.into_iter().chain(full).chain(corrupt).collect(),
        dbSizeInUse: size.in_use_bytes.cast_signed(),
        isLearner: status.role == Role::Learner,
        storageVersion: STORAGE_VERSION.to_owned(),
        dbSizeQuota: i64::try_from(size.quota_bytes).unwrap_or(i64::MAX),
        downgradeInfo: Some(DowngradeInfo::default()),
    })
}

/// Handles etcd's `Alarm`. Balsa raises and clears alarms automatically.
pub(crate) async fn alarm(call: Arc<Call>, request: AlarmRequest) -> Result<AlarmResponse, EtcdError> {
    call.ensure_revision().await?;
    let status = call.context.status();

    let alarms = match (request.action, request.alarm, &status.storage_full) {
        (GET, kind, _) => no_space_alarm(&status)
            .into_iter()
            .chain(corrupt_alarms(&status))
            .filter(|alarm| kind == NONE || kind == alarm.alarm)
            .collect(),
        (DEACTIVATE, CORRUPT, _) if corrupt_alarms(&status).next().is_some() => {
            return Err(EtcdError::plain(
                Code::FailedPrecondition,
                "the CORRUPT alarm clears automatically once the store is repaired",
            ));
        }
        // As in etcd, disarming never fails for lack of space. The response lists the alarm only if it has
        // cleared.
        (DEACTIVATE, NO_SPACE, Some(_)) => {
            let has_cleared = wait_for_space(&call).await;
            no_space_alarm(&status).filter(|_| has_cleared).into_iter().collect()
        }
        (DEACTIVATE, _, _) | (ACTIVATE, NONE, _) => Vec::new(),
        (ACTIVATE, _, _) => {
            return Err(EtcdError::plain(
                Code::Unimplemented,
                "alarms cannot be raised manually: they are set and cleared according to the free space",
            ));
        }
        _ => return Err(EtcdError::invalid("invalid alarm action")),
    };

    Ok(AlarmResponse { header: call.header(call.newest_revision()), alarms })
}

/// Returns the alarm for full storage, if it is active. It is attributed to the leader, which rejects the
/// writes.
fn no_space_alarm(status: &Status) -> Option<AlarmMember> {
    let member = status.leader.or(status.node).filter(|_| status.storage_full.is_some())?;
    Some(AlarmMember { memberID: member.0, alarm: NO_SPACE })
}

/// Returns an alarm for each member with a damaged store.
fn corrupt_alarms(status: &Status) -> impl Iterator<Item = AlarmMember> {
    let damaged = status.members.iter().filter(|member| member.is_damaged);
    damaged.map(|member| AlarmMember { memberID: member.id.0, alarm: CORRUPT })
}

/// Handles etcd's `Defragment`. Disk space is reclaimed automatically, so this only waits for that if the
/// store is full.
pub(crate) async fn defragment(call: Arc<Call>, _: Empty) -> Result<Empty, EtcdError> {
    wait_for_space(&call).await;
    Ok(Empty {})
}

/// Gives a preceding compaction time to free space, and returns whether writes are accepted.
async fn wait_for_space(call: &Call) -> bool {
    let deadline = call.context.deadline().min(Instant::now() + RECLAIM_WAIT);
    while call.context.status().storage_full.is_some() {
        if Instant::now() >= deadline {
            return false;
        }
        call.context.wait_intentionally(tokio::time::sleep(Duration::from_millis(50))).await;
    }
    true
}

/// Handles etcd's `Hash`, which returns the hash of the current keys.
pub(crate) async fn hash(call: Arc<Call>, _: Empty) -> Result<HashResponse, EtcdError> {
    let HashKVResponse { header, hash, .. } = hash_kv(call, HashKVRequest::default()).await?;
    Ok(HashResponse { header, hash })
}

/// Handles etcd's `HashKV`, which returns the hash of the keys at a revision. All members have the same hash
/// for it.
pub(crate) async fn hash_kv(call: Arc<Call>, request: HashKVRequest) -> Result<HashKVResponse, EtcdError> {
    let view = call.linearizable_view(|caller| caller.permit(Permission::Read, ALL)).await?.into_view();
    let newest = view.revision();
    let revision = if request.revision > 0 { request.revision.unsigned_abs() } else { newest };
    view.check_revision(revision)?;

    let oldest = view.first_revision().min(newest);
    Ok(HashKVResponse {
        header: call.header(newest),
        hash: call.context.hash_keys(view.clone(), revision).await?,
        compact_revision: if view.compacted_revision() == 0 { -1 } else { oldest.cast_signed() },
        hash_revision: revision.cast_signed(),
    })
}

/// Handles etcd's `MoveLeader`, which transfers leadership.
pub(crate) async fn move_leader(call: Arc<Call>, request: MoveLeaderRequest) -> Result<Done, EtcdError> {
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
    Ok(Done { header: call.header(call.newest_revision()) })
}
