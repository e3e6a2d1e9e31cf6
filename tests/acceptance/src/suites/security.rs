//! The `security` test: the security scenarios that need real processes, load, clock changes or a network.
//! The script `tests/run security` runs them together with the other security tests.

use crate::verdict::{Verdict, miss};
use balsa_client::WatchEvent;
use balsa_client::bench::median;
use balsa_harness::cluster::{Cluster, Disks, WAIT_TIMEOUT, eventually};
use balsa_harness::disk;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::http::{Connection, Request, send, set_admin_token};
use balsa_harness::keys::{KeyFiles, Load, authorize_load};
use balsa_harness::nemesis::network::Network;
use balsa_peer::PeerConfig;
use balsa_tls::{ClusterKeys, PeerTls, new_key};
use clap::ValueEnum;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// A security scenario.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Row {
    /// Enable a cluster key with a rolling restart, and then rotate it, under load
    NewKeys,
    /// Change roles continuously while a client that stays authorized sends requests
    Roles,
    /// Send tokens and passwords without TLS, and check local access
    Places,
    /// Attempt a TLS downgrade between peers through a proxy that imitates a node without a key
    Downgrade,
    /// Run nodes whose clocks are off by a year
    Clocks,
    /// Flood the nodes with thousands of invalid TLS handshakes
    Handshakes,
    /// Measure a node's memory with thousands of watchers over TLS
    Watchers,
}

/// The path of Debian's libfaketime, which shifts a process's clock.
const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";
const MEMORY_MAX: u64 = 64 << 20;
/// The number of invalid handshakes in one burst, all open at the same time.
const CROWD: usize = 1_000;
/// The duration of the handshake flood. In a much shorter one, the p99 latency would measure only the burst.
const FLOOD: Duration = Duration::from_secs(60);
/// The number of handshake bursts sent after the handshake flood, and the memory growth allowed during those
/// bursts: less than half of each connection's 4 KiB buffer.
const LATER_CROWDS: usize = 4;
const LATER_MEMORY_MAX: u64 = (LATER_CROWDS * CROWD * 2_000) as u64;
/// The number of connections on the peer port that a burst of handshakes leaves free for real peers.
const PEER_CONNECTIONS_FREE: usize = 16;
/// The maximum heartbeat delay during a burst of handshakes.
const LATE_MS_MAX: f64 = 20.0;
/// A truncated TLS ClientHello.
const HALF_HELLO: &[u8] = &[0x16, 3, 1, 2, 0, 1, 0, 1, 0xFC, 3, 3, 7, 7, 7, 7];
const WATCHER_BYTES_MAX: u64 = 32 << 10;

/// The arguments of `security`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The test to run.
    row: Row,
}

/// Runs one security scenario, and returns its measurements.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<Verdict> {
    let row = arguments.row;
    disk::require_real()?;
    match row {
        Row::NewKeys => new_keys().await.map(Verdict::Pass),
        Row::Roles => roles(if quick { 500 } else { 5_000 }).await.map(Verdict::Pass),
        Row::Places => places().await.map(Verdict::Pass),
        Row::Downgrade => downgrade().await.map(Verdict::Pass),
        Row::Clocks => clocks().await.map(Verdict::Pass),
        Row::Handshakes => handshakes(if quick { 1 } else { 3 }).await,
        Row::Watchers => watchers(if quick { 2_000 } else { 10_000 }).await.map(Verdict::Pass),
    }
}

async fn security(cluster: &Cluster, node: usize) -> Outcome<Value> {
    let told: Value = cluster.request_ok(node, Request::get("/v1/cluster")).await?.json()?;
    Ok(told["security"].clone())
}

async fn wait_for_security(cluster: &Cluster, what: &str, expected: Value) -> Outcome<()> {
    eventually(&format!("{what}: {expected}"), WAIT_TIMEOUT, async || {
        for node in cluster.running() {
            if security(cluster, node).await?[what] != expected {
                return Ok(None);
            }
        }
        Ok(Some(()))
    })
    .await
}

