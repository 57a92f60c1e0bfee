//! Fetch sessions (KIP-227): a client lists its partitions once, then sends only changes.
//!
//! The rules follow Kafka's `FetchSession`. Instead of a context object, `FetchSessionCache::begin` returns the
//! resolved request, and `finish` builds the response from the read results. Unlike in Kafka, an incremental
//! fetch reads only the session's active partitions (see `quiet`), and a session exists only for its `Owner`.
//!
//! Each I/O thread has a cache with the sessions that its connections use. The caches share their `Slots`.

mod quiet;
mod slots;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use ottla_log::cache::lock;
use ottla_log::log_dir::PartitionId;

pub use self::quiet::{Activated, ParkedAt, View};
use self::slots::{Rank, Slots};
use super::admission::PrincipalId;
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
/// A session reports its use to the shared `Slots` at most this often, unless its size changes.
const RANK_INTERVAL_MS: i64 = 1000;
/// A request for more partitions than this is served without a session, so that the cache's memory is bounded.
const SESSION_PARTITIONS_MAX: usize = 100_000;

/// Maximum number of partitions across all sessions. Above it, requests are served without a session.
const CACHED_PARTITIONS_MAX: usize = 500_000;

/// Maximum length of a topic's name. A request with a longer name gets no session, which would keep it in memory.
const TOPIC_NAME_BYTES_MAX: usize = 249;

/// Who created a session. `None` stands for all super users, or for all clients if there is no authorizer.
pub type Owner = Option<PrincipalId>;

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
    owner: Owner,
    epoch: i32,
    uses_topic_ids: bool,
    last_used_ms: i64,
    partitions: BTreeMap<u64, Cached>,
    positions: HashMap<SessionKey, u64>,
    next_position: u64,
    /// The positions of the partitions that are not quiet.
    active: BTreeSet<u64>,
    /// The view of the latest incremental fetch.
    view: Option<View>,
    parked_at: Option<ParkedAt>,
    /// When the session's use was last reported to the `Slots`.
    ranked_ms: i64,
}

/// A session on its way to another thread's cache.
#[derive(Debug)]
pub struct MovingSession(i32, Box<FetchSession>);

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
        let must_respond = cached.must_respond(response);
        if response.records_bytes() > 0
            && let Some(cached) = self.partitions.remove(&position)
        {
            self.active.remove(&position);
            self.put(cached);
        }
        must_respond
    }
}

/// The kind of response to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// A full response without a session.
    Sessionless,
    /// A full response, with a new session if the cache has capacity.
    Full(SessionRequest),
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
    /// Who sent the request.
    pub owner: Owner,
}

impl SessionRequest {
    fn is_incremental(self) -> bool {
        !matches!(self.epoch, FINAL_EPOCH | INITIAL_EPOCH)
    }
}

/// The sessions of one I/O thread.
#[derive(Debug)]
pub struct FetchSessionCache {
    thread: usize,
    slots: Arc<Mutex<Slots>>,
    sessions: HashMap<i32, FetchSession>,
    /// (partition, session id, position) of every quiet partition.
    quiet: BTreeSet<(PartitionId, i32, u64)>,
    activated: VecDeque<Activated>,
    /// (thread, session id) of other threads' sessions that have lost their slots to requests of this thread.
    evicted: Vec<(usize, i32)>,
}

impl FetchSessionCache {
    /// Creates a cache of up to `slots_max` sessions (`max.incremental.fetch.session.cache.slots`). `seed` determines
    /// the session ids.
    pub fn new(slots_max: usize, seed: u64) -> Self {
        Self::with_slots(Arc::new(Mutex::new(Slots::new(slots_max, seed))), 0)
    }

    /// Creates the cache of another thread.
    #[must_use]
    pub fn share(&self, thread: usize) -> Self {
        Self::with_slots(Arc::clone(&self.slots), thread)
    }

    fn with_slots(slots: Arc<Mutex<Slots>>, thread: usize) -> Self {
        Self {
            thread,
            slots,
            sessions: HashMap::new(),
            quiet: BTreeSet::new(),
            activated: VecDeque::new(),
            evicted: Vec::new(),
        }
    }

    /// Returns the number of the broker's sessions.
    pub fn len(&self) -> usize {
        lock(&self.slots).ranks.len()
    }

    /// Returns whether the broker has no sessions.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of partitions across all of the broker's sessions.
    pub fn partition_count(&self) -> usize {
        lock(&self.slots).partition_count
    }

    /// Returns the number of sessions that the broker has evicted so far.
    pub fn evictions(&self) -> u64 {
        lock(&self.slots).evictions
    }

    /// If a request continues a session that another thread has, returns that thread.
    pub fn other_thread(&self, request: SessionRequest) -> Option<usize> {
        if !request.is_incremental() || self.sessions.contains_key(&request.session_id) {
            return None;
        }
        self.thread_of(request).filter(|thread| *thread != self.thread)
    }

    /// Returns the thread that has a request's session, if the sender owns that session.
    fn thread_of(&self, request: SessionRequest) -> Option<usize> {
        let rank = *lock(&self.slots).ranks.get(&request.session_id)?;
        (rank.owner == request.owner).then_some(rank.thread)
    }

    /// Returns the session that a request continues, or the error code for an incremental request. A request with an
    /// error must neither change the session nor cost time for each of its partitions.
    fn continued(&self, request: SessionRequest) -> Result<&FetchSession, i16> {
        let session = self.sessions.get(&request.session_id);
        match session.filter(|session| session.owner == request.owner) {
            None => Err(ID_NOT_FOUND),
            Some(session) if session.epoch != request.epoch => Err(INVALID_EPOCH),
            Some(session) if session.uses_topic_ids != request.uses_topic_ids => Err(TOPIC_ID_ERROR),
            Some(session) => Ok(session),
        }
    }

