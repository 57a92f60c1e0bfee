//! The consumer's position in the records that it has fetched from one partition.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use crate::fetched::FetchedBatch;

/// Returns fetched records in order, in slices of any size. `B` is a batch together with the caller's data.
#[derive(Debug)]
pub struct Cursor<B> {
    batches: VecDeque<Arc<B>>,
    /// The number of records already taken from the first batch.
    index: usize,
    position: i64,
    leader_epoch: i32,
    next_offset: i64,
}

impl<B: AsRef<FetchedBatch>> Cursor<B> {
    /// Creates a cursor before the first record of `batches`, which were fetched at `fetch_offset`.
    ///
    /// `next_offset` is the offset of the next fetch. It is past any control batches and aborted records at the end.
    pub fn new(batches: impl IntoIterator<Item = B>, fetch_offset: i64, next_offset: i64) -> Self {
        let batches: VecDeque<_> = batches.into_iter().map(Arc::new).collect();
        Self {
            position: if batches.is_empty() { next_offset } else { fetch_offset },
            batches,
            index: 0,
            leader_epoch: -1,
            next_offset,
        }
    }

    /// Takes at most `records_max` records, as batches with non-empty ranges of record indexes.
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
        if let Some((batch, range)) = runs.last() {
            let records: &FetchedBatch = (**batch).as_ref();
            self.position = records.offset(&records.record(range.end - 1)) + 1;
            self.leader_epoch = records.partition_leader_epoch;
        }
        if self.batches.is_empty() {
            self.position = self.next_offset;
        }
        runs
    }

    /// Returns whether all records have been taken.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Returns the offset at which consumption continues.
    pub fn position(&self) -> i64 {
        self.position
    }

    /// Returns the leader epoch of the last record taken, or -1 before the first.
    pub fn leader_epoch(&self) -> i32 {
        self.leader_epoch
    }
}
