//! Errors of logs and partitions, each with its Kafka error code.

use ottla_record::types::TopicPartition;

/// A storage, validation or lookup error. `kafka_code` gives the error code that clients receive.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file operation failed. The affected log is offline until it is recovered.
    #[error("storage failed while {doing}: {source}")]
    Storage {
        /// The operation that failed.
        doing: &'static str,
        /// The operating system's error.
        #[source]
        source: std::io::Error,
    },
    /// The disk is full. Appends are rejected until space is freed; other operations continue.
    #[error("no space left in {dir}: appends to {topic_partition} are rejected until space is freed")]
    NoSpace {
        /// The log directory that is full.
        dir: String,
        /// The partition whose append was rejected.
        topic_partition: TopicPartition,
    },
    /// The log had an I/O error or is corrupt; it serves nothing until it is recovered.
    #[error("the log of {topic_partition} is offline: {reason}")]
    LogOffline {
        /// The partition concerned.
        topic_partition: TopicPartition,
        /// Why it went offline.
        reason: String,
    },
    /// The log has discarded earlier appends, and the appender has not been notified yet.
    #[error("the log of {topic_partition} has discarded earlier appends")]
    AppendsDiscarded {
        /// The partition concerned.
        topic_partition: TopicPartition,
    },
    /// The partition was closed or deleted.
    #[error("the log of {topic_partition} is closed")]
    LogClosed {
        /// The partition concerned.
        topic_partition: TopicPartition,
    },
    /// A file is corrupt.
    #[error("{file} is corrupt at byte {position}: {reason}")]
    Corrupt {
        /// The file, relative to its log directory.
        file: String,
        /// The first bad byte.
        position: u64,
        /// The expected and the actual content.
        reason: String,
    },
    /// A text file (checkpoint, properties) does not follow its format.
    #[error("{file} is malformed: {reason}")]
    MalformedFile {
        /// The file's path.
        file: String,
        /// The expected and the actual content.
        reason: String,
    },
    /// A partition's directory belongs to an earlier topic of the same name.
    #[error("{dir} belongs to topic id {found}, not to {expected}")]
    InconsistentTopicId {
        /// The partition's directory.
        dir: String,
        /// The requested topic id.
        expected: String,
        /// The id in `partition.metadata`.
        found: String,
    },
    /// Another process holds the lock on the log directory.
    #[error("log directory {dir} is in use by another process")]
    DirectoryLocked {
        /// The directory.
        dir: String,
    },
    /// The log directory belongs to another node or cluster.
    #[error("log directory {dir} belongs to {found}, not to {expected}")]
    DirectoryMismatch {
        /// The directory.
        dir: String,
        /// The expected owner.
        expected: String,
        /// The owner recorded in the directory.
        found: String,
    },
    /// A read or a deletion requested an offset outside the log.
    #[error("offset {offset} of {topic_partition} is outside {log_start_offset}..={log_end_offset}")]
    OffsetOutOfRange {
        /// The partition concerned.
        topic_partition: TopicPartition,
        /// The requested offset.
        offset: i64,
        /// The log start offset.
        log_start_offset: i64,
        /// The log end offset, or the end of the visible records.
        log_end_offset: i64,
    },
    /// A follower requested records that are only in the object store.
    #[error("the requested records of {topic_partition} are only in the object store")]
    MovedToBucket {
        /// The partition concerned.
        topic_partition: TopicPartition,
    },
    /// A read needs data from the object store. Its download has been requested, so a retry will succeed.
    #[error("the requested records of {topic_partition} have not been downloaded yet")]
    NotCached {
        /// The partition concerned.
        topic_partition: TopicPartition,
    },
    /// The latest offset is unknown until the new leader's epoch is committed.
    #[error("the latest offset of {topic_partition} is not known yet in this leader epoch")]
    OffsetNotAvailable {
        /// The partition concerned.
        topic_partition: TopicPartition,
    },
    /// This broker does not lead the partition.
    #[error("this broker is not the leader of {topic_partition}")]
    NotLeader {
        /// The partition concerned.
        topic_partition: TopicPartition,
    },
    /// Fewer replicas are in sync than `min.insync.replicas` requires.
    #[error("{in_sync} replicas of {topic_partition} are in sync, but min.insync.replicas requires {required}")]
    NotEnoughReplicas {
        /// The partition concerned.
        topic_partition: TopicPartition,
        /// The number of in-sync replicas.
        in_sync: usize,
        /// The required number of in-sync replicas.
        required: usize,
    },
    /// The caller's leader epoch is older than the broker's.
    #[error("leader epoch {found} of {topic_partition} is older than {current}")]
    FencedLeaderEpoch {
        /// The partition concerned.
        topic_partition: TopicPartition,
        /// The caller's epoch.
        found: i32,
        /// The broker's epoch.
        current: i32,
    },
    /// The caller's leader epoch is newer than the broker's.
    #[error("leader epoch {found} of {topic_partition} is newer than {current}")]
    UnknownLeaderEpoch {
        /// The partition concerned.
        topic_partition: TopicPartition,
        /// The caller's epoch.
        found: i32,
        /// The broker's epoch.
        current: i32,
    },
    /// A batch is larger than a whole segment may be.
    #[error("{size_bytes} bytes of records exceed segment.bytes {segment_bytes} of {topic_partition}")]
    RecordListTooLarge {
        /// The partition concerned.
        topic_partition: TopicPartition,
        /// Size of the append.
        size_bytes: usize,
        /// The limit.
        segment_bytes: usize,
    },
    /// A gap in an idempotent producer's sequence.
    #[error("sequence {found} of producer {producer_id} in {topic_partition}: expected {expected}")]
    OutOfOrderSequence {
        /// The partition concerned.
        topic_partition: TopicPartition,
        /// The producer.
        producer_id: i64,
        /// The expected sequence number.
        expected: i32,
        /// The received sequence number.
        found: i32,
    },
    /// The producer was fenced by a newer epoch.
    #[error("epoch {found} of producer {producer_id} in {topic_partition} is older than {current}")]
    InvalidProducerEpoch {
        /// The partition concerned.
        topic_partition: TopicPartition,
        /// The producer.
        producer_id: i64,
        /// The received epoch.
        found: i16,
        /// The newest epoch known.
        current: i16,
    },
    /// A non-transactional append inside a transaction, or the reverse.
    #[error("producer {producer_id} in {topic_partition}: {reason}")]
    InvalidTxnState {
        /// The partition concerned.
        topic_partition: TopicPartition,
        /// The producer.
        producer_id: i64,
        /// What is wrong.
        reason: &'static str,
    },
    /// A marker from a coordinator that has been replaced.
    #[error("coordinator epoch {found} for producer {producer_id} in {topic_partition} is older than {current}")]
    TransactionCoordinatorFenced {
        /// The partition concerned.
        topic_partition: TopicPartition,
        /// The producer.
        producer_id: i64,
        /// The marker's coordinator epoch.
        found: i32,
        /// The newest coordinator epoch known.
        current: i32,
    },
    /// The operation is not allowed by the topic's policy.
    #[error("{reason} ({topic_partition})")]
    PolicyViolation {
        /// The partition concerned.
        topic_partition: TopicPartition,
        /// What is not allowed.
        reason: &'static str,
    },
    /// The partition is a copy of another cluster's, and has not been promoted.
    #[error(
        "{topic_partition} is a read-only copy of another cluster's partition: make it writable with `ottla migrate --promote`"
    )]
    ReadOnly {
        /// The partition concerned.
        topic_partition: TopicPartition,
    },
    /// A batch from another cluster cannot be appended to its copy.
    #[error("the batch at offset {offset} of {topic_partition} cannot be copied: {reason}")]
    InvalidBatch {
        /// The partition concerned.
        topic_partition: TopicPartition,
        /// The batch's base offset.
        offset: i64,
        /// What is wrong.
        reason: &'static str,
    },
    /// A batch in the log does not match its checksum.
    #[error("corrupt batch in {file} at byte {position}: {reason}")]
    CorruptBatch {
        /// The file, relative to its log directory.
        file: String,
        /// Where the batch starts.
        position: u64,
        /// The expected and the actual content.
        reason: String,
    },
    /// A read has reached records that this replica has lost.
    #[error("offsets {first_offset} to {last_offset} of {topic_partition} are corrupt, see `ottla why`: {reason}")]
    CorruptRecords {
        /// The partition concerned.
        topic_partition: TopicPartition,
        /// The first offset affected.
        first_offset: i64,
        /// The last offset affected.
        last_offset: i64,
        /// The file, and what was wrong with it.
        reason: String,
        /// Whether another replica may have the records, so that the client should retry.
        has_replicas: bool,
    },
    /// A configuration value that Kafka would reject.
    #[error("invalid value {value} for {key}: {reason}")]
    InvalidConfig {
        /// The key, as Kafka names it.
        key: String,
        /// The value.
        value: String,
        /// What is expected.
        reason: String,
    },
}

