//! The credentials that a request presents.

use balsa_wire::base64;
use hyper::header::{AUTHORIZATION, HOST, HeaderMap, HeaderValue};
use std::borrow::Cow;

/// The input to authentication, besides the connection itself.
#[derive(Default)]
pub(crate) struct Credentials<'a> {
    pub(crate) authorization: Option<Authorization<'a>>,
    /// The common name in the client's verified certificate.
    pub(crate) certificate_name: Option<&'a str>,
    /// The host that the client addressed. A loopback caller is an administrator only if this is an IP address or
    /// `localhost`.
    pub(crate) host: Option<&'a [u8]>,
}

/// The contents of a request's `Authorization` header.
pub(crate) enum Authorization<'a> {
    Secret(Cow<'a, str>),
    /// The `Authorization` header is malformed, or uses an authentication scheme that Balsa does not support.
    Unsupported,
}

impl Credentials<'_> {
    /// Reads the standard `Authorization` and `Host` headers, which the HTTP API and the etcd API both accept.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Credentials<'_> {
        let parse = |value| secret_in(value).map_or(Authorization::Unsupported, Authorization::Secret);
        Credentials {
            authorization: headers.get(AUTHORIZATION).map(parse),
            certificate_name: None,
            host: headers.get(HOST).map(HeaderValue::as_bytes),
        }
    }
}

/// Returns the secret in an `Authorization` header: the token after `Bearer`, or the password of `Basic`.
fn secret_in(value: &HeaderValue) -> Option<Cow<'_, str>> {
    let (scheme, rest) = value.to_str().ok()?.trim().split_once(' ')?;
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(rest.into());
    }
    let decoded = base64::decode(rest).filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (_, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
    Some(balsa_wire::secrets::bare_token(password.as_bytes()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secret_is_a_bearer_token_or_a_basic_password() {
        let basic = |text: &str| format!("Basic {}", base64::encode(text.as_bytes()));
        for (header, secret) in [
            ("Bearer abc".to_owned(), Some("abc")),
            ("bearer  abc ".to_owned(), Some("abc")),
            (basic(":abc"), Some("abc")),
            (basic("anybody:a:b"), Some("a:b")),
            (basic("abc"), None),
            ("Basic ???".to_owned(), None),
            ("Digest abc".to_owned(), None),
            ("abc".to_owned(), None),
        ] {
            let value = HeaderValue::from_str(&header).unwrap();
            assert_eq!(secret_in(&value).as_deref(), secret, "{header}");
        }
    }
}
