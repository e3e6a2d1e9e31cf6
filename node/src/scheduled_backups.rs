//! The thread that takes scheduled backups.
//!
//! Every node polls the destination, and [`Schedule`] tells from its listing when a backup is due. The nodes
//! then take turns, followers first, and the first one's claim makes the others wait. Nothing goes through
//! the Raft log. The thread has a low priority and shares no lock with requests, so a slow destination delays
//! only the next backup.

mod attempt;
mod report;

use crate::config::Config;
use attempt::Attempt;
use balsa_backup::{Ancestry, Capacity, Catalog, Destination, Error, Keys, Location, Schedule, notes};
use balsa_engine::status::{MemberStatus, Phase, Status};
use balsa_log::DiskDir;
use balsa_service::Service;
use balsa_shell::recent::now_ms;
use balsa_shell::threads::Arrival;
use report::Reporter;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

/// The number of times that a node lists the destination in each backup interval.
const POLLS_PER_INTERVAL: u32 = 10;
/// The longest time between two listings. Stores charge for each.
const POLL_MAX: Duration = Duration::from_secs(60);
/// The longest time that one node's turn lasts, in which it must write its claim.
const TURN_MAX: Duration = Duration::from_secs(5);
/// The interval at which a starting node checks whether it has caught up.
const STARTUP_POLL: Duration = Duration::from_millis(100);

/// The parts of the node that the scheduler uses.
pub(crate) struct NodeContext {
    /// The cluster's ID.
    pub(crate) cluster: u64,
    /// The data directory.
    pub(crate) dir: DiskDir,
    pub(crate) service: Arc<Service>,
    /// The engine's queue of events.
    pub(crate) inputs: tokio::sync::mpsc::Sender<Arrival>,
}

/// Starts the thread, and returns a future that never resolves. Dropping the future stops the thread. Nothing
/// waits for the thread, because it may be blocked on the destination.
pub(crate) fn start(
    config: &Config,
    location: &Location,
    node: NodeContext,
) -> io::Result<impl Future<Output = ()> + use<>> {
    let (running, stop) = mpsc::channel();
    let scheduler = Scheduler {
        service: Arc::clone(&node.service),
        reporter: Reporter::new(config, location, node),
        config: config.clone(),
        location: location.clone(),
        runtime: tokio::runtime::Handle::current(),
        stop,
        due_since: None,
        not_before: Instant::now(),
        backoff: None,
    };
    std::thread::Builder::new().name("balsa-schedule".into()).spawn(move || scheduler.run())?;
    Ok(async move {
        let _running = running;
        std::future::pending().await
    })
}

/// The state of the scheduler's thread.
struct Scheduler {
    config: Config,
    location: Location,
    service: Arc<Service>,
    runtime: tokio::runtime::Handle,
    reporter: Reporter,
    /// A channel that disconnects when the node stops.
    stop: Receiver<Infallible>,
    /// The time at which this node found a backup to be due, if it still is.
    due_since: Option<Instant>,
    /// The earliest time for this node's next attempt.
    not_before: Instant,
    /// The delay after this node's last attempt, if that failed. It doubles with each failure.
    backoff: Option<Duration>,
}

