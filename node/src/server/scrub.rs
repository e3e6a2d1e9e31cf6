//! The scrub of the files that only a start reads: the log, the identity and the other small files of the
//! data directory. The store has [its own scrub](balsa_store::DiskOptions).
//!
//! The running node has their content in memory, so damage that is found in time costs nothing.

use super::notices::Notices;
use crate::data_dir::identity::{self, Identity};
use crate::data_dir::incarnation;
use balsa_engine::Event;
use balsa_engine::evidence::NoticeKind;
use balsa_engine::stages::apply_stage;
use balsa_log::{DiskDir, OpenError, Verifier};
use balsa_shell::threads::Arrival;
use std::time::Duration;
use tokio::sync::mpsc;

/// The longest delay before a pass is repeated that found a problem.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The number of times that a pass reads the log in order to get the same result twice.
const LOG_READS_MAX: usize = 4;

/// The files of a running member.
pub(super) struct Scrub {
    pub(super) dir: DiskDir,
    pub(super) log: Verifier,
    /// The identity as it was last read.
    pub(super) identity: Option<Identity>,
    pub(super) incarnation: u64,
}

/// The outcome of one pass over the files.
#[derive(PartialEq, Eq)]
enum PassResult {
    Clean,
    DamagedLog(String),
    /// Other files are damaged, and the pass could not repair them.
    DamagedFiles(String),
    /// The pass could not verify the log.
    Unknown,
}

impl Scrub {
    /// Verifies the files twice per `interval`, until dropped.
    pub(super) async fn run(mut self, interval: Duration, inputs: mpsc::Sender<Arrival>) {
        let mut pause = interval / 2;
        loop {
            tokio::time::sleep(pause).await;
            let pass = tokio::task::spawn_blocking(move || (self.pass(), self));
            let Ok((found, scrub)) = pass.await else { return };
            self = scrub;

            if let PassResult::DamagedLog(_) = found {
                // Sending to the engine fails only during shutdown.
                let _ = inputs.send(Arrival::Event(Event::LogDamaged)).await;
            }
            pause = if found == PassResult::Clean { interval / 2 } else { RETRY_DELAY.min(interval / 2) };

            // Only a clean pass shows that a repair has succeeded.
            let damage = match found {
                PassResult::DamagedLog(damage) | PassResult::DamagedFiles(damage) => Some(damage),
                PassResult::Clean => None,
                PassResult::Unknown => continue,
            };
            Notices(inputs.clone()).set(NoticeKind::DamagedFiles, damage).await;
        }
    }

    fn pass(&mut self) -> PassResult {
        // A directory without a store is probably the mount point of an unavailable volume, and must stay
        // empty.
        if !self.dir.disk.exists(&self.dir.path.join("state")).unwrap_or(false) {
            tracing::error!(directory = %self.dir.path.display(), "the data directory is unreadable, so this node could not start again");
            return PassResult::DamagedFiles("the data directory is unreadable".to_owned());
        }

        let small_files = self.repair_small_files();
        if let Err(error) = &small_files {
            tracing::error!(
                error = format!("{error:#}"),
                "a damaged file in the data directory cannot be repaired"
            );
        }

        match (self.verify_log(), small_files) {
            (PassResult::Clean, Err(error)) => PassResult::DamagedFiles(format!("{error:#}")),
            (found, _) => found,
        }
    }

    /// Verifies the log. The node writes to it meanwhile, so damage counts only if two reads in a row report
    /// the same.
    fn verify_log(&self) -> PassResult {
        let mut previous = None;
        for _ in 0..LOG_READS_MAX {
            let damage = match self.log.verify() {
                Ok(()) => return PassResult::Clean,
                Err(OpenError::Damaged { file, offset, why }) => {
                    format!("{} is damaged at byte {offset}: {why}", file.display())
                }
                Err(error) => error.to_string(),
            };
            if previous.as_ref() == Some(&damage) {
                tracing::error!(damage, "the log on disk is damaged, and its files must be replaced");
                return PassResult::DamagedLog(damage);
            }
            previous = Some(damage);
        }
        PassResult::Unknown
    }

    /// Rewrites a damaged identity or incarnation number from memory, and deletes damaged installation
    /// records.
    fn repair_small_files(&mut self) -> anyhow::Result<()> {
        let report =
            |file: &str| tracing::error!(file, "a file in the data directory was damaged, and is repaired");
        match (identity::load(&self.dir), &self.identity) {
            (Ok(Some(identity)), _) => self.identity = Some(identity),
            (_, Some(identity)) => {
                identity::save(&self.dir, identity)?;
                report(identity::FILE);
            }
            (loaded, None) => drop(loaded?),
        }

        if incarnation::repair(&self.dir, self.incarnation)? {
            report(incarnation::FILE);
        }
        apply_stage::remove_damaged_records(&self.dir)?.into_iter().for_each(report);
        Ok(())
    }
}
