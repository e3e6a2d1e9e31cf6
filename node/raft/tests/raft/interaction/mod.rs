//! Conformance tests that replay the interaction scripts of etcd-io/raft, read from the directory in
//! `BALSA_TESTDATA`.
//!
//! Each script drives a cluster step by step and records etcd's output. The tests run the same steps on
//! Balsa's nodes and compare the resulting state, not the text: leaders, terms, commit indexes, replication
//! progress and logs.
//!
//! Terms are compared by order instead of by value. etcd's nodes start in term 0 with a snapshot of term 1,
//! which Balsa rejects as inconsistent, so Balsa's terms are one higher. Balsa always uses pre-vote and
//! CheckQuorum; [`group`] emulates scripts that disable them.
//!
//! [`DIFFERENT`] lists the four scripts that are skipped.

mod group;
mod script;

use group::Group;
use std::path::PathBuf;

/// The etcd interaction scripts that are skipped because Balsa intentionally behaves differently, each with
/// the reason.
const DIFFERENT: [(&str, &str); 4] = [
    (
        "async_storage_writes_append_aba_race.txt",
        "a vote request leaves only when the candidate's own vote is durable (thesis 3.8), so that the script's order of \
         steps cannot happen; scripts/aba_completion.txt shows the same race",
    ),
    (
        "confchange_v1_remove_leader.txt",
        "a leader whose removal has committed steps down (thesis 4.2.2); etcd's goes on unless it is told not to",
    ),
    (
        "confchange_v1_remove_leader_stepdown.txt",
        "a removal is effective as soon as it is appended, so that it commits later, and with it the entry behind it; \
         scripts/remove_leader.txt shows ours",
    ),
    (
        "confchange_v2_replace_leader.txt",
        "the leader leaves a joint phase by itself as soon as it has committed; nobody can be asked to do it later",
    ),
];

#[test]
#[ignore = "needs BALSA_TESTDATA; see tests/README.md"]
fn etcd_interaction_scripts_give_the_same_results() {
    let folder = std::env::var_os("BALSA_TESTDATA").expect("BALSA_TESTDATA is set");
    let folder = PathBuf::from(folder).join("raft-tables/testdata");
    let mut names: Vec<String> = std::fs::read_dir(&folder)
        .expect("the folder of scripts")
        .map(|entry| entry.expect("a file").file_name().into_string().expect("a name"))
        .collect();
    names.sort();
    let (mut agree, mut wrong) = (0, Vec::new());
    for name in &names {
        if let Some((_, why)) = DIFFERENT.iter().find(|(different, _)| different == name) {
            println!("{name}: left out: {why}");
            continue;
        }
        let text = std::fs::read_to_string(folder.join(name)).expect(name);
        let outcome = std::panic::catch_unwind(|| {
            let mut group = Group::default();
            script::run(&text, &mut group)
        });
        match outcome {
            Ok(Ok(0)) => wrong.push(format!("{name}: nothing was compared")),
            Ok(Ok(compared)) => {
                println!("{name}: agrees in {compared} facts");
                agree += 1;
            }
            Ok(Err(why)) => wrong.push(format!("{name}: {why}")),
            Err(_) => wrong.push(format!("{name}: a panic")),
        }
    }
    assert!(wrong.is_empty(), "{agree} agree; {}", wrong.join("\n"));
    assert_eq!((names.len(), agree), (28, 24));
}
