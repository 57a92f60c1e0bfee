//! TLS for accepted connections: decrypts input into the session's buffers, and encrypts the session's output.

use std::io::{self, IoSlice, Write};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use bytes::BytesMut;
use ottla_plane::partition::FileSlice;
use ottla_plane::session::output::{Chunk, Output};
use rustix::buffer::spare_capacity;
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags, recv, sendmsg};
use rustls::{ServerConfig, ServerConnection};

use crate::link::{failure, move_plain_text};
use crate::transfer::{Received, SEND_BYTES_MAX, Sent};

/// Maximum bytes that one system call receives or sends.
const PIECE_BYTES: usize = 128 * 1024;
/// Maximum bytes that a handshake receives in one time slice.
const HANDSHAKE_PIECE_BYTES: usize = 8 * 1024;
/// The read-ahead size for a range that is not in the page cache.
const AHEAD_BYTES: usize = 1024 * 1024;

/// The TLS state of one accepted connection.
#[derive(Debug)]
pub struct Tls {
    connection: ServerConnection,
    /// Encrypted bytes read from the socket. Without this buffer, rustls would read only 4 KiB per call. An idle
    /// connection releases the buffer.
    encrypted: Vec<u8>,
    /// The number of bytes of `encrypted` that rustls has consumed.
    taken: usize,
    /// The last attempt to receive found the socket empty.
    is_drained: bool,
    /// The number of decrypted bytes not yet read.
    unread: usize,
    /// The peer has closed its side of the connection.
    is_over: bool,
}

/// A non-blocking socket.
struct Raw<'a>(&'a OwnedFd);

