//! Token issuers: the OpenID Connect (OIDC) providers that a cluster trusts.
//!
//! The node and the Kubernetes tooling share the validation, so that both reject the same settings.

use crate::address::host_of;
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The maximum number of issuers.
const ISSUERS_MAX: usize = 32;
/// The maximum length of an issuer's name, in bytes.
const NAME_BYTES_MAX: usize = 32;
/// The names that have another meaning at the start of a role's member.
const RESERVED_NAMES: [&str; 2] = ["kubernetes", "group"];
/// The maximum length of a caller's or a group's name at its issuer, in bytes. OIDC allows this much for `sub`.
pub const CLAIM_BYTES_MAX: usize = 255;
/// The path of the discovery document below an issuer's URL.
pub const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

/// The settings of one issuer.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct IssuerSettings {
    /// The URL that its tokens have in the claim `iss`. After [`parse`], it has no final slash.
    pub url: String,
    /// The audiences of which a token must have one. After [`parse`], there is at least one.
    #[serde(deserialize_with = "one_or_many")]
    pub audience: Vec<String>,
    /// The claim that names the caller. After [`parse`], it is not empty.
    #[serde(alias = "nameClaim")]
    pub name_claim: String,
    /// The claim that lists the caller's groups, or empty.
    #[serde(alias = "groupsClaim")]
    pub groups_claim: String,
    /// Further CA certificates to trust, as PEM text or the name of a file. May be empty.
    pub ca: String,
    /// The signing keys, as a JWK set or the name of a file with one. If empty, they are discovered.
    pub keys: String,
    /// The OAuth client for `balsa login`. If empty, it is the first audience.
    #[serde(alias = "clientId", alias = "clientID")]
    pub client_id: String,
    /// The scopes that `balsa login` requests besides `openid`. If empty, it chooses them.
    #[serde(deserialize_with = "one_or_many")]
    pub scopes: Vec<String>,
}

/// An issuer, as a client needs to know it to get a token.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Issuer {
    /// The name with which its principals begin.
    pub name: String,
    /// Its URL, without a final slash.
    pub url: String,
    /// The audience for which to request a token.
    pub audience: String,
    /// The OAuth client for the device flow.
    pub client_id: String,
    /// The scopes to request besides `openid`, if the issuer's settings name them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<String>,
    /// The CA certificates to trust for it besides the public ones, in PEM format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
}

/// The response to `GET /v1/issuers`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Issuers {
    /// The issuers whose tokens the responding node accepts, ordered by name.
    pub issuers: Vec<Issuer>,
}

/// Parses and validates a JSON object that maps the names of issuers to their settings, and fills in the
/// defaults.
pub fn parse(text: &str) -> Result<BTreeMap<String, IssuerSettings>, String> {
    let mut issuers: BTreeMap<String, IssuerSettings> = serde_json::from_str(text).map_err(|error| {
        format!("{error}; use JSON such as {{\"sso\": {{\"url\": \"https://…\", \"audience\": \"balsa\"}}}}")
    })?;
    if issuers.len() > ISSUERS_MAX {
        return Err(format!("there are {} issuers, and the limit is {ISSUERS_MAX}", issuers.len()));
    }

    let mut names_by_url = BTreeMap::new();
    for (name, issuer) in &mut issuers {
        check_name(name)?;
        issuer.complete().map_err(|why| format!("in the issuer `{name}`, {why}"))?;

        // A token names its issuer by the URL alone.
        if let Some(other) = names_by_url.insert(issuer.url.clone(), name) {
            return Err(format!("the issuers `{other}` and `{name}` have the same `url`"));
        }
    }
    Ok(issuers)
}

/// Validates the name of an issuer.
pub fn check_name(name: &str) -> Result<(), String> {
    if RESERVED_NAMES.contains(&name) {
        return Err(format!("`{name}` is reserved, and cannot be the name of an issuer"));
    }

    let is_good = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_good) {
        return Ok(());
    }
    Err(format!(
        "an issuer's name is `{name}`; it must have 1 to {NAME_BYTES_MAX} of the lowercase letters a to z, digits and `-`"
    ))
}

