//! Spools a backup or an etcd snapshot from a pipe or an archive to a temporary file in the data directory,
//! because a restore reads it more than once.

use super::RepairError;
use super::backup_file::explained;
use crate::config::Config;
use crate::data_dir::repair_work::INCOMING;
use crate::data_dir::{DataDirLock, temporary};
use balsa_backup::archive::{is_packed, read_start, unpack};
use balsa_backup::{Download, Keys, Location};
use balsa_etcd_snapshot::{is_snapshot, verify};
use balsa_wire::backup::{Reader, is_encrypted};
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

/// Size of the read buffer, in bytes.
const READ_BYTES: usize = 1 << 20;

/// A function that fails if the data directory is not a valid target for a restore.
type Check = fn(&Config) -> Result<(), RepairError>;

/// A complete backup in a temporary file, which is deleted on drop.
#[derive(Debug)]
pub(super) struct Incoming {
    path: PathBuf,
}

impl Incoming {
    /// Spools `file` (`-` for standard input). Returns `None` for a plain file, which can be read again in
    /// place.
    pub(super) fn of(
        file: &Path,
        config: &Config,
        skip_hash_check: bool,
        check: Check,
    ) -> Result<Option<Incoming>, RepairError> {
        let is_stdin = file.as_os_str() == "-";
        let name = if is_stdin { "standard input".to_owned() } else { file.display().to_string() };
        let unreadable = |error| RepairError::BackupFile { path: name.clone(), error };
        let mut input: Box<dyn Read> = if is_stdin {
            Box::new(io::stdin().lock())
        } else {
            Box::new(File::open(file).map_err(unreadable)?)
        };

        let start = read_start(&mut input).map_err(unreadable)?;
        if !is_stdin && file.is_file() && !needs_unpacking(&start, skip_hash_check) {
            return Ok(None);
        }

        // The first bytes have been consumed, so they are put back in front of the rest.
        let key = config.backup_key.as_ref().filter(|_| is_encrypted(&start));
        let mut input = Box::new(io::Cursor::new(start).chain(input));
        let Some(key) = key else {
            return Incoming::take(&mut input, &name, config, skip_hash_check, check).map(Some);
        };

        let mut download =
            Download::new(Location::Local(name.clone().into()), input, Some(&Keys::read(key)?))?;
        download.allow_other_formats();
        let taken = Incoming::take(&mut download, &name, config, skip_hash_check, check);
        // A failure of the decryption explains more than the read error that it has caused.
        taken.map(Some).map_err(|error| download.failure().cloned().map_or(error, RepairError::from))
    }

    /// Copies a backup from `input` to the temporary file. Stops at the backup's end marker instead of at end
    /// of file, because the sender may keep the pipe open. Fails if the backup is corrupt or truncated, or if
    /// `check` fails.
    pub(super) fn take(
        input: &mut impl Read,
        name: &str,
        config: &Config,
        skip_hash_check: bool,
        check: Check,
    ) -> Result<Incoming, RepairError> {
        let _lock = DataDirLock::try_take(&config.data)?;
        check(config)?;

        let incoming = Incoming { path: config.data.join(INCOMING) };
        let unreadable = |error: io::Error| RepairError::BackupFile { path: name.into(), error };
        let mut file = temporary::create(&incoming.path, || File::create(&incoming.path))?;
        let start = read_start(&mut *input).map_err(unreadable)?;
        let mut input = start.as_slice().chain(input);

        if needs_unpacking(&start, skip_hash_check) {
            unpack(&mut input, &config.data, &mut file)
                .map_err(|error| RepairError::Rejected(format!("{name} cannot be unpacked: {error}")))?;
            return Ok(incoming);
        }
        if is_snapshot(&start) {
            verify(input, |bytes| Ok::<_, RepairError>(file.write_all(bytes)?))?;
            return Ok(incoming);
        }

        // Anything else must be a backup, which is verified while it is copied.
        let mut buffer = vec![0; READ_BYTES];
        let mut reader = Reader::default();
        while reader.finish().is_err() {
            let bytes = match input.read(&mut buffer).map_err(unreadable)? {
                0 => break,
                bytes => &buffer[..bytes],
            };
            file.write_all(bytes)?;
            reader.check(bytes).map_err(|error| explained(error, &incoming.path))?;
        }
        reader.finish().map_err(|error| explained(error, &incoming.path))?;
        Ok(incoming)
    }

