//! How a page of keys ends: its size, and the cursor for the next one.

use super::json::Writer;
use bytes::Bytes;

/// The approximate maximum size of a page in bytes, both of its keys and values and of its JSON.
pub(super) const PAGE_BYTES_MAX: usize = 4 << 20;

/// Where a page begins, and at which revision.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Cursor {
    pub(super) revision: u64,
    /// The last key of the previous page.
    pub(super) key: Bytes,
}

impl Cursor {
    pub(super) fn parse(text: &str) -> Option<Cursor> {
        let (revision, key) = text.split_once('.')?;
        let digit = |byte: u8| char::from(byte).to_digit(16);
        if !key.len().is_multiple_of(2) {
            return None;
        }
        let pairs = key.as_bytes().chunks_exact(2);
        let key: Option<Vec<u8>> =
            pairs.map(|pair| Some((digit(pair[0])? * 16 + digit(pair[1])?) as u8)).collect();
        let is_number = !revision.is_empty() && revision.bytes().all(|byte| byte.is_ascii_digit());
        Some(Cursor { revision: revision.parse().ok().filter(|_| is_number)?, key: key?.into() })
    }

    pub(super) fn text(&self) -> String {
        let key: String = self.key.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{}.{key}", self.revision)
    }
}

/// Writes whether there is more, and the cursor for it.
pub(super) fn write_rest(json: &mut Writer, more: bool, last: Option<&Bytes>, revision: u64) -> Vec<u8> {
    json.raw(if more { ",\"more\":true" } else { ",\"more\":false" });
    if let Some(key) = last.filter(|_| more) {
        json.raw(",\"cursor\":").string(&Cursor { revision, key: key.clone() }.text());
    }
    json.raw(",\"revision\":").number(revision).raw("}").finish()
}
