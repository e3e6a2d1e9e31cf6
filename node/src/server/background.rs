//! Background tasks that run from the start of the engine until the node stops.

use crate::data_dir::addresses::Addresses;
use crate::data_dir::identity::{self, Identity};
use crate::membership::{self, ControlCall, JoinProgress, Member, MembershipSettings};
use balsa_engine::Event;
use balsa_engine::request::AdminRequest;
use balsa_engine::stages::boot;
use balsa_engine::storage::Space;
use balsa_log::DiskDir;
use balsa_peer::{Inbound, PeerHub};
use balsa_service::Service;
use balsa_shell::metrics::Metrics;
use balsa_shell::threads::{self, Arrival, Handle};
use balsa_store::directory_bytes;
use balsa_store::row_store::RowStore;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// Interval between updates of the transport and disk metrics.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a node checks whether the membership lists its current addresses. The checks end once
/// they are listed.
const ANNOUNCE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of a request to update this node's addresses, and the delay after a failed one.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves control requests after this node has become a member. Former members' reports of diverged data go
/// to `reports`.
pub(super) async fn serve_control_requests(
    mut calls: mpsc::Receiver<ControlCall>,
    dir: DiskDir,
    slot: u32,
    client_address: String,
    service: Arc<Service>,
    inbound: Inbound,
    reports: mpsc::Sender<String>,
) {
    while let Some((request, reply_to)) = calls.recv().await {
        if let Some(response) = super::gossip::receive(&service, &request) {
            let _ = reply_to.send(response);
            continue;
        }

        let Ok(Some(own)) = identity::load(&dir) else {
            // Without its identity the node cannot respond. The sender fails to parse the empty response.
            let _ = reply_to.send(Bytes::new());
            continue;
        };

        let action = membership::respond_to_former_member(&dir, &own, &service.status(), &inbound, &request);
        let response = match action {
            Some(action) => {
                if let Some(diverged) = action.diverged {
                    let _ = reports.send(diverged).await;
                }
                action.response
            }
            None => membership::respond_as_member(&own, slot, &client_address, &request),
        };
        let _ = reply_to.send(response);
    }
}

/// On the node that proposed the bootstrap, sends `Begin` to the other initial members, and records when all
/// have started.
pub(super) async fn finish_bootstrap(dir: DiskDir, member: Member, settings: MembershipSettings) {
    if member.to_begin.is_empty() {
        return;
    }
    membership::tell_to_begin(member.cluster, member.to_begin, member.clients, &settings).await;
    if let Ok(Some(recorded)) = identity::load(&dir)
        && let Err(error) = identity::save(&dir, &Identity { bootstrapped: true, ..recorded })
    {
        tracing::warn!(%error, "cannot record that bootstrap is complete; this node will notify the other initial members again at its next start");
    }
}

/// Periodically copies the peer transport's counters to the metrics.
pub(super) async fn count(hub: Arc<PeerHub>, inbound: Inbound, metrics: Arc<Metrics>) {
    loop {
        threads::set_transport(&metrics, &hub.stats(), &inbound.stats());
        tokio::time::sleep(COUNT_INTERVAL).await;
    }
}

/// Periodically measures free disk space and the store's size, and reports them to the engine and the
/// metrics.
pub(super) async fn measure_space(
    dir: DiskDir,
    row_store: Arc<dyn RowStore>,
    inputs: mpsc::Sender<Arrival>,
    metrics: Arc<Metrics>,
) {
    let gauge = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
    loop {
        metrics.store_garbage_bytes.set(gauge(row_store.garbage_bytes()));
        let dir = dir.clone();
        let row_store = row_store.clone();
        let log_bytes = u64::try_from(metrics.log_bytes.get()).unwrap_or_default();

        // Measure disk space on a blocking thread, so that a hung disk cannot stall the runtime.
        let measured = tokio::task::spawn_blocking(move || {
            Some(Space {
                store_directory_bytes: directory_bytes(&dir.path.join("state")),
                log_directory_bytes: directory_bytes(&boot::log_folder(&dir).path),
                free_bytes: dir.disk.free_bytes(&dir.path).ok()?,
                volume_bytes: super::volume::size_bytes(&dir.path),
                store_bytes: row_store.size_bytes(),
                log_bytes,
                is_store_full: row_store.is_full(),
            })
        });

        if let Ok(Some(space)) = measured.await {
            metrics.disk_available_bytes.set(gauge(space.free_bytes));
            metrics.store_bytes.set(gauge(space.store_bytes));
            // Sending to the engine fails only during shutdown.
            let _ = inputs.send(Arrival::Event(Event::Space(space))).await;
        }
        tokio::time::sleep(COUNT_INTERVAL).await;
    }
}

