//! This broker's role for a partition: leader, follower, or none yet. The role changes under the partition's lock, so
//! no append made under the previous role can succeed afterwards.

use ottla_log::error::{Error, Result};

use super::changes::lock;
use super::followers::{Follower, Followers, IsrChange, LeaderContext, Silence};
use super::{EpochEndOffset, Partition, Progress, State, Status};

/// A partition's leader and its epochs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Leadership {
    pub is_leader: bool,
    pub epoch: i32,
    /// The leader's broker id; -1 if there is none or it is unknown.
    pub leader_id: i32,
    /// The partition epoch of the controller's latest update.
    pub partition_epoch: i32,
    /// The epoch since which this broker has been the leader without interruption.
    pub led_since_epoch: i32,
    /// The log end offset when the epoch began. Until the high watermark reaches it, a `ListOffsets` request for the
    /// latest offset fails with `OffsetNotAvailable`.
    pub epoch_start_offset: i64,
    /// Whether the topic was synced when this broker began to follow in the epoch.
    pub follows_synced: bool,
}

/// The controller's assignment of this broker as the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaderRole<'a> {
    /// The leader epoch.
    pub leader_epoch: i32,
    /// Increases with every change of leader, replicas or ISR.
    pub partition_epoch: i32,
    /// All replicas, this broker included.
    pub replicas: &'a [i32],
    /// The in-sync replicas, this broker included.
    pub isr: &'a [i32],
}

/// The controller's assignment of this broker as a follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FollowerRole {
    /// The leader's broker id; -1 if there is none.
    pub leader_id: i32,
    /// The leader epoch.
    pub leader_epoch: i32,
    /// Increases with every change of leader, replicas or ISR.
    pub partition_epoch: i32,
}

/// The fields of a follower's fetch that describe its progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FollowerFetch {
    /// The follower's broker id.
    pub node_id: i32,
    /// The follower's broker epoch; -1 if unknown.
    pub broker_epoch: i64,
    /// The follower's log start offset.
    pub log_start_offset: i64,
    /// The follower has every record before this offset.
    pub fetch_offset: i64,
    /// Leader epoch of the follower's last record; -1 for none.
    pub last_fetched_epoch: i32,
    /// The current leader epoch as known to the follower; -1 for none.
    pub current_leader_epoch: i32,
    /// The follower's log is compacted below this offset; -1 if it was never compacted.
    pub clean_offset: i64,
}

impl Partition {
    /// Becomes the leader in `leader_epoch`, without followers. Non-blocking.
    ///
    /// # Errors
    /// `FencedLeaderEpoch` if a newer epoch is known, `LogClosed`.
    pub fn set_leadership(&self, leader_epoch: i32) -> Result<()> {
        let mut state = lock(&self.state);
        self.check_role_change(&state, leader_epoch)?;
        state.followers = None;
        state.drop_ends();
        state.begin_leading(leader_epoch, true);
        state.leader.leader_id = self.dir.meta().node_id;
        state.advance_high_watermark();
        state.reported_high_watermark = state.high_watermark.offset;
        Ok(())
    }

