//! What a person wants to know first: does the cluster work, may a node fail, and what is to be done?
//!
//! Pure. A node says it in `GET /v1/cluster`, and only what it knows. The command line, the console and the plugin for kubectl
//! show its words; the findings have the names of the alerts.

use crate::address::host_and_port;
use crate::cluster::{ClusterAnswer, Health, Member, MembershipKind, Phase};
use crate::duration::spoken;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// This many entries behind, a member that answers counts as lagging. The alert `BalsaMemberLags` has the same limit.
pub const LAG_MAX: u64 = 10_000;
/// The code of a finding: if one more voter fails, writes stop.
pub const AT_RISK: &str = "BalsaQuorumAtRisk";
/// A node that this one heard from within this time can be reached.
const REACHED_MS: u64 = 3_000;
/// Deleting keys cannot relieve a full disk if the store is smaller than this, in bytes.
const SMALL_STORE_BYTES: u64 = 32 << 20;

/// What `GET /v1/cluster` has besides the members of [`ClusterAnswer`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Outlook {
    /// The cluster's name, if its nodes were given one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The cluster's state in words.
    pub verdict: Verdict,
    /// What is not as it should be, the worst first.
    pub findings: Vec<Finding>,
    /// What the answering node knows of each member, by slot.
    pub standing: Vec<Standing>,
    /// About how many keys there are.
    pub keys: u64,
    /// The oldest revision that can be read; 0: all can.
    pub oldest_revision: u64,
}

/// The cluster's state in words.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Verdict {
    /// How urgent it is.
    pub tone: Tone,
    /// Whether it works.
    pub title: String,
    /// What may still fail, or what helps.
    pub text: String,
}

/// How urgent something is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Tone {
    /// Nothing is to be done.
    Good,
    /// The cluster works, but not everything is as it should be.
    Warning,
    /// Requests fail, as far as the node knows.
    Bad,
}

/// Something that is not as it should be.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Finding {
    /// The alert that fires for it. The runbook has a section of this name.
    pub code: String,
    /// How urgent it is.
    pub tone: Tone,
    /// The slots of the members that it is about.
    pub slots: Vec<u32>,
    /// For how long the answering node has seen it, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
    /// What it is.
    pub sentence: String,
    /// What to do, in this order.
    pub steps: Vec<Step>,
}

/// Something to do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Step {
    /// What it is for.
    pub text: String,
    /// A command to copy.
    pub run: String,
}

/// What the answering node knows of a member, besides [`Member`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Standing {
    /// Its ID.
    pub id: String,
    /// Its slot.
    pub slot: u32,
    /// How long ago it was last known to answer, or that the answering node began to look, in milliseconds; `None`: it has not yet.
    pub heard_ms_ago: Option<u64>,
    /// How old the oldest write is that it may lack, in milliseconds; 0: it has every write.
    pub behind_ms: Option<u64>,
    /// The free space on its disk, in bytes, as it last said.
    pub free_bytes: Option<u64>,
}

/// Details about faults, in the field `diagnostics` of `GET /v1/cluster`. Older nodes do not send them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Diagnostics {
    /// The faults of members that still respond.
    #[serde(default)]
    pub faults: Vec<MemberFault>,
    /// The size of the answering node's store on disk, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_bytes: Option<u64>,
}

/// A member that responds, and its fault.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MemberFault {
    /// The member's ID.
    pub id: String,
    /// Its fault. With any fault except `disk_slow`, its health is `unreachable`.
    pub fault: Fault,
}

/// A fault of a member that still responds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Fault {
    /// Its disk has no space for log entries.
    DiskFull,
    /// Its syncs fail, or take too long for an election to finish.
    DiskStalled,
    /// It has not acknowledged entries that the leader appended several seconds ago.
    Behind,
    /// It reaches the leader, but not every other voter.
    Partitioned,
    /// Its median sync takes at least 100 ms.
    DiskSlow,
    /// A value that this build does not know.
    #[serde(other)]
    Other,
}