/// Builds the store's key index after a restart or a snapshot, using at most a tenth of the time.
pub(super) async fn index_keys(reader: balsa_store::Reader) {
    loop {
        let started = Instant::now();
        // The second round catches up with the flushes during the first.
        for view in (0..2).map(|_| reader.view()).filter(balsa_store::View::needs_key_index) {
            if let Ok(Err(error)) =
                tokio::task::spawn_blocking(move || view.index_keys(view.revision())).await
            {
                tracing::debug!(%error, "cannot build the key index");
            }
        }
        tokio::time::sleep(COUNT_INTERVAL.max(9 * started.elapsed())).await;
    }
}

/// Updates this node's addresses in the cluster membership if they differ from the configured ones.
pub(super) async fn announce(handle: Handle, peer_address: String, client_address: String) {
    loop {
        let status = handle.status();
        // Compare this node's addresses with the membership only once the node has caught up with the leader,
        // because until then its copy of the membership may lack a later address change.
        if status.caught_up
            && let (Some(id), Some(_)) = (status.node, status.leader)
            && let Some(own) = status.members.iter().find(|member| member.id == id)
        {
            if own.peer_address == peer_address && own.client_address == client_address {
                return;
            }

            // Adding an existing member again updates its addresses.
            let request = AdminRequest::AddMember {
                id,
                slot: Some(own.slot),
                peer_address: peer_address.clone(),
                client_address: client_address.clone(),
            };
            if let Err(error) = handle.admin(request, Instant::now() + ANNOUNCE_TIMEOUT).await {
                tracing::debug!(%error, "the cluster has not recorded this node's addresses yet");
                tokio::time::sleep(ANNOUNCE_TIMEOUT).await;
            }
        }
        tokio::time::sleep(ANNOUNCE_CHECK_INTERVAL).await;
    }
}

/// Keeps the file of a relocated node equal to the addresses that its engine does not dial.
pub(super) async fn record_blocked(dir: DiskDir, handle: Handle, mut recorded: BTreeSet<String>) {
    let mut interval = ANNOUNCE_CHECK_INTERVAL;
    loop {
        tokio::time::sleep(interval).await;
        let status = handle.status();
        // Only a status with members is certainly the engine's.
        if status.members.is_empty() {
            continue;
        }

        if status.former_addresses != recorded {
            if let Err(error) = Addresses::record_blocked(&dir, status.former_addresses.clone()) {
                tracing::debug!(%error, "cannot record the addresses that this node does not dial");
                interval = ANNOUNCE_TIMEOUT;
                continue;
            }
            recorded.clone_from(&status.former_addresses);
        }
        if recorded.is_empty() {
            return;
        }
    }
}

/// Sends a relocated node's addresses to the member that `join` names, until a leader has connected. The node
/// knows no peer address that it may dial.
pub(super) async fn announce_by_join(
    handle: Handle,
    inputs: mpsc::Sender<Arrival>,
    member: Member,
    settings: MembershipSettings,
) {
    const INTERVAL: Duration = Duration::from_secs(1);
    let mut last_obstacle = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let status = handle.status();
        let Some(own) = status.members.iter().find(|recorded| recorded.id == member.node) else { continue };
        if status.leader.is_some() || own.peer_address == settings.peer_address {
            return;
        }
        // A clone must not take the address of its running original.
        if membership::is_running_at(&own.peer_address, &member, &settings).await {
            tracing::error!(original = own.peer_address, "this data directory is a copy of a running member");
            return;
        }

        if let Some(address) = membership::address_of_leaderless_member(&settings).await {
            // The quorum may need this node, so nobody can record its address yet.
            let _ = inputs.send(Arrival::Event(Event::AddressConfirmed(address))).await;
        } else if let JoinProgress::Blocked(obstacle) = membership::repeat_join(&member, &settings).await
            && last_obstacle.as_ref() != Some(&obstacle)
        {
            tracing::info!(obstacle, "announcing this node's new address through the setting join");
            last_obstacle = Some(obstacle);
        }
    }
}
