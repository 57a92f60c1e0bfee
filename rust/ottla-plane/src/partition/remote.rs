//! A partition that has one more replica in an object store: a tiered or a diskless partition.
//!
//! The `Log` stays purely local, so its start offset is the local start. This module adds the start of the whole
//! partition, what the bucket is known to hold, and a hold: while a leader is held it serves nothing, until the control
//! plane has reconciled the log with the bucket. The control plane makes all requests to the store. It learns of work
//! through `Outcome::Remote`, and then calls `remote_status`.

mod reading;
mod recalling;
mod storing;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_log::config::LogConfig;
use ottla_log::epoch_cache::EpochCache;
use ottla_log::error::{Error, Result};
use ottla_log::log_dir::Outcome;
use ottla_log::producer_state::ProducerState;
use ottla_log::{remote, repair};
use ottla_record::types::Isolation;
pub use reading::{CachedChunk, Waiter, Want, find_time_in};
pub use storing::Staged;

use super::changes::lock;
use super::{FollowerFetch, Partition, State, Status};

/// A diskless partition reports its unstored records again after each step of this many bytes.
const ANNOUNCE_STEP_BYTES: u64 = 64 << 10;
/// The local retention of a diskless partition without `local.retention.ms`.
const DISKLESS_CACHE_MS: i64 = 5 * 60 * 1000;
/// The value of `local.retention.ms` and `local.retention.bytes` that selects the total retention.
const AS_TOTAL: i64 = -2;

/// What a manifest says that the bucket holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct InBucket {
    /// The log start offset.
    pub start_offset: i64,
    /// The offset after the last uploaded record.
    pub end_offset: i64,
    /// The objects are compacted below this offset.
    pub clean_offset: i64,
}

/// The state that the control plane acts on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RemoteStatus {
    /// The log start offset, which `DeleteRecords` may have raised above the manifest's.
    pub log_start_offset: i64,
    /// The first offset on this broker's disk.
    pub local_start_offset: i64,
    /// The end of the segments that are closed and below the high watermark.
    pub closed_offset: i64,
    /// Local retention would delete everything below this offset, if the bucket had it.
    pub expired_offset: i64,
    /// The high watermark.
    pub high_watermark: i64,
    /// In a diskless partition, the highest high watermark that this broker knows of, also from before its startup.
    pub acknowledged_offset: i64,
    /// An estimate of the local bytes that no manifest covers.
    pub pending_bytes: u64,
    /// An estimate of the bytes of a diskless partition that no write-ahead object has yet.
    pub unstaged_bytes: u64,
    /// The unstaged records should not wait for others: they include a marker, or the topic is internal.
    pub is_urgent: bool,
    /// The leader serves nothing until `resume` is called.
    pub is_held: bool,
    /// The leader has instructed this follower to restart at the end of the bucket's records.
    pub must_restart: bool,
}

#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools)] // independent flags
pub(super) struct Remote {
    /// `None` until a manifest has been read.
    bucket: Option<InBucket>,
    start_offset: i64,
    expired_offset: i64,
    is_held: bool,
    /// The log has been reconciled with the bucket since it was opened or recovered.
    is_reconciled: bool,
    must_restart: bool,
    /// A restored cluster has taken the bucket over, so no new record could ever reach it.
    is_replaced: bool,
    tiering_epoch: i32,
    /// Increases with each hold, so that calls that began before it have no effect.
    term: u64,
    /// In a diskless partition, the records below this offset were passed on for write-ahead objects.
    staged_offset: i64,
    /// If the high watermark waits for the bucket, it may advance to this offset.
    stored_offset: i64,
    /// A digest of the state that was last announced.
    announced: (i64, u64, bool, bool),
    reads: reading::Reads,
}

impl Remote {
    /// Returns the initial state for a log with this configuration.
    pub(super) fn of(config: &LogConfig) -> Option<Box<Self>> {
        config.remote.is_enabled().then(|| {
            Box::new(Self {
                is_held: config.remote.is_diskless,
                tiering_epoch: config.remote.tiering_epoch,
                ..Self::default()
            })
        })
    }

