//! Keeps the manifest in step with the logs of a directory.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use ottla_record::types::{TopicId, TopicPartition};

use super::{CLEAN_SHUTDOWN, CLEAN_SHUTDOWN_FILE, CheckpointCell, DirState, Inventory};
use crate::cache::lock;
use crate::error::{Error, Result};
use crate::fs::{LogFs, OpenMode};
use crate::index::IndexEntry;
use crate::manifest::{Entry, Manifest};
use crate::offset_index::OffsetEntry;
use crate::segment::{file_name, parse_file_name};
use crate::time_index::TimeEntry;

/// Smaller index files could end with zeros after a power failure.
const PREALLOCATED_BYTES_MIN: u64 = 1024;

impl DirState {
    fn entry(&self, name: &TopicPartition) -> Option<Entry> {
        match self.cells.get(name) {
            Some(cell) => cell.entry(),
            None => self.missing.get(name).cloned(),
        }
    }
}

impl Inventory {
    /// Loads the manifest. Returns `true` if it was dropped because Apache Kafka has used the directory since. Call it
    /// before the clean-shutdown marker is removed.
    pub(crate) fn read_manifest(&self, warn: &dyn Fn(&str)) -> io::Result<bool> {
        let mut manifest = Manifest::read(&*self.fs, &self.path, warn)?;
        let found = lock(&self.state).found.clone();
        let recorded = manifest.entries().keys().find(|name| found.contains(name));
        let is_outdated = !manifest.entries().is_empty() && was_used_by_kafka(&*self.fs, &self.path, recorded);
        if is_outdated {
            manifest.remove(&*self.fs, &self.path)?;
        } else if let Err(error) = manifest.write(&*self.fs, &self.path, Changes::new()) {
            warn(&format!(
                "the log manifest of {} was not restored: {error}",
                self.path.display()
            ));
        }
        let state = &mut *lock(&self.state);
        for (name, entry) in manifest.entries() {
            if found.contains(name) {
                state.cells.insert(name.clone(), Arc::new(CheckpointCell::of(entry)));
            } else {
                state.missing.insert(name.clone(), entry.clone());
            }
        }
        *lock(&self.manifest) = manifest;
        Ok(is_outdated)
    }

    /// Notes that a log's entry may have changed. Returns whether the caller must have `write_manifest_of` called.
    pub(crate) fn touch(&self, name: &TopicPartition) -> bool {
        let (touched, is_queued) = &mut *lock(&self.touched);
        touched.insert(name.clone());
        !std::mem::replace(is_queued, true)
    }

    /// Durably records the current state of every log. Writes only what has changed. Blocking.
    ///
    /// # Errors
    /// `Storage`.
    pub fn write_manifest(&self) -> Result<()> {
        self.write_entries(|state, manifest| {
            let names = state.cells.keys().chain(manifest.entries().keys());
            changes(state, manifest, names)
        })
    }

    /// Like `write_manifest`, for one log and for those that were touched.
    ///
    /// # Errors
    /// `Storage`. A later call writes these logs again.
    pub fn write_manifest_of(&self, name: Option<&TopicPartition>) -> Result<()> {
        let mut names = BTreeSet::new();
        let written = self.write_entries(|state, manifest| {
            // They are taken under the lock, so that no later call returns before they are written.
            (names, _) = std::mem::take(&mut *lock(&self.touched));
            names.extend(name.cloned());
            changes(state, manifest, names.iter())
        });
        written.inspect_err(|_| lock(&self.touched).0.append(&mut names))
    }

    fn write_entries(&self, select: impl FnOnce(&DirState, &Manifest) -> Changes) -> Result<()> {
        let mut manifest = lock(&self.manifest);
        let changes = select(&lock(&self.state), &manifest);
        let written = manifest.write(&*self.fs, &self.path, changes);
        written.map_err(Error::storage("writing the log manifest"))
    }

    /// Returns whether this directory should hold records of the partition, but has no directory for it. Non-blocking.
    pub fn is_missing(&self, name: &TopicPartition, topic_id: TopicId) -> bool {
        let state = lock(&self.state);
        state
            .missing
            .get(name)
            .is_some_and(|entry| entry.contents.topic_id == topic_id)
    }

