//! General transactions: steps that run in order at one revision. Each sees what those before it wrote.

use bytes::Bytes;

use super::TxnItem;

/// A general transaction. Single writes are transactions of one step.
///
/// All comparisons see the state before the transaction. A revision of the past does, too.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Steps {
    /// What to do, in order.
    #[prost(message, repeated, tag = "1")]
    pub steps: Vec<Step>,
    /// The store's revision is at least this before the steps run. For clients that take the revision 0 for "unknown".
    #[prost(uint64, tag = "2")]
    pub revision_min: u64,
}

/// A step.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Step {
    /// The kind. `None` after decoding: a step that this build does not know.
    #[prost(oneof = "StepKind", tags = "1, 2, 3, 4")]
    pub kind: Option<StepKind>,
}

/// The kinds of step.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum StepKind {
    /// Reads keys.
    #[prost(message, tag = "1")]
    Read(Select),
    /// Sets a key.
    #[prost(message, tag = "2")]
    Put(StepPut),
    /// Deletes keys.
    #[prost(message, tag = "3")]
    Delete(StepDelete),
    /// Goes on with one of two lists of steps.
    #[prost(message, tag = "4")]
    Choose(Choice),
}

/// A key, or a range of keys.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Span {
    /// The first key.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// The first key after the range. Empty: no end. `None`: there is only the first key.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub end: Option<Bytes>,
}

impl Span {
    /// A single key.
    pub fn one(key: Bytes) -> Span {
        Span { start: key, end: None }
    }

    /// Whether a key is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            None => self.start == key,
            Some(end) => key >= &self.start[..] && (end.is_empty() || key < &end[..]),
        }
    }
}

/// Reads keys: those of a range, filtered, then sorted, then limited.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Select {
    /// Which keys.
    #[prost(message, required, tag = "1")]
    pub span: Span,
    /// As they were at this revision; 0: as they are.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// The maximum number of items; 0: no limit.
    #[prost(uint64, tag = "3")]
    pub limit: u64,
    /// Return no values.
    #[prost(bool, tag = "4")]
    pub keys_only: bool,
    /// Return no items, only their number.
    #[prost(bool, tag = "5")]
    pub count_only: bool,
    /// What to sort by.
    #[prost(enumeration = "SortBy", tag = "6")]
    pub sort_by: i32,
    /// In which order.
    #[prost(enumeration = "SortOrder", tag = "7")]
    pub order: i32,
    /// Only keys whose last change was at this revision or later; 0: all.
    #[prost(int64, tag = "8")]
    pub revision_from: i64,
    /// Only keys whose last change was at this revision or earlier; 0: all.
    #[prost(int64, tag = "9")]
    pub revision_to: i64,
    /// Only keys that were created at this revision or later; 0: all.
    #[prost(int64, tag = "10")]
    pub created_from: i64,
    /// Only keys that were created at this revision or earlier; 0: all.
    #[prost(int64, tag = "11")]
    pub created_to: i64,
}

/// What items are sorted by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum SortBy {
    /// The key.
    Key = 0,
    /// The number of changes since its creation.
    Version = 1,
    /// The revision of its creation.
    Created = 2,
    /// The revision of its last change.
    Revision = 3,
    /// The value.
    Value = 4,
}

/// The order of items.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum SortOrder {
    /// By key, and limited so; only then sorted, from the lowest.
    Unsaid = 0,
    /// From the lowest.
    Ascending = 1,
    /// From the highest.
    Descending = 2,
}

/// Sets a key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StepPut {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The value, byte for byte.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// The lease that the key ends with; 0: none.
    #[prost(uint64, tag = "3")]
    pub lease: u64,
    /// The key, which must exist, keeps its value.
    #[prost(bool, tag = "4")]
    pub keep_value: bool,
    /// The key, which must exist, keeps its lease.
    #[prost(bool, tag = "5")]
    pub keep_lease: bool,
    /// The result includes the previous value.
    #[prost(bool, tag = "6")]
    pub want_previous: bool,
}

