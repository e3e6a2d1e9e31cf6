//! Extraction of a backup or an etcd snapshot from gzip, zip and tar files, which may be nested.
//!
//! Files are recognized by their contents. The names in an archive appear only in messages, and never become
//! paths.

use balsa_wire::backup::is_restorable;
use flate2::read::MultiGzDecoder;
use std::io::{self, Read, Write};
use std::path::Path;

/// The number of bytes that identify a backup or an etcd snapshot, and the number that identify any archive.
const START_BYTES: [u64; 2] = [64, 262];
/// The maximum number of nested containers. A `.tar.gz` file has two.
const DEPTH_MAX: usize = 4;

enum Format {
    Gzip,
    Zip,
    Tar,
}

impl Format {
    fn of(start: &[u8]) -> Option<Format> {
        match start {
            [0x1F, 0x8B, ..] => Some(Format::Gzip),
            [b'P', b'K', 3, 4, ..] => Some(Format::Zip),
            _ => (start.get(257..262) == Some(b"ustar")).then_some(Format::Tar),
        }
    }
}

/// Reads the bytes that identify the format of a file. Never reads beyond a backup, so its sender may keep a
/// pipe open.
pub fn read_start(mut input: impl Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    for bytes in START_BYTES {
        if !is_restorable(&start) {
            input.by_ref().take(bytes - start.len() as u64).read_to_end(&mut start)?;
        }
    }
    Ok(start)
}

/// Returns whether the result of [`read_start`] belongs to a compressed file or an archive.
pub fn is_packed(start: &[u8]) -> bool {
    Format::of(start).is_some()
}

/// Copies the only backup or etcd snapshot in `input`, which need not be packed, to `output`. A zip file is
/// first copied into the directory `scratch`, because its index is at its end.
pub fn unpack(input: &mut dyn Read, scratch: &Path, output: &mut dyn Write) -> io::Result<()> {
    let mut search = Search { scratch, output, found: None };
    search.visit(input, "", 0)?;
    if search.found.is_none() {
        return Err(io::Error::other("it contains no unencrypted Balsa backup and no etcd snapshot"));
    }
    Ok(())
}

struct Search<'a> {
    scratch: &'a Path,
    output: &'a mut dyn Write,
    /// The name of the archive entry that has been copied to `output`.
    found: Option<String>,
}

impl Search<'_> {
    /// Copies `input` to the output if it can be restored, or searches it if it is a container.
    fn visit(&mut self, input: &mut dyn Read, name: &str, depth: usize) -> io::Result<()> {
        let start = read_start(&mut *input)?;
        let input = &mut start.as_slice().chain(input);

        match Format::of(&start).filter(|_| depth < DEPTH_MAX) {
            Some(Format::Gzip) => self.visit(&mut MultiGzDecoder::new(&mut *input), name, depth + 1)?,
            Some(Format::Tar) => {
                for entry in tar::Archive::new(&mut *input).entries()? {
                    let mut entry = entry?;
                    let name = entry.path_bytes().escape_ascii().to_string();
                    self.visit(&mut entry, &name, depth + 1)?;
                }
            }
            Some(Format::Zip) => {
                let mut copy = tempfile::tempfile_in(self.scratch)?;
                io::copy(input, &mut copy)?;
                let mut archive = zip::ZipArchive::new(copy)?;
                for index in 0..archive.len() {
                    let mut entry = archive.by_index(index)?;
                    let name = entry.name_raw().escape_ascii().to_string();
                    self.visit(&mut entry, &name, depth + 1)?;
                }
            }
            None if is_restorable(&start) => {
                if let Some(first) = self.found.replace(name.to_owned()) {
                    return Err(io::Error::other(format!(
                        "it contains both {first} and {name}; extract the one to restore"
                    )));
                }
                io::copy(input, self.output)?;
            }
            None => return Ok(()),
        }

        // A decompressor verifies its checksum only at the end.
        io::copy(input, &mut io::sink()).map(drop)
    }
}
