//! All connections of a broker, its partitions, and the replies that wait for them.
//!
//! Sans-I/O: who owns the sockets feeds bytes in (`on_received`), lets requests be handled (`advance`) and sends
//! `Session::output`. Appends go into the partitions' tails; `poll` takes in what the log directories' writers completed,
//! makes the replies that waited for it ready, and names the sessions concerned, so that whoever polled sends at once.

mod acknowledging;
mod fetch;
pub mod lookups;
pub mod metrics;
mod options;
pub mod permissions;
mod polling;
mod produce;
pub mod quotas;
mod replication;
pub mod rules;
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

use self::lookups::Lookups;
use self::metrics::Metrics;
pub use self::options::Options;
use self::permissions::Permissions;
use self::quotas::Quotas;
use self::replication::Replication;
use self::rules::ProduceRules;
pub use self::transactions::{Refused, Unverified};
use self::validation::Validator;
use crate::partition::{Appended, Partition};
use crate::partition_table::{Entry, PartitionTable};
use crate::session::fetch_session::FetchSessionCache;
use crate::session::header::PRODUCE;
use crate::session::pipeline::{ControlRequest, Session, Slot, Step};

/// Names a connection; never reused.
pub type SessionId = u64;

/// The clocks at a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Monotonic, for deadlines.
    pub now_ms: i64,
    /// Unix time, for records.
    pub wall_ms: i64,
    /// Monotonic in µs from any start, for measuring only: nothing is decided by it.
    pub stopwatch_us: u64,
}

/// What the data plane keeps of each partition.
#[derive(Debug, Default)]
pub struct ServedPartition {
    /// What its topic's configuration says of produced records.
    rules: ProduceRules,
    /// Index of its log directory.
    log_dir: usize,
    /// Appends not yet acknowledged, by rising last offset: (append, session, slot).
    unacknowledged: VecDeque<(Appended, SessionId, u64)>,
    /// As `unacknowledged`, of producers that wait for this broker alone (acks=1).
    unwritten: VecDeque<(Appended, SessionId, u64)>,
    /// Sessions with a parked fetch, each with the index in its `ParkedFetch::watched`.
    fetchers: HashMap<SessionId, usize>,
    /// How many want to know when the high watermark moves.
    watchers: u32,
}

impl ServedPartition {
    /// What its topic's configuration says of produced records.
    pub fn rules(&self) -> &ProduceRules {
        &self.rules
    }

    /// Index of its log directory.
    pub fn log_dir(&self) -> usize {
        self.log_dir
    }
}

/// Sessions, partitions and waiters.
#[derive(Debug)]
pub struct DataPlane {
    options: Options,
    sessions: HashMap<SessionId, Session>,
    next_session_id: SessionId,
    table: PartitionTable<ServedPartition>,
    log_dirs: Vec<Arc<LogDir>>,
    /// Sessions that wait for room in each log directory's tail.
    stalled: Vec<Vec<SessionId>>,
    fetch_sessions: FetchSessionCache,
    permissions: Permissions,
    quotas: Quotas,
    /// How often quotas have changed.
    quota_generations: u64,
    validator: Validator,
    lookups: Lookups,
    /// (deadline, session, slot) of every waiting reply.
    deadlines: BTreeSet<(i64, SessionId, u64)>,
    /// Sessions that somebody must advance and send for.
    touched: Vec<SessionId>,
    /// Watched partitions whose high watermark moved.
    moved: BTreeSet<PartitionId>,
    /// Partitions whose log went offline.
    offline: Vec<PartitionId>,
    /// The coordinator is asked about transactions of older clients, too.
    verifies_transactions: bool,
    /// Set if a test has advanced the clock.
    clock_shift: Option<ClockShift>,
    /// Requests that wait for the transaction coordinator and that nobody has taken to it yet.
    unverified: Vec<Unverified>,
    replication: Replication,
    metrics: Metrics,
}

/// Topics and partitions that one request may name: ten times what a broker is likely to hold, and no more than can be
/// answered while others wait.
const REQUEST_ITEMS_MAX: usize = 100_000;

