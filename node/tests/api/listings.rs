//! Tests that listings and summaries hide what the caller's roles do not allow, in both APIs.
//!
//! The caller is `web`. Each test fills one store, and then repeats its requests with different permissions.

use crate::access::SecureServer;
use crate::authorization::{mentions, rules, send, send_as_admin, sign_in};
use crate::client::TestResponse;
use crate::server::{EngineMode, Setup, eventually};
use balsa_engine::status::SpaceStatus;
use balsa_store::StoreConfig;
use balsa_store::command::{
    AcquireLock, Caller, Command, GrantLease, Operation, PrefixRule, Put, PutPrefixRule, PutRole, PutUser,
    Reply, User, lease_of_id,
};
use serde_json::{Value, json};

/// The number of leases, locks or keys of a lease in one response.
const PAGE: usize = 1_000;
/// All permissions except `admin`.
const ALL_BUT_ADMIN: &str = "read= write= lock=";

async fn start() -> SecureServer {
    start_with(StoreConfig::default()).await
}

async fn start_with(store: StoreConfig) -> SecureServer {
    let node = SecureServer::start_with(Setup { store, ..Setup::default() }).await;
    // `/v1/top` would try to reach the other members, which do not exist.
    node.server.set_status(|status| status.members.truncate(1));
    node
}

/// Sends a request as `web`, whose role has exactly these permissions.
async fn send_with(node: &SecureServer, grants: &str, line: &str) -> TestResponse {
    send(node, &sign_in(node, "web", grants).await, line).await
}

/// Returns the body of a request that must succeed with these permissions.
async fn read_with(node: &SecureServer, grants: &str, line: &str) -> Value {
    let response = send_with(node, grants, line).await;
    assert_eq!(response.status, 200, "{line} with `{grants}`: {response:?}");
    response.json()
}

/// Gives `web` a second role, named `extra`.
async fn put_extra_role(node: &SecureServer, grants: &str) {
    let role = json!({ "allow": rules(grants), "members": ["web"] });
    send_as_admin(node, &format!("PUT /v1/roles/extra {role}")).await;
}

/// Returns one field of each element of a list. An absent list counts as empty.
fn column(list: &Value, field: &str) -> Value {
    list.as_array().into_iter().flatten().map(|element| element[field].clone()).collect()
}

/// Returns the findings with this code in the cluster's status.
async fn findings(node: &SecureServer, caller: &str, code: &str) -> Vec<Value> {
    let cluster: Value = send(node, caller, "GET /v1/cluster").await.json();
    let all = cluster["findings"].as_array().unwrap();
    all.iter().filter(|finding| finding["code"] == code).cloned().collect()
}

fn put(key: &str, lease: u64) -> Operation {
    Operation::Put(Put { key: key.to_owned().into(), value: "1".into(), lease, ..Put::default() })
}

fn put_all(node: &SecureServer, keys: &[&str]) {
    for key in keys {
        node.server.apply_as("root", put(key, 0));
    }
}

fn grant(id: i64) -> Operation {
    Operation::GrantLease(GrantLease { ttl_ms: 600_000, number: lease_of_id(id) })
}

fn lock(name: &str) -> AcquireLock {
    AcquireLock { name: name.to_owned().into(), ttl_ms: 600_000, ..AcquireLock::default() }
}

fn put_rule(node: &SecureServer, prefix: &str, rule: PrefixRule) {
    let put = PutPrefixRule { prefix: prefix.to_owned().into(), rule: Some(rule) };
    node.server.apply_as("root", Operation::PutPrefixRule(put));
}

fn quota(max_keys: u64) -> PrefixRule {
    PrefixRule { max_keys: Some(max_keys), ..PrefixRule::default() }
}

