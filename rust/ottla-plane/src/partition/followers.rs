//! The leader's view of its followers, from which it derives the ISR and the high watermark.
//!
//! Kafka: `Partition` and `Replica`. The leader proposes ISR changes and the controller decides. Until the decision
//! arrives, the high watermark waits for both the current and the proposed ISR (the "maximal ISR").

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, PoisonError, RwLock};

use super::FollowerFetch;

/// The epochs of the registered brokers (KIP-903), used to ignore replication progress from before a broker's restart.
#[derive(Debug, Default)]
pub struct BrokerEpochs(RwLock<HashMap<i32, i64>>);

/// The placeholder for an unknown broker epoch, for example if a fetch request contains none.
const UNKNOWN_BROKER_EPOCH: i64 = -1;
/// Minimum time that the high watermark waits for the next fetch of a follower that is about to join the ISR.
const JOIN_WAIT_MS_MIN: i64 = 500;

impl BrokerEpochs {
    /// Replaces all broker epochs; -1 for a broker that may not join an ISR now.
    pub fn set(&self, epochs: HashMap<i32, i64>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = epochs;
    }

    /// Returns a broker's epoch, or -1 if it is unknown.
    pub fn get(&self, node_id: i32) -> i64 {
        let epochs = self.0.read().unwrap_or_else(PoisonError::into_inner);
        epochs.get(&node_id).copied().unwrap_or(UNKNOWN_BROKER_EPOCH)
    }

    /// Returns whether the broker has registered again since `broker_epoch`.
    pub fn is_stale(&self, node_id: i32, broker_epoch: i64) -> bool {
        broker_epoch != UNKNOWN_BROKER_EPOCH && broker_epoch < self.get(node_id)
    }

    fn may_join_isr(&self, follower: &Follower) -> bool {
        let registered = self.get(follower.node_id);
        registered != UNKNOWN_BROKER_EPOCH && [UNKNOWN_BROKER_EPOCH, registered].contains(&follower.broker_epoch)
    }
}

/// Broker-wide state that partition leaders need.
#[derive(Clone, Debug)]
pub struct LeaderContext {
    /// This broker's id.
    pub node_id: i32,
    /// `replica.lag.time.max.ms`: a follower that has not caught up within this time is out of sync.
    pub lag_time_max_ms: i64,
    /// The registered brokers.
    pub broker_epochs: Arc<BrokerEpochs>,
}

/// Detects followers that have stopped fetching. The controller cannot fence a broker that is unreachable only from the
/// leader.
#[derive(Clone, Copy, Debug)]
pub struct Silence<'a> {
    /// A broker that has not fetched since this time (monotonic ms) is considered to have stopped fetching.
    pub since_ms: i64,
    /// When each broker last fetched any partition from this broker, plus the estimated transfer time of the response.
    pub last_fetch_ms: &'a BTreeMap<i32, i64>,
}

impl Silence<'_> {
    fn covers(&self, follower: &Follower) -> bool {
        let last_fetch_ms = self.last_fetch_ms.get(&follower.node_id);
        follower.last_caught_up_ms < self.since_ms && last_fetch_ms.is_none_or(|at_ms| *at_ms < self.since_ms)
    }
}

/// An ISR change that the leader proposes to the controller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IsrChange {
    /// The epoch in which this broker leads.
    pub leader_epoch: i32,
    /// The partition epoch that the change is based on.
    pub partition_epoch: i32,
    /// The proposed ISR as (node id, broker epoch); the epoch is -1 if unknown.
    pub new_isr: Vec<(i32, i64)>,
}

/// A follower as its leader sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Follower {
    /// The follower's broker id.
    pub node_id: i32,
    /// Whether the follower is in the ISR that the controller committed.
    pub is_in_isr: bool,
    /// The follower's log end offset as of its last fetch; -1 before its first fetch.
    pub log_end_offset: i64,
    /// The follower's log start offset as of its last fetch; -1 before its first fetch.
    pub log_start_offset: i64,
    /// When the follower was last caught up, in monotonic ms.
    pub last_caught_up_ms: i64,
    /// The broker epoch in the follower's last fetch.
    broker_epoch: i64,
    last_fetch_ms: i64,
    /// The leader's log end offset at the time of the follower's last fetch.
    leader_end_offset: i64,
    /// Until this time, the high watermark waits for this follower even if it is not in the ISR.
    awaited_until_ms: i64,
    /// The follower's log is compacted below this offset; -1 if unknown.
    clean_offset: i64,
}

