//! Storage under a prefix of an S3-compatible bucket, through `object_store`.
//!
//! Every backup is a multipart upload, which the store shows only once it is complete.

mod environment;
mod failure;
mod listing;
mod transport;

#[cfg(test)]
mod tests;

use super::{Capacity, Storage, Upload};
use crate::catalog::Entry;
use crate::{Error, ErrorKind, location};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::{Buf, Bytes, BytesMut};
use environment::Variables;
use futures_util::stream::BoxStream;
use futures_util::{TryFutureExt, TryStreamExt};
use http::{HeaderMap, HeaderValue};
use md5::{Digest, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{ClientOptions, GetOptions, GetRange, ObjectStore, ObjectStoreExt};
use std::fmt;
use std::io::{self, Read, Write};
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::runtime::{self, Runtime};

/// The size of the parts of an upload, which is also the memory that it needs.
const PART_BYTES: usize = 8 << 20;
/// The number of parts to plan for. S3 allows twice as many, and some stores require parts of equal size.
const PARTS: u64 = 5_000;
/// The maximum number of objects in a listing.
const OBJECTS_MAX: usize = 1_000_000;
/// How often in a row a download is resumed without progress.
const FRUITLESS_RESUMES_MAX: u32 = 3;
/// The time to wait for the completion of an upload, and the polling interval.
const ASSEMBLY_TIMEOUT: Duration = Duration::from_secs(60);
const ASSEMBLY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The address of a bucket.
#[derive(Clone)]
struct Bucket {
    name: String,
    region: String,
    /// The URL of the bucket itself, in path style or in virtual-hosted style.
    url: reqwest::Url,
}

/// A prefix in a bucket. Its requests run on the calling thread.
#[derive(Clone)]
pub(super) struct Prefix {
    bucket: Bucket,
    prefix: String,
    builder: AmazonS3Builder,
    store: AmazonS3,
    runtime: Rc<Runtime>,
}

impl Prefix {
    /// Creates a client. Fails without a source of credentials, so that no anonymous request is ever sent.
    pub(super) fn new(bucket: &str, key: &str, variables: Variables<'_>) -> Result<Prefix, Error> {
        let bucket = environment::bucket(bucket, variables)?;
        let builder = environment::builder(&bucket, variables)?;
        let store = builder.clone().build().map_err(failure::setup)?;
        let runtime = runtime::Builder::new_current_thread().enable_all().build().map_err(failure::setup)?;
        Ok(Prefix { bucket, prefix: location::prefix(key), builder, store, runtime: Rc::new(runtime) })
    }

    fn path(&self, name: &str) -> Result<Path, Error> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(failure::setup)
    }

    /// Runs a request. `verb` and `name` describe it in an error.
    fn run<T>(
        &self,
        verb: &str,
        name: &str,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, Error> {
        self.runtime.block_on(async {
            let credential = self
                .store
                .credentials()
                .get_credential()
                .await
                .map_err(|error| failure::no_credentials(&error))?;
            request.await.map_err(|error| {
                let url = format!("s3://{}/{}{name}", self.bucket.name, self.prefix);
                failure::Request { bucket: &self.bucket, credential: &credential, verb, url }.explain(&error)
            })
        })
    }

    /// Returns a client that sends the signed `Content-MD5` of `body`. A bucket with Object Lock requires a
    /// checksum, and many stores reject the newer kinds that the library offers.
    fn store_for(&self, body: &[u8]) -> Result<AmazonS3, Error> {
        let md5 = HeaderValue::try_from(BASE64_STANDARD.encode(Md5::digest(body))).map_err(failure::setup)?;
        let mut headers = HeaderMap::new();
        headers.insert("content-md5", md5);

        let options = ClientOptions::new().with_default_headers(headers);
        self.builder.clone().with_client_options(options).build().map_err(failure::setup)
    }

    /// Returns the size of an object from a listing. Some stores answer a HEAD request for a prefix as if it
    /// were an object.
    fn size(&self, name: &str) -> Result<Option<u64>, Error> {
        let path = self.path(name)?;
        let objects = self.list_page(name, None)?.result.objects;
        Ok(objects.iter().find(|object| object.location == path).map(|object| object.size))
    }

    fn list_page(&self, start: &str, page_token: Option<String>) -> Result<PaginatedListResult, Error> {
        let options = PaginatedListOptions { delimiter: Some("/".into()), page_token, ..Default::default() };
        self.run("list", start, self.store.list_paginated(Some(&format!("{}{start}", self.prefix)), options))
    }
}

impl fmt::Debug for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.bucket.name, self.prefix)
    }
}

