//! The `readme-curl` test: runs the README's four curl commands against each node of a `dev` cluster, and
//! again after a restart of the whole cluster, which must keep its data. Then it kills `dev`, whose nodes must stop.
//!
//! Responses are compared exactly, including revisions, because there are no other writers.

use balsa_harness::binary;
use balsa_harness::cluster::{WAIT_TIMEOUT, eventually};
use balsa_harness::dev::{self, NODES};
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::process::Process;
use rustix::process::Signal;
use std::net::TcpStream;
use std::process::Command;
use std::time::Instant;

/// In a `dev` cluster, peer ports are this much higher than client ports.
const PEER_PORTS_ABOVE: u16 = 300;
const FOUND: u16 = 200;
const ABSENT: u16 = 404;

/// Runs the `readme-curl` test, and returns its measurements.
pub(crate) async fn run() -> Outcome<String> {
    let folder = tempfile::Builder::new().prefix("readme-curl-").tempdir_in(binary::scratch()?);
    let folder = folder.context("create a directory")?;
    let base_port = base_port()?;
    let mut dev = dev::prepare(folder.path(), base_port)?;
    let outcome = lines(&mut dev, base_port).await;
    dev::stop(&mut dev).await;
    outcome.map_err(|Failure(why)| Failure(format!("{why}\n--- log of dev:\n{}", dev.log_tail(40))))
}

async fn lines(dev: &mut Process, base_port: u16) -> Outcome<String> {
    let mut session = Session::new();
    for round in ["first", "again, after a restart of all nodes"] {
        let started = Instant::now();
        dev::start(dev, base_port).await?;
        println!("{round}: {NODES} nodes ready after {:.1} s", started.elapsed().as_secs_f64());
        if session.revision > 0 {
            for node in 0..NODES {
                session.is_there(base_port + node, "kept", "\"over the restart\"")?;
            }
        }
        for node in 0..NODES {
            session.four_lines(base_port + node)?;
        }
        session.put(base_port, "kept", "\"over the restart\"")?;
        dev.signal(Signal::INT)?;
        let stopping = Instant::now();
        let status = dev.wait_for_exit(WAIT_TIMEOUT).await?;
        ensure(status.success(), || format!("dev ended with {status} after Ctrl-C"))?;
        println!("  stopped {:.1} s after Ctrl-C", stopping.elapsed().as_secs_f64());
    }

    if cfg!(target_os = "linux") {
        dev::start(dev, base_port).await?;
        dev.signal(Signal::KILL)?;
        let is_closed = |node| TcpStream::connect(("127.0.0.1", base_port + node)).is_err();
        let has_stopped = async || Ok((0..NODES).all(is_closed).then_some(()));
        eventually("the nodes of a killed dev to stop", WAIT_TIMEOUT, has_stopped).await?;
    }
    Ok(format!("{} correct answers to curl, on {NODES} nodes, before and after a restart", session.compared))
}

/// A model of the store that predicts the response to each curl command.
pub(super) struct Session {
    revision: u64,
    compared: u64,
}

impl Session {
    /// Creates the model of a cluster that has never been written to.
    pub(super) fn new() -> Session {
        Session::at(0)
    }

    /// Creates the model of a cluster that has no keys and is at `revision`.
    pub(super) fn at(revision: u64) -> Session {
        Session { revision, compared: 0 }
    }

    /// Returns the number of responses verified so far.
    pub(super) fn compared(&self) -> u64 {
        self.compared
    }

