use ottla_record::types::TopicId;

use super::*;

fn want(partition: i32, fetch_offset: i64) -> (TopicKey, FetchPartition) {
    let partition = FetchPartition {
        partition,
        current_leader_epoch: -1,
        fetch_offset,
        last_fetched_epoch: -1,
        log_start_offset: -1,
        max_bytes: 1000,
        clean_offset: -1,
    };
    (TopicKey::Id(TopicId([1; 16])), partition)
}

fn at(high_watermark: i64) -> impl Fn(i32) -> PartitionResponse {
    move |partition| PartitionResponse {
        error_code: 0,
        high_watermark,
        log_start_offset: 0,
        ..PartitionResponse::error(partition, 0)
    }
}

/// A cache and a client that keeps its session's id and epoch.
struct Client {
    cache: FetchSessionCache,
    now_ms: i64,
    owner: Owner,
}

impl Client {
    fn with_slots(slots_max: usize) -> Self {
        Self {
            cache: FetchSessionCache::new(slots_max, 7),
            now_ms: 0,
            owner: None,
        }
    }

    fn fetch(
        &mut self,
        session: (i32, i32),
        wanted: Vec<(TopicKey, FetchPartition)>,
        forgotten: &[i32],
        read: impl Fn(i32) -> PartitionResponse,
    ) -> FetchResponse {
        let request = SessionRequest {
            session_id: session.0,
            epoch: session.1,
            uses_topic_ids: true,
            is_privileged: false,
            owner: self.owner,
        };
        let forgotten: Vec<_> = forgotten.iter().map(|p| (TopicKey::Id(TopicId([1; 16])), *p)).collect();
        match self.cache.begin(request, wanted, &forgotten, self.now_ms) {
            Err(response) => response,
            Ok(fetch) => {
                let read = fetch.wanted.iter().map(|(_, wanted)| read(wanted.partition)).collect();
                self.cache.finish(fetch, read, self.now_ms)
            }
        }
    }

    fn open(&mut self, partitions: i32) -> i32 {
        self.fetch((0, 0), (0..partitions).map(|p| want(p, 0)).collect(), &[], at(5))
            .session_id
    }
}

fn partitions(response: &FetchResponse) -> Vec<i32> {
    response
        .partitions
        .iter()
        .map(|(_, partition)| partition.partition)
        .collect()
}

#[test]
fn a_sessionless_fetch_gets_everything_and_no_session() {
    let mut client = Client::with_slots(10);
    let response = client.fetch((0, -1), vec![want(0, 0), want(1, 0)], &[], at(5));
    assert_eq!(
        (response.session_id, response.error_code, partitions(&response)),
        (0, 0, vec![0, 1])
    );
    assert!(client.cache.is_empty());
}

#[test]
fn an_incremental_response_carries_only_what_changed() {
    let mut client = Client::with_slots(10);
    let id = client.open(3);
    assert!(id > 0);
    let unchanged = client.fetch((id, 1), vec![], &[], at(5));
    assert_eq!((unchanged.session_id, partitions(&unchanged)), (id, vec![]));
    let moved = client.fetch((id, 2), vec![], &[], |p| at(if p == 1 { 6 } else { 5 })(p));
    assert_eq!(partitions(&moved), vec![1]);
    let truncated = client.fetch((id, 3), vec![], &[], |p| PartitionResponse {
        log_start_offset: p.into(),
        ..at(if p == 1 { 6 } else { 5 })(p)
    });
    assert_eq!(partitions(&truncated), vec![1, 2]);
}

#[test]
fn a_change_of_only_the_last_stable_offset_is_not_sent() {
    let mut client = Client::with_slots(10);
    let id = client.open(1);
    let response = client.fetch((id, 1), vec![], &[], |p| PartitionResponse {
        last_stable_offset: 4,
        ..at(5)(p)
    });
    assert_eq!(partitions(&response), Vec::<i32>::new());
}

#[test]
fn after_an_error_the_partition_is_sent_once_more() {
    let mut client = Client::with_slots(10);
    let id = client.open(1);
    let failed = client.fetch((id, 1), vec![], &[], |p| PartitionResponse::error(p, 6));
    assert_eq!(partitions(&failed), vec![0]);
    assert_eq!(
        partitions(&client.fetch((id, 2), vec![], &[], at(5))),
        vec![0],
        "recovered"
    );
    assert_eq!(
        partitions(&client.fetch((id, 3), vec![], &[], at(5))),
        Vec::<i32>::new()
    );
}

