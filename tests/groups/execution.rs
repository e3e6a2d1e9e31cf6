//! The execution of one suite, and the verdict on its output.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The exit code with which a suite of the group `timing` reports that only a time or a rate has missed its limit.
const EXIT_MISSED: i32 = 3;
/// Machines stall now and then, so a short form that misses a limit gets this many attempts.
const ATTEMPTS: usize = 3;
/// How much of a failed suite's log is shown.
const FAILURE_LINES: usize = 60;
/// The command that makes a suite yield to those that have timers.
const LOWEST_PRIORITY: &str = "renice -n 19 $$ >/dev/null";

/// A row of the table.
pub(crate) struct Suite {
    /// The module path, which ends with the group and the name.
    pub(crate) path: &'static str,
    pub(crate) needs: &'static str,
    /// The shell command, or empty for an acceptance suite.
    pub(crate) command: &'static str,
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Passed,
    /// The suite could not run some checks, for these reasons.
    Skipped(String),
    Missed,
    Failed,
}

impl Suite {
    /// Runs the suite, adds a line to the summary, and panics unless the form accepts the outcome.
    pub(crate) fn run(&self, form: &str, arguments: &str) {
        let name = self.path.rsplit("::").next().unwrap().replace('_', "-");
        let directory = target_directory().join("suites").join(form);
        let log = directory.join(format!("{name}.log"));
        fs::create_dir_all(&directory).unwrap();

        let command = if self.command.is_empty() { &format!("tests/run {name}") } else { self.command };
        let script = format!("source .ci/provide {form} {}\n{command} {arguments}", self.needs);
        let mut attempts = if form == "long" { 1 } else { ATTEMPTS };
        let (outcome, output) = loop {
            let code = execute(&script, &log);
            let output = String::from_utf8_lossy(&fs::read(&log).unwrap()).into_owned();
            let outcome = classify(code, &output, self.path.contains("::timing::"));
            attempts -= 1;
            if outcome != Outcome::Missed || attempts == 0 {
                break (outcome, output);
            }
        };

        let verdict = output.lines().last().and_then(|line| line.strip_prefix(&format!("{name}: ")));
        let line = match (&outcome, verdict) {
            (Outcome::Passed | Outcome::Missed | Outcome::Failed, Some(verdict)) => {
                format!("{name}: {verdict}\n")
            }
            _ => format!("{name}: {outcome:?}\n"),
        };
        let mut summary = File::options().create(true).append(true).open(directory.join("summary")).unwrap();
        summary.write_all(line.as_bytes()).unwrap();

        assert!(accepts(form, &outcome), "{outcome:?}; from {}:\n{}", log.display(), excerpt(&output));
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

fn target_directory() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into()))
}

/// Runs a script with its output in `log`. Returns the exit code, or `None` after a signal.
fn execute(script: &str, log: &Path) -> Option<i32> {
    let is_in_background = std::env::var("NEXTEST_TEST_GROUP").is_ok_and(|lane| lane == "background");
    let script = if is_in_background { &format!("{LOWEST_PRIORITY}\n{script}") } else { script };

    // Suites test these signals, which are ignored under `nohup` or in a background job.
    let mut command = Command::new("env");
    command.args(["--default-signal=HUP,INT,QUIT", "bash", "-c", script]).current_dir(root());

    // Build scripts watch the variables that describe this package, and would run again.
    let is_about_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_about_package)) {
        command.env_remove(name);
    }

    let output = File::create(log).unwrap();
    command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output).status().unwrap().code()
}

fn classify(code: Option<i32>, output: &str, judges_times: bool) -> Outcome {
    let last = output.trim_end().lines().last().unwrap_or_default();
    let says_fail = last.split_once(": ").map_or(last, |(_, verdict)| verdict).starts_with("FAIL");
    match code {
        Some(0) if !says_fail => {}
        Some(EXIT_MISSED) if judges_times => return Outcome::Missed,
        _ => return Outcome::Failed,
    }

    // The test harness prints a dot for each test, without a line break.
    let is_notice = |line: &&str| {
        line.starts_with("skipped: ")
            || [".skipped: ", ". skipped: ", "SKIPPED"].iter().any(|mark| line.contains(mark))
    };
    let mut notices = Vec::from_iter(output.lines().filter(is_notice));
    notices.dedup();
    if notices.is_empty() { Outcome::Passed } else { Outcome::Skipped(notices.join("; ")) }
}

/// Returns whether a form passes with an outcome. CI also runs on machines that lack root or the test data.
fn accepts(form: &str, outcome: &Outcome) -> bool {
    *outcome == Outcome::Passed || (form == "ci" && matches!(outcome, Outcome::Skipped(_)))
}

/// Returns the lines of a log that explain its failure.
fn excerpt(output: &str) -> String {
    // `cargo test` reports each failure under a heading, and then continues with other crates.
    let reports =
        output.split("\nfailures:\n\n").skip(1).filter_map(|rest| rest.split("\nfailures:\n").next());
    let mut lines =
        Vec::from_iter(reports.flat_map(|it| it.split("\n---- ")).flat_map(|test| test.lines().take(8)));
    if lines.is_empty() {
        lines.extend(output.lines());
    }
    lines[lines.len().saturating_sub(FAILURE_LINES)..].join("\n")
}

#[test]
fn only_a_clean_exit_without_a_skipped_check_passes_the_gate() {
    let skipped = || Outcome::Skipped("skipped: needs root".to_owned());
    for (code, output, judges_times, expected) in [
        (Some(0), "a: PASS 3 keys", false, Outcome::Passed),
        (Some(0), "a: FAIL a key is lost\n", false, Outcome::Failed),
        (Some(0), "skipped: needs root\na: PASS", false, skipped()),
        (Some(1), "skipped: needs root", true, Outcome::Failed),
        (Some(3), "a: FAIL too slow", true, Outcome::Missed),
        (Some(3), "a: FAIL too slow", false, Outcome::Failed),
        (None, "a: PASS", false, Outcome::Failed),
    ] {
        assert_eq!(classify(code, output, judges_times), expected, "{output}");
    }
    assert!(accepts("ci", &skipped()) && !accepts("gate", &skipped()) && !accepts("ci", &Outcome::Missed));
}

#[test]
fn the_excerpt_has_the_failed_test_of_an_early_crate() {
    let output =
        "\nfailures:\n\n---- a stdout ----\nthe cause\n\nfailures:\n".to_owned() + &"ok\n".repeat(100);
    assert!(excerpt(&output).contains("the cause"));
}

#[test]
fn the_environment_cannot_replace_the_binary_under_test() {
    let log = target_directory().join("suites-environment.log");
    let script = "export BALSA_NODE=other; source .ci/provide gate; [ -z \"${BALSA_NODE:-}\" ]";
    assert_eq!(execute(script, &log), Some(0));
}
