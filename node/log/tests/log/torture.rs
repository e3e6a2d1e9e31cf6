//! Corruption tests: flips bytes, zeroes sectors, and truncates, swaps, copies and deletes the files of a
//! closed log. The log must either recover every acknowledged write or refuse to open with an explanation
//! (hazards 28, 39, 40, 48).

use crate::support::{
    IDENTITY, Model, SEGMENT_BYTES, Step, View, config, folder, open, path, print_cases, run, script,
    thoroughness,
};
use balsa_log::files::BLOCK_BYTES;
use balsa_log::files::sim::{Fault, OpKind};
use balsa_log::{Log, LogConfig, LogIdentity, LogStart, OpenError, SimDisk};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use std::path::{Path, PathBuf};

/// Returns a log that ran a workload and was shut down cleanly, so that it ends with a durability marker.
fn stopped() -> (SimDisk, Model) {
    use Step::*;
    let more = [
        Append(12, 2_700),
        Sync,
        Append(9, 4_000),
        Sync,
        Vote,
        Sync,
        Append(3, 90),
        Sync,
        Append(1, 0),
        Mark,
    ];
    let disk = SimDisk::new();
    let (model, log, result) = run(&disk, &[script(), more.to_vec()].concat());
    result.unwrap();
    drop(log);
    disk.crash();
    (disk, model)
}

/// Returns the length of a file without its trailing zero bytes.
fn content_end(disk: &SimDisk, file: &Path) -> u64 {
    let bytes = disk.contents(file).unwrap();
    (bytes.len() - bytes.iter().rev().take_while(|&&byte| byte == 0).count()) as u64
}

fn live(disk: &SimDisk) -> Vec<PathBuf> {
    disk.paths().into_iter().filter(|path| path.extension().is_some_and(|e| e == "log")).collect()
}

/// Returns `true` if the log opens without data loss, and `false` if it refuses with a useful error. Panics
/// on any other outcome.
fn whole_or_rejected(disk: &SimDisk, model: &Model, context: &str) -> bool {
    let changes = |disk: &SimDisk| (disk.counters().writes, disk.paths());
    let before = changes(disk);
    match open(disk) {
        Ok((_, recovered)) => {
            assert_eq!(View::of(&recovered), *model.now(), "{context}");
            true
        }
        Err(error @ OpenError::Damaged { .. }) => {
            let text = error.to_string();
            assert!(text.contains("/node/log/0") && text.contains("at byte"), "{context}: {text}");
            assert!(before == changes(disk), "{context}: a refusal changed the log");
            false
        }
        Err(error) => panic!("{context}: {error}"),
    }
}

#[test]
fn every_byte_flipped() {
    let (base, model) = stopped();
    let files = live(&base);
    assert!(files.len() >= 3, "{files:?}");
    let bits = thoroughness("BALSA_TORTURE_BITS", 1).clamp(1, 8);
    let (mut cases, mut rejected) = (0, 0);
    for file in &files {
        let end = content_end(&base, file) + 512;
        let bytes = base.contents(file).unwrap();
        let beyond = (end..bytes.len() as u64).step_by(61);
        // When flipping one bit per byte, test only every eighth byte in a run of equal bytes, such as
        // padding.
        let stands_out = |at: &u64| {
            let around = bytes.get(at.saturating_sub(1) as usize..*at as usize + 2).unwrap_or_default();
            (at * bits).is_multiple_of(8) || around.iter().any(|byte| *byte != around[0])
        };
        for offset in (0..end).filter(stands_out).chain(beyond) {
            for bit in 0..bits {
                let disk = base.fork();
                disk.flip_bit(file, offset, ((offset + bit) % 8) as u8);
                let context = format!("flip at byte {offset} of {}", file.display());
                rejected += u64::from(!whole_or_rejected(&disk, &model, &context));
                cases += 1;
            }
        }
    }
    print_cases("bits flipped", cases);
    // The log must detect corruption of any header, and of any batch except the final durability marker.
    assert!(rejected > 5000, "{rejected} flips were refused");
}

