//! A read-only parser of bbolt databases. A database is a B+tree of *buckets*, each of which is a B+tree of
//! records.
//!
//! ```text
//! page             id (8)  kind (2)  count (2)  overflow (4), then the elements, then their keys and values
//! branch element   offset (4)  key length (4)  child page (8)
//! leaf element     flags (4)  offset (4)  key length (4)  value length (4)
//! bucket           root page (8)  sequence (8), then a leaf page if the root page is 0
//! ```
//! Numbers are little-endian, and an element's offset is relative to the element. A page continues through
//! `overflow` further pages. The database is read one page at a time instead of being mapped, so that
//! resident memory stays bounded.

use crate::error::Error;
use bytes::{Buf, Bytes};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

pub(crate) const MAGIC: u32 = 0xED0C_DAED;
pub(crate) const VERSION: u32 = 2;
pub(crate) const BRANCH: u16 = 1;
pub(crate) const LEAF: u16 = 2;
/// The flag of a leaf element whose value is a bucket.
pub(crate) const BUCKET_FLAG: u32 = 1;
/// The size of a page header, and also of an element and of a bucket header.
pub(crate) const HEADER_BYTES: usize = 16;
/// The used part of the first page, which ends with a checksum of 8 bytes.
pub(crate) const META_BYTES: usize = 80;
/// The maximum size of a page with its overflow. A leaf holds only a few large values, and etcd's have at
/// most 10 MiB.
const PAGE_BYTES_MAX: u64 = 128 << 20;
/// The maximum height of a tree. Real trees have fewer than ten levels.
const DEPTH_MAX: usize = 32;

/// Returns whether a file that starts with these bytes is a bbolt database. Needs at least 20 bytes.
pub fn is_snapshot(start: &[u8]) -> bool {
    start.get(HEADER_BYTES..).is_some_and(|meta| meta.starts_with(&MAGIC.to_le_bytes()))
}

/// A file that supports positioned reads.
pub trait ReadAt {
    /// Reads bytes from `offset` into `buffer`, and returns their number, which is 0 at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
}

impl ReadAt for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        FileExt::read_at(self, buffer, offset)
    }
}

impl ReadAt for Vec<u8> {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let rest = usize::try_from(offset).ok().and_then(|offset| self.get(offset..));
        io::Read::read(&mut rest.unwrap_or_default(), buffer)
    }
}

/// A sequential reader of a file, from `offset` on.
pub(crate) struct Cursor<'a, F> {
    pub(crate) file: &'a F,
    pub(crate) offset: u64,
}

impl<F: ReadAt> io::Read for Cursor<'_, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.file.read_at(buffer, self.offset)?;
        self.offset += bytes as u64;
        Ok(bytes)
    }
}

/// The first page of a database. bbolt alternates between two such pages, but in a snapshot the first is the
/// current one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Meta {
    pub(crate) page_bytes: u64,
    pages: u64,
    root: u64,
    pub(crate) transaction: u64,
}

impl Meta {
    pub(crate) fn parse(page: &[u8; META_BYTES]) -> Result<Meta, Error> {
        let mut fields = &page[HEADER_BYTES..];
        let magic = fields.get_u32_le();
        let version = fields.get_u32_le();
        let page_bytes = u64::from(fields.get_u32_le());
        let _flags = fields.get_u32_le();
        let root = fields.get_u64_le();
        let _sequence = fields.get_u64_le();
        let _free_list = fields.get_u64_le();
        let pages = fields.get_u64_le();
        let transaction = fields.get_u64_le();
        let checksum = fields.get_u64_le();

        if magic != MAGIC || checksum != meta_checksum(page) {
            return Err(Error::damaged("the checksum of its first page does not match"));
        }
        if version != VERSION {
            return Err(Error::damaged(format!("its bbolt format is {version}, not {VERSION}")));
        }

        // The file is untrusted. These bounds keep the product of the two numbers from overflowing.
        let is_valid_page_size = page_bytes.is_power_of_two() && (512..=1 << 20).contains(&page_bytes);
        let is_valid_page_count = (2..1 << 40).contains(&pages);
        if !is_valid_page_size || !is_valid_page_count {
            return Err(Error::damaged(format!("it claims to have {pages} pages of {page_bytes} bytes")));
        }
        Ok(Meta { page_bytes, pages, root, transaction })
    }

