//! Compaction of a single batch (Kafka: `Cleaner.cleanInto`, `MemoryRecords.filterTo`).

use std::borrow::Cow;
use std::collections::HashMap;

use ottla_record::batch::{BATCH_OVERHEAD, BatchView, HeaderFields, NO_TIMESTAMP, TimestampType};
use ottla_record::builder::{BatchBuilder, BatchOptions, NewRecord};
use ottla_record::compression::Compression;
use ottla_record::records::{Record, Records, RecordsError};

use super::offset_map::OffsetMap;
use super::transactions::{CleanedTransactions, Marker};
use crate::txn_index::AbortedTxnRow;

/// Maximum decompressed size of a batch, in bytes. The limit for produced batches is far lower.
pub(crate) const EXPANSION_LIMIT_BYTES: usize = 1 << 30;

/// The last record of an active producer. It is retained for duplicate detection and fencing after a restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LastRecord {
    /// Offset of the producer's last record; `None` if only its markers remain.
    pub last_offset: Option<i64>,
    /// The producer's current epoch.
    pub epoch: i16,
}

/// The inputs that decide which records a cleaning round retains.
#[derive(Debug)]
pub(crate) struct Filter<'a> {
    pub(crate) map: &'a OffsetMap,
    /// The offset map covers all offsets up to and including this one.
    pub(crate) latest_offset: i64,
    /// End offset of this cleaning round. The batch that ends at this offset is retained, at least as an empty batch,
    /// so that the cleaned segments still end at the same offset.
    pub(crate) end_offset: i64,
    /// See `CleanPlan::compacted_by_all`.
    pub(crate) compacted_by_all: i64,
    pub(crate) producers: &'a HashMap<i64, LastRecord>,
    pub(crate) delete_retention_ms: i64,
    pub(crate) wall_ms: i64,
}

/// A batch after cleaning.
#[derive(Debug)]
pub(crate) enum Cleaned<'a> {
    Gone,
    /// Retained, either unchanged or rewritten.
    Kept(Cow<'a, [u8]>),
}

/// A cleaned batch and, if it is an abort marker that is still needed, its row for the transaction index.
#[derive(Debug)]
pub(crate) struct Outcome<'a> {
    pub(crate) batch: Cleaned<'a>,
    pub(crate) row: Option<AbortedTxnRow>,
    pub(crate) records_kept: i32,
}

