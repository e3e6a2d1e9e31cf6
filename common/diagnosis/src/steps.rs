//! The commands that findings suggest, ordered from the least to the most destructive.

use crate::facts::{Place, StatusFacts};
use balsa_wire::address::host_and_port;
use balsa_wire::cluster::Member;
use balsa_wire::verdict::Step;
use std::net::SocketAddr;

/// The store size, in bytes, below which deleting keys cannot relieve a full disk.
const SMALL_STORE_BYTES: u64 = 32 << 20;

/// Returns the command that runs the kubectl plugin with `arguments` on one installation.
pub fn plugin_command(namespace: &str, stateful_set: &str, arguments: &str) -> String {
    format!("kubectl balsa --namespace {namespace} --name {stateful_set} {arguments}")
}

/// The commands that manage a member's process on its machine.
struct ProcessCommands {
    state: String,
    log: String,
    log_tail: String,
    restart: String,
}

impl ProcessCommands {
    fn new(member: &Member, facts: &StatusFacts) -> ProcessCommands {
        let Some(engine) = facts.container_engine else {
            return ProcessCommands {
                state: "systemctl status balsa".to_owned(),
                log: "journalctl -u balsa".to_owned(),
                log_tail: "journalctl -u balsa -n 20".to_owned(),
                restart: "systemctl restart balsa".to_owned(),
            };
        };

        // On a container network, a host name without dots is a part of the container's name. Another
        // cluster's container may match it too, so the user chooses from the list.
        let is_name =
            |host: &&str| host.chars().all(|sign| sign.is_ascii_alphanumeric() || "-_".contains(sign));
        let name = host_and_port(&member.peer_address).map(|(host, _)| host).filter(is_name);
        ProcessCommands {
            state: format!("{engine} ps --all --filter name={}", name.unwrap_or("balsa")),
            log: format!("{engine} logs CONTAINER 2>&1"),
            log_tail: format!("{engine} logs --tail 20 CONTAINER"),
            restart: format!("{engine} restart CONTAINER"),
        }
    }
}

/// Returns the steps to diagnose and restore the first of the unreachable members in `silent`.
///
/// `responding` is a healthy voter through which a replacement node can join. It is `None` without a healthy
/// majority, because replacing a disk could then lose data.
pub(crate) fn steps_for_unreachable(
    silent: &[&Member],
    facts: &StatusFacts,
    responding: Option<&Member>,
) -> Vec<Step> {
    let Some(first) = silent.first() else { return Vec::new() };

    let mut steps = steps_to_diagnose(first, facts);
    steps.push(match responding {
        Some(responding) => step_to_replace(first, responding, facts),
        None => step("Stale reads still work on a node that has its data:", "balsa get KEY --stale"),
    });
    steps
}

/// Returns the steps that show why a member is unreachable.
fn steps_to_diagnose(member: &Member, facts: &StatusFacts) -> Vec<Step> {
    if let Place::Kubernetes { namespace, stateful_set } = &facts.place {
        let pod = format!("{stateful_set}-{}", member.slot);
        return vec![
            step(
                "Check whether the Pod is running:",
                format!("kubectl -n {namespace} get pod {pod} -o wide"),
            ),
            // Unlike `kubectl logs`, this also works for a Pod that has never started, or whose host is lost.
            step(
                "If it is running, it cannot reach the other nodes. If not, its state and events say why:",
                format!("kubectl -n {namespace} describe pod {pod}"),
            ),
        ];
    }

    // Nodes with loopback addresses share one machine, where a single service name would not identify them.
    let machine = member.client_address.rsplit_once(':').map_or("", |(machine, _)| machine);
    if matches!(machine, "127.0.0.1" | "localhost" | "[::1]") {
        let text = format!(
            "If the node at {} has stopped, start it again with its data directory. This lists the nodes that run on \
             this machine:",
            member.client_address
        );
        return vec![step(text, "pgrep -fa 'balsa-node serve'")];
    }

    let commands = ProcessCommands::new(member, facts);
    vec![
        step(format!("Check whether the node is running on {machine}:"), commands.state),
        step(
            "If it is running, it cannot reach the other nodes. If not, the end of its log says why:",
            commands.log_tail,
        ),
        step("Start it again with its data, and it catches up by itself:", commands.restart),
    ]
}

/// Returns the step that replaces a member whose data is lost. The new node joins through `responding`.
fn step_to_replace(member: &Member, responding: &Member, facts: &StatusFacts) -> Step {
    match &facts.place {
        Place::Kubernetes { namespace, stateful_set } => {
            let text = "If its disk or host is lost, replace the member, which deletes its volume. This is safe, because a \
                        majority is healthy:";
            step(text, plugin_command(namespace, stateful_set, &format!("replace {}", member.slot)))
        }
        Place::Machines => {
            let text = if facts.container_engine.is_some() {
                "If its volume is lost, replace its container and volume. This is safe, because a majority is healthy. \
                 With Compose, remove both and run `up`. Otherwise, the new container runs this, with its other settings:"
            } else {
                "If its disk or machine is lost, start the node with an empty data directory. Add its other settings, such as \
                 --cluster-key, and on a new machine, change its addresses. This is safe, because a majority is healthy:"
            };
            let run = format!("{} --join http://{}", serve_command(member), responding.client_address);
            step(text, run)
        }
    }
}

