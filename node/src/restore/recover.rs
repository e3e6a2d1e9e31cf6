//! Disaster recovery after permanent quorum loss: turns one surviving member's data into a new single-node
//! cluster.
//!
//! Every entry in the member's log is applied, even if the member does not know that it is committed. An
//! acknowledged write is stored on a majority, but a survivor may not have learned that yet. Writes that only
//! the lost members had are lost.
//!
//! The new cluster gets a new cluster ID and node ID, so old members that come back cannot connect to it. Its
//! revision and log index jump above the old ones ([`balsa_store::RevisionJump`]), so no revision is used by
//! both clusters.
//!
//! The steps run in this order:
//!
//! ```text
//! recovering.json    records the new IDs; while it exists, no node starts in this directory
//! store              the whole log is applied, then the revision jump; both are made durable
//! log, identity.json ──moved, copied──▶ recovered-ID/   kept for inspection
//! log                created; starts after the revision jump, with a single-node membership
//! identity.json      replaced by the new identity
//! recovering.json    deleted
//! ```
//! The next step is derived from the files on disk ([`next_step`]), so a rerun finishes an interrupted
//! recovery.

use super::successor::{JumpRecord, RepairDir, Successor};
use super::{RepairError, clock, kept_history, now_ms};
use crate::config::Config;
use crate::data_dir::DataDirLock;
use crate::data_dir::identity::{self, Identity, hex_id};
use crate::data_dir::repair_work::{RECOVERY, unfinished_command};
use balsa_backup::{Ancestry, origin};
use balsa_engine::directory::Directory;
use balsa_engine::stages::apply_stage::replay_entry;
use balsa_engine::stages::boot::{self, BootError};
use balsa_engine::status::ClusterId;
use balsa_log::{DiskDir, Log, LogIdentity, RealDisk, Recovered};
use balsa_raft::membership::Membership;
use balsa_raft::{EntryKind, Index, NodeId, Term};
use balsa_store::{RevisionJump, Store};
use balsa_wire::repair::RecoveryAnswer;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// Name prefix of the directory that keeps a recovered member's old log. The member's old node ID follows.
pub(super) const PREFIX: &str = "recovered-";

/// The contents of `recovering.json`, which describes a recovery in progress.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct RecoveryRecord {
    #[serde(with = "hex_id")]
    old_cluster: u64,
    #[serde(with = "hex_id")]
    old_node: u64,
    #[serde(flatten)]
    successor: Successor,
    /// Term and index of the last entry in the surviving member's log before the recovery.
    #[serde(default)]
    last: (u64, u64),
    /// The store's revision after applying the surviving member's whole log.
    #[serde(default)]
    revision: u64,
    /// The voters of the cluster that lost its quorum.
    #[serde(default)]
    voters: Vec<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    history_warning: Option<String>,
    /// The recovered cluster's starting log index and revision. `None` until the surviving member's whole log
    /// has been applied.
    #[serde(rename = "leap")]
    jump: Option<JumpRecord>,
}

/// The report of a recovery or of its dry run: the surviving member's state, and the new cluster if one was
/// created.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovery {
    /// The cluster that lost its quorum.
    pub old_cluster: ClusterId,
    /// The surviving member that provides the new cluster's data.
    pub old_node: NodeId,
    /// The surviving member's slot in the old cluster.
    pub slot: u32,
    /// Term and index of the member's last log entry. Among several survivors, the one with the highest term,
    /// then the highest index, has the most data.
    pub last: (Term, Index),
    /// The store's revision after the member's whole log is applied.
    pub revision: u64,
    /// The voters in the last membership entry of the member's log.
    pub voters: Vec<NodeId>,
    /// The outgoing voters, if the log ends in a joint consensus configuration.
    pub outgoing: Vec<NodeId>,
    /// The member slots and peer addresses of the old cluster's other members, which the recovery abandons.
    pub others: Vec<(u32, String)>,
    /// The new cluster ID and node ID, or `None` for a dry run.
    pub new: Option<(ClusterId, NodeId)>,
    /// A warning if this machine's clock cannot be correct.
    pub clock_warning: Option<String>,
    /// A warning if prefixes lose their kept history.
    pub history_warning: Option<String>,
}