    fn end_offset(&self) -> i64 {
        self.bucket.map_or(0, |bucket| bucket.end_offset)
    }
}

impl State {
    /// Returns the first offset of the partition, wherever its record is. Until a manifest is read, that is 0.
    pub(super) fn log_start_offset(&self) -> i64 {
        match &self.remote {
            Some(remote) => remote.start_offset.min(self.high_watermark.offset),
            None => self.log.log_start_offset,
        }
    }

    /// Like `log_start_offset`, but replicas, the bucket among them, may read all local records.
    pub(super) fn first_readable_offset(&self, isolation: Isolation) -> i64 {
        match isolation {
            Isolation::LogEnd => self.log_start_offset().min(self.log.log_start_offset),
            _ => self.log_start_offset(),
        }
    }

    /// Returns the log start offset that is known to survive the loss of this broker's disk.
    pub(super) fn durable_start_offset(&self) -> i64 {
        match &self.remote {
            Some(remote) => remote.bucket.map_or(0, |bucket| bucket.start_offset),
            None => self.log.log_start_offset,
        }
    }

    /// Advances the log start offset. The local start does not pass the end of the bucket's records, because the
    /// producer state in the manifest is replayed from every batch.
    pub(super) fn advance_log_start_offset(&mut self, offset: i64) {
        let Some(remote) = &mut self.remote else {
            self.log.advance_log_start_offset(offset);
            return;
        };
        if offset > remote.start_offset {
            remote.start_offset = offset;
            remote.reads.clear_times();
            self.log.post(Outcome::Remote);
        }
        let local_offset = remote.start_offset.min(remote.end_offset());
        self.log
            .advance_log_start_offset(local_offset.min(self.high_watermark.offset));
    }

    /// Returns what the bucket holds, once a manifest has been read.
    pub(super) fn in_bucket(&self) -> Option<InBucket> {
        self.remote.as_ref()?.bucket
    }

    pub(super) fn is_diskless(&self) -> bool {
        self.log.config.remote.is_diskless
    }

    /// Returns whether the high watermark waits for the bucket.
    pub(super) fn awaits_bucket(&self) -> bool {
        self.is_diskless() || (self.log.config.remote.awaits_bucket && self.leader.is_leader)
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.remote.as_ref().is_some_and(|remote| remote.is_replaced)
    }

    /// Returns whether the partition must reject clients and followers for now.
    pub(super) fn is_held(&self) -> bool {
        self.remote.as_ref().is_some_and(|remote| remote.is_held) && (self.leader.is_leader || self.is_diskless())
    }

    /// Returns the offset that the high watermark may not pass, because the bucket lacks the records after it.
    pub(super) fn stored_offset(&self) -> i64 {
        match &self.remote {
            Some(remote) if self.awaits_bucket() => remote.stored_offset,
            _ => i64::MAX,
        }
    }

    fn hold(&mut self) {
        if let Some(remote) = &mut self.remote {
            remote.is_held = true;
            remote.term += 1;
            self.log.post(Outcome::Remote);
        }
    }

    /// Holds a new leader whose log may lack records that the bucket has.
    pub(super) fn hold_new_leader(&mut self, is_alone_in_sync: bool) {
        let Some(remote) = &mut self.remote else { return };
        if !self.log.config.remote.is_diskless {
            remote.stored_offset = 0; // the log may have been truncated since
        }
        let is_known_empty = self.log.config.remote.keeps_local && self.log.io.cell.clean_offset() == Some(0);
        let may_be_replaced = is_alone_in_sync && !remote.is_reconciled && !is_known_empty && self.leader.epoch > 0;
        if self.is_diskless() {
            // Another broker may have led in between, so the fate of pending appends is unknown.
            self.leader.led_since_epoch = self.leader.epoch;
            self.hold();
        } else if may_be_replaced && self.log.next_offset == 0 {
            self.hold();
        }
    }

    /// Ends the hold of a tiered partition that is now a follower, and holds a diskless one.
    pub(super) fn hold_follower(&mut self) {
        if self.is_diskless() {
            self.hold();
        } else if let Some(remote) = &mut self.remote {
            remote.is_held = false;
        }
    }

