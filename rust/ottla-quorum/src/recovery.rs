//! Recovery of `__cluster_metadata-0`: validates every batch, computes raft indexes, and truncates a torn tail.
//!
//! Raft's index of a batch is its position in the log, counted from the newest snapshot (whose header has its index) or
//! from the start. The rules:
//!
//! - An invalid batch in the last segment, at or above the recovery point, was never acknowledged and is truncated.
//!   Without a recovery point, as in a log from another program, only a provably torn write is truncated.
//! - An invalid batch anywhere else, a log that ends below the recovery point, or a gap between snapshot and log is an
//!   error.
//! - If the newest snapshot is corrupt, the previous one is used, provided that the log still has everything after it.
//! - A gap between segments below the newest snapshot is left by an interrupted deletion. The older part is dropped.
//! - A gap between segments at or above the recovery point is left by an interrupted truncation, because the writer
//!   lowers the recovery point before it removes segments from the end. The newer part is dropped.
//! - A log that does not match the newest snapshot while the recovery point is 0 is left by an interrupted snapshot
//!   installation, which first sets the recovery point to 0. The log is dropped.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ottla_log::corruption::{self, Verdict};
use ottla_log::fs::{LogFs, OpenMode};
use ottla_record::batch::BatchView;

use crate::entry;
use crate::error::QuorumError;
use crate::log::{read_recovery_point, segment_file_name, segment_of_file_name};
use crate::snapshot::{self, SnapshotId, SnapshotMeta};
use crate::state::VoterState;
use crate::table::{Base, Row, Segment, Table};
use crate::types::QuorumConfig;
use crate::voters::{self, ANY_DIRECTORY, Voter, VoterHistory};

/// What recovery found and repaired.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The number of bytes truncated from a torn tail.
    pub torn_bytes: u64,
    /// Snapshots that were unreadable and not needed.
    pub corrupt_snapshots: Vec<String>,
    /// The number of batches read from the log.
    pub batches_read: usize,
}

/// The state that recovery read from a metadata log directory.
pub(crate) struct Recovered {
    pub state: Option<VoterState>,
    pub table: Table,
    pub snapshots: Vec<SnapshotId>,
    pub newest: Option<(SnapshotMeta, Vec<Bytes>)>,
    pub history: VoterHistory,
    pub recovery_point: Option<i64>,
    pub report: RecoveryReport,
}

impl Recovered {
    /// Applies the configured voters. A node with static voters rejects a log that has a different voter set, because
    /// the node could otherwise commit without that log's quorum.
    ///
    /// # Errors
    /// `InvalidConfig`.
    pub fn of_quorum(mut self, config: &QuorumConfig) -> Result<Self, QuorumError> {
        self.history.configured = config.voters.iter().copied().map(Voter::configured).collect();
        let found = voters::node_ids(self.history.latest());
        let is_same = found.len() == config.voters.len() && found.iter().all(|id| config.voters.contains(id));
        if config.directory_id == ANY_DIRECTORY && !is_same {
            let reason = format!(
                "the metadata log belongs to a cluster with the voters {found:?}: set controller.quorum.voters"
            );
            return Err(QuorumError::InvalidConfig { reason });
        }
        Ok(self)
    }
}

struct Recovery<'a> {
    fs: &'a dyn LogFs,
    dir: &'a Path,
    cached_bytes: usize,
    /// The recovery point, or 0 if there is none and nothing is known to be synced.
    synced_end: i64,
    /// The epoch of the batch that ends at the recovery point, if it is known.
    synced_epoch: Option<i32>,
    /// Another program wrote the log: there is no recovery point.
    is_foreign: bool,
    replacing: bool,
    /// The end offset of the newest snapshot.
    snapshot_end: i64,
    history: VoterHistory,
    table: Table,
    report: RecoveryReport,
}

fn corrupt(file: String, position: u64, reason: String) -> QuorumError {
    QuorumError::Corrupt { file, position, reason }
}

