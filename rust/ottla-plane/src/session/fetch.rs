//! Fetch (key 1), versions 4 to 18: request decoding, and response encoding into buffers and file ranges.
//!
//! Version 5 added log start offsets, 7 fetch sessions (KIP-227), 9 the leader epoch (KIP-320), 10 zstd, 11 the rack
//! (KIP-392), 12 the flexible encoding and diverging epochs (KIP-595), 13 topic ids (KIP-516), 15 the replica state
//! (KIP-903), 16 leader hints (KIP-951), 17 directory ids (KIP-853), 18 the follower's high watermark (KIP-1166).
//! Source: `FetchRequest.json`, `FetchResponse.json`.

use ottla_record::types::{Isolation, TopicId};
use ottla_record::wire::{Reader, WireError, Writer};

use super::output::Chunk;
use crate::partition::{AbortedTxn, EpochEndOffset, FileSlice};
use crate::partition_table::TopicKey;

/// Supported versions.
pub const VERSIONS: std::ops::RangeInclusive<i16> = 4..=18;

/// The first version in which a consumer sends its rack and may fetch from a follower.
pub const RACKS_FROM: i16 = 11;
const FLEXIBLE_FROM: i16 = 12;
const TOPIC_IDS_FROM: i16 = 13;
const LEADER_HINTS_FROM: i16 = 16;

/// The tag of an Ottla-specific field in the partition entries of a follower's request (`FetchPartition::clean_offset`)
/// and of the response (`PartitionResponse::compacted_by_all`).
///
/// The number is high to avoid Kafka's own tags, which start at 0.
pub const COMPACTION_TAG: u32 = 10_000;

/// Writes the field of `COMPACTION_TAG`, unless the offset is -1.
pub fn write_compaction_field(out: &mut Writer, offset: i64) {
    if offset >= 0 {
        out.uvarint(COMPACTION_TAG);
        out.uvarint(8); // field size
        out.i64(offset);
    }
}

/// Returns whether a version identifies topics by id.
pub fn uses_topic_ids(version: i16) -> bool {
    version >= TOPIC_IDS_FROM
}

/// Minimum size of a partition entry in bytes: index, offset and size limit.
const PARTITION_BYTES_MIN: usize = 16;
/// Minimum size of a topic entry in bytes: an empty name and an empty array.
const TOPIC_BYTES_MIN: usize = 2;

/// One partition of the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FetchPartition {
    /// Partition index.
    pub partition: i32,
    /// Leader epoch that the client knows; -1 for none.
    pub current_leader_epoch: i32,
    /// The first offset to fetch.
    pub fetch_offset: i64,
    /// Epoch of the last record fetched; -1 for none.
    pub last_fetched_epoch: i32,
    /// The follower's log start offset; -1 from consumers.
    pub log_start_offset: i64,
    /// Size limit for this partition's records, in bytes. The first batch of a response may exceed it (KIP-74).
    pub max_bytes: i32,
    /// The follower's log is compacted below this offset; -1 if it was never compacted, or if the sender is a consumer.
    pub clean_offset: i64,
}

/// A topic of the request, as named on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicName<'a> {
    /// Up to version 12.
    Name(&'a str),
    /// From version 13 on.
    Id(TopicId),
}

