//! Pagination: the size of a page of keys, and the cursor for the next one.

use bytes::Bytes;
use serde::Serialize;

/// Approximate maximum size of a page of keys, in bytes. It limits both the raw keys and values and their
/// JSON encoding.
pub(crate) const PAGE_BYTES_MAX: usize = 4 << 20;

/// A pagination cursor: the position and revision at which a page of keys begins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Cursor {
    pub(crate) revision: u64,
    /// The last key of the previous page. In a range delete, the first key of the next batch.
    pub(crate) key: Bytes,
}

impl Cursor {
    /// Parses the form `REVISION.KEY`, in which the key is in hexadecimal.
    pub(crate) fn parse(text: &str) -> Option<Cursor> {
        let (revision, hex) = text.split_once('.')?;
        // Check for digits, because `parse` alone would accept a leading `+`.
        if !revision.bytes().all(|byte| byte.is_ascii_digit()) || !hex.len().is_multiple_of(2) {
            return None;
        }

        let digit = |byte: u8| char::from(byte).to_digit(16);
        let (pairs, _) = hex.as_bytes().as_chunks();
        let key: Option<Vec<u8>> =
            pairs.iter().map(|&[high, low]| Some((digit(high)? * 16 + digit(low)?) as u8)).collect();
        Some(Cursor { revision: revision.parse().ok()?, key: key?.into() })
    }

    /// Returns the form that [`Cursor::parse`] accepts.
    pub(crate) fn text(&self) -> String {
        let key: String = self.key.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{}.{key}", self.revision)
    }
}

/// The pagination fields at the end of every page of keys.
#[derive(Serialize)]
pub(crate) struct PageEnd {
    more: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
    revision: u64,
}

impl PageEnd {
    /// Creates the pagination fields for a page whose last key is `last`.
    pub(crate) fn new(more: bool, last: Option<&Bytes>, revision: u64) -> PageEnd {
        let cursor = last.filter(|_| more).map(|key| Cursor { revision, key: key.clone() }.text());
        PageEnd { more, cursor, revision }
    }
}
