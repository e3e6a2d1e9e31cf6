//! A network of namespaces: each node has its own, and every directed link between two nodes can be
//! controlled.
//!
//! ```text
//! namespace of node a                 here                         namespace of node b
//! a ── connects to b's address ──► taken by a proxy ── over the bridge ──► b's address
//! ```
//!
//! In a's namespace, the addresses of the other nodes belong to the loopback interface, where this process
//! listens. So everything that a sends to b goes through a proxy for this direction, without the nodes
//! noticing. Clients in this process reach each node over the bridge. Needs root and `ip` (iproute2).
//! Dropping the network removes everything; what a killed run left behind is removed when the next network is
//! created.

use super::link::{Link, Route, forward};
use crate::failure::{Context, Failure, Outcome, ensure};
use std::fmt::Write as _;
use std::fs::File;
use std::io::Write as _;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::task::JoinSet;

/// Each node serves clients and peers on these ports, at its own address.
const PORTS: [u16; 2] = [CLIENT_PORT, PEER_PORT];
const CLIENT_PORT: u16 = 3000;
const PEER_PORT: u16 = 3300;
/// The port of the etcd API. Only clients use it, so it needs no fault injection proxy.
const ETCD_PORT: u16 = 2379;
/// The last octet of the first node's IP address.
const FIRST_HOST: usize = 11;
/// Prefixes of the names of namespaces and interfaces, followed by the process id.
const NAMESPACE: &str = "balsa-";
const INTERFACE: &str = "bls";
/// Where `ip netns` keeps namespaces.
const NAMESPACES: &str = "/run/netns";
/// The `arp_ignore` sysctl, which applies to the namespace in which it is opened. With 1, an interface
/// replies to ARP requests only for its own addresses.
const ARP_IGNORE: &str = "/proc/sys/net/ipv4/conf/all/arp_ignore";

/// Namespaces, a bridge, and the proxies of all directed links.
#[derive(Debug)]
pub struct Network {
    /// `PIDxNUMBER`, which distinguishes this network from others on the machine.
    name: String,
    /// The first three octets of all IP addresses in this network.
    subnet: String,
    size: usize,
    /// The directed links between nodes, indexed by sender and then by receiver.
    links: Vec<Vec<Link>>,
    // Dropping the proxies stops accepting connections and closes the open ones.
    proxies: JoinSet<()>,
}

impl Network {
    /// Creates a network for `size` nodes.
    pub async fn make(size: usize) -> Outcome<Network> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        ensure(rustix::process::geteuid().is_root(), || {
            "only root can create network namespaces: run this as root, for example in a privileged container"
                .into()
        })?;
        sweep()?;
        let (pid, number) = (std::process::id(), NUMBER.fetch_add(1, Ordering::Relaxed));
        let links = (0..size).map(|_| (0..size).map(|_| Link::default()).collect()).collect();
        let mut network = Network {
            name: format!("{pid}x{number}"),
            subnet: format!("10.{}.{}", 64 + pid % 128, (pid / 128 + number) % 256),
            size,
            links,
            proxies: JoinSet::new(),
        };
        network.lay()?;
        for from in 0..size {
            network.open_proxies(from)?;
        }
        Ok(network)
    }

    /// Returns the number of nodes that the network can hold.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Returns a node's client address.
    pub fn client_address(&self, node: usize) -> String {
        format!("{}:{CLIENT_PORT}", self.host(node))
    }

    /// Returns where a node serves etcd's API.
    pub fn etcd_address(&self, node: usize) -> String {
        format!("{}:{ETCD_PORT}", self.host(node))
    }

    /// Returns a node's peer address.
    pub fn peer_address(&self, node: usize) -> String {
        format!("{}:{PEER_PORT}", self.host(node))
    }

    /// Returns the command prefix that runs a program in the node's namespace.
    pub fn runner(&self, node: usize) -> Vec<String> {
        ["ip", "netns", "exec", &self.namespace(node)].map(str::to_string).into()
    }

    /// Returns the link from one node to another.
    pub fn link(&self, from: usize, to: usize) -> &Link {
        &self.links[from][to]
    }

    fn host(&self, node: usize) -> String {
        format!("{}.{}", self.subnet, FIRST_HOST + node)
    }

    fn namespace(&self, node: usize) -> String {
        format!("{NAMESPACE}{}-{node}", self.name)
    }

    fn bridge(&self) -> String {
        format!("{INTERFACE}{}", self.name)
    }

    fn lay(&self) -> Outcome<()> {
        let bridge = self.bridge();
        let mut outside = format!(
            "link add {bridge} type bridge\naddr add {}.1/24 dev {bridge}\nlink set {bridge} up\n",
            self.subnet
        );
        for node in 0..self.size {
            let (near, namespace) = (format!("{bridge}v{node}"), self.namespace(node));
            let _ = write!(
                outside,
                "netns add {namespace}\nlink add {near} type veth peer name eth0 netns {namespace}\n\
                 link set {near} master {bridge} up\n"
            );
        }
        ip(&[], &outside)?;
        for node in 0..self.size {
            let mut inside =
                format!("link set lo up\naddr add {}/24 dev eth0\nlink set eth0 up\n", self.host(node));
            for other in (0..self.size).filter(|other| *other != node) {
                let _ = writeln!(inside, "addr add {}/32 dev lo", self.host(other));
            }
            ip(&["-netns", &self.namespace(node)], &inside)?;
        }
        Ok(())
    }

    /// Listens in the namespace of `from` at the addresses of all other nodes.
    fn open_proxies(&mut self, from: usize) -> Outcome<()> {
        let others = (0..self.size).filter(|other| *other != from);
        let wanted: Vec<(usize, u16)> = others.flat_map(|other| PORTS.map(|port| (other, port))).collect();
        let addresses: Vec<String> =
            wanted.iter().map(|(other, port)| format!("{}:{port}", self.host(*other))).collect();
        let listeners = listen_in(&self.namespace(from), &addresses)?;
        for (((to, _), target), listener) in wanted.into_iter().zip(addresses).zip(listeners) {
            let listener = tokio::net::TcpListener::from_std(listener).context("open a proxy")?;
            let route =
                Route { there: self.links[from][to].clone(), back: self.links[to][from].clone(), target };
            self.proxies.spawn(async move {
                let mut connections = JoinSet::new();
                while let Ok((near, _)) = listener.accept().await {
                    connections.spawn(forward(near, route.clone()));
                    while connections.try_join_next().is_some() {}
                }
            });
        }
        Ok(())
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Ignore cleanup errors, because `drop` cannot report them. The next network that is created removes
        // any leftover namespaces and interfaces.
        let namespaces = (0..self.size).map(|node| format!("netns del {}\n", self.namespace(node)));
        let _ = ip(&["-force"], &namespaces.collect::<String>());
        let _ = ip(&["-force"], &format!("link del {}\n", self.bridge()));
    }
}

