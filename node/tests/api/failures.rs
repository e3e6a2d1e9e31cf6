//! Tests of the responses when the engine rejects a request, drops it or hangs.

use super::server::{EngineMode, Setup, eventually, start, start_with};
use balsa_engine::limit::Limit;
use balsa_engine::request::{AdminError, ReadError, Unavailable, WriteError};
use balsa_raft::NodeId;
use balsa_store::command::{CommandResult, Reply, SessionOpened};
use balsa_wire::problem::{Code, Outcome};
use std::time::Duration;

#[tokio::test]
async fn every_write_error_reports_the_outcome() {
    let server = start().await;
    for (error, status, code, outcome) in [
        (WriteError::Unavailable(Unavailable::NoLeader), 503, Code::NoLeader, Outcome::NotApplied),
        (
            WriteError::Unavailable(Unavailable::Overloaded(Limit::PendingWrites)),
            503,
            Code::Overloaded,
            Outcome::NotApplied,
        ),
        (WriteError::Overwritten, 503, Code::Overwritten, Outcome::NotApplied),
        (WriteError::Unavailable(Unavailable::Stopping), 503, Code::Stopping, Outcome::NotApplied),
        (WriteError::Unknown { why: "deposed" }, 504, Code::OutcomeUnknown, Outcome::Unknown),
    ] {
        server.set_mode(EngineMode::FailsWrites(error));
        for (method, target, body) in [
            ("PUT", "/a", "{\"value\":1}"),
            ("DELETE", "/v1/kv/a", ""),
            ("POST", "/clear", ""),
            ("POST", "/v1/sessions", ""),
        ] {
            let responded = server.send(method, target, &[], body).await;
            let problem = responded.problem();
            assert_eq!((responded.status, problem.code), (status, code), "{method} {target}");
            assert_eq!(problem.outcome, Some(outcome));
        }
    }
}

#[tokio::test]
async fn every_failure_of_a_read_is_a_503_without_an_outcome() {
    let server = start().await;
    for (error, code) in [
        (ReadError::Unavailable(Unavailable::NoLeader), Code::NoLeader),
        (ReadError::NotConfirmed, Code::NotConfirmed),
        (ReadError::Unavailable(Unavailable::Overloaded(Limit::PendingReads)), Code::Overloaded),
        (ReadError::Unavailable(Unavailable::Stopping), Code::Stopping),
    ] {
        server.set_mode(EngineMode::FailsReads(error));
        for path in [
            "/a",
            "/v1/kv/a",
            "/v1/kv?prefix=a",
            "/v1/kv?count_only=true",
            "/v1/leases",
            "/v1/leases/1",
            "/v1/locks",
            "/v1/locks/a",
        ] {
            let responded = server.get(path).await;
            let problem = responded.problem();
            assert_eq!((responded.status, problem.code, problem.outcome), (503, code, None), "{path}");
            // A stale read does not go through the engine.
            let join = if path.contains('?') { '&' } else { '?' };
            let stale = server.get(&format!("{path}{join}consistency=stale")).await;
            assert!(matches!(stale.status, 200 | 404), "{path}: {}", stale.status);
        }
    }
}

#[tokio::test]
async fn every_membership_error_is_reported() {
    let server = start().await;
    for (error, status, code, outcome) in [
        (AdminError::Rejected("quorum".into()), 409, Code::ChangeRefused, Outcome::NotApplied),
        (AdminError::NoSuchMember(NodeId(9)), 404, Code::NoSuchMember, Outcome::NotApplied),
        (AdminError::Busy, 409, Code::MembershipBusy, Outcome::NotApplied),
        (AdminError::Unavailable(Unavailable::NoLeader), 503, Code::NoLeader, Outcome::NotApplied),
        (
            AdminError::Unavailable(Unavailable::Overloaded(Limit::MembershipRequests)),
            503,
            Code::Overloaded,
            Outcome::NotApplied,
        ),
        (AdminError::Unavailable(Unavailable::Stopping), 503, Code::Stopping, Outcome::NotApplied),
        (AdminError::Unknown { why: "deposed" }, 504, Code::OutcomeUnknown, Outcome::Unknown),
    ] {
        server.set_mode(EngineMode::FailsChanges(error));
        let responded = server.delete("/v1/cluster/members/9").await;
        let problem = responded.problem();
        assert_eq!((responded.status, problem.code, problem.outcome), (status, code, Some(outcome)));
    }
}

