//! Produce request handling: validation, appends and acknowledgements.
//!
//! acks=1 waits until the log directory's writer has written the records. acks=all waits for the high watermark, which
//! is equivalent on a single broker.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use bytes::BytesMut;
use ottla_log::log_dir::PartitionId;
use ottla_log::producer_state::Checks;
use ottla_log::verification::Verified;
use ottla_record::types::TopicId;
use ottla_record::validate::{Origin, ValidatedBatch};
use ottla_record::wire::Reader;

use super::acknowledging::Acks;
use super::permissions::{Action, QUEUE_SIZE_QUERY, TOPIC_AUTHORIZATION_FAILED};
use super::validation::{Check, Checks as RecordChecks, Done, Effort, Job};
use super::{DataPlane, Now, REQUEST_ITEMS_MAX, ServedPartition, SessionId, check_names};
use crate::partition::Appended;
use crate::partition_table::{Entry, TopicKey, UNKNOWN_TOPIC_OR_PARTITION};
use crate::session::admission::PrincipalId;
use crate::session::output::Chunk;
use crate::session::pipeline::{NativeRequest, Slot};
use crate::session::produce::{
    PartitionResponse, ProduceRequest, TopicResponse, VERSIONS, uses_topic_ids, write_response,
};
use crate::session::waiting::{Call, Candidate, Checked, PendingProduce, PreparedProduce, Target, Unacknowledged};

const NOT_LEADER_OR_FOLLOWER: i16 = 6;
const INVALID_TOPIC_EXCEPTION: i16 = 17;
const INVALID_REQUIRED_ACKS: i16 = 21;
const POLICY_VIOLATION: i16 = 44;
const TRANSACTIONAL_ID_AUTHORIZATION_FAILED: i16 = 53;

/// Error message for transactional records without a transactional id. It is sent with
/// `TRANSACTIONAL_ID_AUTHORIZATION_FAILED`, which clients treat as fatal.
const NO_TRANSACTIONAL_ID: &str = "transactional records in a request without a transactional id";

/// Error message for a transactional id that the client is not authorized to use.
const NOT_AUTHORIZED: &str = "transactional id authorization failed";

/// Errors whose response omits the log start offset: `CORRUPT_MESSAGE`, `UNKNOWN_TOPIC_OR_PARTITION`,
/// `NOT_LEADER_OR_FOLLOWER`, `MESSAGE_TOO_LARGE`, `RECORD_LIST_TOO_LARGE`, `KAFKA_STORAGE_ERROR`, `UNKNOWN_TOPIC_ID`.
const WITHOUT_LOG_START: [i16; 7] = [2, 3, 6, 10, 18, 56, 100];

/// Topics that only coordinators and Kafka's own admin tools write to (`Topic.INTERNAL_TOPICS`, and the metadata log).
const INTERNAL_TOPICS: [&str; 4] = [
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
    "__cluster_metadata",
];

/// Record batches of at least this size share the memory of their request frame. Smaller batches are copied, so that
/// they do not keep a whole receive buffer allocated until they are written.
const KEEP_BYTES_MIN: usize = 32 * 1024;

/// Lower bound of a Produce request's timeout. Apache Kafka appends the records before it starts the timeout, so a
/// producer with a timeout of 0 still expects its records to be written.
const TIMEOUT_MS_MIN: i64 = 1000;

