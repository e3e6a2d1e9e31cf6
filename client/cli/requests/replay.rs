//! The replay of past changes through a watch.

use crate::error::CliError;
use balsa_client::{Watch, WatchError, WatchEvent};

/// Calls `add` for each change of a watch up to revision `newest`, oldest first. Returns `true` if part of that
/// history was compacted.
pub(crate) async fn replay(
    new_watch: impl Fn() -> Watch,
    newest: u64,
    mut add: impl FnMut(WatchEvent),
) -> Result<bool, CliError> {
    let mut from = 1;
    'again: while from <= newest {
        let mut watch = new_watch().from(from).until(newest);
        loop {
            match watch.next().await {
                Ok(WatchEvent::Progress { revision }) if revision >= newest => break 'again,
                Ok(WatchEvent::Progress { .. }) => {}
                Ok(event) => add(event),
                Err(WatchError::Compacted { oldest_revision }) if from <= oldest_revision => {
                    from = oldest_revision + 1;
                    continue 'again;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(from > 1)
}
