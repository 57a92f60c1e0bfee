//! Fetch sessions (KIP-227): a client lists its partitions once, then sends only changes.
//!
//! The rules follow Kafka's `FetchSession`. Instead of a context object, `FetchSessionCache::begin` returns the
//! resolved request, and `finish` builds the response from the read results. Unlike in Kafka, an incremental
//! fetch reads only the session's active partitions: see `quiet`.

mod quiet;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use ottla_log::log_dir::PartitionId;

pub use self::quiet::{Activated, ParkedAt, View};
use super::fetch::{FetchPartition, FetchResponse, PartitionResponse};
use crate::partition_table::TopicKey;

/// `FETCH_SESSION_ID_NOT_FOUND`.
const ID_NOT_FOUND: i16 = 70;
/// `INVALID_FETCH_SESSION_EPOCH`.
const INVALID_EPOCH: i16 = 71;
/// `FETCH_SESSION_TOPIC_ID_ERROR`.
const TOPIC_ID_ERROR: i16 = 106;

/// Epoch of a request that uses no session. If the request has a session id, that session is closed.
const FINAL_EPOCH: i32 = -1;
/// Epoch of a request for a new session.
const INITIAL_EPOCH: i32 = 0;

/// A session that is idle for this long may be evicted (Kafka: `MIN_INCREMENTAL_FETCH_SESSION_EVICTION_MS`).
const EVICTION_MS: i64 = 120_000;
/// A request for more partitions than this is served without a session, so that the cache's memory is bounded.
const SESSION_PARTITIONS_MAX: usize = 100_000;

/// Maximum number of partitions across all sessions. Above it, requests are served without a session.
const CACHED_PARTITIONS_MAX: usize = 500_000;

/// The key of a partition in a session.
pub type SessionKey = (TopicKey, i32);

/// Returns the epoch after `epoch`, wrapping around to 1.
fn next_epoch(epoch: i32) -> i32 {
    if epoch == i32::MAX { 1 } else { epoch + 1 }
}

#[derive(Debug)]
struct Cached {
    topic: TopicKey,
    request: FetchPartition,
    /// Set while the partition is quiet.
    quiet: Option<PartitionId>,
    /// The high watermark last sent to the client; -1 initially and after an error.
    high_watermark: i64,
    log_start_offset: i64,
    compacted_by_all: i64,
}

impl Cached {
    fn new(topic: TopicKey, request: FetchPartition) -> Self {
        Self {
            topic,
            request,
            quiet: None,
            high_watermark: -1,
            log_start_offset: -1,
            compacted_by_all: -1,
        }
    }

    /// Returns whether `response` must be sent to the client, and records its offsets as sent.
    fn must_respond(&mut self, response: &PartitionResponse) -> bool {
        let changed = !response.has_only_offsets()
            || self.high_watermark != response.high_watermark
            || self.log_start_offset != response.log_start_offset
            || self.compacted_by_all != response.compacted_by_all;
        self.high_watermark = if response.error_code == 0 {
            response.high_watermark
        } else {
            -1
        };
        self.log_start_offset = response.log_start_offset;
        self.compacted_by_all = response.compacted_by_all;
        changed
    }
}

/// A session's partitions in serving order. Partitions that returned records move to the end, so that none starves
/// under a tight size limit.
#[derive(Debug)]
struct FetchSession {
    epoch: i32,
    uses_topic_ids: bool,
    /// Whether a follower created the session.
    is_privileged: bool,
    created_ms: i64,
    last_used_ms: i64,
    partitions: BTreeMap<u64, Cached>,
    positions: HashMap<SessionKey, u64>,
    next_position: u64,
    /// The positions of the partitions that are not quiet.
    active: BTreeSet<u64>,
    /// The view of the latest incremental fetch.
    view: Option<View>,
    parked_at: Option<ParkedAt>,
    /// The partition count under which this session is stored in `FetchSessionCache::by_size`.
    ranked_size: usize,
}

impl FetchSession {
    fn put(&mut self, cached: Cached) {
        let position = self.next_position;
        self.next_position += 1;
        self.positions
            .insert((cached.topic.clone(), cached.request.partition), position);
        self.active.insert(position);
        self.partitions.insert(position, cached);
    }

