//! Tests of the cluster health assessment: the overall verdict and the individual findings.

use super::*;
use balsa_wire::backup_status::{BackupStatus, NewestBackup};
use balsa_wire::cluster::{Health, Member, MembershipKind, Phase};
use balsa_wire::verdict::{Diagnostics, Fault, MemberFault, MemberLocation, Standing, Tone};

fn assess(
    cluster: &ClusterAnswer,
    standing: &[Standing],
    diagnostics: &Diagnostics,
    place: &Place,
) -> (Verdict, Vec<Finding>) {
    let mut facts = StatusFacts { place: place.clone(), ..StatusFacts::of(cluster.clone()) };
    (facts.cluster.standing, facts.cluster.diagnostics) = (standing.to_vec(), diagnostics.clone());
    let Diagnosis { verdict, findings } = diagnose(&facts);
    (verdict, findings)
}

fn judge(cluster: &ClusterAnswer, standing: &[Standing], place: &Place) -> (Verdict, Vec<Finding>) {
    assess(cluster, standing, &Diagnostics::default(), place)
}

/// Builds a node's view of a cluster. `members` has one character per member: `+` healthy, `?` unreachable,
/// `!` low on disk, `<` lagging.
fn seen(members: &str, leader: bool) -> ClusterAnswer {
    let member = |(slot, mark): (usize, char)| Member {
        id: slot.to_string(),
        slot: slot as u32,
        membership: MembershipKind::Voter,
        leader: leader && slot == 0,
        peer_address: format!("10.0.0.{slot}:3300"),
        client_address: format!("10.0.0.{slot}:3000"),
        match_index: None,
        lag: Some(if mark == '<' { 10_000 } else { 0 }),
        health: if mark == '?' { Health::Unreachable } else { Health::Healthy },
        version: None,
        feature_level: None,
        disk_low: mark == '!',
    };
    let mut cluster = ClusterAnswer::default();
    (cluster.cluster, cluster.node, cluster.leader) =
        (Some("c".into()), Some("0".into()), leader.then(|| "0".into()));
    (cluster.phase, cluster.caught_up, cluster.first_index, cluster.feature_level) =
        (Phase::Running, true, 1, 1);
    cluster.members = members.chars().enumerate().map(member).collect();
    cluster
}

fn standing(members: &str) -> Vec<Standing> {
    let one = |(slot, mark): (usize, char)| Standing {
        id: slot.to_string(),
        slot: slot as u32,
        heard_ms_ago: Some(if mark == '?' { 360_000 } else { 20 }),
        behind_ms: None,
        free_bytes: None,
    };
    members.chars().enumerate().map(one).collect()
}

#[test]
fn verdicts() {
    for (members, leader, tone, title, text) in [
        (
            "+",
            true,
            Tone::Good,
            "The cluster is healthy.",
            "One node holds every write. If its disk is lost, so is the data.",
        ),
        (
            "++",
            true,
            Tone::Good,
            "The cluster is healthy.",
            "Two nodes hold every write. The cluster cannot tolerate a failure.",
        ),
        (
            "+++",
            true,
            Tone::Good,
            "The cluster is healthy.",
            "Three nodes hold every write. The cluster can tolerate one failure.",
        ),
        (
            "+++++",
            true,
            Tone::Good,
            "The cluster is healthy.",
            "Five nodes hold every write. The cluster can tolerate two failures.",
        ),
        (
            "++?",
            true,
            Tone::Warning,
            "One node is unreachable. Writes continue.",
            "Until slot 2 is back, the cluster cannot tolerate another failure.",
        ),
        (
            "++++?",
            true,
            Tone::Warning,
            "One node is unreachable. Writes continue.",
            "The cluster can tolerate one more failure.",
        ),
        (
            "+++??",
            true,
            Tone::Warning,
            "Two nodes are unreachable. Writes continue.",
            "Until one of them is back, the cluster cannot tolerate another failure.",
        ),
        (
            "++!",
            true,
            Tone::Warning,
            "The disk of slot 2 is nearly full. Writes continue.",
            "Three nodes hold every write. The cluster can tolerate one failure.",
        ),
        (
            "++<",
            true,
            Tone::Warning,
            "Slot 2 is 10000 log entries behind. Writes continue.",
            "Three nodes hold every write. The cluster can tolerate one failure.",
        ),
        (
            "+++",
            false,
            Tone::Bad,
            "This node knows no leader.",
            "An election takes about a second. Other nodes may already know a leader.",
        ),
        (
            "!",
            false,
            Tone::Bad,
            "This node knows no leader.",
            "The disk of slot 0 is nearly full. A node without free space cannot be the leader.",
        ),
        (
            "+??",
            false,
            Tone::Bad,
            "Writes have stopped: this node cannot reach a quorum.",
            "It reaches only one of three nodes, including itself, and a quorum needs two. Check whether the others have a leader: \
                 10.0.0.1:3000, 10.0.0.2:3000.",
        ),
    ] {
        let (verdict, findings) = judge(&seen(members, leader), &standing(members), &Place::Machines);
        assert_eq!((verdict.tone, &*verdict.title, &*verdict.text), (tone, title, text), "{members}");
        let is_well = members.chars().all(|mark| mark == '+');
        assert_eq!(findings.is_empty(), is_well, "{members}: {findings:?}");
    }
}

