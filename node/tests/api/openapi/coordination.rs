//! OpenAPI operations for leases, locks and sessions.

use super::operation::Operation;
use super::parameters::number;
use balsa_http::query::{self, Param};
use balsa_shell::routes::Route;
use balsa_wire::problem::Code;
use serde_json::{Value, json};

/// Returns the operations for sessions, leases and locks, ordered so that their examples can run in sequence.
pub(super) fn operations() -> Vec<Operation> {
    let mut all = vec![session(), grant(), list_leases(), get_lease(), keep(), revoke()];
    all.extend([acquire(), list_locks(), get_lock(), release()]);
    all
}

fn session() -> Operation {
    Operation::new("POST", Route::Sessions, "Exactly once", "openSession", "Open a session")
        .description("A session makes writes safe to retry through the `Balsa-Session` header. It suits clients that write too often for idempotency keys.")
        .body("Empty", false, &[])
        .writes()
        .needs_space()
        .response("The session is open", "SessionAnswer", json!({ "session": 12 }))
        .with_headers(&["Idempotency-Replayed"])
}

/// Returns OpenAPI links from a response that contains a lease ID to the operations on that lease.
fn with_lease() -> Value {
    let by_lease = |id: &str| json!({ "operationId": id, "parameters": { "id": "$response.body#/lease" } });
    json!({
        "keep": by_lease("keepLease"),
        "look": by_lease("getLease"),
        "revoke": by_lease("revokeLease"),
    })
}

fn lease_response() -> Value {
    json!({ "lease": 23, "ttl_ms": 60_000 })
}

fn grant() -> Operation {
    Operation::new("POST", Route::Leases, "Leases", "grantLease", "Grant a lease")
        .description(
            "If the lease is not renewed within its time to live (100ms to 8760h), it expires: its keys are deleted and \
             its locks are released.",
        )
        .body("GrantLease", true, &[("a minute", json!({ "ttl": "1m" }))])
        .writes()
        .needs_space()
        .fails(&[Code::TableFull])
        .response("The lease was granted", "LeaseAnswer", lease_response())
        .with_headers(&["Idempotency-Replayed"])
        .with_links(with_lease())
}

fn list_leases() -> Operation {
    Operation::new("GET", Route::Leases, "Leases", "listLeases", "List leases")
        .description("Returns up to 1,000 leases, ordered by ID. Use `after` to get the next page. A caller that may not read all keys gets only its own leases.")
        .query(query::LEASE_LIST)
        .with_param_schema(Param::After, number())
        .reads()
        .response(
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
        .response(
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
        .fails(&[Code::LeaseNotFound])
        .response("The lease was renewed for its full time to live", "LeaseAnswer", lease_response())
        .with_headers(&["Idempotency-Replayed"])
}

fn revoke() -> Operation {
    Operation::new(
        "DELETE",
        Route::Lease,
        "Leases",
        "revokeLease",
        "Revoke a lease, delete its keys and release its locks",
    )
    .writes()
    .fails(&[Code::LeaseNotFound])
    .response("The lease was revoked", "RevokeAnswer", json!({ "lease": 23, "deleted": 1, "revision": 20 }))
    .with_headers(&["Idempotency-Replayed"])
}

fn acquire() -> Operation {
    let waiting = json!({ "ttl": "1m", "wait": "5s", "key": "jobs/leader", "value": "me" });
    Operation::new("POST", Route::Lock, "Locks", "acquireLock", "Acquire a lock, or wait for it")
        .description(
            "Waiters acquire the lock in first-come, first-served order. The fencing `token` increases with every holder; send \
             it with every write that the lock protects. Renew the lease to keep the lock. For leader election, set `key` \
             and `value`: the key holds the value for as long as the lock is held.",
        )
        .header("BalsaOwner")
        .body("AcquireLock", false, &[("waiting", waiting)])
        .writes()
        .needs_space()
        .fails(&[
            Code::InvalidKey,
            Code::KeyTooLong,
            Code::LockBusy,
            Code::PreconditionFailed,
            Code::TableFull,
        ])
        .response(
            "The lock was acquired",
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
        .description("Returns up to 1,000 locks, ordered by name. Use `after` to get the next page. Needs `lock` or `read` on `prefix`.")
        .query(query::LOCK_LIST)
        .reads()
        .response(
            "The locks, with their holders' fencing tokens",
            "LocksAnswer",
            json!({ "locks": [{ "name": "jobs/nightly", "token": 31 }], "more": false }),
        )
        .with_headers(&["Balsa-Applied-Age-Ms"])
}

fn get_lock() -> Operation {
    Operation::new("GET", Route::Lock, "Locks", "getLock", "Get a lock's holder and number of waiters")
        .query(query::LOCK_GET)
        .reads()
        .fails(&[Code::InvalidKey, Code::KeyTooLong])
        .response(
            "The lock; without `holder` if it is free",
            "LockState",
            json!({ "name": "jobs/nightly", "holder": { "token": 31, "lease": 31, "ttl_ms": 60_000 }, "waiting": 0 }),
        )
        .with_headers(&["Balsa-Applied-Age-Ms"])
}

fn release() -> Operation {
    Operation::new("DELETE", Route::Lock, "Locks", "releaseLock", "Release a lock, or leave its queue")
        .query(query::LOCK_RELEASE)
        .writes()
        .fails(&[Code::InvalidKey, Code::KeyTooLong])
        .response(
            "The token no longer holds or waits for the lock",
            "ReleaseAnswer",
            json!({ "name": "jobs/nightly", "released": true, "revision": 20 }),
        )
        .with_headers(&["Idempotency-Replayed"])
}
