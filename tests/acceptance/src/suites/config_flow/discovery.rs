//! Runs `deploy/examples/nginx` under load, through a rolling restart, a killed leader, an outage of the whole
//! cluster, and the rollouts of a good change, a bad one and its undo. No request may fail.

use super::Lab;
use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::http::{self, Request};
use balsa_harness::{binary, ports, process};
use rustix::process::Signal;
use std::cell::Cell;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::{Child, Command};

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/examples/nginx");
/// The number of instances during the rollouts.
const FLEET: usize = 10;
/// Takes the place of `python3`, and records the settings of each start in the file `starts`.
const RECORDER: &str =
    "#!/bin/sh\necho \"$GREETING $MAX_AGE\" >>starts\nPATH=${PATH#*:} exec python3 \"$@\"\n";

/// A copy of the example, with nginx on a free port.
struct Example<'a> {
    lab: &'a Lab<'a>,
    directory: TempDir,
    address: String,
}

/// A process that gets SIGTERM when it is dropped.
struct Job(Child);

impl Drop for Job {
    fn drop(&mut self) {
        let _ = self.terminate();
    }
}

impl Job {
    fn terminate(&self) -> Outcome<()> {
        self.0.id().map_or(Ok(()), |pid| process::signal(pid, Signal::TERM))
    }

    async fn stop(&mut self) -> Outcome<()> {
        self.terminate()?;
        let status = self.0.wait().await.context("wait for a job")?;
        ensure(status.success(), || format!("a job ended with {status}"))
    }
}

/// Returns the number of requests.
pub(super) async fn run(lab: &Lab<'_>, cluster: &mut Cluster, quick: bool) -> Outcome<u64> {
    let example = Example::copy(lab)?;
    lab.client.put("web/greeting", "Hello").await.context("put the setting")?;
    let mut nginx = example.start("nginx -p . -e stderr -c nginx.conf")?;
    let mut sync = example.start("./follow-instances")?;
    let mut instances = Vec::new();
    for _ in 0..3 {
        let port = ports::free()?;
        instances.push((port, example.start_instance(port).await?));
    }

    let is_done = Cell::new(false);
    let load = async || {
        let mut requests = 0;
        while !is_done.get() {
            example.get().await?;
            requests += 1;
            tokio::time::sleep(Duration::from_millis(5)).await; // limits the rate
        }
        Ok(requests)
    };
    let faults = async {
        // Even the short outage is longer than the registrations' TTL.
        let outage = Duration::from_secs(if quick { 12 } else { 60 });
        let outcome = async {
            example.disturb(cluster, &mut instances, outage).await?;
            example.roll_out(&mut instances).await
        };
        let outcome = outcome.await;
        is_done.set(true);
        outcome
    };
    let (first, second, ()) = tokio::try_join!(load(), load(), faults)?;

    for (_, instance) in &mut instances {
        instance.stop().await?;
    }
    eventually("the last instance to leave nginx", WAIT_TIMEOUT, async || {
        let servers = std::fs::read_to_string(example.directory.path().join("servers.conf"));
        Ok((!servers.context("read the servers")?.contains("server ")).then_some(()))
    })
    .await?;
    sync.stop().await?;
    nginx.stop().await?;
    Ok(first + second)
}

impl<'a> Example<'a> {
    fn copy(lab: &'a Lab<'a>) -> Outcome<Example<'a>> {
        let directory = tempfile::tempdir().context("create a directory")?;
        for name in ["app.py", "instance", "follow-instances", "servers.jq"] {
            std::fs::copy(format!("{EXAMPLE}/{name}"), directory.path().join(name)).context(name)?;
        }
        std::os::unix::fs::symlink(binary::cli()?, directory.path().join("balsa")).context("link the CLI")?;
        let recorder = directory.path().join("python3");
        std::fs::write(&recorder, RECORDER).context("write the recorder")?;
        std::fs::set_permissions(&recorder, Permissions::from_mode(0o755)).context("make it executable")?;

