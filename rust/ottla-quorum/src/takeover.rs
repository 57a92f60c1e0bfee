//! Taking over the metadata logs of an Apache Kafka quorum (see `docs/decisions/kafka-takeover.md`).
//!
//! Kafka's voters have different snapshots, so counting batches would give them different raft indexes. Each voter
//! therefore replaces its whole log by one snapshot, whose index orders the logs as Kafka's elections do: by epoch,
//! then by end offset. Raft treats a snapshot as committed, although the end of the log may not have been. So the first
//! leader must have the most recent log of all voters, not only of a majority. That leader sends its snapshot to the
//! other voters.

use std::path::Path;

use bytes::Bytes;
use ottla_log::fs::LogFs;
use ottla_record::batch::Batches;
use raft::eraftpb::{Message, MessageType};

use crate::entry;
use crate::error::QuorumError;
use crate::log::{segment_file_name, segment_of_file_name};
use crate::message::node_id;
use crate::node::Quorum;
use crate::snapshot::{self, KraftRecords, SnapshotId, SnapshotMeta};
use crate::voters::Voter;

/// The low bits of a takeover snapshot's index hold its end offset, and the high bits its epoch.
const OFFSET_BITS: u32 = 40;

/// Returns the raft index of the snapshot that replaces a log ending at `id`, or `None` if `id` is out of range.
fn takeover_index(id: SnapshotId) -> Option<u64> {
    let fits = (1..1 << (62 - OFFSET_BITS)).contains(&id.epoch) && (1..1 << OFFSET_BITS).contains(&id.end_offset);
    fits.then_some((id.epoch as u64) << OFFSET_BITS | id.end_offset as u64)
}

/// The content of a metadata log, committed or not.
#[derive(Debug)]
pub struct StoredLog {
    /// The end offset and the last epoch.
    pub end: SnapshotId,
    /// The metadata records of the newest snapshot, followed by those of the log after it.
    pub records: Vec<Bytes>,
    /// Why reading stopped before the end of the files, if it did.
    pub defect: Option<QuorumError>,
    timestamp_ms: i64,
    kraft: KraftRecords,
    segments: Vec<i64>,
    snapshots: Vec<SnapshotId>,
}

impl StoredLog {
    /// Reads a directory without changing it. Blocking.
    ///
    /// # Errors
    /// `Storage`.
    pub fn read(fs: &dyn LogFs, dir: &Path) -> Result<Self, QuorumError> {
        let entries = fs
            .read_dir(dir)
            .map_err(QuorumError::storage("listing the directory"))?;
        let names = || entries.iter().map(|entry| entry.name.as_str());
        let mut log = Self {
            end: SnapshotId {
                end_offset: 0,
                epoch: 0,
            },
            records: Vec::new(),
            defect: None,
            timestamp_ms: 0,
            kraft: KraftRecords::default(),
            segments: names().filter_map(segment_of_file_name).collect(),
            snapshots: names().filter_map(SnapshotId::from_file_name).collect(),
        };
        log.segments.sort_unstable();
        log.snapshots.sort_unstable();
        match log.read_files(fs, dir) {
            Err(defect @ QuorumError::Corrupt { .. }) => log.defect = Some(defect),
            result => result?,
        }
        Ok(log)
    }

