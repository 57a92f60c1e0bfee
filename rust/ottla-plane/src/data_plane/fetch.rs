//! Fetch request handling: reads and fetch sessions.

mod long_poll;

use std::collections::HashMap;

use ottla_log::log_dir::PartitionId;
use ottla_record::types::Isolation;
use ottla_record::wire::Reader;

use super::lookups::{Cold, limit_lookups};
use super::permissions::TOPIC_AUTHORIZATION_FAILED;
use super::replication::follower_fetch;
use super::{DataPlane, Now, REQUEST_ITEMS_MAX, SessionId, check_names};
use crate::partition::ReadResult;
use crate::partition_table::{TopicKey, UNKNOWN_TOPIC_ID};
use crate::session::fetch::{
    FetchPartition, FetchRequest, FetchResponse, PartitionResponse, RACKS_FROM, TopicName, VERSIONS, uses_topic_ids,
};
use crate::session::fetch_session::{Fetch, SessionKey, SessionRequest};
use crate::session::pipeline::{NativeRequest, Session, Slot};
use crate::session::waiting::{Call, FetchLimits, LookedUp, ParkedFetch};

const UNKNOWN_SERVER_ERROR: i16 = -1;
const OFFSET_OUT_OF_RANGE: i16 = 1;
const NOT_LEADER_OR_FOLLOWER: i16 = 6;
const FENCED_LEADER_EPOCH: i16 = 74;
const OFFSET_MOVED_TO_TIERED_STORAGE: i16 = 109;

/// The result of reading all partitions of a fetch.
struct FetchRead {
    responses: Vec<PartitionResponse>,
    bytes: u64,
    /// The response must not wait: there is an error, a diverging epoch, or records from an older segment.
    is_urgent: bool,
    /// Partitions that were skipped because reading them needs the disk.
    cold: Vec<Cold>,
}

