//! Opening, flushing, recovering, closing and deleting a partition. These calls read and write files.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use ottla_log::config::LogConfig;
use ottla_log::error::{Error, Result};
use ottla_log::integrity::Fault;
use ottla_log::log::{Log, LogParts, LogPosition};
use ottla_log::log_dir::{CheckpointCell, Completion, LastShutdown, LogDir, Outcome};
use ottla_log::meta::{self, PARTITION_METADATA};
use ottla_log::recovery::{self, Doubt, LoadContext, RecoveryReport};
use ottla_log::repair;
use ottla_log::segment::{Segment, find_indexed_offset};
use ottla_log::walk::Reach;
use ottla_log::writer::LogIo;
use ottla_record::types::{TopicId, TopicPartition};

use super::changes::{StateLock, lock};
use super::interest::Interest;
use super::mirror::prepare_mirror;
use super::remote::Remote;
use super::{Leadership, Partition, PartitionOptions, Replaceable, State, Status};

impl State {
    /// Fails if a sync has failed and the log has not been recovered since.
    pub(super) fn check_synced(&self) -> Result<()> {
        if self.log.io.cell.has_sync_failed() {
            return Err(Error::storage("syncing a log")(std::io::Error::other(
                "an earlier sync failed",
            )));
        }
        Ok(())
    }
}

impl Partition {
    /// Opens the partition's directory in `dir`. Creates it if it is missing, and recovers it after an unclean
    /// shutdown. Slow only if it must recover.
    ///
    /// # Errors
    /// `Storage`, `Corrupt` (the log has a later format, and stays offline), `InconsistentTopicId`.
    #[expect(clippy::too_many_lines, reason = "half of it initializes the fields of the state")]
    pub fn open(dir: &Arc<LogDir>, options: PartitionOptions, wall_ms: i64) -> Result<Arc<Self>> {
        let PartitionOptions {
            id,
            topic_partition,
            topic_id,
            config,
        } = options;
        let path: Arc<Path> = dir.path().join(topic_partition.to_string()).into();
        dir.release_journal(&topic_partition)?; // this process may have had the log open before
        if dir.inventory.is_missing(&topic_partition, topic_id) {
            dir.inventory.recreate_missing(&topic_partition)?;
        }
        let is_new = !dir.contains(&topic_partition);
        if is_new || config.remote.is_diskless {
            let is_known = !is_new && stored_topic_id(dir, &path) == Some(topic_id);
            reset_checkpoints(dir, &topic_partition, is_known)?;
        }
        let cell = dir.inventory.cell(&topic_partition);
        let is_internal = topic_partition.topic.starts_with("__");
        let io = LogIo::new(id, is_internal, 0, cell);
        let topic_id = prepare(dir, &path, topic_id, is_new, &io.cell)?;
        if config.remote.is_diskless && !is_new {
            repair::remove_all(&dir.files, &path)?; // these files are only a cache, and are never trusted
        }
        let is_recorded = io.cell.contents().is_some();
        let is_foreign = dir.inventory.is_foreign(&topic_partition);
        let is_suspect = dir.inventory.is_suspect(&topic_partition);
        let context = LoadContext {
            files: &dir.files,
            dir: &path,
            topic_partition: &topic_partition,
            topic_id,
            inventory: &dir.inventory,
            cell: &io.cell,
            doubt: Doubt::None,
            config: &config,
            last_shutdown: if is_suspect {
                LastShutdown::PowerFailed
            } else {
                dir.last_shutdown()
            },
            log_start_offset: io.cell.log_start_offset.load(Ordering::Relaxed),
            recovery_point: io.cell.recovery_point(),
            // This broker checkpoints a recovery point when it first rolls a log. A compacted log without a recovery
            // point may therefore have been compacted by another program.
            may_have_gaps: is_foreign || (config.cleanup_policy.compact && !io.cell.has_recovery_point()),
            wall_ms,
            recoveries: &dir.recoveries,
        };
        let (parts, report) = if is_new || config.remote.is_diskless {
            recovery::empty(&context)
        } else {
            load_found(dir, &context, &io).inspect_err(|error| record_failed_open(dir, &context, error))?
        };
        prepare_mirror(&context, parts.latest_epoch(), topic_id)?;
        for line in report.lines() {
            dir.warn(&format!("{topic_partition}: {line}"));
        }
        let lost_range = parts.next_offset..io.cell.high_watermark.load(Ordering::Relaxed);
        let has_lost = !lost_range.is_empty() && is_recorded;
        lower_checkpoints(dir, &topic_partition, &io, &config, parts.next_offset)?;
        dir.inventory.record_opened(&topic_partition)?;
        let mut log = make_log(dir, &topic_partition, &path, dir.share_config(config), parts, io);
        sync_if_required(dir, &mut log)?;
        list_if_corrupt(dir, &topic_partition, &log.io);
        let high_watermark = Whereabouts::of(&log, log.io.cell.high_watermark.load(Ordering::Relaxed)).find(dir)?;
        log.on_high_watermark(high_watermark.offset);
        let state = State {
            leader: Leadership {
                is_leader: false,
                epoch: -1,
                leader_id: -1,
                partition_epoch: -1,
                led_since_epoch: -1,
                follows_synced: false,
                epoch_start_offset: log.next_offset,
            },
            followers: None,
            leader_compacted_by_all: -1,
            leader_high_watermark: high_watermark.offset,
            reported_high_watermark: high_watermark.offset,
            reported_visible: log.visible.offset,
            high_watermark,
            remote: Remote::of(&log.config),
            log,
            status: Status::Online,
            truncating_at: None,
            unreported_failure: false,
            cut: None,
            source_start_offset: 0,
            unsynced_since_ms: None,
            reported_gap: None,
            lost_range: has_lost.then(|| Box::new(lost_range)),
            wall_ms,
            producers_checked_ms: None,
            report: unless_empty(report),
        };
        Ok(Arc::new(Self {
            id,
            state: StateLock::new(state, id, (topic_id, topic_partition.partition)),
            topic_partition,
            topic_id,
            dir: Replaceable::new(Arc::clone(dir)),
            path: Replaceable::new(path),
            is_internal,
            interest: Interest::default(),
            queue: super::queue::QueueLimits::default(),
            maintenance: Mutex::default(),
            unfinished_swap: Mutex::default(),
        }))
    }

