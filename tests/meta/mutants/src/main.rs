//! Mutation testing: applies small changes (mutants) to the product one at a time, and checks that the tests catch
//! them.
//!
//! cargo-mutants lists the mutants. All of them are combined into one copy of the source ([`weave`]), which is built
//! once, and an environment variable selects the active mutant for each test run. Mutants that do not compile are
//! removed until the build succeeds. A few mutants cannot share a build and are built separately.

mod build;
mod mutant;
mod packages;
mod report;
mod trial;
mod weave;

use build::TestGroup;
use clap::Parser;
use mutant::Mutant;
use packages::PACKAGES;
use report::{Outcome, Report};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::BuildHasher;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use trial::Trial;
use weave::Woven;

const CAUGHT_PERCENT_MIN: f64 = 90.0;
/// The time limit of `--quick` for trying mutants.
const QUICK: Duration = Duration::from_secs(30);
const SAVE_EVERY: Duration = Duration::from_secs(10);

/// Runs mutation tests: applies small changes to the product and checks that its tests fail
#[derive(Parser)]
struct Arguments {
    /// Try a sample for half a minute, starting with mutants that were never tried
    #[arg(long)]
    quick: bool,
    /// Stop after this many minutes, starting with mutants that were never tried; default: try all mutants again
    #[arg(long, value_name = "N")]
    minutes: Option<u64>,
    /// Only mutants whose name contains this text; may be repeated
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Only mutants that survived the last time, or were never tried
    #[arg(long)]
    survivors: bool,
    /// Path of the cargo-mutants binary
    #[arg(long, value_name = "FILE")]
    tool: PathBuf,
    /// The directory for all builds, and for the outcome of each mutant
    #[arg(long, value_name = "FOLDER")]
    work: PathBuf,
}

