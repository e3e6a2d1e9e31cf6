//! The `balsa-node pre-stop` command, which the kubelet runs as the Pod's preStop hook.
//!
//! If the Pod was scaled in, the hook waits until the leader has removed its member, because committing the
//! removal may need that member's vote and log. In every other case (a rolling update, a drain, a deleted Pod
//! or StatefulSet, `replicas: 0`), the Pod will come back as the same member, so the hook transfers
//! leadership and lets it stop.
//!
//! Kubernetes stops a Pod and removes it from Services at the same time, so clients keep connecting for a
//! while. A Pod that will come back therefore keeps serving for `ENDPOINT_REMOVAL_DELAY`. It waits longer, up
//! to `STOP_DELAY_MAX`, in two cases that a rolling update does not prevent:
//!
//! - Another member is down or cannot acknowledge writes, so stopping this one would lose the quorum. A
//!   rolling update does not check the other Pods before it starts.
//! - Another Pod has only just become ready. Before Kubernetes 1.34, the update of a StatefulSet with
//!   parallel Pod management ignores `minReadySeconds`.
//!
//! These waits end early enough for a graceful shutdown within the Pod's grace period.
//!
//! The chart's pre-upgrade hook also runs this command, in a Pod without a node, to validate new settings
//! with any released image. It relies on the command failing for invalid settings, and succeeding if no node
//! responds.

use super::decide::{Inconclusive, StatefulSetLookup};
use super::{Api, ENDPOINT_REMOVAL_DELAY};
use crate::config::Config;
use crate::data_dir::cluster_key;
use anyhow::Context as _;
use balsa_shell::http_call;
use balsa_status::is_needed;
use balsa_tls::PeerTls;
use balsa_wire::cluster::{ClusterAnswer, Phase, Role};
use hyper::{Method, StatusCode};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which the preStop hook retries if the API server or the node does not respond, before it lets the
/// Pod stop. The Pod may have been scaled in, and then its member should be removed first.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for which a Pod delays a restart because the other members need it for a quorum.
const STOP_DELAY_MAX: Duration = Duration::from_secs(60);
/// Timeout for transferring leadership.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Time allowed for the node's shutdown on top of the leadership transfer and drain timeouts.
const STOP_MARGIN: Duration = Duration::from_secs(2);

/// The reason why the preStop hook lets the Pod stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StopReason {
    /// The Pod was scaled in, and its member has been removed.
    Removed,
    /// The Pod was scaled in, and its node is not a cluster member.
    NoMember,
    /// The Pod was not scaled in, so it will restart as the same member. Leadership was transferred if
    /// possible.
    HandedOver,
    /// The Pod's node process does not respond, so the hook has nothing to wait for.
    NodeGone,
}

impl fmt::Display for StopReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StopReason::Removed => "it was scaled in, and its member was removed",
            StopReason::NoMember => "it was scaled in, and its node is not a member",
            StopReason::HandedOver => "it was not scaled in, and has handed over leadership if possible",
            StopReason::NodeGone => "its node no longer answers",
        })
    }
}

/// The next action of the preStop hook.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PreStopAction {
    /// Let the Pod stop.
    Release(StopReason),
    /// Transfer leadership, and let the Pod stop.
    HandOver,
    /// Transfer leadership, and keep serving clients until Services have stopped routing to the Pod.
    ServeOn,
    /// Poll again, because the API server or the node did not respond.
    AskAgain,
    /// Poll again, because the cluster still needs the member.
    Wait,
}

/// The elapsed times and the time limit that determine the preStop hook's next action.
#[derive(Clone, Copy, Debug)]
struct PreStopTimes {
    /// Time since the preStop hook started.
    waited: Duration,
    /// Time since the preStop hook last got responses from both the Kubernetes API server and the local node.
    silent: Duration,
    /// Maximum time that the preStop hook delays a Pod that will restart, derived from the Pod's grace
    /// period.
    limit: Duration,
}

