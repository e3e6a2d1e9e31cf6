//! The times and authors of revisions: resolving a time to a revision, and `balsa history` for a prefix.

use super::commits;
use crate::args::HistoryArgs;
use crate::error::CliError;
use crate::output::Output;
use balsa_client::{Client, ReadError};
use balsa_wire::history::{RevisionSummary, RevisionTime};
use balsa_wire::percent::encode_segment;
use balsa_wire::time::{Moment, format_exactly};
use balsa_wire::zone::TypedMoment;
use serde::Serialize;
use tokio::sync::OnceCell;

const UNKNOWN: &str = "unknown";

/// A line of `balsa history` for a prefix.
#[derive(Serialize)]
struct Row<'a> {
    #[serde(flatten)]
    summary: &'a RevisionSummary,
    #[serde(skip_serializing_if = "Option::is_none")]
    commit: Option<&'a String>,
}

/// Looks up a moment. If the common history does not reach it, tries the history that is kept for `key`,
/// which may be a prefix.
pub(crate) async fn find(client: &Client, moment: Moment, key: &str) -> Result<RevisionTime, ReadError> {
    let is_gone =
        |error: &ReadError| error.cause.problem().is_some_and(|problem| problem.oldest_revision.is_some());
    match client.revision_at(&moment.to_string()).await {
        Err(common) if is_gone(&common) && !key.is_empty() => {
            let target = format!(
                "/v1/revision?at={}&key={}",
                encode_segment(&moment.to_string()),
                encode_segment(key)
            );
            // If the caller may not read the key, the first error is the relevant one.
            client.read(target).await.map_err(|kept| if is_gone(&kept) { kept } else { common })
        }
        found => found,
    }
}

/// Returns the revision at a moment. For a time, says which revision that is.
async fn resolve(client: &Client, output: &Output, moment: Moment, key: &str) -> Result<u64, CliError> {
    if let Moment::Revision(revision) = moment {
        return Ok(revision);
    }

    let found = find(client, moment, key).await?;
    output.note(&format!(
        "using revision {} ({}), the newest at {moment}",
        found.revision,
        time(found.time_ms)
    ));
    Ok(found.revision)
}

/// Resolves the moment of a destructive command. If the local zone would select another revision, prompts or
/// warns first.
pub(crate) async fn resolve_typed(
    client: &Client,
    output: &Output,
    mut typed: TypedMoment,
    key: &str,
) -> Result<u64, CliError> {
    if let Some(local) = typed.local {
        let at = async |moment: Moment| find(client, moment, key).await.ok().map(|found| found.revision);
        if at(local).await == at(typed.utc).await {
            typed.local = None;
        }
    }

    let moment = typed.choose().map_err(CliError::Usage)?;
    resolve(client, output, moment, key).await
}

/// Resolves an optional argument like [`resolve`].
pub(crate) async fn resolve_if_given(
    client: &Client,
    output: &Output,
    moment: Option<Moment>,
    key: &str,
) -> Result<Option<u64>, CliError> {
    match moment {
        Some(moment) => resolve(client, output, moment, key).await.map(Some),
        None => Ok(None),
    }
}

/// Prints one line for each revision that changed keys with `prefix`.
pub(crate) async fn list(
    client: &Client,
    output: &Output,
    prefix: &str,
    args: &HistoryArgs,
) -> Result<(), CliError> {
    let mut history = client.history_of_prefix(prefix);
    if let Some(since) = args.since {
        history = history.since(&since.to_string());
    }
    if args.deletes {
        history = history.deletes();
    }

    let limit = args.limit.unwrap_or(usize::MAX);
    let mut shown = 0;
    let mut compacted = None;
    let commits = OnceCell::new();
    while let Some(page) = history.page().await? {
        let commits = commits.get_or_init(|| commits::by_revision(client, prefix)).await;
        for summary in page.revisions.iter().take(limit - shown) {
            let row = Row { summary, commit: commits.get(&summary.revision) };
            if !output.line(&output.render(&row, || line(output, &row))) {
                return Ok(());
            }
            shown += 1;
        }
        if shown == limit {
            return Ok(());
        }
        compacted = page.compacted;
    }

    if let Some(revision) = compacted {
        output.note(&format!("the changes up to revision {revision} were compacted"));

        // The rules only add notes, so a failure to read them is ignored.
        for status in client.prefixes().await.unwrap_or_default() {
            let has_earlier_changes = status.oldest_revision.is_some_and(|oldest| oldest < revision);
            if has_earlier_changes && status.prefix.starts_with(prefix) {
                let name = output.escaped(&status.prefix);
                output.note(&format!("`{name}` keeps earlier changes; to see them, name it with --prefix"));
            }
        }
    } else if shown == 0 {
        output.note("there are no such changes");
    }
    Ok(())
}

fn line(output: &Output, Row { summary, commit }: &Row<'_>) -> String {
    let RevisionSummary { revision, time_ms, author, put, deleted, keys } = summary;
    let counts = match (put, deleted) {
        (_, 0) => format!("{put} put"),
        (0, _) => format!("{deleted} deleted"),
        _ => format!("{put} put, {deleted} deleted"),
    };
    let more = if put + deleted > keys.len() as u64 { " ..." } else { "" };

    let author = commits::with_author(author.as_deref().unwrap_or(UNKNOWN), *commit);
    let author = output.escaped(&author);
    let keys = output.escaped(&keys.join(" ")).into_owned();
    format!("{revision}\t{}\t{author}\t{counts}\t{keys}{more}", time(*time_ms))
}

fn time(unix_ms: Option<u64>) -> String {
    unix_ms.map_or(UNKNOWN.to_owned(), format_exactly)
}
