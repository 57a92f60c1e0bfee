//! The writer of `__cluster_metadata-0`. It runs jobs in order, and reports each only when all of it is durable.
//!
//! It runs outside the event loop, without the GIL. [`crate::store`] has already assigned the file positions, so a job
//! that hit a full disk can be retried. After a failed sync the disk's contents are unknown, and the writer rejects all
//! jobs until the directory is recovered again.
//!
//! In addition to Kafka's files, the directory has `recovery-point`: the offset below which everything was synced. It
//! is synced after the log, and before anything is acknowledged. Invalid data below it is corruption, and the node must
//! not use the log. Invalid data above it may be a torn, unacknowledged write, and is truncated.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ottla_log::fs::{LogFile, LogFs, OpenMode};
use ottla_record::batch::BatchHeader;

use crate::error::QuorumError;
use crate::snapshot::{self, SnapshotId, SnapshotMeta};
use crate::state::VoterState;

/// The file that records the offset up to which the segments were synced.
pub const RECOVERY_POINT_FILE: &str = "recovery-point";
/// `writev` takes at most 1024 buffers (`IOV_MAX`).
const BUFFERS_PER_WRITE: usize = 512;

/// Returns the name of the segment that starts at this offset.
pub fn segment_file_name(base_offset: i64) -> String {
    format!("{base_offset:020}.log")
}

/// Parses the base offset from a segment's file name.
pub(crate) fn segment_of_file_name(name: &str) -> Option<i64> {
    let digits = name.strip_suffix(".log")?;
    if digits.len() == 20 { digits.parse().ok() } else { None }
}

/// One operation of a job.
#[derive(Debug, Clone)]
pub(crate) enum Op {
    VoterState(VoterState),
    /// Truncate `segment` at `position` and remove later segments; the log then ends at `end_offset`.
    Truncate {
        segment: i64,
        position: u64,
        end_offset: i64,
        removed: Vec<i64>,
    },
    /// Write batches one after another; the log then ends at `end_offset`.
    Append {
        segment: i64,
        position: u64,
        batches: Vec<Bytes>,
        end_offset: i64,
    },
    WriteSnapshot {
        meta: SnapshotMeta,
        records: Vec<Bytes>,
    },
    LoadSnapshot(SnapshotId),
    /// Another voter's snapshot replaces the log.
    InstallSnapshot {
        id: SnapshotId,
        file: Bytes,
        segments: Vec<i64>,
        snapshots: Vec<SnapshotId>,
    },
    Delete {
        segments: Vec<i64>,
        snapshots: Vec<SnapshotId>,
    },
}

/// A list of disk operations for [`LogWriter::run`] to execute in order.
#[derive(Debug, Clone)]
pub struct PersistJob {
    pub(crate) ops: Vec<Op>,
}

/// The result of a completed job.
#[derive(Debug, Default)]
pub struct JobDone {
    pub(crate) loaded: Option<(SnapshotId, Bytes)>,
}

/// The content of `recovery-point`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RecoveryPoint {
    pub offset: i64,
    /// The epoch of the batch that ends at the offset, if it is known. No checksum of the batch covers it, and a voter
    /// whose last epoch is too high would win an election with a log that lacks committed records.
    pub epoch: Option<i32>,
}

