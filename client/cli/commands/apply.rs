//! `balsa apply` and `balsa import`, which write a file's keys.

mod commit;

use crate::args::{ApplyArgs, Hazard, ImportArgs};
use crate::error::CliError;
use crate::files::line_diff;
use crate::files::plan::FilePlan;
use crate::files::source::{Leased, Mode};
use crate::output::Output;
use crate::output::hints::UndoHint;
use crate::process::signals::Signals;
use crate::requests::batch::{Change, Writer, into_batches, print_applied, print_planned};
use crate::requests::quota_plan::QuotaPlan;
use crate::requests::{kept_history, undo_space};
use balsa_client::{Client, WriteError};
use balsa_wire::bulk::Unchanged;
use balsa_wire::problem::{Code, Outcome};
use balsa_wire::revisions::Revisions;
use std::collections::VecDeque;

/// The maximum number of times that a write is repeated because excluded keys have changed.
const ATTEMPTS_MAX: u32 = 10;

pub(super) async fn apply(client: &Client, output: &Output, args: ApplyArgs) -> Result<(), CliError> {
    let plan = FilePlan::read(client, output, &args.prefix, &args.file, &args.source, Mode::APPLY).await?;
    let writer = Writer { client, output, operation: "apply" };
    let record = match &args.commit {
        Some(commit) => Some(commit::record(client, &plan, commit, &args.source.exclude).await?),
        None => None,
    };
    let may_split = args.hazards.contains(&Hazard::Batches);
    let job = Job { writer, plan: &plan, record: record.as_ref(), is_guarded: true, may_split };

    // The differences are printed even if a check fails, so its error is returned only after them.
    let checked = async {
        if let Some(reviewed) = args.if_revision {
            plan.check_unchanged_since(client, reviewed).await?;
        }
        check_plan(&plan, &args.hazards)?;
        if let Some(record) = &record {
            let overwrites = commit::overwrites(client, output, &plan, record).await?;
            Hazard::reject(Vec::from_iter(overwrites), &args.hazards, "allow").map_err(CliError::Usage)?;
        }
        if args.dry_run { job.preview().await } else { job.check().await }
    };
    let checked = checked.await;

    // A rejection may be due to a wrong prefix or file, whose values do not belong in a log.
    let hide_values =
        line_diff::hides_values(output, args.hide_values) || checked.is_err() || plan.lacks_input();
    if !line_diff::print_changes(output, &plan.changes, &plan.excluded, hide_values) {
        return Err(CliError::Failed("the differences cannot be printed, so nothing was written".to_owned()));
    }
    let batches = checked?;

    undo_space::warn_about_changes(client, output, &plan.changes).await;
    if args.dry_run {
        if !plan.changes.is_empty() {
            line_diff::explain_hidden_values(output, args.hide_values);
        }
        let deleted = plan.deleted().count();
        let put = plan.changes.len() - deleted;
        output.note(&format!("nothing was changed; without --dry-run: {put} put, {deleted} deleted"));
        return Ok(());
    }
    job.run(batches).await
}

pub(super) async fn import(client: &Client, output: &Output, args: ImportArgs) -> Result<(), CliError> {
    let leased = if args.include_leased { Leased::Included } else { Leased::Skipped };
    let mode = Mode { prune: args.prune, leased };
    let plan = FilePlan::read(client, output, &args.prefix, &[args.file], &args.source, mode).await?;
    if args.dry_run {
        let put = plan.changes.iter().filter(|change| change.new.is_some()).map(|change| change.key.as_str());
        print_planned(output, put, plan.deleted());
    }
    check_plan(&plan, &args.hazards)?;
    undo_space::warn_about_changes(client, output, &plan.changes).await;

    let job = Job {
        writer: Writer { client, output, operation: "import" },
        plan: &plan,
        record: None,
        is_guarded: false,
        may_split: true,
    };
    if args.dry_run {
        return job.preview().await.map(drop);
    }

    // A single batch is atomic, so only several need a check that prevents a partial import.
    let batches = into_batches(&plan.changes);
    if batches.len() > 1 {
        job.check().await?;
    }
    job.run(batches).await
}

/// Fails if a plan would lose excluded data, or has hazards that are not `allowed`.
pub(super) fn check_plan(plan: &FilePlan, allowed: &[Hazard]) -> Result<(), CliError> {
    plan.excluded.check(&plan.changes)?;
    Hazard::reject(plan.hazards(), allowed, "allow").map_err(CliError::Usage)
}

