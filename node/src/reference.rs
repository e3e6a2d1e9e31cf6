//! The pages of `docs/` that are made from tables in the code: settings, metrics and errors; and the packages' settings file.
//!
//! A test compares each page with its table. `BALSA_BLESS=1 cargo test -p balsa-node --lib reference` writes them anew.

use crate::config::ServeArgs;
use crate::metrics::Metrics;
use balsa_wire::problem::all_codes;
use clap::Args;
use prometheus::proto::MetricType;
use std::fmt::Write;
use std::path::Path;

/// Compares a page with what it must be, or writes it.
fn check(name: &str, expected: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(name);
    if std::env::var_os("BALSA_BLESS").is_some() {
        std::fs::write(&path, expected).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(found == expected, "{} is not as its table says: BALSA_BLESS=1 writes it anew", path.display());
}

/// Text for a cell of a table.
fn cell(text: &str) -> String {
    text.replace('\n', " ").replace('|', "\\|")
}

#[test]
fn settings() {
    let mut page = "\
# Settings of a node

Each setting is a flag of `balsa-node serve`, an environment variable, and a member of the JSON file that `--config` names:
`--election-timeout-ms 1000`, `BALSA_ELECTION_TIMEOUT_MS=1000`, `{\"election_timeout_ms\": 1000}`. The first of these that has
it wins. On Kubernetes, the chart's `config.election_timeout_ms` is the same.

- Numbers may be written as `1_000`, `16MiB` or `5s`, addresses as URLs, without their port, or as `:3000`. What can mean two
  things, such as `16M`, is refused with both.
- An empty variable is not set, nor is `null` or an empty text in the file.
- A variable `BALSA_...` that means nothing gets a warning, with the nearest one that does.

| setting | meaning |
| --- | --- |
"
    .to_owned();
    let command = ServeArgs::augment_args(clap::Command::new("serve"));
    for argument in command.get_arguments() {
        let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
        writeln!(page, "| `{}` | {} |", argument.get_id(), cell(&help)).unwrap();
    }
    check("configuration.md", &page);
}

/// The settings that say who can reach a node and which others there are.
const OF_THE_CLUSTER: [&str; 7] =
    ["listen", "peer_listen", "advertise", "peer_advertise", "slot", "initial_peers", "join"];

#[test]
fn settings_file_of_the_packages() {
    let mut page = "\
# Settings of this machine's node. After a change: systemctl restart balsa
#
# As installed, this node is a cluster of its own, which only programs on this machine can reach. docs/getting-started/install.md has what to
# write here for a cluster of three machines.
"
    .to_owned();
    let command = ServeArgs::augment_args(clap::Command::new("serve"));
    let of_the_cluster = |name: &str| OF_THE_CLUSTER.iter().position(|first| *first == name);
    let mut settings: Vec<_> = command.get_arguments().collect();
    settings.sort_by_key(|setting| of_the_cluster(setting.get_id().as_str()).unwrap_or(OF_THE_CLUSTER.len()));
    for setting in settings {
        let name = setting.get_id().as_str();
        if matches!(name, "config" | "data") || name.starts_with("kubernetes") {
            continue; // the unit sets the directory
        }
        let help = setting.get_help().map(ToString::to_string).unwrap_or_default();
        let (help, default) = help.split_once(" [default: ").unwrap_or((&help, ""));
        page.push('\n');
        let mut line = "#".to_owned();
        for word in help.split_whitespace() {
            if line.len() + 1 + word.len() > 100 {
                writeln!(page, "{line}").unwrap();
                line = "#".to_owned();
            }
            line = format!("{line} {word}");
        }
        writeln!(page, "{line}").unwrap();
        let variable = setting.get_env().unwrap().to_str().unwrap();
        match name {
            "initial_peers" => writeln!(page, "{variable}=0=127.0.0.1:3300"),
            _ => writeln!(page, "#{variable}={}", default.trim_end_matches(']')),
        }
        .unwrap();
    }
    check("../deploy/package/node.env", &page);
}

#[cfg_attr(not(target_os = "linux"), ignore = "the page includes the process metrics")]
#[test]
fn metrics() {
    let mut page = "\
# Metrics

Each node serves its metrics at `/metrics`, in Prometheus' text format. [runbook.md](runbook.md) explains the alerts that are
made of them. The `process_*` metrics are exported on Linux only, and `process_cpu_seconds_total` counts whole seconds.
`process_start_time_seconds` is 0 under the packaged systemd unit, whose `ProcSubset=pid` hides the boot time.

| metric | kind | labels | meaning |
| --- | --- | --- | --- |
"
    .to_owned();
    for family in Metrics::new().unwrap().gather() {
        let kind = match family.get_field_type() {
            MetricType::COUNTER => "counter",
            MetricType::GAUGE => "gauge",
            MetricType::HISTOGRAM => "histogram",
            other => panic!("{} is a {other:?}", family.name()),
        };
        let labels = family.get_metric()[0].get_label().iter().map(|label| format!("`{}`", label.name()));
        let labels = labels.collect::<Vec<_>>().join(", ");
        writeln!(page, "| `{}` | {kind} | {labels} | {} |", family.name(), cell(family.help())).unwrap();
    }
    check("metrics.md", &page);
}

#[test]
fn errors() {
    let mut page = "\
# Errors

Every error is a problem document (RFC 9457). Its `code` is for programs, its `detail` says what went wrong this time, and for
writes its `outcome` says whether the write was `applied`, `not_applied`, or is `unknown`.

| status | code | meaning | what to do |
| --- | --- | --- | --- |
"
    .to_owned();
    let mut codes: Vec<_> = all_codes().collect();
    codes.sort_by_key(|about| about.status);
    for about in codes {
        let (meaning, remedy) = (cell(about.meaning), cell(about.remedy));
        writeln!(page, "| {} | `{}` | {meaning} | {remedy} |", about.status, about.code).unwrap();
    }
    check("errors.md", &page);
}
