//! Read-only copies of another cluster's partitions: the append that keeps offsets, and the source's leader epochs.
//!
//! See docs/decisions/mirroring.md.

use bytes::{Bytes, BytesMut};
use ottla_log::error::{Error, Result};
use ottla_log::fs::OpenMode;
use ottla_log::log::{GAPS_FILE, Incoming};
use ottla_log::meta::encode_uuid;
use ottla_log::producer_state::Checks;
use ottla_log::recovery::LoadContext;
use ottla_record::batch::{BatchView, MAGIC, NO_TIMESTAMP, stamp_offset_and_epoch};
use ottla_record::builder::{BatchBuilder, BatchOptions};
use ottla_record::types::TopicId;

use super::changes::lock;
use super::followers::Followers;
use super::{Appended, LogEnd, Partition, State};

/// A segment's indexes hold offsets of 31 bits, relative to the segment's base offset.
const SEGMENT_OFFSETS_MAX: i64 = i32::MAX as i64;
/// The most offsets that one append may span. A gap costs one small segment for each `SEGMENT_OFFSETS_MAX`.
const SPAN_MAX: i64 = 1 << 44;

/// The conditions and the outcome of an append to a read-only partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MirrorAppend {
    /// The leader epoch and the log end offset before the append.
    pub expected: LogEnd,
    /// The log end offset after the append.
    pub end_offset: i64,
    /// The log start offset follows the high watermark up to this offset.
    pub log_start_offset: i64,
}

impl State {
    /// Returns whether only `append_mirrored` may change the log. A promotion takes effect once both its setting and its
    /// leader epoch have arrived, in either order.
    pub(super) fn is_read_only(&self) -> bool {
        let mirror = self.log.config.mirror;
        mirror.base_epoch > 0 && mirror.promoted_epoch.is_none_or(|epoch| self.leader.epoch < epoch)
    }

    /// Like `EpochCache::end_offset_for`, for a consumer, which may have its epoch from the source cluster. Such an epoch
    /// ends where the copy ends. By the ordinary rule it would end at the log start offset, and the consumer would rewind.
    pub(super) fn consumer_epoch_end(&self, epoch: i32) -> Option<(i32, i64)> {
        let (log, mirror) = (&self.log, self.log.config.mirror);
        if !(0..mirror.base_epoch).contains(&epoch) {
            return log.epochs.end_offset_for(epoch, log.next_offset);
        }
        let is_promoted = |local: i32| mirror.promoted_epoch.is_some_and(|promoted| local >= promoted);
        let first = log.epochs.entries().iter().find(|entry| is_promoted(entry.epoch));
        Some((epoch, first.map_or(log.next_offset, |entry| entry.start_offset)))
    }

    /// Returns the result of an append that was skipped, and so counts as committed.
    pub(super) fn nothing_appended(&self) -> Appended {
        Appended {
            base_offset: -1,
            last_offset: -1,
            log_append_time_ms: NO_TIMESTAMP,
            log_start_offset: self.log_start_offset(),
            duplicate: false,
            generation: self.log.generation,
            leader_epoch: self.leader.epoch,
        }
    }

    /// Moves the log start offset with the high watermark, so that no reader sees records that the source has deleted.
    ///
    /// That ends with the promotion: the append may have been lost, and producers then get the offsets below its start.
    pub(super) fn follow_source_start(&mut self) {
        if self.source_start_offset > 0 && self.leader.is_leader && self.is_read_only() {
            let offset = self.source_start_offset.min(self.high_watermark.offset);
            self.advance_log_start_offset(offset);
            if offset == self.source_start_offset {
                self.source_start_offset = 0;
            }
        }
    }
}

impl Partition {
    pub(super) fn check_writable(&self, state: &State) -> Result<()> {
        if state.is_read_only() {
            return Err(Error::ReadOnly {
                topic_partition: self.topic_partition.clone(),
            });
        }
        Ok(())
    }

