//! Tests of `GET /v1/backup`: completeness, checksums, freshness, and the limit on concurrent backups.

use super::client::TestResponse;
use super::server::{self, EngineMode, Server};
use balsa_engine::request::{ReadError, Unavailable};
use balsa_service::Limits;
use balsa_store::{REVISION_JUMP_MIN, SnapshotSink};
use balsa_wire::backup::{Header, Piece, Reader};
use balsa_wire::problem::Code;
use bytes::Bytes;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Parses a backup, which must be valid.
fn parse_backup(bytes: &[u8]) -> (Header, SnapshotSink) {
    let (mut reader, mut sink, mut header) = (Reader::default(), SnapshotSink::checking(), None);
    let mut input = bytes;
    while let Some(piece) = reader.take(&mut input).unwrap() {
        match piece {
            Piece::Header(is_of) => header = Some(is_of),
            Piece::Chunk(chunk) => sink.add_chunk(&Bytes::from(chunk)).unwrap(),
            Piece::End(_) => {}
        }
    }
    reader.finish().unwrap();
    (header.unwrap(), sink)
}

/// Waits until `holds` returns `true`.
async fn until(holds: impl Fn() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < Duration::from_secs(20), "waited in vain");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn backup(server: &Server) -> TestResponse {
    let responded = server.get("/v1/backup").await;
    assert_eq!(responded.status, 200, "{}", responded.text());
    responded
}

#[tokio::test]
async fn a_backup_contains_and_describes_everything_written_before_it() {
    let server = server::start().await;
    for value in 0..20 {
        server.put(&format!("/key-{}", value % 7), &value.to_string()).await;
    }
    let responded = backup(&server).await;
    let (header, sink) = parse_backup(&responded.body);
    assert_eq!((header.revision, header.keys, header.feature_level), (20, 7, 10));
    assert_eq!((header.cluster.as_str(), header.node.as_str()), ("00000000000000c1", "1"));
    assert_eq!(responded.header("balsa-backup-revision"), Some("20"));
    assert_eq!(responded.header("content-type"), Some("application/octet-stream"));
    let name = "attachment; filename=\"balsa-00000000000000c1-20.backup\"";
    assert_eq!(responded.header("content-disposition"), Some(name));
    let (position, keys) = sink.arrived().unwrap().expect("the state is whole");
    assert_eq!((position.revision, keys), (20, 7));
    assert_eq!(header.digest, format!("{:032x}", position.digest));
    assert!(position.revision < REVISION_JUMP_MIN);
    until(|| server.metrics.backups_in_progress.get() == 0).await;
    let text = server.get("/metrics").await;
    assert!(text.text().contains("balsa_backups_total{event=\"sent\"} 1"), "{}", text.text());
}

#[tokio::test]
async fn unsupported_headers_and_methods_are_rejected() {
    let server = server::start().await;
    assert_eq!(server.get("/v1/backup?prefix=a").await.problem().code, Code::UnknownParameter);
    for header in ["If-Match: *", "Idempotency-Key: k"] {
        assert_eq!(server.send("GET", "/v1/backup", &[header], "").await.status, 400, "{header}");
    }
    for method in ["HEAD", "POST", "DELETE"] {
        let responded = server.send(method, "/v1/backup", &[], "").await;
        assert_eq!((responded.status, responded.header("allow")), (405, Some("GET")), "{method}");
    }
    *server.engine.mode.lock().unwrap() =
        EngineMode::FailsReads(ReadError::Unavailable(Unavailable::NoLeader));
    assert_eq!(server.get("/v1/backup").await.problem().code, Code::NoLeader);
}

/// Requests a backup and reads only the start of the response, so that the backup stalls.
async fn stalled(server: &Server) -> TcpStream {
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    stream.write_all(b"GET /v1/backup HTTP/1.1\r\nhost: h\r\n\r\n").await.unwrap();
    let mut start = [0; 12];
    stream.read_exact(&mut start).await.unwrap();
    assert_eq!(&start, b"HTTP/1.1 200");
    stream
}

#[tokio::test]
async fn a_third_concurrent_backup_is_rejected_until_one_ends() {
    // Throttle backups so much that none finishes during the test.
    let limits = Limits { backup_bytes_per_second: 1_000, ..Limits::default() };
    let server = server::start_with(server::Setup { limits, ..server::Setup::default() }).await;
    let value = format!("\"{}\"", "x".repeat(400_000));
    for key in ["/a", "/b", "/c"] {
        server.put(key, &value).await;
    }
    let (first, second) = (stalled(&server).await, stalled(&server).await);
    assert_eq!(server.metrics.backups_in_progress.get(), 2);
    let rejected = server.get("/v1/backup").await.problem();
    assert_eq!(rejected.code, Code::Overloaded);
    let text = server.get("/metrics").await;
    assert!(text.text().contains("balsa_rejected_total{reason=\"backups\"} 1"), "{}", text.text());
    drop((first, second));
}

/// The node notices a client's disconnect when it sends the next backup chunk, and then releases the backup's
/// concurrency permit.
#[tokio::test]
async fn a_disconnected_client_releases_its_backup_permit() {
    let server = server::start().await;
    let value = format!("\"{}\"", "x".repeat(1_000_000));
    for number in 0..40 {
        server.put(&format!("/key-{number}"), &value).await;
    }
    drop((stalled(&server).await, stalled(&server).await));
    until(|| server.metrics.backups_in_progress.get() == 0).await;
    assert_eq!(server.metrics.backups_failed.get(), 2);
    parse_backup(&backup(&server).await.body);
}
