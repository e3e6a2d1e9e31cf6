//! Parses query parameters. They are percent-decoded (`+` is a space), and each is allowed at most once. All
//! endpoints except the health checks reject an unknown parameter with an error that names it.

use balsa_service::Consistency;
use balsa_store::Order;
use balsa_wire::percent::{self, DecodeError};
use balsa_wire::time::Moment;
use std::borrow::Cow;

/// All query parameters of the API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Param {
    /// `?prev`: a write also returns the previous value.
    Prev,
    /// `?raw`: the body is the value's bytes instead of the JSON envelope.
    Raw,
    /// `?consistency=linearizable|stale`: the consistency level of a read.
    Consistency,
    /// `?revision=N`: read the state at revision N.
    Revision,
    /// `?at=TIME`: read the state at a time or a revision.
    At,
    /// `?since=TIME`: list the changes after a time or a revision.
    Since,
    /// `?key=KEY`: the key to watch.
    Key,
    /// `?prefix=PREFIX`: all keys with this prefix.
    Prefix,
    /// `?from=N`: the first revision of a watch.
    From,
    /// `?events=put|delete`: watch only puts or only deletes.
    Events,
    /// `?start=KEY`: the first key of a range.
    Start,
    /// `?end=KEY`: the exclusive end of a key range.
    End,
    /// `?limit=N`: the maximum number of items to return.
    Limit,
    /// `?cursor=CURSOR`: continue a range read or delete where the previous response ended.
    Cursor,
    /// `?order=asc|desc`: the sort order of the keys in a range.
    Order,
    /// `?delimiter=TEXT`: list one level of the key hierarchy, grouping keys by this separator.
    Delimiter,
    /// `?until=N`: the last revision of a watch.
    Until,
    /// `?keys_only`: return keys without their values.
    KeysOnly,
    /// `?count_only`: return only the number of keys.
    CountOnly,
    /// `?all`: confirms that a range delete is meant to delete every key.
    All,
    /// `?one_batch`: a range delete stops after one batch, and returns a cursor for the rest.
    OneBatch,
    /// `?ttl=TIME`: the key is deleted after this time.
    Ttl,
    /// `?lease=N`: the key is deleted when lease N ends. With `?lease=keep`, the key keeps its current lease.
    Lease,
    /// `?token=N`: the token of a lock's holder.
    Token,
    /// `?after=TEXT`: where the previous page of a list ended.
    After,
    /// `?name=NAME`: the name whose access tokens are revoked.
    Name,
    /// `?verbose`: report the result of each readiness check.
    Verbose,
    /// `?by=N`: the amount to add to a counter.
    By,
}

impl Param {
    /// The parameter's name in a query.
    pub fn name(self) -> &'static str {
        match self {
            Param::Prev => "prev",
            Param::Raw => "raw",
            Param::Consistency => "consistency",
            Param::Revision => "revision",
            Param::At => "at",
            Param::Since => "since",
            Param::Key => "key",
            Param::Prefix => "prefix",
            Param::From => "from",
            Param::Events => "events",
            Param::Start => "start",
            Param::End => "end",
            Param::Limit => "limit",
            Param::Cursor => "cursor",
            Param::Order => "order",
            Param::Delimiter => "delimiter",
            Param::Until => "until",
            Param::KeysOnly => "keys_only",
            Param::CountOnly => "count_only",
            Param::All => "all",
            Param::OneBatch => "one_batch",
            Param::Ttl => "ttl",
            Param::Lease => "lease",
            Param::Token => "token",
            Param::After => "after",
            Param::Name => "name",
            Param::Verbose => "verbose",
            Param::By => "by",
        }
    }
}

