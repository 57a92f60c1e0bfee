//! What this broker is to a partition: its leader, a follower, or nothing yet. A role changes under the partition's lock, so
//! that from then on no append of the one before gets in.

use ottla_log::cache::lock;
use ottla_log::error::{Error, Result};

use super::followers::{Follower, Followers, IsrChange, LeaderContext, Silence};
use super::{Partition, Progress, State, Status};

/// Who leads a partition, and since when.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Leadership {
    pub is_leader: bool,
    pub epoch: i32,
    /// The broker that leads; -1 if none does or it is not known.
    pub leader_id: i32,
    /// Of the controller's last word on the replicas.
    pub partition_epoch: i32,
    /// The epoch in which this broker became the leader; it has led in all since.
    pub led_since_epoch: i32,
    /// The log end offset when the epoch began: until the high watermark is there, "latest" is not known.
    pub epoch_start_offset: i64,
}

/// That this broker leads, by the controller's word.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaderRole<'a> {
    /// The leader epoch.
    pub leader_epoch: i32,
    /// Rises with every change of leader, replicas or ISR.
    pub partition_epoch: i32,
    /// All replicas, this broker included.
    pub replicas: &'a [i32],
    /// Those in sync, this broker included.
    pub isr: &'a [i32],
}

/// That another broker leads, by the controller's word.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FollowerRole {
    /// The leader; -1: there is none.
    pub leader_id: i32,
    /// The leader epoch.
    pub leader_epoch: i32,
    /// Rises with every change of leader, replicas or ISR.
    pub partition_epoch: i32,
}

/// A fetch of a follower, as far as it says what the follower has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FollowerFetch {
    /// The follower.
    pub node_id: i32,
    /// Its broker epoch; -1 if unknown.
    pub broker_epoch: i64,
    /// Where its log starts.
    pub log_start_offset: i64,
    /// It has everything below.
    pub fetch_offset: i64,
    /// Epoch of its last record; -1 for none.
    pub last_fetched_epoch: i32,
    /// The leader epoch that it knows; -1 for none.
    pub current_leader_epoch: i32,
}

impl Partition {
    /// Lead alone in `leader_epoch`. QUICK.
    ///
    /// # Errors
    /// `FencedLeaderEpoch` if a newer epoch is known, `LogClosed`.
    pub fn set_leadership(&self, leader_epoch: i32) -> Result<()> {
        let mut state = lock(&self.state);
        self.check_role_change(&state, leader_epoch)?;
        state.followers = None;
        state.log.ends = None;
        state.begin_leading(leader_epoch);
        state.leader.leader_id = self.dir.meta().node_id;
        state.advance_high_watermark();
        state.reported_high_watermark = state.high_watermark.offset;
        Ok(())
    }

    /// Lead, by the controller's word; what is older than what is known, or the same, changes nothing. QUICK.
    ///
    /// # Errors
    /// `FencedLeaderEpoch` if a newer epoch is known, `LogClosed`.
    pub fn lead(&self, role: LeaderRole<'_>, context: &LeaderContext, now_ms: i64) -> Result<Progress> {
        let mut state = lock(&self.state);
        self.check_role_change(&state, role.leader_epoch)?;
        let is_new_epoch = role.leader_epoch > state.leader.epoch;
        let known_epoch = state.leader.partition_epoch;
        // Of a change that the controller found to be none, only its word comes again.
        let is_settled = || {
            let followers = state.followers.as_ref();
            role.partition_epoch == known_epoch && followers.is_some_and(|followers| followers.has_proposed(role.isr))
        };
        let is_newer = role.partition_epoch > known_epoch || is_settled();
        let is_newer_as_leader = state.leader.is_leader && is_newer;
        if !is_new_epoch && !is_newer_as_leader {
            return Ok(Progress::default());
        }
        if role.replicas.iter().all(|node_id| *node_id == context.node_id) {
            state.followers = None;
            state.log.ends = None;
        } else {
            let was_leader = state.leader.is_leader;
            let known = state.followers.take().filter(|_| was_leader);
            let mut followers = known.unwrap_or_else(|| Followers::new(context.clone()));
            followers.update(role.replicas, role.isr, is_new_epoch, now_ms);
            state.followers = Some(followers);
            state.remember_ends();
        }
        state.begin_leading(role.leader_epoch);
        state.leader.leader_id = context.node_id;
        state.leader.partition_epoch = role.partition_epoch;
        state.advance_high_watermark();
        Ok(state.told())
    }

