//! How a node becomes part of a cluster, and how it learns that it no longer is.
//!
//! [`become_member()`] looks at what the disk holds. A blank disk founds a cluster with its peers (`found_with_peers`, by
//! the rules of [`founding`], which is pure) or joins one (`join`). [`crate::data_dir`] has the records on disk.

mod ask_peers;
mod become_member;
mod blank;
mod found_with_peers;
pub mod founding;
mod founding_mark;
mod given_up;
mod join;
mod member;
mod waiting;
mod wrong_cluster;

pub use ask_peers::{Callers, ControlCall};
pub use become_member::become_member;
pub(crate) use found_with_peers::{answer_as_member, tell_to_begin};
pub use given_up::given_up;
pub use member::{Member, MemberError, MembershipSettings};
pub use waiting::Waiting;
pub use wrong_cluster::wrong_cluster;
