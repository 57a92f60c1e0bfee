//! `OffsetCommit` requests that the group coordinator has accepted in advance: their records and their responses.
//!
//! A request that differs from the grant, or is unusual in any way, is left to Python, which reports the errors.

use std::collections::HashMap;
use std::sync::Arc;

use ottla_record::types::TopicId;
use ottla_record::wire::{Reader, Writer};

use super::cached_response::CacheUse;
use super::pipeline::ControlRequest;
use crate::partition::{CommitGate, KeyValue, UNREPLAYED_BYTES_MAX};

const FLEXIBLE_FROM: i16 = 8;
const TOPIC_IDS_FROM: i16 = 10;
/// The versions of `OffsetCommitKey` and `OffsetCommitValue` that Kafka 4.3 writes.
const KEY_VERSION: i16 = 1;
const VALUE_VERSION: i16 = 4;

/// The request fields that identify who commits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committer {
    /// Version of the requests.
    pub version: i16,
    /// The group.
    pub group_id: String,
    /// The generation or the member epoch.
    pub generation: i32,
    /// Empty for a client that assigns partitions manually.
    pub member_id: String,
    /// Set for a static member.
    pub group_instance_id: Option<String>,
}

/// A topic whose offsets may be committed.
#[derive(Debug)]
pub struct GrantedTopic {
    /// The topic's name.
    pub name: String,
    /// The topic's id.
    pub topic_id: TopicId,
    /// The number of its partitions.
    pub partition_count: i32,
}

/// The commits that one connection may make without Python.
#[derive(Debug)]
pub struct CommitGrant {
    committer: Committer,
    /// By the bytes that requests identify a topic with: its name or its id.
    topics: HashMap<Vec<u8>, GrantedTopic>,
    metadata_bytes_max: usize,
    /// `offsets.commit.timeout.ms`.
    pub timeout_ms: i64,
    /// The gate of the group's partition.
    pub gate: Arc<CommitGate>,
    /// When the grant was last used, and whether it is withdrawn. Shared with the control plane.
    pub state: Arc<CacheUse>,
}

/// A response frame with one error code for all partitions.
#[derive(Debug)]
pub struct CommitResponse {
    frame: Vec<u8>,
    /// The position of each partition's error code.
    errors: Vec<usize>,
}

impl CommitResponse {
    /// Returns the number of partitions.
    pub fn partition_count(&self) -> usize {
        self.errors.len()
    }

    /// Returns the frame with its size prefix.
    pub fn finish(mut self, error_code: i16) -> Vec<u8> {
        for position in self.errors {
            self.frame[position..position + 2].copy_from_slice(&error_code.to_be_bytes());
        }
        self.frame
    }
}

impl CommitGrant {
    /// Creates a grant. `metadata_bytes_max` is `offset.metadata.max.bytes`.
    pub fn new(
        gate: Arc<CommitGate>,
        committer: Committer,
        topics: impl Iterator<Item = GrantedTopic>,
        metadata_bytes_max: usize,
        timeout_ms: i64,
    ) -> Self {
        let key = |topic: &GrantedTopic| match committer.version {
            TOPIC_IDS_FROM.. => topic.topic_id.0.to_vec(),
            _ => topic.name.clone().into_bytes(),
        };
        Self {
            topics: topics.map(|topic| (key(&topic), topic)).collect(),
            committer,
            metadata_bytes_max,
            timeout_ms,
            gate,
            state: Arc::default(),
        }
    }