impl Follower {
    fn new(node_id: i32) -> Self {
        Self {
            node_id,
            is_in_isr: false,
            log_end_offset: -1,
            log_start_offset: -1,
            last_caught_up_ms: i64::MIN / 2,
            broker_epoch: UNKNOWN_BROKER_EPOCH,
            last_fetch_ms: i64::MIN / 2,
            leader_end_offset: -1,
            awaited_until_ms: i64::MIN,
            clean_offset: -1,
        }
    }

    fn is_caught_up(&self, leader_end_offset: i64, now_ms: i64, lag_time_max_ms: i64) -> bool {
        self.log_end_offset == leader_end_offset || now_ms - self.last_caught_up_ms <= lag_time_max_ms
    }
}

#[derive(Debug)]
struct Proposal {
    isr: Vec<i32>,
    is_taken: bool,
}

/// The followers of a partition that this broker leads.
#[derive(Debug)]
pub(super) struct Followers {
    context: LeaderContext,
    all: Vec<Follower>,
    proposal: Option<Proposal>,
    /// The most recent `now_ms` argument of any method call.
    now_ms: i64,
}

impl Followers {
    /// Creates the state with no followers.
    pub fn new(context: LeaderContext) -> Self {
        Self {
            context,
            all: Vec::new(),
            proposal: None,
            now_ms: i64::MIN / 2,
        }
    }

    /// Applies the controller's replica list and ISR. In a new leader epoch (`is_new_epoch`), every in-sync follower
    /// gets the full `replica.lag.time.max.ms` to start fetching.
    pub fn update(&mut self, replicas: &[i32], isr: &[i32], is_new_epoch: bool, now_ms: i64) {
        self.now_ms = self.now_ms.max(now_ms);
        self.proposal = None;
        let mut before = std::mem::replace(&mut self.all, Vec::with_capacity(replicas.len().saturating_sub(1)));
        for &node_id in replicas.iter().filter(|node_id| **node_id != self.context.node_id) {
            let known = before.iter().position(|follower| follower.node_id == node_id);
            let mut follower = known.map_or_else(|| Follower::new(node_id), |place| before.swap_remove(place));
            if follower.is_in_isr && !isr.contains(&node_id) {
                follower.awaited_until_ms = i64::MIN;
            }
            follower.is_in_isr = isr.contains(&node_id);
            if is_new_epoch && follower.is_in_isr {
                follower.last_caught_up_ms = now_ms;
            }
            self.all.push(follower);
        }
    }

    /// Returns all followers.
    pub fn list(&self) -> &[Follower] {
        &self.all
    }

    /// Returns the followers whose brokers are not fenced.
    pub fn alive(&self) -> impl Iterator<Item = &Follower> {
        let is_alive = |follower: &&Follower| self.context.broker_epochs.get(follower.node_id) != UNKNOWN_BROKER_EPOCH;
        self.all.iter().filter(is_alive)
    }

    /// Returns whether the broker is a follower.
    pub fn contains(&self, node_id: i32) -> bool {
        self.all.iter().any(|follower| follower.node_id == node_id)
    }

    /// Returns whether a follower is outside the ISR, and none of its fetches has matched this leader's log yet.
    pub fn is_unverified(&self, node_id: i32) -> bool {
        let mut unverified = self
            .all
            .iter()
            .filter(|each| !each.is_in_isr && each.log_end_offset < 0);
        unverified.any(|follower| follower.node_id == node_id)
    }

    /// Returns the size of the committed ISR, including the leader.
    pub fn in_sync_count(&self) -> usize {
        1 + self.all.iter().filter(|follower| follower.is_in_isr).count()
    }

    /// Like `in_sync_count`, but includes followers that are proposed to join.
    pub fn maximal_in_sync_count(&self) -> usize {
        let count = self.all.iter().filter(|follower| self.is_in_maximal_isr(follower));
        1 + count.count()
    }

