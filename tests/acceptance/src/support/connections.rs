//! Connection handling checks for `bad-input`: silent clients, incomplete requests, thousands of idle
//! connections, and the connection limit.

use crate::verdict::{mib, thousands};
use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::http::{Connection, Request};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// How long a node may take to close a connection with an incomplete request: 1.5 times its longest timeout
/// (10 s for the request head), plus a margin.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Memory limits in bytes: for a connection that never sent data, for a connection that holds buffers from a
/// request, and for other growth of the node.
const SILENT_BYTES_MAX: u64 = 4 << 10;
const SPOKEN_BYTES_MAX: u64 = 32 << 10;
const BESIDE_BYTES_MAX: u64 = 16 << 20;
/// How many times all idle connections are opened and closed. The allocator keeps freed memory, fragmented
/// over its arenas, so the node's memory grows to about 25 KiB per connection in the first rounds. A leak
/// would exceed the limit.
const IDLE_ROUNDS: usize = 6;
/// How much more memory a node may need in later rounds of idle connections than in earlier ones, in percent.
/// This detects a leak of a third of a connection's cost.
const GROWTH_MAX_PERCENT: u64 = 15;
/// The time within which a node must serve a request while it holds all the idle connections.
const SERVES_WITHIN: Duration = Duration::from_secs(1);
/// How many connections are opened at once.
const DIALLED_AT_ONCE: usize = 64;

/// Allows this process and its children to open this many files.
pub(crate) fn raise_file_limit(needed: u64) -> Outcome<()> {
    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_none_or(|current| current >= needed) {
        return Ok(());
    }
    ensure(limit.maximum.is_none_or(|maximum| maximum >= needed), || {
        format!(
            "{needed} open files are needed, but the hard limit is {:?}: raise it with ulimit -Hn",
            limit.maximum
        )
    })?;
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum })
        .context(format!("raise the limit of open files to {:?}", limit.maximum))
}

/// An incomplete request and its expected response.
struct IncompleteRequest {
    name: &'static str,
    bytes: &'static [u8],
    /// Whether the client closes its side of the connection.
    closes: bool,
    says: &'static [&'static str],
}

const INCOMPLETE_REQUESTS: [IncompleteRequest; 7] = [
    IncompleteRequest {
        name: "half a head, then nothing",
        bytes: b"PUT /half HTTP/1.1\r\nhost: h\r\ncontent-le",
        closes: false,
        says: &["HTTP/1.1 408", "request_timeout", "head"],
    },
    IncompleteRequest {
        name: "one byte, then silence",
        bytes: b"P",
        closes: false,
        says: &["HTTP/1.1 408", "request_timeout"],
    },
    IncompleteRequest {
        name: "half a body, then nothing",
        bytes: b"PUT /half HTTP/1.1\r\nhost: h\r\ncontent-length: 100\r\n\r\n{\"value\":",
        closes: false,
        says: &["HTTP/1.1 408", "request_timeout", "body", "not_applied"],
    },
    IncompleteRequest {
        name: "half a body, then closed",
        bytes: b"PUT /half HTTP/1.1\r\nhost: h\r\ncontent-length: 100\r\n\r\n{\"value\":",
        closes: true,
        says: &["HTTP/1.1 400", "incomplete_body", "not_applied"],
    },
    IncompleteRequest {
        name: "half a chunked body, then closed",
        bytes: b"PUT /half HTTP/1.1\r\nhost: h\r\ntransfer-encoding: chunked\r\n\r\n5\r\n{\"val",
        closes: true,
        says: &["HTTP/1.1 400", "incomplete_body", "not_applied"],
    },
    IncompleteRequest {
        name: "not HTTP",
        bytes: b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\r\n\r\n",
        closes: false,
        says: &["HTTP/1.1 400"],
    },
    IncompleteRequest {
        name: "a head cut off in the host",
        bytes: b"GET / HTTP/9.9\r\n\r\n",
        closes: false,
        says: &["HTTP/1.1 "],
    },
];

/// Sends all incomplete requests concurrently, and returns a summary line for each response.
pub(crate) async fn incomplete_requests(address: &str) -> Outcome<Vec<String>> {
    let mut asking = JoinSet::new();
    for (at, half) in INCOMPLETE_REQUESTS.iter().enumerate() {
        let address = address.to_string();
        asking.spawn(async move {
            let started = Instant::now();
            let response =
                exchange(&address, half.bytes, half.closes).await.context(format!("send `{}`", half.name))?;
            for word in half.says {
                ensure(response.contains(word), || {
                    format!("the answer to `{}` must contain `{word}`: {response}", half.name)
                })?;
            }
            let status = response.lines().next().unwrap_or_default();
            Ok((at, format!("{}: {status}, after {:.1} s", half.name, started.elapsed().as_secs_f64())))
        });
    }
    let mut lines = Vec::new();
    while let Some(line) = asking.join_next().await {
        lines.push(line.context("gather answers")??);
    }
    lines.push((INCOMPLETE_REQUESTS.len(), large_head(address).await?));
    lines.sort();
    Ok(lines.into_iter().map(|(_, line)| line).collect())
}

