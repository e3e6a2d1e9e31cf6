//! The `recover` command, which rebuilds a cluster that has permanently lost its quorum. Without `--yes`, it
//! only prints the plan.
//!
//! 1. Stop all Pods by scaling to zero, which does not remove any members.
//! 2. Inspect each volume with a read-only `balsa-node recover`, which reports the last entry of the member's
//!    log.
//! 3. Abort if a volume cannot be inspected, because it might hold the most recent data, unless `--give-up`
//!    lists its slot. If the volumes form a quorum, no data is lost and the Pods are simply restarted, unless
//!    they were rolled back.
//! 4. Record the old cluster as abandoned in the bootstrap mark. From then on, no node starts on one of its
//!    volumes, even if a lost volume reappears.
//! 5. Convert the most recent volume into a single-member cluster with `balsa-node recover --yes`. On the
//!    other volumes, `set-aside` archives the data and leaves an empty data directory.
//! 6. Record the new cluster in the mark and start the Pods. The other nodes join automatically.
//!
//! The command can be interrupted at any point and run again: the chosen volume records that it was chosen,
//! and after its recovery it has a higher generation than the other volumes.

mod choice;

use crate::context::Context;
use crate::maintenance::MaintenancePod;
use crate::observed::{BootstrapMark, Observed, Pod, is_healthy_voter, stuck_pod_advice};
use crate::progress::Progress;
use crate::scale::RETENTION_ADVICE;
use crate::{Failure, Outcome};
use balsa_wire::cluster::{ClusterAnswer, Phase, quorum_size};
use balsa_wire::repair::{RecoveryAnswer, RecoveryLook};
use choice::{Choice, choose};
use std::fmt;
use std::time::Duration;

/// The timeout for archiving the data on a volume listed in `--give-up`. The timeout is short because the
/// volume is probably gone.
const GIVEN_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// The reason for a recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// A majority of the volumes seems lost. If it is not, nothing is recovered.
    QuorumLoss,
    /// The volumes have gone back in time. They may form a quorum, but that cluster would issue its revisions
    /// again.
    Rollback,
}

/// A validated recovery plan. Its `Display` output is the dry run that the user sees.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecoveryPlan {
    /// The reason for the recovery.
    pub cause: Cause,
    /// The ordinal and claim name of each bound volume.
    pub claims: Vec<(u32, String)>,
    /// The last log position of each running node that responded.
    pub responding: Vec<LogPosition>,
    /// The member slots listed in `--give-up`, whose volumes are not inspected.
    pub given_up: Vec<u32>,
    /// The ordinal and request error of each node that appears to be running but did not respond.
    pub unreachable: Vec<(u32, String)>,
    /// Whether the StatefulSet is scaled to zero, in which case the quorum may not be lost at all.
    pub scaled_to_zero: bool,
    /// The number of replicas to start after the recovery. `None` means one for each voter of the old
    /// cluster.
    pub replicas: Option<u32>,
}

/// The end of a running node's Raft log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogPosition {
    /// The node's slot (Pod ordinal).
    pub slot: u32,
    /// The node's current term.
    pub term: u64,
    /// The index of the node's last log entry.
    pub last_index: u64,
}

impl RecoveryPlan {
    /// Returns the name of the volume claim in `slot`, if it has one.
    fn claim(&self, slot: u32) -> Option<&str> {
        self.claims.iter().find(|(ordinal, _)| *ordinal == slot).map(|(_, claim)| claim.as_str())
    }
}