impl RecoveryPoint {
    /// Encodes `offset i64, epoch i32` and their CRC-32C.
    fn encode(self) -> Vec<u8> {
        let fields = [&self.offset.to_be_bytes()[..], &self.epoch.unwrap_or(-1).to_be_bytes()].concat();
        [&fields[..], &crc32c::crc32c(&fields).to_be_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (offset, rest) = bytes.split_first_chunk()?;
        let (offset, epoch) = (i64::from_be_bytes(*offset), i32::from_be_bytes(*rest.first_chunk()?));
        let epoch = (epoch >= 0).then_some(epoch);
        Some(Self { offset, epoch }).filter(|point| point.encode() == bytes)
    }
}

/// Reads `recovery-point`. Returns `None` if it is missing or corrupt.
pub(crate) fn read_recovery_point(fs: &dyn LogFs, dir: &Path) -> Result<Option<RecoveryPoint>, QuorumError> {
    match fs.read(&dir.join(RECOVERY_POINT_FILE)) {
        Ok(bytes) => Ok(RecoveryPoint::decode(&bytes)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(QuorumError::storage("reading the recovery point")(error)),
    }
}

/// The log writer. There is one per directory.
#[derive(Debug)]
pub struct LogWriter {
    fs: Arc<dyn LogFs>,
    dir: PathBuf,
    voters: Vec<i32>,
    active: Option<(i64, Arc<dyn LogFile>)>,
    unsynced: bool,
    names_unsynced: bool,
    recovery_file: Arc<dyn LogFile>,
    recovery_point: i64,
    /// The end offset and the epoch of the last batch, unless the log was truncated or replaced since.
    last_batch: Option<(i64, i32)>,
    failed: Option<String>,
}

impl LogWriter {
    /// Creates a writer for a recovered directory whose log ends at `end_offset` in `last_epoch`, and was synced up to
    /// `known`.
    pub(crate) fn new(
        fs: Arc<dyn LogFs>,
        dir: &Path,
        voters: Vec<i32>,
        (end_offset, last_epoch): (i64, Option<i32>),
        known: Option<i64>,
        last_segment: Option<i64>,
    ) -> Result<Self, QuorumError> {
        let recovery_file = fs
            .open(&dir.join(RECOVERY_POINT_FILE), OpenMode::Create)
            .map_err(QuorumError::storage("opening the recovery point"))?;
        let mut writer = Self {
            fs,
            dir: dir.to_path_buf(),
            voters,
            active: None,
            unsynced: false,
            names_unsynced: false,
            recovery_file,
            recovery_point: known.unwrap_or(-1),
            last_batch: last_epoch.map(|epoch| (end_offset, epoch)),
            failed: None,
        };
        if known != Some(end_offset) {
            // A crashed process may have left the log's tail only in the page cache. Sync it, because raft will treat
            // it as persisted.
            if let Some(segment) = last_segment {
                writer.open(segment, false)?;
                writer.unsynced = true;
            }
            writer.names_unsynced = true;
            writer.sync()?;
            writer.set_recovery_point(end_offset)?;
        }
        Ok(writer)
    }

    /// Runs a job, and blocks until all of it is durable. Jobs must not run concurrently.
    ///
    /// # Errors
    /// `NoSpace`: retry the same job later. `Storage`: reopen the quorum. `Failed`: an earlier job failed.
    pub fn run(&mut self, job: &PersistJob) -> Result<JobDone, QuorumError> {
        if let Some(reason) = &self.failed {
            return Err(QuorumError::Failed { reason: reason.clone() });
        }
        let result = self.run_ops(job);
        if let Err(error) = &result
            && !error.is_no_space()
        {
            self.failed = Some(error.to_string());
        }
        result
    }

    fn run_ops(&mut self, job: &PersistJob) -> Result<JobDone, QuorumError> {
        let mut done = JobDone::default();
        let mut end_offset = None;
        for op in &job.ops {
            match op {
                Op::VoterState(state) => state.write(&*self.fs, &self.dir, &self.voters)?,
                Op::Truncate {
                    segment,
                    position,
                    end_offset: end,
                    removed,
                } => {
                    self.last_batch = None;
                    self.truncate(*segment, *position, *end, removed)?;
                    end_offset = Some(*end);
                }
                Op::Append {
                    segment,
                    position,
                    batches,
                    end_offset: end,
                } => {
                    self.append(*segment, *position, batches)?;
                    let last = batches.last().and_then(|batch| BatchHeader::parse(batch).ok());
                    self.last_batch = last.map(|header| (*end, header.partition_leader_epoch()));
                    end_offset = Some(*end);
                }
                Op::WriteSnapshot { meta, records } => {
                    // Sync first, so that recovery can treat a log that ends before this snapshot as data loss.
                    self.sync()?;
                    self.set_recovery_point(self.recovery_point.max(meta.id.end_offset))?;
                    let bytes = snapshot::encode(meta, records);
                    snapshot::write(&*self.fs, &self.dir, meta.id, &bytes)?;
                }
                Op::LoadSnapshot(id) => {
                    let bytes = self
                        .fs
                        .read(&self.dir.join(id.file_name()))
                        .map_err(QuorumError::storage("reading a snapshot"))?;
                    done.loaded = Some((*id, Bytes::from(bytes)));
                }
                Op::InstallSnapshot {
                    id,
                    file,
                    segments,
                    snapshots,
                } => {
                    // The log is being discarded: from here on it may be missing, or not match the newest snapshot.
                    self.last_batch = None;
                    self.set_recovery_point(0)?;
                    snapshot::write(&*self.fs, &self.dir, *id, file)?;
                    self.delete(segments, snapshots)?;
                    self.sync()?;
                    end_offset = Some(id.end_offset);
                }
                Op::Delete { segments, snapshots } => self.delete(segments, snapshots)?,
            }
        }
        self.sync()?;
        if let Some(end_offset) = end_offset {
            // If it lagged, a voter could take the loss of acknowledged batches for a torn write, and vote without them.
            self.set_recovery_point(end_offset)?;
        }
        Ok(done)
    }

    fn open(&mut self, segment: i64, create: bool) -> Result<Arc<dyn LogFile>, QuorumError> {
        if let Some((open, file)) = &self.active
            && *open == segment
        {
            return Ok(Arc::clone(file));
        }
        // A later segment must never be durable before an earlier one: recovery treats an invalid batch in any segment
        // but the last as corruption.
        self.sync()?;
        let mode = if create { OpenMode::Create } else { OpenMode::ReadWrite };
        let file = self
            .fs
            .open(&self.dir.join(segment_file_name(segment)), mode)
            .map_err(QuorumError::storage("opening a segment"))?;
        self.names_unsynced |= create;
        self.active = Some((segment, Arc::clone(&file)));
        Ok(file)
    }

    fn append(&mut self, segment: i64, position: u64, batches: &[Bytes]) -> Result<(), QuorumError> {
        let file = self.open(segment, position == 0)?;
        self.unsynced = true;
        let mut at = position;
        for group in batches.chunks(BUFFERS_PER_WRITE) {
            let buffers: Vec<IoSlice<'_>> = group.iter().map(|batch| IoSlice::new(batch)).collect();
            if let Err(error) = file.write_all_at(&buffers, at) {
                let error = QuorumError::storage("writing the log")(error);
                if error.is_no_space() {
                    // Roll back the partial write, so that other logs can use the space.
                    file.truncate(position)
                        .map_err(QuorumError::storage("truncating a partial write"))?;
                }
                return Err(error);
            }
            at += group.iter().map(|batch| batch.len() as u64).sum::<u64>();
        }
        Ok(())
    }

    fn truncate(&mut self, segment: i64, position: u64, end: i64, removed: &[i64]) -> Result<(), QuorumError> {
        if end < self.recovery_point {
            self.set_recovery_point(end)?;
        }
        // Remove the newest segments first, so that a crash leaves no gap in the log.
        for segment in removed.iter().copied() {
            self.remove(&segment_file_name(segment))?;
            if self.active.as_ref().is_some_and(|(open, _)| *open == segment) {
                self.active = None;
                self.unsynced = false;
            }
        }
        if !removed.is_empty() {
            self.fs
                .sync_dir(&self.dir)
                .map_err(QuorumError::storage("syncing the directory"))?;
        }
        let file = self.open(segment, false)?;
        file.truncate(position)
            .map_err(QuorumError::storage("truncating the log"))?;
        // Sync the truncation before appending: new bytes followed by old ones would look like corruption.
        self.unsynced = true;
        self.sync()
    }

    fn delete(&mut self, segments: &[i64], snapshots: &[SnapshotId]) -> Result<(), QuorumError> {
        for segment in segments.iter().copied() {
            if self.active.as_ref().is_some_and(|(open, _)| *open == segment) {
                self.active = None;
                self.unsynced = false;
            }
            self.remove(&segment_file_name(segment))?;
        }
        for id in snapshots {
            self.remove(&id.file_name())?;
        }
        self.names_unsynced = true;
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), QuorumError> {
        match self.fs.remove_file(&self.dir.join(name)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(QuorumError::storage("removing a file of the log")(error))
            }
            _ => Ok(()),
        }
    }

    fn sync(&mut self) -> Result<(), QuorumError> {
        // ENOSPC from a sync means a lost write, like any other sync error, and must not be retried.
        let lost = |doing| move |source| QuorumError::Storage { doing, source };
        if let (true, Some((_, file))) = (self.unsynced, &self.active) {
            file.sync_data().map_err(lost("syncing the log"))?;
        }
        self.unsynced = false;
        if self.names_unsynced {
            self.fs.sync_dir(&self.dir).map_err(lost("syncing the directory"))?;
            self.names_unsynced = false;
        }
        Ok(())
    }

    fn set_recovery_point(&mut self, offset: i64) -> Result<(), QuorumError> {
        let doing = "writing the recovery point";
        let epoch = self
            .last_batch
            .filter(|(end, _)| *end == offset)
            .map(|(_, epoch)| epoch);
        let bytes = RecoveryPoint { offset, epoch }.encode();
        self.recovery_file
            .write_all_at(&[IoSlice::new(&bytes)], 0)
            .map_err(QuorumError::storage(doing))?;
        self.recovery_point = offset;
        self.recovery_file
            .sync_data()
            .map_err(|source| QuorumError::Storage { doing, source })
    }

    /// Ends the use of the log. Blocking.
    ///
    /// # Errors
    /// `Storage`, or `Failed` if an earlier job failed.
    pub fn close(&mut self) -> Result<(), QuorumError> {
        if let Some(reason) = &self.failed {
            return Err(QuorumError::Failed { reason: reason.clone() });
        }
        self.sync()
    }
}
