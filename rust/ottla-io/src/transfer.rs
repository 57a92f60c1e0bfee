//! The results of non-blocking socket operations, with or without TLS.

use ottla_plane::partition::FileSlice;

/// Sending pauses after about this many bytes, so that a fast reader of large responses does not delay other clients.
pub const SEND_BYTES_MAX: usize = 256 * 1024;

/// The result of one attempt to receive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Received {
    /// The number of bytes received.
    Bytes(usize),
    /// No bytes are available now.
    WouldBlock,
    /// The peer has closed its side.
    EndOfInput,
}

/// Why sending stopped.
#[derive(Debug)]
pub enum Sent {
    /// Everything is sent.
    All,
    /// `SEND_BYTES_MAX` bytes are sent, and the socket may take more.
    Paused,
    /// The socket's send buffer is full.
    WouldBlock,
    /// This file range is not in the page cache, and must be read from disk first.
    Cold(FileSlice),
}
