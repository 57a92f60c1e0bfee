//! The quiet partitions of fetch sessions, which an incremental fetch does not read.

use std::collections::BTreeMap;

use ottla_log::log_dir::PartitionId;

use super::{Fetch, FetchSession, FetchSessionCache, Kind, SessionRequest};
use crate::partition_table::TopicKey;
use crate::session::fetch::FetchPartition;
use crate::session::waiting::FetchLimits;

/// Where a fetch waits: the ids of its connection and of its response slot.
pub type ParkedAt = (u64, u64);

/// What the results of all partitions of a session depend on. A partition stays quiet only while this is the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct View {
    /// Who fetches, and at which isolation level. The sizes are 0.
    pub limits: FetchLimits,
    /// The version of the principal's cached permissions.
    pub permissions: u64,
    /// The version of the brokers' racks, for a consumer that may be redirected.
    pub racks: u64,
    /// The follower has registered again since the epoch in its request.
    pub is_stale: bool,
}

/// A partition that is no longer quiet in a session.
#[derive(Debug)]
pub struct Activated {
    /// The partition.
    pub partition_id: PartitionId,
    /// Its entry in the session.
    pub wanted: (TopicKey, FetchPartition),
    /// Its position in the session.
    pub position: u64,
    /// For a follower's session, the follower's id and the time of the last fetch that skipped the partition.
    pub heartbeat: Option<(i32, i64)>,
    /// Where the session's latest fetch was parked. It may have completed since.
    pub parked_at: Option<ParkedAt>,
}

impl FetchSession {
    fn activate(&mut self, position: u64) -> Option<Activated> {
        let cached = self.partitions.get_mut(&position)?;
        let partition_id = cached.quiet.take()?;
        self.active.insert(position);
        let replica_id = self.view.map(|view| view.limits.replica_id).filter(|id| *id >= 0);
        Some(Activated {
            partition_id,
            wanted: (cached.topic.clone(), cached.request),
            position,
            heartbeat: replica_id.map(|id| (id, self.last_used_ms)),
            parked_at: self.parked_at,
        })
    }
}

impl FetchSessionCache {
    /// Sets the view of the session that a request continues. Call it before `begin`.
    pub fn set_view(&mut self, request: SessionRequest, view: View) {
        if self.continued(request).is_ok_and(|session| session.view != Some(view)) {
            self.activate_all(request.session_id);
            if let Some(session) = self.sessions.get_mut(&request.session_id) {
                session.view = Some(view);
            }
        }
    }

    /// Returns the topic of each partition of its session that a request with this view would read.
    pub fn topics(&self, request: SessionRequest, view: View) -> impl Iterator<Item = &TopicKey> {
        let session = self.continued(request).ok();
        let is_same = session.is_some_and(|session| session.view == Some(view));
        let all = session.filter(|_| !is_same).into_iter();
        let active = session.filter(|_| is_same).into_iter();
        all.flat_map(|session| session.partitions.values())
            .chain(active.flat_map(|session| session.active.iter().map(|position| &session.partitions[position])))
            .map(|cached| &cached.topic)
    }

    /// Records where an incremental fetch waits, so that partitions which become active can be added to it.
    pub fn on_parked(&mut self, fetch: &Fetch, parked_at: ParkedAt) {
        if let Kind::Incremental { session_id, .. } = fetch.kind
            && let Some(session) = self.sessions.get_mut(&session_id)
        {
            session.parked_at = Some(parked_at);
        }
    }

    /// Excludes a partition from a session's fetches until it is activated. Has no effect if the session has had
    /// another request since `epoch`.
    pub fn mark_quiet(&mut self, (session_id, epoch): (i32, i32), position: u64, id: PartitionId) {
        if let Some(session) = self.sessions.get_mut(&session_id)
            && session.epoch == epoch
            && let Some(cached) = session.partitions.get_mut(&position)
        {
            cached.quiet = Some(id);
            session.active.remove(&position);
            self.quiet.insert((id, session_id, position));
        }
    }

    /// Activates a partition in all sessions.
    pub fn activate(&mut self, id: PartitionId) {
        let entries = (id, i32::MIN, 0)..=(id, i32::MAX, u64::MAX);
        while let Some(entry) = self.quiet.range(entries.clone()).next().copied() {
            self.quiet.remove(&entry);
            self.activate_at(entry.1, entry.2);
        }
    }

    pub(super) fn activate_at(&mut self, session_id: i32, position: u64) {
        let session = self.sessions.get_mut(&session_id);
        if let Some(activated) = session.and_then(|session| session.activate(position)) {
            self.quiet.remove(&(activated.partition_id, session_id, position));
            self.activated.push_back(activated);
        }
    }

    pub(super) fn activate_all(&mut self, session_id: i32) {
        let has_quiet = |session: &&FetchSession| session.active.len() < session.partitions.len();
        let session = self.sessions.get(&session_id).filter(has_quiet).into_iter();
        let positions: Vec<u64> = session.flat_map(|session| session.partitions.keys().copied()).collect();
        for position in positions {
            self.activate_at(session_id, position);
        }
    }

    /// Returns the next partition that was activated. Take all of them after each call that changes the cache.
    pub fn next_activated(&mut self) -> Option<Activated> {
        let next = self.activated.pop_front();
        if next.is_none() {
            self.activated.shrink_to(64);
        }
        next
    }

    /// Returns the id, view and parked fetch of each session that has had an incremental fetch. For audits.
    pub fn views(&self) -> impl Iterator<Item = (i32, View, Option<ParkedAt>)> {
        let sessions: BTreeMap<_, _> = self.sessions.iter().collect();
        sessions
            .into_iter()
            .filter_map(|(id, session)| Some((*id, session.view?, session.parked_at)))
    }

    /// Returns the number of active partitions in a session.
    pub fn active_count(&self, session_id: i32) -> usize {
        self.sessions.get(&session_id).map_or(0, |session| session.active.len())
    }

    /// Returns the quiet partitions of a session, each with the high watermark, log start offset and compaction offset
    /// that were last sent. For audits.
    pub fn quiet_partitions(
        &self,
        session_id: i32,
    ) -> impl Iterator<Item = (PartitionId, (TopicKey, FetchPartition), (i64, i64, i64))> {
        let session = self.sessions.get(&session_id).into_iter();
        session
            .flat_map(|session| session.partitions.values())
            .filter_map(|cached| {
                let sent = (cached.high_watermark, cached.log_start_offset, cached.compacted_by_all);
                Some((cached.quiet?, (cached.topic.clone(), cached.request), sent))
            })
    }
}
