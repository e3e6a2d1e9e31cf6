//! Golden tests of the on-disk format, as written by this build and by the first release (commit aa0670a).
//! Each must be able to open the other's log. An incompatible change needs a new format version.

use crate::support::{IDENTITY, View, folder, path};
use balsa_log::files::BLOCK_BYTES;
use balsa_log::{Log, LogConfig, LogStart, LogWrite, Recovered, SimDisk};
use balsa_raft::{Entry, EntryKind, HardState, Index, NodeId, Term};
use bytes::Bytes;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use std::fmt::Write;

const FIRST_SEGMENT: &str = "0000000000000001.log";

fn config(segment_bytes: u64) -> LogConfig {
    LogConfig { segment_bytes, max_record_bytes: 1024, recycle_segments: 1, salt: 42 }
}

/// Formats bytes as a hex dump with 32 bytes per line. Lines of zeros are omitted, and `*` stands for
/// repeated lines.
fn dump(bytes: &[u8]) -> String {
    let mut out = String::new();
    let mut before: &[u8] = &[];
    for (at, line) in (0..).step_by(32).zip(bytes.chunks(32)) {
        if line == before {
            if !out.ends_with("*\n") && line.iter().any(|&byte| byte != 0) {
                out.push_str("*\n");
            }
        } else if line.iter().any(|&byte| byte != 0) {
            write!(out, "{at:05x}").unwrap();
            for word in line.chunks(8) {
                out.push(' ');
                word.iter().for_each(|byte| write!(out, "{byte:02x}").unwrap());
            }
            out.push('\n');
        }
        before = line;
    }
    out
}

/// Parses a hex dump that does not abbreviate repeated lines with `*`.
fn undump(dump: &str, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    for line in dump.lines() {
        let (at, words) = line.split_once(' ').unwrap();
        let at = usize::from_str_radix(at, 16).unwrap();
        let digits = words.replace(' ', "");
        for (byte, place) in (0..digits.len()).step_by(2).zip(at..) {
            bytes[place] = u8::from_str_radix(&digits[byte..byte + 2], 16).unwrap();
        }
    }
    bytes
}

/// Returns a disk with a one-segment log that contains every type of record.
fn small_log() -> SimDisk {
    let disk = SimDisk::new();
    let start = LogStart { index: Index(0), term: Term(0), membership: Bytes::from_static(b"none") };
    let hard_state = HardState { term: Term(1), vote: Some(NodeId(0xa1)) };
    let entry = |index, term, kind, data: &'static str| Entry {
        index: Index(index),
        term: Term(term),
        kind,
        data: Bytes::from_static(data.as_bytes()),
    };
    let first = entry(1, 1, EntryKind::Membership, "members");
    let config = config(9 * BLOCK_BYTES as u64);
    let mut log = Log::create(folder(&disk), config, IDENTITY, start, hard_state, &[first]).unwrap();
    let entries = [entry(2, 1, EntryKind::Noop, ""), entry(3, 1, EntryKind::Command, "put")];
    log.append(&LogWrite { entries: &entries, ..LogWrite::default() }).unwrap();
    log.sync().unwrap();
    let hard_state = Some(HardState { term: Term(2), vote: None });
    let entries = [entry(3, 2, EntryKind::Noop, "")];
    log.append(&LogWrite { hard_state, entries: &entries, ..LogWrite::default() }).unwrap();
    log.sync().unwrap();
    let to = |index, term| LogStart {
        index: Index(index),
        term: Term(term),
        membership: Bytes::from_static(b"m"),
    };
    log.release(&to(2, 1)).unwrap();
    log.append(&LogWrite { reset: Some(&to(9, 2)), ..LogWrite::default() }).unwrap();
    log.append_marker().unwrap();
    drop(log);
    disk.crash();
    disk
}

#[test]
fn a_small_log() {
    let disk = small_log();
    let bytes = disk.contents(&path(FIRST_SEGMENT)).unwrap();
    assert_eq!(bytes.len(), 9 * BLOCK_BYTES);
    let dump = dump(&bytes);
    assert_eq!(dump, GOLDEN, "found:\n{dump}");
    assert_eq!(disk.contents(&path("0000000000000000.spare")), Some(vec![0; 9 * BLOCK_BYTES]));
}

/// Returns the offset and payload of each batch in a segment, parsed as the first release does.
fn batches(segment: &[u8]) -> Vec<(usize, &[u8])> {
    let number = |at: usize| u32::from_le_bytes(segment[at..at + 4].try_into().unwrap());
    let (mut found, mut at) = (Vec::new(), BLOCK_BYTES);
    while segment[at..].starts_with(b"BaTc") {
        let payload = &segment[at + 64..][..number(at + 24) as usize];
        assert_eq!(number(at + 4), crc32c::crc32c(payload), "the payload at {at}");
        assert_eq!(number(at + 60), crc32c::crc32c(&segment[at..at + 60]), "the header at {at}");
        found.push((at, payload));
        at = (at + 64 + payload.len()).next_multiple_of(512);
    }
    found
}

