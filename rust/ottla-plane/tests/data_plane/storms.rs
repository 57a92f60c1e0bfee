//! Clients pipeline requests, wait and disconnect while disks fill up, fail and recover.
//!
//! At the end, every acknowledged record must be in the log, exactly once for idempotent producers. Every request must
//! have received its response in order, unless its connection was closed.

use std::collections::VecDeque;

use ottla_log::config::{LogConfig, SyncConfig};
use ottla_log::log_dir::PartitionId;
use ottla_log::sim_fs::{Effect, Operation};
use ottla_plane::data_plane::rules::ProduceRules;
use ottla_plane::data_plane::{Options, SessionId};
use ottla_record::batch::Batches;
use ottla_record::builder::{BatchOptions, NewRecord, build_batch};
use ottla_record::records::Records;
use ottla_record::types::Isolation;
use proptest::prelude::*;

use super::support::{Fetch, WALL_MS, World, fetch_result, produce_result, produce_to};

const EIO: i32 = 5;
/// Number of an idempotent producer's recent batches that are deduplicated, as in Kafka.
const IN_FLIGHT_MAX: i32 = 5;
const TIMEOUT_MS: i32 = 30_000;
/// The topic "synced" syncs every append, and "watched" has a subscriber to its high watermark.
const TOPICS: [&str; 3] = ["plain", "synced", "watched"];
const OPERATIONS: &[Operation] = &[
    Operation::Write,
    Operation::Sync,
    Operation::Create,
    Operation::Truncate,
];
const PATH_SUFFIXES: &[&str] = &[".log", "index", ""];
/// Number of clients. The first half are idempotent.
const CLIENTS: usize = 6;

#[derive(Clone, Debug)]
enum Op {
    Produce {
        client: usize,
        acks: i16,
    },
    Fetch {
        client: usize,
        min_bytes: i32,
    },
    Write {
        dir: usize,
    },
    PassOn,
    Poll {
        ms: i64,
    },
    Receive {
        client: usize,
    },
    EndInput {
        client: usize,
    },
    Leave {
        client: usize,
    },
    Fill {
        free_bytes: u64,
    },
    Fail {
        operation: Operation,
        path_suffix: &'static str,
    },
    Heal,
}

fn op() -> impl Strategy<Value = Op> {
    let client = 0..CLIENTS;
    prop_oneof![
        12 => (client.clone(), -1..2_i16).prop_map(|(client, acks)| Op::Produce { client, acks }),
        4 => (client.clone(), prop_oneof![Just(1), Just(400)])
            .prop_map(|(client, min_bytes)| Op::Fetch { client, min_bytes }),
        8 => (0..2_usize).prop_map(|dir| Op::Write { dir }),
        6 => Just(Op::PassOn),
        4 => prop_oneof![4 => Just(0), 1 => Just(600), 1 => Just(31_000)].prop_map(|ms| Op::Poll { ms }),
        6 => client.clone().prop_map(|client| Op::Receive { client }),
        1 => client.clone().prop_map(|client| Op::EndInput { client }),
        1 => client.prop_map(|client| Op::Leave { client }),
        1 => (0..800_u64).prop_map(|free_bytes| Op::Fill { free_bytes }),
        1 => (proptest::sample::select(OPERATIONS), proptest::sample::select(PATH_SUFFIXES))
            .prop_map(|(operation, path_suffix)| Op::Fail { operation, path_suffix }),
        2 => Just(Op::Heal),
    ]
}

#[derive(Debug, PartialEq, Eq)]
enum Requested {
    Produce(i32),
    Fetch,
}

#[derive(Debug)]
struct Client {
    session_id: SessionId,
    topic: usize,
    /// Requests that have no response yet.
    in_flight: VecDeque<(i32, Requested)>,
    /// The number of the next record, which is also an idempotent producer's next sequence.
    next_number: i32,
    /// Records of an idempotent producer that are not acknowledged.
    unacknowledged: VecDeque<i32>,
    /// An idempotent producer must resend its unacknowledged records before it sends new ones.
    repeats: bool,
    position: i64,
    /// The client has half-closed the connection and only reads.
    has_ended: bool,
}

struct Storm {
    world: World,
    partitions: Vec<PartitionId>,
    clients: Vec<Client>,
    correlation_id: i32,
    /// Sessions whose output was sent outside `poll`, and that may have more work.
    again: Vec<SessionId>,
    offline: Vec<PartitionId>,
    /// (topic index, offset, value) of each acknowledged record.
    acknowledged: Vec<(usize, i64, Vec<u8>)>,
}

fn is_idempotent(client: usize) -> bool {
    client < CLIENTS / 2
}

fn value(client: usize, number: i32) -> Vec<u8> {
    format!("{client} {number} {}", "x".repeat(number as usize * 37 % 150)).into_bytes()
}