    /// Syncs everything appended so far. Returns the offset below which all records survive a power failure. Blocking.
    ///
    /// # Errors
    /// `LogOffline`, `LogClosed`.
    pub fn flush(&self) -> Result<i64> {
        let (io, generation, next_offset) = {
            let mut state = lock(&self.state);
            self.check_online(&state)?;
            state.log.request_sync();
            (Arc::clone(&state.log.io), state.log.generation, state.log.next_offset)
        };
        self.dir.wait_written(&io);
        match io.failed_generation() {
            Some(failed) if failed >= generation => Err(Error::LogOffline {
                topic_partition: self.topic_partition.clone(),
                reason: "a write or sync failed".to_owned(),
            }),
            _ => Ok(next_offset),
        }
    }

    /// Recovers an offline log and brings it back online. Unsynced data is rewritten, because after a failed sync the
    /// kernel marks pages as clean even if they are not on disk. The kernel may also have evicted those pages, so the
    /// data is validated in the same way as after a power failure. Blocking.
    ///
    /// With `must_be_whole`, the log stays offline if it has lost acknowledged records. Otherwise the other replicas
    /// would truncate those records too.
    ///
    /// # Errors
    /// `Storage`, `Corrupt` and `LogOffline`: the log stays offline. `LogClosed`.
    pub fn reopen(&self, must_be_whole: bool, wall_ms: i64) -> Result<()> {
        let _maintenance = lock(&self.maintenance);
        let (io, config, log_start_offset) = {
            let state = lock(&self.state);
            match state.status {
                Status::Online | Status::Truncating => return Ok(()),
                Status::Closed => {
                    return Err(Error::LogClosed {
                        topic_partition: self.topic_partition.clone(),
                    });
                }
                Status::Offline(_) => {}
            }
            (
                Arc::clone(&state.log.io),
                Arc::clone(&state.log.config),
                state.log.log_start_offset,
            )
        };
        self.dir.wait_written(&io);
        // Record the failure on disk, in case the broker restarts before this recovery finishes.
        self.dir.inventory.record_rejected(&self.topic_partition);
        // This restores the journaled records that a failed sync has dropped, so it must see the failure.
        self.dir.release_journal(&self.topic_partition)?;
        io.on_truncate();
        io.cell.has_sync_failed.store(false, Ordering::Release);
        if config.remote.is_diskless {
            repair::remove_all(&self.dir.files, &self.path)?;
        }
        repair::rewrite_unsynced(&self.dir.files, &self.path, io.cell.recovery_point())?;
        self.go_online_after(|| {
            let recovered = self.recover(
                &io,
                &config,
                log_start_offset,
                (LastShutdown::PowerFailed, Doubt::None),
                wall_ms,
            )?;
            if must_be_whole && !config.remote.is_diskless {
                self.check_whole(recovered.0.next_offset)?;
            }
            self.take_recovered(&io, recovered)
        })?;
        let _ = self.dir.inventory.record_opened(&self.topic_partition);
        Ok(())
    }

