//! Changes of the voter set (KIP-853; Ongaro's thesis, chapter 4).
//!
//! A node uses the latest voter set in its log, committed or not. A leader changes one voter at a time, and only after
//! it has committed both a batch of its own epoch and the previous change. Other controllers are observers (raft:
//! learners): they receive the log, but do not count toward a majority.

use std::collections::BTreeSet;

use ottla_record::control::ControlType;
use raft::eraftpb::{ConfChange, ConfChangeType, Message, MessageType};
use raft::{Progress, RawNode};

use crate::entry;
use crate::error::QuorumError;
use crate::message::{node_id, raft_id};
use crate::node::{MESSAGES_IN_FLIGHT_MAX, Quorum};
use crate::types::{Event, Proposed};
use crate::voters::{self, ANY_DIRECTORY, DirectoryId, KRAFT_VERSION_1, Voter};

impl Quorum {
    /// Returns the latest voter set in the log, or the configured one.
    pub fn voters(&self) -> &[Voter] {
        self.raft.store().history.latest()
    }

    /// Records a connected controller's directory id, or with `None` that the controller has disconnected. Call this
    /// before passing the controller's messages to `step`.
    pub fn set_peer(&mut self, node_id: i32, directory_id: Option<DirectoryId>) {
        match directory_id.filter(|_| voters::are_valid(&[node_id, self.own_id])) {
            Some(directory_id) => self.peers.insert(node_id, directory_id),
            None => self.peers.remove(&node_id),
        };
    }

    /// Proposes the next voter set. It may add or remove one voter, or update the voters' directory ids or endpoints.
    ///
    /// # Errors
    /// `NotLeader`; `InvalidConfig` for any other change, or while the previous change is not committed; `Failed`.
    pub fn propose_voters(&mut self, next: &[Voter], wall_ms: i64) -> Result<Proposed, QuorumError> {
        self.wall_ms = wall_ms;
        let epoch = self.active_epoch()?;
        let reject = |reason: &str| {
            Err(QuorumError::InvalidConfig {
                reason: reason.to_owned(),
            })
        };
        if self.is_changing_voters() {
            return reject("the last change of the voters is not committed yet");
        }
        let missing = |of: &[Voter], from: &[Voter]| {
            let is_missing = |voter: &&Voter| !from.iter().any(|other| other.is(voter.node_id, voter.directory_id));
            of.iter().filter(is_missing).count()
        };
        if !voters::are_valid(&voters::node_ids(next))
            || missing(next, self.voters()) + missing(self.voters(), next) > 1
        {
            return reject("voters must change one at a time and have distinct ids, and at least one must remain");
        }
        if self.raft.store().history.recorded_at(i64::MAX).is_none() {
            let kind = ControlType::KraftVersion;
            self.propose_batch(
                entry::control_batch(self.next_offset, epoch, wall_ms, kind, KRAFT_VERSION_1),
                1,
                epoch,
            )?;
        }
        let (kind, value) = (ControlType::KraftVoters, voters::encode(next));
        let proposed = self.propose_batch(
            entry::control_batch(self.next_offset, epoch, wall_ms, kind, &value),
            1,
            epoch,
        )?;
        self.collect_guarded()?;
        Ok(proposed)
    }

    /// Makes this node the only voter without the others' consent, and starts an election. For disaster recovery:
    /// batches that only the others have are lost. Call right after `open`, and record the result with
    /// `propose_voters`.
    ///
    /// # Errors
    /// `Failed`.
    pub fn force_sole_voter(&mut self) -> Result<(), QuorumError> {
        let store = self.raft.mut_store();
        let end_offset = store.table().end_offset();
        store.history.push(end_offset, vec![Voter::configured(self.own_id)]);
        self.collect_guarded()?;
        self.campaign()
    }

    fn is_changing_voters(&self) -> bool {
        self.raft.store().history.changed_at() > self.high_watermark
    }

    fn is_among(&self, voters: &[Voter]) -> bool {
        voters
            .iter()
            .any(|voter| voter.is(self.own_id, self.config.directory_id))
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.is_among(self.voters())
    }

    /// Returns whether this node may start an election. A removed voter may do so until its removal is committed,
    /// because it may be the only node whose log is recent enough to win.
    pub(crate) fn may_campaign(&self) -> bool {
        let (history, log) = (&self.raft.store().history, &self.raft.raft.raft_log);
        let is_leaving = self.is_changing_voters()
            && self.is_among(history.at(history.changed_at() - 1))
            && self.voters().iter().all(|voter| voter.node_id != self.own_id);
        // A sole voter wins an election immediately, but raft requires that a new leader's log is on disk.
        let wins_too_early = self.voters().len() == 1 && log.persisted < log.last_index();
        (self.is_voter() || is_leaving) && !wins_too_early && !self.is_installing()
    }

