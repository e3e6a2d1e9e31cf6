//! The node's HTTP, etcd and peer listeners, and the state that their requests share.
//!
//! The listeners open before the node is a cluster member, so that probes and operators can follow the
//! progress of startup. They close last.

use super::ServeError;
use super::cluster_key::ClusterKey;
use super::engine_health::EngineHealth;
use super::inbox::EngineInbox;
use crate::config::Config;
use crate::membership::ControlCall;
use arc_swap::ArcSwap;
use balsa_engine::stages::boot::BootError;
use balsa_engine::status::{Phase, Status};
use balsa_peer::{Inbound, LocalIdentity, serve_peers};
use balsa_service::topology::Locations;
use balsa_service::{ClientCertificates, Issuer, LocalAccess, Service, ServiceAccounts, ServiceParts, Spawn};
use balsa_shell::metrics::Metrics;
use balsa_shell::recent::Recent;
use balsa_shell::threads::{Arrival, ClientThreads, EventLoop, Fatal, Handle, Signal};
use balsa_shell::watch::Hub;
use balsa_store::{MemoryRows, Reader, Store, StoreConfig};
use balsa_tls::PeerTls;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::runtime;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};

/// Capacity of the engine's queue of client requests. When it is full, requests wait until their deadline.
const REQUEST_QUEUE: usize = 16_384;
/// Capacity of the engine's queue of peer message batches. When it is full, the node stops reading from peer
/// connections (backpressure).
const INPUT_QUEUE: usize = 4_096;
/// Capacity of the queue of control requests (cluster discovery and bootstrap).
const CONTROL_QUEUE: usize = 64;

/// The running listeners, and the state that they share with the engine.
pub(super) struct Listeners {
    /// The HTTP listener's task. After `stop_clients` is set, it exits once all requests in flight have
    /// finished.
    pub(super) clients: JoinHandle<()>,
    pub(super) stop_clients: watch::Sender<bool>,
    /// The etcd listener's task, if the etcd API is enabled. It stops after `stop_clients` is set.
    pub(super) etcd: Option<JoinHandle<()>>,
    /// The peer listener's task. It exits after `stop_peers` is set.
    pub(super) peers: JoinHandle<()>,
    pub(super) stop_peers: watch::Sender<bool>,
    /// This node's identity, set once it is a member. Until then, the peer listener rejects Raft connections.
    pub(super) identity: watch::Sender<Option<LocalIdentity>>,
    /// Statistics of incoming peer connections, and the address of the last peer that connected before this
    /// node was a member.
    pub(super) inbound: Inbound,
    /// Decodes peer messages and queues them for the engine.
    pub(super) inbox: EngineInbox,
    /// The engine's queue for peer messages and internal events.
    pub(super) inputs: mpsc::Sender<Arrival>,
    /// The handle for sending client requests to the engine.
    pub(super) handle: Handle,
    /// The node's latest status.
    pub(super) status: Arc<ArcSwap<Status>>,
    /// The store's reader. It reads an empty store until the real one is open.
    pub(super) reader: Arc<ArcSwap<Reader>>,
    /// Notifies watches and waiting requests each time the store publishes a new state.
    pub(super) published: Arc<Signal>,
    pub(super) service: Arc<Service>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) engine_health: EngineHealth,
    /// The channel for errors that must stop the node.
    pub(super) fatal: Fatal,
    /// The cluster key, if this node has one.
    pub(super) key: Option<ClusterKey>,
    /// Verifies Kubernetes service account tokens, if they are enabled.
    pub(super) service_accounts: Option<Arc<ServiceAccounts>>,
    pub(super) issuers: Vec<Arc<Issuer>>,
    /// The task that reloads the configured certificates. It is aborted on drop.
    _certificates: JoinSet<()>,
    /// The metric samples and notable events of the last minutes.
    pub(super) recent: Recent,
    /// The client threads exit when this is dropped.
    _client_threads: ClientThreads,
    /// The thread that runs the engine and the peer listener. It must be the last field, because dropping it
    /// cancels all its tasks.
    pub(super) event_loop: EventLoop,
}

/// The receiving ends of the listeners' queues. The engine takes them over when it starts.
pub(super) struct Queues {
    pub(super) requests: mpsc::Receiver<Arrival>,
    pub(super) inputs: mpsc::Receiver<Arrival>,
    pub(super) control: mpsc::Receiver<ControlCall>,
}

