//! `balsa status`: queries all nodes concurrently, and prints a health summary followed by the details.

mod backups;

use crate::args::{Format, StatusArgs};
use crate::error::{CliError, is_rejection};
use crate::output::Output;
use crate::process::service::StateLog;
use backups::Backups;
use balsa_client::Cause;
use balsa_client::Client;
use balsa_client::ReadError;
use balsa_client::internal::NodeStatus;
use balsa_client::internal::{BufferedResponse, Retry, parse, plain};
use balsa_diagnosis::{Diagnosis, feature_level_advice, merge};
use balsa_wire::address;
use balsa_wire::backup_status::BackupStatus;
use balsa_wire::cluster::{Health, Member, Phase, Role};
use balsa_wire::verdict::{Finding, Tone, Verdict};
use reqwest::Method;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::task::JoinSet;

/// How long to wait for each node's status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for each node's status when diagnosing the failure of another command.
const OUTAGE_TIMEOUT: Duration = Duration::from_millis(500);
/// The refresh interval of `balsa status --watch`.
const PAUSE: Duration = Duration::from_secs(1);
/// The ANSI escape sequence that clears the terminal.
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[2J";
/// The warning for a status that comes from a removed node, whose view of the cluster is no longer updated.
pub(super) const REMOVED: &str =
    "this node is no longer a member, so its status is out of date; query another node with --endpoints";

pub(super) async fn status(client: &Client, output: &Output, args: StatusArgs) -> Result<(), CliError> {
    let mut log = StateLog::default();
    loop {
        let poll = query_all(client, output.format()).await;
        let mut report = match best(&poll.responses) {
            Some(NodeStatus { state, raw }) => NodeStatus { state: state.clone(), raw: raw.clone() },
            None if args.watch => {
                match poll.silent.iter().find(|(_, why)| is_rejection(why)) {
                    Some((_, why)) => log.failure(
                        output,
                        "cannot read the status",
                        &ReadError { cause: why.clone() }.into(),
                    ),
                    None => log.state(output, "no node answers"),
                }
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            None => client.status_with_json().await?, // retry until the timeout: a node may be starting
        };
        log = StateLog::default();
        if args.watch && output.is_terminal() {
            output.bytes(CLEAR_SCREEN);
        }

        // Complete the report with what only the other nodes know.
        let keys: ClusterKeys = poll.responses.iter().chain([&report]).filter_map(keys_of).collect();
        let backups: Backups = poll.responses.iter().chain([&report]).filter_map(backups::of).collect();
        let Diagnosis { verdict, findings } = diagnose_cluster(&report, &poll.responses, &backups);

        // JSON output is the node's response, and must agree with the exit code.
        report.raw["verdict"] = serde_json::json!(verdict);
        report.raw["findings"] = serde_json::json!(findings);

        let verdict = with_name(verdict, &report);
        print_verdict(output, &report, &verdict, &findings);
        let keys = describe_keys(&report.state.members, &keys, &poll.rejecting);
        let is_open = output.status(&report, keys, &backups::describe(&backups));
        print_other_nodes(output, &poll, report.state.slot);

        match balsa_client::internal::conflict(&poll.clusters) {
            Some(conflict) if args.check && !args.watch => return Err(CliError::Failed(conflict)),
            Some(conflict) => output.note(&conflict),
            None => {}
        }
        if !args.watch || !is_open {
            return check_health(&report, verdict, args.check);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Prints the endpoints that did not respond, and what the members other than `reporting_slot` wait for.
fn print_other_nodes(output: &Output, poll: &Poll, reporting_slot: u32) {
    for (address, why) in &poll.silent {
        let why = match why {
            Cause::NoAnswer { error, .. } => error.clone(),
            other => other.to_string(),
        };
        output.note(&format!("{address} does not answer: {why}"));
    }

    let waits: BTreeMap<u32, String> = poll.responses.iter().filter_map(wait_of).collect();
    for (slot, what) in waits.iter().filter(|(slot, _)| **slot != reporting_slot) {
        output.note(&format!("slot {slot} is running, and waits for {}", output.escaped(what)));
    }
}

/// Fails if the cluster has no leader, or if it `must_be_healthy` and is not.
fn check_health(report: &NodeStatus, verdict: Verdict, must_be_healthy: bool) -> Result<(), CliError> {
    if report.state.leader.is_none() {
        let why = match report.state.phase {
            Phase::Founding | Phase::Joining => "there is no leader: this node is not in a cluster yet",
            Phase::Removed => REMOVED,
            _ => "there is no leader: a majority of the voters must be running and able to reach each other",
        };
        return Err(CliError::Failed(why.to_owned()));
    }
    if !must_be_healthy || verdict.tone == Tone::Good {
        return Ok(());
    }
    Err(CliError::Failed(verdict.title))
}

/// Asks the nodes why the cluster cannot serve requests, and returns a node's explanation if there is one.
///
/// A request with a short timeout ends before the node rejects it, so the timeout error alone would blame a
/// node that is healthy.
pub(crate) async fn outage(endpoints: &str) -> Option<String> {
    let client = Client::builder()
        .endpoints(address::endpoints(endpoints))
        .timeout(OUTAGE_TIMEOUT)
        .build()
        .ok()?
        .for_any_cluster();
    let poll = query_all(&client, Format::Json).await;
    let report = best(&poll.responses)?;
    let Verdict { tone, title, text } = with_name(report.state.verdict.clone(), report);
    (tone == Tone::Bad).then(|| format!("slot {} is running, and reports: {title} {text}", report.state.slot))
}

/// The results of querying all nodes once for their status.
#[derive(Default)]
struct Poll {
    responses: Vec<NodeStatus>,
    /// The configured endpoints that did not respond, each with its error.
    silent: Vec<(String, Cause)>,
    /// The other members' addresses that require credentials. In a Pod, only the local node trusts a client
    /// without any.
    rejecting: BTreeSet<String>,
    /// The cluster ID reported by each configured endpoint that is a running member.
    clusters: BTreeMap<String, String>,
}

impl Poll {
    /// Returns whether the leader has responded, and the other members have nothing to add.
    fn is_sufficient(&self, format: Format) -> bool {
        let has_leader = self.responses.iter().any(|report| report.state.role == Role::Leader);

        // Each node knows only its own cluster keys and backup attempts, which only the text lists.
        let has_keys = |report: &NodeStatus| keys_of(report).is_some_and(|(_, keys)| !keys.is_empty());
        let needs_all = format == Format::Text
            && self.responses.iter().any(|report| has_keys(report) || backups::of(report).is_some());

        // Another node may know of a newer backup.
        let seems_overdue = self.responses.iter().filter_map(backups::of).any(|(_, it)| it.is_overdue());

        // During an upgrade, only the newer nodes know which members are too old for them.
        let is_upgrading = self.responses.iter().any(|NodeStatus { state, .. }| {
            let mut versions = state.members.iter().filter_map(|member| member.version.as_ref());
            versions.any(|version| *version != state.version)
        });
        has_leader && !needs_all && !seems_overdue && !is_upgrading
    }
}

/// Queries the configured endpoints and the members that they list.
///
/// Always waits for the configured endpoints. Waits for other members only until the leader has responded,
/// because their addresses may be unreachable from this machine. The exception is text output for a cluster
/// with cluster keys or scheduled backups, which needs every member's response. So do backups that seem
/// overdue, and members of different releases, in any format.
async fn query_all(client: &Client, format: Format) -> Poll {
    let transport = client.transport();
    let limit = STATUS_TIMEOUT.min(client.timeout());
    let mut requests: JoinSet<(String, Result<BufferedResponse, Cause>)> = JoinSet::new();
    let query = |requests: &mut JoinSet<_>, address: String| {
        let transport = transport.clone();
        requests.spawn(async move {
            let request = plain(Method::GET, "/v1/cluster".to_owned(), Retry::Idempotent);
            let result = transport.send_once(&address, &request, limit).await;
            (address, result)
        });
    };

    let given = transport.given();
    for address in &given {
        query(&mut requests, address.clone());
    }

    let mut poll = Poll::default();
    let mut known: BTreeSet<String> = given.iter().cloned().collect();
    let mut given_left = given.len();
    while let Some(joined) = requests.join_next().await {
        let Ok((address, result)) = joined else { continue };
        let is_given = given.contains(&address);
        given_left -= usize::from(is_given);

        match result.and_then(|response| parse::<NodeStatus>(&response)) {
            // Behind a port-forward, a member's address may lead to an unrelated cluster. Ignore responses
            // from other clusters.
            Ok(report)
                if !is_given && poll.responses.iter().all(|it| it.state.cluster != report.state.cluster) => {}
            Ok(report) => {
                if is_given && report.state.phase == Phase::Running {
                    poll.clusters.extend(report.state.cluster.clone().map(|cluster| (address, cluster)));
                }
                for member in &report.state.members {
                    if known.insert(member.client_address.clone()) {
                        query(&mut requests, member.client_address.clone());
                    }
                }
                poll.responses.push(report);
            }
            Err(why) if is_given => poll.silent.push((address, why)),
            Err(why)
                if why.problem().is_some_and(|problem| problem.code_text() == "credentials_required") =>
            {
                poll.rejecting.insert(address);
            }
            Err(_) => {}
        }

        if given_left == 0 && poll.is_sufficient(format) {
            break;
        }
    }
    poll
}

/// Picks the most authoritative status: from a running member that knows a leader, with the highest term,
/// preferably from the leader itself. Ties go to the lowest slot, because only that node knows why the
/// restore at bootstrap fails.
fn best(responses: &[NodeStatus]) -> Option<&NodeStatus> {
    responses.iter().max_by_key(|NodeStatus { state, .. }| {
        let is_member = state.phase == Phase::Running;
        (
            is_member && state.leader.is_some(),
            is_member,
            state.term,
            state.role == Role::Leader,
            Reverse(state.slot),
        )
    })
}

/// Returns the slot of a running member that waits for something, and for what. The leader sees only its
/// silence.
fn wait_of(NodeStatus { state, .. }: &NodeStatus) -> Option<(u32, String)> {
    let what = state.waiting_for.clone().filter(|_| state.phase == Phase::Running)?;
    Some((state.slot, what))
}

/// The names of the cluster keys that each responding node has loaded, by node ID.
type ClusterKeys = BTreeMap<String, Vec<String>>;

fn keys_of(NodeStatus { state, .. }: &NodeStatus) -> Option<(String, Vec<String>)> {
    Some((state.node.clone()?, state.security.keys.clone()))
}

/// Describes which members have loaded which cluster keys (the cluster's shared secrets). Returns `None` if
/// no member is known to have one. `rejecting` has the addresses of the members that require credentials
/// which this client lacks.
fn describe_keys(members: &[Member], keys: &ClusterKeys, rejecting: &BTreeSet<String>) -> Option<String> {
    if members.iter().filter_map(|member| keys.get(&member.id)).all(Vec::is_empty) {
        return None;
    }

    let mut slots: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for member in members {
        let names = match keys.get(&member.id) {
            None if rejecting.contains(&member.client_address) => "not shown without a token".to_owned(),
            None if member.health == Health::Healthy => "not reachable from here".to_owned(),
            None => "unknown".to_owned(),
            Some(keys) if keys.is_empty() => "none".to_owned(),
            Some(keys) => keys.join(", "),
        };
        slots.entry(names).or_default().push(member.slot.to_string());
    }

    let groups = slots.iter().map(|(names, at)| match at.len() {
        all if all == members.len() => format!("{names} on all members"),
        1 => format!("{names} at slot {}", at[0]),
        _ => format!("{names} at slots {}", at.join(", ")),
    });
    Some(groups.collect::<Vec<_>>().join("; "))
}

/// Returns the verdict and the findings of `report`, completed by the other members of its cluster.
fn diagnose_cluster(report: &NodeStatus, all: &[NodeStatus], backups: &Backups) -> Diagnosis {
    let is_member =
        |it: &&NodeStatus| it.state.phase == Phase::Running && it.state.cluster == report.state.cluster;
    let members: BTreeMap<u32, &[Finding]> = all
        .iter()
        .filter(is_member)
        .map(|member| (member.state.slot, member.state.findings.as_slice()))
        .collect();

    let own = Diagnosis { verdict: report.state.verdict.clone(), findings: report.state.findings.clone() };
    merge(&report.state, own, members, BackupStatus::merge(backups.values()).as_ref())
}

/// Starts the title with the cluster's name, if it has one.
fn with_name(verdict: Verdict, report: &NodeStatus) -> Verdict {
    let Some(name) = &report.state.name else { return verdict };
    Verdict { title: format!("{name}: {}", verdict.title), ..verdict }
}

/// Prints the health verdict and the suggested repairs. On a terminal they precede the table. In a pipe,
/// standard output keeps its stable format, and the verdict goes to standard error if it is unhealthy or has
/// findings.
fn print_verdict(output: &Output, report: &NodeStatus, verdict: &Verdict, findings: &[Finding]) {
    let mut lines = vec![format!("{} {}", verdict.title, verdict.text)];
    for finding in findings {
        lines.extend([String::new(), finding.sentence.clone()]);
        for (at, step) in finding.steps.iter().enumerate() {
            lines.extend([format!("  {}. {}", at + 1, step.text), format!("     {}", step.run)]);
        }
    }

    let is_unused = report.state.store.revision == 0 && verdict.tone == Tone::Good && findings.is_empty();
    if is_unused {
        lines.push("It is ready for its first key: balsa put hello world".to_owned());
    }
    let advice = feature_level_advice(&report.state, "balsa").filter(|_| verdict.tone == Tone::Good);
    lines.extend(advice.clone());

    let summary = lines.iter().map(|line| output.escaped(line)).collect::<Vec<_>>().join("\n");
    if output.is_terminal() {
        output.line(&format!("{summary}\n"));
    } else if verdict.tone != Tone::Good || !findings.is_empty() || advice.is_some() {
        output.note(&summary);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_wire::cluster::ClusterAnswer;
    use serde::Deserialize as _;
    use serde_json::json;

    fn report(node: &str, phase: &str, role: &str, term: u64, leader: Option<&str>) -> NodeStatus {
        let raw = json!({
            "cluster": "c", "node": node, "slot": 0, "version": "1", "phase": phase, "waiting_for": null, "role": role,
            "term": term, "leader": leader, "leader_address": null, "leader_changes": 0, "first_index": 1, "last_index": 1,
            "commit_index": 1, "caught_up": true, "store": { "applied_index": 1, "revision": 1, "digest": "" }, "members": [],
        });
        NodeStatus { state: ClusterAnswer::deserialize(&raw).unwrap(), raw }
    }

    #[test]
    fn the_keys_of_one_member_do_not_speak_for_the_others() {
        let member = |slot: u32| {
            json!({
                "id": slot.to_string(), "slot": slot, "membership": "voter", "leader": false, "peer_address": "p:1",
                "client_address": format!("c:{slot}"), "match_index": 1, "lag": 0, "version": "1",
                "health": if slot == 2 { "unreachable" } else { "healthy" },
            })
        };
        let members: Vec<Member> = serde_json::from_value(json!([0, 1, 2].map(member))).unwrap();
        let response = |(slot, keys): (usize, &&str)| {
            let mut report = report(&slot.to_string(), "running", "follower", 1, None);
            report.state.security.keys = keys.split_whitespace().map(str::to_owned).collect();
            keys_of(&report)
        };
        for (responses, words) in [
            (&["a b", "a b", "a b"][..], Some("a, b on all members")),
            (&["a b", "a", "a b"], Some("a at slot 1; a, b at slots 0, 2")),
            (&["a b", "b a"], Some("a, b at slot 0; b, a at slot 1; unknown at slot 2")),
            (&["", "", "a"], Some("a at slot 2; none at slots 0, 1")),
            (&["a"], Some("a at slot 0; not reachable from here at slot 1; unknown at slot 2")),
            (&["", ""], None),
        ] {
            let keys = responses.iter().enumerate().filter_map(response).collect();
            assert_eq!(describe_keys(&members, &keys, &BTreeSet::new()).as_deref(), words);
        }

        let local = response((0, &"a")).into_iter().collect();
        let others = ["c:1", "c:2"].map(str::to_owned).into();
        let words = describe_keys(&members, &local, &others).unwrap();
        assert_eq!(words, "a at slot 0; not shown without a token at slots 1, 2");
    }

    #[test]
    fn a_removed_or_isolated_node_does_not_speak_for_the_cluster() {
        let removed = || report("removed", "removed", "follower", 9, None);
        let isolated = || report("isolated", "running", "candidate", 40, None);
        let follower = || report("follower", "running", "follower", 7, Some("leader"));
        let leader = || report("leader", "running", "leader", 7, Some("leader"));
        let deposed = || report("deposed", "running", "leader", 6, Some("deposed"));
        for (responses, expected) in [
            (vec![removed(), isolated(), follower()], "follower"),
            (vec![leader(), follower(), removed()], "leader"),
            (vec![deposed(), follower()], "follower"),
            (vec![removed(), isolated()], "isolated"),
            (vec![removed()], "removed"),
        ] {
            assert_eq!(best(&responses).unwrap().state.node.as_deref(), Some(expected));
        }
        assert!(best(&[]).is_none());
    }

    #[test]
    fn the_lowest_slot_speaks_for_a_cluster_that_has_not_started() {
        let waiting = |slot| {
            let mut report = report("node", "founding", "follower", 0, None);
            report.state.slot = slot;
            report
        };
        assert_eq!(best(&[1, 0, 2].map(waiting)).unwrap().state.slot, 0);
    }

    #[test]
    fn a_removed_node_ranks_last_even_with_a_leader_and_a_higher_term() {
        for leader in [None, Some("leader")] {
            let responses = [
                report("member", "running", "follower", 1, None),
                report("removed", "removed", "follower", 9, leader),
            ];
            assert_eq!(best(&responses).unwrap().state.node.as_deref(), Some("member"));
        }
    }

    #[test]
    fn only_a_running_member_of_the_same_cluster_adds_findings() {
        const CODE: &str = "BalsaQuotaFilling";
        let with_finding = |mut status: NodeStatus, findings: serde_json::Value| {
            status.state.findings = serde_json::from_value(findings).unwrap();
            status
        };
        let leader = with_finding(report("leader", "running", "leader", 1, Some("leader")), json!([]));

        for (phase, cluster, is_added) in
            [("running", "c", true), ("removed", "c", false), ("running", "d", false)]
        {
            let finding =
                json!({ "code": CODE, "tone": "warning", "slots": [], "sentence": "", "steps": [] });
            let mut other = with_finding(report("other", phase, "follower", 1, None), json!([finding]));
            other.state.cluster = Some(cluster.to_owned());

            let findings = diagnose_cluster(&leader, &[other], &Backups::new()).findings;
            assert_eq!(findings.iter().any(|finding| finding.code == CODE), is_added, "{phase} in {cluster}");
        }
    }

    #[test]
    fn only_a_running_member_reports_its_backups_and_its_wait() {
        for (phase, is_reported) in [("running", true), ("removed", false)] {
            let mut status = report("node", phase, "follower", 1, None);
            status.state.waiting_for = Some("its peers".to_owned());
            status.state.backups = Some(BackupStatus::default());

            assert_eq!(wait_of(&status).is_some(), is_reported);
            assert_eq!(backups::of(&status).is_some(), is_reported);
        }
    }
}