    /// Returns the size of the database, in bytes.
    pub(crate) fn bytes(self) -> u64 {
        self.pages * self.page_bytes
    }
}

/// Computes the checksum of the first page, a 64-bit FNV-1a hash.
pub(crate) fn meta_checksum(page: &[u8]) -> u64 {
    let fields = page[HEADER_BYTES..META_BYTES - 8].iter();
    fields.fold(0xCBF2_9CE4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01B3))
}

/// A key and value in a bucket. Both keep their whole page in memory.
pub(crate) struct Record {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// The position of the value in the file, in bytes.
    pub(crate) offset: u64,
    is_bucket: bool,
}

/// The root of a bucket's tree.
pub(crate) enum Bucket {
    /// The number of the root page.
    Page(u64),
    /// A single leaf that is stored in the bucket's record, at `offset` in the file.
    Inline { leaf: Bytes, offset: u64 },
}

/// An open database.
#[derive(Debug)]
pub(crate) struct Database<F> {
    pub(crate) file: F,
    meta: Meta,
}

impl<F: ReadAt> Database<F> {
    /// Opens a database. The caller must have checked that the file is as long as its first page claims,
    /// because that length bounds the work of [`Database::walk`].
    pub(crate) fn open(file: F) -> Result<Database<F>, Error> {
        let mut first = [0; META_BYTES];
        io::Read::read_exact(&mut Cursor { file: &file, offset: 0 }, &mut first)?;
        Ok(Database { meta: Meta::parse(&first)?, file })
    }

    /// Finds a top-level bucket.
    pub(crate) fn bucket(&self, name: &str) -> Result<Option<Bucket>, Error> {
        let found = self.find(&Bucket::Page(self.meta.root), name)?;
        let Some(Record { value, offset, .. }) = found.filter(|record| record.is_bucket) else {
            return Ok(None);
        };

        let Some(mut header) = value.get(..HEADER_BYTES) else {
            return Err(Error::damaged(format!("the bucket `{name}` is cut off")));
        };
        Ok(Some(match header.get_u64_le() {
            0 => Bucket::Inline { leaf: value.slice(HEADER_BYTES..), offset: offset + HEADER_BYTES as u64 },
            root => Bucket::Page(root),
        }))
    }

    /// Finds a record by scanning a bucket, which should be small.
    pub(crate) fn find(&self, bucket: &Bucket, key: &str) -> Result<Option<Record>, Error> {
        let mut found = None;
        self.walk(bucket, |record| {
            if record.key == key {
                found = Some(record);
            }
            Ok::<_, Error>(())
        })?;
        Ok(found)
    }

    /// Calls `visit` for each record of a bucket, in strictly ascending key order.
    ///
    /// Fails if the tree has more pages than the file, so a cycle or a shared subtree cannot make the walk
    /// take longer than reading the file once.
    pub(crate) fn walk<E: From<Error>>(
        &self,
        bucket: &Bucket,
        mut visit: impl FnMut(Record) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut previous_key = Vec::new();
        let mut visit_in_order = |record: Record| {
            if record.key <= previous_key {
                let why = format!("the record at byte {} is out of order", record.offset);
                return Err(Error::damaged(why).into());
            }
            previous_key.clear();
            previous_key.extend_from_slice(&record.key);
            visit(record)
        };

        let root = match bucket {
            Bucket::Inline { leaf, offset } => {
                return Page::parse(leaf.clone(), *offset)?.records(visit_in_order);
            }
            Bucket::Page(root) => *root,
        };

        // Walk the tree depth first. `path` holds the unvisited children of each page from the root down.
        let mut bytes_left = self.meta.bytes();
        let mut path = vec![vec![root].into_iter()];
        while let Some(children) = path.last_mut() {
            let Some(number) = children.next() else {
                path.pop();
                continue;
            };

            let page = self.page(number)?;
            match bytes_left.checked_sub(page.bytes.len() as u64) {
                Some(left) if path.len() <= DEPTH_MAX => bytes_left = left,
                _ => return Err(Error::damaged(format!("its tree has a cycle at page {number}")).into()),
            }

            match page.kind {
                BRANCH => path.push(page.children().into_iter()),
                _ => page.records(&mut visit_in_order)?,
            }
        }
        Ok(())
    }