impl DataPlane {
    pub(super) fn on_produce(&mut self, session_id: SessionId, request: NativeRequest, now: Now) {
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return;
        };
        let version = request.api_version;
        if !VERSIONS.contains(&version) {
            session.close(format!("Produce version {version} is not supported"));
            return;
        }
        let mut reader = Reader::at(&request.frame, request.body_position).limit_items(REQUEST_ITEMS_MAX);
        let decoded = match ProduceRequest::read(&mut reader, version) {
            Ok(decoded) => decoded,
            Err(error) => {
                session.close(format!("malformed Produce request of version {version}: {error}"));
                return;
            }
        };
        let named = decoded.topics.iter();
        if let Err(reason) = check_names(named.map(|topic| topic.name.len() * topic.partitions.len()).sum()) {
            session.close(reason);
            return;
        }
        if let Some(query) = self.query_for_produce(session_id, &decoded, version) {
            self.hold_for_permission(session_id, request, query);
            return;
        }
        if let Some(log_dir) = self.full_log_dir(&decoded, version) {
            self.metrics.stalls += 1;
            self.stalled[log_dir].push(session_id);
            if !self.threads.is_first() {
                (self.threads.waker())(); // `poll` asks the first thread to report free space
            }
            if let Some(session) = self.sessions.get_mut(&session_id) {
                session.hold(request);
            }
            return;
        }
        let principal = self.principal(session_id);
        let call = Call {
            throttle_ms: 0,
            version,
            correlation_id: request.correlation_id,
            started_us: now.stopwatch_us,
            size_bytes: request.frame.len(),
        };
        let (mut prepared, mut ranges) = self.prepare(&decoded, call, &request, principal);
        if request.full_queues.is_none()
            && let Some(query) = self.query_for_queues(&prepared)
        {
            self.hold_for_query(session_id, request, QUEUE_SIZE_QUERY, query);
            return;
        }
        prepared.call.throttle_ms = self.charge_produced(session_id, request.frame.len(), now);
        let (mut effort, mut is_transactional) = (Effort::default(), false);
        for (target, range) in prepared.targets.iter().zip(&ranges) {
            if let Some((entry, range)) = self.table.get(target.partition_id).zip(range.clone()) {
                let (records, rules) = (&request.frame[range], &entry.attached.rules);
                effort.add(records, |codec| rules.recompresses(codec));
                if rules.is_queue {
                    entry.partition.use_granted_bytes(records.len());
                }
                is_transactional = is_transactional || Check::is_transactional(records);
            }
        }
        if is_transactional {
            let may_write = |id: &&str| self.may(principal, Action::WriteTransactions, id);
            if let Some(transactional_id) = decoded.transactional_id.filter(may_write) {
                prepared.transactional_id = Some(transactional_id.to_owned());
            } else {
                let reason = decoded.transactional_id.map_or(NO_TRANSACTIONAL_ID, |_| NOT_AUTHORIZED);
                prepared.reject_all(TRANSACTIONAL_ID_AUTHORIZATION_FAILED, reason);
                ranges.clear();
                effort = Effort::default();
            }
        }
        let mut checks = RecordChecks::new(self.checks(&prepared, &ranges, request.frame, now));
        if effort.is_deep() || !checks.run_inline() {
            let Some(session) = self.sessions.get_mut(&session_id) else {
                return;
            };
            let slot_id = session.place(Slot::Validating(Box::new(prepared)), call.size_bytes);
            self.validator.submit(Job {
                session_id,
                slot_id,
                checks,
            });
            return;
        }
        self.append_all(session_id, None, prepared, checks.into_checked().into_iter(), now);
    }

    /// Resumes a request after a worker has validated its records.
    pub(super) fn on_checked(&mut self, done: Done, now: Now) {
        let Done {
            session_id,
            slot_id,
            checked,
        } = done;
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return;
        };
        let Some(slot) = session.slot(slot_id) else { return };
        let Slot::Validating(prepared) = std::mem::replace(slot, Slot::AwaitingPython) else {
            return;
        };
        self.append_all(session_id, Some(slot_id), *prepared, checked.into_iter(), now);
        self.touch(session_id);
    }

    /// Returns the query for the request's job queues that have used up their granted bytes, if there are any.
    fn query_for_queues(&self, prepared: &PreparedProduce) -> Option<BytesMut> {
        let entries = prepared.targets.iter().filter_map(|to| self.table.get(to.partition_id));
        let names: BTreeSet<&str> = entries
            .filter(|entry| entry.attached.rules.is_queue && !entry.partition.has_granted_bytes())
            .map(|entry| &*entry.topic_partition.topic)
            .collect();
        (!names.is_empty()).then(|| BytesMut::from(Vec::from_iter(names).join(",").as_str()))
    }

    /// Returns a log directory that the request writes to and whose write buffer is full, if any.
    fn full_log_dir(&self, request: &ProduceRequest<'_>, version: i16) -> Option<usize> {
        let is_full = |index: usize| self.log_dirs[index].tail_bytes() >= self.options.tail_max_bytes;
        if !(0..self.log_dirs.len()).any(is_full) {
            return None;
        }
        let named = request.topics.iter().flat_map(|topic| {
            let key = self.topic_key(topic.name, topic.topic_id, version);
            topic
                .partitions
                .iter()
                .map(move |partition| (key.clone(), partition.partition))
        });
        let entries = named.filter_map(|(key, partition)| self.table.get(self.table.resolve(&key, partition).ok()?));
        entries
            .map(|entry| entry.attached.log_dir)
            .find(|log_dir| is_full(*log_dir))
    }

    pub(super) fn topic_key(&self, name: &str, topic_id: TopicId, version: i16) -> TopicKey {
        if uses_topic_ids(version) {
            TopicKey::Id(topic_id)
        } else {
            self.table.key_by_name(name)
        }
    }

    /// Resolves the request's partitions, and rejects those with an error that does not depend on their records. Also
    /// returns the byte range of each accepted partition's records in the frame. A partition that is listed twice gets
    /// one response, and only its last entry is used (Kafka stores a request's partitions in a map).
    fn prepare(
        &self,
        request: &ProduceRequest<'_>,
        call: Call,
        native: &NativeRequest,
        principal: Option<PrincipalId>,
    ) -> (PreparedProduce, Vec<Option<Range<usize>>>) {
        let mut topics: Vec<TopicResponse> = Vec::with_capacity(request.topics.len());
        let mut targets: Vec<Target> = Vec::new();
        let mut ranges: Vec<Option<Range<usize>>> = Vec::new();
        let mut seen: HashMap<PartitionId, usize> = HashMap::new();
        let is_single = request.topics.len() == 1 && request.topics[0].partitions.len() == 1;
        for topic in &request.topics {
            let key = self.topic_key(topic.name, topic.topic_id, call.version);
            let is_permitted = self.may_use(principal, Action::Write, &key);
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for wanted in &topic.partitions {
                let resolved = if is_permitted {
                    self.table.resolve(&key, wanted.partition).map_err(|code| (code, None))
                } else {
                    Err((TOPIC_AUTHORIZATION_FAILED, None))
                };
                let accepted = resolved.and_then(|id| match self.topic_error(request, &key, native) {
                    Some(rejection) => Err(rejection),
                    None => Ok(id),
                });
                let (code, message) = match accepted {
                    Err(rejection) => rejection,
                    Ok(partition_id) => {
                        if !is_single && let Some(index) = seen.insert(partition_id, targets.len()) {
                            ranges[index].clone_from(&wanted.records);
                            seen.insert(partition_id, index);
                            continue;
                        }
                        targets.push(Target {
                            topic: topics.len(),
                            partition: partitions.len(),
                            partition_id,
                        });
                        ranges.push(wanted.records.clone());
                        (0, None)
                    }
                };
                partitions.push(PartitionResponse::error(
                    wanted.partition,
                    code,
                    message.map(str::to_owned),
                ));
            }
            if !partitions.is_empty() {
                topics.push(TopicResponse {
                    name: topic.name.to_owned(),
                    topic_id: topic.topic_id,
                    partitions,
                });
            }
        }
        let (acks, timeout_ms) = (request.acks, request.timeout_ms);
        (
            PreparedProduce {
                call,
                acks,
                timeout_ms,
                transactional_id: None,
                topics,
                targets,
            },
            ranges,
        )
    }

    /// Returns the error that applies to all partitions of a topic, if any.
    fn topic_error<'a>(
        &self,
        request: &ProduceRequest<'_>,
        key: &TopicKey,
        native: &'a NativeRequest,
    ) -> Option<(i16, Option<&'a str>)> {
        if !matches!(request.acks, -1..=1) {
            return Some((INVALID_REQUIRED_ACKS, None));
        }
        let name = self.table.name(key)?;
        if let Some((_, message)) = native.full_queues.iter().flatten().find(|(topic, _)| topic == name) {
            return Some((POLICY_VIOLATION, Some(message)));
        }
        (INTERNAL_TOPICS.contains(&name) && !native.from_admin_client).then_some((INVALID_TOPIC_EXCEPTION, None))
    }

    /// Splits the records off the frame and pairs them with their topic's validation rules.
    fn checks(
        &self,
        prepared: &PreparedProduce,
        ranges: &[Option<Range<usize>>],
        mut frame: BytesMut,
        now: Now,
    ) -> Vec<Option<Check>> {
        let mut order: Vec<usize> = (0..ranges.len()).collect();
        order.sort_unstable_by_key(|index| ranges[*index].as_ref().map(|range| range.start));
        let mut records: Vec<Option<BytesMut>> = Vec::new();
        records.resize_with(ranges.len(), || None);
        let mut cut_bytes = 0;
        for index in order {
            let Some(range) = ranges[index].clone() else { continue };
            let _before = frame.split_to(range.start - cut_bytes);
            let cut = frame.split_to(range.len());
            cut_bytes = range.end;
            records[index] = Some(if cut.len() < KEEP_BYTES_MIN {
                BytesMut::from(&cut[..])
            } else {
                cut
            });
        }
        let targets = prepared.targets.iter().zip(records);
        targets
            .map(|(target, records)| {
                let rules = &self.table.get(target.partition_id)?.attached.rules;
                let context = rules.context(Origin::Client, prepared.call.version, now.wall_ms);
                Some(Check {
                    records,
                    context,
                    clock_shift: self.clock_shift.clone(),
                })
            })
            .collect()
    }

    /// Appends the valid batches, then responds or waits for acknowledgements. `slot_id` is the request's entry in the
    /// response queue, if it already has one.
    fn append_all(
        &mut self,
        session_id: SessionId,
        slot_id: Option<u64>,
        mut prepared: PreparedProduce,
        checked: impl Iterator<Item = Option<Checked>>,
        now: Now,
    ) {
        let targets = std::mem::take(&mut prepared.targets);
        let candidates = targets.into_iter().zip(checked).map(|(target, checked)| Candidate {
            target,
            checked,
            verified: Verified::NotRequired,
        });
        if prepared.transactional_id.is_some() {
            self.verify(session_id, slot_id, prepared, candidates.collect(), now);
        } else {
            self.append_verified(session_id, slot_id, prepared, candidates, now);
        }
    }

    /// Appends the batches that passed transaction verification or do not need it.
    pub(super) fn append_verified(
        &mut self,
        session_id: SessionId,
        slot_id: Option<u64>,
        prepared: PreparedProduce,
        candidates: impl Iterator<Item = Candidate>,
        now: Now,
    ) {
        let PreparedProduce {
            call,
            acks,
            timeout_ms,
            mut topics,
            ..
        } = prepared;
        let waits_for = if acks == -1 { Acks::All } else { Acks::Leader };
        let mut unacknowledged = Vec::new();
        for candidate in candidates {
            let Candidate {
                target,
                checked,
                verified,
            } = candidate;
            let Target {
                topic,
                partition,
                partition_id,
            } = target;
            let response = &mut topics[topic].partitions[partition];
            let Some((entry, checked)) = self.table.get(partition_id).zip(checked) else {
                *response = PartitionResponse::error(response.partition, UNKNOWN_TOPIC_OR_PARTITION, None);
                continue;
            };
            let size_bytes = checked.as_ref().map_or(0, ValidatedBatch::size_bytes);
            if acks != 0 {
                self.threads.expect_progress(&entry.partition);
            }
            let appended = append(entry, checked, waits_for, verified, now, response);
            if let Some(appended) = appended.filter(|appended| !appended.duplicate) {
                self.metrics.count_topic(&entry.topic_partition.topic, |counters| {
                    counters.bytes_in += size_bytes as u64;
                    counters.records_in += appended.last_offset.abs_diff(appended.base_offset) + 1;
                });
            }
            unacknowledged.extend(appended.filter(|_| acks != 0).map(|appended| Unacknowledged {
                topic,
                partition,
                partition_id,
                appended,
            }));
        }
        let responses = topics.iter().flat_map(|topic| &topic.partitions);
        self.metrics.produce.count_errors(responses.map(|one| one.error_code));
        self.metrics.produce.record_bytes += call.size_bytes as u64;
        unacknowledged.retain(|append| {
            let entry = self.table.get(append.partition_id);
            !append.appended.duplicate
                || entry.is_some_and(|e| !waits_for.are_settled(e.partition.append_state(&append.appended)))
        });
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return;
        };
        if unacknowledged.is_empty() {
            let latency_us = now.stopwatch_us.saturating_sub(call.started_us);
            self.metrics.produce.observe(call.size_bytes, latency_us);
            let mut reply = Vec::new();
            if acks != 0 {
                reply.push(Chunk::Bytes(write_response(&call, &topics)));
            } else if let Some((topic, error)) = first_error(&topics) {
                // There is no response to carry the error, so close the connection, as Kafka does.
                let message = error.error_message.as_deref().unwrap_or_default();
                let (partition, code) = (error.partition, error.error_code);
                session.close(format!(
                    "produce with acks=0 to {topic}-{partition} failed: error {code} {message}"
                ));
            }
            let slot_id = slot_id.unwrap_or_else(|| session.place(Slot::AwaitingPython, call.size_bytes));
            session.complete(slot_id, reply);
            return;
        }
        let deadline_ms = now.now_ms + i64::from(timeout_ms).max(TIMEOUT_MS_MIN);
        let waiting: Vec<_> = unacknowledged
            .iter()
            .map(|append| (append.partition_id, append.appended))
            .collect();
        let slot = Slot::Produce(Box::new(PendingProduce {
            call,
            deadline_ms,
            topics,
            unacknowledged,
        }));
        let slot_id = session.put(slot_id, slot, call.size_bytes);
        self.deadlines.insert((deadline_ms, session_id, slot_id));
        for (partition_id, appended) in waiting {
            if let Some(entry) = self.table.get_mut(partition_id) {
                let queue = entry.attached.queue(waits_for);
                // Appends arrive in offset order, except for a retry of an older batch.
                let place = match queue.back() {
                    Some((last, ..)) if last.last_offset > appended.last_offset => {
                        queue.partition_point(|(other, ..)| other.last_offset <= appended.last_offset)
                    }
                    _ => queue.len(),
                };
                queue.insert(place, (appended, session_id, slot_id));
            }
        }
    }
}

