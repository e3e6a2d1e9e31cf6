//! Storage under a prefix of an S3-compatible bucket. `rusty-s3` signs the requests, and `reqwest` sends them.
//!
//! Every upload is a multipart upload, which the store shows only once it is complete. No request has a checksum header,
//! because many stores reject them; reading the backup back checks more.

mod client;
mod environment;
#[cfg(test)]
mod tests;

use super::{Capacity, MapError, Storage, Upload};
use crate::catalog::Entry;
use crate::{Error, ErrorKind, location};
use bytes::{Bytes, BytesMut};
use client::{Client, Request};
use environment::Variables;
use reqwest::header::ETAG;
use rusty_s3::actions::{CreateMultipartUpload, ListObjectsV2, ListObjectsV2Response};
use std::io::{self, Read, Write};

/// The size of the parts of an upload, which is also the memory that it needs.
const PART_BYTES: usize = 8 << 20;
/// The number of parts to plan for. S3 allows twice as many, and some stores require parts of equal size.
const PARTS: u64 = 5_000;
/// The maximum number of objects in a listing.
const OBJECTS_MAX: usize = 100_000;
const S3_NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

#[derive(Debug)]
pub(super) struct Prefix {
    client: Client,
    prefix: String,
}

impl Prefix {
    pub(super) fn new(bucket: &str, key: &str, variables: Variables<'_>) -> Result<Prefix, Error> {
        Ok(Prefix { client: Client::new(bucket, variables)?, prefix: location::prefix(key) })
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn list_page(&self, prefix: &str, token: Option<&str>) -> Result<ListObjectsV2Response, Error> {
        let mut action = self.client.bucket().list_objects_v2(self.client.credentials());
        action.with_prefix(prefix);
        action.with_delimiter("/");
        if let Some(token) = token {
            action.with_continuation_token(token);
        }
        let text = self.client.text(&Request::new("list", prefix, &action))?;
        ListObjectsV2::parse_response(&with_s3_namespace(&text, "ListBucketResult"))
            .map_err(|_| self.client.invalid_response())
    }
}

impl Storage for Prefix {
    fn list(&self) -> Result<Vec<Entry>, Error> {
        let (mut entries, mut token, mut objects) = (Vec::new(), None, 0);
        while objects <= OBJECTS_MAX {
            let page = self.list_page(&self.prefix, token.as_deref())?;
            objects += (page.contents.len() + page.common_prefixes.len()).max(1);
            for object in &page.contents {
                // Skipping a key that the store has encoded in an unexpected way could make a destination look empty.
                let name =
                    object.key.strip_prefix(&self.prefix).ok_or_else(|| self.client.invalid_response())?;
                entries.push(Entry { name: name.to_owned(), bytes: object.size.unwrap_or(1) });
            }
            token = page.next_continuation_token;
            if token.is_none() {
                return Ok(entries);
            }
        }
        let url = self.client.url(&self.prefix);
        Err(Error::new(
            ErrorKind::Settings,
            format!("{url} has over {OBJECTS_MAX} objects; give backups their own prefix"),
        ))
    }

    fn exists(&self, name: &str) -> Result<bool, Error> {
        // Some stores answer a HEAD request for a prefix as if it were an object.
        let key = self.key(name);
        Ok(self.list_page(&key, None)?.contents.iter().any(|object| object.key == key))
    }

    fn open(&self, name: &str) -> Result<Box<dyn Read>, Error> {
        let key = self.key(name);
        let action = self.client.bucket().get_object(self.client.credentials(), &key);
        let response = self.client.send(&Request::new("read", &key, &action))?;
        let url = self.client.url(&key);
        Ok(Box::new(MapError(response, move |error| {
            Error::new(
                ErrorKind::Unreachable,
                format!("the download of {url} was interrupted: {}", client::cause(&error)),
            )
        })))
    }

    fn put(&self, name: &str, contents: &[u8]) -> Result<(), Error> {
        let key = self.key(name);
        let action = self.client.bucket().put_object(self.client.credentials(), &key);
        let request = Request::new("write to", &self.prefix, &action).body(Bytes::copy_from_slice(contents));
        self.client.send(&request).map(drop)
    }

