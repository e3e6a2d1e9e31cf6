//! Converts the members' [notices](Notice) to health findings, with the commands that resolve them.

use balsa_engine::evidence::{DivergedData, Notice, NoticeKind};
use balsa_engine::status::{Phase, Status};
use balsa_wire::verdict::{
    AT_RISK, Finding, INTEGRITY, LOST_DATA, Place, Step, Tone, Verdict, WRITER_THROTTLED, plugin_command,
};
use std::collections::BTreeSet;
use std::path::Path;

/// Adds a finding for each notice, and removes those that blame the network for a member that a notice
/// explains. The title of the `quorum` then names the real cause too.
pub fn add_findings(status: &Status, place: &Place, quorum: &mut Verdict, findings: &mut Vec<Finding>) {
    // A member that a notice explains is running, so the advice for an unreachable one would mislead.
    let is_explained =
        |slot: &u32| status.notices.iter().any(|(of, notice)| of == slot && explains_silence(notice));
    let count_before = findings.len();
    findings.retain_mut(|finding| {
        let is_about_silence = [AT_RISK, "BalsaMemberDown"].contains(&finding.code.as_str());
        if !is_about_silence {
            return true;
        }
        if finding.slots.first().is_some_and(is_explained) {
            finding.steps.clear();
        }
        !finding.slots.iter().all(is_explained)
    });
    let has_removed_findings = findings.len() < count_before;

    // Name the real cause in the title.
    let has_diverged =
        status.notices.iter().any(|(of, notice)| *of == status.slot && notice.kind() == NoticeKind::Diverged);
    if status.phase == Phase::Removed && has_diverged {
        quorum.title = "This node has diverged from the majority.".to_owned();
    } else if has_removed_findings
        && quorum.tone == Tone::Warning
        && let Some((slot, notice)) = status.notices.iter().find(|(_, notice)| explains_silence(notice))
    {
        quorum.title = format!("Slot {slot} {}.", headline(notice));
    }

    findings.extend(without_redundant(&status.notices).into_iter().map(|(slot, notice)| Finding {
        code: code(notice).to_owned(),
        tone: tone(notice),
        slots: vec![*slot],
        for_ms: None,
        sentence: sentence(*slot, notice),
        steps: steps(*slot, notice, place),
    }));
}

/// Returns whether a notice explains why its member takes no part in the cluster although it is running.
fn explains_silence(notice: &Notice) -> bool {
    matches!(notice.kind(), NoticeKind::LostData | NoticeKind::Diverged)
}

/// Returns the notices that say something which no other notice says.
fn without_redundant(notices: &[(u32, Notice)]) -> Vec<&(u32, Notice)> {
    let of_kind = |kind| notices.iter().map(|(_, notice)| notice).filter(move |notice| notice.kind() == kind);

    // A contradiction is settled once a member knows that it is the one that has diverged.
    let is_decided = of_kind(NoticeKind::Diverged).next().is_some();

    // A former member tells every member of its diverged data, and reports that data itself once it has
    // joined again.
    let mut paths: BTreeSet<&str> = of_kind(NoticeKind::SetAside).map(|notice| &notice.detail[..]).collect();

    let shown = notices.iter().filter(|(_, notice)| match notice.kind() {
        NoticeKind::Contradiction => !is_decided,
        NoticeKind::FormerMemberDiverged => paths.insert(DivergedData::parse(&notice.detail).path),
        _ => true,
    });
    shown.collect()
}

/// Returns the number of unresolved problems that this node has found itself.
pub fn count_own_problems(status: &Status) -> usize {
    status.notices.iter().filter(|(slot, notice)| *slot == status.slot && is_problem(notice)).count()
}

pub(crate) fn is_problem(notice: &Notice) -> bool {
    tone(notice) > Tone::Good
}

/// Describes a notice of the member in `slot`, and what happens next.
pub(crate) fn sentence(slot: u32, notice: &Notice) -> String {
    let detail = &notice.detail;
    let explanation = match notice.kind() {
        NoticeKind::LostData => format!("It is running, and recovers the data if another member has it. It is waiting for {detail}. If a voter is gone for good \
             and there is a leader, remove that voter with `balsa members remove`."),
        NoticeKind::Healed => {
            "If nobody has restored its disk, check whether the disk honours fsync.".to_owned()
        }
        NoticeKind::Contradiction => format!(
            "Its committed data differs from that of {detail}. Start every voter, so that a majority can decide, and delete \
             nothing: each side may have writes that the other lacks."
        ),
        NoticeKind::Diverged => {
            "It sets its data aside and rejoins, once it has free space and any earlier diverged data is deleted.".to_owned()
        }
        NoticeKind::SetAside => format!("{detail} may hold acknowledged writes that the cluster lacks."),
        NoticeKind::FormerMemberDiverged => {
            let DivergedData { peer_address, path } = DivergedData::parse(detail);
            format!("On the node at {peer_address}, {path} may hold acknowledged writes that the cluster lacks.")
        }
        NoticeKind::DuplicateId => format!(
            "Both connect as {detail}. One data directory is a copy of the other: stop the copy, and do not start it again."
        ),
        NoticeKind::OtherCluster => format!(
            "The two clusters do not share their writes: {detail}. If the setting is outdated, correct it."
        ),
        NoticeKind::UnfinishedJoin => format!("It keeps trying, but {detail}."),
        NoticeKind::DamagedFiles => format!(
            "Do not restart it before it has repaired them, which needs free disk space and a leader. The scrub found: {detail}."
        ),
        NoticeKind::PinnedFiles => format!(
            "They are in use by {detail}. The node cancels a backup or a read that holds up space for 10 s."
        ),
        NoticeKind::Unknown => "See its log.".to_owned(),
    };
    format!("Slot {slot} {}. {explanation}", headline(notice))
}

