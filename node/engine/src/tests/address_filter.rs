//! The addresses that a copied, moved or new node dials.

use super::*;
use crate::membership::address_filter::AddressFilter;

/// Returns a directory whose first member is the node under test.
fn directory(addresses: &[&str]) -> Directory {
    let mut directory = Directory::default();
    for (slot, address) in (0..).zip(addresses) {
        let (peer_address, client_address) = (address.to_string(), String::new());
        directory.put(Member { id: u64::from(slot) + 1, slot, peer_address, client_address, promote: false });
    }
    directory
}

fn start(start_kind: StartKind, former: &[&str], fixed: &[&str]) -> (EngineConfig, AddressFilter) {
    let config = EngineConfig {
        peer_address: "new-0".to_owned(),
        start_kind,
        former_addresses: former.iter().map(|address| address.to_string()).collect(),
        fixed_addresses: (0..).zip(fixed.iter().map(|address| address.to_string())).collect(),
        ..config()
    };
    let filter = AddressFilter::new(&config);
    (config, filter)
}

#[test]
fn a_new_member_dials_no_address_of_an_earlier_membership() {
    let (config, mut filter) = start(StartKind::Joined, &["old-2"], &[]);
    assert!(!filter.note_committed(&config, &directory(&["old-0", "old-1"])));
    assert!(!filter.allows("old-1") && !filter.allows("new-1"));
    assert!(filter.confirm("new-1") && filter.allows("new-1"));

    assert!(filter.note_committed(&config, &directory(&["new-0", "new-1", "old-2", "new-3"])));
    assert_eq!(["new-1", "old-2", "new-3"].map(|address| filter.allows(address)), [true, false, true]);
}

#[test]
fn a_copy_does_not_dial_the_members_of_a_later_snapshot() {
    let (config, mut filter) = start(StartKind::Relocated, &["old-0", "old-1"], &["new-0", "new-1"]);
    assert!(!filter.allows("old-3"));
    filter.confirm("new-2");

    filter.note_committed(&config, &directory(&["new-0", "new-1", "new-2", "old-3"]));
    assert_eq!(Vec::from_iter(filter.former()), ["old-3"]);
}

#[test]
fn members_that_have_moved_with_join_dial_each_other() {
    let (config, mut filter) = start(StartKind::Relocated, &["old-0", "old-1"], &[]);
    filter.note_committed(&config, &directory(&["new-0", "new-1"]));
    assert!(filter.allows("new-1"));
}

#[test]
fn a_former_address_expires_when_its_member_has_moved() {
    let (config, mut filter) = start(StartKind::Ordinary, &["old-1", "old-2"], &[]);
    assert!(!filter.note_committed(&config, &directory(&["new-0", "old-1", "old-2"])));
    assert!(filter.note_committed(&config, &directory(&["new-0", "new-1", "old-2"])));
    assert!(filter.allows("old-1") && !filter.allows("old-2"));
}
