//! Change notification: how fetch sessions, fetchers and periodic work learn which partitions need a visit.
//!
//! No caller has to signal a change. When a lock under which the state was modified is released, the state's `Summary`
//! is compared with the one before, and `Tracked::notify` reports a difference to every subscriber. State that can
//! change the result of a fetch, a follower's position or the time of periodic work must be a part of `Summary`.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex};

use ottla_log::cache;
use ottla_log::locking::{Guard, lock_partition};
use ottla_log::log_dir::PartitionId;
use ottla_record::types::TopicId;

use super::followers::Followers;
use super::role::Leadership;
use super::{InBucket, Partition, State, Status};

/// The partitions that have changed since their subscriber last took them.
#[derive(Debug, Default)]
pub struct Changes(Mutex<BTreeMap<PartitionId, (TopicId, i32)>>);

impl Changes {
    /// Empties the set. Returns the topic id and index of each partition that was in it.
    pub fn take(&self) -> BTreeMap<PartitionId, (TopicId, i32)> {
        std::mem::take(&mut cache::lock(&self.0))
    }

    /// Returns whether a change of the partition is waiting to be taken.
    pub fn contains(&self, id: PartitionId) -> bool {
        cache::lock(&self.0).contains_key(&id)
    }
}

/// The part of a partition's state whose changes are reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(clippy::struct_excessive_bools)] // independent flags
struct Summary {
    is_online: bool,
    leader: Leadership,
    /// See `Followers::digest`.
    followers: u64,
    generation: u32,
    log_start_offset: i64,
    local_start_offset: i64,
    last_stable_offset: i64,
    high_watermark: i64,
    visible_offset: i64,
    committable_offset: i64,
    log_end_offset: i64,
    /// The epoch that a follower reports. A manifest can supply it for an empty log.
    last_epoch: Option<i32>,
    stored_offset: i64,
    in_bucket: Option<InBucket>,
    is_held: bool,
    clean_offset: i64,
    compacted_by_all: i64,
    closed_segments: usize,
    has_producers: bool,
    is_synced: bool,
    /// The address of the settings. New settings are allocated while the old ones still exist.
    config: usize,
}

impl Summary {
    fn of(state: &State) -> Self {
        let log = &state.log;
        Self {
            is_online: state.status == Status::Online,
            leader: state.leader,
            followers: state.followers.as_deref().map_or(0, Followers::digest),
            generation: log.generation,
            log_start_offset: state.log_start_offset(),
            local_start_offset: log.log_start_offset,
            last_stable_offset: state.last_stable_offset(),
            high_watermark: state.high_watermark.offset,
            visible_offset: log.visible.offset,
            committable_offset: log.committable_offset(),
            log_end_offset: log.next_offset,
            last_epoch: log.epochs.epoch_of(log.visible.offset - 1),
            stored_offset: state.stored_offset(),
            in_bucket: state.in_bucket(),
            is_held: state.is_held(),
            clean_offset: log.io.cell.clean_offset().unwrap_or(-1),
            compacted_by_all: state.compacted_by_all(),
            closed_segments: log.closed.len(),
            has_producers: log.producers.may_expire(),
            is_synced: log.messages_since_sync() == 0,
            config: Arc::as_ptr(&log.config).addr(),
        }
    }
}

#[derive(Debug)]
struct Tracked {
    state: State,
    id: PartitionId,
    key: (TopicId, i32),
    subscribers: Vec<Arc<Changes>>,
}

impl Tracked {
    /// Reports the partition to its subscribers if it has changed. This is the only place that does so.
    fn notify(&self, before: &Summary) {
        if Summary::of(&self.state) != *before {
            for changes in &self.subscribers {
                cache::lock(&changes.0).insert(self.id, self.key);
            }
        }
    }
}

/// The mutex of a partition's state.
#[derive(Debug)]
pub(super) struct StateLock(Mutex<Tracked>);

impl StateLock {
    pub fn new(state: State, id: PartitionId, key: (TopicId, i32)) -> Self {
        Self(Mutex::new(Tracked {
            state,
            id,
            key,
            subscribers: Vec::new(),
        }))
    }
}

/// Access to a partition's state. Changes are reported before the lock is released.
pub(super) struct StateGuard<'a> {
    tracked: Guard<'a, Tracked>,
    /// Taken at the first mutable access.
    before: Option<Summary>,
}

impl StateGuard<'_> {
    /// Announces a change. Call it before changing an atomic value, which needs no mutable access.
    pub fn will_modify(&mut self) {
        if self.before.is_none() {
            self.before = Some(Summary::of(&self.tracked.state));
        }
    }
}

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.tracked.state
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut State {
        self.will_modify();
        &mut self.tracked.state
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        if let Some(before) = &self.before {
            self.tracked.notify(before);
        }
    }
}

/// A mutex of a partition.
pub(super) trait Lock<'a> {
    type Guard;

    fn acquire(self) -> Self::Guard;
}

impl<'a, T> Lock<'a> for &'a Mutex<T> {
    type Guard = Guard<'a, T>;

    fn acquire(self) -> Self::Guard {
        lock_partition(self)
    }
}

impl<'a> Lock<'a> for &'a StateLock {
    type Guard = StateGuard<'a>;

    fn acquire(self) -> Self::Guard {
        StateGuard {
            tracked: lock_partition(&self.0),
            before: None,
        }
    }
}

/// Locks a mutex and ignores poisoning.
pub(super) fn lock<'a, L: Lock<'a>>(mutex: L) -> L::Guard {
    mutex.acquire()
}

impl Partition {
    /// Reports the partition's later changes to `changes`. Subscribing again has no effect. Non-blocking.
    pub fn subscribe(&self, changes: &Arc<Changes>) {
        let subscribers = &mut lock_partition(&self.state.0).subscribers;
        if !subscribers.iter().any(|known| Arc::ptr_eq(known, changes)) {
            subscribers.reserve_exact(1);
            subscribers.push(Arc::clone(changes));
        }
    }

    /// Ends a subscription. Non-blocking.
    pub fn unsubscribe(&self, changes: &Arc<Changes>) {
        let subscribers = &mut lock_partition(&self.state.0).subscribers;
        subscribers.retain(|known| !Arc::ptr_eq(known, changes));
    }
}
