//! The producer's record accumulator: a queue of unsent batches for each partition.
//!
//! A batch is ready when it is full, its linger time has elapsed, another batch is queued after it, or memory is
//! exhausted. Each partition has at most one batch in flight, so that an idempotent producer's sequences stay in order
//! across retries. (Kafka allows five. Batches grow while they wait, which compensates for that.)
//!
//! A batch that a caller waits for is also ready when no batch at all is in flight, as in Nagle's algorithm (RFC 896).
//! A single caller then never lingers, and concurrent callers still share batches.
//!
//! Records without a key stick to one partition for about one batch, then switch to a random other partition (KIP-794).

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use ottla_record::builder::NewRecord;

use crate::partitioner::murmur2;
pub use crate::producer_batch::ProducerBatch;

/// An upper bound of the size of a record's length, delta and count fields.
const RECORD_OVERHEAD_BYTES: usize = 32;
/// Maximum bytes of keyless records before the sticky partition changes (Kafka: the default of `batch.size`).
const STICKY_BYTES_MAX: usize = 16 << 10;

/// Limits of an accumulator.
#[derive(Clone, Copy, Debug)]
pub struct AccumulatorOptions {
    /// Maximum size of a batch. A batch of a single record may be larger.
    pub batch_bytes_max: usize,
    /// The buffered bytes at which `append` fails with `Full`.
    pub memory_bytes_max: usize,
    /// Maximum size of a record.
    pub record_bytes_max: usize,
    /// Maximum time a batch waits for more records.
    pub linger_ms: i64,
    /// Time after its creation at which an unacknowledged batch fails.
    pub delivery_timeout_ms: i64,
}

/// The reason why a record was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rejection {
    /// `set_leaders` has not reported any partitions for the topic.
    UnknownTopic,
    /// The topic has no such partition.
    UnknownPartition,
    /// The buffer is full until a batch is acknowledged or fails.
    Full,
    /// The record alone exceeds `record_bytes_max`.
    TooLarge,
}

/// The location of an appended record.
pub struct Appended<'a, H> {
    /// The batch's handle.
    pub handle: &'a H,
    /// The record's index in the batch.
    pub index: i32,
    /// Whether this append made a batch ready earlier than the time that `next_ready_ms` last returned.
    pub is_earlier: bool,
}

struct Queue<H> {
    batches: VecDeque<ProducerBatch<H>>,
    in_flight: bool,
    leader_id: i32,
    usual_bytes: usize,
}

struct Topic<H> {
    name: Arc<str>,
    /// 0 if the topic is not in the metadata: its batches wait, and new records are rejected.
    partition_count: usize,
    queues: Vec<Queue<H>>,
    sticky: usize,
    sticky_bytes: usize,
}

/// Collects records into batches, by partition. `H` is the caller's handle for a batch.
pub struct Accumulator<H> {
    options: AccumulatorOptions,
    topics: Vec<Topic<H>>,
    by_name: HashMap<Arc<str>, usize>,
    last_topic: usize,
    buffered_bytes: usize,
    /// The number of batches that are neither acknowledged nor failed, by serial number. Split halves share a number.
    live: BTreeMap<u64, u32>,
    next_serial: u64,
    in_flight_count: usize,
    is_exhausted: bool,
    backoff_until_ms: i64,
    chance: u64,
}

impl<H> Accumulator<H> {
    /// Creates an empty accumulator. `seed` seeds the choice of partitions for records without a key.
    pub fn new(options: AccumulatorOptions, seed: u64) -> Self {
        Self {
            options,
            topics: Vec::new(),
            by_name: HashMap::new(),
            last_topic: 0,
            buffered_bytes: 0,
            live: BTreeMap::new(),
            next_serial: 0,
            in_flight_count: 0,
            is_exhausted: false,
            backoff_until_ms: i64::MAX,
            chance: seed | 1,
        }
    }

    /// Sets the leader of each partition, with -1 for no leader. An empty slice means that the topic no longer exists.
    pub fn set_leaders(&mut self, topic: &str, leader_ids: &[i32]) {
        let index = self.by_name.get(topic).copied().unwrap_or_else(|| {
            let name: Arc<str> = topic.into();
            self.by_name.insert(Arc::clone(&name), self.topics.len());
            self.topics.push(Topic {
                name,
                partition_count: 0,
                queues: Vec::new(),
                sticky: usize::MAX,
                sticky_bytes: usize::MAX,
            });
            self.topics.len() - 1
        });
        let topic = &mut self.topics[index];
        topic.partition_count = leader_ids.len();
        while topic.queues.len() < leader_ids.len() {
            topic.queues.push(Queue {
                batches: VecDeque::new(),
                in_flight: false,
                leader_id: -1,
                usual_bytes: 0,
            });
        }
        for (partition, queue) in topic.queues.iter_mut().enumerate() {
            queue.leader_id = leader_ids.get(partition).copied().unwrap_or(-1);
        }
        self.backoff_until_ms = i64::MAX;
    }