/// Returns the hook's next action. `wanted` says whether the StatefulSet includes this Pod, `node` is the
/// phase of the local node if it responds, and `is_needed` says whether the cluster should not lose this
/// member yet.
fn step(
    wanted: &Result<bool, Inconclusive>,
    node: Option<Phase>,
    is_needed: bool,
    times: PreStopTimes,
) -> PreStopAction {
    let PreStopTimes { waited, silent, limit } = times;
    match (wanted, node) {
        (Err(Inconclusive::NoResponse(_)), _) | (Ok(false), None) if silent < RETRY_TIMEOUT => {
            PreStopAction::AskAgain
        }
        // The Pod will come back, or may come back, as the same member.
        (Ok(true), Some(Phase::Running)) if is_needed && waited < STOP_DELAY_MAX.min(limit) => {
            PreStopAction::Wait
        }
        (Ok(true), Some(Phase::Running)) if waited < ENDPOINT_REMOVAL_DELAY.min(limit) => {
            PreStopAction::ServeOn
        }
        (Err(_) | Ok(true), _) => PreStopAction::HandOver,
        // The Pod was scaled in.
        (Ok(false), None) => PreStopAction::Release(StopReason::NodeGone),
        (Ok(false), Some(Phase::Removed)) => PreStopAction::Release(StopReason::Removed),
        (Ok(false), Some(Phase::Running)) => PreStopAction::Wait,
        (Ok(false), Some(_)) => PreStopAction::Release(StopReason::NoMember),
    }
}

/// Waits until the Pod of the node with this configuration may stop. After a scale-in, this waits without a
/// timeout until the member has been removed; the kubelet kills the hook when the Pod's grace period ends.
pub async fn wait(config: &Config) -> anyhow::Result<StopReason> {
    let api = config
        .kubernetes()
        .context("kubernetes_stateful_set is not set, so this node does not belong to a StatefulSet")?;
    let stop_time = Duration::from_millis(config.handover_timeout_ms + config.drain_timeout_ms) + STOP_MARGIN;
    let tls = own_key(config)?;
    let pod = OwnPod { begun: Instant::now(), api, node: own_address(config.listen).to_string(), tls };
    Ok(wait_for(&pod, config.bootstrap_slot(), stop_time).await)
}

/// The clock and the requests that [`wait_for`] uses, as a trait so that tests can script them.
trait Pod {
    /// Returns the time since the preStop hook started.
    fn waited(&self) -> Duration;
    /// Sleeps for `time`.
    async fn rest(&self, time: Duration);
    /// Fetches the StatefulSet from the API server and the cluster status from the local node.
    async fn look(&self) -> (StatefulSetLookup, Option<ClusterAnswer>);
    /// Transfers leadership, if the local node is the leader and another member can take over.
    async fn hand_over(&self);
}

/// Polls until the Pod may stop. `stop_time` is the time that the node needs for its own shutdown.
async fn wait_for(pod: &impl Pod, slot: u32, stop_time: Duration) -> StopReason {
    let mut responded = Duration::ZERO;
    let mut limit = Duration::MAX;
    loop {
        let (seen, status) = pod.look().await;
        let waited = pod.waited();
        if status.is_some() && !matches!(seen, StatefulSetLookup::NoResponse(_)) {
            responded = waited;
        }

        let mut is_needed = status.as_ref().is_some_and(is_needed);
        if let StatefulSetLookup::Found(set) = &seen {
            limit = waiting_time(set.grace_period, stop_time);
            is_needed |= set.is_settling;
        }

        let times = PreStopTimes { waited, silent: waited - responded, limit };
        match step(&seen.wants(slot), status.map(|status| status.phase), is_needed, times) {
            PreStopAction::Release(reason) => return reason,
            PreStopAction::HandOver => {
                pod.hand_over().await;
                return StopReason::HandedOver;
            }
            PreStopAction::ServeOn => {
                pod.hand_over().await;
                pod.rest(ENDPOINT_REMOVAL_DELAY.min(limit).saturating_sub(pod.waited())).await;
            }
            PreStopAction::AskAgain | PreStopAction::Wait => pod.rest(POLL_INTERVAL).await,
        }
    }
}

/// Returns the part of the Pod's grace period that the preStop hook may use, reserving `stop_time` for the
/// node's shutdown. Shutdown rarely takes that long, so the hook always gets at least a third of the grace
/// period.
fn waiting_time(grace_period: Duration, stop_time: Duration) -> Duration {
    grace_period.saturating_sub(stop_time).max(grace_period / 3)
}

struct OwnPod {
    begun: Instant,
    api: Api,
    /// The node's client address.
    node: String,
    /// The peer TLS credentials that authenticate the preStop hook to the node as an administrator.
    tls: Option<PeerTls>,
}

