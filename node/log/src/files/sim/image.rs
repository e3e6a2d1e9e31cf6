//! The contents of a simulated file: the current data, and the versions to which each unsynced block can
//! revert on power loss.
//!
//! Forked disks share blocks, and unwritten blocks are not stored, so an allocated but empty segment uses
//! almost no memory.

use crate::files::BLOCK_BYTES;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The sector size in bytes. Each sector of a torn block is independently old, new or garbage.
const SECTOR_BYTES: usize = 512;
/// The maximum number of earlier versions kept for an unsynced block, starting with the durable one.
const VERSIONS_MAX: usize = 4;

/// The contents of a block, or `None` for a block of zeros.
type Block = Option<Arc<[u8; BLOCK_BYTES]>>;

#[derive(Clone, Default)]
pub(super) struct Image {
    /// The file's current contents, including unsynced writes.
    blocks: Vec<Block>,
    len_bytes: u64,
    /// The file's length at the last sync.
    durable_len_bytes: u64,
    charged_bytes: u64,
    /// The blocks that have been written since the last sync, by block number.
    unsynced: BTreeMap<usize, Unsynced>,
    /// Blocks whose sync failed. They stay non-durable, even after later syncs, until they are written again.
    lost: BTreeMap<usize, Unsynced>,
}

/// The earlier versions of a block that has been written since the last sync.
#[derive(Clone, Default)]
struct Unsynced {
    /// The disk block's durable contents, followed by its later unsynced versions in write order. The current
    /// version is not included.
    versions: Vec<Block>,
    /// Whether any unsynced write covered only part of the disk block.
    in_part: bool,
}

impl Unsynced {
    /// Returns the block's contents after a power loss, given its `current` contents.
    fn after_power_loss(mut self, current: Block, random: &mut impl FnMut() -> u64) -> Block {
        // A whole block that was rewritten with identical contents cannot tear.
        let may_tear = self.in_part || self.versions.iter().any(|version| *version != current);
        self.versions.push(current);
        let count = self.versions.len();

        // The two highest bits of the random number decide whether the block tears. If it does not, the low
        // half picks the version that survives.
        let draw = random();
        let tears = may_tear && draw >> 62 == 1;
        if !tears {
            return self.versions.swap_remove(draw as u32 as usize % count);
        }

        // Each sector of a torn block comes from any version, or is garbage.
        let mut torn = [0; BLOCK_BYTES];
        for (at, sector) in torn.chunks_mut(SECTOR_BYTES).enumerate() {
            let draw = random();
            match self.versions.get(draw as u32 as usize % (count + 1)) {
                Some(Some(version)) => sector.copy_from_slice(&version[at * SECTOR_BYTES..][..SECTOR_BYTES]),
                Some(None) => {}
                None => sector.fill((draw >> 32) as u8),
            }
        }
        Some(Arc::new(torn))
    }
}

impl Image {
    pub(super) fn durable(bytes: &[u8]) -> Image {
        let mut image = Image::default();
        image.write(bytes, 0);
        image.sync();
        image
    }

    pub(super) fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    /// Returns the number of bytes that this file counts toward the disk's capacity.
    pub(super) fn charged_bytes(&self) -> u64 {
        self.charged_bytes
    }

    /// Reads the simulated file's current contents at `offset`. All requested bytes must lie within the file.
    pub(super) fn read(&self, buf: &mut [u8], offset: u64) {
        let mut done = 0;
        while done < buf.len() {
            let at = offset as usize + done;
            let within = at % BLOCK_BYTES;
            let bytes = (BLOCK_BYTES - within).min(buf.len() - done);
            let out = &mut buf[done..done + bytes];
            match self.blocks.get(at / BLOCK_BYTES) {
                Some(Some(block)) => out.copy_from_slice(&block[within..within + bytes]),
                _ => out.fill(0),
            }
            done += bytes;
        }
    }

    pub(super) fn write(&mut self, buf: &[u8], offset: u64) {
        if buf.is_empty() {
            return;
        }
        let end = offset + buf.len() as u64;
        self.remember(offset, end);
        self.grow(end);
        self.put(buf, offset);
    }

    pub(super) fn set_len(&mut self, len_bytes: u64) {
        if len_bytes < self.len_bytes {
            self.remember(len_bytes, self.len_bytes);
            self.zero(len_bytes, self.len_bytes);
            self.charged_bytes = self.charged_bytes.min(len_bytes);
        }
        self.len_bytes = len_bytes;
        self.blocks.resize((len_bytes as usize).div_ceil(BLOCK_BYTES), None);
    }

    pub(super) fn allocate_zeroed(&mut self, len_bytes: u64) {
        let written = self.len_bytes.min(len_bytes);
        self.remember(0, written);
        self.zero(0, written);
        self.grow(len_bytes);
    }