impl Fault {
    /// Describes the fault, as the predicate of a sentence about the member.
    pub fn describe(self) -> &'static str {
        match self {
            Fault::DiskFull => "has a full disk and acknowledges no writes",
            Fault::DiskStalled => "has a stalled disk and does not acknowledge writes in time",
            Fault::Behind => "answers but lacks writes that are several seconds old",
            Fault::Partitioned => "reaches the leader but not every other voter",
            Fault::DiskSlow => "has a slow disk: most syncs take over 100 ms",
            Fault::Other => "has a fault that this version does not know",
        }
    }
}

impl Diagnostics {
    fn fault_of(&self, member: &Member) -> Option<Fault> {
        self.faults.iter().find(|found| found.id == member.id).map(|found| found.fault)
    }
}

/// Where the nodes run, which decides what commands help.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Place {
    /// On machines, as a service.
    #[default]
    Machines,
    /// In a StatefulSet of Kubernetes.
    Kubernetes {
        /// Its namespace.
        namespace: String,
        /// Its name.
        stateful_set: String,
    },
}

impl Verdict {
    fn new(tone: Tone, title: impl Into<String>, text: impl Into<String>) -> Verdict {
        Verdict { tone, title: title.into(), text: text.into() }
    }
}

/// Like [`assess`], without diagnostics: a member that cannot be part of a quorum is described as silent.
pub fn judge(seen: &ClusterAnswer, standing: &[Standing], place: &Place) -> (Verdict, Vec<Finding>) {
    assess(seen, standing, &Diagnostics::default(), place)
}

/// Derives the verdict and the findings from a node's view of the cluster.
///
/// Only healthy voters count towards fault tolerance, and towards calling an action safe.
pub fn assess(
    seen: &ClusterAnswer,
    standing: &[Standing],
    diagnostics: &Diagnostics,
    place: &Place,
) -> (Verdict, Vec<Finding>) {
    let waits = seen.waiting_for.as_deref().unwrap_or("its peers");
    let apart = match seen.phase {
        Phase::Founding | Phase::Joining => {
            ("This node belongs to no cluster yet.", format!("It waits for {waits}."))
        }
        Phase::Removed => {
            let others = seen.members.iter().filter(|member| Some(&member.id) != seen.node.as_ref());
            let others: Vec<&str> = others.map(|member| member.client_address.as_str()).collect();
            let ask = if others.is_empty() { "another node".to_owned() } else { others.join(" or ") };
            ("This node was removed from the cluster.", format!("Ask {ask} instead."))
        }
        Phase::Stopping => ("This node is stopping.", "Ask another one.".to_owned()),
        Phase::Running | Phase::Other => {
            let (verdict, mut findings) = match seen.leader {
                Some(_) => with_leader(seen, standing, diagnostics, place),
                None => without_leader(seen, standing, diagnostics, place),
            };
            findings.sort_by_key(|finding| std::cmp::Reverse(finding.tone));
            return (verdict, findings);
        }
    };
    (Verdict::new(Tone::Bad, apart.0, apart.1), Vec::new())
}

/// Predicts the verdict after the removal of a member. The leader rejects a removal for which its tone is [`Tone::Bad`].
pub fn without_member(seen: &ClusterAnswer, id: &str) -> Verdict {
    // A lack of space does not prevent a removal.
    let mut rest = ClusterAnswer { storage_full: None, ..seen.clone() };
    rest.members.retain(|member| member.id != id);
    judge(&rest, &[], &Place::Machines).0
}

fn voters(seen: &ClusterAnswer) -> impl Iterator<Item = &Member> + Clone {
    seen.members.iter().filter(|member| member.membership == MembershipKind::Voter)
}

