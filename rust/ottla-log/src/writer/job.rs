//! The jobs of the writer and the background worker, and their per-log state.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Condvar, Mutex};

use bytes::Bytes;
use ottla_record::types::TopicPartition;

use super::sync_state::{SyncKind, SyncState, Tail};
use crate::anchored_fs::AnchoredFs;
use crate::cache::lock;
use crate::completion::PartitionId;
use crate::inventory::CheckpointCell;
use crate::segment::Segment;

/// The state that an open log shares with the writer. A reopened log gets a new one.
#[derive(Debug)]
pub struct LogIo {
    pub(crate) partition: PartitionId,
    /// Whether appends to this log may use the disk space that is reserved for critical writes.
    pub critical: bool,
    pub(crate) generation: AtomicU32,
    /// The log's checkpointed offsets.
    pub cell: Arc<CheckpointCell>,
    pub(super) state: Mutex<IoState>,
}

#[derive(Debug, Default)]
pub(super) struct IoState {
    /// The newest generation in which a job failed. Jobs of that generation and of older ones are dropped.
    pub(crate) failed: Option<u32>,
    /// Segments that were written since they were last synced. The journal may have a copy of those bytes.
    pub(crate) unsynced: Vec<Arc<Segment>>,
    /// A file was created since the last sync.
    pub(crate) new_names: bool,
    /// Whether the log's directory and its `partition.metadata` are known to be durable.
    pub(crate) has_durable_identity: bool,
    pub(crate) written_offset: i64,
    /// The offset that the last sync has reached; 0 before the first.
    pub(crate) synced_offset: i64,
    pub(crate) sync: SyncState,
    /// Whether a truncation of the log has started. The offsets in syncs that were queued earlier may then refer to
    /// different records.
    is_truncated: bool,
}

impl IoState {
    /// Records that a file was created. The journal cannot make its name durable.
    pub(super) fn on_new_name(&mut self) {
        self.new_names = true;
        self.sync.tail = Tail::InSegments;
    }
}

impl LogIo {
    /// Creates the shared state for a newly opened log.
    pub fn new(partition: PartitionId, critical: bool, generation: u32, cell: Arc<CheckpointCell>) -> Arc<Self> {
        Arc::new(Self {
            partition,
            critical,
            generation: AtomicU32::new(generation),
            cell,
            state: Mutex::default(),
        })
    }

    /// Registers segments that were written before the log was opened and are not synced yet.
    pub(crate) fn adopt(&self, unsynced: Vec<Arc<Segment>>, written_offset: i64) {
        let mut state = lock(&self.state);
        state.new_names |= !unsynced.is_empty();
        state.unsynced = unsynced;
        state.written_offset = written_offset;
    }

    /// Handles the sync of a rolled segment that ends at `next_offset`.
    ///
    /// Drops the reference to the segment, which would otherwise keep its file open, and its disk space allocated, long
    /// after retention removes it.
    pub(super) fn on_roll_synced(&self, segment: &Segment, next_offset: i64) {
        // Compare by base offset, not by pointer: if a segment roll was undone, `unsynced` can hold two handles for the
        // same segment.
        let is_other = |known: &Arc<Segment>| known.base_offset() != segment.base_offset();
        let mut state = lock(&self.state);
        state.unsynced.retain(is_other);
        if !state.is_truncated {
            self.cell.advance_recovery_point(next_offset);
        }
        self.cell.rolls_outstanding.fetch_sub(1, Ordering::AcqRel);
    }

    /// Stops queued syncs from advancing the recovery point. Call it before a truncation; reloading the log afterwards
    /// queues new syncs.
    pub fn on_truncate(&self) {
        lock(&self.state).is_truncated = true;
    }

    /// Returns the offsets up to which the log is written and synced, or `None` if a job of `generation` has failed.
    pub fn progress(&self, generation: u32) -> Option<(i64, i64)> {
        let state = lock(&self.state);
        let is_alive = state.failed.is_none_or(|failed| generation > failed);
        is_alive.then_some((state.written_offset, state.synced_offset))
    }

