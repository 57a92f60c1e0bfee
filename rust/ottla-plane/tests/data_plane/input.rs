//! Arbitrary input, split into arbitrary chunks.

use ottla_plane::data_plane::Options;
use proptest::collection::vec;
use proptest::prelude::*;

use super::support::{Fetch, World, control_request_frame, one_record, produce, produce_to};

/// A client request, valid or not.
#[derive(Clone, Debug)]
enum Requested {
    Produce {
        topic: usize,
        acks: i16,
        size_bytes: usize,
    },
    Fetch {
        topic: usize,
        offset: i64,
        max_wait_ms: i32,
    },
    AwaitingPython,
}

const TOPICS: [&str; 3] = ["a", "b", "absent"];

impl Requested {
    fn request(&self, correlation_id: i32) -> Vec<u8> {
        match self {
            Self::Produce {
                topic,
                acks,
                size_bytes,
            } => {
                let records = one_record(&vec![7; *size_bytes]);
                produce_to(correlation_id, *acks, 5000, &[(TOPICS[*topic], &[(0, &records)])])
            }
            Self::Fetch {
                topic,
                offset,
                max_wait_ms,
            } => {
                let fetch = Fetch {
                    topics: &[(TOPICS[*topic], *offset)],
                    max_wait_ms: *max_wait_ms,
                    ..Fetch::default()
                };
                fetch.request(correlation_id)
            }
            Self::AwaitingPython => control_request_frame(correlation_id),
        }
    }
}

fn requested() -> impl Strategy<Value = Requested> {
    prop_oneof![
        (
            0..3_usize,
            prop_oneof![Just(1), Just(-1), Just(3)],
            prop_oneof![0..100_usize, Just(40_000)]
        )
            .prop_map(|(topic, acks, size_bytes)| Requested::Produce {
                topic,
                acks,
                size_bytes
            }),
        (0..3_usize, -1..4_i64, prop_oneof![Just(0), Just(300)]).prop_map(|(topic, offset, max_wait_ms)| {
            Requested::Fetch {
                topic,
                offset,
                max_wait_ms,
            }
        }),
        Just(Requested::AwaitingPython),
    ]
}

