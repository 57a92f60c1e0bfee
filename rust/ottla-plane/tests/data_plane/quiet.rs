//! Quiet partitions: no work is spent on them, and every kind of change still reaches their fetch sessions.

use std::sync::Arc;

use bytes::BytesMut;
use ottla_log::config::LogConfig;
use ottla_log::log_dir::PartitionId;
use ottla_log::producer_state::ProducerState;
use ottla_plane::data_plane::permissions::{Action, TOPIC_AUTHORIZATION_FAILED};
use ottla_plane::data_plane::rules::ProduceRules;
use ottla_plane::data_plane::{Now, Options, SessionId};
use ottla_plane::partition::{FollowerRole, InBucket, LeaderRole};
use ottla_plane::replication::{Fetcher, FetcherOptions};
use ottla_plane::session::admission::Admission;

use super::support::{Fetch, Fetched, WALL_MS, World, one_record, produce};

const PARTITIONS: usize = 200;

fn name(index: usize) -> String {
    format!("t{index}")
}

fn create_all(world: &mut World) -> Vec<PartitionId> {
    (0..PARTITIONS).map(|index| world.create(&name(index), 0)).collect()
}

/// A consumer whose fetch session has all partitions.
struct Consumer {
    world: World,
    ids: Vec<PartitionId>,
    client: SessionId,
    producer: SessionId,
    session: (i32, i32),
}

impl Consumer {
    fn new(admission: Option<Admission>) -> Self {
        let mut world = World::new();
        let ids = create_all(&mut world);
        let (client, producer) = (world.connect(), world.connect());
        if let Some(admission) = admission {
            world.plane.admit(client, admission);
        }
        let mut consumer = Self {
            world,
            ids,
            client,
            producer,
            session: (0, 0),
        };
        let names: Vec<_> = (0..PARTITIONS).map(name).collect();
        let topics: Vec<_> = names.iter().map(|name| (name.as_str(), 0)).collect();
        consumer.send(Fetch {
            topics: &topics,
            ..Fetch::default()
        });
        if admission.is_some() {
            consumer.permit_all_but(usize::MAX);
        }
        consumer.session.0 = consumer.at_deadline().session_id;
        consumer.send(Fetch::default());
        assert_eq!(consumer.at_deadline().partitions, []);
        consumer
    }

    fn permit_all_but(&mut self, denied: usize) {
        let decided = (0..PARTITIONS).map(|index| (Action::Read, name(index), index != denied));
        self.world
            .plane
            .permit(self.client, decided.collect(), self.world.now());
    }

    fn send(&mut self, fetch: Fetch<'_>) {
        let fetch = Fetch {
            session: self.session,
            ..fetch
        };
        self.session.1 += 1;
        self.world.send(self.client, &fetch.request(1));
    }

    fn at_once(&mut self) -> Fetched {
        self.world.settle();
        self.world.plane.audit(self.world.now()).expect("no missed wake-up");
        self.world.fetched(self.client).expect("a response")
    }

    fn at_deadline(&mut self) -> Fetched {
        self.world.settle();
        assert!(self.world.fetched(self.client).is_none());
        self.world.wait(500);
        self.at_once()
    }

    fn append(&mut self, index: usize) {
        self.world
            .send(self.producer, &produce(1, &name(index), &one_record(b"x")));
    }
}

/// Returns the topic, error code and number of batches of each partition.
fn summary(fetched: &Fetched) -> Vec<(&str, i16, usize)> {
    let partitions = fetched.partitions.iter();
    partitions
        .map(|each| (&*each.topic, each.error_code, each.batches.len()))
        .collect()
}

#[test]
fn a_consumer_fetch_visits_only_the_partition_that_changed() {
    let mut consumer = Consumer::new(None);
    let before = consumer.world.plane.metrics().fetch_partition_visits;
    consumer.send(Fetch::default());
    consumer.append(7);
    assert_eq!(summary(&consumer.at_once()), [("t7", 0, 1)]);
    for topics in [&[("t7", 1)][..], &[], &[]] {
        consumer.send(Fetch {
            topics,
            ..Fetch::default()
        });
        assert_eq!(summary(&consumer.at_deadline()), []);
    }
    assert_eq!(consumer.world.plane.metrics().fetch_partition_visits - before, 2);
}

