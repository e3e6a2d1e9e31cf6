//! `balsa history` and `balsa diff`: the commands that read earlier revisions (MVCC history).

use super::args::{DiffArgs, Format, HistoryArgs};
use super::error::CliError;
use super::output::Output;
use super::permitted;
use super::terminal::{JsonStyle, pretty};
use super::watch::line;
use super::{batch, revisions, tree};
use crate::{Client, WatchError, WatchEvent};
use balsa_wire::access::Right;
use balsa_wire::duration::spoken;
use balsa_wire::history::RevisionSummary;
use balsa_wire::kv::Item;
use balsa_wire::recent::SamplesAnswer;
use balsa_wire::time::{self, Moment};
use serde::Serialize;
use similar::{ChangeTag, TextDiff};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write;
use std::time::{Duration, SystemTime};

/// The number of unchanged lines shown around each change in a diff.
const CONTEXT: usize = 3;
/// The time limit for computing a minimal diff, which takes quadratic time. After it, the rest of the diff is
/// approximate.
const DIFF_TIMEOUT: Duration = Duration::from_secs(2);
/// Exit code of `balsa diff` if there are differences.
const DIFFERENT: u8 = 1;

/// Calls `add` for each change to `key` since revision `from`, oldest first and with the previous value. Returns `true`
/// if part of that history was compacted.
async fn changes(
    client: &Client,
    key: &str,
    mut from: u64,
    mut add: impl FnMut(WatchEvent),
) -> Result<bool, CliError> {
    let newest = client.range().start(key).end(format!("{key}\0")).keys_only().page().await?;
    let newest = newest.map_or(0, |page| page.revision);
    let mut is_cut = false;
    'again: loop {
        if newest < from {
            return Ok(is_cut);
        }
        let mut watch = client.watch_key(key).from(from).until(newest).prev();
        loop {
            match watch.next().await {
                Ok(WatchEvent::Progress { revision }) if revision >= newest => return Ok(is_cut),
                Ok(WatchEvent::Progress { .. }) => {}
                Ok(event) => add(event),
                Err(WatchError::Compacted { oldest_revision }) if from <= oldest_revision => {
                    (from, is_cut) = (oldest_revision + 1, true);
                    continue 'again;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Estimates the age of a revision without a stored time from the node's recent samples, as in `6 min ago`.
/// Returns `-` if the age is unknown.
fn ago(samples: Option<&SamplesAnswer>, revision: u64) -> String {
    let when = samples.and_then(|samples| {
        let at = samples.revision.partition_point(|reached| *reached < revision);
        let at_ms = samples.at_ms.get(at).copied().unwrap_or(samples.now_ms);
        // A revision has no known age if it is older than the node's first sample of a revision and its time.
        (at > 0).then(|| samples.now_ms.saturating_sub(at_ms))
    });
    when.map_or_else(|| "-".to_owned(), |ms| format!("{} ago", spoken(ms)))
}

/// Returns the times and authors of `revisions` of a key. A node older than 0.3 has none.
async fn stamps(
    client: &Client,
    key: &str,
    since: Option<Moment>,
    revisions: &BTreeSet<u64>,
) -> Result<BTreeMap<u64, RevisionSummary>, CliError> {
    let (mut history, mut all) = (client.history_of_key(key), BTreeMap::new());
    if let Some(since) = since {
        history = history.since(&since.to_string());
    }
    loop {
        match history.page().await {
            Ok(Some(page)) => {
                let wanted =
                    page.revisions.into_iter().filter(|summary| revisions.contains(&summary.revision));
                all.extend(wanted.map(|summary| (summary.revision, summary)));
                if page.next.is_some_and(|next| revisions.first().is_none_or(|oldest| next < *oldest)) {
                    return Ok(all);
                }
            }
            Ok(None) => return Ok(all),
            Err(error)
                if since.is_none() && error.cause.problem().is_some_and(|problem| problem.status == 404) =>
            {
                return Ok(all);
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns the revision of a key's first change since a moment, or `u64::MAX` if there is none.
async fn first_change_since(client: &Client, key: &str, since: Moment) -> Result<u64, CliError> {
    let (mut history, mut first) = (client.history_of_key(key).since(&since.to_string()), u64::MAX);
    while let Some(page) = history.page().await? {
        first = page.revisions.last().map_or(first, |summary| summary.revision);
    }
    Ok(first)
}

/// Formats the column with a change's time and author. In a pipe it starts with the age, which scripts may expect.
fn when_and_who(output: &Output, stamp: &RevisionSummary) -> Option<String> {
    let (time_ms, author) = (stamp.time_ms?, output.escaped(stamp.author.as_ref()?));
    let age = (SystemTime::UNIX_EPOCH + Duration::from_millis(time_ms)).elapsed().unwrap_or_default();
    let age = spoken(age.as_secs() * 1_000);
    Some(match &*author {
        _ if output.is_terminal() => format!("{} by {author}", time::format_exactly(time_ms)),
        "anonymous" => format!("{age} ago"),
        _ => format!("{age} ago by {author}"),
    })
}

/// A watch event with its time and author, for JSON output.
#[derive(Serialize)]
struct Stamped<'a, E> {
    #[serde(flatten)]
    event: E,
    #[serde(skip_serializing_if = "Option::is_none")]
    time_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    author: Option<&'a str>,
}

pub(super) async fn history(client: &Client, output: &Output, args: HistoryArgs) -> Result<(), CliError> {
    let Some(key) = &args.key else {
        let list = async |prefix: &str| revisions::list(client, output, prefix, &args).await;
        return permitted::list(
            client,
            output,
            args.prefix.as_deref().unwrap_or_default(),
            &[Right::Read],
            list,
        )
        .await;
    };
    let (mut all, mut begins, limit) = (VecDeque::new(), None, args.limit.unwrap_or(usize::MAX));
    let first = match args.since {
        Some(since) => first_change_since(client, key, since).await?,
        None => 0,
    };
    let is_cut = changes(client, key, 1, |event| {
        begins.get_or_insert(matches!(&event, WatchEvent::Put { item, .. } if item.version == 1));
        if event.revision() >= first && (!args.deletes || matches!(event, WatchEvent::Delete { .. })) {
            all.push_front(event);
            all.truncate(limit.saturating_add(1));
        }
    })
    .await?;
    let Some(begins) = begins else {
        if key.ends_with(tree::DELIMITER) {
            return revisions::list(client, output, key, &args).await;
        }
        let why = if is_cut { "any changes to it have been compacted" } else { "it was never set" };
        return Err(CliError::Failed(format!("there is no history of `{}`: {why}", output.escaped(key))));
    };
    let stamps = stamps(client, key, args.since, &all.iter().map(WatchEvent::revision).collect()).await?;
    let samples = client.read::<SamplesAnswer>("/v1/samples".to_owned()).await.ok();
    for event in all.iter().take(limit) {
        let stamp = stamps.get(&event.revision());
        if args.since.is_some() && stamp.is_none() {
            return Ok(());
        }
        let text = match output.format() {
            Format::Json => {
                let (time_ms, author) =
                    stamp.map_or((None, None), |stamp| (stamp.time_ms, stamp.author.as_deref()));
                output.render(&Stamped { event: line(event), time_ms, author }, String::new)
            }
            Format::Text => {
                let what = match event {
                    WatchEvent::Put { item, prev: None } => format!("created\t{}", output.value(item)),
                    WatchEvent::Put { item, .. } => format!("put\t{}", output.value(item)),
                    _ => "deleted\t".to_owned(),
                };
                let when = stamp
                    .and_then(|stamp| when_and_who(output, stamp))
                    .unwrap_or_else(|| ago(samples.as_ref(), event.revision()));
                let mut text = format!("{}\t{when}\t{what}", event.revision());
                if args.diff {
                    text += &difference(output, before_and_after(event));
                }
                text
            }
        };
        if !output.line(text.trim_end()) {
            return Ok(());
        }
    }
    if is_cut && !begins && args.since.is_none() && args.limit.is_none_or(|limit| limit >= all.len()) {
        output.note("earlier changes were compacted");
    }
    Ok(())
}

fn before_and_after(event: &WatchEvent) -> [Option<&Item>; 2] {
    match event {
        WatchEvent::Put { item, prev } => [prev.as_ref(), Some(item)],
        WatchEvent::Delete { prev, .. } => [prev.as_ref(), None],
        WatchEvent::Progress { .. } => [None, None],
    }
}

/// Converts an old and a new value to the two texts that a diff compares. JSON strings are compared without their
/// quotes, unless that would hide the difference. In a pipe, one-line strings keep their quotes, which scripts may
/// expect.
fn comparable(output: &Output, sides: [Option<&Item>; 2]) -> [String; 2] {
    let strings = sides.map(|side| side.map_or_else(|| Ok(String::new()), Item::json::<String>));
    match strings {
        [Ok(old), Ok(new)]
            if old != new && (output.is_terminal() || old.contains('\n') || new.contains('\n')) =>
        {
            [old, new]
        }
        _ => sides.map(|side| side.map(lines).unwrap_or_default()),
    }
}

/// Formats a value for a line-by-line diff: JSON is pretty-printed, and binary data is base64.
fn lines(item: &Item) -> String {
    match (&item.value, &item.content_type) {
        (Some(value), None) => pretty(value.get(), JsonStyle::File),
        (Some(_), Some(_)) => item.json::<String>().unwrap_or_default(),
        (None, _) => item.value_base64.clone().unwrap_or_default(),
    }
}

/// Returns the lines that differ between an old and a new value, each after a line break.
fn difference(output: &Output, sides: [Option<&Item>; 2]) -> String {
    let [old, new] = comparable(output, sides);
    let all = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(old.as_str(), new.as_str());
    let mut text = String::new();
    for op in all.grouped_ops(CONTEXT).iter().flatten() {
        for change in all.iter_changes(op) {
            let (sign, paint) = match change.tag() {
                ChangeTag::Insert => ('+', "\x1b[32m"),
                ChangeTag::Delete => ('-', "\x1b[31m"),
                ChangeTag::Equal => (' ', ""),
            };
            let value = output.multiline(change.value().trim_end_matches('\n'));
            let _ = if output.has_colours() && !paint.is_empty() {
                write!(text, "\n{paint}{sign} {value}\x1b[0m")
            } else {
                write!(text, "\n{sign} {value}")
            };
        }
    }
    text
}

/// Reads one side of a diff: a single key, or all keys in a folder. The map's keys are relative to `name`.
async fn state(
    client: &Client,
    name: &str,
    revision: Option<u64>,
) -> Result<BTreeMap<String, Item>, CliError> {
    if !name.ends_with(tree::DELIMITER) {
        let mut request = client.get(name);
        if let Some(revision) = revision {
            request = request.at_revision(revision);
        }
        return Ok(request.await?.into_iter().map(|item| (String::new(), item)).collect());
    }
    let items = items(client, name, revision).await?;
    Ok(items.into_iter().map(|(key, item)| (key[name.len()..].to_owned(), item)).collect())
}

/// Reads all keys with a prefix, at `revision` if one is given. Fails if a key is not valid UTF-8.
pub(super) async fn items(
    client: &Client,
    prefix: &str,
    revision: Option<u64>,
) -> Result<BTreeMap<String, Item>, CliError> {
    let mut request = client.range().prefix(prefix);
    if let Some(revision) = revision {
        request = request.revision(revision);
    }
    let mut items = BTreeMap::new();
    for item in request.await? {
        // etcd clients can write keys that are not UTF-8. The HTTP API shows those with replacement characters, so
        // using the displayed name would merge or rename them.
        let key = item.key.clone();
        let is_text = !key.contains(char::REPLACEMENT_CHARACTER) || {
            let same = client.range().start(&key).end(format!("{key}\0")).keys_only();
            !revision.into_iter().fold(same, |same, revision| same.revision(revision)).await?.is_empty()
        };
        if !is_text || items.insert(key.clone(), item).is_some() {
            let key = key.escape_debug();
            return Err(CliError::Failed(format!(
                "the key `{key}` is not UTF-8; use etcdctl or `balsa backup` for it"
            )));
        }
    }
    Ok(items)
}

/// Runs `balsa diff`: prints the differences between two keys, folders or revisions, and returns the exit code, which
/// is 1 if there are any and 0 otherwise.
pub(super) async fn diff(client: &Client, output: &Output, args: DiffArgs) -> Result<u8, CliError> {
    let other = args.b.as_deref().unwrap_or(&args.a);
    if args.a.ends_with(tree::DELIMITER) != other.ends_with(tree::DELIMITER) {
        return Err(CliError::Usage("a key and a folder cannot be compared".to_owned()));
    }
    // For `balsa diff`, exit code 1 means "there are differences", so no error may use that code.
    let indeterminate = |error: CliError| match error {
        CliError::Usage(_) => error,
        error => CliError::Indeterminate(Box::new(error)),
    };
    let at = revisions::resolve_if_given(client, output, args.revision).await.map_err(indeterminate)?;
    let old = state(client, &args.a, at).await.map_err(indeterminate)?;
    let new = state(client, other, None).await.map_err(indeterminate)?;
    let mut differ = false;
    for key in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
        let sides = [old.get(key), new.get(key)];
        if let [Some(one), Some(two)] = sides
            && batch::is_same(one, two)
        {
            continue;
        }
        differ = true;
        let mut text = output.text(&format!("{other}{key}")).into_owned();
        if let [Some(Item { content_type: one, .. }), Some(Item { content_type: two, .. })] = sides
            && one != two
        {
            let kind = |kind: &Option<String>| match kind.as_deref() {
                None => "JSON".to_owned(),
                Some("") => "untyped".to_owned(),
                Some(kind) => kind.to_owned(),
            };
            text += &format!(" ({} before, {} now)", kind(one), kind(two));
        }
        if !output.line(&(text + &difference(output, sides))) {
            break;
        }
    }
    Ok(if differ { DIFFERENT } else { 0 })
}
