//! The changes that make a prefix equal to a file, for `apply`, `import` and `diff --file`.
//!
//! A file is either parsed completely or rejected. Its keys are relative to the prefix.

use super::exclude::Exclusions;
use super::fields;
use super::formats::{self, PLAIN_TEXT, Parsed};
use super::mistakes::{abridged, listed};
use super::source::{self, Leased, Mode, Source};
use super::value;
use crate::args::{FileFormat, Hazard, SourceArgs};
use crate::error::CliError;
use crate::output::Output;
use crate::requests::batch::{self, Change};
use crate::requests::keys::{self, Items, matching};
use balsa_client::Client;
use balsa_wire::kv::Item;
use balsa_wire::revisions::Revisions;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The differences between a file and the stored keys, with the state that they were computed from.
pub(crate) struct FilePlan {
    pub(crate) prefix: String,
    /// The revision at which the keys were read.
    pub(crate) revision: u64,
    /// The revisions of the keys without a lease at that time, except for the excluded ones.
    unleased: BTreeMap<String, u64>,
    pub(crate) changes: Vec<Change>,
    pub(crate) excluded: Exclusions,
    source_hazards: Vec<(Hazard, String)>,
}

impl FilePlan {
    /// Reads the file and then the keys.
    pub(crate) async fn read(
        client: &Client,
        output: &Output,
        prefix: &str,
        files: &[PathBuf],
        source: &SourceArgs,
        mode: Mode,
    ) -> Result<FilePlan, CliError> {
        let excluded = Exclusions::new(prefix, &source.exclude)?;
        let Source { mut parsed, is_directory, mut hazards, blank_overlays } =
            source::read(files, source, &excluded)?;
        parsed.items.retain(|entry| !excluded.covers_name(&entry.key));

        // Excluded keys are dropped from both sides, so they are neither written nor pruned.
        let (mut now, revision) = keys::read(client, prefix, None).await?;
        now.retain(|key, _| !excluded.covers_key(key));
        let unleased = now.values().filter(|item| item.lease.is_none());
        let unleased = unleased.map(|item| (item.key.clone(), item.revision)).collect();

        if source.flatten && !mode.prune {
            for entry in &mut parsed.items {
                let Some(old) = now.get(&format!("{prefix}{}", entry.key)) else { continue };
                formats::keep_other_fields(entry, old)
                    .map_err(|error| CliError::Failed(format!("`{}`: {error:#}", old.key)))?;
            }
        }

        // These formats have no spelling for `null`.
        let keeps_nulls = matches!(parsed.format, FileFormat::Env | FileFormat::Properties);
        let (wanted, left_alone) = wanted_items(prefix, parsed, is_directory, source.plain, mode, &mut now);
        output.note_keys(&left_alone, "in the file, but skipped because of a TTL or lease");
        hazards.extend(doubled_slashes(prefix, &now, &wanted));

        // Each key that stays in `now` without being wanted is deleted.
        now.retain(|key, old| {
            let may_prune = mode.prune && (mode.leased == Leased::Included || old.lease.is_none());
            (may_prune && !(keeps_nulls && formats::is_null(old))) || wanted.contains_key(key)
        });

        let changes = batch::changes(now, wanted);
        hazards.extend(blank_overlays.iter().find_map(|path| source::blank_overlay_hazard(path, &changes)));
        hazards.extend(excluded.hazards(&changes));
        Ok(FilePlan {
            prefix: prefix.to_owned(),
            revision,
            unleased,
            changes,
            excluded,
            source_hazards: hazards,
        })
    }

    pub(crate) fn deleted(&self) -> impl Iterator<Item = &str> + Clone {
        self.changes.iter().filter(|change| change.new.is_none()).map(|change| change.key.as_str())
    }

    /// Returns the number of compared keys that have not changed after a revision.
    pub(crate) fn keys_unchanged_after(&self, revision: u64) -> usize {
        self.unleased.values().filter(|own| **own <= revision).count()
    }

    /// Returns an unleased key that differs, at a revision or now, from when the plan was made.
    pub(crate) async fn first_changed_key(
        &self,
        client: &Client,
        at: Option<u64>,
    ) -> Result<Option<String>, CliError> {
        Ok(first_difference(&self.unleased, &self.read_unleased(client, at).await?))
    }

