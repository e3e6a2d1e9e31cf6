//! Locates the Balsa binaries and the disk fault library, built from this source tree in the same profile as
//! the test.
//!
//! Cargo only provides a binary's path to tests of the same package, and does not build the binaries when
//! only this package is tested. This module therefore looks in Cargo's target directory, and builds any
//! binary that is missing or older than its sources. `BALSA_NODE` and `BALSA_CLI` override the paths.

use crate::failure::{Context, Failure, Outcome, ensure};
use crate::workspace;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Returns the path of `balsa-node`, building it at most once per process.
pub fn node() -> Outcome<PathBuf> {
    static FOUND: OnceLock<Outcome<PathBuf>> = OnceLock::new();
    FOUND.get_or_init(|| find(&NODE)).clone()
}

/// Returns the path of the `balsa` CLI, building it at most once per process.
pub fn cli() -> Outcome<PathBuf> {
    static FOUND: OnceLock<Outcome<PathBuf>> = OnceLock::new();
    FOUND.get_or_init(|| find(&CLI)).clone()
}

/// Returns the path of `balsa-deploy`, building it at most once per process.
pub fn deploy() -> Outcome<PathBuf> {
    static FOUND: OnceLock<Outcome<PathBuf>> = OnceLock::new();
    FOUND.get_or_init(|| find(&DEPLOY)).clone()
}

/// A file that Cargo builds from this workspace.
struct Artifact {
    /// The name of the file.
    name: &'static str,
    package: &'static str,
    /// The environment variable that overrides the built file's path, or empty if there is none.
    variable: &'static str,
    /// Workspace paths that together contain all sources of the built file.
    sources: &'static [&'static str],
    /// Whether to always use the debug profile, for files that are slow to optimize and never benchmarked.
    debug: bool,
}

const PRODUCT: &[&str] = &["node", "client", "common", "deploy", "docs/openapi.json"];

const NODE: Artifact = Artifact {
    name: "balsa-node",
    package: "balsa-node",
    variable: "BALSA_NODE",
    sources: PRODUCT,
    debug: false,
};

const CLI: Artifact = Artifact {
    name: "balsa",
    package: "balsa-client",
    variable: "BALSA_CLI",
    sources: PRODUCT,
    debug: false,
};

const DEPLOY: Artifact = Artifact {
    name: "balsa-deploy",
    package: "balsa-deploy",
    variable: "BALSA_DEPLOY",
    sources: PRODUCT,
    debug: true,
};

const DISK_FAULTS: Artifact = Artifact {
    name: "libbalsa_disk_faults.so",
    package: "balsa-disk-faults",
    variable: "",
    sources: &["tests/harness/disk-faults"],
    debug: false,
};

/// Returns a directory on a real disk for the files of test runs, below Cargo's target directory.
pub fn scratch() -> Outcome<PathBuf> {
    let folder = profile_folder()?.join("runs");
    std::fs::create_dir_all(&folder).context(format!("create {}", folder.display()))?;
    Ok(folder)
}

/// Returns the directory with `balsa` and `balsa-node` of a released version, if `tests/released/build` has
/// made it.
pub fn released(version: &str) -> Outcome<Option<PathBuf>> {
    let folder = profile_folder()?.with_file_name("released").join(version);
    Ok(folder.join("balsa-node").is_file().then_some(folder))
}

fn find(artifact: &Artifact) -> Outcome<PathBuf> {
    if let Some(named) = std::env::var_os(artifact.variable) {
        let named = PathBuf::from(named);
        ensure(named.is_file(), || {
            format!("{} is set to {}, which is not a file", artifact.variable, named.display())
        })?;
        return Ok(named);
    }
    built(artifact)
}

/// Returns the library that injects disk faults into a process; built at most once per process.
pub fn disk_faults() -> Outcome<PathBuf> {
    static FOUND: OnceLock<Outcome<PathBuf>> = OnceLock::new();
    let library = || {
        ensure(cfg!(all(target_os = "linux", target_env = "gnu")), || {
            "disk fault injection needs Linux with glibc, because a library replaces some of its functions"
                .into()
        })?;
        built(&DISK_FAULTS)
    };
    FOUND.get_or_init(library).clone()
}

