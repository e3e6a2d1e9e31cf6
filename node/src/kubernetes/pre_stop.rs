//! What the kubelet runs before it stops a Pod: `balsa-node pre-stop`.
//!
//! A member whose Pod was scaled in stays until its removal has committed, because that may need its vote and its log. In
//! every other case (a rolling update, a drain, a deleted Pod or StatefulSet, `replicas: 0`) it hands over leadership and
//! lets the Pod stop: it comes back as the same member (hazard 51). This command removes no members; the leader does.
//!
//! Kubernetes tells the kubelet to stop a Pod at the same time as it tells Services to forget it, so clients still connect to
//! it for a while. A Pod that comes back therefore serves them for `FORGET_TIME` before it stops. It waits longer, up to
//! `NEEDED_PATIENCE`, in two cases that a rolling update does not rule out:
//! - Another member is down or cannot acknowledge writes, so that the rest have no quorum without this one: the update does
//!   not check the other Pods before it begins.
//! - Another Pod has just become ready: before Kubernetes 1.34, the update of a StatefulSet that starts its Pods in parallel
//!   ignores `minReadySeconds`.
//!
//! These waits end in time for the node to stop in order within the Pod's grace period.
//!
//! The chart's pre-upgrade hook also runs this command, in a Pod without a node, to validate new settings with any released
//! image. It relies on the command failing for invalid settings, and succeeding if no node responds.

use super::decide::{Seen, Unsaid};
use super::{Api, FORGET_TIME};
use crate::config::Config;
use crate::data_dir::cluster_key;
use crate::http_call;
use anyhow::Context as _;
use balsa_status::is_needed;
use balsa_tls::PeerTls;
use balsa_wire::cluster::{ClusterAnswer, Phase, Role};
use hyper::{Method, StatusCode};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

const LOOK_INTERVAL: Duration = Duration::from_millis(300);
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to retry if the API server or the node does not answer, before the Pod stops as in an update. The Pod may have
/// been scaled in, and it is better to remove the member before it stops.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long a Pod that comes back delays its stop for the sake of others.
const NEEDED_PATIENCE: Duration = Duration::from_secs(60);
/// How long a change of leader may take.
const HANDOVER_PATIENCE: Duration = Duration::from_secs(3);
/// What a node may take to stop, besides handing over and answering the requests in flight.
const STOP_MARGIN: Duration = Duration::from_secs(2);

/// Why the Pod may stop now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Released {
    /// It was scaled in, and its member has been removed.
    Removed,
    /// It was scaled in, and is not a member (yet).
    NoMember,
    /// It was not scaled in, and comes back. If possible, it has handed over leadership.
    HandedOver,
    /// The node does not answer, so there is nothing to wait for.
    NodeGone,
}

impl fmt::Display for Released {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Released::Removed => "it was scaled in, and its member was removed",
            Released::NoMember => "it was scaled in, and its node is not a member",
            Released::HandedOver => "it was not scaled in, and has handed over leadership if possible",
            Released::NodeGone => "its node no longer answers",
        })
    }
}

/// What to do next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Release(Released),
    HandOver,
    /// Hand over, and serve clients until Services have forgotten the Pod.
    ServeOn,
    AskAgain,
    Wait,
}

/// The times that a step depends on.
#[derive(Clone, Copy, Debug)]
struct Times {
    /// Since the kubelet began to stop the Pod.
    waited: Duration,
    /// Since the API server and the node have both answered.
    silent: Duration,
    /// How long a Pod that comes back may wait, in total.
    limit: Duration,
}

fn step(wanted: &Result<bool, Unsaid>, node: Option<Phase>, is_needed: bool, times: Times) -> Step {
    let Times { waited, silent, limit } = times;
    match (wanted, node) {
        (Err(Unsaid::Unanswered(_)), _) | (Ok(false), None) if silent < PATIENCE => Step::AskAgain,
        (Ok(true), Some(Phase::Running)) if is_needed && waited < NEEDED_PATIENCE.min(limit) => Step::Wait,
        (Ok(true), Some(Phase::Running)) if waited < FORGET_TIME.min(limit) => Step::ServeOn,
        (Err(_) | Ok(true), _) => Step::HandOver,
        (Ok(false), None) => Step::Release(Released::NodeGone),
        (Ok(false), Some(Phase::Removed)) => Step::Release(Released::Removed),
        (Ok(false), Some(Phase::Running)) => Step::Wait,
        (Ok(false), Some(_)) => Step::Release(Released::NoMember),
    }
}

/// Waits until the Pod of the node with these settings may stop. After a scale-in, this means until the member has been
/// removed, however long that takes; the kubelet ends the wait after the Pod's grace period.
pub async fn wait(config: &Config) -> anyhow::Result<Released> {
    let api = config
        .kubernetes()
        .context("kubernetes_stateful_set is not set, so this node does not belong to a StatefulSet")?;
    let stop_time = Duration::from_millis(config.handover_timeout_ms + config.drain_timeout_ms) + STOP_MARGIN;
    let tls = own_key(config)?;
    let pod = OwnPod { begun: Instant::now(), api, node: own_address(config.listen).to_string(), tls };
    Ok(wait_for(&pod, config.founding_slot(), stop_time).await)
}