/// Appends validated records and fills in the response. Returns the assigned offsets, or `None` on error.
fn append(
    entry: &Entry<ServedPartition>,
    checked: Checked,
    acks: Acks,
    verified: Verified,
    now: Now,
    response: &mut PartitionResponse,
) -> Option<Appended> {
    let batch = match checked {
        Ok(batch) => batch,
        Err(rejection) => {
            response.error_code = rejection.code;
            response.error_message = Some(rejection.message);
            response.record_errors = rejection.record_errors;
            if !rejection.is_of_request {
                name_log_start(entry, response);
            }
            return None;
        }
    };
    match entry
        .partition
        .append_for(acks == Acks::All, batch, None, Checks::Client(verified), now.wall_ms)
    {
        Ok(appended) => {
            response.base_offset = appended.base_offset;
            response.log_append_time_ms = appended.log_append_time_ms;
            response.log_start_offset = appended.log_start_offset;
            Some(appended)
        }
        Err(error) => {
            response.error_code = error.kafka_code();
            response.error_message = Some(error.to_string());
            response.current_leader = leader_hint(entry, response.error_code);
            name_log_start(entry, response);
            None
        }
    }
}

/// Returns the current leader and its epoch if the client sent the request to the wrong broker.
pub(super) fn leader_hint(entry: &Entry<ServedPartition>, error_code: i16) -> Option<(i32, i32)> {
    let leader = entry.partition.leader();
    (error_code == NOT_LEADER_OR_FOLLOWER && leader.0 >= 0).then_some(leader)
}

/// Adds the log start offset to an error response, except for errors that Kafka treats as expected
/// (`ReplicaManager.appendRecordsToLocalLog`).
fn name_log_start(entry: &Entry<ServedPartition>, response: &mut PartitionResponse) {
    if !WITHOUT_LOG_START.contains(&response.error_code) {
        response.log_start_offset = entry.partition.offsets().log_start_offset;
    }
}

fn first_error(topics: &[TopicResponse]) -> Option<(&str, &PartitionResponse)> {
    let all = topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|response| (topic.name.as_str(), response)));
    all.into_iter().find(|(_, response)| response.error_code != 0)
}
