//! Accepting connections within the broker's limits. The first I/O thread does that, and distributes them round-robin.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::Arc;

use mio::unix::SourceFd;
use mio::{Interest, Token};
use ottla_plane::data_plane::{Now, SessionId};
use ottla_plane::session::admission::Admission as LetIn;
use rustls::ServerConfig;

use crate::admission::{Admission, Capacity, Limits};
use crate::connections::{Connections, WAKEUP};
use crate::inbox::{self, Command, thread_of};
use crate::listener::{Accepted, Listener, is_out_of_descriptors};
use crate::queue::{Opened, RejectedConnection};
use crate::tls::Tls;
use crate::transport::Transport;

pub const LISTENERS_MAX: usize = 1000;

/// Maximum number of connections accepted in one time slice.
const ACCEPTS_PER_SLICE: usize = 64;
/// How long accepting pauses after an OS error.
const ACCEPT_BACKOFF_MS: i64 = 100;
pub const UNTIL_A_CLOSE: i64 = i64::MAX;

/// The limits that a connection counts toward.
#[derive(Debug, Clone, Copy)]
pub struct Counted {
    peer: IpAddr,
    /// The index of the listener that accepted it.
    listener: usize,
}

/// An accepted connection that no thread serves yet.
#[derive(Debug)]
pub struct Incoming {
    transport: Transport,
    counted: Option<Counted>,
    admission: LetIn,
    opened: Opened,
}

impl Connections {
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

    /// Updates the connection limits. Call it for every thread, because each closes its own idle connections.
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

    /// Replaces a listener's TLS configuration. Existing connections keep the old one.
    pub fn set_tls(&mut self, name: &str, tls: &Arc<ServerConfig>) {
        for listener in self.listeners.iter_mut().filter(|listener| &*listener.name == name) {
            listener.tls = Some(Arc::clone(tls));
        }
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
                            self.reject(None, error.to_string());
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
        if self.has_other_threads() {
            // This client may have seen another thread close its previous connection.
            self.execute(now);
        }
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
            return self.reject(Some(peer.ip()), limit.to_owned());
        }
        let counted = exceeded.is_none().then_some(Counted {
            peer: peer.ip(),
            listener,
        });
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
        let session_id = self.next_session_id();
        let transport = match transport {
            Ok(transport) => transport,
            Err(error) => {
                self.release(session_id, counted);
                return self.reject(Some(peer.ip()), error.to_string());
            }
        };
        if counted.is_none() {
            self.queue.add_provisional(session_id);
            match self.provisional.add(session_id, now.now_ms) {
                Some(oldest) if self.serves(oldest) => self.evict(oldest),
                Some(oldest) => inbox::send(&self.inboxes, oldest, Command::Evict),
                None => {}
            }
        }
        let incoming = Incoming {
            transport,
            counted,
            admission,
            opened: Opened {
                session_id,
                listener: name,
                peer,
                local: SocketAddr::new(local.ip().to_canonical(), local.port()),
            },
        };
        if self.serves(session_id) {
            self.serve_accepted(session_id, incoming, now);
        } else {
            inbox::send(&self.inboxes, session_id, Command::Open(Box::new(incoming)));
        }
    }

    pub(crate) fn next_session_id(&mut self) -> SessionId {
        self.last_session_id += 1;
        self.last_session_id
    }

    fn serves(&self, session_id: SessionId) -> bool {
        thread_of(session_id, self.inboxes.len()) == self.thread
    }

    /// Starts serving a connection on this thread.
    pub(crate) fn serve_accepted(&mut self, session_id: SessionId, incoming: Incoming, now: Now) {
        match self.open_session(session_id, incoming.transport, incoming.counted, now.now_ms) {
            Ok(()) => {
                self.core.admit(session_id, incoming.admission);
                self.notifications.opened.push(incoming.opened);
            }
            Err(error) => {
                self.release(session_id, incoming.counted);
                self.reject(Some(incoming.opened.peer.ip()), error.to_string());
            }
        }
    }

    /// Closes a provisional connection of this thread.
    pub(crate) fn evict(&mut self, session_id: SessionId) {
        self.abort(session_id, "the broker is at a connection limit".to_owned());
        self.end(session_id);
    }

    /// Stops counting a connection toward the limits, or as a provisional one.
    pub(crate) fn release(&mut self, session_id: SessionId, counted: Option<Counted>) {
        if self.thread != 0 {
            return inbox::send(&self.inboxes, session_id, Command::Release(counted));
        }
        let Some(Counted { peer, listener }) = counted else {
            return self.end_provisional(session_id);
        };
        self.admission.release(peer);
        if let Some(listener) = self.listeners.get_mut(listener) {
            listener.quota.release(peer);
        }
        self.resume_accepting(|from_ms| from_ms == UNTIL_A_CLOSE);
    }

    pub(crate) fn end_provisional(&mut self, session_id: SessionId) {
        if self.provisional.remove(session_id) {
            self.resume_accepting(|_| true);
        }
    }

    fn reject(&mut self, peer: Option<IpAddr>, reason: String) {
        self.notifications.rejected.push(RejectedConnection { peer, reason });
    }
}
