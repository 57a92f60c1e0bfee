//! Reading and writing the header of a record batch.
//!
//! Layout (big-endian; Kafka: `DefaultRecordBatch`):
//!
//! ```text
//!  0 base offset i64        17 crc u32               43 producer id i64
//!  8 length i32 (from 12)   21 attributes i16        51 producer epoch i16
//! 12 leader epoch i32       23 last offset delta i32 53 base sequence i32
//! 16 magic i8 (2)           27 base timestamp i64    57 record count i32
//!                           35 max timestamp i64     61 records
//! ```
//!
//! The CRC-32C covers everything from the attributes on. A leader can therefore stamp base offset and leader epoch
//! without touching it, and must recompute it when it changes timestamps.

use crate::compression::Codec;

/// Size of the base offset and length fields, which the batch length does not include.
pub const LOG_OVERHEAD: usize = 12;
/// Bytes of a batch's header; the records follow.
pub const BATCH_OVERHEAD: usize = 61;
/// The magic byte of format v2, the only format written since Kafka 4.0. See `legacy` for the older formats that logs
/// may still hold.
pub const MAGIC: i8 = 2;
/// The producer id of a batch from a producer that is not idempotent.
pub const NO_PRODUCER_ID: i64 = -1;
/// The producer epoch of a batch that has no producer id.
pub const NO_PRODUCER_EPOCH: i16 = -1;
/// The base sequence of a batch that has no sequence numbers.
pub const NO_SEQUENCE: i32 = -1;
/// The value for a missing timestamp in a record or a batch.
pub const NO_TIMESTAMP: i64 = -1;
/// The value for a missing leader epoch. Producers send this value.
pub const NO_LEADER_EPOCH: i32 = -1;

pub(crate) const LENGTH_AT: usize = 8;
pub(crate) const LEADER_EPOCH_AT: usize = 12;
pub(crate) const MAGIC_AT: usize = 16;
pub(crate) const CRC_AT: usize = 17;
pub(crate) const ATTRIBUTES_AT: usize = 21;
const LAST_OFFSET_DELTA_AT: usize = 23;
const BASE_TIMESTAMP_AT: usize = 27;
pub(crate) const MAX_TIMESTAMP_AT: usize = 35;
const PRODUCER_ID_AT: usize = 43;
const PRODUCER_EPOCH_AT: usize = 51;
const BASE_SEQUENCE_AT: usize = 53;
const RECORD_COUNT_AT: usize = 57;

const CODEC_MASK: i16 = 0x07;
pub(crate) const TIMESTAMP_TYPE_FLAG: i16 = 0x08;
const TRANSACTIONAL_FLAG: i16 = 0x10;
const CONTROL_FLAG: i16 = 0x20;
const DELETE_HORIZON_FLAG: i16 = 0x40;

/// The source of a batch's timestamps (Kafka: `TimestampType`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum TimestampType {
    /// The producer sets the timestamps.
    #[default]
    CreateTime,
    /// The broker sets the timestamp when it appends the batch. Every record has the batch's max timestamp.
    LogAppendTime,
}

/// An error in the encoding of a batch.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The bytes end before the batch does: a truncated tail, or a short read.
    #[error("truncated batch: {needed} bytes needed, {available} available")]
    Truncated {
        /// Bytes required for the batch, or for its first fields.
        needed: usize,
        /// Bytes available.
        available: usize,
    },
    /// The length field is too small for a batch.
    #[error("batch length field is {length}, below the minimum")]
    InvalidLength {
        /// The value of the length field.
        length: i32,
    },
    /// Not format v2.
    #[error("batch magic is {magic}, expected 2")]
    UnsupportedMagic {
        /// The value of the magic byte.
        magic: i8,
    },
    /// The checksum does not match.
    #[error("batch crc: {computed:#010x} computed, header says {stored:#010x}")]
    CrcMismatch {
        /// The header's checksum.
        stored: u32,
        /// The checksum of the bytes.
        computed: u32,
    },
    /// Attributes name a codec that does not exist.
    #[error("batch codec id {id} is unknown")]
    UnknownCodec {
        /// Bits 0 to 2 of the attributes.
        id: u8,
    },
}

