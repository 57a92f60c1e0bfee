//! One connection: frames in, responses out in request order.
//!
//! Each request gets an entry (a `Slot`) in the response queue, and its response is sent when all earlier responses are
//! ready. Produce requests are pipelined: their records are appended in request order, and only their acknowledgements
//! are outstanding. Any other request starts after all earlier ones have completed. While Python handles a request or a
//! fetch waits for data, no later request is decoded: SASL, offset commits and leaving a group have effects that later
//! requests must see, and a fetch after a produce must see the produced records. Apache Kafka gives the same order by
//! serving one request per connection at a time.

use std::borrow::Cow;
use std::collections::VecDeque;

use bytes::BytesMut;
use ottla_record::wire::Reader;

use super::admission::{Admission, PrincipalId};
use super::cached_response::CachedResponse;
use super::frame::FrameReader;
use super::header::{FETCH, PRODUCE, RequestHeader, WAITING_FOR_OTHERS};
use super::offset_commit::CommitGrant;
use super::output::{Chunk, Output};
use super::quota::Charged;
use super::waiting::{ParkedFetch, PendingCommit, PendingProduce, PreparedProduce, VerifyingProduce};

/// Maximum number of unacknowledged Produce requests per connection.
const IN_FLIGHT_MAX: usize = 256;
/// Maximum total size of a connection's unacknowledged Produce requests. A single request is always accepted.
const IN_FLIGHT_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Pseudo API key of a frame that is a SASL token without a header.
pub const TOKEN: i16 = -1;
/// No further request is decoded while this many response bytes are unsent.
const OUTPUT_BYTES_MAX: usize = 256 * 1024;

/// A request that Python handles.
#[derive(Debug)]
pub struct ControlRequest {
    /// Identifies the request in `Session::reply`; unique within the connection.
    pub request_id: u64,
    /// The API key.
    pub api_key: i16,
    /// Version of the body.
    pub api_version: i16,
    /// Returned in the response header.
    pub correlation_id: i32,
    /// The client id.
    pub client_id: Option<String>,
    /// Everything after the header.
    pub body: BytesMut,
}

/// A request that the data plane handles.
#[derive(Debug)]
pub struct NativeRequest {
    /// `header::PRODUCE` or `header::FETCH`.
    pub api_key: i16,
    /// Version of the body.
    pub api_version: i16,
    /// Returned in the response header.
    pub correlation_id: i32,
    /// Whether the client id is that of Kafka's internal admin client.
    pub from_admin_client: bool,
    /// The topics that a full queue rejects, each with the error message. `None` until Python has checked the queues.
    pub full_queues: Option<Vec<(String, String)>>,
    /// Header and body.
    pub frame: BytesMut,
    /// Where the body starts in `frame`.
    pub body_position: usize,
}

/// The next thing to do for a connection.
#[derive(Debug)]
pub enum Step {
    /// Pass this request to Python, unless the connection's `CommitGrant` covers it.
    AwaitingPython(ControlRequest),
    /// Serve this request in the data plane.
    Native(NativeRequest),
    /// The request was served from the connection's cached response.
    Responded {
        /// The API key.
        api_key: i16,
    },
}

/// The client id that Kafka allows to write to internal topics (`KafkaApis.isInternalClient`).
const ADMIN_CLIENT_ID: &str = "__admin_client";

/// A request's entry in the response queue.
#[derive(Debug)]
pub enum Slot {
    /// Ready to send after all earlier responses; empty for a request without a response.
    Ready(Vec<Chunk>),
    /// Waits for Python's response.
    AwaitingPython,
    /// Records are being checked by a worker.
    Validating(Box<PreparedProduce>),
    /// Waits for the transaction coordinator to verify the transaction.
    Verifying(Box<VerifyingProduce>),
    /// A Produce request that waits for its appends to be acknowledged.
    Produce(Box<PendingProduce>),
    /// A Fetch request that waits for more data.
    Fetch(Box<ParkedFetch>),
    /// An `OffsetCommit` request that waits for its records to be committed.
    Commit(Box<PendingCommit>),
}

impl Slot {
    /// Returns whether this slot keeps later requests from starting.
    fn blocks(&self) -> bool {
        matches!(
            self,
            Self::AwaitingPython | Self::Validating(_) | Self::Verifying(_) | Self::Fetch(_) | Self::Commit(_)
        )
    }
}

#[derive(Debug)]
struct Placed {
    slot: Slot,
    size_bytes: usize,
}

