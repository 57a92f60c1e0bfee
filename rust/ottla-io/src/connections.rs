//! One I/O thread's connections and data plane: the state that its lock protects.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use mio::unix::SourceFd;
use mio::{Events, Interest, Registry, Token};
use ottla_plane::data_plane::permissions::Action;
use ottla_plane::data_plane::{DataPlane, Now, SessionId};
use ottla_plane::session::output::Chunk;

use crate::accepting::{Counted, LISTENERS_MAX, UNTIL_A_CLOSE};
use crate::admission::{Admission, Provisional};
use crate::clock::Clock;
use crate::handshakes::{Handshakes, Jobs};
use crate::inbox::{Command, Inbox};
use crate::listener::Listener;
use crate::prefetch::Prefetcher;
use crate::queue::{Notifications, Queue};
use crate::request_memory::{RequestMemory, Share};
use crate::transport::Transport;

/// The poll token that wakes the I/O thread. Connection tokens count up from 1, and listener tokens count down from
/// just below this value.
pub const WAKEUP: Token = Token(usize::MAX);

/// The interval between checks for idle connections.
const IDLE_CHECK_MS: i64 = 1000;
/// How long a client may take for its TLS handshake.
const HANDSHAKE_MS_MAX: i64 = 30_000;

/// The socket and I/O state of a connection. Its protocol state is in the data plane's session.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools)] // the flags are independent
pub struct Connection {
    pub transport: Transport,
    /// Set if the connection counts toward the limits.
    pub counted: Option<Counted>,
    /// The socket may be readable. Remembered because readiness events are edge-triggered.
    pub is_readable: bool,
    /// The socket may be writable. Remembered because readiness events are edge-triggered.
    pub is_writable: bool,
    /// Set while a file range of the output is being prefetched. Dropping it cancels the read.
    pub warming: Option<Arc<()>>,
    /// The first file range of the output was just prefetched, so it is sent without checking the page cache.
    pub is_warm: bool,
    /// The connection is in `Connections::ready`.
    pub is_ready: bool,
    pub last_active_ms: i64,
}

/// One I/O thread's connections and data plane. The first thread also has the listeners.
#[derive(Debug)]
pub struct Connections {
    /// Sessions and partitions.
    pub core: DataPlane,
    pub(crate) all: HashMap<SessionId, Connection>,
    /// This thread's index in `inboxes`.
    pub(crate) thread: usize,
    pub(crate) inboxes: Arc<[Inbox]>,
    pub(crate) listeners: Vec<Listener>,
    pub(crate) admission: Admission,
    pub(crate) provisional: Provisional,
    pub(crate) last_session_id: SessionId,
    pub(crate) registry: Registry,
    pub(crate) receive_scratch: BytesMut,
    /// The session that most recently received data.
    pub(crate) last_received: Option<SessionId>,
    pub(crate) send_scratch: Vec<u8>,
    pub(crate) prefetcher: Prefetcher,
    pub(crate) handshakes: Handshakes,
    pub(crate) clock: Clock,
    stopwatch: Instant,
    /// Connections that wait for a time slice, in the order in which they became ready.
    pub(crate) ready: VecDeque<SessionId>,
    /// Connections that are not read from because the control plane's notification queue is full.
    pub(crate) held_back: Vec<SessionId>,
    pub(crate) request_memory: Arc<RequestMemory>,
    /// The connections that count toward `request_memory`.
    pub(crate) shares: HashMap<SessionId, Share>,
    idle_check_ms: i64,
    /// Notifications for the control plane, collected until the lock is released.
    pub(crate) notifications: Notifications,
    pub(crate) queue: Arc<Queue>,
    /// Set at shutdown, after which no more input is read.
    pub(crate) is_input_stopped: bool,
    /// When the I/O thread's wait times out (monotonic ms).
    pub(crate) sleeps_until_ms: i64,
}

impl Connections {
    pub(crate) fn new(
        core: DataPlane,
        registry: Registry,
        thread: usize,
        inboxes: Arc<[Inbox]>,
        queue: Arc<Queue>,
        request_memory: Arc<RequestMemory>,
        handshake_jobs: Jobs,
    ) -> Self {
        let waker = inboxes[thread].wakeup.waker();
        Self {
            core,
            thread,
            inboxes,
            last_session_id: 0,
            all: HashMap::new(),
            listeners: Vec::new(),
            admission: Admission::default(),
            provisional: Provisional::default(),
            registry,
            receive_scratch: BytesMut::new(),
            last_received: None,
            send_scratch: Vec::new(),
            prefetcher: Prefetcher::new(Arc::clone(&waker)),
            handshakes: Handshakes::new(handshake_jobs, waker),
            clock: Clock::Manual { now_ms: 0, wall_ms: 0 },
            stopwatch: Instant::now(),
            ready: VecDeque::new(),
            held_back: Vec::new(),
            request_memory,
            shares: HashMap::new(),
            idle_check_ms: i64::MIN,
            notifications: Notifications::default(),
            queue,
            is_input_stopped: false,
            sleeps_until_ms: i64::MAX,
        }
    }

