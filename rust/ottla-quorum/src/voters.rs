//! The voter set and Kafka's `VotersRecord` (KIP-853).

use bytes::Bytes;
use ottla_record::control::ControlType;
use ottla_record::wire::{Reader, WireError, Writer};

use crate::entry;

/// The id of the directory that holds a node's metadata log. A node gets a new id when its disk is replaced.
pub type DirectoryId = [u8; 16];
/// The directory id of a statically configured voter. It matches every directory.
pub const ANY_DIRECTORY: DirectoryId = [0; 16];
/// `KRaftVersionRecord` for kraft.version 1. Kafka reads voters from the log only at that version.
pub(crate) const KRAFT_VERSION_1: &[u8] = &[0, 0, 0, 1, 0];

/// One member of the voter set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Voter {
    /// `node.id`.
    pub node_id: i32,
    /// A node may vote as `node_id` only if it has this directory id.
    pub directory_id: DirectoryId,
    /// Listener name, host and port.
    pub endpoints: Vec<(String, String, u16)>,
}

impl Voter {
    /// A voter from `controller.quorum.voters`.
    pub fn configured(node_id: i32) -> Self {
        Self {
            node_id,
            directory_id: ANY_DIRECTORY,
            endpoints: Vec::new(),
        }
    }

    /// Whether the node with this id and directory is the voter.
    pub fn is(&self, node_id: i32, directory_id: DirectoryId) -> bool {
        self.node_id == node_id && may_be_same(self.directory_id, directory_id)
    }
}

pub(crate) fn may_be_same(one: DirectoryId, other: DirectoryId) -> bool {
    one == other || one == ANY_DIRECTORY || other == ANY_DIRECTORY
}

pub(crate) fn node_ids(voters: &[Voter]) -> Vec<i32> {
    voters.iter().map(|voter| voter.node_id).collect()
}

/// Returns whether the ids are non-empty, distinct and usable by raft.
pub(crate) fn are_valid(ids: &[i32]) -> bool {
    let is_valid = |(at, id): (usize, &i32)| (0..i32::MAX).contains(id) && !ids[..at].contains(id);
    !ids.is_empty() && ids.iter().enumerate().all(is_valid)
}

/// Encodes the value of a `VotersRecord`.
pub(crate) fn encode(voters: &[Voter]) -> Bytes {
    let mut out = Writer::default();
    out.i16(0);
    out.array_len(true, voters.len());
    for voter in voters {
        out.i32(voter.node_id);
        out.raw(&voter.directory_id);
        out.array_len(true, voter.endpoints.len());
        for (name, host, port) in &voter.endpoints {
            out.string(true, name);
            out.string(true, host);
            out.raw(&port.to_be_bytes());
            out.no_tagged_fields(true);
        }
        // The supported range of kraft.version.
        out.i16(0);
        out.i16(1);
        out.no_tagged_fields(true);
        out.no_tagged_fields(true);
    }
    out.no_tagged_fields(true);
    Bytes::from(out.into_bytes())
}

/// Decodes the voters in a `VotersRecord`. Returns `None` if it is malformed.
pub(crate) fn decode(value: &[u8]) -> Option<Vec<Voter>> {
    let mut reader = Reader::new(value);
    reader.i16().ok()?;
    let count = reader.array_len(true, 26, "voters").ok()?;
    let voters: Vec<Voter> = (0..count)
        .map(|_| read_voter(&mut reader).ok())
        .collect::<Option<_>>()?;
    are_valid(&node_ids(&voters)).then_some(voters)
}

fn read_voter(reader: &mut Reader<'_>) -> Result<Voter, WireError> {
    let mut voter = Voter::configured(reader.i32()?);
    voter.directory_id = reader.uuid()?.0;
    for _ in 0..reader.array_len(true, 5, "endpoints")? {
        let (name, host) = (reader.string(true, "name")?, reader.string(true, "host")?);
        voter
            .endpoints
            .push((name.to_owned(), host.to_owned(), reader.i16()? as u16));
        reader.skip_tagged_fields(true)?;
    }
    reader.take(4, "kraft.version")?;
    reader.skip_tagged_fields(true)?;
    reader.skip_tagged_fields(true)?;
    Ok(voter)
}

/// The voter sets in the log, oldest first, each with the offset at which its batch ends.
#[derive(Debug, Default)]
pub(crate) struct VoterHistory {
    /// The voters to use until the log has a `VotersRecord`.
    pub configured: Vec<Voter>,
    recorded: Vec<(i64, Vec<Voter>)>,
}

impl VoterHistory {
    /// Returns the recorded voter set as of `end_offset`.
    pub fn recorded_at(&self, end_offset: i64) -> Option<&[Voter]> {
        let found = self.recorded.iter().rev().find(|(at, _)| *at <= end_offset);
        found.map(|(_, voters)| voters.as_slice())
    }

    pub fn at(&self, end_offset: i64) -> &[Voter] {
        self.recorded_at(end_offset).unwrap_or(&self.configured)
    }

    pub fn latest(&self) -> &[Voter] {
        self.at(i64::MAX)
    }

    /// Returns the end offset of the batch with the latest voter set, or 0 if there is none.
    pub fn changed_at(&self) -> i64 {
        self.recorded.last().map_or(0, |(at, _)| *at)
    }

    pub fn push(&mut self, end_offset: i64, voters: Vec<Voter>) {
        self.recorded.push((end_offset, voters));
    }

    pub fn on_control_batch(&mut self, end_offset: i64, batch: &Bytes) {
        for (kind, value) in entry::control_records(batch).unwrap_or_default() {
            if kind == ControlType::KraftVoters
                && let Some(voters) = decode(&value)
            {
                self.push(end_offset, voters);
            }
        }
    }

    /// Resets the history when a snapshot replaces the log.
    pub fn reset(&mut self, end_offset: i64, voters: Option<Vec<Voter>>) {
        self.recorded = voters.map(|voters| (end_offset, voters)).into_iter().collect();
    }

    pub fn truncate(&mut self, end_offset: i64) {
        self.recorded.retain(|(at, _)| *at <= end_offset);
    }
}
