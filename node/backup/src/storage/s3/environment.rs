//! The S3 settings in the usual `AWS_…` environment variables. There is no other source of credentials.

use crate::{Error, ErrorKind};
use balsa_wire::secrets::text_of;
use reqwest::Url;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use rusty_s3::{Bucket, Credentials, UrlStyle};
use std::fmt::Display;
use std::sync::Arc;

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
const DEFAULT_REGION: &str = "us-east-1";

/// A function that returns the value of an environment variable.
pub(in crate::storage) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns the first of the variables `names` that is not empty. Whitespace and quotes are stripped, because Secrets and
/// env files often pass them through.
fn first(variables: Variables<'_>, names: &[&str]) -> Option<String> {
    let values = names.iter().filter_map(|name| variables(name));
    values
        .map(|value| text_of(value.as_bytes()).trim().trim_matches(['"', '\'']).to_owned())
        .find(|value| !value.is_empty())
}

pub(super) fn credentials(variables: Variables<'_>) -> Result<Credentials, Error> {
    let missing = match (first(variables, &[KEY_ID]), first(variables, &[SECRET])) {
        (Some(id), Some(secret)) => {
            return Ok(match first(variables, &["AWS_SESSION_TOKEN"]) {
                Some(token) => Credentials::new_with_token(id, secret, token),
                None => Credentials::new(id, secret),
            });
        }
        (None, Some(_)) => format!("{KEY_ID} is"),
        (Some(_), None) => format!("{SECRET} is"),
        (None, None) => format!("{KEY_ID} and {SECRET} are"),
    };
    Err(Error::new(ErrorKind::Credentials, format!("there are no S3 credentials: {missing} not set")))
}

/// Returns the bucket `name` at the configured endpoint, or at AWS if there is none.
pub(super) fn bucket(name: &str, variables: Variables<'_>) -> Result<Bucket, Error> {
    let region =
        first(variables, &["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| DEFAULT_REGION.to_owned());
    if !region.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)) {
        return Err(Error::new(
            ErrorKind::Settings,
            "AWS_REGION is not the name of a region, such as eu-west-1",
        ));
    }
    let (endpoint, style) =
        match first(variables, &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]) {
            Some(endpoint) if endpoint.contains("://") => (endpoint, UrlStyle::Path),
            Some(host) => (format!("https://{host}"), UrlStyle::Path),
            None => {
                let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
                // The wildcard certificate of AWS does not cover a bucket name with dots.
                let style = if name.contains('.') { UrlStyle::Path } else { UrlStyle::VirtualHost };
                (format!("https://s3.{region}.{domain}"), style)
            }
        };
    let url = Url::parse(&endpoint).ok().filter(|url| url.username().is_empty() && url.password().is_none());
    url.and_then(|url| Bucket::new(url, style, name.to_owned(), region).ok()).ok_or_else(|| {
        Error::new(
            ErrorKind::Settings,
            "AWS_ENDPOINT_URL is not of the form https://HOST or http://HOST:PORT",
        )
    })
}

/// Returns a TLS configuration that trusts the public CAs, those of the system, and those in `AWS_CA_BUNDLE`.
pub(super) fn tls(variables: Variables<'_>) -> Result<ClientConfig, Error> {
    let mut roots = RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if let Some(path) = first(variables, &["AWS_CA_BUNDLE"]) {
        let unusable = |why: &dyn Display| {
            // A certificate in place of its path would fill the message.
            let path: String = path.chars().take(200).collect();
            Error::new(ErrorKind::Settings, format!("cannot use the file in AWS_CA_BUNDLE ({path}): {why}"))
        };
        let text = text_of(&std::fs::read(&path).map_err(|error| unusable(&error))?);
        let (added, _) =
            roots.add_parsable_certificates(CertificateDer::pem_slice_iter(text.as_bytes()).flatten());
        if added == 0 {
            return Err(unusable(&"it has no certificate in PEM format"));
        }
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::new(ErrorKind::Node, format!("cannot set up TLS: {error}")))?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}
