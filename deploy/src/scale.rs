//! The `scale` command, which changes the replica count and waits until the cluster membership matches it. A
//! change that would lose the quorum is rejected.

use crate::context::Context;
use crate::observed::{Observed, is_healthy_voter};
use crate::progress::Progress;
use crate::{Failure, Outcome};
use balsa_wire::cluster::quorum_size;
use std::time::Duration;

/// The advice to print when the retention policy would make Kubernetes delete the volumes of scaled-down
/// Pods.
pub(crate) const RETENTION_ADVICE: &str = "the StatefulSet's persistentVolumeClaimRetentionPolicy.whenScaled is Delete. \
     Set it to Retain first, as in the chart";

/// A validated change of the replica count.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScalePlan {
    /// The current number of replicas.
    pub from: u32,
    /// The new number of replicas.
    pub to: u32,
    /// An optional warning about the new cluster size, printed before scaling.
    pub advice: Option<String>,
}

/// Plans a change to `to` replicas. Fails if the change could lose the quorum or delete all data.
pub fn plan(observed: &Observed, to: u32) -> Outcome<ScalePlan> {
    let reject = |why: String| Err(Failure(why));
    let Some(set) = &observed.set else {
        return reject(
            "there is no such StatefulSet: list them with `kubectl get statefulsets`, and pass --name".into(),
        );
    };
    if set.being_deleted {
        return reject("the StatefulSet is being deleted".into());
    }

    let from = set.replicas;
    if to == 0 && set.deletes_volumes {
        return reject(format!(
            "Kubernetes would delete every volume, and all data with it: {RETENTION_ADVICE}"
        ));
    }
    if to == 0 {
        let advice = "all Pods stop, and the cluster serves no requests. No member is removed, and all data is kept until you \
                      scale up again";
        return Ok(ScalePlan { from, to, advice: Some(advice.into()) });
    }

    if to < from {
        check_remaining_quorum(observed, from, to)?;
    }
    // For a managed cluster, this command is also the way to end a pause of the operator.
    if from == 0 && !set.is_managed {
        check_starting_quorum(observed, to)?;
    }

    let advice = match to {
        1 => Some("a single-node cluster tolerates no failures".to_owned()),
        even if even % 2 == 0 => Some(format!("{even} members tolerate no more failures than {}", even - 1)),
        _ => None,
    };
    Ok(ScalePlan { from, to, advice })
}

/// Fails unless there is a leader to remove members, and the members below slot `to` have a healthy majority.
fn check_remaining_quorum(observed: &Observed, from: u32, to: u32) -> Outcome<()> {
    if observed.leader().is_none() {
        return Err(Failure(format!(
            "there is no leader, so members cannot be removed, and stopping more Pods could lose the quorum. \
             Bring back the Pods of the current {from} replicas first, or see `{}`",
            observed.command("recover")
        )));
    }

    let staying: Vec<_> = observed.members().iter().filter(|member| member.slot < to).collect();
    let healthy = staying.iter().filter(|member| is_healthy_voter(member)).count();
    let needed = quorum_size(staying.len());
    if staying.is_empty() || healthy < needed {
        return Err(Failure(format!(
            "the {} remaining members would include only {healthy} healthy and up-to-date voters, and {needed} are needed: the \
             cluster would lose its quorum. `{}` shows what is wrong with the others",
            staying.len(),
            observed.command("status")
        )));
    }
    Ok(())
}

/// Fails if `to` Pods may be too few for the quorum of a stopped cluster. No node runs that could list the
/// members, so each volume counts as one.
fn check_starting_quorum(observed: &Observed, to: u32) -> Outcome<()> {
    let volumes = observed.volumes().len();
    let needed = quorum_size(volumes);
    if volumes > 0 && (to as usize) < needed {
        return Err(Failure(format!(
            "the cluster is scaled to zero and has {volumes} volumes. If they all belong to members, {needed} are needed for \
             a quorum, and without one no member can be removed. Start all of them with `scale {volumes}`, then scale down. \
             If the cluster had only {to} members, start it with `kubectl scale statefulset NAME --replicas={to}`"
        )));
    }
    Ok(())
}

