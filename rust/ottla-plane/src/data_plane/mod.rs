//! A broker's connections, partitions and pending responses.
//!
//! Sans-I/O: the runtime that owns the sockets passes received bytes to `on_received`, calls `advance` to handle the
//! requests, and sends `Session::output`. Appends first go to an in-memory write buffer, the log's "tail". `poll`
//! processes the I/O completions from each log directory's writer thread, finishes the responses that waited for those
//! completions, and returns the sessions that have output to send.
//!
//! A broker with several I/O threads has one `DataPlane` for each: see `threads`.

mod acknowledging;
mod agenda;
mod commits;
mod fetch;
pub mod lookups;
pub mod metrics;
mod options;
pub mod permissions;
mod polling;
mod produce;
mod quiet;
pub mod quotas;
mod replication;
pub mod rules;
mod threads;
mod transactions;
pub mod validation;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use bytes::BytesMut;
use ottla_log::config::LogConfig;
use ottla_log::error::Result;
use ottla_log::log_dir::{LogDir, PartitionId};
use ottla_record::clock_shift::ClockShift;
use ottla_record::types::{TopicId, TopicPartition};

use self::agenda::Agenda;
use self::lookups::Lookups;
use self::metrics::Metrics;
pub use self::options::Options;
use self::permissions::Permissions;
use self::quotas::Quotas;
use self::replication::Replication;
use self::rules::ProduceRules;
use self::threads::Threads;
pub use self::threads::Waker;
pub use self::transactions::{RejectedPartition, Unverified};
use self::validation::Validator;
use crate::partition::{Appended, Changes, Partition};
use crate::partition_table::{Entry, PartitionTable};
use crate::session::fetch_session::FetchSessionCache;
use crate::session::header::PRODUCE;
use crate::session::pipeline::{ControlRequest, Session, Slot, Step};

/// Identifies a connection; never reused.
pub type SessionId = u64;

/// The clock readings for one call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Monotonic, for deadlines.
    pub now_ms: i64,
    /// Unix time, for record timestamps.
    pub wall_ms: i64,
    /// Monotonic time in µs from an arbitrary origin. Used only for metrics.
    pub stopwatch_us: u64,
}

/// The data plane's state for one partition.
#[derive(Debug, Default)]
pub struct ServedPartition {
    /// The topic's validation rules for produced records.
    rules: ProduceRules,
    /// Index of the partition's log directory.
    log_dir: usize,
    /// Pending acks=all appends as (append, session id, response slot id), in ascending order of last offset.
    unacknowledged: VecDeque<(Appended, SessionId, u64)>,
    /// Like `unacknowledged`, for producers with acks=1.
    unwritten: VecDeque<(Appended, SessionId, u64)>,
    /// The sessions whose fetch waits for this partition. The value is the partition's index in `ParkedFetch::watched`.
    fetchers: HashMap<SessionId, usize>,
    /// Number of subscribers to changes of the high watermark.
    watchers: u32,
    /// Whether the partition reports to `DataPlane::changes`. Only the first thread needs the changes of all partitions.
    is_subscribed: bool,
}

impl ServedPartition {
    /// Returns the topic's validation rules for produced records.
    pub fn rules(&self) -> &ProduceRules {
        &self.rules
    }

    /// Returns the index of the partition's log directory.
    pub fn log_dir(&self) -> usize {
        self.log_dir
    }

    /// Returns whether a subscriber needs to know of progress. The coordinator of a delegated partition is one of the
    /// subscribers, but needs to know only of failures.
    fn is_watched(&self, partition: &Partition, failed: bool) -> bool {
        self.watchers > u32::from(!failed && partition.interest.is_delegated())
    }

    fn has_waiters(&self) -> bool {
        !(self.fetchers.is_empty() && self.unacknowledged.is_empty() && self.unwritten.is_empty())
    }
}

