//! `balsa undo`: turns its arguments into a set of revisions, which the node reverts batch by batch.
//!
//! A dry run comes first, so that an undo that lacks a permission, space or history fails before it writes.

use crate::args::UndoArgs;
use crate::args::prefix::DELIMITER;
use crate::error::CliError;
use crate::output::hints::UndoHint;
use crate::output::{Output, hints};
use crate::process::signals::Signals;
use crate::requests::batch::{print_applied, print_planned};
use crate::requests::quota_plan::QuotaPlan;
use crate::requests::{kept_history, revisions};
use balsa_client::{Cause, Client, ReadError, WriteError};
use balsa_wire::history::{Denial, RevisionTime, UndoAnswer, UndoRequest};
use balsa_wire::problem::{Code, Outcome, Problem};
use balsa_wire::revisions::Revisions;
use balsa_wire::time::Moment;
use serde::Serialize;
use serde_json::json;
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
    /// In a dry run, the first access error that the real run would get.
    #[serde(skip)]
    denied: Option<Denial>,
    /// The keys that count in `changed_since`.
    #[serde(skip)]
    changed_keys: Vec<String>,
}

impl Totals {
    fn add(&mut self, batch: &mut UndoAnswer) {
        self.changed_keys.extend_from_slice(&batch.changed_since);
        self.put += batch.put.len();
        self.deleted += batch.deleted.len();
        self.already_reverted += batch.already_reverted.len();
        self.changed_since += batch.changed_since.len();
        self.leased += batch.leased.len();
        self.revision = batch.revision;
        self.denied = self.denied.take().or(batch.denied.take());
        self.revisions.merge(&batch.revisions);
    }

    fn is_empty(&self) -> bool {
        self.put + self.deleted + self.already_reverted + self.changed_since + self.leased == 0
    }

    fn text(&self) -> String {
        let Totals { put, deleted, already_reverted, changed_since, leased, .. } = self;
        format!(
            "{put} put, {deleted} deleted; left alone: {changed_since} changed since, {leased} leased, {already_reverted} already reverted"
        )
    }
}

pub(super) async fn run(client: &Client, output: &Output, args: UndoArgs) -> Result<(), CliError> {
    let mut request = UndoRequest::default();
    request.prefix = args.prefix.unwrap_or_default();
    request.key = args.key;
    request.all_or_nothing = args.all_or_nothing;
    request.cursor = args.cursor;
    request.revisions = args.revision.iter().flat_map(|set| set.ranges().iter().cloned()).collect();
    if !request.revisions.is_empty() {
        return Undo { client, output, request, is_relative: false }.revert(args.dry_run).await;
    }

    // Without `--revision`, the revisions to revert follow from the history.
    request.revisions = match (args.to, &request.key) {
        (Some(to), key) => {
            let key = key.as_ref().unwrap_or(&request.prefix);
            let target = revisions::resolve_typed(client, output, to, key).await?;
            revisions_after(client, target, key).await?
        }
        (None, key) => last_change(client, output, key.as_deref().unwrap_or_default()).await?,
    };
    Undo { client, output, request, is_relative: true }.restore(args.to.is_some(), args.dry_run).await
}

/// Returns the revisions after `revision`, at which `key` must be readable.
async fn revisions_after(client: &Client, revision: u64, key: &str) -> Result<Revisions, CliError> {
    revisions::find(client, Moment::Revision(revision), key).await?;
    let newest = client.read::<RevisionTime>("/v1/revision".to_owned()).await?.revision;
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
    request: UndoRequest,
    /// Whether the same arguments may select other revisions later.
    is_relative: bool,
}

