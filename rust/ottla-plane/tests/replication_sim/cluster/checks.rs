//! The invariants that must hold at every step, and after the faults have stopped.

use std::collections::BTreeMap;

use super::{BROKERS, Bug, Cluster};
use crate::clients::read_from;
use crate::node::Node;

impl Cluster {
    /// Compares a broker's sets of changed partitions with a scan of all partitions.
    pub fn audit(&mut self, id: i32) {
        let now = crate::node::now(self.now_ms);
        let loses_changes = self.bug == Some(Bug::MissedWakeUp) && self.chance.percent(2);
        let Some(node) = self.node(id) else { return };
        if loses_changes {
            node.plane.changes().take();
        }
        assert_eq!(node.plane.audit(now), Ok(()), "on broker {id}");
        for fetcher in node.fetchers.values() {
            assert_eq!(fetcher.audit(), Ok(()), "on broker {id}");
        }
    }

    /// Returns whether all brokers are up, in sync, and have the same log end offsets.
    pub fn is_calm(&self) -> bool {
        let nodes: Vec<&Node> = self
            .machines
            .values()
            .filter_map(|machine| machine.node.as_ref())
            .collect();
        nodes.len() == BROKERS.len()
            && self.controller.fenced.is_empty()
            && (0..self.acked.len()).all(|index| {
                let offsets = nodes.iter().map(|node| node.partition(index).offsets());
                let ends: Vec<_> = offsets
                    .map(|offsets| (offsets.log_end_offset, offsets.high_watermark))
                    .collect();
                self.controller.partitions[index].isr.len() == BROKERS.len()
                    && ends.iter().all(|end| *end == (ends[0].0, ends[0].0))
            })
    }

    /// Returns whether, for some partition, every replica lost power before another replica had caught up with it. No
    /// replica is then known to be complete, and as in Kafka, recovery needs an explicitly requested unclean election.
    pub fn has_lost_all_replicas(&self) -> bool {
        let partitions = &self.controller.partitions;
        partitions.iter().any(|p| p.isr.is_empty() && p.elr.is_empty())
    }

    pub fn check_at_the_end(&mut self) {
        if self.has_lost_all_replicas() {
            return;
        }
        assert!(self.is_calm(), "no progress after healing: {:#?}", self.describe());
        for index in 0..self.acked.len() {
            let mut logs = Vec::new();
            for id in BROKERS {
                let leader_epoch = self.controller.partitions[index].leader_epoch + 1;
                let node = self.node(id).expect("up");
                // Make the replica a leader, so that its log can be read.
                node.partition(index).set_leadership(leader_epoch).expect("open");
                let mut log = BTreeMap::new();
                let mut position = 0;
                loop {
                    let records = read_from(node, index, position, -1).expect("readable");
                    let Some((last, _)) = records.last() else { break };
                    position = last + 1;
                    log.extend(records);
                }
                logs.push(log);
            }
            for offset in logs.iter().flat_map(BTreeMap::keys) {
                let values: Vec<_> = logs.iter().map(|log| log.get(offset)).collect();
                assert!(
                    values.iter().all(|value| *value == values[0]),
                    "logs of partition {index} differ at {offset}: {values:?}"
                );
            }
            for (value, offset) in &self.acked[index] {
                assert_eq!(
                    logs[0].get(offset),
                    Some(value),
                    "an acknowledged record of {index} is lost"
                );
            }
            for (offset, value) in &self.seen[index] {
                assert_eq!(
                    logs[0].get(offset),
                    Some(value),
                    "a record of {index} that was read is lost"
                );
            }
        }
    }

    fn describe(&self) -> Vec<String> {
        let mut lines: Vec<String> = self
            .controller
            .partitions
            .iter()
            .map(|partition| format!("{partition:?}"))
            .collect();
        for (id, machine) in &self.machines {
            let Some(node) = &machine.node else { continue };
            for index in 0..self.acked.len() {
                let partition = node.partition(index);
                lines.push(format!(
                    "{id}: {:?} led by {:?} {:?} {:?}",
                    partition.offsets(),
                    partition.leader(),
                    partition.offline_reason(),
                    partition.followers()
                ));
            }
            lines.extend(node.dir.drain_warnings());
        }
        lines
    }
}
