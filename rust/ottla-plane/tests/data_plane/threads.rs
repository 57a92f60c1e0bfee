//! The planes of several I/O threads, in chosen and random interleavings. A plane is polled only after its waker was
//! called, and no deadline expires, so a missed wake-up leaves a request without a response.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::BytesMut;
use ottla_log::log_dir::PartitionId;
use ottla_plane::data_plane::rules::ProduceRules;
use ottla_plane::data_plane::{Options, SessionId, Waker};
use ottla_plane::partition::{FollowerRole, LeaderRole};
use ottla_plane::replication::{Fetcher, FetcherOptions};
use proptest::prelude::*;

use super::support::{Fetch, Fetched, WALL_MS, World, one_record, produce};

const THREADS: usize = 3;
const TOPICS: [&str; 2] = ["a", "b"];
const NOT_LEADER_OR_FOLLOWER: i16 = 6;
const FETCH_SESSION_ID_NOT_FOUND: i16 = 70;
const INVALID_FETCH_SESSION_EPOCH: i16 = 71;

/// A thread and one of its sessions.
type Client = (usize, SessionId);

struct Broker {
    threads: Vec<World>,
    woken: Vec<Arc<AtomicBool>>,
    ids: Vec<PartitionId>,
}

impl Broker {
    fn new(options: Options) -> Self {
        let World { fs, dirs, plane, .. } = World::with(1, options);
        let woken: Vec<Arc<AtomicBool>> = (0..THREADS).map(|_| Arc::default()).collect();
        let waker = |woken: Arc<AtomicBool>| -> Waker { Arc::new(move || woken.store(true, Ordering::Relaxed)) };
        let wakers: Vec<_> = woken.iter().cloned().map(waker).collect();
        let threads = plane.split(&wakers).into_iter().map(|plane| World {
            fs: fs.clone(),
            dirs: dirs.clone(),
            plane,
            now_ms: 1000,
            owed: BTreeMap::new(),
        });
        let mut threads: Vec<_> = threads.collect();
        let ids = TOPICS.map(|topic| threads[0].create(topic, 0)).to_vec();
        for id in &ids {
            let partition = Arc::clone(&threads[0].plane.entry(*id).expect("served").partition);
            for other in &mut threads[1..] {
                other.plane.serve(Arc::clone(&partition), 0, ProduceRules::default());
            }
        }
        Self { threads, woken, ids }
    }

    fn connect(&mut self, thread: usize) -> Client {
        (thread, self.threads[thread].connect())
    }

    fn send(&mut self, (thread, session_id): Client, request: &[u8]) {
        self.threads[thread].send(session_id, request);
    }

    fn write(&mut self) -> bool {
        let dir = &self.threads[0].dirs[0];
        let has_written = dir.step_writer();
        self.woken[0].fetch_or(has_written, Ordering::Relaxed);
        has_written | dir.readers().step()
    }

    fn poll(&mut self, thread: usize) -> bool {
        let world = &mut self.threads[thread];
        let has_work = self.woken[thread].swap(false, Ordering::Relaxed) || world.plane.has_touched();
        let is_busy = has_work && !world.poll().is_empty();
        assert_eq!(world.plane.audit(world.now()), Ok(()));
        is_busy
    }

    fn settle(&mut self) {
        loop {
            let is_busy = (0..THREADS).fold(self.write(), |is_busy, thread| is_busy | self.poll(thread));
            if !is_busy && !self.write() && !self.woken.iter().any(|woken| woken.load(Ordering::Relaxed)) {
                return;
            }
        }
    }

    fn fetched(&mut self, (thread, session_id): Client) -> Option<Fetched> {
        self.threads[thread].fetched(session_id)
    }

    /// Fetches from a new connection without waiting for records.
    fn fetch_now(&mut self, thread: usize, session: (i32, i32), topics: &[(&str, i64)]) -> Fetched {
        let client = self.connect(thread);
        let fetch = Fetch {
            topics,
            session,
            max_wait_ms: 0,
            ..Fetch::default()
        };
        self.send(client, &fetch.request(1));
        self.settle();
        self.fetched(client).expect("a response")
    }
}

/// A consumer of all topics that continues one fetch session on any thread.
struct Consumer {
    connections: Vec<Client>,
    waiting_on: Option<Client>,
    session: (i32, i32),
    offsets: [i64; TOPICS.len()],
    /// The offsets that the session has.
    sent: [i64; TOPICS.len()],
}

