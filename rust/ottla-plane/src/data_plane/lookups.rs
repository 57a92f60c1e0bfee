//! Disk lookups for fetches. They run on the log directory's reader threads, so no other request waits for the disk.
//!
//! Concurrent fetches that need the same lookup share it, and all receive its result. Later fetches find the data in
//! memory.

use std::collections::hash_map::Entry::{Occupied, Vacant};
use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};

use ottla_log::cache::lock;
use ottla_log::directories::OPEN_FILES_MAX;
use ottla_log::error::Error;
use ottla_log::log_dir::PartitionId;
use ottla_log::real_fs::{descriptors_max, open_file_count};
use ottla_record::types::Isolation;

use super::{DataPlane, Now, SessionId};
use crate::partition::Partition;
use crate::session::fetch::FetchPartition;
use crate::session::pipeline::Slot;
use crate::session::waiting::{FetchLimits, LookedUp, ParkedFetch};

const UNKNOWN_SERVER_ERROR: i16 = -1;
const KAFKA_STORAGE_ERROR: i16 = 56;

/// A partition of a fetch whose data is not in memory, and the limits for reading it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cold {
    /// Index of the partition in the fetch.
    pub place: usize,
    pub partition_id: PartitionId,
    pub bytes_max: usize,
    pub min_one: bool,
}

/// Maximum number of lookups in flight. At this limit, a fetch starts no lookup and waits until its deadline.
const IN_FLIGHT_MAX: usize = 10_000;
/// Maximum number of lookups of one fetch. Each may open a file, which stays open until the client has read the
/// response, even if the cache of open files has evicted it.
const PER_FETCH_MAX: usize = 256;

/// This many files outside the caches are never too many, so that a fetch normally needs no system call for the limit.
const HELD_FILES_MIN: usize = 64;

/// Keeps at most `files_max` or `PER_FETCH_MAX` of a fetch's partitions, in order. The others stay active.
///
/// The choice moves with `slot_id`, so that no partition starves, even if the client always names them in one order.
pub(super) fn limit_lookups(cold: &mut Vec<Cold>, files_max: usize, slot_id: u64) {
    let count_max = files_max.min(PER_FETCH_MAX);
    if cold.len() > count_max {
        // Fibonacci hashing spreads the starts evenly, also if other requests take every other slot.
        let fraction = slot_id.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
        let start = ((fraction * cold.len() as u64) >> 32) as usize;
        cold.rotate_left(start);
        cold.truncate(count_max);
        cold.sort_unstable_by_key(|cold| cold.place);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Lookup {
    partition_id: PartitionId,
    wanted: FetchPartition,
    bytes_max: usize,
    min_one: bool,
    isolation: Isolation,
}

impl Lookup {
    fn run(&self, partition: &Partition) -> LookedUp {
        let Self {
            wanted,
            bytes_max,
            min_one,
            isolation,
            ..
        } = *self;
        let read_up_to = |bytes_max, min_one| {
            partition.read(
                wanted.fetch_offset,
                bytes_max,
                isolation,
                min_one,
                wanted.current_leader_epoch,
                wanted.last_fetched_epoch,
            )
        };
        let read = || match read_up_to(bytes_max, min_one) {
            // Respond without records. The client's next fetch waits for the download.
            Err(Error::NotCached { .. }) => read_up_to(0, false),
            read => read,
        };
        // A panic triggered by data on disk must fail only this read.
        match catch_unwind(AssertUnwindSafe(read)) {
            Ok(read) => read.map_err(|error| error.kafka_code()),
            Err(_) => Err(UNKNOWN_SERVER_ERROR),
        }
    }
}

/// A fetch that waits for a lookup, and the partition's index in that fetch.
#[derive(Debug, Clone, Copy)]
struct Waiter {
    session_id: SessionId,
    slot_id: u64,
    place: usize,
}

/// The lookups in flight.
#[derive(Default)]
pub(super) struct Lookups {
    in_flight: HashMap<Lookup, Vec<Waiter>>,
    done: Arc<Mutex<Vec<(Lookup, LookedUp)>>>,
}

impl fmt::Debug for Lookups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lookups")
            .field("in_flight", &self.in_flight.len())
            .finish_non_exhaustive()
    }
}

