//! Replica fetchers: one thread and one blocking connection per leader. The threads never take the GIL.
//!
//! A fetcher waits for its syncs before it fetches again. So a leader of both synced and unsynced partitions gets two.
//!
//! In a broker, the control plane connects, verifies the leader's identity, authenticates, and passes the ready
//! connection (a `Link`) to the thread. If `delegate_links` was not called, each thread opens plaintext connections
//! itself. A simulation has no threads, and runs the same code by calling `step`.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ottla_log::platform::Notifier;
use ottla_plane::partition::{BrokerEpochs, Partition};
use ottla_plane::replication::{Fetcher, FetcherOptions};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use crate::link::Link;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The connections that fetcher threads need the control plane to open, each as the leader's id, host and port.
#[derive(Debug)]
struct LinkRequests {
    wanted: Mutex<Vec<(i32, String, u16)>>,
    signal: Notifier,
}

/// Pending updates for a fetcher thread.
#[derive(Debug, Default)]
struct Inbox {
    address: Option<(String, u16)>,
    followed: Vec<(Arc<Partition>, i32)>,
    /// The connection that the control plane opened for this thread, or the error from connecting.
    link: Option<io::Result<Link>>,
    awaits_link: bool,
    is_closing: bool,
}

#[derive(Debug)]
struct Shared {
    leader_id: i32,
    inbox: Mutex<Inbox>,
    link_requests: Option<Arc<LinkRequests>>,
    signal: Notifier,
    broker_epochs: Arc<BrokerEpochs>,
    warnings: Arc<Mutex<Vec<String>>>,
}

impl Shared {
    fn update(&self, change: impl FnOnce(&mut Inbox)) {
        change(&mut lock(&self.inbox));
        self.signal.notify();
    }
}

/// The replica fetcher threads, by leader.
#[derive(Debug)]
pub struct ReplicaFetchers {
    /// The options that all fetchers share, including the throttle.
    pub options: FetcherOptions,
    broker_epochs: Arc<BrokerEpochs>,
    state: Mutex<State>,
    link_requests: OnceLock<Arc<LinkRequests>>,
    warnings: Arc<Mutex<Vec<String>>>,
    has_threads: bool,
}

#[derive(Debug, Default)]
struct State {
    /// The fetchers, by their leader and whether their partitions are synced.
    leaders: BTreeMap<(i32, bool), Arc<Shared>>,
    threads: Vec<(i32, JoinHandle<()>)>,
    /// The fetchers, if they run without threads.
    stepped: Vec<FetcherThread>,
    addresses: HashMap<i32, (String, u16)>,
    is_closed: bool,
}

impl ReplicaFetchers {
    /// Creates the fetchers. No thread starts before the first call of `follow`. If `has_threads` is false, the caller
    /// must call `step` and supply the connections.
    pub fn new(options: FetcherOptions, broker_epochs: Arc<BrokerEpochs>, has_threads: bool) -> Self {
        Self {
            options,
            broker_epochs,
            state: Mutex::default(),
            link_requests: OnceLock::new(),
            warnings: Arc::default(),
            has_threads,
        }
    }

    /// Delegates connecting to the control plane. Call this before `follow`. Returns a descriptor that is readable when
    /// `take_link_requests` has requests.
    pub fn delegate_links(&self) -> io::Result<RawFd> {
        let requests = LinkRequests {
            wanted: Mutex::default(),
            signal: Notifier::new()?,
        };
        Ok(self
            .link_requests
            .get_or_init(|| Arc::new(requests))
            .signal
            .as_fd()
            .as_raw_fd())
    }

    /// Returns the leaders to connect to, with host and port. Each request needs one call of `attach_link`.
    pub fn take_link_requests(&self) -> Vec<(i32, String, u16)> {
        self.link_requests.get().map_or_else(Vec::new, |requests| {
            requests.signal.clear();
            std::mem::take(&mut *lock(&requests.wanted))
        })
    }

