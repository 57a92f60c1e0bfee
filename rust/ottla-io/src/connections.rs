//! A broker's connections and data plane: the state that the I/O thread's lock protects.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use mio::unix::SourceFd;
use mio::{Events, Interest, Registry, Token};
use ottla_plane::data_plane::permissions::Action;
use ottla_plane::data_plane::{DataPlane, Now, SessionId};
use ottla_plane::session::admission::Admission as LetIn;
use ottla_plane::session::output::Chunk;
use rustls::ServerConfig;

use crate::admission::{Admission, Capacity, Limits, Provisional};
use crate::clock::Clock;
use crate::handshakes::Handshakes;
use crate::inbox::Command;
use crate::listener::{Accepted, Listener, is_out_of_descriptors};
use crate::prefetch::Prefetcher;
use crate::queue::{Notifications, Opened, Queue, RejectedConnection};
use crate::tls::Tls;
use crate::transport::Transport;

/// The poll token that wakes the I/O thread. Connection tokens count up from 1, and listener tokens count down from
/// just below this value.
pub const WAKEUP: Token = Token(usize::MAX);
const LISTENERS_MAX: usize = 1000;

/// Maximum number of connections accepted in one time slice.
const ACCEPTS_PER_SLICE: usize = 64;
/// How long accepting pauses after an OS error.
const ACCEPT_BACKOFF_MS: i64 = 100;
const UNTIL_A_CLOSE: i64 = i64::MAX;
/// The interval between checks for idle connections.
const IDLE_CHECK_MS: i64 = 1000;
/// How long a client may take for its TLS handshake.
const HANDSHAKE_MS_MAX: i64 = 30_000;

