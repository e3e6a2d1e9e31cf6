//! Corruption of the store's files at rest: flipped bytes, and truncated, zeroed and removed files (hazards
//! 28 and 39).
//!
//! A store must open with its last state, open with the state of an earlier flush, or report an error. The
//! node detects an earlier state from its log, and then replays or stops.
//!
//! `BALSA_TORTURE_STRIDE` is the number of bytes between two flips: 1 flips every byte. With the default,
//! this takes seconds.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::process::{Command as Process, Stdio};
use std::sync::Arc;
use std::{env, fs, io};

use balsa_store::command::{self, Operation, Value};
use balsa_store::row_store::RowStore;
use balsa_store::{DiskRows, MemoryRows, Position, Store, StoreConfig, StoreError};
use bytes::Bytes;

use crate::common::{clear, command, compact, delete, put, text, with_key};

fn config() -> StoreConfig {
    StoreConfig { history_revisions: 100, reply_limit: 50, ..StoreConfig::default() }
}

/// Returns the log entry at an index: writes with and without an idempotency key, large values, deletes, a
/// clear, a compaction.
fn entry(index: u64) -> Bytes {
    let key = format!("k{}", index * 7919 % 200);
    let command = match index % 40 {
        7 => command(delete(&key)),
        13 => with_key(&format!("id{}", index % 120), "f", put(&key, &index.to_string())),
        21 => command(Operation::Put(command::Put {
            key: text(&key),
            value: vec![index as u8; 3000].into(),
            ..command::Put::default()
        })),
        27 if index == 347 => command(clear()),
        33 => command(compact(index.saturating_sub(150))),
        _ => command(put(&key, &index.to_string())),
    };
    command::stamp(command::encode(&command), index * 10)
}

/// The observable state of a store: its position, every key, and the reply to a retry of each write with an
/// idempotency key.
#[derive(PartialEq, Debug)]
struct Shown {
    position: Position,
    items: Vec<(Bytes, Value)>,
    retries: Vec<command::Reply>,
}

fn shown(store: &mut Store) -> Result<Shown, StoreError> {
    let view = store.reader().view();
    let mut items = view.range(Bound::Unbounded, Bound::Unbounded, usize::MAX, usize::MAX)?.items;
    for (key, value) in &mut items {
        // Reading by key takes another path through the tables than reading by range.
        assert_eq!(view.get(key)?.as_ref(), Some(&*value), "{key:?}");
    }
    let position = store.position();
    let mut retries = Vec::new();
    for (at, id) in (0..120).filter(|id| id % 40 == 13).enumerate() {
        let again = with_key(&format!("id{id}"), "f", put("other", "retry"));
        let entry = command::stamp(command::encode(&again), position.applied_index * 10);
        match store.apply(position.applied_index + 1 + at as u64, &entry) {
            Ok(reply) => retries.push(reply),
            Err(balsa_store::ApplyError::Store { source, .. }) => return Err(source),
            Err(other) => panic!("{other}"),
        }
    }
    items.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(Shown { position, items, retries })
}

fn open(row_store: impl RowStore) -> Result<Store, StoreError> {
    Store::open(Arc::new(row_store), config())
}

/// Applies entries up to an index, and flushes.
fn grow(store: &mut Store, to: u64) {
    for index in store.applied_index() + 1..=to {
        store.apply(index, &entry(index)).unwrap();
    }
    if let Some(job) = store.force_rotate() {
        let durable = job.run().unwrap();
        store.handle_flushed(durable).unwrap();
    }
    store.publish();
}

/// Returns the log indexes at which the undamaged store is flushed.
fn flushes() -> impl Iterator<Item = u64> {
    (0..=6).map(|flush| flush * 100)
}

/// Returns the observable state after each flush.
fn history() -> BTreeMap<u64, Shown> {
    let shown_at = |index| {
        let mut store = open(MemoryRows::new()).unwrap();
        grow(&mut store, index);
        shown(&mut store).unwrap()
    };
    flushes().map(|index| (index, shown_at(index))).collect()
}

/// The files of a closed store, and the kinds of corruption to apply to each file.
struct Base {
    files: BTreeMap<PathBuf, Vec<u8>>,
    damages: Vec<(PathBuf, Damage)>,
}

#[derive(Clone, Copy, Debug)]
enum Damage {
    FlippedAt(usize),
    CutTo(usize),
    ZeroedFrom(usize),
    TakenAway,
}

impl Base {
    fn make(directory: &Path) {
        for index in flushes() {
            grow(&mut open(DiskRows::open(directory).unwrap()).unwrap(), index);
        }
    }