    /// Passes a requested connection, or the error from connecting, to a fetcher that waits for one.
    pub fn attach_link(&self, leader_id: i32, link: io::Result<Link>) {
        let state = lock(&self.state);
        let mut of_leader = state.leaders.range((leader_id, false)..=(leader_id, true));
        let waiting = of_leader.find(|(_, shared)| std::mem::take(&mut lock(&shared.inbox).awaits_link));
        if let Some((_, shared)) = waiting {
            shared.update(|inbox| inbox.link = Some(link));
        }
    }

    /// Sets the addresses of the brokers.
    pub fn set_addresses(&self, addresses: HashMap<i32, (String, u16)>) {
        let mut state = lock(&self.state);
        for ((leader_id, _), shared) in &state.leaders {
            let address = addresses.get(leader_id).cloned();
            if state.addresses.get(leader_id) != address.as_ref() {
                shared.update(|inbox| inbox.address = address);
            }
        }
        state.addresses = addresses;
    }

    /// Replicates partitions from a leader, each until its role changes.
    pub fn follow(&self, partitions: Vec<Arc<Partition>>, leader_id: i32, leader_epoch: i32) -> io::Result<()> {
        let (synced, unsynced) = partitions.into_iter().partition(|partition| partition.follows_synced());
        self.follow_with((leader_id, true), synced, leader_epoch)?;
        self.follow_with((leader_id, false), unsynced, leader_epoch)
    }

    fn follow_with(&self, fetcher: (i32, bool), partitions: Vec<Arc<Partition>>, leader_epoch: i32) -> io::Result<()> {
        let (leader_id, _) = fetcher;
        let mut state = lock(&self.state);
        if state.is_closed || partitions.is_empty() {
            return Ok(());
        }
        if !state.leaders.contains_key(&fetcher) {
            let shared = Arc::new(Shared {
                leader_id,
                inbox: Mutex::new(Inbox {
                    address: state.addresses.get(&leader_id).cloned(),
                    ..Inbox::default()
                }),
                link_requests: self.link_requests.get().cloned(),
                signal: Notifier::new()?,
                broker_epochs: Arc::clone(&self.broker_epochs),
                warnings: Arc::clone(&self.warnings),
            });
            let mut thread = FetcherThread::new(Arc::clone(&shared), self.options.clone());
            if self.has_threads {
                let builder = std::thread::Builder::new().name(format!("fetcher-{leader_id}"));
                state.threads.push((leader_id, builder.spawn(move || thread.run())?));
            } else {
                state.stepped.push(thread);
            }
            state.leaders.insert(fetcher, shared);
        }
        if let Some(shared) = state.leaders.get(&fetcher) {
            let followed = partitions.into_iter().map(|partition| (partition, leader_epoch));
            shared.update(|inbox| inbox.followed.extend(followed));
        }
        Ok(())
    }

    /// Steps each fetcher once, for use without threads. Returns the time until the next step is due if no leader
    /// responds earlier.
    pub fn step(&self) -> Option<Duration> {
        let mut state = lock(&self.state);
        state.stepped.iter_mut().filter_map(FetcherThread::step).min()
    }

    /// Runs `Fetcher::audit` on the fetchers that have no threads.
    pub fn audit(&self) -> Result<(), String> {
        let state = lock(&self.state);
        state.stepped.iter().try_for_each(|thread| thread.fetcher.audit())
    }

    /// Returns the warnings since the last call.
    pub fn warnings(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.warnings))
    }

    /// Stops replication and joins all threads.
    pub fn close(&self) {
        for (leader_id, thread) in self.stop() {
            if thread.join().is_err() {
                let warning = format!("the replica fetcher thread for broker {leader_id} panicked");
                lock(&self.warnings).push(warning);
            }
        }
    }

    fn stop(&self) -> Vec<(i32, JoinHandle<()>)> {
        let mut state = lock(&self.state);
        state.is_closed = true;
        state.stepped.clear();
        for shared in std::mem::take(&mut state.leaders).into_values() {
            shared.update(|inbox| inbox.is_closing = true);
        }
        std::mem::take(&mut state.threads)
    }
}

