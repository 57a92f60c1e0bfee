//! A follower's log operations: appending the leader's records and truncating diverging ones.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use ottla_log::error::{Error, Result};
use ottla_log::log::{Incoming, batch_info, end_txn_marker};
use ottla_log::log_dir::{Completion, Outcome};
use ottla_log::producer_state::Checks;
use ottla_log::repair;
use ottla_log::set_aside::Truncated;
use ottla_record::batch::{BatchError, Batches};

use super::changes::lock;
use super::{EpochEndOffset, Partition, State, Status};

/// The position from which a follower fetches next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FollowerPosition {
    /// All records before this offset are in this broker's files, and synced if the topic requires it.
    pub fetch_offset: i64,
    /// Epoch of the last record; -1 for none.
    pub last_fetched_epoch: i32,
    /// The follower's log start offset.
    pub log_start_offset: i64,
    /// The log is compacted below this offset; -1 if it never was.
    pub clean_offset: i64,
}

/// The leader's offsets from a fetch response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaderOffsets {
    /// The leader epoch in which these offsets were fetched.
    pub leader_epoch: i32,
    /// The leader's high watermark.
    pub high_watermark: i64,
    /// The leader's log start offset.
    pub log_start_offset: i64,
    /// The leader's `Partition::compacted_by_all`.
    pub compacted_by_all: i64,
}

impl Partition {
    pub(super) fn check_follower(&self, state: &State, leader_epoch: i32) -> Result<()> {
        self.check_online(state)?;
        if state.leader.is_leader || state.leader.epoch != leader_epoch {
            return Err(Error::FencedLeaderEpoch {
                topic_partition: self.topic_partition.clone(),
                found: leader_epoch,
                current: state.leader.epoch,
            });
        }
        Ok(())
    }

    /// Returns the position to fetch from the leader of `leader_epoch`. Returns `None` while appends are unwritten or
    /// wait for a sync (see `wait_committable`), because the leader counts the position as replicated. Non-blocking.
    ///
    /// # Errors
    /// `FencedLeaderEpoch` if this broker no longer follows in that epoch, `LogOffline`, `LogClosed`.
    pub fn follower_position(&self, leader_epoch: i32) -> Result<Option<FollowerPosition>> {
        let state = lock(&self.state);
        self.check_follower(&state, leader_epoch)?;
        let fetch_offset = state.log.committable_offset();
        let last_fetched_epoch = state.log.epochs.epoch_of(fetch_offset - 1).unwrap_or(-1);
        let position = FollowerPosition {
            fetch_offset,
            last_fetched_epoch,
            log_start_offset: state.log.log_start_offset.max(state.log_start_offset()),
            clean_offset: state.log.io.cell.clean_offset().unwrap_or(-1),
        };
        Ok((fetch_offset == state.log.next_offset).then_some(position))
    }

    /// Appends, unchanged, the leader's batches that were fetched from `fetch_offset`. They count as replicated once
    /// `wait_committable` has returned. Non-blocking.
    ///
    /// # Errors
    /// `CorruptBatch`, `FencedLeaderEpoch`, `AppendsDiscarded` (the log no longer ends at `fetch_offset`),
    /// `OffsetOutOfRange` (the first batch starts below the log end offset), `NoSpace`, `LogOffline`, `LogClosed`.
    /// Nothing is appended on error.
    pub fn append_as_follower(
        &self,
        records: &Bytes,
        fetch_offset: i64,
        leader_epoch: i32,
        wall_ms: i64,
    ) -> Result<()> {
        let parsed = self.parse(records);
        let incoming = parsed.inspect_err(|_| self.dir.on_rejected_fetch(&self.topic_partition, fetch_offset))?;
        let mut state = lock(&self.state);
        self.check_follower(&state, leader_epoch)?;
        let log_end_offset = state.log.next_offset;
        if log_end_offset != fetch_offset {
            return Err(Error::AppendsDiscarded {
                topic_partition: self.topic_partition.clone(),
            });
        }
        if let Some(first) = incoming.first().filter(|first| first.base_offset < log_end_offset) {
            return Err(Error::OffsetOutOfRange {
                topic_partition: self.topic_partition.clone(),
                offset: first.base_offset,
                log_start_offset: state.log.log_start_offset,
                log_end_offset,
            });
        }
        if self.dir.is_full() && !self.is_internal {
            return Err(Error::NoSpace {
                dir: self.dir.path().display().to_string(),
                topic_partition: self.topic_partition.clone(),
            });
        }
        for batch in incoming {
            state.log.append(batch, wall_ms)?;
        }
        Ok(())
    }

