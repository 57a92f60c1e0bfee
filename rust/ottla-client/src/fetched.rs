//! Decoding of the batches in a Fetch response. Records stay in their batch's buffer until they are accessed.

use std::collections::{HashSet, VecDeque};
use std::ops::Range;

use ottla_record::batch::{BatchError, BatchView, Batches, TimestampType};
use ottla_record::control::{MarkerType, TransactionMarker};
use ottla_record::records::{Record, Records, RecordsError};

/// The headers that any record may have.
const ORDINARY_HEADERS: usize = 100;
/// The further headers that the records of one batch may have together.
const EXTRA_HEADERS_MAX: usize = 100_000;
/// What a header takes as a Python object. In a batch, it can take two bytes.
const HEADER_OBJECT_BYTES: usize = 128;

/// The records of one batch, decompressed and checked.
#[derive(Debug)]
pub struct FetchedBatch {
    base_offset: i64,
    base_timestamp: i64,
    /// The timestamp of all records, if the batch uses `LogAppendTime`.
    log_append_time: Option<i64>,
    /// The epoch of the leader that appended the batch.
    pub partition_leader_epoch: i32,
    payload: Vec<u8>,
    /// The byte position of each record in `payload`.
    starts: Vec<u32>,
    /// The headers beyond `ORDINARY_HEADERS` of each record.
    extra_headers: usize,
}

impl FetchedBatch {
    fn read(batch: &BatchView<'_>, fetch_offset: i64, limit_bytes: usize) -> Result<Self, RecordsError> {
        let payload = batch.decompressed(limit_bytes)?.into_owned();
        let mut starts = Vec::with_capacity(batch.record_count().clamp(0, payload.len() as i32) as usize);
        let mut records = Records::new(&payload, batch.record_count());
        let mut extra_headers = 0;
        // Calling `read` is faster than iterating, because the iterator's items carry a large error type.
        for index in 0..batch.record_count() {
            let start = records.position();
            let record = records.read().map_err(|what| RecordsError::Malformed { index, what })?;
            extra_headers += record.headers.len().saturating_sub(ORDINARY_HEADERS);
            if extra_headers > EXTRA_HEADERS_MAX {
                let what = "the batch has more than 100000 headers beyond 100 for each record";
                return Err(RecordsError::Malformed { index, what });
            }
            if record.offset(batch) >= fetch_offset {
                starts.push(start as u32);
            }
        }
        let count = batch.record_count();
        if count < 0 {
            return Err(RecordsError::NegativeCount { count });
        }
        if records.position() < payload.len() {
            return Err(RecordsError::TrailingBytes { count });
        }
        Ok(Self {
            base_offset: batch.base_offset(),
            base_timestamp: batch.base_timestamp(),
            log_append_time: (batch.timestamp_type() == TimestampType::LogAppendTime).then(|| batch.max_timestamp()),
            partition_leader_epoch: batch.partition_leader_epoch(),
            payload,
            starts,
            extra_headers,
        })
    }

    /// Returns the number of records.
    #[inline]
    pub fn len(&self) -> usize {
        self.starts.len()
    }

    /// Returns whether the batch has no records.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    /// Returns the encoded size of a non-empty range of records.
    pub fn size_bytes(&self, records: Range<usize>) -> usize {
        let end = self.starts.get(records.end);
        end.map_or(self.payload.len(), |&end| end as usize) - self.starts[records.start] as usize
    }

    /// Returns the record at `index`.
    ///
    /// # Panics
    /// If `index` is out of range.
    #[inline]
    pub fn record(&self, index: usize) -> Record<'_> {
        let record = Records::new(&self.payload[self.starts[index] as usize..], 1).read();
        record.expect("it was checked before")
    }

    /// Returns the offset of a record of this batch.
    #[inline]
    pub fn offset(&self, record: &Record<'_>) -> i64 {
        self.base_offset.wrapping_add(i64::from(record.offset_delta))
    }

    /// Returns the timestamp of a record of this batch, in Unix ms.
    #[inline]
    pub fn timestamp_ms(&self, record: &Record<'_>) -> i64 {
        let created_ms = self.base_timestamp.wrapping_add(record.timestamp_delta);
        self.log_append_time.unwrap_or(created_ms)
    }
}

