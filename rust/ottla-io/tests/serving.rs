//! Tests with clients on real sockets and a simulated disk. The test acts as the control plane.

#[path = "../../ottla-plane/tests/data_plane/support.rs"]
#[allow(dead_code)]
mod support;

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_io::Plane;
use ottla_io::admission::Limits;
use ottla_io::inbox::Command;
use ottla_io::queue::{Notifications, RejectedConnection};
use ottla_log::config::LogConfig;
use ottla_log::log_dir::{LogDir, LogDirMeta, LogDirOptions};
use ottla_log::sim_fs::SimFs;
use ottla_plane::data_plane::rules::ProduceRules;
use ottla_plane::data_plane::validation::Validator;
use ottla_plane::data_plane::{DataPlane, Options, SessionId};
use ottla_plane::partition::{Partition, PartitionOptions};
use ottla_plane::session::admission::Admission;
use ottla_plane::session::pipeline::ControlRequest;
use ottla_record::types::TopicPartition;
use support::{Fetch, WALL_MS, control_request_frame, fetch_result, one_record, produce, produce_result, topic_id};

const TIMEOUT: Duration = Duration::from_secs(20);
const TOPIC: &str = "t";

struct Broker {
    plane: Arc<Plane>,
    partition: Arc<Partition>,
    address: SocketAddr,
}

fn log_dir(waker: Arc<dyn Fn() + Send + Sync>) -> Arc<LogDir> {
    let meta = LogDirMeta {
        cluster_id: "c".to_owned(),
        node_id: 1,
        directory_id: "AAAAAAAAAAAAAAAAAAAAAA".to_owned(),
    };
    LogDir::open(&LogDirOptions {
        fs: Arc::new(SimFs::new(1)),
        path: Path::new("/log").to_owned(),
        meta,
        waker,
        threads: true,
        open_files_max: 4,
        index_cache_bytes: 1 << 16,
        reserved_bytes: 0,
    })
    .expect("an empty disk")
}

impl Broker {
    /// Starts a broker that serves one topic to every client.
    fn start() -> Self {
        Self::start_with(Admission::Everything)
    }

    fn start_with(admission: Admission) -> Self {
        let plane = Plane::new(|waker| {
            let dirs = vec![log_dir(Arc::clone(&waker))];
            Ok::<_, std::io::Error>(DataPlane::new(Options::default(), dirs, Validator::new(1, waker)?))
        })
        .expect("descriptors");
        let mut connections = plane.lock();
        let options = PartitionOptions {
            id: connections.core.next_partition_id(),
            topic_partition: TopicPartition {
                topic: TOPIC.into(),
                partition: 0,
            },
            topic_id: topic_id(TOPIC),
            config: LogConfig::default(),
        };
        let partition = Partition::open(&connections.core.log_dirs()[0], options, WALL_MS).expect("a good disk");
        partition.set_leadership(0).expect("open");
        connections
            .core
            .serve(Arc::clone(&partition), 0, ProduceRules::default());
        let socket = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = socket.local_addr().expect("bound");
        connections
            .listen(socket, "PLAINTEXT".into(), admission, None)
            .expect("descriptors");
        drop(connections);
        plane.start(0).expect("a thread");
        Self {
            plane,
            partition,
            address,
        }
    }

    fn connect(&self) -> Client {
        let socket = TcpStream::connect(self.address).expect("the broker listens");
        socket.set_read_timeout(Some(TIMEOUT)).expect("a socket");
        Client(socket)
    }

    /// Passes incoming notifications to `check` until it returns a value, and returns that value.
    fn find<T>(&self, mut check: impl FnMut(Notifications) -> Option<T>) -> T {
        let started = Instant::now();
        loop {
            assert!(started.elapsed() < TIMEOUT, "no notification");
            if self.has_notifications(100)
                && let Some(found) = check(self.plane.take(100))
            {
                return found;
            }
        }
    }

