//! One run against one cluster: the fill, the initial lists, and the measured load.
//!
//! The load is open-loop: a write starts at its scheduled time even if earlier writes are still running, and
//! its latency counts from that time. A write waits only for the previous write to the same key, whose
//! revision it must compare.

use super::client::Client;
use super::fill;
use super::messages::{CompactionRequest, RangeRequest};
use super::report::{Figures, Percentiles};
use super::watch::{Change, List, Watcher, list_all};
use super::workload::{Action, Resource, Values, Workload, Write, with_timestamp};
use crate::support::servers::Servers;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use futures_util::future::try_join_all;
use std::collections::HashMap;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};

const API_SERVERS: usize = 3;
/// The time after its scheduled start at which a write fails. This also bounds the number of writes in
/// flight.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that the watchers get to catch up after the last write.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// The servers count as idle if they use less than a fifth of a CPU for this long.
const IDLE_WINDOW: Duration = Duration::from_secs(5);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(600);
/// The API server's default TTL for events: an hour, plus the minute for which it reuses a lease.
const EVENT_TTL_SECONDS: i64 = 3_660;
/// The number of events that share a lease. An API server writes this many in a minute with 5,000 nodes.
const EVENTS_PER_LEASE: u32 = 1_000;
/// The key through which API servers agree on the revision to compact.
const COMPACTION_KEY: &str = "compact_rev_key";

/// Runs the workload against a cluster, whose store must be empty.
pub(super) async fn run(servers: &Servers, workload: Workload) -> Outcome<Figures> {
    // Probe once, so that a wrong process ID or directory is reported before anything is written.
    servers.cpu_time()?;
    servers.disk_bytes()?;
    let endpoints = servers.endpoints.iter().cycle().take(API_SERVERS);
    let clients = try_join_all(endpoints.map(|endpoint| Client::connect(endpoint))).await?;
    try_join_all(clients.iter().map(fill::require_empty)).await?;
    let mut values = Values::new(workload.seed);
    fill::run(&clients, workload, &mut values).await?;
    wait_for_background_work(servers).await?;

    let started = Instant::now();
    let (lists, list_memory) = servers.with_peak_memory(try_join_all(clients.iter().map(list_all))).await?;
    let list_duration = started.elapsed();
    let filled = workload.initial_objects().count();
    for lists in &lists {
        let listed: usize = lists.iter().map(|list| list.keys.len()).sum();
        ensure(listed == filled, || format!("an API server listed {listed} keys instead of {filled}"))?;
    }
    println!("  listed by {API_SERVERS} API servers: {list_duration:.1?}");

    let schedule = workload.schedule();
    let (warm_up, measured) =
        schedule.split_at(schedule.partition_point(|write| write.at < workload.warm_up()));
    let mut writer = Writer::new(&clients, &lists[0], values);
    let epoch = writer.epoch;
    let mut watchers = Vec::new();
    for (client, lists) in clients.iter().zip(&lists) {
        for list in lists {
            watchers.push(Watcher::start(client, list, epoch, workload.warm_up()).await?);
        }
    }
    writer.send(warm_up).await?;

    let start = epoch + workload.warm_up();
    let cpu_before = servers.cpu_time()?;
    let load = async {
        writer.send(measured).await?;
        Ok(writer.tasks.join_all().await)
    };
    let lists = try_join_all(
        clients.iter().zip(0..).map(|(client, nth)| list_periodically(client, nth, workload, start)),
    );
    let work = async { tokio::try_join!(load, lists, compact_periodically(&clients[0], workload, start)) };
    let ((results, _, ()), memory) = servers.with_peak_memory(work).await?;
    let elapsed = start.elapsed().max(workload.duration);
    let cpu_time = servers.cpu_time()?.zip(cpu_before).map(|(after, before)| after - before);

    let mut problems = Vec::new();
    let failures: Vec<&Failure> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    problems
        .extend(failures.first().map(|first| format!("{} writes failed, first: {first}", failures.len())));
    let acknowledged: Vec<Acknowledged> = results.into_iter().flatten().collect();
    problems.extend(verify_watchers(&mut watchers, &acknowledged).await);
    let latencies: Vec<Duration> = acknowledged
        .iter()
        .filter(|done| done.write.at >= workload.warm_up())
        .map(|done| done.latency)
        .collect();
    let figures = Figures {
        name: servers.name,
        scheduled_per_second: measured.len() as f64 / workload.duration.as_secs_f64(),
        achieved_per_second: latencies.len() as f64 / elapsed.as_secs_f64(),
        cpu_per_write: cpu_time.and_then(|time| time.checked_div(latencies.len() as u32)),
        write_latency: Percentiles::of(latencies),
        watch_lag: Percentiles::of(watchers.iter().flat_map(Watcher::lags).collect()),
        memory,
        final_anonymous_bytes: servers.anonymous_bytes()?,
        list_memory,
        list_duration,
        disk_bytes: servers.disk_bytes()?,
        problems,
    };
    println!("  {}", figures.summary());
    Ok(figures)
}

/// Waits until the servers are nearly idle. etcd frees space before it confirms a compaction, and Balsa
/// afterwards.
async fn wait_for_background_work(servers: &Servers) -> Outcome<()> {
    let started = Instant::now();
    while let Some(before) = servers.cpu_time()? {
        tokio::time::sleep(IDLE_WINDOW).await;
        if servers.cpu_time()?.is_none_or(|after| after - before < IDLE_WINDOW / 5) {
            break;
        }
        ensure(started.elapsed() < SETTLE_TIMEOUT, || {
            "the servers do not become idle after the fill".to_owned()
        })?;
    }
    println!("  idle after {:.1?}", started.elapsed());
    Ok(())
}

