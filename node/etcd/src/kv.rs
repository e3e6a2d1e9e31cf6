//! etcd's KV service. Reads, writes and transactions are all translated into the store's [`EtcdTxn`].

use crate::call::Call;
use crate::error::EtcdError;
use crate::messages::{
    CompactionRequest, Compare, DeleteRangeRequest, DeleteRangeResponse, Done, KeyValue, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use crate::txn_size;
use balsa_engine::limit::Limit;
use balsa_service::{Consistency, Error, LARGE_MULTIPLEXED_BYTES, Limits, TXN_BYTES_MAX, keys_of_etcd_txn};
use balsa_shell::metrics::Metrics;
use balsa_store::access::ALL;
use balsa_store::command::{
    CommandResult, Compact, CompareTarget, Comparison, Conditional, ConditionalDone, EtcdDelete, EtcdOp,
    EtcdOpKind, EtcdOpResult, EtcdOpResultKind, EtcdPut, EtcdTxn, EtcdTxnDone, Operation, Permission,
    RejectReason, Relation, Select, SortBy, SortOrder, Span, TxnItem, Value, lease_id, lease_of_id,
};
use balsa_store::{EtcdTxnError, View};
use bytes::Bytes;
use prost::Message;
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::Code;

/// A buffered read is rejected if it needs more than the memory budget for responses divided by this number.
const BUFFERED_DIVISOR: usize = 4;
/// A larger result is read and encoded on the blocking pool, so that it does not hold up the event loop.
pub(crate) const INLINE_BYTES_MAX: usize = 2 << 20;

/// Authorizes a read-only KV operation, and returns the view that it must read.
pub(crate) async fn view_for(call: &Call, txn: &EtcdTxn, is_stale: bool) -> Result<View, EtcdError> {
    call.context.trace.uses(keys_of_etcd_txn(txn));
    let consistency = if is_stale { Consistency::Stale } else { Consistency::Linearizable };
    Ok(call.read_view(consistency, |caller| caller.permit_txn(txn)).await?.into_view())
}

/// Runs a read-only KV operation whose result must fit into memory.
pub(crate) async fn read(
    call: &Call,
    view: View,
    txn: EtcdTxn,
) -> Result<(u64, EtcdOpResultKind), EtcdError> {
    let bytes_max = call.context.limits().response_bytes / BUFFERED_DIVISOR;
    read_within(call, view, txn, bytes_max).await?.ok_or_else(|| {
        let why = format!(
            "a read that is part of a transaction, or is not sorted by key, is limited to {bytes_max} bytes: set a \
             lower limit, or use a Range call that is sorted by key"
        );
        EtcdError::plain(Code::ResourceExhausted, why).at(Limit::EtcdResultSize)
    })
}

/// Runs a read-only KV operation. Returns `None` if it needs more than `bytes_max` bytes.
pub(crate) async fn read_within(
    call: &Call,
    view: View,
    txn: EtcdTxn,
    bytes_max: usize,
) -> Result<Option<(u64, EtcdOpResultKind)>, EtcdError> {
    let context = &call.context;
    let txn = Arc::new(txn);
    let read = |bytes_max| {
        let view = view.clone();
        let txn = Arc::clone(&txn);
        move || match view.run(&txn, bytes_max) {
            Err(EtcdTxnError::RejectReason(RejectReason::TooLarge)) => Ok(None),
            done => done.map(|done| Some((done.encoded_len(), done))),
        }
    };

    loop {
        // A few small values are cheap enough to read on this thread. Anything else goes to the blocking
        // pool.
        let mut found = None;
        if txn.few_keys().is_some() {
            found = context.read_small(read(bytes_max.min(INLINE_BYTES_MAX))).await??;
        }
        if found.is_none() {
            found = context.read_large(read(bytes_max)).await??;
        }
        let Some((bytes, done)) = found else { return Ok(None) };

        // If the response has to wait for memory, the result is dropped meanwhile, and read again afterwards.
        let reserved = if bytes < LARGE_MULTIPLEXED_BYTES {
            Some(done)
        } else {
            context.reserve_response(done, bytes).await?
        };
        if let Some(done) = reserved {
            return single_result(call, done).map(Some);
        }
    }
}

/// Returns the revision and the result of a transaction that has exactly one operation.
fn single_result(call: &Call, done: EtcdTxnDone) -> Result<(u64, EtcdOpResultKind), EtcdError> {
    count_operations(call.context.service.metrics(), &done.results);
    let result = done.results.into_iter().next().and_then(|result| result.kind);
    Ok((done.revision, result.ok_or_else(EtcdError::unexpected_reply)?))
}

/// Counts the operations that a transaction has run, including nested ones, in the metrics.
fn count_operations(metrics: &Metrics, results: &[EtcdOpResult]) {
    for kind in results.iter().filter_map(|result| result.kind.as_ref()) {
        match kind {
            EtcdOpResultKind::Read(_) => metrics.etcd_ranges.inc(),
            EtcdOpResultKind::Put(_) => metrics.etcd_puts.inc(),
            EtcdOpResultKind::Delete(_) => metrics.etcd_deletes.inc(),
            EtcdOpResultKind::Choose(done) => {
                metrics.etcd_txns.inc();
                count_operations(metrics, &done.results);
            }
        }
    }
}

/// Handles etcd's `Put`, which sets a key's value.
pub(crate) async fn put(call: Arc<Call>, request: PutRequest) -> Result<PutResponse, EtcdError> {
    let size = request.encoded_len();
    let lease = lease_of_id(request.lease);
    let written = write(&call, EtcdTxn::of([EtcdOpKind::Put(to_put(request)?)]), size).await;

    // When a put outside a transaction refers to both a missing lease and a missing key, etcd reports the
    // lease.
    let lacks_lease = |error: &EtcdError| {
        *error == RejectReason::NoKey.into() && lease != 0 && !call.context.has_lease(lease)
    };
    let (revision, result) =
        written.map_err(|error| if lacks_lease(&error) { EtcdError::no_lease() } else { error })?;

    match result {
        EtcdOpResultKind::Put(done) => {
            Ok(PutResponse { header: call.header(revision), prev_kv: done.previous.map(key_value) })
        }
        _ => Err(EtcdError::unexpected_reply()),
    }
}

/// Handles etcd's `DeleteRange`, which deletes a key or a range of keys.
pub(crate) async fn delete(
    call: Arc<Call>,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, EtcdError> {
    let size = request.encoded_len();
    let txn = EtcdTxn::of([EtcdOpKind::Delete(to_delete(request)?)]);
    let (revision, result) = write(&call, txn, size).await?;

    match result {
        EtcdOpResultKind::Delete(done) => Ok(DeleteRangeResponse {
            header: call.header(revision),
            deleted: done.deleted.cast_signed(),
            prev_kvs: done.previous.into_iter().map(key_value).collect(),
        }),
        _ => Err(EtcdError::unexpected_reply()),
    }
}

/// Handles etcd's `Txn`, which runs a transaction.
pub(crate) async fn txn(call: Arc<Call>, request: TxnRequest) -> Result<TxnResponse, EtcdError> {
    let size = request.encoded_len();
    txn_size::check(&request, call.context.limits())?;
    let is_stale = reads_only_stale(&request);
    let conditional = to_conditional(request)?;
    for branch in [&conditional.then, &conditional.otherwise] {
        check_duplicates(branch)?;
    }

    // A transaction that cannot write in any branch is served as a read, without a log entry.
    let txn = EtcdTxn::of([EtcdOpKind::Choose(conditional)]);
    let (revision, result) = if txn.changes() {
        write(&call, txn, size).await?
    } else {
        read(&call, view_for(&call, &txn, is_stale).await?, txn).await?
    };

    match result {
        EtcdOpResultKind::Choose(done) => {
            Ok(TxnResponse { header: call.header(revision), ..txn_response(done) })
        }
        _ => Err(EtcdError::unexpected_reply()),
    }
}

/// Handles etcd's `Compact`, which discards the history before a revision.
pub(crate) async fn compact(call: Arc<Call>, request: CompactionRequest) -> Result<Done, EtcdError> {
    let view = call.linearizable_view(|caller| caller.permit(Permission::Admin, ALL)).await?.into_view();
    call.context.audit();

    let newest = view.revision();
    if request.revision > newest.cast_signed() {
        return Err(RejectReason::Future.into());
    }
    // etcd keeps the compaction revision readable and watchable, so the store must discard one revision less.
    let discarded = request.revision.checked_sub(1).and_then(|revision| u64::try_from(revision).ok());
    let revision = discarded.ok_or(EtcdError::from(RejectReason::Compacted))?;

    // Propose the compaction even if its revision is already compacted: the command postpones automatic
    // compaction, which would otherwise also overtake the client's next compaction request.
    let is_late = view.compacted_revision() >= revision.max(1);
    match call.apply(Operation::Compact(Compact { revision, is_regular: true })).await? {
        CommandResult::Compacted(_) if is_late => Err(RejectReason::Compacted.into()),
        CommandResult::Compacted(_) => {
            // A follower catches up, so that it serves no compacted revision afterwards. The compaction has
            // succeeded either way.
            let _ = call.context.confirm_read().await;
            Ok(Done { header: call.header(newest) })
        }
        other => Err(EtcdError::from_reply(other)),
    }
}

/// Runs an operation that may change keys. `size` is the size of the request in bytes.
pub(crate) async fn write(
    call: &Call,
    txn: EtcdTxn,
    size: usize,
) -> Result<(u64, EtcdOpResultKind), EtcdError> {
    check_sizes(&txn, size, call.context.limits())?;

    // The response to a completed write cannot be rejected, so its memory is checked first.
    if txn.returns_values() {
        call.context.service.check_response_budget(call.context.trace.holder())?;
    }

    // A delete of a range without an upper bound goes to the audit log.
    txn.each(&mut |op| {
        if let Some(EtcdOpKind::Delete(delete)) = &op.kind
            && delete.span.end.as_ref().is_some_and(Bytes::is_empty)
        {
            call.context.audit();
        }
    });

    match call.apply(Operation::EtcdTxn(txn)).await? {
        CommandResult::EtcdTxn(done) => single_result(call, done),
        other => Err(EtcdError::from_reply(other)),
    }
}

/// Rejects a write if its request, its log entry, or one of its values or keys is too large.
fn check_sizes(txn: &EtcdTxn, request_bytes: usize, limits: &Limits) -> Result<(), EtcdError> {
    if request_bytes > limits.etcd_request_bytes {
        return Err(EtcdError::too_large(Limit::EtcdRequestBytes));
    }
    // A log entry can be larger than its request.
    if txn.encoded_len() > TXN_BYTES_MAX {
        return Err(EtcdError::too_large(Limit::EntryBytes));
    }

    if largest_put(txn, |put| put.value.len()) > limits.untyped_value_bytes() {
        return Err(EtcdError::too_large(Limit::ValueBytes));
    }
    let longest_key = largest_put(txn, |put| put.key.len());
    if longest_key > limits.key_bytes {
        return Err(Error::KeyTooLong { bytes: longest_key, limit_bytes: limits.key_bytes }.into());
    }
    Ok(())
}

/// Applies `size` to every put in all branches of a transaction, and returns the largest result, or 0 if
/// there is no put.
fn largest_put(txn: &EtcdTxn, size: impl Fn(&EtcdPut) -> usize) -> usize {
    let mut largest = 0;
    txn.each(&mut |op| {
        if let Some(EtcdOpKind::Put(put)) = &op.kind {
            largest = largest.max(size(put));
        }
    });
    largest
}

/// Converts etcd's `key` and `range_end` to the store's key range.
pub(crate) fn span(key: &Bytes, range_end: &Bytes) -> Result<Span, EtcdError> {
    if key.is_empty() {
        return Err(EtcdError::invalid("key is not provided"));
    }

    // In etcd, an empty `range_end` selects only `key`, and a single zero byte selects all keys from `key`
    // on.
    let end = match &range_end[..] {
        [] => None,
        [0] => Some(Bytes::new()),
        _ => Some(range_end.clone()),
    };
    Ok(Span { start: key.clone(), end })
}

/// Converts a `Range` request to the store's read operation. A negative revision or limit counts as none.
pub(crate) fn select(request: &RangeRequest) -> Result<Select, EtcdError> {
    let span = span(&request.key, &request.range_end)?;
    let invalid = |_| EtcdError::invalid("invalid sort option");
    Ok(Select {
        span,
        revision: u64::try_from(request.revision).unwrap_or_default(),
        limit: u64::try_from(request.limit).unwrap_or_default(),
        keys_only: request.keys_only,
        count_only: request.count_only,
        sort_by: SortBy::try_from(request.sort_target).map_err(invalid)? as i32,
        order: SortOrder::try_from(request.sort_order).map_err(invalid)? as i32,
        revision_from: request.min_mod_revision,
        revision_to: request.max_mod_revision,
        created_from: request.min_create_revision,
        created_to: request.max_create_revision,
    })
}

fn to_put(request: PutRequest) -> Result<EtcdPut, EtcdError> {
    if request.key.is_empty() {
        return Err(EtcdError::invalid("key is not provided"));
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(EtcdError::invalid("value is provided"));
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(EtcdError::invalid("lease is provided"));
    }

    Ok(EtcdPut {
        key: request.key,
        value: request.value,
        lease: lease_of_id(request.lease),
        keep_value: request.ignore_value,
        keep_lease: request.ignore_lease,
        want_previous: request.prev_kv,
        is_json: false,
    })
}

fn to_delete(request: DeleteRangeRequest) -> Result<EtcdDelete, EtcdError> {
    Ok(EtcdDelete { span: span(&request.key, &request.range_end)?, want_previous: request.prev_kv })
}

/// Returns whether a transaction is non-empty and contains only serializable (possibly stale) reads.
fn reads_only_stale(txn: &TxnRequest) -> bool {
    let mut ops = txn.success.iter().chain(&txn.failure).peekable();
    ops.peek().is_some() && ops.all(|op| op.request_range.as_ref().is_some_and(|range| range.serializable))
}

/// Converts etcd's transaction to the store's.
fn to_conditional(txn: TxnRequest) -> Result<Conditional, EtcdError> {
    let branch = |ops: Vec<RequestOp>| {
        ops.into_iter().map(|op| Ok(to_operation(op)?.into())).collect::<Result<Vec<_>, EtcdError>>()
    };
    Ok(Conditional {
        comparisons: txn.compare.into_iter().map(to_comparison).collect::<Result<_, _>>()?,
        then: branch(txn.success)?,
        otherwise: branch(txn.failure)?,
    })
}

fn to_operation(op: RequestOp) -> Result<EtcdOpKind, EtcdError> {
    Ok(match op {
        RequestOp { request_txn: Some(txn), .. } => EtcdOpKind::Choose(to_conditional(txn)?),
        RequestOp { request_delete_range: Some(delete), .. } => EtcdOpKind::Delete(to_delete(delete)?),
        RequestOp { request_put: Some(put), .. } => EtcdOpKind::Put(to_put(put)?),
        RequestOp { request_range: Some(range), .. } => EtcdOpKind::Read(select(&range)?),
        // An empty operation gets the same error as in etcd: "key not found".
        _ => return Err(EtcdError::invalid("key not found")),
    })
}

fn to_comparison(compare: Compare) -> Result<Comparison, EtcdError> {
    let span = span(&compare.key, &compare.range_end)?;
    // The numbers are those of etcd's `CompareTarget` enum.
    let given = match compare.target {
        0 => CompareTarget::Version(compare.version.unwrap_or_default()),
        1 => CompareTarget::Created(compare.create_revision.unwrap_or_default()),
        2 => CompareTarget::Revision(compare.mod_revision.unwrap_or_default()),
        3 => CompareTarget::Value(compare.value.unwrap_or_default()),
        4 => CompareTarget::Lease(compare.lease.unwrap_or_default()),
        _ => return Err(EtcdError::invalid("invalid comparison target")),
    };
    let relation =
        Relation::try_from(compare.result).map_err(|_| EtcdError::invalid("invalid comparison"))?;
    Ok(Comparison { span, relation: relation as i32, given: Some(given) })
}

/// Returns the keys that a transaction branch may put and the ranges that it may delete. Fails if any path
/// through the branch writes a key twice, unless both writes are deletes.
fn check_duplicates(ops: &[EtcdOp]) -> Result<(BTreeSet<&Bytes>, Vec<&Span>), EtcdError> {
    let twice = || EtcdError::from(RejectReason::Twice);
    let kinds = || ops.iter().filter_map(|op| op.kind.as_ref());

    let mut puts = BTreeSet::<&Bytes>::new();
    let mut deletes = Vec::new();
    for kind in kinds() {
        if let EtcdOpKind::Delete(delete) = kind {
            deletes.push(&delete.span);
        }
    }

    // Only one branch of a nested transaction runs, so its branches may overlap each other, but nothing else.
    for kind in kinds() {
        let EtcdOpKind::Choose(nested) = kind else { continue };
        let (then_puts, then_deletes) = check_duplicates(&nested.then)?;
        let (otherwise_puts, otherwise_deletes) = check_duplicates(&nested.otherwise)?;
        let nested_deletes: Vec<&Span> = then_deletes.into_iter().chain(otherwise_deletes).collect();
        let nested_puts: BTreeSet<&Bytes> = then_puts.into_iter().chain(otherwise_puts).collect();

        if nested_puts.iter().any(|key| puts.contains(key))
            || deletes_any(&deletes, &nested_puts)
            || deletes_any(&nested_deletes, &puts)
        {
            return Err(twice());
        }
        puts.extend(nested_puts);
        deletes.extend(nested_deletes);
    }

    // The branch's own puts come last, when all other writes are known.
    let mut own_puts = BTreeSet::new();
    for kind in kinds() {
        let EtcdOpKind::Put(put) = kind else { continue };
        if !puts.insert(&put.key) {
            return Err(twice());
        }
        own_puts.insert(&put.key);
    }
    if deletes_any(&deletes, &own_puts) { Err(twice()) } else { Ok((puts, deletes)) }
}

/// Returns whether any of the ranges in `deletes` contains one of `keys`.
fn deletes_any(deletes: &[&Span], keys: &BTreeSet<&Bytes>) -> bool {
    // If a range contains any of the keys, it contains the first one at or after its start.
    let first_from = |start: &Bytes| keys.range::<Bytes, _>(start..).next();
    !keys.is_empty()
        && deletes.iter().any(|span| first_from(&span.start).is_some_and(|key| span.contains(key)))
}

/// Converts an item from a transaction's result to etcd's `KeyValue`.
pub(crate) fn key_value(item: TxnItem) -> KeyValue {
    let TxnItem { key, value } = item;
    key_and_value(key, &value.unwrap_or_default())
}

/// Converts a key and its value to etcd's `KeyValue`.
pub(crate) fn key_and_value(key: Bytes, value: &Value) -> KeyValue {
    KeyValue {
        key,
        create_revision: value.create_revision.cast_signed(),
        mod_revision: value.revision.cast_signed(),
        version: value.version.cast_signed(),
        value: value.value.clone(),
        lease: lease_id(value.lease),
    }
}

fn txn_response(done: ConditionalDone) -> TxnResponse {
    let responses = done.results.into_iter().map(response_op).collect();
    TxnResponse { header: Some(ResponseHeader::default()), succeeded: done.held, responses }
}

/// Converts the result of one operation in a transaction to etcd's response, whose header has only the
/// revision.
fn response_op(result: EtcdOpResult) -> ResponseOp {
    let header =
        Some(ResponseHeader { revision: result.revision.cast_signed(), ..ResponseHeader::default() });

    match result.kind {
        Some(EtcdOpResultKind::Read(selected)) => ResponseOp {
            response_range: Some(RangeResponse {
                header,
                kvs: selected.items.into_iter().map(key_value).collect(),
                more: selected.more,
                count: selected.count.cast_signed(),
            }),
            ..ResponseOp::default()
        },
        Some(EtcdOpResultKind::Put(done)) => ResponseOp {
            response_put: Some(PutResponse { header, prev_kv: done.previous.map(key_value) }),
            ..ResponseOp::default()
        },
        Some(EtcdOpResultKind::Delete(done)) => ResponseOp {
            response_delete_range: Some(DeleteRangeResponse {
                header,
                deleted: done.deleted.cast_signed(),
                prev_kvs: done.previous.into_iter().map(key_value).collect(),
            }),
            ..ResponseOp::default()
        },
        Some(EtcdOpResultKind::Choose(done)) => {
            ResponseOp { response_txn: Some(txn_response(done)), ..ResponseOp::default() }
        }
        None => ResponseOp::default(),
    }
}
