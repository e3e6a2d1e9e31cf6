//! Printing of results and errors, as text or JSON. A closed pipe is not reported, but other write errors,
//! such as a full disk, are.

pub(super) mod table;

pub(super) mod hints;

use super::args::Format;
use super::terminal::{self, JsonStyle};
use balsa_client::failover::Measurement;
use balsa_client::internal::NodeStatus;
use balsa_wire::access::Anonymous;
use balsa_wire::backup::BackupAnswer;
use balsa_wire::cluster::{ClusterAnswer, Health, MemberAddress};
use balsa_wire::duration::format_ms;
use balsa_wire::history::CompactAnswer;
use balsa_wire::kv::{ClearAnswer, DeleteAnswer, Item, PutAnswer};
use balsa_wire::leases::{LeaseAnswer, LeaseState, RevokeAnswer};
use balsa_wire::problem::Problem;
use balsa_wire::txn::{OpResult, RangeDeleteAnswer, TxnAnswer};
use serde::Serialize;
use std::borrow::Cow;
use std::io::{self, IsTerminal as _, Write};
use std::sync::{Arc, OnceLock};
use table::{Cell, table};

/// Prints results to standard output and diagnostics to standard error, in the selected format.
#[derive(Clone, Debug)]
pub(super) struct Output {
    format: Format,
    /// Whether the format is text and standard output is a terminal.
    is_terminal: bool,
    /// Whether to use colours: `is_terminal` is set and `NO_COLOR` is not.
    colours: bool,
    /// Whether notes are printed. Errors always are.
    has_notes: bool,
    /// The first error from writing to standard output, other than a broken pipe.
    failure: Arc<OnceLock<OutputFailure>>,
}

/// A failed write to standard output.
#[derive(Debug)]
pub(super) struct OutputFailure {
    pub(super) error: io::Error,
    /// Whether the output that could not be written was the command's result, which makes the command fail.
    /// Otherwise it was only the confirmation of a write that has succeeded anyway.
    pub(super) was_result: bool,
}

impl Output {
    pub(super) fn new(format: Format) -> Output {
        let wants_colours = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        let is_terminal = format == Format::Text && io::stdout().is_terminal();
        Output {
            format,
            is_terminal,
            colours: wants_colours && is_terminal,
            has_notes: true,
            failure: Arc::default(),
        }
    }

    /// Stops printing notes, because standard error leads into data that they would corrupt.
    pub(super) fn suppress_notes(&mut self) {
        self.has_notes = false;
    }

    /// Returns whether anything other than an error may be written to standard error.
    pub(super) fn has_notes(&self) -> bool {
        self.has_notes
    }

    /// Returns whether the format is text and standard output is a terminal.
    pub(super) fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Returns whether standard output may end up in a log, where values do not belong unless they were
    /// requested. Many CI systems run their jobs on a terminal.
    pub(super) fn may_be_logged(&self) -> bool {
        !io::stdout().is_terminal() || std::env::var_os("CI").is_some_and(|value| !value.is_empty())
    }