impl Listeners {
    /// Binds the listen addresses and starts serving on them.
    pub(super) async fn open(
        config: &Config,
        bound: &[std::net::TcpListener],
        key: Option<ClusterKey>,
    ) -> Result<(Listeners, Queues), ServeError> {
        let connection_limits = config.connection_limits().within_open_files();
        let engine_health = EngineHealth::new();
        let fatal = Fatal::default();
        let event_loop = EventLoop::start("balsa-engine", fatal.clone()).map_err(ServeError::rejected)?;

        // Peers always use the engine's thread. Without client threads, clients do too.
        let peer_runtime = event_loop.handle();
        let shares_engine_thread = config.client_threads() == 0;
        let accept_runtime =
            if shares_engine_thread { peer_runtime.clone() } else { runtime::Handle::current() };
        let client_threads =
            ClientThreads::start(config.client_threads(), &fatal).map_err(ServeError::rejected)?;
        let spawn: Spawn = Arc::new(client_threads.spawner(&event_loop));

        let sockets = Sockets::bind(config, bound, &accept_runtime, peer_runtime).await?;

        // The engine starts later, so the status and the store begin as placeholders, and the queues without
        // a reader.
        let metrics = Arc::new(Metrics::new().map_err(ServeError::rejected)?);
        let status = before_membership(config, "the lock of the data directory");
        let status = Arc::new(ArcSwap::from_pointee(status));
        let reader = Arc::new(ArcSwap::from_pointee(empty_reader()?));
        let (requests, requests_receiver) = mpsc::channel(REQUEST_QUEUE);
        let (inputs, inputs_receiver) = mpsc::channel(INPUT_QUEUE);
        let (control, control_receiver) = mpsc::channel(CONTROL_QUEUE);
        let handle = Handle::new(requests, status.clone(), engine_health.epoch, metrics.clone());
        let hub = Hub::new(config.watches(), reader.clone(), metrics.clone());
        hub.start(handle.clone()).map_err(ServeError::rejected)?;
        let published = hub.published().clone();

        let service_accounts =
            config.kubernetes_audience.clone().map(|audience| Arc::new(ServiceAccounts::new(audience)));
        let issuers = config.issuers.clone().unwrap_or_default().0.into_iter();
        let issuers: Vec<_> = issuers.map(|(name, settings)| Arc::new(Issuer::new(name, settings))).collect();
        let recent = Recent::default();
        let inbound = Inbound::default();

        // Both APIs share one service.
        let own_listeners = [&sockets.clients, &sockets.peers].into_iter().chain(&sockets.etcd);
        let service = Service::new(ServiceParts {
            handle: handle.clone(),
            hub,
            reader: reader.clone(),
            metrics: metrics.clone(),
            limits: config.limits(),
            connection_limits,
            alive: engine_health.alive(),
            applied_age: engine_health.applied_age(),
            tls: key.as_ref().map(|key| key.clients.clone()),
            local_access: config.local_access.then(|| LocalAccess::new(own_listeners)),
            is_guarded: config.guarded_listener().is_some(),
            plain_tokens: config.plain_tokens,
            client_certificates: client_certificates(config),
            service_accounts: service_accounts.clone(),
            issuers: issuers.clone(),
            declared_roles: config.roles.iter().flat_map(|roles| roles.0.keys().cloned()).collect(),
            recent: recent.clone(),
            place: config.place(),
            locations: Locations { own: config.location(), inbound: inbound.clone() },
            cluster_name: config.cluster_name.clone(),
            console: config.console(),
        });

        let mut certificates = JoinSet::new();
        if let Some(key) = &key {
            certificates.spawn(super::certificates::provide(config, key.clients.clone(), service.clone())?);
        }

        let (stop_clients, stopped) = watch::channel(false);
        let etcd = sockets.etcd.map(|listener| {
            let port_offset = etcd_port_offset(config, &listener);
            let shutdown = until_stopped(stopped.clone());
            accept_runtime.spawn(balsa_etcd::serve(
                listener,
                service.clone(),
                port_offset,
                spawn.clone(),
                shutdown,
            ))
        });
        let serving = balsa_http::serve(sockets.clients, service.clone(), spawn, until_stopped(stopped));
        let clients = accept_runtime.spawn(serving);

        let inbox = EngineInbox::new(inputs.clone(), control);
        let (identity, identity_receiver) = watch::channel(None);
        let (stop_peers, stopped) = watch::channel(false);
        let tls = key.as_ref().map(|key| key.tls.clone());
        let serving = serve_peers(
            sockets.peers,
            config.peer(tls),
            identity_receiver,
            inbox.clone(),
            inbound.clone(),
            until_stopped(stopped),
        );
        let peers = peer_runtime.spawn(serving);
        tracing::info!(clients = %config.listen, peers = %config.peer_listen, data = %config.data.display(), "listening");

        let listeners = Listeners {
            clients,
            stop_clients,
            _certificates: certificates,
            etcd,
            peers,
            stop_peers,
            identity,
            inbound,
            inbox,
            inputs,
            handle,
            status,
            reader,
            published,
            service,
            metrics,
            engine_health,
            fatal,
            key,
            service_accounts,
            issuers,
            recent,
            _client_threads: client_threads,
            event_loop,
        };
        let queues =
            Queues { requests: requests_receiver, inputs: inputs_receiver, control: control_receiver };
        Ok((listeners, queues))
    }