impl Error {
    /// Returns the protocol error code (Kafka: `Errors`).
    pub const fn kafka_code(&self) -> i16 {
        match self {
            Self::OffsetOutOfRange { .. } => 1,
            Self::CorruptBatch { .. }
            | Self::CorruptRecords {
                has_replicas: false, ..
            } => 2,
            Self::NotLeader { .. } => 6,
            Self::RecordListTooLarge { .. } => 18,
            Self::NotEnoughReplicas { .. } => 19,
            Self::InvalidConfig { .. } => 40,
            Self::PolicyViolation { .. } | Self::ReadOnly { .. } => 44,
            Self::InvalidBatch { .. } => 87,
            Self::OutOfOrderSequence { .. } => 45,
            Self::InvalidProducerEpoch { .. } => 47,
            Self::InvalidTxnState { .. } => 48,
            Self::TransactionCoordinatorFenced { .. } => 52,
            Self::Storage { .. }
            | Self::NoSpace { .. }
            | Self::LogOffline { .. }
            | Self::AppendsDiscarded { .. }
            | Self::LogClosed { .. }
            | Self::Corrupt { .. }
            | Self::CorruptRecords { .. }
            | Self::MalformedFile { .. }
            | Self::DirectoryLocked { .. }
            | Self::DirectoryMismatch { .. } => 56,
            Self::InconsistentTopicId { .. } => 103,
            Self::FencedLeaderEpoch { .. } => 74,
            Self::UnknownLeaderEpoch { .. } => 75,
            Self::OffsetNotAvailable { .. } => 78,
            Self::MovedToBucket { .. } | Self::NotCached { .. } => 109,
        }
    }

    /// Returns a function that wraps an I/O error in `Storage`, with `doing` as the failed operation.
    pub fn storage(doing: &'static str) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::Storage { doing, source }
    }
}

/// The result of an operation on a log or a partition.
pub type Result<T> = std::result::Result<T, Error>;
