//! Quiet partitions: fetches skip the partitions of their session that have not changed.
//!
//! A partition of a fetch session becomes quiet when a fetch finds nothing to read in it. It becomes active again when
//!
//! - the client updates it;
//! - its state changes (see `partition::Changes`), or the broker stops serving it;
//! - something changes that all partitions of the session depend on (see `View`).
//!
//! A partition with an error, or with records that a size limit, a quota or the disk has held back, stays active.

use ottla_log::log_dir::PartitionId;

use super::replication::follower_fetch;
use super::threads::Message;
use super::{DataPlane, Now, SessionId};
use crate::partition::{Changes, Follower};
use crate::partition_table::TopicKey;
use crate::session::fetch::{FetchPartition, FetchResponse, PartitionResponse};
use crate::session::fetch_session::{Activated, Fetch, Kind, View};
use crate::session::pipeline::Slot;
use crate::session::waiting::{FetchLimits, Watched};

impl DataPlane {
    /// Returns the changes that are not processed yet. A simulation takes them to plant a missed wake-up.
    pub fn changes(&self) -> &Changes {
        &self.changes
    }

    /// Activates the partitions that have changed, in fetch sessions and for periodic work. Completes no request.
    ///
    /// Do not call it between `FetchSessionCache::begin` and parking the fetch: that fetch would miss the partitions.
    pub(super) fn collect_changes(&mut self, now: Now) {
        for id in self.changes.take().into_keys() {
            if self.table.get(id).is_some() {
                if self.threads.is_first() {
                    self.agenda.on_changed(id);
                }
                self.activate(id, now);
            }
        }
    }

    /// Activates a partition in every fetch session in which it is quiet.
    pub(super) fn activate(&mut self, id: PartitionId, now: Now) {
        self.fetch_sessions.activate(id);
        self.apply_activations(now);
    }

    /// Credits followers with the fetches that skipped a partition, and adds the partition to the fetches that wait.
    pub(super) fn apply_activations(&mut self, now: Now) {
        while let Some((thread, id)) = self.fetch_sessions.next_evicted() {
            self.threads.send(thread, Message::Evicted(id));
        }
        while let Some(activated) = self.fetch_sessions.next_activated() {
            let Some(entry) = self.table.get(activated.partition_id) else {
                continue;
            };
            if let Some((node_id, at_ms)) = activated.heartbeat {
                let offset = activated.wanted.1.fetch_offset;
                entry.partition.on_follower_heartbeat(node_id, offset, at_ms);
            }
            if let Some(parked_at) = activated.parked_at {
                self.add_to_parked(parked_at, activated, now);
            }
        }
    }

    /// Makes a waiting fetch watch one more partition. `wake_fetchers` counts the partition's bytes.
    fn add_to_parked(&mut self, (session_id, slot_id): (SessionId, u64), activated: Activated, now: Now) {
        let (partition_id, wanted) = (activated.partition_id, activated.wanted.1);
        let is_throttled = activated
            .heartbeat
            .is_some_and(|(node_id, _)| self.is_throttled(partition_id, node_id, now));
        let session = self.sessions.get_mut(&session_id);
        let (Some(Slot::Fetch(parked)), Some(entry)) = (
            session.and_then(|session| session.slot(slot_id)),
            self.table.get_mut(partition_id),
        ) else {
            return;
        };
        let Kind::Incremental { positions, .. } = &mut parked.fetch.kind else {
            return;
        };
        entry.attached.fetchers.insert(session_id, parked.watched.len());
        parked.watched.push(Watched {
            partition_id,
            offset: wanted.fetch_offset,
            max_bytes: u64::try_from(wanted.max_bytes)
                .ok()
                .filter(|_| !is_throttled)
                .unwrap_or(0),
            place: positions.len(),
            is_cold: false,
            available_bytes: 0,
        });
        positions.push(activated.position);
        parked.fetch.wanted.push(activated.wanted);
    }

    /// Returns a led partition's followers. Their times include the fetches that have skipped the partition.
    pub fn followers(&mut self, id: PartitionId, now: Now) -> Vec<Follower> {
        self.activate(id, now);
        self.table
            .get(id)
            .map_or_else(Vec::new, |entry| entry.partition.followers())
    }

    /// Returns what the results of a fetch depend on, apart from its partitions.
    pub(super) fn view(&self, limits: FetchLimits) -> View {
        let is_follower = limits.replica_id >= 0;
        View {
            limits: FetchLimits {
                min_bytes: 0,
                max_bytes: 0,
                ..limits
            },
            permissions: self.permissions.version(limits.principal),
            racks: limits.rack.map_or(0, |_| self.replication.racks_version),
            is_stale: is_follower && self.broker_epochs().is_stale(limits.replica_id, limits.replica_epoch),
        }
    }

