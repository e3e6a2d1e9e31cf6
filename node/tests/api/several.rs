//! Tests of ranges, transactions, leases and locks.

use super::server::{EngineMode, Server, Setup, eventually, start, start_with};
use balsa_engine::request::{Unavailable, WriteError};
use balsa_service::Limits;
use balsa_store::command::{AcquireLock, CommandResult, GrantLease, LockQueued, Operation, Put, Reply};
use balsa_wire::base64;
use balsa_wire::kv::SessionAnswer;
use balsa_wire::leases::{
    LeaseAnswer, LeaseState, LeasesAnswer, LockAnswer, LockState, LocksAnswer, ReleaseAnswer,
};
use balsa_wire::problem::{Code, Outcome};
use balsa_wire::txn::{OpResult, RangeAnswer, RangeDeleteAnswer, TxnAnswer};
use bytes::Bytes;
use std::time::Duration;

const JSON: &str = "content-type: application/json";

async fn page(server: &Server, query: &str) -> RangeAnswer {
    let responded = server.get(&format!("/v1/kv?{query}")).await;
    assert_eq!(responded.status, 200, "{query}: {responded:?}");
    responded.json()
}

fn keys(page: &RangeAnswer) -> Vec<&str> {
    page.items.iter().map(|item| item.key.as_str()).collect()
}

async fn fill(server: &Server) {
    for key in ["a/1", "a/2", "a/3", "b", "é"] {
        server.put(&format!("/v1/kv/{key}"), "1").await;
    }
}

