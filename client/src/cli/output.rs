//! What is printed: text for people, JSON for programs. It is no error if the reader goes away; it is one if the disk is
//! full.

use super::args::Format;
use super::table::{Cell, table};
use super::terminal::{self, Look};
use crate::client::Told;
use crate::failover::Report;
use balsa_wire::access::Security;
use balsa_wire::backup::BackupAnswer;
use balsa_wire::cluster::{ClusterAnswer, Member, MemberAddress};
use balsa_wire::duration::format_ms;
use balsa_wire::history::CompactAnswer;
use balsa_wire::kv::{ClearAnswer, DeleteAnswer, Item, PutAnswer};
use balsa_wire::leases::{LeaseAnswer, LeaseState, RevokeAnswer};
use balsa_wire::problem::Problem;
use balsa_wire::txn::{OpResult, RangeDeleteAnswer, TxnAnswer};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::io::{self, IsTerminal as _, Write};
use std::sync::{Arc, OnceLock};

/// Where answers go.
#[derive(Clone, Debug)]
pub(super) struct Output {
    format: Format,
    /// Text goes to a terminal, and so to a person.
    is_seen: bool,
    /// That, and NO_COLOR is not set.
    colours: bool,
    /// The first output that could not be written, unless nobody reads any more.
    unwritten: Arc<OnceLock<Unwritten>>,
}

/// The first thing that could not be written to standard output.
#[derive(Debug)]
pub(super) struct Unwritten {
    pub(super) error: io::Error,
    /// It was what the command was run for. Else it was only the receipt of a write, which is done whoever hears of it.
    pub(super) was_answer: bool,
}

impl Output {
    pub(super) fn new(format: Format) -> Output {
        let wanted = std::env::var_os("NO_COLOR").is_none_or(|said| said.is_empty());
        let is_seen = format == Format::Text && io::stdout().is_terminal();
        Output { format, is_seen, colours: wanted && is_seen, unwritten: Arc::default() }
    }

    /// Whether text goes to a terminal, where people read it.
    pub(super) fn is_seen(&self) -> bool {
        self.is_seen
    }

