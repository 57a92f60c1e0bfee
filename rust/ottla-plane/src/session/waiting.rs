//! The state of requests whose responses are pending.

use std::collections::HashMap;
use std::sync::Arc;

use ottla_log::log_dir::PartitionId;
use ottla_log::verification::Verified;
use ottla_record::types::Isolation;
use ottla_record::validate::{ProduceRejection, ValidatedBatch};

use super::admission::PrincipalId;
use super::fetch_session::{Fetch, Kind};
use super::offset_commit::CommitResponse;
use super::produce::{PartitionResponse, TopicResponse};
use crate::partition::{Appended, CommitGate, ReadResult};

/// The result of validating a produced batch.
pub type Checked = Result<ValidatedBatch, ProduceRejection>;

/// The result of a read that had to wait for the disk. The error is a Kafka error code.
pub type LookedUp = Result<ReadResult, i16>;

/// The request data that every response needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Call {
    /// Version of request and response.
    pub version: i16,
    /// Returned in the response.
    pub correlation_id: i32,
    /// When handling of the request started, as `Now::stopwatch_us`.
    pub started_us: u64,
    /// Size of the request in bytes.
    pub size_bytes: usize,
    /// The throttle time to return to the client.
    pub throttle_ms: i32,
}

/// A partition of a Produce request whose records are to be checked and appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    /// Index of the topic in the response.
    pub topic: usize,
    /// Index of the partition within the topic.
    pub partition: usize,
    /// The partition to append to.
    pub partition_id: PartitionId,
}

/// A Produce request whose records are not checked yet.
#[derive(Debug)]
pub struct PreparedProduce {
    /// The request.
    pub call: Call,
    /// The request's `acks`: 0, 1 or -1.
    pub acks: i16,
    /// How long to wait for acknowledgements.
    pub timeout_ms: i32,
    /// Set if the request has transactional records.
    pub transactional_id: Option<String>,
    /// The response so far.
    pub topics: Vec<TopicResponse>,
    /// The partitions that were not rejected, in request order.
    pub targets: Vec<Target>,
}

impl PreparedProduce {
    /// Fails every partition with the same error, so that nothing is appended.
    pub fn reject_all(&mut self, code: i16, message: &str) {
        self.targets.clear();
        for response in self.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            *response = PartitionResponse::error(response.partition, code, Some(message.to_owned()));
        }
    }
}

/// The records of one partition of a Produce request, after validation.
#[derive(Debug)]
pub struct Candidate {
    /// The partition to append to.
    pub target: Target,
    /// The validation result; `None` if the partition was removed before validation.
    pub checked: Option<Checked>,
    /// The verification state of the records' transaction.
    pub verified: Verified,
}

/// A Produce request that waits for the transaction coordinator.
#[derive(Debug)]
pub struct VerifyingProduce {
    /// The request. Its `targets` have been moved to `candidates`.
    pub prepared: PreparedProduce,
    /// The batches to append.
    pub candidates: Vec<Candidate>,
}

/// An append that is not acknowledged yet.
#[derive(Debug, Clone, Copy)]
pub struct Unacknowledged {
    /// Index of the topic in the response.
    pub topic: usize,
    /// Index of the partition within the topic.
    pub partition: usize,
    /// The partition that was appended to.
    pub partition_id: PartitionId,
    /// The result of the append.
    pub appended: Appended,
}

/// A Produce request whose records are appended but not acknowledged yet, with the response to send on success.
#[derive(Debug)]
pub struct PendingProduce {
    /// The request.
    pub call: Call,
    /// When the request times out.
    pub deadline_ms: i64,
    /// The response so far.
    pub topics: Vec<TopicResponse>,
    /// The appends that are still unacknowledged.
    pub unacknowledged: Vec<Unacknowledged>,
}

/// An `OffsetCommit` request whose records are appended but not committed yet.
#[derive(Debug)]
pub struct PendingCommit {
    /// The gate that has appended the records.
    pub gate: Arc<CommitGate>,
    /// The result of the append.
    pub appended: Appended,
    /// The response, without its error code.
    pub response: CommitResponse,
    /// When the request times out.
    pub deadline_ms: i64,
    /// When handling of the request started, as `Now::stopwatch_us`.
    pub started_us: u64,
    /// Size of the request's body in bytes.
    pub size_bytes: usize,
}

/// Minimum wait for disk lookups if a fetch has no other data, regardless of its `max_wait_ms`. Kafka waits for the
/// disk without limit. Ottla responds after this time, so that the client's other requests on the connection are not
/// blocked, and the client then fetches again.
const LOOKUP_WAIT_MS_MIN: i64 = 5000;
/// Maximum wait for disk lookups if a fetch already has enough data. Without any wait, partitions that always need a
/// disk lookup would starve until the fetch's other partitions have nothing left to read.
const LOOKUP_WAIT_MS_MAX: i64 = 50;

/// The limits of a Fetch request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchLimits {
    /// The response is sent as soon as this many bytes are available.
    pub min_bytes: u64,
    /// Size limit for all records, in bytes.
    pub max_bytes: usize,
    /// The isolation level.
    pub isolation: Isolation,
    /// The follower's broker id; -1 from consumers.
    pub replica_id: i32,
    /// The principal to authorize; `None` allows everything.
    pub principal: Option<PrincipalId>,
    /// The follower's broker epoch; -1 if unknown.
    pub replica_epoch: i64,
    /// Whether the request version allows a consumer to fetch from a follower.
    pub is_for_any_replica: bool,
    /// Index of the consumer's rack in `Replication::racks`, unless it is this broker's rack.
    pub rack: Option<usize>,
}