    /// Reads `length` bytes at `offset`.
    pub(crate) fn read(&self, offset: u64, length: u64) -> Result<Bytes, Error> {
        if length > PAGE_BYTES_MAX || offset.saturating_add(length) > self.meta.bytes() {
            return Err(Error::damaged(format!("the page at byte {offset} claims to have {length} bytes")));
        }
        let mut bytes = vec![0; length as usize];
        io::Read::read_exact(&mut Cursor { file: &self.file, offset }, &mut bytes)?;
        Ok(bytes.into())
    }

    /// Reads a page, with its overflow pages.
    fn page(&self, number: u64) -> Result<Page, Error> {
        let Meta { page_bytes, pages, .. } = self.meta;
        if number >= pages {
            return Err(Error::damaged(format!("it refers to page {number}, but has only {pages} pages")));
        }

        let offset = number * page_bytes;
        let mut bytes = self.read(offset, page_bytes)?;
        let own_number = (&bytes[..]).get_u64_le();
        let overflow = (&bytes[12..]).get_u32_le();
        if own_number != number {
            return Err(Error::damaged(format!("page {number} has the number {own_number}")));
        }

        // Only the header tells how long the page is, so a longer one is read again in full.
        if overflow > 0 {
            bytes = self.read(offset, (1 + u64::from(overflow)) * page_bytes)?;
        }
        Page::parse(bytes, offset)
    }
}

/// A page whose header and elements lie within `bytes`.
struct Page {
    bytes: Bytes,
    /// The position of the page in the file, in bytes.
    offset: u64,
    kind: u16,
    /// The position in `bytes` at which the elements end.
    elements_end: usize,
}

impl Page {
    fn parse(bytes: Bytes, offset: u64) -> Result<Page, Error> {
        let mut header = bytes.get(8..HEADER_BYTES).ok_or_else(|| malformed(offset))?;
        let kind = header.get_u16_le();
        let count = usize::from(header.get_u16_le());

        let elements_end = (1 + count) * HEADER_BYTES;
        if elements_end > bytes.len() || (kind == BRANCH && count == 0) {
            return Err(malformed(offset));
        }
        Ok(Page { bytes, offset, kind, elements_end })
    }

    /// Returns the position of each element in the page.
    fn elements(&self) -> impl Iterator<Item = usize> {
        (HEADER_BYTES..self.elements_end).step_by(HEADER_BYTES)
    }

    /// Returns the page numbers in a branch page.
    fn children(&self) -> Vec<u64> {
        self.elements().map(|at| (&self.bytes[at + 8..]).get_u64_le()).collect()
    }

    /// Calls `visit` for each record in a leaf page. Records must not overlap, which bounds their total size.
    fn records<E: From<Error>>(&self, mut visit: impl FnMut(Record) -> Result<(), E>) -> Result<(), E> {
        if self.kind != LEAF {
            return Err(malformed(self.offset).into());
        }

        let mut previous_end = self.elements_end as u64;
        for at in self.elements() {
            let mut element = &self.bytes[at..];
            let is_bucket = element.get_u32_le() & BUCKET_FLAG != 0;
            let key_at = at as u64 + u64::from(element.get_u32_le());
            let value_at = key_at + u64::from(element.get_u32_le());
            let end = value_at + u64::from(element.get_u32_le());
            if key_at < previous_end || end > self.bytes.len() as u64 {
                return Err(malformed(self.offset).into());
            }
            previous_end = end;

            visit(Record {
                key: self.bytes.slice(key_at as usize..value_at as usize),
                value: self.bytes.slice(value_at as usize..end as usize),
                offset: self.offset + value_at,
                is_bucket,
            })?;
        }
        Ok(())
    }
}

fn malformed(offset: u64) -> Error {
    Error::damaged(format!("the page at byte {offset} is malformed"))
}