/// A broker's connections (sessions), partitions and pending requests.
#[derive(Debug)]
pub struct DataPlane {
    options: Options,
    threads: Threads,
    sessions: HashMap<SessionId, Session>,
    next_session_id: SessionId,
    table: PartitionTable<ServedPartition>,
    /// The partitions that have changed since the last call of `collect_changes`.
    changes: Arc<Changes>,
    agenda: Agenda,
    log_dirs: Vec<Arc<LogDir>>,
    /// The number of partitions in each log directory.
    partition_counts: Vec<usize>,
    /// For each log directory, the sessions that wait for free space in the directory's write buffer.
    stalled: Vec<Vec<SessionId>>,
    fetch_sessions: FetchSessionCache,
    permissions: Permissions,
    quotas: Quotas,
    /// Number of quota configuration changes so far.
    quota_generations: u64,
    validator: Validator,
    lookups: Lookups,
    /// (deadline, session id, response slot id) of every pending response.
    deadlines: BTreeSet<(i64, SessionId, u64)>,
    /// Sessions that the runtime must advance and send output for.
    touched: Vec<SessionId>,
    /// Partitions that have a subscriber (see `watch`) and whose high watermark moved.
    moved: BTreeSet<PartitionId>,
    /// Partitions whose log went offline.
    offline: Vec<PartitionId>,
    /// Whether the transactions of older clients are also verified with the coordinator.
    verifies_transactions: bool,
    /// Set if a test has advanced the clock.
    clock_shift: Option<ClockShift>,
    /// Verification requests that have not been passed to the transaction coordinator yet.
    unverified: Vec<Unverified>,
    replication: Replication,
    metrics: Metrics,
}

/// Maximum number of topics and partitions in one request. It is ten times what a broker is likely to host, and low
/// enough that one request does not stall other connections.
const REQUEST_ITEMS_MAX: usize = 100_000;

/// Limits a request's topic names, each counted once for each of its partitions, because that is how often it is hashed.
/// Valid names cannot reach the limit.
fn check_names(named_bytes: usize) -> std::result::Result<(), String> {
    const BYTES_MAX: usize = 32 << 20;
    if named_bytes > BYTES_MAX {
        return Err(format!(
            "a request's topic names times their partitions are {named_bytes} bytes; the limit is {BYTES_MAX}"
        ));
    }
    Ok(())
}

impl DataPlane {
    /// Creates a data plane with no sessions or partitions.
    pub fn new(options: Options, log_dirs: Vec<Arc<LogDir>>, validator: Validator) -> Self {
        Self {
            threads: Threads::new(&[validator.waker()]),
            fetch_sessions: FetchSessionCache::new(options.fetch_session_slots, options.seed),
            replication: Replication::new(options.broker_id, options.replica_lag_time_max_ms),
            options,
            sessions: HashMap::new(),
            next_session_id: 1,
            table: PartitionTable::default(),
            changes: Arc::default(),
            agenda: Agenda::default(),
            partition_counts: vec![0; log_dirs.len()],
            stalled: vec![Vec::new(); log_dirs.len()],
            log_dirs,
            permissions: Permissions::default(),
            quotas: Quotas::default(),
            quota_generations: 0,
            validator,
            lookups: Lookups::default(),
            deadlines: BTreeSet::new(),
            touched: Vec::new(),
            moved: BTreeSet::new(),
            offline: Vec::new(),
            verifies_transactions: true,
            clock_shift: None,
            unverified: Vec::new(),
            metrics: Metrics::default(),
        }
    }

    /// Sets the shift that translates the timestamps of produced records after a test has advanced the broker's clock.
    pub fn set_clock_shift(&mut self, shift: ClockShift) {
        self.clock_shift = (!shift.0.is_empty()).then_some(shift);
    }

    /// Creates the session for an accepted connection.
    pub fn open_session(&mut self) -> SessionId {
        let session_id = self.next_session_id;
        self.open_session_as(session_id);
        session_id
    }

    /// Like `open_session`, with an id that the caller has chosen.
    pub fn open_session_as(&mut self, session_id: SessionId) {
        self.next_session_id = self.next_session_id.max(session_id + 1);
        self.sessions
            .insert(session_id, Session::new(self.options.request_max_bytes));
    }

    /// Removes a session and cancels its pending requests. Returns the reason if the broker closed the connection.
    pub fn close_session(&mut self, session_id: SessionId) -> Option<String> {
        let session = self.sessions.remove(&session_id)?;
        for (slot_id, slot) in session.slots() {
            match slot {
                Slot::Produce(pending) => {
                    self.deadlines.remove(&(pending.deadline_ms, session_id, slot_id));
                }
                Slot::Commit(pending) => {
                    self.deadlines.remove(&(pending.deadline_ms, session_id, slot_id));
                }
                Slot::Fetch(parked) => {
                    self.deadlines.remove(&(parked.deadline_ms, session_id, slot_id));
                    for watched in &parked.watched {
                        if let Some(entry) = self.table.get_mut(watched.partition_id) {
                            entry.attached.fetchers.remove(&session_id);
                        }
                    }
                }
                Slot::Ready(_) | Slot::AwaitingPython | Slot::Validating(_) | Slot::Verifying(_) => {}
            }
        }
        if let Some(until_ms) = session.muted_until_ms {
            self.deadlines.remove(&(until_ms, session_id, 0));
        }
        if session.is_held() {
            for stalled in &mut self.stalled {
                stalled.retain(|id| *id != session_id);
            }
        }
        let reason = session.close_reason().map(str::to_owned);
        self.metrics.rejected_connections += u64::from(reason.is_some());
        reason
    }

