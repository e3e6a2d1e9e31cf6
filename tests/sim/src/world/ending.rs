//! The end of a run: the faults stop, and a random quorum is healed and must make progress. Then the rest is healed, and all
//! nodes must agree.

use super::*;
use balsa_store::command::{Operation, Put};

/// The clients that have completed something since the faults ended.
#[derive(Debug, Default)]
pub(super) struct GotOn {
    /// Only operations from this number on count; `None`: the faults have not ended.
    since: Option<u64>,
    /// Clients that have written.
    wrote: BTreeSet<usize>,
    /// Clients that have read something that an earlier leader could not have shown.
    read: BTreeSet<usize>,
}

impl GotOn {
    /// The log has decided a client's write, even if only by refusing it because the reply table is full.
    pub(super) fn wrote(&mut self, client: usize, operation: u64) {
        if self.since.is_some_and(|since| operation >= since) {
            self.wrote.insert(client);
        }
    }

    /// A client's linearizable read was served.
    pub(super) fn read(&mut self, client: usize, operation: u64) {
        if self.since.is_some_and(|since| operation >= since) {
            self.read.insert(client);
        }
    }

    /// What a client still has to complete. Nothing that the cluster may have to refuse: a node that is down can delay a new
    /// feature level.
    pub(super) fn wanted(&self, client: usize, operation: u64) -> Option<Ask> {
        self.since?;
        let key = Bytes::from_static(b"key/0");
        Some(match self.read.contains(&client) {
            false => Ask::Read(key),
            true => {
                let value = Bytes::from(format!("{operation} healed"));
                Ask::Write(Operation::Put(Put { key, value, ..Put::default() }))
            }
        })
    }

    /// Whether a client has completed everything, and leaves the cluster to the others.
    pub(super) fn is_done(&self, client: usize) -> bool {
        self.wrote.contains(&client) && self.read.contains(&client)
    }
}

impl World {
    /// Ends the faults and repairs everything, but keeps some nodes down that a quorum does not need.
    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        self.calm = true;
        self.all_doomed = None;
        self.trace.line(self.now, format_args!("the faults end"));
        self.network.heal();
        self.uneasy = true;
        self.network.weather = Weather::fair();
        self.failing.clear();
        for place in 0..self.nodes.len() {
            self.nodes[place].paused_until = 0;
            self.nodes[place].disk_delay = self.settings.disk_delay;
            self.nodes[place].free_disk();
            self.nodes[place].doomed = None;
            self.nodes[place].disk.clear_faults();
            self.nodes[place].state.heal();
            if self.random.chance(500) && self.may_be_absent(place) {
                self.trace.line(self.now, format_args!("node {place} stays down"));
                let power = self.random.chance(500);
                self.take_down(place, power, 0)?;
                self.absent.insert(place);
            }
        }
        if !self.absent.is_empty() {
            self.report.saw("only a quorum healed");
        }
        (0..self.nodes.len()).try_for_each(|place| self.start_if_down(place))
    }

    /// Heals the remaining nodes.
    pub(super) fn heal_rest(&mut self) -> Result<(), Violation> {
        self.absent.clear();
        self.trace.line(self.now, format_args!("all nodes may run"));
        (0..self.nodes.len()).try_for_each(|place| self.start_if_down(place))
    }

    /// Whether every set of voters that may have to decide still has a quorum without this node, the nodes that are already
    /// absent, and those whose disks are lost or corrupted.
    fn may_be_absent(&self, place: Place) -> bool {
        let absent = self.absent.iter().chain([&place]).map(|place| self.nodes[*place].id);
        let absent: BTreeSet<NodeId> = absent.collect();
        self.nodes[place].standing == Standing::Running && self.survive_without(&absent)
    }

    /// Liveness: each client must complete a write and a linearizable read that it starts now.
    pub(super) fn must_progress(&mut self) -> Result<(), Violation> {
        let deadline = self.now + HEALED_WITHIN;
        self.got_on = GotOn { since: Some(self.next_operation), ..GotOn::default() };
        self.rush(HEALED_WITHIN);
        while !(0..self.clients.len()).all(|client| self.got_on.is_done(client)) {
            if self.now > deadline {
                return Err(Violation(format!(
                    "no progress within {} s after the end of the faults: of {} clients, only {:?} wrote and {:?} read",
                    HEALED_WITHIN / SECOND,
                    self.clients.len(),
                    self.got_on.wrote,
                    self.got_on.read
                )));
            }
            self.step()?;
        }
        Ok(())
    }

    /// Requires that the log decides at least one write that a client starts from now on.
    pub(super) fn must_commit(&mut self, timeout: Micros) -> Result<(), Violation> {
        let deadline = self.now + timeout;
        self.quiet = false;
        self.got_on = GotOn { since: Some(self.next_operation), ..GotOn::default() };
        self.rush(timeout);
        while self.got_on.wrote.is_empty() {
            if self.now > deadline {
                return Err(Violation(format!("no write was committed within {} s", timeout / SECOND)));
            }
            self.step()?;
        }
        Ok(())
    }

    /// Once nothing happens any more, all nodes must have the same state as the model.
    pub(super) fn must_agree(&mut self) -> Result<(), Violation> {
        let deadline = self.now + AGREED_WITHIN;
        self.quiet = true;
        loop {
            self.tidy_up()?;
            let committed = self.oracle.committed_index();
            let membership = &self.oracle.membership.1;
            let applied = |node: &SimNode| match &node.process {
                Some(process) => process.writer.store().applied_index() == committed,
                None => !membership.is_member(node.id),
            };
            let idle = self.clients.iter().all(|client| client.under_way.is_none());
            if idle && self.is_settled() && self.nodes.iter().all(applied) {
                break;
            }
            if self.now > deadline {
                let states: Vec<String> = self
                    .nodes
                    .iter()
                    .map(|node| match &node.process {
                        Some(process) => format!("{:?}", process.engine.raft().status()),
                        None => format!("{}: {:?}, down", node.id, node.standing),
                    })
                    .collect();
                return Err(Violation(format!("the nodes do not converge at {committed}: {states:#?}")));
            }
            self.step()?;
        }
        for place in 0..self.nodes.len() {
            let Some(process) = &self.nodes[place].process else { continue };
            let view = process.reader.view();
            self.oracle.all_values_are_right(&view)?;
            self.check_applied(place)?;
        }
        self.watchers_must_agree()
    }
}