    /// Handles a tick on a follower for which raft's own timer must not start an election. Raft does not know directory
    /// ids, so `may_campaign` decides whether an election starts.
    pub(crate) fn tick_observer(&mut self) -> Result<(), QuorumError> {
        self.raft.raft.election_elapsed += 1;
        if !self.raft.raft.pass_election_timeout() {
            return Ok(());
        }
        self.drive(|raft| {
            raft.raft.election_elapsed = 0;
            raft.raft.leader_id = 0;
            Ok(())
        })?;
        self.campaign()
    }

    /// Returns whether to ignore a vote or acknowledgement, because its sender has a voter's node id but a different
    /// directory id. Vote and append requests are never ignored, because this node's voter set may be out of date.
    pub(crate) fn ignores(&self, message: &Message) -> bool {
        let from = node_id(message.from);
        match message.get_msg_type() {
            MessageType::MsgTimeoutNow => !self.may_campaign(),
            MessageType::MsgAppendResponse
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVoteResponse => self.peers.get(&from).is_some_and(|directory_id| {
                self.voters()
                    .iter()
                    .any(|voter| voter.node_id == from && !voter.is(from, *directory_id))
            }),
            _ => false,
        }
    }

    /// Updates raft's voters and learners to match the log's voter set and the connected controllers.
    pub(crate) fn apply_membership(&mut self) -> Result<(), QuorumError> {
        if self.voters() != self.reported_voters {
            self.reported_voters = self.voters().to_vec();
            self.out.events.push(Event::VotersChanged);
        }
        // Raft picks a new random election timeout at each role change. Replace it with this voter's deterministic
        // timeout.
        let ticks = self.config.own_election_ticks(self.voters());
        self.raft.raft.set_randomized_election_timeout(ticks);
        let voters: BTreeSet<u64> = self.voters().iter().map(|voter| raft_id(voter.node_id)).collect();
        let known: BTreeSet<u64> = self.peers.keys().chain([&self.own_id]).copied().map(raft_id).collect();
        let tracker = self.raft.raft.prs();
        let members: BTreeSet<u64> = tracker.iter().map(|(id, _)| *id).collect();
        // Additions come first: raft rejects a configuration without voters.
        let added = voters.iter().filter(|id| !tracker.conf().voters().contains(**id));
        let observing = known
            .difference(&voters)
            .filter(|id| !tracker.conf().learners().contains(*id));
        let gone = members.difference(&voters).filter(|id| !known.contains(*id));
        let changes: Vec<_> = (added.map(|id| (*id, ConfChangeType::AddNode)))
            .chain(observing.map(|id| (*id, ConfChangeType::AddLearnerNode)))
            .chain(gone.map(|id| (*id, ConfChangeType::RemoveNode)))
            .collect();
        self.reset_replaced_disks();
        for (id, kind) in changes {
            let mut change = ConfChange {
                node_id: id,
                ..ConfChange::default()
            };
            change.set_change_type(kind);
            self.drive(|raft| raft.apply_conf_change(&change).map(drop))?;
        }
        if self.leads.is_some() && !self.is_voter() && !self.is_changing_voters() {
            self.drive(|raft| {
                transfer_leadership(raft, &voters);
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Resets the progress of nodes whose directory id changed, because a new disk lacks the entries that the old one
    /// acknowledged.
    fn reset_replaced_disks(&mut self) {
        let mut directories = self.peers.clone();
        let recorded = self.voters().iter().filter(|voter| voter.directory_id != ANY_DIRECTORY);
        directories.extend(recorded.map(|voter| (voter.node_id, voter.directory_id)));
        directories.remove(&self.own_id);
        let next_index = self.raft.raft.raft_log.last_index() + 1;
        for (node_id, directory_id) in directories {
            let before = self.tracked_directories.insert(node_id, directory_id);
            if before.is_some_and(|before| !voters::may_be_same(before, directory_id))
                && let Some(progress) = self.raft.raft.mut_prs().get_mut(raft_id(node_id))
            {
                *progress = Progress::new(next_index, MESSAGES_IN_FLIGHT_MAX);
            }
        }
    }
}

/// Transfers leadership from a removed leader to the voter with the longest log.
fn transfer_leadership(node: &mut RawNode<crate::store::Store>, voters: &BTreeSet<u64>) {
    let raft = &mut node.raft;
    let best = voters
        .iter()
        .max_by_key(|id| raft.prs().get(**id).map(|progress| progress.matched));
    if let Some(best) = best {
        raft.send_timeout_now(*best);
    }
    let term = raft.term;
    raft.become_follower(term, 0);
}
