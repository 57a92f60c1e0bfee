//! Serves the `OffsetCommit` requests that a grant covers: appends their records, and responds as for acks=all.

use std::sync::Arc;

use ottla_record::validate::Origin;

use super::acknowledging::Acks;
use super::{DataPlane, Now, SessionId};
use crate::partition::{AppendState, Declined};
use crate::session::header::OFFSET_COMMIT;
use crate::session::output::Chunk;
use crate::session::pipeline::{ControlRequest, Slot};
use crate::session::waiting::PendingCommit;

const COORDINATOR_NOT_AVAILABLE: i16 = 15;
const NOT_COORDINATOR: i16 = 16;

impl DataPlane {
    /// Serves a request if it is a granted commit. Otherwise returns it, for Python.
    ///
    /// With `may_wait`, a commit waits for a coordinator that is writing. If it went to Python instead, it would keep
    /// the gate suspended for the next one, and a busy shard would never return to the data plane.
    pub(super) fn try_commit(
        &mut self,
        session_id: SessionId,
        request: ControlRequest,
        may_wait: bool,
        now: Now,
    ) -> Option<ControlRequest> {
        // Python meters the time of these requests, and throttles their clients.
        if request.api_key != OFFSET_COMMIT || self.has_quotas() {
            return Some(request);
        }
        match (self.append_commit(session_id, &request, now), may_wait) {
            (Ok(()), _) => None,
            (Err(Declined::Suspended), true) => {
                let grant = self.sessions.get(&session_id)?.commit_grant.as_ref()?;
                grant.gate.after_suspension(self.threads.retry_of(session_id, request));
                None
            }
            (Err(_), _) => Some(request),
        }
    }

    /// Resumes a commit that has waited for its coordinator.
    pub(super) fn retry_commit(&mut self, session_id: SessionId, request: ControlRequest, now: Now) {
        let session = self.sessions.get_mut(&session_id);
        if session.is_some_and(|session| session.is_pending(request.request_id))
            && let Some(request) = self.try_commit(session_id, request, false, now)
            && let Some(session) = self.sessions.get_mut(&session_id)
        {
            session.query = Some(request);
            self.touch(session_id);
        }
    }

    fn append_commit(&mut self, session_id: SessionId, request: &ControlRequest, now: Now) -> Result<(), Declined> {
        let session = self.sessions.get_mut(&session_id);
        let session = session.filter(|session| session.admission.is_admitted());
        let session = session.ok_or(Declined::ForCoordinator)?;
        let grant = session.commit_grant.as_ref().ok_or(Declined::ForCoordinator)?;
        let (records, response) = grant.read(request, now.wall_ms).ok_or(Declined::ForCoordinator)?;
        let partition = grant.gate.partition();
        let entry = self.table.get_mut(partition.id()).ok_or(Declined::ForCoordinator)?;
        let context = entry.attached.rules.context(Origin::Coordinator, i16::MAX, now.wall_ms);
        self.threads.expect_progress(partition);
        let appended = grant.gate.append(records, &context, || grant.state.renew(now.now_ms))?;
        let (slot_id, deadline_ms) = (request.request_id, now.now_ms + grant.timeout_ms);
        let pending = PendingCommit {
            gate: Arc::clone(&grant.gate),
            appended,
            response,
            deadline_ms,
            started_us: now.stopwatch_us,
            size_bytes: request.body.len(),
        };
        session.put(Some(slot_id), Slot::Commit(Box::new(pending)), 0);
        self.deadlines.insert((deadline_ms, session_id, slot_id));
        let queue = entry.attached.queue(Acks::All);
        // After a rollback, the queue may still have lost appends with higher offsets.
        let place = queue.partition_point(|(other, ..)| other.last_offset <= appended.last_offset);
        queue.insert(place, (appended, session_id, slot_id));
        Ok(())
    }

    /// Responds to a commit whose append has settled or timed out, with the errors of Python's `coordinator_error`.
    pub(super) fn finish_commit(&mut self, session_id: SessionId, slot_id: u64, state: AppendState, now: Now) {
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return;
        };
        let Some(slot @ Slot::Commit(_)) = session.slot(slot_id) else {
            return;
        };
        let Slot::Commit(pending) = std::mem::replace(slot, Slot::AwaitingPython) else {
            return;
        };
        let error_code = match state {
            AppendState::Committed => {
                pending.gate.on_committed(&pending.appended);
                0
            }
            AppendState::Failed | AppendState::Deposed => NOT_COORDINATOR,
            AppendState::Pending | AppendState::Written => COORDINATOR_NOT_AVAILABLE,
        };
        let metrics = &mut self.metrics.offset_commit;
        metrics.count_errors(std::iter::repeat_n(error_code, pending.response.partition_count()));
        metrics.observe(pending.size_bytes, now.stopwatch_us.saturating_sub(pending.started_us));
        self.deadlines.remove(&(pending.deadline_ms, session_id, slot_id));
        session.complete(slot_id, vec![Chunk::Bytes(pending.response.finish(error_code))]);
        self.touch(session_id);
    }
}