    /// Appends batches of the source cluster at their own offsets, without decompressing them. The topic's limits on
    /// size, timestamps and compression do not apply. Non-blocking.
    ///
    /// The result covers the whole log, even if nothing was appended: once it is committed, so is `end_offset`.
    ///
    /// # Errors
    /// `OffsetOutOfRange` if the log does not end at the expected offset, `CorruptBatch`, `InvalidBatch`,
    /// `PolicyViolation` if the partition is writable, `NotLeader`, `FencedLeaderEpoch`, `UnknownLeaderEpoch`,
    /// `NotEnoughReplicas`, `NoSpace`, `LogOffline`, `LogClosed`. Nothing is appended on error.
    pub fn append_mirrored(&self, records: BytesMut, append: MirrorAppend, wall_ms: i64) -> Result<Appended> {
        let MirrorAppend {
            expected, end_offset, ..
        } = append;
        let topic_partition = || self.topic_partition.clone();
        let parsed = self.parse_mirrored(records, append);
        let mut state = lock(&self.state);
        self.check_online(&state)?;
        self.check_leader(&state, expected.leader_epoch)?;
        if state.is_replaced() {
            return Err(self.not_leader());
        }
        if !state.is_read_only() {
            return Err(Error::PolicyViolation {
                topic_partition: topic_partition(),
                reason: "the topic is writable, so no more records can be copied into it",
            });
        }
        if expected.offset != state.log.next_offset {
            return Err(Error::OffsetOutOfRange {
                topic_partition: topic_partition(),
                offset: expected.offset,
                log_start_offset: state.log_start_offset(),
                log_end_offset: state.log.next_offset,
            });
        }
        let batches = parsed?;
        self.check_enough(&state, Followers::in_sync_count)?;
        if self.dir.is_full() && !batches.is_empty() {
            return Err(Error::NoSpace {
                dir: self.dir.path().display().to_string(),
                topic_partition: topic_partition(),
            });
        }
        let mut wake_writer = None;
        for batch in batches {
            let assigned = state.log.append(batch, wall_ms)?;
            wake_writer.get_or_insert(assigned.wake_writer);
        }
        state.source_start_offset = state.source_start_offset.max(append.log_start_offset.min(end_offset));
        state.follow_source_start();
        let appended = Appended {
            base_offset: expected.offset,
            last_offset: end_offset - 1,
            ..state.nothing_appended()
        };
        drop(state);
        drop(wake_writer);
        Ok(appended)
    }

    /// Validates and stamps the batches. Adds empty ones for a trailing gap, and within gaps that no segment can span.
    fn parse_mirrored(&self, mut records: BytesMut, append: MirrorAppend) -> Result<Vec<Incoming>> {
        let (LogEnd { leader_epoch, offset }, end_offset) = (append.expected, append.end_offset);
        let invalid = |offset: i64, reason: &'static str| Error::InvalidBatch {
            topic_partition: self.topic_partition.clone(),
            offset,
            reason,
        };
        if offset < 0 || end_offset < offset {
            return Err(invalid(end_offset, "the new log end offset is below the expected one"));
        }
        if end_offset - offset > SPAN_MAX {
            return Err(invalid(end_offset, "one append may span at most 2^44 offsets"));
        }
        let (mut batches, mut next_offset, size_bytes) = (Vec::new(), offset, records.len());
        let mut push = |batch: Incoming, next_offset: &mut i64| {
            while batch.last_offset - *next_offset > SEGMENT_OFFSETS_MAX {
                *next_offset = batch.base_offset.min(*next_offset + SEGMENT_OFFSETS_MAX);
                batches.push(empty_batch(*next_offset - 1, leader_epoch));
            }
            *next_offset = batch.last_offset + 1;
            batches.push(batch);
        };
        while !records.is_empty() {
            let corrupt = |reason: String| Error::CorruptBatch {
                file: format!("the copy of {} after offset {next_offset}", self.topic_partition),
                position: (size_bytes - records.len()) as u64,
                reason,
            };
            let batch = BatchView::parse(&records).map_err(|error| corrupt(error.to_string()))?;
            batch.verify_crc().map_err(|error| corrupt(error.to_string()))?;
            let base_offset = batch.base_offset();
            if let Some(reason) = fault_of(batch, next_offset, end_offset) {
                return Err(invalid(base_offset, reason));
            }
            let (last_offset, max_timestamp, size) = (batch.last_offset(), batch.max_timestamp(), batch.size_bytes());
            let mut bytes = records.split_to(size);
            stamp_offset_and_epoch(&mut bytes, base_offset, leader_epoch);
            let batch = incoming(bytes.freeze(), (base_offset, last_offset), max_timestamp, leader_epoch);
            push(batch, &mut next_offset);
        }
        if next_offset < end_offset {
            push(empty_batch(end_offset - 1, leader_epoch), &mut next_offset);
        }
        Ok(batches)
    }
}

