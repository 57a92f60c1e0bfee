//! A follower's connection to a leader. The socket is blocking, because each connection has a dedicated thread.

use std::io::{self, BufRead, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use bytes::BytesMut;

use crate::tls_config::is_unsupported_version;

/// The connect timeout. `ReplicaFetchers::close` may block for this long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum size of a socket read.
const READ_BYTES: usize = 64 << 10;
/// Maximum size of a response frame.
const FRAME_BYTES_MAX: usize = 1 << 30;

/// A connection that is ready for requests.
#[derive(Debug)]
pub struct Link {
    socket: TcpStream,
    tls: Option<rustls::Connection>,
    encrypted: Vec<u8>,
    received: BytesMut,
    expires: Option<Instant>,
}

impl Link {
    /// Wraps a connection whose TLS handshake and SASL login are complete. The fetcher reconnects after `lifetime`.
    pub fn new(socket: TcpStream, tls: Option<rustls::Connection>, lifetime: Option<Duration>) -> Self {
        Self {
            socket,
            encrypted: vec![0; if tls.is_some() { READ_BYTES } else { 0 }],
            tls,
            received: BytesMut::new(),
            expires: lifetime.and_then(|lifetime| Instant::now().checked_add(lifetime)),
        }
    }

    /// Connects without TLS.
    pub(crate) fn connect((host, port): &(String, u16), timeout: Duration) -> io::Result<Self> {
        let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name did not resolve to an address");
        for address in (host.as_str(), *port).to_socket_addrs()? {
            match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT.min(timeout)) {
                Ok(socket) => return Self::new(socket, None, None).blocking(timeout),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Switches the socket to blocking mode, with `timeout` as its write timeout.
    pub(crate) fn blocking(self, timeout: Duration) -> io::Result<Self> {
        self.socket.set_nonblocking(false)?;
        self.socket.set_nodelay(true)?;
        self.socket.set_write_timeout(Some(timeout))?;
        Ok(self)
    }

    pub(crate) fn is_expired(&self) -> bool {
        self.expires.is_some_and(|expires| expires <= Instant::now())
    }

    pub(crate) fn send(&mut self, request: &[u8]) -> io::Result<()> {
        match &mut self.tls {
            None => self.socket.write_all(request),
            Some(tls) => self.socket.write_all(&encrypt(tls, request)?),
        }
    }

    /// Reads from the socket once, and returns the response frames that are now complete.
    pub(crate) fn receive(&mut self) -> io::Result<Vec<BytesMut>> {
        let start = self.received.len();
        let wanted = frame_size(&self.received)?.map_or(0, |size| (4 + size).saturating_sub(start));
        let read = if let Some(tls) = &mut self.tls {
            let read = self.socket.read(&mut self.encrypted)?;
            self.received.reserve(wanted);
            decrypt(tls, &self.encrypted[..read], &mut self.received)?;
            read
        } else {
            // Zero only as many bytes as one read is likely to fill, because a large frame takes many reads.
            self.received.reserve(wanted + READ_BYTES / 4);
            let capacity = wanted.clamp(READ_BYTES / 4, 4 * READ_BYTES);
            self.received.resize(start + capacity, 0);
            let read = self.socket.read(&mut self.received[start..]);
            self.received.truncate(start + *read.as_ref().unwrap_or(&0));
            read?
        };
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut frames = Vec::new();
        while let Some(size) = frame_size(&self.received)?.filter(|size| self.received.len() >= 4 + size) {
            let mut frame = self.received.split_to(4 + size);
            frames.push(frame.split_off(4));
        }
        Ok(frames)
    }
}

impl AsFd for Link {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

fn frame_size(received: &[u8]) -> io::Result<Option<usize>> {
    let Some(size) = received.first_chunk::<4>() else {
        return Ok(None);
    };
    let size = usize::try_from(i32::from_be_bytes(*size)).ok();
    size.filter(|size| *size <= FRAME_BYTES_MAX)
        .map(Some)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the leader's response has an invalid size"))
}

/// Returns the bytes to send: any pending handshake messages and alerts, followed by `plain` in encrypted form.
pub fn encrypt(tls: &mut rustls::Connection, plain: &[u8]) -> io::Result<Vec<u8>> {
    if !plain.is_empty() {
        tls.set_buffer_limit(None);
        tls.writer().write_all(plain)?;
    }
    let mut encrypted = Vec::new();
    while tls.wants_write() {
        tls.write_tls(&mut encrypted)?;
    }
    Ok(encrypted)
}

/// Processes received bytes, and appends the plaintext in them to `plain`.
pub fn decrypt(tls: &mut rustls::Connection, mut encrypted: &[u8], plain: &mut BytesMut) -> io::Result<()> {
    // After the peer's close_notify, rustls reads nothing more.
    while !encrypted.is_empty() && tls.read_tls(&mut encrypted)? > 0 {
        let state = tls.process_new_packets().map_err(|error| failure(&error))?;
        move_plain_text(&mut tls.reader(), state.plaintext_bytes_to_read(), plain)?;
    }
    Ok(())
}

/// Appends exactly `bytes` from `reader` to `plain`.
pub(crate) fn move_plain_text(reader: &mut impl BufRead, mut bytes: usize, plain: &mut BytesMut) -> io::Result<()> {
    while bytes > 0 {
        let chunk = reader.fill_buf()?;
        let moved = chunk.len().min(bytes);
        if moved == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        plain.extend_from_slice(&chunk[..moved]);
        reader.consume(moved);
        bytes -= moved;
    }
    Ok(())
}

pub(crate) fn failure(error: &rustls::Error) -> io::Error {
    let text = if is_unsupported_version(error) {
        "TLS: the peer's certificate is X.509 version 1, which Ottla cannot verify: issue it again as version 3, for \
         example with a subjectAltName in the -extfile of `openssl x509 -req`"
            .to_owned()
    } else {
        format!("TLS: {error}")
    };
    io::Error::new(io::ErrorKind::InvalidData, text)
}