#[test]
fn every_sector_zeroed_or_garbage() {
    let (base, model) = stopped();
    let (mut cases, mut rejected) = (0, 0);
    for file in live(&base) {
        let bytes = base.contents(&file).unwrap();
        for sector in 0..bytes.len() / 512 {
            for fill in [0, 0xff, 0x42] {
                let mut bytes = bytes.clone();
                bytes[sector * 512..][..512].fill(fill);
                let disk = base.fork();
                disk.edit(&file, &bytes);
                let context = format!("sector {sector} of {} filled with {fill}", file.display());
                rejected += u64::from(!whole_or_rejected(&disk, &model, &context));
                cases += 1;
            }
        }
    }
    print_cases("sectors overwritten", cases);
    assert!(rejected > 50, "{rejected} were refused");
}

#[test]
fn every_file_cut_at_every_length() {
    let (base, model) = stopped();
    let mut cases = 0;
    for file in live(&base) {
        let bytes = base.contents(&file).unwrap();
        cases += bytes.len() as u64;
        for len in 0..bytes.len() {
            let disk = base.fork();
            disk.edit(&file, &bytes[..len]);
            let context = format!("{} cut to {len}", file.display());
            assert!(!whole_or_rejected(&disk, &model, &context), "{context} was taken for whole");
        }
    }
    print_cases("files cut", cases);
}

#[test]
fn segments_taken_away_swapped_or_copied() {
    let (base, model) = stopped();
    let files = live(&base);
    let last_with_batches = files.len() - 1;
    for (at, file) in files.iter().enumerate().take(last_with_batches) {
        let disk = base.fork();
        disk.shared().remove(file).unwrap();
        let context = format!("{} taken away", file.display());
        assert!(!whole_or_rejected(&disk, &model, &context), "{context}");
        for other in &files[at + 1..] {
            let (one, two) = (base.contents(file).unwrap(), base.contents(other).unwrap());
            let disk = base.fork();
            disk.edit(file, &two);
            assert!(
                !whole_or_rejected(&disk, &model, "a copy"),
                "{} over {}",
                other.display(),
                file.display()
            );
            disk.edit(other, &one);
            assert!(
                !whole_or_rejected(&disk, &model, "swapped"),
                "{} and {}",
                other.display(),
                file.display()
            );
        }
    }
    let disk = base.fork();
    disk.edit(&path("00000000000000ff.log"), &base.contents(&files[0]).unwrap());
    assert!(!whole_or_rejected(&disk, &model, "a copy under a far name"));
}

#[test]
fn a_segment_under_another_name() {
    let disk = SimDisk::new();
    let (model, _, _) = run(&disk, &[Step::Append(1, 50), Step::Mark]);
    disk.crash();
    disk.shared().rename(&path("0000000000000001.log"), &path("0000000000000002.log")).unwrap();
    assert!(!whole_or_rejected(&disk, &model, "renamed"));
}

#[test]
fn the_last_segment_with_batches_taken_away_before_a_prepared_one() {
    let disk = SimDisk::new();
    let (model, _, _) = run(&disk, &[Step::Append(12, 4_000), Step::Mark, Step::Prepare]);
    disk.crash();
    let files = live(&disk);
    assert!(files.len() >= 3, "{files:?}");
    disk.shared().remove(&files[files.len() - 2]).unwrap();
    assert!(!whole_or_rejected(&disk, &model, "a gap before a prepared segment"));
}

/// Opening the log marks all recovered data as durable, so later corruption of that data is detected.
#[test]
fn damage_after_an_unclean_start() {
    let disk = SimDisk::new();
    let (mut model, _, _) = run(&disk, &[Step::Append(2, 100), Step::Sync]);
    disk.crash();
    let file = live(&disk)[0].clone();
    let end = content_end(&disk, &file);
    let (_, recovered) = open(&disk).unwrap();
    model.recovered(&recovered, "an unclean start");
    disk.crash();
    disk.flip_bit(&file, end - 1, 0);
    assert!(!whole_or_rejected(&disk, &model, "damage below the marker of a start"));
}

/// A log whose first batch is corrupt refuses to open, because replay must start from the base record in that
/// batch.
#[test]
fn damage_to_the_only_batch() {
    let disk = SimDisk::new();
    let (model, _, _) = run(&disk, &[]);
    disk.crash();
    let file = live(&disk)[0].clone();
    let mut bytes = disk.contents(&file).unwrap();
    bytes[4096 + 512..].fill(0);
    bytes[4096 + 70] ^= 1;
    disk.edit(&file, &bytes);
    assert!(!whole_or_rejected(&disk, &model, "the only batch"));
}