/// Assesses the health of a cluster with a small store, in which the member in slot 1 has `fault`.
fn with_fault(members: &str, fault: Fault) -> (Verdict, Vec<Finding>) {
    let diagnostics =
        Diagnostics { faults: vec![MemberFault { id: "1".into(), fault }], store_bytes: Some(4_096) };
    assess(&seen(members, true), &standing(members), &diagnostics, &Place::Machines)
}

#[test]
fn a_full_disk_under_a_small_store_needs_a_larger_volume() {
    let (verdict, findings) = with_fault("+?+", Fault::DiskFull);
    assert_eq!(verdict.text, "Until slot 1 is healthy, the cluster cannot tolerate another failure.");
    let [Finding { code, steps, .. }] = &findings[..] else { panic!("{findings:?}") };
    assert_eq!(*code, FindingCode::QuorumAtRisk);
    assert!(steps.len() == 1 && steps[0].text.contains("enlarge the volume"), "{steps:?}");
}

#[test]
fn replacing_a_disk_is_not_offered_without_a_healthy_majority() {
    for (fault, tone) in [(Fault::DiskFull, Tone::Bad), (Fault::Partitioned, Tone::Warning)] {
        let (verdict, findings) = with_fault("+??", fault);
        assert_eq!(verdict.tone, tone);
        assert!(!format!("{findings:?}").contains("is safe"), "{findings:?}");
    }
}

#[test]
fn the_replacement_command_has_the_addresses_of_the_member() {
    let mut cluster = seen("++?", true);
    cluster.members[2].peer_address = "kv-2:3300".into();
    let (_, findings) = judge(&cluster, &[], &Place::Machines);
    assert_eq!(
        findings[0].steps.last().unwrap().run,
        "balsa-node serve --slot 2 --data EMPTY-DIR --listen 10.0.0.2:3000 --peer-listen 0.0.0.0:3300 \
             --peer-advertise kv-2:3300 --join http://10.0.0.0:3000"
    );
}

#[test]
fn a_lost_quorum_mentions_recover() {
    let (_, findings) = judge(&seen("+??", false), &standing("+??"), &Place::Machines);
    assert_eq!(findings[0].steps.last().unwrap().run, "balsa-node recover --data DIR");
}

#[test]
fn a_member_of_unknown_health_is_not_counted() {
    let mut cluster = seen("+++", true);
    cluster.members[2].health = Health::Unknown;
    assert_eq!(judge(&cluster, &[], &Place::Machines).0.tone, Tone::Warning);
}

#[test]
fn findings_are_named_after_alerts_and_suggest_commands_for_the_platform() {
    let place = Place::Kubernetes { namespace: "prod".into(), stateful_set: "shop".into() };
    let (_, findings) = judge(&seen("++?", true), &standing("++?"), &place);
    let [silent] = &findings[..] else { panic!("{findings:?}") };
    assert_eq!(
        (&*silent.code, &silent.slots[..], silent.for_ms),
        ("BalsaQuorumAtRisk", &[2][..], Some(360_000))
    );
    assert!(silent.sentence.starts_with("Slot 2 has been unreachable for 6 min."), "{}", silent.sentence);
    assert_eq!(silent.steps[0].run, "kubectl -n prod get pod shop-2 -o wide");
    let mut full = seen("+!!", true);
    full.storage_full = Some("the disks of 1, 2 are nearly full".into());
    let (verdict, findings) = judge(&full, &[], &Place::Machines);
    assert_eq!((verdict.tone, findings.len(), &findings[0].slots[..]), (Tone::Bad, 1, &[1, 2][..]));
}