/// The parameters of `GET /v1/kv/{key}`.
pub const KEY_GET: &[Param] = &[Param::Raw, Param::Consistency, Param::Revision, Param::At];
/// The parameters of `PUT /v1/kv/{key}`.
pub const KEY_PUT: &[Param] = &[Param::Prev, Param::Ttl, Param::Lease, Param::Raw];
/// The parameters of `POST /v1/increment/{key}`.
pub const INCREMENT: &[Param] = &[Param::By, Param::Ttl];
/// The parameters of `DELETE /v1/kv/{key}`.
pub const KEY_DELETE: &[Param] = &[Param::Prev];
/// The parameters of `GET /v1/kv`.
pub const RANGE_GET: &[Param] = &[
    Param::Prefix,
    Param::Start,
    Param::End,
    Param::Limit,
    Param::Cursor,
    Param::Order,
    Param::KeysOnly,
    Param::CountOnly,
    Param::Revision,
    Param::Consistency,
    Param::Delimiter,
    Param::At,
];
/// The parameters of `GET /v1/history`.
pub const HISTORY: &[Param] =
    &[Param::Key, Param::Prefix, Param::Since, Param::Until, Param::Events, Param::Limit];
/// The parameters of `GET /v1/revision`.
pub const REVISION: &[Param] = &[Param::At, Param::Key];
/// The parameters of the requests that concern a prefix rule.
pub const PREFIX: &[Param] = &[Param::Prefix];
/// The parameters of `DELETE /v1/kv`.
pub const RANGE_DELETE: &[Param] =
    &[Param::Prefix, Param::Start, Param::End, Param::All, Param::OneBatch, Param::Cursor];
/// The parameters of `GET /v1/leases/{id}`.
pub const LEASE_GET: &[Param] = &[Param::Consistency];
/// The parameters of `GET /v1/leases`.
pub const LEASE_LIST: &[Param] = &[Param::Consistency, Param::After];
/// The parameters of `GET /v1/locks/{name}`.
pub const LOCK_GET: &[Param] = &[Param::Consistency];
/// The parameters of `GET /v1/locks`.
pub const LOCK_LIST: &[Param] = &[Param::Consistency, Param::After, Param::Prefix];
/// The parameters of `GET /v1/usage`.
pub const USAGE: &[Param] = &[Param::Prefix];
/// The parameters of `DELETE /v1/locks/{name}`.
pub const LOCK_RELEASE: &[Param] = &[Param::Token];
/// The parameters of `GET /v1/watch`.
pub const WATCH: &[Param] =
    &[Param::Key, Param::Prefix, Param::From, Param::Events, Param::Prev, Param::Until];
/// The parameters of `GET /v1/samples`.
pub const SAMPLES: &[Param] = &[Param::After];
/// The parameters of `GET /v1/principals`.
pub const PRINCIPALS: &[Param] = &[Param::After];
/// The parameters of `DELETE /v1/tokens`.
pub const TOKENS_REVOKE: &[Param] = &[Param::Name];
/// The parameters of `GET /readyz`.
pub const READY: &[Param] = &[Param::Verbose];

/// The kind of events that a watch receives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Events {
    /// The watch receives only `put` events.
    Puts,
    /// The watch receives only `delete` events.
    Deletes,
}

