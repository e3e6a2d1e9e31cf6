//! Endpoint selection: a pure state machine that picks the node for the next request, from the configured
//! endpoints and the leader hints in responses.
//!
//! It does no I/O and takes the time as an argument. It always returns an endpoint: if all have failed, the
//! one whose backoff ends first.
//!
//! A leader hint that matches a configured endpoint is followed at once. Any other address may be
//! unreachable, or belong to a different server behind a port-forward. Such an address is first probed in the
//! background, and used only once it has responded as a member of the same cluster.
//!
//! Invariants: `current` is a configured endpoint; configured endpoints come first in the list and are never
//! removed; there are at most `LEARNED_MAX` others.

use std::time::{Duration, Instant};

/// The maximum number of endpoints learned from the leader hints in responses. Beyond this limit, the oldest
/// learned endpoint is evicted.
const LEARNED_MAX: usize = 16;
/// How long an endpoint is avoided after its first failure. The time doubles with each consecutive failure.
const AVOID_FIRST: Duration = Duration::from_millis(200);
/// The longest time that an endpoint is avoided after failures.
const AVOID_MAX: Duration = Duration::from_secs(10);
/// The bounds of [`Liveness::patience`].
pub(crate) const PATIENCE_MIN: Duration = Duration::from_millis(200);
const PATIENCE_MAX: Duration = Duration::from_secs(3);
/// A probe needs up to this many round trips, for a new connection with TLS.
const PROBE_ROUND_TRIPS: u32 = 4;

/// The signs of life of an endpoint, by which a client detects that it has fallen silent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Liveness {
    /// How long a response may take before the endpoint is probed, and how long the probe may take.
    pub(crate) patience: Duration,
    /// When the endpoint last responded with a leader.
    pub(crate) heard_at: Option<Instant>,
    pub(crate) found_silent_at: Option<Instant>,
}

impl Default for Liveness {
    fn default() -> Liveness {
        Liveness { patience: PATIENCE_MIN, heard_at: None, found_silent_at: None }
    }
}

/// The known endpoints of a cluster, with their health and the current leader hint.
#[derive(Debug)]
pub struct Endpoints {
    /// The number of configured endpoints, which come first in `nodes`.
    given: usize,
    nodes: Vec<Endpoint>,
    /// The index of the configured endpoint that is used when no usable leader is known.
    current: usize,
    leader: Option<String>,
}

#[derive(Debug)]
struct Endpoint {
    /// The endpoint's address, as `host:port`.
    address: String,
    failures: u32,
    avoid_until: Option<Instant>,
    state: State,
    liveness: Liveness,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// The endpoint may receive requests.
    Usable,
    /// The endpoint was learned from a leader hint, and is being probed.
    Probing,
    /// The endpoint was learned from a leader hint, and its probe or a request failed.
    Unusable,
}

impl Endpoints {
    /// Creates the endpoint selection state for the `given` endpoints (at least one, each `host:port`).
    /// `start` is the index of the first endpoint to use, modulo the number of endpoints.
    pub fn new(given: Vec<String>, start: usize) -> Endpoints {
        assert!(!given.is_empty(), "a client without endpoints");
        let nodes: Vec<_> = given.into_iter().map(|address| Endpoint::new(address, State::Usable)).collect();
        Endpoints { given: nodes.len(), current: start % nodes.len(), nodes, leader: None }
    }

    /// Returns the number of configured endpoints.
    pub fn given(&self) -> usize {
        self.given
    }

    /// Returns the addresses of the configured endpoints.
    pub fn given_addresses(&self) -> impl Iterator<Item = &str> {
        self.nodes[..self.given].iter().map(|node| node.address.as_str())
    }

    /// Returns the address for the next request: the leader if it is usable, or else a configured endpoint.
    pub fn choose(&self, now: Instant) -> &str {
        let leader = self.leader.as_ref().and_then(|leader| self.find(leader)).map(|at| &self.nodes[at]);
        if let Some(leader) = leader.filter(|node| node.is_available(now)) {
            return &leader.address;
        }

        // Start at `current`, so that the client stays with an endpoint for as long as it works.
        let in_turn = (0..self.given).map(|step| &self.nodes[(self.current + step) % self.given]);
        let usable = in_turn.clone().find(|node| node.is_available(now));
        let soonest = || in_turn.clone().min_by_key(|node| node.avoid_until);
        usable.or_else(soonest).map_or("", |node| &node.address)
    }

    /// Records a response from `address` with its `leader` hint. Returns an address that the caller must
    /// probe in the background, if any.
    pub fn answered(&mut self, address: &str, leader: Option<&str>, now: Instant) -> Option<String> {
        if let Some(at) = self.find(address) {
            self.nodes[at].failures = 0;
            self.nodes[at].avoid_until = None;
            if at < self.given {
                self.current = at;
            }
        }

        let leader = leader?;
        self.leader = Some(leader.to_owned());
        let Some(at) = self.find(leader) else {
            self.learn(leader);
            return Some(leader.to_owned());
        };

        // A learned endpoint that has failed gets another probe once its backoff is over.
        let node = &mut self.nodes[at];
        if node.state == State::Unusable && node.is_past_backoff(now) {
            node.state = State::Probing;
            return Some(node.address.clone());
        }
        None
    }