fn main() -> ExitCode {
    let (passed, figures) = run(&Arguments::parse()).unwrap_or_else(|error| (false, error));
    println!("mutants: {}: {figures}", if passed { "PASS" } else { "FAIL" });
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs the mutation tests. Returns whether enough mutants were caught, and a summary.
fn run(arguments: &Arguments) -> Result<(bool, String), String> {
    let root = std::env::current_dir().map_err(|error| error.to_string())?;
    packages::require_sources(&root)?;
    let mut mutants = Vec::new();
    for package in PACKAGES {
        mutants.extend(mutant::list(&arguments.tool, &root, package)?);
    }
    let keys: BTreeSet<&str> = mutants.iter().map(|mutant| mutant.key.as_str()).collect();
    let mut report = Report::read(&arguments.work.join("outcomes.txt"), |key| keys.contains(key))?;
    let limit = arguments.minutes.map(|minutes| Duration::from_secs(60 * minutes));
    let limit = if arguments.quick { Some(QUICK) } else { limit };
    let is_in_scope = |mutant: &Mutant| {
        arguments.only.is_empty() || arguments.only.iter().any(|only| mutant.key.contains(only))
    };
    let numbered = || (0..).zip(&mutants).filter(|(_, mutant)| is_in_scope(mutant));
    if numbered().next().is_none() {
        return Err(format!("no mutant's name contains {}", arguments.only.join(" or ")));
    }
    let mut chosen: Vec<(u32, &Mutant)> = numbered()
        .filter(|(_, mutant)| {
            !arguments.survivors || matches!(report.get(&mutant.key), None | Some(Outcome::Missed))
        })
        .filter(|(_, mutant)| limit.is_none() || report.get(&mutant.key) != Some(Outcome::Unviable))
        .collect();
    // Shuffle the mutants, so that a run that stops early still tests a representative sample.
    let random = std::hash::RandomState::new();
    chosen.sort_by_key(|(_, mutant)| (report.get(&mutant.key).is_some(), random.hash_one(&mutant.key)));
    let (switchable, mut alone): (Vec<_>, Vec<_>) =
        chosen.iter().partition(|(_, mutant)| mutant.is_switchable());
    alone.retain(|(_, mutant)| !arguments.quick && (limit.is_none() || report.get(&mutant.key).is_none()));

    let workshop = BuildTrees { root: &root, work: &arguments.work };
    let begun = Instant::now();
    // Compile in every mutant in scope that is not known to break the build, even if this run does not test it. The
    // source then stays identical between runs, so Cargo can reuse earlier builds.
    let chosen: BTreeSet<u32> = switchable.iter().map(|(number, _)| *number).collect();
    let woven = numbered().filter(|(number, mutant)| {
        let compiles = report.get(&mutant.key) != Some(Outcome::Unviable);
        mutant.is_switchable() && (compiles || chosen.contains(number))
    });
    let mut packages: Vec<&str> = numbered().map(|(_, mutant)| mutant.package.as_str()).collect();
    packages.dedup();
    let (tests, viable) = workshop.build_all(&packages, woven.collect())?;
    for (_, mutant) in switchable.iter().filter(|(number, _)| !viable.contains(number)) {
        report.set(&mutant.key, Outcome::Unviable);
    }
    report.save()?;
    let trials = measure(tests)?;
    println!("built, and all tests pass without a mutant, after {} s", begun.elapsed().as_secs());

    let until = limit.map(|limit| Instant::now() + limit);
    let left = switchable.into_iter().filter(|(number, _)| viable.contains(number));
    try_all(left.collect(), &trials, until, &mut report)?;
    for (_, mutant) in alone.into_iter().take_while(|_| until.is_none_or(|until| Instant::now() < until)) {
        report.set(&mutant.key, workshop.try_alone(mutant, &trials)?);
    }
    report.save()?;
    println!("{} s in total", begun.elapsed().as_secs());
    let is_whole = limit.is_none() && arguments.only.is_empty();
    let (passed, figures) = verdict(&root, &report, mutants.len(), is_whole)?;
    if report.len() == mutants.len() {
        let path = root.join("tests/meta/mutants/report.txt");
        fs::write(&path, report.summary(&figures)).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    Ok((passed, figures))
}

/// The directories in which mutants are built.
struct BuildTrees<'a> {
    root: &'a Path,
    work: &'a Path,
}

impl BuildTrees<'_> {
    /// Builds and tests a single mutant in a separate tree, to preserve the cached build of the combined mutants.
    fn try_alone(&self, mutant: &Mutant, trials: &[Trial]) -> Result<Outcome, String> {
        let text = weave::replace(&self.read(&mutant.file)?, mutant);
        let tree = self.make_tree("alone", [(mutant.file.as_str(), text.as_str())])?;
        let Ok(tests) = build::build(&tree, &[&mutant.package]) else { return Ok(Outcome::Unviable) };
        let trials = trials.iter().filter_map(|trial| {
            let test = tests.iter().find(|test| test.is_as(&trial.test))?;
            Some(trial.clone().of(test.clone()))
        });
        Ok(first_failure(&trials.collect::<Vec<_>>(), None))
    }

    /// Builds all mutants together, dropping those that do not compile. Returns the test groups and the numbers of the
    /// mutants that were compiled in.
    fn build_all(
        &self,
        packages: &[&str],
        mut mutants: Vec<(u32, &Mutant)>,
    ) -> Result<(Vec<TestGroup>, BTreeSet<u32>), String> {
        loop {
            let woven = self.weave(&mutants)?;
            let tree = self
                .make_tree("tree", woven.iter().map(|(file, woven)| (file.as_str(), woven.text.as_str())))?;
            let errors = match build::build(&tree, packages) {
                Ok(tests) => return Ok((tests, mutants.iter().map(|(number, _)| *number).collect())),
                Err(errors) => errors,
            };
            let mutant_at = |(file, byte): &(String, usize)| woven.get(file)?.mutant_at(*byte);
            let unviable: BTreeSet<u32> =
                errors.iter().flat_map(|error| error.places.iter().filter_map(mutant_at)).collect();
            if unviable.is_empty() {
                let errors: String = errors.into_iter().map(|error| error.rendered).collect();
                return Err(format!("the source with all mutants does not compile:\n{errors}"));
            }
            println!("{} do not compile", unviable.len());
            mutants.retain(|(number, _)| !unviable.contains(number));
        }
    }

    /// Returns the contents of each affected file, rewritten to contain all its mutants behind a runtime switch.
    fn weave(&self, mutants: &[(u32, &Mutant)]) -> Result<BTreeMap<String, Woven>, String> {
        let mut files: BTreeMap<&str, Vec<(u32, &Mutant)>> = BTreeMap::new();
        for &(number, mutant) in mutants {
            files.entry(&mutant.file).or_default().push((number, mutant));
        }
        let mut woven = BTreeMap::new();
        for (file, mutants) in files {
            woven.insert(file.to_owned(), weave::weave(&self.read(file)?, &mutants));
        }
        for package in PACKAGES {
            let file = format!("{}/src/lib.rs", package.folder);
            let root = match woven.remove(&file) {
                Some(root) => root,
                None => weave::weave(&self.read(&file)?, &[]),
            };
            woven.insert(file, root.into_root());
        }
        Ok(woven)
    }

    /// Copies the source tree, replacing the contents of the given files.
    fn make_tree<'a>(
        &self,
        name: &str,
        files: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<PathBuf, String> {
        let (tree, instead) = (self.work.join(name), self.work.join("instead"));
        let write = || {
            if instead.exists() {
                fs::remove_dir_all(&instead)?;
            }
            for (file, text) in files {
                let file = instead.join(file);
                fs::create_dir_all(file.parent().unwrap_or(&instead))?;
                fs::write(file, text)?;
            }
            Command::new(self.root.join("tests/harness/copy-tree")).arg(&tree).arg(&instead).status()
        };
        match write() {
            Ok(status) if status.success() => Ok(tree),
            Ok(status) => Err(format!("copy-tree: {status}")),
            Err(error) => Err(format!("{}: {error}", instead.display())),
        }
    }

    fn read(&self, file: &str) -> Result<String, String> {
        fs::read_to_string(self.root.join(file)).map_err(|error| format!("{file}: {error}"))
    }
}

