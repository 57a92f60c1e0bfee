//! Sockets that clients connect to.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use ottla_plane::session::admission::Admission;
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use rustls::ServerConfig;

/// File descriptors that connections leave to logs, but at most half of what the process may have.
const DESCRIPTORS_RESERVED: u64 = 512;

/// One of them.
#[derive(Debug)]
pub struct Listener {
    pub socket: TcpListener,
    /// As the broker's configuration names it.
    pub name: Arc<str>,
    /// How far its clients are let in before the control plane knows them.
    pub admission: Admission,
    /// What they are to speak TLS with; None: they do not.
    pub tls: Option<Arc<ServerConfig>>,
    /// Somebody may wait to be accepted.
    pub is_ready: bool,
}

/// What became of an attempt to accept.
#[derive(Debug)]
pub enum Accepted {
    /// Somebody is there; the socket does not block.
    Connection(TcpStream, SocketAddr),
    /// Nobody waits.
    Nobody,
    /// The system has no room, or the connection died before it was taken.
    Failed(io::Error),
}

impl Listener {
    /// Accept one connection.
    pub fn accept(&self) -> Accepted {
        loop {
            match self.socket.accept() {
                Ok((socket, peer)) => {
                    return match prepare(&socket) {
                        Ok(()) => Accepted::Connection(socket, SocketAddr::new(peer.ip().to_canonical(), peer.port())),
                        Err(error) => Accepted::Failed(error),
                    };
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Accepted::Nobody,
                // It died before it was taken, or a rule of the firewall forbids it.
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
    // Either fails only where the client has left already.
    let _ = socket.set_nodelay(true);
    // For a peer that lost power while it waited.
    let _ = rustix::net::sockopt::set_socket_keepalive(socket, true);
    Ok(())
}

/// Whether connections may take no more descriptors, `newest` being the lowest that was free.
pub fn is_out_of_descriptors(newest: i32) -> bool {
    let Some(limit) = getrlimit(Resource::Nofile).current else {
        return false;
    };
    newest as u64 >= limit - DESCRIPTORS_RESERVED.min(limit / 2)
}