pub(crate) fn step(text: impl Into<String>, run: impl Into<String>) -> Step {
    Step { text: text.into(), run: run.into() }
}

/// Returns the command that starts a node with a member's slot and addresses in a new data directory.
fn serve_command(member: &Member) -> String {
    format!(
        "balsa-node serve --slot {} --data EMPTY-DIR {} {}",
        member.slot,
        address_flags("--", &member.client_address),
        address_flags("--peer-", &member.peer_address),
    )
}

/// Returns the command-line flags that make a node reachable at `address`. `prefix` selects the client port
/// or the peer port.
fn address_flags(prefix: &str, address: &str) -> String {
    match host_and_port(address) {
        // For a host name, the node listens on an IP address and advertises the name.
        Some((host, port)) if address.parse::<SocketAddr>().is_err() => {
            let interface = if host == "localhost" { "127.0.0.1" } else { "0.0.0.0" };
            format!("{prefix}listen {interface}:{port} {prefix}advertise {address}")
        }
        // A shell would take the brackets of an IPv6 address for a pattern.
        _ if address.starts_with('[') => format!("{prefix}listen '{address}'"),
        _ => format!("{prefix}listen {address}"),
    }
}

pub(crate) fn step_for_recovery(facts: &StatusFacts) -> Step {
    let lost = "Only if a majority of the disks is permanently lost";
    match &facts.place {
        Place::Kubernetes { namespace, stateful_set } => Step {
            text: format!("{lost}, see what can be recovered. This changes nothing yet:"),
            run: plugin_command(namespace, stateful_set, "recover"),
        },
        Place::Machines => Step {
            text: format!(
                "{lost}, stop the remaining nodes and see what can be recovered. This changes nothing yet:"
            ),
            run: match facts.container_engine {
                Some(engine) => format!("{engine} run --rm --volumes-from CONTAINER IMAGE recover"),
                None => "balsa-node recover --data DIR".to_owned(),
            },
        },
    }
}

/// Returns the step that shows which file of a member is damaged.
pub(crate) fn step_for_damaged_file(member: &Member, facts: &StatusFacts) -> Step {
    let text = "If a file is unreadable, bring its volume back, and the node resumes by itself. The log names the file";
    let manager = facts.container_engine.unwrap_or("systemd");
    match &facts.place {
        Place::Kubernetes { namespace, stateful_set } => Step {
            text: format!("{text}:"),
            run: format!(
                "kubectl -n {namespace} logs {stateful_set}-{} | grep 'store is damaged'",
                member.slot
            ),
        },
        Place::Machines => Step {
            text: format!("{text}. With {manager}, run this on the machine of slot {}:", member.slot),
            run: format!("{} | grep 'store is damaged'", ProcessCommands::new(member, facts).log),
        },
    }
}

/// Returns the steps that restore a backup without deleting any existing data. On machines, the new cluster
/// takes over the addresses of `member`.
pub(crate) fn steps_to_restore(member: &Member, place: &Place) -> Vec<Step> {
    let condition = "Only if no member recovers, restore the newest backup, which loses all later writes.";
    match place {
        Place::Kubernetes { namespace, stateful_set } => vec![
            Step {
                text: format!("{condition} Keep the volumes, and create an empty installation with your values:"),
                run: format!(
                    "helm install {stateful_set} CHART --namespace NEW-NAMESPACE --create-namespace --values VALUES \
                     --set replicaCount=0 --set initialSize=3"
                ),
            },
            Step {
                text: format!("Restore into it, and then move the clients away from the namespace {namespace}:"),
                run: "kubectl balsa --namespace NEW-NAMESPACE restore FILE --yes".to_owned(),
            },
        ],
        Place::Machines => vec![
            Step {
                text: format!(
                    "{condition} Stop all nodes, keep their data directories, and run this on the machine of slot {}:",
                    member.slot
                ),
                run: format!(
                    "balsa-node restore FILE --slot {} --data EMPTY-DIR --advertise '{}' --peer-advertise '{}' --yes",
                    member.slot, member.client_address, member.peer_address
                ),
            },
            Step {
                text: "Start the restored node with its other settings. The others then join it with empty directories:"
                    .to_owned(),
                run: serve_command(member),
            },
        ],
    }
}

/// Returns the troubleshooting steps that free disk space. `low` lists the members whose disks are nearly
/// full, and is empty if only the storage quota is reached. The step to `compact` comes before any deletion.
pub(crate) fn steps_to_free_space(low: &[&Member], facts: &StatusFacts, compact: Option<Step>) -> Vec<Step> {
    let mut steps = steps_to_enlarge(low, &facts.place);
    steps.extend(compact);

    let deleting_may_help = low.is_empty()
        || facts.cluster.diagnostics.store_bytes.is_none_or(|bytes| bytes >= SMALL_STORE_BYTES);
    if deleting_may_help {
        steps.extend([
            step("See which keys take the space:", "balsa du"),
            step("Delete keys that you no longer need:", "balsa delete-prefix OLD-PREFIX/"),
            step(
                "Then compact the history, which still holds the deleted values, up to the revision that the delete printed:",
                "balsa compact REVISION",
            ),
        ]);
    }
    steps
}

/// Returns the steps that give each of these members more disk space.
pub(crate) fn steps_to_enlarge(low: &[&Member], place: &Place) -> Vec<Step> {
    let enlarge = |member: &&Member| match place {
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
    low.iter().map(enlarge).collect()
}