/// The socket and I/O state of a connection. Its protocol state is in the data plane's session.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools)] // the flags are independent
pub struct Connection {
    pub transport: Transport,
    /// The client's address, if the connection counts toward the limits.
    pub peer: Option<IpAddr>,
    /// The name of the listener that accepted it.
    pub listener: Option<Arc<str>>,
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

/// Connections, listeners and the data plane.
#[derive(Debug)]
pub struct Connections {
    /// Sessions and partitions.
    pub core: DataPlane,
    pub(crate) all: HashMap<SessionId, Connection>,
    listeners: Vec<Listener>,
    admission: Admission,
    provisional: Provisional,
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
        waker: Arc<dyn Fn() + Send + Sync>,
        queue: Arc<Queue>,
    ) -> Self {
        Self {
            core,
            all: HashMap::new(),
            listeners: Vec::new(),
            admission: Admission::default(),
            provisional: Provisional::default(),
            registry,
            receive_scratch: BytesMut::new(),
            last_received: None,
            send_scratch: Vec::new(),
            prefetcher: Prefetcher::new(Arc::clone(&waker)),
            handshakes: Handshakes::new(waker),
            clock: Clock::Manual { now_ms: 0, wall_ms: 0 },
            stopwatch: Instant::now(),
            ready: VecDeque::new(),
            held_back: Vec::new(),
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

    /// Accepts connections on a socket, over TLS if a configuration is given.
    ///
    /// # Errors
    /// An OS error, or there are more than a thousand listeners.
    pub fn listen(
        &mut self,
        socket: TcpListener,
        name: Arc<str>,
        admission: LetIn,
        tls: Option<Arc<ServerConfig>>,
    ) -> io::Result<()> {
        if self.listeners.len() == LISTENERS_MAX {
            return Err(io::Error::other("too many listeners"));
        }
        if tls.is_some() {
            self.handshakes.start()?;
        }
        socket.set_nonblocking(true)?;
        let token = Token(WAKEUP.0 - 1 - self.listeners.len());
        let descriptor = std::os::fd::AsRawFd::as_raw_fd(&socket);
        self.registry
            .register(&mut SourceFd(&descriptor), token, Interest::READABLE)?;
        let mut quota = Admission::default();
        quota.limits = self.admission.limits.of_listener(&name);
        self.listeners.push(Listener {
            quota,
            accept_from_ms: i64::MIN,
            socket,
            name,
            admission,
            tls,
            is_ready: true,
        });
        Ok(())
    }

    /// Updates the connection limits.
    pub fn set_limits(&mut self, limits: Limits) {
        for listener in &mut self.listeners {
            listener.quota.limits = limits.of_listener(&listener.name);
        }
        self.admission.limits = limits;
        self.resume_accepting(|_| true);
    }

    /// Unpauses each listener for whose `accept_from_ms` the predicate `ends` returns true.
    fn resume_accepting(&mut self, ends: impl Fn(i64) -> bool) {
        for listener in self.listeners.iter_mut().filter(|it| ends(it.accept_from_ms)) {
            listener.accept_from_ms = i64::MIN;
        }
    }

    /// Serves a connected stream socket.
    ///
    /// # Errors
    /// An OS error.
    pub fn open(&mut self, socket: OwnedFd) -> io::Result<SessionId> {
        rustix::io::ioctl_fionbio(&socket, true)?;
        let now_ms = self.now().now_ms;
        self.open_session(Transport::Plain(socket), now_ms)
    }

    fn open_session(&mut self, transport: Transport, now_ms: i64) -> io::Result<SessionId> {
        let session_id = self.core.open_session();
        let interest = Interest::READABLE | Interest::WRITABLE;
        let token = Token(session_id as usize);
        if let Err(error) = self
            .registry
            .register(&mut SourceFd(&transport.descriptor()), token, interest)
        {
            self.core.close_session(session_id);
            return Err(error);
        }
        let connection = Connection {
            transport,
            peer: None,
            listener: None,
            is_readable: true,
            is_writable: true,
            warming: None,
            is_warm: false,
            is_ready: false,
            last_active_ms: now_ms,
        };
        self.all.insert(session_id, connection);
        self.schedule_slice(session_id);
        Ok(session_id)
    }

    /// Accepts pending connections within the limits.
    pub(crate) fn accept(&mut self, now: Now) {
        if self.is_input_stopped || self.queue.is_full() {
            return;
        }
        for index in 0..self.listeners.len() {
            for _ in 0..ACCEPTS_PER_SLICE {
                let listener = &mut self.listeners[index];
                if !listener.is_ready || now.now_ms < listener.accept_from_ms {
                    break;
                }
                let regular = self
                    .admission
                    .capacity(now.now_ms)
                    .max(listener.quota.capacity(now.now_ms));
                let is_for_nodes = self.admission.limits.node_listener.as_deref() == Some(&*listener.name);
                let reserved = if is_for_nodes {
                    self.provisional.capacity(now.now_ms)
                } else {
                    Capacity::Full
                };
                match regular.min(reserved) {
                    Capacity::At(from_ms) => listener.accept_from_ms = from_ms,
                    Capacity::Full => listener.accept_from_ms = UNTIL_A_CLOSE,
                    Capacity::Now => match listener.accept() {
                        Accepted::Connection(socket, peer) => {
                            self.admit(index, socket, peer, (regular, reserved), now);
                        }
                        Accepted::WouldBlock => listener.is_ready = false,
                        Accepted::Failed(error) => {
                            listener.accept_from_ms = now.now_ms + ACCEPT_BACKOFF_MS;
                            self.refuse(None, error.to_string());
                        }
                    },
                }
            }
        }
    }

    /// Serves an accepted socket: as a regular connection if the limits allow that, or else as a provisional one.
    fn admit(
        &mut self,
        listener: usize,
        socket: std::net::TcpStream,
        peer: SocketAddr,
        (regular, reserved): (Capacity, Capacity),
        now: Now,
    ) {
        use std::os::fd::AsRawFd;

        // A socket without an address is already closed.
        let Ok(local) = socket.local_addr() else { return };
        let exceeded = if is_out_of_descriptors(socket.as_raw_fd(), false) {
            Some("open files")
        } else if regular != Capacity::Now {
            Some("max.connections")
        } else if !self.admission.take(peer.ip()) {
            Some("max.connections.per.ip")
        } else {
            self.listeners[listener].quota.take(peer.ip());
            None
        };
        if let Some(limit) = exceeded
            && (reserved != Capacity::Now || is_out_of_descriptors(socket.as_raw_fd(), true))
        {
            return self.refuse(Some(peer.ip()), limit.to_owned());
        }
        let counted = exceeded.is_none().then_some(peer.ip());
        let Listener {
            name, admission, tls, ..
        } = &self.listeners[listener];
        let (name, admission) = (Arc::clone(name), *admission);
        // The control plane must see the first request of a provisional connection, even a Fetch.
        let is_unchecked = counted.is_none() && admission == LetIn::Everything;
        let admission = if is_unchecked { LetIn::Unidentified } else { admission };
        let transport = match tls {
            None => Ok(Transport::Plain(socket.into())),
            Some(tls) => Tls::new(Arc::clone(tls)).map(|tls| Transport::Tls(Arc::new(socket.into()), Box::new(tls))),
        };
        let opened = transport.and_then(|transport| self.open_session(transport, now.now_ms));
        let session_id = match opened {
            Ok(session_id) => session_id,
            Err(error) => {
                self.release(counted, &name);
                return self.refuse(Some(peer.ip()), error.to_string());
            }
        };
        if let Some(connection) = self.all.get_mut(&session_id) {
            connection.peer = counted;
            connection.listener = Some(Arc::clone(&name));
        }
        self.core.admit(session_id, admission);
        self.notifications.opened.push(Opened {
            session_id,
            listener: name,
            peer,
            local: SocketAddr::new(local.ip().to_canonical(), local.port()),
        });
        if counted.is_none() {
            self.queue.add_provisional(session_id);
            if let Some(oldest) = self.provisional.add(session_id, now.now_ms) {
                self.abort(oldest, "the broker is at a connection limit".to_owned());
                self.end(oldest);
            }
        }
    }

    /// Stops counting a connection toward the broker's and the listener's limits, if it was counted.
    fn release(&mut self, counted: Option<IpAddr>, listener: &str) {
        let Some(ip) = counted else { return };
        self.admission.release(ip);
        if let Some(listener) = self.listeners.iter_mut().find(|it| &*it.name == listener) {
            listener.quota.release(ip);
        }
        self.resume_accepting(|from_ms| from_ms == UNTIL_A_CLOSE);
    }

    fn end_provisional(&mut self, session_id: SessionId) {
        if self.provisional.remove(session_id) {
            self.resume_accepting(|_| true);
        }
    }

    fn refuse(&mut self, peer: Option<IpAddr>, reason: String) {
        self.notifications.refused.push(RejectedConnection { peer, reason });
    }

    /// Executes commands from the control plane.
    pub(crate) fn execute(&mut self, commands: Vec<(SessionId, Command)>, now: Now) {
        for (session_id, command) in commands {
            let Some(session) = self.core.session(session_id) else {
                continue; // the client has disconnected
            };
            match command {
                Command::Reply(request_id, frame) if session.is_pending(request_id) => {
                    session.complete(request_id, frame.map(Chunk::Bytes).into_iter().collect());
                    if let Some(connection) = self.all.get_mut(&session_id) {
                        connection.last_active_ms = now.now_ms;
                    }
                }
                Command::Reply(..) => continue,
                Command::Reject(reason) => session.refuse(reason),
                Command::Close => {
                    self.forget(session_id);
                    continue;
                }
                Command::ConfirmNode => {
                    self.end_provisional(session_id);
                    continue;
                }
                Command::Mute(until_ms) => {
                    self.core.mute(session_id, until_ms);
                    continue;
                }
                Command::CacheResponse(cached_response) => {
                    session.cache_response(cached_response);
                    continue;
                }
                Command::Verified(request_id, refused) => {
                    self.core.on_verified(session_id, request_id, &refused, now);
                }
            }
            self.schedule_slice(session_id);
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

    /// Replaces a listener's TLS configuration. Existing connections keep the old one.
    pub fn set_tls(&mut self, name: &str, tls: &Arc<ServerConfig>) {
        for listener in self.listeners.iter_mut().filter(|listener| &*listener.name == name) {
            listener.tls = Some(Arc::clone(tls));
        }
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

    /// Closes connections that have been idle, or in their handshake, for too long.
    pub(crate) fn on_time(&mut self, now: Now) {
        let idle_ms_max = self.admission.limits.idle_ms_max;
        if !self.has_time_limits() || now.now_ms < self.idle_check_ms {
            return;
        }
        self.idle_check_ms = now.now_ms + IDLE_CHECK_MS;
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
        self.admission.limits.idle_ms_max >= 0 || self.handshakes.is_started()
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
        let reason = self.forget(session_id);
        self.notifications.closed.push((session_id, reason));
    }

    /// Closes a connection. Returns the reason if the broker initiated the close.
    fn forget(&mut self, session_id: SessionId) -> Option<String> {
        if let Some(mut connection) = self.all.remove(&session_id) {
            connection.transport.close();
            // A forked process may share the descriptor, so closing alone would not remove it from the poll set.
            let _ = self
                .registry
                .deregister(&mut SourceFd(&connection.transport.descriptor()));
            self.release(connection.peer, connection.listener.as_deref().unwrap_or_default());
            self.end_provisional(session_id);
        }
        self.core.close_session(session_id)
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
            self.forget(session_id);
        }
    }

    /// Publishes the collected notifications to the control plane. Call this before releasing the lock.
    pub(crate) fn publish(&mut self) {
        let mut notifications = std::mem::take(&mut self.notifications);
        notifications.moved.extend(self.core.take_moved());
        notifications.unverified.extend(self.core.take_unverified());
        self.queue.add(notifications);
    }
}
