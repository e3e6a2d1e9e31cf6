//! `balsa undo`: turns its arguments into a set of revisions, which the node reverts batch by batch.
//!
//! A dry run comes first, so that an undo that lacks a permission, space or history fails before it writes.

use super::args::UndoArgs;
use super::batch::{print_applied, print_planned, warn_about_siblings};
use super::error::{CliError, require_response};
use super::output::Output;
use super::signals::ShutdownSignals;
use super::tree::DELIMITER;
use super::{hints, revisions};
use crate::Client;
use balsa_wire::history::{LeasedKeys, RevertAnswer, RevertRequest};
use balsa_wire::problem::{Code, Outcome};
use balsa_wire::revisions::Revisions;
use serde::Serialize;
use serde_json::json;
use std::collections::HashSet;
use std::time::{Duration, Instant};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The sum of the batches of a dry or a real run.
#[derive(Serialize, Default)]
struct Totals {
    put: usize,
    deleted: usize,
    already_reverted: usize,
    changed_since: usize,
    leased: usize,
    revision: u64,
    #[serde(skip_serializing_if = "Revisions::is_empty")]
    revisions: Revisions,
    /// The node lists a key once for each time that another client interrupted its changes.
    #[serde(skip)]
    changed_keys: HashSet<String>,
}

impl Totals {
    /// Adds a batch, and removes the keys from it that were listed before.
    fn add(&mut self, batch: &mut RevertAnswer) {
        batch.changed_since.retain(|key| self.changed_keys.insert(key.clone()));
        self.put += batch.put.len();
        self.deleted += batch.deleted.len();
        self.already_reverted += batch.already_reverted.len();
        self.changed_since += batch.changed_since.len();
        self.leased += batch.leased.len();
        self.revision = batch.revision;
        self.revisions.merge(&batch.revisions);
    }

    fn text(&self) -> String {
        let Totals { put, deleted, already_reverted, changed_since, leased, .. } = self;
        format!(
            "{put} put, {deleted} deleted; left alone: {changed_since} changed since, {leased} leased, {already_reverted} already reverted"
        )
    }
}

pub(super) async fn run(client: &Client, output: &Output, args: UndoArgs) -> Result<(), CliError> {
    let mut request = RevertRequest::default();
    (request.prefix, request.key) = (args.prefix.unwrap_or_default(), args.key);
    request.revisions = args.revision.iter().flat_map(|set| set.ranges().iter().cloned()).collect();
    if !request.revisions.is_empty() {
        return Undo { client, output, request }.revert(args.dry_run).await;
    }
    request.leased = LeasedKeys::Revert;
    request.revisions = match (args.to, &request.key) {
        (Some(to), _) => after(client, revisions::resolve_typed(client, output, to).await?).await?,
        (None, key) => last_change(client, output, key.as_deref().unwrap_or_default()).await?,
    };
    Undo { client, output, request }.restore(args.to.is_some(), args.dry_run).await
}

/// Returns the revisions after `revision`, which must exist.
async fn after(client: &Client, revision: u64) -> Result<Revisions, CliError> {
    client.revision_at(&revision.to_string()).await?;
    let newest = client.read::<balsa_wire::history::RevisionTime>("/v1/revision".to_owned()).await?.revision;
    Ok([revision + 1..=newest].into_iter().collect())
}

/// Returns the revision of a key's last change.
async fn last_change(client: &Client, output: &Output, key: &str) -> Result<Revisions, CliError> {
    let mut history = client.history_of_key(key);
    while let Some(page) = history.page().await? {
        if let Some(last) = page.revisions.first() {
            return Ok([last.revision..=last.revision].into_iter().collect());
        }
    }
    Err(no_change(output, key))
}

fn no_change(output: &Output, key: &str) -> CliError {
    let mut why = format!("there is no change to `{}` in the retained history", output.escaped(key));
    if key.ends_with(DELIMITER) {
        why += &format!(
            "; for a folder, use `balsa undo{} --to WHEN`, or --revision",
            hints::prefix_option(output, key)
        );
    }
    CliError::Failed(why)
}

struct Undo<'a> {
    client: &'a Client,
    output: &'a Output,
    request: RevertRequest,
}