    fn has_notifications(&self, wait_ms: i32) -> bool {
        let descriptor = self.plane.descriptor();
        let mut wanted = [rustix::event::PollFd::new(&descriptor, rustix::event::PollFlags::IN)];
        let wait = rustix::event::Timespec {
            tv_sec: i64::from(wait_ms / 1000),
            tv_nsec: i64::from(wait_ms % 1000) * 1_000_000,
        };
        rustix::event::poll(&mut wanted, Some(&wait)).is_ok_and(|count| count == 1)
    }

    fn request(&self) -> (SessionId, ControlRequest) {
        self.find(|mut notifications| notifications.requests.pop())
    }

    fn respond(&self, (session_id, request): (SessionId, ControlRequest)) {
        let response = request.correlation_id.to_be_bytes();
        self.plane
            .send(session_id, Command::reply(request.request_id, Some(&response)));
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.plane.stop();
    }
}

struct Client(TcpStream);

impl Client {
    fn send(&mut self, request: &[u8]) {
        self.0.write_all(request).expect("a connection");
    }

    /// Returns the correlation id and the rest of the response.
    fn receive(&mut self) -> (i32, Vec<u8>) {
        let mut size = [0; 4];
        self.0.read_exact(&mut size).expect("a response");
        let mut frame = vec![0; u32::from_be_bytes(size) as usize];
        self.0.read_exact(&mut frame).expect("a whole response");
        (
            i32::from_be_bytes(frame[..4].try_into().expect("four bytes")),
            frame.split_off(4),
        )
    }

    fn produce(&mut self, correlation_id: i32) -> i64 {
        self.send(&produce(correlation_id, TOPIC, &one_record(b"x")));
        let (id, body) = self.receive();
        let (error_code, offset) = produce_result(&body);
        assert_eq!((id, error_code), (correlation_id, 0));
        offset
    }

    fn is_over(&mut self) -> bool {
        match self.0.read(&mut [0; 100]) {
            Ok(count) => count == 0,
            Err(error) => error.kind() == ErrorKind::ConnectionReset,
        }
    }

    /// Returns whether nothing arrives within a short wait.
    fn is_silent(&mut self) -> bool {
        self.0
            .set_read_timeout(Some(Duration::from_millis(100)))
            .expect("a socket");
        let read = self.0.read(&mut [0; 1]);
        self.0.set_read_timeout(Some(TIMEOUT)).expect("a socket");
        read.is_err()
    }
}

#[test]
fn produce_and_fetch_are_served_while_the_control_plane_is_busy() {
    let broker = Broker::start();
    for number in 0..20 {
        // New connections are served too.
        assert_eq!(broker.connect().produce(1), number);
    }
    let mut consumer = broker.connect();
    let fetch = Fetch {
        topics: &[(TOPIC, 20)],
        max_wait_ms: 10_000,
        ..Fetch::default()
    };
    consumer.send(&fetch.request(5));
    let mut producer = broker.connect();
    assert_eq!(producer.produce(2), 20);
    assert_eq!(fetch_result(&consumer.receive().1).batches(), [20]);
    // One wakeup covers all notifications.
    let notifications = broker.plane.take(100);
    assert_eq!(notifications.opened.len(), 22);
    assert!(
        notifications
            .opened
            .iter()
            .all(|opened| &*opened.listener == "PLAINTEXT" && opened.local == broker.address)
    );
}

#[test]
fn an_empty_fetch_completes_at_its_deadline() {
    let broker = Broker::start();
    let mut consumer = broker.connect();
    let fetch = Fetch {
        topics: &[(TOPIC, 0)],
        max_wait_ms: 200,
        ..Fetch::default()
    };
    for _ in 0..2 {
        let began = Instant::now();
        consumer.send(&fetch.request(1));
        assert!(fetch_result(&consumer.receive().1).batches().is_empty());
        assert!(began.elapsed() >= Duration::from_millis(199));
    }
}