impl Storm {
    fn new() -> Self {
        let options = Options {
            tail_max_bytes: 2048,
            ..Options::default()
        };
        let mut world = World::with(2, options);
        let partitions = (0..TOPICS.len()).map(|topic| {
            let config = LogConfig {
                segment_bytes: 700,
                flush_messages: if topic == 1 { 1 } else { i64::MAX },
                sync: SyncConfig {
                    is_enabled: topic == 2,
                    covers_transactions: true,
                },
                ..LogConfig::default()
            };
            world.create_with(TOPICS[topic], topic / 2, config, ProduceRules::default())
        });
        let partitions: Vec<_> = partitions.collect();
        world.plane.watch(partitions[2], true);
        let clients = (0..CLIENTS).map(|client| Client {
            session_id: world.connect(),
            topic: client % TOPICS.len(),
            in_flight: VecDeque::new(),
            next_number: 0,
            unacknowledged: VecDeque::new(),
            repeats: false,
            position: 0,
            has_ended: false,
        });
        let clients = clients.collect();
        let mut storm = Self {
            world,
            partitions,
            clients,
            correlation_id: 0,
            again: Vec::new(),
            offline: Vec::new(),
            acknowledged: Vec::new(),
        };
        // As in Kafka, an unknown producer may start at any sequence number, so a failed first batch could be
        // reordered. Write one record for each producer before injecting faults.
        for client in (0..CLIENTS).filter(|client| is_idempotent(*client)) {
            storm.produce(client, -1);
            storm.world.settle();
            storm.receive(client);
        }
        storm
    }

    fn run(&mut self, op: &Op) {
        match *op {
            Op::Produce { client, acks } => self.produce(client, acks),
            Op::Fetch { client, min_bytes } => self.fetch(client, min_bytes),
            Op::Write { dir } => {
                self.world.dirs[dir].step_writer();
            }
            Op::PassOn => self.process_completions(),
            Op::Poll { ms } => self.poll(ms),
            Op::Receive { client } => self.receive(client),
            Op::EndInput { client } => self.end_input(client),
            Op::Leave { client } => self.reconnect(client),
            Op::Fill { free_bytes } => {
                let used_bytes = self.world.fs.used_bytes();
                self.world.fs.set_capacity(Some(used_bytes + free_bytes));
            }
            Op::Fail { operation, path_suffix } => self.world.inject(path_suffix, operation, Effect::Fails(EIO), 1),
            Op::Heal => self.heal(),
        }
    }

    fn send(&mut self, client: usize, requested: Option<Requested>, request: &[u8]) {
        let client = &mut self.clients[client];
        client
            .in_flight
            .extend(requested.map(|requested| (self.correlation_id, requested)));
        // A closing connection receives no more input.
        if self.world.plane.close_reason(client.session_id).is_none() {
            self.world.send(client.session_id, request);
        }
        self.correlation_id += 1;
    }

    fn end_input(&mut self, client: usize) {
        let (client, now) = (&mut self.clients[client], self.world.now());
        if self.world.plane.close_reason(client.session_id).is_some() {
            return;
        }
        client.has_ended = true;
        self.world.plane.on_end_of_input(client.session_id);
        self.world.plane.complete_fetch_early(client.session_id, now);
        self.world.advance(client.session_id);
    }

    fn produce(&mut self, client: usize, acks: i16) {
        let producer = &mut self.clients[client];
        if producer.has_ended {
            return;
        }
        let number = producer.next_number;
        let mut acks = acks;
        if is_idempotent(client) {
            let oldest = producer.unacknowledged.front().copied().unwrap_or(number);
            if producer.repeats || number - oldest == IN_FLIGHT_MAX {
                return;
            }
            producer.unacknowledged.push_back(number);
            acks = -1;
        }
        producer.next_number += 1;
        self.produce_number(client, number, acks);
    }

    fn produce_number(&mut self, client: usize, number: i32, acks: i16) {
        let mut options = BatchOptions::default();
        if is_idempotent(client) {
            (options.producer_id, options.producer_epoch, options.base_sequence) = (client as i64, 0, number);
        }
        let value = value(client, number);
        let record = NewRecord {
            timestamp_ms: WALL_MS,
            value: Some(&value),
            ..NewRecord::default()
        };
        let records = build_batch(options, [record]).expect("small");
        let topic = TOPICS[self.clients[client].topic];
        let request = produce_to(self.correlation_id, acks, TIMEOUT_MS, &[(topic, &[(0, &records)])]);
        self.send(client, (acks != 0).then_some(Requested::Produce(number)), &request);
    }

    fn fetch(&mut self, client: usize, min_bytes: i32) {
        let consumer = &self.clients[client];
        if consumer.has_ended
            || consumer
                .in_flight
                .iter()
                .any(|(_, requested)| *requested == Requested::Fetch)
        {
            return;
        }
        let fetch = Fetch {
            topics: &[(TOPICS[consumer.topic], consumer.position)],
            min_bytes,
            ..Fetch::default()
        };
        let request = fetch.request(self.correlation_id);
        self.send(client, Some(Requested::Fetch), &request);
    }

    /// Processes completions as the writer thread does.
    fn process_completions(&mut self) {
        let ends = |storm: &Self| -> Vec<_> {
            let partitions = storm.partitions.iter().map(|id| storm.world.partition(*id));
            partitions.map(|partition| partition.offsets().log_end_offset).collect()
        };
        let before = ends(self);
        let now = self.world.now();
        self.again.extend(self.world.plane.process_completions(now));
        for (before, after) in before.iter().zip(ends(self)) {
            assert!(after <= *before, "a request was begun");
        }
    }

