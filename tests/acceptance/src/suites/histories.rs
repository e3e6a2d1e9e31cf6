//! The `histories` test: the checker's verdicts on histories from other projects, and the time it needs for a
//! large history.
//!
//! `BALSA_TESTDATA` names the directory with the histories. Without it, the test fails, because it has
//! nothing to check.

use crate::verdict::{Verdict, miss};
use balsa_check::generate::{Options, generate};
use balsa_check::{Kind, Verdict as Judgement, check, foreign};
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use std::path::Path;
use std::time::{Duration, Instant};

/// The number of test histories for which the linearizability checker's correct verdict is known.
const VERDICTS: usize = 108;

/// A history of 10^5 operations must be checked within this time.
const LARGE_MAX: Duration = Duration::from_secs(2);

/// Runs the `histories` test, and returns its measurements.
pub(crate) fn run() -> Outcome<Verdict> {
    let folder = std::env::var_os("BALSA_TESTDATA")
        .ok_or_else(|| Failure("set BALSA_TESTDATA to the directory with the histories".into()))?;
    let (right, all) = judge_all(&Path::new(&folder).join("histories"))?;
    let agree = format!("{right}/{all} verdicts agree");
    ensure(right == all && all == VERDICTS, || agree.clone())?;
    let mut slowest = Duration::ZERO;
    for (name, unknown_per_mille, revisions, wrong) in [
        ("search", 0, false, false),
        ("search, 1% unknown", 10, false, false),
        ("search, 1% unknown, one wrong read", 10, false, true),
        ("replay", 0, true, false),
        ("replay, 1% unknown", 10, true, false),
        ("replay, 1% unknown, one wrong read", 10, true, true),
    ] {
        slowest = slowest.max(large(name, unknown_per_mille, revisions, wrong)?);
    }
    let slow =
        miss(slowest <= LARGE_MAX, || format!("a history of 10^5 operations took more than {LARGE_MAX:?}"));
    Ok(Verdict::of(format!("{agree}; 10^5 operations on 100 keys in {slowest:.2?} at most"), [slow]))
}

fn judge_all(folder: &Path) -> Outcome<(usize, usize)> {
    let read = |name: &str| std::fs::read_to_string(folder.join(name)).context(format!("read {name}"));
    let (mut right, mut all) = (0, 0);
    let mut times: Vec<(Duration, String)> = Vec::new();
    for line in read("verdicts.tsv")?.lines() {
        let (name, expected) =
            line.split_once('\t').ok_or_else(|| Failure("verdicts.tsv: no tabulator".into()))?;
        let text = read(name)?;
        let history =
            if name.ends_with(".log") { foreign::register(&text) } else { foreign::key_value(&text) };
        let history = history.context(format!("read {name}"))?;
        let began = Instant::now();
        let verdict = check(&history);
        times.push((began.elapsed(), name.to_owned()));
        let linearizable = matches!(verdict, Judgement::Linearizable { .. });
        let decided = !matches!(verdict, Judgement::Undecided(_));
        all += 1;
        if decided && linearizable == (expected == "linearizable") {
            right += 1;
        } else {
            println!("{name}: {verdict:?}, expected {expected}");
        }
    }
    times.sort_unstable();
    let total: Duration = times.iter().map(|(took, _)| *took).sum();
    println!("{right}/{all} verdicts agree, in {total:.2?} altogether; the slowest:");
    for (took, name) in times.iter().rev().take(3) {
        println!("  {name} {took:.2?}");
    }
    Ok((right, all))
}

fn large(name: &str, unknown_per_mille: u64, revisions: bool, wrong: bool) -> Outcome<Duration> {
    let options = Options {
        seed: 1,
        operations: 100_000,
        keys: 100,
        clients: 20,
        unknown_per_mille,
        revisions,
        clears_per_mille: if revisions { 1 } else { 0 },
        txns_per_mille: if revisions { 100 } else { 0 },
    };
    let mut history = generate(options);
    if wrong {
        let last = history.operations.iter_mut().rev().find_map(|operation| match &mut operation.kind {
            Kind::Get { value: Some(value), .. } if operation.outcome == balsa_check::Outcome::Ok => {
                Some(value)
            }
            _ => None,
        });
        *last.ok_or_else(|| Failure("no read in the history".into()))? = "never".into();
    }
    let began = Instant::now();
    let verdict = check(&history);
    let took = began.elapsed();
    println!("{name}: 10^5 operations on 100 keys in {took:.2?}");
    match (verdict, wrong) {
        (Judgement::Linearizable { .. }, false) | (Judgement::Violation(_), true) => Ok(took),
        (verdict, _) => Err(Failure(format!("{name}: {verdict:?}"))),
    }
}
