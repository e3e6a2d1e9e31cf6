//! Selects the volume from which to recover a cluster that has lost its quorum. This module performs no I/O.

use super::Cause;
use crate::observed::BootstrapMark;
use crate::{Failure, Outcome};
use balsa_wire::cluster::quorum_size;
use balsa_wire::repair::{RecoveryAnswer, RecoveryLook};
use std::cmp::Reverse;

/// The recovery decision: the volume to continue from, and the volumes whose data is archived.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Choice {
    /// The slot (Pod ordinal) of the volume that the recovered cluster continues from.
    pub(super) survivor: u32,
    /// The ID of the cluster that the surviving volume belongs to.
    pub(super) cluster: String,
    /// Whether the chosen volume must be converted into a single-member cluster. If false, the surviving
    /// volumes form a quorum and their Pods only need to be restarted.
    pub(super) needs_recovery: bool,
    /// The ID of the new cluster, if an interrupted recovery has already assigned that ID.
    pub(super) successor: Option<String>,
    /// The IDs of the clusters to mark as abandoned, so that their nodes never start again.
    pub(super) abandoned: Vec<String>,
    /// The slots (Pod ordinals) whose data is archived, so that their nodes join as new members.
    pub(super) aside: Vec<u32>,
    /// The number of members of the cluster that lost its quorum, inferred from the volumes.
    size: u32,
    /// The minimum replica count that gives each voter with a surviving volume its Pod.
    size_min: u32,
}

impl Choice {
    /// Returns the number of Pods to start: `wanted` or the old cluster's size, but at least enough for the
    /// surviving voters.
    pub(super) fn replicas(&self, wanted: Option<u32>) -> u32 {
        wanted.unwrap_or(self.size).max(self.size_min)
    }
}

/// A volume that holds a member's data.
#[derive(Clone, Copy)]
struct Volume<'a> {
    slot: u32,
    found: &'a RecoveryAnswer,
    /// Whether an interrupted recovery had already chosen this volume.
    begun: bool,
}

impl Volume<'_> {
    fn holds(&self, voter: &str) -> bool {
        self.found.node == voter
    }
}

/// How recent a volume's data is. The fields are compared in order, and the highest rank wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Whether the volume's cluster was not abandoned.
    is_active: bool,
    /// Whether the cluster was abandoned, but the bootstrap mark names it. Among abandoned clusters, that one
    /// was active last.
    was_active_last: bool,
    /// The cluster's generation, which grows with each recovery. The higher generation has all the data,
    /// regardless of Raft terms.
    generation: Option<u64>,
    /// Whether the bootstrap mark names the cluster.
    is_marked: bool,
    /// The term and index of the last log entry, as in a Raft election (thesis 3.6.1).
    last_entry: (u64, u64),
}

impl Rank {
    fn of(volume: &Volume<'_>, volumes: &[Volume<'_>], mark: &BootstrapMark) -> Rank {
        let RecoveryAnswer { cluster, last_term, last_index, .. } = volume.found;
        let is_active = !mark.gave_up(cluster);
        let is_marked = mark.cluster.as_ref() == Some(cluster);

        // Use the highest generation on any volume of the cluster, because some members may not have reached
        // it.
        let of_cluster = volumes.iter().filter(|other| other.found.cluster == *cluster);
        let generation = of_cluster.map(|other| other.found.generation).max();

        let was_active_last = !is_active && is_marked;
        Rank { is_active, was_active_last, generation, is_marked, last_entry: (*last_term, *last_index) }
    }
}

