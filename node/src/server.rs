//! The lifecycle of a node: startup, background tasks and shutdown.
//!
//! The listeners open first, so that probes and operators can follow the progress of startup. The node then
//! locks the data directory, becomes a member and starts the engine; until then it rejects reads and writes.
//! On shutdown it transfers leadership, finishes the requests in flight, and stops its threads.
//!
//! A node that learns of its removal from the cluster first records that on disk. What happens next depends
//! on the timing:
//!
//! - If it was removed while it was offline, it sets its data aside
//!   ([`set_aside`](crate::data_dir::set_aside)) and rejoins as a new member in the same process.
//! - If it was removed while running, the removal was intentional. The node keeps running without being
//!   ready, and joins as a new member only after a restart. In a StatefulSet that still includes its Pod, it
//!   rejoins immediately, because nothing else would restart it. It also rejoins if its data turns out to
//!   contradict the cluster's.
//!
//! A node that has diverged from a majority also sets its data aside, and rejoins.

mod background;
mod certificates;
mod cluster_key;
mod declarations;
mod disk_probe;
mod engine_health;
mod inbox;
mod listeners;
mod notices;
mod removal;
mod scrub;
mod systemd;
#[cfg(test)]
mod tests;

use crate::config::Config;
use crate::data_dir::{DataDirLock, LockError, identity, incarnation, last_flush};
use crate::kubernetes;
use crate::membership::{self, ControlCall, Member, MembershipSettings, WaitReason};
use crate::recent;
use crate::repair::BootstrapRestore;
use crate::scheduled_backups;
use crate::shell::{self, Arrival, Departure, Wiring};
use balsa_engine::Event;
use balsa_engine::StartKind;
use balsa_engine::boot::{self, BootConfig, BootError};
use balsa_engine::directory::Directory;
use balsa_engine::request::Unavailable;
use balsa_engine::status::Status;
use balsa_log::{DiskDir, RealDisk};
use balsa_peer::{LocalIdentity, PeerHub};
use balsa_raft::{Index, Term};
use balsa_store::{StoreError, open_or_rebuild};
use cluster_key::{ClusterKey, close_when_all_have_it};
use listeners::{Listeners, Queues};
use notices::Notices;
use scrub::Scrub;
use std::fmt::Display;
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;

/// Interval between attempts to lock the data directory.
const LOCK_INTERVAL: Duration = Duration::from_millis(200);

/// An error that prevents a node from starting or forces it to stop.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// A listen address cannot be bound.
    #[error("cannot listen on {address}: {error}")]
    Listen {
        /// The listen address.
        address: String,
        /// The I/O error.
        error: std::io::Error,
    },
    /// The data directory cannot be locked.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The log or the store cannot be opened.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// The cluster key or a configured certificate is unusable.
    #[error("{0}")]
    Key(String),
    /// The incarnation number cannot be read or stored.
    #[error("cannot record the node's incarnation number in the data directory: {0}")]
    Incarnation(std::io::Error),
    /// The node cannot become or remain a cluster member.
    #[error("{0}")]
    Member(String),
    /// A fatal error while running.
    #[error("{0}")]
    Fatal(String),
    /// The operating system failed to provide a thread or another resource.
    #[error("the operating system refused a resource: {0}")]
    System(String),
}

impl ServeError {
    fn rejected(error: impl Display) -> ServeError {
        ServeError::System(error.to_string())
    }
}

/// The reason why the node stopped running under its current identity.
enum MemberExit {
    /// Shutdown was requested.
    Stopped,
    /// The node was removed from the cluster, and must now rejoin as a new member.
    Returned,
}

/// Runs a node until `shutdown` resolves or a fatal error occurs.
pub async fn serve(config: Config, shutdown: impl Future<Output = ()>) -> Result<(), ServeError> {
    let mut shutdown = pin!(shutdown);
    while let MemberExit::Returned = serve_as_member(&config, shutdown.as_mut()).await? {}
    Ok(())
}

