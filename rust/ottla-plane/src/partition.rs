//! One partition: its log, leadership, high watermark and last stable offset.
//!
//! This module has appends and completions; opening and closing are in `lifecycle`, reads in `read`, lookups in
//! `lookup`. One lock guards all state and is never held across I/O: an operation copies what it needs under the lock,
//! then accesses the files without it.

mod accepted_loss;
mod batches;
mod changes;
mod commit_gate;
mod copying;
mod corruption;
mod follower;
mod followers;
mod interest;
mod latest;
mod lifecycle;
mod lookup;
mod maintenance;
mod mirror;
mod moving;
mod queue;
mod quiet;
mod read;
mod remote;
mod role;
mod transactions;
mod types;

use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

pub use batches::{BatchExtent, BatchesRead};
pub use changes::Changes;
pub use commit_gate::{CommitGate, Declined, KeyValue, UNREPLAYED_BYTES_MAX, Unreplayed};
pub use copying::{ReplicaCopy, ReplicaLog};
pub use follower::{FollowerPosition, LeaderOffsets};
pub use followers::{BrokerEpochs, Follower, IsrChange, LeaderContext, Silence};
pub(crate) use maintenance::CleanCandidate;
pub use mirror::MirrorAppend;
pub use moving::{LogMove, MOVED_IN};
use ottla_log::config::LogConfig;
use ottla_log::error::{Error, Result};
use ottla_log::log::{self, Incoming, Log, LogPosition, batch_info, end_txn_marker};
use ottla_log::log_dir::{Completion, LogDir, Outcome, PartitionId};
use ottla_log::producer_state::{BatchInfo, Checks};
use ottla_log::recovery::RecoveryReport;
use ottla_log::verification::Verified;
use ottla_record::types::{Isolation, TopicId, TopicPartition};
use ottla_record::validate::ValidatedBatch;
pub use remote::{CachedChunk, InBucket, RemoteStatus, Staged, Waiter, Want, find_time_in};
pub use role::{FollowerFetch, FollowerRole, LeaderRole};
pub use transactions::ActiveProducer;
pub use types::{
    AbortedTxn, AppendState, Appended, EARLIEST_LOCAL_TIMESTAMP, EARLIEST_PENDING_UPLOAD_TIMESTAMP, EARLIEST_TIMESTAMP,
    EpochEndOffset, FileSlice, LATEST_TIERED_TIMESTAMP, LATEST_TIMESTAMP, ListedOffset, LogEnd, LostTail,
    MAX_TIMESTAMP, PartitionOffsets, Progress, ReadResult,
};

use self::changes::{StateLock, lock};
use self::followers::Followers;
use self::interest::Interest;
use self::moving::Replaceable;
use self::role::Leadership;

/// How to open or create a partition.
#[derive(Clone, Debug)]
pub struct PartitionOptions {
    /// Identifies the partition in completions.
    pub id: PartitionId,
    /// Topic and index.
    pub topic_partition: TopicPartition,
    /// The topic's id; compared with `partition.metadata` where that exists.
    pub topic_id: TopicId,
    /// The topic's settings.
    pub config: LogConfig,
}

/// One partition. Internally locked; the lock is never held across I/O.
#[derive(Debug)]
#[allow(clippy::struct_field_names, reason = "topic_partition is what Kafka calls it")]
pub struct Partition {
    id: PartitionId,
    topic_partition: TopicPartition,
    topic_id: TopicId,
    dir: Replaceable<Arc<LogDir>>,
    path: Replaceable<Arc<Path>>,
    /// Whether the topic is internal (offset commits, metadata), and so may use the reserved space on a full disk.
    is_internal: bool,
    state: StateLock,
    pub(crate) interest: Interest,
    queue: queue::QueueLimits,
    /// Held while the log's files are replaced. Acquired before `state`.
    maintenance: Mutex<()>,
    unfinished_swap: Mutex<Option<Box<maintenance::UnfinishedSwap>>>,
}

