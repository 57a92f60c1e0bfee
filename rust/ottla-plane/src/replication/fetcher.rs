//! The state machine that replicates from one leader (Kafka: `ReplicaFetcherThread`).
//!
//! A request examines only the partitions that were in the last response, have changed, or have finished backing off.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::BytesMut;
use ottla_log::error::Error;
use ottla_record::wire::WireError;

use super::Throttle;
use super::wire::{self, FetchedPartition, Key, Sender};
use crate::partition::{Changes, EpochEndOffset, FollowerPosition, LeaderOffsets, Partition};
use crate::session::fetch::FetchPartition;

const OFFSET_OUT_OF_RANGE: i16 = 1;
const OFFSET_MOVED_TO_TIERED_STORAGE: i16 = 109;
/// Errors that require a new fetch session: `FETCH_SESSION_ID_NOT_FOUND`, `INVALID_FETCH_SESSION_EPOCH`,
/// `FETCH_SESSION_TOPIC_ID_ERROR`.
const SESSION_ERRORS: [i16; 3] = [70, 71, 106];
/// The initial backoff after an error. It doubles with each consecutive error.
const BACKOFF_MS_MIN: i64 = 10;
/// A throttled partition checks the quota again after this time.
const THROTTLED_MS: i64 = 50;
/// Session id and epoch of a fetch without a session. `nudge` sends such a fetch, with no partitions, to make the
/// leader respond to the previous fetch immediately.
const NO_SESSION: (i32, i32) = (0, -1);

/// Replica fetcher settings, under Kafka's configuration keys.
#[derive(Debug, Clone)]
pub struct FetcherOptions {
    /// This broker's id.
    pub node_id: i32,
    /// `replica.fetch.wait.max.ms`.
    pub max_wait_ms: i32,
    /// `replica.fetch.min.bytes`.
    pub min_bytes: i32,
    /// `replica.fetch.response.max.bytes`.
    pub max_bytes: i32,
    /// `replica.fetch.max.bytes`, per partition.
    pub partition_max_bytes: i32,
    /// `replica.fetch.backoff.ms`: the longest wait after errors.
    pub backoff_ms: i64,
    /// `replica.socket.timeout.ms`: the follower reconnects if the leader does not respond within this time.
    pub socket_timeout_ms: i64,
    /// `follower.replication.throttled.rate`, shared by all fetchers of the broker.
    pub throttle: Arc<Throttle>,
}

impl Default for FetcherOptions {
    fn default() -> Self {
        Self {
            node_id: -1,
            max_wait_ms: 500,
            min_bytes: 1,
            max_bytes: 10 << 20,
            partition_max_bytes: 1 << 20,
            backoff_ms: 1000,
            socket_timeout_ms: 30_000,
            throttle: Arc::default(),
        }
    }
}

impl FetcherOptions {
    /// Applies one broker setting, given as text. Returns `false` if the key is not one of these options.
    ///
    /// # Errors
    /// `InvalidConfig`.
    pub fn set(&mut self, key: &str, value: &str) -> Result<bool, Error> {
        let number = |min: i32| {
            let parsed = value.trim().parse::<i32>().ok().filter(|number| *number >= min);
            parsed.ok_or_else(|| Error::InvalidConfig {
                key: key.to_owned(),
                value: value.to_owned(),
                reason: format!("expected a number of at least {min}"),
            })
        };
        match key {
            "replica.fetch.wait.max.ms" => self.max_wait_ms = number(0)?,
            "replica.fetch.min.bytes" => self.min_bytes = number(0)?,
            "replica.fetch.response.max.bytes" => self.max_bytes = number(0)?,
            "replica.fetch.max.bytes" => self.partition_max_bytes = number(0)?,
            "replica.fetch.backoff.ms" => self.backoff_ms = number(0)?.into(),
            "replica.socket.timeout.ms" => self.socket_timeout_ms = number(1)?.into(),
            _ => return Ok(false),
        }
        Ok(true)
    }
}

/// When to try again after errors.
#[derive(Debug, Default)]
struct Backoff {
    last_ms: i64,
    until_ms: Option<i64>,
}

