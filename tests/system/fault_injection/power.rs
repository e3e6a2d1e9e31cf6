//! Crash consistency tests that simulate a power loss at each of many disk calls. A random subset of the
//! unsynced sectors and directory entries survives.
//!
//! - The store with its embedded engine starts empty, flushes, installs a snapshot and continues. It must
//!   reopen, contain everything that it reported as durable, and match the log's entries.
//! - A node starts for the first time. It must restart and serve requests.
//!
//! The tests interrupt writes, truncations and syncs from the third call on, because there is nothing to lose
//! earlier. They try every ninth call, or every call with `BALSA_TORTURE_CALLS=1`.

use balsa_harness::binary;
use balsa_harness::cluster::{Cluster, Disks};
use balsa_harness::disk_faults::{FaultyDisk, environment};
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::nemesis::power::lose;
use balsa_harness::random::Random;
use balsa_store::command::{self, Clear, Command, Delete, Operation, Put};
use balsa_store::{DiskRows, MemoryRows, Store, StoreConfig};
use bytes::Bytes;
use std::ops::Bound;
use std::path::Path;
use std::process::Command as Process;
use std::sync::Arc;

/// The environment variable that passes the store's directory to the child process.
const WORKS_IN: &str = "BALSA_TEST_STORE_IN";
const TEST: &str = "fault_injection::power::durable_data_survives_power_loss_at_any_call";
/// The end of the message that the disk fault library prints when it terminates a process.
const AS_TOLD: &str = "as ordered";
/// The number of log entries applied between two store flushes.
const PART: u64 = 60;
/// The index of the batch of log entries that the store receives as a snapshot instead of applying it.
const SNAPSHOT: u64 = 3;
const PARTS: u64 = 6;

/// Returns the entry at an index of the log.
fn entry(index: u64) -> Bytes {
    let key = Bytes::from(format!("key/{}", index * 7919 % 40));
    let operation = match index % 20 {
        7 => Operation::Delete(Delete { key, ..Delete::default() }),
        13 if index % 100 == 53 => Operation::Clear(Clear {}),
        // This value is too large to be stored inline with its key.
        17 => Operation::Put(Put { key, value: vec![index as u8; 3_000].into(), ..Put::default() }),
        _ => Operation::Put(Put { key, value: index.to_string().into(), ..Put::default() }),
    };
    command::stamp(command::encode(&Command::of(operation)), index * 10)
}

/// Returns the step between the disk calls (writes, truncations and syncs) at which the tests inject a fault.
fn calls_apart() -> u64 {
    std::env::var("BALSA_TORTURE_CALLS").ok().and_then(|text| text.parse().ok()).unwrap_or(9)
}

fn apply(store: &mut Store, until: u64) -> Outcome<()> {
    for index in store.applied_index() + 1..=until {
        store.apply(index, &entry(index)).context(format!("apply {index}"))?;
    }
    store.publish();
    Ok(())
}

fn flush(store: &mut Store) -> Outcome<()> {
    let Some(job) = store.force_rotate() else { return Ok(()) };
    let index = job.run().context("flush")?;
    store.handle_flushed(index).context("go on after a flush")
}

fn in_memory(until: u64) -> Outcome<Store> {
    let mut store = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).context("open")?;
    apply(&mut store, until)?;
    Ok(store)
}

/// Runs the store workload in the child process, and prints each index that becomes durable.
fn work(folder: &Path) -> Outcome<()> {
    let engine = Arc::new(DiskRows::open(folder).context("open")?);
    let mut store = Store::open(engine, StoreConfig::default()).context("open")?;
    for part in 1..=PARTS {
        if part == SNAPSHOT {
            let mut sender = in_memory(part * PART)?;
            flush(&mut sender)?;
            let (mut source, mut sink) = (sender.begin_snapshot(), store.begin_install().context("begin")?);
            while let Some(chunk) = source.next_chunk(4 << 10).context("read a snapshot")? {
                sink.add_chunk(&chunk).context("take a snapshot")?;
            }
            store.install_snapshot(sink.stage().context("stage")?).context("install")?;
        } else {
            apply(&mut store, part * PART)?;
            flush(&mut store)?;
        }
        println!("\ndurable {}", store.durable_index());
    }
    Ok(())
}

/// The result of a child process that ran the store workload.
struct Worked {
    is_done: bool,
    /// The last index that the process reported as durable.
    durable: u64,
    /// The child process's standard error.
    words: String,
}

/// Runs [`work`] in this directory, in its own process.
fn work_apart(data: &Path) -> Outcome<Worked> {
    let itself = std::env::current_exe().context("find this program")?;
    let mut worker = Process::new(&itself);
    worker.args(["--exact", TEST, "--nocapture"]).env(WORKS_IN, data).envs(environment(data)?);
    let worked = worker.output().context("start this program")?;
    let said = String::from_utf8_lossy(&worked.stdout);
    let durable = said.lines().filter_map(|line| line.strip_prefix("durable ")?.parse().ok()).max();
    let words = String::from_utf8_lossy(&worked.stderr).into_owned();
    Ok(Worked { is_done: worked.status.success(), durable: durable.unwrap_or(0), words })
}

