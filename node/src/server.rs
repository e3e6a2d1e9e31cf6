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
mod exposure;
mod gossip;
mod inbox;
mod listeners;
mod notices;
mod pinned_files;
mod removal;
mod scrub;
mod startup;
mod systemd;
#[cfg(test)]
mod tests;
mod volume;

use crate::config::Config;
use crate::data_dir::{DataDirLock, LockError, identity};
use crate::membership::{self, ControlCall, Member, MembershipSettings, WaitReason};
use crate::restore::{BootstrapRestore, OldBackups};
use balsa_engine::Event;
use balsa_engine::request::Unavailable;
use balsa_engine::stages::boot::BootError;
use balsa_engine::status::Status;
use balsa_log::{DiskDir, RealDisk, SharedDisk};
use balsa_peer::PeerHub;
use balsa_shell::threads::{self, Arrival, Departure};
use cluster_key::ClusterKey;
use listeners::Listeners;
use startup::start;
use std::fmt::Display;
use std::net::TcpListener;
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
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
    /// The volume of a new data directory can never hold a key.
    #[error("{0}")]
    VolumeTooSmall(String),
    /// The data directory cannot be locked.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The log or the store cannot be opened.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// The cluster key or a configured certificate is unusable.
    #[error("{0}")]
    Key(String),
    /// Other machines would get in without credentials, and the settings do not allow that.
    #[error("{0}")]
    Exposed(String),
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

/// The parts of the machine that a node is given besides its settings.
pub struct Host {
    /// The disk for the log and the node's small files.
    pub disk: SharedDisk,
    /// The sockets that are already bound. The node binds its other listen addresses itself.
    pub sockets: Vec<TcpListener>,
}

/// Runs a node until `shutdown` resolves or a fatal error occurs.
pub async fn serve(config: Config, shutdown: impl Future<Output = ()>) -> Result<(), ServeError> {
    serve_on(config, &Host { disk: Arc::new(RealDisk), sockets: Vec::new() }, shutdown).await
}

/// Runs a node like [`serve`], on the given disk and sockets.
pub async fn serve_on(
    config: Config,
    host: &Host,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    volume::check(&config)?;

    let mut shutdown = pin!(shutdown);
    while let MemberExit::Returned = serve_as_member(&config, host, shutdown.as_mut()).await? {}
    Ok(())
}

/// Runs the node under one identity, from opening the listeners to closing them.
async fn serve_as_member(
    config: &Config,
    host: &Host,
    mut shutdown: Pin<&mut impl Future<Output = ()>>,
) -> Result<MemberExit, ServeError> {
    let key = ClusterKey::read(config).await?;
    exposure::check_key(config, key.is_some())?;
    let (mut listeners, mut queues) = Listeners::open(config, &host.sockets, key).await?;
    let _systemd = systemd::report(listeners.status.clone(), listeners.engine_health.alive());

    // Until the engine runs, reject client requests.
    let data = tokio::select! {
        data = lock_data(config, host, &listeners) => data?,
        () = reject_all(&mut queues.requests) => return Ok(MemberExit::Stopped),
        () = &mut shutdown => return Ok(MemberExit::Stopped),
    };
    let LockedData { dir, settings, found_diverged, .. } = &data;
    let handle = listeners.handle.clone();

    // This check spans the join. It is not spawned, so that it cannot run while data is being set aside, or
    // during `start`, which finds out whether the data was relocated.
    let mut set_aside_check = pin!(membership::check_set_aside_data(dir, settings, &handle, found_diverged));
    let local = tokio::select! {
        local = become_member(config, &data, &listeners, &mut queues.control) => local?,
        never = &mut set_aside_check => match never {},
        () = reject_all(&mut queues.requests) => return Ok(MemberExit::Stopped),
        () = &mut shutdown => return Ok(MemberExit::Stopped),
    };
    let mut node = start(config, &mut listeners, queues, &data, &local).await?;

    // Serve until something ends this membership.
    let member = &local.member;
    let api = settings.kubernetes.as_ref();
    let outcome = tokio::select! {
        never = &mut set_aside_check => match never {},
        reason = listeners.fatal.reported() => Err(ServeError::Fatal(reason)),
        () = shutdown => Ok(MemberExit::Stopped),
        error = exposure::wait_until_exposed(config, &listeners.service) => Err(error),
        why = membership::wrong_cluster(member.cluster, member.slot, settings, &handle) => Err(ServeError::Member(why)),
        why = membership::wait_until_abandoned(member.cluster, api) => Err(ServeError::Member(why)),
        recorded = removal::returned(config, dir, settings, &mut node.removed) => recorded.map(|()| MemberExit::Returned),
    };

    // A node that rejoins keeps its process, so for systemd it is not stopping.
    if !matches!(outcome, Ok(MemberExit::Returned)) {
        systemd::stopping();
    }
    stop(config, listeners, node, outcome.is_ok()).await;
    outcome
}

