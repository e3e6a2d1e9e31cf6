//! `balsa apply` and `balsa import`, which write a file's keys. `apply` fails where `import` only warns.

use crate::cli::args::{ApplyArgs, Hazard, ImportArgs, prefix};
use crate::cli::error::CliError;
use crate::cli::files::line_diff;
use crate::cli::files::plan::Plan;
use crate::cli::files::source::{Leased, Mode};
use crate::cli::output::hints::UndoHint;
use crate::cli::output::{Output, name};
use crate::cli::process::signals::Signals;
use crate::cli::requests::batch::{self, Change, Writer, print_applied, print_planned, warn_about_siblings};
use crate::cli::requests::quota_plan::QuotaPlan;
use crate::cli::requests::{kept_history, undo_space};
use crate::{Client, WriteError};
use balsa_wire::bulk::{self, Unchanged};
use balsa_wire::problem::{Code, Outcome};
use balsa_wire::revisions::Revisions;
use std::collections::VecDeque;

/// How often a write is repeated because excluded keys have changed.
const ATTEMPTS_MAX: u32 = 10;

pub(super) async fn apply(client: &Client, output: &Output, args: ApplyArgs) -> Result<(), CliError> {
    let check = |hazards: Vec<(Hazard, String)>| match hazards
        .iter()
        .find(|(hazard, _)| !args.allow.contains(hazard))
    {
        Some((hazard, why)) => Err(CliError::Usage(format!(
            "{why}; nothing was written. If that is intended, add --allow {}",
            name(hazard)
        ))),
        None => Ok(()),
    };
    check(Vec::from_iter(prefix::hazard(&args.prefix)))?;
    let mode = Mode { hide_values: args.hide_values, ..Mode::APPLY };
    let plan = Plan::read(client, output, &args.prefix, &args.file, &args.source, mode).await?;
    let writer = Writer::new(client, output, "apply").await?;
    let job = Job { writer, plan: &plan, is_guarded: true, may_split: args.allow.contains(&Hazard::Batches) };
    let checked = async {
        if let Some(reviewed) = args.if_revision {
            plan.check_unchanged_since(client, reviewed).await?;
        }
        plan.excluded.check(&plan.changes)?;
        check(plan.hazards())?;
        match job.check().await {
            // The job of a pull request previews its changes with a reader's token.
            Err(error) if args.dry_run && is_denied(&error) => {
                output.note(&format!("warning: the real run would be denied: {error}"));
                Ok(VecDeque::new())
            }
            batches => batches,
        }
    };

    // A rejection may be due to a wrong prefix or file, whose values do not belong in a log.
    let checked = checked.await;
    let hide_values = args.hide_values || checked.is_err() || plan.may_lose_secrets;
    if !line_diff::print_changes(output, &plan.changes, &plan.excluded, hide_values) {
        return Err(CliError::Failed("the differences cannot be printed, so nothing was written".to_owned()));
    }
    let batches = checked?;
    undo_space::warn_about_changes(client, output, &plan.changes).await;
    if args.dry_run {
        let (all, deleted) = (plan.changes.len(), plan.deleted().count());
        output.note(&format!(
            "nothing was changed; without --dry-run: {} put, {deleted} deleted",
            all - deleted
        ));
        return Ok(());
    }
    job.run(batches).await
}

