//! Periodic work on partitions, from queues of due work. A partition that neither changes nor has a timer is not visited.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use ottla_log::log_dir::PartitionId;

use super::{DataPlane, Now};
use crate::partition::Partition;

/// At most one timer for each partition.
#[derive(Debug, Default)]
struct Timers {
    by_time: BTreeSet<(i64, PartitionId)>,
    by_partition: HashMap<PartitionId, i64>,
}

impl Timers {
    fn get(&self, id: PartitionId) -> Option<i64> {
        self.by_partition.get(&id).copied()
    }

    fn set(&mut self, id: PartitionId, due_ms: Option<i64>) {
        if let Some(before_ms) = self.by_partition.remove(&id) {
            self.by_time.remove(&(before_ms, id));
        }
        if let Some(due_ms) = due_ms {
            self.by_partition.insert(id, due_ms);
            self.by_time.insert((due_ms, id));
        }
    }

    fn due(&self, now_ms: i64) -> impl Iterator<Item = PartitionId> {
        self.by_time
            .range(..=(now_ms, PartitionId(u64::MAX)))
            .map(|(_, id)| *id)
    }
}

/// Which partitions each kind of periodic work must visit.
#[derive(Debug, Default)]
pub(super) struct Agenda {
    /// Partitions that have changed since their work was planned.
    changed: BTreeSet<PartitionId>,
    /// Partitions that have changed since their last tick.
    unticked: BTreeSet<PartitionId>,
    /// When `Partition::on_tick` is due, in monotonic ms.
    ticks: Timers,
    /// Led partitions that have changed since their last ISR check, or that have a lagging follower.
    pub in_sync_checks: BTreeSet<PartitionId>,
    /// When retention is due, in Unix ms.
    retention: Timers,
    cleanable: BTreeSet<PartitionId>,
}

impl Agenda {
    pub fn on_changed(&mut self, id: PartitionId) {
        self.changed.insert(id);
    }

    pub fn remove(&mut self, id: PartitionId) {
        self.changed.remove(&id);
        self.unticked.remove(&id);
        self.ticks.set(id, None);
        self.in_sync_checks.remove(&id);
        self.retention.set(id, None);
        self.cleanable.remove(&id);
    }
}

impl DataPlane {
    /// Plans the work of the partitions that have changed.
    pub(super) fn update_agenda(&mut self, now: Now) {
        self.collect_changes(now);
        let agenda = &mut self.agenda;
        for id in std::mem::take(&mut agenda.changed) {
            let Some(entry) = self.table.get(id) else { continue };
            agenda.unticked.insert(id);
            if self.replication.is_led(id) {
                agenda.in_sync_checks.insert(id);
            }
            agenda.retention.set(id, entry.partition.retention_due_ms());
            if entry.partition.is_cleanable() {
                agenda.cleanable.insert(id);
            } else {
                agenda.cleanable.remove(&id);
            }
        }
    }

    /// Runs the timed work that is due: syncs for `flush.ms`, the expiration of producers, and ISR checks. Also takes the
    /// logs of unmounted disks offline. Call it about once per second. Returns whether a high watermark has moved.
    ///
    /// With several threads, call it on the first plane, after `collect_heartbeats` for each other one.
    pub fn tick(&mut self, now: Now) -> bool {
        for dir in &self.log_dirs {
            dir.queue_anchor_check();
            if let Some(reason) = dir.anchor.detached_reason() {
                let partitions = self.table.iter().map(|(_, entry)| &entry.partition);
                for partition in partitions.filter(|partition| Arc::ptr_eq(partition.log_dir(), dir)) {
                    partition.take_offline(&reason);
                }
            }
        }
        self.update_agenda(now);
        let mut due = std::mem::take(&mut self.agenda.unticked);
        due.extend(self.agenda.ticks.due(now.now_ms));
        self.metrics.periodic_partition_visits += due.len() as u64;
        for id in due {
            let Some(entry) = self.table.get(id) else { continue };
            entry.partition.on_tick(now.now_ms, now.wall_ms);
            self.agenda.ticks.set(id, entry.partition.tick_due_ms());
        }
        self.check_in_sync(now)
    }

    /// Returns the partitions in which retention may find segments to delete, in id order.
    pub fn due_for_retention(&mut self, now: Now) -> Vec<Arc<Partition>> {
        self.update_agenda(now);
        let due: BTreeSet<_> = self.agenda.retention.due(now.wall_ms).collect();
        self.metrics.periodic_partition_visits += due.len() as u64;
        self.partitions_of(&due)
    }

    /// Returns the partitions that the cleaner may compact, in id order.
    pub fn due_for_cleaning(&mut self, now: Now) -> Vec<Arc<Partition>> {
        self.update_agenda(now);
        self.metrics.periodic_partition_visits += self.agenda.cleanable.len() as u64;
        self.partitions_of(&self.agenda.cleanable)
    }

    fn partitions_of(&self, ids: &BTreeSet<PartitionId>) -> Vec<Arc<Partition>> {
        let entries = ids.iter().filter_map(|id| self.table.get(*id));
        entries.map(|entry| Arc::clone(&entry.partition)).collect()
    }

    /// See `audit`.
    pub(super) fn audit_agenda(&self) -> Result<(), String> {
        let agenda = &self.agenda;
        for (id, entry) in self.table.iter() {
            let partition = &entry.partition;
            let missed = if self.changes.contains(id) || agenda.changed.contains(&id) {
                continue;
            } else if partition.has_lagging_followers() && !agenda.in_sync_checks.contains(&id) {
                "an ISR check"
            } else if partition.tick_due_ms() != agenda.ticks.get(id) && !agenda.unticked.contains(&id) {
                "a tick"
            } else if partition.retention_due_ms() != agenda.retention.get(id) {
                "retention"
            } else if partition.is_cleanable() != agenda.cleanable.contains(&id) {
                "cleaning"
            } else {
                continue;
            };
            return Err(format!("{missed} of {} is not planned", entry.topic_partition));
        }
        Ok(())
    }
}