#[tokio::test]
async fn an_engine_that_drops_a_request_leaves_a_write_unknown() {
    let server = start().await;
    server.set_mode(EngineMode::Drops);
    let put = server.put("/a", "1").await;
    assert_eq!((put.status, put.problem().outcome), (504, Some(Outcome::Unknown)));
    assert_eq!(server.get("/a").await.status, 503);
    assert_eq!(server.delete("/v1/cluster/members/9").await.problem().outcome, Some(Outcome::Unknown));
}

#[tokio::test]
async fn requests_time_out_if_the_engine_hangs() {
    let mut setup = Setup::default();
    setup.limits.request_timeout = Duration::from_millis(50);
    let server = start_with(setup).await;
    server.set_mode(EngineMode::Holds);
    let (put, got) = tokio::join!(server.put("/a", "1"), server.get("/a"));
    assert_eq!((put.status, put.problem().outcome), (504, Some(Outcome::Unknown)));
    assert_eq!((got.status, got.problem().code), (503, Code::NotConfirmed));
}

#[tokio::test]
async fn a_mismatched_engine_reply_makes_the_outcome_unknown() {
    let server = start().await;
    let result = Some(CommandResult::SessionOpened(SessionOpened { session: 1 }));
    server.set_mode(EngineMode::Lags(Reply { replayed: false, result }));
    let put = server.put("/a", "1").await;
    server.set_mode(EngineMode::Works);
    let problem = put.problem();
    assert_eq!((put.status, problem.code, problem.outcome), (500, Code::Internal, Some(Outcome::Unknown)));
}

#[tokio::test]
async fn a_client_can_shorten_the_request_timeout() {
    let mut setup = Setup::default();
    setup.limits.request_timeout = Duration::from_secs(600);
    let server = start_with(setup).await;
    server.set_mode(EngineMode::Holds);
    let asked = server.send("GET", "/a", &["balsa-timeout-ms: 1000"], "");
    let responded = tokio::time::timeout(Duration::from_secs(60), asked).await;
    assert_eq!(responded.expect("an answer long before the node's own timeout").status, 503);
}

#[tokio::test]
async fn too_many_writes_are_rejected_at_once() {
    let writes = [
        ("PUT", "/a", "{\"value\":1}"),
        ("DELETE", "/a", ""),
        ("DELETE", "/v1/kv?prefix=a", ""),
        ("POST", "/v1/txn", "{}"),
        ("POST", "/v1/leases", "{\"ttl\":\"10s\"}"),
        ("POST", "/v1/locks/a", ""),
        ("POST", "/v1/compact", "{\"revision\":1}"),
    ];
    let mut setup = Setup::default();
    setup.limits.writes_in_flight = writes.len();
    setup.limits.request_timeout = Duration::from_secs(20);
    let server = start_with(setup).await;
    server.set_mode(EngineMode::Busy);
    let held = writes.map(|(method, target, body)| {
        tokio::spawn(super::client::send(server.address, method, target, &[], body))
    });
    eventually("all are in flight", || server.metrics.writes_in_flight.get() == writes.len() as i64).await;
    for rejected in [server.put("/b", "1").await, server.delete("/b").await] {
        let problem = rejected.problem();
        assert_eq!((rejected.status, problem.code), (503, Code::Overloaded));
        assert_eq!(problem.outcome, Some(Outcome::NotApplied));
    }
    // Reads do not count towards the limit on writes in flight.
    assert_eq!(server.get("/b?consistency=stale").await.status, 404);
    server.set_mode(EngineMode::Works);
    for held in held {
        assert_eq!(held.await.unwrap().status, 200);
    }
    assert_eq!(server.put("/b", "1").await.status, 200);
    let metrics = server.get("/metrics").await;
    let line = "balsa_rejected_total{reason=\"writes_in_flight\"} 2";
    assert!(metrics.text().contains(line), "{}", metrics.text());
    assert!(metrics.text().contains("\nbalsa_writes_in_flight 0\n"));
    assert!(metrics.text().contains("\nbalsa_write_bytes_in_flight 0\n"));
}