impl Recovery {
    /// Converts the recovery report to its JSON form, for `--json`.
    pub fn to_response(&self) -> RecoveryAnswer {
        RecoveryAnswer {
            cluster: self.old_cluster.to_string(),
            node: self.old_node.to_string(),
            slot: self.slot,
            last_term: self.last.0.0,
            last_index: self.last.1.0,
            revision: self.revision,
            generation: RevisionJump::generation(self.last.1.0),
            voters: self.voters.iter().map(ToString::to_string).collect(),
            outgoing: self.outgoing.iter().map(ToString::to_string).collect(),
            new_cluster: self.new.map(|(cluster, _)| cluster.to_string()),
            new_node: self.new.map(|(_, node)| node.to_string()),
        }
    }
}

impl fmt::Display for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Recovery { old_cluster, old_node, slot, last: (term, index), revision, others, new, .. } = self;
        writeln!(f, "cluster       {old_cluster}")?;
        writeln!(f, "member        {old_node}, slot {slot}")?;
        if let Some((cluster, node)) = new {
            writeln!(f, "recovered as  cluster {cluster}, node {node}, a cluster of one")?;
        }
        writeln!(f, "last entry    term {term}, index {index}, state at revision {revision}")?;
        for (slot, address) in others {
            writeln!(f, "excludes      slot {slot} at {address}")?;
        }
        if let Some(warning) = &self.history_warning {
            writeln!(f, "history       {warning}")?;
        }

        match new {
            Some(_) => {
                write!(
                    f,
                    "Recovered. The revision has jumped, so that none is used twice. Run `balsa-node set-aside` \
                     on the other members' directories. Then start this node, and \
                     start the others with `--join http://THIS-NODE:PORT`."
                )
            }
            None => write!(
                f,
                "Nothing was done. Recover the survivor whose last entry has the highest term, then index, and \
                 only if no quorum can come back: writes that only the other members have will be lost. \
                 Volumes that were restored from snapshots always need a recovery, or they would issue revisions \
                 and fencing tokens again. Add --yes to do it."
            ),
        }
    }
}

/// The recovery steps that are complete, according to the files on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct CompletedSteps {
    /// The surviving member's log has been applied, and the recovered cluster's starting log index and
    /// revision are recorded.
    jump_known: bool,
    /// The store has advanced to the new cluster's starting index and revision.
    jumped: bool,
    /// The surviving member's old log has been moved to the `recovered-ID` directory.
    log_moved: bool,
    /// The data directory contains a log.
    has_log: bool,
    /// The identity file holds the new cluster ID and node ID.
    renamed: bool,
}

/// A step of a recovery, in order of execution.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RecoveryStep {
    ApplyLog,
    RevisionJump,
    MoveLog,
    MakeLog,
    Rename,
    End,
}

fn next_step(completed: CompletedSteps) -> RecoveryStep {
    match completed {
        CompletedSteps { jump_known: false, .. } => RecoveryStep::ApplyLog,
        CompletedSteps { jumped: false, .. } => RecoveryStep::RevisionJump,
        CompletedSteps { log_moved: false, .. } => RecoveryStep::MoveLog,
        CompletedSteps { has_log: false, .. } => RecoveryStep::MakeLog,
        CompletedSteps { renamed: false, .. } => RecoveryStep::Rename,
        CompletedSteps { renamed: true, .. } => RecoveryStep::End,
    }
}

/// Recovers the member in the data directory of `config`, or finishes an interrupted recovery. Without
/// `confirmed`, only reports what would be done. `new_cluster` sets the ID of the new cluster, which is
/// otherwise random.
pub fn recover(config: &Config, confirmed: bool, new_cluster: Option<u64>) -> Result<Recovery, RepairError> {
    if matches!(config.data.try_exists(), Ok(false)) {
        return Err(RepairError::Nothing(format!("there is no directory {}", config.data.display())));
    }
    let _lock = DataDirLock::try_take(&config.data)?;
    let dir = DiskDir { disk: Arc::new(RealDisk), path: config.data.clone() };
    let job = RecoveryJob { repair: RepairDir { config, dir, file: RECOVERY } };

    // Resume the recovery that the directory records, or record a new one.
    let clock_warning = match job.begun()? {
        Some(begun) if !confirmed => return Err(RepairError::Begun(Box::new(job.report_unfinished(&begun)))),
        Some(begun) => job.renew_jump(begun)?,
        None => {
            let (report, successor) = job.inspect()?;
            if !confirmed {
                return Ok(report);
            }
            job.begin(&report, successor, new_cluster)?;
            report.clock_warning
        }
    };

    // The record is read again for each step, because a step may have changed it.
    while let Some(begun) = job.begun()? {
        if job.take_step(&begun)? == RecoveryStep::End {
            return Ok(Recovery { clock_warning, ..job.report_finished(&begun) });
        }
    }
    Err(RepairError::Rejected(format!("{RECOVERY} disappeared during the recovery")))
}

