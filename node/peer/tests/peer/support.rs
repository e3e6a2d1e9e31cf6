//! Test helpers: nodes whose inbox records every call, and raw streams for sending invalid input.

use balsa_peer::{Inbound, Inbox, InvalidFrame, LocalIdentity, PeerConfig, PeerHub, Resolver, serve_peers};
use balsa_raft::NodeId;
use bytes::Bytes;
use std::future::Future;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

pub(crate) const CLUSTER: u64 = 0xba15a;
/// A message payload that the tests' frame consumer (inbox) rejects as undecodable.
pub(crate) const GIBBERISH: Bytes = Bytes::from_static(b"gibberish");

/// A frame delivery or connection event that the tests' frame consumer (inbox) has recorded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Event {
    Message(NodeId, Vec<Bytes>),
    Bulk(NodeId, Vec<Bytes>),
    Connected(NodeId),
    Disconnected(NodeId),
    Removed(NodeId),
}

#[derive(Clone)]
pub(crate) struct RecordingInbox {
    events: mpsc::UnboundedSender<Event>,
    message_gate: watch::Receiver<bool>,
    bulk_gate: watch::Receiver<bool>,
    goodbye_gate: watch::Receiver<bool>,
}

impl RecordingInbox {
    fn tell(&self, event: Event) {
        // Ignore a send error, because the test may already have dropped the event receiver.
        let _ = self.events.send(event);
    }
}

async fn pass(gate: &watch::Receiver<bool>) {
    // Stop waiting if the test has ended and dropped the channel that pauses this inbox.
    let _ = gate.clone().wait_for(|open| *open).await;
}

impl Inbox for RecordingInbox {
    async fn message(&self, from: NodeId, frames: Vec<Bytes>) -> Result<(), InvalidFrame> {
        pass(&self.message_gate).await;
        if frames.contains(&GIBBERISH) {
            return Err(InvalidFrame("gibberish".into()));
        }
        self.tell(Event::Message(from, frames));
        Ok(())
    }

    async fn connected(&self, peer: NodeId) {
        self.tell(Event::Connected(peer));
    }

    async fn disconnected(&self, peer: NodeId) {
        pass(&self.goodbye_gate).await;
        self.tell(Event::Disconnected(peer));
    }

    async fn removed(&self, by: NodeId) {
        self.tell(Event::Removed(by));
    }

    async fn control(&self, payload: Bytes) -> Bytes {
        Bytes::from([b"re: ".as_slice(), &payload].concat())
    }

    async fn bulk(&self, from: NodeId, frames: Vec<Bytes>) -> Result<(), InvalidFrame> {
        pass(&self.bulk_gate).await;
        self.tell(Event::Bulk(from, frames));
        Ok(())
    }
}

/// Returns a transport configuration with short keepalive and retry intervals.
pub(crate) fn config() -> PeerConfig {
    PeerConfig {
        backoff_min_ms: 2,
        backoff_max_ms: 20,
        rejected_backoff_ms: 20,
        keepalive_interval_ms: 50,
        // The dead peer and connect timeouts are generous enough for a busy machine. Tests of timeouts
        // override them.
        dead_peer_timeout_ms: 10_000,
        connect_timeout_ms: 10_000,
        ..PeerConfig::default()
    }
}

/// A test node with a peer listener, a sending side (`PeerHub`) and an inbox that records every call.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) address: SocketAddr,
    pub(crate) inbound: Inbound,
    pub(crate) identity: watch::Sender<Option<LocalIdentity>>,
    pub(crate) message_gate: watch::Sender<bool>,
    pub(crate) bulk_gate: watch::Sender<bool>,
    pub(crate) goodbye_gate: watch::Sender<bool>,
    pub(crate) hub: PeerHub,
    inbox: RecordingInbox,
    config: PeerConfig,
    events: mpsc::UnboundedReceiver<Event>,
    server: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Node {
    pub(crate) async fn start(id: u64) -> Node {
        Node::start_with(id, config(), Resolver::system()).await
    }

    pub(crate) async fn start_with(id: u64, config: PeerConfig, resolver: Resolver) -> Node {
        config.validate().expect("a valid configuration");
        let local = LocalIdentity { cluster: CLUSTER, node: NodeId(id), incarnation: 1 };
        let (events, receiver) = mpsc::unbounded_channel();
        let (message_gate, message_gate_receiver) = watch::channel(true);
        let (bulk_gate, bulk_gate_receiver) = watch::channel(true);
        let (goodbye_gate, goodbye_gate_receiver) = watch::channel(true);
        let inbox = RecordingInbox {
            events,
            message_gate: message_gate_receiver,
            bulk_gate: bulk_gate_receiver,
            goodbye_gate: goodbye_gate_receiver,
        };
        let inbound = Inbound::default();
        let hub = PeerHub::start_with_resolver(
            config.clone(),
            local,
            inbox.clone(),
            inbound.clone(),
            Handle::current(),
            resolver,
        );
        let mut node = Node {
            id: NodeId(id),
            address: ([127, 0, 0, 1], 0).into(),
            inbound,
            identity: watch::Sender::new(Some(local)),
            message_gate,
            bulk_gate,
            goodbye_gate,
            hub,
            inbox,
            config,
            events: receiver,
            server: None,
        };
        node.listen().await;
        node
    }

    /// Starts listening again on the node's previous port.
    pub(crate) async fn listen(&mut self) {
        let listener = TcpListener::bind(self.address).await.expect("the port is free");
        self.address = listener.local_addr().expect("a bound socket");
        let (stop, stopped) = oneshot::channel();
        let server = tokio::spawn(serve_peers(
            listener,
            self.config.clone(),
            self.identity.subscribe(),
            self.inbox.clone(),
            self.inbound.clone(),
            async move { _ = stopped.await },
        ));
        self.server = Some((stop, server));
    }

    /// Stops listening, and closes all inbound connections.
    pub(crate) async fn stop_listening(&mut self) {
        let (stop, server) = self.server.take().expect("it listens");
        stop.send(()).expect("the server runs");
        server.await.expect("the server did not panic");
    }

    /// Sets the given nodes as this node's peers.
    pub(crate) fn know(&self, others: &[&Node]) {
        self.hub.set_peers(others.iter().map(|node| (node.id, node.address.to_string())).collect());
    }

    pub(crate) async fn event(&mut self) -> Event {
        within(self.events.recv()).await.expect("the inbox lives")
    }

    /// Returns the next frame delivery or connection event that this test node has recorded, without waiting.
    pub(crate) fn event_now(&mut self) -> Option<Event> {
        self.events.try_recv().ok()
    }

    /// Waits for `count` message frames. Returns them, and the number of batches in which they arrived.
    pub(crate) async fn messages(&mut self, from: NodeId, count: usize) -> (Vec<Bytes>, usize) {
        let (mut all, mut batches) = (Vec::new(), 0);
        while all.len() < count {
            if let Event::Message(sender, frames) = self.event().await {
                assert_eq!(sender, from);
                batches += 1;
                all.extend(frames);
            }
        }
        (all, batches)
    }

    /// Waits until both the message and the bulk stream to a peer are connected.
    pub(crate) async fn connected_to(&self, peer: NodeId) {
        until("both lanes are connected", || {
            self.hub.stats().iter().any(|s| s.node == peer && s.message.connected && s.bulk.connected)
        })
        .await;
    }
}

