//! The `released` test: checks backward compatibility with every released build.
//!
//! `tests/released` has a directory for each release, named after its version, with recorded output, API
//! descriptions and data. This build may add to that behaviour, but must not remove or change any of it
//! unless `corrections.txt` lists the difference with a reason. All parts run to completion, so that one run
//! reports every difference.

mod corrections;
mod data;
mod response;
mod schema;
mod transcripts;
mod upgrade;

use balsa_harness::binary;
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::leader_stop::StopMethod;
use clap::ValueEnum;
use corrections::Corrections;
use serde_json::Value;
use std::path::{Path, PathBuf};
use upgrade::Security;

/// The only release without cluster keys, roles and etcd's API.
const FIRST_RELEASE: &str = "0.1.0";

/// A part of the backward compatibility test.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Part {
    /// The OpenAPI document and the chart's values and alerts are backward compatible
    Descriptions,
    /// Commands, requests and settings produce their recorded results
    Commands,
    /// Released data directories and backups open with all their data
    Data,
    /// A cluster upgrades to this build and rolls back under load
    Upgrade,
}

/// The arguments of `released`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Run only this part of the compatibility test.
    only: Option<Part>,
    /// Upgrade only from the oldest and the newest release.
    #[arg(long)]
    oldest_and_newest: bool,
    /// Do not test; record this build's output as the transcripts in tests/released/VERSION.
    #[arg(long, value_name = "VERSION")]
    record: Option<String>,
}

/// Runs the `released` test, and returns its measurements.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<String> {
    if let Some(release) = &arguments.record {
        return Ok(format!("{} commands recorded", transcripts::record(&folder().join(release)).await?));
    }
    let folder = folder();
    let mut corrections = Corrections::open(&folder)?;
    let (mut all_figures, mut wrong) = (Vec::new(), 0);
    let releases = releases(&folder)?;
    for release in &releases {
        let is_in_between = ![releases.first(), releases.last()].contains(&Some(release));
        let version = release.file_name().unwrap_or_default().to_string_lossy();
        for part in
            Part::value_variants().iter().filter(|part| arguments.only.is_none_or(|only| only == **part))
        {
            let (figures, differences) = match part {
                Part::Descriptions => descriptions(release)?,
                Part::Commands => transcripts::play(release, &mut corrections).await?,
                Part::Data => data::open(release).await?,
                Part::Upgrade if arguments.oldest_and_newest && is_in_between => continue,
                Part::Upgrade => (upgrade(&version, quick).await?, Vec::new()),
            };
            let figures = format!("{version}: {figures}");
            println!("{figures}");
            let differences = corrections.sift(differences);
            differences.iter().for_each(|difference| println!("- {difference}"));
            wrong += differences.len();
            all_figures.push(figures);
        }
    }
    if arguments.only.is_none() {
        let unneeded = corrections.unneeded();
        unneeded.iter().for_each(|entry| println!("corrections.txt: nothing needs this any more: {entry}"));
        wrong += unneeded.len();
    }
    ensure(wrong == 0, || {
        format!("{wrong} differences that tests/released/corrections.txt does not explain")
    })?;
    Ok(all_figures.join("; "))
}

fn folder() -> PathBuf {
    balsa_harness::workspace().join("tests/released")
}

fn releases(folder: &Path) -> Outcome<Vec<PathBuf>> {
    let entries = std::fs::read_dir(folder).context(format!("read {}", folder.display()))?;
    let mut releases: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    releases.retain(|path| path.is_dir());
    releases.sort();
    ensure(!releases.is_empty(), || format!("{} has no release", folder.display()))?;
    Ok(releases)
}

fn descriptions(release: &Path) -> Outcome<(String, Vec<String>)> {
    let root = folder().join("../..");
    let text = |path: PathBuf| std::fs::read_to_string(&path).context(format!("read {}", path.display()));
    let json = |path: PathBuf| -> Outcome<Value> {
        serde_json::from_str(&text(path.clone())?).context(format!("read {}", path.display()))
    };
    let (api, values) = (json(release.join("openapi.json"))?, json(release.join("values.schema.json"))?);
    let mut lost = schema::lost_by_api(&api, &json(root.join("docs/openapi.json"))?);
    let chart = root.join("charts/balsa");
    lost.extend(schema::lost_by_schema("values", &values, &json(chart.join("values.schema.json"))?));

    let (released, today) = (text(release.join("alerts.yaml"))?, text(chart.join("files/alerts.yaml"))?);
    let runbook = text(root.join("docs/runbook.md"))?.to_lowercase();
    for line in released.lines().map(str::trim) {
        let is_kept = match line.split_once("docs/runbook.md#") {
            Some((_, anchor)) => runbook.lines().any(|line| line.trim_start_matches('#').trim() == anchor),
            None => !line.starts_with("- alert: ") || today.lines().any(|now| now.trim() == line),
        };
        if !is_kept {
            lost.push(format!("`{line}` of the alerts is gone"));
        }
    }
    let paths = api["paths"].as_object().map_or(0, serde_json::Map::len);
    Ok((format!("{paths} paths, the chart's values and alerts described"), lost))
}

async fn upgrade(version: &str, quick: bool) -> Outcome<String> {
    let Some(programs) = binary::released(version)? else {
        return Ok("SKIPPED the upgrade: tests/released/build has not made its programs".into());
    };
    let ways: &[StopMethod] =
        if quick { &[StopMethod::Terminate] } else { &[StopMethod::Terminate, StopMethod::Kill] };
    let modes: &[Security] = if version == FIRST_RELEASE {
        &[Security::Disabled]
    } else if quick {
        &[Security::Enabled]
    } else {
        &[Security::Disabled, Security::Enabled]
    };
    let mut figures = Vec::new();
    for &security in modes {
        figures.push(upgrade::there_and_back(&programs, ways, security).await?);
    }
    Ok(figures.join("; "))
}
