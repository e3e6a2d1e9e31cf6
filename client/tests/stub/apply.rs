//! Tests of the batches and conditions with which `balsa apply` and `balsa import` write.

use crate::command::{
    DRY_RUN, Finished, KEYS_ONLY, READ, REVISION, bodies, fields, forbidden, item, node, ok, page, rejection,
    run, unreadable,
};
use crate::server::{Reply, Stub};
use balsa_client::wire::bulk::CHANGES_MAX;
use balsa_client::wire::problem::Code;
use serde_json::{Value, json};

const BULK: &str = "POST /v1/bulk";

/// Returns the response to a bulk write.
fn written(revision: u64) -> Reply {
    ok(json!({ "revision": revision }))
}

async fn node_with(replies: impl Into<Vec<Reply>>) -> Stub {
    let stub = node().await;
    stub.route(BULK, replies);
    stub
}

fn name(number: usize) -> String {
    format!("K{number:05}")
}

/// Runs a command, such as `apply --dry-run`, with the prefix `app/` and a file that has this text.
async fn with_file(stub: &Stub, command: &str, text: &str) -> Finished {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let arguments = Vec::from_iter(command.split(' ').chain(["app/", file.path().to_str().unwrap()]));
    run(stub.address(), &arguments).await
}

/// Runs a command with a file that sets this many keys to `"1"`.
async fn with_keys(stub: &Stub, command: &str, keys: usize) -> Finished {
    let lines = Vec::from_iter((0..keys).map(|number| name(number) + "=1\n"));
    with_file(stub, &format!("{command} --format env"), &lines.concat()).await
}

/// Returns the number of changes in each write.
fn sizes(stub: &Stub, route: &str) -> Vec<usize> {
    bodies(stub, route).iter().map(|body| body["changes"].as_array().unwrap().len()).collect()
}

/// Returns a key of the file, as a listing shows it after a write at `revision`.
fn written_key(number: usize, revision: u64) -> Value {
    let mut item = item(&name(number), "1");
    item["revision"] = json!(revision);
    item
}

fn leased(mut item: Value) -> Value {
    item["lease"] = json!(7);
    item
}

#[tokio::test]
async fn an_apply_takes_several_revisions_only_if_that_is_allowed() {
    for (command, keys, code, expected) in [
        ("apply", CHANGES_MAX, 0, vec![CHANGES_MAX]),
        ("apply", CHANGES_MAX + 1, 1, vec![]),
        ("apply --allow batches", CHANGES_MAX + 1, 0, vec![CHANGES_MAX, 1]),
    ] {
        let stub = node_with([written(6), written(7)]).await;
        let done = with_keys(&stub, command, keys).await;
        assert_eq!((done.code, sizes(&stub, BULK)), (code, expected), "{command}: {}", done.stderr);
    }
}

#[tokio::test]
async fn a_dry_run_stops_the_write_unless_smaller_batches_may_pass() {
    for (command, keys, reply, is_written) in [
        ("apply --allow batches", 2, rejection(Code::TooLarge), true),
        ("apply --allow batches", 1, rejection(Code::TooLarge), false),
        ("apply", 2, rejection(Code::TooLarge), false),
        ("apply --allow batches", 2, rejection(Code::StorageFull), false),
        ("apply", 2, unreadable(), false),
    ] {
        let stub = node_with([written(6)]).await;
        stub.route(DRY_RUN, [reply.clone()]);
        let done = with_keys(&stub, command, keys).await;
        let expected = if is_written { (0, vec![keys]) } else { (1, vec![]) };
        assert_eq!((done.code, sizes(&stub, BULK)), expected, "{command}, {reply:?}: {done:?}");
    }
}

#[tokio::test]
async fn only_a_preview_tolerates_a_missing_permission() {
    for (command, reply, code) in [
        ("apply --dry-run", forbidden(), 0),
        ("apply --dry-run", rejection(Code::StorageFull), 1),
        ("apply", forbidden(), 1),
    ] {
        let stub = node_with([written(6)]).await;
        stub.route(DRY_RUN, [reply]);
        let done = with_keys(&stub, command, 1).await;
        assert_eq!((done.code, stub.requests(BULK).len()), (code, 0), "{command}: {done:?}");
    }
}

#[tokio::test]
async fn a_rejected_batch_is_halved_only_if_it_is_too_large_and_may_be_split() {
    for (command, keys, why, code, expected) in [
        ("apply --allow batches", 5, Code::TooLarge, 0, vec![5, 2, 3]),
        ("apply --allow batches", 1, Code::TooLarge, 1, vec![1]),
        ("apply --allow batches", 5, Code::StorageFull, 1, vec![5]),
        ("apply", 5, Code::TooLarge, 1, vec![5]),
    ] {
        let stub = node_with([rejection(why), written(6), written(7)]).await;
        let done = with_keys(&stub, command, keys).await;
        assert_eq!((done.code, sizes(&stub, BULK)), (code, expected), "{command}, {why:?}: {done:?}");
    }
}