impl Drop for ReplicaFetchers {
    fn drop(&mut self) {
        // A destructor must not block. The threads exit on their own.
        self.stop();
    }
}

/// The clock origin of all fetchers. They share a throttle, so they need the same clock.
static STARTED: std::sync::LazyLock<Instant> = std::sync::LazyLock::new(Instant::now);

#[derive(Debug)]
struct FetcherThread {
    shared: Arc<Shared>,
    fetcher: Fetcher,
    socket_timeout: Duration,
    address: Option<(String, u16)>,
    connection: Option<Link>,
    /// The address that the control plane is connecting to.
    requested: Option<(String, u16)>,
    started: Instant,
    last_active: Instant,
    /// Set once a failure is reported, so that repeated failures cause only one warning.
    has_failed: bool,
}

impl FetcherThread {
    fn new(shared: Arc<Shared>, options: FetcherOptions) -> Self {
        let address = lock(&shared.inbox).address.clone();
        Self {
            shared,
            socket_timeout: Duration::from_millis(options.socket_timeout_ms.unsigned_abs()),
            fetcher: Fetcher::new(options),
            address,
            connection: None,
            requested: None,
            started: *STARTED,
            last_active: Instant::now(),
            has_failed: false,
        }
    }

    fn now_ms(&self) -> i64 {
        self.started.elapsed().as_millis() as i64
    }

    fn run(&mut self) {
        while let Some(has_more) = self.take_updates() {
            let sent = self.send_next(has_more);
            if let Err(error) = sent.and_then(|wait| self.receive(wait)) {
                self.on_failure(&error);
            }
        }
    }

    /// Runs one iteration of `run` without blocking. Returns how long it would have waited.
    fn step(&mut self) -> Option<Duration> {
        let has_more = self.take_updates()?;
        let stepped = self.send_next(has_more).and_then(|wait| {
            let has_received = self.receive(Some(Duration::ZERO))?;
            Ok(if has_received { Some(Duration::ZERO) } else { wait })
        });
        stepped.unwrap_or_else(|error| {
            self.on_failure(&error);
            Some(Duration::ZERO)
        })
    }

    /// Drains the inbox. Returns whether partitions were added, or `None` if the fetcher must stop.
    fn take_updates(&mut self) -> Option<bool> {
        self.shared.signal.clear();
        let (address, followed, link, is_closing) = {
            let mut inbox = lock(&self.shared.inbox);
            let followed = std::mem::take(&mut inbox.followed);
            (inbox.address.clone(), followed, inbox.link.take(), inbox.is_closing)
        };
        if is_closing {
            return None;
        }
        if address != self.address {
            self.address = address;
            self.connection = None;
            self.fetcher.on_disconnected(self.now_ms());
        }
        if let Some(link) = link
            && self.requested.take() == self.address
        {
            match link.and_then(|link| link.blocking(self.socket_timeout)) {
                Ok(link) => self.connection = Some(link),
                Err(error) => self.on_failure(&error),
            }
        }
        let has_more = !followed.is_empty();
        for (partition, leader_epoch) in followed {
            self.fetcher.follow(partition, leader_epoch);
        }
        Some(has_more)
    }

