//! The `status` command, which shows members, replication lag, versions and volumes, and lists problems with
//! their remedies.
//!
//! [`diagnose`] is a pure function of an [`Observed`] snapshot.

mod backups;
mod kubernetes;
mod roles;

pub(crate) use kubernetes::{SHARED_SERVICES_ADVICE, shared_services};

use crate::observed::{Claim, Observed, Pod};
use balsa_diagnosis::{Diagnosis, FindingCode, is_note, merge};
use balsa_wire::backup_status::BackupStatus;
use balsa_wire::cluster::{Health, Member, MembershipKind};
use balsa_wire::verdict::{self, Fault, Tone, Verdict};
use serde::Serialize;
use std::fmt;

/// The severity of a finding (a problem or note in the status report).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Informational: a change is in progress, or the cluster is in a state that the operator requested.
    Note,
    /// The cluster serves requests, but tolerates fewer failures than it should.
    Warning,
    /// The cluster does not serve requests, or the next failure stops it.
    Critical,
}

/// A problem or note in the status report, with the recommended action.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Finding {
    /// The severity of the finding.
    pub severity: Severity,
    /// A description of the problem.
    pub what: String,
    /// The recommended action, or an empty string if none is needed.
    pub next: String,
}

/// One row of the status table: the state of the Pod, the member and the volume with one ordinal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Row {
    /// The member's slot, which equals its Pod's ordinal.
    pub slot: u32,
    /// The ID of the member in this slot, if there is one.
    pub member: Option<String>,
    /// The node's role: `leader`, `voter` or `learner`. A node that is not a member shows its lifecycle phase
    /// instead.
    pub role: String,
    /// The member's reachability from the leader: `healthy`, `silent` or `unknown`.
    pub health: String,
    /// The number of log entries by which the member is behind the leader.
    pub lag: Option<u64>,
    /// The member's software version.
    pub version: Option<String>,
    /// The state of the member's Pod, such as `ready` or `stopping`.
    pub pod: String,
    /// The Kubernetes node that the Pod is scheduled on.
    pub on: Option<String>,
    /// The capacity of the member's volume, or the state of its volume claim if the claim is not bound.
    pub volume: String,
}

/// The output of the `status` command.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Report {
    /// The cluster's id, as reported by its nodes.
    pub cluster: Option<String>,
    /// The StatefulSet's desired number of Pods.
    pub replicas: Option<u32>,
    /// The leader's slot (Pod ordinal).
    pub leader: Option<u32>,
    /// The current Raft term.
    pub term: Option<u64>,
    /// The store's current revision.
    pub revision: Option<u64>,
    /// The overall health assessment, derived from all findings. `None` if there is no leader.
    pub verdict: Option<Verdict>,
    /// The state of scheduled backups according to all members. `None` if backups are disabled, or no member
    /// responds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupStatus>,
    /// The rows of the status table, one for each member slot.
    pub rows: Vec<Row>,
    /// The detected problems and notes, most severe first.
    pub findings: Vec<Finding>,
}

impl Report {
    /// Returns the highest severity among the findings.
    pub fn severity(&self) -> Severity {
        self.findings.iter().map(|finding| finding.severity).max().unwrap_or(Severity::Note)
    }
}

/// Builds the status report for a snapshot of an installation.
pub fn diagnose(observed: &Observed) -> Report {
    let leader = observed.leader();
    let view = leader.or_else(|| observed.pods.iter().find_map(|pod| pod.view.as_ref()));
    let is_member = |pod: &&Pod| pod.view.as_ref().is_some_and(|view| !view.members.is_empty());
    let backups =
        BackupStatus::merge(observed.pods.iter().filter(is_member).filter_map(|pod| pod.backups.as_ref()));

    // Combine the diagnosis of the leader's view with the findings that each node reports.
    let facts = leader.map(|view| observed.facts(view)).unwrap_or_default();
    let leader_first = leader.and_then(|view| observed.pod(view.slot)).into_iter().chain(&observed.pods);
    let reports = leader_first.map(|pod| (pod.ordinal, pod.findings.as_slice()));
    let Diagnosis { verdict, findings: reported } =
        merge(&facts.cluster, balsa_diagnosis::diagnose(&facts), reports, backups.as_ref());
    let mut verdict = leader.map(|_| verdict);

    // Members that stop on request are no problem.
    let is_running = observed.set.as_ref().is_some_and(|set| set.replicas > 0);
    let mut findings = kubernetes::findings(observed);
    findings.extend(reported.iter().filter(|_| is_running).map(|finding| describe(finding, observed)));
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));

    // Kubernetes may report problems that the nodes cannot see.
    let has_problems = findings.iter().any(|finding| finding.severity > Severity::Note);
    if let Some(verdict) = verdict.as_mut().filter(|verdict| has_problems && verdict.tone == Tone::Good) {
        verdict.tone = Tone::Warning;
        verdict.title = "The installation needs attention.".to_owned();
    }

    Report {
        cluster: view.and_then(|view| view.cluster.clone()),
        replicas: observed.set.as_ref().map(|set| set.replicas),
        leader: leader.map(|view| view.slot),
        term: view.map(|view| view.term),
        revision: view.map(|view| view.store.revision),
        verdict,
        backups,
        rows: rows(observed),
        findings,
    }
}

