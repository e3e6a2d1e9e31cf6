//! Execution of [`EtcdTxn`], the general transactions behind etcd's API.
//!
//! The first pass evaluates all comparisons against the state before the transaction, and plans the
//! operations to run. The second pass runs them in order and buffers their writes. Execution never changes
//! the store: the write path commits the buffered writes, and read-only operations run on a published view
//! without going through the log ([`View::run`]).

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::history::{HistoryError, Scan};
use super::page_size::page_size;
use super::view::View;
use crate::command::{
    BUFFERED_BYTES_MAX, BUFFERED_KEY_BYTES, CompareTarget, Comparison, Conditional, ConditionalDone,
    EtcdDelete, EtcdDeleteDone, EtcdOp, EtcdOpKind, EtcdOpResult, EtcdOpResultKind, EtcdPut, EtcdPutDone,
    EtcdTxn, EtcdTxnDone, RejectReason, Relation, SCANNED_KEYS_MAX, Select, Selected, SortBy, SortOrder,
    Span, TXN_RESULT_BYTES_MAX, TxnItem, Value, lease_id,
};
use crate::error::StoreError;
use crate::mvcc::layers::Values;

/// The maximum number of keys that a scan reads at once.
pub(super) const PAGE_KEYS: usize = 1_000;
/// The approximate number of bytes that a scan reads at once.
pub(super) const PAGE_BYTES: usize = 1 << 20;

/// Returns an upper bound on the size of an item in a reply.
pub(crate) fn item_bytes(key: &[u8], value: &Value) -> usize {
    64 + key.len() + value.value.len() + value.content_type.as_ref().map_or(0, String::len)
}

/// Returns the memory usage of a buffered key.
fn buffered_bytes(key: &[u8], value: Option<&Value>) -> usize {
    BUFFERED_KEY_BYTES + key.len() + value.map_or(0, |value| value.value.len())
}

/// An error that prevented an etcd transaction's operations from running.
#[derive(Debug, thiserror::Error)]
pub enum EtcdTxnError {
    /// The transaction's operations are not valid in the store's current state.
    #[error("the transaction is invalid in the current state: {0:?}")]
    RejectReason(RejectReason),
    /// The lease does not exist, or the caller may not use it.
    #[error("lease {0} cannot be used")]
    NoLease(u64),
    /// The state could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<HistoryError> for EtcdTxnError {
    fn from(error: HistoryError) -> EtcdTxnError {
        match error {
            HistoryError::Compacted { .. } => EtcdTxnError::RejectReason(RejectReason::Compacted),
            HistoryError::Future { .. } => EtcdTxnError::RejectReason(RejectReason::Future),
            HistoryError::Store(error) => EtcdTxnError::Store(error),
        }
    }
}

/// A buffered write to one key.
pub(crate) struct Write {
    /// The number, within the transaction, of the operation that made the write.
    pub(crate) step: u32,
    /// The new value, or `None` for a deletion.
    pub(crate) value: Option<Value>,
}

impl View {
    /// Runs the operations of a log entry, and returns their results and their uncommitted writes.
    /// `has_lease` tells whether the caller may attach keys to a lease.
    pub(crate) fn run_logged(
        &self,
        steps: &[EtcdOp],
        has_lease: &dyn Fn(u64) -> bool,
    ) -> Result<(Vec<EtcdOpResult>, BTreeMap<Bytes, Write>), EtcdTxnError> {
        let mut run = Executor { keys_left: SCANNED_KEYS_MAX, ..Executor::new(self, TXN_RESULT_BYTES_MAX) };
        let planned = run.plan(steps, has_lease)?;
        let results = run.steps(&planned)?;
        Ok((results, run.written))
    }

    /// Runs read-only operations. Fails if the results, or the items that a read collects for sorting, exceed
    /// `bytes_max` bytes.
    pub fn run(&self, steps: &EtcdTxn, bytes_max: usize) -> Result<EtcdTxnDone, EtcdTxnError> {
        let mut run = Executor { collected_bytes_max: bytes_max, ..Executor::new(self, bytes_max) };
        let planned = run.plan(&steps.steps, &|_| false)?;
        Ok(EtcdTxnDone { revision: self.revision(), results: run.steps(&planned)? })
    }

