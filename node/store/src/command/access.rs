//! Who asks for a command, and who may do what.

use bytes::Bytes;

/// Who asked for a command. It is absent if that was nobody with a name, or the cluster itself.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Caller {
    /// Its name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The ID of the token that proved the name; empty: something else did.
    #[prost(string, tag = "2")]
    pub token: String,
    /// By which roles and tokens the command was judged: [`crate::Position::access`] at that time.
    #[prost(uint64, tag = "3")]
    pub judged_at: u64,
}

/// What a role can allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Can {
    /// Read keys.
    Read = 0,
    /// Set and delete keys.
    Write = 1,
    /// Use locks.
    Lock = 2,
    /// Everything, including changes of members, roles and tokens.
    Admin = 3,
    /// Anything at all. No role allows this by itself; whoever has any other right has this one.
    Anything = 4,
}

/// A role: what its members may do.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Role {
    /// Rights add up.
    #[prost(message, repeated, tag = "1")]
    pub allow: Vec<Rule>,
    /// The names of its members.
    #[prost(string, repeated, tag = "2")]
    pub members: Vec<String>,
}

/// What a role allows with the keys, or locks, of a prefix.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Rule {
    /// The prefix; empty: everything.
    #[prost(string, tag = "1")]
    pub prefix: String,
    /// What it allows.
    #[prost(enumeration = "Can", repeated, tag = "2")]
    pub can: Vec<i32>,
}

/// Sets or removes a role.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutRole {
    /// Its name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// `None`: remove it.
    #[prost(message, optional, tag = "2")]
    pub role: Option<Role>,
}

/// Adds a token.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AddToken {
    /// Its ID, which is not secret.
    #[prost(string, tag = "1")]
    pub id: String,
    /// Whose token it is.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The SHA-256 of the token.
    #[prost(bytes = "bytes", tag = "3")]
    pub digest: Bytes,
    /// How long it lasts, in milliseconds of cluster time; 0: until it is revoked.
    #[prost(uint64, tag = "4")]
    pub ttl_ms: u64,
}

/// Revokes tokens.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RevokeTokens {
    /// The one with this ID; empty: all of a name.
    #[prost(string, tag = "1")]
    pub id: String,
    /// The name, if there is no ID.
    #[prost(string, tag = "2")]
    pub name: String,
}

impl RevokeTokens {
    /// Returns whether this revokes the token with this ID and name.
    pub fn matches(&self, id: &str, name: &str) -> bool {
        if self.id.is_empty() { self.name == name } else { self.id == id }
    }
}

/// Roles or tokens were set or removed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AccessChanged {
    /// How many existed before.
    #[prost(uint64, tag = "1")]
    pub existed: u64,
}

/// The caller may not do this; nothing was done.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Forbidden {
    /// The right that is missing.
    #[prost(enumeration = "Can", tag = "1")]
    pub can: i32,
    /// The first key, or name of a lock, for which it is needed.
    #[prost(bytes = "bytes", tag = "2")]
    pub start: Bytes,
    /// The first one after the range; `None`: no end.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub end: Option<Bytes>,
}

impl Forbidden {
    /// Reports a missing permission on a key or lock whose name the caller may not learn. The range is empty.
    pub fn undisclosed(can: Can) -> Forbidden {
        Forbidden { can: can as i32, start: Bytes::new(), end: Some(Bytes::new()) }
    }

    /// Returns whether this was created by [`Forbidden::undisclosed`].
    pub fn is_undisclosed(&self) -> bool {
        *self == Forbidden::undisclosed(self.can())
    }
}