/// A Fetch request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchRequest<'a> {
    /// The follower's broker id; -1 from consumers.
    pub replica_id: i32,
    /// The follower's broker epoch (KIP-903); -1 if unknown.
    pub replica_epoch: i64,
    /// How long to wait for `min_bytes`.
    pub max_wait_ms: i32,
    /// The broker responds as soon as this many bytes are available.
    pub min_bytes: i32,
    /// Size limit for the response's records, in bytes.
    pub max_bytes: i32,
    /// The isolation level; `None` if it is invalid.
    pub isolation: Option<Isolation>,
    /// Fetch session, 0 for none.
    pub session_id: i32,
    /// -1: no session; 0: a new session; n: the session's nth incremental request.
    pub session_epoch: i32,
    /// The partitions to fetch or, in an incremental request, to add or update.
    pub topics: Vec<(TopicName<'a>, Vec<FetchPartition>)>,
    /// The partitions to remove from the session.
    pub forgotten: Vec<(TopicName<'a>, Vec<i32>)>,
    /// The consumer's rack; empty for none.
    pub rack_id: &'a str,
}

impl<'a> FetchRequest<'a> {
    /// Returns the length of the topic names, each counted once for each of its partitions.
    pub fn named_bytes(&self) -> usize {
        let wanted = self.topics.iter().map(|(name, partitions)| (name, partitions.len()));
        let forgotten = self.forgotten.iter().map(|(name, partitions)| (name, partitions.len()));
        let bytes = wanted.chain(forgotten).map(|(name, count)| match name {
            TopicName::Name(name) => name.len() * count,
            TopicName::Id(_) => 0,
        });
        bytes.sum()
    }

    /// Decodes a request body. `reader` must be positioned after the header.
    pub fn read(reader: &mut Reader<'a>, version: i16) -> Result<Self, WireError> {
        let flexible = version >= FLEXIBLE_FROM;
        let mut replica_id = if version <= 14 { reader.i32()? } else { -1 };
        let mut replica_epoch = -1;
        let max_wait_ms = reader.i32()?;
        let min_bytes = reader.i32()?;
        let max_bytes = reader.i32()?;
        let isolation = match reader.i8()? {
            0 => Some(Isolation::ReadUncommitted),
            1 => Some(Isolation::ReadCommitted),
            _ => None,
        };
        let (session_id, session_epoch) = if version >= 7 {
            (reader.i32()?, reader.i32()?)
        } else {
            (0, -1)
        };
        let topic_count = reader.array_len(flexible, TOPIC_BYTES_MIN, "topics")?;
        let mut topics = Vec::new();
        for _ in 0..topic_count {
            topics.push(read_topic(reader, version)?);
        }
        let forgotten_count = if version >= 7 {
            reader.array_len(flexible, TOPIC_BYTES_MIN, "forgotten topics")?
        } else {
            0
        };
        let mut forgotten = Vec::new();
        for _ in 0..forgotten_count {
            forgotten.push(read_forgotten(reader, version)?);
        }
        let rack_id = if version >= RACKS_FROM {
            reader.string(flexible, "rack id")?
        } else {
            ""
        };
        reader.tagged_fields(flexible, |tag, field| match tag {
            1 if version >= 15 => {
                replica_id = field.i32()?;
                replica_epoch = field.i64()?;
                field.skip_tagged_fields(true)?;
                Ok(true)
            }
            _ => Ok(false),
        })?;
        Ok(Self {
            replica_id,
            replica_epoch,
            max_wait_ms,
            min_bytes,
            max_bytes,
            isolation,
            session_id,
            session_epoch,
            topics,
            forgotten,
            rack_id,
        })
    }
}

fn read_name<'a>(reader: &mut Reader<'a>, version: i16) -> Result<TopicName<'a>, WireError> {
    if uses_topic_ids(version) {
        return reader.uuid().map(TopicName::Id);
    }
    reader
        .string(version >= FLEXIBLE_FROM, "topic name")
        .map(TopicName::Name)
}

fn read_topic<'a>(reader: &mut Reader<'a>, version: i16) -> Result<(TopicName<'a>, Vec<FetchPartition>), WireError> {
    let flexible = version >= FLEXIBLE_FROM;
    let name = read_name(reader, version)?;
    let partition_count = reader.array_len(flexible, PARTITION_BYTES_MIN, "partitions")?;
    let mut partitions = Vec::new();
    for _ in 0..partition_count {
        let partition = reader.i32()?;
        // As in Kafka, Fetch treats any negative epoch as "no epoch". ListOffsets does not.
        let current_leader_epoch = if version >= 9 { reader.i32()?.max(-1) } else { -1 };
        let fetch_offset = reader.i64()?;
        let last_fetched_epoch = if version >= 12 { reader.i32()? } else { -1 };
        let log_start_offset = if version >= 5 { reader.i64()? } else { -1 };
        let max_bytes = reader.i32()?;
        let mut clean_offset = -1;
        // The directory id and the high watermark of followers are skipped.
        reader.tagged_fields(flexible, |tag, field| {
            if tag == COMPACTION_TAG {
                clean_offset = field.i64()?;
            }
            Ok(tag == COMPACTION_TAG)
        })?;
        partitions.push(FetchPartition {
            partition,
            current_leader_epoch,
            fetch_offset,
            last_fetched_epoch,
            log_start_offset,
            max_bytes,
            clean_offset,
        });
    }
    reader.skip_tagged_fields(flexible)?;
    Ok((name, partitions))
}