    pub(super) fn sync(&mut self) {
        self.unsynced.clear();
        self.durable_len_bytes = self.len_bytes;
    }

    pub(super) fn fail_sync(&mut self) {
        for (at, unsynced) in std::mem::take(&mut self.unsynced) {
            self.lost.entry(at).or_insert(unsynced);
        }
    }

    pub(super) fn power_loss(&mut self, random: &mut impl FnMut() -> u64) {
        for (at, unsynced) in std::mem::take(&mut self.unsynced) {
            let block = unsynced.after_power_loss(self.block(at), random);
            self.put_block(at, block);
        }

        // A block whose sync failed never reached the disk.
        for (at, lost) in std::mem::take(&mut self.lost) {
            if let Some(durable) = lost.versions.into_iter().next() {
                self.put_block(at, durable);
            }
        }

        // An unsynced change of the length is kept or lost, independently of the blocks.
        let loses_length = self.len_bytes != self.durable_len_bytes && random().is_multiple_of(2);
        if loses_length {
            if self.durable_len_bytes < self.len_bytes {
                self.zero(self.durable_len_bytes, self.len_bytes);
            }
            self.len_bytes = self.durable_len_bytes;
        }
        self.durable_len_bytes = self.len_bytes;
        self.charged_bytes = self.charged_bytes.min(self.len_bytes);

        // Clear any torn bytes past the end of the file, because a real file system returns zeros there when
        // the file grows.
        self.blocks.resize((self.len_bytes as usize).div_ceil(BLOCK_BYTES), None);
        self.zero(self.len_bytes, self.len_bytes.next_multiple_of(BLOCK_BYTES as u64));
    }

    pub(super) fn flip_bit(&mut self, offset: u64, bit: u8) {
        if offset >= self.len_bytes {
            return;
        }
        let at = offset as usize / BLOCK_BYTES;
        let within = offset as usize % BLOCK_BYTES;

        // Flip the bit in the block's earlier versions too, so that no power loss can undo it.
        let past = [&mut self.unsynced, &mut self.lost].into_iter().filter_map(|blocks| blocks.get_mut(&at));
        let versions = past.flat_map(|unsynced| &mut unsynced.versions);
        for block in versions.chain([&mut self.blocks[at]]) {
            bytes_of(block)[within] ^= 1 << (bit % 8);
        }
    }

    fn grow(&mut self, end: u64) {
        self.len_bytes = self.len_bytes.max(end);
        self.charged_bytes = self.charged_bytes.max(end);
        let blocks = (self.len_bytes as usize).div_ceil(BLOCK_BYTES);
        if self.blocks.len() < blocks {
            self.blocks.resize(blocks, None);
        }
    }

    /// Saves the current version of each block in a byte range that is about to be overwritten.
    fn remember(&mut self, begin: u64, end: u64) {
        let begin = begin as usize;
        let end = end as usize;

        // A write that reaches the end of the file counts as overwriting the file's whole last block, not
        // just part of it.
        let covered = if end as u64 >= self.len_bytes { end.next_multiple_of(BLOCK_BYTES) } else { end };

        for at in begin / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES) {
            let current = self.block(at);
            // Writing a block again after a failed sync lets the next sync make it durable.
            let unsynced = self.unsynced.entry(at).or_insert_with(|| {
                let mut lost = self.lost.remove(&at).unwrap_or_default();
                lost.versions.truncate(VERSIONS_MAX - 1);
                lost
            });
            if unsynced.versions.len() < VERSIONS_MAX {
                unsynced.versions.push(current);
            }
            unsynced.in_part |= begin > at * BLOCK_BYTES || covered < (at + 1) * BLOCK_BYTES;
        }
    }

    fn block(&self, at: usize) -> Block {
        self.blocks.get(at).cloned().flatten()
    }

    fn put_block(&mut self, at: usize, block: Block) {
        if self.blocks.len() <= at {
            self.blocks.resize(at + 1, None);
        }
        self.blocks[at] = block;
    }

    fn put(&mut self, buf: &[u8], offset: u64) {
        let mut done = 0;
        while done < buf.len() {
            let at = offset as usize + done;
            let within = at % BLOCK_BYTES;
            let bytes = (BLOCK_BYTES - within).min(buf.len() - done);
            let block = bytes_of(&mut self.blocks[at / BLOCK_BYTES]);
            block[within..within + bytes].copy_from_slice(&buf[done..done + bytes]);
            done += bytes;
        }
    }

    fn zero(&mut self, begin: u64, end: u64) {
        let end = (end as usize).min(self.blocks.len() * BLOCK_BYTES);
        let mut at = begin as usize;

        while at < end {
            let within = at % BLOCK_BYTES;
            let bytes = (BLOCK_BYTES - within).min(end - at);
            match &mut self.blocks[at / BLOCK_BYTES] {
                block if bytes == BLOCK_BYTES => *block = None,
                Some(block) => Arc::make_mut(block)[within..within + bytes].fill(0),
                None => {}
            }
            at += bytes;
        }
    }
}

