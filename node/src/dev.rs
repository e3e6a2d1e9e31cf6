//! The `dev` command: runs a cluster on this machine, with one process and one data directory per node.

use crate::config::parser;
use crate::data_dir::{DataDirLock, LockError, PID_FILE, cluster_key};
use anyhow::{anyhow, bail};
use balsa_service::container;
use balsa_shell::http_call;
use balsa_tls::{PeerTls, ca_certificates, new_key};
use clap::Args;
use hyper::Method;
use std::fs::{self, File};
use std::future::Future;
use std::io::Write;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};

/// The arguments of the `dev` command.
#[derive(Clone, Debug, Args)]
pub struct DevArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// Client port of the first node; the other nodes use the next ports. A node's peer port is 300 above its
    /// client port, and its etcd port is 621 below (2379 by default)
    #[arg(long, default_value_t = 3000, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub base_port: u16,
    /// Parent directory of the nodes' data directories (node-1 for slot 0, node-2 for slot 1, ...)
    #[arg(
        long,
        default_value = "balsa-data",
        value_name = "DIR",
        value_parser = parser::<PathBuf>("data")
    )]
    pub data: PathBuf,
    /// Enable TLS and token authentication, with a cluster key that is generated in the --data directory
    #[arg(long)]
    pub secure: bool,
}

/// File names of the cluster key and the CA certificates that `--secure` creates.
const KEY: &str = "cluster.key";
const CERTIFICATES: &str = "ca.crt";

/// Offset from a node's client port up to its peer port.
const PEER_PORTS_ABOVE: u16 = 300;
/// Offset from a node's client port down to its etcd port, chosen so that the default is etcd's usual 2379.
const ETCD_PORTS_BELOW: u16 = 3000 - 2379;
/// Environment variables that only make sense for a single node. The child processes inherit all other
/// variables.
const PER_NODE_VARIABLES: [&str; 4] =
    ["BALSA_ADVERTISE", "BALSA_PEER_ADVERTISE", "BALSA_JOIN", "BALSA_KUBERNETES_STATEFUL_SET"];
/// Interval between requests for the cluster status while waiting for the first leader.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a node may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// Prints a line and ignores errors, so that the nodes keep running if stdout is closed.
macro_rules! say {
    ($($text:tt)*) => {{
        let _ = writeln!(std::io::stdout(), $($text)*);
    }};
}

/// A node running as a child process.
struct Node {
    slot: u16,
    client_address: String,
    directory: PathBuf,
    arguments: Vec<String>,
    child: Child,
    ended: bool,
}

/// Runs a cluster until `shutdown` resolves or all of its nodes have exited.
pub async fn run(mut args: DevArgs, shutdown: impl Future<Output = ()>) -> anyhow::Result<()> {
    let mut shutdown = std::pin::pin!(shutdown);
    check_directories(&args)?;
    check_ports(&args)?;

    // A cluster that was created with a key needs that key at every start.
    args.secure |= args.data.join(KEY).exists();
    let key = if args.secure { Some(make_key(&args.data)?) } else { None };
    let program =
        std::env::current_exe().map_err(|error| anyhow!("cannot find the path of this program: {error}"))?;
    let etcd_port = free_etcd_port(&args);
    let client_host = container::client_host();

    let mut nodes = Vec::new();
    for number in 1..=args.nodes {
        nodes.push(start(&program, &args, number, client_host, etcd_port)?);
    }
    say!("starting {} nodes, with their data in {}", args.nodes, args.data.display());
    if !client_host.is_loopback() {
        let ports = format!("{}-{}", args.base_port, args.base_port + args.nodes - 1);
        let etcd = etcd_port.map(|port| format!(" -p 127.0.0.1:{port}:{port}")).unwrap_or_default();
        say!(
            "listening on all of this container's addresses; publish the ports with -p 127.0.0.1:{ports}:{ports}{etcd}"
        );
    }

    let outcome = tokio::select! {
        outcome = watch(&program, &mut nodes, key.as_ref(), etcd_port) => outcome,
        () = &mut shutdown => Ok(()),
    };
    say!("stopping ...");
    stop(&mut nodes).await;
    say!("stopped; the data is kept in {}", args.data.display());
    outcome
}

