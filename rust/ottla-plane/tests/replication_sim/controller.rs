//! A controller without a quorum that follows Kafka's rules for leaders, the ISR and eligible leader replicas.

use std::collections::{BTreeMap, BTreeSet};

use ottla_plane::partition::IsrChange;

/// `min.insync.replicas` of all partitions.
pub const MIN_IN_SYNC: usize = 2;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    pub replicas: Vec<i32>,
    pub isr: Vec<i32>,
    /// Eligible leader replicas (KIP-966): not in the ISR, but known to have all committed records.
    pub elr: Vec<i32>,
    pub leader: i32,
    pub leader_epoch: i32,
    pub partition_epoch: i32,
}

#[derive(Debug)]
pub struct Controller {
    pub partitions: Vec<Registration>,
    /// All changes in order. Brokers apply them one at a time.
    pub changes: Vec<(usize, Registration)>,
    pub broker_epochs: BTreeMap<i32, i64>,
    pub fenced: BTreeSet<i32>,
    next_broker_epoch: i64,
    pub elections: u64,
}

/// Why an ISR change is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// The proposal is based on stale metadata.
    Outdated,
    /// The proposed ISR contains an ineligible replica.
    Ineligible,
}

impl Controller {
    pub fn new(brokers: &[i32], partition_count: usize) -> Self {
        let mut controller = Self {
            partitions: Vec::new(),
            changes: Vec::new(),
            broker_epochs: brokers.iter().map(|id| (*id, i64::from(*id))).collect(),
            fenced: BTreeSet::new(),
            next_broker_epoch: 100,
            elections: 0,
        };
        for index in 0..partition_count {
            let mut replicas = brokers.to_vec();
            replicas.rotate_left(index % brokers.len());
            controller.partitions.push(Registration {
                isr: replicas.clone(),
                elr: Vec::new(),
                leader: replicas[0],
                leader_epoch: 0,
                partition_epoch: 0,
                replicas,
            });
            controller.publish(index);
        }
        controller
    }

    fn publish(&mut self, index: usize) {
        self.changes.push((index, self.partitions[index].clone()));
    }

    fn is_alive(&self, broker: i32) -> bool {
        !self.fenced.contains(&broker)
    }

    /// Changes a partition's ISR, updates its eligible leader replicas, and elects a leader if it has none.
    fn change(&mut self, index: usize, isr: Vec<i32>, gone: Option<i32>) {
        let before = self.partitions[index].clone();
        let mut now = before.clone();
        now.elr = if isr.len() >= MIN_IN_SYNC {
            Vec::new()
        } else {
            let known = before.isr.iter().chain(&before.elr).copied().collect::<BTreeSet<i32>>();
            known
                .into_iter()
                .filter(|id| !isr.contains(id) && Some(*id) != gone)
                .collect()
        };
        now.isr = isr;
        if !(now.isr.contains(&now.leader) && self.is_alive(now.leader)) {
            let in_sync = now
                .replicas
                .iter()
                .find(|id| now.isr.contains(id) && self.is_alive(**id));
            let eligible = || {
                now.replicas
                    .iter()
                    .find(|id| now.elr.contains(id) && self.is_alive(**id))
            };
            let leader = in_sync.or_else(eligible).copied().unwrap_or(-1);
            if leader != now.leader || leader != -1 {
                now.leader_epoch += 1;
                self.elections += 1;
            }
            now.leader = leader;
            if leader != -1 && !now.isr.contains(&leader) {
                now.elr.retain(|id| *id != leader);
                now.isr.push(leader);
            }
        }
        if now != before {
            now.partition_epoch += 1;
            self.partitions[index] = now;
            self.publish(index);
        }
    }

    /// Fences a broker and removes it from all ISRs.
    pub fn fence(&mut self, broker: i32) {
        if self.fenced.insert(broker) {
            for index in 0..self.partitions.len() {
                let mut isr = self.partitions[index].isr.clone();
                isr.retain(|id| *id != broker);
                self.change(index, isr, None);
            }
        }
    }

    /// Registers a restarted broker. With `has_lost`, it may have lost data and is no longer an eligible leader.
    pub fn register(&mut self, broker: i32, has_lost: bool) -> i64 {
        self.fence(broker);
        self.next_broker_epoch += 1;
        self.broker_epochs.insert(broker, self.next_broker_epoch);
        if has_lost {
            for index in 0..self.partitions.len() {
                let mut isr = self.partitions[index].isr.clone();
                isr.retain(|id| *id != broker);
                self.change(index, isr, Some(broker));
            }
        }
        self.next_broker_epoch
    }

    /// Unfences a broker that has caught up with the metadata, so that it may lead.
    pub fn unfence(&mut self, broker: i32) {
        self.fenced.remove(&broker);
        for index in 0..self.partitions.len() {
            if self.partitions[index].leader == -1 {
                self.change(index, self.partitions[index].isr.clone(), None);
            }
        }
    }

    /// Transfers leadership to another in-sync replica.
    pub fn move_leader(&mut self, index: usize, to: i32) {
        let partition = &mut self.partitions[index];
        if partition.leader != to && partition.isr.contains(&to) && !self.fenced.contains(&to) {
            partition.leader = to;
            partition.leader_epoch += 1;
            partition.partition_epoch += 1;
            self.elections += 1;
            self.publish(index);
        }
    }

    /// Handles an `AlterPartition` request.
    pub fn alter(&mut self, from: i32, index: usize, change: &IsrChange) -> Result<(), Rejection> {
        let partition = &self.partitions[index];
        let is_current = partition.leader == from
            && partition.leader_epoch == change.leader_epoch
            && partition.partition_epoch == change.partition_epoch;
        if !is_current {
            return Err(Rejection::Outdated);
        }
        let is_eligible = |(id, epoch): &(i32, i64)| {
            self.is_alive(*id) && (*epoch == -1 || self.broker_epochs.get(id) == Some(epoch))
        };
        if !change.new_isr.iter().all(is_eligible) {
            return Err(Rejection::Ineligible);
        }
        self.change(index, change.new_isr.iter().map(|(id, _)| *id).collect(), None);
        Ok(())
    }
}
