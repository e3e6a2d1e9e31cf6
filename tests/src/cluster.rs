//! A cluster of real processes, each with its own data directory on a real disk: either on loopback, or each in its own
//! network namespace.
//!
//! It waits for conditions instead of fixed times, and knows about a node only what it reports over HTTP. Dropping it kills
//! its processes and removes their directories. If a test panics, it first prints the last log lines of all nodes.

use crate::binary;
use crate::disk_faults::{self, FaultyDisk};
use crate::failure::{Context, Failure, Outcome, ensure};
use crate::http::{Answer, Ask, NoAnswer, administer, send};
use crate::nemesis::network::Network;
use crate::nemesis::small_disk::SmallDisk;
use crate::ports;
use crate::process::{Process, Recipe, log_beside};
use crate::proxy::Proxy;
use balsa_tls::{ClusterKeys, jwt};
use balsa_wire::cluster::{ClusterAnswer, Role};
use rustix::process::Signal;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// How long to wait for a condition: much longer than it takes, even on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// Arguments for a test that asserts that there is no election. On a busy machine, a disk can stall for longer than the default
/// election timeout, and the leader then rightly steps down.
pub const LONG_TIMEOUTS: [&str; 4] = ["--election-timeout-ms", "5000", "--request-timeout-ms", "20000"];
/// How often to check a condition.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// How many times to try to start with other ports.
const START_ATTEMPTS: usize = 5;
/// How many log lines of a node are printed on failure.
const LINES_SHOWN: usize = 40;

/// A node of the cluster.
#[derive(Debug)]
pub struct Node {
    /// Its process.
    pub process: Process,
    /// Where it serves clients, `host:port`.
    pub address: String,
    // After the process, because a file system can only be unmounted when it is not in use.
    small_disk: Option<SmallDisk>,
}

/// In the arguments of a cluster: stands for an address of its own for each node.
pub const OWN_ADDRESS: &str = "OWN-ADDRESS";

/// The kind of disk for the nodes' data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Disks {
    /// This machine's disk, unchanged.
    Sound,
    /// The same, but each node's disk can be made to stall or fail ([`Cluster::disk`]).
    Faulty,
    /// Each node has its own small file system, which can be filled ([`Cluster::small_disk`]) and made to stall or fail.
    Small,
}

/// A cluster, whose nodes are numbered from 0.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    binary: PathBuf,
    arguments: Vec<String>,
    disks: Disks,
    /// `None`: all nodes are on loopback.
    network: Option<Network>,
    // After the nodes, because fields are dropped in this order, and a directory must outlive its process.
    folder: TempDir,
    /// What proves to nodes that are added from now on that this process is an administrator.
    token: Option<String>,
}

/// The cluster key of a node with these arguments, or with the settings file that they name.
fn key_of(arguments: &[String]) -> Option<PathBuf> {
    let after = |flag: &str| {
        let at = arguments.iter().position(|argument| argument == flag)?;
        arguments.get(at + 1)
    };
    if let Some(key) = after("--cluster-key") {
        return Some(key.into());
    }
    let settings = std::fs::read(after("--config")?).ok()?;
    let settings: serde_json::Value = serde_json::from_slice(&settings).ok()?;
    settings["cluster_key"].as_str().map(PathBuf::from)
}

impl Cluster {
    /// Starts a cluster of `count` nodes with additional `arguments`, and waits until all are ready.
    pub async fn start(count: usize, arguments: &[&str]) -> Outcome<Cluster> {
        Cluster::start_on(Disks::Sound, count, arguments).await
    }

    /// Like [`Cluster::start`], on this kind of disk.
    pub async fn start_on(disks: Disks, count: usize, arguments: &[&str]) -> Outcome<Cluster> {
        Cluster::start_build(binary::node()?, disks, count, arguments).await
    }

    /// Like [`Cluster::start_on`], with this binary.
    pub async fn start_build(
        binary: PathBuf,
        disks: Disks,
        count: usize,
        arguments: &[&str],
    ) -> Outcome<Cluster> {
        for _ in 1..START_ATTEMPTS {
            let mut cluster = Cluster::found(binary.clone(), disks, None, count, arguments)?;
            match cluster.wait_until_all_are_ready().await {
                Err(_) if cluster.met_a_taken_port() => {}
                outcome => return outcome.map(|()| cluster),
            }
        }
        Err(Failure(format!("ports were already in use in all of {START_ATTEMPTS} attempts to start")))
    }