    fn begin(&self, name: &str, capacity: &Capacity) -> Result<Box<dyn Upload + '_>, Error> {
        let key = self.key(name);
        let action = self.client.bucket().create_multipart_upload(self.client.credentials(), &key);
        let text = self.client.text(&Request::new("write to", &self.prefix, &action).body(Bytes::new()))?;
        let created =
            CreateMultipartUpload::parse_response(&with_s3_namespace(&text, "InitiateMultipartUploadResult"))
                .map_err(|_| self.client.invalid_response())?;
        let part_bytes =
            usize::try_from(capacity.expected_bytes / PARTS).unwrap_or(usize::MAX).max(PART_BYTES);
        let id = created.upload_id().to_owned();
        Ok(Box::new(MultipartUpload {
            storage: self,
            key,
            id,
            part_bytes,
            part: BytesMut::new(),
            etags: Vec::new(),
        }))
    }

    fn abort(&self, name: &str, upload_id: &str) -> Result<(), Error> {
        let key = self.key(name);
        let action = self.client.bucket().abort_multipart_upload(self.client.credentials(), &key, upload_id);
        ignore_not_found(self.client.send(&Request::new("abort the upload of", &key, &action)).map(drop))
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        let key = self.key(name);
        let action = self.client.bucket().delete_object(self.client.credentials(), &key);
        ignore_not_found(self.client.send(&Request::new("delete", &key, &action)).map(drop))
    }
}

/// Puts the element `root` into Amazon's XML namespace. `rusty-s3` requires that, but some stores use another one or none.
fn with_s3_namespace(xml: &str, root: &str) -> String {
    let parts = xml.split_once(&format!("<{root}")).and_then(|(_, rest)| rest.split_once('>'));
    let Some((attributes, content)) = parts else { return xml.to_owned() };
    let others: Vec<&str> = attributes.split_whitespace().filter(|it| !it.starts_with("xmlns=")).collect();
    format!(r#"<{root} xmlns="{S3_NAMESPACE}" {}>{content}"#, others.join(" "))
}

fn ignore_not_found(result: Result<(), Error>) -> Result<(), Error> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

struct MultipartUpload<'a> {
    storage: &'a Prefix,
    key: String,
    id: String,
    part_bytes: usize,
    /// The data of the next part. Its allocation is reused once the previous part has been sent.
    part: BytesMut,
    /// The entity tag of each uploaded part.
    etags: Vec<String>,
}

impl MultipartUpload<'_> {
    fn send_part(&mut self) -> Result<(), Error> {
        let Prefix { client, prefix } = self.storage;
        // The store rejects a part number above its limit.
        let number = u16::try_from(self.etags.len() + 1).unwrap_or(u16::MAX);
        let action = client.bucket().upload_part(client.credentials(), &self.key, number, &self.id);
        let response =
            client.send(&Request::new("write to", prefix, &action).body(self.part.split().freeze()))?;
        let etag = response.headers().get(ETAG).and_then(|etag| etag.to_str().ok());
        self.etags.push(etag.ok_or_else(|| client.invalid_response())?.to_owned());
        Ok(())
    }
}

impl Write for MultipartUpload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == self.part_bytes {
            self.send_part()?;
        }
        let free_bytes = self.part_bytes - self.part.len();
        let taken = bytes.len().min(free_bytes);
        self.part.reserve(free_bytes);
        self.part.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for MultipartUpload<'_> {
    fn id(&self) -> &str {
        &self.id
    }

    fn finish(&mut self) -> Result<(), Error> {
        self.send_part()?;
        let Prefix { client, prefix } = self.storage;
        let etags = self.etags.iter().map(String::as_str);
        let action =
            client.bucket().complete_multipart_upload(client.credentials(), &self.key, &self.id, etags);
        let request = Request::new("write to", prefix, &action).body(action.body().into());
        client.text(&request).map(drop)
    }
}