    /// Holds a diskless partition whose files were reloaded: they are never trusted.
    pub(super) fn hold_reloaded(&mut self) {
        if let Some(remote) = self.remote.as_mut().filter(|_| self.log.config.remote.is_diskless) {
            remote.is_reconciled = false;
            self.hold();
        }
    }

    /// Notifies the control plane if there is new work for it.
    pub(super) fn announce(&mut self) {
        let Some(remote) = &mut self.remote else { return };
        let (log, high_watermark) = (&self.log, self.high_watermark);
        let digest = if log.config.remote.is_diskless {
            let marker = log.producers.last_unreplicated_marker();
            (
                log.visible.segment + high_watermark.segment,
                log.visible.position / ANNOUNCE_STEP_BYTES,
                log.visible.offset > remote.staged_offset,
                marker.is_some_and(|offset| (remote.staged_offset..log.visible.offset).contains(&offset)),
            )
        } else {
            let has_tail = high_watermark.offset > remote.end_offset();
            // Each append to a backed-up topic is announced if it waits for the bucket, or is not a coordinator's.
            let settings = log.config.remote;
            let is_urgent = settings.awaits_bucket || (settings.keeps_local && !log.io.critical);
            let end = if is_urgent { log.visible.offset } else { 0 };
            (high_watermark.segment, end.unsigned_abs(), has_tail, false)
        };
        if std::mem::replace(&mut remote.announced, digest) != digest {
            log.post(Outcome::Remote);
        }
    }

    /// Returns whether this broker keeps and compacts the whole log, so that its readers never wait for the bucket.
    pub(super) fn is_kept_whole(&self) -> bool {
        self.log.config.remote.keeps_local && self.log.log_start_offset <= self.log_start_offset()
    }

    /// Returns the offset from which tombstones and markers must stay, because the bucket lacks them.
    pub(super) fn uploaded_offset(&self) -> i64 {
        self.remote.as_ref().map_or(i64::MAX, |remote| remote.end_offset())
    }

    /// Returns the offset below which the local log may be compacted. Records that will be uploaded wait for that. A
    /// partial log is never compacted: the bucket may still hold the values that its tombstones delete.
    pub(super) fn compactable_offset(&self) -> i64 {
        match &self.remote {
            Some(_) if self.is_kept_whole() && self.log.config.remote.is_copy_disabled => i64::MAX,
            Some(remote) if self.is_kept_whole() => remote.end_offset(),
            Some(_) => 0,
            None => i64::MAX,
        }
    }

    /// Returns the rules for deleting local segments: the retention, and the offset below which all are obsolete.
    pub(super) fn local_retention(&self, is_disk_full: bool) -> (Arc<LogConfig>, i64) {
        let Some(remote) = &self.remote else {
            return (Arc::clone(&self.log.config), self.log.log_start_offset);
        };
        let mut config = LogConfig::clone(&self.log.config);
        let (settings, policy) = (config.remote, config.cleanup_policy);
        if !policy.delete {
            (config.retention_ms, config.retention_bytes) = (-1, -1);
        }
        config.cleanup_policy.delete = true;
        if !settings.keeps_local {
            let default_ms = match config.retention_ms {
                total_ms if settings.is_diskless && !(0..DISKLESS_CACHE_MS).contains(&total_ms) => DISKLESS_CACHE_MS,
                total_ms => total_ms,
            };
            let or = |local: i64, default: i64| if local == AS_TOTAL { default } else { local };
            config.retention_ms = or(settings.local_retention_ms, default_ms);
            config.retention_bytes = or(settings.local_retention_bytes, config.retention_bytes);
        }
        if settings.is_diskless && is_disk_full {
            config.retention_bytes = 0;
        }
        // Readers get the compacted records from the bucket once the uncompacted segments are gone.
        let bucket = remote.bucket.filter(|_| policy.compact && !settings.keeps_local);
        let obsolete_offset = bucket.map_or(0, |bucket| bucket.clean_offset).max(remote.start_offset);
        let obsolete_offset = obsolete_offset.max(self.end_of_corrupt_segments());
        (Arc::new(config), obsolete_offset.max(self.log.log_start_offset))
    }

