//! A writer of etcd snapshots for tests, including snapshots that etcd would not write.

use crate::bolt::{BRANCH, BUCKET_FLAG, HEADER_BYTES, LEAF, MAGIC, META_BYTES, VERSION, meta_checksum};
use crate::snapshot::{KeyValue, Lease};
use bytes::{BufMut, Bytes};
use flate2::read::GzDecoder;
use prost::Message;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use std::collections::BTreeMap;
use std::io::Read;

/// The page size of the written snapshots. It is small, so that a few records make a tree of several levels.
pub const PAGE_BYTES: usize = 512;
/// The maximum number of elements in a page.
const FANOUT: usize = 4;

/// Returns a snapshot that etcd 3.4 wrote. `fixtures/generate` describes its contents.
pub fn etcd_3_4() -> Vec<u8> {
    decompress(include_bytes!("../fixtures/etcd-3.4.db.gz"))
}

/// Returns a snapshot that etcd 3.6 wrote, with the keys and leases of [`etcd_3_4`] and with authentication
/// enabled.
pub fn etcd_3_6() -> Vec<u8> {
    decompress(include_bytes!("../fixtures/etcd-3.6.db.gz"))
}

fn decompress(fixture: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    GzDecoder::new(fixture).read_to_end(&mut file).expect("the fixture is valid gzip");
    file
}

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

/// The contents of a snapshot under construction.
#[derive(Debug, Clone)]
pub struct Builder {
    buckets: BTreeMap<&'static str, Records>,
    changes: u64,
}

impl Default for Builder {
    fn default() -> Builder {
        Builder { buckets: [("key", Records::new()), ("meta", Records::new())].into(), changes: 0 }
    }
}

impl Builder {
    /// Adds a record to a bucket.
    pub fn record(&mut self, bucket: &'static str, key: &[u8], value: &[u8]) -> &mut Builder {
        self.buckets.entry(bucket).or_default().insert(key.to_vec(), value.to_vec());
        self
    }

    /// Adds the creation of a key.
    pub fn put(&mut self, revision: u64, key: &[u8], value: &[u8], lease: i64) -> &mut Builder {
        let key = Bytes::copy_from_slice(key);
        let value = Bytes::copy_from_slice(value);
        let item =
            KeyValue { key, create_revision: revision, mod_revision: revision, version: 1, value, lease };
        self.change(revision, b"", &item)
    }

    /// Adds the deletion of a key.
    pub fn delete(&mut self, revision: u64, key: &[u8]) -> &mut Builder {
        self.change(revision, b"t", &KeyValue { key: Bytes::copy_from_slice(key), ..KeyValue::default() })
    }

    /// Adds a lease.
    pub fn lease(&mut self, id: i64, ttl_seconds: i64) -> &mut Builder {
        self.record("lease", &id.to_be_bytes(), &Lease { id, ttl_seconds }.encode_to_vec())
    }

    /// Returns the snapshot file.
    pub fn build(&self) -> Vec<u8> {
        // After the two meta pages come the tree of each bucket, and then the tree of the buckets.
        let mut file = vec![0; 2 * PAGE_BYTES];
        let mut buckets = Records::new();
        for (name, records) in &self.buckets {
            let root = write_tree(&mut file, records, 0);
            buckets.insert(name.as_bytes().to_vec(), [root.to_le_bytes(), [0; 8]].concat());
        }
        let root = write_tree(&mut file, &buckets, BUCKET_FLAG);

        // Fill in the first meta page. The reader ignores the second.
        let pages = (file.len() / PAGE_BYTES) as u64;
        let mut meta = &mut file[HEADER_BYTES..];
        for field in [MAGIC, VERSION, PAGE_BYTES as u32, 0] {
            meta.put_u32_le(field);
        }
        for field in [root, 0, 0, pages] {
            meta.put_u64_le(field);
        }

        file.extend([0; SHA256_OUTPUT_LEN]);
        seal(&mut file);
        file
    }

    fn change(&mut self, revision: u64, mark: &[u8], item: &KeyValue) -> &mut Builder {
        self.changes += 1;
        self.record("key", &[&encode_revision(revision, self.changes), mark].concat(), &item.encode_to_vec())
    }
}

/// Encodes a revision and a position within its transaction as etcd does.
pub fn encode_revision(revision: u64, position: u64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &position.to_be_bytes()].concat()
}

/// Recomputes the checksums of a modified snapshot. Does nothing if the file is too short to have them.
pub fn seal(file: &mut [u8]) {
    if file.len() >= META_BYTES + SHA256_OUTPUT_LEN {
        let (database, sha256) = file.split_at_mut(file.len() - SHA256_OUTPUT_LEN);
        let checksum = meta_checksum(database);
        database[META_BYTES - 8..META_BYTES].copy_from_slice(&checksum.to_le_bytes());
        sha256.copy_from_slice(digest(&SHA256, database).as_ref());
    }
}

/// Appends a B+tree whose leaf elements have these flags, and returns its root page. Branch pages get no
/// keys, because the reader ignores them.
fn write_tree(file: &mut Vec<u8>, records: &Records, flags: u32) -> u64 {
    let records: Vec<_> = records.iter().collect();

    let mut level = Vec::new();
    for leaf in records.chunks(FANOUT) {
        let mut elements = Vec::new();
        let mut data = Vec::new();
        for (key, value) in leaf {
            let offset = leaf.len() * HEADER_BYTES - elements.len() + data.len();
            for field in [flags, offset as u32, key.len() as u32, value.len() as u32] {
                elements.put_u32_le(field);
            }
            data.extend_from_slice(key);
            data.extend_from_slice(value);
        }
        level.push(write_page(file, LEAF, leaf.len(), &[elements, data].concat()));
    }

    // Add levels of branches until one page is left. A tree without records is a single empty leaf.
    while level.len() > 1 {
        let write_branch = |children: &[u64]| {
            let elements: Vec<_> = children.iter().flat_map(|child| [[0; 8], child.to_le_bytes()]).collect();
            write_page(file, BRANCH, children.len(), elements.as_flattened())
        };
        level = level.chunks(FANOUT).map(write_branch).collect();
    }
    level.pop().unwrap_or_else(|| write_page(file, LEAF, 0, &[]))
}

fn write_page(file: &mut Vec<u8>, kind: u16, count: usize, body: &[u8]) -> u64 {
    let number = (file.len() / PAGE_BYTES) as u64;
    file.put_u64_le(number);
    file.put_u16_le(kind);
    file.put_u16_le(count as u16);
    file.put_u32_le(((HEADER_BYTES + body.len() - 1) / PAGE_BYTES) as u32);
    file.extend_from_slice(body);
    file.resize(file.len().next_multiple_of(PAGE_BYTES), 0);
    number
}
