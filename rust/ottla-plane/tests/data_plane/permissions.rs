//! Requests that wait while the permission table is cleared, or while their SASL session expires.

use ottla_plane::data_plane::SessionId;
use ottla_plane::data_plane::permissions::{Action, TOPIC_AUTHORIZATION_FAILED};
use ottla_plane::session::admission::Admission;

use super::cold::chilled;
use super::support::{Fetch, World, one_record, produce};

/// Starts a long-polling fetch for a principal that may read topic `a` but not topic `b`.
fn waiting(world: &mut World, topics: &[(&str, i64)]) -> SessionId {
    let client = world.connect();
    world.plane.admit(client, Admission::Granted(1));
    let fetch = Fetch {
        topics,
        ..Fetch::default()
    };
    world.send(client, &fetch.request(1));
    let decided = vec![(Action::Read, "a".into(), true), (Action::Read, "b".into(), false)];
    world.plane.permit(client, decided, world.now());
    world.poll();
    assert!(world.fetched(client).is_none());
    client
}

#[test]
fn an_unauthorized_topic_stays_rejected_while_the_fetch_waits_for_a_disk() {
    let (mut world, producer) = chilled();
    world.send(producer, &produce(1, "b", &one_record(b"secret")));
    world.settle();
    let client = waiting(&mut world, &[("a", 0), ("b", 3)]);
    world.plane.clear_permissions();
    world.settle();
    let rejected = &world.fetched(client).expect("a response").partitions[1];
    assert_eq!(
        (rejected.error_code, rejected.batches.len()),
        (TOPIC_AUTHORIZATION_FAILED, 0)
    );
}

#[test]
fn a_parked_fetch_gets_no_records_after_its_permission_is_cleared() {
    for is_cleared in [false, true] {
        let (mut world, producer) = chilled();
        let client = waiting(&mut world, &[("a", 3)]);
        if is_cleared {
            world.plane.clear_permissions();
        }
        world.send(producer, &produce(1, "a", &one_record(b"later")));
        world.settle();
        let partition = &world.fetched(client).expect("a response").partitions[0];
        assert_eq!((partition.error_code, partition.batches.is_empty()), (0, is_cleared));
    }
}

#[test]
fn a_request_that_waits_for_permission_keeps_its_principal_when_the_session_expires() {
    let (mut world, _) = chilled();
    let client = world.connect();
    world.plane.admit(client, Admission::Granted(1));
    world.send(client, &produce(1, "a", &one_record(b"forged")));
    world.plane.admit(client, Admission::Nothing);
    let decided = vec![(Action::Write, "a".into(), false)];
    world.plane.permit(client, decided, world.now());
    world.settle();
    assert_eq!(
        world.produced(client).expect("a response").1,
        TOPIC_AUTHORIZATION_FAILED
    );
}

#[test]
fn the_decisions_of_a_principal_take_bounded_memory() {
    let (mut world, _) = chilled();
    let client = world.connect();
    world.plane.admit(client, Admission::Granted(1));
    let request = produce(1, "a", &one_record(b"x"));
    world.send(client, &request);
    let mut decided = vec![(Action::Write, "a".to_owned(), true)];
    decided.extend((0..1100).map(|number| (Action::WriteTransactions, format!("{number:32000}"), false)));
    world.plane.permit(client, decided, world.now());
    world.settle();
    assert_eq!(world.produced(client).expect("a response").1, 0);
    world.send(client, &request);
    world.settle();
    assert!(world.produced(client).is_none(), "it is authorized again");
}

#[test]
fn many_principals_share_one_bound_and_the_smallest_keeps_its_decisions() {
    let (mut world, _) = chilled();
    let request = produce(1, "a", &one_record(b"x"));
    let mut clients = Vec::new();
    for (principal, names) in [(1, 0), (2, 400), (3, 380), (4, 360)] {
        let client = world.connect();
        world.plane.admit(client, Admission::Granted(principal));
        world.send(client, &request);
        let mut decided = vec![(Action::Write, "a".to_owned(), true)];
        decided.extend((0..names).map(|number| (Action::WriteTransactions, format!("{number:32000}"), false)));
        world.plane.permit(client, decided, world.now());
        world.settle();
        assert_eq!(world.produced(client).expect("a response").1, 0);
        clients.push(client);
    }
    let is_cached = clients.into_iter().map(|client| {
        world.send(client, &request);
        world.settle();
        world.produced(client).is_some()
    });
    assert_eq!(is_cached.collect::<Vec<_>>(), [true, false, false, true]);
}
