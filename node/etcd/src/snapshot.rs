//! etcd's `Maintenance.Snapshot`, which streams a Balsa backup with the trailer that `etcdctl snapshot save`
//! checks.
//!
//! Invariant: the stream ends without an error only after the last byte of a complete backup.

use crate::call::Call;
use crate::error::EtcdError;
use crate::maintenance::STORAGE_VERSION;
use crate::messages::{Empty, ResponseHeader, SnapshotResponse};
use crate::protocol::Messages;
use balsa_service::{BackupEnding, BackupStream};
use balsa_wire::backup::Trailer;
use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use std::sync::Arc;
use tonic::Code;

/// The maximum size of the blob in one message, in bytes. gRPC clients reject messages above 4 MiB by
/// default.
const BLOB_BYTES_MAX: usize = 256 << 10;

/// Starts a backup, with the same permission, limits and audit record as `GET /v1/backup`.
pub(crate) async fn save(call: Arc<Call>, _: Empty) -> Result<Messages<SnapshotResponse>, EtcdError> {
    call.context.audit();
    call.ensure_revision().await?;
    let (header, backup) = call.context.start_backup(BackupEnding::Trailer).await?;
    Ok(responses(call.header(header.revision), backup))
}

fn responses(header: Option<ResponseHeader>, backup: BackupStream) -> Messages<SnapshotResponse> {
    let transfer = Transfer { header, backup, unsent: Bytes::new() };
    Box::pin(stream::try_unfold(transfer, |mut transfer| async {
        Ok(transfer.next().await?.map(|response| (response, transfer)))
    }))
}

/// A backup that is being split into messages.
struct Transfer {
    /// The response header, until the first message has taken it.
    header: Option<ResponseHeader>,
    backup: BackupStream,
    /// The rest of the part that was last read from the backup.
    unsent: Bytes,
}

impl Transfer {
    async fn next(&mut self) -> Result<Option<SnapshotResponse>, EtcdError> {
        if self.unsent.is_empty() {
            let part = self
                .backup
                .try_next()
                .await
                .map_err(|error| EtcdError::plain(Code::Unavailable, error.to_string()))?;
            let Some(part) = part else { return Ok(None) };
            self.unsent = part;
        }

        let blob = self.unsent.split_to(self.unsent.len().min(BLOB_BYTES_MAX));
        // A backup's length is not known in advance, so this is a lower bound. It is 0 only in the last
        // message, because some clients stop reading at 0.
        let remaining = self.unsent.len() + if self.backup.is_complete() { 0 } else { Trailer::BYTES_MIN };
        Ok(Some(SnapshotResponse {
            header: self.header.take(),
            remaining_bytes: remaining as u64,
            blob,
            version: STORAGE_VERSION.to_owned(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::StreamExt;

    #[tokio::test]
    async fn an_interrupted_backup_ends_with_one_error_and_never_reports_zero_remaining_bytes() {
        let backup = BackupStream::interrupted_after(vec![7; BLOB_BYTES_MAX + 1].into());
        let found: Vec<_> = responses(None, backup)
            .map_ok(|response| (response.blob.len(), response.remaining_bytes))
            .map_err(|error| error.code)
            .take(10)
            .collect()
            .await;
        assert_eq!(found, [Ok((BLOB_BYTES_MAX, 33)), Ok((1, 32)), Err(Code::Unavailable)]);
    }
}
