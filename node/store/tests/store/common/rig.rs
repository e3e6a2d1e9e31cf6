//! Drives a store and its model together, with crashes, flushes and snapshots between the entries.

mod snapshots;

use super::compare::{check_leases, check_view};
use super::histories::Step;
use super::prefixes::check_quotas;
use super::text;
use std::sync::Arc;

use balsa_store::command::{
    self, Command, CommandResult, EtcdOp, EtcdOpKind, EtcdPut, Operation, Reply, RequestId, TxnOpKind,
    TxnTest,
};
use balsa_store::model::Model;
use balsa_store::row_store::RowStore;
use balsa_store::{FlushJob, LockStatus, MemoryRows, StagedSnapshot, Store, StoreConfig, View};
use bytes::Bytes;

/// The storage of the test rig, with its behaviour on power failure.
pub(crate) trait Disk {
    /// Opens the row store, as after a restart.
    fn open(&mut self) -> Arc<dyn RowStore>;
    /// Records the state that [`Disk::crash`] returns to. Called while the row store is still open.
    fn freeze(&mut self) {}
    /// Simulates a power failure. All handles to the row store have already been dropped.
    fn crash(&mut self);
    /// Creates the empty disk of another node.
    fn blank(&mut self) -> Self;
}

pub(crate) struct MemoryDisk(pub(crate) MemoryRows);

impl Disk for MemoryDisk {
    fn open(&mut self) -> Arc<dyn RowStore> {
        Arc::new(self.0.clone())
    }

    fn crash(&mut self) {
        self.0.crash();
    }

    fn blank(&mut self) -> Self {
        MemoryDisk(MemoryRows::new())
    }
}

/// A test rig: the store under test, its reference model, and a second store that never flushes.
pub(crate) struct Rig<D: Disk> {
    config: StoreConfig,
    disk: D,
    log: Vec<Option<Bytes>>,
    pub(crate) store: Option<Store>,
    job: Option<FlushJob>,
    pub(crate) model: Model,
    published: Model,
    unflushed: Store,
    /// The store that sends snapshots to the store under test. It catches up with the log only when it sends
    /// one.
    leader: Store,
    /// A snapshot that has been received, but not installed.
    staged: Option<StagedSnapshot>,
    sessions: Vec<u64>,
    leases: Vec<u64>,
    tokens: Vec<u64>,
    /// The ID of the first password that each user presented.
    first_passwords: std::collections::BTreeMap<String, String>,
    held: Vec<(View, Model)>,
}

impl Rig<MemoryDisk> {
    pub(crate) fn at_level(config: StoreConfig, level: u32) -> Self {
        let mut rig = Rig::new(config, MemoryDisk(MemoryRows::new()));
        rig.run(Operation::SetFeatureLevel(command::SetFeatureLevel { level }));
        rig
    }
}

impl<D: Disk> Rig<D> {
    pub(crate) fn new(config: StoreConfig, mut disk: D) -> Self {
        let store = Store::open(disk.open(), config.clone()).unwrap();
        let model = Model::new(config.clone());
        let unflushed = Store::open(Arc::new(MemoryRows::new()), config.clone()).unwrap();
        let leader = Store::open(Arc::new(MemoryRows::new()), config.clone()).unwrap();
        Rig {
            config,
            disk,
            log: Vec::new(),
            store: Some(store),
            job: None,
            published: model.clone(),
            model,
            unflushed,
            leader,
            staged: None,
            sessions: Vec::new(),
            leases: Vec::new(),
            tokens: Vec::new(),
            first_passwords: Default::default(),
            held: Vec::new(),
        }
    }

    pub(crate) fn store(&mut self) -> &mut Store {
        self.store.as_mut().unwrap()
    }

    pub(crate) fn run(&mut self, operation: Operation) -> CommandResult {
        self.apply(0, &Command::of(operation)).result.unwrap()
    }