fn without_leader(
    seen: &ClusterAnswer,
    standing: &[Standing],
    diagnostics: &Diagnostics,
    place: &Place,
) -> (Verdict, Vec<Finding>) {
    let all = voters(seen).count();
    let needed = all / 2 + 1;
    let is_reached = |member: &&Member| {
        let heard = standing.iter().find(|standing| standing.id == member.id);
        Some(&member.id) == seen.node.as_ref()
            || heard.and_then(|standing| standing.heard_ms_ago).is_some_and(|ms| ms < REACHED_MS)
    };
    let reached = voters(seen).filter(is_reached).count();
    let mut findings = fault_findings(seen, diagnostics, place, Tone::Bad, "BalsaNoLeader");
    if all == 0 || reached >= needed {
        let low: Vec<&Member> = voters(seen).filter(|member| member.disk_low).collect();
        if !low.is_empty() {
            return without_room(&low, place);
        }
        let text = "An election takes about a second. Others may know a leader already.";
        return (Verdict::new(Tone::Bad, "This node hears no leader.", text), findings);
    }
    let silent: Vec<&Member> = voters(seen).filter(|member| !is_reached(member)).collect();
    let others: Vec<&str> = silent.iter().map(|member| member.client_address.as_str()).collect();
    let mut steps = steps_for_silent(&silent, place, None);
    steps.push(step_for_recovery(place));
    let finding = Finding {
        code: "BalsaNoLeader".to_owned(),
        tone: Tone::Bad,
        slots: silent.iter().map(|member| member.slot).collect(),
        for_ms: silent.iter().filter_map(|member| heard_ago(standing, member)).min(),
        sentence: format!(
            "Bring {} back.",
            if needed - reached < silent.len() { "one of the silent nodes" } else { "the silent nodes" }
        ),
        steps,
    };
    findings.insert(0, finding);
    let text = format!(
        "Only {} of {} nodes answers this one, and {} are needed. If others have a leader, one of them says so: {}.",
        words(reached),
        words(all),
        words(needed),
        others.join(", ")
    );
    (Verdict::new(Tone::Bad, "Writes have stopped, as far as this node sees.", text), findings)
}

/// A node without room for its log acknowledges nothing, so it neither leads nor votes.
fn without_room(low: &[&Member], place: &Place) -> (Verdict, Vec<Finding>) {
    let are = if low.len() == 1 { "disk is" } else { "disks are" };
    let text = format!("{}: the {are} nearly full. A node without room cannot lead.", slots(low));
    let steps = steps_to_enlarge(low, place);
    let finding = Finding {
        code: "BalsaDiskFilling".to_owned(),
        tone: Tone::Bad,
        slots: low.iter().map(|member| member.slot).collect(),
        for_ms: None,
        sentence: "Make room on the disk. The node goes on by itself.".to_owned(),
        steps,
    };
    (Verdict::new(Tone::Bad, "This node hears no leader.", text), vec![finding])
}

fn heard_ago(standing: &[Standing], member: &Member) -> Option<u64> {
    standing.iter().find(|standing| standing.id == member.id)?.heard_ms_ago
}

/// Counts of voters, as seen by a node that knows a leader.
struct Tally {
    all: usize,
    /// The size of a quorum.
    needed: usize,
    /// Voters that acknowledge writes under the current leader.
    acknowledging: usize,
    /// Voters that could also elect another leader.
    healthy: usize,
}

impl Tally {
    fn of(seen: &ClusterAnswer, diagnostics: &Diagnostics) -> Tally {
        let all = voters(seen).count();
        let healthy = voters(seen).filter(|member| member.health == Health::Healthy).count();
        let is_partitioned = |member: &&Member| {
            member.health != Health::Healthy && diagnostics.fault_of(member) == Some(Fault::Partitioned)
        };
        let acknowledging = healthy + voters(seen).filter(is_partitioned).count();
        Tally { all, needed: all / 2 + 1, acknowledging, healthy }
    }

    /// Returns how many more voters may fail.
    fn spare(&self) -> usize {
        self.healthy.saturating_sub(self.needed)
    }
}

