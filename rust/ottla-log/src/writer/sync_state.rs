//! The syncs of one log: what is requested, what is in flight, and whether the journal can serve the next one.
//!
//! A log has at most one sync in flight, and each covers everything written before it began. So the log is durable
//! without a gap, whether a sync goes through the journal or to the segments.

use std::io::IoSlice;
use std::sync::Arc;

use super::Gate;
use crate::segment::Segment;

/// A sync of more bytes of one log goes to its segments. The journal would write them twice to save one sync.
const JOURNALED_BYTES_MAX: usize = 64 << 10;

/// How written records become durable. A greater kind also serves a lesser one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum SyncKind {
    /// In the cheapest way, which for small appends is the journal.
    Shared,
    /// In the segments, so that the recovery point advances. This is Kafka's flush.
    Flush,
}

/// A sync that has not begun.
#[derive(Debug)]
pub(super) struct Request {
    pub kind: SyncKind,
    pub generation: u32,
    /// Opened when the sync has ended.
    pub gates: Vec<Arc<Gate>>,
}

/// The bytes that were written since the last sync began.
#[derive(Debug, Default)]
pub(super) enum Tail {
    Empty,
    /// A copy of all of them, which are contiguous in one segment.
    Copied {
        segment: Arc<Segment>,
        position: u32,
        bytes: Vec<u8>,
    },
    /// Only a sync of the segments makes them durable. This holds for whatever a log has when it is opened.
    #[default]
    InSegments,
}

#[derive(Debug, Default)]
pub(super) struct SyncState {
    pub tail: Tail,
    requested: Option<Request>,
    in_flight: Option<Request>,
}

impl SyncState {
    /// Records a write for which a shared sync will be requested.
    pub fn copy_write(&mut self, written_to: &Arc<Segment>, written_at: u32, slices: &[IoSlice<'_>]) {
        if matches!(self.tail, Tail::Empty) {
            self.tail = Tail::Copied {
                segment: Arc::clone(written_to),
                position: written_at,
                bytes: Vec::new(),
            };
        }
        let size_bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        match &mut self.tail {
            Tail::Copied { segment, bytes, .. }
                if Arc::ptr_eq(segment, written_to) && bytes.len() + size_bytes <= JOURNALED_BYTES_MAX =>
            {
                bytes.reserve(size_bytes);
                for slice in slices {
                    bytes.extend_from_slice(slice);
                }
            }
            _ => self.tail = Tail::InSegments,
        }
    }

    /// Requests a sync. Returns `true` if the caller must queue the log, because it is neither queued nor being synced.
    pub fn request(&mut self, kind: SyncKind, generation: u32) -> bool {
        let is_idle = self.requested.is_none() && self.in_flight.is_none();
        self.merge(Request {
            kind,
            generation,
            gates: Vec::new(),
        });
        is_idle
    }

    fn merge(&mut self, mut request: Request) {
        if let Some(other) = self.requested.take() {
            request.kind = request.kind.max(other.kind);
            request.generation = request.generation.max(other.generation);
            request.gates.extend(other.gates);
        }
        self.requested = Some(request);
    }

    /// Makes the last requested sync open `gate`. Returns `false` if no sync is pending.
    pub fn open_when_synced(&mut self, gate: &Arc<Gate>) -> bool {
        let last = self.requested.as_mut().or(self.in_flight.as_mut());
        last.map(|request| request.gates.push(Arc::clone(gate))).is_some()
    }

    pub fn is_requested(&self) -> bool {
        self.requested.is_some()
    }

    /// Returns whether the journal can serve the requested sync.
    pub fn fits_journal(&self) -> bool {
        let is_shared = |request: &Request| request.kind == SyncKind::Shared;
        matches!(self.tail, Tail::Copied { .. }) && self.requested.as_ref().is_some_and(is_shared)
    }

    /// Begins the requested sync. Returns its kind, and the bytes that it adds to the earlier syncs.
    pub fn begin(&mut self) -> (SyncKind, Tail) {
        self.in_flight = self.requested.take();
        let kind = self.in_flight.as_ref().map_or(SyncKind::Flush, |request| request.kind);
        (kind, std::mem::replace(&mut self.tail, Tail::Empty))
    }

    /// Ends the sync in flight, and returns its request.
    pub fn end(&mut self) -> Option<Request> {
        self.in_flight.take()
    }

    /// Requests the sync in flight again, for the segments. No sync of a segment may have failed.
    pub fn postpone(&mut self) {
        self.tail = Tail::InSegments;
        if let Some(request) = self.in_flight.take() {
            self.merge(request);
        }
    }
}
