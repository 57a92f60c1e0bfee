//! Errors of the metadata quorum.

/// An error of the metadata quorum.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum QuorumError {
    /// Only the active leader accepts proposals. Kafka: `NOT_CONTROLLER` (41).
    #[error("node {node_id} is not the active leader of the quorum (leader {leader_id}, epoch {epoch})")]
    NotLeader {
        /// This node.
        node_id: i32,
        /// The known leader, or -1.
        leader_id: i32,
        /// The current epoch.
        epoch: i32,
    },
    /// A proposal is too large for one batch, or is empty.
    #[error(
        "invalid proposal of {records} records in {size_bytes} bytes: a batch needs 1 or more records and at most {limit_bytes} bytes"
    )]
    ProposalSize {
        /// The number of records proposed.
        records: usize,
        /// The size of their batch in bytes.
        size_bytes: usize,
        /// The maximum size of a batch in bytes.
        limit_bytes: usize,
    },
    /// A message from another voter has an unknown format or is inconsistent.
    #[error("malformed quorum message: {reason}")]
    MalformedMessage {
        /// What was found, and what was expected.
        reason: String,
    },
    /// A snapshot was requested at an offset that is not the end of a committed batch, or not after the last snapshot.
    #[error("no snapshot can end at offset {end_offset}: {reason}")]
    SnapshotOffset {
        /// The offset after the last record of the snapshot.
        end_offset: i64,
        /// What is expected.
        reason: &'static str,
    },
    /// Synced data is missing or changed. The node must not start, because acknowledged data may be lost.
    #[error("the quorum's {file} is corrupt at byte {position}: {reason}")]
    Corrupt {
        /// The file's name.
        file: String,
        /// The first bad byte.
        position: u64,
        /// What was found, and what was expected.
        reason: String,
    },
    /// The disk is full. The same job may be retried.
    #[error("no space left for the quorum's log while {doing}")]
    NoSpace {
        /// The operation that failed.
        doing: &'static str,
    },
    /// A file operation failed. The log must be reopened, because its state after a failed sync is unknown.
    #[error("storage of the quorum failed while {doing}: {source}")]
    Storage {
        /// The operation that failed.
        doing: &'static str,
        /// The OS error.
        #[source]
        source: std::io::Error,
    },
    /// A raft invariant was violated earlier, and this instance is unusable.
    #[error("the quorum has failed and must be reopened: {reason}")]
    Failed {
        /// The first failure.
        reason: String,
    },
    /// The configuration is invalid.
    #[error("invalid quorum configuration: {reason}")]
    InvalidConfig {
        /// What is wrong.
        reason: String,
    },
}

impl QuorumError {
    /// Returns a function that wraps an OS error with the operation that failed.
    pub(crate) fn storage(doing: &'static str) -> impl FnOnce(std::io::Error) -> Self {
        move |source| match source.kind() {
            std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => Self::NoSpace { doing },
            _ => Self::Storage { doing, source },
        }
    }

    pub(crate) fn malformed(reason: impl Into<String>) -> Self {
        Self::MalformedMessage { reason: reason.into() }
    }

    /// Returns whether the disk is full. No data is lost, and the same job may be retried.
    pub const fn is_no_space(&self) -> bool {
        matches!(self, Self::NoSpace { .. })
    }
}
