//! Idempotency keys: the node's default retention must cover the time that the client relies on.

use balsa_node::config::{Config, Settings};
use balsa_wire::header::IDEMPOTENCY_KEY_MS;
use std::time::Duration;

/// If the node forgot an idempotency key before the client stops retrying, a late retry would be applied
/// twice.
#[test]
fn a_node_remembers_an_idempotency_key_for_longer_than_the_client_relies_on_it() {
    let remembered = Config::from_settings(Settings::default()).store().reply_ttl_ms;
    let latest_arrival = Duration::from_millis(IDEMPOTENCY_KEY_MS) + Duration::from_secs(30);
    assert!(latest_arrival <= Duration::from_millis(remembered), "{latest_arrival:?}, {remembered} ms");
}
