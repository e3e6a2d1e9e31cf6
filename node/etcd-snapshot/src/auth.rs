//! etcd's users and roles.

use bytes::Bytes;
use prost::Message;

/// A user: etcd's `authpb.User`.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct User {
    /// The user's name.
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// The bcrypt hash of the password, or empty if there is none.
    #[prost(bytes = "bytes", tag = "2")]
    pub hash: Bytes,
    /// The names of the user's roles.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub roles: Vec<Bytes>,
    /// The user's options, which releases before 3.4 do not store.
    #[prost(message, optional, tag = "4")]
    pub options: Option<UserOptions>,
}

/// etcd's `authpb.UserAddOptions`.
#[derive(Clone, PartialEq, Message)]
pub struct UserOptions {
    /// Whether etcd rejects every password, even one that was set later.
    #[prost(bool, tag = "1")]
    pub no_password: bool,
}

impl std::fmt::Debug for User {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("User").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A role: etcd's `authpb.Role`.
#[derive(Clone, PartialEq, Message)]
pub struct Role {
    /// The role's name.
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// The role's permissions.
    #[prost(message, repeated, tag = "2")]
    pub permissions: Vec<Permission>,
}

/// A permission on a key or a range: etcd's `authpb.Permission`.
#[derive(Clone, PartialEq, Message)]
pub struct Permission {
    /// 0 for reading, 1 for writing, and 2 for both.
    #[prost(int32, tag = "1")]
    pub kind: i32,
    /// The key, or the start of the range.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    /// The end of the range, or empty for a single key.
    #[prost(bytes = "bytes", tag = "3")]
    pub range_end: Bytes,
}