/// Returns whether an issuer's name for a caller or a group can be part of a role's member.
pub fn is_usable_claim(text: &str) -> bool {
    (1..=CLAIM_BYTES_MAX).contains(&text.len()) && !text.chars().any(char::is_control)
}

/// Returns whether a URL uses TLS, or plain HTTP on this machine.
pub fn is_protected(url: &str) -> bool {
    let Some(rest) = url.strip_prefix("http://") else { return url.starts_with("https://") };
    let authority = rest.split(['/', '?', '#', '\\']).next().unwrap_or_default();
    let host = host_of(authority);
    !authority.contains('@') && (host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()))
}

impl IssuerSettings {
    fn complete(&mut self) -> Result<(), String> {
        let IssuerSettings { url, audience, name_claim, groups_claim, ca, keys, client_id, scopes } = self;
        for field in
            [&mut *url, name_claim, groups_claim, ca, keys, client_id].into_iter().chain(&mut *audience)
        {
            *field = field.trim().to_owned();
        }
        audience.retain(|audience| !audience.is_empty());

        // OAuth itself writes scopes as one string with spaces.
        *scopes = scopes.iter().flat_map(|scopes| scopes.split_whitespace()).map(str::to_owned).collect();

        // Providers show their URL with or without a final slash, or as that of the discovery document.
        *url = url.strip_suffix(DISCOVERY_PATH).unwrap_or(url).trim_end_matches('/').to_owned();
        if !is_protected(url) || url.contains(['?', '#', '@', ' ']) {
            return Err("`url` must be the https:// URL that its tokens have in the claim `iss`".to_owned());
        }
        if self.audience.is_empty() {
            return Err(
                "`audience` is missing; without it, tokens for other services would work here".to_owned()
            );
        }

        if self.name_claim.is_empty() {
            "sub".clone_into(&mut self.name_claim);
        }
        Ok(())
    }
}

/// Deserializes a string or a list of strings.
fn one_or_many<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "`audience` and `scopes` must be a string or a list of strings")]
    enum Strings {
        One(String),
        Many(Vec<String>),
    }

    Ok(match Strings::deserialize(deserializer)? {
        Strings::One(one) => vec![one],
        Strings::Many(many) => many,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(name: &str, url: &str) -> Result<IssuerSettings, String> {
        let text = serde_json::json!({ name: { "url": url, "audience": "balsa" } }).to_string();
        parse(&text).map(|mut issuers| issuers.remove(name).unwrap())
    }

    #[test]
    fn a_url_may_be_typed_in_any_of_its_usual_forms() {
        for url in ["https://a/b", " https://a/b/\n", "https://a/b/.well-known/openid-configuration"] {
            let issuer = one("sso", url).unwrap();
            assert_eq!((&issuer.url[..], &issuer.name_claim[..]), ("https://a/b", "sub"));
        }
    }

    #[test]
    fn plain_http_stays_on_this_machine() {
        for url in ["http://localhost:1/a", "http://127.0.0.1", "http://[::1]:2"] {
            assert!(one("sso", url).is_ok(), "{url}");
        }
        for url in
            ["", "a.example", "https://", "http://a.example", "http://localhost:1@a.example", "https://a?b"]
        {
            assert!(one("sso", url).unwrap_err().contains("`url` must be"), "{url}");
        }
        assert!(!is_protected("http://localhost:1@a.example/keys"));
    }

    #[test]
    fn no_issuer_can_take_the_names_of_others() {
        for name in ["kubernetes", "group", "a:b", "", "A"] {
            assert!(one(name, "https://a").is_err(), "{name}");
        }
        let twice =
            r#"{"a": {"url": "https://a", "audience": "x"}, "b": {"url": "https://a/", "audience": "y"}}"#;
        assert!(parse(twice).unwrap_err().contains("the same `url`"));
        assert!(parse(r#"{"a": {"url": "https://a"}}"#).unwrap_err().contains("`audience` is missing"));
    }
}
