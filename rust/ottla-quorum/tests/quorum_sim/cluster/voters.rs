//! A simulated operator that adds and removes voters, and replaces their disks, at any time.

use ottla_log::sim_fs::SimFs;
use ottla_quorum::{QuorumError, Voter, message};

use super::{Cluster, What};

impl Cluster {
    /// Exchanges directory ids between a node that has started and the others.
    pub(super) fn connect(&mut self, at: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != at) {
            for (node, peer) in [(at, other), (other, at)] {
                let directory_id = self.nodes[peer].config.directory_id;
                if let Some(running) = &mut self.nodes[node].running {
                    running.quorum.set_peer(peer as i32, Some(directory_id));
                    self.drain(node);
                }
            }
        }
    }

    fn voter(&self, node_id: i32) -> Voter {
        Voter {
            directory_id: self.nodes[node_id as usize].config.directory_id,
            ..Voter::configured(node_id)
        }
    }

    /// Makes the leader add or remove a random node, which may be down or be the leader itself. Returns whether the
    /// leader proposed the change.
    pub fn change_voters(&mut self) -> bool {
        let Some(at) = self.leader() else { return false };
        let chosen = self.deeds.below(self.nodes.len() as u64) as i32;
        let now = self.nodes[at].running.as_ref().unwrap().quorum.voters();
        let others = now.iter().filter(|voter| voter.node_id != chosen);
        let mut next: Vec<_> = others.map(|voter| self.voter(voter.node_id)).collect();
        if next.len() == now.len() {
            next.push(self.voter(chosen));
        }
        let proposed = self.nodes[at]
            .running
            .as_mut()
            .unwrap()
            .quorum
            .propose_voters(&next, self.now_ms as i64);
        assert!(
            matches!(proposed, Ok(_) | Err(QuorumError::InvalidConfig { .. })),
            "seed {}: {proposed:?}",
            self.seed
        );
        self.drain(at);
        proposed.is_ok()
    }

    /// Gives a removed voter an empty disk, once every node has the whole log. Returns whether a disk was replaced.
    pub fn replace_disk(&mut self) -> bool {
        let faults = self.faults.clone();
        self.heal();
        self.run_until_converged(100_000);
        (self.faults, self.mischief) = (faults, true);
        let leader = &self.nodes[self.leader().unwrap()].running.as_ref().unwrap().quorum;
        let is_removed = |at: &usize| leader.voters().iter().all(|voter| voter.node_id != *at as i32);
        let is_settled = leader.status().log_end_offset == leader.status().high_watermark;
        let Some(at) = (0..self.nodes.len()).find(is_removed).filter(|_| is_settled) else {
            return false;
        };
        self.crash(at);
        // The node's connections close too, so drop its messages in flight.
        self.schedule.retain(|event| match &event.0.3 {
            What::Message { to, bytes } => {
                *to != at && message::decode(bytes).unwrap().from != message::raft_id(at as i32)
            }
            _ => true,
        });
        self.nodes[at].disk = SimFs::new(self.disks.next());
        self.nodes[at].config.directory_id[0] += 1;
        self.start(at);
        true
    }
}