    /// Becomes the leader as assigned by the controller. A stale or repeated update has no effect. Non-blocking.
    ///
    /// # Errors
    /// `FencedLeaderEpoch` if a newer epoch is known, `LogClosed`.
    pub fn lead(&self, role: LeaderRole<'_>, context: &LeaderContext, now_ms: i64) -> Result<Progress> {
        let mut state = lock(&self.state);
        self.check_role_change(&state, role.leader_epoch)?;
        let is_new_epoch = role.leader_epoch > state.leader.epoch;
        let known_epoch = state.leader.partition_epoch;
        // If a proposed ISR changes nothing, the controller confirms it without increasing the partition epoch.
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
            state.drop_ends();
        } else {
            let was_leader = state.leader.is_leader;
            let known = state.followers.take().filter(|_| was_leader);
            let mut followers = known.unwrap_or_else(|| Box::new(Followers::new(context.clone())));
            followers.update(role.replicas, role.isr, is_new_epoch, now_ms);
            state.followers = Some(followers);
            state.remember_ends();
        }
        state.begin_leading(role.leader_epoch, role.isr.len() == 1);
        state.leader.leader_id = context.node_id;
        state.leader.partition_epoch = role.partition_epoch;
        state.advance_high_watermark();
        Ok(state.take_progress())
    }

    /// Becomes a follower as assigned by the controller. From then on, only the leader's records can be appended.
    /// Returns `false` if the update is stale or repeated. Non-blocking.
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
        let follows_synced = if role.leader_epoch == state.leader.epoch {
            state.leader.follows_synced
        } else {
            state.log.config.sync.is_enabled
        };
        state.leader = Leadership {
            follows_synced,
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
        state.hold_follower();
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

    /// Returns the last known (leader id, leader epoch); -1 if unknown. Non-blocking.
    pub fn leader(&self) -> (i32, i32) {
        let leader = lock(&self.state).leader;
        (leader.leader_id, leader.epoch)
    }

    /// Returns whether the partition belongs to the fetcher of synced partitions. That is fixed for a leader epoch, so
    /// that no two fetchers append in the same one. Non-blocking.
    pub fn follows_synced(&self) -> bool {
        lock(&self.state).leader.follows_synced
    }

    /// Returns the followers if this broker is the leader. Non-blocking.
    pub fn followers(&self) -> Vec<Follower> {
        let state = lock(&self.state);
        state
            .followers
            .as_ref()
            .map_or_else(Vec::new, |followers| followers.list().to_vec())
    }

    /// Checks that this broker is the leader. Non-blocking.
    ///
    /// # Errors
    /// `NotLeader`.
    pub fn check_is_leader(&self) -> Result<()> {
        self.check_leader(&lock(&self.state), -1)
    }

    /// Returns whether this broker is the leader. Non-blocking.
    pub fn is_led_here(&self) -> bool {
        lock(&self.state).leader.is_leader
    }

    /// Returns the lowest log start offset of the live replicas, or -1 until all of them have fetched. Non-blocking.
    pub fn low_watermark(&self) -> i64 {
        let state = lock(&self.state);
        let followers = state.followers.as_deref().into_iter().flat_map(Followers::alive);
        let starts = followers.map(|follower| follower.log_start_offset);
        starts.fold(state.durable_start_offset(), i64::min)
    }

    /// Chooses the preferred read replica among `brokers`: the in-sync follower that has `offset` and the highest log
    /// end offset (KIP-392). Returns `None` if the consumer should read from this broker. Non-blocking.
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

    /// Returns whether this broker is the leader and `node_id` is one of its followers. Non-blocking.
    pub fn is_followed_by(&self, node_id: i32) -> bool {
        let state = lock(&self.state);
        state
            .followers
            .as_ref()
            .is_some_and(|followers| followers.contains(node_id))
    }

    /// Returns where a returning follower must restart its log, if that log is empty and starts after this one.
    ///
    /// An empty log has no epoch to compare. Its offset may date from before the partition was re-created, and the
    /// follower would then join the ISR without the records below that offset. Non-blocking.
    pub fn diverging_if_empty(&self, fetch: FollowerFetch) -> Option<EpochEndOffset> {
        if fetch.last_fetched_epoch >= 0 || fetch.log_start_offset != fetch.fetch_offset {
            return None;
        }
        let state = lock(&self.state);
        let is_unverified = state.followers.as_ref()?.is_unverified(fetch.node_id);
        (is_unverified && fetch.fetch_offset > state.log_start_offset()).then_some(EpochEndOffset {
            leader_epoch: state.leader.epoch,
            end_offset: state.log_start_offset(),
        })
    }

    /// Records a follower's progress from its fetch. The second value is whether an ISR change was proposed.
    /// Non-blocking.
    ///
    /// # Errors
    /// `NotLeader` (also if the sender is not a replica), `FencedLeaderEpoch`, `UnknownLeaderEpoch`, `LogOffline`.
    pub fn on_follower_fetch(&self, fetch: FollowerFetch, now_ms: i64) -> Result<(Progress, bool)> {
        let must_restart = self.diverging_if_empty(fetch).is_some();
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
        if must_restart || !is_same_history || !(log_start_offset..=log_end_offset).contains(&fetch.fetch_offset) {
            return Ok((Progress::default(), false)); // the fetch response reports the mismatch to the follower
        }
        let visible = state.log.visible.offset;
        let offsets = (fetch.log_start_offset, fetch.fetch_offset);
        followers.on_fetch(fetch.node_id, fetch.broker_epoch, offsets, visible, now_ms);
        followers.set_clean_offset(fetch.node_id, fetch.clean_offset.min(fetch.fetch_offset));
        state.advance_high_watermark();
        let (high_watermark, epoch_start_offset) = (state.high_watermark.offset, state.leader.epoch_start_offset);
        let followers = state.followers.as_mut();
        let has_proposal = followers
            .is_some_and(|followers| followers.consider_joining(fetch.node_id, high_watermark, epoch_start_offset));
        Ok((state.take_progress(), has_proposal))
    }

    /// Checks for lagging followers. Also lets the high watermark advance past followers that did not join the ISR in
    /// time. The returned flag is whether an ISR change was proposed. Non-blocking; call about once per second.
    pub fn check_in_sync(&self, silence: Silence<'_>, now_ms: i64) -> (Progress, bool) {
        let mut state = lock(&self.state);
        let visible = state.log.visible.offset;
        let is_online = state.status == Status::Online;
        let min_insync_replicas = state.log.config.min_insync_replicas;
        let followers = state.followers.as_mut().filter(|_| is_online);
        let Some(followers) = followers else {
            return (Progress::default(), false);
        };
        followers.expire_silent(silence, min_insync_replicas);
        let has_proposal = followers.consider_leaving(visible, now_ms);
        let before = state.high_watermark.offset;
        state.advance_high_watermark();
        let has_moved = state.high_watermark.offset > before;
        (
            if has_moved {
                state.take_progress()
            } else {
                Progress::default()
            },
            has_proposal,
        )
    }

    /// Returns the offset below which every replica is known to have compacted its log; -1 if unknown. Non-blocking.
    pub fn compacted_by_all(&self) -> i64 {
        lock(&self.state).compacted_by_all()
    }

    /// Returns the ISR change to propose to the controller. Each is returned only once. Non-blocking.
    pub fn take_isr_change(&self) -> Option<IsrChange> {
        let mut state = lock(&self.state);
        let new_isr = state.followers.as_mut()?.take_proposal()?;
        Some(IsrChange {
            leader_epoch: state.leader.epoch,
            partition_epoch: state.leader.partition_epoch,
            new_isr,
        })
    }

    /// Discards the ISR change based on `partition_epoch` after the controller has rejected it. Non-blocking.
    pub fn reject_isr_change(&self, partition_epoch: i32) {
        let mut state = lock(&self.state);
        if state.leader.partition_epoch == partition_epoch
            && let Some(followers) = &mut state.followers
        {
            followers.reject_proposal();
        }
    }

    /// Checks after an append that enough replicas are in sync, including those proposed to join. Non-blocking.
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
    fn begin_leading(&mut self, leader_epoch: i32, is_alone_in_sync: bool) {
        if self.leader.is_leader && self.leader.epoch == leader_epoch {
            return;
        }
        if !self.leader.is_leader {
            self.leader.led_since_epoch = leader_epoch;
            // A coordinator reloads the log when it becomes the leader, so it need not learn of records lost earlier.
            self.cut = None;
        }
        self.leader.is_leader = true;
        self.leader.epoch = leader_epoch;
        self.leader.epoch_start_offset = self.log.next_offset;
        self.log.begin_epoch(leader_epoch);
        self.hold_new_leader(is_alone_in_sync);
    }

    /// Stops tracking batch end positions, unless the high watermark waits for the bucket or for a sync.
    fn drop_ends(&mut self) {
        if self.log.config.remote.awaits_bucket || self.log.awaits_sync() {
            self.remember_ends();
        } else if !self.is_diskless() {
            self.log.ends = None;
        }
    }

    /// Starts tracking batch end positions, because with replication the high watermark can be below the log end.
    pub(super) fn remember_ends(&mut self) {
        self.log.track_ends();
    }

    /// See `Partition::compacted_by_all`. No replica may remove a tombstone or transaction marker above this offset,
    /// because another replica may still have the records that the tombstone deletes or the marker aborts.
    pub(super) fn compacted_by_all(&self) -> i64 {
        match &self.followers {
            Some(followers) => followers.lowest_clean_offset(self.log.io.cell.clean_offset().unwrap_or(-1)),
            None if self.leader.is_leader => i64::MAX,
            None => self.leader_compacted_by_all,
        }
    }

    /// Returns the offset to which the high watermark may advance, or `None` if it must not move.
    pub(super) fn replicated_offset(&self) -> Option<i64> {
        let own = self.log.committable_offset().min(self.stored_offset());
        match &self.followers {
            Some(followers) => followers.replicated_offset(own, self.log.config.min_insync_replicas),
            None if self.leader.is_leader => Some(own),
            None => Some(self.leader_high_watermark.min(own)),
        }
    }
}