    /// Creates the directory of a log for which `is_missing` holds, so that recovery finds all its records missing.
    ///
    /// # Errors
    /// `Storage`.
    pub fn recreate_missing(&self, name: &TopicPartition) -> Result<()> {
        let created = self.fs.create_dir_all(&self.path.join(name.to_string()));
        let created = created.and_then(|()| self.fs.sync_dir(&self.path));
        created.map_err(Error::storage("creating a partition's directory"))?;
        let state = &mut *lock(&self.state);
        if let Some(entry) = state.missing.remove(name) {
            state.cells.insert(name.clone(), Arc::new(CheckpointCell::of(&entry)));
            state.found.insert(name.clone());
        }
        Ok(())
    }

    /// Drops the record of a missing log, because another log directory holds the partition. Non-blocking.
    pub fn drop_missing(&self, name: &TopicPartition) {
        if lock(&self.state).missing.remove(name).is_some() {
            lock(&self.touched).0.insert(name.clone());
        }
    }

    /// Returns the id of the topic whose records the manifest expects in a partition's directory. Non-blocking.
    pub fn recorded_topic_id(&self, name: &TopicPartition) -> Option<TopicId> {
        Some(lock(&self.state).cells.get(name)?.contents()?.topic_id)
    }

    /// Returns the logs that have corrupt ranges. Its cost follows their number. Non-blocking.
    pub fn corrupt_logs(&self) -> Vec<TopicPartition> {
        let DirState { corrupt, cells, .. } = &mut *lock(&self.state);
        corrupt.retain(|name| cells.get(name).is_some_and(|cell| !cell.corrupt_ranges().is_empty()));
        corrupt.iter().cloned().collect()
    }

    /// Adds a log to `corrupt_logs`, for as long as it has corrupt ranges. Non-blocking.
    pub fn list_as_corrupt(&self, name: &TopicPartition) {
        lock(&self.state).corrupt.insert(name.clone());
    }
}

/// Kafka leaves its broker epoch in the marker of a clean shutdown, and preallocated indexes after any other end.
pub(crate) fn was_used_by_kafka(fs: &dyn LogFs, path: &Path, any_log: Option<&TopicPartition>) -> bool {
    let Ok(marker) = fs.read(&path.join(CLEAN_SHUTDOWN_FILE)) else {
        let first = any_log.map(|name| path.join(name.to_string()));
        return first.is_some_and(|dir| has_preallocated_indexes(fs, &dir).unwrap_or(false));
    };
    let start = CLEAN_SHUTDOWN.strip_suffix(b"-1}").unwrap_or_default();
    let epoch = marker
        .trim_ascii()
        .strip_prefix(start)
        .and_then(|rest| rest.strip_suffix(b"}"));
    epoch.is_some_and(|epoch| epoch.iter().all(u8::is_ascii_digit))
}

fn has_preallocated_indexes(fs: &dyn LogFs, dir: &Path) -> io::Result<bool> {
    let entries = fs.read_dir(dir)?;
    let files = entries.iter().filter_map(|entry| parse_file_name(&entry.name));
    let Some((base_offset, _)) = files.filter(|(_, suffix)| *suffix == "log").max() else {
        return Ok(false);
    };
    let mut sizes = Vec::new();
    for suffix in [OffsetEntry::SUFFIX, TimeEntry::SUFFIX] {
        let file = fs.open(&dir.join(file_name(base_offset, suffix)), OpenMode::Read)?;
        let size_bytes = file.size_bytes()?;
        let mut end = [0; OffsetEntry::SIZE_BYTES];
        file.read_exact_at(&mut end, size_bytes.saturating_sub(OffsetEntry::SIZE_BYTES as u64))?;
        if size_bytes < PREALLOCATED_BYTES_MIN || end != [0; OffsetEntry::SIZE_BYTES] {
            return Ok(false);
        }
        sizes.push(size_bytes);
    }
    Ok(sizes[0].abs_diff(sizes[1]) < TimeEntry::SIZE_BYTES as u64)
}

type Changes = BTreeMap<TopicPartition, Option<Entry>>;

fn changes<'a>(state: &DirState, manifest: &Manifest, names: impl Iterator<Item = &'a TopicPartition>) -> Changes {
    let entries = names.map(|name| (name, state.entry(name)));
    let changed = entries.filter(|(name, entry)| manifest.entries().get(name) != entry.as_ref());
    changed.map(|(name, entry)| (name.clone(), entry)).collect()
}