    /// Returns the newest generation that failed, if any.
    pub fn failed_generation(&self) -> Option<u32> {
        lock(&self.state).failed
    }
}

/// A unit of work for the writer.
#[derive(Debug)]
pub(crate) enum Work {
    /// Write records at byte `position` of the segment. `next_offset` is the offset after the last record.
    Append {
        segment: Arc<Segment>,
        position: u32,
        bytes: Bytes,
        next_offset: i64,
        sync: Option<SyncKind>,
    },
    /// Write index entries at a position. `closing` marks the segment's final entries.
    Index {
        segment: Arc<Segment>,
        suffix: &'static str,
        position: u64,
        bytes: Vec<u8>,
        closing: bool,
    },
    /// Overwrite a small file that can be rebuilt and whose format detects a partial write.
    Overwrite { path: PathBuf, content: Vec<u8> },
    /// Remove a small file.
    Remove { path: PathBuf },
    /// Remove files from the log by renaming them. The deletion, which can be slow, runs in the background.
    Retire(Vec<PathBuf>),
    /// Finish a roll, after the segment's last index entries are written.
    ///
    /// If the recovery point is already at the segment's end, startup after a power failure would not check the
    /// segment, so its indexes are synced before the next segment is created. A log's first roll also calls
    /// `Inventory::claim`.
    Settle(TopicPartition, Arc<Segment>),
    /// Sync everything written so far.
    Sync(SyncKind),
    /// Release the thread that waits on this latch, once the log's earlier jobs and their syncs are done.
    Barrier(Arc<Gate>),
}

#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) log: Arc<LogIo>,
    pub(crate) generation: u32,
    pub(crate) work: Work,
}

/// A non-urgent job that runs concurrently with the writer.
#[derive(Debug)]
pub(crate) enum BackgroundJob {
    /// Make a rolled segment durable; the recovery point moves to `next_offset`.
    SyncSegment {
        log: Arc<LogIo>,
        segment: Arc<Segment>,
        next_offset: i64,
    },
    /// Retire a generation of the journal.
    CheckpointJournal,
    /// Write the manifest entries of the logs that have changed.
    WriteManifest,
    /// Remove files in this order, ignoring missing ones.
    RemoveFiles(Vec<PathBuf>),
    /// Remove a directory recursively.
    RemoveDir(PathBuf),
    /// Create the reserve file, which sets disk space aside for a startup on a full disk.
    CreateReserveFile,
    /// Delete the reserve file if the disk is completely full.
    ReleaseReserveFile,
    /// Check that the log directory's disk has not been unmounted or replaced.
    CheckAnchor(Arc<AnchoredFs>),
}

/// A one-shot latch.
#[derive(Debug, Default)]
pub struct Gate {
    open: Mutex<bool>,
    opened: Condvar,
}

impl Gate {
    pub(crate) fn open(&self) {
        *lock(&self.open) = true;
        self.opened.notify_all();
    }

    pub(crate) fn is_open(&self) -> bool {
        *lock(&self.open)
    }

    pub(crate) fn wait(&self) {
        let mut open = lock(&self.open);
        while !*open {
            open = open.wait(&self.opened);
        }
    }
}

/// Returns how many leading jobs are contiguous appends to the same segment in the same generation.
pub(super) fn run_length(jobs: &[Job]) -> usize {
    let mut expected = None;
    jobs.iter()
        .take_while(|job| match &job.work {
            Work::Append {
                segment,
                position,
                bytes,
                ..
            } => {
                let here = (Arc::as_ptr(segment), *position, job.generation);
                let follows = expected.is_none_or(|expected| expected == here);
                expected = Some((here.0, position + bytes.len() as u32, here.2));
                follows
            }
            _ => false,
        })
        .count()
}
