//! Reads the latest values from a compacted log, for a coordinator that is loading its state.
//!
//! A log that has not been cleaned recently consists mostly of superseded records, because a group keeps committing
//! offsets under the same keys. Compaction would remove them, so the reader can skip them.

use std::collections::{BTreeMap, HashMap};

use ottla_log::error::{Error, Result};
use ottla_record::batch::{BatchError, BatchView, Batches};
use ottla_record::compression::EXPANSION_LIMIT_BYTES;
use ottla_record::legacy::all_to_v2;
use ottla_record::records::{Records, RecordsError};
use ottla_record::types::Isolation;

use super::Partition;

/// Maximum bytes that one call scans, because other work may be waiting for the calling thread.
const SCANNED_BYTES_MAX: usize = 64 << 20;

impl Partition {
    /// Reads about `max_bytes` of whole batches below the high watermark, starting with the one that contains `offset`.
    /// Skips a non-transactional batch if all its keys appear again in later non-transactional batches. The last batch
    /// scanned is always included, so the caller can continue after it. May scan far more than `max_bytes`. Blocking.
    ///
    /// If the scan reaches a batch that is intact but invalid, the result ends with those bytes unchanged, so that the decoder reports the
    /// error.
    ///
    /// # Errors
    /// `OffsetOutOfRange`, `NotLeader`, `LogOffline`, `CorruptRecords`, `Storage`.
    pub fn read_latest(&self, offset: i64, max_bytes: usize) -> Result<Vec<u8>> {
        self.check_is_leader()?;
        let log_end_offset = self.offsets().log_end_offset;
        let mut latest = LatestBatches::default();
        let (mut next_offset, mut scanned_bytes) = (offset, 0);
        while latest.size_bytes < max_bytes && scanned_bytes < SCANNED_BYTES_MAX {
            let read = match self.read(next_offset, max_bytes, Isolation::ReadUncommitted, true, -1, -1) {
                Err(Error::NotCached { .. } | Error::CorruptRecords { .. }) if next_offset > offset => break,
                read => read?,
            };
            let bytes = read.to_bytes().map_err(Error::storage("reading records"))?;
            let (bytes, _) = all_to_v2(&bytes, EXPANSION_LIMIT_BYTES);
            let (before, mut position) = (next_offset, 0);
            let mut batches = Batches::new(&bytes);
            while let Some(batch) = batches.next() {
                // Also check that the offsets are in range, because the checksum does not cover the base offset.
                let is_sound = |batch: &BatchView<'_>| {
                    (next_offset..log_end_offset).contains(&batch.last_offset()) && batch.verify_crc().is_ok()
                };
                match batch {
                    Ok(batch) if is_sound(&batch) && latest.add(&batch).is_ok() => {
                        next_offset = batch.last_offset() + 1;
                    }
                    Err(BatchError::Truncated { .. }) => break,
                    // The next read either fails at a corrupt range, or returns repaired records.
                    _ if self.verify(next_offset)? => return self.read_latest(offset, max_bytes),
                    _ => return Ok([&latest.into_bytes(), &bytes[position..]].concat()),
                }
                position = batches.position();
            }
            if next_offset == before {
                break;
            }
            scanned_bytes += bytes.len();
        }
        Ok(latest.into_bytes())
    }
}

/// Batches in log order, excluding superseded ones.
#[derive(Debug, Default)]
struct LatestBatches {
    /// The batches, keyed by a sequential number that `add` assigns.
    batches: BTreeMap<u64, Kept>,
    /// For each record key, the number of the last batch that contains it.
    of_keys: HashMap<Box<[u8]>, u64>,
    last_number: u64,
    size_bytes: usize,
}

#[derive(Debug)]
struct Kept {
    bytes: Box<[u8]>,
    /// Number of keys for which this is the latest batch; `None` if the batch is always kept.
    keys: Option<usize>,
}

impl LatestBatches {
    /// Adds the next batch. On error, nothing is changed.
    fn add(&mut self, batch: &BatchView<'_>) -> std::result::Result<(), RecordsError> {
        // Transactional records take effect only if and when the transaction commits.
        let always_stays = batch.is_control() || batch.is_transactional() || batch.record_count() == 0;
        let payload = batch.decompressed(EXPANSION_LIMIT_BYTES)?;
        let keys = Records::new(&payload, batch.record_count()).map(|record| Ok(record?.key.unwrap_or_default()));
        let keys = keys.collect::<std::result::Result<Vec<&[u8]>, RecordsError>>()?;
        self.last_number += 1;
        let number = self.last_number;
        let mut count = 0;
        for key in keys.into_iter().filter(|_| !always_stays) {
            let before = match self.of_keys.get_mut(key) {
                Some(last) => std::mem::replace(last, number),
                None => self.of_keys.insert(key.into(), number).unwrap_or_default(),
            };
            if before != number {
                count += 1;
                self.supersede_key_of(before);
            }
        }
        self.size_bytes += batch.bytes().len();
        let kept = Kept {
            bytes: batch.bytes().into(),
            keys: (!always_stays).then_some(count),
        };
        self.batches.insert(number, kept);
        Ok(())
    }

    /// Records that one key of batch `number` was superseded, and drops the batch once all its keys are superseded.
    fn supersede_key_of(&mut self, number: u64) {
        let Some(Kept {
            bytes,
            keys: Some(keys),
        }) = self.batches.get_mut(&number)
        else {
            return;
        };
        *keys -= 1;
        if *keys == 0 {
            self.size_bytes -= bytes.len();
            self.batches.remove(&number);
        }
    }

    fn into_bytes(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.size_bytes);
        for kept in self.batches.values() {
            bytes.extend_from_slice(&kept.bytes);
        }
        bytes
    }
}
