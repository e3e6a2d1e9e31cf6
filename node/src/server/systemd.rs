//! systemd integration for a service of `Type=notify`: readiness, the status line of `systemctl status`, and
//! the watchdog.
//!
//! The node reports readiness as soon as its ports are open. It does not wait for a leader, because starting
//! the first node of a new cluster would then never finish. With `WatchdogSec`, it pings the watchdog while
//! the event loop is making progress, the same check as `/livez`.

use arc_swap::ArcSwap;
use balsa_engine::status::{Phase, Status};
use balsa_service::Probe;
use sd_notify::NotifyState;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Interval between checks of whether the status line for systemd has changed.
const INTERVAL: Duration = Duration::from_secs(1);

/// Starts the task that notifies systemd, if the node runs under it. Dropping the returned set stops the
/// task.
pub(super) fn report(status: Arc<ArcSwap<Status>>, is_alive: Probe<bool>) -> JoinSet<()> {
    let mut task = JoinSet::new();
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return task;
    }

    // Three pings per watchdog period leave a margin for a late one.
    let interval = sd_notify::watchdog_enabled().map_or(INTERVAL, |limit| INTERVAL.min(limit / 3));
    task.spawn(async move {
        notify(NotifyState::Ready);
        let mut last_line = String::new();
        loop {
            let line = status_line(&status.load());
            if line != last_line {
                notify(NotifyState::Status(&line));
                last_line = line;
            }
            if is_alive() {
                notify(NotifyState::Watchdog);
            }
            tokio::time::sleep(interval).await;
        }
    });
    task
}

/// Notifies systemd that shutdown has begun.
pub(super) fn stopping() {
    notify(NotifyState::Stopping);
}

fn notify(what: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[what]) {
        tracing::debug!(%error, "cannot notify systemd");
    }
}

fn status_line(status: &Status) -> String {
    if let Some(what) = &status.waiting_for {
        return format!("waits for {what}");
    }

    let voters = status.members.iter().filter(|member| member.voter);
    match (status.phase, status.leader) {
        (Phase::Stopping, _) => "is stopping".to_owned(),
        (_, Some(leader)) if Some(leader) == status.node => {
            let responding = voters.clone().filter(|member| member.active != Some(false)).count();
            format!("leader; {responding} of {} voters answer", voters.count())
        }
        (_, Some(_)) => {
            format!(
                "follows the leader at {}",
                status.leader_client_address().unwrap_or("an unknown address")
            )
        }
        (_, None) => "knows no leader".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_engine::status::MemberStatus;
    use balsa_raft::NodeId;

    #[test]
    fn one_line_says_what_the_node_does() {
        let member = |id: u64, active| MemberStatus {
            id: NodeId(id),
            slot: 0,
            peer_address: String::new(),
            client_address: format!("host-{id}:3000"),
            etcd_address: Default::default(),
            voter: true,
            promote: false,
            match_index: None,
            active,
            version: None,
            feature_level: None,
            impairment: None,
            is_damaged: false,
            is_low_on_disk: false,
            space: None,
            heard_ms_ago: None,
            free_bytes: None,
        };
        let members = vec![member(1, None), member(2, Some(true)), member(3, Some(false))];
        let status = |leader: Option<u64>| Status {
            node: Some(NodeId(1)),
            leader: leader.map(NodeId),
            phase: Phase::Running,
            members: members.clone(),
            ..Status::default()
        };
        assert_eq!(status_line(&status(Some(1))), "leader; 2 of 3 voters answer");
        assert_eq!(status_line(&status(Some(2))), "follows the leader at host-2:3000");
        assert_eq!(status_line(&status(None)), "knows no leader");
        let waits = Status { waiting_for: Some("its peers".into()), ..Status::default() };
        assert_eq!(status_line(&waits), "waits for its peers");
    }
}