#[test]
fn requests_after_a_control_request_wait_for_its_response() {
    let broker = Broker::start();
    let mut client = broker.connect();
    client.send(
        &[
            control_request_frame(1),
            produce(2, TOPIC, &one_record(b"x")),
            control_request_frame(3),
        ]
        .concat(),
    );
    let request = broker.request();
    assert_eq!(request.1.correlation_id, 1);
    assert!(client.is_silent());
    assert_eq!(broker.partition.offsets().log_end_offset, 0);
    let session_id = request.0;
    broker
        .plane
        .send(session_id, Command::reply(request.1.request_id + 1, Some(&[0; 4])));
    broker.respond(request);
    assert_eq!(
        [client.receive().0, client.receive().0],
        [1, 2],
        "a response without a request is dropped"
    );
    broker.respond(broker.request());
    assert_eq!(client.receive().0, 3);
    broker.plane.send(session_id + 100, Command::reply(1, None)); // a session that does not exist
}

#[test]
fn the_high_watermark_is_reported_before_the_next_request_of_an_acknowledged_client() {
    let broker = Broker::start();
    let id = broker.partition.id();
    broker.plane.lock().core.watch(id, true);
    let (mut producer, mut other) = (broker.connect(), broker.connect());
    let mut known = 0;
    for number in 1..100 {
        producer.produce(1);
        other.send(&control_request_frame(2));
        let request = broker.find(|mut notifications| {
            known = notifications.moved.values().copied().max().unwrap_or(known);
            notifications.requests.pop()
        });
        assert!(known >= number, "{known} of {number}");
        broker.respond(request);
        other.receive();
    }
}

#[test]
fn requests_left_in_the_queue_trigger_another_wakeup() {
    let broker = Broker::start();
    let mut clients: Vec<_> = (0..10).map(|_| broker.connect()).collect();
    for client in &mut clients {
        client.send(&control_request_frame(1));
    }
    let mut taken = 0;
    while taken < clients.len() {
        assert!(broker.has_notifications(20_000));
        let notifications = broker.plane.take(3);
        assert!(notifications.requests.len() <= 3);
        taken += notifications.requests.len();
        notifications
            .requests
            .into_iter()
            .for_each(|request| broker.respond(request));
    }
    assert!(clients.iter_mut().all(|client| client.receive().0 == 1));
    assert!(!broker.has_notifications(50));
}

#[test]
fn two_brokers_in_one_process_serve_side_by_side() {
    let (one, other) = (Broker::start(), Broker::start());
    let (mut of_one, mut of_other) = (one.connect(), other.connect());
    for number in 0..50 {
        assert_eq!((of_one.produce(1), of_other.produce(1)), (number, number));
    }
    drop(one);
    assert!(of_one.is_over());
    assert_eq!(of_other.produce(1), 50);
}

#[test]
fn connections_above_a_limit_are_not_accepted() {
    let broker = Broker::start();
    let limit = |connections_max, connections_per_ip_max| {
        broker.plane.lock().set_limits(Limits {
            connections_max,
            connections_per_ip_max,
            ..Limits::default()
        });
        broker.plane.wake();
    };
    limit(usize::MAX, 1);
    let mut first = broker.connect();
    first.produce(1);
    assert!(broker.connect().is_over());
    let rejected = broker.find(|mut notifications| notifications.rejected.pop());
    assert_eq!(
        rejected,
        RejectedConnection {
            peer: Some(broker.address.ip()),
            reason: "max.connections.per.ip".to_owned()
        }
    );
    limit(1, usize::MAX);
    let mut second = broker.connect();
    second.send(&produce(1, TOPIC, &one_record(b"x")));
    assert!(second.is_silent());
    drop(first);
    assert_eq!(second.receive().0, 1);
}

#[test]
fn a_client_is_served_only_after_authentication() {
    let broker = Broker::start_with(Admission::Nothing);
    let mut client = broker.connect();
    client.send(
        &[
            produce(1, TOPIC, &one_record(b"x")),
            produce(2, TOPIC, &one_record(b"y")),
        ]
        .concat(),
    );
    let (session_id, request) = broker.request();
    assert_eq!((request.api_key, broker.partition.offsets().log_end_offset), (0, 0));
    broker.plane.lock().core.admit(session_id, Admission::Everything);
    broker.respond((session_id, request));
    assert_eq!(client.receive().0, 1);
    assert_eq!(produce_result(&client.receive().1), (0, 0));
}

