//! The data that the tests back up, and its comparison after a restore.

use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT};
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::http::{Request, send};
use balsa_harness::load::{self, Keys, Operation};
use balsa_wire::base64::encode;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

const VALUE_BYTES: usize = 4_000;
const CONNECTIONS: usize = 48;
/// The TTL of leases and locks, which must outlast the test.
const TTL_SECONDS: u64 = 3_000;

/// Writes `megabytes` of incompressible values.
pub(super) async fn fill(cluster: &Cluster, megabytes: u64) -> Outcome<()> {
    let keys = Keys::Each(0..megabytes * 1_000_000 / VALUE_BYTES as u64);
    let operation = Operation::PutIncompressible { round: 0, bytes: VALUE_BYTES };
    load::run(&cluster.addresses(), CONNECTIONS, operation, keys).await.map(drop)
}

/// Writes a lease and a lock through each API, and binary keys and values through the etcd API.
pub(super) async fn write_special(cluster: &Cluster) -> Outcome<()> {
    let ttl = json!({ "ttl": format!("{TTL_SECONDS}s") });
    let lease = post(cluster.address(0), "/v1/leases", &ttl).await?;
    let path = format!("/v1/kv/leased?lease={}", lease["lease"]);
    cluster.request_ok(0, Request::put(&path, r#"{"value":"leased"}"#)).await?;
    post(cluster.address(0), "/v1/locks/jobs/nightly", &ttl).await?;

    let etcd = cluster.argument(0, "--etcd-listen")?;
    let lease = &post(&etcd, "/v3/lease/grant", &json!({ "TTL": TTL_SECONDS })).await?["ID"];
    let all_bytes: Vec<u8> = (0..=u8::MAX).collect();
    for put in [
        json!({ "key": encode(b"etcd/text"), "value": encode(b"not JSON") }),
        json!({ "key": encode(b"etcd/empty") }),
        json!({ "key": encode(b"etcd/binary"), "value": encode(&all_bytes) }),
        json!({ "key": encode(b"etcd/\xff\x00\xfe"), "value": encode(b"\xc3\x28") }),
        json!({ "key": encode(b"etcd/leased"), "value": encode(b"\x80"), "lease": lease }),
    ] {
        post(&etcd, "/v3/kv/put", &put).await?;
    }
    post(&etcd, "/v3/lock/lock", &json!({ "name": encode(b"etcd/lock"), "lease": lease })).await.map(drop)
}

async fn post(address: &str, path: &str, body: &Value) -> Outcome<Value> {
    let body = body.to_string();
    let response = send(address, Request { method: "POST", ..Request::put(path, &body) }, WAIT_TIMEOUT).await;
    response.context(format!("call {path}"))?.ensure_success(path)?.json()
}

/// The fields that are not part of the store: running times, and what the members have observed of a token.
const NOT_STORED: [&str; 4] = ["remaining_ms", "held_ms", "created_ms", "last_used_ms"];

/// Everything that clients can read from a cluster.
#[derive(Debug)]
pub(super) struct Contents {
    /// A hash of the value, revisions and lease of each key.
    keys: BTreeMap<String, u64>,
    /// The leases, locks, roles and tokens, by the name of their route.
    lists: BTreeMap<&'static str, Vec<Value>>,
}

impl Contents {
    /// Reads the contents of a cluster that has no writes in progress.
    pub(super) async fn read(cluster: &Cluster) -> Outcome<Contents> {
        let get = async |path: &str| cluster.request_ok(0, Request::get(path)).await?.json::<Value>();
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let mut keys = BTreeMap::new();
        let mut path = Some("/v1/kv?prefix=".to_owned());
        while let Some(current) = path {
            let page = get(&current).await?;
            for item in page["items"].as_array().into_iter().flatten() {
                keys.insert(
                    item.get("key_base64").unwrap_or(&item["key"]).to_string(),
                    hasher.hash_one(item),
                );
            }
            path = page["cursor"].as_str().map(|cursor| format!("/v1/kv?cursor={cursor}"));
        }
        let mut lists = BTreeMap::new();
        for name in ["leases", "locks", "roles", "tokens"] {
            let mut list = get(&format!("/v1/{name}")).await?[name].as_array().cloned().unwrap_or_default();
            ensure(!list.is_empty(), || format!("the cluster has no {name}"))?;
            for entry in list.iter_mut().filter_map(Value::as_object_mut) {
                entry.retain(|field, _| !NOT_STORED.contains(&field.as_str()));
            }
            lists.insert(name, list);
        }
        Ok(Contents { keys, lists })
    }

    /// Returns the number of keys.
    pub(super) fn keys(&self) -> u64 {
        self.keys.len() as u64
    }

    /// Fails unless `restored` has the same contents.
    pub(super) async fn ensure_in(&self, restored: &Cluster) -> Outcome<()> {
        let other = Contents::read(restored).await?;
        let mut all = self.keys.keys().chain(other.keys.keys());
        let differing = all.find(|key| self.keys.get(*key) != other.keys.get(*key));
        ensure(differing.is_none(), || format!("a key differs after the restore: {differing:?}"))?;
        ensure(self.lists == other.lists, || {
            format!("the restore has changed {:?} to {:?}", self.lists, other.lists)
        })
    }
}