impl fmt::Display for RecoveryPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.cause {
            Cause::QuorumLoss => writeln!(f, "There is no leader. Recovery would:")?,
            Cause::Rollback => writeln!(f, "Recovery from rolled-back volumes would:")?,
        }
        writeln!(f, "1. stop all Pods (this removes no members);")?;

        let inspected = self.claims.iter().filter(|(ordinal, _)| !self.given_up.contains(ordinal));
        let claims: Vec<&str> = inspected.map(|(_, claim)| claim.as_str()).collect();
        writeln!(f, "2. inspect each volume: {};", claims.join(", "))?;

        write!(f, "3. create a new cluster from the volume with the most recent data")?;
        match self.responding.iter().max_by_key(|log| (log.term, log.last_index)) {
            Some(LogPosition { slot, term, last_index }) => {
                writeln!(
                    f,
                    " (among the responding nodes, slot {slot}: term {term}, last index {last_index});"
                )?;
            }
            None => writeln!(f, " (no node is currently responding);")?,
        }
        writeln!(
            f,
            "   (the new cluster starts without history, so any kept history of a prefix is discarded)"
        )?;
        for slot in &self.given_up {
            writeln!(f, "   (slot {slot} is excluded: data that exists only on its volume is lost)")?;
        }
        for (ordinal, why) in &self.unreachable {
            writeln!(f, "   (the node of slot {ordinal} is unreachable: {why})")?;
        }

        let pods = self
            .replicas
            .map_or_else(|| "as many Pods as there were voters".to_owned(), |size| format!("{size} Pods"));
        writeln!(
            f,
            "4. set aside the data on the other volumes, and start {pods}, which join the new cluster."
        )?;

        if self.cause == Cause::Rollback {
            return write!(
                f,
                "The new cluster has only the writes on that volume. New revisions start above all earlier ones."
            );
        }
        if self.scaled_to_zero {
            writeln!(
                f,
                "The cluster is scaled to zero. If no volume was lost, there is nothing to recover: start it with `scale`."
            )?;
        }
        write!(
            f,
            "Writes that reached only the lost members are discarded. New revisions start above all earlier ones. If the lost \
             members can come back, wait for them instead."
        )
    }
}

/// Plans a recovery. Fails if the cluster may still have a quorum, if scaling to zero would delete the
/// volumes, or if no volume is left.
pub fn plan(
    observed: &Observed,
    replicas: Option<u32>,
    given_up: &[u32],
    cause: Cause,
) -> Outcome<RecoveryPlan> {
    let Some(set) = &observed.set else { return Err(Failure("there is no such StatefulSet".into())) };

    // A recovery can discard data, so a lost quorum must be certain. Rolled-back volumes may still form one.
    if cause == Cause::QuorumLoss {
        if let Some(leader) = observed.leader() {
            return Err(Failure(format!(
                "slot {} is the leader: there is a quorum, and nothing to recover. `status` shows other problems",
                leader.slot
            )));
        }
        if let Some(why) = possible_quorum(observed, set.replicas) {
            return Err(Failure(why));
        }
    }

    if set.deletes_volumes {
        return Err(Failure(format!(
            "recovery stops all Pods, and Kubernetes would delete their volumes: {RETENTION_ADVICE}"
        )));
    }

    let claims = observed.volumes();
    if claims.iter().all(|(ordinal, _)| given_up.contains(ordinal)) {
        return Err(Failure("no volume is left: restore a backup".into()));
    }
    if let Some(slot) = given_up.iter().find(|slot| claims.iter().all(|(ordinal, _)| ordinal != *slot)) {
        return Err(Failure(format!("--give-up {slot}: there is no volume of slot {slot}")));
    }

    let views = observed.pods.iter().filter_map(|pod| pod.view.as_ref());
    let responding = views
        .filter(|view| view.phase == Phase::Running)
        .map(|view| LogPosition { slot: view.slot, term: view.term, last_index: view.last_index })
        .collect();
    let replicas = replicas.or((set.replicas > 0).then_some(set.replicas));
    let unreachable = observed.unreachable().map(|(pod, why)| (pod.ordinal, why.to_owned())).collect();
    let scaled_to_zero = set.replicas == 0;
    Ok(RecoveryPlan {
        cause,
        claims,
        responding,
        given_up: given_up.to_vec(),
        unreachable,
        scaled_to_zero,
        replicas,
    })
}

