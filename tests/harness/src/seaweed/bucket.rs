//! A minimal S3 client that runs `curl` (7.87 or later), which signs the requests.

use super::{KEY_ID, SECRET};
use crate::failure::{Context, Outcome, ensure};
use std::process::Stdio;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// A bucket of a running store. Keys must not contain characters that need escaping in a URL.
#[derive(Clone, Debug)]
pub struct Bucket {
    endpoint: String,
    name: String,
}

/// An object in a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Object {
    /// The object's key, without the prefix that was listed.
    pub name: String,
    /// The object's size, in bytes.
    pub bytes: u64,
}

impl Bucket {
    pub(crate) fn new(endpoint: &str, name: &str) -> Bucket {
        Bucket { endpoint: endpoint.to_owned(), name: name.to_owned() }
    }

    /// Returns the `s3://` URL of a key or prefix.
    pub fn url(&self, key: &str) -> String {
        format!("s3://{}/{key}", self.name)
    }

    /// Lists the objects whose keys start with `prefix`, ordered by key.
    pub async fn list(&self, prefix: &str) -> Outcome<Vec<Object>> {
        // Older versions of curl sign the query as it is, so it must be sorted and escaped already.
        let xml = self.xml(&format!("?list-type=2&prefix={}", prefix.replace('/', "%2F"))).await?;
        let mut objects = Vec::new();
        for (key, size) in elements(&xml, "Key").into_iter().zip(elements(&xml, "Size")) {
            let name = key.strip_prefix(prefix).unwrap_or(key).to_owned();
            objects.push(Object { name, bytes: size.parse().context("parse an object's size")? });
        }
        objects.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(objects)
    }

    /// Lists the unfinished multipart uploads whose keys start with `prefix`. The size of each is that of its
    /// parts.
    pub async fn uploads(&self, prefix: &str) -> Outcome<Vec<Object>> {
        let xml = self.xml("?uploads=").await?;
        let mut uploads = Vec::new();
        for (key, id) in elements(&xml, "Key").into_iter().zip(elements(&xml, "UploadId")) {
            let Some(name) = key.strip_prefix(prefix) else { continue };
            let parts = match self.xml(&format!("/{key}?uploadId={id}")).await {
                Err(error) if error.0.contains("NoSuchUpload") => continue,
                parts => parts?,
            };
            let bytes = elements(&parts, "Size").iter().filter_map(|size| size.parse::<u64>().ok()).sum();
            uploads.push(Object { name: name.to_owned(), bytes });
        }
        Ok(uploads)
    }

    /// Returns the contents of an object.
    pub async fn get(&self, key: &str) -> Outcome<Vec<u8>> {
        self.request("GET", &format!("/{key}"), &[]).await
    }

    /// Creates or replaces an object.
    pub async fn put(&self, key: &str, contents: &[u8]) -> Outcome<()> {
        self.request("PUT", &format!("/{key}"), contents).await.map(drop)
    }

    /// Deletes an object.
    pub async fn delete(&self, key: &str) -> Outcome<()> {
        self.request("DELETE", &format!("/{key}"), &[]).await.map(drop)
    }

    /// Deletes the bucket with all its objects. Unlike deleting objects, this frees their disk space at once.
    pub async fn remove(self) -> Outcome<()> {
        self.request("DELETE", "", &[]).await.map(drop)
    }

    pub(crate) async fn create(&self) -> Outcome<()> {
        self.request("PUT", "", &[]).await.map(drop)
    }

    async fn xml(&self, target: &str) -> Outcome<String> {
        let xml = String::from_utf8(self.request("GET", target, &[]).await?).context("read a listing")?;
        ensure(elements(&xml, "IsTruncated") != ["true"], || format!("{target} has more than one page"))?;
        Ok(xml)
    }

    /// Sends a request for `target`, which is the part of the URL after the bucket's name.
    async fn request(&self, method: &str, target: &str, body: &[u8]) -> Outcome<Vec<u8>> {
        let url = format!("{}/{}{target}", self.endpoint, self.name);
        let mut curl = Command::new("curl");
        curl.args(["--disable", "--silent", "--show-error", "--fail-with-body", "--noproxy", "*"]);
        curl.args(["--max-time", "120", "--aws-sigv4", "aws:amz:us-east-1:s3"]);
        curl.args(["--user", &format!("{KEY_ID}:{SECRET}")]);
        curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--request", method, &url]);
        if !body.is_empty() {
            curl.args(["--header", "content-type: application/octet-stream", "--data-binary", "@-"]);
        }
        curl.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = curl.spawn().context("run curl")?;
        // This cannot deadlock, because curl reads all of its input before it sends the request.
        if let Some(mut input) = child.stdin.take() {
            input.write_all(body).await.context("write to curl")?;
        }
        let output = child.wait_with_output().await.context("run curl")?;
        ensure(output.status.success(), || {
            let response = String::from_utf8_lossy(&output.stdout[..output.stdout.len().min(500)]);
            format!("{method} {url} failed: {} {response}", String::from_utf8_lossy(&output.stderr).trim())
        })?;
        Ok(output.stdout)
    }
}

/// Returns the text of each XML element `name`.
fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    xml.split(&format!("<{name}>")).skip(1).filter_map(|rest| rest.split('<').next()).collect()
}
