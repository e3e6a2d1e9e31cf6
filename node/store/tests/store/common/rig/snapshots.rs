//! Test rig actions in which the store under test receives a snapshot, or is restored from a backup.

use balsa_store::RevisionJump;

use super::{Disk, Rig, Step, catch_up};

impl<D: Disk> Rig<D> {
    /// Receives a snapshot that is one entry ahead of the store, without installing it.
    fn stage_snapshot(&mut self) {
        catch_up(&mut self.leader, &self.log);
        // The sending store keeps this extra entry, so the test rig's log must get the entry too before
        // anything else is applied.
        self.leader.apply_empty(self.log.len() as u64 + 1);
        self.leader.flush().unwrap();
        let mut source = self.leader.begin_snapshot();
        let mut sink = self.store().begin_install().unwrap();
        while let Some(chunk) = source.next_chunk(4096).unwrap() {
            sink.add_chunk(&chunk).unwrap();
        }
        self.staged = Some(sink.stage().unwrap());
    }

    /// Receives a snapshot and leaves it uninstalled. A crash leaves its files behind.
    pub(crate) fn begin_snapshot(&mut self) {
        self.stage_snapshot();
        self.step(Step::ApplyEmpty);
    }

    /// Receives a snapshot and discards it.
    pub(crate) fn abort_snapshot(&mut self) {
        self.begin_snapshot();
        self.staged = None;
    }

    /// Receives a snapshot and installs it. Views of the old state stay readable.
    pub(crate) fn install_snapshot(&mut self) {
        self.stage_snapshot();
        self.log.push(None);
        self.unflushed.apply_empty(self.log.len() as u64);
        let (mut store, staged) = (self.store.take().unwrap(), self.staged.take().unwrap());
        store.install_snapshot(staged).unwrap();
        assert_eq!(store.durable_index(), self.log.len() as u64);
        self.job = None;
        self.replay(store);
        self.check_published();
    }

    /// Installs a backup in a new directory and continues as a new cluster, as `balsa restore` does.
    pub(crate) fn restore(&mut self) {
        self.step(Step::Flush);
        self.store().flush().unwrap();
        self.transfer(4096);
        catch_up(&mut self.leader, &self.log);
        self.log.push(None);
        let to = RevisionJump { applied_index: self.log.len() as u64, revision: self.model.revision + 1 };
        let mut store = self.store.take().unwrap();
        for store in [&mut store, &mut self.leader, &mut self.unflushed] {
            store.jump_to(to).unwrap();
        }
        self.model.revision = to.revision;
        self.model.compacted = to.revision;
        for lease in self.model.leases.values_mut().filter(|lease| !lease.ended) {
            lease.deadline_ms = self.model.time_ms + lease.ttl_ms;
        }
        self.replay(store);
        self.check_published();
    }
}
