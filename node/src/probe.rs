//! The `ready` command: a health check for containers, whose image has no curl.

use anyhow::bail;
use balsa_shell::http_call;
use hyper::Method;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Fails unless the node that listens on `address` is ready. `/readyz` needs neither TLS nor a token.
pub async fn check_ready(mut address: SocketAddr) -> anyhow::Result<()> {
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }

    let (status, body) =
        http_call::call(None, Method::GET, &address.to_string(), "/readyz", Vec::new(), TIMEOUT).await?;
    if !status.is_success() {
        let problem: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        bail!("{address} is not ready: {}", problem["detail"].as_str().unwrap_or(status.as_str()));
    }
    Ok(())
}