    /// Returns the reason if the broker is closing the session.
    pub fn close_reason(&self, session_id: SessionId) -> Option<&str> {
        self.sessions.get(&session_id).and_then(Session::close_reason)
    }

    /// Returns the session with this id.
    pub fn session(&mut self, session_id: SessionId) -> Option<&mut Session> {
        self.sessions.get_mut(&session_id)
    }

    /// Returns the number of sessions.
    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// Returns the counters.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Returns the fetch session cache.
    pub fn fetch_sessions(&self) -> &FetchSessionCache {
        &self.fetch_sessions
    }

    /// Returns the log directories in index order.
    pub fn log_dirs(&self) -> &[Arc<LogDir>] {
        &self.log_dirs
    }

    /// Returns the validation worker pool, so that a simulation can run its jobs one at a time.
    pub fn validator(&self) -> &Validator {
        &self.validator
    }

    /// Buffers received bytes for `advance`.
    pub fn on_received(&mut self, session_id: SessionId, chunk: BytesMut) {
        if let Some(session) = self.sessions.get_mut(&session_id) {
            session.frames().push(chunk);
        }
    }

    /// Completes a session's waiting fetch early, with the available data. Call it when the receive buffer is full.
    /// Otherwise the disconnect of a client that pipelines requests would go unnoticed until the fetch's deadline.
    pub fn complete_fetch_early(&mut self, session_id: SessionId, now: Now) {
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return;
        };
        let has_left = session.input_ended();
        match session.parked() {
            // Wait for the disk read in flight. Otherwise a client that pipelines requests would get only empty
            // responses.
            Some((_, parked)) if parked.has_lookups_in_flight() && !has_left => parked.own_deadline_ms = now.now_ms,
            Some((slot_id, _)) => self.complete_fetch(session_id, slot_id, now),
            None => {}
        }
    }

    /// Completes a follower's waiting fetch if another request is buffered after it. A follower sends such a request
    /// when it has new partitions to fetch.
    fn complete_follower_fetch_early(&mut self, session_id: SessionId, now: Now) {
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return;
        };
        let is_followed = session.frames().has_frame();
        let parked = session
            .parked()
            .filter(|(_, parked)| is_followed && parked.limits.replica_id >= 0);
        if let Some((slot_id, _)) = parked {
            self.complete_fetch(session_id, slot_id, now);
        }
    }

    /// Records that the peer has closed its side of the connection. Call `complete_fetch_early` next: a peer that is
    /// still reading gets the response to its waiting fetch, and otherwise the failed send reveals the disconnect.
    pub fn on_end_of_input(&mut self, session_id: SessionId) {
        if let Some(session) = self.sessions.get_mut(&session_id) {
            session.end_of_input();
        }
    }

    /// Handles up to `requests_max` buffered requests of a session. Requests that Python must handle are appended to
    /// `owed`. Returns `false` if more requests are ready.
    pub fn advance(
        &mut self,
        session_id: SessionId,
        requests_max: usize,
        now: Now,
        owed: &mut Vec<ControlRequest>,
    ) -> bool {
        // The client may already have seen the effects of these messages on another connection.
        self.collect_messages(now);
        self.complete_follower_fetch_early(session_id, now);
        for _ in 0..requests_max {
            let step = self
                .sessions
                .get_mut(&session_id)
                .and_then(|session| session.next_step(now.now_ms));
            match step {
                None => break,
                Some(Step::AwaitingPython(request)) => owed.extend(self.try_commit(session_id, request, true, now)),
                Some(Step::Responded { api_key }) => *self.metrics.responded.entry(api_key).or_default() += 1,
                Some(Step::Native(request)) if request.api_key == PRODUCE => self.on_produce(session_id, request, now),
                Some(Step::Native(request)) => {
                    self.on_fetch(session_id, request, now);
                    self.complete_follower_fetch_early(session_id, now);
                }
            }
        }
        owed.extend(self.take_query(session_id));
        !self.sessions.get(&session_id).is_some_and(Session::can_step)
    }
}

/// Partition management.
impl DataPlane {
    /// Allocates a partition id. `serve` makes the partition available to clients.
    pub fn next_partition_id(&mut self) -> PartitionId {
        self.table.next_id()
    }