/// Reads the directory, creating it if absent, and repairs the effects of a crash. Blocking.
///
/// # Errors
/// `Corrupt` for any state that a crash cannot explain; `Storage`.
pub(crate) fn recover(fs: &dyn LogFs, dir: &Path, cached_bytes: usize) -> Result<Recovered, QuorumError> {
    let storage = QuorumError::storage;
    fs.create_dir_all(dir).map_err(storage("creating the directory"))?;
    let mut snapshots = Vec::new();
    let mut segments = Vec::new();
    for name in fs.read_dir(dir).map_err(storage("listing the directory"))? {
        let extension = Path::new(&name.name)
            .extension()
            .and_then(|extension| extension.to_str());
        if matches!(extension, Some("part" | "tmp")) {
            fs.remove_file(&dir.join(&name.name))
                .map_err(storage("removing an unfinished file"))?;
        } else if let Some(id) = SnapshotId::from_file_name(&name.name) {
            snapshots.push(id);
        } else if let Some(base_offset) = segment_of_file_name(&name.name) {
            segments.push(base_offset);
        }
    }
    snapshots.sort_unstable();
    segments.sort_unstable();
    let recorded = read_recovery_point(fs, dir)?;
    let recovery_point = recorded.map(|point| point.offset);
    if recovery_point.is_none() {
        // The directory may be new, and its files are not durable until the parent directory is synced.
        let parent = dir
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        fs.sync_dir(parent).map_err(storage("syncing the log directory"))?;
    }
    let mut recovery = Recovery {
        fs,
        dir,
        cached_bytes,
        synced_end: recovery_point.unwrap_or(0),
        synced_epoch: recorded.and_then(|point| point.epoch),
        is_foreign: recovery_point.is_none(),
        replacing: recovery_point == Some(0) && !snapshots.is_empty(),
        snapshot_end: 0,
        history: VoterHistory::default(),
        table: Table::default(),
        report: RecoveryReport::default(),
    };
    let (newest, unreadable) = recovery.load_newest_snapshot(&mut snapshots)?;
    if let Some((meta, _)) = &newest {
        recovery.snapshot_end = meta.id.end_offset;
        recovery.history.reset(meta.id.end_offset, meta.kraft.voters());
    }
    recovery.scan(&segments)?;
    recovery.join(newest.as_ref().map(|(meta, _)| meta), unreadable.as_ref())?;
    if let Some((id, error)) = unreadable {
        fs.remove_file(&dir.join(id.file_name()))
            .map_err(storage("removing a corrupt snapshot"))?;
        recovery.report.corrupt_snapshots.push(error.to_string());
    }
    let state = VoterState::read(fs, dir)?;
    Ok(Recovered {
        state,
        table: recovery.table,
        snapshots,
        newest,
        history: recovery.history,
        recovery_point,
        report: recovery.report,
    })
}

type Loaded = Option<(SnapshotMeta, Vec<Bytes>)>;