/// Waits until `count` loads have read their files and written keys, each under a prefix of its own.
async fn wait_for_loads(cluster: &Cluster, count: usize) -> Outcome<()> {
    eventually("every load to write", WAIT_TIMEOUT, async || {
        let request = Request::get("/v1/kv?prefix=load/&delimiter=/");
        let listing: Value = cluster.request_ok(0, request).await?.json()?;
        Ok((listing["folders"].as_array().map(Vec::len) == Some(count)).then_some(()))
    })
    .await
}

async fn new_keys() -> Outcome<String> {
    let files = KeyFiles::new()?;
    let mut cluster =
        Cluster::start(3, &["--config", balsa_harness::binary::text(&files.settings())?]).await?;
    let plain = Load::start(&cluster, None)?;
    wait_for_loads(&cluster, 1).await?;
    files.enable()?;
    for node in 0..3 {
        cluster.restart_gracefully(node).await?;
    }
    wait_for_security(&cluster, "peers", json!("tls")).await?;

    // Only an administrator can create credentials, and an admin token would not outlast the rotation.
    for node in 0..3 {
        set_admin_token(cluster.address(node), files.admin_token()?);
    }
    cluster.use_own_token().await?;
    let token = authorize_load(&cluster, "load").await?;
    let encrypted = Load::start(&cluster, Some((&token, &files.ca())))?;
    wait_for_loads(&cluster, 2).await?;
    let old = std::fs::read_to_string(files.key()).context("read the key")?;
    let new = new_key().context("make a key")?;
    for file in [format!("{old}{new}"), format!("{new}{old}"), new] {
        let names = files.replace(&file)?;
        wait_for_security(&cluster, "keys", json!(names)).await?;
    }
    let (plain, encrypted) = (plain.finish(&cluster).await?, encrypted.finish(&cluster).await?);
    cluster.wait_until_digests_agree().await?;
    Ok(format!(
        "{} plain and {} encrypted operations, 0 failed, 0 lost, longest gap {} ms",
        plain.writes.ok + plain.reads.ok,
        encrypted.writes.ok + encrypted.reads.ok,
        plain.gap_longest_ms.max(encrypted.gap_longest_ms)
    ))
}

async fn authenticated_cluster(arguments: &[&str]) -> Outcome<(Cluster, KeyFiles)> {
    let files = KeyFiles::new()?;
    let key = files.key();
    let cluster =
        Cluster::start(3, &[&["--cluster-key", balsa_harness::binary::text(&key)?], arguments].concat())
            .await?;
    Ok((cluster, files))
}

async fn roles(changes: u32) -> Outcome<String> {
    let (cluster, files) = authenticated_cluster(&[]).await?;
    let token = authorize_load(&cluster, "load").await?;
    let load = Load::start(&cluster, Some((&token, &files.ca())))?;
    wait_for_loads(&cluster, 1).await?;
    let read_and_write = json!(["read", "write"]);
    for change in 0..changes {
        // Rewrite the client's role with equivalent permissions, and change other callers' roles and tokens.
        let prefixes: &[&str] = if change % 2 == 0 { &[""] } else { &["load/", "stop/"] };
        let allow: Vec<Value> =
            prefixes.iter().map(|prefix| json!({ "prefix": prefix, "can": read_and_write })).collect();
        let role = json!({ "allow": allow, "members": ["load", format!("other-{change}")] }).to_string();
        let node = change as usize % 3;
        cluster.request_ok(node, Request::put("/v1/roles/load", &role)).await?;
        let other = json!({ "name": "other", "ttl": "1s" }).to_string();
        cluster.request_ok(node, Request { method: "POST", ..Request::put("/v1/tokens", &other) }).await?;
    }
    let report = load.finish(&cluster).await?;
    cluster.wait_until_digests_agree().await?;
    Ok(format!("{changes} changes of roles, {} operations, 0 failed", report.writes.ok + report.reads.ok))
}

/// Runs curl in the network namespace of node 0, and returns the HTTP status.
async fn curl(network: &Network, arguments: &[&str]) -> Outcome<String> {
    let runner = network.runner(0);
    let mut command = Command::new(&runner[0]);
    command.args(&runner[1..]).args(["curl", "-s", "-o", "/dev/null", "-w", "%{http_code}"]).args(arguments);
    let said = command.output().await.context("run curl")?;
    Ok(String::from_utf8_lossy(&said.stdout).into_owned())
}