/// Loads the cluster key from `data`, generating it if it does not exist, and writes the CA certificates next
/// to it.
fn make_key(data: &Path) -> anyhow::Result<PeerTls> {
    let path = data.join(KEY);
    let certificates = data.join(CERTIFICATES);
    let write_error = |what: &Path, error| anyhow!("cannot write {}: {error}", what.display());
    fs::create_dir_all(data).map_err(|error| write_error(data, error))?;

    if !path.exists() {
        if node_directory(data, 1).exists() {
            bail!(
                "{} contains a cluster that was bootstrapped without a key, so authentication would stay disabled: set another --data",
                data.display()
            );
        }
        let new = new_key()?;
        let file = File::options().create_new(true).write(true).mode(0o600).open(&path);
        file.and_then(|mut file| file.write_all(new.as_bytes()))
            .map_err(|error| write_error(&path, error))?;
    }

    let (_, keys) = cluster_key::read(&path)?;
    let authority = ca_certificates(&keys)?;
    fs::write(&certificates, authority).map_err(|error| write_error(&certificates, error))?;
    Ok(PeerTls::new(&keys, true)?)
}

/// Fails if the data directories are in use, or belong to a cluster with a different number of nodes.
/// Starting with the wrong number could bootstrap a second cluster, or never reach a quorum.
fn check_directories(args: &DevArgs) -> anyhow::Result<()> {
    let existing = (1..=99u16).filter(|number| node_directory(&args.data, *number).exists()).count();
    if existing != 0 && existing != usize::from(args.nodes) {
        bail!(
            "{} contains a cluster of {existing} nodes; use --nodes {existing}, or another --data",
            args.data.display()
        );
    }

    let is_in_use = |number| is_in_use(&node_directory(&args.data, number));
    if let Some(number) = (1..=args.nodes).find(|number| is_in_use(*number)) {
        let directory = node_directory(&args.data, number);
        let pid = fs::read_to_string(directory.join(PID_FILE)).unwrap_or_default();
        bail!(
            "a node that is running uses {} (process {}); stop it, or set another --data",
            directory.display(),
            pid.trim()
        );
    }
    Ok(())
}

fn is_in_use(directory: &Path) -> bool {
    directory.exists() && matches!(DataDirLock::try_take(directory), Err(LockError::Held))
}

/// Checks that all client and peer ports are free. Otherwise a node would fail to listen, and `dev` could
/// mistake the process on that port for the node.
fn check_ports(args: &DevArgs) -> anyhow::Result<()> {
    for number in 1..=args.nodes {
        for address in [client_address(args, number), peer_address(args, number)] {
            TcpListener::bind(&address).map_err(|error| {
                anyhow!(
                    "cannot listen on {address}: {error}; stop the program that uses this port, or set another --base-port"
                )
            })?;
        }
    }
    Ok(())
}

fn client_address(args: &DevArgs, number: u16) -> String {
    format!("127.0.0.1:{}", args.base_port + number - 1)
}

fn peer_address(args: &DevArgs, number: u16) -> String {
    format!("127.0.0.1:{}", args.base_port + PEER_PORTS_ABOVE + number - 1)
}

/// Returns the first node's etcd port, or `None` unless the etcd ports of all nodes are free.
fn free_etcd_port(args: &DevArgs) -> Option<u16> {
    let first = args.base_port.checked_sub(ETCD_PORTS_BELOW).filter(|port| *port > 0)?;
    (first..first + args.nodes).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok()).then_some(first)
}

fn node_directory(data: &Path, number: u16) -> PathBuf {
    data.join(format!("node-{number}"))
}

/// Starts the node with this `number`, which counts from 1.
fn start(
    program: &Path,
    args: &DevArgs,
    number: u16,
    client_host: Ipv4Addr,
    etcd_port: Option<u16>,
) -> anyhow::Result<Node> {
    let directory = node_directory(&args.data, number);
    fs::create_dir_all(&directory)
        .map_err(|error| anyhow!("cannot create {}: {error}", directory.display()))?;

    let initial_members: Vec<String> =
        (1..=args.nodes).map(|other| format!("{}={}", other - 1, peer_address(args, other))).collect();
    let mut arguments: Vec<String> = [
        "serve",
        "--data",
        &absolute_path(&directory),
        "--slot",
        &(number - 1).to_string(),
        "--listen",
        &format!("{client_host}:{}", args.base_port + number - 1),
        "--peer-listen",
        &peer_address(args, number),
        "--initial-peers",
        &initial_members.join(","),
        "--founding-wait-ms",
        "0",
    ]
    .map(str::to_string)
    .into();

    if !client_host.is_loopback() {
        arguments.extend(["--advertise".to_owned(), client_address(args, number)]);
    }
    if let Some(first) = etcd_port {
        arguments.extend(["--etcd-listen".to_owned(), format!("{client_host}:{}", first + number - 1)]);
    }
    if args.secure {
        arguments.extend(["--cluster-key".to_owned(), absolute_path(&args.data.join(KEY))]);
    }

    let child = spawn(program, &arguments, &directory)?;
    Ok(Node {
        slot: number - 1,
        client_address: client_address(args, number),
        directory,
        arguments,
        child,
        ended: false,
    })
}

