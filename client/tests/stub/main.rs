//! Tests of the client against scripted stub servers: retries, sessions, leader hints, watches, locks and
//! write outcomes.

mod apply;
mod command;
mod deletion;
mod exit_codes;
mod leases;
mod listings;
mod mirror;
mod server;
mod status;
mod undo;

use balsa_client::wire::problem::{Code, Outcome};
use balsa_client::{Cause, Client, ExactlyOnce, WatchError, WatchEvent, WriteError};
use server::{Reply, Stub, dead_address};
use std::future::IntoFuture as _;
use std::time::{Duration, Instant};

/// A timeout long enough that tests do not reach it by accident.
const LONG: Duration = Duration::from_secs(20);
const SHORT: Duration = Duration::from_millis(900);

fn client(addresses: &[&str], timeout: Duration, exactly_once: ExactlyOnce) -> Client {
    let building = Client::builder().endpoints(addresses.iter().copied());
    building.timeout(timeout).exactly_once(exactly_once).build().unwrap()
}

fn put_done() -> Reply {
    Reply::ok(r#"{"key":"a","revision":7}"#)
}

fn session(number: u64) -> Reply {
    Reply::ok(&format!("{{\"session\":{number}}}"))
}

#[tokio::test]
async fn a_key_is_read_and_absence_is_no_error() {
    let item = r#"{"key":"a/b c","value":{"x":[1]},"revision":3,"create_revision":2,"version":2}"#;
    let stub = Stub::start([Reply::ok(item), Reply::problem(404, Code::KeyNotFound, None)]).await;
    let client = client(&[stub.address()], LONG, ExactlyOnce::Session);
    let found = client.get("a/b c").await.unwrap().unwrap();
    assert_eq!(found.json::<serde_json::Value>().unwrap()["x"][0], 1);
    assert!(client.get("none").stale().await.unwrap().is_none());
    let heads = stub.heads();
    assert!(heads[0].starts_with("GET /v1/kv/a/b%20c HTTP/1.1"), "{heads:?}");
    assert!(heads[1].starts_with("GET /v1/kv/none?consistency=stale HTTP/1.1"), "{heads:?}");
}

#[tokio::test]
async fn a_write_whose_connection_broke_is_retried_with_the_same_sequence_number() {
    let stub = Stub::start([session(5), Reply::Close, Reply::Close, put_done(), put_done()]).await;
    let client = client(&[stub.address()], LONG, ExactlyOnce::Session);
    assert_eq!(client.put("a", &1).if_absent().await.unwrap().revision, 7);
    client.put("a", &2).await.unwrap();
    let heads = stub.heads();
    assert!(heads[0].starts_with("POST /v1/sessions "), "{heads:?}");
    for head in &heads[1..4] {
        assert!(head.contains("balsa-session: 5:1:1\r\n") && head.contains("if-none-match: *"), "{head}");
    }
    assert!(heads[4].contains("balsa-session: 5:2:2\r\n"), "the first is finished: {}", heads[4]);
}

#[tokio::test]
async fn an_idempotency_key_stays_the_same_over_retries() {
    let lost = Reply::problem(504, Code::OutcomeUnknown, Some(Outcome::Unknown));
    let stub = Stub::start([lost, put_done(), put_done()]).await;
    let client = client(&[stub.address()], LONG, ExactlyOnce::IdempotencyKey);
    client.put("a", &1).await.unwrap();
    client.put("a", &1).await.unwrap();
    let key =
        |head: &String| head.lines().find(|line| line.starts_with("idempotency-key: ")).map(str::to_owned);
    let keys: Vec<_> = stub.heads().iter().map(key).collect();
    assert!(keys[0].is_some() && keys[0] == keys[1] && keys[1] != keys[2], "{keys:?}");
}

#[tokio::test]
async fn an_expired_session_is_replaced_where_nothing_is_in_doubt() {
    let expired = Reply::problem(409, Code::SessionExpired, Some(Outcome::Unknown));
    let stub = Stub::start([session(5), expired, session(6), put_done()]).await;
    let client = client(&[stub.address()], LONG, ExactlyOnce::Session);
    client.put("a", &1).await.unwrap();
    assert!(stub.heads()[3].contains("balsa-session: 6:1:1\r\n"), "{:?}", stub.heads());
}

#[tokio::test]
async fn an_expired_session_after_doubt_is_unknown() {
    let expired = Reply::problem(409, Code::SessionExpired, Some(Outcome::Unknown));
    let stub = Stub::start([session(5), Reply::Close, expired]).await;
    let client = client(&[stub.address()], LONG, ExactlyOnce::Session);
    let error = client.put("a", &1).await.unwrap_err();
    assert_eq!((error.outcome(), error.cause().code()), (Outcome::Unknown, Some(Code::SessionExpired)));
}

#[tokio::test]
async fn a_rejected_write_is_not_applied_and_reports_the_cause() {
    let rejected = Reply::problem(412, Code::PreconditionFailed, Some(Outcome::NotApplied));
    let stub = Stub::start([session(1), rejected]).await;
    let client = client(&[stub.address()], LONG, ExactlyOnce::Session);
    let error = client.delete("a").if_revision(3).await.unwrap_err();
    assert_eq!((error.outcome(), error.current_revision()), (Outcome::NotApplied, Some(9)));
    assert!(stub.heads()[1].contains("if-match: \"3\"\r\n"));
}

#[tokio::test]
async fn the_outcome_at_the_deadline_depends_on_whether_the_write_was_sent() {
    let (_held, nobody) = dead_address();
    let unreachable = client(&[&nobody], SHORT, ExactlyOnce::IdempotencyKey);
    assert!(matches!(unreachable.clear().await.unwrap_err(), WriteError::NotApplied(Cause::NoAnswer { .. })));

    let mute = Stub::start([Reply::Hang]).await;
    let error = client(&[mute.address()], SHORT, ExactlyOnce::IdempotencyKey).clear().await.unwrap_err();
    assert!(matches!(error, WriteError::Unknown(Cause::NoAnswer { .. })), "{error:?}");

    let half = Stub::start([Reply::Half]).await;
    let error = client(&[half.address()], SHORT, ExactlyOnce::IdempotencyKey).clear().await.unwrap_err();
    assert!(matches!(error, WriteError::Applied(_)), "{error:?}");

    let silent = Stub::start([Reply::HalfThenSilence, Reply::Hang]).await;
    let asking = client(&[silent.address()], Duration::from_secs(3), ExactlyOnce::IdempotencyKey);
    let error = asking.clear().await.unwrap_err();
    assert!(matches!(error, WriteError::Applied(_)) && silent.heads().len() > 1, "{error:?}");

    let other = Stub::start([Reply::ok("[]")]).await;
    let error = client(&[other.address()], LONG, ExactlyOnce::IdempotencyKey).clear().await.unwrap_err();
    assert!(matches!(error, WriteError::Applied(Cause::Foreign { .. })), "{error:?}");
}

#[tokio::test]
async fn the_attempt_timeout_is_sent_to_the_node() {
    let stub = Stub::start([put_done()]).await;
    let client = client(&[stub.address()], Duration::from_secs(6), ExactlyOnce::IdempotencyKey);
    client.put("a", &1).await.unwrap();
    let heads = stub.heads();
    let told = heads[0].lines().find_map(|line| line.strip_prefix("balsa-timeout-ms: "));
    let told: u64 = told.and_then(|ms| ms.trim().parse().ok()).unwrap_or_else(|| panic!("{heads:?}"));
    assert!((1_500..2_000).contains(&told), "a third of the time, and less than that: {told}");
}

#[tokio::test]
async fn a_change_of_members_is_not_repeated_in_doubt() {
    let stub = Stub::start([Reply::Close, put_done()]).await;
    let error = client(&[stub.address()], LONG, ExactlyOnce::Session).remove_member("1f").await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert_eq!(stub.heads().len(), 1);
}

#[tokio::test]
async fn a_dead_endpoint_or_leader_causes_no_error() {
    let (_held, nobody) = dead_address();
    let item = r#"{"key":"a","value":1,"revision":3,"create_revision":3,"version":1}"#;
    let stub = Stub::start([Reply::ok(item).leader(&nobody)]).await;
    for addresses in [[stub.address(), nobody.as_str()], [nobody.as_str(), stub.address()]] {
        let client = client(&addresses, LONG, ExactlyOnce::Session);
        for _ in 0..5 {
            assert!(client.get("a").await.unwrap().is_some());
        }
    }
    // Behind a port-forward, the leader hint may be unreachable or point to a node of another cluster.
    let of_another = r#"{"cluster":"c2","node":"1","slot":0,"version":"1","phase":"running","waiting_for":null,"role":"leader",
        "term":1,"leader":null,"leader_address":null,"leader_changes":0,"first_index":1,"last_index":1,"commit_index":1,
        "caught_up":true,"store":{"applied_index":1,"revision":1,"digest":"0"},"members":[]}"#;
    let stranger = Stub::start([Reply::ok(of_another)]).await;
    for hint in [nobody.as_str(), stranger.address()] {
        let stub = Stub::start([Reply::ok(item).leader(hint)]).await;
        let client = client(&[stub.address()], LONG, ExactlyOnce::Session);
        let is_probed = |hint: &str| hint == nobody || !stranger.heads().is_empty();
        while !is_probed(hint) {
            assert!(client.get("a").await.unwrap().is_some());
        }
        for _ in 0..5 {
            assert!(client.get("a").await.unwrap().is_some());
        }
        assert!(stranger.heads().iter().all(|head| head.starts_with("GET /v1/cluster ")), "only probed");
    }
}

