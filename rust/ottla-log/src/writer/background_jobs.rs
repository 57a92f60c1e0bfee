//! The background worker of a log directory, which runs non-urgent jobs concurrently with the writer.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_record::types::TopicPartition;

use super::{BackgroundJob, WriteQueue, is_no_space};
use crate::cache::lock;
use crate::descriptor_retry::is_out_of_files;
use crate::epoch_cache;
use crate::fs::OpenMode;
use crate::index::IndexEntry;
use crate::journal::Checkpointer;
use crate::offset_index::OffsetEntry;
use crate::reserve_file;
use crate::segment::Segment;
use crate::time_index::TimeEntry;
use crate::txn_index::AbortedTxnRow;

/// Interval at which a full disk is probed for free space.
const FULL_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Delay before retrying a background job that ran out of file descriptors.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct BackgroundJobs {
    pub(crate) queued: VecDeque<BackgroundJob>,
    pub(crate) stopping: bool,
}
impl WriteQueue {
    /// Queues a background job.
    pub(crate) fn background_job(&self, background_job: BackgroundJob) {
        lock(&self.background_jobs).queued.push_back(background_job);
        self.background_jobs_changed.notify_all();
    }

    /// Has the log's entry in the manifest written before any background job that is queued later. Non-blocking.
    pub fn record_soon(&self, topic_partition: &TopicPartition) {
        if self.inventory.touch(topic_partition) {
            self.background_job(BackgroundJob::WriteManifest);
        }
    }

    /// Wakes the background thread, so that it probes the full disk for free space.
    pub(super) fn watch_for_space(&self) {
        // Hold the lock, so that a thread that is about to wait does not miss the notification.
        let _background_jobs = lock(&self.background_jobs);
        self.background_jobs_changed.notify_all();
    }

    /// Runs one background job. Returns `false` if there was none, or if it must be retried later.
    pub(crate) fn step_background_job(&self) -> bool {
        let Some(background_job) = lock(&self.background_jobs).queued.pop_front() else {
            return false;
        };
        self.run_background_job(background_job)
    }

    /// Runs the background thread until `stop` is called and the queue is empty.
    pub(crate) fn run_background_jobs_until_stopped(&self) {
        loop {
            let mut background_jobs = lock(&self.background_jobs);
            let is_done = match background_jobs.queued.pop_front() {
                Some(background_job) => {
                    drop(background_jobs);
                    let is_done = self.run_background_job(background_job);
                    background_jobs = lock(&self.background_jobs);
                    is_done
                }
                None if background_jobs.stopping => return,
                // Check for free space on this thread, not in the writer. Coordinators keep writing to the reserved
                // space of a full disk, so the writer may never be idle.
                None if self.is_full() => {
                    if background_jobs.wait_timeout(&self.background_jobs_changed, FULL_PROBE_INTERVAL) {
                        self.probe();
                    }
                    continue;
                }
                None => {
                    drop(background_jobs.wait(&self.background_jobs_changed));
                    continue;
                }
            };
            if !is_done {
                if background_jobs.stopping {
                    return;
                }
                background_jobs.wait_timeout(&self.background_jobs_changed, RETRY_INTERVAL);
            }
        }
    }

    /// Runs a job. Returns `false` if it ran out of file descriptors and was queued again.
    fn run_background_job(&self, background_job: BackgroundJob) -> bool {
        match background_job {
            BackgroundJob::SyncSegment {
                log,
                segment,
                next_offset,
            } => {
                match self.sync_segment(&segment) {
                    Ok(()) => log.on_roll_synced(&segment, next_offset),
                    // The whole partition was removed, so there is nothing to sync.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => log.on_roll_synced(&segment, next_offset),
                    Err(error) if is_out_of_files(&error) => {
                        self.background_job(BackgroundJob::SyncSegment {
                            log,
                            segment,
                            next_offset,
                        });
                        return false;
                    }
                    Err(error) => {
                        self.on_sync_failed(&log, &error);
                        // Reopening the log queues the sync again.
                        log.cell.rolls_outstanding.fetch_sub(1, Ordering::AcqRel);
                    }
                }
            }
            BackgroundJob::CheckpointJournal => {
                if let Err(error) = self.journal.checkpoint(self) {
                    self.warn(&format!(
                        "the journal of {} was not emptied: {error}",
                        self.dir.display()
                    ));
                }
                self.is_checkpoint_queued.store(false, Ordering::Release);
            }
            // The periodic checkpoint reports an error that lasts.
            BackgroundJob::WriteManifest => drop(self.inventory.write_manifest_of(None)),
            BackgroundJob::RemoveFiles(paths) => {
                // The manifest must know of deleted segments before they are gone. On a full disk it can only follow.
                let recorded = self.inventory.write_manifest_of(None);
                for path in &paths {
                    self.remove(path);
                }
                if let Err(error) = recorded.or_else(|_| self.inventory.write_manifest_of(None)) {
                    self.warn(&error.to_string());
                }
            }
            BackgroundJob::RemoveDir(path) => match self.files.fs.remove_dir_all(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    self.warn(&format!("{} was not removed: {error}", path.display()));
                }
                _ => {}
            },
            BackgroundJob::CreateReserveFile => {
                let taken = reserve_file::take(&*self.files.fs, &self.dir, self.reserved_bytes);
                if let Err(error) = &taken
                    && !is_no_space(error)
                {
                    self.warn(&format!("could not reserve space in {}: {error}", self.dir.display()));
                }
                self.lacks_reserve_file
                    .store(!taken.unwrap_or(false), Ordering::Relaxed);
            }
            BackgroundJob::ReleaseReserveFile => match reserve_file::release_if_full(&*self.files.fs, &self.dir) {
                Ok(true) => self.lacks_reserve_file.store(true, Ordering::Relaxed),
                Ok(false) => {}
                Err(error) => self.warn(&format!("could not free space in {}: {error}", self.dir.display())),
            },
            // Ignore the result: `AnchoredFs` remembers a missing directory, and the next write reports any other
            // error.
            BackgroundJob::CheckAnchor(anchor) => drop(anchor.check()),
        }
        true
    }

    /// Syncs a segment's log file and auxiliary files, because startup scans nothing below the recovery point.
    pub fn sync_segment(&self, segment: &Arc<Segment>) -> io::Result<()> {
        segment.sync(&self.files)?;
        self.sync_indexes(segment)
    }

    /// Syncs the files that startup does not verify below the recovery point: the segment's indexes (which have no
    /// checksum), the producer snapshot at its base offset, and the leader epoch checkpoint.
    pub(super) fn sync_indexes(&self, segment: &Segment) -> io::Result<()> {
        let dir = segment.dir();
        let siblings = [
            OffsetEntry::SUFFIX,
            TimeEntry::SUFFIX,
            AbortedTxnRow::SUFFIX,
            "snapshot",
        ]
        .map(|suffix| segment.path(suffix));
        for path in siblings.into_iter().chain([dir.join(epoch_cache::FILE_NAME)]) {
            match self.files.fs.open(&path, OpenMode::ReadWrite) {
                Ok(file) => file.sync_data()?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        self.files.fs.sync_dir(dir)?;
        self.files.fs.sync_dir(&self.dir)
    }
}