/// One partition's data from a Fetch response. Its batches are decompressed one at a time, on demand.
#[derive(Debug)]
pub struct Fetched<D> {
    data: D,
    fetch_offset: i64,
    limit_bytes: usize,
    /// The unread batches, without control batches and aborted ones. Each has its byte range in `data`, and the fetch
    /// offset from which a broker would return that batch again.
    unread: VecDeque<(Range<usize>, i64)>,
    /// The offset of the next fetch.
    pub next_offset: i64,
    /// The leader epoch of the last valid batch, which may be a skipped one, or -1.
    pub last_epoch: i32,
    /// Why the batch at `next_offset` is invalid, if it is. When `read_next` fails, it sets this and `next_offset`.
    pub error: Option<String>,
    /// The total bytes that decompressed batches have allocated so far, and that unusually many headers will.
    pub expanded_bytes: usize,
}

impl<D: AsRef<[u8]>> Fetched<D> {
    /// Finds the batches from `fetch_offset` on. Ignores a truncated last batch, which is normal in a Fetch response.
    ///
    /// Skips control batches and the batches of `aborted` transactions, given as (producer id, first offset) and
    /// sorted by offset. An aborted transaction ends at its abort marker (KIP-98). No batch may decompress beyond
    /// `limit_bytes`.
    pub fn new(data: D, fetch_offset: i64, aborted: &[(i64, i64)], limit_bytes: usize) -> Self {
        let (mut unread, mut next_offset, mut error) = (VecDeque::new(), fetch_offset, None);
        let mut aborted = aborted.iter().peekable();
        let mut aborting = HashSet::new();
        let (mut position, mut last_epoch) = (0, -1);
        for batch in Batches::new(data.as_ref()) {
            let batch = match batch.and_then(|batch| batch.verify_crc().map(|()| batch)) {
                Ok(batch) => batch,
                Err(BatchError::Truncated { .. }) => break,
                Err(failure) => {
                    error = Some(failure.to_string());
                    break;
                }
            };
            while let Some((producer_id, _)) = aborted.next_if(|(_, first)| *first <= batch.last_offset()) {
                aborting.insert(*producer_id);
            }
            let is_aborted = batch.is_transactional() && aborting.contains(&batch.producer_id());
            if batch.is_control() {
                if ends_in_abort(&batch) {
                    aborting.remove(&batch.producer_id());
                }
            } else if !is_aborted && batch.last_offset() >= fetch_offset {
                unread.push_back((position..position + batch.size_bytes(), next_offset));
            }
            position += batch.size_bytes();
            // Compaction removes records, so continue after the batch's last offset rather than its last record.
            next_offset = next_offset.max(batch.next_offset());
            last_epoch = batch.partition_leader_epoch();
        }
        Self {
            data,
            fetch_offset,
            limit_bytes,
            unread,
            next_offset,
            last_epoch,
            error,
            expanded_bytes: 0,
        }
    }

    /// Returns the offset at which the unread batches begin, or `None` if all were read.
    pub fn unread_offset(&self) -> Option<i64> {
        self.unread.front().map(|(_, offset)| *offset)
    }

    /// Returns whether the next unread batch is compressed.
    pub fn is_next_compressed(&self) -> bool {
        let next = self.unread.front();
        next.is_some_and(|(bytes, _)| is_compressed(&self.data.as_ref()[bytes.clone()]))
    }

