//! Tests that run a complete node in the test process.

use super::{
    Arrival, Event, Host, Listeners, become_member, identity, lock_data, removal, serve, start, stop,
};
use crate::config::{Config, Settings};
use crate::membership::bootstrap::{ControlRequest, ControlResponse};
use balsa_peer::{Inbound, Inbox, InvalidFrame, PeerConfig, serve_peers};
use balsa_raft::NodeId;
use bytes::Bytes;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};

/// A fake initial member that agrees to bootstrap but rejects `Begin`. It notifies the test when `Begin`
/// arrives.
#[derive(Clone, Default)]
struct RejectingMember(Arc<Notify>);

impl Inbox for RejectingMember {
    async fn message(&self, _: NodeId, _: Vec<Bytes>) -> Result<(), InvalidFrame> {
        Ok(())
    }
    async fn connected(&self, _: NodeId) {}
    async fn disconnected(&self, _: NodeId) {}
    async fn removed(&self, _: NodeId) {}
    async fn control(&self, question: Bytes) -> Bytes {
        let reply = match serde_json::from_slice(&question).unwrap() {
            ControlRequest::Hello => ControlResponse::NoMember,
            ControlRequest::Propose { .. } => ControlResponse::Agreed { client_address: "b:1".into() },
            ControlRequest::Begin { .. } => {
                self.0.notify_one();
                ControlResponse::Rejected { why: "it does not want to".into() }
            }
        };
        serde_json::to_vec(&reply).unwrap().into()
    }
    async fn bulk(&self, _: NodeId, _: Vec<Bytes>) -> Result<(), InvalidFrame> {
        Ok(())
    }
}

/// Returns the settings of a node that bootstraps a cluster with `other`, and its data directory.
async fn config_with_peer(other: &RejectingMember) -> (Config, tempfile::TempDir) {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let listener = TcpListener::bind(any).await.unwrap();
    let initial_peers = format!("0=127.0.0.1:1,1={}", listener.local_addr().unwrap());
    let (_identity, not_known) = watch::channel(None);
    let never = std::future::pending();
    let inbound = Inbound::default();
    tokio::spawn(serve_peers(listener, PeerConfig::default(), not_known, other.clone(), inbound, never));

    let data = tempfile::tempdir().unwrap();
    let settings = Settings { data: Some(data.path().into()), ..Settings::default() };
    let mut config = Config::from_settings(settings);
    (config.listen, config.peer_listen) = (any, any);
    config.initial_peers = Some(initial_peers.parse().unwrap());
    (config.founding_wait_ms, config.handover_timeout_ms) = (0, 10);
    (config, data)
}

#[tokio::test]
async fn a_node_that_is_removed_before_it_has_published_a_status_remembers_its_peers() {
    let (config, _data) = config_with_peer(&RejectingMember::default()).await;
    let (mut listeners, mut queues) = Listeners::open(&config, &[], None).await.unwrap();
    let host = Host { disk: Arc::new(balsa_log::RealDisk), sockets: Vec::new() };
    let data = lock_data(&config, &host, &listeners).await.unwrap();
    let local = become_member(&config, &data, &listeners, &mut queues.control).await.unwrap();

    // The removal is the engine's first input, and its status goes where no handle reads it.
    assert!(listeners.inputs.send(Arrival::Event(Event::ToldRemoved { by: NodeId(1) })).await.is_ok());
    listeners.status = Arc::default();
    let mut node = start(&config, &mut listeners, queues, &data, &local).await.unwrap();
    removal::returned(&config, &data.dir, &data.settings, &mut node.removed).await.unwrap();

    let recorded = identity::load(&data.dir).unwrap().unwrap();
    assert_eq!(recorded.members, [(1, data.settings.initial_peers[&1].clone())]);
    stop(&config, listeners, node, true).await;
}

/// A task that survived shutdown and kept sending the bootstrap's `Begin` request could overwrite
/// `identity.json` after the process rejoins as a new member.
#[tokio::test]
async fn no_task_survives_shutdown() {
    let other = RejectingMember::default();
    let (config, _data) = config_with_peer(&other).await;

    let tasks = tokio::runtime::Handle::current().metrics();
    let before = tasks.num_alive_tasks();
    serve(config, other.0.notified()).await.unwrap();
    let all_ended = async {
        while tasks.num_alive_tasks() > before {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let all_ended = tokio::time::timeout(Duration::from_secs(10), all_ended).await;
    assert!(all_ended.is_ok(), "{} tasks go on", tasks.num_alive_tasks() - before);
}