/// Times each package's test groups without a mutant, and sorts them fastest first. All of them must pass, because a
/// failing test would appear to catch every mutant.
fn measure(tests: Vec<TestGroup>) -> Result<Vec<Trial>, String> {
    let mut trials = Vec::new();
    for test in tests {
        let name = format!("{} of {}", test.name, test.package);
        let trial = Trial::new(test).measured().ok_or(format!("without a mutant, the tests {name} fail"))?;
        println!("{name}: {:.2} s", trial.healthy.as_secs_f64());
        trials.push(trial);
    }
    trials.sort_by_key(|trial| trial.healthy);
    Ok(trials)
}

/// Runs the test groups in order, and returns the first result that is not a pass.
fn first_failure<'a>(trials: impl IntoIterator<Item = &'a Trial>, mutant: Option<u32>) -> Outcome {
    let outcomes = trials.into_iter().map(|trial| trial.run(mutant).0);
    outcomes.into_iter().find(|outcome| *outcome != Outcome::Missed).unwrap_or(Outcome::Missed)
}

/// Tests the mutants in parallel on all CPUs, and records the results.
fn try_all(
    mutants: Vec<(u32, &Mutant)>,
    trials: &[Trial],
    until: Option<Instant>,
    report: &mut Report,
) -> Result<(), String> {
    let left = Mutex::new(mutants.into_iter());
    let report = Mutex::new((report, Instant::now()));
    let work = || {
        while until.is_none_or(|until| Instant::now() < until) {
            let Some((number, mutant)) = left.lock().unwrap().next() else { break };
            let own = trials.iter().filter(|trial| trial.test.package == mutant.package);
            let outcome = first_failure(own, Some(number));
            let (report, saved) = &mut *report.lock().unwrap();
            if outcome == Outcome::Missed {
                println!("missed: {}", mutant.key);
            }
            report.set(&mutant.key, outcome);
            if saved.elapsed() > SAVE_EVERY {
                report.save()?;
                *saved = Instant::now();
            }
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let workers: Vec<_> = (0..processors).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().unwrap())
    })
}

fn verdict(root: &Path, report: &Report, all: usize, is_whole: bool) -> Result<(bool, String), String> {
    let accepted = fs::read_to_string(root.join("tests/meta/mutants/accepted.txt"))
        .map_err(|error| error.to_string())?;
    let accepted: BTreeSet<&str> =
        accepted.lines().filter_map(|line| Some(line.split_once('\t')?.0)).collect();
    let survives = |key: &str| report.get(key) == Some(Outcome::Missed);
    let reasoned = accepted.iter().filter(|key| survives(key)).count();
    // A sample must also pass by itself, because the outcomes of earlier runs would outweigh it.
    let tested = report.tested.len();
    let gaps = report.tested.iter().filter(|key| survives(key) && !accepted.contains(key.as_str())).count();
    let sample_passes = 100.0 * (tested - gaps) as f64 >= CAUGHT_PERCENT_MIN * tested as f64;
    let (late, missed) = (report.count(Outcome::Timeout), report.count(Outcome::Missed));
    let caught = report.count(Outcome::Caught) + late;
    let judged = caught + missed;
    let percent = 100.0 * caught as f64 / judged.max(1) as f64;
    let figures = format!(
        "{} of {all} mutants tried: {caught} of {judged} that compile caught ({percent:.1}%), {late} of them by their \
         time; {missed} survive, {reasoned} of these with a reason; in this run, {gaps} of {tested} survive \
         without one",
        report.len(),
    );
    Ok((sample_passes && percent >= CAUGHT_PERCENT_MIN && (!is_whole || report.len() == all), figures))
}