/// Opens and checks the store that the interrupted process left behind, and returns its applied index.
fn look(folder: &Path, durable: u64) -> Outcome<u64> {
    let engine = Arc::new(DiskRows::open(folder).context("open after the loss of power")?);
    let mut store = Store::open(engine, StoreConfig::default()).context("open after the loss of power")?;
    let applied = store.applied_index();
    ensure(applied >= durable, || format!("{durable} was durable, but the store only has {applied}"))?;
    // Compare the store with an in-memory reference, both as recovered and after applying more entries.
    for until in [applied, applied + PART] {
        apply(&mut store, until)?;
        let reference = in_memory(until)?;
        ensure(store.position() == reference.position(), || {
            format!("the store is at {:?} instead of {:?}", store.position(), reference.position())
        })?;
        let [left, right] = [&store, &reference].map(|store| {
            let all = (Bound::Unbounded, Bound::Unbounded);
            store.reader().view().range(all.0, all.1, usize::MAX, usize::MAX).context("read all")
        });
        ensure(left? == right?, || format!("the keys or values do not match the entries up to {until}"))?;
    }
    Ok(applied)
}

/// Runs `attempt` for successive disk call numbers, each time with an empty directory, until it reports that
/// the workload makes no such call. Returns the number of calls.
fn at_each_call(mut attempt: impl FnMut(u64, &Path) -> Outcome<bool>) -> Outcome<u64> {
    let (mut cases, mut call) = (0, 3);
    loop {
        let folder = tempfile::tempdir_in(binary::scratch()?).context("create a directory")?;
        let data = folder.path().join("data");
        std::fs::create_dir(&data).context("create a directory")?;
        if !attempt(call, &data)? {
            return Ok(cases);
        }
        cases += 1;
        call += calls_apart();
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
fn durable_data_survives_power_loss_at_any_call() -> Outcome<()> {
    if let Some(folder) = std::env::var_os(WORKS_IN) {
        return work(Path::new(&folder));
    }
    let (mut unsynced, mut names) = (0, 0);
    let cases = at_each_call(|call, data| {
        let disk = FaultyDisk::of(data);
        disk.keep_before_until(call)?;
        let Worked { is_done, durable, words } = work_apart(data)?;
        if is_done {
            return Ok(false);
        }
        ensure(words.contains(AS_TOLD), || format!("the store failed before call {call}: {words}"))?;
        let loss = lose(data, &disk.records(), &mut Random::new(call))?;
        look(data, durable).map_err(|Failure(why)| Failure(format!("call {call}: {why}")))?;
        unsynced += loss.unsynced;
        names += loss.names;
        Ok(true)
    })?;
    let all = format!(
        "{cases} calls at which the store lost power, with {unsynced} unsynced writes and {names} names"
    );
    println!("cases: {all}");
    ensure(cases > 10 && unsynced > 0 && names > 0, || format!("{all} are too few"))
}

/// A failed sync may or may not have written its data. All data synced earlier must survive in either case.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
fn durable_data_survives_a_disk_error_at_any_call() -> Outcome<()> {
    let cases = at_each_call(|call, data| {
        FaultyDisk::of(data).fail_at(call)?;
        let Worked { is_done, durable, words } = work_apart(data)?;
        if !words.contains(AS_TOLD) {
            ensure(is_done, || format!("the store failed by itself: {words}"))?;
            return Ok(false);
        }
        look(data, durable).map_err(|Failure(why)| Failure(format!("call {call}: {why}; {words}")))?;
        Ok(true)
    })?;
    println!("cases: {cases} calls at which the disk of a store failed");
    ensure(cases > 10, || format!("{cases} cases are too few"))
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn a_node_that_loses_power_at_any_call_of_its_first_start_starts_again() -> Outcome<()> {
    let small = ["--value-bytes-max", "65536", "--log-segment-bytes", "8394240"];
    let mut cluster = Cluster::start_on(Disks::Faulty, 1, &small).await?;
    let disk = cluster.disk(0);
    let (mut cases, mut call) = (0_u64, 3);
    loop {
        cluster.kill(0)?;
        cluster.wipe(0)?;
        // Ignore errors, because the file of recorded writes does not exist at first.
        let _ = std::fs::remove_file(disk.records());
        disk.keep_before_until(call)?;
        cluster.restart(0)?;
        let Err(Failure(words)) = cluster.wait_until_ready(0).await else {
            break; // The node finished starting before it reached the disk call at which it was to lose power.
        };
        ensure(words.contains(AS_TOLD), || format!("the node failed before call {call}: {words}"))?;
        lose(&cluster.process(0).spec().data.clone(), &disk.records(), &mut Random::new(call))?;
        disk.heal()?;
        cluster.restart(0)?;
        let started = cluster.wait_until_ready(0).await;
        started.map_err(|Failure(why)| Failure(format!("call {call}: {why}")))?;
        cases += 1;
        call += calls_apart();
    }
    println!("cases: {cases} calls at which a node lost power during its first start");
    ensure(cases > 3, || format!("{cases} cases are too few"))
}