/// The parsed query parameters of a request.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Query {
    /// Whether a write also returns the previous value (`?prev`).
    pub prev: bool,
    /// Whether the body is the value's bytes instead of the JSON envelope (`?raw`).
    pub raw: bool,
    /// The consistency level of a read (`?consistency`).
    pub consistency: Consistency,
    /// The revision at which to read (`?revision`).
    pub revision: Option<u64>,
    /// The time or revision at which to read (`?at`).
    pub at: Option<Moment>,
    /// The time or revision after which to list changes (`?since`).
    pub since: Option<Moment>,
    /// The key to watch (`?key`).
    pub key: Option<String>,
    /// The prefix that selects a range of keys (`?prefix`).
    pub prefix: Option<String>,
    /// The first revision of a watch (`?from`), at least 1.
    pub from: Option<u64>,
    /// The only event type that a watch receives (`?events`).
    pub events: Option<Events>,
    /// The first key of a range (`?start`).
    pub start: Option<String>,
    /// The exclusive end of a key range (`?end`).
    pub end: Option<String>,
    /// The maximum number of items to return (`?limit`), at least 1.
    pub limit: Option<u64>,
    /// The pagination cursor from the previous page of a range (`?cursor`).
    pub cursor: Option<String>,
    /// The sort order of the keys in a range (`?order`).
    pub order: Order,
    /// The separator by which a listing groups keys into folders (`?delimiter`).
    pub delimiter: Option<String>,
    /// The last revision of a watch (`?until`), at least 1.
    pub until: Option<u64>,
    /// Whether to return keys without their values (`?keys_only`).
    pub keys_only: bool,
    /// Whether to return only the number of keys (`?count_only`).
    pub count_only: bool,
    /// Whether the client has confirmed that it means to delete every key (`?all`).
    pub all: bool,
    /// Whether a range delete stops after one batch (`?one_batch`).
    pub one_batch: bool,
    /// The time after which the key is deleted (`?ttl`), as unparsed text.
    pub ttl: Option<String>,
    /// The ID of the lease to attach the key to (`?lease`), at least 1.
    pub lease: Option<u64>,
    /// `?lease=keep`: the key keeps its current lease.
    pub keep_lease: bool,
    /// The token of a lock's holder (`?token`), at least 1.
    pub token: Option<u64>,
    /// The position at which the previous page of a list ended (`?after`).
    pub after: Option<String>,
    /// The name whose access tokens are revoked (`?name`).
    pub name: Option<String>,
    /// Whether to report the result of each readiness check (`?verbose`).
    pub verbose: bool,
    /// The amount to add to a counter (`?by`).
    pub by: Option<i64>,
}

/// The reason why a query string was rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum QueryError {
    /// The endpoint does not support the query parameter.
    #[error("unknown query parameter `{name}`; {known}")]
    Unknown {
        /// The parameter's decoded name.
        name: String,
        /// The parameters that this endpoint supports.
        known: String,
    },
    /// A query parameter was given twice.
    #[error("the query parameter `{name}` is given twice")]
    Twice {
        /// The parameter's name.
        name: &'static str,
    },
    /// A query parameter has an invalid value.
    #[error("invalid value `{value}` for the query parameter `{name}`; expected {expected}")]
    Value {
        /// The parameter's name.
        name: &'static str,
        /// The invalid value, percent-decoded.
        value: String,
        /// A description of the parameter's allowed values.
        expected: &'static str,
    },
    /// The query string has invalid percent-encoding.
    #[error("the query cannot be decoded: {0}")]
    Malformed(#[from] DecodeError),
}

/// Parses `query` (the part after the `?`) for an endpoint that supports the parameters in `allowed`.
pub fn parse(query: Option<&str>, allowed: &[Param]) -> Result<Query, QueryError> {
    let mut parsed = Query::default();
    let Some(query) = query else {
        return Ok(parsed);
    };

    let mut seen: Vec<Param> = Vec::new();
    for part in query.split('&').filter(|part| !part.is_empty()) {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        let name = percent::decode_query(name)?;
        let value = percent::decode_query(value)?;

        let Some(param) = allowed.iter().copied().find(|param| param.name() == name) else {
            return Err(QueryError::Unknown { name: name.into_owned(), known: describe_allowed(allowed) });
        };
        if seen.contains(&param) {
            return Err(QueryError::Twice { name: param.name() });
        }
        seen.push(param);

        parsed.set(param, value)?;
    }
    Ok(parsed)
}