/// Returns an explanation if the cluster may still have a quorum although no node reports being the leader.
/// Recovery must not run in that case, because it can discard data.
fn possible_quorum(observed: &Observed, replicas: u32) -> Option<String> {
    if let Some(pod) = observed.pods.iter().find(|pod| pod.ready) {
        let why = pod.request_error.as_ref().map(|why| format!(" ({why})")).unwrap_or_default();
        return Some(format!(
            "Pod {} is ready, so it knows a leader, but no responding node is the leader{why}. Run `status` to see which \
             nodes are unreachable. Retry once no Pod is ready",
            pod.ordinal
        ));
    }

    // An election may be in progress.
    let voters = observed.voters();
    let needed = quorum_size(voters.len());
    let responds = |slot: &&u32| {
        let view = observed.pod(**slot).and_then(|pod| pod.view.as_ref());
        view.is_some_and(|view| view.phase == Phase::Running)
    };
    let responding = voters.iter().filter(responds).count();
    if responding >= needed {
        return Some(format!(
            "{responding} of {} voters respond, which is a quorum: they should elect a leader within seconds. If they do not, \
             check their logs",
            voters.len()
        ));
    }

    // The nodes may be fine, and only this tool's access to them broken.
    if responding == 0
        && let Some((pod, why)) = observed.unreachable().next()
    {
        return Some(format!(
            "no node is reachable, so there may be a leader: Pod {} is running, but {why}. Fix that first: you need \
             permission to proxy to Pods, and the right --port. If the nodes cannot be reached at all, stop all Pods with \
             `scale 0` and run this again",
            pod.ordinal
        ));
    }

    // A voter may lack only its Pod. A cluster that is scaled to zero is left to the inspection of its
    // volumes.
    let has_volume = |slot: u32| observed.claims.iter().any(|claim| claim.bound && claim.ordinal == slot);
    let scaled_in = voters.iter().copied().filter(|slot| *slot >= replicas && has_volume(*slot));
    if replicas > 0
        && let Some(slot) = scaled_in.max()
    {
        return Some(format!(
            "slot {slot} is a voter and has its volume, but the StatefulSet has only {replicas} replicas: bring its Pod back with \
             `scale {}`",
            slot + 1
        ));
    }
    None
}

/// Executes a recovery plan. `timeout` applies to each step.
pub async fn execute(
    context: &Context,
    plan: &RecoveryPlan,
    timeout: Duration,
    progress: &mut Progress,
) -> Outcome<()> {
    stop_pods(context, plan, timeout, progress).await?;
    let inspections = inspect_volumes(context, plan, timeout, progress).await;
    let mark = context.mark().await?;
    let choice = choose(&inspections, &mark, plan.cause)?;

    if choice.needs_recovery
        && let Some(claim) = plan.claim(choice.survivor)
    {
        let new = create_successor(context, &choice, &mark, claim, timeout).await?;
        progress.say(&format!("slot {} continues as cluster {new}", choice.survivor));
    } else {
        let cluster = &choice.cluster;
        progress.say(&format!(
            "the volumes of cluster {cluster} form a quorum: no data is lost, and the cluster only needs a restart"
        ));
        // An interrupted recovery may have marked the cluster being restarted as abandoned, so remove it from
        // the list of abandoned clusters.
        context
            .give_up(&mark.with_given_up(&choice.abandoned, Some(cluster)), mark.successor.as_deref())
            .await?;
        context.set_mark(cluster).await?;
    }

    let stuck = set_aside(context, plan, &choice, timeout, progress).await;
    start_cluster(context, choice.replicas(plan.replicas), &stuck, timeout, progress).await
}

/// Scales to zero, and waits until all Pods are gone, except those of the slots in `--give-up`.
async fn stop_pods(
    context: &Context,
    plan: &RecoveryPlan,
    timeout: Duration,
    progress: &mut Progress,
) -> Outcome<()> {
    progress.say("stopping all Pods");
    context.hold_replicas(0).await?;

    let stopped = |seen: &Observed| seen.pods.iter().all(|pod| plan.given_up.contains(&pod.ordinal));
    if let Err(Failure(why)) = progress.wait(context, "all Pods to stop", timeout, stopped).await {
        let left =
            context.observe().await.map_or_else(|Failure(more)| more, |seen| describe_stuck_pods(&seen));
        return Err(Failure(format!("{why}. {left}")));
    }
    Ok(())
}

