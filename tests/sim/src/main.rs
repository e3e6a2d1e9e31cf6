//! Runs simulated hours: `simulate --hours 20`. A failing hour prints the command that replays it.

use balsa_sim::{Options, Report, SECOND, run_floor, run_hour, run_space};
use clap::Parser;
use std::cell::Cell;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Instant;

/// Simulates clusters of the production node. Each seed runs an hour of faults, and episodes on small volumes.
#[derive(Parser)]
struct Args {
    /// The number of simulated hours to run, each with its own seed.
    #[arg(long, default_value_t = 20)]
    hours: u64,
    /// The random seed of the first simulated hour.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The length of each run ("hour"), in simulated seconds.
    #[arg(long, default_value_t = 3_600)]
    seconds: u64,
    /// The number of nodes in each cluster; default: chosen by the seed.
    #[arg(long)]
    nodes: Option<usize>,
    /// Run each seed twice and compare the traces.
    #[arg(long)]
    twice: bool,
    /// Print the timeline of each hour (for a single hour: `--hours 1 --seed N --timeline`).
    #[arg(long)]
    timeline: bool,
    /// The number of threads; 0: one per core.
    #[arg(long, default_value_t = 0)]
    jobs: usize,
    /// The minimum number of client operations in each simulated hour.
    #[arg(long, default_value_t = 10_000)]
    min_operations: u64,
    /// The minimum number of injected faults in each simulated hour.
    #[arg(long, default_value_t = 50)]
    min_faults: u64,
    /// How many times each situation and fault in the coverage table must occur over all hours.
    #[arg(long, default_value_t = 0)]
    min_coverage: u64,
    /// Run only the episodes on small volumes.
    #[arg(long)]
    only_space: bool,
    /// Run only the episodes of commands with large effects.
    #[arg(long, conflicts_with = "only_space")]
    only_floor: bool,
    /// Stop at the first violation.
    #[arg(long)]
    first: bool,
}

thread_local! {
    /// The seed that this thread is running.
    static SEED: Cell<u64> = const { Cell::new(0) };
}

fn main() -> ExitCode {
    let args = Args::parse();
    // A panic in a node may abort the whole simulator, so print the failing seed from the panic hook.
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        eprintln!("seed {} panicked", SEED.get());
        hook(panic);
    }));
    let started = Instant::now();
    let options = Options { length: args.seconds * SECOND, keep_lines: args.timeline, nodes: args.nodes };
    let next = AtomicU64::new(args.seed);
    let end = args.seed + args.hours;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let jobs = if args.jobs == 0 { cores } else { args.jobs };
    let mut total = Report::default();
    let (mut violations, mut differing, mut thin) = (0, 0, 0);
    std::thread::scope(|scope| {
        let (sender, reports) = mpsc::channel();
        for _ in 0..jobs {
            let (sender, next, options, args) = (sender.clone(), &next, &options, &args);
            scope.spawn(move || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end {
                        return;
                    }
                    SEED.set(seed);
                    let report = run_seed(seed, options, args);
                    let again = args.twice.then(|| run_seed(seed, options, args));
                    if sender.send((report, again)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        for (report, again) in reports {
            for line in &report.timeline {
                print!("{line}");
            }
            println!("{report}");
            violations += u64::from(report.violation.is_some());
            if report.violation.is_some() {
                println!("  replay: {}", replay(&args, report.seed));
                if args.first {
                    // The seeds of the other threads can take minutes to finish.
                    println!("simulate: FAIL: a violation with the seed {}", report.seed);
                    std::process::exit(1);
                }
            }
            let (few_operations, few_faults) =
                (report.operations < args.min_operations, report.faults_total() < args.min_faults);
            let is_whole = !args.only_space && !args.only_floor;
            if report.violation.is_none() && is_whole && (few_operations || few_faults) {
                thin += 1;
                println!("  too few operations or faults to count");
            }
            if let Some(again) = again.filter(|again| again.trace != report.trace) {
                differing += 1;
                println!("  NOT DETERMINISTIC: the second run has the trace {:032x}", again.trace);
            }
            total.add(&report);
        }
    });
    print!("{}", total.coverage());
    let rare = total.rarer_than(args.min_coverage);
    if !rare.is_empty() {
        println!("  fewer than {} times: {}", args.min_coverage, rare.join(", "));
    }
    let took = started.elapsed();
    let right = violations + differing + thin == 0 && rare.is_empty();
    let again = if args.twice { format!(", {differing} seeds not reproducible") } else { String::new() };
    println!(
        "simulate: {} {} hours, {} operations, {} faults, {violations} violations, {thin} hours with too little work, \
         {} situations too rare{again}, {:.1} s on {jobs} threads",
        if right { "PASS" } else { "FAIL" },
        args.hours,
        total.operations,
        total.faults_total(),
        rare.len(),
        took.as_secs_f64(),
    );
    if right { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs the episodes on small volumes, and then the hour of faults. The report has the timeline of the last
/// part that ran.
fn run_seed(seed: u64, options: &Options, args: &Args) -> Report {
    let parts: &[fn(u64, &Options) -> Report] = if args.only_space {
        &[run_space]
    } else if args.only_floor {
        &[run_floor]
    } else {
        &[run_space, run_floor, run_hour]
    };

    let mut total = Report::default();
    for run in parts {
        let mut report = run(seed, options);
        report.trace ^= total.trace;
        report.add(&Report { operations: 0, ..total });
        total = report;
        if total.violation.is_some() {
            break;
        }
    }
    total
}

/// The command that runs one seed again, with its timeline.
fn replay(args: &Args, seed: u64) -> String {
    let nodes = args.nodes.map(|nodes| format!(" --nodes {nodes}")).unwrap_or_default();
    format!(
        "cargo run --release -p balsa-sim -- --hours 1 --seed {seed} --seconds {}{nodes} --timeline",
        args.seconds
    )
}
