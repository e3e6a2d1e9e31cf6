//! The leader makes the membership follow its StatefulSet. A node that was removed while running waits until its Pod is
//! wanted again.

use super::api::Marked;
use super::decide::{Decision, Reason, Seen, decide};
use super::{Api, ApiError};
use crate::shell::Handle;
use balsa_engine::request::{AdminError, AdminRequest};
use balsa_engine::status::{ClusterId, Phase, Role, Status};
use balsa_raft::Term;
use std::time::{Duration, Instant};

/// How often a leader reads its StatefulSet.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How soon it reads it again after a change: there may be more to do.
const NEXT_INTERVAL: Duration = Duration::from_millis(50);
/// How long a change may take.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// While this node leads, makes the membership follow the StatefulSet, and keeps the founding mark correct. Never ends.
pub async fn follow(api: Api, handle: Handle) {
    let mut follower = Follower {
        api,
        handle,
        term: Term(0),
        wanted: None,
        since: Instant::now(),
        marked: false,
        told: Told::default(),
        told_of_mark: Told::default(),
    };
    loop {
        let interval = follower.turn().await;
        tokio::time::sleep(interval).await;
    }
}

struct Follower {
    api: Api,
    handle: Handle,
    /// The term in which this node last led. The rest was learned in it.
    term: Term,
    /// The first ordinal and the number of Pods that the StatefulSet was last seen to want, and since when.
    wanted: Option<(u32, u32)>,
    since: Instant,
    /// The mark was confirmed.
    marked: bool,
    told: Told,
    told_of_mark: Told,
}

/// The last warning about something, so that only changes are logged.
#[derive(Default)]
struct Told(Option<String>);

impl Told {
    fn warn(&mut self, what: String) {
        if self.0.as_ref() != Some(&what) {
            tracing::warn!("{what}");
            self.0 = Some(what);
        }
    }

    /// Clears the warning. Returns whether there was one.
    fn over(&mut self) -> bool {
        self.0.take().is_some()
    }
}

impl Follower {
    async fn turn(&mut self) -> Duration {
        let status = self.handle.status();
        if !leads(&status) {
            return LOOK_INTERVAL;
        }
        if std::mem::replace(&mut self.term, status.term) != status.term {
            (self.wanted, self.marked) = (None, false);
            (self.told, self.told_of_mark) = (Told::default(), Told::default());
        }
        self.maybe_mark().await;
        let seen = self.api.stateful_set().await;
        let status = self.handle.status(); // read again: it may have changed during the request
        if !leads(&status) {
            return LOOK_INTERVAL;
        }
        if let Seen::Found(set) = &seen {
            let wanted = Some((set.first_ordinal, set.replicas));
            if std::mem::replace(&mut self.wanted, wanted) != wanted {
                self.since = Instant::now();
            }
        }
        let decision = decide(&seen, self.since.elapsed(), &status);
        let (request, what) = match decision {
            Decision::Nobody(reason) => {
                self.tell_nobody(&reason);
                return LOOK_INTERVAL;
            }
            Decision::Remove { id, slot } => {
                (AdminRequest::Remove { id }, format!("remove the member at slot {slot} ({id})"))
            }
            Decision::HandOver { to, slot } => {
                let request = AdminRequest::TransferLeadership { to: Some(to) };
                (
                    request,
                    format!(
                        "hand over leadership to slot {slot} ({to}), because this node's Pod was scaled in"
                    ),
                )
            }
        };
        match self.handle.admin(request, Instant::now() + CHANGE_TIMEOUT).await {
            Ok(_) => {
                tracing::info!("following the StatefulSet: done: {what}");
                self.told.over();
                NEXT_INTERVAL
            }
            Err(error) => {
                self.told
                    .warn(format!("following the StatefulSet: cannot {what} now, will try again: {error}"));
                match error {
                    AdminError::Busy => NEXT_INTERVAL,
                    _ => LOOK_INTERVAL,
                }
            }
        }
    }

    /// Writes the founding mark for this cluster if it is missing, or names another cluster, such as the one from which this
    /// one was recovered.
    async fn maybe_mark(&mut self) {
        let Some(cluster) = self.handle.status().cluster.filter(|_| !self.marked) else { return };
        match mark(&self.api, cluster).await {
            Ok(()) => self.marked = true,
            Err(why) => {
                self.told_of_mark.warn(format!("cannot confirm the founding mark: {why}"));
            }
        }
    }

    fn tell_nobody(&mut self, reason: &Reason) {
        match reason {
            Reason::AllWanted if self.told.over() => {
                tracing::info!("the membership matches the StatefulSet again")
            }
            Reason::AllWanted | Reason::JustChanged => {}
            reason => self.told.warn(format!("no member is removed: {reason}")),
        }
    }
}

fn leads(status: &Status) -> bool {
    status.phase == Phase::Running && status.role == Role::Leader
}

/// An error from confirming or replacing the bootstrap mark.
#[derive(Debug, thiserror::Error)]
enum MarkError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("cluster {0} was given up")]
    GivenUp(ClusterId),
    #[error("someone else changed it at the same time")]
    Conflict,
}

async fn mark(api: &Api, cluster: ClusterId) -> Result<(), MarkError> {
    let read = api.mark().await?;
    if read.cluster == Some(cluster) {
        return Ok(());
    }
    if read.given_up.contains(&cluster) {
        return Err(MarkError::GivenUp(cluster)); // this node is about to stop
    }
    match read.cluster {
        Some(other) => {
            tracing::warn!(%cluster, %other, "the founding mark named another cluster; it is replaced")
        }
        None => tracing::warn!(%cluster, "the founding mark was missing; it is written again"),
    }
    match api.leave_mark(&read, cluster).await? {
        Marked::Done => Ok(()),
        Marked::Conflict => Err(MarkError::Conflict),
    }
}

/// Resolves once the Pod of `slot` is wanted, for a node that was removed while running. Usually Kubernetes stops such a Pod
/// next. But if the StatefulSet was scaled out again at once, or if someone removed the member by hand, the Pod would
/// otherwise stay idle forever.
pub async fn wanted_again(api: &Api, slot: u32) {
    loop {
        if api.stateful_set().await.wants(slot) == Ok(true) {
            return;
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}