/// This build writes the same log records as the first release, followed only by empty marker records as
/// padding, which that release ignores.
#[test]
fn the_first_release_reads_what_this_build_writes() {
    const MARKER: u8 = 6;
    let (released, written) = (undump(RELEASED, 16_384), small_log().contents(&path(FIRST_SEGMENT)).unwrap());
    let (released, written) = (batches(&released), batches(&written));
    assert_eq!((released.len(), written.len()), (7, 7));
    for ((_, released), (at, written)) in released.into_iter().zip(written) {
        let (records, fill) = written.split_at(released.len());
        assert_eq!(records, released, "the records at {at}");
        assert!(fill.iter().all(|kind| *kind == MARKER), "the records at {at} are followed by others");
    }
}

/// Returns a log in the first release's format with `written` complete batches, optionally followed by a torn
/// one.
fn released_log(written: usize, torn: bool) -> SimDisk {
    let mut segment = undump(RELEASED, 16_384);
    let begins: Vec<usize> = batches(&segment).iter().map(|(at, _)| *at).collect();
    let begin = |batch: usize| begins.get(batch).copied().unwrap_or(segment.len());
    let (end, torn_end) = (begin(written), begin(written + usize::from(torn)));
    segment[torn_end..].fill(0);
    if torn {
        segment[end + 64] ^= 1;
    }
    let disk = SimDisk::new();
    disk.shared().create_dir_all(&folder(&disk).path).unwrap();
    disk.edit(&path(FIRST_SEGMENT), &segment);
    disk.edit(&path("0000000000000000.spare"), &vec![0; 16_384]);
    disk
}

fn open(disk: &SimDisk) -> Result<(Log, Recovered), String> {
    Log::open(folder(disk), config(16_384), IDENTITY).map_err(|error| error.to_string())
}

/// This build recovers and continues a log from the first release, wherever that log ends. A power loss at
/// any disk operation loses none of the old data, because this build never writes to a block that holds old
/// data.
#[test]
fn a_log_of_the_first_release_is_continued() {
    let own = small_log();
    let whole = own.contents(&path(FIRST_SEGMENT)).unwrap();
    for (written, torn) in (1..=7).map(|all| (all, false)).chain((1..7).map(|some| (some, true))) {
        let mut cut = whole.clone();
        cut[(1 + written) * BLOCK_BYTES..].fill(0);
        own.edit(&path(FIRST_SEGMENT), &cut);
        let expected =
            View::of(&Log::open(folder(&own), config(9 * BLOCK_BYTES as u64), IDENTITY).unwrap().1);
        own.crash();
        for nth in 1.. {
            let base = released_log(written, torn);
            base.halt_at(nth);
            let go_on = || {
                let (mut log, recovered) = open(&base)?;
                assert_eq!(View::of(&recovered), expected, "after {written} batches");
                assert_eq!(recovered.torn_tail_bytes > 0, torn, "after {written} batches");
                let entry = Entry {
                    index: log.last_index().next(),
                    term: Term(2),
                    kind: EntryKind::Command,
                    data: Bytes::from_static(b"more"),
                };
                let more = LogWrite { entries: std::slice::from_ref(&entry), ..LogWrite::default() };
                log.append(&more).and_then(|()| log.sync()).map_err(|error| error.to_string())?;
                Ok::<_, String>(entry)
            };
            let appended = go_on().ok();
            for seed in 0..20 {
                let (disk, mut random) = (base.fork(), SplitMix64::seed_from_u64(seed));
                disk.power_loss(&mut || random.next_u64());
                let context = format!(
                    "after {written} batches (and a torn one: {torn}), power lost at call {nth}, seed {seed}"
                );
                let (_, recovered) = open(&disk).unwrap_or_else(|error| panic!("{context}: {error}"));
                let mut found = View::of(&recovered);
                let more = found.entries.split_off(expected.entries.len().min(found.entries.len()));
                assert_eq!(found, expected, "{context}");
                assert!(appended.is_none() || appended.as_slice() == more, "{context}: {more:?}");
            }
            if appended.is_some() {
                break;
            }
        }
    }
}