#[derive(Debug)]
struct State {
    log: Log,
    status: Status,
    leader: Leadership,
    /// Set if this broker is the leader and the partition has other replicas.
    followers: Option<Box<Followers>>,
    /// On a follower, the leader's last known high watermark.
    leader_high_watermark: i64,
    /// On a follower, the last known value of the leader's `compacted_by_all`.
    leader_compacted_by_all: i64,
    high_watermark: LogPosition,
    /// The high watermark that `on_completion` last reported.
    reported_high_watermark: i64,
    /// The log end offset that followers can read up to, as last reported by `on_completion`.
    reported_visible: i64,
    /// The target offset of a truncation in progress. Recovery does not treat the records after it as lost.
    truncating_at: Option<i64>,
    /// Appends were lost, and `on_completion` has not reported the loss yet.
    unreported_failure: bool,
    /// The records that were lost from the end of the log since the last call of `take_lost_tail`.
    cut: Option<LostTail>,
    /// When unsynced records were first seen, in monotonic ms, for `flush.ms`.
    unsynced_since_ms: Option<i64>,
    /// The end of the last gap between segments that was reported.
    reported_gap: Option<i64>,
    /// The offsets that were below the high watermark before this startup, and were not synced.
    lost_range: Option<Box<std::ops::Range<i64>>>,
    /// A recent time in Unix ms, for a recovery that a read starts.
    wall_ms: i64,
    /// When idle producers were last checked for expiration, in monotonic ms.
    producers_checked_ms: Option<i64>,
    /// `None` if the last recovery had nothing to report.
    report: Option<Box<RecoveryReport>>,
    /// On the leader of a read-only copy, the source's log start offset until this log has reached it. Otherwise 0.
    source_start_offset: i64,
    /// Set if the partition is tiered or diskless.
    remote: Option<Box<remote::Remote>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Status {
    Online,
    /// A follower is truncating the log, or the log is moving to another directory.
    Truncating,
    Offline(String),
    Closed,
}

impl State {
    /// Advances the high watermark to the offset that all in-sync replicas vouch for. It never decreases on the leader.
    fn advance_high_watermark(&mut self) {
        let Some(offset) = self.replicated_offset().filter(|_| self.status != Status::Truncating) else {
            return;
        };
        let visible = self.log.visible;
        let end = self.log.take_end(offset);
        let replicated = if offset >= visible.offset { Some(visible) } else { end };
        if let Some(replicated) = replicated.filter(|end| end.offset >= self.high_watermark.offset) {
            self.high_watermark = replicated;
            self.log.on_high_watermark(replicated.offset);
            let checkpointed = &self.log.io.cell.high_watermark;
            if self.is_diskless() {
                checkpointed.fetch_max(replicated.offset, Ordering::Relaxed); // only a takeover may lower it
            } else {
                checkpointed.store(replicated.offset, Ordering::Relaxed);
            }
            self.follow_source_start();
        }
        self.announce();
    }

    /// Returns the last stable offset: the first offset of the oldest open transaction, or else the high watermark. It
    /// is never below the log start offset.
    fn last_stable_offset(&self) -> i64 {
        let (high_watermark, log_start_offset) = (self.high_watermark.offset, self.log_start_offset());
        self.log
            .producers
            .first_unstable_offset()
            .map_or(high_watermark, |offset| {
                offset.max(log_start_offset).min(high_watermark)
            })
    }

    /// Returns the original append result if the batch is a duplicate (Kafka: `UnifiedLog.append`).
    fn find_duplicate(&self, info: &BatchInfo) -> Option<Appended> {
        let batch = self.log.producers.find_duplicate(info)?;
        Some(Appended {
            base_offset: batch.first_offset(),
            last_offset: batch.last_offset,
            log_append_time_ms: batch.timestamp,
            log_start_offset: self.log_start_offset(),
            duplicate: true,
            generation: self.log.generation,
            leader_epoch: self.leader.epoch,
        })
    }

    fn visible_end(&self, isolation: Isolation) -> i64 {
        match isolation {
            Isolation::ReadUncommitted => self.high_watermark.offset,
            Isolation::ReadCommitted => self.last_stable_offset(),
            Isolation::LogEnd => self.log.visible.offset,
        }
    }

    /// Returns an upper bound for reads, at or after `visible_end`, whose file position is known.
    fn known_end(&self, isolation: Isolation) -> LogPosition {
        match isolation {
            Isolation::ReadUncommitted | Isolation::ReadCommitted => self.high_watermark,
            Isolation::LogEnd => self.log.visible,
        }
    }

    /// Records that the appends after the written offset were lost, for `take_lost_tail` to report.
    fn record_lost_tail(&mut self, is_reloaded: bool) {
        let offset = self.log.written_offset;
        let before = self.cut.unwrap_or(LostTail { offset, is_reloaded });
        self.cut = Some(LostTail {
            offset: offset.min(before.offset),
            is_reloaded: is_reloaded || before.is_reloaded,
        });
    }