/// Sets the replica count and waits until every Pod is a healthy voter, or until all Pods have stopped when
/// scaling to zero.
pub async fn execute(context: &Context, plan: &ScalePlan, timeout: Duration) -> Outcome<()> {
    let mut progress = Progress::start();
    if let Some(advice) = &plan.advice {
        progress.say(advice);
    }
    if plan.from != plan.to {
        progress.say(&format!("changing the replicas from {} to {}", plan.from, plan.to));
    }
    context.set_replicas(plan.to).await?;

    let to = plan.to;
    if to == 0 {
        let gone = |observed: &Observed| observed.pods.is_empty();
        progress.wait(context, "all Pods to stop", timeout, gone).await?;
        progress.say("all Pods have stopped; start them again with `scale N`");
        return Ok(());
    }

    let what = format!("all {to} members to be healthy voters");
    let settled = |observed: &Observed| observed.pods.len() == to as usize && observed.is_healthy(to);
    let seen = progress.wait(context, &what, timeout, settled).await?;
    if let Some(advice) = seen.helm_advice() {
        progress.say(&advice);
    }
    progress.say(&format!("done: {}", seen.summary()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::installation;

    #[test]
    fn rejects_only_unsafe_scaling() {
        // Test case columns: members, leader, current replicas, new replicas, expected advice or error.
        let table = [
            ("0 1 2", Some(0), 3, 5, Ok("")),
            ("0 1 2 3 4", Some(4), 5, 3, Ok("")),
            ("0 1 2", Some(0), 3, 1, Ok("tolerates no failures")),
            ("0 1 2", Some(0), 3, 4, Ok("failures than 3")),
            ("0 1 2", Some(0), 3, 0, Ok("all data is kept")),
            ("0 1 2", None, 3, 5, Ok("")), // Scaling up is safe without a leader.
            ("0 1 2", None, 3, 1, Err("there is no leader")),
            ("0 1? 2? 3 4", Some(4), 5, 3, Err("only 1 healthy and up-to-date voters, and 2 are needed")),
            ("0 1? 2 3 4", Some(4), 5, 3, Ok("")),
            ("0 1? 2", Some(0), 3, 2, Err("only 1 healthy and up-to-date voters, and 2 are needed")),
            ("0 1 2?", Some(0), 3, 2, Ok("no more failures than 1")),
            ("0l 1 2", Some(1), 3, 1, Err("only 0 healthy")),
            ("0< 1 2", Some(1), 3, 1, Err("only 0 healthy")),
        ];
        for (members, leader, from, to, expected) in table {
            let plan = plan(&installation(from, members, leader), to);
            match (&plan, expected) {
                (Ok(plan), Ok(advice)) => {
                    assert_eq!((plan.from, plan.to), (from, to));
                    let output = plan.advice.clone().unwrap_or_default();
                    assert!(
                        output.contains(advice) && output.is_empty() == advice.is_empty(),
                        "{members} to {to}: {output}"
                    );
                }
                (Err(Failure(why)), Err(words)) => assert!(why.contains(words), "{members} to {to}: {why}"),
                _ => panic!("{members} to {to}: {plan:?}"),
            }
        }
        let mut scaled_to_zero = installation(3, "0 1 2", None);
        scaled_to_zero.set.as_mut().unwrap().replicas = 0;
        scaled_to_zero.pods.clear();
        let why = plan(&scaled_to_zero, 1).unwrap_err().to_string();
        assert!(why.contains("2 are needed") && why.contains("with `scale 3`"), "{why}");
        assert!(plan(&scaled_to_zero, 2).is_ok() && plan(&scaled_to_zero, 3).is_ok());
        let mut deleting = installation(3, "0 1 2", Some(0));
        deleting.set.as_mut().unwrap().deletes_volumes = true;
        assert!(plan(&deleting, 0).unwrap_err().to_string().contains("all data with it"));
        assert!(plan(&deleting, 1).is_ok());
        let gone = Observed { set: None, ..installation(3, "0 1 2", Some(0)) };
        assert!(plan(&gone, 3).is_err());
    }

    #[test]
    fn a_stateful_set_that_is_being_deleted_is_not_scaled() {
        let mut observed = installation(3, "0 1 2", Some(0));
        observed.set.as_mut().unwrap().being_deleted = true;
        assert!(plan(&observed, 5).unwrap_err().to_string().contains("being deleted"));
    }

    #[test]
    fn only_a_stopped_unmanaged_cluster_must_start_a_majority_of_its_bound_volumes() {
        let with_five_volumes = |replicas: u32, is_managed: bool| Observed {
            set: Some(crate::observed::Set { replicas, is_managed, ..Default::default() }),
            pods: Vec::new(),
            ..installation(5, "", None)
        };
        assert!(plan(&with_five_volumes(0, false), 2).is_err());
        assert!(plan(&with_five_volumes(0, true), 2).is_ok());
        assert!(plan(&with_five_volumes(1, false), 2).is_ok());

        let mut three_bound = with_five_volumes(0, false);
        three_bound.claims[3..].iter_mut().for_each(|claim| claim.bound = false);
        assert!(plan(&three_bound, 2).is_ok());
    }
}