/// The intact header of a torn batch still reveals corruption of the durable data before it.
#[test]
fn damage_below_a_torn_batch() {
    let disk = SimDisk::new();
    let (mut model, log, _) = run(&disk, &[Step::Append(1, 100), Step::Sync]);
    let file = live(&disk)[0].clone();
    let acknowledged_end = content_end(&disk, &file);
    let mut log = log.unwrap();
    model.step(&mut log, Step::Append(2, 400)).unwrap();
    disk.set_hook(|op| match op.kind {
        OpKind::Write => Fault::Tear(512),
        _ => Fault::None,
    });
    log.sync().unwrap_err();
    disk.clear_faults();
    disk.crash();
    disk.flip_bit(&file, acknowledged_end - 1, 0);
    assert!(!whole_or_rejected(&disk, &model, "damage below a torn batch"));
}

/// A batch that was discarded with a torn tail must not reappear (hazard 24).
///
/// Four batches, alternately one and two blocks long, are in flight when the power fails. Each block is lost,
/// kept, or torn after its first sector. Recovery then writes a marker and one more batch, which can end
/// exactly where an old batch with the next sequence number starts.
#[test]
fn a_batch_after_a_torn_one_does_not_reappear() {
    let base = SimDisk::new();
    let (mut model, log, _) = run(&base, &[]);
    let mut log = log.unwrap();
    for bytes in [3_900, 4_700, 3_900, 4_700] {
        model.step(&mut log, Step::Append(1, bytes)).unwrap();
    }
    base.halt_at(2); // the last batch is written but not synced
    log.sync().unwrap_err();
    drop(log);
    let mut cut = 0;
    const TORN: [u64; 9] = [1 << 62, 1, 2, 2, 2, 2, 2, 2, 2];
    for fate in 0..3usize.pow(6) {
        let (disk, mut model) = (base.fork(), model.clone());
        let fates = (0..6).map(|block| fate / 3usize.pow(block) % 3);
        let mut draws = fates.flat_map(|fate| [&[0][..], &[1], &TORN][fate]);
        disk.power_loss(&mut || draws.next().copied().unwrap_or_default());
        assert_eq!(draws.next(), None);
        let (mut log, recovered) = open(&disk).unwrap();
        model.recovered(&recovered, &format!("fate {fate}"));
        cut += u64::from(recovered.torn_tail_bytes > 0);
        for step in [Step::Append(1, 4_700), Step::Sync] {
            model.step(&mut log, step).unwrap();
        }
        drop(log);
        disk.crash();
        let (_, recovered) = open(&disk).unwrap_or_else(|error| panic!("fate {fate}: {error}"));
        assert_eq!(View::of(&recovered), *model.now(), "fate {fate}");
    }
    assert!(cut > 10, "{cut} torn tails");
}

/// A valid batch with the wrong sequence number belongs to a discarded tail. Recovery must not replay it,
/// even if its entry would fit (hazard 24).
#[test]
fn an_out_of_sequence_batch_is_not_replayed() {
    let base = SimDisk::new();
    let (begun, log, _) = run(&base, &[Step::Append(1, 100), Step::Mark]);
    drop(log);
    base.crash();
    let go_on = |batches: &[(usize, usize)]| {
        let (disk, mut model) = (base.fork(), begun.clone());
        let mut log = open(&disk).unwrap().0;
        for &(count, bytes) in batches {
            model.step(&mut log, Step::Append(count, bytes)).unwrap();
            model.step(&mut log, Step::Sync).unwrap();
        }
        (disk, model)
    };
    // The test builds two logs, `past` and `now`. The third batch of `past` has the same offset and entry
    // index as the second batch of `now`, but a different sequence number.
    let (past, _) = go_on(&[(1, 100), (1, 100), (1, 100)]);
    let (now, model) = go_on(&[(2, 2_100), (1, 50)]);
    let file = live(&now)[0].clone();
    let block = (content_end(&now, &file) - 1) as usize / BLOCK_BYTES * BLOCK_BYTES;
    let (past, mut bytes) = (past.contents(&file).unwrap(), now.contents(&file).unwrap());
    assert_eq!(past[block..][..4], bytes[block..][..4], "a batch begins there in both");
    bytes[block..][..BLOCK_BYTES].copy_from_slice(&past[block..][..BLOCK_BYTES]);
    now.crash();
    now.edit(&file, &bytes);
    let (_, recovered) = open(&now).unwrap();
    let mut cut = model.now().clone();
    cut.entries.pop();
    assert_eq!((View::of(&recovered), recovered.torn_tail_bytes), (cut, BLOCK_BYTES as u64));
}

