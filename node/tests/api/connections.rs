//! Tests of client connections: limits, timeouts and graceful shutdown.

use super::client::{read_to_end, send_bytes};
use super::server::{EngineMode, Setup, eventually, start, start_with};
use balsa_service::ConnectionLimits;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

fn limits(change: impl FnOnce(&mut ConnectionLimits)) -> Setup {
    let mut connections = ConnectionLimits::default();
    change(&mut connections);
    Setup { connections, ..Setup::default() }
}

/// Reads one response from a connection that stays open.
async fn read_response(stream: &mut TcpStream) -> String {
    let mut text = Vec::new();
    loop {
        text.push(stream.read_u8().await.unwrap());
        let so_far = String::from_utf8_lossy(&text);
        if let Some((head, body)) = so_far.split_once("\r\n\r\n") {
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
            if body.len() == length.parse::<usize>().unwrap() {
                return so_far.into_owned();
            }
        }
    }
}

#[tokio::test]
async fn a_connection_is_kept_for_the_next_request() {
    let server = start().await;
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    for _ in 0..3 {
        stream.write_all(b"GET /a HTTP/1.1\r\nhost: h\r\n\r\n").await.unwrap();
        assert!(read_response(&mut stream).await.starts_with("HTTP/1.1 404 "));
    }
    // Two pipelined requests get their responses in order.
    let two = b"GET /a HTTP/1.1\r\nhost: h\r\n\r\nGET /livez HTTP/1.1\r\nhost: h\r\n\r\n";
    stream.write_all(two).await.unwrap();
    assert!(read_response(&mut stream).await.starts_with("HTTP/1.1 404 "));
    assert!(read_response(&mut stream).await.starts_with("HTTP/1.1 200 "));
}

#[tokio::test]
async fn an_excess_connection_gets_a_503() {
    let server = start_with(limits(|limits| limits.connections = 2)).await;
    let first = TcpStream::connect(server.address).await.unwrap();
    let second = TcpStream::connect(server.address).await.unwrap();
    eventually("two are open", || server.metrics.connections.get() == 2).await;
    let responded = send_bytes(server.address, b"GET /a HTTP/1.1\r\nhost: h\r\n\r\n").await;
    assert!(responded.starts_with("HTTP/1.1 503 Service Unavailable\r\n"), "{responded}");
    assert!(responded.contains("retry-after: 1\r\n"), "{responded}");
    assert!(responded.contains("\"code\":\"overloaded\""), "{responded}");
    // Liveness probes still succeed at the connection limit.
    for (probe, body) in
        [("GET /livez", "alive\n"), ("GET //healthz/?verbose", "alive\n"), ("HEAD /livez", "")]
    {
        let responded =
            send_bytes(server.address, format!("{probe} HTTP/1.1\r\nhost: h\r\n\r\n").as_bytes()).await;
        assert!(responded.starts_with("HTTP/1.1 200 OK\r\n"), "{responded}");
        assert_eq!(responded.split_once("\r\n\r\n").unwrap().1, body);
    }
    let watch = b"GET /v1/watch?key=a HTTP/1.1\r\nhost: h\r\nAccept: text/event-stream\r\n\r\n";
    let responded = send_bytes(server.address, watch).await;
    assert!(
        responded.starts_with("HTTP/1.1 200 OK\r\n") && responded.contains("retry: 1000\n"),
        "{responded}"
    );
    drop((first, second));
    eventually("they are gone", || server.metrics.connections.get() == 0).await;
    assert_eq!(server.get("/livez").await.status, 200);
}

#[tokio::test]
async fn incomplete_headers_time_out_and_close_the_connection() {
    let server = start_with(limits(|limits| limits.head_timeout = Duration::from_secs(1))).await;
    for half in ["G", "GET /a HTTP/1.1\r\nhost: h\r\n"] {
        let responded = send_bytes(server.address, half.as_bytes()).await;
        assert!(responded.starts_with("HTTP/1.1 408 Request Timeout\r\n"), "{responded}");
        assert!(responded.contains("\"code\":\"request_timeout\""), "{responded}");
        for header in ["balsa-cluster: 00000000000000c1\r\n", "balsa-term: 7\r\n", "connection: close\r\n"] {
            assert!(responded.contains(header), "{header} is not in {responded}");
        }
    }
    // The header timeout also applies to the second request on a connection.
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    stream.write_all(b"GET /a HTTP/1.1\r\nhost: h\r\n\r\n").await.unwrap();
    assert!(read_response(&mut stream).await.starts_with("HTTP/1.1 404 "));
    stream.write_all(b"GET /a").await.unwrap();
    assert!(read_to_end(&mut stream).await.starts_with("HTTP/1.1 408 "));
}