    /// Returns the oldest revision at which a watch can start.
    pub fn first_revision(&self) -> u64 {
        self.compacted_revision() + 1
    }

    /// Checks that operations can read at a revision. 0 stands for the newest revision, which is always
    /// readable.
    pub fn check_revision(&self, revision: u64) -> Result<(), RejectReason> {
        if revision > self.revision() {
            return Err(RejectReason::Future);
        }
        if revision != 0 && revision < self.first_revision().min(self.revision()) {
            return Err(RejectReason::Compacted);
        }
        Ok(())
    }
}

/// An operation that will run. For a conditional, this holds the outcome and the operations of the chosen
/// branch.
enum PlannedStep<'a> {
    Read(&'a Select),
    Put(&'a EtcdPut),
    Delete(&'a EtcdDelete),
    Choose(bool, Vec<PlannedStep<'a>>),
}

/// Evaluates a comparison for one key. `None` stands for an absent key.
pub(crate) fn compare_key(relation: Relation, given: &CompareTarget, value: Option<&Value>) -> bool {
    let number = |of: fn(&Value) -> i64| value.map_or(0, of);
    let order = match given {
        CompareTarget::Version(given) => number(|value| value.version.cast_signed()).cmp(given),
        CompareTarget::Created(given) => number(|value| value.create_revision.cast_signed()).cmp(given),
        CompareTarget::Revision(given) => number(|value| value.revision.cast_signed()).cmp(given),
        CompareTarget::Lease(given) => number(|value| lease_id(value.lease)).cmp(given),
        CompareTarget::Value(given) => match value {
            Some(value) => value.value.cmp(given),
            None => return false,
        },
    };
    match relation {
        Relation::Equal => order.is_eq(),
        Relation::Greater => order.is_gt(),
        Relation::Less => order.is_lt(),
        Relation::NotEqual => order.is_ne(),
    }
}

/// A paginated scan over the keys that exist at a revision.
struct Pages<'a> {
    view: &'a View,
    revision: u64,
    /// The key range that remains to be scanned, or `None` when the scan is complete.
    left: Option<(Bound<Bytes>, Bound<&'a [u8]>)>,
}

impl<'a> Pages<'a> {
    /// Returns the scan's next page of at most `keys_max` keys. An empty page marks the end of the scan.
    fn next(&mut self, values: Values, keys_max: usize) -> Result<Vec<(Bytes, Value)>, HistoryError> {
        let Some((start, end)) = &self.left else { return Ok(Vec::new()) };
        let scan = Scan { values, ..Scan::new(start.as_ref().map(|key| &key[..]), *end) };
        let page = self.view.page_at(self.revision, scan, keys_max.min(page_size(PAGE_KEYS)), PAGE_BYTES)?;

        let last = page.items.last().filter(|_| page.more);
        self.left = last.map(|(key, _)| (Bound::Excluded(key.clone()), *end));
        Ok(page.items)
    }

    /// Counts the keys that the scan has not returned yet.
    fn count(self) -> Result<u64, HistoryError> {
        let Some((start, end)) = &self.left else { return Ok(0) };
        let scan = Scan::new(start.as_ref().map(|key| &key[..]), *end);
        Ok(self.view.count_at(self.revision, scan, usize::MAX)?.keys as u64)
    }
}

/// Returns the bounds of a key range, or `None` if the range is empty.
fn bounds(span: &Span) -> Option<(Bound<Bytes>, Bound<&[u8]>)> {
    span.contains(&span.start).then(|| (Bound::Included(span.start.clone()), span.keys().1))
}

/// The state of a running transaction.
struct Executor<'a> {
    before: &'a View,
    /// The transaction's buffered writes.
    written: BTreeMap<Bytes, Write>,
    /// The memory usage of `written`, as counted by [`buffered_bytes`].
    buffered_bytes: usize,
    has_changed: bool,
    /// The number of the transaction's operations that have started.
    steps: u32,
    /// The number of bytes that the transaction's results may still take.
    bytes_left: usize,
    /// The number of keys that the transaction may still scan. This is checked only when a range starts, so
    /// the last range may exceed it.
    keys_left: u64,
    /// The memory limit for the items that one range read collects before it sorts them and applies its
    /// limit.
    collected_bytes_max: usize,
}

impl<'a> Executor<'a> {
    fn new(before: &'a View, bytes_left: usize) -> Executor<'a> {
        Executor {
            before,
            written: BTreeMap::new(),
            buffered_bytes: 0,
            has_changed: false,
            steps: 0,
            bytes_left,
            keys_left: u64::MAX,
            collected_bytes_max: BUFFERED_BYTES_MAX,
        }
    }

    /// Evaluates all conditionals, and validates the chosen operations in order against the state before the
    /// transaction.
    fn plan<'s>(
        &mut self,
        steps: &'s [EtcdOp],
        has_lease: &dyn Fn(u64) -> bool,
    ) -> Result<Vec<PlannedStep<'s>>, EtcdTxnError> {
        let kinds = steps.iter().filter_map(|step| step.kind.as_ref());
        kinds.map(|kind| self.plan_step(kind, has_lease)).collect()
    }

    fn plan_step<'s>(
        &mut self,
        kind: &'s EtcdOpKind,
        has_lease: &dyn Fn(u64) -> bool,
    ) -> Result<PlannedStep<'s>, EtcdTxnError> {
        match kind {
            EtcdOpKind::Read(select) => {
                self.before.check_revision(select.revision).map_err(EtcdTxnError::RejectReason)?;
                Ok(PlannedStep::Read(select))
            }
            EtcdOpKind::Put(put) => {
                self.check_put(put, has_lease)?;
                Ok(PlannedStep::Put(put))
            }
            EtcdOpKind::Delete(delete) => Ok(PlannedStep::Delete(delete)),
            EtcdOpKind::Choose(Conditional { comparisons, then, otherwise }) => {
                let mut held = true;
                for comparison in comparisons {
                    held = held && self.holds(comparison)?;
                }
                let branch = if held { then } else { otherwise };
                Ok(PlannedStep::Choose(held, self.plan(branch, has_lease)?))
            }
        }
    }

    /// Checks that a put's key exists if the put keeps a part of it, and that its lease can be used.
    fn check_put(&self, put: &EtcdPut, has_lease: &dyn Fn(u64) -> bool) -> Result<(), EtcdTxnError> {
        let needs_key = put.keep_value || put.keep_lease;
        if needs_key && self.before.find(&put.key, Values::LeftOut)?.is_none() {
            return Err(EtcdTxnError::RejectReason(RejectReason::NoKey));
        }
        if put.lease != 0 && !put.keep_lease && !has_lease(put.lease) {
            return Err(EtcdTxnError::NoLease(put.lease));
        }
        Ok(())
    }

    /// Returns whether a comparison holds for every key in its range. An empty range is compared as one
    /// absent key.
    fn holds(&mut self, comparison: &Comparison) -> Result<bool, EtcdTxnError> {
        let Comparison { span, given, .. } = comparison;
        let Some(given) = given else { return Ok(false) };
        let compare = |value: Option<&Value>| compare_key(comparison.relation(), given, value);
        let values = Values::if_wanted(matches!(given, CompareTarget::Value(_)));

        if span.end.is_none() {
            return Ok(compare(self.before.find(&span.start, values)?.as_ref()));
        }

        let mut pages = self.pages(self.before.revision(), span)?;
        let mut page = pages.next(values, PAGE_KEYS)?;
        if page.is_empty() {
            return Ok(compare(None));
        }

        while !page.is_empty() {
            self.charge_keys(page.len() as u64);
            if !page.iter().all(|(_, value)| compare(Some(value))) {
                return Ok(false);
            }
            page = pages.next(values, PAGE_KEYS)?;
        }
        Ok(true)
    }

    /// Starts to scan a range, unless earlier ranges have used up the transaction's budget of scanned keys.
    fn pages<'s>(&self, revision: u64, span: &'s Span) -> Result<Pages<'s>, EtcdTxnError>
    where
        'a: 's,
    {
        if self.keys_left == 0 {
            return Err(EtcdTxnError::RejectReason(RejectReason::TooLarge));
        }
        Ok(Pages { view: self.before, revision, left: bounds(span) })
    }

    /// Charges scanned keys to the transaction's budget. The count must be the same on every node, regardless
    /// of caches and flushes.
    fn charge_keys(&mut self, keys: u64) {
        self.keys_left = self.keys_left.saturating_sub(keys);
    }

    /// Buffers a write of the current operation. `None` deletes the key.
    fn write(&mut self, key: Bytes, value: Option<Value>) -> Result<(), EtcdTxnError> {
        self.buffered_bytes += buffered_bytes(&key, value.as_ref());
        match self.written.insert(key, Write { step: self.steps, value }) {
            Some(_) => Err(EtcdTxnError::RejectReason(RejectReason::Twice)),
            None if self.buffered_bytes > BUFFERED_BYTES_MAX => {
                Err(EtcdTxnError::RejectReason(RejectReason::TooLarge))
            }
            None => Ok(()),
        }
    }

    /// Returns the transaction's buffered writes within a key range.
    fn written_in<'s>(&'s self, span: &'s Span) -> impl Iterator<Item = (&'s Bytes, &'s Option<Value>)> {
        let from = self.written.range::<Bytes, _>(&span.start..);
        from.take_while(|(key, _)| span.contains(key)).map(|(key, write)| (key, &write.value))
    }

    /// Runs planned operations in order, and returns their results.
    fn steps(&mut self, planned: &[PlannedStep<'_>]) -> Result<Vec<EtcdOpResult>, EtcdTxnError> {
        let mut results = Vec::with_capacity(planned.len());
        for step in planned {
            self.steps += 1;
            let kind = match step {
                PlannedStep::Read(select) => EtcdOpResultKind::Read(self.read(select)?),
                PlannedStep::Put(put) => EtcdOpResultKind::Put(self.put(put)?),
                PlannedStep::Delete(delete) => EtcdOpResultKind::Delete(self.delete(delete)?),
                PlannedStep::Choose(held, steps) => {
                    EtcdOpResultKind::Choose(ConditionalDone { held: *held, results: self.steps(steps)? })
                }
            };

            let revision = if matches!(step, PlannedStep::Choose(..)) { 0 } else { self.revision() };
            results.push(EtcdOpResult { revision, kind: Some(kind) });
        }
        Ok(results)
    }

    /// Returns the store's revision as it will be with the transaction's buffered writes.
    fn revision(&self) -> u64 {
        self.before.revision() + u64::from(self.has_changed)
    }

    fn value_of(&self, key: &Bytes, values: Values) -> Result<Option<Value>, EtcdTxnError> {
        match self.written.get(key) {
            Some(write) => Ok(write.value.clone()),
            None => Ok(self.before.find(key, values)?),
        }
    }

    /// Builds a result item and charges it to the result size budget. Bytes from the command are copied, so
    /// that the result does not keep the command in memory.
    fn item(&mut self, key: &[u8], mut value: Value) -> Result<TxnItem, EtcdTxnError> {
        let left = self.bytes_left.checked_sub(item_bytes(key, &value));
        self.bytes_left = left.ok_or(EtcdTxnError::RejectReason(RejectReason::TooLarge))?;
        if value.revision > self.before.revision() {
            value.value = Bytes::copy_from_slice(&value.value);
        }
        Ok(TxnItem { key: Bytes::copy_from_slice(key), value: Some(value) })
    }

    fn put(&mut self, put: &EtcdPut) -> Result<EtcdPutDone, EtcdTxnError> {
        // Over a JSON string, a number or a boolean stays text.
        let may_be_text = put.is_json && !put.value.first().is_some_and(|first| b"\"{[".contains(first));
        let values = Values::if_wanted(put.keep_value || put.want_previous || may_be_text);
        let before = self.before.find(&put.key, values)?;
        let stays_json =
            |old: &Value| old.content_type.is_none() && !(may_be_text && old.value.starts_with(b"\""));
        self.has_changed = true;
        let revision = self.revision();

        // etcd's values are raw bytes. They get an empty content type, because `None` would stand for JSON.
        let (value, content_type) = match &before {
            Some(before) if put.keep_value => (before.value.clone(), before.content_type.clone()),
            Some(before) if put.is_json && stays_json(before) => (put.value.clone(), None),
            _ => (put.value.clone(), Some(String::new())),
        };
        let lease = if put.keep_lease { before.as_ref().map_or(0, |before| before.lease) } else { put.lease };
        let (create_revision, version) =
            before.as_ref().map_or((revision, 1), |before| (before.create_revision, before.version + 1));
        let new = Value { value, content_type, revision, create_revision, version, lease };
        self.write(put.key.clone(), Some(new))?;

        let previous = before.filter(|_| put.want_previous).map(|previous| self.item(&put.key, previous));
        Ok(EtcdPutDone { previous: previous.transpose()? })
    }

    fn delete(&mut self, delete: &EtcdDelete) -> Result<EtcdDeleteDone, EtcdTxnError> {
        let values = Values::if_wanted(delete.want_previous);
        let existing = match &delete.span.end {
            None => {
                let value = self.value_of(&delete.span.start, values)?;
                value.map(|value| (delete.span.start.clone(), value)).into_iter().collect()
            }
            Some(_) => self.keys_in(&delete.span, values)?,
        };

        let deleted = existing.len() as u64;
        self.has_changed |= deleted > 0;

        let mut previous = Vec::new();
        for (key, value) in existing {
            self.write(key.clone(), None)?;
            if delete.want_previous {
                previous.push(self.item(&key, value)?);
            }
        }
        Ok(EtcdDeleteDone { deleted, previous })
    }

    /// Returns the keys in a range, including the effects of the transaction's buffered writes.
    fn keys_in(&mut self, span: &Span, values: Values) -> Result<BTreeMap<Bytes, Value>, EtcdTxnError> {
        let mut found = BTreeMap::new();
        let mut bytes = self.buffered_bytes;
        let mut pages = self.pages(self.before.revision(), span)?;

        loop {
            let page = pages.next(values, PAGE_KEYS)?;
            if page.is_empty() {
                break;
            }

            self.charge_keys(page.len() as u64);
            bytes += page.iter().map(|(key, value)| buffered_bytes(key, Some(value))).sum::<usize>();
            if bytes > BUFFERED_BYTES_MAX {
                return Err(EtcdTxnError::RejectReason(RejectReason::TooLarge));
            }
            found.extend(page);
        }

        // Apply the transaction's own writes on top.
        for (key, value) in self.written_in(span) {
            match value {
                Some(value) => found.insert(key.clone(), value.clone()),
                None => found.remove(key),
            };
        }
        Ok(found)
    }

    /// Counts the keys in a range, given that `seen` keys have been scanned and `rest` have not.
    fn count(&self, span: &Span, revision: u64, seen: u64, rest: Pages<'_>) -> Result<u64, EtcdTxnError> {
        if rest.left.is_none() {
            return Ok(seen);
        }

        let count = match self.before.state.counts.get(&self.before.state.layers, span, revision)? {
            Some(known) => known,
            None => seen + rest.count()?,
        };
        self.before.state.counts.insert(span.clone(), revision, count);
        Ok(count)
    }

    /// Reads a key range that the transaction has not written to, page by page.
    fn read_unchanged(&mut self, select: &Select) -> Result<Selection, EtcdTxnError> {
        let revision = if select.revision == 0 { self.before.revision() } else { select.revision };
        let mut selector = Selector::new(select);
        let mut pages = self.pages(revision, &select.span)?;

        while selector.items_needed() > 0 {
            // With a filter, it is unknown how many keys must be scanned to find the items.
            let keys_max = if has_filter(select) { PAGE_KEYS } else { selector.items_needed() };
            let page = pages.next(selector.values(), keys_max)?;
            if page.is_empty() {
                break;
            }

            for (key, value) in page {
                selector.push(key, value);
            }
            selector.prune();
            if selector.bytes > self.collected_bytes_max {
                return Err(EtcdTxnError::RejectReason(RejectReason::TooLarge));
            }
        }

        // Charge the whole range, even if its count was cached, because every node must reach the same total.
        selector.count = self.count(&select.span, revision, selector.count, pages)?;
        self.charge_keys(selector.count);

        if let Some((last, _)) = selector.last_of_page() {
            // Cache the key count of the rest of the range, because the client will probably request the next
            // page of results.
            let next = Span { start: [last, &b"\0"[..]].concat().into(), end: select.span.end.clone() };
            self.before.state.counts.insert(next, revision, selector.count - selector.limit as u64);
        }
        Ok(selector.finish())
    }

    fn read(&mut self, select: &Select) -> Result<Selected, EtcdTxnError> {
        let span = &select.span;
        let selector = Selector::new(select);

        // A read of the current state sees the buffered writes, but a read at an explicit revision does not.
        let Selection { items, count, more } = match (select.revision, &span.end) {
            (0, None) => {
                let found = self.value_of(&span.start, selector.values())?;
                selector.of(found.map(|value| (span.start.clone(), value)))
            }
            (0, _) if self.written_in(span).next().is_some() => {
                let found = self.keys_in(span, selector.values())?;
                selector.of(found)
            }
            _ => self.read_unchanged(select)?,
        };

        let items = items.into_iter().map(|(key, value)| {
            let value = if select.keys_only { Value { value: Bytes::new(), ..value } } else { value };
            self.item(&key, value)
        });
        Ok(Selected { items: items.collect::<Result<_, _>>()?, count, more })
    }
}

