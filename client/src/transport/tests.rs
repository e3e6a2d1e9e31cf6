//! Tests of the retry loop against raw sockets.

use super::attempt::URL_BYTES_MAX;
use super::*;
use balsa_wire::problem::Problem;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

/// Resumes a write whose first attempt ended as `before`, against a server that never responds. `left` is the
/// time until the deadline, and `key_left` the time until the idempotency key expires. Returns the write's
/// outcome and the number of requests that the server received.
async fn resume_after(before: Attempt, left: Duration, key_left: Duration) -> (Outcome, usize) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let asked = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&asked);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            counted.fetch_add(1, Ordering::SeqCst);
            let _ = stream.read_u8().await;
        }
    });
    let endpoints = Endpoints::new(vec![address], 0);
    let transport = Transport::new(
        endpoints,
        Scheme::Http,
        Token::None,
        Duration::from_secs(20),
        ExactlyOnce::IdempotencyKey,
    );
    let transport = Arc::new(transport.unwrap());
    let request = plain(Method::DELETE, "/v1/kv/a".to_owned(), Retry::Deduplicated);
    let mut retry_state = transport.retry_state(true);
    assert!(matches!(retry_state.next_step(before, 0), Step::Retry { .. }));
    let write_id = WriteId::Key("k".to_owned(), BootInstant::now().after(key_left));
    let deadline = Instant::now() + left;
    let failed = transport.resume(&mut CallState { retry_state, write_id }, &request, deadline).await;
    (failed.unwrap_err().0, asked.load(Ordering::SeqCst))
}

/// Makes one attempt to delete `target` at `endpoint`.
async fn delete(endpoint: &str, target: &str) -> Attempt {
    let endpoints = Endpoints::new(vec![endpoint.to_owned()], 0);
    let limit = Duration::from_secs(10);
    let transport = Transport::new(endpoints, Scheme::Http, Token::None, limit, ExactlyOnce::Session);
    let request = plain(Method::DELETE, target.to_owned(), Retry::Unsafe);
    Arc::new(transport.unwrap())
        .attempt(endpoint, &request, &WriteId::None, limit, limit, OnSilence::Wait)
        .await
        .0
}

#[tokio::test]
async fn a_target_that_a_url_cannot_hold_is_rejected_without_being_sent() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let long = format!("/v1/kv/{}", "a".repeat(URL_BYTES_MAX));
    for target in ["/v1/locks/..?token=1", "/v1/tokens/.", "/v1/cluster/members/../promote", &long] {
        let attempt = delete(&endpoint, target).await;
        assert!(matches!(attempt, Attempt::Foreign { cause: Cause::Invalid(_), .. }), "{attempt:?}");
    }
    assert!(listener.into_std().unwrap().accept().is_err());
}

#[tokio::test]
async fn a_malformed_host_fails_only_its_endpoint() {
    let attempt = delete("127.0.0.256:1", "/v1/kv/a").await;
    assert!(matches!(attempt, Attempt::NotSent(_)), "{attempt:?}");
}

#[tokio::test]
async fn a_redirect_is_not_followed_and_leaves_a_write_in_doubt() {
    for location in ["/elsewhere", "http://127.0.0.256/"] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            let head = format!(
                "HTTP/1.1 307 \r\nlocation: {location}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
            );
            stream.write_all(head.as_bytes()).await.unwrap();
            stream
        };
        let (attempt, _stream) = tokio::join!(delete(&endpoint, "/v1/kv/a"), serve);
        let step = RetryState::new(false, 1).next_step(attempt, 0);
        assert!(matches!(step, Step::Fail { outcome: Outcome::Unknown, .. }), "{location}: {step:?}");
        assert!(listener.into_std().unwrap().accept().is_err());
    }
}

#[tokio::test]
async fn only_the_session_that_has_expired_is_forgotten() {
    let endpoints = Endpoints::new(vec!["127.0.0.1:1".to_owned()], 0);
    let transport =
        Transport::new(endpoints, Scheme::Http, Token::None, Duration::from_secs(1), ExactlyOnce::Session)
            .unwrap();
    let request = plain(Method::DELETE, "/v1/kv/a".to_owned(), Retry::Deduplicated);
    *transport.session.lock().await = Some(Session::new(6));
    transport.forget_session(&request, 5).await;
    assert!(transport.session.lock().await.is_some(), "another write has already opened the next one");
    transport.forget_session(&request, 6).await;
    assert!(transport.session.lock().await.is_none());
}

