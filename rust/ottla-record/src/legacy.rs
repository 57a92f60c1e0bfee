//! Messages of formats v0 and v1, which brokers wrote before Kafka 0.11. No producer sends them any more, but logs hold
//! them, and consumers still read them.
//!
//! Layout (big-endian; Kafka: `LegacyRecord`, `AbstractLegacyRecordBatch`):
//!
//! ```text
//!  0 offset i64                            17 attributes i8 (0 to 2: codec, 3: LogAppendTime)
//!  8 length i32 (from 12)                  18 timestamp i64 (v1 only)
//! 12 crc u32 (CRC-32 of all that follows)     key length i32, key (-1: null)
//! 16 magic i8 (0 or 1)                        value length i32, value (-1: null)
//! ```
//!
//! A compressed message is a wrapper: its value holds the compressed inner messages, and its offset is that of the
//! last of them. Inner offsets are absolute in v0, and relative to the first inner message in v1.

use std::borrow::Cow;

use crate::batch::{
    BATCH_OVERHEAD, BatchError, BatchHeader, BatchView, HeaderFields, LOG_OVERHEAD, MAGIC, NO_LEADER_EPOCH,
    NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, NO_TIMESTAMP, TimestampType,
};
use crate::builder::{BatchBuilder, BatchOptions, NewRecord};
use crate::compression::{self, Codec, Compression};
use crate::header::{ATTRIBUTES_AT as V2_ATTRIBUTES_AT, CRC_AT, LENGTH_AT, MAGIC_AT};
use crate::records::RecordsError;

const MESSAGE_CRC_AT: usize = 12;
const ATTRIBUTES_AT: usize = 17;
const TIMESTAMP_AT: usize = 18;
const V1: i8 = 1;
const CODEC_MASK: u8 = 0x07;
const LOG_APPEND_TIME: u8 = 0x08;

/// A buffer for the v2 header that is synthesized for a legacy message.
pub type HeaderBuffer = [u8; BATCH_OVERHEAD];

/// Returns whether a log entry's magic byte is that of a legacy format. This is also true of zeroed bytes.
pub fn is_legacy(entry: &[u8]) -> bool {
    entry.get(MAGIC_AT).is_some_and(|&magic| magic < MAGIC as u8)
}

/// Parses the header of a log entry in any format. For a legacy message, synthesizes a v2 header in `buffer`.
///
/// A compressed legacy message holds only its last offset, which is also used as the base offset.
///
/// # Errors
/// As [`BatchHeader::parse`].
pub fn header_of<'a>(entry: &'a [u8], buffer: &'a mut HeaderBuffer) -> Result<BatchHeader<'a>, BatchError> {
    if !is_legacy(entry) {
        return BatchHeader::parse(entry);
    }
    let Frame {
        offset,
        magic,
        attributes,
        timestamp,
        size_bytes,
    } = Frame::parse(entry)?;
    let fields = HeaderFields {
        base_offset: offset,
        partition_leader_epoch: NO_LEADER_EPOCH,
        codec: Codec::None,
        timestamp_type: TimestampType::CreateTime,
        transactional: false,
        control: false,
        delete_horizon: false,
        last_offset_delta: 0,
        base_timestamp: timestamp,
        max_timestamp: timestamp,
        producer_id: NO_PRODUCER_ID,
        producer_epoch: NO_PRODUCER_EPOCH,
        base_sequence: NO_SEQUENCE,
        record_count: 1,
    };
    fields.write(buffer);
    buffer[LENGTH_AT..LOG_OVERHEAD].copy_from_slice(&((size_bytes - LOG_OVERHEAD) as i32).to_be_bytes());
    buffer[MAGIC_AT] = magic as u8;
    // The codec and timestamp type bits have the same meaning in v2. The other bits were never used.
    buffer[V2_ATTRIBUTES_AT + 1] = attributes & (CODEC_MASK | LOG_APPEND_TIME);
    buffer[CRC_AT..CRC_AT + 4].copy_from_slice(&entry[MESSAGE_CRC_AT..MESSAGE_CRC_AT + 4]);
    Ok(BatchHeader::of_legacy(buffer))
}

