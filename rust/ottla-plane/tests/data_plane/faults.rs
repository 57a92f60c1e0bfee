//! A disk that stalls, is full or fails while clients wait.

use ottla_log::config::LogConfig;
use ottla_log::sim_fs::{Effect, Operation};
use ottla_plane::data_plane::Options;
use ottla_plane::data_plane::rules::ProduceRules;
use ottla_record::builder::{BatchOptions, NewRecord, build_batch};

use super::support::{Fetch, WALL_MS, World, one_record, produce, produce_result};

const EIO: i32 = 5;
const REQUEST_TIMED_OUT: i16 = 7;
const KAFKA_STORAGE_ERROR: i16 = 56;

#[test]
fn a_full_disk_rejects_pending_appends_and_recovers_automatically() {
    let mut world = World::new();
    world.create("t", 0);
    let (client, consumer) = (world.connect(), world.connect());
    world.send(client, &produce(1, "t", &one_record(b"kept")));
    world.settle();
    assert_eq!(world.produced(client), Some((1, 0, 0)));
    world.send(
        consumer,
        &Fetch {
            topics: &[("t", 1)],
            ..Fetch::default()
        }
        .request(1),
    );
    world.fs.set_capacity(Some(world.fs.used_bytes() + 10));
    world.send(
        client,
        &[
            produce(2, "t", &one_record(b"lost")),
            produce(3, "t", &one_record(b"lost")),
        ]
        .concat(),
    );
    world.settle();
    let rejected: Vec<_> = world
        .responses(client)
        .iter()
        .map(|(id, body)| (*id, produce_result(body).0))
        .collect();
    assert_eq!(rejected, [(2, KAFKA_STORAGE_ERROR), (3, KAFKA_STORAGE_ERROR)]);
    world.send(
        client,
        &Fetch {
            topics: &[("t", 0)],
            ..Fetch::default()
        }
        .request(4),
    );
    assert_eq!(world.fetched(client).expect("reads go on").batches(), [0]);
    world.fs.set_capacity(None);
    let mut error_code = KAFKA_STORAGE_ERROR;
    for attempt in 5..15 {
        if error_code == KAFKA_STORAGE_ERROR {
            world.send(client, &produce(attempt, "t", &one_record(b"again")));
            world.settle();
            error_code = world.produced(client).expect("a response").1;
        }
    }
    assert_eq!(error_code, 0);
    let read_again = Fetch {
        topics: &[("t", 1)],
        ..Fetch::default()
    }
    .request(2);
    if world
        .fetched(consumer)
        .is_none_or(|fetched| fetched.batches().is_empty())
    {
        world.send(consumer, &read_again);
        assert_eq!(world.fetched(consumer).expect("at once").batches(), [1]);
    }
}

#[test]
fn an_io_error_fails_only_the_pending_requests_of_its_partition() {
    let mut world = World::with(2, Options::default());
    let id = world.create("bad", 0);
    world.create("good", 1);
    let (client, consumer, other) = (world.connect(), world.connect(), world.connect());
    world.send(
        consumer,
        &Fetch {
            topics: &[("bad", 0)],
            ..Fetch::default()
        }
        .request(1),
    );
    world.inject(".log", Operation::Write, Effect::Fails(EIO), 1);
    world.send(
        client,
        &[
            produce(1, "bad", &one_record(b"a")),
            produce(2, "bad", &one_record(b"b")),
        ]
        .concat(),
    );
    world.settle();
    let rejected: Vec<_> = world
        .responses(client)
        .iter()
        .map(|(id, body)| (*id, produce_result(body).0))
        .collect();
    assert_eq!(rejected, [(1, KAFKA_STORAGE_ERROR), (2, KAFKA_STORAGE_ERROR)]);
    assert_eq!(world.fetched(consumer).expect("at once").error(), KAFKA_STORAGE_ERROR);
    assert_eq!(world.plane.take_offline(), [id]);
    world.send(other, &produce(1, "good", &one_record(b"a")));
    world.settle();
    assert_eq!(world.produced(other), Some((1, 0, 0)));
    world.send(client, &produce(3, "bad", &one_record(b"c")));
    assert_eq!(world.produced(client).expect("at once").1, KAFKA_STORAGE_ERROR);
    world.fs.heal();
    world
        .partition(id)
        .reopen(true, WALL_MS)
        .expect("the disk is well again");
    world.send(client, &produce(4, "bad", &one_record(b"d")));
    world.settle();
    assert_eq!(world.produced(client).expect("served again").1, 0);
}