#[tokio::test]
async fn a_doubtful_write_is_not_repeated_once_the_cluster_may_have_forgotten_it() {
    let long = Duration::from_secs(20);
    let doubt = Attempt::Broken(Cause::Deadline);
    assert_eq!(resume_after(doubt, long, Duration::ZERO).await, (Outcome::Unknown, 0));
    // Once the idempotency key has expired, no retry follows the first attempt that may have been applied.
    let none = Attempt::NotSent(Cause::Deadline);
    assert_eq!(resume_after(none, long, Duration::ZERO).await, (Outcome::Unknown, 1));
}

#[tokio::test]
async fn a_write_that_was_rejected_stays_so_if_there_is_no_time_for_another_attempt() {
    let (short, long) = (CONNECT_TIMEOUT_INITIAL / 2, Duration::from_secs(60));
    let rejected = Attempt::NotSent(Cause::Deadline);
    assert_eq!(resume_after(rejected, short, long).await, (Outcome::NotApplied, 0));
}

/// Returns a listener that never responds, its address, and a transport to it.
async fn silent_node() -> (TcpListener, String, Arc<Transport>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let endpoints = Endpoints::new(vec![endpoint.clone()], 0);
    let timeout = Duration::from_secs(20);
    let transport = Transport::new(endpoints, Scheme::Http, Token::None, timeout, ExactlyOnce::Session);
    (listener, endpoint, Arc::new(transport.unwrap()))
}

#[tokio::test]
async fn a_retry_that_the_deadline_cuts_off_reports_the_earlier_cause() {
    let (_listener, endpoint, transport) = silent_node().await;
    let reset = Cause::NoAnswer { endpoint, error: "Connection reset by peer".to_owned() };
    let mut retry_state = transport.retry_state(true);
    retry_state.next_step(Attempt::Broken(reset.clone()), 0);

    let request = plain(Method::DELETE, "/v1/kv/a".to_owned(), Retry::Deduplicated);
    let mut call = CallState { retry_state, write_id: WriteId::key() };
    let failed = transport.resume(&mut call, &request, Instant::now() + CONNECT_TIMEOUT_INITIAL / 10).await;
    assert_eq!(failed.unwrap_err(), (Outcome::Unknown, reset));
}

#[tokio::test]
async fn only_a_timeout_without_time_to_connect_takes_the_earlier_connection_error() {
    let (_listener, endpoint, transport) = silent_node().await;
    let error = |error: &str| Cause::NoAnswer { endpoint: endpoint.clone(), error: error.to_owned() };
    let refused = error("Connection refused");
    let reset = error("Connection reset by peer");
    let timeout = timed_out(&endpoint);
    let busy = Cause::Problem(Box::new(Problem::new(Code::MembershipBusy, String::new())));
    let short = CONNECT_TIMEOUT_INITIAL / 2;
    let long = CONNECT_TIMEOUT_INITIAL * 2;

    for (earlier, last, left, reported) in [
        (&refused, &timeout, short, &refused),
        (&refused, &timeout, long, &timeout),
        (&refused, &reset, short, &reset),
        (&busy, &timeout, short, &timeout),
    ] {
        let mut retry_state = transport.retry_state(true);
        retry_state.next_step(Attempt::NotSent(earlier.clone()), 0);
        let mut attempt = Attempt::Broken(last.clone());
        transport.keep_earlier_cause(&mut attempt, &retry_state, &endpoint, left);
        retry_state.next_step(attempt, 0);
        // The last attempt may have been sent, whichever cause is reported.
        assert_eq!(retry_state.at_deadline(), (Outcome::Unknown, reported.clone()), "{earlier}, then {last}");
    }
}

/// The response to a probe of a [`Node`].
#[derive(Clone, Copy, PartialEq, Default)]
enum Probe {
    #[default]
    Leader,
    Leaderless,
    Silence,
}

