//! `BalsaWriterThrottled`: space has not returned yet.

use super::FindingCode;
use crate::facts::StatusFacts;
use crate::steps::step;
use crate::words::principal;
use balsa_wire::verdict::Finding;

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    let pinned = facts.pinned_files.iter().map(|(slot, users)| pinned_files(*slot, users));
    pinned.chain(waiting_writers(facts)).collect()
}

fn pinned_files(slot: u32, users: &str) -> Finding {
    let sentence = format!(
        "Slot {slot} is short of space, and cannot delete files that its store has replaced. They are in use by \
         {users}. The node cancels a backup or a read that holds up space for 5 s."
    );
    Finding { slots: vec![slot], ..FindingCode::WriterThrottled.note(sentence, Vec::new()) }
}

fn waiting_writers(facts: &StatusFacts) -> Option<Finding> {
    let mut names = Vec::from_iter(facts.throttled.iter().map(|name| principal(name.as_deref())));
    if names.is_empty() {
        return None;
    }
    names.sort();

    let sentence =
        format!("The store is short of space, so the heavy writes of {} must wait.", names.join(", "));
    let steps = Vec::from_iter(facts.is_admin.then(|| step("See what the callers do:", "balsa top")));
    Some(FindingCode::WriterThrottled.note(sentence, steps))
}