    /// Publishes the applied state, and returns a view of it.
    pub(crate) fn view(&mut self) -> View {
        self.store().publish();
        self.published = self.model.clone();
        self.store().reader().view()
    }

    pub(crate) fn step(&mut self, step: Step) {
        match step {
            Step::Apply { after_ms, mut command } => {
                if let Some(RequestId::Session(id)) = &mut command.request {
                    // Replace the session's position (newest first) with its real number, or with a number
                    // that never existed.
                    id.session = self.sessions.iter().rev().nth(id.session as usize).copied().unwrap_or(9999);
                }
                self.name_leases(&mut command);
                if let Some(caller) = command.caller.as_mut().filter(|caller| caller.judged_at > 0) {
                    caller.judged_at = self.model.access;
                }
                self.apply(after_ms, &command);
            }
            Step::ApplyEmpty => {
                self.log.push(None);
                let index = self.log.len() as u64;
                self.store().apply_empty(index);
                self.unflushed.apply_empty(index);
            }
            Step::Publish => check_quotas(&self.view(), &self.model),
            Step::Hold => {
                let view = self.store().reader().view();
                self.held.push((view, self.published.clone()));
                if self.held.len() > 3 {
                    self.held.remove(0);
                }
            }
            Step::Rotate => {
                if self.job.is_none() {
                    self.job = self.store().force_rotate();
                }
            }
            Step::Flush => {
                if let Some(job) = self.job.take() {
                    let index = job.run().unwrap();
                    self.store().handle_flushed(index).unwrap();
                    assert_eq!(self.store().durable_index(), index);
                }
            }
            Step::FlushAndCrash => {
                if let Some(job) = self.job.take() {
                    job.run().unwrap();
                }
                self.crash();
            }
            Step::Crash => self.crash(),
            Step::Transfer { chunk_bytes } => self.transfer(chunk_bytes),
        }
        self.check_published();
    }