/// The locked data directory, and the settings with which this node becomes a member.
struct LockedData {
    dir: DiskDir,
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
async fn lock_data(config: &Config, host: &Host, listeners: &Listeners) -> Result<LockedData, ServeError> {
    let mut lock = take_lock(&config.data).await?;
    lock.write_pid(&config.data);
    if let Err(error) = crate::data_dir::compat::restrict_permissions(&config.data) {
        tracing::warn!(%error, "cannot restrict the data directory's permissions; other users may be able to read it");
    }

    let dir = DiskDir { disk: Arc::clone(&host.disk), path: config.data.clone() };
    if let Some(key) = &listeners.key {
        key.keep(&dir)?;
    }

    let restore = BootstrapRestore::from_config(config, listeners.key.is_some())
        .or_else(|| OldBackups::from_config(config));
    let settings = MembershipSettings { tls: listeners.tls(), restore, ..config.membership() };
    Ok(LockedData { dir, settings, found_diverged: Arc::default(), _lock: lock })
}

/// Becomes a cluster member, waiting without a timeout. Meanwhile, serves the control requests in `calls`,
/// and shows the reason for the wait in the node's status.
async fn become_member(
    config: &Config,
    data: &LockedData,
    listeners: &Listeners,
    calls: &mut mpsc::Receiver<ControlCall>,
) -> Result<LocalMember, ServeError> {
    let LockedData { dir, settings, .. } = data;
    let previous = identity::load(dir).ok().flatten().filter(|identity| identity.begun);

    let waiting = WaitReason::default();
    let callers = listeners.inbound.callers();
    let mut reasons = waiting.subscribe();
    let show_reason = async {
        while reasons.changed().await.is_ok() {
            let reason = reasons.borrow_and_update().clone().unwrap_or_default();
            listeners.wait_for(config, &reason);
        }
    };

    let member = tokio::select! {
        member = membership::become_member(dir, settings, calls, &callers, &waiting) => member,
        () = show_reason => unreachable!("it is held until the wait ends"),
    };
    let member = member.map_err(|error| ServeError::Member(error.to_string()))?;

    let is_new = previous.is_none_or(|identity| identity.node != member.node);
    Ok(LocalMember { member, is_new })
}

/// Waits until no other process holds the data directory, and locks it.
async fn take_lock(path: &Path) -> Result<DataDirLock, ServeError> {
    let mut has_warned = false;
    loop {
        match DataDirLock::try_take(path) {
            Ok(lock) => return Ok(lock),
            Err(LockError::Held) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(data = %path.display(), "another process uses the data directory; waiting for it to end");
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
    engine: threads::Running,
    peers: Arc<PeerHub>,
    /// Receives a message when this node stops being a member.
    removed: mpsc::UnboundedReceiver<(Departure, Status)>,
    /// The background tasks, which are aborted on drop.
    background: JoinSet<()>,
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
        let drained = async {
            let _ = listeners.clients.await;
            if let Some(etcd) = listeners.etcd {
                let _ = etcd.await;
            }
        };
        let _ = tokio::time::timeout(timeout, drained).await;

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