    fn take_progress(&mut self) -> Progress {
        let high_watermark_moved = self.high_watermark.offset > self.reported_high_watermark;
        self.reported_high_watermark = self.high_watermark.offset;
        let written_moved = self.log.visible.offset > self.reported_visible;
        self.reported_visible = self.log.visible.offset;
        Progress {
            high_watermark_moved,
            written_moved,
            appends_failed: std::mem::take(&mut self.unreported_failure),
            went_offline: false,
        }
    }
}

impl Partition {
    /// Returns the topic name and partition index.
    pub fn topic_partition(&self) -> &TopicPartition {
        &self.topic_partition
    }

    /// Returns the id that identifies the partition in completions.
    pub fn id(&self) -> PartitionId {
        self.id
    }

    /// Returns the topic id.
    pub fn topic_id(&self) -> TopicId {
        self.topic_id
    }

    /// Returns the partition's log directory.
    pub fn log_dir(&self) -> &Arc<LogDir> {
        &self.dir
    }

    fn check_online(&self, state: &State) -> Result<()> {
        match &state.status {
            Status::Online => Ok(()),
            Status::Truncating => Err(Error::NotLeader {
                topic_partition: self.topic_partition.clone(),
            }),
            Status::Offline(reason) => Err(Error::LogOffline {
                topic_partition: self.topic_partition.clone(),
                reason: reason.clone(),
            }),
            Status::Closed => Err(Error::LogClosed {
                topic_partition: self.topic_partition.clone(),
            }),
        }
    }

    /// Checks that this broker leads in `current_leader_epoch`. An epoch of -1 (unknown) skips the epoch check.
    fn check_leader(&self, state: &State, current_leader_epoch: i32) -> Result<()> {
        self.check_epoch(state, current_leader_epoch)?;
        if state.leader.is_leader && !state.is_held() {
            Ok(())
        } else {
            Err(Error::NotLeader {
                topic_partition: self.topic_partition.clone(),
            })
        }
    }

    /// Like `check_leader`, for requests that a follower also serves.
    fn check_replica(&self, state: &State, current_leader_epoch: i32) -> Result<()> {
        self.check_epoch(state, current_leader_epoch)?;
        if state.leader.epoch >= 0 && !state.is_held() {
            Ok(())
        } else {
            self.check_leader(state, current_leader_epoch)
        }
    }

    fn check_epoch(&self, state: &State, current_leader_epoch: i32) -> Result<()> {
        let current = state.leader.epoch;
        let topic_partition = || self.topic_partition.clone();
        if current_leader_epoch != -1 && current_leader_epoch < current {
            return Err(Error::FencedLeaderEpoch {
                topic_partition: topic_partition(),
                found: current_leader_epoch,
                current,
            });
        }
        if current_leader_epoch > current {
            return Err(Error::UnknownLeaderEpoch {
                topic_partition: topic_partition(),
                found: current_leader_epoch,
                current,
            });
        }
        Ok(())
    }

    /// Assigns offsets, validates the producer state, rolls the segment if needed, adds the batch to the write buffer
    /// and queues its write. Non-blocking: never accesses the disk.
    ///
    /// `expected` is for a coordinator, which is the partition's only writer and derives its state from the log. The
    /// append is rejected unless the log's end offset and leader epoch equal `expected`, and the coordinator has
    /// learned of any lost records by calling `take_lost_tail`.
    ///
    /// # Errors
    /// `OffsetOutOfRange` if the log does not end at the expected offset, `NotLeader`, `FencedLeaderEpoch`,
    /// `UnknownLeaderEpoch`, `NotEnoughReplicas`, `RecordListTooLarge`, `OutOfOrderSequence`, `InvalidProducerEpoch`,
    /// `InvalidTxnState`, `TransactionCoordinatorFenced`, `NoSpace`, `LogOffline`, `AppendsDiscarded`, `LogClosed`,
    /// `ReadOnly`.
    pub fn append_as_leader(&self, batch: ValidatedBatch, expected: Option<LogEnd>, wall_ms: i64) -> Result<Appended> {
        let view = batch.view();
        let checks = if view.is_control() {
            Checks::Marker { transaction_version: 0 }
        } else if view.base_sequence() < 0 {
            Checks::Coordinator(Verified::NotRequired)
        } else {
            Checks::Client(Verified::NotRequired)
        };
        self.append(batch, expected, checks, wall_ms)
    }

    /// Like `append_as_leader`, with explicit producer checks.
    ///
    /// # Errors
    /// See `append_as_leader`.
    pub fn append(
        &self,
        batch: ValidatedBatch,
        expected: Option<LogEnd>,
        checks: Checks,
        wall_ms: i64,
    ) -> Result<Appended> {
        self.append_for(true, batch, expected, checks, wall_ms)
    }