    fn read(directory: &Path) -> Base {
        let mut files = BTreeMap::new();
        read_all(directory, Path::new(""), &mut files).unwrap();
        assert!(files.len() >= 6, "{:?}", files.keys());
        let stride = env::var("BALSA_TORTURE_STRIDE").map_or(997, |text| text.parse().unwrap());
        let mut damages = Vec::new();
        for (file, bytes) in &files {
            // Every byte of a manifest matters, because the `lsm-tree` library does not check them.
            let is_manifest = file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"v"));
            let step = if is_manifest { stride.min(5) } else { stride.min(bytes.len() / 8 + 1) };
            let flips = (0..bytes.len()).step_by(step).map(Damage::FlippedAt);
            let cuts = (0..bytes.len()).step_by(stride.max(bytes.len() / 4 + 1)).map(Damage::CutTo);
            let zeroed = (0..bytes.len()).step_by(stride.max(512)).map(Damage::ZeroedFrom);
            let all = flips.chain(cuts).chain(zeroed).chain([Damage::TakenAway]);
            damages.extend(all.map(|damage| (file.clone(), damage)));
        }
        Base { files, damages }
    }

    /// Returns a copy of the store's directory with one file damaged.
    fn damaged(&self, file: &Path, damage: Damage) -> tempfile::TempDir {
        let copy = tempfile::tempdir().unwrap();
        for (path, content) in &self.files {
            let mut content = content.clone();
            match damage {
                _ if path != file => {}
                Damage::FlippedAt(at) => content[at] ^= 1 << (at % 8),
                Damage::CutTo(len) => content.truncate(len),
                Damage::ZeroedFrom(begin) => {
                    let end = content.len().min(begin + 512);
                    content[begin..end].fill(0);
                }
                Damage::TakenAway => continue,
            }
            let to = copy.path().join(path);
            fs::create_dir_all(to.parent().unwrap()).unwrap();
            fs::write(to, content).unwrap();
        }
        copy
    }
}

fn read_all(root: &Path, below: &Path, files: &mut BTreeMap<PathBuf, Vec<u8>>) -> io::Result<()> {
    for item in fs::read_dir(root.join(below))? {
        let path = below.join(item?.file_name());
        if root.join(&path).is_dir() {
            read_all(root, &path, files)?;
        } else {
            files.insert(path.clone(), fs::read(root.join(path))?);
        }
    }
    Ok(())
}

/// The environment variables that tell the child process where the undamaged store is, and with which damage
/// to begin.
const DIRECTORY: &str = "BALSA_STORE_TORTURE_FOLDER";
const FROM: &str = "BALSA_STORE_TORTURE_FROM";

/// Checks the store with each kind of file damage in turn, and prints each result. A panic in the row store
/// may end the process.
fn look_at_damages(directory: &Path) {
    let history = history();
    let base = Base::read(directory);
    let from: usize = env::var(FROM).unwrap().parse().unwrap();
    for (at, (file, damage)) in base.damages.iter().enumerate().skip(from) {
        let copy = base.damaged(file, *damage);
        println!("\nlook {at}");
        let row_store = DiskRows::open(copy.path()).map_err(StoreError::from);
        let outcome = match row_store.and_then(open).and_then(|mut store| shown(&mut store)) {
            Ok(shown) => {
                let index = shown.position.applied_index;
                assert_eq!(
                    history.get(&index),
                    Some(&shown),
                    "{damage:?} {}: silently wrong",
                    file.display()
                );
                if index == *history.last_key_value().unwrap().0 { "whole" } else { "older" }
            }
            Err(error) => {
                assert!(!error.to_string().is_empty());
                "refused"
            }
        };
        println!("\nfound {outcome}");
    }
}

#[test]
fn damage_is_never_silent() {
    if let Some(directory) = env::var_os(DIRECTORY) {
        return look_at_damages(Path::new(&directory));
    }
    let directory = tempfile::tempdir().unwrap();
    Base::make(directory.path());
    let cases = Base::read(directory.path()).damages.len();
    let mut tally: BTreeMap<String, usize> = BTreeMap::new();
    let mut next = 0;
    while next < cases {
        // The row store may panic on corrupt data, which ends a node. So the checks run in their own process,
        // as in production.
        let mut process = Process::new(env::current_exe().unwrap())
            .args(["--exact", "torture::damage_is_never_silent", "--nocapture"])
            .env(DIRECTORY, directory.path())
            .env(FROM, next.to_string())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut errors = process.stderr.take().unwrap();
        let errors = std::thread::spawn(move || io::read_to_string(&mut errors).unwrap());
        for line in BufReader::new(process.stdout.take().unwrap()).lines().map(Result::unwrap) {
            if let Some(at) = line.strip_prefix("look ") {
                next = at.parse::<usize>().unwrap() + 1;
            } else if let Some(outcome) = line.strip_prefix("found ") {
                *tally.entry(outcome.to_owned()).or_default() += 1;
            }
        }
        let (status, errors) = (process.wait().unwrap(), errors.join().unwrap());
        assert!(!errors.contains("silently wrong"), "{errors}");
        if !status.success() {
            assert!(errors.contains("fjall") || errors.contains("lsm-tree"), "{errors}");
            *tally.entry("stopped".to_owned()).or_default() += 1;
        }
    }
    println!("cases: {cases} (damage to the store's files: {tally:?})");
    assert_eq!(tally.values().sum::<usize>(), cases, "{tally:?}");
    assert!(tally["refused"] > cases / 4, "{tally:?}");
}