#[test]
fn partitions_are_added_updated_and_removed() {
    let mut client = Client::with_slots(10);
    let id = client.open(2);
    let response = client.fetch((id, 1), vec![want(7, 0), want(1, 9)], &[0], at(5));
    assert_eq!(
        partitions(&response),
        vec![7],
        "new to the client; 1 only moved its offset"
    );
    let request = SessionRequest {
        session_id: id,
        epoch: 2,
        uses_topic_ids: true,
        is_privileged: false,
        owner: None,
    };
    let fetch = client.cache.begin(request, vec![], &[], 0).expect("a good epoch");
    let wanted: Vec<_> = fetch
        .wanted
        .iter()
        .map(|(_, w)| (w.partition, w.fetch_offset))
        .collect();
    assert_eq!(wanted, vec![(1, 9), (7, 0)]);
}

#[test]
fn epochs_must_follow_one_another_and_wrap_to_1() {
    let mut client = Client::with_slots(10);
    let id = client.open(1);
    assert_eq!(client.fetch((id, 2), vec![], &[], at(5)).error_code, INVALID_EPOCH);
    assert_eq!(client.fetch((id, 1), vec![], &[], at(5)).error_code, 0);
    assert_eq!(
        client.fetch((id, 1), vec![], &[], at(5)).error_code,
        INVALID_EPOCH,
        "a repetition"
    );
    client.cache.sessions.get_mut(&id).expect("open").epoch = i32::MAX;
    assert_eq!(client.fetch((id, i32::MAX), vec![], &[], at(5)).error_code, 0);
    assert_eq!(client.fetch((id, 1), vec![], &[], at(5)).error_code, 0);
}

#[test]
fn unknown_session_ids_and_mixed_topic_names_and_ids_are_rejected() {
    let mut client = Client::with_slots(10);
    let id = client.open(1);
    assert_eq!(client.fetch((id ^ 1, 1), vec![], &[], at(5)).error_code, ID_NOT_FOUND);
    let request = SessionRequest {
        session_id: id,
        epoch: 1,
        uses_topic_ids: false,
        is_privileged: false,
        owner: None,
    };
    let rejected = client
        .cache
        .begin(request, vec![], &[], 0)
        .expect_err("names in a session of ids");
    assert_eq!((rejected.error_code, rejected.session_id), (TOPIC_ID_ERROR, 0));
    assert_eq!(
        client.fetch((id, 1), vec![], &[], at(5)).error_code,
        0,
        "the epoch was not used up"
    );
}

#[test]
fn epochs_0_and_minus_1_close_the_session_that_they_name() {
    for (epoch, sessions) in [(0, 1), (-1, 0)] {
        let mut client = Client::with_slots(10);
        let id = client.open(1);
        let response = client.fetch((id, epoch), vec![want(0, 0)], &[], at(5));
        assert_ne!(response.session_id, id);
        assert_eq!(client.cache.len(), sessions);
        assert_eq!(client.fetch((id, 1), vec![], &[], at(5)).error_code, ID_NOT_FOUND);
    }
}

#[test]
fn a_session_without_partitions_is_closed() {
    let mut client = Client::with_slots(10);
    let id = client.open(1);
    let response = client.fetch((id, 1), vec![], &[0], at(5));
    assert_eq!((response.session_id, response.error_code), (0, 0));
    assert!(client.cache.is_empty());
}

#[test]
fn a_partition_named_twice_counts_once_with_its_last_entry() {
    let mut client = Client::with_slots(10);
    let request = SessionRequest {
        session_id: 0,
        epoch: -1,
        uses_topic_ids: true,
        is_privileged: false,
        owner: None,
    };
    let fetch = client
        .cache
        .begin(request, vec![want(0, 1), want(1, 2), want(0, 3)], &[], 0)
        .expect("sessionless");
    let wanted: Vec<_> = fetch
        .wanted
        .iter()
        .map(|(_, w)| (w.partition, w.fetch_offset))
        .collect();
    assert_eq!(wanted, vec![(0, 3), (1, 2)]);
}

#[test]
fn a_full_cache_creates_no_session_until_one_is_idle_for_two_minutes() {
    let mut client = Client::with_slots(1);
    let old = client.open(1);
    client.now_ms = EVICTION_MS;
    assert_eq!(client.open(5), 0, "neither idle long enough nor older than two minutes");
    client.now_ms = EVICTION_MS + 1;
    let new = client.open(1);
    assert!(new != 0 && new != old);
    assert_eq!((client.cache.len(), client.cache.evictions()), (1, 1));
}

