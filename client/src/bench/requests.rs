//! Builds the benchmark's HTTP requests for each kind of server, before the measurement starts.

use crate::credentials::{DEFAULTS, Token};
use balsa_wire::base64;
use bytes::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{HeaderMap, Method, Uri};
use serde::Serialize;

/// The prefix of all benchmark keys. The keys stay in the cluster afterwards.
const PREFIX: &str = "bench/";

/// The baseline server's response body, which is as long as a node's response to a put.
pub(super) const BASELINE_RESPONSE: &[u8; 60] =
    b"{\"key\":\"bench/00000\",\"revision\":1000000000,\"baseline\":true}\n";

/// An operation that the benchmark can measure.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Op {
    /// Durable write to an existing key
    Put,
    /// Linearizable read of a key
    Get,
}

/// A kind of server that the benchmark can measure.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The no-op server of [`super::baseline`], which shows the overhead of HTTP itself.
    Baseline,
    /// A Balsa node, benchmarked through its HTTP API at `/v1/kv/`.
    Balsa,
    /// An etcd server, benchmarked through its JSON gateway.
    Etcd,
}

impl Kind {
    /// Returns the name that reports use for this kind of server.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Baseline => "baseline",
            Kind::Balsa => "balsa",
            Kind::Etcd => "etcd",
        }
    }
}

/// A prebuilt HTTP request.
#[derive(Clone, Debug)]
pub(super) struct Prepared {
    pub(super) method: Method,
    pub(super) uri: Uri,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// The minimum size of a valid response body. The check is needed because etcd returns 200 without a
    /// value for a missing key.
    pub(super) response_bytes_min: usize,
}

/// The prefix of endpoints that use TLS.
pub(super) const HTTPS: &str = "https://";

/// Returns the headers that every request to `endpoint` carries: the host and any bearer token.
pub(super) fn headers(kind: Kind, endpoint: &str) -> Result<HeaderMap, hyper::http::Error> {
    let host = endpoint.strip_prefix(HTTPS).unwrap_or(endpoint);
    let is_encrypted = endpoint.starts_with(HTTPS);
    let mut headers = HeaderMap::new();
    headers.insert(HOST, HeaderValue::try_from(host)?);

    if kind == Kind::Balsa
        && let Some(token) = Token::from_environment(DEFAULTS.get()).for_endpoint(host, is_encrypted)
    {
        headers.insert(AUTHORIZATION, HeaderValue::try_from(format!("Bearer {token}"))?);
    }
    Ok(headers)
}

/// Builds the benchmark's put or get request for the key with the number `key`. A put writes a value of
/// `value_bytes` bytes.
pub(super) fn prepare(
    kind: Kind,
    op: Op,
    headers: &HeaderMap,
    key: usize,
    value_bytes: usize,
) -> Result<Prepared, hyper::http::Error> {
    let name = format!("{PREFIX}{key:05}");
    // The two quotes of the JSON string count towards the value's size.
    let text = "v".repeat(value_bytes.saturating_sub(2));

    let (method, path, body) = match (kind, op) {
        (Kind::Balsa | Kind::Baseline, Op::Put) => {
            (Method::PUT, format!("/v1/kv/{name}"), format!("{{\"value\":\"{text}\"}}"))
        }
        (Kind::Balsa | Kind::Baseline, Op::Get) => (Method::GET, format!("/v1/kv/{name}"), String::new()),
        (Kind::Etcd, Op::Put) => {
            let key = base64::encode(name.as_bytes());
            let value = base64::encode(format!("\"{text}\"").as_bytes());
            (Method::POST, "/v3/kv/put".to_owned(), format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}"))
        }
        (Kind::Etcd, Op::Get) => {
            let key = base64::encode(name.as_bytes());
            (Method::POST, "/v3/kv/range".to_owned(), format!("{{\"key\":\"{key}\"}}"))
        }
    };

    let mut headers = headers.clone();
    if !body.is_empty() {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    }

    let response_bytes_min = match (kind, op) {
        (Kind::Baseline, _) => BASELINE_RESPONSE.len(),
        (_, Op::Get) => value_bytes,
        (_, Op::Put) => 2,
    };
    Ok(Prepared { method, uri: Uri::try_from(path)?, headers, body: body.into(), response_bytes_min })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_the_size_that_was_asked_for() {
        let host = headers(Kind::Baseline, "h:1").unwrap();
        let put = prepare(Kind::Balsa, Op::Put, &host, 7, 256).unwrap();
        assert_eq!(put.uri.path(), "/v1/kv/bench/00007");
        let envelope = "{\"value\":}".len();
        assert_eq!(put.body.len(), envelope + 256);
        assert_eq!(put.headers[HOST], "h:1");

        let put = prepare(Kind::Etcd, Op::Put, &host, 7, 256).unwrap();
        assert_eq!((put.method, put.uri.path()), (Method::POST, "/v3/kv/put"));
        let body: serde_json::Value = serde_json::from_slice(&put.body).unwrap();
        assert_eq!(body["key"], base64::encode(b"bench/00007"));
        assert_eq!(body["value"].as_str().map(str::len), Some(256_usize.div_ceil(3) * 4));
    }

    #[test]
    fn a_get_without_a_value_does_not_count() {
        let host = headers(Kind::Baseline, "h:1").unwrap();
        for kind in [Kind::Balsa, Kind::Etcd] {
            assert_eq!(prepare(kind, Op::Get, &host, 0, 256).unwrap().response_bytes_min, 256);
        }
        assert!(prepare(Kind::Balsa, Op::Get, &host, 0, 256).unwrap().body.is_empty());
    }
}