/// The Pod that is to stop, and the time, as [`wait_for`] sees them.
trait Pod {
    /// How long ago the kubelet began to stop it.
    fn waited(&self) -> Duration;
    /// Does nothing for this long.
    async fn rest(&self, time: Duration);
    /// Asks the API server for the StatefulSet, and the node for its view of the cluster.
    async fn look(&self) -> (Seen, Option<ClusterAnswer>);
    /// Hands over leadership, if the node leads and another member can take over.
    async fn hand_over(&self);
}

async fn wait_for(pod: &impl Pod, slot: u32, stop_time: Duration) -> Released {
    let (mut answered, mut limit) = (Duration::ZERO, Duration::MAX);
    loop {
        let (seen, told) = pod.look().await;
        let waited = pod.waited();
        if told.is_some() && !matches!(seen, Seen::Unanswered(_)) {
            answered = waited;
        }
        let mut is_needed = told.as_ref().is_some_and(is_needed);
        if let Seen::Found(set) = &seen {
            limit = waiting_time(set.grace_period, stop_time);
            is_needed |= set.is_settling;
        }
        let times = Times { waited, silent: waited - answered, limit };
        match step(&seen.wants(slot), told.map(|told| told.phase), is_needed, times) {
            Step::Release(released) => return released,
            Step::HandOver => {
                pod.hand_over().await;
                return Released::HandedOver;
            }
            Step::ServeOn => {
                pod.hand_over().await;
                pod.rest(FORGET_TIME.min(limit).saturating_sub(pod.waited())).await;
            }
            Step::AskAgain | Step::Wait => pod.rest(LOOK_INTERVAL).await,
        }
    }
}

/// How much of a grace period is left for waiting if the node may need `stop_time` after that. It seldom does, so some time
/// is left in any case.
fn waiting_time(grace_period: Duration, stop_time: Duration) -> Duration {
    grace_period.saturating_sub(stop_time).max(grace_period / 3)
}

struct OwnPod {
    begun: Instant,
    api: Api,
    /// The node's client address.
    node: String,
    /// Proves to it that this is its own process.
    tls: Option<PeerTls>,
}

/// The cluster key of the settings, or else the node's copy of it.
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

    async fn look(&self) -> (Seen, Option<ClusterAnswer>) {
        tokio::join!(self.api.stateful_set(), ask(&self.node, self.tls.as_ref()))
    }

    async fn hand_over(&self) {
        let until = Instant::now() + HANDOVER_PATIENCE;
        while Instant::now() < until
            && ask(&self.node, self.tls.as_ref()).await.is_some_and(|told| told.role == Role::Leader)
        {
            let path = "/v1/cluster/transfer-leadership";
            let asked = http_call::call(
                self.tls.as_ref(),
                Method::POST,
                &self.node,
                path,
                b"{}".to_vec(),
                NODE_TIMEOUT,
            )
            .await;
            if !matches!(asked, Ok((StatusCode::OK, _))) {
                return; // no member can take over now: the node tries again when it is told to stop
            }
        }
    }
}

async fn ask(node: &str, tls: Option<&PeerTls>) -> Option<ClusterAnswer> {
    let asked = http_call::call(tls, Method::GET, node, "/v1/cluster", Vec::new(), NODE_TIMEOUT).await;
    match asked {
        Ok((StatusCode::OK, body)) => serde_json::from_slice(&body).ok(),
        _ => None,
    }
}