    fn check_whole(&self, end_offset: i64) -> Result<()> {
        let state = lock(&self.state);
        let acknowledged = state.log.visible.offset.min(state.truncating_at.unwrap_or(i64::MAX));
        if end_offset >= acknowledged {
            return Ok(());
        }
        Err(Error::LogOffline {
            topic_partition: self.topic_partition.clone(),
            reason: format!("the disk has lost offsets {end_offset} to {}", acknowledged - 1),
        })
    }

    /// Truncates the log so that it ends at `offset`. The caller must not append concurrently (followers truncate
    /// before they fetch). Blocking.
    ///
    /// # Errors
    /// `OffsetOutOfRange` below the log start offset, `Storage`, `LogOffline`, `LogClosed`.
    pub fn truncate_to(&self, offset: i64, wall_ms: i64) -> Result<()> {
        self.truncate(offset, None, wall_ms)
    }

    /// Like `truncate_to`. If `leader_epoch` is given, this broker must be a follower in that epoch.
    pub(super) fn truncate(&self, offset: i64, leader_epoch: Option<i32>, wall_ms: i64) -> Result<()> {
        // A wrong index entry or base offset would move the point of the truncation.
        self.verify_unverified(offset..offset.saturating_add(1))?;
        let _maintenance = lock(&self.maintenance);
        let (io, config, log_start_offset) = {
            let mut state = lock(&self.state);
            match leader_epoch {
                Some(leader_epoch) => self.check_follower(&state, leader_epoch)?,
                None => self.check_online(&state)?,
            }
            let (log_start_offset, log_end_offset) = (state.log.log_start_offset, state.log.next_offset);
            if offset < log_start_offset {
                return Err(Error::OffsetOutOfRange {
                    topic_partition: self.topic_partition.clone(),
                    offset,
                    log_start_offset,
                    log_end_offset,
                });
            }
            if offset >= log_end_offset {
                return Ok(());
            }
            // Reject appends and reads while the files are truncated.
            state.status = Status::Truncating;
            state.truncating_at = Some(offset);
            state.log.flush_for_close();
            (
                Arc::clone(&state.log.io),
                Arc::clone(&state.log.config),
                log_start_offset,
            )
        };
        self.dir.wait_written(&io);
        io.on_truncate();
        self.change_files(|| {
            let records_end = repair::end_after_truncation(&self.dir.files, &self.path, offset)?;
            let ranges = io.cell.corrupt_ranges();
            let corrupt_end = ranges.iter().rev().find_map(|range| range.within(0..offset));
            if io
                .cell
                .truncate(records_end.max(corrupt_end.map_or(0, |range| range.end_offset)))
            {
                self.dir.write_checkpoints()?;
            } else {
                self.dir.inventory.write_manifest_of(Some(&self.topic_partition))?;
            }
            if leader_epoch.is_some() {
                self.set_aside_from(offset, wall_ms)?;
            }
            repair::truncate_at(&self.dir.files, &self.path, offset)?;
            self.reload(&io, &config, log_start_offset, wall_ms)
        })
    }

    /// Like `go_online_after`, for a log that was online. A failure is reported, so that the broker recovers the log.
    pub(super) fn change_files(&self, change: impl FnOnce() -> Result<()>) -> Result<()> {
        self.go_online_after(change).inspect_err(|_| {
            self.dir.queue.post_completion(Completion {
                partition: self.id,
                outcome: Outcome::Offline,
            });
            self.dir.inventory.record_rejected(&self.topic_partition);
        })
    }