#[test]
fn an_older_version_of_a_segment() {
    let (old, _) = {
        let disk = SimDisk::new();
        let (model, _, _) = run(&disk, &script()[..script().len() - 6]);
        (disk, model)
    };
    let (base, model) = stopped();
    for file in live(&base) {
        let (Some(before), now) = (old.contents(&file), base.contents(&file).unwrap()) else { continue };
        if before == now {
            continue;
        }
        let disk = base.fork();
        disk.edit(&file, &before);
        if file != *live(&base).last().unwrap() {
            assert!(!whole_or_rejected(&disk, &model, "an older version"), "{}", file.display());
        }
    }
}

#[test]
fn another_owner_or_version() {
    let (base, _) = stopped();
    for identity in [LogIdentity { cluster: 1, ..IDENTITY }, LogIdentity { node: 1, ..IDENTITY }] {
        let result = Log::open(folder(&base), config(), identity);
        assert!(matches!(result, Err(OpenError::Identity { .. })));
    }
    assert!(matches!(open(&SimDisk::new()), Err(OpenError::Missing(_))));
    // Give a segment a valid header with a different format version.
    let file = live(&base).pop().unwrap();
    let mut bytes = base.contents(&file).unwrap();
    bytes[8] += 1;
    let crc = crc32c::crc32c(&bytes[..56]);
    bytes[56..60].copy_from_slice(&crc.to_le_bytes());
    base.edit(&file, &bytes);
    assert!(matches!(open(&base), Err(OpenError::Version { found: 2, supported: 1, .. })));
}

#[test]
fn unrelated_files_are_ignored() {
    let (base, model) = stopped();
    for name in ["LOCK", "notes.log", "0000000000000001.log.bak", "0000000000000001.LOG"] {
        base.edit(&path(name), b"not ours");
    }
    base.edit(&path("00000000000000aa.new"), b"unfinished");
    base.edit(&path("00000000000000ab.spare"), b"of another length");
    assert!(whole_or_rejected(&base, &model, "files of others"));
    let names = folder(&base).disk.list(&folder(&base).path).unwrap();
    for name in ["LOCK", "notes.log", "0000000000000001.log.bak", "0000000000000001.LOG"] {
        assert!(names.contains(&name.to_string()), "{name} of {names:?}");
    }
    assert!(!names.iter().any(|name| name.contains("aa.new") || name.contains("ab.spare")), "{names:?}");
}

/// If the log does not end with a durability marker, corruption can lose data past the last position recorded
/// as durable, but nothing earlier, and the loss is reported.
#[test]
fn a_tail_without_a_marker() {
    let disk = SimDisk::new();
    let (mut model, log, _) = run(&disk, &[Step::Append(2, 100), Step::Sync]);
    let mut log = log.unwrap();
    model.step(&mut log, Step::Append(1, 900 - 300)).unwrap();
    let before = model.clone();
    model.step(&mut log, Step::Vote).unwrap();
    log.sync().unwrap();
    drop(log);
    disk.crash();
    let file = live(&disk)[0].clone();
    disk.flip_bit(&file, content_end(&disk, &file) - 1, 0);
    let (_, recovered) = open(&disk).unwrap();
    assert!(recovered.torn_tail_bytes >= 512, "{}", recovered.torn_tail_bytes);
    assert_eq!(View::of(&recovered), before.states[before.acknowledged]);
}