/// Converts a finding of the nodes, and adds what Kubernetes knows about its cause.
fn describe(finding: &verdict::Finding, observed: &Observed) -> Finding {
    // The operator's condition `Degraded` promises to show even the first failed backup.
    if finding.code == FindingCode::BackupOld {
        let next = backups::advice(&finding.sentence, observed);
        return Finding { severity: Severity::Warning, what: finding.sentence.clone(), next };
    }

    let severity = if is_note(finding) {
        Severity::Note
    } else if finding.tone == Tone::Bad || finding.code == FindingCode::QuorumAtRisk {
        Severity::Critical
    } else {
        Severity::Warning
    };

    // The cause of a Pod's failure precedes the steps, because the last step may be to delete a volume.
    let causes = finding.slots.iter().filter_map(|slot| kubernetes::cause(observed.pod(*slot)?));
    let sentences = Vec::from_iter(std::iter::once(finding.sentence.clone()).chain(causes));
    let steps = Vec::from_iter(finding.steps.iter().map(|step| format!("{} `{}`", step.text, step.run)));
    Finding { severity, what: sentences.join(" "), next: steps.join(" ") }
}

/// Returns a row for each slot that has a Pod, a member or a volume claim.
fn rows(observed: &Observed) -> Vec<Row> {
    let mut slots: Vec<u32> = observed.pods.iter().map(|pod| pod.ordinal).collect();
    slots.extend(observed.members().iter().map(|member| member.slot));
    slots.extend(observed.claims.iter().map(|claim| claim.ordinal));
    slots.sort_unstable();
    slots.dedup();
    slots.into_iter().map(|slot| row(observed, slot)).collect()
}

fn row(observed: &Observed, slot: u32) -> Row {
    let pod = observed.pod(slot);
    let member = observed.members().iter().find(|member| member.slot == slot);

    let role = match (member, pod.and_then(|pod| pod.view.as_ref())) {
        (Some(member), _) if member.leader => "leader".to_owned(),
        (Some(member), _) if member.membership == MembershipKind::Voter => "voter".to_owned(),
        (Some(_), _) => "learner".to_owned(),
        (None, Some(view)) => format!("{:?}", view.phase).to_lowercase(),
        (None, None) => "no member".to_owned(),
    };

    Row {
        slot,
        member: member.map(|member| member.id.clone()),
        role,
        health: member.map_or("-", |member| health(observed, member)).to_owned(),
        lag: member.and_then(|member| member.lag),
        version: member.and_then(|member| member.version.clone()),
        pod: pod.map_or_else(|| "none".to_owned(), pod_state),
        on: pod.and_then(|pod| pod.node.clone()),
        volume: observed.claim(slot).map_or("none", volume_state).to_owned(),
    }
}

fn volume_state(claim: &Claim) -> &str {
    if claim.bound { claim.capacity.as_deref().unwrap_or("bound") } else { "not bound" }
}

fn health(observed: &Observed, member: &Member) -> &'static str {
    match member.health {
        Health::Healthy => "healthy",
        Health::Unreachable => observed.fault_of(member).map_or("silent", Fault::name),
        _ => "unknown",
    }
}

