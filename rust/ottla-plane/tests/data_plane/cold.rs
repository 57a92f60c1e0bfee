//! Fetches of data that is not in memory. The thread that serves connections must never wait for a disk.

use ottla_log::config::LogConfig;
use ottla_log::sim_fs::{Effect, Operation};
use ottla_plane::data_plane::SessionId;
use ottla_plane::data_plane::rules::ProduceRules;
use ottla_record::builder::{BatchOptions, NewRecord, build_batch};
use ottla_record::control::{MarkerType, TransactionMarker};

use super::support::{Fetch, WALL_MS, World, one_record, produce, produce_in};

/// How long a fetch waits for a disk lookup if it has no other data to return.
const LOOKUP_WAIT_MS: i64 = 5000;
/// How long a fetch waits for a disk lookup if it has other data to return.
const REST_WAIT_MS: i64 = 50;

/// Creates topics `a` and `b` in separate log directories, each with three batches that are not in memory.
pub fn chilled() -> (World, SessionId) {
    let mut world = World::with(2, ottla_plane::data_plane::Options::default());
    let config = LogConfig {
        segment_bytes: 150, // two batches
        ..LogConfig::default()
    };
    world.create_with("a", 0, config.clone(), ProduceRules::default());
    world.create_with("b", 1, config, ProduceRules::default());
    let client = world.connect();
    for topic in ["a", "b"] {
        for n in 0..3 {
            world.send(client, &produce(n, topic, &one_record(b"v")));
            world.settle();
        }
    }
    world.take(client);
    world.fs.drop_page_cache();
    (world, client)
}

fn fetch(topics: &[(&str, i64)]) -> Vec<u8> {
    let fetch = Fetch {
        topics,
        ..Fetch::default()
    };
    fetch.request(1)
}

/// Returns the base offsets of the fetched batches, by topic.
fn fetched(world: &mut World, client: SessionId) -> Option<Vec<(String, Vec<i64>)>> {
    let fetched = world.fetched(client)?;
    let partitions = fetched.partitions.into_iter();
    let named = partitions.map(|partition| {
        assert_eq!(partition.error_code, 0, "{partition:?}");
        (partition.topic, partition.batches)
    });
    Some(named.collect())
}

fn of(topics: &[(&str, &[i64])]) -> Vec<(String, Vec<i64>)> {
    let owned = topics
        .iter()
        .map(|(topic, batches)| ((*topic).to_owned(), batches.to_vec()));
    owned.collect()
}

#[test]
fn uncached_data_is_looked_up_by_the_readers_of_its_directory() {
    for max_wait_ms in [0, 500] {
        let (mut world, client) = chilled();
        let request = Fetch {
            topics: &[("a", 0), ("b", 0)],
            max_wait_ms,
            ..Fetch::default()
        };
        let before = world.fs.visits();
        world.send(client, &request.request(1));
        world.poll();
        assert_eq!(fetched(&mut world, client), None);
        assert_eq!(world.fs.visits(), before, "who serves the connections was at the disk");
        assert!(world.dirs[0].readers().step());
        world.poll();
        assert!(world.fs.visits() > before);
        // After the first disk lookup finishes, the fetch waits only briefly for the other disk.
        assert_eq!(fetched(&mut world, client), None);
        world.wait(REST_WAIT_MS);
        assert_eq!(fetched(&mut world, client), Some(of(&[("a", &[0, 1]), ("b", &[])])));
        world.send(client, &request.request(2));
        world.settle();
        assert_eq!(fetched(&mut world, client), Some(of(&[("a", &[0, 1]), ("b", &[0, 1])])));
        let before = world.fs.visits();
        world.send(client, &request.request(3));
        assert_eq!(fetched(&mut world, client), Some(of(&[("a", &[0, 1]), ("b", &[0, 1])])));
        assert_eq!(world.fs.visits(), before);
    }
}

#[test]
fn a_fetch_with_cached_data_waits_only_briefly_for_a_disk() {
    let (mut world, client) = chilled();
    world.send(client, &fetch(&[("b", 0)]));
    world.settle();
    assert_eq!(fetched(&mut world, client), Some(of(&[("b", &[0, 1])])));
    for _ in 0..100 {
        world.send(client, &fetch(&[("a", 0), ("b", 0)]));
        world.wait(REST_WAIT_MS - 1);
        assert_eq!(fetched(&mut world, client), None);
        world.wait(1);
        assert_eq!(fetched(&mut world, client), Some(of(&[("a", &[]), ("b", &[0, 1])])));
    }
    // All the fetches above share one disk lookup. Once it has run, the next fetch returns the records.
    assert!(world.dirs[0].readers().step());
    assert!(!world.dirs[0].readers().step());
    world.poll();
    world.send(client, &fetch(&[("a", 0), ("b", 0)]));
    assert_eq!(fetched(&mut world, client), Some(of(&[("a", &[0, 1]), ("b", &[0, 1])])));
}