/// Chooses the volume to continue from by its [`Rank`], and decides whether it needs a recovery.
///
/// Fails if a volume could not be inspected, because it might hold the most recent data, or if the user
/// has to resolve a conflict.
pub(super) fn choose(
    inspections: &[(u32, Outcome<RecoveryLook>)],
    mark: &BootstrapMark,
    cause: Cause,
) -> Outcome<Choice> {
    let volumes = member_volumes(inspections)?;
    let survivor = select_survivor(&volumes, mark)?;
    let cluster = &survivor.found.cluster;
    if cause == Cause::QuorumLoss {
        reject_superseded(cluster, mark)?;
    }

    // Always finish an interrupted recovery, even if the surviving volumes form a quorum. `select_survivor`
    // ensures that no volume has more recent data than the one that the recovery chose.
    let is_quorum = cause == Cause::QuorumLoss && !survivor.begun && has_quorum(&volumes, survivor.found);
    let successor = survivor.found.new_cluster.clone().filter(|_| survivor.begun);

    // Every known cluster is abandoned, except the one that is restarted or created.
    let mut abandoned = known_clusters(&volumes, mark);
    abandoned.retain(|other| {
        let is_restarted = is_quorum && other == cluster;
        !is_restarted && successor.as_ref() != Some(other)
    });

    // A restart keeps all volumes of the cluster, and a recovery only the survivor's.
    let is_own =
        |slot: u32| volumes.iter().any(|volume| volume.slot == slot && volume.found.cluster == *cluster);
    let stays = |slot: u32| if is_quorum { is_own(slot) } else { slot == survivor.slot };
    let aside = inspections.iter().map(|(slot, _)| *slot).filter(|slot| !stays(*slot)).collect();

    let size_min = if is_quorum { replicas_for_voters(&volumes, survivor.found) } else { survivor.slot + 1 };
    Ok(Choice {
        survivor: survivor.slot,
        cluster: cluster.clone(),
        needs_recovery: !is_quorum,
        successor,
        abandoned,
        aside,
        size: former_size(&volumes, inspections),
        size_min,
    })
}

/// Returns the volumes that hold a member's data. Fails if any volume could not be inspected.
fn member_volumes(inspections: &[(u32, Outcome<RecoveryLook>)]) -> Outcome<Vec<Volume<'_>>> {
    let mut volumes = Vec::new();
    let mut uninspected = Vec::new();
    for (slot, inspection) in inspections {
        match inspection {
            Ok(RecoveryLook::Member(found)) => volumes.push(Volume { slot: *slot, found, begun: false }),
            Ok(RecoveryLook::Begun(found)) => volumes.push(Volume { slot: *slot, found, begun: true }),
            Ok(RecoveryLook::Restoring | RecoveryLook::Nothing { .. }) => {}
            Err(Failure(why)) => uninspected.push((*slot, why)),
        }
    }

    if !uninspected.is_empty() {
        return Err(uninspected_error(&uninspected));
    }
    Ok(volumes)
}

/// Returns the volume that an interrupted recovery chose, or else the one with the highest rank and the
/// lowest slot.
fn select_survivor<'a>(volumes: &[Volume<'a>], mark: &BootstrapMark) -> Outcome<Volume<'a>> {
    let rank = |volume: &Volume<'_>| Rank::of(volume, volumes, mark);
    let sort_key = |volume: &&Volume<'_>| (rank(volume), Reverse(volume.slot));
    let Some(best) = volumes.iter().max_by_key(sort_key) else {
        return Err(aborted(
            "no volume holds recoverable data",
            "start the Pods with `scale`, or restore a backup",
        ));
    };
    let Some(begun) = volumes.iter().filter(|volume| volume.begun).max_by_key(sort_key) else {
        return Ok(*best);
    };

    // Finishing the interrupted recovery must discard neither more recent data nor a second such recovery.
    let conflicts =
        |other: &&Volume<'_>| other.slot != begun.slot && (other.begun || rank(other) > rank(begun));
    match volumes.iter().find(conflicts) {
        Some(other) => Err(conflict_error(begun.slot, other.slot, &other.found.cluster)),
        None => Ok(*begun),
    }
}