    /// Runs the README's four commands exactly as written there, at this port on this machine.
    pub(super) fn four_lines(&mut self, port: u16) -> Outcome<()> {
        let before = self.compared;
        self.put(port, "exampleKey", "\"exampleValue\"")?;
        self.is_there(port, "exampleKey", "\"exampleValue\"")?;
        self.revision += 1;
        let gone = format!("{{\"key\":\"exampleKey\",\"deleted\":true,\"revision\":{}}}", self.revision);
        self.expect(&["-X", "DELETE", &url(port, "exampleKey")], FOUND, &gone)?;
        let still = format!("{{\"key\":\"exampleKey\",\"deleted\":false,\"revision\":{}}}", self.revision);
        self.expect(&["-X", "DELETE", &url(port, "exampleKey")], FOUND, &still)?;
        let absent = format!(
            "{{\"type\":\"urn:balsa:problem:key_not_found\",\"title\":\"The key does not exist\",\"status\":404,\
             \"detail\":\"the key does not exist at revision {}\",\"code\":\"key_not_found\"}}",
            self.revision
        );
        self.expect(&[&url(port, "exampleKey")], ABSENT, &absent)?;
        self.put(port, "exampleKey", "\"exampleValue\"")?;
        self.put(port, "otherKey", "{\"of\":[\"any\",1,null]}")?;
        // `POST /clear` deletes the two keys that the preceding curl commands wrote, plus the key from before
        // the cluster restart if that key exists.
        let kept = u64::from(self.has_kept(port)?);
        self.revision += 1;
        let cleared = format!("{{\"deleted\":{},\"revision\":{}}}", 2 + kept, self.revision);
        self.expect(&["-X", "POST", &url(port, "clear")], FOUND, &cleared)?;
        let nothing = format!("{{\"deleted\":0,\"revision\":{}}}", self.revision);
        self.expect(&["-X", "POST", &url(port, "clear")], FOUND, &nothing)?;
        println!("  node at port {port}: {} answers compared", self.compared - before);
        Ok(())
    }

    fn put(&mut self, port: u16, key: &str, value: &str) -> Outcome<()> {
        self.revision += 1;
        let body = format!("{{\"value\":{value}}}");
        let response = format!("{{\"key\":\"{key}\",\"revision\":{}}}", self.revision);
        let line = ["-X", "PUT", "-H", "Content-Type: application/json", "-d", &body, &url(port, key)];
        self.expect(&line, FOUND, &response)
    }

    /// Checks that the key has this value, was written only once, and was the store's most recent write.
    fn is_there(&mut self, port: u16, key: &str, value: &str) -> Outcome<()> {
        let revision = self.revision;
        let response = format!(
            "{{\"key\":\"{key}\",\"value\":{value},\"revision\":{revision},\"create_revision\":{revision},\"version\":1}}"
        );
        self.expect(&[&url(port, key)], FOUND, &response)
    }

    fn has_kept(&self, port: u16) -> Outcome<bool> {
        Ok(curl(&[&url(port, "kept")])?.0 == FOUND)
    }

    fn expect(&mut self, line: &[&str], status: u16, body: &str) -> Outcome<()> {
        let (got_status, got_body) = curl(line)?;
        ensure(got_status == status && got_body == body, || {
            format!("curl {}\n  expected {status} {body}\n  but got  {got_status} {got_body}", line.join(" "))
        })?;
        self.compared += 1;
        Ok(())
    }
}

/// Runs curl as a user would, and returns status and body.
fn curl(line: &[&str]) -> Outcome<(u16, String)> {
    let output =
        Command::new("curl").args(["-sS", "--max-time", "20", "-w", "\n%{http_code}"]).args(line).output();
    let output = output.context("run curl")?;
    ensure(output.status.success(), || {
        format!("curl {} failed: {}", line.join(" "), String::from_utf8_lossy(&output.stderr))
    })?;
    let text = String::from_utf8(output.stdout).context("read curl's output")?;
    let (body, status) =
        text.rsplit_once('\n').ok_or_else(|| Failure(format!("unexpected output of curl: {text}")))?;
    Ok((status.parse().context(format!("read the status {status}"))?, body.to_string()))
}

fn url(port: u16, path: &str) -> String {
    format!("http://localhost:{port}/{path}")
}

/// Returns a base port for which all client and peer ports are free.
fn base_port() -> Outcome<u16> {
    for _ in 0..100 {
        let base = balsa_harness::ports::free()?.min(31_000);
        let free = |port: u16| std::net::TcpListener::bind(("127.0.0.1", port)).is_ok();
        if (base..base + NODES).all(|port| free(port) && free(port + PEER_PORTS_ABOVE)) {
            return Ok(base);
        }
    }
    Err(Failure("no free ports for a dev cluster".to_string()))
}
