//! The warning that the store has no space to undo a bulk write.
//!
//! An undo writes the old values again, while the history still holds both them and the new ones. The warning
//! is only advice, so a failure to measure is ignored.

use super::batch::Change;
use crate::output::Output;
use balsa_client::Client;
use balsa_client::internal::Retry;
use balsa_client::internal::with_json;
use balsa_wire::bulk::{self, BulkAnswer, BulkRequest, StoreSpace};
use balsa_wire::kv::Item;
use reqwest::Method;
use std::time::Duration;

/// How long a write is delayed for the store's space.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The approximate space that a key takes in the store, apart from its name and value.
const KEY_OVERHEAD_BYTES: u64 = 96;
/// The store keeps two copies of values up to this size.
const SMALL_VALUE_BYTES: u64 = 1024;

/// Warns before `changes` are written.
pub(crate) async fn warn_about_changes(client: &Client, output: &Output, changes: &[Change]) {
    let old = Volume::of(changes.iter().filter_map(|change| change.old.as_ref()));
    let new = Volume::of(changes.iter().filter_map(|change| change.new.as_ref()));
    if old.keys > 0
        && let Some(space) = store_space(client).await
    {
        warn_unless_it_fits(output, space, old, new);
    }
}

/// Warns before all keys with `prefix` are deleted.
pub(crate) async fn warn_about_deletion(client: &Client, output: &Output, prefix: &str) {
    // Measuring a prefix takes a scan, which is needless if all keys of the store fit once more.
    if let Some(space) = store_space(client).await
        && 2 * space.used_bytes + space.reserve_bytes > space.free_bytes
        && let Ok(usage) = client.usage(prefix).await
        && usage.total.keys > 0
    {
        let old = Volume { keys: usage.total.keys, bytes: usage.total.bytes };
        warn_unless_it_fits(output, space, old, Volume::default());
    }
}

fn warn_unless_it_fits(output: &Output, space: StoreSpace, old: Volume, new: Volume) {
    let has_several_batches = old.keys > bulk::CHANGES_MAX as u64 || old.bytes > bulk::BYTES as u64;
    let reserve_bytes = if has_several_batches { space.reserve_bytes } else { 0 };

    if new.stored_bytes() > space.free_bytes {
        output.note(
            "warning: an undo of this write will probably not fit into the store, and neither will the old \
             values, which will be dropped from the history. `balsa export` can save them beforehand",
        );
    } else if new.stored_bytes() + old.stored_bytes() + reserve_bytes > space.free_bytes {
        output.note(
            "warning: an undo of this write will probably not fit into the store. The old values stay in the \
             history, for `balsa export --at`, until further writes need their space",
        );
    }
}

/// Reads the store's space, which the response to an empty dry run has.
async fn store_space(client: &Client) -> Option<StoreSpace> {
    let mut body = BulkRequest::default();
    body.dry_run = true;
    let request = with_json(Method::POST, "/v1/bulk".to_owned(), Retry::Idempotent, &body).ok()?;
    tokio::time::timeout(TIMEOUT, client.write::<BulkAnswer>(&request)).await.ok()?.ok()?.space
}

/// A number of keys, and the size of their names and values.
#[derive(Clone, Copy, Default)]
struct Volume {
    keys: u64,
    bytes: u64,
}

impl Volume {
    fn of<'a>(items: impl Iterator<Item = &'a Item>) -> Volume {
        let mut volume = Volume::default();
        for item in items {
            let json_bytes = item.value.as_ref().map_or(0, |value| value.get().len());
            let raw_bytes = item.value_base64.as_ref().map_or(0, |text| text.len() / 4 * 3);
            volume.keys += 1;
            volume.bytes += (item.key.len() + json_bytes + raw_bytes) as u64;
        }
        volume
    }

    fn stored_bytes(self) -> u64 {
        let copies = if self.bytes <= self.keys * SMALL_VALUE_BYTES { 2 } else { 1 };
        copies * self.bytes + self.keys * KEY_OVERHEAD_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_values_count_twice() {
        let stored = |bytes| Volume { keys: 1, bytes }.stored_bytes() - KEY_OVERHEAD_BYTES;
        assert_eq!(stored(SMALL_VALUE_BYTES), 2 * SMALL_VALUE_BYTES);
        assert_eq!(stored(SMALL_VALUE_BYTES + 1), SMALL_VALUE_BYTES + 1);
    }
}