    /// A key or another text of users: as it is for programs, without effect on a terminal.
    pub(super) fn text<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if self.is_seen { terminal::visible(text) } else { text.into() }
    }

    /// Like [`Output::text`], for text that may span lines.
    pub(super) fn multiline<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if io::stdout().is_terminal() { terminal::visible_lines(text) } else { text.into() }
    }

    /// Prints stored text: unchanged into a pipe, and on a terminal with control characters escaped and a final line break.
    pub(super) fn document(&self, text: &str) -> bool {
        if io::stdout().is_terminal() && !text.ends_with('\n') {
            self.line(&self.multiline(text))
        } else {
            self.bytes(self.multiline(text).as_bytes())
        }
    }

    /// A value on one line.
    pub(super) fn value(&self, item: &Item) -> String {
        self.text(&value_line(item)).into_owned()
    }

    /// Whether colours are wanted and seen.
    pub(super) fn has_colours(&self) -> bool {
        self.colours
    }

    /// A text of users within a remark, which always goes to a person.
    pub(super) fn shown<'a>(&self, text: &'a str) -> Cow<'a, str> {
        terminal::visible(text)
    }

    /// JSON as people read it; for programs as it is.
    pub(super) fn json<'a>(&self, json: &'a str) -> Cow<'a, str> {
        match (self.is_seen, self.colours) {
            (false, _) => json.into(),
            (true, false) => terminal::arranged(json, Look::Plain).into(),
            (true, true) => terminal::arranged(json, Look::Coloured).into(),
        }
    }

    /// Bytes as they are; `false`: they cannot be written, since nobody reads any more, which is normal, or for the
    /// reason in [`Output::unwritten`].
    pub(super) fn bytes(&self, bytes: &[u8]) -> bool {
        self.write(bytes, true)
    }

    fn write(&self, bytes: &[u8], is_answer: bool) -> bool {
        let mut out = io::stdout().lock();
        match out.write_all(bytes).and_then(|()| out.flush()) {
            Ok(()) => true,
            Err(error) => {
                if error.kind() != io::ErrorKind::BrokenPipe {
                    let _ = self.unwritten.set(Unwritten { error, was_answer: is_answer }); // the first one says why
                }
                false
            }
        }
    }

    pub(super) fn unwritten(&self) -> Option<&Unwritten> {
        self.unwritten.get()
    }

    /// A line on standard error, without any secret that it quotes.
    pub(super) fn aside(&self, text: &str) {
        let masked = balsa_wire::secrets::masked(text);
        // Errors quote keys and values.
        let _ = writeln!(io::stderr(), "{}", terminal::visible_lines(&masked)); // if nobody reads it, nothing is lost
    }

    /// A remark that no program has to read.
    pub(super) fn note(&self, text: &str) {
        match self.format {
            Format::Text => self.aside(&format!("balsa: {text}")),
            Format::Json => self.aside(&json(&serde_json::json!({ "note": text }))),
        }
    }

    /// Whether progress would be seen: standard error is a terminal.
    pub(super) fn progress_is_seen(&self) -> bool {
        io::stderr().is_terminal()
    }

    /// A line; as [`Output::bytes`].
    pub(super) fn line(&self, text: &str) -> bool {
        self.bytes(format!("{text}\n").as_bytes())
    }

    pub(super) fn compacted(&self, answer: &CompactAnswer) {
        self.print_receipt(answer, || format!("oldest readable revision {}", answer.oldest_revision));
    }

    /// Prints a value. Stored text is printed as text, and on a terminal so is a JSON string.
    pub(super) fn item(&self, item: &Item) {
        let is_text = self.format == Format::Text && (item.content_type.is_some() || self.is_seen);
        match item.json::<String>() {
            Ok(text) if is_text => self.document(&text),
            _ => self.print(item, || self.json(&value_text(item)).into_owned()),
        };
    }

    pub(super) fn written(&self, answer: &PutAnswer) {
        self.print_receipt(answer, || {
            format!("revision {}{}", answer.revision, self.previous(answer.prev.as_ref()))
        });
    }

    pub(super) fn deleted(&self, answer: &DeleteAnswer) {
        self.print_receipt(answer, || {
            let what = if answer.deleted { "deleted" } else { "was absent" };
            format!("{what}, revision {}{}", answer.revision, self.previous(answer.prev.as_ref()))
        });
    }

    /// Formats the previous value, if any, to follow a receipt on a new line.
    fn previous(&self, item: Option<&Item>) -> String {
        item.map_or_else(String::new, |item| format!("\n{}", self.multiline(&value_text(item))))
    }

    /// As [`Output::bytes`]. `end`: what comes after each.
    pub(super) fn items(&self, items: &[Item], keys_only: bool, end: &str) -> bool {
        items.iter().all(|item| {
            let line = self.form(item, || match keys_only {
                true => self.text(&item.key).into_owned(),
                false => format!("{}\t{}", self.text(&item.key), self.value(item)),
            });
            self.bytes(format!("{line}{end}").as_bytes())
        })
    }

    pub(super) fn count(&self, count: u64) {
        self.print(&serde_json::json!({ "count": count }), || count.to_string());
    }

    pub(super) fn range_deleted(&self, answer: &RangeDeleteAnswer) {
        self.print_receipt(answer, || deleted_text(answer.deleted, answer.revision));
    }

    pub(super) fn txn(&self, answer: &TxnAnswer) {
        self.print_receipt(answer, || {
            let branch = if answer.succeeded { "then" } else { "else" };
            let mut text = format!("{branch} was run, revision {}\n", answer.revision);
            for result in &answer.results {
                text += &match result {
                    OpResult::Get(Some(item)) => {
                        format!("get {}\t{}\n", self.text(&item.key), self.value(item))
                    }
                    OpResult::Get(None) => "get: was absent\n".to_owned(),
                    OpResult::Put(put) => format!("put {}\n", self.text(&put.key)),
                    OpResult::Delete(gone) if gone.deleted => format!("deleted {}\n", self.text(&gone.key)),
                    OpResult::Delete(gone) => format!("delete {}: was absent\n", self.text(&gone.key)),
                    OpResult::Range(found) => {
                        let lines = found
                            .items
                            .iter()
                            .map(|item| format!("{}\t{}\n", self.text(&item.key), self.value(item)));
                        lines.collect::<String>()
                    }
                };
            }
            text
        });
    }

    pub(super) fn lease(&self, answer: &LeaseAnswer) {
        self.print_receipt(answer, || format!("{}\t{}", answer.lease, format_ms(answer.ttl_ms)));
    }

    pub(super) fn revoked(&self, answer: &RevokeAnswer) {
        self.print_receipt(answer, || deleted_text(answer.deleted, answer.revision));
    }

    pub(super) fn lease_state(&self, state: &LeaseState) {
        self.print(state, || {
            let more = if state.more { "\n..." } else { "" };
            let keys: Vec<_> = state.keys.iter().map(|key| self.text(key)).collect();
            format!("{}\n{}{more}", time_left(state), keys.join("\n"))
        });
    }

    /// As [`Output::bytes`].
    pub(super) fn leases(&self, leases: &[LeaseState]) -> bool {
        leases.iter().all(|lease| self.print(lease, || format!("{}\t{}", lease.lease, time_left(lease))))
    }

    pub(super) fn leads(&self, name: &str, token: u64, aside: bool) {
        let answer = serde_json::json!({ "name": name, "token": token });
        let text = || format!("leads {}, token {token}", self.text(name));
        if aside {
            self.aside(&self.form(&answer, text));
        } else {
            self.print_receipt(&answer, text);
        }
    }

    pub(super) fn cleared(&self, answer: &ClearAnswer) {
        self.print_receipt(answer, || deleted_text(answer.deleted, answer.revision));
    }

    /// As [`Output::bytes`]. `keys`: which member has which cluster keys, if any has one.
    pub(super) fn status(&self, Told { seen, whole }: &Told, keys: Option<String>) -> bool {
        self.print(whole, || {
            let text = |text: &Option<String>| text.clone().unwrap_or_else(|| "none".to_owned());
            let mut lines = format!(
                "cluster   {}\nleader    {} at {}\nterm      {}\nlevel     {}\nrevision  {}\ncommitted {}\nasked     {} ({}, {})\n",
                text(&seen.cluster),
                text(&seen.leader),
                text(&seen.leader_address),
                seen.term,
                seen.feature_level,
                seen.store.revision,
                seen.commit_index,
                text(&seen.node),
                name(&seen.role),
                name(&seen.phase),
            );
            if let (Some(keys), Ok(Security { anonymous, .. })) = (keys, Security::deserialize(&whole["security"])) {
                lines += &format!("keys      {keys}; without a name: {}\n", name(&anonymous));
            }
            if let Some(waiting) = &seen.waiting_for {
                lines += &format!("waits for {waiting}\n");
            }
            if let Some(why) = &seen.storage_full {
                lines += &format!("full      writes that need space are refused: {why}\n");
            }
            lines + &member_table(&seen.members, self.colours)
        })
    }

    pub(super) fn status_members(&self, seen: &ClusterAnswer) {
        self.print(&seen.members, || member_table(&seen.members, self.colours));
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

    pub(super) fn backup(&self, whole: &BackupAnswer) {
        self.print(whole, || backup_text(whole));
    }

    pub(super) fn report(&self, report: &Report) {
        self.print(report, || report.to_string());
    }

    pub(super) fn bench(&self, report: &crate::bench::Report) {
        self.print(report, || report.to_string());
    }

    pub(super) fn format(&self) -> Format {
        self.format
    }

    pub(super) fn error(&self, text: &str, problem: Option<&Problem>) {
        match (self.format, problem) {
            (Format::Text, _) => self.aside(&format!("balsa: {text}")),
            (Format::Json, Some(problem)) => {
                // `Code` has no variants for access errors or for the codes of newer nodes.
                let code = format!(r#""code":{}"#, json(&problem.code_text()));
                self.aside(&json(problem).replacen(r#""code":"other""#, &code, 1));
            }
            (Format::Json, None) => self.aside(&json(&serde_json::json!({ "detail": text }))),
        }
    }

    pub(super) fn form(&self, answer: &impl Serialize, text: impl FnOnce() -> String) -> String {
        match self.format {
            Format::Text => text(),
            // JSON allows DEL, C1 controls and bidirectional marks unescaped. Escaping them does not change its meaning.
            Format::Json => self.multiline(&json(answer)).into_owned(),
        }
    }

    /// Prints an answer that has no form of its own here.
    pub(super) fn answer(&self, answer: &impl Serialize, text: impl FnOnce() -> String) {
        self.print(answer, text);
    }

    fn print(&self, answer: &impl Serialize, text: impl FnOnce() -> String) -> bool {
        self.write(self.lines(answer, text).as_bytes(), true)
    }

    /// Prints that a write is done, and what it gave.
    fn print_receipt(&self, answer: &impl Serialize, text: impl FnOnce() -> String) {
        self.write(self.lines(answer, text).as_bytes(), false);
    }

    fn lines(&self, answer: &impl Serialize, text: impl FnOnce() -> String) -> String {
        let mut lines = self.form(answer, text);
        if !lines.ends_with('\n') {
            lines.push('\n');
        }
        lines
    }
}

fn deleted_text(keys: u64, revision: u64) -> String {
    format!("{keys} keys deleted, revision {revision}")
}

fn time_left(lease: &LeaseState) -> String {
    format!("{} of {} left", format_ms(lease.remaining_ms.min(lease.ttl_ms)), format_ms(lease.ttl_ms))
}

/// JSON on one line. Values are kept as they were written, line breaks included; those are never within a string.
pub(super) fn json(answer: &impl Serialize) -> String {
    let text = serde_json::to_string(answer).unwrap_or_else(|error| format!("\"{error}\""));
    on_one_line(text)
}

pub(super) fn on_one_line(json: String) -> String {
    if json.contains(['\n', '\r']) { json.replace(['\n', '\r'], " ") } else { json }
}

/// The name of an enum's variant, as the API writes it.
pub(super) fn name(value: &impl Serialize) -> String {
    json(value).trim_matches('"').to_owned()
}

pub(super) fn backup_text(BackupAnswer { backup, bytes }: &BackupAnswer) -> String {
    let (revision, keys, cluster) = (backup.revision, backup.keys, &backup.cluster);
    format!("complete: revision {revision}, {keys} keys, {bytes} bytes, cluster {cluster}")
}

/// As [`value_text`], on one line, for lists.
pub(super) fn value_line(item: &Item) -> String {
    on_one_line(value_text(item))
}

pub(super) fn value_text(item: &Item) -> String {
    let value = item.value.as_ref().map(|value| value.get().to_owned());
    value.or_else(|| item.value_base64.clone()).unwrap_or_default()
}

fn member_table(members: &[Member], colours: bool) -> String {
    let rows = members.iter().map(|member| {
        let role = if member.leader { "leader".to_owned() } else { name(&member.membership) };
        let or_dash = |text: Option<String>| Cell::plain(text.unwrap_or_else(|| "-".to_owned()));
        vec![
            Cell::plain(member.slot.to_string()),
            Cell::plain(member.id.clone()),
            Cell::plain(role),
            Cell::health(name(&member.health), member.health, colours),
            or_dash(member.lag.map(|lag| lag.to_string())),
            or_dash(member.version.clone()),
            or_dash(member.feature_level.map(|level| level.to_string())),
            Cell::plain(member.client_address.clone()),
            Cell::plain(member.peer_address.clone()),
        ]
    });
    table(&["slot", "id", "role", "health", "lag", "version", "level", "clients", "peers"], rows)
}
