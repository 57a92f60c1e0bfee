//! Partitions with other replicas: roles, what followers have, and changes of the ISR for the controller.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;

use ottla_log::error::Result;
use ottla_log::log_dir::PartitionId;
use ottla_record::types::TopicPartition;

use super::{DataPlane, Now};
use crate::partition::{BrokerEpochs, FollowerFetch, FollowerRole, IsrChange, LeaderContext, LeaderRole, Silence};
use crate::replication::Throttle;
use crate::session::fetch::PartitionResponse;
use crate::session::fetch_session::Fetch;
use crate::session::waiting::FetchLimits;

/// The slowest link that keeps a follower in sync by Kafka's defaults: a response of 10 MiB in 30 seconds.
const SLOW_LINK_BYTES_A_MS: usize = 350;

/// Called when there is something for `take_isr_changes`.
type Waker = Arc<dyn Fn() + Send + Sync>;

/// What the data plane keeps for partitions that it leads and others follow.
pub(super) struct Replication {
    context: LeaderContext,
    /// Partitions that are led here and have followers.
    led: BTreeSet<PartitionId>,
    /// Those of them whose ISR should change.
    changing: BTreeSet<PartitionId>,
    /// When each registered broker last fetched as a follower, in monotonic ms: see `Silence`.
    last_fetch_ms: BTreeMap<i32, i64>,
    waker: Option<Waker>,
    /// Brokers by rack, where consumers are sent to the nearest replica.
    racks: Vec<(String, Vec<i32>)>,
    /// `leader.replication.throttled.rate`.
    throttle: Throttle,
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
            throttle: Throttle::default(),
        }
    }

    fn note_change(&mut self, id: PartitionId) {
        if self.changing.insert(id)
            && let Some(waker) = &self.waker
        {
            waker();
        }
    }

    /// The place of a rack among those that are known; None: consumers there read from the leader.
    pub fn rack(&self, name: &str) -> Option<usize> {
        let place = self.racks.iter().position(|(rack, _)| rack == name)?;
        let is_own = self.racks[place].1.contains(&self.context.node_id);
        (!is_own).then_some(place)
    }

    /// The brokers of a rack.
    pub fn brokers_of(&self, rack: usize) -> &[i32] {
        self.racks.get(rack).map_or(&[], |(_, brokers)| brokers)
    }

    pub fn forget(&mut self, id: PartitionId) {
        self.led.remove(&id);
        self.changing.remove(&id);
    }
}

impl DataPlane {
    /// Have `waker` called when there is something for `take_isr_changes`.
    pub fn wake_for_isr_changes(&mut self, waker: Waker) {
        self.replication.waker = Some(waker);
    }

    /// The epochs in which all brokers are registered, this one included; -1 for one that may not join an ISR now.
    pub fn set_broker_epochs(&mut self, epochs: HashMap<i32, i64>) {
        self.replication.context.broker_epochs.set(epochs);
    }

    /// Send consumers to a replica in their rack (KIP-392): the rack of each broker. Empty: they read from the leader.
    pub fn set_racks(&mut self, racks: HashMap<i32, String>) {
        let mut by_rack: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        for (node_id, rack) in racks {
            by_rack.entry(rack).or_default().push(node_id);
        }
        self.replication.racks = by_rack.into_iter().collect();
    }

    /// `node.id`.
    pub fn broker_id(&self) -> i32 {
        self.options.broker_id
    }

    /// The registered brokers, for who asks in this broker's name.
    pub fn broker_epochs(&self) -> &Arc<BrokerEpochs> {
        &self.replication.context.broker_epochs
    }

    /// Lead a partition, by the controller's word.
    ///
    /// # Errors
    /// As `Partition::lead`.
    pub fn lead(&mut self, id: PartitionId, role: LeaderRole<'_>, now: Now) -> Result<()> {
        let Some(entry) = self.table.get(id) else { return Ok(()) };
        let was_leading = entry.partition.leader() == (self.options.broker_id, role.leader_epoch);
        let progress = entry.partition.lead(role, &self.replication.context, now.now_ms)?;
        if entry.partition.followers().is_empty() {
            self.replication.forget(id);
        } else {
            self.replication.led.insert(id);
        }
        if !was_leading || progress.high_watermark_moved || progress.appends_failed {
            self.on_progress(id, !was_leading || progress.appends_failed, now);
        }
        Ok(())
    }

