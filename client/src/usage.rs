//! Resource usage: space by prefix, and traffic by caller.

use crate::{Client, ReadError};
use balsa_wire::percent::encode_segment;
use balsa_wire::usage::{TopAnswer, UsageAnswer};
use std::time::Duration;

/// The longest time that a node scans for one request.
const SCAN_TIME_MAX: Duration = Duration::from_secs(600);

impl Client {
    /// Measures the space that the folders under `prefix` take. The node scans their keys and history, which
    /// may take up to ten minutes beyond the client's timeout.
    pub async fn usage(&self, prefix: &str) -> Result<UsageAnswer, ReadError> {
        // An unavailable cluster fails this small read within the usual timeout.
        self.range().prefix(prefix).keys_only().limit(1).page().await?;
        self.read_slowly(format!("/v1/usage?prefix={}", encode_segment(prefix)), SCAN_TIME_MAX).await
    }

    /// Returns the callers and prefixes with the most traffic. Only administrators may call this.
    pub async fn top(&self) -> Result<TopAnswer, ReadError> {
        self.read("/v1/top".to_owned()).await
    }
}
