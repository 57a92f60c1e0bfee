//! The consumer's position in the records that it has fetched from one partition.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use crate::fetched::{Fetched, FetchedBatch};

/// Returns fetched records in order, in slices of any size. `B` is a batch together with the caller's data.
#[derive(Debug)]
pub struct Cursor<B, D> {
    /// The batches that were not decoded yet, and the offset of the next fetch.
    pub fetched: Fetched<D>,
    batches: VecDeque<Arc<B>>,
    /// The number of records already taken from the first batch.
    index: usize,
    /// The number of records in `batches` that `take` has not returned yet.
    available: usize,
    position: i64,
    leader_epoch: i32,
}

impl<B: AsRef<FetchedBatch>, D: AsRef<[u8]>> Cursor<B, D> {
    /// Creates a cursor before the first record. Call `read` before `take`.
    pub fn new(fetched: Fetched<D>, fetch_offset: i64) -> Self {
        Self {
            fetched,
            batches: VecDeque::new(),
            index: 0,
            available: 0,
            position: fetch_offset,
            leader_epoch: -1,
        }
    }

    /// Returns the number of records that can be taken without a `read`.
    pub fn available(&self) -> usize {
        self.available
    }

    /// Returns whether fewer than `records` records are available and `read` can decode more.
    pub fn lacks(&self, records: usize) -> bool {
        self.available < records && self.fetched.unread_offset().is_some()
    }

    /// Decodes batches until `records` records are available, or this call has decompressed `bytes_max` bytes.
    ///
    /// The last batch may exceed the limit. Unless `bytes_max` is zero, decoding continues until at least one record is
    /// available.
    pub fn read(&mut self, records: usize, bytes_max: usize, wrap: impl Fn(FetchedBatch) -> B) {
        let limit_bytes = self.fetched.expanded_bytes.saturating_add(bytes_max);
        while self.lacks(records) {
            let is_spent = self.fetched.expanded_bytes >= limit_bytes && (self.available > 0 || bytes_max == 0);
            if is_spent && self.fetched.is_next_compressed() {
                break;
            }
            if let Some(batch) = self.fetched.read_next().filter(|batch| !batch.is_empty()) {
                self.available += batch.len();
                self.batches.push_back(Arc::new(wrap(batch)));
            }
        }
    }

    /// Takes at most `records_max` of the decoded records. Returns each batch with the non-empty range of record
    /// indexes taken from it.
    pub fn take(&mut self, records_max: usize) -> Vec<(Arc<B>, Range<usize>)> {
        let (mut runs, mut left) = (Vec::new(), records_max);
        while let Some(batch) = self.batches.front() {
            let records: &FetchedBatch = (**batch).as_ref();
            let end = records.len().min(self.index.saturating_add(left));
            if end > self.index {
                runs.push((Arc::clone(batch), self.index..end));
            }
            left -= end - self.index;
            self.index = end;
            if end < records.len() {
                break;
            }
            self.batches.pop_front();
            self.index = 0;
        }
        self.available -= records_max - left;
        if let Some((batch, range)) = runs.last() {
            let records: &FetchedBatch = (**batch).as_ref();
            self.position = records.offset(&records.record(range.end - 1)) + 1;
            self.leader_epoch = records.partition_leader_epoch;
        }
        runs
    }

    /// Returns whether all records have been taken.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.fetched.unread_offset().is_none()
    }

    /// Returns the offset at which consumption continues. Once all records are taken, this offset is past any trailing
    /// control batches and aborted records.
    pub fn position(&self) -> i64 {
        if self.is_empty() {
            self.fetched.next_offset
        } else {
            self.position
        }
    }

    /// Returns the leader epoch of the last batch before `position`, or -1 if there is none.
    pub fn leader_epoch(&self) -> i32 {
        if self.is_empty() {
            self.fetched.last_epoch
        } else {
            self.leader_epoch
        }
    }
}