/// A successful write.
struct Acknowledged {
    write: Write,
    change: Change,
    latency: Duration,
}

/// The write side of the API servers.
struct Writer {
    api_servers: Vec<ApiServer>,
    /// The time from which the schedule and the timestamps in values count.
    epoch: Instant,
    values: Values,
    /// For each key, a channel that yields its modification revision once the last write that was started has
    /// finished.
    revisions: HashMap<String, oneshot::Receiver<i64>>,
    tasks: JoinSet<Outcome<Acknowledged>>,
}

struct ApiServer {
    client: Client,
    event_lease: i64,
    /// The number of events that may still be attached to `event_lease`.
    event_lease_capacity: u32,
}

impl ApiServer {
    /// Returns the lease for the next event, and grants a new one if the current lease is full.
    async fn event_lease(&mut self) -> Outcome<i64> {
        if self.event_lease_capacity == 0 {
            self.event_lease = self.client.grant(EVENT_TTL_SECONDS).await?;
            self.event_lease_capacity = EVENTS_PER_LEASE;
        }
        self.event_lease_capacity -= 1;
        Ok(self.event_lease)
    }
}

impl Writer {
    fn new(clients: &[Client], lists: &[List], values: Values) -> Writer {
        let mut revisions = HashMap::new();
        for (key, &revision) in lists.iter().flat_map(|list| &list.keys) {
            let (sender, receiver) = oneshot::channel();
            sender.send(revision).expect("the receiver exists");
            revisions.insert(key.clone(), receiver);
        }
        let api_server =
            |client: &Client| ApiServer { client: client.clone(), event_lease: 0, event_lease_capacity: 0 };
        let api_servers = clients.iter().map(api_server).collect();
        Writer { api_servers, epoch: Instant::now(), values, revisions, tasks: JoinSet::new() }
    }

    /// Starts each write at its scheduled time, without waiting for the responses.
    async fn send(&mut self, writes: &[Write]) -> Outcome<()> {
        for &write in writes {
            let (epoch, due) = (self.epoch, self.epoch + write.at);
            sleep_until(due).await;
            let api_server = &mut self.api_servers[write.object.number as usize % API_SERVERS];
            let lease =
                if write.object.resource == Resource::Events { api_server.event_lease().await? } else { 0 };
            let client = api_server.client.clone();
            let key = write.object.key();
            let deleted = write.action == Action::Delete;
            let value = (!deleted).then(|| self.values.draw(write.object));
            let (sender, receiver) = oneshot::channel();
            let previous = self.revisions.insert(key.clone(), receiver);
            let task = async move {
                let previous_revision = match previous {
                    Some(previous) => previous.await.context(format!("write {key} after a failed write"))?,
                    None => 0,
                };
                let value = value.map(|value| with_timestamp(&value, epoch.elapsed()));
                let revision = client.compare_and_swap(&key, previous_revision, value, lease).await?;
                let _ = sender.send(revision); // The receiver is gone if the run has ended.
                let change = Change { revision, key, previous_revision, deleted };
                Ok(Acknowledged { write, change, latency: due.elapsed() })
            };
            self.tasks
                .spawn(async move { timeout_at(due + WRITE_TIMEOUT, task).await.context("finish a write")? });
        }
        Ok(())
    }
}

/// Lists like the `nth` API server in five minutes: the keys of every resource five times, and all objects
/// once.
async fn list_periodically(client: &Client, nth: u32, workload: Workload, start: Instant) -> Outcome<()> {
    let minute = workload.duration / 5;
    for round in 0..5 {
        sleep_until(start + minute * round + minute * nth / API_SERVERS as u32).await;
        for resource in Resource::ALL {
            let request = RangeRequest {
                key: resource.prefix().into(),
                range_end: resource.range_end(),
                keys_only: true,
                ..RangeRequest::default()
            };
            client.range(request).await.context(format!("list the keys of {}", resource.prefix()))?;
        }
        if round == nth + 1 {
            list_all(client).await?;
        }
    }
    Ok(())
}

/// Compacts like the API server: at each interval, it updates the compaction key, and discards the history
/// before its previous update.
async fn compact_periodically(client: &Client, workload: Workload, start: Instant) -> Outcome<()> {
    let mut previous = 0;
    let times = (0..).map(|nth| workload.compaction_interval() * nth);
    for at in times.take_while(|at| *at < workload.duration) {
        sleep_until(start + at).await;
        let value = Some(previous.to_string().into());
        let revision = client.compare_and_swap(COMPACTION_KEY, previous, value, 0).await?;
        if previous != 0 {
            let request = CompactionRequest { revision: previous, physical: false };
            client.compact(request).await.context(format!("compact to revision {previous}"))?;
        }
        previous = revision;
    }
    Ok(())
}

/// Compares the events of every watcher with the acknowledged writes, and returns the problems.
async fn verify_watchers(watchers: &mut [Watcher], acknowledged: &[Acknowledged]) -> Vec<String> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let mut problems = Vec::new();
    for resource in Resource::ALL {
        let writes = acknowledged.iter().filter(|done| done.write.object.resource == resource);
        let mut written: Vec<Change> = writes.map(|done| done.change.clone()).collect();
        written.sort_by_key(|change| change.revision);
        for (api_server, watcher) in
            watchers.iter_mut().filter(|watcher| watcher.resource == resource).enumerate()
        {
            if let Err(problem) = watcher.verify(&written, deadline).await {
                problems
                    .push(format!("watch of API server {api_server} on {}: {problem}", resource.prefix()));
            }
        }
    }
    problems
}
