//! One time slice of a connection: receive, run the data plane, send.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use ottla_plane::data_plane::{Now, SessionId};

use crate::connections::Connections;
use crate::transfer::{Received, Sent};

/// Maximum bytes that one connection may receive in one time slice.
const SLICE_BYTES_MAX: usize = 1024 * 1024;
const SLICE_DURATION_MAX: Duration = Duration::from_micros(200);
/// The number of requests handled between two clock checks.
const REQUESTS_PER_STEP: usize = 8;
/// Size of the buffer that all connections receive into.
const SCRATCH_BYTES: usize = 256 * 1024;
/// Maximum bytes buffered after a request that is still pending. Reading continues up to this limit so that a
/// disconnect is detected. Above the limit, a delayed fetch completes early.
pub(crate) const BUFFERED_BYTES_MAX: usize = 64 * 1024;

/// Why a time slice ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SliceEnd {
    /// No work remains until the next event.
    Done,
    /// The slice's time, or its share of bytes, is used up.
    Again,
    /// The socket's send buffer is full. The broker stops reading from a client that does not read its responses.
    WaitsToSend,
    /// The connection is closed.
    Over,
}

impl Connections {
    /// Runs one time slice. A panic caused by a peer's bytes closes that connection, and does not stop the broker.
    pub(crate) fn run_slice(&mut self, session_id: SessionId, now: Now) {
        if !self.all.contains_key(&session_id) {
            return;
        }
        let started = self.core.has_quotas().then(Instant::now);
        let end_of_slice = catch_unwind(AssertUnwindSafe(|| self.exchange(session_id, now))).unwrap_or_else(|_| {
            self.abort(session_id, "internal error while serving a request".to_owned());
            SliceEnd::Over
        });
        if let Some(started) = started {
            self.core.on_worked(session_id, started.elapsed().as_micros() as usize);
        }
        self.account(session_id, now.now_ms);
        match end_of_slice {
            SliceEnd::Done | SliceEnd::WaitsToSend => {}
            SliceEnd::Again => self.schedule_slice(session_id),
            SliceEnd::Over => self.end(session_id),
        }
    }

    /// Sends the responses that are ready, and schedules a time slice for any other work. Returns true if no work is
    /// left.
    pub(crate) fn send_ready(&mut self, session_id: SessionId, now: Now) -> bool {
        let end_of_slice = self.send(session_id, now);
        let session = self.core.session(session_id);
        let has_more = session.is_some_and(|session| session.can_step()) || self.may_receive(session_id);
        let is_done = end_of_slice == SliceEnd::WaitsToSend || (end_of_slice == SliceEnd::Done && !has_more);
        if !is_done {
            self.schedule_slice(session_id);
        }
        is_done
    }

    /// Alternates between serving requests and receiving, until the connection has no work or its time slice ends.
    /// Requests left from the previous slice are served first, because they may be blocking further input.
    fn exchange(&mut self, session_id: SessionId, now: Now) -> SliceEnd {
        if let Some(end_of_slice) = self.offload_handshake(session_id) {
            return end_of_slice;
        }
        let (started, mut received_bytes) = (Instant::now(), 0);
        loop {
            let end_of_slice = self.serve(session_id, now, started);
            if end_of_slice != SliceEnd::Done || !self.may_receive(session_id) {
                return end_of_slice;
            }
            if received_bytes >= SLICE_BYTES_MAX || started.elapsed() >= SLICE_DURATION_MAX {
                return SliceEnd::Again;
            }
            let bytes_max = self.receivable_bytes(session_id, now.now_ms);
            if bytes_max == 0 {
                return SliceEnd::Done;
            }
            match self.receive(session_id, bytes_max, now) {
                Ok(Received::Bytes(bytes)) => received_bytes += bytes,
                Ok(Received::WouldBlock) => return SliceEnd::Done,
                Ok(Received::EndOfInput) => self.core.on_end_of_input(session_id),
                Err(error) => {
                    self.abort(session_id, format!("receiving failed: {error}"));
                    return SliceEnd::Over;
                }
            }
        }
    }

    /// Passes the connection's TLS handshake to a handshake thread. Returns `None` if no handshake is in progress.
    fn offload_handshake(&mut self, session_id: SessionId) -> Option<SliceEnd> {
        let connection = self.all.get_mut(&session_id)?;
        if !connection.transport.is_handshaking() {
            return None;
        }
        if self
            .core
            .session(session_id)
            .is_none_or(|session| session.is_finished())
        {
            return Some(SliceEnd::Over);
        }
        let can_go_on = connection.is_readable || (connection.is_writable && connection.transport.has_unsent());
        if can_go_on && let Some((socket, tls)) = connection.transport.lend() {
            (connection.is_readable, connection.is_writable) = (false, false);
            self.handshakes.submit(session_id, socket, tls);
        }
        Some(SliceEnd::Done)
    }

    /// Collects the results of the handshake threads.
    pub(crate) fn collect_handshakes(&mut self) {
        for (session_id, result) in self.handshakes.drain() {
            let Some(connection) = self.all.get_mut(&session_id) else {
                continue;
            };
            match result {
                Ok(tls) => {
                    connection.is_readable |= !tls.is_drained();
                    connection.is_writable |= !tls.has_unsent();
                    connection.transport.restore_tls(tls);
                    self.schedule_slice(session_id);
                }
                Err(error) => {
                    self.abort(session_id, format!("the handshake failed: {error}"));
                    self.end(session_id);
                }
            }
        }
    }