    /// Takes an online log offline until it is recovered, because its directory has failed. Non-blocking.
    pub fn take_offline(&self, reason: &str) {
        let mut state = lock(&self.state);
        if state.status == Status::Online {
            state.status = Status::Offline(reason.to_owned());
            state.unreported_failure = true;
            drop(state);
            self.dir.queue.post_completion(Completion {
                partition: self.id,
                outcome: Outcome::Offline,
            });
        }
    }

    /// Runs `change` on the files and brings the log online. If that fails, the log is offline until it is recovered.
    fn go_online_after(&self, change: impl FnOnce() -> Result<()>) -> Result<()> {
        let changed = self.dir.release_journal(&self.topic_partition).and_then(|()| change());
        let mut state = lock(&self.state);
        let changed = changed.and_then(|()| state.check_synced());
        state.status = match &changed {
            Ok(()) => Status::Online,
            Err(error) => Status::Offline(error.to_string()),
        };
        state.advance_high_watermark();
        changed
    }

    pub(super) fn reload(
        &self,
        io: &Arc<LogIo>,
        config: &LogConfig,
        log_start_offset: i64,
        wall_ms: i64,
    ) -> Result<()> {
        self.reload_with(Doubt::None, io, config, log_start_offset, wall_ms)
    }

    pub(super) fn reload_with(
        &self,
        doubt: Doubt,
        io: &Arc<LogIo>,
        config: &LogConfig,
        log_start_offset: i64,
        wall_ms: i64,
    ) -> Result<()> {
        let recovered = self.recover(
            io,
            config,
            log_start_offset,
            (LastShutdown::ProcessDied, doubt),
            wall_ms,
        )?;
        // Keep the in-memory state after a failed sync: `reopen` needs the acknowledged offsets to detect lost records.
        lock(&self.state).check_synced()?;
        if lock(&self.state).truncating_at.is_none() {
            self.check_whole(recovered.0.next_offset)?;
        }
        self.take_recovered(io, recovered)
    }

    /// Repairs the files and loads their contents.
    fn recover(
        &self,
        io: &LogIo,
        config: &LogConfig,
        log_start_offset: i64,
        (last_shutdown, doubt): (LastShutdown, Doubt),
        wall_ms: i64,
    ) -> Result<(LogParts, RecoveryReport)> {
        // Recovery detects an unfinished segment swap from the file names, and completes it.
        lock(&self.unfinished_swap).take();
        let (parts, report) = recovery::load(&LoadContext {
            files: &self.dir.files,
            dir: &self.path,
            topic_partition: &self.topic_partition,
            topic_id: self.topic_id,
            inventory: &self.dir.inventory,
            cell: &io.cell,
            doubt,
            config,
            last_shutdown,
            log_start_offset,
            recovery_point: io.cell.recovery_point(),
            may_have_gaps: false,
            wall_ms,
            recoveries: &self.dir.recoveries,
        })?;
        for line in report.lines() {
            self.dir.warn(&format!("{}: {line}", self.topic_partition));
        }
        lower_checkpoints(&self.dir, &self.topic_partition, io, config, parts.next_offset)?;
        list_if_corrupt(&self.dir, &self.topic_partition, io);
        Ok((parts, report))
    }

    fn take_recovered(&self, io: &LogIo, (parts, report): (LogParts, RecoveryReport)) -> Result<()> {
        let mut state = lock(&self.state);
        state.truncating_at = None;
        let generation = state.log.generation + 1;
        let io = LogIo::new(self.id, self.is_internal, generation, Arc::clone(&io.cell));
        io.cell
            .log_start_offset
            .store(parts.log_start_offset, Ordering::Relaxed);
        state.log.reload(parts, io);
        state.log.adopt_unsynced();
        state.log.sync_inherited();
        // Records that replace a truncated range are not compacted yet.
        let (cell, end_offset) = (&state.log.io.cell, state.log.next_offset);
        if cell.clean_offset().is_some_and(|offset| offset > end_offset) {
            cell.set_clean_offset(end_offset);
        }
        state.unreported_failure = true;
        state.record_lost_tail(true);
        state.report = unless_empty(report);
        state.hold_reloaded();
        let visible = state.log.visible;
        if state.high_watermark.offset >= visible.offset || state.high_watermark.offset < state.log.log_start_offset {
            state.reported_high_watermark = state.reported_high_watermark.min(visible.offset);
            state.high_watermark = visible;
        }
        state.reported_visible = state.reported_visible.min(visible.offset);
        let high_watermark = state.high_watermark.offset;
        state.log.on_high_watermark(high_watermark);
        state.leader.epoch_start_offset = state.leader.epoch_start_offset.min(state.log.next_offset);
        let leader_epoch = state.leader.epoch;
        if state.leader.is_leader {
            state.log.begin_epoch(leader_epoch);
        }
        // The segment of the high watermark may have been rewritten. The log is not online, so nothing moves it now.
        let whereabouts = Whereabouts::of(&state.log, high_watermark);
        drop(state);
        let found = whereabouts.find(&self.dir)?;
        lock(&self.state).high_watermark = LogPosition {
            offset: high_watermark,
            ..found
        };
        Ok(())
    }