    /// Returns the records and the response of a request, or `None` if the grant does not cover it.
    pub fn read(&self, request: &ControlRequest, wall_ms: i64) -> Option<(Vec<KeyValue>, CommitResponse)> {
        let version = request.api_version;
        let flexible = version >= FLEXIBLE_FROM;
        let mut reader = Reader::new(&request.body);
        if self.read_committer(&mut reader, version) != Some(true) {
            return None;
        }
        let mut response = Writer::with_capacity(128);
        response.i32(0);
        response.i32(request.correlation_id);
        response.no_tagged_fields(flexible);
        if version >= 3 {
            response.i32(0); // the throttle time
        }
        let (mut records, mut errors, mut size_bytes) = (Vec::new(), Vec::new(), 0);
        for _ in 0..copy_array_len(&mut reader, &mut response, flexible)? {
            let topic = self.copy_topic(&mut reader, &mut response)?;
            for _ in 0..copy_array_len(&mut reader, &mut response, flexible)? {
                let partition = reader.i32().ok().filter(|it| (0..topic.partition_count).contains(it))?;
                let key = self.key(topic, partition);
                let value = self.read_value(&mut reader, topic, wall_ms)?;
                size_bytes += key.len() + value.len();
                if size_bytes > UNREPLAYED_BYTES_MAX {
                    return None;
                }
                records.push((key, value));
                response.i32(partition);
                errors.push(response.len());
                response.i16(0);
                copy_no_tagged_fields(&mut reader, &mut response, flexible)?;
            }
            copy_no_tagged_fields(&mut reader, &mut response, flexible)?;
        }
        copy_no_tagged_fields(&mut reader, &mut response, flexible)?;
        response.set_i32(0, i32::try_from(response.len() - 4).ok()?);
        let frame = response.into_bytes();
        (reader.left() == 0).then_some((records, CommitResponse { frame, errors }))
    }

    /// Reads the fields before the topics. Returns whether they are the granted ones, without a custom retention.
    fn read_committer(&self, reader: &mut Reader<'_>, version: i16) -> Option<bool> {
        let (granted, flexible) = (&self.committer, version >= FLEXIBLE_FROM);
        Some(
            version == granted.version
                && reader.string(flexible, "group id").ok()? == granted.group_id
                && reader.i32().ok()? == granted.generation
                && reader.string(flexible, "member id").ok()? == granted.member_id
                && (version < 7
                    || reader.nullable_string(flexible, "instance id").ok()? == granted.group_instance_id.as_deref())
                && (version > 4 || reader.i64().ok()? == -1),
        )
    }

    fn copy_topic(&self, reader: &mut Reader<'_>, response: &mut Writer) -> Option<&GrantedTopic> {
        if self.committer.version >= TOPIC_IDS_FROM {
            let topic_id = reader.uuid().ok()?;
            response.uuid(topic_id);
            return self.topics.get(&topic_id.0[..]);
        }
        let flexible = self.committer.version >= FLEXIBLE_FROM;
        let topic = self.topics.get(reader.string(flexible, "topic").ok()?.as_bytes())?;
        response.string(flexible, &topic.name);
        Some(topic)
    }

    fn key(&self, topic: &GrantedTopic, partition: i32) -> Vec<u8> {
        let group_id = &self.committer.group_id;
        let mut key = Writer::with_capacity(10 + group_id.len() + topic.name.len());
        key.i16(KEY_VERSION);
        key.string(false, group_id);
        key.string(false, &topic.name);
        key.i32(partition);
        key.into_bytes()
    }

    /// Reads a partition's fields after its index, and returns its record's value.
    fn read_value(&self, reader: &mut Reader<'_>, topic: &GrantedTopic, wall_ms: i64) -> Option<Vec<u8>> {
        let version = self.committer.version;
        let offset = reader.i64().ok()?;
        let leader_epoch = if version >= 6 { reader.i32().ok()? } else { -1 };
        let metadata = reader.nullable_string(version >= FLEXIBLE_FROM, "metadata").ok()?;
        // The limit counts UTF-16 code units, and no string has more of them than UTF-8 bytes.
        let metadata = Some(metadata.unwrap_or_default()).filter(|it| it.len() <= self.metadata_bytes_max)?;
        let mut value = Writer::with_capacity(44 + metadata.len());
        value.i16(VALUE_VERSION);
        value.i64(offset);
        value.i32(leader_epoch);
        value.string(true, metadata);
        value.i64(wall_ms);
        value.raw(&[1, 0, 16]); // one tagged field: tag 0, of 16 bytes
        value.uuid(topic.topic_id);
        Some(value.into_bytes())
    }
}

/// Copies the length of an array that is not empty.
fn copy_array_len(reader: &mut Reader<'_>, response: &mut Writer, flexible: bool) -> Option<usize> {
    let len = reader.array_len(flexible, 1, "an array").ok().filter(|len| *len > 0)?;
    response.array_len(flexible, len);
    Some(len)
}

fn copy_no_tagged_fields(reader: &mut Reader<'_>, response: &mut Writer, flexible: bool) -> Option<()> {
    response.no_tagged_fields(flexible);
    (!flexible || reader.i8().ok()? == 0).then_some(())
}