    /// Like `append`. With `is_for_all` (acks=all), the append is rejected while too few replicas are in sync.
    ///
    /// # Errors
    /// See `append_as_leader`.
    pub fn append_for(
        &self,
        is_for_all: bool,
        mut batch: ValidatedBatch,
        expected: Option<LogEnd>,
        checks: Checks,
        wall_ms: i64,
    ) -> Result<Appended> {
        let mut state = lock(&self.state);
        self.check_online(&state)?;
        self.check_leader(&state, expected.map_or(-1, |end| end.leader_epoch))?;
        if state.is_replaced() {
            return Err(self.not_leader());
        }
        if state.is_read_only() && matches!(checks, Checks::Marker { .. }) {
            // The transaction has written nothing here, and its marker would take an offset of the source.
            return Ok(state.nothing_appended());
        }
        self.check_writable(&state)?;
        if is_for_all {
            self.check_enough(&state, Followers::in_sync_count)?;
        }
        let log_append_time_ms = batch.log_append_time_ms();
        let (leader_epoch, base_offset) = (state.leader.epoch, state.log.next_offset);
        if let Some(LogEnd { offset, .. }) = expected {
            let topic_partition = || self.topic_partition.clone();
            if state.cut.is_some() {
                return Err(Error::AppendsDiscarded {
                    topic_partition: topic_partition(),
                });
            }
            if offset != base_offset {
                return Err(Error::OffsetOutOfRange {
                    topic_partition: topic_partition(),
                    offset,
                    log_start_offset: state.log.log_start_offset,
                    log_end_offset: base_offset,
                });
            }
        }
        batch.stamp(base_offset, leader_epoch);
        let view = batch.view();
        let marker = end_txn_marker(&view);
        let producer = (view.producer_id() >= 0).then(|| batch_info(*view, marker));
        // Only client batches have sequence numbers, which duplicate detection needs.
        if matches!(checks, Checks::Client(_))
            && let Some(duplicate) = producer.and_then(|info| state.find_duplicate(&info))
        {
            return Ok(duplicate);
        }
        if self.dir.is_full() && !self.is_internal {
            return Err(Error::NoSpace {
                dir: self.dir.path().display().to_string(),
                topic_partition: self.topic_partition.clone(),
            });
        }
        log::check_size(batch.size_bytes(), &state.log.config, &self.topic_partition)?;
        let (last_offset, max_timestamp) = (view.last_offset(), view.max_timestamp());
        let bytes = batch.into_bytes().freeze();
        let incoming = Incoming {
            bytes,
            base_offset,
            last_offset,
            max_timestamp,
            leader_epoch,
            producer,
            checks,
        };
        let assigned = state.log.append(incoming, wall_ms)?;
        let appended = Appended {
            base_offset: assigned.base_offset,
            last_offset: assigned.last_offset,
            log_append_time_ms,
            log_start_offset: state.log_start_offset(),
            duplicate: false,
            generation: state.log.generation,
            leader_epoch,
        };
        drop(state);
        drop(assigned.wake_writer);
        Ok(appended)
    }

    /// Returns the current state of an append. Non-blocking.
    pub fn append_state(&self, appended: &Appended) -> AppendState {
        let state = lock(&self.state);
        if !state.leader.is_leader || appended.leader_epoch < state.leader.led_since_epoch {
            // Leadership changed since the append, so another leader's record may be at its offset now.
            return AppendState::Deposed;
        }
        if let Some(cut) = state.log.rollback_offset_of(appended.generation)
            && appended.last_offset >= cut
        {
            return AppendState::Failed;
        }
        if appended.last_offset < state.high_watermark.offset {
            AppendState::Committed
        } else if state.status != Status::Online {
            AppendState::Failed
        } else if appended.last_offset < state.log.visible.offset && !state.awaits_bucket() {
            AppendState::Written
        } else {
            AppendState::Pending
        }
    }

    /// Applies the completion of one of this partition's I/O jobs. Non-blocking.
    pub fn on_completion(&self, completion: &Completion) -> Progress {
        let mut state = lock(&self.state);
        let current = state.log.generation;
        match &completion.outcome {
            Outcome::Written {
                next_offset,
                generation,
            } if *generation == current => {
                state.log.on_written(*next_offset);
                state.advance_high_watermark();
            }
            Outcome::Synced {
                next_offset,
                generation,
            } if *generation == current => {
                state.log.on_synced(*next_offset);
                state.advance_high_watermark();
            }
            Outcome::Failed {
                generation,
                no_space,
                reason,
            } if *generation == current => {
                state.unreported_failure = true;
                if *no_space {
                    state.log.roll_back();
                    state.record_lost_tail(false);
                } else if state.status == Status::Online {
                    state.status = Status::Offline(reason.clone());
                    return Progress {
                        went_offline: true,
                        ..state.take_progress()
                    };
                }
            }
            // A sync that was queued before a truncation may fail after it.
            Outcome::Failed { reason, .. } if state.status == Status::Online && state.check_synced().is_err() => {
                state.status = Status::Offline(reason.clone());
                return Progress {
                    went_offline: true,
                    ..state.take_progress()
                };
            }
            Outcome::Offline => {
                return Progress {
                    went_offline: true,
                    ..state.take_progress()
                };
            }
            // A stale completion from before the log was rolled back or reloaded. That loss was already reported.
            _ => {}
        }
        state.take_progress()
    }