    /// Like [`Cluster::start_on`], with each node in a namespace of this network, which may have room for more nodes.
    pub async fn start_in(
        network: Network,
        disks: Disks,
        count: usize,
        arguments: &[&str],
    ) -> Outcome<Cluster> {
        let mut cluster = Cluster::found(binary::node()?, disks, Some(network), count, arguments)?;
        let started = cluster.wait_until_all_are_ready().await;
        cluster.explain(started)?;
        Ok(cluster)
    }

    fn found(
        binary: PathBuf,
        disks: Disks,
        network: Option<Network>,
        count: usize,
        arguments: &[&str],
    ) -> Outcome<Cluster> {
        let folder = tempfile::Builder::new().prefix("cluster-").tempdir_in(binary::scratch()?);
        let arguments = arguments.iter().map(|argument| argument.to_string()).collect();
        let folder = folder.context("create a directory for a cluster")?;
        let mut cluster =
            Cluster { nodes: Vec::new(), binary, arguments, disks, network, folder, token: None };
        let mut peers = Vec::new();
        for slot in 0..count {
            peers.push(format!("{slot}={}", cluster.peer_address(slot)?));
        }
        for (slot, peer) in peers.iter().enumerate() {
            let peer = peer.split_once('=').map_or(peer.as_str(), |(_, address)| address);
            let place =
                ["--slot", &slot.to_string(), "--initial-peers", &peers.join(",")].map(str::to_string);
            cluster.add(peer, &place)?;
        }
        Ok(cluster)
    }

    fn add(&mut self, peer_address: &str, place: &[String]) -> Outcome<usize> {
        let address = match &self.network {
            None => free_address()?,
            Some(network) => network.client_address(self.nodes.len()),
        };
        self.add_at(address, peer_address, place)
    }

    /// The address at which node number `node` serves its peers.
    fn peer_address(&self, node: usize) -> Outcome<String> {
        match &self.network {
            None => free_address(),
            Some(network) => {
                ensure(node < network.size(), || {
                    format!("the network only has room for {} nodes", network.size())
                })?;
                Ok(network.peer_address(node))
            }
        }
    }

    fn add_at(&mut self, address: String, peer_address: &str, place: &[String]) -> Outcome<usize> {
        let number = self.nodes.len();
        let data = self.folder.path().join(format!("node-{number}"));
        let mut arguments: Vec<String> =
            ["serve", "--data", binary::text(&data)?, "--listen", &address, "--peer-listen", peer_address]
                .map(str::to_string)
                .into();
        arguments.extend_from_slice(place);
        for argument in &self.arguments {
            arguments.push(if argument == OWN_ADDRESS { free_address()? } else { argument.clone() });
        }
        if let Some(network) = &self.network {
            arguments.extend(["--etcd-listen".to_owned(), network.etcd_address(number)]);
        }
        let mut environment = match self.disks {
            Disks::Sound => Vec::new(),
            Disks::Faulty | Disks::Small => disk_faults::environment(&data)?,
        };
        // There is no existing cluster at its addresses, so it need not wait before founding one.
        environment.push(("BALSA_FOUNDING_WAIT_MS".into(), "0".into()));
        let small_disk = match self.disks {
            Disks::Small => Some(SmallDisk::mount(&data)?),
            Disks::Sound | Disks::Faulty => None,
        };
        let runner = self.network.as_ref().map(|network| network.runner(number)).unwrap_or_default();
        let (binary, log) = (self.binary.clone(), log_beside(&data));
        if let Some(key) = key_of(&arguments) {
            let keys = ClusterKeys::parse(&std::fs::read(&key).context("read the cluster key")?);
            let token = keys.map(|keys| jwt::admin_token(&keys, "tests")).context("read the cluster key")?;
            administer(&address, self.token.clone().unwrap_or(token.context("make a token")?));
        }
        let mut process = Process::new(Recipe { binary, log, data, runner, arguments, environment });
        process.start()?;
        self.nodes.push(Node { process, address, small_disk });
        Ok(number)
    }

    /// Starts another node, which joins through node `by`. Returns its number.
    pub fn join(&mut self, by: usize) -> Outcome<usize> {
        let url = format!("http://{}", self.address(by));
        let peer_address = self.peer_address(self.nodes.len())?;
        self.add(&peer_address, &["--join".to_string(), url])
    }

    /// Like [`Cluster::join`], with a proxy in front of the new node's peer port; see [`Proxy::start`].
    pub async fn join_behind_proxy(&mut self, by: usize, cuts: &[u64]) -> Outcome<(usize, Proxy)> {
        let url = format!("http://{}", self.address(by));
        let peer_address = format!("127.0.0.1:{}", ports::free()?);
        let proxy = Proxy::start(peer_address.clone(), cuts).await?;
        let place = ["--join".to_string(), url, "--peer-advertise".to_string(), proxy.address.clone()];
        Ok((self.add(&peer_address, &place)?, proxy))
    }