#[tokio::test]
async fn each_batch_of_an_apply_requires_the_prefix_to_be_unchanged_since_the_one_before() {
    for (command, since) in
        [("apply --allow batches", json!([5, 5, 6])), ("import", json!([null, null, null]))]
    {
        let stub = node_with([rejection(Code::TooLarge), written(6), written(7)]).await;
        let done = with_keys(&stub, command, 2).await;
        assert_eq!((done.code, fields(&stub, BULK, "/unchanged/since")), (0, since), "{done:?}");
    }
}

#[tokio::test]
async fn a_failure_is_partial_only_after_the_first_batch() {
    let conflict = || rejection(Code::PreconditionFailed);
    for (replies, code, is_partial, is_in_doubt) in [
        (vec![conflict()], 1, false, false),
        (vec![written(6), conflict()], 3, true, false),
        (vec![written(6), rejection(Code::StorageFull)], 3, true, false),
        (vec![written(6), unreadable()], 3, true, true),
    ] {
        let stub = node_with(replies).await;
        let done = with_keys(&stub, "import", CHANGES_MAX + 1).await;
        assert_eq!(done.code, code, "{done:?}");
        assert_eq!(done.stderr.contains("10000 of 10001 changes"), is_partial, "{done:?}");
        assert_eq!(done.stderr.contains("undo --revision 6 "), is_partial, "{done:?}");
        assert_eq!(done.stderr.contains("more may have been changed"), is_in_doubt, "{done:?}");
    }
}

#[tokio::test]
async fn an_import_writes_no_batch_if_all_of_them_together_exceed_a_quota() {
    let stub = node_with([written(6)]).await;
    let quota = json!({ "prefix": "app/", "unit": "keys", "limit": 10, "used": 0, "added": 6 });
    stub.route(DRY_RUN, [ok(json!({ "revision": REVISION, "quotas": [quota] }))]);

    let done = with_keys(&stub, "import", CHANGES_MAX + 1).await;
    assert_eq!((done.code, stub.requests(BULK).len()), (1, 0), "{done:?}");
    assert_eq!(sizes(&stub, DRY_RUN), [CHANGES_MAX, 1]);
}

#[tokio::test]
async fn a_conflict_is_retried_only_if_an_excluded_key_has_caused_it() {
    for (command, changed, code, writes) in [
        ("apply --exclude own", vec![item("own", "1")], 0, 2),
        ("apply --exclude own", vec![item("other", "1")], 1, 1),
        ("apply", vec![], 1, 1),
        ("import --exclude own", vec![item("own", "1")], 1, 1),
    ] {
        let stub = node_with([rejection(Code::PreconditionFailed), written(6)]).await;
        stub.route(KEYS_ONLY, [page(&changed)]);
        let done = with_keys(&stub, command, 1).await;
        assert_eq!((done.code, stub.requests(BULK).len()), (code, writes), "{command}: {done:?}");
    }
}

#[tokio::test]
async fn only_the_last_retry_drops_the_condition_on_the_prefix() {
    let stub = node_with([rejection(Code::PreconditionFailed)]).await;
    stub.route(KEYS_ONLY, [ok(json!({ "items": [], "more": false, "revision": 9 }))]);

    assert_eq!(with_keys(&stub, "apply --exclude own", 1).await.code, 1);
    assert_eq!(fields(&stub, BULK, "/unchanged/since"), json!([5, 9, 9, 9, 9, 9, 9, 9, 9, 9, null]));
}

#[tokio::test]
async fn the_keys_of_an_earlier_batch_are_no_conflict() {
    let own_key = || page(&[item(&name(0), "1")]);

    let conflict = rejection(Code::PreconditionFailed);
    let stub = node_with([rejection(Code::TooLarge), written(6), conflict, written(9)]).await;
    stub.route(KEYS_ONLY, [own_key(), page(&[written_key(0, 6), written_key(1, 9)])]);
    let done = with_keys(&stub, "apply --allow batches --exclude own", 2).await;
    assert_eq!(done.code, 0, "{done:?}");
}