    /// Returns the current time.
    pub fn now(&self) -> Now {
        self.clock.now(self.stopwatch)
    }

    /// Builds a `Now` from the caller's monotonic time and Unix time.
    pub fn at(&self, now_ms: i64, wall_ms: i64) -> Now {
        Clock::Manual { now_ms, wall_ms }.now(self.stopwatch)
    }

    pub(crate) fn has_other_threads(&self) -> bool {
        self.inboxes.len() > 1
    }

    pub(crate) fn open_session(
        &mut self,
        session_id: SessionId,
        transport: Transport,
        counted: Option<Counted>,
        now_ms: i64,
    ) -> io::Result<()> {
        let interest = Interest::READABLE | Interest::WRITABLE;
        let token = Token(session_id as usize);
        self.registry
            .register(&mut SourceFd(&transport.descriptor()), token, interest)?;
        self.core.open_session_as(session_id);
        let connection = Connection {
            transport,
            counted,
            is_readable: true,
            is_writable: true,
            warming: None,
            is_warm: false,
            is_ready: false,
            last_active_ms: now_ms,
        };
        self.all.insert(session_id, connection);
        self.schedule_slice(session_id);
        Ok(())
    }

    /// Executes the commands in this thread's inbox.
    pub(crate) fn execute(&mut self, now: Now) {
        for (session_id, command) in self.inboxes[self.thread].take() {
            match (command, self.core.session(session_id)) {
                (Command::Open(incoming), _) => self.serve_accepted(session_id, *incoming, now),
                (Command::Release(counted), _) => self.release(session_id, counted),
                (Command::ConfirmNode, _) => self.end_provisional(session_id),
                (Command::Reply(request_id, frame), Some(session)) => {
                    if session.is_pending(request_id) {
                        session.complete(request_id, frame.map(Chunk::Bytes).into_iter().collect());
                        if let Some(connection) = self.all.get_mut(&session_id) {
                            connection.last_active_ms = now.now_ms;
                        }
                        self.schedule_slice(session_id);
                    }
                }
                (Command::Reject(reason), Some(session)) => {
                    session.reject(reason);
                    self.schedule_slice(session_id);
                }
                (Command::Close, Some(_)) => drop(self.remove_connection(session_id)),
                (Command::Evict, Some(_)) => self.evict(session_id),
                (Command::Resume, Some(_)) => self.resume(session_id, now.now_ms),
                (Command::Mute(until_ms), Some(_)) => self.core.mute(session_id, until_ms),
                (Command::CacheResponse(cached_response), Some(session)) => session.cache_response(cached_response),
                (Command::GrantCommits(grant), Some(session)) => session.grant_commits(grant),
                (Command::Verified(request_id, rejected), Some(_)) => {
                    self.core.on_verified(session_id, request_id, &rejected, now);
                    self.schedule_slice(session_id);
                }
                (_, None) => {} // the client has disconnected
            }
        }
    }

    /// Stores the control plane's authorization decisions, and resumes the request that waits for them.
    pub fn permit(&mut self, session_id: SessionId, decided: Vec<(Action, String, bool)>) {
        let now = self.now();
        self.core.permit(session_id, decided, now);
        self.schedule_slice(session_id);
    }

    /// Returns the client's certificate in DER.
    pub fn peer_certificate(&self, session_id: SessionId) -> Option<&[u8]> {
        self.all.get(&session_id)?.transport.peer_certificate()
    }

    /// Records the sockets' readiness events.
    pub(crate) fn record_events(&mut self, events: &Events) {
        for event in events {
            let Token(token) = event.token();
            if token > WAKEUP.0 - 1 - LISTENERS_MAX {
                if let Some(listener) = self.listeners.get_mut((WAKEUP.0 - 1).wrapping_sub(token)) {
                    listener.is_ready = true;
                }
                continue;
            }
            let session_id = token as SessionId;
            let Some(connection) = self.all.get_mut(&session_id) else {
                continue;
            };
            // The next receive or send detects a broken connection.
            let is_broken = event.is_error() || event.is_read_closed() || event.is_write_closed();
            connection.is_readable |= event.is_readable() || is_broken;
            connection.is_writable |= event.is_writable() || is_broken;
            self.schedule_slice(session_id);
        }
    }

