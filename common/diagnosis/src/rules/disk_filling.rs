//! `BalsaDiskFilling`: a disk or the quota is nearly full.

use super::FindingCode;
use crate::facts::Disk;
use crate::facts::StatusFacts;
use crate::quorum::Quorum;
use crate::steps::{step, steps_to_enlarge, steps_to_free_space};
use balsa_wire::cluster::Member;
use balsa_wire::verdict::{Fault, Finding, Step, Tone};

/// The share of their space from which the keys get a note. The alert has the same threshold.
const FILLING_PERCENT: u64 = 80;

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    let mut findings = full_disks(facts);
    if findings.is_empty() {
        findings.extend(history_note(facts));
    }
    findings.extend(keys_note(facts));
    findings
}

/// Describes the disks that are nearly full, and a store that rejects new data.
fn full_disks(facts: &StatusFacts) -> Vec<Finding> {
    let cluster = &facts.cluster;
    match Quorum::of(facts) {
        Quorum::NoSpace(low) => return vec![no_space_to_lead(facts, &low)],
        Quorum::Led(_) => {}
        _ => return Vec::new(),
    }

    let about = |members: &[&Member], tone, sentence| {
        FindingCode::DiskFilling.about(
            members,
            tone,
            sentence,
            steps_to_free_space(members, facts, step_to_compact(facts)),
        )
    };
    let low: Vec<&Member> = cluster.members.iter().filter(|member| member.disk_low).collect();
    if let Some(why) = &cluster.storage_full {
        return vec![about(&low, Tone::Bad, format!("New data is rejected: {why}."))];
    }

    // A disk that is full is a fault of its member, which another rule describes.
    let filling =
        low.into_iter().filter(|member| cluster.diagnostics.fault_of(member) != Some(Fault::DiskFull));
    let describe = |member: &Member| {
        about(&[member], Tone::Warning, format!("The disk of slot {} is nearly full.", member.slot))
    };
    filling.map(describe).collect()
}

fn no_space_to_lead(facts: &StatusFacts, low: &[&Member]) -> Finding {
    let disks = if low.len() == 1 { "disk" } else { "disks" };
    let sentence = format!(
        "Free space on the {disks}. Writes resume automatically once more than `disk_headroom_bytes` is free."
    );
    let mut steps = steps_to_enlarge(low, &facts.place);
    steps.extend(step_to_compact(facts));
    FindingCode::DiskFilling.about(low, Tone::Bad, sentence, steps)
}

/// Announces a history that takes most of the smallest disk that can hold the keys. That disk limits all members.
fn history_note(facts: &StatusFacts) -> Option<Finding> {
    let store = facts.store?;
    let disks = facts.disks.iter().filter(|disk| disk.capacity_bytes > store.key_bytes);
    let Disk { slot, capacity_bytes, .. } = disks.min_by_key(|disk| (disk.capacity_bytes, disk.slot))?;
    if store.history_bytes <= capacity_bytes / 2 {
        return None;
    }

    let sentence = format!(
        "The history takes most of the {} MiB that slot {slot}, the smallest member, has for the store. Its oldest \
         part is dropped when writes need the space.",
        capacity_bytes >> 20
    );
    Some(FindingCode::DiskFilling.note(sentence, vec![step_to_compact(facts)?]))
}

/// Announces keys that will soon reach the quota or fill a disk.
fn keys_note(facts: &StatusFacts) -> Option<Finding> {
    let store = facts.store?;
    if store.used_percent < FILLING_PERCENT || facts.cluster.storage_full.is_some() {
        return None;
    }

    let is_filling =
        |disk: &Disk| store.key_bytes.saturating_mul(100) / disk.capacity_bytes.max(1) >= FILLING_PERCENT;
    let has_filling_disk =
        |member: &&Member| facts.disks.iter().any(|disk| disk.slot == member.slot && is_filling(disk));
    let members = Vec::from_iter(facts.cluster.members.iter().filter(has_filling_disk));

    let limit = if members.is_empty() {
        "`quota_bytes`, which you can raise"
    } else {
        "the space that a disk has for them"
    };
    let sentence = format!(
        "The keys take {} MiB, or {}% of {limit}. Once they fill that on a quorum, new data is rejected.",
        store.key_bytes.div_ceil(1 << 20),
        store.used_percent
    );
    let mut steps = steps_to_enlarge(&members, &facts.place);
    steps.extend(steps_to_free_space(&[], facts, None));
    Some(FindingCode::DiskFilling.note(sentence, steps))
}

/// Returns the step that frees the older half of the history, if the history takes most of the store.
fn step_to_compact(facts: &StatusFacts) -> Option<Step> {
    let store = facts.store.filter(|store| store.history_bytes > store.data_bytes / 2)?;
    let compaction = store.compaction?;
    let text = format!(
        "The history takes {} MiB. This frees {} MiB of it, but earlier changes can then no longer be undone:",
        store.history_bytes.div_ceil(1 << 20),
        compaction.freed_bytes.div_ceil(1 << 20),
    );
    Some(step(text, format!("balsa compact {}", compaction.revision)))
}