impl Scheduler {
    fn run(mut self) {
        balsa_sys::lower_thread_priority();
        let mut destination = None;
        loop {
            let pause = self.poll(&mut destination).unwrap_or_else(|error| {
                self.due_since = None;
                self.reporter.set_destination_error(Some(error));
                destination = None;
                self.poll_interval()
            });

            // An S3 client caches its credentials. After a failure, a new one reads the CA file again.
            destination.take_if(|_| self.backoff.is_some() || matches!(self.location, Location::Local(_)));
            if self.stop.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    }

    /// Lists the destination, and takes a backup if it is this node's turn. Returns the time until the next
    /// poll.
    fn poll(&mut self, destination: &mut Option<Destination>) -> Result<Duration, Error> {
        let status = self.service.status();
        let Some(schedule) = self.schedule(&status) else { return Ok(STARTUP_POLL) };
        let destination = match destination {
            Some(destination) => destination,
            None => destination.insert(Destination::create(&self.location)?),
        };
        let catalog = destination.catalog()?;

        let now_ms = now_ms();
        let ancestry = Ancestry::decode(status.ancestors.iter().map(|id| id.0), &status.origins);
        self.reporter.set_contents(
            schedule.newest(&catalog, now_ms).copied(),
            notes(&catalog, schedule.cluster, &ancestry, now_ms),
        );
        let keys = self.config.backup_key.as_deref().map(Keys::read).transpose()?;
        let is_active =
            |node| status.members.iter().any(|member| member.id.0 == node && member.active != Some(false));
        let due_ms = schedule.due_ms(&catalog, now_ms, is_active);
        self.reporter.set_destination_error(None);

        // This node may have been killed during a backup, and may not get another turn for a long time.
        let own: Vec<_> =
            catalog.claims.iter().filter(|claim| claim.node == schedule.node).copied().collect();
        // If this fails, it is tried again after the next backup, and reported then.
        let _ = destination.discard(&catalog, &own);

        if due_ms > now_ms || status.leader.is_none() {
            self.due_since = None;
            return Ok(self.pause(&catalog, now_ms, due_ms));
        }

        // A backup is due, but the members before this one get their turns first.
        let turn = *self.due_since.get_or_insert_with(Instant::now) + self.turn_length() * rank(&status);
        let wait = turn.max(self.not_before).saturating_duration_since(Instant::now());
        if !wait.is_zero() {
            return Ok(wait.min(self.poll_interval()));
        }

        let attempt = Attempt {
            service: &self.service,
            runtime: &self.runtime,
            stop: &self.stop,
            destination,
            retention: self.config.backup_retention,
            schedule: &schedule,
            keys: keys.as_ref(),
            capacity: self.capacity(&status),
            time_ms: now_ms,
        };
        let started = Instant::now();
        let outcome = attempt.run(&catalog, is_active);
        self.delay_next_attempt(started, &outcome);
        self.reporter.set_attempt(now_ms, outcome);
        Ok(Duration::ZERO)
    }

    /// Sets the earliest time for this node's next attempt, after the one that began at `started`.
    fn delay_next_attempt(&mut self, started: Instant, outcome: &Result<(), Error>) {
        self.due_since = None;
        if outcome.is_ok() {
            // Wait a whole interval even if the store's listing does not show the new backup yet.
            self.backoff = None;
            self.not_before = started + self.interval();
        } else {
            let delay = self.backoff.map_or(self.turn_length(), |delay| 2 * delay).min(self.interval());
            self.backoff = Some(delay);
            self.not_before = Instant::now() + delay;
        }
    }

    /// Returns the scheduling parameters, or `None` while the node may not know its cluster's ancestors yet,
    /// or is leaving.
    fn schedule(&self, status: &Status) -> Option<Schedule> {
        let cluster = status.cluster.filter(|_| status.caught_up && status.phase == Phase::Running)?;
        Some(Schedule {
            interval_ms: self.config.backup_interval_ms,
            is_encrypted: self.config.backup_key.is_some(),
            cluster: cluster.0,
            node: status.node?.0,
        })
    }

    /// Returns the time until the next poll of a node that cannot take a backup now. It is short while
    /// another node is taking one, so that this node soon reports the result or takes over.
    fn pause(&self, catalog: &Catalog, now_ms: u64, due_ms: u64) -> Duration {
        let is_claimed =
            catalog.claims.iter().any(|claim| claim.time_ms + self.config.backup_interval_ms > now_ms);
        let longest = if is_claimed { self.turn_length() } else { self.poll_interval() };
        match due_ms.saturating_sub(now_ms) {
            0 => self.turn_length(),
            ms => Duration::from_millis(ms).min(longest),
        }
    }

    fn capacity(&self, status: &Status) -> Capacity {
        Capacity {
            expected_bytes: status.store_bytes.unwrap_or_default(),
            data: self.config.data.clone(),
            // At the headroom, the cluster rejects writes. A backup must fail well before that.
            reserved_bytes: self.config.disk_headroom_bytes.saturating_mul(2),
        }
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.config.backup_interval_ms)
    }

    fn poll_interval(&self) -> Duration {
        (self.interval() / POLLS_PER_INTERVAL).min(POLL_MAX)
    }

    fn turn_length(&self) -> Duration {
        self.poll_interval().min(TURN_MAX)
    }
}

/// Returns the number of members whose turn comes before this node's. Followers come before the leader, and
/// members that may lack the disk space for a flush come last.
fn rank(status: &Status) -> u32 {
    let order = |member: &MemberStatus| {
        (member.is_low_on_disk, Some(member.id) == status.leader, !member.voter, member.slot)
    };
    let own = status.members.iter().find(|member| Some(member.id) == status.node).map(order);
    let is_before =
        |member: &&MemberStatus| member.active != Some(false) && own.is_none_or(|own| order(member) < own);
    status.members.iter().filter(is_before).map(|_| 1).sum()
}