/// One whole entry of a log, in any format. Dereferences to its header.
#[derive(Clone, Copy)]
pub struct StoredBatch<'a> {
    header: BatchHeader<'a>,
    bytes: &'a [u8],
}

impl<'a> std::ops::Deref for StoredBatch<'a> {
    type Target = BatchHeader<'a>;

    fn deref(&self) -> &Self::Target {
        &self.header
    }
}

impl<'a> StoredBatch<'a> {
    /// Parses the entry at the start of `bytes` and verifies its checksum. More entries may follow it.
    ///
    /// # Errors
    /// `Truncated`, `InvalidLength`, `UnsupportedMagic`, `CrcMismatch`.
    pub fn parse(bytes: &'a [u8], buffer: &'a mut HeaderBuffer) -> Result<Self, BatchError> {
        let is_legacy = is_legacy(bytes);
        let header = header_of(bytes, buffer)?;
        let needed = header.size_bytes();
        let available = bytes.len();
        let bytes = bytes.get(..needed).ok_or(BatchError::Truncated { needed, available })?;
        if is_legacy {
            verify_crc(bytes)?;
        } else {
            BatchView::parse(bytes)?.verify_crc()?;
        }
        Ok(Self { header, bytes })
    }

    /// Returns the entry as it is stored in the log.
    pub fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the entry as a v2 batch. A legacy message may decompress to at most `limit_bytes`.
    ///
    /// # Errors
    /// Fails if the records of a legacy message cannot be read.
    pub fn to_v2(self, limit_bytes: usize) -> Result<Cow<'a, [u8]>, RecordsError> {
        if is_legacy(self.bytes) {
            convert(self.bytes, limit_bytes).map(Cow::Owned)
        } else {
            Ok(Cow::Borrowed(self.bytes))
        }
    }
}

/// Converts every legacy message in `bytes` to a v2 batch. Each may decompress to at most `limit_bytes`.
///
/// Also returns the error of the first message that cannot be converted. The bytes from there on are unchanged.
pub fn all_to_v2(bytes: &[u8], limit_bytes: usize) -> (Cow<'_, [u8]>, Option<RecordsError>) {
    let (mut made, mut copied_to, mut position) = (Vec::new(), 0, 0);
    let mut failed = None;
    let mut buffer = [0; BATCH_OVERHEAD];
    while let Some(entry) = bytes.get(position..).filter(|entry| !entry.is_empty()) {
        let size_bytes = match header_of(entry, &mut buffer).map(BatchHeader::size_bytes) {
            Ok(size_bytes) => size_bytes,
            Err(error) => {
                failed = is_legacy(entry).then(|| error.into());
                break;
            }
        };
        if is_legacy(entry) {
            let stored = StoredBatch::parse(entry, &mut buffer).map_err(Into::into);
            match stored.and_then(|stored| convert(stored.bytes, limit_bytes)) {
                Ok(batch) => {
                    made.extend_from_slice(&bytes[copied_to..position]);
                    made.extend_from_slice(&batch);
                    copied_to = position + size_bytes;
                }
                Err(error) => {
                    failed = Some(error);
                    break;
                }
            }
        }
        position += size_bytes;
    }
    if copied_to == 0 {
        return (Cow::Borrowed(bytes), failed);
    }
    made.extend_from_slice(&bytes[copied_to..]);
    (Cow::Owned(made), failed)
}