/// Deletes keys.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StepDelete {
    /// Which keys.
    #[prost(message, required, tag = "1")]
    pub span: Span,
    /// The result includes the previous values.
    #[prost(bool, tag = "2")]
    pub want_previous: bool,
}

/// Goes on with `then` if all comparisons hold, and with `otherwise` if not.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Choice {
    /// All of them must hold.
    #[prost(message, repeated, tag = "1")]
    pub comparisons: Vec<Comparison>,
    /// The steps if they do.
    #[prost(message, repeated, tag = "2")]
    pub then: Vec<Step>,
    /// The steps if they do not.
    #[prost(message, repeated, tag = "3")]
    pub otherwise: Vec<Step>,
}

/// Compares something of each key in a range with a given value. In a range without keys, numbers are 0, and no comparison of
/// values holds.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Comparison {
    /// Which keys.
    #[prost(message, required, tag = "1")]
    pub span: Span,
    /// How what the key has must compare with what is given.
    #[prost(enumeration = "Relation", tag = "2")]
    pub relation: i32,
    /// What is given. `None` after decoding: something that this build does not know.
    #[prost(oneof = "Given", tags = "3, 4, 5, 6, 7")]
    pub given: Option<Given>,
}

/// How two things compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Relation {
    /// They are equal.
    Equal = 0,
    /// The key has more.
    Greater = 1,
    /// The key has less.
    Less = 2,
    /// They are not equal.
    NotEqual = 3,
}

/// What a key is compared with.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Given {
    /// A number of changes since its creation.
    #[prost(int64, tag = "3")]
    Version(i64),
    /// A revision of its creation.
    #[prost(int64, tag = "4")]
    Created(i64),
    /// A revision of its last change.
    #[prost(int64, tag = "5")]
    Revision(i64),
    /// A value.
    #[prost(bytes = "bytes", tag = "6")]
    Value(Bytes),
    /// The ID of the lease that it ends with ([`lease_id`]).
    #[prost(int64, tag = "7")]
    Lease(i64),
}

/// Leases below this number have the index of an entry as their number. As JSON numbers, they are exact.
const INDEXES: u64 = 1 << 53;
const TOP_BIT: u64 = 1 << 63;

/// The signed ID of a lease, for clients that choose IDs themselves. Small IDs and the indexes of entries are kept apart by the top
/// bit, so that what a client chooses never meets a lease that was numbered here.
pub fn lease_id(number: u64) -> i64 {
    swapped(number).cast_signed()
}

/// The lease with this ID.
pub fn lease_of_id(id: i64) -> u64 {
    swapped(id.cast_unsigned())
}

fn swapped(number: u64) -> u64 {
    if (1..INDEXES).contains(&(number & !TOP_BIT)) { number ^ TOP_BIT } else { number }
}

/// Whether a client may choose this number for a lease: it can be no entry's index.
pub fn may_be_chosen(lease: u64) -> bool {
    lease >= INDEXES
}

/// All steps were run.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StepsDone {
    /// The store's revision.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// One result for each step.
    #[prost(message, repeated, tag = "2")]
    pub results: Vec<StepResult>,
}

/// The result of a step.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StepResult {
    /// The store's revision after this step; 0 for choices.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The kind. `None` after decoding: a result that this build does not know.
    #[prost(oneof = "StepResultKind", tags = "2, 3, 4, 5")]
    pub kind: Option<StepResultKind>,
}

/// The kinds of result.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum StepResultKind {
    /// What was read.
    #[prost(message, tag = "2")]
    Read(Selected),
    /// The key was set.
    #[prost(message, tag = "3")]
    Put(StepPutDone),
    /// The keys were deleted.
    #[prost(message, tag = "4")]
    Delete(StepDeleted),
    /// These steps were run.
    #[prost(message, tag = "5")]
    Choose(Chosen),
}

/// The keys that were read.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Selected {
    /// The items.
    #[prost(message, repeated, tag = "1")]
    pub items: Vec<TxnItem>,
    /// The number of keys in the range, before any filter or limit.
    #[prost(uint64, tag = "2")]
    pub count: u64,
    /// The limit has left some out.
    #[prost(bool, tag = "3")]
    pub more: bool,
}