/// Returns the path of a built file; builds it if necessary.
fn built(artifact: &Artifact) -> Outcome<PathBuf> {
    let mut folder = profile_folder()?;
    if artifact.debug {
        folder.set_file_name("debug");
    }
    let binary = folder.join(artifact.name);
    if !is_fresh(&binary, artifact.sources) {
        build(&folder, artifact)?;
    }
    ensure(binary.is_file(), || format!("the build did not create {}", binary.display()))?;
    Ok(binary)
}

/// Returns the Cargo profile directory, such as `target/debug`, that contains the running executable.
fn profile_folder() -> Outcome<PathBuf> {
    let own = std::env::current_exe().context("find this program")?;
    let folder = own.parent().unwrap_or(Path::new("."));

    // A test's executable is in `build/PACKAGE/HASH/out`.
    let depth = if folder.ends_with("out") { 4 } else { 0 };
    Ok(folder.ancestors().nth(depth).unwrap_or(folder).to_owned())
}

fn build(profile_folder: &Path, artifact: &Artifact) -> Outcome<()> {
    let Artifact { name, package, .. } = artifact;
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    // Cargo sets these variables for the running test. The build script of `ring` watches them, so inheriting
    // them would rebuild most of the workspace, and replace the test's own executable.
    for (variable, _) in std::env::vars_os() {
        let text = variable.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(variable);
        }
    }
    command.args(["build", "--quiet"]).current_dir(workspace());
    command.arg("--target-dir").arg(profile_folder.parent().unwrap_or(profile_folder));
    let profile = profile_folder.file_name().filter(|profile| *profile != "debug");
    if let Some(profile) = profile {
        command.arg("--profile").arg(profile);
    }
    if profile.is_none() && !name.ends_with(".so") {
        // With a test among the targets, the features are those of `cargo test --workspace`, so that build is
        // reused.
        command.args(["--workspace", "--bin", name, "--test", "system"]);
    } else {
        command.args(["--package", package]);
    }
    let status = command.status().context("run cargo")?;
    ensure(status.success(), || format!("cargo could not build {package}: {status}"))
}

/// Returns whether a binary is at least as new as all its sources. Uses the dep-info file that `cargo build`
/// writes next to the binary. `cargo test` writes none, in which case all files in `sources` are checked.
fn is_fresh(binary: &Path, sources: &[&str]) -> bool {
    let modified = |path: &Path| std::fs::metadata(path).and_then(|metadata| metadata.modified());
    let Ok(built) = modified(binary) else { return false };
    let mut all = listed_sources(binary).unwrap_or_else(|| {
        let mut files = Vec::new();
        sources.iter().for_each(|source| add_files(&workspace().join(source), &mut files));
        files
    });
    all.push(workspace().join("Cargo.lock"));
    // A deleted source file also makes the binary stale.
    all.iter().all(|source| modified(source).is_ok_and(|modified| modified <= built))
}

/// Returns the source files that Cargo's dep-info file lists for `binary`.
fn listed_sources(binary: &Path) -> Option<Vec<PathBuf>> {
    let listed = std::fs::read_to_string(binary.with_extension("d")).ok()?;
    let (_, sources) = listed.split_once(": ")?;
    // Spaces within a path are escaped, spaces between paths are not.
    let sources = sources.replace("\\ ", "\0");
    Some(sources.split_whitespace().map(|source| PathBuf::from(source.replace('\0', " "))).collect())
}

/// Adds `path` to `files` if it is a file. For a directory, adds all files below it except test files.
fn add_files(path: &Path, files: &mut Vec<PathBuf>) {
    if !path.is_dir() {
        files.push(path.to_owned());
    } else if !path.ends_with("tests") {
        let inside = std::fs::read_dir(path).into_iter().flatten().flatten();
        inside.for_each(|entry| add_files(&entry.path(), files));
    }
}

/// Converts a path to a string for use as a command line argument.
pub fn text(path: &Path) -> Outcome<&str> {
    path.to_str().ok_or_else(|| Failure(format!("{} is not UTF-8", path.display())))
}
