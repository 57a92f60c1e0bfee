//! Completes Produce requests and offset commits when their records are replicated, are lost, or time out.

use std::collections::VecDeque;

use ottla_log::log_dir::PartitionId;

use super::produce::leader_hint;
use super::{DataPlane, Now, ServedPartition, SessionId};
use crate::partition::{AppendState, Appended};
use crate::session::output::Chunk;
use crate::session::pipeline::Slot;
use crate::session::produce::{PartitionResponse, write_response};
use crate::session::waiting::{PendingProduce, Unacknowledged};

const NOT_LEADER_OR_FOLLOWER: i16 = 6;
const REQUEST_TIMED_OUT: i16 = 7;
const NOT_ENOUGH_REPLICAS_AFTER_APPEND: i16 = 20;
const KAFKA_STORAGE_ERROR: i16 = 56;
const NO_LONGER_LEADER: &str = "this broker is no longer the leader of the partition";

/// The replicas that a producer waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Acks {
    /// This broker (acks=1).
    Leader,
    /// All in-sync replicas (acks=-1).
    All,
}

impl Acks {
    /// Returns whether an append in `state` is ready for its response.
    pub fn are_settled(self, state: AppendState) -> bool {
        match state {
            AppendState::Pending => false,
            AppendState::Written => self == Self::Leader,
            AppendState::Committed | AppendState::Failed | AppendState::Deposed => true,
        }
    }
}

impl ServedPartition {
    /// Returns the queue of pending appends, in ascending order of last offset.
    pub(super) fn queue(&mut self, acks: Acks) -> &mut VecDeque<(Appended, SessionId, u64)> {
        match acks {
            Acks::All => &mut self.unacknowledged,
            Acks::Leader => &mut self.unwritten,
        }
    }
}

impl DataPlane {
    /// Returns whether any producer is still waiting for an acknowledgement.
    pub fn has_pending_acknowledgements(&self) -> bool {
        self.table
            .iter()
            .any(|(_, entry)| !entry.attached.unacknowledged.is_empty() || !entry.attached.unwritten.is_empty())
    }

    /// Completes the appends of a partition that have met their `acks` requirement or were lost.
    pub(super) fn acknowledge(&mut self, id: PartitionId, failed: bool, now: Now) {
        self.acknowledge_those(id, Acks::All, failed, now);
        self.acknowledge_those(id, Acks::Leader, failed, now);
    }

    fn acknowledge_those(&mut self, id: PartitionId, acks: Acks, failed: bool, now: Now) {
        let Some(entry) = self.table.get_mut(id) else { return };
        let (partition, queue) = (&entry.partition, entry.attached.queue(acks));
        let mut settled = Vec::new();
        if failed {
            queue.retain(|(appended, session_id, slot_id)| {
                let state = partition.append_state(appended);
                let is_settled = acks.are_settled(state);
                if is_settled {
                    settled.push((*appended, *session_id, *slot_id, state));
                }
                !is_settled
            });
        } else {
            while let Some((appended, session_id, slot_id)) = queue.front().copied() {
                let state = partition.append_state(&appended);
                if !acks.are_settled(state) {
                    break;
                }
                queue.pop_front();
                settled.push((appended, session_id, slot_id, state));
            }
        }
        if settled.is_empty() {
            return;
        }
        let lacks_replicas = acks == Acks::All && partition.check_enough_after_append().is_err();
        let is_watched = entry.attached.is_watched(partition, false);
        if is_watched && settled.iter().any(|(.., state)| *state == AppendState::Committed) {
            // The thread that has moved the high watermark may report that only after this response is sent.
            self.moved.insert(id);
        }
        for (appended, session_id, slot_id, state) in settled {
            let error = match state {
                AppendState::Failed => Some((KAFKA_STORAGE_ERROR, "the write to the log failed")),
                AppendState::Deposed => Some((NOT_LEADER_OR_FOLLOWER, NO_LONGER_LEADER)),
                _ if lacks_replicas => Some((NOT_ENOUGH_REPLICAS_AFTER_APPEND, "too few in-sync replicas remain")),
                _ => None,
            };
            self.settle(session_id, slot_id, id, &appended, error, now);
            self.finish_commit(session_id, slot_id, state, now);
        }
    }

    /// Fails the pending appends of a partition that this broker no longer serves or leads.
    pub(super) fn abandon(&mut self, id: PartitionId, now: Now) {
        self.acknowledge(id, true, now);
        let Some(entry) = self.table.get_mut(id) else { return };
        let waiting = std::mem::take(&mut entry.attached.unacknowledged).into_iter();
        let waiting: Vec<_> = waiting.chain(std::mem::take(&mut entry.attached.unwritten)).collect();
        for (appended, session_id, slot_id) in waiting {
            let error = Some((NOT_LEADER_OR_FOLLOWER, NO_LONGER_LEADER));
            self.settle(session_id, slot_id, id, &appended, error, now);
            self.finish_commit(session_id, slot_id, AppendState::Deposed, now);
        }
    }

    fn settle(
        &mut self,
        session_id: SessionId,
        slot_id: u64,
        id: PartitionId,
        appended: &Appended,
        error: Option<(i16, &str)>,
        now: Now,
    ) {
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return;
        };
        let Some(Slot::Produce(pending)) = session.slot(slot_id) else {
            return;
        };
        let is_it = |append: &Unacknowledged| append.partition_id == id && append.appended == *appended;
        let Some(index) = pending.unacknowledged.iter().position(is_it) else {
            return;
        };
        let append = pending.unacknowledged.swap_remove(index);
        if let Some((code, message)) = error {
            let response = &mut pending.topics[append.topic].partitions[append.partition];
            *response = PartitionResponse::error(response.partition, code, Some(message.to_owned()));
            response.current_leader = self.table.get(id).and_then(|entry| leader_hint(entry, code));
            self.metrics.produce.count_errors([code]);
        }
        if pending.unacknowledged.is_empty() {
            self.finish_produce(session_id, slot_id, now);
        }
    }

    pub(super) fn on_produce_timeout(&mut self, session_id: SessionId, slot_id: u64, now: Now) {
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return;
        };
        let Some(Slot::Produce(pending)) = session.slot(slot_id) else {
            return;
        };
        for append in std::mem::take(&mut pending.unacknowledged) {
            pending.topics[append.topic].partitions[append.partition].error_code = REQUEST_TIMED_OUT;
            self.metrics.produce.count_errors([REQUEST_TIMED_OUT]);
        }
        self.finish_produce(session_id, slot_id, now);
    }

    fn finish_produce(&mut self, session_id: SessionId, slot_id: u64, now: Now) {
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return;
        };
        let Some(Slot::Produce(pending)) = session.slot(slot_id) else {
            return;
        };
        let PendingProduce {
            call,
            deadline_ms,
            topics,
            ..
        } = &**pending;
        let (call, deadline_ms) = (*call, *deadline_ms);
        let reply = write_response(&call, topics);
        session.complete(slot_id, vec![Chunk::Bytes(reply)]);
        self.deadlines.remove(&(deadline_ms, session_id, slot_id));
        self.metrics
            .produce
            .observe(call.size_bytes, now.stopwatch_us.saturating_sub(call.started_us));
        self.touch(session_id);
    }
}
