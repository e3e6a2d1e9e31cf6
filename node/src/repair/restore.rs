//! Restores a backup as a new cluster of one in a blank data directory; other nodes then join it.
//!
//! ```text
//! the backup         checked as a whole, before anything is touched
//! restoring.json     which backup, IDs of the new cluster, where its numbers begin; while it is there, no node starts
//! store              the backup's state, then the leap, both durable
//! log                new, begins after the leap with a membership of one
//! identity.json      the new one
//! restoring.json     removed
//! ```
//! In this order. The disk shows what is left to do ([`next_step`], pure), so that the next run with the same backup
//! finishes an interrupted one.

use super::incoming::Incoming;
use super::successor::{Leap, Place, Successor};
use super::{RepairError, backup_file, now_ms};
use crate::config::Config;
use crate::data_dir::FolderLock;
use crate::data_dir::identity;
use crate::data_dir::repair_work::{RESTORE, under_way};
use balsa_engine::status::ClusterId;
use balsa_log::{Folder, RealDisk};
use balsa_raft::{NodeId, Term};
use balsa_store::{SnapshotSink, Succession};
use balsa_wire::backup::Header;
use balsa_wire::repair::RestorationAnswer;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// The first term of the new cluster's log: there is no older term that it must exceed.
const FIRST_TERM: Term = Term(1);

/// A recorded restore: it was begun and has not finished.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Begun {
    backup: Header,
    #[serde(flatten)]
    successor: Successor,
    leap: Leap,
    #[serde(default)]
    tokens: Tokens,
}

/// What becomes of the tokens in a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Tokens {
    /// They are valid again.
    #[default]
    Kept,
    /// None is.
    Dropped,
}

/// What a restore starts from, and what it results in.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Restoration {
    /// The backup's header.
    pub backup: Header,
    /// Its length, in bytes.
    pub bytes: u64,
    /// Whose tokens are valid again, one for each; of many, the last item is the number of the others.
    pub token_owners: Vec<String>,
    /// The revision at which the new cluster begins.
    pub new_revision: u64,
    /// The new cluster and its node; `None`: nothing was done yet.
    pub new: Option<(ClusterId, NodeId)>,
}

impl Restoration {
    /// The same, for programs to read.
    pub fn to_answer(&self) -> RestorationAnswer {
        RestorationAnswer {
            backup: self.backup.clone(),
            bytes: self.bytes,
            token_owners: self.token_owners.clone(),
            new_revision: self.new_revision,
            new_cluster: self.new.map(|(cluster, _)| cluster.to_string()),
            new_node: self.new.map(|(_, node)| node.to_string()),
        }
    }
}

impl fmt::Display for Restoration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Restoration { backup, bytes, token_owners, new_revision, new } = self;
        writeln!(f, "backup        of cluster {}, node {}", backup.cluster, backup.node)?;
        writeln!(
            f,
            "state         revision {}, index {}, {} keys",
            backup.revision, backup.index, backup.keys
        )?;
        writeln!(f, "digest        {}", backup.digest)?;
        writeln!(f, "undamaged     {bytes} bytes")?;
        if !token_owners.is_empty() {
            let owners = token_owners.join(", ");
            writeln!(f, "tokens        of {owners}: valid again, unless you add --without-tokens")?;
        }
        match new {
            Some((cluster, node)) => write!(
                f,
                "restored as   cluster {cluster}, node {node}, a cluster of one at revision {new_revision}"
            ),
            None => write!(
                f,
                "Nothing was done. This would create a new cluster of one, at revision {new_revision}. Say --yes to do it."
            ),
        }
    }
}

/// How far a restore has come, as the disk shows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Facts {
    /// The store holds the backup's state.
    installed: bool,
    /// The store has leapt.
    leapt: bool,
    /// There is a log.
    has_log: bool,
    /// The identity is the new one.
    named: bool,
}

/// The next step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Install,
    Leap,
    MakeLog,
    Name,
    End,
}

fn next_step(facts: Facts) -> Step {
    match facts {
        Facts { installed: false, .. } => Step::Install,
        Facts { leapt: false, .. } => Step::Leap,
        Facts { has_log: false, .. } => Step::MakeLog,
        Facts { named: false, .. } => Step::Name,
        Facts { named: true, .. } => Step::End,
    }
}

/// Restores the backup in `file` (`-`: standard input) into the blank data directory of `config`, or only says what it would do.
/// A backup that is incomplete, damaged, or too new for this build is refused before anything is touched.
pub fn restore(
    config: &Config,
    file: &Path,
    tokens: Tokens,
    really: bool,
) -> Result<Restoration, RepairError> {
    match Incoming::of(file, config, refuse_where_it_must_not_be)? {
        Some(incoming) => restore_file(config, incoming.path(), tokens, really),
        None => restore_file(config, file, tokens, really),
    }
}

