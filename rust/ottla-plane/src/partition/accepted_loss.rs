//! Giving up corrupt offsets for good.
//!
//! A plain gap would not do. A reader never gets past one at the end of the log, and a reader that misses an abort
//! marker discards all later transactions of that producer. So the offsets get batches without records, as compaction
//! leaves them, and the abort markers that the transaction index remembers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_log::error::{Error, Result};
use ottla_record::batch::NO_TIMESTAMP;
use ottla_record::builder::{BatchBuilder, BatchOptions};
use ottla_record::control::{MarkerType, TransactionMarker};

use super::Partition;
use super::changes::lock;
use super::corruption::Source;

fn empty_batch(offsets: Range<i64>, leader_epoch: i32) -> Vec<u8> {
    let options = BatchOptions {
        base_offset: offsets.start,
        partition_leader_epoch: leader_epoch,
        ..BatchOptions::default()
    };
    let last_offset_delta = (offsets.end - 1 - offsets.start) as i32;
    BatchBuilder::new(options)
        .and_then(|builder| builder.finish_with(last_offset_delta, NO_TIMESTAMP))
        .expect("only compression can fail")
}

impl Partition {
    /// Lets readers pass corrupt `offsets`. Returns `false` if they are not corrupt. Blocking.
    ///
    /// # Errors
    /// `Storage`, `NoSpace`, `NotLeader` while the log is paused, `LogOffline`, `LogClosed`.
    pub fn accept_loss(&self, offsets: Range<i64>, wall_ms: i64) -> Result<bool> {
        // A batch lies within one segment and one leader epoch.
        let mut boundaries = BTreeSet::from([offsets.start, offsets.end]);
        let mut aborted_producers = BTreeMap::new();
        let mut next = Some(offsets.start);
        while let Some(offset) = next.filter(|offset| *offset < offsets.end) {
            let segment;
            (segment, next) = self.segment_at(offset)?;
            boundaries.insert(offset);
            let rows = segment.aborted_rows(&self.dir.files);
            for row in rows.map_err(Error::storage("reading a transaction index"))? {
                aborted_producers.insert(row.last_offset, row.producer_id);
                boundaries.extend([row.last_offset, row.last_offset + 1]);
            }
        }
        let mut batches = Vec::new();
        {
            let log = &lock(&self.state).log;
            boundaries.extend(log.epochs.entries().iter().map(|entry| entry.start_offset));
            boundaries.retain(|offset| (offsets.start..=offsets.end).contains(offset));
            for (&first_offset, &end_offset) in boundaries.iter().zip(boundaries.iter().skip(1)) {
                let leader_epoch = log.epochs.epoch_of(first_offset).unwrap_or(-1);
                let Some(&producer_id) = aborted_producers.get(&first_offset) else {
                    batches.extend(empty_batch(first_offset..end_offset, leader_epoch));
                    continue;
                };
                let producer = log.producers.get(producer_id);
                let marker = TransactionMarker {
                    producer_id,
                    producer_epoch: producer.map_or(0, |entry| entry.epoch),
                    marker_type: MarkerType::Abort,
                    coordinator_epoch: producer.map_or(-1, |entry| entry.coordinator_epoch),
                };
                batches.extend(marker.to_batch(first_offset, leader_epoch, NO_TIMESTAMP));
            }
        }
        self.fill_from(Source::AcceptedLoss, offsets, &batches, wall_ms)
    }
}