/// Awaits `future`, and fails the test after 20 seconds.
pub(crate) async fn within<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(Duration::from_secs(20), future).await.expect("it happens within 20 s")
}

/// Polls until `condition` holds.
pub(crate) async fn until(what: &str, condition: impl Fn() -> bool) {
    let look = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    if tokio::time::timeout(Duration::from_secs(20), look).await.is_err() {
        panic!("not within 20 s: {what}");
    }
}

/// Reserves a port without listening on it. A port that is merely free could be taken by another test.
pub(crate) struct Nobody {
    address: SocketAddr,
    /// Held only on Linux, because on macOS a connection to a bound port hangs instead of being refused.
    _socket: Option<TcpSocket>,
}

impl Nobody {
    pub(crate) fn home() -> Nobody {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let address = socket.local_addr().unwrap();
        Nobody { address, _socket: cfg!(target_os = "linux").then_some(socket) }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

/// A hand-written HTTP client for a peer stream.
pub(crate) struct RawStream {
    pub(crate) socket: TcpStream,
    pub(crate) status: u16,
    pub(crate) head: String,
}

/// Returns the handshake headers of a valid stream from node 1 to node 2, for tests to modify.
pub(crate) fn hello(incarnation: u64, stream: u64) -> Vec<(&'static str, String)> {
    vec![
        ("Balsa-Protocol", "1".into()),
        ("Balsa-Cluster", format!("{CLUSTER:x}")),
        ("Balsa-From", "1".into()),
        ("Balsa-To", "2".into()),
        ("Balsa-Incarnation", incarnation.to_string()),
        ("Balsa-Stream", stream.to_string()),
    ]
}

impl RawStream {
    /// Opens a peer stream with the given request headers, and reads the response's status and headers.
    pub(crate) async fn open(to: SocketAddr, path: &str, headers: &[(&str, String)]) -> RawStream {
        let mut socket = TcpStream::connect(to).await.expect("somebody listens");
        let mut head = format!("POST {path} HTTP/1.1\r\nHost: test\r\nTransfer-Encoding: chunked\r\n");
        for (name, value) in headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        head.push_str("\r\n");
        socket.write_all(head.as_bytes()).await.expect("it reads the request");
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            match within(socket.read_u8()).await {
                Ok(byte) => response.push(byte),
                // The connection closed without a response, for example because the stream was superseded.
                // The recorded HTTP status stays 0.
                Err(_) => break,
            }
        }
        let head = String::from_utf8(response).expect("text");
        let status = head.split(' ').nth(1).and_then(|s| s.parse().ok()).unwrap_or(0);
        RawStream { socket, status, head }
    }

    /// Writes `bytes` as one HTTP chunk, ignoring a closed connection.
    pub(crate) async fn write(&mut self, bytes: &[u8]) {
        let chunk = [format!("{:x}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat();
        let _ = self.socket.write_all(&chunk).await;
    }

    /// Waits until the server closes the connection.
    pub(crate) async fn closed(&mut self) {
        let mut buffer = [0; 1024];
        while let Ok(1..) = within(self.socket.read(&mut buffer)).await {}
    }

    /// Reads the rest of the response body.
    pub(crate) async fn text(&mut self) -> String {
        let mut text = Vec::new();
        let _ = within(self.socket.read_to_end(&mut text)).await;
        String::from_utf8_lossy(&text).into_owned()
    }
}

/// Encodes a payload as a message frame.
pub(crate) fn frame(payload: &[u8]) -> Vec<u8> {
    let mut bytes = (payload.len() as u32).to_le_bytes().to_vec();
    bytes.extend([1, 1, 0, 0]);
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&bytes), payload);
    bytes.extend(checksum.to_le_bytes());
    bytes.extend(payload);
    bytes
}

/// Returns `count` payloads of `size` bytes, each starting with its sequence number.
pub(crate) fn numbered(count: usize, size: usize) -> Vec<Bytes> {
    (0..count)
        .map(|number| {
            let mut payload = vec![number as u8; size];
            payload[..8].copy_from_slice(&(number as u64).to_le_bytes());
            Bytes::from(payload)
        })
        .collect()
}