#[tokio::test]
async fn a_leader_among_the_endpoints_is_followed() {
    let item = r#"{"key":"a","value":1,"revision":3,"create_revision":3,"version":1}"#;
    let leader = Stub::start([Reply::ok(item)]).await;
    leader.set_script([Reply::ok(item).leader(leader.address())]);
    let follower = Stub::start([Reply::ok(item).leader(leader.address())]).await;
    let client = client(&[leader.address(), follower.address()], LONG, ExactlyOnce::Session);
    for _ in 0..6 {
        client.get("a").await.unwrap();
    }
    let reads = |stub: &Stub| stub.heads().iter().filter(|head| head.starts_with("GET /v1/kv/")).count();
    assert!(reads(&follower) <= 1 && reads(&leader) >= 5);
}

/// While a lock request is unfinished, the cluster must retain the responses to all later writes in its
/// session.
#[tokio::test]
async fn a_lock_that_is_waited_for_has_a_session_of_its_own() {
    let granted = Reply::ok(r#"{"lease":3,"ttl_ms":10000}"#);
    let busy = Reply::problem(409, Code::LockBusy, Some(Outcome::NotApplied));
    let stub = Stub::start([session(5), granted, session(6), busy, put_done()]).await;
    let client = client(&[stub.address()], LONG, ExactlyOnce::Session);
    client.lock("l").wait(Duration::from_secs(60)).await.unwrap_err();
    client.put("a", &1).await.unwrap();
    let heads = stub.heads();
    assert!(heads[1].starts_with("POST /v1/leases ") && heads[1].contains("balsa-session: 5:1:1\r\n"));
    assert!(heads[3].starts_with("POST /v1/locks/l ") && heads[3].contains("balsa-session: 6:1:1\r\n"));
    let put = heads.iter().find(|head| head.starts_with("PUT ")).unwrap();
    assert!(put.contains("balsa-session: 5:"), "{put}");
}

#[tokio::test]
async fn a_node_that_hangs_leaves_time_to_keep_a_lease_by_another() {
    let kept = Reply::ok(r#"{"lease":3,"ttl_ms":6000}"#);
    let stub = Stub::start([session(5), kept.clone(), Reply::Hang, kept]).await;
    let client = client(&[stub.address()], LONG, ExactlyOnce::Session);
    let session = client.session(Duration::from_secs(6)).await.unwrap();
    tokio::select! {
        () = session.lost() => panic!("{:?}", stub.heads()),
        () = stub.asked(6) => assert!(!session.is_lost()),
    }
}

#[tokio::test]
async fn a_watch_makes_progress_when_next_is_repeatedly_cancelled() {
    let events = Reply::events("event: progress\nid: 7\ndata: {\"revision\":7}\n\n");
    let stub = Stub::start([Reply::Close, Reply::Close, Reply::Close, Reply::Close, events]).await;
    let client = client(&[stub.address()], LONG, ExactlyOnce::Session);
    let mut watch = client.watch_key("a");
    let heard = async {
        loop {
            if let Ok(event) = tokio::time::timeout(Duration::from_millis(5), watch.next()).await {
                break event.unwrap();
            }
        }
    };
    assert_eq!(tokio::time::timeout(LONG, heard).await.unwrap().revision(), 7);
}

#[tokio::test]
async fn an_expired_session_of_locks_is_replaced_too() {
    let granted = Reply::ok(r#"{"lease":3,"ttl_ms":10000}"#);
    let busy = Reply::problem(409, Code::LockBusy, Some(Outcome::NotApplied));
    let expired = Reply::problem(409, Code::SessionExpired, Some(Outcome::Unknown));
    let stub = Stub::start([session(5), granted, session(6), expired, session(7), busy]).await;
    let client = client(&[stub.address()], LONG, ExactlyOnce::Session);
    client.lock("l").wait(Duration::from_secs(60)).await.unwrap_err();
    assert!(stub.heads()[5].contains("balsa-session: 7:1:1\r\n"), "{:?}", stub.heads());
}

/// The cluster restarts a lease's TTL when it receives the keep-alive, which is before the client gets the
/// response.
#[tokio::test]
async fn a_lease_ttl_counts_from_when_the_keep_alive_was_sent() {
    let ttl = Duration::from_secs(3);
    let kept = Reply::ok(r#"{"lease":3,"ttl_ms":3000}"#);
    let late = kept.clone().late(Duration::from_millis(300));
    let stub = Stub::start([session(5), kept, late, Reply::Hang]).await;
    let client = client(&[stub.address()], LONG, ExactlyOnce::Session);
    let session = client.session(ttl).await.unwrap();
    tokio::time::timeout(LONG, stub.asked(3)).await.expect("a keep-alive");
    tokio::time::sleep(ttl).await;
    assert!(session.is_lost());
}

#[tokio::test]
async fn a_watch_resumes_within_a_revision_without_duplicates() {
    let begin = "id: 7\nevent: progress\ndata: {\"revision\":7}\n\n";
    let gone =
        |id: &str, key: &str| format!("{id}event: delete\ndata: {{\"key\":\"{key}\",\"revision\":8}}\n\n");
    let half = Reply::events(&format!("{begin}{}", gone("", "a")));
    let whole = Reply::events(&format!("{begin}{}{}{}", gone("", "a"), gone("", "b"), gone("id: 8\n", "c")));
    let stub = Stub::start([half, whole]).await;
    let mut watch = client(&[stub.address()], LONG, ExactlyOnce::Session).watch_prefix("");
    let mut keys = Vec::new();
    while keys.last().is_none_or(|key| key != "c") {
        if let WatchEvent::Delete { key, .. } = watch.next().await.unwrap() {
            keys.push(key);
        }
    }
    assert_eq!(keys, ["a", "b", "c"]);
    assert!(stub.heads()[1].contains("last-event-id: 7\r\n"), "{:?}", stub.heads());
}

/// The node that a watch reconnects to may lag behind the node that it was connected to before.
#[tokio::test]
async fn a_watch_resumes_after_the_last_complete_revision() {
    let gone =
        |id: &str, key: &str| format!("{id}event: delete\ndata: {{\"key\":\"{key}\",\"revision\":8}}\n\n");
    let first = Reply::events(&format!("{}{}", gone("", "a"), gone("id: 8\n", "b")));
    let behind = Reply::events("id: 5\nevent: progress\ndata: {\"revision\":5}\n\n");
    let stub = Stub::start([first, behind, Reply::events(&gone("id: 9\n", "c"))]).await;
    let mut watch = client(&[stub.address()], LONG, ExactlyOnce::Session).watch_prefix("");
    let mut keys = Vec::new();
    while keys.len() < 3 {
        let next = tokio::time::timeout(LONG, watch.next()).await.expect("an event");
        if let WatchEvent::Delete { key, .. } = next.unwrap() {
            keys.push(key);
        }
    }
    assert_eq!(keys, ["a", "b", "c"]);
    assert!(stub.heads()[2].contains("last-event-id: 8\r\n"), "{:?}", stub.heads());
}

#[tokio::test]
async fn a_compacted_watch_reports_the_oldest_revision() {
    let stub = Stub::start([Reply::problem(410, Code::Compacted, None)]).await;
    let mut watch = client(&[stub.address()], LONG, ExactlyOnce::Session).watch_prefix("").from(3);
    assert_eq!(watch.next().await.unwrap_err(), WatchError::Compacted { oldest_revision: 12 });
}

/// A proxy may deliver a watch's last events and its final error in a single chunk.
#[tokio::test]
async fn a_watch_delivers_buffered_events_before_its_error() {
    let gone = "id: 8\nevent: delete\ndata: {\"key\":\"a\",\"revision\":8}\n\n";
    let compacted = "event: compacted\ndata: {\"oldest_revision\":12}\n\n";
    let stub = Stub::start([Reply::events(&format!("{gone}{compacted}"))]).await;
    let mut watch = client(&[stub.address()], LONG, ExactlyOnce::Session).watch_prefix("");
    assert_eq!(watch.next().await.unwrap().revision(), 8);
    assert_eq!(watch.next().await.unwrap_err(), WatchError::Compacted { oldest_revision: 12 });
}

/// The client must count the TTL of a new lease or lock from when it sent the request, not from when the
/// response arrived.
#[tokio::test]
async fn a_new_lease_or_lock_ttl_counts_from_when_the_request_was_sent() {
    let (ttl, late) = (Duration::from_millis(1_200), Duration::from_millis(600));
    let is_over = |begun: Instant| tokio::time::sleep_until((begun + ttl + late / 2).into());

    let granted = Reply::ok(r#"{"lease":3,"ttl_ms":1200}"#).late(late);
    let stub = Stub::start([session(5), granted, Reply::Hang]).await;
    let asking = client(&[stub.address()], LONG, ExactlyOnce::Session);
    let begun = Instant::now();
    let held = asking.session(ttl).await.unwrap();
    is_over(begun).await;
    assert!(held.is_lost(), "the session");

    let locked = Reply::ok(r#"{"name":"l","token":3,"lease":3,"ttl_ms":1200}"#).late(late);
    let stub = Stub::start([session(5), locked, Reply::Hang]).await;
    let asking = client(&[stub.address()], LONG, ExactlyOnce::Session);
    let begun = Instant::now();
    let held = asking.lock("l").ttl(ttl).await.unwrap();
    is_over(begun).await;
    assert!(held.is_lost(), "the lock");
}

#[tokio::test]
async fn a_lock_is_waited_for_beyond_the_time_of_other_requests() {
    let granted = Reply::ok(r#"{"lease":3,"ttl_ms":10000}"#);
    let locked = Reply::ok(r#"{"name":"l","token":4,"lease":3,"ttl_ms":10000}"#);
    let locked = locked.late(SHORT + Duration::from_millis(600));
    let stub = Stub::start([session(5), granted, session(6), locked, Reply::Hang]).await;
    let client = client(&[stub.address()], SHORT, ExactlyOnce::Session);
    assert_eq!(client.lock("l").wait(Duration::from_secs(5)).await.unwrap().token(), 4);
}

/// The cluster forgets a lock request's ID long before a standby client stops waiting for the lock. Sending
/// the request again would move the client to the back of the lock's queue.
#[tokio::test]
async fn a_long_wait_keeps_its_position_when_its_request_is_forgotten() {
    let granted = Reply::ok(r#"{"lease":3,"ttl_ms":600000}"#);
    let expired = Reply::problem(409, Code::SessionExpired, Some(Outcome::Unknown));
    let held_by = |lease: u64| {
        Reply::ok(&format!(
            r#"{{"name":"l","holder":{{"token":{lease}0,"lease":{lease},"ttl_ms":1}},"waiting":1}}"#
        ))
    };
    let stub =
        Stub::start([session(5), granted, session(6), Reply::Close, expired, held_by(2), held_by(3)]).await;
    let client = client(&[stub.address()], LONG, ExactlyOnce::Session);
    let lock = client.lock("l").ttl(Duration::from_secs(600)).wait(Duration::MAX).await.unwrap();
    assert_eq!(lock.token(), 30);
    assert!(stub.heads()[5..].iter().all(|head| head.starts_with("GET /v1/locks/l ")), "{:?}", stub.heads());
}

/// A lock on a shared lease must be released explicitly, because the lease would otherwise hold it forever.
#[tokio::test]
async fn a_lock_is_released_wherever_it_is_dropped() {
    let granted = Reply::ok(r#"{"lease":3,"ttl_ms":60000}"#);
    let locked = Reply::ok(r#"{"name":"l","token":4,"lease":3,"ttl_ms":60000}"#);
    let stub = Stub::start([session(5), granted, session(6), locked, Reply::Hang]).await;
    let client = client(&[stub.address()], LONG, ExactlyOnce::Session);
    let session = client.session(Duration::from_secs(60)).await.unwrap();
    let lock = client.lock("l").session(&session).await.unwrap();
    std::thread::spawn(move || drop(lock)).join().unwrap();
    stub.asked(5).await;
    assert!(stub.heads()[4].starts_with("DELETE /v1/locks/l?token=4 "), "{:?}", stub.heads());
}

/// If a lock is granted after its request timed out, the shared lease would hold it without the caller
/// knowing.
#[tokio::test]
async fn a_lock_whose_response_came_too_late_is_released() {
    let granted = Reply::ok(r#"{"lease":3,"ttl_ms":60000}"#);
    let stub = Stub::start([session(5), granted, session(6), Reply::Close]).await;
    let client = client(&[stub.address()], SHORT, ExactlyOnce::Session);
    let session = client.session(Duration::from_secs(60)).await.unwrap();
    let error = client.lock("l").session(&session).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);

    let begun = stub.heads().len();
    let locked = Reply::ok(r#"{"name":"l","token":4,"lease":3,"ttl_ms":60000}"#);
    stub.set_script([locked, Reply::ok(r#"{"name":"l","released":true,"revision":8}"#)]);
    tokio::time::timeout(LONG, stub.asked(begun + 2)).await.unwrap();
    let heads = &stub.heads()[begun..];
    assert!(
        heads[0].starts_with("POST /v1/locks/l ") && heads[0].contains("balsa-session: 6:1:1\r\n"),
        "{heads:?}"
    );
    assert!(heads[1].starts_with("DELETE /v1/locks/l?token=4 "), "{heads:?}");
}

#[tokio::test]
async fn a_write_uses_an_idempotency_key_when_the_session_table_is_full() {
    let full = Reply::problem(503, Code::ReplyTableFull, Some(Outcome::NotApplied));
    let stub = Stub::start([full, put_done()]).await;
    let client = client(&[stub.address()], LONG, ExactlyOnce::Session);
    client.put("a", &1).await.unwrap();
    let heads = stub.heads();
    assert!(heads.len() == 2 && heads[1].contains("idempotency-key: "), "{heads:?}");
}

#[tokio::test]
async fn a_foreign_server_among_the_endpoints_is_skipped() {
    for page in ["200 OK", "404 Not Found"] {
        let page = format!("HTTP/1.1 {page}\r\ncontent-length: 5\r\n\r\nhello");
        let stranger = Stub::start([Reply::Whole(page)]).await;
        let events = Reply::events("event: progress\ndata: {\"revision\":3}\n\n");
        let node = Stub::start([put_done()]).await;
        node.route("/v1/watch", [events]);
        // Repeat the write with several new clients, because each client starts at a random endpoint.
        for _ in 0..4 {
            let addresses = [stranger.address(), node.address()];
            client(&addresses, LONG, ExactlyOnce::IdempotencyKey).put("a", &1).await.unwrap();
        }
        let client = client(&[stranger.address(), node.address()], LONG, ExactlyOnce::IdempotencyKey);
        let event = client.watch_key("a").next().await.unwrap();
        assert_eq!(event.revision(), 3);
    }
}

#[tokio::test]
async fn a_watch_does_not_resume_in_another_cluster() {
    let events = |cluster: &str| match Reply::events("event: progress\ndata: {\"revision\":3}\n\n") {
        Reply::Whole(text) => {
            Reply::Whole(text.replace("balsa-cluster: c1", &format!("balsa-cluster: {cluster}")))
        }
        other => other,
    };
    let stub = Stub::start([events("c1"), events("c2")]).await;
    let mut watch = client(&[stub.address()], LONG, ExactlyOnce::Session).watch_prefix("");
    watch.next().await.unwrap();
    assert_eq!(watch.next().await.unwrap_err(), WatchError::OtherCluster("c2".to_owned()));
}

/// One attempt normally gets a third of the call's timeout, but a large write and a request that is unsafe to
/// repeat need more time.
#[tokio::test]
async fn a_slow_request_is_not_sent_twice() {
    let (timeout, late) = (Duration::from_secs(3), Duration::from_millis(1_500));
    let large = Stub::start([put_done().late(late)]).await;
    let asking = client(&[large.address()], timeout, ExactlyOnce::IdempotencyKey);
    let large_value = vec![0; 1 << 20];
    let unsafe_to_repeat = Stub::start([Reply::ok(r#"{"cluster":"c1","members":[]}"#).late(late)]).await;
    let changing = client(&[unsafe_to_repeat.address()], timeout, ExactlyOnce::IdempotencyKey);
    let (put, removed) = tokio::join!(
        asking.put_raw("a", "image/png", large_value).into_future(),
        changing.remove_member("1f")
    );
    assert!(put.is_ok() && large.heads().len() == 1, "{put:?}");
    assert!(removed.is_ok(), "{removed:?}");
}

/// A request attempt times out when no data arrives, not merely because the response is slow.
#[tokio::test]
async fn a_slow_response_body_is_read_to_the_end() {
    let stub =
        Stub::start([Reply::Slow(r#"{"key":"a","revision":7}"#.to_owned(), Duration::from_millis(100))])
            .await;
    let client = client(&[stub.address()], Duration::from_secs(6), ExactlyOnce::IdempotencyKey);
    client.put("a", &1).await.unwrap();
    assert_eq!(stub.heads().len(), 1);
}