    /// Returns the end of the last local segment that has corrupt offsets. It may be deleted once it is known to be in the
    /// bucket, from where readers then get its records.
    fn end_of_corrupt_segments(&self) -> i64 {
        let log = &self.log;
        if log.config.remote.keeps_local {
            return 0; // its readers must not depend on the bucket, so another replica has to supply the copy
        }
        log.io.cell.corrupt_ranges().last().map_or(0, |range| {
            let next = log.closed.get(log.segment_number(range.end_offset - 1) + 1);
            next.map_or(log.active.base_offset(), |closed| closed.segment.base_offset())
        })
    }

    /// Records how far local retention reaches, and returns the offset below which segments may be deleted.
    pub(super) fn deletable_offset(&mut self, expired_offset: i64) -> i64 {
        let Some(remote) = &mut self.remote else {
            return i64::MAX;
        };
        remote.expired_offset = expired_offset;
        remote.end_offset()
    }
}

impl Partition {
    pub(super) fn not_leader(&self) -> Error {
        Error::NotLeader {
            topic_partition: self.topic_partition.clone(),
        }
    }

    /// Adds, drops or resets the remote state after a change of `remote.storage.enable` or of the tiering epoch.
    pub(super) fn configure_remote(&self, state: &mut State) {
        if state.log.config.remote.awaits_bucket {
            state.remember_ends();
        } else if state.log.config.remote.keeps_local && state.leader.is_leader {
            state.advance_high_watermark();
            state.log.post(Outcome::Replicated);
        }
        let config = state.log.config.remote;
        let wanted_epoch = config.is_enabled().then_some(config.tiering_epoch);
        if state.remote.as_ref().map(|remote| remote.tiering_epoch) == wanted_epoch {
            return;
        }
        let start_offset = state.log_start_offset();
        if let Some(mut before) = std::mem::replace(&mut state.remote, Remote::of(&state.log.config)) {
            state.log.advance_log_start_offset(start_offset); // the local start may have waited for an upload
            for waiter in before.reads.take_waiters(i64::MIN..i64::MAX) {
                self.dir.readers().submit(Box::new(move || waiter(false)));
            }
        }
    }

    /// Returns whether the partition is tiered or diskless. Non-blocking.
    pub fn is_remote(&self) -> bool {
        lock(&self.state).remote.is_some()
    }

    /// Returns whether the partition is held, so that its offsets may not be valid yet. Non-blocking.
    pub fn is_held(&self) -> bool {
        lock(&self.state).is_held()
    }

    /// Rejects all further appends, because a restored cluster has replaced this one. Non-blocking.
    pub fn reject_appends(&self) {
        if let Some(remote) = &mut lock(&self.state).remote {
            remote.is_replaced = true;
        }
    }

    /// Returns the current state, or `None` if the partition is neither tiered nor diskless. Non-blocking.
    pub fn remote_status(&self) -> Option<RemoteStatus> {
        let state = lock(&self.state);
        let (remote, log) = (state.remote.as_ref()?, &state.log);
        let bytes_from = |offset: i64| state.bytes_available(offset.max(log.log_start_offset), Isolation::LogEnd);
        let is_staging = state.is_diskless() && !remote.is_held;
        let marker = log.producers.last_unreplicated_marker();
        Some(RemoteStatus {
            log_start_offset: state.log_start_offset(),
            local_start_offset: log.log_start_offset,
            closed_offset: state.high_watermark.segment,
            expired_offset: remote.expired_offset.min(state.high_watermark.offset),
            high_watermark: state.high_watermark.offset,
            acknowledged_offset: log.io.cell.high_watermark.load(Ordering::Relaxed),
            pending_bytes: bytes_from(remote.end_offset()),
            unstaged_bytes: if is_staging {
                bytes_from(remote.staged_offset)
            } else {
                0
            },
            is_urgent: self.is_internal || marker.is_some_and(|offset| offset >= remote.staged_offset),
            is_held: state.is_held(),
            must_restart: remote.must_restart,
        })
    }