/// Returns `path` as an absolute path, so that printed commands work from any working directory.
fn absolute_path(path: &Path) -> String {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).to_string_lossy().into_owned()
}

/// Returns the words that run `program` from the user's shell, which is outside any container.
fn shell_command(program: &Path) -> String {
    container::exec_prefix().unwrap_or_default() + &quoted(&program.to_string_lossy())
}

/// Quotes `word` for a POSIX shell, if it needs quoting.
fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "-_./:=,@+".contains(c);
    if word.chars().all(is_plain) { word.to_owned() } else { format!("'{}'", word.replace('\'', "'\\''")) }
}

fn spawn(program: &Path, arguments: &[String], directory: &Path) -> anyhow::Result<Child> {
    let log_path = directory.join("node.log");
    let log = File::options().create(true).append(true).open(&log_path);
    let log = log.map_err(|error| anyhow!("cannot write {}: {error}", log_path.display()))?;

    let mut command = Command::new(program);
    for variable in PER_NODE_VARIABLES {
        command.env_remove(variable);
    }
    // A node that outlived a killed `dev` would keep its ports and its data directory.
    balsa_sys::tie_to_parent(command.as_std_mut());

    command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .map_err(|error| anyhow!("cannot start {}: {error}", program.display()))
}

/// Prints the list of nodes once a leader is elected, and reports each node that exits. Fails when all nodes
/// have exited.
async fn watch(
    program: &Path,
    nodes: &mut [Node],
    key: Option<&PeerTls>,
    etcd_port: Option<u16>,
) -> anyhow::Result<()> {
    let addresses: Vec<(u16, String)> =
        nodes.iter().map(|node| (node.slot, node.client_address.clone())).collect();
    let mut has_greeted = false;
    loop {
        tokio::select! {
            leader = find_leader(&addresses, key), if !has_greeted => {
                has_greeted = true;
                greet(program, nodes, &leader, key.is_some());
                greet_etcd(etcd_port, key.is_some());
            }
            (at, status) = next_exit(nodes) => {
                nodes[at].ended = true;
                let node = &nodes[at];
                let log = node.directory.join("node.log");
                say!("slot {} has exited ({status}); see its log, {}", node.slot, log.display());
                if let Some(error) = fatal_error(&log) {
                    say!("  {error}");
                }
                let words = node.arguments.iter().map(|word| quoted(word)).collect::<Vec<_>>();
                let program = shell_command(program);
                say!("  to restart it (you must then stop it yourself): {program} {}", words.join(" "));
                if nodes.iter().all(|node| node.ended) {
                    bail!("all nodes have exited");
                }
            }
        }
    }
}

/// Returns the error that ends a node's log. In a container that has stopped, the file is hard to reach.
fn fatal_error(log: &Path) -> Option<String> {
    Some(fs::read_to_string(log).ok()?.lines().last()?.strip_prefix("balsa-node: ")?.to_owned())
}