    /// Applies an incremental request. The partitions that it names must be active.
    fn update(&mut self, wanted: Vec<(TopicKey, FetchPartition)>, forgotten: &[SessionKey]) {
        for (topic, request) in wanted {
            let key = (topic, request.partition);
            match self
                .positions
                .get(&key)
                .and_then(|position| self.partitions.get_mut(position))
            {
                Some(cached) => cached.request = request,
                None => self.put(Cached::new(key.0, request)),
            }
        }
        for key in forgotten {
            if let Some(position) = self.positions.remove(key) {
                self.partitions.remove(&position);
                self.active.remove(&position);
            }
        }
    }

    /// Records the read result for `position`, and returns whether it must be sent to the client.
    fn respond(&mut self, position: u64, response: &PartitionResponse) -> bool {
        let Some(cached) = self.partitions.get_mut(&position) else {
            return false;
        };
        let told = cached.must_respond(response);
        if response.records_bytes() > 0
            && let Some(cached) = self.partitions.remove(&position)
        {
            self.active.remove(&position);
            self.put(cached);
        }
        told
    }
}

/// The kind of response to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// A full response without a session.
    Sessionless,
    /// A full response, with a new session if the cache has capacity.
    Full {
        /// Whether topics are named by id.
        uses_topic_ids: bool,
        /// See `SessionRequest::is_privileged`.
        is_privileged: bool,
    },
    /// Only the changes since the session's last response.
    Incremental {
        /// The session id.
        session_id: i32,
        /// The epoch that the session has reached with this request.
        epoch: i32,
        /// The position of each partition in the session.
        positions: Vec<u64>,
    },
}

/// A request after its session has been resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetch {
    /// The kind of response to send.
    pub kind: Kind,
    /// The partitions to read, in order.
    pub wanted: Vec<(TopicKey, FetchPartition)>,
}

impl Fetch {
    /// Returns whether the fetch has any partition to wait for, active or quiet.
    pub fn has_partitions(&self) -> bool {
        !self.wanted.is_empty() || matches!(self.kind, Kind::Incremental { .. })
    }
}

/// The session fields of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionRequest {
    /// The session id, 0 for none.
    pub session_id: i32,
    /// -1: no session; 0: a new session; n: the session's nth incremental request.
    pub epoch: i32,
    /// Whether topics are named by id.
    pub uses_topic_ids: bool,
    /// The request is from a follower. Its session may evict any consumer's, and is evicted only when it is idle.
    pub is_privileged: bool,
}

/// All sessions of a broker.
#[derive(Debug)]
pub struct FetchSessionCache {
    slots_max: usize,
    sessions: HashMap<i32, FetchSession>,
    /// (time of last use, session id). The least recently used session is evicted first, once it has been idle for
    /// `EVICTION_MS`.
    by_use: BTreeSet<(i64, i32)>,
    /// (partition count, id) of sessions older than `EVICTION_MS`. A larger session may evict a smaller one.
    by_size: BTreeSet<(usize, i32)>,
    /// (partition, session id, position) of every quiet partition.
    quiet: BTreeSet<(PartitionId, i32, u64)>,
    activated: VecDeque<Activated>,
    id_state: u64,
    evictions: u64,
    partition_count: usize,
}

impl FetchSessionCache {
    /// Creates a cache of up to `slots_max` sessions (`max.incremental.fetch.session.cache.slots`). `seed` determines
    /// the session ids.
    pub fn new(slots_max: usize, seed: u64) -> Self {
        Self {
            slots_max,
            sessions: HashMap::new(),
            by_use: BTreeSet::new(),
            by_size: BTreeSet::new(),
            quiet: BTreeSet::new(),
            activated: VecDeque::new(),
            id_state: seed,
            evictions: 0,
            partition_count: 0,
        }
    }

    /// Returns the number of sessions.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Returns whether there are no sessions.
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Returns the number of partitions across all sessions.
    pub fn partition_count(&self) -> usize {
        self.partition_count
    }

    /// Returns the number of sessions evicted so far.
    pub fn evictions(&self) -> u64 {
        self.evictions
    }

