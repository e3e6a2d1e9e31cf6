//! The challenge for basic authentication, for which clients such as wget wait before they send a password.

use crate::{ConnectionInfo, Service};
use hyper::header::{HeaderMap, HeaderValue};

impl Service {
    /// Returns the `WWW-Authenticate` value to add to a 401, unless the password would travel without TLS. A
    /// browser gets none, because it would show a prompt, and then send the password with requests that other
    /// sites cause.
    pub fn basic_challenge(&self, request: &HeaderMap, connection: ConnectionInfo) -> Option<HeaderValue> {
        // Over plain HTTP, browsers omit the first header. They send the second for a page, and the console
        // sends the third.
        let is_browser = request.keys().any(|name| {
            matches!(name.as_str(), "sec-fetch-site" | "upgrade-insecure-requests" | "x-requested-with")
        });
        (!is_browser && self.accepts_secrets(connection))
            .then(|| HeaderValue::from_static("Basic realm=\"Balsa\""))
    }
}
