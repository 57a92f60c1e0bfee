//! The journal's part in opening a log directory, and in changing a log other than by appending.

use std::path::Path;
use std::sync::atomic::Ordering;

use ottla_record::types::TopicPartition;

use super::{CLEAN_SHUTDOWN, LogDir};
use crate::error::{Error, Result};
use crate::inventory::CLEAN_SHUTDOWN_FILE;
use crate::writer::WriteQueue;

/// Discards the journal if Apache Kafka has used the directory since, because its segments may have changed.
pub(super) fn discard_if_superseded(queue: &WriteQueue, path: &Path, is_foreign: bool) -> Result<()> {
    let marker = queue.files.fs.read(&path.join(CLEAN_SHUTDOWN_FILE)).unwrap_or_default();
    // Kafka's marker has its broker epoch, and this broker's never has one.
    let is_kafkas = marker.starts_with(b"{") && marker.ends_with(b"}") && marker != CLEAN_SHUTDOWN;
    if (is_foreign || is_kafkas)
        && queue
            .journal
            .discard()
            .map_err(Error::storage("removing the journal"))?
    {
        queue.warn(&format!(
            "the journal of {} was discarded: another broker has used the directory since this one crashed",
            path.display()
        ));
    }
    Ok(())
}

/// Replays the journal. Returns its faults, which are also queued as warnings.
pub(super) fn replay(queue: &WriteQueue, path: &Path, has_threads: bool) -> Result<Vec<String>> {
    let replayed = queue.journal.replay(has_threads);
    let faults = replayed.map_err(Error::storage("replaying the journal"))?;
    for fault in &faults {
        queue.warn(&format!(
            "the journal of {} is not intact, so a power failure may have lost acknowledged records: {fault}",
            path.display()
        ));
    }
    Ok(faults)
}

impl LogDir {
    /// Returns what was wrong with the journal when the directory was opened. Non-blocking.
    pub fn journal_faults(&self) -> &[String] {
        &self.journal_faults
    }

    /// Sets the size at which the journal starts a checkpoint, for tests. Non-blocking.
    pub fn set_journal_bytes(&self, size_bytes: u64) {
        self.queue.journal.generation_bytes.store(size_bytes, Ordering::Relaxed);
    }

    /// Makes a log independent of the journal. Call it after `wait_written`, and before any change of the log's
    /// segments other than an append. Blocking if the journal has entries of the log.
    ///
    /// # Errors
    /// `Storage`: the segments must not be changed.
    pub fn release_journal(&self, topic_partition: &TopicPartition) -> Result<()> {
        self.release_from_journal(topic_partition, false)
    }

    /// Like `release_journal`, for the segments that start below `offset`. The log may receive appends meanwhile.
    ///
    /// # Errors
    /// `Storage`: the segments must not be changed.
    pub fn release_journal_below(&self, topic_partition: &TopicPartition, offset: i64) -> Result<()> {
        let journal = &self.queue.journal;
        let released = journal.release_below(&topic_partition.to_string(), offset, &*self.queue);
        released.map_err(Error::storage("syncing a log"))
    }

    pub(super) fn release_from_journal(&self, topic_partition: &TopicPartition, is_deleted: bool) -> Result<()> {
        let journal = &self.queue.journal;
        let released = journal.release(&topic_partition.to_string(), is_deleted, &*self.queue);
        released.map_err(Error::storage("syncing a log"))
    }
}
