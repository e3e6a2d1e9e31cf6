//! The S3 settings in the usual `AWS_…` environment variables.
//!
//! The library's own `from_env` is not used, because it falls back to the instance metadata service without
//! being asked.

use super::transport::{Authorization, Transport};
use super::{Bucket, failure};
use crate::{Error, ErrorKind};
use balsa_wire::secrets::text_of;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::{BackoffConfig, RetryConfig};
use reqwest::Url;
use std::sync::Arc;
use std::time::Duration;

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
const WEB_IDENTITY: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const RELATIVE_URI: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
const FULL_URI: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
const DEFAULT_REGION: &str = "us-east-1";
/// The retries span more than a second, because some stores allow one change per second to an object.
const RETRY: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(400),
        max_backoff: Duration::from_secs(2),
        base: 3.0,
    },
    max_retries: 3,
    retry_timeout: Duration::from_secs(3_600),
};

/// A function that returns the value of an environment variable.
pub(in crate::storage) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns the first of the variables `names` that is not empty. Whitespace and quotes are stripped, because
/// Secrets and env files often pass them through.
fn first(variables: Variables<'_>, names: &[&str]) -> Option<String> {
    let values = names.iter().filter_map(|name| variables(name));
    values
        .map(|value| text_of(value.as_bytes()).trim().trim_matches(['"', '\'']).to_owned())
        .find(|value| !value.is_empty())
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

    let custom = first(variables, &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]);
    // The wildcard certificate of AWS does not cover a bucket name with dots.
    let is_label = name.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '-'));
    let is_virtual = wants_virtual_host(variables)?.unwrap_or(custom.is_none() && is_label);

    // Add the bucket to the path, or to the host name unless the endpoint already starts with it.
    let mut url = endpoint(custom, "s3", &region)?;
    let host_has_bucket =
        url.domain().and_then(|host| host.split_once('.')).is_some_and(|(label, _)| label == name);
    if !is_virtual {
        url.set_path(&format!("{}/{name}", url.path().trim_end_matches('/')));
    } else if !host_has_bucket {
        let host = url.domain().map(|host| format!("{name}.{host}"));
        url.set_host(host.as_deref()).map_err(|_| {
            Error::new(ErrorKind::Settings, "virtual-hosted style needs a host name in AWS_ENDPOINT_URL")
        })?;
    }
    Ok(Bucket { name: name.to_owned(), region, url })
}

fn wants_virtual_host(variables: Variables<'_>) -> Result<Option<bool>, Error> {
    match first(variables, &["AWS_S3_ADDRESSING_STYLE"]).map(|style| style.to_lowercase()).as_deref() {
        None | Some("auto") => Ok(None),
        Some("virtual") => Ok(Some(true)),
        Some("path") => Ok(Some(false)),
        Some(_) => {
            Err(Error::new(ErrorKind::Settings, "AWS_S3_ADDRESSING_STYLE must be virtual, path or auto"))
        }
    }
}

/// Returns the `custom` endpoint, or else that of `service` at AWS.
fn endpoint(custom: Option<String>, service: &str, region: &str) -> Result<Url, Error> {
    let domain = match region.split('-').next() {
        Some("cn") => "amazonaws.com.cn",
        Some("eusc") => "amazonaws.eu",
        _ => "amazonaws.com",
    };
    let text = custom.unwrap_or_else(|| format!("{service}.{region}.{domain}"));
    let text = if text.contains("://") { text } else { format!("https://{text}") };

    let is_usable = |url: &Url| {
        matches!(url.scheme(), "http" | "https") && !url.authority().contains('@') && url.query().is_none()
    };
    Url::parse(&text).ok().filter(is_usable).ok_or_else(|| {
        Error::new(
            ErrorKind::Settings,
            "AWS_ENDPOINT_URL is not of the form https://HOST or http://HOST:PORT",
        )
    })
}

