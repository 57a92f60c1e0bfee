//! Non-blocking I/O on a connection. Nothing here waits for the client or for a disk. A file range is sent only if it
//! is in the page cache. Otherwise the caller prefetches it on another thread and retries.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::sync::{Arc, Weak};

use bytes::{BufMut, BytesMut};
use ottla_log::platform;
use ottla_plane::partition::FileSlice;
use ottla_plane::session::output::{Chunk, Output};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags, recv, sendmsg};

use crate::tls::Tls;
use crate::transfer::{Received, SEND_BYTES_MAX, Sent};

/// The maximum number of buffers per send call.
const BUFFERS_MAX: usize = 64;
/// A file range up to this size is copied and sent with the adjacent buffers, which saves a `sendfile` call.
const COPIED_BYTES_MAX: usize = 16 * 1024;
/// A range of a file is looked up in the page cache and sent in pieces of this size.
const PIECE_BYTES: usize = 1024 * 1024;

/// A client connection over a non-blocking stream socket.
#[derive(Debug)]
pub enum Transport {
    /// Plaintext.
    Plain(OwnedFd),
    /// Encrypted.
    Tls(Arc<OwnedFd>, Box<Tls>),
    /// Temporarily unusable: a handshake thread has the TLS state.
    Lent(Arc<OwnedFd>),
}

impl Transport {
    /// Returns the descriptor that the event loop polls.
    pub fn descriptor(&self) -> RawFd {
        match self {
            Self::Plain(socket) => socket.as_raw_fd(),
            Self::Tls(socket, _) | Self::Lent(socket) => socket.as_raw_fd(),
        }
    }

    /// Returns whether the TLS handshake is in progress.
    pub fn is_handshaking(&self) -> bool {
        match self {
            Self::Plain(_) => false,
            Self::Tls(_, tls) => tls.is_handshaking(),
            Self::Lent(_) => true,
        }
    }

    /// Moves the TLS state out for a handshake thread. Returns `None` if there is none, or it was already moved out.
    pub fn lend(&mut self) -> Option<(Weak<OwnedFd>, Box<Tls>)> {
        let Self::Tls(socket, _) = self else { return None };
        let lent = Self::Lent(Arc::clone(socket));
        match std::mem::replace(self, lent) {
            Self::Tls(socket, tls) => Some((Arc::downgrade(&socket), tls)),
            _ => None,
        }
    }

    /// Puts back the TLS state that `lend` moved to a handshake thread.
    pub fn restore_tls(&mut self, tls: Box<Tls>) {
        if let Self::Lent(socket) = self {
            *self = Self::Tls(Arc::clone(socket), tls);
        }
    }

    /// Returns whether the TLS layer has buffered bytes that are not sent yet.
    pub fn has_unsent(&self) -> bool {
        matches!(self, Self::Tls(_, tls) if tls.has_unsent())
    }

    /// Returns the client's certificate in DER.
    pub fn peer_certificate(&self) -> Option<&[u8]> {
        match self {
            Self::Plain(_) | Self::Lent(_) => None,
            Self::Tls(_, tls) => tls.peer_certificate(),
        }
    }

    /// Sends TLS `close_notify` if the connection is encrypted. Nothing may be sent afterwards.
    pub fn close(&mut self) {
        if let Self::Tls(socket, tls) = self {
            tls.close(socket);
        }
    }