impl Query {
    /// Parses the decoded value of one parameter into its field.
    fn set(&mut self, param: Param, value: Cow<'_, str>) -> Result<(), QueryError> {
        match param {
            Param::Prev => self.prev = flag(param, &value)?,
            Param::Raw => self.raw = flag(param, &value)?,
            Param::Verbose => self.verbose = flag(param, &value)?,
            Param::By => {
                let invalid =
                    |_| QueryError::Value { name: "by", value: value.to_string(), expected: "an integer" };
                // An unescaped plus sign arrives as a space.
                self.by = Some(value.trim().parse().map_err(invalid)?);
            }
            Param::Start => self.start = Some(value.into_owned()),
            Param::End => self.end = Some(value.into_owned()),
            Param::Limit => self.limit = Some(number(param, &value)?),
            Param::Cursor => self.cursor = unless_empty(value),
            Param::Order => self.order = order(&value)?,
            Param::Delimiter => self.delimiter = unless_empty(value),
            Param::Until => self.until = Some(number(param, &value)?),
            Param::KeysOnly => self.keys_only = flag(param, &value)?,
            Param::CountOnly => self.count_only = flag(param, &value)?,
            Param::All => self.all = flag(param, &value)?,
            Param::OneBatch => self.one_batch = flag(param, &value)?,
            Param::Ttl => self.ttl = Some(value.into_owned()),
            Param::Lease if value == "keep" => self.keep_lease = true,
            Param::Lease => self.lease = Some(number(param, &value)?),
            Param::Token => self.token = Some(number(param, &value)?),
            Param::After => self.after = unless_empty(value),
            Param::Name => self.name = unless_empty(value),
            Param::Consistency => self.consistency = consistency(&value)?,
            Param::Revision => self.revision = Some(number(param, &value)?),
            Param::At => self.at = Some(moment(param, &value)?),
            Param::Since => self.since = Some(moment(param, &value)?),
            Param::Key => self.key = Some(value.into_owned()),
            Param::Prefix => self.prefix = Some(value.into_owned()),
            Param::From => self.from = Some(number(param, &value)?),
            Param::Events => self.events = Some(events(&value)?),
        }
        Ok(())
    }
}

/// Returns whether a health check requests details. Other systems send all kinds of parameters with their
/// checks, and a healthy node must not fail a check because of an unknown parameter.
pub fn is_verbose(query: Option<&str>, allowed: &[Param]) -> bool {
    let mut parts = query.unwrap_or_default().split('&');
    parts.any(|part| parse(Some(part), allowed).is_ok_and(|query| query.verbose))
}

/// Returns whether `query` contains any of the parameters in `params`.
pub fn contains_any(query: Option<&str>, params: &[Param]) -> bool {
    let mut names = query.unwrap_or_default().split('&').map(|part| part.split('=').next().unwrap_or(part));
    names.any(|name| params.iter().any(|param| param.name() == name))
}

/// Treats an empty value as absent, because scripts request the first page with an empty variable.
fn unless_empty(value: Cow<'_, str>) -> Option<String> {
    (!value.is_empty()).then(|| value.into_owned())
}

fn flag(param: Param, value: &str) -> Result<bool, QueryError> {
    let is = |words: &[&str]| words.iter().any(|word| value.eq_ignore_ascii_case(word));
    if is(&["", "true", "1", "yes", "on"]) {
        Ok(true)
    } else if is(&["false", "0", "no", "off"]) {
        Ok(false)
    } else {
        let expected = "no value, true or false";
        Err(QueryError::Value { name: param.name(), value: value.to_owned(), expected })
    }
}

fn consistency(value: &str) -> Result<Consistency, QueryError> {
    match value {
        "linearizable" => Ok(Consistency::Linearizable),
        "stale" => Ok(Consistency::Stale),
        other => {
            let expected = "linearizable or stale";
            Err(QueryError::Value { name: "consistency", value: other.to_owned(), expected })
        }
    }
}

/// Parses a parameter's value as a decimal number that is at least 1.
fn number(param: Param, value: &str) -> Result<u64, QueryError> {
    match value.parse() {
        Ok(number) if number > 0 && value.bytes().all(|byte| byte.is_ascii_digit()) => Ok(number),
        _ => {
            let expected = match param {
                Param::Revision | Param::From | Param::Until => "a revision (1 or greater)",
                Param::Lease => "the number of a lease, or keep",
                _ => "a number (1 or greater)",
            };
            Err(QueryError::Value { name: param.name(), value: value.to_owned(), expected })
        }
    }
}

fn moment(param: Param, value: &str) -> Result<Moment, QueryError> {
    let expected = "a revision, or a past time such as 14:02 (UTC), 1h+ago or 2026-03-01T15:02:00%2B01:00";
    value.parse().map_err(|_| QueryError::Value { name: param.name(), value: value.to_owned(), expected })
}

