//! `/livez`, `/readyz`, `/metrics` and `/`: for probes and scrapers. They accept any parameters.
//!
//! Alive means only that the engine's event loop is running: a node that waits for its peers is alive. Ready means that this
//! node can serve requests, and that a rolling restart may stop the next one: it has caught up, knows a leader, votes if it
//! is meant to, and can write to its disk.

use super::answer::Answer;
use super::call::Call;
use super::console;
use super::problem::Failure;
use super::query::{self, Param};
use super::state::Shared;
use crate::metrics;
use balsa_engine::health::Impairment;
use balsa_engine::status::{Phase, Status};
use balsa_wire::cluster::{Check, ReadyAnswer};

const TEXT: &str = "text/plain; charset=utf-8";

/// The parameters of `/readyz`.
pub(super) const READY: &[Param] = &[Param::Verbose];

/// `GET /`: what balancers check if they are told nothing else, and people ask first.
pub(super) async fn root(call: Call) -> Result<Answer, Failure> {
    if let Some(answer) = console::for_browser(&call) {
        return Ok(answer);
    }
    ready_checks(&call)?;
    let text = "This is a node of Balsa, and it is ready. Keys are at /v1/kv/{key}, the cluster's state is at /v1/cluster, and \
                /openapi.json describes all calls.\n";
    Ok(Answer::text(TEXT, text))
}

/// `GET /livez`.
pub(super) async fn live(call: Call) -> Result<Answer, Failure> {
    alive(&call.state)
}

/// Whether the engine's event loop is running.
pub(super) fn alive(state: &Shared) -> Result<Answer, Failure> {
    if (state.alive)() { Ok(Answer::text(TEXT, "alive\n")) } else { Err(Failure::NotAlive) }
}

/// `GET /readyz`.
pub(super) async fn ready(call: Call) -> Result<Answer, Failure> {
    let checks = ready_checks(&call)?;
    if !query::is_verbose(call.parts.uri.query(), READY) {
        return Ok(Answer::text(TEXT, "ready\n"));
    }
    serde_json::to_vec(&ReadyAnswer { ready: true, checks }).map(Answer::json).map_err(|_| Failure::Misfit)
}

/// The results of all checks of a node that is ready.
fn ready_checks(call: &Call) -> Result<Vec<Check>, Failure> {
    let checks = checks(&call.state.handle.status(), call.state.metrics.flush_waits.get() != 0);
    if checks.iter().all(|check| check.ok) { Ok(checks) } else { Err(Failure::NotReady(checks)) }
}

/// `GET /metrics`.
pub(super) async fn metrics(call: Call) -> Result<Answer, Failure> {
    let text = call.state.metrics.render().map_err(|error| Failure::Metrics(error.to_string()))?;
    Ok(Answer::text(metrics::CONTENT_TYPE, text))
}

fn checks(status: &Status, flush_waits: bool) -> Vec<Check> {
    let check = |name: &str, ok: bool, detail: String| Check { name: name.to_owned(), ok, detail };
    let waiting = status.waiting_for.clone();
    let phase = match status.phase {
        Phase::Founding => waiting.unwrap_or_else(|| "waits for its peers to found a cluster".to_owned()),
        Phase::Joining => waiting.unwrap_or_else(|| "waits to join a cluster".to_owned()),
        Phase::Removed => {
            format!("waits for {}", waiting.unwrap_or_else(|| "its end, because it was removed".to_owned()))
        }
        Phase::Stopping => "is stopping".to_owned(),
        Phase::Running => "is a member".to_owned(),
    };
    let leader = match (status.leader, status.leader_client_address()) {
        (Some(id), Some(address)) => format!("the leader is {id} at {address}"),
        (Some(id), None) => format!("the leader is {id}"),
        (None, _) => format!("no leader is known in term {}", status.term),
    };
    let behind = status.commit_index.0.saturating_sub(status.applied_index.0);
    let caught_up = if status.caught_up {
        format!("has caught up; {behind} committed entries are not applied yet")
    } else {
        format!("has not caught up since it started; {behind} committed entries are not applied yet")
    };
    let awaits_vote = status.awaits_vote();
    let vote = match awaits_vote {
        true => "is not a voter yet",
        false => "is not waiting to become a voter",
    };
    let own = status.members.iter().find(|member| Some(member.id) == status.node);
    let disk_fault = match own.and_then(|member| member.impairment) {
        _ if flush_waits => Some("the store waits for disk space"),
        Some(Impairment::DiskFull) => Some("the disk is full"),
        Some(Impairment::DiskStalled) => Some("writes to the disk stall or fail"),
        _ => None,
    };
    vec![
        check("member", status.phase == Phase::Running, phase),
        check("leader", status.leader.is_some(), leader),
        check("caught_up", status.caught_up, caught_up),
        check("vote", !awaits_vote, vote.to_owned()),
        check(
            "disk",
            disk_fault.is_none(),
            disk_fault.unwrap_or("the store has enough disk space").to_owned(),
        ),
    ]
}
