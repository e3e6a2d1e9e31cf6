//! A node as a process: it opens the listeners, locks the data directory, becomes a member, starts the engine, and obeys
//! signals.
//!
//! The listeners open first, so that probes and people can see what the node is waiting for. It serves no requests until the
//! engine runs. To stop, it hands over leadership, answers the requests in flight, and then ends all threads.
//!
//! A node that learns of its removal records that first. If it had just returned to a cluster that had removed it meanwhile,
//! it starts again in this process as a new member ([`set_aside`](crate::data_dir::set_aside)). If it was running when it was
//! removed, that was intended: it stays, not ready, until it is stopped, and joins as a new member when it is restarted. In a
//! StatefulSet that still wants its Pod it starts again at once, because nobody else would restart it.

mod background;
mod certificates;
mod cluster_key;
mod declared_roles;
mod disk_probe;
mod engine_health;
mod inbox;
mod listeners;
mod removal;
mod systemd;
#[cfg(test)]
mod tests;

use crate::config::Config;
use crate::data_dir::{FolderLock, LockError, incarnation, last_flush};
use crate::kubernetes;
use crate::membership::{self, ControlCall, Member, MembershipSettings, Waiting};
use crate::recent;
use crate::shell::{self, Arrival, Wiring};
use balsa_engine::Event;
use balsa_engine::boot::{self, BootConfig, BootError};
use balsa_engine::request::Unavailable;
use balsa_log::{Folder, RealDisk};
use balsa_peer::{LocalIdentity, PeerHub};
use balsa_store::{DiskRows, StoreError};
use cluster_key::{ClusterKey, close_when_all_have_it};
use listeners::{Listeners, Queues};
use std::fmt::Display;
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// How often to retry the lock of the data directory.
const LOCK_INTERVAL: Duration = Duration::from_millis(200);

/// Why a node ended without being told to.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// It cannot listen on an address.
    #[error("cannot listen on {address}: {error}")]
    Listen {
        /// The address.
        address: String,
        /// The system's error.
        error: std::io::Error,
    },
    /// It cannot lock the data directory.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// It cannot open the log or the store.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// It cannot use the cluster key.
    #[error("{0}")]
    Key(String),
    /// It cannot record this start.
    #[error("cannot record this start of the node in the data directory: {0}")]
    Incarnation(std::io::Error),
    /// It cannot become or stay a member of the cluster.
    #[error("{0}")]
    Member(String),
    /// A fatal error while running.
    #[error("{0}")]
    Fatal(String),
    /// The system refused a thread or another resource.
    #[error("the operating system refused a resource: {0}")]
    System(String),
}

impl ServeError {
    fn refused(error: impl Display) -> ServeError {
        ServeError::System(error.to_string())
    }
}

/// How a node's time as a member ended.
enum End {
    /// It was told to stop.
    Stopped,
    /// Its disk came back to a cluster that had removed it: it starts again as a new member.
    Returned,
}

/// Runs a node until `shutdown` resolves or it cannot go on.
pub async fn serve(config: Config, shutdown: impl Future<Output = ()>) -> Result<(), ServeError> {
    let mut shutdown = pin!(shutdown);
    while let End::Returned = serve_as_member(&config, shutdown.as_mut()).await? {}
    Ok(())
}

/// From opening the listeners to closing them, as one member.
async fn serve_as_member(
    config: &Config,
    mut shutdown: Pin<&mut impl Future<Output = ()>>,
) -> Result<End, ServeError> {
    let key = ClusterKey::read(config).await?;
    let (mut listeners, mut queues) = Listeners::open(config, key).await?;
    let _systemd = systemd::report(listeners.status.clone(), listeners.engine_health.alive());
    // Until the engine runs, refuse requests and answer questions about founding.
    let place = tokio::select! {
        place = take_place(config, &listeners, &mut queues.control) => place?,
        () = refuse_all(&mut queues.requests) => return Ok(End::Stopped),
        () = &mut shutdown => return Ok(End::Stopped),
    };
    let mut node = start(config, &mut listeners, queues, &place).await?;
    let Place { folder, settings, member, .. } = &place;
    let (handle, api) = (&listeners.handle, settings.kubernetes.as_ref());
    let outcome = tokio::select! {
        reason = listeners.fatal.reported() => Err(ServeError::Fatal(reason)),
        () = shutdown => Ok(End::Stopped),
        why = membership::wrong_cluster(member.cluster, member.slot, settings, handle) => Err(ServeError::Member(why)),
        why = membership::given_up(member.cluster, api) => Err(ServeError::Member(why)),
        recorded = removal::returned(folder, &mut node.removed, handle, api) => recorded.map(|()| End::Returned),
    };
    if !matches!(outcome, Ok(End::Returned)) {
        systemd::stopping();
    }
    stop(config, listeners, node, outcome.is_ok()).await;
    outcome
}

/// The node's membership, and the data directory that this process has locked.
struct Place {
    folder: Folder,
    settings: MembershipSettings,
    member: Member,
    /// Held until everything has ended.
    _lock: FolderLock,
}