/// A connection's state.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools)] // independent flags
pub struct Session {
    frames: FrameReader,
    output: Output,
    slots: VecDeque<Placed>,
    /// Id of the first entry in `slots`. The other entries are numbered consecutively.
    first_slot_id: u64,
    in_flight_bytes: usize,
    /// A suspended request, which waits for authorization or for free space in a log directory's write buffer.
    held: Option<NativeRequest>,
    /// The query that Python must resolve before the suspended request (`held`) is served, or a commit that
    /// has waited for its coordinator in vain.
    pub(crate) query: Option<ControlRequest>,
    /// The client id of the last Produce or Fetch request.
    pub(crate) client_id: String,
    /// The quotas that apply.
    pub(crate) charged: Charged,
    /// No request starts before this time.
    pub(crate) muted_until_ms: Option<i64>,
    /// The peer's authentication and authorization state.
    pub(crate) admission: Admission,
    /// The principal to authorize; `None` allows everything. It is kept when `admission` is revoked, because a
    /// suspended request is still served after the peer's SASL session has expired.
    pub(crate) principal: Option<PrincipalId>,
    /// The response that is repeated without involving Python.
    cached_response: Option<Box<CachedResponse>>,
    /// The offset commits that are served without involving Python.
    pub(crate) commit_grant: Option<Box<CommitGrant>>,
    /// The last request was Produce or Fetch.
    is_served_here: bool,
    /// The request that Python is handling is one of `WAITING_FOR_OTHERS`: its response depends on other clients.
    waits_for_others: bool,
    close_reason: Option<String>,
    end_of_input: bool,
    /// Whether the session is in the data plane's `touched` list.
    pub(crate) is_touched: bool,
}

impl Session {
    /// Creates the state of a new connection. A frame larger than `frame_max_bytes` closes it.
    pub fn new(frame_max_bytes: usize) -> Self {
        Self {
            frames: FrameReader::new(frame_max_bytes),
            output: Output::default(),
            slots: VecDeque::new(),
            first_slot_id: 1,
            in_flight_bytes: 0,
            held: None,
            query: None,
            client_id: String::new(),
            charged: Charged::default(),
            muted_until_ms: None,
            admission: Admission::default(),
            principal: None,
            cached_response: None,
            commit_grant: None,
            is_served_here: false,
            waits_for_others: false,
            close_reason: None,
            end_of_input: false,
            is_touched: false,
        }
    }

    /// Returns whether the last request was served without Python.
    pub fn is_served_here(&self) -> bool {
        self.is_served_here
    }

    /// Returns the input buffer.
    pub fn frames(&mut self) -> &mut FrameReader {
        &mut self.frames
    }

    /// Returns the size of the requests that are arriving or have not started yet, with their size prefixes.
    pub fn queued_bytes(&self) -> usize {
        self.frames.buffered_bytes() + self.held.as_ref().map_or(0, |request| 4 + request.frame.len())
    }

    /// Returns the output queue.
    pub fn output(&mut self) -> &mut Output {
        &mut self.output
    }

    /// Returns the reason if the connection is closing.
    pub fn close_reason(&self) -> Option<&str> {
        self.close_reason.as_deref()
    }

    /// Stops accepting requests. Responses to accepted requests may still be sent.
    pub fn close(&mut self, reason: String) {
        self.close_reason.get_or_insert(reason);
        self.frames.clear();
        self.held = None;
        self.query = None;
    }

    /// Rejects the request pending in Python. The connection closes after the earlier responses are sent.
    pub fn reject(&mut self, reason: String) {
        self.close(reason);
        let owed = self
            .slots()
            .find(|(_, slot)| matches!(slot, Slot::AwaitingPython))
            .map(|(slot_id, _)| slot_id);
        if let Some(slot_id) = owed {
            self.complete(slot_id, Vec::new());
        }
    }

    /// Marks the connection as broken: nothing more can be received or sent.
    pub fn abort(&mut self, reason: String) {
        self.close(reason);
        self.end_of_input = true;
        self.output = Output::default();
    }

    /// Records that the peer has closed its side. Buffered records are still appended, because a producer with acks=0
    /// may disconnect right after sending. Requests still get responses, because the peer may only have half-closed.
    /// Only a request that waits for other clients (such as `JoinGroup`) is abandoned, since the peer has almost always
    /// disconnected completely.
    pub fn end_of_input(&mut self) {
        self.end_of_input = true;
    }

    /// Returns whether the peer has closed its side.
    pub fn input_ended(&self) -> bool {
        self.end_of_input
    }

