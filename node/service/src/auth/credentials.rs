//! The credentials that a request presents.

use super::login_token;
use balsa_tls::jwt;
use balsa_wire::{base64, secrets};
use hyper::header::{AUTHORIZATION, HOST, HeaderMap, HeaderValue};
use std::borrow::Cow;

/// The input to authentication, besides the connection itself.
#[derive(Default)]
pub struct Credentials<'a> {
    /// The token or the password, if the request has one.
    pub authorization: Option<Authorization<'a>>,
    /// The user name and password of basic authentication, which count if the password is not a valid token.
    pub password: Option<Password>,
    /// The common name in the client's verified certificate.
    pub certificate_name: Option<&'a str>,
    /// The host that the client addressed. A loopback caller is an administrator only if this is an IP
    /// address or `localhost`.
    pub host: Option<&'a [u8]>,
    /// Whether a web page of another origin has sent the request. It never counts as a local caller.
    pub is_cross_origin: bool,
}

/// The settings of client certificates on the etcd API.
#[derive(Clone, Debug)]
pub struct ClientCertificates {
    /// The principal that all of them authenticate as, or `None` to use their common names.
    pub principal: Option<String>,
    /// Whether calls without one are rejected.
    pub are_required: bool,
}

/// A user's name and password, exactly as the client sent them.
pub struct Password {
    /// The user's name.
    pub user: String,
    /// The password in plain text.
    pub text: String,
}

/// The contents of a request's `Authorization` header.
pub enum Authorization<'a> {
    /// A token.
    Secret(Cow<'a, str>),
    /// The `Authorization` header is malformed, or uses an authentication scheme that Balsa does not support.
    Unsupported,
    /// A password, or a token that was issued for one, on a port that accepts neither.
    DiscardedLogin,
}

impl Credentials<'_> {
    /// Reads the standard `Authorization` and `Host` headers, which the HTTP API and the etcd API both
    /// accept.
    pub fn from_headers(headers: &HeaderMap) -> Credentials<'_> {
        let parsed = headers.get(AUTHORIZATION).map(parse);
        let (authorization, password) = match parsed {
            None => (None, None),
            Some(None) => (Some(Authorization::Unsupported), None),
            Some(Some((secret, password))) => (Some(Authorization::Secret(secret)), password),
        };
        Credentials {
            authorization,
            password,
            certificate_name: None,
            is_cross_origin: false,
            host: headers.get(HOST).map(HeaderValue::as_bytes),
        }
    }

    /// Discards a password, and a token that was issued for one.
    pub fn discard_login(&mut self) {
        let has_password = self.password.take().is_some();
        let Some(Authorization::Secret(secret)) = &self.authorization else { return };

        // The password of basic authentication is also the secret, and stays valid if it is a token.
        let is_login_token = secret.starts_with(login_token::PREFIX);
        if is_login_token || has_password && !is_token(secret) {
            self.authorization = Some(Authorization::DiscardedLogin);
        }
    }

    /// Returns credentials that consist of a token.
    pub fn of_token(token: &str) -> Credentials<'_> {
        Credentials { authorization: Some(Authorization::Secret(token.into())), ..Credentials::default() }
    }
}

/// Returns whether a secret has the form of an access token or a signed token.
pub(crate) fn is_token(secret: &str) -> bool {
    secret.starts_with(secrets::TOKEN_PREFIX) || jwt::is_signed_token(secret)
}

/// Parses an `Authorization` header. The secret is the token after `Bearer`, or the password of `Basic`.
fn parse(value: &HeaderValue) -> Option<(Cow<'_, str>, Option<Password>)> {
    let (scheme, rest) = value.to_str().ok()?.trim().split_once(' ')?;
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some((rest.into(), None));
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }

    let decoded = base64::decode(rest)?;
    let (user, text) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
    let password = Password { user: user.to_owned(), text: text.to_owned() };
    Some((secrets::bare_token(text.as_bytes()).into(), Some(password)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_passwords_and_their_tokens_are_discarded() {
        let token = format!(":{}abc", secrets::TOKEN_PREFIX);
        for (pair, is_discarded) in [("app:secret", true), (":login.app.code", true), (&token, false)] {
            let header = format!("Basic {}", base64::encode(pair.as_bytes())).parse().unwrap();
            let headers = HeaderMap::from_iter([(AUTHORIZATION, header)]);
            let mut credentials = Credentials::from_headers(&headers);
            credentials.discard_login();
            assert!(credentials.password.is_none());
            assert_eq!(
                matches!(credentials.authorization, Some(Authorization::DiscardedLogin)),
                is_discarded
            );
        }
    }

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
            assert_eq!(parse(&value).map(|(secret, _)| secret).as_deref(), secret, "{header}");
        }
    }
}
