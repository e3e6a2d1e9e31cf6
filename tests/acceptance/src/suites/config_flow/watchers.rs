//! Traefik and Prometheus follow a synced directory through inotify alone, without a reload command.

use super::Lab;
use super::certificates::shell;
use balsa_harness::cluster::{WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::ports;
use balsa_harness::random::Random;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use tokio::process::{Child, Command};

const CHANGES: u64 = 20;
const SYNC: &str = "sync watched/ watched/ --allow-empty";

/// The name of the route and target in each file, by the file's stem.
type Services = BTreeMap<&'static str, String>;

/// A running Traefik or Prometheus.
struct Watcher {
    program: &'static str,
    /// The URL that lists the loaded routes or targets.
    url: String,
    /// The subfolder to which the program is limited, or the empty string.
    folder: &'static str,
    _process: Child,
}

/// Changes and deletes files, waits for both programs each time, and returns the number of changes.
pub(super) async fn follow(lab: &Lab<'_>) -> Outcome<u64> {
    let mut services =
        Services::from(["a", "b", "sub/c"].map(|file| (file, format!("app-{}", file.replace('/', "-")))));
    apply(lab, &services).await?;
    let (code, said) = lab.run(&format!("{SYNC} --once")).await?;
    ensure(code == 0, || said)?;

    let _sync =
        lab.command(&format!("{SYNC} --settle 10ms"))?.stderr(Stdio::null()).spawn().context("start sync")?;
    let watchers = [Watcher::traefik(lab, "")?, Watcher::traefik(lab, "sub/")?, Watcher::prometheus(lab)?];
    let mut random = Random::new(3);

    for change in 1..=CHANGES {
        for watcher in &watchers {
            watcher.wait_for(lab, &services).await?;
        }

        let file = *random.pick(&["a", "b", "sub/c"]);
        if change == CHANGES / 2 {
            services.clear();
        } else if change % 2 == 0 && services.contains_key(file) {
            services.remove(file);
        } else {
            services.insert(file, format!("app-{change}"));
        }
        apply(lab, &services).await?;
    }

    // A program that starts now must not find an earlier version either.
    for watcher in watchers.iter().chain([&Watcher::traefik(lab, "")?]) {
        watcher.wait_for(lab, &services).await?;
    }
    Ok(CHANGES)
}

/// Stores a `.yml` file for Traefik and a `.json` file for Prometheus for each service.
async fn apply(lab: &Lab<'_>, services: &Services) -> Outcome<()> {
    let mut files = BTreeMap::<String, Value>::new();
    for (file, name) in services {
        let router = json!({ "rule": format!("Host(`{name}`)"), "service": "noop@internal" });
        files.insert(format!("{file}.yml"), json!({ "http": { "routers": { name: router } } }));
        files.insert(format!("{file}.json"), json!([{ "targets": [name] }]));
    }
    std::fs::write(lab.work.join("watched.json"), json!(files).to_string()).context("write a file")?;

    let (code, said) = lab.run("apply watched/ watched.json --allow mass-delete --allow empty-file").await?;
    ensure(code == 0, || said)
}

impl Watcher {
    fn traefik(lab: &Lab<'_>, folder: &'static str) -> Outcome<Watcher> {
        let address = format!("127.0.0.1:{}", ports::free()?);
        let flags = format!(
            "--global.checkNewVersion=false --api.insecure --entrypoints.traefik.address={address} \
             --entrypoints.web.address=127.0.0.1:0 --providers.file.directory=watched/{folder} \
             --providers.providersThrottleDuration=100ms"
        );
        let watcher = Watcher::start(lab, "traefik", &flags, format!("http://{address}/api/http/routers"))?;
        Ok(Watcher { folder, ..watcher })
    }

    fn prometheus(lab: &Lab<'_>) -> Outcome<Watcher> {
        // Dropped targets are listed, but never scraped.
        let config = json!({ "scrape_configs": [{
            "job_name": "watched",
            "file_sd_configs": [{ "files": ["watched/*.json", "watched/sub/*.json"], "refresh_interval": "1h" }],
            "relabel_configs": [{ "action": "drop", "source_labels": ["job"] }],
        }] });
        std::fs::write(lab.work.join("prometheus.yml"), config.to_string()).context("write a file")?;

        let address = format!("127.0.0.1:{}", ports::free()?);
        let flags =
            format!("--config.file=prometheus.yml --storage.tsdb.path=tsdb --web.listen-address={address}");
        Watcher::start(lab, "prometheus", &flags, format!("http://{address}/api/v1/targets"))
    }

    fn start(lab: &Lab<'_>, program: &'static str, flags: &str, url: String) -> Outcome<Watcher> {
        let mut command = Command::new(program);
        command.args(flags.split(' ')).current_dir(lab.work).stdout(Stdio::null()).stderr(Stdio::null());
        let process = command.kill_on_drop(true).spawn().context(format!("start {program}"))?;
        Ok(Watcher { program, url, folder: "", _process: process })
    }

    /// Waits until the program has loaded exactly these services.
    async fn wait_for(&self, lab: &Lab<'_>, services: &Services) -> Outcome<()> {
        let visible = services.iter().filter(|(file, _)| file.starts_with(self.folder));
        let expected: BTreeSet<&str> = visible.map(|(_, name)| name.as_str()).collect();
        let request = format!("curl -fsS --noproxy '*' {}", self.url);

        eventually(&format!("{} to load {expected:?}", self.program), WAIT_TIMEOUT, async || {
            let Ok(listing) = shell(lab, &request).await else { return Ok(None) };
            let words = listing.split(['"', '@']);
            let loaded: BTreeSet<&str> = words.filter(|word| word.starts_with("app-")).collect();
            Ok((loaded == expected).then_some(()))
        })
        .await
    }
}