/// The 61 bytes of a batch's header; all getters are plain reads of fields.
#[derive(Clone, Copy)]
pub struct BatchHeader<'a> {
    bytes: &'a [u8; BATCH_OVERHEAD],
}

impl<'a> BatchHeader<'a> {
    /// Views the header at the start of `bytes`, which need not hold the rest of the batch.
    ///
    /// # Errors
    /// `Truncated` (fewer than 61 bytes), `InvalidLength`, `UnsupportedMagic`.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, BatchError> {
        let Some(header) = bytes.first_chunk::<BATCH_OVERHEAD>() else {
            return Err(BatchError::Truncated {
                needed: BATCH_OVERHEAD,
                available: bytes.len(),
            });
        };
        let view = Self { bytes: header };
        let length = view.i32_at(LENGTH_AT);
        if length < (BATCH_OVERHEAD - LOG_OVERHEAD) as i32 {
            return Err(BatchError::InvalidLength { length });
        }
        if view.magic() != MAGIC {
            return Err(BatchError::UnsupportedMagic { magic: view.magic() });
        }
        Ok(view)
    }

    /// Wraps a header synthesized for a legacy message, whose length may be below the minimum for a batch.
    pub(crate) fn of_legacy(bytes: &'a [u8; BATCH_OVERHEAD]) -> Self {
        Self { bytes }
    }

    #[inline]
    fn array_at<const N: usize>(self, at: usize) -> [u8; N] {
        let mut field = [0; N];
        field.copy_from_slice(&self.bytes[at..at + N]);
        field
    }

    #[inline]
    fn i64_at(self, at: usize) -> i64 {
        i64::from_be_bytes(self.array_at(at))
    }

    #[inline]
    fn i32_at(self, at: usize) -> i32 {
        i32::from_be_bytes(self.array_at(at))
    }

    #[inline]
    fn i16_at(self, at: usize) -> i16 {
        i16::from_be_bytes(self.array_at(at))
    }

    /// Returns the offset of the first record that the batch was built with (compaction may have removed it).
    #[inline]
    pub fn base_offset(self) -> i64 {
        self.i64_at(0)
    }

    /// Returns the batch's original last offset. Compaction preserves it, so never derive it from the record count.
    #[inline]
    pub fn last_offset(self) -> i64 {
        self.base_offset().wrapping_add(i64::from(self.last_offset_delta()))
    }

    /// Returns the offset after the batch.
    #[inline]
    pub fn next_offset(self) -> i64 {
        self.last_offset().wrapping_add(1)
    }

    /// Returns the size of the whole batch, header included.
    #[inline]
    pub fn size_bytes(self) -> usize {
        // `parse` checked that the length is positive.
        LOG_OVERHEAD + self.i32_at(LENGTH_AT) as usize
    }

    /// Returns the epoch of the leader that appended the batch; -1 from producers.
    #[inline]
    pub fn partition_leader_epoch(self) -> i32 {
        self.i32_at(LEADER_EPOCH_AT)
    }

    /// Returns the format version: 2, or 0 or 1 in a header synthesized for a legacy message.
    #[inline]
    pub fn magic(self) -> i8 {
        self.bytes[MAGIC_AT] as i8
    }

    /// Returns the stored CRC-32C.
    #[inline]
    pub fn crc(self) -> u32 {
        self.i32_at(CRC_AT) as u32
    }

    /// Returns all attribute bits.
    #[inline]
    pub fn attributes(self) -> i16 {
        self.i16_at(ATTRIBUTES_AT)
    }

    /// Returns how the records are compressed.
    ///
    /// # Errors
    /// `UnknownCodec` for ids 5 to 7.
    #[inline]
    pub fn codec(self) -> Result<Codec, BatchError> {
        let id = (self.attributes() & CODEC_MASK) as u8;
        Codec::from_id(id).ok_or(BatchError::UnknownCodec { id })
    }

    /// Returns the timestamp type.
    #[inline]
    pub fn timestamp_type(self) -> TimestampType {
        if self.attributes() & TIMESTAMP_TYPE_FLAG == 0 {
            TimestampType::CreateTime
        } else {
            TimestampType::LogAppendTime
        }
    }

    /// Returns whether the batch belongs to a transaction.
    #[inline]
    pub fn is_transactional(self) -> bool {
        self.attributes() & TRANSACTIONAL_FLAG != 0
    }

    /// Returns whether the batch holds control records: transaction markers or the quorum's records.
    #[inline]
    pub fn is_control(self) -> bool {
        self.attributes() & CONTROL_FLAG != 0
    }

    /// Returns the time at which compaction may drop the batch's tombstones or marker (KIP-534), in Unix ms.
    ///
    /// If set, it is stored in the base timestamp field, and record timestamps are relative to it.
    #[inline]
    pub fn delete_horizon_ms(self) -> Option<i64> {
        (self.attributes() & DELETE_HORIZON_FLAG != 0).then(|| self.base_timestamp())
    }

    /// Returns the last offset minus the base offset, which is also the last sequence minus the base sequence.
    #[inline]
    pub fn last_offset_delta(self) -> i32 {
        self.i32_at(LAST_OFFSET_DELTA_AT)
    }

    /// Returns the timestamp that record timestamps are relative to, in Unix ms.
    #[inline]
    pub fn base_timestamp(self) -> i64 {
        self.i64_at(BASE_TIMESTAMP_AT)
    }

    /// Returns the largest timestamp of the batch, in Unix ms; -1 if none.
    #[inline]
    pub fn max_timestamp(self) -> i64 {
        self.i64_at(MAX_TIMESTAMP_AT)
    }

    /// Returns the producer id, -1 if the producer is not idempotent.
    #[inline]
    pub fn producer_id(self) -> i64 {
        self.i64_at(PRODUCER_ID_AT)
    }

    /// Returns whether a producer id is set.
    #[inline]
    pub fn has_producer_id(self) -> bool {
        self.producer_id() > NO_PRODUCER_ID
    }

    /// Returns the producer epoch, -1 without a producer id.
    #[inline]
    pub fn producer_epoch(self) -> i16 {
        self.i16_at(PRODUCER_EPOCH_AT)
    }

    /// Returns the sequence of the first record, -1 if none.
    #[inline]
    pub fn base_sequence(self) -> i32 {
        self.i32_at(BASE_SEQUENCE_AT)
    }

    /// Returns the sequence of the last record, -1 if none; wraps from `i32::MAX` to 0.
    #[inline]
    pub fn last_sequence(self) -> i32 {
        match self.base_sequence() {
            NO_SEQUENCE => NO_SEQUENCE,
            base => increment_sequence(base, self.last_offset_delta()),
        }
    }

    /// Returns the number of records. After compaction it may be less than the offset range, or even 0.
    #[inline]
    pub fn record_count(self) -> i32 {
        self.i32_at(RECORD_COUNT_AT)
    }
}