    /// Sends the next request, if any. Returns how long to wait for a response or an update, or `None` for no limit.
    fn send_next(&mut self, has_more: bool) -> io::Result<Option<Duration>> {
        let (now_ms, broker_epoch) = (self.now_ms(), self.shared.broker_epochs.get(self.fetcher.node_id()));
        if !self.fetcher.is_waiting() && self.connection.as_ref().is_some_and(Link::is_expired) {
            self.connection = None; // the fetch session continues on the next connection
        }
        if self.connection.is_none()
            && let Some(requests) = self.shared.link_requests.clone()
        {
            return Ok(self.request_link(&requests, now_ms));
        }
        let request = match has_more.then(|| self.fetcher.nudge(broker_epoch)).flatten() {
            Some(nudge) => Some(nudge),
            None if self.address.is_some() => self.fetcher.next_request(broker_epoch, now_ms),
            None => None,
        };
        if let Some(request) = request {
            self.send(&request)?;
        }
        if self.fetcher.is_waiting() {
            let left = self.socket_timeout.checked_sub(self.last_active.elapsed());
            return Ok(Some(left.ok_or(io::ErrorKind::TimedOut)?));
        }
        let deadline_ms = self.fetcher.next_deadline_ms().filter(|_| self.address.is_some());
        let left_ms = deadline_ms.map(|deadline_ms| deadline_ms.saturating_sub(self.now_ms()).max(0));
        Ok(left_ms.map(|left_ms| Duration::from_millis(left_ms.unsigned_abs())))
    }

    /// Waits for the leader, an update or the timeout, and processes any input. Returns whether there was input.
    fn receive(&mut self, wait_max: Option<Duration>) -> io::Result<bool> {
        let (true, Some(connection)) = (self.wait(wait_max)?, &mut self.connection) else {
            return Ok(false);
        };
        let frames = connection.receive()?;
        self.last_active = Instant::now();
        for frame in frames {
            let wall_ms = SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default()
                .as_millis() as i64;
            let taken = self.fetcher.on_response(frame, self.now_ms(), wall_ms);
            taken.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            self.has_failed = false;
        }
        Ok(true)
    }

    /// Requests a connection from the control plane if a fetch is due. If the next fetch is due later, returns the time
    /// to wait.
    fn request_link(&mut self, requests: &LinkRequests, now_ms: i64) -> Option<Duration> {
        let mut wait = None;
        if self.requested.is_none()
            && let (Some((host, port)), Some(due_ms)) = (&self.address, self.fetcher.next_deadline_ms())
        {
            if due_ms > now_ms {
                wait = Some(Duration::from_millis(due_ms.abs_diff(now_ms)));
            } else if self.fetcher.remove_unfollowed(now_ms) {
                lock(&self.shared.inbox).awaits_link = true;
                lock(&requests.wanted).push((self.shared.leader_id, host.clone(), *port));
                requests.signal.notify();
                self.requested.clone_from(&self.address);
            }
        }
        wait
    }

    fn send(&mut self, request: &[u8]) -> io::Result<()> {
        let connection = if let Some(connection) = &mut self.connection {
            connection
        } else {
            let address = self.address.as_ref().ok_or(io::ErrorKind::NotConnected)?;
            self.connection.insert(Link::connect(address, self.socket_timeout)?)
        };
        self.last_active = Instant::now();
        connection.send(request)
    }

    /// Waits for the leader, an update or the timeout. Returns whether the leader sent something.
    fn wait(&self, wait_max: Option<Duration>) -> io::Result<bool> {
        let mut watched = vec![PollFd::new(&self.shared.signal, PollFlags::IN)];
        watched.extend(self.connection.iter().map(|link| PollFd::new(link, PollFlags::IN)));
        let wait_max = wait_max.and_then(|wait| Timespec::try_from(wait).ok());
        match poll(&mut watched, wait_max.as_ref()) {
            Ok(_) => Ok(watched.get(1).is_some_and(|leader| !leader.revents().is_empty())),
            Err(Errno::INTR) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn on_failure(&mut self, error: &io::Error) {
        self.connection = None;
        self.fetcher.on_disconnected(self.now_ms());
        if !std::mem::replace(&mut self.has_failed, true) {
            let (leader_id, at) = (self.shared.leader_id, self.address.as_ref());
            let at = at.map_or_else(String::new, |(host, port)| format!(" at {host}:{port}"));
            lock(&self.shared.warnings).push(format!(
                "cannot replicate from broker {leader_id}{at}, retrying: {error}"
            ));
        }
    }
}
