//! Tests for recovery, both uninterrupted and resumed after each step.

use super::*;
use crate::config::Settings;
use crate::data_dir::identity::Identity;
use crate::data_dir::repair_work::unfinished_command;
use balsa_engine::directory;
use balsa_engine::stages::apply_stage::ApplyStage;
use balsa_raft::ready::SnapshotMeta;
use balsa_raft::{Entry, HardState, Raft};
use balsa_store::command::{
    Command, Operation, PrefixRule, Put, PutPrefixRule, SetFeatureLevel, encode, stamp,
};
use balsa_store::{DiskRows, MemoryRows, REVISION_JUMP_MIN, RevisionJump, Store, StoreConfig};
use bytes::Bytes;
use std::path::Path;

const OLD: LogIdentity = LogIdentity { cluster: 7, node: 0xa };
/// The timestamp of all writes in these tests, in milliseconds of cluster time.
const STAMP_MS: u64 = 5;

fn config(home: &Path) -> Config {
    Config::from_settings(Settings { data: Some(home.into()), ..Settings::default() })
}

fn folder(home: &Path) -> DiskDir {
    DiskDir { disk: Arc::new(RealDisk), path: home.into() }
}

fn put(key: &'static str) -> Bytes {
    let put = Put { key: Bytes::from(key), value: Bytes::from("1"), ..Put::default() };
    stamp(encode(&Command::of(Operation::Put(put))), STAMP_MS)
}

/// Builds a membership with these voters, assigned to member slots 0, 1, ... in order.
fn membership(voters: &[u64]) -> Membership {
    let mut directory = Directory::default();
    for (slot, id) in (0..).zip(voters.iter().copied()) {
        let (peer_address, client_address) = (format!("kv-{slot}:3300"), format!("kv-{slot}:3000"));
        directory.put(directory::Member { id, slot, peer_address, client_address, promote: false });
    }
    let voters = voters.iter().copied().map(NodeId);
    Membership { context: directory.to_context(), ..Membership::of_voters(voters) }
}

fn store(home: &Path) -> Store {
    let engine = DiskRows::open(&home.join("state")).unwrap();
    Store::open(Arc::new(engine), config(home).store()).unwrap()
}

/// Creates the data directory of a member whose cluster grew from two voters to three. Its log has six
/// entries, of which the store has flushed three.
fn member(home: &Path) {
    let mut entries = vec![Raft::bootstrap_entry(&membership(&[0xa, 0xb]))];
    let commands = ["a", "b", "c", "d"].map(|key| (EntryKind::Command, put(key)));
    let change = (EntryKind::Membership, membership(&[0xa, 0xb, 0xc]).encode());
    for (index, (kind, data)) in (2..).zip(commands.into_iter().chain([change])) {
        entries.push(Entry { index: Index(index), term: Term(4), kind, data });
    }
    let own = Identity::without_bootstrap(Some(ClusterId(OLD.cluster)), NodeId(OLD.node), Some(0));
    let (folder, config) = (folder(home), config(home));
    boot::create(&folder, config.log(), OLD, entries[..1].to_vec()).unwrap();
    let (mut log, _) = Log::open(boot::log_folder(&folder), config.log(), OLD).unwrap();
    let hard_state = Some(HardState { term: Term(4), vote: Some(NodeId(0xa)) });
    log.append(&balsa_log::LogWrite { hard_state, reset: None, entries: &entries[1..] }).unwrap();
    log.append_marker().unwrap();
    identity::save(&folder, &own).unwrap();
    let mut store = store(home);
    store.apply_empty(1);
    store.apply(2, &entries[1].data).unwrap();
    store.apply(3, &entries[2].data).unwrap();
    store.flush().unwrap();
}

/// Records the start of a recovery in the data directory of `config`, without running any step.
fn begun(config: &Config) -> RecoveryJob<'_> {
    let work = RecoveryJob { repair: RepairDir { config, dir: folder(&config.data), file: RECOVERY } };
    let (found, successor) = work.inspect().unwrap();
    work.begin(&found, successor, None).unwrap();
    work
}