    /// Parses and validates the complete batches in a leader's response.
    fn parse(&self, records: &Bytes) -> Result<Vec<Incoming>> {
        let mut batches = Batches::new(records);
        let mut incoming: Vec<Incoming> = Vec::new();
        let mut position = 0;
        while let Some(batch) = batches.next() {
            let corrupt = |reason: String| Error::CorruptBatch {
                file: format!("{} as fetched from its leader", self.topic_partition),
                position: position as u64,
                reason,
            };
            let batch = match batch {
                Ok(batch) => batch,
                Err(BatchError::Truncated { .. }) => break, // the rest comes with the next fetch
                Err(error) => return Err(corrupt(error.to_string())),
            };
            batch.verify_crc().map_err(|error| corrupt(error.to_string()))?;
            let is_after = |last: &Incoming| batch.base_offset() > last.last_offset;
            if batch.last_offset_delta() < 0 || !incoming.last().is_none_or(is_after) {
                return Err(corrupt(format!("base offset {} is out of order", batch.base_offset())));
            }
            let marker = end_txn_marker(&batch);
            let end = batches.position();
            incoming.push(Incoming {
                bytes: records.slice(position..end),
                base_offset: batch.base_offset(),
                last_offset: batch.last_offset(),
                max_timestamp: batch.max_timestamp(),
                leader_epoch: batch.partition_leader_epoch(),
                producer: (batch.producer_id() >= 0).then(|| batch_info(*batch, marker)),
                checks: Checks::Follower,
            });
            position = end;
        }
        Ok(incoming)
    }

    /// Waits until all appends to this log are written, and synced if the topic requires it, or have failed. Blocking.
    pub fn wait_committable(&self) {
        self.catch_up_with_writer();
        let state = lock(&self.state);
        if state.log.committable_offset() < state.log.next_offset {
            let io = Arc::clone(&state.log.io);
            drop(state);
            self.dir.wait_written(&io);
            self.catch_up_with_writer();
        }
    }

    /// Updates the log's written offset from the writer thread's progress, without waiting for I/O completions. Blocks
    /// only while the writer waits for the disk.
    pub fn catch_up_with_writer(&self) {
        let (io, generation) = {
            let state = lock(&self.state);
            (Arc::clone(&state.log.io), state.log.generation)
        };
        // Do not hold the state lock here: `progress` takes a lock that the writer may hold during disk I/O.
        let Some((written_offset, synced_offset)) = io.progress(generation) else {
            return; // the write failed, and the writer's completion reports the lost records
        };
        let mut state = lock(&self.state);
        if state.log.generation == generation {
            state.log.on_progress(written_offset, synced_offset);
        }
    }

    /// Adopts the leader's high watermark and log start offset, capped to what this log contains. Non-blocking.
    ///
    /// # Errors
    /// `FencedLeaderEpoch`, `LogOffline`, `LogClosed`.
    pub fn follow_offsets(&self, leader: LeaderOffsets) -> Result<()> {
        self.catch_up_with_writer();
        let mut state = lock(&self.state);
        self.check_follower(&state, leader.leader_epoch)?;
        state.leader_high_watermark = leader.high_watermark;
        state.leader_compacted_by_all = leader.compacted_by_all;
        state.advance_high_watermark();
        let log_start_offset = leader.log_start_offset.min(state.high_watermark.offset);
        state.advance_log_start_offset(log_start_offset);
        if state.high_watermark.offset > state.reported_high_watermark {
            // Wake the consumers that fetch from this follower (KIP-392).
            self.dir.queue.post_completion(Completion {
                partition: self.id,
                outcome: Outcome::Replicated,
            });
        }
        Ok(())
    }

