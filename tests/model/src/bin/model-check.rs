//! The `model-check` acceptance test: explores small state spaces exhaustively, and large ones until a time
//! limit.

use balsa_model::bounds;
use balsa_model::search::{End, Limits, Report, search};
use balsa_model::world::{Bounds, Model};
use clap::Parser;
use std::process::ExitCode;
use std::time::Duration;

/// Model-checks the Raft core by exploring every interleaving of events within bounds.
#[derive(Parser)]
struct Args {
    /// Skip the slowest small search and shorten the large ones
    #[arg(long)]
    quick: bool,
    /// Total time limit for the large searches, in minutes
    #[arg(long, default_value_t = 30)]
    minutes: u64,
    /// Only look for violations: split --minutes among all searches and require no minimum number of states
    #[arg(long)]
    hunt: bool,
    /// Run only the search with this name
    #[arg(long)]
    only: Option<String>,
    /// Maximum number of states per search; each uses about 30 bytes, and 80 more while it is queued
    #[arg(long, default_value_t = 60_000_000)]
    states_max: usize,
}

/// The minimum number of distinct states that the large searches of a full run must visit together.
const STATES_MIN: usize = 20_000_000;

fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(figures) => {
            println!("model-check: PASS {figures}");
            ExitCode::SUCCESS
        }
        Err(why) => {
            println!("model-check: FAIL {why}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<String, String> {
    // Panics in the Raft core are caught and reported as violations, so suppress the default message. If
    // panics abort the process, print the verdict in the panic hook instead.
    std::panic::set_hook(Box::new(|panic| {
        if cfg!(panic = "abort") {
            println!("model-check: FAIL assertion of the core: {panic}");
        }
    }));
    let wanted = |bounds: &Bounds| args.only.as_ref().is_none_or(|name| name == bounds.name);
    let all: Vec<Bounds> = bounds::small().into_iter().chain(bounds::large()).collect();
    if !all.iter().any(wanted) {
        let names: Vec<&str> = all.iter().map(|bounds| bounds.name).collect();
        return Err(format!("--only must be one of: {}", names.join(", ")));
    }
    if args.hunt {
        return hunt(all.into_iter().filter(wanted).collect(), args);
    }
    let (mut whole, mut part) = (0, 0);
    // The last small search takes minutes, so a quick run skips it.
    let small = bounds::small();
    let count = if args.quick { small.len() - 1 } else { small.len() };
    for bounds in small.into_iter().take(count).filter(wanted) {
        let name = bounds.name;
        let report = search_and_print(bounds, Limits { states: args.states_max, time: Duration::MAX })?;
        if report.end != End::Fixpoint {
            return Err(format!(
                "{name}: not all states were reached; stopped after {} states",
                report.states
            ));
        }
        whole += report.states;
    }
    let large: Vec<Bounds> = bounds::large().into_iter().filter(wanted).collect();
    let time = Duration::from_secs(if args.quick { 30 } else { 60 * args.minutes });
    for bounds in &large {
        let limits = Limits { states: args.states_max, time: time / large.len() as u32 };
        part += search_and_print(bounds.clone(), limits)?.states;
    }
    if part < STATES_MIN && !args.quick && args.only.is_none() {
        return Err(format!("{part} distinct states of the large bounds, fewer than {STATES_MIN}"));
    }
    Ok(format!("all {whole} distinct states of the small bounds, {part} of the large ones, 0 violations"))
}

fn hunt(all: Vec<Bounds>, args: &Args) -> Result<String, String> {
    let time = Duration::from_secs(60 * args.minutes) / all.len() as u32;
    let mut states = 0;
    for bounds in all {
        states += search_and_print(bounds, Limits { states: args.states_max, time })?.states;
    }
    Ok(format!("nothing found in {states} states"))
}

fn search_and_print(bounds: Bounds, limits: Limits) -> Result<Report, String> {
    println!("{}: {}", bounds.name, bounds.description);
    let name = bounds.name;
    let mut model = Model::new(bounds);
    let report = search(&mut model, limits, |line| println!("  {line}"));
    let [states, messages, sets, ghosts] = model.sizes();
    let end = match &report.end {
        End::Fixpoint => "all states",
        End::Limit => "limit reached",
        End::Violation { .. } => "violation found",
    };
    println!(
        "  {} distinct states, {end}; depth {}, {} steps in {:.1?}; {states} distinct node states, {messages} messages, {sets} \
         sets of messages, {ghosts} ghost states",
        report.states, report.depth, report.steps, report.took
    );
    if let End::Violation { why, trace } = &report.end {
        for line in trace {
            println!("  {line}");
        }
        return Err(format!("{name}: {why}"));
    }
    Ok(report)
}
