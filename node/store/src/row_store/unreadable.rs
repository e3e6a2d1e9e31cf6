//! A snapshot in the place of rows that are damaged or gone.

use std::ops::Bound;

use bytes::Bytes;

use super::{RowIter, RowSnapshot};
use crate::error::RowStoreError;

/// A snapshot that reports this error as its damage, and fails every read with it.
pub(crate) struct Unreadable(pub(crate) RowStoreError);

impl RowSnapshot for Unreadable {
    fn damage(&self) -> Option<&str> {
        Some(&self.0.message)
    }

    fn get(&self, _: &[u8]) -> Result<Option<Bytes>, RowStoreError> {
        Err(self.0.clone())
    }

    fn scan(&self, _: Bound<&[u8]>, _: Bound<&[u8]>) -> RowIter {
        Box::new(std::iter::once(Err(self.0.clone())))
    }

    fn scan_back(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> RowIter {
        self.scan(start, end)
    }
}
