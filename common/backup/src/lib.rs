//! Scheduled backups in an S3-compatible store or a directory: naming, encryption, scheduling and retention.
//!
//! The listing of a [`Destination`] is the only catalog, and the only means by which nodes coordinate. A node
//! takes a backup in these steps:
//!
//! ```text
//! claim     write .balsa-TIME-CLUSTER-NODE.pending, so that other nodes wait
//! upload    write balsa-TIME-CLUSTER-REVISION.backup, which becomes visible only when it is complete
//! verify    read the backup back
//! confirm   delete the claim; from now on the backup counts
//! prune     delete the backups that retention does not keep
//! ```
//!
//! No file is ever overwritten, and a cluster never changes another cluster's files.
//!
//! A restore reads from a [`Source`]. The format of a backup is in [`balsa_wire::backup`].
//!
//! All I/O in this crate blocks. Async code must call it on a separate thread, and drop its values there too.

mod error;
mod location;

mod ancestry;
mod catalog;
mod name;
mod retention;
mod schedule;

pub mod archive;
mod download;
mod keys;
mod storage;

mod claim;
mod destination;
mod notes;
mod source;

#[cfg(test)]
mod tests;

pub use ancestry::{Ancestry, origin};
pub use catalog::{Backup, Catalog};
pub use claim::NewBackup;
pub use destination::Destination;
pub use download::Download;
pub use error::{Error, ErrorKind};
pub use keys::{Keys, new_key};
pub use location::Location;
pub use name::{BackupName, ClaimName, parse_cluster};
pub use notes::notes;
pub use retention::Retention;
pub use schedule::Schedule;
pub use source::{ReadOptions, Source};
pub use storage::Capacity;