/// Writes `keys` keys under the prefix `many/`, 100 at each revision.
async fn fill_many(server: &Server, keys: usize) {
    let put = |n| format!(r#"{{"put":{{"key":"many/{n:04}","value":1}}}}"#);
    for first in (0..keys).step_by(100) {
        let puts: Vec<String> = (first..first + 100).map(put).collect();
        txn(server, &format!(r#"{{"then":[{}]}}"#, puts.join(","))).await;
    }
}

#[tokio::test]
async fn ranges_in_both_orders_page_by_page_at_one_revision() {
    let server = start().await;
    fill(&server).await;
    assert_eq!(keys(&page(&server, "").await), ["a/1", "a/2", "a/3", "b", "é"]);
    assert_eq!(keys(&page(&server, "prefix=a/").await), ["a/1", "a/2", "a/3"]);
    assert_eq!(keys(&page(&server, "start=a/2&end=b").await), ["a/2", "a/3"]);
    assert_eq!(keys(&page(&server, "start=a/1&end=a/1%00").await), ["a/1"], "a single key");
    assert_eq!(keys(&page(&server, "start=b&order=desc").await), ["é", "b"]);
    let counted = page(&server, "prefix=a/&count_only").await;
    assert_eq!((counted.count, counted.more, counted.revision), (Some(3), false, 5));
    let bare = server.get("/v1/kv?prefix=b&keys_only").await;
    let wanted =
        r#"{"items":[{"key":"b","revision":4,"create_revision":4,"version":1}],"more":false,"revision":5}"#;
    assert_eq!(bare.text(), wanted);

    for order in ["asc", "desc"] {
        let (mut found, mut cursor) = (Vec::new(), String::new());
        loop {
            let page = page(&server, &format!("order={order}&limit=2{cursor}")).await;
            found.extend(keys(&page).into_iter().map(str::to_owned));
            // A write between two pages of a key listing has a later revision than the listing, so it must
            // not appear in later pages.
            server.put(&format!("/v1/kv/a/{order}-{}", found.len()), "2").await;
            match page.cursor {
                Some(text) => cursor = format!("&cursor={text}"),
                None => break,
            }
        }
        if order == "desc" {
            found.reverse();
            found.retain(|key| !key.contains("asc"));
        }
        assert_eq!(found, ["a/1", "a/2", "a/3", "b", "é"], "{order}");
    }
}

#[tokio::test]
async fn a_page_is_bounded_in_bytes() {
    let server = start().await;
    let largest = format!("\"{}\"", "v".repeat((1 << 20) - 2));
    for key in 0..6 {
        assert_eq!(server.put(&format!("/v1/kv/{key}"), &largest).await.status, 200);
    }
    let page = page(&server, "").await;
    assert!(page.more && page.items.len() < 6, "{:?}", keys(&page));
}

#[tokio::test]
async fn invalid_ranges_are_rejected() {
    let server = start().await;
    fill(&server).await;
    for query in [
        "limit=0",
        "limit=1001",
        "limit=x",
        "cursor=x",
        "cursor=3.6",
        "cursor=3.61&revision=4",
        "prefix=b&cursor=3.61",
        "start=b&cursor=3.61",
        "end=a&cursor=3.61",
        "order=up",
        "keys_only&count_only",
        "foo=1",
    ] {
        let responded = server.get(&format!("/v1/kv?{query}")).await;
        assert_eq!(responded.status, 400, "{query}: {responded:?}");
    }
    for query in ["", "?prefix=", "?prefix=&start=a", "?start=a", "?prefix=a&all=true"] {
        let responded = server.delete(&format!("/v1/kv{query}")).await;
        let wanted = if query == "?start=a" { 200 } else { 400 };
        assert_eq!(responded.status, wanted, "{query}: {responded:?}");
    }
    assert_eq!(server.send("POST", "/v1/kv", &[], "").await.status, 405);
}

#[tokio::test]
async fn a_range_is_deleted_in_batches_and_a_retry_replays_them() {
    let server = start().await;
    fill_many(&server, 2_100).await;
    server.put("/v1/kv/other", "1").await;
    let delete = || server.send("DELETE", "/v1/kv?prefix=many/", &["idempotency-key: k"], "");
    let first = delete().await;
    let done: RangeDeleteAnswer = first.json();
    assert_eq!((done.deleted, done.revision), (2_100, 25), "three batches");
    let again = delete().await;
    assert_eq!((again.text(), again.header("idempotency-replayed")), (first.text(), Some("true")));
    assert_eq!(keys(&page(&server, "").await), ["other"]);
    let all: RangeDeleteAnswer = server.delete("/v1/kv?all=true").await.json();
    assert_eq!(all.deleted, 1);
}

#[tokio::test]
async fn a_deletion_continues_at_its_cursor() {
    let server = start().await;
    fill_many(&server, 1_100).await;
    let delete = || server.send("DELETE", "/v1/kv?prefix=many/&one_batch", &["idempotency-key: k"], "");
    let first: RangeDeleteAnswer = delete().await.json();
    assert_eq!(first.deleted, 1_000);
    assert_eq!(delete().await.json::<RangeDeleteAnswer>(), first, "a retry deletes no further batch");

    let cursor = first.cursor.unwrap();
    for query in ["prefix=other/&one_batch", "prefix=many/"] {
        assert_eq!(server.delete(&format!("/v1/kv?{query}&cursor={cursor}")).await.status, 400, "{query}");
    }

    server.put("/v1/kv/many/-behind", "1").await;
    let last: RangeDeleteAnswer =
        server.delete(&format!("/v1/kv?prefix=many/&one_batch&cursor={cursor}")).await.json();
    assert_eq!((last.deleted, last.cursor), (100, None));
    assert_eq!(keys(&page(&server, "").await), ["many/-behind"]);
}

#[tokio::test]
async fn each_batch_of_a_deletion_has_its_own_timeout() {
    let mut setup = Setup::default();
    setup.limits.request_timeout = Duration::from_secs(1);
    let server = start_with(setup).await;
    fill_many(&server, 4_100).await;

    // Five batches take longer than the timeout and the engine's grace period together.
    server.set_mode(EngineMode::Slow(Duration::from_millis(500)));
    let done: RangeDeleteAnswer = server.delete("/v1/kv?prefix=many/").await.json();
    assert_eq!(done.deleted, 4_100);
}

#[tokio::test]
async fn a_deletion_that_fails_between_batches_has_an_unknown_outcome() {
    let server = start().await;
    fill_many(&server, 1_100).await;
    server.set_mode(EngineMode::FailsLaterWrites(WriteError::Unavailable(Unavailable::NoLeader)));
    let broken = server.delete("/v1/kv?prefix=many/").await;
    assert_eq!((broken.status, broken.problem().outcome), (504, Some(Outcome::Unknown)));
}

#[tokio::test]
async fn a_retry_that_finishes_a_partial_deletion_is_not_marked_as_replayed() {
    let server = start().await;
    fill_many(&server, 1_100).await;
    let delete = || server.send("DELETE", "/v1/kv?prefix=many/", &["idempotency-key: k"], "");
    server.set_mode(EngineMode::FailsLaterWrites(WriteError::Unavailable(Unavailable::NoLeader)));
    assert_eq!(delete().await.status, 504);
    server.set_mode(EngineMode::Works);
    let done = delete().await;
    assert_eq!(
        (done.json::<RangeDeleteAnswer>().deleted, done.header("idempotency-replayed")),
        (1_100, None)
    );
}

#[tokio::test]
async fn identical_deletions_in_a_session_are_all_applied() {
    let server = start().await;
    let opened: SessionAnswer = server.send("POST", "/v1/sessions", &[], "").await.json();
    for place in ["1:1", "2:2"] {
        fill_many(&server, 1_100).await;
        let session = format!("balsa-session: {}:{place}", opened.session);
        let deleted = server.send("DELETE", "/v1/kv?prefix=many/", &[&session], "").await;
        assert_eq!(deleted.json::<RangeDeleteAnswer>().deleted, 1_100);
        assert_eq!(page(&server, "count_only").await.count, Some(0), "{place}");
    }
}

async fn txn(server: &Server, body: &str) -> TxnAnswer {
    let responded = server.send("POST", "/v1/txn", &[JSON], body.to_owned()).await;
    assert_eq!(responded.status, 200, "{responded:?}");
    responded.json()
}

#[tokio::test]
async fn a_transaction_reads_and_writes_at_one_revision() {
    let server = start().await;
    server.put("/v1/kv/a", "{\"n\":1}").await;
    let body = r#"{"if":[{"key":"a","value":{"n":1}},{"key":"b","exists":false},{"key":"a","version":1},{"key":"a","revision":1}],
        "then":[{"get":{"key":"a"}},{"put":{"key":"a","value":2}},{"put":{"key":"b","value_base64":"/w==","content_type":"x/y"}},
                {"delete":{"key":"c"}},{"range":{"prefix":"a"}}],
        "else":[{"get":{"key":"b"}}]}"#;
    let done = txn(&server, body).await;
    assert!(done.succeeded && done.revision == 2, "{done:?}");
    match &done.results[..] {
        [
            OpResult::Get(Some(a)),
            OpResult::Put(put),
            OpResult::Put(_),
            OpResult::Delete(gone),
            OpResult::Range(found),
        ] => {
            assert_eq!((a.revision, put.key.as_str(), gone.deleted), (1, "a", false));
            assert_eq!(found.items.len(), 1, "as it was before");
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(server.get("/v1/kv/b?raw").await.body[..], [0xFF]);
    let again = txn(&server, body).await;
    assert!(!again.succeeded && again.revision == 2, "{again:?}");
    let is_b =
        |result: &OpResult| matches!(result, OpResult::Get(Some(b)) if b.revision == 2 && b.key == "b");
    assert!(again.results.len() == 1 && is_b(&again.results[0]), "{again:?}");
    for (test, holds) in [
        ("\"revision\":2", true),
        ("\"revision\":1", false),
        ("\"version\":1", true),
        ("\"version\":2", false),
    ] {
        let done = txn(&server, &format!(r#"{{"if":[{{"key":"b",{test}}}]}}"#)).await;
        assert_eq!(done.succeeded, holds, "{test}");
    }
    let empty = txn(&server, "{}").await;
    assert!(empty.succeeded && empty.results.is_empty());
}

#[tokio::test]
async fn a_transaction_that_only_reads_is_run_again_when_it_is_repeated() {
    let server = start().await;
    let read =
        || server.send("POST", "/v1/txn", &["idempotency-key: k"], r#"{"then":[{"get":{"key":"a"}}]}"#);
    let absent = read().await;
    server.put("/v1/kv/a", "1").await;
    let present = read().await;
    assert_ne!(present.text(), absent.text());
    assert_eq!(present.header("idempotency-replayed"), None);
}

#[tokio::test]
async fn the_limit_of_a_transactions_values_counts_decoded_bytes() {
    let limit = 1 << 16;
    let limits = Limits { value_bytes: limit, ..Limits::default() };
    let server = start_with(Setup { limits, ..Setup::default() }).await;
    let put = |bytes: usize| {
        let value = base64::encode(&vec![0xff; bytes]);
        let half = base64::encode(&vec![0xff; limit / 2]);
        format!(
            r#"{{"then":[{{"put":{{"key":"a","value_base64":"{value}"}}}},{{"put":{{"key":"b","value_base64":"{half}"}}}}]}}"#
        )
    };
    assert!(txn(&server, &put(limit / 2)).await.succeeded);
    let problem = server.send("POST", "/v1/txn", &[JSON], put(limit / 2 + 1)).await.problem();
    assert_eq!((problem.code, problem.limit_bytes), (Code::TooLarge, Some(limit as u64)));
}

#[tokio::test]
async fn unread_responses_are_limited_unless_they_report_a_change() {
    let limits = Limits { response_bytes: 80_000, ..Limits::default() };
    let server = start_with(Setup { limits, ..Setup::default() }).await;
    assert_eq!(server.put("/v1/kv/large", &format!("\"{}\"", "x".repeat(100_000))).await.status, 200);
    let reads = r#"{"get":{"key":"large"}}"#;
    let rejected = [
        server.get("/v1/kv/large").await,
        server.send("POST", "/v1/txn", &[JSON], format!(r#"{{"then":[{reads}]}}"#)).await,
    ];
    for responded in rejected {
        assert_eq!((responded.status, responded.problem().code), (503, Code::Overloaded));
    }
    let done = txn(&server, &format!(r#"{{"then":[{reads},{{"put":{{"key":"a","value":1}}}}]}}"#)).await;
    assert_eq!(done.results.len(), 2);
}

/// An oversized log record would stop every node that received it.
#[tokio::test]
async fn a_transaction_too_large_for_a_log_record_is_rejected() {
    let mut setup = Setup::default();
    setup.limits.value_bytes = 3 << 20;
    let server = start_with(setup).await;
    let value = "x".repeat((3 << 20) - 2);
    let key = |number: usize| format!("{number:0>4096}");
    let deletes: Vec<String> = (0..127).map(|n| format!(r#"{{"delete":{{"key":"{}"}}}}"#, key(n))).collect();
    let conditions: Vec<String> =
        (0..128).map(|n| format!(r#"{{"key":"{}","exists":false}}"#, key(n))).collect();
    let body = |conditions: &[String]| {
        let put = format!(r#"{{"put":{{"key":"a","value":"{value}"}}}}"#);
        format!(r#"{{"if":[{}],"then":[{put},{}]}}"#, conditions.join(","), deletes.join(","))
    };
    assert!(txn(&server, &body(&conditions[..64])).await.succeeded);
    let problem = server.send("POST", "/v1/txn", &[JSON], body(&conditions)).await.problem();
    assert_eq!((problem.code, problem.outcome), (Code::TooLarge, Some(Outcome::NotApplied)));
    assert!(problem.detail.contains("sum of all keys and values"), "{problem:?}");
}

#[tokio::test]
async fn errors_in_a_transaction_name_the_path_of_the_invalid_part() {
    let server = start().await;
    let long = "k".repeat(5_000);
    let ops: Vec<String> = (0..129).map(|n| format!(r#"{{"delete":{{"key":"k{n}"}}}}"#)).collect();
    for (body, path) in [
        (r#"{"if":[{"key":"a"}]}"#.to_owned(), "/if/0"),
        (r#"{"if":[{"key":"a","revision":1,"version":1}]}"#.to_owned(), "/if/0"),
        (r#"{"if":[{"key":"a","foo":1}]}"#.to_owned(), "/if/0"),
        (r#"{"if":[{"lock":"l"}]}"#.to_owned(), "/if/0"),
        (r#"{"if":[{"key":"","revision":1}]}"#.to_owned(), "/if/0/key"),
        (r#"{"then":[{"get":{"key":"a"}},{"move":{"key":"a"}}]}"#.to_owned(), "/then/1"),
        (r#"{"then":[{"put":{"key":"a","value":1}},{"delete":{"key":"a"}}]}"#.to_owned(), "/then/1"),
        (r#"{"then":[{}]}"#.to_owned(), "/then/0"),
        (r#"{"then":[{"get":{"key":"a"},"delete":{"key":"b"}}]}"#.to_owned(), "/then/0"),
        (r#"{"then":[{"put":{"key":"a","value":1,"ttl":"1s"}}]}"#.to_owned(), "/then/0/put"),
        (r#"{"then":[{"put":{"key":"a"}}]}"#.to_owned(), "/then/0/put"),
        (r#"{"then":[{"put":{"key":"a","value_base64":"!"}}]}"#.to_owned(), "/then/0/put/value_base64"),
        (r#"{"else":[{"range":{"prefix":"a","limit":0}}]}"#.to_owned(), "/else/0/range/limit"),
        (format!(r#"{{"then":[{{"get":{{"key":"{long}"}}}}]}}"#), "/then/0/get/key"),
        (format!(r#"{{"then":[{}]}}"#, ops.join(",")), "/then"),
        (format!(r#"{{"if":[{}]}}"#, [r#"{"key":"a","revision":1}"#; 129].join(",")), "/if"),
    ] {
        let problem = server.send("POST", "/v1/txn", &[JSON], body.clone()).await.problem();
        let found = (problem.code, problem.path.as_deref(), problem.outcome);
        assert_eq!(found, (Code::InvalidTxn, Some(path), Some(Outcome::NotApplied)), "{body}: {problem:?}");
    }
    let problem = server.send("POST", "/v1/txn", &[JSON], r#"{"then":[{"get":"a"}]}"#).await.problem();
    assert!(
        problem.detail.ends_with("/then/0/get: invalid type: string \"a\", expected an object"),
        "{problem:?}"
    );
    let no_lease = r#"{"then":[{"put":{"key":"a","value":1,"lease":7}}]}"#;
    let problem = server.send("POST", "/v1/txn", &[JSON], no_lease).await.problem();
    assert_eq!((problem.code, problem.path.as_deref()), (Code::LeaseNotFound, Some("/then/0/put/lease")));
    assert_eq!(
        server.send("POST", "/v1/txn", &[JSON], r#"{"when":[]}"#).await.problem().code,
        Code::UnknownMember
    );
}

#[tokio::test]
async fn leases_are_granted_renewed_listed_and_revoked() {
    let server = start().await;
    let granted: LeaseAnswer = server.send("POST", "/v1/leases", &[], r#"{"ttl":"10s"}"#).await.json();
    let (lease, ttl_ms) = (granted.lease, granted.ttl_ms);
    assert_eq!(ttl_ms, 10_000);
    let put = server.put(&format!("/v1/kv/a?lease={lease}"), "1").await;
    assert_eq!(put.status, 200, "{put:?}");
    server.put("/v1/kv/b?ttl=1m", "1").await;
    let state: LeaseState = server.get(&format!("/v1/leases/{lease}")).await.json();
    assert_eq!((state.keys, state.ttl_ms, state.more), (vec!["a".to_owned()], 10_000, false));
    let item = server.get("/v1/kv/a").await;
    // The test server stamps log entries with a cluster time of 1 ms but reports 5 s as the current time, so
    // 5,001 ms of the 10 s lease remain.
    assert!(item.text().ends_with(&format!(r#","lease":{lease},"ttl_ms":5001}}"#)), "{}", item.text());
    let all: LeasesAnswer = server.get("/v1/leases").await.json();
    assert_eq!((all.leases.len(), all.more), (2, false));
    let kept: LeaseAnswer =
        server.send("POST", &format!("/v1/leases/{lease}/keepalive"), &[], "").await.json();
    assert_eq!(kept, granted);
    assert_eq!(server.delete(&format!("/v1/leases/{lease}")).await.status, 200);
    assert_eq!(server.get("/v1/kv/a").await.status, 404);
    for (method, target) in [("GET", ""), ("DELETE", ""), ("POST", "/keepalive")] {
        let problem = server.send(method, &format!("/v1/leases/{lease}{target}"), &[], "").await.problem();
        assert_eq!(problem.code, Code::LeaseNotFound, "{method}");
    }
    let late = server.put(&format!("/v1/kv/a?lease={lease}"), "1").await.problem();
    assert_eq!((late.code, late.outcome), (Code::LeaseNotFound, Some(Outcome::NotApplied)));
    for target in ["/v1/kv/a?ttl=10", "/v1/kv/a?ttl=1ms", "/v1/kv/a?lease=0", "/v1/kv/a?lease=1&ttl=1s"] {
        assert_eq!(server.put(target, "1").await.problem().code, Code::InvalidParameter, "{target}");
    }
    assert_eq!(server.send("POST", "/v1/leases", &[], "{}").await.status, 400);
    assert_eq!(server.get("/v1/leases/x").await.status, 400);
}

#[tokio::test]
async fn leases_lease_keys_and_locks_are_paginated() {
    let server = start().await;
    let full = 1_000;
    for n in 0..=full {
        let name: Bytes = format!("{n:04}").into();
        server.apply(Operation::GrantLease(GrantLease { ttl_ms: 60_000, number: 0 })).await;
        let put = Put { key: name.clone(), value: "1".into(), lease: 2, ..Put::default() };
        server.apply(Operation::Put(put)).await;
        server.apply(Operation::AcquireLock(AcquireLock { name, lease: 2, ..AcquireLock::default() })).await;
    }
    let keys: LeaseState = server.get("/v1/leases/2").await.json();
    assert_eq!((keys.keys.len(), keys.more), (full, true));
    let first: LeasesAnswer = server.get("/v1/leases").await.json();
    assert_eq!((first.leases.len(), first.more), (full, true));
    let after = first.leases.last().unwrap().lease;
    let last: LeasesAnswer = server.get(&format!("/v1/leases?after={after}")).await.json();
    assert_eq!((last.leases.len(), last.more), (1, false));
    let first: LocksAnswer = server.get("/v1/locks").await.json();
    assert_eq!((first.locks.len(), first.more), (full, true));
    let last: LocksAnswer = server.get("/v1/locks?after=0999").await.json();
    assert_eq!((last.locks[0].name.as_str(), last.more), ("1000", false));
}

/// The store deletes the keys of a large lease in several batches.
#[tokio::test]
async fn a_lock_is_released_when_all_keys_of_its_lease_are_gone() {
    let server = start().await;
    let held: LockAnswer = server.send("POST", "/v1/locks/a", &[], "").await.json();
    for n in 0..1_000 {
        let put = Put { key: format!("{n}").into(), value: "1".into(), lease: held.lease, ..Put::default() };
        server.apply(Operation::Put(put)).await;
    }
    server.in_time(server.delete(&format!("/v1/locks/a?token={}", held.token))).await.json::<ReleaseAnswer>();
    assert_eq!(page(&server, "count_only").await.count, Some(0));
}

#[tokio::test]
async fn locks_are_acquired_waited_for_and_released() {
    let server = start().await;
    let acquire = |body: &'static str| server.send("POST", "/v1/locks/jobs/a", &[], body);
    let first: LockAnswer = acquire(r#"{"ttl":"5s","key":"leader","value":"one"}"#).await.json();
    assert_eq!((first.name.as_str(), first.lease, first.ttl_ms), ("jobs/a", first.token, 5_000));
    let busy = acquire("").await.problem();
    assert_eq!((busy.code, busy.outcome), (Code::LockBusy, Some(Outcome::NotApplied)));
    assert_eq!(server.in_time(acquire(r#"{"wait":"30ms"}"#)).await.problem().code, Code::LockBusy);
    let state: LockState = server.get("/v1/locks/jobs/a").await.json();
    let holder = state.holder.unwrap();
    assert_eq!((holder.token, holder.key.as_deref(), state.waiting), (first.token, Some("leader"), 0));
    let all: LocksAnswer = server.get("/v1/locks").await.json();
    assert_eq!(all.locks.len(), 1);

    let waiting = acquire(r#"{"wait":"20s","key":"leader","value":"two"}"#);
    let release = async {
        loop {
            let state: LockState = server.get("/v1/locks/jobs/a").await.json();
            if state.waiting == 1 {
                break;
            }
            tokio::task::yield_now().await;
        }
        eventually("the waiting request to leave the writes in flight", || {
            server.metrics.writes_in_flight.get() == 0
        })
        .await;
        server.delete(&format!("/v1/locks/jobs/a?token={}", first.token)).await.json::<ReleaseAnswer>()
    };
    let (second, released) = tokio::join!(waiting, release);
    assert!(released.released);
    let second: LockAnswer = second.json();
    assert!(second.token > first.token);
    assert!(server.get("/v1/kv/leader").await.text().contains("\"two\""));
    let late: ReleaseAnswer = server.delete(&format!("/v1/locks/jobs/a?token={}", first.token)).await.json();
    assert!(!late.released);

    let fenced = |token: u64| {
        format!(
            r#"{{"if":[{{"lock":"jobs/a","token":{token}}}],"then":[{{"put":{{"key":"x","value":1}}}}]}}"#
        )
    };
    assert!(!txn(&server, &fenced(first.token)).await.succeeded);
    assert!(txn(&server, &fenced(second.token)).await.succeeded);
    server.delete(&format!("/v1/leases/{}", second.lease)).await;
    let state: LockState = server.get("/v1/locks/jobs/a").await.json();
    assert!(state.holder.is_none());
    assert_eq!(server.get("/v1/kv/leader").await.status, 404);

    for body in
        [r#"{"wait":"1h"}"#, r#"{"lease":0}"#, r#"{"ttl":"1s","lease":1}"#, r#"{"value":1}"#, r#"{"key":""}"#]
    {
        assert_eq!(acquire(body).await.status, 400, "{body}");
    }
    assert_eq!(acquire(r#"{"lease":999}"#).await.problem().code, Code::LeaseNotFound);
    assert_eq!(server.delete("/v1/locks/jobs/a").await.status, 400);
    assert_eq!(server.get("/v1/locks/").await.status, 400);
}

#[tokio::test]
async fn a_queue_entry_that_is_not_applied_locally_does_not_count_as_lost() {
    let server = start().await;
    let acquire = |body: &'static str| server.send("POST", "/v1/locks/a", &[], body);
    let first: LockAnswer = acquire("").await.json();
    let token = first.token + 1;
    let place = LockQueued { token, lease: token, ttl_ms: 10_000, ahead: 1, revision: 0 };
    server.set_mode(EngineMode::Lags(Reply {
        replayed: false,
        result: Some(CommandResult::LockQueued(place)),
    }));
    let mut waiting = std::pin::pin!(acquire(r#"{"wait":"20s"}"#));
    let early = tokio::time::timeout(Duration::from_millis(100), &mut waiting).await;
    assert!(early.is_err(), "{early:?}");
    server.set_mode(EngineMode::Works);
    server.delete(&format!("/v1/locks/a?token={}", first.token)).await;
    assert_eq!(waiting.await.status, 200);
}

/// Without a leader, nothing removes a timed-out lock request from the lock's queue of waiters.
#[tokio::test]
async fn a_lock_wait_whose_end_is_unconfirmed_has_an_unknown_outcome() {
    let mut setup = Setup::default();
    setup.limits.request_timeout = Duration::from_secs(1);
    let server = start_with(setup).await;
    let acquire = |body: &'static str| server.send("POST", "/v1/locks/a", &[], body);
    assert_eq!(acquire("").await.status, 200);
    let late = acquire(r#"{"wait":"1ms"}"#).await;
    assert_eq!((late.status, late.problem().outcome), (504, Some(Outcome::Unknown)));
}