/// Asserts that the data directory boots as a single-node cluster with all writes from the old log.
fn check(home: &Path) -> Identity {
    let folder = folder(home);
    let config = config(home);
    assert_eq!(unfinished_command(&folder).unwrap(), None);
    let own = identity::load(&folder).unwrap().unwrap();
    assert!(own.begun && own.node != NodeId(OLD.node) && own.cluster != Some(ClusterId(OLD.cluster)));
    assert_eq!(own.slot, Some(0));
    let member = crate::membership::Member {
        cluster: own.cluster.unwrap(),
        node: own.node,
        slot: 0,
        peers: Vec::new(),
        to_begin: Vec::new(),
        clients: std::collections::BTreeMap::new(),
    };
    let engine = DiskRows::open(&home.join("state")).unwrap();
    let booted = boot::open(&folder, Arc::new(engine), &config.boot(&member, 1)).unwrap();
    assert_eq!(booted.raft.membership().voters, [own.node].into());
    assert_eq!(booted.clock.logged_ms(), STAMP_MS, "cluster time goes on");
    let store = booted.apply.store();
    assert!(store.position().revision >= 4 + REVISION_JUMP_MIN);
    assert!(store.applied_index() >= 6 + REVISION_JUMP_MIN);
    let view = store.reader().view();
    for key in ["a", "b", "c", "d"] {
        assert!(view.get(key.as_bytes()).unwrap().is_some(), "{key}");
    }
    let kept = DiskDir { path: home.join("recovered-000000000000000a"), ..folder };
    assert_eq!(identity::load(&kept).unwrap().map(|own| own.node), Some(NodeId(OLD.node)));
    assert!(Log::exists(&boot::log_folder(&kept)).unwrap());
    own
}

#[test]
fn a_dry_run_only_reports_and_a_confirmed_run_creates_the_cluster() {
    let home = tempfile::tempdir().unwrap();
    member(home.path());
    let config = config(home.path());
    let told = recover(&config, false, None).unwrap();
    assert_eq!((told.old_cluster, told.slot, told.new), (ClusterId(7), 0, None));
    assert_eq!((told.last, told.revision), ((Term(4), Index(6)), 4));
    assert_eq!(store(home.path()).applied_index(), 3, "a dry run must not change the store");
    assert_eq!(told.voters, [0xa, 0xb, 0xc].map(NodeId));
    assert_eq!(told.to_response().generation, 0);
    assert_eq!(told.others, [(1, "kv-1:3300".to_owned()), (2, "kv-2:3300".to_owned())]);
    let text = told.to_string();
    assert!(text.contains("term 4, index 6") && text.contains("Add --yes"), "{text}");

    let done = recover(&config, true, Some(0xfeed)).unwrap();
    let own = check(home.path());
    assert_eq!(own.cluster, Some(ClusterId(0xfeed)));
    assert_eq!(done.new, Some((own.cluster.unwrap(), own.node)));
    assert!(done.revision >= 4 + REVISION_JUMP_MIN);
    let again = recover(&config, false, None).unwrap().to_response();
    assert!(again.generation > 0 && again.voters.len() == 1, "it goes on in a later generation: {again:?}");
}

/// The member crashed after it installed a snapshot, but before it reset its log. Recovery must ignore the
/// old log, even its entries beyond the snapshot, because the cluster has overwritten them in a later term.
#[test]
fn an_installed_snapshot_supersedes_the_old_log() {
    for index in [4, 9] {
        let home = tempfile::tempdir().unwrap();
        member(home.path());
        let mut sender = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).unwrap();
        (1..=index).for_each(|index| drop(sender.apply(index, &put("new")).unwrap()));
        sender.flush().unwrap();
        let mut stage = ApplyStage::new(store(home.path()), folder(home.path()), 0);
        let (mut source, mut sink) = (sender.begin_snapshot(), stage.store().begin_install().unwrap());
        while let Some(chunk) = source.next_chunk(1_000).unwrap() {
            sink.add_chunk(&chunk).unwrap();
        }
        let membership = Arc::new(membership(&[0xa, 0xd]));
        let meta = SnapshotMeta { index: Index(index), term: Term(5), membership };
        assert!(stage.install(&meta, sink.stage().unwrap()).unwrap());
        drop(stage);

        let told = recover(&config(home.path()), false, None).unwrap();
        assert_eq!((told.last, told.revision), ((Term(5), Index(index)), index));
        assert_eq!(told.voters, [0xa, 0xd].map(NodeId));
        let done = recover(&config(home.path()), true, None).unwrap();
        assert_eq!((done.last.0, done.last.1.0), (Term(6), done.revision));
        assert!(done.revision >= index + REVISION_JUMP_MIN);
    }
}

#[test]
fn an_interrupted_recovery_can_be_set_aside() {
    for cut in 0..5 {
        let home = tempfile::tempdir().unwrap();
        member(home.path());
        let config = config(home.path());
        let work = begun(&config);
        for _ in 0..cut {
            let begun = work.begun().unwrap().unwrap();
            work.take_step(&begun).unwrap();
        }
        assert!(crate::restore::set_aside(home.path(), true).unwrap().is_some());
        assert_eq!(unfinished_command(&work.repair.dir).unwrap(), None, "after {cut} steps");
        assert!(identity::load(&work.repair.dir).unwrap().is_some_and(|own| own.is_joining()));
        assert!(!work.repair.has_log().unwrap() && !home.path().join("state").exists(), "after {cut} steps");
        assert!(matches!(recover(&config, false, None), Err(RepairError::Nothing(_))));
    }
}