fn read_forgotten<'a>(reader: &mut Reader<'a>, version: i16) -> Result<(TopicName<'a>, Vec<i32>), WireError> {
    let flexible = version >= FLEXIBLE_FROM;
    let name = read_name(reader, version)?;
    let partition_count = reader.array_len(flexible, 4, "forgotten partitions")?;
    let mut partitions = Vec::new();
    for _ in 0..partition_count {
        partitions.push(reader.i32()?);
    }
    reader.skip_tagged_fields(flexible)?;
    Ok((name, partitions))
}

/// One partition of the response.
#[derive(Debug, Clone)]
pub struct PartitionResponse {
    /// Partition index.
    pub partition: i32,
    /// Kafka's error code, 0 for none.
    pub error_code: i16,
    /// The high watermark; -1 on error.
    pub high_watermark: i64,
    /// The last stable offset; -1 on error.
    pub last_stable_offset: i64,
    /// The log start offset; -1 on error.
    pub log_start_offset: i64,
    /// The aborted transactions for `ReadCommitted`, sorted by first offset. `None` is encoded as null.
    pub aborted: Option<Vec<AbortedTxn>>,
    /// Where the client's log diverges from the leader's.
    pub diverging: Option<EpochEndOffset>,
    /// (leader id, leader epoch) for a client that used the wrong broker or an old epoch (KIP-951).
    pub current_leader: Option<(i32, i32)>,
    /// The broker to read from instead (KIP-392); -1 for none.
    pub preferred_read_replica: i32,
    /// For a follower, the offset below which every replica has compacted its log; otherwise -1.
    pub compacted_by_all: i64,
    /// The records.
    pub records: Vec<FileSlice>,
    /// The number of offsets in `records`, for metrics.
    pub offset_count: u64,
}

impl PartitionResponse {
    /// Creates an error response.
    pub fn error(partition: i32, error_code: i16) -> Self {
        Self {
            partition,
            error_code,
            high_watermark: -1,
            last_stable_offset: -1,
            log_start_offset: -1,
            aborted: Some(Vec::new()),
            diverging: None,
            current_leader: None,
            preferred_read_replica: -1,
            compacted_by_all: -1,
            records: Vec::new(),
            offset_count: 0,
        }
    }

    /// Returns whether the response has no records, error, diverging epoch or redirection.
    pub fn has_only_offsets(&self) -> bool {
        self.records_bytes() == 0 && self.error_code == 0 && self.diverging.is_none() && self.preferred_read_replica < 0
    }

    /// Returns the size of the records in bytes.
    pub fn records_bytes(&self) -> usize {
        self.records.iter().map(|slice| slice.len).sum()
    }
}

/// A Fetch response. Consecutive partitions of the same topic are encoded as one topic entry.
#[derive(Debug, Clone)]
pub struct FetchResponse {
    /// The top-level error code, 0 for none.
    pub error_code: i16,
    /// The fetch session, 0 for none.
    pub session_id: i32,
    /// The partition responses, in order.
    pub partitions: Vec<(TopicKey, PartitionResponse)>,
}

impl FetchResponse {
    /// Creates a response with a top-level error.
    pub fn error(error_code: i16, session_id: i32) -> Self {
        Self {
            error_code,
            session_id,
            partitions: Vec::new(),
        }
    }