        let address = format!("127.0.0.1:{}", ports::free()?);
        let config = std::fs::read_to_string(format!("{EXAMPLE}/nginx.conf")).context("read nginx.conf")?;
        let config = config.replace("127.0.0.1:8080", &address);
        std::fs::write(directory.path().join("nginx.conf"), config).context("write nginx.conf")?;
        Ok(Example { lab, directory, address })
    }

    async fn disturb(
        &self,
        cluster: &mut Cluster,
        instances: &mut [(u16, Job)],
        outage: Duration,
    ) -> Outcome<()> {
        for (port, instance) in instances.iter_mut() {
            instance.stop().await?;
            *instance = self.start_instance(*port).await?;
        }

        let leader = cluster.wait_for_leader(&cluster.running()).await?;
        cluster.kill(leader)?;
        let steady_key = format!("services/web/{}", instances[1].0);
        let revision = async || -> Outcome<Option<u64>> {
            Ok(self.lab.client.get(&steady_key).await.context("get")?.map(|item| item.revision))
        };
        let before = revision().await?;
        cluster.restart(leader)?;

        // One instance moves to another port during the outage, and starts from its cache.
        cluster.kill_all()?;
        let end_of_outage = tokio::time::sleep(outage);
        let port = ports::free()?;
        let moved = self.start(&format!("./instance {port}"))?;
        std::mem::replace(&mut instances[0], (port, moved)).1.stop().await?;
        eventually("an instance to start from its cache", WAIT_TIMEOUT, async || {
            Ok(http::send(&format!("127.0.0.1:{port}"), Request::get("/"), WAIT_TIMEOUT).await.ok())
        })
        .await?;
        end_of_outage.await;

        for node in 0..cluster.size() {
            cluster.restart(node)?;
        }
        self.wait_for_greeting("Hello", port).await?;
        eventually("the stopped instance's key to expire", WAIT_TIMEOUT, async || {
            let count = self.lab.client.range().prefix("services/web/").count().await.context("count")?;
            Ok((count == 3).then_some(()))
        })
        .await?;
        ensure(revision().await? == before, || "a registration had a gap after the outage".into())
    }

    async fn roll_out(&self, instances: &mut Vec<(u16, Job)>) -> Outcome<()> {
        while instances.len() < FLEET {
            let port = ports::free()?;
            instances.push((port, self.start_instance(port).await?));
        }

        // The last figure is the number of starts with the settings that the change has written.
        for (change, exit_code, settings, starts) in [
            ("put web/greeting Welcome", 0, "Welcome ", FLEET),
            ("put web/max_age 6O", 1, "Welcome 6O", 1),
            ("undo web/max_age", 0, "Welcome ", FLEET + 1),
        ] {
            let line = format!("sh -c 'balsa {change} && balsa rollout rollouts/web/ --wait 5m' >/dev/null");
            let status = self.start(&line)?.0.wait().await.context("wait for a rollout")?;
            let log =
                std::fs::read_to_string(self.directory.path().join("starts")).context("read the starts")?;

            let found = (status.code(), log.lines().filter(|line| *line == settings).count());
            ensure(found == (Some(exit_code), starts), || format!("`{change}` gave {found:?}:\n{log}"))?;
        }

        for (port, _) in instances {
            self.wait_for_greeting("Welcome", *port).await?;
        }
        Ok(())
    }

    fn start(&self, line: &str) -> Outcome<Job> {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("PATH=$PWD:$PATH; exec {line}")]).current_dir(self.directory.path());
        command.env("BALSA_ENDPOINTS", &self.lab.endpoints);
        // nginx logs every retry of a request.
        if line.starts_with("nginx") {
            command.stderr(std::process::Stdio::null());
        }
        command.spawn().map(Job).context(line)
    }

    async fn start_instance(&self, port: u16) -> Outcome<Job> {
        let instance = self.start(&format!("./instance {port}"))?;
        self.wait_for_greeting("Hello", port).await?;
        Ok(instance)
    }

    async fn wait_for_greeting(&self, greeting: &str, port: u16) -> Outcome<()> {
        let expected = format!("{greeting} from {port}\n");
        eventually("nginx to use an instance", WAIT_TIMEOUT, async || {
            Ok(self.get().await.is_ok_and(|body| body == expected).then_some(()))
        })
        .await
    }

    async fn get(&self) -> Outcome<String> {
        let response =
            http::send(&self.address, Request::get("/"), WAIT_TIMEOUT).await.context("reach nginx")?;
        Ok(response.ensure_success("a request through nginx")?.text())
    }
}
