//! The node's recent activity, for status and the console: one sample of the metrics per second, notable
//! events, and when each member last responded.
//!
//! A single task ([`follow`]) updates the data and publishes an immutable copy, so readers never wait. Its
//! size is bounded at about 100 KB.

use crate::metrics::{Counts, LATENCY_SECONDS, Metrics};
use arc_swap::ArcSwap;
use balsa_engine::status::{MemberStatus, Phase, Status};
use balsa_raft::NodeId;
use balsa_status::{FaultLog, Line};
use balsa_wire::recent::{Happening, SamplesAnswer};
use balsa_wire::verdict::Standing;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

/// Interval between samples of the metrics.
const INTERVAL: Duration = Duration::from_secs(1);
/// Number of metric samples kept, which covers 15 minutes.
const SAMPLES: usize = 900;
/// Number of notable cluster events kept.
const EVENTS: usize = 50;

/// Request counts and latencies for one second. The `slow_` fields are 99th percentiles, and `put_ms` is the
/// median.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
struct Sample {
    at_ms: u64,
    last_index: u64,
    revision: u64,
    puts: u64,
    gets: u64,
    put_ms: Option<f64>,
    slow_put_ms: Option<f64>,
    slow_sync_ms: Option<f64>,
}

/// The metric samples and notable events of the last minutes, and the last contact with each member.
#[derive(Clone, Default, Debug)]
pub struct RecentActivity {
    samples: VecDeque<Sample>,
    events: VecDeque<Happening>,
    members: BTreeMap<NodeId, MemberContact>,
}

/// This node's last contact with a member.
#[derive(Clone, Copy, Debug)]
struct MemberContact {
    /// When the member last responded, or was first listed if it never has, in milliseconds since the Unix
    /// epoch.
    responded_ms: u64,
    /// When the member was found silent, if it has not responded since.
    silent_since_ms: Option<u64>,
}

/// A shared handle to the latest [`RecentActivity`].
pub type Recent = Arc<ArcSwap<RecentActivity>>;