/// Sends an unterminated request head as fast as possible, and checks that the node rejects it.
async fn large_head(address: &str) -> Outcome<String> {
    let mut head = b"GET /half HTTP/1.1\r\nhost: h\r\n".to_vec();
    while head.len() < 1 << 20 {
        head.extend_from_slice(b"x-filler: yyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyy\r\n");
    }
    let mut stream = TcpStream::connect(address).await.context("connect")?;
    // Ignore write errors, because the node may close the connection early. Its response or the EOF still
    // arrives.
    let _ = stream.write_all(&head).await;
    let mut response = Vec::new();
    let ended = tokio::time::timeout(CLOSE_TIMEOUT, stream.read_to_end(&mut response)).await;
    ensure(ended.is_ok(), || "the connection is still open after a head of 1 MiB".to_string())?;
    let text = String::from_utf8_lossy(&response).into_owned();
    let status = text.lines().next().unwrap_or("the connection was closed");
    ensure(text.is_empty() || status.starts_with("HTTP/1.1 431"), || {
        format!("unexpected answer to a head of 1 MiB: {text}")
    })?;
    Ok(format!("a head of 1 MiB: {status}"))
}

async fn exchange(address: &str, bytes: &[u8], closes: bool) -> Outcome<String> {
    let mut stream = TcpStream::connect(address).await.context("connect")?;
    stream.write_all(bytes).await.context("write")?;
    if closes {
        stream.shutdown().await.context("close")?;
    }
    let mut response = Vec::new();
    let ended = tokio::time::timeout(CLOSE_TIMEOUT, stream.read_to_end(&mut response)).await;
    let text = String::from_utf8_lossy(&response).into_owned();
    ensure(ended.is_ok(), || {
        format!("the connection is still open after {CLOSE_TIMEOUT:?}; it received: {text}")
    })?;
    Ok(text)
}

/// Repeatedly holds `count` idle connections to node 0, and checks its memory use and response time. Returns
/// a summary line with the node's peak memory.
pub(crate) async fn idle(cluster: &mut Cluster, count: usize) -> Outcome<String> {
    let address = cluster.address(0).to_string();
    let before = cluster.process(0).resident_bytes()?;
    println!("{} idle connections to a node that uses {}:", thousands(count as u64), mib(before));
    let bound = |each: u64| before + count as u64 * each + BESIDE_BYTES_MAX;
    let mut peaks = Vec::new();
    for round in 1..=IDLE_ROUNDS {
        let started = Instant::now();
        let mut connections = open(&address, count).await?;
        let opened = started.elapsed();
        let mut slowest = serves(cluster).await?;
        let silent = cluster.process(0).resident_bytes()?;
        // Send one request on each connection to prove that the node really holds it open.
        ask_each(&mut connections).await?;
        slowest = slowest.max(serves(cluster).await?);
        let spoken = cluster.process(0).resident_bytes()?;
        drop(connections);
        settles(cluster).await?;
        let after = cluster.process(0).resident_bytes()?;
        println!(
            "  {round}: open after {:.1} s with {}; after one request each: {}; closed: {}; slowest request on another \
             connection: {} ms",
            opened.as_secs_f64(),
            mib(silent),
            mib(spoken),
            mib(after),
            slowest.as_millis()
        );
        ensure(slowest < SERVES_WITHIN, || {
            format!("a request took {slowest:?} while idle connections were open")
        })?;
        let silent_max = bound(if round == 1 { SILENT_BYTES_MAX } else { SPOKEN_BYTES_MAX });
        for (what, bytes, most) in [("silent", silent, silent_max), ("idle", spoken, bound(SPOKEN_BYTES_MAX))]
        {
            ensure(bytes <= most, || {
                format!("{count} {what} connections grew the node to {}, more than {}", mib(bytes), mib(most))
            })?;
        }
        peaks.push(spoken);
    }
    stops_growing(&peaks)?;
    let last = peaks.iter().copied().max().unwrap_or_default();
    Ok(format!("{} idle connections held in {} and answered", thousands(count as u64), mib(last)))
}

/// Checks that the node needs no more memory in later rounds of idle connections than in earlier ones, since
/// each round holds the same number of connections.
fn stops_growing(peaks: &[u64]) -> Outcome<()> {
    let peak = |of: &[u64]| of.iter().copied().max().unwrap_or_default();
    let (early, late) = peaks.split_at(peaks.len() / 2);
    let (early, late) = (peak(early), peak(late));
    ensure(late <= early + early * GROWTH_MAX_PERCENT / 100, || {
        format!("opening idle connections repeatedly grew the node from {} to {}", mib(early), mib(late))
    })
}

