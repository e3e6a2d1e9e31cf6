//! The help text of `balsa check`, which defines the file format of a history.

pub(super) const HELP: &str = r#"The file has one JSON object per operation, in any order. Each is on one line, even if it is wrapped here:
  {"client":1, "op":"put", "key":"a", "value":1, "call_ns":100, "return_ns":210, "outcome":"ok", "revision":1}
  {"client":2, "op":"get", "key":"a", "value":1, "call_ns":150, "return_ns":260, "outcome":"ok", "key_revision":1}
  {"client":1, "op":"put", "key":"a", "value":3, "expected":{"revision":1}, "call_ns":400, "outcome":"unknown"}

Fields:
  client        a number, used only in diagrams
  op            get, put, delete, clear or txn; or append, for histories of other stores
  key           a string; required except for clear and txn
  value         the JSON value written or read, compared byte for byte; omitted if a get found no key
  expected      a precondition: {"value":JSON}, {"absent":true}, {"absent":false} or {"revision":N}
  if            a transaction's conditions, each with `key` and `expected`
  then, else    a transaction's gets, puts and deletes, with the results of those that ran; gets see the state before
                the transaction, which writes each key at most once
  succeeded     whether the conditions of a completed transaction held
  deleted       the number of keys that a completed delete or clear removed
  call_ns       the time of the request; all times come from one clock
  return_ns     the time of the response, if there was one
  outcome       ok; condition_failed (412); not_applied (400, 503), which is ignored; or unknown (504, no response),
                which may take effect at any later time, or never
  revision      the store's revision right after the operation
  key_revision  the key's revision as seen by a read or a failed precondition; 0 if the key did not exist

The store starts empty at revision 0, or at N if the first line is {"from_revision":N}. The file must contain every write
since then. A revision that no operation can have produced is a violation, which reveals a retry that was applied twice.

The check takes linear time if every acknowledged write has a `revision`, and every observation of a key a `key_revision`.
Otherwise it searches, cannot check preconditions on revisions, and is inconclusive after a few million states.

Exit codes: 0 linearizable, 1 violation, 2 the file cannot be read or the check is inconclusive."#;
