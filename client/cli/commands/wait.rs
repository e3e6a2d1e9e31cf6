//! `balsa wait`: reads a key, and then watches it from the revision of that read, so that no change is
//! missed.

use crate::args::WaitArgs;
use crate::error::{CliError, is_rejection};
use crate::files::value;
use crate::output::Output;
use balsa_client::{Cause, Client, ReadError, WatchError, WatchEvent};
use balsa_wire::kv::Item;
use serde_json::value::RawValue;
use std::cell::RefCell;
use std::time::Duration;

pub(super) async fn wait(
    client: &Client,
    output: &Output,
    args: WaitArgs,
    timeout: Duration,
) -> Result<(), CliError> {
    let wanted = args.value.map(|value| value::json(&value, value::QUOTE_IT)).transpose()?;

    // The last connection error, or `None` while the key's state is known. When `balsa wait` times out, this
    // error distinguishes a cluster outage from a key that never met the awaited condition.
    let last_failure = RefCell::new(Some(Cause::Deadline));
    let waiting = until(client, &args.key, wanted.as_deref(), args.absent, &last_failure);
    let waited = tokio::time::timeout(timeout, waiting).await;
    if let (Err(_), Some(cause)) = (&waited, last_failure.take()) {
        return Err(ReadError { cause }.into());
    }

    match waited {
        Ok(found) => {
            if let Some(item) = found? {
                output.item(&item);
            }
            Ok(())
        }
        Err(_) => {
            let what = match (&wanted, args.absent) {
                (_, true) => "still exists",
                (Some(_), _) => "does not have that value",
                (None, _) => "does not exist",
            };
            let key = output.escaped(&args.key).into_owned();
            let more = "; use --timeout to wait longer";
            Err(CliError::Failed(format!("`{key}` {what} after {} s{more}", timeout.as_secs_f64())))
        }
    }
}

/// Returns whether the key has this value. Stored text also matches JSON that is spelled the same, such as
/// `5` or `true`.
fn has_value(item: &Item, wanted: &RawValue) -> bool {
    item.value.as_ref().is_some_and(|value| value.get() == wanted.get())
        || item.json::<String>().is_ok_and(|text| text == wanted.get())
}

/// Waits until the key exists, has the value `wanted`, or with `absent` is deleted. Returns the key's item at
/// that moment, or `None` if the key is absent.
async fn until(
    client: &Client,
    key: &str,
    wanted: Option<&RawValue>,
    absent: bool,
    last_failure: &RefCell<Option<Cause>>,
) -> Result<Option<Item>, CliError> {
    let is_awaited = |item: Option<&Item>| match (item, wanted) {
        (None, _) => absent,
        (Some(_), None) => !absent,
        (Some(item), Some(wanted)) => has_value(item, wanted),
    };

    loop {
        // The read is retried through an outage, because the caller limits the total time.
        let page = match client.range().start(key).end(format!("{key}\0")).page().await {
            Ok(page) => page,
            Err(error) if is_rejection(&error.cause) => return Err(error.into()),
            Err(error) => {
                last_failure.replace(Some(error.cause));
                continue;
            }
        };
        last_failure.take();

        let Some(page) = page else { continue };
        let item = page.items.into_iter().next();
        if is_awaited(item.as_ref()) {
            return Ok(item);
        }

        let mut watch = client.watch_key(key).from(page.revision + 1);
        loop {
            let event = watch.next().await;
            last_failure.replace(match &event {
                Err(WatchError::Failed(cause)) => Some(cause.clone()),
                _ => None,
            });

            let item = match event {
                Ok(WatchEvent::Put { item, .. }) => Some(item),
                Ok(WatchEvent::Delete { .. }) => None,
                Ok(WatchEvent::Progress { .. }) => continue,
                Err(_) => break, // the watch failed: start over by reading the key
            };
            if is_awaited(item.as_ref()) {
                return Ok(item);
            }
        }
    }
}