async fn open(address: &str, count: usize) -> Outcome<Vec<TcpStream>> {
    let mut dialling = JoinSet::new();
    let mut open = Vec::with_capacity(count);
    for started in 0..count {
        if started >= DIALLED_AT_ONCE {
            open.extend(next_open(&mut dialling).await?);
        }
        let address = address.to_string();
        dialling.spawn(async move { TcpStream::connect(address).await });
    }
    while let Some(stream) = next_open(&mut dialling).await? {
        open.push(stream);
    }
    Ok(open)
}

async fn next_open(dialling: &mut JoinSet<std::io::Result<TcpStream>>) -> Outcome<Option<TcpStream>> {
    let Some(dialled) = dialling.join_next().await else { return Ok(None) };
    dialled.context("collect connections")?.context("open an idle connection").map(Some)
}

async fn ask_each(connections: &mut [TcpStream]) -> Outcome<()> {
    for (at, stream) in connections.iter_mut().enumerate() {
        let request = async {
            stream.write_all(b"GET /livez HTTP/1.1\r\nhost: h\r\n\r\n").await?;
            let mut response = [0; 1_024];
            let length = stream.read(&mut response).await?;
            Ok::<_, std::io::Error>(String::from_utf8_lossy(&response[..length]).into_owned())
        };
        let response = tokio::time::timeout(WAIT_TIMEOUT, request)
            .await
            .context(format!("get an answer on idle connection {at}"))?;
        let response = response.context(format!("send a request on idle connection {at}"))?;
        ensure(response.starts_with("HTTP/1.1 200"), || {
            format!("unexpected answer on idle connection {at}: {response}")
        })?;
    }
    Ok(())
}

/// Sends a request to each node while the idle connections are held open, and returns the longest response
/// time.
async fn serves(cluster: &Cluster) -> Outcome<Duration> {
    let mut slowest = Duration::ZERO;
    for node in 0..cluster.size() {
        let started = Instant::now();
        cluster.request_ok(node, Request::get("/sentinel")).await?;
        slowest = slowest.max(started.elapsed());
    }
    Ok(slowest)
}

/// Waits until node 0 has noticed that the connections are closed.
async fn settles(cluster: &Cluster) -> Outcome<()> {
    eventually("the node to release closed connections", WAIT_TIMEOUT, async || {
        Ok((cluster.metric(0, "balsa_http_connections").await? < 50).then_some(()))
    })
    .await
}

/// Opens more connections than a node accepts. The node must reject the excess immediately, and accept new
/// ones once some are closed.
pub(crate) async fn too_many() -> Outcome<String> {
    const PLACES: usize = 64;
    const BEYOND: usize = 40;
    let cluster = Cluster::start(1, &["--connections-max", &PLACES.to_string()]).await?;
    let address = cluster.address(0).to_string();
    let mut held = open(&address, PLACES).await?;
    // Connections opened while the cluster started may still count towards the connection limit for a moment,
    // but the limit must be reached.
    let mut rejected = 0;
    let mut beyond = Vec::new();
    eventually("connections beyond the limit to be refused", WAIT_TIMEOUT, async || {
        let mut stream = TcpStream::connect(&address).await.context("connect beyond the limit")?;
        let mut response = Vec::new();
        let told = tokio::time::timeout(Duration::from_millis(500), stream.read_to_end(&mut response)).await;
        if told.is_err() {
            beyond.push(stream); // The node accepted the connection.
            return Ok(None);
        }
        let text = String::from_utf8_lossy(&response).into_owned();
        let clear =
            text.starts_with("HTTP/1.1 503") && text.contains("overloaded") && text.contains("retry-after");
        ensure(clear, || format!("unexpected answer to a connection beyond the limit: {text}"))?;
        rejected += 1;
        Ok((rejected >= BEYOND).then_some(()))
    })
    .await?;
    beyond.clear();
    held.clear();
    eventually("the node to serve again", WAIT_TIMEOUT, async || {
        let response =
            Connection::new(&address).send(Request::put("/a", "{\"value\":1}"), WAIT_TIMEOUT).await;
        Ok(response.is_ok_and(|response| response.is_success()).then_some(()))
    })
    .await?;
    let line = format!("{rejected} connections beyond a limit of {PLACES} refused");
    println!("{line}");
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_a_slow_leak() {
        let mib_each = |each: [u64; 6]| stops_growing(&each.map(|mib| mib << 20));
        assert!(mib_each([240, 255, 260, 262, 259, 264]).is_ok());
        assert!(mib_each([240, 255, 260, 275, 290, 305]).is_err());
    }
}
