//! Prefix rules: quotas and kept history.

use crate::client::with_json;
use crate::transport::{Retry, plain};
use crate::{Client, ReadError, WriteError};
use balsa_wire::history::{CompactAnswer, CompactRequest};
use balsa_wire::percent::encode_segment;
use balsa_wire::prefixes::{PrefixChanged, PrefixRule, PrefixStatus, Prefixes};
use reqwest::Method;

impl Client {
    /// Lists the prefixes that have a quota or keep their history, as far as the caller may read their keys.
    pub async fn prefixes(&self) -> Result<Vec<PrefixStatus>, ReadError> {
        Ok(self.read::<Prefixes>("/v1/prefixes".to_owned()).await?.prefixes)
    }

    /// Creates or replaces the rule of a prefix.
    pub async fn put_prefix_rule(
        &self,
        prefix: &str,
        rule: &PrefixRule,
    ) -> Result<PrefixChanged, WriteError> {
        self.change_prefix_rule(prefix, Some(rule)).await
    }

    /// Deletes the rule of a prefix, and the history that it has kept.
    pub async fn delete_prefix_rule(&self, prefix: &str) -> Result<PrefixChanged, WriteError> {
        self.change_prefix_rule(prefix, None).await
    }

    /// Sets the rule of a prefix, or deletes it if `rule` is `None`.
    #[doc(hidden)]
    pub async fn change_prefix_rule(
        &self,
        prefix: &str,
        rule: Option<&PrefixRule>,
    ) -> Result<PrefixChanged, WriteError> {
        let target = format!("/v1/prefixes?prefix={}", encode_segment(prefix));
        let request = match rule {
            Some(rule) => with_json(Method::PUT, target, Retry::Deduplicated, rule)?,
            None => plain(Method::DELETE, target, Retry::Deduplicated),
        };
        self.write(&request).await
    }

    /// Compacts like [`Client::compact`], and also discards the history that the rule of `prefix` has kept
    /// before `revision`.
    pub async fn compact_including(&self, prefix: &str, revision: u64) -> Result<CompactAnswer, WriteError> {
        let target = format!("/v1/compact?prefix={}", encode_segment(prefix));
        self.write(&with_json(Method::POST, target, Retry::Deduplicated, &CompactRequest { revision })?).await
    }
}
