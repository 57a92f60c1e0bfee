//! Reads whole batches with their offset ranges, for share groups, which deliver records without decoding them.

use std::borrow::Cow;
use std::collections::HashSet;

use ottla_log::error::{Error, Result};
use ottla_record::batch::{BatchHeader, Batches};
use ottla_record::compression::EXPANSION_LIMIT_BYTES;
use ottla_record::legacy::all_to_v2;
use ottla_record::types::Isolation;

use super::{AbortedTxn, Partition, ReadResult};

/// The offset range and position of one batch in a `BatchesRead`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchExtent {
    /// The batch's original first offset.
    pub base_offset: i64,
    /// The batch's original last offset.
    pub last_offset: i64,
    /// Start position in `BatchesRead::bytes`.
    pub position: usize,
    /// Whether the batch belongs to an aborted transaction. Set only under `ReadCommitted`.
    pub is_aborted: bool,
}

/// A sequence of whole batches.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BatchesRead {
    /// The batches as stored in the log, with older formats converted to v2.
    pub bytes: Vec<u8>,
    /// The extent of each batch in `bytes`.
    pub batches: Vec<BatchExtent>,
}

impl Partition {
    /// Reads whole batches that are visible under `isolation`, starting with the one that contains `offset`. The first
    /// batch is always returned, and further ones while they fit in `max_bytes`. Blocking.
    ///
    /// # Errors
    /// `OffsetOutOfRange`, `NotLeader`, `LogOffline`, `CorruptBatch`, `Storage`.
    pub fn read_batches(&self, offset: i64, max_bytes: usize, isolation: Isolation) -> Result<BatchesRead> {
        self.check_is_leader()?;
        let read = self.read(offset, max_bytes, isolation, true, -1, -1)?;
        let bytes = read.to_bytes().map_err(Error::storage("reading records"))?;
        self.find_batches(read, bytes)
    }

    /// Like `read_batches`, but returns `None` if that needs the disk, or if the first batch exceeds `max_bytes`.
    /// Non-blocking.
    ///
    /// # Errors
    /// See `read_batches`.
    pub fn read_cached_batches(
        &self,
        offset: i64,
        max_bytes: usize,
        isolation: Isolation,
    ) -> Result<Option<BatchesRead>> {
        self.check_is_leader()?;
        let read = self.read_in_memory(offset, max_bytes, isolation, true, -1, -1)?;
        let Some(read) = read.filter(|read| read.size_bytes() <= max_bytes) else {
            return Ok(None);
        };
        let mut bytes = vec![0; read.size_bytes()];
        let mut rest = &mut bytes[..];
        for slice in &read.slices {
            let (now, later) = rest.split_at_mut(slice.len);
            let copied = slice.file.read_cached_at(now, slice.position);
            if copied.map_err(Error::storage("reading records"))? != Some(slice.len) {
                return Ok(None);
            }
            rest = later;
        }
        self.find_batches(read, bytes).map(Some)
    }

    fn find_batches(&self, read: ReadResult, bytes: Vec<u8>) -> Result<BatchesRead> {
        let (in_v2, failed) = all_to_v2(&bytes, EXPANSION_LIMIT_BYTES);
        let made = match in_v2 {
            Cow::Borrowed(_) => None,
            Cow::Owned(made) => Some(made),
        };
        let mut bytes = made.unwrap_or(bytes);
        let mut aborting = Aborting::new(read.aborted.unwrap_or_default());
        let mut batches = Vec::new();
        let mut walk = Batches::new(&bytes);
        let mut position = 0;
        while let Some(batch) = walk.next() {
            let batch = match batch {
                Ok(batch) => batch,
                // Return the batches before the corrupt one. The next read starts at it and gets the error.
                Err(_) if !batches.is_empty() => break,
                Err(error) => {
                    return Err(Error::CorruptBatch {
                        file: self.topic_partition.to_string(),
                        position: read.slices.first().map_or(0, |slice| slice.position),
                        reason: failed.unwrap_or(error.into()).to_string(),
                    });
                }
            };
            batches.push(BatchExtent {
                base_offset: batch.base_offset(),
                last_offset: batch.last_offset(),
                position,
                is_aborted: aborting.covers(*batch),
            });
            position = walk.position();
        }
        bytes.truncate(position);
        Ok(BatchesRead { bytes, batches })
    }
}

/// Tracks aborted transactions across the batches of a read, as consumers do (KIP-98).
struct Aborting {
    /// Aborted transactions that begin after the batches seen so far, in descending order of first offset.
    to_come: Vec<AbortedTxn>,
    /// Producers whose transaction has begun and will be aborted.
    open: HashSet<i64>,
}

impl Aborting {
    fn new(mut aborted: Vec<AbortedTxn>) -> Self {
        aborted.reverse();
        Self {
            to_come: aborted,
            open: HashSet::new(),
        }
    }

    fn covers(&mut self, batch: BatchHeader<'_>) -> bool {
        while let Some(next) = self.to_come.pop_if(|next| next.first_offset <= batch.last_offset()) {
            self.open.insert(next.producer_id);
        }
        if batch.is_control() {
            self.open.remove(&batch.producer_id());
            return false;
        }
        batch.is_transactional() && self.open.contains(&batch.producer_id())
    }
}