    /// Prepares a key or other user data for standard output: escapes control characters on a terminal, but
    /// not in a pipe.
    pub(super) fn text<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if self.is_terminal { terminal::visible(text) } else { text.into() }
    }

    /// Prepares user data that may span lines for standard output: on a terminal, escapes control characters
    /// other than tabs and line breaks.
    pub(super) fn multiline<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if io::stdout().is_terminal() { terminal::visible_lines(text) } else { text.into() }
    }

    /// Prints stored text: unchanged into a pipe, and on a terminal with control characters escaped and a
    /// final line break.
    pub(super) fn document(&self, text: &str) -> bool {
        if io::stdout().is_terminal() && !text.ends_with('\n') {
            self.line(&self.multiline(text))
        } else {
            self.bytes(self.multiline(text).as_bytes())
        }
    }

    /// Formats an item's value on one line, escaped if it goes to a terminal.
    pub(super) fn value(&self, item: &Item) -> String {
        self.text(&value_line(item)).into_owned()
    }

    /// Returns whether the output should be coloured.
    pub(super) fn has_colours(&self) -> bool {
        self.colours
    }

    /// Escapes control characters in user data that is quoted in a note or an error.
    pub(super) fn escaped<'a>(&self, text: &'a str) -> Cow<'a, str> {
        terminal::visible(text)
    }

    /// Pretty-prints JSON for a terminal, and leaves it unchanged for a pipe.
    pub(super) fn json<'a>(&self, json: &'a str) -> Cow<'a, str> {
        match (self.is_terminal, self.colours) {
            (false, _) => json.into(),
            (true, false) => terminal::pretty(json, JsonStyle::Plain).into(),
            (true, true) => terminal::pretty(json, JsonStyle::Coloured).into(),
        }
    }

    /// Writes bytes to standard output. Returns `false` if the pipe is closed, or on another error, which
    /// [`Output::failure`] then returns.
    pub(super) fn bytes(&self, bytes: &[u8]) -> bool {
        self.write(bytes, true)
    }

    fn write(&self, bytes: &[u8], is_result: bool) -> bool {
        let mut out = io::stdout().lock();
        match out.write_all(bytes).and_then(|()| out.flush()) {
            Ok(()) => true,
            Err(error) => {
                if error.kind() != io::ErrorKind::BrokenPipe {
                    // Keep only the first error from writing to standard output.
                    let _ = self.failure.set(OutputFailure { error, was_result: is_result });
                }
                false
            }
        }
    }

    pub(super) fn failure(&self) -> Option<&OutputFailure> {
        self.failure.get()
    }

    /// Prints a line to standard error, masking any token or cluster key in it.
    pub(super) fn to_stderr(&self, text: &str) {
        let masked = balsa_wire::secrets::masked(text);
        // Error messages and notes may quote stored keys and values, so their control characters are escaped.
        let _ = writeln!(io::stderr(), "{}", terminal::visible_lines(&masked)); // a closed standard error is harmless
    }

    /// Says what a command has done with some keys, if there are any.
    pub(super) fn note_keys<'a>(&self, keys: impl IntoIterator<Item = &'a String>, what: &str) {
        let names = Vec::from_iter(keys.into_iter().map(|key| self.escaped(key)));
        if !names.is_empty() {
            self.note(&format!("`{}`: {what}", names.join("`, `")));
        }
    }

    /// Says that a command has found no key to act on.
    pub(super) fn no_key_with(&self, prefix: &str) {
        self.note(&format!("no key starts with `{}`", self.escaped(prefix)));
    }

    /// Prints an informational message to standard error.
    pub(super) fn note(&self, text: &str) {
        match self.format {
            _ if !self.has_notes => {}
            Format::Text => self.to_stderr(&format!("balsa: {text}")),
            Format::Json => self.to_stderr(&json(&serde_json::json!({ "note": text }))),
        }
    }

    /// Returns whether standard error is a terminal, in which case progress and hints are shown.
    pub(super) fn stderr_is_terminal(&self) -> bool {
        io::stderr().is_terminal()
    }

    /// Prints a line to standard output. Returns `false` if it could not be written.
    pub(super) fn line(&self, text: &str) -> bool {
        self.bytes(format!("{text}\n").as_bytes())
    }

    pub(super) fn compacted(&self, response: &CompactAnswer) {
        self.print_receipt(response, || format!("oldest readable revision {}", response.oldest_revision));
    }

    /// Prints a value. Stored text is printed as text, and on a terminal so is a JSON string.
    pub(super) fn item(&self, item: &Item) {
        let is_text = self.format == Format::Text && (item.content_type.is_some() || self.is_terminal);
        match item.json::<String>() {
            Ok(text) if is_text => self.document(&text),
            _ => self.print(item, || self.json(&value_text(item)).into_owned()),
        };
    }

    pub(super) fn written(&self, response: &PutAnswer) {
        self.print_receipt(response, || {
            format!("revision {}{}", response.revision, self.previous(response.prev.as_ref()))
        });
    }

    pub(super) fn deleted(&self, response: &DeleteAnswer) {
        self.print_receipt(response, || {
            let what = if response.deleted { "deleted" } else { "was absent" };
            format!("{what}, revision {}{}", response.revision, self.previous(response.prev.as_ref()))
        });
    }

    /// Formats a key's previous value, if any, to follow the confirmation of a write on a new line.
    fn previous(&self, item: Option<&Item>) -> String {
        item.map_or_else(String::new, |item| format!("\n{}", self.multiline(&value_text(item))))
    }

    /// Prints items, each followed by `end`. Returns `false` if they could not be written.
    pub(super) fn items(&self, items: &[Item], keys_only: bool, end: &str) -> bool {
        items.iter().all(|item| {
            let line = self.render(item, || {
                if keys_only {
                    self.text(&item.key).into_owned()
                } else {
                    format!("{}\t{}", self.text(&item.key), self.value(item))
                }
            });
            self.bytes(format!("{line}{end}").as_bytes())
        })
    }

    pub(super) fn count(&self, count: u64) {
        self.print(&serde_json::json!({ "count": count }), || count.to_string());
    }

    pub(super) fn range_deleted(&self, response: &RangeDeleteAnswer) {
        self.print_receipt(response, || deleted_text(response.deleted, response.revision));
    }

    pub(super) fn txn(&self, response: &TxnAnswer) {
        self.print_receipt(response, || {
            let branch = if response.succeeded { "then" } else { "else" };
            let mut text = format!("{branch} was run, revision {}\n", response.revision);
            for result in &response.results {
                text += &self.op_result(result);
            }
            text
        });
    }

    /// Formats the result of one operation of a transaction, as whole lines.
    fn op_result(&self, result: &OpResult) -> String {
        let line = |item: &Item| format!("{}\t{}\n", self.text(&item.key), self.value(item));
        match result {
            OpResult::Get(Some(item)) => format!("get {}", line(item)),
            OpResult::Get(None) => "get: was absent\n".to_owned(),
            OpResult::Put(put) => format!("put {}\n", self.text(&put.key)),
            OpResult::Delete(gone) if gone.deleted => format!("deleted {}\n", self.text(&gone.key)),
            OpResult::Delete(gone) => format!("delete {}: was absent\n", self.text(&gone.key)),
            OpResult::Range(found) => found.items.iter().map(line).collect(),
        }
    }

    pub(super) fn lease(&self, response: &LeaseAnswer) {
        self.print_receipt(response, || format!("{}\t{}", response.lease, format_ms(response.ttl_ms)));
    }

    pub(super) fn revoked(&self, response: &RevokeAnswer) {
        self.print_receipt(response, || deleted_text(response.deleted, response.revision));
    }

    pub(super) fn lease_state(&self, state: &LeaseState) {
        self.print(state, || {
            let more = if state.more { "\n..." } else { "" };
            let keys: Vec<_> = state.keys.iter().map(|key| self.text(key)).collect();
            format!("{}\n{}{more}", time_left(state), keys.join("\n"))
        });
    }

    /// Prints one line per lease, with its owner if it has one. Returns `false` if they could not be written.
    pub(super) fn leases(&self, leases: &[LeaseState]) -> bool {
        leases.iter().all(|lease| {
            let owner = lease.owner.as_ref();
            let owner = owner.map(|owner| format!("\t{}", self.escaped(owner))).unwrap_or_default();
            self.print(lease, || format!("{}\t{}{owner}", lease.lease, time_left(lease)))
        })
    }

    pub(super) fn leads(&self, name: &str, token: u64, to_stderr: bool) {
        let response = serde_json::json!({ "name": name, "token": token });
        let text = || format!("leads {}, token {token}", self.text(name));
        if to_stderr {
            self.to_stderr(&self.render(&response, text));
        } else {
            self.print_receipt(&response, text);
        }
    }

    pub(super) fn cleared(&self, response: &ClearAnswer) {
        self.print_receipt(response, || deleted_text(response.deleted, response.revision));
    }

    /// Prints the cluster's state and member table. `keys` describes which cluster keys the members have
    /// loaded, and `backups` has the lines about scheduled backups. Returns `false` if the output could not
    /// be written.
    pub(super) fn status(
        &self,
        NodeStatus { state, raw }: &NodeStatus,
        keys: Option<String>,
        backups: &[String],
    ) -> bool {
        self.print(raw, || {
            let mut lines = state_lines(state);
            lines.extend(keys.map(|keys| security_line(state, &keys)));
            lines += &history_line(state);
            for line in backups {
                lines += &format!("backups   {}\n", self.escaped(line));
            }

            if let Some(waiting) = &state.waiting_for {
                lines += &format!("waits for {}\n", self.escaped(waiting));
            }
            if let Some(why) = &state.storage_full {
                lines += &format!("full      writes that need space are rejected: {why}\n");
            }
            lines + &member_table(state, self.colours)
        })
    }

    pub(super) fn status_members(&self, state: &ClusterAnswer) {
        self.print(&state.members, || member_table(state, self.colours));
    }

    pub(super) fn members(&self, members: &[MemberAddress]) {
        self.print_receipt(&members, || {
            let rows = members.iter().map(|member| {
                let cells = [
                    member.slot.to_string(),
                    member.id.clone(),
                    name(&member.membership),
                    member.client_address.clone(),
                    member.peer_address.clone(),
                ];
                cells.map(Cell::plain).to_vec()
            });
            table(&["slot", "id", "membership", "clients", "peers"], rows)
        });
    }

    pub(super) fn backup_taken(&self, raw: &BackupAnswer) {
        self.print_receipt(raw, || backup_text(raw));
    }

    pub(super) fn report(&self, measurement: &Measurement) {
        if let Some(missed_rate) = measurement.missed_rate() {
            self.note(&missed_rate);
        }
        self.print(measurement, || measurement.report.to_string());
    }

    pub(super) fn bench(&self, report: &balsa_client::bench::Report) {
        self.print(report, || report.to_string());
    }

    pub(super) fn format(&self) -> Format {
        self.format
    }

    /// Prints an error to standard error. As JSON, a node's problem document replaces the text.
    pub(super) fn error(&self, text: &str, problem: Option<&Problem>) {
        let text = without_values(text);
        match (self.format, problem) {
            (Format::Text, _) => self.to_stderr(&format!("balsa: {text}")),
            (Format::Json, Some(problem)) => {
                // Print the error code as the node sent it: `Code` has no variants for access errors or for
                // the codes of newer nodes.
                let code = format!(r#""code":{}"#, json(&problem.code_text()));
                self.to_stderr(&json(problem).replacen(r#""code":"other""#, &code, 1));
            }
            (Format::Json, None) => self.to_stderr(&json(&serde_json::json!({ "detail": text }))),
        }
    }

    /// Formats a response as JSON, or as the text that `text` returns, depending on the output format.
    pub(super) fn render(&self, response: &impl Serialize, text: impl FnOnce() -> String) -> String {
        match self.format {
            Format::Text => text(),
            // JSON allows DEL, C1 controls and bidirectional marks unescaped. Escaping them for the terminal
            // does not change the JSON's meaning.
            Format::Json => self.multiline(&json(response)).into_owned(),
        }
    }

    /// Prints a response as JSON, or as the text that `text` returns, depending on the output format.
    pub(super) fn print_response(&self, response: &impl Serialize, text: impl FnOnce() -> String) {
        self.print(response, text);
    }

    fn print(&self, response: &impl Serialize, text: impl FnOnce() -> String) -> bool {
        self.write(self.lines(response, text).as_bytes(), true)
    }

    /// Prints the confirmation of a write. A failure to print it does not change the exit code.
    pub(super) fn print_receipt(&self, response: &impl Serialize, text: impl FnOnce() -> String) {
        self.write(self.lines(response, text).as_bytes(), false);
    }

    fn lines(&self, response: &impl Serialize, text: impl FnOnce() -> String) -> String {
        let mut lines = self.render(response, text);
        if !lines.ends_with('\n') {
            lines.push('\n');
        }
        lines
    }
}

/// Removes the values that the JSON and YAML parsers quote in an error message.
pub(super) fn without_values(message: &str) -> String {
    const QUOTES: [(&str, &str); 5] = [
        ("invalid type: ", ", expected "),
        ("invalid value: ", ", expected "),
        ("unsupported tag ", " at line "),
        ("YAML: tag ", " requires "),
        ("YAML: value ", " is not a finite number"),
    ];

    let remove = |(start, end): (&str, &str)| {
        let (before, rest) = message.split_once(start)?;
        let (_, after) = rest.rsplit_once(end)?;
        Some(format!("{before}{start}…{end}{after}"))
    };
    QUOTES.into_iter().find_map(remove).unwrap_or_else(|| message.to_owned())
}

fn deleted_text(keys: u64, revision: u64) -> String {
    format!("{keys} keys deleted, revision {revision}")
}

fn time_left(lease: &LeaseState) -> String {
    format!("{} of {} left", format_ms(lease.remaining_ms.min(lease.ttl_ms)), format_ms(lease.ttl_ms))
}

/// Serializes a value as JSON on one line. Stored JSON may contain newlines, but never inside a string, so
/// they are safely replaced by spaces.
pub(super) fn json(response: &impl Serialize) -> String {
    let text = serde_json::to_string(response).unwrap_or_else(|error| format!("\"{error}\""));
    on_one_line(text)
}

pub(super) fn on_one_line(json: String) -> String {
    if json.contains(['\n', '\r']) { json.replace(['\n', '\r'], " ") } else { json }
}

/// Returns the name that an enum variant has in the JSON API.
pub(super) fn name(value: &impl Serialize) -> String {
    json(value).trim_matches('"').to_owned()
}

pub(super) fn backup_text(BackupAnswer { backup, bytes }: &BackupAnswer) -> String {
    let revision = backup.revision;
    let keys = backup.keys;
    let cluster = &backup.cluster;
    format!("complete: revision {revision}, {keys} keys, {bytes} bytes, cluster {cluster}")
}

/// Formats an item's value on one line, for lists.
pub(super) fn value_line(item: &Item) -> String {
    on_one_line(value_text(item))
}

pub(super) fn value_text(item: &Item) -> String {
    let value = item.value.as_ref().map(|value| value.get().to_owned());
    value.or_else(|| item.value_base64.clone()).unwrap_or_default()
}

/// Formats the first lines of a status.
fn state_lines(state: &ClusterAnswer) -> String {
    let text = |text: &Option<String>| text.clone().unwrap_or_else(|| "none".to_owned());
    format!(
        "cluster   {}\nleader    {} at {}\nterm      {}\nlevel     {}\nrevision  {}\ncommitted {}\nasked     {} ({}, {})\n",
        text(&state.cluster),
        text(&state.leader),
        text(&state.leader_address),
        state.term,
        state.feature_level,
        state.store.revision,
        state.commit_index,
        text(&state.node),
        name(&state.role),
        name(&state.phase),
    )
}

fn security_line(state: &ClusterAnswer, keys: &str) -> String {
    let access = match state.security.anonymous {
        Anonymous::Nothing => "authentication is required",
        Anonymous::Some => "anonymous callers have limited access",
        Anonymous::Everything => "anonymous callers have full access",
    };
    format!("security  {access}; cluster key {keys}\n")
}

fn history_line(state: &ClusterAnswer) -> String {
    let times = state.history.oldest_time_ms.map(balsa_wire::time::format_exactly);
    let times = times.map(|time| format!("; times are known from {time}")).unwrap_or_default();
    format!("history   back to revision {}{times}\n", state.oldest_revision)
}

fn member_table(state: &ClusterAnswer, colours: bool) -> String {
    let ClusterAnswer { members, findings, diagnostics, .. } = state;
    let rows = members.iter().map(|member| {
        let role = if member.leader { "leader".to_owned() } else { name(&member.membership) };
        let is_healing =
            findings.iter().any(|finding| balsa_diagnosis::notice::is_healing(finding, member.slot));

        // The API calls a member unreachable even if it responds, and only has a fault.
        let health = match diagnostics.fault_of(member) {
            _ if is_healing => "healing".to_owned(),
            Some(fault) if member.health == Health::Unreachable => fault.name().to_owned(),
            _ => name(&member.health),
        };
        let or_dash = |text: Option<String>| Cell::plain(text.unwrap_or_else(|| "-".to_owned()));
        vec![
            Cell::plain(member.slot.to_string()),
            Cell::plain(member.id.clone()),
            Cell::plain(role),
            Cell::health(health, member.health, colours),
            or_dash(member.lag.map(|lag| lag.to_string())),
            or_dash(member.version.clone()),
            or_dash(member.feature_level.map(|level| level.to_string())),
            Cell::plain(member.client_address.clone()),
            Cell::plain(member.peer_address.clone()),
        ]
    });
    table(&["slot", "id", "role", "health", "lag", "version", "level", "clients", "peers"], rows)
}