impl Backoff {
    fn begin(&mut self, max_ms: i64, now_ms: i64) {
        self.last_ms = (self.last_ms * 2).clamp(BACKOFF_MS_MIN, max_ms.max(BACKOFF_MS_MIN));
        self.until_ms = Some(now_ms + self.last_ms);
    }
}

#[derive(Debug)]
struct Followed {
    partition: Arc<Partition>,
    leader_epoch: i32,
    backoff: Backoff,
    /// After the last response, the log still ended below the leader's high watermark.
    is_lagging: bool,
}

impl Followed {
    fn fetch_from(&self, position: FollowerPosition, options: &FetcherOptions) -> FetchPartition {
        FetchPartition {
            partition: self.partition.topic_partition().partition,
            current_leader_epoch: self.leader_epoch,
            fetch_offset: position.fetch_offset,
            last_fetched_epoch: position.last_fetched_epoch,
            log_start_offset: position.log_start_offset,
            max_bytes: options.partition_max_bytes,
            clean_offset: position.clean_offset,
        }
    }
}

/// A request that is waiting for its response.
#[derive(Debug)]
struct InFlight {
    correlation_id: i32,
    /// The request was sent by `nudge`, only to make the leader complete the previous fetch.
    is_nudge: bool,
}

/// Replicates partitions from one leader.
#[derive(Debug)]
pub struct Fetcher {
    options: FetcherOptions,
    partitions: BTreeMap<Key, Followed>,
    /// The fetch session (KIP-227): id and the epoch of the next request.
    session: (i32, i32),
    /// The partition state that the leader has cached in the session, once it has received `unsent`.
    sent: BTreeMap<Key, FetchPartition>,
    /// The keys that were added to, changed in or removed from `sent` since the last request.
    unsent: BTreeSet<Key>,
    changes: Arc<Changes>,
    /// The partitions that the next request must examine, in addition to `changes`.
    due: BTreeSet<Key>,
    /// When each backoff ends. An entry may be obsolete, which costs one needless examination.
    retries: BTreeSet<(i64, Key)>,
    visits: u64,
    in_flight: Vec<InFlight>,
    correlation_id: i32,
    connecting: Backoff,
    /// `max_wait_ms` of the next request, capped so that the request returns before any partition's backoff ends.
    max_wait_ms: i32,
}

impl Fetcher {
    /// Creates a fetcher with no partitions.
    pub fn new(options: FetcherOptions) -> Self {
        Self {
            max_wait_ms: options.max_wait_ms,
            options,
            partitions: BTreeMap::new(),
            session: (0, 0),
            sent: BTreeMap::new(),
            unsent: BTreeSet::new(),
            changes: Arc::default(),
            due: BTreeSet::new(),
            retries: BTreeSet::new(),
            visits: 0,
            in_flight: Vec::new(),
            correlation_id: 0,
            connecting: Backoff::default(),
        }
    }

    /// Adds a partition that this broker follows in `leader_epoch`. The partition is replicated until this broker's
    /// role changes or the log is closed.
    pub fn follow(&mut self, partition: Arc<Partition>, leader_epoch: i32) {
        let key = (partition.topic_id(), partition.topic_partition().partition);
        let is_known =
            |known: &Followed| known.leader_epoch >= leader_epoch && Arc::ptr_eq(&known.partition, &partition);
        if !self.partitions.get(&key).is_some_and(is_known) {
            partition.subscribe(&self.changes);
            self.due.insert(key);
            let followed = Followed {
                partition,
                leader_epoch,
                backoff: Backoff::default(),
                is_lagging: false,
            };
            self.partitions.insert(key, followed);
        }
    }

    /// Returns this broker's id.
    pub fn node_id(&self) -> i32 {
        self.options.node_id
    }