    /// Records the result of probing `address`. `ok` means that it responded as a member of the same cluster.
    pub fn probed(&mut self, address: &str, ok: bool, now: Instant) {
        let Some(at) = self.find(address).filter(|at| *at >= self.given) else { return };
        if ok {
            let node = &mut self.nodes[at];
            node.state = State::Usable;
            node.failures = 0;
            node.avoid_until = None;
        } else {
            self.fail(at, now);
        }
    }

    /// Records that `address` was unreachable or its connection broke, so that it is avoided for a while.
    pub fn failed(&mut self, address: &str, now: Instant) {
        if let Some(at) = self.find(address) {
            self.fail(at, now);
        }
        self.rotate_from(address);
    }

    /// Records that `address` responded but cannot serve the request now, so that the next endpoint is tried.
    pub fn declined(&mut self, address: &str) {
        self.rotate_from(address);
    }

    pub(crate) fn liveness(&self, address: &str) -> Liveness {
        self.find(address).map(|at| self.nodes[at].liveness).unwrap_or_default()
    }

    /// Records a response that names a leader. It has no `response_time` if the node was meant to hold the request.
    pub(crate) fn heard(&mut self, address: &str, now: Instant, response_time: Option<Duration>) {
        self.update_liveness(address, |liveness| {
            liveness.heard_at = Some(now);
            if let Some(time) = response_time {
                // One slow response, as during an election, says little about the distance.
                let ceiling = PATIENCE_MAX.min(2 * liveness.patience);
                liveness.patience = ceiling.min(PATIENCE_MIN + PROBE_ROUND_TRIPS * time);
            }
        });
    }

    /// Records a probe that has timed out. The node may only be distant, so it gets more time until it responds.
    pub(crate) fn extend_patience(&mut self, address: &str) {
        self.update_liveness(address, |liveness| liveness.patience = PATIENCE_MAX.min(2 * liveness.patience));
    }

    /// Records that `address` has not responded while another node has, so that it is avoided for a while.
    pub(crate) fn found_silent(&mut self, address: &str, now: Instant) {
        self.update_liveness(address, |liveness| liveness.found_silent_at = Some(now));
        self.failed(address, now);
    }

    fn update_liveness(&mut self, address: &str, update: impl FnOnce(&mut Liveness)) {
        if let Some(at) = self.find(address) {
            update(&mut self.nodes[at].liveness);
        }
    }

    /// Adds an address from a leader hint. At the limit, evicts the oldest learned endpoint.
    fn learn(&mut self, address: &str) {
        if self.nodes.len() - self.given >= LEARNED_MAX {
            self.nodes.remove(self.given);
        }
        self.nodes.push(Endpoint::new(address.to_owned(), State::Probing));
    }

    /// Starts or extends the exponential backoff of the endpoint with the index `at`.
    fn fail(&mut self, at: usize, now: Instant) {
        let learned = at >= self.given;
        let node = &mut self.nodes[at];
        let wait = AVOID_FIRST.saturating_mul(1 << node.failures.min(10)).min(AVOID_MAX);
        node.failures = node.failures.saturating_add(1);
        node.avoid_until = Some(now + wait);
        if learned {
            node.state = State::Unusable; // an endpoint from a leader hint must be probed again before use
        }
    }

    /// Stops preferring `address`, both as the leader and as the current endpoint.
    fn rotate_from(&mut self, address: &str) {
        if self.leader.as_deref() == Some(address) {
            self.leader = None;
        }
        if self.nodes[self.current].address == address {
            self.current = (self.current + 1) % self.given;
        }
    }

    fn find(&self, address: &str) -> Option<usize> {
        self.nodes.iter().position(|node| node.address == address)
    }
}

impl Endpoint {
    fn new(address: String, state: State) -> Endpoint {
        Endpoint { address, failures: 0, avoid_until: None, state, liveness: Liveness::default() }
    }

    fn is_available(&self, now: Instant) -> bool {
        self.state == State::Usable && self.is_past_backoff(now)
    }

