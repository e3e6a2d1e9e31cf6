//! The start of a member: opens its log and store, connects to its peers, and starts the engine and the
//! background tasks.

use super::cluster_key::close_when_all_have_it;
use super::listeners::{Listeners, Queues};
use super::notices::{self, Notices};
use super::scrub::Scrub;
use super::{
    LocalMember, LockedData, Node, ServeError, background, declarations, disk_probe, gossip, pinned_files,
};
use crate::config::Config;
use crate::data_dir::addresses::Addresses;
use crate::data_dir::{identity, incarnation, last_flush};
use crate::membership::{self, ControlCall, Member, MembershipSettings};
use crate::{kubernetes, scheduled_backups};
use balsa_engine::StartKind;
use balsa_engine::directory::Directory;
use balsa_engine::stages::boot::{self, BootConfig, BootError, Booted};
use balsa_engine::status::Status;
use balsa_log::{DiskDir, Verifier};
use balsa_peer::{LocalIdentity, PeerHub};
use balsa_raft::{Index, Term};
use balsa_shell::recent;
use balsa_shell::threads::{self, Arrival, Departure, Wiring};
use balsa_store::row_store::RowStore;
use balsa_store::{StoreError, open_or_rebuild};
use std::sync::Arc;
use std::time::{Instant, SystemTime};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;

/// Opens the log and the store, and starts the peer transport, the engine and the background tasks.
pub(super) async fn start(
    config: &Config,
    listeners: &mut Listeners,
    queues: Queues,
    data: &LockedData,
    local: &LocalMember,
) -> Result<Node, ServeError> {
    let LockedData { dir, settings, found_diverged, .. } = data;
    let member = &local.member;

    let incarnation = next_incarnation(dir)?;
    let mut boot_config = config.boot(member, incarnation);
    if local.is_new {
        // A new log cannot have forgotten anything, so the node skips the roll call.
        boot_config.engine.voter_wait_ms = 0;
    }

    listeners.wait_for(config, "its log and store to open");
    listeners.engine_health.set_flushed(last_flush::read(dir));
    let booted = open(config, dir, &boot_config).await?;

    // The data may be a copy, so find out which addresses to avoid before dialling any peer.
    let directory = Directory::from_context(&booted.raft.membership().context).unwrap_or_default();
    let is_alone = directory.members.len() == 1 && directory.ancestors.is_empty();
    if let Some(why) = membership::unjoined(member.cluster, is_alone, settings).await {
        return Err(ServeError::Member(why));
    }
    let addresses = membership::check_relocation(dir, settings, member, &directory).await;
    let addresses = addresses.map_err(|error| ServeError::Member(error.to_string()))?;
    boot_config.engine.former_addresses.clone_from(&addresses.blocked);
    boot_config.engine.start_kind = start_kind(local, &directory, &addresses);

    // The engine takes over the log and the store, so everything else gets its handles first.
    listeners.reader.store(Arc::new(booted.apply.store().reader()));
    let log_verifier = booted.log.verifier();
    let row_store = booted.apply.store().row_store();

    let mut startup = Startup { config, listeners, dir, settings, member, incarnation };
    let peers = startup.connect_peers(&addresses);
    let mut tasks = JoinSet::new();
    let former_members = startup.spawn_control_server(&mut tasks, queues.control);
    tasks.spawn(background::index_keys(booted.apply.store().reader()));

    let (told_removed, removed) = mpsc::unbounded_channel();
    let wiring = startup.wiring(&booted, queues.requests, queues.inputs, &peers, told_removed);
    let engine = startup.start_engine(booted, boot_config, wiring)?;

    startup.spawn_membership_tasks(&mut tasks, addresses);
    startup.spawn_key_tasks(&mut tasks, &peers);
    startup.spawn_measurements(&mut tasks, &peers, row_store);
    startup.spawn_notices(&mut tasks, found_diverged, former_members);
    startup.spawn_gossip(&mut tasks);
    startup.spawn_scrub(&mut tasks, log_verifier);
    startup.spawn_announcement(&mut tasks);
    startup.spawn_optional_tasks(&mut tasks)?;
    Ok(Node { engine, peers, removed, background: tasks })
}