    /// Applies a command to the stores and the model, and compares their results.
    pub(crate) fn apply(&mut self, after_ms: u64, command: &Command) -> Reply {
        let time_ms = self.model.time_ms + after_ms;
        // The wall clock jitters, is sometimes a day ahead, and is sometimes missing.
        let noise = (time_ms + self.log.len() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let unix_ms = (!noise.is_multiple_of(53))
            .then_some(time_ms + noise % 500 + if noise.is_multiple_of(41) { 86_400_000 } else { 0 });
        let provenance = Some(command::Provenance {
            reverts: None,
            unix_ms,
            author: noise.is_multiple_of(7).then(|| "root as ops".into()),
        });
        let command = &Command { provenance, ..command.clone() };
        let entry = command::stamp(command::encode(command), time_ms);
        self.log.push(Some(Bytes::copy_from_slice(&entry)));
        let index = self.log.len() as u64;
        let wanted = self.model.apply(index, time_ms, command);
        let before = self.standings(index);
        self.store().take_changed_lock_requests();
        let reply = self.store().apply(index, &entry).unwrap();
        let moved = self.store().take_changed_lock_requests();
        for (after, before) in self.standings(index).into_iter().zip(before) {
            assert!(after == before || moved.contains(&after.0), "whoever waits sleeps on: {after:?}");
        }
        assert_eq!(reply, wanted, "entry {index}: {command:?}");
        let other = self.unflushed.apply(index, &entry).unwrap();
        assert_eq!(other, wanted, "entry {index} without flushes: {command:?}");
        assert!(entry.is_unique(), "a part of entry {index} keeps all of it in memory");
        match &reply.result {
            Some(CommandResult::SessionOpened(opened)) if !reply.replayed => {
                self.sessions.push(opened.session)
            }
            Some(CommandResult::Put(_)) if !reply.replayed && gives_lease(command) => self.leases.push(index),
            Some(CommandResult::LeaseActive(lasts)) => self.leases.push(lasts.lease),
            Some(CommandResult::LockQueued(place)) => {
                self.leases.push(place.lease);
                self.tokens.push(place.token);
            }
            _ => {}
        }
        self.check_applied();
        reply
    }

    /// Returns the status of every lock request so far, and of the request that this entry may create.
    fn standings(&self, index: u64) -> Vec<(u64, [LockStatus; 2])> {
        let view = self.store.as_ref().unwrap().reader().view();
        let standing = |token| ["lock", "lock/a"].map(|name| view.lock_standing(&text(name), token));
        self.tokens.iter().copied().chain([index]).map(|token| (token, standing(token))).collect()
    }

    /// Replaces the command's placeholder numbers with real leases and lock tokens: 1 is the newest, 2 the
    /// second newest. Does the same for the IDs of passwords.
    fn name_leases(&mut self, command: &mut Command) {
        if let Some(caller) = command.caller.as_mut().filter(|caller| caller.token.ends_with("password"))
            && let Some(user) = self.model.users.get(&caller.name)
        {
            let first = self.first_passwords.entry(caller.name.clone()).or_insert_with(|| user.password_id());
            caller.token = if caller.token == "password" { user.password_id() } else { first.clone() };
        }
        let newest = |of: &[u64], nth: u64| match nth {
            0 => 0,
            nth => of.iter().rev().nth(nth as usize - 1).copied().unwrap_or(9999),
        };
        let lease = |number: &mut u64| *number = newest(&self.leases, *number);
        let token = |number: &mut u64| *number = newest(&self.tokens, *number);
        match &mut command.operation {
            Some(Operation::Put(put)) => lease(&mut put.lease),
            Some(Operation::KeepLease(keep)) => lease(&mut keep.lease),
            Some(Operation::KeepLeases(keep)) => keep.leases.iter_mut().for_each(lease),
            Some(Operation::RevokeLease(revoke)) => lease(&mut revoke.lease),
            Some(Operation::AcquireLock(asked)) => lease(&mut asked.lease),
            Some(Operation::ReleaseLock(release)) => token(&mut release.token),
            Some(Operation::Txn(txn)) => {
                for condition in &mut txn.conditions {
                    if let Some(TxnTest::Lock(of_lock)) = &mut condition.test {
                        token(of_lock);
                    }
                }
                for op in txn.then.iter_mut().chain(&mut txn.otherwise) {
                    if let Some(TxnOpKind::Put(put)) = &mut op.kind {
                        lease(&mut put.lease);
                    }
                }
            }
            Some(Operation::Bulk(bulk)) => {
                for change in &mut bulk.changes {
                    let current = self.model.keys.get(&change.key).map_or(0, |value| value.revision);
                    change.revision = current.abs_diff(change.revision);
                }
                if let Some(unchanged) = &mut bulk.unchanged {
                    unchanged.since = self.model.revision.abs_diff(unchanged.since);
                }
            }
            Some(Operation::CompactKept(compact)) => {
                let mut all = self.model.prefixes.values().filter_map(|state| state.kept);
                compact.id = all.nth(compact.id as usize).map_or(0, |(id, _)| id);
            }
            Some(Operation::PutUser(put)) => put.if_access = put.if_access.map(|off| self.model.access + off),
            Some(Operation::EtcdTxn(steps)) => each_put(&mut steps.steps, &|put| lease(&mut put.lease)),
            _ => {}
        }
    }

    /// Checks everything that the store reports without reading keys.
    fn check_applied(&self) {
        let store = self.store.as_ref().unwrap();
        let position = store.position();
        assert_eq!(position, self.unflushed.position());
        assert_eq!(position.revision, self.model.revision);
        assert_eq!(position.compacted, self.model.compacted);
        assert_eq!(store.time_ms(), self.model.time_ms);
        assert_eq!(store.feature_level(), self.model.feature_level);
        assert_eq!(position.access, self.model.access);
        assert_eq!(store.applied_index(), self.log.len() as u64);
        check_leases(store, &self.model, self.published.cleared);
    }

    /// Checks that readers see the published state, and nothing newer.
    fn check_published(&self) {
        check_view(&self.store.as_ref().unwrap().reader().view(), &self.published);
        for (view, model) in &self.held {
            check_view(view, model);
        }
    }

    fn crash(&mut self) {
        self.disk.freeze();
        let durable = self.stop();
        self.disk.crash();
        self.start(durable);
    }

    /// Flushes, closes and reopens the store, as a graceful restart does. Also checks rewinds, which need a
    /// flushed store.
    pub(crate) fn restart(&mut self) {
        self.step(Step::Flush);
        self.store().flush().unwrap();
        if self.store().applied_index() > 0 {
            super::recovery::check_rewinds(&self.store().reader().view(), &self.model);
        }
        let durable = self.stop();
        self.start(durable);
    }

    /// Sweeps all garbage and trims the kept histories, as a leader would. Checks that they then fit their
    /// budgets.
    pub(crate) fn settle(&mut self) {
        self.step(Step::Flush);
        loop {
            self.step(Step::Publish);
            self.step(Step::Rotate);
            match self.store().leader_hints().trim {
                _ if self.job.is_some() => self.step(Step::Flush),
                Some(trim) => drop(self.apply(0, &Command::of(Operation::CompactKept(trim)))),
                None => break,
            }
        }
        let view = self.store().reader().view();
        for (prefix, kept) in view.prefix_rules().kept() {
            assert!(
                Some(view.kept_bytes(kept)) <= self.model.prefixes[prefix].rule.keep_history_bytes,
                "{prefix:?}"
            );
        }
    }

    /// Closes the store, and returns its durable index.
    fn stop(&mut self) -> u64 {
        self.job = None;
        self.staged = None;
        self.held.clear();
        self.store.take().unwrap().durable_index()
    }

    fn start(&mut self, durable: u64) {
        let store = Store::open(self.disk.open(), self.config.clone()).unwrap();
        // Check the reopened store's applied index before replaying the log, because the replay would hide
        // lost rows. A real log has already released the durable entries.
        assert!(store.applied_index() >= durable, "durable entries are lost");
        self.replay(store);
    }

    /// Applies the part of the log that the store does not have yet.
    fn replay(&mut self, mut store: Store) {
        catch_up(&mut store, &self.log);
        store.publish();
        check_quotas(&store.reader().view(), &self.model);
        self.store = Some(store);
        self.published = self.model.clone();
        self.check_applied();
    }

    fn transfer(&mut self, chunk_bytes: usize) {
        let mut blank = self.disk.blank();
        let mut other = Store::open(blank.open(), self.config.clone()).unwrap();
        let mut source = self.store().begin_snapshot();
        if source.index() == 0 {
            return;
        }
        let mut sink = other.begin_install().unwrap();
        while let Some(chunk) = source.next_chunk(chunk_bytes).unwrap() {
            sink.add_chunk(&chunk).unwrap();
        }
        other.install_snapshot(sink.stage().unwrap()).unwrap();
        assert_eq!(other.position(), source.position());
        assert_eq!(other.durable_index(), source.index());
        self.stop();
        self.disk = blank;
        self.replay(other);
    }
}

fn catch_up(store: &mut Store, log: &[Option<Bytes>]) {
    for (at, entry) in log.iter().enumerate().skip(store.applied_index() as usize) {
        match entry {
            Some(entry) => drop(store.apply(at as u64 + 1, entry).unwrap()),
            None => store.apply_empty(at as u64 + 1),
        }
    }
}

fn gives_lease(command: &Command) -> bool {
    matches!(&command.operation, Some(Operation::Put(put)) if put.ttl_ms != 0)
}

fn each_put(steps: &mut [EtcdOp], change: &impl Fn(&mut EtcdPut)) {
    for step in steps {
        match &mut step.kind {
            Some(EtcdOpKind::Put(put)) => change(put),
            Some(EtcdOpKind::Choose(choice)) => {
                each_put(&mut choice.then, change);
                each_put(&mut choice.otherwise, change);
            }
            _ => {}
        }
    }
}