pub(super) async fn import(client: &Client, output: &Output, args: ImportArgs) -> Result<(), CliError> {
    let leased = if args.skip_leased { Leased::Skipped } else { Leased::Included };
    let mode = Mode { prune: args.prune, leased, hide_values: false };
    let plan = Plan::read(client, output, &args.prefix, &[args.file], &args.source, mode).await?;
    plan.warn_about_hazards(output);
    warn_about_siblings(output, &plan.prefix, plan.deleted());
    undo_space::warn_about_changes(client, output, &plan.changes).await;
    let job = Job {
        writer: Writer::new(client, output, "import").await?,
        plan: &plan,
        is_guarded: false,
        may_split: true,
    };
    let keeps_excluded = plan.excluded.check(&plan.changes);
    if args.dry_run {
        let put = plan.changes.iter().filter(|change| change.new.is_some()).map(|change| change.key.as_str());
        print_planned(output, put, plan.deleted());
        // Readers have always had this preview.
        if let Err(error) = keeps_excluded.and(job.check().await) {
            output.note(&format!("warning: the import would fail: {}", output.escaped(&error.to_string())));
        }
        return Ok(());
    }

    keeps_excluded?;
    let batches = job.writer.split(&plan.changes);
    if batches.len() > 1 && job.writer.has_bulk {
        job.check().await?;
    }
    job.run(batches).await
}

fn is_denied(error: &CliError) -> bool {
    error.problem().is_some_and(|problem| matches!(problem.status, 401 | 403))
}

/// The writing of a plan's changes.
struct Job<'a> {
    writer: Writer<'a>,
    plan: &'a Plan,
    /// Whether any change to an unleased key of the prefix is a conflict, even if the plan does not change
    /// that key.
    is_guarded: bool,
    /// Whether the changes may take several revisions.
    may_split: bool,
}