impl Storage for Prefix {
    fn list(&self) -> Result<Vec<Entry>, Error> {
        let folder = self.path("")?;
        let mut entries = Vec::new();
        let mut token = None;
        let mut objects = 0;

        while objects <= OBJECTS_MAX {
            let page = self.list_page("", token)?;
            // Even an empty page counts, so that an endless series of pages reaches the limit.
            objects += page.result.objects.len().max(10);
            for object in page.result.objects.iter().filter(|object| object.location != folder) {
                // Skipping a key that the store has encoded in an unexpected way could make a destination
                // look empty.
                let name = object
                    .location
                    .as_ref()
                    .strip_prefix(&self.prefix)
                    .ok_or_else(|| failure::not_s3(&self.bucket))?;
                entries.push(Entry { name: name.to_owned(), bytes: object.size });
            }

            token = page.page_token.filter(|token| !token.is_empty());
            if token.is_none() {
                return Ok(entries);
            }
        }

        Err(Error::new(
            ErrorKind::Settings,
            format!("{self:?} has too many objects; delete old backups, or give them their own prefix"),
        ))
    }

    fn exists(&self, name: &str) -> Result<bool, Error> {
        Ok(self.size(name)?.is_some())
    }

    fn open(&self, name: &str) -> Result<Box<dyn Read>, Error> {
        let object = self.run("read", name, self.store.get(&self.path(name)?))?;
        // The size is also 0 if a proxy has dropped the length; see `transport`.
        let size = if object.meta.size > 0 { object.meta.size } else { self.size(name)?.unwrap_or(0) };
        Ok(Box::new(ObjectReader {
            chunks: object.into_stream(),
            chunk: Bytes::new(),
            size,
            received: 0,
            resumed_at: 0,
            fruitless: 0,
            name: name.to_owned(),
            storage: self.clone(),
        }))
    }

    fn put(&self, name: &str, contents: &[u8]) -> Result<(), Error> {
        self.run("write to", "", self.store_for(contents)?.put(&self.path(name)?, contents.to_vec().into()))
            .map(drop)
    }

    fn begin(&self, name: &str, capacity: &Capacity) -> Result<Box<dyn Upload + '_>, Error> {
        let path = self.path(name)?;
        let id = self.run("write to", "", self.store.create_multipart(&path))?;
        let part_bytes =
            usize::try_from(capacity.expected_bytes / PARTS).unwrap_or(usize::MAX).max(PART_BYTES);
        Ok(Box::new(MultipartUpload {
            storage: self,
            path,
            id,
            part_bytes,
            part: BytesMut::new(),
            uploaded: Vec::new(),
            name: name.to_owned(),
            bytes: 0,
        }))
    }

    fn abort(&self, name: &str, upload_id: &str) -> Result<(), Error> {
        ignore_not_found(self.run(
            "abort the upload of",
            name,
            self.store.abort_multipart(&self.path(name)?, &upload_id.to_owned()),
        ))
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        ignore_not_found(self.run("delete", name, self.store.delete(&self.path(name)?)))
    }
}