/// Locks the data directory and becomes a member, however long that takes. The status shows what it is waiting for.
async fn take_place(
    config: &Config,
    listeners: &Listeners,
    calls: &mut mpsc::Receiver<ControlCall>,
) -> Result<Place, ServeError> {
    let mut lock = take_lock(&config.data).await?;
    lock.write_pid(&config.data);
    if let Err(error) = crate::data_dir::permissions::restrict(&config.data) {
        tracing::warn!(%error, "cannot restrict the data directory's permissions; other users may be able to read it");
    }
    let folder = Folder { disk: Arc::new(RealDisk), path: config.data.clone() };
    if let Some(key) = &listeners.key {
        key.keep(&folder)?;
    }
    let settings = MembershipSettings { tls: listeners.tls(), ..config.membership() };
    let waiting = Waiting::default();
    let callers = listeners.inbound.callers();
    let mut waits = waiting.subscribe();
    let telling = async {
        while waits.changed().await.is_ok() {
            let what = waits.borrow_and_update().clone().unwrap_or_default();
            listeners.wait_for(config, &what);
        }
    };
    let member = tokio::select! {
        member = membership::become_member(&folder, &settings, calls, &callers, &waiting) => member,
        () = telling => unreachable!("it is held until the wait ends"),
    };
    let member = member.map_err(|error| ServeError::Member(error.to_string()))?;
    Ok(Place { folder, settings, member, _lock: lock })
}