/// The address at which a node that listens on `listen` can be reached from its own Pod.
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

    /// The answer of slot 0 in a cluster with members of this health.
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
        let unanswered = || Err(Unsaid::Unanswered("timeout".into()));
        let (soon, late) = (Duration::from_secs(6), Duration::from_secs(11));
        let released = |released| Step::Release(released);
        let table = [
            (Ok(true), Some(Phase::Running), soon, Step::HandOver),
            (Ok(true), Some(Phase::Joining), soon, Step::HandOver),
            (Ok(true), Some(Phase::Removed), soon, Step::HandOver),
            (Ok(false), Some(Phase::Running), soon, Step::Wait),
            (Ok(false), Some(Phase::Running), late, Step::Wait),
            (Ok(false), Some(Phase::Removed), soon, released(Released::Removed)),
            (Ok(false), Some(Phase::Joining), soon, released(Released::NoMember)),
            (Ok(false), Some(Phase::Stopping), soon, released(Released::NoMember)),
            (Err(Unsaid::Missing), Some(Phase::Running), soon, Step::HandOver),
            (Err(Unsaid::BeingDeleted), Some(Phase::Running), soon, Step::HandOver),
            (Err(Unsaid::NoReplicas), Some(Phase::Running), soon, Step::HandOver),
            (unanswered(), Some(Phase::Running), soon, Step::AskAgain),
            (unanswered(), Some(Phase::Running), late, Step::HandOver),
            (Ok(false), None, soon, Step::AskAgain),
            (Ok(false), None, late, released(Released::NodeGone)),
            (Ok(true), None, soon, Step::HandOver),
        ];
        for (wanted, node, time, expected) in table {
            let times = Times { waited: time, silent: time, limit: MINUTE };
            assert_eq!(step(&wanted, node, false, times), expected, "{wanted:?} {node:?} {time:?}");
        }
        let times = Times { waited: soon, silent: soon, limit: MINUTE };
        assert_eq!(
            step(&Ok(true), Some(Phase::Running), true, times),
            Step::Wait,
            "the others have no quorum"
        );
        assert_eq!(step(&Err(Unsaid::NoReplicas), Some(Phase::Running), true, times), Step::HandOver);
    }

    /// What the API server and the node say, by the seconds since the Pod began to stop.
    struct Script<F> {
        says: F,
        waited: Cell<Duration>,
        handovers: Cell<usize>,
    }

    impl<F: Fn(u64) -> (Seen, Option<ClusterAnswer>)> Pod for Script<F> {
        fn waited(&self) -> Duration {
            self.waited.get()
        }

        async fn rest(&self, time: Duration) {
            self.waited.set(self.waited.get() + time);
            assert!(self.waited.get() < 10 * MINUTE, "it waits without end");
        }

        async fn look(&self) -> (Seen, Option<ClusterAnswer>) {
            (self.says)(self.waited.get().as_secs())
        }

        async fn hand_over(&self) {
            self.handovers.set(self.handovers.get() + 1);
        }
    }

    /// Why slot 0 is released, after how many seconds, and how often it was asked to hand over.
    async fn released(says: impl Fn(u64) -> (Seen, Option<ClusterAnswer>)) -> (Released, u64, usize) {
        let pod = Script { says, waited: Cell::default(), handovers: Cell::default() };
        let released = wait_for(&pod, 0, Duration::from_secs(10)).await;
        (released, pod.waited.get().as_secs(), pod.handovers.get())
    }

    #[tokio::test]
    async fn a_pod_stops_when_nobody_needs_it_any_more() {
        let set = |replicas| StatefulSet { replicas, grace_period: 5 * MINUTE, ..StatefulSet::default() };
        let wanted = || Seen::Found(set(3));
        let settling = || Seen::Found(StatefulSet { is_settling: true, ..set(3) });
        let silence = || Seen::Unanswered("timeout".into());
        let scaled_in = || Seen::Found(StatefulSet { first_ordinal: 1, ..set(2) });
        let short = || Seen::Found(StatefulSet { grace_period: MINUTE / 4, is_settling: true, ..set(3) });
        let well = || Some(told("running", Some("1"), &["healthy"; 3]));
        let one_down = || Some(told("running", Some("1"), &["healthy", "healthy", "unreachable"]));
        let removed = || Some(told("removed", None, &[]));
        let joining = || Some(told("joining", None, &[]));

        // It comes back: it serves until Services have forgotten it. Nothing is served where all Pods stop.
        assert_eq!(released(|_| (wanted(), well())).await, (Released::HandedOver, 5, 2));
        assert_eq!(released(|_| (wanted(), joining())).await, (Released::HandedOver, 0, 1));
        assert_eq!(released(|_| (Seen::Found(set(0)), well())).await, (Released::HandedOver, 0, 1));
        // Others need it.
        let until = async |end, before: fn() -> Option<ClusterAnswer>| {
            released(|now| (wanted(), if now < end { before() } else { well() })).await
        };
        assert_eq!(until(20, one_down).await, (Released::HandedOver, 20, 1));
        assert_eq!(until(900, one_down).await, (Released::HandedOver, 60, 1));
        let late = released(|now| (wanted(), if (4..8).contains(&now) { one_down() } else { well() })).await;
        assert_eq!(late, (Released::HandedOver, 8, 2), "a member failed while it served on");
        let ready = released(|now| (if now < 9 { settling() } else { wanted() }, well())).await;
        assert_eq!(ready, (Released::HandedOver, 9, 1), "another Pod has just become ready");
        assert_eq!(released(|_| (short(), well())).await.1, 5, "the node needs the rest of the grace period");
        // The API server does not answer, for a while or at all.
        assert_eq!(released(|_| (silence(), well())).await, (Released::HandedOver, 10, 1));
        let later = released(|now| match now {
            0..8 => (silence(), well()),
            8..200 => (scaled_in(), well()),
            _ => (scaled_in(), removed()),
        });
        assert_eq!(later.await, (Released::Removed, 200, 0));
        assert_eq!(released(|_| (scaled_in(), None)).await, (Released::NodeGone, 10, 0));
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