fn headline(notice: &Notice) -> &'static str {
    match notice.kind() {
        NoticeKind::LostData => LOST_DATA,
        NoticeKind::Healed => "lost data within the last hour, and has recovered it from the other members",
        NoticeKind::Contradiction => "has found that the members have diverged",
        NoticeKind::Diverged => "has diverged from the majority, and serves no requests",
        NoticeKind::SetAside => "had diverged from the majority, and has set its old data aside",
        NoticeKind::FormerMemberDiverged => {
            "has heard from a former member that had diverged from the cluster"
        }
        NoticeKind::DuplicateId => "sees two processes with the identity of one member",
        NoticeKind::OtherCluster => "is configured for another cluster",
        NoticeKind::UnfinishedJoin => "has not finished joining the cluster",
        NoticeKind::DamagedFiles => "has damaged files, and could not start again",
        NoticeKind::PinnedFiles => "is short of space, and cannot delete files that its store has replaced",
        NoticeKind::Unknown => "has a problem that this version does not know",
    }
}

/// Returns the code of a notice's finding.
fn code(notice: &Notice) -> &'static str {
    if notice.kind() == NoticeKind::PinnedFiles { WRITER_THROTTLED } else { INTEGRITY }
}

fn tone(notice: &Notice) -> Tone {
    match notice.kind() {
        NoticeKind::Healed | NoticeKind::PinnedFiles => Tone::Good,
        NoticeKind::Contradiction => Tone::Bad,
        _ => Tone::Warning,
    }
}

/// Returns the commands with which an operator resolves a notice, if there are any.
fn steps(slot: u32, notice: &Notice, place: &Place) -> Vec<Step> {
    let recover = match place {
        Place::Machines => "balsa-node recover --data DIR".to_owned(),
        Place::Kubernetes { namespace, stateful_set } => {
            plugin_command(namespace, stateful_set, "recover --rolled-back")
        }
    };
    let is_on_machines = *place == Place::Machines;

    match notice.kind() {
        NoticeKind::LostData | NoticeKind::Contradiction => {
            let stop = if is_on_machines { "stop all nodes and " } else { "" };
            let text = format!(
                "Only if this lasts although every voter that can return is running, {stop}see what can be recovered. This changes nothing yet:"
            );
            vec![step(&text, recover)]
        }
        NoticeKind::SetAside => {
            let host = match place {
                Place::Machines => format!("slot {slot}"),
                Place::Kubernetes { stateful_set, .. } => format!("{stateful_set}-{slot}"),
            };
            steps_to_export(Path::new(&notice.detail), &host, place)
        }
        NoticeKind::FormerMemberDiverged => {
            let DivergedData { peer_address, path } = DivergedData::parse(&notice.detail);
            // A Pod's address begins with its name.
            let pod = peer_address.split(['.', ':']).next().unwrap_or_default();
            let host = if is_on_machines { peer_address } else { pod };
            steps_to_export(Path::new(path), host, place)
        }
        NoticeKind::OtherCluster if is_on_machines => vec![step(
            "Otherwise, choose the cluster to keep. Stop each node of the other one, set its data aside, and start it again:",
            "balsa-node set-aside --data DIR --yes".to_owned(),
        )],
        _ => Vec::new(),
    }
}

/// Returns the steps that get the keys out of the diverged data in `kept`. `host` describes its machine, or
/// names its Pod.
fn steps_to_export(kept: &Path, host: &str, place: &Place) -> Vec<Step> {
    let (machine, exec) = match place {
        Place::Machines => (format!(" on the machine of {host}"), String::new()),
        Place::Kubernetes { namespace, .. } => {
            (String::new(), format!("kubectl -n {namespace} exec {} -- /", quoted(host)))
        }
    };

    // Each directory gets a file of its own, so that a second export does not overwrite the first.
    let file = quoted(&format!("{}.jsonl", kept.file_name().unwrap_or_default().to_string_lossy()));
    let data = kept.parent().unwrap_or(kept).to_string_lossy();
    let kept = kept.to_string_lossy();

    vec![
        step(
            &format!("Export its keys{machine}:"),
            format!(
                "{exec}balsa export '' --allow empty-prefix --format items --from {} > {file}",
                quoted(&kept)
            ),
        ),
        step(
            "Compare them with the cluster, and put back those that you need:",
            format!("balsa diff '' --allow empty-prefix --file {file}"),
        ),
        step(
            "Then delete the old data:",
            format!("{exec}balsa-node clear-aside --data {} --yes", quoted(&data)),
        ),
    ]
}

fn step(text: &str, run: String) -> Step {
    Step { text: text.to_owned(), run }
}

fn quoted(word: &str) -> String {
    // Quoting fails only for a NUL byte, which no path or address has.
    shlex::try_quote(word).unwrap_or_default().into_owned()
}