async fn take_lock(folder: &Path) -> Result<FolderLock, ServeError> {
    let mut told = false;
    loop {
        match FolderLock::try_take(folder) {
            Ok(lock) => return Ok(lock),
            Err(LockError::Held) => {
                if !std::mem::replace(&mut told, true) {
                    tracing::warn!(data = %folder.display(), "another process uses the data directory; waiting for it to end");
                }
                tokio::time::sleep(LOCK_INTERVAL).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Refuses requests until dropped.
async fn refuse_all(requests: &mut mpsc::Receiver<Arrival>) {
    while let Some(request) = requests.recv().await {
        match request {
            Arrival::Event(Event::Write { ticket, .. }) => ticket.send(Err(Unavailable::NoLeader.into())),
            Arrival::Event(Event::Read { ticket, .. }) => {
                drop(ticket.send(Err(Unavailable::NoLeader.into())))
            }
            Arrival::Event(Event::Admin { ticket, .. }) => {
                drop(ticket.send(Err(Unavailable::NoLeader.into())))
            }
            _ => {} // nothing else comes this way before a read was confirmed
        }
    }
}

/// What runs behind the listeners of a member.
struct Node {
    engine: shell::Running,
    peers: Arc<PeerHub>,
    /// Reports that this node was removed, and whether that happened before it returned.
    removed: mpsc::UnboundedReceiver<bool>,
    /// Tasks beside the engine. They end when this is dropped.
    background: JoinSet<()>,
}

/// Opens log and store, and starts the engine on them.
async fn start(
    config: &Config,
    listeners: &mut Listeners,
    queues: Queues,
    place: &Place,
) -> Result<Node, ServeError> {
    let Place { folder, settings, member, .. } = place;
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now_us = u64::try_from(since_1970.as_micros()).unwrap_or(u64::MAX);
    let incarnation = incarnation::next(folder, now_us).map_err(ServeError::Incarnation)?;
    let boot_config = config.boot(member, incarnation);
    listeners.wait_for(config, "its log and store to open");
    listeners.engine_health.set_flushed(last_flush::read(folder));
    let booted = open(config, folder, &boot_config).await?;
    if booted.torn_tail_bytes > 0 {
        tracing::info!(
            bytes = booted.torn_tail_bytes,
            "removed an incomplete write, left by a crash, from the end of the log"
        );
    }
    listeners.reader.store(Arc::new(booted.apply.store().reader()));

    let identity = LocalIdentity { cluster: member.cluster.0, node: member.node, incarnation };
    let (inbox, inbound) = (listeners.inbox.clone(), listeners.inbound.clone());
    let peer_runtime = listeners.event_loop.handle().clone();
    let peers =
        Arc::new(PeerHub::start(config.peer(listeners.tls()), identity, inbox, inbound, peer_runtime));
    peers.set_peers(member.peers.clone());
    listeners.identity.send_replace(Some(identity));
    let mut background = JoinSet::new();
    let client_address = settings.client_address.clone();
    background.spawn(background::answer_founders(
        queues.control,
        folder.clone(),
        member.slot,
        client_address,
    ));

    let (told_removed, removed) = mpsc::unbounded_channel();
    let (flushed, applied_age) = (folder.clone(), listeners.engine_health.applied_age());
    let wiring = Wiring {
        requests: queues.requests,
        inputs: queues.inputs,
        status: listeners.status.clone(),
        turned_ms: listeners.engine_health.turned_ms.clone(),
        fresh: listeners.engine_health.fresh(),
        epoch: listeners.engine_health.epoch,
        hub: peers.clone(),
        metrics: listeners.metrics.clone(),
        published: listeners.published.clone(),
        removed: told_removed,
        fatal: listeners.fatal.clone(),
        tick: config.tick(),
        runtime: tokio::runtime::Handle::current(),
        snapshots: config.snapshots(incarnation),
        flushes: Arc::new(move || {
            let (folder, at) = (flushed.clone(), SystemTime::now() - applied_age());
            Box::new(move || last_flush::record(&folder, at))
        }),
    };
    let row_store = booted.apply.store().row_store();
    let engine = shell::start(booted, boot_config.engine, wiring, &mut listeners.event_loop);
    let engine = engine.map_err(ServeError::refused)?;
    listeners.engine_health.set_running();
    tracing::info!(cluster = %member.cluster, node = %member.node, slot = member.slot, "the engine is running");

    let (metrics, handle) = (listeners.metrics.clone(), listeners.handle.clone());
    metrics.disk_headroom_bytes.set(i64::try_from(config.disk_headroom_bytes).unwrap_or(i64::MAX));
    background.spawn(background::finish_founding(folder.clone(), member.clone(), settings.clone()));
    if let Some(key) = listeners.key.clone() {
        let tls = key.tls.clone();
        background.spawn(key.follow(folder.clone(), metrics.clone()));
        background.spawn(close_when_all_have_it(tls, folder.clone(), handle.clone(), peers.clone()));
    }
    background.spawn(recent::follow(listeners.recent.clone(), listeners.status.clone(), metrics.clone()));
    background.spawn(background::count(peers.clone(), listeners.inbound.clone(), metrics.clone()));
    background.spawn(disk_probe::run(folder.path.clone(), listeners.inputs.clone(), metrics.clone()));
    background.spawn(background::measure_space(folder.clone(), row_store, listeners.inputs.clone(), metrics));
    let addresses = (settings.peer_address.clone(), settings.client_address.clone());
    background.spawn(background::announce(handle.clone(), addresses));
    if let (Some(roles), Some(tls)) = (config.roles.clone(), listeners.tls()) {
        background.spawn(declared_roles::keep(roles, tls, handle.clone(), listeners.reader.clone()));
    }
    if let (Some(api), Some(accounts)) = (&settings.kubernetes, &listeners.service_accounts) {
        background.spawn(kubernetes::follow_account_keys(
            config,
            api.clone(),
            folder.clone(),
            accounts.clone(),
        ));
    }
    if let Some(api) = settings.kubernetes.clone() {
        background.spawn(kubernetes::follow(api, handle));
    }
    Ok(Node { engine, peers, removed, background })
}

/// Opens log and store. This replays the log, so it runs on a thread that may block.
async fn open(
    config: &Config,
    folder: &Folder,
    boot_config: &BootConfig,
) -> Result<boot::Booted, ServeError> {
    let state_folder = config.data.join("state");
    let (folder, boot_config, quota_bytes) = (folder.clone(), boot_config.clone(), config.quota_bytes);
    let opening = tokio::task::spawn_blocking(move || {
        let started = Instant::now();
        let state = DiskRows::open(&state_folder).map_err(StoreError::from)?;
        if quota_bytes > 0 {
            state.set_quota(quota_bytes);
        }
        let store_ms = started.elapsed().as_millis() as u64;
        let booted = boot::open(&folder, Arc::new(state), &boot_config)?;
        let replay_ms = started.elapsed().as_millis() as u64 - store_ms;
        tracing::info!(store_ms, replay_ms, applied = %booted.raft.applied_index(), last = %booted.raft.last_index(), "store and log are open");
        Ok::<_, BootError>(booted)
    });
    Ok(opening.await.map_err(ServeError::refused)??)
}

/// Ends the node's time as a member. `in_order`: first hand over leadership and answer the requests in flight. After a fatal error, the node does
/// neither.
async fn stop(config: &Config, listeners: Listeners, node: Node, in_order: bool) {
    let Node { mut engine, peers, mut background, .. } = node;
    if in_order {
        tracing::info!("stopping: handing over leadership and finishing requests in flight");
        let _ = listeners.inputs.send(Arrival::Event(Event::Stop)).await;
        let patience = Duration::from_millis(config.handover_timeout_ms + 1_000);
        let _ = tokio::time::timeout(patience, &mut engine.handed_over).await;
    }
    listeners.stop_clients.send_replace(true);
    if in_order {
        // Keep listening to peers until the last client has its answer: answers to forwarded requests come from the leader.
        let patience = Duration::from_millis(config.drain_timeout_ms + 1_000);
        let all = async {
            let _ = listeners.clients.await;
            if let Some(etcd) = listeners.etcd {
                let _ = etcd.await;
            }
        };
        let _ = tokio::time::timeout(patience, all).await;
        listeners.stop_peers.send_replace(true);
        let _ = listeners.inputs.send(Arrival::Halt).await;
        let _ = tokio::task::spawn_blocking(move || engine.join()).await;
    }
    listeners.stop_peers.send_replace(true);
    let _ = listeners.peers.await; // the next member of this process needs the address
    if in_order {
        background.shutdown().await; // the next member must be the only one that writes identity.json
    }
    drop(peers);
}