impl DataPlane {
    /// No sessions, no partitions.
    pub fn new(options: Options, log_dirs: Vec<Arc<LogDir>>, validator: Validator) -> Self {
        Self {
            fetch_sessions: FetchSessionCache::new(options.fetch_session_slots, options.seed),
            replication: Replication::new(options.broker_id, options.replica_lag_time_max_ms),
            options,
            sessions: HashMap::new(),
            next_session_id: 1,
            table: PartitionTable::default(),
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

    /// Translate the timestamps of produced records to a clock that a test has advanced.
    pub fn set_clock_shift(&mut self, shift: ClockShift) {
        self.clock_shift = (!shift.0.is_empty()).then_some(shift);
    }

    /// A connection was accepted.
    pub fn open_session(&mut self) -> SessionId {
        let session_id = self.next_session_id;
        self.next_session_id += 1;
        self.sessions
            .insert(session_id, Session::new(self.options.request_max_bytes));
        session_id
    }

    /// A connection is gone: everything it waited for is released. Returns why it was closed from this side, if it was.
    pub fn close_session(&mut self, session_id: SessionId) -> Option<String> {
        let session = self.sessions.remove(&session_id)?;
        for (slot_id, slot) in session.slots() {
            match slot {
                Slot::Produce(pending) => {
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
        self.metrics.refused_connections += u64::from(reason.is_some());
        reason
    }

    /// Why a session is to be closed from this side, if it is.
    pub fn close_reason(&self, session_id: SessionId) -> Option<&str> {
        self.sessions.get(&session_id).and_then(Session::close_reason)
    }

    /// A session by its id.
    pub fn session(&mut self, session_id: SessionId) -> Option<&mut Session> {
        self.sessions.get_mut(&session_id)
    }

    /// How many sessions there are.
    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// What was counted so far.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The fetch sessions.
    pub fn fetch_sessions(&self) -> &FetchSessionCache {
        &self.fetch_sessions
    }

    /// The log directories, in the order of their indexes.
    pub fn log_dirs(&self) -> &[Arc<LogDir>] {
        &self.log_dirs
    }

    /// The worker of deep checks; a simulation steps it.
    pub fn validator(&self) -> &Validator {
        &self.validator
    }

    /// Bytes arrived; `advance` handles them.
    pub fn on_received(&mut self, session_id: SessionId, chunk: BytesMut) {
        if let Some(session) = self.sessions.get_mut(&session_id) {
            session.frames().push(chunk);
        }
    }

    /// A session has so many bytes behind a request that nothing more is received: if that is a fetch that waits for
    /// records, answer it with what there is. Otherwise the end of a client that sends without waiting for answers could
    /// not be seen before the wait is over.
    pub fn hurry(&mut self, session_id: SessionId, now: Now) {
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return;
        };
        let has_left = session.input_ended();
        match session.parked() {
            // Its records are on their way from the disk: without them, such a client would get only empty answers.
            Some((_, parked)) if parked.is_looking() && !has_left => parked.own_deadline_ms = now.now_ms,
            Some((slot_id, _)) => self.complete_fetch(session_id, slot_id, now),
            None => {}
        }
    }

    /// A follower that sends another request behind a fetch that waits has new partitions to ask for.
    fn hurry_follower(&mut self, session_id: SessionId, now: Now) {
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

    /// The peer of a session sent its last byte. `hurry` is to follow: a fetch that waits is answered with what there is,
    /// as the peer may still listen; if it is gone, that is noticed by it.
    pub fn on_end_of_input(&mut self, session_id: SessionId) {
        if let Some(session) = self.sessions.get_mut(&session_id) {
            session.end_of_input();
        }
    }

    /// Handle what is buffered of a session, at most `requests_max` requests; requests that Python owes are appended to
    /// `owed`. Returns false if more could be handled at once.
    pub fn advance(
        &mut self,
        session_id: SessionId,
        requests_max: usize,
        now: Now,
        owed: &mut Vec<ControlRequest>,
    ) -> bool {
        self.hurry_follower(session_id, now);
        for _ in 0..requests_max {
            let step = self
                .sessions
                .get_mut(&session_id)
                .and_then(|session| session.next_step(now.now_ms));
            match step {
                None => break,
                Some(Step::AwaitingPython(request)) => owed.push(request),
                Some(Step::Answered { api_key }) => *self.metrics.answered.entry(api_key).or_default() += 1,
                Some(Step::Native(request)) if request.api_key == PRODUCE => self.on_produce(session_id, request, now),
                Some(Step::Native(request)) => {
                    self.on_fetch(session_id, request, now);
                    self.hurry_follower(session_id, now);
                }
            }
        }
        owed.extend(self.take_question(session_id));
        !self.sessions.get(&session_id).is_some_and(Session::can_step)
    }
}

/// Partitions.
impl DataPlane {
    /// An id for the next partition; `serve` makes it known to clients.
    pub fn next_partition_id(&mut self) -> PartitionId {
        self.table.next_id()
    }

    /// Serve a partition that was opened under an id from `next_partition_id`.
    pub fn serve(&mut self, partition: Arc<Partition>, log_dir: usize, rules: ProduceRules) {
        let (id, topic_partition) = (partition.id(), partition.topic_partition().clone());
        let topic_id = partition.topic_id();
        let attached = ServedPartition {
            rules,
            log_dir,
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

    /// Stop serving a partition: whatever waits for it is answered with an error. The caller closes or deletes it.
    pub fn stop_serving(&mut self, id: PartitionId, now: Now) -> Option<Arc<Partition>> {
        let partition = Arc::clone(&self.table.get(id)?.partition);
        let fetchers = self.take_fetchers(id);
        self.abandon(id, now);
        self.replication.forget(id);
        self.table.remove(id);
        for (session_id, slot_id) in fetchers {
            self.complete_fetch(session_id, slot_id, now);
        }
        Some(partition)
    }

    /// Name all partitions that are led here and whose logs could not be opened: requests for them are answered so.
    pub fn set_unavailable(&mut self, partitions: impl IntoIterator<Item = (TopicPartition, TopicId)>) {
        self.table.set_unavailable(partitions);
    }

    /// Note how many partitions a topic has in the cluster (0: it is deleted), so that clients look for their leaders.
    pub fn set_partition_count(&mut self, topic: &str, id: TopicId, count: i32) {
        self.table.set_partition_count(topic, id, count);
    }

    /// A `LogMove` has ended, well or not.
    pub fn on_moved(&mut self, id: PartitionId, now: Now) {
        let Some(entry) = self.table.get_mut(id) else { return };
        let holder = self
            .log_dirs
            .iter()
            .position(|dir| Arc::ptr_eq(dir, entry.partition.log_dir()));
        entry.attached.log_dir = holder.unwrap_or(entry.attached.log_dir);
        self.on_progress(id, true, now);
    }

    /// The partition of a name.
    pub fn find(&self, topic: &str, partition: i32) -> Option<(PartitionId, &Entry<ServedPartition>)> {
        let id = self.table.find(topic, partition)?;
        Some((id, self.table.get(id)?))
    }

    /// All partitions.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, &Entry<ServedPartition>)> {
        self.table.iter()
    }

    /// How many partitions a log directory holds.
    pub fn partition_count(&self, log_dir: usize) -> usize {
        self.table
            .iter()
            .filter(|(_, entry)| entry.attached.log_dir == log_dir)
            .count()
    }

    /// A partition by its id.
    pub fn entry(&self, id: PartitionId) -> Option<&Entry<ServedPartition>> {
        self.table.get(id)
    }

    /// Take a topic's changed settings.
    pub fn configure(&mut self, id: PartitionId, log_config: LogConfig, rules: ProduceRules) {
        if let Some(entry) = self.table.get_mut(id) {
            entry.partition.configure(log_config);
            entry.attached.rules = rules;
        }
    }

    /// Lead a partition in `leader_epoch`: fetches that wait are answered anew.
    pub fn set_leadership(&mut self, id: PartitionId, leader_epoch: i32, now: Now) -> Result<()> {
        if let Some(entry) = self.table.get(id) {
            entry.partition.set_leadership(leader_epoch)?;
            self.on_progress(id, true, now);
        }
        Ok(())
    }

    /// Note the high watermark's moves of a partition for `take_moved`, until everybody who asked for it has taken it back.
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