#[test]
fn a_muted_connection_is_not_served_until_the_mute_ends() {
    let broker = Broker::start();
    let mut client = broker.connect();
    client.send(&control_request_frame(1));
    let (session_id, request) = broker.request();
    let now_ms = broker.plane.lock().now().now_ms;
    let began = Instant::now();
    broker.plane.send(session_id, Command::Mute(now_ms + 300));
    broker.respond((session_id, request));
    assert_eq!(client.receive().0, 1, "the response leaves");
    client.produce(2);
    assert!(began.elapsed() >= Duration::from_millis(299));
}

#[test]
fn an_idle_connection_is_closed() {
    let broker = Broker::start();
    let (mut idle, mut waiting) = (broker.connect(), broker.connect());
    idle.produce(1);
    waiting.send(&control_request_frame(1));
    let request = broker.request();
    broker.plane.lock().set_limits(Limits {
        idle_ms_max: 100,
        ..Limits::default()
    });
    broker.plane.wake();
    assert!(idle.is_over());
    let reason = broker.find(|mut notifications| notifications.closed.pop());
    assert_eq!(reason.1.as_deref(), Some("idle"));
    broker.respond(request);
    assert_eq!(waiting.receive().0, 1);
}

#[test]
fn malformed_input_closes_one_connection_with_a_reason() {
    let broker = Broker::start();
    let (mut client, mut other) = (broker.connect(), broker.connect());
    client.send(b"GET / HTTP/1.1\r\n\r\n");
    assert!(client.is_over());
    let (_, reason) = broker.find(|mut notifications| notifications.closed.pop());
    assert!(reason.expect("our doing").contains("1195725856 bytes"));
    other.produce(1);
}

#[test]
fn the_lock_is_acquired_quickly_under_continuous_load() {
    let broker = Broker::start();
    let mut threads = Vec::new();
    for _ in 0..4 {
        let mut client = broker.connect();
        threads.push(std::thread::spawn(move || {
            let request = Fetch {
                topics: &[(TOPIC, 0)],
                max_wait_ms: 0,
                ..Fetch::default()
            };
            for _ in 0..50 {
                client.send(&request.request(1).repeat(100));
                (0..100).for_each(|_| drop(client.receive()));
            }
        }));
    }
    let mut waits: Vec<_> = (0..200)
        .map(|_| {
            let began = Instant::now();
            drop(broker.plane.lock());
            std::thread::sleep(Duration::from_micros(100));
            began.elapsed()
        })
        .collect();
    waits.sort();
    assert!(waits[100] < Duration::from_millis(10), "{:?}", waits[100]);
    for thread in threads {
        thread.join().expect("served");
    }
}

#[test]
fn without_the_thread_the_caller_steps_with_a_manual_clock() {
    let plane = Plane::new(|waker| {
        let dirs = vec![log_dir(Arc::clone(&waker))];
        Ok::<_, std::io::Error>(DataPlane::new(Options::default(), dirs, Validator::new(0, waker)?))
    })
    .expect("descriptors");
    let (ours, theirs) = std::os::unix::net::UnixStream::pair().expect("descriptors");
    let session_id = plane.open(theirs.into()).expect("a socket");
    (&ours).write_all(&control_request_frame(7)).expect("a connection");
    plane.step(1_000, WALL_MS).expect("no thread");
    let request = plane.take(1).requests.pop().expect("a request");
    assert_eq!((request.0, request.1.correlation_id), (session_id, 7));
    assert_eq!(plane.lock().now().now_ms, 1_000);
    plane.start(0).expect("a thread");
    assert!(plane.step(1_000, WALL_MS).is_err());
    plane.stop();
}