/// Inspects each volume that is not in `--give-up`, and returns the results by slot.
async fn inspect_volumes(
    context: &Context,
    plan: &RecoveryPlan,
    timeout: Duration,
    progress: &mut Progress,
) -> Vec<(u32, Outcome<RecoveryLook>)> {
    let mut inspections = Vec::new();
    for (ordinal, claim) in plan.claims.iter().filter(|(ordinal, _)| !plan.given_up.contains(ordinal)) {
        progress.say(&format!("inspecting {claim}"));
        let inspection = inspect(context, *ordinal, claim, timeout).await;
        progress.say(&match &inspection {
            Ok(RecoveryLook::Member(RecoveryAnswer { last_term, last_index, .. })) => {
                format!("slot {ordinal}: last entry term {last_term}, index {last_index}")
            }
            Ok(RecoveryLook::Begun(_)) => format!("slot {ordinal}: an interrupted recovery of this volume"),
            Ok(RecoveryLook::Restoring) => format!("slot {ordinal}: an unfinished restore"),
            Ok(RecoveryLook::Nothing { why }) | Err(Failure(why)) => format!("slot {ordinal}: {why}"),
        });
        inspections.push((*ordinal, inspection));
    }
    inspections
}

/// Abandons the old cluster, and converts the survivor's volume `claim` into a new one. Returns the new ID.
async fn create_successor(
    context: &Context,
    choice: &Choice,
    mark: &BootstrapMark,
    claim: &str,
    timeout: Duration,
) -> Outcome<String> {
    let Choice { survivor, cluster, abandoned, .. } = choice;

    // The new ID is recorded before the conversion, so that a later run can abandon it if this one is
    // interrupted.
    let successor = choice.successor.clone().map_or_else(new_cluster_id, Ok)?;
    context.give_up(&mark.with_given_up(abandoned, Some(successor.as_str())), Some(&successor)).await?;

    let recovered = recover_volume(context, *survivor, claim, &successor, timeout).await;
    let recovered = recovered.map_err(|Failure(why)| {
        let mark = context.mark_name();
        Failure(format!(
            "{why}. Until this command succeeds, no node of cluster {cluster} will start, because the ConfigMap {mark} \
             lists it as abandoned. If it fails again in the same way, continue without this volume: --give-up {survivor}"
        ))
    })?;

    let new = recovered.new_cluster.unwrap_or_default();
    context.set_mark(&new).await?;
    Ok(new)
}

/// Archives the data on the volumes that do not continue, and returns the slots for which that failed.
async fn set_aside(
    context: &Context,
    plan: &RecoveryPlan,
    choice: &Choice,
    timeout: Duration,
    progress: &mut Progress,
) -> Vec<u32> {
    let mut stuck = Vec::new();
    for &ordinal in choice.aside.iter().chain(&plan.given_up) {
        let Some(claim) = plan.claim(ordinal) else { continue };
        let timeout = if plan.given_up.contains(&ordinal) { timeout.min(GIVEN_UP_TIMEOUT) } else { timeout };
        match MaintenancePod::new(context, ordinal, claim).run(&["set-aside", "--yes"], timeout).await {
            Ok(output) => progress.say(&format!("slot {ordinal}: {}", output.trim())),
            Err(Failure(why)) => {
                stuck.push(ordinal);
                progress.say(&format!(
                    "slot {ordinal} could not be set aside ({why}). Its node will exit when it detects that its cluster was \
                     abandoned. When you no longer need the data on its volume, delete the claim and the Pod"
                ));
            }
        }
    }
    stuck
}

/// Scales a recovered or restored cluster up to `replicas`, and waits until every member is a healthy voter,
/// except those whose slots are listed in `stuck`.
pub(crate) async fn start_cluster(
    context: &Context,
    replicas: u32,
    stuck: &[u32],
    timeout: Duration,
    progress: &mut Progress,
) -> Outcome<()> {
    progress.say(&format!("starting {replicas} Pods"));
    context.set_replicas(replicas).await?;

    let leads = |seen: &Observed| seen.leader().is_some();
    progress.wait(context, "the recovered member to become leader", timeout, leads).await?;
    progress.say("the cluster serves requests again");

    let joined = |seen: &Observed| {
        let mut joining = (0..replicas).filter(|slot| !stuck.contains(slot));
        let healthy: Vec<u32> = seen.leader().into_iter().flat_map(healthy_slots).collect();
        joining.all(|slot| healthy.contains(&slot))
    };
    let seen = progress.wait(context, "the other members to join", timeout, joined).await?;
    progress.say(&format!("done: {}", seen.summary()));
    Ok(())
}

