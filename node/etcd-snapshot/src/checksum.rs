//! Verification of a snapshot's length and SHA-256.

use crate::bolt::{META_BYTES, Meta};
use crate::error::Error;
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use std::io::{self, Read};

/// The size of the read buffer, in bytes.
const READ_BYTES: u64 = 256 << 10;
/// The length of every bbolt database is a multiple of this. etcd uses the remainder to detect a trailing
/// SHA-256.
const SECTOR_BYTES: u64 = 512;

/// The checksum and length of a verified snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Checksum {
    /// The SHA-256 of the database.
    pub sha256: [u8; SHA256_OUTPUT_LEN],
    /// The length of the snapshot in bytes, including the SHA-256.
    pub bytes: u64,
}

/// Reads a snapshot, passes its bytes to `copy`, and verifies its SHA-256.
///
/// Does not read beyond the end of a valid snapshot, so the sender may keep a pipe open.
pub fn verify<E: From<Error>>(
    mut input: impl Read,
    mut copy: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<Checksum, E> {
    // The first page tells where the database ends and the SHA-256 begins.
    let mut buffer = Vec::new();
    read_up_to(&mut input, META_BYTES as u64, &mut buffer)?;
    let first = buffer.first_chunk().ok_or(Error::Truncated { at: buffer.len() as u64 })?;
    let database_bytes = Meta::parse(first)?.bytes();

    let mut hash = Context::new(&SHA256);
    let mut at = 0;
    while !buffer.is_empty() {
        hash.update(&buffer);
        copy(&buffer)?;
        at += buffer.len() as u64;
        read_up_to(&mut input, READ_BYTES.min(database_bytes - at), &mut buffer)?;
    }
    if at < database_bytes {
        return Err(Error::Truncated { at }.into());
    }

    read_up_to(&mut input, SHA256_OUTPUT_LEN as u64, &mut buffer)?;
    at += buffer.len() as u64;
    let stored: Option<&[u8; SHA256_OUTPUT_LEN]> = buffer.first_chunk();
    if let Some(sha256) = stored
        && sha256 == hash.finish().as_ref()
    {
        copy(sha256)?;
        return Ok(Checksum { sha256: *sha256, bytes: at });
    }

    // Tell the causes apart by the file's length. The database file of an etcd member has no SHA-256, and is
    // longer than its first page says, because bbolt preallocates space.
    at += io::copy(&mut input, &mut io::sink()).map_err(Error::Io)?;
    let error = if at.is_multiple_of(SECTOR_BYTES) {
        Error::NoChecksum
    } else if stored.is_some() {
        Error::WrongChecksum
    } else {
        Error::Truncated { at }
    };
    Err(error.into())
}

/// Replaces the contents of `buffer` with the next `bytes` bytes, or with fewer if the input ends.
fn read_up_to(input: &mut impl Read, bytes: u64, buffer: &mut Vec<u8>) -> Result<(), Error> {
    buffer.clear();
    input.take(bytes).read_to_end(buffer)?;
    Ok(())
}
