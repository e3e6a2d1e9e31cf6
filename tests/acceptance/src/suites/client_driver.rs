//! Makes the calls of the suite `clients` with the Rust client. `tests/acceptance/clients/lab.py` describes
//! the protocol.

use balsa_client::recipes::{KeptLease, Lock};
use balsa_client::{Client, Mirror, ReadError, Snapshot, WatchError, WatchEvent, WriteError};
use balsa_wire::kv::Item;
use balsa_wire::problem::Code;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};
use tokio::task::JoinSet;

struct Driver {
    patient: Client,
    impatient: Client,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    locks: HashMap<String, Lock>,
    leases: Vec<KeptLease>,
    mirror: Option<Mirror>,
    states: Vec<Value>,
    changes: Vec<Value>,
    watch_error: Option<String>,
}

/// A failed call: its outcome, its error code and its message.
struct Failed(Value);

impl From<WriteError> for Failed {
    fn from(error: WriteError) -> Failed {
        let outcome = if matches!(error, WriteError::NotApplied(_)) { "not_applied" } else { "unknown" };
        Failed(json!([
            outcome,
            error.cause().problem().map(|problem| problem.code_text()),
            error.to_string()
        ]))
    }
}

impl From<ReadError> for Failed {
    fn from(error: ReadError) -> Failed {
        WriteError::NotApplied(error.cause).into()
    }
}

/// Serves requests until standard input ends.
pub(crate) fn run() -> ExitCode {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let endpoints = std::env::var("BALSA_ENDPOINTS").expect("endpoints");
    let client = |seconds| {
        Client::builder()
            .endpoints(endpoints.split(','))
            .timeout(Duration::from_secs(seconds))
            .build()
            .expect("a client")
    };
    let driver = Arc::new(Driver { patient: client(20), impatient: client(2), state: Mutex::default() });
    for line in std::io::stdin().lines().map_while(Result::ok) {
        let (driver, request) = (Arc::clone(&driver), serde_json::from_str::<Value>(&line).expect("JSON"));
        runtime.spawn(async move {
            match driver.call(&request).await {
                Ok(result) => println!("{}", json!({ "id": request["id"], "result": result })),
                Err(Failed(error)) => println!("{}", json!({ "id": request["id"], "error": error })),
            }
        });
    }
    ExitCode::SUCCESS
}