/// Samples the metrics every second and logs persistent faults. Runs until dropped.
pub async fn follow(recent: Recent, status: Arc<ArcSwap<Status>>, metrics: Arc<Metrics>) {
    let mut activity = RecentActivity::default();
    let mut before = None;
    let mut faults = FaultLog::default();
    let started = Instant::now();

    loop {
        let counts = metrics.counts();
        let seen = status.load_full();
        let uptime_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        for line in faults.update(uptime_ms, &seen) {
            match line {
                Line::Warning(fault) => tracing::warn!("{fault}"),
                Line::Cleared(fault) => tracing::info!(fault, "fault cleared"),
            }
        }

        activity.note((now_ms(), &seen), &counts, before.as_ref());
        recent.store(Arc::new(activity.clone()));
        before = Some((seen, counts));
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Returns the wall-clock time in milliseconds since the Unix epoch.
pub fn now_ms() -> u64 {
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
}

impl RecentActivity {
    /// Records a sample of the metrics, and an event for each notable change in the cluster. `before` holds
    /// the status and counters of the previous call.
    fn note(
        &mut self,
        (now_ms, status): (u64, &Status),
        counts: &Counts,
        before: Option<&(Arc<Status>, Counts)>,
    ) {
        self.members.retain(|id, _| status.members.iter().any(|member| member.id == *id));
        for member in &status.members {
            self.note_member(now_ms, status, member);
        }

        // Samples and events describe differences, which the first call does not have.
        let Some((then, old)) = before else {
            return self.happened(now_ms, "This node was started.".to_owned());
        };
        self.note_sample(now_ms, status, counts, old);
        self.note_changes(now_ms, status, then);
        if counts.backups > old.backups {
            self.happened(now_ms, format!("A backup of revision {} was taken.", counts.revision));
        }
    }

    /// Records the requests since the counters were `old`.
    fn note_sample(&mut self, now_ms: u64, status: &Status, counts: &Counts, old: &Counts) {
        let quantile_ms =
            |now: &[u64], old: &[u64], share: f64| quantile(now, old, share).map(|seconds| seconds * 1_000.0);
        self.samples.push_back(Sample {
            at_ms: now_ms,
            last_index: status.last_index.0,
            revision: counts.revision,
            puts: counts.puts.saturating_sub(old.puts),
            gets: counts.gets.saturating_sub(old.gets),
            put_ms: quantile_ms(&counts.put_buckets, &old.put_buckets, 0.5),
            slow_put_ms: quantile_ms(&counts.put_buckets, &old.put_buckets, 0.99),
            slow_sync_ms: quantile_ms(&counts.sync_buckets, &old.sync_buckets, 0.99),
        });
        if self.samples.len() > SAMPLES {
            self.samples.pop_front();
        }
    }

    /// Records an event for each notable difference between `status` and the previous one, `then`.
    fn note_changes(&mut self, now_ms: u64, status: &Status, then: &Status) {
        if status.leader.is_some() && (status.leader, status.term) != (then.leader, then.term) {
            let leader = status.members.iter().find(|member| Some(member.id) == status.leader);
            let name =
                leader.map_or_else(|| "Another node".to_owned(), |member| format!("Slot {}", member.slot));
            self.happened(now_ms, format!("{name} became leader in term {}.", status.term));
        } else if status.leader.is_none() && then.leader.is_some() {
            self.happened(now_ms, "This node lost contact with the leader.".to_owned());
        }

        match (&then.storage_full, &status.storage_full) {
            (None, Some(why)) => {
                self.happened(now_ms, format!("Writes that need space are rejected: {why}."))
            }
            (Some(_), None) => self.happened(now_ms, "There is space for writes again.".to_owned()),
            _ => {}
        }
        if status.phase != then.phase && status.phase == Phase::Removed {
            self.happened(now_ms, "This node is no longer a member.".to_owned());
        }
    }

    fn note_member(&mut self, now_ms: u64, status: &Status, member: &MemberStatus) {
        // A member that has just appeared in the cluster status is assumed to be responsive.
        let new = MemberContact { responded_ms: now_ms, silent_since_ms: None };
        let seen = self.members.entry(member.id).or_insert(new);

        let responds = match member.active {
            _ if Some(member.id) == status.node => Some(true),
            Some(is_active) => Some(is_active || member.impairment.is_some()),
            // If the leader's report on a member's health is unavailable, rely on this node's own last
            // contact with the member. A message from before the member fell silent does not revive it.
            None => member.heard_ms_ago.map(|ms| {
                let is_new = seen.silent_since_ms.is_none_or(|since_ms| now_ms.saturating_sub(ms) > since_ms);
                is_new && ms < 2 * INTERVAL.as_millis() as u64
            }),
        };

        let slot = member.slot;
        match responds {
            Some(true) => {
                seen.responded_ms = now_ms;
                if seen.silent_since_ms.take().is_some() {
                    self.happened(now_ms, format!("Slot {slot} is responding again."));
                }
            }
            Some(false) if seen.silent_since_ms.is_none() => {
                seen.silent_since_ms = Some(now_ms);
                self.happened(now_ms, format!("Slot {slot} stopped responding."));
            }
            _ => {}
        }
    }

    fn happened(&mut self, at_ms: u64, text: String) {
        self.events.push_front(Happening { at_ms, text });
        self.events.truncate(EVENTS);
    }

    /// Returns each member's last contact, replication lag and free disk space.
    pub fn standing(&self, status: &Status, now_ms: u64) -> Vec<Standing> {
        let standing = |member: &MemberStatus| {
            let seen = self.members.get(&member.id).map(|seen| seen.responded_ms);
            Standing {
                id: member.id.to_string(),
                slot: member.slot,
                heard_ms_ago: seen.map(|at_ms| now_ms.saturating_sub(at_ms)),
                behind_ms: member
                    .match_index
                    .map(|index| self.behind_ms(index.0, status.last_index.0, now_ms)),
                free_bytes: member.free_bytes,
            }
        };
        status.members.iter().map(standing).collect()
    }

    /// Returns the replication lag of a member whose log ends at `index`: the time since this node's log grew
    /// past it. A lag older than the oldest sample is reported as that sample's age.
    fn behind_ms(&self, index: u64, last_index: u64, now_ms: u64) -> u64 {
        if index >= last_index {
            return 0;
        }
        let first = self.samples.partition_point(|sample| sample.last_index <= index);
        let since_ms = self.samples.get(first).map_or(now_ms, |sample| sample.at_ms);
        now_ms.saturating_sub(since_ms)
    }

    /// Returns the metric samples taken after `after_ms`, and all stored events.
    pub fn response(&self, after_ms: u64, now_ms: u64) -> SamplesAnswer {
        let from = self.samples.partition_point(|sample| sample.at_ms <= after_ms);
        let samples = || self.samples.range(from..);
        SamplesAnswer {
            now_ms,
            at_ms: samples().map(|sample| sample.at_ms).collect(),
            revision: samples().map(|sample| sample.revision).collect(),
            puts: samples().map(|sample| sample.puts).collect(),
            gets: samples().map(|sample| sample.gets).collect(),
            put_ms: samples().map(|sample| sample.put_ms).collect(),
            slow_put_ms: samples().map(|sample| sample.slow_put_ms).collect(),
            slow_sync_ms: samples().map(|sample| sample.slow_sync_ms).collect(),
            events: self.events.iter().cloned().collect(),
        }
    }
}

/// Estimates the quantile `share` of the latencies observed between two snapshots of a cumulative histogram,
/// in seconds, to two significant digits. Returns `None` if there were no observations.
fn quantile(now: &[u64], old: &[u64], share: f64) -> Option<f64> {
    let bounds = LATENCY_SECONDS;
    // The number of new observations up to and including a bucket. The last bucket has no upper bound.
    let observed = |bucket: usize| {
        let count = |buckets: &[u64]| buckets.get(bucket).copied().unwrap_or_default();
        count(now).saturating_sub(count(old))
    };
    let total = observed(now.len().checked_sub(1)?) as f64;
    if total == 0.0 {
        return None;
    }

    // Interpolate linearly within the bucket that contains the quantile, as Prometheus does.
    let rank = total * share;
    let bucket = (0..now.len()).find(|bucket| observed(*bucket) as f64 >= rank)?;
    let (below, from) =
        if bucket == 0 { (0.0, 0.0) } else { (observed(bucket - 1) as f64, bounds[bucket - 1]) };
    let to = bounds.get(bucket).copied().unwrap_or(from);
    let exact = from + (to - from) * (rank - below) / (observed(bucket) as f64 - below).max(1.0);

    let scale = 10f64.powf(2.0 - exact.max(1e-9).log10().ceil());
    Some((exact * scale).round() / scale)
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_raft::{Index, Term};

    fn member(id: u64, active: Option<bool>, matched: u64) -> MemberStatus {
        MemberStatus {
            id: NodeId(id),
            slot: id as u32,
            peer_address: String::new(),
            client_address: String::new(),
            etcd_address: Default::default(),
            voter: true,
            promote: true,
            match_index: Some(Index(matched)),
            active,
            version: None,
            feature_level: None,
            impairment: None,
            is_damaged: false,
            is_low_on_disk: false,
            space: None,
            heard_ms_ago: None,
            free_bytes: Some(7),
        }
    }

    fn status(last: u64, members: Vec<MemberStatus>) -> Status {
        let (node, leader, last_index) = (Some(NodeId(1)), Some(NodeId(1)), Index(last));
        Status { node, leader, term: Term(2), last_index, members, ..Status::default() }
    }

    #[test]
    fn lag_counts_from_the_first_write_that_a_member_missed() {
        let mut activity = RecentActivity::default();
        let mut before = None;
        let mut seen = |activity: &mut RecentActivity, at_ms, last, active, matched| {
            let now = status(last, vec![member(1, Some(true), last), member(2, active, matched)]);
            activity.note((at_ms, &now), &Counts::default(), before.as_ref());
            let standing = activity.standing(&now, at_ms);
            before = Some((Arc::new(now), Counts::default()));
            (standing[1].heard_ms_ago, standing[1].behind_ms)
        };
        assert_eq!(seen(&mut activity, 1_000, 10, Some(true), 10), (Some(0), Some(0)));
        assert_eq!(seen(&mut activity, 2_000, 10, Some(false), 10), (Some(1_000), Some(0)));
        assert_eq!(seen(&mut activity, 3_000, 20, Some(false), 10), (Some(2_000), Some(0)));
        assert_eq!(seen(&mut activity, 5_000, 30, Some(false), 10), (Some(4_000), Some(2_000)));
        assert_eq!(seen(&mut activity, 6_000, 30, Some(true), 30), (Some(0), Some(0)));
        let said: Vec<&str> = activity.events.iter().map(|event| event.text.as_str()).collect();
        assert_eq!(
            said,
            ["Slot 2 is responding again.", "Slot 2 stopped responding.", "This node was started."]
        );
        assert_eq!(activity.response(3_000, 6_000).at_ms, [5_000, 6_000]);
    }

    #[test]
    fn a_dead_member_stays_silent_when_the_leader_stops_reporting() {
        let mut activity = RecentActivity::default();
        for (at_ms, active, heard_ms_ago) in [
            (1_000, Some(true), Some(0)),
            (2_000, Some(false), Some(500)),
            (3_000, None, Some(1_500)),
            (4_000, None, None),
            (5_000, None, Some(3_500)),
            (6_000, None, Some(100)),
        ] {
            let member = MemberStatus { heard_ms_ago, ..member(2, active, 0) };
            activity.note_member(at_ms, &status(0, Vec::new()), &member);
        }

        let events: Vec<_> = activity.events.iter().map(|event| (event.at_ms, event.text.as_str())).collect();
        assert_eq!(events, [(6_000, "Slot 2 is responding again."), (2_000, "Slot 2 stopped responding.")]);
    }

    #[test]
    fn quantiles() {
        let (old, now) = (vec![1; 17], [vec![1, 1, 1, 101], vec![101; 13]].concat());
        assert_eq!(quantile(&now, &old, 0.5), Some(0.00075));
        assert_eq!(quantile(&old, &old, 0.5), None);
        assert_eq!(quantile(&[], &[], 0.5), None);
    }
}
