//! A complete record batch in a buffer: its bytes, its checksum, and in-place updates.

use crate::header::{ATTRIBUTES_AT, LEADER_EPOCH_AT, MAX_TIMESTAMP_AT, TIMESTAMP_TYPE_FLAG};
pub use crate::header::{
    BATCH_OVERHEAD, BatchError, BatchHeader, HeaderFields, LOG_OVERHEAD, MAGIC, NO_LEADER_EPOCH, NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID, NO_SEQUENCE, NO_TIMESTAMP, TimestampType, increment_sequence, stamp_crc,
};

/// One whole batch in a buffer. Dereferences to its header.
#[derive(Clone, Copy)]
pub struct BatchView<'a> {
    header: BatchHeader<'a>,
    bytes: &'a [u8],
}

impl<'a> std::ops::Deref for BatchView<'a> {
    type Target = BatchHeader<'a>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        &self.header
    }
}

impl<'a> BatchView<'a> {
    /// Views the batch at the start of `bytes`; more may follow it. Does not check the CRC.
    ///
    /// # Errors
    /// `Truncated`, `InvalidLength`, `UnsupportedMagic`.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, BatchError> {
        let header = BatchHeader::parse(bytes)?;
        let needed = header.size_bytes();
        let Some(bytes) = bytes.get(..needed) else {
            return Err(BatchError::Truncated {
                needed,
                available: bytes.len(),
            });
        };
        Ok(Self { header, bytes })
    }

    /// Returns the whole batch.
    #[inline]
    pub fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the records, compressed if a codec is set.
    #[inline]
    pub fn payload(self) -> &'a [u8] {
        &self.bytes[BATCH_OVERHEAD..]
    }

    /// Compares the stored CRC-32C with the bytes.
    ///
    /// # Errors
    /// `CrcMismatch`.
    pub fn verify_crc(self) -> Result<(), BatchError> {
        let (stored, computed) = (self.crc(), crc32c::crc32c(&self.bytes[ATTRIBUTES_AT..]));
        if stored == computed {
            Ok(())
        } else {
            Err(BatchError::CrcMismatch { stored, computed })
        }
    }
}

impl std::fmt::Debug for BatchView<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BatchView")
            .field("offsets", &(self.base_offset()..=self.last_offset()))
            .field("size_bytes", &self.size_bytes())
            .field("leader_epoch", &self.partition_leader_epoch())
            .field("attributes", &self.attributes())
            .field(
                "producer",
                &(self.producer_id(), self.producer_epoch(), self.base_sequence()),
            )
            .field("record_count", &self.record_count())
            .finish_non_exhaustive()
    }
}

/// An iterator over the batches of a buffer. It stops after the first error, and reports an incomplete batch as
/// `Truncated`.
#[derive(Debug, Clone)]
pub struct Batches<'a> {
    bytes: &'a [u8],
    position: usize,
    failed: bool,
}

impl<'a> Batches<'a> {
    /// Creates an iterator from the start of `bytes`.
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self {
            bytes,
            position: 0,
            failed: false,
        }
    }

    /// Returns the byte position of the next batch in the buffer, or of the invalid batch after an error.
    #[inline]
    pub fn position(&self) -> usize {
        self.position
    }
}

impl<'a> Iterator for Batches<'a> {
    type Item = Result<BatchView<'a>, BatchError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let rest = &self.bytes[self.position..];
        if rest.is_empty() || self.failed {
            return None;
        }
        let batch = BatchView::parse(rest);
        match &batch {
            Ok(view) => self.position += view.size_bytes(),
            Err(_) => self.failed = true,
        }
        Some(batch)
    }
}

/// Sets the base offset and the leader epoch, which the leader assigns. The CRC covers neither field.
///
/// # Panics
/// If `batch` is shorter than a header.
#[inline]
pub fn stamp_offset_and_epoch(batch: &mut [u8], base_offset: i64, leader_epoch: i32) {
    assert!(batch.len() >= BATCH_OVERHEAD, "a batch has a header");
    batch[..8].copy_from_slice(&base_offset.to_be_bytes());
    batch[LEADER_EPOCH_AT..LEADER_EPOCH_AT + 4].copy_from_slice(&leader_epoch.to_be_bytes());
}