    /// Returns an unleased key that somebody else changed while this plan was written at the revisions `own`.
    pub(crate) async fn first_key_changed_by_others(
        &self,
        client: &Client,
        own: &Revisions,
    ) -> Result<Option<String>, CliError> {
        let mut before = self.unleased.clone();
        let mut after = self.read_unleased(client, own.last()).await?;

        for change in &self.changes {
            before.remove(&change.key);
            let is_as_written = match after.remove(&change.key) {
                Some(revision) => own.contains(revision),
                None => change.new.is_none(),
            };
            if !is_as_written {
                return Ok(Some(change.key.clone()));
            }
        }
        Ok(first_difference(&before, &after))
    }

    /// Reads the counterpart of [`FilePlan::unleased`], at a revision or now.
    async fn read_unleased(
        &self,
        client: &Client,
        at: Option<u64>,
    ) -> Result<BTreeMap<String, u64>, CliError> {
        // Revision 0 cannot be requested, but the store was empty then.
        if at == Some(0) {
            return Ok(BTreeMap::new());
        }

        let mut range = client.range().prefix(&self.prefix).keys_only();
        if let Some(at) = at {
            range = range.revision(at);
        }
        let is_compared = |item: &Item| item.lease.is_none() && !self.excluded.covers_key(&item.key);
        let items = range.await?.into_iter().filter(is_compared);
        Ok(items.map(|item| (item.key, item.revision)).collect())
    }

    /// Fails unless the keys are those of the revision at which the differences were reviewed.
    pub(crate) async fn check_unchanged_since(&self, client: &Client, reviewed: u64) -> Result<(), CliError> {
        let why = if reviewed > self.revision {
            format!("this cluster is only at revision {}", self.revision)
        } else {
            match self.first_changed_key(client, Some(reviewed)).await {
                Ok(None) => return Ok(()),
                Ok(Some(key)) => format!("`{key}` has changed since revision {reviewed}"),
                Err(error) => format!("the keys cannot be compared with revision {reviewed}: {error}"),
            }
        };
        Err(CliError::Failed(format!("{why}; nothing was written. Review `balsa diff --file` again")))
    }

    /// Returns the reasons to suspect a mistake in the file.
    pub(crate) fn hazards(&self) -> Vec<(Hazard, String)> {
        let mut all = self.source_hazards.clone();
        let deleted = self.deleted().filter(|key| self.unleased.contains_key(*key)).count();
        let existing = self.unleased.len();

        // Allowing an empty file already allows the deletion of all keys.
        if 2 * deleted > existing && !self.has(Hazard::EmptyFile) {
            all.push((
                Hazard::MassDelete,
                format!("this deletes {deleted} of the {existing} keys with the prefix"),
            ));
        }

        let retyped = Vec::from_iter(self.changes.iter().flat_map(fields::becoming_text));
        if !retyped.is_empty() {
            all.push((
                Hazard::BecomesText,
                format!("a number or a boolean would become text in {}", abridged(&retyped)),
            ));
        }
        all
    }

    /// Returns whether an input is empty by a likely mistake. The differences would then show its secrets.
    pub(crate) fn lacks_input(&self) -> bool {
        self.has(Hazard::EmptyOverlay) || self.has(Hazard::EmptyFile)
    }

    fn has(&self, hazard: Hazard) -> bool {
        self.source_hazards.iter().any(|(own, _)| *own == hazard)
    }
}

/// Returns a key whose revision differs between two listings, or that only one of them has.
fn first_difference(then: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>) -> Option<String> {
    then.keys().chain(now.keys()).find(|key| then.get(*key) != now.get(*key)).cloned()
}

/// Returns the items that the file's entries become, and the keys that are left alone because of a lease.
/// Those are removed from `now`, so that they are not pruned either.
fn wanted_items(
    prefix: &str,
    parsed: Parsed,
    is_directory: bool,
    plain: bool,
    mode: Mode,
    now: &mut Items,
) -> (Items, Vec<String>) {
    let mut wanted = Items::new();
    let mut left_alone = Vec::new();
    for entry in parsed.items {
        let key = format!("{prefix}{}", entry.key);
        let is_leased_now = now.get(&key).is_some_and(|old| old.lease.is_some());
        let is_left_alone = match mode.leased {
            Leased::Included => false,
            Leased::Skipped => entry.lease.is_some(),
            Leased::Untouched => entry.lease.is_some() || is_leased_now,
        };
        if is_left_alone {
            now.remove(&key);
            left_alone.push(key);
            continue;
        }

        let item = match now.get(&key) {
            // A file has no content type, so a key with the same bytes stays as it is.
            Some(old) if is_directory && keys::file_bytes(old) == keys::file_bytes(&entry) => old.clone(),
            old => stored_form(entry, old, parsed.format, plain),
        };
        wanted.insert(key.clone(), Item { key, ..item });
    }
    (wanted, left_alone)
}

