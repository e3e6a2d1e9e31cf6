//! A test server on ephemeral ports. Its fake engine applies commands to a real store immediately, and can be
//! told to fail.

use super::client::{self, TestResponse};
use arc_swap::ArcSwap;
use balsa_engine::Event;
use balsa_engine::request::{
    AdminError, AdminReply, AdminRequest, MemberSummary, ReadError, Unavailable, WriteError,
};
use balsa_engine::status::{ClusterId, MemberStatus, Phase, Role, Status};
use balsa_raft::{Index, NodeId, Term};
use balsa_service::{ConnectionLimits, Limits, Service, ServiceParts, Spawn};
use balsa_shell::metrics::{Metrics, WriteStage};
use balsa_shell::threads::Signal;
use balsa_shell::threads::{Arrival, Handle};
use balsa_shell::watch::{Hub, HubConfig};
use balsa_store::command::{Caller, Command, CommandResult, Expire, Operation, Reply, encode, stamp};
use balsa_store::{FEATURE_LEVEL, MemoryRows, Store, StoreConfig};
use balsa_tls::ClientTls;
use bytes::Bytes;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

/// How the fake engine handles requests.
#[derive(Clone, Debug, Default)]
pub(crate) enum EngineMode {
    /// The fake engine applies every request.
    #[default]
    Works,
    /// The fake engine applies every write after the given delay.
    Slow(Duration),
    /// The fake engine rejects reads and writes as unavailable.
    Unavailable(Unavailable),
    /// The fake engine fails writes with the given error.
    FailsWrites(WriteError),
    /// The fake engine fails the next write with the given error, and applies later writes.
    FailsNextWrite(WriteError),
    /// The fake engine applies the next write, and fails later writes with the given error.
    FailsLaterWrites(WriteError),
    /// The fake engine fails reads with the given error.
    FailsReads(ReadError),
    /// The fake engine fails membership changes with the given error.
    FailsChanges(AdminError),
    /// The fake engine returns the given reply for the next write, but applies the write only when its mode
    /// changes, like a lagging follower.
    Lags(Reply),
    /// The fake engine applies one command just before it takes a backup's snapshot, and one just after.
    WritesAroundSnapshot { before: Box<Command>, after: Box<Command> },
    /// The fake engine accepts requests but does not respond to them.
    Holds,
    /// The fake engine blocks on the current request, and accepts no other until its mode changes.
    Busy,
    /// The fake engine drops requests without a response.
    Drops,
}

/// The state that the test and the engine's thread share.
pub(crate) struct Engine {
    pub(crate) mode: Mutex<EngineMode>,
    pub(crate) status: Arc<ArcSwap<Status>>,
    pub(crate) changes: Mutex<Vec<AdminRequest>>,
    pub(crate) alive: AtomicBool,
    pub(crate) age_ms: AtomicU64,
    /// Cluster time, in milliseconds.
    pub(crate) time_ms: AtomicU64,
    /// The number of requests that the fake engine has accepted.
    pub(crate) taken: AtomicU64,
}

pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    /// The address of the etcd API.
    pub(crate) etcd: SocketAddr,
    pub(crate) engine: Arc<Engine>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) store: balsa_store::Reader,
    handle: Handle,
    stop: watch::Sender<bool>,
    pub(crate) served: tokio::task::JoinHandle<()>,
}

/// The settings of a test server.
pub(crate) struct Setup {
    pub(crate) limits: Limits,
    pub(crate) connections: ConnectionLimits,
    pub(crate) store: StoreConfig,
    pub(crate) queue: usize,
    pub(crate) watches: HubConfig,
    pub(crate) tls: Option<ClientTls>,
}

impl Default for Setup {
    fn default() -> Setup {
        Setup {
            limits: Limits::default(),
            connections: ConnectionLimits::default(),
            store: StoreConfig::default(),
            queue: 1024,
            watches: HubConfig {
                watchers_max: 100,
                progress_interval: Duration::from_secs(60),
                progress_timeout: Duration::from_secs(5),
            },
            tls: None,
        }
    }
}

