//! The `backup` command, which saves a consistent snapshot of the cluster to a local file.
//!
//! The backup is streamed from a Pod through the API server and verified as it arrives. The file is created atomically,
//! so it never holds a partial backup. The file name `-` means standard output.

use crate::context::Context;
use crate::node_call::Stream;
use crate::observed::{Observed, is_healthy_voter};
use crate::progress::Progress;
use crate::{Failure, Outcome};
use balsa_client::{AtomicFile, is_stdout};
use balsa_wire::backup::{BackupAnswer, Reader};
use std::fmt::Display;
use std::io::{self, Write};
use std::path::Path;

/// The number of backup bytes to receive between two progress messages.
const PROGRESS_BYTES: u64 = 256 << 20;

/// Chooses the member to take the backup from, and returns its slot (Pod ordinal). Prefers a healthy follower, to keep
/// the load off the leader's disk, and falls back to the leader.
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

/// Streams a backup from the node in the Pod with this ordinal into `file`.
pub async fn execute(
    context: &Context,
    ordinal: u32,
    file: &Path,
    progress: &mut Progress,
) -> Outcome<BackupAnswer> {
    let failed = |error: io::Error| Failure(format!("{}: {error}", file.display()));
    progress.say(&format!("requesting a backup from slot {ordinal}"));
    let stream = context.open(ordinal, "v1/backup").await?;
    if is_stdout(file) {
        return receive(stream, file, &mut io::stdout().lock(), progress).await;
    }
    let mut whole = AtomicFile::create_private(file).map_err(failed)?;
    let answer = receive(stream, file, &mut whole, progress).await?;
    whole.finish().map_err(failed)?;
    Ok(answer)
}

async fn receive(
    mut stream: Stream,
    file: &Path,
    into: &mut dyn Write,
    progress: &mut Progress,
) -> Outcome<BackupAnswer> {
    let failed = |error: &dyn Display| Failure(format!("{}: {error}", file.display()));
    let (mut reader, mut header) = (Reader::default(), None);
    while let Some(bytes) = stream.next().await? {
        header = reader.check(&bytes).map_err(|error| failed(&error))?.or(header);
        into.write_all(&bytes).map_err(|error| failed(&error))?;
        let steps = reader.taken() / PROGRESS_BYTES;
        if steps > 0 {
            progress.say(&format!("{} MiB received", steps * (PROGRESS_BYTES >> 20)));
        }
    }
    into.flush().map_err(|error| failed(&error))?;
    reader.finish().map_err(|error| failed(&error))?;
    let backup = header.ok_or_else(|| failed(&"the backup has no header"))?;
    Ok(BackupAnswer { backup, bytes: reader.taken() })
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