/// Returns the finding for a cluster whose first `count` members are damaged.
fn with_damage(cluster: &ClusterAnswer, count: usize) -> Finding {
    let faults =
        (0..count).map(|slot| MemberFault { id: slot.to_string(), fault: Fault::StoreDamaged }).collect();
    let (verdict, findings) =
        assess(cluster, &standing("++?"), &Diagnostics { faults, store_bytes: None }, &Place::Machines);
    assert_eq!(verdict.tone, Tone::Bad);
    findings.into_iter().next().unwrap()
}

fn restore_step(finding: &Finding) -> Option<usize> {
    finding.steps.iter().position(|step| step.run.contains("restore"))
}

#[test]
fn a_restore_is_advised_last_and_only_if_no_intact_member_can_lead() {
    let (verdict, findings) = with_fault("+?+", Fault::StoreDamaged);
    assert_eq!(
        (verdict.tone, findings[0].code.as_str(), findings[0].steps.len()),
        (Tone::Warning, "BalsaStoreDamaged", 0)
    );
    let mut cluster = seen("???", true);
    cluster.first_index = 9;
    for (count, advice) in [(2, "slot 2 can be reached"), (3, "No member has an intact store")] {
        let finding = with_damage(&cluster, count);
        assert!(finding.sentence.contains(advice) && restore_step(&finding) == Some(1), "{finding:?}");
    }
}

#[test]
fn no_restore_is_advised_while_a_log_or_a_learner_has_all_data() {
    let finding = with_damage(&seen("???", true), 3);
    assert!(finding.sentence.contains("is complete") && restore_step(&finding).is_none(), "{finding:?}");

    let mut cluster = seen("??+", true);
    cluster.first_index = 9;
    cluster.members[2].membership = MembershipKind::Learner;
    let finding = with_damage(&cluster, 2);
    assert!(
        finding.sentence.contains("learner in slot 2") && restore_step(&finding).is_none(),
        "{finding:?}"
    );
    cluster.members[2].lag = None;
    assert!(with_damage(&cluster, 2).sentence.contains("slot 2 can be reached"));
}

/// Assesses a cluster whose members are on `hosts` and in `zones`, with one letter for each, or `-` if it is
/// unknown.
fn assess_topology(
    members: &str,
    hosts: &str,
    zones: &str,
    unused: &[topology::Domain],
) -> (Verdict, Vec<Finding>) {
    let name = |names: &str, slot| names.chars().nth(slot).filter(|name| *name != '-').map(String::from);
    let location = |slot: usize| MemberLocation {
        id: slot.to_string(),
        host: name(hosts, slot),
        zone: name(zones, slot),
    };
    let place = Place::Kubernetes { namespace: "n".into(), stateful_set: "kv".into() };
    let mut facts =
        StatusFacts { place, unused_domains: unused.to_vec(), ..StatusFacts::of(seen(members, true)) };
    facts.cluster.topology.members = (0..members.len()).map(location).collect();
    let Diagnosis { verdict, mut findings } = diagnose(&facts);
    findings.retain(|finding| finding.code == FindingCode::QuorumNotSpread);
    (verdict, findings)
}

#[test]
fn a_shared_host_or_zone_is_a_warning_only_if_spreading_can_help() {
    use topology::Domain::{Host, Zone};
    assert_eq!(assess_topology("++++", "abcd", "xxyz", &[]).0.tone, Tone::Good);
    assert_eq!(assess_topology("+++++", "abcde", "xxxyz", &[]).0.tone, Tone::Warning);

    for (hosts, zones, unused, tone, text) in [
        ("abc", "xyz", &[][..], Tone::Good, "can tolerate one failure."),
        ("a--", "", &[], Tone::Good, "can tolerate one failure."),
        ("aaa", "xxx", &[], Tone::Good, "one failure, but not the loss of the host a."),
        ("aaa", "", &[Host], Tone::Good, "one failure, but not the loss of the host a."),
        ("aaa", "", &[Host, Host], Tone::Warning, "one failure, but not the loss of the host a."),
        ("aba", "", &[], Tone::Good, "one failure, but not the loss of the host a."),
        ("aba", "", &[Host], Tone::Warning, "one failure, but not the loss of the host a."),
        ("abc", "xxx", &[], Tone::Good, "one failure, but not the loss of the zone x."),
        ("abc", "xyy", &[Host], Tone::Good, "one failure, but not the loss of the zone y."),
        ("abc", "xyy", &[Zone], Tone::Warning, "one failure, but not the loss of the zone y."),
    ] {
        let (verdict, findings) = assess_topology("+++", hosts, zones, unused);
        assert!(verdict.tone == tone && verdict.text.ends_with(text), "{hosts} {zones}: {verdict:?}");
        assert_eq!(findings.len(), usize::from(text.contains("but not")), "{hosts} {zones}");
        let commands = Vec::from_iter(findings.iter().flat_map(|it| &it.steps).map(|step| step.run.as_str()));
        let to_move = ["kubectl balsa --namespace n --name kv replace 2 --move"];
        assert_eq!(commands, to_move[..usize::from(tone == Tone::Warning)]);
    }
}