fn with_leader(
    seen: &ClusterAnswer,
    standing: &[Standing],
    diagnostics: &Diagnostics,
    place: &Place,
) -> (Verdict, Vec<Finding>) {
    if voters(seen).any(|member| member.health == Health::Unknown) {
        let title = "This node has no recent report from the leader.";
        let text = "It does not know whether a node may fail. Try again in a second.";
        return (Verdict::new(Tone::Warning, title, text), Vec::new());
    }
    let tally = Tally::of(seen, diagnostics);
    let has_quorum = tally.acknowledging >= tally.needed;
    let tone = if has_quorum { Tone::Warning } else { Tone::Bad };
    let code = if tally.spare() == 0 { AT_RISK } else { "BalsaMemberDown" };
    let is_silent =
        |member: &&Member| member.health == Health::Unreachable && diagnostics.fault_of(member).is_none();
    let silent: Vec<&Member> = voters(seen).filter(is_silent).collect();
    let mut findings = Vec::new();
    let low: Vec<&Member> = seen.members.iter().filter(|member| member.disk_low).collect();
    if let Some(why) = &seen.storage_full {
        findings.push(Finding {
            code: "BalsaDiskFilling".to_owned(),
            tone: Tone::Bad,
            slots: low.iter().map(|member| member.slot).collect(),
            for_ms: None,
            sentence: format!("New data is refused: {why}."),
            steps: steps_for_room(&low, diagnostics, place),
        });
    }
    if !silent.is_empty() {
        let for_ms = silent.iter().filter_map(|member| heard_ago(standing, member)).max();
        let since = for_ms.map_or_else(String::new, |ms| format!(", for {}", spoken(ms)));
        let outlook = if has_quorum {
            "The others carry on, and it catches up by itself once it runs."
        } else {
            "Do not replace its disk: it may hold one of the last copies of recent writes."
        };
        let healthy = voters(seen).find(|member| member.health == Health::Healthy);
        findings.push(Finding {
            code: code.to_owned(),
            tone,
            slots: silent.iter().map(|member| member.slot).collect(),
            for_ms,
            sentence: format!(
                "{} {} silent{since}. {outlook}",
                slots(&silent),
                if silent.len() == 1 { "is" } else { "are" }
            ),
            steps: steps_for_silent(&silent, place, healthy.filter(|_| tally.healthy >= tally.needed)),
        });
    }
    findings.extend(fault_findings(seen, diagnostics, place, tone, code));
    for member in seen.members.iter().filter(is_silent).filter(|it| it.membership != MembershipKind::Voter) {
        findings.push(Finding {
            code: "BalsaMemberDown".to_owned(),
            tone: Tone::Warning,
            slots: vec![member.slot],
            for_ms: heard_ago(standing, member),
            sentence: format!(
                "The learner in slot {} is silent. Check that it runs, and that the others reach it at {}.",
                member.slot, member.peer_address
            ),
            steps: Vec::new(),
        });
    }
    if seen.storage_full.is_none() {
        for member in low.iter().filter(|member| diagnostics.fault_of(member) != Some(Fault::DiskFull)) {
            findings.push(Finding {
                code: "BalsaDiskFilling".to_owned(),
                tone: Tone::Warning,
                slots: vec![member.slot],
                for_ms: None,
                sentence: format!("The disk of slot {} is nearly full.", member.slot),
                steps: steps_for_room(&[member], diagnostics, place),
            });
        }
    }
    let lags =
        |member: &&Member| member.health == Health::Healthy && member.lag.is_some_and(|lag| lag >= LAG_MAX);
    for member in seen.members.iter().filter(lags) {
        findings.push(Finding {
            code: "BalsaMemberLags".to_owned(),
            tone: Tone::Warning,
            slots: vec![member.slot],
            for_ms: None,
            sentence: format!(
                "Slot {} is {} writes behind. If it does not catch up, its disk or network is too slow.",
                member.slot,
                member.lag.unwrap_or_default()
            ),
            steps: Vec::new(),
        });
    }
    (verdict(seen, &tally, silent.len(), &findings), findings)
}

/// Returns a finding for each member that responds but has a fault. `tone` and `code` apply to voters that the fault takes out
/// of the quorum.
fn fault_findings(
    seen: &ClusterAnswer,
    diagnostics: &Diagnostics,
    place: &Place,
    tone: Tone,
    code: &str,
) -> Vec<Finding> {
    let finding = |member: &Member| {
        let fault = diagnostics.fault_of(member)?;
        let (code, tone) = match fault {
            Fault::DiskSlow => ("BalsaFsyncSlow", Tone::Warning),
            _ if member.membership != MembershipKind::Voter => ("BalsaMemberLags", Tone::Warning),
            _ => (code, tone),
        };
        let advice = match fault {
            Fault::DiskFull => "It catches up by itself once there is space.",
            Fault::DiskStalled | Fault::DiskSlow => "Check the device, and what else uses it.",
            Fault::Behind => "If it does not catch up, its disk or network is too slow.",
            Fault::Partitioned => "Check the network between the peer addresses.",
            Fault::Other => "See its log.",
        };
        Some(Finding {
            code: code.to_owned(),
            tone,
            slots: vec![member.slot],
            for_ms: None,
            sentence: format!("Slot {} {}. {advice}", member.slot, fault.describe()),
            steps: match fault {
                Fault::DiskFull => steps_for_room(&[member], diagnostics, place),
                _ => Vec::new(),
            },
        })
    };
    seen.members.iter().filter_map(finding).collect()
}