/// Returns the store of a stopped member or of set-aside data, with the whole log applied in memory. The
/// caller must hold the directory's lock.
pub(super) fn replayed_store(config: &Config) -> Result<Store, RepairError> {
    let dir = DiskDir { disk: Arc::new(RealDisk), path: config.data.clone() };
    let log_identity =
        identity::load(&dir)?.and_then(|own| Some(LogIdentity { cluster: own.cluster?.0, node: own.node.0 }));
    let log_identity = log_identity
        .ok_or_else(|| RepairError::Nothing("this node was never a member of a cluster".into()))?;

    let job = RecoveryJob { repair: RepairDir { config, dir, file: RECOVERY } };
    let (recovered, mut store) = job.open(log_identity)?;
    for entry in &recovered.entries {
        replay_entry(&mut store, entry)?;
    }
    store.publish();
    Ok(store)
}

/// The steps of a recovery in one data directory.
struct RecoveryJob<'a> {
    repair: RepairDir<'a>,
}

impl RecoveryJob<'_> {
    fn begun(&self) -> Result<Option<RecoveryRecord>, RepairError> {
        self.repair.begun()
    }

    /// Inspects the data directory without changing it. Returns the dry-run report and the new cluster's
    /// node.
    fn inspect(&self) -> Result<(Recovery, Successor), RepairError> {
        let (old_cluster, own) = self.load_survivor()?;
        let (recovered, mut store) = self.open(LogIdentity { cluster: old_cluster.0, node: own.node.0 })?;
        let (membership, directory) = last_membership(&recovered)?;
        let Some(member) = directory.get(own.node).cloned() else {
            return Err(RepairError::Nothing("this node's log does not list it as a member".into()));
        };
        let last = recovered
            .entries
            .last()
            .map_or((recovered.start.term, recovered.start.index), |entry| (entry.term, entry.index));

        // The store on disk lags behind the log. Applying the remaining entries without a flush changes only
        // memory, so the dry run writes nothing.
        for entry in &recovered.entries {
            replay_entry(&mut store, entry)?;
        }
        store.publish();

        let others = directory.members.iter().filter(|other| other.id != own.node.0);
        let report = Recovery {
            old_cluster,
            old_node: own.node,
            slot: member.slot,
            last,
            revision: store.position().revision,
            voters: membership.voters.iter().copied().collect(),
            outgoing: membership.outgoing.iter().copied().collect(),
            others: others.map(|other| (other.slot, other.peer_address.clone())).collect(),
            new: None,
            clock_warning: clock::warning(&store.position(), None),
            history_warning: kept_history::warning_for(&store),
        };

        // The origin gets its revision once the log has been applied.
        let old_ancestry = Ancestry::decode(directory.ancestors, &directory.origins);
        let ancestry = old_ancestry.child(origin(&old_cluster.to_string(), 0, now_ms()));
        Ok((report, Successor::mint(member.slot, member.peer_address, member.client_address, ancestry)))
    }

    /// Returns the cluster and the identity of the directory's member. Fails if its data cannot be recovered.
    fn load_survivor(&self) -> Result<(ClusterId, Identity), RepairError> {
        let dir = &self.repair.dir;
        if unfinished_command(dir)?.is_some() {
            return Err(RepairError::Restoring);
        }

        let Some(own) = identity::load(dir)? else {
            if self.repair.has_log()? {
                return Err(RepairError::Rejected(
                    "this data directory holds a log but no identity.json, which says whose log it is"
                        .to_owned(),
                ));
            }
            // `balsa-node dev` keeps each node's data in a subdirectory.
            if dir.path.join("node-1").exists() {
                return Err(RepairError::Nothing(format!(
                    "this directory contains the data directories of several nodes; choose one of them, as in --data {}/node-1",
                    dir.path.display()
                )));
            }
            return Err(RepairError::Nothing("this data directory holds no identity".into()));
        };

        let Some(cluster) = own.cluster.filter(|_| own.begun) else {
            return Err(RepairError::Nothing("this node was never a member of a cluster".into()));
        };
        if own.removed {
            return Err(RepairError::Nothing(
                "this member was removed from its cluster, and its state is outdated".into(),
            ));
        }
        Ok((cluster, own))
    }

    /// Records the start of the recovery. From then on, no node starts in the directory.
    fn begin(
        &self,
        report: &Recovery,
        mut successor: Successor,
        new_cluster: Option<u64>,
    ) -> Result<(), RepairError> {
        successor.new_cluster = new_cluster.unwrap_or(successor.new_cluster);
        self.repair.record(&RecoveryRecord {
            old_cluster: report.old_cluster.0,
            old_node: report.old_node.0,
            successor,
            voters: report.voters.iter().map(|voter| voter.0).collect(),
            last: (report.last.0.0, report.last.1.0),
            revision: report.revision,
            history_warning: report.history_warning.clone(),
            jump: None,
        })
    }

    /// Computes the starting point of an interrupted recovery again, because another cluster may have been
    /// restored since. Returns the warning about the clock, if any.
    fn renew_jump(&self, begun: RecoveryRecord) -> Result<Option<String>, RepairError> {
        let completed = self.completed(&begun)?;
        // The new log starts at the recorded index, so the jump is final once that log exists.
        let has_new_log = completed.log_moved && completed.has_log;
        let Some(jump) = begun.jump.filter(|_| !has_new_log) else { return Ok(None) };

        let store = self.repair.open_store()?;
        let jump = JumpRecord::new(revision_jump(&store)?, Term(jump.term));
        self.repair.record(&RecoveryRecord { jump: Some(jump), ..begun })?;
        Ok(clock::warning(&store.position(), None))
    }

    fn completed(&self, begun: &RecoveryRecord) -> Result<CompletedSteps, RepairError> {
        let repair = &self.repair;
        let successor = &begun.successor;
        Ok(CompletedSteps {
            jump_known: begun.jump.is_some(),
            jumped: begun.jump.map_or(Ok(false), |jump| successor.has_jumped(repair, jump))?,
            log_moved: repair.dir.disk.exists(&self.aside(begun).join("log"))?,
            has_log: repair.has_log()?,
            renamed: successor.is_named(repair)?,
        })
    }

    fn take_step(&self, begun: &RecoveryRecord) -> Result<RecoveryStep, RepairError> {
        let step = next_step(self.completed(begun)?);
        match (step, begun.jump) {
            (RecoveryStep::ApplyLog, _) | (_, None) => self.apply_log(begun)?,
            (RecoveryStep::RevisionJump, Some(jump)) => jump.apply(&mut self.repair.open_store()?)?,
            (RecoveryStep::MoveLog, _) => self.move_log(begun)?,
            (RecoveryStep::MakeLog, Some(jump)) => begun.successor.make_log(&self.repair, jump)?,
            (RecoveryStep::Rename, _) => begun.successor.name(&self.repair)?,
            (RecoveryStep::End, _) => self.repair.forget()?,
        }
        Ok(step)
    }

    /// Applies the survivor's whole log durably, and records where the new cluster starts.
    fn apply_log(&self, begun: &RecoveryRecord) -> Result<(), RepairError> {
        let log_identity = LogIdentity { cluster: begun.old_cluster, node: begun.old_node };
        let (recovered, mut store) = self.open(log_identity)?;
        for entry in &recovered.entries {
            replay_entry(&mut store, entry)?;
            if let Some(job) = store.maybe_rotate() {
                let index = job.run()?;
                store.handle_flushed(index)?;
            }
        }
        store.flush()?;

        let to = revision_jump(&store)?;
        let jump = JumpRecord::new(to, Term(recovered.hard_state.term.0 + 1));
        let mut record = RecoveryRecord { jump: Some(jump), ..begun.clone() };
        if let Some(origin) = record.successor.ancestry.origins.last_mut() {
            origin.revision = store.position().revision;
        }
        self.repair.record(&record)
    }

    /// Moves the survivor's log to the `recovered-ID` directory, together with a copy of its identity.
    fn move_log(&self, begun: &RecoveryRecord) -> Result<(), RepairError> {
        let disk = &self.repair.dir.disk;
        let aside = self.aside(begun);
        disk.create_dir_all(&aside)?;
        if let Some(own) = identity::load(&self.repair.dir)? {
            identity::save(&DiskDir { disk: disk.clone(), path: aside.clone() }, &own)?;
        }

        disk.rename(&boot::log_folder(&self.repair.dir).path, &aside.join("log"))?;
        disk.sync_dir(&aside)?;
        disk.sync_dir(&self.repair.dir.path)?;
        Ok(())
    }

    fn aside(&self, begun: &RecoveryRecord) -> std::path::PathBuf {
        self.repair.dir.path.join(format!("{PREFIX}{:016x}", begun.old_node))
    }

    /// Opens the log and the store. Fails if the store lacks entries that were already truncated from the
    /// log.
    fn open(&self, log_identity: LogIdentity) -> Result<(Recovered, Store), RepairError> {
        let dir = &self.repair.dir;
        let opened = Log::open(boot::log_folder(dir), self.repair.config.log(), log_identity);
        let (_, mut recovered) = opened.map_err(BootError::from)?;
        self.repair.verify_store()?;
        let store = self.repair.open_store()?;
        let applied = Index(store.applied_index());
        boot::reset_log_to_installed_snapshot(dir, applied, &mut recovered)?;
        Ok((recovered, store))
    }

    /// Builds the report for an interrupted recovery, from the state that was recorded when it started.
    fn report_unfinished(&self, begun: &RecoveryRecord) -> Recovery {
        Recovery {
            old_cluster: ClusterId(begun.old_cluster),
            old_node: NodeId(begun.old_node),
            slot: begun.successor.slot,
            last: (Term(begun.last.0), Index(begun.last.1)),
            revision: begun.revision,
            voters: begun.voters.iter().copied().map(NodeId).collect(),
            outgoing: Vec::new(),
            others: Vec::new(),
            new: Some(begun.successor.names()),
            clock_warning: None,
            history_warning: begun.history_warning.clone(),
        }
    }

    /// Builds the report for a finished recovery, which describes the new cluster's log.
    fn report_finished(&self, begun: &RecoveryRecord) -> Recovery {
        let jump = begun.jump.unwrap_or(JumpRecord { applied_index: 0, revision: 0, term: 0 });
        Recovery {
            old_cluster: ClusterId(begun.old_cluster),
            old_node: NodeId(begun.old_node),
            slot: begun.successor.slot,
            last: (Term(jump.term), Index(jump.applied_index)),
            revision: jump.revision,
            voters: vec![NodeId(begun.successor.new_node)],
            outgoing: Vec::new(),
            others: Vec::new(),
            new: Some(begun.successor.names()),
            clock_warning: None,
            history_warning: begun.history_warning.clone(),
        }
    }
}

fn revision_jump(store: &Store) -> Result<RevisionJump, RepairError> {
    store.revision_jump(now_ms()).ok_or_else(|| {
        RepairError::Rejected(
            "its revision is too high to start a new cluster above it: restore a backup instead".into(),
        )
    })
}

/// Returns the last membership in the log, whether or not it is committed.
fn last_membership(recovered: &Recovered) -> Result<(Membership, Directory), RepairError> {
    let last = recovered.entries.iter().rfind(|entry| entry.kind == EntryKind::Membership);
    let encoded = last.map_or(&recovered.start.membership, |entry| &entry.data);

    let damaged = |error: &dyn fmt::Display| {
        RepairError::Rejected(format!("the membership in the log is damaged: {error}"))
    };
    let membership = Membership::decode(encoded).map_err(|error| damaged(&error))?;
    let directory = Directory::from_context(&membership.context).map_err(|error| damaged(&error))?;
    Ok((membership, directory))
}

#[cfg(test)]
mod tests;