impl Undo<'_> {
    /// Runs `undo --revision`.
    async fn revert(&self, dry_run: bool) -> Result<(), CliError> {
        let output = self.output;
        let lists_keys = dry_run || self.request.all_or_nothing;
        let mut related = Revisions::default();
        let preview = self.preview(dry_run, |batch| {
            related.merge(&batch.related);
            !lists_keys || list_keys(output, batch, dry_run)
        });
        let planned = preview.await;
        if let Err(error) = &planned
            && error.problem().is_some_and(|problem| problem.code == Code::Compacted)
            && self.request.key.is_none()
        {
            kept_history::suggest_undo(self.hint(), &self.request.revisions).await;
        }

        let planned = planned?;
        if planned.is_empty() && self.request.cursor.is_none() {
            return Err(self.no_such_change());
        }
        if self.request.all_or_nothing && planned.changed_since + planned.leased > 0 {
            return Err(incomplete());
        }

        if dry_run {
            output.note(&format!("nothing was changed; without --dry-run: {}", planned.text()));
        } else {
            let totals = self.apply(|batch| list_keys(output, batch, false)).await?;
            output.print_response(&totals, || format!("{}; revision {}", totals.text(), totals.revision));
            self.hint().print("to undo this", &totals.revisions);
        }

        if !related.is_empty() {
            self.hint().print_for_related(&related, &self.request.revisions);
        }
        Ok(())
    }

    /// Runs `undo KEY` and `undo --to`.
    async fn restore(mut self, has_target: bool, dry_run: bool) -> Result<(), CliError> {
        let output = self.output;
        let mut plan = self.plan(dry_run).await?;
        match self.request.key.clone() {
            Some(key) if plan.writes.unwrap_or_default() == 0 && key.ends_with(DELIMITER) => {
                return Err(no_change(output, &key));
            }
            // A key that the user has named is reverted even if it had a lease.
            Some(_) if !plan.leased.is_empty() => {
                self.request.include_leased = true;
                plan = self.plan(dry_run).await?;
                if !plan.put.is_empty() {
                    output.note("the key had a TTL or lease, which is not restored; unless it has one now, it will not expire");
                }
            }
            Some(_) => {}
            None if plan.writes.unwrap_or_default() == 0 && self.is_prefix_unused().await? => {
                return Err(self.no_such_change());
            }
            None => {
                output.note_keys(
                    &plan.leased,
                    "left alone because of a TTL or lease; `balsa undo KEY` reverts such a key",
                );
            }
        }

        let UndoAnswer { put, deleted, writes, .. } = plan;
        let writes = writes.unwrap_or_default();
        if has_target && writes > 0 && !(put.is_empty() && deleted.is_empty()) {
            let (noun, pronoun) = if writes == 1 { ("write", "it") } else { ("writes", "them") };
            output.note(&format!("this reverts {writes} later {noun}, whoever made {pronoun}"));
        }
        if dry_run {
            print_planned(output, put.iter().map(String::as_str), deleted.iter().map(String::as_str));
            return Ok(());
        }

        let totals = self.apply(|_| true).await?;
        if self.request.key.is_some() && totals.changed_since > 0 {
            return Err(CliError::Failed(
                "somebody else changed the key meanwhile, so it was left alone".to_owned(),
            ));
        }
        output.note_keys(&totals.changed_keys, "left alone, because somebody wrote it during the undo");
        print_applied(output, totals.put, totals.deleted, &totals.revisions);
        if self.request.key.is_none() {
            self.hint().print("to undo this", &totals.revisions);
        }
        Ok(())
    }

    /// Returns the sorted keys and the number of writes of a whole dry run.
    async fn plan(&self, dry_run: bool) -> Result<UndoAnswer, CliError> {
        let mut plan = UndoAnswer::default();
        self.preview(dry_run, |batch| {
            plan.put.append(&mut batch.put);
            plan.deleted.append(&mut batch.deleted);
            plan.leased.append(&mut batch.leased);
            *plan.writes.get_or_insert(0) += batch.writes.unwrap_or_default();
            true
        })
        .await?;
        plan.put.sort_unstable();
        plan.deleted.sort_unstable();
        Ok(plan)
    }

    /// Makes a dry run, and passes each batch to `visit` until that returns `false`. A missing permission is
    /// only a warning if `is_final`, because no real run follows.
    async fn preview(
        &self,
        is_final: bool,
        mut visit: impl FnMut(&mut UndoAnswer) -> bool,
    ) -> Result<Totals, CliError> {
        let mut request = self.request.clone();
        request.dry_run = true;
        request.all_or_nothing = false;

        let mut totals = Totals::default();
        let mut quotas = QuotaPlan::default();
        let mut drops_history_to = None;
        while !request.revisions.is_empty() {
            let mut batch = self.client.undo(&request).await.map_err(|error| match error {
                WriteError::NotApplied(_) => self.explain(error.into()),
                // A dry run writes nothing.
                WriteError::Applied(cause) | WriteError::Unknown(cause) => ReadError { cause }.into(),
            })?;

            totals.add(&mut batch);
            quotas.add(&batch.quotas)?;
            drops_history_to = drops_history_to.max(batch.drops_history_to);
            request.cursor = batch.cursor.take();
            if !visit(&mut batch) || request.cursor.is_none() {
                break;
            }
        }

        match totals.denied.take() {
            Some(Denial { detail, .. }) if is_final => {
                self.output.note(&format!("the real run would be denied: {detail}"))
            }
            Some(denial) => return Err(self.explain(denied(denial))),
            None => {}
        }

        if let Some(revision) = drops_history_to {
            self.output.note(&format!(
                "warning: the store is short of space, so this undo makes the cluster drop the history before revision \
                 {revision}. Earlier changes can then no longer be undone or exported"
            ));
        }
        Ok(totals)
    }

    /// Returns whether the request has a prefix without any keys, which suggests a typo.
    async fn is_prefix_unused(&self) -> Result<bool, CliError> {
        let prefix = &self.request.prefix;
        let mut keys = self.client.range().prefix(prefix).keys_only().limit(1);
        Ok(!prefix.is_empty() && keys.page().await?.is_none_or(|page| page.items.is_empty()))
    }

    fn no_such_change(&self) -> CliError {
        let keys = match &self.request.key {
            Some(key) => format!("`{key}`"),
            None => format!("a key that starts with `{}`", self.request.prefix),
        };
        CliError::Failed(format!("none of these revisions has changed {keys}"))
    }

    /// Reverts all batches, and passes each to `visit`. A signal stops the undo after the current batch.
    async fn apply(&self, mut visit: impl FnMut(&UndoAnswer) -> bool) -> Result<Totals, CliError> {
        let mut request = self.request.clone();
        let mut totals = Totals::default();
        let mut signals = Signals::for_shutdown()?;
        let mut reported = Instant::now();

        while !request.revisions.is_empty() {
            let mut batch = match signals.finish(self.client.undo(&request)).await {
                Some(Ok(batch)) => batch,
                // Nothing has been written, so the outcome of this batch is that of the command.
                Some(Err(error)) if error.outcome() == Outcome::NotApplied && totals.revisions.is_empty() => {
                    return Err(self.explain(error.into()));
                }
                Some(Err(error)) if error.cause().code() == Some(Code::Compacted) => {
                    return Err(self.lost_history(&totals, error));
                }
                Some(Err(error)) => {
                    let is_known = error.outcome() == Outcome::NotApplied;
                    return Err(self.stopped(
                        &request,
                        &totals,
                        is_known,
                        self.explain(error.into_partial().into()),
                    ));
                }
                // A second signal has abandoned the batch.
                None => return Err(self.stopped(&request, &totals, false, CliError::interrupted())),
            };

            totals.add(&mut batch);
            visit(&batch);
            request.cursor = batch.cursor;
            if request.cursor.is_none() {
                break;
            }

            if signals.was_received() {
                return Err(self.stopped(&request, &totals, true, CliError::interrupted()));
            }
            if reported.elapsed() >= PROGRESS_INTERVAL {
                self.output.note(&format!("so far: {}", totals.text()));
                reported = Instant::now();
            }
        }
        Ok(totals)
    }

    fn hint(&self) -> UndoHint<'_> {
        UndoHint {
            all_or_nothing: self.request.all_or_nothing,
            ..UndoHint::new(self.client, self.output, &self.request.prefix)
        }
    }

    /// Reports an undo that ended before the batch `next`. `is_known` is false if that may have been applied.
    fn stopped(&self, next: &UndoRequest, totals: &Totals, is_known: bool, why: CliError) -> CliError {
        let target = match &next.cursor {
            _ if self.is_relative => format!(" with --to {}", self.revision_before()),
            // A new start would restore a key again that another client has deleted since its batch.
            Some(cursor) => format!(" with --cursor {cursor}"),
            None => String::new(),
        };
        self.output
            .note(&format!("stopped after {}. To continue, run the command again{target}", totals.text()));
        self.hint().print_for_part(&totals.revisions, is_known);
        CliError::Indeterminate(Box::new(why))
    }

    /// Reports an undo whose history was compacted after its first batch.
    fn lost_history(&self, totals: &Totals, error: WriteError) -> CliError {
        self.output.note(&format!(
            "stopped after {}. This undo cannot continue, because its history was compacted meanwhile, by \
             request or to make room for other writes. `balsa export --from` reads the other keys from a backup",
            totals.text()
        ));
        CliError::Indeterminate(Box::new(ReadError { cause: error.cause().clone() }.into()))
    }

    fn revision_before(&self) -> u64 {
        self.request.revisions.ranges().first().map_or(0, |first| first.start() - 1)
    }

    /// Prints advice for an error.
    fn explain(&self, error: CliError) -> CliError {
        let output = self.output;
        let UndoRequest { prefix, key, .. } = &self.request;
        match error.problem() {
            Some(problem) if problem.status == 403 && prefix.is_empty() && key.is_none() => {
                output.note(
                    "add --prefix with a folder that you may read and write; `balsa whoami` lists them",
                );
            }
            Some(problem) if problem.code == Code::Compacted && key.is_none() => {
                output.note(
                    "if `balsa prefix list` shows a prefix that keeps its history, name it with --prefix",
                );
            }
            Some(problem) if problem.code == Code::StorageFull => {
                hints::how_to_export(output, key.as_ref().unwrap_or(prefix), self.revision_before());
            }
            _ => {}
        }
        error
    }
}

fn incomplete() -> CliError {
    let why = "nothing was reverted, because the listed keys have changed since, or have a lease. First undo the later changes, which \
               `balsa history` shows, or leave out --all-or-nothing to revert the other keys";
    CliError::Failed(why.to_owned())
}

/// Returns the error that a dry run has predicted.
fn denied(Denial { code, detail }: Denial) -> CliError {
    let about = balsa_wire::problem::all_codes().find(|about| about.code == code);
    let (status, title) = about.map_or((403, ""), |about| (about.status, about.title));

    // `Code` has no variants for access errors, so the code goes into the problem's type.
    let kind = format!("urn:balsa:problem:{code}");
    let outcome = Some(Outcome::NotApplied);
    let problem =
        Problem { kind, status, title: title.to_owned(), outcome, ..Problem::new(Code::Other, detail) };
    WriteError::NotApplied(Cause::Problem(Box::new(problem))).into()
}

/// Prints the keys that are left alone, and in a dry run also the others. Returns `false` if the output is
/// closed.
fn list_keys(output: &Output, batch: &UndoAnswer, dry_run: bool) -> bool {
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