impl Driver {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no call has panicked")
    }

    async fn call(self: &Arc<Self>, request: &Value) -> Result<Value, Failed> {
        let db = if request["impatient"] == true { &self.impatient } else { &self.patient };
        let (key, value) = (request["key"].as_str().unwrap_or_default(), &request["value"]);
        let number = |name: &str| request[name].as_u64().unwrap_or_default();
        let seconds = |name: &str| request[name].as_f64().map_or(Duration::MAX, Duration::from_secs_f64);
        Ok(match request["op"].as_str().unwrap_or_default() {
            "put" => {
                let put = put_if(db, key, value, request["if_revision"].as_u64());
                let put = request["fence"]
                    .as_str()
                    .into_iter()
                    .fold(put, |put, name| put.fence(&self.state().locks[name]));
                json!(put.await?.revision)
            }
            "get" => json!(db.get(key).await?.as_ref().map(value_of)),
            "delete" => json!(db.delete(key).await?.deleted),
            "range" => {
                db.range().prefix(key).await?.iter().map(|item| json!([item.key, value_of(item)])).collect()
            }
            "swap" => json!(db.txn().if_revision(key, number("revision")).put(key, value).await?.succeeded),
            "count" => {
                let each = number("total") / number("workers");
                let workers: JoinSet<_> =
                    (0..number("workers")).map(|_| count(db.clone(), key.to_owned(), each)).collect();
                json!(workers.join_all().await.into_iter().collect::<Result<(), _>>()?)
            }
            "increment" => {
                let work = async |_| {
                    let mut results = Vec::new();
                    for _ in 0..number("total") / number("workers") {
                        results.push(db.increment(key, 1).await?.value);
                    }
                    Ok::<_, balsa_client::WriteError>(results)
                };
                json!(futures_util::future::try_join_all((0..number("workers")).map(work)).await?)
            }
            "increment_with_ttl" => json!(db.increment_with_ttl(key, 1, seconds("ttl")).await?.value),
            "mirror" => {
                let mirror = db.mirror(key).await?;
                self.state().mirror = Some(mirror.clone());
                tokio::spawn(Arc::clone(self).record_states(mirror));
                Value::Null
            }
            "mirrored" => {
                let state = self.state();
                let mirror = state.mirror.as_ref().expect("a mirror");
                json!({
                    "values": values_of(&mirror.snapshot()),
                    "staleness": mirror.staleness().as_secs_f64(),
                    "states": state.states,
                    "error": mirror.error().map(|error| error.to_string()),
                })
            }
            "watch" => {
                let revision = db.mirror(key).await?.snapshot().revision;
                tokio::spawn(Arc::clone(self).record_changes(db.watch_prefix(key).from(revision + 1)));
                Value::Null
            }
            "watched" => {
                let state = self.state();
                json!({ "changes": state.changes, "error": state.watch_error })
            }
            "lock" => {
                let acquire = db.lock(key).ttl(seconds("ttl")).wait(seconds("wait"));
                let lock = if value.is_null() { acquire } else { acquire.show(key, value) }.await?;
                let token = lock.token();
                self.state().locks.insert(key.to_owned(), lock);
                json!(token)
            }
            "lost" => {
                let lost = self.state().locks[key].lost();
                lost.await;
                json!(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64())
            }
            "unlock" => {
                let lock = self.state().locks.remove(key).expect("a lock");
                json!(lock.release().await?)
            }
            "register" => {
                let lease = db.session(seconds("ttl")).await?;
                db.put(key, value).lease(lease.lease()).await?;
                self.state().leases.push(lease);
                Value::Null
            }
            other => return Err(Failed(json!(["crashed", null, other]))),
        })
    }

    async fn record_states(self: Arc<Self>, mut mirror: Mirror) {
        loop {
            let snapshot = mirror.snapshot();
            self.state().states.push(json!([snapshot.revision, values_of(&snapshot)]));
            mirror.changed().await;
        }
    }

    async fn record_changes(self: Arc<Self>, mut watch: balsa_client::Watch) {
        let error = loop {
            let change = match watch.next().await {
                Ok(WatchEvent::Put { item, .. }) => json!([item.revision, item.key, value_of(&item)]),
                Ok(WatchEvent::Delete { key, revision, .. }) => json!([revision, key, null]),
                Ok(WatchEvent::Progress { .. }) | Err(WatchError::Failed(_)) => continue,
                Err(WatchError::Compacted { .. }) => break "compacted".to_owned(),
                Err(other) => break other.to_string(),
            };
            self.state().changes.push(change);
        };
        self.state().watch_error = Some(error);
    }
}

async fn count(db: Client, key: String, mut increments: u64) -> Result<(), Failed> {
    while increments > 0 {
        let old = db.get(&key).await?;
        let value = json!(old.as_ref().and_then(|old| old.json::<u64>().ok()).unwrap_or_default() + 1);
        match put_if(&db, &key, &value, Some(old.map_or(0, |old| old.revision))).await {
            Ok(_) => increments -= 1,
            Err(error) if error.cause().code() == Some(Code::PreconditionFailed) => {
                tokio::time::sleep(Duration::from_millis(50)).await; // leaves the CPU to the other drivers
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn put_if(db: &Client, key: &str, value: &Value, revision: Option<u64>) -> balsa_client::Put {
    match revision {
        None => db.put(key, value),
        Some(0) => db.put(key, value).if_absent(),
        Some(revision) => db.put(key, value).if_revision(revision),
    }
}

fn value_of(item: &Item) -> Value {
    item.json().unwrap_or_default()
}

fn values_of(snapshot: &Snapshot) -> Value {
    snapshot.items.iter().map(|(key, item)| (key.clone(), value_of(item))).collect()
}