    /// Returns `min.insync.replicas`, capped at the number of replicas.
    pub fn required(&self, min_insync_replicas: i32) -> usize {
        let required = usize::try_from(min_insync_replicas).unwrap_or(1);
        required.min(self.all.len() + 1)
    }

    fn is_in_maximal_isr(&self, follower: &Follower) -> bool {
        let is_proposed = |proposal: &Proposal| proposal.isr.contains(&follower.node_id);
        follower.is_in_isr || self.proposal.as_ref().is_some_and(is_proposed)
    }

    /// Records a follower's fetch, which confirms that it has every record before `fetch_offset`.
    pub fn on_fetch(
        &mut self,
        node_id: i32,
        broker_epoch: i64,
        (log_start_offset, fetch_offset): (i64, i64),
        leader_end_offset: i64,
        now_ms: i64,
    ) {
        self.now_ms = self.now_ms.max(now_ms);
        let registered_epoch = self.context.broker_epochs.get(node_id);
        let Some(follower) = self.all.iter_mut().find(|follower| follower.node_id == node_id) else {
            return;
        };
        // Ignore a fetch that the follower sent before it restarted: the restart may have lost records.
        if broker_epoch != UNKNOWN_BROKER_EPOCH && broker_epoch < registered_epoch.max(follower.broker_epoch) {
            return;
        }
        if fetch_offset >= leader_end_offset {
            follower.last_caught_up_ms = follower.last_caught_up_ms.max(now_ms);
        } else if fetch_offset >= follower.leader_end_offset {
            // The follower has every record that the leader had at the time of the follower's previous fetch.
            follower.last_caught_up_ms = follower.last_caught_up_ms.max(follower.last_fetch_ms);
        }
        let interval_ms = now_ms - follower.last_fetch_ms;
        let keeps_up = fetch_offset > follower.log_end_offset && fetch_offset >= follower.leader_end_offset;
        if keeps_up && interval_ms <= self.context.lag_time_max_ms {
            let wait_ms = (2 * interval_ms).max(JOIN_WAIT_MS_MIN);
            follower.awaited_until_ms = now_ms + wait_ms.min(self.context.lag_time_max_ms);
        }
        follower.log_end_offset = fetch_offset;
        follower.log_start_offset = log_start_offset;
        follower.broker_epoch = broker_epoch;
        follower.leader_end_offset = leader_end_offset;
        follower.last_fetch_ms = now_ms;
    }

    /// Returns whether a follower is in the maximal ISR, and was last seen caught up with exactly this fetch.
    pub fn is_recorded_in_sync(&self, fetch: FollowerFetch) -> bool {
        self.all.iter().any(|follower| {
            follower.node_id == fetch.node_id
                && self.is_in_maximal_isr(follower)
                && follower.broker_epoch == fetch.broker_epoch
                && follower.log_start_offset == fetch.log_start_offset
                && follower.log_end_offset == fetch.fetch_offset
                && follower.leader_end_offset == fetch.fetch_offset
                && follower.clean_offset == fetch.clean_offset.min(fetch.fetch_offset)
        })
    }

    /// Records that a follower's fetch session skipped this partition until `at_ms`, because both logs ended at
    /// `offset`. That counts like a fetch at that time.
    pub fn on_heartbeat(&mut self, node_id: i32, offset: i64, at_ms: i64) {
        let is_it = |follower: &&mut Follower| {
            follower.node_id == node_id && follower.log_end_offset == offset && follower.leader_end_offset == offset
        };
        if let Some(follower) = self.all.iter_mut().find(is_it) {
            follower.last_caught_up_ms = follower.last_caught_up_ms.max(at_ms);
            follower.last_fetch_ms = follower.last_fetch_ms.max(at_ms);
        }
    }

    /// Returns whether a follower could leave the ISR, or stop being awaited, only because time passes.
    pub fn is_any_lagging(&self, leader_end_offset: i64) -> bool {
        self.all.iter().any(|follower| {
            if follower.is_in_isr {
                follower.log_end_offset != leader_end_offset
            } else {
                self.now_ms <= follower.awaited_until_ms
            }
        })
    }

