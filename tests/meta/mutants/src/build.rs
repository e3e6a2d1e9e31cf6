//! Builds the test binaries of a source tree, and extracts error locations if the build fails.

use crate::packages::{PACKAGES, Package};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The tests of one top-level module of a test binary. Groups are timed separately, so that the fastest can run first.
#[derive(Clone, Debug)]
pub(crate) struct TestGroup {
    pub(crate) package: &'static str,
    /// The name of the Cargo target that the test binary was built from.
    target: String,
    /// The name of the module, or of the target for tests in its root.
    pub(crate) name: String,
    /// The full names of the tests.
    pub(crate) tests: Vec<String>,
    pub(crate) executable: PathBuf,
    /// The working directory for the tests, which is the package's root.
    pub(crate) folder: PathBuf,
}

impl TestGroup {
    /// Returns whether two groups contain the same tests, possibly built from different trees.
    pub(crate) fn is_as(&self, other: &TestGroup) -> bool {
        (self.package, &self.target, &self.name) == (other.package, &other.target, &other.name)
    }
}

/// A compiler error.
#[derive(Clone, Debug)]
pub(crate) struct CompileError {
    /// All source locations of the error, as file name and byte offset.
    pub(crate) places: Vec<(String, usize)>,
    pub(crate) rendered: String,
}

/// The parts of cargo's JSON messages that identify test binaries and compiler errors.
#[derive(Deserialize)]
#[serde(tag = "reason", rename_all = "kebab-case")]
enum Line {
    CompilerMessage {
        message: Diagnostic,
    },
    CompilerArtifact {
        manifest_path: PathBuf,
        target: Target,
        profile: Profile,
        executable: Option<PathBuf>,
    },
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
struct Diagnostic {
    level: String,
    rendered: Option<String>,
    spans: Vec<Span>,
}

#[derive(Deserialize)]
struct Span {
    file_name: String,
    byte_start: usize,
    is_primary: bool,
    expansion: Option<Expansion>,
}

#[derive(Deserialize)]
struct Expansion {
    span: Box<Span>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
}

#[derive(Deserialize)]
struct Profile {
    /// Whether the artifact is a test binary.
    test: bool,
}

/// Builds the tests of these packages in `tree`, or returns the compiler errors.
pub(crate) fn build(tree: &Path, packages: &[&str]) -> Result<Vec<TestGroup>, Vec<CompileError>> {
    // Building packages one by one reports errors in a library before the tests of its dependents are built.
    build_targets("--lib", tree, packages)?;
    build_targets("--tests", tree, packages)
}

fn build_targets(targets: &str, tree: &Path, packages: &[&str]) -> Result<Vec<TestGroup>, Vec<CompileError>> {
    let mut command = Command::new("cargo");
    command.current_dir(tree).args(["build", targets, "--locked", "--keep-going", "--message-format=json"]);
    command.args(packages.iter().flat_map(|package| ["--package", package]));
    let output = command.stdin(Stdio::null()).output().unwrap_or_else(|error| panic!("cargo: {error}"));
    let (mut tests, mut errors) = (Vec::new(), Vec::new());
    for line in output.stdout.split(|byte| *byte == b'\n') {
        match serde_json::from_slice(line) {
            Ok(Line::CompilerArtifact { manifest_path, target, profile, executable: Some(executable) })
                if profile.test =>
            {
                let Some(folder) = manifest_path.parent() else { continue };
                let package = PACKAGES.iter().find(|package| folder.ends_with(package.folder));
                if let Some(package) = package {
                    tests.extend(groups(package, &target.name, &executable, folder));
                }
            }
            Ok(Line::CompilerMessage { message }) if message.level.starts_with("error") => {
                let primary = message.spans.iter().filter(|span| span.is_primary);
                let places = primary.flat_map(Span::places).collect();
                errors.push(CompileError { places, rendered: message.rendered.unwrap_or_default() });
            }
            _ => {}
        }
    }
    if output.status.success() {
        return Ok(tests);
    }
    if errors.is_empty() {
        let rendered = String::from_utf8_lossy(&output.stderr).into_owned();
        errors.push(CompileError { places: Vec::new(), rendered });
    }
    Err(errors)
}

/// Lists the selected tests of a binary, grouped by top-level module.
fn groups(package: &Package, target: &str, executable: &Path, folder: &Path) -> Vec<TestGroup> {
    let mut command = Command::new(executable);
    command.args(["--list", "--format=terse"]);
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", output.status);
    let listing = String::from_utf8_lossy(&output.stdout);
    let mut modules: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for test in
        listing.lines().filter_map(|line| line.strip_suffix(": test")).filter(|test| package.runs(test))
    {
        let module = test.split_once("::").map_or(target, |(module, _)| module);
        modules.entry(module).or_default().push(test.to_owned());
    }
    let group = |(name, tests): (&str, Vec<String>)| TestGroup {
        package: package.name,
        target: target.to_owned(),
        name: name.to_owned(),
        tests,
        executable: executable.to_owned(),
        folder: folder.to_owned(),
    };
    modules.into_iter().map(group).collect()
}

impl Span {
    /// Returns the source locations of this compiler span, and of the macro calls that it was expanded from.
    fn places(&self) -> Vec<(String, usize)> {
        let mut places = vec![(self.file_name.clone(), self.byte_start)];
        let mut span = self;
        while let Some(expansion) = &span.expansion {
            span = &expansion.span;
            places.push((span.file_name.clone(), span.byte_start));
        }
        places
    }
}
