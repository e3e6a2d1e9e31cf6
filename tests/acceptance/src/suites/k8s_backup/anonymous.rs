//! An unauthenticated client that tries to read from every Pod, whether or not it is ready.

use balsa_harness::failure::{Outcome, ensure};
use balsa_harness::http::{Request, send};
use balsa_harness::k8s::{NAME, Namespace, Proxy};
use futures_util::future::try_join_all;
use std::cell::Cell;
use std::time::Duration;

/// The pause between two requests to the same Pod.
const PAUSE: Duration = Duration::from_millis(40);
/// The timeout of a request. A Pod that was deleted does not respond at all.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Runs `steps`, and fails if one of the first `pods` Pods serves an anonymous client meanwhile. Also returns
/// the number of requests that got a 401.
pub(super) async fn never_served<T>(
    namespace: &Namespace,
    pods: u32,
    steps: impl Future<Output = Outcome<T>>,
) -> Outcome<(T, u64)> {
    let proxy = Proxy::start(namespace.lab()).await?;
    let is_done = Cell::new(false);
    let probe = async |slot| {
        let mut rejected = 0;
        while !is_done.get() {
            let status = read(&proxy, namespace, slot).await;
            ensure(status != Some(200), || format!("slot {slot} served an anonymous client"))?;
            rejected += u64::from(status == Some(401));
            tokio::time::sleep(PAUSE).await;
        }
        ensure(rejected > 0, || format!("no anonymous request reached slot {slot}")).map(|()| rejected)
    };
    let steps = async { steps.await.inspect(|_| is_done.set(true)) };
    let (result, rejected) = tokio::try_join!(steps, try_join_all((0..pods).map(probe)))?;
    Ok((result, rejected.iter().sum()))
}

/// Fails unless the request that [`never_served`] sends succeeds, as it must without authentication.
pub(super) async fn ensure_served(namespace: &Namespace) -> Outcome<()> {
    let status = read(&Proxy::start(namespace.lab()).await?, namespace, 0).await;
    ensure(status == Some(200), || format!("a cluster without authentication responds with {status:?}"))
}

/// Requests all keys, and returns the status of the response. A stale read needs no leader, so it is served
/// the earliest.
async fn read(proxy: &Proxy, namespace: &Namespace, slot: u32) -> Option<u16> {
    let pod = format!("/api/v1/namespaces/{}/pods/{NAME}-{slot}:3000", namespace.name());
    let path = format!("{pod}/proxy/v1/kv?prefix=&consistency=stale");
    send(proxy.address(), Request::get(&path), TIMEOUT).await.ok().map(|response| response.status)
}