    /// Receives at most `bytes_max` bytes into the spare capacity of `buffer`.
    pub fn receive(&mut self, buffer: &mut BytesMut, bytes_max: usize) -> io::Result<Received> {
        let socket = match self {
            Self::Plain(socket) => &*socket,
            Self::Tls(socket, tls) => return tls.receive(socket, buffer, bytes_max),
            Self::Lent(_) => return Ok(Received::WouldBlock),
        };
        let spare = buffer.spare_capacity_mut();
        let bytes_max = bytes_max.min(spare.len());
        let spare = &mut spare[..bytes_max];
        match retry_on_intr(|| recv(socket, &mut *spare, RecvFlags::DONTWAIT).map(|(_, received)| received)) {
            Ok(0) => Ok(Received::EndOfInput),
            Ok(received) => {
                // SAFETY: the kernel has just initialised `received` bytes of the spare capacity.
                unsafe { buffer.advance_mut(received) };
                Ok(Received::Bytes(received))
            }
            Err(Errno::AGAIN) => Ok(Received::WouldBlock),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends until the output is empty, the socket's buffer is full, a range is not in the page cache, or it is time to
    /// pause. With `is_warm`, the first range was just prefetched and is sent without that check. `scratch` is working
    /// memory.
    pub fn send(&mut self, output: &mut Output, mut is_warm: bool, scratch: &mut Vec<u8>) -> io::Result<Sent> {
        let socket = match self {
            Self::Plain(socket) => socket,
            Self::Tls(socket, tls) => return tls.send(socket, output, is_warm, scratch),
            Self::Lent(_) => return Ok(Sent::WouldBlock),
        };
        let before_bytes = output.left_bytes();
        loop {
            let Some((first, sent)) = output.pending().next() else {
                return Ok(Sent::All);
            };
            if before_bytes - output.left_bytes() >= SEND_BYTES_MAX && output.left_bytes() > COPIED_BYTES_MAX {
                return Ok(Sent::Paused);
            }
            let progress = match first {
                Chunk::File(slice) if slice.len - sent > COPIED_BYTES_MAX => {
                    let rest = FileSlice {
                        file: slice.file.clone(),
                        position: slice.position + sent as u64,
                        len: (slice.len - sent).min(PIECE_BYTES),
                        readers: slice.readers.clone(),
                    };
                    send_file(socket, rest, is_warm)?
                }
                _ => send_buffers(socket, output, is_warm, scratch)?,
            };
            is_warm = false;
            match progress {
                Progress::Bytes(bytes) => output.sent(bytes),
                Progress::WouldBlock => return Ok(Sent::WouldBlock),
                Progress::Cold(slice) => return Ok(Sent::Cold(slice)),
            }
        }
    }
}

enum Progress {
    Bytes(usize),
    WouldBlock,
    Cold(FileSlice),
}

fn progress(result: rustix::io::Result<usize>) -> io::Result<Progress> {
    match result {
        Ok(bytes) => Ok(Progress::Bytes(bytes)),
        Err(Errno::AGAIN) => Ok(Progress::WouldBlock),
        Err(error) => Err(error.into()),
    }
}

/// A part of the output for one send call: either a buffer of the output, or file data in the scratch buffer.
enum Piece<'a> {
    Memory(&'a [u8]),
    Scratch(Range<usize>),
}

fn send_buffers(socket: &OwnedFd, output: &Output, is_warm: bool, scratch: &mut Vec<u8>) -> io::Result<Progress> {
    scratch.clear();
    let mut pieces = Vec::with_capacity(4);
    let mut has_more = false;
    for (chunk, sent) in output.pending() {
        match chunk {
            _ if pieces.len() == BUFFERS_MAX => break,
            Chunk::Bytes(bytes) => pieces.push(Piece::Memory(&bytes[sent..])),
            Chunk::File(slice) if slice.len - sent > COPIED_BYTES_MAX => {
                has_more = true;
                break;
            }
            Chunk::File(slice) => {
                let start = scratch.len();
                scratch.resize(start + slice.len - sent, 0);
                let into = &mut scratch[start..];
                if is_warm && pieces.is_empty() {
                    slice.file.read_exact_at(into, slice.position + sent as u64)?;
                } else if !read_cached(slice, sent, into)? {
                    if pieces.is_empty() {
                        return Ok(Progress::Cold(slice.clone()));
                    }
                    has_more = true;
                    break;
                }
                pieces.push(Piece::Scratch(start..scratch.len()));
            }
        }
    }
    let mut buffers = [IoSlice::new(&[]); BUFFERS_MAX];
    for (buffer, piece) in buffers.iter_mut().zip(&pieces) {
        *buffer = IoSlice::new(match piece {
            Piece::Memory(bytes) => bytes,
            Piece::Scratch(range) => &scratch[range.clone()],
        });
    }
    send_slices(socket, &buffers[..pieces.len()], has_more)
}

fn send_slices(socket: &OwnedFd, buffers: &[IoSlice<'_>], has_more: bool) -> io::Result<Progress> {
    #[cfg(target_os = "linux")]
    let flags = if has_more { SendFlags::MORE } else { SendFlags::empty() } | SendFlags::NOSIGNAL;
    #[cfg(not(target_os = "linux"))]
    let flags = {
        let _ = has_more;
        SendFlags::empty()
    };
    let mut control = SendAncillaryBuffer::default();
    progress(retry_on_intr(|| {
        sendmsg(socket, buffers, &mut control, flags | SendFlags::DONTWAIT)
    }))
}

fn send_file(socket: &OwnedFd, slice: FileSlice, is_warm: bool) -> io::Result<Progress> {
    if !is_warm && !slice.file.is_cached(slice.position, slice.len) {
        return Ok(Progress::Cold(slice));
    }
    if let Some(bytes) = slice.file.borrow_range(slice.position, slice.len.min(SEND_BYTES_MAX)) {
        return send_slices(socket, &[IoSlice::new(bytes)], false);
    }
    let sent = slice.file.descriptor().and_then(|file| {
        loop {
            match platform::send_file(socket.as_fd(), file, slice.position, slice.len) {
                Some(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                sent => break sent,
            }
        }
    });
    match sent {
        Some(Ok(0)) => Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            format!("a segment ends before byte {}", slice.position + slice.len as u64),
        )),
        Some(Ok(bytes)) => Ok(Progress::Bytes(bytes)),
        Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => Ok(Progress::WouldBlock),
        Some(Err(error)) => Err(error),
        None => {
            let mut bytes = vec![0; slice.len];
            slice.file.read_exact_at(&mut bytes, slice.position)?;
            send_slices(socket, &[IoSlice::new(&bytes)], false)
        }
    }
}

/// Reads the rest of a small range from the page cache. Returns false if that would need disk I/O.
fn read_cached(slice: &FileSlice, skipped: usize, into: &mut [u8]) -> io::Result<bool> {
    match slice.file.read_cached_at(into, slice.position + skipped as u64)? {
        Some(read) if read < into.len() => Err(io::ErrorKind::UnexpectedEof.into()),
        read => Ok(read.is_some()),
    }
}