    /// Follow, by the controller's word: from now on every append but those of the leader's records is refused. Returns
    /// whether that is news. QUICK.
    ///
    /// # Errors
    /// `FencedLeaderEpoch` if a newer epoch is known, `LogClosed`.
    pub fn follow(&self, role: FollowerRole) -> Result<bool> {
        let mut state = lock(&self.state);
        self.check_role_change(&state, role.leader_epoch)?;
        let is_known = role.leader_epoch == state.leader.epoch
            && (state.leader.is_leader || role.partition_epoch <= state.leader.partition_epoch);
        if is_known {
            return Ok(false);
        }
        let epoch_start_offset = state.leader.epoch_start_offset;
        state.leader = Leadership {
            is_leader: false,
            epoch: role.leader_epoch,
            leader_id: role.leader_id,
            partition_epoch: role.partition_epoch,
            led_since_epoch: -1,
            epoch_start_offset,
        };
        state.followers = None;
        state.leader_high_watermark = state.high_watermark.offset;
        state.remember_ends();
        Ok(true)
    }

    fn check_role_change(&self, state: &State, leader_epoch: i32) -> Result<()> {
        if state.status == Status::Closed {
            return Err(Error::LogClosed {
                topic_partition: self.topic_partition.clone(),
            });
        }
        if leader_epoch < state.leader.epoch {
            return Err(Error::FencedLeaderEpoch {
                topic_partition: self.topic_partition.clone(),
                found: leader_epoch,
                current: state.leader.epoch,
            });
        }
        Ok(())
    }

    /// (leader, leader epoch), as far as this broker knows; -1 for none. QUICK.
    pub fn leader(&self) -> (i32, i32) {
        let leader = lock(&self.state).leader;
        (leader.leader_id, leader.epoch)
    }

    /// The followers of a partition that is led here. QUICK.
    pub fn followers(&self) -> Vec<Follower> {
        let state = lock(&self.state);
        state
            .followers
            .as_ref()
            .map_or_else(Vec::new, |followers| followers.list().to_vec())
    }

    /// For what only the leader does. QUICK.
    ///
    /// # Errors
    /// `NotLeader`.
    pub fn check_led_here(&self) -> Result<()> {
        self.check_leader(&lock(&self.state), -1)
    }

    /// Whether this broker leads. QUICK.
    pub fn is_led_here(&self) -> bool {
        lock(&self.state).leader.is_leader
    }

    /// The least log start offset of the live replicas; -1 while one of them has not fetched yet. QUICK.
    pub fn low_watermark(&self) -> i64 {
        let state = lock(&self.state);
        let followers = state.followers.iter().flat_map(Followers::alive);
        let starts = followers.map(|follower| follower.log_start_offset);
        starts.fold(state.log.log_start_offset, i64::min)
    }

    /// Which of these brokers a consumer should read from, that wants `offset`: one in sync that has it, and of those the one
    /// that has most (KIP-392). None: here. QUICK.
    pub fn nearest_follower(&self, brokers: &[i32], offset: i64) -> Option<i32> {
        let state = lock(&self.state);
        let followers = state.followers.as_ref()?.list().iter();
        let has_it = |follower: &&Follower| {
            follower.is_in_isr
                && brokers.contains(&follower.node_id)
                && (follower.log_start_offset..=follower.log_end_offset).contains(&offset)
                && follower.log_end_offset >= 0
        };
        let nearest = followers.filter(has_it).max_by_key(|follower| follower.log_end_offset);
        nearest.map(|follower| follower.node_id)
    }

    /// Whether that broker follows this one here. QUICK.
    pub fn is_followed_by(&self, node_id: i32) -> bool {
        let state = lock(&self.state);
        state
            .followers
            .as_ref()
            .is_some_and(|followers| followers.contains(node_id))
    }

