//! Generates the reference pages for settings, metrics, error codes and limits, and the packages' `node.env`.
//!
//! Each test fails if its generated file is out of date. To regenerate the files, run
//! `BALSA_BLESS=1 cargo test -p balsa-node --lib reference`.

use crate::config::ServeArgs;
use balsa_engine::limit::Limit;
use balsa_shell::metrics::etcd_names::ETCD_NAMES;
use balsa_shell::metrics::{GrpcType, Metrics};
use balsa_status::error::limit_code;
use balsa_wire::problem::all_codes;
use clap::Args;
use prometheus::proto::MetricType;
use std::fmt::Write;
use std::path::Path;

/// Asserts that the file at `name`, relative to `docs/reference`, is up to date. With `BALSA_BLESS`, writes
/// it first.
fn check(name: &str, expected: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference").join(name);
    if std::env::var_os("BALSA_BLESS").is_some() {
        std::fs::write(&path, expected).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(found == expected, "{} is out of date; regenerate it with BALSA_BLESS=1", path.display());
}

/// Escapes `text` for a Markdown table cell.
fn cell(text: &str) -> String {
    text.replace('\n', " ").replace('|', "\\|")
}

#[test]
fn settings() {
    let mut page = "\
# Configuration reference

This page lists every setting of `balsa-node serve`. Most clusters need only the [essential options](#essential-options).

A setting can come from three sources. In order of precedence:

| source | example |
| --- | --- |
| flag | `--election-timeout-ms 1000` |
| environment variable | `BALSA_ELECTION_TIMEOUT_MS=1000` |
| JSON file named by `--config` | `{\"election_timeout_ms\": 1000}` |

With the Helm chart, set `config.election_timeout_ms`.

- Numbers may have separators or units, as in `1_000`, `16MiB` or `5s`. An ambiguous value such as `16M` is rejected, and
  the error gives both interpretations.
- An address may be written as a URL or without its port. A listen address may also omit the host, as in `:3000`.
- An empty environment variable counts as unset, and so does `null` or an empty string in the file.
- An unknown `BALSA_...` variable causes a warning that suggests the closest known name.
- The node does not start if one of these is empty or misspelled: `backup_key`, `cluster_key`, `data`,
  `etcd_client_ca`, `etcd_require_client_cert`, `kubernetes_key`, `restore_from` and `roles`. The same holds for a
  misspelled `config`.
"
    .to_owned();
    let command = ServeArgs::augment_args(clap::Command::new("serve"));
    let mut current_heading = None;
    for argument in command.get_arguments() {
        // `--config` is the only option without a help heading.
        let heading = argument.get_help_heading().unwrap_or("Essential options");
        if current_heading.replace(heading) != Some(heading) {
            writeln!(page, "\n## {heading}\n\n| setting | description |\n| --- | --- |").unwrap();
        }
        let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
        writeln!(page, "| `{}` | {} |", argument.get_id(), cell(&help)).unwrap();
    }
    check("configuration.md", &page);
}

#[test]
fn settings_file_of_the_packages() {
    let mut page = "\
# Configuration of the Balsa node on this machine. To apply a change: systemctl restart balsa
#
# With these settings, `systemctl enable --now balsa` starts a single-node cluster that only local
# clients can reach. To set up a cluster of three machines, see docs/operating/machines.md.
"
    .to_owned();
    let command = ServeArgs::augment_args(clap::Command::new("serve"));
    for setting in command.get_arguments() {
        let name = setting.get_id().as_str();
        // Leave some settings out of the packages' `node.env`: the data directory, which the systemd unit
        // sets, and settings that do not apply to packages.
        if matches!(name, "config" | "data") || name.starts_with("kubernetes") {
            continue;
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
    check("../../deploy/package/node.env", &page);
}

#[cfg_attr(not(target_os = "linux"), ignore = "the page includes the process metrics")]
#[test]
fn metrics() {
    let mut page = "\
# Metrics reference

Each node exports these metrics at `/metrics`, in the Prometheus text format. The [runbook](../runbook.md) explains the alerts
that use them. The `process_*` metrics are exported on Linux only, and `process_cpu_seconds_total` counts whole seconds.
`process_start_time_seconds` is 0 under the packaged systemd unit, whose `ProcSubset=pid` hides the boot time.

A series for a route or an etcd call appears with its first request. Counters of server errors are always present, so that `rate()`
sees the first error. The response is compressed if the request accepts gzip.

| metric | kind | labels | meaning |
| --- | --- | --- | --- |
"
    .to_owned();
    let metrics = Metrics::new().unwrap();
    metrics.register_etcd_method(GrpcType::Unary, "/etcdserverpb.KV/Range");
    let families = metrics.gather();
    for family in &families {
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
    page.push_str(
        "
## Metrics on the etcd port

`/metrics` on the etcd port exports the `process_*` metrics, `etcd_server_id`, `etcd_server_version`, `etcd_cluster_version`,
and the following metrics under etcd's names. Each has the kind,
labels and value of its Balsa metric. [etcd compatibility](../using/etcd-compatibility.md#dashboards-and-alerts) describes how
etcd's dashboards and alerts behave.

| etcd metric | Balsa metric |
| --- | --- |
",
    );
    for (etcd_name, source) in ETCD_NAMES {
        assert!(
            families.iter().any(|family| source.split('{').next() == Some(family.name())),
            "{source} is not a metric"
        );
        writeln!(page, "| `{etcd_name}` | `{source}` |").unwrap();
    }
    check("metrics.md", &page);
}

#[test]
fn errors() {
    let mut page = "\
# Error code reference

The HTTP API returns every error as a problem details document (RFC 9457). Programs should match on the `code` field. The
`detail` field describes the specific failure for a person, and its wording may change. For a write, the `outcome` field is
`applied`, `not_applied` or `unknown`. If the request has reached a [limit](limits.md), `detail` names it.

| status | code | meaning | what to do |
| --- | --- | --- | --- |
"
    .to_owned();
    let mut codes: Vec<_> = all_codes().collect();
    codes.sort_by_key(|about| about.status);
    for about in codes {
        let meaning = cell(about.meaning);
        let remedy = cell(about.remedy);
        writeln!(page, "| {} | `{}` | {meaning} | {remedy} |", about.status, about.code).unwrap();
    }
    check("errors.md", &page);
}

#[test]
fn limits() {
    let mut page = "\
# Limit reference

A request that reaches a limit is rejected, and has no effect. The error's `detail` names the limit and its
[setting](configuration.md), as in `[limit: watchers, setting: watchers_max]`. The node that received the
request counts it in `balsa_limit_rejections_total`, under the same name.

The etcd API leaves etcd's own messages unchanged, because clients compare them. It names the limit in the
gRPC trailers `balsa-limit` and `balsa-setting`, and in the JSON gateway's `detail` field.

With [prefix rules](../operating/teams.md), a caller's leases, locks and replies are also limited to a share
of the store's capacity, which grows with `quota_bytes`.

| limit | [error code](errors.md) | setting | meaning |
| --- | --- | --- | --- |
"
    .to_owned();
    for &limit in Limit::ALL {
        let name = limit.name();
        let code = if name.starts_with("etcd_") {
            "etcd API only".to_owned()
        } else {
            format!("`{}`", limit_code(limit).as_str())
        };
        writeln!(page, "| `{name}` | {code} | {} | {limit} |", limit.setting()).unwrap();
    }
    check("limits.md", &page);
}

#[test]
fn limits_name_settings_that_exist() {
    let command = ServeArgs::augment_args(clap::Command::new("serve"));
    let mut known: Vec<&str> = command.get_arguments().map(|argument| argument.get_id().as_str()).collect();
    known.extend(["max_keys", "max_bytes"]); // the fields of a prefix rule

    for limit in Limit::ALL {
        assert!(limit.setting().is_ascii(), "{limit:?} cannot be named in a gRPC trailer");
        for setting in limit.setting().split(' ').filter(|word| word.contains('_')) {
            assert!(known.contains(&setting), "{limit:?} names {setting}");
        }
    }
}