pub(crate) fn status() -> Status {
    let member = |id: u64, slot: u32, active| MemberStatus {
        id: NodeId(id),
        slot,
        peer_address: format!("peer-{slot}:3300"),
        client_address: format!("client-{slot}:3000"),
        etcd_address: Default::default(),
        voter: true,
        promote: true,
        match_index: Some(Index(90 + id)),
        active,
        version: None,
        impairment: None,
        is_damaged: false,
        is_low_on_disk: false,
        space: None,
        heard_ms_ago: None,
        free_bytes: None,
        feature_level: Some(FEATURE_LEVEL),
    };
    Status {
        cluster: Some(ClusterId(0xC1)),
        node: Some(NodeId(1)),
        phase: Phase::Running,
        role: Role::Leader,
        term: Term(7),
        leader: Some(NodeId(1)),
        first_index: Index(1),
        last_index: Index(99),
        commit_index: Index(98),
        applied_index: Index(97),
        caught_up: true,
        feature_level: FEATURE_LEVEL,
        cluster_time_ms: 5_000,
        members: vec![member(1, 0, None), member(2, 1, Some(true)), member(0xAB, 2, Some(false))],
        leader_changes: 3,
        ..Status::default()
    }
}

pub(crate) async fn start() -> Server {
    start_with(Setup::default()).await
}