#[tokio::test]
async fn a_listing_of_a_prefix_needs_the_read_permission_on_all_of_it() {
    let node = start().await;
    put_all(&node, &["a/1", "a/2"]);
    let lines = [
        "GET /v1/kv?prefix=a/",
        "GET /v1/kv?prefix=a/&keys_only",
        "GET /v1/kv?prefix=a/&count_only",
        "GET /v1/kv?prefix=a/&delimiter=/",
        "GET /v1/kv?prefix=a/&order=desc&limit=1",
        "GET /v1/kv?prefix=a/&revision=1",
        "GET /v1/history?prefix=a/",
        "GET /v1/usage?prefix=a/",
        "GET /v1/watch?prefix=a/&from=1&until=1",
        r#"POST /v1/undo {"revisions":"1","prefix":"a/","dry_run":true}"#,
        r#"POST /v1/txn {"then":[{"range":{"prefix":"a/"}}]}"#,
        r#"POST /v3/kv/range {"key":<a/>,"range_end":<a0>,"keys_only":true}"#,
    ];

    for (grants, status) in [
        ("read=a/", 200),
        ("read=a", 200),
        // Covering all keys that exist is not enough.
        ("read=a/1 read=a/2", 403),
        // Neither is covering the first key of the range.
        ("read=a/{end}", 403),
        ("write= lock=", 403),
        ("write=a/ read=b/", 403),
    ] {
        let web = sign_in(&node, "web", grants).await;
        for line in lines {
            assert_eq!(send(&node, &web, line).await.status, status, "{line} with `{grants}`");
        }
    }
}

#[tokio::test]
async fn several_roles_allow_a_range_only_if_they_leave_no_gap() {
    let node = start().await;
    put_all(&node, &["a", "b", "c", "d"]);
    sign_in(&node, "anonymous", "read=c").await;
    let line = "GET /v1/kv?start=a&end=d";

    for extra in ["read=b{end}", "write=b", "read=d"] {
        put_extra_role(&node, extra).await;
        assert_eq!(send_with(&node, "read=a", line).await.status, 403, "{extra}");
    }

    put_extra_role(&node, "read=b").await;
    assert_eq!(column(&read_with(&node, "read=a", line).await["items"], "key"), json!(["a", "b", "c"]));
}

