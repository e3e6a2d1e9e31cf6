//! Tests of lease renewal with slow responses.

use super::server::{Reply, Stub};
use super::{LONG, client, session};
use balsa_client::ExactlyOnce;
use std::time::Duration;

#[tokio::test]
async fn a_lease_is_kept_although_every_response_takes_almost_half_its_ttl() {
    let ttl = Duration::from_secs(6);
    let stub = Stub::start([session(1), Reply::ok(r#"{"lease":1,"ttl_ms":6000}"#).late(ttl * 9 / 20)]).await;
    let lease = client(&[stub.address()], LONG, ExactlyOnce::Session).session(ttl).await.unwrap();
    assert!(tokio::time::timeout(ttl, lease.lost()).await.is_err(), "{:?}", stub.heads());
}
