//! The bytes of the manifest: a sequence of frames, each of which applies as a whole or not at all.
//!
//! A frame is `length i32, crc32c i32`, and then what both cover: `version i8, sequence i64` and the changes. The first
//! frame lists all logs.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_record::types::TopicPartition;
use ottla_record::wire::{Reader, WireError, Writer};

use super::{Contents, CorruptRange, Entry, Offsets, SegmentEntry};
use crate::segment::MaxTimestamp;

const VERSION: i8 = 0;
const REMOVED: i8 = 0;
const OFFSETS: i8 = 1;
const OFFSETS_AND_CONTENTS: i8 = 2;
/// Stands for a greatest timestamp that is not known.
const UNKNOWN: MaxTimestamp = MaxTimestamp {
    timestamp: i64::MIN,
    offset: -1,
};

/// A frame that is being built.
pub(super) struct Frame(Writer);

impl Frame {
    pub fn new(sequence: i64) -> Self {
        let mut writer = Writer::with_capacity(256);
        writer.i8(VERSION);
        writer.i64(sequence);
        Self(writer)
    }

    /// Adds the change of a log's entry from `old` to `new`.
    pub fn add(&mut self, name: &TopicPartition, old: Option<&Entry>, new: Option<&Entry>) {
        let writer = &mut self.0;
        writer.string(true, &name.topic);
        writer.i32(name.partition);
        let Some(Entry { offsets, contents }) = new else {
            writer.i8(REMOVED);
            return;
        };
        let has_contents = old.is_none_or(|old| old.contents != *contents);
        writer.i8(if has_contents { OFFSETS_AND_CONTENTS } else { OFFSETS });
        writer.i64(offsets.log_start_offset);
        writer.i64(offsets.recovery_point);
        writer.i64(offsets.synced_offset);
        writer.i64(offsets.high_watermark);
        writer.i64(offsets.clean_offset);
        writer.i64(offsets.recorded_below);
        if has_contents {
            write_contents(writer, contents);
        }
    }

    pub fn finish(self) -> Vec<u8> {
        let body = self.0.into_bytes();
        let (length, crc) = (body.len() as u32, crc32c::crc32c(&body));
        [&length.to_be_bytes()[..], &crc.to_be_bytes(), &body].concat()
    }
}

fn write_contents(writer: &mut Writer, contents: &Contents) {
    writer.uuid(contents.topic_id);
    writer.i64(contents.gaps_below);
    writer.i64(contents.foreign_below);
    for segments in [&contents.closed[..], contents.active.as_slice()] {
        writer.array_len(true, segments.len());
        for segment in segments {
            let max = segment.max_timestamp.unwrap_or(UNKNOWN);
            writer.i64(segment.base_offset);
            writer.i64(segment.end_offset);
            writer.i64(segment.size_bytes.cast_signed());
            writer.i64(max.timestamp);
            writer.i64(max.offset);
            writer.i32(segment.aborted_digest.cast_signed());
        }
    }
    writer.array_len(true, contents.epochs.entries().len());
    for entry in contents.epochs.entries() {
        writer.i32(entry.epoch);
        writer.i64(entry.start_offset);
    }
    writer.array_len(true, contents.corrupt.len());
    for range in &contents.corrupt {
        writer.i64(range.first_offset);
        writer.i64(range.end_offset);
        writer.string(true, &range.reason);
    }
}

/// The result of the valid frames at the start of a file.
#[derive(Default)]
pub(super) struct Decoded {
    pub entries: BTreeMap<TopicPartition, Entry>,
    /// The sequence number of the last frame; 0 if there is none.
    pub sequence: i64,
    pub first_frame_bytes: usize,
    pub valid_bytes: usize,
}

pub(super) fn decode(bytes: &[u8]) -> Decoded {
    let mut decoded = Decoded::default();
    while let Some(body) = first_frame(&bytes[decoded.valid_bytes..]) {
        if apply(&mut Reader::new(body), &mut decoded) != Ok(true) {
            // The checksum is right, so another version wrote this frame. The frames before it are outdated.
            return Decoded::default();
        }
        decoded.valid_bytes += 8 + body.len();
        if decoded.first_frame_bytes == 0 {
            decoded.first_frame_bytes = decoded.valid_bytes;
        }
    }
    decoded
}

fn first_frame(bytes: &[u8]) -> Option<&[u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (crc, rest) = rest.split_first_chunk()?;
    let body = rest.get(..u32::from_be_bytes(*length) as usize)?;
    // Zeroed bytes look like an empty frame with the right checksum.
    (!body.is_empty() && crc32c::crc32c(body) == u32::from_be_bytes(*crc)).then_some(body)
}

/// Applies a frame. Returns `false` if it has another version.
fn apply(reader: &mut Reader<'_>, decoded: &mut Decoded) -> Result<bool, WireError> {
    if reader.i8()? != VERSION {
        return Ok(false);
    }
    decoded.sequence = reader.i64()?;
    while reader.left() > 0 {
        let name = TopicPartition {
            topic: reader.string(true, "topic")?.into(),
            partition: reader.i32()?,
        };
        let change = reader.i8()?;
        if change == REMOVED {
            decoded.entries.remove(&name);
            continue;
        }
        let entry = decoded.entries.entry(name).or_default();
        entry.offsets = Offsets {
            log_start_offset: reader.i64()?,
            recovery_point: reader.i64()?,
            synced_offset: reader.i64()?,
            high_watermark: reader.i64()?,
            clean_offset: reader.i64()?,
            recorded_below: reader.i64()?,
        };
        if change == OFFSETS_AND_CONTENTS {
            entry.contents = Arc::new(read_contents(reader)?);
        }
    }
    Ok(true)
}

fn read_contents(reader: &mut Reader<'_>) -> Result<Contents, WireError> {
    let mut contents = Contents {
        topic_id: reader.uuid()?,
        gaps_below: reader.i64()?,
        foreign_below: reader.i64()?,
        closed: read_segments(reader)?,
        active: read_segments(reader)?.pop(),
        ..Contents::default()
    };
    for _ in 0..reader.array_len(true, 1, "epochs")? {
        contents.epochs.assign(reader.i32()?, reader.i64()?);
    }
    for _ in 0..reader.array_len(true, 1, "corrupt ranges")? {
        contents.corrupt.push(CorruptRange {
            first_offset: reader.i64()?,
            end_offset: reader.i64()?,
            reason: reader.string(true, "reason")?.to_owned(),
        });
    }
    Ok(contents)
}

fn read_segments(reader: &mut Reader<'_>) -> Result<Vec<SegmentEntry>, WireError> {
    let count = reader.array_len(true, 1, "segments")?;
    let mut segments = Vec::with_capacity(count);
    for _ in 0..count {
        segments.push(SegmentEntry {
            base_offset: reader.i64()?,
            end_offset: reader.i64()?,
            size_bytes: reader.i64()?.cast_unsigned(),
            max_timestamp: Some(MaxTimestamp {
                timestamp: reader.i64()?,
                offset: reader.i64()?,
            })
            .filter(|max| *max != UNKNOWN),
            aborted_digest: reader.i32()?.cast_unsigned(),
        });
    }
    Ok(segments)
}