    /// Returns whether a request is in flight.
    pub fn is_waiting(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Returns how many partitions were examined for all requests so far.
    pub fn visits(&self) -> u64 {
        self.visits
    }

    /// Removes the partitions whose role has changed, and returns whether any remain. May block like `next_request`.
    /// No request may be in flight.
    pub fn remove_unfollowed(&mut self, now_ms: i64) -> bool {
        self.examine_due(now_ms);
        !self.partitions.is_empty()
    }

    /// Brings `sent` up to date.
    fn examine_due(&mut self, now_ms: i64) {
        let mut due = std::mem::take(&mut self.due);
        due.extend(self.changes.take().into_values());
        while let Some((until_ms, key)) = self.retries.first().copied()
            && until_ms <= now_ms
        {
            self.retries.pop_first();
            due.insert(key);
        }
        self.visits += due.len() as u64;
        for key in due {
            let wanted = self.examine(key, now_ms);
            let before = match wanted {
                Some(wanted) => self.sent.insert(key, wanted),
                None => self.sent.remove(&key),
            };
            if before != wanted {
                self.unsent.insert(key);
            }
        }
    }

    /// Returns what to fetch from a partition, or `None` if it backs off or is no longer followed.
    fn examine(&mut self, key: Key, now_ms: i64) -> Option<FetchPartition> {
        let followed = self.partitions.get_mut(&key)?;
        let position = position_of(followed);
        if matches!(position, Err(Error::FencedLeaderEpoch { .. } | Error::LogClosed { .. })) {
            followed.partition.unsubscribe(&self.changes);
            self.partitions.remove(&key);
            return None;
        }
        match position {
            _ if followed.backoff.until_ms.is_some_and(|until_ms| until_ms > now_ms) => {}
            _ if followed.is_lagging && self.options.throttle.is_exceeded(key, now_ms) => {
                followed.backoff.until_ms = Some(now_ms + THROTTLED_MS);
            }
            Ok(Some(position)) => {
                followed.backoff.until_ms = None;
                if followed.is_lagging {
                    self.due.insert(key); // other partitions may use up the quota
                }
                return Some(followed.fetch_from(position, &self.options));
            }
            Ok(None) | Err(_) => followed.backoff.begin(self.options.backoff_ms, now_ms),
        }
        self.retries
            .extend(followed.backoff.until_ms.map(|until_ms| (until_ms, key)));
        None
    }

    /// Compares the partitions that the next request would examine with a scan of all partitions. For simulations: no
    /// other thread may change a partition meanwhile.
    ///
    /// # Errors
    /// A description of the first missed change.
    pub fn audit(&self) -> Result<(), String> {
        for (key, followed) in &self.partitions {
            let (partition, until_ms) = (&followed.partition, followed.backoff.until_ms);
            let will_retry = until_ms.is_some_and(|until_ms| self.retries.contains(&(until_ms, *key)));
            if will_retry || self.due.contains(key) || self.changes.contains(partition.id()) {
                continue;
            }
            let position = partition.follower_position(followed.leader_epoch).ok().flatten();
            let (wanted, sent) = (
                position.map(|at| followed.fetch_from(at, &self.options)),
                self.sent.get(key),
            );
            if wanted.is_none() || wanted.as_ref() != sent {
                let named = partition.topic_partition();
                return Err(format!(
                    "the fetcher requests {sent:?} of {named} instead of {wanted:?}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the next request, with its size prefix. On `None`, wait for the response or until `next_deadline_ms`.
    /// `broker_epoch` is this broker's epoch. Blocks only for partitions that this broker has just stopped leading.
    pub fn next_request(&mut self, broker_epoch: i64, now_ms: i64) -> Option<Vec<u8>> {
        if !self.in_flight.is_empty() || self.connecting.until_ms.is_some_and(|until_ms| until_ms > now_ms) {
            return None;
        }
        self.examine_due(now_ms);
        if self.sent.is_empty() {
            return None;
        }
        let retry_ms = self.retries.first().map(|(at_ms, _)| (at_ms - now_ms) as i32);
        self.max_wait_ms = retry_ms.unwrap_or(i32::MAX).min(self.options.max_wait_ms);
        let unsent = std::mem::take(&mut self.unsent);
        let (mut changed, mut forgotten) = (Vec::new(), Vec::new());
        if self.session.1 == 0 {
            changed.extend(self.sent.iter().map(|(key, fetch)| (*key, *fetch)));
        } else {
            for key in unsent {
                match self.sent.get(&key) {
                    Some(fetch) => changed.push((key, *fetch)),
                    None => forgotten.push(key),
                }
            }
        }
        Some(self.write(broker_epoch, self.session, &changed, &forgotten, false))
    }

    fn write(
        &mut self,
        broker_epoch: i64,
        session: (i32, i32),
        wanted: &[(Key, FetchPartition)],
        forgotten: &[Key],
        is_nudge: bool,
    ) -> Vec<u8> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        self.in_flight.push(InFlight {
            correlation_id: self.correlation_id,
            is_nudge,
        });
        let sender = Sender {
            node_id: self.options.node_id,
            broker_epoch,
            max_wait_ms: self.max_wait_ms,
            min_bytes: self.options.min_bytes,
            max_bytes: self.options.max_bytes,
        };
        wire::write_request(sender, self.correlation_id, session, wanted, forgotten)
    }

    /// Returns a request that makes the leader complete the fetch in flight immediately, for use after adding
    /// partitions. Returns `None` if no fetch is in flight or such a request was already sent.
    pub fn nudge(&mut self, broker_epoch: i64) -> Option<Vec<u8>> {
        let is_waiting = self.in_flight.len() == 1;
        is_waiting.then(|| self.write(broker_epoch, NO_SESSION, &[], &[], true))
    }

    /// Returns the earliest time at which `next_request` can return a request, given the current backoffs.
    pub fn next_deadline_ms(&self) -> Option<i64> {
        if !self.in_flight.is_empty() || self.partitions.is_empty() {
            return None;
        }
        let first_ms = if self.sent.is_empty() && self.due.is_empty() {
            self.retries.first()?.0
        } else {
            i64::MIN
        };
        Some(first_ms.max(self.connecting.until_ms.unwrap_or(i64::MIN)))
    }

    /// Resets the session and backs off after the connection was lost or could not be established.
    pub fn on_disconnected(&mut self, now_ms: i64) {
        self.in_flight.clear();
        self.session.1 = 0; // the next request closes the old session, which would otherwise fill the leader's cache
        self.connecting.begin(self.options.backoff_ms, now_ms);
    }

    /// Handles a response, without its size prefix. Blocks until its records are written, and synced if required.
    ///
    /// # Errors
    /// The response is malformed. Close the connection and call `on_disconnected`.
    pub fn on_response(&mut self, frame: BytesMut, now_ms: i64, wall_ms: i64) -> Result<(), WireError> {
        let response = wire::read_response(frame)?;
        self.connecting = Backoff::default();
        let known = self
            .in_flight
            .iter()
            .position(|sent| sent.correlation_id == response.correlation_id);
        let Some(place) = known else { return Ok(()) };
        if self.in_flight.remove(place).is_nudge {
            return Ok(());
        }
        if response.error_code != 0 {
            self.session = (0, 0);
            if !SESSION_ERRORS.contains(&response.error_code) {
                self.connecting.begin(self.options.backoff_ms, now_ms);
            }
            return Ok(());
        }
        self.session = match (response.session_id, self.session.1) {
            (0, _) => (0, 0),
            (session_id, i32::MAX) => (session_id, 1),
            (session_id, epoch) => (session_id, epoch + 1),
        };
        let mut appended: Vec<(Key, LeaderOffsets)> = Vec::new();
        let mut is_all_taken = true;
        for fetched in response.partitions {
            self.due.insert(fetched.key);
            // Skip data that was requested in an older epoch: the partition would reject it.
            let known = self.partitions.get_mut(&fetched.key).zip(self.sent.get(&fetched.key));
            let current = known.filter(|(followed, requested)| requested.current_leader_epoch == followed.leader_epoch);
            let Some((followed, requested)) = current else {
                is_all_taken = false;
                continue;
            };
            let taken = apply_response(followed, requested.fetch_offset, &fetched, wall_ms);
            is_all_taken &= fetched.error_code != 0 || matches!(taken, Ok(Some(_)));
            match taken {
                Ok(offsets) => {
                    followed.backoff = Backoff::default();
                    followed.is_lagging = followed.partition.offsets().log_end_offset < fetched.high_watermark;
                    self.options.throttle.record(fetched.key, fetched.records.len(), now_ms);
                    appended.extend(offsets.map(|offsets| (fetched.key, offsets)));
                }
                Err(_) => followed.backoff.begin(self.options.backoff_ms, now_ms),
            }
        }
        if !(self.settle(&appended) && is_all_taken) {
            // Some offsets were not applied. The leader sends each high watermark only once per fetch session, so start
            // a new session to receive them again.
            self.session.1 = 0;
        }
        Ok(())
    }

    /// Waits for the writes and their syncs, then applies the leader's offsets. Returns `false` if this broker's
    /// role for a partition has changed in the meantime.
    fn settle(&self, appended: &[(Key, LeaderOffsets)]) -> bool {
        let partitions = || {
            appended
                .iter()
                .filter_map(|(key, offsets)| Some((&self.partitions.get(key)?.partition, offsets)))
        };
        // The logs of a directory are written and synced together, so usually only the first of them waits.
        partitions().for_each(|(partition, _)| partition.wait_committable());
        let rejected = partitions().filter(|(partition, offsets)| partition.follow_offsets(**offsets).is_err());
        rejected.count() == 0
    }
}

/// An error after which the partition backs off.
struct PartitionError;

/// Returns the follower's fetch position. First waits for any appends or syncs from before it was a follower.
fn position_of(followed: &Followed) -> Result<Option<FollowerPosition>, Error> {
    let partition = &followed.partition;
    let position = partition.follower_position(followed.leader_epoch)?;
    if position.is_some() {
        return Ok(position);
    }
    partition.wait_committable();
    partition.follower_position(followed.leader_epoch)
}

/// Applies one partition of a fetch response. Returns the leader's offsets, to apply once the records are written.
fn apply_response(
    followed: &Followed,
    fetch_offset: i64,
    fetched: &FetchedPartition,
    wall_ms: i64,
) -> Result<Option<LeaderOffsets>, PartitionError> {
    let Followed {
        partition,
        leader_epoch,
        ..
    } = followed;
    let leader_epoch = *leader_epoch;
    let warn = |error: &Error| {
        let is_new = followed.backoff.last_ms == 0;
        if is_new && !matches!(error, Error::FencedLeaderEpoch { .. } | Error::LogClosed { .. }) {
            let place = partition.topic_partition();
            partition
                .log_dir()
                .warn(&format!("{place} is not being replicated: {error}"));
        }
        PartitionError
    };
    match fetched.error_code {
        0 => {}
        OFFSET_OUT_OF_RANGE if fetched.log_start_offset >= 0 => {
            let ours = partition.offsets();
            let result = if fetched.log_start_offset > ours.log_end_offset {
                partition.truncate_fully_and_start_at(fetched.log_start_offset, leader_epoch, wall_ms)
            } else if fetched.high_watermark < ours.log_end_offset {
                // The leader was elected without having all of this follower's records, so truncate to match it.
                let end = EpochEndOffset {
                    leader_epoch: i32::MAX,
                    end_offset: fetched.high_watermark.max(fetched.log_start_offset),
                };
                partition.truncate_as_follower(end, leader_epoch, wall_ms)
            } else {
                return Err(PartitionError);
            };
            return result.map(|()| None).map_err(|error| warn(&error));
        }
        OFFSET_MOVED_TO_TIERED_STORAGE => {
            partition.request_restart_from_bucket();
            return Err(PartitionError);
        }
        _ => return Err(PartitionError),
    }
    if let Some(diverging) = fetched.diverging {
        let result = partition.truncate_as_follower(diverging, leader_epoch, wall_ms);
        return result.map(|()| None).map_err(|error| warn(&error));
    }
    let mut appended = partition.append_as_follower(&fetched.records, fetch_offset, leader_epoch, wall_ms);
    if let Err(Error::OffsetOutOfRange {
        offset,
        log_start_offset,
        log_end_offset,
        ..
    }) = appended
        && log_start_offset == log_end_offset
    {
        // The leader's log start offset is inside a batch, so restart the empty log at that batch's base offset.
        appended = partition
            .truncate_fully_and_start_at(offset, leader_epoch, wall_ms)
            .and_then(|()| partition.append_as_follower(&fetched.records, offset, leader_epoch, wall_ms));
    }
    let offsets = LeaderOffsets {
        leader_epoch,
        high_watermark: fetched.high_watermark,
        log_start_offset: fetched.log_start_offset,
        compacted_by_all: fetched.compacted_by_all,
    };
    if matches!(appended, Err(Error::NoSpace { .. })) {
        // Apply the leader's log start offset even on a full disk, so that deleting records frees space here too.
        partition.follow_offsets(offsets).map_err(|error| warn(&error))?;
    }
    appended.map_err(|error| warn(&error))?;
    Ok(Some(offsets))
}