/// Only corruption of the last batch can be mistaken for a torn tail, and only until another batch or a
/// marker is written.
#[test]
fn only_corruption_of_the_last_batch_looks_like_a_torn_tail() {
    let disk = SimDisk::new();
    let (mut model, log, _) =
        run(&disk, &[Step::Append(2, 300), Step::Sync, Step::Append(1, 100), Step::Sync]);
    let file = live(&disk)[0].clone();
    let begin = content_end(&disk, &file).next_multiple_of(512);
    let mut log = log.unwrap();
    for step in [Step::Append(2, 250), Step::Sync] {
        model.step(&mut log, step).unwrap();
    }
    drop(log);
    disk.crash();
    let end = content_end(&disk, &file);
    let (mut rejected, mut window, mut told) = (0, 0, 0);
    for offset in 4096..end {
        let damaged = disk.fork();
        damaged.flip_bit(&file, offset, (offset % 8) as u8);
        match open(&damaged) {
            Err(OpenError::Damaged { .. }) => rejected += 1,
            Err(error) => panic!("byte {offset}: {error}"),
            // The corruption hit only padding, so no data was lost.
            Ok((_, recovered)) if View::of(&recovered) == *model.now() => {}
            Ok((_, recovered)) => {
                assert!(offset >= begin, "byte {offset} lies below the last batch, at {begin}");
                // Recovery reports a torn tail only if the batch header is intact and the payload is corrupt.
                told += u64::from(recovered.torn_tail_bytes > 0);
                window += 1;
            }
        }
    }
    println!("unmarked window: {} bytes, the last batch ({window} of them count)", end - begin);
    print_cases("bytes flipped around the unmarked window", end - 4096);
    assert!(rejected > 1000 && window > 500, "{rejected} refused, {window} in the window");
    assert!(window - told <= 64, "{} losses of {window} were not told", window - told);
}

/// Recovery never replays the stale contents of a recycled file, whichever part of the new contents is lost.
#[test]
fn stale_batches_in_recycled_segments_are_not_replayed() {
    let disk = SimDisk::new();
    let (mut model, log, _) = run(&disk, &script());
    let mut log = log.unwrap();
    let mut random = SplitMix64::seed_from_u64(9);
    for round in 0..200 {
        for step in [Step::Append(2, 200), Step::Release(2), Step::Prepare, Step::Append(1, 100)] {
            model.step(&mut log, step).unwrap();
        }
        if random.next_u64().is_multiple_of(2) {
            drop(log);
            disk.power_loss(&mut || random.next_u64());
            let (reopened, recovered) = open(&disk).unwrap();
            model.recovered(&recovered, &format!("round {round}"));
            log = reopened;
        }
    }
}

#[test]
fn settings_may_change_between_openings() {
    let (disk, mut model) = stopped();
    for segment_bytes in [16384, 65536, SEGMENT_BYTES] {
        let config = LogConfig { segment_bytes, recycle_segments: 2, salt: segment_bytes, ..config() };
        let (mut log, recovered) = Log::open(folder(&disk), config, IDENTITY).unwrap();
        model.recovered(&recovered, "with other settings");
        for step in
            [Step::Append(30, 4_000), Step::Sync, Step::Release(3), Step::Append(9, 4_000), Step::Mark]
        {
            model.step(&mut log, step).unwrap();
        }
        disk.crash();
    }
    assert!(whole_or_rejected(&disk, &model, "with the first settings again"));
    let config = LogConfig { segment_bytes: 4096, ..config() };
    let error = Log::open(folder(&disk), config, IDENTITY).err().unwrap().to_string();
    assert!(error.contains("too small") && error.contains("at least 15360 bytes"), "{error}");
    let config = LogConfig { max_record_bytes: 9_000, ..crate::support::config() };
    Log::open(folder(&disk), config.clone(), IDENTITY).unwrap();
    let log = Log::open(
        folder(&disk),
        LogConfig { segment_bytes: 65536, max_record_bytes: 30_000, ..config.clone() },
        IDENTITY,
    );
    let (mut log, recovered) = log.unwrap();
    model.recovered(&recovered, "with larger settings");
    let (index, term) = (log.last_index(), log.hard_state().term);
    log.release(&LogStart { index, term, membership: vec![7; 28_000].into() }).unwrap();
    drop(log);
    let error = Log::open(folder(&disk), config, IDENTITY).err().unwrap().to_string();
    assert!(error.contains("membership of 28000 bytes"), "{error}");
}
