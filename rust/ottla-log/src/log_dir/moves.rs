//! The directory renames of a partition that moves between log directories (see `LogMove` in `ottla-plane`).

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_record::types::TopicPartition;

use super::{CheckpointCell, DELETED_SUFFIX, LogDir};
use crate::cache::lock;
use crate::error::{Error, Result};
use crate::writer::BackgroundJob;

impl LogDir {
    /// Moves a partition into this log directory. `copy` is a complete, synced copy of its log that ends at
    /// `end_offset`. Writes the checkpoints, then renames `copy` to the partition's directory name.
    pub fn move_in(
        &self,
        topic_partition: &TopicPartition,
        copy: &Path,
        original: &CheckpointCell,
        end_offset: i64,
    ) -> Result<Arc<CheckpointCell>> {
        let cell = self.inventory.cell(topic_partition);
        cell.set_recovery_point(end_offset);
        cell.copy_contents(original);
        self.inventory.drop_missing(topic_partition);
        cell.set_clean_offset(original.clean_offset().unwrap_or(-1));
        cell.log_start_offset
            .store(original.log_start_offset.load(Ordering::Relaxed), Ordering::Relaxed);
        cell.high_watermark
            .store(original.high_watermark.load(Ordering::Relaxed), Ordering::Relaxed);
        self.write_checkpoints()?;
        let fs = &self.files.fs;
        fs.rename(copy, &self.path.join(topic_partition.to_string()))
            .and_then(|()| fs.sync_dir(&self.path))
            .map_err(Error::storage("renaming the copy of a partition"))?;
        lock(&self.inventory.state).found.insert(topic_partition.clone());
        Ok(cell)
    }

    /// Moves a partition out of this log directory: renames its directory durably, then queues the removal. After an
    /// error, the partition is still in this log directory unless `contains` returns `false`.
    pub fn move_out(&self, topic_partition: &TopicPartition) -> Result<()> {
        let cell = self.inventory.cell(topic_partition);
        let renamed = self.move_away(topic_partition, DELETED_SUFFIX).inspect_err(|_| {
            let mut state = lock(&self.inventory.state);
            state.found.insert(topic_partition.clone());
            state.cells.insert(topic_partition.clone(), cell);
        })?;
        self.files
            .fs
            .sync_dir(&self.path)
            .map_err(Error::storage("syncing the log directory"))?;
        if let Some(renamed) = renamed {
            self.queue.background_job(BackgroundJob::RemoveDir(renamed));
        }
        Ok(())
    }
}