/// Returns a hazard if new keys would have two slashes after their folder's name.
fn doubled_slashes(prefix: &str, now: &Items, wanted: &Items) -> Option<(Hazard, String)> {
    let is_doubled = |item: &Item| item.key[prefix.len()..].starts_with('/') && !now.contains_key(&item.key);
    let keys = listed(matching(wanted.values(), is_doubled));
    let why = format!("the prefix ends with a slash, and names in the file start with another, as in {keys}");
    (prefix.ends_with('/') && !keys.is_empty()).then_some((Hazard::EmptyPrefix, why))
}

/// Returns the item to store for a file's entry. That is the old item if the entry is its export.
fn stored_form(entry: Item, old: Option<&Item>, format: FileFormat, plain: bool) -> Item {
    let becomes_plain = plain && is_json_string(&entry);
    match old {
        Some(old)
            if formats::is_export_of(&entry, old, format)
                && (old.content_type.is_some() || !becomes_plain) =>
        {
            old.clone()
        }
        _ if becomes_plain => Item { content_type: Some(PLAIN_TEXT.to_owned()), ..entry },
        Some(old) => with_old_type(&entry, old, format).unwrap_or(entry),
        None => entry,
    }
}

/// Returns an entry with the type of the item that it replaces, if the file's format cannot state that type.
fn with_old_type(entry: &Item, old: &Item, format: FileFormat) -> Option<Item> {
    let is_unstated = match format {
        FileFormat::Items => false,
        FileFormat::Env | FileFormat::Properties => true,
        FileFormat::Json | FileFormat::Yaml | FileFormat::Toml => old.content_type.is_some(),
    };
    value::like(old, &entry.json::<String>().ok().filter(|_| is_unstated)?)
}

fn is_json_string(item: &Item) -> bool {
    item.content_type.is_none() && item.value.as_ref().is_some_and(|value| value.get().starts_with('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a plan that deletes some of the keys `0` to `3`, or other keys, which have a lease.
    fn deleting(keys: &[&str]) -> FilePlan {
        let deletion = |key: &&str| Change { key: (*key).to_owned(), old: None, new: None };
        FilePlan {
            prefix: String::new(),
            revision: 1,
            unleased: (0..4).map(|key| (key.to_string(), 1)).collect(),
            changes: keys.iter().map(deletion).collect(),
            excluded: Exclusions::new("", &[]).unwrap(),
            source_hazards: Vec::new(),
        }
    }

    fn hazards_of(plan: &FilePlan) -> Vec<Hazard> {
        plan.hazards().into_iter().map(|(hazard, _)| hazard).collect()
    }

    #[test]
    fn deleting_more_than_half_of_the_unleased_keys_is_a_hazard() {
        assert!(hazards_of(&deleting(&["0", "1"])).is_empty());
        assert!(hazards_of(&deleting(&["0", "1", "leased"])).is_empty());
        assert_eq!(hazards_of(&deleting(&["0", "1", "2"])), [Hazard::MassDelete]);
    }

    #[test]
    fn only_an_empty_file_implies_the_deletion_and_hides_the_values() {
        let with =
            |hazard| FilePlan { source_hazards: vec![(hazard, String::new())], ..deleting(&["0", "1", "2"]) };
        assert_eq!(hazards_of(&with(Hazard::EmptyFile)), [Hazard::EmptyFile]);
        assert_eq!(hazards_of(&with(Hazard::Encrypted)), [Hazard::Encrypted, Hazard::MassDelete]);

        assert!(with(Hazard::EmptyFile).lacks_input());
        assert!(!with(Hazard::Encrypted).lacks_input());
    }

    #[test]
    fn a_blank_overlay_that_loses_values_hides_them() {
        let source_hazards = vec![(Hazard::EmptyOverlay, String::new())];
        assert!(FilePlan { source_hazards, ..deleting(&[]) }.lacks_input());
    }
}
