//! How the last run of a log directory ended, which determines what startup must check.
//!
//! - With `.kafka_cleanshutdown` (removed at startup), nothing is checked.
//! - In the same boot of the host, every completed write is present and only the tail of each log can be torn.
//! - After a reboot, only synced data is guaranteed, and each log is checked from its recovery point on.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::io;

use ottla_record::types::TopicPartition;

use super::{CheckpointCell, Inventory, parse_dir_name};
use crate::cache::lock;
use crate::checkpoint::RECOVERY_POINT;
use crate::error::{Error, Result};

/// The marker file written by a clean shutdown.
pub(crate) const CLEAN_SHUTDOWN_FILE: &str = ".kafka_cleanshutdown";
/// The content of the clean-shutdown marker, as Kafka writes it. The broker epoch is not known here.
pub(crate) const CLEAN_SHUTDOWN: &[u8] = br#"{"version":0,"brokerEpoch":-1}"#;
/// Holds the id of the boot in which all logs of the directory were last known to be intact. Further lines list the
/// exceptions: logs that failed or could not be opened. Apache Kafka writes no such file.
const BOOT_ID_FILE: &str = ".boot-id";
/// Prefix of a line in `BOOT_ID_FILE` that names a log which another program wrote and this broker has not opened yet.
/// Such a line stays valid across reboots.
const FOREIGN: &str = "foreign ";

/// How the last run ended, which determines what startup must check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LastShutdown {
    /// A clean shutdown in the current boot: nothing needs checking.
    Clean,
    /// A clean shutdown before a reboot: unsynced data may still be missing.
    CleanEarlierBoot,
    /// The process crashed: all completed writes are present.
    ProcessDied,
    /// The host crashed or lost power: only synced data is guaranteed.
    PowerFailed,
}