impl Undo<'_> {
    /// Runs `undo --revision`.
    async fn revert(&self, dry_run: bool) -> Result<(), CliError> {
        let (output, mut related) = (self.output, Revisions::default());
        let preview = self.preview(|batch| {
            related.merge(&batch.related);
            !dry_run || list_keys(output, batch, true)
        });
        let planned = preview.await?;
        if dry_run {
            output.note(&format!("nothing was changed; without --dry-run: {}", planned.text()));
        } else {
            let totals = self.apply(|batch| list_keys(output, batch, false)).await?;
            output.print_response(&totals, || format!("{}; revision {}", totals.text(), totals.revision));
            hints::how_to_undo(output, "to undo this", &totals.revisions, &self.request.prefix);
        }
        if !related.is_empty() {
            let purpose = format!(
                "warning: this is only a part of an operation, which seems to include {related}; to undo the rest"
            );
            related.merge(&self.request.revisions);
            hints::how_to_undo(output, &purpose, &related, &self.request.prefix);
        }
        Ok(())
    }

    /// Runs `undo KEY` and `undo --to`.
    async fn restore(mut self, has_target: bool, dry_run: bool) -> Result<(), CliError> {
        let (output, mut put, mut deleted, mut writes) = (self.output, Vec::new(), Vec::new(), 0);
        let preview = self.preview(|batch| {
            put.append(&mut batch.put);
            deleted.append(&mut batch.deleted);
            writes += batch.writes.unwrap_or_default();
            true
        });
        let leased = preview.await?.leased;
        match self.request.key.clone() {
            Some(key) if writes == 0 && key.ends_with(DELIMITER) => return Err(no_change(output, &key)),
            Some(key) if leased > 0 => {
                output.note("the key had a TTL or lease; it is restored without one and will not expire");
                self.request.leased = LeasedKeys::Recreate;
                self.preview(|_| true).await?;
                put.push(key);
            }
            Some(_) => {}
            None => {
                if leased > 0 {
                    output.note(&format!("{leased} deleted keys had a TTL or lease, and are not restored"));
                }
                deleted.sort_unstable();
                warn_about_siblings(output, &self.request.prefix, deleted.iter().map(String::as_str));
            }
        }
        if has_target && writes > 0 {
            output.note(&format!("this reverts {writes} later writes, whoever made them"));
        }
        if dry_run {
            put.sort_unstable();
            print_planned(output, put.iter().map(String::as_str), deleted.iter().map(String::as_str));
            return Ok(());
        }
        let totals = self.apply(|_| true).await?;
        output
            .warn_about(totals.changed_keys.iter(), "left alone, because somebody wrote it during the undo");
        print_applied(output, totals.put, totals.deleted, &totals.revisions);
        if self.request.key.is_none() {
            hints::how_to_undo(output, "to undo this", &totals.revisions, &self.request.prefix);
        }
        Ok(())
    }

    /// Makes a dry run, and passes each batch to `visit` until that returns `false`.
    async fn preview(&self, mut visit: impl FnMut(&mut RevertAnswer) -> bool) -> Result<Totals, CliError> {
        let (mut request, mut totals) = (self.request.clone(), Totals::default());
        request.dry_run = true;
        while !request.revisions.is_empty() {
            let mut batch =
                self.client.revert(&request).await.map_err(|error| self.explain(require_response(error)))?;
            totals.add(&mut batch);
            request.cursor = batch.cursor.take();
            if !visit(&mut batch) || request.cursor.is_none() {
                break;
            }
        }
        Ok(totals)
    }

    /// Reverts all batches, and passes each to `visit`. A signal stops the undo after the current batch.
    async fn apply(&self, mut visit: impl FnMut(&RevertAnswer) -> bool) -> Result<Totals, CliError> {
        let (mut request, mut totals) = (self.request.clone(), Totals::default());
        let (mut signals, mut reported) = (ShutdownSignals::listen()?, Instant::now());
        while !request.revisions.is_empty() {
            let mut batch = match signals.finish(self.client.revert(&request)).await {
                Some(Ok(batch)) => batch,
                Some(Err(error)) if error.outcome() == Outcome::NotApplied && totals.revisions.is_empty() => {
                    return Err(self.explain(error.into()));
                }
                Some(Err(error)) => {
                    let is_known = error.outcome() == Outcome::NotApplied;
                    return Err(self.stopped(&totals, is_known, self.explain(error.into())));
                }
                None => return Err(self.stopped(&totals, false, CliError::interrupted())),
            };
            totals.add(&mut batch);
            visit(&batch);
            request.cursor = batch.cursor;
            if request.cursor.is_none() {
                break;
            }
            if signals.was_received() {
                return Err(self.stopped(&totals, true, CliError::interrupted()));
            }
            if reported.elapsed() >= PROGRESS_INTERVAL {
                self.output.note(&format!("so far: {}", totals.text()));
                reported = Instant::now();
            }
        }
        Ok(totals)
    }

    /// Reports an undo that ended early. `is_known` is false if one more batch may have been applied.
    fn stopped(&self, totals: &Totals, is_known: bool, why: CliError) -> CliError {
        self.output.note(&format!("stopped after {}. Run the command again to continue", totals.text()));
        hints::how_to_undo_part(self.output, &totals.revisions, is_known, &self.request.prefix);
        CliError::Indeterminate(Box::new(why))
    }

    /// Prints what the user can do about an error.
    fn explain(&self, error: CliError) -> CliError {
        let (output, RevertRequest { revisions, prefix, key, .. }) = (self.output, &self.request);
        match error.problem() {
            Some(problem) if problem.status == 403 && prefix.is_empty() && key.is_none() => {
                output.note(
                    "add --prefix with a folder that you may read and write; `balsa whoami` lists them",
                );
            }
            Some(problem) if problem.code == Code::StorageFull => {
                let before = revisions.ranges().first().map_or(0, |first| first.start() - 1);
                hints::how_to_export(output, key.as_ref().unwrap_or(prefix), before);
            }
            Some(problem) if problem.status == 400 && problem.detail.contains("unknown field") => {
                output.note("this undo needs nodes of 0.4 or later; until they are upgraded, use the balsa of their version");
            }
            _ => {}
        }
        error
    }
}

/// Prints the keys that are left alone, and in a dry run also the others. Returns `false` if the output is closed.
fn list_keys(output: &Output, batch: &RevertAnswer, dry_run: bool) -> bool {
    let mut lists = vec![("changed", &batch.changed_since), ("leased", &batch.leased)];
    if dry_run {
        lists.extend([("put", &batch.put), ("delete", &batch.deleted)]);
    }
    lists.into_iter().all(|(what, keys)| {
        keys.iter().all(|key| {
            output.line(&output.render(&json!({ what: key }), || format!("{what} {}", output.text(key))))
        })
    })
}
