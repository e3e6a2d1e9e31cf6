//! `balsa range`, `balsa clear` and `balsa delete-prefix`.

use crate::args::{DeletePrefixArgs, RangeArgs};
use crate::error::CliError;
use crate::output::Output;
use crate::output::hints::UndoHint;
use crate::process::signals::Signals;
use crate::requests::{kept_history, revisions, undo_space};
use balsa_client::{Client, DeleteRange, Range};
use balsa_wire::problem::Outcome;
use balsa_wire::revisions::Revisions;
use balsa_wire::txn::RangeDeleteAnswer;

/// The maximum number of keys that `range` requests in one page.
const PAGE_KEYS_MAX: u32 = 1_000;
/// The number of keys that `delete-prefix --dry-run` lists.
const PREVIEW_KEYS: u32 = 10;
const TO_RESTORE: &str = "to restore the keys";

/// Prints a range of keys, fetching the results page by page.
pub(super) async fn range(client: &Client, output: &Output, args: RangeArgs) -> Result<(), CliError> {
    let mut request = client.range();
    let prefix = args.prefix.or(args.prefix_option);
    if let Some(prefix) = &prefix {
        check_within(prefix, args.start.iter().chain(&args.end).map(String::as_str))?;
        request = request.prefix(prefix);
    }
    let has_bounds = args.start.is_some() || args.end.is_some();
    if let Some(start) = args.start {
        request = request.start(start);
    }
    if let Some(end) = args.end {
        request = request.end(end);
    }

    let at =
        revisions::resolve_if_given(client, output, args.revision, prefix.as_deref().unwrap_or_default());
    if let Some(revision) = at.await? {
        request = request.revision(revision);
    }
    if args.desc {
        request = request.descending();
    }
    if args.stale {
        request = request.stale();
    }

    if args.count {
        output.count(request.count().await?);
        return Ok(());
    }

    if args.keys {
        request = request.keys_only();
    }
    let wanted = args.limit.unwrap_or(u64::MAX);
    request = request.limit(u32::try_from(wanted).unwrap_or(u32::MAX).min(PAGE_KEYS_MAX));

    let mut left = wanted;
    while let Some(mut page) = request.page().await? {
        page.items.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        left -= page.items.len() as u64;
        let is_open = output.items(&page.items, args.keys, if args.null { "\0" } else { "\n" });
        if left == 0 || !is_open {
            break;
        }
    }

    if let Some(prefix) = prefix.filter(|prefix| left == wanted && !prefix.is_empty() && !has_bounds) {
        output.no_key_with(&prefix);
    }
    Ok(())
}

/// Deletes all keys, and prints the command that brings them back.
pub(super) async fn clear(client: &Client, output: &Output) -> Result<(), CliError> {
    undo_space::warn_about_deletion(client, output, "").await;
    let done = client.clear().await?;
    output.cleared(&done);

    if done.deleted > 0 {
        let revisions = Revisions::from_iter([done.revision..=done.revision]);
        UndoHint::new(client, output, "").print(TO_RESTORE, &revisions);
        kept_history::warn_about_overflow(client, output, "").await;
    }
    Ok(())
}

/// Deletes the keys with a prefix, or those of them between two bounds. A dry run only counts them and lists
/// the first few.
pub(super) async fn delete_prefix(
    client: &Client,
    output: &Output,
    args: DeletePrefixArgs,
) -> Result<(), CliError> {
    let DeletePrefixArgs { prefix, start, end, dry_run } = args;
    let start = start.unwrap_or_else(|| prefix.clone());
    let (keys, deletion) = match &end {
        Some(end) => {
            check_bounds(&prefix, &start, end)?;
            (client.range().start(&start).end(end), client.delete_range(&start, end))
        }
        None => {
            // Only a whole prefix can be measured.
            undo_space::warn_about_deletion(client, output, &prefix).await;
            (client.range().prefix(&prefix), client.delete_prefix(&prefix))
        }
    };

    if dry_run {
        return preview_deletion(output, keys).await;
    }

    let undo = UndoHint::new(client, output, &prefix);
    let done = delete_batches(deletion, undo).await?;
    output.range_deleted(&done);
    if done.deleted == 0 && end.is_none() {
        output.no_key_with(&prefix);
    }

    undo.print(TO_RESTORE, &done.revisions);
    if done.deleted > 0 {
        kept_history::warn_about_overflow(client, output, &prefix).await;
    }
    Ok(())
}

/// Rejects bounds that are out of order, or that could reach keys without the prefix.
fn check_bounds(prefix: &str, start: &str, end: &str) -> Result<(), CliError> {
    check_within(prefix, [start, end])?;
    if start >= end {
        let why = format!("no key can be in this range; --end must sort after `{start}`");
        return Err(CliError::Usage(why));
    }
    Ok(())
}

fn check_within<'a>(prefix: &str, bounds: impl IntoIterator<Item = &'a str>) -> Result<(), CliError> {
    match bounds.into_iter().find(|bound| !bound.starts_with(prefix)) {
        Some(bound) => Err(CliError::Usage(format!(
            "--start and --end take whole keys, but `{bound}` lacks the prefix `{prefix}`"
        ))),
        None => Ok(()),
    }
}

async fn preview_deletion(output: &Output, keys: Range) -> Result<(), CliError> {
    let count = keys.clone().count().await?;
    let first_page = keys.keys_only().limit(PREVIEW_KEYS).page().await?;

    let shown = first_page.map(|page| page.items).unwrap_or_default();
    output.items(&shown, true, "\n");
    let remark = if count > shown.len() as u64 { "; only the first ones are listed" } else { "" };
    output.note(&format!("{count} keys would be deleted{remark}"));
    Ok(())
}

/// Deletes a range batch by batch. A signal stops the deletion after the current batch, so that its undo is
/// exact.
async fn delete_batches(request: DeleteRange, undo: UndoHint<'_>) -> Result<RangeDeleteAnswer, CliError> {
    let mut signals = Signals::for_shutdown()?;
    let mut total = RangeDeleteAnswer::default();
    loop {
        let result = signals.finish(request.next_batch(&mut total)).await;
        match result {
            Some(Ok(())) if total.cursor.is_none() => return Ok(total),
            Some(Ok(())) if signals.was_received() => {
                return Err(stopped(undo, &total, true, CliError::interrupted()));
            }
            Some(Ok(())) => {}
            Some(Err(error)) => {
                let is_known = error.outcome() == Outcome::NotApplied;
                if is_known && total.deleted == 0 {
                    return Err(error.into());
                }
                return Err(stopped(undo, &total, is_known, error.into_partial().into()));
            }
            // A second signal has abandoned the batch.
            None => return Err(stopped(undo, &total, false, CliError::interrupted())),
        }
    }
}

/// Reports a deletion that ended early. `is_known` is false if it may have deleted more than `total`.
fn stopped(undo: UndoHint<'_>, total: &RangeDeleteAnswer, is_known: bool, why: CliError) -> CliError {
    if total.deleted > 0 {
        let at_least = if is_known { "" } else { "at least " };
        undo.output.note(&format!(
            "stopped after deleting {at_least}{} keys. To continue, run the command again",
            total.deleted
        ));
    }
    undo.print_for_part(&total.revisions, is_known);
    CliError::Indeterminate(Box::new(why))
}