/// Loads peer TLS credentials from the configured cluster key, or else from its copy in the data directory.
fn own_key(config: &Config) -> anyhow::Result<Option<PeerTls>> {
    let Some(path) = config.cluster_key.clone().or_else(|| cluster_key::copy_in(&config.data)) else {
        return Ok(None);
    };
    let (_, keys) = cluster_key::read(&path)?;
    Ok(Some(PeerTls::new(&keys, false)?))
}

impl Pod for OwnPod {
    fn waited(&self) -> Duration {
        self.begun.elapsed()
    }

    async fn rest(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    async fn look(&self) -> (StatefulSetLookup, Option<ClusterAnswer>) {
        tokio::join!(self.api.stateful_set(), node_status(&self.node, self.tls.as_ref()))
    }

    async fn hand_over(&self) {
        let until = Instant::now() + HANDOVER_TIMEOUT;
        while Instant::now() < until
            && node_status(&self.node, self.tls.as_ref())
                .await
                .is_some_and(|status| status.role == Role::Leader)
        {
            let path = "/v1/cluster/transfer-leadership";
            let response = http_call::call(
                self.tls.as_ref(),
                Method::POST,
                &self.node,
                path,
                b"{}".to_vec(),
                NODE_TIMEOUT,
            )
            .await;

            // If no member can take over now, the node tries again when it receives SIGTERM.
            if !matches!(response, Ok((StatusCode::OK, _))) {
                return;
            }
        }
    }
}

/// Fetches the node's view of the cluster. Returns `None` after any error.
async fn node_status(node: &str, tls: Option<&PeerTls>) -> Option<ClusterAnswer> {
    let response = http_call::call(tls, Method::GET, node, "/v1/cluster", Vec::new(), NODE_TIMEOUT).await;
    match response {
        Ok((StatusCode::OK, body)) => serde_json::from_slice(&body).ok(),
        _ => None,
    }
}

/// Returns the address at which a process in the same Pod can reach a node that listens on `listen`.
fn own_address(listen: SocketAddr) -> SocketAddr {
    let ip = match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, listen.port())
}

#[cfg(test)]
mod tests {
    use super::super::decide::StatefulSet;
    use super::*;
    use std::cell::Cell;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Builds the cluster status that the node in member slot 0 reports, with one member for each entry of
    /// `health`.
    fn told(phase: &str, leader: Option<&str>, health: &[&str]) -> ClusterAnswer {
        let member = |(id, health): (usize, &str)| {
            serde_json::json!({"id": id.to_string(), "slot": id, "membership": "voter", "leader": false, "health": health,
                "peer_address": "", "client_address": ""})
        };
        let members: Vec<_> = health.iter().copied().enumerate().map(member).collect();
        let store = serde_json::json!({"applied_index": 1, "revision": 1, "digest": ""});
        serde_json::from_value(serde_json::json!({"cluster": "1", "node": "0", "slot": 0, "version": "", "phase": phase,
            "role": "follower", "term": 1, "leader": leader, "leader_changes": 0, "first_index": 1, "last_index": 1,
            "commit_index": 1, "caught_up": true, "store": store, "members": members}))
        .unwrap()
    }

    #[test]
    fn only_a_scale_in_waits() {
        let without_response = || Err(Inconclusive::NoResponse("timeout".into()));
        let (soon, late) = (Duration::from_secs(6), Duration::from_secs(11));
        let released = |released| PreStopAction::Release(released);
        let table = [
            (Ok(true), Some(Phase::Running), soon, PreStopAction::HandOver),
            (Ok(true), Some(Phase::Joining), soon, PreStopAction::HandOver),
            (Ok(true), Some(Phase::Removed), soon, PreStopAction::HandOver),
            (Ok(false), Some(Phase::Running), soon, PreStopAction::Wait),
            (Ok(false), Some(Phase::Running), late, PreStopAction::Wait),
            (Ok(false), Some(Phase::Removed), soon, released(StopReason::Removed)),
            (Ok(false), Some(Phase::Joining), soon, released(StopReason::NoMember)),
            (Ok(false), Some(Phase::Stopping), soon, released(StopReason::NoMember)),
            (Err(Inconclusive::Missing), Some(Phase::Running), soon, PreStopAction::HandOver),
            (Err(Inconclusive::BeingDeleted), Some(Phase::Running), soon, PreStopAction::HandOver),
            (Err(Inconclusive::NoReplicas), Some(Phase::Running), soon, PreStopAction::HandOver),
            (without_response(), Some(Phase::Running), soon, PreStopAction::AskAgain),
            (without_response(), Some(Phase::Running), late, PreStopAction::HandOver),
            (Ok(false), None, soon, PreStopAction::AskAgain),
            (Ok(false), None, late, released(StopReason::NodeGone)),
            (Ok(true), None, soon, PreStopAction::HandOver),
        ];
        for (wanted, node, time, expected) in table {
            let times = PreStopTimes { waited: time, silent: time, limit: MINUTE };
            assert_eq!(step(&wanted, node, false, times), expected, "{wanted:?} {node:?} {time:?}");
        }
        let times = PreStopTimes { waited: soon, silent: soon, limit: MINUTE };
        assert_eq!(
            step(&Ok(true), Some(Phase::Running), true, times),
            PreStopAction::Wait,
            "the others have no quorum"
        );
        assert_eq!(
            step(&Err(Inconclusive::NoReplicas), Some(Phase::Running), true, times),
            PreStopAction::HandOver
        );
    }