    /// Closes connections that have been idle, in their handshake, or sending a request for too long.
    pub(crate) fn on_time(&mut self, now: Now) {
        let idle_ms_max = self.admission.limits.idle_ms_max;
        if !self.has_time_limits() || now.now_ms < self.idle_check_ms {
            return;
        }
        self.idle_check_ms = now.now_ms + IDLE_CHECK_MS;
        self.close_slow_senders(now.now_ms);
        let late = self.all.iter().filter(|(_, connection)| {
            connection.transport.is_handshaking() && now.now_ms - connection.last_active_ms > HANDSHAKE_MS_MAX
        });
        for session_id in late.map(|(session_id, _)| *session_id).collect::<Vec<_>>() {
            self.abort(session_id, "the TLS handshake timed out".to_owned());
            self.end(session_id);
        }
        if idle_ms_max < 0 {
            return;
        }
        let before_ms = now.now_ms - idle_ms_max;
        let quiet = self
            .all
            .iter()
            .filter(|(_, connection)| connection.last_active_ms < before_ms && connection.warming.is_none());
        let quiet: Vec<SessionId> = quiet.map(|(session_id, _)| *session_id).collect();
        for session_id in quiet {
            // A session that is waiting for the broker's response is not idle.
            if self.core.session(session_id).is_some_and(|session| session.is_idle()) {
                self.abort(session_id, "idle".to_owned());
                self.end(session_id);
            }
        }
    }

    fn has_time_limits(&self) -> bool {
        self.admission.limits.idle_ms_max >= 0 || self.handshakes.is_started() || !self.shares.is_empty()
    }

    /// Returns the next timer deadline (monotonic ms).
    pub(crate) fn next_deadline_ms(&self) -> Option<i64> {
        let awaited = self.listeners.iter().filter(|listener| listener.is_ready);
        let accept_from_ms = awaited.map(|listener| listener.accept_from_ms).min();
        let checks = self.has_time_limits() && !self.all.is_empty();
        let deadlines = [
            self.core.next_deadline_ms(),
            accept_from_ms.filter(|&from_ms| from_ms != UNTIL_A_CLOSE && !self.queue.is_full()),
            checks.then_some(self.idle_check_ms),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Schedules a time slice for a connection.
    pub(crate) fn schedule_slice(&mut self, session_id: SessionId) {
        if let Some(connection) = self.all.get_mut(&session_id)
            && !connection.is_ready
        {
            connection.is_ready = true;
            self.ready.push_back(session_id);
        }
    }

    /// Closes a connection and notifies the control plane.
    pub(crate) fn end(&mut self, session_id: SessionId) {
        let reason = self.remove_connection(session_id);
        self.notifications.closed.push((session_id, reason));
    }

    /// Closes a connection. Returns the reason if the broker initiated the close.
    fn remove_connection(&mut self, session_id: SessionId) -> Option<String> {
        if let Some(mut connection) = self.all.remove(&session_id) {
            // Free the connection's slot before the client can notice the close.
            self.release(session_id, connection.counted.take());
            connection.transport.close();
            // A forked process may share the descriptor, so closing alone would not remove it from the poll set.
            let _ = self
                .registry
                .deregister(&mut SourceFd(&connection.transport.descriptor()));
        }
        let reason = self.core.close_session(session_id);
        self.account(session_id, self.now().now_ms);
        reason
    }

    /// Stops reading from all connections, at shutdown. Returns whether responses for accepted records are still
    /// pending.
    ///
    /// The caller should wait for those responses. A producer that gets none retries, and after a restart the broker
    /// can deduplicate only each producer's last batch.
    pub fn stop_receiving(&mut self) -> bool {
        self.is_input_stopped = true;
        self.listeners.clear();
        !self.ready.is_empty() || self.core.has_pending_acknowledgements()
    }

    /// Closes all connections.
    pub(crate) fn end_all(&mut self) {
        self.listeners.clear();
        for session_id in self.all.keys().copied().collect::<Vec<_>>() {
            self.remove_connection(session_id);
        }
        // It may have accepted sockets.
        drop(self.inboxes[self.thread].take());
    }

    /// Publishes the collected notifications to the control plane. Call this before releasing the lock.
    pub(crate) fn publish(&mut self) {
        let mut notifications = std::mem::take(&mut self.notifications);
        notifications.unverified.extend(self.core.take_unverified());
        self.queue.add(notifications, &mut self.core);
    }
}