fn pod_state(pod: &Pod) -> String {
    let state = match &pod.problem {
        _ if pod.being_deleted => "stopping",
        Some(_) => "not running",
        None if pod.ready => "ready",
        None => "not ready",
    };
    if pod.restarts == 0 { state.to_owned() } else { format!("{state}, {} restarts", pod.restarts) }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |value: Option<String>| value.unwrap_or_else(|| "none".to_owned());
        let number = |value: Option<u64>| text(value.map(|number| number.to_string()));
        writeln!(f, "cluster   {}", text(self.cluster.clone()))?;
        writeln!(f, "replicas  {}", number(self.replicas.map(u64::from)))?;
        writeln!(f, "leader    {}", text(self.leader.map(|slot| format!("slot {slot}"))))?;
        writeln!(f, "term      {}", number(self.term))?;
        writeln!(f, "revision  {}", number(self.revision))?;
        if let Some(status) = &self.backups {
            writeln!(f, "backup    {}", backups::summary(status))?;
            status.notes.iter().try_for_each(|note| writeln!(f, "          {note}"))?;
        }

        writeln!(f)?;
        write_table(f, &self.rows)?;
        writeln!(f)?;

        let lines = self.findings.iter().map(ToString::to_string);
        let verdict = self.verdict.iter().map(|Verdict { title, text, .. }| format!("{title} {text}"));
        write!(f, "{}", verdict.chain(lines).collect::<Vec<_>>().join("\n"))
    }
}

