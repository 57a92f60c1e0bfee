//! Argument and result types of `Partition` methods.

use std::io;
use std::sync::Arc;

use ottla_log::fs::LogFile;
use ottla_log::readers::Readers;

/// The result of an append.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Appended {
    /// Offset of the first record.
    pub base_offset: i64,
    /// Offset of the last record; acknowledge when the high watermark is above it.
    pub last_offset: i64,
    /// The broker's time if the topic uses `LogAppendTime`, else -1.
    pub log_append_time_ms: i64,
    /// The log start offset.
    pub log_start_offset: i64,
    /// The batch was already in the log, and these are its original offsets.
    pub duplicate: bool,
    /// The log's generation at the time of the append. `append_state` uses it to detect that the append was lost.
    pub generation: u32,
    /// The leader epoch at the time of the append.
    pub leader_epoch: i32,
}

/// The leader epoch and end offset that a partition's only writer expects the log to have when it appends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogEnd {
    /// The leader epoch that the writer expects.
    pub leader_epoch: i32,
    /// The offset that the next record gets.
    pub offset: i64,
}

/// The state of an append.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendState {
    /// Not written yet.
    Pending,
    /// In this broker's file (what `acks=1` waits for), not yet below the high watermark.
    Written,
    /// Below the high watermark.
    Committed,
    /// Lost to a failed write. Respond with `KAFKA_STORAGE_ERROR` (56), and the client retries.
    Failed,
    /// The outcome is unknown, because this broker lost leadership after the append (even if it has since regained
    /// leadership). Respond with `NOT_LEADER_OR_FOLLOWER` (6).
    Deposed,
}

/// The tail of a log that was lost to a failed write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LostTail {
    /// Records from this offset on were lost. The offsets may have been reused since.
    pub offset: i64,
    /// The log went through recovery, which may have restored appends that were reported as failed. The writer must
    /// reread the log.
    pub is_reloaded: bool,
}

/// A range of a segment file, ready for `sendfile`.
#[derive(Clone, Debug)]
pub struct FileSlice {
    /// The segment file, which stays open while this slice exists.
    pub file: Arc<dyn LogFile>,
    /// Where the range starts, in bytes.
    pub position: u64,
    /// The length of the range in bytes.
    pub len: usize,
    /// The threads that read the range if it is not in memory.
    pub readers: Arc<Readers>,
}

/// An aborted transaction that overlaps a read (KIP-98).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AbortedTxn {
    /// The producer.
    pub producer_id: i64,
    /// First offset of the transaction.
    pub first_offset: i64,
}

/// The point where a follower's or consumer's log diverges from the leader's (KIP-595).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EpochEndOffset {
    /// The epoch; -1 if unknown.
    pub leader_epoch: i32,
    /// The offset after the epoch's last record; -1 if unknown.
    pub end_offset: i64,
}

/// The result of a read. As in Kafka, the last batch may be truncated at the size limit.
#[derive(Clone, Debug)]
pub struct ReadResult {
    /// The records in order, starting with the batch that contains the requested offset.
    pub slices: Vec<FileSlice>,
    /// The number of offsets that `slices` covers. If the size limit ended the read, this is an estimate from the
    /// average record size, because an exact count would have to read the file.
    pub offset_count: u64,
    /// The high watermark.
    pub high_watermark: i64,
    /// The last stable offset.
    pub last_stable_offset: i64,
    /// The log start offset.
    pub log_start_offset: i64,
    /// For `ReadCommitted`: aborted transactions that overlap, sorted by first offset.
    pub aborted: Option<Vec<AbortedTxn>>,
    /// Where the reader's log diverges. If set, `slices` is empty.
    pub diverging: Option<EpochEndOffset>,
    /// The read came from an older segment, so a long poll completes immediately, regardless of `min_bytes`.
    pub from_older_segment: bool,
}

impl ReadResult {
    /// Returns the total size of the slices in bytes.
    pub fn size_bytes(&self) -> usize {
        self.slices.iter().map(|slice| slice.len).sum()
    }

    /// Reads the records from their files. Blocking.
    ///
    /// # Errors
    /// Any I/O error from the read.
    pub fn to_bytes(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.size_bytes()];
        let mut rest = &mut bytes[..];
        for slice in &self.slices {
            let (now, later) = rest.split_at_mut(slice.len);
            slice.file.read_exact_at(now, slice.position)?;
            rest = later;
        }
        Ok(bytes)
    }
}

/// A snapshot of a partition's offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PartitionOffsets {
    /// The log start offset.
    pub log_start_offset: i64,
    /// Consumers see the records below this offset.
    pub high_watermark: i64,
    /// `ReadCommitted` consumers see the records below this offset.
    pub last_stable_offset: i64,
    /// The next offset to be assigned.
    pub log_end_offset: i64,
    /// The offset after the last record in the file.
    pub written_offset: i64,
    /// The current leader epoch; -1 before the first.
    pub leader_epoch: i32,
}

/// The changes to a partition that an I/O completion caused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[allow(clippy::struct_excessive_bools)] // independent flags
pub struct Progress {
    /// More records may be visible: wake the waiting fetches and acknowledge the committed appends.
    pub high_watermark_moved: bool,
    /// More records are written: followers can fetch them, and acks=1 appends can be acknowledged.
    pub written_moved: bool,
    /// Some appends were lost: call `append_state` for every append that is not acknowledged yet.
    pub appends_failed: bool,
    /// The log went offline. `reopen` brings it back.
    pub went_offline: bool,
}

/// The result of a lookup by timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListedOffset {
    /// The record's timestamp; -1 for the earliest and latest offsets, and if no record was found.
    pub timestamp: i64,
    /// The offset; -1 if no record was found.
    pub offset: i64,
    /// The leader epoch of the offset; -1 if unknown.
    pub leader_epoch: i32,
}

/// `ListOffsets`: the high watermark, or the last stable offset for `ReadCommitted`.
pub const LATEST_TIMESTAMP: i64 = -1;
/// `ListOffsets`: the log start offset.
pub const EARLIEST_TIMESTAMP: i64 = -2;
/// `ListOffsets`: the first record with the greatest timestamp (KIP-734).
pub const MAX_TIMESTAMP: i64 = -3;
/// `ListOffsets`: the first offset held locally (KIP-405).
pub const EARLIEST_LOCAL_TIMESTAMP: i64 = -4;
/// `ListOffsets`: the last offset in tiered storage (KIP-1005).
pub const LATEST_TIERED_TIMESTAMP: i64 = -5;
/// `ListOffsets`: the first offset not yet in tiered storage (KIP-1023).
pub const EARLIEST_PENDING_UPLOAD_TIMESTAMP: i64 = -6;