/// Moves the calling thread into a network namespace.
#[cfg(target_os = "linux")]
fn enter(namespace: &File) -> std::io::Result<()> {
    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
    use std::os::fd::AsFd;
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}

#[cfg(not(target_os = "linux"))]
fn enter(_namespace: &File) -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}

/// Opens listeners in another network namespace. This runs on a dedicated thread, because the thread that
/// enters the namespace cannot leave it.
fn listen_in(namespace: &str, addresses: &[String]) -> Outcome<Vec<TcpListener>> {
    let path = Path::new(NAMESPACES).join(namespace);
    let listen = || {
        let namespace = File::open(&path).context(format!("open {}", path.display()))?;
        enter(&namespace).context(format!("enter {}", path.display()))?;
        // The other nodes' addresses are on this namespace's loopback interface, so it must not reply to ARP
        // requests for them on the bridge.
        std::fs::write(ARP_IGNORE, "1").context(format!("write {ARP_IGNORE}"))?;
        addresses.iter().map(|address| listen_at(address)).collect()
    };
    std::thread::scope(|scope| scope.spawn(listen).join())
        .unwrap_or_else(|_| Err(Failure(format!("the thread that listens in {} panicked", path.display()))))
}

fn listen_at(address: &str) -> Outcome<TcpListener> {
    let listener = TcpListener::bind(address).context(format!("listen on {address}"))?;
    listener.set_nonblocking(true).context("open a proxy")?;
    Ok(listener)
}

/// Removes the namespaces and interfaces that killed test runs left behind.
fn sweep() -> Outcome<()> {
    let mut orders = String::new();
    for (folder, prefix, delete) in
        [(NAMESPACES, NAMESPACE, "netns del"), ("/sys/class/net", INTERFACE, "link del")]
    {
        // A missing directory means that no network namespace was ever created.
        let Ok(entries) = std::fs::read_dir(folder) else { continue };
        for entry in entries.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let rest = name.strip_prefix(prefix).and_then(|rest| rest.split_once('x'));
            let Some(pid) = rest.and_then(|(pid, _)| pid.parse::<u32>().ok()) else { continue };
            if !Path::new(&format!("/proc/{pid}")).exists() {
                let _ = writeln!(orders, "{delete} {name}");
            }
        }
    }
    // Deleting one end of a veth pair also deletes the other end, so some interfaces are already gone.
    if !orders.is_empty() {
        let _ = ip(&["-force"], &orders);
    }
    Ok(())
}

/// Runs `ip` with several commands, one per line.
fn ip(options: &[&str], orders: &str) -> Outcome<()> {
    let mut child = Command::new("ip")
        .args(options)
        .args(["-batch", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .context("run `ip` to create network namespaces (package iproute2)")?;
    if let Some(mut input) = child.stdin.take() {
        input.write_all(orders.as_bytes()).context("give `ip` its orders")?;
    }
    let output = child.wait_with_output().context("wait for `ip`")?;
    ensure(output.status.success(), || {
        let said = String::from_utf8_lossy(&output.stderr);
        format!(
            "cannot create network namespaces; this needs root, in a container also its privileged mode: {}",
            said.trim()
        )
    })
}