/// Sends `bytes` in chunks to a new broker and returns the broker's output. Responds to the requests that Python would
/// handle, and lets all deadlines expire.
fn conversation(bytes: &[u8], cuts: &[usize]) -> Vec<u8> {
    let mut world = World::new();
    world.create("a", 0);
    world.create("b", 0);
    let client = world.connect();
    let mut received = Vec::new();
    let mut rest = bytes;
    let mut cuts = cuts.iter().copied().cycle();
    loop {
        let cut = cuts.next().unwrap_or(1).clamp(1, rest.len().max(1)).min(rest.len());
        world.send(client, &rest[..cut]);
        rest = &rest[cut..];
        // Run all disk work and deadlines between two chunks.
        loop {
            world.settle();
            let owed = world.owed.remove(&client).unwrap_or_default();
            let waits = world.plane.next_deadline_ms();
            if owed.is_empty() && waits.is_none() {
                break;
            }
            for request in owed {
                let response = request.correlation_id.to_be_bytes();
                assert!(
                    world
                        .plane
                        .session(client)
                        .expect("open")
                        .reply(request.request_id, Some(&response))
                );
                world.advance(client);
            }
            if let Some(deadline_ms) = waits {
                world.now_ms = world.now_ms.max(deadline_ms);
                world.poll();
            }
        }
        received.extend(world.take(client));
        if rest.is_empty() {
            assert_eq!(world.plane.close_reason(client), None);
            return received;
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn any_split_of_the_input_gives_the_same_output(
        script in vec(requested(), 1..12),
        cuts in vec(prop_oneof![1..40_usize, 1000..60_000_usize], 1..6),
    ) {
        let bytes: Vec<u8> = (0..).zip(&script).flat_map(|(id, requested)| requested.request(id)).collect();
        let whole = conversation(&bytes, &[bytes.len()]);
        prop_assert_eq!(&conversation(&bytes, &cuts), &whole);
        let mut ids = Vec::new();
        let mut rest = &whole[..];
        while let Some((size, tail)) = rest.split_first_chunk::<4>() {
            let (frame, tail) = tail.split_at(u32::from_be_bytes(*size) as usize);
            ids.push(i32::from_be_bytes(frame[..4].try_into().expect("four bytes")));
            rest = tail;
        }
        prop_assert_eq!(ids, (0..script.len() as i32).collect::<Vec<_>>(), "one response each, in order");
    }

    #[test]
    fn arbitrary_bytes_never_panic_and_use_no_more_memory_than_their_size(
        start in vec(requested(), 0..3),
        noise in vec((any::<prop::sample::Index>(), any::<u8>()), 0..8),
        tail in vec(any::<u8>(), 0..64),
        cuts in vec(1..5000_usize, 1..4),
    ) {
        let mut bytes: Vec<u8> = (0..).zip(&start).flat_map(|(id, requested)| requested.request(id)).collect();
        for (index, byte) in noise {
            if !bytes.is_empty() {
                let at = index.index(bytes.len());
                bytes[at] = byte;
            }
        }
        bytes.extend(tail);
        let mut world = World::with(1, Options { request_max_bytes: 1 << 20, ..Options::default() });
        world.create("a", 0);
        world.create("b", 0);
        let client = world.connect();
        let mut sent = 0;
        let mut cuts = cuts.iter().copied().cycle();
        while sent < bytes.len() {
            let cut = cuts.next().unwrap_or(1).min(bytes.len() - sent);
            world.send(client, &bytes[sent..sent + cut]);
            sent += cut;
            world.settle();
            for request in world.owed.remove(&client).unwrap_or_default() {
                world.plane.session(client).expect("open").reply(request.request_id, None);
                world.advance(client);
            }
            let session = world.plane.session(client).expect("open");
            prop_assert!(session.frames().buffered_bytes() <= sent);
        }
        world.now_ms += 1 << 40;
        world.settle();
        world.plane.close_session(client);
        prop_assert_eq!(world.plane.next_deadline_ms(), None);
    }
}

#[test]
fn an_incomplete_frame_uses_memory_only_for_its_received_bytes() {
    let mut world = World::new();
    let client = world.connect();
    world.send(client, &(100_u32 << 20).to_be_bytes());
    world.send(client, &vec![0; 50_000]);
    let session = world.plane.session(client).expect("open");
    let capacity = session
        .frames()
        .spare(1 << 20)
        .expect("a large frame is in flight")
        .capacity();
    assert!(capacity < 200_000, "{capacity}");
}

#[test]
fn a_malformed_request_closes_the_connection_after_earlier_responses() {
    let mut world = World::new();
    world.create("a", 0);
    let client = world.connect();
    let mut cut = produce(2, "a", &one_record(b"x"));
    cut.truncate(40);
    cut[..4].copy_from_slice(&36_u32.to_be_bytes());
    world.send(client, &[produce(1, "a", &one_record(b"x")), cut].concat());
    assert!(
        world
            .close_reason(client)
            .contains("malformed Produce request of version 8")
    );
    assert!(!world.plane.session(client).expect("open").is_finished());
    world.settle();
    assert_eq!(world.produced(client), Some((1, 0, 0)));
    assert!(world.plane.session(client).expect("open").is_finished());
}

#[test]
fn unsupported_versions_close_the_connection() {
    for (key, version) in [(0, 2), (0, 14), (1, 3), (1, 19)] {
        let mut world = World::new();
        let client = world.connect();
        let mut request = control_request_frame(1);
        request[4..6].copy_from_slice(&i16::to_be_bytes(key));
        request[6..8].copy_from_slice(&i16::to_be_bytes(version));
        let flexible = version > 12;
        if flexible {
            request.push(0);
            request[3] += 1;
        }
        world.send(client, &request);
        assert!(
            world.close_reason(client).contains("is not supported"),
            "{}",
            world.close_reason(client)
        );
    }
}
