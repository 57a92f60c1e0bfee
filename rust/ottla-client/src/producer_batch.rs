//! A producer's outgoing batch. Each record is encoded once, when it is appended. The header is written on every send,
//! including retries.

use std::sync::Arc;

use ottla_record::batch::{BATCH_OVERHEAD, HeaderFields, NO_TIMESTAMP, TimestampType};
use ottla_record::builder::{BatchOptions, NewRecord, write_record};
use ottla_record::compression::{self, Codec, CompressionError};
use ottla_record::records::Records;
use ottla_record::wire::{Reader, Writer};

/// The producer id and epoch of a batch, and the sequence of its first record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Numbering {
    pub producer: (i64, i16),
    pub base_sequence: i32,
}

/// Records of one partition that are sent together. `H` is the caller's data for the batch, such as its result.
pub struct ProducerBatch<H> {
    /// Name of the topic.
    pub topic: Arc<str>,
    /// Index of the partition.
    pub partition: i32,
    /// The id of the broker to send the batch to, as of the last `drain`.
    pub leader_id: i32,
    /// The caller's data for the batch.
    pub handle: H,
    /// The number of send attempts.
    pub attempts: u32,
    /// The time of the first append, in ms of the caller's clock.
    pub created_ms: i64,
    pub(crate) not_before_ms: i64,
    /// Whether a caller waits for one of its records. The batch then lingers only while another batch is in flight.
    pub(crate) is_awaited: bool,
    /// A serial number that increases with each new batch. Both halves of a split batch keep the original's number.
    pub(crate) serial: u64,
    pub(crate) numbering: Option<Numbering>,
    /// Space for the header, followed by the uncompressed records.
    bytes: Vec<u8>,
    compressed: Option<Vec<u8>>,
    base_timestamp: i64,
    max_timestamp: i64,
    record_count: i32,
}

impl<H> ProducerBatch<H> {
    pub(crate) fn new(topic: Arc<str>, partition: i32, handle: H, created_ms: i64, capacity_bytes: usize) -> Self {
        let mut bytes = Vec::with_capacity(capacity_bytes.max(BATCH_OVERHEAD));
        bytes.resize(BATCH_OVERHEAD, 0);
        Self {
            topic,
            partition,
            leader_id: -1,
            handle,
            attempts: 0,
            created_ms,
            not_before_ms: created_ms,
            is_awaited: false,
            serial: 0,
            numbering: None,
            bytes,
            compressed: None,
            base_timestamp: NO_TIMESTAMP,
            max_timestamp: NO_TIMESTAMP,
            record_count: 0,
        }
    }

    pub(crate) fn append(&mut self, record: &NewRecord<'_>) {
        if self.record_count == 0 {
            self.base_timestamp = record.timestamp_ms;
        }
        let timestamp_delta = record.timestamp_ms.wrapping_sub(self.base_timestamp);
        write_record(self.record_count, timestamp_delta, record, &mut self.bytes);
        self.max_timestamp = self.max_timestamp.max(record.timestamp_ms);
        self.record_count += 1;
    }

    /// Returns the uncompressed size.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the number of records.
    pub fn record_count(&self) -> i32 {
        self.record_count
    }

    /// Returns the batch encoded for a Produce request. The codec in `options` must be the same in every call.
    ///
    /// # Errors
    /// `InvalidLevel`.
    pub fn seal(&mut self, options: &BatchOptions) -> Result<&[u8], CompressionError> {
        let batch = if options.compression.codec == Codec::None {
            &mut self.bytes
        } else {
            if self.compressed.is_none() {
                let header = vec![0; BATCH_OVERHEAD];
                let records = &self.bytes[BATCH_OVERHEAD..];
                self.compressed = Some(compression::compress(options.compression, records, header)?);
            }
            self.compressed.as_mut().expect("compressed above")
        };
        HeaderFields {
            base_offset: 0,
            partition_leader_epoch: options.partition_leader_epoch,
            codec: options.compression.codec,
            timestamp_type: TimestampType::CreateTime,
            transactional: options.transactional,
            control: false,
            delete_horizon: false,
            last_offset_delta: self.record_count - 1,
            base_timestamp: self.base_timestamp,
            max_timestamp: self.max_timestamp,
            producer_id: options.producer_id,
            producer_epoch: options.producer_epoch,
            base_sequence: options.base_sequence,
            record_count: self.record_count,
        }
        .write(batch);
        Ok(batch)
    }

