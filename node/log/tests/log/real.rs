//! Tests of the log and the disk abstraction on the real file system.

use crate::support::{IDENTITY, Model, Step, View};
use balsa_log::{Disk, DiskDir, Log, LogConfig, LogStart, RealDisk};
use std::path::Path;
use std::sync::Arc;

#[test]
fn a_log_survives_restarts() {
    let temp = tempfile::tempdir().unwrap();
    let folder = DiskDir { disk: Arc::new(RealDisk), path: temp.path().join("a/b/log") };
    let config = LogConfig { segment_bytes: 16384, max_record_bytes: 2048, recycle_segments: 1, salt: 3 };
    assert!(!Log::exists(&folder).unwrap());
    let mut model = Model::new();
    let View { hard_state, start, entries } = model.now().clone();
    let mut log = Log::create(folder.clone(), config.clone(), IDENTITY, start, hard_state, &entries).unwrap();
    assert!(Log::exists(&folder).unwrap());
    for round in 0..10 {
        for step in [Step::Append(9, 700), Step::Sync, Step::Overwrite(4), Step::Release(6), Step::Prepare] {
            model.step(&mut log, step).unwrap();
        }
        if round % 3 == 0 {
            model.step(&mut log, Step::Mark).unwrap();
        }
        drop(log);
        let (reopened, recovered) = Log::open(folder.clone(), config.clone(), IDENTITY).unwrap();
        model.recovered(&recovered, "after a restart");
        log = reopened;
    }
    let again = Log::create(folder.clone(), config, IDENTITY, LogStart::default(), hard_state, &[]);
    assert!(again.err().unwrap().to_string().contains("already"));
}

#[test]
fn files_behave_as_the_trait_says() {
    let temp = tempfile::tempdir().unwrap();
    let at = |name: &str| temp.path().join(name);
    let disk = RealDisk;
    disk.create_dir_all(&at("x/y")).unwrap();
    disk.create_dir_all(&at("x/y")).unwrap();
    let mut file = disk.create(&at("x/y/b")).unwrap();
    file.prefer_direct(); // the following writes are unaligned, so they must fall back to buffered I/O
    assert!(disk.create(&at("x/y/b")).is_err());
    file.write_all_at(b"hello", 10).unwrap();
    file.sync_data().unwrap();
    assert_eq!(file.len_bytes().unwrap(), 15);
    let mut buf = [1; 7];
    file.read_exact_at(&mut buf, 8).unwrap();
    assert_eq!(&buf, b"\0\0hello");
    assert!(file.read_exact_at(&mut buf, 9).is_err());
    file.allocate_zeroed(3 << 20).unwrap();
    assert_eq!(file.len_bytes().unwrap(), 3 << 20);
    file.read_exact_at(&mut buf, 8).unwrap();
    assert_eq!(buf, [0; 7]);
    file.set_len(4).unwrap();
    assert_eq!(file.len_bytes().unwrap(), 4);
    disk.rename(&at("x/y/b"), &at("x/y/a")).unwrap();
    disk.create(&at("x/y/c")).unwrap();
    assert_eq!(disk.list(&at("x/y")).unwrap(), ["a", "c"]);
    disk.remove(&at("x/y/c")).unwrap();
    disk.sync_dir(&at("x/y")).unwrap();
    assert!(disk.exists(&at("x/y/a")).unwrap() && !disk.exists(&at("x/y/c")).unwrap());
    assert!(disk.open(&at("x/y/c")).is_err() && disk.open(Path::new("/nowhere/at/all")).is_err());
    assert!(disk.free_bytes(temp.path()).unwrap() > 0);
    // Syncing `/proc` always fails, which shows that `sync_dir` really calls fsync.
    #[cfg(target_os = "linux")]
    assert!(disk.sync_dir(Path::new("/proc")).is_err());
}

#[test]
fn damage_in_any_segment_of_an_open_log_is_found_and_left_behind() {
    type Damage = fn(&Path);
    let damages: [Damage; 5] = [
        |path| RealDisk.open(path).unwrap().write_all_at(b"?", 20).unwrap(),
        |path| RealDisk.open(path).unwrap().set_len(8192).unwrap(),
        |path| RealDisk.open(path).unwrap().write_all_at(&[1; 4096], 0).unwrap(),
        |path| std::fs::remove_dir_all(path.parent().unwrap()).unwrap(),
        // What is left looks like a complete log.
        |path| {
            let files = std::fs::read_dir(path.parent().unwrap()).unwrap().map(|file| file.unwrap().path());
            files.filter(|file| file.as_path() >= path).for_each(|file| std::fs::remove_file(file).unwrap());
        },
    ];
    for (segment, damage) in (0..3).flat_map(|segment| damages.map(|damage| (segment, damage))) {
        let temp = tempfile::tempdir().unwrap();
        let folder = DiskDir { disk: Arc::new(RealDisk), path: temp.path().to_owned() };
        let config = LogConfig { segment_bytes: 16384, max_record_bytes: 2048, recycle_segments: 4, salt: 3 };
        let mut model = Model::new();
        let View { hard_state, start, entries } = model.now().clone();
        let mut log =
            Log::create(folder.clone(), config.clone(), IDENTITY, start, hard_state, &entries).unwrap();
        for step in [Step::Append(30, 700), Step::Sync, Step::Prepare, Step::Mark] {
            model.step(&mut log, step).unwrap();
        }
        log.verifier().verify().unwrap();
        let mut names = RealDisk.list(temp.path()).unwrap();
        names.retain(|name| name.ends_with(".log"));
        let damaged = temp.path().join(&names[names.len() - 1 - segment]);
        damage(&damaged);
        log.verifier().verify().unwrap_err();

        log.abandon_segments().unwrap();
        let last = model.now().entries.last().unwrap().clone();
        log.release(&LogStart { index: last.index, term: last.term, ..log.start().clone() }).unwrap();
        log.verifier().verify().unwrap();
        assert!(!damaged.exists() && !damaged.with_extension("spare").exists());
        drop(log);
        let (log, recovered) = Log::open(folder, config, IDENTITY).unwrap();
        assert_eq!((log.last_index(), recovered.hard_state), (last.index, model.now().hard_state));
    }
}