fn ignore_not_found(result: Result<(), Error>) -> Result<(), Error> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// A download, which is resumed for as long as it makes progress. The library alone resumes it only three
/// times.
struct ObjectReader {
    chunks: BoxStream<'static, object_store::Result<Bytes>>,
    chunk: Bytes,
    size: u64,
    received: u64,
    /// The offset at which `chunks` starts.
    resumed_at: u64,
    /// The number of consecutive connections that broke before their first byte.
    fruitless: u32,
    name: String,
    storage: Prefix,
}

impl ObjectReader {
    /// Requests the rest of the object after `error`, or returns that error. No name is ever used for other
    /// contents.
    fn resume(&mut self, error: Error) -> Result<(), Error> {
        self.fruitless = if self.received == self.resumed_at { self.fruitless + 1 } else { 0 };
        if self.fruitless > FRUITLESS_RESUMES_MAX {
            return Err(error);
        }

        let rest = GetOptions { range: Some(GetRange::Offset(self.received)), ..GetOptions::default() };
        let storage = &self.storage;
        let path = storage.path(&self.name)?;
        let object =
            storage.run("read", &self.name, storage.store.get_opts(&path, rest)).map_err(|_| error)?;
        self.chunks = object.into_stream();
        self.resumed_at = self.received;
        Ok(())
    }
}

impl Read for ObjectReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            match self.storage.run("read", &self.name, self.chunks.try_next()) {
                Ok(Some(chunk)) => {
                    self.received += chunk.len() as u64;
                    self.chunk = chunk;
                }
                Ok(None) if self.received >= self.size => return Ok(0),
                Ok(None) => {
                    let message = format!("the download of {:?}{} was interrupted", self.storage, self.name);
                    self.resume(Error::new(ErrorKind::Unreachable, message))?;
                }
                Err(error) => self.resume(error)?,
            }
        }
        (&mut self.chunk).reader().read(buffer)
    }
}

struct MultipartUpload<'a> {
    storage: &'a Prefix,
    path: Path,
    id: String,
    part_bytes: usize,
    /// The data of the next part. Its allocation is reused once the previous part has been sent.
    part: BytesMut,
    uploaded: Vec<PartId>,
    name: String,
    /// The number of bytes written so far.
    bytes: u64,
}

impl MultipartUpload<'_> {
    fn send_part(&mut self) -> Result<(), Error> {
        let store = self.storage.store_for(&self.part)?;
        let request =
            store.put_part(&self.path, &self.id, self.uploaded.len(), self.part.split().freeze().into());
        self.uploaded.push(self.storage.run("write to", "", request)?);
        Ok(())
    }
}

impl Write for MultipartUpload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A full part is sent only when more data arrives, so that `finish` does not send an empty last part.
        if self.part.len() == self.part_bytes {
            self.send_part()?;
        }

        let free_bytes = self.part_bytes - self.part.len();
        let taken = bytes.len().min(free_bytes);
        self.part.reserve(free_bytes);
        self.part.extend_from_slice(&bytes[..taken]);
        self.bytes += taken as u64;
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

        let storage = self.storage;
        let parts = std::mem::take(&mut self.uploaded);
        let mut wait = Duration::ZERO;
        let request = storage.store.complete_multipart(&self.path, &self.id, parts).inspect_err(|error| {
            wait = if failure::may_be_in_progress(error) { ASSEMBLY_TIMEOUT } else { Duration::ZERO };
        });
        let Err(error) = storage.run("write to", "", request) else { return Ok(()) };

        // The request is not idempotent. If a response was lost, the retry fails although the object exists,
        // or soon will.
        let until = Instant::now() + wait;
        loop {
            match storage.size(&self.name) {
                Ok(Some(bytes)) if bytes == self.bytes => return Ok(()),
                Ok(None) | Err(_) if Instant::now() < until => std::thread::sleep(ASSEMBLY_POLL_INTERVAL),
                // The outcome is unknown, which `claim::write` recognizes by this kind of error.
                Ok(None) | Err(_) if !wait.is_zero() => {
                    return Err(Error::new(ErrorKind::Unreachable, error.to_string()));
                }
                _ => return Err(error),
            }
        }
    }
}