#[tokio::test]
async fn too_many_bytes_are_rejected_before_they_are_read() {
    let mut setup = Setup::default();
    setup.limits.write_bytes_in_flight = 100;
    let server = start_with(setup).await;
    assert_eq!(server.put("/a", "1").await.status, 200);
    let rejected = server.put("/a", &format!("\"{}\"", "v".repeat(100))).await;
    assert_eq!((rejected.status, rejected.problem().code), (503, Code::Overloaded));
    // A request body without a `Content-Length` counts as a body of the maximum size.
    let chunked = b"PUT /a HTTP/1.1\r\nhost: h\r\ntransfer-encoding: chunked\r\nconnection: close\r\n\r\n\
        b\r\n{\"value\":1}\r\n0\r\n\r\n";
    let responded = super::client::send_bytes(server.address, chunked).await;
    assert!(responded.starts_with("HTTP/1.1 503 "), "{responded}");
    assert_eq!(server.send("POST", "/v1/txn", &[], " ".repeat(200)).await.status, 503);
    assert_eq!(server.taken(), 1);
}

#[tokio::test]
async fn a_full_queue_means_overloaded() {
    let server = start_with(Setup { queue: 1, ..Setup::default() }).await;
    server.set_mode(EngineMode::Busy);
    let first = tokio::spawn(super::client::send(server.address, "GET", "/a", &[], ""));
    eventually("the engine has taken one", || server.taken() == 1).await;
    // Of two further requests to the blocked engine, one waits in the engine's queue, and the other finds the
    // queue full.
    let mut second = tokio::spawn(super::client::send(server.address, "GET", "/a", &[], ""));
    let mut third = tokio::spawn(super::client::send(server.address, "GET", "/a", &[], ""));
    let (rejected, waits) = tokio::select! {
        rejected = &mut second => (rejected.unwrap(), third),
        rejected = &mut third => (rejected.unwrap(), second),
    };
    assert_eq!((rejected.status, rejected.problem().code), (503, Code::Overloaded));
    server.set_mode(EngineMode::Works);
    assert_eq!((first.await.unwrap().status, waits.await.unwrap().status), (404, 404));
}

/// A range deletion starts by reading the range's first key, which a stale state might not have.
#[tokio::test]
async fn a_range_is_not_deleted_based_on_an_unconfirmed_read() {
    let server = start().await;
    assert_eq!(server.put("/v1/kv/a", "1").await.status, 200);
    server.set_mode(EngineMode::FailsReads(ReadError::NotConfirmed));
    assert_eq!(server.delete("/v1/kv?prefix=a").await.status, 503);
    server.set_mode(EngineMode::Works);
    assert_eq!(server.get("/v1/kv/a").await.status, 200);
}

#[tokio::test]
async fn waiting_for_a_lock_may_take_longer_than_the_request_timeout() {
    let mut setup = Setup::default();
    setup.limits.request_timeout = Duration::from_secs(1);
    let server = start_with(setup).await;
    assert_eq!(server.send("POST", "/v1/locks/a", &[], "").await.status, 200);
    let late = server.in_time(server.send("POST", "/v1/locks/a", &[], r#"{"wait":"2500ms"}"#)).await;
    assert_eq!((late.status, late.problem().code), (409, Code::LockBusy));
}