    /// Take in what a follower's fetch says of its log. The second value: the ISR should change. QUICK.
    ///
    /// # Errors
    /// `NotLeader` (also for a broker that is no replica), `FencedLeaderEpoch`, `UnknownLeaderEpoch`, `LogOffline`.
    pub fn on_follower_fetch(&self, fetch: FollowerFetch, now_ms: i64) -> Result<(Progress, bool)> {
        let mut state = lock(&self.state);
        self.check_online(&state)?;
        self.check_leader(&state, fetch.current_leader_epoch)?;
        let state = &mut *state;
        let Some(followers) = state.followers.as_mut().filter(|known| known.contains(fetch.node_id)) else {
            return Err(Error::NotLeader {
                topic_partition: self.topic_partition.clone(),
            });
        };
        let (log_start_offset, log_end_offset) = (state.log.log_start_offset, state.log.next_offset);
        let is_same_history = fetch.last_fetched_epoch < 0 || {
            let end = state
                .log
                .epochs
                .end_offset_for(fetch.last_fetched_epoch, log_end_offset);
            end.is_some_and(|(epoch, end)| epoch == fetch.last_fetched_epoch && fetch.fetch_offset <= end)
        };
        if !is_same_history || !(log_start_offset..=log_end_offset).contains(&fetch.fetch_offset) {
            return Ok((Progress::default(), false)); // it is told so by what it reads
        }
        let visible = state.log.visible.offset;
        let offsets = (fetch.log_start_offset, fetch.fetch_offset);
        followers.on_fetch(fetch.node_id, fetch.broker_epoch, offsets, visible, now_ms);
        state.advance_high_watermark();
        let (high_watermark, epoch_start_offset) = (state.high_watermark.offset, state.leader.epoch_start_offset);
        let followers = state.followers.as_mut();
        let has_proposal = followers
            .is_some_and(|followers| followers.consider_joining(fetch.node_id, high_watermark, epoch_start_offset));
        Ok((state.told(), has_proposal))
    }

    /// See whether followers fell behind for too long; whether the ISR should change. QUICK; call about once a second.
    pub fn check_in_sync(&self, silence: Silence<'_>, now_ms: i64) -> bool {
        let mut state = lock(&self.state);
        let visible = state.log.visible.offset;
        let is_online = state.status == Status::Online;
        let min_insync_replicas = state.log.config.min_insync_replicas;
        let followers = state.followers.as_mut().filter(|_| is_online);
        followers.is_some_and(|followers| {
            followers.give_up_on_silent(silence, min_insync_replicas);
            followers.consider_leaving(visible, now_ms)
        })
    }

    /// The change of the ISR to ask the controller for, once. QUICK.
    pub fn take_isr_change(&self) -> Option<IsrChange> {
        let mut state = lock(&self.state);
        let new_isr = state.followers.as_mut()?.take_proposal()?;
        Some(IsrChange {
            leader_epoch: state.leader.epoch,
            partition_epoch: state.leader.partition_epoch,
            new_isr,
        })
    }

    /// The controller refused a change that rested on `partition_epoch`. QUICK.
    pub fn refuse_isr_change(&self, partition_epoch: i32) {
        let mut state = lock(&self.state);
        if state.leader.partition_epoch == partition_epoch
            && let Some(followers) = &mut state.followers
        {
            followers.refuse_proposal();
        }
    }

    /// Whether enough replicas are in sync for what was appended, with those that are about to join. QUICK.
    ///
    /// # Errors
    /// `NotEnoughReplicas`.
    pub fn check_enough_after_append(&self) -> Result<()> {
        let state = lock(&self.state);
        self.check_enough(&state, Followers::maximal_in_sync_count)
    }

    pub(super) fn check_enough(&self, state: &State, count: impl Fn(&Followers) -> usize) -> Result<()> {
        let Some(followers) = &state.followers else {
            return Ok(());
        };
        let (in_sync, required) = (
            count(followers),
            followers.required(state.log.config.min_insync_replicas),
        );
        if in_sync >= required {
            return Ok(());
        }
        Err(Error::NotEnoughReplicas {
            topic_partition: self.topic_partition.clone(),
            in_sync,
            required,
        })
    }
}

impl State {
    fn begin_leading(&mut self, leader_epoch: i32) {
        if self.leader.is_leader && self.leader.epoch == leader_epoch {
            return;
        }
        if !self.leader.is_leader {
            self.leader.led_since_epoch = leader_epoch;
            // Whoever appends from now on reads the log first.
            self.cut = None;
        }
        self.leader.is_leader = true;
        self.leader.epoch = leader_epoch;
        self.leader.epoch_start_offset = self.log.next_offset;
        self.log.begin_epoch(leader_epoch);
    }

    /// The high watermark will stop at places where this log does not end.
    fn remember_ends(&mut self) {
        let visible = self.log.visible;
        self.log.ends.get_or_insert_with(|| [visible].into());
    }

    /// Where the high watermark may be; None: it stays where it is.
    pub(super) fn replicated_offset(&self) -> Option<i64> {
        let visible = self.log.visible.offset;
        match &self.followers {
            Some(followers) => followers.replicated_offset(visible, self.log.config.min_insync_replicas),
            None if self.leader.is_leader => Some(visible),
            None => Some(self.leader_high_watermark.min(visible)),
        }
    }
}
