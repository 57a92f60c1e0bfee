//! When a partition needs a visit although it does not change. Each result holds until the next reported change.

use ottla_record::types::Isolation;

use super::changes::lock;
use super::followers::Followers;
use super::{FollowerFetch, Partition, Status};

impl Partition {
    /// Returns whether a consumer at `offset` has nothing to read. Non-blocking.
    pub fn is_read_to_end(&self, offset: i64, isolation: Isolation) -> bool {
        offset >= lock(&self.state).visible_end(isolation)
    }

    /// Returns whether a follower is in sync and has nothing to read, so that repeating its fetch would show only that
    /// it is alive. Non-blocking.
    pub fn is_followed_to_end(&self, fetch: FollowerFetch) -> bool {
        let state = lock(&self.state);
        let is_recorded = |followers: &Followers| followers.is_recorded_in_sync(fetch);
        fetch.fetch_offset == state.log.visible.offset && state.followers.as_deref().is_some_and(is_recorded)
    }

    /// Records that a follower for which `is_followed_to_end` held at `offset` last fetched at `at_ms`. Non-blocking.
    pub fn on_follower_heartbeat(&self, node_id: i32, offset: i64, at_ms: i64) {
        if let Some(followers) = &mut lock(&self.state).followers {
            followers.on_heartbeat(node_id, offset, at_ms);
        }
    }

    /// Returns whether the passing of time could change the result of `check_in_sync`. Non-blocking.
    pub fn has_lagging_followers(&self) -> bool {
        let state = lock(&self.state);
        let followers = state.followers.as_ref().filter(|_| state.status == Status::Online);
        followers.is_some_and(|followers| followers.is_any_lagging(state.log.visible.offset))
    }

    /// Returns when `on_tick` has work next, in monotonic ms. Call it after `on_tick`. Non-blocking.
    pub fn tick_due_ms(&self) -> Option<i64> {
        let state = lock(&self.state);
        let config = &state.log.config;
        let after = |since_ms: Option<i64>, wait_ms| since_ms?.checked_add(wait_ms).filter(|at_ms| *at_ms < i64::MAX);
        let sync_ms = after(state.unsynced_since_ms, config.flush_ms);
        let expiry_ms = after(
            state.producers_checked_ms,
            config.producer_id_expiration_check_interval_ms,
        );
        let due_ms = sync_ms.into_iter().chain(expiry_ms).min();
        due_ms.filter(|_| state.status == Status::Online)
    }

    /// Returns from when on `delete_old_segments` may have work, in Unix ms. Non-blocking.
    ///
    /// The age of a closed segment, or of records without timestamps, is not known without I/O. Such a log is always due.
    /// So is a tiered or diskless log with local records, whose retention also depends on the free space of the disk.
    pub fn retention_due_ms(&self) -> Option<i64> {
        let state = lock(&self.state);
        let (log, config) = (&state.log, &state.log.config);
        if !log.closed.is_empty() || (state.remote.is_some() && log.active.size_bytes > 0) {
            return Some(i64::MIN);
        }
        if !config.cleanup_policy.delete || log.active.size_bytes == 0 {
            return None;
        }
        let newest_ms = log.active.max_timestamp.timestamp;
        match (config.retention_bytes, config.retention_ms) {
            (0, _) => Some(i64::MIN),
            (_, ..0) => None,
            _ if newest_ms < 0 => Some(i64::MIN),
            (_, retention_ms) => newest_ms.checked_add(retention_ms),
        }
    }

    /// Returns whether the log has segments that the cleaner may compact. Non-blocking.
    pub fn is_cleanable(&self) -> bool {
        let log = &lock(&self.state).log;
        log.config.cleanup_policy.compact && !log.closed.is_empty()
    }
}
