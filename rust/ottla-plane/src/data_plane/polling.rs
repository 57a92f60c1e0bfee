//! Events that do not come from a client: completed writes, expired deadlines and free space in a write buffer.

use ottla_log::log_dir::{Outcome, PartitionId};
use ottla_record::types::TopicPartition;

use super::{DataPlane, Now, SessionId};
use crate::partition::AppendState;
use crate::session::pipeline::{Session, Slot};

impl DataPlane {
    /// Processes completions and expired deadlines. Returns the sessions to `advance` and to send output for.
    pub fn poll(&mut self, now: Now) -> Vec<SessionId> {
        if self.threads.is_first() {
            self.collect_completions(now);
        }
        self.collect_messages(now);
        self.collect_changes(now);
        for index in 0..self.log_dirs.len() {
            self.resume_stalled(index, now);
        }
        for done in self.validator.drain() {
            self.on_checked(done, now);
        }
        self.collect_lookups(now);
        while let Some((deadline_ms, session_id, slot_id)) = self.deadlines.first().copied()
            && deadline_ms <= now.now_ms
        {
            self.deadlines.pop_first();
            self.on_deadline(session_id, slot_id, now);
        }
        self.take_touched()
    }

    /// Like `poll`, but processes only I/O completions. Safe to call at any time, on the first thread's plane. Returns
    /// the sessions that have output to send.
    pub fn process_completions(&mut self, now: Now) -> Vec<SessionId> {
        self.collect_completions(now);
        self.take_touched()
    }

    fn collect_completions(&mut self, now: Now) {
        let completions: Vec<_> = self.log_dirs.iter().flat_map(|dir| dir.drain_completions()).collect();
        self.threads.announce_free_space();
        for completion in completions {
            let id = completion.partition;
            let Some(entry) = self.table.get(id) else { continue };
            let progress = entry.partition.on_completion(&completion);
            if completion.outcome == Outcome::Remote {
                self.moved.insert(id);
            }
            if progress.went_offline {
                self.offline.push(id);
            }
            if progress.high_watermark_moved || progress.appends_failed || progress.went_offline {
                self.on_progress(id, progress.appends_failed || progress.went_offline, now);
            } else if progress.written_moved {
                // The high watermark cannot advance until the followers have fetched these records.
                self.threads.announce_progress(&entry.partition, false);
                self.acknowledge(id, false, now);
                self.wake_fetchers(id, false, now);
            }
        }
    }

    /// Returns the sessions that have had new work since the last call.
    pub fn take_touched(&mut self) -> Vec<SessionId> {
        for session_id in &self.touched {
            if let Some(session) = self.sessions.get_mut(session_id) {
                session.is_touched = false;
            }
        }
        std::mem::take(&mut self.touched)
    }

    /// Returns whether `poll` has work even without a completion or an expired deadline.
    pub fn has_touched(&self) -> bool {
        !self.touched.is_empty() || !self.moved.is_empty() || self.stalled.iter().any(|stalled| !stalled.is_empty())
    }

    /// Returns whether `take_moved` has partitions.
    pub fn has_moved(&self) -> bool {
        !self.moved.is_empty()
    }

    /// Returns the time at which `poll` must be called next.
    pub fn next_deadline_ms(&self) -> Option<i64> {
        self.deadlines.first().map(|(deadline_ms, ..)| *deadline_ms)
    }

    /// Returns the partitions that have a subscriber (see `watch`) and whose high watermark moved or whose appends
    /// failed since the last call. Each comes with its current high watermark.
    pub fn take_moved(&mut self) -> Vec<(TopicPartition, i64)> {
        let moved = std::mem::take(&mut self.moved).into_iter();
        let entries = moved.filter_map(|id| self.table.get(id));
        entries
            .map(|entry| (entry.topic_partition.clone(), entry.partition.offsets().high_watermark))
            .collect()
    }

    /// Returns the partitions whose log went offline since the last call. `Partition::reopen` brings them back.
    pub fn take_offline(&mut self) -> Vec<PartitionId> {
        std::mem::take(&mut self.offline)
    }

    /// Marks a session so that `poll` returns it.
    pub fn touch(&mut self, session_id: SessionId) {
        if let Some(session) = self.sessions.get_mut(&session_id)
            && !session.is_touched
        {
            session.is_touched = true;
            self.touched.push(session_id);
        }
    }

    fn on_deadline(&mut self, session_id: SessionId, slot_id: u64, now: Now) {
        if self.unmute(session_id, slot_id) {
            return;
        }
        match self
            .sessions
            .get_mut(&session_id)
            .and_then(|session| session.slot(slot_id))
        {
            Some(Slot::Produce(_)) => self.on_produce_timeout(session_id, slot_id, now),
            Some(Slot::Commit(_)) => self.finish_commit(session_id, slot_id, AppendState::Pending, now),
            Some(Slot::Fetch(_)) => self.complete_fetch(session_id, slot_id, now),
            _ => {}
        }
    }

    /// Wakes the requests that wait for a partition after its high watermark moved or, if `failed`, appends were lost.
    pub(super) fn on_progress(&mut self, id: PartitionId, failed: bool, now: Now) {
        if let Some(entry) = self.table.get(id) {
            self.threads.announce_progress(&entry.partition, failed);
        }
        self.acknowledge(id, failed, now);
        self.wake_fetchers(id, failed, now);
        let entry = self.table.get(id);
        if entry.is_some_and(|entry| entry.attached.is_watched(&entry.partition, failed)) {
            self.moved.insert(id);
        }
    }

    fn resume_stalled(&mut self, log_dir: usize, now: Now) {
        if self.stalled[log_dir].is_empty() {
            return;
        }
        self.threads.expect_free_space();
        if self.log_dirs[log_dir].tail_bytes() * 2 > self.options.tail_max_bytes {
            return;
        }
        for session_id in std::mem::take(&mut self.stalled[log_dir]) {
            let Some(request) = self.sessions.get_mut(&session_id).and_then(Session::take_held) else {
                continue;
            };
            self.on_produce(session_id, request, now);
            self.touch(session_id);
        }
    }
}