    /// Writes the pending appends, the final index entries and the producer snapshot, and closes the log. Blocking.
    ///
    /// # Errors
    /// `LogOffline` if the log cannot be closed cleanly. It is still closed.
    pub fn close(&self) -> Result<()> {
        let _maintenance = lock(&self.maintenance);
        let (io, generation, next_offset) = {
            let mut state = lock(&self.state);
            match std::mem::replace(&mut state.status, Status::Closed) {
                Status::Closed => return Ok(()),
                Status::Offline(reason) => {
                    return Err(Error::LogOffline {
                        topic_partition: self.topic_partition.clone(),
                        reason,
                    });
                }
                Status::Online | Status::Truncating => {}
            }
            state.log.flush_for_close();
            (Arc::clone(&state.log.io), state.log.generation, state.log.next_offset)
        };
        self.dir.wait_written(&io);
        if io.failed_generation().is_some_and(|failed| failed >= generation) {
            return Err(Error::LogOffline {
                topic_partition: self.topic_partition.clone(),
                reason: "its last writes failed".to_owned(),
            });
        }
        // The I/O completions may be processed later or never. All writes have succeeded, so update the state now.
        let mut state = lock(&self.state);
        state.check_synced()?;
        state.log.on_progress(next_offset, io.cell.synced_offset());
        state.advance_high_watermark();
        io.cell.closed_at.store(next_offset, Ordering::Release);
        Ok(())
    }

    /// Closes and deletes the partition. The directory is renamed to `<topic>-<n>.<32 hex digits>-delete` immediately,
    /// and a background job removes the files. Blocking.
    ///
    /// # Errors
    /// `Storage`.
    pub fn delete(&self) -> Result<()> {
        let _maintenance = lock(&self.maintenance);
        let io = {
            let mut state = lock(&self.state);
            state.status = Status::Closed;
            Arc::clone(&state.log.io)
        };
        self.dir.wait_written(&io);
        self.dir.discard(&self.topic_partition)
    }
}

/// A diskless partition's high watermark outlives its files, because it shows whether the bucket has lost records.
fn reset_checkpoints(dir: &LogDir, topic_partition: &TopicPartition, keeps_high_watermark: bool) -> Result<()> {
    let kept = keeps_high_watermark.then(|| dir.inventory.cell(topic_partition));
    let high_watermark = kept.map_or(0, |cell| cell.high_watermark.load(Ordering::Relaxed));
    dir.inventory.reset_checkpoints(topic_partition, high_watermark)
}

fn stored_topic_id(dir: &LogDir, path: &Path) -> Option<TopicId> {
    meta::decode_partition(&dir.files.fs.read(&path.join(PARTITION_METADATA)).ok()?)
}

fn unless_empty(report: RecoveryReport) -> Option<Box<RecoveryReport>> {
    (report != RecoveryReport::default()).then(|| Box::new(report))
}

/// Records that a log failed to open. After a storage error, a sync may have failed, so the log is also marked to be
/// validated at the next open.
fn record_failed_open(dir: &LogDir, context: &LoadContext<'_>, error: &Error) {
    if matches!(error, Error::Storage { .. }) {
        dir.inventory.set_suspect(context.topic_partition, false);
    }
    dir.inventory.record_rejected(context.topic_partition);
}