fn verdict(seen: &ClusterAnswer, tally: &Tally, silent: usize, findings: &[Finding]) -> Verdict {
    let (all, spare) = (tally.all, tally.spare());
    if tally.acknowledging < tally.needed {
        let text = format!(
            "Only {} of {} nodes can acknowledge writes, and {} are needed.",
            words(tally.acknowledging),
            words(all),
            words(tally.needed)
        );
        return Verdict::new(Tone::Bad, "Writes have stopped.", text);
    }
    if seen.storage_full.is_some() {
        let text = "Reads and deletes work. Writes that need space get the answer 507.";
        return Verdict::new(Tone::Bad, "New data is refused for lack of space.", text);
    }
    let unhealthy: Vec<&Member> = voters(seen).filter(|member| member.health != Health::Healthy).collect();
    if !unhealthy.is_empty() {
        let (number, are) =
            (capital(&words(unhealthy.len())), if unhealthy.len() == 1 { "node is" } else { "nodes are" });
        let (state, back) =
            if silent == unhealthy.len() { ("silent", "back") } else { ("unhealthy", "healthy") };
        let text = match spare {
            0 if unhealthy.len() == 1 => {
                format!("Until {} is {back}, no other node may fail.", slots(&unhealthy).to_lowercase())
            }
            0 => format!("Until one of them is {back}, no other node may fail."),
            1 => "One more may fail.".to_owned(),
            more => format!("{} more may fail.", capital(&words(more))),
        };
        return Verdict::new(Tone::Warning, format!("{number} {are} {state}. Writes go on."), text);
    }
    let text = match (all, spare) {
        (1, _) => "One node holds every write. If its disk is lost, so is the data.".to_owned(),
        (all, 0) => format!("{} nodes hold every write. None of them may fail.", capital(&words(all))),
        (all, 1) => format!("{} nodes hold every write. Any one of them may fail.", capital(&words(all))),
        (all, spare) => {
            format!("{} nodes hold every write. Any {} of them may fail.", capital(&words(all)), words(spare))
        }
    };
    match findings.first() {
        None => Verdict::new(Tone::Good, "All is well.", text),
        Some(finding) => {
            let title = finding.sentence.split_inclusive('.').next().unwrap_or_default();
            Verdict::new(finding.tone, format!("{title} Writes go on."), text)
        }
    }
}

/// What to do about members that do not answer. `answering`: one that does, if a majority is healthy without them.
fn steps_for_silent(silent: &[&Member], place: &Place, answering: Option<&Member>) -> Vec<Step> {
    let Some(first) = silent.first() else { return Vec::new() };
    let slot = first.slot;
    let step = |text: &str, run: String| Step { text: text.to_owned(), run };
    let look = "If it runs, it cannot reach the others. If not, its last lines say why:";
    let mut steps = match place {
        Place::Kubernetes { namespace, stateful_set } => {
            let pod = format!("{stateful_set}-{slot}");
            vec![
                step("Does it run?", format!("kubectl -n {namespace} get pod {pod} -o wide")),
                step(look, format!("kubectl -n {namespace} logs {pod} --previous --tail=20")),
            ]
        }
        Place::Machines => match first.client_address.rsplit_once(':') {
            Some(("127.0.0.1" | "localhost" | "[::1]", _)) => vec![step(
                "Does it run? It belongs to this machine:",
                format!("pgrep -fa 'balsa-node serve .*--slot {slot}'"),
            )],
            machine => {
                let machine = machine.map_or("", |(machine, _)| machine);
                vec![
                    step(
                        &format!("Does it run? On its machine, {machine}:"),
                        "systemctl status balsa".to_owned(),
                    ),
                    step(look, "journalctl -u balsa -n 20".to_owned()),
                ]
            }
        },
    };
    let Some(answering) = answering else {
        let text = "Reads of old data still work:";
        steps.push(step(text, "curl 'localhost:3000/v1/kv/KEY?consistency=stale'".to_owned()));
        return steps;
    };
    steps.push(match place {
        Place::Kubernetes { namespace, stateful_set } => {
            let text = "If its disk is lost, replace it with an empty one. This is safe, because a majority is healthy:";
            let pod = format!("{stateful_set}-{slot}");
            let claim = format!("kubectl -n {namespace} delete pvc data-{pod} --wait=false");
            step(text, format!("{claim} && kubectl -n {namespace} delete pod {pod}"))
        }
        Place::Machines => {
            let text = "If its disk is lost, start it on its machine with an empty one, and with its other settings, such \
                        as the cluster key. This is safe, because a majority is healthy:";
            let run = format!(
                "balsa-node serve --slot {slot} --data EMPTY-FOLDER {} {} --join http://{}",
                address_flags("--", &first.client_address),
                address_flags("--peer-", &first.peer_address),
                answering.client_address
            );
            step(text, run)
        }
    });
    steps
}