impl DataPlane {
    pub(super) fn on_fetch(&mut self, session_id: SessionId, request: NativeRequest, now: Now) {
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return;
        };
        let version = request.api_version;
        if !VERSIONS.contains(&version) {
            session.close(format!("Fetch version {version} is not supported"));
            return;
        }
        let mut reader = Reader::at(&request.frame, request.body_position).limit_items(REQUEST_ITEMS_MAX);
        let decoded = match FetchRequest::read(&mut reader, version) {
            Ok(decoded) => decoded,
            Err(error) => {
                session.close(format!("malformed Fetch request of version {version}: {error}"));
                return;
            }
        };
        if let Err(reason) = check_names(decoded.named_bytes()) {
            session.close(reason);
            return;
        }
        let principal = self.principal(session_id);
        let is_follower = decoded.replica_id >= 0 && self.may_follow(principal);
        let session_request = SessionRequest {
            session_id: decoded.session_id,
            epoch: decoded.session_epoch,
            uses_topic_ids: uses_topic_ids(version),
            is_privileged: is_follower,
            owner: principal,
        };
        if self.request_fetch_session(session_request, session_id) {
            if let Some(session) = self.sessions.get_mut(&session_id) {
                session.hold(request);
            }
            return;
        }
        self.collect_changes(now);
        let limits = FetchLimits {
            principal,
            ..self.limits(&decoded, version)
        };
        let view = self.view(limits);
        if let Some(query) = self.query_for_fetch(session_id, &decoded, session_request, view) {
            self.hold_for_permission(session_id, request, query);
            return;
        }
        let call = Call {
            throttle_ms: 0,
            version,
            correlation_id: request.correlation_id,
            started_us: now.stopwatch_us,
            size_bytes: request.frame.len(),
        };
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return;
        };
        let slot_id = session.place(Slot::AwaitingPython, call.size_bytes);
        let (wanted, forgotten) = self.keys(&decoded);
        self.fetch_sessions.set_view(session_request, view);
        let begun = self
            .fetch_sessions
            .begin(session_request, wanted, &forgotten, now.now_ms);
        self.apply_activations(now);
        match begun {
            // As in Kafka, an invalid isolation level fails the whole request, but only if at least one of the
            // requested partitions exists.
            Ok(_) if decoded.isolation.is_none() && self.reads_any(&decoded) => {
                let mut response = self.reject_fetch(&decoded, UNKNOWN_SERVER_ERROR);
                if uses_topic_ids(version) {
                    response.partitions.clear(); // versions with topic ids need only the top-level error
                }
                self.respond_to_fetch(session_id, slot_id, call, response, now);
            }
            Ok(fetch) => {
                if is_follower {
                    // Replication is not charged to a client quota.
                    self.charge_to(session_id, 0, 0);
                    self.on_follower_fetch(&fetch, limits, now);
                }
                self.start_fetch(session_id, slot_id, call, limits, decoded.max_wait_ms, fetch, now);
            }
            Err(response) => self.respond_to_fetch(session_id, slot_id, call, response, now),
        }
    }

    pub(super) fn topic_of(&self, name: TopicName<'_>) -> TopicKey {
        match name {
            TopicName::Name(name) => self.table.key_by_name(name),
            TopicName::Id(id) => TopicKey::Id(id),
        }
    }

    fn keys(&self, request: &FetchRequest<'_>) -> (Vec<(TopicKey, FetchPartition)>, Vec<SessionKey>) {
        let mut wanted = Vec::new();
        for (name, partitions) in &request.topics {
            let topic = self.topic_of(*name);
            wanted.extend(partitions.iter().map(|partition| (topic.clone(), *partition)));
        }
        let mut forgotten = Vec::new();
        for (name, partitions) in &request.forgotten {
            let topic = self.topic_of(*name);
            forgotten.extend(partitions.iter().map(|partition| (topic.clone(), *partition)));
        }
        (wanted, forgotten)
    }

    /// Returns whether a request names at least one existing partition.
    fn reads_any(&self, request: &FetchRequest<'_>) -> bool {
        let (wanted, _) = self.keys(request);
        let mut existing = wanted
            .iter()
            .filter(|(topic, partition)| self.table.resolve(topic, partition.partition).is_ok());
        existing.next().is_some()
    }

    /// Builds the response to an invalid request: the same error at the top level and for every partition.
    fn reject_fetch(&self, request: &FetchRequest<'_>, error_code: i16) -> FetchResponse {
        let (wanted, _) = self.keys(request);
        let reject = |(topic, wanted): (TopicKey, FetchPartition)| {
            (topic, PartitionResponse::error(wanted.partition, error_code))
        };
        let partitions = wanted.into_iter().map(reject).collect();
        FetchResponse {
            partitions,
            ..FetchResponse::error(error_code, 0)
        }
    }

    fn limits(&self, request: &FetchRequest<'_>, version: i16) -> FetchLimits {
        let isolation = match request.isolation {
            _ if request.replica_id >= 0 => Isolation::LogEnd,
            isolation => isolation.unwrap_or(Isolation::ReadUncommitted),
        };
        let max_bytes = usize::try_from(request.max_bytes)
            .unwrap_or(0)
            .min(self.options.fetch_max_bytes);
        FetchLimits {
            min_bytes: u64::try_from(request.min_bytes).unwrap_or(0).min(max_bytes as u64),
            max_bytes,
            isolation,
            replica_id: request.replica_id,
            principal: None,
            replica_epoch: request.replica_epoch,
            is_for_any_replica: version >= RACKS_FROM,
            rack: self.replication.rack(request.rack_id),
        }
    }

    #[allow(clippy::too_many_arguments)] // each argument is a part of the same request
    fn start_fetch(
        &mut self,
        session_id: SessionId,
        slot_id: u64,
        call: Call,
        limits: FetchLimits,
        max_wait_ms: i32,
        fetch: Fetch,
        now: Now,
    ) {
        let files_max = self.files_max(session_id, limits);
        let mut fetch_read = self.read_partitions(&fetch.wanted, limits, files_max, &mut HashMap::new(), now);
        limit_lookups(&mut fetch_read.cold, files_max, slot_id);
        let is_cold = !fetch_read.cold.is_empty();
        let has_left = self.sessions.get(&session_id).is_none_or(Session::input_ended);
        let has_enough = fetch_read.is_urgent || fetch_read.bytes >= limits.min_bytes.max(u64::from(is_cold));
        let waits = is_cold || (max_wait_ms > 0 && fetch.has_partitions() && !has_enough);
        if !waits || has_left {
            let response = self.finish_fetch(fetch, fetch_read.responses, limits, now);
            self.respond_to_fetch(session_id, slot_id, call, response, now);
            return;
        }
        let mut parked = ParkedFetch::new(call, now.now_ms + i64::from(max_wait_ms), fetch, limits);
        if is_cold {
            parked.is_urgent = fetch_read.is_urgent;
            let codes = fetch_read
                .responses
                .iter()
                .map(|response| response.error_code)
                .enumerate();
            parked.rejected = codes
                .filter(|(_, code)| matches!(*code, TOPIC_AUTHORIZATION_FAILED | UNKNOWN_TOPIC_ID))
                .collect();
            parked.begin_lookups(fetch_read.bytes, now.now_ms);
        }
        self.park(session_id, slot_id, parked, &fetch_read.cold, now);
    }

    /// Reads all partitions in order, within the limits. The first partition that has records returns at least one
    /// whole batch, even if that exceeds the limits (KIP-74). At most `files_max` partitions return records.
    ///
    /// `found` holds the results of disk lookups, keyed by index in `wanted`. Entries are removed as they are used.
    fn read_partitions(
        &self,
        wanted: &[(TopicKey, FetchPartition)],
        limits: FetchLimits,
        mut files_max: usize,
        found: &mut HashMap<usize, LookedUp>,
        now: Now,
    ) -> FetchRead {
        let mut fetch_read = FetchRead {
            responses: Vec::with_capacity(wanted.len()),
            bytes: 0,
            is_urgent: false,
            cold: Vec::new(),
        };
        let mut left_bytes = limits.max_bytes;
        let mut previous: Option<(&TopicKey, i32, Result<PartitionId, i16>)> = None;
        for (place, (topic, partition)) in wanted.iter().enumerate() {
            let id = match previous {
                Some((known, index, id)) if known == topic && index == partition.partition => id,
                _ if !self.may_fetch(&limits, topic) => Err(TOPIC_AUTHORIZATION_FAILED),
                _ => self.table.resolve(topic, partition.partition),
            };
            previous = Some((topic, partition.partition, id));
            let min_one = fetch_read.bytes == 0;
            let response = match id {
                Err(code) => PartitionResponse::error(partition.partition, code),
                Ok(id) if files_max == 0 || self.is_throttled(id, limits.replica_id, now) => {
                    // The client gets no records, but still receives errors and a diverging epoch.
                    match self.read_one(id, partition, 0, false, limits, None) {
                        Some((response, _)) => response,
                        None => self.read_nothing(id, partition, limits.isolation),
                    }
                }
                Ok(id) => {
                    let found = found.remove(&place);
                    let read = self.read_one(id, partition, left_bytes, min_one, limits, found);
                    let (response, is_urgent) = read.unwrap_or_else(|| {
                        fetch_read.cold.push(Cold {
                            place,
                            partition_id: id,
                            bytes_max: wanted_bytes(partition).min(left_bytes),
                            min_one,
                        });
                        (self.read_nothing(id, partition, limits.isolation), false)
                    });
                    fetch_read.is_urgent |= is_urgent;
                    response
                }
            };
            let bytes = response.records_bytes();
            left_bytes = left_bytes.saturating_sub(bytes);
            files_max -= usize::from(bytes > 0);
            fetch_read.bytes += bytes as u64;
            fetch_read.is_urgent |=
                response.error_code != 0 || response.diverging.is_some() || response.preferred_read_replica >= 0;
            fetch_read.responses.push(response);
        }
        fetch_read
    }

    /// Reads one partition as a fetch would, without any effect.
    pub(super) fn read_for_audit(
        &self,
        wanted: &(TopicKey, FetchPartition),
        limits: FetchLimits,
        now: Now,
    ) -> PartitionResponse {
        let mut fetch_read = self.read_partitions(std::slice::from_ref(wanted), limits, 1, &mut HashMap::new(), now);
        fetch_read.responses.remove(0)
    }

    /// Returns a partition response with the current offsets and no records.
    fn read_nothing(&self, id: PartitionId, wanted: &FetchPartition, isolation: Isolation) -> PartitionResponse {
        let Some(entry) = self.table.get(id) else {
            return PartitionResponse::error(wanted.partition, NOT_LEADER_OR_FOLLOWER);
        };
        let offsets = entry.partition.offsets();
        PartitionResponse {
            partition: wanted.partition,
            error_code: 0,
            high_watermark: offsets.high_watermark,
            last_stable_offset: offsets.last_stable_offset,
            log_start_offset: offsets.log_start_offset,
            aborted: (isolation == Isolation::ReadCommitted).then(Vec::new),
            diverging: None,
            current_leader: None,
            preferred_read_replica: -1,
            compacted_by_all: -1,
            records: Vec::new(),
            offset_count: 0,
        }
    }

    /// Returns a partition's response and whether it must be sent without waiting. Returns `None` if the data is
    /// neither in memory nor in `found`.
    fn read_one(
        &self,
        id: PartitionId,
        wanted: &FetchPartition,
        left_bytes: usize,
        min_one: bool,
        limits: FetchLimits,
        found: Option<LookedUp>,
    ) -> Option<(PartitionResponse, bool)> {
        let Some(entry) = self.table.get(id) else {
            let response = PartitionResponse::error(wanted.partition, NOT_LEADER_OR_FOLLOWER);
            return Some((response, false));
        };
        self.threads.expect_progress(&entry.partition);
        let is_follower = limits.replica_id >= 0;
        let reject = |error_code: i16| {
            let knows_leader = matches!(error_code, NOT_LEADER_OR_FOLLOWER | FENCED_LEADER_EPOCH);
            let mut response = PartitionResponse {
                aborted: None,
                current_leader: knows_leader.then(|| entry.partition.leader()),
                ..PartitionResponse::error(wanted.partition, error_code)
            };
            if is_follower && error_code == OFFSET_OUT_OF_RANGE {
                // Include the leader's offsets, so that the follower needs no separate request to find the offset from
                // which to resume fetching.
                let offsets = entry.partition.offsets();
                response.high_watermark = offsets.high_watermark;
                response.log_start_offset = offsets.log_start_offset;
            }
            Some((response, false))
        };
        if !limits.is_for_any_replica && !is_follower && !entry.partition.is_led_here() {
            return reject(NOT_LEADER_OR_FOLLOWER);
        }
        if is_follower && self.broker_epochs().is_stale(limits.replica_id, limits.replica_epoch) {
            return reject(NOT_LEADER_OR_FOLLOWER); // Kafka: `Replica.updateFetchStateOrThrow`
        }
        let nearest = limits.rack.and_then(|rack| {
            let brokers = self.replication.brokers_of(rack);
            entry.partition.nearest_follower(brokers, wanted.fetch_offset)
        });
        if let Some(nearest) = nearest.filter(|_| !is_follower) {
            let mut response = self.read_nothing(id, wanted, limits.isolation);
            response.preferred_read_replica = nearest;
            return Some((response, true));
        }
        let bytes_max = wanted_bytes(wanted).min(left_bytes);
        let is_any_size = min_one || wanted.max_bytes < 0; // a negative limit is rejected below
        let fits = |found: &LookedUp| is_any_size || !found.as_ref().is_ok_and(|read| read.size_bytes() > bytes_max);
        let in_memory = entry.partition.read_in_memory(
            wanted.fetch_offset,
            bytes_max,
            limits.isolation,
            min_one,
            wanted.current_leader_epoch,
            wanted.last_fetched_epoch,
        );
        // Prefer the read from memory: the result of the earlier disk lookup may be stale.
        let read = in_memory.map_err(|error| error.kafka_code()).transpose();
        match read.or_else(|| found.filter(fits))? {
            Err(code) => reject(code),
            Ok(_) if is_follower && !entry.partition.is_followed_by(limits.replica_id) => {
                reject(NOT_LEADER_OR_FOLLOWER)
            }
            Ok(_) if is_follower && entry.partition.sends_to_bucket(follower_fetch(wanted, limits)) => {
                reject(OFFSET_MOVED_TO_TIERED_STORAGE)
            }
            Ok(read) if wanted.max_bytes < 0 && wanted.fetch_offset < visible_end(&read, limits.isolation) => {
                reject(UNKNOWN_SERVER_ERROR)
            }
            Ok(read) => {
                if is_follower && let Some(end) = entry.partition.diverging_if_empty(follower_fetch(wanted, limits)) {
                    let mut response = self.read_nothing(id, wanted, limits.isolation);
                    response.diverging = Some(end);
                    return Some((response, true));
                }
                let ReadResult {
                    high_watermark,
                    last_stable_offset,
                    log_start_offset,
                    ..
                } = read;
                let response = PartitionResponse {
                    partition: wanted.partition,
                    error_code: 0,
                    high_watermark,
                    last_stable_offset,
                    log_start_offset,
                    aborted: read.aborted,
                    diverging: read.diverging,
                    current_leader: None,
                    preferred_read_replica: -1,
                    compacted_by_all: if is_follower && wanted.clean_offset >= 0 {
                        entry.partition.compacted_by_all()
                    } else {
                        -1
                    },
                    records: read.slices,
                    offset_count: read.offset_count,
                };
                Some((response, read.from_older_segment))
            }
        }
    }

    fn respond_to_fetch(&mut self, session_id: SessionId, slot_id: u64, call: Call, response: FetchResponse, now: Now) {
        let codes = response.partitions.iter().map(|(_, partition)| partition.error_code);
        let record_bytes: usize = response
            .partitions
            .iter()
            .map(|(_, partition)| partition.records_bytes())
            .sum();
        let metrics = &mut self.metrics.fetch;
        metrics.count_errors(codes.chain([response.error_code]));
        metrics.record_bytes += record_bytes as u64;
        metrics.observe(call.size_bytes, now.stopwatch_us.saturating_sub(call.started_us));
        let throttle_ms = self.charge_fetched(session_id, record_bytes, now);
        if let Some(session) = self.sessions.get_mut(&session_id) {
            session.complete(
                slot_id,
                response.into_chunks(call.version, call.correlation_id, throttle_ms),
            );
        }
    }
}

/// Returns a partition's byte limit. A negative limit is rejected later, and only if there is data to read.
fn wanted_bytes(wanted: &FetchPartition) -> usize {
    usize::try_from(wanted.max_bytes).unwrap_or(0)
}

/// Returns the end offset of the records that are visible under `isolation`.
fn visible_end(read: &ReadResult, isolation: Isolation) -> i64 {
    match isolation {
        Isolation::ReadUncommitted | Isolation::LogEnd => read.high_watermark,
        Isolation::ReadCommitted => read.last_stable_offset,
    }
}