/// Fails if `cluster` was abandoned and the marked cluster was in use after it. Returning to `cluster` would
/// silently discard the writes of the marked one.
fn reject_superseded(cluster: &str, mark: &BootstrapMark) -> Outcome<()> {
    // The list of abandoned clusters is in chronological order, so a later position means that the cluster
    // was active more recently.
    let position = |wanted: &str| mark.given_up.iter().position(|given_up| given_up == wanted);
    let Some(abandoned_at) = position(cluster) else { return Ok(()) };
    let Some(active) = mark.cluster.as_deref().filter(|active| *active != cluster) else { return Ok(()) };

    if position(active).is_none_or(|active_at| active_at > abandoned_at) {
        return Err(aborted(
            &format!(
                "cluster {active} was in use after cluster {cluster} was abandoned, and none of its volumes is left: \
                 everything written since then would be lost"
            ),
            &format!(
                "bring back one of its volumes, or restore a backup. To return to {cluster} anyway, remove it from \
                 `given_up` in the installation's `-founding` ConfigMap"
            ),
        ));
    }
    Ok(())
}

/// Returns whether the volumes form a quorum of the survivor's configuration. During joint consensus, that
/// takes a majority of both the incoming and the outgoing voters (Raft thesis 4.3).
fn has_quorum(volumes: &[Volume<'_>], survivor: &RecoveryAnswer) -> bool {
    let is_majority = |voters: &[String]| {
        let has_volume = |voter: &&String| volumes.iter().any(|volume| volume.holds(voter));
        voters.iter().filter(has_volume).count() >= quorum_size(voters.len())
    };
    is_majority(&survivor.voters) && (survivor.outgoing.is_empty() || is_majority(&survivor.outgoing))
}

/// Returns the clusters that a volume or the mark names. The most recently active ones come last, to keep the
/// mark's list of abandoned clusters in chronological order.
fn known_clusters(volumes: &[Volume<'_>], mark: &BootstrapMark) -> Vec<String> {
    let mut clusters: Vec<String> = volumes.iter().map(|volume| volume.found.cluster.clone()).collect();
    clusters.extend(mark.cluster.iter().chain(&mark.successor).cloned());
    clusters.sort_by_key(|id| {
        (mark.successor.as_ref() == Some(id), mark.cluster.as_ref() == Some(id), id.clone())
    });
    clusters.dedup();
    clusters
}

/// Returns the lowest replica count that gives a Pod to each of the survivor's voters that still has a
/// volume.
fn replicas_for_voters(volumes: &[Volume<'_>], survivor: &RecoveryAnswer) -> u32 {
    let RecoveryAnswer { voters, outgoing, .. } = survivor;
    let voting =
        volumes.iter().filter(|volume| voters.iter().chain(outgoing).any(|voter| volume.holds(voter)));
    voting.map(|volume| volume.slot + 1).max().unwrap_or(1)
}

/// Infers the old cluster's size from its voters. A single voter may be the result of an interrupted
/// recovery, so the highest slot decides in that case.
fn former_size(volumes: &[Volume<'_>], inspections: &[(u32, Outcome<RecoveryLook>)]) -> u32 {
    let voters = volumes.iter().map(|volume| volume.found.voters.len()).max();
    match voters.map(u32::try_from) {
        Some(Ok(size @ 2..)) => size,
        _ => inspections.iter().map(|(slot, _)| slot + 1).max().unwrap_or(1),
    }
}

fn conflict_error(begun: u32, other: u32, cluster: &str) -> Failure {
    let what = format!(
        "slot {begun} holds an unfinished recovery, but slot {other}, of cluster {cluster}, has more recent data or \
         was in use later"
    );
    let next = format!(
        "pass --give-up {begun} to exclude the first volume, or --give-up {other} to exclude the second"
    );
    aborted(&what, &next)
}

fn uninspected_error(uninspected: &[(u32, &String)]) -> Failure {
    let reasons: Vec<String> = uninspected.iter().map(|(slot, why)| format!("slot {slot} ({why})")).collect();
    let slots: Vec<String> = uninspected.iter().map(|(slot, _)| slot.to_string()).collect();
    let what = format!(
        "some volumes could not be inspected, and might hold the most recent data: {}",
        reasons.join(", ")
    );
    let next = format!(
        "retry when the volumes are available, or continue without their data by passing --give-up {}",
        slots.join(",")
    );
    aborted(&what, &next)
}

fn aborted(what: &str, next: &str) -> Failure {
    Failure(format!("{what}. All Pods are stopped, and nothing else was changed: {next}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    type Inspection = (u32, Outcome<RecoveryLook>);

    fn response(cluster: &str, slot: u32, generation: u64, last: (u64, u64)) -> RecoveryAnswer {
        RecoveryAnswer {
            cluster: cluster.into(),
            node: format!("{cluster}{slot}"),
            last_term: last.0,
            last_index: last.1,
            generation,
            voters: (0..5).map(|slot| format!("{cluster}{slot}")).collect(),
            ..RecoveryAnswer::default()
        }
    }

    fn member(cluster: &str, slot: u32, generation: u64, last: (u64, u64)) -> Inspection {
        (slot, Ok(RecoveryLook::Member(response(cluster, slot, generation, last))))
    }

    fn begun(cluster: &str, slot: u32, last: (u64, u64)) -> Inspection {
        let successor = Some(format!("heir-of-{cluster}"));
        let left = RecoveryAnswer { new_cluster: successor, ..response(cluster, slot, 0, last) };
        (slot, Ok(RecoveryLook::Begun(left)))
    }

    /// Returns a volume whose member is the only voter of its cluster, as after a recovery.
    fn alone(cluster: &str, slot: u32) -> Inspection {
        let voters = vec![format!("{cluster}{slot}")];
        let response = RecoveryAnswer { voters, ..response(cluster, slot, 1, (5, 1_000_000_000_000)) };
        (slot, Ok(RecoveryLook::Member(response)))
    }

    fn nothing(slot: u32) -> Inspection {
        (slot, Ok(RecoveryLook::Nothing { why: "it is blank".into() }))
    }

    fn mark(cluster: &str, given_up: &[&str]) -> BootstrapMark {
        let given_up = given_up.iter().map(|id| (*id).to_owned()).collect();
        BootstrapMark { cluster: Some(cluster.into()), given_up, successor: None }
    }

    fn error_of(inspections: &[Inspection], mark: &BootstrapMark) -> String {
        choose(inspections, mark, Cause::QuorumLoss).unwrap_err().to_string()
    }

    #[test]
    fn rolled_back_volumes_always_become_a_new_cluster() {
        let volumes = [member("a", 0, 0, (4, 7)), member("a", 1, 0, (4, 9)), member("a", 2, 0, (4, 8))];
        assert!(!choose(&volumes, &mark("a", &[]), Cause::QuorumLoss).unwrap().needs_recovery);
        // The second mark is left by an earlier restore of the same snapshots.
        for mark in [mark("a", &[]), mark("b", &["a"])] {
            let chosen = choose(&volumes, &mark, Cause::Rollback).unwrap();
            assert_eq!((chosen.survivor, chosen.needs_recovery, chosen.aside), (1, true, vec![0, 2]));
            assert!(chosen.abandoned.contains(&mark.cluster.unwrap()));
        }
    }

    #[test]
    fn chooses_the_most_recent_volume() {
        let first = mark("a", &[]);
        let a = |slot, term, index| member("a", slot, 0, (term, index));
        let chosen = choose(&[a(0, 3, 9), a(1, 4, 7)], &first, Cause::QuorumLoss).unwrap();
        assert_eq!((chosen.survivor, chosen.aside.clone(), chosen.needs_recovery), (1, vec![0], true));
        assert_eq!((chosen.cluster.as_str(), chosen.abandoned.clone()), ("a", vec!["a".to_owned()]));
        assert_eq!((chosen.replicas(None), chosen.replicas(Some(1)), chosen.replicas(Some(7))), (5, 2, 7));
        let chosen = choose(&[nothing(0), a(1, 4, 8), a(2, 4, 8)], &first, Cause::QuorumLoss).unwrap();
        assert_eq!((chosen.survivor, chosen.aside), (1, vec![0, 2]));
        assert!(error_of(&[nothing(0)], &first).contains("no volume holds"));
        let why = error_of(&[a(0, 3, 9), (1, Err(Failure("its log is damaged".into())))], &first);
        assert!(why.contains("slot 1 (its log is damaged)") && why.contains("--give-up 1"), "{why}");
    }

    #[test]
    fn a_later_generation_and_the_marked_cluster_come_before_terms() {
        let (old, new) = (member("a", 1, 0, (9, 5_000)), member("b", 0, 1, (6, 1_000_000_000_100)));
        let chosen = choose(&[new, old], &BootstrapMark::default(), Cause::QuorumLoss).unwrap();
        assert_eq!((chosen.survivor, chosen.abandoned), (0, vec!["a".to_owned(), "b".to_owned()]));
        let (this, that) = (member("b", 0, 1, (6, 100)), member("c", 1, 1, (9, 200)));
        assert_eq!(choose(&[this, that], &mark("b", &[]), Cause::QuorumLoss).unwrap().survivor, 0);
        // Among volumes of one cluster, the Raft term takes precedence over the generation (recovery
        // counter).
        let (this, that) = (member("b", 0, 62, (6, 100)), member("b", 1, 63, (5, 200)));
        assert_eq!(choose(&[this, that], &mark("b", &[]), Cause::QuorumLoss).unwrap().survivor, 0);
        // A volume of an abandoned cluster ranks last for recovery, regardless of its data.
        let (stray, is_active) = (member("a", 1, 1, (9, 5_000)), member("b", 0, 0, (1, 1)));
        assert_eq!(choose(&[is_active, stray], &mark("b", &["a"]), Cause::QuorumLoss).unwrap().survivor, 0);
    }

    #[test]
    fn a_quorum_of_volumes_needs_no_recovery() {
        let a = |slot| member("a", slot, 0, (4, 8));
        let first = mark("a", &[]);
        let whole = choose(&[a(0), a(1), a(4), nothing(3)], &first, Cause::QuorumLoss).unwrap();
        assert_eq!((whole.needs_recovery, whole.aside.clone(), whole.abandoned.len()), (false, vec![3], 0));
        assert_eq!(
            (whole.replicas(None), whole.replicas(Some(1))),
            (5, 5),
            "the member at the highest slot needs its Pod"
        );
        assert!(choose(&[a(0), a(1)], &first, Cause::QuorumLoss).unwrap().needs_recovery);
        // During joint consensus, both the incoming and the outgoing voters need a quorum.
        let mut joint = a(2);
        if let Ok(RecoveryLook::Member(response)) = &mut joint.1 {
            response.last_index = 9;
            response.outgoing = ["a1", "a2", "a9"].map(str::to_owned).into();
        }
        assert!(!choose(&[a(0), a(1), joint.clone()], &first, Cause::QuorumLoss).unwrap().needs_recovery);
        assert!(
            choose(&[a(0), a(3), joint], &first, Cause::QuorumLoss).unwrap().needs_recovery,
            "only a2 of the outgoing voters"
        );
        // An uncommitted scale-down still needs the Pods of the members that it would remove.
        let scaled_in = [0, 1, 3, 4].map(|slot| {
            let ids = |slots: [u32; 3]| slots.map(|slot| format!("a{slot}")).to_vec();
            let (voters, outgoing) = (ids([0, 1, 2]), ids([2, 3, 4]));
            let response = RecoveryAnswer { voters, outgoing, ..response("a", slot, 0, (4, 8)) };
            (slot, Ok(RecoveryLook::Member(response)))
        });
        let whole = choose(&scaled_in, &first, Cause::QuorumLoss).unwrap();
        assert_eq!((whole.needs_recovery, whole.replicas(Some(3))), (false, 5));
    }

    #[test]
    fn resumes_an_interrupted_recovery() {
        let a = |slot| member("a", slot, 0, (4, 8));
        // The first recovery attempt is interrupted before, during and after converting the chosen volume,
        // and after archiving the data of the other volumes.
        let given_up = mark("a", &["a"]);
        assert!(choose(&[a(0), a(1)], &given_up, Cause::QuorumLoss).unwrap().needs_recovery);
        let middle = choose(&[a(0), begun("a", 1, (4, 8))], &given_up, Cause::QuorumLoss).unwrap();
        assert_eq!((middle.survivor, middle.needs_recovery, middle.aside.clone()), (1, true, vec![0]));
        assert_eq!((middle.successor.as_deref(), middle.replicas(None)), (Some("heir-of-a"), 5));
        let behind = choose(&[a(0), a(1), alone("b", 2)], &given_up, Cause::QuorumLoss).unwrap();
        assert_eq!((behind.survivor, behind.needs_recovery, behind.aside.clone()), (2, false, vec![0, 1]));
        assert_eq!(behind.replicas(None), 5, "as many as there were voters");
        assert_eq!((behind.cluster.as_str(), behind.abandoned), ("b", vec!["a".to_owned()]));
        let end = choose(
            &[nothing(0), nothing(1), alone("b", 2), nothing(3)],
            &mark("b", &["a"]),
            Cause::QuorumLoss,
        )
        .unwrap();
        assert_eq!((end.needs_recovery, end.aside.clone(), end.replicas(None)), (false, vec![0, 1, 3], 4));
    }

    #[test]
    fn abandons_a_successor_whose_volume_is_missing() {
        let uninspected = BootstrapMark { successor: Some("b".into()), ..mark("a", &["a"]) };
        let a = |slot| member("a", slot, 0, (4, 8));
        let again = choose(&[a(1)], &uninspected, Cause::QuorumLoss).unwrap();
        assert_eq!((again.needs_recovery, again.abandoned), (true, vec!["a".to_owned(), "b".to_owned()]));
        let quorum = choose(&[a(1), a(2), a(3)], &uninspected, Cause::QuorumLoss).unwrap();
        assert_eq!((quorum.needs_recovery, quorum.abandoned), (false, vec!["b".to_owned()]));
        let seen = choose(&[a(1), alone("b", 0)], &uninspected, Cause::QuorumLoss).unwrap();
        assert_eq!((seen.cluster.as_str(), seen.abandoned), ("b", vec!["a".to_owned()]));
        let mut begun = [a(1), begun("a", 0, (4, 8))];
        if let Ok(RecoveryLook::Begun(left)) = &mut begun[1].1 {
            left.new_cluster = Some("b".into());
        }
        assert_eq!(choose(&begun, &uninspected, Cause::QuorumLoss).unwrap().abandoned, ["a"]);
        // An interrupted recovery is finished even if a quorum is available again, unless a volume has more
        // recent data.
        let back = [a(0), a(1), a(2), a(3)];
        let [_, one, two, three] = back;
        let ended = choose(&[begun[1].clone(), one, two, three], &uninspected, Cause::QuorumLoss).unwrap();
        assert_eq!((ended.needs_recovery, ended.survivor, ended.successor.as_deref()), (true, 0, Some("b")));
        assert_eq!(ended.aside, [1, 2, 3]);
    }

    #[test]
    fn prefers_the_marked_cluster_among_abandoned_ones() {
        let both = mark("a", &["a", "b"]);
        let back = choose(&[member("a", 0, 0, (4, 8)), alone("b", 1)], &both, Cause::QuorumLoss).unwrap();
        assert_eq!((back.survivor, back.needs_recovery), (0, true));
        assert_eq!(
            choose(&[begun("a", 0, (4, 8)), alone("b", 1)], &both, Cause::QuorumLoss).unwrap().survivor,
            0
        );
        // The stale volume of a removed member does not increase the replica count.
        let stale = [0, 1, 2, 7].map(|slot| member("a", slot, 0, (4, 8)));
        assert_eq!(choose(&stale, &mark("a", &[]), Cause::QuorumLoss).unwrap().replicas(Some(3)), 3);
    }

    #[test]
    fn interrupted_recovery_conflicts_with_newer_data() {
        let given_up = mark("a", &["a"]);
        let why = error_of(&[member("a", 0, 0, (4, 9)), begun("a", 1, (4, 8))], &given_up);
        assert!(why.contains("--give-up 1") && why.contains("--give-up 0"), "{why}");
        let why = error_of(&[begun("a", 0, (4, 8)), begun("a", 1, (4, 9))], &given_up);
        assert!(why.contains("slot 1 holds") && why.contains("slot 0"), "{why}");
        let why = error_of(&[begun("a", 0, (9, 9)), member("b", 1, 0, (1, 1))], &mark("b", &["a"]));
        assert!(why.contains("cluster b"), "{why}");
    }

    #[test]
    fn rejects_implicit_rollback_to_an_abandoned_cluster() {
        let a = |slot| member("a", slot, 0, (4, 8));
        for inspections in [vec![a(0)], vec![a(0), a(1), a(2)]] {
            let why = error_of(&inspections, &mark("b", &["a"]));
            assert!(
                why.contains("cluster b was in use after cluster a") && why.contains("`given_up`"),
                "{why}"
            );
            let unfinished = error_of(&inspections, &mark("b", &["a", "b"]));
            assert!(
                unfinished.contains("cluster b was in use after"),
                "given up by an interrupted run: {unfinished}"
            );
            let back = choose(&inspections, &mark("b", &[]), Cause::QuorumLoss).unwrap();
            assert!(back.abandoned.contains(&"b".to_owned()), "{back:?}");
        }
    }

    #[test]
    fn a_later_generation_comes_before_an_outdated_mark() {
        let volumes = [member("a", 0, 0, (9, 9)), member("b", 1, 1, (1, 1))];
        assert_eq!(choose(&volumes, &mark("a", &[]), Cause::QuorumLoss).unwrap().survivor, 1);
    }

    #[test]
    fn a_cluster_that_was_abandoned_after_the_marked_one_can_be_recovered() {
        let chosen = choose(&[member("b", 0, 1, (1, 1))], &mark("a", &["a", "b"]), Cause::QuorumLoss);
        assert_eq!(chosen.unwrap().cluster, "b");
    }

    #[test]
    fn only_more_than_half_of_the_voters_are_a_quorum() {
        let needs_recovery = |slots: &[u32]| {
            let volume = |slot: &u32| -> Inspection {
                let voters = ["a0", "a1", "a2", "a3"].map(str::to_owned).into();
                let found = RecoveryAnswer { voters, ..response("a", *slot, 0, (4, 8)) };
                (*slot, Ok(RecoveryLook::Member(found)))
            };
            let volumes = Vec::from_iter(slots.iter().map(volume));
            choose(&volumes, &mark("a", &[]), Cause::QuorumLoss).unwrap().needs_recovery
        };
        assert!(!needs_recovery(&[0, 1, 2]));
        assert!(needs_recovery(&[0, 1]));
        assert!(needs_recovery(&[0, 1, 7]), "slot 7 holds a removed member");
    }

    #[test]
    fn only_an_interrupted_recovery_reuses_its_cluster_id() {
        let found = RecoveryAnswer { new_cluster: Some("b".into()), ..response("a", 0, 0, (4, 8)) };
        let chosen = choose(&[(0, Ok(RecoveryLook::Member(found)))], &mark("a", &[]), Cause::QuorumLoss);
        assert_eq!(chosen.unwrap().successor, None);
    }
}
