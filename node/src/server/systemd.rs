//! Tells systemd how this node is, if it runs as a service of `Type=notify`: that it has started once its ports are open, a
//! line for `systemctl status`, and with `WatchdogSec` that the event loop runs, as `/livez` does.
//!
//! It has started before there is a leader: with the first of three machines, that would never come.

use crate::service::Probe;
use arc_swap::ArcSwap;
use balsa_engine::status::{Phase, Status};
use sd_notify::NotifyState;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// How often the status is compared with what was last told.
const INTERVAL: Duration = Duration::from_secs(1);

/// Reports until the result is dropped.
pub(super) fn report(status: Arc<ArcSwap<Status>>, is_alive: Probe<bool>) -> JoinSet<()> {
    let mut task = JoinSet::new();
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return task;
    }
    let interval = sd_notify::watchdog_enabled().map_or(INTERVAL, |limit| INTERVAL.min(limit / 3));
    task.spawn(async move {
        tell(NotifyState::Ready);
        let mut told = String::new();
        loop {
            let line = in_a_line(&status.load());
            if line != told {
                tell(NotifyState::Status(&line));
                told = line;
            }
            if is_alive() {
                tell(NotifyState::Watchdog);
            }
            tokio::time::sleep(interval).await;
        }
    });
    task
}

/// The node is stopping, which may take a while.
pub(super) fn stopping() {
    tell(NotifyState::Stopping);
}

fn tell(what: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[what]) {
        tracing::debug!(%error, "systemd does not listen");
    }
}

fn in_a_line(status: &Status) -> String {
    if let Some(what) = &status.waiting_for {
        return format!("waits for {what}");
    }
    let voters = status.members.iter().filter(|member| member.voter);
    match (status.phase, status.leader) {
        (Phase::Stopping, _) => "is stopping".to_owned(),
        (_, Some(leader)) if Some(leader) == status.node => {
            let answer = voters.clone().filter(|member| member.active != Some(false)).count();
            format!("leader; {answer} of {} voters answer", voters.count())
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
            voter: true,
            promote: false,
            match_index: None,
            active,
            version: None,
            feature_level: None,
            impairment: None,
            is_low_on_disk: false,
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
        assert_eq!(in_a_line(&status(Some(1))), "leader; 2 of 3 voters answer");
        assert_eq!(in_a_line(&status(Some(2))), "follows the leader at host-2:3000");
        assert_eq!(in_a_line(&status(None)), "knows no leader");
        let waits = Status { waiting_for: Some("its peers".into()), ..Status::default() };
        assert_eq!(in_a_line(&waits), "waits for its peers");
    }
}