impl Consumer {
    fn new(broker: &mut Broker) -> Self {
        let session_id = broker.fetch_now(1, (0, 0), &TOPICS.map(|topic| (topic, 0))).session_id;
        Self {
            connections: (0..THREADS).map(|thread| broker.connect(thread)).collect(),
            waiting_on: None,
            session: (session_id, 1),
            offsets: [0; TOPICS.len()],
            sent: [0; TOPICS.len()],
        }
    }

    /// Takes a response or sends the next request. Returns `false` if it is waiting.
    fn step(&mut self, broker: &mut Broker, thread: usize, max_wait_ms: i32) -> bool {
        let Some(client) = self.waiting_on else {
            let changed = (0..TOPICS.len()).filter(|index| self.offsets[*index] != self.sent[*index]);
            let topics: Vec<_> = changed.map(|index| (TOPICS[index], self.offsets[index])).collect();
            let fetch = Fetch {
                topics: &topics,
                session: self.session,
                max_wait_ms,
                ..Fetch::default()
            };
            broker.send(self.connections[thread], &fetch.request(1));
            (self.waiting_on, self.sent) = (Some(self.connections[thread]), self.offsets);
            self.session.1 += 1;
            return true;
        };
        let Some(fetched) = broker.fetched(client) else {
            return false;
        };
        assert_eq!((fetched.error_code, fetched.session_id), (0, self.session.0));
        for partition in fetched.partitions {
            let index = TOPICS
                .iter()
                .position(|topic| *topic == partition.topic)
                .expect("known");
            for base_offset in partition.batches {
                assert_eq!(base_offset, self.offsets[index]);
                self.offsets[index] += 1;
            }
        }
        self.waiting_on = None;
        true
    }
}

proptest! {
    #[test]
    fn every_record_is_acknowledged_and_fetched_in_any_interleaving(
        steps in prop::collection::vec((0..8, 0..THREADS, 0..TOPICS.len()), 1..150),
        tail_max_bytes in prop::sample::select(vec![100, 1 << 20]),
    ) {
        let mut broker = Broker::new(Options { tail_max_bytes, ..Options::default() });
        let mut consumers = [Consumer::new(&mut broker), Consumer::new(&mut broker)];
        let (mut producers, mut counts) = (Vec::new(), [0; TOPICS.len()]);
        for (action, thread, topic) in steps {
            match action {
                0 => {
                    let producer = broker.connect(thread);
                    broker.send(producer, &produce(1, TOPICS[topic], &one_record(b"x")));
                    producers.push(producer);
                    counts[topic] += 1;
                }
                1 => drop(broker.write()),
                2 | 3 => drop(broker.poll(thread)),
                4 | 5 => drop(consumers[0].step(&mut broker, thread, 500 * topic as i32)),
                _ => drop(consumers[1].step(&mut broker, 2, 500 * topic as i32)),
            }
        }
        broker.settle();
        for (thread, session_id) in producers {
            prop_assert!(matches!(broker.threads[thread].produced(session_id), Some((_, 0, _))));
        }
        for mut consumer in consumers {
            while consumer.step(&mut broker, 2, 500) {
                broker.settle();
            }
            prop_assert_eq!(consumer.offsets, counts);
        }
    }
}

#[test]
fn a_thread_that_waits_for_nothing_is_not_woken() {
    let mut broker = Broker::new(Options::default());
    broker.fetch_now(2, (0, -1), &[("a", 0)]);
    let producer = broker.connect(1);
    for is_expected in [true, false] {
        broker.send(producer, &produce(1, "a", &one_record(b"x")));
        broker.write();
        broker.poll(0);
        assert_eq!(broker.woken[2].load(Ordering::Relaxed), is_expected);
        broker.settle();
    }
}