impl<'a> Job<'a> {
    /// Returns the batches, unless the cluster would reject one of them.
    async fn check(&self) -> Result<VecDeque<Vec<&'a Change>>, CliError> {
        let batches = self.writer.split(&self.plan.changes);
        if batches.len() > 1 && !self.may_split {
            return Err(self.too_large());
        }
        let mut quotas = QuotaPlan::default();
        for part in &batches {
            match self.writer.check(part).await {
                Err(error) if error.cause().code() == Some(Code::TooLarge) && part.len() > 1 => {
                    if !self.may_split {
                        return Err(self.too_large());
                    }
                }
                Err(error) if error.outcome() == Outcome::NotApplied => {
                    return Err(self.explain(part, error.into()));
                }
                Err(error) => return Err(CliError::Write(WriteError::NotApplied(error.cause().clone()))),
                Ok(effects) => quotas.add(&effects)?,
            }
        }
        Ok(batches)
    }

    async fn run(&self, mut left: VecDeque<Vec<&Change>>) -> Result<(), CliError> {
        let Writer { client, output, .. } = self.writer;
        let undo =
            UndoHint { all_or_nothing: self.is_guarded, ..UndoHint::new(client, output, &self.plan.prefix) };
        let all = left.iter().map(Vec::len).sum();
        let deleted = left.iter().flatten().filter(|change| change.new.is_none()).count();
        if left.len() > 1 {
            output.note(&format!(
                "these {all} changes do not fit in one transaction, so they are applied in several batches"
            ));
        }
        let (mut revisions, mut done, mut signals) = (Revisions::default(), 0, Signals::for_shutdown()?);
        while let Some(mut part) = left.pop_front() {
            let (why, is_known) = match signals.finish(self.write(&part, revisions.last())).await {
                Some(Ok(revision)) => {
                    revisions.insert(revision);
                    done += part.len();
                    if left.is_empty() || !signals.was_received() {
                        continue;
                    }
                    (CliError::interrupted(), true)
                }
                Some(Err(CliError::Write(error)))
                    if error.cause().code() == Some(Code::TooLarge) && part.len() > 1 =>
                {
                    if !self.may_split {
                        return Err(self.too_large());
                    }
                    left.push_front(part.split_off(part.len() / 2));
                    left.push_front(part);
                    continue;
                }
                Some(Err(error)) => {
                    let is_known =
                        !matches!(&error, CliError::Write(error) if error.outcome() != Outcome::NotApplied);
                    (self.explain(&part, error), is_known)
                }
                None => (CliError::Indeterminate(Box::new(CliError::interrupted())), false),
            };
            undo.print_for_part(&revisions, is_known);
            if done == 0 {
                return Err(why);
            }

            // The outcome of one batch is not that of the command.
            let why = match why {
                CliError::Write(error) if is_known => error.cause().to_string(),
                other => other.to_string(),
            };
            return Err(CliError::PartiallyApplied { done, all, why });
        }
        print_applied(output, all - deleted, deleted, &revisions);
        undo.print("to undo this", &revisions);
        if !revisions.is_empty() {
            kept_history::warn_about_overflow(client, output, &self.plan.prefix).await;
        }
        self.check_afterwards(&revisions).await
    }

    /// Names the key that an error is about. The node names it only by its position.
    fn explain(&self, part: &[&Change], error: CliError) -> CliError {
        let at = error.problem().and_then(|problem| problem.path.as_ref()?.split('/').nth(2)?.parse().ok());
        if let Some(change) = at.and_then(|at: usize| part.get(at)) {
            let output = self.writer.output;
            output.note(&format!("the key `{}` cannot be written", output.escaped(&change.key)));
        }
        error
    }

    /// Writes one batch, and returns its revision. `previous` is the revision of the batch before it.
    async fn write(&self, part: &[&Change], previous: Option<u64>) -> Result<u64, CliError> {
        let Job { writer, plan, is_guarded, .. } = self;
        let written = if writer.has_bulk {
            let unchanged = |since| is_guarded.then(|| Unchanged { prefix: plan.prefix.clone(), since });
            let mut written = writer.bulk(part, unchanged(previous.unwrap_or(plan.revision))).await;
            // The cluster's condition includes the excluded keys. If only they have changed, it is repeated
            // with a newer revision. The last attempt relies on `check_afterwards` instead, so that a busy
            // neighbour cannot prevent the write.
            for attempt in 1..=ATTEMPTS_MAX {
                if !matches!(written, Ok(None)) || !is_guarded || plan.excluded.is_empty() {
                    break;
                }
                let now = writer
                    .client
                    .range()
                    .prefix(&plan.prefix)
                    .keys_only()
                    .limit(1)
                    .page()
                    .await?
                    .map_or(0, |page| page.revision);
                if previous.is_none() && plan.first_changed_key(writer.client, Some(now)).await?.is_some() {
                    break;
                }
                written = writer.bulk(part, unchanged(now).filter(|_| attempt < ATTEMPTS_MAX)).await;
            }
            written
        } else if *is_guarded && previous.is_none() {
            if let Some(key) = self.plan.first_changed_key(self.writer.client, None).await? {
                return Err(self.conflict(Some(key)));
            }
            writer.transact(part, &plan.unleased).await
        } else {
            writer.small(part).await
        };
        match written? {
            Some(revision) => Ok(revision),
            None if *is_guarded && previous.is_none() => {
                Err(self.conflict(self.plan.first_changed_key(self.writer.client, None).await.ok().flatten()))
            }
            None => Err(self.conflict(None)),
        }
    }

    /// Reports a concurrent write that the conditions of a transaction could not cover.
    async fn check_afterwards(&self, revisions: &Revisions) -> Result<(), CliError> {
        let before = revisions.ranges().first().map(|first| first.start() - 1);
        if self.writer.has_bulk && self.plan.excluded.is_empty()
            || !self.is_guarded
            || before.is_none_or(|before| before == self.plan.revision)
        {
            return Ok(());
        }
        let why = match self.plan.first_changed_key(self.writer.client, before).await {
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
        let limit = if self.writer.has_bulk {
            "which holds 10,000 changes or about 3 MiB. Split the file".to_owned()
        } else {
            format!(
                "which holds {} changes or about 1 MiB below feature level {level}. Once all nodes are upgraded, run `balsa \
                 feature-level {level}`, which rules out a rollback to 0.3",
                batch::TXN_OPS_MAX,
                level = bulk::FEATURE_LEVEL
            )
        };
        CliError::Failed(format!(
            "nothing was written: these {changes} changes do not fit in one revision, {limit}, or add --allow batches to write them \
             in several"
        ))
    }
}
