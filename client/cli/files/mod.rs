//! The conversion between local files and keys.
//!
//! On the way in, [`source`] reads and merges files, and [`plan`] compares the result with the stored keys.
//! On the way out, [`formats`] renders keys as a file.

// Single values.
pub(super) mod input;
pub(super) mod value;

// Many keys in one file.
pub(super) mod formats;

// From files to changes.
pub(super) mod exclude;
mod fields;
pub(super) mod mistakes;
pub(super) mod plan;
pub(super) mod source;

// The display of changes.
pub(super) mod line_diff;

// The updates of `balsa sync`, which can be rolled back.
pub(super) mod synced_directory;
pub(super) mod trial;
