//! Produce (key 0), versions 3 to 13: request decoding and response encoding.
//!
//! Version 3 added v2 batches and the transactional id, 5 the log start offset, 7 zstd, 8 per-record errors (KIP-467),
//! 9 the flexible encoding, 10 leader hints (KIP-951), 12 implicit addition to transactions (KIP-890), 13 topic ids
//! (KIP-516). Source: `ProduceRequest.json`, `ProduceResponse.json`.

use std::ops::Range;

use ottla_record::types::TopicId;
use ottla_record::wire::{Reader, WireError, Writer};

use super::waiting::Call;

/// Supported versions. Versions 0 to 2 are advertised for old librdkafka clients (KAFKA-18659), but are rejected.
pub const VERSIONS: std::ops::RangeInclusive<i16> = 3..=13;

const FLEXIBLE_FROM: i16 = 9;
const LEADER_HINTS_FROM: i16 = 10;
const TOPIC_IDS_FROM: i16 = 13;

/// Returns whether a version identifies topics by id.
pub fn uses_topic_ids(version: i16) -> bool {
    version >= TOPIC_IDS_FROM
}

/// Minimum size of a partition entry in bytes: the index and the length of the records.
const PARTITION_BYTES_MIN: usize = 5;
/// Minimum size of a topic entry in bytes: an empty name and an empty array.
const TOPIC_BYTES_MIN: usize = 2;

/// One partition of the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducePartition {
    /// Partition index.
    pub partition: i32,
    /// The byte range of the records in the frame; `None` for null.
    pub records: Option<Range<usize>>,
}

/// One topic of the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProduceTopic<'a> {
    /// Name, up to version 12.
    pub name: &'a str,
    /// Id, from version 13 on.
    pub topic_id: TopicId,
    /// Its partitions in the order of the request.
    pub partitions: Vec<ProducePartition>,
}

/// A Produce request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProduceRequest<'a> {
    /// Set by transactional producers.
    pub transactional_id: Option<&'a str>,
    /// 0: send no response; 1: respond once the leader has written the records; -1: once all in-sync replicas have.
    pub acks: i16,
    /// How long to wait for the acknowledgements.
    pub timeout_ms: i32,
    /// Topics in the order of the request.
    pub topics: Vec<ProduceTopic<'a>>,
}

impl<'a> ProduceRequest<'a> {
    /// Decodes a request body. `reader` must be positioned after the header. The byte ranges of the records are
    /// relative to the start of the reader's buffer.
    pub fn read(reader: &mut Reader<'a>, version: i16) -> Result<Self, WireError> {
        let flexible = version >= FLEXIBLE_FROM;
        let transactional_id = reader.nullable_string(flexible, "transactional id")?;
        let acks = reader.i16()?;
        let timeout_ms = reader.i32()?;
        let topic_count = reader.array_len(flexible, TOPIC_BYTES_MIN, "topic data")?;
        let mut topics = Vec::new();
        for _ in 0..topic_count {
            topics.push(read_topic(reader, version)?);
        }
        reader.skip_tagged_fields(flexible)?;
        Ok(Self {
            transactional_id,
            acks,
            timeout_ms,
            topics,
        })
    }
}

fn read_topic<'a>(reader: &mut Reader<'a>, version: i16) -> Result<ProduceTopic<'a>, WireError> {
    let flexible = version >= FLEXIBLE_FROM;
    let (name, topic_id) = if uses_topic_ids(version) {
        ("", reader.uuid()?)
    } else {
        (reader.string(flexible, "topic name")?, TopicId::ZERO)
    };
    let partition_count = reader.array_len(flexible, PARTITION_BYTES_MIN, "partition data")?;
    let mut partitions = Vec::new();
    for _ in 0..partition_count {
        let partition = reader.i32()?;
        let records = reader.nullable_bytes(flexible, "records")?;
        let end = reader.position();
        let records = records.map(|records| end - records.len()..end);
        reader.skip_tagged_fields(flexible)?;
        partitions.push(ProducePartition { partition, records });
    }
    reader.skip_tagged_fields(flexible)?;
    Ok(ProduceTopic {
        name,
        topic_id,
        partitions,
    })
}

