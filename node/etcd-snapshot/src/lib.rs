//! A reader for the file that `etcdctl snapshot save` writes: a bbolt database followed by its SHA-256.
//!
//! [`Snapshot`] verifies a file, and reads its changes, its leases and a [`Summary`]. [`verify`] checks a
//! stream that can be read only once. The file is untrusted input, and memory use does not depend on its
//! size.
//!
//! | module | job |
//! | --- | --- |
//! | `error` | the reasons for rejecting a file |
//! | `bolt` | bbolt's pages and B+trees |
//! | `checksum` | the file's length and SHA-256 |
//! | `auth` | the records of users and roles |
//! | `member_file` | the conversion of a member's own database to a snapshot |
//! | `summary` | the description of a snapshot, and the choice about authentication |
//! | `snapshot` | etcd's buckets and records |
//! | `testing` | a writer of snapshots, behind the `testing` feature |

mod error;

mod bolt;

mod checksum;

mod auth;
mod member_file;
mod summary;

mod snapshot;

#[cfg(feature = "testing")]
pub mod testing;

#[cfg(test)]
mod tests;

pub use auth::{Permission, Role, User, UserOptions};
pub use bolt::{ReadAt, is_snapshot};
pub use checksum::{Checksum, verify};
pub use error::Error;
pub use member_file::{UNVERIFIED, convert_member_file};
pub use snapshot::{Change, KeyValue, Lease, Snapshot};
pub use summary::{Authentication, Summary};
