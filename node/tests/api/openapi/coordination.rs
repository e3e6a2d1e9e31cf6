//! Operations for leases, locks and sessions.

use super::operation::Operation;
use super::parameters::number;
use balsa_node::http::query::{self, Param};
use balsa_node::routes::Route;
use balsa_wire::problem::Code;
use serde_json::{Value, json};

/// All operations, in an order in which their examples work.
pub(super) fn operations() -> Vec<Operation> {
    let mut all = vec![session(), grant(), list_leases(), get_lease(), keep(), revoke()];
    all.extend([acquire(), list_locks(), get_lock(), release()]);
    all
}

fn session() -> Operation {
    Operation::new("POST", Route::Sessions, "Exactly once", "openSession", "Open a session")
        .says("For clients that write a lot: with `Balsa-Session`, their writes are safe to retry.")
        .body("Empty", false, &[])
        .writes()
        .needs_room()
        .answers("The session is open", "SessionAnswer", json!({ "session": 12 }))
        .with_headers(&["Idempotency-Replayed"])
}

/// Links from an answer that names a lease to the operations on it.
fn with_lease() -> Value {
    let by_lease = |id: &str| json!({ "operationId": id, "parameters": { "id": "$response.body#/lease" } });
    json!({
        "keep": by_lease("keepLease"),
        "look": by_lease("getLease"),
        "revoke": by_lease("revokeLease"),
    })
}

fn lease_answer() -> Value {
    json!({ "lease": 23, "ttl_ms": 60_000 })
}

fn grant() -> Operation {
    Operation::new("POST", Route::Leases, "Leases", "grantLease", "Grant a lease")
        .says(
            "If the lease is not renewed within its time to live (100ms to 8760h), it ends: its keys are deleted and its locks \
             released.",
        )
        .body("GrantLease", true, &[("a minute", json!({ "ttl": "1m" }))])
        .writes()
        .needs_room()
        .fails(&[Code::TableFull, Code::FeatureLevel])
        .answers("The lease has begun", "LeaseAnswer", lease_answer())
        .with_headers(&["Idempotency-Replayed"])
        .with_links(with_lease())
}

fn list_leases() -> Operation {
    Operation::new("GET", Route::Leases, "Leases", "listLeases", "List leases")
        .says("Ordered by number, 1,000 at a time; continue with `after`.")
        .query(query::LEASE_LIST)
        .where_it_takes(Param::After, number())
        .reads()
        .answers(
            "The leases, without their keys",
            "LeasesAnswer",
            json!({ "leases": [{ "lease": 23, "ttl_ms": 60_000, "remaining_ms": 59_000 }], "more": false }),
        )
        .with_headers(&["Balsa-Applied-Age-Ms"])
}

fn get_lease() -> Operation {
    Operation::new("GET", Route::Lease, "Leases", "getLease", "Get a lease's remaining time and keys")
        .query(query::LEASE_GET)
        .reads()
        .fails(&[Code::LeaseNotFound])
        .answers(
            "The lease, with at most 1,000 of its keys",
            "LeaseState",
            json!({ "lease": 23, "ttl_ms": 60_000, "remaining_ms": 59_000, "keys": ["service/a"] }),
        )
        .with_headers(&["Balsa-Applied-Age-Ms"])
}

fn keep() -> Operation {
    Operation::new("POST", Route::KeepAlive, "Leases", "keepLease", "Renew a lease")
        .body("Empty", false, &[])
        .writes()
        .fails(&[Code::LeaseNotFound, Code::FeatureLevel])
        .answers("The lease has its full time to live again", "LeaseAnswer", lease_answer())
        .with_headers(&["Idempotency-Replayed"])
}

fn revoke() -> Operation {
    Operation::new(
        "DELETE",
        Route::Lease,
        "Leases",
        "revokeLease",
        "End a lease, delete its keys and release its locks",
    )
    .writes()
    .fails(&[Code::LeaseNotFound, Code::FeatureLevel])
    .answers("The lease has ended", "RevokeAnswer", json!({ "lease": 23, "deleted": 1, "revision": 20 }))
    .with_headers(&["Idempotency-Replayed"])
}

fn acquire() -> Operation {
    let waiting = json!({ "ttl": "1m", "wait": "5s", "key": "jobs/leader", "value": "me" });
    Operation::new("POST", Route::Lock, "Locks", "acquireLock", "Acquire a lock, or wait for it")
        .says(
            "Waiting clients get the lock in the order in which they asked. Send `token`, which increases with every holder, along \
             with every write that the lock protects. The lock ends with its lease, so renew that. With `key`, that key has \
             `value` for as long as the lock is held, which makes this a leader election.",
        )
        .header("BalsaOwner")
        .body("AcquireLock", false, &[("waiting", waiting)])
        .writes()
        .needs_room()
        .fails(&[
            Code::InvalidKey,
            Code::KeyTooLong,
            Code::LockBusy,
            Code::LockLost,
            Code::LeaseNotFound,
            Code::TableFull,
            Code::FeatureLevel,
        ])
        .answers(
            "You hold the lock",
            "LockAnswer",
            json!({ "name": "jobs/nightly", "token": 31, "lease": 31, "ttl_ms": 60_000 }),
        )
        .with_headers(&["Idempotency-Replayed"])
        .with_links(json!({
            "keep": { "operationId": "keepLease", "parameters": { "id": "$response.body#/lease" } },
            "release": {
                "operationId": "releaseLock",
                "parameters": { "name": "$response.body#/name", "token": "$response.body#/token" },
            },
        }))
}

fn list_locks() -> Operation {
    Operation::new("GET", Route::Locks, "Locks", "listLocks", "List held locks")
        .says("Ordered by name, 1,000 at a time; continue with `after`.")
        .query(query::LOCK_LIST)
        .reads()
        .answers(
            "The locks, with their holders' tokens",
            "LocksAnswer",
            json!({ "locks": [{ "name": "jobs/nightly", "token": 31 }], "more": false }),
        )
        .with_headers(&["Balsa-Applied-Age-Ms"])
}

fn get_lock() -> Operation {
    Operation::new("GET", Route::Lock, "Locks", "getLock", "Get a lock's holder and how many wait")
        .query(query::LOCK_GET)
        .reads()
        .fails(&[Code::InvalidKey, Code::KeyTooLong])
        .answers(
            "The lock; without `holder` if it is free",
            "LockState",
            json!({ "name": "jobs/nightly", "holder": { "token": 31, "lease": 31, "ttl_ms": 60_000 }, "waiting": 0 }),
        )
        .with_headers(&["Balsa-Applied-Age-Ms"])
}

fn release() -> Operation {
    Operation::new("DELETE", Route::Lock, "Locks", "releaseLock", "Release a lock, or a place in its queue")
        .query(query::LOCK_RELEASE)
        .writes()
        .fails(&[Code::InvalidKey, Code::KeyTooLong, Code::FeatureLevel])
        .answers(
            "The lock is not, or no longer, held under this token",
            "ReleaseAnswer",
            json!({ "name": "jobs/nightly", "released": true, "revision": 20 }),
        )
        .with_headers(&["Idempotency-Replayed"])
}