    /// Starts another node at this slot, which serves clients at `address` and joins through node `by`. Returns its number.
    pub fn join_as(&mut self, by: usize, slot: u32, address: &str) -> Outcome<usize> {
        let url = format!("http://{}", self.address(by));
        let peer_address = free_address()?;
        let place = ["--join", &url, "--slot", &slot.to_string()].map(str::to_string);
        self.add_at(address.to_string(), &peer_address, &place)
    }

    /// Starts another node at this slot, with the same founders as node 0. Returns its number.
    pub fn add_beyond_founders(&mut self, slot: u32) -> Outcome<usize> {
        let founders = self.argument(0, "--initial-peers")?;
        let peer_address = free_address()?;
        let place = ["--slot", &slot.to_string(), "--initial-peers", &founders].map(str::to_string);
        self.add(&peer_address, &place)
    }

    /// The value of an argument that a node was started with.
    pub fn argument(&self, node: usize, name: &str) -> Outcome<String> {
        let arguments = &self.nodes[node].process.recipe().arguments;
        let at = arguments.iter().position(|argument| argument == name);
        let value = at.and_then(|at| arguments.get(at + 1)).cloned();
        value.ok_or_else(|| Failure(format!("the arguments have no {name}")))
    }

    /// Runs `pre-stop` with a node's settings, waits until it ends, and returns its output.
    pub async fn pre_stop(&self, node: usize) -> Outcome<String> {
        let recipe = self.nodes[node].process.recipe();
        let arguments = std::iter::once("pre-stop").chain(recipe.arguments[1..].iter().map(String::as_str));
        let done = tokio::process::Command::new(binary::node()?).args(arguments).kill_on_drop(true).output();
        let done = done.await.context("run pre-stop")?;
        let said = String::from_utf8_lossy(&done.stderr).into_owned();
        ensure(done.status.success(), || format!("pre-stop ended with {}: {said}", done.status))?;
        Ok(said)
    }

    /// Runs a repair command on the data directory of a stopped node, and returns its output.
    pub async fn repair(&mut self, node: usize, command: &str, arguments: &[&str]) -> Outcome<String> {
        let data = self.process(node).recipe().data.clone();
        let mut run = tokio::process::Command::new(binary::node()?);
        let done = run.args([command, "--data", binary::text(&data)?]).args(arguments).output().await;
        let done = done.context(format!("run {command}"))?;
        let said = String::from_utf8_lossy(&done.stdout).into_owned();
        ensure(done.status.success(), || {
            format!("{command} ended with {}: {said}{}", done.status, String::from_utf8_lossy(&done.stderr))
        })?;
        Ok(said)
    }

    /// Deletes everything in the data directory of a stopped node.
    pub fn wipe(&mut self, node: usize) -> Outcome<()> {
        let data = &self.process(node).recipe().data;
        let what = || format!("empty {}", data.display());
        for entry in std::fs::read_dir(data).context(what())? {
            let path = entry.context(what())?.path();
            let removed = match path.is_dir() {
                true => std::fs::remove_dir_all(&path),
                false => std::fs::remove_file(&path),
            };
            removed.context(what())?;
        }
        Ok(())
    }

    /// Starts a second process on the data directory of node `of`, with its own addresses. Returns its number.
    pub fn double(&mut self, of: usize) -> Outcome<usize> {
        let recipe = self.nodes[of].process.recipe().clone();
        let address = format!("127.0.0.1:{}", ports::free()?);
        let peer_address = format!("127.0.0.1:{}", ports::free()?);
        let mut arguments = recipe.arguments.clone();
        for (name, value) in [("--listen", &address), ("--peer-listen", &peer_address)] {
            let at = arguments.iter().position(|argument| argument == name);
            let at = at.ok_or_else(|| Failure(format!("the arguments have no {name}")))?;
            arguments[at + 1].clone_from(value);
        }
        let log = self.folder.path().join(format!("node-{}.log", self.nodes.len()));
        let mut process = Process::new(Recipe { log, arguments, ..recipe });
        process.start()?;
        self.nodes.push(Node { process, address, small_disk: None });
        Ok(self.nodes.len() - 1)
    }

    /// The number of nodes, running or not.
    pub fn size(&self) -> usize {
        self.nodes.len()
    }

