//! Cuts a run of batches into objects, and derives what their footers and the manifest record.
//!
//! The producer state is replayed from the batches themselves, so an object may end at any batch.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use ottla_record::batch::{BATCH_OVERHEAD, BatchView};
use ottla_record::legacy::{StoredBatch, header_of};

use crate::fs::LogFile;
use crate::log::{batch_info, end_txn_marker};
use crate::producer_state::ProducerState;
use crate::txn_index::AbortedTxnRow;

/// A chunk ends with the first batch that brings it to this size.
const CHUNK_BYTES: usize = 2 << 20;

/// Whole batches in a file.
pub type FileRange = (Arc<dyn LogFile>, Range<u64>);

/// One chunk of an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkSummary {
    /// The offset after its last batch.
    pub end_offset: i64,
    /// The position after its last batch.
    pub end_position: usize,
    /// Its greatest timestamp in Unix ms; -1 if there is none.
    pub max_timestamp: i64,
    /// The CRC-32C of its bytes.
    pub crc: u32,
}

/// What an object contains.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ObjectSummary {
    /// The chunks, in order. Empty if no batch was left.
    pub chunks: Vec<ChunkSummary>,
    /// The aborted transactions whose marker is in the object.
    pub aborted: Vec<AbortedTxnRow>,
    /// Each leader epoch in the object, with its first offset there.
    pub epochs: Vec<(i32, i64)>,
}

/// Yields the last offset and the end position of each batch, up to the first incomplete one.
pub fn whole_batches(bytes: &[u8]) -> impl Iterator<Item = (i64, usize)> {
    let (mut position, mut buffer) = (0, [0; BATCH_OVERHEAD]);
    std::iter::from_fn(move || {
        let header = header_of(bytes.get(position..)?, &mut buffer).ok()?;
        position += header.size_bytes();
        (position <= bytes.len()).then_some((header.last_offset(), position))
    })
}

/// Batches on their way to the store. The files stay readable even if their segments are deleted.
#[derive(Debug)]
pub struct Upload {
    ranges: VecDeque<FileRange>,
    /// The offsets that remain to be read.
    offsets: Range<i64>,
    /// The producer state after the batches that have been read.
    pub producers: ProducerState,
}

impl Upload {
    /// Prepares the upload of the batches that end in `offsets`. `ranges` must begin with the first of them, and
    /// `producers` is the state before it.
    pub fn new(ranges: Vec<FileRange>, offsets: Range<i64>, producers: ProducerState) -> Self {
        Self {
            ranges: ranges.into(),
            offsets,
            producers,
        }
    }

    /// Returns an upper bound for the bytes that remain.
    pub fn left_bytes(&self) -> u64 {
        self.ranges.iter().map(|(_, range)| range.end - range.start).sum()
    }

    /// Returns the offset after the batches that have been read.
    pub fn next_offset(&self) -> i64 {
        self.offsets.start
    }

    /// Fills `buffer`, which must not exceed `left_bytes`, and consumes the whole batches in it. Returns `None` if the
    /// buffer is too small for the next batch. Blocking.
    ///
    /// # Errors
    /// An I/O error, or `InvalidData` for a corrupt batch. The upload must then be discarded.
    pub fn read(&mut self, buffer: &mut [u8]) -> io::Result<Option<ObjectSummary>> {
        let mut rest = &mut *buffer;
        for (file, range) in &self.ranges {
            let (now, later) = rest.split_at_mut(rest.len().min((range.end - range.start) as usize));
            file.read_exact_at(now, range.start)?;
            rest = later;
        }
        let mut summary = ObjectSummary::default();
        let (mut start, mut position, mut max_timestamp) = (0, 0, -1);
        let is_last = buffer.len() as u64 == self.left_bytes();
        let mut ends = whole_batches(buffer).peekable();
        if ends.peek().is_none() && !is_last {
            return Ok(None);
        }
        let until = self.offsets.end;
        while let Some((last_offset, end)) = ends.next_if(|(last_offset, _)| *last_offset < until) {
            max_timestamp = max_timestamp.max(self.replay(&buffer[position..end], &mut summary)?);
            position = end;
            if end - start >= CHUNK_BYTES || ends.peek().is_none_or(|(next, _)| *next >= until) {
                summary.chunks.push(ChunkSummary {
                    end_offset: last_offset + 1,
                    end_position: end,
                    max_timestamp,
                    crc: crc32c::crc32c(&buffer[start..end]),
                });
                (start, max_timestamp) = (end, -1);
            }
        }
        if ends.peek().is_some() || self.offsets.is_empty() {
            self.ranges.clear();
        } else if is_last && position < buffer.len() {
            return Err(self.corrupt(&"its header is invalid"));
        }
        self.consume(position as u64);
        Ok(Some(summary))
    }

    fn corrupt(&self, reason: &dyn std::fmt::Display) -> io::Error {
        let message = format!("the batch at offset {} is corrupt: {reason}", self.offsets.start);
        io::Error::new(io::ErrorKind::InvalidData, message)
    }

    /// Verifies a batch, applies it to the producer state, and returns its greatest timestamp.
    fn replay(&mut self, bytes: &[u8], summary: &mut ObjectSummary) -> io::Result<i64> {
        let mut header = [0; BATCH_OVERHEAD];
        let batch = StoredBatch::parse(bytes, &mut header).map_err(|error| self.corrupt(&error))?;
        if batch.last_offset() < self.offsets.start {
            return Err(self.corrupt(&"its offset is out of order"));
        }
        let epoch = batch.partition_leader_epoch();
        if epoch >= 0 && summary.epochs.last().is_none_or(|(last, _)| *last != epoch) {
            summary.epochs.push((epoch, batch.base_offset()));
        }
        if batch.producer_id() >= 0 {
            let marker = BatchView::parse(bytes).ok().and_then(|view| end_txn_marker(&view));
            let (completed, _) = self.producers.apply(&batch_info(*batch, marker));
            self.producers.on_high_watermark(i64::MAX);
            summary
                .aborted
                .extend(completed.filter(|txn| txn.aborted).map(|txn| AbortedTxnRow {
                    producer_id: txn.producer_id,
                    first_offset: txn.first_offset,
                    last_offset: txn.last_offset,
                    last_stable_offset: txn.last_stable_offset,
                }));
        }
        self.offsets.start = batch.last_offset() + 1;
        Ok(batch.max_timestamp())
    }

    fn consume(&mut self, mut bytes: u64) {
        while let Some((_, range)) = self.ranges.front_mut() {
            let step = bytes.min(range.end - range.start);
            (range.start, bytes) = (range.start + step, bytes - step);
            if !range.is_empty() {
                break;
            }
            self.ranges.pop_front();
        }
    }
}