/// Returns the incarnation number of this start, and stores it.
fn next_incarnation(dir: &DiskDir) -> Result<u64, ServeError> {
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now_us = u64::try_from(since_1970.as_micros()).unwrap_or(u64::MAX);
    incarnation::next(dir, now_us).map_err(ServeError::Incarnation)
}

/// Opens the log and the store on a blocking thread, because this replays the log.
async fn open(config: &Config, dir: &DiskDir, boot_config: &BootConfig) -> Result<Booted, ServeError> {
    let state_path = config.data.join("state");
    let dir = dir.clone();
    let boot_config = boot_config.clone();
    let options = config.row_store();

    let opening = tokio::task::spawn_blocking(move || {
        let started = Instant::now();
        let state = open_or_rebuild(&state_path, options).map_err(StoreError::from)?;
        let store_ms = started.elapsed().as_millis() as u64;
        let booted = boot::open(&dir, state, &boot_config)?;
        let replay_ms = started.elapsed().as_millis() as u64 - store_ms;
        tracing::info!(store_ms, replay_ms, applied = %booted.raft.applied_index(), last = %booted.raft.last_index(), "store and log are open");

        // Recovery has read whole log segments. On a quiet node, the allocator would keep that memory for good.
        mimalloc::collect(true);
        Ok::<_, BootError>(booted)
    });
    let booted = opening.await.map_err(ServeError::rejected)??;

    if booted.torn_tail_bytes > 0 {
        tracing::info!(
            bytes = booted.torn_tail_bytes,
            "removed an incomplete write, left by a crash, from the end of the log"
        );
    }
    Ok(booted)
}

/// Returns how this node relates to `directory`, the membership in its log.
fn start_kind(local: &LocalMember, directory: &Directory, addresses: &Addresses) -> StartKind {
    match directory.get(local.member.node) {
        Some(own) if addresses.blocked.contains(&own.peer_address) => StartKind::Relocated,
        None if local.is_new => StartKind::Joined,
        _ => StartKind::Ordinary,
    }
}

/// The state that the steps of [`start`] share once the log and the store are open.
struct Startup<'a> {
    config: &'a Config,
    listeners: &'a mut Listeners,
    dir: &'a DiskDir,
    settings: &'a MembershipSettings,
    member: &'a Member,
    incarnation: u64,
}