const GOLDEN: &str = "\
00000 42414c53414c4f47 0100000000000000 c100000000000000 a100000000000000
00020 0100000000000000 0090000000000000 eab5e30d2f3712dd ad3f7bc600000000
01000 42615463c0e81a7b eab5e30d2f3712dd 0100000000000000 c00f000000000000
01020 0010000000000000 0100000000000000 0010000000000000 00000000ca103fd7
01040 0701000000000000 00a1000000000000 0000000000000000 0000000000000000
01060 00040000006e6f6e 6500000000000000 0002010000000000 0000010000000000
01080 000002070000006d 656d626572730606 0606060606060606 0606060606060606
010a0 0606060606060606 0606060606060606 0606060606060606 0606060606060606
*
02000 426154634341e7c1 eab5e30d2f3712dd 0200000000000000 c00f000000000000
02020 0020000000000000 0100000000000000 0020000000000000 000000006496d9c3
02040 0606060606060606 0606060606060606 0606060606060606 0606060606060606
*
03000 426154639e99b699 eab5e30d2f3712dd 0300000000000000 c00f000000000000
03020 0030000000000000 0100000000000000 0030000000000000 00000000cbb1c34d
03040 0202000000000000 0001000000000000 0000000000000203 0000000000000001
03060 0000000000000001 0300000070757406 0606060606060606 0606060606060606
03080 0606060606060606 0606060606060606 0606060606060606 0606060606060606
*
04000 4261546310757e80 eab5e30d2f3712dd 0400000000000000 c00f000000000000
04020 0040000000000000 0100000000000000 0040000000000000 00000000d2beb31d
04040 0102000000000000 0000000000000000 0003020000000000 0000020300000000
04060 0000000200000000 0000000000000000 0606060606060606 0606060606060606
04080 0606060606060606 0606060606060606 0606060606060606 0606060606060606
*
05000 42615463a56b72c1 eab5e30d2f3712dd 0500000000000000 c00f000000000000
05020 0050000000000000 0100000000000000 0050000000000000 000000001a83b595
05040 0502000000000000 0001000000000000 00010000006d0606 0606060606060606
05060 0606060606060606 0606060606060606 0606060606060606 0606060606060606
*
06000 42615463d020f820 eab5e30d2f3712dd 0600000000000000 c00f000000000000
06020 0060000000000000 0100000000000000 0060000000000000 00000000176295e8
06040 0409000000000000 0002000000000000 00010000006d0606 0606060606060606
06060 0606060606060606 0606060606060606 0606060606060606 0606060606060606
*
07000 426154634341e7c1 eab5e30d2f3712dd 0700000000000000 c00f000000000000
07020 0070000000000000 0100000000000000 0070000000000000 00000000986a4c30
07040 0606060606060606 0606060606060606 0606060606060606 0606060606060606
*
";

/// A hex dump of the test log as the first release wrote it, in a segment of 16,384 bytes.
const RELEASED: &str = "\
00000 42414c53414c4f47 0100000000000000 c100000000000000 a100000000000000
00020 0100000000000000 0040000000000000 eab5e30d2f3712dd 119d091f00000000
01000 42615463d20ee904 eab5e30d2f3712dd 0100000000000000 4e00000000000000
01020 0010000000000000 0100000000000000 0010000000000000 0000000061c2e614
01040 0701000000000000 00a1000000000000 0000000000000000 0000000000000000
01060 00040000006e6f6e 6500000000000000 0002010000000000 0000010000000000
01080 000002070000006d 656d626572730000 0000000000000000 0000000000000000
01200 42615463b9b4dc74 eab5e30d2f3712dd 0200000000000000 0100000000000000
01220 0012000000000000 0100000000000000 0012000000000000 000000007d8be1cb
01240 0600000000000000 0000000000000000 0000000000000000 0000000000000000
01400 426154630eef4583 eab5e30d2f3712dd 0300000000000000 2f00000000000000
01420 0014000000000000 0100000000000000 0014000000000000 00000000fc3dea39
01440 0202000000000000 0001000000000000 0000000000000203 0000000000000001
01460 0000000000000001 0300000070757400 0000000000000000 0000000000000000
01600 426154631521bbc6 eab5e30d2f3712dd 0400000000000000 3000000000000000
01620 0016000000000000 0100000000000000 0016000000000000 00000000cc9331ed
01640 0102000000000000 0000000000000000 0003020000000000 0000020300000000
01660 0000000200000000 0000000000000000 0000000000000000 0000000000000000
01800 426154631227e7d7 eab5e30d2f3712dd 0500000000000000 1600000000000000
01820 0018000000000000 0100000000000000 0018000000000000 00000000de44d8a9
01840 0502000000000000 0001000000000000 00010000006d0000 0000000000000000
01a00 4261546356e8c9a5 eab5e30d2f3712dd 0600000000000000 1600000000000000
01a20 001a000000000000 0100000000000000 001a000000000000 000000008e1e1a2a
01a40 0409000000000000 0002000000000000 00010000006d0000 0000000000000000
01c00 42615463b9b4dc74 eab5e30d2f3712dd 0700000000000000 0100000000000000
01c20 001c000000000000 0100000000000000 001c000000000000 00000000c5e671c5
01c40 0600000000000000 0000000000000000 0000000000000000 0000000000000000
";