fn healthy_slots(leader: &ClusterAnswer) -> impl Iterator<Item = u32> {
    leader.members.iter().filter(|member| is_healthy_voter(member)).map(|member| member.slot)
}

/// Inspects a volume in a maintenance Pod without modifying it.
pub(crate) async fn inspect(
    context: &Context,
    ordinal: u32,
    claim: &str,
    timeout: Duration,
) -> Outcome<RecoveryLook> {
    let output = MaintenancePod::new(context, ordinal, claim).run(&["recover", "--json"], timeout).await?;
    let not_understood =
        |error| Failure(format!("cannot parse the inspection report ({error}): {}", output.trim()));
    serde_json::from_str(&output).map_err(not_understood)
}

/// Generates a random, non-zero ID for a new cluster.
fn new_cluster_id() -> Outcome<String> {
    match getrandom::u64() {
        Ok(id) => Ok(format!("{:016x}", id.max(1))),
        Err(error) => Err(Failure(format!("cannot get random bytes for the new cluster's id: {error}"))),
    }
}

/// Converts a volume into a single-member cluster with the ID `successor`.
async fn recover_volume(
    context: &Context,
    ordinal: u32,
    claim: &str,
    successor: &str,
    timeout: Duration,
) -> Outcome<RecoveryAnswer> {
    let arguments = ["recover", "--json", "--yes", "--new-cluster", successor];
    let output = MaintenancePod::new(context, ordinal, claim).run(&arguments, timeout).await?;
    let done: RecoveryAnswer = serde_json::from_str(&output).map_err(|error| {
        Failure(format!("cannot parse the recovery report of slot {ordinal} ({error}): {output}"))
    })?;
    match done.new_cluster {
        Some(_) => Ok(done),
        None => Err(Failure(format!("slot {ordinal} was not recovered: {output}"))),
    }
}