    /// Applies a manifest. `epochs` has each leader epoch of its records, with the first offset. Non-blocking.
    pub fn set_in_bucket(&self, bucket: InBucket, epochs: &[(i32, i64)]) {
        let mut state = lock(&self.state);
        let state = &mut *state;
        let Some(remote) = &mut state.remote else { return };
        remote.bucket = Some(bucket);
        remote.reads.clear_times();
        if state.log.config.remote.keeps_local && bucket.end_offset == 0 && state.log.next_offset == 0 {
            // After a restart, this checkpoint distinguishes an empty log from a lost one without the store.
            state.log.io.cell.set_clean_offset(0);
        }
        state.advance_log_start_offset(bucket.start_offset);
        // The epoch file is not synced, so after a power failure it may lack the epochs below the local start.
        let local = state.log.epochs.entries();
        let first_local = local.first().map_or(i64::MAX, |entry| entry.start_offset);
        let limit = first_local.min(state.log.log_start_offset);
        let older = epochs.iter().copied().take_while(|(_, offset)| *offset < limit);
        state.log.epochs = epoch_cache(older.chain(local.iter().map(|entry| (entry.epoch, entry.start_offset))));
        state.log.epochs.truncate_from_start(bucket.start_offset);
        state.announce();
    }

    /// Returns whether the local log reaches `end_offset`, with `last_epoch` before it. Non-blocking.
    ///
    /// `None` means that the log has an older epoch there. A follower learns epochs from batches, so that is no proof
    /// of another history if compaction has removed the batches: see `has_batch_in`.
    pub fn continues(&self, end_offset: i64, last_epoch: i32) -> Option<bool> {
        let log = &lock(&self.state).log;
        if log.next_offset < end_offset || end_offset <= log.log_start_offset || last_epoch < 0 {
            return Some(log.next_offset >= end_offset);
        }
        let epoch = log.epochs.epoch_of(end_offset - 1);
        epoch
            .filter(|epoch| *epoch >= last_epoch)
            .map(|epoch| epoch == last_epoch)
    }

    /// Stops serving as the leader until `resume`. Returns the term for that call, and the high watermark if the local
    /// log can be trusted up to there. A diskless partition acknowledges nothing more. Non-blocking.
    pub fn hold(&self) -> (u64, Option<i64>) {
        let mut state = lock(&self.state);
        state.hold();
        let remote = state.remote.as_ref();
        let is_trusted = remote.is_some_and(|remote| remote.is_reconciled) && state.status == Status::Online;
        let term = remote.map_or(0, |remote| remote.term);
        (term, is_trusted.then_some(state.high_watermark.offset))
    }

    /// Ends the hold that began with `term`. Non-blocking.
    ///
    /// # Errors
    /// `NotLeader` if the partition was held again or is not led in `leader_epoch`, `LogOffline`, `LogClosed`.
    pub fn resume(&self, term: u64, leader_epoch: i32) -> Result<()> {
        let mut state = lock(&self.state);
        self.check_online(&state)?;
        let is_leading = state.leader.is_leader && state.leader.epoch == leader_epoch;
        let remote = state.remote.as_mut().filter(|remote| remote.term == term && is_leading);
        let remote = remote.ok_or_else(|| self.not_leader())?;
        (remote.is_held, remote.is_reconciled) = (false, true);
        state.log.post(Outcome::Remote);
        Ok(())
    }

