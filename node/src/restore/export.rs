//! The `export` command, which reads keys from a backup or from set-aside data, for `balsa export --from`.

use super::RepairError;
use super::download::with_backup;
use super::past::BackupAtRevision;
use super::recover::replayed_store;
use crate::config::Config;
use crate::data_dir::repair_work::ScratchDir;
use crate::data_dir::{DataDirLock, identity};
use balsa_backup::ReadOptions;
use balsa_http::item::Item;
use balsa_store::access::end_of_prefix;
use balsa_store::{Scan, View};
use bytes::Bytes;
use std::io::{self, Write};
use std::ops::Bound;
use std::path::Path;

const PAGE_KEYS: usize = 1_000;
const PAGE_BYTES: usize = 4 << 20;

/// Writes the keys with `prefix` from the backup or data directory that `argument` and `choice` select, as a
/// stream of JSON items. Uses the data directory of `config` for temporary files. Returns a description of
/// what was read.
pub fn export(
    config: &Config,
    argument: &Path,
    choice: ReadOptions<'_>,
    prefix: &str,
    output: impl Write,
) -> Result<String, RepairError> {
    // Only a data directory has an identity file.
    if argument.join(identity::FILE).exists() {
        if choice.covering.is_some() || choice.cluster.is_some() {
            return Err(RepairError::Rejected(
                "a data directory is exported as it is: leave out the revision, time and cluster".into(),
            ));
        }

        let _lock = DataDirLock::try_take(argument)?;
        let store = replayed_store(&Config { data: argument.to_owned(), ..config.clone() })?;
        let view = store.reader().view();
        write_items(&view, view.revision(), prefix, output)?;
        return Ok(format!("using revision {} of {}", view.revision(), argument.display()));
    }

    with_backup(config, argument, choice, false, |backup| {
        let opened = BackupAtRevision::open(
            backup.path,
            backup.origin.as_ref(),
            choice.covering,
            prefix,
            ScratchDir::create(&config.data)?,
        )?;
        write_items(&opened.view, opened.revision, prefix, output)?;
        let name = backup.source.map_or_else(|| argument.display().to_string(), |source| source.url);
        Ok(format!("using {} of {name}", opened.description))
    })
}

fn write_items(view: &View, revision: u64, prefix: &str, mut output: impl Write) -> Result<(), RepairError> {
    let mut start = Bound::Included(Bytes::from(prefix.to_owned()));
    let end = end_of_prefix(prefix.as_bytes());
    loop {
        let scan = Scan::new(
            start.as_ref().map(|key| &key[..]),
            end.as_deref().map_or(Bound::Unbounded, Bound::Excluded),
        );
        let page = view.page_at(revision, scan, PAGE_KEYS, PAGE_BYTES)?;

        for (key, value) in page.items {
            if std::str::from_utf8(&key).is_err() {
                let key = key.escape_ascii();
                return Err(RepairError::Rejected(format!(
                    "the key `{key}` is not UTF-8; use `balsa restore` for a backup, or `balsa-node recover` for a directory"
                )));
            }
            serde_json::to_writer(&mut output, &Item::new(&key, &value)).map_err(io::Error::from)?;
            writeln!(output)?;
            start = Bound::Excluded(key);
        }

        if !page.more {
            return Ok(output.flush()?);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_store::command::{Command, Operation, Put, encode};
    use balsa_store::{MemoryRows, Store, StoreConfig};
    use std::sync::Arc;

    #[test]
    fn every_page_of_the_prefix_is_written_once() {
        let wanted = Vec::from_iter((0..=2 * PAGE_KEYS).map(|number| format!("b/{number:04}")));
        let mut store = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).unwrap();
        for (index, key) in (1..).zip(wanted.iter().cloned().chain(["a".into(), "c".into()])) {
            let put = Put { key: key.into(), value: "1".into(), ..Put::default() };
            store.apply(index, &encode(&Command::of(Operation::Put(put)))).unwrap();
        }
        store.publish();
        let (view, mut output) = (store.reader().view(), Vec::new());
        write_items(&view, view.revision(), "b/", &mut output).unwrap();
        let items = serde_json::Deserializer::from_slice(&output).into_iter::<serde_json::Value>();
        assert_eq!(Vec::from_iter(items.map(|item| item.unwrap()["key"].clone())), wanted);
    }
}