    /// Returns whether the connection may be closed now.
    pub fn is_finished(&self) -> bool {
        if self.end_of_input {
            let is_listening = self.close_reason.is_none();
            let is_needed = |placed: &Placed| match placed.slot {
                Slot::Validating(_) | Slot::Verifying(_) => true,
                Slot::AwaitingPython => is_listening && !self.waits_for_others,
                Slot::Produce(_) | Slot::Fetch(_) | Slot::Commit(_) => is_listening,
                Slot::Ready(_) => false,
            };
            return !self.slots.iter().any(is_needed)
                && self.held.is_none()
                && !self.frames.has_frame()
                && (self.output.is_empty() || !is_listening);
        }
        self.close_reason.is_some() && self.slots.is_empty() && self.output.is_empty()
    }

    /// Returns whether the session waits only for the client, to send a request or to read responses.
    pub fn is_idle(&self) -> bool {
        self.slots.is_empty() && self.held.is_none()
    }

    /// Returns whether to receive bytes now. While the next request is blocked, a small amount is still received, so
    /// that a disconnect is detected.
    pub fn wants_input(&self, buffered_bytes_max: usize) -> bool {
        self.close_reason.is_none()
            && !self.end_of_input
            && self.held.is_none()
            && !(self.frames.has_frame() && self.frames.buffered_bytes() >= buffered_bytes_max)
    }

    /// Returns whether `next_step` would return a step.
    pub fn can_step(&self) -> bool {
        self.close_reason.is_none() && self.may_start()
    }

    fn may_start(&self) -> bool {
        if self.held.is_some()
            || self.muted_until_ms.is_some()
            || self.output.left_bytes() >= OUTPUT_BYTES_MAX
            || !self.frames.has_frame()
        {
            return false;
        }
        let Some(last) = self.slots.back() else { return true };
        !last.slot.blocks()
            && self.frames.peek_i16(0) == Some(PRODUCE)
            && self.slots.len() < IN_FLIGHT_MAX
            && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX
    }

    /// Returns the next request if it is complete and may start. For a request that Python handles, this call also
    /// reserves the slot in the response queue.
    pub fn next_step(&mut self, now_ms: i64) -> Option<Step> {
        if self.close_reason.is_some() || !(self.may_start() || self.frames.is_rejected()) {
            return None;
        }
        match self.read_frame(now_ms) {
            Ok(step) => step,
            Err(reason) => {
                self.close(reason);
                None
            }
        }
    }

    fn read_frame(&mut self, now_ms: i64) -> Result<Option<Step>, String> {
        let Some(frame) = self.frames.next_frame().map_err(|error| error.to_string())? else {
            return Ok(None);
        };
        if self.admission == Admission::Tokens {
            let request_id = self.place(Slot::AwaitingPython, frame.len());
            return Ok(Some(Step::AwaitingPython(ControlRequest {
                request_id,
                api_key: TOKEN,
                api_version: 0,
                correlation_id: 0,
                client_id: None,
                body: frame,
            })));
        }
        let mut reader = Reader::new(&frame);
        let header = RequestHeader::read(&mut reader).map_err(|error| error.to_string())?;
        let body_position = reader.position();
        let RequestHeader {
            api_key,
            api_version,
            correlation_id,
            ..
        } = header;
        self.is_served_here = (api_key == PRODUCE || api_key == FETCH) && self.admission.is_admitted();
        if self.is_served_here {
            let client_id = header.client_id.as_deref().unwrap_or_default();
            if self.client_id != client_id {
                client_id.clone_into(&mut self.client_id);
                self.charged = Charged::default();
            }
            let from_admin_client = header.client_id.as_deref() == Some(ADMIN_CLIENT_ID);
            return Ok(Some(Step::Native(NativeRequest {
                api_key,
                api_version,
                correlation_id,
                from_admin_client,
                full_queues: None,
                frame,
                body_position,
            })));
        }
        let cached_response = self.cached_response.as_ref();
        if let Some(bytes) = cached_response.and_then(|it| it.response_for(&header, &frame[body_position..], now_ms)) {
            let slot_id = self.place(Slot::AwaitingPython, frame.len());
            self.complete(slot_id, vec![Chunk::Bytes(bytes)]);
            return Ok(Some(Step::Responded { api_key }));
        }
        let client_id = header.client_id.map(Cow::into_owned);
        self.waits_for_others = WAITING_FOR_OTHERS.contains(&api_key);
        let request_id = self.place(Slot::AwaitingPython, frame.len());
        let mut body = frame;
        let _header = body.split_to(body_position);
        Ok(Some(Step::AwaitingPython(ControlRequest {
            request_id,
            api_key,
            api_version,
            correlation_id,
            client_id,
            body,
        })))
    }

