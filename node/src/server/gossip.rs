//! The task that samples this node's [gossip](balsa_service::gossip), sends it to the other members and saves it.

use balsa_engine::status::{MemberStatus, Status};
use balsa_log::{DiskDir, durable_file};
use balsa_peer::call_control;
use balsa_raft::NodeId;
use balsa_service::Service;
use balsa_service::gossip::Facts;
use balsa_tls::PeerTls;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const FILE: &str = "gossip.json";
const ACKNOWLEDGEMENT: &[u8] = b"{}";
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which minor news are sent, and a failed attempt to send or save is repeated.
const SEND_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which a member gets all facts again, in case it has lost some in a restart.
const REPEAT_INTERVAL: Duration = Duration::from_secs(600);
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

/// A control request with facts, or the contents of [`FILE`].
#[derive(Serialize, Deserialize)]
struct Message {
    /// The ID of the cluster. The facts do not apply to a restored or recovered one.
    cluster: u64,
    node: u64,
    gossip: Facts,
}

/// Accepts a control request if it is another member's gossip, and returns the response.
pub(super) fn receive(service: &Service, request: &[u8]) -> Option<Bytes> {
    let Message { cluster, node, gossip } = serde_json::from_slice(request).ok()?;
    let status = service.status();
    let is_member = status.cluster?.0 == cluster && status.members.iter().any(|member| member.id.0 == node);
    is_member.then(|| {
        service.gossip().hear(gossip);
        Bytes::from_static(ACKNOWLEDGEMENT)
    })
}

/// The state of the task.
pub(super) struct Task {
    service: Arc<Service>,
    dir: DiskDir,
    tls: Option<PeerTls>,
    cluster: u64,
    node: NodeId,
    /// The members that have acknowledged everything so far, and when they last got all facts.
    informed: BTreeMap<NodeId, Instant>,
}

impl Task {
    /// Loads the saved facts.
    pub(super) fn new(
        service: Arc<Service>,
        dir: DiskDir,
        tls: Option<PeerTls>,
        cluster: u64,
        node: NodeId,
    ) -> Task {
        match load(&dir) {
            Ok(Some(saved)) if saved.cluster == cluster => {
                service.gossip().state().known.merge(saved.gossip);
            }
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot read {FILE}, so the last use of some tokens may be unknown")
            }
        }
        Task { service, dir, tls, cluster, node, informed: BTreeMap::new() }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(mut self) {
        let mut last_round = Instant::now();
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let status = self.service.status();
            self.service.review_credentials(&status);
            self.service.observe_issuers(&status);

            if self.service.gossip().state().has_major_news || last_round.elapsed() >= SEND_INTERVAL {
                self.save().await;
                self.send(&status).await;
                last_round = Instant::now();
            }
        }
    }

    async fn save(&self) {
        let gossip = {
            let mut state = self.service.gossip().state();
            if !std::mem::take(&mut state.is_unsaved) {
                return;
            }
            state.known.clone()
        };

        let (dir, message) = (self.dir.clone(), encode(self.cluster, self.node, gossip));
        let saving = tokio::task::spawn_blocking(move || durable_file::write(&dir, FILE, &message));

        // Status reports a full or failing disk.
        if let Ok(Err(error)) = saving.await {
            tracing::debug!(%error, "cannot write {FILE}");
            self.service.gossip().state().is_unsaved = true;
        }
    }

    /// Sends the news to the members that are informed, and all facts to the others.
    async fn send(&mut self, status: &Status) {
        // A copy of a member's disk has no leader in the original cluster, and must not contact that.
        let is_recipient = |member: &&MemberStatus| {
            let is_running = member.active != Some(false) || member.impairment.is_some();
            let may_dial = status.leader.is_some() && !status.former_addresses.contains(&member.peer_address);
            member.id != self.node && is_running && may_dial
        };
        let mut informed = std::mem::take(&mut self.informed);
        informed.retain(|_, since| since.elapsed() < REPEAT_INTERVAL);

        let mut deliveries = JoinSet::new();
        {
            let mut state = self.service.gossip().state();
            let news = std::mem::take(&mut state.news);
            state.has_major_news = false;

            for member in status.members.iter().filter(is_recipient) {
                let (facts, since) = match informed.get(&member.id) {
                    Some(since) => (news.clone(), *since),
                    None => (state.known.clone(), Instant::now()),
                };
                let (id, delivery) = (member.id, self.deliver(member.peer_address.clone(), facts));
                deliveries.spawn(async move { delivery.await.then_some((id, since)) });
            }
        }
        self.informed = deliveries.join_all().await.into_iter().flatten().collect();
    }

    /// Sends facts to one member, and resolves with whether it has acknowledged them.
    fn deliver(&self, address: String, facts: Facts) -> impl Future<Output = bool> + use<> {
        let (cluster, node, tls) = (self.cluster, self.node, self.tls.clone());
        async move {
            for part in facts.into_messages() {
                let response =
                    call_control(&address, tls.as_ref(), encode(cluster, node, part), SEND_TIMEOUT).await;
                if !response.is_ok_and(|body| body == ACKNOWLEDGEMENT) {
                    return false;
                }
            }
            true
        }
    }
}

fn encode(cluster: u64, node: NodeId, gossip: Facts) -> Bytes {
    // Serializing cannot fail, because all keys are strings or numbers.
    serde_json::to_vec(&Message { cluster, node: node.0, gossip }).unwrap_or_default().into()
}

fn load(dir: &DiskDir) -> std::io::Result<Option<Message>> {
    let Some(bytes) = durable_file::read(dir, FILE)? else { return Ok(None) };
    Ok(Some(serde_json::from_slice(&bytes)?))
}