    /// A fake Pod with a virtual clock. `says` maps the elapsed seconds to the responses of the API server
    /// and the node.
    struct Script<F> {
        says: F,
        waited: Cell<Duration>,
        handovers: Cell<usize>,
    }

    impl<F: Fn(u64) -> (StatefulSetLookup, Option<ClusterAnswer>)> Pod for Script<F> {
        fn waited(&self) -> Duration {
            self.waited.get()
        }

        async fn rest(&self, time: Duration) {
            self.waited.set(self.waited.get() + time);
            assert!(self.waited.get() < 10 * MINUTE, "it waits without end");
        }

        async fn look(&self) -> (StatefulSetLookup, Option<ClusterAnswer>) {
            (self.says)(self.waited.get().as_secs())
        }

        async fn hand_over(&self) {
            self.handovers.set(self.handovers.get() + 1);
        }
    }

    /// Runs the preStop hook for member slot 0. Returns the stop reason, the elapsed seconds and the number
    /// of attempts to transfer leadership.
    async fn released(
        says: impl Fn(u64) -> (StatefulSetLookup, Option<ClusterAnswer>),
    ) -> (StopReason, u64, usize) {
        let pod = Script { says, waited: Cell::default(), handovers: Cell::default() };
        let released = wait_for(&pod, 0, Duration::from_secs(10)).await;
        (released, pod.waited.get().as_secs(), pod.handovers.get())
    }

    #[tokio::test]
    async fn a_pod_stops_once_clients_and_the_quorum_no_longer_need_it() {
        let set = |replicas| StatefulSet { replicas, grace_period: 5 * MINUTE, ..StatefulSet::default() };
        let wanted = || StatefulSetLookup::Found(set(3));
        let settling = || StatefulSetLookup::Found(StatefulSet { is_settling: true, ..set(3) });
        let silence = || StatefulSetLookup::NoResponse("timeout".into());
        let scaled_in = || StatefulSetLookup::Found(StatefulSet { first_ordinal: 1, ..set(2) });
        let short = || {
            StatefulSetLookup::Found(StatefulSet { grace_period: MINUTE / 4, is_settling: true, ..set(3) })
        };
        let well = || Some(told("running", Some("1"), &["healthy"; 3]));
        let one_down = || Some(told("running", Some("1"), &["healthy", "healthy", "unreachable"]));
        let removed = || Some(told("removed", None, &[]));
        let joining = || Some(told("joining", None, &[]));

        // A restarting Pod serves until Services stop routing to it, unless it is not a member or all Pods
        // are stopping.
        assert_eq!(released(|_| (wanted(), well())).await, (StopReason::HandedOver, 5, 2));
        assert_eq!(released(|_| (wanted(), joining())).await, (StopReason::HandedOver, 0, 1));
        assert_eq!(
            released(|_| (StatefulSetLookup::Found(set(0)), well())).await,
            (StopReason::HandedOver, 0, 1)
        );
        // The Pod waits while the other members need it for a quorum.
        let until = async |end, before: fn() -> Option<ClusterAnswer>| {
            released(|now| (wanted(), if now < end { before() } else { well() })).await
        };
        assert_eq!(until(20, one_down).await, (StopReason::HandedOver, 20, 1));
        assert_eq!(until(900, one_down).await, (StopReason::HandedOver, 60, 1));
        let late = released(|now| (wanted(), if (4..8).contains(&now) { one_down() } else { well() })).await;
        assert_eq!(late, (StopReason::HandedOver, 8, 2), "a member failed while it served on");
        let ready = released(|now| (if now < 9 { settling() } else { wanted() }, well())).await;
        assert_eq!(ready, (StopReason::HandedOver, 9, 1), "another Pod has just become ready");
        assert_eq!(released(|_| (short(), well())).await.1, 5, "the node needs the rest of the grace period");
        // The API server is unreachable, temporarily or permanently.
        assert_eq!(released(|_| (silence(), well())).await, (StopReason::HandedOver, 10, 1));
        let later = released(|now| match now {
            0..8 => (silence(), well()),
            8..200 => (scaled_in(), well()),
            _ => (scaled_in(), removed()),
        });
        assert_eq!(later.await, (StopReason::Removed, 200, 0));
        assert_eq!(released(|_| (scaled_in(), None)).await, (StopReason::NodeGone, 10, 0));
    }