impl Write for Raw<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, buffers: &[IoSlice<'_>]) -> io::Result<usize> {
        #[cfg(target_os = "linux")]
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        #[cfg(not(target_os = "linux"))]
        let flags = SendFlags::DONTWAIT;
        Ok(sendmsg(self.0, buffers, &mut SendAncillaryBuffer::default(), flags)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns whether the operation would block.
fn is_busy(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

impl Tls {
    pub fn new(config: Arc<ServerConfig>) -> io::Result<Self> {
        let mut connection = ServerConnection::new(config).map_err(io::Error::other)?;
        connection.set_buffer_limit(None); // `send` limits the buffered bytes itself
        Ok(Self {
            connection,
            encrypted: Vec::new(),
            taken: 0,
            is_drained: false,
            unread: 0,
            is_over: false,
        })
    }

    /// Returns whether encrypted bytes are waiting to be sent.
    pub fn has_unsent(&self) -> bool {
        self.connection.wants_write()
    }

    /// Returns the peer's leaf certificate in DER, once the handshake is complete.
    pub fn peer_certificate(&self) -> Option<&[u8]> {
        let chain = self.connection.peer_certificates()?;
        chain.first().map(|certificate| &**certificate)
    }

    /// Returns whether the handshake is incomplete and the peer is still connected.
    pub fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking() && !self.is_over
    }

    /// Returns whether nothing more can be received until the socket becomes readable.
    pub fn is_drained(&self) -> bool {
        self.is_drained
    }

    /// Advances the handshake without waiting for the peer. CPU-intensive: it creates and verifies signatures.
    pub fn continue_handshake(&mut self, socket: &OwnedFd) -> io::Result<()> {
        self.flush(socket)?;
        for _ in 0..4 {
            if !self.is_handshaking() || !self.decrypt_some(socket, HANDSHAKE_PIECE_BYTES)? {
                break;
            }
        }
        // A peer that disconnects without sending anything is probably a health check, so do not report a failure.
        if self.is_over && self.connection.is_handshaking() && self.connection.protocol_version().is_some() {
            return Err(io::Error::other("the peer disconnected during the handshake"));
        }
        Ok(())
    }

    /// Feeds more input to rustls. Returns false if none is available.
    fn decrypt_some(&mut self, socket: &OwnedFd, piece_bytes: usize) -> io::Result<bool> {
        if self.taken == self.encrypted.len() {
            self.taken = 0;
            self.encrypted.clear();
            self.encrypted.reserve(piece_bytes);
            let received = retry_on_intr(|| recv(socket, spare_capacity(&mut self.encrypted), RecvFlags::DONTWAIT));
            self.is_drained = received == Err(Errno::AGAIN);
            if self.is_drained {
                self.encrypted = Vec::new();
                return Ok(false);
            }
            received?;
        }
        match self.connection.read_tls(&mut &self.encrypted[self.taken..])? {
            0 => self.is_over = true,
            taken => {
                self.taken += taken;
                self.read_socket(socket)?;
            }
        }
        Ok(true)
    }

    /// See `Transport::receive`.
    pub fn receive(&mut self, socket: &OwnedFd, buffer: &mut BytesMut, bytes_max: usize) -> io::Result<Received> {
        let bytes_max = bytes_max.min(buffer.capacity() - buffer.len());
        let mut received = 0;
        while received < bytes_max {
            if self.unread > 0 {
                let read = self.unread.min(bytes_max - received);
                move_plain_text(&mut self.connection.reader(), read, buffer)?;
                self.unread -= read;
                received += read;
                continue;
            }
            if self.is_over {
                break;
            }
            if !self.decrypt_some(socket, PIECE_BYTES)? {
                if received == 0 {
                    return Ok(Received::WouldBlock);
                }
                break;
            }
        }
        Ok(match received {
            0 => Received::EndOfInput,
            _ => Received::Bytes(received),
        })
    }

    fn read_socket(&mut self, socket: &OwnedFd) -> io::Result<()> {
        match self.connection.process_new_packets() {
            Ok(state) => {
                self.unread = state.plaintext_bytes_to_read();
                self.is_over = state.peer_has_closed();
                self.flush(socket)?;
                Ok(())
            }
            Err(error) => {
                // Send the TLS alert to the peer, if that is still possible.
                let _ = self.flush(socket);
                Err(failure(&error))
            }
        }
    }

    /// Sends the encrypted bytes. Returns false if the socket's send buffer is full.
    fn flush(&mut self, socket: &OwnedFd) -> io::Result<bool> {
        while self.connection.wants_write() {
            match self.connection.write_tls(&mut Raw(socket)) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if is_busy(&error) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// See `Transport::send`.
    pub fn send(
        &mut self,
        socket: &OwnedFd,
        output: &mut Output,
        mut is_warm: bool,
        scratch: &mut Vec<u8>,
    ) -> io::Result<Sent> {
        let (mut stopped, before_bytes) = (None, output.left_bytes());
        loop {
            if !self.flush(socket)? {
                return Ok(Sent::WouldBlock);
            }
            if let Some(stopped) = stopped {
                return Ok(stopped);
            }
            if before_bytes - output.left_bytes() >= SEND_BYTES_MAX && !output.is_empty() {
                return Ok(Sent::Paused);
            }
            stopped = self.encrypt_piece(output, std::mem::take(&mut is_warm), scratch)?;
        }
    }

    /// Encrypts up to `PIECE_BYTES` of the output. Returns why sending must stop after that, or `None` if it can
    /// continue.
    fn encrypt_piece(
        &mut self,
        output: &mut Output,
        mut is_warm: bool,
        scratch: &mut Vec<u8>,
    ) -> io::Result<Option<Sent>> {
        let mut capacity = PIECE_BYTES;
        while capacity > 0 {
            let Some((first, sent)) = output.pending().next() else {
                return Ok(Some(Sent::All));
            };
            let written = match first {
                Chunk::Bytes(bytes) => self
                    .connection
                    .writer()
                    .write(&bytes[sent..bytes.len().min(sent + capacity)])?,
                Chunk::File(slice) => {
                    let position = slice.position + sent as u64;
                    scratch.resize(PIECE_BYTES, 0);
                    let scratch = &mut scratch[..(slice.len - sent).min(capacity)];
                    if is_warm {
                        slice.file.read_exact_at(scratch, position)?;
                    } else if slice.file.read_cached_at(scratch, position)? != Some(scratch.len()) {
                        return Ok(Some(Sent::Cold(FileSlice {
                            file: slice.file.clone(),
                            position,
                            len: (slice.len - sent).min(AHEAD_BYTES),
                            readers: slice.readers.clone(),
                        })));
                    }
                    self.connection.writer().write(scratch)?
                }
            };
            is_warm = false;
            output.sent(written);
            capacity -= written;
        }
        Ok(None)
    }

    /// Sends `close_notify` to the peer.
    pub fn close(&mut self, socket: &OwnedFd) {
        self.connection.send_close_notify();
        let _ = self.flush(socket);
    }
}
