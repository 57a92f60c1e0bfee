use std::sync::Arc;

use bytes::BytesMut;

use super::*;
use crate::session::waiting::Call;

fn request(api_key: i16, correlation_id: i32) -> Vec<u8> {
    let mut body = Vec::new();
    body.extend_from_slice(&api_key.to_be_bytes());
    body.extend_from_slice(&0_i16.to_be_bytes());
    body.extend_from_slice(&correlation_id.to_be_bytes());
    body.extend_from_slice(&[0, 1, b'c']);
    [&(body.len() as u32).to_be_bytes()[..], &body].concat()
}

fn session_with(requests: &[Vec<u8>]) -> Session {
    let mut session = Session::new(1000);
    session.frames().push(BytesMut::from(&requests.concat()[..]));
    session
}

fn owed(session: &mut Session) -> ControlRequest {
    match session.next_step(5) {
        Some(Step::AwaitingPython(request)) => request,
        other => panic!("no owed request: {other:?}"),
    }
}

/// A produce request that waits for its acknowledgement.
fn unacknowledged() -> Slot {
    let call = Call {
        version: 9,
        correlation_id: 1,
        started_us: 0,
        size_bytes: 10,
        throttle_ms: 0,
    };
    Slot::Produce(Box::new(PendingProduce {
        call,
        deadline_ms: 0,
        topics: Vec::new(),
        unacknowledged: Vec::new(),
    }))
}

fn native(session: &mut Session) -> u64 {
    let Some(Step::Native(request)) = session.next_step(5) else {
        panic!("no native request")
    };
    session.place(unacknowledged(), request.frame.len())
}

/// Returns the first four bytes of each response in the output.
fn output(session: &mut Session) -> Vec<i32> {
    let chunks = session.output().pending().map(|(chunk, _)| match chunk {
        Chunk::Bytes(bytes) => i32::from_be_bytes(bytes[..4].try_into().expect("four bytes")),
        Chunk::File(_) => panic!("a file"),
    });
    chunks.collect()
}

const API_VERSIONS: i16 = 18;
const JOIN_GROUP: i16 = 11;

#[test]
fn no_request_is_decoded_while_a_control_request_is_pending() {
    let mut session = session_with(&[request(API_VERSIONS, 1), request(API_VERSIONS, 2)]);
    let first = owed(&mut session);
    assert_eq!((first.correlation_id, first.client_id.as_deref()), (1, Some("c")));
    assert!(session.next_step(5).is_none());
    assert!(session.reply(first.request_id, None));
    assert!(!session.reply(first.request_id, None), "it already has a response");
    assert_eq!(owed(&mut session).correlation_id, 2);
}

#[test]
fn responses_are_sent_in_request_order() {
    let mut session = session_with(&[request(PRODUCE, 1), request(PRODUCE, 2), request(PRODUCE, 3)]);
    let slots: Vec<u64> = (1..=3).map(|_| native(&mut session)).collect();
    session.complete(slots[2], vec![Chunk::Bytes(vec![0, 0, 0, 3])]);
    session.complete(slots[1], Vec::new());
    assert_eq!(output(&mut session), Vec::<i32>::new());
    session.complete(slots[0], vec![Chunk::Bytes(vec![0, 0, 0, 1])]);
    assert_eq!(output(&mut session), vec![1, 3]);
}

#[test]
fn other_requests_wait_until_all_earlier_produce_requests_complete() {
    let mut session = session_with(&[request(PRODUCE, 1), request(PRODUCE, 2), request(FETCH, 3)]);
    let first = native(&mut session);
    let second = native(&mut session);
    assert!(
        session.next_step(5).is_none(),
        "a fetch must see the records of the produce before it"
    );
    session.complete(first, Vec::new());
    assert!(session.next_step(5).is_none());
    session.complete(second, Vec::new());
    assert!(matches!(session.next_step(5), Some(Step::Native(_))));
}

#[test]
fn a_client_that_does_not_read_responses_is_not_read_from() {
    let mut session = session_with(&[request(API_VERSIONS, 1)]);
    session.output().push(Chunk::Bytes(vec![0; OUTPUT_BYTES_MAX]));
    assert!(session.next_step(5).is_none());
    session.output().sent(1);
    assert!(session.next_step(5).is_some());
}

#[test]
fn produce_requests_in_flight_are_bounded() {
    let mut session = session_with(&vec![request(PRODUCE, 1); IN_FLIGHT_MAX + 1]);
    for _ in 0..IN_FLIGHT_MAX {
        assert!(matches!(session.next_step(5), Some(Step::Native(_))));
        session.place(unacknowledged(), 10);
    }
    assert!(session.next_step(5).is_none());
    let mut session = session_with(&vec![request(PRODUCE, 1); 2]);
    session.next_step(5);
    session.place(unacknowledged(), IN_FLIGHT_BYTES_MAX);
    assert!(session.next_step(5).is_none());
}

#[test]
fn bad_frames_and_headers_close_the_connection_with_a_reason() {
    let cases: [(&[u8], &str); 5] = [
        (&(-1_i32).to_be_bytes(), "negative size (-1)"),
        (&1001_i32.to_be_bytes(), "socket.request.max.bytes is 1000"),
        (&[0, 0, 0, 0], "the message ends inside i16"),
        (&request(4, 1), "unknown API 4"),
        (
            &[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0, 9],
            "client id claims 9 with 0 bytes left",
        ),
    ];
    for (bytes, reason) in cases {
        let mut session = session_with(&[bytes.to_vec()]);
        assert!(session.next_step(5).is_none());
        let given = session.close_reason().expect("closed");
        assert!(given.contains(reason), "{given}");
        assert!(session.is_finished());
    }
}

