//! The reconcile loop with which the leader keeps the cluster membership in line with its StatefulSet.

use super::api::PatchOutcome;
use super::decide::{Decision, NoChangeReason, StatefulSetLookup, decide};
use super::{Api, ApiError};
use balsa_engine::request::{AdminError, AdminRequest};
use balsa_engine::status::{ClusterId, Phase, Role, Status};
use balsa_raft::Term;
use balsa_shell::threads::Handle;
use std::time::{Duration, Instant};

/// Interval at which the leader reads its StatefulSet.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before the next read of the StatefulSet after a membership change. It is short because more changes
/// may be pending.
const NEXT_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for one member removal or leadership transfer.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs forever. While this node is the leader, removes the members that were scaled in and repairs the
/// bootstrap marker.
pub async fn follow(api: Api, handle: Handle) {
    let mut reconciler = Reconciler {
        api,
        handle,
        term: Term(0),
        wanted: None,
        since: Instant::now(),
        marked: false,
        change_warning: LastWarning::default(),
        mark_warning: LastWarning::default(),
    };
    loop {
        let interval = reconciler.reconcile().await;
        tokio::time::sleep(interval).await;
    }
}

struct Reconciler {
    api: Api,
    handle: Handle,
    /// The last term in which this node was the leader. The rest of the reconcile state is reset when the
    /// term changes.
    term: Term,
    /// The first ordinal and replica count last read from the StatefulSet. `since` is when they last changed.
    wanted: Option<(u32, u32)>,
    since: Instant,
    /// Whether this leader has verified, in this term, that the bootstrap marker ConfigMap names this
    /// cluster.
    marked: bool,
    change_warning: LastWarning,
    mark_warning: LastWarning,
}

/// Remembers the last warning, so that a repeated one is logged only once.
#[derive(Default)]
struct LastWarning(Option<String>);

impl LastWarning {
    fn warn(&mut self, what: String) {
        if self.0.as_ref() != Some(&what) {
            tracing::warn!("{what}");
            self.0 = Some(what);
        }
    }

    /// Clears the last warning, and returns whether there was one.
    fn clear(&mut self) -> bool {
        self.0.take().is_some()
    }
}

impl Reconciler {
    /// Takes at most one step towards the StatefulSet's membership, and returns the delay before the next
    /// call.
    async fn reconcile(&mut self) -> Duration {
        let status = self.handle.status();
        if !leads(&status) {
            return POLL_INTERVAL;
        }
        if self.term != status.term {
            self.start_term(status.term);
        }

        self.maybe_mark().await;
        let seen = self.api.stateful_set().await;

        // The node's status may have changed during the Kubernetes API request, so read it again.
        let status = self.handle.status();
        if !leads(&status) {
            return POLL_INTERVAL;
        }

        // Each change of the desired Pods restarts the delay before a removal.
        if let StatefulSetLookup::Found(set) = &seen {
            let wanted = Some((set.first_ordinal, set.replicas));
            if self.wanted != wanted {
                self.wanted = wanted;
                self.since = Instant::now();
            }
        }

        match decide(&seen, self.since.elapsed(), &status) {
            Decision::NoChange(reason) => {
                self.log_no_change(&reason);
                POLL_INTERVAL
            }
            Decision::Remove { id, slot } => {
                let what = format!("remove the member at slot {slot} ({id})");
                self.change(AdminRequest::Remove { id }, &what).await
            }
            Decision::HandOver { to, slot } => {
                let what = format!(
                    "hand over leadership to slot {slot} ({to}), because this node's Pod was scaled in"
                );
                self.change(AdminRequest::TransferLeadership { to: Some(to) }, &what).await
            }
        }
    }

    /// Forgets what this node saw in an earlier term, because only a leader watches the StatefulSet.
    fn start_term(&mut self, term: Term) {
        self.term = term;
        self.wanted = None;
        self.marked = false;
        self.change_warning = LastWarning::default();
        self.mark_warning = LastWarning::default();
    }

    /// Requests the change that `what` describes, and returns the delay before the next step.
    async fn change(&mut self, request: AdminRequest, what: &str) -> Duration {
        match self.handle.admin(request, Instant::now() + CHANGE_TIMEOUT).await {
            Ok(_) => {
                tracing::info!("following the StatefulSet: done: {what}");
                self.change_warning.clear();
                NEXT_INTERVAL
            }
            Err(error) => {
                let warning =
                    format!("following the StatefulSet: cannot {what} now, will try again: {error}");
                self.change_warning.warn(warning);
                match error {
                    AdminError::Busy => NEXT_INTERVAL,
                    _ => POLL_INTERVAL,
                }
            }
        }
    }

    /// Rewrites the bootstrap marker if it is missing or names another cluster, such as the one that this
    /// cluster was recovered from. Does nothing once the marker was verified in this term.
    async fn maybe_mark(&mut self) {
        let Some(cluster) = self.handle.status().cluster.filter(|_| !self.marked) else { return };
        match mark(&self.api, cluster).await {
            Ok(()) => self.marked = true,
            Err(why) => {
                self.mark_warning.warn(format!("cannot verify the bootstrap marker: {why}"));
            }
        }
    }

    fn log_no_change(&mut self, reason: &NoChangeReason) {
        match reason {
            NoChangeReason::AllWanted if self.change_warning.clear() => {
                tracing::info!("the membership matches the StatefulSet again")
            }
            NoChangeReason::AllWanted | NoChangeReason::JustChanged => {}
            reason => self.change_warning.warn(format!("no member is removed: {reason}")),
        }
    }
}

fn leads(status: &Status) -> bool {
    status.phase == Phase::Running && status.role == Role::Leader
}

/// An error from confirming or replacing the bootstrap marker, the ConfigMap that records the cluster's ID.
#[derive(Debug, thiserror::Error)]
enum MarkError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("cluster {0} was abandoned in a recovery")]
    GivenUp(ClusterId),
    #[error("someone else changed it at the same time")]
    Conflict,
}

/// Makes the bootstrap marker name `cluster`, unless that cluster was abandoned.
async fn mark(api: &Api, cluster: ClusterId) -> Result<(), MarkError> {
    let read = api.mark().await?;
    if read.cluster == Some(cluster) {
        return Ok(());
    }
    if read.given_up.contains(&cluster) {
        // A disaster recovery replaced this node's cluster, so the node will stop.
        return Err(MarkError::GivenUp(cluster));
    }

    match read.cluster {
        Some(other) => {
            tracing::warn!(%cluster, %other, "the bootstrap marker names another cluster; replacing it")
        }
        None => tracing::warn!(%cluster, "the bootstrap marker is missing; rewriting it"),
    }
    match api.write_mark(&read, cluster).await? {
        PatchOutcome::Done => Ok(()),
        PatchOutcome::Conflict => Err(MarkError::Conflict),
    }
}

/// Resolves once the StatefulSet includes the Pod of `slot`, so that a node that was removed while running
/// can rejoin.
///
/// Kubernetes usually stops such a Pod soon. But if the StatefulSet was scaled out again immediately, or an
/// operator removed the member by hand, the Pod would otherwise stay idle forever.
pub async fn wanted_again(api: &Api, slot: u32) {
    loop {
        if api.stateful_set().await.wants(slot) == Ok(true) {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