impl Recovery<'_> {
    /// Loads the newest readable snapshot. If a newer snapshot is unreadable, also returns its id and error. Fails if
    /// the two newest snapshots are both unreadable.
    fn load_newest_snapshot(
        &mut self,
        snapshots: &mut Vec<SnapshotId>,
    ) -> Result<(Loaded, Option<(SnapshotId, QuorumError)>), QuorumError> {
        let mut unreadable = None;
        while let Some(id) = snapshots.last().copied() {
            let bytes = self
                .fs
                .read(&self.dir.join(id.file_name()))
                .map_err(QuorumError::storage("reading a snapshot"))?;
            match snapshot::decode(id, &Bytes::from(bytes)) {
                Ok(loaded) => return Ok((Some(loaded), unreadable)),
                Err(error) if unreadable.is_none() => {
                    unreadable = Some((id, error));
                    snapshots.pop();
                }
                Err(error) => return Err(error),
            }
        }
        Ok((None, unreadable))
    }

    fn scan(&mut self, segments: &[i64]) -> Result<(), QuorumError> {
        let snapshot_end = self.snapshot_end;
        for (at, base_offset) in segments.iter().copied().enumerate() {
            if at == 0 {
                self.table.base.end_offset = base_offset;
            } else if base_offset != self.table.end_offset() {
                if base_offset > snapshot_end && self.table.end_offset() >= self.synced_end {
                    return self.drop_segments(&segments[at..]);
                }
                if base_offset > snapshot_end && !self.replacing {
                    let reason = format!("the segment before it ends at offset {}", self.table.end_offset());
                    return Err(corrupt(segment_file_name(base_offset), 0, reason));
                }
                self.drop_log(Base {
                    end_offset: base_offset,
                    ..Base::default()
                })?;
            }
            self.scan_segment(base_offset, at + 1 == segments.len())?;
        }
        Ok(())
    }

    fn drop_segments(&mut self, segments: &[i64]) -> Result<(), QuorumError> {
        for base_offset in segments {
            let path = self.path(*base_offset);
            let storage = QuorumError::storage;
            self.report.torn_bytes += self.fs.file_size_bytes(&path).map_err(storage("listing the log"))?;
            self.fs.remove_file(&path).map_err(storage("removing a segment"))?;
        }
        self.fs
            .sync_dir(self.dir)
            .map_err(QuorumError::storage("syncing the directory"))
    }

    fn path(&self, base_offset: i64) -> PathBuf {
        self.dir.join(segment_file_name(base_offset))
    }

    fn scan_segment(&mut self, base_offset: i64, last: bool) -> Result<(), QuorumError> {
        let content = Bytes::from(
            self.fs
                .read(&self.path(base_offset))
                .map_err(QuorumError::storage("reading the log"))?,
        );
        let mut position = 0;
        while position < content.len() {
            let end_offset = self.table.end_offset();
            let (row, size) = match self.check_batch(&content, position, base_offset) {
                Ok(found) => found,
                Err(reason) if last && end_offset >= self.synced_end => {
                    let position = position as u64;
                    if self.is_foreign
                        && let Verdict::Corrupt(why) = self.classify(base_offset, &content, position)?
                    {
                        let reason = format!("{reason}; {why}");
                        return Err(corrupt(segment_file_name(base_offset), position, reason));
                    }
                    return self.cut(base_offset, position, content.len() as u64);
                }
                Err(reason) => return Err(corrupt(segment_file_name(base_offset), position as u64, reason)),
            };
            // Copy the batch, because a slice would keep the whole segment in memory while the batch is cached.
            let batch = Bytes::copy_from_slice(&content[position..position + size]);
            if end_offset >= self.snapshot_end && BatchView::parse(&batch).is_ok_and(|view| view.is_control()) {
                self.history.on_control_batch(row.end_offset, &batch);
            }
            self.table.push(row, batch, self.cached_bytes);
            self.report.batches_read += 1;
            position += size;
        }
        self.table.segments.push_back(Segment {
            base_offset,
            size_bytes: position as u64,
        });
        Ok(())
    }

    /// Decides whether invalid bytes in a log that another program wrote are a torn write or corruption. Such a log has
    /// no recovery point, so only the bytes themselves can show that the write was torn.
    fn classify(&self, base_offset: i64, content: &Bytes, position: u64) -> Result<Verdict, QuorumError> {
        if BatchView::parse(&content[position as usize..]).is_ok_and(|batch| batch.verify_crc().is_ok()) {
            return Ok(Verdict::Corrupt("its checksum is good".to_owned()));
        }
        let next_offset = self.table.end_offset();
        let file = self.fs.open(&self.path(base_offset), OpenMode::Read);
        file.and_then(|file| corruption::classify(&*file, position, content.len() as u64, next_offset, true, &|_| ()))
            .map_err(QuorumError::storage("reading the log"))
    }

    fn check_batch(&self, content: &Bytes, position: usize, segment: i64) -> Result<(Row, usize), String> {
        let view = BatchView::parse(&content[position..]).map_err(|error| error.to_string())?;
        entry::check(&view).map_err(|error| error.to_string())?;
        let expected = self.table.end_offset();
        if view.base_offset() != expected {
            return Err(format!("base offset {}, expected {expected}", view.base_offset()));
        }
        let epoch = view.partition_leader_epoch();
        let before = self.table.rows.back().map_or(0, |row| row.epoch);
        if epoch < before {
            return Err(format!("epoch {epoch} after epoch {before}"));
        }
        if let Some(synced) = self
            .synced_epoch
            .filter(|synced| view.next_offset() == self.synced_end && *synced != epoch)
        {
            return Err(format!("epoch {epoch}, expected {synced}"));
        }
        let size_bytes = view.size_bytes();
        let row = Row {
            end_offset: view.next_offset(),
            epoch,
            segment,
            position: position as u64,
            size_bytes,
        };
        Ok((row, size_bytes))
    }

    fn cut(&mut self, base_offset: i64, position: u64, size_bytes: u64) -> Result<(), QuorumError> {
        let cut = || {
            let file = self.fs.open(&self.path(base_offset), OpenMode::ReadWrite)?;
            file.truncate(position)?;
            file.sync_data()
        };
        cut().map_err(QuorumError::storage("truncating a torn tail"))?;
        self.report.torn_bytes += size_bytes - position;
        self.table.segments.push_back(Segment {
            base_offset,
            size_bytes: position,
        });
        Ok(())
    }

    /// Combines the snapshot and the log, and computes the raft indexes.
    fn join(
        &mut self,
        newest: Option<&SnapshotMeta>,
        unreadable: Option<&(SnapshotId, QuorumError)>,
    ) -> Result<(), QuorumError> {
        if let Some((id, error)) = unreadable
            && self.table.end_offset() < id.end_offset
        {
            let QuorumError::Corrupt { file, position, reason } = error else {
                return Err(corrupt(id.file_name(), 0, error.to_string()));
            };
            return Err(corrupt(file.clone(), *position, reason.clone()));
        }
        match newest {
            Some(meta) => self.join_snapshot(meta)?,
            None if self.table.base.end_offset > 0 => return Err(self.gap(0)),
            None => {}
        }
        let end_offset = self.table.end_offset();
        if end_offset < self.synced_end {
            let (file, position) = self.table.segments.back().map_or_else(
                || (segment_file_name(end_offset), 0),
                |segment| (segment_file_name(segment.base_offset), segment.size_bytes),
            );
            let reason = format!(
                "the log ends at offset {end_offset}, but was synced up to {}",
                self.synced_end
            );
            return Err(corrupt(file, position, reason));
        }
        Ok(())
    }

    fn gap(&self, from: i64) -> QuorumError {
        let file = segment_file_name(self.table.base.end_offset);
        corrupt(
            file,
            0,
            format!("no snapshot or segment has the records from offset {from}"),
        )
    }

    fn join_snapshot(&mut self, meta: &SnapshotMeta) -> Result<(), QuorumError> {
        let end_offset = meta.id.end_offset;
        let base = Base {
            index: meta.index,
            end_offset,
            epoch: meta.id.epoch,
        };
        let log_start = self.table.base.end_offset;
        if self.table.segments.is_empty() || log_start == end_offset {
            self.table.base = base;
            return Ok(());
        }
        match self.table.index_ending_at(end_offset) {
            Some(count) if self.table.epoch(count) == Some(meta.id.epoch) => {
                // Indexes were counted from 0 so far. Shift them to match the snapshot, whose end is `count` batches
                // after the log's start.
                self.table.base.index = meta.index.checked_sub(count).ok_or_else(|| {
                    let reason = format!("index {} in the header, {count} batches before its end", meta.index);
                    corrupt(meta.id.file_name(), 0, reason)
                })?;
                if log_start > 0 {
                    // Raft needs the epoch of the entry before its first one. That entry was deleted, so hide the first
                    // batch from raft and use it as the preceding entry.
                    self.table.start_after_first();
                }
                Ok(())
            }
            _ if self.replacing => self.drop_log(base),
            _ if log_start > end_offset => Err(self.gap(end_offset)),
            _ => {
                let reason = format!(
                    "the log ({log_start} to {}) does not contain its end",
                    self.table.end_offset()
                );
                Err(corrupt(meta.id.file_name(), 0, reason))
            }
        }
    }

    fn drop_log(&mut self, base: Base) -> Result<(), QuorumError> {
        for segment in std::mem::take(&mut self.table.segments) {
            self.fs
                .remove_file(&self.path(segment.base_offset))
                .map_err(QuorumError::storage("removing a replaced segment"))?;
        }
        self.fs
            .sync_dir(self.dir)
            .map_err(QuorumError::storage("syncing the directory"))?;
        self.history.truncate(self.snapshot_end);
        self.table = Table {
            base,
            rows: VecDeque::new(),
            ..Table::default()
        };
        Ok(())
    }
}
