//! The description of a snapshot that the restore commands show, and the user's choice about authentication.

use crate::checksum::Checksum;
use crate::error::Error;
use serde::{Deserialize, Serialize};

/// The facts about a snapshot that can be determined without sorting its keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    /// The snapshot's SHA-256 and length.
    pub checksum: Checksum,
    /// The etcd cluster's version, such as `3.6`, or `unknown`.
    pub version: String,
    /// The etcd cluster's revision.
    pub revision: u64,
    /// The number of leases.
    pub leases: u64,
    /// The number of etcd users.
    pub users: u64,
    /// The number of etcd roles.
    pub roles: u64,
    /// The number of etcd members.
    pub members: u64,
    /// Whether the etcd cluster had authentication enabled.
    pub has_authentication: bool,
}

/// Whether a cluster that is created from an etcd snapshot requires authentication.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Authentication {
    /// Require a cluster key and authentication, and import the users and roles if etcd enforced them
    Required,
    /// Let any client read and write all keys
    Disabled,
}

impl Summary {
    /// Decides whether the new cluster requires authentication. Fails if etcd required it and the user has
    /// not chosen.
    pub fn authentication(&self, chosen: Option<Authentication>) -> Result<Authentication, Error> {
        match chosen {
            Some(chosen) => Ok(chosen),
            None if self.has_authentication => Err(Error::Authentication),
            None => Ok(Authentication::Disabled),
        }
    }

    /// Lists the parts of the snapshot that no restore carries over.
    pub fn not_imported(&self) -> String {
        format!("members ({}), alarms, and the history of keys", self.members)
    }
}