/// Prepares the directory of a copy that was just loaded. Blocking.
///
/// A copy keeps its topic id when it is deleted and created again, so only the epochs tell an earlier one's log apart.
pub(super) fn prepare_mirror(context: &LoadContext<'_>, latest_epoch: Option<i32>, topic_id: TopicId) -> Result<()> {
    let mirror = context.config.mirror;
    if let Some(epoch) = latest_epoch.filter(|epoch| *epoch < mirror.base_epoch) {
        return Err(Error::InconsistentTopicId {
            dir: context.dir.display().to_string(),
            expected: format!("its copy since leader epoch {}", mirror.base_epoch),
            found: format!("{} in leader epoch {epoch}", encode_uuid(topic_id)),
        });
    }
    // The log creates this file at the first gap, but does not sync it.
    let (fs, path) = (&context.files.fs, context.dir.join(GAPS_FILE));
    if mirror.base_epoch > 0 && mirror.promoted_epoch.is_none() && fs.open(&path, OpenMode::Read).is_err() {
        let created = fs.open(&path, OpenMode::Create).and_then(|_| fs.sync_dir(context.dir));
        created.map_err(Error::storage("marking a log with gaps"))?;
    }
    Ok(())
}

/// Returns why a batch with a valid checksum cannot be appended between these offsets.
fn fault_of(batch: BatchView<'_>, next_offset: i64, end_offset: i64) -> Option<&'static str> {
    if batch.magic() != MAGIC {
        return Some("its format is older than v2");
    }
    let offsets = i64::from(batch.last_offset_delta()) + 1;
    if batch.is_control() || batch.is_transactional() || batch.has_producer_id() {
        Some("it has a producer id, or belongs to a transaction")
    } else if batch.codec().is_err() {
        Some("its compression is unknown")
    } else if offsets < 1 || !(0..=offsets).contains(&i64::from(batch.record_count())) {
        Some("its record count does not fit its offsets")
    } else if batch.base_offset() < next_offset {
        Some("it begins before the end of the previous batch")
    } else if batch.base_offset() > end_offset - offsets {
        Some("it ends after the new log end offset")
    } else {
        None
    }
}

fn empty_batch(offset: i64, leader_epoch: i32) -> Incoming {
    let mut bytes = BatchBuilder::new(BatchOptions::default())
        .and_then(|builder| builder.finish_with(0, NO_TIMESTAMP))
        .expect("an uncompressed batch cannot fail");
    stamp_offset_and_epoch(&mut bytes, offset, leader_epoch);
    incoming(bytes.into(), (offset, offset), NO_TIMESTAMP, leader_epoch)
}

fn incoming(bytes: Bytes, (base_offset, last_offset): (i64, i64), max_timestamp: i64, leader_epoch: i32) -> Incoming {
    Incoming {
        bytes,
        base_offset,
        last_offset,
        max_timestamp,
        leader_epoch,
        producer: None,
        checks: Checks::Follower,
    }
}