/// One partition in which a fetch waits for data.
#[derive(Debug, Clone, Copy)]
pub struct Watched {
    /// The watched partition.
    pub partition_id: PartitionId,
    /// The fetch offset.
    pub offset: i64,
    /// Size limit for this partition's records, in bytes.
    pub max_bytes: u64,
    /// Index of the partition in the fetch.
    pub place: usize,
    /// A disk lookup is in flight, so the partition contributes no bytes yet.
    pub is_cold: bool,
    /// The bytes that the partition currently contributes to the fetch.
    pub available_bytes: u64,
}

/// A Fetch request that waits for bytes or its deadline.
#[derive(Debug)]
pub struct ParkedFetch {
    /// The request.
    pub call: Call,
    /// When to respond with the available data.
    pub deadline_ms: i64,
    /// The deadline that applies when no disk lookup is in flight, normally derived from the request's `max_wait_ms`.
    pub own_deadline_ms: i64,
    /// The partitions to read and the kind of response.
    pub fetch: Fetch,
    /// The request's limits.
    pub limits: FetchLimits,
    /// The partitions in which the fetch waits for data.
    pub watched: Vec<Watched>,
    /// The number of `watched` partitions that wait for a disk lookup.
    pub cold_count: usize,
    /// Sum of `available_bytes` over `watched`.
    pub available_bytes: u64,
    /// Completed disk lookups, by index in the fetch.
    pub found: HashMap<usize, LookedUp>,
    /// Indexes and error codes of the partitions whose topic was unauthorized or unknown when the request arrived. The
    /// response reports these errors even if they no longer apply.
    pub rejected: Vec<(usize, i16)>,
    /// The response must not wait: there is an error, a diverging epoch, or records from an older segment.
    pub is_urgent: bool,
}

impl ParkedFetch {
    /// Creates a parked fetch that watches no partitions yet.
    pub fn new(call: Call, own_deadline_ms: i64, fetch: Fetch, limits: FetchLimits) -> Self {
        Self {
            call,
            deadline_ms: own_deadline_ms,
            own_deadline_ms,
            fetch,
            limits,
            watched: Vec::new(),
            cold_count: 0,
            available_bytes: 0,
            found: HashMap::new(),
            rejected: Vec::new(),
            is_urgent: false,
        }
    }

    /// Sets the deadline for a fetch that needs disk lookups. `available_bytes` is what it can return without them.
    pub fn begin_lookups(&mut self, available_bytes: u64, now_ms: i64) {
        let is_enough = self.is_urgent || available_bytes >= self.limits.min_bytes.max(1);
        self.deadline_ms = match available_bytes {
            _ if is_enough => now_ms + LOOKUP_WAIT_MS_MAX,
            0 => self.own_deadline_ms.max(now_ms + LOOKUP_WAIT_MS_MIN),
            _ => self.own_deadline_ms.max(now_ms + LOOKUP_WAIT_MS_MAX),
        };
    }

    /// Records a completed lookup. `available_bytes` is an estimate of the partition's currently available bytes.
    pub fn on_lookup_done(&mut self, place: usize, found: LookedUp, available_bytes: u64) {
        let found_bytes = found.as_ref().map_or(0, ReadResult::size_bytes) as u64;
        self.is_urgent |= match &found {
            Ok(read) => read.diverging.is_some() || read.from_older_segment,
            Err(_) => true,
        };
        for watched in self.watched.iter_mut().filter(|watched| watched.place == place) {
            self.cold_count -= usize::from(std::mem::take(&mut watched.is_cold));
            if found_bytes > 0 {
                watched.available_bytes = found_bytes.max(available_bytes.min(watched.max_bytes));
                self.available_bytes += watched.available_bytes;
            }
        }
        self.found.insert(place, found);
    }

    /// Returns whether any disk lookup of this fetch is in flight.
    pub fn has_lookups_in_flight(&self) -> bool {
        self.cold_count > 0
    }

    /// Puts the partitions that became active during the wait into the session's order. Invalidates `watched`.
    pub fn restore_order(&mut self) {
        let Kind::Incremental { positions, .. } = &mut self.fetch.kind else {
            return;
        };
        if positions.is_sorted() {
            return;
        }
        let before = positions.clone();
        positions.sort_unstable();
        let moved = |place: usize| positions.partition_point(|position| *position < before[place]);
        let mut wanted: Vec<_> = before.iter().zip(self.fetch.wanted.drain(..)).collect();
        wanted.sort_unstable_by_key(|(position, _)| **position);
        self.fetch.wanted.extend(wanted.into_iter().map(|(_, wanted)| wanted));
        self.found = self.found.drain().map(|(place, found)| (moved(place), found)).collect();
        for (place, _) in &mut self.rejected {
            *place = moved(*place);
        }
    }

    /// Returns the deadline for the current state, or `None` to respond now.
    pub fn next_deadline_ms(&self, now_ms: i64) -> Option<i64> {
        let rest_ms = now_ms + LOOKUP_WAIT_MS_MAX;
        match (self.has_lookups_in_flight(), self.has_enough()) {
            (true, true) => Some(self.deadline_ms.min(rest_ms)),
            (true, false) if self.available_bytes > 0 => Some(self.deadline_ms.min(self.own_deadline_ms.max(rest_ms))),
            (true, false) => Some(self.deadline_ms),
            (false, true) => None,
            (false, false) => Some(self.own_deadline_ms).filter(|deadline_ms| *deadline_ms > now_ms),
        }
    }

    /// Returns whether the fetch must not wait (`is_urgent`) or has reached `min_bytes`.
    pub fn has_enough(&self) -> bool {
        self.is_urgent || self.available_bytes >= self.limits.min_bytes
    }
}