#[tokio::test]
async fn a_write_between_two_batches_is_reported_unless_its_key_is_excluded() {
    for (mut listing, changed) in [
        (vec![written_key(0, 6), item("own", "1")], None),
        (vec![written_key(0, 6), item("other", "1")], Some("app/other")),
        (vec![written_key(0, 7)], Some("app/K00000")),
        (vec![], Some("app/K00000")),
    ] {
        let conflict = rejection(Code::PreconditionFailed);
        let stub = node_with([rejection(Code::TooLarge), written(6), conflict, written(9)]).await;
        listing.push(written_key(1, 9));
        stub.route(KEYS_ONLY, [page(&listing)]);

        let done = with_keys(&stub, "apply --allow batches --exclude own", 2).await;

        assert_eq!(done.code, if changed.is_some() { 3 } else { 0 }, "{done:?}");
        assert!(changed.is_none_or(|key| done.stderr.contains(&format!("changed `{key}`"))), "{done:?}");
    }
}

#[tokio::test]
async fn a_write_is_checked_afterwards_only_if_keys_are_excluded() {
    let other = || item("other", "1");
    for (command, other, revision, code) in [
        ("apply", other(), 9, 0),
        ("apply --exclude own", other(), 9, 3),
        // No revision lies between the read and the write.
        ("apply --exclude own", other(), 6, 0),
        ("apply --exclude own", leased(other()), 9, 0),
        ("import --exclude own", other(), 9, 0),
    ] {
        let stub = node_with([written(revision)]).await;
        stub.route(KEYS_ONLY, [page(&[written_key(0, revision), other])]);
        let done = with_keys(&stub, command, 1).await;
        assert_eq!(done.code, code, "{command}: {done:?}");
    }
}

#[tokio::test]
async fn each_command_writes_and_prunes_only_the_leased_keys_that_it_may() {
    let stored = [
        item("extra", "0"),
        leased(item("extra-leased", "0")),
        leased(item("leased", "0")),
        item("same", "1"),
        item("was-leased", "0"),
    ];
    let file = [item("leased", "1"), item("same", "1"), leased(item("was-leased", "1"))];
    let file = file.map(|line| format!("{line}\n")).concat().replace("app/", "");

    for (command, expected) in [
        ("apply", &["extra"][..]),
        ("import", &["leased"]),
        ("import --prune", &["leased", "extra"]),
        ("import --prune --include-leased", &["leased", "was-leased", "extra", "extra-leased"]),
    ] {
        let stub = node_with([written(6)]).await;
        stub.route(READ, [page(&stored)]);
        let done = with_file(&stub, command, &file).await;
        assert_eq!(done.code, 0, "{command}: {done:?}");

        let sent = bodies(&stub, BULK).remove(0);
        let changes = sent["changes"].as_array().unwrap();
        let names = changes.iter().map(|change| change["key"].as_str().unwrap().trim_start_matches("app/"));
        assert_eq!(Vec::from_iter(names), expected, "{command}");
    }
}

#[tokio::test]
async fn an_apply_writes_only_over_the_keys_of_the_reviewed_revision() {
    let stored = item(&name(0), "0");
    let mut older = stored.clone();
    older["revision"] = json!(1);

    for (reviewed, keys_then, code) in [
        (REVISION, vec![stored.clone()], 0),
        (REVISION + 1, vec![stored.clone()], 1),
        (0, vec![stored.clone()], 1),
        (1, vec![older], 1),
        (1, vec![], 1),
        (3, vec![stored.clone(), item("deleted", "0")], 1),
    ] {
        let stub = node_with([written(6)]).await;
        stub.route(READ, [page(std::slice::from_ref(&stored))]);
        stub.route(KEYS_ONLY, [page(&keys_then)]);
        let done = with_keys(&stub, &format!("apply --if-revision {reviewed}"), 1).await;
        assert_eq!(done.code, code, "{reviewed}: {done:?}");
    }
}

#[tokio::test]
async fn a_warning_about_the_space_for_an_undo_starts_at_the_first_missing_byte() {
    // The old and the new value each take 122 bytes. A single batch needs no reserve.
    for (free_bytes, expected) in
        [(244, [false, false]), (243, [true, false]), (122, [true, false]), (121, [false, true])]
    {
        let stub = node_with([written(6)]).await;
        let space = json!({ "used_bytes": 122, "free_bytes": free_bytes, "reserve_bytes": 100 });
        stub.route(READ, [page(&[item(&name(0), "0")])]);
        stub.route(DRY_RUN, [ok(json!({ "revision": REVISION, "space": space }))]);

        let done = with_keys(&stub, "import", 1).await;
        let warnings =
            ["stay in the history", "dropped from the history"].map(|text| done.stderr.contains(text));
        assert_eq!(warnings, expected, "{free_bytes}: {done:?}");
    }
}