    /// Decompresses and checks the next batch, which may have no records. Returns `None` at the end or at an error.
    pub fn read_next(&mut self) -> Option<FetchedBatch> {
        let (bytes, offset) = self.unread.pop_front()?;
        let bytes = &self.data.as_ref()[bytes];
        let batch = BatchView::parse(bytes).map_err(RecordsError::from);
        match batch.and_then(|batch| FetchedBatch::read(&batch, self.fetch_offset, self.limit_bytes)) {
            Ok(read) => {
                if is_compressed(bytes) {
                    self.expanded_bytes += read.payload.len() + size_of_val(read.starts.as_slice());
                }
                self.expanded_bytes += read.extra_headers * HEADER_OBJECT_BYTES;
                Some(read)
            }
            Err(error) => {
                self.unread.clear();
                (self.next_offset, self.error) = (offset, Some(error.to_string()));
                None
            }
        }
    }
}

/// Returns whether the first batch of `data` is compressed.
pub fn is_compressed(data: &[u8]) -> bool {
    BatchView::parse(data).is_ok_and(|batch| batch.attributes() & 7 != 0)
}

fn ends_in_abort(batch: &BatchView<'_>) -> bool {
    let marker = TransactionMarker::parse(batch).ok().flatten();
    marker.is_some_and(|marker| marker.marker_type == MarkerType::Abort)
}

#[cfg(test)]
mod tests {
    use ottla_record::builder::{BatchOptions, NewRecord, build_batch};
    use ottla_record::compression::{Codec, Compression};

    use super::*;

    fn batch(base_offset: i64, producer_id: i64, codec: Codec) -> Vec<u8> {
        let record = |value| NewRecord {
            timestamp_ms: 7,
            value: Some(value),
            ..NewRecord::default()
        };
        let options = BatchOptions {
            base_offset,
            producer_id,
            transactional: producer_id >= 0,
            compression: Compression { codec, level: None },
            ..BatchOptions::default()
        };
        build_batch(options, [record(b"a"), record(b"b")]).unwrap()
    }

    fn offsets(fetched: &mut Fetched<&Vec<u8>>) -> Vec<i64> {
        let of = |batch: FetchedBatch| (0..batch.len()).map(move |i| batch.offset(&batch.record(i)));
        std::iter::from_fn(|| fetched.read_next()).flat_map(of).collect()
    }

    #[test]
    fn records_below_the_fetch_offset_and_a_truncated_batch_are_skipped() {
        for codec in Codec::ALL {
            let mut data = batch(10, -1, codec);
            data.extend(batch(12, -1, codec));
            data.extend(&batch(14, -1, codec)[..70]);
            let mut fetched = Fetched::new(&data, 11, &[], 1 << 20);
            assert_eq!((offsets(&mut fetched), fetched.next_offset), (vec![11, 12, 13], 14));
            assert_eq!(fetched.expanded_bytes > 0, codec != Codec::None);
            assert!(fetched.error.is_none());
        }
    }

    #[test]
    fn decoding_stops_before_a_corrupt_batch() {
        let mut data = batch(10, -1, Codec::None);
        data.extend(batch(12, -1, Codec::None));
        *data.last_mut().unwrap() ^= 1;
        let mut fetched = Fetched::new(&data, 10, &[], 1 << 20);
        assert_eq!((offsets(&mut fetched), fetched.next_offset), (vec![10, 11], 12));
        assert!(fetched.error.unwrap().contains("crc"));
    }

    #[test]
    fn aborted_transactions_end_at_their_marker() {
        let marker = |base_offset, marker_type| {
            TransactionMarker {
                producer_id: 4,
                producer_epoch: 0,
                coordinator_epoch: 0,
                marker_type,
            }
            .to_batch(base_offset, 0, 7)
        };
        let data = [
            batch(0, 4, Codec::None),
            batch(2, 5, Codec::None),
            marker(4, MarkerType::Abort),
            batch(5, 4, Codec::None),
            marker(7, MarkerType::Commit),
        ]
        .concat();
        let mut fetched = Fetched::new(&data, 0, &[(4, 0)], 1 << 20);
        assert_eq!((offsets(&mut fetched), fetched.next_offset), (vec![2, 3, 5, 6], 8));
    }
}