#[test]
fn resumes_after_any_step_with_the_same_identity() {
    let steps = [
        RecoveryStep::ApplyLog,
        RecoveryStep::RevisionJump,
        RecoveryStep::MoveLog,
        RecoveryStep::MakeLog,
        RecoveryStep::Rename,
        RecoveryStep::End,
    ];
    for cut in 0..steps.len() {
        let home = tempfile::tempdir().unwrap();
        member(home.path());
        let config = config(home.path());
        let work = begun(&config);
        for step in &steps[..cut] {
            let begun = work.begun().unwrap().unwrap();
            assert_eq!(work.take_step(&begun).unwrap(), *step);
        }
        let begun = work.begun().unwrap().unwrap();
        assert!(
            unfinished_command(&work.repair.dir).unwrap().is_some(),
            "no node may start on it after {cut} steps"
        );
        let told = recover(&config, false, None).unwrap_err();
        assert!(told.to_string().contains("has not finished"), "{told}");
        assert!(
            matches!(&told, RepairError::Begun(left) if left.last == (Term(4), Index(6)) && left.voters.len() == 3),
            "{told:?}"
        );
        let done = recover(&config, true, None).unwrap();
        assert_eq!(done.new, Some(begun.successor.names()));
        assert_eq!(check(home.path()).node.0, begun.successor.new_node, "after {cut} steps");
    }
}

#[test]
fn unrecoverable_directories_are_rejected() {
    let home = tempfile::tempdir().unwrap();
    let rejection = |home: &Path| recover(&config(home), true, None).unwrap_err().to_string();
    assert!(rejection(home.path()).contains("no identity"));
    member(home.path());
    {
        let _node = DataDirLock::try_take(home.path()).unwrap();
        assert!(rejection(home.path()).contains("stop the node first"));
    }
    let own = identity::load(&folder(home.path())).unwrap().unwrap();
    std::fs::rename(home.path().join("identity.json"), home.path().join("i")).unwrap();
    let unnamed = recover(&config(home.path()), false, None).unwrap_err();
    assert!(
        matches!(&unnamed, RepairError::Rejected(why) if why.contains("a log but no identity")),
        "{unnamed}"
    );
    identity::save(&folder(home.path()), &Identity { removed: true, ..own.clone() }).unwrap();
    assert!(rejection(home.path()).contains("was removed from its cluster"));
    identity::save(&folder(home.path()), &Identity { begun: false, ..own }).unwrap();
    assert!(rejection(home.path()).contains("never a member"));
    std::fs::write(home.path().join("restoring.json"), "{}").unwrap();
    assert!(rejection(home.path()).contains("a restore into this data directory"));
}

#[test]
fn a_store_near_the_index_limit_has_no_successor() {
    let mut store = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).unwrap();
    store.apply(1, &put("a")).unwrap();
    let to = RevisionJump { applied_index: (1 << 53) - 2, revision: 1 << 52 };
    store.jump_to(to).unwrap();
    assert_eq!(store.revision_jump(0), None);
}

#[test]
fn the_plan_and_the_result_name_a_kept_history_whose_rule_is_only_in_the_log() {
    let home = tempfile::tempdir().unwrap();
    let config = config(home.path());
    member(home.path());

    let rule = Some(PrefixRule { keep_history_bytes: Some(1024), ..PrefixRule::default() });
    let entries = [
        (7, Operation::SetFeatureLevel(SetFeatureLevel { level: balsa_store::PREFIXES_LEVEL })),
        (8, Operation::PutPrefixRule(PutPrefixRule { prefix: "shop/".into(), rule })),
    ]
    .map(|(index, operation)| {
        let data = stamp(encode(&Command::of(operation)), STAMP_MS);
        Entry { index: Index(index), term: Term(4), kind: EntryKind::Command, data }
    });
    let (mut log, _) = Log::open(boot::log_folder(&folder(home.path())), config.log(), OLD).unwrap();
    log.append(&balsa_log::LogWrite { hard_state: None, reset: None, entries: &entries }).unwrap();
    log.append_marker().unwrap();
    drop(log);

    for confirmed in [false, true] {
        let report = recover(&config, confirmed, None).unwrap().to_string();
        assert!(report.contains("discards the kept history of `shop/`"), "{report}");
    }
}