/// Reads the file twice: to check it, and to restore it.
fn restore_file(
    config: &Config,
    file: &Path,
    tokens: Tokens,
    really: bool,
) -> Result<Restoration, RepairError> {
    let mut sink = SnapshotSink::checking();
    let (backup, bytes) = backup_file::read_into(file, &mut sink)?;
    let token_owners = match tokens {
        Tokens::Kept => in_brief(sink.token_owners()),
        Tokens::Dropped => Vec::new(),
    };
    let Some(to) = Succession::of(backup.index, backup.revision, now_ms()) else {
        return Err(RepairError::Refused("the backup's revisions are too high for another leap".into()));
    };
    let found = Restoration { backup, bytes, token_owners, new_revision: to.revision, new: None };
    if !really && !config.data.exists() {
        return Ok(found);
    }
    let _lock = FolderLock::try_take(&config.data)?;
    let folder = Folder { disk: Arc::new(RealDisk), path: config.data.clone() };
    let work = Work { place: Place { config, folder, file: RESTORE }, file };
    match work.place.begun::<Begun>()? {
        None => {
            work.refuse_what_is_not_blank()?;
            if !really {
                return Ok(found);
            }
            work.begin(&found.backup, to, tokens)?;
        }
        Some(begun) if begun.backup != found.backup => {
            return Err(RepairError::Refused(format!(
                "a restore of another backup into this folder has not finished (cluster {}, revision {}): finish that one \
                 first, or empty the folder",
                begun.backup.cluster, begun.backup.revision
            )));
        }
        Some(begun) if begun.tokens != tokens => {
            return Err(RepairError::Refused(format!(
                "a restore into this folder has not finished, and was begun {} --without-tokens: finish it so",
                if tokens == Tokens::Kept { "with" } else { "without" }
            )));
        }
        Some(_) if !really => {
            return Err(RepairError::Refused(
                "a restore into this folder has not finished: say --yes to finish it".into(),
            ));
        }
        Some(_) => {}
    }
    while let Some(begun) = work.place.begun::<Begun>()? {
        if work.take_step(&begun)? == Step::End {
            return Ok(Restoration { new: Some(begun.successor.names()), ..found });
        }
    }
    Err(RepairError::Refused(format!("{RESTORE} disappeared during the restore")))
}

/// Refuses a folder that nothing can be restored into: one that is not blank, unless a restore was begun there.
pub(super) fn refuse_where_it_must_not_be(config: &Config) -> Result<(), RepairError> {
    let folder = Folder { disk: Arc::new(RealDisk), path: config.data.clone() };
    let work = Work { place: Place { config, folder, file: RESTORE }, file: Path::new("") };
    match work.place.begun::<Begun>()? {
        Some(_) => Ok(()),
        None => work.refuse_what_is_not_blank(),
    }
}

struct Work<'a> {
    place: Place<'a>,
    /// The backup.
    file: &'a Path,
}

impl Work<'_> {
    fn refuse_what_is_not_blank(&self) -> Result<(), RepairError> {
        let Folder { disk, path } = &self.place.folder;
        let blank = identity::load(&self.place.folder)?.is_none_or(|own| own.is_to_join())
            && !self.place.has_log()?
            && !disk.exists(&path.join("state"))?
            && under_way(&self.place.folder)?.is_none();
        match blank {
            true => Ok(()),
            false => Err(RepairError::Refused(
                "this data directory is not blank: restore into another one, or set it aside first (balsa-node set-aside)"
                    .into(),
            )),
        }
    }

    fn begin(&self, backup: &Header, to: Succession, tokens: Tokens) -> Result<(), RepairError> {
        let config = self.place.config;
        let successor =
            Successor::mint(config.founding_slot(), config.peer_address(), config.client_address());
        let leap = Leap::new(to, FIRST_TERM);
        self.place.record(&Begun { backup: backup.clone(), successor, leap, tokens })
    }

    fn facts(&self, begun: &Begun) -> Result<Facts, RepairError> {
        let (place, successor) = (&self.place, &begun.successor);
        let leapt = successor.has_leapt(place, begun.leap)?;
        Ok(Facts {
            installed: leapt || place.open_store()?.applied_index() == begun.backup.index,
            leapt,
            has_log: place.has_log()?,
            named: successor.is_named(place)?,
        })
    }

    fn take_step(&self, begun: &Begun) -> Result<Step, RepairError> {
        let step = next_step(self.facts(begun)?);
        match step {
            Step::Install => self.install(begun)?,
            Step::Leap => begun.successor.leap(&self.place, begun.leap)?,
            Step::MakeLog => begun.successor.make_log(&self.place, begun.leap)?,
            Step::Name => begun.successor.name(&self.place)?,
            Step::End => self.place.forget()?,
        }
        Ok(step)
    }

    fn install(&self, begun: &Begun) -> Result<(), RepairError> {
        let mut store = self.place.open_store()?;
        let sink = store.begin_install()?;
        let mut sink = match begun.tokens {
            Tokens::Kept => sink,
            Tokens::Dropped => sink.without_tokens(),
        };
        let (backup, _) = backup_file::read_into(self.file, &mut sink)?;
        if backup != begun.backup {
            return Err(RepairError::Refused("the backup was changed while it was being restored".into()));
        }
        Ok(store.install_snapshot(sink.stage()?)?)
    }
}

/// The first names, and how many others there are. On Kubernetes, the whole answer must fit into the 4 KiB of a Pod's last message.
fn in_brief(names: &[String]) -> Vec<String> {
    const NAMED_MAX: usize = 16;
    let others = (names.len() > NAMED_MAX).then(|| format!("{} others", names.len() - NAMED_MAX));
    names.iter().take(NAMED_MAX).cloned().chain(others).collect()
}

#[cfg(test)]
mod tests;