    /// A node's client address, as `host:port`.
    pub fn address(&self, node: usize) -> &str {
        &self.nodes[node].address
    }

    /// Returns the client addresses of all nodes, running or not.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.address.clone()).collect()
    }

    /// A node's process.
    pub fn process(&mut self, node: usize) -> &mut Process {
        &mut self.nodes[node].process
    }

    /// A node's disk, in a cluster on [`Disks::Faulty`] or [`Disks::Small`].
    pub fn disk(&self, node: usize) -> FaultyDisk {
        assert_ne!(self.disks, Disks::Sound, "this kind of disk cannot be controlled");
        FaultyDisk::of(&self.nodes[node].process.recipe().data)
    }

    /// A node's own file system, in a cluster on [`Disks::Small`].
    pub fn small_disk(&self, node: usize) -> Outcome<&SmallDisk> {
        let disk = self.nodes[node].small_disk.as_ref();
        disk.ok_or_else(|| Failure(format!("node {node} has no file system of its own")))
    }

    /// The network between the nodes, if the cluster has its own.
    pub fn network(&self) -> Outcome<&Network> {
        self.network.as_ref().ok_or_else(|| Failure("all nodes are on loopback".into()))
    }

    /// Kills a node with -9.
    pub fn kill(&mut self, node: usize) -> Outcome<()> {
        self.process(node).kill()
    }

    /// Kills all nodes with -9, without waiting for one before killing the next.
    pub fn kill_all(&mut self) -> Outcome<()> {
        for node in &self.nodes {
            node.process.signal(Signal::KILL)?;
        }
        (0..self.nodes.len()).try_for_each(|node| self.kill(node))
    }

    /// Starts a node that was killed or has ended.
    pub fn restart(&mut self, node: usize) -> Outcome<()> {
        self.process(node).start()
    }

    /// Stops a node as its operator would, starts it again, and waits until it is ready.
    pub async fn restart_in_order(&mut self, node: usize) -> Outcome<()> {
        self.process(node).signal(Signal::TERM)?;
        self.process(node).wait_for_end(PATIENCE).await?;
        self.restart(node)?;
        self.wait_until_ready(node).await
    }

    /// The nodes whose processes were started and not killed.
    pub fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].process.pid().is_some()).collect()
    }

    /// Proves itself with a token of the cluster from now on. One that the key makes depends on the clocks of the nodes.
    pub async fn use_own_token(&mut self) -> Outcome<()> {
        self.ask_well(0, Ask::put("/v1/roles/admin", "{\"members\":[\"tests\"]}")).await?;
        let asked = Ask { method: "POST", ..Ask::put("/v1/tokens", "{\"name\":\"tests\"}") };
        let made: serde_json::Value = self.ask_well(0, asked).await?.json()?;
        let token = made["token"].as_str().unwrap_or_default().to_owned();
        self.nodes.iter().for_each(|node| administer(&node.address, token.clone()));
        if let Some(network) = &self.network {
            (0..network.size()).for_each(|node| administer(&network.etcd_address(node), token.clone()));
        }
        self.token = Some(token);
        Ok(())
    }

    /// Sends a request to a node.
    pub async fn ask(&self, node: usize, ask: Ask<'_>) -> Result<Answer, NoAnswer> {
        send(self.address(node), ask, PATIENCE).await
    }

    /// Sends a request to a node, which must answer 2xx.
    pub async fn ask_well(&self, node: usize, ask: Ask<'_>) -> Outcome<Answer> {
        let what = format!("{} {} at node {node}", ask.method, ask.path);
        self.ask(node, ask).await.context(&what)?.well(&what)
    }

    /// The value of a node's metric, by its name with its labels.
    pub async fn metric(&self, node: usize, name: &str) -> Outcome<u64> {
        let text = self.ask_well(node, Ask::get("/metrics")).await?.text();
        let value =
            text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse::<f64>().ok());
        value.map(|value| value as u64).ok_or_else(|| Failure(format!("no {name} in the metrics:\n{text}")))
    }

    /// A node's view of the cluster, or `None` if it does not answer.
    pub async fn look(&self, node: usize) -> Outcome<Option<ClusterAnswer>> {
        match send(self.address(node), Ask::get("/v1/cluster"), Duration::from_secs(1)).await {
            Ok(answer) if answer.status == 503 => Ok(None), // it does not know yet who may ask
            Ok(answer) => answer.json().map(Some),
            Err(_) => Ok(None),
        }
    }

    /// Waits until a node is ready: it has caught up and knows a leader.
    pub async fn wait_until_ready(&mut self, node: usize) -> Outcome<()> {
        let started = Instant::now();
        loop {
            let answer = send(self.address(node), Ask::get("/readyz"), Duration::from_secs(1)).await;
            if answer.as_ref().is_ok_and(Answer::is_success) {
                return Ok(());
            }
            if let Some(status) = self.process(node).ended()? {
                let words = self.process(node).last_words(5);
                return Err(Failure(format!(
                    "node {node} ended ({status}) instead of becoming ready:\n{words}"
                )));
            }
            let last = answer.map_or_else(|error| error.to_string(), |answer| answer.text());
            ensure(started.elapsed() < PATIENCE, || {
                format!("node {node} is not ready after {PATIENCE:?}; its last answer: {last}")
            })?;
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Waits until all running nodes are ready.
    pub async fn wait_until_all_are_ready(&mut self) -> Outcome<()> {
        for node in self.running() {
            self.wait_until_ready(node).await?;
        }
        Ok(())
    }

    /// Waits until one of the nodes `among` leads and the others follow it. Returns the leader.
    pub async fn wait_for_leader(&self, among: &[usize]) -> Outcome<usize> {
        eventually("a leader that all nodes know", PATIENCE, async || {
            let mut leader = None;
            let mut named = Vec::new();
            for node in among {
                let Some(seen) = self.look(*node).await? else { return Ok(None) };
                if seen.role == Role::Leader {
                    leader = Some(*node);
                }
                named.push((seen.term, seen.leader));
            }
            let agreed = named.windows(2).all(|pair| pair[0] == pair[1]);
            Ok(leader.filter(|_| agreed))
        })
        .await
    }

    /// Waits until all running nodes have applied the same entries. Fails if digests differ at the same index.
    pub async fn wait_until_digests_agree(&self) -> Outcome<(u64, String)> {
        eventually("all nodes at the same applied index", PATIENCE, async || {
            let mut states = Vec::new();
            for node in self.running() {
                let Some(seen) = self.look(node).await? else { return Ok(None) };
                states.push((node, seen.store));
            }
            compare_digests(&states)?;
            let Some((_, first)) = states.first() else { return Ok(None) };
            let equal = states.iter().all(|(_, state)| state.applied_index == first.applied_index);
            Ok(equal.then(|| (first.applied_index, first.digest.clone())))
        })
        .await
    }

    /// Adds the nodes' last log lines to a failure.
    pub fn explain<T>(&self, outcome: Outcome<T>) -> Outcome<T> {
        outcome.map_err(|Failure(why)| Failure(format!("{why}\n{}", self.last_words())))
    }

    /// The nodes' last log lines, for a failure's report.
    pub fn last_words(&self) -> String {
        let mut text = String::new();
        for (number, node) in self.nodes.iter().enumerate() {
            text +=
                &format!("--- node {number} ({})\n{}\n", node.address, node.process.last_words(LINES_SHOWN));
        }
        text
    }

    fn met_a_taken_port(&self) -> bool {
        self.nodes.iter().any(|node| node.process.said().contains("cannot listen on"))
    }
}

/// A free address that this process has not used before.
pub fn free_address() -> Outcome<String> {
    Ok(format!("127.0.0.1:{}", ports::free()?))
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprint!("{}", self.last_words());
        }
    }
}

