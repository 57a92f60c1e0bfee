//! The metadata quorum: raft over a log in Kafka's format.
//!
//! One raft entry is one record batch of `__cluster_metadata-0`. Raft's term is the batch's leader epoch, the empty
//! entry of a new leader is Kafka's `LeaderChange` control batch, and snapshots are Kafka's checkpoint files. Kafka's
//! own tools can read the directory. A single voter runs the same code as a larger quorum: it elects itself
//! immediately, and its commits wait only for its disk.
//!
//! ```text
//!  messages, ticks, proposals ──► Quorum ──► messages that can be sent now
//!                                  │  ▲  └─► events: committed batches, leadership
//!                           PersistJob │ JobDone
//!                                  ▼  │
//!                                LogWriter (a thread): write, sync ── then the messages that depend on it
//! ```
//!
//! Everything that arrives while a job is being written becomes the next job, so proposals share syncs. [`Quorum`] does
//! no I/O except to read old batches of its own log. [`LogWriter`] only executes jobs.
//!
//! Modules: [`entry`] (batches), [`message`] (the wire format between voters), [`snapshot`] and [`state`] (the other
//! files in the directory), `store` and `table` (raft's view of the log), [`log`] (the writer), [`recovery`] (opening),
//! [`node`] (the state machine), `ready` (handling of raft's `Ready`), [`voters`] and `membership` (the voter set).

pub mod entry;
pub mod error;
pub mod log;
mod membership;
pub mod message;
pub mod node;
mod ready;
pub mod recovery;
pub mod snapshot;
pub mod state;
mod store;
mod table;
mod takeover;
pub mod types;
pub mod voters;

#[cfg(test)]
mod tests;

pub use error::QuorumError;
pub use log::{JobDone, LogWriter, PersistJob};
pub use node::Quorum;
pub use recovery::RecoveryReport;
pub use snapshot::{SnapshotId, SnapshotMeta};
pub use takeover::StoredLog;
pub use types::{CommittedBatch, Event, Outgoing, Proposed, QuorumConfig, QuorumStatus, VoterProgress, Work};
pub use voters::{DirectoryId, Voter};