    /// Discards the local log, and restarts it empty at the end of the bucket's records. A leader must be held, and
    /// gets the term for `resume`. A follower restarts only if its leader has requested that. Blocking.
    ///
    /// # Errors
    /// `NotLeader` if the role has changed, `Storage`, `LogOffline`, `LogClosed`.
    pub fn restart_from_bucket(
        &self,
        bucket: InBucket,
        producers: ProducerState,
        epochs: &[(i32, i64)],
        leader_epoch: i32,
        wall_ms: i64,
    ) -> Result<u64> {
        let _maintenance = lock(&self.maintenance);
        self.finish_swap()?;
        let offset = bucket.end_offset;
        let (io, config, is_fresh, is_in_bucket) = {
            let mut state = lock(&self.state);
            self.check_online(&state)?;
            let (is_held, is_lagging) = (state.is_held(), state.log.next_offset < offset);
            let is_current = state.leader.epoch == leader_epoch;
            let is_follower = !state.leader.is_leader;
            let remote = state.remote.as_mut().ok_or_else(|| self.not_leader())?;
            let must_restart = std::mem::take(&mut remote.must_restart) && is_follower && is_lagging;
            if !is_current || !(is_held || must_restart) {
                return Err(self.not_leader());
            }
            (remote.staged_offset, remote.stored_offset) = (offset, offset);
            (remote.start_offset, remote.expired_offset) = (bucket.start_offset, 0);
            remote.bucket = Some(bucket);
            state.status = Status::Truncating;
            state.truncating_at = Some(0);
            let is_fresh = state.log.next_offset == 0 && offset == 0;
            let (log, last_offset) = (&state.log, state.log.next_offset - 1);
            let epoch_in_bucket = epoch_cache(epochs.iter().copied()).epoch_of(last_offset);
            let is_same = last_offset < offset && log.epochs.epoch_of(last_offset) == epoch_in_bucket;
            let is_in_bucket = is_same || last_offset < bucket.start_offset;
            (Arc::clone(&log.io), Arc::clone(&log.config), is_fresh, is_in_bucket)
        };
        let mut term = 0;
        self.dir.wait_written(&io);
        self.change_files(|| {
            if config.remote.is_diskless && io.cell.high_watermark.swap(offset, Ordering::Relaxed) > offset {
                self.dir.write_checkpoints()?; // the control plane has accepted a loss
            }
            if !is_fresh {
                io.on_truncate();
                let was_checkpointed = io.cell.log_start_offset.swap(0, Ordering::Relaxed) > 0;
                if was_checkpointed || io.cell.synced_offset() > 0 || io.cell.contents().is_some() {
                    io.cell.clear_contents();
                    io.cell.set_recovery_point(0);
                    self.dir.write_checkpoints()?;
                }
                if !is_in_bucket {
                    self.set_aside_from(0, wall_ms)?;
                }
                repair::remove_all(&self.dir.files, &self.path)?;
                let epochs = epoch_cache(epochs.iter().copied());
                remote::write_empty_log(&self.dir.files, &self.path, offset, &producers, &epochs)?;
                self.reload(&io, &config, offset, wall_ms)?;
                io.cell.log_start_offset.store(offset, Ordering::Relaxed);
            }
            let mut state = lock(&self.state);
            state.truncating_at = None;
            state.log.producers = producers.into();
            state.high_watermark = state.log.visible;
            state.leader.epoch_start_offset = offset;
            if state.awaits_bucket() {
                state.remember_ends();
            }
            term = state.remote.as_ref().map_or(0, |remote| remote.term);
            state.log.post(Outcome::Remote);
            Ok(())
        })?;
        Ok(term)
    }

    /// Returns whether a follower should restart at the end of the bucket's records. Non-blocking.
    ///
    /// One without records then copies only those that the bucket lacks. One that lags behind the bucket's compaction
    /// could otherwise miss a tombstone, if this leader has recalled the compacted records.
    pub fn sends_to_bucket(&self, fetch: FollowerFetch) -> bool {
        let state = lock(&self.state);
        let Some(bucket) = state.in_bucket() else { return false };
        let settings = state.log.config.remote;
        let is_empty = fetch.last_fetched_epoch < 0 && fetch.log_start_offset == fetch.fetch_offset;
        let is_backup = settings.keeps_local && !settings.is_copy_disabled;
        if is_empty && !state.is_kept_whole() {
            return fetch.fetch_offset < bucket.end_offset;
        }
        !is_backup && fetch.fetch_offset < bucket.clean_offset
    }

    /// Requests that this follower be restarted at the end of the bucket's records. Non-blocking.
    pub fn request_restart_from_bucket(&self) {
        let mut state = lock(&self.state);
        if let Some(remote) = &mut state.remote {
            remote.must_restart = true;
            state.log.post(Outcome::Remote);
        }
    }
}

fn epoch_cache(entries: impl Iterator<Item = (i32, i64)>) -> EpochCache {
    let mut cache = EpochCache::default();
    for (epoch, start_offset) in entries {
        cache.assign(epoch, start_offset);
    }
    cache
}