/// Fails if two nodes have different digests at the same applied index.
pub fn compare_digests(states: &[(usize, balsa_wire::cluster::StoreState)]) -> Outcome<()> {
    for (at, (node, state)) in states.iter().enumerate() {
        for (other_node, other) in &states[at + 1..] {
            ensure(state.applied_index != other.applied_index || state.digest == other.digest, || {
                format!("at the same index, node {node} has {state:?}, but node {other_node} has {other:?}")
            })?;
        }
    }
    Ok(())
}

/// Calls `look` until it returns something.
pub async fn eventually<T>(
    what: &str,
    patience: Duration,
    look: impl AsyncFnMut() -> Outcome<Option<T>>,
) -> Outcome<T> {
    eventually_at(LOOK_INTERVAL, what, patience, look).await
}

/// The same, with this pause between two calls, for when they slow down what they observe.
pub async fn eventually_at<T>(
    pause: Duration,
    what: &str,
    patience: Duration,
    mut look: impl AsyncFnMut() -> Outcome<Option<T>>,
) -> Outcome<T> {
    let started = Instant::now();
    loop {
        if let Some(found) = look().await? {
            return Ok(found);
        }
        ensure(started.elapsed() < patience, || format!("timed out after {patience:?} waiting for {what}"))?;
        tokio::time::sleep(pause).await;
    }
}
