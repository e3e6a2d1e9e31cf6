//! Priority classes of commands, which decide what an overloaded node still accepts. They do not affect how a
//! command is applied.

use prost::Message;

use super::{Command, EtcdOpKind, HEADER_BYTES, Operation};

/// The size limit of a command with priority. Every role fits.
const COMMAND_BYTES_MAX: usize = 128 << 10;
/// The size limit of an etcd transaction that counts as a release.
const RELEASE_BYTES_MAX: usize = 1 << 10;

/// A class of commands that has its own reserve at each capacity limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Priority {
    /// The renewal of a lease.
    Renewal,
    /// The release of a lease or a lock.
    Release,
    /// A change to roles or tokens, or maintenance.
    Administration,
}

impl Operation {
    /// Returns the operation's priority class, or `None` for an ordinary write.
    pub fn priority(&self) -> Option<Priority> {
        match self {
            Operation::KeepLease(_) | Operation::KeepLeases(_) => Some(Priority::Renewal),
            // A client may need a new session for its release.
            Operation::RevokeLease(_) | Operation::ReleaseLock(_) | Operation::OpenSession(_) => {
                Some(Priority::Release)
            }
            // etcd's clients release a lock or resign by deleting its key.
            Operation::EtcdTxn(txn) => {
                let does_more = txn.any(|kind| match kind {
                    EtcdOpKind::Delete(delete) => delete.span.end.is_some() || delete.want_previous,
                    EtcdOpKind::Read(_) | EtcdOpKind::Put(_) => true,
                    EtcdOpKind::Choose(_) => false,
                });
                (!does_more && txn.encoded_len() <= RELEASE_BYTES_MAX).then_some(Priority::Release)
            }
            Operation::PutRole(_)
            | Operation::AddToken(_)
            | Operation::RevokeTokens(_)
            | Operation::PutUser(_)
            | Operation::PutPrefixRule(_)
            | Operation::CompactKept(_)
            | Operation::Compact(_)
            | Operation::SetFeatureLevel(_)
            | Operation::Expire(_) => Some(Priority::Administration),
            Operation::Put(_)
            | Operation::Delete(_)
            | Operation::Clear(_)
            | Operation::Txn(_)
            | Operation::Bulk(_)
            | Operation::Increment(_)
            | Operation::DeleteRange(_)
            | Operation::GrantLease(_)
            | Operation::AcquireLock(_) => None,
        }
    }
}

/// Returns the [`Priority`] of an encoded command. This decodes the command, so call it only once a limit is
/// reached.
pub fn priority_of(encoded: &[u8]) -> Option<Priority> {
    let body = encoded.get(HEADER_BYTES..).filter(|body| body.len() <= COMMAND_BYTES_MAX);
    body.and_then(|body| Command::decode(body).ok()?.operation?.priority())
}