    /// Truncates the records that diverge from the leader's log at `diverging` (Kafka:
    /// `AbstractFetcherThread.getOffsetTruncationState`). The next fetch shows whether more must be truncated.
    /// Blocking.
    ///
    /// # Errors
    /// `FencedLeaderEpoch`, `Storage`, `LogOffline`, `LogClosed`.
    pub fn truncate_as_follower(&self, diverging: EpochEndOffset, leader_epoch: i32, wall_ms: i64) -> Result<()> {
        let (offset, log_start_offset) = {
            let state = lock(&self.state);
            self.check_follower(&state, leader_epoch)?;
            let log_end_offset = state.log.next_offset;
            let offset = match state.log.epochs.end_offset_for(diverging.leader_epoch, log_end_offset) {
                // This log lacks the leader's epoch, so truncate to the end of the latest earlier epoch.
                Some((epoch, end_offset)) if epoch != diverging.leader_epoch => end_offset,
                Some((_, end_offset)) => end_offset.min(diverging.end_offset),
                None => diverging.end_offset,
            };
            if offset < state.high_watermark.offset {
                self.dir.warn(&format!(
                    "{} is truncated to {offset}, below its high watermark {}, to match the leader of epoch {leader_epoch}",
                    self.topic_partition, state.high_watermark.offset
                ));
            }
            (offset.min(log_end_offset), state.log.log_start_offset)
        };
        if offset < log_start_offset {
            self.truncate_fully_and_start_at(offset, leader_epoch, wall_ms)
        } else {
            self.truncate(offset, Some(leader_epoch), wall_ms)
        }
    }

    /// Keeps the records from `offset` on in files outside the log, which the caller is about to truncate. Blocking.
    pub(super) fn set_aside_from(&self, offset: i64, wall_ms: i64) -> Result<()> {
        let (offsets, high_watermark) = {
            let state = lock(&self.state);
            if state.is_diskless() {
                return Ok(()); // the files are only a cache
            }
            let offsets = offset.max(state.log.log_start_offset)..state.log.next_offset;
            (offsets, state.high_watermark.offset)
        };
        self.dir.set_records_aside(&Truncated {
            topic_partition: &self.topic_partition,
            dir: &self.path,
            offsets,
            high_watermark,
            wall_ms,
        })
    }

    /// Removes all records and restarts the log at `offset`. The leader has deleted the records below that offset, and
    /// any others are set aside. Blocking.
    ///
    /// # Errors
    /// `FencedLeaderEpoch`, `Storage`, `LogOffline`, `LogClosed`.
    pub fn truncate_fully_and_start_at(&self, offset: i64, leader_epoch: i32, wall_ms: i64) -> Result<()> {
        let _maintenance = lock(&self.maintenance);
        self.finish_swap()?;
        let (io, config) = {
            let mut state = lock(&self.state);
            self.check_follower(&state, leader_epoch)?;
            state.status = Status::Truncating;
            state.truncating_at = Some(0);
            (Arc::clone(&state.log.io), Arc::clone(&state.log.config))
        };
        self.dir.wait_written(&io);
        io.on_truncate();
        self.change_files(|| {
            // If the broker crashes after this point, startup finds a log that is shorter than before, or that ends
            // below its start offset.
            io.cell.set_recovery_point(0);
            io.cell.clear_contents();
            io.cell.log_start_offset.store(offset, Ordering::Relaxed);
            self.dir.write_checkpoints()?;
            self.set_aside_from(offset, wall_ms)?;
            repair::remove_all(&self.dir.files, &self.path)?;
            self.reload(&io, &config, offset, wall_ms)
        })
    }
}