    /// Resolves a request's session.
    ///
    /// # Errors
    /// The error response.
    pub fn begin(
        &mut self,
        request: SessionRequest,
        wanted: Vec<(TopicKey, FetchPartition)>,
        forgotten: &[SessionKey],
        now_ms: i64,
    ) -> Result<Fetch, FetchResponse> {
        if request.epoch == FINAL_EPOCH || request.epoch == INITIAL_EPOCH {
            if request.session_id != 0 {
                self.remove(request.session_id);
            }
            let kind = if request.epoch == FINAL_EPOCH {
                Kind::Sessionless
            } else {
                Kind::Full {
                    uses_topic_ids: request.uses_topic_ids,
                    is_privileged: request.is_privileged,
                }
            };
            return Ok(Fetch {
                kind,
                wanted: unique(wanted),
            });
        }
        let session_id = request.session_id;
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return Err(FetchResponse::error(ID_NOT_FOUND, 0));
        };
        if session.epoch != request.epoch {
            return Err(FetchResponse::error(INVALID_EPOCH, 0));
        }
        if session.uses_topic_ids != request.uses_topic_ids {
            return Err(FetchResponse::error(TOPIC_ID_ERROR, 0));
        }
        let before = session.partitions.len();
        if before + wanted.len() > SESSION_PARTITIONS_MAX + forgotten.len()
            || self.partition_count + wanted.len() > CACHED_PARTITIONS_MAX + forgotten.len()
        {
            self.remove(session_id);
            return Err(FetchResponse::error(ID_NOT_FOUND, 0));
        }
        session.parked_at = None;
        let updated = wanted.iter().map(|(topic, wanted)| (topic.clone(), wanted.partition));
        let named = updated.chain(forgotten.iter().cloned());
        let named: Vec<u64> = named.filter_map(|key| session.positions.get(&key).copied()).collect();
        for position in named {
            self.activate_at(session_id, position);
        }
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return Err(FetchResponse::error(ID_NOT_FOUND, 0));
        };
        session.update(wanted, forgotten);
        self.partition_count = self.partition_count - before + session.partitions.len();
        if session.partitions.is_empty() {
            self.remove(session_id);
            return Ok(Fetch {
                kind: Kind::Sessionless,
                wanted: Vec::new(),
            });
        }
        let positions = session.active.iter().copied().collect();
        let active = session.active.iter().map(|position| &session.partitions[position]);
        let wanted = active.map(|cached| (cached.topic.clone(), cached.request)).collect();
        session.epoch = next_epoch(session.epoch);
        let epoch = session.epoch;
        self.touch(session_id, now_ms);
        Ok(Fetch {
            kind: Kind::Incremental {
                session_id,
                epoch,
                positions,
            },
            wanted,
        })
    }

    /// Builds the response from `read`, which is in the order of `Fetch::wanted`.
    pub fn finish(&mut self, fetch: Fetch, read: Vec<PartitionResponse>, now_ms: i64) -> FetchResponse {
        debug_assert_eq!(fetch.wanted.len(), read.len());
        match fetch.kind {
            Kind::Sessionless => respond(0, fetch.wanted, read),
            Kind::Full {
                uses_topic_ids,
                is_privileged,
            } => {
                let session_id = self.create(uses_topic_ids, is_privileged, &fetch.wanted, &read, now_ms);
                respond(session_id, fetch.wanted, read)
            }
            Kind::Incremental {
                session_id,
                epoch,
                positions,
            } => {
                let Some(session) = self.sessions.get_mut(&session_id) else {
                    // The session was evicted while this request waited. The client's next request gets the error.
                    return respond(session_id, fetch.wanted, read);
                };
                if session.epoch != epoch {
                    return FetchResponse::error(INVALID_EPOCH, session_id);
                }
                let mut partitions = Vec::new();
                for (((topic, _), response), position) in fetch.wanted.into_iter().zip(read).zip(positions) {
                    if session.respond(position, &response) {
                        partitions.push((topic, response));
                    }
                }
                FetchResponse {
                    error_code: 0,
                    session_id,
                    partitions,
                }
            }
        }
    }

    /// Creates a session and returns its id, or 0 if the cache is full.
    fn create(
        &mut self,
        uses_topic_ids: bool,
        is_privileged: bool,
        wanted: &[(TopicKey, FetchPartition)],
        read: &[PartitionResponse],
        now_ms: i64,
    ) -> i32 {
        let size = wanted.len();
        while self.partition_count + size > CACHED_PARTITIONS_MAX && self.evict(size, is_privileged, now_ms) {}
        if self.partition_count + size > CACHED_PARTITIONS_MAX {
            return 0;
        }
        if size > SESSION_PARTITIONS_MAX
            || !(self.sessions.len() < self.slots_max || self.evict(size, is_privileged, now_ms))
        {
            return 0;
        }
        let session_id = self.new_id();
        let mut session = FetchSession {
            epoch: next_epoch(INITIAL_EPOCH),
            uses_topic_ids,
            is_privileged,
            created_ms: now_ms,
            last_used_ms: now_ms,
            partitions: BTreeMap::new(),
            positions: HashMap::with_capacity(size),
            next_position: 0,
            active: BTreeSet::new(),
            view: None,
            parked_at: None,
            ranked_size: size,
        };
        for ((topic, request), response) in wanted.iter().zip(read) {
            let mut cached = Cached::new(topic.clone(), *request);
            cached.must_respond(response);
            session.put(cached);
        }
        self.partition_count += session.partitions.len();
        self.sessions.insert(session_id, session);
        self.by_use.insert((now_ms, session_id));
        session_id
    }

    /// Evicts a session in favor of one with `size` partitions. Returns `false` if none can be evicted.
    fn evict(&mut self, size: usize, is_privileged: bool, now_ms: i64) -> bool {
        let stale = self
            .by_use
            .first()
            .filter(|(last_used_ms, _)| now_ms - last_used_ms > EVICTION_MS);
        let smaller = || {
            self.by_size
                .first()
                .filter(|(smallest, _)| *smallest <= size)
                .map(|(_, id)| *id)
        };
        let of_consumer = || {
            let mut ids = self.by_use.iter().map(|(_, id)| *id);
            is_privileged.then(|| ids.find(|id| !self.sessions[id].is_privileged))?
        };
        let Some(session_id) = stale.map(|(_, id)| *id).or_else(smaller).or_else(of_consumer) else {
            return false;
        };
        self.remove(session_id);
        self.evictions += 1;
        true
    }

    fn touch(&mut self, session_id: i32, now_ms: i64) {
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return;
        };
        self.by_use.remove(&(session.last_used_ms, session_id));
        self.by_size.remove(&(session.ranked_size, session_id));
        session.last_used_ms = now_ms;
        session.ranked_size = session.partitions.len();
        self.by_use.insert((now_ms, session_id));
        if now_ms - session.created_ms > EVICTION_MS && !session.is_privileged {
            self.by_size.insert((session.ranked_size, session_id));
        }
    }

    fn remove(&mut self, session_id: i32) {
        self.activate_all(session_id);
        if let Some(session) = self.sessions.remove(&session_id) {
            self.partition_count -= session.partitions.len();
            self.by_use.remove(&(session.last_used_ms, session_id));
            self.by_size.remove(&(session.ranked_size, session_id));
        }
    }

    /// Returns an unused positive id. Ids come from `SplitMix64`, so that they are not sequential and easy to guess.
    fn new_id(&mut self) -> i32 {
        loop {
            self.id_state = self.id_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut mixed = self.id_state;
            mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            let id = ((mixed ^ (mixed >> 31)) & 0x7fff_ffff) as i32;
            if id != 0 && !self.sessions.contains_key(&id) {
                return id;
            }
        }
    }
}

/// Removes duplicate partitions. As in Kafka, a partition keeps the position of its first entry and the values of its
/// last entry.
fn unique(wanted: Vec<(TopicKey, FetchPartition)>) -> Vec<(TopicKey, FetchPartition)> {
    if wanted.len() < 2 {
        return wanted;
    }
    let mut places: HashMap<SessionKey, usize> = HashMap::with_capacity(wanted.len());
    let mut kept: Vec<(TopicKey, FetchPartition)> = Vec::with_capacity(wanted.len());
    for (topic, request) in wanted {
        match places.entry((topic.clone(), request.partition)) {
            std::collections::hash_map::Entry::Occupied(place) => kept[*place.get()].1 = request,
            std::collections::hash_map::Entry::Vacant(place) => {
                place.insert(kept.len());
                kept.push((topic, request));
            }
        }
    }
    kept
}

fn respond(session_id: i32, wanted: Vec<(TopicKey, FetchPartition)>, read: Vec<PartitionResponse>) -> FetchResponse {
    let topics = wanted.into_iter().map(|(topic, _)| topic);
    FetchResponse {
        error_code: 0,
        session_id,
        partitions: topics.zip(read).collect(),
    }
}

#[cfg(test)]
mod tests;