/// Tries every placement of up to five members on three hosts, with and without an unreachable member.
#[test]
fn status_never_promises_to_tolerate_the_loss_of_a_host_that_holds_the_quorum() {
    for members in ["+", "++", "+++", "++?", "++++", "+++++", "++++?"] {
        for number in 0..3_usize.pow(members.len() as u32) {
            let host = |slot: usize| ['a', 'b', 'c'][number / 3_usize.pow(slot as u32) % 3];
            let hosts: String = (0..members.len()).map(host).collect();
            let survives = |lost: char| {
                let left =
                    members.chars().zip(hosts.chars()).filter(|(mark, host)| *mark == '+' && *host != lost);
                2 * left.count() > members.len()
            };
            let (verdict, findings) = assess_topology(members, &hosts, "", &[]);
            let promises = verdict.text.contains("can tolerate") && findings.is_empty();
            assert_eq!(promises, "abc".chars().all(survives), "{members} on {hosts}: {verdict:?}");
        }
    }
}

#[test]
fn a_higher_feature_level_is_advised_once_all_members_support_it() {
    let mut seen = seen("+++", true);
    for (levels, advised) in [
        ([Some(6), Some(6), Some(5)], Some(5)),
        ([Some(6), Some(6), None], None),
        ([Some(6), Some(1), Some(6)], None),
    ] {
        seen.members.iter_mut().zip(levels).for_each(|(member, level)| member.feature_level = level);
        let command =
            feature_level_advice(&seen, "balsa").and_then(|text| text.split('`').nth(1).map(str::to_owned));
        assert_eq!(command, advised.map(|level| format!("balsa feature-level {level}")));
    }
}

/// Assesses clusters of 1, 2, 3 and 5 members with every number of faulty members. Run it with `--nocapture`
/// to proofread the messages.
#[test]
fn every_message_is_a_sentence() {
    use Fault::*;
    let faults = [DiskFull, DiskStalled, Behind, Partitioned, DiskSlow, StoreDamaged, StoreDiscarded]
        .map(|fault| ("?", Some(fault)));
    let mut messages = std::collections::BTreeSet::new();
    for (mark, fault) in [("?", None), ("!", None), ("<", None)].into_iter().chain(faults) {
        for (size, faulty) in
            [1, 2, 3, 5].into_iter().flat_map(|size| (0..=size).map(move |faulty| (size, faulty)))
        {
            let members = "+".repeat(size - faulty) + &mark.repeat(faulty);
            let faults = (size - faulty..size)
                .filter_map(|slot| Some(MemberFault { id: slot.to_string(), fault: fault? }));
            let diagnostics = Diagnostics { faults: faults.collect(), store_bytes: None };
            for (has_leader, node) in [(true, "0"), (false, "0"), (false, "a learner")] {
                let mut cluster = seen(&members, has_leader);
                cluster.node = Some(node.into());
                let (verdict, findings) =
                    assess(&cluster, &standing(&members), &diagnostics, &Place::Machines);
                messages.extend([verdict.title, verdict.text]);
                messages.extend(findings.into_iter().map(|finding| finding.sentence));
            }
        }
    }
    for message in &messages {
        println!("{message}");
        assert!(message.starts_with(char::is_uppercase) && message.ends_with('.'), "{message}");
        for mistake in ["no of", "one nodes", "one voters", "one are", "no failures", "  "] {
            assert!(!message.to_lowercase().contains(mistake), "{message}");
        }
    }
    assert!(messages.contains("Bring two of the unreachable nodes back online."));
}