#[test]
fn a_lost_leadership_ends_the_waits_of_all_threads() {
    let mut broker = Broker::new(Options::default());
    let (consumer, producer) = (broker.connect(1), broker.connect(2));
    let fetch = Fetch {
        topics: &[("a", 0)],
        min_bytes: 10_000,
        ..Fetch::default()
    };
    broker.send(consumer, &fetch.request(1));
    // The consumer's thread has not read this notification when the next one is due.
    broker.send(producer, &produce(1, "a", &one_record(b"x")));
    broker.write();
    broker.poll(0);
    broker.poll(2);
    assert_eq!(broker.threads[2].produced(producer.1), Some((1, 0, 0)));
    broker.send(producer, &produce(2, "a", &one_record(b"x")));
    let role = FollowerRole {
        leader_id: 2,
        leader_epoch: 1,
        partition_epoch: 1,
    };
    let first = &mut broker.threads[0];
    first.plane.follow(broker.ids[0], role, first.now()).expect("open");
    broker.poll(1);
    broker.poll(2);
    assert!(broker.fetched(consumer).is_some());
    let response = broker.threads[2].produced(producer.1);
    assert_eq!(response, Some((2, NOT_LEADER_OR_FOLLOWER, -1)));
}

#[test]
fn the_slots_of_fetch_sessions_are_shared() {
    let mut broker = Broker::new(Options {
        fetch_session_slots: 1,
        ..Options::default()
    });
    let topics = [("a", 0)];
    let closed = broker.fetch_now(1, (0, 0), &topics).session_id;
    assert_eq!(broker.fetch_now(2, (0, 0), &topics).session_id, 0);
    broker.fetch_now(2, (closed, -1), &topics);
    let evicted = broker.fetch_now(0, (0, 0), &topics).session_id;
    broker.threads[2].now_ms += 120_001;
    assert_ne!(broker.fetch_now(2, (0, 0), &topics).session_id, 0);
    for session_id in [closed, evicted] {
        assert_ne!(session_id, 0);
        for thread in 0..THREADS {
            let fetched = broker.fetch_now(thread, (session_id, 1), &[]);
            assert_eq!(fetched.error_code, FETCH_SESSION_ID_NOT_FOUND);
        }
    }
}

#[test]
fn a_waiting_fetch_fails_if_another_thread_has_continued_its_session() {
    let mut broker = Broker::new(Options::default());
    let mut consumer = Consumer::new(&mut broker);
    consumer.step(&mut broker, 1, 500);
    assert_eq!(broker.fetch_now(2, consumer.session, &[]).error_code, 0);
    broker.threads[1].wait(500);
    let fetched = broker.fetched(consumer.connections[1]).expect("a response");
    assert_eq!(fetched.error_code, INVALID_FETCH_SESSION_EPOCH);
}

#[test]
fn the_isr_check_counts_the_fetches_that_another_thread_has_skipped() {
    let options = |broker_id| Options {
        broker_id,
        ..Options::default()
    };
    let (mut leader, mut follower) = (Broker::new(options(1)), World::with(1, options(2)));
    let id = follower.create("a", 0);
    let leading = LeaderRole {
        leader_epoch: 1,
        partition_epoch: 1,
        replicas: &[1, 2],
        isr: &[1, 2],
    };
    let following = FollowerRole {
        leader_id: 1,
        leader_epoch: 1,
        partition_epoch: 1,
    };
    let first = &mut leader.threads[0];
    first.plane.set_broker_epochs([(1, 11), (2, 12)].into());
    first.plane.lead(id, leading, first.now()).expect("open");
    follower.plane.follow(id, following, follower.now()).expect("open");
    let mut fetcher = Fetcher::new(FetcherOptions {
        node_id: 2,
        ..FetcherOptions::default()
    });
    fetcher.follow(Arc::clone(&follower.plane.entry(id).expect("served").partition), 1);
    let (link, producer) = (leader.connect(2), leader.connect(1));
    for _ in 0..2 * options(1).replica_lag_time_max_ms / 500 {
        let request = fetcher.next_request(12, leader.threads[2].now_ms).expect("due");
        leader.send(link, &request);
        leader.threads.iter_mut().for_each(|thread| thread.wait(500));
        let response = BytesMut::from(&leader.threads[2].take(link.1)[4..]);
        let taken = fetcher.on_response(response, leader.threads[2].now_ms, WALL_MS);
        taken.expect("a response");
    }
    assert!(leader.threads[2].plane.metrics().fetch_partition_visits < 10);
    leader.send(producer, &produce(1, "a", &one_record(b"x")));
    leader.write();
    leader.poll(0);
    let [first, _, third] = &mut leader.threads[..] else {
        unreachable!()
    };
    first.plane.collect_heartbeats(&mut third.plane, first.now());
    first.plane.tick(first.now());
    assert_eq!(first.plane.take_isr_changes(), []);
}