/// Recovers a log found at startup. If the log may have legitimate offset gaps, syncs it and moves the recovery point
/// to the log end, so that a later recovery can treat any gap above the recovery point as data loss.
fn load_found(dir: &LogDir, context: &LoadContext<'_>, io: &LogIo) -> Result<(LogParts, RecoveryReport)> {
    if dir.inventory.needs_rewrite(context.topic_partition) {
        repair::rewrite_unsynced(&dir.files, context.dir, context.recovery_point)?;
        dir.inventory.set_suspect(context.topic_partition, true);
    }
    let (parts, report) = recovery::load(context)?;
    let is_young = parts.closed.is_empty() && !dir.inventory.is_foreign(context.topic_partition);
    if context.may_have_gaps && !is_young && context.recovery_point < parts.next_offset {
        let closed = parts.closed.iter().map(|closed| &closed.segment);
        for segment in closed.chain([&parts.active.segment]).rev() {
            dir.queue
                .sync_segment(segment)
                .map_err(Error::storage("syncing a log"))?;
            if segment.base_offset() <= context.recovery_point {
                break;
            }
        }
        io.cell.advance_recovery_point(parts.next_offset);
    }
    Ok((parts, report))
}

/// Lowers the offsets that point beyond the log, so that new records do not count as synced, committed or compacted.
fn lower_checkpoints(
    dir: &LogDir,
    topic_partition: &TopicPartition,
    io: &LogIo,
    config: &LogConfig,
    next_offset: i64,
) -> Result<()> {
    if config.remote.is_diskless {
        // The high watermark outlives the files; see `reset_checkpoints`.
        if io.cell.synced_offset() > next_offset {
            io.cell.set_recovery_point(next_offset.min(io.cell.recovery_point()));
            dir.write_checkpoints()?;
        }
    } else if io.cell.is_ahead_of(next_offset) {
        let was_durable = io.cell.synced_offset().max(io.cell.clean_offset().unwrap_or(0)) > next_offset;
        io.cell.truncate(next_offset);
        if was_durable {
            dir.write_checkpoints()?;
        } else {
            // A power failure leaves thousands of unsynced logs below their high watermarks, and Kafka's checkpoints
            // have a row for every log. They can wait, because startup takes the high watermark from the manifest.
            dir.inventory.write_manifest_of(Some(topic_partition))?;
        }
    }
    Ok(())
}

fn list_if_corrupt(dir: &LogDir, topic_partition: &TopicPartition, io: &LogIo) {
    if !io.cell.corrupt_ranges().is_empty() {
        dir.inventory.list_as_corrupt(topic_partition);
    }
}

fn make_log(
    dir: &Arc<LogDir>,
    topic_partition: &ottla_record::types::TopicPartition,
    path: &Arc<Path>,
    config: Arc<ottla_log::config::LogConfig>,
    parts: LogParts,
    io: Arc<LogIo>,
) -> Log {
    io.cell.closed_at.store(-1, Ordering::Release);
    io.cell.advance_recovery_point(0);
    io.cell
        .log_start_offset
        .store(parts.log_start_offset, Ordering::Relaxed);
    let mut log = Log::new(
        topic_partition.clone(),
        Arc::clone(path),
        config,
        parts,
        io,
        Arc::clone(&dir.queue),
    );
    log.adopt_unsynced();
    log.record_contents();
    log
}

/// Syncs the recovered records if the topic requires it. After a process crash they may be only in the page cache.
///
/// This waits, because nothing applies the completions of a partition that is not open yet.
fn sync_if_required(dir: &LogDir, log: &mut Log) -> Result<()> {
    if log.synced_offset >= log.next_offset {
        return Ok(());
    }
    if log.config.flush_messages <= 1 {
        log.request_sync();
    } else if log.config.sync.covers_any() {
        log.sync_inherited();
    } else {
        return Ok(());
    }
    dir.wait_written(&log.io);
    let Some((written_offset, synced_offset)) = log.io.progress(log.generation) else {
        let source = std::io::Error::other("syncing the recovered log failed");
        return Err(Error::storage("opening a log")(source));
    };
    log.on_progress(written_offset, synced_offset);
    Ok(())
}

/// What is known without I/O about the position of a high watermark, in a log that was just loaded.
enum Whereabouts {
    Known(LogPosition),
    InSegment {
        offset: i64,
        segment: Arc<Segment>,
        size_bytes: u64,
        /// For the active segment, the number of entries in its index file.
        entries: Option<usize>,
        index_interval_bytes: u32,
    },
}

