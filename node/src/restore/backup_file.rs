//! Reads a backup file, and verifies its framing, its chunks, and that its header matches its contents.

use super::progress::Progress;
use super::{RepairError, now_ms};
use balsa_backup::archive::read_start;
use balsa_backup::{Ancestry, Download, origin};
use balsa_store::{FEATURE_LEVEL, SnapshotSink, StoreError};
use balsa_wire::backup::{BackupError, Header, Origin, Piece, Reader, mistaken};
use bytes::Bytes;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Size of the read buffer, in bytes.
const READ_BYTES: usize = 1 << 20;

/// A backup that has been read and verified completely.
#[derive(Debug)]
pub(crate) struct Verified {
    pub(crate) header: Header,
    /// The size of the backup, in bytes.
    pub(super) bytes: u64,
    /// The position of the backup's state.
    pub(super) position: balsa_store::Position,
    /// The ancestry of the backup's own cluster.
    ancestry: Ancestry,
}

impl Verified {
    /// Returns the ancestry of a cluster that is restored from the backup. `named` is the origin according to
    /// its file name.
    pub(super) fn child(&self, named: Option<Origin>) -> Ancestry {
        let Header { cluster, revision, .. } = &self.header;
        let named = named.filter(|named| named.cluster == *cluster && named.revision == *revision);
        self.ancestry.clone().child(named.unwrap_or_else(|| origin(cluster, *revision, now_ms())))
    }
}

/// Verifies the backup at `path` while streaming all of it into `sink`.
pub(super) fn read_into(path: &Path, sink: &mut SnapshotSink) -> Result<Verified, RepairError> {
    let name = path.display().to_string();
    let unreadable = |error| RepairError::BackupFile { path: name.clone(), error };
    let file = File::open(path).map_err(unreadable)?;
    let mut progress = Progress::of(file.metadata().map_err(unreadable)?.len());
    read(file, &name, sink, |bytes| progress.show(bytes)).map_err(|error| match error {
        RepairError::Backup(error) => explained(error, path),
        error => error,
    })
}

/// Verifies a backup from a destination while streaming all of it into `sink`.
pub(crate) fn download_into(
    download: &mut Download,
    sink: &mut SnapshotSink,
) -> Result<Verified, RepairError> {
    let name = download.location().to_string();
    read(download, &name, sink, |_| {})
}

fn read(
    mut input: impl Read,
    name: &str,
    sink: &mut SnapshotSink,
    mut on_progress: impl FnMut(u64),
) -> Result<Verified, RepairError> {
    let unreadable = |error| RepairError::BackupFile { path: name.to_owned(), error };
    let mut buffer = vec![0; READ_BYTES];
    let mut reader = Reader::default();

    loop {
        let mut received = match input.read(&mut buffer).map_err(unreadable)? {
            0 => break,
            bytes => &buffer[..bytes],
        };
        while let Some(piece) = reader.take(&mut received)? {
            match piece {
                Piece::Header(header) => check_feature_level(&header)?,
                Piece::Chunk(chunk) => sink.add_chunk(&Bytes::from(chunk)).map_err(RepairError::Contents)?,
                Piece::End(_) => {}
            }
        }
        on_progress(reader.taken());
    }

    // The header must describe the state that has arrived.
    let header = reader.summary()?.backup;
    let position = match sink.arrived().map_err(RepairError::Contents)? {
        Some(arrived @ (position, _)) if describes(&header, arrived) => position,
        Some(_) => {
            return Err(RepairError::Rejected("the backup's header does not match its contents".into()));
        }
        None => return Err(RepairError::Rejected("the backup's state is incomplete".into())),
    };
    Ok(Verified {
        header,
        position,
        bytes: reader.taken(),
        ancestry: Ancestry::from_header(reader.extensions()),
    })
}

/// Converts a backup error. If the file is not a backup at all, adds a guess of what kind of file it is.
pub(super) fn explained(error: BackupError, path: &Path) -> RepairError {
    match mistaken(&File::open(path).and_then(read_start).unwrap_or_default()) {
        Some(what) if error == BackupError::NotABackup => RepairError::Rejected(format!("{error}: {what}")),
        _ => error.into(),
    }
}

fn check_feature_level(header: &Header) -> Result<(), RepairError> {
    let found = header.feature_level;
    let known = FEATURE_LEVEL;
    if found > known { Err(RepairError::Contents(StoreError::FeatureLevel { found, known })) } else { Ok(()) }
}

fn describes(header: &Header, (position, live_keys): (balsa_store::Position, u64)) -> bool {
    header.index == position.applied_index
        && header.revision == position.revision
        && header.time_ms == position.time_ms
        && header.feature_level == position.level()
        && header.digest == format!("{:032x}", position.digest)
        && header.keys == live_keys
}