/// Adds a non-negative `increment` to `sequence`, wrapping from `i32::MAX` to 0 (Kafka: `incrementSequence`).
#[inline]
pub fn increment_sequence(sequence: i32, increment: i32) -> i32 {
    (i64::from(sequence) + i64::from(increment)).rem_euclid(1 << 31) as i32
}

/// The fields of a header that is to be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeaderFields {
    /// Offset of the first record.
    pub base_offset: i64,
    /// The leader epoch; -1 from producers.
    pub partition_leader_epoch: i32,
    /// How the payload is compressed.
    pub codec: Codec,
    /// The timestamp type.
    pub timestamp_type: TimestampType,
    /// Whether the batch is part of a transaction.
    pub transactional: bool,
    /// Whether the batch holds control records.
    pub control: bool,
    /// The base timestamp is a delete horizon (KIP-534).
    pub delete_horizon: bool,
    /// Last offset minus base offset.
    pub last_offset_delta: i32,
    /// The timestamp that record timestamps are relative to, in Unix ms.
    pub base_timestamp: i64,
    /// Largest timestamp, in Unix ms.
    pub max_timestamp: i64,
    /// The producer id, or -1.
    pub producer_id: i64,
    /// The producer epoch, or -1.
    pub producer_epoch: i16,
    /// The first record's sequence number, or -1.
    pub base_sequence: i32,
    /// Records in the payload.
    pub record_count: i32,
}

