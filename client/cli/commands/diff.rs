//! `balsa diff`: compares keys with other keys, an earlier revision, a file or another cluster.

use crate::args::DiffArgs;
use crate::args::prefix::DELIMITER;
use crate::connection::context_file;
use crate::error::CliError;
use crate::files::exclude::Exclusions;
use crate::files::line_diff;
use crate::files::plan::FilePlan;
use crate::files::source::Mode;
use crate::output::Output;
use crate::requests::keys::{self, Items};
use crate::requests::{batch, identity, revisions};
use balsa_client::Client;
use std::collections::BTreeSet;

/// The exit code if there are differences.
const DIFFERENT: u8 = 1;

/// Prints the differences, and returns the exit code.
pub(super) async fn run(client: &Client, output: &Output, args: DiffArgs) -> Result<u8, CliError> {
    let differ = match (&args.file[..], &args.against) {
        ([_, ..], _) => with_files(client, output, &args).await,
        (_, Some(other)) => with_cluster(client, output, other, &args).await,
        _ => with_keys(client, output, &args).await,
    };
    match differ {
        Ok(false) => Ok(0),
        Ok(true) => {
            line_diff::explain_hidden_values(output, args.hide_values);
            Ok(DIFFERENT)
        }
        Err(error @ CliError::Usage(_)) => Err(error),
        // Exit code 1 means that there are differences, so no error may use it.
        Err(error) => Err(CliError::Indeterminate(Box::new(error))),
    }
}

/// Prints the changes that `balsa apply` would make.
async fn with_files(client: &Client, output: &Output, args: &DiffArgs) -> Result<bool, CliError> {
    let plan = FilePlan::read(client, output, &args.a, &args.file, &args.source, Mode::APPLY).await?;
    if let Err(error) = super::apply::check_plan(&plan, &[]) {
        output.note(&format!("`balsa apply` would fail: {}", output.escaped(&error.to_string())));
    }
    if plan.changes.is_empty() {
        return Ok(false);
    }

    let hide_values = line_diff::hides_values(output, args.hide_values) || plan.lacks_input();
    line_diff::print_changes(output, &plan.changes, &plan.excluded, hide_values);
    output.note(&format!(
        "to apply only while the stored keys are unchanged (edits of the file are not detected), add --if-revision {}",
        plan.revision
    ));
    Ok(true)
}

/// Prints the changes that would make the keys equal to those of another cluster.
async fn with_cluster(
    client: &Client,
    output: &Output,
    other: &str,
    args: &DiffArgs,
) -> Result<bool, CliError> {
    let other = context_file::connect(other, client.timeout())?;
    if let Some(mismatch) = identity::mismatch(&other).await {
        return Err(CliError::Usage(format!("--against: {mismatch}")));
    }

    // Comparing keys with themselves would falsely confirm that two clusters are equal.
    let own_id = client.status().await?.cluster;
    let other_id = other.status().await?.cluster;
    let other_name = args.b.as_deref().unwrap_or(&args.a);
    if own_id == other_id && other_name == args.a && args.revision.is_none() {
        return Err(CliError::Usage(
            "both sides are the same cluster; check --context and BALSA_ENDPOINTS".to_owned(),
        ));
    }

    let [mut own, mut theirs] = read_sides([client, &other], output, args).await?;
    let leased = own.iter().chain(&theirs).filter(|(_, item)| item.lease.is_some());
    let leased: BTreeSet<String> = leased.map(|(name, _)| name.clone()).collect();
    output.note_keys(&leased, "not compared, because of a TTL or lease");

    // Name the keys of both sides as they are named in this cluster.
    for side in [&mut own, &mut theirs] {
        let compared = std::mem::take(side).into_iter().filter(|(name, _)| !leased.contains(name));
        *side = compared.map(|(name, item)| (format!("{}{name}", args.a), item)).collect();
    }

    let changes = batch::changes(own, theirs);
    line_diff::print_changes(
        output,
        &changes,
        &exclusions(args)?,
        line_diff::hides_values(output, args.hide_values),
    );
    Ok(!changes.is_empty())
}

/// Prints the differences between two keys or folders of this cluster, or two revisions of one.
async fn with_keys(client: &Client, output: &Output, args: &DiffArgs) -> Result<bool, CliError> {
    let [old, new] = read_sides([client, client], output, args).await?;
    let other = args.b.as_deref().unwrap_or(&args.a);
    let excluded = exclusions(args)?;
    let hides_all = line_diff::hides_values(output, args.hide_values);

    let mut differ = false;
    for key in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
        let sides = [old.get(key), new.get(key)];
        if matches!(sides, [Some(one), Some(two)] if keys::is_same(one, two)) {
            continue;
        }
        differ = true;
        let hide_values = hides_all || excluded.hides(&format!("{}{key}", args.a), sides);
        if !output.line(&line_diff::describe(output, &format!("{other}{key}"), sides, hide_values)) {
            break;
        }
    }
    Ok(differ)
}

/// Returns the exclusions below the prefix A. A pattern that repeats the prefix B applies there too.
fn exclusions(args: &DiffArgs) -> Result<Exclusions, CliError> {
    let typed = &args.source.exclude;
    let below_b = typed.iter().filter_map(|pattern| pattern.strip_prefix(args.b.as_deref()?));
    let below_a = below_b.map(|name| format!("{}{name}", args.a));
    Exclusions::new(&args.a, &Vec::from_iter(below_a.chain(typed.iter().cloned())))
}

/// Reads A with the first client and B with the second, without the excluded keys.
async fn read_sides(clients: [&Client; 2], output: &Output, args: &DiffArgs) -> Result<[Items; 2], CliError> {
    let other = args.b.as_deref().unwrap_or(&args.a);
    if args.a.ends_with(DELIMITER) != other.ends_with(DELIMITER) {
        return Err(CliError::Usage("a key and a folder cannot be compared".to_owned()));
    }

    let at = revisions::resolve_if_given(clients[0], output, args.revision, &args.a).await?;
    let mut sides = [read_side(clients[0], &args.a, at).await?, read_side(clients[1], other, None).await?];
    if sides.iter().all(Items::is_empty) {
        let why = "neither side has such a key; the name of a folder ends with a slash";
        return Err(CliError::Usage(why.to_owned()));
    }

    for prefix in [&args.a, other] {
        let excluded = Exclusions::new(prefix, &args.source.exclude)?;
        for side in &mut sides {
            side.retain(|name, _| !excluded.covers_name(name));
        }
    }
    Ok(sides)
}

/// Reads a single key, or all keys in a folder. The map's keys are relative to `name`.
async fn read_side(client: &Client, name: &str, revision: Option<u64>) -> Result<Items, CliError> {
    if !name.ends_with(DELIMITER) {
        let mut request = client.get(name);
        if let Some(revision) = revision {
            request = request.at_revision(revision);
        }
        return Ok(request.await?.into_iter().map(|item| (String::new(), item)).collect());
    }

    let (items, _) = keys::read(client, name, revision).await?;
    Ok(items.into_iter().map(|(key, item)| (key[name.len()..].to_owned(), item)).collect())
}