    #[tokio::test]
    async fn a_short_outage_late_in_a_scale_in_does_not_release_the_pod() {
        let scaled_in = StatefulSet { first_ordinal: 1, replicas: 2, ..StatefulSet::default() };
        let found = || StatefulSetLookup::Found(scaled_in.clone());
        let running = || Some(told("running", Some("1"), &["healthy"; 3]));
        let outcome = released(|now| match now {
            20..25 => (StatefulSetLookup::NoResponse("timeout".into()), running()),
            30..35 => (found(), None),
            50.. => (found(), Some(told("removed", None, &[]))),
            _ => (found(), running()),
        });
        assert_eq!(outcome.await, (StopReason::Removed, 50, 0));
    }

    #[tokio::test]
    async fn a_short_grace_period_shortens_the_time_that_a_pod_serves_on() {
        let set = StatefulSet { replicas: 3, grace_period: Duration::from_secs(6), ..StatefulSet::default() };
        let polls = Cell::new(0);
        let outcome = released(|_| {
            polls.set(polls.get() + 1);
            assert!(polls.get() < 100, "it polls without end");
            (StatefulSetLookup::Found(set.clone()), Some(told("running", Some("1"), &["healthy"; 3])))
        });
        assert_eq!(outcome.await, (StopReason::HandedOver, 2, 2));
    }

    #[test]
    fn the_hook_leaves_time_for_the_shutdown_but_gets_a_third_of_the_grace_period() {
        let seconds = Duration::from_secs;
        assert_eq!(waiting_time(seconds(60), seconds(10)), seconds(50));
        assert_eq!(waiting_time(seconds(12), seconds(10)), seconds(4));
    }

    #[test]
    fn only_a_running_member_delays_its_restart_for_the_others() {
        let times = PreStopTimes { waited: Duration::ZERO, silent: Duration::ZERO, limit: MINUTE };
        for node in [None, Some(Phase::Joining), Some(Phase::Removed)] {
            assert_eq!(step(&Ok(true), node, true, times), PreStopAction::HandOver, "{node:?}");
        }
    }

    #[test]
    fn a_node_is_needed_if_the_others_have_no_quorum() {
        let told = |leader: Option<&str>, health: &[&str]| told("running", leader, health);
        assert!(is_needed(&told(Some("1"), &["healthy", "healthy", "unreachable"])));
        assert!(is_needed(&told(Some("1"), &["healthy", "healthy", "unknown"])), "it may be down");
        assert!(
            !is_needed(&told(None, &["healthy", "unreachable", "unreachable"])),
            "there is no quorum to lose"
        );
        assert!(
            !is_needed(&told(Some("1"), &["healthy", "healthy"])),
            "a cluster of two always loses its quorum"
        );
        assert!(!is_needed(&told(Some("1"), &["healthy", "healthy", "healthy", "unreachable", "healthy"])));
    }

    #[test]
    fn a_node_is_asked_on_its_own_address() {
        for (listen, own) in [
            ("0.0.0.0:3000", "127.0.0.1:3000"),
            ("[::]:3000", "[::1]:3000"),
            ("10.0.0.7:3000", "10.0.0.7:3000"),
        ] {
            assert_eq!(own_address(listen.parse().unwrap()), own.parse().unwrap());
        }
    }
}