/// The key was set.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StepPutDone {
    /// The key with its previous value, if requested and present.
    #[prost(message, optional, tag = "1")]
    pub previous: Option<TxnItem>,
}

/// The keys were deleted.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StepDeleted {
    /// How many existed.
    #[prost(uint64, tag = "1")]
    pub deleted: u64,
    /// What they had, if requested.
    #[prost(message, repeated, tag = "2")]
    pub previous: Vec<TxnItem>,
}

/// A choice was made.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Chosen {
    /// Whether all comparisons held.
    #[prost(bool, tag = "1")]
    pub held: bool,
    /// One result for each step that was run.
    #[prost(message, repeated, tag = "2")]
    pub results: Vec<StepResult>,
}

/// Steps, or the grant of a lease, were refused. Nothing was done.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Refused {
    /// The reason.
    #[prost(enumeration = "Unfit", tag = "1")]
    pub why: i32,
}

/// Why steps, or the grant of a lease, do not fit the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Unfit {
    /// A key that is to keep something does not exist.
    NoKey = 0,
    /// A revision has been compacted.
    Compacted = 1,
    /// A revision does not exist yet.
    Future = 2,
    /// The result would be larger than [`super::TXN_RESULT_BYTES_MAX`].
    TooLarge = 3,
    /// There is a lease with this number.
    LeaseExists = 4,
    /// A step writes a key that an earlier one has written.
    Twice = 5,
}

impl From<Unfit> for Refused {
    fn from(why: Unfit) -> Refused {
        Refused { why: why as i32 }
    }
}

impl Steps {
    /// These steps, without anything else.
    pub fn of(steps: impl IntoIterator<Item = StepKind>) -> Steps {
        Steps { steps: steps.into_iter().map(Step::from).collect(), revision_min: 0 }
    }

    /// Calls `see` for every step, also for those that may not be run.
    pub fn each<'a>(&'a self, see: &mut dyn FnMut(&'a Step)) {
        each(&self.steps, see);
    }

    /// Whether a step fulfils this.
    pub(crate) fn any(&self, is: impl Fn(&StepKind) -> bool) -> bool {
        let mut found = false;
        self.each(&mut |step| found |= step.kind.as_ref().is_some_and(&is));
        found
    }

    /// Whether any step may change keys.
    pub fn changes(&self) -> bool {
        self.any(|kind| matches!(kind, StepKind::Put(_) | StepKind::Delete(_)))
    }

    /// The keys that they look at, if these are only a few single ones as they are now. Such steps are quick.
    pub fn few_keys(&self) -> Option<Vec<&Bytes>> {
        const KEYS_MAX: usize = 8;
        fn single(span: &Span) -> Option<&Bytes> {
            span.end.is_none().then_some(&span.start)
        }
        let mut keys = Vec::new();
        self.each(&mut |step| match &step.kind {
            Some(StepKind::Read(select)) => keys.push(single(&select.span).filter(|_| select.revision == 0)),
            Some(StepKind::Put(put)) => keys.push(Some(&put.key)),
            Some(StepKind::Delete(delete)) => keys.push(single(&delete.span)),
            Some(StepKind::Choose(choice)) => {
                keys.extend(choice.comparisons.iter().map(|it| single(&it.span)))
            }
            None => {}
        });
        if keys.len() <= KEYS_MAX { keys.into_iter().collect() } else { None }
    }

    /// Whether this build knows every part of it.
    pub(crate) fn is_known(&self) -> bool {
        let mut known = true;
        self.each(&mut |step| {
            known &= match &step.kind {
                None => false,
                Some(StepKind::Choose(choice)) => choice.comparisons.iter().all(|it| it.given.is_some()),
                Some(_) => true,
            }
        });
        known
    }
}

fn each<'a>(steps: &'a [Step], see: &mut dyn FnMut(&'a Step)) {
    for step in steps {
        see(step);
        if let Some(StepKind::Choose(choice)) = &step.kind {
            each(&choice.then, see);
            each(&choice.otherwise, see);
        }
    }
}

impl From<StepKind> for Step {
    fn from(kind: StepKind) -> Step {
        Step { kind: Some(kind) }
    }
}
