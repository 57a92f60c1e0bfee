//! Replicated partitions: roles, follower progress, and ISR changes to propose to the controller.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;

use ottla_log::error::Result;
use ottla_log::log_dir::PartitionId;
use ottla_record::types::TopicPartition;

use super::{DataPlane, Now, Waker};
use crate::partition::{BrokerEpochs, FollowerFetch, FollowerRole, IsrChange, LeaderContext, LeaderRole, Silence};
use crate::replication::Throttle;
use crate::session::fetch::{FetchPartition, PartitionResponse};
use crate::session::fetch_session::Fetch;
use crate::session::waiting::FetchLimits;

/// The lowest throughput at which a follower stays in sync with Kafka's defaults: a 10 MiB response in 30 seconds.
const SLOW_LINK_BYTES_PER_MS: usize = 350;

/// The data plane's state for replicated partitions that this broker leads.
pub(super) struct Replication {
    context: LeaderContext,
    /// Partitions that this broker leads and that have followers.
    led: BTreeSet<PartitionId>,
    /// The partitions in `led` that have an ISR change to propose.
    changing: BTreeSet<PartitionId>,
    /// When each registered broker last fetched as a follower, in monotonic ms: see `Silence`.
    last_fetch_ms: BTreeMap<i32, i64>,
    /// Called when `take_isr_changes` has changes to return.
    waker: Option<Waker>,
    /// Brokers by rack, for redirecting consumers to the nearest replica.
    racks: Vec<(String, Vec<i32>)>,
    /// The number of changes of `racks`.
    pub racks_version: u64,
    /// `leader.replication.throttled.rate`.
    throttle: Arc<Throttle>,
}

impl fmt::Debug for Replication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replication")
            .field("led", &self.led.len())
            .field("changing", &self.changing)
            .finish_non_exhaustive()
    }
}

impl Replication {
    pub fn new(node_id: i32, lag_time_max_ms: i64) -> Self {
        Self {
            context: LeaderContext {
                node_id,
                lag_time_max_ms,
                broker_epochs: Arc::new(BrokerEpochs::default()),
            },
            led: BTreeSet::new(),
            changing: BTreeSet::new(),
            last_fetch_ms: BTreeMap::new(),
            waker: None,
            racks: Vec::new(),
            racks_version: 0,
            throttle: Arc::default(),
        }
    }

    /// Creates the state of another thread.
    pub fn share(&self) -> Self {
        Self {
            context: self.context.clone(),
            throttle: Arc::clone(&self.throttle),
            ..Self::new(self.context.node_id, self.context.lag_time_max_ms)
        }
    }

    fn record_change(&mut self, id: PartitionId) {
        if self.changing.insert(id)
            && let Some(waker) = &self.waker
        {
            waker();
        }
    }

    /// Returns a rack's index in `racks`, or `None` if the rack is unknown or contains this broker. Consumers in such a
    /// rack read from the leader.
    pub fn rack(&self, name: &str) -> Option<usize> {
        let place = self.racks.iter().position(|(rack, _)| rack == name)?;
        let is_own = self.racks[place].1.contains(&self.context.node_id);
        (!is_own).then_some(place)
    }

    /// Returns the brokers of a rack.
    pub fn brokers_of(&self, rack: usize) -> &[i32] {
        self.racks.get(rack).map_or(&[], |(_, brokers)| brokers)
    }

    /// Returns whether this broker leads the partition, and it has followers.
    pub fn is_led(&self, id: PartitionId) -> bool {
        self.led.contains(&id)
    }

    pub fn remove(&mut self, id: PartitionId) {
        self.led.remove(&id);
        self.changing.remove(&id);
    }
}

impl DataPlane {
    /// Sets the callback that runs when `take_isr_changes` has changes to return.
    pub fn wake_for_isr_changes(&mut self, waker: Waker) {
        self.replication.waker = Some(waker);
    }

    /// Sets the epochs of all registered brokers, including this one; -1 for a broker that may not join an ISR now.
    pub fn set_broker_epochs(&mut self, epochs: HashMap<i32, i64>) {
        self.replication.context.broker_epochs.set(epochs);
    }