    /// Returns where failed writes have lost records since the last call. Until this is called, appends with an
    /// `expected` log end are rejected, because they may depend on the lost records. Non-blocking.
    pub fn take_lost_tail(&self) -> Option<LostTail> {
        lock(&self.state).cut.take()
    }

    /// Returns the current offsets. Non-blocking.
    pub fn offsets(&self) -> PartitionOffsets {
        let state = lock(&self.state);
        PartitionOffsets {
            log_start_offset: state.log_start_offset(),
            high_watermark: state.high_watermark.offset,
            last_stable_offset: state.last_stable_offset(),
            log_end_offset: state.log.next_offset,
            written_offset: state.log.written_offset,
            leader_epoch: state.leader.epoch,
        }
    }

    /// Applies new settings, starting with the next append. Non-blocking.
    pub fn configure(&self, config: LogConfig) {
        let mut state = lock(&self.state);
        let synced_before_visible = state.log.config.flush_messages <= 1;
        let synced_before = state.log.config.sync;
        state.log.config = Arc::new(config);
        if state.log.config.sync != synced_before && state.status == Status::Online {
            state.log.sync_inherited();
        }
        self.configure_remote(&mut state);
        if synced_before_visible != (state.log.config.flush_messages <= 1) {
            // Without this sync, records appended under the old setting could wait forever to become visible.
            state.log.request_sync();
        }
    }

    /// Returns the current settings. Non-blocking.
    pub fn config(&self) -> Arc<LogConfig> {
        Arc::clone(&lock(&self.state).log.config)
    }

    /// Returns the size of all segments in bytes, including appends that are not written yet. Non-blocking.
    pub fn size_bytes(&self) -> u64 {
        lock(&self.state).log.size_bytes()
    }

    /// Queues a sync if `flush.ms` requires one, and expires idle producers. Non-blocking; see `tick_due_ms`.
    pub fn on_tick(&self, now_ms: i64, wall_ms: i64) {
        let mut state = lock(&self.state);
        if state.status != Status::Online {
            return;
        }
        state.wall_ms = wall_ms;
        if state.log.next_offset > 0 && !state.is_diskless() {
            self.dir.queue.record_soon(&self.topic_partition);
        }
        if state.log.messages_since_sync() == 0 {
            state.unsynced_since_ms = None;
        } else {
            let since_ms = *state.unsynced_since_ms.get_or_insert(now_ms);
            if now_ms - since_ms >= state.log.config.flush_ms {
                state.unsynced_since_ms = None;
                state.log.request_sync();
            }
        }
        // Do not expire a producer on its first tick: if it got no response, it may retry records with old timestamps.
        let checked_ms = *state.producers_checked_ms.get_or_insert(now_ms);
        if now_ms - checked_ms >= state.log.config.producer_id_expiration_check_interval_ms {
            state.producers_checked_ms = Some(now_ms);
            let expiration_ms = state.log.config.producer_id_expiration_ms;
            if let Some(producers) = state.log.producers.allocated() {
                producers.expire(now_ms, wall_ms, expiration_ms);
            }
        }
        state.producers_checked_ms = state.producers_checked_ms.filter(|_| state.log.producers.may_expire());
    }

    /// Returns what recovery found and repaired, for the broker to log. Non-blocking.
    pub fn recovery_report(&self) -> RecoveryReport {
        lock(&self.state).report.as_deref().cloned().unwrap_or_default()
    }

    /// Returns whether the log is online. Non-blocking.
    pub fn is_online(&self) -> bool {
        lock(&self.state).status == Status::Online
    }

    /// Returns the reason if the log is offline. Non-blocking.
    pub fn offline_reason(&self) -> Option<String> {
        match &lock(&self.state).status {
            Status::Offline(reason) => Some(reason.clone()),
            Status::Online | Status::Truncating | Status::Closed => None,
        }
    }
}