#[test]
fn responses_before_a_rejected_request_are_still_sent() {
    let mut session = session_with(&[request(API_VERSIONS, 1), request(API_VERSIONS, 2)]);
    let first = owed(&mut session);
    session.reply(first.request_id, Some(&[0, 0, 0, 1]));
    owed(&mut session);
    session.reject("not allowed".to_owned());
    assert!(!session.is_finished());
    let left_bytes = session.output().left_bytes();
    session.output().sent(left_bytes);
    assert!(session.is_finished());
}

#[test]
fn requests_sent_before_the_end_of_input_are_still_served() {
    let mut session = session_with(&[request(PRODUCE, 1), request(PRODUCE, 2)]);
    session.end_of_input();
    assert!(!session.is_finished());
    let slots = [native(&mut session), native(&mut session)];
    for slot in slots {
        assert!(
            !session.is_finished(),
            "a client that closes only its sending side reads the responses"
        );
        session.complete(slot, vec![Chunk::Bytes(vec![0; 4])]);
    }
    assert!(!session.is_finished(), "they are not sent");
    session.output().sent(8);
    assert!(session.is_finished());
}

#[test]
fn only_requests_that_wait_for_other_clients_are_abandoned_at_the_end_of_input() {
    for (api_key, has_response) in [(API_VERSIONS, true), (JOIN_GROUP, false)] {
        let mut session = session_with(&[request(api_key, 1)]);
        let requested = owed(&mut session);
        session.end_of_input();
        assert_eq!(session.is_finished(), !has_response);
        session.reply(requested.request_id, Some(&[0, 0, 0, 1]));
        let left_bytes = session.output().left_bytes();
        session.output().sent(left_bytes);
        assert!(session.is_finished());
    }
}

fn cached_response(correlation_free: &[u8]) -> CachedResponse {
    CachedResponse {
        api_key: API_VERSIONS,
        api_version: 0,
        client_id: Some("c".to_owned()),
        body: Vec::new(),
        response: correlation_free.to_vec(),
        state: Arc::default(),
    }
}

#[test]
fn a_cached_response_has_the_correlation_id_of_each_request() {
    let mut session = session_with(&[request(API_VERSIONS, 7), request(API_VERSIONS, 8)]);
    session.cache_response(cached_response(&[0xaa, 0xbb]));
    for _ in 0..2 {
        assert!(matches!(
            session.next_step(5),
            Some(Step::Responded { api_key: API_VERSIONS })
        ));
    }
    let frames: Vec<_> = session.output().pending().collect();
    let expected = [
        [0, 0, 0, 6, 0, 0, 0, 7, 0xaa, 0xbb],
        [0, 0, 0, 6, 0, 0, 0, 8, 0xaa, 0xbb],
    ];
    for ((chunk, _), expected) in frames.iter().zip(expected) {
        assert!(matches!(chunk, Chunk::Bytes(bytes) if bytes[..] == expected));
    }
    assert_eq!(frames.len(), 2);
}

#[test]
fn a_cached_response_is_for_the_same_request_only() {
    let mut other_body = request(API_VERSIONS, 1);
    other_body.push(0);
    other_body[3] += 1;
    let mut other_version = request(API_VERSIONS, 1);
    other_version[7] = 1;
    let mut other_client = request(API_VERSIONS, 1);
    *other_client.last_mut().expect("the client id") = b'd';
    for other in [request(19, 1), other_body, other_version, other_client] {
        let mut session = session_with(&[other]);
        session.cache_response(cached_response(&[]));
        owed(&mut session);
    }
}

#[test]
fn withdrawing_a_cached_response_stops_it_and_returns_its_last_use() {
    let mut session = session_with(&[
        request(API_VERSIONS, 1),
        request(API_VERSIONS, 2),
        request(API_VERSIONS, 3),
    ]);
    let cached = cached_response(&[]);
    let state = Arc::clone(&cached.state);
    session.cache_response(cached);
    assert_eq!(state.take_last_sent_ms(), None);
    assert!(matches!(session.next_step(7), Some(Step::Responded { .. })));
    assert_eq!((state.take_last_sent_ms(), state.take_last_sent_ms()), (Some(7), None));
    assert!(matches!(session.next_step(9), Some(Step::Responded { .. })));
    assert_eq!(
        (state.withdraw(), state.withdraw(), state.take_last_sent_ms()),
        (Some(9), None, None)
    );
    owed(&mut session);
}

#[test]
fn no_request_is_served_natively_before_authentication() {
    let mut session = session_with(&[request(PRODUCE, 1), request(FETCH, 2), request(FETCH, 3)]);
    session.admission = Admission::Nothing;
    for _ in 0..2 {
        let requested = owed(&mut session);
        session.reply(requested.request_id, None);
    }
    session.admission = Admission::Everything;
    assert!(matches!(session.next_step(0), Some(Step::Native(_))));
}

#[test]
fn a_cached_response_waits_for_earlier_responses() {
    let mut session = session_with(&[request(PRODUCE, 1), request(API_VERSIONS, 2)]);
    session.cache_response(cached_response(&[]));
    let produce = native(&mut session);
    assert!(session.next_step(5).is_none());
    session.complete(produce, vec![Chunk::Bytes(vec![0, 0, 0, 1])]);
    assert!(matches!(session.next_step(5), Some(Step::Responded { .. })));
    assert_eq!(output(&mut session), vec![1, 4], "the second begins with its size");
}