impl Whereabouts {
    fn of(log: &Log, high_watermark: i64) -> Self {
        let offset = high_watermark.max(log.log_start_offset);
        if offset >= log.visible.offset {
            return Self::Known(log.visible);
        }
        let number = log.segment_number(offset);
        let extent = log.extent(number);
        Self::InSegment {
            offset,
            segment: extent.segment,
            size_bytes: extent.size_bytes,
            entries: log.memory_indexes(number).map(|(offsets, _)| offsets.dropped_len()),
            index_interval_bytes: log.config.index_interval_bytes,
        }
    }

    /// Returns the position. A leader without followers then advances the high watermark to the log end immediately. A
    /// leader with followers must first learn whether they have the records above it.
    fn find(self, dir: &LogDir) -> Result<LogPosition> {
        let (offset, segment, size_bytes, entries, interval) = match self {
            Self::Known(position) => return Ok(position),
            Self::InSegment {
                offset,
                segment,
                size_bytes,
                entries,
                index_interval_bytes,
            } => (offset, segment, size_bytes, entries, index_interval_bytes),
        };
        let (files, base_offset) = (&dir.files, segment.base_offset());
        let search = || {
            if offset <= base_offset || size_bytes == 0 {
                return Ok(0);
            }
            let index = match entries {
                None => segment.offset_index(files, size_bytes, interval)?,
                Some(entries) => segment.flushed_offset_index(files, entries)?,
            };
            let bytes = u64::from(index.position_for(offset - base_offset))..size_bytes;
            let found = find_indexed_offset(Reach::Disk, &*segment.file(files, false)?, bytes, base_offset, offset);
            found.map(|position| position.unwrap_or(size_bytes))
        };
        let position = match search() {
            // A read of this segment then fails its check of where the readable bytes end, and has it salvaged.
            Err(error) if Fault::suspect(&error, base_offset).is_some() => 0,
            found => found.map_err(Error::storage("looking for the high watermark"))?,
        };
        Ok(LogPosition {
            offset,
            segment: base_offset,
            position,
        })
    }
}

/// Creates the directory if it is new, and ensures that `partition.metadata` has the topic id. The file is not synced
/// and has no checksum, so it is rewritten if it is unreadable or has flipped bits.
fn prepare(dir: &LogDir, path: &Path, topic_id: TopicId, is_new: bool, cell: &CheckpointCell) -> Result<TopicId> {
    let fs = &dir.files.fs;
    let file = path.join(PARTITION_METADATA);
    let recorded = cell.contents().map(|contents| contents.topic_id);
    let stored = if is_new { None } else { stored_topic_id(dir, path) };
    if is_new {
        fs.create_dir_all(path)
            .map_err(Error::storage("creating a partition's directory"))?;
    } else if let Some(found) = stored.filter(|found| topic_id.is_zero() || *found == topic_id) {
        if recorded.is_some_and(|recorded| recorded != found && !recorded.is_zero()) {
            // An operator has put another directory in the place of the one that the manifest describes.
            cell.clear_contents();
            cell.set_recovery_point(0);
            cell.log_start_offset.store(0, Ordering::Relaxed);
        }
        return Ok(found);
    } else if let Some(found) = owner(stored, recorded)
        && found != topic_id
        && !topic_id.is_zero()
    {
        return Err(Error::InconsistentTopicId {
            dir: path.display().to_string(),
            expected: meta::encode_uuid(topic_id),
            found: meta::encode_uuid(found),
        });
    }
    if !topic_id.is_zero() {
        let content = meta::encode_partition(topic_id);
        ottla_log::segment::write_whole(&**fs, &file, content.as_bytes())
            .map_err(Error::storage("writing partition.metadata"))?;
    }
    Ok(topic_id)
}

/// Returns the topic of a directory, from the ids in `partition.metadata` and in the manifest.
fn owner(stored: Option<TopicId>, recorded: Option<TopicId>) -> Option<TopicId> {
    let (Some(stored), Some(recorded)) = (stored, recorded) else {
        return stored.or(recorded.filter(|id| !id.is_zero()));
    };
    // Ids are random, so two that differ in no more than one character of the file are the same id.
    let differences = stored.0.iter().zip(recorded.0).filter(|(a, b)| **a != *b).count();
    Some(if differences <= 2 { recorded } else { stored })
}