    fn poll(&mut self, ms: i64) {
        self.world.now_ms += ms;
        for session_id in std::mem::take(&mut self.again) {
            self.world.advance(session_id);
        }
        self.world.poll();
    }

    fn receive(&mut self, client: usize) {
        let sender = &mut self.clients[client];
        for (correlation_id, body) in self.world.responses(sender.session_id) {
            let (expected_id, requested) = sender.in_flight.pop_front().expect("a request is in flight");
            assert_eq!(correlation_id, expected_id);
            match requested {
                Requested::Produce(number) => match produce_result(&body) {
                    (0, offset) => {
                        self.acknowledged.push((sender.topic, offset, value(client, number)));
                        sender.unacknowledged.retain(|other| *other != number);
                    }
                    _ => sender.repeats = is_idempotent(client),
                },
                Requested::Fetch => {
                    let fetched = fetch_result(&body);
                    for batch in &fetched.partitions[0].batches {
                        assert_eq!(*batch, sender.position);
                        sender.position += 1;
                    }
                }
            }
        }
        let session = self.world.plane.session(sender.session_id).expect("open");
        if session.is_finished() {
            let has_response = sender
                .in_flight
                .iter()
                .all(|(_, requested)| *requested == Requested::Fetch);
            assert!(has_response || session.close_reason().is_some(), "{sender:?}");
            self.reconnect(client);
        }
        self.repeat(client);
    }

    fn reconnect(&mut self, client: usize) {
        let leaving = &mut self.clients[client];
        self.world.plane.close_session(leaving.session_id);
        leaving.session_id = self.world.connect();
        leaving.in_flight.clear();
        leaving.has_ended = false;
        leaving.repeats = is_idempotent(client);
    }

    /// Resends an idempotent producer's unacknowledged records once no Produce request is in flight.
    fn repeat(&mut self, client: usize) {
        let producer = &mut self.clients[client];
        let is_waiting = producer
            .in_flight
            .iter()
            .any(|(_, requested)| *requested != Requested::Fetch);
        if producer.repeats && !is_waiting && !producer.has_ended {
            producer.repeats = false;
            for number in producer.unacknowledged.clone() {
                self.produce_number(client, number, -1);
            }
        }
    }

    fn heal(&mut self) {
        self.world.fs.heal();
        self.world.fs.set_capacity(None);
        self.offline.extend(self.world.plane.take_offline());
        let world = &self.world;
        self.offline
            .retain(|id| world.partition(*id).reopen(true, WALL_MS).is_err());
    }

    /// Clears all disk faults and checks that every pending request completes.
    fn end(&mut self) {
        for _ in 0..20 {
            self.heal();
            self.poll(1000);
            self.world.settle();
            for client in 0..CLIENTS {
                self.receive(client);
            }
        }
        for client in &self.clients {
            assert!(
                client.in_flight.is_empty() && client.unacknowledged.is_empty(),
                "{client:?}"
            );
        }
        assert_eq!(self.world.plane.next_deadline_ms(), None);
    }

    fn values(&self, topic: usize) -> Vec<Vec<u8>> {
        let partition = self.world.partition(self.partitions[topic]);
        let mut values = Vec::new();
        loop {
            let read = partition.read(values.len() as i64, 1 << 20, Isolation::ReadUncommitted, true, -1, -1);
            let bytes = read.expect("readable").to_bytes().expect("readable");
            if bytes.is_empty() {
                return values;
            }
            for batch in Batches::new(&bytes) {
                let batch = batch.expect("a batch");
                batch.verify_crc().expect("whole");
                assert_eq!(batch.base_offset(), values.len() as i64);
                let mut records = Records::new(batch.payload(), batch.record_count());
                let record = records.next().expect("one record").expect("a record");
                values.push(record.value.expect("a value").to_vec());
            }
        }
    }

    fn check(&self) {
        let topics: Vec<_> = (0..TOPICS.len()).map(|topic| self.values(topic)).collect();
        for (topic, offset, value) in &self.acknowledged {
            assert_eq!(
                topics[*topic].get(*offset as usize),
                Some(value),
                "{} {offset}",
                TOPICS[*topic]
            );
        }
        for client in (0..CLIENTS).filter(|client| is_idempotent(*client)) {
            let producer = &self.clients[client];
            let sent: Vec<_> = (0..producer.next_number).map(|number| value(client, number)).collect();
            let is_its = |value: &&Vec<u8>| value.starts_with(format!("{client} ").as_bytes());
            let found: Vec<_> = topics[producer.topic].iter().filter(is_its).cloned().collect();
            assert_eq!(found, sent, "once, in order");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn acknowledged_records_survive_random_faults(ops in proptest::collection::vec(op(), 1..150)) {
        let mut storm = Storm::new();
        for op in &ops {
            storm.run(op);
        }
        storm.end();
        storm.check();
    }
}