impl DataPlane {
    /// Returns how many more files a connection's fetch may keep open.
    ///
    /// Once responses hold half of the descriptors that the caches leave, each consumer's connection may hold only one
    /// file. Otherwise a few clients that do not read could leave none for logs and new connections.
    pub(super) fn files_max(&mut self, session_id: SessionId, limits: FetchLimits) -> usize {
        let cached = OPEN_FILES_MAX * self.log_dirs.len();
        // Each lookup may open a file, and the other threads may have as many in flight.
        let opening = self.lookups.in_flight.len() * self.thread_count();
        let held = (open_file_count() + opening).saturating_sub(cached);
        if limits.replica_id >= 0 || held <= HELD_FILES_MIN || held <= descriptors_max().saturating_sub(cached) / 2 {
            return usize::MAX;
        }
        let session = self.sessions.get_mut(&session_id);
        usize::from(session.is_some_and(|session| session.output().is_empty()))
    }

    /// Starts disk lookups for `cold`, the partitions of a fetch whose data is not in memory.
    pub(super) fn look_up(&mut self, parked: &ParkedFetch, cold: &[Cold], (session_id, slot_id): (SessionId, u64)) {
        for cold in cold {
            let Some(entry) = self.table.get(cold.partition_id) else {
                continue;
            };
            let lookup = Lookup {
                partition_id: cold.partition_id,
                wanted: parked.fetch.wanted[cold.place].1,
                bytes_max: cold.bytes_max,
                min_one: cold.min_one,
                isolation: parked.limits.isolation,
            };
            let count = self.lookups.in_flight.len();
            let waiters = match self.lookups.in_flight.entry(lookup) {
                Occupied(waiters) => waiters.into_mut(),
                Vacant(_) if count >= IN_FLIGHT_MAX => continue,
                Vacant(place) => {
                    let (partition, done) = (Arc::clone(&entry.partition), Arc::clone(&self.lookups.done));
                    let wake = Arc::clone(self.threads.waker());
                    let read = Box::new(move |has_failed| {
                        let found = if has_failed {
                            Err(KAFKA_STORAGE_ERROR)
                        } else {
                            lookup.run(&partition)
                        };
                        lock(&done).push((lookup, found));
                        wake();
                    });
                    let client_id = self.sessions.get(&session_id).map_or("", |session| &session.client_id);
                    entry.partition.read_later(lookup.wanted.fetch_offset, client_id, read);
                    place.insert(Vec::new())
                }
            };
            // A client keeps retrying while the disk hangs. Remove its earlier fetches, so that the list stays bounded.
            waiters.retain(|waiter| waiter.session_id != session_id || waiter.slot_id == slot_id);
            waiters.push(Waiter {
                session_id,
                slot_id,
                place: cold.place,
            });
        }
    }

    /// Delivers the results of disk lookups to the waiting fetches, and completes the fetches that have enough bytes.
    pub(super) fn collect_lookups(&mut self, now: Now) {
        let done = std::mem::take(&mut *lock(&self.lookups.done));
        let mut concerned = BTreeSet::new();
        for (lookup, found) in done {
            let entry = self.table.get(lookup.partition_id);
            let available_bytes = entry.map_or(0, |entry| {
                let offset = lookup.wanted.fetch_offset;
                entry.partition.bytes_available(offset, lookup.isolation)
            });
            for waiter in self.lookups.in_flight.remove(&lookup).unwrap_or_default() {
                let Waiter {
                    session_id,
                    slot_id,
                    place,
                } = waiter;
                let slot = self
                    .sessions
                    .get_mut(&session_id)
                    .and_then(|session| session.slot(slot_id));
                if let Some(Slot::Fetch(parked)) = slot {
                    parked.on_lookup_done(place, found.clone(), available_bytes);
                    concerned.insert((session_id, slot_id));
                }
            }
        }
        for (session_id, slot_id) in concerned {
            self.end_wait(session_id, slot_id, now);
        }
    }
}
