//! The background worker of a log directory: what has time is done beside the writer.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use super::{BackgroundJob, Batch, WriteQueue, is_no_space};
use crate::cache::lock;
use crate::descriptor_retry::is_out_of_files;
use crate::epoch_cache;
use crate::fs::OpenMode;
use crate::index::IndexEntry;
use crate::offset_index::OffsetEntry;
use crate::reserve_file;
use crate::segment::Segment;
use crate::time_index::TimeEntry;
use crate::txn_index::AbortedTxnRow;

/// How often a full disk is tried again.
const FULL_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a background job waits that found no file descriptor.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct BackgroundJobs {
    pub(crate) queued: VecDeque<BackgroundJob>,
    pub(crate) stopping: bool,
}
impl WriteQueue {
    /// Queue something that has time.
    pub(crate) fn background_job(&self, background_job: BackgroundJob) {
        lock(&self.background_jobs).queued.push_back(background_job);
        self.background_jobs_changed.notify_all();
    }

    /// Have the background thread find out when a full disk has room again.
    pub(super) fn watch_for_room(&self) {
        // With the lock, so that it does not begin to wait just now without knowing.
        let _background_jobs = lock(&self.background_jobs);
        self.background_jobs_changed.notify_all();
    }

    /// Carry out one background job; `false` if there was none, or if it must be tried again later.
    pub(crate) fn step_background_job(&self) -> bool {
        let Some(background_job) = lock(&self.background_jobs).queued.pop_front() else {
            return false;
        };
        self.run_background_job(background_job)
    }

    /// The background thread: until `stop`, and then whatever is left.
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
                // Not the writer: coordinators go on writing to a full disk, so it may never rest.
                None if self.is_full() => {
                    let waited = self
                        .background_jobs_changed
                        .wait_timeout(background_jobs, FULL_PROBE_INTERVAL);
                    let (background_jobs, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
                    drop(background_jobs);
                    if timeout.timed_out() {
                        self.probe();
                    }
                    continue;
                }
                None => {
                    drop(
                        self.background_jobs_changed
                            .wait(background_jobs)
                            .unwrap_or_else(PoisonError::into_inner),
                    );
                    continue;
                }
            };
            if !is_done {
                if background_jobs.stopping {
                    return;
                }
                drop(
                    self.background_jobs_changed
                        .wait_timeout(background_jobs, RETRY_INTERVAL)
                        .unwrap_or_else(PoisonError::into_inner),
                );
            }
        }
    }

    /// `false`: there was no file descriptor left, and the background job is queued again.
    fn run_background_job(&self, background_job: BackgroundJob) -> bool {
        match background_job {
            BackgroundJob::SyncSegment {
                log,
                segment,
                next_offset,
            } => {
                let generation = log.generation.load(Ordering::Relaxed);
                match self.sync_segment(&segment) {
                    Ok(()) => log.on_roll_synced(&segment, next_offset),
                    // The whole partition was removed: nothing is left to be lost.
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
                        self.on_sync_failed(&log, generation, &error, &mut Batch::default());
                        // Whoever reopens the log queues it again.
                        log.cell.rolls_outstanding.fetch_sub(1, Ordering::AcqRel);
                    }
                }
            }
            BackgroundJob::RemoveFiles(paths) => paths.iter().for_each(|path| self.remove(path)),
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
                    self.warn(&format!("no space is kept back in {}: {error}", self.dir.display()));
                }
                self.lacks_reserve_file
                    .store(!taken.unwrap_or(false), Ordering::Relaxed);
            }
        }
        true
    }

    /// Log and what stands beside it: below the recovery point nothing is scanned.
    pub fn sync_segment(&self, segment: &Arc<Segment>) -> io::Result<()> {
        match segment.file(&self.files, false) {
            Ok(file) => file.sync_data()?,
            // Removed meanwhile by retention: that it is gone has to last.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        self.sync_indexes(segment)
    }

    /// What a start takes from files without looking at the records below the recovery point: indexes, which have no
    /// checksum, the producers before the segment, the leader epochs up to its end.
    pub(super) fn sync_indexes(&self, segment: &Segment) -> io::Result<()> {
        let dir = segment.dir();
        let beside = [
            OffsetEntry::SUFFIX,
            TimeEntry::SUFFIX,
            AbortedTxnRow::SUFFIX,
            "snapshot",
        ]
        .map(|suffix| segment.path(suffix));
        for path in beside.into_iter().chain([dir.join(epoch_cache::FILE_NAME)]) {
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