/// Returns the size of the legacy message at the start of `bytes`, or `None` if its header is implausible. The checks
/// reject nearly all data that merely has a zero where the magic byte would be.
pub fn possible_size(bytes: &[u8]) -> Option<usize> {
    let frame = Frame::parse(bytes).ok()?;
    let key_at = key_at(frame.magic);
    let key_length = i32::from_be_bytes(*bytes.get(key_at..)?.first_chunk()?);
    let rest_bytes = (frame.size_bytes - key_at - 8) as i64;
    let has_attributes = frame.attributes & !(CODEC_MASK | LOG_APPEND_TIME) == 0;
    (has_attributes && (-1..=rest_bytes).contains(&i64::from(key_length))).then_some(frame.size_bytes)
}

/// Returns whether the bytes are exactly one message with a valid checksum.
pub fn is_message(entry: &[u8]) -> bool {
    Message::parse(entry).is_some() && verify_crc(entry).is_ok()
}

/// The fields in front of a message's key.
struct Frame {
    offset: i64,
    magic: i8,
    attributes: u8,
    /// The timestamp; -1 in format v0, which has none.
    timestamp: i64,
    size_bytes: usize,
}

impl Frame {
    fn parse(bytes: &[u8]) -> Result<Self, BatchError> {
        let truncated = |needed| BatchError::Truncated {
            needed,
            available: bytes.len(),
        };
        let head = bytes
            .first_chunk::<TIMESTAMP_AT>()
            .ok_or_else(|| truncated(TIMESTAMP_AT))?;
        let magic = head[MAGIC_AT] as i8;
        let length = i32::from_be_bytes([head[8], head[9], head[10], head[11]]);
        // A message always has a key length and a value length, of four bytes each.
        let length_min = key_at(magic) + 8 - LOG_OVERHEAD;
        let size_bytes = usize::try_from(length)
            .ok()
            .filter(|length| *length >= length_min)
            .ok_or(BatchError::InvalidLength { length })?
            + LOG_OVERHEAD;
        let timestamp = if magic == V1 {
            let field = bytes.get(TIMESTAMP_AT..).and_then(|rest| rest.first_chunk::<8>());
            i64::from_be_bytes(*field.ok_or_else(|| truncated(size_bytes))?)
        } else {
            NO_TIMESTAMP
        };
        let mut offset = [0; 8];
        offset.copy_from_slice(&head[..8]);
        Ok(Self {
            offset: i64::from_be_bytes(offset),
            magic,
            attributes: head[ATTRIBUTES_AT],
            timestamp,
            size_bytes,
        })
    }
}

fn key_at(magic: i8) -> usize {
    if magic == V1 { TIMESTAMP_AT + 8 } else { TIMESTAMP_AT }
}

fn codec_of(attributes: u8) -> Result<Codec, BatchError> {
    let id = attributes & CODEC_MASK;
    // zstd was introduced after the legacy formats.
    Codec::from_id(id)
        .filter(|codec| *codec != Codec::Zstd)
        .ok_or(BatchError::UnknownCodec { id })
}

fn timestamp_type_of(attributes: u8) -> TimestampType {
    if attributes & LOG_APPEND_TIME == 0 {
        TimestampType::CreateTime
    } else {
        TimestampType::LogAppendTime
    }
}

/// Verifies the checksum of one complete message.
fn verify_crc(entry: &[u8]) -> Result<(), BatchError> {
    let (_, checked) = entry.split_at(MAGIC_AT);
    let mut crc = flate2::Crc::new();
    crc.update(checked);
    let stored = &entry[MESSAGE_CRC_AT..MAGIC_AT];
    let (stored, computed) = (
        u32::from_be_bytes([stored[0], stored[1], stored[2], stored[3]]),
        crc.sum(),
    );
    if stored == computed {
        Ok(())
    } else {
        Err(BatchError::CrcMismatch { stored, computed })
    }
}

struct Message<'a> {
    frame: Frame,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
}