#[test]
fn a_stalled_disk_delays_only_its_own_responses_and_keeps_their_order() {
    let mut world = World::with(2, Options::default());
    world.create("slow", 0);
    world.create("fast", 1);
    let (client, other) = (world.connect(), world.connect());
    world.send(
        client,
        &[
            produce(1, "slow", &one_record(b"a")),
            produce(2, "fast", &one_record(b"a")),
        ]
        .concat(),
    );
    world.send(other, &produce(1, "fast", &one_record(b"b")));
    world.dirs[1].step_writer();
    world.poll();
    assert_eq!(world.produced(other), Some((1, 0, 1)));
    assert_eq!(
        world.responses(client),
        [],
        "the reply to the first request comes first"
    );
    world.settle();
    let order: Vec<_> = world.responses(client).iter().map(|(id, _)| *id).collect();
    assert_eq!(order, [1, 2]);
}

#[test]
fn removing_a_partition_fails_its_pending_appends() {
    let mut world = World::new();
    let id = world.create("t", 0);
    let client = world.connect();
    world.send(client, &produce(1, "t", &one_record(b"a")));
    let now = world.now();
    world.plane.stop_serving(id, now);
    world.poll();
    assert_eq!(
        world.produced(client).expect("a response").1,
        6,
        "NOT_LEADER_OR_FOLLOWER"
    );
    world.settle();
}

#[test]
fn records_written_before_the_disk_was_full_are_synced_and_acknowledged() {
    let config = LogConfig {
        flush_messages: 1,
        segment_bytes: 300,
        ..LogConfig::default()
    };
    let mut world = World::new();
    world.create_with("t", 0, config, ProduceRules::default());
    let client = world.connect();
    world.send(client, &produce(1, "t", &one_record(b"first")));
    world.settle();
    assert_eq!(world.produced(client), Some((1, 0, 0)));
    world.fs.set_capacity(Some(world.fs.used_bytes() + 100));
    // The last batch rolls a segment, so it is written separately from the previous one and fails alone.
    world.send(client, &produce(2, "t", &one_record(b"kept")));
    world.send(client, &produce(3, "t", &one_record(&[0; 200])));
    world.settle();
    let responses = world.responses(client);
    let results: Vec<_> = responses.iter().map(|(id, body)| (*id, produce_result(body))).collect();
    assert_eq!(results, [(2, (0, 1)), (3, (KAFKA_STORAGE_ERROR, -1))]);
}

#[test]
fn a_producer_retries_records_written_before_the_disk_stalled_and_failed() {
    let config = LogConfig {
        segment_bytes: 300,
        ..LogConfig::default()
    };
    let mut world = World::new();
    let id = world.create_with("t", 0, config, ProduceRules::default());
    let client = world.connect();
    world.send(client, &produce(9, "t", &one_record(b"a")));
    world.settle();
    assert_eq!(world.produced(client), Some((9, 0, 0)));
    let requests = [0, 1, 2, 3].map(|base_sequence| {
        let options = BatchOptions {
            producer_id: 7,
            producer_epoch: 0,
            base_sequence,
            ..BatchOptions::default()
        };
        let record = NewRecord {
            timestamp_ms: WALL_MS,
            value: Some(b"a"),
            ..NewRecord::default()
        };
        produce(base_sequence, "t", &build_batch(options, [record]).expect("small"))
    });
    // The last batch rolls a segment, which writes a producer snapshot.
    world.inject(".log", Operation::Create, Effect::Fails(EIO), 1);
    world.send(client, &requests.concat());
    world.wait(30_000);
    let codes = |world: &mut World| -> Vec<_> {
        let responses = world.responses(client);
        responses.iter().map(|(_, body)| produce_result(body)).collect()
    };
    assert!(codes(&mut world).iter().all(|(code, _)| *code == REQUEST_TIMED_OUT));
    world.settle();
    assert_eq!(world.plane.take_offline(), [id]);
    world
        .partition(id)
        .reopen(true, WALL_MS)
        .expect("the disk is well again");
    world.send(client, &requests.concat());
    world.settle();
    assert_eq!(codes(&mut world), [(0, 1), (0, 2), (0, 3), (0, 4)]);
    assert_eq!(world.partition(id).offsets().log_end_offset, 5);
}