#[tokio::test]
async fn an_incomplete_body_gets_an_error_response() {
    let mut setup = Setup::default();
    setup.limits.request_timeout = Duration::from_secs(1);
    let server = start_with(setup).await;
    let half = b"PUT /a HTTP/1.1\r\nhost: h\r\ncontent-length: 100\r\n\r\n{\"value\":";
    let responded = send_bytes(server.address, half).await;
    assert!(responded.starts_with("HTTP/1.1 408 "), "{responded}");
    assert!(responded.contains("\"outcome\":\"not_applied\""), "{responded}");
    // A request with a truncated body gets an error response.
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    stream.write_all(half).await.unwrap();
    stream.shutdown().await.unwrap();
    let responded = read_to_end(&mut stream).await;
    assert!(responded.starts_with("HTTP/1.1 400 "), "{responded}");
    assert!(responded.contains("\"code\":\"incomplete_body\""), "{responded}");
    assert_eq!(server.taken(), 0);
}

#[tokio::test]
async fn slow_senders_do_not_hold_up_others() {
    let mut setup = Setup::default();
    setup.limits.write_bytes_in_flight = 2 << 20;
    let server = start_with(setup).await;
    let mut slow = Vec::new();
    for length in ["content-length: 1048576", "transfer-encoding: chunked"].repeat(5) {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        let head = format!("PUT /slow HTTP/1.1\r\nhost: h\r\n{length}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        slow.push(stream);
    }
    eventually("all of them are let in", || server.metrics.writes_in_flight.get() == 10).await;
    assert_eq!(server.put("/quick", &"7".repeat(1 << 19)).await.status, 200);
    drop(slow);
    eventually("their room is free", || server.metrics.write_bytes_in_flight.get() == 0).await;
}

#[tokio::test]
async fn an_idle_connection_is_closed() {
    let server = start_with(limits(|limits| limits.idle_timeout = Duration::from_secs(1))).await;
    let mut never_used = TcpStream::connect(server.address).await.unwrap();
    let mut used = TcpStream::connect(server.address).await.unwrap();
    used.write_all(b"GET /a HTTP/1.1\r\nhost: h\r\n\r\n").await.unwrap();
    assert!(read_response(&mut used).await.starts_with("HTTP/1.1 404 "));
    assert_eq!(read_to_end(&mut never_used).await, "");
    assert_eq!(read_to_end(&mut used).await, "");
    eventually("both are gone", || server.metrics.connections.get() == 0).await;
}

#[tokio::test]
async fn a_half_closed_connection_gets_its_response() {
    let server = start().await;
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    stream.write_all(b"PUT /a HTTP/1.1\r\nhost: h\r\ncontent-length: 11\r\n\r\n{\"value\":1}").await.unwrap();
    stream.shutdown().await.unwrap();
    assert!(read_to_end(&mut stream).await.starts_with("HTTP/1.1 200 "));
}

#[tokio::test]
async fn a_stopping_server_finishes_requests_in_flight_and_begins_none() {
    let mut setup = limits(|limits| {
        limits.leave_time = Duration::ZERO;
        limits.drain_timeout = Duration::from_secs(30);
    });
    setup.limits.request_timeout = Duration::from_millis(300);
    let mut server = start_with(setup).await;
    let mut idle = TcpStream::connect(server.address).await.unwrap();
    server.set_mode(EngineMode::Holds);
    let mut busy = TcpStream::connect(server.address).await.unwrap();
    busy.write_all(b"GET /a HTTP/1.1\r\nhost: h\r\n\r\n").await.unwrap();
    eventually("one is in flight", || server.taken() == 1).await;
    server.stop();
    assert_eq!(read_to_end(&mut idle).await, "");
    assert!(TcpStream::connect(server.address).await.is_err(), "the server no longer listens");
    assert!(read_to_end(&mut busy).await.starts_with("HTTP/1.1 503 "), "the request in flight is answered");
    server.served.await.unwrap();
}

#[tokio::test]
async fn a_stopping_server_announces_the_end_of_connections() {
    let mut server = start_with(limits(|limits| limits.leave_time = Duration::from_secs(60))).await;
    let request = b"GET /a HTTP/1.1\r\nhost: h\r\n\r\n";
    let mut kept = TcpStream::connect(server.address).await.unwrap();
    kept.write_all(request).await.unwrap();
    assert!(!read_response(&mut kept).await.contains("connection: close"));
    server.stop();
    // The server keeps connections alive until it notices the shutdown. After that, each response closes its
    // connection.
    loop {
        kept.write_all(request).await.unwrap();
        if read_response(&mut kept).await.contains("connection: close\r\n") {
            break;
        }
    }
    assert_eq!(read_to_end(&mut kept).await, "");
    assert_eq!(server.get("/livez").await.header("connection"), Some("close"));
}

#[tokio::test]
async fn stopping_does_not_wait_forever() {
    let mut server = start_with(limits(|limits| limits.drain_timeout = Duration::from_millis(100))).await;
    server.set_mode(EngineMode::Holds);
    let mut busy = TcpStream::connect(server.address).await.unwrap();
    busy.write_all(b"GET /a HTTP/1.1\r\nhost: h\r\n\r\n").await.unwrap();
    eventually("one is in flight", || server.taken() == 1).await;
    server.stop();
    assert_eq!(read_to_end(&mut busy).await, "");
    server.served.await.unwrap();
}

#[tokio::test]
async fn expect_100_continue_gets_a_response_before_the_body_is_sent() {
    let server = start().await;
    for (target, status) in [("/clear", "400"), ("/a?x", "400"), ("/v1/kv/a", "413")] {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        let head = format!(
            "PUT {target} HTTP/1.1\r\nhost: h\r\ncontent-length: 3000000\r\nexpect: 100-continue\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).await.unwrap();
        let responded = read_to_end(&mut stream).await;
        assert!(responded.starts_with(&format!("HTTP/1.1 {status} ")), "{responded}");
    }
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    let head = b"PUT /a HTTP/1.1\r\nhost: h\r\ncontent-length: 11\r\nexpect: 100-continue\r\n\r\n";
    stream.write_all(head).await.unwrap();
    let mut go_on = [0; 25];
    stream.read_exact(&mut go_on).await.unwrap();
    assert_eq!(&go_on, b"HTTP/1.1 100 Continue\r\n\r\n");
    stream.write_all(b"{\"value\":1}").await.unwrap();
    assert!(read_response(&mut stream).await.starts_with("HTTP/1.1 200 "));
}

#[tokio::test]
async fn a_client_that_does_not_wait_for_100_continue_can_read_the_error() {
    let mut setup = Setup::default();
    setup.limits.value_bytes = 1_000;
    let server = start_with(setup).await;
    let body = "v".repeat(500_000);
    for (target, length, status) in [
        ("/a?x", "content-length: 500000", "400"),
        ("/v1/kv/a", "content-length: 500000", "413"),
        ("/v1/kv/a", "transfer-encoding: chunked", "413"),
    ] {
        let head = format!("PUT {target} HTTP/1.1\r\nhost: h\r\n{length}\r\nexpect: 100-continue\r\n\r\n");
        let body = if length.ends_with("chunked") {
            format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len())
        } else {
            body.clone()
        };
        let socket = TcpSocket::new_v4().unwrap();
        // Keep the send buffer small, so that the client is still sending when the response arrives.
        socket.set_send_buffer_size(64 << 10).unwrap();
        let mut stream = socket.connect(server.address).await.unwrap();
        stream.write_all(format!("{head}{body}").as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        let responded = read_to_end(&mut stream).await;
        let responded = responded.strip_prefix("HTTP/1.1 100 Continue\r\n\r\n").unwrap_or(&responded);
        assert!(responded.starts_with(&format!("HTTP/1.1 {status} ")), "{target} {length}: {responded}");
    }
}

/// The HTTP library drops everything in a request target from the `#` onwards, which would silently address a
/// different key.
#[tokio::test]
async fn a_target_with_a_fragment_is_rejected() {
    let server = start().await;
    let put = b"PUT /v1/kv/ticket#42 HTTP/1.1\r\nhost: h\r\ncontent-type: application/json\r\ncontent-length: 11\r\n\r\n{\"value\":1}";
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    stream.write_all(put).await.unwrap();
    let responded = read_response(&mut stream).await;
    assert!(responded.starts_with("HTTP/1.1 400 ") && responded.contains("%23"), "{responded}");
    for (target, status) in [("/v1/kv/ticket", 404), ("/v1/kv?prefix=t#a", 400), ("/livez", 200)] {
        let request = format!("GET {target} HTTP/1.1\r\nhost: h\r\nx-note: #1\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let responded = read_response(&mut stream).await;
        assert!(responded.starts_with(&format!("HTTP/1.1 {status} ")), "{target}: {responded}");
    }
}