    /// Returns the mutual TLS credentials for peer connections, or `None` without a cluster key.
    pub(super) fn tls(&self) -> Option<PeerTls> {
        self.key.as_ref().map(|key| key.tls.clone())
    }

    /// Publishes a status that says what the node is waiting for. Only for use before the engine starts.
    pub(super) fn wait_for(&self, config: &Config, what: &str) {
        self.status.store(Arc::new(before_membership(config, what)));
    }
}

/// The node's listening sockets.
struct Sockets {
    clients: TcpListener,
    etcd: Option<TcpListener>,
    peers: TcpListener,
}

impl Sockets {
    /// Binds the listen addresses, each on the runtime that accepts its connections.
    async fn bind(
        config: &Config,
        bound: &[std::net::TcpListener],
        accept_runtime: &runtime::Handle,
        peer_runtime: &runtime::Handle,
    ) -> Result<Sockets, ServeError> {
        let clients = listen(accept_runtime, bound, config.listen).await?;
        let etcd = match config.etcd_listen {
            Some(address) => Some(listen(accept_runtime, bound, address).await?),
            None => None,
        };
        let peers = listen(peer_runtime, bound, config.peer_listen).await?;
        Ok(Sockets { clients, etcd, peers })
    }
}

/// Returns the port of `etcd_listener` minus the configured port of the HTTP API.
fn etcd_port_offset(config: &Config, etcd_listener: &TcpListener) -> i32 {
    let port = |address: SocketAddr| i32::from(address.port());
    etcd_listener.local_addr().map_or(0, port) - port(config.listen)
}

/// Returns the settings for client certificates, or `None` if no CA is configured for them.
fn client_certificates(config: &Config) -> Option<ClientCertificates> {
    config.etcd_client_ca.as_ref().map(|_| ClientCertificates {
        principal: config.etcd_client_principal.clone(),
        are_required: config.etcd_require_client_cert,
    })
}

/// Binds `address` unless it is in `bound`, and registers the socket with the I/O driver of `runtime`.
async fn listen(
    runtime: &runtime::Handle,
    bound: &[std::net::TcpListener],
    address: SocketAddr,
) -> Result<TcpListener, ServeError> {
    let failed = |error| ServeError::Listen { address: address.to_string(), error };
    let Some(socket) = bound.iter().find(|socket| socket.local_addr().is_ok_and(|own| own == address)) else {
        return runtime
            .spawn(TcpListener::bind(address))
            .await
            .map_err(ServeError::rejected)?
            .map_err(failed);
    };

    let _context = runtime.enter();
    socket.set_nonblocking(true).and_then(|()| TcpListener::from_std(socket.try_clone()?)).map_err(failed)
}

/// Builds the status of a node whose engine has not started.
fn before_membership(config: &Config, waiting_for: &str) -> Status {
    Status {
        slot: config.bootstrap_slot(),
        phase: if config.join.is_some() { Phase::Joining } else { Phase::Bootstrapping },
        waiting_for: Some(waiting_for.to_string()),
        ..Status::default()
    }
}

/// Returns a reader of an empty in-memory store, as a placeholder until the real store is open.
fn empty_reader() -> Result<Reader, ServeError> {
    let store = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default());
    Ok(store.map_err(BootError::Store)?.reader())
}

/// Resolves when `stopped` becomes true or its sender is dropped.
async fn until_stopped(mut stopped: watch::Receiver<bool>) {
    let _ = stopped.wait_for(|stopped| *stopped).await;
}
