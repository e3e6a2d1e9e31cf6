//! The list of findings: its notes, its order, and the verdict that follows from it.

use super::{AT_RISK, Finding, HEALTHY, INTEGRITY, OUTDATED, Step, Tone, Verdict};
use crate::backup_status::{BACKUP_OLD, BackupStatus};
use crate::cluster::{ClusterAnswer, Health};
use crate::duration::spoken;
use std::cmp::Reverse;

impl Finding {
    /// Creates a [note](Finding::is_note) about the whole cluster.
    pub fn note(code: &str, sentence: String, steps: Vec<Step>) -> Finding {
        Finding { code: code.to_owned(), tone: Tone::Good, slots: Vec::new(), for_ms: None, sentence, steps }
    }

    /// Returns whether the finding is a note, which is shown but changes no verdict or exit code.
    ///
    /// Create new kinds with [`Finding::note`], so that older clients recognize them by their tone.
    pub fn is_note(&self) -> bool {
        match self.code.as_str() {
            // These concern one team, and the cluster still serves the others.
            "BalsaQuotaFilling" | "BalsaLimitNear" => true,
            // A failed backup is retried. The finding has a duration once backups are overdue.
            BACKUP_OLD => self.for_ms.is_none(),
            _ => self.tone == Tone::Good,
        }
    }

    fn headline(&self) -> String {
        let first_sentence = self.sentence.split_inclusive(". ").next().unwrap_or_default().trim_end();
        match self.code.as_str() {
            INTEGRITY => first_sentence.to_owned(),
            BACKUP_OLD => "Scheduled backups are overdue. Writes continue.".to_owned(),
            _ => format!("{first_sentence} Writes continue."),
        }
    }
}

impl BackupStatus {
    /// Returns a health finding if backups fail or are overdue. It is a note until they are overdue.
    pub fn finding(&self) -> Option<Finding> {
        let problem = match &self.error {
            Some(error) => format!("Scheduled backups have a problem: {}.", error.trim_end_matches('.')),
            None if self.is_overdue() => format!("Scheduled backups to {} are overdue.", self.destination),
            None => return None,
        };
        let newest = match self.newest {
            Some(_) => format!("The newest backup is {} old.", spoken(self.age_ms)),
            None => "This node knows of no backup.".to_owned(),
        };
        Some(Finding {
            code: BACKUP_OLD.to_owned(),
            tone: Tone::Warning,
            slots: Vec::new(),
            for_ms: self.is_overdue().then_some(self.age_ms),
            sentence: format!("{problem} {newest}"),
            steps: Vec::new(),
        })
    }
}

/// Sorts the findings by severity, with the notes last, and returns the cluster's verdict. That is the
/// verdict on the `quorum`, unless a finding is more severe.
pub fn conclude(mut quorum: Verdict, findings: &mut [Finding]) -> Verdict {
    // A leader of an earlier release also counts members that ignore each other.
    if quorum.tone != Tone::Bad && findings.iter().any(|finding| finding.code == OUTDATED) {
        quorum.text = "Some members ignore each other, so the cluster may not tolerate a failure.".to_owned();
    }

    // An integrity problem comes first among equally severe findings, because it is often their cause.
    findings.sort_by_key(|finding| (finding.is_note(), Reverse(finding.tone), finding.code != INTEGRITY));

    match findings.first().filter(|worst| !worst.is_note() && worst.tone > quorum.tone) {
        None => quorum,
        // With data in doubt, the number of voters says nothing about fault tolerance.
        Some(worst) if worst.code == INTEGRITY => {
            Verdict::new(worst.tone, worst.headline(), "The cluster has a leader, but needs attention.")
        }
        Some(worst) => Verdict::new(worst.tone, worst.headline(), quorum.text),
    }
}

/// Recovers the verdict on the quorum from a node's verdict, for a caller that has [merged](merge) further
/// reports and must [conclude] again.
pub fn quorum_of(seen: &ClusterAnswer, verdict: Verdict) -> Verdict {
    let is_from_a_finding =
        verdict.tone == Tone::Warning && seen.voters().all(|member| member.health == Health::Healthy);
    if is_from_a_finding { Verdict::new(Tone::Good, HEALTHY, verdict.text) } else { verdict }
}

/// Adds the members' notes, integrity problems and outdated peers to the `findings` from one node's view, and
/// replaces its finding about backups with that of the [merged](BackupStatus::merge) `backups`.
///
/// `reports` has each member's slot and findings. The first to report on a subject prevails.
pub fn merge<'a>(
    findings: &mut Vec<Finding>,
    reports: impl IntoIterator<Item = (u32, &'a [Finding])>,
    backups: Option<&BackupStatus>,
) {
    for (slot, reported) in reports {
        let is_news = |finding: &&Finding| {
            // A member's report counts only for itself and for the cluster as a whole.
            let is_first_hand = finding.slots.is_empty() || finding.slots == [slot];
            let is_known = findings.iter().any(|it| it.code == finding.code && it.slots == finding.slots);
            (finding.is_note() || finding.code == INTEGRITY) && is_first_hand && !is_known
        };
        let news: Vec<Finding> = reported.iter().filter(is_news).cloned().collect();
        findings.extend(news);

        // A leader of an earlier release knows nothing of this. To it, the member seems healthy or unreachable.
        if let Some(outdated) = reported.iter().find(|finding| finding.code == OUTDATED) {
            let is_about_silence = |it: &Finding| [AT_RISK, "BalsaMemberDown"].contains(&it.code.as_str());
            findings.retain(|it| !(is_about_silence(it) && it.slots == [slot]));
            if findings.iter().all(|it| it.code != OUTDATED) {
                findings.push(outdated.clone());
            }
        }
    }

    findings.retain(|finding| finding.code != BACKUP_OLD);
    findings.extend(backups.and_then(BackupStatus::finding));
}
