//! Lets the data plane append offset commits to a partition of `__consumer_offsets` while its coordinator is idle.
//!
//! The partition has one writer at a time. The coordinator suspends the gate before its state machine runs, replays the
//! records that were appended meanwhile, and resumes the gate at its own log end offset. One lock orders the appends
//! with these calls. See docs/decisions/coordinator-batches.md.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex};

use bytes::BytesMut;
use ottla_log::cache::lock;
use ottla_record::builder::{BatchOptions, NewRecord, build_batch};
use ottla_record::compression::Compression;
use ottla_record::validate::{ValidateContext, ValidatedBatch, validate_produce};

use super::{Appended, LogEnd, Partition, changes};

/// Maximum size of the keys and values that the coordinator has yet to replay. It bounds the time of that replay.
pub const UNREPLAYED_BYTES_MAX: usize = 128 * 1024;

/// The key and the value of a record.
pub type KeyValue = (Vec<u8>, Vec<u8>);

/// The records that were appended since the coordinator's last call.
#[derive(Debug, PartialEq, Eq)]
pub struct Unreplayed {
    /// The records with their offsets, in log order. A record is omitted if a committed one has replaced it.
    pub records: Vec<(i64, KeyValue)>,
    /// The log end offset after the records.
    pub end_offset: i64,
    /// It covers every commit that was acknowledged.
    pub high_watermark: i64,
}

/// Why `CommitGate::append` has appended nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Declined {
    /// The coordinator is writing. See `CommitGate::after_suspension`.
    Suspended,
    /// The coordinator must handle the request, and report the error if there is one.
    ForCoordinator,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    #[default]
    Suspended,
    Open,
    Closed,
}

#[derive(Default)]
struct GateState {
    phase: Phase,
    end_offset: i64,
    high_watermark: i64,
    /// The offset and value of the latest committed record of each key.
    committed: HashMap<Vec<u8>, (i64, Vec<u8>)>,
    /// The later records, which may still be lost.
    uncommitted: VecDeque<(i64, KeyValue)>,
    size_bytes: usize,
    deferred: Vec<Box<dyn FnOnce() + Send>>,
}

/// The data plane's access to the partition of one shard.
pub struct CommitGate {
    partition: Arc<Partition>,
    leader_epoch: i32,
    compression: Compression,
    /// Acquired before the partition's lock.
    state: Mutex<GateState>,
}

impl fmt::Debug for CommitGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "commit gate of {}", self.partition.topic_partition)
    }
}

impl CommitGate {
    /// Creates a suspended gate.
    pub fn new(partition: Arc<Partition>, leader_epoch: i32, compression: Compression) -> Self {
        Self {
            partition,
            leader_epoch,
            compression,
            state: Mutex::default(),
        }
    }

    /// Returns the partition.
    pub fn partition(&self) -> &Arc<Partition> {
        &self.partition
    }

    /// Appends records as one batch, if `is_granted` returns `true` while the coordinator is excluded.
    ///
    /// # Errors
    /// See `Declined`.
    pub fn append(
        &self,
        records: Vec<KeyValue>,
        context: &ValidateContext,
        is_granted: impl FnOnce() -> bool,
    ) -> Result<Appended, Declined> {
        let size_bytes: usize = records.iter().map(|(key, value)| key.len() + value.len()).sum();
        let batch = self.batch(&records, context).ok_or(Declined::ForCoordinator)?;
        let mut state = lock(&self.state);
        if state.phase == Phase::Suspended {
            return Err(Declined::Suspended);
        }
        if state.phase == Phase::Closed || state.size_bytes + size_bytes > UNREPLAYED_BYTES_MAX || !is_granted() {
            return Err(Declined::ForCoordinator);
        }
        let expected = LogEnd {
            leader_epoch: self.leader_epoch,
            offset: state.end_offset,
        };
        let appended = self.partition.append_as_leader(batch, Some(expected), context.wall_ms);
        let appended = appended.map_err(|_| Declined::ForCoordinator)?;
        state.end_offset = appended.last_offset + 1;
        state.size_bytes += size_bytes;
        state.uncommitted.extend((appended.base_offset..).zip(records));
        Ok(appended)
    }

