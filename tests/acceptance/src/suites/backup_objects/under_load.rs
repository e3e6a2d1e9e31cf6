//! Frequent encrypted backups of three nodes, under load and while leaders are killed.
//!
//! A backup counts from the moment at which the bucket lists it without its claim.

use super::fixture::{Fixture, PREFIX, Settings, verified};
use super::memory::{Baseline, Sampler};
use super::{Report, Scale, data, restore};
use crate::verdict::{miss, thousands};
use balsa_backup::BackupName;
use balsa_harness::cluster::Cluster;
use balsa_harness::failure::Outcome;
use balsa_harness::http::Request;
use balsa_harness::keys::{Load, authorize_load};
use balsa_harness::seaweed::{Bucket, Seaweed};
use balsa_wire::cluster::Role;
use std::time::{Duration, Instant, SystemTime};

const NODES: usize = 3;
/// The longest gap between verified backups, in intervals.
const GAP_MAX: u32 = 3;
/// The fraction by which the number of backups may differ from the number of intervals.
const COUNT_TOLERANCE: f64 = 0.3;
/// The time between kills, in intervals. It is not a whole number, so that kills hit different phases of a
/// backup.
const KILL_EVERY: f64 = 1.7;
/// The time for which a killed node stays down, in intervals.
const DOWN_FOR: f64 = 0.5;
const OBSERVE_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(store: &Seaweed, scale: &Scale, report: &mut Report) -> Outcome<()> {
    let Scale { megabytes, interval, intervals, .. } = *scale;
    println!("under-load: {megabytes} MB, a backup every {interval:?} for {:?}", interval * intervals);
    let mut fixture = Fixture::start(NODES).await?;
    let outcome = run_on(&mut fixture, store, scale, report).await;
    fixture.cluster.explain(outcome)
}

async fn run_on(fixture: &mut Fixture, store: &Seaweed, scale: &Scale, report: &mut Report) -> Outcome<()> {
    let token = authorize_load(&fixture.cluster, "load").await?;
    let (bucket, baseline) = tokio::try_join!(store.create_bucket("under-load"), async {
        data::write_special(&fixture.cluster).await?;
        data::fill(&fixture.cluster, scale.megabytes).await?;
        Baseline::measure(fixture, &token, scale.baseline).await
    })?;
    let key = fixture.new_backup_key("backup.key").await?;
    let settings = Settings::backups(store, &bucket, scale.interval).with("BALSA_BACKUP_KEY", key);
    fixture.restart_with(&settings).await?;

    let sampler = Sampler::start(&mut fixture.cluster);
    let load = Load::start(&fixture.cluster, Some((&token, &fixture.keys.ca())))?;
    let timeline = Timeline::record(&mut fixture.cluster, &bucket, scale, &sampler).await?;
    let peaks = sampler.finish();
    fixture.cluster.wait_until_all_are_ready().await?;
    timeline.judge(scale, report);
    baseline.judge(&peaks, scale.megabytes, report);
    let load = load.finish(&fixture.cluster).await?;
    let requests = thousands(load.writes.ok + load.reads.ok);
    println!("  {requests} requests, none failed, the slowest took {} ms", load.operation_longest_ms);
    report.figures.push(format!("none of {requests} requests failed"));

    report.figures.push(restore::run(fixture, &bucket, &settings, scale.interval).await?);
    fixture.destroy()?;
    bucket.remove().await
}

/// The events during the load.
#[derive(Default)]
struct Timeline {
    /// Each observation of a leader, with its time.
    leaders: Vec<(SystemTime, usize)>,
    backups: Vec<Backup>,
    kills: u32,
    /// The time from the start until the last observation.
    duration: Duration,
}

struct Backup {
    name: String,
    /// The time from the start until the backup was first seen to be verified.
    verified_after: Duration,
    is_by_follower: bool,
}

