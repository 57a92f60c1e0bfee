//! `quorum-state`: the epoch, vote and leader that a voter must persist.
//!
//! The format is the JSON of Kafka's `QuorumStateData` version 0, which a static quorum (kraft.version 0) writes.

use std::path::Path;

use ottla_log::fs::LogFs;
use serde_json::{Value, json};

use crate::error::QuorumError;

/// The file's name.
pub const QUORUM_STATE_FILE: &str = "quorum-state";

/// A voter's persistent election state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VoterState {
    /// The epoch (raft: term). It never decreases.
    pub epoch: i32,
    /// The candidate that this node voted for in that epoch, or -1.
    pub voted_id: i32,
    /// The known leader when the file was written, or -1. Informational only.
    pub leader_id: i32,
}

impl VoterState {
    /// The state of a new voter.
    pub const INITIAL: Self = Self {
        epoch: 0,
        voted_id: -1,
        leader_id: -1,
    };

    /// Reads the file; None if there is none.
    ///
    /// # Errors
    /// `Corrupt` if it does not follow its format; `Storage`.
    pub fn read(fs: &dyn LogFs, dir: &Path) -> Result<Option<Self>, QuorumError> {
        let text = match fs.read(&dir.join(QUORUM_STATE_FILE)) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(QuorumError::storage("reading quorum-state")(error)),
        };
        let corrupt = |reason: String| QuorumError::Corrupt {
            file: QUORUM_STATE_FILE.to_owned(),
            position: 0,
            reason,
        };
        let parsed: Value = serde_json::from_slice(&text).map_err(|error| corrupt(error.to_string()))?;
        let field = |name: &str| {
            parsed
                .get(name)
                .and_then(Value::as_i64)
                .and_then(|number| i32::try_from(number).ok())
                .ok_or_else(|| corrupt(format!("no 32-bit number {name}")))
        };
        let state = Self {
            epoch: field("leaderEpoch")?,
            voted_id: field("votedId")?,
            leader_id: field("leaderId")?,
        };
        if state.epoch < 0 {
            return Err(corrupt(format!("negative leaderEpoch {}", state.epoch)));
        }
        Ok(Some(state))
    }

    /// Replaces the file durably.
    ///
    /// # Errors
    /// `Storage`, `NoSpace`.
    pub fn write(self, fs: &dyn LogFs, dir: &Path, voters: &[i32]) -> Result<(), QuorumError> {
        let voters: Vec<Value> = voters.iter().map(|voter| json!({ "voterId": voter })).collect();
        let text = json!({
            "clusterId": "",
            "leaderId": self.leader_id,
            "leaderEpoch": self.epoch,
            "votedId": self.voted_id,
            "appliedOffset": 0,
            "currentVoters": voters,
            "data_version": 0,
        });
        fs.replace(&dir.join(QUORUM_STATE_FILE), text.to_string().as_bytes(), true)
            .map_err(QuorumError::storage("writing quorum-state"))
    }
}