    /// Sets each broker's rack for follower fetching (KIP-392). With an empty map, consumers read from the leader.
    pub fn set_racks(&mut self, racks: HashMap<i32, String>) {
        let mut by_rack: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        for (node_id, rack) in racks {
            by_rack.entry(rack).or_default().push(node_id);
        }
        for brokers in by_rack.values_mut() {
            brokers.sort_unstable();
        }
        let racks: Vec<_> = by_rack.into_iter().collect();
        self.replication.racks_version += u64::from(racks != self.replication.racks);
        self.replication.racks = racks;
    }

    /// Returns `node.id`.
    pub fn broker_id(&self) -> i32 {
        self.options.broker_id
    }

    /// Returns the epochs of the registered brokers, for callers that send requests on behalf of this broker.
    pub fn broker_epochs(&self) -> &Arc<BrokerEpochs> {
        &self.replication.context.broker_epochs
    }

    /// Makes this broker a partition's leader, as decided by the controller.
    ///
    /// # Errors
    /// See `Partition::lead`.
    pub fn lead(&mut self, id: PartitionId, role: LeaderRole<'_>, now: Now) -> Result<()> {
        let Some(entry) = self.table.get(id) else { return Ok(()) };
        let was_leading = entry.partition.leader() == (self.options.broker_id, role.leader_epoch);
        let progress = entry.partition.lead(role, &self.replication.context, now.now_ms)?;
        if entry.partition.followers().is_empty() {
            self.replication.remove(id);
        } else {
            self.replication.led.insert(id);
        }
        if !was_leading || progress.high_watermark_moved || progress.appends_failed {
            self.on_progress(id, !was_leading || progress.appends_failed, now);
        }
        Ok(())
    }

    /// Makes this broker a partition's follower, as decided by the controller. Pending appends fail with
    /// `NOT_LEADER_OR_FOLLOWER`, and waiting fetches complete.
    ///
    /// # Errors
    /// See `Partition::follow`.
    pub fn follow(&mut self, id: PartitionId, role: FollowerRole, now: Now) -> Result<()> {
        // First acknowledge the appends that are already committed.
        self.acknowledge(id, true, now);
        let Some(entry) = self.table.get(id) else { return Ok(()) };
        if entry.partition.follow(role)? {
            self.replication.remove(id);
            self.abandon(id, now);
            self.on_progress(id, true, now);
        }
        Ok(())
    }

    /// Returns the ISR changes to propose to the controller. Each is returned only once.
    pub fn take_isr_changes(&mut self) -> Vec<(TopicPartition, IsrChange)> {
        let changing = std::mem::take(&mut self.replication.changing).into_iter();
        let changes = changing.filter_map(|id| {
            let entry = self.table.get(id)?;
            Some((entry.topic_partition.clone(), entry.partition.take_isr_change()?))
        });
        changes.collect()
    }

    /// Credits followers with the fetches that another thread has served, for `check_in_sync`. Apply no completion
    /// between the two calls: a follower would seem to lag since the last fetch that read the partition.
    pub fn collect_heartbeats(&mut self, other: &mut Self, now: Now) {
        other.collect_changes(now);
        for (node_id, at_ms) in &other.replication.last_fetch_ms {
            let known_ms = self.replication.last_fetch_ms.entry(*node_id).or_insert(*at_ms);
            *known_ms = (*known_ms).max(*at_ms);
        }
    }

    /// Checks for followers that have lagged too long or stopped fetching. Call it about once per second.
    /// Returns whether a high watermark has moved.
    ///
    /// Only partitions that have changed or have a lagging follower are visited.
    pub fn check_in_sync(&mut self, now: Now) -> bool {
        self.update_agenda(now);
        self.metrics.periodic_partition_visits += self.agenda.in_sync_checks.len() as u64;
        let silence = Silence {
            since_ms: now.now_ms - self.options.replica_fetch_wait_max_ms - self.options.broker_session_timeout_ms,
            last_fetch_ms: &self.replication.last_fetch_ms,
        };
        let mut changed = Vec::new();
        self.agenda.in_sync_checks.retain(|id| {
            let Some(entry) = self.table.get(*id) else { return false };
            let (progress, is_changing) = entry.partition.check_in_sync(silence, now.now_ms);
            if is_changing || progress.high_watermark_moved {
                changed.push((*id, progress, is_changing));
            }
            entry.partition.has_lagging_followers()
        });
        let mut has_moved = false;
        for (id, progress, is_changing) in changed {
            if is_changing {
                self.replication.record_change(id);
            }
            if progress.high_watermark_moved {
                self.on_progress(id, progress.appends_failed, now);
                has_moved = true;
            }
        }
        has_moved
    }

