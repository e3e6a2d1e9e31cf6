//! Idempotency keys on the etcd API, in the gRPC metadata `idempotency-key`.
//!
//! Only `Put`, `DeleteRange` and `Txn` use the key. Other calls ignore it, because a Go program passes one
//! context, with its metadata, to many calls.

use crate::error::EtcdError;
use balsa_service::{IDEMPOTENCY_KEY_BYTES_MAX, idempotency_key};
use balsa_store::command::{IdempotencyKey, Operation, RequestId};
use balsa_wire::header::IDEMPOTENCY_KEY;
use bytes::Bytes;
use hyper::header::HeaderMap;
use tonic::Code;
use xxhash_rust::xxh3::xxh3_128;

/// The header in which clients of etcd's JSON gateway pass this metadata.
const GATEWAY_HEADER: &str = "grpc-metadata-idempotency-key";

/// Returns a call's idempotency key, if it has one.
pub(crate) fn key_in(headers: &HeaderMap) -> Result<Option<String>, EtcdError> {
    let mut values = headers.get_all(IDEMPOTENCY_KEY).iter().chain(headers.get_all(GATEWAY_HEADER));
    let Some(value) = values.next() else { return Ok(None) };
    let invalid = |why| EtcdError::plain(Code::InvalidArgument, why);

    // Go appends to a context's metadata. Picking one of the keys could take a new write for a retry.
    if values.next().is_some() {
        return Err(invalid(format!(
            "the call has several {IDEMPOTENCY_KEY} values; add each key to a context without one"
        )));
    }
    let key = idempotency_key(value.as_bytes());
    key.map(Some).ok_or_else(|| {
        invalid(format!(
            "{IDEMPOTENCY_KEY} must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} visible ASCII characters"
        ))
    })
}

/// Returns the request ID of an operation. The fingerprint is stored, so it covers the operation's form in the
/// log, which never changes.
pub(crate) fn request_id(key: &str, operation: &Operation) -> RequestId {
    let mut encoded = Vec::with_capacity(operation.encoded_len());
    operation.encode(&mut encoded);

    let fingerprint = Bytes::copy_from_slice(&xxh3_128(&encoded).to_le_bytes());
    RequestId::Key(IdempotencyKey { key: key.to_owned(), fingerprint })
}
