//! The follower's side of Fetch version 17: request encoding and response decoding.

use bytes::{Bytes, BytesMut};
use ottla_record::types::TopicId;
use ottla_record::wire::{Reader, WireError, Writer};

use crate::partition::EpochEndOffset;
use crate::session::fetch::{COMPACTION_TAG, FetchPartition, write_compaction_field};
use crate::session::header::FETCH;

/// The Fetch version that followers send.
const VERSION: i16 = 17;
/// Minimum size of a partition's entry in a response, in bytes.
const PARTITION_BYTES_MIN: usize = 37;

/// Identifies a partition in requests and responses: (topic id, partition index).
pub type Key = (TopicId, i32);

/// The fields that every request carries.
#[derive(Debug, Clone, Copy)]
pub struct Sender {
    /// The follower's broker id.
    pub node_id: i32,
    /// Its broker epoch.
    pub broker_epoch: i64,
    pub max_wait_ms: i32,
    pub min_bytes: i32,
    pub max_bytes: i32,
}

/// Encodes a complete request frame. `wanted` and `forgotten` must be sorted by topic.
pub fn write_request(
    sender: Sender,
    correlation_id: i32,
    (session_id, session_epoch): (i32, i32),
    wanted: &[(Key, FetchPartition)],
    forgotten: &[Key],
) -> Vec<u8> {
    let mut out = Writer::with_capacity(128 + 48 * wanted.len());
    out.i32(0);
    out.i16(FETCH);
    out.i16(VERSION);
    out.i32(correlation_id);
    out.nullable_string(false, Some(&format!("broker-{}-fetcher", sender.node_id)));
    out.uvarint(0);
    out.i32(sender.max_wait_ms);
    out.i32(sender.min_bytes);
    out.i32(sender.max_bytes);
    out.i8(0);
    out.i32(session_id);
    out.i32(session_epoch);
    let topics = || wanted.chunk_by(|(a, _), (b, _)| a.0 == b.0);
    out.array_len(true, topics().count());
    for topic in topics() {
        out.uuid(topic[0].0.0);
        out.array_len(true, topic.len());
        for (_, partition) in topic {
            out.i32(partition.partition);
            out.i32(partition.current_leader_epoch);
            out.i64(partition.fetch_offset);
            out.i32(partition.last_fetched_epoch);
            out.i64(partition.log_start_offset);
            out.i32(partition.max_bytes);
            out.uvarint(u32::from(partition.clean_offset >= 0));
            write_compaction_field(&mut out, partition.clean_offset);
        }
        out.uvarint(0);
    }
    let topics = || forgotten.chunk_by(|a, b| a.0 == b.0);
    out.array_len(true, topics().count());
    for topic in topics() {
        out.uuid(topic[0].0);
        out.array_len(true, topic.len());
        for (_, partition) in topic {
            out.i32(*partition);
        }
        out.uvarint(0);
    }
    out.string(true, "");
    out.uvarint(1);
    out.uvarint(1); // tag: ReplicaState
    out.uvarint(4 + 8 + 1); // field size
    out.i32(sender.node_id);
    out.i64(sender.broker_epoch);
    out.uvarint(0);
    let size = out.len() - 4;
    out.set_i32(0, size as i32);
    out.into_bytes()
}

/// One partition of a fetch response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchedPartition {
    pub key: Key,
    pub error_code: i16,
    pub high_watermark: i64,
    pub log_start_offset: i64,
    pub compacted_by_all: i64,
    pub diverging: Option<EpochEndOffset>,
    pub records: Bytes,
}

/// A response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub correlation_id: i32,
    pub error_code: i16,
    pub session_id: i32,
    pub partitions: Vec<FetchedPartition>,
}

/// Decodes a response frame without its size prefix. The records share the frame's memory.
pub fn read_response(frame: BytesMut) -> Result<Response, WireError> {
    let frame = frame.freeze();
    let reader = &mut Reader::new(&frame);
    let correlation_id = reader.i32()?;
    reader.skip_tagged_fields(true)?;
    reader.i32()?; // throttle time
    let error_code = reader.i16()?;
    let session_id = reader.i32()?;
    let mut partitions = Vec::new();
    for _ in 0..reader.array_len(true, 18, "topics")? {
        let topic_id = reader.uuid()?;
        for _ in 0..reader.array_len(true, PARTITION_BYTES_MIN, "partitions")? {
            partitions.push(read_partition(&frame, reader, topic_id)?);
        }
        reader.skip_tagged_fields(true)?;
    }
    reader.skip_tagged_fields(true)?;
    Ok(Response {
        correlation_id,
        error_code,
        session_id,
        partitions,
    })
}

fn read_partition(frame: &Bytes, reader: &mut Reader<'_>, topic_id: TopicId) -> Result<FetchedPartition, WireError> {
    let partition = reader.i32()?;
    let error_code = reader.i16()?;
    let high_watermark = reader.i64()?;
    reader.i64()?; // last stable offset
    let log_start_offset = reader.i64()?;
    let aborted_count = reader.nullable_array_len(true, 17, usize::MAX, "aborted transactions")?;
    for _ in 0..aborted_count.unwrap_or(0) {
        reader.i64()?;
        reader.i64()?;
        reader.skip_tagged_fields(true)?;
    }
    reader.i32()?; // preferred read replica
    let records = reader.nullable_bytes(true, "records")?.unwrap_or_default();
    let records = if records.is_empty() {
        Bytes::new()
    } else {
        frame.slice_ref(records)
    };
    let (mut diverging, mut compacted_by_all) = (None, -1);
    reader.tagged_fields(true, |tag, field| {
        if tag == COMPACTION_TAG {
            compacted_by_all = field.i64()?;
            return Ok(true);
        }
        if tag != 0 {
            return Ok(false);
        }
        diverging = Some(EpochEndOffset {
            leader_epoch: field.i32()?,
            end_offset: field.i64()?,
        });
        field.skip_tagged_fields(true)?;
        Ok(true)
    })?;
    Ok(FetchedPartition {
        key: (topic_id, partition),
        error_code,
        high_watermark,
        log_start_offset,
        compacted_by_all,
        // Kafka also writes the field when there is no divergence.
        diverging: diverging.filter(|diverging| diverging.end_offset >= 0),
        records,
    })
}