impl Startup<'_> {
    /// Starts the peer transport, and lets the peer listener accept Raft connections.
    fn connect_peers(&self, addresses: &Addresses) -> Arc<PeerHub> {
        let listeners = &*self.listeners;
        let identity = LocalIdentity {
            cluster: self.member.cluster.0,
            node: self.member.node,
            incarnation: self.incarnation,
        };
        let peers = Arc::new(PeerHub::start(
            self.config.peer(listeners.tls()),
            identity,
            listeners.inbox.clone(),
            listeners.inbound.clone(),
            listeners.event_loop.handle().clone(),
        ));

        let mut first_peers = self.member.peers.clone();
        first_peers.retain(|(_, address)| !addresses.former.contains(address));
        peers.set_peers(first_peers);
        listeners.identity.send_replace(Some(identity));
        peers
    }

    /// Starts to serve control requests as a member. Returns the former members' reports of diverged data.
    fn spawn_control_server(
        &self,
        tasks: &mut JoinSet<()>,
        calls: mpsc::Receiver<ControlCall>,
    ) -> mpsc::Receiver<String> {
        let (report_former_member, former_members) = mpsc::channel(1);
        tasks.spawn(background::serve_control_requests(
            calls,
            self.dir.clone(),
            self.member.slot,
            self.settings.client_address.clone(),
            self.listeners.service.clone(),
            self.listeners.inbound.clone(),
            report_former_member,
        ));
        former_members
    }

    /// Returns the engine's connections to the rest of the node.
    fn wiring(
        &self,
        booted: &Booted,
        requests: mpsc::Receiver<Arrival>,
        inputs: mpsc::Receiver<Arrival>,
        peers: &Arc<PeerHub>,
        removed: mpsc::UnboundedSender<(Departure, Status)>,
    ) -> Wiring {
        let listeners = &*self.listeners;
        let dir = self.dir.clone();
        let applied_age = listeners.engine_health.applied_age();

        Wiring {
            requests,
            inputs,
            status: listeners.status.clone(),
            turned_ms: listeners.engine_health.turned_ms.clone(),
            fresh: listeners.engine_health.fresh(),
            epoch: listeners.engine_health.epoch,
            hub: peers.clone(),
            metrics: listeners.metrics.clone(),
            published: listeners.published.clone(),
            removed,
            fatal: listeners.fatal.clone(),
            // The bootstrap entries have the first term, and any election raises it.
            is_new_cluster: booted.raft.term() == Term(1) && booted.raft.term_at(Index(1)) == Some(Term(1)),
            tick: self.config.tick(),
            runtime: tokio::runtime::Handle::current(),
            snapshots: self.config.snapshots(self.incarnation),
            flushes: Arc::new(move || {
                let dir = dir.clone();
                let up_to_date_at = SystemTime::now() - applied_age();
                Box::new(move || last_flush::record(&dir, up_to_date_at))
            }),
        }
    }

    fn start_engine(
        &mut self,
        booted: Booted,
        boot_config: BootConfig,
        wiring: Wiring,
    ) -> Result<threads::Running, ServeError> {
        let engine = threads::start(booted, boot_config.engine, wiring, &mut self.listeners.event_loop);
        let engine = engine.map_err(ServeError::rejected)?;
        self.listeners.engine_health.set_running();

        let member = self.member;
        tracing::info!(cluster = %member.cluster, node = %member.node, slot = member.slot, "the engine is running");
        let headroom_bytes = i64::try_from(self.config.disk_headroom_bytes).unwrap_or(i64::MAX);
        self.listeners.metrics.disk_headroom_bytes.set(headroom_bytes);
        Ok(engine)
    }

    /// Starts the tasks that finish a bootstrap or a relocation.
    fn spawn_membership_tasks(&self, tasks: &mut JoinSet<()>, addresses: Addresses) {
        let handle = &self.listeners.handle;
        tasks.spawn(background::finish_bootstrap(
            self.dir.clone(),
            self.member.clone(),
            self.settings.clone(),
        ));

        let is_relocated = !addresses.former.is_empty();
        if !addresses.blocked.is_empty() {
            tasks.spawn(background::record_blocked(self.dir.clone(), handle.clone(), addresses.blocked));
        }
        if is_relocated && self.settings.join.is_some() {
            let inputs = self.listeners.inputs.clone();
            tasks.spawn(background::announce_by_join(
                handle.clone(),
                inputs,
                self.member.clone(),
                self.settings.clone(),
            ));
        }
    }

    /// Starts the tasks that rotate the cluster key and make it mandatory, if this node has one.
    fn spawn_key_tasks(&self, tasks: &mut JoinSet<()>, peers: &Arc<PeerHub>) {
        let Some(key) = self.listeners.key.clone() else { return };
        let tls = key.tls.clone();
        tasks.spawn(key.follow(self.dir.clone(), self.listeners.metrics.clone()));
        tasks.spawn(close_when_all_have_it(
            tls,
            self.dir.clone(),
            self.listeners.handle.clone(),
            peers.clone(),
        ));
    }

    /// Starts the tasks that sample the metrics, measure the transport and the disk, and check pinned files.
    fn spawn_measurements(
        &self,
        tasks: &mut JoinSet<()>,
        peers: &Arc<PeerHub>,
        row_store: Arc<dyn RowStore>,
    ) {
        let Listeners { recent, status, metrics, inbound, inputs, service, .. } = &*self.listeners;
        tasks.spawn(recent::follow(recent.clone(), status.clone(), metrics.clone()));
        tasks.spawn(background::count(peers.clone(), inbound.clone(), metrics.clone()));
        tasks.spawn(disk_probe::run(self.dir.path.clone(), inputs.clone(), metrics.clone()));
        tasks.spawn(pinned_files::run(service.clone(), row_store.clone(), Notices(inputs.clone())));
        tasks.spawn(background::measure_space(self.dir.clone(), row_store, inputs.clone(), metrics.clone()));
    }

    /// Starts the checks of this node's identity and data directory.
    fn spawn_notices(
        &self,
        tasks: &mut JoinSet<()>,
        found_diverged: &Arc<Notify>,
        former_members: mpsc::Receiver<String>,
    ) {
        let Startup { dir, settings, member, .. } = *self;
        let Listeners { handle, inbound, inputs, .. } = &*self.listeners;
        let sender = Notices(inputs.clone());

        tasks.spawn(notices::report_set_aside_data(dir.clone(), found_diverged.clone(), sender.clone()));
        tasks.spawn(notices::leave_if_excluded(
            dir.clone(),
            settings.clone(),
            handle.clone(),
            sender.clone(),
        ));
        tasks.spawn(notices::report_former_members(former_members, sender.clone()));
        tasks.spawn(notices::report_duplicates(inbound.clone(), handle.clone(), sender.clone()));
        tasks.spawn(notices::report_other_cluster(
            member.clone(),
            settings.clone(),
            handle.clone(),
            sender.clone(),
        ));
        tasks.spawn(notices::finish_join(member.clone(), settings.clone(), handle.clone(), sender));
    }

    fn spawn_gossip(&self, tasks: &mut JoinSet<()>) {
        let Startup { dir, settings, member, .. } = *self;
        let service = self.listeners.service.clone();
        let task =
            gossip::Task::new(service, dir.clone(), settings.tls.clone(), member.cluster.0, member.node);
        tasks.spawn(task.run());
    }

    /// Starts the scrub of the log and the small files, unless scrubbing is off.
    fn spawn_scrub(&self, tasks: &mut JoinSet<()>, log: Verifier) {
        let Some(interval) = self.config.row_store().scrub_interval else { return };
        let identity = identity::load(self.dir).ok().flatten();
        let scrub = Scrub { dir: self.dir.clone(), log, identity, incarnation: self.incarnation };
        tasks.spawn(scrub.run(interval, self.listeners.inputs.clone()));
    }

    /// Starts the task that records this node's addresses in the membership.
    fn spawn_announcement(&self, tasks: &mut JoinSet<()>) {
        let peer_address = self.settings.peer_address.clone();
        let client_address = self.settings.client_address.clone();
        tasks.spawn(background::announce(self.listeners.handle.clone(), peer_address, client_address));
    }

    /// Starts the tasks that only some settings need: declarations, topology, Kubernetes, token issuers
    /// and scheduled backups.
    fn spawn_optional_tasks(&self, tasks: &mut JoinSet<()>) -> Result<(), ServeError> {
        let Startup { config, dir, settings, member, .. } = *self;
        let listeners = &*self.listeners;

        // Even without a declaration, the roles of an earlier one may have to be deleted.
        if listeners.key.is_some() || settings.kubernetes.is_some() {
            let roles = config.roles.clone().unwrap_or_default();
            let Listeners { service, handle, reader, .. } = listeners;
            let api = settings.kubernetes.clone();
            tasks.spawn(declarations::keep(roles, api, service.clone(), handle.clone(), reader.clone()));
        }

        if config.topology_host.is_some() || config.topology_zone.is_some() {
            let locations = listeners.service.locations().clone();
            tasks.spawn(locations.export(listeners.handle.clone(), listeners.metrics.clone()));
        }

        if let (Some(api), Some(accounts)) = (&settings.kubernetes, &listeners.service_accounts) {
            tasks.spawn(kubernetes::follow_account_keys(config, api.clone(), dir.clone(), accounts.clone()));
        }

        for issuer in &listeners.issuers {
            tasks.spawn(issuer.clone().follow_keys(dir.clone()));
        }

        if let Some(location) = &config.backup_to {
            let node = scheduled_backups::NodeContext {
                cluster: member.cluster.0,
                dir: dir.clone(),
                service: listeners.service.clone(),
                inputs: listeners.inputs.clone(),
            };
            let scheduler = scheduled_backups::start(config, location, node);
            tasks.spawn(scheduler.map_err(ServeError::rejected)?);
        }

        if let Some(api) = settings.kubernetes.clone() {
            tasks.spawn(kubernetes::follow(api, listeners.handle.clone()));
        }
        Ok(())
    }
}
