//! The source's side of a repair: describing this replica to another, and reading verified batches for it.
//!
//! Both work in any role. See docs/decisions/repair.md.

use std::ops::Range;

use ottla_log::epoch_cache::EpochEntry;
use ottla_log::error::{Error, Result};
use ottla_log::walk::Reach;
use ottla_record::batch::BATCH_OVERHEAD;
use ottla_record::legacy::header_of;
use ottla_record::types::Isolation;

use super::Partition;
use super::changes::lock;
use super::read::Verify;

/// What a replica has on its disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaLog {
    /// The first local offset. A tiered partition may have earlier ones in its bucket.
    pub start_offset: i64,
    /// The replica's high watermark.
    pub high_watermark: i64,
    /// The end of the written records.
    pub end_offset: i64,
    /// The first offset of each leader epoch.
    pub epochs: Vec<EpochEntry>,
    /// The offsets that it should have and does not.
    pub corrupt: Vec<Range<i64>>,
}

/// Batches for another replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaCopy {
    /// The log that the batches are from.
    pub log: ReplicaLog,
    /// `batches` has all of that log from the first requested offset to here.
    pub next_offset: i64,
    /// Whole batches with valid checksums.
    pub batches: Vec<u8>,
}

impl Partition {
    /// Describes the local log. Non-blocking.
    ///
    /// # Errors
    /// `NotLeader` during a truncation, `LogOffline`, `LogClosed`.
    pub fn replica_log(&self) -> Result<ReplicaLog> {
        let state = lock(&self.state);
        self.check_online(&state)?;
        let corrupt = state.log.io.cell.corrupt_ranges();
        Ok(ReplicaLog {
            start_offset: state.log.log_start_offset,
            high_watermark: state.high_watermark.offset,
            end_offset: state.log.visible.offset,
            epochs: state.log.epochs.entries().to_vec(),
            corrupt: corrupt
                .iter()
                .map(|range| range.first_offset..range.end_offset)
                .collect(),
        })
    }

    /// Reads about `max_bytes` of the batches in `offsets`, and at least one. They are verified even if they were
    /// before, because the other replica would take a wrong base offset for a gap that compaction has made. Blocking.
    ///
    /// # Errors
    /// `AppendsDiscarded` if the log was reloaded meanwhile, and those of `read` and `replica_log`.
    pub fn read_copy(&self, offsets: Range<i64>, max_bytes: usize) -> Result<ReplicaCopy> {
        let (generation, end_offset) = {
            let log = &lock(&self.state).log;
            (log.generation, log.visible.offset.min(offsets.end))
        };
        let mut batches = self.read_verified(offsets.start, max_bytes)?;
        let (mut size_bytes, mut next_offset) = (0, end_offset);
        let mut header = [0; BATCH_OVERHEAD];
        while let Ok(batch) = header_of(&batches[size_bytes..], &mut header) {
            if batch.base_offset() >= end_offset {
                next_offset = next_offset.max(end_offset);
                break;
            }
            size_bytes = batches.len().min(size_bytes + batch.size_bytes());
            next_offset = batch.next_offset();
        }
        batches.truncate(size_bytes);
        let log = self.replica_log()?;
        // A read that finds only a gap before a corrupt range does not say where it has stopped.
        let later_corrupt = log.corrupt.iter().filter(|range| range.end > offsets.start);
        let next_offset = later_corrupt.map(|range| range.start).fold(next_offset, i64::min);
        if lock(&self.state).log.generation != generation {
            return Err(Error::AppendsDiscarded {
                topic_partition: self.topic_partition.clone(),
            });
        }
        Ok(ReplicaCopy {
            log,
            next_offset,
            batches,
        })
    }

    fn read_verified(&self, offset: i64, max_bytes: usize) -> Result<Vec<u8>> {
        let limits = (max_bytes, Isolation::LogEnd, true);
        let mut bytes = Vec::new();
        for slice in self
            .read_within((Reach::Disk, Verify::Always), offset, limits, -1, -1)?
            .slices
        {
            let start = bytes.len();
            bytes.resize(start + slice.len, 0);
            let read = slice.file.read_exact_at(&mut bytes[start..], slice.position);
            read.map_err(Error::storage("reading records for another replica"))?;
        }
        Ok(bytes)
    }
}