    /// Returns the path of the temporary file that holds the backup.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

/// Returns whether a file must be copied whole before it can be verified: an archive, or what may be an etcd
/// member's database.
fn needs_unpacking(start: &[u8], skip_hash_check: bool) -> bool {
    is_packed(start) || (skip_hash_check && is_snapshot(start))
}

impl Drop for Incoming {
    fn drop(&mut self) {
        // If deleting the temporary backup file fails, the next restore overwrites it.
        let _ = std::fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;
    use crate::restore::from_backup::check_restore_target as check;
    use balsa_wire::backup::{Header, Writer};

    fn config(data: &Path) -> Config {
        Config::from_settings(Settings { data: Some(data.into()), ..Settings::default() })
    }

    fn files(folder: &Path) -> Vec<String> {
        let names = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name());
        names.map(|name| name.into_string().unwrap()).filter(|name| name != "lock").collect()
    }

    /// A reader that yields its bytes and then fails, so that reading beyond the end of the backup is
    /// noticed.
    struct Open<'a>(&'a [u8]);

    impl Read for Open<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            match self.0.read(buffer)? {
                0 => Err(io::Error::other("nothing more comes")),
                bytes => Ok(bytes),
            }
        }
    }

    fn backup() -> Vec<u8> {
        let header = Header {
            version: "0".into(),
            cluster: "c".into(),
            node: "n".into(),
            time_ms: 0,
            index: 1,
            revision: 1,
            feature_level: 1,
            digest: "d".into(),
            keys: 1,
        };
        let (mut writer, mut bytes) = Writer::begin(&header);
        let chunk = vec![7; 3 * READ_BYTES];
        bytes.extend(writer.chunk(&chunk));
        bytes.extend(chunk);
        bytes.extend(writer.end());
        bytes
    }

    #[test]
    fn stops_at_the_end_marker_and_deletes_its_file() {
        let home = tempfile::tempdir().unwrap();
        let data = home.path().join("data");
        let bytes = backup();
        let incoming = Incoming::take(&mut Open(&bytes), "a pipe", &config(&data), false, check).unwrap();
        assert_eq!(std::fs::read(incoming.path()).unwrap(), bytes);
        drop(incoming);
        assert!(files(&data).is_empty());
    }

    #[test]
    fn stops_at_the_checksum_of_an_etcd_snapshot() {
        let home = tempfile::tempdir().unwrap();
        let (bytes, config) = (balsa_etcd_snapshot::testing::etcd_3_4(), config(home.path()));
        let incoming = Incoming::take(&mut Open(&bytes), "a pipe", &config, false, check).unwrap();
        assert_eq!(std::fs::read(incoming.path()).unwrap(), bytes);
        drop(incoming);
        let error =
            Incoming::take(&mut &bytes[..5_000], "a pipe", &config, false, check).unwrap_err().to_string();
        assert!(error.contains("cut off at byte 5000"), "{error}");
        assert!(files(home.path()).is_empty());
    }

    #[test]
    fn a_corrupt_or_truncated_backup_is_rejected() {
        let home = tempfile::tempdir().unwrap();
        let bytes = backup();
        let rejected = |mut bytes: &[u8]| {
            Incoming::take(&mut bytes, "a pipe", &config(home.path()), false, check).unwrap_err()
        };
        assert!(matches!(rejected(&bytes[..bytes.len() - 1]), RepairError::Backup(_)));
        let mut damaged = bytes.clone();
        damaged[bytes.len() / 2] ^= 1;
        assert!(matches!(rejected(&damaged), RepairError::Backup(_)));
        assert!(files(home.path()).is_empty());
    }

    #[test]
    fn nothing_is_spooled_into_an_invalid_target() {
        let home = tempfile::tempdir().unwrap();
        let bytes = backup();
        let rejected = || {
            Incoming::take(&mut &bytes[..], "a pipe", &config(home.path()), false, check)
                .unwrap_err()
                .to_string()
        };
        {
            let _node = DataDirLock::try_take(home.path()).unwrap();
            assert!(rejected().contains("stop the node first"));
        }
        std::fs::create_dir(home.path().join("state")).unwrap();
        assert!(rejected().contains("not blank"));
        assert_eq!(files(home.path()), ["state"]);
    }
}
