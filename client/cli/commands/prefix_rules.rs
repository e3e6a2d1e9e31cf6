//! `balsa prefix`, and `balsa compact`, which spares the prefixes that keep their history.

use super::usage::{bytes, quota_use, render};
use crate::args::PrefixCommand;
use crate::error::CliError;
use crate::output::Output;
use crate::requests::revisions;
use balsa_client::Client;
use balsa_wire::prefixes::{EACH_FOLDER, PrefixRule, PrefixStatus, Prefixes};
use balsa_wire::time::format_exactly;
use balsa_wire::zone::TypedMoment;

pub(super) async fn run(client: &Client, output: &Output, command: PrefixCommand) -> Result<(), CliError> {
    match command {
        PrefixCommand::List => print_list(output, Prefixes { prefixes: client.prefixes().await? }),
        PrefixCommand::Put { prefix, max_bytes, max_keys, keep_history } => {
            let all = client.prefixes().await?;
            let status_of =
                |prefix: &str| all.iter().find(|status| status.prefix == prefix).cloned().unwrap_or_default();
            let old = status_of(&prefix);

            // The request replaces the whole quota, so it repeats a limit that no flag changes.
            let mut rule = PrefixRule::default();
            let has_own_quota = !old.inherited && old.max_bytes.or(old.max_keys).is_some();
            if has_own_quota || max_bytes.or(max_keys).is_some() {
                // A folder's own quota replaces the inherited one, so copy the other limit, even if the
                // folder is still empty.
                let is_folder = prefix.bytes().skip(1).filter(|byte| *byte == b'/').count() == 1;
                let quota = status_of(if is_folder && !has_own_quota { EACH_FOLDER } else { &prefix });
                rule.max_bytes = max_bytes.map_or(quota.max_bytes, |limit| limit.0);
                rule.max_keys = max_keys.map_or(quota.max_keys, |limit| limit.0);
            }
            rule.keep_history = keep_history.map_or(old.keep_history, |limit| limit.0);

            if rule == PrefixRule::default() {
                return change(client, output, &prefix, None).await;
            }

            // A node keeps the history if the request omits its limit, so `none` is sent as 0.
            rule.keep_history = rule.keep_history.or(old.keep_history.and(Some(0)));
            change(client, output, &prefix, Some(&rule)).await?;
        }
        PrefixCommand::Delete { prefix } => change(client, output, &prefix, None).await?,
    }
    Ok(())
}

/// Sets the rule of a prefix, or deletes it if `rule` is `None`.
async fn change(
    client: &Client,
    output: &Output,
    prefix: &str,
    rule: Option<&PrefixRule>,
) -> Result<(), CliError> {
    let changed = client.change_prefix_rule(prefix, rule).await?;

    let verb = match rule {
        Some(_) if changed.existed => "changed the rule of",
        Some(_) => "created the rule of",
        None if changed.existed => "deleted the rule of",
        None => "there is no rule for",
    };
    output.print_response(&changed, || format!("{verb} {}", output.escaped(prefix)));
    if let Some(warning) = &changed.warning {
        output.note(&format!("warning: {}", output.escaped(warning)));
    }
    Ok(())
}

fn print_list(output: &Output, all: Prefixes) {
    let row = |status: &PrefixStatus| {
        let kept = status.kept_bytes.zip(status.keep_history);
        let kept = kept.map(|(used, limit)| format!("{} of {}", bytes(output, used), bytes(output, limit)));
        let oldest = status.oldest_revision.map(|revision| match status.oldest_time_ms {
            Some(time_ms) => format!("revision {revision}, {}", format_exactly(time_ms)),
            None => format!("revision {revision}"),
        });
        let [bytes, keys] = quota_use(output, status);
        let source = status.inherited.then(|| EACH_FOLDER.to_owned());
        let cells = [Some(output.escaped(&status.prefix).into_owned()), bytes, keys, source, kept, oldest];
        Vec::from(cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())))
    };

    let head = ["prefix", "bytes", "keys", "quota from", "kept history", "readable from"];
    output.print_response(&all, || render(output, &head, all.prefixes.iter().map(row)));
    output.note_keys(
        all.prefixes.iter().filter(|status| status.counting && !status.inherited).map(|status| &status.prefix),
        "the existing keys are still being counted; for `*/`, that pauses while there are 10,000 top-level folders",
    );
}

pub(super) async fn compact(
    client: &Client,
    output: &Output,
    moment: TypedMoment,
    prefix: Option<&str>,
) -> Result<(), CliError> {
    let revision = revisions::resolve_typed(client, output, moment, prefix.unwrap_or_default()).await?;
    let compacted = match prefix {
        Some(prefix) => client.compact_including(prefix, revision).await?,
        None => client.compact(revision).await?,
    };
    output.compacted(&compacted);

    match client.prefixes().await {
        Ok(all) => report_kept_history(output, &all, prefix, revision),
        Err(error) => {
            output.note(&format!("warning: cannot list the prefixes that keep their history: {error}"))
        }
    }
    Ok(())
}

/// Says what a compaction to `revision` has done to each kept history. It has included only that of `prefix`.
fn report_kept_history(output: &Output, all: &[PrefixStatus], prefix: Option<&str>, revision: u64) {
    for status in all {
        let Some(oldest) = status.oldest_revision else { continue };
        let name = output.escaped(&status.prefix);
        if prefix == Some(status.prefix.as_str()) {
            output.note(&format!("`{name}` is readable from revision {oldest}, and its earlier kept history is discarded; the history of all other keys is compacted too"));
        } else if oldest < revision {
            output.note(&format!(
                "`{name}` keeps its earlier history; to discard that too, name it with --prefix"
            ));
        }
    }
}
