//! Liveness and readiness checks.
//!
//! Alive means only that the engine's event loop is running: a node that waits for its peers is alive. Ready
//! means that this node can serve requests, and that a rolling restart may stop the next one: it has caught
//! up, knows a leader, has reached the oldest feature level that it serves, votes if it is meant to, has an
//! intact store, and can write to its disk.

use crate::error::Error;
use crate::state::Service;
use balsa_engine::health::Impairment;
use balsa_engine::status::{Phase, Status};
use balsa_store::OLDEST_LEVEL;
use balsa_store::access::ANONYMOUS;
use balsa_wire::cluster::Check;

impl Service {
    /// Fails if the engine's event loop hangs.
    pub fn check_alive(&self) -> Result<(), Error> {
        if (self.alive)() { Ok(()) } else { Err(Error::NotAlive) }
    }

    /// Runs the readiness checks, and returns their results if all pass.
    pub fn check_ready(&self) -> Result<Vec<Check>, Error> {
        let status = self.handle.status();
        let view = self.view();
        let mut checks = vec![
            member_check(&status),
            leader_check(&status),
            caught_up_check(&status, view.damage()),
            level_check(&status, view.damage()),
            vote_check(&status),
            disk_check(&status, view.damage(), self.metrics.flush_waits.get() != 0),
        ];

        // A declared role enables authentication only once the leader has it too, so a rollout must continue.
        checks.extend(self.exposure(&view).filter(|_| !self.is_declared(ANONYMOUS)));

        if checks.iter().all(|check| check.ok) { Ok(checks) } else { Err(Error::NotReady(checks)) }
    }

    /// Returns whether this node's store has all that the cluster had committed when the node started.
    pub fn is_caught_up(&self) -> bool {
        let status = self.handle.status();
        leader_check(&status).ok && caught_up_check(&status, self.view().damage()).ok
    }
}

fn member_check(status: &Status) -> Check {
    let waiting = status.waiting_for.clone();
    let detail = match status.phase {
        Phase::Bootstrapping => {
            waiting.unwrap_or_else(|| "is waiting for its peers to bootstrap a cluster".to_owned())
        }
        Phase::Joining => waiting.unwrap_or_else(|| "is waiting to join a cluster".to_owned()),
        Phase::Removed => waiting.map_or_else(
            || "was removed from the cluster".to_owned(),
            |what| format!("is waiting for {what}"),
        ),
        Phase::Stopping => "is stopping".to_owned(),
        Phase::Running => "is a member".to_owned(),
    };
    Check { name: "member".to_owned(), ok: status.phase == Phase::Running, detail }
}

fn leader_check(status: &Status) -> Check {
    let detail = match (status.leader, status.leader_client_address()) {
        (Some(id), _) if status.is_leader_disconnected => {
            format!("the leader {id} does not accept this node's connection; this node's log has the reason")
        }
        (Some(id), Some(address)) => format!("the leader is {id} at {address}"),
        (Some(id), None) => format!("the leader is {id}"),
        (None, _) => format!("no leader is known in term {}", status.term),
    };
    Check { name: "leader".to_owned(), ok: status.leader.is_some() && !status.is_leader_disconnected, detail }
}

fn level_check(status: &Status, damage: Option<&str>) -> Check {
    // A damaged store does not follow the level, and fails another check.
    let level = status.feature_level;
    let ok = level >= OLDEST_LEVEL || damage.is_some();
    let detail = match balsa_status::describe_outdated(status) {
        _ if ok => format!("the feature level is {level}"),
        Some(outdated) => outdated,
        None => format!("waits for the leader to raise the feature level from {level} to {OLDEST_LEVEL}"),
    };
    Check { name: "feature_level".to_owned(), ok, detail }
}

fn caught_up_check(status: &Status, damage: Option<&str>) -> Check {
    let behind = status.commit_index.0.saturating_sub(status.applied_index.0);
    let detail = if status.caught_up {
        format!("has caught up; {behind} committed entries are not applied yet")
    } else if damage.is_some() {
        "waits for the repair of its store".to_owned()
    } else {
        format!("has not caught up since it started; {behind} committed entries are not applied yet")
    };
    Check { name: "caught_up".to_owned(), ok: status.caught_up, detail }
}

fn vote_check(status: &Status) -> Check {
    let awaits_vote = status.awaits_vote();
    let detail = if awaits_vote { "is not a voter yet" } else { "is not waiting to become a voter" };
    Check { name: "vote".to_owned(), ok: !awaits_vote, detail: detail.to_owned() }
}

fn disk_check(status: &Status, damage: Option<&str>, flush_waits: bool) -> Check {
    let own = status.members.iter().find(|member| Some(member.id) == status.node);
    let fault = match own.and_then(|member| member.impairment) {
        _ if damage.is_some() => damage,
        _ if flush_waits => Some("the store is waiting for disk space"),
        Some(Impairment::DiskFull) => Some("the disk is full"),
        Some(Impairment::DiskStalled) => Some("writes to the disk stall or fail"),
        _ => None,
    };

    let detail = fault.unwrap_or("the store has enough disk space");
    Check { name: "disk".to_owned(), ok: fault.is_none(), detail: detail.to_owned() }
}