    /// Returns a value that changes with the followers' membership and offsets, but not with the times of their fetches.
    pub fn digest(&self) -> u64 {
        let values = self.all.iter().flat_map(|follower| {
            [
                i64::from(follower.node_id),
                i64::from(follower.is_in_isr) + 2 * i64::from(self.is_in_maximal_isr(follower)),
                follower.broker_epoch,
                follower.log_start_offset,
                follower.log_end_offset,
                follower.clean_offset,
            ]
        });
        // Each step is a bijection, so a change of one value always changes the result.
        values.fold(1 + u64::from(self.proposal.is_some()), |digest, value| {
            (digest.rotate_left(23) ^ value.cast_unsigned()).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        })
    }

    /// Records the offset below which a follower has compacted its log.
    pub fn set_clean_offset(&mut self, node_id: i32, clean_offset: i64) {
        if let Some(follower) = self.all.iter_mut().find(|follower| follower.node_id == node_id) {
            follower.clean_offset = clean_offset;
        }
    }

    /// Returns the offset below which all replicas, in sync or not, have compacted. `own` is the leader's clean offset.
    pub fn lowest_clean_offset(&self, own: i64) -> i64 {
        self.all
            .iter()
            .map(|follower| follower.clean_offset)
            .fold(own, i64::min)
    }

    /// Returns the offset up to which all in-sync replicas have replicated, or `None` if the ISR is too small to
    /// commit.
    ///
    /// A follower outside the ISR also counts, until its next fetch is due, if it keeps up and is eligible to join.
    /// Otherwise the high watermark could always stay ahead of that follower, and it could never join.
    pub fn replicated_offset(&self, leader_end_offset: i64, min_insync_replicas: i32) -> Option<i64> {
        if self.in_sync_count() < self.required(min_insync_replicas) {
            return None;
        }
        let mut offset = leader_end_offset;
        for follower in self
            .all
            .iter()
            .filter(|follower| follower.log_end_offset < leader_end_offset)
        {
            let is_awaited =
                || self.now_ms <= follower.awaited_until_ms && self.context.broker_epochs.may_join_isr(follower);
            if self.is_in_maximal_isr(follower) || is_awaited() {
                offset = offset.min(follower.log_end_offset);
            }
        }
        Some(offset)
    }

    /// Proposes adding a follower to the ISR if it has reached the high watermark and the start of this leader epoch.
    pub fn consider_joining(&mut self, node_id: i32, high_watermark: i64, epoch_start_offset: i64) -> bool {
        let joins = |follower: &Follower| {
            follower.node_id == node_id
                && !follower.is_in_isr
                && follower.log_end_offset >= high_watermark.max(epoch_start_offset)
                && self.context.broker_epochs.may_join_isr(follower)
        };
        if self.proposal.is_some() || !self.all.iter().any(joins) {
            return false;
        }
        self.propose(|follower| follower.is_in_isr || follower.node_id == node_id);
        true
    }

    /// Marks followers that stopped fetching as lagging, without waiting for `replica.lag.time.max.ms`. Applies only if
    /// enough other replicas, including at least one follower, are in sync to continue without them.
    pub fn expire_silent(&mut self, silence: Silence<'_>, min_insync_replicas: i32) {
        let heard = self.all.iter().filter(|each| each.is_in_isr && !silence.covers(each));
        if 1 + heard.count() >= self.required(min_insync_replicas).max(2) {
            for follower in self.all.iter_mut().filter(|follower| silence.covers(follower)) {
                follower.last_caught_up_ms = i64::MIN / 2;
            }
        }
    }

    /// Proposes removing the followers that have lagged for too long from the ISR.
    pub fn consider_leaving(&mut self, leader_end_offset: i64, now_ms: i64) -> bool {
        self.now_ms = self.now_ms.max(now_ms);
        let lag_time_max_ms = self.context.lag_time_max_ms;
        let leaves = |follower: &Follower| {
            follower.is_in_isr && !follower.is_caught_up(leader_end_offset, now_ms, lag_time_max_ms)
        };
        if self.proposal.is_some() || !self.all.iter().any(leaves) {
            return false;
        }
        self.propose(|follower| follower.is_in_isr && !leaves(follower));
        true
    }