fn port_of(address: &str) -> &str {
    address.rsplit_once(':').map_or("", |(_, port)| port)
}

async fn places() -> Outcome<String> {
    let files = KeyFiles::new()?;
    let key = files.key();
    let arguments = ["--cluster-key", balsa_harness::binary::text(&key)?, "--local-access", "true"];
    let mut cluster = Cluster::start_in(Network::make(1).await?, Disks::Normal, 1, &arguments).await?;
    // The node listens on all interfaces, as it does in a Pod.
    let address = cluster.address(0).to_owned();
    let etcd = cluster.argument(0, "--etcd-listen")?;
    let port = port_of(&address);
    let process = cluster.process(0);
    process.set_argument("--listen", &format!("0.0.0.0:{port}"));
    process.set_argument("--etcd-listen", &format!("0.0.0.0:{}", port_of(&etcd)));
    process.spec_mut().arguments.extend(["--advertise".to_owned(), address.clone()]);
    cluster.restart_gracefully(0).await?;
    let network = cluster.network()?;
    let local = format!("http://127.0.0.1:{port}/v1/roles");
    // This process connects from a remote address without TLS, so an eavesdropper could have read its token.
    let in_clear = cluster.request(0, Request::get("/a")).await.context("send a request")?;
    ensure(in_clear.text().contains("credentials_in_clear"), || {
        format!("a token in the clear: {}", in_clear.text())
    })?;
    reject_password_in_the_clear(network, &address, &etcd).await?;
    let mut seen =
        vec![curl(network, &[&local]).await?, curl(network, &["-H", "Host: shop.example", &local]).await?];
    let runner = network.runner(0);
    let mut sidecar = Command::new(&runner[0]);
    sidecar.args(&runner[1..]).args(["python3", "-m", "http.server", "--bind", "0.0.0.0", "18080"]);
    let mut sidecar = sidecar.kill_on_drop(true).spawn().context("run a program that listens")?;
    eventually("strangers to count as such beside it", WAIT_TIMEOUT, async || {
        Ok((curl(network, &[&local]).await? == "401").then_some(()))
    })
    .await?;
    let mut request = Command::new(&runner[0]);
    let response = request.args(&runner[1..]).args(["curl", "--silent", &local]).output().await;
    let response = String::from_utf8_lossy(&response.context("run curl")?.stdout).into_owned();
    for explanation in [response, cluster.process(0).log()] {
        ensure(explanation.contains("listens on port 18080"), || {
            format!("the listener that suspends local access is not named in: {explanation}")
        })?;
    }
    sidecar.kill().await.context("end it")?;
    seen.push("401".to_owned());
    ensure(seen == ["200", "401", "401"], || {
        format!("local access, foreign Host, beside a listener: {seen:?}")
    })?;
    Ok("secrets in the clear, a foreign Host, a listening sidecar: refused; local access: served".to_owned())
}

/// Adds a user through local access, and checks that both APIs reject its password from a remote address
/// without TLS.
async fn reject_password_in_the_clear(network: &Network, http: &str, etcd: &str) -> Outcome<()> {
    let user = r#"{"name":"web","password":"secret"}"#;
    for call in ["user/add", "authenticate"] {
        let url = format!("http://127.0.0.1:{}/v3/auth/{call}", port_of(etcd));
        let status = curl(network, &["-d", user, &url]).await?;
        ensure(status == "200", || format!("{call} on loopback: {status}"))?;
    }
    let basic = format!("Basic {}", balsa_wire::base64::encode(b"web:secret"));
    let login = Request { method: "POST", ..Request::put("/v3/auth/authenticate", user) };
    let get = Request { headers: &[("authorization", &basic)], ..Request::get("/a") };
    for (address, request) in [(etcd, login), (http, get)] {
        let response = send(address, request, WAIT_TIMEOUT).await.context("send a password")?;
        let body: Value = response.json()?;
        let reason = body["detail"].as_str().unwrap_or_default();
        ensure(reason.contains("without TLS"), || format!("a password in the clear: {body}"))?;
    }
    Ok(())
}

