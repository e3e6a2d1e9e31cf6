//! Imports the file of `etcdctl snapshot save`, as the source of a restore.
//!
//! Opening the file verifies it, sorts its keys in a scratch directory ([`balsa_store::import`]) and checks
//! them against the limits. Nothing is written before the file's SHA-256 and structure have been verified.

use super::RepairError;
use super::etcd_access::Conversion;
use super::progress::Progress;
use crate::config::Config;
use crate::data_dir::repair_work::ScratchDir;
use balsa_etcd::{TTL_SECONDS_MAX, TTL_SECONDS_MIN};
use balsa_etcd_snapshot::{Authentication, Change, KeyValue, Snapshot, Summary, UNVERIFIED};
use balsa_store::access::{ROLES_MAX, USERS_MAX};
use balsa_store::command::{Value, is_client_lease_id, lease_of_id};
use balsa_store::import::{Import, ImportTotals, ImportedAccess, LargestKey, Sorter};
use balsa_store::{DiskRows, Position, StagedSnapshot, Store, StoreError};
use balsa_wire::backup::Header;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::sync::Arc;

/// The log index of an imported state. Any index above that of an empty store will do, because the restore
/// then raises it.
const INDEX: u64 = 1;
/// The maximum number of bytes of a key that an error message shows.
const SHOWN_KEY_BYTES: usize = 200;

/// A verified etcd snapshot whose keys have been sorted.
pub(super) struct EtcdFile {
    snapshot: Snapshot<File>,
    pub(super) report: EtcdReport,
    access: ImportedAccess,
    /// The highest feature level that this node is configured for.
    feature_level: u32,
    // The fields are dropped in this order, so that the sorted rows are closed before their directory is
    // deleted.
    import: Import,
    _scratch: ScratchDir,
}

/// The part of a restore's report that describes an etcd snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EtcdReport {
    /// The description of the snapshot.
    pub summary: Summary,
    /// The numbers of its keys.
    pub totals: ImportTotals,
    /// Whether the new cluster requires authentication.
    pub authentication: Authentication,
    /// Warnings about skipped or renamed users, roles and permissions.
    pub access_notes: Vec<String>,
    /// Whether the user's file had a SHA-256.
    pub had_checksum: bool,
}

impl EtcdFile {
    /// Verifies a snapshot and sorts its keys. `make_scratch` is called only if the file is valid.
    pub(super) fn open(
        file: File,
        config: &Config,
        authentication: Option<Authentication>,
        make_scratch: impl FnOnce() -> Result<ScratchDir, RepairError>,
    ) -> Result<EtcdFile, RepairError> {
        let snapshot = Snapshot::open(file)?;
        let summary = snapshot.summary()?;
        let authentication = summary.authentication(authentication)?;
        let limits = config.store();
        check_count("leases", summary.leases, limits.lease_limit)?;
        let leases = read_leases(&snapshot)?;
        let (access, access_notes) = match authentication {
            Authentication::Required => read_access(&snapshot, &summary)?,
            Authentication::Disabled => Default::default(),
        };

        // Replay etcd's history to find each key's last version.
        let scratch = make_scratch()?;
        let mut sorter =
            Sorter::new(Arc::new(DiskRows::open(scratch.path()).map_err(StoreError::from)?), leases);
        let mut progress = Progress::of(summary.checksum.bytes);
        let mut bytes = 0;
        snapshot.changes(|change| {
            match change {
                Change::Put { item, location } => {
                    bytes += location.end - location.start;
                    progress.show(bytes);
                    let (key, value) = key_and_value(item);
                    sorter.put(&key, value, location)?;
                }
                Change::Delete { key } => sorter.delete(&key)?,
            }
            Ok::<_, RepairError>(())
        })?;
        let import = sorter.finish()?;

        let totals = import.totals().clone();
        check_size("the key", &totals.longest_key, "key_bytes_max", config.key_bytes_max)?;
        check_size(
            "the value of",
            &totals.largest_value,
            "value_bytes_max",
            config.limits().untyped_value_bytes(),
        )?;
        check_count("keys with a lease", totals.leased_keys, limits.leased_key_limit)?;
        Ok(EtcdFile {
            snapshot,
            report: EtcdReport { summary, totals, authentication, access_notes, had_checksum: true },
            access,
            feature_level: config.feature_level,
            import,
            _scratch: scratch,
        })
    }

    /// Describes the imported state as the header of a backup would.
    pub(super) fn header(&self) -> Header {
        let position = self.position();
        Header {
            cluster: "etcd".to_owned(),
            node: "etcd".to_owned(),
            version: self.report.summary.version.clone(),
            revision: position.revision,
            index: position.applied_index,
            time_ms: position.time_ms,
            feature_level: position.feature_level,
            digest: format!("{:032x}", position.digest),
            keys: self.report.totals.keys,
        }
    }

    /// Writes the imported state to the disk of `store`, ready to be installed.
    pub(super) fn stage(&self, store: &Store, keeps_passwords: bool) -> Result<StagedSnapshot, RepairError> {
        let mut access = self.access.clone();
        if !keeps_passwords {
            access.users.values_mut().for_each(|user| user.hash.clear());
        }

        let mut progress = Progress::of(self.report.summary.checksum.bytes);
        let mut bytes = 0;
        let staged = self.import.stage(&*store.row_store(), self.position(), &access, |location| {
            bytes += location.end - location.start;
            progress.show(bytes);
            Ok::<_, RepairError>(key_and_value(self.snapshot.key_value(location)?))
        })?;
        // The values were read from the file again, long after it was verified.
        self.snapshot.verify_unchanged()?;
        Ok(staged)
    }

