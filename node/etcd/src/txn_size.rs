//! Limits on the size of a transaction. An operation takes two bytes on the wire and hundreds in memory, so
//! operations are also counted before a request is decoded.

use crate::error::EtcdError;
use crate::messages::TxnRequest;
use balsa_engine::limit::Limit;
use balsa_service::Limits;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The limit on the total number of comparisons and operations in a transaction, unless `etcd_txn_ops` needs
/// more.
const ALL_OPS_MAX: usize = 4_096;
/// Maximum nesting depth of transactions. Each nested transaction adds two levels to the encoded log entry,
/// and every node would stop at an entry deeper than the 100 levels that it can decode.
const DEPTH_MAX: usize = 32;
/// Maximum number of JSON values in one comparison or operation of a transaction.
const JSON_VALUES_PER_OP: usize = 20;
/// The Protocol Buffers field numbers of [`TxnRequest::compare`] and of a nested transaction.
const COMPARE_TAG: u32 = 1;
const TXN_TAG: u32 = 4;

/// Returns the maximum size of a request body, in bytes. It allows for JSON, whose field names and base64
/// make a request larger.
pub(crate) fn body_bytes_max(limits: &Limits) -> usize {
    2 * limits.etcd_request_bytes.max(Limits::default().etcd_request_bytes) + (1 << 20)
}

/// Returns the maximum total number of comparisons and operations in a transaction, over all branches and
/// nesting levels. It allows the comparisons and both branches to have the maximum width.
fn all_ops_max(limits: &Limits) -> usize {
    ALL_OPS_MAX.max(3 * limits.etcd_txn_ops)
}

/// Rejects a transaction that is too wide, is nested too deeply, or has too many comparisons and operations
/// in total. A nested transaction may only use the width that the enclosing ones leave.
pub(crate) fn check(txn: &TxnRequest, limits: &Limits) -> Result<(), EtcdError> {
    within(parts(txn, limits.etcd_txn_ops, DEPTH_MAX), all_ops_max(limits))
}

/// Rejects a transaction before it is decoded if it is nested too deeply or has too many comparisons and
/// operations in total.
pub(crate) fn check_encoded(txn: &[u8], limits: &Limits) -> Result<(), EtcdError> {
    within(encoded_parts(txn, DEPTH_MAX), all_ops_max(limits))
}

/// Rejects a request with more JSON values than the largest allowed transaction. It counts commas and opening
/// brackets and braces, which cannot occur in the base64 of keys and values.
pub(crate) fn check_json(request: &[u8], limits: &Limits) -> Result<(), EtcdError> {
    let values = request.iter().filter(|byte| matches!(byte, b',' | b'[' | b'{')).count();
    within(Some(values), JSON_VALUES_PER_OP * all_ops_max(limits))
}

fn within(count: Option<usize>, limit: usize) -> Result<(), EtcdError> {
    let fits = count.is_some_and(|count| count <= limit);
    if fits {
        Ok(())
    } else {
        Err(EtcdError::invalid("too many operations in txn request").at(Limit::EtcdTxnOps))
    }
}

/// Counts the comparisons and operations in a transaction. Returns `None` if it has more than `width`
/// comparisons or operations in a branch, or is nested deeper than `depth`.
fn parts(txn: &TxnRequest, width: usize, depth: usize) -> Option<usize> {
    let widths = [txn.compare.len(), txn.success.len(), txn.failure.len()];
    let remaining_width = width.checked_sub(*widths.iter().max()?)?;
    let remaining_depth = depth.checked_sub(1)?;

    let mut count: usize = widths.iter().sum();
    for nested in txn.success.iter().chain(&txn.failure).filter_map(|op| op.request_txn.as_ref()) {
        count += parts(nested, remaining_width, remaining_depth)?;
    }
    Some(count)
}

/// Counts the comparisons and operations in an encoded transaction. Returns `None` if its nesting exceeds
/// `depth`.
fn encoded_parts(txn: &[u8], depth: usize) -> Option<usize> {
    let remaining_depth = depth.checked_sub(1)?;
    let mut count = 0;
    for (tag, part) in fields(txn) {
        count += 1;
        if tag == COMPARE_TAG {
            continue;
        }
        for (_, nested) in fields(part).filter(|(kind, _)| *kind == TXN_TAG) {
            count += encoded_parts(nested, remaining_depth)?;
        }
    }
    Some(count)
}

/// Iterates over the length-delimited fields of a Protocol Buffers message, with their field numbers. Stops
/// where the decoder would fail.
fn fields(mut rest: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        while !rest.is_empty() {
            let (tag, kind) = decode_key(&mut rest).ok()?;
            if kind == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
                return Some((tag, rest.split_off(..length)?));
            }
            skip_field(kind, tag, &mut rest, DecodeContext::default()).ok()?;
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use super::super::messages::{Compare, PutRequest, RequestOp};
    use super::*;
    use prost::Message;

    #[test]
    fn encoded_and_decoded_transactions_have_the_same_count() {
        // The put's value looks like encoded operations, but must not be counted as such.
        let put =
            PutRequest { key: "a".into(), value: vec![0x22, 2, 0x12, 0].into(), ..PutRequest::default() };
        let put = RequestOp { request_put: Some(put), ..RequestOp::default() };
        let mut txn = TxnRequest::default();
        for depth in 1..=DEPTH_MAX + 1 {
            let unknown = [0x78, 1];
            let bytes = [&unknown[..], &txn.encode_to_vec()].concat();
            let expected = (depth <= DEPTH_MAX).then_some(4 * (depth - 1));
            assert_eq!(
                (encoded_parts(&bytes, DEPTH_MAX), parts(&txn, Limits::default().etcd_txn_ops, DEPTH_MAX)),
                (expected, expected)
            );
            let inner = RequestOp { request_txn: Some(txn), ..RequestOp::default() };
            let compare = vec![Compare { version: Some(1), ..Compare::default() }];
            txn = TxnRequest { compare, success: vec![put.clone()], failure: vec![put.clone(), inner] };
        }
    }

    #[test]
    fn too_many_operations_are_rejected_before_decoding() {
        let limits = Limits::default();
        for (count, fits) in [(ALL_OPS_MAX, true), (1_000_000, false)] {
            assert_eq!(check_encoded(&[0x12, 0].repeat(count), &limits).is_ok(), fits);
            assert_eq!(
                check_json(format!(r#"{{"success":[{}{{}}]}}"#, "{},".repeat(count)).as_bytes(), &limits)
                    .is_ok(),
                fits
            );
        }
    }
}
