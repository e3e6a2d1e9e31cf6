//! `balsa apply --commit`: the record of a commit, and the changes that others have made since the previous one.

use crate::args::Hazard;
use crate::error::CliError;
use crate::files::exclude::Exclusions;
use crate::files::mistakes::NAMES_SHOWN;
use crate::files::plan::FilePlan;
use crate::files::value::json_item;
use crate::output::Output;
use crate::requests::batch::Change;
use crate::requests::commits::{self, Record};
use crate::requests::keys::{self, is_same};
use balsa_client::Client;
use serde_json::value::to_raw_value;

/// Returns the change that records a commit together with a plan.
pub(super) async fn record(
    client: &Client,
    plan: &FilePlan,
    commit: &str,
    exclude: &[String],
) -> Result<Change, CliError> {
    let key = commits::key_of(&plan.prefix);
    if key.starts_with(&plan.prefix) {
        return Err(CliError::Usage(format!(
            "--commit needs the key `{key}`, which must be outside the prefix"
        )));
    }

    let old = client.get(&key).await?;
    let version = old.as_ref().map_or(0, |old| old.version) + 1;
    let created = plan.changes.iter().filter(|change| change.old.is_none()).count();
    let keys = plan.keys_unchanged_after(u64::MAX) + created - plan.deleted().count();
    let value = to_raw_value(&Record { commit: commit.to_owned(), version, keys, exclude: exclude.to_vec() });
    let value = value.map_err(|error| CliError::Failed(error.to_string()))?;
    Ok(Change { new: Some(json_item(key.clone(), value)), key, old })
}

/// Returns a hazard if a plan would revert changes made since the commit that `record` replaces.
pub(super) async fn overwrites(
    client: &Client,
    output: &Output,
    plan: &FilePlan,
    record: &Change,
) -> Result<Option<(Hazard, String)>, CliError> {
    let Some(item) = record.old.as_ref().filter(|_| !plan.changes.is_empty()) else { return Ok(None) };
    let hazard = |why: String| Ok(Some((Hazard::Overwrite, output.escaped(&why).into_owned())));

    // An undo without a prefix restores the record too, and leaves no trace of the last commit's revision.
    let Some(last) = Record::of(item) else {
        let change = describe(client, &record.key).await?;
        return hazard(format!(
            "the last commit is unknown, because its record was changed, as by an undo: {change}"
        ));
    };

    let changed = changed_keys(client, plan, &last, item.revision).await?;
    if changed.is_empty() {
        return Ok(None);
    }

    let mut names = Vec::new();
    for key in changed.iter().take(NAMES_SHOWN) {
        names.push(describe(client, key).await?);
    }
    if changed.len() > names.len() {
        names.push(format!("and {} more", changed.len() - names.len()));
    }
    let (commit, names) = (last.commit, names.join(", "));
    hazard(format!("this would revert changes since commit {commit}: {names}. Make the file agree with them"))
}

/// Returns the keys of a plan's changes that are no longer as the last commit has left them, at `revision`.
async fn changed_keys<'a>(
    client: &Client,
    plan: &'a FilePlan,
    last: &Record,
    revision: u64,
) -> Result<Vec<&'a str>, CliError> {
    let then = match keys::read(client, &plan.prefix, Some(revision)).await {
        Ok((items, _)) => Some(items),
        Err(error) if error.problem().is_some_and(|problem| problem.oldest_revision.is_some()) => None,
        Err(error) => return Err(error),
    };

    // Without the history, only the number of untouched keys shows that none was deleted.
    let may_lack_keys = plan.keys_unchanged_after(revision) < last.keys;

    let has_changed =
        |change: &&Change| match (&change.old, then.as_ref().map(|items| items.get(&change.key))) {
            (Some(now), Some(Some(then))) => !is_same(now, then),
            (Some(now), _) => now.revision > revision,
            (None, Some(then)) => then.is_some_and(|then| then.lease.is_none()),
            (None, None) => may_lack_keys,
        };
    let excluded = Exclusions::new(&plan.prefix, &last.exclude)?;
    let is_foreign = |change: &&Change| excluded.covers_key(&change.key) || has_changed(change);
    Ok(plan.changes.iter().filter(is_foreign).map(|change| change.key.as_str()).collect())
}

/// Names a key with the author of its last change.
async fn describe(client: &Client, key: &str) -> Result<String, CliError> {
    let page = client.history_of_key(key).page().await?;
    let author = page.and_then(|page| page.revisions.into_iter().next()?.author);
    Ok(match author {
        Some(author) => format!("`{key}` by {author}"),
        None => format!("possibly `{key}`, which the history does not cover"),
    })
}
