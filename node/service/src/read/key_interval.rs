//! An owned range of keys, which converts to a permission's scope and to the bounds of a scan.

use balsa_store::KeyRange;
use balsa_store::access::{Scope, end_of_prefix};
use bytes::Bytes;
use std::ops::Bound;

/// A range of keys, with an inclusive start and an exclusive end. Without an end, it includes all later keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyInterval {
    /// The first key.
    pub start: Bytes,
    /// The exclusive end, or `None` if there is no upper bound.
    pub end: Option<Bytes>,
}

impl KeyInterval {
    /// Returns the range of all keys with a prefix.
    pub fn from_prefix(prefix: &str) -> KeyInterval {
        let prefix = prefix.as_bytes();
        KeyInterval { start: Bytes::copy_from_slice(prefix), end: end_of_prefix(prefix) }
    }

    /// Returns the range that has only `key`.
    pub fn of_key(key: &str) -> KeyInterval {
        KeyInterval { start: key.to_owned().into(), end: Some(format!("{key}\0").into()) }
    }

    /// Returns the keys that have the prefix, and are within the bounds.
    pub fn new(prefix: Option<&str>, start: Option<&str>, end: Option<&str>) -> KeyInterval {
        let bytes = |key: &str| Bytes::copy_from_slice(key.as_bytes());
        let all = KeyInterval::from_prefix(prefix.unwrap_or_default());
        let start = all.start.max(start.map(bytes).unwrap_or_default());
        KeyInterval { start, end: all.end.into_iter().chain(end.map(bytes)).min() }
    }

    /// Returns the part of this key range that starts at `first`, its first existing key. The result is empty
    /// if `first` is `None`.
    pub fn beginning_at(self, first: Option<Bytes>) -> KeyInterval {
        match first {
            Some(key) => KeyInterval { start: key, end: self.end },
            None => KeyInterval { end: Some(self.start.clone()), start: self.start },
        }
    }

    /// Returns the keys as the scope of a permission check.
    pub fn scope(&self) -> Scope<'_> {
        Scope::Range(&self.start, self.end.as_deref())
    }

    /// Returns the keys as the bounds of a scan.
    pub fn bounds(&self) -> KeyRange<'_> {
        let start = if self.start.is_empty() { Bound::Unbounded } else { Bound::Included(&self.start[..]) };
        (start, self.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded))
    }

    /// Returns whether a key is in the interval.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.start <= key && self.end.as_ref().is_none_or(|end| key < &end[..])
    }

    /// Returns whether every key is in the interval.
    pub fn is_everything(&self) -> bool {
        self.start.is_empty() && self.end.is_none()
    }
}