    /// Follow another broker, by the controller's word: whoever waits for the partition is told that it is led elsewhere.
    ///
    /// # Errors
    /// As `Partition::follow`.
    pub fn follow(&mut self, id: PartitionId, role: FollowerRole, now: Now) -> Result<()> {
        // What is committed by now stays so.
        self.acknowledge(id, true, now);
        let Some(entry) = self.table.get(id) else { return Ok(()) };
        if entry.partition.follow(role)? {
            self.replication.forget(id);
            self.abandon(id, now);
            self.on_progress(id, true, now);
        }
        Ok(())
    }

    /// Changes of ISRs that the controller is to be asked for, each once.
    pub fn take_isr_changes(&mut self) -> Vec<(TopicPartition, IsrChange)> {
        let changing = std::mem::take(&mut self.replication.changing).into_iter();
        let changes = changing.filter_map(|id| {
            let entry = self.table.get(id)?;
            Some((entry.topic_partition.clone(), entry.partition.take_isr_change()?))
        });
        changes.collect()
    }

    /// See which followers fell behind for too long, or have gone silent. Call about once a second.
    pub fn check_in_sync(&mut self, now: Now) {
        let silence = Silence {
            since_ms: now.now_ms - self.options.replica_fetch_wait_max_ms - self.options.broker_session_timeout_ms,
            last_fetch_ms: &self.replication.last_fetch_ms,
        };
        let behind: Vec<_> = self
            .replication
            .led
            .iter()
            .copied()
            .filter(|id| {
                self.table
                    .get(*id)
                    .is_some_and(|entry| entry.partition.check_in_sync(silence, now.now_ms))
            })
            .collect();
        for id in behind {
            self.replication.note_change(id);
        }
    }

    /// The quota for what this broker sends to followers.
    pub fn leader_throttle(&self) -> &Throttle {
        &self.replication.throttle
    }

    /// Whether a follower gets no records of a partition now: it is out of sync, and the quota is used up.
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

    /// Counts an answer to a follower against the quota, and gives the follower the time to receive it.
    pub(super) fn record_replicated(&mut self, fetch: &Fetch, read: &[PartitionResponse], replica_id: i32, now: Now) {
        if let Some(last_fetch_ms) = self.replication.last_fetch_ms.get_mut(&replica_id) {
            let bytes: usize = read.iter().map(PartitionResponse::records_bytes).sum();
            *last_fetch_ms += (bytes / SLOW_LINK_BYTES_A_MS) as i64;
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

    /// A follower fetches: it has everything before what it asks for.
    pub(super) fn on_follower_fetch(&mut self, fetch: &Fetch, limits: FetchLimits, now: Now) {
        if self.replication.context.broker_epochs.get(limits.replica_id) >= 0 {
            self.replication.last_fetch_ms.insert(limits.replica_id, now.now_ms);
        }
        for (topic, wanted) in &fetch.wanted {
            let Ok(id) = self.table.resolve(topic, wanted.partition) else {
                continue;
            };
            let Some(entry) = self.table.get(id) else { continue };
            let of_follower = FollowerFetch {
                node_id: limits.replica_id,
                broker_epoch: limits.replica_epoch,
                log_start_offset: wanted.log_start_offset,
                fetch_offset: wanted.fetch_offset,
                last_fetched_epoch: wanted.last_fetched_epoch,
                current_leader_epoch: wanted.current_leader_epoch,
            };
            // What is wrong is answered where the records are read.
            let Ok((progress, is_changing)) = entry.partition.on_follower_fetch(of_follower, now.now_ms) else {
                continue;
            };
            if is_changing {
                self.replication.note_change(id);
            }
            if progress.high_watermark_moved || progress.appends_failed {
                self.on_progress(id, progress.appends_failed, now);
            }
        }
    }
}