#[test]
fn partitions_that_a_size_limit_held_back_are_served_in_session_order() {
    let mut consumer = Consumer::new(None);
    let one_batch = Fetch {
        max_bytes: 1,
        ..Fetch::default()
    };
    consumer.send(one_batch);
    for index in [9, 3, 5] {
        consumer.append(index);
    }
    consumer.world.dirs[0].step_writer();
    let mut served = Vec::new();
    for _ in 0..3 {
        let fetched = consumer.at_once();
        let with_records = fetched.partitions.into_iter().filter(|each| !each.batches.is_empty());
        served.extend(with_records.map(|each| each.topic));
        consumer.send(one_batch);
    }
    assert_eq!(served, ["t3", "t5", "t9"]);
}

#[test]
fn bytes_in_several_quiet_partitions_add_up_to_min_bytes() {
    let mut consumer = Consumer::new(None);
    consumer.send(Fetch {
        min_bytes: 2 * one_record(b"x").len() as i32,
        ..Fetch::default()
    });
    consumer.append(9);
    consumer.world.settle();
    assert!(consumer.world.fetched(consumer.client).is_none());
    consumer.append(3);
    assert_eq!(summary(&consumer.at_once()), [("t3", 0, 1), ("t9", 0, 1)]);
}

#[test]
fn deletion_and_an_offline_log_end_a_fetch_that_waits_for_a_quiet_partition() {
    let mut consumer = Consumer::new(None);
    consumer.send(Fetch::default());
    consumer.world.plane.stop_serving(consumer.ids[4], consumer.world.now());
    assert_eq!(summary(&consumer.at_once()), [("t4", 3, 0)]);

    let mut consumer = Consumer::new(None);
    consumer.send(Fetch::default());
    consumer.world.partition(consumer.ids[5]).take_offline("unplugged");
    assert_eq!(summary(&consumer.at_once()), [("t5", 56, 0)]);
}

#[test]
fn a_new_log_start_offset_of_a_quiet_partition_is_sent() {
    let mut consumer = Consumer::new(None);
    consumer.append(7);
    consumer.send(Fetch::default());
    consumer.at_once();
    consumer.send(Fetch {
        topics: &[("t7", 1)],
        ..Fetch::default()
    });
    consumer.at_deadline();
    consumer.send(Fetch::default());
    consumer
        .world
        .partition(consumer.ids[7])
        .delete_records(1)
        .expect("led");
    assert_eq!(summary(&consumer.at_deadline()), [("t7", 0, 0)]);
}

#[test]
fn a_revoked_permission_reaches_a_quiet_partition() {
    let mut consumer = Consumer::new(Some(Admission::Granted(1)));
    consumer.world.plane.clear_permissions();
    consumer.send(Fetch::default());
    consumer.permit_all_but(6);
    assert_eq!(summary(&consumer.at_once()), [("t6", TOPIC_AUTHORIZATION_FAILED, 0)]);
}

#[test]
fn a_fetch_is_still_woken_after_its_session_was_closed() {
    let mut consumer = Consumer::new(None);
    consumer.send(Fetch::default());
    let closing = Fetch {
        session: (consumer.session.0, -1),
        ..Fetch::default()
    };
    let other = consumer.world.connect();
    consumer.world.send(other, &closing.request(1));
    consumer.append(7);
    assert!(summary(&consumer.at_once()).contains(&("t7", 0, 1)));
}

#[test]
fn a_request_with_a_wrong_epoch_leaves_the_partitions_quiet() {
    let mut consumer = Consumer::new(None);
    let stale = Fetch {
        session: (consumer.session.0, 99),
        committed: true,
        ..Fetch::default()
    };
    consumer.world.send(consumer.client, &stale.request(1));
    assert_eq!(consumer.at_once().error_code, 71);
    assert_eq!(
        consumer.world.plane.fetch_sessions().active_count(consumer.session.0),
        0
    );
}

#[test]
fn the_audit_finds_a_lost_change() {
    let consumer = Consumer::new(None);
    consumer.world.partition(consumer.ids[5]).take_offline("unplugged");
    assert_eq!(consumer.world.plane.audit(consumer.world.now()), Ok(()));
    consumer.world.plane.changes().take();
    assert!(consumer.world.plane.audit(consumer.world.now()).is_err());
}