    fn read_files(&mut self, fs: &dyn LogFs, dir: &Path) -> Result<(), QuorumError> {
        let read = |name: &str| {
            let content = fs.read(&dir.join(name)).map(Bytes::from);
            content.map_err(QuorumError::storage("reading the metadata log"))
        };
        if let Some(&id) = self.snapshots.last() {
            let (meta, records) = snapshot::decode(id, &read(&id.file_name())?)?;
            (self.end, self.kraft, self.timestamp_ms) = (id, meta.kraft, meta.last_contained_log_timestamp_ms);
            // Skip the bootstrap snapshot (end offset 0), because the first leader copies its records into the log.
            self.records = if id.end_offset > 0 { records } else { Vec::new() };
        }
        let first = self.segments.partition_point(|base| *base <= self.end.end_offset);
        for base_offset in self.segments.clone().into_iter().skip(first.saturating_sub(1)) {
            let file = segment_file_name(base_offset);
            let content = read(&file)?;
            let mut batches = Batches::new(&content);
            loop {
                let position = batches.position() as u64;
                let corrupt = |reason: String| QuorumError::Corrupt {
                    file: file.clone(),
                    position,
                    reason,
                };
                let Some(batch) = batches.next() else { break };
                let view = batch.map_err(|error| corrupt(error.to_string()))?;
                entry::check(&view).map_err(|error| corrupt(error.to_string()))?;
                let (found, expected) = (view.base_offset(), self.end.end_offset);
                if view.next_offset() <= expected {
                    continue;
                }
                if found != expected {
                    return Err(corrupt(format!("base offset {found}, expected {expected}")));
                }
                let whole = content.slice_ref(view.bytes());
                if view.is_control() {
                    for (kind, value) in entry::control_records(&whole).map_err(|error| corrupt(error.to_string()))? {
                        self.kraft.record(kind, &value);
                    }
                } else {
                    let values = entry::values(&whole).map_err(|error| corrupt(error.to_string()))?;
                    self.records.extend(values);
                }
                self.timestamp_ms = view.max_timestamp();
                self.end = SnapshotId {
                    end_offset: view.next_offset(),
                    epoch: view.partition_leader_epoch(),
                };
            }
        }
        Ok(())
    }

    /// Returns the latest recorded voters, or `None` if they are static.
    pub fn voters(&self) -> Option<Vec<Voter>> {
        self.kraft.voters()
    }

    /// Replaces the log by a takeover snapshot of `records`, which must be the state at the log's end. Blocking. After
    /// a crash, repeat the call.
    ///
    /// # Errors
    /// `Corrupt` for a log with a `defect`, `InvalidConfig` for an empty log, `Storage`, `NoSpace`.
    pub fn take_over(self, fs: &dyn LogFs, dir: &Path, voters: Vec<i32>, records: &[Bytes]) -> Result<(), QuorumError> {
        if let Some(defect) = self.defect {
            return Err(defect);
        }
        let SnapshotId { end_offset, epoch } = self.end;
        let index = takeover_index(self.end).ok_or_else(|| QuorumError::InvalidConfig {
            reason: format!("a metadata log that ends at offset {end_offset} in epoch {epoch} cannot be taken over"),
        })?;
        let meta = SnapshotMeta {
            id: self.end,
            index,
            voters,
            last_contained_log_timestamp_ms: self.timestamp_ms,
            kraft: self.kraft,
        };
        snapshot::write(fs, dir, meta.id, &snapshot::encode(&meta, records))?;
        let older = self.snapshots.iter().filter(|id| **id != meta.id);
        let segments = self.segments.iter().map(|base_offset| segment_file_name(*base_offset));
        for name in older.map(|id| id.file_name()).chain(segments) {
            fs.remove_file(&dir.join(name))
                .map_err(QuorumError::storage("removing a replaced file"))?;
        }
        fs.sync_dir(dir).map_err(QuorumError::storage("syncing the directory"))
    }
}

impl Quorum {
    /// Returns whether to ignore a granted pre-vote. While this node's log is only a takeover snapshot, it needs a
    /// pre-vote from every voter. Each pre-vote proves that the granting voter's log is not more recent than this
    /// node's.
    pub(crate) fn awaits_all_voters(&mut self, message: &Message) -> bool {
        if message.get_msg_type() != MessageType::MsgRequestPreVoteResponse || message.reject {
            return false;
        }
        let table = self.raft.store().table();
        let end = SnapshotId {
            end_offset: table.end_offset(),
            epoch: table.base.epoch,
        };
        if !table.rows.is_empty() || takeover_index(end) != Some(table.base.index) {
            return false;
        }
        self.takeover_grants.extend([self.own_id, node_id(message.from)]);
        let has_granted = |voter: &Voter| self.takeover_grants.contains(&voter.node_id);
        !self.voters().iter().all(has_granted)
    }
}
