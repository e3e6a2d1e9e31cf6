//! Reads a backup file, and verifies its framing, its chunks, and that its header matches its contents.

use super::RepairError;
use super::progress::Progress;
use balsa_store::{FEATURE_LEVEL, SnapshotSink, StoreError};
use balsa_wire::backup::{BackupError, Header, Piece, Reader, mistaken};
use bytes::Bytes;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Size of the read buffer, in bytes.
const READ_BYTES: usize = 1 << 20;
/// The number of bytes that identify the format of a file.
const START_BYTES: u64 = 64;

/// Verifies the backup at `path` while streaming all of it into `sink`. Returns its header and its size in bytes.
pub(super) fn read_into(path: &Path, sink: &mut SnapshotSink) -> Result<(Header, u64), RepairError> {
    let unreadable = |error| RepairError::BackupFile { path: path.display().to_string(), error };
    let mut file = File::open(path).map_err(unreadable)?;
    let mut progress = Progress::of(file.metadata().map_err(unreadable)?.len());
    let mut buffer = vec![0; READ_BYTES];
    let mut reader = Reader::default();
    let mut header = None;
    loop {
        let mut input = match file.read(&mut buffer).map_err(unreadable)? {
            0 => break,
            bytes => &buffer[..bytes],
        };
        while let Some(piece) = reader.take(&mut input).map_err(|error| explained(error, path))? {
            match piece {
                Piece::Header(is_of) => header = Some(check_feature_level(is_of)?),
                Piece::Chunk(chunk) => sink.add_chunk(&Bytes::from(chunk)).map_err(RepairError::Contents)?,
                Piece::End(_) => {}
            }
        }
        progress.show(reader.taken());
    }
    reader.finish().map_err(|error| explained(error, path))?;
    match (header, sink.arrived().map_err(RepairError::Contents)?) {
        (Some(header), Some(arrived)) if is_of(&header, arrived) => Ok((header, reader.taken())),
        (_, Some(_)) => Err(RepairError::Refused("the backup's header does not match its contents".into())),
        (_, None) => Err(RepairError::Refused("the backup's state is incomplete".into())),
    }
}

/// Converts a backup error. If the file is not a backup at all, adds a guess of what kind of file it is.
pub(super) fn explained(error: BackupError, path: &Path) -> RepairError {
    match mistaken(&File::open(path).and_then(read_start).unwrap_or_default()) {
        Some(what) if error == BackupError::NotABackup => RepairError::Refused(format!("{error}: {what}")),
        _ => error.into(),
    }
}

/// Reads the first bytes of a file, which identify its format. Every backup is longer than that.
pub(super) fn read_start(file: impl Read) -> std::io::Result<Vec<u8>> {
    let mut start = Vec::new();
    file.take(START_BYTES).read_to_end(&mut start)?;
    Ok(start)
}

fn check_feature_level(header: Header) -> Result<Header, RepairError> {
    let (found, known) = (header.feature_level, FEATURE_LEVEL);
    if found > known {
        Err(RepairError::Contents(StoreError::FeatureLevel { found, known }))
    } else {
        Ok(header)
    }
}

fn is_of(header: &Header, (position, live_keys): (balsa_store::Position, u64)) -> bool {
    header.index == position.applied_index
        && header.revision == position.revision
        && header.time_ms == position.time_ms
        && header.feature_level == position.level()
        && header.digest == format!("{:032x}", position.digest)
        && header.keys == live_keys
}