impl HeaderFields {
    /// Returns the fields of an existing batch, to be changed and written again.
    ///
    /// # Errors
    /// `UnknownCodec`.
    pub fn of(header: &BatchHeader<'_>) -> Result<Self, BatchError> {
        Ok(Self {
            base_offset: header.base_offset(),
            partition_leader_epoch: header.partition_leader_epoch(),
            codec: header.codec()?,
            timestamp_type: header.timestamp_type(),
            transactional: header.is_transactional(),
            control: header.is_control(),
            delete_horizon: header.delete_horizon_ms().is_some(),
            last_offset_delta: header.last_offset_delta(),
            base_timestamp: header.base_timestamp(),
            max_timestamp: header.max_timestamp(),
            producer_id: header.producer_id(),
            producer_epoch: header.producer_epoch(),
            base_sequence: header.base_sequence(),
            record_count: header.record_count(),
        })
    }

    #[inline]
    fn attributes(&self) -> i16 {
        let flag = |set: bool, bit: i16| if set { bit } else { 0 };
        i16::from(self.codec.id())
            | flag(self.timestamp_type == TimestampType::LogAppendTime, TIMESTAMP_TYPE_FLAG)
            | flag(self.transactional, TRANSACTIONAL_FLAG)
            | flag(self.control, CONTROL_FLAG)
            | flag(self.delete_horizon, DELETE_HORIZON_FLAG)
    }

    /// Writes length, magic, CRC and these fields over the first 61 bytes of `batch`, which is the whole batch with
    /// its payload already in place.
    ///
    /// # Panics
    /// If `batch` is shorter than a header or too long for the length field.
    pub fn write(&self, batch: &mut [u8]) {
        assert!(batch.len() >= BATCH_OVERHEAD, "a batch has a header");
        let length = i32::try_from(batch.len() - LOG_OVERHEAD).expect("a batch is smaller than 2 GiB");
        let mut put = |at: usize, field: &[u8]| batch[at..at + field.len()].copy_from_slice(field);
        put(0, &self.base_offset.to_be_bytes());
        put(LENGTH_AT, &length.to_be_bytes());
        put(LEADER_EPOCH_AT, &self.partition_leader_epoch.to_be_bytes());
        put(MAGIC_AT, &MAGIC.to_be_bytes());
        put(ATTRIBUTES_AT, &self.attributes().to_be_bytes());
        put(LAST_OFFSET_DELTA_AT, &self.last_offset_delta.to_be_bytes());
        put(BASE_TIMESTAMP_AT, &self.base_timestamp.to_be_bytes());
        put(MAX_TIMESTAMP_AT, &self.max_timestamp.to_be_bytes());
        put(PRODUCER_ID_AT, &self.producer_id.to_be_bytes());
        put(PRODUCER_EPOCH_AT, &self.producer_epoch.to_be_bytes());
        put(BASE_SEQUENCE_AT, &self.base_sequence.to_be_bytes());
        put(RECORD_COUNT_AT, &self.record_count.to_be_bytes());
        stamp_crc(batch);
    }
}

/// Computes the CRC-32C of one whole batch and stores it.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn stamp_crc(batch: &mut [u8]) {
    let crc = crc32c::crc32c(&batch[ATTRIBUTES_AT..]);
    batch[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_be_bytes());
}