async fn downgrade() -> Outcome<String> {
    let files = KeyFiles::new()?;
    let mut cluster =
        Cluster::start(3, &["--config", balsa_harness::binary::text(&files.settings())?]).await?;
    let (behind, proxy) = cluster.join_behind_proxy(0, &[]).await?;
    cluster.wait_until_ready(behind).await?;
    files.enable()?;
    proxy.break_tls(true);
    for node in 0..4 {
        cluster.restart_gracefully(node).await?;
    }
    let (_, plain) = proxy.connections();
    ensure(plain > 0 && security(&cluster, 0).await?["peers"] == "mixed", || {
        "nodes do not speak in the clear although they still may".to_owned()
    })?;
    proxy.break_tls(false);
    cluster.restart_gracefully(behind).await?; // Restart the node, because the proxy only affects new connections.
    wait_for_security(&cluster, "peers", json!("tls")).await?;
    // The nodes must never fall back from TLS to plaintext again, even after restarts. While the proxy
    // rejects TLS, keep the node behind it down, because the other nodes could not reach that node if it
    // became leader.
    cluster.kill(behind)?;
    let (encrypted, plain) = proxy.connections();
    proxy.break_tls(true);
    for node in 0..3 {
        cluster.restart_gracefully(node).await?;
    }
    eventually("nodes to try TLS in vain", WAIT_TIMEOUT, async || {
        Ok((proxy.connections().0 >= encrypted + 20).then_some(()))
    })
    .await?;
    let (tried, plain_now) = proxy.connections();
    ensure(plain_now == plain, || {
        format!("{} connections in the clear after the cluster has closed", plain_now - plain)
    })?;
    proxy.break_tls(false);
    cluster.restart(behind)?;
    cluster.wait_until_ready(behind).await?;
    cluster.wait_until_digests_agree().await?;
    Ok(format!("{} broken attempts, 0 in the clear", tried - encrypted))
}

async fn clocks() -> Outcome<String> {
    ensure(Path::new(FAKETIME).exists(), || format!("{FAKETIME} is missing: install faketime"))?;
    let (mut cluster, _files) = authenticated_cluster(&[]).await?;
    cluster.kill_all()?;
    for (node, off) in [(1, "+365d"), (2, "-365d")] {
        let environment = &mut cluster.process(node).spec_mut().environment;
        environment.extend([("LD_PRELOAD".into(), FAKETIME.into()), ("FAKETIME".into(), off.into())]);
    }
    for node in 0..3 {
        cluster.wipe(node)?;
        cluster.restart(node)?;
    }
    cluster.wait_until_all_are_ready().await?;
    cluster.request_ok(0, Request::put("/a", "{\"value\":1}")).await?;
    let joined = cluster.join(0)?;
    cluster.wait_until_ready(joined).await?;
    cluster.wait_for_voters(0, 4).await?;
    Ok("founded, joined and served with clocks a year ahead and behind".to_owned())
}

