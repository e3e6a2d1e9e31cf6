//! Tests of the slow-request log and the `Server-Timing` header. `tests/system/fault_injection/disk_faults.rs` checks a slow
//! disk on a real node.

use crate::client::{self, TestResponse};
use crate::server::{EngineMode, Server, Setup, eventually, start_with};
use balsa_raft::NodeId;
use balsa_service::Limits;
use std::cell::RefCell;
use std::sync::Once;
use std::time::Duration;

const SLOW: Duration = Duration::from_millis(200);

thread_local! {
    /// Captures log output per thread. Each test runs its server on its own thread.
    static LOG: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

struct ThreadLog;

impl std::io::Write for ThreadLog {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        LOG.with_borrow_mut(|log| log.write(bytes))
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Starts a server that has the key `a`, and captures its log.
async fn start(slow_request: Duration) -> Server {
    static SUBSCRIBER: Once = Once::new();
    SUBSCRIBER.call_once(|| {
        tracing_subscriber::fmt()
            .with_env_filter("info,balsa_node::service=debug")
            .with_ansi(false)
            .with_writer(|| ThreadLog)
            .init()
    });
    let limits = Limits { slow_request, request_timeout: Duration::from_secs(1), ..Limits::default() };
    let server = start_with(Setup { limits, ..Setup::default() }).await;
    let put = balsa_store::command::Put { key: "a".into(), value: "1".into(), ..Default::default() };
    server.apply(balsa_store::command::Operation::Put(put)).await;
    server
}

/// Removes and returns the captured lines of the slow-request log.
fn take_lines() -> Vec<String> {
    let log = String::from_utf8(LOG.take()).unwrap();
    log.lines().filter(|line| line.contains("slow request")).map(str::to_owned).collect()
}

async fn put(server: &Server, through_etcd: bool) -> TestResponse {
    if through_etcd {
        client::send(server.etcd, "POST", "/v3/kv/put", &[], r#"{"key":"YQ=="}"#).await
    } else {
        server.put("/a", "2").await
    }
}

/// Returns the milliseconds that a response's `Server-Timing` header attributes to `stage`.
fn stage_ms(response: &TestResponse, stage: &str) -> f64 {
    let timing = response.header("server-timing").expect("a Server-Timing header");
    let duration = timing.split(", ").find_map(|entry| entry.strip_prefix(stage)?.strip_prefix(";dur="));
    duration.unwrap_or_else(|| panic!("no {stage} in {timing}")).parse().unwrap()
}

#[tokio::test]
async fn a_write_behind_a_backed_up_queue_names_the_queue() {
    for through_etcd in [false, true] {
        let server = start(SLOW).await;
        server.set_mode(EngineMode::Busy);
        let unblock = async {
            eventually("the write is submitted", || server.taken() == 2).await;
            tokio::time::sleep(2 * SLOW).await; // this sleep determines how long the request stalls
            server.set_mode(EngineMode::Works);
        };
        let (response, ()) = tokio::join!(put(&server, through_etcd), unblock);
        assert_eq!(response.status, 200);
        let [queue, commit, apply, total] =
            ["queue", "commit", "apply", "total"].map(|stage| stage_ms(&response, stage));
        assert!(queue >= 400.0 && queue + commit + apply <= total + 1.0, "{response:?}");
        let [line] = &take_lines()[..] else { panic!("expected one line") };
        assert!(
            line.contains("WARN") && line.contains(r#"slowest="queue""#) && !line.contains("failed_in"),
            "{line}"
        );
        assert!(line.contains("request{method="), "the line is not inside the request's span: {line}");
    }
}

#[tokio::test]
async fn a_request_that_times_out_names_the_stage_that_it_is_stuck_in() {
    for (mode, leader, stage) in
        [(EngineMode::Busy, 1, "queue"), (EngineMode::Holds, 1, "commit"), (EngineMode::Holds, 2, "forward")]
    {
        let server = start(SLOW).await;
        server.set_status(|status| status.leader = Some(NodeId(leader)));
        server.set_mode(mode);
        let (http, etcd) = tokio::join!(put(&server, false), put(&server, true));
        server.set_mode(EngineMode::Works);
        assert!(stage_ms(&http, stage) >= 1_000.0 && stage_ms(&etcd, stage) >= 1_000.0, "{http:?} {etcd:?}");
        let [line] = &take_lines()[..] else { panic!("two slow requests at once must share one line") };
        assert!(line.contains(&format!(r#"slowest="{stage}" failed_in="{stage}""#)), "{line}");
    }
    let server = start(SLOW).await;
    server.set_mode(EngineMode::Holds);
    assert!(stage_ms(&server.get("/a").await, "read_index") >= 1_000.0);
}

#[tokio::test]
async fn intentional_waits_are_not_logged_as_slow() {
    let server = start(Duration::from_millis(900)).await;
    let response = server.get("/a?revision=99").await;
    assert_eq!(response.problem().code.as_str(), "future_revision");
    assert_eq!((response.header("server-timing"), take_lines()), (None, Vec::new()));
}