impl Timeline {
    /// Kills and restarts leaders, and observes the cluster and the bucket meanwhile.
    async fn record(
        cluster: &mut Cluster,
        bucket: &Bucket,
        scale: &Scale,
        sampler: &Sampler,
    ) -> Outcome<Timeline> {
        let (mut timeline, started) = (Timeline::default(), Instant::now());
        let mut down: Option<(usize, Instant)> = None;
        while timeline.duration < scale.interval * scale.intervals {
            let leader = find_leader(cluster).await?;
            timeline.leaders.extend(leader.map(|leader| (SystemTime::now(), leader)));
            let is_kill_due =
                started.elapsed() >= scale.interval.mul_f64(KILL_EVERY * f64::from(timeline.kills + 1));
            if let Some(leader) = leader
                && is_kill_due
                && all_are_ready(cluster).await
            {
                println!("  {:5.1} s: killing the leader, node {leader}", started.elapsed().as_secs_f64());
                cluster.kill(leader)?;
                timeline.kills += 1;
                down = Some((leader, Instant::now() + scale.interval.mul_f64(DOWN_FOR)));
            }
            if let Some((node, _)) = down.take_if(|(_, until)| *until <= Instant::now()) {
                cluster.restart(node)?;
                sampler.follow(cluster);
            }
            tokio::time::sleep(OBSERVE_INTERVAL).await;
            let listing = bucket.list(PREFIX).await?;
            timeline.duration = started.elapsed();
            for name in verified(&listing) {
                timeline.add_if_new(name, cluster);
            }
        }
        down.map_or(Ok(()), |(node, _)| cluster.restart(node))?;
        Ok(timeline)
    }

    fn add_if_new(&mut self, name: &str, cluster: &mut Cluster) {
        if self.backups.iter().any(|backup| backup.name == name) {
            return;
        }
        let is_stored = |line: &str| line.contains("stored and verified") && line.contains(name);
        let node = (0..NODES).find(|node| cluster.process(*node).log().lines().any(is_stored));
        let time_ms = BackupName::parse(name).map_or(0, |name| name.time_ms);
        let began = SystemTime::UNIX_EPOCH + Duration::from_millis(time_ms);
        // A backup starts only while there is a leader, which is the next one observed.
        let leader = self.leaders.iter().find(|(time, _)| *time >= began).or(self.leaders.last());
        let is_by_follower = node.zip(leader).is_some_and(|(node, (_, leader))| node != *leader);
        let author = match node {
            Some(node) if is_by_follower => format!("node {node} as a follower"),
            Some(node) => format!("node {node} as the leader"),
            None => "an unknown node".to_owned(),
        };
        let took = began.elapsed().unwrap_or_default().as_secs_f64();
        println!("  {:5.1} s: {name} verified after {took:.1} s, by {author}", self.duration.as_secs_f64());
        self.backups.push(Backup { name: name.to_owned(), verified_after: self.duration, is_by_follower });
    }

    fn judge(&self, scale: &Scale, report: &mut Report) {
        // The time before the first backup and after the last one are gaps too.
        let mut times = vec![Duration::ZERO];
        times.extend(self.backups.iter().map(|backup| backup.verified_after).chain([self.duration]));
        let gap = times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
        let (count, intervals, kills) = (self.backups.len(), scale.intervals, self.kills);
        let by_followers = self.backups.iter().filter(|backup| backup.is_by_follower).count();
        let figures = format!(
            "{count} backups in {intervals} intervals, {by_followers} by followers, {kills} leaders killed, longest gap {:.1} s",
            gap.as_secs_f64()
        );
        println!("  {figures}");
        report.figures.push(figures);
        let deviation = (count as f64 / f64::from(intervals) - 1.0).abs();
        report.misses.extend([
            miss(gap <= scale.interval * GAP_MAX, || format!("a gap exceeds {GAP_MAX} intervals")),
            miss(deviation <= COUNT_TOLERANCE, || "there is not about one backup per interval".to_owned()),
            miss(by_followers * 3 >= count * 2, || {
                "followers took under two thirds of the backups".to_owned()
            }),
            miss(kills >= intervals / 3, || "too few leaders were killed".to_owned()),
        ]);
    }
}

/// Returns whether all nodes have caught up, so that the cluster keeps its quorum if one is killed.
async fn all_are_ready(cluster: &Cluster) -> bool {
    for node in 0..NODES {
        if !cluster.request(node, Request::get("/readyz")).await.is_ok_and(|response| response.is_success()) {
            return false;
        }
    }
    true
}

async fn find_leader(cluster: &Cluster) -> Outcome<Option<usize>> {
    for node in cluster.running() {
        if cluster.cluster_view(node).await?.is_some_and(|status| status.role == Role::Leader) {
            return Ok(Some(node));
        }
    }
    Ok(None)
}
