//! `balsa status`: asks every node at the same time, and says first how the cluster is.

use super::args::{Format, StatusArgs};
use super::error::CliError;
use super::one_cluster;
use super::output::Output;
use crate::Client;
use crate::client::Told;
use crate::error::Cause;
use crate::transport::{Answer, Retry, parse, plain};
use balsa_wire::access::Security;
use balsa_wire::address;
use balsa_wire::cluster::{Member, Phase, Role};
use balsa_wire::verdict::{Finding, Outlook, Place, Tone, Verdict, judge};
use reqwest::Method;
use serde::Deserialize as _;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::task::JoinSet;

/// How long a node has to answer.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long a node has to respond after another command has failed.
const OUTAGE_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause between two pictures of `--watch`.
const PAUSE: Duration = Duration::from_secs(1);
/// Empties a terminal.
const ANEW: &[u8] = b"\x1b[H\x1b[2J";
/// What a node says that is no member any more is old.
pub(super) const REMOVED: &str =
    "this node was removed from the cluster, so this is old; ask another one with --endpoints";

pub(super) async fn status(client: &Client, output: &Output, args: StatusArgs) -> Result<(), CliError> {
    loop {
        let round = ask_all(client, output.format()).await;
        let mut keys: Keys = round.answers.iter().filter_map(keys_of).collect();
        let told = match best(round.answers) {
            Some(told) => told,
            None if args.watch => {
                output.note("no node answers");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            None => client.status_as_told().await?, // patiently: a node may be about to start
        };
        if args.watch && output.is_seen() {
            output.bytes(ANEW);
        }
        let (verdict, findings) = verdict(&told);
        say(output, &told, &verdict, &findings);
        keys.extend(keys_of(&told));
        let is_read = output.status(&told, keys_in_words(&told.seen.members, &keys));
        for (address, why) in &round.silent {
            output.note(&format!("{address} does not answer: {why}"));
        }
        let conflict = one_cluster::conflict(&round.clusters);
        match conflict {
            Some(conflict) if args.check && !args.watch => return Err(CliError::Failed(conflict)),
            Some(conflict) => output.note(&conflict),
            None => {}
        }
        if args.watch && is_read {
            tokio::time::sleep(PAUSE).await;
            continue;
        }
        return match told.seen.leader {
            Some(_) if args.check && verdict.tone != Tone::Good => Err(CliError::Failed(verdict.title)),
            Some(_) => Ok(()),
            None if told.seen.phase == Phase::Removed => Err(CliError::Failed(REMOVED.to_owned())),
            None => Err(CliError::Failed(
                "there is no leader: a majority of the voters must be running and able to reach each other"
                    .to_owned(),
            )),
        };
    }
}

/// Returns a node's explanation if it knows that the cluster cannot serve requests.
///
/// A request with a short timeout ends before the node rejects it, so its error alone would blame a node that is healthy.
pub(super) async fn outage(endpoints: &str) -> Option<String> {
    let client =
        Client::builder().endpoints(address::endpoints(endpoints)).timeout(OUTAGE_TIMEOUT).build().ok()?;
    let told = best(ask_all(&client, Format::Json).await.answers)?;
    let (Verdict { tone, title, text }, _) = verdict(&told);
    (tone == Tone::Bad).then(|| format!("slot {} is running, and reports: {title} {text}", told.seen.slot))
}

/// What was heard in one round.
#[derive(Default)]
struct Round {
    answers: Vec<Told>,
    /// The endpoints that did not answer, and why.
    silent: Vec<(String, Cause)>,
    /// The cluster ID of each endpoint that is a member of one.
    clusters: BTreeMap<String, String>,
}

/// Asks the endpoints, and the members that they name. It waits for all endpoints, but for other members only as long as no leader
/// has answered: their addresses may lead nowhere from here. Only for the text about their keys does it wait for all.
async fn ask_all(client: &Client, format: Format) -> Round {
    let (transport, limit) = (client.transport(), PATIENCE.min(client.timeout()));
    let given = transport.given();
    let mut known: BTreeSet<String> = given.iter().cloned().collect();
    let mut asking: JoinSet<(String, Result<Answer, Cause>)> = JoinSet::new();
    let ask = |asking: &mut JoinSet<_>, address: String| {
        let transport = transport.clone();
        asking.spawn(async move {
            let request = plain(Method::GET, "/v1/cluster".to_owned(), Retry::Harmless);
            let answered = transport.ask_once(&address, &request, limit).await;
            (address, answered)
        });
    };
    given.iter().for_each(|address| ask(&mut asking, address.clone()));
    let (mut round, mut given_left) = (Round::default(), given.len());
    while let Some(asked) = asking.join_next().await {
        let Ok((address, answered)) = asked else { continue };
        let is_given = given.contains(&address);
        given_left -= usize::from(is_given);
        match answered.and_then(|answer| parse::<Told>(&answer)) {
            // From here, a member's address may lead to an unrelated cluster, as behind a port forward.
            Ok(told) if !is_given && round.answers.iter().all(|it| it.seen.cluster != told.seen.cluster) => {}
            Ok(told) => {
                if is_given && told.seen.phase == Phase::Running {
                    round.clusters.extend(told.seen.cluster.clone().map(|cluster| (address, cluster)));
                }
                for member in &told.seen.members {
                    if known.insert(member.client_address.clone()) {
                        ask(&mut asking, member.client_address.clone());
                    }
                }
                round.answers.push(told);
            }
            Err(why) if is_given => round.silent.push((address, why)),
            Err(_) => {}
        }
        let needs_all = format == Format::Text
            && round.answers.iter().filter_map(keys_of).any(|(_, keys)| !keys.is_empty());
        if given_left == 0 && !needs_all && round.answers.iter().any(|told| told.seen.role == Role::Leader) {
            break;
        }
    }
    round
}

/// The answer that knows most: of the newest term with a leader, and of that leader itself if it answers.
fn best(answers: Vec<Told>) -> Option<Told> {
    answers.into_iter().max_by_key(|Told { seen, .. }| {
        let is_member = seen.phase == Phase::Running;
        (is_member && seen.leader.is_some(), is_member, seen.term, seen.role == Role::Leader)
    })
}

/// The names of the cluster keys of the nodes that have answered, by their IDs.
type Keys = BTreeMap<String, Vec<String>>;

fn keys_of(Told { seen, whole }: &Told) -> Option<(String, Vec<String>)> {
    let keys = Security::deserialize(&whole["security"]).map(|security| security.keys);
    Some((seen.node.clone()?, keys.unwrap_or_default()))
}

/// Which member has which keys; `None`: none is known to have any.
fn keys_in_words(members: &[Member], keys: &Keys) -> Option<String> {
    members.iter().filter_map(|member| keys.get(&member.id)).find(|keys| !keys.is_empty())?;
    let mut slots: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for member in members {
        let names = match keys.get(&member.id) {
            None => "unknown".to_owned(),
            Some(keys) if keys.is_empty() => "none".to_owned(),
            Some(keys) => keys.join(", "),
        };
        slots.entry(names).or_default().push(member.slot.to_string());
    }
    let groups = slots.iter().map(|(names, at)| match at.len() {
        all if all == members.len() => format!("{names} at all members"),
        1 => format!("{names} at slot {}", at[0]),
        _ => format!("{names} at slots {}", at.join(", ")),
    });
    Some(groups.collect::<Vec<_>>().join("; "))
}

/// The node's own verdict, or what an older node would say.
fn verdict(Told { seen, whole }: &Told) -> (Verdict, Vec<Finding>) {
    match Outlook::deserialize(whole) {
        Ok(Outlook { name: Some(name), verdict, findings, .. }) => {
            (Verdict { title: format!("{name}: {}", verdict.title), ..verdict }, findings)
        }
        Ok(Outlook { verdict, findings, .. }) => (verdict, findings),
        Err(_) => judge(seen, &[], &Place::Machines),
    }
}

/// People read it first. Programs get what they always got, and their logs only what is wrong.
fn say(output: &Output, told: &Told, verdict: &Verdict, findings: &[Finding]) {
    let mut lines = vec![format!("{} {}", verdict.title, verdict.text)];
    for finding in findings {
        lines.extend([String::new(), finding.sentence.clone()]);
        for (at, step) in finding.steps.iter().enumerate() {
            lines.extend([format!("  {}. {}", at + 1, step.text), format!("     {}", step.run)]);
        }
    }
    let is_first = told.seen.store.revision == 0 && verdict.tone == Tone::Good;
    if is_first {
        lines.push("It is ready for its first key: balsa put hello world".to_owned());
    }
    let said = lines.iter().map(|line| output.shown(line)).collect::<Vec<_>>().join("\n");
    if output.is_seen() {
        output.line(&format!("{said}\n"));
    } else if verdict.tone != Tone::Good {
        output.note(&said);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_wire::cluster::ClusterAnswer;
    use serde_json::json;

    fn told(node: &str, phase: &str, role: &str, term: u64, leader: Option<&str>) -> Told {
        let whole = json!({
            "cluster": "c", "node": node, "slot": 0, "version": "1", "phase": phase, "waiting_for": null, "role": role,
            "term": term, "leader": leader, "leader_address": null, "leader_changes": 0, "first_index": 1, "last_index": 1,
            "commit_index": 1, "caught_up": true, "store": { "applied_index": 1, "revision": 1, "digest": "" }, "members": [],
        });
        Told { seen: ClusterAnswer::deserialize(&whole).unwrap(), whole }
    }

    #[test]
    fn the_keys_of_one_member_do_not_speak_for_the_others() {
        let member = |slot: u32| {
            json!({
                "id": slot.to_string(), "slot": slot, "membership": "voter", "leader": false, "peer_address": "p:1",
                "client_address": "c:1", "match_index": 1, "lag": 0, "health": "healthy", "version": "1",
            })
        };
        let members: Vec<Member> = serde_json::from_value(json!([0, 1, 2].map(member))).unwrap();
        let answer = |(slot, keys): (usize, &&str)| {
            let mut told = told(&slot.to_string(), "running", "follower", 1, None);
            let keys: Vec<&str> = keys.split_whitespace().collect();
            told.whole["security"] = json!({ "peers": "tls", "anonymous": "nothing", "keys": keys });
            keys_of(&told)
        };
        for (answers, words) in [
            (&["a b", "a b", "a b"][..], Some("a, b at all members")),
            (&["a b", "a", "a b"], Some("a at slot 1; a, b at slots 0, 2")),
            (&["a b", "b a"], Some("a, b at slot 0; b, a at slot 1; unknown at slot 2")),
            (&["", "", "a"], Some("a at slot 2; none at slots 0, 1")),
            (&["", ""], None),
        ] {
            let keys = answers.iter().enumerate().filter_map(answer).collect();
            assert_eq!(keys_in_words(&members, &keys).as_deref(), words);
        }
    }

    #[test]
    fn a_removed_or_isolated_node_does_not_speak_for_the_cluster() {
        let removed = || told("removed", "removed", "follower", 9, None);
        let isolated = || told("isolated", "running", "candidate", 40, None);
        let follower = || told("follower", "running", "follower", 7, Some("leader"));
        let leader = || told("leader", "running", "leader", 7, Some("leader"));
        let deposed = || told("deposed", "running", "leader", 6, Some("deposed"));
        for (answers, expected) in [
            (vec![removed(), isolated(), follower()], "follower"),
            (vec![leader(), follower(), removed()], "leader"),
            (vec![deposed(), follower()], "follower"),
            (vec![removed(), isolated()], "isolated"),
            (vec![removed()], "removed"),
        ] {
            assert_eq!(best(answers).unwrap().seen.node.as_deref(), Some(expected));
        }
        assert!(best(Vec::new()).is_none());
    }
}