impl Filter<'_> {
    /// Cleans the next batch.
    ///
    /// # Errors
    /// Fails if the batch's records cannot be read.
    pub(crate) fn clean<'a>(
        &self,
        batch: &BatchView<'a>,
        transactions: &mut CleanedTransactions,
    ) -> Result<Outcome<'a>, RecordsError> {
        let (marker, is_aborted) = if batch.is_control() {
            (Some(transactions.on_control_batch(batch)?), false)
        } else {
            (None, transactions.on_batch(**batch))
        };
        let row = match marker {
            Some(Marker::NeededWithRow(row)) => Some(row),
            _ => None,
        };
        let is_discardable_marker = marker == Some(Marker::Discardable);
        let discards_records = is_aborted || (is_discardable_marker && self.is_expired(batch, batch.last_offset()));
        let keeps_header = self.is_last_of_producer(batch) || batch.next_offset() == self.end_offset;
        if discards_records && !keeps_header {
            let batch = Cleaned::Gone;
            return Ok(Outcome {
                batch,
                row,
                records_kept: 0,
            });
        }
        let payload = batch.decompressed(EXPANSION_LIMIT_BYTES)?;
        let (mut kept, mut has_tombstone) = (Vec::new(), false);
        for record in Records::new(&payload, batch.record_count()) {
            let record = record?;
            if !discards_records && (batch.is_control() || self.retains(batch, &record)) {
                has_tombstone |= record.value.is_none();
                kept.push(record);
            }
        }
        let records_kept = kept.len() as i32;
        let batch = if kept.is_empty() {
            if keeps_header {
                Cleaned::Kept(Cow::Owned(empty(batch)?))
            } else {
                Cleaned::Gone
            }
        } else {
            let starts_horizon = batch.delete_horizon_ms().is_none() && (has_tombstone || is_discardable_marker);
            if kept.len() as i64 == i64::from(batch.record_count()) && !starts_horizon {
                Cleaned::Kept(Cow::Borrowed(batch.bytes()))
            } else {
                let new_horizon_ms = self.wall_ms.saturating_add(self.delete_retention_ms);
                let horizon_ms = batch.delete_horizon_ms().or(starts_horizon.then_some(new_horizon_ms));
                Cleaned::Kept(Cow::Owned(rewrite(batch, &kept, horizon_ms)?))
            }
        };
        Ok(Outcome {
            batch,
            row,
            records_kept,
        })
    }

    fn is_last_of_producer(&self, batch: &BatchView<'_>) -> bool {
        batch.has_producer_id()
            && self
                .producers
                .get(&batch.producer_id())
                .is_some_and(|last| match last.last_offset {
                    Some(last_offset) => batch.last_offset() == last_offset,
                    None => batch.is_control() && batch.producer_epoch() == last.epoch,
                })
    }

    fn retains(&self, batch: &BatchView<'_>, record: &Record<'_>) -> bool {
        let offset = record.offset(batch);
        if offset > self.latest_offset {
            return true;
        }
        // A record without a key cannot be compacted. It was written before compaction was enabled.
        let Some(key) = record.key else { return false };
        let is_newest = self.map.get(key).is_none_or(|newest| offset >= newest);
        is_newest && !(record.value.is_none() && self.is_expired(batch, offset))
    }

    /// Returns whether the tombstone or marker at `offset` may be removed.
    fn is_expired(&self, batch: &BatchView<'_>, offset: i64) -> bool {
        let horizon_ms = batch.delete_horizon_ms();
        offset < self.compacted_by_all && horizon_ms.is_some_and(|horizon_ms| horizon_ms <= self.wall_ms)
    }
}

/// Returns the batch without records. Its header preserves the producer's sequence and the offset range.
fn empty(batch: &BatchView<'_>) -> Result<Vec<u8>, RecordsError> {
    let mut bytes = vec![0; BATCH_OVERHEAD];
    let fields = HeaderFields {
        codec: ottla_record::compression::Codec::None,
        delete_horizon: false,
        base_timestamp: NO_TIMESTAMP,
        record_count: 0,
        ..HeaderFields::of(batch)?
    };
    fields.write(&mut bytes);
    Ok(bytes)
}

/// Rewrites the batch with only the `kept` records. Their offsets and the offset and sequence ranges are preserved.
fn rewrite(batch: &BatchView<'_>, kept: &[Record<'_>], horizon_ms: Option<i64>) -> Result<Vec<u8>, RecordsError> {
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset: batch.base_offset(),
        partition_leader_epoch: batch.partition_leader_epoch(),
        compression: Compression {
            codec: batch.codec()?,
            level: None,
        },
        timestamp_type: batch.timestamp_type(),
        producer_id: batch.producer_id(),
        producer_epoch: batch.producer_epoch(),
        base_sequence: batch.base_sequence(),
        transactional: batch.is_transactional(),
        control: batch.is_control(),
        delete_horizon_ms: horizon_ms,
    })?;
    let mut next = 0;
    for (index, record) in (0..).zip(kept) {
        if !(next..=batch.last_offset_delta()).contains(&record.offset_delta) {
            return Err(RecordsError::Malformed {
                index,
                what: "offset delta out of order",
            });
        }
        next = record.offset_delta.saturating_add(1);
        let headers: Vec<_> = record.headers.iter().collect();
        let timestamp_ms = record.timestamp(batch);
        let new = NewRecord {
            timestamp_ms,
            key: record.key,
            value: record.value,
            headers: &headers,
        };
        builder.append_at(record.offset_delta, &new)?;
    }
    let max_timestamp = match batch.timestamp_type() {
        TimestampType::CreateTime => builder.max_timestamp(),
        TimestampType::LogAppendTime => batch.max_timestamp(),
    };
    Ok(builder.finish_with(batch.last_offset_delta(), max_timestamp)?)
}