    fn propose(&mut self, is_in_sync: impl Fn(&Follower) -> bool) {
        let followers = self.all.iter().filter(|follower| is_in_sync(follower));
        let isr = [self.context.node_id]
            .into_iter()
            .chain(followers.map(|follower| follower.node_id));
        self.proposal = Some(Proposal {
            isr: isr.collect(),
            is_taken: false,
        });
    }

    /// Returns the proposed ISR with broker epochs. Each proposal is returned only once.
    pub fn take_proposal(&mut self) -> Option<Vec<(i32, i64)>> {
        let proposal = self.proposal.as_mut().filter(|proposal| !proposal.is_taken)?;
        proposal.is_taken = true;
        let (followers, own_id) = (&self.all, self.context.node_id);
        let epoch_of = |node_id: i32| {
            if node_id == own_id {
                return self.context.broker_epochs.get(own_id);
            }
            let follower = followers.iter().find(|follower| follower.node_id == node_id);
            follower.map_or(UNKNOWN_BROKER_EPOCH, |follower| follower.broker_epoch)
        };
        Some(
            proposal
                .isr
                .iter()
                .map(|&node_id| (node_id, epoch_of(node_id)))
                .collect(),
        )
    }

    /// Returns whether `isr` is the proposed ISR.
    pub fn has_proposed(&self, isr: &[i32]) -> bool {
        let is_it = |proposal: &Proposal| {
            proposal.isr.len() == isr.len() && isr.iter().all(|node_id| proposal.isr.contains(node_id))
        };
        self.proposal.as_ref().is_some_and(is_it)
    }