/// Sets timestamp type and max timestamp of one whole batch; recomputes the CRC if either changed.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn stamp_timestamp(batch: &mut [u8], timestamp_type: TimestampType, max_timestamp: i64) {
    assert!(batch.len() >= BATCH_OVERHEAD, "a batch has a header");
    let old_attributes = i16::from_be_bytes([batch[ATTRIBUTES_AT], batch[ATTRIBUTES_AT + 1]]);
    let attributes = match timestamp_type {
        TimestampType::CreateTime => old_attributes & !TIMESTAMP_TYPE_FLAG,
        TimestampType::LogAppendTime => old_attributes | TIMESTAMP_TYPE_FLAG,
    };
    let max_field = MAX_TIMESTAMP_AT..MAX_TIMESTAMP_AT + 8;
    if attributes == old_attributes && batch[max_field.clone()] == max_timestamp.to_be_bytes() {
        return;
    }
    batch[ATTRIBUTES_AT..ATTRIBUTES_AT + 2].copy_from_slice(&attributes.to_be_bytes());
    batch[max_field].copy_from_slice(&max_timestamp.to_be_bytes());
    stamp_crc(batch);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compression::Codec;
    use crate::header::{LENGTH_AT, MAGIC_AT};

    fn fields() -> HeaderFields {
        HeaderFields {
            base_offset: 40,
            partition_leader_epoch: 7,
            codec: Codec::Zstd,
            timestamp_type: TimestampType::CreateTime,
            transactional: true,
            control: false,
            delete_horizon: false,
            last_offset_delta: 9,
            base_timestamp: 1_000,
            max_timestamp: 1_009,
            producer_id: 5,
            producer_epoch: 3,
            base_sequence: i32::MAX - 4,
            record_count: 10,
        }
    }

    fn batch(payload: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0; BATCH_OVERHEAD];
        bytes.extend_from_slice(payload);
        fields().write(&mut bytes);
        bytes
    }

    #[test]
    fn fields_written_are_fields_read() {
        let bytes = batch(b"payload");
        let view = BatchView::parse(&bytes).unwrap();
        assert_eq!(HeaderFields::of(&view), Ok(fields()));
        assert_eq!(
            (view.last_offset(), view.next_offset(), view.size_bytes()),
            (49, 50, 68)
        );
        assert_eq!(view.payload(), b"payload");
        assert_eq!(view.delete_horizon_ms(), None);
        view.verify_crc().unwrap();
    }

    #[test]
    fn sequences_wrap_to_zero() {
        let bytes = batch(b"");
        assert_eq!(BatchView::parse(&bytes).unwrap().last_sequence(), 4);
        assert_eq!(increment_sequence(i32::MAX, 1), 0);
        assert_eq!(increment_sequence(i32::MAX, i32::MAX), i32::MAX - 1);
        assert_eq!(increment_sequence(0, 0), 0);
    }

    #[test]
    fn stamping_offset_and_epoch_keeps_the_crc() {
        let mut bytes = batch(b"payload");
        stamp_offset_and_epoch(&mut bytes, 1 << 40, 12);
        let view = BatchView::parse(&bytes).unwrap();
        assert_eq!(
            (view.base_offset(), view.last_offset(), view.partition_leader_epoch()),
            (1 << 40, (1 << 40) + 9, 12)
        );
        view.verify_crc().unwrap();
    }

    #[test]
    fn stamping_timestamps_recomputes_the_crc() {
        let mut bytes = batch(b"payload");
        stamp_timestamp(&mut bytes, TimestampType::LogAppendTime, 77);
        let view = BatchView::parse(&bytes).unwrap();
        assert_eq!(
            (view.timestamp_type(), view.max_timestamp()),
            (TimestampType::LogAppendTime, 77)
        );
        assert!(view.is_transactional() && view.codec() == Ok(Codec::Zstd));
        view.verify_crc().unwrap();
    }

    #[test]
    fn any_changed_byte_after_the_crc_is_noticed() {
        let bytes = batch(b"payload");
        for at in ATTRIBUTES_AT..bytes.len() {
            let mut corrupt = bytes.clone();
            corrupt[at] ^= 0x10;
            assert!(matches!(
                BatchView::parse(&corrupt).unwrap().verify_crc(),
                Err(BatchError::CrcMismatch { .. })
            ));
        }
    }

    #[test]
    fn iteration_stops_at_a_truncated_tail_and_reports_its_position() {
        let mut bytes = batch(b"one");
        bytes.extend_from_slice(&batch(b"two")[..20]);
        let mut batches = Batches::new(&bytes);
        assert_eq!(batches.next().unwrap().unwrap().payload(), b"one");
        assert_eq!(
            batches.next().unwrap().unwrap_err(),
            BatchError::Truncated {
                needed: 61,
                available: 20
            }
        );
        assert_eq!(batches.position(), 64);
        assert!(batches.next().is_none());
    }

    #[test]
    fn impossible_headers_are_rejected() {
        let mut bytes = batch(b"");
        bytes[LENGTH_AT..LENGTH_AT + 4].copy_from_slice(&(-1i32).to_be_bytes());
        assert_eq!(
            BatchView::parse(&bytes).unwrap_err(),
            BatchError::InvalidLength { length: -1 }
        );
        let mut bytes = batch(b"");
        bytes[MAGIC_AT] = 1;
        assert_eq!(
            BatchView::parse(&bytes).unwrap_err(),
            BatchError::UnsupportedMagic { magic: 1 }
        );
        let mut fields = batch(b"");
        fields[ATTRIBUTES_AT + 1] = 5;
        assert_eq!(
            BatchView::parse(&fields).unwrap().codec(),
            Err(BatchError::UnknownCodec { id: 5 })
        );
        assert_eq!(
            BatchView::parse(&[0; 60]).unwrap_err(),
            BatchError::Truncated {
                needed: 61,
                available: 60
            }
        );
    }
}