fn events(value: &str) -> Result<Events, QueryError> {
    match value {
        "put" => Ok(Events::Puts),
        "delete" => Ok(Events::Deletes),
        other => {
            let expected = "put or delete; omit it to watch both";
            Err(QueryError::Value { name: "events", value: other.to_owned(), expected })
        }
    }
}

fn order(value: &str) -> Result<Order, QueryError> {
    match value {
        "asc" => Ok(Order::Ascending),
        "desc" => Ok(Order::Descending),
        other => Err(QueryError::Value { name: "order", value: other.to_owned(), expected: "asc or desc" }),
    }
}

fn describe_allowed(allowed: &[Param]) -> String {
    if allowed.is_empty() {
        return "this endpoint has no parameters".to_owned();
    }
    let names: Vec<&str> = allowed.iter().map(|param| param.name()).collect();
    format!("supported parameters: {}", names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ: &[Param] = &[Param::Raw, Param::Consistency, Param::Revision];

    #[test]
    fn valid_queries() {
        let stale = Query { consistency: Consistency::Stale, ..Query::default() };
        for (query, expected) in [
            (None, Query::default()),
            (Some(""), Query::default()),
            (Some("&&"), Query::default()),
            (Some("raw"), Query { raw: true, ..Query::default() }),
            (Some("raw=true"), Query { raw: true, ..Query::default() }),
            (Some("raw=false"), Query::default()),
            (Some("raw=True"), Query { raw: true, ..Query::default() }),
            (Some("raw=1"), Query { raw: true, ..Query::default() }),
            (Some("raw=NO"), Query::default()),
            (Some("consistency=stale"), stale.clone()),
            (Some("consistency=%73tale&raw="), Query { raw: true, ..stale }),
            (Some("consistency=linearizable"), Query::default()),
            (Some("revision=17"), Query { revision: Some(17), ..Query::default() }),
        ] {
            assert_eq!(parse(query, READ), Ok(expected), "{query:?}");
        }
    }

    #[test]
    fn invalid_queries() {
        for (query, says) in [
            ("foo=1", "unknown query parameter `foo`; supported parameters: raw, consistency, revision"),
            ("prev", "unknown query parameter `prev`"),
            ("Raw", "unknown query parameter `Raw`"),
            ("a+b=1", "unknown query parameter `a b`"),
            ("=1", "unknown query parameter ``"),
            ("raw&raw", "`raw` is given twice"),
            ("raw=maybe", "invalid value `maybe` for the query parameter `raw`"),
            ("consistency=lease", "invalid value `lease` for the query parameter `consistency`"),
            ("consistency", "invalid value `` for the query parameter `consistency`"),
            ("raw=%", "cannot be decoded"),
            ("revision=0", "invalid value `0` for the query parameter `revision`"),
            ("revision=%2B1", "invalid value `+1`"),
            ("revision=18446744073709551616", "expected a revision (1 or greater)"),
        ] {
            let error = parse(Some(query), READ).unwrap_err().to_string();
            assert!(error.contains(says), "{query}: {error}");
        }
        assert!(parse(Some("x"), &[]).unwrap_err().to_string().contains("this endpoint has no parameters"));
    }

    #[test]
    fn a_plus_is_a_space() {
        let keys = [Param::Prefix, Param::Start];
        let query = parse(Some("prefix=my+app%2B/&start="), &keys).unwrap();
        assert_eq!((query.prefix.as_deref(), query.start.as_deref()), (Some("my app+/"), Some("")));
    }

    #[test]
    fn an_empty_cursor_means_the_first_page() {
        let query = parse(Some("cursor=&after="), &[Param::Cursor, Param::After]).unwrap();
        assert_eq!((query.cursor, query.after), (None, None));
    }

    #[test]
    fn health_checks_accept_anything() {
        for (query, verbose) in [
            (None, false),
            (Some("verbose"), true),
            (Some("exclude=etcd&verbose=1&verbose"), true),
            (Some("verbose=false"), false),
            (Some("%&timeout=5s&verbose=%"), false),
        ] {
            assert_eq!(is_verbose(query, &[Param::Verbose]), verbose, "{query:?}");
        }
    }
}
