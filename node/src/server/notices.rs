//! Background checks of this node's identity and data directory. Their results reach every member's status as
//! [notices](balsa_engine::evidence::Notice).

use crate::data_dir::set_aside;
use crate::membership::{self, JoinProgress, Member, MembershipSettings};
use balsa_engine::Event;
use balsa_engine::evidence::NoticeKind;
use balsa_log::DiskDir;
use balsa_peer::Inbound;
use balsa_shell::threads::{Arrival, Handle};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, sleep_until};

/// The interval between checks.
const INTERVAL: Duration = Duration::from_secs(2);
/// The interval to which the checks of the configured peers slow down.
const PEER_INTERVAL_MAX: Duration = Duration::from_secs(16);
/// How long status shows a former member's report after its last repetition.
const REPORT_TTL: Duration = Duration::from_secs(10);
/// The limit on remembered reports of former members.
const REPORTS_MAX: usize = 16;

/// Passes the results of checks to the engine.
#[derive(Clone)]
pub(super) struct Notices(pub(super) mpsc::Sender<Arrival>);

impl Notices {
    /// Raises a notice with these details, or clears it.
    pub(super) async fn set(&self, kind: NoticeKind, detail: Option<String>) {
        // Sending to the engine fails only during shutdown.
        let _ = self.0.send(Arrival::Event(Event::Notice(kind, detail))).await;
    }
}

/// Reports diverged data in the data directory, until the operator has deleted it. While there is none, looks
/// again only when `found_diverged` is notified.
pub(super) async fn report_set_aside_data(dir: DiskDir, found_diverged: Arc<Notify>, notices: Notices) {
    loop {
        let dir = dir.clone();
        match tokio::task::spawn_blocking(move || set_aside::find_diverged(&dir)).await {
            Ok(Ok(Some(path))) => {
                let path = std::path::absolute(&path).unwrap_or(path);
                notices.set(NoticeKind::SetAside, Some(path.display().to_string())).await;
                sleep(INTERVAL).await;
            }
            Ok(Ok(None)) => {
                notices.set(NoticeKind::SetAside, None).await;
                found_diverged.notified().await;
            }
            // A directory that cannot be listed proves nothing, so the notice stays as it is.
            Ok(Err(_)) | Err(_) => sleep(INTERVAL).await,
        }
    }
}

/// Reports the diverged data of one former member at a time, for as long as that node repeats its report.
pub(super) async fn report_former_members(mut reports: mpsc::Receiver<String>, notices: Notices) {
    let mut expiries: BTreeMap<String, Instant> = BTreeMap::new();
    loop {
        let next_expiry = expiries.values().min().copied();
        tokio::select! {
            report = reports.recv() => {
                let Some(report) = report else { return };
                expiries.insert(report, Instant::now() + REPORT_TTL);
            }
            () = sleep_until(next_expiry.unwrap_or_else(Instant::now)), if next_expiry.is_some() => {}
        }

        expiries.retain(|_, expiry| *expiry > Instant::now());
        if expiries.len() > REPORTS_MAX {
            expiries.pop_last();
        }
        notices.set(NoticeKind::FormerMemberDiverged, expiries.keys().next().cloned()).await;
    }
}

/// Tells the engine if the cluster has continued without this node, although no Raft connection says so.
pub(super) async fn leave_if_excluded(
    dir: DiskDir,
    settings: MembershipSettings,
    handle: Handle,
    notices: Notices,
) {
    let by = membership::wait_until_excluded(&dir, &settings, &handle).await;
    let _ = notices.0.send(Arrival::Event(Event::ToldRemoved { by })).await;
}

/// Reports two processes that connect to this node with one member's ID.
pub(super) async fn report_duplicates(inbound: Inbound, handle: Handle, notices: Notices) {
    loop {
        sleep(INTERVAL).await;
        let detail = handle.status().members.iter().find_map(|member| {
            let (connected, rejected) = inbound.duplicate_of(member.id)?;
            Some(format!(
                "slot {}, the accepted one at {connected} and the rejected one at {rejected}",
                member.slot
            ))
        });
        notices.set(NoticeKind::DuplicateId, detail).await;
    }
}

/// Reports settings that lead to another cluster than this node's.
pub(super) async fn report_other_cluster(
    member: Member,
    settings: MembershipSettings,
    handle: Handle,
    notices: Notices,
) {
    let mut interval = INTERVAL / 4;
    sleep(interval).await;

    let status = handle.status();
    let is_alone = status.members.iter().map(|listed| listed.id).eq([member.node]);
    if is_alone && (settings.join.is_some() || settings.initial_peers.len() > 1) {
        tracing::warn!(
            cluster = %member.cluster,
            "this node is the only member of its cluster, although join or initial_peers names other nodes. These settings \
             apply only to an empty data directory. After a recovery or restore, that is expected: let the other nodes join this one. \
             To abandon this data and join another cluster, run `balsa-node set-aside` first"
        );
    }

    loop {
        let detail = membership::contradicting_setting(member.cluster, &settings, &handle.status()).await;
        notices.set(NoticeKind::OtherCluster, detail).await;
        interval = PEER_INTERVAL_MAX.min(2 * interval);
        sleep(interval).await;
    }
}

/// Repeats the join request while no leader reaches a node whose log does not list it yet. The node may have
/// moved to another address, or have been removed again, and it knows no member that could tell it.
pub(super) async fn finish_join(
    member: Member,
    settings: MembershipSettings,
    handle: Handle,
    notices: Notices,
) {
    loop {
        sleep(INTERVAL).await;
        let status = handle.status();
        if status.members.iter().any(|listed| listed.id == member.node) {
            return notices.set(NoticeKind::UnfinishedJoin, None).await;
        }
        if status.leader.is_some() {
            notices.set(NoticeKind::UnfinishedJoin, None).await;
            continue;
        }

        match membership::repeat_join(&member, &settings).await {
            JoinProgress::Blocked(obstacle) => notices.set(NoticeKind::UnfinishedJoin, Some(obstacle)).await,
            JoinProgress::Removed { by } => {
                let _ = notices.0.send(Arrival::Event(Event::ToldRemoved { by })).await;
                return;
            }
        }
    }
}
