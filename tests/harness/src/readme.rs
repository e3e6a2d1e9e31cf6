//! The README's four curl commands.
//!
//! Responses are compared exactly, including revisions, so there must be no other writers.

use crate::failure::{Context, Failure, Outcome, ensure};
use std::process::Command;

const FOUND: u16 = 200;
const ABSENT: u16 = 404;

/// A model of the store that predicts the response to each curl command. The default is an unused cluster.
#[derive(Debug, Default)]
pub struct Session {
    revision: u64,
    compared: u64,
}

impl Session {
    /// Creates the model of a cluster that has no keys and is at `revision`.
    pub fn at(revision: u64) -> Session {
        Session { revision, compared: 0 }
    }

    /// Returns the number of responses verified so far.
    pub fn compared(&self) -> u64 {
        self.compared
    }

    /// Runs the README's four commands exactly as written there, at this port on this machine.
    pub fn four_lines(&mut self, port: u16) -> Outcome<()> {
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

    /// Sets a key to a JSON value.
    pub fn put(&mut self, port: u16, key: &str, value: &str) -> Outcome<()> {
        self.revision += 1;
        let body = format!("{{\"value\":{value}}}");
        let response = format!("{{\"key\":\"{key}\",\"revision\":{}}}", self.revision);
        let line = ["-X", "PUT", "-H", "Content-Type: application/json", "-d", &body, &url(port, key)];
        self.expect(&line, FOUND, &response)
    }

    /// Checks that the key has this value, was written only once, and was the store's most recent write.
    pub fn is_there(&mut self, port: u16, key: &str, value: &str) -> Outcome<()> {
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
