//! The fill phase, which gives the store the size and the write history of a long-running cluster.

use super::client::Client;
use super::messages::{CompactionRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use super::workload::{Object, Values, Workload};
use crate::verdict::{mib, thousands};
use balsa_harness::failure::{Context, Outcome, ensure};
use futures_util::{StreamExt, TryStreamExt, future, stream};
use std::time::{Duration, Instant};
use tonic::{Code, Status};

/// The size at which a transaction is full. etcd keeps its last 5,000 log entries in memory, so transactions
/// near the request limit would cost it gigabytes that it never needs for Kubernetes. With values of at least
/// 600 bytes, this size also keeps a transaction below the default limit of 128 operations.
const TXN_BYTES: usize = 64 << 10;
const TXNS_IN_FLIGHT: usize = 48;
const ATTEMPTS: u32 = 20;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Fails if the store has any keys.
pub(super) async fn require_empty(client: &Client) -> Outcome<()> {
    let all = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        count_only: true,
        ..RangeRequest::default()
    };
    let count = client.range(all).await.context("count the keys in the store")?.count;
    ensure(count == 0, || {
        format!(
            "the store is not empty (key count: {count}). This test overwrites keys under /registry/ and compacts all \
             history, which would destroy data: run it against a new cluster"
        )
    })
}

/// Writes all initial objects and overwrites them, with a compaction after each pass.
pub(super) async fn run(clients: &[Client], workload: Workload, values: &mut Values) -> Outcome<()> {
    let objects: Vec<Object> = workload.initial_objects().collect();
    let bytes: usize = objects.iter().map(|object| object.value_bytes()).sum();
    println!("  filling {} keys with {}", thousands(objects.len() as u64), mib(bytes as u64));
    for pass in 0..=workload.overwrites {
        let started = Instant::now();
        let mut remaining = objects.iter().copied();
        let requests = std::iter::from_fn(|| next_txn(&mut remaining, values));
        let revision = stream::iter(requests.zip(clients.iter().cycle()))
            .map(|(request, client)| retry(move || client.txn(request.clone())))
            .buffer_unordered(TXNS_IN_FLIGHT)
            .try_fold(0, |last, response| future::ok(response.header.unwrap_or_default().revision.max(last)))
            .await
            .context("fill the store")?;
        // A physical compaction returns when the space is free, so that the next pass can reuse it.
        let compact = || clients[0].compact(CompactionRequest { revision, physical: true });
        retry(compact).await.context("compact the store")?;
        println!("  pass {} of {}: {:.1?}", pass + 1, workload.overwrites + 1, started.elapsed());
    }
    Ok(())
}

/// Returns a transaction that puts the next objects, or `None` if there are no more.
fn next_txn(objects: &mut impl Iterator<Item = Object>, values: &mut Values) -> Option<TxnRequest> {
    let (mut request, mut bytes) = (TxnRequest::default(), 0);
    while bytes < TXN_BYTES
        && let Some(object) = objects.next()
    {
        let put = PutRequest { key: object.key(), value: values.draw(object), lease: 0 };
        bytes += put.value.len();
        request.success.push(RequestOp { put: Some(put), ..RequestOp::default() });
    }
    (bytes > 0).then_some(request)
}

/// Retries an idempotent call while the server is overloaded, because the fill saturates it on purpose.
async fn retry<T, F: Future<Output = Result<T, Status>>>(call: impl Fn() -> F) -> Result<T, Status> {
    for _ in 1..ATTEMPTS {
        match call().await {
            Err(status)
                if matches!(
                    status.code(),
                    Code::Unavailable | Code::ResourceExhausted | Code::DeadlineExceeded
                ) =>
            {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            result => return result,
        }
    }
    call().await
}
