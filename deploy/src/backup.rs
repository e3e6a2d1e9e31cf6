//! The `backup` command, which saves a consistent snapshot of the cluster to a local file.
//!
//! The backup is streamed from a Pod through the API server and verified as it arrives. The file is created
//! atomically, so it never holds a partial backup. The file name `-` means standard output. Progress is shown
//! only on a terminal, so a successful run from cron that writes a file prints nothing to standard error.

use crate::context::Context;
use crate::observed::{Observed, is_healthy_voter};
use crate::progress::Progress;
use crate::{Failure, Outcome};
use balsa_backup::Location;
use balsa_client::{AtomicFile, check_backup_stdout, is_stdout, prepare_to_replace_backup};
use balsa_wire::backup::{BackupAnswer, Reader};
use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use tokio::signal::unix::{SignalKind, signal};

/// The number of backup bytes to receive between two progress messages.
const PROGRESS_BYTES: u64 = 256 << 20;

/// Chooses the member to take the backup from, and returns its slot (Pod ordinal). Prefers a healthy
/// follower, to keep the load off the leader's disk, and falls back to the leader.
pub fn plan(observed: &Observed) -> Outcome<u32> {
    if observed.set.is_none() {
        return Err(Failure("there is no such StatefulSet".into()));
    }
    let Some(leader) = observed.leader() else {
        return Err(Failure(
            "there is no leader, so no node can take a backup: run `status` for details".into(),
        ));
    };

    let ready = |ordinal: u32| observed.pod(ordinal).is_some_and(|pod| pod.ready && !pod.being_deleted);
    let follower =
        leader.members.iter().find(|member| !member.leader && is_healthy_voter(member) && ready(member.slot));
    Ok(follower.map_or(leader.slot, |member| member.slot))
}

/// Takes a backup into `file`, and prints a summary.
pub async fn run(context: &Context, file: &Path) -> Outcome<()> {
    if let Location::S3 { .. } = Location::from_argument(file)? {
        return Err(Failure("`backup` writes a file; for backups to S3, set backup.to in the chart".into()));
    }

    // The backup is complete even if nobody reads the summary, so an error from printing it is ignored.
    if is_stdout(file) {
        check_backup_stdout().map_err(|why| Failure(why.into()))?;
        let response = receive(context, None, &mut io::stdout()).await?;
        // After `2>&1`, the summary would end up in the backup.
        if !is_stdout(Path::new("/dev/stderr")) {
            let _ = writeln!(io::stderr(), "{}: {}", file.display(), describe(&response));
        }
    } else {
        let response = save(context, file).await?;
        let _ = writeln!(io::stdout(), "{}: {}", file.display(), describe(&response));
    }
    Ok(())
}

/// Describes a backup in one line.
pub(crate) fn describe(BackupAnswer { backup, bytes }: &BackupAnswer) -> String {
    format!("revision {}, {} keys, {bytes} bytes, cluster {}", backup.revision, backup.keys, backup.cluster)
}

/// Takes a backup into a file. After a failure, Ctrl-C or SIGTERM, no partial file is left.
async fn save(context: &Context, file: &Path) -> Outcome<BackupAnswer> {
    let name = file.display().to_string();
    let failed = |error: io::Error| Failure(format!("{name}: {error}"));

    // A write to a pipe can block, and the process could then not react to a signal that it catches.
    let is_pipe = file.metadata().is_ok_and(|data| !data.is_file());
    let mut output = AtomicFile::create_private(file).map_err(failed)?;
    let response = tokio::select! {
        biased;
        Ok(()) = interrupted(), if !is_pipe => return Err(Failure(format!("interrupted; {name} was not written"))),
        response = receive(context, Some(file), &mut output) => response?,
    };
    output.finish().map_err(failed)?;
    Ok(response)
}

async fn interrupted() -> io::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

/// Streams a backup from a member into `into`, which is to replace `file`, or else is standard output.
async fn receive(context: &Context, file: Option<&Path>, into: &mut dyn Write) -> Outcome<BackupAnswer> {
    let name = file.map_or_else(|| "standard output".to_owned(), |file| file.display().to_string());
    let failed = |error: &dyn Display| Failure(format!("{name}: {error}"));
    let mut progress = if io::stderr().is_terminal() { Progress::start() } else { Progress::quiet() };

    let ordinal = plan(&context.observe().await?)?;
    progress.say(&format!("requesting a backup from slot {ordinal}"));
    let mut stream = context.open(ordinal, "v1/backup").await?;

    let mut reader = Reader::default();
    while let Some(bytes) = stream.next().await? {
        let header = reader.check(&bytes).map_err(|error| failed(&error))?;
        if let Some(file) = file.filter(|_| header.is_some()) {
            prepare_to_replace_backup(file, &reader).map_err(|error| failed(&error))?;
        }
        into.write_all(&bytes).map_err(|error| failed(&error))?;
        let steps = reader.taken() / PROGRESS_BYTES;
        if steps > 0 {
            progress.say(&format!("{} MiB received", steps * (PROGRESS_BYTES >> 20)));
        }
    }

    into.flush().map_err(|error| failed(&error))?;
    reader.summary().map_err(|error| failed(&error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::installation;

    #[test]
    fn prefers_a_healthy_follower() {
        let whole = installation(3, "0 1 2", Some(0));
        assert_eq!(plan(&whole), Ok(1));
        let mut degraded = whole.clone();
        degraded.pods[1].ready = false;
        assert_eq!(plan(&degraded), Ok(2));
        assert_eq!(plan(&installation(1, "0", Some(0))), Ok(0), "a single node");
        assert!(plan(&installation(3, "0 1 2", None)).is_err(), "no leader");
        assert!(plan(&Observed::default()).is_err(), "no StatefulSet");
    }
}