/// Sends puts sequentially until the deadline, and returns their latencies.
async fn good_clients(mut connection: Connection, until: Instant) -> Outcome<Vec<Duration>> {
    let mut times = Vec::new();
    while Instant::now() < until {
        let started = Instant::now();
        connection
            .send(Request::put("/a", "{\"value\":1}"), WAIT_TIMEOUT)
            .await
            .context("put")?
            .ensure_success("put")?;
        times.push(started.elapsed());
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(times)
}

fn percentile_99(mut times: Vec<Duration>) -> Duration {
    times.sort();
    times.get(times.len() * 99 / 100).copied().unwrap_or_default()
}

/// Returns the TLS configuration of a peer that presents the wrong cluster key. It trusts the real key, so
/// that its handshakes proceed until the node rejects them.
fn impostor(files: &KeyFiles) -> Outcome<PeerTls> {
    let right = std::fs::read_to_string(files.key()).context("read the key")?;
    let keys = ClusterKeys::parse((new_key().context("make a key")? + &right).as_bytes());
    PeerTls::new(&keys.context("parse the keys")?, true).context("use the keys")
}

/// Captures the TLS ClientHello of a peer that has the wrong cluster key.
async fn hello_of(impostor: &PeerTls) -> Outcome<Vec<u8>> {
    let listener = TcpListener::bind("127.0.0.1:0").await.context("listen")?;
    let address = listener.local_addr().context("listen")?;
    let hearing = async {
        let (mut stream, mut hello) = (listener.accept().await?.0, vec![0; 5]);
        stream.read_exact(&mut hello).await?;
        hello.resize(5 + usize::from(u16::from_be_bytes([hello[3], hello[4]])), 0);
        stream.read_exact(&mut hello[5..]).await.map(|_| hello)
    };
    tokio::join!(hearing, balsa_tls::connect(address, Some(impostor))).0.context("hear a hello")
}

/// Holds [`CROWD`] handshakes open at one node until the node has closed them all. The number that stall
/// after a complete ClientHello exceeds the node's limit on concurrent handshakes. A new client must still
/// get through.
async fn crowd(cluster: &Cluster, node: usize, files: &KeyFiles, hello: &[u8]) -> Outcome<()> {
    let mut held = Vec::new();
    while held.len() < CROWD {
        held.push(TcpStream::connect(cluster.address(node)).await.context("connect")?);
        if held.len() % 100 == 0 {
            // A response to this metrics request proves that the node has accepted the connections opened so
            // far.
            cluster.metric(node, "balsa_http_connections").await?;
        }
    }
    for (number, stream) in held.iter_mut().enumerate() {
        stream
            .write_all(if number % 3 == 0 { hello } else { HALF_HELLO })
            .await
            .context("begin a handshake")?;
    }
    let open = cluster.metric(node, "balsa_http_connections").await?;
    ensure(open >= CROWD as u64, || format!("only {open} connections are open at once"))?;
    let client = files.administrator(cluster.address(node))?.build().context("make a client")?;
    let served = timeout(Duration::from_secs(3), async { client.put("new", &1).await }).await;
    served.context("get through the crowd")?.context("put")?;
    for mut stream in held {
        let ended = timeout(WAIT_TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
        ensure(ended.is_ok(), || "the node keeps a stalled handshake open".to_owned())?;
    }
    Ok(())
}

/// Sends concurrent ClientHellos to a node's peer port, almost up to its connection limit, and waits for the
/// responses.
async fn crowd_of_peers(cluster: &Cluster, node: usize, hello: &[u8]) -> Outcome<()> {
    let (address, mut held) = (cluster.argument(node, "--peer-listen")?, Vec::new());
    while held.len() < PeerConfig::default().inbound_connections_max - PEER_CONNECTIONS_FREE {
        held.push(TcpStream::connect(&address).await.context("connect")?);
        tokio::task::yield_now().await;
    }
    for stream in &mut held {
        stream.write_all(hello).await.context("begin a handshake")?;
    }
    for mut stream in held {
        let first = timeout(WAIT_TIMEOUT, stream.read_u8())
            .await
            .context("wait for a hello")?
            .context("hear a hello")?;
        ensure(first == hello[0], || format!("{address} does not answer a hello with its own"))?;
    }
    Ok(())
}

/// Returns the highest latency of linearizable reads at a follower during `work`. Each read waits for a
/// heartbeat round of the leader, so this is an upper bound on heartbeat delay.
async fn longest_wait_for_leader(
    cluster: &Cluster,
    follower: usize,
    work: impl Future<Output = Outcome<()>>,
) -> Outcome<Duration> {
    let (stop, mut stopped) = oneshot::channel::<()>();
    let mut connection = Connection::new(cluster.address(follower));
    // Read in a separate task, so that the concurrent `work` cannot delay the reads whose latency is
    // measured.
    let reading = tokio::spawn(async move {
        let mut longest = Duration::ZERO;
        while timeout(Duration::from_millis(2), &mut stopped).await.is_err() {
            let started = Instant::now();
            connection.send(Request::get("/a"), WAIT_TIMEOUT).await.context("get")?.ensure_success("get")?;
            longest = longest.max(started.elapsed());
        }
        Ok(longest)
    });
    work.await?;
    drop(stop);
    reading.await.context("read")?
}

/// Sends 10,000 invalid handshakes a minute to all ports until the deadline, and returns their number.
async fn flood(addresses: Vec<SocketAddr>, impostor: PeerTls, until: Instant) -> Outcome<usize> {
    let (mut held, mut tried) = (Vec::new(), 0);
    let mut tick = tokio::time::interval(Duration::from_secs(1) / (10_000 / 60 + 1));
    while Instant::now() < until {
        tick.tick().await;
        // Send each kind of invalid handshake to each address: a wrong key, a truncated ClientHello, and
        // plain HTTP.
        let (kind, address) = (tried % 3, addresses[tried / 3 % addresses.len()]);
        tried += 1;
        if kind == 0 {
            if let Ok((mut stream, _)) = balsa_tls::connect(address, Some(&impostor)).await {
                // Ignore write errors, because the node may have closed the connection.
                let _ = stream.write_all(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n").await;
                ensure(stream.read_u8().await.is_err(), || format!("{address} answers a wrong key"))?;
            }
            continue;
        }
        let mut stream = TcpStream::connect(address).await.context("connect")?;
        if kind == 1 {
            // Ignore write errors, because the node may have closed the connection.
            let _ = stream.write_all(HALF_HELLO).await;
            held.push(stream);
            if held.len() > CROWD {
                held.remove(0);
            }
        } else {
            let _ = stream.write_all(&[&[0x16, 3, 1, 0, 60][..], &[tried as u8; 60]].concat()).await;
        }
    }
    Ok(tried)
}

/// Measures puts on an idle cluster and then during a handshake flood with a burst. Returns the factor by
/// which the p99 latency grew.
async fn slowed_by_flood(cluster: &Cluster, leader: usize, files: &KeyFiles, hello: &[u8]) -> Outcome<f64> {
    let impostor = impostor(files)?;
    let connection = || Connection::new(cluster.address(leader));
    let calm = percentile_99(good_clients(connection(), Instant::now() + FLOOD / 2).await?);
    let mut addresses = Vec::new();
    for node in 0..3 {
        addresses.extend([cluster.address(node).to_owned(), cluster.argument(node, "--peer-listen")?]);
    }
    let until = Instant::now() + FLOOD;
    let bad =
        tokio::spawn(flood(addresses.iter().flat_map(|address| address.parse()).collect(), impostor, until));

    // Write in a separate task, so that opening the crowd's connections cannot delay the puts.
    let good = tokio::spawn(good_clients(connection(), until));
    crowd(cluster, leader, files, hello).await?;
    let busy = good.await.context("put")??;
    let (busy, tried) = (percentile_99(busy), bad.await.context("send bad handshakes")??);
    println!(
        "{tried} bad handshakes in {FLOOD:?} and {CROWD} at once: p99 of puts {busy:.1?} instead of {calm:.1?}"
    );
    Ok(busy.div_duration_f64(calm.max(Duration::from_millis(2))))
}

async fn leader_and_term(cluster: &Cluster) -> Outcome<(usize, u64)> {
    let leader = cluster.wait_for_leader(&cluster.running()).await?;
    let seen =
        cluster.cluster_view(leader).await?.ok_or_else(|| Failure("the leader does not answer".into()))?;
    Ok((leader, seen.term))
}

/// The measured impact of invalid handshakes on a cluster.
struct FloodImpact {
    /// The factor by which the p99 put latency grew during the flood.
    slowed: f64,
    /// The longest heartbeat delay during the handshake bursts that follow the flood.
    late_ms: f64,
    /// The largest memory growth of any node due to the invalid handshakes, in bytes.
    grown: u64,
    /// The growth of the leader's memory during the handshake bursts that follow the flood, in bytes.
    kept: u64,
}

/// Floods a new cluster with handshakes, and then sends more bursts to its leader. Fails if there is an
/// election.
async fn handshake_flood_impact() -> Outcome<FloodImpact> {
    let (mut cluster, files) = authenticated_cluster(&[]).await?;
    let (leader, term) = leader_and_term(&cluster).await?;
    let hello = hello_of(&impostor(&files)?).await?;
    let memory = (0..3).map(|node| cluster.process(node).resident_bytes()).collect::<Outcome<Vec<_>>>()?;
    let slowed = slowed_by_flood(&cluster, leader, &files, &hello).await?;
    // The allocator retains freed memory for a while. If later handshake bursts need no more memory, nothing
    // has leaked.
    let flooded = cluster.process(leader).resident_bytes_peak()?;
    let mut waits = Vec::new();
    for _ in 0..LATER_CROWDS {
        let crowd = async {
            crowd_of_peers(&cluster, leader, &hello).await?;
            crowd(&cluster, leader, &files, &hello).await
        };
        waits.push(longest_wait_for_leader(&cluster, (leader + 1) % 3, crowd).await?.as_secs_f64() * 1e3);
    }
    println!("the longest wait for the leader in each of {LATER_CROWDS} more crowds: {waits:.1?} ms");
    let kept = cluster.process(leader).resident_bytes()?.saturating_sub(flooded);
    let mut grown = 0;
    for (node, before) in memory.iter().enumerate() {
        grown = grown.max(cluster.process(node).resident_bytes_peak()?.saturating_sub(*before));
    }
    ensure(leader_and_term(&cluster).await? == (leader, term), || "an election".to_owned())?;
    Ok(FloodImpact { slowed, late_ms: waits.into_iter().fold(0.0, f64::max), grown, kept })
}

/// Runs the handshake flood on several clusters. Disks and CPUs sometimes stall without any flood, so
/// latencies use the median over the clusters. Memory uses the maximum.
async fn handshakes(clusters: usize) -> Outcome<Verdict> {
    let mut harms = Vec::new();
    for _ in 0..clusters {
        harms.push(handshake_flood_impact().await?);
    }
    let slowed = median(harms.iter().map(|harm| harm.slowed));
    let late_ms = median(harms.iter().map(|harm| harm.late_ms));
    let grown = harms.iter().map(|harm| harm.grown).max().unwrap_or_default();
    let kept = harms.iter().map(|harm| harm.kept).max().unwrap_or_default();
    let figures = format!(
        "p99 of puts {slowed:.2} times as long, the leader's messages at most {late_ms:.1} ms late, medians of {clusters}; \
         {} MiB more memory, {} MiB of it for {LATER_CROWDS} more crowds",
        grown >> 20,
        kept >> 20
    );
    ensure(grown <= MEMORY_MAX, || format!("too much memory: {figures}"))?;
    ensure(kept <= LATER_MEMORY_MAX, || format!("memory is not released: {figures}"))?;
    let misses = [
        miss(slowed <= 2.0, || "good clients wait".to_owned()),
        miss(late_ms <= LATE_MS_MAX, || "heartbeats are late".to_owned()),
    ];
    Ok(Verdict::of(figures, misses))
}

async fn watchers(count: usize) -> Outcome<String> {
    let (mut cluster, files) = authenticated_cluster(&[]).await?;
    let leader = cluster.wait_for_leader(&cluster.running()).await?; // The watchers' client connects to the leader.
    let client = files.administrator(cluster.address(leader))?.build().context("make a client")?;
    client.put("a", &0).await.context("put")?;
    let before = cluster.process(leader).resident_bytes()?;
    let mut watches = Vec::new();
    while watches.len() < count {
        let mut watch = client.watch_key("a");
        watch.next().await.context("begin a watch")?;
        watches.push(watch);
    }
    client.put("a", &1).await.context("put")?;
    for watch in &mut watches {
        while !matches!(watch.next().await.context("watch")?, WatchEvent::Put { .. }) {}
    }
    let each = cluster.process(leader).resident_bytes()?.saturating_sub(before) / count as u64;
    let open = cluster.metric(leader, "balsa_watchers").await?;
    let figures = format!("{open} watchers with TLS, {:.1} KiB each", each as f64 / 1024.0);
    ensure(open == count as u64, || format!("not all of {count} are at the node: {figures}"))?;
    ensure(each <= WATCHER_BYTES_MAX, || format!("too much memory: {figures}"))?;
    Ok(figures)
}
