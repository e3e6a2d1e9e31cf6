//! Tasks that run beside the engine, from its start until the node stops.

use crate::data_dir::identity::{self, Identity};
use crate::membership::{self, ControlCall, Member, MembershipSettings};
use crate::metrics::Metrics;
use crate::shell::{self, Arrival, Handle};
use balsa_engine::Event;
use balsa_engine::request::AdminRequest;
use balsa_engine::storage::Space;
use balsa_log::Folder;
use balsa_peer::{Inbound, PeerHub};
use balsa_store::row_store::RowStore;
use bytes::Bytes;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// How often the metrics of the transport and the disk are updated.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node checks whether the cluster knows its addresses, until it does.
const ANNOUNCE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of a request to record them, and the pause after one that failed.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);

/// As a member: answers founders that ask again.
pub(super) async fn answer_founders(
    mut calls: mpsc::Receiver<ControlCall>,
    folder: Folder,
    slot: u32,
    client_address: String,
) {
    while let Some((question, reply_to)) = calls.recv().await {
        let answer = match identity::load(&folder) {
            Ok(Some(identity)) => membership::answer_as_member(&identity, slot, &client_address, &question),
            _ => Bytes::new(),
        };
        let _ = reply_to.send(answer);
    }
}

/// As the founder that proposed the cluster: tells the others to begin, and records when all have.
pub(super) async fn finish_founding(folder: Folder, member: Member, settings: MembershipSettings) {
    if member.to_begin.is_empty() {
        return;
    }
    membership::tell_to_begin(member.cluster, member.to_begin, member.clients, &settings).await;
    if let Ok(Some(recorded)) = identity::load(&folder)
        && let Err(error) = identity::save(&folder, &Identity { founded: true, ..recorded })
    {
        tracing::warn!(%error, "cannot record that the founding is complete; this node will tell the other founders again at its next start");
    }
}

/// Copies the transport's counters to the metrics.
pub(super) async fn count(hub: Arc<PeerHub>, inbound: Inbound, metrics: Arc<Metrics>) {
    loop {
        shell::set_transport(&metrics, &hub.stats(), &inbound.stats());
        tokio::time::sleep(COUNT_INTERVAL).await;
    }
}

/// Tells the engine and the metrics how much disk space there is.
pub(super) async fn measure_space(
    folder: Folder,
    row_store: Arc<dyn RowStore>,
    inputs: mpsc::Sender<Arrival>,
    metrics: Arc<Metrics>,
) {
    let gauge = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
    loop {
        let (folder, row_store) = (folder.clone(), row_store.clone());
        let log_bytes = u64::try_from(metrics.log_bytes.get()).unwrap_or_default();
        // A disk that hangs blocks only this thread.
        let measured = tokio::task::spawn_blocking(move || {
            let free_bytes = folder.disk.free_bytes(&folder.path).ok()?;
            let (store_bytes, is_store_full) = (row_store.size_bytes(), row_store.is_full());
            Some(Space { free_bytes, store_bytes, log_bytes, is_store_full })
        });
        if let Ok(Some(space)) = measured.await {
            metrics.disk_available_bytes.set(gauge(space.free_bytes));
            metrics.store_bytes.set(gauge(space.store_bytes));
            let _ = inputs.send(Arrival::Event(Event::Space(space))).await; // closed: the node stops
        }
        tokio::time::sleep(COUNT_INTERVAL).await;
    }
}

/// Tells the cluster this node's addresses, if it has recorded others.
pub(super) async fn announce(handle: Handle, (peer_address, client_address): (String, String)) {
    loop {
        let status = handle.status();
        // Until the node has caught up, its membership may lack a later change of address.
        if status.caught_up
            && let (Some(id), Some(_)) = (status.node, status.leader)
            && let Some(own) = status.members.iter().find(|member| member.id == id)
        {
            if own.peer_address == peer_address && own.client_address == client_address {
                return;
            }
            let (peer_address, client_address) = (peer_address.clone(), client_address.clone());
            let request = AdminRequest::AddMember { id, slot: Some(own.slot), peer_address, client_address };
            if let Err(error) = handle.admin(request, Instant::now() + ANNOUNCE_TIMEOUT).await {
                tracing::debug!(%error, "the cluster has not recorded this node's addresses yet");
                tokio::time::sleep(ANNOUNCE_TIMEOUT).await;
            }
        }
        tokio::time::sleep(ANNOUNCE_CHECK_INTERVAL).await;
    }
}
