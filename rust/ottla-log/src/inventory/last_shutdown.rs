//! How the last run of a log directory ended, which determines what startup must check.
//!
//! `.kafka_cleanshutdown` (removed at start): nothing. The same boot of the machine: every completed write is there, only
//! the unwritten tail of each log can be torn. Another boot: only what was synced is sure, and each log is checked from its
//! recovery point on.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::io;

use ottla_record::types::TopicPartition;

use super::{CheckpointCell, Inventory, parse_dir_name};
use crate::cache::lock;
use crate::checkpoint::RECOVERY_POINT;
use crate::error::{Error, Result};

/// Left by a stop in order.
pub(crate) const CLEAN_SHUTDOWN_FILE: &str = ".kafka_cleanshutdown";
/// The boot of the machine in which every log of the directory was last known to be whole, and on further lines those that
/// were not: they could not be opened, or had failed. Apache Kafka leaves no such file.
const BOOT_ID_FILE: &str = ".boot-id";
/// Begins a line of that file that holds in every boot: another program wrote this log, and no start has opened it yet.
const FOREIGN: &str = "foreign ";

/// How the last run ended, and so what a start must check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LastShutdown {
    /// In order, in this boot of the machine: nothing needs a look.
    Clean,
    /// In order, before the machine restarted: what was not synced may be missing all the same.
    CleanEarlierBoot,
    /// The process died: completed writes are all there.
    ProcessDied,
    /// The machine stopped: only what was synced is sure.
    PowerFailed,
}

impl Inventory {
    /// Read how the last run ended, and whether it left failed logs. Remove the marker: it speaks of this start only.
    pub(crate) fn take_last_shutdown(&self) -> Result<(LastShutdown, bool)> {
        let (fs, storage) = (&self.fs, Error::storage);
        let is_clean = match fs.remove_file(&self.path.join(CLEAN_SHUTDOWN_FILE)) {
            Ok(()) => {
                // Else a power failure could bring it back.
                fs.sync_dir(&self.path)
                    .map_err(storage("removing the clean-shutdown marker"))?;
                true
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => return Err(storage("removing the clean-shutdown marker")(error)),
        };
        let boot_id = fs.boot_id().map_err(storage("reading the boot id"))?;
        let file = self.path.join(BOOT_ID_FILE);
        let is_ours = fs.file_size_bytes(&file).is_ok();
        // Unreadable or half-written counts as another boot: that only costs a longer look.
        let noted = fs.read(&file).unwrap_or_default();
        let noted = String::from_utf8_lossy(&noted);
        let is_same_boot = noted.lines().next() == Some(&boot_id);
        let (mut failed, mut foreign) = (BTreeSet::new(), BTreeSet::new());
        for line in noted.lines().skip(1) {
            match line.strip_prefix(FOREIGN) {
                Some(name) => foreign.extend(parse_dir_name(name)),
                None => failed.extend(parse_dir_name(line).filter(|_| is_same_boot)),
            }
        }
        let state = &mut *lock(&self.state);
        state.is_same_boot = is_same_boot;
        state.refused = &failed & &state.found;
        state.suspect = state.refused.iter().map(|named| (named.clone(), false)).collect();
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

    /// Whether the log is to be looked at in full: an earlier run in this boot refused it, or its disk has failed an opening.
    pub fn is_suspect(&self, topic_partition: &TopicPartition) -> bool {
        lock(&self.state).suspect.contains_key(topic_partition)
    }

    /// Whether a suspect log's tail is still to be written again. A corrupt log is tried every few seconds; once is enough.
    pub fn needs_rewrite(&self, topic_partition: &TopicPartition) -> bool {
        lock(&self.state).suspect.get(topic_partition) == Some(&false)
    }

    pub fn set_suspect(&self, topic_partition: &TopicPartition, is_rewritten: bool) {
        lock(&self.state).suspect.insert(topic_partition.clone(), is_rewritten);
    }

    /// Whether another program wrote the log, and no start has opened it since.
    pub fn is_foreign(&self, topic_partition: &TopicPartition) -> bool {
        lock(&self.state).foreign.contains(topic_partition)
    }

    /// A partition was opened (and recovered) or is gone.
    pub fn note_opened(&self, topic_partition: &TopicPartition) -> Result<()> {
        let is_due = {
            let mut state = lock(&self.state);
            state.foreign.remove(topic_partition);
            state.suspect.remove(topic_partition);
            let was_refused = state.refused.remove(topic_partition);
            // Thousands may be opened before the last one.
            (state.unopened.remove(topic_partition) || was_refused) && state.unopened.is_empty()
        };
        if is_due { self.note() } else { Ok(()) }
    }

    /// A partition is corrupt or has failed: the others need not be looked at again for its sake. A disk that fails may not
    /// take the note.
    pub fn note_refused(&self, topic_partition: &TopicPartition) {
        {
            let mut state = lock(&self.state);
            state.unopened.remove(topic_partition);
            state.refused.insert(topic_partition.clone());
        }
        let _ = self.note();
    }

    /// The system may have dropped what these logs had not synced. A disk that fails may not take the note either.
    pub(crate) fn note_failed(&self, has_failed: impl Fn(&CheckpointCell) -> bool) {
        {
            let state = &mut *lock(&self.state);
            let failed = state.cells.iter().filter(|(_, cell)| has_failed(cell));
            state.refused.extend(failed.map(|(named, _)| named.clone()));
        }
        let _ = self.note();
    }

    /// Write `BOOT_ID_FILE`. It names this boot once no log is left that an earlier boot may have torn: if only the process
    /// dies from then on, only the tails need a look.
    pub(crate) fn note(&self) -> Result<()> {
        let _replacing = lock(&self.replacing);
        self.write_note().map_err(Error::storage("writing the boot id"))
    }

    /// The caller holds `replacing`.
    pub(crate) fn write_note(&self) -> io::Result<()> {
        let mut note = self.fs.boot_id()?;
        let state = lock(&self.state);
        if !state.is_same_boot && !state.unopened.is_empty() {
            note.clear();
        }
        let failed = state.cells.iter().filter(|(_, cell)| cell.has_sync_failed());
        let failed = state.refused.iter().chain(failed.map(|(named, _)| named));
        let lines = failed.map(|named| ("", named));
        for (prefix, topic_partition) in lines.chain(state.foreign.iter().map(|named| (FOREIGN, named))) {
            let _ = write!(note, "\n{prefix}{topic_partition}");
        }
        let (foreign, has_taken_over) = (state.foreign.clone(), state.has_taken_over());
        drop(state);
        if has_taken_over {
            // A log is ours only with the recovery point that lies past its gaps.
            self.write_if_changed(RECOVERY_POINT)?;
        }
        let is_durable = has_taken_over || !foreign.is_empty();
        self.fs
            .replace(&self.path.join(BOOT_ID_FILE), note.as_bytes(), is_durable)?;
        lock(&self.state).noted_foreign = Some(foreign);
        Ok(())
    }
}