#[test]
fn retention_visits_a_quiet_partition_only_when_its_records_expire() {
    let mut consumer = Consumer::new(None);
    consumer.append(7);
    consumer.world.settle();
    let retention_ms = LogConfig::default().retention_ms;
    let due = |world: &mut World, after_ms: i64| {
        let now = Now {
            wall_ms: WALL_MS + after_ms,
            ..world.now()
        };
        let due = world.plane.due_for_retention(now);
        due.iter().map(|partition| partition.id()).collect::<Vec<_>>()
    };
    assert_eq!(due(&mut consumer.world, retention_ms - 1000), []);
    assert_eq!(due(&mut consumer.world, retention_ms + 1000), [consumer.ids[7]]);
    let shorter = LogConfig {
        retention_ms: 10,
        ..LogConfig::default()
    };
    consumer
        .world
        .plane
        .configure(consumer.ids[7], shorter, ProduceRules::default());
    assert_eq!(due(&mut consumer.world, 1000), [consumer.ids[7]]);
}

impl Consumer {
    /// Returns a consumer whose partition 7 is tiered or diskless, led here and quiet, and the term of that leadership.
    fn with_remote(key: &str) -> (Self, u64) {
        let mut consumer = Self::new(None);
        let (id, mut config) = (consumer.ids[7], LogConfig::default());
        config.set(key, "true").expect("a setting");
        consumer.world.plane.configure(id, config, ProduceRules::default());
        let partition = consumer.world.partition(id);
        partition.hold();
        let restarted = partition.restart_from_bucket(InBucket::default(), ProducerState::default(), &[], 0, WALL_MS);
        let term = restarted.expect("held");
        partition.resume(term, 0).expect("led");
        consumer.send(Fetch::default());
        assert_eq!(summary(&consumer.at_deadline()), []);
        (consumer, term)
    }
}

#[test]
fn a_hold_reaches_a_quiet_tiered_partition() {
    let (mut consumer, _) = Consumer::with_remote("remote.storage.enable");
    consumer.send(Fetch::default());
    consumer.world.partition(consumer.ids[7]).hold();
    assert_eq!(summary(&consumer.at_deadline()), [("t7", 6, 0)]);
}

#[test]
fn the_log_start_offset_of_a_quiet_tiered_partition_is_sent_although_the_local_start_stays() {
    let (mut consumer, _) = Consumer::with_remote("remote.storage.enable");
    consumer.append(7);
    consumer.world.settle();
    consumer.send(Fetch {
        topics: &[("t7", 1)],
        ..Fetch::default()
    });
    consumer.at_deadline();
    consumer.send(Fetch::default());
    let partition = consumer.world.partition(consumer.ids[7]);
    partition.delete_records(1).expect("led");
    assert_eq!(partition.remote_status().expect("tiered").local_start_offset, 0);
    assert_eq!(summary(&consumer.at_deadline()), [("t7", 0, 0)]);
}

#[test]
fn a_stored_record_wakes_a_quiet_diskless_partition_and_local_retention_is_due() {
    let (mut consumer, term) = Consumer::with_remote("diskless.enable");
    let id = consumer.ids[7];
    assert!(consumer.world.plane.due_for_retention(consumer.world.now()).is_empty());
    consumer.append(7);
    for _ in 0..2 {
        consumer.send(Fetch::default());
        assert_eq!(summary(&consumer.at_deadline()), []);
    }
    consumer.send(Fetch::default());
    consumer.world.partition(id).confirm_stored(term, 1);
    assert_eq!(summary(&consumer.at_once()), [("t7", 0, 1)]);
    let due = consumer.world.plane.due_for_retention(consumer.world.now());
    assert_eq!(due.iter().map(|partition| partition.id()).collect::<Vec<_>>(), [id]);
}

/// Broker 2 follows broker 1 in all partitions.
struct Pair {
    leader: World,
    follower: World,
    ids: Vec<PartitionId>,
    fetcher: Fetcher,
    link: SessionId,
}