    fn position(&self) -> Position {
        let EtcdReport { summary, authentication, .. } = &self.report;
        Position {
            applied_index: INDEX,
            revision: summary.revision,
            // The digest is a hash chain, which can start at any value. The first half of the SHA-256
            // identifies the snapshot when an interrupted restore is resumed.
            digest: summary.checksum.sha256[..16]
                .iter()
                .fold(0, |digest, byte| digest << 8 | u128::from(*byte)),
            feature_level: self.feature_level,
            access: if *authentication == Authentication::Required { INDEX } else { 0 },
            ..Position::default()
        }
    }
}

impl fmt::Display for EtcdReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let EtcdReport { summary, totals, authentication, access_notes, had_checksum } = self;
        let Summary { version, revision, leases, checksum, users, roles, .. } = summary;
        writeln!(f, "snapshot      of etcd {version}")?;
        writeln!(f, "state         revision {revision}, {} keys, {leases} leases", totals.keys)?;
        if *had_checksum {
            writeln!(f, "undamaged     {} bytes", checksum.bytes)?;
        } else {
            writeln!(f, "warning       {UNVERIFIED}")?;
        }

        match authentication {
            Authentication::Required => writeln!(f, "not imported  {}", summary.not_imported())?,
            Authentication::Disabled => {
                writeln!(f, "not imported  users ({users}), roles ({roles}), {}", summary.not_imported())?
            }
        }

        for note in access_notes {
            writeln!(f, "warning       {note}")?;
        }
        if totals.keys_with_missing_lease > 0 {
            let keys = totals.keys_with_missing_lease;
            writeln!(f, "warning       keys whose lease is missing ({keys}) get no lease, and never expire")?;
        }

        match authentication {
            Authentication::Required if summary.has_authentication => writeln!(
                f,
                "access        authentication is required, with etcd's users and roles{}: start the nodes with --cluster-key",
                if access_notes.is_empty() { "" } else { ", apart from the warnings" }
            ),
            Authentication::Required => writeln!(
                f,
                "access        authentication is required: start the nodes with --cluster-key, then create roles and tokens"
            ),
            Authentication::Disabled => {
                writeln!(
                    f,
                    "access        authentication is disabled: any client can read and write all keys"
                )
            }
        }
    }
}

/// Converts the users and roles. Also returns the warnings.
fn read_access(
    snapshot: &Snapshot<File>,
    summary: &Summary,
) -> Result<(ImportedAccess, Vec<String>), RepairError> {
    let mut conversion = Conversion::new();
    if !summary.has_authentication {
        let Summary { users, roles, .. } = summary;
        let note = format!(
            "etcd's users ({users}) and roles ({roles}) are left out, because its authentication was disabled"
        );
        let notes = if users + roles > 0 { vec![note] } else { Vec::new() };
        return Ok((conversion.access, notes));
    }

    // The two built-in roles count towards the limit.
    for (what, count, limit) in [("roles", summary.roles, ROLES_MAX - 2), ("users", summary.users, USERS_MAX)]
    {
        if count > limit as u64 {
            return Err(RepairError::Rejected(format!(
                "the snapshot has {count} {what}, but Balsa imports at most {limit}: delete some in etcd, and save a new snapshot"
            )));
        }
    }

    snapshot.roles(|role| conversion.add_role(role))?;
    snapshot.users(|user| conversion.add_user(user))?;
    conversion.note_differences();
    Ok((conversion.access, conversion.notes))
}

/// Returns the TTL of each lease in milliseconds, by lease number. A TTL is clamped to the range that the
/// etcd API grants.
fn read_leases(snapshot: &Snapshot<File>) -> Result<BTreeMap<u64, u64>, RepairError> {
    let mut leases = BTreeMap::new();
    snapshot.leases(|lease| {
        let number = lease_of_id(lease.id);
        if !is_client_lease_id(number) {
            return Err(RepairError::Rejected(format!(
                "the lease ID {} is in the range that Balsa reserves for its own leases: revoke the lease in etcd, and \
                 save a new snapshot",
                lease.id
            )));
        }
        leases.insert(number, lease.ttl_seconds.clamp(TTL_SECONDS_MIN, TTL_SECONDS_MAX).unsigned_abs() * 1_000);
        Ok(())
    })?;
    Ok(leases)
}

/// Converts a version of a key to what a put through the etcd API stores: raw bytes with an empty content
/// type.
fn key_and_value(item: KeyValue) -> (Bytes, Value) {
    let KeyValue { key, create_revision, mod_revision, version, value, lease } = item;
    let content_type = Some(String::new());
    let lease = lease_of_id(lease);
    (key, Value { value, content_type, revision: mod_revision, create_revision, version, lease })
}

fn check_size(what: &str, largest: &LargestKey, setting: &str, limit: usize) -> Result<(), RepairError> {
    let LargestKey { key, bytes } = largest;
    if *bytes <= limit as u64 {
        return Ok(());
    }

    let shown = key[..key.len().min(SHOWN_KEY_BYTES)].escape_ascii();
    let cut = if key.len() > SHOWN_KEY_BYTES { "…" } else { "" };
    let flag = setting.replace('_', "-");
    Err(RepairError::Rejected(format!(
        "{what} `{shown}{cut}` has {bytes} bytes, the most in this snapshot, but the limit is {limit}. Raise {setting} \
         for the restore and for every node (--{flag}, or config.{setting} in the Helm chart), or delete the key in etcd \
         and save a new snapshot"
    )))
}

fn check_count(what: &str, count: u64, limit: usize) -> Result<(), RepairError> {
    if count <= limit as u64 {
        return Ok(());
    }
    Err(RepairError::Rejected(format!(
        "the snapshot has {count} {what}, but Balsa holds at most {limit}, and no setting raises that limit: revoke \
         leases in etcd, and save a new snapshot"
    )))
}