/// Returns whether a batch was rejected for its size, and has halves that may pass.
fn needs_split(batch: &[&Change], error: &WriteError) -> bool {
    error.cause().code() == Some(Code::TooLarge) && batch.len() > 1
}

/// The writing of a plan's changes.
struct Job<'a> {
    writer: Writer<'a>,
    plan: &'a FilePlan,
    /// The record of the commit, which is written with the last change.
    record: Option<&'a Change>,
    /// Whether any change to an unleased key of the prefix is a conflict, even if the plan does not change
    /// that key.
    is_guarded: bool,
    /// Whether the changes may take several revisions.
    may_split: bool,
}

/// The part of a job that has been applied.
struct Progress {
    revisions: Revisions,
    /// The number of changes that have been applied.
    done: usize,
    /// The total number of changes.
    all: usize,
}

impl<'a> Job<'a> {
    /// Returns the batches, unless the cluster would reject one of them.
    async fn check(&self) -> Result<VecDeque<Vec<&'a Change>>, CliError> {
        let batches = into_batches(self.plan.changes.iter().chain(self.record));
        if batches.len() > 1 && !self.may_split {
            return Err(self.too_large());
        }

        let mut quotas = QuotaPlan::default();
        for batch in &batches {
            match self.writer.dry_run(batch).await {
                Ok(effects) => quotas.add(&effects)?,
                // The real run halves such a batch.
                Err(error) if needs_split(batch, &error) && self.may_split => {}
                Err(error) if needs_split(batch, &error) => return Err(self.too_large()),
                Err(error) if error.outcome() == Outcome::NotApplied => {
                    return Err(self.explain(batch, error.into()));
                }
                // A dry run writes nothing, even if its response is lost.
                Err(error) => return Err(CliError::Write(WriteError::NotApplied(error.cause().clone()))),
            }
        }
        Ok(batches)
    }

    /// Checks a dry run, which needs no write permission: the CI job of a pull request has a reader's token.
    async fn preview(&self) -> Result<VecDeque<Vec<&'a Change>>, CliError> {
        match self.check().await {
            Err(error) if error.is_denial() => {
                self.writer.output.note(&format!("the real run would be denied: {error}"));
                Ok(VecDeque::new())
            }
            batches => batches,
        }
    }

    /// Writes the batches in order. A signal stops the job after the current batch, so that its undo is
    /// exact.
    async fn run(&self, mut pending: VecDeque<Vec<&Change>>) -> Result<(), CliError> {
        let Writer { client, output, .. } = self.writer;
        let (all, deleted) = (self.plan.changes.len(), self.plan.deleted().count());
        if pending.len() > 1 {
            output.note(&format!(
                "these {all} changes do not fit in one transaction, so they are applied in several batches"
            ));
        }

        let mut progress = Progress { revisions: Revisions::default(), done: 0, all };
        let mut signals = Signals::for_shutdown()?;
        while let Some(mut batch) = pending.pop_front() {
            match signals.finish(self.write(&batch, progress.revisions.last())).await {
                Some(Ok(revision)) => {
                    progress.revisions.insert(revision);
                    progress.done += batch.len();
                    if !pending.is_empty() && signals.was_received() {
                        return Err(self.stopped(&progress, true, CliError::interrupted()));
                    }
                }
                // A node may have lower limits than the defaults that the batches were made for.
                Some(Err(CliError::Write(error))) if needs_split(&batch, &error) => {
                    if !self.may_split {
                        return Err(self.too_large());
                    }
                    pending.push_front(batch.split_off(batch.len() / 2));
                    pending.push_front(batch);
                }
                Some(Err(error)) => {
                    let is_in_doubt =
                        matches!(&error, CliError::Write(error) if error.outcome() != Outcome::NotApplied);
                    return Err(self.stopped(&progress, !is_in_doubt, self.explain(&batch, error)));
                }
                None => {
                    let why = CliError::Indeterminate(Box::new(CliError::interrupted()));
                    return Err(self.stopped(&progress, false, why));
                }
            }
        }

        let revisions = &progress.revisions;
        print_applied(output, all - deleted, deleted, revisions);
        if all > 0 {
            self.undo_hint().print("to undo this", revisions);
            kept_history::warn_about_overflow(client, output, &self.plan.prefix).await;
        }
        self.check_afterwards(revisions).await
    }

    /// Reports a job that ended early. `is_known` is false if one more batch may have been applied.
    fn stopped(&self, progress: &Progress, is_known: bool, why: CliError) -> CliError {
        self.undo_hint().print_for_part(&progress.revisions, is_known);
        if progress.done == 0 {
            return why;
        }

        // The message drops "not applied", because the outcome of one batch is not that of the command.
        let why = match why {
            CliError::Write(error) if is_known => error.cause().to_string(),
            other => other.to_string(),
        };
        CliError::PartiallyApplied { done: progress.done, all: progress.all, why }
    }

    fn undo_hint(&self) -> UndoHint<'_> {
        let Writer { client, output, .. } = self.writer;
        UndoHint { all_or_nothing: self.is_guarded, ..UndoHint::new(client, output, &self.plan.prefix) }
    }

    /// Names the key that an error is about. The node names it only by its position.
    fn explain(&self, batch: &[&Change], error: CliError) -> CliError {
        let at = error.problem().and_then(|problem| problem.path.as_ref()?.split('/').nth(2)?.parse().ok());
        if let Some(change) = at.and_then(|at: usize| batch.get(at)) {
            let output = self.writer.output;
            output.note(&format!("the key `{}` cannot be written", output.escaped(&change.key)));
        }
        error
    }

    /// Writes one batch, and returns its revision. `previous` is the revision of the batch before it.
    async fn write(&self, batch: &[&Change], previous: Option<u64>) -> Result<u64, CliError> {
        let Job { writer, plan, .. } = self;

        // After the first batch, the keys differ from the plan because of this job's own writes.
        let expects_plan = self.is_guarded && previous.is_none();
        match self.write_bulk(batch, previous).await? {
            Some(revision) => Ok(revision),
            None if expects_plan => {
                let key = plan.first_changed_key(writer.client, None).await.ok().flatten();
                Err(self.conflict(key))
            }
            None => Err(self.conflict(None)),
        }
    }

    /// Writes one batch as a bulk write. Returns its revision, or `None` on a conflict.
    async fn write_bulk(&self, batch: &[&Change], previous: Option<u64>) -> Result<Option<u64>, CliError> {
        let Job { writer, plan, .. } = self;
        let unchanged = |since| self.is_guarded.then(|| Unchanged { prefix: plan.prefix.clone(), since });
        let mut written = writer.write(batch, unchanged(previous.unwrap_or(plan.revision))).await?;
        if !self.is_guarded || plan.excluded.is_empty() {
            return Ok(written);
        }

        // The cluster's condition includes the excluded keys. If only they have changed, the write is
        // repeated with a newer revision.
        for attempt in 1..=ATTEMPTS_MAX {
            if written.is_some() {
                break;
            }

            let page = writer.client.range().prefix(&plan.prefix).keys_only().limit(1).page().await?;
            let newest = page.map_or(0, |page| page.revision);
            if previous.is_none() && plan.first_changed_key(writer.client, Some(newest)).await?.is_some() {
                break;
            }

            // The last attempt relies on `check_afterwards`, so that a busy neighbour cannot prevent the
            // write.
            let condition = if attempt < ATTEMPTS_MAX { unchanged(newest) } else { None };
            written = writer.write(batch, condition).await?;
        }
        Ok(written)
    }

    /// Reports a concurrent write that the conditions could not cover because of excluded keys.
    async fn check_afterwards(&self, revisions: &Revisions) -> Result<(), CliError> {
        if self.plan.excluded.is_empty() || !self.is_guarded {
            return Ok(());
        }

        // Any other write has left a gap in the revisions since the read.
        let last = revisions.last().unwrap_or(self.plan.revision);
        if (self.plan.revision + 1..=last).all(|revision| revisions.contains(revision)) {
            return Ok(());
        }

        let why = match self.plan.first_key_changed_by_others(self.writer.client, revisions).await {
            Ok(None) => return Ok(()),
            Ok(Some(key)) => format!("somebody else changed `{key}` at the same time"),
            Err(error) => format!("other writes cannot be ruled out: {error}"),
        };
        let message = format!("the changes were applied, but {why}; run the command again");
        Err(CliError::Indeterminate(Box::new(CliError::Failed(message))))
    }

    fn conflict(&self, key: Option<String>) -> CliError {
        let key = key.map_or_else(|| "one of the keys".to_owned(), |key| format!("`{key}`"));
        CliError::Failed(format!("somebody else changed {key} meanwhile: try again"))
    }

    fn too_large(&self) -> CliError {
        let changes = self.plan.changes.len();
        CliError::Failed(format!(
            "nothing was written: these {changes} changes do not fit in one revision, which holds 10,000 changes or about \
             3 MiB. Split the file, or add --allow batches to write them in several"
        ))
    }
}