    /// Builds the response to a fetch from its read results, and marks the partitions that have nothing to read.
    pub(super) fn finish_fetch(
        &mut self,
        fetch: Fetch,
        read: Vec<PartitionResponse>,
        limits: FetchLimits,
        now: Now,
    ) -> FetchResponse {
        self.metrics.fetch_partition_visits += fetch.wanted.len() as u64;
        self.record_replicated(&fetch, &read, limits.replica_id, now);
        self.count_fetched(&fetch, &read, limits.replica_id);
        if let Kind::Incremental {
            session_id,
            epoch,
            positions,
        } = &fetch.kind
        {
            for ((wanted, response), position) in fetch.wanted.iter().zip(&read).zip(positions) {
                if let Some(id) = self.id_if_quiet(wanted, response, limits)
                    && self.subscribe(id)
                {
                    self.fetch_sessions.mark_quiet((*session_id, *epoch), *position, id);
                }
            }
        }
        let response = self.fetch_sessions.finish(fetch, read, now.now_ms);
        self.apply_activations(now); // of a session that was evicted
        response
    }

    /// Subscribes to a partition's changes. Returns `false` if the subscription is new, and so may have missed a change
    /// since the last read.
    fn subscribe(&mut self, id: PartitionId) -> bool {
        let Some(entry) = self.table.get_mut(id) else {
            return false;
        };
        let was_subscribed = std::mem::replace(&mut entry.attached.is_subscribed, true);
        if !was_subscribed {
            entry.partition.subscribe(&self.changes);
        }
        was_subscribed
    }

    /// Returns the partition's id if the same fetch has the same empty result until the partition changes.
    pub(super) fn id_if_quiet(
        &self,
        (topic, wanted): &(TopicKey, FetchPartition),
        response: &PartitionResponse,
        limits: FetchLimits,
    ) -> Option<PartitionId> {
        if !response.has_only_offsets() {
            return None;
        }
        let id = self.table.resolve(topic, wanted.partition).ok()?;
        let partition = &self.table.get(id)?.partition;
        let is_quiet = if limits.replica_id >= 0 {
            partition.is_followed_to_end(follower_fetch(wanted, limits))
        } else {
            partition.is_read_to_end(wanted.fetch_offset, limits.isolation)
        };
        is_quiet.then_some(id)
    }

    /// Compares the sets of active partitions and the queues of due work with a scan of all partitions. For
    /// simulations: no other thread may change a partition meanwhile.
    ///
    /// # Errors
    /// A description of the first missed wake-up.
    pub fn audit(&self, now: Now) -> Result<(), String> {
        let mut awaited = self.table.iter().filter(|(_, entry)| entry.attached.has_waiters());
        awaited.try_for_each(|(id, _)| self.audit_interest(id))?;
        for (session_id, view, parked_at) in self.fetch_sessions.views() {
            // With another view, the next fetch activates all partitions.
            if self.view(view.limits) == view {
                self.audit_quiet(session_id, view.limits, now)?;
            }
            let slots =
                parked_at.and_then(|(id, slot_id)| self.sessions.get(&id)?.slots().find(|(at, _)| *at == slot_id));
            if let Some((_, Slot::Fetch(parked))) = slots
                && parked.fetch.wanted.len() != self.fetch_sessions.active_count(session_id)
            {
                return Err(format!("the fetch of session {session_id} misses an active partition"));
            }
        }
        if self.threads.is_first() {
            self.audit_agenda()
        } else {
            Ok(())
        }
    }

    fn audit_interest(&self, id: PartitionId) -> Result<(), String> {
        match self.table.get(id) {
            Some(entry) if !self.threads.will_learn_of_progress(&entry.partition) => Err(format!(
                "{:?} would miss the progress of {}",
                self.threads, entry.topic_partition
            )),
            _ => Ok(()),
        }
    }

    fn audit_quiet(&self, session_id: i32, limits: FetchLimits, now: Now) -> Result<(), String> {
        for (id, wanted, sent) in self.fetch_sessions.quiet_partitions(session_id) {
            self.audit_interest(id)?;
            let response = self.read_for_audit(&wanted, limits, now);
            let offsets = (
                response.high_watermark,
                response.log_start_offset,
                response.compacted_by_all,
            );
            let is_right = offsets == sent && self.id_if_quiet(&wanted, &response, limits) == Some(id);
            if !is_right && !self.changes.contains(id) {
                return Err(format!(
                    "{wanted:?} is quiet in session {session_id} after {sent:?}, but a fetch returns {response:?}"
                ));
            }
        }
        Ok(())
    }
}