impl Pair {
    fn new() -> Self {
        let broker = |broker_id| {
            let options = Options {
                broker_id,
                ..Options::default()
            };
            World::with(1, options)
        };
        let (mut leader, mut follower) = (broker(1), broker(2));
        let ids = create_all(&mut leader);
        assert_eq!(create_all(&mut follower), ids);
        leader.plane.set_broker_epochs([(1, 11), (2, 12)].into());
        let mut fetcher = Fetcher::new(FetcherOptions {
            node_id: 2,
            ..FetcherOptions::default()
        });
        for id in &ids {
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
            leader.plane.lead(*id, leading, leader.now()).expect("open");
            follower.plane.follow(*id, following, follower.now()).expect("open");
            fetcher.follow(Arc::clone(&follower.plane.entry(*id).expect("served").partition), 1);
        }
        let link = leader.connect();
        let mut pair = Self {
            leader,
            follower,
            ids,
            fetcher,
            link,
        };
        pair.run(3000);
        pair
    }

    /// Replicates for a while, in steps of 250 ms.
    fn run(&mut self, ms: i64) {
        for _ in 0..ms / 250 {
            if let Some(request) = self.fetcher.next_request(12, self.leader.now_ms) {
                self.leader.send(self.link, &request);
            }
            self.leader.wait(250);
            self.leader.settle();
            let response = self.leader.take(self.link);
            if let Some(frame) = response.get(4..) {
                let taken = self
                    .fetcher
                    .on_response(BytesMut::from(frame), self.leader.now_ms, WALL_MS);
                taken.expect("a response");
            }
            self.follower.settle();
            self.leader.plane.tick(self.leader.now());
            assert_eq!(self.leader.plane.audit(self.leader.now()), Ok(()));
            assert_eq!(self.fetcher.audit(), Ok(()));
        }
    }

    fn append(&mut self, index: usize) {
        let producer = self.leader.connect();
        self.leader.send(producer, &produce(1, &name(index), &one_record(b"x")));
        self.leader.settle();
    }

    /// Returns the partitions visited so far by the leader's fetches, its periodic work, and the fetcher.
    fn visits(&self) -> [u64; 3] {
        let metrics = self.leader.plane.metrics();
        [
            metrics.fetch_partition_visits,
            metrics.periodic_partition_visits,
            self.fetcher.visits(),
        ]
    }
}

#[test]
fn replication_visits_only_the_partition_that_changed() {
    let mut pair = Pair::new();
    let before = pair.visits();
    pair.run(2000);
    assert_eq!(pair.visits(), before);
    pair.append(7);
    pair.run(2000);
    assert_eq!(pair.follower.partition(pair.ids[7]).offsets().high_watermark, 1);
    let after = pair.visits();
    assert!(
        before.iter().zip(after).all(|(before, after)| after - before < 10),
        "{before:?} {after:?}"
    );
    pair.run(2000);
    assert_eq!(pair.visits(), after);
}

#[test]
fn a_follower_stays_in_sync_through_its_session_until_it_stops_fetching() {
    let mut pair = Pair::new();
    let lag_ms = Options::default().replica_lag_time_max_ms;
    pair.run(lag_ms + 2000);
    pair.append(7);
    pair.leader.plane.tick(pair.leader.now());
    assert_eq!(pair.leader.plane.take_isr_changes(), []);
    pair.leader.wait(lag_ms + 1);
    pair.leader.plane.tick(pair.leader.now());
    let changes = pair.leader.plane.take_isr_changes();
    let changes: Vec<_> = changes
        .iter()
        .map(|(at, change)| (&*at.topic, &change.new_isr[..]))
        .collect();
    assert_eq!(changes, [("t7", &[(1, 11)][..])]);
}

#[test]
fn a_follower_reports_a_local_change_and_rejoins_the_isr_of_a_quiet_partition() {
    let mut pair = Pair::new();
    let id = pair.ids[7];
    pair.append(7);
    pair.run(2000);
    pair.leader.partition(id).delete_records(1).expect("led");
    pair.run(2000);
    assert_eq!(pair.leader.partition(id).low_watermark(), 1);
    let shrunk = LeaderRole {
        leader_epoch: 1,
        partition_epoch: 2,
        replicas: &[1, 2],
        isr: &[1],
    };
    pair.leader.plane.lead(id, shrunk, pair.leader.now()).expect("open");
    for _ in 0..2 {
        pair.run(2000);
        assert_eq!(pair.leader.plane.take_isr_changes().len(), 1);
        pair.leader.partition(id).reject_isr_change(2);
    }
}