fn bytes_of(block: &mut Block) -> &mut [u8; BLOCK_BYTES] {
    Arc::make_mut(block.get_or_insert_with(|| Arc::new([0; BLOCK_BYTES])))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(image: &Image) -> Vec<u8> {
        let mut bytes = vec![0; image.len_bytes() as usize];
        image.read(&mut bytes, 0);
        bytes
    }

    /// Returns the first byte of each 512-byte sector of a simulated file.
    fn sectors(image: &Image) -> Vec<u8> {
        bytes(image).chunks(SECTOR_BYTES).map(|sector| sector[0]).collect()
    }

    /// Returns a value for the random source that makes a simulated power loss tear a block. The value
    /// selects the block's `version` for a sector, or fills the sector with `garbage` if there is no such
    /// version.
    const fn torn(version: u64, garbage: u8) -> u64 {
        1 << 62 | (garbage as u64) << 32 | version
    }

    #[test]
    fn a_power_loss_keeps_or_loses_each_unsynced_block() {
        let mut image = Image::durable(&[1; 4 * BLOCK_BYTES]);
        image.write(&[2; 2 * BLOCK_BYTES], BLOCK_BYTES as u64);
        let mut turn = 0;
        image.power_loss(&mut || {
            turn += 1;
            turn % 2
        });
        assert_eq!(sectors(&image), [[1; 8], [2; 8], [1; 8], [1; 8]].concat());
    }

    #[test]
    fn synced_data_survives_and_any_unsynced_version_may() {
        let mut image = Image::durable(&[1; 512]);
        for version in 2..=4 {
            image.write(&[version; 512], 0);
        }
        let mut seen = Vec::new();
        for pick in 0..4 {
            let mut copy = image.clone();
            copy.power_loss(&mut || pick);
            seen.push(bytes(&copy)[0]);
        }
        assert_eq!(seen, [1, 2, 3, 4]);
        image.sync();
        image.power_loss(&mut || 0);
        assert_eq!(sectors(&image), [4]);
    }

    #[test]
    fn a_torn_block_may_lose_durable_sectors() {
        let mut image = Image::durable(&[1; 2 * BLOCK_BYTES]);
        image.write(&[2; SECTOR_BYTES], SECTOR_BYTES as u64);
        let mut versions = [0, 0, 1, 2].into_iter();
        image.power_loss(&mut || torn(versions.next().unwrap_or(0), 9));
        assert_eq!(sectors(&image), [[1, 2, 9, 1, 1, 1, 1, 1], [1; 8]].concat());
    }

    #[test]
    fn a_block_rewritten_unchanged_cannot_tear() {
        let base = Image::durable(&[1; BLOCK_BYTES + 1000]);
        for (begin, end, torn_sectors) in
            [(0, BLOCK_BYTES, 0), (512, BLOCK_BYTES, 8), (0, 512, 8), (BLOCK_BYTES, BLOCK_BYTES + 1000, 0)]
        {
            let mut image = base.clone();
            image.write(&vec![1; end - begin], begin as u64);
            image.power_loss(&mut || torn(2, 9));
            let lost = sectors(&image).iter().filter(|sector| **sector == 9).count();
            assert_eq!(lost, torn_sectors, "{begin} to {end}");
        }
    }

    #[test]
    fn a_failed_sync_loses_data_despite_later_syncs() {
        let mut image = Image::durable(&[1; 2 * BLOCK_BYTES]);
        image.write(&[2; 2 * BLOCK_BYTES], 0);
        image.fail_sync();
        image.write(&[3; BLOCK_BYTES], BLOCK_BYTES as u64);
        image.sync();
        assert_eq!(sectors(&image), [[2; 8], [3; 8]].concat());
        image.power_loss(&mut || 1);
        assert_eq!(sectors(&image), [[1; 8], [3; 8]].concat());
    }

    #[test]
    fn an_unsynced_length_may_be_lost() {
        let mut image = Image::default();
        image.allocate_zeroed(10_000);
        let mut copy = image.clone();
        copy.power_loss(&mut || 0);
        assert_eq!(copy.len_bytes(), 0);
        image.power_loss(&mut || 1);
        assert_eq!(bytes(&image), vec![0; 10_000]);
    }

    #[test]
    fn shrinking_and_growing_reads_zeros() {
        let mut image = Image::durable(&[7; 5000]);
        image.set_len(100);
        image.set_len(6000);
        assert_eq!(bytes(&image)[..100], [7; 100]);
        assert!(bytes(&image)[100..].iter().all(|&b| b == 0));
        image.flip_bit(5999, 0);
        assert_eq!(bytes(&image)[5999], 1);
    }
}