/// One partition of the response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionResponse {
    /// Partition index.
    pub partition: i32,
    /// Kafka's error code, 0 for none.
    pub error_code: i16,
    /// Offset of the first record; -1 on error.
    pub base_offset: i64,
    /// The broker's time (Unix ms) under `LogAppendTime`, else -1.
    pub log_append_time_ms: i64,
    /// The log start offset; -1 if unknown.
    pub log_start_offset: i64,
    /// (index in the batch, error message) of each invalid record.
    pub record_errors: Vec<(i32, Option<String>)>,
    /// The error message.
    pub error_message: Option<String>,
    /// (leader id, leader epoch) for a client that sent the request to the wrong broker (KIP-951).
    pub current_leader: Option<(i32, i32)>,
}

impl PartitionResponse {
    /// Creates an error response.
    pub fn error(partition: i32, error_code: i16, error_message: Option<String>) -> Self {
        Self {
            partition,
            error_code,
            base_offset: -1,
            log_append_time_ms: -1,
            log_start_offset: -1,
            record_errors: Vec::new(),
            error_message,
            current_leader: None,
        }
    }
}

/// One topic of the response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicResponse {
    /// Name, up to version 12.
    pub name: String,
    /// Id, from version 13 on.
    pub topic_id: TopicId,
    /// Its partitions in the order of the request.
    pub partitions: Vec<PartitionResponse>,
}

/// Encodes a complete response frame: size, header and body. The tagged leader endpoints are omitted, because the
/// client's metadata already has the listener that it can reach.
pub fn write_response(call: &Call, topics: &[TopicResponse]) -> Vec<u8> {
    let Call {
        version,
        correlation_id,
        throttle_ms,
        ..
    } = *call;
    let flexible = version >= FLEXIBLE_FROM;
    let mut out = Writer::with_capacity(128);
    out.i32(0);
    out.i32(correlation_id);
    out.no_tagged_fields(flexible);
    out.array_len(flexible, topics.len());
    for topic in topics {
        if uses_topic_ids(version) {
            out.uuid(topic.topic_id);
        } else {
            out.string(flexible, &topic.name);
        }
        out.array_len(flexible, topic.partitions.len());
        for partition in &topic.partitions {
            write_partition(&mut out, version, partition);
        }
        out.no_tagged_fields(flexible);
    }
    out.i32(throttle_ms);
    out.no_tagged_fields(flexible);
    let size = out.len() - 4;
    out.set_i32(0, size as i32);
    out.into_bytes()
}

fn write_partition(out: &mut Writer, version: i16, partition: &PartitionResponse) {
    let flexible = version >= FLEXIBLE_FROM;
    out.i32(partition.partition);
    out.i16(partition.error_code);
    out.i64(partition.base_offset);
    out.i64(partition.log_append_time_ms);
    if version >= 5 {
        out.i64(partition.log_start_offset);
    }
    if version >= 8 {
        out.array_len(flexible, partition.record_errors.len());
        for (index, message) in &partition.record_errors {
            out.i32(*index);
            out.nullable_string(flexible, message.as_deref());
            out.no_tagged_fields(flexible);
        }
        out.nullable_string(flexible, partition.error_message.as_deref());
    }
    let Some((leader_id, leader_epoch)) = partition.current_leader.filter(|_| version >= LEADER_HINTS_FROM) else {
        out.no_tagged_fields(flexible);
        return;
    };
    out.uvarint(1);
    out.uvarint(0); // tag: CurrentLeader
    out.uvarint(4 + 4 + 1); // field size
    out.i32(leader_id);
    out.i32(leader_epoch);
    out.uvarint(0);
}
