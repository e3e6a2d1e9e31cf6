//! A mutation-based fuzzer for every parser of untrusted bytes from peers, clients and files.
//!
//! The case number seeds all random choices: the valid input to start from, the mutations ([`mutate`]), and
//! the call to the target ([`targets`]). A target must not panic, allocate more than its
//! [`Target::bytes_max`] or run for seconds, and it must be able to re-encode any input that it accepts.
//! Checksums are recomputed after mutation, because they would otherwise reject nearly every input.

mod authority;
mod credentials;
mod etcd_snapshot;
pub mod http;
pub mod mutate;
pub mod targets;

use balsa_random::{self as random, Random};
use std::time::{Duration, Instant};

/// A fuzz target: one parser and its resource limit.
pub struct Target {
    /// The target's name on the command line.
    pub name: &'static str,
    /// A description of the input that the target parses.
    pub about: &'static str,
    /// The maximum number of bytes that one case may allocate, summed over all allocations.
    pub bytes_max: usize,
    /// Generates one input and feeds it to the parser.
    pub feed: Box<dyn FnMut(&mut Random)>,
}

/// The way in which a case failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Fault {
    /// The target panicked.
    #[error("a panic: {0}")]
    Panic(String),
    /// The target allocated more memory than its limit.
    #[error("it allocated {0} bytes, more than {1}")]
    Memory(usize, usize),
    /// The target exceeded the time limit.
    #[error("it took {0:?}")]
    Slow(Duration),
}

/// The time limit for one case. It is far above scheduling noise.
const TIME_MAX: Duration = Duration::from_secs(5);

/// Runs one fuzz case. `allocated` returns the total number of bytes that this process has allocated so far.
pub fn run(target: &mut Target, case: u64, allocated: impl Fn() -> usize) -> Result<(), Fault> {
    let mut random = Random::new(case);
    let (before, began) = (allocated(), Instant::now());
    let fed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| (target.feed)(&mut random)));
    let (taken, took) = (allocated() - before, began.elapsed());
    if let Err(panic) = fed {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        return Err(Fault::Panic(text.unwrap_or_default()));
    }
    if taken > target.bytes_max {
        return Err(Fault::Memory(taken, target.bytes_max));
    }
    if took > TIME_MAX {
        return Err(Fault::Slow(took));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(feed: impl FnMut(&mut Random) + 'static) -> Target {
        Target { name: "", about: "", bytes_max: 1000, feed: Box::new(feed) }
    }

    #[test]
    fn detects_failing_targets() {
        assert_eq!(run(&mut target(|_| ()), 1, || 0), Ok(()));
        let panic = run(&mut target(|_| panic!("no")), 1, || 0);
        assert_eq!(panic, Err(Fault::Panic("no".into())));
        let total = std::cell::Cell::new(0);
        let greedy = run(&mut target(|_| ()), 1, || {
            total.set(total.get() + 5000);
            total.get()
        });
        assert_eq!(greedy, Err(Fault::Memory(5000, 1000)));
    }

    #[test]
    fn each_target_passes_a_short_run() {
        for mut target in targets::all() {
            for case in 0..300 {
                assert_eq!(run(&mut target, case, || 0), Ok(()), "{} case {case}", target.name);
            }
        }
    }
}