/// Returns the flags that make a node reachable at `address`. `prefix` selects the client port or the peer port.
fn address_flags(prefix: &str, address: &str) -> String {
    match host_and_port(address) {
        Some((host, port)) if address.parse::<SocketAddr>().is_err() => {
            let interface = if host == "localhost" { "127.0.0.1" } else { "0.0.0.0" };
            format!("{prefix}listen {interface}:{port} {prefix}advertise {address}")
        }
        _ if address.starts_with('[') => format!("{prefix}listen '{address}'"),
        _ => format!("{prefix}listen {address}"),
    }
}

fn step_for_recovery(place: &Place) -> Step {
    let lost = "Only if a majority of the disks is lost for good";
    match place {
        Place::Kubernetes { namespace, stateful_set } => Step {
            text: format!("{lost}, see what can be recovered. This changes nothing yet:"),
            run: format!("kubectl balsa --namespace {namespace} --name {stateful_set} recover"),
        },
        Place::Machines => Step {
            text: format!(
                "{lost}, stop the remaining nodes and see what can be recovered. This changes nothing yet:"
            ),
            run: "balsa-node recover --data DIR".to_owned(),
        },
    }
}

/// Returns the steps that free space. `low`: the members whose disks are low; none if only the quota is reached.
fn steps_for_room(low: &[&Member], diagnostics: &Diagnostics, place: &Place) -> Vec<Step> {
    let step = |text: &str, run: &str| Step { text: text.to_owned(), run: run.to_owned() };
    let mut steps = steps_to_enlarge(low, place);
    if low.is_empty() || diagnostics.store_bytes.is_none_or(|bytes| bytes >= SMALL_STORE_BYTES) {
        steps.extend([
            step("Delete what you do not need:", "balsa delete-prefix OLD-FOLDER/"),
            step(
                "Then discard the history that still holds the deleted values, up to the revision that this printed:",
                "balsa compact REVISION",
            ),
        ]);
    }
    steps
}

fn steps_to_enlarge(low: &[&Member], place: &Place) -> Vec<Step> {
    let step = |member: &&Member| match place {
        Place::Kubernetes { namespace, stateful_set } => Step {
            text: "Enlarge the volume. No restart is needed:".to_owned(),
            run: format!("kubectl -n {namespace} edit pvc data-{stateful_set}-{}", member.slot),
        },
        Place::Machines => Step {
            text: format!(
                "On the machine of slot {}, remove other files or enlarge the volume. No restart is needed:",
                member.slot
            ),
            run: "df -h".to_owned(),
        },
    };
    low.iter().map(step).collect()
}

/// `Slot 2`, or `Slots 1 and 2`.
fn slots(members: &[&Member]) -> String {
    let numbers: Vec<String> = members.iter().map(|member| member.slot.to_string()).collect();
    match &numbers[..] {
        [one] => format!("Slot {one}"),
        [first @ .., last] => format!("Slots {} and {last}", first.join(", ")),
        [] => String::new(),
    }
}

/// A number as text has it.
fn words(number: usize) -> String {
    let small = ["no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine"];
    small.get(number).map_or_else(|| number.to_string(), |word| (*word).to_owned())
}

fn capital(word: &str) -> String {
    let mut letters = word.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}

#[cfg(test)]
mod tests;