/// A scripted node, and the requests that it has received.
#[derive(Default)]
struct Node {
    delay: Duration,
    probe: Probe,
    reads: usize,
    probes: usize,
}

async fn serve(mut stream: tokio::net::TcpStream, node: Arc<Mutex<Node>>) -> std::io::Result<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }

    let (delay, probe) = match &mut *node.lock() {
        node if head.starts_with(b"GET /livez") => {
            node.probes += 1;
            (if node.probe == Probe::Silence { Duration::MAX } else { Duration::ZERO }, node.probe)
        }
        node => {
            node.reads += 1;
            (node.delay, Probe::Leader)
        }
    };
    tokio::time::sleep(delay).await;

    let leader = if probe == Probe::Leader { "balsa-leader: 127.0.0.1:1\r\n" } else { "" };
    let head = format!(
        "HTTP/1.1 200 OK\r\nbalsa-revision: 1\r\nbalsa-cluster: c\r\n{leader}connection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await?;
    stream.shutdown().await?;
    stream.read_to_end(&mut Vec::new()).await.map(drop)
}

/// Reads from two healthy nodes, replaces them with `used` and `other`, and sends `calls` reads at once, each with
/// a body of `bytes`. Returns the nodes.
async fn read_beside(used: Node, other: Node, calls: usize, bytes: usize) -> [Node; 2] {
    let nodes: [Arc<Mutex<Node>>; 2] = Default::default();
    let mut addresses = Vec::new();
    for node in nodes.clone() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        addresses.push(listener.local_addr().unwrap().to_string());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, Arc::clone(&node)));
            }
        });
    }

    let timeout = Duration::from_secs(90);
    let transport = Transport::new(
        Endpoints::new(addresses, 0),
        Scheme::Http,
        Token::None,
        timeout,
        ExactlyOnce::Session,
    );
    let transport = Arc::new(transport.unwrap());
    let read = || {
        let transport = Arc::clone(&transport);
        let request = plain(Method::POST, "/v1/txn".to_owned(), Retry::Idempotent);
        let request = Request { body: vec![b' '; bytes].into(), ..request };
        async move { transport.call(&request, timeout).await.unwrap() }
    };
    read().await;

    *nodes[0].lock() = used;
    *nodes[1].lock() = other;
    let reads: tokio::task::JoinSet<_> = (0..calls).map(|_| read()).collect();
    tokio::time::timeout(ATTEMPT_TIMEOUT_MAX - Duration::from_secs(1), reads.join_all()).await.unwrap();
    nodes.map(|node| std::mem::take(&mut *node.lock()))
}

#[tokio::test]
async fn a_node_that_hangs_or_has_no_leader_is_left_before_the_attempt_times_out() {
    for probe in [Probe::Silence, Probe::Leaderless] {
        let hung = Node { delay: Duration::MAX, probe, ..Node::default() };
        let [used, other] = read_beside(hung, Node::default(), 20, 0).await;
        assert_eq!((used.reads, other.reads), (20, 20));
    }
}

#[tokio::test]
async fn a_slow_node_gets_few_probes_and_each_call_is_sent_once() {
    let slow = Node { delay: Duration::from_secs(2), ..Node::default() };
    let [used, other] = read_beside(slow, Node::default(), 20, 0).await;
    assert_eq!((used.reads, other.reads), (20, 0));
    assert!(used.probes <= 10, "{} probes", used.probes);
}

#[tokio::test]
async fn a_call_stays_if_no_other_node_has_a_leader() {
    let slow = Node { delay: Duration::from_millis(1_500), probe: Probe::Silence, ..Node::default() };
    let [_, other] = read_beside(slow, Node { probe: Probe::Leaderless, ..Node::default() }, 1, 0).await;
    assert_eq!(other.reads, 0);
}

#[tokio::test]
async fn a_large_request_stays_while_its_upload_may_delay_the_probes() {
    let congested = Node { delay: Duration::from_secs(2), probe: Probe::Silence, ..Node::default() };
    let [used, other] = read_beside(congested, Node::default(), 1, 100_000).await;
    assert_eq!((used.reads, other.reads), (1, 0));
}
