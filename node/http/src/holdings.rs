//! The headers `Balsa-Fences` and `Balsa-Leased-Keys`, which name a client's [`Holdings`].

use crate::error::HttpError;
use axum::http::{HeaderMap, HeaderName};
use balsa_service::{Holdings, Service};
use balsa_store::command::Fence;
use balsa_wire::{header, percent};
use bytes::Bytes;
use std::sync::Arc;

const FENCES: HeaderName = HeaderName::from_static(header::FENCES);
const LEASED_KEYS: HeaderName = HeaderName::from_static(header::LEASED_KEYS);
/// The maximum number of entries in each header. Fences are a part of the write's log entry.
const ENTRIES_MAX: usize = 128;

const INVALID_FENCES: HttpError = HttpError::Holdings(
    "Balsa-Fences must be the value of BALSA_FENCES: up to 128 times CLUSTER:TOKEN:NAME, separated by spaces",
);
const INVALID_KEYS: HttpError = HttpError::Holdings(
    "Balsa-Leased-Keys must be the value of BALSA_LEASED_KEYS: up to 128 percent-encoded keys, separated by spaces",
);

/// Parses both headers. The locks of unrelated clusters are left out.
pub(crate) fn parse(service: &Service, headers: &HeaderMap) -> Result<Option<Arc<Holdings>>, HttpError> {
    if !headers.contains_key(FENCES) && !headers.contains_key(LEASED_KEYS) {
        return Ok(None);
    }

    let mut holdings = Holdings::default();
    for entry in entries(headers, FENCES).ok_or(INVALID_FENCES)? {
        let (cluster, fence) = parse_fence(entry).ok_or(INVALID_FENCES)?;
        service.limits().check_key_len(fence.name.len())?;

        // A restored cluster continues the locks of its ancestors.
        let status = service.status();
        if status.cluster.iter().chain(&status.ancestors).any(|own| own.0 == cluster) {
            holdings.fences.push(fence);
        }
    }
    for entry in entries(headers, LEASED_KEYS).ok_or(INVALID_KEYS)? {
        holdings.leased_keys.push(decode(entry).ok_or(INVALID_KEYS)?);
    }
    Ok(Some(Arc::new(holdings)))
}

fn entries(headers: &HeaderMap, name: HeaderName) -> Option<Vec<&str>> {
    let mut entries = Vec::new();
    for value in headers.get_all(name) {
        entries.extend(value.to_str().ok()?.split_whitespace());
    }
    (entries.len() <= ENTRIES_MAX).then_some(entries)
}

/// Parses `CLUSTER:TOKEN:NAME`.
fn parse_fence(entry: &str) -> Option<(u64, Fence)> {
    let (cluster, rest) = entry.split_once(':')?;
    let (token, name) = rest.split_once(':')?;
    Some((u64::from_str_radix(cluster, 16).ok()?, Fence { name: decode(name)?, token: token.parse().ok()? }))
}

fn decode(text: &str) -> Option<Bytes> {
    Some(percent::decode(text).ok()?.into_owned().into())
}