/// The result of a range read ([`Select`]).
pub(crate) struct Selection {
    pub(crate) items: Vec<(Bytes, Value)>,
    pub(crate) count: u64,
    pub(crate) more: bool,
}

/// Evaluates a [`Select`]: filters keys as they are scanned, then sorts them and applies the limit.
pub(crate) struct Selector<'a> {
    select: &'a Select,
    /// The number of items that the range read collects before sorting them.
    first: usize,
    /// The number of items that the range read returns after sorting them.
    limit: usize,
    /// The collected items, in key order.
    items: Vec<(Bytes, Value)>,
    /// The size of `items`, as counted by [`item_bytes`].
    bytes: usize,
    count: u64,
}

impl<'a> Selector<'a> {
    pub(crate) fn new(select: &'a Select) -> Selector<'a> {
        let limit = usize::try_from(select.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let is_sorted_later =
            !is_by_key(select) && (select.order() != SortOrder::Unsaid || has_filter(select));

        // Collecting one item beyond the read's limit shows whether the key range has more items.
        let first = if is_sorted_later { usize::MAX } else { limit.saturating_add(1) };

        Selector {
            select,
            first: if select.count_only { 0 } else { first },
            limit,
            items: Vec::new(),
            bytes: 0,
            count: 0,
        }
    }

    /// Returns how many more items the range read must collect.
    fn items_needed(&self) -> usize {
        self.first.saturating_sub(self.items.len())
    }

    /// Returns the last item of the page, if the limit cut off an unfiltered read in key order.
    fn last_of_page(&self) -> Option<&(Bytes, Value)> {
        let is_cut = is_by_key(self.select) && self.items.len() > self.limit && !has_filter(self.select);
        is_cut.then(|| &self.items[self.limit - 1])
    }

    fn values(&self) -> Values {
        Values::if_wanted(
            self.first > 0 && (!self.select.keys_only || self.select.sort_by() == SortBy::Value),
        )
    }

    fn push(&mut self, key: Bytes, value: Value) {
        self.count += 1;
        if self.items_needed() > 0 && passes_filter(self.select, &value) {
            self.bytes += item_bytes(&key, &value);
            self.items.push((key, value));
        }
    }

    /// Drops the collected items that sort beyond the range read's limit, once they make up more than half of
    /// the collected items.
    fn prune(&mut self) {
        if self.items.len() / 2 > self.limit {
            self.sort();
            self.items.truncate(self.limit + 1);
            self.items.sort_by(|(one, _), (other, _)| one.cmp(other));
            self.bytes = self.items.iter().map(|(key, value)| item_bytes(key, value)).sum();
        }
    }

    pub(crate) fn of(mut self, found: impl IntoIterator<Item = (Bytes, Value)>) -> Selection {
        for (key, value) in found {
            self.push(key, value);
        }
        self.finish()
    }

    fn sort(&mut self) {
        let Selector { select, items, .. } = self;
        match select.sort_by() {
            SortBy::Key => {}
            SortBy::Version => items.sort_by_key(|(_, value)| value.version),
            SortBy::Created => items.sort_by_key(|(_, value)| value.create_revision),
            SortBy::Revision => items.sort_by_key(|(_, value)| value.revision),
            SortBy::Value => items.sort_by(|(_, one), (_, other)| one.value.cmp(&other.value)),
        }

        if select.order() == SortOrder::Descending {
            reverse(items, select.sort_by());
        }
    }

    fn finish(mut self) -> Selection {
        self.sort();
        let Selector { mut items, limit, count, .. } = self;
        let more = items.len() > limit;
        items.truncate(limit);
        Selection { items, count, more }
    }
}

/// Reverses sorted items. Items that compare equal stay in ascending key order.
fn reverse(items: &mut [(Bytes, Value)], sort_by: SortBy) {
    items.reverse();
    let is_equal = |one: &(Bytes, Value), other: &(Bytes, Value)| match sort_by {
        SortBy::Key => false,
        SortBy::Version => one.1.version == other.1.version,
        SortBy::Created => one.1.create_revision == other.1.create_revision,
        SortBy::Revision => one.1.revision == other.1.revision,
        SortBy::Value => one.1.value == other.1.value,
    };
    items.chunk_by_mut(is_equal).for_each(<[_]>::reverse);
}

/// Returns whether the result is in ascending key order, which is the order of a scan.
pub(super) fn is_by_key(select: &Select) -> bool {
    select.sort_by() == SortBy::Key && select.order() != SortOrder::Descending
}

pub(super) fn has_filter(select: &Select) -> bool {
    [select.revision_from, select.revision_to, select.created_from, select.created_to]
        .iter()
        .any(|at| *at != 0)
}

pub(super) fn passes_filter(select: &Select, value: &Value) -> bool {
    let revision = value.revision.cast_signed();
    let created = value.create_revision.cast_signed();
    (select.revision_from == 0 || revision >= select.revision_from)
        && (select.revision_to == 0 || revision <= select.revision_to)
        && (select.created_from == 0 || created >= select.created_from)
        && (select.created_to == 0 || created <= select.created_to)
}

/// The reference model shares this module's comparisons and sorting, so model-based tests cannot find a bug
/// in them.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{is_client_lease_id, lease_of_id};

    fn value(text: &'static str, revision: u64, create_revision: u64, version: u64) -> Value {
        Value { value: text.into(), revision, create_revision, version, lease: 7, ..Value::default() }
    }

    #[test]
    fn comparisons_match_their_truth_table() {
        let present = value("b", 5, 3, 2);
        let own = lease_id(7);
        // Each test case has a comparison's operand, and how an existing key and an absent key compare with
        // that operand.
        let table = [
            (CompareTarget::Version(2), Some(0), Some(-1)),
            (CompareTarget::Version(-1), Some(1), Some(1)),
            (CompareTarget::Created(3), Some(0), Some(-1)),
            (CompareTarget::Created(4), Some(-1), Some(-1)),
            (CompareTarget::Revision(5), Some(0), Some(-1)),
            (CompareTarget::Revision(0), Some(1), Some(0)),
            (CompareTarget::Lease(own), Some(0), Some(1)), // Small lease numbers map to negative etcd lease IDs.
            (CompareTarget::Lease(0), Some(-1), Some(0)),
            (CompareTarget::Value("b".into()), Some(0), None),
            (CompareTarget::Value("a".into()), Some(1), None),
            (CompareTarget::Value("bb".into()), Some(-1), None),
        ];
        for (given, present_order, absent_order) in table {
            for (value, order) in [(Some(&present), present_order), (None, absent_order)] {
                let held = [Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual]
                    .map(|relation| compare_key(relation, &given, value));
                let wanted = order.map_or([false; 4], |order| [order == 0, order > 0, order < 0, order != 0]);
                assert_eq!(held, wanted, "{given:?} {value:?}");
            }
        }
    }

    #[test]
    fn chosen_lease_ids_never_collide_with_log_indexes() {
        for (lease, id) in [(0, 0), (7, i64::MIN + 7), (1 << 53, 1 << 53), (1 << 62, 1 << 62), (u64::MAX, -1)]
        {
            assert_eq!((lease_id(lease), lease_of_id(id)), (id, lease));
        }
        for id in [1, 7, 1 << 53, i64::MAX, -5, i64::MIN] {
            assert!(is_client_lease_id(lease_of_id(id)), "{id}");
        }
        assert!(!is_client_lease_id(lease_of_id(i64::MIN + 7)), "that is entry 7");
    }

    #[test]
    fn items_are_filtered_then_sorted_then_limited() {
        let keys = || {
            let items = [("a", "3", 9, 1, 2), ("b", "1", 8, 4, 1), ("c", "2", 7, 2, 2), ("d", "1", 6, 6, 1)];
            items.map(|(key, text, revision, created, version)| {
                (Bytes::from(key), value(text, revision, created, version))
            })
        };
        let select = |sort_by: SortBy, order: SortOrder, limit| Select {
            sort_by: sort_by as i32,
            order: order as i32,
            limit,
            ..Select::default()
        };
        let (unsaid, up, down) = (SortOrder::Unsaid, SortOrder::Ascending, SortOrder::Descending);
        let cases = [
            (select(SortBy::Key, unsaid, 0), "abcd", false),
            (select(SortBy::Key, unsaid, 2), "ab", true),
            (select(SortBy::Key, down, 3), "dcb", true),
            (select(SortBy::Version, up, 0), "bdac", false),
            (select(SortBy::Version, down, 0), "acbd", false),
            (select(SortBy::Created, up, 1), "a", true),
            (select(SortBy::Created, down, 4), "dbca", false),
            (select(SortBy::Revision, up, 2), "dc", true),
            (select(SortBy::Value, up, 0), "bdca", false),
            // If a range request names a sort field but no direction, only the `limit + 1` lowest keys are
            // read and then sorted by that field.
            (select(SortBy::Revision, unsaid, 1), "b", true),
            (Select { revision_from: 7, revision_to: 8, ..select(SortBy::Key, unsaid, 1) }, "b", true),
            (Select { created_from: 2, created_to: 4, ..Select::default() }, "bc", false),
            (Select { count_only: true, ..Select::default() }, "", false),
        ];
        for (select, wanted, more) in cases {
            let found = Selector::new(&select).of(keys());
            let names: Vec<u8> = found.items.iter().flat_map(|(key, _)| key.to_vec()).collect();
            assert_eq!((&names[..], found.more, found.count), (wanted.as_bytes(), more, 4), "{select:?}");
        }
    }
}