pub(crate) async fn start_with(setup: Setup) -> Server {
    let engine = Arc::new(Engine {
        mode: Mutex::new(EngineMode::Works),
        status: Arc::new(ArcSwap::from_pointee(status())),
        changes: Mutex::new(Vec::new()),
        alive: AtomicBool::new(true),
        age_ms: AtomicU64::new(0),
        time_ms: AtomicU64::new(1),
        taken: AtomicU64::new(0),
    });
    let mut store = Store::open(Arc::new(MemoryRows::new()), setup.store).unwrap();
    store.apply(1, &balsa_store::command::encode_level_request(FEATURE_LEVEL)).unwrap();
    store.publish();
    let (reader, own_reader) = (Arc::new(ArcSwap::from_pointee(store.reader())), store.reader());
    let (requests, received) = mpsc::channel(setup.queue);
    let metrics = Arc::new(Metrics::new().unwrap());
    let (asked, told) = (Arc::clone(&engine), Arc::clone(&engine));
    let handle = Handle::new(requests, Arc::clone(&engine.status), Instant::now(), Arc::clone(&metrics));
    let hub = Hub::new(setup.watches, Arc::clone(&reader), Arc::clone(&metrics));
    hub.start(handle.clone()).unwrap();
    let (turning, published) = (Arc::clone(&engine), Arc::clone(hub.published()));
    std::thread::spawn(move || turn(&turning, store, received, &published));
    let service = Service::new(ServiceParts {
        handle: handle.clone(),
        hub,
        reader,
        metrics: Arc::clone(&metrics),
        limits: setup.limits,
        connection_limits: setup.connections,
        alive: Box::new(move || asked.alive.load(Ordering::Relaxed)),
        applied_age: Arc::new(move || Duration::from_millis(told.age_ms.load(Ordering::Relaxed))),
        tls: setup.tls,
        local_access: None,
        plain_tokens: false,
        client_certificates: None,
        service_accounts: None,
        issuers: Vec::new(),
        recent: Default::default(),
        place: Default::default(),
        cluster_name: None,
        console: Default::default(),
        declared_roles: Vec::new(),
        is_guarded: false,
        locations: Default::default(),
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let etcd_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let etcd = etcd_listener.local_addr().unwrap();
    let spawn: Spawn = Arc::new(|connection| drop(tokio::spawn(connection)));
    let stop = watch::Sender::new(false);
    let stopped = || {
        let mut stop = stop.subscribe();
        async move { drop(stop.wait_for(|stop| *stop).await) }
    };
    tokio::spawn(balsa_etcd::serve(etcd_listener, Arc::clone(&service), 7, Arc::clone(&spawn), stopped()));
    let served = tokio::spawn(balsa_http::serve(listener, service, spawn, stopped()));
    Server { address, etcd, engine, metrics, store: own_reader, handle, stop, served }
}

/// Runs the fake engine's thread, which applies proposals immediately.
fn turn(engine: &Engine, mut store: Store, mut requests: mpsc::Receiver<Arrival>, published: &Signal) {
    let mut held = Vec::new();
    while let Some(request) = requests.blocking_recv() {
        engine.taken.fetch_add(1, Ordering::SeqCst);
        while matches!(*engine.mode.lock().unwrap(), EngineMode::Busy) {
            std::thread::sleep(Duration::from_millis(1));
        }
        if let Arrival::Event(Event::Write { ticket, .. }) = &request {
            ticket.finish_stage(WriteStage::Queue);
        }
        let mode = engine.mode.lock().unwrap().clone();
        match (mode, request) {
            (EngineMode::Holds, request) => held.push(request),
            (EngineMode::Drops, request) => drop(request),
            (EngineMode::Unavailable(why), Arrival::Event(Event::Write { ticket, .. })) => {
                ticket.send(Err(why.into()))
            }
            (EngineMode::Unavailable(why), Arrival::Event(Event::Read { ticket, .. })) => {
                let _ = ticket.send(Err(why.into()));
            }
            (EngineMode::FailsWrites(error), Arrival::Event(Event::Write { ticket, .. })) => {
                ticket.send(Err(error))
            }
            (EngineMode::FailsNextWrite(error), Arrival::Event(Event::Write { ticket, .. })) => {
                *engine.mode.lock().unwrap() = EngineMode::Works;
                ticket.send(Err(error))
            }
            (EngineMode::FailsReads(error), Arrival::Event(Event::Read { ticket, .. })) => {
                let _ = ticket.send(Err(error));
            }
            (EngineMode::FailsChanges(error), Arrival::Event(Event::Admin { ticket, .. })) => {
                let _ = ticket.send(Err(error));
            }
            (EngineMode::Lags(reply), Arrival::Event(Event::Write { command, ticket, .. })) => {
                ticket.send(Ok(reply));
                while matches!(*engine.mode.lock().unwrap(), EngineMode::Lags(_)) {
                    std::thread::sleep(Duration::from_millis(1));
                }
                store.apply(store.applied_index() + 1, &stamp(command, 1)).unwrap();
                store.publish();
                published.published(&store.take_changed_lock_requests());
            }
            (mode, Arrival::Event(Event::Write { command, ticket, .. })) => {
                if let EngineMode::Slow(delay) = &mode {
                    std::thread::sleep(*delay);
                }
                if let EngineMode::FailsLaterWrites(error) = mode {
                    *engine.mode.lock().unwrap() = EngineMode::FailsWrites(error);
                }
                ticket.finish_stage(WriteStage::Commit);
                let time_ms = engine.time_ms.load(Ordering::Relaxed);
                let entry = stamp(balsa_store::command::with_wall_clock(&command, time_ms), time_ms);
                let reply = store.apply(store.applied_index() + 1, &entry).unwrap();
                store.publish();
                published.published(&store.take_changed_lock_requests());
                ticket.send(Ok(reply));
            }
            (_, Arrival::Event(Event::Read { ticket, .. })) => {
                let _ = ticket.send(Ok(()));
            }
            (EngineMode::WritesAroundSnapshot { before, after }, Arrival::Backup(ticket)) => {
                store.apply(store.applied_index() + 1, &stamp(encode(&before), 1)).unwrap();
                store.flush().unwrap();
                let snapshot = store.begin_snapshot();

                store.apply(store.applied_index() + 1, &stamp(encode(&after), 1)).unwrap();
                store.publish();
                let _ = ticket.send(snapshot);
            }
            (_, Arrival::Backup(ticket)) => {
                store.flush().unwrap();
                let _ = ticket.send(store.begin_snapshot());
            }
            (_, Arrival::Event(Event::Admin { request, ticket, .. })) => {
                engine.changes.lock().unwrap().push(request);
                let members = vec![MemberSummary {
                    id: NodeId(0xAB),
                    slot: 2,
                    peer_address: "peer-2:3300".into(),
                    client_address: "client-2:3000".into(),
                    is_voter: false,
                }];
                let _ = ticket.send(Ok(AdminReply { members, cluster: ClusterId(0xC1) }));
            }
            (_, other) => panic!("no client sends {other:?}"),
        }
    }
}

impl Server {
    pub(crate) async fn send(
        &self,
        method: &str,
        target: &str,
        headers: &[&str],
        body: impl Into<Bytes>,
    ) -> TestResponse {
        client::send(self.address, method, target, headers, body).await
    }

    pub(crate) async fn get(&self, target: &str) -> TestResponse {
        self.send("GET", target, &[], "").await
    }

    /// Sends a PUT with a JSON value to `/{key}` or `/v1/kv/{key}`.
    pub(crate) async fn put(&self, target: &str, value: &str) -> TestResponse {
        let body = format!("{{\"value\":{value}}}");
        self.send("PUT", target, &["content-type: application/json"], body).await
    }

    pub(crate) async fn delete(&self, target: &str) -> TestResponse {
        self.send("DELETE", target, &[], "").await
    }

    /// Runs `work` while the cluster's clock advances, no faster than real time, and expires the leases that
    /// are due.
    pub(crate) async fn in_time<T>(&self, work: impl Future<Output = T>) -> T {
        let expire = Command::of(Operation::Expire(Expire { limit: 128 }));
        let began = Instant::now();
        let passing = async {
            loop {
                tokio::time::sleep(Duration::from_millis(5)).await;
                let passed = u64::try_from(began.elapsed().as_millis()).unwrap();
                self.engine.time_ms.fetch_max(passed, Ordering::Relaxed);
                self.handle.write(&expire, Instant::now() + Duration::from_secs(5)).await.unwrap();
            }
        };
        tokio::select! {
            done = work => done,
            () = passing => unreachable!(),
        }
    }

    /// Applies an operation to the test server's store.
    pub(crate) async fn apply(&self, operation: Operation) {
        let command = Command::of(operation);
        self.handle.write(&command, Instant::now() + Duration::from_secs(5)).await.unwrap();
    }

    /// Applies an operation while blocking the test's thread. The server runs on the same thread, so it
    /// cannot react in between.
    pub(crate) fn apply_meanwhile(&self, operation: Operation) {
        self.write_blocking(Command::of(operation));
    }

    /// Applies an operation like [`Server::apply_meanwhile`], on behalf of a principal that must have the
    /// permission for it.
    pub(crate) fn apply_as(&self, name: &str, operation: Operation) {
        let caller = Some(Caller { name: name.to_owned(), ..Caller::default() });
        let reply = self.write_blocking(Command { caller, ..Command::of(operation) });
        assert!(!matches!(reply.result, Some(CommandResult::Forbidden(_))), "{name}: {reply:?}");
    }

    fn write_blocking(&self, command: Command) -> Reply {
        let handle = self.handle.clone();
        let applying = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(handle.write(&command, Instant::now() + Duration::from_secs(5)))
        });
        applying.join().unwrap().unwrap()
    }

    pub(crate) fn set_mode(&self, mode: EngineMode) {
        *self.engine.mode.lock().unwrap() = mode;
    }

    pub(crate) fn set_status(&self, change: impl FnOnce(&mut Status)) {
        let mut status = Status::clone(&self.engine.status.load());
        change(&mut status);
        self.engine.status.store(Arc::new(status));
    }

    /// Starts a graceful shutdown of the server.
    pub(crate) fn stop(&mut self) {
        self.stop.send_replace(true);
    }

    pub(crate) fn taken(&self) -> u64 {
        self.engine.taken.load(Ordering::SeqCst)
    }
}

/// Waits until `holds` returns `true`.
pub(crate) async fn eventually(what: &str, holds: impl Fn() -> bool) {
    let waiting = async {
        while !holds() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), waiting).await.unwrap_or_else(|_| panic!("never: {what}"));
}