/// Polls the nodes until one of them knows a leader, and returns the leader's client address.
async fn find_leader(addresses: &[(u16, String)], key: Option<&PeerTls>) -> String {
    loop {
        for (_, address) in addresses {
            let response =
                http_call::call(key, Method::GET, address, "/v1/cluster", Vec::new(), POLL_INTERVAL * 10)
                    .await;
            let leader = response.ok().and_then(|(_, body)| leader_in(&body));
            if let Some(leader) = leader {
                return leader;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Extracts the leader's client address from the response body of `GET /v1/cluster`.
fn leader_in(body: &[u8]) -> Option<String> {
    let cluster: serde_json::Value = serde_json::from_slice(body).ok()?;
    Some(cluster.get("leader_address")?.as_str()?.to_string())
}

/// Prints the list of nodes, and example commands.
fn greet(program: &Path, nodes: &[Node], leader: &str, is_secure: bool) {
    let scheme = if is_secure { "https" } else { "http" };
    say!();
    for node in nodes {
        let leads = if node.client_address == leader { "  (leader)" } else { "" };
        let pid = node.child.id().map_or("ended".to_string(), |pid| format!("pid {pid}"));
        say!(
            "  slot {}  {scheme}://{}  {pid}  {}{leads}",
            node.slot,
            node.client_address,
            node.directory.display()
        );
    }

    let port = nodes[0].client_address.rsplit(':').next().unwrap_or("3000");
    say!();
    say!("Try this, with any node:");
    let mut curl = "curl".to_owned();
    if is_secure {
        let directory = nodes[0].directory.parent().unwrap_or(Path::new("."));
        let [key, certificates] =
            [KEY, CERTIFICATES].map(|name| quoted(&absolute_path(&directory.join(name))));
        let program = shell_command(program);
        if container::exec_prefix().is_some() {
            say!("  {program} ca --cluster-key {key} > balsa-ca.crt");
            say!("  export CURL_CA_BUNDLE=$PWD/balsa-ca.crt");
        } else {
            say!("  export CURL_CA_BUNDLE={certificates}");
        }
        say!("  T=$({program} admin-token --cluster-key {key})    # lasts an hour");
        say!("  export BALSA_CA=$CURL_CA_BUNDLE BALSA_TOKEN=$T    # for the command balsa");
        curl += " -u :$T";
    }

    let url = format!("{scheme}://localhost:{port}");
    if url != "http://localhost:3000" {
        say!("  export BALSA_ENDPOINTS={url}    # for the command balsa");
    }
    say!(
        "  {curl} -X PUT -H \"Content-Type: application/json\" -d '{{\"value\":\"exampleValue\"}}' {url}/exampleKey"
    );
    say!("  {curl} {url}/exampleKey");
    say!("  {curl} -X DELETE {url}/exampleKey");
    say!("  {curl} -X POST {url}/clear");
    say!("  {curl} {url}/v1/cluster");
    say!();
    // The client port accepts plain HTTP even with a cluster key.
    say!("The console is at http://localhost:{port}/ui/");
}

/// Prints how to connect with `etcdctl`, and how to stop the cluster.
fn greet_etcd(port: Option<u16>, is_secure: bool) {
    match (port, is_secure) {
        (Some(2379), false) => {
            say!("The etcd API is on its default port: etcdctl get exampleKey")
        }
        (Some(port), false) => {
            say!("The etcd API is served too: etcdctl --endpoints localhost:{port} get exampleKey")
        }
        (Some(port), true) => say!(
            "The etcd API is served too: etcdctl --endpoints https://localhost:{port} --cacert $CURL_CA_BUNDLE --user root:$T get exampleKey"
        ),
        (None, _) => say!(
            "The etcd API is disabled, because its ports ({ETCD_PORTS_BELOW} below the client ports) are not all free"
        ),
    }
    say!("Ctrl-C stops all nodes. The data is kept for the next start.");
}

/// Waits for the next node to exit, and returns its index and exit status. At least one node must be running.
async fn next_exit(nodes: &mut [Node]) -> (usize, String) {
    let running = nodes.iter_mut().enumerate().filter(|(_, node)| !node.ended);
    let exits = running.map(|(at, node)| Box::pin(async move { (at, node.child.wait().await) }));
    let ((at, status), ..) = futures_util::future::select_all(exits).await;
    (at, status.map_or_else(|error| error.to_string(), |status| status.to_string()))
}

/// Sends SIGTERM to all nodes, and kills those that do not exit within the timeout.
async fn stop(nodes: &mut [Node]) {
    for node in nodes.iter().filter(|node| !node.ended) {
        if let Some(pid) = node.child.id().and_then(|pid| rustix::process::Pid::from_raw(pid.cast_signed())) {
            // Ignore errors from signalling the node, because it may have exited already.
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        }
    }

    for node in nodes.iter_mut().filter(|node| !node.ended) {
        if tokio::time::timeout(STOP_TIMEOUT, node.child.wait()).await.is_err() {
            say!("slot {} did not stop in time, killing it", node.slot);
            let _ = node.child.kill().await;
        }
    }

    for node in nodes.iter().filter(|node| !is_in_use(&node.directory)) {
        // Delete the PID file that a killed node leaves behind, because another process may reuse the PID.
        let _ = fs::remove_file(node.directory.join(PID_FILE));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn nothing_is_started_if_a_port_is_taken() {
        let folder = tempfile::tempdir().unwrap();
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = taken.local_addr().unwrap();
        let args =
            DevArgs { nodes: 1, base_port: address.port(), data: folder.path().join("data"), secure: false };
        let error = run(args.clone(), std::future::pending()).await.unwrap_err().to_string();
        assert!(error.contains(&format!("cannot listen on {address}")), "{error}");
        assert!(!args.data.exists());
    }
}