    /// Closes the consumer sessions of a principal whose id is no longer in use, in all threads.
    pub fn close_all_of(&mut self, principal: PrincipalId) {
        let session_ids: Vec<_> = lock(&self.slots).of_consumer(Some(principal)).collect();
        for session_id in session_ids {
            self.remove(session_id);
        }
    }

    /// Removes a session from this thread's cache, with all its partitions active. Does not free its slot.
    pub fn take_out(&mut self, session_id: i32) -> Option<MovingSession> {
        self.activate_all(session_id);
        let mut session = self.sessions.remove(&session_id)?;
        (session.view, session.parked_at) = (None, None);
        Some(MovingSession(session_id, Box::new(session)))
    }

    /// Adds a session from another thread's cache, unless it has lost its slot on the way.
    pub fn adopt(&mut self, MovingSession(session_id, session): MovingSession) {
        if let Some(rank) = lock(&self.slots).ranks.get_mut(&session_id) {
            rank.thread = self.thread;
            self.sessions.insert(session_id, *session);
        }
    }

    /// Returns the thread and id of a session that this thread has closed or evicted. That thread must `take_out` it.
    pub fn next_evicted(&mut self) -> Option<(usize, i32)> {
        self.evicted.pop()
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
        let is_too_long = |topic: &TopicKey| matches!(topic, TopicKey::Name(name) if name.len() > TOPIC_NAME_BYTES_MAX);
        let has_long_name = wanted.iter().any(|(topic, _)| is_too_long(topic));
        if !request.is_incremental() {
            if request.session_id != 0 && self.thread_of(request).is_some() {
                self.remove(request.session_id);
            }
            let kind = if request.epoch == FINAL_EPOCH || has_long_name {
                Kind::Sessionless
            } else {
                Kind::Full(request)
            };
            return Ok(Fetch {
                kind,
                wanted: unique(wanted),
            });
        }
        let session_id = request.session_id;
        let session = self.continued(request).map_err(|code| FetchResponse::error(code, 0))?;
        let before = session.partitions.len();
        let fits = !has_long_name && before + wanted.len() <= SESSION_PARTITIONS_MAX + forgotten.len();
        let Some(session) = self.sessions.get_mut(&session_id).filter(|_| fits) else {
            self.remove(session_id);
            return Err(FetchResponse::error(ID_NOT_FOUND, 0));
        };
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
        if session.partitions.is_empty() {
            self.remove(session_id);
            return Ok(Fetch {
                kind: Kind::Sessionless,
                wanted: Vec::new(),
            });
        }
        session.last_used_ms = now_ms;
        let size = session.partitions.len();
        if size != before || now_ms - session.ranked_ms >= RANK_INTERVAL_MS {
            session.ranked_ms = now_ms;
            if !lock(&self.slots).touch(session_id, size, now_ms) {
                self.take_out(session_id);
                return Err(FetchResponse::error(ID_NOT_FOUND, 0));
            }
        }
        let positions = session.active.iter().copied().collect();
        let active = session.active.iter().map(|position| &session.partitions[position]);
        let wanted = active.map(|cached| (cached.topic.clone(), cached.request)).collect();
        session.epoch = next_epoch(session.epoch);
        let epoch = session.epoch;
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
            Kind::Full(request) => {
                let session_id = self.create(request, &fetch.wanted, &read, now_ms);
                respond(session_id, fetch.wanted, read)
            }
            Kind::Incremental {
                session_id,
                epoch,
                positions,
            } => {
                let Some(session) = self.sessions.get_mut(&session_id) else {
                    if lock(&self.slots).ranks.contains_key(&session_id) {
                        // A later request has continued the session on another thread.
                        return FetchResponse::error(INVALID_EPOCH, session_id);
                    }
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
        request: SessionRequest,
        wanted: &[(TopicKey, FetchPartition)],
        read: &[PartitionResponse],
        now_ms: i64,
    ) -> i32 {
        let size = wanted.len();
        let rank = Rank {
            thread: self.thread,
            owner: request.owner,
            is_privileged: request.is_privileged,
            created_ms: now_ms,
            last_used_ms: now_ms,
            size,
        };
        let mut evicted = Vec::new();
        let allocated = lock(&self.slots).allocate(rank, &mut evicted);
        for (thread, session_id) in evicted {
            self.discard(thread, session_id);
        }
        let Some(session_id) = allocated else { return 0 };
        let mut session = FetchSession {
            owner: request.owner,
            epoch: next_epoch(INITIAL_EPOCH),
            uses_topic_ids: request.uses_topic_ids,
            last_used_ms: now_ms,
            partitions: BTreeMap::new(),
            positions: HashMap::with_capacity(size),
            next_position: 0,
            active: BTreeSet::new(),
            view: None,
            parked_at: None,
            ranked_ms: now_ms,
        };
        for ((topic, request), response) in wanted.iter().zip(read) {
            let mut cached = Cached::new(topic.clone(), *request);
            cached.must_respond(response);
            session.put(cached);
        }
        self.sessions.insert(session_id, session);
        session_id
    }

    fn remove(&mut self, session_id: i32) {
        let rank = lock(&self.slots).remove(session_id);
        self.discard(rank.map_or(self.thread, |rank| rank.thread), session_id);
    }

    /// Drops a session that has lost its slot.
    fn discard(&mut self, thread: usize, session_id: i32) {
        if thread == self.thread {
            self.take_out(session_id);
        } else {
            self.evicted.push((thread, session_id));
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
