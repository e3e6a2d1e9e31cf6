//! Finds the binaries of the node and the command line tools, and a library that is loaded into a node: built from this
//! tree, in the same profile as this program.
//!
//! Cargo gives the path of a binary only to tests of its own package, and builds it for tests of the whole workspace, but
//! not for those of this package alone. So this module looks where Cargo puts binaries, and builds them if they are missing
//! or older than the sources. `BALSA_NODE` and `BALSA_CLI` override the paths.

use crate::failure::{Context, Failure, Outcome, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// The node's binary; built at most once per process.
pub fn node() -> Outcome<PathBuf> {
    static FOUND: OnceLock<Outcome<PathBuf>> = OnceLock::new();
    FOUND.get_or_init(|| find(&NODE)).clone()
}

/// The command line tool; built at most once per process.
pub fn cli() -> Outcome<PathBuf> {
    static FOUND: OnceLock<Outcome<PathBuf>> = OnceLock::new();
    FOUND.get_or_init(|| find(&CLI)).clone()
}

/// The deploy tool's binary; built at most once per process.
pub fn deploy() -> Outcome<PathBuf> {
    static FOUND: OnceLock<Outcome<PathBuf>> = OnceLock::new();
    FOUND.get_or_init(|| find(&DEPLOY)).clone()
}

/// A file that Cargo builds from this workspace.
struct Wanted {
    /// The name of the file.
    name: &'static str,
    package: &'static str,
    /// The environment variable that overrides the path; empty: none.
    variable: &'static str,
    /// The files and directories of this workspace that it is built from, or more than those.
    sources: &'static [&'static str],
    /// Never optimised, whatever the profile of this program: it takes long, and nothing is measured.
    debug: bool,
}

const PRODUCT: &[&str] = &["node", "client", "deploy", "docs/openapi.json"];

const NODE: Wanted = Wanted {
    name: "balsa-node",
    package: "balsa-node",
    variable: "BALSA_NODE",
    sources: PRODUCT,
    debug: false,
};

const CLI: Wanted =
    Wanted { name: "balsa", package: "balsa-client", variable: "BALSA_CLI", sources: PRODUCT, debug: false };

const DEPLOY: Wanted = Wanted {
    name: "balsa-deploy",
    package: "balsa-deploy",
    variable: "BALSA_DEPLOY",
    sources: PRODUCT,
    debug: true,
};

const DISK_FAULTS: Wanted = Wanted {
    name: "libbalsa_disk_faults.so",
    package: "balsa-disk-faults",
    variable: "",
    sources: &["tests/disk-faults"],
    debug: false,
};

/// A directory on a real disk for the files of test runs, below Cargo's target directory.
pub fn scratch() -> Outcome<PathBuf> {
    let folder = profile_folder()?.join("runs");
    std::fs::create_dir_all(&folder).context(format!("create {}", folder.display()))?;
    Ok(folder)
}

/// The directory with `balsa` and `balsa-node` of a released commit, if `tests/released/build` has made it.
pub fn released(commit: &str) -> Outcome<Option<PathBuf>> {
    let folder = profile_folder()?.with_file_name("released").join(commit);
    Ok(folder.join("balsa-node").is_file().then_some(folder))
}

fn find(wanted: &Wanted) -> Outcome<PathBuf> {
    if let Some(named) = std::env::var_os(wanted.variable) {
        let named = PathBuf::from(named);
        ensure(named.is_file(), || {
            format!("{} is set to {}, which is not a file", wanted.variable, named.display())
        })?;
        return Ok(named);
    }
    built(wanted)
}

/// The library that injects disk faults into a process; built at most once per process.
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

/// The path of a built file; builds it if necessary.
fn built(wanted: &Wanted) -> Outcome<PathBuf> {
    let mut folder = profile_folder()?;
    if wanted.debug {
        folder.set_file_name("debug");
    }
    let binary = folder.join(wanted.name);
    if !is_fresh(&binary, wanted.sources) {
        build(&folder, wanted)?;
    }
    ensure(binary.is_file(), || format!("the build did not create {}", binary.display()))?;
    Ok(binary)
}

/// The directory of the profile (such as `target/debug`): the one of this program, or the parent if that is
/// `deps`.
fn profile_folder() -> Outcome<PathBuf> {
    let own = std::env::current_exe().context("find this program")?;
    let mut folder = own.parent().unwrap_or(Path::new("."));
    if folder.ends_with("deps") {
        folder = folder.parent().unwrap_or(folder);
    }
    Ok(folder.to_owned())
}

fn workspace() -> &'static Path {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    tests.parent().unwrap_or(tests)
}

fn build(profile_folder: &Path, wanted: &Wanted) -> Outcome<()> {
    let Wanted { name, package, .. } = wanted;
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.args(["build", "--quiet"]).current_dir(workspace());
    command.arg("--target-dir").arg(profile_folder.parent().unwrap_or(profile_folder));
    let profile = profile_folder.file_name().filter(|profile| *profile != "debug");
    if let Some(profile) = profile {
        command.arg("--profile").arg(profile);
    }
    if profile.is_none() && !name.ends_with(".so") {
        // Enables the same features as `cargo test --workspace`, so that its dependencies are not compiled again.
        command.args(["--workspace", "--bin", name]);
    } else {
        command.args(["--package", package]);
    }
    let status = command.status().context("run cargo")?;
    ensure(status.success(), || format!("cargo could not build {package}: {status}"))
}

/// Whether the binary is at least as new as all its sources. `cargo build` lists them in a file next to it; `cargo test`,
/// which builds it as well, does not, so then it must be as new as everything in `sources`.
fn is_fresh(binary: &Path, sources: &[&str]) -> bool {
    let modified = |path: &Path| std::fs::metadata(path).and_then(|metadata| metadata.modified());
    let Ok(built) = modified(binary) else { return false };
    let mut all = listed_sources(binary).unwrap_or_else(|| {
        let mut files = Vec::new();
        sources.iter().for_each(|source| add_files(&workspace().join(source), &mut files));
        files
    });
    all.push(workspace().join("Cargo.lock"));
    // A deleted source is a change, too.
    all.iter().all(|source| modified(source).is_ok_and(|modified| modified <= built))
}

/// The sources that Cargo has listed.
fn listed_sources(binary: &Path) -> Option<Vec<PathBuf>> {
    let listed = std::fs::read_to_string(binary.with_extension("d")).ok()?;
    let (_, sources) = listed.split_once(": ")?;
    // Spaces within a path are escaped, spaces between paths are not.
    let sources = sources.replace("\\ ", "\0");
    Some(sources.split_whitespace().map(|source| PathBuf::from(source.replace('\0', " "))).collect())
}

/// Adds this file, or all files below this directory except those of tests.
fn add_files(path: &Path, files: &mut Vec<PathBuf>) {
    if !path.is_dir() {
        files.push(path.to_owned());
    } else if !path.ends_with("tests") {
        let inside = std::fs::read_dir(path).into_iter().flatten().flatten();
        inside.for_each(|entry| add_files(&entry.path(), files));
    }
}

/// A path as text, for arguments.
pub(crate) fn text(path: &Path) -> Outcome<&str> {
    path.to_str().ok_or_else(|| Failure(format!("{} is not UTF-8", path.display())))
}