    /// Serves a partition that was opened with an id from `next_partition_id`.
    pub fn serve(&mut self, partition: Arc<Partition>, log_dir: usize, rules: ProduceRules) {
        let (id, topic_partition) = (partition.id(), partition.topic_partition().clone());
        let topic_id = partition.topic_id();
        let is_subscribed = self.threads.is_first();
        if is_subscribed {
            partition.subscribe(&self.changes);
            self.agenda.on_changed(id);
        }
        self.partition_counts[log_dir] += 1;
        let attached = ServedPartition {
            rules,
            log_dir,
            is_subscribed,
            ..ServedPartition::default()
        };
        self.table.insert(
            id,
            Entry {
                partition,
                topic_partition,
                topic_id,
                attached,
            },
        );
    }

    /// Stops serving a partition and fails its pending requests. The caller closes or deletes the partition.
    pub fn stop_serving(&mut self, id: PartitionId, now: Now) -> Option<Arc<Partition>> {
        let entry = self.table.get(id)?;
        let partition = Arc::clone(&entry.partition);
        self.partition_counts[entry.attached.log_dir] -= 1;
        partition.unsubscribe(&self.changes);
        self.agenda.remove(id);
        self.activate(id, now);
        let fetchers = self.take_fetchers(id);
        self.abandon(id, now);
        self.replication.remove(id);
        self.table.remove(id);
        for (session_id, slot_id) in fetchers {
            self.complete_fetch(session_id, slot_id, now);
        }
        Some(partition)
    }

    /// Sets the partitions that this broker leads but could not open. Requests for them get `KAFKA_STORAGE_ERROR`.
    pub fn set_unavailable(&mut self, partitions: impl IntoIterator<Item = (TopicPartition, TopicId)>) {
        self.table.set_unavailable(partitions);
    }

    /// Sets a topic's partition count in the cluster (0 if deleted), so that clients are redirected to the leaders.
    pub fn set_partition_count(&mut self, topic: &str, id: TopicId, count: i32) {
        self.table.set_partition_count(topic, id, count);
        if count == 0 {
            self.metrics.topics.remove(topic);
        }
    }

    /// Handles the end of a `LogMove`, whether it succeeded or failed.
    pub fn on_moved(&mut self, id: PartitionId, now: Now) {
        let Some(entry) = self.table.get_mut(id) else { return };
        let holder = self
            .log_dirs
            .iter()
            .position(|dir| Arc::ptr_eq(dir, entry.partition.log_dir()));
        self.partition_counts[entry.attached.log_dir] -= 1;
        entry.attached.log_dir = holder.unwrap_or(entry.attached.log_dir);
        self.partition_counts[entry.attached.log_dir] += 1;
        self.on_progress(id, true, now);
    }

    /// Returns a topic's name, in the allocation that its partitions share.
    pub fn shared_name(&self, topic: &str) -> Arc<str> {
        self.table.shared_name(topic)
    }

    /// Finds a partition by topic name and index.
    pub fn find(&self, topic: &str, partition: i32) -> Option<(PartitionId, &Entry<ServedPartition>)> {
        let id = self.table.find(topic, partition)?;
        Some((id, self.table.get(id)?))
    }

    /// Returns all partitions.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, &Entry<ServedPartition>)> {
        self.table.iter()
    }

    /// Returns the number of partitions in a log directory.
    pub fn partition_count(&self, log_dir: usize) -> usize {
        self.partition_counts[log_dir]
    }

    /// Returns the partition with this id.
    pub fn entry(&self, id: PartitionId) -> Option<&Entry<ServedPartition>> {
        self.table.get(id)
    }

    /// Applies a topic's changed settings.
    pub fn configure(&mut self, id: PartitionId, log_config: LogConfig, rules: ProduceRules) {
        if let Some(entry) = self.table.get_mut(id) {
            entry.partition.configure(log_config);
            entry.attached.rules = rules;
        }
    }

    /// Makes this broker the partition's leader in `leader_epoch`, and completes its parked fetches.
    pub fn set_leadership(&mut self, id: PartitionId, leader_epoch: i32, now: Now) -> Result<()> {
        if let Some(entry) = self.table.get(id) {
            entry.partition.set_leadership(leader_epoch)?;
            self.on_progress(id, true, now);
        }
        Ok(())
    }

    /// Adds or removes a watcher. While a partition has one, `take_moved` reports changes of its high watermark.
    pub fn watch(&mut self, id: PartitionId, is_watched: bool) {
        if let Some(entry) = self.table.get_mut(id) {
            let watchers = &mut entry.attached.watchers;
            *watchers = if is_watched {
                *watchers + 1
            } else {
                watchers.saturating_sub(1)
            };
        }
    }
}
