//! `BalsaIntegrityProblem`: a member has lost data, has diverged, or has a wrong identity.

use super::FindingCode;
use crate::facts::Place;
use crate::facts::StatusFacts;
use crate::notice::{Notice, NoticeKind};
use crate::steps::{plugin_command, step};
use balsa_wire::verdict::{Finding, Step};
use std::collections::BTreeSet;
use std::path::Path;

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    let describe = |notice: &Notice| {
        let finding = FindingCode::IntegrityProblem.about(
            &[],
            notice.tone(),
            notice.sentence(),
            steps(notice, &facts.place),
        );
        Finding { slots: vec![notice.slot], ..finding }
    };
    without_redundant(&facts.notices).into_iter().map(describe).collect()
}

/// Returns the notices that say something which no other notice says.
fn without_redundant(notices: &[Notice]) -> Vec<&Notice> {
    // A contradiction is settled once a member knows that it is the one that has diverged.
    let is_decided = notices.iter().any(|notice| notice.kind == NoticeKind::Diverged);

    // A former member tells every member of its diverged data, and reports that data itself once it has
    // joined again.
    let set_aside = notices.iter().filter(|notice| notice.kind == NoticeKind::SetAside);
    let mut paths: BTreeSet<&str> = set_aside.map(|notice| &notice.detail[..]).collect();

    let shown = notices.iter().filter(|notice| match notice.kind {
        NoticeKind::Contradiction => !is_decided,
        NoticeKind::FormerMemberDiverged { .. } => paths.insert(&notice.detail),
        _ => true,
    });
    shown.collect()
}

/// Returns the commands with which an operator resolves a notice, if there are any.
fn steps(notice: &Notice, place: &Place) -> Vec<Step> {
    let recover = match place {
        Place::Machines => "balsa-node recover --data DIR".to_owned(),
        Place::Kubernetes { namespace, stateful_set } => {
            plugin_command(namespace, stateful_set, "recover --rolled-back")
        }
    };
    let is_on_machines = *place == Place::Machines;

    match &notice.kind {
        NoticeKind::LostData | NoticeKind::Contradiction => {
            let stop = if is_on_machines { "stop all nodes and " } else { "" };
            let text = format!(
                "Only if this lasts although every voter that can return is running, {stop}see what can be recovered. This changes nothing yet:"
            );
            vec![step(text, recover)]
        }
        NoticeKind::SetAside => {
            let host = match place {
                Place::Machines => format!("slot {}", notice.slot),
                Place::Kubernetes { stateful_set, .. } => format!("{stateful_set}-{}", notice.slot),
            };
            steps_to_export(Path::new(&notice.detail), &host, place)
        }
        NoticeKind::FormerMemberDiverged { peer_address } => {
            // A Pod's address begins with its name.
            let pod = peer_address.split(['.', ':']).next().unwrap_or_default();
            let host = if is_on_machines { peer_address } else { pod };
            steps_to_export(Path::new(&notice.detail), host, place)
        }
        NoticeKind::OtherCluster if is_on_machines => vec![step(
            "Otherwise, choose the cluster to keep. Stop each node of the other one, set its data aside, and start it again:",
            "balsa-node set-aside --data DIR --yes",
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
            format!("Export its keys{machine}:"),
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

fn quoted(word: &str) -> String {
    // Quoting fails only for a NUL byte, which no path or address has.
    shlex::try_quote(word).unwrap_or_default().into_owned()
}
