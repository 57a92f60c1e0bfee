//! The inputs and outputs of a [`crate::Quorum`].

use bytes::Bytes;

use crate::entry::MAX_BATCH_BYTES;
use crate::error::QuorumError;
use crate::log::PersistJob;
use crate::snapshot::SnapshotMeta;
use crate::voters::{self, ANY_DIRECTORY, DirectoryId, Voter};

/// A voter's configuration. The runtime's timer defines the length of a tick.
#[derive(Clone, Debug)]
pub struct QuorumConfig {
    /// This node's id (Kafka: `node.id`). The node is an observer while it is not a voter.
    pub node_id: i32,
    /// This node's directory id. With `ANY_DIRECTORY` the voters are static, and a log with other voters is rejected.
    pub directory_id: DirectoryId,
    /// The voters to use until the log has a voter set (Kafka: `controller.quorum.voters`).
    pub voters: Vec<i32>,
    /// The seed that decides which voter starts an election first. It must be the same on every voter.
    pub seed: u64,
    /// A follower starts an election after this many ticks without a leader. To avoid split votes, each voter adds a
    /// different delay of up to the same number of ticks.
    pub election_ticks: usize,
    /// Ticks between a leader's heartbeats; less than a third of `election_ticks`.
    pub heartbeat_ticks: usize,
    /// A segment larger than this is rolled (Kafka: `metadata.log.segment.bytes`).
    pub segment_bytes: u64,
    /// Maximum bytes of the newest batches that are cached in memory.
    pub cached_bytes: usize,
    /// The number of snapshots to retain, at least 1. The log is retained back to the oldest of them.
    pub snapshots_kept: usize,
    /// Maximum bytes of entries in one append message (Kafka: `MAX_FETCH_SIZE_BYTES` of its raft client).
    pub message_bytes: u64,
}

impl QuorumConfig {
    /// Returns Kafka's defaults for a node with these voters.
    pub fn new(node_id: i32, voters: Vec<i32>) -> Self {
        Self {
            node_id,
            voters,
            directory_id: ANY_DIRECTORY,
            seed: 0,
            election_ticks: 10,
            heartbeat_ticks: 2,
            segment_bytes: 1 << 30,
            cached_bytes: 4 << 20,
            snapshots_kept: 2,
            message_bytes: MAX_BATCH_BYTES as u64,
        }
    }

    pub(crate) fn validate(&self) -> Result<(), QuorumError> {
        let invalid = |reason: &str| {
            Err(QuorumError::InvalidConfig {
                reason: reason.to_owned(),
            })
        };
        if self.directory_id == ANY_DIRECTORY && !self.voters.contains(&self.node_id) {
            return invalid("the node is not one of the voters");
        }
        if !voters::are_valid(&self.voters) || !voters::are_valid(&[self.node_id]) {
            return invalid("voters must be distinct and not negative");
        }
        if self.heartbeat_ticks == 0 || self.election_ticks < 3 * self.heartbeat_ticks {
            return invalid("election_ticks must be at least three times heartbeat_ticks, which must be at least 1");
        }
        Ok(())
    }

    /// Returns this voter's election timeout, which differs between voters to avoid split votes. It replaces the raft
    /// library's random timeout, so that simulations are deterministic.
    pub(crate) fn own_election_ticks(&self, voters: &[Voter]) -> usize {
        let mix = |voter: i32| {
            let mixed =
                (self.seed ^ (voter as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            (mixed ^ (mixed >> 29), voter)
        };
        let own = mix(self.node_id);
        let rank = voters.iter().filter(|voter| mix(voter.node_id) < own).count();
        self.election_ticks + (rank * self.election_ticks).div_ceil(voters.len().max(1))
    }
}

/// A message for another voter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outgoing {
    /// The recipient's node id.
    pub to: i32,
    /// The encoded message.
    pub bytes: Bytes,
}

/// A committed batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommittedBatch {
    /// Offset of the first record.
    pub base_offset: i64,
    /// Offset of the last record.
    pub last_offset: i64,
    /// Epoch of the leader that wrote it.
    pub epoch: i32,
    /// When it was written, in Unix ms.
    pub timestamp_ms: i64,
    /// The records; none in a control batch.
    pub records: Vec<Bytes>,
}

/// An event for the application. Events are ordered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// Replace the state with these records, which cover everything below the snapshot's end offset.
    Snapshot {
        /// The snapshot's metadata.
        meta: SnapshotMeta,
        /// Its records.
        records: Vec<Bytes>,
    },
    /// A batch is committed.
    Committed(CommittedBatch),
    /// [`crate::Quorum::voters`] has changed.
    VotersChanged,
    /// The leader has changed. Its id is -1 if no leader is known.
    LeaderChanged {
        /// The leader.
        leader_id: i32,
        /// Its epoch.
        epoch: i32,
    },
    /// This node leads, and every batch of earlier epochs has been delivered: it may propose from now on.
    Claimed {
        /// The epoch that it leads.
        epoch: i32,
    },
    /// This node is no longer the active leader. The outcome of its pending proposals is unknown.
    Resigned {
        /// The epoch that it led.
        epoch: i32,
    },
}

/// Pending work for the runtime. See [`Quorum::take_work`].
#[derive(Debug, Default)]
pub struct Work {
    /// Messages to send. They may be reordered or lost.
    pub messages: Vec<Outgoing>,
    /// Events for the application, in order.
    pub events: Vec<Event>,
    /// The next job for [`LogWriter::run`]. Report its result with [`Quorum::on_persisted`]. Jobs run one at a time.
    pub job: Option<PersistJob>,
}

/// The offsets and epoch that a proposal will have in the log if it is committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Proposed {
    /// Offset of the first record.
    pub base_offset: i64,
    /// Offset of the last record.
    pub last_offset: i64,
    /// The leader epoch. If a batch of another epoch is committed at these offsets, the proposal was lost.
    pub epoch: i32,
}

/// A voter as the leader sees it (Kafka: `DescribeQuorum`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VoterProgress {
    /// The voter.
    pub node_id: i32,
    /// The offset up to which the voter has acknowledged the log, or -1 if unknown.
    pub log_end_offset: i64,
}

/// This node's view of the quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QuorumStatus {
    /// The leader, -1 if unknown.
    pub leader_id: i32,
    /// The current epoch.
    pub epoch: i32,
    /// Whether this node may propose.
    pub is_active: bool,
    /// Offset after the last committed record that was delivered.
    pub high_watermark: i64,
    /// Offset after the last record.
    pub log_end_offset: i64,
    /// End offset of the newest snapshot, 0 if none.
    pub snapshot_end_offset: i64,
    /// The voters. Their log end offsets are known only on the leader.
    pub voters: Vec<VoterProgress>,
    /// The connected controllers that do not vote.
    pub observers: Vec<VoterProgress>,
}