/// Tries every state of the backups on two members, in clusters with and without other problems.
#[test]
fn only_backups_that_are_overdue_on_every_member_change_the_merged_verdict() {
    let states = [(1, None), (1, Some("full")), (9, None), (9, Some("full"))].map(|(age_ms, error)| {
        let mut status = BackupStatus::default();
        (status.interval_ms, status.age_ms) = (1, age_ms);
        (status.newest, status.error) = (Some(NewestBackup::default()), error.map(str::to_owned));
        status
    });
    let note =
        Finding { code: "BalsaNew".into(), ..FindingCode::LimitNear.note("A note.".into(), Vec::new()) };
    let notes = [Finding { code: "BalsaQuotaFilling".into(), tone: Tone::Warning, ..note.clone() }, note];

    for members in ["+++", "++!", "++<", "++?", "+??"] {
        for (own, other) in states.iter().flat_map(|own| states.iter().map(move |other| (own, other))) {
            let seen = seen(members, true);
            let (plain, _) = judge(&seen, &[], &Place::Machines);
            let expected = |is_overdue: bool| {
                let title = "Scheduled backups are overdue. Writes continue.";
                let overdue = Verdict::new(Tone::Warning, title, &plain.text);
                if is_overdue && members == "+++" { overdue } else { plain.clone() }
            };

            let of_node =
                diagnose(&StatusFacts { backups: Some(own.clone()), ..StatusFacts::of(seen.clone()) });
            assert_eq!(of_node.verdict, expected(own.is_overdue()));

            let backups = BackupStatus::merge([own, other].into_iter());
            let Diagnosis { verdict: merged, findings } =
                merge(&seen, of_node, [(1, &notes[..]), (2, &notes[..])], backups.as_ref());
            assert_eq!(merged, expected(own.is_overdue() && other.is_overdue()));
            assert_eq!(findings.iter().filter(|finding| notes.contains(finding)).count(), 2);
            assert!(findings.is_sorted_by_key(is_note));
        }
    }
}

#[test]
fn the_advice_for_a_container_names_the_affected_member() {
    let mut cluster = seen("++?", true);
    cluster.members[2].peer_address = "kv-2:3300".into();
    let findings =
        diagnose(&StatusFacts { container_engine: Some("podman"), ..StatusFacts::of(cluster) }).findings;
    assert_eq!(findings[0].steps[0].run, "podman ps --all --filter name=kv-2");
    assert_eq!(findings[0].steps[2].run, "podman restart CONTAINER");
}

#[test]
fn a_member_that_ignores_outdated_peers_changes_the_verdict_of_a_leader_that_does_not() {
    let sentence = "Slot 1 is too old. Upgrade it.".to_owned();
    let outdated = [Finding {
        tone: Tone::Bad,
        slots: vec![1],
        ..FindingCode::MemberOutdated.note(sentence, Vec::new())
    }];

    for members in ["+++", "++?"] {
        let seen = seen(members, true);
        let of_leader = diagnose(&StatusFacts::of(seen.clone()));
        let Diagnosis { verdict: merged, findings } = merge(&seen, of_leader, [(2, &outdated[..])], None);
        assert_eq!(
            (merged.title.as_str(), &findings[..]),
            ("Slot 1 is too old. Writes continue.", &outdated[..])
        );
        assert!(merged.text.ends_with("may not tolerate a failure."), "{}", merged.text);
    }
}

#[test]
fn a_member_adds_a_warning_of_a_new_kind_but_not_its_own_view_of_the_quorum() {
    let cluster = seen("+++", true);
    for (code, tone) in [("BalsaNew", Tone::Warning), ("BalsaNoLeader", Tone::Good)] {
        let note = FindingCode::LimitNear.note("It is so.".into(), Vec::new());
        let reported = [Finding { code: code.into(), tone: Tone::Warning, slots: vec![2], ..note }];
        let merged = merge(&cluster, diagnose(&StatusFacts::of(cluster.clone())), [(2, &reported[..])], None);
        assert_eq!(merged.verdict.tone, tone, "{code}");
    }
}

#[test]
fn the_manual_describes_every_code() {
    let reference = include_str!("../../../docs/reference/diagnostics.md");
    let runbook = include_str!("../../../docs/runbook.md");
    for name in FindingCode::ALL.iter().map(|code| code.name()) {
        assert!(reference.contains(&format!("`{name}`")), "docs/reference/diagnostics.md lacks {name}");
        assert!(runbook.contains(&format!("# {name}\n")), "docs/runbook.md lacks a heading for {name}");
    }
}
