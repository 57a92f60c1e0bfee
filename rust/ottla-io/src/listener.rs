//! Sockets that clients connect to.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use ottla_plane::session::admission::Admission;
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use rustls::ServerConfig;

use crate::admission::Admission as Quota;

/// The number of file descriptors that clients may not use, capped at half of the process's limit. They are reserved
/// for log files, and connections from other nodes may use half of them.
const DESCRIPTORS_RESERVED: u64 = 512;

/// A listening socket.
#[derive(Debug)]
pub struct Listener {
    pub socket: TcpListener,
    /// The listener name from the broker's configuration.
    pub name: Arc<str>,
    /// The access that new connections have until the control plane authenticates them.
    pub admission: Admission,
    /// The TLS configuration, or `None` for plaintext.
    pub tls: Option<Arc<ServerConfig>>,
    /// Connections may be waiting to be accepted.
    pub is_ready: bool,
    /// This listener's own connection limits, and its current connection counts.
    pub quota: Quota,
    /// No connection is accepted before this time (monotonic ms).
    pub accept_from_ms: i64,
}

/// The result of an attempt to accept.
#[derive(Debug)]
pub enum Accepted {
    /// A new connection. The socket is non-blocking.
    Connection(TcpStream, SocketAddr),
    /// No connection is pending.
    WouldBlock,
    /// The OS is out of resources, or the connection failed before it was accepted.
    Failed(io::Error),
}

impl Listener {
    /// Accepts one connection.
    pub fn accept(&self) -> Accepted {
        loop {
            match self.socket.accept() {
                Ok((socket, peer)) => {
                    return match prepare(&socket) {
                        Ok(()) => Accepted::Connection(socket, SocketAddr::new(peer.ip().to_canonical(), peer.port())),
                        Err(error) => Accepted::Failed(error),
                    };
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Accepted::WouldBlock,
                // The connection was aborted before it was accepted, or a firewall rule forbids it.
                Err(error) if is_gone(&error) => {}
                Err(error) => return Accepted::Failed(error),
            }
        }
    }
}

fn is_gone(error: &io::Error) -> bool {
    let gone = [
        Errno::INTR,
        Errno::CONNABORTED,
        Errno::PROTO,
        Errno::PERM,
        Errno::TIMEDOUT,
    ];
    gone.iter()
        .any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

fn prepare(socket: &TcpStream) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    // Both calls fail only if the client has already disconnected.
    let _ = socket.set_nodelay(true);
    // Detects a peer that lost power while idle.
    let _ = rustix::net::sockopt::set_socket_keepalive(socket, true);
    Ok(())
}

/// Returns whether a new connection's descriptor, `newest`, is within the range reserved for logs. The OS assigns the
/// lowest free descriptor, so all lower ones are in use.
pub fn is_out_of_descriptors(newest: i32, is_for_nodes: bool) -> bool {
    let Some(limit) = getrlimit(Resource::Nofile).current else {
        return false;
    };
    let reserved = DESCRIPTORS_RESERVED.min(limit / 2);
    newest as u64 >= limit - if is_for_nodes { reserved / 2 } else { reserved }
}
