//! Direct writes: the producer's `send` writes a small request to an idle socket itself, without waking the client's
//! background thread. The background thread makes an idle connection available for this as a `Loan`.
//!
//! The caller holds the GIL during every call, so no Python signal handler can interrupt a write, and the background
//! thread cannot close a socket while `send` writes to it. See docs/decisions/client-thread.md.

use std::os::fd::{BorrowedFd, RawFd};
use std::time::Instant;

use ottla_client::accumulator::{Accumulator, ProducerBatch};
use ottla_client::sequences::Sequences;
use ottla_record::builder::BatchOptions;
use ottla_record::compression::Compression;
use rustix::net::{SendFlags, send};

/// Maximum size of a batch that `send` writes directly. The background thread compresses and writes larger batches.
const BATCH_BYTES_MAX: usize = 16 << 10;

/// A connection that the producer's `send` may write to directly. It has at most one request in flight.
pub struct Loan<H> {
    node_id: i32,
    socket: RawFd,
    /// Whether the connection has TLS. Its owner must then encrypt and write the request: see `take_unwritten`.
    is_encrypted: bool,
    /// The request's header and its fields before the topics.
    prefix: Vec<u8>,
    /// The request in flight, if any.
    pub written: Option<Written<H>>,
}

/// A request that `send` wrote directly to a socket.
pub struct Written<H> {
    /// The batch in the request.
    pub batch: ProducerBatch<H>,
    /// When the request was written.
    pub at: Instant,
    /// The bytes that the socket did not accept.
    pub rest: Vec<u8>,
}

/// What remains to be done for the batch that the last record was appended to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Remaining {
    /// The batch was written, or the background thread already knows when it is due.
    Nothing,
    /// The background thread must be woken.
    Wake,
    /// The request must be encrypted and written to this socket.
    Encrypt(RawFd),
}

/// Sends the batch that the last record was appended to, if the batch is ready and `loans` has an idle connection to
/// the partition's leader.
pub fn write_at_once<H>(
    loans: &mut [Loan<H>],
    accumulator: &mut Accumulator<H>,
    sequences: &mut Sequences,
    compression: Compression,
    partition: i32,
    now_ms: i64,
) -> Remaining {
    let is_free = |loan: &Loan<H>, node_id| loan.node_id == node_id && loan.written.is_none();
    let Some(mut batch) = accumulator.drain_appended(partition, now_ms, |leader_id, size_bytes| {
        size_bytes <= BATCH_BYTES_MAX && loans.iter().any(|loan| is_free(loan, leader_id))
    }) else {
        return Remaining::Wake;
    };
    let loan = loans.iter_mut().find(|loan| is_free(loan, batch.leader_id));
    let loan = loan.expect("it was found above");
    let options = BatchOptions {
        compression,
        ..sequences.number(&mut batch)
    };
    let frame = batch.request_frame(&loan.prefix, &options);
    let mut rest = frame.expect("a loan follows a batch that was compressed at the same level");
    let remaining = if loan.is_encrypted {
        Remaining::Encrypt(loan.socket)
    } else {
        // SAFETY: the caller of `Loan::new` keeps the socket open.
        let socket = unsafe { BorrowedFd::borrow_raw(loan.socket) };
        // If this write fails, the background thread writes the whole request again and gets the same error.
        rest.drain(..send(socket, &rest, SendFlags::DONTWAIT).unwrap_or(0));
        if rest.is_empty() {
            Remaining::Nothing
        } else {
            Remaining::Wake
        }
    };
    let at = Instant::now();
    loan.written = Some(Written { batch, at, rest });
    remaining
}

impl<H> Loan<H> {
    /// Wraps a connection to the broker `node_id`. `prefix` is a Produce request's bytes before its topics.
    ///
    /// # Safety
    /// `socket` must stay open until the `Loan` is dropped.
    pub unsafe fn new(node_id: i32, socket: RawFd, is_encrypted: bool, prefix: Vec<u8>) -> Self {
        Self {
            node_id,
            socket,
            is_encrypted,
            prefix,
            written: None,
        }
    }

    /// Returns the socket's file descriptor.
    pub fn socket(&self) -> RawFd {
        self.socket
    }

    /// Returns the unwritten bytes of the request in flight, which the caller must write.
    pub fn take_unwritten(&mut self) -> Vec<u8> {
        let rest = self.written.as_mut().map(|written| std::mem::take(&mut written.rest));
        rest.unwrap_or_default()
    }

    /// If `frame` acknowledges the request in flight, returns that request with its base offset and log append time.
    ///
    /// The next request on this connection then uses the next correlation id.
    pub fn on_response(&mut self, frame: &[u8]) -> Option<(Written<H>, (i64, i64))> {
        let id: &mut [u8; 4] = self.prefix.get_mut(4..8)?.try_into().ok()?;
        let correlation_id = i32::from_be_bytes(*id);
        let written = self.written.as_ref().filter(|written| written.rest.is_empty())?;
        let place = written.batch.acknowledgement(frame, correlation_id)?;
        *id = (correlation_id.wrapping_add(1) & i32::MAX).to_be_bytes();
        Some((self.written.take()?, place))
    }
}