/// Lists the Pods that have not terminated, with advice on how to remove those Pods.
fn describe_stuck_pods(observed: &Observed) -> String {
    let left: Vec<String> = observed.pods.iter().map(Pod::place).collect();
    format!(
        "Not stopped yet: Pod {}. {}; if its volume is also lost, exclude its slot with --give-up. Then run this again",
        left.join(", "),
        stuck_pod_advice("NAME")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_requires_no_leader_and_a_volume() {
        use crate::sample::installation;
        let lost = installation(3, "0 1? 2?", None);
        let found = plan(&lost, None, &[], Cause::QuorumLoss).unwrap();
        assert_eq!((found.claims.len(), found.replicas), (3, Some(3)));
        assert_eq!(found.responding, [LogPosition { slot: 0, term: 4, last_index: 100 }]);
        let text = found.to_string();
        assert!(text.contains("slot 0: term 4, last index 100") && text.contains("are discarded"), "{text}");
        let why =
            plan(&installation(3, "0 1 2", Some(1)), None, &[], Cause::QuorumLoss).unwrap_err().to_string();
        assert!(why.contains("slot 1 is the leader"), "{why}");
        let mut scaled_to_zero = Observed { pods: Vec::new(), ..installation(3, "0 1 2", None) };
        scaled_to_zero.set.as_mut().unwrap().replicas = 0;
        let found = plan(&scaled_to_zero, Some(5), &[], Cause::QuorumLoss).unwrap();
        assert_eq!(found.replicas, Some(5));
        assert!(found.to_string().contains("start it with `scale`"), "{found}");
        assert_eq!(plan(&scaled_to_zero, None, &[], Cause::QuorumLoss).unwrap().replicas, None);
        let mut deleting = lost.clone();
        deleting.set.as_mut().unwrap().deletes_volumes = true;
        assert!(plan(&deleting, None, &[], Cause::QuorumLoss).unwrap_err().to_string().contains("is Delete"));
        let given_up = plan(&lost, None, &[2], Cause::QuorumLoss).unwrap().to_string();
        assert!(given_up.contains("data-balsa-1;") && given_up.contains("slot 2 is excluded"), "{given_up}");
        assert!(
            plan(&lost, None, &[7], Cause::QuorumLoss)
                .unwrap_err()
                .to_string()
                .contains("no volume of slot 7")
        );
        assert!(
            plan(&lost, None, &[0, 1, 2], Cause::QuorumLoss)
                .unwrap_err()
                .to_string()
                .contains("restore a backup")
        );
        assert!(plan(&Observed { claims: Vec::new(), ..lost }, None, &[], Cause::QuorumLoss).is_err());
    }

    #[test]
    fn rejects_recovery_while_a_quorum_may_exist() {
        use crate::sample::installation;
        let rejected =
            |observed: &Observed| plan(observed, None, &[], Cause::QuorumLoss).unwrap_err().to_string();
        let forbidden = |observed: &mut Observed| {
            for pod in &mut observed.pods {
                (pod.view, pod.request_error) = (None, Some("pods/proxy is forbidden".into()));
            }
        };
        // Recovery is rejected if the cluster is healthy but this tool's requests to the nodes are forbidden.
        let mut unasked = installation(3, "0 1 2", Some(1));
        forbidden(&mut unasked);
        let why = rejected(&unasked);
        assert!(why.contains("Pod 0 is ready") && why.contains("pods/proxy is forbidden"), "{why}");
        // Recovery is rejected if requests to the nodes are forbidden and no Pod is ready.
        let mut unknown = installation(3, "0 1 2", None);
        forbidden(&mut unknown);
        let why = rejected(&unknown);
        assert!(why.contains("no node is reachable") && why.contains("forbidden"), "{why}");
        // Recovery is rejected if a quorum of nodes responds but none leads, because an election is in
        // progress.
        let why = rejected(&installation(3, "0 1 2?", None));
        assert!(why.contains("2 of 3 voters respond"), "{why}");
        // Recovery is rejected if the cluster was only scaled up from zero to fewer Pods than a quorum needs.
        let mut few = installation(3, "0 1? 2?", None);
        few.set.as_mut().unwrap().replicas = 1;
        few.pods.truncate(1);
        assert!(rejected(&few).contains("`scale 3`"));
    }

    /// Returns whether a recovery may start in a cluster of three without a leader, after `edit`.
    fn may_recover(members: &str, edit: impl FnOnce(&mut Observed)) -> bool {
        let mut observed = crate::sample::installation(3, members, None);
        edit(&mut observed);
        plan(&observed, None, &[], Cause::QuorumLoss).is_ok()
    }

    #[test]
    fn rolled_back_volumes_are_recovered_despite_a_quorum_but_never_deleted() {
        let mut observed = crate::sample::installation(3, "0 1 2", Some(0));
        assert!(plan(&observed, None, &[], Cause::Rollback).is_ok());

        observed.set.as_mut().unwrap().deletes_volumes = true;
        assert!(plan(&observed, None, &[], Cause::Rollback).is_err());
    }

    #[test]
    fn a_node_that_runs_no_member_does_not_count_towards_a_quorum() {
        assert!(!may_recover("0 1 2?", |_| {}));
        assert!(may_recover("0 1 2?", |seen| seen.pods[1].view.as_mut().unwrap().phase = Phase::Joining));
    }

    #[test]
    fn a_silent_node_may_lead_unless_its_pod_has_failed_or_is_terminating() {
        assert!(!may_recover("0? 1? 2?", |_| {}));
        assert!(may_recover("0? 1? 2?", |seen| {
            seen.pods.iter_mut().for_each(|pod| pod.problem = Some("CrashLoopBackOff".into()));
        }));
        assert!(may_recover("0? 1? 2?", |seen| seen
            .pods
            .iter_mut()
            .for_each(|pod| pod.being_deleted = true)));
    }

    #[test]
    fn a_voter_beyond_the_replica_count_blocks_a_recovery_only_while_it_has_a_volume() {
        fn scale(observed: &mut Observed, replicas: u32) {
            observed.set.as_mut().unwrap().replicas = replicas;
        }
        assert!(!may_recover("0 1? 2?", |seen| scale(seen, 2)));
        assert!(may_recover("0 1? 2?", |seen| {
            scale(seen, 2);
            seen.claims[2].bound = false;
        }));
        assert!(may_recover("0 1? 2?", |seen| {
            scale(seen, 2);
            seen.claims.truncate(2);
        }));
        assert!(may_recover("0 1? 2?", |seen| scale(seen, 0)), "the last Pods are still stopping");
    }
}
