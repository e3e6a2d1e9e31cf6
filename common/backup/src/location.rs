//! The address of a backup destination or of a single backup.

use crate::{Error, ErrorKind};
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// An S3 URL or a local path.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Location {
    /// An object or a prefix in an S3-compatible store.
    S3 {
        /// The name of the bucket.
        bucket: String,
        /// The key or prefix, without a leading slash.
        key: String,
    },
    /// A file or a directory.
    Local(PathBuf),
}

impl Location {
    /// Returns whether `text` is meant as a URL rather than a path, even if it is mistyped or its scheme is
    /// unsupported.
    pub fn is_url(text: &str) -> bool {
        let is_scheme =
            |scheme: &str| !scheme.is_empty() && scheme.chars().all(|c| c.is_ascii_alphanumeric());
        text.trim().split_once(':').is_some_and(|(scheme, rest)| {
            scheme.eq_ignore_ascii_case("s3") || is_scheme(scheme) && rest.starts_with("//")
        })
    }

    /// Interprets a command line argument, which need not be UTF-8 if it is a path.
    pub fn from_argument(argument: &Path) -> Result<Location, Error> {
        match argument.to_str() {
            Some(text) if Location::is_url(text) && !argument.exists() => text.parse(),
            _ => Ok(Location::Local(argument.to_owned())),
        }
    }

    /// Returns the location of the file `name` in this directory or prefix.
    pub fn join(&self, name: &str) -> Location {
        match self {
            Location::S3 { bucket, key } => Location::S3 { bucket: bucket.clone(), key: prefix(key) + name },
            Location::Local(path) => Location::Local(path.join(name)),
        }
    }

    /// Splits the location into its parent and its last component. Returns `None` if it can only name a
    /// directory.
    pub(crate) fn split(&self) -> Option<(Location, String)> {
        match self {
            Location::S3 { bucket, key } => {
                let (parent, name) = key.rsplit_once('/').unwrap_or(("", key));
                let parent = Location::S3 { bucket: bucket.clone(), key: prefix(parent) };
                (!name.is_empty()).then(|| (parent, name.to_owned()))
            }
            Location::Local(path) => {
                Some((Location::Local(path.parent()?.to_owned()), path.file_name()?.to_str()?.to_owned()))
            }
        }
    }
}

/// Returns `key` as a prefix that ends with a slash, or is empty.
pub(crate) fn prefix(key: &str) -> String {
    if key.is_empty() || key.ends_with('/') { key.to_owned() } else { format!("{key}/") }
}

impl FromStr for Location {
    type Err = Error;

    /// Parses `s3://BUCKET/PREFIX`, `file:///PATH` or a path. The error does not quote the text, which may
    /// hold a secret.
    fn from_str(text: &str) -> Result<Location, Error> {
        if !Location::is_url(text) {
            return Ok(Location::Local(text.into()));
        }

        let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
        let parsed = match scheme.to_ascii_lowercase().as_str() {
            "s3" => parse_s3(rest),
            "file" if rest.starts_with('/') => Ok(Location::Local(rest.into())),
            "file" => Err("a file URL has three slashes, as in file:///var/backups/balsa"),
            _ => Err(
                "expected s3://BUCKET/PREFIX/ or a path; the address of an S3-compatible store goes into AWS_ENDPOINT_URL",
            ),
        };
        parsed.map_err(|why| Error::new(ErrorKind::Settings, why))
    }
}

fn parse_s3(rest: &str) -> Result<Location, &'static str> {
    let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.contains([':', '@']) || rest.contains('?') {
        return Err(
            "an S3 URL has only a bucket and a prefix; set AWS_ENDPOINT_URL, AWS_REGION, AWS_ACCESS_KEY_ID and \
                    AWS_SECRET_ACCESS_KEY for the rest",
        );
    }
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
    if !bucket.starts_with(|c: char| c.is_ascii_alphanumeric()) || !bucket.chars().all(is_allowed) {
        return Err(
            "expected s3://BUCKET/PREFIX/, with letters, digits, dots and hyphens in the bucket's name",
        );
    }

    let parts: Vec<&str> = key.split('/').filter(|part| !part.is_empty()).collect();
    if parts.iter().any(|part| matches!(*part, "." | "..")) {
        return Err("an S3 URL cannot contain `.` or `..` between slashes");
    }
    let joined = parts.join("/");
    Ok(Location::S3 {
        bucket: bucket.to_owned(),
        key: if key.ends_with('/') { prefix(&joined) } else { joined },
    })
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::S3 { bucket, key } => write!(f, "s3://{bucket}/{key}"),
            Location::Local(path) => write!(f, "{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_normalized() {
        for (text, expected) in [
            ("s3://bucket", "s3://bucket/x"),
            (" S3://bucket/orders\n", "s3://bucket/orders/x"),
            ("s3://bucket//a b//ü/", "s3://bucket/a b/ü/x"),
            ("file:///var/backups/", "/var/backups/x"),
            ("backups/10:30", "backups/10:30/x"),
        ] {
            assert_eq!(text.parse::<Location>().unwrap().join("x").to_string(), expected);
        }
    }

    #[test]
    fn a_mistyped_url_is_never_taken_for_a_directory() {
        for (text, advice) in [
            ("s3:/bucket", "s3://BUCKET"),
            ("s3:bucket", "s3://BUCKET"),
            ("s3://", "s3://BUCKET"),
            ("gs://bucket", "AWS_ENDPOINT_URL"),
            ("https://store.example/bucket", "AWS_ENDPOINT_URL"),
            ("s3://store:9000/bucket", "AWS_ENDPOINT_URL"),
            ("s3://id:hunter2@bucket", "AWS_SECRET_ACCESS_KEY"),
            ("s3://bucket/a?region=eu", "AWS_REGION"),
            ("s3://bucket/../other", "`..`"),
            ("file://backups", "three slashes"),
        ] {
            let error = text.parse::<Location>().unwrap_err().to_string();
            assert!(error.contains(advice) && !error.contains("hunter2"), "{text}: {error}");
        }
    }
}