#[test]
fn new_records_are_returned_while_another_disk_is_stalled() {
    let (mut world, consumer) = chilled();
    let producer = world.connect();
    world.send(consumer, &fetch(&[("a", 0), ("b", 3)]));
    world.send(producer, &produce(1, "a", &one_record(b"v")));
    world.dirs[0].step_writer();
    world.poll();
    // An append does not complete the fetch while the partition's disk lookup is in flight.
    assert_eq!(fetched(&mut world, consumer), None);
    world.send(producer, &produce(2, "b", &one_record(b"v")));
    world.dirs[1].step_writer();
    world.poll();
    world.wait(REST_WAIT_MS - 1);
    assert_eq!(fetched(&mut world, consumer), None);
    world.wait(1);
    assert_eq!(fetched(&mut world, consumer), Some(of(&[("a", &[]), ("b", &[3])])));
}

#[test]
fn a_fetch_times_out_on_a_slow_disk_and_the_next_one_shares_its_lookup() {
    let (mut world, client) = chilled();
    world.send(client, &fetch(&[("a", 0)]));
    world.wait(LOOKUP_WAIT_MS - 1);
    assert_eq!(fetched(&mut world, client), None);
    world.wait(1);
    assert_eq!(fetched(&mut world, client), Some(of(&[("a", &[])])));
    world.send(client, &fetch(&[("a", 0)]));
    assert!(world.dirs[0].readers().step());
    assert!(!world.dirs[0].readers().step());
    world.poll();
    assert_eq!(fetched(&mut world, client), Some(of(&[("a", &[0, 1])])));
}

#[test]
fn a_fetch_gets_its_lookup_result_even_if_the_data_is_evicted_again() {
    let (mut world, client) = chilled();
    world.send(client, &fetch(&[("a", 0)]));
    assert!(world.dirs[0].readers().step());
    world.fs.drop_page_cache();
    let before = world.fs.visits();
    world.poll();
    assert_eq!(world.fs.visits(), before);
    assert_eq!(fetched(&mut world, client), Some(of(&[("a", &[0, 1])])));
}

#[test]
fn a_lookup_that_fails_is_an_error_and_the_next_fetch_tries_again() {
    let (mut world, client) = chilled();
    world.inject(".log", Operation::Read, Effect::Fails(5), 1);
    world.send(client, &fetch(&[("a", 0)]));
    world.settle();
    assert_eq!(world.fetched(client).expect("a response").error(), 56);
    world.send(client, &fetch(&[("a", 0)]));
    world.settle();
    assert_eq!(fetched(&mut world, client), Some(of(&[("a", &[0, 1])])));
}

#[test]
fn a_disconnect_during_a_lookup_leaves_no_state() {
    let (mut world, client) = chilled();
    world.send(client, &fetch(&[("a", 0)]));
    world.plane.close_session(client);
    world.settle();
    assert_eq!(world.plane.next_deadline_ms(), None);
    let client = world.connect();
    world.send(client, &fetch(&[("a", 0)]));
    assert_eq!(fetched(&mut world, client), Some(of(&[("a", &[0, 1])])));
}

#[test]
fn a_fetch_completes_if_its_partition_is_removed_during_a_lookup() {
    let (mut world, client) = chilled();
    let (id, now) = (world.plane.find("a", 0).expect("served").0, world.now());
    world.send(client, &fetch(&[("a", 0)]));
    world.plane.stop_serving(id, now);
    assert_ne!(world.fetched(client).expect("at once").error(), 0);
    world.settle();
    assert_eq!(fetched(&mut world, client), None);
}

#[test]
fn a_fetch_still_waits_for_min_bytes_after_a_lookup() {
    let (mut world, consumer) = chilled();
    let producer = world.connect();
    let batch_bytes = one_record(b"v").len() as i32;
    let request = Fetch {
        topics: &[("a", 2)],
        min_bytes: 2 * batch_bytes,
        ..Fetch::default()
    };
    world.send(consumer, &request.request(1));
    world.settle();
    assert_eq!(fetched(&mut world, consumer), None);
    world.send(producer, &produce(1, "a", &one_record(b"v")));
    world.settle();
    assert_eq!(fetched(&mut world, consumer), Some(of(&[("a", &[2, 3])])));
}

