//! Normalizes request paths before they are routed.

use crate::query;
use axum::extract::Request;
use balsa_wire::percent;
use std::borrow::Cow;

/// The names that cannot be used as keys at `/{key}`, because an endpoint is served at that path or may be in
/// the future.
pub const RESERVED: [&str; 9] =
    ["v1", "clear", "metrics", "livez", "readyz", "healthz", "ui", "openapi.json", "favicon.ico"];

/// Rewrites the path of a request to the form that the router knows.
pub(crate) fn normalize_request(mut request: Request) -> Request {
    let uri = request.uri();
    let path = normalize(uri.path(), uri.query());
    if *path != *uri.path() {
        let target = match uri.query() {
            Some(query) => format!("{path}?{query}"),
            None => path.into_owned(),
        };
        if let Ok(target) = target.parse() {
            *request.uri_mut() = target;
        }
    }
    request
}

/// Removes redundant slashes from a request path, and decodes reserved names. Extra leading slashes are
/// redundant, because clients often join a base URL that ends in a slash with a path that begins with one. So
/// is a trailing slash, unless a name could follow it. Inside keys and lock names, every slash counts.
pub(crate) fn normalize<'a>(path: &'a str, query: Option<&str>) -> Cow<'a, str> {
    if path == "*" {
        return "/".into(); // load balancers send the path `*` with OPTIONS
    }
    let rest = path.trim_start_matches('/');
    if rest.is_empty() || rest.len() == path.len() {
        return path.into();
    }

    if let Some(below) = rest.strip_prefix("v1/") {
        return normalize_below_v1(path, below, query);
    }

    // In the console's paths, a trailing slash is significant.
    if !rest.starts_with("ui/")
        && let Some(name) = disguised_reserved_name(rest)
    {
        return format!("/{name}").into();
    }

    // Keep exactly one leading slash.
    path[path.len() - rest.len() - 1..].into()
}

/// Returns the reserved name that `text` spells with percent-encoding or a trailing slash.
fn disguised_reserved_name(text: &str) -> Option<&'static str> {
    let name = text.strip_suffix('/').unwrap_or(text);
    if name.len() == text.len() && !name.contains('%') {
        return None;
    }

    let decoded = percent::decode(name).unwrap_or_default();
    RESERVED.into_iter().find(|reserved| *reserved == decoded)
}

/// Normalizes a path whose part after `v1/` is `below`.
fn normalize_below_v1<'a>(path: &'a str, below: &str, query: Option<&str>) -> Cow<'a, str> {
    let mut below = below.trim_start_matches('/');
    if below == "kv/" && means_range(query) {
        below = "kv";
    }

    // Where a name or an ID follows, a trailing slash is part of it, or shows that it is missing.
    let may_be_named = ["kv/", "locks/", "increment/"].iter().any(|route| below.starts_with(route));
    if !may_be_named && !matches!(below, "leases/" | "cluster/members/") {
        below = below.strip_suffix('/').unwrap_or(below);
    }

    // Only slashes were removed, so a path of the same length is unchanged, and needs no allocation.
    if path.len() == "/v1/".len() + below.len() { path.into() } else { format!("/v1/{below}").into() }
}

/// Returns whether a query has a parameter that only key range requests accept, as in `/v1/kv/?prefix=a`.
fn means_range(query: Option<&str>) -> bool {
    let key_params = [query::KEY_GET, query::KEY_DELETE].concat();
    let mut range_params = [query::RANGE_GET, query::RANGE_DELETE].concat();
    range_params.retain(|param| !key_params.contains(param));
    query::contains_any(query, &range_params)
}