    fn is_past_backoff(&self, now: Instant) -> bool {
        self.avoid_until.is_none_or(|until| until <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> Endpoints {
        Endpoints::new(["a:1", "b:1", "c:1"].map(str::to_owned).into(), 0)
    }

    #[test]
    fn it_sticks_to_what_works_and_follows_the_leader() {
        let (mut endpoints, now) = (three(), Instant::now());
        assert_eq!(endpoints.choose(now), "a:1");
        assert_eq!(endpoints.answered("a:1", Some("c:1"), now), None);
        assert_eq!(endpoints.choose(now), "c:1");
        assert_eq!(endpoints.answered("c:1", None, now), None);
        assert_eq!(endpoints.choose(now), "c:1");
    }

    #[test]
    fn a_dead_leader_is_left_and_a_stale_hint_to_it_is_not_followed() {
        let (mut endpoints, now) = (three(), Instant::now());
        endpoints.answered("a:1", Some("c:1"), now);
        endpoints.failed("c:1", now);
        assert_eq!(endpoints.choose(now), "a:1");
        endpoints.answered("a:1", Some("c:1"), now);
        assert_eq!(endpoints.choose(now), "a:1", "it failed just now");
        assert_eq!(endpoints.choose(now + AVOID_FIRST), "c:1", "it may be back");
        endpoints.answered("a:1", Some("b:1"), now);
        assert_eq!(endpoints.choose(now), "b:1");
    }

    #[test]
    fn a_leader_that_declines_is_asked_again_once_it_is_named_again() {
        let (mut endpoints, now) = (three(), Instant::now());
        endpoints.answered("a:1", Some("c:1"), now);
        endpoints.declined("c:1");
        assert_eq!(endpoints.choose(now), "a:1");
        endpoints.answered("a:1", Some("c:1"), now);
        assert_eq!(endpoints.choose(now), "c:1");
    }

    #[test]
    fn a_response_resets_the_backoff() {
        let (mut endpoints, now) = (Endpoints::new(vec!["a:1".into(), "b:1".into()], 0), Instant::now());
        for _ in 0..5 {
            endpoints.failed("a:1", now);
        }
        endpoints.answered("a:1", None, now);
        endpoints.failed("a:1", now);
        endpoints.failed("b:1", now);
        assert_eq!(endpoints.choose(now + AVOID_FIRST), "a:1", "it is avoided as after its first failure");
    }

    #[test]
    fn declining_endpoints_are_tried_round_robin() {
        let (mut endpoints, now) = (three(), Instant::now());
        for expected in ["a:1", "b:1", "c:1", "a:1"] {
            assert_eq!(endpoints.choose(now), expected);
            endpoints.declined(expected);
        }
    }

    #[test]
    fn if_all_endpoints_failed_the_shortest_backoff_wins() {
        let (mut endpoints, now) = (three(), Instant::now());
        for (address, after) in [("b:1", 0), ("a:1", 1), ("c:1", 2)] {
            endpoints.failed(address, now + Duration::from_millis(after));
        }
        assert_eq!(endpoints.choose(now + Duration::from_millis(3)), "b:1");
    }

    #[test]
    fn failures_in_a_row_are_avoided_for_longer_up_to_a_bound() {
        let (mut endpoints, now) = (Endpoints::new(vec!["a:1".into(), "b:1".into()], 0), Instant::now());
        for _ in 0..40 {
            endpoints.failed("a:1", now);
        }
        assert_eq!(endpoints.choose(now + AVOID_MAX - Duration::from_millis(1)), "b:1");
        endpoints.failed("b:1", now + AVOID_MAX);
        assert_eq!(endpoints.choose(now + AVOID_MAX), "a:1");
    }

    #[test]
    fn a_foreign_hint_is_probed_first_and_never_needed() {
        let (mut endpoints, now) = (Endpoints::new(vec!["forwarded:1".into()], 0), Instant::now());
        assert_eq!(endpoints.answered("forwarded:1", Some("pod:1"), now), Some("pod:1".to_owned()));
        assert_eq!(endpoints.choose(now), "forwarded:1", "the probe is under way");
        assert_eq!(endpoints.answered("forwarded:1", Some("pod:1"), now), None, "one probe at a time");
        endpoints.probed("pod:1", false, now);
        assert_eq!(endpoints.answered("forwarded:1", Some("pod:1"), now), None, "not again at once");
        assert_eq!(endpoints.choose(now), "forwarded:1");
        let later = now + AVOID_FIRST;
        assert_eq!(endpoints.answered("forwarded:1", Some("pod:1"), later), Some("pod:1".to_owned()));
        endpoints.probed("pod:1", true, later);
        assert_eq!(endpoints.choose(later), "pod:1");
        endpoints.failed("pod:1", later);
        assert_eq!(endpoints.choose(later), "forwarded:1");
        let much_later = later + AVOID_MAX;
        assert!(endpoints.answered("forwarded:1", Some("pod:1"), much_later).is_some(), "by a probe only");
        assert_eq!(endpoints.choose(much_later), "forwarded:1");
    }

    #[test]
    fn learned_endpoints_are_bounded() {
        let (mut endpoints, now) = (three(), Instant::now());
        for number in 0..1_000 {
            endpoints.answered("a:1", Some(&format!("pod-{number}:1")), now);
        }
        assert_eq!(endpoints.nodes.len(), 3 + LEARNED_MAX);
        assert!(endpoints.find("pod-998:1").is_some() && endpoints.find("pod-0:1").is_none(), "the oldest");
        assert_eq!(endpoints.choose(now), "a:1");
    }
}