    /// Builds a size-prefixed Produce request (versions 9 to 12) that holds only this batch.
    ///
    /// `prefix` is the request's header and its fields before the topics.
    ///
    /// # Errors
    /// As `seal`.
    pub fn request_frame(&mut self, prefix: &[u8], options: &BatchOptions) -> Result<Vec<u8>, CompressionError> {
        let mut out = Writer::with_capacity(prefix.len() + self.topic.len() + self.size_bytes() + 32);
        out.i32(0);
        out.raw(prefix);
        out.array_len(true, 1);
        out.string(true, &self.topic);
        out.array_len(true, 1);
        out.i32(self.partition);
        let records = self.seal(options)?;
        out.array_len(true, records.len());
        out.raw(records);
        out.raw(&[0; 3]); // no tagged fields in the partition, the topic and the request
        out.set_i32(0, out.len() as i32 - 4);
        Ok(out.into_bytes())
    }

    /// Returns the base offset and the log append time if `frame` is the complete, successful response to
    /// `request_frame`.
    pub fn acknowledgement(&self, frame: &[u8], correlation_id: i32) -> Option<(i64, i64)> {
        let mut input = Reader::new(frame);
        let is_written = usize::try_from(input.i32().ok()?) == Ok(input.left())
            && input.i32().ok()? == correlation_id
            && input.take(2, "one topic and no tagged fields").ok()? == [0, 2]
            && input.string(true, "name").ok()? == &*self.topic
            && input.uvarint().ok()? == 2
            && input.i32().ok()? == self.partition
            && input.i16().ok()? == 0;
        is_written.then_some((input.i64().ok()?, input.i64().ok()?))
    }

    /// Splits the records into two batches, in order, after a broker rejected the batch as too large.
    ///
    /// # Panics
    /// If there are fewer than two records.
    pub(crate) fn split(&self, mut handle: impl FnMut() -> H) -> [Self; 2] {
        assert!(self.record_count > 1, "one record cannot be split");
        let capacity_bytes = self.bytes.len() / 2 + BATCH_OVERHEAD;
        let mut half = || {
            Self::new(
                Arc::clone(&self.topic),
                self.partition,
                handle(),
                self.created_ms,
                capacity_bytes,
            )
        };
        let mut halves = [half(), half()];
        for half in &mut halves {
            half.serial = self.serial;
        }
        let first_count = self.record_count / 2;
        for record in Records::new(&self.bytes[BATCH_OVERHEAD..], self.record_count) {
            let record = record.expect("records that were written here can be read");
            let headers: Vec<_> = record.headers.iter().collect();
            halves[usize::from(record.offset_delta >= first_count)].append(&NewRecord {
                timestamp_ms: self.base_timestamp.wrapping_add(record.timestamp_delta),
                key: record.key,
                value: record.value,
                headers: &headers,
            });
        }
        halves
    }
}

#[cfg(test)]
mod tests {
    use ottla_record::batch::BatchView;
    use ottla_record::builder::build_batch;
    use ottla_record::compression::Compression;

    use super::*;

    /// Returns a batch's decompressed records and its header fields.
    fn content(batch: &[u8]) -> (Vec<u8>, Vec<i64>) {
        let batch = BatchView::parse(batch).unwrap();
        batch.verify_crc().unwrap();
        let numbers = vec![
            i64::from(batch.record_count()),
            i64::from(batch.last_offset_delta()),
            i64::from(batch.attributes()),
            batch.base_timestamp(),
            batch.max_timestamp(),
            batch.producer_id(),
            i64::from(batch.base_sequence()),
        ];
        (batch.decompressed(1 << 20).unwrap().into_owned(), numbers)
    }

    #[test]
    fn batches_match_the_builder_and_splitting_keeps_all_records() {
        let headers = [(&b"h"[..], None), (b"i", Some(&b"x"[..]))];
        let record = |(i, value): (i64, &'static [u8])| NewRecord {
            timestamp_ms: 50 - i,
            key: Some(b"k"),
            value: Some(value),
            headers: &headers,
        };
        let records = [(0, &b"a"[..]), (1, b"b"), (2, b"c")].map(record);
        for codec in Codec::ALL {
            let options = BatchOptions {
                compression: Compression { codec, level: None },
                producer_id: 4,
                producer_epoch: 1,
                base_sequence: 9,
                ..BatchOptions::default()
            };
            let expected = |records: &[NewRecord<'_>]| content(&build_batch(options, records.to_vec()).unwrap());
            let mut whole = ProducerBatch::new("t".into(), 0, (), 0, 0);
            for record in &records {
                whole.append(record);
            }
            for _ in 0..2 {
                assert_eq!(content(whole.seal(&options).unwrap()), expected(&records));
            }
            let [mut first, mut second] = whole.split(|| ());
            assert_eq!(content(first.seal(&options).unwrap()), expected(&records[..1]));
            assert_eq!(content(second.seal(&options).unwrap()), expected(&records[1..]));
        }
    }
}
