//! Fetches that wait for records or for the disk.

use ottla_log::log_dir::PartitionId;

use super::wanted_bytes;
use crate::data_plane::lookups::Cold;
use crate::data_plane::{DataPlane, Now, SessionId};
use crate::session::fetch::PartitionResponse;
use crate::session::pipeline::Slot;
use crate::session::waiting::{ParkedFetch, Watched};

impl DataPlane {
    pub(super) fn park(
        &mut self,
        session_id: SessionId,
        slot_id: u64,
        mut parked: ParkedFetch,
        cold: &[Cold],
        now: Now,
    ) {
        let isolation = parked.limits.isolation;
        for (place, (topic, wanted)) in parked.fetch.wanted.iter().enumerate() {
            let Ok(partition_id) = self.table.resolve(topic, wanted.partition) else {
                continue;
            };
            let is_throttled = self.is_throttled(partition_id, parked.limits.replica_id, now);
            let Some(entry) = self.table.get_mut(partition_id) else {
                continue;
            };
            let max_bytes = if is_throttled { 0 } else { wanted_bytes(wanted) as u64 };
            let is_cold = cold.binary_search_by_key(&place, |cold| cold.place).is_ok();
            parked.cold_count += usize::from(is_cold);
            let available_bytes = if is_cold {
                0
            } else {
                let available_bytes = entry.partition.bytes_available(wanted.fetch_offset, isolation);
                available_bytes.min(max_bytes)
            };
            entry.attached.fetchers.insert(session_id, parked.watched.len());
            parked.available_bytes += available_bytes;
            parked.watched.push(Watched {
                partition_id,
                offset: wanted.fetch_offset,
                max_bytes,
                place,
                is_cold,
                available_bytes,
            });
        }
        self.metrics.fetches_parked += 1;
        self.fetch_sessions.on_parked(&parked.fetch, (session_id, slot_id));
        self.deadlines.insert((parked.deadline_ms, session_id, slot_id));
        self.look_up(&parked, cold, (session_id, slot_id));
        let has_enough = cold.is_empty() && parked.has_enough();
        if let Some(slot) = self
            .sessions
            .get_mut(&session_id)
            .and_then(|session| session.slot(slot_id))
        {
            *slot = Slot::Fetch(Box::new(parked));
        }
        if has_enough {
            self.complete_fetch(session_id, slot_id, now);
        }
    }

    /// Removes a waiting fetch from the deadline queue and from the waiter lists of its partitions, and returns it.
    pub(in crate::data_plane) fn unpark(&mut self, session_id: SessionId, slot_id: u64) -> Option<Box<ParkedFetch>> {
        let slot = self.sessions.get_mut(&session_id)?.slot(slot_id)?;
        if !matches!(slot, Slot::Fetch(_)) {
            return None;
        }
        let Slot::Fetch(parked) = std::mem::replace(slot, Slot::AwaitingPython) else {
            return None;
        };
        self.deadlines.remove(&(parked.deadline_ms, session_id, slot_id));
        for watched in &parked.watched {
            if let Some(entry) = self.table.get_mut(watched.partition_id) {
                entry.attached.fetchers.remove(&session_id);
            }
        }
        Some(parked)
    }

    /// After an append to a partition, completes the fetches that wait for the partition and now have enough bytes.
    /// With `at_once`, completes all fetches that wait for the partition.
    pub(in crate::data_plane) fn wake_fetchers(&mut self, id: PartitionId, at_once: bool, now: Now) {
        self.activate(id, now);
        let Some(entry) = self.table.get(id) else { return };
        let mut ready = Vec::new();
        for (&session_id, &index) in &entry.attached.fetchers {
            let Some(session) = self.sessions.get_mut(&session_id) else {
                continue;
            };
            let Some((slot_id, parked)) = session.parked() else {
                continue;
            };
            let watched = &mut parked.watched[index];
            if watched.is_cold && !at_once {
                continue;
            }
            let available_bytes = entry.partition.bytes_available(watched.offset, parked.limits.isolation);
            let available_bytes = available_bytes.min(watched.max_bytes);
            parked.available_bytes = parked.available_bytes - watched.available_bytes + available_bytes;
            watched.available_bytes = available_bytes;
            if at_once || parked.has_enough() || parked.has_lookups_in_flight() {
                ready.push((session_id, slot_id));
            }
        }
        for (session_id, slot_id) in ready {
            if at_once {
                self.complete_fetch(session_id, slot_id, now);
            } else {
                self.end_wait(session_id, slot_id, now);
            }
        }
    }

    /// Completes a waiting fetch if it has enough bytes and no disk lookup in flight. Otherwise, updates its deadline.
    pub(in crate::data_plane) fn end_wait(&mut self, session_id: SessionId, slot_id: u64, now: Now) {
        let session = self.sessions.get_mut(&session_id);
        let Some(Slot::Fetch(parked)) = session.and_then(|session| session.slot(slot_id)) else {
            return;
        };
        let Some(deadline_ms) = parked.next_deadline_ms(now.now_ms) else {
            self.complete_fetch(session_id, slot_id, now);
            return;
        };
        let before_ms = std::mem::replace(&mut parked.deadline_ms, deadline_ms);
        self.deadlines.remove(&(before_ms, session_id, slot_id));
        self.deadlines.insert((deadline_ms, session_id, slot_id));
    }

    /// Clears a partition's list of waiting fetches, and returns the (session id, response slot id) of each.
    pub(in crate::data_plane) fn take_fetchers(&mut self, id: PartitionId) -> Vec<(SessionId, u64)> {
        let Some(entry) = self.table.get_mut(id) else {
            return Vec::new();
        };
        let fetchers = std::mem::take(&mut entry.attached.fetchers);
        let sessions = fetchers.into_keys();
        sessions
            .filter_map(|session_id| {
                let (slot_id, _) = self.sessions.get_mut(&session_id)?.parked()?;
                Some((session_id, slot_id))
            })
            .collect()
    }

    /// Responds to a waiting fetch with the available data.
    pub(in crate::data_plane) fn complete_fetch(&mut self, session_id: SessionId, slot_id: u64, now: Now) {
        let Some(mut parked) = self.unpark(session_id, slot_id) else {
            return;
        };
        parked.restore_order();
        let ParkedFetch {
            call,
            fetch,
            limits,
            mut found,
            rejected,
            ..
        } = *parked;
        let files_max = self.files_max(session_id, limits);
        let mut fetch_read = self.read_partitions(&fetch.wanted, limits, files_max, &mut found, now);
        for (place, code) in rejected {
            fetch_read.responses[place] = PartitionResponse::error(fetch_read.responses[place].partition, code);
        }
        // An ACL may have changed during the wait, so omit records that are no longer known to be authorized. The
        // client's next fetch triggers a new authorization check.
        for ((topic, _), response) in fetch.wanted.iter().zip(&mut fetch_read.responses) {
            if !response.records.is_empty() && !self.is_fetch_granted(&limits, topic) {
                response.records.clear();
            }
        }
        let response = self.finish_fetch(fetch, fetch_read.responses, limits, now);
        self.respond_to_fetch(session_id, slot_id, call, response, now);
        self.touch(session_id);
    }
}
