//! Copies the state of the engine, the store and the peer transport to the metrics.

use crate::metrics::{Metrics, RoleLabel, raise};
use balsa_engine::evidence::Digests;
use balsa_engine::stages::apply_stage::DIGEST_INTERVALS;
use balsa_engine::status::{MemberStatus, Role, Status};
use balsa_peer::{InboundStats, LaneStats, PeerStats};
use balsa_store::{Position, Stats};

/// Converts a number to a gauge value, saturating at `i64::MAX`.
pub(super) fn gauge(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Updates the Raft and membership metrics from the engine's status.
pub(super) fn set_engine(metrics: &Metrics, status: &Status) {
    metrics.set_role(match status.role {
        Role::Leader => RoleLabel::Leader,
        Role::Follower => RoleLabel::Follower,
        Role::Candidate => RoleLabel::Candidate,
        Role::Learner => RoleLabel::Learner,
    });
    metrics.term.set(gauge(status.term.0));
    metrics.has_leader.set(i64::from(status.leader.is_some()));
    raise(&metrics.leader_changes, status.leader_changes);
    metrics.storage_full.set(i64::from(status.storage_full.is_some()));
    metrics.key_space_used_percent.set(gauge(balsa_status::used_percent(status)));
    metrics.integrity_problems.set(gauge(balsa_status::count_own_problems(status) as u64));
    metrics.feature_level.set(status.feature_level.into());
    metrics.set_member_levels(
        status.members.iter().map(|member| (member.slot, member.feature_level.unwrap_or_default())),
    );
    metrics.first_index.set(gauge(status.first_index.0));
    metrics.last_index.set(gauge(status.last_index.0));
    metrics.commit_index.set(gauge(status.commit_index.0));
    metrics.applied_index.set(gauge(status.applied_index.0));
    let voters = status.members.iter().filter(|member| member.voter).count();
    metrics.voters.set(gauge(voters as u64));
    metrics.learners.set(gauge((status.members.len() - voters) as u64));
    let leads = status.role == Role::Leader;
    let responds = |member: &&MemberStatus| leads && member.active == Some(true);
    let responding = status.members.iter().filter(responds);
    metrics.voters_responding.set(gauge(responding.clone().filter(|member| member.voter).count() as u64));
    let silent = if leads { status.members.len() - responding.count() } else { 0 };
    metrics.members_silent.set(gauge(silent as u64));
    metrics.set_peer_lags(status.members.iter().filter(|_| leads).filter_map(|member| {
        let lag = status.last_index.0.saturating_sub(member.match_index?.0);
        Some((member.slot, lag))
    }));
}

/// Updates the state digest metrics, which all nodes take at the same log indexes.
pub(super) fn set_digests(metrics: &Metrics, digests: &Digests) {
    for (nth, interval) in DIGEST_INTERVALS.into_iter().enumerate() {
        // A snapshot discards the earlier digests. The gauges then keep their values until the next multiple.
        let Some((index, digest)) = digests.at_latest_multiple(interval) else { continue };
        metrics.digest_indexes[nth].set(gauge(index.0));

        // Prometheus samples are floats, so export only 52 bits of the state digest. That is enough to detect
        // diverged states.
        metrics.digests[nth].set(gauge(digest & ((1 << 52) - 1)));
    }
}

/// Updates the store's metrics.
pub(super) fn set_store(metrics: &Metrics, position: &Position, stats: &Stats) {
    metrics.revision.set(gauge(position.revision));
    metrics.overlay_bytes.set(gauge(stats.overlay_bytes));
    metrics.reply_table_entries.set(gauge(stats.reply_entries));
    metrics.sessions.set(gauge(stats.sessions));
    metrics.leases.set(gauge(stats.leases));
    metrics.keys.set(gauge(stats.live_keys));
    metrics.leased_keys.set(gauge(stats.leased_keys));
    metrics.lock_places.set(gauge(stats.lock_places));
    metrics.compacted_revision.set(gauge(position.compacted));
}

/// Updates the peer transport's metrics. The sums omit former peers, but the exported counters never
/// decrease.
pub fn set_transport(metrics: &Metrics, peers: &[PeerStats], inbound: &InboundStats) {
    let sum = |of: fn(&LaneStats) -> u64| peers.iter().map(|peer| of(&peer.message) + of(&peer.bulk)).sum();
    raise(&metrics.peer_sent_bytes, sum(|lane| lane.sent_bytes));
    raise(&metrics.peer_received_bytes, sum(|lane| lane.received_bytes));
    raise(&metrics.peer_dropped, sum(|lane| lane.dropped_frames));
    raise(&metrics.peer_dial_failures, sum(|lane| lane.failed_dials));
    for (reason, times) in &inbound.rejected {
        metrics.set_peer_rejected(*reason, *times);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_raft::{Index, NodeId};

    fn member(id: u64, voter: bool, active: bool, match_index: u64) -> MemberStatus {
        MemberStatus {
            id: NodeId(id),
            slot: id as u32,
            peer_address: String::new(),
            client_address: String::new(),
            etcd_address: Default::default(),
            voter,
            promote: true,
            match_index: Some(Index(match_index)),
            active: Some(active),
            version: None,
            feature_level: Some(2),
            impairment: None,
            is_damaged: false,
            is_low_on_disk: false,
            space: None,
            heard_ms_ago: None,
            free_bytes: None,
        }
    }

    fn status(role: Role, members: Vec<MemberStatus>) -> Status {
        Status {
            node: Some(NodeId(1)),
            role,
            leader: Some(NodeId(1)),
            last_index: Index(100),
            commit_index: Index(100),
            members,
            ..Status::default()
        }
    }

    fn seen(metrics: &Metrics) -> (i64, i64, String) {
        let text = String::from_utf8(metrics.render().unwrap()).unwrap();
        let lags =
            text.lines().filter(|line| line.starts_with("balsa_peer_lag_entries") && !line.ends_with(" 0"));
        let lags: Vec<&str> = lags.collect();
        (metrics.voters_responding.get(), metrics.members_silent.get(), lags.join(" "))
    }

    #[test]
    fn a_digest_is_exported_from_its_first_multiple_and_outlasts_a_snapshot() {
        let metrics = Metrics::new().unwrap();
        let exported_after = |index| {
            let mut digests = Digests::default();
            digests.add(Index(index), u128::MAX);
            set_digests(&metrics, &digests);
            (metrics.digest_indexes[0].get(), metrics.digests[0].get())
        };
        assert_eq!(exported_after(255), (0, 0));
        assert_eq!(exported_after(256), (256, (1 << 52) - 1));
        assert_eq!(exported_after(1_000), (256, (1 << 52) - 1));
        assert_eq!(metrics.digest_indexes[1].get(), 0);
    }

    #[test]
    fn only_the_current_leader_exports_member_metrics() {
        let metrics = Metrics::new().unwrap();
        let all = || vec![member(1, true, true, 100), member(2, true, false, 60), member(3, false, true, 90)];
        set_engine(&metrics, &status(Role::Leader, all()));
        let lags = r#"balsa_peer_lag_entries{slot="2"} 40 balsa_peer_lag_entries{slot="3"} 10"#;
        assert_eq!(seen(&metrics), (1, 1, lags.to_string()));

        // The lag gauge of a removed member is reset.
        set_engine(
            &metrics,
            &status(Role::Leader, vec![member(1, true, true, 100), member(3, true, true, 100)]),
        );
        assert_eq!(seen(&metrics), (2, 0, String::new()));

        set_engine(&metrics, &status(Role::Leader, all()));
        set_engine(&metrics, &status(Role::Follower, all()));
        assert_eq!(seen(&metrics), (0, 0, String::new()));
    }
}