/// Runs the node under one identity, from opening the listeners to closing them.
async fn serve_as_member(
    config: &Config,
    mut shutdown: Pin<&mut impl Future<Output = ()>>,
) -> Result<MemberExit, ServeError> {
    let key = ClusterKey::read(config).await?;
    let (mut listeners, mut queues) = Listeners::open(config, key).await?;
    let _systemd = systemd::report(listeners.status.clone(), listeners.engine_health.alive());

    // Until the engine runs, reject client requests.
    let data = tokio::select! {
        data = lock_data(config, &listeners) => data?,
        () = reject_all(&mut queues.requests) => return Ok(MemberExit::Stopped),
        () = &mut shutdown => return Ok(MemberExit::Stopped),
    };
    let LockedData { folder, settings, found_diverged, .. } = &data;
    let handle = listeners.handle.clone();

    // This check spans the join. It is not spawned, so that it cannot run while data is being set aside, or
    // during `start`, which finds out whether the data was relocated.
    let mut set_aside_check =
        pin!(membership::check_set_aside_data(folder, settings, &handle, found_diverged));
    let local = tokio::select! {
        local = become_member(config, &data, &listeners, &mut queues.control) => local?,
        never = &mut set_aside_check => match never {},
        () = reject_all(&mut queues.requests) => return Ok(MemberExit::Stopped),
        () = &mut shutdown => return Ok(MemberExit::Stopped),
    };
    let mut node = start(config, &mut listeners, queues, &data, &local).await?;

    let member = &local.member;
    let api = settings.kubernetes.as_ref();
    let outcome = tokio::select! {
        never = &mut set_aside_check => match never {},
        reason = listeners.fatal.reported() => Err(ServeError::Fatal(reason)),
        () = shutdown => Ok(MemberExit::Stopped),
        why = membership::wrong_cluster(member.cluster, member.slot, settings, &handle) => Err(ServeError::Member(why)),
        why = membership::wait_until_abandoned(member.cluster, api) => Err(ServeError::Member(why)),
        recorded = removal::returned(config, folder, settings, &mut node.removed) => recorded.map(|()| MemberExit::Returned),
    };
    if !matches!(outcome, Ok(MemberExit::Returned)) {
        systemd::stopping();
    }
    stop(config, listeners, node, outcome.is_ok()).await;
    outcome
}

/// The locked data directory, and the settings with which this node becomes a member.
struct LockedData {
    folder: DiskDir,
    settings: MembershipSettings,
    /// Notified when set-aside data in the directory has turned out to be diverged.
    found_diverged: Arc<Notify>,
    /// The data directory's lock, held until shutdown is complete.
    _lock: DataDirLock,
}

/// This node's cluster membership.
struct LocalMember {
    member: Member,
    /// Whether this process has created the member's log, so that it cannot have forgotten anything.
    is_new: bool,
}

/// Locks the data directory, waiting without a timeout, and prepares it for use.
async fn lock_data(config: &Config, listeners: &Listeners) -> Result<LockedData, ServeError> {
    let mut lock = take_lock(&config.data).await?;
    lock.write_pid(&config.data);
    if let Err(error) = crate::data_dir::compat::restrict_permissions(&config.data) {
        tracing::warn!(%error, "cannot restrict the data directory's permissions; other users may be able to read it");
    }
    let folder = DiskDir { disk: Arc::new(RealDisk), path: config.data.clone() };
    if let Some(key) = &listeners.key {
        key.keep(&folder)?;
    }
    let restore = BootstrapRestore::from_config(config, listeners.key.is_some());
    let settings = MembershipSettings { tls: listeners.tls(), restore, ..config.membership() };
    Ok(LockedData { folder, settings, found_diverged: Arc::default(), _lock: lock })
}