impl Inventory {
    /// Returns how the last run ended and whether it left failed logs. Removes the clean-shutdown marker, which is
    /// valid for this startup only. With `is_foreign`, another program has used the directory since this broker did.
    pub(crate) fn take_last_shutdown(&self, is_foreign: bool) -> Result<(LastShutdown, bool)> {
        let (fs, storage) = (&self.fs, Error::storage);
        let is_clean = match fs.remove_file(&self.path.join(CLEAN_SHUTDOWN_FILE)) {
            Ok(()) => {
                // Sync the removal, or a power failure could restore the marker.
                fs.sync_dir(&self.path)
                    .map_err(storage("removing the clean-shutdown marker"))?;
                true
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => return Err(storage("removing the clean-shutdown marker")(error)),
        };
        let boot_id = fs.boot_id().map_err(storage("reading the boot id"))?;
        let file = self.path.join(BOOT_ID_FILE);
        let is_ours = !is_foreign && fs.file_size_bytes(&file).is_ok();
        // An unreadable or partial file is treated as if the host had rebooted, which only costs a longer scan.
        let noted = fs.read(&file).unwrap_or_default();
        let noted = String::from_utf8_lossy(&noted);
        let is_same_boot = !is_foreign && noted.lines().next() == Some(&boot_id);
        let (mut failed, mut foreign) = (BTreeSet::new(), BTreeSet::new());
        for line in noted.lines().skip(1) {
            match line.strip_prefix(FOREIGN) {
                Some(name) => foreign.extend(parse_dir_name(name)),
                None => failed.extend(parse_dir_name(line).filter(|_| is_same_boot)),
            }
        }
        let state = &mut *lock(&self.state);
        state.is_same_boot = is_same_boot;
        state.rejected = &failed & &state.found;
        state.suspect = state.rejected.iter().map(|named| (named.clone(), false)).collect();
        state.foreign = &state.found & if is_ours { &foreign } else { &state.found };
        state.noted_foreign = is_ours.then_some(foreign);
        let last_shutdown = match (is_clean, is_same_boot) {
            (true, true) => LastShutdown::Clean,
            (true, false) => LastShutdown::CleanEarlierBoot,
            (false, true) => LastShutdown::ProcessDied,
            (false, false) => LastShutdown::PowerFailed,
        };
        Ok((last_shutdown, !failed.is_empty()))
    }

    /// Returns whether the log needs a full scan: either an earlier run since the host booted rejected it, or opening
    /// it hit a disk error.
    pub fn is_suspect(&self, topic_partition: &TopicPartition) -> bool {
        lock(&self.state).suspect.contains_key(topic_partition)
    }

    /// Returns whether the log's unsynced data may have been dropped by the kernel and has not been rewritten yet.
    /// Opening a corrupt log is retried every few seconds, but one rewrite is enough.
    pub fn needs_rewrite(&self, topic_partition: &TopicPartition) -> bool {
        lock(&self.state).suspect.get(topic_partition) == Some(&false)
    }

    pub fn set_suspect(&self, topic_partition: &TopicPartition, is_rewritten: bool) {
        lock(&self.state).suspect.insert(topic_partition.clone(), is_rewritten);
    }

    /// Returns whether another program wrote the log and this broker has not opened it since.
    pub fn is_foreign(&self, topic_partition: &TopicPartition) -> bool {
        lock(&self.state).foreign.contains(topic_partition)
    }

    /// Records that a partition was opened (and recovered) or removed.
    pub fn record_opened(&self, topic_partition: &TopicPartition) -> Result<()> {
        let is_due = {
            let mut state = lock(&self.state);
            state.foreign.remove(topic_partition);
            state.suspect.remove(topic_partition);
            let was_rejected = state.rejected.remove(topic_partition);
            // Write `BOOT_ID_FILE` only after the last log has opened, because there may be thousands of logs.
            (state.unopened.remove(topic_partition) || was_rejected) && state.unopened.is_empty()
        };
        if is_due { self.note() } else { Ok(()) }
    }

    /// Records that a partition is corrupt or has failed, so that startup need not rescan the others because of it.
    /// Best effort: the write may fail on a failing disk.
    pub fn record_rejected(&self, topic_partition: &TopicPartition) {
        {
            let mut state = lock(&self.state);
            state.unopened.remove(topic_partition);
            state.rejected.insert(topic_partition.clone());
        }
        let _ = self.note();
    }

    /// Records that the kernel may have dropped unsynced data of the logs for which `has_failed` returns true. Best
    /// effort, like `record_rejected`.
    pub(crate) fn record_failed(&self, has_failed: impl Fn(&CheckpointCell) -> bool) {
        {
            let state = &mut *lock(&self.state);
            let failed = state.cells.iter().filter(|(_, cell)| has_failed(cell));
            state.rejected.extend(failed.map(|(named, _)| named.clone()));
        }
        let _ = self.note();
    }

    /// Writes `BOOT_ID_FILE`. The file holds the current boot id only after all logs that an earlier boot may have left
    /// torn have been checked. From then on, recovery from a process crash needs to check only the tail of each log.
    pub(crate) fn note(&self) -> Result<()> {
        let _replacing = lock(&self.replacing);
        self.write_note().map_err(Error::storage("writing the boot id"))
    }

    /// Like `note`, for a caller that holds `replacing`.
    pub(crate) fn write_note(&self) -> io::Result<()> {
        let mut note = self.fs.boot_id()?;
        let state = lock(&self.state);
        if !state.is_same_boot && !state.unopened.is_empty() {
            note.clear();
        }
        let failed = state.cells.iter().filter(|(_, cell)| cell.has_sync_failed());
        let failed = state.rejected.iter().chain(failed.map(|(named, _)| named));
        let lines = failed.map(|named| ("", named));
        for (prefix, topic_partition) in lines.chain(state.foreign.iter().map(|named| (FOREIGN, named))) {
            let _ = write!(note, "\n{prefix}{topic_partition}");
        }
        let (foreign, has_taken_over) = (state.foreign.clone(), state.has_taken_over());
        drop(state);
        if has_taken_over {
            // Persist the recovery points first. Once a log is no longer marked as written by another program, recovery
            // accepts offset gaps between its segments only below the recovery point.
            self.write_if_changed(RECOVERY_POINT)?;
        }
        let is_durable = has_taken_over || !foreign.is_empty();
        self.fs
            .replace(&self.path.join(BOOT_ID_FILE), note.as_bytes(), is_durable)?;
        lock(&self.state).noted_foreign = Some(foreign);
        Ok(())
    }
}
