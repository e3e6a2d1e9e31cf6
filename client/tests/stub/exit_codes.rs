//! Tests that the exit codes of `balsa` report the true outcome of a write.

use crate::server::{Reply, Stub};
use balsa_client::wire::problem::{Code, Outcome};
use std::process::Output;
use tokio::process::Command;
use tokio::task::JoinSet;

const LEADERLESS: &str = r#"{"cluster":"c1","node":"1","slot":0,"version":"1","phase":"running","waiting_for":null,
    "role":"follower","term":1,"leader":null,"leader_address":null,"leader_changes":0,"first_index":1,"last_index":1,
    "commit_index":1,"caught_up":true,"store":{"applied_index":1,"revision":1,"digest":"0"},"members":[]}"#;

/// Runs `balsa` against a stub server that follows `script`.
async fn balsa(script: impl Into<Vec<Reply>>, arguments: &str) -> Output {
    let stub = Stub::start(script).await;
    let mut command = Command::new(env!("CARGO_BIN_EXE_balsa"));
    command.args(["--endpoints", stub.address(), "--timeout", "3s"]).args(arguments.split(' '));
    command.env("BALSA_LOCK_TOKEN", "5").kill_on_drop(true).output().await.unwrap()
}

#[tokio::test]
async fn exit_codes_report_the_outcome_of_a_write() {
    let rejected = Reply::problem(412, Code::PreconditionFailed, Some(Outcome::NotApplied));
    let no_leader = Reply::problem(503, Code::NoLeader, Some(Outcome::NotApplied));
    let mut cases = JoinSet::new();
    for (reply, arguments, code) in [
        (Reply::ok(r#"{"key":"a","revision":7}"#), "put a 1 --json", 0),
        (rejected, "put a 1 --json --if-absent", 1),
        (no_leader.clone(), "put a 1 --json", 1),
        (Reply::Hang, "put a 1 --json", 3),
        (Reply::Half, "put a 1 --json", 0),
        // Without a type, the put waits for a read, and so is never sent.
        (Reply::Hang, "put a 1", 1),
        // Commands such as `lease grant` need the response's contents, so a truncated response counts as an
        // unknown outcome.
        (Reply::Half, "lease grant 10s", 3),
        (Reply::Half, "token new web", 3),
        (Reply::Half, "delete a", 0),
        (Reply::Half, "delete a b", 3),
        // A fenced write whose lock is lost also gets the status 200.
        (Reply::Half, "put a 1 --json --fence l", 3),
        (Reply::Half, "delete a --fence l", 3),
        (Reply::Half, r#"txn {"then":[]}"#, 3),
        (Reply::problem(404, Code::KeyNotFound, None), "get a", 1),
        (Reply::problem(410, Code::Compacted, None), "get a --revision 1", 1),
        (no_leader, "get a", 3),
        (Reply::ok(LEADERLESS), "status", 1),
        (Reply::problem(410, Code::Compacted, None), "watch a --from 1", 1),
        // The lock request gets no valid response, but revoking the lease guarantees that the lock is not
        // held.
        (Reply::ok(r#"{"lease":3,"ttl_ms":10000,"deleted":0,"revision":7}"#), "lock l -- true", 1),
    ] {
        cases.spawn(async move {
            let done = balsa([reply.clone()], arguments).await;
            assert_eq!(done.status.code(), Some(code), "{arguments}, answered by {reply:?}: {done:?}");
        });
    }
    cases.join_all().await;
}

#[tokio::test]
async fn an_import_whose_first_response_is_lost_does_not_succeed() {
    let file = format!("{}/two-batches.env", env!("CARGO_TARGET_TMPDIR"));
    std::fs::write(&file, (0..200).map(|key| format!("K{key}=1\n")).collect::<Vec<_>>().concat()).unwrap();
    let empty = Reply::ok(r#"{"items":[],"revision":1,"more":false}"#);
    let script = [Reply::ok(LEADERLESS), empty, Reply::ok(LEADERLESS), Reply::Half];
    let done = balsa(script, &format!("import app/ {file}")).await;
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.code() == Some(3) && said.contains("more may have been changed"), "{done:?}");
}

#[tokio::test]
async fn a_command_whose_lock_is_lost_has_failed() {
    let granted = Reply::ok(r#"{"lease":3,"ttl_ms":3000}"#);
    let locked = Reply::ok(r#"{"name":"l","token":4,"lease":3,"ttl_ms":3000}"#).leader("127.0.0.1:1");
    let done = balsa([granted, locked, Reply::Hang], "lock l --ttl 3000ms -- sleep 1000").await;
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.code() == Some(1) && said.contains("the lock was lost"), "{done:?}");
}

#[tokio::test]
async fn a_write_that_times_out_names_the_missing_quorum_and_not_the_last_node() {
    let no_leader = Reply::problem(503, Code::NoLeader, Some(Outcome::NotApplied));
    let done = balsa([no_leader, Reply::Hang], "put a 1 --json").await;
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(said.contains("no_leader") && !said.contains("no answer from"), "{said}");
}