#[tokio::test]
async fn a_cursor_cannot_lead_out_of_the_authorized_range() {
    let node = start().await;
    put_all(&node, &["a/1", "b/1", "c/1"]);

    // A cursor ends with a key in hexadecimal: 61 is `a`, 622f is `b/`, and 64 is `d`.
    for (line, status) in [
        ("GET /v1/kv?prefix=b/&cursor=3.622f", 200),
        ("GET /v1/kv?prefix=b/&cursor=3.61", 400),
        ("GET /v1/kv?prefix=b/&order=desc&cursor=3.64", 400),
        (r#"POST /v1/undo {"revisions":"1-3","prefix":"b/","dry_run":true,"cursor":"0.0.1.622f"}"#, 200),
        (r#"POST /v1/undo {"revisions":"1-3","prefix":"b/","dry_run":true,"cursor":"0.0.1.61"}"#, 400),
    ] {
        assert_eq!(send_with(&node, "read=b/", line).await.status, status, "{line}");
    }
}

#[tokio::test]
async fn a_folder_counts_only_its_keys_within_the_authorized_range() {
    let node = start().await;
    put_all(&node, &["a/1", "a/2", "a/3", "a/4"]);

    let listing = read_with(&node, "read=a/2 read=a/3", "GET /v1/kv?start=a/2&end=a/4&delimiter=/").await;
    assert_eq!(listing["folders"], json!([{ "folder": "a/", "keys": 2 }]));
}

#[tokio::test]
async fn history_usage_and_undo_omit_hidden_keys_and_their_authors() {
    let node = start().await;
    // Revision 1 changes a visible key and its hidden neighbours. Revision 2 changes only a hidden key.
    let puts = ["a", "a/1", "a0"].map(|key| json!({ "put": { "key": key, "value": 1 } }));
    send_as_admin(&node, &format!("POST /v1/txn {}", json!({ "then": puts }))).await;
    sign_in(&node, "secret", "write=").await;
    node.server.apply_as("secret", put("a0", 0));

    for (grants, line) in
        [("read=a/", "GET /v1/history?prefix=a/"), ("read=a/1{end}", "GET /v1/history?key=a/1")]
    {
        let revisions = &read_with(&node, grants, line).await["revisions"];
        assert_eq!(column(revisions, "keys"), json!([["a/1"]]), "{line}");
        assert_eq!(column(revisions, "put"), json!([1]), "{line}");
    }

    let time = read_with(&node, "read=a/", "GET /v1/revision?at=2").await;
    assert!(!mentions(&time.to_string(), "secret"), "{time}");
    assert_eq!(send_with(&node, "read=a/ write=", "GET /v1/revision?key=a0").await.status, 403);

    let usage = read_with(&node, "read=a/", "GET /v1/usage?prefix=a/").await;
    assert_eq!(column(&usage["folders"], "prefix"), json!(["a/"]), "{usage}");
    assert_eq!(usage["total"]["keys"], 1);
    assert_eq!(usage["total"]["history_versions"], 0);

    for (grants, keys) in [("read=a/", r#""prefix":"a/""#), ("read=a/1{end}", r#""key":"a/1""#)] {
        let line = format!(r#"POST /v1/undo {{"revisions":"1",{keys},"dry_run":true}}"#);
        let plan = read_with(&node, grants, &line).await;
        assert_eq!((&plan["deleted"], &plan["changed_since"]), (&json!(["a/1"]), &json!([])), "{line}");
    }
}

#[tokio::test]
async fn a_caller_that_may_not_read_all_keys_lists_only_its_own_leases() {
    let node = start().await;
    sign_in(&node, "web", "write=").await;
    sign_in(&node, "other", "write=").await;
    // More than a page of hidden leases lies between the caller's two.
    let last_id = PAGE as i64 + 3;
    for id in 1..=last_id {
        let owner = if id == 1 || id == last_id { "web" } else { "other" };
        node.server.apply_as(owner, grant(id));
    }

    for grants in ["write= lock=", "read=a/ read=b/"] {
        let page = read_with(&node, grants, "GET /v1/leases").await;
        assert_eq!(column(&page["leases"], "lease"), json!([lease_of_id(1), lease_of_id(last_id)]));
        assert_eq!(page["more"], false);

        let rest = read_with(&node, grants, &format!("GET /v1/leases?after={}", lease_of_id(1))).await;
        assert_eq!(column(&rest["leases"], "lease"), json!([lease_of_id(last_id)]));

        let etcd = read_with(&node, grants, "POST /v3/lease/leases {}").await;
        assert_eq!(column(&etcd["leases"], "ID"), json!(["1", last_id.to_string()]));
    }

    let page = read_with(&node, "read=", "GET /v1/leases").await;
    assert_eq!((page["leases"].as_array().unwrap().len(), &page["more"]), (PAGE, &json!(true)));

    // An anonymous caller owns no leases, so it is told to authenticate.
    for (grants, status) in [("read=a/ write=", 401), ("read=", 200)] {
        let anonymous = sign_in(&node, "anonymous", grants).await;
        assert_eq!(send(&node, &anonymous, "GET /v1/leases").await.status, status, "{grants}");
    }
}

#[tokio::test]
async fn a_lease_shows_only_readable_keys_even_at_the_end_of_its_page() {
    const OWN: i64 = 1;
    const UNOWNED: i64 = 2;
    const FOREIGN: i64 = 3;

    let node = start().await;
    sign_in(&node, "anonymous", "admin=").await;
    node.server.apply_as("web", grant(OWN));
    node.server.apply(grant(UNOWNED)).await;
    node.server.apply_as("other", grant(FOREIGN));

    // `b/last` is the last key of its lease's page, and `v/beyond` is the first key beyond its page.
    for number in 1..PAGE {
        node.server.apply(put(&format!("a/{number:04}"), lease_of_id(OWN))).await;
    }
    for number in 0..PAGE {
        node.server.apply(put(&format!("u/{number:04}"), lease_of_id(UNOWNED))).await;
    }
    for (key, id) in [("b/last", OWN), ("v/beyond", UNOWNED), ("f/1", FOREIGN)] {
        node.server.apply(put(key, lease_of_id(id))).await;
    }
    send_as_admin(&node, "DELETE /v1/roles/anonymous").await;

    // Each case has the number of listed keys, or `None` if the lease is reported as missing.
    for (id, grants, expected) in [
        (OWN, "read=", Some(PAGE)),
        (OWN, "read=a/ write=", Some(PAGE - 1)),
        (OWN, "read=b/", Some(1)),
        (OWN, "read=a/0001{end} read=b/{end}", Some(1)),
        (OWN, "write= lock=", Some(0)),
        (UNOWNED, "read=u/ read=v/", Some(PAGE)),
        (UNOWNED, "read=u/ write=", None),
        (UNOWNED, "read=v/", None),
        (FOREIGN, "read=", Some(1)),
        (FOREIGN, "read=f/ write= lock=", None),
    ] {
        let response = send_with(&node, grants, &format!("GET /v1/leases/{}", lease_of_id(id))).await;
        assert_eq!(response.status, if expected.is_some() { 200 } else { 404 }, "{id} with `{grants}`");
        let listed = response.json::<Value>()["keys"].as_array().map_or(0, Vec::len);
        assert_eq!(listed, expected.unwrap_or(0), "{id} with `{grants}`");
    }

    // etcd's API shows any lease, and has no pages.
    for (id, grants, expected) in
        [(OWN, "read=a/ write=", PAGE - 1), (UNOWNED, "read=v/beyond{end}", 1), (FOREIGN, "write= lock=", 0)]
    {
        let line = format!(r#"POST /v3/lease/timetolive {{"ID":{id},"keys":true}}"#);
        let lease = read_with(&node, grants, &line).await;
        assert_eq!(lease["keys"].as_array().map_or(0, Vec::len), expected, "{id} with `{grants}`");
    }
}

#[tokio::test]
async fn a_list_of_locks_stays_within_the_authorized_prefix() {
    let node = start().await;
    // More than a page of hidden locks lies between the two visible prefixes.
    let hidden = (0..=PAGE).map(|number| format!("b/{number:04}"));
    for name in ["a", "a/", "a/1", "a0", "c/1"].map(str::to_owned).into_iter().chain(hidden) {
        node.server.apply_as("root", Operation::AcquireLock(lock(&name)));
    }

    for (grants, query, expected) in [
        ("read=a/", "prefix=a/", json!(["a/", "a/1"])),
        ("lock=a/", "prefix=a/", json!(["a/", "a/1"])),
        ("lock=a/", "prefix=a/&after=a/", json!(["a/1"])),
        ("lock=a/", "prefix=a/&after=a/1", json!([])),
        ("lock=c/", "prefix=c/", json!(["c/1"])),
        ("lock=c/", "prefix=c/&after=a", json!(["c/1"])),
    ] {
        let page = read_with(&node, grants, &format!("GET /v1/locks?{query}")).await;
        assert_eq!((column(&page["locks"], "name"), &page["more"]), (expected, &json!(false)), "{query}");
    }

    for grants in ["write=", "read=a/1 lock=a/1", "read=a/{end}", "lock=a/{end}"] {
        assert_eq!(send_with(&node, grants, "GET /v1/locks?prefix=a/").await.status, 403, "{grants}");
    }
}

#[tokio::test]
async fn a_lock_names_its_key_only_to_a_caller_that_may_read_the_key() {
    let node = start().await;
    let with_key = AcquireLock { key: "a/1".into(), value: "1".into(), ..lock("job") };
    node.server.apply_as("root", Operation::AcquireLock(with_key));
    node.server.apply_as("root", Operation::AcquireLock(lock("bare")));

    for (name, grants, key) in [
        ("job", "lock=job read=a/1{end}", json!("a/1")),
        ("job", "lock= write= read=job read=a/{end}", Value::Null),
        ("bare", ALL_BUT_ADMIN, Value::Null),
    ] {
        let state = read_with(&node, grants, &format!("GET /v1/locks/{name}")).await;
        assert_eq!(state["holder"]["key"], key, "{name} with `{grants}`");
    }
    assert_eq!(send_with(&node, "read= write= lock=bare", "GET /v1/locks/job").await.status, 403);
}

#[tokio::test]
async fn a_quota_shows_its_use_only_to_a_caller_that_may_read_the_whole_prefix() {
    let node = start().await;
    put_all(&node, &["a/b/1", "c/1"]);
    // `a/b/` has a rule but no quota, and `c/` has an inherited quota but no rule.
    put_rule(&node, "*/", quota(100));
    put_rule(&node, "a/", quota(100));
    put_rule(&node, "a/b/", PrefixRule { keep_history_bytes: Some(1 << 20), ..PrefixRule::default() });

    for (grants, expected) in [
        ("read=", json!(["*/", "a/", "a/b/", "c/"])),
        ("read=a/", json!(["*/", "a/", "a/b/"])),
        ("read=a/b/", json!(["*/", "a/", "a/b/"])),
        ("read=c/", json!(["*/", "c/"])),
        ("read=a/b/1 read=c/1", json!(["*/", "a/"])),
        ("read=a/{end} read=c/{end}", json!(["*/", "a/"])),
        ("write= lock=", json!(["*/"])),
    ] {
        let listed = read_with(&node, grants, "GET /v1/prefixes").await;
        assert_eq!(column(&listed["prefixes"], "prefix"), expected, "{grants}");
    }

    let listed = read_with(&node, "read=a/b/", "GET /v1/prefixes").await;
    let limits_only = json!({ "prefix": "a/", "max_keys": 100, "counting": false, "inherited": false });
    assert_eq!(listed["prefixes"][1], limits_only);
}

#[tokio::test]
async fn a_lock_names_its_waiters_in_order_to_a_caller_that_may_take_it() {
    let node = start().await;
    let labels: Vec<String> = (0..13).rev().map(|number| format!("host-{number}")).collect();
    for label in &labels {
        let request = AcquireLock { holder: label.clone(), wait_ms: 60_000, ..lock("job") };
        node.server.apply_as("root", Operation::AcquireLock(request));
    }

    let state = read_with(&node, "lock=job", "GET /v1/locks/job").await;
    assert_eq!(state["holder"]["principal"], "root");
    assert_eq!(column(&state["waiters"], "owner"), json!(labels[1..]));
    assert_eq!(state["waiters"][0]["principal"], "root");

    let page = read_with(&node, "lock=", "GET /v1/locks").await;
    assert_eq!(column(&page["locks"][0]["waiters"], "owner"), json!(labels[1..11]));

    let page = read_with(&node, "read=", "GET /v1/locks").await;
    assert_eq!((&page["locks"][0]["waiting"], &page["locks"][0]["waiters"]), (&json!(12), &Value::Null));
}

#[tokio::test]
async fn a_dry_run_enforces_a_hidden_quota_without_showing_its_use() {
    let node = start().await;
    put_all(&node, &["a/hidden"]);
    put_rule(&node, "a/", quota(2));
    let dry_run = |keys: &[&str]| {
        let changes: Value =
            keys.iter().map(|key| json!({ "key": key, "revision": 0, "value": 1 })).collect();
        format!("POST /v1/bulk {}", json!({ "changes": changes, "dry_run": true }))
    };
    let fits = dry_run(&["a/b/1"]);
    let exceeds = dry_run(&["a/b/1", "a/b/2"]);

    // A caller that sees the quota checks it itself.
    assert_eq!(column(&read_with(&node, "read=a/ write=a/", &exceeds).await["quotas"], "used"), json!([1]));

    assert_eq!(read_with(&node, "read=a/b/ write=a/", &fits).await["quotas"], Value::Null);
    let rejected = send_with(&node, "read=a/b/ write=a/", &exceeds).await;
    assert!(rejected.text().contains("would exceed its quota"), "{rejected:?}");
}

#[tokio::test]
async fn status_reports_a_full_quota_only_to_its_readers() {
    let node = start().await;
    // Status names five prefixes, and the hidden ones would come first.
    for prefix in ["a/", "h1/", "h2/", "h3/", "h4/", "h5/"] {
        node.server.apply_as("root", put(&format!("{prefix}1"), 0));
        put_rule(&node, prefix, quota(1));
    }

    for (grants, expected) in [
        ("read=a/", json!(["`a/` uses 100% of its quota."])),
        ("read=a/1", json!([])),
        ("write= lock=", json!([])),
    ] {
        let web = sign_in(&node, "web", grants).await;
        let filling = Value::from(findings(&node, &web, "BalsaQuotaFilling").await);
        assert_eq!(column(&filling, "sentence"), expected, "{grants}");
    }
}

#[tokio::test]
async fn status_names_a_principal_only_to_itself_and_to_administrators() {
    let node = start_with(StoreConfig { lease_limit: 5, ..StoreConfig::default() }).await;
    sign_in(&node, "heavy", "write=").await;
    for id in 1..=4 {
        node.server.apply_as("heavy", grant(id));
    }
    // The engine has an empty name for anonymous callers.
    let throttled = vec![String::new(), "heavy".to_owned()];
    node.server.set_status(|status| status.space = Some(SpaceStatus { throttled, ..SpaceStatus::default() }));

    for (name, grants, holder, writers) in [
        ("web", ALL_BUT_ADMIN, "another principal", "another principal"),
        ("heavy", "write=", "`heavy`", "`heavy`, another principal"),
        ("ops", "admin=", "`heavy`", "`anonymous`, `heavy`"),
        ("anonymous", "read=", "another principal", "`anonymous`, another principal"),
    ] {
        let caller = sign_in(&node, name, grants).await;
        let crowded = findings(&node, &caller, "BalsaLimitNear").await;
        let sentence = crowded[0]["sentence"].as_str().unwrap();
        assert!(sentence.contains(&format!("and {holder} holds 4")), "{name}: {sentence}");

        let throttling = findings(&node, &caller, "BalsaWriterThrottled").await;
        let sentence = throttling[0]["sentence"].as_str().unwrap();
        assert!(sentence.contains(&format!("writes of {writers} must wait")), "{name}: {sentence}");
        // The step suggests `balsa top`, which only administrators may run.
        assert_eq!(throttling[0]["steps"] != json!([]), name == "ops", "{name}");
    }
}

#[tokio::test]
async fn status_has_the_digest_only_with_the_read_permission_on_all_keys() {
    let node = start().await;
    for (grants, digits) in [("read=", 32), ("read=a/", 0), ("write= lock=", 0)] {
        let cluster = read_with(&node, grants, "GET /v1/cluster").await;
        assert_eq!(cluster["store"]["digest"].as_str().unwrap().len(), digits, "{grants}");
    }
}

#[tokio::test]
async fn listings_about_the_cluster_need_admin_or_any_permission() {
    let node = start().await;
    sign_in(&node, "other", "read=a/").await;

    for (line, too_little, enough) in [
        ("GET /v1/principals", ALL_BUT_ADMIN, "admin="),
        ("GET /v1/roles", ALL_BUT_ADMIN, "admin="),
        ("GET /v1/roles/of-web", ALL_BUT_ADMIN, "admin="),
        ("GET /v1/tokens", ALL_BUT_ADMIN, "admin="),
        ("GET /v1/top", ALL_BUT_ADMIN, "admin="),
        ("GET /v1/top/local", ALL_BUT_ADMIN, "admin="),
        ("POST /v3/auth/user/list {}", ALL_BUT_ADMIN, "admin="),
        ("POST /v3/auth/role/list {}", ALL_BUT_ADMIN, "admin="),
        (r#"POST /v3/auth/role/get {"role":"of-other"}"#, ALL_BUT_ADMIN, "admin="),
        (r#"POST /v3/auth/role/get {"role":"of-web"}"#, "", "lock=a"),
        ("POST /v3/cluster/member/list {}", "", "lock=a"),
        ("GET /v1/cluster", "", "lock=a"),
        ("GET /v1/samples", "", "lock=a"),
        ("GET /v1/prefixes", "", "lock=a"),
        ("GET /v1/leases", "", "lock=a"),
        ("GET /v1/revision", "", "lock=a"),
    ] {
        assert_eq!(send_with(&node, too_little, line).await.status, 403, "{line}");
        assert_eq!(send_with(&node, enough, line).await.status, 200, "{line}");
    }
}

#[tokio::test]
async fn a_backup_needs_admin_once_it_contains_a_password() {
    let node = start().await;
    for (name, hash, status) in [("certified", "", 200), ("with-password", "hash", 403)] {
        let user = Some(User { hash: hash.to_owned(), ..User::default() });
        let put = PutUser { name: name.to_owned(), user, if_access: None };
        node.server.apply_as("root", Operation::PutUser(put));
        assert_eq!(send_with(&node, ALL_BUT_ADMIN, "GET /v1/backup").await.status, status, "{name}");
    }
    assert_eq!(send_with(&node, "admin=", "GET /v1/backup").await.status, 200);
}

#[tokio::test]
async fn a_backup_needs_admin_if_the_first_password_arrives_before_its_snapshot() {
    let node = start().await;
    let web = sign_in(&node, "web", ALL_BUT_ADMIN).await;
    node.server.set_mode(EngineMode::Busy);
    let taken = node.server.taken();
    let add_password = async {
        eventually("the ReadIndex", || node.server.taken() > taken).await;
        node.server.set_mode(EngineMode::Lags(Reply { result: None, replayed: false }));
        let user = Some(User { hash: "hash".to_owned(), ..User::default() });
        let put = PutUser { name: "late".to_owned(), user, if_access: None };
        node.server.apply_as("root", Operation::PutUser(put));

        // The node runs on this thread. By the end of a later request, the backup has checked the old state.
        send(&node, &web, "GET /livez").await;
        node.server.set_mode(EngineMode::Works);
    };

    let (response, ()) = tokio::join!(send(&node, &web, "GET /v1/backup"), add_password);

    assert_eq!(response.status, 403);
}

#[tokio::test]
async fn a_backup_needs_admin_if_only_its_snapshot_has_a_password() {
    let node = start().await;
    let web = sign_in(&node, "web", ALL_BUT_ADMIN).await;
    let put_user = |user| {
        let caller = Some(Caller { name: "root".to_owned(), ..Caller::default() });
        let put = PutUser { name: "brief".to_owned(), user, if_access: None };
        Box::new(Command { caller, ..Command::of(Operation::PutUser(put)) })
    };
    node.server.set_mode(EngineMode::WritesAroundSnapshot {
        before: put_user(Some(User { hash: "hash".to_owned(), ..User::default() })),
        after: put_user(None),
    });

    assert_eq!(send(&node, &web, "GET /v1/backup").await.status, 403);

    node.server.set_mode(EngineMode::Works);
    assert_eq!(send(&node, &web, "GET /v1/backup").await.status, 200);
}

#[tokio::test]
async fn a_dry_run_hides_a_quota_from_a_caller_that_has_just_lost_access() {
    let node = start().await;
    put_rule(&node, "a/", quota(2));
    let web = sign_in(&node, "web", "read=a/b/ write=a/").await;
    put_extra_role(&node, "read=a/").await;
    let line = r#"POST /v1/bulk {"changes":[{"key":"a/b/1","revision":0,"value":1}],"dry_run":true}"#;

    let before: Value = send(&node, &web, line).await.json();
    let after = send_while_losing_extra_role(&node, &web, line).await;

    assert_eq!(column(&before["quotas"], "prefix"), json!(["a/"]));
    assert_eq!((after.status, mentions(after.text(), "quotas")), (200, false), "{after:?}");
}

/// Sends a request, and deletes the role `extra` after the request is authorized but before it reads.
async fn send_while_losing_extra_role(node: &SecureServer, caller: &str, line: &str) -> TestResponse {
    node.server.set_mode(EngineMode::Busy);
    let taken = node.server.taken();
    let delete_role = async {
        eventually("the ReadIndex", || node.server.taken() > taken).await;
        node.server.set_mode(EngineMode::Works);
        let deletion = PutRole { name: "extra".to_owned(), role: None, if_access: None };
        node.server.apply_as("root", Operation::PutRole(deletion));
    };

    let (response, ()) = tokio::join!(send(node, caller, line), delete_role);
    response
}

#[tokio::test]
async fn a_listing_follows_the_roles_of_the_state_that_it_shows() {
    let node = start().await;
    let web = sign_in(&node, "web", "lock=job").await;
    sign_in(&node, "secret", "write=").await;
    node.server.apply_as("web", grant(1));
    node.server.apply_as("secret", grant(2));
    let job = AcquireLock { lease: lease_of_id(1), key: "secret".into(), value: "1".into(), ..lock("job") };
    node.server.apply_as("root", Operation::AcquireLock(job));
    put_rule(&node, "secret/", quota(100));
    let own_lease = format!("GET /v1/leases/{}", lease_of_id(1));

    for (line, status) in [
        (&own_lease[..], 200),
        ("GET /v1/leases", 200),
        ("GET /v1/locks/job", 200),
        ("GET /v1/prefixes", 200),
        (r#"POST /v3/lease/timetolive {"ID":1,"keys":true}"#, 200),
        ("GET /v1/kv?prefix=", 403),
        ("GET /v1/kv?prefix=&revision=1", 403),
        ("GET /v1/history", 403),
        ("GET /v1/usage", 403),
        ("GET /v1/watch?prefix=&from=1&until=1", 403),
        (r#"POST /v1/undo {"revisions":"1","dry_run":true}"#, 403),
        ("GET /v1/locks", 403),
        ("GET /v1/locks/other", 403),
        ("GET /v1/backup", 403),
        ("GET /v1/principals", 403),
        ("GET /v1/roles", 403),
        ("GET /v1/roles/of-secret", 403),
        ("GET /v1/tokens", 403),
        (r#"POST /v3/kv/range {"key":<a>,"range_end":<z>}"#, 403),
        ("POST /v3/auth/role/list {}", 403),
    ] {
        put_extra_role(&node, "admin=").await;
        let before = send(&node, &web, line).await;
        let after = send_while_losing_extra_role(&node, &web, line).await;

        assert_eq!((before.status, after.status), (200, status), "{line}");
        if status == 200 {
            assert!(mentions(before.text(), "secret"), "{line}: {before:?}");
            assert!(!mentions(after.text(), "secret"), "{line}: {after:?}");
        }
    }
}