impl<'a> Message<'a> {
    /// Parses `entry` as one message. Returns `None` unless the fields fill it exactly.
    fn parse(entry: &'a [u8]) -> Option<Self> {
        let frame = Frame::parse(entry).ok()?;
        let mut rest = entry.get(key_at(frame.magic)..)?;
        let mut take = || {
            let (length, after) = rest.split_first_chunk::<4>()?;
            let Ok(length) = usize::try_from(i32::from_be_bytes(*length)) else {
                rest = after;
                return Some(None);
            };
            let (blob, after) = after.split_at_checked(length)?;
            rest = after;
            Some(Some(blob))
        };
        let (key, value) = (take()?, take()?);
        rest.is_empty().then_some(Self { frame, key, value })
    }
}

/// Converts one complete, verified message to a v2 batch with the same offsets, timestamps and codec.
fn convert(entry: &[u8], limit_bytes: usize) -> Result<Vec<u8>, RecordsError> {
    let malformed = |index, what| RecordsError::Malformed { index, what };
    let outer = Message::parse(entry).ok_or(malformed(0, "length"))?;
    let codec = codec_of(outer.frame.attributes)?;
    let (timestamp_type, outer_timestamp) = (timestamp_type_of(outer.frame.attributes), outer.frame.timestamp);
    let (outer_offset, is_v1) = (outer.frame.offset, outer.frame.magic == V1);
    let expanded;
    let messages = if codec == Codec::None {
        vec![outer]
    } else {
        let payload = outer.value.ok_or(malformed(0, "compressed messages"))?;
        expanded = if codec == Codec::Lz4 && !is_v1 {
            compression::decompress_lz4_of_v0(payload, limit_bytes)?
        } else {
            compression::decompress(codec, payload, limit_bytes)?
        };
        inner_messages(&expanded)?
    };
    let last = messages.last().map(|message| message.frame.offset);
    let last = last.ok_or(malformed(0, "no messages"))?;
    // In v1, inner offsets are relative, and the wrapper message has the absolute offset of the last inner message.
    // Some producers left the wrapper's offset at 0, in which case the inner offsets are used unchanged (Kafka:
    // `DeepRecordsIterator`).
    let shift = if codec != Codec::None && is_v1 && outer_offset != 0 {
        outer_offset.wrapping_sub(last)
    } else {
        0
    };
    let base_offset = messages[0].frame.offset.wrapping_add(shift);
    if shift < 0 || base_offset < 0 {
        return Err(malformed(0, "offset"));
    }
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset,
        compression: Compression { codec, level: None },
        timestamp_type,
        ..BatchOptions::default()
    })?;
    let mut next = 0;
    for (index, message) in (0..).zip(&messages) {
        let offset_delta = i32::try_from(message.frame.offset.wrapping_add(shift).wrapping_sub(base_offset))
            .ok()
            .filter(|delta| *delta >= next)
            .ok_or(malformed(index, "offset"))?;
        next = offset_delta.saturating_add(1);
        builder.append_at(
            offset_delta,
            &NewRecord {
                timestamp_ms: message.frame.timestamp,
                key: message.key,
                value: message.value,
                headers: &[],
            },
        )?;
    }
    let max_timestamp = match timestamp_type {
        TimestampType::CreateTime => builder.max_timestamp(),
        TimestampType::LogAppendTime => outer_timestamp,
    };
    Ok(builder.finish_with(next - 1, max_timestamp)?)
}

fn inner_messages(expanded: &[u8]) -> Result<Vec<Message<'_>>, RecordsError> {
    let (mut rest, mut messages) = (expanded, Vec::new());
    while !rest.is_empty() {
        let index = messages.len() as i32;
        let malformed = |what| RecordsError::Malformed { index, what };
        let size_bytes = Frame::parse(rest)?.size_bytes;
        let (entry, after) = rest.split_at_checked(size_bytes).ok_or(malformed("length"))?;
        verify_crc(entry)?;
        let message = Message::parse(entry).ok_or(malformed("length"))?;
        if codec_of(message.frame.attributes)? != Codec::None {
            return Err(malformed("compressed twice"));
        }
        messages.push(message);
        rest = after;
    }
    Ok(messages)
}