/// Writes the status table, with each column as wide as its longest cell.
fn write_table(f: &mut fmt::Formatter<'_>, rows: &[Row]) -> fmt::Result {
    let head =
        ["SLOT", "ROLE", "HEALTH", "LAG", "VERSION", "POD", "ON", "VOLUME", "MEMBER"].map(str::to_owned);
    let dash = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    let mut table = vec![head];
    table.extend(rows.iter().map(|row| {
        [
            row.slot.to_string(),
            row.role.clone(),
            row.health.clone(),
            dash(row.lag.map(|lag| lag.to_string())),
            dash(row.version.clone()),
            row.pod.clone(),
            dash(row.on.clone()),
            row.volume.clone(),
            dash(row.member.clone()),
        ]
    }));

    let widths: [usize; 9] =
        std::array::from_fn(|at| table.iter().map(|row| row[at].len()).max().unwrap_or(0));
    for row in &table {
        let cells: Vec<String> =
            row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        writeln!(f, "{}", cells.join("  ").trim_end())?;
    }
    Ok(())
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.severity {
            Severity::Note => "note",
            Severity::Warning => "warning",
            Severity::Critical => "CRITICAL",
        };
        write!(f, "{severity}: {}", self.what)?;
        if self.next.is_empty() { Ok(()) } else { write!(f, " {}", self.next) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::installation;

    #[test]
    fn the_cause_comes_before_the_offer_to_delete_a_volume() {
        let mut crashed = installation(3, "0 1 2?", Some(0));
        crashed.pods[2].problem = Some("CrashLoopBackOff (Error, exit code 2): invalid value '16M'".into());
        let text = diagnose(&crashed).to_string();
        assert!(text.find("invalid value '16M'").unwrap() < text.find("replace 2`").unwrap(), "{text}");
    }

    #[test]
    fn one_host_for_all_members_is_a_warning_only_if_there_are_two_more() {
        let mut observed = installation(3, "0 1 2", Some(0));
        observed.pods.iter_mut().for_each(|pod| pod.node = Some("kind".into()));
        let report = diagnose(&observed);
        assert!(report.to_string().contains("note: Slots 0, 1 and 2 share the host kind."), "{report}");
        assert_eq!(report.severity(), Severity::Note);
        observed.unused_domains.extend([balsa_diagnosis::topology::Domain::Host; 2]);
        let report = diagnose(&observed);
        assert!(report.to_string().contains("replace 2 --move`"), "{report}");
        assert_eq!(report.severity(), Severity::Warning);
    }

    #[test]
    fn the_verdict_follows_the_findings_of_every_member_and_of_kubernetes() {
        let warning = |code: FindingCode, slots| verdict::Finding {
            tone: Tone::Warning,
            slots,
            ..code.note(format!("{code:?}."), Vec::new())
        };
        let summary = |observed: &Observed| {
            let report = diagnose(observed);
            (report.findings.len(), report.severity(), report.verdict.unwrap().tone)
        };

        let mut observed = installation(3, "0 1 2", Some(0));
        for pod in &mut observed.pods {
            pod.findings.push(warning(FindingCode::QuotaFilling, vec![]));
        }
        observed.pods[2].findings.push(warning(FindingCode::LimitNear, vec![2]));
        assert_eq!(summary(&observed), (2, Severity::Note, Tone::Good));

        let shared = Observed { same_selector: ["other".to_owned()].into(), ..observed.clone() };
        assert_eq!(summary(&shared), (3, Severity::Critical, Tone::Warning));

        let diverged =
            verdict::Finding { tone: Tone::Bad, ..warning(FindingCode::IntegrityProblem, vec![1]) };
        observed.pods[1].findings.push(diverged);
        assert_eq!(summary(&observed), (3, Severity::Critical, Tone::Bad));
    }

    #[test]
    fn a_size_and_an_image_that_helm_lacks_get_the_command_that_records_them() {
        let mut observed = installation(3, "0 1 2", Some(0));
        let set = observed.set.as_mut().unwrap();
        set.image = "host:5000/balsa:0.7".into();
        let helm =
            crate::observed::HelmRecord { release: "r".into(), replica_count: Some(3), lacks_image: false };
        set.helm = Some(helm.clone());
        assert_eq!(observed.helm_advice(), None);

        let helm = crate::observed::HelmRecord { replica_count: Some(5), lacks_image: true, ..helm };
        observed.set.as_mut().unwrap().helm = Some(helm);
        let values = "--set replicaCount=3,image.repository=host:5000/balsa --set-string image.tag=0.7`";
        assert!(kubernetes::findings(&observed).iter().any(|finding| finding.next.contains(values)));
    }

    #[test]
    fn invalid_roles_are_reported() {
        let mut observed = installation(3, "0 1 2", Some(0));
        observed.set.as_mut().unwrap().roles_error = Some("a typo".into());
        let text = diagnose(&observed).to_string();
        assert!(text.contains("are invalid: a typo."), "{text}");
    }

    #[test]
    fn a_crashing_member_is_no_reason_to_bootstrap_again() {
        let mut crashed = installation(1, "0?", None);
        crashed.pods[0].problem = Some("CrashLoopBackOff: invalid value 'fast'".into());
        let report = diagnose(&crashed);
        assert!(report.findings[0].what.contains("invalid value 'fast'"), "{report}");
        assert!(!report.to_string().contains("bootstrap"), "{report}");
    }

    #[test]
    fn a_claim_without_a_volume_is_reported_with_its_class() {
        let mut waiting = installation(1, "0?", None);
        waiting.claims[0].pending_class = Some("fsat".into());
        assert!(!diagnose(&waiting).to_string().contains("fsat"));
        waiting.pods[0].problem = Some("pod has unbound immediate PersistentVolumeClaims".into());
        let text = diagnose(&waiting).to_string();
        assert!(text.contains("\"fsat\"") && text.contains("delete pvc/data-balsa-0 pod/balsa-0`"), "{text}");
    }

    #[test]
    fn a_member_with_a_full_disk_puts_the_quorum_at_risk() {
        use balsa_wire::verdict::{Fault, MemberFault};
        let mut observed = installation(3, "0 1 2?!", Some(0));
        let id = observed.members()[2].id.clone();
        observed.pods[0].diagnostics.faults.push(MemberFault { id, fault: Fault::DiskFull });
        let report = diagnose(&observed);
        let text = report.to_string();
        assert!(text.contains("Slot 2 has a full disk") && text.contains("edit pvc data-balsa-2"), "{text}");
        assert_eq!(report.severity(), Severity::Critical);
    }

    #[test]
    fn reports_findings_and_severities() {
        // Test case columns: members, leader, replicas, expected severity, expected text in the report.
        let table = [
            ("0 1 2", Some(0), 3, Severity::Note, ""),
            (
                "0 1 2?",
                Some(0),
                3,
                Severity::Critical,
                "One node is unreachable. Writes continue. Until slot 2 is back, the cluster cannot tolerate another failure.",
            ),
            ("0 1 2 3 4?", Some(0), 5, Severity::Warning, "The cluster can tolerate one more failure."),
            ("0 1? 2?", None, 3, Severity::Critical, "1 members respond, and 2 of 3 are needed"),
            ("0 1 2l", Some(0), 3, Severity::Note, "Slot 2 is a learner"),
            ("0 1< 2", Some(0), 3, Severity::Warning, "Slot 1 is 20000 log entries behind"),
            ("0 1! 2", Some(0), 3, Severity::Warning, "The disk of slot 1 is nearly full"),
            ("0 1! 2!", Some(0), 3, Severity::Critical, "New data is rejected"),
            ("0 1", Some(0), 3, Severity::Warning, "Slot 2 has no member yet"),
            ("0 1 2 3", Some(0), 3, Severity::Note, "Slot 3 is beyond the replica count"),
            ("0", Some(0), 1, Severity::Note, "tolerates no failures"),
            ("", None, 0, Severity::Note, "The cluster is scaled to zero"),
            ("", None, 1, Severity::Critical, "Cluster c1 was bootstrapped here"),
            ("0 1?", None, 1, Severity::Critical, "The replica count is too low for a quorum"),
            ("0 1 2?", Some(0), 3, Severity::Critical, "slot 2 is unreachable: connection refused"),
        ];
        for (members, leader, replicas, worst, words) in table {
            let report = diagnose(&installation(replicas, members, leader));
            let text = report.to_string();
            assert!(text.contains(words), "{members}: {text}");
            assert_eq!(report.severity(), worst, "{members}: {text}");
        }
        let healthy = diagnose(&installation(3, "0 1 2", Some(1))).to_string();
        assert!(
            healthy.contains("leader    slot 1")
                && healthy.contains("\n\nThe cluster is healthy. Three nodes hold"),
            "{healthy}"
        );
        let mut unasked = installation(3, "0 1 2", Some(1));
        for pod in &mut unasked.pods {
            (pod.view, pod.request_error) = (None, Some("pods/proxy is forbidden".into()));
        }
        let unknown = diagnose(&unasked).to_string();
        assert!(unknown.contains("slot 0 is unreachable: pods/proxy is forbidden"), "{unknown}");
        assert!(unknown.contains("is unknown") && !unknown.contains("There is no leader"), "{unknown}");
        let mut not_bootstrapped = installation(1, "", None);
        not_bootstrapped.mark = None;
        assert!(!diagnose(&not_bootstrapped).to_string().contains("nodes to bootstrap"));
        not_bootstrapped.set.as_mut().unwrap().initial_size = Some(3);
        let few = diagnose(&not_bootstrapped).to_string();
        assert!(few.contains("has only 1 replicas") && few.contains("--name balsa scale 3`"), "{few}");
        let mut beyond = installation(1, "", None);
        beyond.claims = installation(3, "0 1 2", None).claims;
        let text = diagnose(&beyond).to_string();
        assert!(text.contains("Slot 2 has a volume") && !text.contains("bootstrap an empty"), "{text}");
        let mut stopping = installation(3, "0 1 2", None);
        stopping.set.as_mut().unwrap().replicas = 0;
        assert!(diagnose(&stopping).to_string().contains("Pod 2 on node-2 has not stopped yet"));
        // The leader has just failed, so its followers are still ready and still respond.
        let mut election = installation(3, "0 1 2", None);
        election.pods.iter_mut().for_each(|pod| pod.ready = true);
        assert!(diagnose(&election).to_string().contains("An election takes about a second"));
        let mut held = installation(3, "0 1 2", Some(1));
        held.set.as_mut().unwrap().partition = 2;
        assert!(diagnose(&held).to_string().contains("held back"));
        held.set = None;
        assert_eq!(diagnose(&held).severity(), Severity::Critical);
    }

    #[test]
    fn a_first_installation_is_critical_once_a_pod_fails() {
        for (problem, severity) in [
            ("ContainerCreating", Severity::Warning),
            ("CrashLoopBackOff (Error, exit code 2)", Severity::Critical),
            ("ImagePullBackOff", Severity::Critical),
        ] {
            let mut observed = Observed { mark: None, ..installation(3, "0? 1? 2?", None) };
            for pod in &mut observed.pods {
                pod.problem = Some(problem.into());
            }
            assert_eq!(diagnose(&observed).severity(), severity, "{problem}");
        }
    }
}