    fn batch(&self, records: &[KeyValue], context: &ValidateContext) -> Option<ValidatedBatch> {
        let options = BatchOptions {
            compression: self.compression,
            ..BatchOptions::default()
        };
        let records = records.iter().map(|(key, value)| NewRecord {
            timestamp_ms: context.wall_ms,
            key: Some(key),
            value: Some(value),
            headers: &[],
        });
        validate_produce(BytesMut::from(&build_batch(options, records).ok()?[..]), context).ok()
    }

    /// Calls `retry` when the gate is no longer suspended, on this thread or the coordinator's.
    pub fn after_suspension(&self, retry: impl FnOnce() + Send + 'static) {
        let mut state = lock(&self.state);
        if state.phase == Phase::Suspended {
            state.deferred.push(Box::new(retry));
        } else {
            drop(state);
            retry();
        }
    }

    /// Records that an append is committed. Call it before the acknowledgement is sent.
    pub fn on_committed(&self, appended: &Appended) {
        let state = &mut *lock(&self.state);
        state.high_watermark = state.high_watermark.max(appended.last_offset + 1);
        let count = state
            .uncommitted
            .partition_point(|(offset, _)| *offset <= appended.last_offset);
        for (offset, (key, value)) in state.uncommitted.drain(..count) {
            let key_bytes = key.len();
            if let Some((_, replaced)) = state.committed.insert(key, (offset, value)) {
                state.size_bytes -= key_bytes + replaced.len();
            }
        }
    }

    /// Takes the records that the coordinator must replay. Call it only while the gate is open. With `suspends`, no
    /// more records are appended until `resume`.
    pub fn take(&self, suspends: bool) -> Unreplayed {
        let mut state = lock(&self.state);
        if suspends && state.phase == Phase::Open {
            state.phase = Phase::Suspended;
            // Before the high watermark is read, so that every later change is reported.
            self.partition.interest.set_delegated(false);
        }
        let committed = std::mem::take(&mut state.committed).into_iter();
        let mut records: Vec<_> = committed.map(|(key, (offset, value))| (offset, (key, value))).collect();
        records.sort_unstable_by_key(|(offset, _)| *offset);
        records.extend(state.uncommitted.drain(..));
        state.size_bytes = 0;
        state.high_watermark = state.high_watermark.max(self.high_watermark().unwrap_or(0));
        Unreplayed {
            records,
            end_offset: state.end_offset,
            high_watermark: state.high_watermark,
        }
    }

    /// Returns the high watermark, unless it may cover other records than those that the coordinator knows.
    fn high_watermark(&self) -> Option<i64> {
        let state = changes::lock(&self.partition.state);
        let is_same_log = self.partition.check_leader(&state, self.leader_epoch).is_ok() && state.cut.is_none();
        is_same_log.then_some(state.high_watermark.offset)
    }

    /// Opens a suspended gate for appends at `end_offset`. Unless the coordinator `is_waiting` for the high watermark,
    /// it is notified only of failures.
    pub fn resume(&self, end_offset: i64, is_waiting: bool) {
        self.enter(Phase::Open, !is_waiting, Some(end_offset));
    }

    /// Closes the gate for good. Records that were not taken must be read from the log.
    pub fn close(&self) {
        self.enter(Phase::Closed, false, None);
    }

    fn enter(&self, phase: Phase, is_delegated: bool, end_offset: Option<i64>) {
        let mut state = lock(&self.state);
        if state.phase == Phase::Closed {
            return;
        }
        state.phase = phase;
        state.end_offset = end_offset.unwrap_or(state.end_offset);
        self.partition.interest.set_delegated(is_delegated);
        let deferred = std::mem::take(&mut state.deferred);
        drop(state);
        for retry in deferred {
            retry();
        }
    }
}