    fn find(&mut self, name: &str) -> Option<usize> {
        if self
            .topics
            .get(self.last_topic)
            .is_none_or(|topic| &*topic.name != name)
        {
            self.last_topic = *self.by_name.get(name)?;
        }
        (self.topics[self.last_topic].partition_count > 0).then_some(self.last_topic)
    }

    /// Appends a record. If that starts a new batch, `handle` creates its handle from the topic and partition.
    ///
    /// # Errors
    /// See `Rejection`. The record is then not appended.
    pub fn append(
        &mut self,
        topic: &str,
        partition: Option<i32>,
        record: &NewRecord<'_>,
        now_ms: i64,
        handle: impl FnOnce(&Arc<str>, i32) -> H,
    ) -> Result<Appended<'_, H>, Rejection> {
        let index = self.find(topic).ok_or(Rejection::UnknownTopic)?;
        let size_bytes = RECORD_OVERHEAD_BYTES
            + record.key.map_or(0, <[u8]>::len)
            + record.value.map_or(0, <[u8]>::len)
            + record
                .headers
                .iter()
                .map(|(key, value)| key.len() + value.map_or(0, <[u8]>::len) + 10)
                .sum::<usize>();
        if size_bytes > self.options.record_bytes_max {
            return Err(Rejection::TooLarge);
        }
        if self.buffered_bytes >= self.options.memory_bytes_max {
            self.is_exhausted = true;
            return Err(Rejection::Full);
        }
        let partition = match (partition, record.key) {
            (Some(partition), _) => usize::try_from(partition).map_err(|_| Rejection::UnknownPartition)?,
            (None, Some(key)) => (murmur2(key) & 0x7fff_ffff) as usize % self.topics[index].partition_count,
            (None, None) => self.stick(index, size_bytes),
        };
        let topic = &mut self.topics[index];
        if partition >= topic.partition_count {
            return Err(Rejection::UnknownPartition);
        }
        let queue = &mut topic.queues[partition];
        let has_capacity = queue.batches.back().is_some_and(|batch| {
            // A batch that was already sent has its sequence numbers, so it must not grow.
            batch.attempts == 0 && batch.size_bytes() + size_bytes <= self.options.batch_bytes_max
        });
        if !has_capacity {
            let handle = handle(&topic.name, partition as i32);
            let name = Arc::clone(&topic.name);
            let capacity_bytes = queue.usual_bytes.max(size_bytes + 64);
            let mut batch = ProducerBatch::new(name, partition as i32, handle, now_ms, capacity_bytes);
            batch.serial = self.next_serial;
            self.next_serial += 1;
            self.live.insert(batch.serial, 1);
            self.buffered_bytes += batch.size_bytes();
            queue.batches.push_back(batch);
        }
        let is_alone = queue.batches.len() == 1;
        let batch = queue.batches.back_mut().expect("there is one now");
        let before_bytes = batch.size_bytes();
        batch.append(record);
        self.buffered_bytes += batch.size_bytes() - before_bytes;
        let is_full = !is_alone || batch.size_bytes() >= self.options.batch_bytes_max;
        let ready_ms = if is_full {
            now_ms
        } else {
            batch.created_ms + self.options.linger_ms
        };
        let is_earlier = !queue.in_flight && ready_ms < self.backoff_until_ms;
        if is_earlier {
            self.backoff_until_ms = ready_ms;
        }
        Ok(Appended {
            handle: &batch.handle,
            index: batch.record_count() - 1,
            is_earlier,
        })
    }

    /// Marks the batch of the last appended record, which went to `partition`, as awaited by a caller. Returns whether
    /// that made it ready earlier than the time that `next_ready_ms` last returned.
    pub fn await_appended(&mut self, partition: i32, now_ms: i64) -> bool {
        let queue = &mut self.topics[self.last_topic].queues[partition as usize];
        queue.batches.back_mut().expect("a record was appended").is_awaited = true;
        let is_earlier = self.in_flight_count == 0 && now_ms < self.backoff_until_ms;
        if is_earlier {
            self.backoff_until_ms = now_ms;
        }
        is_earlier
    }

    /// Returns the sticky partition for a record without a key.
    fn stick(&mut self, index: usize, size_bytes: usize) -> usize {
        let topic = &mut self.topics[index];
        let is_gone = topic.sticky >= topic.partition_count; // a recreated topic may have fewer partitions
        if is_gone || topic.sticky_bytes >= self.options.batch_bytes_max.min(STICKY_BYTES_MAX) {
            // xorshift64
            self.chance ^= self.chance << 13;
            self.chance ^= self.chance >> 7;
            self.chance ^= self.chance << 17;
            let led: Vec<usize> = (0..topic.partition_count)
                .filter(|&p| topic.queues[p].leader_id >= 0 && p != topic.sticky)
                .collect();
            topic.sticky = match led.len() {
                0 => topic.sticky.min(topic.partition_count - 1),
                count => led[(self.chance >> 11) as usize % count],
            };
            topic.sticky_bytes = 0;
        }
        topic.sticky_bytes += size_bytes;
        topic.sticky
    }

    fn ready_ms(&self, queue: &Queue<H>, flush: bool, is_idle: bool) -> Option<i64> {
        let batch = queue.batches.front().filter(|_| !queue.in_flight)?;
        let is_full = queue.batches.len() > 1 || batch.size_bytes() >= self.options.batch_bytes_max;
        let lingers = !(is_full || flush || self.is_exhausted || batch.attempts > 0 || (is_idle && batch.is_awaited));
        let lingered_ms = if lingers {
            batch.created_ms + self.options.linger_ms
        } else {
            batch.created_ms
        };
        Some(lingered_ms.max(batch.not_before_ms))
    }

    /// Removes and returns the ready batches whose partitions have a leader. `flush` ignores the linger time.
    pub fn drain(&mut self, now_ms: i64, flush: bool) -> Vec<ProducerBatch<H>> {
        let (mut drained, is_idle) = (Vec::new(), self.in_flight_count == 0);
        for t in 0..self.topics.len() {
            for p in 0..self.topics[t].queues.len() {
                let queue = &self.topics[t].queues[p];
                if queue.leader_id < 0
                    || self
                        .ready_ms(queue, flush, is_idle)
                        .is_none_or(|ready_ms| ready_ms > now_ms)
                {
                    continue;
                }
                drained.push(self.dispatch(t, p));
            }
        }
        drained
    }

    /// Like `drain`, but only for `partition` of the topic that was last appended to. The batch is returned only if
    /// `accepts` returns true for its leader id and its size in bytes.
    pub fn drain_appended(
        &mut self,
        partition: i32,
        now_ms: i64,
        accepts: impl FnOnce(i32, usize) -> bool,
    ) -> Option<ProducerBatch<H>> {
        let queue = &self.topics[self.last_topic].queues[partition as usize];
        let is_ready = self.ready_ms(queue, false, self.in_flight_count == 0)? <= now_ms;
        if !is_ready || !accepts(queue.leader_id, queue.batches[0].size_bytes()) {
            return None;
        }
        self.backoff_until_ms = i64::MAX; // the sender was not woken for this batch, so the next append must wake it
        Some(self.dispatch(self.last_topic, partition as usize))
    }

    fn dispatch(&mut self, topic: usize, partition: usize) -> ProducerBatch<H> {
        let queue = &mut self.topics[topic].queues[partition];
        let mut batch = queue.batches.pop_front().expect("it is ready");
        batch.attempts += 1;
        batch.leader_id = queue.leader_id;
        queue.usual_bytes = batch.size_bytes().min(self.options.batch_bytes_max);
        queue.in_flight = true;
        self.in_flight_count += 1;
        batch
    }

    /// Returns when `drain` or `expire` may next return a batch, or `None` if no batch waits. `append` reports when
    /// that time moves earlier.
    pub fn next_ready_ms(&mut self, flush: bool) -> Option<i64> {
        let queues = || self.topics.iter().flat_map(|topic| &topic.queues);
        let ready_ms = queues()
            .filter(|q| q.leader_id >= 0)
            .filter_map(|q| self.ready_ms(q, flush, self.in_flight_count == 0))
            .min();
        let expiry_ms = queues()
            .filter(|queue| !queue.in_flight)
            .filter_map(|queue| Some(queue.batches.front()?.created_ms + self.options.delivery_timeout_ms))
            .min();
        let next_ms = ready_ms.into_iter().chain(expiry_ms).min();
        self.backoff_until_ms = next_ms.unwrap_or(i64::MAX);
        next_ms
    }

    /// Returns the topics with batches that cannot be sent because no leader is known.
    pub fn without_leader(&self) -> Vec<Arc<str>> {
        let waits = |queue: &Queue<H>| queue.leader_id < 0 && !queue.batches.is_empty();
        let topics = self.topics.iter().filter(|topic| topic.queues.iter().any(waits));
        topics.map(|topic| Arc::clone(&topic.name)).collect()
    }

    fn queue_of(&mut self, batch: &ProducerBatch<H>) -> &mut Queue<H> {
        &mut self.topics[self.by_name[&batch.topic]].queues[batch.partition as usize]
    }

    /// Releases a drained batch after it was acknowledged or has failed.
    pub fn release(&mut self, batch: &ProducerBatch<H>) {
        self.end_flight(batch);
        self.free(batch);
    }

    fn end_flight(&mut self, batch: &ProducerBatch<H>) {
        let was_in_flight = std::mem::take(&mut self.queue_of(batch).in_flight);
        self.in_flight_count -= usize::from(was_in_flight);
    }

    fn free(&mut self, batch: &ProducerBatch<H>) {
        self.buffered_bytes -= batch.size_bytes();
        let halves = self.live.entry(batch.serial).or_default();
        *halves = halves.saturating_sub(1);
        if *halves == 0 {
            self.live.remove(&batch.serial);
        }
        self.is_exhausted &= self.buffered_bytes >= self.options.memory_bytes_max;
    }

    /// Requeues a drained batch at the front. If its delivery timeout has expired, returns it for the caller to
    /// release.
    pub fn retry(&mut self, mut batch: ProducerBatch<H>, now_ms: i64, backoff_ms: i64) -> Option<ProducerBatch<H>> {
        if now_ms - batch.created_ms >= self.options.delivery_timeout_ms {
            return Some(batch);
        }
        batch.not_before_ms = now_ms + backoff_ms;
        self.end_flight(&batch);
        self.queue_of(&batch).batches.push_front(batch);
        None
    }

    /// Splits a batch that a broker rejected as too large, and requeues both halves at the front. Returns the index of
    /// the second half's first record, and the handles of both halves.
    ///
    /// # Panics
    /// If the batch has fewer than two records.
    pub fn split(&mut self, batch: &ProducerBatch<H>, handle: impl FnMut() -> H) -> (i32, [H; 2])
    where
        H: Clone,
    {
        let [first, second] = batch.split(handle);
        self.release(batch);
        self.buffered_bytes += first.size_bytes() + second.size_bytes();
        *self.live.entry(batch.serial).or_default() += 2;
        let split = (first.record_count(), [first.handle.clone(), second.handle.clone()]);
        let queue = self.queue_of(batch);
        queue.batches.push_front(second);
        queue.batches.push_front(first);
        split
    }

    /// Removes and returns the batches whose delivery timeout has expired.
    pub fn expire(&mut self, now_ms: i64) -> Vec<ProducerBatch<H>> {
        let timeout_ms = self.options.delivery_timeout_ms;
        let mut expired = Vec::new();
        for queue in self.topics.iter_mut().flat_map(|topic| &mut topic.queues) {
            while !queue.in_flight
                && queue
                    .batches
                    .front()
                    .is_some_and(|b| now_ms - b.created_ms >= timeout_ms)
            {
                expired.extend(queue.batches.pop_front());
            }
        }
        for batch in &expired {
            self.free(batch);
        }
        expired
    }

    /// Removes and returns all batches that are not in flight, on a transaction abort or on close.
    pub fn clear(&mut self) -> Vec<ProducerBatch<H>> {
        let queues = self.topics.iter_mut().flat_map(|topic| &mut topic.queues);
        let cleared: Vec<_> = queues.flat_map(|queue| queue.batches.drain(..)).collect();
        for batch in &cleared {
            self.free(batch);
        }
        cleared
    }

    /// Returns whether no batch is queued or in flight.
    pub fn is_empty(&self) -> bool {
        self.live.is_empty()
    }

    /// Returns a marker for all records appended so far. Pass it to `is_settled`.
    pub fn mark(&self) -> u64 {
        self.next_serial
    }

    /// Returns whether all records before `mark` were acknowledged or have failed.
    pub fn is_settled(&self, mark: u64) -> bool {
        self.live.first_key_value().is_none_or(|(&serial, _)| serial >= mark)
    }

    /// Returns the uncompressed size of all queued and in-flight batches.
    pub fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }
}

#[cfg(test)]
mod tests;