#[test]
fn an_old_session_is_evicted_only_for_one_of_at_least_its_size() {
    let mut client = Client::with_slots(1);
    let old = client.open(3);
    client.now_ms = EVICTION_MS + 1;
    assert_eq!(client.fetch((old, 1), vec![], &[], at(5)).error_code, 0, "in use");
    assert_eq!(client.open(2), 0);
    assert_ne!(client.open(3), 0);
}

#[test]
fn a_follower_evicts_a_consumer_but_is_not_evicted_by_one() {
    let mut client = Client::with_slots(1);
    client.open(3);
    let request = SessionRequest {
        session_id: 0,
        epoch: 0,
        uses_topic_ids: true,
        is_privileged: true,
        owner: None,
    };
    let fetch = client.cache.begin(request, vec![want(0, 0)], &[], 0).expect("new");
    let id = client.cache.finish(fetch, vec![at(5)(0)], 0).session_id;
    assert_ne!(id, 0);
    client.now_ms = EVICTION_MS + 1;
    assert_eq!(client.fetch((id, 1), vec![], &[], at(5)).error_code, 0);
    assert_eq!(client.open(3), 0);
}

#[test]
fn the_total_number_of_cached_partitions_is_bounded() {
    let mut client = Client::with_slots(1000);
    let size = SESSION_PARTITIONS_MAX as i32;
    for _ in 0..CACHED_PARTITIONS_MAX / SESSION_PARTITIONS_MAX {
        assert_ne!(client.open(size), 0);
    }
    assert_eq!(client.cache.partition_count(), CACHED_PARTITIONS_MAX);
    assert_eq!(client.open(1), 0, "served without a session");
    client.now_ms = EVICTION_MS + 1;
    assert_ne!(client.open(1), 0, "an idle one gave way");
    assert_eq!(
        client.cache.partition_count(),
        CACHED_PARTITIONS_MAX - SESSION_PARTITIONS_MAX + 1
    );
}

#[test]
fn a_session_does_not_exist_for_another_owner() {
    for (owner, other) in [(Some(1), Some(2)), (None, Some(1)), (Some(1), None)] {
        let mut client = Client::with_slots(10);
        client.owner = owner;
        let id = client.open(1);
        client.owner = other;
        for epoch in [1, 2] {
            assert_eq!(client.fetch((id, epoch), vec![], &[0], at(5)).error_code, ID_NOT_FOUND);
        }
        for epoch in [FINAL_EPOCH, INITIAL_EPOCH] {
            assert_eq!(client.fetch((id, epoch), vec![want(0, 0)], &[], at(5)).error_code, 0);
        }
        client.owner = owner;
        assert_eq!(client.fetch((id, 1), vec![], &[], at(5)).session_id, id);
    }
}

#[test]
fn a_full_cache_is_divided_evenly_between_owners() {
    // The slots run out first, and then the partitions.
    for (slots, size, each) in [(6, 1, 3), (1000, CACHED_PARTITIONS_MAX as i32 / 6, 3)] {
        let mut client = Client::with_slots(slots);
        let mut opened = Vec::new();
        for owner in [1, 2, 1] {
            client.owner = Some(owner);
            opened.push((0..7).take_while(|_| client.open(size) != 0).count());
        }
        assert_eq!(opened, [2 * each, each, 0]);
        client.cache.close_all_of(1);
        assert_eq!((client.cache.len(), client.cache.sessions.len()), (each, each));
        assert_eq!(client.cache.partition_count(), each * size as usize);
    }
}

#[test]
fn a_name_that_no_topic_can_have_is_not_kept() {
    let named = |length: usize| vec![(TopicKey::Name("x".repeat(length).into()), want(0, 0).1)];
    let mut client = Client::with_slots(10);
    let response = client.fetch((0, 0), named(250), &[], at(5));
    assert_eq!((response.session_id, partitions(&response)), (0, vec![0]));
    let id = client.fetch((0, 0), named(249), &[], at(5)).session_id;
    assert_ne!(id, 0);
    assert_eq!(client.fetch((id, 1), named(250), &[], at(5)).error_code, ID_NOT_FOUND);
    assert!(client.cache.is_empty());
}
