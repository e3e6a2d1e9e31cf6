//! The guard against writing to the wrong cluster. It runs before every attempt, because a port-forward or a load balancer can
//! lead elsewhere at any time.

use super::{Retry, Transport, invalid, no_response, plain, text};
use crate::error::Cause;
use crate::retry::Attempt;
use balsa_wire::header;
use reqwest::Method;
use std::time::Duration;

impl Transport {
    /// Fails unless `endpoint` is a member of the cluster `expected`.
    pub(super) async fn check_cluster(
        &self,
        endpoint: &str,
        expected: &str,
        limit: Duration,
    ) -> Result<(), Attempt> {
        let probe =
            self.build_request(endpoint, &plain(Method::GET, "/livez".to_owned(), Retry::Idempotent))?;
        let sent = probe.timeout(limit).send().await;
        let mut response = sent.map_err(|error| Attempt::NotSent(no_response(endpoint, &error)))?;
        let headers = std::mem::take(response.headers_mut());
        let _ = response.bytes().await; // lets the write reuse the connection
        let found = text(&headers, header::CLUSTER);
        if found == Some(expected) {
            return Ok(());
        }
        let why =
            format!("{endpoint} belongs to cluster {}, but {expected} is expected", found.unwrap_or("none"));
        // A node without a leader may be a former member, while other endpoints are right.
        Err(if headers.contains_key(header::LEADER) {
            invalid(why)
        } else {
            Attempt::NotSent(Cause::Invalid(why))
        })
    }
}
