//! The conversion of a member's own database, `member/snap/db`, to a snapshot.
//!
//! Such a file has no SHA-256 and is longer than its data. Either of its first two pages may be the current
//! one.

use crate::bolt::{Cursor, META_BYTES, Meta, is_snapshot};
use crate::error::Error;
use ring::digest::{Context, SHA256};
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;

/// The warning for a file that [`convert_member_file`] has converted.
pub const UNVERIFIED: &str =
    "the file has no checksum, so only its structure was checked, and it may lack etcd's latest writes";
/// The page size to assume if the first page is torn.
const USUAL_PAGE_BYTES: u64 = 4 << 10;

/// Turns a private copy of a member's database into a snapshot, in place. Returns false, and changes nothing,
/// for any other file.
pub fn convert_member_file(copy: &File) -> Result<bool, Error> {
    let length = copy.metadata()?.len();
    let read_page = |offset| {
        let mut page = [0; META_BYTES];
        copy.read_exact_at(&mut page, offset).map(|()| page)
    };

    // A member's database has a whole number of pages, whereas a snapshot ends with its SHA-256.
    let Some(first) = read_page(0).ok().filter(|page| is_snapshot(page)) else { return Ok(false) };
    let page_bytes = Meta::parse(&first).map_or(USUAL_PAGE_BYTES, |meta| meta.page_bytes);
    if !length.is_multiple_of(page_bytes) || length < 2 * page_bytes {
        return Ok(false);
    }

    // bbolt writes its two meta pages in turn. The intact one with the later transaction is current.
    let second = read_page(page_bytes)?;
    let intact = [second, first].into_iter().filter_map(|page| Some((Meta::parse(&page).ok()?, page)));
    let Some((meta, current)) = intact.max_by_key(|(meta, _)| meta.transaction) else { return Ok(false) };
    if length < meta.bytes() {
        return Err(Error::Truncated { at: length });
    }

    // Put the current page first, cut off the preallocated space, and append the SHA-256.
    copy.write_all_at(&current, 0)?;
    copy.set_len(meta.bytes())?;

    let mut hash = Context::new(&SHA256);
    let mut input = Cursor { file: copy, offset: 0 };
    let mut buffer = vec![0; 256 << 10];
    while let bytes @ 1.. = input.read(&mut buffer)? {
        hash.update(&buffer[..bytes]);
    }
    copy.write_all_at(hash.finish().as_ref(), meta.bytes())?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Snapshot;
    use crate::testing::etcd_3_4;

    #[test]
    fn the_newer_of_the_intact_first_pages_counts() {
        // The second page of a snapshot is one transaction older. Give it a root that cannot be read.
        let mut database = etcd_3_4();
        database.truncate(database.len() - 32);
        let older = &mut database[4096..];
        older[32..40].fill(0xFF);
        let checksum = crate::bolt::meta_checksum(older);
        older[72..80].copy_from_slice(&checksum.to_le_bytes());
        let revision = |bytes: &[u8]| {
            let copy = tempfile::tempfile()?;
            copy.write_all_at(bytes, 0)?;
            assert!(convert_member_file(&copy)?);
            Ok::<_, Error>(Snapshot::open(copy)?.summary()?.revision)
        };
        assert!(matches!(revision(&database[..12_288]), Err(Error::Truncated { .. })));
        database.extend([0; 8192]);
        assert_eq!(revision(&database).unwrap(), 10);
        database[..8192].rotate_left(4096);
        assert_eq!(revision(&database).unwrap(), 10);
        database[70] ^= 1;
        assert_eq!(revision(&database).unwrap(), 10);
    }
}