    /// Returns the quota for data that this broker sends to followers.
    pub fn leader_throttle(&self) -> &Throttle {
        &self.replication.throttle
    }

    /// Returns whether a follower is throttled on a partition: it is out of sync, and the quota is exceeded.
    pub(super) fn is_throttled(&self, id: PartitionId, replica_id: i32, now: Now) -> bool {
        let throttle = &self.replication.throttle;
        replica_id >= 0
            && throttle.is_on()
            && self.table.get(id).is_some_and(|entry| {
                throttle.is_exceeded((entry.topic_id, entry.topic_partition.partition), now.now_ms)
                    && entry
                        .partition
                        .followers()
                        .iter()
                        .any(|follower| follower.node_id == replica_id && !follower.is_in_isr)
            })
    }

    /// Charges a response to the replication quota. Also adds the response's estimated transfer time to the follower's
    /// last fetch time, so that a follower on a slow network is not mistaken for one that has stopped fetching.
    pub(super) fn record_replicated(&mut self, fetch: &Fetch, read: &[PartitionResponse], replica_id: i32, now: Now) {
        if let Some(last_fetch_ms) = self.replication.last_fetch_ms.get_mut(&replica_id) {
            let bytes: usize = read.iter().map(PartitionResponse::records_bytes).sum();
            *last_fetch_ms += (bytes / SLOW_LINK_BYTES_PER_MS) as i64;
        }
        let throttle = &self.replication.throttle;
        if replica_id < 0 || !throttle.is_on() {
            return;
        }
        for ((topic, wanted), response) in fetch.wanted.iter().zip(read) {
            if let Some(entry) = self
                .table
                .resolve(topic, wanted.partition)
                .ok()
                .and_then(|id| self.table.get(id))
            {
                throttle.record((entry.topic_id, wanted.partition), response.records_bytes(), now.now_ms);
            }
        }
    }

    /// Records a follower's progress: it has every record before its fetch offsets.
    pub(super) fn on_follower_fetch(&mut self, fetch: &Fetch, limits: FetchLimits, now: Now) {
        if self.replication.context.broker_epochs.get(limits.replica_id) >= 0 {
            self.replication.last_fetch_ms.insert(limits.replica_id, now.now_ms);
        }
        for (topic, wanted) in &fetch.wanted {
            let Ok(id) = self.table.resolve(topic, wanted.partition) else {
                continue;
            };
            let Some(entry) = self.table.get(id) else { continue };
            let of_follower = follower_fetch(wanted, limits);
            // Errors are reported later, when the records are read.
            let Ok((progress, is_changing)) = entry.partition.on_follower_fetch(of_follower, now.now_ms) else {
                continue;
            };
            if is_changing {
                self.replication.record_change(id);
            }
            if progress.high_watermark_moved || progress.appends_failed {
                self.on_progress(id, progress.appends_failed, now);
            }
        }
    }
}

/// Returns the progress that a follower reports for one partition of its fetch.
pub(super) fn follower_fetch(wanted: &FetchPartition, limits: FetchLimits) -> FollowerFetch {
    FollowerFetch {
        node_id: limits.replica_id,
        broker_epoch: limits.replica_epoch,
        log_start_offset: wanted.log_start_offset,
        fetch_offset: wanted.fetch_offset,
        last_fetched_epoch: wanted.last_fetched_epoch,
        current_leader_epoch: wanted.current_leader_epoch,
        clean_offset: wanted.clean_offset,
    }
}