#[test]
fn a_transaction_index_on_disk_does_not_starve_a_partition() {
    let (mut world, client) = chilled();
    let id = world.plane.find("a", 0).expect("served").0;
    world.plane.verify_transactions(false);
    for sequence in 0..2 {
        let options = BatchOptions {
            producer_id: 7,
            producer_epoch: 0,
            base_sequence: sequence,
            transactional: true,
            ..BatchOptions::default()
        };
        let record = NewRecord {
            timestamp_ms: WALL_MS,
            value: Some(b"v"),
            ..NewRecord::default()
        };
        let batch = build_batch(options, [record]).expect("small");
        world.send(client, &produce_in(8, sequence, Some("tx"), &[("a", &batch)]));
        world.settle();
        let marker = TransactionMarker {
            producer_id: 7,
            producer_epoch: 0,
            marker_type: MarkerType::Abort,
            coordinator_epoch: 0,
        };
        let partition = world.partition(id);
        partition.append_marker(&marker, 0, None, WALL_MS).expect("a marker");
        world.settle();
    }
    // Write several segments, so that the first one's transaction index is only on disk.
    for n in 0..4 {
        world.send(client, &produce(n, "a", &one_record(b"v")));
        world.settle();
    }
    world.take(client);
    let request = Fetch {
        topics: &[("a", 2), ("b", 0)],
        committed: true,
        ..Fetch::default()
    };
    // Each fetch rereads the transaction index, while the other partition always has data.
    for n in 0..3 {
        world.send(client, &request.request(n));
        world.settle();
        let fetched = world.fetched(client).expect("a response");
        let rows = |index: usize| fetched.partitions[index].aborted.as_ref().map(Vec::len);
        assert_eq!((rows(0), rows(1)), (Some(1), Some(0)), "of what was read");
        assert!(fetched.partitions.iter().all(|partition| !partition.batches.is_empty()));
    }
}

#[test]
fn after_a_lookup_a_fetch_waits_until_its_own_deadline() {
    for max_wait_ms in [0, 300] {
        let (mut world, client) = chilled();
        let request = Fetch {
            topics: &[("a", 2)],
            min_bytes: 100_000,
            max_wait_ms,
            ..Fetch::default()
        };
        world.send(client, &request.request(1));
        world.wait(200);
        assert_eq!(fetched(&mut world, client), None, "it is not looked up yet");
        world.settle();
        if max_wait_ms > 0 {
            world.wait(99);
            assert_eq!(fetched(&mut world, client), None);
            world.wait(1);
        }
        assert_eq!(fetched(&mut world, client), Some(of(&[("a", &[2])])));
        assert_eq!(world.plane.next_deadline_ms(), None);
    }
}

#[test]
fn available_data_is_returned_at_the_deadline_despite_pending_lookups() {
    let (mut world, consumer) = chilled();
    let producer = world.connect();
    let request = Fetch {
        topics: &[("a", 0), ("b", 3)],
        min_bytes: 100_000,
        ..Fetch::default()
    };
    world.send(consumer, &request.request(1));
    world.wait(400);
    world.send(producer, &produce(1, "b", &one_record(b"v")));
    world.dirs[1].step_writer();
    world.poll();
    world.wait(99);
    assert_eq!(fetched(&mut world, consumer), None);
    world.wait(1);
    assert_eq!(fetched(&mut world, consumer), Some(of(&[("a", &[]), ("b", &[3])])));
}

#[test]
fn records_appended_during_a_lookup_count_toward_min_bytes() {
    let (mut world, consumer) = chilled();
    let producer = world.connect();
    let request = Fetch {
        topics: &[("a", 2)],
        min_bytes: 2 * one_record(b"v").len() as i32,
        ..Fetch::default()
    };
    world.send(consumer, &request.request(1));
    world.send(producer, &produce(1, "a", &one_record(b"v")));
    world.dirs[0].step_writer();
    world.poll();
    assert_eq!(fetched(&mut world, consumer), None);
    world.settle();
    assert_eq!(fetched(&mut world, consumer), Some(of(&[("a", &[2, 3])])));
}

#[test]
fn a_read_limited_by_the_remaining_bytes_loads_its_index() {
    let (mut world, client) = chilled();
    let batch_bytes = one_record(b"v").len() as i32;
    let request = Fetch {
        topics: &[("b", 0), ("a", 0)],
        max_bytes: 3 * batch_bytes,
        ..Fetch::default()
    };
    // The size limit that remains for the second partition is known only after the first partition is read.
    for (n, rest) in [&[][..], &[0], &[0]].into_iter().enumerate() {
        world.send(client, &request.request(n as i32));
        world.settle();
        assert_eq!(fetched(&mut world, client), Some(of(&[("b", &[0, 1]), ("a", rest)])));
    }
}