    /// Discards the proposal after the controller has rejected it.
    pub fn reject_proposal(&mut self) {
        self.proposal = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAG_MS: i64 = 30_000;

    fn led_by_1(isr: &[i32]) -> Followers {
        let broker_epochs = Arc::new(BrokerEpochs::default());
        broker_epochs.set([(1, 11), (2, 12), (3, 13)].into());
        let mut followers = Followers::new(LeaderContext {
            node_id: 1,
            lag_time_max_ms: LAG_MS,
            broker_epochs,
        });
        followers.update(&[1, 2, 3], isr, true, 0);
        followers
    }

    #[test]
    fn a_commit_waits_for_all_in_sync_replicas() {
        let mut followers = led_by_1(&[1, 2, 3]);
        assert_eq!(followers.replicated_offset(10, 1), Some(-1));
        followers.on_fetch(2, 12, (0, 10), 10, 5);
        followers.on_fetch(3, 13, (0, 7), 10, 5);
        assert_eq!(followers.replicated_offset(10, 1), Some(7));
    }

    #[test]
    fn nothing_is_committed_while_too_few_are_in_sync() {
        let mut followers = led_by_1(&[1]);
        followers.on_fetch(2, 12, (0, 10), 10, 5);
        assert_eq!(followers.replicated_offset(10, 2), None);
        assert_eq!(followers.replicated_offset(10, 1), Some(10));
    }

    #[test]
    fn joining_and_leaving_followers_count_until_the_controller_decides() {
        let mut followers = led_by_1(&[1, 3]);
        followers.on_fetch(3, 13, (0, 10), 10, 5);
        followers.on_fetch(2, 12, (0, 10), 10, 5);
        assert!(followers.consider_joining(2, 10, 0));
        assert_eq!(followers.take_proposal(), Some(vec![(1, 11), (2, 12), (3, 13)]));
        assert_eq!(followers.take_proposal(), None);
        followers.on_fetch(3, 13, (0, 20), 20, 6);
        assert_eq!(followers.replicated_offset(20, 1), Some(10));
        followers.update(&[1, 2, 3], &[1, 2, 3], false, 7);

        assert!(!followers.consider_leaving(20, 5 + LAG_MS));
        followers.on_fetch(3, 13, (0, 20), 20, 6 + LAG_MS);
        assert!(followers.consider_leaving(20, 6 + LAG_MS));
        assert_eq!(followers.take_proposal(), Some(vec![(1, 11), (3, 13)]));
        assert_eq!(followers.replicated_offset(20, 1), Some(10));
        followers.update(&[1, 2, 3], &[1, 3], false, 7 + LAG_MS);
        assert_eq!(followers.replicated_offset(20, 1), Some(20));
    }

    #[test]
    fn a_follower_that_the_controller_removed_is_not_awaited() {
        let mut followers = led_by_1(&[1, 2, 3]);
        followers.on_fetch(2, 12, (0, 5), 5, 1);
        followers.on_fetch(2, 12, (0, 10), 10, 5);
        followers.on_fetch(3, 13, (0, 11), 11, 6);
        followers.update(&[1, 2, 3], &[1, 3], false, 7);
        assert_eq!(followers.replicated_offset(11, 2), Some(11));
        followers.on_fetch(2, 12, (0, 10), 11, 8); // follower 2 fetches again, but makes no progress
        assert_eq!(followers.replicated_offset(11, 2), Some(11));
    }

    #[test]
    fn a_follower_that_is_about_to_join_is_awaited_only_for_its_next_fetch() {
        let mut followers = led_by_1(&[1]);
        followers.on_fetch(2, 12, (0, 0), 10, 0);
        assert_eq!(followers.replicated_offset(20, 1), Some(20));
        followers.on_fetch(2, 12, (0, 10), 20, 100);
        assert_eq!(followers.replicated_offset(30, 1), Some(10));
        followers.consider_leaving(30, 101 + JOIN_WAIT_MS_MIN);
        assert_eq!(followers.replicated_offset(30, 1), Some(30));
    }

    #[test]
    fn the_lowest_clean_offset_includes_absent_replicas() {
        let mut followers = led_by_1(&[1, 2]);
        followers.set_clean_offset(2, 80);
        assert_eq!(followers.lowest_clean_offset(90), -1);
        followers.set_clean_offset(3, 85);
        assert_eq!(followers.lowest_clean_offset(90), 80);
        assert_eq!(followers.lowest_clean_offset(70), 70);
    }

    /// Returns the ISR proposed at time 4000 ms, if both followers were caught up at `caught_up_ms` and now lag.
    fn proposed_after_silence(caught_up_ms: i64, last_fetch_ms: &[(i32, i64)]) -> Option<Vec<i32>> {
        let mut followers = led_by_1(&[1, 2, 3]);
        followers.on_fetch(2, 12, (0, 10), 10, caught_up_ms);
        followers.on_fetch(3, 13, (0, 10), 10, caught_up_ms);
        let silence = Silence {
            since_ms: 1000,
            last_fetch_ms: &last_fetch_ms.iter().copied().collect(),
        };
        followers.expire_silent(silence, 1);
        followers.consider_leaving(20, 4000);
        followers.proposal.map(|proposal| proposal.isr)
    }

    #[test]
    fn a_silent_follower_leaves_before_its_lag_time_is_over() {
        assert_eq!(proposed_after_silence(5, &[(2, 5), (3, 3900)]), Some(vec![1, 3]));
        assert_eq!(proposed_after_silence(5, &[(3, 3900)]), Some(vec![1, 3]));
    }

    #[test]
    fn a_follower_keeps_its_lag_time_if_it_fetches_other_partitions_or_is_needed() {
        assert_eq!(proposed_after_silence(5, &[(2, 3900), (3, 3900)]), None);
        assert_eq!(proposed_after_silence(2000, &[(3, 3900)]), None);
        assert_eq!(proposed_after_silence(5, &[]), None);
    }

    #[test]
    fn a_broker_that_was_restarted_joins_only_with_its_new_epoch() {
        let mut followers = led_by_1(&[1]);
        followers.context.broker_epochs.set([(1, 11), (2, 20)].into());
        followers.on_fetch(2, 12, (0, 10), 10, 5);
        assert!(!followers.consider_joining(2, 10, 0));
        followers.on_fetch(2, 20, (0, 10), 10, 5);
        assert!(
            !followers.consider_joining(2, 10, 11),
            "it lacks what was there before this leader"
        );
        assert!(followers.consider_joining(2, 10, 10));
    }
}
