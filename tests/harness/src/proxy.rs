//! A fault-injecting TCP proxy in front of a node. It can cut or pause snapshot streams after a given number
//! of bytes, drop requests, and reject TLS connections as a node without a cluster key would.

use crate::failure::{Context, Outcome};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

const FIRST_BYTE_OF_TLS: u8 = 0x16;
/// The first bytes of the HTTP request that opens a snapshot stream, by which the proxy recognizes such a
/// stream.
const BULK: &[u8] = b"POST /peer/v1/bulk";
const LEADER_HEADER: &[u8] = b"\r\nbalsa-leader:";

/// Forwards connections to a node. Dropping it stops accepting new ones.
#[derive(Debug)]
pub struct Proxy {
    /// The proxy's listen address, as `host:port`.
    pub address: String,
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

#[derive(Debug)]
struct Shared {
    target: String,
    /// Whether to reject TLS connections.
    breaks_tls: AtomicBool,
    /// The numbers of TLS and plaintext connections so far.
    encrypted: AtomicU64,
    plain: AtomicU64,
    /// The number of bytes forwarded to the target on bulk (snapshot) streams.
    bulk_bytes: AtomicU64,
    /// The byte counts, summed over all bulk (snapshot) streams, at which the proxy cuts a stream.
    cuts: Mutex<VecDeque<u64>>,
    /// The value of `bulk_bytes` at which the proxy pauses bulk (snapshot) streams.
    pause_at: watch::Sender<Option<u64>>,
    /// The text of the requests to drop.
    dropped: watch::Sender<Option<&'static str>>,
}

impl Proxy {
    /// Starts a proxy for `target`. Bulk (snapshot) streams to the target break each time their total of
    /// forwarded bytes reaches one of `cuts`.
    pub async fn start(target: String, cuts: &[u64]) -> Outcome<Proxy> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.context("open a proxy")?;
        let address = listener.local_addr().context("open a proxy")?.to_string();
        let shared = Arc::new(Shared {
            target,
            breaks_tls: AtomicBool::new(false),
            encrypted: AtomicU64::new(0),
            plain: AtomicU64::new(0),
            bulk_bytes: AtomicU64::new(0),
            cuts: Mutex::new(cuts.iter().copied().collect()),
            pause_at: watch::Sender::new(None),
            dropped: watch::Sender::new(None),
        });
        let forwarding = Arc::clone(&shared);
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(forward(Arc::clone(&forwarding), stream));
            }
        });
        Ok(Proxy { address, shared, task })
    }

    /// Sets whether the proxy rejects TLS connections in the way that a plain HTTP server would.
    pub fn break_tls(&self, breaks: bool) {
        self.shared.breaks_tls.store(breaks, Ordering::Relaxed);
    }

    /// Silently drops the requests that contain `text`. `None` forwards all requests again.
    pub fn drop_requests_with(&self, text: Option<&'static str>) {
        self.shared.dropped.send_replace(text);
    }

    /// Returns the numbers of TLS and plaintext connections so far.
    pub fn connections(&self) -> (u64, u64) {
        (self.shared.encrypted.load(Ordering::Relaxed), self.shared.plain.load(Ordering::Relaxed))
    }

    /// Returns the number of bytes forwarded to the target on bulk (snapshot) streams.
    pub fn bulk_bytes(&self) -> u64 {
        self.shared.bulk_bytes.load(Ordering::Relaxed)
    }

    /// Pauses bulk (snapshot) streams once they have forwarded `bytes` in total. `None` lets them continue.
    pub fn pause_bulk_at(&self, bytes: Option<u64>) {
        self.shared.pause_at.send_replace(bytes);
    }

    /// Returns how many more times the proxy will cut a snapshot stream.
    pub fn cuts_left(&self) -> usize {
        self.shared.cuts.lock().len()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Shared {
    /// Counts a connection as TLS or plaintext, based on its first byte. Returns true if the proxy must
    /// reject the connection.
    fn is_broken(&self, first: u8) -> bool {
        let speaks_tls = first == FIRST_BYTE_OF_TLS;
        let counter = if speaks_tls { &self.encrypted } else { &self.plain };
        counter.fetch_add(1, Ordering::Relaxed);
        speaks_tls && self.breaks_tls.load(Ordering::Relaxed)
    }

    async fn wait_while_bulk_is_paused(&self) {
        let forwarded = self.bulk_bytes.load(Ordering::Relaxed);
        // Waiting cannot fail, because `self` holds the watch channel's sender.
        let _ = self.pause_at.subscribe().wait_for(|at| at.is_none_or(|at| forwarded < at)).await;
    }

    /// Counts forwarded bytes. Returns true if the stream must break here.
    fn count(&self, bytes: usize) -> bool {
        let all = self.bulk_bytes.fetch_add(bytes as u64, Ordering::Relaxed) + bytes as u64;
        let mut cuts = self.cuts.lock();
        cuts.pop_front_if(|cut| *cut <= all).is_some()
    }
}

/// Forwards both directions of a connection until one of them ends or is cut.
async fn forward(shared: Arc<Shared>, mut near: TcpStream) {
    let mut first = [0];
    if near.peek(&mut first).await.is_ok_and(|length| length > 0) && shared.is_broken(first[0]) {
        // Read the request first, because closing with unread data would reset the connection before the
        // response arrives.
        let _ = near.read(&mut [0; 4096]).await;
        let _ = near.write_all(b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n").await;
        return;
    }
    let Ok(far) = TcpStream::connect(&shared.target).await else { return };
    let _ = (near.set_nodelay(true), far.set_nodelay(true)); // Failing to set `TCP_NODELAY` only affects latency.
    let (mut near_in, mut near_out) = near.into_split();
    let (mut far_in, mut far_out) = far.into_split();
    let there = async {
        let mut buffer = vec![0; 64 << 10];
        let mut is_bulk = None;
        while let Ok(length @ 1..) = near_in.read(&mut buffer).await {
            if shared
                .dropped
                .borrow()
                .is_some_and(|text| String::from_utf8_lossy(&buffer[..length]).contains(text))
            {
                continue;
            }
            let bulk = *is_bulk.get_or_insert_with(|| buffer.starts_with(BULK));
            if bulk {
                shared.wait_while_bulk_is_paused().await;
                if shared.count(length) {
                    return;
                }
            }
            if far_out.write_all(&buffer[..length]).await.is_err() {
                return;
            }
        }
    };
    let back = async {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = far_in.read(&mut buffer).await {
            hide_leader(&mut buffer[..length]);
            if near_out.write_all(&buffer[..length]).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = there => {}
        () = back => {}
    }
}

/// Renames the header with the leader's address, which would let a client bypass the proxy.
fn hide_leader(response: &mut [u8]) {
    if let Some(start) = response.windows(LEADER_HEADER.len()).position(|bytes| bytes == LEADER_HEADER) {
        response[start..][..LEADER_HEADER.len()].copy_from_slice(b"\r\nbalsa-hidden:");
    }
}
