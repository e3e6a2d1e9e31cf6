//! Writes that bypass the page cache (`O_DIRECT`, open(2)).
//!
//! A small write through the cache uses a page of it, and the sync has to go through the kernel's write-back. On an NVMe
//! or virtio disk, this takes about a third of the total time.

use super::BLOCK_BYTES;
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

/// Memory addresses are multiples of this many bytes, which is enough for any disk.
const MEMORY_ALIGN_BYTES: usize = 4096;
/// The largest single write, in bytes.
const PIECE_BYTES: usize = 256 << 10;

/// A second handle to an open file.
pub(super) struct Direct {
    file: File,
    /// Memory that the disk can read from: room for one piece plus its alignment.
    memory: Mutex<Vec<u8>>,
    /// The file system requires more than whole blocks, so direct writes are not tried again.
    refused: AtomicBool,
}

impl Direct {
    /// Opens the same file again; `None` if the platform or the file system does not support this.
    pub(super) fn reopen(file: &File) -> Option<Direct> {
        let file = balsa_background::reopen_direct(file)?;
        Some(Direct { file, memory: Mutex::default(), refused: AtomicBool::new(false) })
    }

    /// Writes all of `bytes` at `offset`. `false` means that this is not possible, and everything must be written the
    /// usual way.
    pub(super) fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<bool> {
        self.write_pieces(bytes, offset, |piece, at| self.file.write_all_at(piece, at))
    }

    /// Copies `bytes` to aligned memory piece by piece, and calls `write` for each piece.
    fn write_pieces(
        &self,
        bytes: &[u8],
        offset: u64,
        mut write: impl FnMut(&[u8], u64) -> io::Result<()>,
    ) -> io::Result<bool> {
        // Of a part of a block, the disk would have to write the rest, too.
        let whole_blocks =
            bytes.len().is_multiple_of(BLOCK_BYTES) && offset.is_multiple_of(BLOCK_BYTES as u64);
        if !whole_blocks || self.refused.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let mut memory = self.memory.lock().unwrap_or_else(PoisonError::into_inner);
        let room = bytes.len().min(PIECE_BYTES) + MEMORY_ALIGN_BYTES;
        if memory.len() < room {
            memory.resize(room, 0);
        }
        let start = memory.as_ptr().align_offset(MEMORY_ALIGN_BYTES);
        for (piece, at) in bytes.chunks(PIECE_BYTES).zip((offset..).step_by(PIECE_BYTES)) {
            let aligned = &mut memory[start..start + piece.len()];
            aligned.copy_from_slice(piece);
            match write(aligned, at) {
                Ok(()) => {}
                // Any piece may be the first that the file system does not take.
                Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => {
                    self.refused.store(true, Ordering::Relaxed);
                    return Ok(false);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_that_takes_only_more_refuses_once_wherever_it_first_can() {
        const TAKEN_BYTES: u64 = 16_384;
        let file = tempfile::tempfile().unwrap();
        for (bytes, offset, tried) in [(4096, 16_384, 1), (16_384, 4096, 1), (PIECE_BYTES + 4096, 32_768, 2)]
        {
            let direct = Direct {
                file: file.try_clone().unwrap(),
                memory: Mutex::default(),
                refused: AtomicBool::new(false),
            };
            let mut tries = 0;
            let mut write = |piece: &[u8], at: u64| {
                tries += 1;
                let fits = at.is_multiple_of(TAKEN_BYTES) && (piece.len() as u64).is_multiple_of(TAKEN_BYTES);
                if fits { Ok(()) } else { Err(Errno::INVAL.into()) }
            };
            let bytes = vec![7; bytes];
            assert!(!direct.write_pieces(&bytes, offset, &mut write).unwrap());
            assert!(!direct.write_pieces(&bytes, offset, &mut write).unwrap(), "it is not tried again");
            assert_eq!(tries, tried);
        }
    }

    #[test]
    fn all_pieces_go_where_they_belong_from_aligned_memory() {
        let file = tempfile::tempfile().unwrap();
        let direct = Direct { file, memory: Mutex::default(), refused: AtomicBool::new(false) };
        // Unaligned lengths and offsets must be written the usual way.
        for (bytes, offset) in [(BLOCK_BYTES - 512, 0), (BLOCK_BYTES, 512)] {
            let write = |_: &[u8], _| panic!("{bytes} bytes at {offset} are no blocks");
            assert!(!direct.write_pieces(&vec![7; bytes], offset, write).unwrap());
        }
        let offset = 3 * BLOCK_BYTES;
        let bytes: Vec<u8> =
            (0..2 * PIECE_BYTES + BLOCK_BYTES).map(|at| (at / BLOCK_BYTES % 251) as u8).collect();
        let mut disk = vec![0; offset + bytes.len()];
        let write = |piece: &[u8], at| {
            assert_eq!(piece.as_ptr().align_offset(MEMORY_ALIGN_BYTES), 0);
            disk[at as usize..][..piece.len()].copy_from_slice(piece);
            Ok(())
        };
        assert!(direct.write_pieces(&bytes, offset as u64, write).unwrap());
        assert!(disk[offset..] == bytes);
    }

    #[test]
    fn other_failures_are_told() {
        let file = tempfile::tempfile().unwrap();
        let direct = Direct { file, memory: Mutex::default(), refused: AtomicBool::new(false) };
        let failed = direct.write_pieces(&[7; BLOCK_BYTES], 0, |_, _| Err(Errno::IO.into())).unwrap_err();
        assert_eq!(Errno::from_io_error(&failed), Some(Errno::IO));
    }
}