    /// Encodes the whole frame (size, header, body) as buffers interleaved with file ranges. The tagged leader
    /// endpoints are omitted: the client has them in its metadata.
    pub fn into_chunks(self, version: i16, correlation_id: i32, throttle_ms: i32) -> Vec<Chunk> {
        let flexible = version >= FLEXIBLE_FROM;
        let mut writer = FrameWriter {
            out: Writer::with_capacity(64 + 64 * self.partitions.len()),
            splices: Vec::new(),
        };
        let out = &mut writer.out;
        out.i32(0);
        out.i32(correlation_id);
        out.no_tagged_fields(flexible);
        out.i32(throttle_ms);
        if version >= 7 {
            out.i16(self.error_code);
            out.i32(self.session_id);
        }
        let topics = || self.partitions.chunk_by(|(a, _), (b, _)| a == b);
        out.array_len(flexible, topics().count());
        for topic in topics() {
            match &topic[0].0 {
                TopicKey::Name(name) => writer.out.string(flexible, name),
                TopicKey::Id(id) => writer.out.uuid(*id),
            }
            writer.out.array_len(flexible, topic.len());
            for (_, partition) in topic {
                writer.partition(version, partition);
            }
            writer.out.no_tagged_fields(flexible);
        }
        writer.out.no_tagged_fields(flexible);
        writer.finish(self.partitions)
    }
}

fn write_tagged_fields(out: &mut Writer, version: i16, partition: &PartitionResponse) {
    let current_leader = partition.current_leader.filter(|_| version >= LEADER_HINTS_FROM);
    let present = [
        partition.diverging.is_some(),
        current_leader.is_some(),
        partition.compacted_by_all >= 0,
    ];
    out.uvarint(present.into_iter().map(u32::from).sum());
    if let Some(diverging) = partition.diverging {
        out.uvarint(0); // tag: DivergingEpoch
        out.uvarint(4 + 8 + 1); // field size
        out.i32(diverging.leader_epoch);
        out.i64(diverging.end_offset);
        out.uvarint(0);
    }
    if let Some((leader_id, leader_epoch)) = current_leader {
        out.uvarint(1); // tag: CurrentLeader
        out.uvarint(4 + 4 + 1); // field size
        out.i32(leader_id);
        out.i32(leader_epoch);
        out.uvarint(0);
    }
    write_compaction_field(out, partition.compacted_by_all);
}

struct FrameWriter {
    out: Writer,
    /// The positions in `out` at which each partition's records are inserted.
    splices: Vec<usize>,
}

impl FrameWriter {
    fn partition(&mut self, version: i16, partition: &PartitionResponse) {
        let flexible = version >= FLEXIBLE_FROM;
        let out = &mut self.out;
        out.i32(partition.partition);
        out.i16(partition.error_code);
        out.i64(partition.high_watermark);
        out.i64(partition.last_stable_offset);
        if version >= 5 {
            out.i64(partition.log_start_offset);
        }
        match &partition.aborted {
            None => out.null_array(flexible),
            Some(aborted) => {
                out.array_len(flexible, aborted.len());
                for txn in aborted {
                    out.i64(txn.producer_id);
                    out.i64(txn.first_offset);
                    out.no_tagged_fields(flexible);
                }
            }
        }
        if version >= RACKS_FROM {
            out.i32(partition.preferred_read_replica);
        }
        out.array_len(flexible, partition.records_bytes());
        self.splices.push(out.len());
        if flexible {
            write_tagged_fields(out, version, partition);
        }
    }

    fn finish(mut self, partitions: Vec<(TopicKey, PartitionResponse)>) -> Vec<Chunk> {
        let records_bytes: usize = partitions.iter().map(|(_, p)| p.records_bytes()).sum();
        let size = self.out.len() - 4 + records_bytes;
        self.out.set_i32(0, size as i32);
        let mut bytes = self.out.into_bytes();
        let mut chunks = Vec::new();
        // Split the buffer from back to front, so that each byte is copied at most once.
        for (position, (_, partition)) in self.splices.into_iter().zip(partitions).rev() {
            if partition.records.is_empty() {
                continue;
            }
            chunks.push(Chunk::Bytes(bytes.split_off(position)));
            chunks.extend(partition.records.into_iter().rev().map(Chunk::File));
        }
        chunks.push(Chunk::Bytes(bytes));
        chunks.reverse();
        chunks
    }
}
