//! Direct I/O: reads and writes that bypass the page cache (`O_DIRECT` in open(2)).
//!
//! A buffered write dirties a cache page, which the following sync must flush through the kernel's write-back
//! path. On an NVMe or virtio disk, that accounts for about a third of the latency of a small synced write.

use super::BLOCK_BYTES;
use parking_lot::Mutex;
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};

/// The buffer alignment for direct I/O, in bytes. It is large enough for any disk.
const MEMORY_ALIGN_BYTES: usize = 4096;
/// The maximum size of one direct write, in bytes. Larger writes are split.
const PIECE_BYTES: usize = 256 << 10;

/// A second handle to an open file, whose reads and writes bypass the page cache.
pub(super) struct Direct {
    file: File,
    /// A bounce buffer for direct I/O, with enough extra space to align one write within it.
    memory: Mutex<Vec<u8>>,
    /// Whether the file system has rejected a block-aligned direct write. If so, all later writes are
    /// buffered.
    unsupported: AtomicBool,
}

impl Direct {
    /// Reopens `file` for direct I/O. Returns `None` if the platform or the file system does not support
    /// direct I/O.
    pub(super) fn reopen(file: &File) -> Option<Direct> {
        let file = balsa_sys::reopen_direct(file)?;
        Some(Direct { file, memory: Mutex::default(), unsupported: AtomicBool::new(false) })
    }

    /// Fills `bytes` from `offset` with direct I/O. Returns `false` if that is not possible, in which case
    /// the caller must repeat the whole read through the page cache.
    pub(super) fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<bool> {
        // Direct I/O needs aligned memory, so read each piece into an aligned part of a bounce buffer.
        let mut memory = vec![0; PIECE_BYTES + MEMORY_ALIGN_BYTES];
        let start = memory.as_ptr().align_offset(MEMORY_ALIGN_BYTES);

        for (piece, at) in bytes.chunks_mut(PIECE_BYTES).zip((offset..).step_by(PIECE_BYTES)) {
            let aligned = &mut memory[start..start + piece.len()];
            match self.file.read_exact_at(aligned, at) {
                Ok(()) => piece.copy_from_slice(aligned),
                Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Writes all of `bytes` at `offset` with direct I/O. Returns `false` if that is not possible, in which
    /// case the caller must repeat the whole write through the page cache.
    pub(super) fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<bool> {
        self.write_pieces(bytes, offset, |piece, at| self.file.write_all_at(piece, at))
    }

    /// Splits `bytes` into pieces, copies each piece to memory that is aligned for direct I/O, and passes the
    /// copy to `write`.
    fn write_pieces(
        &self,
        bytes: &[u8],
        offset: u64,
        mut write: impl FnMut(&[u8], u64) -> io::Result<()>,
    ) -> io::Result<bool> {
        // Direct I/O is used only for whole blocks, because a partial block would need a read-modify-write.
        let whole_blocks =
            bytes.len().is_multiple_of(BLOCK_BYTES) && offset.is_multiple_of(BLOCK_BYTES as u64);
        if !whole_blocks || self.unsupported.load(Ordering::Relaxed) {
            return Ok(false);
        }

        // A `Vec<u8>` can start anywhere, so allocate extra space and use its first aligned address.
        let mut memory = self.memory.lock();
        let needed_bytes = bytes.len().min(PIECE_BYTES) + MEMORY_ALIGN_BYTES;
        if memory.len() < needed_bytes {
            memory.resize(needed_bytes, 0);
        }
        let start = memory.as_ptr().align_offset(MEMORY_ALIGN_BYTES);

        for (piece, at) in bytes.chunks(PIECE_BYTES).zip((offset..).step_by(PIECE_BYTES)) {
            let aligned = &mut memory[start..start + piece.len()];
            aligned.copy_from_slice(piece);
            match write(aligned, at) {
                Ok(()) => {}
                // `EINVAL` means that the file system needs a larger alignment for direct I/O. Any piece of a
                // split write can be the first to be rejected.
                Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => {
                    self.unsupported.store(true, Ordering::Relaxed);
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
    fn direct_io_is_disabled_after_the_first_alignment_error() {
        const TAKEN_BYTES: u64 = 16_384;
        let file = tempfile::tempfile().unwrap();
        for (bytes, offset, tried) in [(4096, 16_384, 1), (16_384, 4096, 1), (PIECE_BYTES + 4096, 32_768, 2)]
        {
            let direct = Direct {
                file: file.try_clone().unwrap(),
                memory: Mutex::default(),
                unsupported: AtomicBool::new(false),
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
    fn large_writes_are_split_into_aligned_pieces() {
        let file = tempfile::tempfile().unwrap();
        let direct = Direct { file, memory: Mutex::default(), unsupported: AtomicBool::new(false) };
        // Writes with an unaligned length or offset must fall back to the page cache.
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
    fn other_io_errors_are_returned() {
        let file = tempfile::tempfile().unwrap();
        let direct = Direct { file, memory: Mutex::default(), unsupported: AtomicBool::new(false) };
        let failed = direct.write_pieces(&[7; BLOCK_BYTES], 0, |_, _| Err(Errno::IO.into())).unwrap_err();
        assert_eq!(Errno::from_io_error(&failed), Some(Errno::IO));
    }
}