    /// Handles the buffered requests, a few at a time, and sends the responses.
    fn serve(&mut self, session_id: SessionId, now: Now, started: Instant) -> SliceEnd {
        let mut owed = Vec::new();
        loop {
            self.core.advance(session_id, REQUESTS_PER_STEP, now, &mut owed);
            let requests = owed.drain(..).map(|request| (session_id, request));
            self.notifications.requests.extend(requests);
            if !self.wants_input(session_id) {
                self.core.complete_fetch_early(session_id, now);
            }
            let end_of_slice = self.send(session_id, now);
            let can_step = self.core.session(session_id).is_some_and(|session| session.can_step());
            if end_of_slice != SliceEnd::Done || !can_step {
                return end_of_slice;
            }
            if started.elapsed() >= SLICE_DURATION_MAX {
                return SliceEnd::Again;
            }
        }
    }

    pub(crate) fn abort(&mut self, session_id: SessionId, reason: String) {
        if let Some(session) = self.core.session(session_id) {
            session.abort(reason);
        }
    }

    fn receive(&mut self, session_id: SessionId, bytes_max: usize, now: Now) -> io::Result<Received> {
        if let Some(last_id) = self.last_received.replace(session_id)
            && last_id != session_id
            && let Some(last) = self.core.session(last_id)
        {
            // The previous session may stay idle for a long time, and must not hold on to the shared receive buffer.
            last.frames().release();
        }
        let (Some(connection), Some(session)) = (self.all.get_mut(&session_id), self.core.session(session_id)) else {
            return Ok(Received::WouldBlock);
        };
        let frames = session.frames();
        let missing_bytes = frames.missing_bytes().min(bytes_max);
        let goes_on = frames.continues_in(&self.receive_scratch);
        let received = if !goes_on && let Some(spare) = frames.spare(SLICE_BYTES_MAX) {
            connection.transport.receive(spare, missing_bytes)?
        } else {
            let capacity = if goes_on {
                missing_bytes
            } else {
                SCRATCH_BYTES.min(bytes_max)
            };
            self.receive_scratch.reserve(capacity);
            let received = connection.transport.receive(&mut self.receive_scratch, capacity);
            if received.is_err() {
                // Bytes decrypted before the error must not leak to the next connection that uses this buffer.
                self.receive_scratch.clear();
            }
            let received = received?;
            if let Received::Bytes(bytes) = received {
                let chunk = self.receive_scratch.split_to(bytes);
                self.core.on_received(session_id, chunk);
            }
            received
        };
        if let Received::Bytes(_) = received {
            connection.last_active_ms = now.now_ms;
        } else {
            connection.is_readable = false;
        }
        Ok(received)
    }

    /// Sends as much as possible without blocking.
    fn send(&mut self, session_id: SessionId, now: Now) -> SliceEnd {
        if self.has_other_threads() && self.core.has_moved() {
            // The client's next request may reach the control plane through another thread.
            self.publish();
        }
        let (Some(connection), Some(session)) = (self.all.get_mut(&session_id), self.core.session(session_id)) else {
            return SliceEnd::Over;
        };
        let has_output = !session.output().is_empty() || connection.transport.has_unsent();
        if has_output && connection.warming.is_none() {
            if !connection.is_writable {
                return SliceEnd::WaitsToSend;
            }
            let before_bytes = session.output().left_bytes();
            let is_warm = std::mem::take(&mut connection.is_warm);
            let sent = connection
                .transport
                .send(session.output(), is_warm, &mut self.send_scratch);
            if session.output().left_bytes() < before_bytes {
                connection.last_active_ms = now.now_ms;
            }
            match sent {
                Ok(Sent::All) => {}
                Ok(Sent::Paused) => return SliceEnd::Again,
                Ok(Sent::WouldBlock) => {
                    connection.is_writable = false;
                    return SliceEnd::WaitsToSend;
                }
                Ok(Sent::Cold(slice)) => connection.warming = Some(self.prefetcher.submit(session_id, slice)),
                Err(error) => {
                    // A client that had already closed its side has disconnected normally.
                    if !session.input_ended() {
                        session.abort(format!("sending failed: {error}"));
                    }
                    return SliceEnd::Over;
                }
            }
        }
        if session.is_finished() {
            SliceEnd::Over
        } else {
            SliceEnd::Done
        }
    }

    fn wants_input(&mut self, session_id: SessionId) -> bool {
        if self.is_input_stopped {
            return false;
        }
        let session = self.core.session(session_id);
        session.is_some_and(|session| session.wants_input(BUFFERED_BYTES_MAX))
    }

    /// Returns whether input may be available and there is buffer space for it.
    fn may_receive(&mut self, session_id: SessionId) -> bool {
        let is_readable = self
            .all
            .get(&session_id)
            .is_some_and(|connection| connection.is_readable);
        if !is_readable || !self.wants_input(session_id) {
            return false;
        }
        // Producers and consumers are still served while the control plane is overloaded.
        let needs_python = |session: &mut ottla_plane::session::pipeline::Session| !session.is_served_here();
        if self.queue.is_full() && self.core.session(session_id).is_some_and(needs_python) {
            self.held_back.push(session_id);
            return false;
        }
        true
    }
}