/// Becomes a cluster member, waiting without a timeout. Meanwhile, serves the control requests in `calls`,
/// and shows the reason for the wait in the node's status.
async fn become_member(
    config: &Config,
    data: &LockedData,
    listeners: &Listeners,
    calls: &mut mpsc::Receiver<ControlCall>,
) -> Result<LocalMember, ServeError> {
    let LockedData { folder, settings, .. } = data;
    let previous = identity::load(folder).ok().flatten().filter(|identity| identity.begun);
    let waiting = WaitReason::default();
    let callers = listeners.inbound.callers();
    let mut waits = waiting.subscribe();
    let telling = async {
        while waits.changed().await.is_ok() {
            let what = waits.borrow_and_update().clone().unwrap_or_default();
            listeners.wait_for(config, &what);
        }
    };
    let member = tokio::select! {
        member = membership::become_member(folder, settings, calls, &callers, &waiting) => member,
        () = telling => unreachable!("it is held until the wait ends"),
    };
    let member = member.map_err(|error| ServeError::Member(error.to_string()))?;
    let is_new = previous.is_none_or(|identity| identity.node != member.node);
    Ok(LocalMember { member, is_new })
}

async fn take_lock(folder: &Path) -> Result<DataDirLock, ServeError> {
    let mut told = false;
    loop {
        match DataDirLock::try_take(folder) {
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

/// Fails every client request with a "no leader" error, until dropped.
async fn reject_all(requests: &mut mpsc::Receiver<Arrival>) {
    while let Some(request) = requests.recv().await {
        match request {
            Arrival::Event(Event::Write { ticket, .. }) => ticket.send(Err(Unavailable::NoLeader.into())),
            Arrival::Event(Event::Read { ticket, .. }) => {
                drop(ticket.send(Err(Unavailable::NoLeader.into())))
            }
            Arrival::Event(Event::Admin { ticket, .. }) => {
                drop(ticket.send(Err(Unavailable::NoLeader.into())))
            }
            _ => {} // the remaining request types reach the engine only after a successful ReadIndex
        }
    }
}

/// The engine, peer connections and background tasks of a running member.
struct Node {
    engine: shell::Running,
    peers: Arc<PeerHub>,
    /// Receives a message when this node stops being a member.
    removed: mpsc::UnboundedReceiver<(Departure, Status)>,
    /// The background tasks, which are aborted on drop.
    background: JoinSet<()>,
}

/// Opens the log and the store, and starts the peer transport, the engine and the background tasks.
async fn start(
    config: &Config,
    listeners: &mut Listeners,
    queues: Queues,
    data: &LockedData,
    local: &LocalMember,
) -> Result<Node, ServeError> {
    let LockedData { folder, settings, found_diverged, .. } = data;
    let member = &local.member;
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now_us = u64::try_from(since_1970.as_micros()).unwrap_or(u64::MAX);
    let incarnation = incarnation::next(folder, now_us).map_err(ServeError::Incarnation)?;
    let mut boot_config = config.boot(member, incarnation);
    if local.is_new {
        boot_config.engine.voter_wait_ms = 0;
    }
    listeners.wait_for(config, "its log and store to open");
    listeners.engine_health.set_flushed(last_flush::read(folder));
    let booted = open(config, folder, &boot_config).await?;
    if booted.torn_tail_bytes > 0 {
        tracing::info!(
            bytes = booted.torn_tail_bytes,
            "removed an incomplete write, left by a crash, from the end of the log"
        );
    }

    let directory = Directory::from_context(&booted.raft.membership().context).unwrap_or_default();
    let addresses = membership::check_relocation(folder, settings, member, &directory).await;
    let addresses = addresses.map_err(|error| ServeError::Member(error.to_string()))?;
    let mut first_peers = member.peers.clone();
    first_peers.retain(|(_, address)| !addresses.former.contains(address));
    let is_relocated = !addresses.former.is_empty();
    boot_config.engine.former_addresses.clone_from(&addresses.blocked);
    boot_config.engine.start_kind = match directory.get(member.node) {
        Some(own) if addresses.blocked.contains(&own.peer_address) => StartKind::Relocated,
        None if local.is_new => StartKind::Joined,
        _ => StartKind::Ordinary,
    };

    listeners.reader.store(Arc::new(booted.apply.store().reader()));
    let log_verifier = booted.log.verifier();

    let identity = LocalIdentity { cluster: member.cluster.0, node: member.node, incarnation };
    let (inbox, inbound) = (listeners.inbox.clone(), listeners.inbound.clone());
    let peer_runtime = listeners.event_loop.handle().clone();
    let peers =
        Arc::new(PeerHub::start(config.peer(listeners.tls()), identity, inbox, inbound, peer_runtime));
    peers.set_peers(first_peers);
    listeners.identity.send_replace(Some(identity));
    let mut background = JoinSet::new();
    let client_address = settings.client_address.clone();
    let (report_former_member, former_members) = mpsc::channel(1);
    background.spawn(background::serve_control_requests(
        queues.control,
        folder.clone(),
        member.slot,
        client_address,
        listeners.handle.clone(),
        listeners.inbound.clone(),
        report_former_member,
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
        // The bootstrap entries have the first term, and any election raises it.
        is_new_cluster: booted.raft.term() == Term(1) && booted.raft.term_at(Index(1)) == Some(Term(1)),
        tick: config.tick(),
        runtime: tokio::runtime::Handle::current(),
        snapshots: config.snapshots(incarnation),
        flushes: Arc::new(move || {
            let (folder, at) = (flushed.clone(), SystemTime::now() - applied_age());
            Box::new(move || last_flush::record(&folder, at))
        }),
    };
    let row_store = booted.apply.store().row_store();
    background.spawn(background::index_keys(booted.apply.store().reader()));
    let engine = shell::start(booted, boot_config.engine, wiring, &mut listeners.event_loop);
    let engine = engine.map_err(ServeError::rejected)?;
    listeners.engine_health.set_running();
    tracing::info!(cluster = %member.cluster, node = %member.node, slot = member.slot, "the engine is running");

    let (metrics, handle) = (listeners.metrics.clone(), listeners.handle.clone());
    metrics.disk_headroom_bytes.set(i64::try_from(config.disk_headroom_bytes).unwrap_or(i64::MAX));
    background.spawn(background::finish_bootstrap(folder.clone(), member.clone(), settings.clone()));
    if !addresses.blocked.is_empty() {
        background.spawn(background::record_blocked(folder.clone(), handle.clone(), addresses.blocked));
    }
    if is_relocated && settings.join.is_some() {
        background.spawn(background::announce_by_join(
            handle.clone(),
            listeners.inputs.clone(),
            member.clone(),
            settings.clone(),
        ));
    }
    if let Some(key) = listeners.key.clone() {
        let tls = key.tls.clone();
        background.spawn(key.follow(folder.clone(), metrics.clone()));
        background.spawn(close_when_all_have_it(tls, folder.clone(), handle.clone(), peers.clone()));
    }
    background.spawn(recent::follow(listeners.recent.clone(), listeners.status.clone(), metrics.clone()));
    background.spawn(background::count(peers.clone(), listeners.inbound.clone(), metrics.clone()));
    background.spawn(disk_probe::run(folder.path.clone(), listeners.inputs.clone(), metrics.clone()));
    background.spawn(background::measure_space(folder.clone(), row_store, listeners.inputs.clone(), metrics));
    let notices = Notices(listeners.inputs.clone());
    background.spawn(notices::report_set_aside_data(folder.clone(), found_diverged.clone(), notices.clone()));
    background.spawn(notices::leave_if_excluded(
        folder.clone(),
        settings.clone(),
        handle.clone(),
        notices.clone(),
    ));
    background.spawn(notices::report_former_members(former_members, notices.clone()));
    background.spawn(notices::report_duplicates(listeners.inbound.clone(), handle.clone(), notices.clone()));
    background.spawn(notices::report_other_cluster(
        member.clone(),
        settings.clone(),
        handle.clone(),
        notices.clone(),
    ));
    background.spawn(notices::finish_join(member.clone(), settings.clone(), handle.clone(), notices));
    if let Some(interval) = config.row_store().scrub_interval {
        let scrub = Scrub {
            folder: folder.clone(),
            log: log_verifier,
            identity: identity::load(folder).ok().flatten(),
            incarnation,
        };
        background.spawn(scrub.run(interval, listeners.inputs.clone()));
    }
    let addresses = (settings.peer_address.clone(), settings.client_address.clone());
    background.spawn(background::announce(handle.clone(), addresses));
    if listeners.key.is_some() && config.roles.is_some() || settings.kubernetes.is_some() {
        let (roles, api) = (config.roles.clone().unwrap_or_default(), settings.kubernetes.clone());
        background.spawn(declarations::keep(roles, api, listeners.service.clone()));
    }
    if config.topology_host.is_some() || config.topology_zone.is_some() {
        let locations = listeners.service.locations.clone();
        background.spawn(locations.export(handle.clone(), listeners.metrics.clone()));
    }
    if let (Some(api), Some(accounts)) = (&settings.kubernetes, &listeners.service_accounts) {
        background.spawn(kubernetes::follow_account_keys(
            config,
            api.clone(),
            folder.clone(),
            accounts.clone(),
        ));
    }
    if let Some(location) = &config.backup_to {
        let node = scheduled_backups::NodeContext {
            cluster: member.cluster.0,
            dir: folder.clone(),
            service: listeners.service.clone(),
            inputs: listeners.inputs.clone(),
        };
        let scheduler = scheduled_backups::start(config, location, node);
        background.spawn(scheduler.map_err(ServeError::rejected)?);
    }
    if let Some(api) = settings.kubernetes.clone() {
        background.spawn(kubernetes::follow(api, handle));
    }
    Ok(Node { engine, peers, removed, background })
}

/// Opens the log and the store on a blocking thread, because this replays the log.
async fn open(
    config: &Config,
    folder: &DiskDir,
    boot_config: &BootConfig,
) -> Result<boot::Booted, ServeError> {
    let state_folder = config.data.join("state");
    let (folder, boot_config, options) = (folder.clone(), boot_config.clone(), config.row_store());
    let opening = tokio::task::spawn_blocking(move || {
        let started = Instant::now();
        let state = open_or_rebuild(&state_folder, options).map_err(StoreError::from)?;
        let store_ms = started.elapsed().as_millis() as u64;
        let booted = boot::open(&folder, state, &boot_config)?;
        let replay_ms = started.elapsed().as_millis() as u64 - store_ms;
        tracing::info!(store_ms, replay_ms, applied = %booted.raft.applied_index(), last = %booted.raft.last_index(), "store and log are open");
        Ok::<_, BootError>(booted)
    });
    Ok(opening.await.map_err(ServeError::rejected)??)
}

/// Shuts the member down. A `graceful` shutdown first transfers leadership and finishes the requests in
/// flight. A shutdown after a fatal error does neither.
async fn stop(config: &Config, listeners: Listeners, node: Node, graceful: bool) {
    let Node { mut engine, peers, mut background, .. } = node;
    if graceful {
        tracing::info!("stopping: handing over leadership and finishing requests in flight");
        let _ = listeners.inputs.send(Arrival::Event(Event::Stop)).await;
        let timeout = Duration::from_millis(config.handover_timeout_ms + 1_000);
        let _ = tokio::time::timeout(timeout, &mut engine.handed_over).await;
    }
    listeners.stop_clients.send_replace(true);
    if graceful {
        // Keep the peer listener open until all client requests have finished, because responses to forwarded
        // requests come from the leader.
        let timeout = Duration::from_millis(config.drain_timeout_ms + 1_000);
        let all = async {
            let _ = listeners.clients.await;
            if let Some(etcd) = listeners.etcd {
                let _ = etcd.await;
            }
        };
        let _ = tokio::time::timeout(timeout, all).await;
        listeners.stop_peers.send_replace(true);
        let _ = listeners.inputs.send(Arrival::Halt).await;
        let _ = tokio::task::spawn_blocking(move || engine.join()).await;
    }
    listeners.stop_peers.send_replace(true);
    // Wait for the peer port to be released, because this process may bind it again to rejoin the cluster.
    let _ = listeners.peers.await;
    if graceful {
        // Wait for the background tasks, so that none can overwrite `identity.json` after this process
        // rejoins.
        background.shutdown().await;
    }
    drop(peers);
}