    /// Caches a response for identical requests, until it is invalidated or replaced.
    pub fn cache_response(&mut self, cached_response: CachedResponse) {
        self.cached_response = Some(Box::new(cached_response));
    }

    /// Serves the offset commits that `grant` covers, until it is withdrawn or replaced.
    pub fn grant_commits(&mut self, grant: Box<CommitGrant>) {
        self.commit_grant = Some(grant);
    }

    /// Suspends a request until there is free space for its records, or until it is authorized.
    pub fn hold(&mut self, request: NativeRequest) {
        self.held = Some(request);
    }

    /// Takes the request that `hold` stored.
    pub fn take_held(&mut self) -> Option<NativeRequest> {
        self.held.take()
    }

    /// Takes the pending query for Python.
    pub(crate) fn take_query(&mut self) -> Option<ControlRequest> {
        self.query.take()
    }

    /// Returns whether a request waits for free space or authorization.
    pub fn is_held(&self) -> bool {
        self.held.is_some()
    }

    /// Appends a slot to the response queue and returns its id.
    pub fn place(&mut self, slot: Slot, size_bytes: usize) -> u64 {
        self.slots.push_back(Placed { slot, size_bytes });
        self.in_flight_bytes += size_bytes;
        self.first_slot_id + self.slots.len() as u64 - 1
    }

    /// Replaces the slot `slot_id`, or appends a slot if it is `None`. Returns the slot's id.
    pub fn put(&mut self, slot_id: Option<u64>, slot: Slot, size_bytes: usize) -> u64 {
        let Some(slot_id) = slot_id else {
            return self.place(slot, size_bytes);
        };
        if let Some(place) = self.slot(slot_id) {
            *place = slot;
        }
        slot_id
    }

    /// Returns a slot that is still in the response queue.
    pub fn slot(&mut self, slot_id: u64) -> Option<&mut Slot> {
        let index = slot_id.checked_sub(self.first_slot_id)?;
        self.slots
            .get_mut(usize::try_from(index).ok()?)
            .map(|placed| &mut placed.slot)
    }

    /// Returns the waiting fetch and its id in the response queue. At most one exists, as it blocks later requests.
    pub fn parked(&mut self) -> Option<(u64, &mut ParkedFetch)> {
        let slot_id = (self.first_slot_id + self.slots.len() as u64).checked_sub(1)?;
        match &mut self.slots.back_mut()?.slot {
            Slot::Fetch(parked) => Some((slot_id, parked)),
            _ => None,
        }
    }

    /// Returns the slots in the response queue, with their ids.
    pub fn slots(&self) -> impl Iterator<Item = (u64, &Slot)> {
        self.slots
            .iter()
            .enumerate()
            .map(|(i, placed)| (self.first_slot_id + i as u64, &placed.slot))
    }

    /// Stores the response to a request, and moves the ready responses at the head of the queue to the output.
    pub fn complete(&mut self, slot_id: u64, reply: Vec<Chunk>) {
        if let Some(slot) = self.slot(slot_id) {
            *slot = Slot::Ready(reply);
        }
        while let Some(Placed {
            slot: Slot::Ready(reply),
            size_bytes,
        }) = self.slots.front_mut()
        {
            for chunk in reply.drain(..) {
                self.output.push(chunk);
            }
            self.in_flight_bytes -= *size_bytes;
            self.first_slot_id += 1;
            self.slots.pop_front();
        }
    }

    /// Returns whether this request is waiting for Python's response.
    pub fn is_pending(&mut self, request_id: u64) -> bool {
        matches!(self.slot(request_id), Some(Slot::AwaitingPython))
    }

    /// Completes a request with Python's response: header and body without the size prefix, or `None` for no response.
    /// Returns `false` if the request is not pending.
    pub fn reply(&mut self, request_id: u64, response: Option<&[u8]>) -> bool {
        if !self.is_pending(request_id) {
            return false;
        }
        let mut reply = Vec::new();
        if let Some(response) = response {
            let mut frame = Vec::with_capacity(4 + response.len());
            frame.extend_from_slice(&(response.len() as u32).to_be_bytes());
            frame.extend_from_slice(response);
            reply.push(Chunk::Bytes(frame));
        }
        self.complete(request_id, reply);
        true
    }
}

#[cfg(test)]
mod tests;