/// Returns a builder whose clients share their connections and their cached credentials.
pub(super) fn builder(bucket: &Bucket, variables: Variables<'_>) -> Result<AmazonS3Builder, Error> {
    // The instance metadata service is used only if it is enabled explicitly.
    let has_source = first(variables, &[KEY_ID, SECRET, WEB_IDENTITY, RELATIVE_URI, FULL_URI]).is_some()
        || first(variables, &["AWS_EC2_METADATA_DISABLED"])
            .is_some_and(|value| value.eq_ignore_ascii_case("false"));
    if !has_source {
        return Err(missing(&format!("{KEY_ID} and {SECRET} are")));
    }

    let tls = tls_config(first(variables, &["AWS_CA_BUNDLE"]))?;
    let builder = AmazonS3Builder::new()
        .with_bucket_name(&bucket.name)
        .with_region(&bucket.region)
        .with_endpoint(bucket.url.as_str().trim_end_matches('/'))
        // This only keeps the library from appending the bucket's name to the URL.
        .with_virtual_hosted_style_request(true)
        .with_disable_bulk_delete(true)
        .with_retry(RETRY)
        .with_http_connector(Transport::new(&tls)?);

    // This client is built only for its credential provider, which all later clients share.
    let source = with_credentials(builder.clone(), &bucket.region, &tls, variables)?
        .build()
        .map_err(failure::setup)?;
    Ok(builder.with_credentials(Arc::clone(source.credentials())))
}

/// Selects the source of credentials, in the order of the AWS SDKs. The last one is the instance metadata
/// service.
fn with_credentials(
    builder: AmazonS3Builder,
    region: &str,
    tls: &rustls::ClientConfig,
    variables: Variables<'_>,
) -> Result<AmazonS3Builder, Error> {
    let get = |name: &str| first(variables, &[name]);
    let require = |name: &str| get(name).ok_or_else(|| missing(&format!("{name} is")));
    let optional = |builder: AmazonS3Builder, key, name| match get(name) {
        Some(value) => builder.with_config(key, value),
        None => builder,
    };

    // An access key. Half of one is an error, and not a reason to try the next source.
    if get(KEY_ID).or(get(SECRET)).is_some() {
        let builder = builder.with_access_key_id(require(KEY_ID)?).with_secret_access_key(require(SECRET)?);
        return Ok(optional(builder, Key::Token, "AWS_SESSION_TOKEN"));
    }

    // A web identity token, which STS exchanges for temporary credentials.
    if let Some(file) = get(WEB_IDENTITY) {
        let sts = endpoint(first(variables, &["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"]), "sts", region)?;
        let builder = builder
            .with_config(Key::WebIdentityTokenFile, file)
            .with_config(Key::RoleArn, require("AWS_ROLE_ARN")?);
        return Ok(optional(
            builder.with_config(Key::StsEndpoint, sts),
            Key::RoleSessionName,
            "AWS_ROLE_SESSION_NAME",
        ));
    }

    // A local agent: that of the container, or else the instance metadata service.
    let token = get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
        .map(Authorization::File)
        .or(get("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(Authorization::Token));
    let mut builder =
        builder.with_http_connector(Transport::for_local_agent(tls, token.unwrap_or(Authorization::None))?);
    if let Some(url) = get("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
        builder = builder.with_metadata_endpoint(url.trim_end_matches('/'));
    }

    if let Some(uri) = get(RELATIVE_URI) {
        Ok(builder.with_config(Key::ContainerCredentialsRelativeUri, uri))
    } else if let Some(uri) = get(FULL_URI) {
        // The transport adds the optional token. Without any file, the library would use the instance
        // metadata service instead.
        Ok(builder
            .with_config(Key::ContainerCredentialsFullUri, uri)
            .with_config(Key::ContainerAuthorizationTokenFile, "/dev/null"))
    } else {
        Ok(builder)
    }
}

fn missing(what: &str) -> Error {
    Error::new(ErrorKind::Credentials, format!("there are no S3 credentials: {what} not set"))
}

/// Returns a TLS configuration that also trusts the certificates in the file `bundle`.
fn tls_config(bundle: Option<String>) -> Result<rustls::ClientConfig, Error> {
    let Some(path) = bundle else { return balsa_https::tls_config(None).map_err(failure::setup) };

    // A certificate in place of its path would fill the message.
    let unusable = |why: &dyn std::fmt::Display| {
        Error::new(ErrorKind::Settings, format!("cannot use the file in AWS_CA_BUNDLE ({path:.200}): {why}"))
    };
    let pem = balsa_wire::secrets::text_of(&std::fs::read(&path).map_err(|error| unusable(&error))?);
    balsa_https::tls_config(Some(&pem)).map_err(|error| unusable(&error))
}
